// Descriptions of reads, which `read` sends to the server together.

import * as check from "../arguments.js";
import { InvalidArgumentError } from "../errors.js";
import { checkNames, checkNoOptions } from "../option-names.js";
import * as arg from "./arguments.js";
import { type Attempt, COUNTERS, type Lookup, VALUES } from "./attempt.js";
import * as names from "./option-names.js";
import { KeysPart, type Part, PartKind, query, RangePart } from "./query.js";
import { readKey, readRow, textOf } from "./records.js";
import { selectionOf } from "./selection.js";
import type { Page, PageOptions, RangeOptions, StoredKey, TableEntry, TableKey, TableScanOptions } from "./types.js";

const DEFAULT_PAGE_LIMIT = 100;
/** More than any cursor of the server has. A cursor may come from an application's users, and must not outgrow the request. */
const CURSOR_BYTES_MAX = 64 << 10;

/** The results of these reads, in their order. */
export type ReadResults<Reads extends readonly Read<unknown>[]> = {
  -readonly [At in keyof Reads]: Reads[At] extends Read<infer T> ? T : never;
};

interface Started<T> {
  readonly part: Part;
  /** Call it once the part is finished. */
  result(): T;
}

/**
 * A read for `db.read` or `tx.read`, whose result is a `T`. Each static method is like the method of a transaction with that name.
 * Making a `Read` does no I/O, and it can be used any number of times.
 */
export class Read<T> {
  /** Never set. It keeps reads with different results apart for the compiler. */
  declare protected readonly resultType?: T;
  readonly #start: () => Started<T>;

  private constructor(start: () => Started<T>) {
    this.#start = start;
  }

  static get(table: string, key: TableKey): Read<string | undefined> {
    checkNoOptions("Read.get", arguments[2]);
    return Read.#ofKeys(PartKind.values, VALUES, table, [key], (values) => textOf(values[0]));
  }

  static getMany(table: string, keys: readonly TableKey[]): Read<(string | undefined)[]> {
    checkNoOptions("Read.getMany", arguments[2]);
    return Read.#ofKeys(PartKind.values, VALUES, table, keys, (values) => values.map(textOf));
  }

  static getBytes(table: string, key: TableKey): Read<Uint8Array | undefined> {
    checkNoOptions("Read.getBytes", arguments[2]);
    return Read.#ofKeys(PartKind.values, VALUES, table, [key], (values) => values[0]);
  }

  static getManyBytes(table: string, keys: readonly TableKey[]): Read<(Uint8Array | undefined)[]> {
    checkNoOptions("Read.getManyBytes", arguments[2]);
    return Read.#ofKeys(PartKind.values, VALUES, table, keys, (values) => values);
  }

  static counter(table: string, key: TableKey): Read<bigint> {
    checkNoOptions("Read.counter", arguments[2]);
    return Read.#ofKeys(PartKind.counters, COUNTERS, table, [key], (values) => values[0] as bigint);
  }

  static counters(table: string, keys: readonly TableKey[]): Read<bigint[]> {
    checkNoOptions("Read.counters", arguments[2]);
    return Read.#ofKeys(PartKind.counters, COUNTERS, table, keys, (values) => values);
  }

  /** The result is an array with all the entries. */
  static scan(table: string, options: TableScanOptions = check.NO_OPTIONS): Read<TableEntry[]> {
    checkNames("Read.scan", options, names.SCAN, arguments[2]);
    return Read.scanOf(table, options);
  }

  /** The result is an array with all the keys. */
  static keys(table: string, options: TableScanOptions = check.NO_OPTIONS): Read<StoredKey[]> {
    checkNames("Read.keys", options, names.SCAN, arguments[2]);
    return Read.keysOf(table, options);
  }

  static page(table: string, options: PageOptions = check.NO_OPTIONS): Read<Page> {
    checkNames("Read.page", options, names.PAGE, arguments[2]);
    return Read.pageOf(table, options);
  }

  static count(table: string, options: RangeOptions = check.NO_OPTIONS): Read<number> {
    checkNames("Read.count", options, names.RANGE, arguments[2]);
    return Read.countOf(table, options);
  }

  /**
   * This method and the next three serve the calls that have checked the names of their options themselves.
   * @internal
   */
  static scanOf(table: string, options: TableScanOptions): Read<TableEntry[]> {
    const selection = selectionOf(table, options);
    return new Read(() => {
      const part = new RangePart(PartKind.entries, selection, readRow);
      return { part, result: () => part.items };
    });
  }

  /** @internal */
  static keysOf(table: string, options: TableScanOptions): Read<StoredKey[]> {
    const selection = selectionOf(table, options);
    return new Read(() => {
      const part = new RangePart(PartKind.keys, selection, readKey);
      return { part, result: () => part.items };
    });
  }

  /** @internal */
  static pageOf(table: string, options: PageOptions): Read<Page> {
    const range = selectionOf(table, options);
    const selection = { ...range, limit: arg.count("limit", options.limit ?? DEFAULT_PAGE_LIMIT, 1) };
    const cursor = check.text("cursor", options.cursor ?? "");
    if (Buffer.byteLength(cursor) > CURSOR_BYTES_MAX) throw new InvalidArgumentError("cursor is too long: pass the cursor of a page");
    return new Read(() => {
      const part = new RangePart(PartKind.entries, selection, readRow, cursor);
      return { part, result: () => ({ entries: part.items, cursor: part.cursor || undefined }) };
    });
  }

  /** @internal */
  static countOf(table: string, options: RangeOptions): Read<number> {
    const selection = selectionOf(table, options);
    return new Read(() => {
      const part = new RangePart(PartKind.size, selection);
      return { part, result: () => part.count };
    });
  }

  /**
   * Checks the argument of `read`, and returns a copy.
   * @internal
   */
  static checkAll(reads: unknown): Read<unknown>[] {
    return check.array("reads", reads).map((read) => {
      if (read instanceof Read) return read;
      throw check.wrongType("each read", "a Read", read, "write Read.get(table, key), and not tx.get(table, key)");
    });
  }

  /**
   * Does the reads, after the first `written` writes of the transaction.
   * @internal
   */
  static async all(attempt: Attempt, written: number, reads: readonly Read<unknown>[]): Promise<unknown[]> {
    const started = reads.map((read) => read.#start());
    const parts = started.map(({ part }) => part);
    await query(attempt, written, parts);
    return started.map(({ result }) => result());
  }

  static #ofKeys<V, T>(kind: number, lookup: Lookup<V>, table: string, keys: readonly TableKey[], convert: (values: V[]) => T): Read<T> {
    arg.name("table", table);
    const copies = arg.keys(keys);
    return new Read(() => {
      const part = new KeysPart(kind, lookup, table, copies);
      return { part, result: () => convert(part.values) };
    });
  }
}
