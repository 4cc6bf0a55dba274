import { isUtf8 } from "node:buffer";
import type { Key, Outcome, Status } from "./types.js";

/** What has ended the attempts of a transaction on tables: the option `attempts`, `deadlineMs`, `timeoutMs` or `lifetimeMs`. */
export type RunLimit = "attempts" | "deadline" | "client-timeout" | "transaction-timeout";

/** The base class of this client's errors. */
export class SeriatimError extends Error {
  override name = "SeriatimError";
  /** Whether running the whole transaction again may help. */
  readonly retryable: boolean = false;
  /** For an error of `commit`, `record` or `run`: whether the transaction has committed. */
  readonly outcome: Outcome = "not-committed";
  /** Set if a transaction on tables could have been tried again, and the client has given up at this limit. */
  declare readonly limit?: RunLimit;

  /** For `JSON.stringify`: the message, the fields and the cause. Pointers and other bigints become decimal strings. */
  toJSON(): Record<string, unknown> {
    const { message, cause } = this;
    // The other fields of a foreign error may be circular.
    const plain = cause instanceof Error ? { name: cause.name, message: cause.message } : undefined;
    return withoutBigints({ ...this, message, cause: cause instanceof SeriatimError ? cause.toJSON() : plain });
  }
}

function withoutBigints(fields: object): Record<string, unknown> {
  return JSON.parse(JSON.stringify(fields, (_, value) => (typeof value === "bigint" ? value.toString() : value)));
}

/** An argument has the wrong type or an impossible value. Nothing was sent, unless a table server has refused it. */
export class InvalidArgumentError extends SeriatimError {
  override name = "InvalidArgumentError";
}

/** A transaction or chain was used after its end, or during another of its calls. Nothing was sent. */
export class InvalidStateError extends SeriatimError {
  override name = "InvalidStateError";

  constructor(
    message: string,
    override readonly outcome: Outcome = "not-committed",
  ) {
    super(message);
  }
}

/** The call's signal was aborted. `cause` is the signal's reason. Name and `code` are those of Node's own APIs. */
export class AbortError extends SeriatimError {
  override name = "AbortError";
  readonly code = "ABORT_ERR";
  override readonly outcome: Outcome;

  /** @param pointer The transaction, if its commit may have been sent: pass it to `client.settle`. */
  constructor(
    cause: unknown,
    readonly pointer?: bigint,
  ) {
    super(`the call was cancelled${pointer === undefined ? "" : `, and ${settleAdvice(pointer)}`}`, { cause });
    this.outcome = pointer === undefined ? "not-committed" : "unknown";
  }
}

/** A transaction that committed after this one began changed one of its keys. */
export class ConflictError extends SeriatimError {
  override name = "ConflictError";
  override readonly retryable = true;
  /** The key, as it was passed to the transaction. */
  readonly key: Key | undefined;
  readonly changeId: bigint;
  /** The winner's commit number, or 0 if it has reserved the key and not committed yet. */
  readonly csn: bigint;
  /** The winner's pointer, if the server still knows it. */
  readonly winner: bigint | undefined;
  /** The winner's label, or an empty string. */
  readonly label: string;

  constructor(conflict: Pick<ConflictError, "key" | "changeId" | "csn" | "winner" | "label">) {
    const { key, changeId, csn, winner, label } = conflict;
    const whose = label === "" ? "" : ` of ${JSON.stringify(label)}`;
    const what = csn === 0n ? "a reservation" : `commit ${csn}`;
    super(`conflict over ${describeKey(key, changeId)} with ${what}${whose}: run the transaction again`);
    this.key = key;
    this.changeId = changeId;
    this.csn = csn;
    this.winner = winner;
    this.label = label;
  }
}

/** A conflict in a table. Its `key` is a string if it is valid UTF-8, and its `changeId` is 0. */
export class TableConflictError extends ConflictError {
  override name = "TableConflictError";
  declare readonly key: Key;
  readonly table: string;
  /** Whether `key` is the prefix of a scanned range. */
  readonly range: boolean;

  constructor(message: string, conflict: Pick<TableConflictError, "table" | "key" | "range" | "csn" | "winner" | "label">) {
    super({ ...conflict, changeId: 0n });
    this.message = message;
    this.table = conflict.table;
    this.range = conflict.range;
  }
}

/** A transaction on tables has ended without a commit: by its `lifetimeMs`, a lost connection, a failover or an operator. */
export class LostError extends SeriatimError {
  override name = "LostError";
  override readonly retryable: boolean = true;
}

/** A store of the table server has failed, or does not belong to the database. */
export class StoreError extends SeriatimError {
  override name = "StoreError";
}

/** The client's token lacks a right for a table, a topic or a consumer. The message says how to grant it. */
export class ForbiddenError extends SeriatimError {
  override name = "ForbiddenError";
}

/** The feed does not go on from the follower's position. */
export class FeedError extends SeriatimError {
  override name = "FeedError";
  /** Set if a consumer, or a follower with a filter, lacks the option `drops` for the next commit. The `reason` is then "gone". */
  declare readonly cleared?: boolean;

  /** @param position The start of the remaining entries if `reason` is "gone", and the last one kept if it is "restored". */
  constructor(
    message: string,
    readonly reason: "gone" | "restored" | "other",
    readonly position: string | undefined,
  ) {
    super(message);
  }
}

/** The table server or its database cannot do this. The message names the remedy. */
export class UnsupportedError extends SeriatimError {
  override name = "UnsupportedError";
}

/** An earlier transaction with the same idempotency key has committed, so this one has done nothing. */
export class AlreadyCommittedError extends SeriatimError {
  override name = "AlreadyCommittedError";

  /** @param resultBytes What the earlier transaction has passed to `setResult`, or else no bytes. */
  constructor(
    message: string,
    readonly resultBytes: Uint8Array,
  ) {
    super(message);
  }

  /** `resultBytes` as text. It throws a `DecodeError` if they are not UTF-8. */
  get result(): string {
    if (!isUtf8(this.resultBytes)) throw new DecodeError("the stored result is not UTF-8 text: read it with resultBytes");
    return Buffer.from(this.resultBytes).toString();
  }
}

/** An earlier transaction has committed another request with the same idempotency key. This request has not been carried out. */
export class IdempotencyKeyReusedError extends SeriatimError {
  override name = "IdempotencyKeyReusedError";
}

/** A kind of condition: that of `insert`, `expectAbsent`, `expectPresent` or `expect`, or the `atLeast` or `atMost` of an add. */
export type Condition = "insert" | "absent" | "present" | "value" | "floor" | "ceiling";

/** A condition has not held at the commit, so the transaction has written nothing. */
export class ConditionFailedError extends SeriatimError {
  override name = "ConditionFailedError";
  readonly condition: Condition;
  readonly table: string;
  /** A string if it is valid UTF-8. */
  readonly key: Key;
  /** Whether the key had a value. */
  readonly exists: boolean;
  /** That value, unless it has over 64 KiB or the client's token may not read the table. */
  readonly foundBytes: Uint8Array | undefined;

  constructor(message: string, failed: Pick<ConditionFailedError, "condition" | "table" | "key" | "exists" | "foundBytes">) {
    super(message);
    this.condition = failed.condition;
    this.table = failed.table;
    this.key = failed.key;
    this.exists = failed.exists;
    this.foundBytes = failed.foundBytes;
  }

  /** `foundBytes` as text. It throws a `DecodeError` if they are not UTF-8. */
  get found(): string | undefined {
    if (this.foundBytes === undefined) return undefined;
    if (!isUtf8(this.foundBytes)) throw new DecodeError("the value that was found is not UTF-8 text: read it with foundBytes");
    return Buffer.from(this.foundBytes).toString();
  }

  /** After a floor or a ceiling, the counter's number before the add, unless that is beyond 64 bits. */
  get counter(): bigint | undefined {
    if (this.condition !== "floor" && this.condition !== "ceiling") return undefined;
    if (!this.exists) return 0n;
    return this.foundBytes?.length === 8 ? Buffer.from(this.foundBytes).readBigInt64BE() : undefined;
  }
}

/** Stored bytes were read as text, as a counter or as a tuple, and are none. The transaction stays usable. */
export class DecodeError extends SeriatimError {
  override name = "DecodeError";
}

/** The transaction is too old for conflict detection. */
export class TooOldError extends SeriatimError {
  override name = "TooOldError";
  override readonly retryable = true;
}

/** An atomic batch that is still being applied writes or has read one of the keys. */
export class HeldError extends SeriatimError {
  override name = "HeldError";
  override readonly retryable = true;
}

/** The transaction outlived its `lifetimeMs`, and is invalid now. */
export class ExpiredError extends SeriatimError {
  override name = "ExpiredError";
  override readonly retryable = true;
}

/** The transaction had already ended; see `status`. */
export class NotInProgressError extends SeriatimError {
  override name = "NotInProgressError";
  override readonly retryable: boolean;
  override readonly outcome: Outcome;

  constructor(readonly status: Status) {
    const retryable = status.outcome === "not-committed";
    const state = status.state === "invalid" ? `invalid (${status.cause})` : status.state;
    super(`the transaction is no longer in progress, but ${state}: ${retryable ? "run it again" : "do not run it again"}`);
    this.retryable = retryable;
    this.outcome = status.outcome;
  }
}

/** The options of a transaction, or the number of timestamps, are outside the server's limits. */
export class BeginRefusedError extends SeriatimError {
  override name = "BeginRefusedError";
}

/** A commit, record or checkpoint is outside a limit or a rule. The transaction stays open. */
export class CommitRefusedError extends SeriatimError {
  override name = "CommitRefusedError";
}

/** A store is not registered, reported a bound that was never issued, or exceeds the limit of stores. */
export class StoreRefusedError extends SeriatimError {
  override name = "StoreRefusedError";
}

/** No server replied before the deadline, or the client is closed. */
export class UnavailableError extends SeriatimError {
  override name = "UnavailableError";
  override readonly retryable: boolean = true;
}

/** The server stayed at one of its limits until the deadline. */
export class OverloadedError extends UnavailableError {
  override name = "OverloadedError";
}

/** A commit may have been sent, and no server has given its outcome. Call `client.settle(error.pointer)`. */
export class UnknownOutcomeError extends SeriatimError {
  override name = "UnknownOutcomeError";
  override readonly outcome = "unknown";

  constructor(
    readonly pointer: bigint,
    options?: { cause?: unknown },
  ) {
    super(settleAdvice(pointer), options);
  }
}

/** The server's certificate has an untrusted issuer, names another host, or has expired. */
export class UntrustedError extends SeriatimError {
  override name = "UntrustedError";
}

/** The snapshot has expired, so its versions may have been removed. */
export class SnapshotTooOldError extends SeriatimError {
  override name = "SnapshotTooOldError";
  override readonly retryable = true;
}

/** The server has lost acknowledged state. No guarantee holds: stop. */
export class WentBackError extends SeriatimError {
  override name = "WentBackError";
}

/** The server's reply violates the protocol. */
export class ProtocolError extends SeriatimError {
  override name = "ProtocolError";
}

/** The server refused a request as a whole. */
export class ServerError extends SeriatimError {
  override name = "ServerError";

  /** @param code The code in the wire protocol's table of errors. */
  constructor(
    readonly code: number,
    message: string,
    override readonly retryable: boolean = false,
  ) {
    super(message);
  }
}

/** The token is missing or unknown, or its role does not permit the request. */
export class UnauthorizedError extends ServerError {
  override name = "UnauthorizedError";
}

/** The address leads to another sequencer or database than the one that this client knows, or to the wrong kind of server. */
export class WrongStoreError extends ServerError {
  override name = "WrongStoreError";
}

/**
 * The error that a commit or a run reports. One that passed through the user's code may come from another call, and state an
 * outcome or a pointer that is not this transaction's. It is never changed in place, because several calls can share one error.
 * @internal
 */
export function withOutcome(error: unknown, outcome: Outcome, pointer: bigint): unknown {
  if (!(error instanceof SeriatimError)) return error;
  const hasOtherPointer = (error instanceof UnknownOutcomeError || error instanceof AbortError) && (error.pointer ?? pointer) !== pointer;
  // The failure of a run's own idempotency key does not come here.
  const foreign = hasOtherPointer || error instanceof AlreadyCommittedError || error instanceof IdempotencyKeyReusedError;
  if (!foreign && (error.outcome === outcome || error.outcome === "unknown")) return error;
  if (outcome === "unknown") return new UnknownOutcomeError(pointer, { cause: error });
  const message = `${error.message} (from another call: the outcome of this transaction is "${outcome}")`;
  if (foreign) return Object.assign(new SeriatimError(message, { cause: error }), { outcome });
  return Object.assign(copyOf(error, message), { outcome, retryable: false });
}

/**
 * The error of a commit that may have taken effect.
 * @internal
 */
export function inDoubt(cause: SeriatimError, pointer: bigint): SeriatimError {
  return cause instanceof AbortError ? new AbortError(cause.cause, pointer) : new UnknownOutcomeError(pointer, { cause });
}

/**
 * An error of the same class with the same fields, and with the stack of the running code.
 * @internal
 */
export function copyOf(error: SeriatimError, message = error.message): SeriatimError {
  const copy = new Error(message, "cause" in error ? { cause: error.cause } : undefined);
  return Object.assign(Object.setPrototypeOf(copy, Object.getPrototypeOf(error)), error);
}

/**
 * Rejects with a copy whose stack names the functions that await the result. The original comes from a socket or a timer, and may
 * be shared. Recording the stack when a call starts would slow those that succeed.
 * @internal
 */
export async function rejection(error: SeriatimError): Promise<never> {
  // The first step lets the caller's promise adopt this one, and V8 then follows the chain.
  await undefined;
  await undefined;
  throw copyOf(error);
}

function settleAdvice(pointer: bigint): string {
  return `it is not known whether transaction ${pointer} committed: call client.settle(${pointer}n) before you run it again`;
}

/** @internal */
export function describeKey(key: Key | undefined, changeId: bigint): string {
  if (key === undefined) return `change ID ${changeId.toString(16).padStart(16, "0")}`;
  return typeof key === "string" ? JSON.stringify(key) : `the bytes ${Buffer.from(key).toString("hex")}`;
}
