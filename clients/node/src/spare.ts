import { performance } from "node:perf_hooks";
import { type Begun, type Terms, writeBegin } from "./begin.js";
import type { Connection, Request } from "./connection.js";
import type { Dispatcher } from "./dispatcher.js";
import { deadlineOf } from "./lifetime.js";
import { readBeginRefusal } from "./replies.js";
import type { Known } from "./session.js";
import { CHAINED, Op, type Reader } from "./wire.js";

/** The age at which a spare is replaced: its snapshot grows stale, and its lifetime is running. */
const AGE_MS_MAX = 1000;

/** What a transaction needs of its chain. */
export interface Link {
  readonly newSpare?: () => Spare | undefined;
  committed(csn: bigint): void;
}

/**
 * A transaction of a chain that is begun together with the commit before it.
 *
 * The commit never waits for it and never reports its failure. If it is missing or unusable when it is needed, the chain
 * begins as usual, so an error always concerns the caller's own transaction.
 */
export class Spare implements Request {
  readonly op = Op.begin;
  readonly #dispatcher: Dispatcher;
  readonly #terms: Terms;
  #known: Known | undefined;
  #begun: Begun | undefined;
  #askedAt = 0;
  #staleAt = 0;
  #wanted = true;
  /** Whether the commit before it has succeeded. */
  #followsCommit = false;

  constructor(dispatcher: Dispatcher, terms: Terms) {
    this.#dispatcher = dispatcher;
    this.#terms = terms;
  }

  /** The deadline of its transaction. */
  get deadline(): number {
    return deadlineOf(this.#askedAt, false, this.#terms.lifetimeMs);
  }

  /** Follows the commit's first request only. */
  send(connection: Connection, now: number): void {
    if (this.#known !== undefined || !this.#wanted) return;
    this.#known = this.#dispatcher.session.known();
    this.#askedAt = now;
    this.#staleAt = now + Math.min(AGE_MS_MAX, (this.#terms.lifetimeMs ?? Infinity) / 2);
    writeBegin(connection.start(this, CHAINED | this.#dispatcher.session.beginFlag), this.#terms, this.#known.base);
  }

  committed(): void {
    this.#followsCommit = true;
  }

  /** The transaction, if it has begun recently and sees the commit `csn`, which it does not if that had to be resent. */
  take(csn: bigint): Begun | undefined {
    const begun = this.#begun;
    const usable = begun !== undefined && this.#followsCommit && begun.view.csn >= csn && performance.now() < this.#staleAt;
    if (usable) this.release();
    else this.discard();
    return usable ? begun : undefined;
  }

  /** Returns the pointer that the caller must abort, if it has begun. A reply that comes later is aborted. */
  release(): bigint | undefined {
    const pointer = this.#begun?.pointer;
    if (pointer !== undefined) this.#dispatcher.release();
    this.#begun = undefined;
    this.#wanted = false;
    return pointer;
  }

  discard(): void {
    const pointer = this.release();
    if (pointer !== undefined) this.#dispatcher.cleanUp(Op.abort, pointer, this.deadline);
  }

  replied(reader: Reader): void {
    if (this.#known === undefined || readBeginRefusal(reader) !== undefined) return;
    const { session } = this.#dispatcher;
    const pointer = session.readPointers(reader, 1, this.#known);
    const view = session.readView(reader, this.#known);
    if (view !== undefined && this.#wanted) {
      this.#begun = { pointer, view, askedAt: this.#askedAt };
      this.#dispatcher.hold(this.deadline);
    } else this.#dispatcher.cleanUp(Op.abort, pointer, this.deadline);
  }

  refused(): void {}

  failed(): void {}

  lost(): void {}
}
