// The client's errors, as the conformance suite names them.

import * as seriatim from "../src/index.js";
import { Failed, shown } from "./driver.js";

/** A subclass comes before its base. */
const KINDS: [abstract new (...args: never[]) => Error, string][] = [
  [seriatim.ConflictError, "conflict"],
  [seriatim.LostError, "lost"],
  [seriatim.StoreError, "store"],
  [seriatim.ForbiddenError, "forbidden"],
  [seriatim.FeedError, "feed"],
  [seriatim.UnsupportedError, "unsupported"],
  [seriatim.AlreadyCommittedError, "already-committed"],
  [seriatim.IdempotencyKeyReusedError, "idempotency-key-reused"],
  [seriatim.ConditionFailedError, "condition-failed"],
  [seriatim.TooOldError, "too-old"],
  [seriatim.SnapshotTooOldError, "snapshot-too-old"],
  [seriatim.HeldError, "held"],
  [seriatim.ExpiredError, "expired"],
  [seriatim.NotInProgressError, "not-in-progress"],
  [seriatim.BeginRefusedError, "begin-refused"],
  [seriatim.CommitRefusedError, "commit-refused"],
  [seriatim.StoreRefusedError, "store-refused"],
  [seriatim.UnavailableError, "unavailable"],
  [seriatim.UnknownOutcomeError, "unknown-outcome"],
  [seriatim.UntrustedError, "untrusted"],
  [seriatim.UnauthorizedError, "unauthorized"],
  [seriatim.WrongStoreError, "wrong-store"],
  [seriatim.ServerError, "server"],
  [seriatim.WentBackError, "went-back"],
  [seriatim.ProtocolError, "protocol"],
  [seriatim.InvalidArgumentError, "invalid-argument"],
  [seriatim.AbortError, "cancelled"],
  [Failed, "failed"],
];

export function kindOf(error: unknown): string {
  return KINDS.find(([type]) => error instanceof type)?.[1] ?? "other";
}

export function describe(error: unknown, outcome: seriatim.Outcome | undefined): object {
  return {
    kind: kindOf(error),
    message: error instanceof Error ? error.message : String(error),
    retryable: error instanceof seriatim.SeriatimError && error.retryable,
    outcome,
    limit: error instanceof seriatim.SeriatimError ? error.limit : undefined,
    ...details(error),
  };
}

function details(error: unknown): object {
  if (error instanceof seriatim.FeedError) return { reason: error.cleared ? "cleared" : error.reason, position: error.position };
  if (error instanceof seriatim.AlreadyCommittedError) return { result: shown(error.resultBytes) };
  if (error instanceof seriatim.ConditionFailedError) {
    const { condition, table, key, exists, foundBytes, counter } = error;
    return {
      condition,
      table,
      key: shown(key),
      exists,
      found: foundBytes === undefined ? null : shown(foundBytes),
      counter: counter ?? null,
    };
  }
  if (error instanceof seriatim.TableConflictError) {
    const { table, key, range, winner, label, csn } = error;
    return { table, key: shown(key), range, winner, label, csn };
  }
  if (error instanceof seriatim.ConflictError) {
    const { key, winner, label, csn } = error;
    return { key: key instanceof Uint8Array ? `hex:${Buffer.from(key).toString("hex")}` : key, winner, label, csn };
  }
  if (error instanceof seriatim.NotInProgressError) return { status: error.status.state };
  if (error instanceof seriatim.UnknownOutcomeError) return { pointer: error.pointer };
  return error instanceof seriatim.ServerError ? { code: error.code } : {};
}
