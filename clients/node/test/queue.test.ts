// Job queues, where the conformance suite cannot look: arguments, bytes on the wire, warnings, and the ways in which a worker ends.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { InvalidArgumentError, type Job, type RunningJob, type TableTransaction } from "../src/index.js";
import { WorkerAction } from "../src/tables/worker-calls.js";
import { Action, Op, type Writer } from "../src/wire.js";
import { type Received, Scripted } from "./scripted.js";
import { captureWarnings } from "./support.js";

type Reply = (out: Writer) => unknown;

const POINTER = 77n;
const Fault = { invalid: 4, store: 6, unknown: 7, forbidden: 9, unsupported: 10 } as const;
const ok = (out: Writer) => out.u8(0).u64(POINTER);
const found = (out: Writer) => ok(out).u8(1);
const committed = (out: Writer) => ok(out).varint(1);
const failure = (kind: number) => (out: Writer) => out.u8(kind).u8(0).varint(0).text("scripted");
const left = (out: Writer) => out.u8(0);
const no = (out: Writer) => out.u8(0).u8(0);
const yes = (out: Writer) => out.u8(0).u8(1);
const taken = (out: Writer) => yes(out).blob("receipt").text("5-0").varint(2).blob("mail");
const runsAgain = (out: Writer) => yes(out).varint(1000);
const givenUp = (out: Writer) => out.u8(0).u8(2);
const never = () => assert.fail("no call is due");

/** Answers the next request, and returns its body with one character for each byte. */
async function answer(server: Scripted, op: number, reply: Reply): Promise<string> {
  const request = await server.next(op);
  request.reply(reply);
  return request.body.toString("latin1");
}

/** The next request, which must be this action of a worker. */
async function expect(server: Scripted, action: keyof typeof WorkerAction): Promise<Received> {
  const request = await server.next(Op.worker);
  assert.equal(request.body[0], WorkerAction[action]);
  return request;
}

async function serve(server: Scripted, action: keyof typeof WorkerAction, reply: Reply): Promise<string> {
  const request = await expect(server, action);
  request.reply(reply);
  return request.body.toString("latin1");
}

async function serveSave(server: Scripted): Promise<void> {
  await answer(server, Op.jobTransaction, found);
  assert.equal((await answer(server, Op.transaction, committed)).charCodeAt(8), Action.commit);
}

/** The number of the worker in a Take or a Leave of the queue "q". */
function workerOf({ body }: Received): bigint {
  return body.readBigUInt64LE(3);
}

/** A `perform` that fails as soon as its signal is aborted. */
async function untilAborted({ signal }: RunningJob): Promise<never> {
  if (!signal.aborted) await once(signal, "abort");
  throw signal.reason;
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
    concurrency: [0, 1.5, Infinity],
    timeLimitMs: [0, NaN],
    retryPauseMs: [0, Infinity],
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
  await db.run(() => assert.rejects(db.cancelJob("q", "1-1"), /call tx\.cancelJob/));
  await db.run((tx) => assert.rejects(tx.retryJob("q", 1 as never), InvalidArgumentError));
  await assert.rejects(db.failedJobs("q", { limit: -1 }), InvalidArgumentError);
  assert.deepEqual(server.ops, []);
});

test("an enqueue sends the ID that it returns, and a delay", async () => {
  for (const [delayMs, varint] of [
    [undefined, "\x00"],
    [299.5, "\xac\x02"],
  ] as const) {
    await using server = await Scripted.startTables();
    const enqueue = server.db.enqueue("q", "mail", { delayMs });
    const body = await answer(server, Op.jobTransaction, ok);
    await answer(server, Op.transaction, committed);
    const id = await enqueue;
    assertEnd(body, `\x07\x01q${String.fromCharCode(id.length)}${id}\x04mail${varint}`);
  }
});

test("IDs ascend, and old types may ignore them", async () => {
  await using server = await Scripted.startTables();
  const numbers: bigint[] = [];
  const withoutResult = (tx: TableTransaction): void => tx.enqueue("q", "");
  const run = server.db.run((tx) => {
    for (let count = 0; count < 100; count++) numbers.push(BigInt(tx.enqueue("q", "").replace(/-\d+$/, "")));
    withoutResult(tx);
    throw new Error("enough");
  });
  await assert.rejects(run, /enough/);
  assert.ok(numbers.every((number, at) => number > (numbers[at - 1] ?? 10n ** 9n)));
  const refused: Promise<void> = server.db.enqueue("q", "", { delayMs: -1 });
  await assert.rejects(refused, InvalidArgumentError);
});

test("failedJobs follows the cursor up to its limit", async () => {
  await using server = await Scripted.startTables();
  const listed = server.db.failedJobs("q", { limit: 2 });
  const page = (id: string) => (out: Writer) => ok(out).blob("next").text(id).varint(3).varint(5000).text("Error: no").blob("mail");
  assertEnd(await answer(server, Op.jobTransaction, page("5-0")), "\x0e\x01q\x00\x02");
  assertEnd(await answer(server, Op.jobTransaction, page("6-0")), "\x0e\x01q\x04next\x01");
  const fields = { attempts: 3, failedAt: "1970-01-01T00:00:05.000Z", error: "Error: no", payload: "mail" };
  assert.deepEqual(JSON.parse(JSON.stringify(await listed)), [
    { id: "5-0", ...fields },
    { id: "6-0", ...fields },
  ]);
});

test("a worker takes, performs, and saves with the Finish", async () => {
  await using server = await Scripted.startTables();
  const perform = async ({ id, payload, attempt }: Job) => `${id} ${payload} ${attempt}`;
  const worker = server.db.work("q", perform, { save: (tx, result) => tx.put("t", "a", result), idleMs: 0, label: "mailer" });
  assertEnd(await serve(server, "take", taken), "\xe0\xd4\x03\x14\x00\x00");
  assertEnd(await answer(server, Op.jobTransaction, found), "\x06mailer\x0b\x01q\x07receipt");
  assertEnd(await answer(server, Op.transaction, committed), "\x04\x00\x01t\x01a\x0a5-0 mail 2");
  await serve(server, "take", no);
  await worker;

  const unlimited = server.db.work("q", never, { leaseMs: 0.5, attempts: Infinity, retryPauseMs: 7, idleMs: 0 });
  assertEnd(await serve(server, "take", no), "\x01\x00\x07\x00");
  await unlimited;
});

test("a worker reports each job that it does not finish", async (t) => {
  const warnings = captureWarnings(t);
  await using server = await Scripted.startTables();
  class MailError extends Error {}
  const errors = [new MailError("no mail server", { cause: new TypeError("no route") }), "a string"];
  const pending = [...errors];
  const perform = () => (pending.length > 0 ? Promise.reject(pending.shift()) : undefined);
  const worker = server.db.work("q", perform, { save: () => assert.fail("no save"), idleMs: 0 });
  await serve(server, "take", taken);
  assert.match(await serve(server, "fail", runsAgain), /MailError: no mail server\n +at .*caused by TypeError: no route/s);
  await serve(server, "take", taken);
  assertEnd(await serve(server, "fail", givenUp), "'a string'");
  await serve(server, "take", taken);
  await answer(server, Op.jobTransaction, found);
  assert.equal((await answer(server, Op.transaction, ok)).charCodeAt(8), Action.abort);
  assert.match(await serve(server, "fail", runsAgain), /no save/);
  await serve(server, "take", taken);
  await answer(server, Op.jobTransaction, (out) => ok(out).u8(0));
  await answer(server, Op.transaction, (out) => ok(out).varint(0));
  await serve(server, "take", no);
  await worker;
  const expected = [/5-0.*"q".*perform: no mail server/, /perform: 'a string'/, /given up.*"q\.failed"/, /removes it: no save/, /dropped/];
  assert.equal(warnings.length, expected.length);
  for (const [at, pattern] of expected.entries()) assert.match(String(warnings[at]), pattern);
  assert.deepEqual(
    warnings.slice(0, 2).map(({ cause }) => cause),
    errors,
  );
});

test("a worker outlasts an outage, and keeps its result", async (t) => {
  const warnings = captureWarnings(t);
  t.mock.method(Math, "random", () => 0);
  await using server = await Scripted.startTables();
  const perform = t.mock.fn();
  const worker = server.db.work("q", perform, { save: (tx) => tx.put("t", "a", ""), idleMs: 0 });
  for (const reply of [failure(Fault.store), failure(Fault.store), taken]) await serve(server, "take", reply);
  await answer(server, Op.jobTransaction, failure(Fault.store));
  await answer(server, Op.jobTransaction, found);
  await answer(server, Op.transaction, failure(Fault.unknown));
  await answer(server, Op.transaction, ok); // The Abort.
  await serveSave(server);
  await serve(server, "take", no);
  await worker;
  assert.deepEqual([perform.mock.callCount(), warnings.map(({ cause }) => (cause as Error).name)], [1, ["StoreError"]]);
});

test("a worker ends when the server refuses its Take", async () => {
  await using server = await Scripted.startTables();
  const faults = { InvalidArgumentError: Fault.invalid, ForbiddenError: Fault.forbidden, UnsupportedError: Fault.unsupported };
  for (const [name, kind] of Object.entries(faults)) {
    const worker = server.db.work("q", never);
    await serve(server, "take", failure(kind));
    await assert.rejects(worker, { name });
  }
  for (const [name, code] of Object.entries({ ServerError: 2, UnauthorizedError: 12 })) {
    const worker = server.db.work("q", never);
    (await expect(server, "take")).refuse(code);
    await assert.rejects(worker, { name });
  }
});

test("a worker renews until it learns that the job is gone", async (t) => {
  const warnings = captureWarnings(t);
  await using server = await Scripted.startTables();
  const worker = server.db.work("q", untilAborted, { leaseMs: 30, idleMs: 0 });
  await serve(server, "take", taken);
  for (const reply of [yes, failure(Fault.store), no]) assertEnd(await serve(server, "renew", reply), "\x07receipt\x1e");
  await serve(server, "take", no);
  await worker;
  assert.deepEqual(warnings, []);
});

test("a perform is told and left behind at its time limit", async (t) => {
  captureWarnings(t);
  await using server = await Scripted.startTables();
  const signals: AbortSignal[] = [];
  const worker = server.db.work("q", ({ signal }) => new Promise(() => signals.push(signal)), { timeLimitMs: 1, idleMs: 0 });
  await serve(server, "take", taken);
  assert.match(await serve(server, "fail", runsAgain), /perform has exceeded its time limit of 1 ms/);
  await serve(server, "take", no);
  await worker;
  assert.equal(signals[0]?.aborted, true);
});

test("a worker is idle only if a lone Take finds no job", async () => {
  await using server = await Scripted.startTables();
  const worker = server.db.work("q", () => {}, { concurrency: 2, idleMs: 0 });
  await serve(server, "take", taken);
  const waiting = await expect(server, "take");
  await serve(server, "complete", yes);
  await serve(server, "take", no);
  const leave = await expect(server, "leave");
  waiting.reply(no);
  const last = await expect(server, "take");
  assert.equal(workerOf(leave), workerOf(waiting));
  assert.notEqual(workerOf(last), workerOf(waiting));
  last.reply(no);
  await worker;
});

test("each way to stop releases a job that comes too late", async (t) => {
  const warnings = captureWarnings(t);
  for (const way of ["stopWorkers", "signal", "close"] as const) {
    await using server = await Scripted.startTables();
    const controller = new AbortController();
    const ended = server.db.work("q", never, { signal: controller.signal }).catch((error) => error.name);
    const take = await expect(server, "take");
    // A close waits only briefly, so the reply must not depend on the test's next turn.
    take.reply(taken);
    if (way === "signal") controller.abort();
    else void server.db[way]();
    let next = await server.next(Op.worker);
    for (; next.body[0] === WorkerAction.leave; next = await server.next(Op.worker)) next.reply(left);
    assert.equal(next.body[0], WorkerAction.release);
    next.reply(yes);
    assert.equal(await ended, way === "signal" ? "AbortError" : undefined);
  }
  assert.deepEqual(warnings, []);
});

test("a signal or a close during perform saves the result", async (t) => {
  const warnings = captureWarnings(t);
  await using server = await Scripted.startTables();
  const save = (tx: TableTransaction) => tx.put("t", "a", "");
  const controller = new AbortController();
  const cancelled = server.db.work("q", () => controller.abort(), { save, signal: controller.signal });
  await serve(server, "take", taken);
  await serveSave(server);
  await assert.rejects(cancelled, { name: "AbortError" });

  const closed = server.db.work("q", () => server.db.close(), { save });
  await serve(server, "take", taken);
  await serveSave(server);
  assert.equal(await closed, undefined);
  await assert.rejects(server.db.work("q", never), /the client is closed/);
  assert.deepEqual([server.connections, warnings], [2, []]);
});

test("a perform that a signal has cancelled is released", async () => {
  await using server = await Scripted.startTables();
  const controller = new AbortController();
  const perform = (job: RunningJob) => Promise.all([untilAborted(job), controller.abort()]);
  const worker = server.db.work("q", perform, { signal: controller.signal });
  await serve(server, "take", taken);
  await serve(server, "release", yes);
  await assert.rejects(worker, { name: "AbortError" });
});

test("a closed worker waits only one timeout for perform", async () => {
  await using server = await Scripted.startTables();
  const worker = server.db.work("q", () => new Promise(() => void server.db.close()), { timeoutMs: 100 });
  await serve(server, "take", taken);
  assert.equal(await worker, undefined);
});

test("a worker without a server stops at once", async () => {
  await using server = await Scripted.startTables({ timeoutMs: 600_000 });
  const worker = server.db.work("q", never);
  await expect(server, "take");
  server.goDown();
  server.db.stopWorkers();
  await worker;
});
