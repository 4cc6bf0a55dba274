//! The conflict index: a fixed-size map from change ID to the last commit that wrote it.
//!
//! A bucket is one cache line with four IDs. A commit claims (locks) the buckets of all its IDs, checks every ID, takes
//! its commit number, stores its writes, and releases the buckets. Nothing is written until every check has passed, so
//! a refusal has nothing to undo. A claim covers the whole bucket, so two commits that insert the same new ID into a
//! full bucket see each other.
//!
//! ```text
//!  word   0: [ mark: commit number, 63 bits | claimed, 1 bit ]
//!         1: base: commit number
//!       2-3: four distances of 32 bits; the commit number of ID i is base + distance i; 0 = no ID
//!       4-7: four change IDs, whole
//! ```
//!
//! **Eviction.** In a full bucket, a new ID replaces the entry with the smallest commit number, and the bucket's mark
//! (its low-water mark) rises to that number. Any absent ID was therefore last written at or before the mark. It cannot
//! conflict with a snapshot at or after the mark; a transaction with an older snapshot is refused as too old. A refusal
//! may be a false positive, but a conflict is never missed.
//!
//! **Locking.** Claims are fine-grained spin locks, so the index is not lock-free. A claim lasts for one commit or
//! one bulk, and nothing under it allocates or panics. It waits for a mutex only while a large commit or an atomic batch
//! is under way. A small set is claimed unsorted and released at once if a bucket is taken: without waiting there is no
//! deadlock. A thread that must wait claims in address order, which also prevents deadlock. It spins about a hundred
//! times, then releases its claims, yields and starts again.
//!
//! **Branch-free search.** An ID's slot in its bucket is effectively random. A branch on it would be mispredicted half
//! the time, at the cost of a dozen loads, so slots are compared in registers instead.
//!
//! | field | written by | read by | ordering |
//! |---|---|---|---|
//! | word 0 | claiming threads | the same | Acquire to claim, Release to release |
//! | words 1-7 | the claim's holder | the same | Relaxed: covered by the claim |
//! | `floor` | constant once the index is shared | holders | none needed |

mod bulk;

pub(crate) use bulk::BulkClaims;

use std::convert::Infallible;

use crate::change_set::{ChangeId, ChangeSet};
use crate::commit_list::CommitList;
use crate::memory::{LARGE_PAGE_BYTES, Pages, ZeroedArray, prefetch};
use crate::pointer::{CommitNumber, WritePointer};
use crate::sync::{AtomicU64, Ordering, SPINS, select_unpredictable, spin_loop, yield_now};

const SLOTS: usize = 4;
const WORDS: usize = 8;
const BASE: usize = 1;
const DISTANCES: usize = 2;
const IDS: usize = 4;

type Bucket = [AtomicU64; WORDS];

pub(crate) struct ConflictIndex {
    buckets: ZeroedArray<Bucket>,
    /// Writes at or before this commit may be missing from the index.
    floor: CommitNumber,
}

/// Maximum number of IDs that are claimed without sorting.
pub(crate) const AT_ONCE_MAX: usize = 64;

/// Prefetch distance within a large set, in IDs. A small set is prefetched whole beforehand.
const AHEAD: usize = 16;

/// Working memory for commits. Each deciding thread should keep and reuse one.
#[derive(Debug, Default)]
pub struct Scratch {
    /// Buckets of the change set, each once.
    buckets: Vec<u32>,
    claims: Vec<bulk::Claim>,
    /// A list for [`Sequencer::commit_bulk`](crate::Sequencer::commit_bulk), which a caller may take and put back.
    pub commits: CommitList,
}

impl Scratch {
    /// Empty working memory; it grows to the largest change set it meets.
    pub fn new() -> Scratch {
        Scratch::default()
    }
}

/// Why a change set cannot be committed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// This ID was written by a commit after the snapshot.
    Conflict { id: ChangeId, csn: CommitNumber },
    /// The snapshot is older than the index's low-water mark.
    TooOld { mark: CommitNumber },
    /// A batch that is being applied holds this ID.
    Held { id: ChangeId, batch: WritePointer },
    /// This ID is reserved for another transaction, which may not have begun yet.
    Reserved { id: ChangeId, holder: Option<WritePointer> },
}

/// The claimed buckets of one change set; dropping it releases them.
pub(crate) struct Claims<'i> {
    index: &'i ConflictIndex,
    buckets: &'i [u32],
}

impl ConflictIndex {
    /// An index of at most this many bytes that knows nothing about commits up to `floor`.
    pub(crate) fn new(bytes: usize, pages: Pages, floor: CommitNumber) -> ConflictIndex {
        let buckets = (bytes / size_of::<[u64; WORDS]>()).max(1);
        let buckets = 1 << buckets.ilog2();
        assert!(buckets <= 1 << 32, "buckets are numbered with 32 bits");
        ConflictIndex { buckets: ZeroedArray::new(buckets, pages), floor }
    }

    /// Raises the floor: writes at or before it may be missing.
    pub(crate) fn raise_floor(&mut self, floor: CommitNumber) {
        self.floor = self.floor.max(floor);
    }

    /// Removes all entries and sets the floor. Keeps the memory.
    pub(crate) fn clear(&mut self, floor: CommitNumber) {
        for word in self.buckets.iter().flatten() {
            // Relaxed: the caller has exclusive access.
            word.store(0, Ordering::Relaxed);
        }
        self.floor = floor;
    }

    /// Forgets commits after `last`, whose numbers will be used again. Reads the whole index.
    pub(crate) fn rewind(&mut self, last: CommitNumber) {
        self.buckets.iter().for_each(|bucket| Cells(bucket).rewind(last));
    }

    /// Prefetches the buckets of these IDs.
    pub(crate) fn prefetch(&self, ids: impl Iterator<Item = ChangeId>) {
        ids.for_each(|id| prefetch(&self.buckets[self.place(id) as usize]));
    }

    /// Writes to every large page once.
    pub(crate) fn touch(&self) {
        for bucket in (0..self.buckets.len()).step_by(LARGE_PAGE_BYTES / size_of::<Bucket>()) {
            // If another thread holds the bucket, its page is mapped already.
            if self.try_claim(bucket as u32) {
                self.release(&[bucket as u32]);
            }
        }
    }

    /// Claims the buckets of all IDs of a change set, waiting where others hold one.
    pub(crate) fn claim<'i>(&'i self, changes: &ChangeSet, scratch: &'i mut Scratch) -> Claims<'i> {
        let buckets = &mut scratch.buckets;
        if changes.len() > AT_ONCE_MAX || !self.claim_at_once(changes, buckets) {
            self.claim_in_order(changes, buckets);
        }
        Claims { index: self, buckets }
    }

    /// Claims all buckets without waiting, or none if another thread holds one.
    fn claim_at_once(&self, changes: &ChangeSet, buckets: &mut Vec<u32>) -> bool {
        buckets.clear();
        // Nothing is allocated under a claim.
        buckets.reserve(changes.len());
        let is_mine = ids(changes).all(|id| {
            let bucket = self.place(id);
            if self.try_claim(bucket) {
                buckets.push(bucket);
                return true;
            }
            buckets.contains(&bucket)
        });
        if !is_mine {
            self.release(buckets);
        }
        is_mine
    }

    #[cold]
    fn claim_in_order(&self, changes: &ChangeSet, buckets: &mut Vec<u32>) {
        buckets.clear();
        buckets.extend(ids(changes).map(|id| self.place(id)));
        buckets.sort_unstable();
        buckets.dedup();
        while let Err(held) = self.claim_all(buckets) {
            // The holder of the next bucket may be descheduled. Release all claims, so that other threads do not queue
            // behind this one.
            self.release(&buckets[..held]);
            yield_now();
        }
    }

    /// Stores the IDs of a replayed commit. Commits arrive in order, before the sequencer starts.
    pub(crate) fn remember(&mut self, csn: CommitNumber, ids: impl Iterator<Item = ChangeId>) {
        for id in ids {
            Cells(&self.buckets[self.place(id) as usize]).store(id, csn);
        }
    }

    /// As [`ConflictIndex::remember`], for a commit after which later ones were stored.
    pub(crate) fn remember_late(&mut self, csn: CommitNumber, ids: impl Iterator<Item = ChangeId> + Clone) {
        let mut ahead = ids.clone().skip(AHEAD);
        for id in ids {
            self.prefetch(ahead.next().into_iter());
            self.cells(id).store_late(id, csn);
        }
    }

    /// The number of the ID's bucket. IDs are hashes, so any bits of theirs will do.
    #[inline]
    fn place(&self, id: ChangeId) -> u32 {
        id.0 as u32 & (self.buckets.len() - 1) as u32
    }

    #[inline]
    fn cells(&self, id: ChangeId) -> Cells<'_> {
        Cells(&self.buckets[self.place(id) as usize])
    }

    /// Claims buckets in order. If one stays locked, returns the number claimed before it.
    fn claim_all(&self, buckets: &[u32]) -> Result<(), usize> {
        for (held, bucket) in buckets.iter().enumerate() {
            let mut spins = 0;
            while !self.try_claim(*bucket) {
                if spins == SPINS {
                    return Err(held);
                }
                spins += 1;
                spin_loop();
            }
        }
        Ok(())
    }

    /// Claims a bucket if it is free.
    #[inline]
    fn try_claim(&self, bucket: u32) -> bool {
        Cells(&self.buckets[bucket as usize]).try_claim().is_some()
    }

    fn release(&self, buckets: &[u32]) {
        for bucket in buckets {
            let head = &self.buckets[*bucket as usize][0];
            // Release: the next holder sees our stores. Only the holder writes the word of a claimed bucket, so a plain
            // load and store suffice.
            head.store(head.load(Ordering::Relaxed) & !1, Ordering::Release);
        }
    }
}

impl Claims<'_> {
    /// Whether a transaction with this snapshot may commit the change set that was claimed.
    #[inline]
    pub(crate) fn check(&self, snapshot: CommitNumber, changes: &ChangeSet) -> Result<(), Verdict> {
        self.each_of([&changes.writes, &changes.reads], |id, cells| {
            let written = cells.find(id);
            let mark = cells.mark().max(self.index.floor);
            // The floor may have risen after the ID was stored, and a commit that is missing may have written it again.
            if written.unwrap_or(mark).max(self.index.floor) <= snapshot {
                return Ok(());
            }
            Err(written
                .filter(|csn| *csn > snapshot)
                .map_or(Verdict::TooOld { mark }, |csn| Verdict::Conflict { id, csn }))
        })
    }

    /// Stores what the commit wrote. Its number was taken under these claims, so it is greater than any in the buckets.
    pub(crate) fn store(&self, csn: CommitNumber, changes: &ChangeSet) {
        let Ok(()) = self.each_of([&changes.writes, &changes.marks], |id, cells| {
            cells.store(id, csn);
            Ok::<(), Infallible>(())
        });
    }

    /// As [`Claims::store`], for a number that was taken before these claims.
    pub(crate) fn store_late(&self, csn: CommitNumber, changes: &ChangeSet) {
        changes.writes.iter().chain(&changes.marks).for_each(|id| self.index.cells(*id).store_late(*id, csn));
    }

    /// Visits the IDs of two lists with their buckets, until the first error.
    #[inline]
    fn each_of<E>(
        &self,
        lists: [&[ChangeId]; 2],
        mut visit: impl FnMut(ChangeId, Cells<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        for list in lists {
            for (at, id) in list.iter().enumerate() {
                if let Some(later) = list.get(at + AHEAD) {
                    self.index.prefetch([*later].into_iter());
                }
                visit(*id, self.index.cells(*id))?;
            }
        }
        Ok(())
    }
}

impl Drop for Claims<'_> {
    fn drop(&mut self) {
        self.index.release(self.buckets);
    }
}

pub(crate) fn ids(changes: &ChangeSet) -> impl Iterator<Item = ChangeId> + '_ {
    changes.writes.iter().chain(&changes.reads).chain(&changes.marks).copied()
}

/// Access to a claimed bucket.
struct Cells<'b>(&'b Bucket);

/// What a bucket knows of an ID.
struct Probe {
    /// The slot that has the ID, or else the one with the oldest entry, which is a free slot if there is any.
    slot: usize,
    is_there: bool,
    /// The commit of the entry in that slot; 0 if it is free.
    csn: u64,
}

impl Cells<'_> {
    /// Claims the bucket if it is free, and returns its mark.
    #[inline]
    fn try_claim(&self) -> Option<u64> {
        let head = &self.0[0];
        let mark = Some(head.load(Ordering::Relaxed)).filter(|mark| mark & 1 == 0)?;
        // Acquire: sees the previous holder's stores.
        head.compare_exchange(mark, mark | 1, Ordering::Acquire, Ordering::Relaxed).ok().map(|_| mark >> 1)
    }

    #[inline(always)]
    fn probe(&self, id: ChangeId) -> Probe {
        let distances = self.distances();
        // A weight has the slot in its low bits, and above them the distance, negated if the slot has the ID.
        let weight = |slot: usize| {
            let distance = i64::from(distances[slot]);
            select_unpredictable(self.holds(slot, id), -distance, distance) << 2 | slot as i64
        };
        let lightest = weight(0).min(weight(1)).min(weight(2).min(weight(3)));
        let distance = (lightest >> 2).unsigned_abs();
        let csn = select_unpredictable(distance == 0, 0, self.word(BASE) + distance);
        Probe { slot: lightest as usize % SLOTS, is_there: lightest < 0, csn }
    }

    #[inline]
    fn word(&self, index: usize) -> u64 {
        // Relaxed, here and below: covered by the claim.
        self.0[index].load(Ordering::Relaxed)
    }

    #[inline]
    fn set_word(&self, index: usize, value: u64) {
        self.0[index].store(value, Ordering::Relaxed);
    }

    /// The low-water mark: any absent ID was last written at or before this commit.
    fn mark(&self) -> CommitNumber {
        CommitNumber(self.word(0) >> 1)
    }

    #[inline]
    fn raise_mark(&self, csn: CommitNumber) {
        let word = self.word(0);
        self.set_word(0, word.max(csn.0 << 1 | word & 1));
    }

    /// Forgets commits after `last`. Their IDs may have replaced any earlier entry, so the mark becomes `last`.
    fn rewind(&self, last: CommitNumber) {
        let (base, distances) = (self.word(BASE), self.distances());
        let kept = distances.map(|distance| if base + u64::from(distance) > last.0 { 0 } else { distance });
        if kept != distances || self.mark() > last {
            self.set_word(0, last.0 << 1);
            self.set_word(BASE, base.min(last.0));
            self.set_distances(kept);
        }
    }

    #[inline]
    fn distances(&self) -> [u32; SLOTS] {
        let (low, high) = (self.word(DISTANCES), self.word(DISTANCES + 1));
        [low as u32, (low >> 32) as u32, high as u32, (high >> 32) as u32]
    }

    #[inline]
    fn set_distance(&self, slot: usize, distance: u32) {
        let (word, shift) = (DISTANCES + slot / 2, 32 * (slot % 2));
        self.set_word(word, self.word(word) & !(u64::from(u32::MAX) << shift) | u64::from(distance) << shift);
    }

    fn set_distances(&self, distances: [u32; SLOTS]) {
        let [a, b, c, d] = distances.map(u64::from);
        self.set_word(DISTANCES, b << 32 | a);
        self.set_word(DISTANCES + 1, d << 32 | c);
    }

    /// The commit that wrote this ID last, if the bucket holds it.
    #[inline]
    fn find(&self, id: ChangeId) -> Option<CommitNumber> {
        let distances = self.distances();
        // At most one slot has both this ID and a nonzero distance.
        let distance = (0..SLOTS).fold(0, |found, slot| found | if self.holds(slot, id) { distances[slot] } else { 0 });
        (distance != 0).then(|| CommitNumber(self.word(BASE) + u64::from(distance)))
    }

    /// Stores an ID under a commit number that is not smaller than any in the bucket.
    #[inline]
    fn store(&self, id: ChangeId, csn: CommitNumber) {
        if csn.0 - self.word(BASE) > u64::from(u32::MAX) {
            self.move_base(csn);
        }
        let probe = self.probe(id);
        let evicted = CommitNumber(select_unpredictable(probe.is_there, 0, probe.csn));
        self.raise_mark(evicted);
        // If all entries belong to this commit, the mark, now at its number, covers its remaining IDs.
        if evicted != csn {
            self.set_word(IDS + probe.slot, id.0);
            self.set_distance(probe.slot, (csn.0 - self.word(BASE)) as u32);
        }
    }

    /// Stores an ID under a commit number that may be smaller than others in the bucket.
    fn store_late(&self, id: ChangeId, csn: CommitNumber) {
        // If the ID is absent and the mark is this high, a later write of it may have been evicted; an entry would hide that.
        if self.find(id).unwrap_or(self.mark()) >= csn {
            return;
        }
        let oldest = self.word(BASE) + u64::from(self.distances().into_iter().fold(u32::MAX, u32::min));
        if csn.0 <= oldest { self.raise_mark(csn) } else { self.store(id, csn) }
    }

    #[inline]
    fn holds(&self, slot: usize, id: ChangeId) -> bool {
        self.word(IDS + slot) == id.0
    }

    /// Raises the base to the oldest entry within a 32-bit distance of `csn`, and evicts older entries.
    #[cold]
    fn move_base(&self, csn: CommitNumber) {
        let (old_base, distances) = (self.word(BASE), self.distances());
        let written = distances.map(|distance| if distance == 0 { 0 } else { old_base + u64::from(distance) });
        let is_near = |written: &u64| csn.0 - written < u64::from(u32::MAX);
        let base = written.iter().copied().filter(is_near).min().unwrap_or(csn.0) - 1;
        written.iter().filter(|written| !is_near(written)).for_each(|written| self.raise_mark(CommitNumber(*written)));
        self.set_word(BASE, base);
        self.set_distances(written.map(|written| written.saturating_sub(base) as u32));
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use crate::harness::writes;
    use std::collections::HashMap;

    fn check(index: &ConflictIndex, snapshot: u64, ids: &[u64]) -> Result<(), Verdict> {
        let changes = writes(ids);
        index.claim(&changes, &mut Scratch::new()).check(CommitNumber(snapshot), &changes)
    }

    fn store(index: &ConflictIndex, csn: u64, ids: &[u64]) {
        let changes = writes(ids);
        index.claim(&changes, &mut Scratch::new()).store(CommitNumber(csn), &changes);
    }

    fn conflict(id: u64, csn: u64) -> Result<(), Verdict> {
        Err(Verdict::Conflict { id: ChangeId(id), csn: CommitNumber(csn) })
    }

    fn too_old(mark: u64) -> Result<(), Verdict> {
        Err(Verdict::TooOld { mark: CommitNumber(mark) })
    }

    #[test]
    fn full_bucket_evicts_oldest_and_refuses_older_snapshots() {
        let index = ConflictIndex::new(64, Pages::Small, CommitNumber(0));
        (1..=4).for_each(|n| store(&index, n, &[100 + n]));
        assert_eq!(check(&index, 0, &[200]), Ok(()), "nothing was forgotten yet");
        store(&index, 5, &[105]);
        assert_eq!(check(&index, 0, &[101]), too_old(1));
        assert_eq!(check(&index, 1, &[101]), Ok(()), "whatever was forgotten is in this snapshot");
        assert_eq!(check(&index, 0, &[102]), conflict(102, 2), "a present ID is checked exactly");
        store(&index, 6, &[103]);
        assert_eq!(check(&index, 5, &[103]), conflict(103, 6), "an id that is there keeps its place");
        store(&index, 7, &[107]);
        assert_eq!(check(&index, 1, &[102]), too_old(2));
    }

    #[test]
    fn commit_overflowing_a_bucket_raises_the_mark() {
        let index = ConflictIndex::new(64, Pages::Small, CommitNumber(0));
        store(&index, 9, &[1, 2, 3, 4, 5, 6]);
        assert_eq!(check(&index, 8, &[1]), conflict(1, 9));
        assert_eq!(check(&index, 8, &[6]), too_old(9));
        assert_eq!(check(&index, 9, &[6]), Ok(()));
    }

    #[test]
    fn snapshot_below_the_floor_is_too_old() {
        let mut index = ConflictIndex::new(1 << 12, Pages::Small, CommitNumber(50));
        index.remember(CommitNumber(51), [ChangeId(7)].into_iter());
        assert_eq!(check(&index, 49, &[8]), too_old(50));
        assert_eq!(check(&index, 50, &[8]), Ok(()));
        assert_eq!(check(&index, 50, &[7]), conflict(7, 51));
    }

    #[test]
    fn entry_below_a_raised_floor_proves_nothing() {
        let mut index = ConflictIndex::new(64, Pages::Small, CommitNumber(0));
        store(&index, 5, &[7]);
        index.raise_floor(CommitNumber(100));
        assert_eq!(check(&index, 50, &[7]), too_old(100), "commit 70 may have written it");
        assert_eq!(check(&index, 4, &[7]), conflict(7, 5));
        assert_eq!(check(&index, 100, &[7]), Ok(()));
    }

    #[test]
    fn rewind_forgets_only_buckets_of_later_commits() {
        let mut index = ConflictIndex::new(128, Pages::Small, CommitNumber(0));
        store(&index, 3, &[1, 2, 4]);
        store(&index, 6, &[2]);
        index.rewind(CommitNumber(5));
        assert_eq!(check(&index, 0, &[3]), Ok(()));
        assert_eq!([1, 4].map(|id| check(&index, 2, &[id])), [conflict(1, 3), conflict(4, 3)]);
        assert_eq!(check(&index, 2, &[2]), too_old(5), "commit 3 wrote it, and that entry was replaced");
        assert_eq!(check(&index, 5, &[2]), Ok(()));
    }

    #[test]
    fn late_store_never_hides_a_later_write() {
        for seed in 0..2_000 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut index = ConflictIndex::new(64, Pages::Small, CommitNumber(0));
            let (mut last, stride) = ([0; 7], if rng.bool() { 1 } else { 1 << 30 });
            for _ in 0..12 {
                let (id, csn) = (rng.usize(..7), rng.u64(1..12) * stride);
                index.remember_late(CommitNumber(csn), [ChangeId(id as u64)].into_iter());
                last[id] = csn.max(last[id]);
                for (id, csn) in (0..).zip(last).filter(|(_, csn)| *csn > 0) {
                    let verdict = check(&index, csn - 1, &[id]);
                    assert!(
                        verdict == conflict(id, csn) || matches!(verdict, Err(Verdict::TooOld { .. })),
                        "seed {seed}"
                    );
                    assert_eq!(check(&index, last.into_iter().max().unwrap(), &[id]), Ok(()), "seed {seed}");
                }
            }
        }
    }

    #[test]
    fn distance_over_32_bits_moves_the_base_and_evicts() {
        const FAR: u64 = u32::MAX as u64;
        let index = ConflictIndex::new(64, Pages::Small, CommitNumber(0));
        store(&index, 10, &[1]);
        store(&index, 1_000, &[2]);
        store(&index, 9 + FAR, &[3]);
        assert_eq!(check(&index, 9, &[1]), conflict(1, 10), "exactly 32 bits away");
        assert_eq!(check(&index, 999, &[2]), conflict(2, 1_000));
        store(&index, 10 + FAR, &[4]);
        assert_eq!(check(&index, 9, &[1]), too_old(10));
        assert_eq!(check(&index, 999, &[2]), conflict(2, 1_000), "the base moved, the number did not");
        assert_eq!(check(&index, 8 + FAR, &[3]), conflict(3, 9 + FAR));
        store(&index, 10 * FAR, &[5]);
        assert_eq!(check(&index, 9 + FAR, &[4]), too_old(10 + FAR));
        assert_eq!(check(&index, 10 * FAR - 1, &[5]), conflict(5, 10 * FAR));
        assert_eq!(check(&index, 10 + FAR, &[4]), Ok(()));
    }

    #[test]
    fn random_commits_never_miss_a_conflict() {
        for seed in 1..=20u64 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut random = |below: u64| rng.u64(..below);
            let index = ConflictIndex::new(64 << (seed % 4), Pages::Small, CommitNumber(0));
            let ids_max = 4 + 6 * (seed % 5);
            let mut last: HashMap<u64, u64> = HashMap::new();
            let mut csn = 0;
            for step in 0..4_000 {
                csn += if random(500) == 0 { u64::from(u32::MAX) - random(1_000) } else { 1 };
                let ids: Vec<u64> = (0..random(7)).map(|_| random(ids_max)).collect();
                let snapshot = csn.saturating_sub(1 + random(2 + 8 * (seed % 3)));
                let first =
                    ids.iter().find_map(|id| last.get(id).filter(|csn| **csn > snapshot).map(|csn| (*id, *csn)));
                match check(&index, snapshot, &ids) {
                    Ok(()) => assert_eq!(first, None, "seed {seed} step {step}: a lost update"),
                    Err(Verdict::Conflict { id, csn }) => {
                        assert_eq!(last.get(&id.0), Some(&csn.0), "seed {seed} step {step}");
                        assert!(csn.0 > snapshot, "seed {seed} step {step}");
                    }
                    Err(Verdict::TooOld { mark }) => {
                        assert!(snapshot < mark.0 && mark.0 < csn, "seed {seed} step {step}");
                    }
                    Err(Verdict::Held { .. } | Verdict::Reserved { .. }) => {
                        unreachable!("the index knows only commits")
                    }
                }
                if step % 3 != 0 {
                    store(&index, csn, &ids);
                    last.extend(ids.iter().map(|id| (*id, csn)));
                }
            }
            let clean = index.buckets.iter().all(|bucket| bucket[0].load(Ordering::Relaxed) & 1 == 0);
            assert!(clean, "seed {seed}: every claim was released");
        }
    }
}
