// Job queues, where the conformance suite cannot look: arguments, bytes on the wire, warnings, and the ways in which a worker ends.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { InvalidArgumentError, type Job, type TableTransaction } from "../src/index.js";
import { Action, Op, type Writer } from "../src/wire.js";
import { Scripted } from "./scripted.js";
import { captureWarnings } from "./support.js";

const POINTER = 77n;
const Fault = { invalid: 4, store: 6, unknown: 7, forbidden: 9, unsupported: 10 } as const;
const ok = (out: Writer) => out.u8(0).u64(POINTER);
const failure = (kind: number) => (out: Writer) => out.u8(kind).u8(0).varint(0).text("scripted");
const noJob = (out: Writer) => ok(out).u8(0);
const leased = (out: Writer) => ok(out).u8(1).blob("key").text("5-0").varint(2).blob("mail");
const givenUp = (out: Writer) => ok(out).u8(2).blob("key").text("5-0").varint(20).blob("mail");
const committed = (out: Writer) => ok(out).varint(1);
const never = () => assert.fail("no call is due");

/** Answers the next request, and returns its body with one character for each byte. */
async function answer(server: Scripted, op: number, reply: (out: Writer) => unknown): Promise<string> {
  const request = await server.next(op);
  request.reply(reply);
  return request.body.toString("latin1");
}

/** Answers a Lease and its Commit, and returns the body of the Lease. */
async function lease(server: Scripted, result: (out: Writer) => unknown): Promise<string> {
  const body = await answer(server, Op.extendedTransaction, result);
  assert.equal((await answer(server, Op.transaction, committed)).charCodeAt(8), Action.commit);
  return body;
}

function assertEnd(body: string, end: string): void {
  assert.equal(body.slice(-end.length), end);
}

test("wrong arguments of a queue are refused before any request", async () => {
  await using server = await Scripted.startTables();
  const { db } = server;
  const enqueues = [
    [1, ""],
    ["q".repeat(256), ""],
    ["q", {}],
    ["q", "", 5],
    ["q", "", null],
  ] as unknown[][];
  for (const delayMs of [-1, NaN, Infinity, "1"]) enqueues.push(["q", "", { delayMs }]);
  for (const wrong of enqueues as [never, never, never][]) {
    await assert.rejects(db.enqueue(...wrong), InvalidArgumentError);
    await db.run((tx) => assert.throws(() => tx.enqueue(...wrong), InvalidArgumentError));
  }
  const values = {
    save: [null, "save"],
    leaseMs: [0, Infinity, "1"],
    attempts: [0, 1.5],
    idleMs: [-1, NaN],
    serializable: [1],
    lifetimeMs: [0],
    label: [1],
    timeoutMs: [0],
    signal: [{}],
  };
  for (const [name, wrongs] of Object.entries(values)) {
    const refused = { name: "InvalidArgumentError", message: new RegExp(name) };
    for (const wrong of wrongs) await assert.rejects(db.work("q", never, { [name]: wrong }), refused);
  }
  await assert.rejects(db.work(1 as never, never), InvalidArgumentError);
  await assert.rejects(db.work("q", undefined as never), InvalidArgumentError);
  await assert.rejects(db.work("q", never, never as never), InvalidArgumentError);
  await db.run(() => assert.rejects(db.work("q", never), /start the worker outside the function/));
  await db.run(() => assert.rejects(db.enqueue("q", ""), /call tx\.enqueue/));
  assert.deepEqual(server.ops, []);
});

test("an enqueue is extended, and always has a delay", async () => {
  for (const [delayMs, varint] of [
    [undefined, "\x00"],
    [299.5, "\xac\x02"],
  ] as const) {
    await using server = await Scripted.startTables();
    const enqueue = server.db.enqueue("q", "mail", { delayMs });
    assertEnd(await answer(server, Op.extendedTransaction, ok), `\x06\x01q\x04mail${varint}`);
    await answer(server, Op.transaction, committed);
    await enqueue;
  }
});

test("a scan of a queue reads again after an enqueue", async () => {
  await using server = await Scripted.startTables();
  const run = server.db.run(async (tx) => {
    const scan = tx.scan("q");
    await scan.next();
    tx.enqueue("q", "new");
    return (await scan.next()).value?.value;
  });
  await answer(server, Op.transaction, (out) => ok(out).u8(0).blob("a").blob("old"));
  await answer(server, Op.extendedTransaction, (out) => ok(out).u8(0).blob("b").blob("new"));
  await answer(server, Op.transaction, committed);
  assert.equal(await run, "new");
});

test("a worker leases, performs, and saves with the delete", async () => {
  await using server = await Scripted.startTables();
  const perform = async ({ id, payload, attempt }: Job) => `${id} ${payload} ${attempt}`;
  const worker = server.db.work("q", perform, { save: (tx, result) => tx.put("t", "a", result), idleMs: 0, label: "mailer" });
  assertEnd(await lease(server, leased), "\x0a\x01q\xe0\xd4\x03\x14");
  assertEnd(await answer(server, Op.transaction, (out) => ok(out).u8(1).blob("mail")), "\x06mailer\x01\x01q\x01\x03key");
  assertEnd(await answer(server, Op.transaction, committed), "\x04\x01\x01q\x03key\x00\x01t\x01a\x0a5-0 mail 2");
  await lease(server, noJob);
  await worker;

  const unlimited = server.db.work("q", never, { leaseMs: 0.5, attempts: Infinity, idleMs: 0 });
  assertEnd(await lease(server, noJob), "\x0a\x01q\x01\x00");
  await unlimited;
});

test("a worker reports each job that it does not finish", async (t) => {
  const warnings = captureWarnings(t);
  await using server = await Scripted.startTables();
  const errors = [new Error("no mail server"), "a string"];
  const pending = [...errors];
  const perform = () => (pending.length > 0 ? Promise.reject(pending.shift()) : undefined);
  const save = (_tx: TableTransaction) => assert.fail("no save");
  const worker = server.db.work("q", perform, { save, idleMs: 0 });
  for (const result of [leased, leased, givenUp]) await lease(server, result);
  for (const value of ["mail", undefined]) {
    await lease(server, leased);
    await answer(server, Op.transaction, (out) => ok(out).optionalBlob(value));
    assert.equal((await answer(server, Op.transaction, ok)).charCodeAt(8), Action.abort);
  }
  await lease(server, noJob);
  await worker;
  const expected = [
    /5-0.*"q".*perform: no mail server/,
    /perform: 'a string'/,
    /given up.*"q\.failed"/,
    /removes it: no save/,
    /taken over/,
  ];
  assert.equal(warnings.length, expected.length);
  for (const [at, pattern] of expected.entries()) assert.match(String(warnings[at]), pattern);
  assert.deepEqual(
    warnings.slice(0, 2).map(({ cause }) => cause),
    errors,
  );
});

test("a worker warns once of leases that fail in a row", async (t) => {
  const warnings = captureWarnings(t);
  t.mock.method(Math, "random", () => 0);
  await using server = await Scripted.startTables();
  const worker = server.db.work("q", never, { idleMs: 0 });
  for (let count = 0; count < 2; count++) await answer(server, Op.extendedTransaction, failure(Fault.store));
  await lease(server, givenUp);
  await answer(server, Op.extendedTransaction, leased);
  await answer(server, Op.transaction, failure(Fault.unknown));
  await answer(server, Op.transaction, ok); // The Abort.
  await lease(server, noJob);
  await worker;
  assert.deepEqual(
    warnings.map(({ cause }) => (cause as Error | undefined)?.name),
    ["StoreError", undefined, "UnknownOutcomeError"],
  );
});

test("a worker ends when the server refuses its lease", async () => {
  await using server = await Scripted.startTables();
  const faults = { InvalidArgumentError: Fault.invalid, ForbiddenError: Fault.forbidden, UnsupportedError: Fault.unsupported };
  for (const [name, kind] of Object.entries(faults)) {
    const worker = server.db.work("q", never);
    await answer(server, Op.extendedTransaction, failure(kind));
    await assert.rejects(worker, { name });
  }
  const worker = server.db.work("q", never);
  (await server.next(Op.extendedTransaction)).refuse(12);
  await assert.rejects(worker, { name: "UnauthorizedError" });
});

test("a close or a signal ends a worker in its pause", async (t) => {
  const warnings = captureWarnings(t);
  // The clock is stopped, so that the pause cannot end by itself.
  const stoppedAt = performance.now();
  t.mock.method(performance, "now", () => stoppedAt);
  let onLeased!: () => void;
  await using server = await Scripted.startTables({ onAttempt: () => onLeased() });
  const reachPause = async () => {
    await Promise.all([new Promise<void>((resolve) => (onLeased = resolve)), lease(server, noJob)]);
    await setImmediate(); // Only promises lie between the report of the lease and the pause.
  };
  const controller = new AbortController();
  const cancelled = server.db.work("q", never, { signal: controller.signal });
  await reachPause();
  controller.abort();
  await assert.rejects(cancelled, { name: "AbortError" });

  const closed = server.db.work("q", never);
  await reachPause();
  await server.db.close();
  assert.equal(await closed, undefined);
  await assert.rejects(server.db.work("q", never), /the client is closed/);
  assert.deepEqual(warnings, []);
});

test("a close or a signal during perform saves nothing", async (t) => {
  const warnings = captureWarnings(t);
  await using server = await Scripted.startTables();
  const controller = new AbortController();
  const cancelled = server.db.work("q", () => controller.abort(), { save: never, signal: controller.signal });
  await lease(server, leased);
  await assert.rejects(cancelled, { name: "AbortError" });

  const closed = server.db.work("q", () => new Promise(() => void server.db.close()), { save: never });
  await lease(server, leased);
  assert.equal(await closed, undefined);
  assert.deepEqual([server.ops.length, warnings], [4, []]);
});
