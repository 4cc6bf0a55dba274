//! The error type of transactions and reads.
//!
//! A caller needs three things from a failure: what went wrong, whether to try again, and whether the transaction may
//! have committed. The other folders have their own error types, which the `From` implementations in this file turn
//! into one [`Error`]. Its message says what went wrong. [`Error::is_retryable`] and [`Error::retry_after`] steer the
//! retry loop in `db.rs`, and [`Error::outcome`] says whether a commit is in doubt.
//!
//! Change this file to add a variant, to reword its message, or to change which errors are retried. A message must name
//! the next step, or have a row in the handbook's pages about errors. The messages of wrapped errors are kept with
//! their types: [`StoreError`] in `seriatim-stores`, [`Mismatch`] in `identity/`, [`TransportError`] in `sequencer.rs`,
//! and [`MoveError`] in `replication/moves/`.

pub(crate) mod mismatch;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use seriatim_core::feed::{FeedError, FeedPosition};
use seriatim_core::text::{conflict_winner, invalid_reason, quote, quote_key, with_causes};
use seriatim_core::tuple::TupleError;
use seriatim_core::{BeginError, CommitError, CommitNumber, InvalidCause, StoreRefusal, WritePointer};
pub use seriatim_stores::BoxError;
use seriatim_wire::tables::FailedCondition;

pub use self::mismatch::Mismatch;
use crate::replication::moves::change::MoveError;
use crate::rows::lost::LostKeys;
use crate::sequencer::{BeginFailure, FeedFailure, StoreFailure, TransportError};
use crate::store::StoreError;

/// Whether a transaction that returned an error may have committed all the same.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The transaction did not commit and never will. No snapshot will ever include its writes.
    NotCommitted,
    /// The transaction may or may not have committed. Running it again may do the work twice.
    Unknown,
}

/// The error of a transaction or a read.
///
/// The message includes all causes, so `println!("{error}")` is enough. `source()` returns them for downcasts.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Another transaction wrote this key, and committed after this transaction's snapshot was taken. This transaction
    /// also wrote the key or, if it is serializable, read the key. Run the transaction again.
    #[error(
        "transaction {tx} conflicts on key {} of table {} with {}",
        quote_key(key), quote(table),
        conflict_winner(*csn, *winner, label.as_deref())
    )]
    Conflict {
        /// The transaction that was refused.
        tx: WritePointer,
        /// The name of the table.
        table: String,
        /// The key over which the two transactions conflict.
        key: Vec<u8>,
        /// The commit number of the transaction that won the conflict. It is 0 if the winner has only reserved its
        /// keys, and has not committed yet.
        csn: CommitNumber,
        /// The ID of the transaction that won the conflict, if the sequencer still knew the ID.
        winner: Option<WritePointer>,
        /// The label of the transaction that won the conflict, if it had a label and the sequencer still knew the
        /// label.
        label: Option<Arc<str>>,
    },
    /// This serializable transaction scanned a range. Another transaction has since committed a key inside that
    /// range. Run the transaction again.
    #[error(
        "transaction {tx} conflicts on a scan of table {}{} with {}",
        quote(table), key_prefix(prefix),
        conflict_winner(*csn, *winner, label.as_deref())
    )]
    RangeConflict {
        /// The transaction that was refused.
        tx: WritePointer,
        /// The name of the table.
        table: String,
        /// The key prefix that the scanned range and the written key share. It is empty if the conflict covers the
        /// whole table.
        prefix: Vec<u8>,
        /// The commit number of the transaction that won the conflict. It is 0 if the winner has only reserved its
        /// keys, and has not committed yet.
        csn: CommitNumber,
        /// The ID of the transaction that won the conflict, if the sequencer still knew the ID.
        winner: Option<WritePointer>,
        /// The label of the transaction that won the conflict, if it had a label and the sequencer still knew the
        /// label.
        label: Option<Arc<str>>,
    },
    /// Another transaction has emptied or dropped a table after this transaction's snapshot was taken. This transaction
    /// wrote to the table or, if it is serializable, read from the table. A new consumer that takes the table for its
    /// effects has the same result, and so have a new time to live and the first use as a queue. Run the transaction again.
    #[error(
        "transaction {tx} has used table {}, which was emptied, dropped, altered, made a queue or given to a consumer meanwhile: run it again",
        quote(table)
    )]
    DropConflict {
        /// The transaction that was refused.
        tx: WritePointer,
        /// The name of the table.
        table: String,
    },
    /// A [condition](crate::Tx::insert) does not hold at the commit. The transaction has written nothing, and is not run again.
    #[error("{0}")]
    ConditionFailed(Box<FailedCondition>),
    /// [`Db::create_table`](crate::Db::create_table) has found the table with another kind.
    #[error(
        "cannot create table {} {wanted}: it exists {stored}. Use it as it is, choose another name, or drop it first",
        quote(table)
    )]
    TableExists {
        /// The name of the table.
        table: String,
        /// The kind that the table has, as [`Table::kind`](crate::Table::kind) describes it.
        stored: String,
        /// The kind with which the table was to be created.
        wanted: String,
    },
    /// The sequencer refused the commit, for a reason other than a conflict whose key or range this client could
    /// identify.
    #[error("the commit was refused: {0}")]
    Refused(#[from] CommitError),
    /// The sequencer refused the commit, and the reply with the reason was lost. Run the transaction again.
    #[error("transaction {tx} was refused; the reason is no longer known")]
    RefusalLost {
        /// The transaction whose commit was refused.
        tx: WritePointer,
    },
    /// The transaction was made invalid before its commit was decided, for example because its timeout passed. No
    /// snapshot will include its writes. Run the transaction again.
    #[error("transaction {tx} became invalid: {}", invalid_reason(*cause))]
    Invalidated {
        /// The transaction that became invalid.
        tx: WritePointer,
        /// The reason why the transaction became invalid.
        cause: InvalidCause,
    },
    /// The call needs a database, but the stores are empty.
    #[error(
        "cannot {action}: the stores hold no database. Check their addresses, or create one with `seriatim tables init`"
    )]
    NoDatabase {
        /// The action that was refused, as a verb and its object that follow "cannot" in the message.
        action: &'static str,
    },
    /// An argument is malformed or over a limit. The message says what to pass instead.
    #[error("{message}")]
    Argument {
        /// What is wrong, and the remedy.
        message: String,
    },
    /// A table server's client has claimed an idempotency key that an earlier transaction has committed.
    #[error("a transaction with this idempotency key has committed before: use its result, or choose another key")]
    AlreadyCommitted {
        /// The result that the earlier transaction has set, or empty.
        result: Vec<u8>,
    },
    /// A table server's client has claimed an idempotency key that an earlier transaction has committed for another
    /// request.
    #[error(
        "this idempotency key was committed for another request, and the present request has had no effect: give each \
         request a key of its own, such as a UUID"
    )]
    IdempotencyKeyReused,
    /// The next commit in the feed has emptied or dropped a table, and the consumer has not said that it handles such
    /// commits.
    #[error(
        "table {} was {} at position {position} of the feed, and the consumer's copy would keep its rows: let the \
         consumer accept drops and handle that commit, or start it over with a first copy",
        quote(table), if *is_dropped { "dropped" } else { "emptied" }
    )]
    TableCleared {
        /// The name of the table.
        table: String,
        /// True if the table was dropped, and false if it was emptied.
        is_dropped: bool,
        /// The position of the commit.
        position: FeedPosition,
    },
    /// The topic of a message is too long.
    #[error("a topic of {len} bytes is over the limit of {max}")]
    TopicTooLong {
        /// The length of the topic, in bytes.
        len: usize,
        /// The maximum length of a topic, in bytes.
        max: usize,
    },
    /// A client of a table server has sent a table name that is too long.
    #[error("a table name of {len} bytes is over the limit of {max}")]
    TableTooLong {
        /// The length of the table name, in bytes.
        len: usize,
        /// The maximum length of a table name, in bytes.
        max: usize,
    },
    /// A client of a table server has tried to write to a table whose name is reserved for the database's internal use.
    #[error("table {} is reserved, like all that start with `seriatim.`: choose another name", quote(table))]
    TableReserved {
        /// The name of the table.
        table: String,
    },
    /// The checkpoint (savepoint) belongs to another transaction, or a rollback to an earlier checkpoint discarded it.
    #[error("the transaction has no such checkpoint")]
    NoCheckpoint,
    /// Another client or an operator aborted the transaction before its commit was decided.
    #[error("transaction {tx} was aborted by another client or an operator")]
    AbortedByOther {
        /// The transaction that was aborted.
        tx: WritePointer,
    },
    /// A database could not be opened.
    #[error("cannot open the database in {}: {}", location(directory), with_causes(source.as_ref()))]
    Open {
        /// The directory of the database. It is empty for a database in memory.
        directory: PathBuf,
        /// The error of the store or the sequencer that kept the database from opening.
        source: BoxError,
    },
    /// The sequencer refused to begin a transaction.
    #[error("the begin was refused: {0}")]
    Begin(#[from] BeginError),
    /// A request to the sequencer failed. No commit is in doubt.
    #[error("{0}")]
    Transport(#[source] TransportError),
    /// The commit is in doubt: it was sent, but its outcome could not be found out in time.
    /// [`Coordinator::settle`](crate::Coordinator::settle) returns the outcome once the sequencer answers again.
    #[error("it is not known whether transaction {tx} committed: {}", cause_of_doubt(source.as_ref()))]
    Unknown {
        /// The transaction that may or may not have committed.
        tx: WritePointer,
        /// The failure that kept the outcome from being found out. It is `None` if the sequencer answered, but without
        /// an outcome.
        source: Option<TransportError>,
    },
    /// A call to a store failed.
    #[error("{0}")]
    Store(#[source] StoreError),
    /// Damage to the embedded store's files has cost rows, and the read may need such a row. All other rows can be
    /// read, and all rows can be written.
    #[error(
        "damage to the embedded store has cost {0}: run `seriatim tables rebuild` unless the table server repairs \
         them by itself, and add `--data DIR` for the directory of a stopped program"
    )]
    Damaged(Box<LostKeys>),
    /// The volume of the embedded store has no room for new rows. Reads, deletes and dropping tables still work, and
    /// the store takes rows again once there is room.
    #[error(
        "the volume of the embedded store is full, with {} MiB free of the {} MiB that this commit needs: delete \
         rows, drop a table, remove other files, enlarge the volume, or split a large transaction; deleted rows \
         may take minutes to free their space",
        free_bytes >> 20, reserve_bytes.div_ceil(1 << 20)
    )]
    VolumeFull {
        /// The free space on the volume.
        free_bytes: u64,
        /// The free space from which the store takes this commit. A large commit needs more than a small commit.
        reserve_bytes: u64,
    },
    /// A store, the sequencer or a table is not the one that the others expect: for example, a store was wiped, is an
    /// older copy, or belongs to another database. Nothing was read or committed.
    #[error("{0}")]
    Mismatch(#[source] Box<Mismatch>),
    /// A table cannot stop being a table with adds, because cleaning has not yet summed all adds into their counters.
    /// Those adds would no longer count.
    #[error(
        "table {} still has adds: stop adding, and clean it once they are older than the snapshot age",
        quote(table)
    )]
    UnfoldedAdds {
        /// The name of the table.
        table: String,
    },
    /// [`Db::alter_table`](crate::Db::alter_table) did not change a table's kind (its adds or its time to live),
    /// because a transaction that may use the old table kind has not ended.
    #[error("cannot change table {} while transaction {tx} is open: end it, or wait for it", quote(table))]
    TableInUse {
        /// The name of the table.
        table: String,
        /// The oldest open transaction.
        tx: WritePointer,
    },
    /// The sequencer refused to add the store to its list of stores, or refused the store's report of a cleaning pass.
    /// Versions that the pass has removed stay removed; run the pass again.
    #[error("the sequencer refused the store's request: {0}")]
    StoreRefused(#[from] StoreRefusal),
    /// The sequencer refused a request about the feed of a database.
    #[error("{0}")]
    Feed(#[source] FeedError),
    /// The snapshot of a database is from before a restore of the sequencer, or from another copy of the
    /// sequencer's data. Or it is from just after a restore, when the database's clock still stood at the restore
    /// point, and would see values that a store may already have removed as expired. Take a new snapshot.
    #[error("the snapshot is from before a restore of the sequencer, or from another copy of its data: take a new one")]
    SnapshotUndone,
    /// A database was to be created with no partitions, or with too many.
    #[error("a database has 1 to {max} partitions, not {count}")]
    Partitions {
        /// The number of partitions that was requested.
        count: usize,
        /// The maximum number of partitions.
        max: usize,
    },
    /// A store could not be added to a database, or removed from it.
    #[error(transparent)]
    Move(Box<MoveError>),
    /// A key is too long.
    #[error("a key of {len} bytes for table {table:?} is over the limit of {max}")]
    KeyTooLong {
        /// The name of the table.
        table: String,
        /// The length of the key, in bytes.
        len: usize,
        /// The maximum length of the key, in bytes. It is lower than usual if a store allows only short rows.
        max: usize,
    },
    /// A value, or the payload of a message, is too long.
    #[error("a value of {len} bytes is over the limit of {max}")]
    ValueTooLong {
        /// The length of the value, in bytes.
        len: usize,
        /// The maximum length of a value, in bytes.
        max: usize,
    },
    /// A transaction tried to add to a key of a table that was not opened [with adds](crate::Table::with_adds).
    #[error("table {} does not allow adds: open it with Table::with_adds, in every client", quote(table))]
    NoAdds {
        /// The name of the table.
        table: String,
    },
    /// The table was opened with both adds and a time to live. A counter is a sum of adds from different times, so it
    /// has no single age at which it could expire.
    #[error("table {} cannot have both adds and a time to live: use a key for each period instead", quote(table))]
    AddsWithTimeToLive {
        /// The name of the table.
        table: String,
    },
    /// A value in a table with adds is not a number.
    #[error(
        "a counter is a big-endian i64, but the value of key {} in table {} has {len} bytes",
        quote_key(key),
        quote(table)
    )]
    NotACounter {
        /// The name of the table.
        table: String,
        /// The key whose value is not a number.
        key: Vec<u8>,
        /// The length of the value, in bytes. A counter has 8 bytes.
        len: usize,
    },
    /// The adds to a counter sum up to more than an `i64` holds. No add is lost, and a later add, put or delete can bring
    /// the counter back into its range.
    #[error(
        "counter {} of table {} comes to {sum}, which is beyond 64 bits: set it, or add an amount that brings it back",
        quote_key(key),
        quote(table)
    )]
    CounterOutOfRange {
        /// The name of the table.
        table: String,
        /// The key of the counter.
        key: Vec<u8>,
        /// The exact sum, in decimal.
        sum: String,
    },
    /// A transaction's buffered writes, or the reads that it has to remember, exceed
    /// [`TX_BYTES_MAX`](crate::TX_BYTES_MAX).
    #[error("the transaction's writes or recorded reads take {bytes} bytes, over the limit of {max}: split it")]
    TransactionTooLarge {
        /// The bytes that the transaction would hold, including the write or read that was refused.
        bytes: usize,
        /// The maximum number of bytes that a transaction may hold.
        max: usize,
    },
    /// [`Tx::delete_range`](crate::Tx::delete_range) has found more keys than the transaction can delete, and has
    /// deleted none of them.
    #[error(
        "cannot delete the range in table {}: the transaction has room for only {room} of its keys. Delete the range \
         in pieces, each in a transaction of its own, or empty the whole table with Db::empty_table",
        quote(table)
    )]
    #[non_exhaustive]
    RangeTooLarge {
        /// The name of the table.
        table: String,
        /// The number of the range's first keys that the transaction could have deleted.
        room: u64,
    },
    /// The snapshot is too old, and versions that it needs may have been removed as garbage. Take a new snapshot.
    #[error("the snapshot is {age_ms} ms old, over the limit of {max_ms} ms")]
    SnapshotTooOld {
        /// The age of the snapshot, in milliseconds.
        age_ms: u64,
        /// The maximum age of a snapshot, in milliseconds.
        max_ms: u64,
    },
    /// The closure ended the transaction; see [`Error::abort`].
    #[error("the closure aborted the transaction: {}", with_causes(.0.as_ref()))]
    Closure(#[source] BoxError),
    /// Every attempt failed with a retryable error.
    #[error("gave up after {attempts} attempt{}: {last}", if *attempts == 1 { "" } else { "s" })]
    RetriesExhausted {
        /// How many attempts were made.
        attempts: u32,
        /// The error of the last attempt.
        #[source]
        last: Box<Error>,
    },
}

fn key_prefix(prefix: &[u8]) -> String {
    if prefix.is_empty() { String::new() } else { format!(" (key prefix {})", quote_key(prefix)) }
}

fn location(directory: &Path) -> String {
    if directory.as_os_str().is_empty() { "memory".to_owned() } else { format!("{directory:?}") }
}

fn cause_of_doubt(source: Option<&TransportError>) -> String {
    source.map_or_else(|| "the sequencer did not report an outcome".to_owned(), TransportError::to_string)
}

impl From<Mismatch> for Error {
    fn from(mismatch: Mismatch) -> Error {
        Error::Mismatch(Box::new(mismatch))
    }
}

/// Lets a closure use `?` on a key that it unpacks. [`Error::abort_reason`] returns the [`TupleError`].
impl From<TupleError> for Error {
    fn from(error: TupleError) -> Error {
        Error::Closure(Box::new(error))
    }
}

impl From<MoveError> for Error {
    fn from(refusal: MoveError) -> Error {
        Error::Move(Box::new(refusal))
    }
}

/// Connecting to an unlisted store happens inside a call to that store, and so can report an [`Error`] only by wrapping
/// it in a [`StoreError`]. This conversion unwraps such an error again.
impl From<StoreError> for Error {
    fn from(error: StoreError) -> Error {
        match error {
            StoreError::Refused { source, .. } | StoreError::Doubtful { source, .. } if source.is::<Error>() => {
                *source.downcast().expect("it has this type")
            }
            // As a failure of a store, it would pass for an outage, which the other stores could outlast.
            error if error.is_old_format() => Mismatch::OldFormat { why: error.to_string() }.into(),
            error => match error.lost_range() {
                Some(range) => Error::Damaged(Box::new(LostKeys::of(range))),
                None => Error::Store(error),
            },
        }
    }
}

impl From<FeedError> for Error {
    fn from(refusal: FeedError) -> Error {
        match refusal {
            FeedError::Commit(refusal) => Error::Refused(refusal),
            refusal => Error::Feed(refusal),
        }
    }
}

impl From<TransportError> for Error {
    fn from(failure: TransportError) -> Error {
        Error::Transport(failure)
    }
}

impl From<BeginFailure> for Error {
    fn from(failure: BeginFailure) -> Error {
        match failure {
            BeginFailure::Refused(refusal) => Error::Begin(refusal),
            BeginFailure::Transport(transport) => Error::Transport(transport),
        }
    }
}

impl From<FeedFailure> for Error {
    fn from(failure: FeedFailure) -> Error {
        match failure {
            FeedFailure::Refused(refusal) => refusal.into(),
            FeedFailure::Transport(transport) => Error::Transport(transport),
        }
    }
}

impl From<StoreFailure> for Error {
    fn from(failure: StoreFailure) -> Error {
        match failure {
            StoreFailure::Refused(refusal) => Error::StoreRefused(refusal),
            StoreFailure::Transport(transport) => Error::Transport(transport),
        }
    }
}

impl Error {
    /// Wraps your own error, to return it from the closure of [`Db::run`](crate::Db::run). The transaction is aborted
    /// and not retried.
    ///
    /// [`Error::into_abort_reason`] gets it back:
    ///
    /// ```
    /// use std::num::ParseIntError;
    ///
    /// use seriatim_kv::{Db, Error};
    ///
    /// fn main() -> Result<(), Error> {
    ///     let db = Db::in_memory()?;
    ///     let stock = db.table("stock");
    ///     let result = db.run(|tx| {
    ///         let count: u8 = "many".parse().map_err(Error::abort)?;
    ///         tx.put(&stock, b"bolts", &[count])
    ///     });
    ///     match result.map_err(Error::into_abort_reason::<ParseIntError>) {
    ///         Ok(()) => println!("committed"),
    ///         Err(Ok(own)) => println!("not a number: {own}"), // your error, with its type
    ///         Err(Err(other)) => return Err(other),            // a conflict, a store failure, …
    ///     }
    ///     Ok(())
    /// }
    /// ```
    pub fn abort(reason: impl Into<BoxError>) -> Error {
        Error::Closure(reason.into())
    }

    pub(crate) fn argument(message: String) -> Error {
        Error::Argument { message }
    }

    /// The error that was passed to [`Error::abort`], if it is an `E`.
    pub fn abort_reason<E: std::error::Error + 'static>(&self) -> Option<&E> {
        if let Error::Closure(reason) = self { reason.downcast_ref() } else { None }
    }

    /// Takes out the error that was passed to [`Error::abort`].
    ///
    /// # Errors
    /// Returns `self` unchanged if it does not wrap an `E`.
    pub fn into_abort_reason<E: std::error::Error + 'static>(self) -> Result<E, Error> {
        match self {
            Error::Closure(reason) => reason.downcast().map(|own| *own).map_err(Error::Closure),
            other => Err(other),
        }
    }

    /// True if running the transaction again is safe and may succeed. [`Db::run`](crate::Db::run) does so as often as
    /// its policy allows.
    pub fn is_retryable(&self) -> bool {
        match self {
            Error::Conflict { .. } | Error::RangeConflict { .. } | Error::RefusalLost { .. } => true,
            Error::Invalidated { .. } | Error::AbortedByOther { .. } | Error::DropConflict { .. } => true,
            Error::Refused(refusal) => refusal.is_retryable(),
            Error::Begin(BeginError::Overloaded(_)) => true,
            Error::Feed(FeedError::TailFull { .. } | FeedError::Overloaded(_)) | Error::SnapshotUndone => true,
            Error::Transport(transport) => transport.transient,
            Error::RetriesExhausted { .. } | Error::SnapshotTooOld { .. } => true,
            Error::StoreRefused(refusal) => !matches!(refusal, StoreRefusal::TooMany { .. }),
            _ => false,
        }
    }

    /// Returns the [`Mismatch`] if this error is a mismatch, or if a mismatch is the reason why a database could not be
    /// opened.
    pub fn mismatch(&self) -> Option<&Mismatch> {
        match self {
            Error::Mismatch(mismatch) => Some(mismatch),
            Error::Open { source, .. } => source.downcast_ref::<Error>()?.mismatch(),
            _ => None,
        }
    }

    /// The condition for which the transaction was refused, if that is the error.
    pub fn failed_condition(&self) -> Option<&FailedCondition> {
        if let Error::ConditionFailed(failed) = self { Some(failed) } else { None }
    }

    /// The minimum pause before a retry, if the sequencer was overloaded.
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Error::Refused(CommitError::Overloaded(full))
            | Error::Begin(BeginError::Overloaded(full))
            | Error::Feed(FeedError::Overloaded(full)) => Some(full.retry_after()),
            // The sequencer's buffer of commits that the stores still lack is full. The pause gives a store time to
            // sync, which frees space in that buffer.
            Error::Feed(FeedError::TailFull { .. }) => Some(Duration::from_millis(250)),
            _ => None,
        }
    }

    /// Says whether the transaction that returned this error has certainly not committed, or may have committed.
    pub fn outcome(&self) -> Outcome {
        match self {
            Error::Unknown { .. } => Outcome::Unknown,
            _ => Outcome::NotCommitted,
        }
    }

    /// True if the transaction lost a conflict to another transaction. After exhausted retries, the last attempt
    /// counts.
    pub fn is_conflict(&self) -> bool {
        match self {
            Error::Conflict { .. } | Error::RangeConflict { .. } | Error::DropConflict { .. } => true,
            Error::RetriesExhausted { last, .. } => last.is_conflict(),
            _ => false,
        }
    }
}
