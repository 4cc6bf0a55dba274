//! Transaction kinds, options, statuses and errors.

use std::sync::Arc;
use std::time::Duration;

pub use crate::invalid_cause::InvalidCause;
use crate::pointer::{CommitNumber, SequencerTime, WritePointer};

/// Maximum number of parts in a batch, one for each store that it writes to: 64.
pub const BATCH_PARTS_MAX: usize = 64;
/// Maximum number of checkpoints in one transaction: 32 767.
pub const CHECKPOINTS_MAX: u32 = (1 << 15) - 1;
/// Default deadline of a SHORT transaction: 30 s.
pub const SHORT_TIMEOUT_MS_DEFAULT: u64 = 30_000;
/// Longest deadline that a SHORT transaction may ask for: 24 h.
pub const SHORT_TIMEOUT_MS_MAX: u64 = 24 * 3_600_000;
/// Default deadline of a LONG transaction: 24 h; 0 stands for none.
pub const LONG_TIMEOUT_MS_DEFAULT: u64 = 24 * 3_600_000;
/// Minimum time left to a transaction that survived a restart: 5 s.
pub const SURVIVOR_TIMEOUT_MS_MIN: u64 = 5_000;

/// The two kinds of transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Hash)]
pub enum Kind {
    /// Has a deadline and takes part in conflict detection.
    #[default]
    Short,
    /// Has no conflict detection, and a change set is refused. An abort makes it invalid, because it has too many
    /// writes to roll back.
    Long,
}

/// The isolation level. It determines which IDs the client sends with a commit; the sequencer checks all that it
/// receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Hash)]
pub enum Isolation {
    /// One snapshot for all reads, and no lost updates: of two transactions that overlap and write the same key, one
    /// is refused. Two that read what the other writes may both commit (write skew).
    #[default]
    Snapshot,
    /// Equivalent to a serial execution: reads are checked too. The guarantee holds among serializable transactions.
    Serializable,
}

/// Options for a new transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BeginOptions {
    /// SHORT or LONG.
    pub kind: Kind,
    /// Deadline in ms from now; `None` takes the sequencer's default for the kind. 0 is refused for SHORT; for LONG
    /// it means no deadline.
    pub timeout_ms: Option<u64>,
    /// The client promises that no write reaches a store before the commit is decided, so losing the client means
    /// an abort rather than an invalid transaction.
    pub deferred: bool,
    /// The transaction stays open when its client disconnects, until its deadline.
    pub detached: bool,
}

impl BeginOptions {
    /// The longest that a begin with these options waits in the queue of a hot key: 5 s, or half of its timeout. Clients count
    /// that timeout from before the begin.
    pub fn queue_wait_ms(&self) -> u64 {
        const WAIT_MS_MAX: u64 = 5_000;
        self.timeout_ms.filter(|ms| *ms > 0).map_or(WAIT_MS_MAX, |ms| WAIT_MS_MAX.min(ms / 2))
    }
}

/// The status of a transaction, as far as the queried state knows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub enum Status {
    /// Begun, not ended.
    Open,
    /// An end is decided or being decided, and not durable yet.
    Deciding,
    /// Durably recorded as an atomic batch. It commits once its writes are applied, unless an operator discards it.
    Recorded,
    /// Committed, durably, at this place in the order.
    Committed(CommitNumber),
    /// A commit was refused; the transaction is still excluded and may only abort or be invalidated.
    Refused,
    /// Aborted: its writes were rolled back or cleaned from every store, or there were none.
    Aborted,
    /// Ended without a clean rollback: excluded from every snapshot.
    Invalid(InvalidCause),
    /// Not known: never begun, or ended so long ago that the outcome was dropped. Never guessed.
    Forgotten,
}

fn hint(ended: &Status) -> &'static str {
    if *ended == Status::Recorded { " with other writes, which will commit; this request changed nothing" } else { "" }
}

/// The reason why a commit, a check or a checkpoint was refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CommitError {
    /// A transaction that committed after this one's snapshot wrote one of its keys, or one with
    /// [priority](crate::Priority) has reserved it. Roll back, abort and retry.
    #[error("transaction {tx} conflicts on change id {change_id:#018x} with {}", named(csn, winner, label))]
    Conflict {
        /// The transaction that was refused.
        tx: WritePointer,
        /// The first common ID that was found.
        change_id: u64,
        /// Commit number of the winner; 0 if it has reserved the key and not committed yet.
        csn: CommitNumber,
        /// The winner, if it is among the last commits, `Limits::winners` of them.
        winner: Option<WritePointer>,
        /// The winner's label, if it had one that was kept.
        label: Option<Arc<str>>,
    },
    /// The transaction's snapshot is older than what the conflict index still remembers. Roll back, abort, begin again.
    #[error(
        "transaction {tx} is too old to be checked: its snapshot ends at commit {snapshot}, the index starts at {mark}"
    )]
    TooOld {
        /// The transaction that was refused.
        tx: WritePointer,
        /// Commit number of its snapshot.
        snapshot: CommitNumber,
        /// The smallest snapshot that could still be checked.
        mark: CommitNumber,
    },
    /// A batch writes one of its keys, or has read it, and is still being applied. Roll back, abort, wait a moment, begin again.
    #[error("transaction {tx} writes change id {change_id:#018x}, which batch {batch} holds until it is applied")]
    Held {
        /// The transaction that was refused.
        tx: WritePointer,
        /// The first common ID that was found.
        change_id: u64,
        /// The transaction that was recorded as a batch.
        batch: WritePointer,
    },
    /// The deadline passed; the transaction is invalid now.
    #[error("transaction {tx} passed its deadline")]
    Expired {
        /// The transaction that was refused.
        tx: WritePointer,
    },
    /// The transaction is not open. Do not repeat.
    #[error("transaction {tx} is not in progress: {ended:?}{}", hint(ended))]
    NotInProgress {
        /// The transaction that was named.
        tx: WritePointer,
        /// How it ended, as far as is known.
        ended: Status,
    },
    /// More change IDs than the limit. The transaction stays open.
    #[error("a change set of {len} IDs is over the limit of {max}")]
    ChangeSetTooLarge {
        /// IDs in the change set.
        len: u64,
        /// The limit.
        max: u64,
    },
    /// A LONG transaction takes no part in conflict detection. The transaction stays open.
    #[error("transaction {tx} is LONG and cannot have a change set")]
    LongWithChanges {
        /// The transaction that was named.
        tx: WritePointer,
    },
    /// A two-step commit refers to a change set that the sequencer does not have: it was never checked, was replaced,
    /// exceeded the limit or was lost in a restart. The transaction stays open; commit it with its changes.
    #[error("the checked change set of transaction {tx} is not available: commit with the changes")]
    NeedChanges {
        /// The transaction that was named.
        tx: WritePointer,
    },
    /// A batch is too large, or writes to no store or too many. The transaction stays open.
    #[error(
        "a batch of {bytes} bytes for {parts} stores is over the limits of {max} bytes and {BATCH_PARTS_MAX} stores, or empty"
    )]
    BatchSize {
        /// Bytes of its writes and IDs.
        bytes: u64,
        /// Stores that it writes to.
        parts: u64,
        /// The limit of bytes.
        max: u64,
    },
    /// The client's checkpoint count differs from the sequencer's. The transaction stays open.
    #[error("transaction {tx} has {known} checkpoints, not {named}")]
    CheckpointMismatch {
        /// The transaction that was named.
        tx: WritePointer,
        /// Checkpoints that it took.
        known: u32,
        /// Checkpoints that the request named.
        named: u32,
    },
    /// The transaction has reached the checkpoint limit, and stays open.
    #[error("transaction {tx} has {max} checkpoints, which is the limit")]
    TooManyCheckpoints {
        /// The transaction that was named.
        tx: WritePointer,
        /// The limit.
        max: u32,
    },
    /// The server is temporarily overloaded. Nothing has changed; retry after a pause.
    #[error("overloaded: {0}")]
    Overloaded(Full),
}

fn named(csn: &CommitNumber, winner: &Option<WritePointer>, label: &Option<Arc<str>>) -> String {
    let winner = match (winner, label) {
        _ if csn.0 == 0 => return crate::text::conflict_winner(*csn, *winner, label.as_deref()),
        (None, _) => "a transaction that is no longer known".to_owned(),
        (Some(winner), None) => winner.to_string(),
        (Some(winner), Some(label)) => format!("{winner} ({})", crate::text::escape(label)),
    };
    format!("{winner}, number {csn}")
}

impl CommitError {
    /// True if the whole transaction may be run again from its begin.
    pub fn is_retryable(&self) -> bool {
        use CommitError::*;
        matches!(self, Conflict { .. } | Held { .. } | TooOld { .. } | Expired { .. } | Overloaded(_))
    }
}

/// Why a begin, or a block of timestamps, was refused. Nothing was issued.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BeginError {
    /// A SHORT deadline of zero.
    #[error("a SHORT transaction needs a timeout of at least 1 ms")]
    TimeoutNotPositive,
    /// A deadline beyond the limit.
    #[error("a timeout of {asked_ms} ms is over the limit of {max_ms} ms")]
    TimeoutTooLong {
        /// The requested timeout.
        asked_ms: u64,
        /// The limit for the kind.
        max_ms: u64,
    },
    /// A block that is empty or over the limit.
    #[error("block size {asked} is not between 1 and {max}")]
    BlockSize {
        /// The requested size.
        asked: u64,
        /// The limit.
        max: u64,
    },
    /// The server is temporarily overloaded. Retry after a pause.
    #[error("overloaded: {0}")]
    Overloaded(Full),
}

/// The resource that is exhausted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, thiserror::Error)]
#[repr(u8)]
pub enum Full {
    /// The pointer window is exhausted: the disk has stalled for half a window.
    #[error("the pointer window is exhausted")]
    Window = 1,
    /// The limit of open transactions is reached.
    #[error("too many transactions are open")]
    OpenTransactions = 2,
    /// The event ring is full: the log is not keeping up.
    #[error("the log is not keeping up")]
    EventRing = 3,
    /// The limit of invalid transactions is reached. Only LONG begins are refused.
    #[error("too many transactions are invalid")]
    Invalid = 4,
    /// A new log segment cannot be created because the disk is full or failing; the server's log says which.
    #[error("cannot create a log segment: the disk is full or failing")]
    Disk = 5,
    /// The limit of waiting fences is reached.
    #[error("too many fences are pending")]
    Fences = 6,
    /// The limit of concurrent image downloads is reached.
    #[error("too many images are being read")]
    Images = 7,
    /// The size limit of unapplied atomic batches is reached.
    #[error("too many atomic batches are waiting to be applied")]
    Batches = 8,
}

impl Full {
    /// Decodes the number used on the wire.
    pub fn from_u8(code: u8) -> Option<Full> {
        use Full::*;
        [Window, OpenTransactions, EventRing, Invalid, Disk, Fences, Images, Batches]
            .into_iter()
            .find(|f| *f as u8 == code)
    }

    /// The minimum delay before a retry is likely to succeed.
    pub fn retry_after(self) -> Duration {
        Duration::from_millis(match self {
            // A few group commits.
            Full::EventRing => 2,
            // One slow group commit.
            Full::Window => 20,
            // A few transactions.
            Full::OpenTransactions | Full::Fences | Full::Images | Full::Batches => 100,
            // The time to clean a store or free disk space.
            Full::Invalid | Full::Disk => 1_000,
        })
    }
}

/// A transaction that has not ended, as the published state keeps it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OpenTransaction {
    /// The transaction.
    pub tx: WritePointer,
    /// SHORT or LONG.
    pub kind: Kind,
    /// No write reaches a store before the commit is decided.
    pub deferred: bool,
    /// Stays open when its client disconnects.
    pub detached: bool,
    /// A commit was refused: it may only abort or become invalid.
    pub refused: bool,
    /// Number of checkpoints that it took.
    pub checkpoints: u32,
    /// When it expires; [`SequencerTime::NEVER`] for a LONG without a deadline.
    pub deadline: SequencerTime,
    /// Commit number of the snapshot it began on.
    pub snapshot: CommitNumber,
    /// Greatest version settled for that snapshot.
    pub settled: WritePointer,
}

/// A mask with one bit for each of `parts` parts, from 1 to [`BATCH_PARTS_MAX`].
pub fn all_parts(parts: usize) -> u64 {
    u64::MAX >> (u64::BITS as usize - parts.clamp(1, BATCH_PARTS_MAX))
}
