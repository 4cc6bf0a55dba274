// A lazy scan, which reads pages and shows the writes that its transaction makes meanwhile.

import * as check from "../arguments.js";
import { Action, malformed, type Reader, type Writer } from "../wire.js";
import * as arg from "./arguments.js";
import { type Attempt, ITEMS_MAX } from "./attempt.js";
import { Row, readAll, type Write } from "./records.js";
import type { Entry, ScanOptions } from "./types.js";

const FIRST_PAGE = 128;

/** Not a generator, which after an error would report the end of the table. */
export class Scan implements AsyncIterableIterator<Entry> {
  readonly #attempt: Attempt;
  readonly #table: string;
  readonly #prefix: Buffer;
  readonly #end: Buffer | undefined;
  /** The lower bound, and once `#started` the last key returned. */
  #start: Buffer;
  #started = false;
  #left: number;
  /** The rest of the page, last key first. */
  #page: Row[] = [];
  #more = true;
  #pageSize = FIRST_PAGE;
  /** The number of writes that the page is known to show. */
  #seen = 0;

  constructor(attempt: Attempt, table: string, options: ScanOptions) {
    if (typeof options !== "object" || options === null || Symbol.iterator in options) {
      throw check.wrongType("options", "an object such as { prefix }", options);
    }
    const { prefix = "", start = "", end, limit = Infinity } = options;
    this.#attempt = attempt;
    this.#table = arg.name("table", table);
    this.#prefix = Buffer.from(arg.key(prefix, "prefix"));
    this.#start = Buffer.from(arg.key(start, "start"));
    this.#end = end === undefined ? undefined : Buffer.from(arg.key(end, "end"));
    this.#left = arg.count("limit", limit, 0);
    attempt.checkUsable();
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  next(): Promise<IteratorResult<Entry>> {
    return this.#attempt.inTurn(this.#advance);
  }

  readonly #advance = async (written: number): Promise<IteratorResult<Entry>> => {
    if (this.#left === 0) return { done: true, value: undefined };
    if (this.#started && this.#seen < written && this.#attempt.writes.slice(this.#seen, written).some(this.#outdatesPage)) {
      this.#page = [];
      this.#more = true;
      this.#pageSize = FIRST_PAGE;
    }
    this.#seen = written;
    if (this.#page.length === 0 && this.#more) await this.#attempt.request(written, this.#ask, this.#read);
    const row = this.#page.pop();
    this.#left = row === undefined ? 0 : this.#left - 1;
    if (row === undefined) return { done: true, value: undefined };
    this.#start = Buffer.from(row.keyBytes); // The program may change its own.
    this.#started = true;
    return { done: false, value: row };
  };

  readonly #outdatesPage = (write: Write): boolean => {
    if (write.key === undefined || write.name !== this.#table) return false;
    const key = Buffer.from(write.key);
    const inLaterPage = this.#more && key.compare(this.#page[0]?.keyBytes ?? this.#start) > 0;
    const inRange = key.subarray(0, this.#prefix.length).equals(this.#prefix) && (this.#end === undefined || key.compare(this.#end) < 0);
    return inRange && !inLaterPage && key.compare(this.#start) > 0;
  };

  readonly #ask = (out: Writer): void => {
    out.u8(Action.scan).text(this.#table).blob(this.#prefix).blob(this.#start).u8(Number(this.#started));
    if (this.#end === undefined) out.u8(0);
    else out.u8(1).blob(this.#end);
    out.varint(Math.min(this.#pageSize, this.#left));
  };

  readonly #read = (reader: Reader): void => {
    this.#more = reader.flag();
    this.#page = readAll(reader, () => new Row(reader.blob(), reader.blob())).reverse();
    if (this.#more && this.#page.length === 0) throw malformed("an empty page before the end of a scan");
    this.#pageSize = Math.min(4 * this.#pageSize, ITEMS_MAX);
  };
}
