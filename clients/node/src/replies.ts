// Decodes reply bodies, other than snapshots.

import {
  BeginRefusedError,
  CommitRefusedError,
  ConflictError,
  describeKey,
  ExpiredError,
  HeldError,
  NotInProgressError,
  OverloadedError,
  type SeriatimError,
  ServerError,
  StoreRefusedError,
  TooOldError,
  UnauthorizedError,
  WrongStoreError,
} from "./errors.js";
import type { Batch, BatchPart, InvalidCause, Key, ServerState, Status } from "./types.js";
import { malformed, printable, type Reader } from "./wire.js";

const TABLES = 64;
const SEQUENCER_FEATURES = 0b1101_1011_1111;

/** The reply to a hello. */
export interface Welcome {
  readonly sequencerId: Uint8Array;
  readonly boot: bigint;
  readonly bodyBytesMax: number;
  readonly beginsMax: number;
  readonly snapshotAgeMs: number;
  readonly tables: boolean;
  /** Whether it has all features that a sequencer must have. */
  readonly isFullSequencer: boolean;
}

export function readWelcome(reader: Reader): Welcome {
  const version = reader.u16();
  if (version !== 1) throw malformed(`the version ${version}, which the client did not offer`);
  const sequencerId = reader.bytes(16);
  const boot = reader.u64();
  reader.skip(8); // Time.
  const bodyBytesMax = reader.u32();
  reader.skip(4); // The change set limit, which the server enforces without closing the connection.
  const beginsMax = reader.u32();
  const snapshotAgeMs = reader.u32();
  reader.skip(4); // Grace period.
  const features = reader.remaining >= 8 ? reader.u16() : 0; // No higher bit concerns this client.
  return {
    sequencerId,
    boot,
    bodyBytesMax,
    beginsMax,
    snapshotAgeMs,
    tables: (features & TABLES) !== 0,
    isFullSequencer: (features & SEQUENCER_FEATURES) === SEQUENCER_FEATURES,
  };
}

/** An error frame. */
export interface Refusal {
  readonly error: SeriatimError;
  readonly closes: boolean;
  /** The client retries by itself. */
  readonly transient: boolean;
  /** The protocol does not promise that the request had no effect. */
  readonly mayHaveRun: boolean;
  /** For NotLeader: the leader's address, or an empty string. */
  readonly leader: string | undefined;
}

const CODES: Record<number, readonly [name: string, advice: string]> = {
  1: ["FrameTooLarge", "send less in one call"],
  2: ["UnknownOp", "upgrade the server"],
  3: ["BadVersion", "upgrade the older of client and server"],
  4: ["NotHello", "report this as a bug in the client"],
  5: ["Malformed", "report this as a bug in the client"],
  6: ["LimitExceeded", "split the request"],
  7: ["Overloaded", "retry later"],
  8: ["DiskFull", "retry after an operator has freed disk space"],
  9: ["ShuttingDown", "retry later"],
  10: ["WrongStore", "check the address, or connect a new client if the data directory was replaced"],
  11: ["NotLeader", "check that a majority of the members is running and reachable"],
  12: ["Unauthorized", "connect with a token that has the required role"],
  13: ["LogFailed", "an operator must check the server's disk"],
  14: ["TooManyConnections", "share one client in each process"],
  15: ["SlowReader", "do not block the event loop"],
};
const TRANSIENT = [7, 9, 11, 13, 14, 15];
const MAY_HAVE_RUN = [9, 13, 15];

export function readRefusal(reader: Reader): Refusal {
  const code = reader.u16();
  const closes = (reader.u8() & 1) !== 0;
  reader.varint(); // The message repeats `asked` and `limit`.
  reader.varint();
  const text = reader.text();
  const [name, advice] = CODES[code] ?? [`error ${code}`, "upgrade the client"];
  const shown = code !== 11 ? text : text === "" ? "the cluster has no leader" : `the leader is ${text}`;
  const message = `${name}: ${printable(shown)} (${advice})`;
  const transient = TRANSIENT.includes(code);
  const kind = code === 10 ? WrongStoreError : code === 12 ? UnauthorizedError : ServerError;
  const error = code === 7 ? new OverloadedError(message) : new kind(code, message, transient || code === 8);
  return { error, closes, transient, mayHaveRun: MAY_HAVE_RUN.includes(code) || !(code in CODES), leader: code === 11 ? text : undefined };
}

const RESOURCES = [
  "pointer window",
  "open transactions",
  "event ring",
  "invalid transactions",
  "disk space for the log",
  "fences",
  "images",
  "pending batches",
];

function readOverload(reader: Reader): OverloadedError {
  const resource = reader.u8();
  return new OverloadedError(`the server is at its limit of ${RESOURCES[resource - 1] ?? `resource ${resource}`}: retry later`);
}

/** Why a begin or timestamps were refused. If they were not, the rest of the reply follows. */
export function readBeginRefusal(reader: Reader): SeriatimError | undefined {
  const tag = reader.u8();
  switch (tag) {
    case 0:
      return undefined;
    case 1:
      return new BeginRefusedError("only a long transaction may have a lifetimeMs of 0");
    case 2:
      return new BeginRefusedError(`a lifetimeMs of ${reader.varint()} exceeds the server's limit of ${reader.varint()}`);
    case 3:
      return new BeginRefusedError(`cannot get ${reader.varint()} at once: ask for 1 to ${reader.varint()}`);
    case 4:
      return readOverload(reader);
    default:
      throw malformed(`the unknown refusal ${tag}`);
  }
}

/** The error for an outcome of a commit, record or checkpoint whose tag is not 0. */
export function readFailure(reader: Reader, tag: number, pointer: bigint, keyOf: (changeId: bigint) => Key | undefined): SeriatimError {
  if (tag === 5) return new CommitRefusedError(`the change set has ${reader.varint()} IDs: declare at most ${reader.varint()}`);
  if (tag === 7) return readOverload(reader);
  if (tag === 12) {
    return new CommitRefusedError(
      `the batch has ${reader.varint()} bytes for ${reader.varint()} stores: record at most ${reader.varint()} bytes`,
    );
  }
  if (reader.u64() !== pointer) throw malformed("the outcome of another transaction");
  switch (tag) {
    case 1: {
      const changeId = reader.u64();
      return new ConflictError({
        key: keyOf(changeId),
        changeId,
        csn: reader.bigVarint(),
        winner: reader.u64() || undefined,
        label: reader.text(),
      });
    }
    case 2:
      return new TooOldError(`the snapshot of commit ${reader.bigVarint()} is older than ${reader.bigVarint()}: run the transaction again`);
    case 3:
      return new ExpiredError("the transaction has expired: run it again, with a longer lifetimeMs if necessary");
    case 4:
      return new NotInProgressError(readStatus(reader));
    case 6:
      return new CommitRefusedError("a long transaction has no conflict detection: declare no keys in it");
    case 9:
      return new CommitRefusedError(`the server knows ${reader.varint()} checkpoints, and the client ${reader.varint()}: begin again`);
    case 10:
      return new CommitRefusedError(`the transaction has reached the limit of ${reader.varint()} checkpoints: commit it`);
    case 11: {
      const changeId = reader.u64();
      return new HeldError(`${describeKey(keyOf(changeId), changeId)} is held until batch ${reader.u64()} is applied: retry shortly`);
    }
    default:
      throw malformed(`the unexpected outcome ${tag}`);
  }
}

const CAUSES: readonly InvalidCause[] = ["requested", "expired", "disconnected", "settled", "long-aborted", "unaccounted"];

export function readStatus(reader: Reader): Status {
  const tag = reader.u8();
  switch (tag) {
    case 0:
      return { state: "open", outcome: "unknown" };
    case 1:
      return { state: "deciding", outcome: "unknown" };
    case 2:
      return { state: "committed", outcome: "committed", csn: reader.bigVarint() };
    case 3:
      return { state: "refused", outcome: "not-committed" };
    case 4:
      return { state: "aborted", outcome: "not-committed" };
    case 5: {
      const cause = CAUSES[reader.u8() - 1];
      if (cause === undefined) throw malformed("an unknown cause of invalidity");
      return { state: "invalid", outcome: "not-committed", cause };
    }
    case 6:
      return { state: "forgotten", outcome: "unknown" };
    case 7:
      return { state: "recorded", outcome: "committed" };
    default:
      throw malformed(`the unknown status ${tag}`);
  }
}

/** Throws unless the result of a store request is success. */
export function readStoreResult(reader: Reader): void {
  const tag = reader.u8();
  if (tag === 1) throw new StoreRefusedError("the store is not registered: register it, clean it, and report again");
  if (tag === 2) {
    throw new StoreRefusedError(
      `the bound ${reader.u64()} is above the highest issued, ${reader.u64()}: call cleanBound() and clean again`,
    );
  }
  if (tag === 3) throw new StoreRefusedError(`${reader.varint()} stores are registered already: remove one first`);
  if (tag !== 0) throw malformed(`the unknown store result ${tag}`);
}

/** @param notePartial Gets each batch that also has an unapplied part for a store that the request has not named. */
export function readBatches(reader: Reader, notePartial: (pointer: bigint) => void): Batch[] {
  const batches: Batch[] = [];
  while (reader.remaining > 0) {
    const parts: BatchPart[] = [];
    const pointer = reader.u64();
    batches.push({ pointer, version: reader.u64(), parts });
    reader.varint(); // Time recorded.
    reader.varint(); // Failed attempts.
    const applied = reader.u64();
    reader.skip(1); // Whether it is quarantined.
    for (let index = 0, count = reader.u8(); index < count; index++) {
      const store = reader.text();
      const size = reader.varint();
      if (reader.flag()) parts.push({ index, store, writes: reader.bytes(size) });
      else if (((applied >> BigInt(index)) & 1n) === 0n) notePartial(pointer);
    }
  }
  return batches;
}

export function readState(reader: Reader): ServerState {
  const identity = {
    sequencerId: reader.bytes(16),
    bootToken: reader.u64(),
    durable: (reader.u8() & 1) !== 0,
    storage: reader.text(),
    version: reader.text(),
  };
  let count = reader.varint();
  const next = (): bigint => (count-- > 0 ? reader.bigVarint() : 0n);
  const state = {
    ...identity,
    uptimeMs: Number(next()),
    serverTimeMs: Number(next()),
    sequencerTimeMs: Number(next()),
    snapshotNumber: next(),
    readPointer: next(),
    csn: next(),
    nextPointer: next(),
    windowEnd: next(),
    visibilityBound: next(),
    open: Number(next()),
    invalid: Number(next()),
    excluded: Number(next()),
    outcomes: Number(next()),
    connections: Number(next()),
    durableLsn: next(),
    alarms: next(),
  };
  while (count > 0) next();
  return state;
}
