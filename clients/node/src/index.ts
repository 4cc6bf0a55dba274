/// <reference lib="es2022" preserve="true" />
/// <reference lib="esnext.disposable" preserve="true" />

export type { Chain } from "./chain.js";
export { type Client, connect } from "./client.js";
export {
  AbortError,
  AlreadyCommittedError,
  BeginRefusedError,
  CommitRefusedError,
  type Condition,
  ConditionFailedError,
  ConflictError,
  DecodeError,
  ExpiredError,
  FeedError,
  ForbiddenError,
  HeldError,
  IdempotencyKeyReusedError,
  InvalidArgumentError,
  InvalidStateError,
  LostError,
  NotInProgressError,
  OverloadedError,
  ProtocolError,
  type RunLimit,
  SeriatimError,
  ServerError,
  SnapshotTooOldError,
  StoreError,
  StoreRefusedError,
  TableConflictError,
  TooOldError,
  UnauthorizedError,
  UnavailableError,
  UnknownOutcomeError,
  UnsupportedError,
  UntrustedError,
  WentBackError,
  WrongStoreError,
} from "./errors.js";
export type { Snapshot } from "./snapshot.js";
export { type Database, openTables } from "./tables/database.js";
export type { Follower } from "./tables/follower.js";
export type { PendingNumber } from "./tables/numbers.js";
export { Read, type ReadResults } from "./tables/read.js";
export { type TemporaryDatabase, temporaryTables } from "./tables/temporary.js";
export type { TableReader, TableSnapshot, TableTransaction } from "./tables/transaction.js";
export { Float32, Float64, pack, type Tuple, type TupleElement, Uuid, unpack } from "./tables/tuple.js";
export type * from "./tables/types.js";
export type { WorkOptions } from "./tables/worker-options.js";
export type { Participant, Transaction } from "./transaction.js";
export type * from "./types.js";
