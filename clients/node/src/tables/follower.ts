// A consumer of the change feed.

import { performance } from "node:perf_hooks";
import * as check from "../arguments.js";
import type { Dispatcher } from "../dispatcher.js";
import { AbortError, InvalidStateError } from "../errors.js";
import { CALL, checkNames } from "../option-names.js";
import { nothing } from "../requests.js";
import type { CallOptions } from "../types.js";
import type { Reader, Writer } from "../wire.js";
import * as arg from "./arguments.js";
import { Attempt, PLAIN } from "./attempt.js";
import { abort, Follow, FollowCall, readPointer, WAIT_MS_MAX } from "./calls.js";
import type { Filter } from "./filter.js";
import * as names from "./option-names.js";
import { readAll, readCommit, readExtendedCommit } from "./records.js";
import { TableSnapshot } from "./transaction.js";
import type { TableCommit, TableSnapshotOptions } from "./types.js";

/** The committed transactions in commit order. It keeps its place after an error, and needs no closing. */
export class Follower {
  readonly #dispatcher: Dispatcher;
  readonly #holder: string;
  readonly #filter: Filter | undefined;
  #cursor: Uint8Array = new Uint8Array();
  /** The position of the cursor. */
  #fetched = "";
  /** The commits that a loop has fetched and not yet got, last first, and the position before them. */
  #unread: TableCommit[] = [];
  #beforeUnread = "";
  #busy = false;

  /** @internal */
  constructor(dispatcher: Dispatcher, holder: string, filter?: Filter) {
    this.#dispatcher = dispatcher;
    this.#holder = holder;
    this.#filter = filter;
  }

  /** The position up to which the program has got all commits. Store it, and resume with it as `after`. */
  get position(): string {
    return this.#unread.length > 0 ? this.#beforeUnread : this.#fetched;
  }

  /** The next commits, as soon as there is one, or none after `waitMs`. The call's `timeoutMs` comes on top of the wait. */
  async poll(waitMs = 0, options: CallOptions = check.NO_OPTIONS): Promise<TableCommit[]> {
    checkNames("follower.poll", options, CALL, arguments[2]);
    await this.#fetch(check.wait("waitMs", waitMs), options);
    return this.#unread.splice(0).reverse();
  }

  /** The commits one by one, without end. After a `break`, the next loop or `poll` goes on with the next commit. */
  async *commits(options: CallOptions = check.NO_OPTIONS): AsyncIterableIterator<TableCommit> {
    checkNames("follower.commits", options, CALL, arguments[1]);
    for (;;) {
      await this.#fetch(Infinity, options);
      const commit = this.#unread.pop();
      if (commit === undefined) continue;
      this.#beforeUnread = commit.position;
      yield commit;
    }
  }

  [Symbol.asyncIterator](): AsyncIterableIterator<TableCommit> {
    return this.commits();
  }

  /** Durably releases the holder's commits up to this position. Only this call may run beside another. */
  async acknowledge(position: string, options: CallOptions = check.NO_OPTIONS): Promise<void> {
    checkNames("follower.acknowledge", options, CALL, arguments[2]);
    arg.name("position", position);
    check.options(options);
    await this.#dispatcher.submit(
      this.#call(Follow.acknowledge, (out) => out.text(position), nothing),
      options,
    );
  }

  /** A current snapshot. The follower and its holder move on to the first commit that the snapshot lacks. */
  async firstCopy(options: TableSnapshotOptions = check.NO_OPTIONS): Promise<TableSnapshot> {
    checkNames("follower.firstCopy", options, names.SNAPSHOT, arguments[1]);
    const lifetimeMs = arg.lifetimeOf(options);
    const read = (reader: Reader, late: boolean): bigint => {
      const pointer = readPointer(reader, 0n);
      if (late) abort(this.#dispatcher, pointer);
      return pointer;
    };
    const pointer = await this.#ask(Follow.firstCopy, options, (out) => out.varint(lifetimeMs), read);
    return new TableSnapshot(new Attempt(this.#dispatcher, PLAIN, options, pointer));
  }

  /** @internal */
  open(after: string, options: CallOptions): Promise<void> {
    return this.#ask(Follow.open, options, (out) => out.text(after), nothing);
  }

  /** @internal */
  removeHolder(options: CallOptions): Promise<void> {
    return this.#ask(Follow.remove, options, nothing, nothing);
  }

  async #fetch(waitMs: number, options: CallOptions): Promise<void> {
    check.options(options);
    const { timeoutMs = this.#dispatcher.timeoutMs, signal } = options;
    if (signal?.aborted) throw new AbortError(signal.reason);
    const until = performance.now() + waitMs;
    while (this.#unread.length === 0) {
      const roundEnd = Math.min(until, performance.now() + WAIT_MS_MAX);
      const leftMs = () => Math.max(0, Math.ceil(roundEnd - performance.now()));
      const write = (out: Writer) => out.varint(leftMs());
      const read = (reader: Reader) => readAll(reader, this.#filter === undefined ? readCommit : readExtendedCommit).reverse();
      await this.#ask(Follow.poll, { timeoutMs: leftMs() + timeoutMs, signal }, write, read, (commits) => commits);
      if (performance.now() >= until) break;
    }
  }

  #call<T>(action: number, write: (out: Writer) => void, read: (reader: Reader, late: boolean) => T): FollowCall<[string, T]> {
    const call: FollowCall<[string, T]> = new FollowCall(
      this.#dispatcher,
      { action, holder: this.#holder, cursor: this.#cursor, filter: this.#filter },
      write,
      (reader) => [reader.text(), read(reader, call.done)],
    );
    return call;
  }

  /** Moves the cursor and replaces the unread commits in one step, so that `position` never passes them. */
  async #ask<T>(
    action: number,
    options: CallOptions,
    write: (out: Writer) => void,
    read: (reader: Reader, late: boolean) => T,
    unreadOf: (result: T) => TableCommit[] = () => [],
  ): Promise<T> {
    if (this.#busy) throw new InvalidStateError("the follower takes one call at a time: await the earlier one");
    const call = this.#call(action, write, read);
    this.#busy = true;
    try {
      const [position, result] = await this.#dispatcher.submit(call, options);
      this.#beforeUnread = this.#fetched;
      this.#unread = unreadOf(result);
      this.#fetched = position;
      return result;
    } finally {
      this.#cursor = call.cursor;
      this.#busy = false;
    }
  }
}
