// Argument checks for tables. Bytes are copied, because they are encoded later.

import { isUint8Array } from "node:util/types";
import * as check from "../arguments.js";
import { InvalidArgumentError } from "../errors.js";
import type { Key } from "../types.js";
import { type Bounds, UNBOUNDED } from "./records.js";
import { pack } from "./tuple.js";
import type { AddOptions, TableSnapshotOptions, Value } from "./types.js";

const NAME_BYTES_MAX = 255;
export const KEY_BYTES_MAX = 16 << 10;
export const U32_MAX = 2 ** 32 - 1;
const IDEMPOTENCY_KEY_BYTES_MAX = 255;
const RESULT_BYTES_MAX = 64 << 10;
const LIFETIME_MS_MAX = 24 * 3_600_000;

function within<T extends Value>(what: string, value: T, max: number): T {
  // A unit of UTF-16 takes at most three bytes.
  if (3 * value.length <= max || Buffer.byteLength(value) <= max) return value;
  throw new InvalidArgumentError(`${what} has ${Buffer.byteLength(value)} bytes, and the limit is ${max}: shorten it`);
}

/** A table's name, a topic or a position. */
export function name(what: string, value: unknown): string {
  return within(what, check.text(what, value), NAME_BYTES_MAX);
}

export function data(what: string, value: unknown): Value {
  if (typeof value === "string") return check.text(what, value);
  if (isUint8Array(value)) return Buffer.from(value);
  const advice = value instanceof Promise ? "await it" : value === undefined ? "" : "convert it with String() or JSON.stringify()";
  throw check.wrongType(what, "a string or a Uint8Array", value, advice);
}

export function key(value: unknown, what = "a key"): Key {
  if (Array.isArray(value)) return within(what, pack(value), KEY_BYTES_MAX);
  if (typeof value === "number" || typeof value === "bigint") {
    throw check.wrongType(what, "a string, a Uint8Array or a tuple", value, "put it into a tuple, as in [id], or convert it with String()");
  }
  return within(what, data(what, value), KEY_BYTES_MAX);
}

/** The tuple to which an append adds its number. */
export function prefixOfAppend(value: unknown): Key {
  if (!Array.isArray(value)) throw check.wrongType("the prefix of an append", 'a tuple, such as ["alice"] or []', value);
  return key(value, "the prefix");
}

export function idempotencyKey(value: unknown): Key | undefined {
  if (value === undefined) return undefined;
  const bytes = within("idempotencyKey", key(value, "idempotencyKey"), IDEMPOTENCY_KEY_BYTES_MAX);
  if (bytes.length === 0) throw new InvalidArgumentError("idempotencyKey is empty: pass the ID of the request, or leave the option out");
  return bytes;
}

export function result(value: unknown): Value {
  return within("the result", data("the result", value), RESULT_BYTES_MAX);
}

/** Rounds up to whole milliseconds. */
export function positiveDuration(what: string, value: unknown): number {
  return check.integer(what, Math.ceil(check.positiveWait(what, value)), Number.MAX_SAFE_INTEGER, 1);
}

export function timeToLive(value: unknown): number | undefined {
  return value === undefined ? undefined : positiveDuration("timeToLiveMs", value);
}

export function delay(value: unknown): number {
  return value === undefined ? 0 : check.duration("delayMs", value);
}

/** Checks an object with options. A tuple or bytes in its place would otherwise count as an object without any. */
export function fields(value: unknown, example: string, what = "options"): void {
  if (typeof value === "object" && value !== null && !(Symbol.iterator in value)) return;
  throw check.wrongType(what, `an object such as ${example}`, value);
}

export function keys(value: unknown): Key[] {
  return check.array("keys", value).map((each) => key(each));
}

export function i64(what: string, value: unknown): bigint {
  if (typeof value === "number") return BigInt(check.integer(what, value, Number.MAX_SAFE_INTEGER, Number.MIN_SAFE_INTEGER));
  if (typeof value !== "bigint") throw check.wrongType(what, "a number or a bigint", value);
  if (BigInt.asIntN(64, value) !== value) throw new InvalidArgumentError(`${what} must be between -2^63 and 2^63 - 1`);
  return value;
}

/** `undefined` for an add without bounds. */
export function bounds({ atLeast, atMost }: AddOptions): Bounds | undefined {
  if (atLeast === undefined && atMost === undefined) return undefined;
  const floor = atLeast === undefined ? UNBOUNDED.floor : i64("atLeast", atLeast);
  const ceiling = atMost === undefined ? UNBOUNDED.ceiling : i64("atMost", atMost);
  if (floor > ceiling) throw new InvalidArgumentError(`atLeast is ${floor}, and above atMost, which is ${ceiling}: swap the two`);
  return { floor, ceiling };
}

/** An integer, or `Infinity`. */
export function count(what: string, value: unknown, min: number): number {
  return value === Infinity ? value : check.integer(what, value, Number.MAX_SAFE_INTEGER, min);
}

/** Checks the options, and returns their lifetime, or 0 for the server's default. */
export function lifetimeOf(options: TableSnapshotOptions): number {
  check.options(options);
  const { lifetimeMs } = options;
  return lifetimeMs === undefined ? 0 : check.integer("lifetimeMs", Math.ceil(check.wait("lifetimeMs", lifetimeMs)), LIFETIME_MS_MAX, 1);
}
