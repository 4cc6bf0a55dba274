import assert from "node:assert/strict";
import { test } from "node:test";
import { addsId, changeId } from "../src/xxh3.js";
import { readText } from "./support.js";

test("every length hashes as the reference does", () => {
  const pattern = Uint8Array.from({ length: 1 << 15 }, (_, at) => 131 * at + 7 * (at >> 8) + 17);
  const values = [...readText("clients/python/tests/xxh3.txt").matchAll(/^(\d+) (\w{16})$/gm)];
  assert.ok(values.length > 70);
  for (const [, size, hash] of values) assert.equal(changeId(pattern.subarray(0, Number(size))), BigInt(`0x${hash}`), `${size} bytes`);
});

test("the hashes in the protocol's page", () => {
  const page = readText("formats/wire/PROTOCOL.md");
  for (const id of [changeId("a"), changeId(""), addsId(changeId("a"))]) assert.ok(page.includes(`\`${id.toString(16)}\``));
});

test("a string hashes as its UTF-8", () => {
  for (const key of ["Käse", "🧀", "x".repeat(240), "x".repeat(241), `${"x".repeat(239)}ä`]) {
    assert.equal(changeId(key), changeId(Buffer.from(key)));
  }
});
