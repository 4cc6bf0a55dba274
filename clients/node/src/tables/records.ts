// The encoding of writes, and the rows and commits that reads return.

import { isUtf8 } from "node:buffer";
import { DecodeError } from "../errors.js";
import type { Key } from "../types.js";
import { malformed, type Reader, type Writer } from "../wire.js";
import { type TupleElement, unpack } from "./tuple.js";
import type { Job, Message, StoredKey, TableChange, TableCommit, TableEntry, Value } from "./types.js";

export const Kind = { put: 0, delete: 1, add: 2, set: 3, emit: 4, expiringPut: 5, enqueue: 6 } as const;
/** What an extended Follow says about each commit. */
const CommitKind = { ordinary: 0, emptied: 1, dropped: 2, copy: 3, piece: 4 } as const;
const LeaseKind = { none: 0, leased: 1, givenUp: 2 } as const;

export interface Write {
  readonly kind: number;
  /** The table or queue, or the topic of a message. */
  readonly name: string;
  readonly key: Key | undefined;
  readonly value: Value | bigint | undefined;
  /** The time to live of `Kind.expiringPut`, or the delay of `Kind.enqueue`. */
  readonly durationMs: number | undefined;
  /** At least the size of its encoding. */
  readonly size: number;
}

/** Whether a write of this kind needs an extended request. */
export function isExtended(kind: number): boolean {
  return kind === Kind.expiringPut || kind === Kind.enqueue;
}

export function writeWrite(out: Writer, { kind, name, key, value, durationMs }: Write): void {
  out.u8(kind).text(name);
  if (key !== undefined) out.blob(key);
  if (typeof value === "bigint") out.u64(value);
  else if (value !== undefined) out.blob(value);
  if (durationMs !== undefined) out.varint(durationMs);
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

class LeasedJob extends Shown implements Job {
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
}

export interface Lease {
  /** The job's key until another worker takes the job over. */
  readonly key: Buffer;
  readonly job: Job;
  /** The job has had all its attempts, and the server has moved it to the table of failed jobs. */
  readonly isGivenUp: boolean;
}

/** Returns nothing if no job is due. */
export function readLease(reader: Reader): Lease | undefined {
  const kind = reader.u8();
  if (kind === LeaseKind.none) return undefined;
  if (kind !== LeaseKind.leased && kind !== LeaseKind.givenUp) throw malformed(`the unknown result of a lease ${kind}`);
  const key = reader.blob();
  return { key, job: new LeasedJob(reader.text(), reader.varint(), reader.blob()), isGivenUp: kind === LeaseKind.givenUp };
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

export function writeBegin(out: Writer, { flags, lifetimeMs, run, site, label }: Begin): void {
  out.u8(flags).varint(lifetimeMs).varint(run).varint(site).text(label);
}
