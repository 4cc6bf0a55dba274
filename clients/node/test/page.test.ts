// The programs in the guides and the README, with the package as a user installs it.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { copyFileSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { ROOT, readText, startServer, temporaryDirectory, testWithServer } from "./support.js";

const run = promisify(execFile);
const PACKAGE = join(ROOT, "clients/node");

testWithServer("every program compiles, runs and commits", async (client, address, t) => {
  using directory = temporaryDirectory();
  const tsc = (...flags: string[]) => run(join(PACKAGE, "node_modules/.bin/tsc"), flags, { cwd: directory.path });
  await tsc("-p", PACKAGE, "--outDir", "node_modules/seriatim/dist");
  copyFileSync(join(PACKAGE, "package.json"), join(directory.path, "node_modules/seriatim/package.json"));

  const tables = await startServer(t, "tables", "serve");
  // The README comes first, because its transfer expects an empty table.
  const pages = ["clients/node/README.md", "docs/node.md", "clients/node/SEQUENCER.md"].map(readText).join("");
  const blocks = [...pages.matchAll(/^```(\w+)\n(.*?)^```$/gms)].filter(([, language]) => language !== "console");
  assert.ok(blocks.length >= 24);
  const files = blocks.map(([, language, code = ""], index) => {
    const file = `block${index}.${code.includes("require(") ? "c" : "m"}${language}`;
    writeFileSync(join(directory.path, file), code.replaceAll("127.0.0.1:7600", address).replaceAll("127.0.0.1:7650", tables));
    return file;
  });
  const types = ["--types", "node", "--typeRoots", join(PACKAGE, "node_modules/@types")];
  await tsc("--strict", "--noEmit", "--module", "nodenext", ...types, ...files.filter((file) => file.endsWith("ts")));

  const source = (file: string) => readFileSync(join(directory.path, file), "utf8");
  const has = (file: string, text: string) => source(file).includes(text);
  for (const file of files) {
    const before = await client.state();
    const { stdout, stderr } = await run(process.execPath, [file], { cwd: directory.path, timeout: 30_000 });
    const after = await client.state();
    const usesTables = has(file, "openTables") || has(file, "temporaryTables");
    const commits = !has(file, "storeCleaned") && !usesTables;
    if (usesTables) {
      // In the examples of tables, a comment after each `console.log` shows what it prints.
      const comments = [...source(file).matchAll(/console\.log\(.*; \/\/ (.*\n)/g)];
      assert.equal(stdout, comments.map(([, line]) => line).join(""), file);
    }
    assert.deepEqual([stderr, after.csn > before.csn, after.open, after.invalid], ["", commits, 0, 0], file);
  }

  await t.test("a refused participant leaves nothing invalid", async () => {
    await using rival = await client.begin({ deferred: true });
    rival.write("alice");
    await rival.record({ bern: Buffer.from("holds the key until it is applied") });
    await assert.rejects(run(process.execPath, [files.find((file) => has(file, "tx.enlist")) ?? ""], { cwd: directory.path }), /HeldError/);
    assert.equal((await client.state()).invalid, 0);
  });
});

test("the package at the root of the repository matches this one", () => {
  const [root, own] = [JSON.parse(readText("package.json")), JSON.parse(readText("clients/node/package.json"))];
  for (const field of ["name", "version", "license", "type", "main", "types", "exports", "files", "engines"]) {
    assert.deepEqual(root[field], own[field], field);
  }
  for (const [name, version] of Object.entries(root.devDependencies)) assert.equal(version, own.devDependencies[name], name);
});
