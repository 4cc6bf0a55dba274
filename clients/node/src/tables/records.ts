// The encoding of writes, and the rows and commits that reads return.

import { isUtf8 } from "node:buffer";
import { DecodeError } from "../errors.js";
import type { Key } from "../types.js";
import { malformed, Op, type Reader, type Writer } from "../wire.js";
import { type TupleElement, unpack } from "./tuple.js";
import type { FailedJob, Message, RunningJob, StoredKey, TableChange, TableCommit, TableEntry, Value } from "./types.js";

export const Kind = {
  put: 0,
  delete: 1,
  add: 2,
  set: 3,
  emit: 4,
  expiringPut: 5,
  enqueueWithoutId: 6,
  enqueue: 7,
  insert: 8,
  expect: 9,
  addWithin: 10,
  claim: 11,
  addAndGet: 12,
  append: 13,
} as const;
/** What a write of `Kind.expect` asks of its key. */
export const Expected = { absent: 0, present: 1, value: 2 } as const;

/** The totals that an add may leave. */
export interface Bounds {
  readonly floor: bigint;
  readonly ceiling: bigint;
}

export const UNBOUNDED: Bounds = { floor: -(2n ** 63n), ceiling: 2n ** 63n - 1n };

/** Identifies the request that an idempotency key stands for. */
export interface Fingerprint {
  readonly requestKind: number;
  readonly hash: bigint;
}

/** What an extended Follow says about each commit. */
const CommitKind = { ordinary: 0, emptied: 1, dropped: 2, copy: 3, piece: 4 } as const;

export interface Write {
  readonly kind: number;
  /** The table or queue, or the topic of a message. */
  readonly name: string;
  /** For `Kind.enqueue`, the ID of the job. */
  readonly key: Key | undefined;
  readonly value: Value | bigint | undefined;
  /** The time to live of `Kind.expiringPut`, or the delay of `Kind.enqueue`. */
  readonly durationMs: number | undefined;
  /** One of `Expected` for `Kind.expect`, the bounds of an add, or the fingerprint of `Kind.claim`. */
  readonly condition?: number | Bounds | Fingerprint | undefined;
  /** At least the size of its encoding. */
  readonly size: number;
}

/** The earliest form of a request that can carry a write of this kind. Each form has a higher op than those that it includes. */
export function opOfWrite(kind: number): number {
  if (kind === Kind.enqueue) return Op.jobTransaction;
  return kind === Kind.expiringPut || kind === Kind.claim ? Op.extendedTransaction : Op.transaction;
}

export function kindOfPut(timeToLiveMs: number | undefined): number {
  return timeToLiveMs === undefined ? Kind.put : Kind.expiringPut;
}

export function kindOfAdd(bounds: Bounds | undefined): number {
  return bounds === undefined ? Kind.add : Kind.addWithin;
}

export function writeWrite(out: Writer, { kind, name, key, value, durationMs, condition }: Omit<Write, "size">): void {
  out.u8(kind).text(name);
  if (key !== undefined) out.blob(key);
  if (typeof condition === "number") out.u8(condition);
  else if (condition !== undefined && "hash" in condition) out.u8(condition.requestKind).u64(condition.hash);
  if (typeof value === "bigint") out.u64(value);
  else if (value !== undefined) out.blob(value);
  if (durationMs !== undefined) out.varint(durationMs);
  if (typeof condition === "object" && "floor" in condition) out.u64(condition.floor).u64(condition.ceiling);
}

/** Refuses what `toString` would replace: written back, that text would destroy the data. */
export function decode(bytes: Buffer, instead: string): string {
  const text = bytes.toString();
  if (text.includes("\ufffd") && !isUtf8(bytes)) throw new DecodeError(`the stored bytes are not UTF-8 text: read them with ${instead}`);
  return text;
}

export function textOf(value: Buffer | undefined): string | undefined {
  return value && decode(value, "getBytes() or getManyBytes()");
}

export function textOrBytes(bytes: Buffer): Value {
  return isUtf8(bytes) ? bytes.toString() : bytes;
}

/** Shows text as text in `console.log` and in JSON, which both skip getters. */
class Shown {
  toJSON(): object {
    const show = ([name, value]: [string, unknown]) =>
      Buffer.isBuffer(value) && isUtf8(value) ? [name.replace("Bytes", ""), value.toString()] : [name, value];
    return Object.fromEntries(Object.entries(this).map(show));
  }

  [Symbol.for("nodejs.util.inspect.custom")](): object {
    return this.toJSON();
  }
}

export class Keyed extends Shown implements StoredKey {
  constructor(readonly keyBytes: Buffer) {
    super();
  }

  get key(): string {
    return decode(this.keyBytes, "keyTuple or keyBytes");
  }

  get keyTuple(): TupleElement[] {
    try {
      return unpack(this.keyBytes);
    } catch (cause) {
      throw new DecodeError("the key is no packed tuple: read it with key or keyBytes", { cause });
    }
  }
}

export class Row extends Keyed implements TableEntry {
  constructor(
    keyBytes: Buffer,
    readonly valueBytes: Buffer,
  ) {
    super(keyBytes);
  }

  get value(): string {
    return decode(this.valueBytes, "valueBytes");
  }

  get counter(): bigint {
    if (this.valueBytes.length !== 8) throw new DecodeError("the value is no counter: read it with value or valueBytes");
    return this.valueBytes.readBigInt64BE();
  }
}

export function readKey(reader: Reader): Keyed {
  return new Keyed(reader.blob());
}

export function readRow(reader: Reader): Row {
  return new Row(reader.blob(), reader.blob());
}

class Emitted extends Shown implements Message {
  constructor(
    readonly topic: string,
    readonly payloadBytes: Buffer,
  ) {
    super();
  }

  get payload(): string {
    return decode(this.payloadBytes, "payloadBytes");
  }
}

export function readCommit(reader: Reader): TableCommit {
  const changes: TableChange[] = [];
  const messages: Message[] = [];
  const [position = "", tokenName] = reader.text().split(" ");
  const head = { position, pointer: reader.u64(), time: new Date(reader.varint()), label: reader.text() };
  for (let count = reader.varint(); count > 0; count--) {
    const [kind, table, bytes] = [reader.u8(), reader.text(), reader.blob()];
    if (kind === Kind.put) changes.push(Object.assign(new Row(bytes, reader.blob()), { table, kind: "put" as const }));
    else if (kind === Kind.delete) changes.push(Object.assign(new Keyed(bytes), { table, kind: "delete" as const }));
    else if (kind === Kind.add) changes.push(Object.assign(new Keyed(bytes), { table, kind: "add" as const, amount: reader.i64() }));
    else if (kind === Kind.emit) messages.push(new Emitted(table, bytes));
    else throw malformed(`the unknown write ${kind}`);
  }
  return { ...head, ...(tokenName === undefined ? {} : { tokenName }), changes, messages };
}

/** A commit in the result of an extended Follow. */
export function readExtendedCommit(reader: Reader): TableCommit {
  const commit = readCommit(reader);
  const kind = reader.u8();
  if (kind === CommitKind.ordinary) return commit;
  if (kind === CommitKind.copy) return { ...commit, isCopy: true };
  if (kind === CommitKind.piece) return { ...commit, piece: { number: reader.varint(), isLast: reader.flag() } };
  if (kind !== CommitKind.emptied && kind !== CommitKind.dropped) throw malformed(`the unknown kind of commit ${kind}`);
  return { ...commit, cleared: { table: reader.text(), dropped: kind === CommitKind.dropped } };
}

export class TakenJob extends Shown implements RunningJob {
  /** Most jobs never look at their signal, which is costly to make. */
  #controller: AbortController | undefined;

  constructor(
    readonly id: string,
    readonly attempt: number,
    readonly payloadBytes: Buffer,
  ) {
    super();
  }

  get payload(): string {
    return decode(this.payloadBytes, "payloadBytes");
  }

  get signal(): AbortSignal {
    this.#controller ??= new AbortController();
    return this.#controller.signal;
  }

  abort(reason: unknown): void {
    this.#controller ??= new AbortController();
    this.#controller.abort(reason);
  }
}

export class GivenUpJob extends Shown implements FailedJob {
  constructor(
    readonly id: string,
    readonly attempts: number,
    readonly failedAt: Date,
    readonly error: string,
    readonly payloadBytes: Buffer,
  ) {
    super();
  }

  get payload(): string {
    return decode(this.payloadBytes, "payloadBytes");
  }
}

/** The items up to the end of a reply. */
export function readAll<T>(reader: Reader, read: (reader: Reader) => T): T[] {
  const items: T[] = [];
  while (reader.remaining > 0) items.push(read(reader));
  return items;
}

export interface Begin {
  readonly flags: number;
  readonly lifetimeMs: number;
  readonly run: number;
  readonly site: number;
  readonly label: string;
}

export function writeBegin(out: Writer, begin: Begin, run = begin.run, site = begin.site): void {
  out.u8(begin.flags).varint(begin.lifetimeMs).varint(run).varint(site).text(begin.label);
}
