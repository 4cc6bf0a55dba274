/** A key. A string counts as its UTF-8. Numbers are refused, because all programs must agree on a key's bytes. */
export type Key = string | Uint8Array;

/** The result of a commit. A recorded batch counts as committed. */
export type Outcome = "committed" | "not-committed" | "unknown";

/** Why a transaction is invalid. */
export type InvalidCause = "requested" | "expired" | "disconnected" | "settled" | "long-aborted" | "unaccounted";

/** The status of a transaction on the server. */
export type Status =
  | { readonly state: "committed"; readonly outcome: "committed"; readonly csn: bigint }
  | { readonly state: "recorded"; readonly outcome: "committed" }
  | { readonly state: "refused" | "aborted"; readonly outcome: "not-committed" }
  | { readonly state: "invalid"; readonly outcome: "not-committed"; readonly cause: InvalidCause }
  | { readonly state: "open" | "deciding" | "forgotten"; readonly outcome: "unknown" };

/** The options of every call to the server. */
export interface CallOptions {
  /** The call's deadline. Until then it reconnects and retries. Default: the client's `timeoutMs`. */
  timeoutMs?: number | undefined;
  /** Cancels the call, which then rejects with an `AbortError`. */
  signal?: AbortSignal | undefined;
}

export interface ConnectOptions {
  /** The name that conflicts and the operator's tools show. The server keeps 64 bytes. */
  label?: string | undefined;
  /** The default deadline of every call: 10 000. If it is given, `connect` waits this long for a server that is starting. */
  timeoutMs?: number | undefined;
  /** A connection that leaves a request unanswered for this long is replaced. Default: 5000. */
  replyTimeoutMs?: number | undefined;
  /**
   * With several candidates, a member that owes a reply is pinged after this long, and left after twice as long. Default: 1000.
   * While transactions are open, a sequencer is pinged even if it owes no reply or is the only candidate. A lower value also shortens
   * the first attempts to connect. If this and the reply timeout exceed 6 s together, a restart of the sequencer or a failover leaves
   * the open transactions to their timeouts, also if this client has crashed.
   */
  silenceTimeoutMs?: number | undefined;
  /** Surrounding whitespace and a byte-order mark are removed. */
  token?: string | undefined;
  /** The path of a CA file (PEM or DER), `true` for Node's trusted certificates, or a result of `tls.createSecureContext`. */
  tls?: string | boolean | { readonly context: unknown } | undefined;
  /** Lets the client send its token without TLS to an address that is not loopback. Default: such an address is refused. */
  trustNetwork?: boolean | undefined;
  /** The `sequencerId` of `client.state()`. Any other sequencer is refused. Default: the first that answers. */
  sequencerId?: Uint8Array | undefined;
  /** Cancels `connect`. It has no effect on the client afterwards. */
  signal?: AbortSignal | undefined;
}

/** The options of all transactions in a chain. */
export interface ChainOptions {
  /** The label that conflicts report, instead of the client's. */
  label?: string | undefined;
  /** The time until the transaction expires. Default: the server's, 30 s or 24 h if `long`. 0 means never, only if `long`. */
  lifetimeMs?: number | undefined;
  /** Nothing is written to any store before the commit, not even by a `flush`. Without a commit it is aborted. */
  deferred?: boolean | undefined;
}

export interface BeginOptions extends ChainOptions, CallOptions {
  /** For bulk loads: no declared keys, and no conflict detection. */
  long?: boolean | undefined;
  /** The transaction outlives this client's connection. */
  detached?: boolean | undefined;
  /** Begins after the transactions queued earlier for this key, or for this change ID. */
  queue?: Key | bigint | undefined;
}

/** `timeoutMs` applies to each begin, commit and abort, and `signal` to the whole run. */
export interface RetryOptions extends CallOptions {
  /** The maximum number of further attempts. Default: 10. */
  retries?: number | undefined;
}

export interface RunOptions extends BeginOptions, RetryOptions {}

export interface LeaseOptions extends CallOptions {
  /** The maximum number of batches. Default: 1000. */
  count?: number | undefined;
  /** The length of the lease. Default and maximum: 30 000. */
  leaseMs?: number | undefined;
}

export interface BatchAppliedOptions extends CallOptions {
  /** The `index` of each applied part. Default: all parts, which is refused if `leaseBatches` has returned only some. */
  parts?: readonly number[] | undefined;
}

export interface BatchFailedOptions extends CallOptions {
  /** The writes cannot be decoded: quarantine the batch instead of offering it again. */
  unreadable?: boolean | undefined;
}

/** An atomic batch that is not fully applied. */
export interface Batch {
  /** The transaction. */
  readonly pointer: bigint;
  /** The version to give the writes. */
  readonly version: bigint;
  /** The unapplied parts for the requested stores. */
  readonly parts: readonly BatchPart[];
}

export interface BatchPart {
  /** The part's position in the batch, for `batchApplied`. */
  readonly index: number;
  readonly store: string;
  readonly writes: Uint8Array;
}

/** The bounds up to which a store may clean. */
export interface CleanBound {
  /** Versions of invalid transactions up to this pointer can be removed: no more of their writes will arrive. */
  readonly clean: bigint;
  /** Of a key's versions up to this pointer, readers need only the newest that is not invalid. */
  readonly visibility: bigint;
}

/** A server's identity and counters, as the wire protocol defines them. */
export interface ServerState {
  readonly sequencerId: Uint8Array;
  readonly bootToken: bigint;
  /** Whether acknowledged commits survive a restart. */
  readonly durable: boolean;
  readonly storage: string;
  readonly version: string;
  readonly uptimeMs: number;
  readonly serverTimeMs: number;
  readonly sequencerTimeMs: number;
  readonly snapshotNumber: bigint;
  readonly readPointer: bigint;
  readonly csn: bigint;
  readonly nextPointer: bigint;
  readonly windowEnd: bigint;
  readonly visibilityBound: bigint;
  readonly open: number;
  readonly invalid: number;
  readonly excluded: number;
  readonly outcomes: number;
  readonly connections: number;
  readonly durableLsn: bigint;
  /** A bitmask. 0 means none. */
  readonly alarms: bigint;
}
