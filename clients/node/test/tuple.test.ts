// The tuple encoding: the vectors that all clients share, and the numbers of JavaScript.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Float32, Float64, InvalidArgumentError, pack, type Tuple, type TupleElement, Uuid, unpack } from "../src/index.js";
import { readText } from "./support.js";

const hexOf = (tuple: Tuple) => Buffer.from(pack(tuple)).toString("hex");

/** The element as `unpack` returns it. */
function elementOf(word: string): TupleElement {
  const [type, text] = word.split(":");
  if (text === undefined) return JSON.parse(word);
  if (type === "int") return Number.isSafeInteger(Number(text)) ? Number(text) : BigInt(text);
  const bytes = Buffer.from(text, "hex");
  if (type === "bytes") return bytes;
  if (type === "text") return bytes.toString();
  if (type === "uuid") return new Uuid(bytes);
  if (type === "float32") return new Float32(bytes.readFloatBE());
  assert.equal(type, "float64");
  return new Float64(bytes.readDoubleBE());
}

/** Takes the words up to the end of one tuple. */
function takeTuple(words: string[]): TupleElement[] {
  const tuple: TupleElement[] = [];
  for (let word = words.shift(); word !== undefined && word !== ")"; word = words.shift()) {
    tuple.push(word === "(" ? takeTuple(words) : elementOf(word));
  }
  return tuple;
}

test("tuples have the bytes of the shared vectors", () => {
  const lines = readText("formats/wire/tuples.txt").match(/^[a-z].*/gm) ?? [];
  assert.ok(lines.length > 200);
  for (const line of lines) {
    const [kind, written = "", ...words] = line.split(" ");
    const hex = written === "-" ? "" : written;
    const bytes = Buffer.from(hex, "hex");
    if (kind === "invalid") assert.throws(() => unpack(bytes), InvalidArgumentError, line);
    else {
      const tuple = takeTuple(words);
      assert.deepEqual(unpack(bytes), tuple, line);
      assert.equal(hexOf(tuple) === hex, kind !== "accepted", line);
    }
  }
});

test("a plain number is a safe integer, and a float is wrapped", () => {
  assert.deepEqual([[7], [7n], [-0], [2n ** 60n]].map(hexOf), ["1507", "1507", "14", "1c1000000000000000"]);
  assert.deepEqual([[new Float64(1.5)], [new Float64(1)]].map(hexOf), ["21bff8000000000000", "21bff0000000000000"]);
  for (const number of [1.5, 2 ** 53, -(2 ** 53), NaN, Infinity]) {
    assert.throws(() => pack([[number]]), { name: "InvalidArgumentError", message: /new Float64.*scale the values to integers/ });
  }
  assert.deepEqual(unpack(pack([new Float64(2), new Float64(1.5), new Float32(0.5)])).map(Number), [2, 1.5, 0.5]);
});

test("a NaN has fixed bits, and an unpacked one keeps its own", () => {
  const negative = Buffer.from("fff8000000000000", "hex").readDoubleBE();
  assert.deepEqual([[new Float64(negative)], [new Float32(negative)]].map(hexOf), ["21fff8000000000000", "20ffc00000"]);
  for (const hex of ["21fff0000000000001", "210007ffffffffffff", "20ff800001", "20003fffff"]) {
    assert.equal(hexOf(unpack(Buffer.from(hex, "hex"))), hex);
  }
});

test("the key of a conflict unpacks as a string too", () => {
  assert.deepEqual(unpack(Buffer.from(pack(["é", 5])).toString()), ["é", 5]);
});

test("what is no tuple is refused", () => {
  const circular: unknown[] = [];
  circular.push(circular);
  for (const element of [undefined, {}, new Date(), "\ud800", new Uint16Array(1), 1n << 2040n, circular, new Array(1)]) {
    assert.throws(() => pack([element as never]), InvalidArgumentError);
  }
  for (const wrong of ["text", 1, undefined] as never[]) assert.throws(() => pack(wrong), InvalidArgumentError);
  for (const wrong of ["", "0".repeat(32), new Uint8Array(15), new Uint8Array(17), 1] as never[]) {
    assert.throws(() => new Uuid(wrong), InvalidArgumentError);
  }
  assert.throws(() => new Float64("1" as never), InvalidArgumentError);
  assert.throws(() => unpack([1] as never), InvalidArgumentError);
});
