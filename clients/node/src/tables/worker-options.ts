// The arguments of `db.work`.

import * as check from "../arguments.js";
import { InvalidArgumentError } from "../errors.js";
import { identify } from "../run.js";
import * as arg from "./arguments.js";
import type { TableTransaction } from "./transaction.js";
import type { AttemptOptions, RunningJob } from "./types.js";
import type { Policy } from "./worker-calls.js";

const DEFAULT_LEASE_MS = 60_000;
const DEFAULT_JOB_ATTEMPTS = 20;
const DEFAULT_TIME_LIMIT_MS = 3_600_000;
/** Each free place has a Take waiting at the server. */
const CONCURRENCY_MAX = 10_000;

/** `serializable`, `lifetimeMs` and `label` apply to the transaction of `save`. `signal` stops the worker, and aborts `job.signal`. */
export interface WorkOptions<R = unknown> extends AttemptOptions {
  /** Gets the result of `perform`, in the transaction that removes the job. Its writes take effect once, although it may run again. */
  save?: ((tx: TableTransaction, result: R) => unknown) | undefined;
  /** How many jobs run at a time. Default: 1. At most 10 000. */
  concurrency?: number | undefined;
  /**
   * The longest time of one `perform`, or `Infinity`. Then the attempt has failed: the worker aborts `job.signal`, and goes on without
   * the result. Default: one hour, or `leaseMs` if that is longer.
   */
  timeLimitMs?: number | undefined;
  /** The pause after a job's first failure. It doubles with each further failure. Default: 1 s, or `leaseMs` if that is shorter. */
  retryPauseMs?: number | undefined;
  /** How long a dead worker keeps a job. A live worker renews its leases, unless its event loop is blocked. Default: 60 s. */
  leaseMs?: number | undefined;
  /** How often a job is attempted before it moves to the table `QUEUE.failed`, or `Infinity`. Default: 20. */
  attempts?: number | undefined;
  /** The worker returns once no job has been due or running for this long, and with 0 as soon as none is. Default: never. */
  idleMs?: number | undefined;
}

export type Perform<R> = (job: RunningJob) => R | PromiseLike<R>;

/**
 * The checked arguments.
 * @internal
 */
export interface Plan<R> {
  readonly queue: string;
  readonly perform: Perform<R>;
  readonly save: WorkOptions<R>["save"];
  readonly policy: Policy;
  readonly concurrency: number;
  readonly timeLimitMs: number;
  readonly idleMs: number;
  /** The time for each request. */
  readonly timeoutMs: number;
  readonly signal: AbortSignal | undefined;
  readonly saveOptions: AttemptOptions;
  /** What all transactions that save a job of this worker share. */
  readonly saveSource: string;
}

/** @internal */
export function planOf<R>(queue: string, perform: Perform<R>, options: WorkOptions<R>, clientTimeoutMs: number): Plan<R> {
  check.options(options);
  const { save, concurrency = 1, leaseMs = DEFAULT_LEASE_MS, attempts = DEFAULT_JOB_ATTEMPTS, idleMs = Infinity } = options;
  const { timeLimitMs, retryPauseMs, serializable, lifetimeMs, label, timeoutMs = clientTimeoutMs, signal } = options;
  check.callable("perform", perform);
  if (save !== undefined) check.callable("save", save);
  else if (serializable !== undefined || lifetimeMs !== undefined || label !== undefined) {
    throw new InvalidArgumentError(
      "serializable, lifetimeMs and label apply only to the transaction of save: pass save, or leave them out",
    );
  }
  const policy = {
    leaseMs: arg.positiveDuration("leaseMs", leaseMs),
    attempts: attempts === Infinity ? 0 : arg.count("attempts", attempts, 1),
    retryPauseMs: retryPauseMs === undefined ? 0 : arg.positiveDuration("retryPauseMs", retryPauseMs),
  };
  return {
    queue: arg.name("queue", queue),
    perform,
    save,
    policy,
    concurrency: check.integer("concurrency", concurrency, CONCURRENCY_MAX, 1),
    timeLimitMs: timeLimitMs === undefined ? Math.max(DEFAULT_TIME_LIMIT_MS, leaseMs) : check.positiveWait("timeLimitMs", timeLimitMs),
    idleMs: idleMs === Infinity ? idleMs : check.duration("idleMs", idleMs),
    timeoutMs: check.positiveWait("timeoutMs", timeoutMs),
    signal,
    // The worker as a whole is checked for nesting. A save has no signal, because it must outlast the worker's stop.
    saveOptions: { serializable, lifetimeMs, label, timeoutMs, independent: true },
    saveSource: save === undefined ? "" : identify(save),
  };
}
