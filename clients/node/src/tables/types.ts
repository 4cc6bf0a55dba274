import type { CallOptions, Key } from "../types.js";

/** A value or a payload. A string counts as its UTF-8. */
export type Value = string | Uint8Array;

/** `timeoutMs` applies to each call, and `signal` to all of them, also to the later reads. */
export interface TableSnapshotOptions extends CallOptions {
  /** The time until the server ends the transaction. Default: 30 s. At most 24 h. */
  lifetimeMs?: number | undefined;
}

export interface TableRunOptions extends TableSnapshotOptions {
  /** Also conflicts with changes to the keys and ranges that it has read. Default: snapshot isolation. */
  serializable?: boolean | undefined;
  /** The label in conflicts and in the feed, instead of the client's. */
  label?: string | undefined;
  /** The maximum number of calls of the function. Default: 32. */
  attempts?: number | undefined;
}

/** A key must meet all the given conditions. */
export interface ScanOptions {
  prefix?: Key | undefined;
  /** The lower bound, which is included. */
  start?: Key | undefined;
  /** The upper bound, which is excluded. */
  end?: Key | undefined;
  /** The maximum number of entries. */
  limit?: number | undefined;
}

export interface FollowOptions extends CallOptions {
  /** A name under which the sequencer keeps the commits that are not acknowledged. */
  holder?: string | undefined;
  /** The position to resume from. Default: the holder's, or else the end of the feed. */
  after?: string | undefined;
}

/** A row. `key`, `value` and `counter` are getters, which throw a `DecodeError` if the bytes do not fit. */
export interface Entry {
  readonly key: string;
  readonly value: string;
  /** The value, in a table of counters. */
  readonly counter: bigint;
  readonly keyBytes: Uint8Array;
  readonly valueBytes: Uint8Array;
}

/** The effect of a commit on one key. A `setCounter` arrives as a put. */
export type Change = { readonly table: string; readonly key: string; readonly keyBytes: Uint8Array } & (
  | ({ readonly kind: "put" } & Entry)
  | { readonly kind: "delete" }
  | { readonly kind: "add"; readonly amount: bigint }
);

/** A message from `tx.emit`. `payload` is a getter, like those of an `Entry`. */
export interface Message {
  readonly topic: string;
  readonly payload: string;
  readonly payloadBytes: Uint8Array;
}

/** A committed transaction in the feed. */
export interface Commit {
  readonly position: string;
  readonly pointer: bigint;
  readonly time: Date;
  readonly label: string;
  /** The name of the token that has made the commit. It is absent if the table server has recorded none. */
  readonly tokenName?: string;
  readonly changes: readonly Change[];
  readonly messages: readonly Message[];
}

export interface TableInfo {
  readonly name: string;
  readonly counters: boolean;
  readonly timeToLiveMs: number | undefined;
}
