//! The lists of pointers that every start carries, encoded once for all starts that share them.

use std::sync::Arc;

use seriatim_core::{Kind, Sequencer, Snapshot, SnapshotId, WritePointer};
use seriatim_tephra::{PointerList, Transaction};

/// A transaction that owns its lists.
pub(crate) struct OwnedTransaction {
    /// The fields other than the lists.
    head: Transaction<'static>,
    invalid: Arc<PointerList>,
    in_progress: (Arc<PointerList>, PointerList),
}

impl OwnedTransaction {
    pub fn of(transaction: &Transaction<'_>) -> OwnedTransaction {
        let Transaction { id, kind, read_pointer, first_short, visibility, invalid, in_progress, .. } = *transaction;
        OwnedTransaction {
            head: Transaction { read_pointer, first_short, visibility, ..Transaction::new(id, kind) },
            invalid: Arc::new(invalid.to_list()),
            in_progress: (Arc::new(in_progress[0].to_list()), in_progress[1].to_list()),
        }
    }

    pub fn borrow(&self) -> Transaction<'_> {
        let in_progress = [self.in_progress.0.as_pointers(), self.in_progress.1.as_pointers()];
        Transaction { invalid: self.invalid.as_pointers(), in_progress, ..self.head }
    }
}

#[derive(Default)]
pub(crate) struct Lists {
    /// The version of the invalid set that `invalid` holds. Its intervals are left out.
    version: Option<u64>,
    invalid: Arc<PointerList>,
    /// The snapshot whose pointers in progress `in_progress` holds, and the first of them that is not LONG.
    snapshot: Option<SnapshotId>,
    in_progress: Arc<PointerList>,
    first_short: Option<WritePointer>,
}

impl Lists {
    /// A transaction that has just begun on `snapshot`.
    ///
    /// A snapshot may lack pointers in progress above its read pointer, and a fence that missed one would let its writer
    /// pass. `newer` returns those from a pointer on. One that has ended meanwhile hides nothing up there.
    pub fn transaction<I: Iterator<Item = WritePointer>>(
        &mut self,
        core: &Sequencer,
        (id, kind): (WritePointer, Kind),
        snapshot: &Snapshot,
        newer: impl FnOnce(WritePointer) -> I,
    ) -> OwnedTransaction {
        let is_short = |pointer: &WritePointer| core.view(*pointer).is_none_or(|open| open.kind == Kind::Short);
        if self.version.replace(snapshot.invalid.version) != Some(snapshot.invalid.version) {
            self.invalid = Arc::new(snapshot.invalid.pointers.iter().collect());
        }
        if self.snapshot.replace(snapshot.id) != Some(snapshot.id) {
            self.in_progress = Arc::new(snapshot.in_progress.iter().collect());
            self.first_short = snapshot.in_progress.iter().find(is_short);
        }
        let listed_to = snapshot.in_progress.last().unwrap_or_default().max(snapshot.read_pointer);
        let newer: PointerList = newer(WritePointer(listed_to.0 + 1)).take_while(|pointer| *pointer < id).collect();
        let first_short = self.first_short.or_else(|| newer.as_pointers().iter().find(is_short));
        OwnedTransaction {
            head: Transaction {
                read_pointer: snapshot.read_pointer,
                first_short: first_short.unwrap_or(WritePointer::MAX),
                ..Transaction::new(id, kind)
            },
            invalid: self.invalid.clone(),
            in_progress: (self.in_progress.clone(), newer),
        }
    }
}
