// The steps for tables.

import * as seriatim from "../src/index.js";
import { ask, connectOptions, keyOf, Names, outcomes, type Step, shown, unknownOption } from "./driver.js";
import { describe, kindOf } from "./errors.js";
import {
  handleCalls,
  type Operation,
  type Operations,
  optionalKey,
  perform,
  reads,
  readsAndWrites,
  showEntries,
  showKey,
  take,
} from "./operations.js";
import { showTuple, tableKeyOf, tupleOf } from "./tuples.js";

export const databases = new Names<seriatim.Database>();
const reports = new Names<seriatim.AttemptReport[]>();

/** @param first Further fields for the first call. */
async function operate(step: Step, operations: Operations, first: object = {}): Promise<void> {
  let fields = first;
  let lastError: unknown;
  for (;;) {
    const operation = (await ask({ method: "operate", step: step.id, ...fields })).do as Operation | undefined;
    if (operation === undefined) return;
    if (operation.op === "rethrow") throw lastError;
    try {
      fields = { last: { ok: (await perform(operations, operation)) ?? {} } };
    } catch (error) {
      lastError = error;
      fields = { last: { error: describe(error, undefined) } };
    }
  }
}

function showCommit(commit: seriatim.TableCommit, tuples?: boolean): object {
  const { position, pointer, label, tokenName, changes, messages, isCopy, cleared, piece } = commit;
  return {
    position,
    pointer,
    label,
    token_name: tokenName ?? "",
    changes: changes.map((change) => ({
      table: change.table,
      key: showKey(change, tuples),
      kind: change.kind,
      value: change.kind === "put" ? shown(change.valueBytes) : undefined,
      amount: change.kind === "add" ? change.amount : undefined,
    })),
    messages: messages.map(({ topic, payloadBytes }) => ({ topic, payload: shown(payloadBytes) })),
    is_copy: isCopy ?? false,
    cleared: cleared ?? null,
    piece: piece === undefined ? null : { number: piece.number, is_last: piece.isLast },
  };
}

function showReport({ label, attempt, pointer, startTime, durationMs, error, committed, willRetry }: seriatim.AttemptReport): object {
  return {
    label,
    attempt,
    pointer: pointer ?? null,
    start_ms: startTime.getTime(),
    duration_ms: durationMs,
    error: error === undefined ? null : kindOf(error),
    committed,
    will_retry: willRetry,
  };
}

function openOptions(step: Step): seriatim.TableConnectOptions {
  const recorded: seriatim.AttemptReport[] = [];
  reports.set(step.client, recorded);
  return { ...connectOptions(step), onAttempt: step.trace ? (report) => recorded.push(report) : undefined };
}

function attemptOptions({ serializable, lifetime_ms: lifetimeMs, label, attempts }: Step): seriatim.AttemptOptions {
  return { serializable, lifetimeMs, label, attempts };
}

function filterOf({ tables, topics, drops }: Step): seriatim.FeedFilter {
  return {
    tables: tables?.map(({ table, prefix }) => (prefix === undefined ? table : { table, prefix: tableKeyOf(prefix) })),
    topics,
    drops,
  };
}

export const TABLE_OPS: Record<string, (step: Step) => unknown> = {
  tuple_pack: (step) => ({ packed: step.tuples.map((tuple) => Buffer.from(seriatim.pack(tupleOf(tuple))).toString("hex")) }),
  tuple_unpack: (step) => ({ tuples: step.packed.map((hex) => showTuple(seriatim.unpack(Buffer.from(hex, "hex")))) }),
  open_tables: async (step) => void databases.set(step.client, await seriatim.openTables(step.addresses.join(","), openOptions(step))),
  async open_temporary(step) {
    const db = await seriatim.temporaryTables(openOptions(step));
    databases.set(step.client, db);
    return { address: db.address };
  },
  table_attempts: (step) => ({ attempts: reports.need(step.client).splice(0).map(showReport) }),
  async table_run(step) {
    const db = databases.need(step.client);
    const options = {
      ...attemptOptions(step),
      ...unknownOption(step),
      idempotencyKey: optionalKey(step.idempotency_key),
      fingerprint: step.fingerprint === undefined ? undefined : keyOf(step.fingerprint),
      deadlineMs: step.deadline_ms,
    };
    let running: Promise<void> | undefined;
    const work = (tx: seriatim.TableTransaction) => {
      running = operate(step, readsAndWrites(databases, step.client, tx));
      return running;
    };
    try {
      if (!step.done) return await db.run(work, options);
      const { position, pointer, attempts } = await db.commit(work, options);
      return { position: position ?? null, pointer: pointer ?? null, attempts };
    } catch (error) {
      outcomes.set(step.id, error instanceof seriatim.SeriatimError ? error.outcome : "not-committed");
      // The client leaves a function behind at the deadline, and the driver expects no call of a step that has ended.
      await Promise.allSettled([running]);
      throw error;
    }
  },
  table_call: (step) => perform(handleCalls(databases.need(step.client)), step.do as Operation),
  async table_snapshot(step) {
    using snapshot = await databases.need(step.client).snapshot({ lifetimeMs: step.lifetime_ms });
    await operate(step, reads(snapshot));
  },
  async table_follow(step) {
    const follower = await databases.need(step.client).follow({ holder: step.holder, after: step.after, ...filterOf(step) });
    await operate(step, {
      async poll({ wait_ms, tuples }) {
        const commits = await follower.poll(wait_ms);
        return { commits: commits.map((commit) => showCommit(commit, tuples)), position: follower.position };
      },
      acknowledge: ({ position }) => follower.acknowledge(position),
      async first_copy({ table, tuples }) {
        using copy = await follower.firstCopy();
        return { position: follower.position, entries: showEntries(await take(copy.scan(table), Infinity), tuples) };
      },
    });
  },
  table_consume(step) {
    const db = databases.need(step.client);
    const { copy, idle_ms: idleMs, batch, rebuilds, pieces } = step;
    const options = { ...attemptOptions(step), ...filterOf(step), copy, idleMs, batch, rebuilds, pieces };
    return db.consume(
      step.name,
      (tx, commit) => operate(step, readsAndWrites(databases, step.client, tx), { commit: showCommit(commit) }),
      options,
    );
  },
  table_work(step) {
    const db = databases.need(step.client);
    const {
      lease_ms: leaseMs,
      idle_ms: idleMs,
      time_limit_ms: timeLimitMs,
      retry_pause_ms: retryPauseMs,
      concurrency,
      saves = true,
    } = step;
    const performJob = async ({ id, payloadBytes, attempt }: seriatim.Job) => {
      await ask({ method: "operate", step: step.id, job: { id, payload: shown(payloadBytes), attempt } });
      return id;
    };
    const save = (tx: seriatim.TableTransaction, performed: string) =>
      operate(step, readsAndWrites(databases, step.client, tx), { performed });
    const attempts = step.attempts === 0 ? Infinity : step.attempts;
    const options = { save: saves ? save : undefined, leaseMs, attempts, idleMs, concurrency, timeLimitMs, retryPauseMs };
    return db.work(step.queue as string, performJob, options);
  },
  table_get: async ({ client, table, keys = [] }) => ({
    values: (await databases.need(client).getManyBytes(table, keys.map(tableKeyOf))).map(shown),
  }),
  table_settle: async (step) => ({
    committed: await databases.need(step.client).settle(BigInt(step.pointer), { timeoutMs: step.timeout_ms }),
  }),
  async table_list(step) {
    const tables = await databases.need(step.client).tables();
    return { tables: tables.map(({ name, counters, timeToLiveMs }) => ({ name, counters, time_to_live_ms: timeToLiveMs ?? null })) };
  },
  table_remove_holder: (step) => databases.need(step.client).removeHolder(step.holder),
};
