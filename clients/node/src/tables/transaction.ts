// The reads and writes that a program calls.

import { NO_OPTIONS } from "../arguments.js";
import type { Key } from "../types.js";
import * as arg from "./arguments.js";
import { type Attempt, COUNTERS, type Lookup, VALUES } from "./attempt.js";
import { Kind, textOf } from "./records.js";
import { Scan } from "./scan.js";
import type { Entry, ScanOptions, Value } from "./types.js";

/** The reads of a transaction or a snapshot. Each sees the writes that were made before its call. */
export class TableReader {
  readonly #attempt: Attempt;

  /** @internal */
  constructor(attempt: Attempt) {
    this.#attempt = attempt;
  }

  /** The value as text, or `undefined` if the key is absent. A value that is not UTF-8 gives a `DecodeError`. */
  get(table: string, key: Key): Promise<string | undefined> {
    return this.#get(VALUES, table, [key], (values) => textOf(values[0]));
  }

  /** Like `get`, in the order of the keys. */
  getMany(table: string, keys: readonly Key[]): Promise<(string | undefined)[]> {
    return this.#get(VALUES, table, keys, (values) => values.map(textOf));
  }

  /** The value as bytes, or `undefined` if the key is absent. */
  getBytes(table: string, key: Key): Promise<Uint8Array | undefined> {
    return this.#get(VALUES, table, [key], (values) => values[0]);
  }

  /** Like `getBytes`, in the order of the keys. */
  getManyBytes(table: string, keys: readonly Key[]): Promise<(Uint8Array | undefined)[]> {
    return this.#get(VALUES, table, keys, (values) => values);
  }

  /** The value of a counter, or 0 if it is absent. */
  counter(table: string, key: Key): Promise<bigint> {
    return this.#get(COUNTERS, table, [key], (values) => values[0] as bigint);
  }

  /** The entries in the order of their keys' bytes, for `for await`. They are read as the loop needs them. */
  scan(table: string, options: ScanOptions = NO_OPTIONS): AsyncIterableIterator<Entry> {
    return new Scan(this.#attempt, table, options);
  }

  /** Not `async`: the program must get the very promise that the attempt has marked as handled. */
  #get<V, T>(lookup: Lookup<V>, table: string, keys: readonly Key[], convert: (values: V[]) => T): Promise<T> {
    try {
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

  put(table: string, key: Key, value: Value): void {
    this.#attempt.write(Kind.put, arg.name("table", table), arg.key(key), arg.data("value", value));
  }

  delete(table: string, key: Key): void {
    this.#attempt.write(Kind.delete, arg.name("table", table), arg.key(key), undefined);
  }

  /** Adds to a counter. Concurrent adds do not conflict. */
  add(table: string, key: Key, amount: number | bigint): void {
    this.#attempt.write(Kind.add, arg.name("table", table), arg.key(key), arg.i64("amount", amount));
  }

  /** Replaces a counter. */
  setCounter(table: string, key: Key, value: number | bigint): void {
    this.#attempt.write(Kind.set, arg.name("table", table), arg.key(key), arg.i64("value", value));
  }

  /** Adds a message, which followers get if the transaction commits. */
  emit(topic: string, payload: Value): void {
    this.#attempt.write(Kind.emit, arg.name("topic", topic), undefined, arg.data("payload", payload));
  }
}
