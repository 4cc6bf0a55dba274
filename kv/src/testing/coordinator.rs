//! A wrapper around a sequencer, so that a test has to write only the calls that it wants to observe or change.

use std::sync::Arc;
use std::time::Duration;

use seriatim_core::feed::validation::Validation;
use seriatim_core::feed::{FeedId, FeedReply, FeedRequest, FeedWrites};
use seriatim_core::{
    BeginOptions, ChangeSet, CleanBound, CommitNumber, Priority, RegisteredStore, Snapshot, Status, StoreName,
    WritePointer,
};
use seriatim_wire::SequencerId;

use crate::sequencer::{
    BeginFailure, Begun, ChainedBegins, CommitFailure, Coordinator, FeedFailure, StoreFailure, TransportError,
    WritesFailure,
};

/// Test code that runs around calls to a sequencer. In each method, calling `forward` passes the call on to the
/// sequencer, and the default implementation does only that.
pub trait CoordinatorInterceptor: Send + Sync + 'static {
    /// Whether the database may use the sequencer's queues for contended keys.
    fn allows_queues(&self) -> bool {
        true
    }

    /// Handles a begin, with or without a label. A begin that waits in a queue does not come here.
    fn begin(&self, forward: impl FnOnce() -> Result<Begun, BeginFailure>) -> Result<Begun, BeginFailure> {
        forward()
    }

    /// Handles a commit with writes. The commits that a table server sends together do not come here.
    fn commit(
        &self,
        tx: WritePointer,
        changes: ChangeSet,
        forward: impl FnOnce(ChangeSet) -> Result<CommitNumber, WritesFailure>,
    ) -> Result<CommitNumber, WritesFailure> {
        let _ = tx;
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

    /// Handles a call to `store_cleaned`.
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
}

impl<C: Coordinator, I: CoordinatorInterceptor> Coordinator for InterceptedCoordinator<C, I> {
    fn id(&self) -> SequencerId {
        self.inner.id()
    }

    fn begin(&self, options: BeginOptions) -> Result<Begun, BeginFailure> {
        self.interceptor.begin(|| self.inner.begin(options))
    }

    fn begin_labeled(&self, options: BeginOptions, label: &str) -> Result<Begun, BeginFailure> {
        self.interceptor.begin(|| self.inner.begin_labeled(options, label))
    }

    fn begin_all(&self, all: &[(BeginOptions, Option<Arc<str>>)]) -> Vec<Result<Begun, BeginFailure>> {
        self.inner.begin_all(all)
    }

    fn has_queues(&self) -> bool {
        self.interceptor.allows_queues() && self.inner.has_queues()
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

    fn commit_to_feed(
        &self,
        tx: WritePointer,
        changes: &ChangeSet,
        feed: FeedId,
        writes: &[u8],
        validation: Option<&Validation>,
    ) -> Result<CommitNumber, WritesFailure> {
        self.interceptor
            .commit(tx, changes.clone(), |changes| self.inner.commit_to_feed(tx, &changes, feed, writes, validation))
    }

    fn commit_all(
        &self,
        all: &[(WritePointer, &ChangeSet, FeedWrites<'_>)],
        next: &mut ChainedBegins,
    ) -> Vec<Result<CommitNumber, WritesFailure>> {
        self.inner.commit_all(all, next)
    }

    fn commit_empty(&self, tx: WritePointer) -> Result<CommitNumber, CommitFailure> {
        self.inner.commit_empty(tx)
    }

    fn abort(&self, tx: WritePointer) -> Result<Status, TransportError> {
        self.inner.abort(tx)
    }

    fn abandon(&self, tx: WritePointer) {
        drop(self.abort(tx));
    }

    fn end_abandoned(&self) {
        self.inner.end_abandoned();
    }

    fn status(&self, tx: WritePointer) -> Result<Status, TransportError> {
        self.inner.status(tx)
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

    fn feed(&self, request: FeedRequest) -> Result<FeedReply, FeedFailure> {
        self.interceptor.feed(request, |request| self.inner.feed(request))
    }

    fn short_bound(&self) -> Result<WritePointer, TransportError> {
        self.inner.short_bound()
    }

    fn clean_bound(&self) -> Result<CleanBound, TransportError> {
        self.inner.clean_bound()
    }

    fn entries(&self) -> Result<Vec<(StoreName, RegisteredStore)>, TransportError> {
        self.inner.entries()
    }

    fn register_store(&self, name: &StoreName) -> Result<bool, StoreFailure> {
        self.inner.register_store(name)
    }

    fn store_cleaned(&self, name: &StoreName, bound: WritePointer) -> Result<(), StoreFailure> {
        self.interceptor.report(|| self.inner.store_cleaned(name, bound))
    }

    fn try_remove(&self, name: &StoreName) {
        self.inner.try_remove(name);
    }

    fn limited_to(&self, limit: Duration) -> Option<Box<dyn Coordinator>> {
        self.inner.limited_to(limit)
    }

    fn is_local(&self) -> bool {
        self.inner.is_local()
    }

    #[cfg(feature = "embedded")]
    fn embedded(&self) -> Option<&seriatim_engine::Embedded> {
        self.inner.embedded()
    }

    #[cfg(feature = "client")]
    fn client(&self) -> Option<&seriatim_client::Client> {
        self.inner.client()
    }
}
