//! A wrapper around the sequencer that counts the commits with folds, and carries the injected bug `add-overlooks-write`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use seriatim_core::{ChangeSet, CommitNumber, WritePointer};
use seriatim_kv::testing::{CoordinatorInterceptor, InterceptedCoordinator};
use seriatim_kv::{Coordinator, WritesFailure};

#[derive(Clone)]
pub struct Commits {
    /// Removes each add's check for plain writes of its key.
    pub overlooks_writes: bool,
    pub folds: Arc<AtomicU64>,
}

impl Commits {
    pub fn around<C: Coordinator>(&self, inner: C) -> impl Coordinator + use<C> {
        InterceptedCoordinator::new(inner, self.clone())
    }
}

impl CoordinatorInterceptor for Commits {
    fn commit(
        &self,
        _: WritePointer,
        mut changes: ChangeSet,
        forward: impl FnOnce(ChangeSet) -> Result<CommitNumber, WritesFailure>,
    ) -> Result<CommitNumber, WritesFailure> {
        // A fold restates values, and so declares nothing but reads.
        let is_fold = changes.writes.is_empty() && changes.marks.is_empty() && !changes.reads.is_empty();
        if self.overlooks_writes {
            changes.reads.retain(|id| !changes.marks.contains(&id.adds()));
        }
        forward(changes).inspect(|_| _ = self.folds.fetch_add(is_fold.into(), Ordering::Relaxed))
    }
}
