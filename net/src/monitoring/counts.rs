//! What a server counts while it serves: written by the pipeline's thread, read by whoever asks; neither waits.
//!
//! All of it is relaxed: one thread writes, and no reader concludes from one number what another has to be.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use seriatim_core::CommitError;

/// A number with one writer.
#[derive(Default, Debug)]
pub struct Count(AtomicU64);

impl Clone for Count {
    /// A number of its own, which is what this one is now.
    fn clone(&self) -> Count {
        Count(AtomicU64::new(self.get()))
    }
}

impl Count {
    /// What it is now.
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    /// Only the one writer may call this: nobody else's addition is looked out for.
    pub(crate) fn add(&self, more: u64) {
        self.set(self.get().wrapping_add(more));
    }

    pub(crate) fn set(&self, value: u64) {
        self.0.store(value, Relaxed);
    }
}

/// How often a number was how large: two buckets for each doubling.
#[derive(Clone)]
pub struct Histogram {
    buckets: [Count; Histogram::BUCKETS],
    sum: Count,
}

impl Default for Histogram {
    fn default() -> Histogram {
        Histogram { buckets: std::array::from_fn(|_| Count::default()), sum: Count::default() }
    }
}

impl fmt::Debug for Histogram {
    /// The buckets that hold anything.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.buckets().filter(|(_, count)| *count > 0)).finish()
    }
}

impl Histogram {
    /// The last but one ends at 2^25: 33 s in microseconds, 32 MiB in bytes. The last has no end.
    const BUCKETS: usize = 51;

    /// The sum of all that was noted.
    pub fn sum(&self) -> u64 {
        self.sum.get()
    }

    /// The greatest number of each bucket, in order (the last has none), and how many were in it.
    pub fn buckets(&self) -> impl Iterator<Item = (Option<u64>, u64)> {
        let end = |bucket| (bucket + 1 < Histogram::BUCKETS).then(|| end_of(bucket));
        self.buckets.iter().enumerate().map(move |(bucket, count)| (end(bucket), count.get()))
    }

    pub(crate) fn note(&self, value: u64) {
        self.note_all(value, 1);
    }

    /// So many of the same.
    pub(crate) fn note_all(&self, value: u64, count: u64) {
        self.buckets[bucket_of(value).min(Histogram::BUCKETS - 1)].add(count);
        self.sum.add(value.wrapping_mul(count));
    }
}

/// The bucket whose end is the first that is not below the value.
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

/// Why commits were refused, by name: the places of [`Counts::refused`].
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

/// What a server counts; see the head of this file. As metrics: `docs/metrics.md`.
///
/// What is counted as it happens counts from the start of the server. The fields from `commits` on are looked up about
/// twenty times a second.
#[derive(Default)]
pub struct Counts {
    /// Transactions begun.
    pub begun: Count,
    /// Requests to begin that were refused.
    pub begins_refused: Count,
    /// Timestamps handed out.
    pub timestamps: Count,
    /// Transactions that their clients aborted.
    pub aborted: Count,
    /// Commits refused, by reason: [`REFUSALS`].
    pub refused: [Count; REFUSALS.len()],

    /// From reading requests to begin to sending their answers, in microseconds.
    pub begin_time: Histogram,
    /// The same of commits, which wait for the disk.
    pub commit_time: Histogram,

    /// Records of each group.
    pub group_records: Histogram,
    /// Bytes of each group's records.
    pub group_bytes: Histogram,
    /// How long what was decided waited until its group was handed to the disk, in microseconds: for the group before it.
    pub group_wait: Histogram,
    /// From handing a group to the disk until it was seen to be durable, in microseconds.
    pub sync_time: Histogram,

    /// Times of housekeeping.
    pub keeps: Count,
    /// Commits in the store, those of earlier runs included.
    pub commits: Count,
    /// Open transactions.
    pub open: Count,
    /// Invalid transactions, an interval counted once.
    pub invalid: Count,
    /// Pointers that the newest snapshot excludes.
    pub excluded: Count,
    /// Change sets that were checked and wait for their commit.
    pub checked_sets: Count,
    /// Batches that are recorded and not applied everywhere, and those of them that wait for an operator.
    pub batches: Count,
    /// See [`Counts::batches`].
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
    /// 1 while this server decides: always, but for a member of a cluster that follows another one.
    pub leads: Count,
    /// Token of the cluster's epoch; 0 for a single server.
    pub token: Count,
    /// Members of the cluster that vote, and how many of them were heard in the last two seconds, this one included.
    pub voters: Count,
    /// See there.
    pub voters_heard: Count,
    /// For how long this member of a cluster has known nobody who leads, in ms; 0 for a single server.
    pub leaderless_ms: Count,
    /// Age of the oldest transaction in progress, in ms; 0 if there is none.
    pub oldest_ms: Count,
    /// How far ahead of the clock pointers may be handed out before the log has to say more, in ms.
    pub window_left_ms: Count,
    /// Bytes of memory: of the conflict index and of places for open transactions, as they were set up,
    pub conflict_index_bytes: Count,
    /// see there,
    pub open_transactions_bytes: Count,
    /// and of recorded batches and of commits that wait for the disk, as they are.
    pub batches_bytes: Count,
    /// See there.
    pub waiting_commits_bytes: Count,
    /// What somebody has to look after: [`Alarms`](seriatim_wire::Alarms) as bits.
    pub alarms: Count,
    /// When the server's certificate expires, in s since the Unix epoch; 0 without one. Written by who reads it.
    pub certificate_until_s: Arc<Count>,
    /// When a server of this directory last panicked, in ms since the Unix epoch; 0 if none is known to have.
    pub panicked_ms: Count,
}

impl Counts {
    /// Bytes of memory, by what they are for.
    pub fn memory(&self) -> [(&'static str, u64); 4] {
        [
            ("conflict_index", self.conflict_index_bytes.get()),
            ("open_transactions", self.open_transactions_bytes.get()),
            ("batches", self.batches_bytes.get()),
            ("waiting_commits", self.waiting_commits_bytes.get()),
        ]
    }

    pub(crate) fn refuse(&self, error: &CommitError) {
        self.refused[place(error)].add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_is_in_the_first_bucket_that_does_not_end_below_it() {
        for value in (0..5000).chain([(1 << 25) - 1, 1 << 25, (1 << 25) + 1]) {
            let bucket = bucket_of(value);
            assert!(value <= end_of(bucket), "{value} is above the end of bucket {bucket}");
            assert!(bucket == 0 || value > end_of(bucket - 1), "{value} belongs in an earlier one than {bucket}");
        }
    }

    #[test]
    fn buckets_and_sum_hold_what_was_noted_and_the_last_bucket_has_no_end() {
        let histogram = Histogram::default();
        for value in [0, 1, 3, 100, 1 << 25, u64::MAX >> 1] {
            histogram.note(value);
        }
        let full: Vec<_> = histogram.buckets().filter(|(_, count)| *count > 0).collect();
        assert_eq!(full, [(Some(1), 2), (Some(3), 1), (Some(128), 1), (Some(1 << 25), 1), (None, 1)]);
        assert_eq!(histogram.sum(), 104 + (1 << 25) + (u64::MAX >> 1));
    }
}
