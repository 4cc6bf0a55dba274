//! The first jobs of one queue, which a server keeps in memory and updates from the feed.
//!
//! A scan of the queue's table would pass the deleted rows of all finished jobs that the store has not yet removed, and an
//! open snapshot keeps them all. With the head, a lease reads only its own job, and an empty queue costs no read at all.
//!
//! **Invariant:** each job that exists at the head's position in the feed is an entry, or lies in a *gap*. A new head is one
//! gap, and a full head moves its last jobs into gaps. Only gaps are ever scanned, each once. An entry whose job no longer
//! exists is harmless, because a lease reads the job's row.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use seriatim_core::CommitNumber;

use super::JobKey;
use super::injected_bugs::Hooks;

/// The most untouched entries of jobs without an attempt.
const FRESH_MAX: usize = 4096;
/// Jobs with an attempt have a limit of their own, which is this many times as high. Leased jobs have the highest keys. If they
/// were moved into gaps as readily as others, a later scan would pass all their deleted rows.
const ATTEMPTED_PER_FRESH: usize = 3;
/// With more gaps than this, the two closest become one.
const GAPS_MAX: usize = 32;
/// A job that was offered to a worker is offered again after this time, which is longer than a lease takes to commit.
const OFFER_MS: u64 = 1_000;

#[derive(Clone, Copy)]
struct Entry {
    /// The time from which the job is worth a look. It is later than the key's time while the job is known to be busy.
    ready_ms: u64,
    /// Snapshots from this commit on have the job.
    since: CommitNumber,
    payload_bytes: usize,
    standing: Standing,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Standing {
    Ordinary,
    /// A transaction that leases the job is under way.
    Offered,
    /// The job needs a process that runs no other suspect.
    Suspect,
}

/// What one transaction wants from a head.
#[derive(Clone, Copy)]
pub(super) struct Wanted {
    pub now_ms: u64,
    /// The last commit in the transaction's snapshot.
    pub snapshot: CommitNumber,
    pub jobs: usize,
    /// How many of these jobs may be suspects.
    pub suspects: usize,
    /// No further job is offered after this many bytes of payloads.
    pub bytes: usize,
    /// The number of first jobs to pass over if there are enough, because another server probably leases them.
    pub skipped: usize,
}

pub(super) struct Head {
    entries: BTreeMap<JobKey, Entry>,
    /// The entries by the time at which they are ready. Suspects are apart, so that no lease has to pass over them.
    ordinary: BTreeSet<(u64, JobKey)>,
    suspects: BTreeSet<(u64, JobKey)>,
    /// The *untouched* entries without an attempt, and those with one: any worker can have such a job once its key is due.
    /// Only these count towards the limits. A head that was full of offered, busy or suspect jobs would drop each job that a
    /// scan finds, and scan again without end.
    fresh: BTreeSet<JobKey>,
    attempted: BTreeSet<JobKey>,
    /// Ascending, and disjoint.
    gaps: Vec<RangeInclusive<JobKey>>,
    fresh_max: usize,
    hooks: Hooks,
}

impl Head {
    /// The head of a queue of which nothing is known. `fresh_max` replaces [`FRESH_MAX`] in tests.
    pub fn unknown(fresh_max: Option<usize>, hooks: Hooks) -> Head {
        Head {
            entries: BTreeMap::new(),
            ordinary: BTreeSet::new(),
            suspects: BTreeSet::new(),
            fresh: BTreeSet::new(),
            attempted: BTreeSet::new(),
            gaps: vec![JobKey::MIN..=JobKey::MAX],
            fresh_max: fresh_max.unwrap_or(FRESH_MAX),
            hooks,
        }
    }

    /// The most jobs that one scan of a gap should read. They all fit into the head.
    pub fn page_jobs(&self) -> usize {
        self.fresh_max.div_ceil(4)
    }

    /// Forgets all entries. With `is_empty`, the queue is known to have no job.
    pub fn clear(&mut self, is_empty: bool) {
        *self = Head::unknown(Some(self.fresh_max), self.hooks);
        if is_empty {
            self.gaps.clear();
        }
    }

    /// Notes a job that exists from the commit `since` on.
    pub fn add(&mut self, key: JobKey, payload_bytes: usize, since: CommitNumber) {
        if self.entries.contains_key(&key) {
            return;
        }
        self.insert(key, Entry { ready_ms: key.due_ms, since, payload_bytes, standing: Standing::Ordinary });
        let most = if key.attempts == 0 { self.fresh_max } else { ATTEMPTED_PER_FRESH * self.fresh_max };
        let untouched = self.untouched(key);
        if untouched.len() > most
            && let Some(&surplus) = untouched.last()
        {
            self.remove(surplus);
            if !self.hooks.forgets_surplus() {
                self.open_gap(surplus);
            }
        }
    }

    pub fn remove(&mut self, key: JobKey) {
        let Some(entry) = self.entries.remove(&key) else { return };
        self.lineup(entry.standing).remove(&(entry.ready_ms, key));
        self.untouched(key).remove(&key);
    }

    /// Notes that a snapshot lacks a job. The job stays if it may be newer than the snapshot.
    pub fn note_absent(&mut self, key: JobKey, snapshot: CommitNumber) {
        let is_gone = self.entries.get(&key).is_none_or(|entry| entry.since <= snapshot);
        if is_gone || self.hooks.forgets_newer_job() {
            self.remove(key);
        }
    }

    /// Has a job looked at again from this time on.
    pub fn postpone(&mut self, key: JobKey, ready_ms: u64) {
        self.change(key, ready_ms, Standing::Ordinary);
    }

    pub fn note_suspect(&mut self, key: JobKey, now_ms: u64) {
        self.change(key, now_ms, Standing::Suspect);
    }

    /// Takes back an offer whose transaction has not committed.
    pub fn withdraw(&mut self, key: JobKey) {
        if self.entries.get(&key).is_some_and(|entry| entry.standing == Standing::Offered) {
            self.change(key, key.due_ms, Standing::Ordinary);
        }
    }

    /// Chooses the first jobs that are ready, and keeps them from other transactions of this server for a while.
    pub fn offer(&mut self, wanted: Wanted) -> Vec<JobKey> {
        let is_seen = |key: &JobKey| self.entries[key].since <= wanted.snapshot || self.hooks.forgets_newer_job();
        let suspects = ready(&self.suspects, wanted.now_ms).filter(is_seen).take(wanted.suspects.min(wanted.jobs));
        let mut chosen = Vec::from_iter(suspects);
        let count = wanted.jobs - chosen.len();
        let first = Vec::from_iter(ready(&self.ordinary, wanted.now_ms).filter(is_seen).take(count + wanted.skipped));
        chosen.extend(&first[first.len().saturating_sub(count)..]);
        let mut bytes = 0;
        chosen.retain(|key| {
            let fits = bytes < wanted.bytes;
            bytes += self.entries[key].payload_bytes;
            fits
        });
        for &key in &chosen {
            self.change(key, wanted.now_ms.saturating_add(OFFER_MS), Standing::Offered);
        }
        chosen
    }

    /// The numbers of the ordinary jobs and of the suspects that are ready, each up to `most`. A gap that may have due
    /// jobs counts as one job.
    pub fn count_ready(&self, now_ms: u64, most: usize) -> (usize, usize) {
        let has_due_gap = self.gaps.first().is_some_and(|gap| gap.start().due_ms <= now_ms);
        let ordinary = ready(&self.ordinary, now_ms).take(most).count();
        (ordinary.max(has_due_gap.into()), ready(&self.suspects, now_ms).take(most).count())
    }

    /// The first gap, if it may have some of the first `jobs` jobs that are ready.
    pub fn gap_to_scan(&self, now_ms: u64, jobs: usize) -> Option<RangeInclusive<JobKey>> {
        let gap = self.gaps.first().filter(|gap| gap.start().due_ms <= now_ms)?;
        let jobs = jobs.min(self.page_jobs());
        let before_gap = ready(&self.ordinary, now_ms).filter(|key| key < gap.start()).take(jobs).count();
        (before_gap < jobs).then(|| gap.clone())
    }

    /// Takes the jobs that a scan of the first gap has found. `rest` is the key from which the gap goes on, if the scan has not
    /// reached its end. The head's position must not have changed since [`Head::gap_to_scan`], and must not be after the
    /// scan's snapshot.
    pub fn fill_gap(&mut self, jobs: &[(JobKey, usize)], rest: Option<JobKey>, snapshot: CommitNumber) {
        let gap = self.gaps.remove(0);
        if let Some(rest) = rest.filter(|rest| rest <= gap.end()) {
            self.gaps.insert(0, rest..=*gap.end());
        }
        for &(key, payload_bytes) in jobs {
            self.add(key, payload_bytes, snapshot);
        }
    }

    fn open_gap(&mut self, key: JobKey) {
        let place = self.gaps.partition_point(|gap| *gap.end() < key);
        if self.gaps.get(place).is_some_and(|gap| gap.contains(&key)) {
            return;
        }
        self.gaps.insert(place, key..=key);
        // Gaps within one second become one at once, so that a scan finds a whole page of jobs.
        while let Some((distance_ms, first)) = self.closest_gaps()
            && (distance_ms <= 1_000 || self.gaps.len() > GAPS_MAX)
        {
            let second = self.gaps.remove(first + 1);
            self.gaps[first] = *self.gaps[first].start()..=*second.end();
        }
    }

    /// The shortest time between two gaps, and the index of the first of them.
    fn closest_gaps(&self) -> Option<(u64, usize)> {
        self.gaps.windows(2).map(|pair| pair[1].start().due_ms - pair[0].end().due_ms).zip(0..).min()
    }

    fn change(&mut self, key: JobKey, ready_ms: u64, standing: Standing) {
        let Some(&entry) = self.entries.get(&key) else { return };
        self.lineup(entry.standing).remove(&(entry.ready_ms, key));
        self.insert(key, Entry { ready_ms, standing, ..entry });
    }

    fn insert(&mut self, key: JobKey, entry: Entry) {
        self.entries.insert(key, entry);
        self.lineup(entry.standing).insert((entry.ready_ms, key));
        if entry.standing == Standing::Ordinary && entry.ready_ms == key.due_ms {
            self.untouched(key).insert(key);
        } else {
            self.untouched(key).remove(&key);
        }
    }

    fn untouched(&mut self, key: JobKey) -> &mut BTreeSet<JobKey> {
        if key.attempts == 0 { &mut self.fresh } else { &mut self.attempted }
    }

    fn lineup(&mut self, standing: Standing) -> &mut BTreeSet<(u64, JobKey)> {
        if standing == Standing::Suspect { &mut self.suspects } else { &mut self.ordinary }
    }
}

fn ready(lineup: &BTreeSet<(u64, JobKey)>, now_ms: u64) -> impl Iterator<Item = JobKey> {
    lineup.iter().take_while(move |(ready_ms, _)| *ready_ms <= now_ms).map(|(_, key)| *key)
}

#[cfg(test)]
mod tests {
    use seriatim_wire::tables::jobs::JobId;

    use super::*;

    fn key(due_ms: u64, attempts: u64) -> JobKey {
        JobKey { due_ms, id: JobId { serial: JobId::SERIAL_MIN, index: 0 }, attempts }
    }

    fn empty_head() -> Head {
        let mut head = Head::unknown(Some(4), Hooks::default());
        head.clear(true);
        head
    }

    fn wanted(jobs: usize) -> Wanted {
        Wanted { now_ms: 100, snapshot: CommitNumber(5), jobs, suspects: 0, bytes: 100, skipped: 0 }
    }

    #[test]
    fn full_head_keeps_the_first_jobs_and_the_leased_ones() {
        let mut head = empty_head();
        for job in [key(60_000, 1), key(6, 0), key(5, 0), key(90_000, 0), key(4, 0), key(3, 0), key(2, 0), key(1, 0)] {
            head.add(job, 0, CommitNumber(1));
        }
        assert_eq!(head.gaps, [key(5, 0)..=key(6, 0), key(90_000, 0)..=key(90_000, 0)]);
        assert_eq!(head.gap_to_scan(100, 4), None);
        assert_eq!(head.offer(wanted(9)), [1, 2, 3, 4].map(|due_ms| key(due_ms, 0)));
        assert_eq!(head.gap_to_scan(100, 1), Some(key(5, 0)..=key(6, 0)));
    }

    #[test]
    fn suspects_and_offers_leave_space_for_other_jobs() {
        let mut head = empty_head();
        for due_ms in 1..=16 {
            head.add(key(due_ms, 2), 0, CommitNumber(1));
            head.note_suspect(key(due_ms, 2), 50);
        }
        for due_ms in 20..30 {
            head.add(key(due_ms, 0), 0, CommitNumber(1));
            assert_eq!(head.offer(wanted(9)), [key(due_ms, 0)]);
        }
    }

    /// The feed may put a job back between a transaction's offer and its read.
    #[test]
    fn absent_job_stays_only_if_it_is_newer_than_the_snapshot() {
        let mut head = empty_head();
        for (due_ms, snapshot) in [(1, 4), (2, 5)] {
            head.add(key(due_ms, 0), 0, CommitNumber(5));
            head.note_absent(key(due_ms, 0), CommitNumber(snapshot));
        }
        assert_eq!(head.offer(wanted(9)), [key(1, 0)]);
    }

    #[test]
    fn offer_respects_snapshot_bytes_and_earlier_offers() {
        let mut head = empty_head();
        for (due_ms, payload_bytes, since) in [(1, 0, 6), (2, 500, 5), (3, 0, 5), (101, 0, 5)] {
            head.add(key(due_ms, 0), payload_bytes, CommitNumber(since));
        }
        assert_eq!(head.offer(wanted(9)), [key(2, 0)]);
        assert_eq!(head.offer(wanted(9)), [key(3, 0)]);
        assert_eq!(head.offer(wanted(9)), []);
        head.withdraw(key(2, 0));
        assert_eq!(head.offer(wanted(9)), [key(2, 0)]);
    }
}
