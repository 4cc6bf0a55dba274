//! The interface to a sequencer, embedded or remote.

#[cfg(feature = "client")]
mod client;
#[cfg(feature = "embedded")]
mod embedded;
#[cfg(all(feature = "client", feature = "embedded"))]
pub(crate) mod embedded_service;
pub(crate) mod registry;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use seriatim_core::feed::{FeedError, FeedId, FeedReply, FeedRequest};
use seriatim_core::text::with_causes;
use seriatim_core::{
    BatchPart, BeginError, BeginOptions, ChangeId, ChangeSet, CleanBound, CommitError, CommitNumber, Priority,
    Snapshot, Status, StoreName, StoreRefusal, WritePointer,
};

use seriatim_wire::BatchInfo;

use self::registry::Registry;
use crate::error::boxed::BoxError;

/// The default lifetime of a view: 60 s. After that its versions may be collected.
pub const SNAPSHOT_AGE_MAX: Duration = Duration::from_secs(60);

/// The sequencer of a [`Db`](crate::Db): embedded, a client of a server, or a test double.
///
/// Calls may be concurrent, and block until they have a reply or fail.
pub trait Coordinator: Send + Sync + 'static {
    /// Begins a transaction: its write pointer is greater than its snapshot's read pointer, and a commit that was
    /// acknowledged before this call is in the snapshot.
    ///
    /// # Errors
    /// If the begin failed or its reply was lost. In the second case the sequencer ends the transaction itself.
    fn begin(&self, options: BeginOptions) -> Result<Begun, BeginFailure>;

    /// As [`Coordinator::begin`], with a label for transaction lists and conflict errors. The default ignores the label.
    ///
    /// # Errors
    /// As [`Coordinator::begin`].
    fn begin_labeled(&self, options: BeginOptions, label: &str) -> Result<Begun, BeginFailure> {
        let _ = label;
        self.begin(options)
    }

    /// Whether [`Coordinator::begin_queued`] waits. Default false, and then a database never calls it.
    fn has_queues(&self) -> bool {
        false
    }

    /// Begins a transaction once the one queued before it for this change ID has ended, on a snapshot that includes it. First
    /// aborts `unused`, which has written nothing. The default does not wait.
    ///
    /// # Errors
    /// As [`Coordinator::begin`].
    fn begin_queued(
        &self,
        options: BeginOptions,
        label: Option<&str>,
        id: ChangeId,
        unused: Option<WritePointer>,
    ) -> Result<Begun, BeginFailure> {
        let _ = id;
        unused.map(|tx| self.abort(tx)).transpose()?;
        label.map_or_else(|| self.begin(options), |label| self.begin_labeled(options, label))
    }

    /// As [`Coordinator::begin_queued`], for an attempt of [`Db::run`](crate::Db::run). `None` if it is still queued, and has to
    /// ask again. The default uses only the queue of `priority`.
    ///
    /// # Errors
    /// As [`Coordinator::begin`].
    fn begin_with_priority(
        &self,
        options: BeginOptions,
        label: Option<&str>,
        priority: &Priority,
        unused: Option<WritePointer>,
    ) -> Result<Option<Begun>, BeginFailure> {
        self.begin_queued(options, label, priority.queue, unused).map(Some)
    }

    /// Decides a transaction in one step. `Ok` only when the commit is durable.
    ///
    /// # Errors
    /// See [`CommitFailure`]: a definite refusal, an unknown outcome, or a request that was never sent.
    fn commit(&self, tx: WritePointer, changes: ChangeSet) -> Result<CommitNumber, CommitFailure>;

    /// As [`Coordinator::commit`], and logs `writes` as an entry of a feed. They may have up to 128 MiB; all but the last piece are
    /// staged first. The default goes through [`Coordinator::registry_access`].
    ///
    /// # Errors
    /// See [`WritesFailure`].
    fn commit_with_writes(
        &self,
        tx: WritePointer,
        changes: ChangeSet,
        feed: FeedId,
        writes: &[u8],
    ) -> Result<CommitNumber, WritesFailure> {
        self.registry_access().ok_or(FeedError::Unsupported)?.0.commit_to_feed(tx, &changes, feed, writes)
    }

    /// Makes a request about feeds. A follow may wait for its `wait_ms`. The default goes through
    /// [`Coordinator::registry_access`].
    ///
    /// # Errors
    /// If it was refused, or there was no answer. Each request can be repeated.
    fn feed(&self, request: FeedRequest) -> Result<FeedReply, FeedFailure> {
        self.registry_access().ok_or(FeedError::Unsupported)?.0.ask_feed(request)
    }

    /// Aborts a transaction that has no versions in any store, and returns its status. An earlier commit is not undone.
    ///
    /// # Errors
    /// If there was no answer; the transaction may have ended or not.
    fn abort(&self, tx: WritePointer) -> Result<Status, TransportError>;

    /// As [`Coordinator::abort`], for a caller that needs no answer. The abort may follow some milliseconds later. The default waits
    /// for it.
    fn abandon(&self, tx: WritePointer) {
        drop(self.abort(tx));
    }

    /// Ends a transaction whose versions may be in a store: they stay excluded. False if it had ended before.
    ///
    /// # Errors
    /// If there was no answer; the transaction may have ended or not.
    fn invalidate(&self, tx: WritePointer) -> Result<bool, TransportError>;

    /// Resolves an in-doubt commit and returns the outcome. Waits for a decision in progress. Durably invalidates an
    /// open transaction, so that a delayed commit is refused.
    ///
    /// # Errors
    /// If there was no answer. Ask again.
    fn settle(&self, tx: WritePointer) -> Result<Status, TransportError>;

    /// A snapshot that holds every commit acknowledged before this call.
    ///
    /// # Errors
    /// If there was no answer.
    fn snapshot(&self) -> Result<Arc<Snapshot>, TransportError>;

    /// The maximum age of a snapshot for reads, counted from before its request. Default [`SNAPSHOT_AGE_MAX`].
    fn snapshot_age_max(&self) -> Duration {
        SNAPSHOT_AGE_MAX
    }

    /// Records a transaction as an atomic batch, with one part for each store. `Ok` means durable: the batch commits
    /// once any applier has written it. The default fails as unsupported.
    ///
    /// # Errors
    /// As [`Coordinator::commit`].
    fn record(&self, tx: WritePointer, changes: ChangeSet, parts: Vec<BatchPart>) -> Result<(), CommitFailure> {
        let _ = (tx, changes, parts);
        Err(CommitFailure::Transport(no_batches()))
    }

    /// Leases atomic batches that write to one of these stores, for 30 s.
    ///
    /// # Errors
    /// If there was no answer.
    fn lease_batches(&self, stores: &[&str]) -> Result<Vec<BatchInfo>, TransportError> {
        let _ = stores;
        Err(no_batches())
    }

    /// Reports parts of a batch as durable, one bit for each. Returns the status: `Committed` once all parts are
    /// applied.
    ///
    /// # Errors
    /// If there was no answer. The report may have arrived, and can be repeated.
    fn batch_applied(&self, tx: WritePointer, parts: u64) -> Result<Status, TransportError> {
        let _ = (tx, parts);
        Err(no_batches())
    }

    /// Reports that a batch could not be applied or, with `unreadable`, decoded. Returns its status.
    ///
    /// # Errors
    /// If there was no answer.
    fn batch_failed(&self, tx: WritePointer, unreadable: bool) -> Result<Status, TransportError> {
        let _ = (tx, unreadable);
        Err(no_batches())
    }

    /// Registers a store, so that invalid transactions are kept until it has cleaned them. Returns false if it was
    /// already registered.
    ///
    /// # Errors
    /// If it was refused, or there was no answer.
    fn register_store(&self, name: &StoreName) -> Result<bool, StoreFailure>;

    /// The current bounds for cleaning. Use them with a snapshot taken after this call.
    ///
    /// # Errors
    /// If there was no answer.
    fn clean_bound(&self) -> Result<CleanBound, TransportError>;

    /// Reports that a registered store has durably removed all invalid versions at or below `bound`.
    ///
    /// # Errors
    /// If the report was refused or not answered. An unanswered report may have arrived.
    fn store_cleaned(&self, name: &StoreName, bound: WritePointer) -> Result<(), StoreFailure>;

    /// The sequencer's ID and registry. A coordinator that wraps another should return that one's. With the default, `None`, a
    /// database still refuses another sequencer and another list of shards, but not an older copy of either side, and it
    /// cannot be a logged one.
    fn registry_access(&self) -> Option<Registry<'_>> {
        None
    }
}

fn no_batches() -> TransportError {
    TransportError::new("this sequencer does not support atomic batches", false)
}

/// A transaction that has begun.
#[derive(Clone, Debug)]
pub struct Begun {
    /// The write pointer: the transaction's ID and the version of its writes.
    pub tx: WritePointer,
    /// The snapshot that it reads.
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
    /// The commit is in doubt. [`Coordinator::settle`] resolves it.
    #[error("the commit is in doubt: {0}")]
    Unknown(#[source] TransportError),
    /// The request was never sent, and never will be: the transaction has not committed and is still open.
    #[error("the commit was not sent: {0}")]
    Transport(#[source] TransportError),
}

/// Why a commit with writes was not acknowledged.
#[derive(Debug, thiserror::Error)]
pub enum WritesFailure {
    /// As for a commit without writes.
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

/// Why a store's registration or cleaning report failed.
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
    /// The cause.
    pub source: BoxError,
    /// True if asking again may help: a lost connection, a restart, a time-out. False for a refused handshake or a
    /// poisoned log.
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
    fn begin(&self, options: BeginOptions) -> Result<Begun, BeginFailure> {
        (**self).begin(options)
    }

    fn begin_labeled(&self, options: BeginOptions, label: &str) -> Result<Begun, BeginFailure> {
        (**self).begin_labeled(options, label)
    }

    fn has_queues(&self) -> bool {
        (**self).has_queues()
    }

    fn begin_queued(
        &self,
        options: BeginOptions,
        label: Option<&str>,
        id: ChangeId,
        unused: Option<WritePointer>,
    ) -> Result<Begun, BeginFailure> {
        (**self).begin_queued(options, label, id, unused)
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

    fn commit(&self, tx: WritePointer, changes: ChangeSet) -> Result<CommitNumber, CommitFailure> {
        (**self).commit(tx, changes)
    }

    fn commit_with_writes(
        &self,
        tx: WritePointer,
        changes: ChangeSet,
        feed: FeedId,
        writes: &[u8],
    ) -> Result<CommitNumber, WritesFailure> {
        (**self).commit_with_writes(tx, changes, feed, writes)
    }

    fn feed(&self, request: FeedRequest) -> Result<FeedReply, FeedFailure> {
        (**self).feed(request)
    }

    fn abort(&self, tx: WritePointer) -> Result<Status, TransportError> {
        (**self).abort(tx)
    }

    fn abandon(&self, tx: WritePointer) {
        (**self).abandon(tx);
    }

    fn invalidate(&self, tx: WritePointer) -> Result<bool, TransportError> {
        (**self).invalidate(tx)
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

    fn record(&self, tx: WritePointer, changes: ChangeSet, parts: Vec<BatchPart>) -> Result<(), CommitFailure> {
        (**self).record(tx, changes, parts)
    }

    fn lease_batches(&self, stores: &[&str]) -> Result<Vec<BatchInfo>, TransportError> {
        (**self).lease_batches(stores)
    }

    fn batch_applied(&self, tx: WritePointer, parts: u64) -> Result<Status, TransportError> {
        (**self).batch_applied(tx, parts)
    }

    fn batch_failed(&self, tx: WritePointer, unreadable: bool) -> Result<Status, TransportError> {
        (**self).batch_failed(tx, unreadable)
    }

    fn register_store(&self, name: &StoreName) -> Result<bool, StoreFailure> {
        (**self).register_store(name)
    }

    fn clean_bound(&self) -> Result<CleanBound, TransportError> {
        (**self).clean_bound()
    }

    fn store_cleaned(&self, name: &StoreName, bound: WritePointer) -> Result<(), StoreFailure> {
        (**self).store_cleaned(name, bound)
    }

    fn registry_access(&self) -> Option<Registry<'_>> {
        (**self).registry_access()
    }
}
