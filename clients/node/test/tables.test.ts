// Tables, where the conformance suite cannot look: overlapping calls, misuse, cancellation and malformed replies.

import assert from "node:assert/strict";
import { test } from "node:test";
import { promiseHooks } from "node:v8";
import {
  AlreadyCommittedError,
  DecodeError,
  InvalidArgumentError,
  InvalidStateError,
  openTables,
  ProtocolError,
  type TableTransaction,
} from "../src/index.js";
import { Action, CHAINED, Op, REPLY, type Writer } from "../src/wire.js";
import { type Received, Scripted } from "./scripted.js";
import { seeded, startServer } from "./support.js";

const POINTER = 77n;
const ok = (out: Writer) => out.u8(0).u64(POINTER);
const lost = (out: Writer) => out.u8(3).u8(3).varint(0).text("lost");
const put = (tx: TableTransaction) => tx.put("t", "a", "1");
const at = (place: string) => (out: Writer) => out.text(place).u8(0).text(place);

async function expectAction(server: Scripted, action: number): Promise<Received> {
  const request = await server.next(Op.transaction);
  assert.deepEqual([request.body.readBigUInt64LE(), request.body[8]], [POINTER, action]);
  return request;
}

async function follow(server: Scripted) {
  const opened = server.db.follow();
  (await server.next(Op.follow)).reply(at("first"));
  return await opened;
}

test("with a table server", { timeout: 240_000 }, async (t) => {
  await using db = await openTables(await startServer(t, "tables", "serve"));

  await t.test("a repetition is reported although its function fails during its first read", async () => {
    const once = { idempotencyKey: "offer" };
    await db.run((tx) => tx.put("offers", "a", "1"), once);
    const tooLate = (tx: TableTransaction) => Promise.all([tx.get("t", "a"), Promise.reject(new Error("the offer is over"))]);
    await assert.rejects(db.run(tooLate, once), AlreadyCommittedError);
  });

  await t.test("overlapping calls take effect in program order", async () => {
    const random = seeded(1);
    const work = async (tx: TableTransaction) => {
      const model = new Map<string, string>();
      const reads: Promise<unknown>[] = [];
      const expected: unknown[] = [];
      let [scan, last] = [tx.scan("order"), ""];
      /** The keys that were put since the scan was created, and at which it would fail. */
      const newer = new Set<string>();
      for (let step = 0; step < 1500; step++) {
        const [choice, key] = [random(9), `k${random(12)}`];
        if (choice === 0) {
          tx.put("order", key, `${step}`);
          model.set(key, `${step}`);
          newer.add(key);
        } else if (choice === 1) {
          tx.delete("order", key);
          model.delete(key);
        } else if (choice < 5) {
          const keys = [key, "k1"].slice(random(3));
          reads.push(tx.getMany("order", keys));
          expected.push(keys.map((each) => model.get(each)));
        } else if (choice < 7) {
          const next = [...model.keys()].sort().find((each) => each > last);
          if (next === undefined || !newer.has(next)) {
            reads.push(scan.next().then(({ value }) => value && [value.key, value.value]));
            expected.push(next && [next, model.get(next)]);
          }
          if (next === undefined || newer.has(next)) {
            [scan, last] = [tx.scan("order"), ""];
            newer.clear();
          } else last = next;
        } else await (choice === 7 ? new Promise(setImmediate) : reads.at(-1 - random(3)));
      }
      assert.deepEqual(await Promise.all(reads), expected);
    };
    await db.run(work);
  });

  await t.test("a scan fails for good at a row that is newer than itself", async () => {
    const refused = { name: "InvalidArgumentError", message: /into a list before the loop writes/ };
    await db.run((tx) => {
      for (const key of "ac") tx.put("moved", key, "");
    });
    const writes: [string, (tx: TableTransaction) => unknown][] = [
      ["moved", (tx) => tx.put("moved", "b", "")],
      ["moved", (tx) => tx.put("moved", "c", "")],
      ["moved counters", (tx) => tx.add("moved counters", "a", 1)],
      ["moved jobs", (tx) => tx.enqueue("moved jobs", "")],
    ];
    for (const [table, write] of writes) {
      const work = async (tx: TableTransaction) => {
        const scan = tx.scan(table);
        if (table === "moved") await scan.next();
        write(tx);
        await assert.rejects(scan.next(), refused);
      };
      await assert.rejects(db.run(work), refused);
    }
    await db.run(async (tx) => {
      for await (const { key } of tx.scan("moved", { limit: 2 })) for (const written of [key, "z"]) tx.put("moved", written, "new");
    });
    assert.deepEqual(
      (await db.keys("moved")).map(({ key }) => key),
      ["a", "c", "z"],
    );
  });

  await t.test("write skew is a conflict, unless the run opts out", async () => {
    for (const [serializable, attempts] of [
      [undefined, 2],
      [false, 1],
    ] as const) {
      let calls = 0;
      const work = async (tx: TableTransaction) => {
        await tx.get("skew", "read");
        if (++calls === 1) await db.put("skew", "read", "", { independent: true });
        tx.put("skew", "written", "");
      };
      assert.equal((await db.commit(work, { serializable })).attempts, attempts);
    }
  });

  await t.test("spares that lose a conflict cost no attempt and repeat no write", async () => {
    let calls = 0;
    const work = (tx: TableTransaction) => {
      tx.put("spares", "same", `${++calls}`);
      tx.add("spare counts", "n", 1);
    };
    for (let made = 0; made < 30; made++) {
      await db.put("spares", "same", "rival", { label: "has spares of its own" });
      await db.run(work, { attempts: 1 });
    }
    assert.deepEqual([await db.get("spares", "same"), await db.run((tx) => tx.counter("spare counts", "n"))], ["30", 30n]);
  });

  await t.test("a function that has not finished commits nothing", async () => {
    let read!: Promise<unknown>;
    const hasty = (tx: TableTransaction) => {
      put(tx);
      read = tx.get("t", "b");
    };
    await assert.rejects(db.run(hasty), { name: "InvalidStateError", message: /await every read/ });
    await assert.rejects(read, InvalidStateError);
    await assert.rejects(
      db.run(async function* (tx) {
        yield put(tx);
      }),
      InvalidArgumentError,
    );
    assert.equal(await db.get("t", "a"), undefined);
  });

  await t.test("use after the end is refused", async () => {
    const { tx, scan } = await db.run(async (tx) => {
      for (const key of "ab") tx.put("late", key, "");
      const scan = tx.scan("late");
      await scan.next();
      return { tx, scan };
    });
    assert.throws(() => put(tx), InvalidStateError);
    await assert.rejects(tx.get("late", "a"), InvalidStateError);
    await assert.rejects(scan.next(), InvalidStateError);
  });

  await t.test("wrong arguments leave the transaction usable", async () => {
    await db.run(async (tx) => {
      for (const wrong of [1, null, undefined, {}, "\ud800", new Uint16Array(1)] as never[]) {
        assert.throws(() => tx.put("t", "a", wrong), InvalidArgumentError);
        assert.throws(() => tx.delete(wrong, "a"), InvalidArgumentError);
        await assert.rejects(tx.get("t", wrong), InvalidArgumentError);
      }
      for (const amount of [0.5, NaN, 2 ** 53, 2n ** 63n]) assert.throws(() => tx.add("n", "a", amount), InvalidArgumentError);
      assert.throws(() => tx.scan("t", "prefix" as never), InvalidArgumentError);
      await assert.rejects(tx.getMany("t", "ab" as never), InvalidArgumentError);
      tx.add("n", "a", -3);
      assert.equal((await tx.scan("n").next()).value.counter, -3n);
    });
    for (const options of [{ attempts: 0 }, { lifetimeMs: 0 }]) await assert.rejects(db.run(put, options), InvalidArgumentError);
    await assert.rejects(db.settle(0n), InvalidArgumentError);
    await assert.rejects(db.follow({ after: "" }), InvalidArgumentError);
  });

  await t.test("bytes are copied, and never replaced in text", async () => {
    const bytes = Buffer.of(255);
    await db.run((tx) => {
      tx.put("raw", bytes, bytes);
      tx.put("raw", "text", "\ufeff\ufffd");
      bytes[0] = 0;
    });
    assert.deepEqual(await db.getBytes("raw", Buffer.of(255)), Buffer.of(255));
    await assert.rejects(db.get("raw", Buffer.of(255)), DecodeError);
    assert.equal(await db.get("raw", "text"), "\ufeff\ufffd");
  });

  await t.test("a follower loses nothing at a break", async () => {
    const follower = await db.follow({ holder: "loop" });
    for (const payload of "ab") await db.run((tx) => tx.emit("news", payload));
    for await (const commit of follower) {
      await follower.acknowledge(commit.position);
      assert.equal(follower.position, commit.position);
      break;
    }
    assert.equal(JSON.stringify((await follower.poll(Infinity))[0]?.messages), '[{"topic":"news","payload":"b"}]');
  });
});

test("reads share a request, and its failure is handled", async () => {
  await using server = await Scripted.startTables();
  const run = server.db.run(async (tx) => {
    const [a, b] = [tx.get("t", "a"), tx.get("t", "b")];
    return [await a, await b];
  });
  (await server.next(Op.transaction)).reply(lost);
  (await server.next(Op.transaction)).reply((out) => ok(out).u8(0).u8(1).text("2"));
  assert.deepEqual(await run, [undefined, "2"]);
  await expectAction(server, Action.abort);
});

test("the failure of a nested run is not retried", async () => {
  await using server = await Scripted.startTables();
  const run = server.db.run(() => server.db.run(put, { attempts: 1, independent: true }));
  (await server.next(Op.transaction)).reply(lost);
  await assert.rejects(run, { name: "LostError" });
});

test("a cancelled begin is aborted when its reply arrives", async () => {
  await using server = await Scripted.startTables();
  const controller = new AbortController();
  const run = server.db.run(put, { signal: controller.signal });
  const begin = await server.next(Op.transaction);
  controller.abort();
  await assert.rejects(run, { name: "AbortError", outcome: "not-committed" });
  begin.reply(ok);
  await expectAction(server, Action.abort);
});

test("a cancelled or garbled commit has an unknown outcome", async () => {
  for (const name of ["AbortError", "UnknownOutcomeError"]) {
    await using server = await Scripted.startTables();
    const controller = new AbortController();
    const run = server.db.run(put, { signal: controller.signal });
    (await server.next(Op.transaction)).reply(ok);
    const commit = await expectAction(server, Action.commit);
    if (name === "AbortError") controller.abort();
    else commit.reply((out) => lost(out).u8(0));
    await assert.rejects(run, { name, outcome: "unknown", pointer: POINTER, retryable: false });
  }
});

test("a reply with too few or too many values is refused", async () => {
  await using server = await Scripted.startTables();
  for (const count of [0, 2]) {
    const read = server.db.get("t", "a");
    (await server.next(Op.transaction)).reply((out) => ok(out).bytes(new Uint8Array(count)));
    await assert.rejects(read, ProtocolError);
    await expectAction(server, Action.abort);
  }
});

test("a cancelled poll leaves the follower in its place", async () => {
  await using server = await Scripted.startTables();
  const follower = await follow(server);
  const controller = new AbortController();
  const poll = follower.poll(Infinity, { signal: controller.signal });
  const request = await server.next(Op.follow);
  await assert.rejects(follower.poll(), InvalidStateError);
  controller.abort();
  await assert.rejects(poll, { name: "AbortError" });
  request.reply(at("second"));
  const tables = server.db.tables(); // Its reply follows the late one.
  (await server.next(Op.tables)).reply((out) => out.u8(0));
  await tables;
  follower.poll().catch(() => {});
  assert.ok((await server.next(Op.follow)).body.includes("first"));
  assert.equal(follower.position, "first");
});

test("the position never passes an unread commit", async (t) => {
  await using server = await Scripted.startTables();
  const follower = await follow(server);
  const seen = new Set<string>();
  const stop = promiseHooks.onBefore(() => seen.add(follower.position));
  t.after(() => stop());
  const next = follower.commits().next();
  (await server.next(Op.follow)).reply((out) => {
    at("third")(out);
    for (const position of ["second", "third"]) out.text(position).u64(POINTER).varint(0).text("").varint(0);
  });
  await next;
  assert.deepEqual([...seen], ["first", "second"]);
});

test("an acknowledge runs beside a poll", async () => {
  await using server = await Scripted.startTables();
  const follower = await follow(server);
  const overtake = async () => {
    const poll = follower.poll();
    const [acknowledge, polled] = [await server.next(Op.follow), await server.next(Op.follow)];
    polled.reply(at("second"));
    await poll;
    acknowledge.reply(at("first"));
  };
  await Promise.all([follower.acknowledge("first"), overtake()]);
  assert.equal(follower.position, "second");
  follower.poll().catch(() => {});
  assert.ok((await server.next(Op.follow)).body.includes("second"));
});

test("the requests of a call share its deadline", async (t) => {
  await using server = await Scripted.startTables();
  let now = performance.now();
  t.mock.method(performance, "now", () => now);
  const read = (tx: TableTransaction) => tx.getMany("t", ["a", "b", "c"]);
  const write = (tx: TableTransaction) => {
    for (let count = 0; count < 9000; count++) put(tx);
  };
  for (const work of [read, write]) {
    const failed = assert.rejects(server.db.run<unknown>(work, { timeoutMs: 100 }), { name: "UnavailableError" });
    for (const ms of [60, 60]) {
      (await server.next(Op.transaction)).reply((out) => (work === read ? ok(out).u8(0) : ok(out)));
      now += ms;
    }
    await expectAction(server, Action.abort);
    await failed;
  }
});

test("a close waits for a commit's reply, to abort its spare", async () => {
  // A stall of the machine keeps the second commit from asking, or ends the wait of the close.
  for (let hasAborted = false, round = 0; !hasAborted; round++) {
    assert.ok(round < 20);
    await using server = await Scripted.startTables();
    const first = server.db.run(put);
    (await server.next(Op.transaction)).reply(ok);
    (await expectAction(server, Action.commit)).reply((out) => ok(out).varint(1));
    await first;
    const second = assert.rejects(server.db.run(put), { name: "UnknownOutcomeError" });
    (await server.next(Op.transaction)).reply(ok);
    const commit = await server.next(Op.transaction);
    const closed = server.db.close();
    await second;
    const next = () => Promise.race([server.next(Op.transaction), closed]);
    // The first abort is that of the commit which the close has cut short.
    const own = await next();
    if (own === undefined) continue;
    commit.reply((out) => ok(out).varint(2).u64(78n), Op.transaction + REPLY, CHAINED);
    own.reply(ok);
    const abort = await next();
    if (abort === undefined) continue;
    assert.deepEqual([commit.flags, abort.body.readBigUInt64LE(), abort.body[8]], [CHAINED, 78n, Action.abort]);
    abort.reply((out) => out.u8(0).u64(78n));
    hasAborted = true;
  }
});
