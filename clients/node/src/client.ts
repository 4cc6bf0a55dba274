import * as check from "./arguments.js";
import { BeginCall, SnapshotCall, type Terms, termsOf } from "./begin.js";
import { Chain } from "./chain.js";
import type { Dispatcher } from "./dispatcher.js";
import { BeginRefusedError, InvalidArgumentError, ServerError, UnavailableError, UnknownOutcomeError } from "./errors.js";
import { open } from "./open.js";
import { BATCH_APPLIED, BATCH_FAILED, BEGIN, CALL, CHAIN, CONNECT, checkNames, LEASE, RUN } from "./option-names.js";
import { readBatches, readBeginRefusal, readState, readStatus, readStoreResult } from "./replies.js";
import { abort, ask, askStatus, invalidate, nothing } from "./requests.js";
import { Runner } from "./run.js";
import type { Snapshot } from "./snapshot.js";
import { Stores } from "./stores.js";
import { Transaction } from "./transaction.js";
import type {
  Batch,
  BatchAppliedOptions,
  BatchFailedOptions,
  BeginOptions,
  CallOptions,
  ChainOptions,
  CleanBound,
  ConnectOptions,
  LeaseOptions,
  RunOptions,
  ServerState,
  Status,
} from "./types.js";
import { Op, type Reader, type Writer } from "./wire.js";

const U32_MAX = 2 ** 32 - 1;
const LEASE_STORES_MAX = 1024;
const PARTIAL_BATCHES_MAX = 1 << 16;

/**
 * Connects to a server, or to the leader of a cluster, and resolves once a server has answered.
 * @param address `host:port`, `unix:PATH`, or a path with a slash. Several are an array, or are separated by commas.
 */
export async function connect(address: string | readonly string[], options: ConnectOptions = check.NO_OPTIONS): Promise<Client> {
  checkNames("connect", options, CONNECT, arguments[2]);
  return new Client(await open("sequencer", address, options));
}

/** A session with a sequencer. Share it: all callers use one connection, and none waits for another's reply. */
export class Client {
  readonly #dispatcher: Dispatcher;
  readonly #runner: Runner;
  readonly #stores: Stores;
  /** The latest batches of which a lease has returned only some of the unapplied parts, oldest first. */
  readonly #partialBatches = new Set<bigint>();

  /** @internal */
  constructor(dispatcher: Dispatcher) {
    this.#dispatcher = dispatcher;
    this.#runner = new Runner(dispatcher);
    this.#stores = new Stores(dispatcher);
  }

  /** Begins a transaction. `timeoutMs` and `signal` apply to the begin only. */
  async begin(options: BeginOptions = check.NO_OPTIONS): Promise<Transaction> {
    checkNames("client.begin", options, BEGIN, arguments[1]);
    return await this.#begin(termsOf(options), options);
  }

  /**
   * Runs `work` in a transaction, commits, and returns the result of `work`. After a conflict or another retryable error it rolls
   * back and runs `work` again, also if `work` has wrapped that error. So side effects may happen several times. Any other error comes
   * back unchanged, after the rollback, unless `work` may have read from an expired snapshot: that is a `SnapshotTooOldError`.
   */
  async run<T>(work: (tx: Transaction) => T | PromiseLike<T>, options: RunOptions = check.NO_OPTIONS): Promise<T> {
    checkNames("client.run", options, RUN, arguments[2]);
    return await this.#runner.run(this.#begin, termsOf(options), work, options);
  }

  /** A chain of back-to-back transactions with these options. Each takes one round trip instead of two. */
  chain(options: ChainOptions = check.NO_OPTIONS): Chain {
    checkNames("client.chain", options, CHAIN, arguments[1]);
    check.options(options as CallOptions);
    const { label, lifetimeMs, deferred } = options;
    return new Chain(this.#dispatcher, this.#runner, this.#stores, termsOf({ label, lifetimeMs, deferred }));
  }

  /** A current snapshot, for reads outside a transaction. */
  async snapshot(options: CallOptions = check.NO_OPTIONS): Promise<Snapshot> {
    checkNames("client.snapshot", options, CALL, arguments[1]);
    check.options(options);
    return this.#dispatcher.submit(new SnapshotCall(this.#dispatcher), options);
  }

  /** Allocates `count` unique, consecutive timestamps and returns the first. They must not be used as versions. */
  async timestamps(count: number, options: CallOptions = check.NO_OPTIONS): Promise<bigint> {
    checkNames("client.timestamps", options, CALL, arguments[2]);
    if (check.integer("count", count, Number.MAX_SAFE_INTEGER) > U32_MAX)
      throw new BeginRefusedError("count is 2^32 or more: ask for fewer");
    const { session } = this.#dispatcher;
    const known = session.known(false);
    const read = (reader: Reader): bigint => {
      const refusal = readBeginRefusal(reader);
      if (refusal !== undefined) throw refusal;
      return session.readPointers(reader, count, known);
    };
    return this.#ask(Op.timestamps, options, (out) => out.varint(count), read);
  }

  /** The status of a transaction. Here and below, `pointer` is its `id`. */
  async status(pointer: bigint, options: CallOptions = check.NO_OPTIONS): Promise<Status> {
    checkNames("client.status", options, CALL, arguments[2]);
    return this.#askStatus(Op.status, pointer, options);
  }

  /** Makes an unknown outcome final, and returns the status. An open transaction becomes invalid, so it cannot commit. */
  async settle(pointer: bigint, options: CallOptions = check.NO_OPTIONS): Promise<Status> {
    checkNames("client.settle", options, CALL, arguments[2]);
    try {
      return await this.#askStatus(Op.settle, pointer, options);
    } catch (cause) {
      // The doubt remains, so the caller must not take this for a reason to run the transaction again.
      throw cause instanceof UnavailableError || cause instanceof ServerError ? new UnknownOutcomeError(pointer, { cause }) : cause;
    }
  }

  /** Ends a transaction and returns its final status. The client cannot tell whether a write is left, so the transaction becomes invalid. */
  async abort(pointer: bigint, options: CallOptions = check.NO_OPTIONS): Promise<Status> {
    checkNames("client.abort", options, CALL, arguments[2]);
    await this.invalidate(pointer, options);
    return await this.#askStatus(Op.status, pointer, options);
  }

  /** Aborts a transaction, also an invalid one, and returns its final status. You promise that no store has any of its writes. */
  async abortAfterRollback(pointer: bigint, options: CallOptions = check.NO_OPTIONS): Promise<Status> {
    checkNames("client.abortAfterRollback", options, CALL, arguments[2]);
    check.options(options);
    return abort(this.#dispatcher, check.u64("pointer", pointer), Infinity, options);
  }

  /** Ends a transaction and keeps its writes invisible. Returns false if it had already ended. */
  async invalidate(pointer: bigint, options: CallOptions = check.NO_OPTIONS): Promise<boolean> {
    checkNames("client.invalidate", options, CALL, arguments[2]);
    check.options(options);
    return invalidate(this.#dispatcher, check.u64("pointer", pointer), Infinity, options);
  }

  /** Resolves once the server has answered. */
  async ping(options: CallOptions = check.NO_OPTIONS): Promise<void> {
    checkNames("client.ping", options, CALL, arguments[1]);
    return this.#ask(Op.ping, options, nothing, nothing);
  }

  /** The server's identity and counters. */
  async state(options: CallOptions = check.NO_OPTIONS): Promise<ServerState> {
    checkNames("client.state", options, CALL, arguments[1]);
    return this.#ask(Op.state, options, nothing, readState);
  }

  /** Makes the server keep invalid transactions until this store has cleaned them. Returns false if it was registered already. */
  async registerStore(store: string, options: CallOptions = check.NO_OPTIONS): Promise<boolean> {
    checkNames("client.registerStore", options, CALL, arguments[2]);
    check.storeName(store);
    check.options(options);
    return this.#stores.register(store, options);
  }

  /** The bounds up to which a store may clean, using a snapshot taken after this call. */
  async cleanBound(options: CallOptions = check.NO_OPTIONS): Promise<CleanBound> {
    checkNames("client.cleanBound", options, CALL, arguments[1]);
    return this.#ask(Op.cleanBound, options, nothing, (reader) => ({ clean: reader.u64(), visibility: reader.u64() }));
  }

  /** Reports that the store has durably removed all writes of invalid transactions up to `bound`. */
  async storeCleaned(store: string, bound: bigint, options: CallOptions = check.NO_OPTIONS): Promise<void> {
    checkNames("client.storeCleaned", options, CALL, arguments[3]);
    check.storeName(store);
    check.u64("bound", bound);
    return this.#ask(Op.storeCleaned, options, (out) => out.text(store).u64(bound), readStoreResult);
  }

  /** Leases pending batches for these stores that no other applier holds. Stop writing `leaseMs` after this call. */
  async leaseBatches(stores: readonly string[], options: LeaseOptions = check.NO_OPTIONS): Promise<Batch[]> {
    checkNames("client.leaseBatches", options, LEASE, arguments[2]);
    check.options(options);
    const names = check.array("stores", stores).map(check.storeName);
    if (names.length > LEASE_STORES_MAX)
      throw new InvalidArgumentError(`stores has ${names.length} names: pass at most ${LEASE_STORES_MAX}`);
    const count = check.integer("count", options.count ?? 1000, U32_MAX);
    const leaseMs = check.duration("leaseMs", options.leaseMs ?? 30_000);
    const write = (out: Writer): void => {
      out.varint(count).varint(leaseMs);
      for (const name of names) out.text(name);
    };
    return this.#ask(Op.leaseBatches, options, write, (reader) => readBatches(reader, this.#notePartial));
  }

  /** Reports parts of a batch as durably applied. The last part commits the batch. */
  async batchApplied(pointer: bigint, options: BatchAppliedOptions = check.NO_OPTIONS): Promise<Status> {
    checkNames("client.batchApplied", options, BATCH_APPLIED, arguments[2]);
    check.u64("pointer", pointer);
    check.options(options);
    if (options.parts === undefined && this.#partialBatches.has(pointer)) {
      const problem = `batch ${pointer} also has writes for a store that leaseBatches was not asked for, which would be lost`;
      throw new InvalidArgumentError(`${problem}: pass { parts: batch.parts.map((part) => part.index) }`);
    }
    let mask = options.parts === undefined ? 2n ** 64n - 1n : 0n;
    for (const index of check.array("parts", options.parts === undefined ? [] : options.parts)) {
      mask |= 1n << BigInt(check.integer("the index of a part", index, 63));
    }
    const status = await this.#ask(Op.batchApplied, options, (out) => out.u64(pointer).u64(mask), readStatus);
    if (status.state === "committed") this.#dispatcher.session.acknowledged(status.csn);
    return status;
  }

  /** Reports a failure to apply a batch. The server offers it again later, or quarantines it. */
  async batchFailed(pointer: bigint, options: BatchFailedOptions = check.NO_OPTIONS): Promise<Status> {
    checkNames("client.batchFailed", options, BATCH_FAILED, arguments[2]);
    check.u64("pointer", pointer);
    check.options(options);
    const unreadable = check.flag("unreadable", options.unreadable);
    return this.#ask(Op.batchFailed, options, (out) => out.u64(pointer).u8(unreadable ? 1 : 0), readStatus);
  }

  /** Rejects the pending calls and closes the connection. The server ends open transactions after its grace period. */
  close(): Promise<void> {
    return this.#dispatcher.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  readonly #begin = (terms: Terms, options: CallOptions): Promise<Transaction> => {
    const dispatcher = this.#dispatcher;
    return dispatcher
      .submit(new BeginCall(dispatcher, terms), options)
      .then((begun) => new Transaction(dispatcher, this.#stores, terms, begun));
  };

  readonly #notePartial = (pointer: bigint): void => {
    const batches = this.#partialBatches;
    batches.delete(pointer);
    batches.add(pointer);
    if (batches.size > PARTIAL_BATCHES_MAX) batches.delete(batches.values().next().value as bigint);
  };

  #ask<T>(op: number, options: CallOptions, write: (out: Writer) => void, read: (reader: Reader) => T): Promise<T> {
    check.options(options);
    return ask(this.#dispatcher, op, options, write, read);
  }

  async #askStatus(op: number, pointer: bigint, options: CallOptions): Promise<Status> {
    check.options(options);
    return askStatus(this.#dispatcher, op, check.u64("pointer", pointer), options);
  }
}
