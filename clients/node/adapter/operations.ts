// The operations that the driver asks of a transaction, a snapshot or a database handle.

import * as seriatim from "../src/index.js";
import { type JsonKey, keyOf, type Names, shown, unknownOption } from "./driver.js";
import { showTuple, tableKeyOf } from "./tuples.js";

/** The fields of all operations. */
export interface Operation extends Record<"op" | "table" | "value" | "amount" | "topic" | "payload" | "position" | "call" | "id", string> {
  key: JsonKey;
  keys?: JsonKey[];
  times?: number;
  prefix?: JsonKey;
  start?: JsonKey;
  end?: JsonKey;
  limit?: number;
  reverse?: boolean;
  cursor?: string | null;
  tuples?: boolean;
  count: number;
  wait_ms?: number;
  parts: Operation[];
  time_to_live_ms?: number;
  delay_ms?: number;
  at_least?: string;
  at_most?: string;
  idempotency_key?: string;
  counters?: boolean;
  independent?: boolean;
  client?: string;
  awaited?: boolean;
  seen?: string | null;
  unknown_option?: string;
}

export type Operations = Record<string, (operation: Operation) => unknown>;

export function perform(operations: Operations, operation: Operation): unknown {
  const action = operations[operation.op];
  if (action === undefined) throw new Error(`the operation ${operation.op} is not supported`);
  return action(operation);
}

export function optionalKey(key: JsonKey | undefined): seriatim.TableKey | undefined {
  return key === undefined ? undefined : tableKeyOf(key);
}

function rangeOf(op: Operation): seriatim.PageOptions {
  const { prefix, start, end, limit, reverse, cursor } = op;
  return { prefix: optionalKey(prefix), start: optionalKey(start), end: optionalKey(end), limit, reverse, cursor, ...unknownOption(op) };
}

function boundsOf({ at_least, at_most }: Operation): seriatim.AddOptions {
  return { atLeast: at_least === undefined ? undefined : BigInt(at_least), atMost: at_most === undefined ? undefined : BigInt(at_most) };
}

function keysOf({ keys = [] }: Operation): seriatim.TableKey[] {
  return keys.map(tableKeyOf);
}

function valueToPut({ value, times = 1 }: Operation): seriatim.Value {
  const unit = keyOf(value);
  return typeof unit === "string" ? unit.repeat(times) : Buffer.alloc(unit.length * times, unit);
}

export function showKey(stored: seriatim.StoredKey, tuples: boolean | undefined): unknown {
  return tuples ? showTuple(stored.keyTuple) : shown(stored.keyBytes);
}

export function showEntries(entries: seriatim.TableEntry[], tuples: boolean | undefined): unknown[] {
  return entries.map((entry) => [showKey(entry, tuples), shown(entry.valueBytes)]);
}

function showKeys(keys: seriatim.StoredKey[], { tuples }: Operation): object {
  return { keys: keys.map((key) => showKey(key, tuples)) };
}

function showPage({ entries, cursor }: seriatim.Page, { tuples }: Operation): object {
  return { entries: showEntries(entries, tuples), cursor: cursor ?? null };
}

export async function take<T>(scan: AsyncIterator<T>, count: number): Promise<T[]> {
  const items: T[] = [];
  while (items.length < count) {
    const next = await scan.next();
    if (next.done) break;
    items.push(next.value);
  }
  return items;
}

/** A part of `read`, and the way to show its result. */
interface Part {
  read: seriatim.Read<unknown>;
  show(result: unknown): object;
}

function part<T>(read: seriatim.Read<T>, show: (result: T) => object): Part {
  return { read, show };
}

const PARTS: Record<string, (operation: Operation) => Part> = {
  get: ({ table, key }) => part(seriatim.Read.getBytes(table, tableKeyOf(key)), (value) => ({ value: shown(value) })),
  get_many: (op) => part(seriatim.Read.getManyBytes(op.table, keysOf(op)), (values) => ({ values: values.map(shown) })),
  counter: ({ table, key }) => part(seriatim.Read.counter(table, tableKeyOf(key)), (value) => ({ value })),
  counters: (op) => part(seriatim.Read.counters(op.table, keysOf(op)), (values) => ({ values })),
  scan: (op) => part(seriatim.Read.scan(op.table, rangeOf(op)), (entries) => ({ entries: showEntries(entries, op.tuples) })),
  keys: (op) => part(seriatim.Read.keys(op.table, rangeOf(op)), (keys) => showKeys(keys, op)),
  page: (op) => part(seriatim.Read.page(op.table, rangeOf(op)), (page) => showPage(page, op)),
  count: (op) => part(seriatim.Read.count(op.table, rangeOf(op)), (count) => ({ count })),
};

/** The reads that look the same on the database handle. */
function commonReads(reader: seriatim.TableReader | seriatim.Database): Operations {
  return {
    get: async ({ table, key }) => ({ value: shown(await reader.getBytes(table, tableKeyOf(key))) }),
    get_many: async (op) => ({ values: (await reader.getManyBytes(op.table, keysOf(op))).map(shown) }),
    counter: async ({ table, key }) => ({ value: await reader.counter(table, tableKeyOf(key)) }),
    counters: async (op) => ({ values: await reader.counters(op.table, keysOf(op)) }),
    page: async (op) => showPage(await reader.page(op.table, rangeOf(op)), op),
    count: async (op) => ({ count: await reader.count(op.table, rangeOf(op)) }),
    async read(op) {
      const parts = op.parts.map((each) => perform(PARTS, { ...each, tuples: each.tuples ?? op.tuples ?? false }) as Part);
      const results = await reader.read(parts.map(({ read }) => read));
      return { results: parts.map(({ show }, at) => show(results[at])) };
    },
  };
}

export function reads(reader: seriatim.TableReader): Operations {
  let scan: AsyncIterator<seriatim.TableEntry>;
  return {
    ...commonReads(reader),
    scan(op) {
      scan = reader.scan(op.table, rangeOf(op));
    },
    next: async ({ count, tuples }) => ({ entries: showEntries(await take(scan, count), tuples) }),
    keys: async (op) => showKeys(await take(reader.keys(op.table, rangeOf(op)), Infinity), op),
  };
}

function nestedCalls(db: seriatim.Database, options: seriatim.TableReadOptions): Operations {
  return {
    put: ({ table, key, value }) => db.put(table, tableKeyOf(key), keyOf(value), options),
    get: ({ table, key }) => db.getBytes(table, tableKeyOf(key), options),
    count: ({ table }) => db.count(table, options),
    create_table: ({ table }) => db.createTable(table, options),
    run: ({ table, key, value }) => db.run((inner) => inner.put(table, tableKeyOf(key), keyOf(value)), options),
    snapshot: async () => (await db.snapshot(options)).close(),
    wait_for_change: ({ table, key }) => db.waitForChangeBytes(table, tableKeyOf(key), undefined, options),
  };
}

const pendingNumbers = new Map<number, seriatim.PendingNumber>();

/** @param client The name of the transaction's own client among the `databases`. */
export function readsAndWrites(databases: Names<seriatim.Database>, client: string, tx: seriatim.TableTransaction): Operations {
  return {
    ...reads(tx),
    put(op) {
      const value = valueToPut(op);
      for (const key of keysOf(op)) tx.put(op.table, key, value, { timeToLiveMs: op.time_to_live_ms, ...unknownOption(op) });
    },
    delete: ({ table, key }) => tx.delete(table, tableKeyOf(key)),
    add: (op) => tx.add(op.table, tableKeyOf(op.key), BigInt(op.amount), boundsOf(op)),
    add_and_get(op) {
      pendingNumbers.set(op.count, tx.addAndGet(op.table, tableKeyOf(op.key), BigInt(op.amount), boundsOf(op)));
    },
    append(op) {
      pendingNumbers.set(op.count, tx.append(op.table, [op.topic], valueToPut(op)));
    },
    insert: (op) => tx.insert(op.table, tableKeyOf(op.key), valueToPut(op)),
    expect: (op) => tx.expect(op.table, tableKeyOf(op.key), valueToPut(op)),
    expect_absent: ({ table, key }) => tx.expectAbsent(table, tableKeyOf(key)),
    expect_present: ({ table, key }) => tx.expectPresent(table, tableKeyOf(key)),
    set_counter: ({ table, key, amount }) => tx.setCounter(table, tableKeyOf(key), BigInt(amount)),
    emit: ({ topic, payload }) => tx.emit(topic, keyOf(payload)),
    enqueue: (op) => ({ id: tx.enqueue(op.table, keyOf(op.payload), { delayMs: op.delay_ms, ...unknownOption(op) }) }),
    cancel_job: async ({ table, id }) => ({ found: await tx.cancelJob(table, id) }),
    retry_job: async ({ table, id }) => ({ found: await tx.retryJob(table, id) }),
    async delete_range(op) {
      const count = tx.deleteRange(op.table, rangeOf(op));
      return op.awaited === false ? {} : { count: await count };
    },
    set_result: (op) => tx.setResult(valueToPut(op)),
    async nested(op) {
      await perform(nestedCalls(databases.need(op.client ?? client), { independent: op.independent }), { ...op, op: op.call });
    },
  };
}

export function handleCalls(db: seriatim.Database): Operations {
  const once = (op: Operation) => ({ idempotencyKey: optionalKey(op.idempotency_key), ...unknownOption(op) });
  return {
    ...commonReads(db),
    scan: async (op) => ({ entries: showEntries(await db.scan(op.table, rangeOf(op)), op.tuples) }),
    keys: async (op) => showKeys(await db.keys(op.table, rangeOf(op)), op),
    put: (op) => db.put(op.table, keysOf(op)[0] as seriatim.TableKey, valueToPut(op), { ...once(op), timeToLiveMs: op.time_to_live_ms }),
    delete: (op) => db.delete(op.table, tableKeyOf(op.key), once(op)),
    add: (op) => db.add(op.table, tableKeyOf(op.key), BigInt(op.amount), { ...once(op), ...boundsOf(op) }),
    async add_and_get(op) {
      return { value: await db.addAndGet(op.table, tableKeyOf(op.key), BigInt(op.amount), { ...once(op), ...boundsOf(op) }) };
    },
    append: async (op) => ({ value: await db.append(op.table, [op.topic], valueToPut(op), once(op)) }),
    pending_number({ count }) {
      try {
        return { value: pendingNumbers.get(count)?.value };
      } catch (error) {
        if (error instanceof seriatim.InvalidStateError) return { value: null };
        throw error;
      }
    },
    insert: (op) => db.insert(op.table, tableKeyOf(op.key), valueToPut(op), once(op)),
    enqueue: async (op) => ({ id: await db.enqueue(op.table, keyOf(op.payload), { ...once(op), delayMs: op.delay_ms }) }),
    cancel_job: async (op) => ({ found: await db.cancelJob(op.table, op.id, once(op)) }),
    retry_job: async (op) => ({ found: await db.retryJob(op.table, op.id, once(op)) }),
    async failed_jobs({ table, limit }) {
      const jobs = await db.failedJobs(table, { limit });
      return { jobs: jobs.map(({ id, payloadBytes, attempts, error }) => ({ id, payload: shown(payloadBytes), attempts, error })) };
    },
    stop_workers: () => db.stopWorkers(),
    create_table: async (op) => ({ changed: await db.createTable(op.table, { counters: op.counters, timeToLiveMs: op.time_to_live_ms }) }),
    empty_table: async ({ table }) => ({ changed: await db.emptyTable(table) }),
    drop_table: async ({ table }) => ({ changed: await db.dropTable(table) }),
    async wait_for_change({ table, key, seen, wait_ms: waitMs }) {
      const seenValue = typeof seen === "string" ? keyOf(seen) : undefined;
      return { value: shown(await db.waitForChangeBytes(table, tableKeyOf(key), seenValue, { waitMs })) };
    },
  };
}
