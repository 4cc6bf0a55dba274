//! The IDs of the one [`LargeCommit`](crate::LargeCommit) in progress, visible to concurrent commits.
//!
//! A large commit checks and stores its IDs in slices, so the conflict index alone cannot order it against the commits in between.
//! Each of those looks here while it holds its buckets:
//!
//! | the large commit has | the other commit |
//! |---|---|
//! | no commit number yet | wins, and notes here that the large one has lost if it stores an ID that the large one checks |
//! | its commit number | is checked against these IDs as if they were in the index already |
//!
//! Both take their commit numbers under the lock, so exactly one row applies. The large commit adds an ID here before it claims
//! that ID's bucket, and leaves after it has claimed the bucket again to store. So a commit that finds the slot free, or the ID
//! missing, either holds the bucket before the large commit checks it or after it has stored there; the index then decides.
//!
//! | field | written by | read by | pair |
//! |---|---|---|---|
//! | `is_taken` | the large commit | holders of claims | Relaxed: ordered by the claims; Acquire/Release between large commits |
//! | `ids` | any commit | any commit | the lock. No bucket is claimed and no memory allocated under it |

use std::sync::PoisonError;

use crate::change_set::{ChangeId, ChangeSet};
use crate::conflict::{Verdict, ids};
use crate::memory::prefetch;
use crate::pointer::{CommitNumber, WritePointer};
use crate::sync::{AtomicBool, Mutex, MutexGuard, Ordering};

/// The lists that an ID is in.
const WRITES: u64 = 1;
const READS: u64 = 2;
const MARKS: u64 = 4;
const LISTS: u64 = WRITES | READS | MARKS;

#[derive(Default)]
pub(crate) struct LargeSlot {
    is_taken: AtomicBool,
    ids: Mutex<LargeIds>,
}

#[derive(Default)]
pub(crate) struct LargeIds {
    /// A hash table with linear probing, at most half full; unlike the standard one it can be prefetched. An entry is 61 bits of an
    /// ID's hash and its lists, 0 if free. Two IDs that share those bits make a false conflict, like two keys that share an ID.
    entries: Vec<u64>,
    seed: u64,
    /// Why the large commit will be refused.
    pub lost: Option<Verdict>,
    pub csn: Option<CommitNumber>,
}

impl LargeSlot {
    /// Takes the slot for a set of `len` IDs. False if it is in use.
    pub fn take(&self, len: usize, seed: u64) -> bool {
        if self.is_taken.swap(true, Ordering::Acquire) {
            return false;
        }
        let entries = vec![0; 2 * len + 1];
        *self.lock() = LargeIds { entries, seed, lost: None, csn: None };
        true
    }

    pub fn release(&self) {
        // Freed outside the lock.
        let ids = std::mem::take(&mut *self.lock());
        self.is_taken.store(false, Ordering::Release);
        drop(ids);
    }

    #[inline]
    pub fn is_taken(&self) -> bool {
        self.is_taken.load(Ordering::Relaxed)
    }

    /// The large commit under way, for a caller that holds its claims.
    #[inline]
    pub fn under_way(&self) -> Option<MutexGuard<'_, LargeIds>> {
        self.is_taken().then(|| self.lock()).filter(|ids| !ids.entries.is_empty())
    }

    #[cold]
    pub fn lock(&self) -> MutexGuard<'_, LargeIds> {
        self.ids.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LargeIds {
    pub fn add(&mut self, slice: &ChangeSet) {
        ids(slice).for_each(|id| prefetch(&self.entries[self.home(self.hash(id))]));
        for (ids, list) in [(&slice.writes, WRITES), (&slice.reads, READS), (&slice.marks, MARKS)] {
            for id in ids {
                let hash = self.hash(*id);
                let place = self.place(hash);
                self.entries[place] |= hash | list;
            }
        }
    }

    /// Checks another change set against the large commit.
    #[cold]
    pub fn check(&self, snapshot: CommitNumber, changes: &ChangeSet) -> Result<(), Verdict> {
        let Some(csn) = self.csn.filter(|csn| *csn > snapshot) else { return Ok(()) };
        let common = self.find(changes.writes.iter().chain(&changes.reads), WRITES | MARKS);
        common.map_or(Ok(()), |id| Err(Verdict::Conflict { id, csn }))
    }

    /// Another transaction has committed.
    #[cold]
    pub fn note_commit(&mut self, csn: CommitNumber, changes: &ChangeSet) {
        if self.is_undecided() {
            let common = self.find(changes.writes.iter().chain(&changes.marks), WRITES | READS);
            self.lost = common.map(|id| Verdict::Conflict { id, csn });
        }
    }

    /// A batch was recorded, and holds its IDs by the rules of [`crate::batch`].
    #[cold]
    pub fn note_batch(&mut self, batch: WritePointer, changes: &ChangeSet) {
        if self.is_undecided() {
            let common = self.find(&changes.writes, WRITES).or_else(|| self.find(&changes.reads, WRITES | MARKS));
            self.lost = common.map(|id| Verdict::Held { id, batch });
        }
    }

    /// One of these IDs that the large commit may yet change, having been checked for it.
    pub fn find_changing(&self, ids: &[ChangeId]) -> Option<ChangeId> {
        self.is_undecided().then(|| self.find(ids, WRITES | MARKS))?
    }

    fn is_undecided(&self) -> bool {
        self.csn.is_none() && self.lost.is_none()
    }

    fn find<'i>(&self, ids: impl IntoIterator<Item = &'i ChangeId>, lists: u64) -> Option<ChangeId> {
        ids.into_iter().copied().find(|id| self.entries[self.place(self.hash(*id))] & lists != 0)
    }

    fn hash(&self, id: ChangeId) -> u64 {
        xxhash_rust::xxh3::xxh3_64_with_seed(&id.0.to_le_bytes(), self.seed) & !LISTS
    }

    fn home(&self, hash: u64) -> usize {
        ((u128::from(hash) * self.entries.len() as u128) >> 64) as usize
    }

    /// The entry with this hash, or the free one where it belongs.
    fn place(&self, hash: u64) -> usize {
        let mut place = self.home(hash);
        while self.entries[place] != 0 && self.entries[place] & !LISTS != hash {
            place = if place + 1 == self.entries.len() { 0 } else { place + 1 };
        }
        place
    }
}
