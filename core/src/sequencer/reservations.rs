//! Change IDs that are reserved for one transaction, so that it commits beside quicker writers.
//!
//! A reservation only refuses commits that would have passed, so no fault here can break isolation, and nothing is logged.
//!
//! ```text
//!  reserve ──▶ no rival for any ID ──▶ in force ──▶ earlier batches and commits published ──▶ its transaction begins ──▶ drop
//! ```
//! Two reservations of an ID are *rivals* unless both transactions only read that ID. A reservation waits for the rivals that are
//! in force or older. So there is no deadlock, and the oldest waits only for those in force.
//!
//! A reservation may also have ranges of rows, for which it waits for nothing. They do not refuse the transaction of an older
//! reservation, so the oldest transaction still commits. `ranges.rs` orders them against commits.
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
use crate::RESERVED_IDS_MAX;
use crate::change_set::{ChangeId, ChangeSet};
use crate::conflict::{Scratch, Verdict};
use crate::feed::FeedId;
use crate::feed::rows::RowRanges;
use crate::pointer::{CommitNumber, WritePointer};
use crate::sync::{AtomicU64, Ordering};
use crate::transaction::Status;

#[derive(Default)]
pub(super) struct Reservations {
    /// The [`bit`]s of all IDs since there last was none. Other IDs skip the lock. Relaxed: the bucket claims order it.
    filter: AtomicU64,
    /// No bucket is claimed under it, and the ledger of feeds is not locked under it.
    lists: Mutex<Lists>,
}

#[derive(Default)]
struct Lists {
    by_id: FxHashMap<ChangeId, SmallVec<Share, 2>>,
    in_force: FxHashMap<Rank, InForce>,
    last_number: u64,
}

/// The time since which a reservation's work has waited, and a unique number.
pub(super) type Rank = (i64, u64);

/// One reservation's part in an ID.
#[derive(Clone, Copy)]
struct Share {
    rank: Rank,
    is_read: bool,
}

#[derive(Default)]
struct InForce {
    /// The reservation's transaction, once that has begun.
    holder: Option<WritePointer>,
    /// The IDs of the writers that its ranges have refused. They are reserved too, but only so that those writers wait in their queues.
    refused: Vec<ChangeId>,
}

/// A reservation of change IDs. Dropping it releases them.
#[doc(hidden)]
pub struct Reservation {
    sequencer: Arc<Sequencer>,
    rank: Rank,
    /// As reads.
    ids: ChangeSet,
    /// The ranges, until the reservation is in force.
    ranges: Option<(FeedId, RowRanges)>,
    has_ranges: bool,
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

    /// Gives a reservation a part in an ID, unless it has a part already. Returns whether the part is new.
    fn add(&self, lists: &mut Lists, id: ChangeId, share: Share) -> bool {
        let shares = lists.by_id.entry(id).or_default();
        let is_new = shares.iter().all(|other| other.rank != share.rank);
        if is_new {
            shares.push(share);
            self.filter.store(self.filter.load(Ordering::Relaxed) | bit(&id), Ordering::Relaxed);
        }
        is_new
    }
}

impl Lists {
    /// The reservations of an ID that are in force.
    fn in_force_for(&self, id: &ChangeId) -> impl Iterator<Item = (&Share, &InForce)> {
        let shares = self.by_id.get(id).into_iter().flatten();
        shares.filter_map(|share| Some((share, self.in_force.get(&share.rank)?)))
    }

    /// Whether the reservation with this rank has to wait for a rival.
    fn has_rival(&self, id: &ChangeId, rank: Rank) -> bool {
        let shares = &self.by_id[id];
        let is_read = shares.iter().any(|share| share.rank == rank && share.is_read);
        let mut rivals = shares.iter().filter(|other| other.rank != rank && !(is_read && other.is_read));
        rivals.any(|rival| rival.rank < rank || self.in_force.contains_key(&rival.rank))
    }
}

impl Sequencer {
    /// Asks for these IDs, for work that has waited since this time on any clock. Poll [`Reservation::is_ready`], and then begin the transaction.
    #[doc(hidden)]
    pub fn reserve(self: &Arc<Sequencer>, ids: Vec<ChangeId>, since: i64) -> Reservation {
        self.reserve_with_reads((&ids, &[]), None, since)
    }

    /// As [`Sequencer::reserve`], for IDs that the transaction may change, IDs that it only reads, and ranges that it reads.
    #[doc(hidden)]
    pub fn reserve_with_reads(
        self: &Arc<Sequencer>,
        (writes, reads): (&[ChangeId], &[ChangeId]),
        ranges: Option<(FeedId, RowRanges)>,
        since: i64,
    ) -> Reservation {
        let lists = &mut *self.reservations.lock();
        lists.last_number += 1;
        let rank = (since, lists.last_number);
        let mut ids = ChangeSet::default();
        for (list, is_read) in [(writes, false), (reads, true)] {
            ids.reads
                .extend(list.iter().copied().filter(|id| self.reservations.add(lists, *id, Share { rank, is_read })));
        }
        let (sequencer, has_ranges) = (Arc::clone(self), ranges.is_some());
        Reservation { sequencer, rank, ids, ranges, has_ranges, is_in_force: false, last_commit: None }
    }

    /// Whether a reservation of this ID is in force.
    #[doc(hidden)]
    pub fn is_reserved(&self, id: ChangeId) -> bool {
        self.is_reserved_against(id, false)
    }

    /// Whether a rival of a writer or a reader of this ID is in force.
    #[doc(hidden)]
    pub fn is_reserved_against(&self, id: ChangeId, is_reader: bool) -> bool {
        self.reservations.filter.load(Ordering::Relaxed) & bit(&id) != 0
            && self.reservations.lock().in_force_for(&id).any(|(share, _)| !(is_reader && share.is_read))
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
        let mut lists = None;
        for id in ids {
            let lists = lists.get_or_insert_with(|| self.reservations.lock());
            let refusing =
                lists.in_force_for(id).find(|(_, other)| self.refuses(other, tx) && !other.refused.contains(id));
            if let Some((_, InForce { holder, .. })) = refusing {
                return Err(Verdict::Reserved { id: *id, holder: *holder });
            }
        }
        Ok(())
    }

    /// Whether a reservation is another transaction's than `tx`, and that transaction has not ended.
    fn refuses(&self, reservation: &InForce, tx: WritePointer) -> bool {
        // A holder's caller may learn of its end before the reservation is dropped.
        let is_other = |holder| holder != tx && matches!(self.look(holder), Some(Status::Open | Status::Deciding));
        reservation.holder.is_none_or(is_other)
    }

    /// The refusal of `tx`, which would change a row in a range of the reservation `rank`, unless `tx` may pass. `id` is one
    /// of the IDs of `tx`.
    pub(super) fn refusal_by_range(&self, tx: WritePointer, rank: Rank, id: ChangeId) -> Option<Verdict> {
        let lists = &mut *self.reservations.lock();
        let has_older = lists.in_force.iter().any(|(own, reservation)| reservation.holder == Some(tx) && *own < rank);
        let reservation =
            lists.in_force.get(&rank).filter(|reservation| !has_older && self.refuses(reservation, tx))?;
        let holder = reservation.holder;
        if reservation.refused.len() < RESERVED_IDS_MAX
            && self.reservations.add(lists, id, Share { rank, is_read: false })
        {
            lists.in_force.get_mut(&rank)?.refused.push(id);
        }
        Some(Verdict::Reserved { id, holder })
    }
}

impl Reservation {
    /// Puts the reservation in force if its turn has come. True once a new snapshot has every earlier change of its IDs.
    pub fn is_ready(&mut self) -> bool {
        if !self.is_in_force {
            let mut lists = self.sequencer.reservations.lock();
            if let Some(taken) = self.ids.reads.iter().position(|id| lists.has_rival(id, self.rank)) {
                // The next poll most likely stops there too.
                self.ids.reads.swap(0, taken);
                return false;
            }
            lists.in_force.insert(self.rank, InForce::default());
            drop(lists);
            if let Some(ranges) = self.ranges.take() {
                let mut ledger = self.sequencer.ledger();
                ledger.ranges.reserve(self.rank, ranges, self.sequencer.decided_csn());
            }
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
        self.sequencer.reservations.lock().in_force.entry(self.rank).or_default().holder = Some(holder);
    }

    /// Number of distinct IDs.
    pub fn ids_len(&self) -> usize {
        self.ids.len()
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.has_ranges {
            self.sequencer.ledger().ranges.release(self.rank);
        }
        let reservations = &self.sequencer.reservations;
        let Lists { by_id, in_force, .. } = &mut *reservations.lock();
        let refused = in_force.remove(&self.rank).unwrap_or_default().refused;
        for id in self.ids.reads.iter().chain(&refused) {
            let Entry::Occupied(mut shares) = by_id.entry(*id) else { continue };
            shares.get_mut().retain(|share| share.rank != self.rank);
            if shares.get().is_empty() {
                shares.remove();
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
    fn readers_share_a_reservation_and_a_writer_gets_its_turn() {
        let (sequencer, _harness) = harness(Limits::default(), 1, 1_000_000);
        let read = |written| sequencer.reserve_with_reads((&[ChangeId(written)], &[ChangeId(1)]), None, 0);
        let mut all = vec![read(2), read(3), reserve(&sequencer, &[1]), read(4)];
        let ready = |all: &mut Vec<Reservation>| all.iter_mut().map(Reservation::is_ready).collect::<Vec<_>>();
        assert_eq!(ready(&mut all), [true, true, false, false]);
        assert_eq!([true, false].map(|is_reader| sequencer.is_reserved_against(ChangeId(1), is_reader)), [false, true]);
        let reader = begin(&sequencer).first;
        all[0].grant(reader);
        assert!(matches!(commit(&sequencer, reader, &[1]), Decision::Refused { .. }), "the other reader needs it");
        all.drain(..2);
        assert!(!all[1].is_ready() && all[0].is_ready());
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
