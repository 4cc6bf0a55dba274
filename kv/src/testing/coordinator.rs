//! A wrapper around a sequencer, so that a test has to write only the calls that it wants to observe or change.

use std::sync::Arc;
use std::time::Duration;

use seriatim_core::feed::validation::Validation;
use seriatim_core::feed::{FeedId, FeedReply, FeedRequest};
use seriatim_core::{
    BatchPart, BeginOptions, ChangeId, ChangeSet, CleanBound, CommitNumber, Priority, Snapshot, Status, StoreName,
    WritePointer,
};
use seriatim_wire::BatchInfo;

use crate::sequencer::registry::Registry;
use crate::sequencer::{
    BeginFailure, Begun, CommitFailure, Coordinator, FeedFailure, StoreFailure, TransportError, WritesFailure,
    no_batches,
};

/// The optional features of a sequencer that an [`InterceptedCoordinator`] pretends not to have. By default it hides
/// nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct HiddenFeatures {
    /// Turns each begin with a label into a begin without one.
    pub labels: bool,
    /// Makes [`Coordinator::has_queues`] return false, so that a database never queues for a contended key.
    pub queues: bool,
    /// Makes every attempt to put an atomic batch into the sequencer's log fail as unsupported.
    pub recording_batches: bool,
    /// Makes the calls that lease atomic batches and report on them fail as unsupported.
    pub applying_batches: bool,
}

/// Test code that runs around calls to a sequencer. In each method, calling `forward` passes the call on to the
/// sequencer, and the default implementation does only that.
pub trait CoordinatorInterceptor: Send + Sync + 'static {
    /// The features of the sequencer that the database must not see.
    fn hides(&self) -> HiddenFeatures {
        HiddenFeatures::default()
    }

    /// Handles a begin, with or without a label. A begin that waits in a queue does not come here.
    fn begin(&self, forward: impl FnOnce() -> Result<Begun, BeginFailure>) -> Result<Begun, BeginFailure> {
        forward()
    }

    /// Handles a commit, with or without writes. Only a commit with writes may fail with [`WritesFailure::Feed`].
    fn commit(
        &self,
        tx: WritePointer,
        changes: ChangeSet,
        forward: impl FnOnce(ChangeSet) -> Result<CommitNumber, WritesFailure>,
    ) -> Result<CommitNumber, WritesFailure> {
        let _ = tx;
        forward(changes)
    }

    /// Handles the request that puts an atomic batch's writes into the sequencer's log.
    fn record(
        &self,
        changes: ChangeSet,
        forward: impl FnOnce(ChangeSet) -> Result<(), CommitFailure>,
    ) -> Result<(), CommitFailure> {
        forward(changes)
    }

    /// Handles a request for the outcome of a commit that got no reply.
    fn settle(
        &self,
        tx: WritePointer,
        forward: impl FnOnce() -> Result<Status, TransportError>,
    ) -> Result<Status, TransportError> {
        let _ = tx;
        forward()
    }

    /// Handles a request about feeds.
    fn feed(
        &self,
        request: FeedRequest,
        forward: impl FnOnce(FeedRequest) -> Result<FeedReply, FeedFailure>,
    ) -> Result<FeedReply, FeedFailure> {
        forward(request)
    }

    /// Handles a report to the sequencer: a call to `batch_applied`, `batch_failed` or `store_cleaned`.
    fn report<T, E: From<TransportError>>(&self, forward: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        forward()
    }
}

/// A sequencer whose calls pass through a [`CoordinatorInterceptor`]. Calls for which the interceptor has no method go
/// straight to the sequencer, except that [`Coordinator::abandon`] becomes an abort that waits for its answer.
pub struct InterceptedCoordinator<C, I> {
    inner: C,
    interceptor: I,
}

impl<C: Coordinator, I: CoordinatorInterceptor> InterceptedCoordinator<C, I> {
    /// Wraps the sequencer `inner`.
    pub fn new(inner: C, interceptor: I) -> Self {
        InterceptedCoordinator { inner, interceptor }
    }

    fn check_batches_can_be_applied(&self) -> Result<(), TransportError> {
        if self.interceptor.hides().applying_batches { Err(no_batches()) } else { Ok(()) }
    }
}

impl<C: Coordinator, I: CoordinatorInterceptor> Coordinator for InterceptedCoordinator<C, I> {
    fn begin(&self, options: BeginOptions) -> Result<Begun, BeginFailure> {
        self.interceptor.begin(|| self.inner.begin(options))
    }

    fn begin_labeled(&self, options: BeginOptions, label: &str) -> Result<Begun, BeginFailure> {
        if self.interceptor.hides().labels {
            return self.begin(options);
        }
        self.interceptor.begin(|| self.inner.begin_labeled(options, label))
    }

    fn has_queues(&self) -> bool {
        !self.interceptor.hides().queues && self.inner.has_queues()
    }

    fn begin_queued(
        &self,
        options: BeginOptions,
        label: Option<&str>,
        id: ChangeId,
        unused: Option<WritePointer>,
    ) -> Result<Begun, BeginFailure> {
        self.inner.begin_queued(options, label, id, unused)
    }

    fn begin_with_priority(
        &self,
        options: BeginOptions,
        label: Option<&str>,
        priority: &Priority,
        unused: Option<WritePointer>,
    ) -> Result<Option<Begun>, BeginFailure> {
        self.inner.begin_with_priority(options, label, priority, unused)
    }

    fn commit(&self, tx: WritePointer, changes: ChangeSet) -> Result<CommitNumber, CommitFailure> {
        let answer = self.interceptor.commit(tx, changes, |changes| Ok(self.inner.commit(tx, changes)?));
        answer.map_err(|failure| match failure {
            WritesFailure::Commit(failure) => failure,
            WritesFailure::Feed(error) => panic!("the interceptor refused the writes of a commit without any: {error}"),
        })
    }

    fn commit_with_writes(
        &self,
        tx: WritePointer,
        changes: ChangeSet,
        feed: FeedId,
        writes: &[u8],
    ) -> Result<CommitNumber, WritesFailure> {
        self.interceptor.commit(tx, changes, |changes| self.inner.commit_with_writes(tx, changes, feed, writes))
    }

    fn commit_validating(
        &self,
        tx: WritePointer,
        changes: &ChangeSet,
        feed: FeedId,
        writes: &[u8],
        validation: &Validation,
    ) -> Result<CommitNumber, WritesFailure> {
        self.interceptor
            .commit(tx, changes.clone(), |changes| self.inner.commit_validating(tx, &changes, feed, writes, validation))
    }

    fn feed(&self, request: FeedRequest) -> Result<FeedReply, FeedFailure> {
        self.interceptor.feed(request, |request| self.inner.feed(request))
    }

    fn abort(&self, tx: WritePointer) -> Result<Status, TransportError> {
        self.inner.abort(tx)
    }

    fn invalidate(&self, tx: WritePointer) -> Result<bool, TransportError> {
        self.inner.invalidate(tx)
    }

    fn settle(&self, tx: WritePointer) -> Result<Status, TransportError> {
        self.interceptor.settle(tx, || self.inner.settle(tx))
    }

    fn snapshot(&self) -> Result<Arc<Snapshot>, TransportError> {
        self.inner.snapshot()
    }

    fn snapshot_age_max(&self) -> Duration {
        self.inner.snapshot_age_max()
    }

    fn record(&self, tx: WritePointer, changes: ChangeSet, parts: Vec<BatchPart>) -> Result<(), CommitFailure> {
        if self.interceptor.hides().recording_batches {
            return Err(CommitFailure::Transport(no_batches()));
        }
        self.interceptor.record(changes, |changes| self.inner.record(tx, changes, parts))
    }

    fn lease_batches(&self, stores: &[&str]) -> Result<Vec<BatchInfo>, TransportError> {
        self.check_batches_can_be_applied()?;
        self.inner.lease_batches(stores)
    }

    fn batch_applied(&self, tx: WritePointer, parts: u64) -> Result<Status, TransportError> {
        self.check_batches_can_be_applied()?;
        self.interceptor.report(|| self.inner.batch_applied(tx, parts))
    }

    fn batch_failed(&self, tx: WritePointer, unreadable: bool) -> Result<Status, TransportError> {
        self.check_batches_can_be_applied()?;
        self.interceptor.report(|| self.inner.batch_failed(tx, unreadable))
    }

    fn register_store(&self, name: &StoreName) -> Result<bool, StoreFailure> {
        self.inner.register_store(name)
    }

    fn clean_bound(&self) -> Result<CleanBound, TransportError> {
        self.inner.clean_bound()
    }

    fn store_cleaned(&self, name: &StoreName, bound: WritePointer) -> Result<(), StoreFailure> {
        self.interceptor.report(|| self.inner.store_cleaned(name, bound))
    }

    fn registry_access(&self) -> Option<Registry<'_>> {
        self.inner.registry_access()
    }
}
