//! What a request handler needs to know of the log, whether its thread owns the log or not.

use std::sync::Arc;

use seriatim_core::{Published, Sequencer, Snapshot, SnapshotId, Status, Ticket, WritePointer};
use seriatim_engine::driver::GroupCommit;
use seriatim_wal::Storage;

/// The group commit itself in the event loop, and a copy of its progress in a worker.
pub(crate) trait LogView {
    /// Whether [`LogView::published`] may be called.
    const HAS_PUBLISHED: bool;

    fn core(&self) -> &Arc<Sequencer>;

    fn published(&self) -> &Published;

    /// The status of a transaction that is not in the table; `Deciding` if it must be looked up later.
    fn status(&self, tx: WritePointer) -> Status;

    /// Tickets below this one are released.
    fn released_to(&self) -> u64;

    /// Has the events up to this ticket written without delay.
    fn request_sync_to(&mut self, ticket: Ticket);

    /// Passes the snapshot `base` to `encode`, if it is still kept. `newest` is the snapshot that is being sent.
    fn with_base(&self, base: Option<SnapshotId>, newest: &Snapshot, encode: impl FnOnce(Option<&Snapshot>));

    fn is_released(&self, ticket: Ticket) -> bool {
        ticket.0 < self.released_to()
    }

    /// The ticket of the latest decision; `None` if all tickets are released.
    fn last_ticket(&self) -> Option<Ticket> {
        let next = self.core().next_ticket().0;
        (next > self.released_to()).then(|| Ticket(next - 1))
    }
}

impl<S: Storage> LogView for GroupCommit<S> {
    const HAS_PUBLISHED: bool = true;

    fn core(&self) -> &Arc<Sequencer> {
        GroupCommit::core(self)
    }

    fn published(&self) -> &Published {
        GroupCommit::published(self)
    }

    fn status(&self, tx: WritePointer) -> Status {
        GroupCommit::status(self, tx)
    }

    fn released_to(&self) -> u64 {
        GroupCommit::released_to(self)
    }

    fn request_sync_to(&mut self, ticket: Ticket) {
        GroupCommit::request_sync_to(self, ticket);
    }

    fn with_base(&self, base: Option<SnapshotId>, _: &Snapshot, encode: impl FnOnce(Option<&Snapshot>)) {
        encode(base.and_then(|base| self.recent(base)).map(AsRef::as_ref));
    }
}
