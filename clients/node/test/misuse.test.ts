// Functions and participants that swallow errors, outlive their transaction, or call back into it.

import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { type Client, InvalidStateError, type Transaction, UnavailableError, UnknownOutcomeError } from "../src/index.js";
import { testWithServer } from "./support.js";

const BATCH = { bern: Buffer.from("a=1") };

testWithServer("a task that outlives a failed run gets no write pointer", async (client) => {
  const { promise: failed, resolve } = Promise.withResolvers<void>();
  let straggler: Promise<bigint> | undefined;
  const run = client.run((tx) => {
    straggler = failed.then(() => tx.writePointer);
    return Promise.all([straggler, Promise.reject(new RangeError("mine"))]);
  });
  await assert.rejects(run, RangeError);
  resolve();
  await assert.rejects(async () => straggler, InvalidStateError);

  const tx = await client.begin();
  const seen: bigint[] = [];
  tx.onRollback(() => seen.push(tx.writePointer));
  await tx.abort();
  assert.throws(() => tx.writePointer, InvalidStateError);
  assert.deepEqual(seen, [tx.id]);
});

testWithServer("run does not commit in place of a record that failed", async (client) => {
  const run = (work: (tx: Transaction) => unknown) => client.run(work, { deferred: true });
  const ignore = () => {};
  const refused = (name: string, work: (tx: Transaction) => unknown) => assert.rejects(run(work), { name });
  await refused("CommitRefusedError", (tx) => tx.record({}).catch(ignore));
  await refused("UnavailableError", (tx) => tx.record(BATCH, { timeoutMs: 0 }).catch(ignore));
  await refused("UnavailableError", (tx) => void tx.record(BATCH, { timeoutMs: 0 }).catch(ignore));
  assert.equal((await client.state()).csn, 0n);
  assert.equal(await run((tx) => tx.record({}).catch(() => tx.commit())), 1n);
});

testWithServer("an error from another call does not misstate the outcome of a run or a commit", async (client) => {
  const recorded = client.run(async (tx) => {
    await tx.record(BATCH);
    await client.batchApplied(tx.id, { timeoutMs: 0 });
  });
  await assert.rejects(recorded, UnavailableError);
  await assert.rejects(recorded, { name: "UnavailableError", outcome: "committed", retryable: false });

  const earlier = await client.begin();
  await earlier.commit();
  const stale = () => earlier.write("a");
  await assert.rejects(client.run(stale), { name: "InvalidStateError", outcome: "not-committed" });
  await using tx = await client.begin();
  tx.enlist({ flush: stale, rollback() {} });
  await assert.rejects(tx.commit(), { name: "InvalidStateError", outcome: "not-committed" });
});

testWithServer("a rollback that ends its own transaction runs once", async (client) => {
  for (const end of [(tx: Transaction) => assert.rejects(tx.abort(), InvalidStateError), (tx: Transaction) => tx.close()]) {
    const tx = await client.begin();
    const { id } = tx;
    let calls = 0;
    tx.onRollback(() => ++calls === 1 && end(tx));
    await tx.close();
    assert.deepEqual([calls, (await client.status(id)).state], [1, "aborted"]);
  }
});

testWithServer("a run that is rolled back does not name another transaction to settle", async (client) => {
  const cause = new UnknownOutcomeError(5n);
  const error = await client.run(() => Promise.reject(cause)).catch((thrown) => thrown);
  assert.deepEqual([error.outcome, error.retryable, error.pointer, error.cause], ["not-committed", false, undefined, cause]);
});

testWithServer("a participant that is enlisted at any moment of a commit is flushed or refused", async (client) => {
  for (let ticks = 0; ticks < 10; ticks++) {
    const tx = await client.begin();
    tx.onRollback(() => {});
    const commit = tx.commit();
    for (let tick = 0; tick < ticks; tick++) await undefined;
    const calls: string[] = [];
    const open = tx.outcome === "not-committed";
    if (open) tx.enlist({ flush: () => calls.push("flush"), rollback() {} });
    await commit;
    assert.deepEqual(calls, open ? ["flush"] : [], `after ${ticks} ticks`);
  }
});

/** The status after a run that fails with an error of its own, once `work` has returned. */
async function stateAfter(client: Client, work: (tx: Transaction) => unknown, error = new Error("no funds")): Promise<string> {
  let id = 0n;
  const run = client.run(async (tx) => {
    id = tx.id;
    await work(tx);
    throw error;
  });
  await assert.rejects(run, error);
  return (await client.status(id)).state;
}

testWithServer("a timeout or a lost connection, also wrapped, leaves a run invalid", async (client) => {
  const write = (tx: Transaction) => tx.onRollback(() => {}).then(() => tx.writePointer);
  const wrapped = (cause: Error) => new RangeError("mine", { cause });
  const timeout = new DOMException("no reply", "TimeoutError");
  for (const error of [
    timeout,
    new Error("Command timed out"),
    Object.assign(new Error("read"), { code: "ECONNRESET" }),
    wrapped(new Error("the store failed", { cause: timeout })),
    wrapped(new AggregateError([new RangeError(), timeout])),
    new SuppressedError(new Error("the disposal failed"), timeout),
  ]) {
    assert.equal(await stateAfter(client, write, error), "invalid", String(error.cause ?? error));
  }
  const circular = new Error("no funds");
  circular.cause = circular;
  assert.equal(await stateAfter(client, write, wrapped(circular)), "aborted");
});

testWithServer("a promise that outlasts a failed run prevents the abort", async (client) => {
  const { promise: arrives, resolve } = Promise.withResolvers<void>();
  const put = async (_version: bigint, done: Promise<unknown>) => void (await done);
  const works: ((tx: Transaction) => Promise<unknown>)[] = [
    async (tx) => {
      const version = tx.writePointer;
      await tx.onRollback(() => {});
      await setImmediate();
      await Promise.all([put(version, arrives), Promise.reject(new RangeError())]).catch(() => {});
    },
    async (tx) => {
      await tx.enlist({ flush() {}, rollback() {} });
      void put(tx.writePointer, arrives);
    },
    async (tx) => {
      const rollsBack = Promise.withResolvers<void>();
      await tx.onRollback(() => setImmediate(rollsBack.resolve()));
      void rollsBack.promise.then(() => put(tx.writePointer, arrives));
    },
    async (tx) => {
      await tx.onRollback(() => setImmediate().then(() => tx.writePointer));
      await Promise.all([put(tx.writePointer, setImmediate()), put(tx.writePointer, setImmediate())]);
    },
  ];
  const states = await Promise.all(works.map((work) => stateAfter(client, work)));
  resolve();
  assert.deepEqual(states, ["invalid", "invalid", "invalid", "aborted"]);
  assert.equal(await stateAfter(client, works[3] ?? assert.fail()), "aborted");
});
