// One call of `db.work`: it takes jobs for its free places, and ends when it is idle or told to stop. `HeldJob` handles each job.

import { performance } from "node:perf_hooks";
import { clearInterval, clearTimeout, setInterval, setTimeout } from "node:timers";
import {
  AbortError,
  ForbiddenError,
  InvalidArgumentError,
  ProtocolError,
  ServerError,
  UnsupportedError,
  UntrustedError,
  WentBackError,
} from "../errors.js";
import { warn } from "../warning.js";
import { WAIT_MS_MAX } from "./calls.js";
import { HeldJob, type Holder, type Link, TIMER_MS_MAX } from "./held-job.js";
import { type Lease, leaveCall, randomNumber, TakeCall, type Taker } from "./worker-calls.js";
import type { Plan } from "./worker-options.js";

const PAUSE_MS_MIN = 50;
const PAUSE_MS_MAX = 500;
/** The errors of a Take that neither waiting nor a new connection can mend. */
const FINAL_ERRORS = [ForbiddenError, InvalidArgumentError, ProtocolError, UnsupportedError, UntrustedError, WentBackError];

export class Worker<R> implements Holder {
  readonly #client: Link;
  readonly #plan: Plan<R>;
  #taker: Taker;
  readonly #takes = new Set<TakeCall>();
  readonly #jobs = new Set<HeldJob<R>>();
  /** The loops that each take and run one job at a time. */
  #places = 0;
  /** Those loops, and whatever else has to end before the worker does. */
  #tasks = 0;
  /** The ends of the pauses in progress. */
  readonly #wakers = new Set<() => void>();
  #idleSince = performance.now();
  /** No Take has succeeded since the last warning of a failed one. */
  #isFailing = false;
  #isStopping = false;
  /** What `run` rejects with. */
  #error: unknown;
  /** Makes a link for the jobs that outlast the client's close. */
  #reopen: (() => Link) | undefined;
  #reopened: Link | undefined;
  #graceTimer: NodeJS.Timeout | undefined;
  #endRun = (): void => {};

  constructor(client: Link, plan: Plan<R>) {
    this.#client = client;
    this.#plan = plan;
    this.#taker = this.#newTaker();
  }

  get link(): Link {
    this.#reopened ??= this.#reopen?.();
    return this.#reopened ?? this.#client;
  }

  get isStopping(): boolean {
    return this.#isStopping;
  }

  /** Settles once the worker has ended. */
  async run(): Promise<void> {
    const { signal } = this.#plan;
    // A pending call keeps the process alive, even if its jobs wait for nothing that does.
    const keepAlive = setInterval(() => {}, TIMER_MS_MAX);
    const stopListening = signal && onAbort(signal, () => this.#cancel(new AbortError(signal.reason)));
    await new Promise<void>((resolve) => {
      this.#endRun = resolve;
      this.#addPlace();
    });
    clearInterval(keepAlive);
    clearTimeout(this.#graceTimer);
    stopListening?.();
    if (this.#error !== undefined) throw this.#error;
  }

  /** Takes no further job. */
  stop(): void {
    this.#isStopping = true;
    this.#leave();
    for (const wake of this.#wakers) wake();
  }

  /**
   * Stops the worker, just before its client closes. Returns whether a reply with a job may still arrive.
   * @param reopen Absent if the database ends with the client, so that nothing is worth saving.
   */
  close(reopen: (() => Link) | undefined): boolean {
    const waiting = [...this.#takes].find((take) => take.connection !== undefined);
    // A closing client drops the calls that it has not sent yet.
    if (waiting?.connection !== undefined) leaveCall(this.#client.dispatcher, waiting.taker).send(waiting.connection);
    this.#reopen = reopen;
    this.#cancel(new AbortError(new Error("the client is closed")));
    // A program may end its `perform` only after `work` has resolved. That result is then saved in the background.
    this.#graceTimer = setTimeout(this.#endRun, reopen === undefined ? 0 : Math.min(this.#plan.timeoutMs, TIMER_MS_MAX));
    return waiting !== undefined;
  }

  pause(): Promise<void> {
    return new Promise((resolve) => {
      const wake = (): void => {
        clearTimeout(timer);
        this.#wakers.delete(wake);
        resolve();
      };
      // The time is random, so that the workers of a queue do not all return to a server at the same moment.
      const timer = setTimeout(wake, PAUSE_MS_MIN + Math.random() * (PAUSE_MS_MAX - PAUSE_MS_MIN));
      this.#wakers.add(wake);
    });
  }

  #cancel(error: AbortError): void {
    this.#error ??= error;
    this.stop();
    for (const job of this.#jobs) job.cancel(error);
  }

  #newTaker(): Taker {
    const { queue, policy } = this.#plan;
    return { queue, policy, number: randomNumber(), release: (lease) => void this.#track(this.#release(lease)) };
  }

  /** Ends the waiting Takes. The server then refuses their number for a while, so later Takes get another. */
  #leave(): void {
    const { dispatcher } = this.#client;
    const { timeoutMs } = this.#plan;
    const waiting = [...this.#takes].filter((take) => !take.isWithdrawn);
    for (const take of waiting) take.withdraw(timeoutMs);
    if (waiting.every((take) => take.done)) return;
    const leave = leaveCall(dispatcher, this.#taker);
    void dispatcher.submit(leave, { timeoutMs });
    // Once the Takes have ended, the Leave must not keep the process alive.
    void Promise.allSettled(waiting.map((take) => take.promise)).then(() => leave.succeed());
    this.#taker = this.#newTaker();
  }

  #addPlace(): void {
    this.#places++;
    void this.#track(this.#fillPlace());
  }

  async #track(task: Promise<void>): Promise<void> {
    this.#tasks++;
    try {
      await task;
    } catch (error) {
      this.#error ??= error;
      this.stop();
    }
    if (--this.#tasks > 0) return;
    void this.#reopened?.dispatcher.close();
    this.#reopened = undefined;
    this.#endRun();
  }

  /** Takes and runs one job after another. The worker starts with one place, and adds the others when it gets a job. */
  async #fillPlace(): Promise<void> {
    while (!this.#isStopping) {
      const wasAlone = this.#places === 1;
      let lease: Lease | undefined;
      try {
        lease = await this.#take();
      } catch (error) {
        await this.#takeFailed(error);
        continue;
      }
      if (lease !== undefined) await (this.#isStopping ? this.#release(lease) : this.#runJob(lease));
      else if (this.#isIdle() && (wasAlone || this.#places > 1)) break;
    }
    // Only a Take without others beside it proves that no job is due. So an idle worker gives up its places, and the last asks again.
    this.#places--;
    this.#leave();
  }

  async #take(): Promise<Lease | undefined> {
    const { dispatcher } = this.#client;
    const now = performance.now();
    const waitMs = Math.max(0, Math.min(WAIT_MS_MAX, this.#idleAt - now));
    const take = new TakeCall(dispatcher, this.#taker, now + waitMs);
    this.#takes.add(take);
    try {
      const lease = await dispatcher.submit(take, { timeoutMs: waitMs + this.#plan.timeoutMs });
      this.#isFailing = false;
      return lease;
    } finally {
      this.#takes.delete(take);
    }
  }

  async #takeFailed(error: unknown): Promise<void> {
    const { dispatcher } = this.#client;
    // A closing connection waits briefly for its replies, and their jobs have to be released.
    if (dispatcher.closed) await dispatcher.close();
    if (this.#isStopping) return;
    if (dispatcher.closed || isFinal(error)) throw error;
    if (!this.#isFailing) warn(`the worker of the queue ${JSON.stringify(this.#plan.queue)} cannot take a job, and keeps trying`, error);
    this.#isFailing = true;
    await this.pause();
  }

  get #idleAt(): number {
    return this.#jobs.size > 0 ? Infinity : this.#idleSince + this.#plan.idleMs;
  }

  #isIdle(): boolean {
    return performance.now() >= this.#idleAt;
  }

  async #runJob(lease: Lease): Promise<void> {
    const job = new HeldJob(this, this.#plan, lease);
    this.#jobs.add(job);
    while (this.#places < this.#plan.concurrency) this.#addPlace();
    await job.run();
    this.#jobs.delete(job);
    this.#idleSince = performance.now();
  }

  #release(lease: Lease): Promise<void> {
    return new HeldJob(this, this.#plan, lease).release();
  }
}

function isFinal(error: unknown): boolean {
  return error instanceof ServerError ? !error.retryable : FINAL_ERRORS.some((type) => error instanceof type);
}

/** The workers that each signal stops. They share one listener, because Node warns of a leak when a signal has more than ten. */
const listeners = new WeakMap<AbortSignal, Set<() => void>>();

/** Calls the listener when the signal is aborted, or at once if it is. Returns a function that removes the listener. */
function onAbort(signal: AbortSignal, listener: () => void): () => void {
  if (signal.aborted) listener();
  const shared = listeners.get(signal) ?? new Set();
  if (!listeners.has(signal)) {
    listeners.set(signal, shared);
    signal.addEventListener("abort", () => {
      for (const each of shared) each();
    });
  }
  shared.add(listener);
  return () => shared.delete(listener);
}
