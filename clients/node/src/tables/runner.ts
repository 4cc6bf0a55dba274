// Runs transactions for a database handle: the retrying loop, the call of the program's function, and the report of each attempt.

import { performance } from "node:perf_hooks";
import { isGeneratorObject } from "node:util/types";
import * as check from "../arguments.js";
import { Pause, pause } from "../call.js";
import type { Dispatcher } from "../dispatcher.js";
import { InvalidArgumentError, type SeriatimError, UnavailableError, withOutcome } from "../errors.js";
import { causesOf, FUNCTIONS_MAX, identify } from "../run.js";
import type { CallOptions } from "../types.js";
import { warn } from "../warning.js";
import * as arg from "./arguments.js";
import { Attempt, SERIALIZABLE } from "./attempt.js";
import { type Claim, claimOfRun } from "./claim.js";
import { type Bounds, DEFAULT_ATTEMPTS, Limits, type Setback } from "./limits.js";
import { Scope } from "./nesting.js";
import type { Begin } from "./records.js";
import { Spares } from "./spares.js";
import { TableTransaction } from "./transaction.js";
import type { AttemptReport, Done, ManageOptions, TableConnectOptions, TableReadOptions, TableRunOptions } from "./types.js";

export type Work<T> = (tx: TableTransaction) => T | PromiseLike<T>;

/** Reports the end of an attempt to `onAttempt`. `error` counts only if the attempt has failed. */
export type Trace = (attempt: Attempt, error: unknown, willRetry: boolean) => void;

export class Runner {
  readonly spares: Spares;
  readonly #dispatcher: Dispatcher;
  readonly #label: string;
  readonly #onAttempt: TableConnectOptions["onAttempt"];
  /** The ID of the database. It is absent if the client does not detect nesting. */
  readonly #database: string | undefined;
  /** For each function, the number under which the server remembers its hot key. */
  readonly #sites = new Map<string, number>();
  #runs = 0;

  constructor(dispatcher: Dispatcher, { label = "", onAttempt, detectNesting = true }: TableConnectOptions) {
    this.#dispatcher = dispatcher;
    this.#label = check.label(label);
    this.#onAttempt = onAttempt;
    this.#database = detectNesting ? dispatcher.session.databaseId : undefined;
    this.spares = new Spares(dispatcher);
  }

  /**
   * Runs the program's function. The result has a position only `withPosition`, because that takes an extended request.
   * @param source As for `beginOf`, if `work` only wraps the program's function.
   */
  run<T>(work: Work<T>, options: TableRunOptions, withPosition: boolean, source?: string): Promise<Done<T>> {
    check.callable("work", work);
    const begin = this.beginOf(source ?? identify(work), options);
    const claim = claimOfRun(options);
    return this.#retry(begin, this.boundsOf(begin, options), options, true, async (attempt, number) => {
      if (claim !== undefined) attempt.claim(claim);
      let result: T;
      try {
        result = await this.callFunction(attempt, work);
        await attempt.commit(number === 1 ? this.spares : undefined, withPosition);
      } catch (error) {
        if (claim !== undefined) await attempt.checkClaim(error);
        throw error;
      }
      attempt.close();
      return { result, position: attempt.position, pointer: attempt.pointer || undefined, attempts: number };
    });
  }

  /**
   * Runs a write of the database handle, which has no function of the program.
   * @param stored The result to store with the idempotency key.
   */
  write<T>(
    call: string,
    options: ManageOptions,
    claim: Claim | undefined,
    write: (attempt: Attempt) => T | Promise<T>,
    stored = "",
  ): Promise<T> {
    const begin = this.beginOf(call, options);
    return this.#retry(begin, this.boundsOf(begin, options), options, true, async (attempt, number) => {
      if (claim !== undefined) attempt.claim(claim, stored);
      const result = await write(attempt);
      await attempt.commit(number === 1 ? this.spares : undefined, false);
      attempt.close();
      return result;
    });
  }

  /** Repeats a read that needs no function, or the begin of a snapshot. `read` closes the attempt that succeeds. */
  read<T>(begin: Begin, options: TableReadOptions, read: (attempt: Attempt) => Promise<T>): Promise<T> {
    const bounds = { deadlineMs: Infinity, timeoutMs: options.timeoutMs ?? this.#dispatcher.timeoutMs, lifetimeMs: begin.lifetimeMs };
    return this.#retry(begin, bounds, options, false, read);
  }

  /**
   * Checks the options, and numbers a new run.
   * @param source What all runs of the same function share.
   */
  beginOf(source: string, options: TableRunOptions): Begin {
    const lifetimeMs = arg.lifetimeOf(options);
    const { serializable = true, label = "" } = options;
    const flags = check.flag("serializable", serializable) ? SERIALIZABLE : 0;
    return { flags, lifetimeMs, run: this.nextRun(), site: this.#siteOf(source), label: check.label(label) };
  }

  nextRun(): number {
    return ++this.#runs;
  }

  boundsOf({ lifetimeMs }: Begin, options: TableRunOptions): Bounds {
    const { attempts = DEFAULT_ATTEMPTS, deadlineMs = Infinity, timeoutMs = this.#dispatcher.timeoutMs } = options;
    return { attempts: arg.count("attempts", attempts, 1), deadlineMs: check.wait("deadlineMs", deadlineMs), timeoutMs, lifetimeMs };
  }

  /**
   * Refuses a call of the database handle inside the function of a transaction. What the call reads would cause no conflict, and what
   * it writes would stay if the transaction fails.
   */
  refuseNesting(call: string, instead: string, options: TableReadOptions): void {
    check.options(options);
    if (check.flag("independent", options.independent) || this.#database === undefined || !Scope.isInside(this.#database)) return;
    const problem = `db.${call} is called inside the function of a transaction, and would not be part of that transaction`;
    throw new InvalidArgumentError(`${problem}: ${instead}, or pass { independent: true } if that is intended`);
  }

  /** The scope for one call of the program's function. */
  newScope(): Scope {
    return new Scope(this.#database);
  }

  /** Calls the program's function, and notes how long the function takes. */
  async callFunction<T>(attempt: Attempt, work: Work<T>, scope = this.newScope()): Promise<T> {
    const startedAt = performance.now();
    const tx = new TableTransaction(attempt);
    try {
      const returned = scope.call(() => work(tx));
      return refuseGenerator(await (attempt.endsAt === Infinity ? returned : this.#beforeDeadline(attempt, returned)));
    } finally {
      scope.end();
      attempt.functionMs = performance.now() - startedAt;
    }
  }

  /** Notes the start of an attempt, if the program wants reports. */
  trace(begin: Begin, number: number): Trace | undefined {
    if (this.#onAttempt === undefined) return undefined;
    const startTime = new Date();
    const startedAt = performance.now();
    return ({ pointer, committed }, error, willRetry) => {
      const label = begin.label || this.#label;
      const durationMs = performance.now() - startedAt;
      void this.#report({ label, attempt: number, pointer: pointer || undefined, startTime, durationMs, error, committed, willRetry });
    };
  }

  /** Closes the attempts that fail. */
  async #retry<T>(
    begin: Begin,
    bounds: Bounds,
    options: CallOptions,
    isTraced: boolean,
    work: (attempt: Attempt, number: number) => Promise<T>,
  ): Promise<T> {
    const dispatcher = this.#dispatcher;
    const limits = new Limits(bounds);
    if (bounds.deadlineMs <= 0) throw limits.deadlineError();
    for (let number = 1, pauseMs = 0; ; number++) {
      // A pause also fails with the error for a cancellation or a closed client.
      if (pauseMs > 0 || options.signal?.aborted || dispatcher.closed) await pause(dispatcher, pauseMs, options.signal);
      const { lifetimeMs, endsAt } = limits;
      const attempt = new Attempt(dispatcher, lifetimeMs === begin.lifetimeMs ? begin : { ...begin, lifetimeMs }, options, 0n, endsAt);
      const trace = isTraced ? this.trace(begin, number) : undefined;
      try {
        const result = await work(attempt, number);
        trace?.(attempt, undefined, false);
        return result;
      } catch (thrown) {
        const setback = closeAfter(attempt, thrown);
        const verdict = setback && limits.judge(setback);
        trace?.(attempt, thrown, typeof verdict === "number");
        if (typeof verdict !== "number") throw finalError(attempt, thrown, verdict);
        pauseMs = verdict;
      }
    }
  }

  /** A function cannot be stopped. It is left behind at the deadline, and all its further calls of the transaction fail. */
  async #beforeDeadline<T>(attempt: Attempt, returned: Promise<T>): Promise<T> {
    const timer = new Pause(this.#dispatcher);
    this.#dispatcher.watch(timer, attempt.endsAt - performance.now(), undefined);
    try {
      const isLate = await Promise.race([returned.then(() => false), timer.promise.then(() => true)]);
      if (isLate) throw attempt.abandon(new UnavailableError("the function was still running at the deadline"));
      return await returned;
    } finally {
      timer.succeed(undefined);
    }
  }

  async #report(report: AttemptReport): Promise<void> {
    try {
      await this.#onAttempt?.(report);
    } catch (error) {
      warn("the onAttempt callback has failed, which does not affect the transaction", error);
    }
  }

  #siteOf(source: string): number {
    const site = this.#sites.get(source);
    if (site !== undefined) return site;
    if (this.#sites.size >= FUNCTIONS_MAX) this.#sites.clear();
    this.#sites.set(source, this.#runs);
    return this.#runs;
  }
}

export function refuseGenerator<T>(result: T): T {
  if (typeof result !== "object" || !isGeneratorObject(result)) return result;
  throw new InvalidArgumentError("work returned a generator, which would run after the transaction: pass an async function");
}

/** Closes an attempt that has ended with `thrown`. Returns nothing unless that is, or wraps, the error of the attempt's own request. */
export function closeAfter(attempt: Attempt, thrown: unknown): Setback | undefined {
  const { error, failure, functionMs } = attempt;
  attempt.close();
  return error !== undefined && causesOf(thrown).includes(error) ? { error, failure, functionMs } : undefined;
}

/**
 * The error for the caller after the last attempt. An error of the program stays as it is, also if it wraps that of a request.
 * @param verdict From `Limits.judge`, if the attempt has failed through its own request.
 */
export function finalError(attempt: Attempt, thrown: unknown, verdict: SeriatimError | undefined): unknown {
  if (verdict === undefined) return withOutcome(thrown, "not-committed", attempt.pointer);
  if (thrown === attempt.error) return verdict;
  if (verdict.limit !== undefined) Object.assign(attempt.error as SeriatimError, { limit: verdict.limit });
  return thrown;
}
