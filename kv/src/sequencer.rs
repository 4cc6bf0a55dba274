//! How a database talks to its sequencer, whether that is a server or runs in the same process.
//!
//! The sequencer hands out write pointers and snapshots, and decides which transactions commit. The rest of this crate
//! must not care where the sequencer runs, so every call goes through the public trait [`Coordinator`]. An adapter
//! passes the call to the network client or to the embedded engine. The adapter then sorts each error into one of three
//! cases, which the caller must treat differently: the sequencer refused, the request was never sent, or the outcome is
//! unknown.
//!
//! Users may implement [`Coordinator`] too. Calls that only the two sequencers of this project offer are therefore in
//! the private trait `BuiltInSequencer`, which the crate reaches with `coordinator.built_in()`.
//!
//! | file | job |
//! |---|---|
//! | `sequencer.rs` | the trait [`Coordinator`] and its errors |
//! | `sequencer/client.rs` | the adapter for a server, over the blocking client |
//! | `sequencer/embedded.rs` | the adapter for a sequencer in this process |
//! | `sequencer/registry.rs` | `BuiltInSequencer`; reading the registry of stores, and raising its bookmarks |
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
use std::time::Duration;

use seriatim_core::feed::validation::Validation;
use seriatim_core::feed::{FeedError, FeedId, FeedReply, FeedRequest};
use seriatim_core::text::with_causes;
use seriatim_core::{
    BatchPart, BeginError, BeginOptions, ChangeId, ChangeSet, CleanBound, CommitError, CommitNumber, Priority,
    Snapshot, Status, StoreName, StoreRefusal, WritePointer,
};

use seriatim_wire::BatchInfo;

use self::registry::{BuiltInSequencer, Registry};
use crate::store::BoxError;

/// The default time for which a snapshot may be read: 60 s. After that, the old versions that the snapshot needs may be
/// removed from the stores.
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

    /// As [`Coordinator::begin`], with a label for transaction lists and conflict errors. The default ignores the
    /// label.
    ///
    /// # Errors
    /// As [`Coordinator::begin`].
    fn begin_labeled(&self, options: BeginOptions, label: &str) -> Result<Begun, BeginFailure> {
        let _ = label;
        self.begin(options)
    }

    /// Whether the sequencer has queues for contended keys, so that [`Coordinator::begin_queued`] really waits for its
    /// turn. The default is false, and a database then never calls `begin_queued`.
    fn has_queues(&self) -> bool {
        false
    }

    /// Begins a transaction in the queue for the change ID `id`, which is the hash of a contended key. The call waits
    /// until the previous transaction in that queue has ended, and the new snapshot includes that transaction.
    ///
    /// `unused` is an earlier transaction of the caller that has written nothing. It is aborted first. The default
    /// implementation does not wait.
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
        if let Some(tx) = unused {
            self.abort(tx)?;
        }
        match label {
            Some(label) => self.begin_labeled(options, label),
            None => self.begin(options),
        }
    }

    /// As [`Coordinator::begin_queued`], for an attempt of [`Db::run`](crate::Db::run) after a conflict. Returns `None`
    /// if the attempt is still waiting in the queue, and the caller then has to ask again. The default implementation
    /// uses only the queue that `priority` names, and ignores its other fields.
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

    /// As [`Coordinator::commit`], and also logs `writes` as one entry of `feed`, the sequencer's log of a database's
    /// writes. `writes` may have up to 128 MiB. Large writes are split into pieces, and all pieces but the last are
    /// sent ahead of the commit. The default implementation goes through [`Coordinator::registry_access`].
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
        let registry = self.registry_access().ok_or(FeedError::Unsupported)?;
        registry.built_in().commit_to_feed(tx, &changes, feed, writes, None)
    }

    /// As [`Coordinator::commit_with_writes`], as a validating commit. The default implementation calls that method if the
    /// validation is plain, so that a coordinator which overrides it still sees ordinary commits. Not a stable API.
    ///
    /// # Errors
    /// See [`WritesFailure`].
    #[doc(hidden)]
    fn commit_validating(
        &self,
        tx: WritePointer,
        changes: &ChangeSet,
        feed: FeedId,
        writes: &[u8],
        validation: &Validation,
    ) -> Result<CommitNumber, WritesFailure> {
        if validation.is_plain() {
            return self.commit_with_writes(tx, changes.clone(), feed, writes);
        }
        let registry = self.registry_access().ok_or(FeedError::Unsupported)?;
        registry.built_in().commit_to_feed(tx, changes, feed, writes, Some(validation))
    }

    /// Makes a request about feeds, the sequencer's logs of the writes of logged databases. A request to follow a feed
    /// may block for its `wait_ms` until new entries arrive. The default implementation goes through
    /// [`Coordinator::registry_access`].
    ///
    /// # Errors
    /// If the request was refused, or there was no answer. Every request about feeds is safe to repeat.
    fn feed(&self, request: FeedRequest) -> Result<FeedReply, FeedFailure> {
        let registry = self.registry_access().ok_or(FeedError::Unsupported)?;
        registry.built_in().ask_feed(request)
    }

    /// Aborts a transaction that has no versions in any store, and returns its status. If the transaction has already
    /// committed, it stays committed.
    ///
    /// # Errors
    /// If there was no answer; the transaction may have ended or not.
    fn abort(&self, tx: WritePointer) -> Result<Status, TransportError>;

    /// As [`Coordinator::abort`], for a caller that needs no answer. The abort may be sent some milliseconds after this
    /// call returns. The default implementation calls `abort` and waits for it.
    fn abandon(&self, tx: WritePointer) {
        drop(self.abort(tx));
    }

    /// Ends a transaction without a commit, when some of its versions may remain in a store. Every snapshot then hides
    /// those versions. Returns false if the transaction had already ended.
    ///
    /// # Errors
    /// If there was no answer; the transaction may have ended or not.
    fn invalidate(&self, tx: WritePointer) -> Result<bool, TransportError>;

    /// Finds out the outcome of a commit that got no reply. If the sequencer is deciding that commit, the call waits
    /// for the decision. If the transaction is still open, it is durably invalidated, so that a commit request which
    /// arrives late is refused.
    ///
    /// # Errors
    /// If there was no answer. Ask again.
    fn settle(&self, tx: WritePointer) -> Result<Status, TransportError>;

    /// A snapshot that holds every commit acknowledged before this call.
    ///
    /// # Errors
    /// If there was no answer.
    fn snapshot(&self) -> Result<Arc<Snapshot>, TransportError>;

    /// The time for which a snapshot may be read, counted from just before the snapshot was requested. The default is
    /// [`SNAPSHOT_AGE_MAX`].
    fn snapshot_age_max(&self) -> Duration {
        SNAPSHOT_AGE_MAX
    }

    /// Records a transaction as an atomic batch: the sequencer logs the transaction's writes, in one part for each
    /// store. `Ok` means that the batch is durable. It commits once any client has written all its parts to the stores.
    /// The default implementation fails as unsupported.
    ///
    /// # Errors
    /// As [`Coordinator::commit`].
    fn record(&self, tx: WritePointer, changes: ChangeSet, parts: Vec<BatchPart>) -> Result<(), CommitFailure> {
        let _ = (tx, changes, parts);
        Err(CommitFailure::Transport(no_batches()))
    }

    /// Leases pending atomic batches that write to one of `stores`, so that the caller can apply them. The lease lasts
    /// 30 s.
    ///
    /// # Errors
    /// If there was no answer.
    fn lease_batches(&self, stores: &[&str]) -> Result<Vec<BatchInfo>, TransportError> {
        let _ = stores;
        Err(no_batches())
    }

    /// Reports that parts of the atomic batch `tx` are durable in their stores. `parts` has one bit for each part.
    /// Returns the batch's status, which is `Committed` once all parts are applied.
    ///
    /// # Errors
    /// If there was no answer. The report may have arrived, and can be repeated.
    fn batch_applied(&self, tx: WritePointer, parts: u64) -> Result<Status, TransportError> {
        let _ = (tx, parts);
        Err(no_batches())
    }

    /// Reports that the atomic batch `tx` could not be applied to a store. `unreadable` means that its writes could not
    /// even be decoded. Returns the batch's status.
    ///
    /// # Errors
    /// If there was no answer.
    fn batch_failed(&self, tx: WritePointer, unreadable: bool) -> Result<Status, TransportError> {
        let _ = (tx, unreadable);
        Err(no_batches())
    }

    /// Adds a store to the sequencer's list of stores, so that the sequencer remembers each invalid transaction (one
    /// that ended without a commit or a completed rollback) until this store has removed that transaction's versions.
    /// Returns false if the store was already in the list.
    ///
    /// # Errors
    /// If it was refused, or there was no answer.
    fn register_store(&self, name: &StoreName) -> Result<bool, StoreFailure>;

    /// The write pointers up to which a cleaner may now remove invalid and obsolete versions from a store. Use these
    /// bounds with a snapshot that is taken after this call.
    ///
    /// # Errors
    /// If there was no answer.
    fn clean_bound(&self) -> Result<CleanBound, TransportError>;

    /// Reports that a store, named as in `register_store`, has durably removed all invalid versions at or below
    /// `bound`.
    ///
    /// # Errors
    /// If the report was refused or not answered. An unanswered report may have arrived.
    fn store_cleaned(&self, name: &StoreName, bound: WritePointer) -> Result<(), StoreFailure>;

    /// Access to the sequencer's ID, its registry of stores and its feeds. A coordinator that wraps another should
    /// return the result of the wrapped coordinator.
    ///
    /// The default is `None`. A database then still refuses a wrong sequencer and a wrong list of shards. But it does
    /// not notice that a store or the sequencer was replaced by an older copy, and it cannot be a logged database.
    fn registry_access(&self) -> Option<Registry<'_>> {
        None
    }
}

impl dyn Coordinator {
    /// The further calls that a server's client and the embedded sequencer offer. Returns `None` for a user's own
    /// coordinator, unless it wraps one of those two and forwards [`Coordinator::registry_access`].
    pub(crate) fn built_in(&self) -> Option<&dyn BuiltInSequencer> {
        self.registry_access().map(Registry::built_in)
    }
}

/// The error of a coordinator that does not implement the calls for atomic batches.
pub(crate) fn no_batches() -> TransportError {
    TransportError::new("this sequencer does not support atomic batches", false)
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

    fn commit_validating(
        &self,
        tx: WritePointer,
        changes: &ChangeSet,
        feed: FeedId,
        writes: &[u8],
        validation: &Validation,
    ) -> Result<CommitNumber, WritesFailure> {
        (**self).commit_validating(tx, changes, feed, writes, validation)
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
