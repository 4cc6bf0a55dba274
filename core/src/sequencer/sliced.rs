//! Commits and checks of large change sets, in slices between which other transactions are decided.
//!
//! ```text
//!  start ──▶ check, check … ──▶ commit ──▶ store, store … ──▶ drop
//! ```
//! The outcome is that of [`Sequencer::commit`] at the moment of `commit`, which takes constant time; [`crate::sliced_slot`] has the
//! argument. Until then the transaction is open and may be ended in any other way.
//!
//! A sliced commit reserves nothing until its IDs are checked and logged, so small commits never wait for it. In
//! return, the sliced commit loses to any commit that writes one of its IDs meanwhile.

use std::borrow::Borrow;
use std::sync::Arc;

use super::{Advice, Decision, Sequencer};
use crate::change_set::{ChangeId, ChangeIds, ChangeSet};
use crate::conflict::{AT_ONCE_MAX, Scratch, ids};
use crate::feed::{FeedError, FeedWrites};
use crate::feed_record::EncodedRecord;
use crate::pointer::{CommitNumber, SequencerTime, WritePointer};
use crate::table::Held;
use crate::transaction::{CommitError, Full, Kind};

/// A commit that is decided in slices: [`check`](Self::check) until it is done, [`commit`](Self::commit), then
/// [`store`](Self::store) until it is done. Dropping it abandons an undecided commit, and stores the rest of a decided one.
pub struct LargeCommit<C: Borrow<ChangeSet>> {
    sequencer: Arc<Sequencer>,
    tx: WritePointer,
    snapshot: CommitNumber,
    checkpoints: u32,
    changes: C,
    /// IDs that are checked; after the commit, IDs that are stored.
    done: usize,
    /// The event's IDs, collected while they are checked.
    stored: ChangeIds,
    csn: Option<CommitNumber>,
    scratch: Scratch,
}

impl Sequencer {
    /// Starts a commit in slices. `checkpoints` is the number that the client knows of. `seed` keys a hash table of the
    /// IDs: a random one keeps a client from choosing IDs that collide.
    ///
    /// # Errors
    /// The decision, where it does not depend on the IDs; `Overloaded` while another [`LargeCommit`] exists.
    pub fn start_large<C: Borrow<ChangeSet>>(
        self: &Arc<Sequencer>,
        now: SequencerTime,
        tx: WritePointer,
        checkpoints: u32,
        changes: C,
        seed: u64,
    ) -> Result<LargeCommit<C>, Decision> {
        let set = changes.borrow();
        self.check_len(set).map_err(Decision::Denied)?;
        let snapshot = match self.hold_to_commit(now, tx, checkpoints)? {
            held if held.kind() == Kind::Long && !set.is_empty() => {
                return Err(Decision::Denied(CommitError::LongWithChanges { tx }));
            }
            held => held.snapshot(),
        };
        if !self.large.take(set.len(), seed) {
            return Err(Decision::Denied(CommitError::Overloaded(Full::EventRing)));
        }
        let (sequencer, stored) = (self.clone(), ChangeIds::with_capacity(set.writes.len() + set.marks.len()));
        Ok(LargeCommit {
            sequencer,
            tx,
            snapshot,
            checkpoints,
            changes,
            done: 0,
            stored,
            csn: None,
            scratch: Scratch::new(),
        })
    }

    /// The change set that a check kept for this transaction under this digest.
    pub fn checked_changes(&self, tx: WritePointer, digest: u64) -> Option<Arc<ChangeSet>> {
        self.pending.get(tx, digest)
    }

    /// One slice of [`Sequencer::can_commit`]: checks at most `ids_max` IDs from `done` on, and advances `done`. `None` until the
    /// advice is known.
    pub fn can_commit_slice(
        &self,
        now: SequencerTime,
        tx: WritePointer,
        changes: &Arc<ChangeSet>,
        done: &mut usize,
        ids_max: usize,
    ) -> Option<Advice> {
        let held = match self.hold_to_check(now, tx, changes) {
            Ok(held) => held,
            Err(advice) => return Some(advice),
        };
        let (mut scratch, mut checked) = (Scratch::new(), Ok(()));
        self.for_each_slice(changes, done, ids_max, |slice| {
            checked = checked.and_then(|()| self.claim_and_check(tx, held.snapshot(), slice, &mut scratch));
        });
        if let Err(verdict) = checked {
            return Some(Advice::Fails(self.verdict(tx, &held, verdict)));
        }
        (*done == changes.len()).then(|| {
            let digest = changes.digest();
            held.set_pending(self.pending.put(tx, digest, changes.clone(), held.has_pending()));
            Advice::Passes { digest }
        })
    }

    /// Visits at most `ids_max` IDs from `done` on, as sets that are small enough to be claimed without sorting.
    fn for_each_slice(&self, changes: &ChangeSet, done: &mut usize, ids_max: usize, mut visit: impl FnMut(&ChangeSet)) {
        let (end, mut slice) = (done.saturating_add(ids_max).min(changes.len()), ChangeSet::default());
        while *done < end {
            let to = end.min(*done + AT_ONCE_MAX);
            slice.copy_range(changes, *done..to);
            self.index.prefetch(ids(&slice));
            visit(&slice);
            *done = to;
        }
    }
}

impl<C: Borrow<ChangeSet>> LargeCommit<C> {
    /// Takes note of how far the client of a validating commit has validated its IDs. Call it before the first [`check`](Self::check).
    pub fn expect_writes(&mut self, writes: &FeedWrites<'_>) {
        // A malformed validation is reported with the decision.
        if let Ok((_, Some(validation))) = writes.split_validation() {
            self.snapshot = self.snapshot.max(validation.ids_validated_to);
        }
    }

    /// Checks at most `ids_max` further IDs. True when all are checked or the commit has lost.
    pub fn check(&mut self, ids_max: usize) -> bool {
        if self.csn.is_some() || self.has_lost() {
            return true;
        }
        let (sequencer, changes) = (&self.sequencer, self.changes.borrow());
        sequencer.for_each_slice(changes, &mut self.done, ids_max, |slice| {
            sequencer.large.lock().add(slice);
            if let Err(verdict) = sequencer.claim_and_check(self.tx, self.snapshot, slice, &mut self.scratch) {
                sequencer.large.lock().lost.get_or_insert(verdict);
            }
            self.stored.extend(&slice.writes);
            self.stored.extend(&slice.marks);
        });
        self.done == changes.len()
    }

    /// Whether the commit is known to be refused.
    pub fn has_lost(&self) -> bool {
        self.sequencer.large.lock().lost.is_some()
    }

    /// The IDs that its event will hold, once all are checked.
    pub fn stored(&self) -> &[ChangeId] {
        &self.stored
    }

    /// Decides the commit, after checking the IDs that are left.
    pub fn commit(&mut self, now: SequencerTime) -> Decision {
        self.check(usize::MAX);
        let sequencer = self.sequencer.clone();
        match sequencer.hold_to_commit(now, self.tx, self.checkpoints) {
            Ok(held) => self.decide(held, None, false),
            Err(decision) => decision,
        }
    }

    /// As [`LargeCommit::commit`], with writes. `is_sliced` says that the log has its IDs already.
    ///
    /// # Errors
    /// As [`Sequencer::commit_with_writes`].
    pub fn commit_with_writes(
        &mut self,
        now: SequencerTime,
        writes: &FeedWrites<'_>,
        is_sliced: bool,
    ) -> Result<Decision, FeedError> {
        self.check(usize::MAX);
        let (sequencer, tx) = (self.sequencer.clone(), self.tx);
        let (writes, validation) = &writes.split_validation()?;
        let record = sequencer.entry_record(tx, writes);
        let mut ledger = sequencer.ledger();
        let held = match sequencer.hold_to_commit(now, tx, self.checkpoints) {
            Ok(held) => held,
            Err(decision) => return Ok(decision),
        };
        // One that has lost logs no IDs.
        ledger.admit_entry(tx, writes, if is_sliced || self.has_lost() { 0 } else { self.stored.len() })?;
        if !self.has_lost() {
            if let Some(validation) = validation {
                sequencer.check_basis(&validation.basis, &mut self.scratch)?;
            }
            let (ranges, changes) = (&mut ledger.ranges, self.changes.borrow());
            let verdict =
                sequencer.check_ranges(ranges, (tx, held.snapshot()), (changes, writes), validation.as_ref())?;
            let mut large = sequencer.large.lock();
            large.lost = large.lost.or(verdict);
        }
        let decision = self.decide(held, Some(record), validation.is_some());
        ledger.note(tx, writes, decision)
    }

    fn decide(&mut self, held: Held<'_>, entry: Option<Box<EncodedRecord>>, is_validating: bool) -> Decision {
        let (sequencer, tx) = (&self.sequencer, self.tx);
        sequencer.drop_pending(tx, &held);
        let label = sequencer.labels.of_committed(held.label());
        let mut large = sequencer.large.lock();
        if let Some(verdict) = large.lost {
            drop(large);
            return sequencer.refuse_or_deny(tx, held, verdict, is_validating);
        }
        match sequencer.push_commit(tx, held, label, &mut self.stored, entry) {
            Ok((ticket, csn)) => {
                large.csn = Some(csn);
                (self.csn, self.done) = (Some(csn), 0);
                Decision::Committed { csn, ticket }
            }
            Err(full) => Decision::Denied(CommitError::Overloaded(full)),
        }
    }

    /// Stores at most `ids_max` further IDs in the conflict index. True when none is left, or it did not commit.
    pub fn store(&mut self, ids_max: usize) -> bool {
        let Some(csn) = self.csn else { return true };
        let (sequencer, changes) = (&self.sequencer, self.changes.borrow());
        sequencer.for_each_slice(changes, &mut self.done, ids_max, |slice| {
            sequencer.index.claim(slice, &mut self.scratch).store_late(csn, slice);
        });
        self.done == changes.len()
    }
}

impl<C: Borrow<ChangeSet>> Drop for LargeCommit<C> {
    fn drop(&mut self) {
        self.store(usize::MAX);
        self.sequencer.large.release();
    }
}
