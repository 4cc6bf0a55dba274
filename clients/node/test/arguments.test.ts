import assert from "node:assert/strict";
import { X509Certificate } from "node:crypto";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { createSecureContext, rootCertificates } from "node:tls";
import { inspect } from "node:util";
import * as check from "../src/arguments.js";
import { CommitRefusedError, connect, InvalidArgumentError } from "../src/index.js";
import { secureContext } from "../src/trust.js";
import { Op } from "../src/wire.js";
import { Scripted } from "./scripted.js";
import { temporaryDirectory } from "./support.js";

/** What a JavaScript caller can pass. */
function wrong(value: unknown): never {
  return value as never;
}

test("bad arguments are refused before anything is sent", async () => {
  await using server = await Scripted.start();
  const { client } = server;
  const tx = await server.begin();
  const calls = [
    () => client.status(wrong(1798260701061000000)),
    () => client.settle(-1n),
    () => client.abort(2n ** 64n),
    () => client.invalidate(wrong("1")),
    () => client.begin({ lifetimeMs: -1 }),
    () => client.begin({ long: wrong("yes") }),
    () => client.begin({ queue: wrong(5) }),
    () => client.begin(wrong(null)),
    () => client.run(wrong(undefined)),
    () => client.run(() => {}, { retries: 0.5 }),
    () => client.ping({ timeoutMs: Number.NaN }),
    () => client.ping({ signal: wrong(new AbortController()) }),
    () => client.timestamps(-1),
    () => client.registerStore(""),
    () => client.storeCleaned("ä".repeat(33), 1n),
    () => client.leaseBatches(wrong("bern")),
    () => client.batchApplied(1n, { parts: [64] }),
    () => client.batchFailed(1n, { unreadable: wrong(1) }),
    () => tx.commit(wrong(AbortSignal.abort())),
    () => tx.record({ bern: wrong("text") }),
  ];
  for (const call of calls) await assert.rejects(call(), InvalidArgumentError, String(call));
  for (const key of [1, 1n, null, ["a"], "\ud800"]) assert.throws(() => tx.write(wrong(key)), InvalidArgumentError);
  assert.throws(() => tx.isVisible(wrong(5)), InvalidArgumentError);
  assert.throws(() => tx.enlist(wrong({})), InvalidArgumentError);
  await assert.rejects(tx.record({}), CommitRefusedError);
  await assert.rejects(tx.record({ bern: new Uint8Array(16 << 20) }), CommitRefusedError);
  await client.ping();
  assert.deepEqual(server.ops, [Op.begin]);
});

test("nothing shows the token", async () => {
  await using server = await Scripted.start({ token: "secret" });
  const shown: unknown[] = [server.client, server.client.chain(), await server.begin()];
  for (const attempt of [
    () => connect(server.address, { token: "secret\nsecret" }),
    () => connect(server.address, { token: wrong(Buffer.from("secret")) }),
    () => connect(`seriatim://secret@${server.address}`),
    () => connect(server.address, { tls: "-----BEGIN PRIVATE KEY-----secret" }),
  ]) {
    await assert.rejects(attempt, (error) => shown.push(error) > 0 && error instanceof InvalidArgumentError);
  }
  assert.doesNotMatch(inspect(shown, { depth: Infinity, showHidden: true, getters: true }), /secret/);
});

test("tokens are trimmed, and labels are cut between characters", () => {
  for (const token of [" abc\r\n", "\ufeffabc", "\xef\xbb\xbfabc\n"]) assert.equal(check.token(token), "abc");
  assert.equal(check.label(`a${"ä".repeat(40)}`), `a${"ä".repeat(31)}`);
});

test("CA files", async () => {
  using directory = temporaryDirectory();
  const path = join(directory.path, "ca");
  const load = (content: string | Buffer) => {
    writeFileSync(path, content);
    return secureContext(path);
  };
  const pem = rootCertificates[0] ?? "";
  const der = new X509Certificate(pem).raw;
  for (const content of [`${pem}\r\n${pem}`, `\ufeff${pem}`, der]) assert.ok(await load(content));
  await assert.rejects(load(Buffer.from(`\ufeff${pem}`, "utf16le")), /is UTF-16: save it as UTF-8/);
  for (const content of ["", "text", pem.slice(0, 200), der.subarray(0, 200)]) await assert.rejects(load(content), InvalidArgumentError);
  await assert.rejects(secureContext(join(directory.path, "missing")), InvalidArgumentError);
  await assert.rejects(secureContext({ ca: pem }), InvalidArgumentError);
  const context = createSecureContext({ ca: pem });
  assert.equal(await secureContext(context), context);
});
