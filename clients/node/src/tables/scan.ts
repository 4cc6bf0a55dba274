// A lazy scan, which reads pages and shows the writes that its transaction makes meanwhile.

import { Action, malformed, Op, type Reader, type Writer } from "../wire.js";
import { type Attempt, ITEMS_MAX } from "./attempt.js";
import { limitMarkFor, PartKind, RangePart, readQuery, writeQuery } from "./query.js";
import { type Keyed, Kind, readAll, type Write } from "./records.js";
import { after, contains, type Selection, warnOfBoundOutsidePrefix, writeRange } from "./selection.js";

const FIRST_PAGE = 128;

/** Not a generator, which after an error would report the end of the table. */
export class Scan<Item extends Keyed> implements AsyncIterableIterator<Item> {
  readonly #attempt: Attempt;
  readonly #selection: Selection;
  readonly #kind: number;
  readonly #readItem: (reader: Reader) => Item;
  /** The last key returned. */
  #last: Buffer | undefined;
  #left: number;
  /** The rest of the page, with its next item at the end. */
  #page: Item[] = [];
  #more = true;
  #pageSize = FIRST_PAGE;
  /** The numbers of writes and of changes by the server that the page is known to show. */
  #seenWrites = 0;
  #seenServerChanges = 0;

  /** @param kind The part of a Query whose items `readItem` decodes. */
  constructor(attempt: Attempt, selection: Selection, kind: number, readItem: (reader: Reader) => Item) {
    this.#attempt = attempt;
    this.#selection = selection;
    this.#kind = kind;
    this.#readItem = readItem;
    this.#left = selection.limit;
    warnOfBoundOutsidePrefix(selection);
    attempt.checkUsable();
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  next(): Promise<IteratorResult<Item>> {
    return this.#attempt.inTurn(this.#advance);
  }

  readonly #advance = async (written: number): Promise<IteratorResult<Item>> => {
    if (this.#left === 0) return { done: true, value: undefined };
    if (this.#last !== undefined && (this.#missesWrite(written) || this.#missesServerChange())) {
      this.#page = [];
      this.#more = true;
      this.#pageSize = FIRST_PAGE;
    }
    this.#seenWrites = written;
    this.#seenServerChanges = this.#attempt.changedByServer.length;
    if (this.#page.length === 0 && this.#more) await this.#fetch(written);
    const item = this.#page.pop();
    this.#left = item === undefined ? 0 : this.#left - 1;
    if (item === undefined) return { done: true, value: undefined };
    this.#last = Buffer.from(item.keyBytes); // The program may change its own.
    return { done: false, value: item };
  };

  /** The keys that the scan has not passed yet. */
  get #rest(): Selection {
    return this.#last === undefined ? this.#selection : after(this.#selection, this.#last);
  }

  #missesWrite(written: number): boolean {
    return this.#seenWrites < written && this.#attempt.writes.slice(this.#seenWrites, written).some(this.#outdatesPage);
  }

  #missesServerChange(): boolean {
    return this.#attempt.changedByServer.includes(this.#selection.table, this.#seenServerChanges);
  }

  readonly #outdatesPage = (write: Write): boolean => {
    if (write.name !== this.#selection.table) return false;
    // The server chooses the key of a job, so that key may lie anywhere.
    if (write.kind === Kind.enqueue) return true;
    if (write.key === undefined) return false;
    const key = Buffer.from(write.key);
    const pageEnd = this.#page[0]?.keyBytes ?? (this.#last as Buffer);
    const isInLaterPage = this.#more && contains(after(this.#selection, pageEnd), key);
    return !isInLaterPage && contains(this.#rest, key);
  };

  async #fetch(written: number): Promise<void> {
    const selection = { ...this.#rest, limit: Math.min(this.#pageSize, this.#left) };
    // Every server has the action Scan, which returns entries in ascending order.
    const needsQuery = selection.reverse || this.#kind !== PartKind.entries;
    const items = await (needsQuery ? this.#fetchByQuery(written, selection) : this.#fetchByScan(written, selection));
    this.#page = items.reverse();
    this.#pageSize = Math.min(4 * this.#pageSize, ITEMS_MAX);
  }

  #fetchByScan(written: number, selection: Selection): Promise<Item[]> {
    const write = (out: Writer) => writeRange(out.u8(Action.scan), selection, selection.limit);
    return this.#attempt.request(written, write, (reader) => {
      this.#more = reader.flag();
      const items = readAll(reader, this.#readItem);
      if (this.#more && items.length === 0) throw malformed("an empty page before the end of a scan");
      return items;
    });
  }

  /** Takes the first result that has an item, because a whole page of large values could exhaust the memory. */
  async #fetchByQuery(written: number, selection: Selection): Promise<Item[]> {
    const part = new RangePart(this.#kind, selection, this.#readItem);
    const parts = [...limitMarkFor([part]), part];
    const write = (out: Writer) => writeQuery(out, parts);
    while (part.count === 0 && !part.finished)
      await this.#attempt.request(written, write, (reader) => readQuery(reader, parts), Op.extendedTransaction);
    this.#more = part.cursor !== "";
    return part.items;
  }
}
