// The steps for tables.

import * as seriatim from "../src/index.js";
import { ask, connectOptions, keyOf, Names, outcomes, type Step, shown } from "./driver.js";
import { describe } from "./errors.js";

/** The fields of all operations. */
interface Operation extends Record<"op" | "table" | "key" | "value" | "amount" | "topic" | "payload" | "position", string> {
  keys?: string[];
  times?: number;
  prefix?: string;
  start?: string;
  end?: string;
  limit?: number;
  count: number;
  wait_ms?: number;
}

type Operations = Record<string, (operation: Operation) => unknown>;

export const databases = new Names<seriatim.Database>();

async function operate(step: Step, operations: Operations): Promise<void> {
  let last: object | undefined;
  let lastError: unknown;
  for (;;) {
    const operation = (await ask({ method: "operate", step: step.id, last })).do as Operation | undefined;
    if (operation === undefined) return;
    if (operation.op === "rethrow") throw lastError;
    try {
      const action = operations[operation.op];
      if (action === undefined) throw new Error(`the operation ${operation.op} is not supported`);
      last = { ok: (await action(operation)) ?? {} };
    } catch (error) {
      lastError = error;
      last = { error: describe(error, undefined) };
    }
  }
}

async function take(scan: AsyncIterator<seriatim.Entry>, count: number): Promise<unknown[]> {
  const entries = [];
  while (entries.length < count) {
    const next = await scan.next();
    if (next.done) break;
    entries.push([shown(next.value.keyBytes), shown(next.value.valueBytes)]);
  }
  return entries;
}

function reads(reader: seriatim.TableReader): Operations {
  let scan: AsyncIterator<seriatim.Entry>;
  return {
    get: async ({ table, key }) => ({ value: shown(await reader.getBytes(table, keyOf(key))) }),
    get_many: async ({ table, keys = [] }) => ({ values: (await reader.getManyBytes(table, keys.map(keyOf))).map(shown) }),
    counter: async ({ table, key }) => ({ value: await reader.counter(table, keyOf(key)) }),
    scan({ table, prefix, start, end, limit }) {
      scan = reader.scan(table, { prefix: prefix && keyOf(prefix), start: start && keyOf(start), end: end && keyOf(end), limit });
    },
    next: async ({ count }) => ({ entries: await take(scan, count) }),
  };
}

function writes(tx: seriatim.TableTransaction): Operations {
  return {
    put({ table, keys = [], value, times = 1 }) {
      const unit = keyOf(value);
      const whole = typeof unit === "string" ? unit.repeat(times) : Buffer.alloc(unit.length * times, unit);
      for (const key of keys) tx.put(table, keyOf(key), whole);
    },
    delete: ({ table, key }) => tx.delete(table, keyOf(key)),
    add: ({ table, key, amount }) => tx.add(table, keyOf(key), BigInt(amount)),
    set_counter: ({ table, key, amount }) => tx.setCounter(table, keyOf(key), BigInt(amount)),
    emit: ({ topic, payload }) => tx.emit(topic, keyOf(payload)),
  };
}

function showCommit({ position, pointer, label, tokenName, changes, messages }: seriatim.Commit): object {
  return {
    position,
    pointer,
    label,
    token_name: tokenName ?? "",
    changes: changes.map((change) => ({
      table: change.table,
      key: shown(change.keyBytes),
      kind: change.kind,
      value: change.kind === "put" ? shown(change.valueBytes) : undefined,
      amount: change.kind === "add" ? change.amount : undefined,
    })),
    messages: messages.map(({ topic, payloadBytes }) => ({ topic, payload: shown(payloadBytes) })),
  };
}

export const TABLE_OPS: Record<string, (step: Step) => unknown> = {
  open_tables: async (step) => void databases.set(step.client, await seriatim.openTables(step.addresses.join(","), connectOptions(step))),
  async table_run(step) {
    const { serializable, lifetime_ms: lifetimeMs, label, attempts } = step;
    const work = (tx: seriatim.TableTransaction) => operate(step, { ...reads(tx), ...writes(tx) });
    try {
      await databases.need(step.client).run(work, { serializable, lifetimeMs, label, attempts });
    } catch (error) {
      outcomes.set(step.id, error instanceof seriatim.SeriatimError ? error.outcome : "not-committed");
      throw error;
    }
  },
  async table_snapshot(step) {
    using snapshot = await databases.need(step.client).snapshot({ lifetimeMs: step.lifetime_ms });
    await operate(step, reads(snapshot));
  },
  async table_follow(step) {
    const follower = await databases.need(step.client).follow({ holder: step.holder, after: step.after });
    await operate(step, {
      poll: async ({ wait_ms }) => ({ commits: (await follower.poll(wait_ms)).map(showCommit), position: follower.position }),
      acknowledge: ({ position }) => follower.acknowledge(position),
      async first_copy({ table }) {
        using copy = await follower.firstCopy();
        return { position: follower.position, entries: await take(copy.scan(table), Infinity) };
      },
    });
  },
  table_get: async ({ client, table, keys = [] }) => ({
    values: (await databases.need(client).getManyBytes(table, keys.map(keyOf))).map(shown),
  }),
  table_settle: async (step) => ({
    committed: await databases.need(step.client).settle(BigInt(step.pointer), { timeoutMs: step.timeout_ms }),
  }),
  table_list: async (step) => ({ tables: (await databases.need(step.client).tables()).map(({ name, counters }) => ({ name, counters })) }),
  table_remove_holder: (step) => databases.need(step.client).removeHolder(step.holder),
};
