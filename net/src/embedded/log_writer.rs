//! Whose turn it is to carry the durable half.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::Ordering;
use std::sync::{LockResult, MutexGuard};

use seriatim_core::{ChangeId, CommitError, Full, Scratch, Status, StoreName, Ticket, WritePointer};
use seriatim_quorum::Activity;
use seriatim_wal::Storage;
use seriatim_wire::{BatchReply, BatchRequest, CleanBound, Fenced, PruneReport, StoreRefusal};

use super::Shared;
use super::statistics::{EmbeddedStatistics, statistics};
use crate::clock::{Now, SystemClock, Times};
use crate::failure::Failure;
use crate::group_commit::GroupCommit;
use crate::group_commit::batches::Said;
use crate::group_commit::fences::FenceId;
use crate::testing::NoBugs;

/// The durable half, and whose turn it is to carry it.
pub(super) struct LogWriter {
    pub(super) half: Box<dyn DurableHalf>,
    pub(super) times: Times,
    pub(super) clock: SystemClock,
    pub(super) failure: Option<Failure>,
}

/// The lead in somebody's hands. Whoever lets go of it, by a panic too, tells those who wait: for a ticket, or to lead.
pub(super) struct LogWriterGuard<'s> {
    shared: &'s Shared,
    /// `None` only while it is being let go of.
    lead: Option<MutexGuard<'s, LogWriter>>,
}

impl<'s> LogWriterGuard<'s> {
    pub(super) fn new(shared: &'s Shared, lead: LockResult<MutexGuard<'s, LogWriter>>) -> LogWriterGuard<'s> {
        let lead = lead.unwrap_or_else(|panicked| {
            let mut lead = panicked.into_inner();
            // A panic leaves the log in an unknown place, like a failed write.
            lead.failure.get_or_insert(Failure::Panicked);
            lead
        });
        LogWriterGuard { shared, lead: Some(lead) }
    }

    /// Looks at the clock.
    pub(super) fn now(&mut self) -> Now {
        let LogWriter { times, clock, .. } = &mut **self;
        times.look(clock)
    }

    /// Nothing can be carried any further after a failure.
    pub(super) fn check(&self) -> Result<(), Failure> {
        self.failure.clone().map_or(Ok(()), Err)
    }
}

impl Deref for LogWriterGuard<'_> {
    type Target = LogWriter;

    fn deref(&self) -> &LogWriter {
        self.lead.as_ref().expect("a leader has the lead")
    }
}

impl DerefMut for LogWriterGuard<'_> {
    fn deref_mut(&mut self) -> &mut LogWriter {
        self.lead.as_mut().expect("a leader has the lead")
    }
}

impl Drop for LogWriterGuard<'_> {
    fn drop(&mut self) {
        // First the lead and then the word, so that whoever is told can have it; see the head of `sleepers`.
        self.lead = None;
        // Relaxed: a hint. Who leaves after the last one that found no room wakes the next.
        let has_next = !self.shared.is_short.load(Ordering::Relaxed);
        self.shared.sleepers.wake(self.shared.released_to.load(Ordering::Acquire), has_next);
    }
}

/// The durable half over some storage.
pub(super) trait DurableHalf: Send {
    fn step(&mut self, times: &mut Times, clock: &SystemClock, block: bool) -> Result<(), Failure>;
    fn released_to(&self) -> u64;
    fn last_ticket(&self) -> Option<Ticket>;
    fn has_no_room(&self) -> bool;
    fn is_writing(&self) -> bool;
    fn status(&self, tx: WritePointer) -> Status;
    fn abort_invalid(&mut self, tx: WritePointer) -> Option<Result<Ticket, Full>>;
    fn given_before(&self, tx: WritePointer, number: u32) -> Result<WritePointer, CommitError>;
    fn append_slice(&mut self, tx: WritePointer, ids: &[ChangeId], ids_max: usize) -> bool;
    fn forget_slices(&mut self, tx: WritePointer);
    fn is_idle(&self) -> bool;
    fn wake(&mut self, now: Now);
    fn truncate(&mut self, tx: WritePointer) -> Result<Option<Ticket>, Full>;
    fn truncate_before(&mut self, bound: WritePointer) -> Result<Result<(u64, Ticket), WritePointer>, Full>;
    fn clean_bounds(&mut self, now: Now) -> CleanBound;
    fn register_store(&mut self, name: StoreName, now: Now) -> Result<Result<Option<Ticket>, StoreRefusal>, Full>;
    fn remove_store(&mut self, name: StoreName) -> Result<Option<Ticket>, Full>;
    fn store_cleaned(
        &mut self,
        name: StoreName,
        bound: WritePointer,
        now: Now,
    ) -> Result<Result<Ticket, StoreRefusal>, Full>;
    fn prune_report(&mut self, now: Now) -> PruneReport;
    fn batch(
        &mut self,
        request: BatchRequest<'_>,
        now: Now,
        scratch: &mut Scratch,
    ) -> Result<(Said, Option<Ticket>), Full>;
    fn say(&self, said: Said) -> BatchReply;
    fn raise_fence(&mut self, now: Now, timeout_ms: u64) -> Result<FenceId, Full>;
    fn fence_outcome(&mut self, fence: FenceId, now: Now) -> Option<Fenced>;
    fn image_file(&self) -> Vec<u8>;
    fn write_path(&self) -> String;
    fn statistics(&self) -> EmbeddedStatistics;
    fn stop(&mut self, times: &mut Times, clock: &SystemClock) -> Result<(), Failure>;
}

impl<S: Storage> DurableHalf for GroupCommit<S, NoBugs> {
    fn step(&mut self, times: &mut Times, clock: &SystemClock, block: bool) -> Result<(), Failure> {
        let now = times.look(clock);
        // Where nothing is durable nothing is synced, and there a look at the clock would be felt.
        let is_timed = self.log().is_durable();
        if self.publish(now)? && is_timed {
            self.tally.synced(now.monotonic);
        }
        self.tick_after_use(now);
        self.keep(now);
        self.append()?;
        if block {
            self.hasten();
        }
        if self.submit(now)? {
            self.tally.submitted(now.monotonic);
        }
        let published = if block { self.publish_blocking(now)? } else { self.publish(now)? };
        if published && is_timed {
            self.tally.synced(times.monotonic(clock));
        }
        Ok(())
    }

    fn released_to(&self) -> u64 {
        GroupCommit::released_to(self)
    }

    fn last_ticket(&self) -> Option<Ticket> {
        GroupCommit::last_ticket(self)
    }

    fn is_writing(&self) -> bool {
        Activity::of_log(self.log()).is_pending
    }

    fn has_no_room(&self) -> bool {
        GroupCommit::has_no_room(self)
    }

    fn status(&self, tx: WritePointer) -> Status {
        GroupCommit::status(self, tx)
    }

    fn abort_invalid(&mut self, tx: WritePointer) -> Option<Result<Ticket, Full>> {
        GroupCommit::abort_invalid(self, tx)
    }

    fn given_before(&self, tx: WritePointer, number: u32) -> Result<WritePointer, CommitError> {
        GroupCommit::given_before(self, tx, number)
    }

    fn append_slice(&mut self, tx: WritePointer, ids: &[ChangeId], ids_max: usize) -> bool {
        GroupCommit::append_slice(self, tx, ids, ids_max)
    }

    fn forget_slices(&mut self, tx: WritePointer) {
        GroupCommit::forget_slices(self, tx);
    }

    fn is_idle(&self) -> bool {
        GroupCommit::is_idle(self)
    }

    fn wake(&mut self, now: Now) {
        self.tick(now);
    }

    fn truncate(&mut self, tx: WritePointer) -> Result<Option<Ticket>, Full> {
        GroupCommit::truncate(self, tx)
    }

    fn truncate_before(&mut self, bound: WritePointer) -> Result<Result<(u64, Ticket), WritePointer>, Full> {
        GroupCommit::truncate_before(self, bound)
    }

    fn clean_bounds(&mut self, now: Now) -> CleanBound {
        GroupCommit::clean_bounds(self, now)
    }

    fn register_store(&mut self, name: StoreName, now: Now) -> Result<Result<Option<Ticket>, StoreRefusal>, Full> {
        GroupCommit::register_store(self, name, now)
    }

    fn remove_store(&mut self, name: StoreName) -> Result<Option<Ticket>, Full> {
        GroupCommit::remove_store(self, name)
    }

    fn store_cleaned(
        &mut self,
        name: StoreName,
        bound: WritePointer,
        now: Now,
    ) -> Result<Result<Ticket, StoreRefusal>, Full> {
        GroupCommit::store_cleaned(self, name, bound, now)
    }

    fn prune_report(&mut self, now: Now) -> PruneReport {
        GroupCommit::prune_report(self, now)
    }

    fn batch(
        &mut self,
        request: BatchRequest<'_>,
        now: Now,
        scratch: &mut Scratch,
    ) -> Result<(Said, Option<Ticket>), Full> {
        GroupCommit::batch(self, request, now, scratch)
    }

    fn say(&self, said: Said) -> BatchReply {
        said.by(self.published())
    }

    fn raise_fence(&mut self, now: Now, timeout_ms: u64) -> Result<FenceId, Full> {
        GroupCommit::raise_fence(self, now, timeout_ms)
    }

    fn fence_outcome(&mut self, fence: FenceId, now: Now) -> Option<Fenced> {
        GroupCommit::fence_outcome(self, fence, now)
    }

    fn image_file(&self) -> Vec<u8> {
        GroupCommit::image_file(self)
    }

    fn write_path(&self) -> String {
        self.log().write_path()
    }

    fn statistics(&self) -> EmbeddedStatistics {
        statistics(self)
    }

    fn stop(&mut self, times: &mut Times, clock: &SystemClock) -> Result<(), Failure> {
        GroupCommit::stop(self, || times.look(clock)).map(|()| self.finish_image())
    }
}
