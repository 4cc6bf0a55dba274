//! A sequencer wrapper that counts conflicts and folds, and can hide the queues or alter change sets.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use seriatim_core::{ChangeSet, CommitError, CommitNumber, WritePointer};
use seriatim_kv::testing::{CoordinatorInterceptor, HiddenFeatures, InterceptedCoordinator};
use seriatim_kv::{CommitFailure, Coordinator, WritesFailure};

/// What a wrapper does besides passing calls on. By default it only counts.
#[derive(Clone, Default)]
pub struct Wrapper {
    /// Behave like a sequencer without queues.
    pub hides_queues: bool,
    /// Runs on each change set before it is sent.
    pub alter: Option<fn(&mut ChangeSet)>,
    /// Commits that lost to another transaction.
    pub conflicts: Arc<AtomicU64>,
    /// Commits in which a logged database has folded counters.
    pub folds: Arc<AtomicU64>,
}

impl Wrapper {
    pub fn around<C: Coordinator>(&self, inner: C) -> impl Coordinator + use<C> {
        InterceptedCoordinator::new(inner, self.clone())
    }

    fn altered(&self, mut changes: ChangeSet) -> ChangeSet {
        if let Some(alter) = self.alter {
            alter(&mut changes);
        }
        changes
    }

    fn count_if_conflict(&self, failure: &CommitFailure) {
        if let CommitFailure::Refused(CommitError::Conflict { .. } | CommitError::Held { .. }) = failure {
            self.conflicts.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl CoordinatorInterceptor for Wrapper {
    fn hides(&self) -> HiddenFeatures {
        HiddenFeatures { queues: self.hides_queues, ..HiddenFeatures::default() }
    }

    fn commit(
        &self,
        _: WritePointer,
        changes: ChangeSet,
        forward: impl FnOnce(ChangeSet) -> Result<CommitNumber, WritesFailure>,
    ) -> Result<CommitNumber, WritesFailure> {
        // A fold restates values, and so declares nothing but reads.
        let is_fold = changes.writes.is_empty() && changes.marks.is_empty() && !changes.reads.is_empty();
        let answer = forward(self.altered(changes));
        if is_fold && answer.is_ok() {
            self.folds.fetch_add(1, Ordering::Relaxed);
        }
        if let Err(WritesFailure::Commit(failure)) = &answer {
            self.count_if_conflict(failure);
        }
        answer
    }

    fn record(
        &self,
        changes: ChangeSet,
        forward: impl FnOnce(ChangeSet) -> Result<(), CommitFailure>,
    ) -> Result<(), CommitFailure> {
        let answer = forward(self.altered(changes));
        if let Err(failure) = &answer {
            self.count_if_conflict(failure);
        }
        answer
    }
}
