// Options that a call does not have.

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect, type Database, openTables, Read, type TableTransaction, temporaryTables } from "../src/index.js";
import { Scripted } from "./scripted.js";
import { captureWarnings, testWithServer } from "./support.js";

/** The options of a program without types. */
const untyped = (options: object) => options as never;
const NO_JOB = "1000000000-0";
const EXTRA = untyped({ colour: "red" });

/** The calls that the warnings name. */
function callsIn(warnings: Error[]): string[] {
  return warnings.map(({ message }) => message.replace(/ has no option "colour", and ignores it: .*/, ""));
}

/** Calls each method with its arguments and an unknown option, and returns the names that the warnings should have. */
async function callAll(owner: string, target: object, calls: Record<string, unknown[]>, options: object = EXTRA): Promise<string[]> {
  for (const [method, given] of Object.entries(calls)) {
    await Promise.allSettled([Reflect.apply(Reflect.get(target, method), target, [...given, options])]);
  }
  return Object.keys(calls).map((method) => `${owner}.${method}`);
}

test("a near miss of a decisive option is refused", async () => {
  await using server = await Scripted.startTables();
  const { db } = server;
  const misses: [string, (db: Database) => Promise<unknown>][] = [
    ["timeToLiveMs", (db) => db.put("t", "k", "", untyped({ timeToLive: 1 }))],
    ["timeToLiveMs", (db) => db.run((tx) => tx.put("t", "k", "", untyped({ ttl_seconds: 1 })))],
    ["timeToLiveMs", (db) => db.createTable("t", untyped({ ttlMs: 1 }))],
    ["delayMs", (db) => db.enqueue("q", "", untyped({ delay: 1 }))],
    ["idempotencyKey", (db) => db.add("t", "k", 1, untyped({ idempotency_key: "1" }))],
    ["serializable", (db) => db.run(() => {}, untyped({ serialisable: true }))],
    ["end", (db) => db.scan("t", untyped({ lt: "b" }))],
    ["prefix", (db) => db.run((tx) => tx.count("t", untyped({ perfix: "b" })))],
    ["prefix", (db) => db.follow({ tables: [untyped({ table: "t", prefx: "b" })] })],
    ["tables", (db) => db.consume("c", () => {}, untyped({ table: "t" }))],
    ["tls", () => openTables(server.address, untyped({ ssl: true }))],
  ];
  for (const [meant, call] of misses) {
    await assert.rejects(call(db), { name: "InvalidArgumentError", message: new RegExp(`the nearest is ${meant},`) });
  }
  assert.deepEqual(server.ops, []);
});

test("a delete of many rows refuses an unknown condition", async (t) => {
  const warnings = captureWarnings(t);
  await using db = await temporaryTables();
  for (const key of ["a1", "a2", "a3"]) await db.put("t", key, "");
  const deleteRange = (range: object) => db.run((tx) => tx.deleteRange("t", range));
  for (const condition of [{ lt: "a2" }, { end: "a9", lt: "a2" }, { olderThan: 5 }, { cursor: "x" }]) {
    await assert.rejects(deleteRange({ prefix: "a", ...condition }), /tx\.deleteRange has no option .* has done nothing/);
  }
  await assert.rejects(db.emptyTable("t", untyped({ prefix: "b" })), /db\.emptyTable has no option "prefix"/);
  await assert.rejects(db.dropTable("t", untyped({ dryRun: true })), /db\.dropTable has no option "dryRun"/);
  assert.equal(await deleteRange({ prefix: "a", reverse: true, limit: 1, label: "cleaner", lt: undefined }), 1);
  assert.equal(await db.count("t", { end: "a3" }), 2);
  assert.equal(await db.dropTable("t", untyped({ ifExists: true })), true);
  assert.equal(warnings.length, 2);
});

test("a harmless option warns once for each call and key", async (t) => {
  const warnings = captureWarnings(t);
  await using db = await temporaryTables();
  const options = untyped({ timeout: 5, ttl: 60, timeToLiveMs: 60_000 });
  for (const value of ["1", "2"]) await db.put("t", "k", value, options);
  assert.equal(await db.get("t", "k"), "2");
  assert.equal(warnings.length, 2);
  assert.match(String(warnings[0]), /db\.put has no option "timeout", and ignores it: the nearest is timeoutMs/);
  await assert.rejects(db.put("t", "k", "3", untyped({ ttl: 60 })), /the nearest is timeToLiveMs/);
});

test("every call on tables warns of an unknown option", async (t) => {
  const warnings = captureWarnings(t);
  await using db = await temporaryTables(EXTRA);
  await (await openTables(db.address, EXTRA)).close();
  const follower = await db.follow();
  const ranges = { scan: ["t"], keys: ["t"], page: ["t"], count: ["t"] };
  const [one, many] = [
    ["t", "k"],
    ["t", ["k"]],
  ];
  const gets = { get: one, getBytes: one, counter: ["c", "k"], getMany: many, getManyBytes: many, counters: ["c", ["k"]], read: [[]] };
  const writes = {
    put: [...one, ""],
    delete: one,
    add: ["c", "k", 1],
    enqueue: ["q", ""],
    cancelJob: ["q", NO_JOB],
    retryJob: ["q", NO_JOB],
  };
  const shared = { ...ranges, ...gets, ...writes };
  const inTransaction = (tx: TableTransaction) => callAll("tx", tx, { ...shared, setCounter: ["c", "k", 1], emit: ["topic", ""] });
  const cancelled = { colour: "red", signal: AbortSignal.abort() };
  const functions = { run: [() => {}], commit: [() => {}], consume: ["c", () => {}], work: ["q", () => {}] };
  const tables = { createTable: ["t"], emptyTable: ["t"], dropTable: ["t"], tables: [], failedJobs: ["q"] };
  const others = {
    snapshot: [],
    follow: [],
    removeHolder: ["h"],
    settle: [1n],
    waitForChange: [...one, ""],
    waitForChangeBytes: [...one, ""],
  };
  const expected = [
    "temporaryTables",
    "openTables",
    ...(await callAll("Read", Read, ranges)),
    ...(await db.run(inTransaction)),
    ...(await callAll("db", db, { ...shared, ...functions, ...tables, ...others }, cancelled)),
    ...(await callAll("follower", follower, { poll: [0], acknowledge: [""], firstCopy: [] }, cancelled)),
  ];
  assert.deepEqual(callsIn(warnings), expected);
});

testWithServer("every call to a sequencer warns of an unknown option", async (client, address, t) => {
  const warnings = captureWarnings(t);
  await (await connect(address, EXTRA)).close();
  const plain = { begin: [], run: [() => {}], chain: [], snapshot: [], timestamps: [1], ping: [], state: [], cleanBound: [] };
  const ofPointer = { status: [1n], settle: [1n], abort: [1n], invalidate: [1n], batchApplied: [1n], batchFailed: [1n] };
  const ofStore = { registerStore: ["s"], storeCleaned: ["s", 0n], leaseBatches: [["s"]] };
  await using chain = client.chain();
  const expected = [
    "connect",
    ...(await callAll("client", client, { ...plain, ...ofPointer, ...ofStore })),
    ...(await callAll("chain", chain, { begin: [], run: [() => {}] })),
    ...(await callAll("tx", await client.begin(), { checkpoint: [], commit: [], record: [{}], abort: [], invalidate: [] })),
  ];
  assert.deepEqual(callsIn(warnings), expected);
});
