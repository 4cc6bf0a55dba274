// The protocol's notation and frames.

import { ProtocolError } from "./errors.js";

export const Op = {
  hello: 1,
  begin: 2,
  commit: 3,
  abort: 4,
  invalidate: 5,
  status: 6,
  settle: 7,
  snapshot: 8,
  timestamps: 9,
  state: 10,
  ping: 13,
  checkpoint: 15,
  registerStore: 20,
  cleanBound: 22,
  storeCleaned: 23,
  record: 28,
  leaseBatches: 29,
  batchApplied: 30,
  batchFailed: 31,
  transaction: 36,
  follow: 37,
  tables: 38,
  extendedTransaction: 42,
  extendedFollow: 43,
  jobTransaction: 44,
  worker: 45,
} as const;

/** The actions of `Op.transaction`. Those from `query` need `Op.extendedTransaction`, and those on jobs need `Op.jobTransaction`. */
export const Action = {
  write: 0,
  get: 1,
  count: 2,
  scan: 3,
  commit: 4,
  abort: 5,
  settle: 6,
  query: 7,
  manage: 9,
  finish: 11,
  cancel: 12,
  retry: 13,
  failed: 14,
} as const;

/** Added to the op of a request. */
export const REPLY = 0x80;
export const ERROR = 0xff;
export const CHAINED = 2;
export const QUEUED = 4;
export const REGISTERED = 16;
export const PRIORITY = 32;
export const READS = 64;

const MORE = 1;
const HEADER_BYTES = 16;
const BODY_BYTES_MAX = 16 << 20;
const REPLY_BYTES_MAX = 1 << 30;
const SLAB_BYTES = 64 << 10;
/** A loop copies a short text faster than the two native calls that measure and encode it. Its length must fit one byte of a varint. */
const SHORT_TEXT_MAX = 32;
const TWO_32 = 2 ** 32;

function viewOf(bytes: Uint8Array): DataView {
  return new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
}

/** Encodes frames into slabs, so that a write needs no allocation and no copy of its own. */
export class Writer {
  #bytes: Buffer;
  #view: DataView;
  #start = 0;
  #at = 0;
  #frame = 0;

  constructor(capacity = SLAB_BYTES) {
    this.#bytes = Buffer.allocUnsafeSlow(capacity);
    this.#view = viewOf(this.#bytes);
  }

  /** The number of bytes since the last `take`. */
  get size(): number {
    return this.#at - this.#start;
  }

  startFrame(op: number, id: number, flags = 0): this {
    this.#frame = this.size;
    const at = this.#reserve(HEADER_BYTES);
    this.#view.setUint32(at + 4, op | (flags << 8), true);
    this.#view.setUint32(at + 8, id, true);
    this.#view.setUint32(at + 12, id / TWO_32, true);
    return this;
  }

  endFrame(): void {
    this.#view.setUint32(this.#start + this.#frame, this.size - this.#frame - HEADER_BYTES, true);
  }

  u8(value: number): this {
    const at = this.#reserve(1);
    this.#bytes[at] = value;
    return this;
  }

  /** Replaces the byte that was written when `size` was `offset`. */
  patch(offset: number, value: number): void {
    this.#bytes[this.#start + offset] = value;
  }

  u64(value: bigint): this {
    const at = this.#reserve(8);
    this.#view.setBigUint64(at, value, true);
    return this;
  }

  varint(value: number): this {
    let rest = value;
    for (; rest >= 0x80; rest = Math.floor(rest / 0x80)) this.u8(rest | 0x80);
    return this.u8(rest);
  }

  bigVarint(value: bigint): this {
    let rest = value;
    for (; rest > 0xffffffffffffn; rest >>= 7n) this.u8(Number(rest & 0x7fn) | 0x80);
    return this.varint(Number(rest));
  }

  bytes(value: Uint8Array): this {
    const at = this.#reserve(value.length);
    this.#bytes.set(value, at);
    return this;
  }

  text(value: string): this {
    if (value.length <= SHORT_TEXT_MAX && this.#tryAscii(value)) return this;
    const size = Buffer.byteLength(value);
    const at = this.varint(size).#reserve(size);
    this.#bytes.write(value, at);
    return this;
  }

  /** Text or bytes, after their length. */
  blob(value: string | Uint8Array): this {
    return typeof value === "string" ? this.text(value) : this.varint(value.length).bytes(value);
  }

  optionalBlob(value: string | Uint8Array | undefined): this {
    return value === undefined ? this.u8(0) : this.u8(1).blob(value);
  }

  /** The bytes since the last `take`. They are never overwritten. */
  take(): Buffer {
    const taken = this.#bytes.subarray(this.#start, this.#at);
    this.#start = this.#at;
    if (this.#bytes.length > SLAB_BYTES) this.#move(SLAB_BYTES);
    return taken;
  }

  /** Writes a short text with its length. Returns false, and has written nothing, unless the text is ASCII. */
  #tryAscii(value: string): boolean {
    const start = this.#reserve(1 + value.length);
    const bytes = this.#bytes;
    bytes[start] = value.length;
    for (let at = 0; at < value.length; at++) {
      const code = value.charCodeAt(at);
      if (code > 0x7f) {
        this.#at = start;
        return false;
      }
      bytes[start + 1 + at] = code;
    }
    return true;
  }

  #reserve(size: number): number {
    if (this.#at + size > this.#bytes.length) this.#move(Math.max(SLAB_BYTES, 2 * this.size + size));
    this.#at += size;
    return this.#at - size;
  }

  #move(capacity: number): void {
    const bytes = Buffer.allocUnsafeSlow(capacity);
    this.#at = this.#bytes.copy(bytes, 0, this.#start, this.#at);
    this.#start = 0;
    this.#bytes = bytes;
    this.#view = viewOf(bytes);
  }
}

/** Decodes a body. It is valid only while its reply is delivered, because the receive buffer is reused. */
export class Reader {
  readonly #view: DataView;
  #end: number;
  #at: number;

  constructor(view: DataView, start = 0, end = view.byteLength) {
    this.#view = view;
    this.#at = start;
    this.#end = end;
  }

  get remaining(): number {
    return this.#end - this.#at;
  }

  u8(): number {
    return this.#view.getUint8(this.skip(1));
  }

  flag(): boolean {
    const value = this.u8();
    if (value > 1) throw malformed(`${value} in place of 0 or 1`);
    return value === 1;
  }

  u16(): number {
    return this.#view.getUint16(this.skip(2), true);
  }

  u32(): number {
    return this.#view.getUint32(this.skip(4), true);
  }

  u64(): bigint {
    return this.#view.getBigUint64(this.skip(8), true);
  }

  /** Takes a u64 off the end. */
  lastU64(): bigint {
    if (this.remaining < 8) throw malformed("too few bytes");
    this.#end -= 8;
    return this.#view.getBigUint64(this.#end, true);
  }

  i64(): bigint {
    return this.#view.getBigInt64(this.skip(8), true);
  }

  /** A varint as a number if it has at most 7 bytes, which is exact and much faster. */
  anyVarint(): number | bigint {
    let small = 0;
    for (let scale = 1; scale < 2 ** 49; scale *= 0x80) {
      const byte = this.u8();
      small += (byte & 0x7f) * scale;
      if (byte < 0x80) return small;
    }
    let large = BigInt(small);
    for (let shift = 49n; shift < 64n; shift += 7n) {
      const byte = this.u8();
      large |= BigInt(byte & 0x7f) << shift;
      if (byte < 0x80 && large >> 64n === 0n) return large;
    }
    throw malformed("a varint of more than 64 bits");
  }

  /** A count, length or duration. It is rounded above 2^53. */
  varint(): number {
    return Number(this.anyVarint());
  }

  bigVarint(): bigint {
    return BigInt(this.anyVarint());
  }

  /** `base` plus a zigzag difference, modulo 2^64. */
  difference(base: bigint): bigint {
    const value = this.anyVarint();
    return value === 0 ? base : BigInt.asUintN(64, base + unzigzag(value));
  }

  /** A copy of the next bytes. */
  bytes(size: number): Buffer {
    const at = this.skip(size);
    return Buffer.from(new Uint8Array(this.#view.buffer, this.#view.byteOffset + at, size));
  }

  blob(): Buffer {
    return this.bytes(this.varint());
  }

  text(): string {
    return this.blob().toString();
  }

  /** Returns the position before the skipped bytes. */
  skip(size: number): number {
    const at = this.#at;
    if (size > this.#end - at) throw malformed("too few bytes");
    this.#at = at + size;
    return at;
  }

  end(): void {
    if (this.#at !== this.#end) throw malformed("too many bytes");
  }
}

export function unzigzag(value: number | bigint): bigint {
  if (typeof value === "bigint") return (value >> 1n) ^ -(value & 1n);
  return BigInt(value % 2 === 0 ? value / 2 : -(value + 1) / 2);
}

/** A server's text, made safe for a terminal or a log. */
export function printable(text: string): string {
  return text.replace(/\p{C}/gu, "\ufffd");
}

export function malformed(what: string): ProtocolError {
  return new ProtocolError(`the server's reply has ${what}: check that the address is that of a Seriatim server`);
}

function invalidHeader(header: Buffer): ProtocolError {
  if (!header.toString("latin1").startsWith("HTTP/")) return malformed("an invalid frame header");
  return new ProtocolError(
    "the server speaks HTTP, so this may be the admin port: connect to the port for clients, by default 7650 for tables and 7600 for a sequencer",
  );
}

/** @param hasSpare The body ends with the pointer of a spare. */
type Deliver = (op: number, id: number, body: Reader, hasSpare: boolean) => void;

/** Splits a byte stream into replies, and joins those that continue over several frames. */
export class Frames {
  readonly #deliver: Deliver;
  /** Received bytes that are not parsed yet are at its start. It grows with the bytes received, never with a claimed length. */
  #bytes = Buffer.allocUnsafeSlow(SLAB_BYTES);
  #view = viewOf(this.#bytes);
  #size = 0;
  #continued: { op: number; id: number; size: number; parts: Buffer[] } | undefined;

  constructor(deliver: Deliver) {
    this.#deliver = deliver;
  }

  /** Whether a part of a reply has arrived. */
  get incomplete(): boolean {
    return this.#size > 0 || this.#continued !== undefined;
  }

  /** Delivers the replies that the first `count` bytes of `chunk` complete. */
  feed(chunk: Buffer, count: number): void {
    if (this.#size + count > this.#bytes.length) this.#resize(2 * this.#size + count);
    this.#size += chunk.copy(this.#bytes, this.#size, 0, count);
    const view = this.#view;
    let at = 0;
    while (this.#size - at >= HEADER_BYTES) {
      const length = view.getUint32(at, true);
      const op = view.getUint8(at + 4);
      const flags = view.getUint32(at + 4, true) >>> 8;
      const flagsMax = op === ERROR ? MORE : MORE | CHAINED;
      if (length > BODY_BYTES_MAX || op < REPLY || flags > flagsMax) throw invalidHeader(this.#bytes.subarray(at, at + HEADER_BYTES));
      const end = at + HEADER_BYTES + length;
      if (end > this.#size) break;
      const id = view.getUint32(at + 8, true) + view.getUint32(at + 12, true) * TWO_32;
      const body = new Reader(view, at + HEADER_BYTES, end);
      if ((flags & MORE) === 0 && this.#continued === undefined) this.#deliver(op, id, body, flags === CHAINED);
      else this.#join(op, id, body, flags);
      at = end;
    }
    if (at > 0 && at < this.#size) this.#bytes.copyWithin(0, at, this.#size);
    this.#size -= at;
    if (this.#size === 0 && this.#bytes.length > 4 * SLAB_BYTES) this.#resize(SLAB_BYTES);
  }

  #join(op: number, id: number, body: Reader, flags: number): void {
    this.#continued ??= { op, id, size: 0, parts: [] };
    const reply = this.#continued;
    if (reply.op !== op || reply.id !== id) throw malformed("another frame in place of its continuation");
    reply.size += body.remaining;
    if (reply.size > REPLY_BYTES_MAX) throw malformed("more than 1 GiB");
    if (body.remaining > 0) reply.parts.push(body.bytes(body.remaining));
    if ((flags & MORE) !== 0) return;
    this.#continued = undefined;
    this.#deliver(op, id, new Reader(viewOf(Buffer.concat(reply.parts))), flags === CHAINED);
  }

  #resize(capacity: number): void {
    const bytes = Buffer.allocUnsafeSlow(capacity);
    this.#bytes.copy(bytes, 0, 0, this.#size);
    this.#bytes = bytes;
    this.#view = viewOf(bytes);
  }
}
