// A lazy scan, which reads pages and skips the keys that its transaction deletes meanwhile.
//
// It fails at a row that its transaction has written since the scan was created. With the new row, a loop that moves rows ahead would
// handle them again. With the old row, the loop would overwrite its own update.

import { InvalidArgumentError } from "../errors.js";
import { Action, malformed, Op, type Reader, type Writer } from "../wire.js";
import { type Attempt, ITEMS_MAX, type ServerChange } from "./attempt.js";
import { limitMarkFor, PartKind, RangePart, readQuery, writeQuery } from "./query.js";
import { type Keyed, Kind, readAll, type Write } from "./records.js";
import { after, contains, type Selection, writeRange } from "./selection.js";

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
  /** The numbers of writes and of changes by the server that precede the scan, or that it has looked at. */
  #seenWrites: number;
  #seenServerChanges: number;
  /** The keys ahead of the scan that were written since it was created, as Latin-1. */
  #writtenAhead: Set<string> | undefined;

  /** @param kind The part of a Query whose items `readItem` decodes. */
  constructor(attempt: Attempt, selection: Selection, kind: number, readItem: (reader: Reader) => Item) {
    this.#attempt = attempt;
    this.#selection = selection;
    this.#kind = kind;
    this.#readItem = readItem;
    this.#left = selection.limit;
    this.#seenWrites = attempt.writes.length;
    this.#seenServerChanges = attempt.changedByServer.length;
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
    for (; this.#seenWrites < written; this.#seenWrites++) this.#noteWrite(this.#attempt.writes[this.#seenWrites] as Write);
    const changes = this.#attempt.changedByServer;
    for (; this.#seenServerChanges < changes.length; this.#seenServerChanges++)
      this.#noteChange(changes[this.#seenServerChanges] as ServerChange);
    if (this.#page.length === 0 && this.#more) await this.#fetch(written);
    const item = this.#page.pop();
    this.#left = item === undefined ? 0 : this.#left - 1;
    if (item === undefined) return { done: true, value: undefined };
    if (this.#writtenAhead?.has(item.keyBytes.toString("latin1")))
      this.#refuse("has reached a row that its transaction wrote after the scan began");
    this.#last = Buffer.from(item.keyBytes); // The program may change its own.
    return { done: false, value: item };
  };

  /** The keys that the scan has not passed yet. */
  get #rest(): Selection {
    return this.#last === undefined ? this.#selection : after(this.#selection, this.#last);
  }

  #noteWrite({ kind, name, key }: Write): void {
    if (kind === Kind.enqueue) this.#noteChange({ table: name, addsJob: true });
    if (name !== this.#selection.table || key === undefined || kind === Kind.expect || kind === Kind.claim || kind === Kind.append) return;
    const bytes = Buffer.from(key);
    if (!contains(this.#rest, bytes)) return;
    if (kind !== Kind.delete) {
      this.#writtenAhead ??= new Set();
      this.#writtenAhead.add(bytes.toString("latin1"));
    }
    const pageEnd = this.#page[0]?.keyBytes ?? this.#last;
    const isInLaterPage = pageEnd === undefined || (this.#more && contains(after(this.#selection, pageEnd), bytes));
    if (!isInLaterPage) this.#dropPage();
  }

  #noteChange({ table, addsJob }: ServerChange): void {
    if (table !== this.#selection.table) return;
    // The server chooses the key of a job, so that key may lie anywhere.
    if (addsJob) this.#refuse("may reach a job that its transaction added after the scan began");
    this.#dropPage();
  }

  #dropPage(): void {
    this.#page = [];
    this.#more = true;
    this.#pageSize = FIRST_PAGE;
  }

  /** The loop has done only a part of its work, so the transaction must not commit even if the function catches the error. */
  #refuse(problem: string): never {
    const scan = `the scan of the table ${JSON.stringify(this.#selection.table)}`;
    this.#attempt.error ??= new InvalidArgumentError(`${scan} ${problem}: read the scan's entries into a list before the loop writes`);
    throw this.#attempt.error;
  }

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
