//! Whose turn it is to carry the durable half.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::Ordering;
use std::sync::{LockResult, MutexGuard};

use seriatim_wal::Storage;

use super::Shared;
use crate::clock::{Now, SystemClock, Times};
use crate::failure::Failure;
use crate::group_commit::GroupCommit;

/// The durable half, and whose turn it is to carry it.
pub(super) struct LogWriter {
    pub(super) half: Box<GroupCommit<Box<dyn Storage>>>,
    pub(super) times: Times,
    pub(super) clock: SystemClock,
    pub(super) failure: Option<Failure>,
}

impl LogWriter {
    /// Advances the group commit by one group. With `block`, writes the open group at once and waits for the disk.
    pub(super) fn step(&mut self, block: bool) -> Result<(), Failure> {
        let LogWriter { half, times, clock, .. } = self;
        let now = times.look(clock);
        // Where nothing is durable nothing is synced, and there a look at the clock would be felt.
        let is_timed = half.log().is_durable();
        if half.publish(now)? && is_timed {
            half.tally.synced(now.monotonic);
        }
        half.tick_after_use(now);
        half.keep(now);
        half.append()?;
        if block {
            half.hasten();
        }
        if half.submit(now)? {
            half.tally.submitted(now.monotonic);
        }
        let published = if block { half.publish_blocking(now)? } else { half.publish(now)? };
        if published && is_timed {
            half.tally.synced(times.monotonic(clock));
        }
        Ok(())
    }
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
