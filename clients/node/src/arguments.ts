// Argument checks. They run before anything is sent, because the server closes the connection on a malformed request.
// Messages name the type of a wrong argument and never show its text, which could be a misplaced token.

import { isUint8Array } from "node:util/types";
import { InvalidArgumentError } from "./errors.js";
import type { CallOptions } from "./types.js";

const U64_MAX = 2n ** 64n - 1n;
const NAME_BYTES_MAX = 64;
const TOKEN_BYTES_MAX = 15 << 10; // A hello takes at most 16 KiB.

export const NO_OPTIONS = Object.freeze({});

export function wrongType(name: string, expected: string, value: unknown, advice = ""): InvalidArgumentError {
  const type = value === null ? "null" : Array.isArray(value) ? "array" : typeof value;
  return new InvalidArgumentError(`${name} must be ${expected}, not ${type}${advice && `: ${advice}`}`);
}

export function u64(name: string, value: unknown): bigint {
  if (typeof value !== "bigint") {
    throw wrongType(name, "a bigint", value, "a number loses digits above 2^53, so store it as text or 8 bytes and use BigInt()");
  }
  if (value < 0n || value > U64_MAX) throw new InvalidArgumentError(`${name} must be between 0 and 2^64 - 1`);
  return value;
}

export function integer(name: string, value: unknown, max: number, min = 0): number {
  if (typeof value !== "number") throw wrongType(name, "a number", value);
  if (!Number.isInteger(value) || value < min || value > max)
    throw new InvalidArgumentError(`${name} must be an integer from ${min} to ${max}`);
  return value;
}

export function flag(name: string, value: unknown): boolean {
  if (value !== undefined && typeof value !== "boolean") throw wrongType(name, "a boolean", value);
  return value === true;
}

/** A time to wait. It may be infinite, or negative as the remainder of a deadline that has passed. */
export function wait(name: string, value: unknown): number {
  if (typeof value !== "number") throw wrongType(name, "a number of milliseconds", value);
  if (Number.isNaN(value)) throw new InvalidArgumentError(`${name} must be a number of milliseconds, not NaN`);
  return value;
}

export function positiveWait(name: string, value: unknown): number {
  const ms = wait(name, value);
  if (ms <= 0) throw new InvalidArgumentError(`${name} must be more than 0`);
  return ms;
}

/** A duration for the server. Only 0 becomes 0, which can mean no limit. */
export function duration(name: string, value: unknown): number {
  return integer(name, Math.sign(wait(name, value)) * Math.ceil(Math.abs(value as number)), Number.MAX_SAFE_INTEGER);
}

export function text(name: string, value: unknown): string {
  if (typeof value !== "string") throw wrongType(name, "a string", value);
  if (!value.isWellFormed()) throw new InvalidArgumentError(`${name} contains a lone surrogate, which UTF-8 cannot encode`);
  return value;
}

export function bytes(name: string, value: unknown): Uint8Array {
  if (!isUint8Array(value)) throw wrongType(name, "a Uint8Array or a Buffer", value);
  return value;
}

export function array(name: string, value: unknown): readonly unknown[] {
  if (!Array.isArray(value)) throw wrongType(name, "an array", value);
  return Array.from(value); // Fills holes, which `map` would skip.
}

export function callable(name: string, value: unknown): void {
  if (typeof value !== "function") throw wrongType(name, "a function", value);
}

/** The part of a label that the server keeps. */
export function label(value: unknown): string {
  const whole = text("label", value);
  if (Buffer.byteLength(whole) <= NAME_BYTES_MAX) return whole;
  return whole.slice(0, new TextEncoder().encodeInto(whole, new Uint8Array(NAME_BYTES_MAX)).read);
}

export function storeName(value: unknown): string {
  return shortName("a store name", value);
}

export function shortName(what: string, value: unknown): string {
  const name = text(what, value);
  const size = Buffer.byteLength(name);
  if (size === 0 || size > NAME_BYTES_MAX) throw new InvalidArgumentError(`${what} must have 1 to ${NAME_BYTES_MAX} bytes, not ${size}`);
  return name;
}

/** A token without the whitespace and the byte-order mark (decoded as UTF-8 or as Latin-1) of the file it came from. */
export function token(value: unknown): string {
  const trimmed = text("token", value)
    .replace(/^\xef\xbb\xbf/, "")
    .trim();
  if (trimmed.includes("\0")) throw new InvalidArgumentError("token contains NUL characters: if its file is UTF-16, read it as utf16le");
  if (/\p{C}/u.test(trimmed)) {
    throw new InvalidArgumentError("token contains a line break or another unprintable character: pass the token alone");
  }
  if (Buffer.byteLength(trimmed) > TOKEN_BYTES_MAX) {
    throw new InvalidArgumentError(`token is longer than ${TOKEN_BYTES_MAX} bytes: pass the token alone`);
  }
  return trimmed;
}

/** Checks that options are an object, and the fields that all calls have. */
export function options(value: CallOptions): void {
  if (value === NO_OPTIONS) return;
  if (typeof value !== "object" || value === null) throw wrongType("options", "an object", value);
  const { timeoutMs, signal } = value;
  if (timeoutMs !== undefined) wait("timeoutMs", timeoutMs);
  if (signal !== undefined && (typeof signal?.addEventListener !== "function" || typeof signal.aborted !== "boolean")) {
    throw wrongType("signal", "an AbortSignal", signal);
  }
}
