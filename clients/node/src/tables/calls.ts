// The calls to a table server, and the failures in their replies.

import { SimpleCall } from "../call.js";
import type { Connection } from "../connection.js";
import type { Dispatcher } from "../dispatcher.js";
import {
  FeedError,
  ForbiddenError,
  InvalidArgumentError,
  inDoubt,
  LostError,
  OverloadedError,
  type SeriatimError,
  StoreError,
  TableConflictError,
  UnavailableError,
} from "../errors.js";
import type { Refusal } from "../replies.js";
import { malformed, Op, printable, type Reader, type Writer } from "../wire.js";
import { textOrBytes } from "./records.js";

const Fault = { again: 1, conflict: 2, lost: 3, invalid: 4, unavailable: 5, unknown: 7, feed: 8, forbidden: 9 } as const;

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
      return new FeedError(message, (["gone", "restored"] as const)[reader.u8() - 1] ?? "other", reader.text() || undefined);
    case Fault.forbidden:
      return new ForbiddenError(message);
    default:
      reader.skip(reader.remaining); // A newer kind may have further fields.
      return new StoreError(message);
  }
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

/** A Commit or a Settle. Once a commit may have taken effect, only a result or a `failure` ends the doubt. */
export class OutcomeCall extends TableCall<void> {
  readonly #pointer: bigint;
  /** The number of requests that may have committed the transaction. */
  #copies: number;
  /** Adds a request to the write of the first copy. */
  sendBeside: ((connection: Connection) => void) | undefined;

  constructor(dispatcher: Dispatcher, pointer: bigint, sentBefore: boolean, write: (out: Writer) => void) {
    super(dispatcher, Op.transaction, write, (reader) => {
      readPointer(reader, pointer);
      reader.anyVarint(); // The commit number.
    });
    this.#pointer = pointer;
    this.#copies = sentBefore ? 1 : 0;
  }

  override send(connection: Connection): void {
    this.sendBeside?.(connection);
    this.sendBeside = undefined;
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

/** A request of a follower, whose reply starts with a cursor. */
export class FollowCall<T> extends TableCall<T> {
  constructor(
    dispatcher: Dispatcher,
    public cursor: Uint8Array,
    write: (out: Writer) => void,
    read: (reader: Reader) => T,
  ) {
    super(dispatcher, Op.follow, write, read);
  }

  /** A reply that is malformed or too late leaves the cursor, or its commits would be skipped. */
  override replied(reader: Reader): void {
    const [cursor, awaited] = [reader.blob(), !this.done];
    super.replied(reader);
    if (awaited && cursor.length > 0) this.cursor = cursor;
  }
}
