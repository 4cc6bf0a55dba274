// The client of a table server, with the retrying loop of `run`.

import { isGeneratorObject } from "node:util/types";
import * as check from "../arguments.js";
import { backoff } from "../backoff.js";
import { pause } from "../call.js";
import type { Dispatcher } from "../dispatcher.js";
import { copyOf, InvalidArgumentError, inDoubt, LostError, withOutcome } from "../errors.js";
import { open } from "../open.js";
import { nothing } from "../requests.js";
import { causesOf, FUNCTIONS_MAX, identify } from "../run.js";
import type { CallOptions, ConnectOptions, Key } from "../types.js";
import { Action, Op, type Reader } from "../wire.js";
import * as arg from "./arguments.js";
import { Attempt, ONCE, PLAIN, SERIALIZABLE, VALUES } from "./attempt.js";
import { OutcomeCall, TableCall } from "./calls.js";
import { Follower } from "./follower.js";
import { type Begin, readAll, textOf } from "./records.js";
import { Spares } from "./spares.js";
import { TableSnapshot, TableTransaction } from "./transaction.js";
import type { FollowOptions, TableInfo, TableRunOptions, TableSnapshotOptions } from "./types.js";

const DEFAULT_ATTEMPTS = 32;
const SINGLE_READ: Begin = { ...PLAIN, flags: ONCE };

/**
 * Connects to a table server, and resolves once one has answered.
 * @param address As for `connect`. Several addresses must serve the same database.
 */
export async function openTables(address: string | readonly string[], options: ConnectOptions = check.NO_OPTIONS): Promise<Database> {
  return new Database(await open("tables", address, options));
}

/** The tables of one database. Share it: all callers use one connection, and none waits for another's reply. */
export class Database {
  readonly #dispatcher: Dispatcher;
  /** For each function, the number under which the server remembers its hot key. */
  readonly #sites = new Map<string, number>();
  readonly #spares: Spares;
  #runs = 0;

  /** @internal */
  constructor(dispatcher: Dispatcher) {
    this.#dispatcher = dispatcher;
    this.#spares = new Spares(dispatcher);
  }

  /**
   * Runs `work` in a transaction, commits, and returns the result of `work`. After a conflict or a lost transaction it runs `work`
   * again, so side effects may happen several times. If `work` fails or leaves a read pending, nothing is committed.
   */
  async run<T>(work: (tx: TableTransaction) => T | PromiseLike<T>, options: TableRunOptions = check.NO_OPTIONS): Promise<T> {
    check.callable("work", work);
    const lifetimeMs = arg.lifetimeOf(options);
    const { serializable, label = "", attempts = DEFAULT_ATTEMPTS } = options;
    const flags = check.flag("serializable", serializable) ? SERIALIZABLE : 0;
    const begin = { flags, lifetimeMs, run: ++this.#runs, site: this.#siteOf(identify(work)), label: check.label(label) };
    return await this.#retry(begin, arg.count("attempts", attempts, 1), options, async (attempt, isRetry) => {
      const result = await work(new TableTransaction(attempt));
      if (typeof result === "object" && isGeneratorObject(result)) {
        throw new InvalidArgumentError("work returned a generator, which would run after the transaction: pass an async function");
      }
      await attempt.commit(isRetry ? undefined : this.#spares);
      attempt.close();
      return result;
    });
  }

  /** A read-only view with all commits so far. Its reads are not retried after a `LostError`. */
  async snapshot(options: TableSnapshotOptions = check.NO_OPTIONS): Promise<TableSnapshot> {
    return await this.#retry({ ...PLAIN, lifetimeMs: arg.lifetimeOf(options) }, DEFAULT_ATTEMPTS, options, async (attempt) => {
      await attempt.begin();
      return new TableSnapshot(attempt);
    });
  }

  /** The current value as text, or `undefined` if the key is absent. It takes one round trip. */
  async get(table: string, key: Key, options: CallOptions = check.NO_OPTIONS): Promise<string | undefined> {
    return textOf((await this.#get(table, [key], options))[0]);
  }

  /** Like `get`, from one snapshot and in the order of the keys. */
  async getMany(table: string, keys: readonly Key[], options: CallOptions = check.NO_OPTIONS): Promise<(string | undefined)[]> {
    return (await this.#get(table, keys, options)).map(textOf);
  }

  /** Like `get`, as bytes. */
  async getBytes(table: string, key: Key, options: CallOptions = check.NO_OPTIONS): Promise<Uint8Array | undefined> {
    return (await this.#get(table, [key], options))[0];
  }

  /** Like `getMany`, as bytes. */
  async getManyBytes(table: string, keys: readonly Key[], options: CallOptions = check.NO_OPTIONS): Promise<(Uint8Array | undefined)[]> {
    return await this.#get(table, keys, options);
  }

  /** Starts to follow the feed. `timeoutMs` and `signal` apply to this call only. */
  async follow(options: FollowOptions = check.NO_OPTIONS): Promise<Follower> {
    check.options(options);
    const { holder, after } = options;
    // The server would take it for no position, and skip to the end of the feed.
    if (after === "") throw new InvalidArgumentError("after is empty: pass a position, or leave it out");
    const follower = new Follower(this.#dispatcher, holder === undefined ? "" : check.shortName("holder", holder));
    await follower.open(after === undefined ? "" : arg.name("after", after), options);
    return follower;
  }

  /** Removes a holder, and releases the commits that were kept for it. */
  async removeHolder(holder: string, options: CallOptions = check.NO_OPTIONS): Promise<void> {
    check.options(options);
    await new Follower(this.#dispatcher, check.shortName("holder", holder)).removeHolder(options);
  }

  /** The tables of the database. */
  async tables(options: CallOptions = check.NO_OPTIONS): Promise<TableInfo[]> {
    check.options(options);
    const call = new TableCall(this.#dispatcher, Op.tables, nothing, (reader) => readAll(reader, readTable));
    return await this.#dispatcher.submit(call, options);
  }

  /** Makes an unknown outcome final, and returns whether the transaction has committed. */
  async settle(pointer: bigint, options: CallOptions = check.NO_OPTIONS): Promise<boolean> {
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
    return this.#dispatcher.close(this.#spares.close());
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #get(table: string, keys: readonly Key[], options: CallOptions): Promise<(Buffer | undefined)[]> {
    check.options(options);
    arg.name("table", table);
    const copies = arg.keys(keys);
    return this.#retry(SINGLE_READ, DEFAULT_ATTEMPTS, options, async (attempt) => {
      const values = await attempt.get(VALUES, table, copies, (all) => all);
      attempt.close();
      return values;
    });
  }

  /** Closes the attempts that fail. */
  async #retry<T>(
    begin: Begin,
    attempts: number,
    options: CallOptions,
    work: (attempt: Attempt, isRetry: boolean) => Promise<T>,
  ): Promise<T> {
    const dispatcher = this.#dispatcher;
    for (let made = 1, pauseMs = 0; ; made++) {
      // A pause also fails with the error for a cancellation or a closed client.
      if (pauseMs > 0 || options.signal?.aborted || dispatcher.closed) await pause(dispatcher, pauseMs, options.signal);
      const attempt = new Attempt(dispatcher, begin, options);
      try {
        return await work(attempt, made > 1);
      } catch (thrown) {
        const { error, failure, pointer } = attempt;
        attempt.close();
        if (error === undefined || !causesOf(thrown).includes(error)) throw withOutcome(thrown, "not-committed", pointer);
        // The stack of a shared read names no caller, and that of the copy does.
        if (!failure?.error.retryable || made >= attempts) throw thrown === error ? copyOf(error) : thrown;
        pauseMs = failure.atOnce ? 0 : Math.max(failure.pauseMs, backoff(made - 2)); // At most 1 ms at first.
      }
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

function readTable(reader: Reader): TableInfo {
  return { name: reader.text(), counters: reader.flag(), timeToLiveMs: reader.flag() ? reader.varint() : undefined };
}
