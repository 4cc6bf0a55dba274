// The client on a runtime that declares V8's promise hooks but does not implement them, as Bun does.

import assert from "node:assert/strict";
import v8 from "node:v8";
import type { Transaction } from "../src/index.js";
import { testWithServer } from "./support.js";

Object.assign(v8, { promiseHooks: { createHook: () => assert.fail("createHook is not yet implemented") } });

testWithServer("a run with a rollback commits, or ends as invalid", async (client) => {
  let pointer = 0n;
  let rollbacks = 0;
  async function write(tx: Transaction): Promise<void> {
    await tx.onRollback(() => rollbacks++);
    tx.write("alice");
    pointer = tx.writePointer;
  }
  await client.run(write);
  assert.equal((await client.status(pointer)).state, "committed");

  const failed = client.run((tx) => write(tx).then(() => Promise.reject(new RangeError("mine"))));
  await assert.rejects(failed, RangeError);
  assert.deepEqual([rollbacks, (await client.status(pointer)).state], [1, "invalid"]);
});
