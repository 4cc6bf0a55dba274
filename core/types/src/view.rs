//! Visibility within a transaction: its snapshot, plus those of its own versions that its visibility level includes.
//!
//! ```text
//!  visible(v) = in the snapshot(v)  or  own(v) and not (the level excludes the current pointer and v is that one)
//! ```

use std::fmt::Debug;
use std::panic::RefUnwindSafe;
use std::sync::Arc;

use crate::pointer::WritePointer;
use crate::snapshot::Snapshot;

/// Selects which of its own versions a transaction reads. A client-side setting, never sent to the sequencer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Hash)]
pub enum Visibility {
    /// Own versions are read like committed ones, and of several the newest counts.
    #[default]
    Snapshot,
    /// As `Snapshot`, but hides versions under the current write pointer: all own versions before the first checkpoint,
    /// and afterwards those since the latest checkpoint. A scan then does not see its own writes.
    SnapshotExcludeCurrent,
    /// The same visibility as `Snapshot`, but a read returns every own version of a key, including deletes, followed by
    /// the newest committed version.
    SnapshotAll,
}

impl Visibility {
    /// True if readers get all own versions of a key instead of the newest.
    pub fn shows_all_own(self) -> bool {
        self == Visibility::SnapshotAll
    }
}

/// Tells every clone of a [`TransactionView`] that its transaction has ended.
pub trait ViewGuard: Debug + Send + Sync + RefUnwindSafe {
    /// The pointer, or a version that no snapshot sees if the caller must not have it. `to_write` is false for a caller
    /// that lists the pointers.
    fn hand_out(&self, pointer: WritePointer, to_write: bool) -> WritePointer;

    /// Panics if the snapshot may have been cleaned, and no later call would report that.
    fn check_read(&self);
}

/// A transaction's pointers, snapshot and visibility level. Clones share the snapshot and the guard.
///
/// All of its pointers are above the snapshot's read pointer, so the snapshot neither contains nor excludes them.
#[derive(Clone, Debug)]
pub struct TransactionView {
    id: WritePointer,
    snapshot: Arc<Snapshot>,
    checkpoints: Vec<WritePointer>,
    visibility: Visibility,
    guard: Option<Arc<dyn ViewGuard>>,
}

impl TransactionView {
    /// A transaction that has just begun, without checkpoints.
    pub fn new(id: WritePointer, snapshot: Arc<Snapshot>) -> TransactionView {
        TransactionView { id, snapshot, checkpoints: Vec::new(), visibility: Visibility::default(), guard: None }
    }

    /// A view in which every version is visible, for tools that read whatever is there. It writes nothing.
    pub fn all_visible() -> TransactionView {
        let snapshot = Snapshot { read_pointer: WritePointer::MAX, ..Snapshot::default() };
        TransactionView::new(WritePointer::MAX, Arc::new(snapshot))
    }

    /// The same transaction, under a guard. The views of a transaction context have one.
    pub fn with_guard(self, guard: Arc<dyn ViewGuard>) -> TransactionView {
        TransactionView { guard: Some(guard), ..self }
    }

    /// The same transaction at another level.
    pub fn with_visibility(self, visibility: Visibility) -> TransactionView {
        TransactionView { visibility, ..self }
    }

    /// The same transaction after a further checkpoint. Its level and its snapshot stay.
    ///
    /// # Panics
    /// If the pointer is not greater than those before it: it was never issued to this transaction.
    pub fn with_checkpoint(mut self, pointer: WritePointer) -> TransactionView {
        let newest = self.newest();
        assert!(pointer > newest, "checkpoint {pointer} does not come after {newest}");
        self.checkpoints.push(pointer);
        self
    }

    /// The transaction ID: its first pointer, which never changes.
    pub fn id(&self) -> WritePointer {
        self.id
    }

    /// The version to write under: its newest pointer. In a context, after the transaction's end or deadline, it is a
    /// version that no snapshot sees. Participants still get the pointer while they learn the outcome.
    pub fn write_pointer(&self) -> WritePointer {
        self.hand_out(self.newest(), true)
    }

    fn newest(&self) -> WritePointer {
        self.checkpoints.last().copied().unwrap_or(self.id)
    }

    fn hand_out(&self, pointer: WritePointer, to_write: bool) -> WritePointer {
        self.guard.as_ref().map_or(pointer, |guard| guard.hand_out(pointer, to_write))
    }

    /// Its checkpoint pointers, ascending. After its end in a context, one version that no snapshot sees stands for them.
    pub fn checkpoints(&self) -> &[WritePointer] {
        match self.checkpoints.last() {
            Some(&last) if self.hand_out(last, false) != last => &[WritePointer::MAX],
            _ => &self.checkpoints,
        }
    }

    /// All of its pointers, ascending. Each of its writes has one of them as its version. After its end in a context,
    /// they are versions that no snapshot sees.
    pub fn pointers(&self) -> impl Iterator<Item = WritePointer> + '_ {
        std::iter::once(self.id).chain(self.checkpoints.iter().copied()).map(|pointer| self.hand_out(pointer, false))
    }

    /// The snapshot that it began on.
    pub fn snapshot(&self) -> &Arc<Snapshot> {
        &self.snapshot
    }

    /// Which of its own versions it reads.
    pub fn visibility(&self) -> Visibility {
        self.visibility
    }

    /// True if the version is one of its checkpoints.
    pub fn is_checkpoint(&self, version: WritePointer) -> bool {
        self.checkpoints.binary_search(&version).is_ok()
    }

    /// True if it wrote the version itself, whatever its level shows.
    pub fn is_own(&self, version: WritePointer) -> bool {
        version == self.id || self.is_checkpoint(version)
    }

    /// True if it may read the version.
    ///
    /// # Panics
    /// If its transaction has ended in a context, and is older than the snapshot age: versions may have been cleaned.
    pub fn is_visible(&self, version: WritePointer) -> bool {
        if let Some(guard) = &self.guard {
            guard.check_read();
        }
        if self.snapshot.is_visible(version) {
            return true;
        }
        let hidden = self.visibility == Visibility::SnapshotExcludeCurrent && version == self.newest();
        self.is_own(version) && !hidden
    }

    /// The greatest version that it may read: where a scan of versions from the newest down may start. Inclusive, so
    /// that it is a version itself and no sum can overflow.
    pub fn version_max(&self) -> WritePointer {
        self.newest().max(self.snapshot.read_pointer)
    }

    /// The greatest version that is settled for it: every transaction at or below that version has ended.
    pub fn settled(&self) -> WritePointer {
        self.snapshot.settled().min(WritePointer(self.id.0.saturating_sub(1)))
    }

    /// The bound up to which a store is free of invalid versions once it has removed, from all of its data, those that
    /// this snapshot lists as invalid.
    ///
    /// The bound is below every pointer in progress, which may still become invalid. It is at most the greatest invalid
    /// pointer, since the snapshot says nothing about later ones. It is at most the read pointer, above which the
    /// in-progress set is incomplete. If nothing is excluded, it is the read pointer minus one.
    pub fn prune_upper_bound(&self) -> WritePointer {
        let snapshot = &self.snapshot;
        let invalid = snapshot.invalid.last();
        let below_progress = snapshot.in_progress.first().map(|first| WritePointer(first.0.saturating_sub(1)));
        match (invalid, below_progress) {
            (None, None) => WritePointer(snapshot.read_pointer.0.saturating_sub(1)),
            (invalid, below_progress) => {
                [invalid, below_progress].into_iter().flatten().fold(snapshot.read_pointer, Ord::min)
            }
        }
    }
}
