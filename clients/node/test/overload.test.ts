// Begins that an overloaded server refuses, or answers late.

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { type Transaction, UnavailableError } from "../src/index.js";
import { CHAINED, Op } from "../src/wire.js";
import { type Received, Scripted } from "./scripted.js";

type Refuse = (begin: Received) => void;

const OVERLOADED = 7;
const overloads: Record<string, Refuse> = {
  refusal: (begin) => begin.reply((out) => out.u8(4).u8(2)),
  error: (begin) => begin.refuse(OVERLOADED),
};
const tableOverloads: Record<string, Refuse> = {
  again: (begin) => begin.reply((out) => out.u8(1).u8(1).varint(0).text("busy")),
  unavailable: (begin) => begin.reply((out) => out.u8(5).u8(1).varint(0).text("overloaded")),
  error: (begin) => begin.refuse(OVERLOADED),
};

const write = (tx: Transaction) => tx.write("a");
const committed = (commit: Received) => commit.reply((out) => out.u8(0).varint(2));

/** Makes each random pause last for an hour or more. So a client that pauses sends nothing further before its deadline. */
function lengthenPauses(t: TestContext): void {
  t.mock.method(Math, "random", () => 3_600_000);
}

for (const [name, refuse] of Object.entries(overloads)) {
  for (const callers of [1, 2]) {
    test(`after the ${name} of a begin for ${callers}, run pauses until its deadline`, async (t) => {
      await using server = await Scripted.start();
      lengthenPauses(t);
      const run = () => assert.rejects(server.client.run(write, { timeoutMs: 250 }), UnavailableError);
      const runs = Promise.all(Array.from({ length: callers }, run));
      void server.next(Op.begin).then(refuse); // On a stalled machine, the deadline can come first.
      await runs;
      assert.deepEqual(server.ops.slice(1), []);
    });
  }

  test(`the ${name} of a plain or a chained begin costs no attempt`, async () => {
    await using server = await Scripted.start();
    const chain = server.client.chain();
    for (const pointer of [10n, 20n]) {
      const run = chain.run(write, { retries: 0 });
      refuse(await server.next(Op.begin));
      (await server.next(Op.begin)).begun(pointer);
      const [commit, chained] = [await server.next(Op.commit), await server.next(Op.begin)];
      assert.equal(chained.flags, CHAINED);
      refuse(chained);
      committed(commit);
      await run;
    }
  });
}

for (const [name, refuse] of Object.entries(tableOverloads)) {
  test(`a begin at a table server is repeated after a pause: ${name}`, async (t) => {
    await using server = await Scripted.startTables();
    const random = t.mock.method(Math, "random");
    const run = server.db.run((tx) => tx.get("t", "a"));
    refuse(await server.next(Op.transaction));
    (await server.next(Op.transaction)).reply((out) => out.u8(0).u64(7n).u8(1).text("1"));
    assert.equal(await run, "1");
    assert.equal(random.mock.callCount(), 1);
  });
}

test("a begin may be answered after later requests, with a lower pointer and an older snapshot", async () => {
  await using server = await Scripted.start();
  const slow = server.client.run(write);
  const late = await server.next(Op.begin);
  const fast = server.client.run(write);
  (await server.next(Op.begin)).begun(20n);
  (await server.next(Op.commit)).reply((out) => out.u8(0).varint(2 * 500));
  await fast;
  late.begun(10n);
  const commit = await server.next(Op.commit);
  assert.equal(commit.body.readBigUInt64LE(), 10n);
  committed(commit);
  await slow;
});

test("a late chained begin is replaced, and aborted at its reply", async () => {
  await using server = await Scripted.start();
  const chain = server.client.chain();
  const run = chain.run(write);
  (await server.next(Op.begin)).begun(10n);
  committed(await server.next(Op.commit));
  const late = await server.next(Op.begin);
  await run;
  const next = chain.begin();
  (await server.next(Op.begin)).begun(30n);
  assert.equal((await next).id, 30n);
  late.begun(20n);
  assert.equal((await server.next(Op.abort)).body.readBigUInt64LE(), 20n);
});
