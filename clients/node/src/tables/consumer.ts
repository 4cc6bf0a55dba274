// A consumer that acts exactly once on each commit of the feed.
//
// The server moves the consumer's stored position in the very transaction that gets the effects, so both commit or neither does. The
// client therefore keeps no position. Whatever became of a transaction, the next Consume returns the commits that still lack effects.

import { performance } from "node:perf_hooks";
import * as check from "../arguments.js";
import { pause } from "../call.js";
import type { Dispatcher } from "../dispatcher.js";
import { AbortError, InvalidArgumentError, LostError, type SeriatimError, TableConflictError, UnknownOutcomeError } from "../errors.js";
import { identify } from "../run.js";
import type { CallOptions } from "../types.js";
import { warn } from "../warning.js";
import type { Reader, Writer } from "../wire.js";
import * as arg from "./arguments.js";
import { Attempt } from "./attempt.js";
import { abort, Follow, FollowCall, WAIT_MS_MAX } from "./calls.js";
import { EVERYTHING, type Filter, FollowFlag, filterOf } from "./filter.js";
import { type Bounds, isTimeout, Limits, pauseAfter, type Setback } from "./limits.js";
import { Scope } from "./nesting.js";
import { type Begin, readAll, readExtendedCommit, writeBegin } from "./records.js";
import { closeAfter, finalError, type Runner, refuseGenerator } from "./runner.js";
import type { TableTransaction } from "./transaction.js";
import type { ConsumeOptions, TableCommit } from "./types.js";

const DEFAULT_BATCH = 128;
const REBUILT_TABLES_MAX = 256;
/** A program cannot write to such a table, so a conflict there is over the consumer's stored position. */
const RESERVED_PREFIX = "seriatim.";
/** The cursor with which a client says that it knows pieces and tickets, and has no ticket to return. */
const NO_TICKET: Uint8Array = Buffer.from("-");

export type Handler = (tx: TableTransaction, commit: TableCommit) => unknown;

/** The result of a Consume. The pointer is 0 if the wait has ended without work. */
interface Batch {
  readonly pointer: bigint;
  readonly commits: readonly TableCommit[];
}

export class Consumer {
  readonly #dispatcher: Dispatcher;
  readonly #runner: Runner;
  readonly #name: string;
  readonly #handler: Handler;
  readonly #filter: Filter;
  readonly #batchSize: number;
  readonly #rebuiltTables: readonly string[];
  readonly #idleMs: number;
  readonly #options: CallOptions;
  readonly #bounds: Bounds;
  #begin: Begin;
  #limits: Limits;
  /** The consecutive failures, also those that no limit counts. */
  #failures = 0;
  #idleSince = performance.now();
  /** What identifies the stored position at which the latest batch has started. */
  #batchStart: string | undefined;
  /** No server has answered since the last warning. */
  #isCutOff = false;
  /** The cursor for the next Consume. */
  #cursor = NO_TICKET;

  constructor(dispatcher: Dispatcher, runner: Runner, name: string, handler: Handler, options: ConsumeOptions) {
    check.callable("work", handler);
    this.#begin = runner.beginOf(identify(handler), options);
    const { copy = true, idleMs = Infinity, batch = DEFAULT_BATCH, rebuilds, pieces, attempts, timeoutMs, signal } = options;
    const { flags, selectors } = filterOf(options) ?? EVERYTHING;
    this.#dispatcher = dispatcher;
    this.#runner = runner;
    this.#name = check.shortName("a consumer's name", name);
    this.#handler = handler;
    const ownFlags = (check.flag("copy", copy) ? 0 : FollowFlag.noCopy) | (check.flag("pieces", pieces) ? FollowFlag.pieces : 0);
    this.#filter = { flags: flags | ownFlags, selectors };
    this.#batchSize = check.integer("batch", batch, arg.U32_MAX, 1);
    this.#rebuiltTables = rebuilds === undefined ? [] : rebuiltTablesOf(rebuilds);
    this.#idleMs = idleMs === Infinity ? idleMs : check.duration("idleMs", idleMs);
    this.#options = { timeoutMs, signal };
    // A consumer outlasts an outage, so only its attempts limit the failures of the kind Unavailable.
    this.#bounds = runner.boundsOf(this.#begin, { attempts, timeoutMs: Infinity });
    this.#limits = new Limits(this.#bounds);
    if (timeoutMs !== undefined) check.positiveWait("timeoutMs", timeoutMs);
    runner.refuseNesting("consume", "start the consumer outside the function", options);
  }

  /** Resolves once the consumer has been idle for long enough. */
  async run(): Promise<void> {
    for (let pauseMs: number | undefined = 0; pauseMs !== undefined; pauseMs = await this.#round()) {
      if (pauseMs > 0) await pause(this.#dispatcher, pauseMs, this.#options.signal);
    }
  }

  /** One Consume and its transaction. Returns the pause before the next round, or nothing at the end. */
  async #round(): Promise<number | undefined> {
    const idleAt = this.#idleSince + this.#idleMs;
    const roundEnd = Math.min(idleAt, performance.now() + WAIT_MS_MAX);
    const leftMs = () => Math.max(0, Math.ceil(roundEnd - performance.now()));
    const call = this.#consumeCall(leftMs);
    const sent = call.cursor;
    const { timeoutMs = this.#dispatcher.timeoutMs, signal } = this.#options;
    let batch: Batch;
    try {
      batch = await this.#dispatcher.submit(call, { timeoutMs: leftMs() + timeoutMs, signal });
    } catch (error) {
      return this.#consumeFailed({ error: error as SeriatimError, failure: call.failure, functionMs: 0 });
    }
    this.#isCutOff = false;
    this.#cursor = NO_TICKET;
    if (batch.pointer !== 0n) return await this.#process(batch, call.cursor === sent ? undefined : call.cursor);
    this.#succeeded();
    return performance.now() >= idleAt ? undefined : 0;
  }

  /** Returns the pause before the next round. */
  #consumeFailed(setback: Setback): number {
    if (isTimeout(setback) && !this.#isCutOff) {
      this.#isCutOff = true;
      warn(`the consumer ${JSON.stringify(this.#name)} waits for a table server`, setback.error);
    }
    const verdict = this.#judge(setback);
    if (typeof verdict !== "number") throw verdict;
    return verdict;
  }

  #consumeCall(leftMs: () => number): FollowCall<Batch> {
    const write = (out: Writer): void => {
      writeBegin(out, this.#begin);
      out.varint(leftMs()).varint(this.#batchSize);
      for (const table of this.#rebuiltTables) out.text(table);
    };
    const read = (reader: Reader): Batch => {
      reader.text(); // The position, which the transaction stores.
      const pointer = reader.u64();
      if (call.done && pointer !== 0n) abort(this.#dispatcher, pointer);
      return { pointer, commits: readAll(reader, readExtendedCommit) };
    };
    const call: FollowCall<Batch> = new FollowCall(
      this.#dispatcher,
      { action: Follow.consume, holder: this.#name, cursor: this.#cursor, filter: this.#filter },
      write,
      read,
    );
    return call;
  }

  /**
   * Returns the pause before the next round.
   * @param ticket Present if the server can make the work smaller. It starts with the lifetime that is left.
   */
  async #process({ pointer, commits }: Batch, ticket: Uint8Array | undefined): Promise<number> {
    const start = startOf(commits);
    // If the position has moved, another process of this consumer has succeeded, and the failures so far were lost races.
    if (start !== this.#batchStart) this.#limits = new Limits(this.#bounds);
    this.#batchStart = start;
    const attempt = new Attempt(this.#dispatcher, this.#begin, this.#options, pointer);
    attempt.hasServerWrites = true;
    if (ticket !== undefined) attempt.workEndsAt = performance.now() + Number.parseInt(Buffer.from(ticket).toString(), 10);
    const trace = this.#runner.trace(this.#begin, this.#failures + 1);
    try {
      await this.#runner.callFunction(attempt, (tx) => this.#handleAll(attempt, tx, commits), new Scope(undefined));
      await attempt.commit(undefined, false);
      attempt.close();
      trace?.(attempt, undefined, false);
      this.#succeeded();
      return 0;
    } catch (thrown) {
      const setback = closeAfter(attempt, thrown);
      const getsLess = ticket !== undefined && (attempt.excess !== undefined || setback?.failure?.error instanceof LostError);
      if (getsLess && attempt.excess === "size") this.#cursor = ticket;
      const verdict = getsLess ? pauseAfter(undefined, ++this.#failures) : setback && this.#judge(setback);
      trace?.(attempt, thrown, typeof verdict === "number");
      if (typeof verdict !== "number") throw finalError(attempt, thrown, verdict);
      return verdict;
    } finally {
      if (commits.length > 0) this.#idleSince = performance.now();
    }
  }

  /** Each call has its own scope, so that the work which it leaves behind is not refused while the batch goes on. */
  async #handleAll(attempt: Attempt, tx: TableTransaction, commits: readonly TableCommit[]): Promise<void> {
    const { signal } = this.#options;
    const handler = this.#handler;
    for (const commit of commits) {
      if (signal?.aborted) throw new AbortError(signal.reason);
      attempt.checkWork();
      const scope = this.#runner.newScope();
      try {
        refuseGenerator(await scope.call(() => handler(tx, commit)));
      } finally {
        scope.end();
      }
      attempt.checkSettled();
    }
  }

  /** Returns the pause before the next round, or the error with which to give up. */
  #judge(setback: Setback): number | SeriatimError {
    const { error, failure } = setback;
    const isRival = error instanceof TableConflictError && error.table.startsWith(RESERVED_PREFIX);
    const goesOn = isRival || error instanceof UnknownOutcomeError || isTimeout(setback);
    this.#failures++;
    return goesOn ? pauseAfter(failure, this.#failures) : this.#limits.judge(setback);
  }

  #succeeded(): void {
    this.#failures = 0;
    this.#limits = new Limits(this.#bounds);
    this.#begin = { ...this.#begin, run: this.#runner.nextRun() };
  }
}

/** Checks the option `rebuilds`, and returns a copy. */
function rebuiltTablesOf(rebuilds: unknown): string[] {
  const tables = check.array("rebuilds", rebuilds).map((table) => arg.name("a table in rebuilds", table));
  if (tables.length === 0) throw new InvalidArgumentError("rebuilds is empty: name a table, or leave the option out");
  if (tables.length > REBUILT_TABLES_MAX) {
    throw new InvalidArgumentError(`rebuilds has ${tables.length} tables, and the limit is ${REBUILT_TABLES_MAX}: use several consumers`);
  }
  return tables;
}

/** The pieces of a first copy may share a position, so their first row tells them apart. */
function startOf([first]: readonly TableCommit[]): string | undefined {
  const row = first?.isCopy ? first.changes[0] : undefined;
  if (row !== undefined) return `${row.table} ${Buffer.from(row.keyBytes).toString("hex")}`;
  return first && `${first.position} ${first.piece?.number}`;
}
