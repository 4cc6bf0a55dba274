// A worker of a job queue: it leases a job, performs it outside any transaction, and removes it together with the writes of `save`.
//
// The server moves a job to a new key with each lease. So the key of a lease exists only while no other worker has taken the job over,
// and the worker never has to undo anything: a job that it leaves behind is due again after its lease.

import { performance } from "node:perf_hooks";
import { inspect } from "node:util";
import * as check from "../arguments.js";
import { Pause, pause } from "../call.js";
import type { Dispatcher } from "../dispatcher.js";
import {
  AbortError,
  ForbiddenError,
  InvalidArgumentError,
  ProtocolError,
  SeriatimError,
  ServerError,
  UnsupportedError,
  UntrustedError,
  WentBackError,
} from "../errors.js";
import { identify } from "../run.js";
import { warn } from "../warning.js";
import { Action, type Writer } from "../wire.js";
import * as arg from "./arguments.js";
import { type Lease, readLease } from "./records.js";
import { type Runner, refuseGenerator } from "./runner.js";
import type { TableTransaction } from "./transaction.js";
import type { AttemptOptions, Job } from "./types.js";

const DEFAULT_LEASE_MS = 60_000;
const DEFAULT_JOB_ATTEMPTS = 20;
const PAUSE_MS_MIN = 50;
const PAUSE_MS_MAX = 500;
/** The errors of a lease that neither waiting nor a new connection can mend. */
const FINAL_ERRORS = [AbortError, ForbiddenError, InvalidArgumentError, ProtocolError, UnsupportedError, UntrustedError, WentBackError];

/** `serializable`, `lifetimeMs` and `label` apply to the transaction of `save`, and `signal` stops the worker. */
export interface WorkOptions<R = unknown> extends AttemptOptions {
  /** Gets the result of `perform`, in the transaction that removes the job. Its writes take effect once, although it may run again. */
  save?: ((tx: TableTransaction, result: R) => unknown) | undefined;
  /** The time for which no other worker gets a job that this worker has taken. Default: 60 s. */
  leaseMs?: number | undefined;
  /** How often a job is leased before it moves to the table `QUEUE.failed`, or `Infinity`. Default: 20. */
  attempts?: number | undefined;
  /** The worker returns once no job has been due for this long, and with 0 as soon as none is due. Default: never. */
  idleMs?: number | undefined;
}

type Perform<R> = (job: Job) => R | PromiseLike<R>;

/** @internal */
export class Worker<R> {
  readonly #dispatcher: Dispatcher;
  readonly #runner: Runner;
  readonly #queue: string;
  readonly #perform: Perform<R>;
  readonly #save: WorkOptions<R>["save"];
  readonly #leaseMs: number;
  readonly #jobAttempts: number;
  readonly #idleMs: number;
  readonly #leaseOptions: AttemptOptions;
  readonly #saveOptions: AttemptOptions;
  /** What all transactions that finish a job of this worker share. */
  readonly #saveSource: string;
  #idleSince = performance.now();
  /** No lease has succeeded since the last warning of a failed one. */
  #isFailing = false;

  constructor(dispatcher: Dispatcher, runner: Runner, queue: string, perform: Perform<R>, options: WorkOptions<R>) {
    check.options(options);
    const { save, leaseMs = DEFAULT_LEASE_MS, attempts = DEFAULT_JOB_ATTEMPTS, idleMs = Infinity } = options;
    const { serializable, lifetimeMs, label, timeoutMs, signal } = options;
    check.callable("perform", perform);
    if (save !== undefined) check.callable("save", save);
    if (timeoutMs !== undefined) check.positiveWait("timeoutMs", timeoutMs);
    this.#dispatcher = dispatcher;
    this.#runner = runner;
    this.#queue = arg.name("queue", queue);
    this.#perform = perform;
    this.#save = save;
    this.#leaseMs = arg.positiveDuration("leaseMs", leaseMs);
    this.#jobAttempts = arg.count("attempts", attempts, 1);
    this.#idleMs = idleMs === Infinity ? idleMs : check.duration("idleMs", idleMs);
    // The worker as a whole is checked for nesting, so its transactions need no check of their own.
    this.#leaseOptions = { timeoutMs, signal, independent: true };
    this.#saveOptions = { ...this.#leaseOptions, serializable, lifetimeMs, label };
    this.#saveSource = save === undefined ? `finish ${queue}` : identify(save);
    // Without this check, a wrong option would show only after a job was performed, and would use up the attempts of every job.
    runner.beginOf(this.#saveSource, this.#saveOptions);
    runner.refuseNesting("work", "start the worker outside the function", options);
  }

  /** Resolves once the worker has been idle for long enough. A close rejects it at once, because no running job can be saved then. */
  async run(): Promise<void> {
    const untilClose = new Pause(this.#dispatcher);
    this.#dispatcher.watch(untilClose, Infinity, undefined);
    try {
      await Promise.race([this.#loop(), untilClose.promise]);
    } finally {
      untilClose.succeed(undefined);
    }
  }

  async #loop(): Promise<void> {
    for (let pauseMs = await this.#round(); pauseMs !== undefined; pauseMs = await this.#round()) {
      if (pauseMs > 0) await pause(this.#dispatcher, pauseMs, this.#leaseOptions.signal);
    }
  }

  /** One lease and its job. Returns the pause before the next round, or nothing at the end. */
  async #round(): Promise<number | undefined> {
    let lease: Lease | undefined;
    try {
      lease = await this.#lease();
    } catch (error) {
      if (this.#dispatcher.closed || isFinal(error)) throw error;
      if (!this.#isFailing) warn(`the worker of the queue ${JSON.stringify(this.#queue)} cannot lease a job, and keeps trying`, error);
      this.#isFailing = true;
      return randomPauseMs();
    }
    this.#isFailing = false;
    if (lease === undefined) {
      const leftMs = this.#idleSince + this.#idleMs - performance.now();
      return leftMs > 0 ? Math.min(leftMs, randomPauseMs()) : undefined;
    }
    if (lease.isGivenUp) {
      const table = JSON.stringify(`${this.#queue}.failed`);
      warn(`${this.#describe(lease)} is given up after attempt ${lease.job.attempt}, and is now in the table ${table}`);
    } else await this.#process(lease);
    this.#idleSince = performance.now();
    return 0;
  }

  #lease(): Promise<Lease | undefined> {
    const attemptsMax = this.#jobAttempts === Infinity ? 0 : this.#jobAttempts;
    const write = (out: Writer) => out.u8(Action.lease).text(this.#queue).varint(this.#leaseMs).varint(attemptsMax);
    return this.#runner.write(`lease ${this.#queue}`, "", this.#leaseOptions, (attempt) => {
      attempt.hasServerWrites = true;
      return attempt.request(0, write, readLease, true);
    });
  }

  async #process(lease: Lease): Promise<void> {
    const perform = this.#perform;
    let result: R;
    try {
      result = refuseGenerator(await perform(lease.job));
    } catch (error) {
      return this.#reportFailure(lease, "perform", error);
    }
    try {
      if (await this.#finish(lease, result)) return;
      warn(`${this.#describe(lease)} was taken over by another worker after its lease, so this result is dropped: raise leaseMs`);
    } catch (error) {
      const isClosed = this.#dispatcher.closed && error instanceof SeriatimError;
      const isCancelled = this.#saveOptions.signal?.aborted && error instanceof AbortError;
      if (isClosed || isCancelled) throw error;
      this.#reportFailure(lease, "the transaction that removes it", error);
    }
  }

  /** Removes the job, and saves its result. Returns false if another worker has taken the job over. */
  async #finish({ key }: Lease, result: R): Promise<boolean> {
    const save = this.#save;
    const work = async (tx: TableTransaction): Promise<boolean> => {
      if ((await tx.getBytes(this.#queue, key)) === undefined) return false;
      tx.delete(this.#queue, key);
      refuseGenerator(await save?.(tx, result));
      return true;
    };
    return (await this.#runner.run(work, this.#saveOptions, false, this.run, this.#saveSource)).result;
  }

  #reportFailure(lease: Lease, where: string, error: unknown): void {
    const problem = `attempt ${lease.job.attempt} of ${this.#describe(lease)} has failed in ${where}`;
    // A program may throw any value, and `warn` shows only the message of an `Error`.
    warn(error instanceof Error ? problem : `${problem}: ${inspect(error)}`, error);
  }

  #describe({ job }: Lease): string {
    return `the job ${job.id} of the queue ${JSON.stringify(this.#queue)}`;
  }
}

function isFinal(error: unknown): boolean {
  return error instanceof ServerError ? !error.retryable : FINAL_ERRORS.some((type) => error instanceof type);
}

/** The pause is random, so that idle workers do not all ask at the same moment. */
function randomPauseMs(): number {
  return PAUSE_MS_MIN + Math.random() * (PAUSE_MS_MAX - PAUSE_MS_MIN);
}
