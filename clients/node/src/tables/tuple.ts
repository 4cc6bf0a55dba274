// FoundationDB's tuple encoding: keys whose bytes sort like their elements, and are the same in every language.

import { isUtf8 } from "node:buffer";
import { isUint8Array } from "node:util/types";
import * as check from "../arguments.js";
import { InvalidArgumentError } from "../errors.js";
import { checkNoNumber, checkOneItem } from "../option-names.js";

/** A `number` must be a safe integer. Floats need a wrapper, because all floats sort after all integers. */
export type TupleElement = null | boolean | number | bigint | string | Uint8Array | Float32 | Float64 | Uuid | Tuple;
export type Tuple = readonly TupleElement[];

const Code = {
  null: 0x00,
  bytes: 0x01,
  text: 0x02,
  nested: 0x05,
  longNegative: 0x0b,
  zero: 0x14,
  longPositive: 0x1d,
  float32: 0x20,
  float64: 0x21,
  false: 0x26,
  true: 0x27,
  uuid: 0x30,
} as const;
const END = 0x00;
/** Follows a zero byte that does not end its bytes, text or nested tuple. No element starts with this byte. */
export const ESCAPE = 0xff;
const DEPTH_MAX = 32;
/** The type code of an integer of up to this many bytes includes the size. */
const SHORT_INTEGER_BYTES = 8;
const INTEGER_BYTES_MAX = 255;
const U64_MAX = 2n ** 64n - 1n;
const UUID_BYTES = 16;
const UUID_FORM = /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/i;
const NAN_32 = Buffer.from("7fc00000", "hex");
const NAN_64 = Buffer.from("7ff8000000000000", "hex");

/** The bits of the NaNs that were unpacked. A `number` does not keep those bits, and other bits would make another key. */
const nanBits = new WeakMap<Float32 | Float64, Buffer>();

/** A 32-bit float in a tuple. */
export class Float32 {
  readonly type = "float32";
  readonly value: number;

  /** @param value Rounded to the nearest 32-bit float. */
  constructor(value: number) {
    this.value = Math.fround(checkNumber(value));
  }

  valueOf(): number {
    return this.value;
  }
}

/** A 64-bit float in a tuple, also if its value is whole. Wrap all values of an element such as a price, so that 2 sorts after 1.5. */
export class Float64 {
  readonly type = "float64";
  readonly value: number;

  constructor(value: number) {
    this.value = checkNumber(value);
  }

  valueOf(): number {
    return this.value;
  }
}

/** A UUID in a tuple, where it takes 17 bytes. */
export class Uuid {
  readonly type = "uuid";
  /** In lower case, with dashes. */
  readonly value: string;

  /** @param value Text as from `crypto.randomUUID()`, or 16 bytes. */
  constructor(value: string | Uint8Array) {
    const text = isUint8Array(value) ? withDashes(Buffer.from(value).toString("hex")) : value;
    if (typeof text !== "string" || !UUID_FORM.test(text)) {
      throw new InvalidArgumentError("a UUID must be 16 bytes, or text such as 123e4567-e89b-12d3-a456-426614174000");
    }
    this.value = text.toLowerCase();
  }

  toString(): string {
    return this.value;
  }
}

function withDashes(hex: string): string {
  return hex.replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
}

function checkNumber(value: unknown): number {
  if (typeof value !== "number") throw check.wrongType("a float", "a number", value);
  return value;
}

/** The bytes of a tuple. Every call that takes a key also takes the tuple itself. */
export function pack(tuple: Tuple): Uint8Array {
  if (arguments.length > 1) checkNoNumber("pack", "tuple", "put the number into the array, or wrap the callback", arguments);
  const out: number[] = [];
  for (const element of check.array("a tuple", tuple)) packElement(out, element, 0);
  return Buffer.from(out);
}

/** @param depth The number of nested tuples around the element. */
function packElement(out: number[], element: unknown, depth: number): void {
  if (typeof element === "string") packEscaped(out, Code.text, Buffer.from(check.text("the text in a tuple", element)));
  else if (typeof element === "bigint") packInteger(out, element);
  else if (typeof element === "number") packInteger(out, integerOf(element));
  else if (typeof element === "boolean") out.push(element ? Code.true : Code.false);
  else if (element === null && depth === 0) out.push(Code.null);
  else if (element === null) out.push(Code.null, ESCAPE);
  else if (isUint8Array(element)) packEscaped(out, Code.bytes, element);
  else if (element instanceof Float32 || element instanceof Float64) packFloat(out, element);
  else if (element instanceof Uuid) out.push(Code.uuid, ...Buffer.from(element.value.replaceAll("-", ""), "hex"));
  else if (Array.isArray(element)) packNested(out, element, depth + 1);
  else {
    const expected = "null, a boolean, a number, a bigint, a string, a Uint8Array, a Float32, a Float64, a Uuid or an array";
    throw check.wrongType("an element of a tuple", expected, element, element instanceof Date ? "convert it with getTime()" : "");
  }
}

/** JavaScript cannot tell the float 2 from the integer 2. So plain numbers such as 1.5 and 2 would get two types, and 2 would sort first. */
function integerOf(value: number): bigint {
  if (Number.isSafeInteger(value)) return BigInt(value);
  throw new InvalidArgumentError(
    "a number in a tuple must be a safe integer, because floats sort after all integers: wrap every value of this element in " +
      "new Float64(…) or new Float32(…), also the whole ones, or scale the values to integers such as cents, or pass a bigint",
  );
}

function packNested(out: number[], tuple: readonly unknown[], depth: number): void {
  if (depth > DEPTH_MAX) throw new InvalidArgumentError(`a tuple has more than ${DEPTH_MAX} levels of nested tuples: flatten it`);
  out.push(Code.nested);
  for (const element of tuple) packElement(out, element, depth);
  out.push(END);
}

function packEscaped(out: number[], code: number, bytes: Uint8Array): void {
  out.push(code);
  for (const byte of bytes) {
    out.push(byte);
    if (byte === END) out.push(ESCAPE);
  }
  out.push(END);
}

/** A negative integer has its bytes and its size inverted, so that a larger magnitude sorts first. */
function packInteger(out: number[], value: bigint): void {
  const isNegative = value < 0n;
  const digits = (isNegative ? -value : value).toString(16);
  const size = value === 0n ? 0 : Math.ceil(digits.length / 2);
  if (size > INTEGER_BYTES_MAX) throw new InvalidArgumentError(`an integer in a tuple must have at most ${INTEGER_BYTES_MAX} bytes`);
  const mask = isNegative ? 0xff : 0;
  if (size <= SHORT_INTEGER_BYTES) out.push(isNegative ? Code.zero - size : Code.zero + size);
  else out.push(isNegative ? Code.longNegative : Code.longPositive, size ^ mask);
  if (size === 0) return;
  for (const byte of Buffer.from(digits.padStart(2 * size, "0"), "hex")) out.push(byte ^ mask);
}

function packFloat(out: number[], float: Float32 | Float64): void {
  const bits = bitsOf(float);
  out.push(float instanceof Float32 ? Code.float32 : Code.float64, ...flipped(bits, hasFirstBit(bits)));
}

function bitsOf(float: Float32 | Float64): Buffer {
  const isShort = float instanceof Float32;
  // The bits of a computed NaN depend on the processor.
  if (Number.isNaN(float.value)) return nanBits.get(float) ?? (isShort ? NAN_32 : NAN_64);
  const bits = Buffer.alloc(isShort ? 4 : 8);
  if (isShort) bits.writeFloatBE(float.value);
  else bits.writeDoubleBE(float.value);
  return bits;
}

function hasFirstBit(bytes: Buffer): boolean {
  return bytes.readUInt8(0) >= 0x80;
}

/** Converts between IEEE 754 and bytes that sort: a negative float has all bits inverted, and any other float only its sign. */
function flipped(bytes: Buffer, isNegative: boolean): Buffer {
  return Buffer.from(bytes.map((byte, at) => byte ^ (isNegative ? 0xff : at === 0 ? 0x80 : 0)));
}

/**
 * The tuple that packs to these bytes. An integer is a `number` if it is safe, and otherwise a `bigint`. A float is a `Float32` or a
 * `Float64`.
 * @param key A string counts as its UTF-8, as in the `key` of a conflict.
 */
export function unpack(key: Uint8Array | string): TupleElement[] {
  if (arguments.length > 1) checkOneItem("unpack", "key", arguments);
  const bytes = typeof key === "string" ? Buffer.from(check.text("key", key)) : Buffer.from(check.bytes("key", key));
  return new Unpacker(bytes).tuple();
}

class Unpacker {
  readonly #bytes: Buffer;
  #at = 0;

  constructor(bytes: Buffer) {
    this.#bytes = bytes;
  }

  tuple(): TupleElement[] {
    const elements: TupleElement[] = [];
    while (this.#at < this.#bytes.length) elements.push(this.#element(this.#byte(), 0));
    return elements;
  }

  #element(code: number, depth: number): TupleElement {
    if (Code.longNegative <= code && code <= Code.longPositive) return this.#integer(code);
    switch (code) {
      case Code.null:
        return null;
      case Code.bytes:
        return this.#escaped();
      case Code.text:
        return this.#text();
      case Code.nested:
        return this.#nested(depth + 1);
      case Code.float32:
        return this.#float(4);
      case Code.float64:
        return this.#float(8);
      case Code.false:
        return false;
      case Code.true:
        return true;
      case Code.uuid:
        return new Uuid(this.#take(UUID_BYTES));
      default:
        throw noTuple(`the type code 0x${code.toString(16).padStart(2, "0")} is not supported`);
    }
  }

  #nested(depth: number): TupleElement[] {
    if (depth > DEPTH_MAX) throw noTuple(`they have more than ${DEPTH_MAX} levels of nested tuples`);
    const elements: TupleElement[] = [];
    for (let code = this.#byte(); !this.#endsAt(code); code = this.#byte()) elements.push(this.#element(code, depth));
    return elements;
  }

  #escaped(): Buffer {
    const bytes: number[] = [];
    for (let byte = this.#byte(); !this.#endsAt(byte); byte = this.#byte()) bytes.push(byte);
    return Buffer.from(bytes);
  }

  /** Whether the byte that was just read is an end. If it is an escaped zero instead, the escape is skipped. */
  #endsAt(byte: number): boolean {
    if (byte !== END) return false;
    if (this.#bytes[this.#at] !== ESCAPE) return true;
    this.#at++;
    return false;
  }

  #text(): string {
    const bytes = this.#escaped();
    if (!isUtf8(bytes)) throw noTuple("a text is not UTF-8");
    return bytes.toString();
  }

  #integer(code: number): number | bigint {
    if (code === Code.zero) return 0;
    const isNegative = code < Code.zero;
    const isLong = code === Code.longNegative || code === Code.longPositive;
    const mask = isNegative ? 0xff : 0;
    const size = isLong ? this.#byte() ^ mask : Math.abs(code - Code.zero);
    const bytes = Buffer.from(this.#take(size).map((byte) => byte ^ mask));
    const magnitude = BigInt(`0x0${bytes.toString("hex")}`);
    // Some bindings of FoundationDB write 2^64 - 1 in the long form.
    if (bytes[0] === 0 || (isLong && magnitude < U64_MAX)) throw noTuple("an integer is longer than necessary");
    const value = isNegative ? -magnitude : magnitude;
    return magnitude <= Number.MAX_SAFE_INTEGER ? Number(value) : value;
  }

  #float(size: 4 | 8): Float32 | Float64 {
    const bytes = this.#take(size);
    const bits = flipped(bytes, !hasFirstBit(bytes));
    const float = size === 4 ? new Float32(bits.readFloatBE()) : new Float64(bits.readDoubleBE());
    if (Number.isNaN(float.value)) nanBits.set(float, bits);
    return float;
  }

  #byte(): number {
    const byte = this.#bytes[this.#at++];
    if (byte === undefined) throw noTuple("they end inside an element");
    return byte;
  }

  #take(size: number): Buffer {
    this.#at += size;
    if (this.#at > this.#bytes.length) throw noTuple("they end inside an element");
    return this.#bytes.subarray(this.#at - size, this.#at);
  }
}

function noTuple(why: string): InvalidArgumentError {
  return new InvalidArgumentError(`the bytes are no packed tuple, because ${why}: read this key as text or as bytes`);
}
