// The Node client's adapter for the conformance suite: see verify/conformance/ADAPTER.md.

import { createInterface } from "node:readline";
import * as seriatim from "../src/index.js";
import { type Answer, ask, calls, connectOptions, Failed, keyOf, Names, outcomes, type Step, send } from "./driver.js";
import { describe } from "./errors.js";
import { databases, TABLE_OPS } from "./tables.js";

const clients = new Names<seriatim.Client>();
const chains = new Names<seriatim.Chain>();
const transactions = new Names<seriatim.Transaction>();
const snapshots = new Names<seriatim.Snapshot>();
/** The clients, chains and transactions whose steps are stopped directly, and not by a SIGINT. */
const direct = new Set<string | undefined>();
const stops = new Map<number, () => void>();

async function callDriver(tx: seriatim.Transaction, fields: object): Promise<void> {
  await ask({ pointer: tx.id, ...fields });
}

function enlist(tx: seriatim.Transaction, step: Step): void {
  for (const participant of step.participants ?? []) {
    const forward = (method: string) => (tx: seriatim.Transaction) => callDriver(tx, { method, participant });
    tx.enlist({ storeName: step.store, flush: forward("flush"), rollback: forward("rollback"), committed: forward("committed") });
  }
  for (const participant of step.undo ?? []) tx.onRollback(() => callDriver(tx, { method: "rollback", participant }));
}

function partsOf(step: Step): Map<string, Uint8Array> {
  return new Map(Object.entries(step.parts).map(([store, text]) => [store, Buffer.from(text)]));
}

function statusOf(status: seriatim.Status): object {
  return { status: status.state, csn: status.state === "committed" ? status.csn : undefined };
}

function callOptions(step: Step): seriatim.CallOptions {
  if (!step.stoppable) return { timeoutMs: step.timeout_ms };
  const controller = new AbortController();
  stops.set(step.id, () => {
    if (direct.has(step.tx)) return controller.abort();
    process.once("SIGINT", () => controller.abort());
    process.kill(process.pid, "SIGINT");
  });
  return { timeoutMs: step.timeout_ms, signal: controller.signal };
}

/** The last statement in the scope of a transaction. */
async function last<T>(step: Step, action: (tx: seriatim.Transaction) => Promise<T>): Promise<T> {
  const tx = step.keep ? transactions.need(step.tx) : transactions.take(step.tx);
  try {
    await using scoped = tx;
    return await action(scoped);
  } catch (error) {
    outcomes.set(step.id, tx.outcome);
    throw error;
  } finally {
    direct.delete(step.tx);
  }
}

const OPS: Record<string, (step: Step) => unknown> = {
  ...TABLE_OPS,
  async connect(step) {
    clients.set(step.client, await seriatim.connect(step.addresses.join(","), connectOptions(step)));
    if (step.async) direct.add(step.client);
  },
  close: (step) => (databases.get(step.client) ?? clients.need(step.client)).close(),
  async begin(step) {
    const { label, long, deferred, detached, lifetime_ms: lifetimeMs } = step;
    if (direct.has(step.chain ?? step.client)) direct.add(step.tx);
    const queue = step.queue === undefined ? undefined : keyOf(step.queue);
    const tx = await (step.chain === undefined
      ? clients.need(step.client).begin({ label, long, deferred, detached, lifetimeMs, queue, ...callOptions(step) })
      : chains.need(step.chain).begin(callOptions(step)));
    transactions.set(step.tx, tx);
    enlist(tx, step);
    return { pointer: tx.id };
  },
  pointer: (step) => ({ pointer: transactions.need(step.tx).writePointer }),
  invalid: (step) => ({ invalid: snapshots.need(step.tx).isInvalid(BigInt(step.pointer)) }),
  change(step) {
    const tx = transactions.need(step.tx);
    for (const key of step.writes ?? []) tx.write(keyOf(key));
    for (const key of step.reads ?? []) tx.read(keyOf(key));
    for (const key of step.marks ?? []) tx.mark(keyOf(key));
    for (const key of step.adds ?? []) tx.add(keyOf(key));
    for (const key of step.check_adds ?? []) tx.checkAdds(keyOf(key));
  },
  visible(step) {
    const reader = snapshots.get(step.tx) ?? transactions.need(step.tx);
    return { visible: step.versions.map((version) => reader.isVisible(BigInt(version))) };
  },
  checkpoint: async (step) => ({ pointer: await transactions.need(step.tx).checkpoint() }),
  commit: async (step) => ({ csn: await last(step, (tx) => tx.commit(callOptions(step))) }),
  record: (step) => last(step, (tx) => tx.record(partsOf(step))),
  try_record: (step) => transactions.need(step.tx).record(partsOf(step)),
  abort: (step) => last(step, async (tx) => void (await tx.abort())),
  abort_after_rollback: (step) => last(step, async (tx) => void (await tx.abortAfterRollback())),
  invalidate: (step) => last(step, async (tx) => void (await tx.invalidate())),
  end: (step) => (snapshots.delete(step.tx) ? undefined : last(step, async () => {})),
  async run(step) {
    const names: string[] = [];
    let wrapped = 0;
    const attempt = async (tx: seriatim.Transaction) => {
      const name = `run-${step.id}-${names.length}`;
      names.push(name);
      transactions.set(name, tx);
      enlist(tx, step);
      await callDriver(tx, { method: "attempt", step: step.id, tx: name });
      if (!step.commit_and_wrap) return;
      await tx.commit().catch((cause) => {
        wrapped++;
        throw new Failed("the commit failed", { cause });
      });
    };
    try {
      await clients.need(step.client).run(attempt, { retries: step.retries, label: step.label });
      return step.commit_and_wrap ? { wrapped } : {};
    } catch (error) {
      outcomes.set(step.id, error instanceof seriatim.SeriatimError ? error.outcome : "not-committed");
      throw error;
    } finally {
      for (const name of names) transactions.delete(name);
    }
  },
  chain(step) {
    chains.set(step.chain, clients.need(step.client).chain({ deferred: true }));
    if (direct.has(step.client)) direct.add(step.chain);
  },
  end_chain: (step) => chains.take(step.chain).close(),
  snapshot: async (step) => void snapshots.set(step.tx, await clients.need(step.client).snapshot()),
  status: async (step) => statusOf(await clients.need(step.client).status(BigInt(step.pointer), callOptions(step))),
  settle: async (step) => statusOf(await clients.need(step.client).settle(BigInt(step.pointer), callOptions(step))),
  timestamps: async (step) => ({ first: await clients.need(step.client).timestamps(step.count) }),
  async lease_batches(step) {
    const batches = await clients.need(step.client).leaseBatches(step.stores);
    const texts = (batch: seriatim.Batch) =>
      Object.fromEntries(batch.parts.map(({ store, writes }) => [store, Buffer.from(writes).toString()]));
    return { batches: batches.map((batch) => ({ ...batch, parts: texts(batch) })) };
  },
  batch_applied: async (step) => statusOf(await clients.need(step.client).batchApplied(BigInt(step.pointer))),
  register_store: async (step) => ({ new: await clients.need(step.client).registerStore(step.store) }),
  clean_bound: (step) => clients.need(step.client).cleanBound(),
  store_cleaned: (step) => clients.need(step.client).storeCleaned(step.store, BigInt(step.bound)),
  stop: (step) => stops.get(step.step)?.(),
};

async function execute(step: Step): Promise<void> {
  try {
    const op = OPS[step.op];
    if (op === undefined) throw new Error(`the op ${step.op} is not supported`);
    send({ id: step.id, ok: (await op(step)) ?? {} });
  } catch (error) {
    send({ id: step.id, error: describe(error, outcomes.get(step.id)) });
  } finally {
    stops.delete(step.id);
    outcomes.delete(step.id);
  }
}

createInterface({ input: process.stdin })
  .on("line", (line) => {
    const message: Step | Answer = JSON.parse(line);
    if ("answer" in message) calls.get(message.answer)?.(message);
    else void execute(message);
  })
  .on("close", () => process.exit());
