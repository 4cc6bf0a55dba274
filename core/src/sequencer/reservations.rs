//! Change IDs that are reserved for one transaction, so that it commits beside quicker writers.
//!
//! A reservation only refuses commits that would have passed, so no fault here can break isolation, and nothing is logged.
//!
//! ```text
//!  reserve ──▶ first for all its IDs ──▶ in force ──▶ earlier commits published ──▶ its transaction begins ──▶ drop
//! ```
//! A reservation joins the lists of all its IDs in one step. The lists therefore agree on the order, which rules out deadlock
//! and starvation.
//!
//! A commit checks here while it holds its bucket claims. A reservation comes into force, then claims its buckets once, and then
//! reads the last commit number. So a commit either sees it, or has a number that its transaction's snapshot waits for. A
//! [large commit](super::LargeCommit) that has been checked already can still win.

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
    /// The numbers of each ID's reservations, in order.
    by_id: FxHashMap<ChangeId, SmallVec<[u64; 2]>>,
    by_number: FxHashMap<u64, State>,
    last_number: u64,
}

#[derive(Clone, Copy)]
enum State {
    /// Other reservations are first for this many of its IDs.
    Behind(usize),
    /// With its transaction, once that has begun.
    InForce(Option<WritePointer>),
}

/// A reservation of change IDs. Dropping it releases them.
#[doc(hidden)]
pub struct Reservation {
    sequencer: Arc<Sequencer>,
    number: u64,
    /// As reads.
    ids: ChangeSet,
    /// The last commit that may have changed an ID; known once the reservation is in force.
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
    fn first(&self, id: &ChangeId) -> Option<State> {
        self.by_id.get(id).map(|numbers| self.by_number[&numbers[0]])
    }
}

impl Sequencer {
    /// Asks for these IDs. Poll [`Reservation::is_ready`], and then begin the transaction.
    #[doc(hidden)]
    pub fn reserve(self: &Arc<Sequencer>, mut ids: Vec<ChangeId>) -> Reservation {
        ids.sort_unstable();
        ids.dedup();
        let mut lists = self.reservations.lock();
        lists.last_number += 1;
        let (number, mut behind) = (lists.last_number, 0);
        for id in &ids {
            let numbers = lists.by_id.entry(*id).or_default();
            behind += usize::from(!numbers.is_empty());
            numbers.push(number);
        }
        lists.by_number.insert(number, State::Behind(behind));
        let filter = &self.reservations.filter;
        filter.store(ids.iter().fold(filter.load(Ordering::Relaxed), |bits, id| bits | bit(id)), Ordering::Relaxed);
        let ids = ChangeSet { reads: ids.into_iter().collect(), ..ChangeSet::default() };
        Reservation { sequencer: Arc::clone(self), number, ids, last_commit: None }
    }

    /// Whether a reservation of this ID is in force.
    #[doc(hidden)]
    pub fn is_reserved(&self, id: ChangeId) -> bool {
        self.reservations.filter.load(Ordering::Relaxed) & bit(&id) != 0
            && matches!(self.reservations.lock().first(&id), Some(State::InForce(_)))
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
            if let Some(State::InForce(holder)) = lists.get_or_insert_with(|| self.reservations.lock()).first(id)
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
        if self.last_commit.is_none() {
            match self.sequencer.reservations.lock().by_number.get_mut(&self.number) {
                Some(state @ State::Behind(0)) => *state = State::InForce(None),
                _ => return false,
            }
            drop(self.sequencer.index.claim(&self.ids, &mut Scratch::new()));
            self.last_commit = Some(self.sequencer.decided_csn());
        }
        Some(self.sequencer.snapshot().csn) >= self.last_commit
    }

    /// Whether it waits for no other reservation.
    pub fn is_in_force(&self) -> bool {
        self.last_commit.is_some()
    }

    /// Lets this transaction change the IDs. The reservation must be ready.
    pub fn grant(&self, holder: WritePointer) {
        self.sequencer.reservations.lock().by_number.insert(self.number, State::InForce(Some(holder)));
    }

    /// Number of distinct IDs.
    pub fn ids_len(&self) -> usize {
        self.ids.len()
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let reservations = &self.sequencer.reservations;
        let Lists { by_id, by_number, .. } = &mut *reservations.lock();
        by_number.remove(&self.number);
        for id in &self.ids.reads {
            let Entry::Occupied(mut numbers) = by_id.entry(*id) else { continue };
            let was_first = numbers.get()[0] == self.number;
            numbers.get_mut().retain(|number| *number != self.number);
            match numbers.get().first().and_then(|next| by_number.get_mut(next)) {
                Some(State::Behind(count)) if was_first => *count -= 1,
                Some(_) => {}
                None => _ = numbers.remove(),
            }
        }
        if by_number.is_empty() {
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
        sequencer.reserve(ids.iter().copied().map(ChangeId).collect())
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
        all.clear();
        assert!(sequencer.reservations.lock().by_id.is_empty());
        assert_eq!(sequencer.reservations.filter.load(Ordering::Relaxed), 0);
    }
}
