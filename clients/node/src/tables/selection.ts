// The keys of one table that a scan, a count or a range delete covers.

import * as check from "../arguments.js";
import { InvalidArgumentError } from "../errors.js";
import type { Writer } from "../wire.js";
import * as arg from "./arguments.js";
import { ESCAPE } from "./tuple.js";
import type { TableScanOptions } from "./types.js";

/** An upper bound for the lengths and the flags in the encoding of a selection. */
const FRAMING_BYTES = 32;

export interface Selection {
  readonly table: string;
  readonly prefix: Buffer;
  readonly start: Buffer;
  readonly excludesStart: boolean;
  /** Excluded. */
  readonly end: Buffer | undefined;
  /** `Infinity` for all keys. */
  readonly limit: number;
  readonly reverse: boolean;
}

/** Checks the arguments of a call. */
export function selectionOf(table: string, options: TableScanOptions): Selection {
  arg.fields(options, "{ prefix }");
  const { prefix = "", start = "", end, limit = Infinity, reverse } = options;
  const prefixBytes = Buffer.from(arg.key(prefix, "prefix"));
  const endBytes = end === undefined ? undefined : Buffer.from(arg.key(end, "end"));
  const startBytes = Buffer.from(arg.key(start, "start"));
  const lacksPrefix = (bound: Buffer) => !bound.subarray(0, prefixBytes.length).equals(prefixBytes);
  // The caller has probably taken the bound for relative to the prefix, and would get none or all of the prefix's keys.
  if ((startBytes.length > 0 && lacksPrefix(startBytes)) || (endBytes !== undefined && lacksPrefix(endBytes))) {
    throw new InvalidArgumentError("the start or the end of the range lacks its prefix: pass whole keys, or no prefix");
  }
  return {
    table: arg.name("table", table),
    prefix: prefixBytes,
    start: startBytes,
    excludesStart: false,
    end: Array.isArray(prefix) ? endWithinTuple(prefixBytes, endBytes) : endBytes,
    limit: arg.count("limit", limit, 0),
    reverse: check.flag("reverse", reverse),
  };
}

/** The bytes of `["a\0b"]` start with those of `["a"]`, and go on with the escape. The lower end keeps such keys out. */
function endWithinTuple(prefix: Buffer, end: Buffer | undefined): Buffer | undefined {
  if (prefix.length === arg.KEY_BYTES_MAX) return end; // No key is longer than this prefix.
  const escaped = Buffer.concat([prefix, Buffer.of(ESCAPE)]);
  return end !== undefined && end.compare(escaped) < 0 ? end : escaped;
}

/** Like `selectionOf`. An empty prefix or start, as from an empty form field, must not stand for a whole table. */
export function selectionToDelete(table: string, options: TableScanOptions): Selection {
  const selection = selectionOf(table, options);
  const isBounded = options.prefix === undefined ? selection.start.length > 0 || selection.end !== undefined : selection.prefix.length > 0;
  if (isBounded) return selection;
  const problem =
    options.prefix === undefined ? "deleteRange needs a prefix, an end or a start that is not empty" : "the prefix of deleteRange is empty";
  throw new InvalidArgumentError(`${problem}: to delete all keys, call db.emptyTable`);
}

/** The part of a selection that follows this key, in the selection's order. */
export function after(selection: Selection, key: Buffer): Selection {
  return selection.reverse ? { ...selection, end: key } : { ...selection, start: key, excludesStart: true };
}

export function contains({ prefix, start, excludesStart, end }: Selection, key: Buffer): boolean {
  const isFromStart = excludesStart ? key.compare(start) > 0 : key.compare(start) >= 0;
  const isBeforeEnd = end === undefined || key.compare(end) < 0;
  return isFromStart && isBeforeEnd && key.subarray(0, prefix.length).equals(prefix);
}

/** At least the size of the encoding, without a cursor. */
export function sizeOfSelection({ table, prefix, start, end }: Selection): number {
  return Buffer.byteLength(table) + prefix.length + start.length + (end?.length ?? 0) + FRAMING_BYTES;
}

/** The fields that the action Scan and the parts of a Query have in common. */
export function writeRange(out: Writer, { table, prefix, start, excludesStart, end }: Selection, limit: number): void {
  out.text(table).blob(prefix).blob(start).u8(Number(excludesStart)).optionalBlob(end);
  out.varint(limit === Infinity ? 0 : limit);
}

export function writeSelection(out: Writer, selection: Selection, limit: number, cursor: string): void {
  writeRange(out, selection, limit);
  out.u8(Number(selection.reverse)).text(cursor);
}
