//! A sequencer wrapper that counts conflicts, and can hide the queues or alter change sets.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use seriatim_core::feed::FeedId;
use seriatim_core::{
    BatchPart, BeginOptions, ChangeId, ChangeSet, CleanBound, CommitError, CommitNumber, Priority, Snapshot, Status,
    StoreName, WritePointer,
};
use seriatim_kv::{
    BeginFailure, Begun, CommitFailure, Coordinator, Registry, StoreFailure, TransportError, WritesFailure,
};
use seriatim_wire::BatchInfo;

/// What a wrapper does besides passing calls on. By default it only counts.
#[derive(Clone, Default)]
pub struct Wrapper {
    /// Behave like a sequencer without queues.
    pub hides_queues: bool,
    /// Runs on each change set before it is sent.
    pub alter: Option<fn(&mut ChangeSet)>,
    /// Commits that lost to another transaction.
    pub conflicts: Arc<AtomicU64>,
}

impl Wrapper {
    pub fn around<C: Coordinator>(&self, inner: C) -> impl Coordinator + use<C> {
        Wrapped { inner, wrapper: self.clone() }
    }

    fn decide<T>(
        &self,
        mut changes: ChangeSet,
        send: impl FnOnce(ChangeSet) -> Result<T, CommitFailure>,
    ) -> Result<T, CommitFailure> {
        if let Some(alter) = self.alter {
            alter(&mut changes);
        }
        let result = send(changes);
        if let Err(CommitFailure::Refused(CommitError::Conflict { .. } | CommitError::Held { .. })) = result {
            self.conflicts.fetch_add(1, Ordering::Relaxed);
        }
        result
    }
}

struct Wrapped<C> {
    inner: C,
    wrapper: Wrapper,
}

impl<C: Coordinator> Coordinator for Wrapped<C> {
    fn begin(&self, options: BeginOptions) -> Result<Begun, BeginFailure> {
        self.inner.begin(options)
    }

    fn begin_labeled(&self, options: BeginOptions, label: &str) -> Result<Begun, BeginFailure> {
        self.inner.begin_labeled(options, label)
    }

    fn has_queues(&self) -> bool {
        !self.wrapper.hides_queues && self.inner.has_queues()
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
        self.wrapper.decide(changes, |changes| self.inner.commit(tx, changes))
    }

    fn commit_with_writes(
        &self,
        tx: WritePointer,
        changes: ChangeSet,
        feed: FeedId,
        writes: &[u8],
    ) -> Result<CommitNumber, WritesFailure> {
        let send = |changes| match self.inner.commit_with_writes(tx, changes, feed, writes) {
            Err(WritesFailure::Commit(failure)) => Err(failure),
            other => Ok(other),
        };
        self.wrapper.decide(changes, send)?
    }

    fn abort(&self, tx: WritePointer) -> Result<Status, TransportError> {
        self.inner.abort(tx)
    }

    fn invalidate(&self, tx: WritePointer) -> Result<bool, TransportError> {
        self.inner.invalidate(tx)
    }

    fn settle(&self, tx: WritePointer) -> Result<Status, TransportError> {
        self.inner.settle(tx)
    }

    fn snapshot(&self) -> Result<Arc<Snapshot>, TransportError> {
        self.inner.snapshot()
    }

    fn snapshot_age_max(&self) -> Duration {
        self.inner.snapshot_age_max()
    }

    fn record(&self, tx: WritePointer, changes: ChangeSet, parts: Vec<BatchPart>) -> Result<(), CommitFailure> {
        self.wrapper.decide(changes, |changes| self.inner.record(tx, changes, parts))
    }

    fn lease_batches(&self, stores: &[&str]) -> Result<Vec<BatchInfo>, TransportError> {
        self.inner.lease_batches(stores)
    }

    fn batch_applied(&self, tx: WritePointer, parts: u64) -> Result<Status, TransportError> {
        self.inner.batch_applied(tx, parts)
    }

    fn batch_failed(&self, tx: WritePointer, unreadable: bool) -> Result<Status, TransportError> {
        self.inner.batch_failed(tx, unreadable)
    }

    fn register_store(&self, name: &StoreName) -> Result<bool, StoreFailure> {
        self.inner.register_store(name)
    }

    fn clean_bound(&self) -> Result<CleanBound, TransportError> {
        self.inner.clean_bound()
    }

    fn store_cleaned(&self, name: &StoreName, bound: WritePointer) -> Result<(), StoreFailure> {
        self.inner.store_cleaned(name, bound)
    }

    fn registry_access(&self) -> Option<Registry<'_>> {
        self.inner.registry_access()
    }
}
