//! The metrics, alarms and warnings of an embedded sequencer, which are those of a server.
//!
//! They are off until [`Embedded::reports`] is first called, because a program that only embeds a sequencer has no reader
//! for them, and an operator's short command should not log alarms.
//!
//! The maintenance thread takes the samples, as the log writer. Begins and successful commits write no shared counter:
//! their numbers come from the log writer's tally. A refusal is counted by its caller, and so is the time of a call that
//! commits, once for all commits of the call.
//!
//! **Concurrency.** Busy callers pass the log writer's lock among themselves, so the maintenance thread rarely finds it
//! free. When a sample is due, that thread therefore waits for the end of the current group and competes for the lock.
//! The wait is limited, because the same thread has to notice a disk that hangs.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use seriatim_core::Ticket;
use seriatim_quorum::Activity;

use super::log_writer::{LogWriter, LogWriterGuard, Monitors};
use super::{Embedded, MAINTENANCE_EVERY, Shared};
use crate::failure::Failure;
use crate::monitoring::alarms::StallAlarm;
use crate::monitoring::cleaning::CleaningAlarms;
use crate::monitoring::counts::Counts;
use crate::monitoring::monitor::SequencerReports;
use crate::monitoring::syncs::SlowCommits;
use crate::options::Options;

/// The pause between two samples.
const SAMPLE_EVERY: Duration = Duration::from_millis(50);

/// The part of monitoring that callers use without the log writer's lock.
pub(super) struct SharedMonitoring {
    pub counts: Arc<Counts>,
    /// Relaxed: a call that sees the flag late only goes uncounted.
    is_on: AtomicBool,
    slow_commits: Mutex<SlowCommits>,
}

impl SharedMonitoring {
    pub fn new(options: &Options) -> SharedMonitoring {
        let counts = Arc::new(options.new_counts());
        SharedMonitoring { counts, is_on: AtomicBool::new(false), slow_commits: Mutex::default() }
    }

    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }
}

impl Embedded {
    /// Turns on the metrics, alarms and warnings that a server has, and returns them. Not a stable API.
    ///
    /// The first call waits for the log writer, and takes a sample. So does each later call: keep the result.
    ///
    /// # Errors
    /// If the log failed.
    #[doc(hidden)]
    pub fn reports(&self) -> Result<SequencerReports, Failure> {
        let shared = &self.inner.shared;
        let mut writer = shared.lock_writer()?;
        let (counts, queues) = (shared.monitoring.counts.clone(), shared.queues.counts.clone());
        let reports = shared.monitors(&mut writer).sequencer.reports(counts, queues);
        shared.sample(&mut writer);
        Ok(reports)
    }

    /// The metrics and the active alarms. They do not change until [`Embedded::reports`] has been called. Never waits.
    /// Not a stable API.
    #[doc(hidden)]
    pub fn counts(&self) -> &Arc<Counts> {
        &self.inner.shared.monitoring.counts
    }

    /// Turns on monitoring as [`Embedded::reports`] does, with these thresholds for the alarms about cleaning. Not a
    /// stable API.
    ///
    /// # Errors
    /// If the log failed.
    #[doc(hidden)]
    pub fn set_cleaning_alarms(&self, thresholds: CleaningAlarms) -> Result<(), Failure> {
        let shared = &self.inner.shared;
        let mut writer = shared.lock_writer()?;
        shared.monitors(&mut writer).sequencer.set_cleaning_alarms(thresholds);
        Ok(())
    }
}

impl Shared {
    /// The log writer's monitors. The first call turns monitoring on.
    fn monitors<'w>(&self, writer: &'w mut LogWriter) -> &'w mut Monitors {
        self.monitoring.is_on.store(true, Ordering::Relaxed);
        writer.monitors.get_or_insert_with(|| Box::new(Monitors::new(self.monitoring.counts.clone())))
    }

    /// Updates the metrics and alarms, if monitoring is on.
    pub(super) fn sample(&self, writer: &mut LogWriter) {
        let now = writer.now();
        let LogWriter { group_commit, monitors: Some(monitors), .. } = writer else { return };
        let counts = &*self.monitoring.counts;
        counts.begun.set(group_commit.tally().begun);
        counts.aborted.set(group_commit.tally().aborted);
        monitors.sequencer.sample(group_commit, self.feeds.waiting_follows(), counts, now);
    }

    /// Whether the maintenance thread should take a sample, if it took the last one at `sampled_at`.
    pub(super) fn is_sample_due(&self, sampled_at: Duration) -> bool {
        self.monitoring.is_on() && self.started.0.elapsed() >= sampled_at + SAMPLE_EVERY
    }

    /// Waits briefly until the current log writer has finished its group, and then tries to become the log writer.
    pub(super) fn compete_for_writer(&self) -> Option<LogWriterGuard<'_>> {
        // Ticket 0 is the oldest, so the end of any group wakes this thread.
        self.wait_queue.sleep(Ticket(0), MAINTENANCE_EVERY, || self.has_writer());
        self.try_lock_writer()
    }

    /// Times the write in flight, and raises or clears the alarm about a stalled disk. Takes no lock, because the log
    /// writer may be waiting for that disk.
    pub(super) fn check_stall(&self, disk: &mut StallAlarm) {
        let completed = self.released_to.load(Ordering::Relaxed);
        // A write that waits for space is reported as a full disk.
        let is_pending = self.is_writing.load(Ordering::Relaxed) && !self.is_out_of_space.load(Ordering::Relaxed);
        disk.report(Activity { completed, is_pending }, self.started.0.elapsed(), &self.monitoring.counts);
    }

    /// Records that a call, which began at `called_at`, has its answers for this many commits.
    #[inline]
    pub(super) fn note_commit_time(&self, called_at: Duration, commits: usize) {
        if self.monitoring.is_on() {
            self.time_commits(called_at, commits);
        }
    }

    #[inline(never)]
    fn time_commits(&self, called_at: Duration, commits: usize) {
        let now = self.started.0.elapsed();
        let took = now.saturating_sub(called_at);
        self.monitoring.counts.commit_time.note_all(took.as_micros() as u64, commits as u64);
        if SlowCommits::is_slow(took) {
            self.monitoring.slow_commits.lock().unwrap_or_else(PoisonError::into_inner).note(took, now);
        }
    }
}
