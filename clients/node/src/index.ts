/// <reference lib="es2022" preserve="true" />
/// <reference lib="esnext.disposable" preserve="true" />

export type { Chain } from "./chain.js";
export { type Client, connect } from "./client.js";
export {
  AbortError,
  BeginRefusedError,
  CommitRefusedError,
  ConflictError,
  ExpiredError,
  HeldError,
  InvalidArgumentError,
  InvalidStateError,
  NotInProgressError,
  OverloadedError,
  ProtocolError,
  SeriatimError,
  ServerError,
  SnapshotTooOldError,
  StoreRefusedError,
  TooOldError,
  UnauthorizedError,
  UnavailableError,
  UnknownOutcomeError,
  UntrustedError,
  WentBackError,
  WrongStoreError,
} from "./errors.js";
export type { Snapshot } from "./snapshot.js";
export type { Participant, Transaction } from "./transaction.js";
export type * from "./types.js";
