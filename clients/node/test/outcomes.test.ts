// Commits that race with cancellation, closing and lost replies.

import assert from "node:assert/strict";
import { test } from "node:test";
import { ConflictError, InvalidStateError, type Transaction } from "../src/index.js";
import { Op, REGISTERED } from "../src/wire.js";
import { Scripted } from "./scripted.js";

const BATCH = { bern: Buffer.from("a=1") };

function watch(tx: Transaction): string[] {
  const calls: string[] = [];
  tx.enlist({ flush: () => calls.push("flush"), rollback: () => calls.push("rollback"), committed: () => calls.push("committed") });
  return calls;
}

test("a commit that is cancelled before it is written is not committed", async () => {
  await using server = await Scripted.start();
  const tx = await server.begin();
  const controller = new AbortController();
  const commit = tx.commit({ signal: controller.signal });
  controller.abort("reason");
  await assert.rejects(commit, { name: "AbortError", outcome: "not-committed", cause: "reason" });
  const closed = tx.close();
  (await server.next(Op.abort)).reply((out) => out.u8(4));
  await closed;
});

test("a cancelled run resolves if its commit has won", async () => {
  await using server = await Scripted.start();
  const controller = new AbortController();
  const run = server.client.run(() => "result", { signal: controller.signal });
  (await server.next(Op.begin)).begun(5n);
  await server.next(Op.commit);
  controller.abort();
  (await server.next(Op.settle)).reply((out) => out.u8(2).varint(3));
  assert.equal(await run, "result");
});

test("a cancelled commit that cannot be settled is not rolled back", async () => {
  await using server = await Scripted.start();
  const tx = await server.begin();
  const calls = watch(tx);
  const controller = new AbortController();
  const commit = tx.commit({ signal: controller.signal });
  await server.next(Op.commit);
  controller.abort();
  await assert.rejects(commit, { name: "AbortError", outcome: "unknown", pointer: tx.id });
  await assert.rejects(tx.abort(), { name: "InvalidStateError", outcome: "unknown" });
  const closed = tx.close();
  (await server.next(Op.settle)).refuse(12);
  await closed;
  assert.deepEqual([tx.outcome, calls], ["unknown", ["flush"]]);
});

test("close waits for a commit that nobody awaited", async () => {
  await using server = await Scripted.start();
  const tx = await server.begin();
  const calls = watch(tx);
  const commit = tx.commit();
  const closed = tx.close();
  await assert.rejects(tx.commit(), { name: "InvalidStateError", outcome: "unknown" });
  const request = await server.next(Op.commit);
  assert.throws(() => tx.write("late"), InvalidStateError);
  request.reply((out) => out.u8(0).varint(6));
  await closed;
  assert.deepEqual([await commit, calls], [3n, ["flush", "committed"]]);
});

test("an unknown error code is reported only once the server has ruled out a commit", async () => {
  await using server = await Scripted.start();
  const commit = (await server.begin()).commit();
  (await server.next(Op.commit)).refuse(99);
  (await server.next(Op.settle)).reply((out) => out.u8(5).u8(4));
  await assert.rejects(commit, { name: "ServerError", code: 99, outcome: "not-committed" });
});

test("unreadable replies leave a commit unknown", async () => {
  await using server = await Scripted.start();
  const commit = (await server.begin()).commit();
  (await server.next(Op.commit)).reply((out) => out.u8(3).u64(1n)); // Another transaction has expired.
  (await server.next(Op.commit)).reply((out) => out.u8(1));
  await assert.rejects(commit, { name: "UnknownOutcomeError" });
});

for (const [status, resent, succeeds] of [
  ["committed", true, true],
  ["committed", false, false],
  ["recorded", true, false],
] as const) {
  test(`a ${resent ? "resent" : "first"} record of a ${status} transaction ${succeeds ? "succeeds" : "is refused"}`, async () => {
    await using server = await Scripted.start();
    const tx = await server.begin();
    const calls = watch(tx);
    const record = tx.record(BATCH);
    if (resent) (await server.next(Op.record)).socket.destroy();
    const payload = Uint8Array.from(status === "committed" ? [2, 9, 0] : [7, 0]);
    (await server.next(Op.record)).reply((out) => out.u8(4).u64(tx.id).bytes(payload));
    await (succeeds ? record : assert.rejects(record, { name: "NotInProgressError", retryable: false }));
    await tx.close();
    assert.deepEqual([tx.outcome, calls], ["committed", ["flush"]]);
  });
}

test("a cancelled checkpoint is completed before the commit", async () => {
  await using server = await Scripted.start();
  const tx = await server.begin();
  const controller = new AbortController();
  const checkpoint = tx.checkpoint({ signal: controller.signal });
  const first = await server.next(Op.checkpoint);
  controller.abort();
  await assert.rejects(checkpoint, { name: "AbortError" });
  const commit = tx.commit();
  const second = await server.next(Op.checkpoint);
  assert.deepEqual(second.body, first.body);
  second.reply((out) => out.u8(0).u64(2000n));
  const request = await server.next(Op.commit);
  assert.deepEqual([...request.body.subarray(8)], [4, 1, 0]);
  request.reply((out) => out.u8(0).varint(2));
  assert.equal(await commit, 1n);
});

test("run does not hide a conflict that its function has caught", async () => {
  await using server = await Scripted.start();
  const run = server.client.run((tx) => tx.commit().catch(() => {}), { retries: 0 });
  (await server.next(Op.begin)).begun(5n);
  (await server.next(Op.commit)).reply((out) => out.u8(1).u64(5n).u64(1n).varint(1).u64(0n).text(""));
  (await server.next(Op.abort)).reply((out) => out.u8(4));
  await assert.rejects(run, ConflictError);
});

test("abort invalidates if a rollback fails", async (context) => {
  const warn = context.mock.method(process, "emitWarning", () => {});
  await using server = await Scripted.start();
  const tx = await server.begin();
  tx.onRollback(() => Promise.reject(new Error(`cannot remove ${tx.writePointer}`)));
  const status = tx.abort();
  (await server.next(Op.invalidate)).reply((out) => out.u8(1));
  (await server.next(Op.status)).reply((out) => out.u8(5).u8(1));
  assert.equal((await status).state, "invalid");
  await tx.close();
  assert.equal(warn.mock.callCount(), 1);
});

test("a chain's next transaction sees the latest of two overlapping commits", async () => {
  await using server = await Scripted.start();
  const chain = server.client.chain();
  const begins = Promise.all([chain.begin(), chain.begin()]);
  (await server.next(Op.begin)).begun(5n, 2);
  const commits = Promise.all((await begins).map((tx) => tx.commit()));
  const first = await server.next(Op.commit);
  const [second, spare] = [await server.next(Op.commit), await server.next(Op.begin)];
  second.reply((out) => out.u8(0).varint(200)); // The commit number of the spare's snapshot.
  spare.begun(7n);
  first.reply((out) => out.u8(0).varint(202));
  assert.deepEqual(await commits, [101n, 100n]);
  const controller = new AbortController();
  const next = chain.begin({ signal: controller.signal });
  controller.abort(); // Only a begin that asks the server is still pending.
  await assert.rejects(next, { name: "AbortError" });
});

test("a result after an own abort is too old if the transaction did not stay open", async () => {
  await using server = await Scripted.start({}, 1, 0);
  const run = server.client.run((tx) => tx.abort(), { retries: 0 });
  (await server.next(Op.begin)).begun(5n);
  (await server.next(Op.status)).reply((out) => out.u8(5).u8(1));
  (await server.next(Op.abort)).reply((out) => out.u8(4));
  await assert.rejects(run, { name: "SnapshotTooOldError" });
});

test("begins promise registered stores once one has a name", async () => {
  await using server = await Scripted.start();
  const begin = async (pointer: bigint) => {
    const tx = server.client.begin();
    const request = await server.next(Op.begin);
    request.begun(pointer);
    return { tx: await tx, flags: request.flags };
  };
  const first = await begin(5n);
  await first.tx.onRollback(() => {}); // It registers the placeholder.
  const second = await begin(6n);
  await second.tx.enlist({ storeName: "coins", rollback() {} });
  assert.deepEqual([first.flags, second.flags, (await begin(7n)).flags], [0, 0, REGISTERED]);
});
