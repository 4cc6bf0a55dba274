//! Periodic maintenance of the group commit, its admin operations (truncation, fences, images) and its metrics.

use seriatim_core::event::Event;
use seriatim_core::{End, Full, InvalidCause, WritePointer};
use seriatim_wal::Storage;
use seriatim_wire::{AlarmInfo, Fenced, Truncated};

use super::GroupCommit;
use super::fences::FenceId;
use crate::clock::Now;
use crate::decide::Due;
use crate::monitoring::counts::Counts;
use crate::run::window_ms;

/// Bytes of one table slot. There are [`Limits::open_max`](seriatim_core::Limits::open_max) of them.
const OPEN_BYTES: u64 = 88;
/// Transactions that expire in one turn, so that a million with one deadline do not stall other clients.
pub(super) const EXPIRIES_PER_TURN: usize = 2_048;

impl<S: Storage> GroupCommit<S> {
    /// Renews the pointer window and expires transactions. Cheap; called in every turn.
    pub fn maintain(&mut self, now: Now) {
        self.maintain_history(now);
        if self.is_following() || self.has_stopped() {
            return;
        }
        if !self.is_out_of_space() {
            self.renew_window(now);
        }
        if !self.run.appender.lacks_space() {
            self.reporter.log_shortage(self.log.log(), self.log.log().shortage());
        }
        self.expire(now);
        let (is_open, run, published) = (self.is_open(), &mut self.run, &mut self.published);
        run.publisher.refuse_long(published.invalid().len() >= self.settings.invalid_max);
        run.fences.count(published, run.writer.released_to());
        if run.bounds.is_sample_due(now.monotonic) {
            let for_later_runs = run.bounds.sample(now, run.snapshots.newest(), self.log.last_index());
            // Only tables need the pace. Tephra's clients wait until the clock has reached the counter.
            if !published.feeds().is_empty() && !self.holds.serves_tephra() {
                run.window.keep_pace(&run.publisher, now);
            }
            if is_open {
                run.appender.log_ahead(for_later_runs);
                run.bounds.update_hold_mark(&mut run.publisher, now);
            }
        }
        self.holds.maintain(run, published, is_open, now);
        self.reporter.log_statistics(published, &run.publisher, run.snapshots.newest(), self.log.log(), now);
    }

    #[inline]
    fn renew_window(&mut self, now: Now) {
        let has_feeds = !self.published.feeds().is_empty();
        if has_feeds {
            self.demand.note_state(&self.published, now);
        }
        let is_idle = self.demand.is_idle(now);
        self.demand.is_resting = is_idle && has_feeds && self.may_rest(now);
        if !self.demand.is_resting || self.run.window.is_renewal_at_rest_due(now) {
            self.run.window.renew(&mut self.run.publisher, is_idle && !has_feeds, self.tally.expected_sync(), now);
        }
    }

    fn may_rest(&self, now: Now) -> bool {
        // An open transaction may take a further pointer, or hand a hot key on to a begin that is waiting.
        let has_open = self.core().open_len() > 0;
        self.demand.may_rest && !has_open && self.run.window.may_run_out(self.tally.expected_sync(), now)
    }

    /// Lets an idle sequencer with a feed rest (`window.rs`). The owner must call [`Self::wake`] before each pointer that
    /// it takes while [`Self::is_resting`] is true.
    pub fn allow_rest(&mut self) {
        self.demand.may_rest = true;
    }

    /// The time to which a tick advances the pointer counter.
    pub(crate) fn pointer_clock_ms(&self, now: Now) -> u64 {
        self.run.window.clock_ms(now)
    }

    /// Whether the window is left to run out.
    #[inline]
    pub fn is_resting(&self) -> bool {
        self.demand.is_resting
    }

    /// Ends a rest. Returns true once the window has pointers of the present again, or cannot get any for lack of space.
    pub fn wake(&mut self, now: Now) -> bool {
        self.demand.note(now);
        self.demand.is_resting = false;
        self.run.window.is_ahead_of_clock(&self.run.publisher, now) || !self.is_open()
    }

    /// Logs that a remote client of an embedded sequencer is about to begin a transaction, which may outlive this
    /// process. See [`Embedded::abort_own_survivors`](crate::Embedded::abort_own_survivors).
    #[doc(hidden)]
    pub fn note_remote_begin(&mut self, now: Now) {
        self.log_owners();
        let until = self.run.publisher.window_end();
        self.run.appender.log_ahead(self.published.remote_begins_events(until, now.wall_ms));
    }

    /// Invalidates transactions that are past their deadline.
    pub(super) fn expire(&mut self, now: Now) {
        let core = self.run.publisher.sequencer();
        self.published.for_some_due(now.sequencer, EXPIRIES_PER_TURN, |open| {
            // If the ring is full, the transaction comes up again a second later. Any other result is final.
            if matches!(core.invalidate(open.tx, InvalidCause::Expired), End::Ended { .. }) {
                self.reporter.warn_of_expiry(core, open.tx, now);
            }
        });
    }

    /// Forgets an invalid transaction. False if it is not invalid, or lost in a crash.
    pub fn truncate(&mut self, tx: WritePointer) -> Result<Due<bool>, Full> {
        if !self.published().may_truncate(tx) {
            return Ok(Due::now(false));
        }
        let ticket = self.push(Event::Truncate { tx })?;
        self.reporter.warn_of_uncleaned_store(&self.published);
        Ok(Due::after(ticket, true))
    }

    /// Forgets every invalid transaction below `bound`, and returns their number. If a transaction below `bound` is
    /// open, returns that one instead, since it may still become invalid. Scans all open and invalid transactions.
    pub fn truncate_before(&mut self, bound: WritePointer) -> Result<Due<Truncated>, Full> {
        let mut oldest = bound;
        self.core().for_each_open(|open| oldest = oldest.min(open.tx));
        if oldest < bound {
            return Ok(Due::now(Truncated::InProgress(oldest)));
        }
        let forgotten = self.published().invalid_before(bound);
        let ticket = self.push(Event::TruncateBefore { bound })?;
        if forgotten > 0 {
            self.reporter.warn_of_uncleaned_store(&self.published);
        }
        Ok(Due::after(ticket, Truncated::Done(forgotten)))
    }

    /// Raises a fence at this moment; see `fences.rs`.
    pub fn raise_fence(&mut self, now: Now, timeout_ms: u64) -> Result<FenceId, Full> {
        // Read the pointer first: a begin with a lower pointer already has its ticket.
        let next = self.next_pointer();
        let (snapshot, decided_to) = (self.published().csn(), self.run.publisher.next_ticket().0);
        self.run.fences.raise(next, snapshot, decided_to, now.monotonic, timeout_ms)
    }

    /// Returns the outcome of a fence and removes the fence, once the outcome is known.
    pub fn fence_outcome(&mut self, fence: FenceId, now: Now) -> Option<Fenced> {
        self.run.fences.outcome(fence, now.monotonic, self.run.publisher.sequencer())
    }

    /// Cancels a fence.
    pub fn lower_fence(&mut self, fence: FenceId) {
        self.run.fences.lower(fence);
    }

    /// A function that returns the published state of this moment as a whole image file. Only the call takes long.
    pub fn image_builder(&self) -> Box<dyn FnOnce() -> Vec<u8> + Send> {
        let (write, state) = (self.log().image_writer(), self.published().clone());
        Box::new(move || {
            let mut file = Vec::new();
            write(&mut file, &state.save_image()).expect("writing to a Vec cannot fail");
            file
        })
    }

    /// Updates the gauges of the sequencer and its log, without scanning anything.
    pub fn count(&self, counts: &Counts, now: Now) {
        let (published, stats) = (self.published(), self.log().stats());
        counts.commits.set(published.csn().0);
        counts.open.set(self.core().open_len());
        counts.invalid.set(published.invalid().len());
        counts.excluded.set(self.snapshot().excluded_len());
        counts.batches.set(published.batches_len() as u64);
        counts.batches_aside.set(published.batches_aside() as u64);
        counts.checked_sets.set(self.core().pending_len() as u64);
        counts.outcomes.set(published.outcomes_len() as u64);
        counts.log_written_bytes.set(stats.written_bytes);
        counts.log_segments.set(stats.segments_used as u64);
        let is_failing = self.log().segment_failure().is_some();
        counts.swap_alarm(AlarmInfo::DISK_FAILING, is_failing);
        counts.log_shortage.set(u64::from(self.is_out_of_space()));
        counts.images.set(stats.images_saved);
        counts.leads.set(u64::from(!self.is_following()));
        let oldest = self.snapshot().in_progress.first();
        let ahead = published.window_end().ms_since_epoch().saturating_sub(now.wall_ms);
        counts.oldest_ms.set(oldest.map_or(0, |oldest| now.wall_ms.saturating_sub(oldest.ms_since_epoch())));
        // A resting sequencer gets a window with the next begin, so an operator must not take it for stuck.
        counts.window_left_ms.set(if self.is_resting() { window_ms(self.tally.expected_sync()) } else { ahead });
        let limits = self.core().limits();
        counts.conflict_index_bytes.set(limits.conflict_index_bytes as u64);
        counts.open_transactions_bytes.set(u64::from(limits.open_max) * OPEN_BYTES);
        counts.batches_bytes.set(published.batches_bytes() as u64);
        counts.keeps.add(1);
    }
}
