//! The error type of transactions and reads.

pub(crate) mod boxed;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use seriatim_core::feed::FeedError;
use seriatim_core::text::{conflict_winner, escape, invalid_reason, quote, with_causes};
use seriatim_core::{BeginError, CommitError, CommitNumber, InvalidCause, StoreName, StoreRefusal, WritePointer};

pub use crate::error::boxed::BoxError;
use crate::identity::mismatch::Mismatch;
use crate::logged::moves::change::MoveError;
use crate::sequencer::{BeginFailure, FeedFailure, StoreFailure, TransportError};
use crate::store::StoreError;

/// The known outcome of a transaction that returned an error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// It did not commit and never will: no snapshot will ever hold its writes.
    NotCommitted,
    /// The commit is in doubt. A retry may do the work twice.
    Unknown,
}

/// The error of a transaction or a read.
///
/// The message includes all causes, so `println!("{error}")` is enough. `source()` returns them for downcasts.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Another transaction wrote this key and committed after this one's snapshot. This transaction wrote the key too
    /// or, if serializable, read it. Retry.
    #[error(
        "transaction {tx} conflicts on key {} of table {} with {}",
        quote(key), quote(table),
        conflict_winner(*csn, *winner, label.as_deref())
    )]
    Conflict {
        /// The transaction that was refused.
        tx: WritePointer,
        /// Name of the table.
        table: String,
        /// The key.
        key: Vec<u8>,
        /// The winner's commit number; 0 if it has a reservation and has not committed yet.
        csn: CommitNumber,
        /// The winner, if the sequencer still knew it.
        winner: Option<WritePointer>,
        /// The winner's label, if it had one that was kept.
        label: Option<Arc<str>>,
    },
    /// This serializable transaction scanned a range, and another serializable one has since committed a key with the
    /// same prefix, possibly inside the range. Retry.
    #[error(
        "transaction {tx} conflicts on a scan of table {}{} with {}",
        quote(table), key_prefix(prefix),
        conflict_winner(*csn, *winner, label.as_deref())
    )]
    RangeConflict {
        /// The transaction that was refused.
        tx: WritePointer,
        /// Name of the table.
        table: String,
        /// The shared key prefix; empty for the whole table.
        prefix: Vec<u8>,
        /// The winner's commit number; 0 if it has a reservation and has not committed yet.
        csn: CommitNumber,
        /// The winner, if the sequencer still knew it.
        winner: Option<WritePointer>,
        /// The winner's label, if it had one that was kept.
        label: Option<Arc<str>>,
    },
    /// The sequencer refused the commit for another reason.
    #[error("the commit was refused: {0}")]
    Refused(#[from] CommitError),
    /// The sequencer refused the commit, and the reply with the reason was lost. Retry.
    #[error("transaction {tx} was refused; the reason is no longer known")]
    RefusalLost {
        /// The transaction.
        tx: WritePointer,
    },
    /// The transaction was made invalid before its commit was decided. Run it again.
    #[error("transaction {tx} became invalid: {}", invalid_reason(*cause))]
    Invalidated {
        /// The transaction.
        tx: WritePointer,
        /// Why it became invalid.
        cause: InvalidCause,
    },
    /// Atomic batches need named stores, so that appliers can identify them. Use [`Db::sharded`](crate::Db::sharded),
    /// even for one store.
    #[error("atomic batches need named stores: open the database with Db::sharded")]
    Unnamed,
    /// The call needs a logged database.
    #[error(
        "cannot {action}: the database is not logged. Convert it with `seriatim tables convert`, or create one in empty \
         stores with Db::init_logged or `seriatim tables init`"
    )]
    NotLogged {
        /// The call, as a verb and its object.
        action: &'static str,
    },
    /// The call needs a direct database.
    #[error(
        "cannot {action}: the database is logged, and its stores are complete only with their feed. `seriatim tables verify` \
         shows what they lack"
    )]
    NotDirect {
        /// The call, as a verb and its object.
        action: &'static str,
    },
    /// A store of one's own cannot be a part of a logged database.
    #[error("store {} cannot be logged: use fjall, Redis, PostgreSQL or memory, or keep the database direct", quote(store.as_str()))]
    CannotBeLogged {
        /// The store.
        store: StoreName,
    },
    /// The topic of a message is too long.
    #[error("a topic of {len} bytes is over the limit of {max}")]
    TopicTooLong {
        /// Its length.
        len: usize,
        /// The limit.
        max: usize,
    },
    /// The name of a table, which a remote client has sent, is too long.
    #[error("a table name of {len} bytes is over the limit of {max}")]
    TableTooLong {
        /// Its length.
        len: usize,
        /// The limit.
        max: usize,
    },
    /// A remote client has written to one of the database's own tables.
    #[error("table {} is reserved, like all that start with `seriatim.`: choose another name", quote(table))]
    TableReserved {
        /// Name of the table.
        table: String,
    },
    /// The checkpoint belongs to another transaction, or a rollback to an earlier checkpoint discarded it.
    #[error("the transaction has no such checkpoint")]
    NoCheckpoint,
    /// With [`if_available`](crate::RunOptions::if_available): these stores are unavailable. Nothing was recorded or
    /// written.
    #[error("the batch was not recorded because these stores do not answer: {}", escape(&stores.join(", ")))]
    StoresDown {
        /// Their names.
        stores: Vec<String>,
    },
    /// Another client or an operator aborted the transaction before its commit was decided.
    #[error("transaction {tx} was aborted by another client or an operator")]
    AbortedByOther {
        /// The transaction.
        tx: WritePointer,
    },
    /// A database could not be opened.
    #[error("cannot open the database in {}: {}", location(directory), with_causes(source.as_ref()))]
    Open {
        /// Its directory; empty for one in memory.
        directory: PathBuf,
        /// The cause.
        source: BoxError,
    },
    /// The sequencer refused to begin.
    #[error("the begin was refused: {0}")]
    Begin(#[from] BeginError),
    /// A request to the sequencer failed. No commit is in doubt.
    #[error("{0}")]
    Transport(#[source] TransportError),
    /// The commit is in doubt: it was sent, and its outcome was not resolved in time.
    /// [`Coordinator::settle`](crate::Coordinator::settle) resolves it once the sequencer answers.
    #[error("it is not known whether transaction {tx} committed: {}", cause_of_doubt(source.as_ref()))]
    Unknown {
        /// The transaction.
        tx: WritePointer,
        /// The cause; `None` if the sequencer answered without an outcome.
        source: Option<TransportError>,
    },
    /// The store failed.
    #[error("{0}")]
    Store(#[source] StoreError),
    /// Stores, sequencer and program do not belong together. Nothing was read or committed.
    #[error("{0}")]
    Mismatch(#[source] Box<Mismatch>),
    /// A table cannot stop having adds while some are not folded: they would no longer count.
    #[error(
        "table {} still has adds: stop adding, and clean it once they are older than the snapshot age",
        quote(table)
    )]
    UnfoldedAdds {
        /// Name of the table.
        table: String,
    },
    /// The stores were not attached, because they hold a version far above the sequencer's pointers.
    #[error(
        "the stores hold version {version}, which is {ahead:.0?} ahead of the sequencer: correct its clock, or wait that long"
    )]
    VersionsAhead {
        /// The newest version.
        version: WritePointer,
        /// The time until the sequencer reaches it.
        ahead: Duration,
    },
    /// A table's kind was not changed, because a transaction that may use the old one has not ended.
    #[error("cannot change table {} while transaction {tx} is open: end it, or wait for it", quote(table))]
    TableInUse {
        /// Name of the table.
        table: String,
        /// The oldest open transaction.
        tx: WritePointer,
    },
    /// The sequencer refused the store's registration or cleaning report. Completed removals stay; clean again.
    #[error("the sequencer refused the store's request: {0}")]
    StoreRefused(#[from] StoreRefusal),
    /// The sequencer refused a request about the feed of a logged database.
    #[error("{0}")]
    Feed(#[source] FeedError),
    /// The snapshot of a logged database is from before a restore of the sequencer. Take a new one.
    #[error("the snapshot is from before a restore of the sequencer: take a new one")]
    SnapshotUndone,
    /// A logged database cannot have this many partitions, or none.
    #[error("a logged database has 1 to {max} partitions, not {count}")]
    Partitions {
        /// The number.
        count: usize,
        /// The limit.
        max: usize,
    },
    /// A store was not added or removed.
    #[error(transparent)]
    Move(Box<MoveError>),
    /// A key is too long.
    #[error("a key of {len} bytes for table {table:?} is over the limit of {max}")]
    KeyTooLong {
        /// Name of the table.
        table: String,
        /// Its length.
        len: usize,
        /// The limit.
        max: usize,
    },
    /// A value is too long.
    #[error("a value of {len} bytes is over the limit of {max}")]
    ValueTooLong {
        /// Its length.
        len: usize,
        /// The limit.
        max: usize,
    },
    /// The table was not opened [with adds](crate::Table::with_adds).
    #[error("table {} does not allow adds: open it with Table::with_adds, in every client", quote(table))]
    NoAdds {
        /// Name of the table.
        table: String,
    },
    /// The table has both adds and a time to live. A sum has no age.
    #[error("table {} cannot have both adds and a time to live: use a key for each period instead", quote(table))]
    AddsWithTimeToLive {
        /// Name of the table.
        table: String,
    },
    /// A value in a table with adds is not a number.
    #[error(
        "a counter is a big-endian i64, but the value of key {} in table {} has {len} bytes",
        quote(key),
        quote(table)
    )]
    NotACounter {
        /// Name of the table.
        table: String,
        /// The key.
        key: Vec<u8>,
        /// Length of the value.
        len: usize,
    },
    /// A transaction buffers too much.
    #[error("the transaction's writes take {bytes} bytes, over the limit of {max}")]
    TransactionTooLarge {
        /// Bytes of keys and values with the write that was refused.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// The snapshot has expired, and its versions may have been collected. Take a new one.
    #[error("the snapshot is {age_ms} ms old, over the limit of {max_ms} ms")]
    SnapshotTooOld {
        /// Its age.
        age_ms: u64,
        /// The limit.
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
    if prefix.is_empty() { String::new() } else { format!(" (key prefix {})", quote(prefix)) }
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

impl From<MoveError> for Error {
    fn from(refusal: MoveError) -> Error {
        Error::Move(Box::new(refusal))
    }
}

/// The checks of a store's identity report through its calls.
impl From<StoreError> for Error {
    fn from(error: StoreError) -> Error {
        match error {
            StoreError::Refused { source, .. } | StoreError::Doubtful { source, .. } if source.is::<Error>() => {
                *source.downcast().expect("it has this type")
            }
            error => Error::Store(error),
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
            Error::Invalidated { .. } | Error::AbortedByOther { .. } => true,
            Error::Refused(refusal) => refusal.is_retryable(),
            Error::Begin(BeginError::Overloaded(_)) => true,
            Error::Feed(FeedError::TailFull { .. } | FeedError::Overloaded(_)) | Error::SnapshotUndone => true,
            Error::Transport(transport) => transport.transient,
            Error::RetriesExhausted { .. } | Error::SnapshotTooOld { .. } => true,
            Error::StoreRefused(refusal) => !matches!(refusal, StoreRefusal::TooMany { .. }),
            _ => false,
        }
    }

    /// The mismatch, if that is the error, or the reason why a database did not open.
    pub fn mismatch(&self) -> Option<&Mismatch> {
        match self {
            Error::Mismatch(mismatch) => Some(mismatch),
            Error::Open { source, .. } => source.downcast_ref::<Error>()?.mismatch(),
            _ => None,
        }
    }

    /// The minimum pause before a retry, if the sequencer was overloaded.
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Error::Refused(CommitError::Overloaded(full))
            | Error::Begin(BeginError::Overloaded(full))
            | Error::Feed(FeedError::Overloaded(full)) => Some(full.retry_after()),
            // The time for a store to sync.
            Error::Feed(FeedError::TailFull { .. }) => Some(Duration::from_millis(250)),
            _ => None,
        }
    }

    /// The known outcome of the transaction.
    pub fn outcome(&self) -> Outcome {
        match self {
            Error::Unknown { .. } => Outcome::Unknown,
            _ => Outcome::NotCommitted,
        }
    }

    /// True if the transaction lost to another one.
    pub fn is_conflict(&self) -> bool {
        match self {
            Error::Conflict { .. } | Error::RangeConflict { .. } => true,
            Error::RetriesExhausted { last, .. } => last.is_conflict(),
            _ => false,
        }
    }
}
