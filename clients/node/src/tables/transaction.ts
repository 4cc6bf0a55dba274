// The reads and writes that a program calls.

import { NO_OPTIONS } from "../arguments.js";
import { checkNames, checkNoOptions } from "../option-names.js";
import { Action } from "../wire.js";
import * as arg from "./arguments.js";
import { type Attempt, COUNTERS, type Lookup, VALUES } from "./attempt.js";
import { changeJob, newJobId } from "./jobs.js";
import type { PendingNumber } from "./numbers.js";
import * as names from "./option-names.js";
import { PartKind, query, RangePart } from "./query.js";
import { Read, type ReadResults } from "./read.js";
import { Expected, Kind, kindOfAdd, kindOfPut, readKey, readRow, textOf, UNBOUNDED } from "./records.js";
import { Scan } from "./scan.js";
import { selectionOf, selectionToDelete } from "./selection.js";
import type { Tuple } from "./tuple.js";
import type {
  AddOptions,
  EnqueueOptions,
  Page,
  PageOptions,
  PutOptions,
  RangeOptions,
  StoredKey,
  TableEntry,
  TableKey,
  TableScanOptions,
  Value,
} from "./types.js";

/** The result of `enqueue` is a string. It counts as `void` where a program expects that, as in `const done: Promise<void> = …`. */
// biome-ignore lint/suspicious/noConfusingVoidType: programs were written when `enqueue` had no result.
export type JobId = string | void;

/** The reads of a transaction or a snapshot. Each sees the writes that were made before its call. */
export class TableReader {
  readonly #attempt: Attempt;

  /** @internal */
  constructor(attempt: Attempt) {
    this.#attempt = attempt;
  }

  /** The value as text, or `undefined` if the key is absent. A value that is not UTF-8 gives a `DecodeError`. */
  get(table: string, key: TableKey): Promise<string | undefined> {
    return this.#get("tx.get", arguments[2], VALUES, table, [key], (values) => textOf(values[0]));
  }

  /** Like `get`, in the order of the keys. */
  getMany(table: string, keys: readonly TableKey[]): Promise<(string | undefined)[]> {
    return this.#get("tx.getMany", arguments[2], VALUES, table, keys, (values) => values.map(textOf));
  }

  /** The value as bytes, or `undefined` if the key is absent. */
  getBytes(table: string, key: TableKey): Promise<Uint8Array | undefined> {
    return this.#get("tx.getBytes", arguments[2], VALUES, table, [key], (values) => values[0]);
  }

  /** Like `getBytes`, in the order of the keys. */
  getManyBytes(table: string, keys: readonly TableKey[]): Promise<(Uint8Array | undefined)[]> {
    return this.#get("tx.getManyBytes", arguments[2], VALUES, table, keys, (values) => values);
  }

  /** The value of a counter, or 0 if it is absent. */
  counter(table: string, key: TableKey): Promise<bigint> {
    return this.#get("tx.counter", arguments[2], COUNTERS, table, [key], (values) => values[0] as bigint);
  }

  /** Like `counter`, in the order of the keys. */
  counters(table: string, keys: readonly TableKey[]): Promise<bigint[]> {
    return this.#get("tx.counters", arguments[2], COUNTERS, table, keys, (values) => values);
  }

  /**
   * The entries in the order of their keys' bytes, for `for await`. They are read as the loop needs them.
   * The transaction fails if the scan reaches a row that was written after this call.
   */
  scan(table: string, options: TableScanOptions = NO_OPTIONS): AsyncIterableIterator<TableEntry> {
    checkNames("tx.scan", options, names.SCAN, arguments[2]);
    return new Scan(this.#attempt, selectionOf(table, options), PartKind.entries, readRow);
  }

  /** Like `scan`, without the values. */
  keys(table: string, options: TableScanOptions = NO_OPTIONS): AsyncIterableIterator<StoredKey> {
    checkNames("tx.keys", options, names.SCAN, arguments[2]);
    return new Scan(this.#attempt, selectionOf(table, options), PartKind.keys, readKey);
  }

  /** Up to `limit` entries, and a cursor for those that follow. */
  page(table: string, options: PageOptions = NO_OPTIONS): Promise<Page> {
    return this.#readOne(() => {
      checkNames("tx.page", options, names.PAGE, arguments[2]);
      return Read.pageOf(table, options);
    });
  }

  /** The number of keys in the range, but at most `limit`. The server visits each key that it counts. */
  count(table: string, options: RangeOptions = NO_OPTIONS): Promise<number> {
    return this.#readOne(() => {
      checkNames("tx.count", options, names.RANGE, arguments[2]);
      return Read.countOf(table, options);
    });
  }

  /** The results of several reads, also of different tables, from one request. */
  read<const Reads extends readonly Read<unknown>[]>(reads: Reads): Promise<ReadResults<Reads>> {
    return inTurn(this.#attempt, () => {
      checkNoOptions("tx.read", arguments[1]);
      const checked = Read.checkAll(reads);
      return (written) => Read.all(this.#attempt, written, checked) as Promise<ReadResults<Reads>>;
    });
  }

  #readOne<T>(make: () => Read<T>): Promise<T> {
    return inTurn(this.#attempt, () => {
      const read = make();
      return async (written) => (await Read.all(this.#attempt, written, [read]))[0] as T;
    });
  }

  /** Not `async`: the program must get the very promise that the attempt has marked as handled. */
  #get<V, T>(
    call: string,
    surplus: unknown,
    lookup: Lookup<V>,
    table: string,
    keys: readonly TableKey[],
    convert: (values: V[]) => T,
  ): Promise<T> {
    try {
      checkNoOptions(call, surplus);
      return this.#attempt.get(lookup, arg.name("table", table), arg.keys(keys), convert);
    } catch (error) {
      return Promise.reject(error);
    }
  }
}

/** A read-only view of all tables at one moment. Close it, or declare it with `using`. */
export class TableSnapshot extends TableReader {
  readonly #attempt: Attempt;

  /** @internal */
  constructor(attempt: Attempt) {
    super(attempt);
    this.#attempt = attempt;
  }

  /** Rejects the pending reads, and releases the snapshot in the background. */
  close(): void {
    this.#attempt.close();
  }

  [Symbol.dispose](): void {
    this.close();
  }
}

/** One attempt of `db.run`. Writes copy their arguments and do no I/O, so they need no `await`. */
export class TableTransaction extends TableReader {
  readonly #attempt: Attempt;

  /** @internal */
  constructor(attempt: Attempt) {
    super(attempt);
    this.#attempt = attempt;
  }

  /** @internal */
  static attemptOf(tx: TableTransaction): Attempt {
    return tx.#attempt;
  }

  put(table: string, key: TableKey, value: Value, options: PutOptions = NO_OPTIONS): void {
    checkNames("tx.put", options, names.PUT, arguments[4]);
    if (options !== NO_OPTIONS) arg.fields(options, "{ timeToLiveMs }");
    const timeToLiveMs = arg.timeToLive(options.timeToLiveMs);
    this.#attempt.write(kindOfPut(timeToLiveMs), arg.name("table", table), arg.key(key), arg.data("value", value), timeToLiveMs);
  }

  delete(table: string, key: TableKey): void {
    checkNoOptions("tx.delete", arguments[2]);
    this.#attempt.write(Kind.delete, arg.name("table", table), arg.key(key), undefined);
  }

  /** Deletes the keys in the range, or the first `limit` of them, and returns their number. Unlike other writes, it needs `await`. */
  deleteRange(table: string, range: TableScanOptions): Promise<number> {
    const attempt = this.#attempt;
    return this.#writeInTurn(() => {
      checkNames("tx.deleteRange", range, names.SCAN, arguments[2]);
      const part = new RangePart(PartKind.delete, selectionToDelete(table, range ?? NO_OPTIONS));
      return async (written) => {
        attempt.hasServerWrites ||= !part.finished;
        attempt.changedByServer.push({ table, addsJob: false });
        await query(attempt, written, [part]);
        return part.count;
      };
    });
  }

  /** Adds to a counter. Concurrent adds do not conflict. The options are conditions, as for `insert`. */
  add(table: string, key: TableKey, amount: number | bigint, options: AddOptions = NO_OPTIONS): void {
    checkNames("tx.add", options, names.ADD, arguments[4]);
    if (options !== NO_OPTIONS) arg.fields(options, "{ atLeast }");
    const bounds = arg.bounds(options);
    this.#attempt.write(kindOfAdd(bounds), arg.name("table", table), arg.key(key), arg.i64("amount", amount), undefined, bounds);
  }

  /** Like `add`. After the commit, the result has the counter's total after this add. */
  addAndGet(table: string, key: TableKey, amount: number | bigint, options: AddOptions = NO_OPTIONS): PendingNumber {
    checkNames("tx.addAndGet", options, names.ADD, arguments[4]);
    if (options !== NO_OPTIONS) arg.fields(options, "{ atLeast }");
    const bounds = arg.bounds(options) ?? UNBOUNDED;
    return this.#attempt.writeForNumber(Kind.addAndGet, arg.name("table", table), arg.key(key), arg.i64("amount", amount), bounds);
  }

  /**
   * Puts a value under the new key `[...prefix, number]`. The numbers of a table grow in the order of commits, with gaps.
   *
   * The key exists only from the commit on, so this transaction does not see it. The result then has the number.
   */
  append(table: string, prefix: Tuple, value: Value): PendingNumber {
    checkNoOptions("tx.append", arguments[3]);
    return this.#attempt.writeForNumber(Kind.append, arg.name("table", table), arg.prefixOfAppend(prefix), arg.data("value", value));
  }

  /**
   * Sets the value of a key that must be absent.
   *
   * This is a condition, which the server decides at the commit, against the newest state and this transaction's earlier writes.
   * If one does not hold, the run writes nothing and fails with a `ConditionFailedError`.
   */
  insert(table: string, key: TableKey, value: Value): void {
    checkNoOptions("tx.insert", arguments[3]);
    this.#attempt.write(Kind.insert, arg.name("table", table), arg.key(key), arg.data("value", value));
  }

  /** Makes it a condition that a key has this value. With a put after it, this is a compare-and-set. See `insert`. */
  expect(table: string, key: TableKey, value: Value): void {
    checkNoOptions("tx.expect", arguments[3]);
    this.#expect(table, key, Expected.value, arg.data("value", value));
  }

  /** Makes it a condition that a key has no value. See `insert`. */
  expectAbsent(table: string, key: TableKey): void {
    checkNoOptions("tx.expectAbsent", arguments[2]);
    this.#expect(table, key, Expected.absent);
  }

  /** Makes it a condition that a key has any value. See `insert`. */
  expectPresent(table: string, key: TableKey): void {
    checkNoOptions("tx.expectPresent", arguments[2]);
    this.#expect(table, key, Expected.present);
  }

  #expect(table: string, key: TableKey, expected: number, value?: Value): void {
    this.#attempt.write(Kind.expect, arg.name("table", table), arg.key(key), value, undefined, expected);
  }

  /** Replaces a counter. */
  setCounter(table: string, key: TableKey, value: number | bigint): void {
    checkNoOptions("tx.setCounter", arguments[3]);
    this.#attempt.write(Kind.set, arg.name("table", table), arg.key(key), arg.i64("value", value));
  }

  /** Adds a message, which followers get if the transaction commits. */
  emit(topic: string, payload: Value): void {
    checkNoOptions("tx.emit", arguments[2]);
    this.#attempt.write(Kind.emit, arg.name("topic", topic), undefined, arg.data("payload", payload));
  }

  /** Adds a job to a queue, where a worker finds it if the transaction commits. Returns the job's ID. */
  enqueue<Id extends JobId = string>(queue: string, payload: Value, options: EnqueueOptions = NO_OPTIONS): Id {
    checkNames("tx.enqueue", options, names.ENQUEUE, arguments[3]);
    if (options !== NO_OPTIONS) arg.fields(options, "{ delayMs }");
    const id = newJobId();
    this.#attempt.write(Kind.enqueue, arg.name("queue", queue), id, arg.data("payload", payload), arg.delay(options.delayMs));
    return id as Id;
  }

  /** Removes a job in any state, and returns whether it existed. A running job is then not saved. It needs `await`. */
  cancelJob(queue: string, id: string): Promise<boolean> {
    return this.#changeJob("tx.cancelJob", arguments[2], Action.cancel, queue, id);
  }

  /** Moves a job that is given up back to its queue, where it starts with attempt 1. Returns whether there was one. It needs `await`. */
  retryJob(queue: string, id: string): Promise<boolean> {
    return this.#changeJob("tx.retryJob", arguments[2], Action.retry, queue, id);
  }

  #changeJob(call: string, surplus: unknown, action: number, queue: string, id: string): Promise<boolean> {
    return this.#writeInTurn(() => {
      checkNoOptions(call, surplus);
      arg.name("queue", queue);
      arg.name("id", id);
      return (written) => changeJob(this.#attempt, written, action, queue, id);
    });
  }

  #writeInTurn<T>(prepare: () => (written: number) => Promise<T>): Promise<T> {
    return this.#attempt.mustAwait(inTurn(this.#attempt, prepare));
  }

  /** Stores up to 64 KiB with the run's idempotency key. A repeated run finds them in its `AlreadyCommittedError`. */
  setResult(result: Value): void {
    checkNoOptions("tx.setResult", arguments[1]);
    this.#attempt.setResult(arg.result(result));
  }
}

/**
 * Makes a call after the earlier calls of the attempt. Not `async`: the program must get the very promise that is marked as handled.
 * @param prepare Checks and copies the arguments at once, and returns the call.
 */
function inTurn<T>(attempt: Attempt, prepare: () => (written: number) => Promise<T>): Promise<T> {
  try {
    return attempt.quiet(attempt.inTurn(prepare()));
  } catch (error) {
    return Promise.reject(error);
  }
}
