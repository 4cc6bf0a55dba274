// The client in somebody else's process: its logs, its event loop, its stack, its memory and its exit.

import assert from "node:assert/strict";
import childProcess, { execFile, execFileSync } from "node:child_process";
import dns from "node:dns";
import { closeSync, openSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { promisify } from "node:util";
import { ConflictError, connect, NotInProgressError, UnavailableError, UnknownOutcomeError } from "../src/index.js";
import { Op } from "../src/wire.js";
import { Scripted } from "./scripted.js";
import { temporaryDirectory, testWithServer } from "./support.js";

const LIMIT = { timeout: 20_000 };
const DISK_FULL = 8;

function block(ms: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
}

/** Runs the body of an async function in a process that must end by itself, and returns its output. */
async function program(body: string, address: string): Promise<string> {
  const code = `const { connect } = require(process.argv[1]), address = process.argv[2]; (async () => { ${body} })()`;
  const flags = ["-e", code, join(__dirname, "../src/index.js"), address];
  return (await promisify(execFile)(process.execPath, flags, { timeout: 15_000 })).stdout;
}

test("errors become JSON, with pointers as strings", () => {
  const json = (error: Error) => JSON.parse(JSON.stringify(error));
  const conflict = new ConflictError({ key: "a", changeId: 1n, csn: 2n, winner: 2n ** 63n, label: "" });
  const { name, message, key, winner } = json(conflict);
  assert.deepEqual([name, message, key, winner], ["ConflictError", conflict.message, "a", "9223372036854775808"]);
  const cause = new NotInProgressError({ state: "committed", outcome: "committed", csn: 3n });
  assert.equal(json(new UnknownOutcomeError(5n, { cause })).cause.status.csn, "3");
  const circular = Object.assign(new RangeError("mine"), { self: {} });
  circular.self = circular;
  assert.deepEqual(json(new UnknownOutcomeError(5n, { cause: circular })).cause, { name: "RangeError", message: "mine" });
});

testWithServer("the stack of an error names its own caller", async (client) => {
  async function placeOrder(): Promise<void> {
    const tx = await client.begin();
    tx.write("order");
    await client.run((winner) => winner.write("order"));
    await tx.commit();
  }
  await assert.rejects(placeOrder, { stack: /^ConflictError: conflict.*placeOrder/s });
  const first = async () => void (await client.begin());
  const second = async () => void (await client.status(1n));
  const both = [assert.rejects(first, { stack: /at async first/ }), assert.rejects(second, { stack: /at async second/ })];
  await Promise.all([...both, client.close()]);
});

testWithServer("run retries a wrapped conflict, unless beside a doubt", async (client) => {
  const conflict = new ConflictError({ key: "a", changeId: 1n, csn: 2n, winner: undefined, label: "" });
  for (const [error, expected] of [
    [new Error("outer", { cause: new AggregateError([conflict]) }), 2],
    [new SuppressedError(new Error("the disposal failed"), conflict), 2],
    [new AggregateError([conflict, new UnknownOutcomeError(5n)]), 1],
  ] as const) {
    let attempts = 0;
    const work = () => {
      attempts++;
      throw error;
    };
    await assert.rejects(client.run(work, { retries: 1 }), (thrown) => thrown === error);
    assert.equal(attempts, expected);
  }
});

test("a deadline that a blocked event loop misses says so", async () => {
  await using server = await Scripted.start();
  const blamed = { name: "UnavailableError", message: /event loop was blocked/ };
  const unsent = server.client.status(1n, { timeoutMs: 50 });
  block(60);
  await assert.rejects(unsent, blamed);
  const sent = assert.rejects(server.client.status(1n, { timeoutMs: 400 }), blamed);
  await setImmediate();
  block(500);
  await sent;
  const connecting = assert.rejects(connect(server.address, { timeoutMs: 300 }), blamed);
  await new Promise((resolve) => queueMicrotask(() => process.nextTick(resolve))); // It has made its call, and has no socket yet.
  block(400);
  await connecting;
});

test("a blocked event loop does not use up a turn", LIMIT, async () => {
  await using server = await Scripted.start();
  const connecting = connect(server.address, { replyTimeoutMs: 400 });
  await setImmediate();
  await setImmediate();
  block(600);
  await (await connecting).close();
  assert.equal(server.connections, 2, "its own client's, and one more");
});

test("a pending call keeps the process alive, and an idle client does not", async () => {
  await using server = await Scripted.start();
  const body = `
    const client = await connect(address);
    await client.status(1n, { timeoutMs: 50 }).catch((error) => console.log(error.name));
    await client.ping({ timeoutMs: Infinity });`;
  assert.equal(await program(body, server.address), "UnavailableError\n");
});

test("a full stack in one caller stops no later call", async () => {
  await using server = await Scripted.start();
  const body = `
    const client = await connect(address, { timeoutMs: 5000 });
    await new Promise((resolve) => setTimeout(resolve, 150)); // The next call has to set the timer.
    let calls = 0;
    (function descend() {
      try { descend(); } catch {}
      if (calls < 2000) { client.ping().catch(() => {}); calls++; }
    })();
    await client.ping();
    await client.status(1n, { timeoutMs: 50 }).catch((error) => console.log(error.name));`;
  assert.equal(await program(body, server.address), "UnavailableError\n");
});

testWithServer("a request without memory for its buffer fails alone", async (client, _, t) => {
  const tx = await client.begin({ deferred: true });
  const record = tx.record({ bern: new Uint8Array(100_000) });
  const other = client.state();
  t.mock.method(Buffer, "allocUnsafeSlow", () => assert.fail("no memory"), { times: 1 });
  await assert.rejects(record, (error: Error) => /no memory/.test(String(error.cause)));
  assert.equal((await other).open, 1);
});

test("a CA file that never ends has the deadline", LIMIT, async () => {
  using directory = temporaryDirectory();
  await using server = await Scripted.start();
  const tls = join(directory.path, "pipe");
  execFileSync("mkfifo", [tls]);
  const writer = openSync(tls, "r+");
  try {
    const late = new Promise((resolve) => setTimeout(resolve, 5000).unref());
    await assert.rejects(Promise.race([connect(server.address, { tls, timeoutMs: 200 }), late]), /CA file was not read/);
  } finally {
    closeSync(writer);
  }
});

test("clients of one slow name take one of the two lookups", async (t) => {
  t.mock.method(childProcess, "spawn", () => assert.fail("not permitted"));
  const lookup = t.mock.method(dns, "lookup", () => {});
  for (const port of [1, 2, 3]) await assert.rejects(connect(`slow.test:${port}`, { timeoutMs: 20 }), UnavailableError);
  assert.equal(lookup.mock.callCount(), 1);
});

test("a client that closes ends the child of a slow lookup", LIMIT, async (t) => {
  t.mock.method(dns, "lookup", () => {});
  const { spawn } = childProcess;
  const controller = new AbortController();
  const exited = new Promise((resolve) => {
    t.mock.method(childProcess, "spawn", () => {
      const child = spawn("sleep", ["15"]).on("exit", (_, signal) => resolve(signal));
      child.unref = () => {}; // The test waits for it.
      queueMicrotask(() => controller.abort());
      return child;
    });
  });
  await assert.rejects(connect("hanging.test:1", { signal: controller.signal }), { name: "AbortError" });
  assert.equal(await exited, "SIGKILL");
});

test("the process ends after a name's second address", async () => {
  await using server = await Scripted.start();
  const body = `
    const found = ["127.0.0.2", "127.0.0.1"].map((address) => ({ address, family: 4 }));
    require("node:dns").lookup = (host, options, answer) => setImmediate(answer, null, found);
    await connect(address.replace("127.0.0.1", "server.test"));
    console.log("connected");`;
  assert.equal(await program(body, server.address), "connected\n");
});

test("an abort that is sent again lets the process end", LIMIT, async () => {
  await using server = await Scripted.start();
  const body = `
    const client = await connect(address);
    await client.abortAfterRollback(5n).catch((error) => console.log(error.code));
    await client.status(5n);`;
  const output = program(body, server.address);
  (await server.next(Op.abort)).refuse(DISK_FULL);
  (await server.next(Op.abort)).refuse(DISK_FULL);
  const status = await server.next(Op.status);
  (await server.next(Op.abort)).refuse(DISK_FULL);
  status.reply((out) => out.u8(0));
  assert.equal(await output, "8\n");
});

test("reconnects with slow lookups let the process end", LIMIT, async () => {
  await using server = await Scripted.start();
  const body = `
    let failing = false, freeAt = 0;
    require("node:child_process").spawn = () => { throw new Error("not permitted"); };
    require("node:dns").lookup = (host, options, answer) => {
      if (!failing) return setImmediate(answer, null, [{ address: "127.0.0.1", family: 4 }]);
      freeAt = Math.max(freeAt, Date.now()) + 300; // They wait for each other, as in Node's thread pool.
      setTimeout(answer, freeAt - Date.now(), Object.assign(new Error(), { code: "EAI_AGAIN" }));
    };
    const client = await connect(["a.test", "b.test", "c.test"].map((host) => address.replace("127.0.0.1", host)));
    await client.begin();
    failing = true;
    await client.status(5n, { timeoutMs: 300 }).catch((error) => console.log(error.name));`;
  const output = program(body, server.address);
  (await server.next(Op.begin)).begun(5n);
  await server.next(Op.status);
  server.goDown();
  assert.equal(await output, "UnavailableError\n");
});

test("a reconnect for a transaction asks for a status", LIMIT, async () => {
  await using server = await Scripted.start();
  const begin = server.client.begin();
  const request = await server.next(Op.begin);
  request.begun(5n);
  await begin;
  request.socket.destroy();
  assert.notEqual((await server.next(Op.status)).socket, request.socket);
});
