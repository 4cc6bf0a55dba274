// Calls of the database handle inside the function of a transaction.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { AlreadyCommittedError, openTables, Read, type SeriatimError, type TableTransaction } from "../src/index.js";
import { captureWarnings, startServer } from "./support.js";

const REFUSED = { name: "InvalidArgumentError", message: /call tx\.put, or pass \{ independent: true \}/ };

/** A promise that the test resolves. */
function gate(): { opened: Promise<unknown>; open(): void } {
  const target = new EventTarget();
  return { opened: once(target, "open"), open: () => target.dispatchEvent(new Event("open")) };
}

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
      () => lazy,
      async () => await lazy,
    ];
    for (const work of ways) await assert.rejects(db.run(work), REFUSED);
    assert.equal(await db.get("t", "refused"), undefined);
    await db.run(() => db.put("t", "meant", "1", { independent: true }));
    assert.equal(await db.get("t", "meant"), "1");
  });

  await t.test("code beside the function, or after it, is outside", async () => {
    const [besideDone, runDone] = [gate(), gate()];
    let later!: Promise<void>;
    const run = db.run(async () => {
      later = runDone.opened.then(() => db.put("t", "later", "1"));
      await besideDone.opened;
    });
    const longer = db.run(() => later); // It keeps the hooks installed.
    await db.put("t", "beside", "1");
    besideDone.open();
    await run;
    runDone.open();
    await longer;
    assert.deepEqual(await db.getMany("t", ["beside", "later"]), ["1", "1"]);
  });

  await t.test("another handle is outside, and hides no outer function", async () => {
    await using other = await openTables(address);
    await db.run(() => other.put("t", "other", "1"));
    await assert.rejects(
      db.run(() => other.run(() => setImmediate().then(() => db.put("t", "refused", "")))),
      REFUSED,
    );
  });

  await t.test("a run that writes commits, with one warning", async (t) => {
    const warnings = captureWarnings(t);
    const count = (tx: TableTransaction) => tx.add("n", "nested", 1);
    await db.run(() => db.run(count, { independent: true }));
    assert.equal(warnings.length, 0);
    for (let made = 0; made < 2; made++) await db.run(() => db.run(count));
    assert.equal(await db.counter("n", "nested"), 3n);
    assert.equal(warnings.length, 1);
    assert.match(String(warnings[0]), /^SeriatimWarning: .*pass the outer transaction on, or pass \{ independent: true \}/);
  });

  await t.test("a read beside the transaction warns once for its place", async (t) => {
    const warnings = captureWarnings(t);
    const refuse = async (tx: TableTransaction) => assert.fail(`sold ${await tx.get("t", "a")}`);
    const reads: ((options: { independent?: boolean }) => Promise<unknown>)[] = [
      (options) => db.get("t", "a", options),
      (options) => db.get("t", "b", options),
      (options) => db.getMany("t", ["a"], options),
      (options) => db.getBytes("t", "a", options),
      (options) => db.getManyBytes("t", ["a"], options),
      (options) => db.counter("n", "a", options),
      (options) => db.counters("n", ["a"], options),
      (options) => db.scan("t", options),
      (options) => db.scan("n", options),
      (options) => db.keys("t", options),
      (options) => db.count("t", options),
      (options) => db.page("t", { limit: 1, ...options }),
      (options) => db.read([Read.count("t")], options),
      (options) => db.snapshot(options).then((snapshot) => snapshot.close()),
      (options) => db.run((tx) => tx.get("t", "a"), options),
      (options) => db.commit((tx) => tx.get("t", "a"), options),
      (options) => assert.rejects(db.run(refuse, options), /sold/),
    ];
    for (const [before, read] of reads.entries()) {
      await read({});
      await db.run(() => read({ independent: true }));
      await setImmediate();
      assert.equal(warnings.length, before, String(read));
      await db.run(async (tx) => await Promise.all([tx.get("t", "a"), read({}), read({})]));
      await setImmediate();
      assert.equal(warnings.length, before + 1, String(read));
      assert.match(
        String(warnings[before]),
        /a read inside .*nesting\.test\..*read through the transaction, or pass \{ independent: true \}/,
      );
    }
  });

  await t.test("a read that outlives the function is not warned of", async (t) => {
    const warnings = captureWarnings(t);
    const runDone = gate();
    const background: Promise<unknown>[] = [];
    await db.run(() => {
      background.push(db.get("t", "a"));
      background.push(db.run((tx) => tx.get("t", "a")));
      background.push(runDone.opened.then(() => db.get("t", "a")));
    });
    runDone.open();
    await db.run(() => Promise.all(background));
    await setImmediate();
    assert.deepEqual(warnings, []);
  });

  await t.test("an inner AlreadyCommittedError is not the outer run's", async () => {
    const audit = () => db.put("t", "audit", "1", { independent: true, idempotencyKey: "inner" });
    const keyed = { idempotencyKey: "outer" };
    await audit();
    await assert.rejects(db.run(audit, keyed), (error: SeriatimError) => {
      assert.deepEqual([error.name, error.outcome], ["SeriatimError", "not-committed"]);
      return error.cause instanceof AlreadyCommittedError;
    });
    await db.put("t", "order", "1", keyed);
    await assert.rejects(db.run(audit, keyed), AlreadyCommittedError);
  });

  await t.test("the detection can be turned off", async () => {
    await using unchecked = await openTables(address, { detectNesting: false });
    await unchecked.run(() => unchecked.put("t", "unchecked", "1"));
    assert.equal(await db.get("t", "unchecked"), "1");
  });
});
