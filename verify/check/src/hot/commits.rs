//! A wrapper around the sequencer that carries the injected bug `add-overlooks-write`.

use seriatim_core::{ChangeSet, CommitNumber, WritePointer};
use seriatim_kv::testing::{CoordinatorInterceptor, InterceptedCoordinator};
use seriatim_kv::{Coordinator, WritesFailure};

#[derive(Clone, Copy)]
pub struct Commits {
    /// Removes each add's check for plain writes of its key.
    pub overlooks_writes: bool,
}

impl Commits {
    pub fn around<C: Coordinator>(self, inner: C) -> impl Coordinator {
        InterceptedCoordinator::new(inner, self)
    }
}

impl CoordinatorInterceptor for Commits {
    fn commit(
        &self,
        _: WritePointer,
        mut changes: ChangeSet,
        forward: impl FnOnce(ChangeSet) -> Result<CommitNumber, WritesFailure>,
    ) -> Result<CommitNumber, WritesFailure> {
        if self.overlooks_writes {
            changes.reads.retain(|id| !changes.marks.contains(&id.adds()));
        }
        forward(changes)
    }
}
