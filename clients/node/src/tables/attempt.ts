// One transaction on a table server: its buffered writes, the order of its reads, and its end.
//
// Calls take effect in the order in which the program makes them, however it awaits them. So a read notes how many writes there were
// at its call, and carries only those.

import { performance } from "node:perf_hooks";
import type { Dispatcher } from "../dispatcher.js";
import {
  AlreadyCommittedError,
  ConditionFailedError,
  IdempotencyKeyReusedError,
  InvalidArgumentError,
  InvalidStateError,
  LostError,
  SeriatimError,
  UnavailableError,
  UnknownOutcomeError,
} from "../errors.js";
import { nothing } from "../requests.js";
import type { CallOptions, Key } from "../types.js";
import { Action, malformed, Op, type Reader, type Writer } from "../wire.js";
import { MustAwait } from "./awaited.js";
import { abort, type Failure, OutcomeCall, readPointer, TableCall } from "./calls.js";
import type { Claim } from "./claim.js";
import { PendingNumber } from "./numbers.js";
import { type Begin, Kind, opOfWrite, type Write, writeBegin, writeWrite } from "./records.js";
import { allowsSpare, type Spares } from "./spares.js";
import type { Value } from "./types.js";

export const SERIALIZABLE = 1;
export const ONCE = 2;
/** The most writes, keys or entries in one request. */
export const ITEMS_MAX = 4096;
const PAGE_BYTES = 1 << 20;
const WRITTEN_BYTES_MAX = 64 << 20;
/** Upper bounds for a Write request without its writes, and for the kind and the lengths in one write. */
const HEAD_BYTES = 100;
const FRAMING_BYTES = 10;
const DURATION_BYTES = 8;
/** At most, for the bounds of an add, or the fingerprint of a claim. */
const CONDITION_BYTES = 16;

export const PLAIN: Begin = { flags: 0, lifetimeMs: 0, run: 0, site: 0, label: "" };

/** A way to read keys. */
export interface Lookup<V> {
  readonly action: number;
  read(reader: Reader): V;
}

export const VALUES: Lookup<Buffer | undefined> = { action: Action.get, read: (reader) => (reader.flag() ? reader.blob() : undefined) };
export const COUNTERS: Lookup<bigint> = { action: Action.count, read: (reader) => reader.i64() };

/** Consecutive reads of one table, as from `Promise.all`. They share their requests. */
interface Batch {
  readonly lookup: Lookup<unknown>;
  readonly table: string;
  readonly keys: Key[];
  readonly values: Promise<unknown[]>;
}

/** The effect on one table of a call whose keys the server chooses, such as a range delete. */
export interface ServerChange {
  readonly table: string;
  /** Otherwise the call only removes rows. */
  readonly addsJob: boolean;
}

export class Attempt {
  /** All writes, also those that were sent, because scans look for the ones that they have missed. */
  readonly writes: Write[] = [];
  /** Scans look for these too. */
  readonly changedByServer: ServerChange[] = [];
  /** The server has added writes of its own, so the transaction needs a Commit even without buffered writes. */
  hasServerWrites = false;
  /** Whether it is known to have committed writes. */
  committed = false;
  /** The position of its commit, if `commit` has asked for that. */
  position: string | undefined;
  /** The time that the program's function has taken. */
  functionMs = 0;
  /** The error of its first failed request or scan, which all later calls repeat. */
  error: SeriatimError | undefined;
  /** Set if the server has reported that error. */
  failure: Failure | undefined;
  /** The end of its lifetime, if it has a consumer's work that the server can make smaller. */
  workEndsAt: number | undefined;
  /** Set once `checkWork` has failed it. */
  excess: "time" | "size" | undefined;
  /** The number of reads that are running or waiting. */
  #pending = 0;
  /** The number of calls that write, and whose result the program has not looked at. */
  #unawaited = 0;
  readonly #dispatcher: Dispatcher;
  readonly #begin: Begin;
  readonly #options: CallOptions;
  /** The size for the writes of a request, and for its keys. Together they stay below the server's limit. */
  readonly pageBytes: number;
  readonly #bodyBytesMax: number;
  #sent = 0;
  #writtenBytes = 0;
  /** The number of writes up to the last write that needs an extended request. */
  #extendedWrites = 0;
  #claim: Claim | undefined;
  /** The result to store with the idempotency key. */
  #result: Value | undefined;
  /** Those that the commit returns, in the order of their writes. */
  readonly #numbers: PendingNumber[] = [];
  #lastRead: Promise<unknown> | undefined;
  /** The latest call, if further reads can join it. */
  #batch: Batch | undefined;
  #call: TableCall<unknown> | undefined;
  /** All requests of one read or commit have the deadline of the first. */
  #deadline: number | undefined;
  /** The program may make no further call. */
  #ended = false;
  /** The error for the calls of a function that was left running at the deadline. */
  #abandoned: SeriatimError | undefined;
  /** The server has the transaction, so its end takes a request. */
  #open: boolean;

  /**
   * @param pointer 0 until the transaction has begun.
   * @param endsAt The deadline of the run, which no call outlasts.
   */
  constructor(
    dispatcher: Dispatcher,
    begin: Begin,
    options: CallOptions,
    public pointer = 0n,
    readonly endsAt = Infinity,
  ) {
    this.#dispatcher = dispatcher;
    this.#begin = begin;
    this.#options = options;
    this.#open = pointer !== 0n;
    this.#bodyBytesMax = dispatcher.session.server?.bodyBytesMax ?? 0;
    this.pageBytes = Math.min(PAGE_BYTES, this.#bodyBytesMax >>> 2);
  }

  write(kind: number, name: string, key: Write["key"], value: Write["value"], durationMs?: number, condition?: Write["condition"]): void {
    this.checkUsable();
    const bytes = Buffer.byteLength(name) + Buffer.byteLength(key ?? "") + (typeof value === "bigint" ? 8 : Buffer.byteLength(value ?? ""));
    const framing = FRAMING_BYTES + (durationMs === undefined ? 0 : DURATION_BYTES) + (condition === undefined ? 0 : CONDITION_BYTES);
    const limit = this.#bodyBytesMax - HEAD_BYTES - framing;
    if (bytes > limit) throw new InvalidArgumentError(`the write has ${bytes} bytes, and the server's limit is ${limit}: split the value`);
    const isTooLarge = this.#writtenBytes + bytes > WRITTEN_BYTES_MAX;
    this.checkWork(isTooLarge);
    if (isTooLarge) throw new InvalidArgumentError("the writes exceed 64 MiB: split the transaction");
    this.#writtenBytes += bytes;
    this.#batch = undefined;
    this.writes.push({ kind, name, key, value, durationMs, condition, size: bytes + framing });
    if (opOfWrite(kind) !== Op.transaction) this.#extendedWrites = this.writes.length;
  }

  /** Fails a consumer's transaction that cannot commit any more, if the next attempt can get less work. */
  checkWork(isTooLarge = false): void {
    if (this.workEndsAt === undefined || (!isTooLarge && performance.now() < this.workEndsAt)) return;
    this.excess = isTooLarge ? "size" : "time";
    this.error = new LostError("the consumer's work is too much for one transaction: its next attempt gets less");
    throw this.error;
  }

  /** Buffers a write whose number the commit returns. */
  writeForNumber(kind: number, name: string, key: Key, value: Write["value"], bounds?: Write["condition"]): PendingNumber {
    this.write(kind, name, key, value, undefined, bounds);
    const number = new PendingNumber();
    this.#numbers.push(number);
    return number;
  }

  /** Buffers the claim of an idempotency key. In a repetition, the request that carries it fails. */
  claim(claim: Claim, result: Value = ""): void {
    this.#claim = claim;
    this.write(Kind.claim, "", claim.key, result, undefined, claim);
  }

  /**
   * Fails in a repetition, if the attempt has ended with `thrown` without saying whether its key has committed before. The function
   * may have failed because of that earlier commit, so its caller must not conclude that nothing has happened.
   */
  async checkClaim(thrown: unknown): Promise<void> {
    const { error } = this;
    const isRepetition = error instanceof AlreadyCommittedError || error instanceof IdempotencyKeyReusedError;
    const isFromRequest = isRepetition ? thrown === error : this.failure !== undefined || error instanceof UnavailableError;
    if (this.#claim === undefined || this.pointer !== 0n || isFromRequest) return;
    this.close();
    const checker = new Attempt(this.#dispatcher, this.#begin, this.#options, 0n, this.endsAt);
    checker.claim(this.#claim);
    try {
      await checker.#writeAhead(1);
    } catch (failed) {
      this.error = checker.error;
      this.failure = checker.failure;
      throw failed;
    } finally {
      checker.close();
    }
  }

  /** Only the last result counts, so it waits for the commit. */
  setResult(result: Value): void {
    this.checkUsable();
    if (this.#claim === undefined) {
      throw new InvalidArgumentError("a result is stored with an idempotency key, and this run has none: pass idempotencyKey");
    }
    this.#result = result;
  }

  /** Reads the keys, and takes over their array. */
  get<V, T>(lookup: Lookup<V>, table: string, keys: Key[], convert: (values: V[]) => T): Promise<T> {
    const count = keys.length;
    if (this.#batch?.lookup === lookup && this.#batch.table === table) for (const key of keys) this.#batch.keys.push(key);
    else {
      const values = this.inTurn((written) => this.#getAll(lookup, table, keys, written));
      if (count === 0 || this.#ended) return this.quiet(values.then(convert));
      this.#batch = { lookup, table, keys, values };
    }
    const end = this.#batch.keys.length;
    return this.quiet(this.#batch.values.then((values) => convert(values.slice(end - count, end) as V[])));
  }

  /** Reads the keys as the transaction's only call, which needs no turn and has nothing to share a request with. */
  getAlone<V>(lookup: Lookup<V>, table: string, keys: Key[]): Promise<V[]> {
    return this.#getAll(lookup, table, keys, 0);
  }

  /** Starts a read after the earlier ones. It gets the number of writes that precede it. */
  inTurn<T>(read: (written: number) => Promise<T>): Promise<T> {
    if (this.#ended) return Promise.reject(this.#abandoned ?? endedError());
    const written = this.writes.length;
    const start = () => {
      this.#deadline = undefined;
      return this.error === undefined ? read(written) : Promise.reject(this.error);
    };
    this.#batch = undefined;
    const result = this.#pending === 0 ? start() : (this.#lastRead as Promise<unknown>).then(start);
    const finished = () => this.#pending--;
    this.#pending++;
    this.#lastRead = result.then(finished, finished);
    return result;
  }

  /** Sends an action, after the first `written` writes. `op` is the earliest form of a request that has the action. */
  async request<T>(written: number, action: (out: Writer) => void, read: (reader: Reader) => T, op: number = Op.transaction): Promise<T> {
    while (this.#pageEnd(written) < written) await this.#writeAhead(written);
    return await this.#step(written, action, read, op);
  }

  /** Whether the transaction is only for one read, and has not begun. */
  get mayEndWithRead(): boolean {
    return (this.#begin.flags & ONCE) !== 0 && this.pointer === 0n;
  }

  /** Sends all of the transaction's only read. The server ends the transaction with its reply, if that reply is complete. */
  async requestOnce(action: (out: Writer) => void, read: (reader: Reader) => void, op: number, isComplete: () => boolean): Promise<void> {
    await this.#step(0, action, read, op, true);
    this.#open = !isComplete();
  }

  /** Begins without a read. */
  begin(): Promise<void> {
    return this.#writeAhead(0);
  }

  /**
   * Commits the writes, if there are any. `close` must follow.
   * @param spares Absent for a retry, which needs a begin of its own: the server puts that into the queue of a hot key.
   */
  commit(spares: Spares | undefined, withPosition: boolean): Promise<void> | undefined {
    this.checkSettled();
    if (this.#claim !== undefined && this.#result !== undefined) this.claim(this.#claim, this.#result);
    this.#ended = true;
    const written = this.writes.length;
    if (written === 0 && !this.hasServerWrites) return undefined;
    this.#deadline = undefined;
    const isOneRequest = this.pointer === 0n && this.#pageEnd(written) === written;
    const maySpare = spares !== undefined && isOneRequest && allowsSpare(this.#begin);
    return maySpare ? this.#commitOnlyWrites(spares, withPosition) : this.#sendCommit(withPosition);
  }

  /** Commits a transaction that has made no request, in a spare if there is one. */
  async #commitOnlyWrites(spares: Spares, withPosition: boolean): Promise<void> {
    const { pointer, wantsNext } = spares.take(this.#begin);
    this.pointer = pointer;
    this.#open = pointer !== 0n;
    for (let isInSpare = this.#open, asks = wantsNext; ; isInSpare = asks = false) {
      try {
        await this.#sendCommit(withPosition, asks ? spares : undefined);
        return spares.noteCommit(this.#begin, isInSpare);
      } catch (error) {
        // A condition is decided against the newest state, whatever the age of the spare.
        const isCondition = error instanceof ConditionFailedError;
        if (isCondition) spares.noteCommit(this.#begin, false);
        if (!isInSpare || this.failure === undefined || isCondition) throw error;
      }
      // The spare has certainly not committed, and its age may be the only reason.
      spares.noteMiss();
      this.pointer = 0n;
      this.error = undefined;
      this.failure = undefined;
    }
  }

  /** Sends the remaining writes and the commit. With `spares`, the commit asks for a spare. */
  async #sendCommit(withPosition: boolean, spares?: Spares): Promise<void> {
    const written = this.writes.length;
    while (this.pointer === 0n || this.#pageEnd(written) < written) await this.#writeAhead(written);
    const write = (out: Writer): void => {
      if (spares !== undefined) writeBegin(out, this.#begin, 0, 0);
      this.#putWrites(out.u64(this.pointer).u8(Action.commit), written);
    };
    const op = this.#opFor(written, withPosition || this.#numbers.length > 0 ? Op.extendedTransaction : Op.transaction);
    const call = new OutcomeCall(this.#dispatcher, this.pointer, false, write, op);
    if (spares !== undefined) call.askForSpare((pointer, connection) => spares.add(this.#begin, pointer, connection));
    const { hasWrites, position, numbers } = await this.#submit(call);
    this.#open = false;
    this.committed = hasWrites;
    this.position = position;
    if (numbers.length !== this.#numbers.length) {
      const cause = new SeriatimError("the transaction has committed, but its reply was lost, and the server no longer has its numbers");
      this.error = new UnknownOutcomeError(this.pointer, { cause });
      throw this.error;
    }
    for (const [index, number] of numbers.entries()) this.#numbers[index]?.set(number);
  }

  /** Fails the attempt while its function is still running. Returns the attempt's error, which may be an earlier one. */
  abandon(why: SeriatimError): SeriatimError {
    this.error ??= why;
    this.#abandoned = this.error;
    return this.error;
  }

  /** Rejects the pending reads, and aborts the transaction if it is still open. */
  close(): void {
    this.#ended = true;
    this.#batch = undefined;
    if (this.#pending > 0) {
      this.error ??= endedError();
      this.#call?.fail(this.error);
    }
    this.#abort();
  }

  #abort(): void {
    if (this.#open && this.failure === undefined) abort(this.#dispatcher, this.pointer);
    this.#open = false;
  }

  /** Checks the attempt when the program's function has returned. */
  checkSettled(): void {
    this.checkUsable();
    if (this.#pending === 0 && this.#unawaited === 0) return;
    // The code that waits for a read may have more to write, and a call that nobody awaits may have failed.
    // So a commit could be half a transaction.
    throw new InvalidStateError(
      "the function returned with a call pending or not awaited, so nothing was committed: await every read and deleteRange, also cancelJob and retryJob",
    );
  }

  checkUsable(): void {
    if (this.#ended) throw this.#abandoned ?? endedError();
    if (this.error !== undefined) throw this.error;
  }

  /** One failure rejects all pending reads. Those that the program no longer gets to await must not end the process. */
  quiet<T>(read: Promise<T>): Promise<T> {
    if (!this.#ended) read.catch(nothing);
    return read;
  }

  /** Prevents the commit until the program has awaited this result of a call that writes. */
  mustAwait<T>(result: Promise<T>): Promise<T> {
    if (this.#ended) return result;
    this.#unawaited++;
    return MustAwait.of(result, () => this.#unawaited--);
  }

  async #getAll<V>(lookup: Lookup<V>, table: string, keys: Key[], written: number): Promise<V[]> {
    const values: V[] = [];
    let end = 0;
    const keysEnd = () => Math.max(values.length + 1, pageEnd(keys, values.length, keys.length, this.pageBytes, sizeOfKey));
    // The keys are chosen when the request is encoded, so that it has all that joined in this turn of the event loop.
    const action = (out: Writer): void => {
      end = keysEnd();
      out
        .u8(lookup.action)
        .text(table)
        .varint(end - values.length);
      for (let at = values.length; at < end; at++) out.blob(keys[at] as Key);
    };
    const read = (reader: Reader): void => {
      do values.push(lookup.read(reader));
      while (reader.remaining > 0);
      if (values.length > end) throw malformed("more values than keys");
    };
    if (this.mayEndWithRead && keysEnd() === keys.length)
      await this.requestOnce(action, read, Op.transaction, () => values.length === keys.length);
    while (values.length < keys.length) await this.request(written, action, read);
    if (this.#batch?.keys === keys) this.#batch = undefined;
    return values;
  }

  #pageEnd(written: number): number {
    return pageEnd(this.writes, this.#sent, written, this.pageBytes, (write) => write.size);
  }

  /** Sends a page of writes, or a single one that is larger. */
  #writeAhead(written: number): Promise<void> {
    const end = Math.max(this.#pageEnd(written), Math.min(this.#sent + 1, written));
    return this.#step(end, (out) => out.u8(Action.write), nothing);
  }

  /** The earliest form of a request that has an action of the form `op`, and the unsent writes up to `end`. */
  #opFor(end: number, op: number): number {
    if (this.#sent >= this.#extendedWrites) return op;
    return this.writes.slice(this.#sent, end).reduce((latest, write) => Math.max(latest, opOfWrite(write.kind)), op);
  }

  #putWrites(out: Writer, end: number): void {
    for (let at = this.#sent; at < end; at++) writeWrite(out, this.writes[at] as Write);
  }

  #step<T>(end: number, action: (out: Writer) => void, read: (reader: Reader) => T, op: number = Op.transaction, once = false): Promise<T> {
    const write = (out: Writer): void => {
      out.u64(this.pointer);
      if (this.pointer === 0n) writeBegin(out, once ? this.#begin : { ...this.#begin, flags: this.#begin.flags & ~ONCE });
      action(out);
      this.#putWrites(out, end);
    };
    const call: TableCall<T> = new TableCall(this.#dispatcher, this.#opFor(end, op), write, (reader) => {
      const begins = this.pointer === 0n;
      this.pointer = readPointer(reader, this.pointer);
      this.#open ||= begins;
      this.#sent = end;
      if (call.done) this.#abort();
      return read(reader);
    });
    return this.#submit(call);
  }

  async #submit<T>(call: TableCall<T>): Promise<T> {
    if (this.error !== undefined) throw this.error;
    this.#call = call as TableCall<unknown>;
    try {
      const result = this.#dispatcher.submit(call, this.#callOptions());
      this.#deadline ??= call.deadline;
      return await result;
    } catch (error) {
      // An attempt that was closed or abandoned meanwhile keeps that error.
      if (this.error === undefined) this.failure = call.failure;
      this.error ??= error as SeriatimError;
      this.#abort();
      throw error;
    }
  }

  /** The options with the time that is left for the next request. */
  #callOptions(): CallOptions {
    if (this.#deadline === undefined && this.endsAt === Infinity) return this.#options;
    const { timeoutMs = this.#dispatcher.timeoutMs, signal } = this.#options;
    const now = performance.now();
    return { timeoutMs: Math.min(this.#deadline ?? now + timeoutMs, this.endsAt) - now, signal };
  }
}

/** The end of the items from `start` that fit into one request. */
export function pageEnd<T>(items: readonly T[], start: number, end: number, bytes: number, sizeOf: (item: T) => number): number {
  const last = Math.min(end, start + ITEMS_MAX);
  for (let at = start, left = bytes; at < last; at++) {
    left -= sizeOf(items[at] as T);
    if (left < 0) return at;
  }
  return last;
}

export function sizeOfKey(key: Key): number {
  return Buffer.byteLength(key) + 3;
}

function endedError(): InvalidStateError {
  return new InvalidStateError("the transaction or snapshot has ended: await all its work before the function returns or you close it");
}
