// The client of a table server.

import * as check from "../arguments.js";
import type { Dispatcher } from "../dispatcher.js";
import { InvalidArgumentError, inDoubt, LostError, SeriatimError } from "../errors.js";
import { open } from "../open.js";
import { CALL, checkNames } from "../option-names.js";
import { nothing } from "../requests.js";
import type { CallOptions, Key } from "../types.js";
import { Action, Op, type Reader, type Writer } from "../wire.js";
import * as arg from "./arguments.js";
import { type Attempt, COUNTERS, type Lookup, ONCE, PLAIN, VALUES } from "./attempt.js";
import { OutcomeCall, TableCall } from "./calls.js";
import { claimOfWrite } from "./claim.js";
import { Consumer } from "./consumer.js";
import { filterOf } from "./filter.js";
import { Follower } from "./follower.js";
import type { Link } from "./held-job.js";
import { changeJob, newJobId, readFailed, writeJobChange } from "./jobs.js";
import * as names from "./option-names.js";
import { Read, type ReadResults } from "./read.js";
import { type Begin, decode, Kind, kindOfAdd, kindOfPut, readAll, textOf, UNBOUNDED, type Write, writeWrite } from "./records.js";
import { Runner } from "./runner.js";
import { type JobId, TableSnapshot, type TableTransaction } from "./transaction.js";
import type { Tuple } from "./tuple.js";
import type {
  AddOptions,
  ConsumeOptions,
  CreateTableOptions,
  Done,
  EnqueueOptions,
  FailedJob,
  FailedJobsOptions,
  FollowOptions,
  ManageOptions,
  Page,
  PageOptions,
  PutOptions,
  RangeOptions,
  RunningJob,
  StoredKey,
  TableCommit,
  TableConnectOptions,
  TableEntry,
  TableInfo,
  TableKey,
  TableReadOptions,
  TableRunOptions,
  TableScanOptions,
  TableSnapshotOptions,
  TableWriteOptions,
  Value,
  WaitOptions,
} from "./types.js";
import { waitForChange } from "./watch.js";
import { Worker } from "./worker.js";
import { planOf, type WorkOptions } from "./worker-options.js";

const SINGLE_READ: Begin = { ...PLAIN, flags: ONCE };
const DEFAULT_FAILED_JOBS = 1000;
const Manage = { create: 0, empty: 1, drop: 2 } as const;
/** What to do instead of a call that is refused inside a transaction. */
const PASS_ON = "pass the outer transaction on";
const READ_INSIDE = "read through the transaction";
const CALL_OUTSIDE = "call it before or after the transaction";

/**
 * Connects to a table server, and resolves once one has answered.
 * @param address As for `connect`. Several addresses must serve the same database.
 */
export async function openTables(address: string | readonly string[], options: TableConnectOptions = check.NO_OPTIONS): Promise<Database> {
  checkNames("openTables", options, names.OPEN, arguments[2]);
  checkConnectOptions(options);
  return new Database(await open("tables", address, options), options);
}

/** @internal */
export function checkConnectOptions(options: TableConnectOptions): void {
  check.options(options);
  if (options.onAttempt !== undefined) check.callable("onAttempt", options.onAttempt);
  check.flag("detectNesting", options.detectNesting);
}

/**
 * The tables of one database. Share it: all callers use one connection, and none waits for another's reply.
 * Inside the function of a transaction, all calls except `settle`, `stopWorkers` and `close` need the option `independent`.
 */
export class Database {
  readonly #dispatcher: Dispatcher;
  readonly #runner: Runner;
  readonly #workers = new Set<Pick<Worker<unknown>, "stop" | "close">>();
  #areWorkersStopped = false;
  /** Makes a connection over which a worker saves its jobs after the close. */
  readonly #reopen: (() => Link) | undefined;

  /** @internal */
  constructor(dispatcher: Dispatcher, options: TableConnectOptions, endsWithClient = false) {
    this.#dispatcher = dispatcher;
    this.#runner = new Runner(dispatcher, options);
    const { label, onAttempt, detectNesting } = options;
    const reopen = (): Link => {
      const sibling = dispatcher.sibling();
      return { dispatcher: sibling, runner: new Runner(sibling, { label, onAttempt, detectNesting }) };
    };
    this.#reopen = endsWithClient ? undefined : reopen;
  }

  /**
   * Runs `work` in a transaction, commits, and returns the result of `work`. After a conflict or a lost transaction it runs `work`
   * again, so side effects may happen several times. If `work` fails or leaves a read pending, nothing is committed.
   */
  async run<T>(work: (tx: TableTransaction) => T | PromiseLike<T>, options: TableRunOptions = check.NO_OPTIONS): Promise<T> {
    checkNames("db.run", options, names.RUN, arguments[2]);
    this.#runner.refuseNesting("run", PASS_ON, options);
    return (await this.#runner.run(work, options, false)).result;
  }

  /** Like `run`, and also returns the commit's position in the feed. */
  async commit<T>(work: (tx: TableTransaction) => T | PromiseLike<T>, options: TableRunOptions = check.NO_OPTIONS): Promise<Done<T>> {
    checkNames("db.commit", options, names.RUN, arguments[2]);
    this.#runner.refuseNesting("commit", PASS_ON, options);
    return await this.#runner.run(work, options, true);
  }

  /** A read-only view with all commits so far. Its reads are not retried after a `LostError`. */
  async snapshot(options: TableSnapshotOptions = check.NO_OPTIONS): Promise<TableSnapshot> {
    checkNames("db.snapshot", options, names.SNAPSHOT, arguments[1]);
    this.#runner.refuseNesting("snapshot", READ_INSIDE, options);
    return await this.#runner.read({ ...PLAIN, lifetimeMs: arg.lifetimeOf(options) }, options, async (attempt) => {
      await attempt.begin();
      return new TableSnapshot(attempt);
    });
  }

  /** The current value as text, or `undefined` if the key is absent. It takes one round trip. */
  async get(table: string, key: TableKey, options: TableReadOptions = check.NO_OPTIONS): Promise<string | undefined> {
    checkNames("db.get", options, names.READ, arguments[3]);
    return textOf((await this.#get("get", VALUES, table, [key], options))[0]);
  }

  /** Like `get`, from one snapshot and in the order of the keys. */
  async getMany(table: string, keys: readonly TableKey[], options: TableReadOptions = check.NO_OPTIONS): Promise<(string | undefined)[]> {
    checkNames("db.getMany", options, names.READ, arguments[3]);
    return (await this.#get("getMany", VALUES, table, keys, options)).map(textOf);
  }

  /** Like `get`, as bytes. */
  async getBytes(table: string, key: TableKey, options: TableReadOptions = check.NO_OPTIONS): Promise<Uint8Array | undefined> {
    checkNames("db.getBytes", options, names.READ, arguments[3]);
    return (await this.#get("getBytes", VALUES, table, [key], options))[0];
  }

  /** Like `getMany`, as bytes. */
  async getManyBytes(
    table: string,
    keys: readonly TableKey[],
    options: TableReadOptions = check.NO_OPTIONS,
  ): Promise<(Uint8Array | undefined)[]> {
    checkNames("db.getManyBytes", options, names.READ, arguments[3]);
    return await this.#get("getManyBytes", VALUES, table, keys, options);
  }

  /** The current value of a counter, or 0 if it is absent. */
  async counter(table: string, key: TableKey, options: TableReadOptions = check.NO_OPTIONS): Promise<bigint> {
    checkNames("db.counter", options, names.READ, arguments[3]);
    return (await this.#get("counter", COUNTERS, table, [key], options))[0] as bigint;
  }

  /** Like `counter`, from one snapshot and in the order of the keys. */
  async counters(table: string, keys: readonly TableKey[], options: TableReadOptions = check.NO_OPTIONS): Promise<bigint[]> {
    checkNames("db.counters", options, names.READ, arguments[3]);
    return await this.#get("counters", COUNTERS, table, keys, options);
  }

  /** All entries in the range, from one snapshot. For more entries than fit into memory, use the `scan` of a snapshot. */
  async scan(table: string, options: TableScanOptions & TableReadOptions = check.NO_OPTIONS): Promise<TableEntry[]> {
    checkNames("db.scan", options, names.SINGLE_SCAN, arguments[2]);
    return (await this.#read("scan", [Read.scanOf(table, options)], options))[0];
  }

  /** Like `scan`, without the values. */
  async keys(table: string, options: TableScanOptions & TableReadOptions = check.NO_OPTIONS): Promise<StoredKey[]> {
    checkNames("db.keys", options, names.SINGLE_SCAN, arguments[2]);
    return (await this.#read("keys", [Read.keysOf(table, options)], options))[0];
  }

  /** Up to `limit` entries, and a cursor for those that follow. */
  async page(table: string, options: PageOptions & TableReadOptions = check.NO_OPTIONS): Promise<Page> {
    checkNames("db.page", options, names.SINGLE_PAGE, arguments[2]);
    return (await this.#read("page", [Read.pageOf(table, options)], options))[0];
  }

  /** The number of keys in the range, but at most `limit`. The server visits each key that it counts. */
  async count(table: string, options: RangeOptions & TableReadOptions = check.NO_OPTIONS): Promise<number> {
    checkNames("db.count", options, names.SINGLE_RANGE, arguments[2]);
    return (await this.#read("count", [Read.countOf(table, options)], options))[0];
  }

  /** The results of several reads, also of different tables, from one snapshot and one request. */
  async read<const Reads extends readonly Read<unknown>[]>(
    reads: Reads,
    options: TableReadOptions = check.NO_OPTIONS,
  ): Promise<ReadResults<Reads>> {
    checkNames("db.read", options, names.READ, arguments[2]);
    return await this.#read("read", reads, options);
  }

  /** Sets a value, in a transaction of its own. */
  async put(table: string, key: TableKey, value: Value, options: PutOptions & TableWriteOptions = check.NO_OPTIONS): Promise<void> {
    checkNames("db.put", options, names.SINGLE_PUT, arguments[4]);
    check.options(options);
    const timeToLiveMs = arg.timeToLive(options.timeToLiveMs);
    await this.#write("put", options, kindOfPut(timeToLiveMs), table, key, arg.data("value", value), timeToLiveMs);
  }

  /** Removes a key if it exists, in a transaction of its own. */
  async delete(table: string, key: TableKey, options: TableWriteOptions = check.NO_OPTIONS): Promise<void> {
    checkNames("db.delete", options, names.WRITE, arguments[3]);
    await this.#write("delete", options, Kind.delete, table, key, undefined);
  }

  /** Sets the value of a key in a transaction of its own, or fails with a `ConditionFailedError` if the key exists. */
  async insert(table: string, key: TableKey, value: Value, options: TableWriteOptions = check.NO_OPTIONS): Promise<void> {
    checkNames("db.insert", options, names.WRITE, arguments[4]);
    await this.#write("insert", options, Kind.insert, table, key, arg.data("value", value));
  }

  /** Adds to a counter, in a transaction of its own. */
  async add(
    table: string,
    key: TableKey,
    amount: number | bigint,
    options: AddOptions & TableWriteOptions = check.NO_OPTIONS,
  ): Promise<void> {
    checkNames("db.add", options, names.SINGLE_ADD, arguments[4]);
    check.options(options);
    const bounds = arg.bounds(options);
    await this.#write("add", options, kindOfAdd(bounds), table, key, arg.i64("amount", amount), undefined, bounds);
  }

  /** Adds to a counter in a transaction of its own, and returns the total. */
  async addAndGet(
    table: string,
    key: TableKey,
    amount: number | bigint,
    options: AddOptions & TableWriteOptions = check.NO_OPTIONS,
  ): Promise<bigint> {
    checkNames("db.addAndGet", options, names.SINGLE_ADD, arguments[4]);
    check.options(options);
    const bounds = arg.bounds(options) ?? UNBOUNDED;
    return await this.#writeForNumber("addAndGet", options, Kind.addAndGet, table, arg.key(key), arg.i64("amount", amount), bounds);
  }

  /** Like `tx.append`, in a transaction of its own. Returns the number in the new key. */
  async append(table: string, prefix: Tuple, value: Value, options: TableWriteOptions = check.NO_OPTIONS): Promise<bigint> {
    checkNames("db.append", options, names.WRITE, arguments[4]);
    return await this.#writeForNumber("append", options, Kind.append, table, arg.prefixOfAppend(prefix), arg.data("value", value));
  }

  /** Adds a job to a queue, in a transaction of its own, and returns its ID. An `AlreadyCommittedError` has the first ID as `result`. */
  async enqueue<Id extends JobId = string>(
    queue: string,
    payload: Value,
    options: EnqueueOptions & TableWriteOptions = check.NO_OPTIONS,
  ): Promise<Id> {
    checkNames("db.enqueue", options, names.SINGLE_ENQUEUE, arguments[3]);
    this.#runner.refuseNesting("enqueue", "call tx.enqueue", options);
    const name = arg.name("queue", queue);
    const value = arg.data("payload", payload);
    const durationMs = arg.delay(options.delayMs);
    // A repetition has another ID, which therefore is no part of the request.
    const claim = claimOfWrite(options, (out) => writeWrite(out, { kind: Kind.enqueueWithoutId, name, key: undefined, value, durationMs }));
    const id = newJobId();
    await this.#runner.write("enqueue", options, claim, (attempt) => attempt.write(Kind.enqueue, name, id, value, durationMs), id);
    return id as Id;
  }

  /** Removes a job in any state, in a transaction of its own. Returns whether the job existed. A running job is then not saved. */
  async cancelJob(queue: string, id: string, options: TableWriteOptions = check.NO_OPTIONS): Promise<boolean> {
    checkNames("db.cancelJob", options, names.WRITE, arguments[3]);
    return await this.#changeJob("cancelJob", Action.cancel, queue, id, options);
  }

  /** Moves a job that is given up back to its queue, in a transaction of its own. Returns whether there was such a job. */
  async retryJob(queue: string, id: string, options: TableWriteOptions = check.NO_OPTIONS): Promise<boolean> {
    checkNames("db.retryJob", options, names.WRITE, arguments[3]);
    return await this.#changeJob("retryJob", Action.retry, queue, id, options);
  }

  /** The jobs of a queue that are given up, in the order of their last attempts. A long list comes from several snapshots. */
  async failedJobs(queue: string, options: FailedJobsOptions = check.NO_OPTIONS): Promise<FailedJob[]> {
    checkNames("db.failedJobs", options, names.FAILED_JOBS, arguments[2]);
    this.#runner.refuseNesting("failedJobs", CALL_OUTSIDE, options);
    arg.name("queue", queue);
    const limit = arg.count("limit", options.limit ?? DEFAULT_FAILED_JOBS, 0);
    const jobs: FailedJob[] = [];
    let cursor: Uint8Array = new Uint8Array();
    while (jobs.length < limit) {
      const read = (attempt: Attempt) => readFailed(attempt, queue, cursor, limit - jobs.length);
      const page = await this.#runner.read(SINGLE_READ, options, read);
      jobs.push(...page.jobs);
      cursor = page.cursor;
      if (cursor.length === 0) break;
    }
    return jobs;
  }

  /** Returns false if the table exists already with this kind, and fails if it has another kind. */
  async createTable(name: string, options: CreateTableOptions = check.NO_OPTIONS): Promise<boolean> {
    checkNames("db.createTable", options, names.CREATE_TABLE, arguments[2]);
    check.options(options);
    const counters = check.flag("counters", options.counters);
    const timeToLiveMs = arg.timeToLive(options.timeToLiveMs);
    return await this.#manage("createTable", Manage.create, name, options, (out) => {
      out.u8(Number(counters));
      if (timeToLiveMs === undefined) out.u8(0);
      else out.u8(1).varint(timeToLiveMs);
    });
  }

  /** Removes all rows at once, however many there are, and keeps the table's kind. Returns whether the table exists. */
  async emptyTable(name: string, options: ManageOptions = check.NO_OPTIONS): Promise<boolean> {
    checkNames("db.emptyTable", options, names.MANAGE, arguments[2]);
    return await this.#manage("emptyTable", Manage.empty, name, options, nothing);
  }

  /** Removes a table with all its rows at once. Returns whether the table existed. */
  async dropTable(name: string, options: ManageOptions = check.NO_OPTIONS): Promise<boolean> {
    checkNames("db.dropTable", options, names.MANAGE, arguments[2]);
    return await this.#manage("dropTable", Manage.drop, name, options, nothing);
  }

  /** Starts to follow the feed. `timeoutMs` and `signal` apply to this call only. */
  async follow(options: FollowOptions = check.NO_OPTIONS): Promise<Follower> {
    checkNames("db.follow", options, names.FOLLOW, arguments[1]);
    this.#runner.refuseNesting("follow", CALL_OUTSIDE, options);
    const { holder, after } = options;
    // The server would take it for no position, and skip to the end of the feed.
    if (after === "") throw new InvalidArgumentError("after is empty: pass a position, or leave it out");
    const follower = new Follower(this.#dispatcher, holder === undefined ? "" : check.shortName("holder", holder), filterOf(options));
    await follower.open(after === undefined ? "" : arg.name("after", after), options);
    return follower;
  }

  /**
   * Calls `work` for each commit of the feed, in a transaction that also stores the consumer's position. So the writes of `work` take
   * effect exactly once, although `work` may run again. It resolves after `idleMs` or `close`, and rejects when `work` fails or
   * `signal` is aborted.
   */
  async consume(
    name: string,
    work: (tx: TableTransaction, commit: TableCommit) => unknown,
    options: ConsumeOptions = check.NO_OPTIONS,
  ): Promise<void> {
    checkNames("db.consume", options, names.CONSUME, arguments[3]);
    await this.#untilClosed(new Consumer(this.#dispatcher, this.#runner, name, work, options));
  }

  /**
   * Calls `perform` for the due jobs of a queue, outside any transaction, and then `save` in the transaction that removes the job. A job
   * that fails is reported in a warning, and runs again after a pause. The call resolves after `idleMs`, `stopWorkers` or `close`, and
   * rejects when `signal` is aborted or the server refuses the worker. It first waits for its running jobs, and saves them.
   */
  async work<R>(
    queue: string,
    perform: (job: RunningJob) => R | PromiseLike<R>,
    options: WorkOptions<R> = check.NO_OPTIONS,
  ): Promise<void> {
    checkNames("db.work", options, names.WORK, arguments[3]);
    const [dispatcher, runner] = [this.#dispatcher, this.#runner];
    const plan = planOf(queue, perform, options, dispatcher.timeoutMs);
    // Without this check, a wrong option would show only after a job was performed, and would use up the attempts of every job.
    runner.beginOf(plan.saveSource, plan.saveOptions);
    runner.refuseNesting("work", "start the worker outside the function", options);
    const worker = new Worker({ dispatcher, runner }, plan);
    if (this.#areWorkersStopped) worker.stop();
    this.#workers.add(worker);
    await this.#untilClosed(worker).finally(() => this.#workers.delete(worker));
  }

  /** Makes every `work` call of this client, now or later, take no further job, finish and save its running jobs, and resolve. */
  stopWorkers(): void {
    this.#areWorkersStopped = true;
    for (const worker of this.#workers) worker.stop();
  }

  /** The key's value as soon as it differs from `seen`, or the unchanged value after `waitMs`. `undefined` stands for an absent key. */
  async waitForChange(
    table: string,
    key: TableKey,
    seen: Value | undefined,
    options: WaitOptions = check.NO_OPTIONS,
  ): Promise<string | undefined> {
    checkNames("db.waitForChange", options, names.WAIT, arguments[4]);
    this.#runner.refuseNesting("waitForChange", CALL_OUTSIDE, options);
    const value = await waitForChange(this.#dispatcher, table, key, seen, options);
    return value && decode(value, "waitForChangeBytes()");
  }

  /** Like `waitForChange`, as bytes. The value of a counter is a big-endian signed integer of 8 bytes. */
  async waitForChangeBytes(
    table: string,
    key: TableKey,
    seen: Value | undefined,
    options: WaitOptions = check.NO_OPTIONS,
  ): Promise<Uint8Array | undefined> {
    checkNames("db.waitForChangeBytes", options, names.WAIT, arguments[4]);
    this.#runner.refuseNesting("waitForChangeBytes", CALL_OUTSIDE, options);
    return await waitForChange(this.#dispatcher, table, key, seen, options);
  }

  /** Removes a holder, and releases the commits that were kept for it. A consumer of that name starts over. */
  async removeHolder(holder: string, options: TableReadOptions = check.NO_OPTIONS): Promise<void> {
    checkNames("db.removeHolder", options, names.READ, arguments[2]);
    this.#runner.refuseNesting("removeHolder", CALL_OUTSIDE, options);
    await new Follower(this.#dispatcher, check.shortName("holder", holder)).removeHolder(options);
  }

  /** The tables of the database. */
  async tables(options: TableReadOptions = check.NO_OPTIONS): Promise<TableInfo[]> {
    checkNames("db.tables", options, names.READ, arguments[1]);
    this.#runner.refuseNesting("tables", CALL_OUTSIDE, options);
    const call = new TableCall(this.#dispatcher, Op.tables, nothing, (reader) => readAll(reader, readTable));
    return await this.#dispatcher.submit(call, options);
  }

  /** Makes an unknown outcome final, and returns whether the transaction has committed. */
  async settle(pointer: bigint, options: CallOptions = check.NO_OPTIONS): Promise<boolean> {
    checkNames("db.settle", options, CALL, arguments[2]);
    if (check.u64("pointer", pointer) === 0n) throw new InvalidArgumentError("pointer must not be 0: pass error.pointer");
    check.options(options);
    const call = new OutcomeCall(this.#dispatcher, pointer, true, (out) => out.u64(pointer).u8(Action.settle));
    try {
      await this.#dispatcher.submit(call, options);
      return true;
    } catch (error) {
      if (error instanceof LostError) return false;
      throw call.failure === undefined ? error : inDoubt(call.failure.error, pointer);
    }
  }

  /** Rejects the pending calls and closes the connection, which aborts the open transactions. */
  close(): Promise<void> {
    const workers = [...this.#workers];
    this.#workers.clear();
    const awaitsTakes = workers.filter((worker) => worker.close(this.#reopen)).length > 0;
    return this.#dispatcher.close(this.#runner.spares.close() || awaitsTakes);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** Runs a consumer or a worker, for which a close is an ordinary end. */
  async #untilClosed(loop: { run(): Promise<void> }): Promise<void> {
    const wasOpen = !this.#dispatcher.closed;
    try {
      await loop.run();
    } catch (error) {
      const isStoppedByClose = wasOpen && this.#dispatcher.closed && error instanceof SeriatimError;
      if (!isStoppedByClose) throw error;
    }
  }

  #read<const Reads extends readonly Read<unknown>[]>(call: string, reads: Reads, options: TableReadOptions): Promise<ReadResults<Reads>> {
    this.#runner.refuseNesting(call, READ_INSIDE, options);
    const checked = Read.checkAll(reads);
    return this.#runner.read(SINGLE_READ, options, async (attempt) => {
      const results = await Read.all(attempt, 0, checked);
      attempt.close();
      return results as ReadResults<Reads>;
    });
  }

  #get<V>(call: string, lookup: Lookup<V>, table: string, keys: readonly TableKey[], options: TableReadOptions): Promise<V[]> {
    this.#runner.refuseNesting(call, READ_INSIDE, options);
    arg.name("table", table);
    const copies = arg.keys(keys);
    return this.#runner.read(SINGLE_READ, options, async (attempt) => {
      const values = await attempt.getAlone(lookup, table, copies);
      attempt.close();
      return values;
    });
  }

  #write(
    call: string,
    options: TableWriteOptions,
    kind: number,
    table: string,
    tableKey: TableKey,
    value: Write["value"],
    durationMs?: number,
    condition?: Write["condition"],
  ): Promise<void> {
    this.#runner.refuseNesting(call, `call tx.${call}`, options);
    const name = arg.name("table", table);
    const key = arg.key(tableKey);
    const claim = claimOfWrite(options, (out) => writeWrite(out, { kind, name, key, value, durationMs, condition }));
    return this.#runner.write(call, options, claim, (attempt) => attempt.write(kind, name, key, value, durationMs, condition));
  }

  async #writeForNumber(
    call: string,
    options: TableWriteOptions,
    kind: number,
    table: string,
    key: Key,
    value: Write["value"],
    condition?: Write["condition"],
  ): Promise<bigint> {
    this.#runner.refuseNesting(call, `call tx.${call}`, options);
    const name = arg.name("table", table);
    const claim = claimOfWrite(options, (out) => writeWrite(out, { kind, name, key, value, durationMs: undefined, condition }));
    const number = await this.#runner.write(call, options, claim, (attempt) => attempt.writeForNumber(kind, name, key, value, condition));
    return number.value;
  }

  #changeJob(call: string, action: number, queue: string, id: string, options: TableWriteOptions): Promise<boolean> {
    this.#runner.refuseNesting(call, `call tx.${call}`, options);
    arg.name("queue", queue);
    arg.name("id", id);
    const claim = claimOfWrite(options, (out) => writeJobChange(out, action, queue, id));
    return this.#runner.write(call, options, claim, (attempt) => changeJob(attempt, 0, action, queue, id));
  }

  #manage(call: string, action: number, table: string, options: ManageOptions, writeKind: (out: Writer) => void): Promise<boolean> {
    this.#runner.refuseNesting(call, CALL_OUTSIDE, options);
    arg.name("table", table);
    const write = (out: Writer) => writeKind(out.u8(Action.manage).u8(action).text(table));
    return this.#runner.write(call, options, undefined, (attempt) => {
      attempt.hasServerWrites = true;
      return attempt.request(0, write, (reader) => reader.flag(), Op.extendedTransaction);
    });
  }
}

function readTable(reader: Reader): TableInfo {
  return { name: reader.text(), counters: reader.flag(), timeToLiveMs: reader.flag() ? reader.varint() : undefined };
}
