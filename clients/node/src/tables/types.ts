import type { CallOptions, ConnectOptions, Key } from "../types.js";
import type { Tuple, TupleElement } from "./tuple.js";

/** A key in a table. A string counts as its UTF-8, and a tuple as its packed bytes. */
export type TableKey = Key | Tuple;

/** A value or a payload. A string counts as its UTF-8. */
export type Value = string | Uint8Array;

export interface TableConnectOptions extends ConnectOptions {
  /** Called after each attempt of a transaction, in the caller's async context. If it fails, the client only emits a warning. */
  onAttempt?: ((report: AttemptReport) => unknown) | undefined;
  /** Whether the client refuses its own calls inside the function of a transaction. Default: true. */
  detectNesting?: boolean | undefined;
}

/** One attempt of a `run`, of a write of the database handle, or of a transaction of a consumer or a worker. */
export interface AttemptReport {
  /** The transaction's label, or else the client's. */
  readonly label: string;
  /** From 1. */
  readonly attempt: number;
  /** The transaction's ID, unless the attempt has ended before a server began the transaction. */
  readonly pointer: bigint | undefined;
  readonly startTime: Date;
  readonly durationMs: number;
  /** What has ended the attempt, or `undefined` after a success. */
  readonly error: unknown;
  /** Whether the attempt is known to have committed writes. */
  readonly committed: boolean;
  readonly willRetry: boolean;
}

/** The options of a read of the database handle. */
export interface TableReadOptions extends CallOptions {
  /** The call is meant to read and commit by itself. Without this option, it is refused inside the function of a transaction. */
  independent?: boolean | undefined;
}

/** `timeoutMs` applies to each call, and `signal` to all of them, also to the later reads. */
export interface TableSnapshotOptions extends TableReadOptions {
  /** The time until the server ends the transaction. Default: 30 s. At most 24 h. */
  lifetimeMs?: number | undefined;
}

/** The options of every call that commits. */
export interface AttemptOptions extends TableSnapshotOptions {
  /** Conflicts with changes to the keys and ranges that it has read. `false` selects snapshot isolation. Default: true. */
  serializable?: boolean | undefined;
  /** The label in conflicts and in the feed, instead of the client's. */
  label?: string | undefined;
  /** The maximum number of calls of the function. Default: 32. */
  attempts?: number | undefined;
}

export interface ManageOptions extends AttemptOptions {
  /** The time for all attempts and the pauses between them. Default: no limit. */
  deadlineMs?: number | undefined;
}

/** The options of a single write of the database handle. */
export interface TableWriteOptions extends ManageOptions {
  /**
   * 1 to 255 bytes. If a transaction with this key has committed in the last 24 hours, the call fails with `AlreadyCommittedError`, or
   * with `IdempotencyKeyReusedError` if that was another request.
   */
  idempotencyKey?: TableKey | undefined;
}

export interface TableRunOptions extends TableWriteOptions {
  /** What identifies the request that has the `idempotencyKey`, such as its body. Only its hash is stored. */
  fingerprint?: Value | undefined;
}

export interface PutOptions {
  /** The value expires this long after the write reaches the server. Default: the table's time to live, if it has one. */
  timeToLiveMs?: number | undefined;
}

/** Conditions on the total of a counter after an add. If one does not hold, the run fails with a `ConditionFailedError`. */
export interface AddOptions {
  /** The lowest total. */
  atLeast?: number | bigint | undefined;
  /** The highest total. */
  atMost?: number | bigint | undefined;
}

export interface EnqueueOptions {
  /** The job is due this long after the write reaches the server. Default: 0. */
  delayMs?: number | undefined;
}

export interface CreateTableOptions extends ManageOptions {
  /** The table holds counters. */
  counters?: boolean | undefined;
  /** Each value expires this long after it was written. */
  timeToLiveMs?: number | undefined;
}

/** The result of `db.commit`. */
export interface Done<T> {
  /** The result of the function. */
  readonly result: T;
  /** The commit's position in the feed, or `undefined` if nothing was written. */
  readonly position: string | undefined;
  /** The transaction's ID, or `undefined` if the function has neither read nor written. */
  readonly pointer: bigint | undefined;
  readonly attempts: number;
}

/** A key must meet all the given conditions. `start` and `end` are whole keys, which have to begin with the prefix. */
export interface RangeOptions {
  /** A tuple matches itself, and the longer tuples that start with its elements. */
  prefix?: TableKey | undefined;
  /** The lower bound, which is included. */
  start?: TableKey | undefined;
  /** The upper bound, which is excluded. */
  end?: TableKey | undefined;
  /** The maximum number of keys. */
  limit?: number | undefined;
}

export interface TableScanOptions extends RangeOptions {
  /** Descending order. `start` is still the lower bound, and `end` the upper. */
  reverse?: boolean | undefined;
}

/** The `TableScanOptions` without tuples and order. Programs read these fields as `Key`, so this type stays as narrow as it is. */
export interface ScanOptions extends RangeOptions {
  prefix?: Key | undefined;
  start?: Key | undefined;
  end?: Key | undefined;
}

export interface PageOptions extends TableScanOptions {
  /** The maximum number of entries in the page. Default: 100. */
  limit?: number | undefined;
  /** The `cursor` of the previous page. Without one, or with an empty one, the result is the first page. */
  cursor?: string | null | undefined;
}

export interface Page {
  readonly entries: TableEntry[];
  /** Leads to the next page, also in a later transaction, and is safe in a URL. It is `undefined` after the last page. */
  readonly cursor: string | undefined;
}

export interface WaitOptions extends TableReadOptions {
  /** The longest wait. `timeoutMs` comes on top. Default: no limit. */
  waitMs?: number | undefined;
}

/** The keys of a table that have a prefix. */
export interface TablePrefix {
  table: string;
  prefix?: TableKey | undefined;
}

/** With `tables` or `topics`, the server leaves out all changes and messages that neither option names. An empty filter is refused. */
export interface FeedFilter {
  tables?: readonly (string | TablePrefix)[] | undefined;
  topics?: readonly string[] | undefined;
  /** The program handles `commit.cleared`. Otherwise a commit that empties or drops a followed table gives a `FeedError`. */
  drops?: boolean | undefined;
}

/** `attempts` limits the consecutive failures, and `signal` stops the consumer. */
export interface ConsumeOptions extends FeedFilter, AttemptOptions {
  /** Whether a new consumer first gets the rows that exist already. Default: true. */
  copy?: boolean | undefined;
  /** The consumer returns once nothing has come for this long, and with 0 as soon as it has caught up. Default: never. */
  idleMs?: number | undefined;
  /** The maximum number of commits, or of copied rows, in one transaction. Default: 128. */
  batch?: number | undefined;
  /**
   * At most 256 tables that hold nothing but this consumer's effects. If the feed cannot go on, the server empties these tables, and the
   * consumer starts over with a first copy instead of failing. A new consumer is refused while one of these tables has rows.
   */
  rebuilds?: readonly string[] | undefined;
  /** The function handles `commit.piece`. Otherwise a commit that is too much for one transaction gives an `InvalidArgumentError`. */
  pieces?: boolean | undefined;
}

/** A job of a queue. `payload` is a getter, like those of an `Entry`. */
export interface Job {
  /** The same in all attempts. */
  readonly id: string;
  readonly payload: string;
  readonly payloadBytes: Uint8Array;
  /** From 1. */
  readonly attempt: number;
}

/** A `Job` as `perform` gets it. */
export interface RunningJob extends Job {
  /** Aborted at the time limit, when the job no longer exists, and by the worker's `signal` or the client's close. Pass it on. */
  readonly signal: AbortSignal;
}

/** A job that is given up. `payload` is a getter, like those of an `Entry`. */
export interface FailedJob {
  readonly id: string;
  readonly payload: string;
  readonly payloadBytes: Uint8Array;
  readonly attempts: number;
  /** The error of the last attempt, with its stack. */
  readonly error: string;
  readonly failedAt: Date;
}

export interface FailedJobsOptions extends TableReadOptions {
  /** The maximum number of jobs, or `Infinity`. Default: 1000. */
  limit?: number | undefined;
}

export interface FollowOptions extends FeedFilter, TableReadOptions {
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

/** A key that the server has returned. `key` and `keyTuple` are getters, which throw a `DecodeError` if the bytes do not fit. */
export interface StoredKey {
  readonly key: string;
  readonly keyBytes: Uint8Array;
  /** An integer is a `number` if it is safe, and otherwise a `bigint`. A float is a `Float64` or a `Float32`, which `Number(…)` converts. */
  readonly keyTuple: TupleElement[];
}

// Programs build objects of the types `Entry`, `Change` and `Commit`, as in their tests. So further fields go into subtypes.

/** An `Entry` as the client returns it. */
export interface TableEntry extends Entry, StoredKey {}

/** A `Change` as the client returns it. */
export type TableChange = Change & StoredKey;

/** A `Commit` as the client returns it. */
export interface TableCommit extends Commit {
  readonly changes: readonly TableChange[];
  /** Set if the changes are rows of a consumer's first copy. */
  readonly isCopy?: boolean;
  /**
   * Set if the commit was too much for one transaction of a consumer with the option `pieces`, which gets only some of its changes and
   * messages in this call. The pieces of a commit have the same position, and are numbered from 1.
   */
  readonly piece?: { readonly number: number; readonly isLast: boolean };
  /** Set if the commit has emptied or dropped a table. Such a commit has no changes, and arrives only with the option `drops`. */
  readonly cleared?: { readonly table: string; readonly dropped: boolean };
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
  /** The position to store or acknowledge once this commit is processed. */
  readonly position: string;
  /** The transaction's ID. */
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
