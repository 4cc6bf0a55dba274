// The requests that return a snapshot: begins, alone or shared, and read snapshots.

import * as check from "./arguments.js";
import { Call } from "./call.js";
import type { Connection, Request } from "./connection.js";
import type { Dispatcher } from "./dispatcher.js";
import { OverloadedError, ProtocolError, type SeriatimError } from "./errors.js";
import { deadlineOf } from "./lifetime.js";
import { type Refusal, readBeginRefusal } from "./replies.js";
import type { Known } from "./session.js";
import { Snapshot } from "./snapshot.js";
import type { BeginOptions } from "./types.js";
import type { View } from "./view.js";
import { Op, PRIORITY, QUEUED, READS, type Reader, type Writer } from "./wire.js";
import { changeId } from "./xxh3.js";

export const LONG = 1;
export const DEFERRED = 2;
export const DETACHED = 4;
const LIFETIME = 8;
const BASE = 16;
const LABEL = 32;
const QUEUE_MS_MAX = 5000;
/** The count then fits in one byte, which can be raised in place. */
const SHARED_MAX = 127;

/** The checked options of a transaction. */
export interface Terms {
  readonly flags: number;
  readonly lifetimeMs: number | undefined;
  readonly label: string | undefined;
  readonly queue: bigint | undefined;
  readonly priority?: Priority;
}

/** What a queued attempt of `run` asks for. */
export interface Priority {
  /** When the run first queued. */
  readonly since: number;
  readonly leaseMs: number;
  readonly reserved: readonly bigint[];
  /** How many IDs at the end of `reserved` the transaction only reads. */
  readonly reservedReads: number;
  /** Whether the transaction only reads the queue's ID. */
  readonly isReader: boolean;
}

export interface Begun {
  readonly pointer: bigint;
  readonly view: View;
  /** A time before the request was sent. */
  readonly askedAt: number;
}

const DEFAULT_TERMS: Terms = { flags: 0, lifetimeMs: undefined, label: undefined, queue: undefined };

export function termsOf(options: BeginOptions): Terms {
  if (options === check.NO_OPTIONS) return DEFAULT_TERMS;
  check.options(options);
  const { long, deferred, detached, lifetimeMs, label, queue } = options;
  return {
    flags:
      (check.flag("long", long) ? LONG : 0) |
      (check.flag("deferred", deferred) ? DEFERRED : 0) |
      (check.flag("detached", detached) ? DETACHED : 0),
    lifetimeMs: lifetimeMs === undefined ? undefined : check.duration("lifetimeMs", lifetimeMs),
    label: label === undefined ? undefined : check.label(label),
    queue: queue === undefined ? undefined : typeof queue === "bigint" ? check.u64("queue", queue) : changeId(queue),
  };
}

/** Writes the body of a begin of one transaction. */
export function writeBegin(out: Writer, terms: Terms, base: Pick<View, "boot" | "number"> | undefined): void {
  const { flags, lifetimeMs, label } = terms;
  out.u8(flags | (lifetimeMs === undefined ? 0 : LIFETIME) | (base === undefined ? 0 : BASE) | (label === undefined ? 0 : LABEL)).u8(1);
  if (lifetimeMs !== undefined) out.varint(lifetimeMs);
  if (base !== undefined) out.u64(base.boot).bigVarint(base.number);
  if (label !== undefined) out.text(label);
  out.endFrame();
}

/** A call whose reply has a snapshot. After a mismatch it is repeated once, without a base. */
abstract class ViewCall<T> extends Call<T> {
  protected withBase = true;

  mismatched(): void {
    if (this.withBase) this.dispatcher.enqueue(this);
    else this.fail(new ProtocolError("a full snapshot does not match its digest: check the server and the network"));
    this.withBase = false;
  }
}

export class BeginCall extends ViewCall<Begun> {
  readonly terms: Terms;
  /** A shared begin was refused, perhaps only for its count. */
  alone = false;

  constructor(dispatcher: Dispatcher, terms: Terms) {
    super(dispatcher);
    this.terms = terms;
  }

  send(connection: Connection, now: number): void {
    const { terms, dispatcher } = this;
    const { queue, priority } = terms;
    const shares = queue === undefined && this.withBase && !this.alone;
    if (shares && connection.shared instanceof BeginRequest && connection.shared.join(this, connection)) return;
    const request = new BeginRequest(dispatcher, this, dispatcher.session.known(this.withBase), now);
    const hasReads = priority !== undefined && (priority.isReader || priority.reservedReads > 0);
    const flags = QUEUED | (priority === undefined ? 0 : PRIORITY) | (hasReads ? READS : 0);
    const out = connection.start(request, (queue === undefined ? 0 : flags) | dispatcher.session.beginFlag);
    if (queue !== undefined) {
      // The wait ends well before the call, the connection or the transaction would time out.
      const limit = Math.min(this.deadline - now, dispatcher.replyMs, terms.lifetimeMs || Infinity);
      out.u64(queue).varint(Math.floor(Math.min(QUEUE_MS_MAX, limit / 2)));
      if (priority !== undefined) {
        for (const ms of [now - priority.since, priority.leaseMs]) out.varint(Math.floor(Math.min(Math.max(ms, 0), 2 ** 32 - 1)));
        out.varint(priority.reserved.length);
        for (const id of priority.reserved) out.u64(id);
        // The last byte says that it reserves no ranges.
        if (hasReads)
          out
            .u8(priority.isReader ? 1 : 0)
            .varint(priority.reservedReads)
            .u8(0);
      }
    }
    request.countAt = out.size + 1;
    writeBegin(out, terms, request.known.base);
    if (shares) connection.shared = request;
  }
}

/** One Begin frame, for the calls with equal terms that are written together. */
class BeginRequest implements Request {
  readonly op = Op.begin;
  readonly known: Known;
  countAt = 0;
  readonly #dispatcher: Dispatcher;
  readonly #terms: Terms;
  readonly #calls: BeginCall[];
  readonly #askedAt: number;

  constructor(dispatcher: Dispatcher, first: BeginCall, known: Known, askedAt: number) {
    this.#askedAt = askedAt;
    this.#dispatcher = dispatcher;
    this.#terms = first.terms;
    this.#calls = [first];
    this.known = known;
  }

  join(call: BeginCall, connection: Connection): boolean {
    const { flags, lifetimeMs, label } = this.#terms;
    if (call.terms.flags !== flags || call.terms.lifetimeMs !== lifetimeMs || call.terms.label !== label) return false;
    if (this.#calls.length >= Math.min(SHARED_MAX, connection.server?.beginsMax ?? 1)) return false;
    connection.out.patch(this.countAt, this.#calls.push(call));
    return true;
  }

  replied(reader: Reader): void {
    const dispatcher = this.#dispatcher;
    const calls = this.#calls;
    const refusal = readBeginRefusal(reader);
    if (refusal !== undefined) {
      if (calls.length === 1) throw refusal;
      for (const call of calls) {
        call.alone = true;
        if (refusal instanceof OverloadedError) call.retry(refusal);
        else dispatcher.enqueue(call);
      }
      return;
    }
    let pointer = dispatcher.session.readPointers(reader, calls.length, this.known);
    const view = dispatcher.session.readView(reader, this.known);
    for (const call of calls) {
      // Without the abort it would expire, and stay in the invalid set. A later snapshot would not be this transaction's.
      if (call.done || view === undefined) {
        dispatcher.cleanUp(Op.abort, pointer, deadlineOf(this.#askedAt, (call.terms.flags & LONG) !== 0, call.terms.lifetimeMs));
      }
      if (view === undefined) call.mismatched();
      else call.succeed({ pointer, view, askedAt: this.#askedAt });
      pointer++;
    }
  }

  refused(refusal: Refusal): void {
    for (const call of this.#calls) call.refused(refusal);
  }

  failed(error: SeriatimError): void {
    for (const call of this.#calls) call.failed(error);
  }

  lost(why: SeriatimError): void {
    for (const call of this.#calls) call.lost(why);
  }
}

export class SnapshotCall extends ViewCall<Snapshot> implements Request {
  readonly op = Op.snapshot;
  #known!: Known;
  #expiresAt = 0;

  send(connection: Connection, now: number): void {
    this.#known = this.dispatcher.session.known(this.withBase);
    this.#expiresAt = now + (connection.server?.snapshotAgeMs ?? 0);
    const { base } = this.#known;
    const out = connection.start(this).u8(base === undefined ? 0 : 1);
    if (base !== undefined) out.u64(base.boot).bigVarint(base.number);
    out.endFrame();
  }

  replied(reader: Reader): void {
    const view = this.dispatcher.session.readView(reader, this.#known);
    if (view === undefined) this.mismatched();
    else this.succeed(new Snapshot(view, () => this.#expiresAt));
  }
}
