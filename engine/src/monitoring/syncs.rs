//! Metrics, warnings and the alarm about the writes of the log.

use std::collections::VecDeque;
use std::time::Duration;

use seriatim_quorum::Activity;
use seriatim_wal::Storage;

use crate::group_commit::GroupCommit;
use crate::monitoring::alarms::StallAlarm;
use crate::monitoring::counts::Counts;
use crate::monitoring::log_limiter::LogLimiter;

/// Sync time from which a warning is logged: 100 ms.
const SLOW_SYNC: Duration = Duration::from_millis(100);
/// Commit latency from which a warning is logged: 1 s.
const SLOW_COMMIT: Duration = Duration::from_secs(1);

/// The warning about slow commits.
#[derive(Default)]
pub struct SlowCommits(LogLimiter);

impl SlowCommits {
    pub(crate) fn is_slow(took: Duration) -> bool {
        took >= SLOW_COMMIT
    }

    /// Logs a warning, at a limited rate, if a commit that took this long is slow.
    #[inline]
    pub fn note(&mut self, took: Duration, now: Duration) {
        if SlowCommits::is_slow(took)
            && let Some(others) = self.0.happened(now)
        {
            warn!(
                ms = took.as_millis() as u64,
                others, "slow commit: check the sync times and other users of the disk"
            );
        }
    }
}

/// When each group in flight was handed to the disk, the oldest first. While there is none, when the last one was.
pub(crate) struct SubmitTimes(VecDeque<Duration>);

impl SubmitTimes {
    pub fn new(now: Duration) -> SubmitTimes {
        SubmitTimes([now].into())
    }

    pub fn oldest(&self) -> Duration {
        self.0[0]
    }

    pub fn push<S: Storage>(&mut self, group_commit: &GroupCommit<S>, now: Duration) {
        self.0.push_back(now);
        self.forget_ended(group_commit);
    }

    pub fn forget_ended<S: Storage>(&mut self, group_commit: &GroupCommit<S>) {
        while self.0.len() > group_commit.groups_in_flight().max(1) {
            self.0.pop_front();
        }
    }
}

/// Times the groups of a log.
pub struct SyncMonitor {
    submitted_at: SubmitTimes,
    slow: LogLimiter,
    stall: StallAlarm,
}

impl SyncMonitor {
    /// For a log that has no group in flight at `now`.
    pub fn new(now: Duration) -> SyncMonitor {
        SyncMonitor { submitted_at: SubmitTimes::new(now), slow: LogLimiter::default(), stall: StallAlarm::of_disk() }
    }

    /// When the oldest group in flight was handed to the disk.
    pub fn submitted_at(&self) -> Duration {
        self.submitted_at.oldest()
    }

    /// Records that a group was handed to the disk at `now`.
    pub fn submitted<S: Storage>(&mut self, group_commit: &GroupCommit<S>, counts: &Counts, now: Duration) {
        self.submitted_at.push(group_commit, now);
        if let Some(waited) = group_commit.last_group_waited() {
            counts.group_wait.note(waited.as_micros() as u64);
        }
    }

    /// Records the size and the sync time of the group that was just published. Returns false if there is none.
    pub fn published<S: Storage>(
        &mut self,
        group_commit: &mut GroupCommit<S>,
        counts: &Counts,
        took: Duration,
        now: Duration,
    ) -> bool {
        self.submitted_at.forget_ended(group_commit);
        let Some((records, bytes)) = group_commit.note_synced(took) else { return false };
        counts.group_records.note(records);
        counts.group_bytes.note(bytes);
        counts.sync_time.note(took.as_micros() as u64);
        if took >= SLOW_SYNC
            && let Some(others) = self.slow.happened(now)
        {
            warn!(ms = took.as_millis() as u64, others, "slow log sync: the disk took long to sync a group");
        }
        true
    }

    /// Raises or clears the alarm about a stalled disk.
    pub fn check_stall<S: Storage>(&mut self, group_commit: &GroupCommit<S>, counts: &Counts, now: Duration) {
        let mut writes = Activity::of_log(group_commit.log());
        // A write that waits for space is reported as a full disk.
        writes.is_pending &= !group_commit.is_out_of_space();
        self.stall.report(writes, now, counts);
    }
}
