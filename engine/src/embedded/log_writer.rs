//! The log writer: the one thread at a time that runs the group commit for all waiting callers.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::Ordering;
use std::sync::{Arc, LockResult, MutexGuard};
use std::time::Duration;

use seriatim_core::SequencerTime;
use seriatim_wal::Storage;

use super::Shared;
use super::tracked::Tracked;
use crate::clock::{Now, SystemClock, Times};
use crate::failure::Failure;
use crate::group_commit::GroupCommit;
use crate::monitoring::counts::{Counts, Histogram};
use crate::monitoring::monitor::Monitor;
use crate::monitoring::syncs::{SubmitTimes, SyncMonitor};

/// Pointers follow the wall clock only to the millisecond.
const WALL_CLOCK_EVERY: Duration = Duration::from_micros(500);

/// The state behind the log writer's lock.
pub(super) struct LogWriter {
    pub(super) group_commit: Box<GroupCommit<Box<dyn Storage>>>,
    pub(super) times: Times,
    pub(super) clock: SystemClock,
    pub(super) failure: Option<Failure>,
    pub(super) tracked: Vec<Tracked>,
    submitted_at: SubmitTimes,
    /// Without a log: the time of the last maintenance.
    maintained: Option<Now>,
    /// In microseconds.
    pub(super) sync_time: Histogram,
    /// `None` until monitoring is turned on.
    pub(super) monitors: Option<Box<Monitors>>,
}

/// The part of monitoring that needs the group commit.
pub(super) struct Monitors {
    pub(super) sequencer: Monitor,
    syncs: SyncMonitor,
    counts: Arc<Counts>,
}

impl Monitors {
    pub(super) fn new(counts: Arc<Counts>) -> Monitors {
        Monitors { sequencer: Monitor::default(), syncs: SyncMonitor::new(Duration::ZERO), counts }
    }
}

/// What a step does with the open group.
///
/// An io_uring request needs the thread that submitted it, and a caller's thread may end as soon as the call returns. So
/// only the maintenance thread leaves a write in flight.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Writes it at once, and waits for the disk.
    Sync,
    /// Starts its write if that is due.
    Start,
    /// Starts its write if that is due, also beside groups in flight. See `hand_over.rs`.
    Paced,
    /// Leaves it to the maintenance thread, unless the log is in memory.
    Append,
}

impl LogWriter {
    pub(super) fn new(group_commit: GroupCommit<Box<dyn Storage>>, times: Times, clock: SystemClock) -> LogWriter {
        let (group_commit, submitted_at, sync_time) =
            (Box::new(group_commit), SubmitTimes::new(Duration::ZERO), Histogram::default());
        LogWriter {
            group_commit,
            times,
            clock,
            failure: None,
            tracked: Vec::new(),
            submitted_at,
            maintained: None,
            sync_time,
            monitors: None,
        }
    }

    /// Reads the clocks. No later step takes an earlier time.
    pub(super) fn now(&mut self) -> Now {
        self.maintained = None;
        self.times.look(&self.clock)
    }

    /// Publishes all decisions without a log. A caller that passes its own reading of the time spares this one, and the
    /// maintenance, if that has run in the same millisecond.
    #[inline]
    pub(super) fn step_unlogged(&mut self, time: Option<SequencerTime>) -> Result<(), Failure> {
        let now = match self.maintained {
            Some(now) if time.is_some_and(|time| time <= now.sequencer) && !self.dates_commits() => now,
            _ => self.maintain(),
        };
        loop {
            self.group_commit.publish_unlogged(now)?;
            if !self.tracked.iter_mut().any(|tracked| tracked.catch_up(&mut self.group_commit, now) == Ok(true)) {
                return Ok(());
            }
        }
    }

    /// A feed shows the time of a commit, which a reading from before its call would put too early.
    fn dates_commits(&self) -> bool {
        self.group_commit.published().has_used_feeds()
    }

    #[inline(never)]
    fn maintain(&mut self) -> Now {
        let now = *self.maintained.insert(self.times.look(&self.clock));
        self.group_commit.tick_after_use(now);
        self.group_commit.maintain(now);
        now
    }

    /// Advances the group commit by one group.
    pub(super) fn step(&mut self, step: Step) -> Result<(), Failure> {
        let reading_lasts = if self.dates_commits() || step == Step::Paced { Duration::ZERO } else { WALL_CLOCK_EVERY };
        let now = self.times.recent(&self.clock, reading_lasts).unwrap_or_else(|| self.times.look(&self.clock));
        // The log is polled below in any case. Only the append needs to know sooner that there is space again.
        while (self.group_commit.is_in_flight() || self.group_commit.is_out_of_space())
            && self.group_commit.publish(now)?
        {
            self.note_published(now);
        }
        let LogWriter { group_commit, tracked, submitted_at, monitors, .. } = self;
        group_commit.tick_after_use(now);
        group_commit.maintain(now);
        group_commit.append()?;
        // Each append may take decisions that were made after a counter rose again. With a full ring the next step catches up.
        while tracked.iter_mut().any(|tracked| tracked.catch_up(group_commit, now) == Ok(true)) {
            group_commit.append()?;
        }
        if step == Step::Sync {
            group_commit.request_sync();
        }
        let may_submit = step != Step::Append || group_commit.log().wake_fd().is_none();
        if may_submit && group_commit.submit(now)? {
            submitted_at.push(group_commit, now.monotonic);
            if let Some(Monitors { syncs, counts, .. }) = monitors.as_deref_mut() {
                syncs.submitted(group_commit, counts, now.monotonic);
            }
        }
        let is_published =
            if step == Step::Sync { group_commit.publish_blocking(now)? } else { group_commit.publish(now)? };
        if is_published {
            self.note_published(now);
        }
        Ok(())
    }

    /// Times the group that was just published.
    fn note_published(&mut self, now: Now) {
        // A log in memory has no sync to time, and reading the clock would slow it measurably.
        if !self.group_commit.log().is_durable() {
            return;
        }
        let took = self.times.monotonic(&self.clock).saturating_sub(self.submitted_at.oldest());
        self.submitted_at.forget_ended(&self.group_commit);
        match self.monitors.as_deref_mut() {
            Some(Monitors { syncs, counts, .. }) => {
                _ = syncs.published(&mut self.group_commit, counts, took, now.monotonic)
            }
            None => _ = self.group_commit.note_synced(took),
        }
        self.sync_time.note(took.as_micros() as u64);
    }
}

#[cfg(test)]
thread_local! {
    /// How often this thread has become the log writer.
    pub(super) static LOCKS: std::cell::Cell<u32> = const { std::cell::Cell::new(0) };
}

/// The log writer's lock. Dropping it, also in a panic, wakes the threads whose tickets are released and the next
/// writer.
pub(super) struct LogWriterGuard<'s> {
    shared: &'s Shared,
    /// `None` only during the drop.
    writer: Option<MutexGuard<'s, LogWriter>>,
}

impl<'s> LogWriterGuard<'s> {
    pub(super) fn new(shared: &'s Shared, writer: LockResult<MutexGuard<'s, LogWriter>>) -> LogWriterGuard<'s> {
        let writer = writer.unwrap_or_else(|panicked| {
            let mut writer = panicked.into_inner();
            // A panic leaves the log in an unknown state, like a failed write.
            writer.failure.get_or_insert(Failure::Panicked);
            writer
        });
        #[cfg(test)]
        LOCKS.set(LOCKS.get() + 1);
        LogWriterGuard { shared, writer: Some(writer) }
    }

    /// Returns the earlier failure, if any. Failures are permanent.
    pub(super) fn check(&self) -> Result<(), Failure> {
        self.failure.clone().map_or(Ok(()), Err)
    }
}

impl Deref for LogWriterGuard<'_> {
    type Target = LogWriter;

    fn deref(&self) -> &LogWriter {
        self.writer.as_ref().expect("the lock is held until the drop")
    }
}

impl DerefMut for LogWriterGuard<'_> {
    fn deref_mut(&mut self) -> &mut LogWriter {
        self.writer.as_mut().expect("the lock is held until the drop")
    }
}

impl Drop for LogWriterGuard<'_> {
    fn drop(&mut self) {
        // Unlock before waking, so that the woken thread can take the lock; see `wait_queue.rs`.
        self.writer = None;
        // Relaxed: a hint. The first writer to find disk space again wakes the next.
        let has_next = !self.shared.is_out_of_space.load(Ordering::Relaxed) && !self.shared.hand_over.is_on();
        self.shared.wait_queue.wake(self.shared.released_to.load(Ordering::Acquire), has_next);
    }
}
