import assert from "node:assert/strict";
import { test } from "node:test";
import { contains, digestOf, type PointerSet, readChunks, withChunks } from "../src/pointer-set.js";
import { digest, isVisible, readView } from "../src/view.js";
import { Writer } from "../src/wire.js";
import { readerOf, readText, seeded } from "./support.js";

/** Writes chunks that have one pointer each, or none, for a read pointer of 0. */
function chunks(bits: Map<bigint, number | undefined>): ReturnType<typeof readChunks> {
  const out = new Writer();
  let previous: bigint | undefined;
  for (const [key, bit] of [...bits].sort(([a], [b]) => (a < b ? -1 : 1))) {
    out.bigVarint(((previous === undefined ? 2n * key + 1n : key - previous) << 2n) | (bit === undefined ? 0n : 1n));
    if (bit !== undefined) out.u8(bit);
    previous = key;
  }
  return readChunks(readerOf(out.u8(0).take()), 0n);
}

test("the digest in the protocol's page", () => {
  const expected = BigInt(`0x${/has the digest `(\w+)`/.exec(readText("formats/wire/PROTOCOL.md"))?.[1]}`);
  const read = (claimed: bigint) => {
    const out = new Writer().u8(2).u64(1n).varint(1).u8(7).varint(2000).varint(14);
    out.bytes(Uint8Array.of((1 << 2) | 1, 998 - 768, 0)); // In progress: one bit, in the read pointer's chunk.
    out.varint(2).bytes(Uint8Array.of((6 << 2) | 2, 1, 0, 0, 0, 1 << 5, 0)); // Invalid: one byte, three chunks lower.
    return readView(readerOf(out.varint(1).varint(10).varint(10).u64(claimed).take()), undefined);
  };
  const view = read(expected);
  assert.ok(view);
  assert.equal(digest(view), expected);
  const hidden = [4n, 5n, 9n, 10n, 19n, 20n, 998n, 1000n, 1001n].filter((version) => !isVisible(view, version));
  assert.deepEqual(hidden, [5n, 10n, 19n, 998n, 1001n]);
  assert.equal(read(expected ^ 1n), undefined);
});

test("a set follows its deltas, and earlier versions stay as they were", () => {
  const random = seeded(2);
  const first = 2n ** 55n; // Beyond the integers of a number.
  const model = new Map<bigint, number | undefined>();
  const versions: [PointerSet, typeof model][] = [];
  let set: PointerSet;
  for (let round = 0; round < 24; round++) {
    const delta: typeof model = new Map();
    for (let count = round % 4 === 0 ? 3000 : 3; count > 0; count--) {
      delta.set(first + BigInt(random(1500)), round > 10 || random(4) === 0 ? undefined : random(256));
    }
    for (const [key, bit] of delta) model.set(key, bit);
    set = withChunks(set, chunks(delta));
    versions.push([set, new Map(model)]);
  }
  for (const [version, bits] of versions) {
    assert.equal(digestOf(version), digestOf(withChunks(undefined, chunks(bits))));
    for (const [key, bit] of bits) {
      assert.equal(contains(version, (key << 8n) + BigInt(bit ?? 0)), bit !== undefined);
      assert.equal(contains(version, (key << 8n) + BigInt((bit ?? 0) ^ 1)), false);
    }
  }
});

test("a small delta shares almost all of a large set", () => {
  const nodes = (set: PointerSet): PointerSet[] => [set, ...(set?.children ?? []).flatMap(nodes)];
  const large = withChunks(undefined, chunks(new Map(Array.from({ length: 20_000 }, (_, key) => [BigInt(key), 1]))));
  const old = new Set(nodes(large));
  assert.equal(nodes(withChunks(large, chunks(new Map([[777n, 2]])))).filter((node) => !old.has(node)).length, 4);
});
