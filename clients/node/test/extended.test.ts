// The extended calls of tables, where the conformance suite cannot look: promises, signals, types and the throw-away server.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { readdirSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";
import {
  type Commit,
  DecodeError,
  InvalidArgumentError,
  type Key,
  openTables,
  ProtocolError,
  Read,
  type ScanOptions,
  type TableTransaction,
  temporaryTables,
} from "../src/index.js";
import { warn } from "../src/warning.js";
import { Action, Op, type Writer } from "../src/wire.js";
import { Scripted } from "./scripted.js";
import { captureWarnings, seeded, startServer, temporaryDirectory } from "./support.js";

const LIMIT = { timeout: 240_000 };
const POINTER = 77n;
const ok = (out: Writer) => out.u8(0).u64(POINTER);
const lost = (out: Writer) => out.u8(3).u8(3).varint(0).text("lost");
/** The result of a Consume: a transaction with one commit that changes nothing. */
const batch = (position: string) => (out: Writer) =>
  out.text("").u8(0).text(position).u64(POINTER).text(position).u64(1n).varint(0).text("").varint(0).u8(0);

test("extended calls with a table server", LIMIT, async (t) => {
  await using db = await openTables(await startServer(t, "tables", "serve"));

  await t.test("range deletes and reverse scans keep program order", async () => {
    const random = seeded(2);
    await db.run(async (tx) => {
      const model = new Set<number>();
      const results: Promise<unknown>[] = [];
      const expected: unknown[] = [];
      // The scan would fail at a key that is newer than itself.
      const restart = () => ({ scan: tx.keys("order", { reverse: true }), last: Infinity, newer: new Set<number>() });
      let { scan, last, newer } = restart();
      for (let step = 0; step < 600; step++) {
        const [choice, key] = [random(10), random(20)];
        const range = { start: [key], end: [key + 3] };
        const inRange = [...model].filter((each) => key <= each && each < key + 3);
        if (choice < 4) {
          tx.put("order", [key], "");
          model.add(key);
          newer.add(key);
        } else if (choice === 4) {
          results.push(tx.deleteRange("order", range));
          expected.push(inRange.length);
          for (const each of inRange) model.delete(each);
        } else if (choice === 5) {
          results.push(tx.read([Read.count("order", range), Read.get("order", [key])]));
          expected.push([inRange.length, model.has(key) ? "" : undefined]);
        } else if (choice < 9) {
          const next = Math.max(...[...model].filter((each) => each < last));
          if (!newer.has(next)) {
            results.push(scan.next().then(({ value }) => value?.keyTuple[0] ?? -Infinity));
            expected.push(next);
          }
          ({ scan, last, newer } = next === -Infinity || newer.has(next) ? restart() : { scan, last: next, newer });
        } else await results.at(-1 - random(3));
      }
      assert.deepEqual(await Promise.all(results), expected);
    });
  });

  await t.test("a range delete that is not awaited commits nothing", async () => {
    await db.put("hasty", "a", "1");
    const calls: ((tx: TableTransaction) => unknown)[] = [
      (tx) => tx.deleteRange("hasty", { prefix: "a" }),
      (tx) => tx.deleteRange("hasty", { prefix: "" }),
      (tx) => tx.cancelJob("q", 1 as never),
    ];
    for (const call of calls) {
      for (const waitsForRead of [false, true]) {
        const hasty = async (tx: TableTransaction) => {
          tx.put("hasty", "b", "1");
          call(tx);
          if (waitsForRead) await tx.get("hasty", "b");
        };
        await assert.rejects(db.run(hasty), { name: "InvalidStateError", message: /await every read and deleteRange/ });
      }
    }
    assert.equal(await db.run((tx) => tx.deleteRange("hasty", { end: "z" })), 1);
  });

  await t.test("a range that is probably a mistake is refused", async () => {
    for (const range of [{ prefix: "" }, { prefix: [] }, { prefix: Buffer.of(), end: "z" }, { start: "" }, { start: [], limit: 1 }]) {
      await assert.rejects(
        db.run((tx) => tx.deleteRange("t", range)),
        { name: "InvalidArgumentError", message: /db\.emptyTable/ },
      );
    }
    for (const range of [
      { prefix: "a/", start: "1" },
      { prefix: ["a"], end: [1] },
    ]) {
      await assert.rejects(db.scan("t", range), { name: "InvalidArgumentError", message: /pass whole keys/ });
    }
  });

  await t.test("an idempotency key answers only its own request", async () => {
    const requests: ((idempotencyKey: string, other: boolean) => Promise<unknown>)[] = [
      (idempotencyKey, other) => db.run(() => {}, { idempotencyKey, fingerprint: other ? "b" : "a" }),
      (idempotencyKey, other) => db.put("keyed", "a", "x".repeat(other ? 1001 : 1000), { idempotencyKey }),
      (idempotencyKey, other) => db.add("keyed counters", "a", other ? 2 : 1, { idempotencyKey }),
      (idempotencyKey, other) => db.enqueue("keyed jobs", other ? "b" : "a", { idempotencyKey }),
      (idempotencyKey, other) => db.cancelJob("keyed jobs", `1000000000-${Number(other)}`, { idempotencyKey }),
    ];
    for (const [at, request] of requests.entries()) {
      await request(`${at}`, false);
      await assert.rejects(request(`${at}`, false), { name: "AlreadyCommittedError" });
      await assert.rejects(request(`${at}`, true), { name: "IdempotencyKeyReusedError", retryable: false });
    }
  });

  await t.test("a Read has a type, and can be used again", async () => {
    await db.put("typed", "a", "1");
    const reads = [Read.get("typed", "a"), Read.counters("typed counters", ["a"]), Read.count("typed", { limit: 0 })] as const;
    for (const read of [() => db.read(reads), () => db.run((tx) => tx.read(reads))]) {
      const results: [string | undefined, bigint[], number] = await read();
      assert.deepEqual(results, ["1", [0n], 0]);
    }
    assert.deepEqual(await db.read([]), []);
    const [stored] = await db.keys("typed");
    assert.throws(() => stored?.keyTuple, DecodeError);
  });

  await t.test("the released types still fit a program's own objects", async () => {
    const options: ScanOptions = { prefix: "a" };
    const key: Key = options.prefix ?? "";
    const change = { table: "released", key: "a", keyBytes: Buffer.from(key), kind: "delete" } as const;
    const commit: Commit = { position: "", pointer: 1n, time: new Date(), label: "", changes: [change], messages: [] };
    for (const { table, keyBytes } of commit.changes) await db.put(table, keyBytes, "");
    assert.equal((await db.scan("released", options)).length, 1);
  });

  await t.test("wrong arguments leave the transaction usable", async () => {
    await db.run(async (tx) => {
      for (const wrong of [undefined, {}, { prefix: undefined }, { limit: 1 }, ["a"], "a"] as never[]) {
        await assert.rejects(tx.deleteRange("t", wrong), InvalidArgumentError);
      }
      for (const wrong of [60, { timeToLiveMs: 0 }, { timeToLiveMs: Infinity }, { timeToLiveMs: "1" }] as never[]) {
        assert.throws(() => tx.put("t", "a", "", wrong), InvalidArgumentError);
      }
      for (const wrong of [{ limit: 0 }, { cursor: 1 }, { cursor: "x".repeat(1 << 20) }, { reverse: 1 }] as never[]) {
        await assert.rejects(tx.page("t", wrong), InvalidArgumentError);
      }
      await assert.rejects(tx.read([Promise.resolve()] as never), /write Read\.get/);
      await assert.rejects(tx.get("t", 7 as never), /put it into a tuple/);
      tx.put("t", [7], "1");
      assert.equal((await tx.page("t", { cursor: null })).entries[0]?.value, "1");
    });
    await assert.rejects(db.put("t", "a", "", { idempotencyKey: "" }), InvalidArgumentError);
    await assert.rejects(db.follow({ tables: [["t", "prefix"]] as never }), /\{ table, prefix \}/);
    await assert.rejects(db.follow({ tables: "t" as never }), InvalidArgumentError);
  });

  await t.test("a signal stops a consumer, and its batch comes again", async () => {
    const options = { tables: ["jobs"], copy: false, idleMs: 0 };
    await db.consume("worker", () => {}, options);
    for (const key of "ab") await db.put("jobs", key, "");
    const controller = new AbortController();
    const seen: unknown[] = [];
    const work = (tx: TableTransaction, commit: Commit) => {
      seen.push(commit.changes[0]?.key);
      tx.add("jobs done", "all", 1);
      controller.abort();
    };
    await assert.rejects(db.consume("worker", work, { ...options, signal: controller.signal }), { name: "AbortError" });
    await db.consume("worker", work, options);
    assert.deepEqual([seen, await db.counter("jobs done", "all")], [["a", "a", "b"], 2n]);
  });
});

test("a function that hangs is left behind at the deadline", async (t) => {
  await using server = await Scripted.startTables();
  let left!: TableTransaction;
  // The clock is stopped until the function runs, so that the deadline cannot pass earlier on a busy machine.
  const stoppedAt = performance.now();
  const clock = t.mock.method(performance, "now", () => stoppedAt);
  const hang = (tx: TableTransaction) => {
    clock.mock.restore();
    left = tx;
    return new Promise(() => {});
  };
  await assert.rejects(server.db.run(hang, { deadlineMs: 20 }), {
    name: "UnavailableError",
    limit: "deadline",
    message: /raise deadlineMs/,
  });
  assert.throws(() => left.put("t", "a", ""), /still running at the deadline/);
  await assert.rejects(server.db.run(assert.fail as never, { deadlineMs: -1 }), { limit: "deadline", message: /after 0 attempts/ });
  assert.deepEqual(server.ops, []);
});

test("a wrapped error stays as it is, and its cause has the limit", async () => {
  await using server = await Scripted.startTables();
  const wrap = (cause: unknown) => Promise.reject(new RangeError("mine", { cause }));
  const run = server.db.run((tx) => tx.get("t", "a").catch(wrap), { attempts: 1 });
  (await server.next(Op.transaction)).reply(lost);
  await assert.rejects(run, (error) => error instanceof RangeError && (error.cause as { limit: string }).limit === "attempts");
});

test("a warning is one line without control characters", (t) => {
  const warnings = captureWarnings(t);
  const cause = new Error("a\nb\x1b[2J\u202e");
  warn("failed", cause);
  assert.deepEqual([warnings[0]?.message, warnings[0]?.cause], ["failed: a\\nb\\u{1b}[2J\\u{202e}", cause]);
});

test("onAttempt has the caller's context, and may fail", async (t) => {
  const warnings = captureWarnings(t);
  const context = new AsyncLocalStorage<string>();
  t.after(() => context.disable());
  const seen: unknown[] = [];
  await using server = await Scripted.startTables({
    label: "shop",
    onAttempt({ label, attempt }) {
      seen.push([context.getStore(), label, attempt]);
      if (attempt === 1) throw new Error("thrown");
      return Promise.reject(new Error("rejected"));
    },
  });
  const run = context.run("request", () => server.db.run((tx) => tx.get("t", "a")));
  (await server.next(Op.transaction)).reply(lost);
  (await server.next(Op.transaction)).reply((out) => ok(out).u8(1).text("1"));
  assert.equal(await run, "1");
  assert.deepEqual(
    seen,
    [1, 2].map((attempt) => ["request", "shop", attempt]),
  );
  assert.deepEqual(
    warnings.map(({ cause }) => (cause as Error).message),
    ["thrown", "rejected"],
  );
});

const afterLimitMark = (out: Writer) => ok(out).varint(0);

test("a query asks again for what a reply has left out", async () => {
  await using server = await Scripted.startTables();
  const read = server.db.read([Read.getMany("t", ["first", "second"]), Read.count("t", { limit: 5 })]);
  (await server.next(Op.extendedTransaction)).reply((out) => afterLimitMark(out).varint(1).u8(1).text("1"));
  const rest = await server.next(Op.extendedTransaction);
  assert.deepEqual([rest.body.includes("first"), rest.body.includes("second")], [false, true]);
  rest.reply((out) => afterLimitMark(out).varint(1).u8(0).text("place").varint(3));
  const last = await server.next(Op.extendedTransaction);
  assert.ok(last.body.toString("latin1").endsWith("\x02\x00\x05place"), "two more keys, from the cursor");
  last.reply((out) => afterLimitMark(out).text("").varint(1));
  assert.deepEqual(await read, [["1", undefined], 4]);
});

test("a query's reply with too many results is refused", async () => {
  await using server = await Scripted.startTables();
  const replies = [
    (out: Writer) => afterLimitMark(out).text("").varint(3),
    (out: Writer) => afterLimitMark(out).text("").varint(1).text("").varint(1),
    afterLimitMark,
    ok,
  ];
  for (const reply of replies) {
    const count = server.db.count("t", { limit: 2 });
    (await server.next(Op.extendedTransaction)).reply(reply);
    await assert.rejects(count, ProtocolError);
    assert.equal((await server.next(Op.transaction)).body[8], Action.abort);
  }
});

test("a cancelled Consume is aborted when its reply arrives", async () => {
  await using server = await Scripted.startTables();
  const controller = new AbortController();
  const consumer = server.db.consume("c", () => assert.fail("no call is due"), { signal: controller.signal });
  const request = await server.next(Op.extendedFollow);
  controller.abort();
  await assert.rejects(consumer, { name: "AbortError" });
  request.reply(batch("first"));
  const { body } = await server.next(Op.transaction);
  assert.deepEqual([body.readBigUInt64LE(), body[8]], [POINTER, Action.abort]);
});

test("a consumer gives up only while its position stays", async () => {
  await using server = await Scripted.startTables();
  const consumer = server.db.consume("c", () => {}, { attempts: 2 });
  for (const position of ["first", "second", "third", "third"]) {
    (await server.next(Op.extendedFollow)).reply(batch(position));
    (await server.next(Op.transaction)).reply(lost);
  }
  await assert.rejects(consumer, { name: "LostError", limit: "attempts" });
});

test("a consumer checks its rebuilt tables, and sends them last", async () => {
  await using server = await Scripted.startTables();
  for (const rebuilds of ["index", [], [1], ["t".repeat(256)], Array(257).fill("t")] as never[]) {
    await assert.rejects(server.db.consume("c", assert.fail as never, { rebuilds, signal: AbortSignal.abort() }), InvalidArgumentError);
  }
  void server.db.consume("c", () => {}, { batch: 7, rebuilds: ["a", "bc"] });
  const { body } = await server.next(Op.extendedFollow);
  assert.equal(body.subarray(-6).toString(), "\x07\x01a\x02bc");
});

test("a read that takes a second reply is aborted", async () => {
  await using server = await Scripted.startTables();
  const count = server.db.count("t");
  for (const cursor of ["more", ""]) (await server.next(Op.extendedTransaction)).reply((out) => ok(out).text(cursor).varint(2));
  assert.equal(await count, 4);
  const { body } = await server.next(Op.transaction);
  assert.deepEqual([body.readBigUInt64LE(), body[8]], [POINTER, Action.abort]);
});

test("a close ends a consumer without an error", async () => {
  await using server = await Scripted.startTables();
  const consumer = server.db.consume("c", () => {});
  await server.next(Op.extendedFollow);
  await server.db.close();
  assert.equal(await consumer, undefined);
  await assert.rejects(
    server.db.consume("c", () => {}),
    /the client is closed/,
  );
});

test("a port that speaks HTTP is named", async (t) => {
  const server = createServer();
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close());
  await assert.rejects(openTables(`127.0.0.1:${(server.address() as AddressInfo).port}`), /speaks HTTP, so this may be the admin port/);
});

test("a throw-away server ends with its close or its process", LIMIT, async () => {
  using directory = temporaryDirectory();
  const code = `(async () => {
    const { temporaryTables } = require(process.argv[1]);
    const count = () => require("node:fs").readdirSync(process.env.TMPDIR).length;
    const closed = await temporaryTables();
    const before = count();
    await closed.close();
    console.log(before, count());
    await (await temporaryTables()).put("t", "a", "never closed");
  })()`;
  const env = { ...process.env, TMPDIR: directory.path };
  const { stdout } = await promisify(execFile)(process.execPath, ["-e", code, join(__dirname, "../src/index.js")], {
    env,
    timeout: 120_000,
  });
  assert.equal(stdout, "1 0\n");
  while (readdirSync(directory.path).length > 0) await setTimeout(5);
});

test("a server that cannot start says how to get one", async (t) => {
  const program = process.env.SERIATIM_BIN;
  t.after(() => Object.assign(process.env, { SERIATIM_BIN: program }));
  using directory = temporaryDirectory();
  process.env.SERIATIM_BIN = join(directory.path, "missing");
  await assert.rejects(temporaryTables(), { name: "UnavailableError", message: /ENOENT.*install Seriatim.*SERIATIM_BIN/ });
  process.env.SERIATIM_BIN = process.execPath; // Node finds no script named `tables`.
  await assert.rejects(temporaryTables(), /exit code 1.*Cannot find module/s);
});
