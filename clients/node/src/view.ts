// The content of a snapshot, and its wire format: in full, or as a delta from one that the client has.

import { contains, digestOf, GOLDEN, type PointerSet, readChunks, withChunks } from "./pointer-set.js";
import { malformed, type Reader } from "./wire.js";

const DIGEST = 1;
const INVALID = 2;
const INTERVALS = 4;

export interface View {
  readonly boot: bigint;
  readonly number: bigint;
  readonly readPointer: bigint;
  readonly csn: bigint;
  readonly inProgress: PointerSet;
  readonly invalid: PointerSet;
  readonly invalidVersion: bigint;
  /** Half-open ranges of pointers that a crash left unaccounted. */
  readonly intervals: readonly (readonly [bigint, bigint])[];
}

const EMPTY: View = {
  boot: 0n,
  number: 0n,
  readPointer: 0n,
  csn: 0n,
  inProgress: undefined,
  invalid: undefined,
  invalidVersion: 0n,
  intervals: [],
};

export function isInvalid(view: View, version: bigint): boolean {
  return contains(view.invalid, version) || view.intervals.some(([first, end]) => first <= version && version < end);
}

export function isVisible(view: View, version: bigint): boolean {
  return version <= view.readPointer && !contains(view.inProgress, version) && !isInvalid(view, version);
}

export function digest(view: View): bigint {
  let result = 0n;
  for (const part of [view.readPointer, view.csn, digestOf(view.inProgress), digestOf(view.invalid), ...view.intervals.flat()]) {
    result = BigInt.asUintN(64, (((result << 23n) | (result >> 41n)) ^ part) * GOLDEN);
  }
  return result;
}

/**
 * Reads the rest of a reply to a request that named `base`. Returns nothing if the base or the digest does not match.
 * The result shares the invalid set of `newest`, if that is the same.
 */
export function readView(reader: Reader, base: View | undefined, newest?: View): View | undefined {
  const tag = reader.u8();
  if (tag > 2) throw malformed(`the unknown snapshot tag ${tag}`);
  if (tag === 2) return readContent(reader, EMPTY, reader.u64(), reader.bigVarint(), undefined);
  const number = reader.bigVarint();
  const baseNumber = tag === 0 ? number : number - reader.bigVarint();
  if (base === undefined || base.number !== baseNumber) return undefined;
  if (tag === 1) return readContent(reader, base, base.boot, number, newest);
  reader.end();
  return base;
}

function readContent(reader: Reader, base: View, boot: bigint, number: bigint, newest: View | undefined): View | undefined {
  const flags = reader.u8();
  if (flags > 7 || (flags & (INVALID | INTERVALS)) === INTERVALS) throw malformed(`the invalid snapshot flags ${flags}`);
  const readPointer = reader.difference(base.readPointer);
  const csn = reader.difference(base.csn);
  const inProgress = withChunks(base.inProgress, readChunks(reader, readPointer));
  let { invalid, invalidVersion, intervals } = base;
  if (flags & INVALID) {
    invalidVersion = reader.difference(invalidVersion);
    const chunks = readChunks(reader, readPointer);
    // Every request in flight gets the same change, which after a truncation is large.
    invalid = newest?.boot === boot && newest.invalidVersion === invalidVersion ? newest.invalid : withChunks(invalid, chunks);
  }
  if (flags & INTERVALS) intervals = readIntervals(reader);
  const expected = flags & DIGEST ? reader.u64() : undefined;
  reader.end();
  const view = { boot, number, readPointer, csn, inProgress, invalid, invalidVersion, intervals };
  return expected === undefined || expected === digest(view) ? view : undefined;
}

function readIntervals(reader: Reader): View["intervals"] {
  const intervals: [bigint, bigint][] = [];
  let end = 0n;
  for (let count = reader.varint(); count > 0; count--) {
    const first = end + reader.bigVarint();
    end = first + reader.bigVarint();
    if (end === first || end >> 64n !== 0n) throw malformed("an invalid interval");
    intervals.push([first, end]);
  }
  return intervals;
}
