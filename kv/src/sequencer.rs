//! How a database talks to its sequencer, whether that is a server or runs in the same process.
//!
//! The sequencer hands out write pointers and snapshots, and decides which transactions commit. The rest of this crate
//! must not care where the sequencer runs, so every call goes through the trait [`Coordinator`]. An adapter
//! passes the call to the network client or to the embedded engine. The adapter then sorts each error into one of three
//! cases, which the caller must treat differently: the sequencer refused, the request was never sent, or the outcome is
//! unknown.
//!
//! | file | job |
//! |---|---|
//! | `sequencer.rs` | the trait [`Coordinator`] and its errors |
//! | `sequencer/client.rs` | the adapter for a server, over the blocking client |
//! | `sequencer/embedded.rs` | the adapter for a sequencer in this process |
//! | `sequencer/registry.rs` | reading the registry of stores, and raising its bookmarks |
//! | `sequencer/embedded_service.rs` | an embedded sequencer for a `TransactionContext`, without a `Db` |
//!
//! Change this folder to give a database a new call to the sequencer, or to classify a sequencer's error differently.
//! The decisions themselves are made in the crates `core` and `engine`, and connections belong to the crate `client`.
//! Retrying a transaction belongs to `tx/`, and checking that a sequencer fits the stores to `identity/`.

#[cfg(feature = "client")]
mod client;
#[cfg(feature = "embedded")]
mod embedded;
#[cfg(all(feature = "client", feature = "embedded"))]
pub(crate) mod embedded_service;
pub(crate) mod registry;

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use seriatim_core::feed::validation::Validation;
use seriatim_core::feed::{FeedError, FeedId, FeedReply, FeedRequest, FeedWrites};
use seriatim_core::text::with_causes;
use seriatim_core::{
    BeginError, BeginOptions, ChangeSet, CleanBound, CommitError, CommitNumber, Kind, Priority, RegisteredStore,
    Snapshot, Status, StoreName, StoreRefusal, WritePointer,
};
use seriatim_wire::SequencerId;

use crate::store::BoxError;

/// The default time for which a snapshot may be read: 60 s. After that, the old versions that the snapshot needs may be
/// removed from the stores.
pub const SNAPSHOT_AGE_MAX: Duration = Duration::from_secs(60);

/// The options of a database's transactions. A *deferred* transaction promises that no write reaches a store before its commit
/// is decided, so the sequencer need not hide its writes if it fails.
pub(crate) const DEFERRED: BeginOptions =
    BeginOptions { kind: Kind::Short, timeout_ms: None, deferred: true, detached: false };

/// The sequencer of a [`Db`](crate::Db): a `seriatim_client::Client`, or a sequencer in this process.
///
/// Programs only pass such a value on. They neither call nor implement these methods, which are not a stable API. Calls may
/// be concurrent, and block until they have a reply or fail. After a [`TransportError`] a request may have taken effect.
pub trait Coordinator: Send + Sync + 'static {
    /// The sequencer's ID, which the stores of a database record in order to recognise their sequencer.
    fn id(&self) -> SequencerId;

    /// Begins a transaction: its write pointer is greater than its snapshot's read pointer, and a commit that was
    /// acknowledged before this call is in the snapshot. If the reply is lost, the sequencer ends the transaction itself.
    fn begin(&self, options: BeginOptions) -> Result<Begun, BeginFailure>;

    /// As [`Coordinator::begin`], with a label for transaction lists and conflict errors.
    fn begin_labeled(&self, options: BeginOptions, label: &str) -> Result<Begun, BeginFailure>;

    /// Begins one transaction for each pair of options and label, all in one round trip.
    fn begin_all(&self, all: &[(BeginOptions, Option<Arc<str>>)]) -> Vec<Result<Begun, BeginFailure>>;

    /// Whether the sequencer has queues for contended keys. The sequencer behind a table server offers none.
    fn has_queues(&self) -> bool;

    /// Begins an attempt of [`Db::run`](crate::Db::run) after a conflict, in the queue that `priority` names. The new
    /// snapshot includes the previous transaction of that queue. Returns `None` if the attempt is still waiting, and the
    /// caller then has to ask again. `unused` is an earlier transaction of the caller, which is aborted first.
    fn begin_with_priority(
        &self,
        options: BeginOptions,
        label: Option<&str>,
        priority: &Priority,
        unused: Option<WritePointer>,
    ) -> Result<Option<Begun>, BeginFailure>;

    /// Commits a transaction, and logs its writes as one entry of `feed`. `Ok` means that the commit is durable. `writes`
    /// may have up to 128 MiB. Large writes are split into pieces, and all pieces but the last are sent ahead.
    fn commit_to_feed(
        &self,
        tx: WritePointer,
        changes: &ChangeSet,
        feed: FeedId,
        writes: &[u8],
        validation: Option<&Validation>,
    ) -> Result<CommitNumber, WritesFailure>;

    /// Commits several transactions with their writes, in one round trip and one sync. The writes of each transaction
    /// must be small enough to travel with its commit, since nothing is sent ahead. The begins in `next` share the
    /// round trip.
    fn commit_all(
        &self,
        all: &[(WritePointer, &ChangeSet, FeedWrites<'_>)],
        next: &mut ChainedBegins,
    ) -> Vec<Result<CommitNumber, WritesFailure>>;

    /// Commits a transaction that changes nothing, which succeeds only if the transaction is still open.
    fn commit_empty(&self, tx: WritePointer) -> Result<CommitNumber, CommitFailure>;

    /// Aborts a transaction, and returns its status. If the transaction has already committed, it stays committed.
    fn abort(&self, tx: WritePointer) -> Result<Status, TransportError>;

    /// As [`Coordinator::abort`], for a caller that needs no answer. The abort may be sent some milliseconds later.
    fn abandon(&self, tx: WritePointer);

    /// Waits briefly for the aborts that [`Coordinator::abandon`] has requested.
    fn end_abandoned(&self) {}

    /// The current status of a transaction.
    fn status(&self, tx: WritePointer) -> Result<Status, TransportError>;

    /// Finds out the outcome of a commit that got no reply. If the sequencer is deciding that commit, the call waits
    /// for the decision. If the transaction is still open, it is durably ended, so that a commit request which arrives
    /// late is refused.
    fn settle(&self, tx: WritePointer) -> Result<Status, TransportError>;

    /// A snapshot that holds every commit acknowledged before this call.
    fn snapshot(&self) -> Result<Arc<Snapshot>, TransportError>;

    /// The time for which a snapshot may be read, counted from just before the snapshot was requested.
    fn snapshot_age_max(&self) -> Duration;

    /// Makes a request about feeds, which is always safe to repeat. A request to follow a feed may block for its `wait_ms`
    /// until new entries arrive.
    fn feed(&self, request: FeedRequest) -> Result<FeedReply, FeedFailure>;

    /// The write pointer up to which stores may overwrite rows. Every open transaction, and every snapshot that was
    /// taken in the last second, sees all commits up to it.
    fn short_bound(&self) -> Result<WritePointer, TransportError>;

    /// The write pointers up to which a cleaner may now remove versions from a store. Use these bounds with a snapshot
    /// that is taken after this call.
    fn clean_bound(&self) -> Result<CleanBound, TransportError>;

    /// Lists the registry: the stores whose cleaning the sequencer waits for, and the bookmarks (named write pointers that
    /// clients can only raise).
    fn entries(&self) -> Result<Vec<(StoreName, RegisteredStore)>, TransportError>;

    /// Adds an entry to the registry. Returns false if the registry had it already.
    fn register_store(&self, name: &StoreName) -> Result<bool, StoreFailure>;

    /// Raises an entry of the registry to `bound`. For a store, that reports a cleaning pass.
    fn store_cleaned(&self, name: &StoreName, bound: WritePointer) -> Result<(), StoreFailure>;

    /// Removes an entry from the registry. Failures are ignored, since the client may lack the right to remove it.
    fn try_remove(&self, name: &StoreName);

    /// A handle to this sequencer whose calls each fail after `limit`. Returns `None` for an embedded sequencer, whose
    /// calls have no time limit.
    fn limited_to(&self, limit: Duration) -> Option<Box<dyn Coordinator>>;

    /// Whether the sequencer runs in this process.
    fn is_local(&self) -> bool {
        false
    }

    /// The sequencer itself, if it runs in this process.
    #[cfg(feature = "embedded")]
    fn embedded(&self) -> Option<&seriatim_engine::Embedded> {
        None
    }

    /// The client itself, if the sequencer is a server.
    #[cfg(feature = "client")]
    fn client(&self) -> Option<&seriatim_client::Client> {
        None
    }
}

/// Begins that travel with commits, and are decided after them.
#[doc(hidden)]
#[derive(Default)]
pub struct ChainedBegins {
    /// The options and the label of each.
    pub wanted: Vec<(BeginOptions, Option<Arc<str>>)>,
    /// The results in the same order, once the begins have been sent. The caller has to end these transactions.
    pub begun: Vec<Result<Begun, BeginFailure>>,
    /// A time before the begins, as late as it is known.
    pub asked_at: Option<Instant>,
}

/// A transaction that has begun.
#[derive(Clone, Debug)]
pub struct Begun {
    /// The write pointer: the transaction's ID and the version of its writes.
    pub tx: WritePointer,
    /// The snapshot that the transaction reads.
    pub snapshot: Arc<Snapshot>,
}

/// Why no transaction was begun.
#[derive(Debug, thiserror::Error)]
pub enum BeginFailure {
    /// The sequencer refused.
    #[error("the begin was refused: {0}")]
    Refused(#[from] BeginError),
    /// There was no answer.
    #[error("cannot begin a transaction: {0}")]
    Transport(#[from] TransportError),
}

/// Why a commit was not acknowledged.
#[derive(Debug, thiserror::Error)]
pub enum CommitFailure {
    /// A definite refusal. The [`CommitError`] implies the state of the transaction.
    #[error("the commit was refused: {0}")]
    Refused(#[from] CommitError),
    /// The commit may or may not have happened, for example because the reply was lost. [`Coordinator::settle`] finds
    /// out which.
    #[error("the commit is in doubt: {0}")]
    Unknown(#[source] TransportError),
    /// The request was never sent, and never will be: the transaction has not committed and is still open.
    #[error("the commit was not sent: {0}")]
    Transport(#[source] TransportError),
}

/// Why a commit with writes was not acknowledged.
#[derive(Debug, thiserror::Error)]
pub enum WritesFailure {
    /// The commit failed in one of the ways in which a commit without writes can fail.
    #[error(transparent)]
    Commit(#[from] CommitFailure),
    /// The feed refused the writes. Nothing was decided, and the transaction is still open.
    #[error("the writes were refused: {0}")]
    Feed(#[source] FeedError),
}

impl From<FeedError> for WritesFailure {
    fn from(error: FeedError) -> WritesFailure {
        match error {
            FeedError::Commit(refusal) => CommitFailure::Refused(refusal).into(),
            FeedError::Overloaded(full) => CommitFailure::Refused(CommitError::Overloaded(full)).into(),
            error => WritesFailure::Feed(error),
        }
    }
}

/// Why a request about feeds failed.
#[derive(Debug, thiserror::Error)]
pub enum FeedFailure {
    /// The sequencer refused.
    #[error(transparent)]
    Refused(#[from] FeedError),
    /// There was no answer.
    #[error("{0}")]
    Transport(#[from] TransportError),
}

/// Why adding a store to the sequencer's list of stores failed, or reporting that the store was cleaned.
#[derive(Debug, thiserror::Error)]
pub enum StoreFailure {
    /// The sequencer refused.
    #[error("the sequencer refused the store's request: {0}")]
    Refused(#[from] StoreRefusal),
    /// There was no answer.
    #[error("{0}")]
    Transport(#[from] TransportError),
}

/// The sequencer was unreachable, failed, or did not answer.
#[derive(Debug)]
pub struct TransportError {
    /// The underlying error of the connection or of the sequencer.
    pub source: BoxError,
    /// True if asking again may help: a lost connection, a restart, a time-out. False for a refused handshake, or if
    /// the sequencer's log has failed for good.
    pub transient: bool,
}

impl TransportError {
    /// Wraps an error of the connection or of the sequencer.
    pub fn new(source: impl Into<BoxError>, transient: bool) -> TransportError {
        TransportError { source: source.into(), transient }
    }
}

impl fmt::Display for TransportError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a request to the sequencer failed: {}", with_causes(self.source.as_ref()))
    }
}

impl std::error::Error for TransportError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(self.source.as_ref())
    }
}

impl<C: Coordinator> Coordinator for Arc<C> {
    fn id(&self) -> SequencerId {
        (**self).id()
    }

    fn begin(&self, options: BeginOptions) -> Result<Begun, BeginFailure> {
        (**self).begin(options)
    }

    fn begin_labeled(&self, options: BeginOptions, label: &str) -> Result<Begun, BeginFailure> {
        (**self).begin_labeled(options, label)
    }

    fn begin_all(&self, all: &[(BeginOptions, Option<Arc<str>>)]) -> Vec<Result<Begun, BeginFailure>> {
        (**self).begin_all(all)
    }

    fn has_queues(&self) -> bool {
        (**self).has_queues()
    }

    fn begin_with_priority(
        &self,
        options: BeginOptions,
        label: Option<&str>,
        priority: &Priority,
        unused: Option<WritePointer>,
    ) -> Result<Option<Begun>, BeginFailure> {
        (**self).begin_with_priority(options, label, priority, unused)
    }

    fn commit_to_feed(
        &self,
        tx: WritePointer,
        changes: &ChangeSet,
        feed: FeedId,
        writes: &[u8],
        validation: Option<&Validation>,
    ) -> Result<CommitNumber, WritesFailure> {
        (**self).commit_to_feed(tx, changes, feed, writes, validation)
    }

    fn commit_all(
        &self,
        all: &[(WritePointer, &ChangeSet, FeedWrites<'_>)],
        next: &mut ChainedBegins,
    ) -> Vec<Result<CommitNumber, WritesFailure>> {
        (**self).commit_all(all, next)
    }

    fn commit_empty(&self, tx: WritePointer) -> Result<CommitNumber, CommitFailure> {
        (**self).commit_empty(tx)
    }

    fn abort(&self, tx: WritePointer) -> Result<Status, TransportError> {
        (**self).abort(tx)
    }

    fn abandon(&self, tx: WritePointer) {
        (**self).abandon(tx);
    }

    fn end_abandoned(&self) {
        (**self).end_abandoned();
    }

    fn status(&self, tx: WritePointer) -> Result<Status, TransportError> {
        (**self).status(tx)
    }

    fn settle(&self, tx: WritePointer) -> Result<Status, TransportError> {
        (**self).settle(tx)
    }

    fn snapshot(&self) -> Result<Arc<Snapshot>, TransportError> {
        (**self).snapshot()
    }

    fn snapshot_age_max(&self) -> Duration {
        (**self).snapshot_age_max()
    }

    fn feed(&self, request: FeedRequest) -> Result<FeedReply, FeedFailure> {
        (**self).feed(request)
    }

    fn short_bound(&self) -> Result<WritePointer, TransportError> {
        (**self).short_bound()
    }

    fn clean_bound(&self) -> Result<CleanBound, TransportError> {
        (**self).clean_bound()
    }

    fn entries(&self) -> Result<Vec<(StoreName, RegisteredStore)>, TransportError> {
        (**self).entries()
    }

    fn register_store(&self, name: &StoreName) -> Result<bool, StoreFailure> {
        (**self).register_store(name)
    }

    fn store_cleaned(&self, name: &StoreName, bound: WritePointer) -> Result<(), StoreFailure> {
        (**self).store_cleaned(name, bound)
    }

    fn try_remove(&self, name: &StoreName) {
        (**self).try_remove(name);
    }

    fn limited_to(&self, limit: Duration) -> Option<Box<dyn Coordinator>> {
        (**self).limited_to(limit)
    }

    fn is_local(&self) -> bool {
        (**self).is_local()
    }

    #[cfg(feature = "embedded")]
    fn embedded(&self) -> Option<&seriatim_engine::Embedded> {
        (**self).embedded()
    }

    #[cfg(feature = "client")]
    fn client(&self) -> Option<&seriatim_client::Client> {
        (**self).client()
    }
}
