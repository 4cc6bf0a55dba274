// Calls of the database handle inside the function of a transaction.

import assert from "node:assert/strict";
import { stat } from "node:fs";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { AlreadyCommittedError, openTables, Read, type SeriatimError, type TableTransaction, temporaryTables } from "../src/index.js";
import { startServer } from "./support.js";

const REFUSED = { name: "InvalidArgumentError", message: /call tx\.put, or pass \{ independent: true \}/ };

test("nested calls", { timeout: 240_000 }, async (t) => {
  const address = await startServer(t, "tables", "serve");
  await using db = await openTables(address);

  await t.test("a write of the handle is refused, wherever it waits", async () => {
    const put = () => db.put("t", "refused", "");
    // biome-ignore lint/suspicious/noThenProperty: query builders start their work in `then`.
    const lazy: PromiseLike<void> = { then: (resolve, reject) => put().then(resolve, reject) };
    const ways: ((tx: TableTransaction) => unknown)[] = [
      put,
      (tx) => tx.get("t", "a").then(put),
      async () => {
        await setImmediate();
        await Promise.all([put()]);
      },
      () => new Promise((resolve) => setTimeout(() => resolve(put()))),
      () => new Promise((resolve) => stat(__filename, () => resolve(put()))),
      () => lazy,
      async () => await lazy,
    ];
    for (const work of ways) await assert.rejects(db.run(work), REFUSED);
    assert.equal(await db.get("t", "refused"), undefined);
    await db.run(() => db.put("t", "meant", "1", { independent: true }));
    assert.equal(await db.get("t", "meant"), "1");
  });

  await t.test("code beside the function, or after it, is outside", async () => {
    const [besideDone, runDone] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
    let later!: Promise<void>;
    const run = db.run(async () => {
      later = runDone.promise.then(() => db.put("t", "later", "1"));
      await besideDone.promise;
    });
    const longer = db.run(() => later);
    await db.put("t", "beside", "1");
    besideDone.resolve();
    await run;
    runDone.resolve();
    await longer;
    assert.deepEqual(await db.getMany("t", ["beside", "later"]), ["1", "1"]);
  });

  await t.test("a callback that outlives the function is outside", async () => {
    for (const defer of [queueMicrotask, process.nextTick, setTimeout]) {
      const { promise, resolve } = Promise.withResolvers<void>();
      await db.run(() => void defer(() => resolve(db.put("t", "deferred", ""))));
      await promise;
    }
    const [runDone, written] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
    await db.run(async (tx) => {
      await tx.get("t", "a");
      setTimeout(() => written.resolve(runDone.promise.then(() => db.put("t", "deferred", ""))));
    });
    runDone.resolve();
    await written.promise;
  });

  await t.test("work that outlives a consumer's call is outside, while the batch goes on", async () => {
    const options = { tables: ["source"], copy: false, idleMs: 0 };
    await db.consume("c", () => {}, options);
    for (const key of ["1", "2"]) await db.put("source", key, "");
    const secondCall = Promise.withResolvers<void>();
    const transactions: TableTransaction[] = [];
    let background: Promise<void> | undefined;
    async function work(tx: TableTransaction): Promise<void> {
      await assert.rejects(db.put("t", "refused", ""), REFUSED);
      if (transactions.push(tx) === 1) background = secondCall.promise.then(() => db.put("t", "background", "1"));
      else {
        secondCall.resolve();
        await background;
      }
    }
    await db.consume("c", work, options);
    assert.ok(transactions[0] === transactions[1], "both commits are in one batch");
    assert.equal(await db.get("t", "background"), "1");
  });

  await t.test("only a handle of another database is outside", async () => {
    await using second = await openTables(address);
    await assert.rejects(
      db.run(() => second.put("t", "refused", "")),
      REFUSED,
    );
    await using other = await temporaryTables();
    await db.run(() => other.put("t", "other", "1"));
    await assert.rejects(
      db.run(() => other.run(() => setImmediate().then(() => db.put("t", "refused", "")))),
      REFUSED,
    );
  });

  await t.test("every call of the handle needs the option independent", async () => {
    const calls: ((options: { independent?: boolean }) => Promise<unknown>)[] = [
      (options) => db.get("t", "a", options),
      (options) => db.getMany("t", ["a"], options),
      (options) => db.getBytes("t", "a", options),
      (options) => db.getManyBytes("t", ["a"], options),
      (options) => db.counter("n", "a", options),
      (options) => db.counters("n", ["a"], options),
      (options) => db.scan("t", options),
      (options) => db.keys("t", options),
      (options) => db.count("t", options),
      (options) => db.page("t", { limit: 1, ...options }),
      (options) => db.read([Read.count("t")], options),
      (options) => db.snapshot(options).then((snapshot) => snapshot.close()),
      (options) => db.run((tx) => tx.add("n", "nested", 1), options),
      (options) => db.commit((tx) => tx.get("t", "a"), options),
      (options) => db.waitForChange("t", "a", "other", options),
      (options) => db.waitForChangeBytes("t", "a", "other", options),
      (options) => db.tables(options),
      (options) => db.failedJobs("q", options),
      (options) => db.follow({ holder: "h", ...options }),
      (options) => db.removeHolder("h", options),
    ];
    for (const call of calls) {
      await assert.rejects(
        db.run(() => call({})),
        { name: "InvalidArgumentError", message: /or pass \{ independent: true \}/ },
        String(call),
      );
      await db.run(() => call({ independent: true }));
    }
    assert.equal(await db.counter("n", "nested"), 1n);
  });

  await t.test("an earlier snapshot and follower stay usable", async () => {
    using snapshot = await db.snapshot();
    const follower = await db.follow();
    await db.run(() => Promise.all([snapshot.get("t", "a"), follower.poll()]));
  });

  await t.test("an inner AlreadyCommittedError is not the outer run's", async () => {
    const audit = () => db.put("t", "audit", "1", { independent: true, idempotencyKey: "inner" });
    const keyed = { idempotencyKey: "outer" };
    await audit();
    await assert.rejects(db.run(audit, keyed), (error: SeriatimError) => {
      assert.deepEqual([error.name, error.outcome], ["SeriatimError", "not-committed"]);
      return error.cause instanceof AlreadyCommittedError;
    });
    await db.run((tx) => tx.put("t", "order", "1"), keyed);
    await assert.rejects(db.run(audit, keyed), AlreadyCommittedError);
  });

  await t.test("the detection can be turned off", async () => {
    await using unchecked = await openTables(address, { detectNesting: false });
    await unchecked.run(() => unchecked.put("t", "unchecked", "1"));
    assert.equal(await db.get("t", "unchecked"), "1");
  });
});
