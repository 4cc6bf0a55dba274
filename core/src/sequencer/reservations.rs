//! Change IDs that are reserved for one transaction, so that it commits beside quicker writers.
//!
//! A reservation only refuses commits that would have passed, so no fault here can break isolation, and nothing is logged.
//!
//! ```text
//!  reserve ──▶ first for all its IDs ──▶ in force ──▶ earlier batches and commits published ──▶ its transaction begins ──▶ drop
//! ```
//! Each ID has a list: the reservation in force, then those that wait, the oldest first. The lists agree on that order, so there
//! is no deadlock, and the oldest waits only for those in force.
//!
//! A commit checks here while it holds its bucket claims. A reservation comes into force, then claims its buckets once, and then
//! reads the last commit number. So a commit either sees it, or has a number that its transaction's snapshot waits for. A batch
//! and a [sliced commit](super::LargeCommit) take their numbers later, but show their IDs from before that check until then. So the
//! reservation waits for those before it reads the last number. Only a blind batch, which is not checked, can still win.

use std::collections::hash_map::Entry;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustc_hash::FxHashMap;
use smallvec::SmallVec;

use super::Sequencer;
use crate::change_set::{ChangeId, ChangeSet};
use crate::conflict::{Scratch, Verdict};
use crate::pointer::{CommitNumber, WritePointer};
use crate::sync::{AtomicU64, Ordering};
use crate::transaction::Status;

#[derive(Default)]
pub(super) struct Reservations {
    /// The [`bit`]s of all IDs since there last was none. Other IDs skip the lock. Relaxed: the bucket claims order it.
    filter: AtomicU64,
    /// No bucket is claimed under it.
    lists: Mutex<Lists>,
}

#[derive(Default)]
struct Lists {
    by_id: FxHashMap<ChangeId, SmallVec<[Rank; 2]>>,
    /// Each with its transaction, once that has begun.
    in_force: FxHashMap<Rank, Option<WritePointer>>,
    last_number: u64,
}

/// The time since which a reservation's work has waited, and a unique number.
type Rank = (i64, u64);

/// A reservation of change IDs. Dropping it releases them.
#[doc(hidden)]
pub struct Reservation {
    sequencer: Arc<Sequencer>,
    rank: Rank,
    /// As reads.
    ids: ChangeSet,
    is_in_force: bool,
    /// The last commit that may have changed an ID; known once the reservation is in force, and nothing that passed earlier will.
    last_commit: Option<CommitNumber>,
}

fn bit(id: &ChangeId) -> u64 {
    1 << (id.0 % 64)
}

impl Reservations {
    fn lock(&self) -> MutexGuard<'_, Lists> {
        self.lists.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Lists {
    fn in_force_for(&self, id: &ChangeId) -> Option<Option<WritePointer>> {
        self.in_force.get(&self.by_id.get(id)?[0]).copied()
    }
}

impl Sequencer {
    /// Asks for these IDs, for work that has waited since this time on any clock. Poll [`Reservation::is_ready`], and then begin the transaction.
    #[doc(hidden)]
    pub fn reserve(self: &Arc<Sequencer>, mut ids: Vec<ChangeId>, since: i64) -> Reservation {
        ids.sort_unstable();
        ids.dedup();
        let Lists { by_id, in_force, last_number } = &mut *self.reservations.lock();
        *last_number += 1;
        let rank = (since, *last_number);
        for id in &ids {
            let ranks = by_id.entry(*id).or_default();
            ranks.insert(ranks.partition_point(|other| *other < rank || in_force.contains_key(other)), rank);
        }
        let filter = &self.reservations.filter;
        filter.store(ids.iter().fold(filter.load(Ordering::Relaxed), |bits, id| bits | bit(id)), Ordering::Relaxed);
        let ids = ChangeSet { reads: ids.into_iter().collect(), ..ChangeSet::default() };
        Reservation { sequencer: Arc::clone(self), rank, ids, is_in_force: false, last_commit: None }
    }

    /// Whether a reservation of this ID is in force.
    #[doc(hidden)]
    pub fn is_reserved(&self, id: ChangeId) -> bool {
        self.reservations.filter.load(Ordering::Relaxed) & bit(&id) != 0
            && self.reservations.lock().in_force_for(&id).is_some()
    }

    /// The index of an ID for which a batch or a sliced commit has passed the check, and has no commit number yet.
    fn find_changing(&self, ids: &[ChangeId]) -> Option<usize> {
        let id = self.held_ids.find_changing(ids).or_else(|| self.large.under_way()?.find_changing(ids))?;
        ids.iter().position(|other| *other == id)
    }

    /// Refuses changes of IDs that are reserved for another transaction. The caller holds their bucket claims.
    #[inline]
    pub(super) fn check_reserved(
        &self,
        tx: WritePointer,
        writes: &[ChangeId],
        marks: &[ChangeId],
    ) -> Result<(), Verdict> {
        match self.reservations.filter.load(Ordering::Relaxed) {
            0 => Ok(()),
            filter => self.find_reserved(tx, &mut writes.iter().chain(marks).filter(|id| filter & bit(id) != 0)),
        }
    }

    #[cold]
    fn find_reserved(&self, tx: WritePointer, ids: &mut dyn Iterator<Item = &ChangeId>) -> Result<(), Verdict> {
        // A holder's caller may learn of its end before the reservation is dropped.
        let is_other = |holder| holder != tx && matches!(self.look(holder), Some(Status::Open | Status::Deciding));
        let mut lists = None;
        for id in ids {
            if let Some(holder) = lists.get_or_insert_with(|| self.reservations.lock()).in_force_for(id)
                && holder.is_none_or(is_other)
            {
                return Err(Verdict::Reserved { id: *id, holder });
            }
        }
        Ok(())
    }
}

impl Reservation {
    /// Puts the reservation in force if its turn has come. True once a new snapshot has every earlier change of its IDs.
    pub fn is_ready(&mut self) -> bool {
        if !self.is_in_force {
            let mut lists = self.sequencer.reservations.lock();
            if let Some(taken) = self.ids.reads.iter().position(|id| lists.by_id[id][0] != self.rank) {
                // The next poll most likely stops there too.
                self.ids.reads.swap(0, taken);
                return false;
            }
            lists.in_force.insert(self.rank, None);
            drop(lists);
            drop(self.sequencer.index.claim(&self.ids, &mut Scratch::new()));
            self.is_in_force = true;
        }
        if self.last_commit.is_none() {
            match self.sequencer.find_changing(&self.ids.reads) {
                Some(changing) => self.ids.reads.swap(0, changing),
                None => self.last_commit = Some(self.sequencer.decided_csn()),
            }
        }
        self.last_commit.is_some_and(|last| self.sequencer.snapshot().csn >= last)
    }

    /// Whether it waits for no other reservation.
    pub fn is_in_force(&self) -> bool {
        self.is_in_force
    }

    /// Whether it waits for nothing but the publication of commits.
    pub fn awaits_only_disk(&self) -> bool {
        self.last_commit.is_some()
    }

    /// Lets this transaction change the IDs. The reservation must be ready.
    pub fn grant(&self, holder: WritePointer) {
        debug_assert!(self.is_in_force && self.last_commit.is_some(), "the reservation is not ready");
        self.sequencer.reservations.lock().in_force.insert(self.rank, Some(holder));
    }

    /// Number of distinct IDs.
    pub fn ids_len(&self) -> usize {
        self.ids.len()
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let reservations = &self.sequencer.reservations;
        let Lists { by_id, in_force, .. } = &mut *reservations.lock();
        in_force.remove(&self.rank);
        for id in &self.ids.reads {
            let Entry::Occupied(mut ranks) = by_id.entry(*id) else { continue };
            ranks.get_mut().retain(|rank| *rank != self.rank);
            if ranks.get().is_empty() {
                ranks.remove();
            }
        }
        if by_id.is_empty() {
            reservations.filter.store(0, Ordering::Relaxed);
        }
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use crate::harness::{NOW, begin, change_set, commit, harness, writes};
    use crate::{CommitError, CommitList, Decision, Limits};

    fn reserve(sequencer: &Arc<Sequencer>, ids: &[u64]) -> Reservation {
        sequencer.reserve(ids.iter().copied().map(ChangeId).collect(), 0)
    }

    /// The winner and the commit number of a conflict, or `None` for a commit.
    fn lost_to(sequencer: &Sequencer, changes: &ChangeSet) -> Option<(Option<WritePointer>, u64)> {
        match sequencer.commit(NOW, begin(sequencer).first, changes, &mut Scratch::new()) {
            Decision::Committed { .. } => None,
            Decision::Refused { error: CommitError::Conflict { winner, csn, .. }, .. } => Some((winner, csn.0)),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn only_the_holder_changes_reserved_ids() {
        let (sequencer, mut harness) = harness(Limits::default(), 1, 1_000_000);
        assert_eq!(lost_to(&sequencer, &writes(&[1])), None);
        let mut reservation = reserve(&sequencer, &[1, 2, 1]);
        assert!(!reservation.is_ready(), "a snapshot would miss that commit");
        assert_eq!(lost_to(&sequencer, &writes(&[2])), Some((None, 0)));
        harness.publish();
        assert!(reservation.is_ready());
        let holder = begin(&sequencer).first;
        reservation.grant(holder);
        assert_eq!(lost_to(&sequencer, &writes(&[9, 1])), Some((Some(holder), 0)));
        assert_eq!(lost_to(&sequencer, &change_set(&[], &[], &[2])), Some((Some(holder), 0)));
        assert_eq!(
            lost_to(&sequencer, &change_set(&[65], &[1], &[])),
            None,
            "a reader, and the same bit of the filter"
        );
        let mut list = CommitList::default();
        list.push(begin(&sequencer).first, (&writes(&[1])).into());
        assert!(sequencer.commit_bulk(NOW, &mut list, 0, &mut Scratch::new()).is_none());
        assert!(matches!(commit(&sequencer, holder, &[1, 2]), Decision::Committed { .. }));
        harness.publish();
        assert_eq!(lost_to(&sequencer, &writes(&[1])), None, "its holder has ended");
    }

    #[test]
    fn reservation_waits_for_a_checked_sliced_commit() {
        let (sequencer, mut harness) = harness(Limits::default(), 1, 1_000_000);
        let mut large = sequencer.start_large(NOW, begin(&sequencer).first, 0, writes(&[1, 2]), 7).ok().unwrap();
        assert!(large.check(2));
        let mut all = [reserve(&sequencer, &[2]), reserve(&sequencer, &[3])];
        assert_eq!(all.each_mut().map(Reservation::is_ready), [false, true]);
        assert!(matches!(large.commit(NOW), Decision::Committed { .. }));
        assert!(!all[0].is_ready());
        harness.publish();
        assert!(all[0].is_ready());
    }

    #[test]
    fn overlapping_reservations_are_served_in_order() {
        let (sequencer, _harness) = harness(Limits::default(), 1, 1_000_000);
        let mut all = Vec::from([&[1][..], &[2], &[1, 2, 3], &[3], &[2]].map(|ids| reserve(&sequencer, ids)));
        let mut ready_after_dropping = |index| {
            all.remove(index);
            all.iter_mut().map(Reservation::is_ready).collect::<Vec<_>>()
        };
        assert_eq!(ready_after_dropping(4), [true, true, false, false]);
        assert_eq!(ready_after_dropping(0), [true, false, false]);
        assert!(!sequencer.is_reserved(ChangeId(3)));
        assert_eq!(ready_after_dropping(0), [true, false]);
        assert_eq!(ready_after_dropping(0), [true]);
        all.extend([5, -5].map(|since| sequencer.reserve(vec![ChangeId(3)], since)));
        assert_eq!(all.iter_mut().map(Reservation::is_ready).collect::<Vec<_>>(), [true, false, false]);
        all.remove(0);
        assert_eq!(all.iter_mut().map(Reservation::is_ready).collect::<Vec<_>>(), [false, true], "the older one");
        all.clear();
        assert!(sequencer.reservations.lock().by_id.is_empty());
        assert_eq!(sequencer.reservations.filter.load(Ordering::Relaxed), 0);
    }
}
