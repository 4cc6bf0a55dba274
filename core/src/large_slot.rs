//! The ids of the one [`LargeCommit`](crate::LargeCommit) under way, where other commits can see them.
//!
//! A large commit checks and stores its ids in slices, so the conflict index alone cannot order it against the commits in between.
//! Each of those looks here while it holds its buckets:
//!
//! | the large commit has | the other commit |
//! |---|---|
//! | no commit number yet | wins, and notes here that the large one has lost if it stores an id that the large one checks |
//! | its commit number | is checked against these ids as if they were in the index already |
//!
//! Both take their commit numbers under the lock, so exactly one row applies. The large commit adds an id here before it claims
//! that id's bucket, and leaves after it has claimed the bucket again to store. So a commit that finds the slot free, or the id
//! missing, either holds the bucket before the large commit checks it or after it has stored there; the index then decides.
//!
//! | field | written by | read by | pair |
//! |---|---|---|---|
//! | `is_taken` | the large commit | holders of claims | Relaxed: ordered by the claims; Acquire/Release between large commits |
//! | `ids` | any commit | any commit | the lock. No bucket is claimed and no memory allocated under it |

use std::sync::PoisonError;

use rustc_hash::FxHashMap;

use crate::change_set::{ChangeId, ChangeSet};
use crate::conflict::Verdict;
use crate::pointer::{CommitNumber, WritePointer};
use crate::sync::{AtomicBool, Mutex, MutexGuard, Ordering};

const WRITES: u8 = 1;
const READS: u8 = 2;
const MARKS: u8 = 4;

#[derive(Default)]
pub(crate) struct LargeSlot {
    is_taken: AtomicBool,
    ids: Mutex<LargeIds>,
}

#[derive(Default)]
pub(crate) struct LargeIds {
    /// The lists that each id is in. With bytes for a key an entry takes 9 bytes instead of 16.
    lists: FxHashMap<[u8; 8], u8>,
    /// Why the large commit will be refused.
    pub lost: Option<Verdict>,
    pub csn: Option<CommitNumber>,
}

impl LargeSlot {
    /// Takes the slot for a set of `len` ids. False if it is in use.
    pub fn take(&self, len: usize) -> bool {
        if self.is_taken.swap(true, Ordering::Acquire) {
            return false;
        }
        let lists = FxHashMap::with_capacity_and_hasher(len, Default::default());
        self.lock().lists = lists;
        true
    }

    pub fn release(&self) {
        // Freed outside the lock.
        let ids = std::mem::take(&mut *self.lock());
        self.is_taken.store(false, Ordering::Release);
        drop(ids);
    }

    /// The large commit under way, for a caller that holds its claims.
    #[inline]
    pub fn under_way(&self) -> Option<MutexGuard<'_, LargeIds>> {
        self.is_taken.load(Ordering::Relaxed).then(|| self.lock())
    }

    #[cold]
    pub fn lock(&self) -> MutexGuard<'_, LargeIds> {
        self.ids.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LargeIds {
    pub fn add(&mut self, slice: &ChangeSet) {
        for (ids, list) in [(&slice.writes, WRITES), (&slice.reads, READS), (&slice.marks, MARKS)] {
            ids.iter().for_each(|id| *self.lists.entry(id.0.to_le_bytes()).or_default() |= list);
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

    /// A batch was recorded, and holds its ids by the rules of [`crate::batch`].
    #[cold]
    pub fn note_batch(&mut self, batch: WritePointer, changes: &ChangeSet) {
        if self.is_undecided() {
            let common = self.find(&changes.writes, WRITES).or_else(|| self.find(&changes.reads, WRITES | MARKS));
            self.lost = common.map(|id| Verdict::Held { id, batch });
        }
    }

    fn is_undecided(&self) -> bool {
        self.csn.is_none() && self.lost.is_none()
    }

    fn find<'i>(&self, ids: impl IntoIterator<Item = &'i ChangeId>, lists: u8) -> Option<ChangeId> {
        ids.into_iter().copied().find(|id| self.lists.get(&id.0.to_le_bytes()).is_some_and(|found| found & lists != 0))
    }
}
