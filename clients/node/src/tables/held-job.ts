// One attempt at a job, from its Take to its report: the steps 2 to 4 of "What a worker does" in formats/wire/JOBS.md.

import { performance } from "node:perf_hooks";
import { clearTimeout, setTimeout } from "node:timers";
import { inspect } from "node:util";
import type { Dispatcher } from "../dispatcher.js";
import { InvalidStateError, SeriatimError, ServerError, StoreError, UnavailableError, UnknownOutcomeError } from "../errors.js";
import { nothing } from "../requests.js";
import { causesOf } from "../run.js";
import { warn } from "../warning.js";
import { Action, type Reader, type Writer } from "../wire.js";
import type { Attempt } from "./attempt.js";
import { changeJob, failedTableOf } from "./jobs.js";
import { DEFAULT_LIFETIME_MS } from "./limits.js";
import { type Runner, refuseGenerator } from "./runner.js";
import { TableTransaction } from "./transaction.js";
import { FailResult, type Lease, readFailResult, WorkerAction, WorkerCall, writePolicy } from "./worker-calls.js";
import type { Plan } from "./worker-options.js";

const RENEWAL_MS_MIN = 10;
const RENEWAL_RETRY_MS = 250;
/** The server keeps 4 KiB. */
const ERROR_CHARS_MAX = 4096;
/** Node's timers fire at once if they are set further ahead. */
export const TIMER_MS_MAX = 2 ** 31 - 1;

/** A connection, and the runner of its transactions. */
export interface Link {
  readonly dispatcher: Dispatcher;
  readonly runner: Runner;
}

/** What a job needs of its worker. */
export interface Holder {
  /** The client's own link, or after its close one for the jobs that are left. */
  readonly link: Link;
  readonly isStopping: boolean;
  /** Waits for a short random time, or until the worker stops. */
  pause(): Promise<void>;
}

/** Says that a call of the program has outlasted its time. */
class TimeLimitError extends SeriatimError {
  override name = "TimeLimitError";
}

export class HeldJob<R> {
  readonly #holder: Holder;
  readonly #plan: Plan<R>;
  readonly #lease: Lease;
  /** A job's only timer, which is due at the earlier of the next two moments. */
  #timer: NodeJS.Timeout | undefined;
  #renewAt = Infinity;
  #limitAt = Infinity;
  /** Abandons the running function of the program. */
  #abandon: (() => void) | undefined;
  #isRenewing = true;
  #isCancelled = false;
  /** A Renew has found that the job no longer exists. */
  #isGone = false;
  /** A request that removes the job may have succeeded without a reply. */
  #mayBeFinished = false;

  constructor(holder: Holder, plan: Plan<R>, lease: Lease) {
    this.#holder = holder;
    this.#plan = plan;
    this.#lease = lease;
  }

  /** Performs the job, and reports the outcome. It never rejects. */
  async run(): Promise<void> {
    const { perform, timeLimitMs } = this.#plan;
    let where = "perform";
    this.#renewAt = performance.now() + this.#renewalMs;
    try {
      const result = await this.#within(timeLimitMs, "perform", "raise timeLimitMs", () => perform(this.#lease.job));
      where = "the transaction that removes it";
      await this.#finish(result);
    } catch (error) {
      const isStopped = this.#isCancelled && where === "perform" && !(error instanceof TimeLimitError);
      if (isStopped) await this.release();
      else if (!this.#isGone) await this.#fail(where, error);
    } finally {
      this.#isRenewing = false;
      clearTimeout(this.#timer);
    }
  }

  /** Tells `perform` to stop. If it then fails, the attempt does not count. */
  cancel(reason: unknown): void {
    this.#isCancelled = true;
    this.#lease.job.abort(reason);
  }

  /** Gives the job back. It never rejects. */
  async release(): Promise<void> {
    await this.#persist(() => this.#ask(WorkerAction.release, nothing, readFlag));
  }

  /** Calls a function of the program. A function cannot be stopped, so it is left behind at its limit. */
  async #within<T>(limitMs: number, name: string, advice: string, call: () => T | PromiseLike<T>): Promise<T> {
    this.#limitAt = performance.now() + limitMs;
    this.#setTimer();
    try {
      const result = await new Promise<T>((resolve, reject) => {
        this.#abandon = () => {
          const error = new TimeLimitError(`${name} has exceeded its time limit of ${limitMs} ms: make it end sooner, or ${advice}`);
          this.#isRenewing = false;
          reject(error);
          this.#lease.job.abort(error);
        };
        Promise.resolve(call()).then(resolve, reject);
      });
      return refuseGenerator(result);
    } finally {
      this.#limitAt = Infinity;
    }
  }

  get #renewalMs(): number {
    return Math.max(RENEWAL_MS_MIN, this.#plan.policy.leaseMs / 3);
  }

  /** The timer does not keep the process alive. The worker does, for as long as it waits for the job. */
  #setTimer(): void {
    clearTimeout(this.#timer);
    const dueAt = Math.min(this.#isRenewing ? this.#renewAt : Infinity, this.#limitAt);
    if (dueAt < Infinity) this.#timer = setTimeout(this.#onTimer, Math.min(Math.ceil(dueAt - performance.now()), TIMER_MS_MAX)).unref();
  }

  readonly #onTimer = (): void => {
    const now = performance.now();
    if (now >= this.#limitAt) this.#abandon?.();
    else {
      if (this.#isRenewing && now >= this.#renewAt) void this.#renew(now);
      this.#setTimer();
    }
  };

  async #renew(now: number): Promise<void> {
    this.#renewAt = Infinity;
    const write = (out: Writer) => out.varint(this.#plan.policy.leaseMs);
    const exists = await this.#ask(WorkerAction.renew, write, readFlag).catch(() => undefined);
    if (exists === true) this.#renewAt = now + this.#renewalMs;
    else if (exists === false) this.#isGone = true;
    else this.#renewAt = performance.now() + Math.min(RENEWAL_RETRY_MS, this.#renewalMs);
    if (!this.#isRenewing) return;
    if (this.#isGone) this.#lease.job.abort(new InvalidStateError(`${this.#name} was cancelled, or another worker has finished it`));
    this.#setTimer();
  }

  /** Removes the job, and saves its result. Rejects if the attempt has failed. */
  async #finish(result: R): Promise<void> {
    const { save } = this.#plan;
    const wasThere = await this.#outlastOutage(async () => {
      if (save === undefined) return await this.#ask(WorkerAction.complete, nothing, readFlag);
      return await this.#save((tx) => save(tx, result));
    });
    if (wasThere !== false || this.#mayBeFinished || save === undefined) return;
    warn(`${this.#name} was cancelled, or another worker has finished it, so this result is dropped`);
  }

  async #save(save: (tx: TableTransaction) => unknown): Promise<boolean | Outage> {
    const { queue, saveOptions, saveSource, timeLimitMs } = this.#plan;
    // A save that hangs would keep its job for ever, although its transaction has ended long ago.
    const limitMs = Math.max(timeLimitMs, saveOptions.lifetimeMs ?? DEFAULT_LIFETIME_MS);
    const { dispatcher, runner } = this.#holder.link;
    let latest: Attempt | undefined;
    const work = async (tx: TableTransaction): Promise<boolean> => {
      latest = TableTransaction.attemptOf(tx);
      if (!(await changeJob(latest, 0, Action.finish, queue, this.#lease.receipt))) return false;
      await this.#within(limitMs, "save", "raise lifetimeMs", () => save(tx));
      return true;
    };
    try {
      return (await runner.run(work, saveOptions, false, saveSource)).result;
    } catch (error) {
      // `save` may fail with the same errors from another client, which says nothing about this transaction.
      const own = latest?.error ?? (dispatcher.closed ? error : undefined);
      if (isOutage(own)) return new Outage(own, dispatcher);
      throw error;
    }
  }

  async #fail(where: string, error: unknown): Promise<void> {
    const { queue, policy } = this.#plan;
    const problem = `attempt ${this.#lease.job.attempt} of ${this.#name} has failed in ${where}`;
    // A program may throw any value, and `warn` shows only the message of an `Error`.
    warn(error instanceof Error ? problem : `${problem}: ${inspect(error)}`, error);
    const write = (out: Writer) => writePolicy(out, policy).text(textOfError(error));
    const failed = await this.#persist(() => this.#ask(WorkerAction.fail, write, readFailResult));
    if (failed !== FailResult.givenUp) return;
    const table = JSON.stringify(failedTableOf(queue));
    warn(`${this.#name} is given up after attempt ${this.#lease.job.attempt}, and is now in the table ${table}: see db.failedJobs`);
  }

  /** Sends a report on the job. If the server refuses it, only the end of the lease remains. */
  async #persist<T>(report: () => Promise<T | Outage>): Promise<T | undefined> {
    try {
      return await this.#outlastOutage(report);
    } catch (error) {
      return this.#leaveToLease(error);
    }
  }

  /** Repeats a step while no server or no store answers. A worker that stops tries for one timeout more, and then gets nothing. */
  async #outlastOutage<T>(step: () => Promise<T | Outage>): Promise<T | undefined> {
    let givesUpAt = Infinity;
    for (;;) {
      if (this.#holder.isStopping) givesUpAt = Math.min(givesUpAt, performance.now() + this.#plan.timeoutMs);
      const result = await step();
      if (!(result instanceof Outage)) return result;
      this.#mayBeFinished = true;
      if (result.dispatcher !== this.#holder.link.dispatcher) continue;
      if (result.dispatcher.closed || performance.now() >= givesUpAt) return this.#leaveToLease(result.error);
      await this.#holder.pause();
    }
  }

  #leaveToLease(error: unknown): undefined {
    warn(`the worker cannot report on ${this.#name}, which may run again after its lease`, error);
  }

  async #ask<T>(action: number, write: (out: Writer) => unknown, read: (reader: Reader) => T): Promise<T | Outage> {
    const { dispatcher } = this.#holder.link;
    const call = new WorkerCall(dispatcher, action, this.#plan.queue, (out) => write(out.blob(this.#lease.receipt)), read);
    try {
      return await dispatcher.submit(call, { timeoutMs: this.#plan.timeoutMs });
    } catch (error) {
      if (isOutage(error) || call.failure?.error.retryable) return new Outage(error, dispatcher);
      throw error;
    }
  }

  get #name(): string {
    return `the job ${this.#lease.job.id} of the queue ${JSON.stringify(this.#plan.queue)}`;
  }
}

/** The result of a step that no server or no store has answered, or whose client was closed. */
class Outage {
  constructor(
    readonly error: unknown,
    readonly dispatcher: Dispatcher,
  ) {}
}

function isOutage(error: unknown): boolean {
  if (error instanceof ServerError) return error.retryable;
  return error instanceof UnavailableError || error instanceof UnknownOutcomeError || error instanceof StoreError;
}

function readFlag(reader: Reader): boolean {
  return reader.flag();
}

/** The type, the message and the stack of an error and of its causes. Its other fields are left out, because they may hold secrets. */
function textOfError(thrown: unknown): string {
  const describe = (error: Error): string => {
    const type = error.name === "Error" ? error.constructor.name : error.name;
    const frames = String(error.stack).match(/^\s+at .*$/gm) ?? [];
    return [`${type}: ${error.message}`, ...frames].join("\n");
  };
  const text = thrown instanceof Error ? causesOf(thrown).map(describe).join("\ncaused by ") : inspect(thrown);
  return text.slice(0, ERROR_CHARS_MAX).toWellFormed();
}
