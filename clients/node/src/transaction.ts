import * as check from "./arguments.js";
import { type Begun, DEFERRED, DETACHED, LONG, type Terms } from "./begin.js";
import { type ChangeSet, Changes, type Kind } from "./changes.js";
import { CommitCall, encodeParts } from "./commit.js";
import type { Dispatcher } from "./dispatcher.js";
import {
  AbortError,
  CommitRefusedError,
  InvalidStateError,
  NotInProgressError,
  SeriatimError,
  SnapshotTooOldError,
  UnavailableError,
  withOutcome,
} from "./errors.js";
import { Lifetime } from "./lifetime.js";
import { CALL, checkNames, checkNoNumber, checkOneItem } from "./option-names.js";
import { type ParticipantOf, Participants } from "./participant.js";
import { Pending } from "./pending.js";
import { abort, askStatus, checkpoint, endQuietly, invalidate } from "./requests.js";
import type { Known } from "./session.js";
import { Snapshot } from "./snapshot.js";
import type { Link, Spare } from "./spare.js";
import type { Stores } from "./stores.js";
import type { CallOptions, Key, Outcome, Status } from "./types.js";
import type { View } from "./view.js";
import { Op } from "./wire.js";

/** A store that takes part in transactions. Each method may return a promise, which is awaited. */
export interface Participant extends ParticipantOf<Transaction> {}

/** How long `close` waits for a server after a call was cancelled or ran out of time. */
const HURRIED_MS = 500;
const DONE = Promise.resolve();
const DEFERRED_FLUSH = "a deferred transaction must not write in a flush: begin it without deferred, or leave writePointer unread";

/**
 * - open: takes changes and a commit.
 * - sent: the commit may have been sent. Only the server's word leads to another state.
 * - committed: also if it is recorded.
 * - failed: it will never commit, and the server has yet to be told.
 * - ended: it will never commit, and nothing more is sent.
 */
type State = "open" | "sent" | "committed" | "failed" | "ended";

const STATES: Record<State, string> = {
  open: "another call on the transaction is pending: await it first",
  sent: "the transaction's commit may have been sent: await it, or call client.settle(tx.id)",
  committed: "the transaction is committed: begin a new one",
  failed: "the transaction can no longer commit: close it and begin a new one",
  ended: "the transaction has ended: begin a new one",
};

/**
 * A transaction. Commit it explicitly, and always close it: with `await using`, or with `close()` in a `finally` block.
 * `client.run` does both. Await each of its calls before you make the next.
 */
export class Transaction {
  readonly #dispatcher: Dispatcher;
  readonly #stores: Stores;
  readonly #lifetime: Lifetime;
  readonly #flags: number;
  readonly #pointer: bigint;
  readonly #view: View;
  readonly #link: Link | undefined;
  readonly #changes = new Changes();
  #state: State = "open";
  /** The client stays connected for it. The grace period ends no long or detached transaction. */
  #held: boolean;
  #csn: bigint | undefined;
  #snapshot: Snapshot | undefined;
  #checkpoints: bigint[] | undefined;
  /** Set while the server may have a checkpoint that the client lacks. */
  #checkpointKnown: Known | undefined;
  #participants: Participants<Transaction> | undefined;
  #pointerWasRead = false;
  /** A caller got the pointer to write under. */
  #handedOut = false;
  /** The pointer was read, and no commit has declared the writes complete. */
  #writing = false;
  /** A write may still arrive, whatever the rollbacks report. */
  #inFlight = false;
  /** Set while the function of a run has it. */
  #pending: Pending | undefined;
  /** Tells the rollbacks from other callers while they run. */
  #rollbacks: Pending | undefined;
  #readsChecked = false;
  #staleReads: SnapshotTooOldError | undefined;
  #recording = false;
  #busy = false;
  /** The rollbacks have run, so a write that starts now would stay in its store. */
  #undone = false;
  #closeOptions: CallOptions = check.NO_OPTIONS;
  #whenIdle: (() => void) | undefined;
  #failure: { readonly error: unknown } | undefined;
  #recordFailure: { readonly error: unknown } | undefined;
  #rolledBack: Promise<boolean> | undefined;
  #closed: Promise<void> | undefined;

  /** @internal */
  constructor(dispatcher: Dispatcher, stores: Stores, terms: Terms, begun: Begun, link?: Link) {
    this.#stores = stores;
    this.#lifetime = new Lifetime(
      begun.askedAt,
      (terms.flags & LONG) !== 0,
      terms.lifetimeMs,
      dispatcher.session.server?.snapshotAgeMs ?? 0,
    );
    this.#dispatcher = dispatcher;
    this.#flags = terms.flags;
    this.#pointer = begun.pointer;
    this.#view = begun.view;
    this.#link = link;
    this.#held = (terms.flags & (LONG | DETACHED)) === 0;
    if (this.#held) dispatcher.hold(this.#lifetime.deadline);
  }

  /**
   * The version for this transaction's writes. Once it is read, the client assumes that a store was written to.
   * It throws after the deadline and after any end but a record, because a write could then become visible unchecked.
   * Participants can still read it while they learn the outcome.
   */
  get writePointer(): bigint {
    this.#handOut();
    this.#inFlight ||= this.#rollbacks?.isRunning === false; // Somebody still writes, during the rollback.
    return this.#checkpoints?.at(-1) ?? this.#pointer;
  }

  /** Its first write pointer and those of its checkpoints, oldest first. Reading them counts as reading `writePointer`. */
  get writePointers(): readonly bigint[] {
    this.#handOut();
    return [this.#pointer, ...(this.#checkpoints ?? [])];
  }

  /** The first write pointer, which `client.status` and `client.settle` take. It counts as reading `writePointer`, but never throws. */
  get id(): bigint {
    this.#pointerWasRead = true;
    return this.#pointer;
  }

  /** The snapshot taken at the begin. It excludes the transaction's own versions. After the end or the deadline, it expires. */
  get snapshot(): Snapshot {
    this.#snapshot ??= new Snapshot(this.#view, () => this.#lifetime.readableUntil(this.#state === "open"));
    return this.#snapshot;
  }

  /** The commit number, once it is committed. */
  get csn(): bigint | undefined {
    return this.#csn;
  }

  /** Whether it is committed or recorded so far. If that is unknown, `client.settle(tx.id)` resolves it. */
  get outcome(): Outcome {
    return this.#state === "committed" ? "committed" : this.#state === "sent" ? "unknown" : "not-committed";
  }

  /** Whether a version is visible in the snapshot, or is one of this transaction's own. */
  isVisible(version: bigint): boolean {
    if (arguments.length > 1) checkOneItem("tx.isVisible", "version", arguments);
    return this.snapshot.isVisible(version) || version === this.#pointer || this.#checkpoints?.includes(version) === true;
  }

  /** Declares a write. Of two overlapping transactions that write the same key, only one commits. */
  write(key: Key): void {
    if (arguments.length > 1) checkOneItem("tx.write", "key", arguments);
    this.#declare("writes", key);
  }

  /** Declares a read. The commit fails if another transaction commits a change to the key meanwhile. */
  read(key: Key): void {
    if (arguments.length > 1) checkOneItem("tx.read", "key", arguments);
    this.#declare("reads", key);
  }

  /** Declares a change within a range or predicate named `key`. It conflicts with `read`, but not with other marks. */
  mark(key: Key): void {
    if (arguments.length > 1) checkOneItem("tx.mark", "key", arguments);
    this.#declare("marks", key);
  }

  /** Declares an add to a counter. It conflicts with writes of the key, and with other adds only if the key is also read or written. */
  add(key: Key): void {
    if (arguments.length > 1) checkNoNumber("tx.add", "key", "pass only the key, and keep the amount in your store", arguments);
    if (this.#flags & LONG) throw new CommitRefusedError("a long transaction has no conflict detection, so it cannot add to a counter");
    this.#declare("adds", key);
  }

  /** Makes the commit fail if another transaction adds to the counter meanwhile. Call it beside every `write` or `read` of a counter. */
  checkAdds(key: Key): void {
    if (arguments.length > 1) checkOneItem("tx.checkAdds", "key", arguments);
    this.#declare("checkedAdds", key);
  }

  /**
   * Makes a store take part in the commit and the rollback. Enlisting it again has no effect.
   *
   * The client registers the participant's `storeName`. Without a name it registers a placeholder, which keeps every invalid
   * transaction, unless `client.registerStore` was called. A flush waits for that. Before any other write, await the result.
   */
  enlist(participant: Participant): Promise<void> {
    if (arguments.length > 1) checkOneItem("tx.enlist", "participant", arguments);
    this.#checkChangeable();
    this.#participants ??= new Participants<Transaction>(this, this.#pointer);
    this.#participants.add(participant);
    if (participant.flush === undefined || this.#writing) this.#watch();
    if (participant.storeName === undefined && participant.flush !== undefined) return DONE;
    const registration = this.#stores.ensure(participant.storeName)?.then(() => {});
    registration?.catch(() => {}); // It need not be awaited: the commit tries again.
    return registration ?? DONE;
  }

  /**
   * Registers an undo function. Without a commit they run in reverse order, and together must undo all writes. Await the result
   * before the write, as for `enlist`. The function must fail if that write may still arrive.
   */
  onRollback(undo: () => unknown): Promise<void> {
    if (arguments.length > 1) checkOneItem("tx.onRollback", "function", arguments);
    check.callable("undo", undo);
    return this.enlist({ rollback: () => undo() });
  }

  /** Flushes the participants and returns a new `writePointer`. The earlier ones stay visible to this transaction. */
  async checkpoint(options: CallOptions = check.NO_OPTIONS): Promise<bigint> {
    checkNames("tx.checkpoint", options, CALL, arguments[1]);
    this.#enter(options, this.#state === "open");
    try {
      await this.#flush(options);
      await this.#checkpoint(options);
      return this.writePointer;
    } catch (error) {
      throw await this.#failed(error);
    } finally {
      this.#leave();
    }
  }

  /** Flushes the participants, commits durably, and returns the commit number. After an error, `close` rolls back. */
  commit(options: CallOptions = check.NO_OPTIONS): Promise<bigint> {
    try {
      checkNames("tx.commit", options, CALL, arguments[1]);
    } catch (error) {
      return Promise.reject(error);
    }
    // Not `async`, which would cost every commit another promise.
    return this.#decide(undefined, options) as Promise<bigint>;
  }

  /**
   * Commits as an atomic batch, with the writes for each store that are not applied yet. Begin with `deferred: true`.
   *
   * Then apply the writes under `writePointer`, and call `client.batchApplied(tx.id)`. Stop writing 30 s after this call,
   * and leave the rest to an applier.
   */
  async record(
    writes: Readonly<Record<string, Uint8Array>> | ReadonlyMap<string, Uint8Array>,
    options: CallOptions = check.NO_OPTIONS,
  ): Promise<void> {
    checkNames("tx.record", options, CALL, arguments[2]);
    if (this.#state !== "open") throw this.#misuse();
    try {
      if (this.#checkpoints !== undefined) {
        throw new CommitRefusedError(
          "a transaction with checkpoints cannot be recorded, as their writes would hide the batch's: commit it",
        );
      }
      await this.#decide(encodeParts(writes), options);
    } catch (error) {
      this.#recordFailure = { error };
      throw error;
    }
  }

  /**
   * Rolls the participants back. It then aborts the transaction if no write can remain in a store, and otherwise invalidates it, as
   * `close` does. Returns the final status.
   */
  async abort(options: CallOptions = check.NO_OPTIONS): Promise<Status> {
    checkNames("tx.abort", options, CALL, arguments[1]);
    return await this.#abort(false, options);
  }

  /**
   * Like `abort`, with your promise that you have removed all writes yourself. **A write that is left looks committed to every later
   * reader.** If a flush or a rollback has failed, it still invalidates the transaction.
   */
  async abortAfterRollback(options: CallOptions = check.NO_OPTIONS): Promise<Status> {
    checkNames("tx.abortAfterRollback", options, CALL, arguments[1]);
    return await this.#abort(true, options);
  }

  async #abort(isRolledBack: boolean, options: CallOptions): Promise<Status> {
    this.#enter(options, this.outcome === "not-committed");
    try {
      this.#giveUp();
      const clean = (await this.#rollBack()) || (isRolledBack && this.#participants === undefined && !this.#inFlight);
      await this.#checkReads(options);
      if (!clean) await invalidate(this.#dispatcher, this.#pointer, this.#lifetime.deadline, options);
      const status = await (clean
        ? abort(this.#dispatcher, this.#pointer, this.#lifetime.deadline, options)
        : askStatus(this.#dispatcher, Op.status, this.#pointer, options));
      this.#state = "ended";
      if (status.outcome === "committed") await this.#learn(status);
      return status;
    } catch (error) {
      throw await this.#failed(error);
    } finally {
      this.#leave();
    }
  }

  /** Ends the transaction and keeps its writes invisible. Returns false if it had already ended. */
  async invalidate(options: CallOptions = check.NO_OPTIONS): Promise<boolean> {
    checkNames("tx.invalidate", options, CALL, arguments[1]);
    this.#enter(options, this.outcome === "not-committed");
    try {
      this.#giveUp();
      await this.#checkReads(options);
      const ended = await invalidate(this.#dispatcher, this.#pointer, this.#lifetime.deadline, options);
      this.#state = "ended";
      return ended;
    } catch (error) {
      throw await this.#failed(error);
    } finally {
      this.#leave();
    }
  }

  /**
   * Leaves the transaction, and never commits it. Unless it is committed or its outcome is unknown, this rolls the participants
   * back. It then aborts the transaction if no write can remain in a store, and otherwise invalidates it. It never rejects.
   */
  close(): Promise<void> {
    // A participant would wait for itself.
    if (this.#state === "committed" || this.#participants?.calling) return Promise.resolve();
    this.#closed ??= this.#close();
    return this.#closed;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /**
   * Calls the function of `run`. `functionEnded` must follow.
   * @internal
   */
  callFunction<T>(work: (tx: Transaction) => T): T {
    this.#pending = new Pending();
    return this.#pending.call(() => work(this));
  }

  /**
   * A promise that a failed function leaves behind may be a write, or may begin one during the rollback.
   * @internal
   */
  functionEnded(failed: boolean): void {
    const outlasted = this.#pending?.stop() === true;
    this.#pending = undefined;
    this.#inFlight ||= failed && outlasted && this.#state === "open";
  }

  /**
   * Commits at the end of the function of `run`, unless that has committed or ended the transaction. If the function has caught
   * an error that prevents the commit, this throws it again: a run that returns must not hide it.
   * @internal
   */
  finish(options: CallOptions): Promise<unknown> | undefined {
    if (this.#busy) return this.#idle().then(() => this.finish(options));
    // A commit in place of the record would drop the batch's writes.
    if (this.#state === "open" && this.#recordFailure !== undefined) throw this.#recordFailure.error;
    if (this.#state === "open") return this.#decide(undefined, options);
    if (this.#state !== "committed" && this.#failure !== undefined) throw this.#failure.error;
    return undefined;
  }

  /**
   * Closes it with the deadline and the signal of a run.
   * @internal
   */
  closeWithin(options: CallOptions): Promise<void> {
    this.#closeOptions = options;
    return this.close();
  }

  /**
   * After an end without a commit: the error, if its reads may have missed cleaned versions.
   * @internal
   */
  get staleReads(): SnapshotTooOldError | undefined {
    return this.outcome === "not-committed" ? this.#staleReads : undefined;
  }

  /**
   * Its function has stopped waiting, perhaps for a write.
   * @internal
   */
  noteCutOff(): void {
    this.#inFlight ||= this.#writing && (this.#flags & DEFERRED) === 0;
  }

  /** @internal */
  report(error: unknown): unknown {
    return withOutcome(error, this.outcome, this.#pointer);
  }

  /** @internal */
  changeSet(): ChangeSet {
    return this.#changes.toChangeSet();
  }

  #declare(kind: Kind, key: Key): void {
    this.#checkChangeable();
    this.#changes.declare(kind, key);
  }

  #checkChangeable(): void {
    if (this.#state === "open") return;
    this.#inFlight ||= this.#participants?.telling === true; // Somebody still writes, during the rollback.
    throw this.#misuse();
  }

  #handOut(): void {
    const toRemove = this.#state === "failed" && !this.#undone;
    const toApply = this.#recording && this.outcome !== "not-committed";
    if (this.#state === "open") {
      this.#lifetime.checkDeadline();
      if (this.#flags & DEFERRED && this.#participants?.flushing) throw new CommitRefusedError(DEFERRED_FLUSH);
      this.#writing = true;
      this.#handedOut = true;
      this.#watch();
    } else if (!toRemove && !toApply && !this.#participants?.telling) {
      throw new InvalidStateError("the transaction is over and takes no more writes: use tx.id to name it", this.outcome);
    }
    this.#pointerWasRead = true;
  }

  /** Only rollbacks could lead to an abort, and the client itself sees a flush end. */
  #watch(): void {
    if (this.#participants?.flushing === false && (this.#flags & DEFERRED) === 0) this.#pending?.watch();
  }

  /** Precedes an end without a commit. Past the snapshot age, only an open transaction has kept its versions. */
  async #checkReads(options: CallOptions): Promise<void> {
    if (this.#readsChecked) return;
    this.#readsChecked = true;
    if (!this.#lifetime.aged) return;
    const status = await askStatus(this.#dispatcher, Op.status, this.#pointer, options).catch(() => undefined);
    if (status?.state === "open" || status?.state === "refused") return;
    this.#staleReads = new SnapshotTooOldError(
      `transaction ${this.#pointer} outlived the snapshot age and did not stay open, so its reads may be wrong: run it again`,
    );
  }

  #misuse(): InvalidStateError {
    return new InvalidStateError(
      STATES[this.#busy ? "open" : this.#state],
      this.#busy && this.#state === "open" ? "unknown" : this.outcome,
    );
  }

  #enter(options: CallOptions, allowed: boolean): void {
    if (!allowed || this.#busy) throw this.#misuse();
    check.options(options);
    this.#busy = true;
  }

  #release(): void {
    if (this.#held) this.#dispatcher.release();
    this.#held = false;
  }

  #leave(): void {
    if (this.#state === "committed" || this.#state === "ended") this.#release();
    this.#busy = false;
    this.#whenIdle?.();
    this.#whenIdle = undefined;
  }

  #idle(): Promise<void> {
    const earlier = this.#whenIdle;
    return new Promise((resolve) => {
      this.#whenIdle = () => {
        earlier?.();
        resolve();
      };
    });
  }

  async #decide(parts: Uint8Array | undefined, options: CallOptions): Promise<bigint | undefined> {
    this.#enter(options, this.#state === "open");
    let spare: Spare | undefined;
    this.#writing = false;
    try {
      // The commit must state the server's number of checkpoints.
      if (this.#checkpointKnown !== undefined) await this.#checkpoint(options);
      if (this.#participants !== undefined) {
        do await this.#flush(options, parts !== undefined);
        while (this.#participants.unflushed);
      }
      if (parts === undefined) spare = this.#link?.newSpare?.();
      const checkpoints = this.#checkpoints?.length ?? 0;
      const call = new CommitCall(this.#dispatcher, {
        pointer: this.#pointer,
        checkpoints,
        changes: this.#changes.toChangeSet(),
        parts,
        spare,
      });
      this.#state = "sent";
      this.#writing = false;
      this.#recording = parts !== undefined;
      this.#csn = await this.#dispatcher.submit(call, options);
      this.#state = "committed";
      if (this.#csn !== undefined) this.#link?.committed(this.#csn);
      if (this.#participants !== undefined && !this.#recording) await this.#participants.committed();
      return this.#csn;
    } catch (error) {
      spare?.discard();
      if (parts !== undefined) this.#recordFailure = { error }; // Before `finish` wakes, if nobody awaits the record.
      throw this.report(await this.#failed(error));
    } finally {
      this.#leave();
    }
  }

  async #flush(options: CallOptions, forRecord = false): Promise<void> {
    const checkFlush = (): void => {
      this.#lifetime.checkDeadline();
      // If this process died, the server would abort, and a flushed write would be visible.
      if (this.#flags & DEFERRED && this.#handedOut && !forRecord) throw new CommitRefusedError(DEFERRED_FLUSH);
    };
    if (options.signal?.aborted) throw new AbortError(options.signal.reason);
    try {
      await this.#participants?.flush(checkFlush, this.#stores, options);
    } catch (error) {
      this.#state = "failed";
      throw error;
    }
  }

  async #checkpoint(options: CallOptions): Promise<void> {
    this.#checkpoints ??= [];
    this.#checkpointKnown ??= this.#dispatcher.session.known(false);
    try {
      this.#checkpoints.push(
        await checkpoint(this.#dispatcher, this.#pointer, this.#checkpoints.length + 1, this.#checkpointKnown, options),
      );
      this.#checkpointKnown = undefined;
    } catch (error) {
      if (error instanceof CommitRefusedError) this.#checkpointKnown = undefined;
      throw error;
    }
  }

  /** Moves to the state that a call's error implies, and returns the error. */
  async #failed(error: unknown): Promise<unknown> {
    this.#failure = { error };
    // After a failed flush the error is a store's, and may concern another transaction.
    if (this.#state === "failed" || this.#state === "ended" || !(error instanceof SeriatimError)) return error;
    if (error instanceof NotInProgressError && error.outcome === "committed") await this.#learn(error.status);
    else if (error.outcome === "unknown" && this.#state === "sent") return error;
    else this.#state = error instanceof CommitRefusedError || isImpatient(error) ? "open" : "failed";
    return error;
  }

  async #learn(status: Status): Promise<void> {
    if (status.outcome === "not-committed") this.#state = "failed";
    if (status.outcome !== "committed") return;
    this.#state = "committed";
    if (status.state !== "committed") return;
    this.#csn = status.csn;
    this.#link?.committed(status.csn);
    if (!this.#recording) await this.#participants?.committed();
  }

  #giveUp(): void {
    if (this.#state === "open") this.#state = "failed";
  }

  /** Runs the rollbacks once, and returns whether no write can remain in a store. */
  #rollBack(): Promise<boolean> {
    this.#rolledBack ??= this.#undo();
    return this.#rolledBack;
  }

  async #undo(): Promise<boolean> {
    const removed = this.#participants === undefined ? (this.#flags & DEFERRED) !== 0 : await this.#runRollbacks(this.#participants);
    this.#undone = true;
    return !this.#inFlight && !this.#participants?.flushFailed && (removed || !this.#pointerWasRead);
  }

  async #runRollbacks(participants: Participants<Transaction>): Promise<boolean> {
    // A program that has tried to commit has finished its writes.
    if (this.#failure !== undefined || this.#flags & DEFERRED) return participants.rollback();
    const rollbacks = new Pending();
    this.#rollbacks = rollbacks;
    const removed = await rollbacks.call(() => {
      rollbacks.watch();
      return participants.rollback();
    });
    rollbacks.stop();
    this.#rollbacks = undefined;
    return removed;
  }

  #patience(): CallOptions {
    const hurried = this.#closeOptions.signal?.aborted || isImpatient(this.#failure?.error);
    return hurried ? { timeoutMs: Math.min(HURRIED_MS, this.#dispatcher.timeoutMs) } : this.#closeOptions;
  }

  async #close(): Promise<void> {
    while (this.#busy) await this.#idle();
    const dispatcher = this.#dispatcher;
    if (this.#state === "sent" && this.#failure?.error instanceof AbortError) {
      // Without an answer the outcome stays unknown, which the commit's error has reported.
      const status = await askStatus(dispatcher, Op.settle, this.#pointer, this.#patience()).catch(() => undefined);
      if (status !== undefined) await this.#learn(status);
    }
    if (this.outcome !== "not-committed") return this.#release();
    const mustTell = this.#state !== "ended";
    this.#state = "ended";
    this.#busy = true; // Refuses an abort from a rollback.
    const clean = await this.#rollBack();
    this.#leave();
    if (mustTell && this.#lifetime.aged) await this.#checkReads(this.#patience());
    if (mustTell) await endQuietly(dispatcher, clean ? Op.abort : Op.invalidate, this.#pointer, this.#lifetime.deadline, this.#patience());
  }
}

/** Whether the caller stopped waiting, or its time ran out. */
function isImpatient(error: unknown): boolean {
  return error instanceof AbortError || error instanceof UnavailableError;
}
