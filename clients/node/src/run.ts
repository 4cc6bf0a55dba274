// The retrying loop of `client.run` and `chain.run`, and its choice of a queue and a priority for each attempt.

import * as check from "./arguments.js";
import { backoff } from "./backoff.js";
import type { Priority, Terms } from "./begin.js";
import { pause } from "./call.js";
import type { ChangeSet } from "./changes.js";
import type { Dispatcher } from "./dispatcher.js";
import { AbortError, ConflictError, SeriatimError, ServerError, UnavailableError } from "./errors.js";
import type { Transaction } from "./transaction.js";
import type { RetryOptions } from "./types.js";

const DEFAULT_RETRIES = 10;
/** Consecutive commits of one key after which the next transaction is expected to change it too. */
const COMMITS_MIN = 2;
export const FUNCTIONS_MAX = 1024;
const RESERVED_MAX = 4096;
/** Failed attempts before one may reserve. */
const FAILURES_MIN = 3;
const STILL_QUEUED = 16;
/** Drivers have their own errors for a timeout or a lost connection, so names, codes and messages count. */
const CUT_OFF = /AbortError|timeout|timed ?out|deadline|ECONNRESET|ECONNABORTED|EPIPE/i;

export type Work<T> = (tx: Transaction) => T | PromiseLike<T>;
export type Begin = (terms: Terms, options: RetryOptions) => Transaction | Promise<Transaction>;

export class Runner {
  readonly #dispatcher: Dispatcher;
  /** For each function, the change ID of its last conflict and the commits since, for as long as each of them changes that ID. */
  readonly #hot = new Map<string, { id: bigint; commits: number }>();

  constructor(dispatcher: Dispatcher) {
    this.#dispatcher = dispatcher;
  }

  async run<T>(begin: Begin, terms: Terms, work: Work<T>, options: RetryOptions): Promise<T> {
    check.callable("work", work);
    const { retries = DEFAULT_RETRIES } = options;
    if (retries !== Infinity) check.integer("retries", retries, Number.MAX_SAFE_INTEGER);
    const hot = this.#hot.size > 0 ? this.#hot.get(identify(work)) : undefined;
    let queue = hot !== undefined && hot.commits >= COMMITS_MIN ? hot.id : undefined;
    let priority: Priority | undefined;
    let begunAt = 0;
    /** The IDs of all its conflicts. They are reserved first, in case the change set is too large. */
    let allLost: Set<bigint> | undefined;
    for (let attempt = 0; ; attempt++) {
      queue = terms.queue ?? queue;
      let tx: Transaction | undefined;
      let returned: { result: T } | undefined;
      try {
        if (queue === undefined) tx = await begin(terms, options);
        else {
          priority ??= unreserved(performance.now(), false);
          tx = await beginInQueue(begin, { ...terms, queue, priority }, options);
          begunAt = performance.now();
        }
        returned = { result: await tx.callFunction(work) };
        tx.functionEnded(false);
        await tx.finish(options);
        if (tx.outcome !== "committed") {
          await tx.closeWithin(options);
          if (tx.staleReads !== undefined) throw tx.staleReads;
        } else if (this.#hot.size > 0) this.#succeeded(work, tx);
        return returned.result;
      } catch (thrown) {
        tx?.functionEnded(true);
        if (causesOf(thrown).some(cutsOff) || options.signal?.aborted) tx?.noteCutOff();
        await tx?.closeWithin(options);
        const error = thrown instanceof SeriatimError || options.signal?.aborted ? thrown : (tx?.staleReads ?? thrown);
        if (returned !== undefined && error instanceof AbortError) {
          // Closing has asked the server what became of the cancelled commit.
          if (tx?.outcome === "committed") return returned.result;
          if (tx?.outcome === "not-committed" && error.outcome === "unknown") throw new AbortError(error.cause);
        }
        const reasons = causesOf(error).filter((each) => each instanceof SeriatimError);
        // After an UnavailableError the client has already retried until the deadline.
        const retryable = reasons.length > 0 && reasons.every((each) => each.retryable && !(each instanceof UnavailableError));
        const lost = reasons.find((each) => each instanceof ConflictError)?.changeId;
        if (lost !== undefined) this.#conflicted(work, lost);
        if (!retryable || attempt >= retries || (tx !== undefined && tx.outcome !== "not-committed")) throw tx?.report(error) ?? error;
        if (lost !== undefined) allLost = new Set(allLost).add(lost);
        const mayReserve = attempt + 1 >= FAILURES_MIN && queue !== undefined && priority?.reserved.length === 0;
        if (lost !== undefined && tx !== undefined) {
          const changes = tx.changeSet();
          const isReader = (terms.queue ?? lost) === lost && changes.onlyReads(lost);
          priority = unreserved(priority?.since ?? performance.now(), isReader);
          // The queue did not help: the winner is outside it, or the lease was too short.
          if (mayReserve) priority = reserving(priority, allLost ?? [], changes, performance.now() - begunAt);
        } else priority &&= unreserved(priority.since, false);
        const joinsQueue = queue === undefined && lost !== undefined;
        if (!joinsQueue) await pause(this.#dispatcher, backoff(attempt), options.signal);
        queue = lost;
      }
    }
  }

  #succeeded(work: Work<unknown>, tx: Transaction): void {
    const name = identify(work);
    const hot = this.#hot.get(name);
    if (hot === undefined) return;
    if (tx.changeSet().contendsFor(hot.id)) hot.commits++;
    else this.#hot.delete(name);
  }

  #conflicted(work: Work<unknown>, id: bigint): void {
    const name = identify(work);
    if (this.#hot.get(name)?.id === id) return;
    if (this.#hot.size >= FUNCTIONS_MAX) this.#hot.clear(); // Functions that are still hot return with their next conflict.
    this.#hot.set(name, { id, commits: 0 });
  }
}

function unreserved(since: number, isReader: boolean): Priority {
  return { since, leaseMs: 0, reserved: [], reservedReads: 0, isReader };
}

/** Reserves the IDs of these conflicts, and as many other IDs of the failed attempt as fit. */
function reserving(priority: Priority, lost: Iterable<bigint>, { writes, reads, marks }: ChangeSet, tookMs: number): Priority {
  const checked = [...lost, ...writes.keys(), ...reads.keys()].slice(0, RESERVED_MAX);
  const isChanged = (id: bigint): boolean => writes.has(id) || marks.has(id);
  const onlyRead = checked.filter((id) => !isChanged(id));
  return { ...priority, leaseMs: 2 * tookMs, reserved: [...checked.filter(isChanged), ...onlyRead], reservedReads: onlyRead.length };
}

/** Asks again for as long as the server says that the attempt is still queued. */
async function beginInQueue(begin: Begin, terms: Terms, options: RetryOptions): Promise<Transaction> {
  for (;;) {
    try {
      return await begin(terms, options);
    } catch (error) {
      if (!(error instanceof ServerError && error.code === STILL_QUEUED)) throw error;
    }
  }
}

/** The error and all that it wraps. The causes of the client's own errors are left out: they concern the sequencer. */
export function causesOf(thrown: unknown): Error[] {
  const errors = new Set([thrown]);
  for (const error of errors) {
    if (!(error instanceof Error) || error instanceof SeriatimError) continue;
    errors.add(error.cause);
    if (error instanceof AggregateError) for (const each of error.errors) errors.add(each);
    if (isSuppressed(error)) errors.add(error.suppressed).add(error.error);
  }
  return [...errors].filter((error) => error instanceof Error);
}

/** Whether `using` has thrown it, as a disposal failed after its block had failed. A compiler's stand-in has only the same name. */
function isSuppressed(error: Error): error is SuppressedError {
  return error.name === "SuppressedError";
}

/** Whether it may have ended the wait for a store, and left the write under way. */
function cutsOff(error: Error): boolean {
  return !(error instanceof SeriatimError) && CUT_OFF.test(`${error.name} ${"code" in error ? String(error.code) : ""} ${error.message}`);
}

/** What all closures of one function share: its source text. A wrong guess only costs a wait in a queue. */
export function identify(work: (...args: never[]) => unknown): string {
  return Function.prototype.toString.call(work);
}
