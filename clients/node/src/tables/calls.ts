// The calls to a table server, and the failures in their replies.

import { SimpleCall } from "../call.js";
import type { Connection, KeepSpare } from "../connection.js";
import type { Dispatcher } from "../dispatcher.js";
import {
  AlreadyCommittedError,
  type Condition,
  ConditionFailedError,
  FeedError,
  ForbiddenError,
  IdempotencyKeyReusedError,
  InvalidArgumentError,
  inDoubt,
  LostError,
  OverloadedError,
  type SeriatimError,
  StoreError,
  TableConflictError,
  UnavailableError,
  UnsupportedError,
} from "../errors.js";
import type { Refusal } from "../replies.js";
import { CHAINED, malformed, Op, printable, type Reader, type Writer } from "../wire.js";
import { type Filter, writeFilter } from "./filter.js";
import { textOrBytes } from "./records.js";

const Fault = {
  again: 1,
  conflict: 2,
  lost: 3,
  invalid: 4,
  unavailable: 5,
  unknown: 7,
  feed: 8,
  forbidden: 9,
  unsupported: 10,
  repeated: 11,
  reused: 12,
  condition: 13,
} as const;
/** In the order of their codes. */
const CONDITIONS: readonly Condition[] = ["insert", "absent", "present", "value", "floor", "ceiling"];
const FeedReason = { gone: 1, restored: 2, cleared: 4 } as const;

/** The actions of Follow. The last two need the extended form. */
export const Follow = { open: 0, poll: 1, acknowledge: 2, firstCopy: 3, remove: 4, consume: 5, watch: 6 } as const;
/** The longest wait of the server in one Follow. */
export const WAIT_MS_MAX = 10_000;

export interface Failure {
  readonly error: SeriatimError;
  /** The next attempt should start without a pause. */
  readonly atOnce: boolean;
  readonly pauseMs: number;
}

function readError(reader: Reader, kind: number): SeriatimError {
  const message = printable(reader.text());
  switch (kind) {
    case Fault.again:
      return new OverloadedError(message);
    case Fault.conflict: {
      const place = { table: reader.text(), key: textOrBytes(reader.blob()), range: reader.flag() };
      return new TableConflictError(message, {
        ...place,
        winner: reader.u64() || undefined,
        csn: reader.bigVarint(),
        label: reader.text(),
      });
    }
    case Fault.lost:
      return new LostError(message);
    case Fault.invalid:
      return new InvalidArgumentError(message);
    case Fault.unavailable:
    case Fault.unknown:
      return new UnavailableError(message);
    case Fault.feed:
      return readFeedError(reader, message);
    case Fault.forbidden:
      return new ForbiddenError(message);
    case Fault.unsupported:
      return new UnsupportedError(message);
    case Fault.repeated:
      return new AlreadyCommittedError(message, reader.blob());
    case Fault.reused:
      return new IdempotencyKeyReusedError(message);
    case Fault.condition: {
      const condition = CONDITIONS[reader.u8()];
      if (condition === undefined) throw malformed("an unknown kind of condition");
      const place = { table: reader.text(), key: textOrBytes(reader.blob()), exists: reader.flag() };
      return new ConditionFailedError(message, { condition, ...place, foundBytes: reader.flag() ? reader.blob() : undefined });
    }
    default:
      reader.skip(reader.remaining); // A newer kind may have further fields.
      return new StoreError(message);
  }
}

function readFeedError(reader: Reader, message: string): FeedError {
  const reason = reader.u8();
  const position = reader.text() || undefined;
  if (reason === FeedReason.gone) return new FeedError(message, "gone", position);
  if (reason === FeedReason.restored) return new FeedError(message, "restored", position);
  if (reason !== FeedReason.cleared) return new FeedError(message, "other", position);
  // Programs switch over the three reasons, and what they do after "gone" is right here too: they copy the tables again.
  const advice = "to receive such commits, pass { drops: true } and handle commit.cleared";
  return Object.assign(new FeedError(`${message} (${advice})`, "gone", position), { cleared: true });
}

/** Reads the pointer that starts a result. `expected` is 0 after a begin. */
export function readPointer(reader: Reader, expected: bigint): bigint {
  const pointer = reader.u64();
  if (expected === 0n ? pointer === 0n : pointer !== expected) throw malformed("the pointer of another transaction");
  return pointer;
}

/** Aborts in the background, and without a retry: a lost connection has the same effect. */
export function abort(dispatcher: Dispatcher, pointer: bigint): void {
  dispatcher.cleanUp(Op.transaction, pointer, 0);
}

/** A request that is repeated after Again. `read` also gets a result that arrives after the caller has left. */
export class TableCall<T> extends SimpleCall<T> {
  /** The failure with which the server has ended the call. */
  failure: Failure | undefined;

  override replied(reader: Reader): void {
    const kind = reader.u8();
    if (kind === 0) super.replied(reader);
    else if (!this.done) {
      const [flags, pauseMs] = [reader.u8(), reader.varint()];
      const error = Object.assign(readError(reader, kind), { retryable: (flags & 1) !== 0 });
      reader.end();
      if (kind === Fault.again) this.retry(error, pauseMs);
      else {
        if (kind !== Fault.unknown) this.failure = { error, atOnce: (flags & 2) !== 0, pauseMs };
        this.fail(error);
      }
    }
  }
}

/** The result of a Commit or a Settle. */
interface Committed {
  /** False if the server has found nothing to write, as after the delete of an empty range. */
  readonly hasWrites: boolean;
  /** The plain form lacks it. */
  readonly position: string | undefined;
  /** The totals and the numbers of appends, in the order of their writes. The plain form lacks them too. */
  readonly numbers: bigint[];
}

/** A Commit or a Settle. Once a commit may have taken effect, only a result or a `failure` ends the doubt. */
export class OutcomeCall extends TableCall<Committed> {
  readonly #pointer: bigint;
  /** The number of requests that may have committed the transaction. */
  #copies: number;
  keepSpare: KeepSpare | undefined;

  constructor(dispatcher: Dispatcher, pointer: bigint, sentBefore: boolean, write: (out: Writer) => void, op: number = Op.transaction) {
    super(dispatcher, op, write, (reader) => {
      readPointer(reader, pointer);
      const csn = reader.anyVarint();
      const position = op === Op.transaction ? undefined : reader.text() || undefined;
      const numbers: bigint[] = [];
      while (op !== Op.transaction && reader.remaining > 0) numbers.push(reader.i64());
      return { hasWrites: csn !== 0, position, numbers };
    });
    this.#pointer = pointer;
    this.#copies = sentBefore ? 1 : 0;
  }

  /** For a Commit whose body starts with the begin of a spare. */
  askForSpare(keep: KeepSpare): void {
    this.flags = CHAINED;
    this.keepSpare = keep;
  }

  override send(connection: Connection): void {
    this.#copies++;
    super.send(connection);
  }

  override refused(refusal: Refusal): void {
    if (!refusal.mayHaveRun) this.#copies--;
    super.refused(refusal);
  }

  override fail(error: SeriatimError): void {
    super.fail(this.#copies > 0 && this.failure === undefined ? inDoubt(error, this.#pointer) : error);
  }
}

/** The first fields of a Follow. A filter makes the request an extended one. */
export interface FollowHead {
  readonly action: number;
  readonly holder: string;
  readonly cursor?: Uint8Array;
  readonly filter: Filter | undefined;
}

/** A request of a follower, whose reply starts with a cursor. */
export class FollowCall<T> extends TableCall<T> {
  cursor: Uint8Array;

  /** @param write Writes the further fields of the action. */
  constructor(dispatcher: Dispatcher, head: FollowHead, write: (out: Writer) => void, read: (reader: Reader) => T) {
    const { action, holder, cursor, filter } = head;
    const writeAll = (out: Writer): void => {
      // Watch never sends a cursor, even if a failure has brought one.
      out
        .u8(action)
        .text(holder)
        .blob(cursor === undefined ? "" : this.cursor);
      if (filter !== undefined) writeFilter(out, filter);
      write(out);
    };
    super(dispatcher, filter === undefined ? Op.follow : Op.extendedFollow, writeAll, read);
    this.cursor = cursor ?? new Uint8Array();
  }

  /** A reply that is malformed or too late leaves the cursor, or its commits would be skipped. */
  override replied(reader: Reader): void {
    const [cursor, awaited] = [reader.blob(), !this.done];
    super.replied(reader);
    if (awaited && cursor.length > 0) this.cursor = cursor;
  }
}
