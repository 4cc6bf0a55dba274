// Options that a call does not have.

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect, type Database, openTables, pack, Read, temporaryTables, unpack } from "../src/index.js";
import { Scripted } from "./scripted.js";
import { testWithServer } from "./support.js";

/** The options of a program without types. */
const untyped = (options: object) => options as never;
const NO_JOB = "1000000000-0";
const EXTRA = untyped({ colour: "red" });
const TOO_MANY = { name: "InvalidArgumentError", message: /has an argument too many/ };

/** Calls each method with an unknown option. Unless it is among those `without` options, also with an argument after its options. */
async function assertAllRefuse(owner: string, target: object, calls: Record<string, unknown[]>, without: object = {}): Promise<void> {
  for (const [method, given] of Object.entries(calls)) {
    await assertRefuses(`${owner}.${method}`, () => Reflect.apply(Reflect.get(target, method), target, [...given, EXTRA]));
    if (method in without) continue;
    const surplus = async () => await Reflect.apply(Reflect.get(target, method), target, [...given, {}, { timeoutMs: 1 }]);
    await assert.rejects(surplus, TOO_MANY, `${owner}.${method}`);
  }
}

function assertRefuses(name: string, call: () => unknown): Promise<void> {
  return assert.rejects(
    async () => await call(),
    { name: "InvalidArgumentError", message: new RegExp(`^${name} has no option "colour"`) },
    name,
  );
}

test("the refusal of a near miss names the option", async () => {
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

test("an argument that would have no effect is refused", async () => {
  await using server = await Scripted.startTables();
  const { db } = server;
  const calls: [RegExp, () => Promise<unknown>][] = [
    [/no option "reverse"/, () => db.count("t", untyped({ reverse: true }))],
    [/no option "fingerprint"/, () => db.put("t", "k", "", untyped({ idempotencyKey: "1", fingerprint: "body" }))],
    [/pass idempotencyKey/, () => db.run(() => {}, { fingerprint: "body" })],
    [/pass save/, () => db.work("q", () => {}, { serializable: false })],
    [/must be a plain object/, () => db.put("t", "k", "", untyped(new Map([["timeToLiveMs", 1]])))],
    [/must be a plain object/, () => db.get("t", "k", untyped(["other"]))],
    [/must be a plain object/, () => db.put("t", "k", "", untyped(new Date()))],
    [/must be a plain object/, () => db.scan("t", untyped(/^user/))],
    [/must be a plain object/, () => db.scan("t", untyped(Promise.resolve({ prefix: "user" })))],
    [/an argument too many/, () => db.run((tx) => Reflect.apply(tx.delete, tx, ["t", "user", 5]))],
  ];
  for (const [message, call] of calls) await assert.rejects(call(), { name: "InvalidArgumentError", message });
  assert.deepEqual(server.ops, []);
});

test("every call on tables refuses an unknown option", async () => {
  await using db = await temporaryTables();
  await assertRefuses("temporaryTables", () => temporaryTables(EXTRA));
  await assertRefuses("openTables", () => openTables(db.address, EXTRA));
  const follower = await db.follow();
  const ranges = { scan: ["t"], keys: ["t"], page: ["t"], count: ["t"] };
  const [one, many] = [
    ["t", "k"],
    ["t", ["k"]],
  ];
  const gets = { get: one, getBytes: one, counter: ["c", "k"], getMany: many, getManyBytes: many, counters: ["c", ["k"]] };
  const writes = {
    put: [...one, ""],
    insert: [...one, ""],
    delete: one,
    add: ["c", "k", 1],
    enqueue: ["q", ""],
    cancelJob: ["q", NO_JOB],
    retryJob: ["q", NO_JOB],
  };
  const shared = { ...ranges, ...gets, ...writes, read: [[]] };
  const buffered = { setCounter: ["c", "k", 1], emit: ["topic", ""], setResult: [""] };
  const expects = { expect: [...one, ""], expectAbsent: one, expectPresent: one };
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
  await assertAllRefuse("Read", Read, { ...ranges, ...gets }, gets);
  const { put, add, enqueue, ...plainWrites } = writes;
  const plain = { ...gets, ...plainWrites, ...buffered, ...expects, read: [[]] };
  await db.run((tx) => assertAllRefuse("tx", tx, { ...ranges, ...plain, put, add, enqueue, deleteRange: ["t"] }, plain));
  await assertAllRefuse("db", db, { ...shared, ...functions, ...tables, ...others });
  await assertAllRefuse("follower", follower, { poll: [0], acknowledge: [""], firstCopy: [] });
  await assertRefuses("follower.commits", () => follower.commits(EXTRA).next());
  assert.deepEqual(await db.tables(), []);
});

testWithServer("every call to a sequencer refuses an unknown option", async (client, address) => {
  await assertRefuses("connect", () => connect(address, EXTRA));
  const plain = { begin: [], run: [() => {}], chain: [], snapshot: [], timestamps: [1], ping: [], state: [], cleanBound: [] };
  const ofPointer = {
    status: [1n],
    settle: [1n],
    abort: [1n],
    abortAfterRollback: [1n],
    invalidate: [1n],
    batchApplied: [1n],
    batchFailed: [1n],
  };
  const ofStore = { registerStore: ["s"], storeCleaned: ["s", 0n], leaseBatches: [["s"]] };
  await using chain = client.chain();
  await using tx = await client.begin();
  await assertAllRefuse("client", client, { ...plain, ...ofPointer, ...ofStore });
  await assertAllRefuse("chain", chain, { begin: [], run: [() => {}] });
  await assertAllRefuse("tx", tx, { checkpoint: [], commit: [], record: [{}], abort: [], abortAfterRollback: [], invalidate: [] });
});

test("a call that takes one item refuses a second, and works as a callback", async () => {
  await using server = await Scripted.start();
  const tx = await server.begin();
  const keys = ["a", "b"];
  const calls: [object, string[], unknown[]][] = [
    [tx, ["write", "read", "mark", "add", "checkAdds"], keys],
    [tx, ["enlist"], [{ rollback() {} }, { rollback() {} }]],
    [tx, ["onRollback"], [() => {}, () => {}]],
    [tx, ["isVisible"], [1n, 2n]],
    [tx.snapshot, ["isVisible", "isInvalid"], [1n, 2n]],
    [{ pack }, ["pack"], [["a"], ["b"]]],
    [{ unpack }, ["unpack"], [pack(["a"]), pack(["b"])]],
  ];
  for (const [target, methods, items] of calls) {
    for (const method of methods) assert.throws(() => Reflect.apply(Reflect.get(target, method), target, items), TOO_MANY, method);
  }
  keys.forEach(tx.write, tx);
  new Set(["c"]).forEach(tx.write, tx);
  assert.equal(tx.changeSet().size, 3);
  assert.deepEqual([["a"], ["b"]].map(pack).map(unpack), [["a"], ["b"]]);
});

test("a call of one item is a callback for any collection", async () => {
  await using server = await Scripted.start();
  const tx = await server.begin();
  const tuples = [["a"], ["b"]];
  assert.deepEqual(Array.from(tuples.map(pack), unpack), tuples);
  assert.deepEqual([...new Set(tuples.map(pack)).values().map(unpack)], tuples);
  // Without the refusal, all users would have one key.
  assert.throws(() => Reflect.apply(pack, undefined, [["user"], 7]), TOO_MANY);
  const map = new Map(Object.entries({ a: "c", b: "d" }));
  map.keys().forEach(tx.write.bind(tx));
  map.forEach(tx.write, tx);
  assert.equal(tx.changeSet().size, 4);
  const versions = BigUint64Array.of(1n, 2n);
  const visible = versions.filter((version) => tx.snapshot.isVisible(version));
  assert.deepEqual(versions.filter(tx.snapshot.isVisible, tx.snapshot), visible);
  ["m", "n"].forEach(tx.add, tx);
  for (const amount of [0, 5]) assert.throws(() => Reflect.apply(tx.add, tx, ["n", amount]), TOO_MANY);
  for (const surplus of [["b"], [-1], [0.5], [1, "b"]]) assert.throws(() => Reflect.apply(tx.write, tx, ["a", ...surplus]), TOO_MANY);
});
