//! The IDs that recorded batches hold until they commit. [`crate::batch`] explains why.

use std::collections::hash_map::Entry;
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustc_hash::FxHashMap;
use smallvec::SmallVec;

use crate::batch::{Batch, Use};
use crate::change_set::{ChangeId, ChangeSet};
use crate::conflict::Verdict;
use crate::pointer::WritePointer;
use crate::sync::{AtomicU64, Ordering};

type Holders = FxHashMap<ChangeId, SmallVec<(WritePointer, Use), 1>>;

/// The IDs held by uncommitted batches.
///
/// A commit checks here while it holds its bucket claims, and a batch adds its IDs here before it claims their buckets.
/// So if the two share a bucket, the second to claim it sees the first, and `count` needs no ordering of its own.
///
/// One mutex covers all IDs, because a batch checks and takes all of its IDs in one step. It is held for one check, or
/// to add or remove one batch; no bucket is claimed under it.
#[derive(Debug, Default)]
pub(crate) struct HeldIds {
    /// Number of held IDs. While it is 0, checks skip the lock.
    count: AtomicU64,
    holders: Mutex<Holders>,
}

impl HeldIds {
    /// Checks a change set against the held IDs.
    #[inline]
    pub fn check(&self, changes: &ChangeSet) -> Result<(), Verdict> {
        self.check_lists(&changes.writes, &changes.marks)
    }

    #[inline]
    pub fn check_lists(&self, writes: &[ChangeId], marks: &[ChangeId]) -> Result<(), Verdict> {
        // Relaxed: see above.
        if self.count.load(Ordering::Relaxed) == 0 { Ok(()) } else { check(&self.holders(), writes, marks) }
    }

    /// One of these IDs that a batch will change. The caller has claimed their buckets once.
    pub fn find_changing(&self, ids: &[ChangeId]) -> Option<ChangeId> {
        let holders = (self.count.load(Ordering::Relaxed) != 0).then(|| self.holders())?;
        ids.iter()
            .copied()
            .find(|id| holders.get(id).is_some_and(|all| all.iter().any(|(_, used)| *used != Use::Reads)))
    }

    /// Holds a batch's IDs, unless they conflict with another batch.
    pub fn hold(&self, tx: WritePointer, batch: &Batch) -> Result<(), Verdict> {
        let mut holders = self.holders();
        check(&holders, &batch.changes.writes, &batch.changes.marks)?;
        // The batch commits later, so its reads must stay valid until then: no other batch may be about to write them.
        check_ids(&holders, &batch.changes.reads, |used| used != Use::Reads)?;
        self.add(&mut holders, tx, batch);
        Ok(())
    }

    /// Holds the IDs of a batch that was recorded before this run.
    pub fn hold_recovered(&self, tx: WritePointer, batch: &Batch) {
        self.add(&mut self.holders(), tx, batch);
    }

    fn add(&self, holders: &mut Holders, tx: WritePointer, batch: &Batch) {
        self.count.fetch_add(batch.changes.len() as u64, Ordering::Relaxed);
        batch.held().for_each(|(id, used)| holders.entry(id).or_default().push((tx, used)));
    }

    /// Releases a batch's IDs.
    pub fn release(&self, tx: WritePointer, batch: &Batch) {
        let mut holders = self.holders();
        for (id, _) in batch.held() {
            let Entry::Occupied(mut held_by) = holders.entry(id) else { continue };
            if held_by.get().iter().all(|(holder, _)| *holder == tx) {
                held_by.remove();
            } else {
                held_by.get_mut().retain(|(holder, _)| *holder != tx);
            }
        }
        self.count.fetch_sub(batch.changes.len() as u64, Ordering::Relaxed);
    }

    pub fn clear(&self) {
        let mut holders = self.holders();
        holders.clear();
        self.count.store(0, Ordering::Relaxed);
    }

    fn holders(&self) -> MutexGuard<'_, Holders> {
        self.holders.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Refuses writes to keys that a batch writes or has read.
#[cold]
fn check(holders: &Holders, writes: &[ChangeId], marks: &[ChangeId]) -> Result<(), Verdict> {
    check_ids(holders, writes, |used| used != Use::Marks)?;
    check_ids(holders, marks, |used| used == Use::Reads)
}

fn check_ids(holders: &Holders, ids: &[ChangeId], conflicts_with: fn(Use) -> bool) -> Result<(), Verdict> {
    let holder =
        |id: &ChangeId| holders.get(id)?.iter().find(|(_, used)| conflicts_with(*used)).map(|(tx, _)| (*id, *tx));
    ids.iter().find_map(holder).map_or(Ok(()), |(id, batch)| Err(Verdict::Held { id, batch }))
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use crate::harness::change_set;

    fn batch(writes: &[u64], reads: &[u64], marks: &[u64]) -> Batch {
        Batch { changes: change_set(writes, reads, marks), ..Batch::default() }
    }

    #[test]
    fn held_ids_refuse_other_writers() {
        let held = HeldIds::default();
        let (first, second) = (batch(&[1], &[2], &[3]), batch(&[4], &[2], &[3]));
        held.hold(WritePointer(10), &first).unwrap();
        held.hold(WritePointer(11), &second).unwrap();
        let refused = |id, batch| Err(Verdict::Held { id: ChangeId(id), batch: WritePointer(batch) });
        assert_eq!(held.check(&batch(&[9, 1], &[], &[]).changes), refused(1, 10));
        assert_eq!(held.check(&batch(&[9], &[], &[2]).changes), refused(2, 10), "a range that it read");
        assert_eq!(
            held.check(&batch(&[9], &[1, 4], &[3]).changes),
            Ok(()),
            "a reader precedes the batch, and marks do not conflict"
        );
        assert_eq!(held.hold(WritePointer(12), &batch(&[2], &[], &[])), refused(2, 10));
        held.release(WritePointer(10), &first);
        assert_eq!(held.check(&batch(&[1], &[], &[]).changes), Ok(()));
        assert_eq!(held.check(&batch(&[2], &[], &[]).changes), refused(2, 11));
        assert_eq!(
            held.hold(WritePointer(12), &batch(&[], &[4], &[])),
            refused(4, 11),
            "its read would be stale at its commit"
        );
        assert_eq!(held.hold(WritePointer(12), &batch(&[], &[3], &[])), refused(3, 11), "the same for a range");
        held.release(WritePointer(11), &second);
        assert_eq!(held.count.load(Ordering::Relaxed), 0);
    }
}
