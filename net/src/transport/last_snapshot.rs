//! The snapshot that a connection was sent last, kept as the base for the next delta.
//!
//! The log keeps its recent snapshots, but on a busy server those span only a fraction of a second. A client that has
//! paused for longer would be sent all invalid transactions again. Successive snapshots share most of their memory, so
//! keeping a snapshot costs only the parts that have changed since.

use std::sync::Arc;

use seriatim_core::{Snapshot, SnapshotId};

/// With fewer invalid transactions, a full snapshot is about as short as a delta.
const INVALID_MIN: u64 = 64;
/// A snapshot with more open transactions is not kept, because later snapshots share little of that set.
const OPEN_MAX: u64 = 1 << 16;
/// A snapshot is given up after this many changes of the invalid set. That bounds the versions of the set that idle
/// connections keep in memory.
const CHANGES_MAX: u64 = 256;

#[derive(Debug, Default)]
pub(crate) struct LastSnapshot(Option<Arc<Snapshot>>);

impl LastSnapshot {
    /// The kept snapshot, if the client has named that snapshot as its `base`.
    pub fn named(&self, base: Option<SnapshotId>) -> Option<&Snapshot> {
        self.0.as_deref().filter(|kept| Some(kept.id) == base)
    }

    #[inline]
    pub fn note_sent(&mut self, sent: &Arc<Snapshot>) {
        let is_worth_keeping = sent.invalid.len() >= INVALID_MIN && sent.in_progress.len() <= OPEN_MAX;
        self.0 = is_worth_keeping.then(|| Arc::clone(sent));
    }

    /// Frees the kept snapshot once its invalid set has little in common with that of the `newest` snapshot.
    pub fn release_if_outdated(&mut self, newest: &Snapshot) {
        self.0.take_if(|kept| {
            let has_changed_often = newest.invalid.version.abs_diff(kept.invalid.version) > CHANGES_MAX;
            let has_shrunk = 2 * newest.invalid.len() < kept.invalid.len();
            kept.id.boot != newest.id.boot || has_changed_often || has_shrunk
        });
    }
}
