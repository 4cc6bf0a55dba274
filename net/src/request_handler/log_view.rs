//! What a request handler needs to know of the log, whether its thread owns the log or not.

use std::sync::Arc;

use seriatim_core::{Published, Snapshot, SnapshotId, Ticket};
use seriatim_engine::Now;
use seriatim_engine::driver::GroupCommit;
use seriatim_engine::driver::decide::Progress;
use seriatim_wal::Storage;

use crate::transport::last_snapshot::LastSnapshot;

/// The group commit itself in the event loop, and a copy of its progress in a worker.
pub(crate) trait LogView: Progress {
    /// Whether [`LogView::published`] may be called.
    const HAS_PUBLISHED: bool;

    fn published(&self) -> &Published;

    /// Advances the pointer counter to the clock, before a begin.
    fn tick(&mut self, now: Now);

    /// Has the events up to this ticket written without delay.
    fn request_sync_to(&mut self, ticket: Ticket);

    /// Passes the snapshot `base` to `encode`, if it is still kept. `newest` is the snapshot that is being sent.
    fn with_base(&self, base: Option<SnapshotId>, newest: &Snapshot, encode: impl FnOnce(Option<&Snapshot>));

    /// Has `encode` write the snapshot `newest` for a connection, and passes it the `base` that the client has named if
    /// either the log or the connection still keeps that base.
    #[inline]
    fn send_snapshot(
        &self,
        last: &mut LastSnapshot,
        base: Option<SnapshotId>,
        newest: &Arc<Snapshot>,
        encode: impl FnOnce(Option<&Snapshot>),
    ) {
        self.with_base(base, newest, |recent| encode(recent.or_else(|| last.named(base))));
        last.note_sent(newest);
    }
}

impl<S: Storage> LogView for GroupCommit<S> {
    const HAS_PUBLISHED: bool = true;

    fn published(&self) -> &Published {
        GroupCommit::published(self)
    }

    fn tick(&mut self, now: Now) {
        GroupCommit::tick(self, now);
    }

    fn request_sync_to(&mut self, ticket: Ticket) {
        GroupCommit::request_sync_to(self, ticket);
    }

    fn with_base(&self, base: Option<SnapshotId>, _: &Snapshot, encode: impl FnOnce(Option<&Snapshot>)) {
        encode(base.and_then(|base| self.recent(base)).map(AsRef::as_ref));
    }
}
