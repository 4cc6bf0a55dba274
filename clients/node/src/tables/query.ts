// The action Query: several parts in one request, and further requests for the parts that a reply leaves unfinished.

import type { Key } from "../types.js";
import { Action, malformed, Op, type Reader, type Writer } from "../wire.js";
import { type Attempt, ITEMS_MAX, type Lookup, pageEnd, sizeOfKey, VALUES } from "./attempt.js";
import { type Selection, sizeOfSelection, writeSelection } from "./selection.js";

export const PartKind = { values: 0, counters: 1, entries: 2, keys: 3, size: 4, delete: 5 } as const;
const PARTS_MAX = 256;
/** An upper bound for the kind and the lengths in a part that names keys. */
const FRAMING_BYTES = 8;

/** What a request can still take. */
interface Room {
  keys: number;
  bytes: number;
}

/** One part of a query, with what has arrived of its result. */
export interface Part {
  readonly finished: boolean;
  /** Chooses what the next request asks for, which is never nothing, and takes that from the room. Returns whether that is all. */
  plan(room: Room): boolean;
  write(out: Writer): void;
  read(reader: Reader): void;
}

/** Values or Counters. */
export class KeysPart<V> implements Part {
  readonly values: V[] = [];
  /** The end of the keys in the current request. */
  #end = 0;

  constructor(
    private readonly kind: number,
    private readonly lookup: Lookup<V>,
    private readonly table: string,
    private readonly keys: readonly Key[],
  ) {}

  get finished(): boolean {
    return this.values.length === this.keys.length;
  }

  plan(room: Room): boolean {
    const start = this.values.length;
    room.bytes -= Buffer.byteLength(this.table) + FRAMING_BYTES;
    const last = Math.min(this.keys.length, start + room.keys);
    this.#end = Math.max(start + 1, pageEnd(this.keys, start, last, room.bytes, sizeOfKey));
    room.keys -= this.#end - start;
    for (let at = start; at < this.#end; at++) room.bytes -= sizeOfKey(this.keys[at] as Key);
    return this.#end === this.keys.length;
  }

  write(out: Writer): void {
    const keys = this.keys.slice(this.values.length, this.#end);
    out.u8(this.kind).text(this.table).varint(keys.length);
    for (const key of keys) out.blob(key);
  }

  read(reader: Reader): void {
    const count = reader.varint();
    if (count > this.#end - this.values.length) throw malformed("more values than keys");
    for (let left = count; left > 0; left--) this.values.push(this.lookup.read(reader));
  }
}

/** Entries, Keys, Size or Delete. */
export class RangePart<Item> implements Part {
  readonly items: Item[] = [];
  count = 0;
  /** The place to go on from. An empty cursor after a result says that the selection has no further key. */
  cursor: string;
  readonly isPage: boolean;
  #exhausted = false;

  /**
   * @param readItem Absent for the kinds whose result is only a number.
   * @param pageCursor Present only for a page, and empty for the first page.
   */
  constructor(
    private readonly kind: number,
    readonly selection: Selection,
    private readonly readItem?: (reader: Reader) => Item,
    pageCursor?: string,
  ) {
    this.cursor = pageCursor ?? "";
    this.isPage = pageCursor !== undefined;
  }

  get finished(): boolean {
    return this.#exhausted || this.count === this.selection.limit;
  }

  plan(room: Room): boolean {
    room.bytes -= sizeOfSelection(this.selection) + this.cursor.length;
    return true;
  }

  write(out: Writer): void {
    writeSelection(out.u8(this.kind), this.selection, this.selection.limit - this.count, this.cursor);
  }

  read(reader: Reader): void {
    this.cursor = reader.text();
    this.#exhausted = this.cursor === "";
    const count = reader.varint();
    this.count += count;
    if (this.count > this.selection.limit) throw malformed("more keys than the limit");
    if (this.readItem === undefined) return;
    for (let left = count; left > 0; left--) this.items.push(this.readItem(reader));
  }
}

/** Finishes the parts, after the first `written` writes of the transaction. */
export async function query(attempt: Attempt, written: number, parts: readonly Part[]): Promise<void> {
  const isUnfinished = (part: Part) => !part.finished;
  for (let left = parts.filter(isUnfinished); left.length > 0; left = left.filter(isUnfinished)) {
    const { asked, isAll } = planRequest(left, attempt.pageBytes);
    const write = (out: Writer) => writeQuery(out, asked);
    const read = (reader: Reader) => readQuery(reader, asked);
    if (isAll && attempt.mayEndWithRead) await attempt.requestOnce(write, read, Op.extendedTransaction, () => !asked.some(isUnfinished));
    else await attempt.request(written, write, read, Op.extendedTransaction);
  }
}

/** The first parts, as far as they fit into one request, and whether that request asks for everything. */
function planRequest(parts: readonly Part[], bytes: number): { asked: Part[]; isAll: boolean } {
  const room = { keys: ITEMS_MAX, bytes };
  const asked = limitMarkFor(parts.slice(0, PARTS_MAX));
  for (const part of parts) {
    if (asked.length === PARTS_MAX || room.keys === 0 || room.bytes <= 0) return { asked, isAll: false };
    asked.push(part);
    if (!part.plan(room)) return { asked, isAll: false };
  }
  return { asked, isAll: true };
}

/** The limit mark for these parts, if one of them has a limit. Only a page has to know whether further keys follow. */
export function limitMarkFor(parts: readonly Part[]): Part[] {
  const ranges = parts.filter((part) => part instanceof RangePart);
  const limited = ranges.find((range) => range.selection.limit !== Infinity);
  if (limited === undefined || ranges.some((range) => range.isPage)) return [];
  return [new KeysPart(PartKind.values, VALUES, limited.selection.table, [])];
}

export function writeQuery(out: Writer, parts: readonly Part[]): void {
  out.u8(Action.query).varint(parts.length);
  for (const part of parts) part.write(out);
}

/** A reply has the results of the first parts, and at least one. */
export function readQuery(reader: Reader, parts: readonly Part[]): void {
  for (const part of parts) {
    const isLimitMark = part.finished;
    part.read(reader);
    if (reader.remaining === 0 && !isLimitMark) return;
  }
}
