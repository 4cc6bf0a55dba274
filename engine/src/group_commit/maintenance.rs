//! Admin operations on the group commit (truncation, fences, images), its metrics and its periodic statistics line.

use std::time::Duration;

use seriatim_core::event::Event;
use seriatim_core::{CommitNumber, Full, LABELS_MAX, Ticket, WritePointer};
use seriatim_wal::Storage;
use seriatim_wire::{AlarmInfo, Alarms, Fenced};

use super::GroupCommit;
use super::fences::FenceId;
use crate::clock::Now;
use crate::monitoring::counts::Counts;

/// How often statistics are logged, if anything has changed: 10 s.
const STATISTICS_EVERY: Duration = Duration::from_secs(10);

/// Bytes of one table slot. There are [`Limits::open_max`](seriatim_core::Limits::open_max) of them.
const OPEN_BYTES: u64 = 88;

/// The values at the last statistics line.
#[derive(Default)]
pub(crate) struct Statistics {
    logged_at: Option<Duration>,
    csn: CommitNumber,
    next: WritePointer,
    /// The warning that the label table is full was logged.
    warned_of_labels: bool,
    /// A truncation ahead of a store was logged in this period.
    warned_of_truncation: bool,
}

impl<S: Storage> GroupCommit<S> {
    /// Forgets an invalid transaction. `None` if it is not invalid, or lost in a crash.
    pub fn truncate(&mut self, tx: WritePointer) -> Result<Option<Ticket>, Full> {
        if !self.published().may_truncate(tx) {
            return Ok(None);
        }
        let ticket = self.push(Event::Truncate { tx })?;
        self.warn_of_uncleaned_store();
        Ok(Some(ticket))
    }

    /// Forgets every invalid transaction below `bound`, and returns their number. If a transaction below `bound` is
    /// open, returns that one instead, since it may still become invalid. Scans all open and invalid transactions.
    pub fn truncate_before(&mut self, bound: WritePointer) -> Result<Result<(u64, Ticket), WritePointer>, Full> {
        let mut oldest = bound;
        self.core().for_each_open(|open| oldest = oldest.min(open.tx));
        if oldest < bound {
            return Ok(Err(oldest));
        }
        let forgotten = self.published().invalid_before(bound);
        let ticket = self.push(Event::TruncateBefore { bound })?;
        if forgotten > 0 {
            self.warn_of_uncleaned_store();
        }
        Ok(Ok((forgotten, ticket)))
    }

    /// Logs a truncation while a store is registered, at most once in each period of statistics. A transaction that every store
    /// has cleaned is forgotten already, so the slowest store has not cleaned the truncated one.
    fn warn_of_uncleaned_store(&mut self) {
        if !self.statistics.warned_of_truncation
            && let Some((name, _)) = self.published().stores().iter().min_by_key(|(_, store)| store.bound)
        {
            warn!(store = name.as_str(), "invalid transactions were truncated before a store had cleaned them");
            self.statistics.warned_of_truncation = true;
        }
    }

    /// Raises a fence at this moment; see `fences.rs`.
    pub fn raise_fence(&mut self, now: Now, timeout_ms: u64) -> Result<FenceId, Full> {
        // Read the pointer first: a begin with a lower pointer already has its ticket.
        let next = self.next_pointer();
        let (snapshot, decided_to) = (self.published().csn(), self.next_ticket().0);
        self.fences.raise(next, snapshot, decided_to, now.monotonic, timeout_ms)
    }

    /// Returns the outcome of a fence and removes the fence, once the outcome is known.
    pub fn fence_outcome(&mut self, fence: FenceId, now: Now) -> Option<Fenced> {
        let core = self.core().clone();
        self.fences.outcome(fence, now.monotonic, &core)
    }

    /// Cancels a fence.
    pub fn lower_fence(&mut self, fence: FenceId) {
        self.fences.lower(fence);
    }

    /// The published state as a whole image file. Copies all of it.
    pub fn image_file(&self) -> Vec<u8> {
        self.image_builder()()
    }

    /// A function that returns [`Self::image_file`] as it is now. Only the call takes long.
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
        counts.alarms.set(Alarms(counts.alarms.get()).set(AlarmInfo::DISK_FAILING, is_failing).0);
        counts.log_shortage.set(u64::from(self.is_out_of_space()));
        counts.images.set(stats.images_saved);
        counts.leads.set(u64::from(self.following.is_none()));
        let oldest = self.snapshot().in_progress.first();
        let ahead = published.window_end().ms_since_epoch().saturating_sub(now.wall_ms);
        counts.oldest_ms.set(oldest.map_or(0, |oldest| now.wall_ms.saturating_sub(oldest.ms_since_epoch())));
        counts.window_left_ms.set(ahead);
        let limits = self.core().limits();
        counts.conflict_index_bytes.set(limits.conflict_index_bytes as u64);
        counts.open_transactions_bytes.set(u64::from(limits.open_max) * OPEN_BYTES);
        counts.batches_bytes.set(published.batches_bytes() as u64);
        counts.keeps.add(1);
    }

    /// Logs a statistics line every ten seconds, if there was any activity.
    pub(crate) fn log_statistics(&mut self, now: Now) {
        let since = match self.statistics.logged_at {
            Some(at) if now.monotonic.saturating_sub(at) < STATISTICS_EVERY => return,
            at => at,
        };
        let (csn, next) = (self.published().csn(), self.next_pointer());
        let warned_of_labels = self.core().labels_are_full();
        let logged =
            Statistics { logged_at: Some(now.monotonic), csn, next, warned_of_labels, warned_of_truncation: false };
        let before = std::mem::replace(&mut self.statistics, logged);
        if warned_of_labels && !before.warned_of_labels {
            warn!(
                "the limit of {LABELS_MAX} different labels is reached: new labels are dropped until the next start. \
                 Use a label for the purpose of a transaction, not for a unique ID"
            );
        }
        // The first call, at the start, only takes a sample.
        let Some(since) = since.filter(|_| (csn, next) != (before.csn, before.next)) else { return };
        let passed = now.monotonic.saturating_sub(since);
        let published = self.published();
        info!(
            "statistics: {} commits, {:.0}/s; open {}, invalid {}, excluded {}, checked sets {}, outcomes {}; \
             next pointer {next}, read pointer {}, record {}",
            csn,
            (csn.0 - before.csn.0) as f64 / passed.as_secs_f64(),
            self.core().open_len(),
            published.invalid().len(),
            self.snapshot().excluded_len(),
            self.core().pending_len(),
            published.outcomes_len(),
            published.read_pointer(),
            self.log().durable(),
        );
    }
}
