// The calls that the conformance suite does not make, against a real server.

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect, InvalidStateError, WrongStoreError } from "../src/index.js";
import { startServer } from "./support.js";

test("state names the sequencer, and a client can insist on it", async () => {
  await using server = await startServer();
  await using client = await connect(server.address);
  await using tx = await client.begin();
  const state = await client.state();
  assert.deepEqual([state.open, state.durable, state.nextPointer > tx.id], [1, false, true]);
  await (await connect(server.address, { sequencerId: state.sequencerId })).close();
  await assert.rejects(connect(server.address, { sequencerId: new Uint8Array(16) }), WrongStoreError);
});

test("transactions are ended by their pointer", async () => {
  await using server = await startServer();
  await using client = await connect(server.address);
  const { id: pointer } = await client.begin();
  assert.deepEqual([await client.invalidate(pointer), await client.invalidate(pointer)], [true, false]);
  assert.equal((await client.snapshot()).isInvalid(pointer), true);
  assert.equal((await client.abort(pointer)).state, "aborted");
  assert.equal((await client.snapshot()).isInvalid(pointer), false);
});

test("a batch has the write pointer as its version, and is applied part by part", async () => {
  await using server = await startServer();
  await using client = await connect(server.address);
  await using tx = await client.begin({ deferred: true });
  await tx.record({ bern: Buffer.from("b"), rome: Buffer.from("r") });
  await client.batchApplied(tx.id, { parts: [] });
  const parts = [{ index: 1, store: "rome", writes: Buffer.from("r") }];
  assert.deepEqual(await client.leaseBatches(["rome"]), [{ pointer: tx.id, version: tx.writePointer, parts }]);
  assert.equal((await client.batchApplied(tx.id, { parts: [1] })).state, "recorded");
  assert.equal((await client.batchFailed(tx.id)).state, "recorded");
  assert.equal((await client.batchApplied(tx.id, { parts: [0] })).state, "committed");
});

test("a closed chain leaves no transaction open", async () => {
  await using server = await startServer();
  await using client = await connect(server.address);
  const chain = client.chain();
  for (let count = 0; count < 3; count++) await chain.run((tx) => tx.write("a"));
  await client.ping();
  await chain.close();
  assert.equal((await client.state()).open, 0);
  await assert.rejects(chain.begin(), InvalidStateError);
});

test("TLS to a server without it says what to check", async () => {
  await using server = await startServer();
  await assert.rejects(connect(server.address, { tls: true, timeoutMs: 500 }), /both sides use TLS/);
});
