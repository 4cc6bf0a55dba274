// Change IDs: XXH3-64 with seed 0, after https://github.com/Cyan4973/xxHash/blob/dev/doc/xxhash_spec.md.
// Keys of 9 to 240 bytes need 128-bit products, for which BigInt allocates at every step. They use 32-bit halves instead.

import { isUint8Array } from "node:util/types";
import * as check from "./arguments.js";
import type { Key } from "./types.js";

const SECRET = Buffer.from(
  "b8fe6c3923a44bbe7c01812cf721ad1cded46de9839097db7240a4a4b7b3671fcb79e64eccc0e578825ad07dccff7221" +
    "b8084674f743248ee03590e6813a264c3c2852bb91c300cb88d0658b1b532ea371644897a20df94e3819ef46a9deacd8" +
    "a8fa763fe39c343ff9dcbbc7c70b4f1d8a51e04bcdb45931c89f7ec9d9787364eac5ac8334d3ebc3c581a0fffa1363eb" +
    "170ddd51b7f0da49d316552629d4689e2b16be587d47a1fc8ff8b8d17ad031ce45cb3a8f95160428afd7fbcabb4b407e",
  "hex",
);
const P32_1 = 0x9e3779b1n;
const P32_2 = 0x85ebca77n;
const P32_3 = 0xc2b2ae3dn;
const P64_1 = 0x9e3779b185ebca87n;
const P64_2 = 0xc2b2ae3d27d4eb4fn;
const P64_3 = 0x165667b19e3779f9n;
const P64_4 = 0x85ebca77c2b2ae63n;
const P64_5 = 0x27d4eb2f165667c5n;
const SHORT_BYTES_MAX = 240;
const TWO_32 = 2 ** 32;

const secret = new DataView(SECRET.buffer, SECRET.byteOffset, SECRET.length);
const shortBytes = new Uint8Array(SHORT_BYTES_MAX);
/** A copy of the input, if it is short. */
const short = new DataView(shortBytes.buffer);
/** The 64-bit accumulator. */
const sum = new DataView(new ArrayBuffer(8));

/** The 64-bit hash that represents a key in a change set. */
export function changeId(key: Key): bigint {
  if (typeof key === "string") return copyAscii(key) ? hashShort(key.length) : xxh3(Buffer.from(check.text("a key", key)));
  if (isUint8Array(key)) return xxh3(key);
  const advice = Array.isArray(key) ? "pass one key in each call" : "encode it the same way in every program";
  throw check.wrongType("a key", "a string or a Uint8Array", key, advice);
}

/** The change ID that stands for the adds to the counter with this change ID. */
export function addsId(counter: bigint): bigint {
  short.setBigUint64(0, counter, true);
  short.setUint8(8, "+".charCodeAt(0));
  return hashShort(9);
}

function xxh3(data: Uint8Array): bigint {
  if (data.length > SHORT_BYTES_MAX) return hashLong(new DataView(data.buffer, data.byteOffset, data.length));
  shortBytes.set(data);
  return hashShort(data.length);
}

function copyAscii(key: string): boolean {
  if (key.length > SHORT_BYTES_MAX) return false;
  for (let at = 0; at < key.length; at++) {
    const code = key.charCodeAt(at);
    if (code > 0x7f) return false;
    shortBytes[at] = code;
  }
  return true;
}

function hashShort(size: number): bigint {
  if (size <= 8) return upTo8(size);
  if (size <= 16) {
    const aLow = word(short, 0) ^ word(secret, 24) ^ word(secret, 32);
    const aHigh = word(short, 4) ^ word(secret, 28) ^ word(secret, 36);
    const bLow = word(short, size - 8) ^ word(secret, 40) ^ word(secret, 48);
    const bHigh = word(short, size - 4) ^ word(secret, 44) ^ word(secret, 52);
    sum.setInt32(0, aHigh); // Big-endian, which swaps the bytes.
    sum.setInt32(4, aLow);
    add(size, 0);
    add(bLow, bHigh);
    addFolded(aLow, aHigh, bLow, bHigh);
  } else {
    setProduct(size, 0, 0x85ebca87 | 0, 0x9e3779b1 | 0);
    if (size <= 128) {
      for (let at = 0; 2 * at < size; at += 16) {
        addMixed(at, 2 * at);
        addMixed(size - 16 - at, 2 * at + 16);
      }
    } else {
      for (let at = 0; at < 128; at += 16) addMixed(at, at);
      avalanche();
      for (let at = 128; at + 16 <= size; at += 16) addMixed(at, at - 125);
      addMixed(size - 16, 119);
    }
  }
  avalanche();
  return sum.getBigUint64(0, true);
}

function word(view: DataView, at: number): number {
  return view.getInt32(at, true);
}

function lowOf(a: number, b: number): number {
  return Math.imul(a, b) >>> 0;
}

/** The upper half of a product. The double is off by at most 2^11, which rounding removes. */
function highOf(a: number, b: number): number {
  return Math.floor(((a >>> 0) * (b >>> 0) - lowOf(a, b)) / TWO_32 + 0.5);
}

function add(low: number, high: number): void {
  const total = sum.getUint32(0, true) + (low >>> 0);
  sum.setInt32(0, total, true);
  sum.setInt32(4, word(sum, 4) + high + (total >= TWO_32 ? 1 : 0), true);
}

function setProduct(aLow: number, aHigh: number, bLow: number, bHigh: number): void {
  sum.setInt32(0, Math.imul(aLow, bLow), true);
  sum.setInt32(4, highOf(aLow, bLow) + Math.imul(aLow, bHigh) + Math.imul(aHigh, bLow), true);
}

/** Adds the XOR of the two halves of a 128-bit product. */
function addFolded(aLow: number, aHigh: number, bLow: number, bHigh: number): void {
  const second = highOf(aLow, bLow) + lowOf(aLow, bHigh) + lowOf(aHigh, bLow);
  const third = Math.floor(second / TWO_32) + highOf(aLow, bHigh) + highOf(aHigh, bLow) + lowOf(aHigh, bHigh);
  const fourth = Math.floor(third / TWO_32) + highOf(aHigh, bHigh);
  add(Math.imul(aLow, bLow) ^ third, second ^ fourth);
}

function addMixed(at: number, secretAt: number): void {
  addFolded(
    word(short, at) ^ word(secret, secretAt),
    word(short, at + 4) ^ word(secret, secretAt + 4),
    word(short, at + 8) ^ word(secret, secretAt + 8),
    word(short, at + 12) ^ word(secret, secretAt + 12),
  );
}

function avalanche(): void {
  const high = word(sum, 4);
  setProduct(word(sum, 0) ^ (high >>> 5), high, 0x9e3779f9 | 0, 0x16566791);
  sum.setInt32(0, word(sum, 0) ^ word(sum, 4), true);
}

function wrap(value: bigint): bigint {
  return BigInt.asUintN(64, value);
}

function long(view: DataView, at: number): bigint {
  return view.getBigUint64(at, true);
}

function upTo8(size: number): bigint {
  if (size > 3) {
    sum.setInt32(0, word(short, size - 4) ^ word(secret, 8) ^ word(secret, 16), true);
    sum.setInt32(4, word(short, 0) ^ word(secret, 12) ^ word(secret, 20), true);
    let hash = long(sum, 0);
    hash ^= wrap((hash << 49n) | (hash >> 15n)) ^ wrap((hash << 24n) | (hash >> 40n));
    hash = wrap(hash * 0x9fb21c651e98df25n);
    hash = wrap((hash ^ ((hash >> 35n) + BigInt(size))) * 0x9fb21c651e98df25n);
    return hash ^ (hash >> 28n);
  }
  let hash = long(secret, 56) ^ long(secret, 64);
  if (size > 0) {
    const combined = (short.getUint8(0) << 16) | (short.getUint8(size >> 1) << 24) | short.getUint8(size - 1) | (size << 8);
    hash = BigInt((combined ^ word(secret, 0) ^ word(secret, 4)) >>> 0);
  }
  hash = wrap((hash ^ (hash >> 33n)) * P64_2);
  hash = wrap((hash ^ (hash >> 29n)) * P64_3);
  return hash ^ (hash >> 32n);
}

function hashLong(data: DataView): bigint {
  const lanes = new DataView(new ArrayBuffer(64));
  for (const [lane, start] of [P32_3, P64_1, P64_2, P64_3, P64_4, P32_2, P64_5, P32_1].entries()) lanes.setBigUint64(8 * lane, start, true);
  const accumulate = (at: number, secretAt: number): void => {
    for (let lane = 0; lane < 64; lane += 8) {
      const value = long(data, at + lane);
      const keyed = value ^ long(secret, secretAt + lane);
      lanes.setBigUint64(lane ^ 8, long(lanes, lane ^ 8) + value, true);
      lanes.setBigUint64(lane, long(lanes, lane) + (keyed & 0xffffffffn) * (keyed >> 32n), true);
    }
  };
  for (let stripe = 0; 64 * (stripe + 1) < data.byteLength; stripe++) {
    accumulate(64 * stripe, 8 * (stripe % 16));
    if (stripe % 16 !== 15) continue;
    for (let lane = 0; lane < 64; lane += 8) {
      const value = long(lanes, lane);
      lanes.setBigUint64(lane, (value ^ (value >> 47n) ^ long(secret, 128 + lane)) * P32_1, true);
    }
  }
  accumulate(data.byteLength - 64, 121);
  sum.setBigUint64(0, BigInt(data.byteLength) * P64_1, true);
  shortBytes.set(new Uint8Array(lanes.buffer));
  for (let at = 0; at < 64; at += 16) addMixed(at, 11 + at);
  avalanche();
  return long(sum, 0);
}
