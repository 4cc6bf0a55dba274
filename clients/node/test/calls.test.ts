// Callers that share a connection.

import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { test } from "node:test";
import { Cleanups } from "../src/cleanup.js";
import { connect, ProtocolError, UnavailableError, UnknownOutcomeError, WentBackError } from "../src/index.js";
import { Op, QUEUED } from "../src/wire.js";
import { changeId } from "../src/xxh3.js";
import { Scripted } from "./scripted.js";

test("begins with equal options share a frame up to the server's limit, and a cancelled one is aborted", async () => {
  await using server = await Scripted.start();
  const controller = new AbortController();
  const options = [{}, { signal: controller.signal }, {}, {}, {}, { label: "other" }];
  const begins = Promise.allSettled(options.map((each) => server.client.begin(each)));
  const requests = [await server.next(Op.begin), await server.next(Op.begin), await server.next(Op.begin)];
  assert.deepEqual(
    requests.map((request) => request.body[1]),
    [4, 1, 1],
  );
  controller.abort();
  for (const [index, request] of requests.entries()) request.begun(BigInt(10 * index + 10), request.body[1]);
  const results = (await begins).map((result) => (result.status === "fulfilled" ? result.value.id : result.reason.name));
  assert.deepEqual(results, [10n, "AbortError", 12n, 13n, 20n, 30n]);
  assert.equal((await server.next(Op.abort)).body.readBigUInt64LE(), 11n);
});

test("after a shared begin is refused, each caller asks alone", async (t) => {
  await using server = await Scripted.start();
  t.mock.method(Math, "random", () => 0); // Equal pauses keep the callers in order.
  const [first, second] = [server.client.begin(), server.client.begin()];
  (await server.next(Op.begin)).reply((out) => out.u8(4).u8(2));
  (await server.next(Op.begin)).begun(5n);
  assert.equal((await first).id, 5n);
  (await server.next(Op.begin)).reply((out) => out.u8(1));
  await assert.rejects(second, { name: "BeginRefusedError" });
});

test("pointers may arrive out of order, but must not go back", async () => {
  await using server = await Scripted.start();
  const [first, second] = [server.client.timestamps(1), server.client.timestamps(2)];
  const [early, late] = [await server.next(Op.timestamps), await server.next(Op.timestamps)];
  late.reply((out) => out.u8(0).u64(8n).varint(2));
  early.reply((out) => out.u8(0).u64(7n).varint(1));
  assert.deepEqual([await first, await second], [7n, 8n]);
  const begin = server.client.begin();
  (await server.next(Op.begin)).begun(9n);
  await assert.rejects(begin, WentBackError);
});

test("a function that keeps conflicting over a key begins in its queue", async () => {
  await using server = await Scripted.start();
  const queued: boolean[] = [];
  let pointer = 1n;
  for (const [key, attempts] of [["hot", 2] as const, ...["hot", "cold", "cold"].map((key) => [key, 1] as const)]) {
    const run = server.client.run((tx) => tx.write(key));
    for (let left = attempts; left > 0; left--) {
      const begin = await server.next(Op.begin);
      queued.push((begin.flags & QUEUED) !== 0);
      begin.begun(++pointer);
      const commit = await server.next(Op.commit);
      commit.reply((out) => (left === 1 ? out.u8(0).varint(2) : out.u8(1).u64(pointer).u64(changeId(key)).varint(1).u64(0n).text("")));
      if (left > 1) (await server.next(Op.abort)).reply((out) => out.u8(4));
    }
    await run;
  }
  assert.deepEqual(queued, [false, true, false, true, false]);
});

test("a reply with the wrong op fails only its call", async () => {
  await using server = await Scripted.start();
  const [first, second] = [server.client.status(1n), server.client.status(2n)];
  (await server.next(Op.status)).reply((out) => out.u8(0), 0x84);
  await assert.rejects(first, ProtocolError);
  (await server.next(Op.status)).reply((out) => out.u8(0));
  assert.equal((await second).state, "open");
});

test("many calls put one listener on a signal, and remove it", async () => {
  await using server = await Scripted.start();
  const { signal } = new AbortController();
  const pings = Array.from({ length: 50 }, () => server.client.ping({ signal }));
  assert.equal(getEventListeners(signal, "abort").length, 1);
  await Promise.all(pings);
  assert.equal(getEventListeners(signal, "abort").length, 0);
});

test("requests to a server that does not read stay unsent, and end at their deadline", async () => {
  await using server = await Scripted.start();
  const transactions = [];
  for (let count = 0; count < 8; count++) transactions.push(await server.begin());
  const status = server.client.status(1n);
  const request = await server.next(Op.status);
  request.socket.pause();
  request.reply((out) => out.u8(0));
  await status;
  const batch = { bern: new Uint8Array(6 << 20) };
  const errors = await Promise.all(transactions.map((tx) => tx.record(batch, { timeoutMs: 300 }).catch((error) => error)));
  assert.ok(errors.every((error) => error instanceof UnknownOutcomeError || error instanceof UnavailableError));
  assert.equal(errors.at(-1)?.outcome, "not-committed");
});

test("the abort of a failed run obeys the run's signal and deadline", { timeout: 20_000 }, async () => {
  const fail = () => Promise.reject(new RangeError("mine"));
  for (const timeoutMs of [Infinity, 500]) {
    await using server = await Scripted.start();
    const controller = new AbortController();
    const run = server.client.run(fail, { signal: controller.signal, timeoutMs });
    (await server.next(Op.begin)).begun(5n);
    await server.next(Op.abort);
    if (timeoutMs === Infinity) controller.abort();
    await assert.rejects(run, RangeError);
  }
});

test("a member that answers pings but not a request is left", async () => {
  await using server = await Scripted.start({ replyTimeoutMs: 700, silenceTimeoutMs: 250 }, 2);
  const status = server.client.status(1n);
  const first = await server.next(Op.status);
  const second = await Promise.race([server.next(Op.status), status]);
  assert.ok("socket" in second && second.socket !== first.socket);
  second.reply((out) => out.u8(4));
  assert.equal((await status).state, "aborted");
});

test("an idle transaction leaves a silent server", { timeout: 20_000 }, async () => {
  await using first = await Scripted.start();
  await using second = await Scripted.start();
  await using client = await connect([first.address, second.address], { replyTimeoutMs: 30_000, silenceTimeoutMs: 250 });
  const tx = client.begin();
  const begin = await first.next(Op.begin);
  begin.socket.pause();
  begin.begun(5n);
  await tx;
  (await second.next(Op.status)).reply((out) => out.u8(4));
});

test("only a client that soon gives up asks for a lasting session", async () => {
  await using prompt = await Scripted.start({ replyTimeoutMs: 5000, silenceTimeoutMs: 1000 });
  await using patient = await Scripted.start({ replyTimeoutMs: 5001, silenceTimeoutMs: 1000 });
  assert.deepEqual([prompt.hello?.at(-1), patient.hello?.at(-1)], [4, 0]);
});

test("each of very many abandoned transactions is ended", () => {
  const cleanups = new Cleanups(() => {});
  for (let pointer = 0n; pointer < 300_000n; pointer++) cleanups.add({ op: Op.abort, pointer, until: Infinity });
  assert.equal(cleanups.size, 300_000);
});

test("an abort that its caller repeats waits only once", () => {
  const cleanups = new Cleanups(() => {});
  for (const op of [Op.abort, Op.invalidate, Op.abort]) cleanups.add({ op, pointer: 5n, until: Infinity });
  assert.equal(cleanups.size, 2);
});
