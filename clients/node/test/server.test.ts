// The calls that the conformance suite does not make, against a real server.

import assert from "node:assert/strict";
import { isLocal } from "../src/address.js";
import { connect, InvalidStateError, type Transaction, WrongStoreError } from "../src/index.js";
import { testWithServer } from "./support.js";

testWithServer("state names the sequencer, and a client can insist on it", async (client, address) => {
  await using tx = await client.begin();
  const state = await client.state();
  assert.deepEqual([state.open, state.durable, state.nextPointer > tx.id], [1, false, true]);
  await (await connect(address, { sequencerId: state.sequencerId })).close();
  await assert.rejects(connect(address, { sequencerId: new Uint8Array(16) }), WrongStoreError);
});

testWithServer("transactions are ended by their pointer", async (client) => {
  const { id: pointer } = await client.begin();
  assert.deepEqual([await client.invalidate(pointer), await client.invalidate(pointer)], [true, false]);
  assert.equal((await client.snapshot()).isInvalid(pointer), true);
  assert.equal((await client.abort(pointer)).state, "invalid");
  assert.equal((await client.abortAfterRollback(pointer)).state, "aborted");
  assert.equal((await client.snapshot()).isInvalid(pointer), false);
});

testWithServer("an abort hides a write that nobody has removed", async (client) => {
  const isVisibleAfter = async (end: (tx: Transaction) => Promise<unknown>) => {
    await using tx = await client.begin();
    const version = tx.writePointer;
    await end(tx);
    await client.run((later) => later.write("a"));
    return (await client.snapshot()).isVisible(version);
  };
  assert.equal(await isVisibleAfter((tx) => tx.abort()), false);
  assert.equal(await isVisibleAfter((tx) => client.abort(tx.id)), false);
  assert.equal(await isVisibleAfter((tx) => tx.abortAfterRollback()), true);
});

testWithServer("a token leaves loopback in plain text only on request", async (_, address) => {
  const token = "secret";
  // Not a loopback address, although it leads to this machine.
  const outside = address.replace("127.0.0.1", "0.0.0.0");
  await assert.rejects(connect(outside, { token }), { name: "UntrustedError", message: /TLS.*trustNetwork/ });
  await (await connect(outside, { token, trustNetwork: true })).close();
  await (await connect(outside)).close();
  await (await connect([outside, address], { token })).close();
  for (const host of ["127.8.9.1", "::1", "::ffff:127.0.0.1"]) assert.ok(isLocal({ host, port: 1 }), host);
});

testWithServer("a batch has the write pointer as its version, and is applied part by part", async (client) => {
  await using tx = await client.begin({ deferred: true });
  await tx.record({ bern: Buffer.from("b"), rome: Buffer.from("r") });
  await client.batchApplied(tx.id, { parts: [] });
  const parts = [{ index: 1, store: "rome", writes: Buffer.from("r") }];
  assert.deepEqual(await client.leaseBatches(["rome"]), [{ pointer: tx.id, version: tx.writePointer, parts }]);
  await assert.rejects(client.batchApplied(tx.id), { name: "InvalidArgumentError", message: /pass \{ parts/ });
  assert.equal((await client.batchApplied(tx.id, { parts: [1] })).state, "recorded");
  assert.equal((await client.batchFailed(tx.id)).state, "recorded");
  assert.equal((await client.batchApplied(tx.id, { parts: [0] })).state, "committed");
});

testWithServer("a closed chain leaves no transaction open", async (client) => {
  const chain = client.chain();
  for (let count = 0; count < 3; count++) await chain.run((tx) => tx.write("a"));
  await client.ping();
  await chain.close();
  assert.equal((await client.state()).open, 0);
  await assert.rejects(chain.begin(), InvalidStateError);
});

testWithServer("TLS to a server without it says what to check", async (_, address) => {
  const message = (timeoutMs: number) => connect(address, { tls: true, timeoutMs }).then(String, String);
  const quick = await message(500); // On a busy machine, it may pass before the first answer.
  assert.match(/both sides use TLS/.test(quick) ? quick : await message(10_000), /both sides use TLS/);
});
