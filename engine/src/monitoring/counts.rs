//! Server metrics. The deciding threads write them and any thread reads them, without locks.
//!
//! All accesses are relaxed: no reader infers one value from another. A worker counts in a copy of its own, and adds that
//! to the server's once in a turn.

use std::fmt;
use std::iter::zip;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use seriatim_core::feed::FeedError;
use seriatim_core::{CommitError, Decision};
use seriatim_wire::{AlarmInfo, Alarms};

/// A counter, or a gauge with a single writer.
#[derive(Default, Debug)]
pub struct Count(AtomicU64);

impl Clone for Count {
    /// An independent copy of the current value.
    fn clone(&self) -> Count {
        Count(AtomicU64::new(self.get()))
    }
}

impl Count {
    /// The current value.
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    /// Adds to the counter.
    #[doc(hidden)]
    pub fn add(&self, more: u64) {
        self.0.fetch_add(more, Relaxed);
    }

    /// Moves the value of a counter that no other thread writes.
    #[doc(hidden)]
    #[inline]
    pub fn move_to(&self, total: &Count) {
        if let more @ 1.. = self.get() {
            total.add(more);
            self.set(0);
        }
    }

    /// Sets the gauge.
    #[doc(hidden)]
    pub fn set(&self, value: u64) {
        self.0.store(value, Relaxed);
    }
}

/// A histogram with two buckets per power of two.
#[derive(Clone)]
pub struct Histogram {
    buckets: [Count; Histogram::BUCKETS],
    sum: Count,
    /// 1 if a sample was recorded since the last move. A worker moves its counts twice in every turn, and most turns of
    /// a light load have no sample.
    has_new_samples: Count,
}

impl Default for Histogram {
    fn default() -> Histogram {
        Histogram {
            buckets: std::array::from_fn(|_| Count::default()),
            sum: Count::default(),
            has_new_samples: Count::default(),
        }
    }
}

impl fmt::Debug for Histogram {
    /// Shows the non-empty buckets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.buckets().filter(|(_, count)| *count > 0)).finish()
    }
}

impl Histogram {
    /// The last bucket is unbounded. The one before it ends at 2^25: 33 s in microseconds, 32 MiB in bytes.
    const BUCKETS: usize = 51;

    /// The sum of all samples.
    pub fn sum(&self) -> u64 {
        self.sum.get()
    }

    /// The inclusive upper bound and the count of each bucket, in order. The last bucket has no bound.
    pub fn buckets(&self) -> impl Iterator<Item = (Option<u64>, u64)> {
        let end = |bucket| (bucket + 1 < Histogram::BUCKETS).then(|| end_of(bucket));
        self.buckets.iter().enumerate().map(move |(bucket, count)| (end(bucket), count.get()))
    }

    /// Records a sample.
    #[doc(hidden)]
    pub fn note(&self, value: u64) {
        self.note_all(value, 1);
    }

    /// Moves the samples of a histogram that no other thread writes.
    fn move_to(&self, total: &Histogram) {
        if self.has_new_samples.get() == 0 {
            return;
        }
        self.has_new_samples.set(0);
        for (bucket, total) in zip(&self.buckets, &total.buckets) {
            bucket.move_to(total);
        }
        self.sum.move_to(&total.sum);
    }

    /// Records `count` samples of the same value.
    #[doc(hidden)]
    pub fn note_all(&self, value: u64, count: u64) {
        self.buckets[bucket_of(value).min(Histogram::BUCKETS - 1)].add(count);
        self.sum.add(value.wrapping_mul(count));
        self.has_new_samples.set(1);
    }
}

/// The first bucket whose upper bound is at least `value`.
fn bucket_of(value: u64) -> usize {
    match value {
        0 | 1 => 0,
        2 => 1,
        _ => {
            let below = value - 1;
            let doublings = below.ilog2();
            2 * doublings as usize + (below >> (doublings - 1) & 1) as usize
        }
    }
}

/// The ends are 1, 2, 3, 4, 6, 8, 12, 16, 24 and so on.
fn end_of(bucket: usize) -> u64 {
    match bucket {
        0 => 1,
        odd if odd % 2 == 1 => 2 << (odd / 2),
        even => 3 << (even / 2 - 1),
    }
}

/// Reasons for refused commits, in the order of [`Counts::refused`].
pub const REFUSALS: [&str; 5] = ["conflict", "too_old", "expired", "not_in_progress", "other"];

fn place(error: &CommitError) -> usize {
    match error {
        CommitError::Conflict { .. } => 0,
        CommitError::TooOld { .. } => 1,
        CommitError::Expired { .. } => 2,
        CommitError::NotInProgress { .. } => 3,
        _ => 4,
    }
}

/// The metrics of a server, exported as described in `docs/metrics.md`.
///
/// Event counters start at zero with the server. The fields from `commits` on are sampled about twenty times a second.
#[derive(Default)]
pub struct Counts {
    /// Transactions begun.
    pub begun: Count,
    /// Requests to begin that were refused.
    pub begins_refused: Count,
    /// Timestamps issued.
    pub timestamps: Count,
    /// Transactions that their clients aborted.
    pub aborted: Count,
    /// Commits refused, by reason: [`REFUSALS`].
    pub refused: [Count; REFUSALS.len()],

    /// Begin latency, from reading the request to sending the reply, in microseconds.
    pub begin_time: Histogram,
    /// Commit latency, measured the same way. Includes the wait for the disk.
    pub commit_time: Histogram,

    /// Records of each group.
    pub group_records: Histogram,
    /// Bytes of each group's records.
    pub group_bytes: Histogram,
    /// Time that decided records wait for the previous group before their own is submitted, in microseconds.
    pub group_wait: Histogram,
    /// Time from submitting a group until it is known to be durable, in microseconds.
    pub sync_time: Histogram,

    /// Maintenance runs.
    pub keeps: Count,
    /// Durable commits, including those of earlier runs.
    pub commits: Count,
    /// Open transactions.
    pub open: Count,
    /// Invalid transactions, an interval counted once.
    pub invalid: Count,
    /// Pointers that the newest snapshot excludes.
    pub excluded: Count,
    /// Change sets that were checked and wait for their commit.
    pub checked_sets: Count,
    /// Atomic batches not yet applied to all their stores.
    pub batches: Count,
    /// Quarantined atomic batches, which need an operator.
    pub batches_aside: Count,
    /// Ended transactions whose outcome is known.
    pub outcomes: Count,
    /// Connections of clients.
    pub connections: Count,
    /// Bytes written to the log, padding included.
    pub log_written_bytes: Count,
    /// Segments of the log in use.
    pub log_segments: Count,
    /// 1 while no further segment can be made.
    pub log_shortage: Count,
    /// Images saved.
    pub images: Count,
    /// 1 on a leader or standalone server, else 0.
    pub leads: Count,
    /// The current Raft term; 0 for a standalone server.
    pub token: Count,
    /// Voting members of the cluster.
    pub voters: Count,
    /// Voters heard from in the last two seconds, including this one.
    pub voters_heard: Count,
    /// Time for which this member has known no leader, in ms; 0 for a standalone server.
    pub leaderless_ms: Count,
    /// Age of the oldest transaction in progress, in ms; 0 if there is none.
    pub oldest_ms: Count,
    /// Time until the pointer range reserved in the log is used up, in ms.
    pub window_left_ms: Count,
    /// Configured size of the conflict index.
    pub conflict_index_bytes: Count,
    /// Configured size of the table of open transactions.
    pub open_transactions_bytes: Count,
    /// Current size of the atomic batches.
    pub batches_bytes: Count,
    /// Current size of the commits that wait for the disk.
    pub waiting_commits_bytes: Count,
    /// The active [`Alarms`](seriatim_wire::Alarms), as bits.
    pub alarms: Count,
    /// Expiry of the server's certificate, in s since the Unix epoch; 0 without TLS. Written by the thread that loads
    /// it.
    pub certificate_until_s: Arc<Count>,
    /// Time of the last panic recorded in the data directory, in ms since the Unix epoch; 0 if there is none.
    pub panicked_ms: Count,
}

impl Counts {
    /// Bytes of memory by component.
    pub fn memory(&self) -> [(&'static str, u64); 4] {
        [
            ("conflict_index", self.conflict_index_bytes.get()),
            ("open_transactions", self.open_transactions_bytes.get()),
            ("batches", self.batches_bytes.get()),
            ("waiting_commits", self.waiting_commits_bytes.get()),
        ]
    }

    /// Moves a worker's counts of requests to the server's.
    #[doc(hidden)]
    #[inline]
    pub fn move_to(&self, total: &Counts) {
        fn counters(counts: &Counts) -> impl Iterator<Item = &Count> {
            [&counts.begun, &counts.begins_refused, &counts.timestamps, &counts.aborted]
                .into_iter()
                .chain(&counts.refused)
        }
        zip(counters(self), counters(total)).for_each(|(count, total)| count.move_to(total));
        self.begin_time.move_to(&total.begin_time);
        self.commit_time.move_to(&total.commit_time);
    }

    /// Raises or clears one alarm, and returns whether it was active. Several threads may do so for different alarms.
    pub(crate) fn swap_alarm(&self, alarm: AlarmInfo, is_active: bool) -> bool {
        let was_active = Alarms(self.alarms.get()).contains(alarm);
        if was_active == is_active {
            return was_active;
        }
        let Alarms(bit) = Alarms::default().set(alarm, true);
        let bits = &self.alarms.0;
        let before = if is_active { bits.fetch_or(bit, Relaxed) } else { bits.fetch_and(!bit, Relaxed) };
        Alarms(before).contains(alarm)
    }

    /// Counts a commit that is refused or denied.
    #[doc(hidden)]
    #[inline]
    pub fn note_decision(&self, decision: &Decision) {
        if let Decision::Refused { error, .. } | Decision::Denied(error) = decision {
            self.refuse(error);
        }
    }

    /// As [`Counts::note_decision`], for a commit with writes. A feed's denial has the last reason, which is `other`.
    #[doc(hidden)]
    #[inline]
    pub fn note_feed_decision(&self, decision: &Result<Decision, FeedError>) {
        match decision {
            Ok(decision) => self.note_decision(decision),
            // The same commit comes again.
            Err(FeedError::NeedsValidation { .. } | FeedError::StaleBasis { .. }) => {}
            Err(_) => self.refused[REFUSALS.len() - 1].add(1),
        }
    }

    /// Counts a refused commit.
    #[doc(hidden)]
    pub fn refuse(&self, error: &CommitError) {
        self.refused[place(error)].add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_falls_into_the_first_bucket_that_covers_it() {
        for value in (0..5000).chain([(1 << 25) - 1, 1 << 25, (1 << 25) + 1]) {
            let bucket = bucket_of(value);
            assert!(value <= end_of(bucket), "{value} is above the end of bucket {bucket}");
            assert!(bucket == 0 || value > end_of(bucket - 1), "{value} belongs in an earlier one than {bucket}");
        }
    }

    #[test]
    fn each_sample_is_moved_once_even_if_it_is_zero() {
        let (own, total) = (Histogram::default(), Histogram::default());
        for value in [0, 3] {
            own.note(value);
            own.move_to(&total);
            own.move_to(&total);
        }
        assert_eq!(format!("{own:?} {total:?}"), "{} {Some(1): 1, Some(3): 1}");
    }

    #[test]
    fn histogram_counts_and_sums_values_beyond_its_bounds() {
        let histogram = Histogram::default();
        for value in [0, 1, 3, 100, 1 << 25, u64::MAX >> 1] {
            histogram.note(value);
        }
        let full: Vec<_> = histogram.buckets().filter(|(_, count)| *count > 0).collect();
        assert_eq!(full, [(Some(1), 2), (Some(3), 1), (Some(128), 1), (Some(1 << 25), 1), (None, 1)]);
        assert_eq!(histogram.sum(), 104 + (1 << 25) + (u64::MAX >> 1));
    }
}
