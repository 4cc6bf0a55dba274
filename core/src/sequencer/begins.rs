//! Begins and timestamps: the operations that take pointers.
//!
//! A block costs three updates of shared words, however many transactions and owners it has: table capacity, the ring's
//! head and the pointer counter.

use std::sync::Arc;

use crossbeam_epoch::pin;

use super::{Begun, Owner, Sequencer, Writer};
use crate::event::{Begin, Event};
use crate::pointer::{SequencerTime, WritePointer};
use crate::pointers::Block;
use crate::ring::{Reserved, Ticket};
use crate::snapshot::Snapshot;
use crate::sync::Ordering;
use crate::table::NewEntry;
use crate::transaction::{BeginError, BeginOptions, Full, Kind};

impl Sequencer {
    /// Begins `count` transactions on the newest snapshot.
    ///
    /// # Errors
    /// If the options or the size of the block are out of range, or a limit is reached. No pointer is issued then.
    pub fn begin(
        &self,
        now: SequencerTime,
        options: &BeginOptions,
        count: u32,
        owner: impl Into<Owner>,
    ) -> Result<Begun, BeginError> {
        self.begin_bulk(now, options, &[(count, owner.into())])
    }

    /// Begins the transactions of several owners with one reservation, as one block: each share gets its number of
    /// consecutive pointers, in order.
    ///
    /// # Errors
    /// As [`Sequencer::begin`], also for an empty share. None of the shares has begun then.
    #[inline]
    pub fn begin_bulk(
        &self,
        now: SequencerTime,
        options: &BeginOptions,
        shares: &[(u32, Owner)],
    ) -> Result<Begun, BeginError> {
        self.begin_as(now, options, Writer::Plain, shares)
    }

    #[inline]
    pub(super) fn begin_as(
        &self,
        now: SequencerTime,
        options: &BeginOptions,
        writer: Writer,
        shares: &[(u32, Owner)],
    ) -> Result<Begun, BeginError> {
        let guard = pin();
        self.begin_by(now, options, writer, shares, |slot, count| {
            // The snapshot must be loaded before the pointers are taken; see [`crate::pointers`].
            let snapshot = self.current.load(&guard);
            Ok((snapshot, self.pointers.take(slot, count)?))
        })
    }

    /// Advances the pointer counter to the clock, at most to the end of the window, from any thread. The publisher must
    /// then use [`Publisher::take_ticks`](crate::Publisher::take_ticks), and not tick by itself.
    pub fn tick(&self, now_ms: u64) {
        self.pointers.tick_and_keep(now_ms);
    }

    /// Makes every tick skip the first `offset` pointers of its millisecond. Call it before the first tick. Not a stable API.
    #[doc(hidden)]
    pub fn set_pointer_offset(&self, offset: u64) {
        self.pointers.set_offset(offset);
    }

    /// The pointer that is issued next, unless a tick comes first.
    #[doc(hidden)]
    #[inline]
    pub fn next_pointer(&self) -> WritePointer {
        self.pointers.next()
    }

    /// The first pointer that may not be issued.
    #[doc(hidden)]
    #[inline]
    pub fn window_end(&self) -> WritePointer {
        self.pointers.end()
    }

    /// Takes `count` consecutive pointers that are unique and ascending and never become transactions. They are
    /// reported as finished at once.
    ///
    /// # Errors
    /// If the size of the block is out of range, or a limit is reached. No pointer is issued then.
    pub fn timestamps(&self, count: u32) -> Result<(WritePointer, Ticket), BeginError> {
        self.check_block(count.into())?;
        let slot = self.ring.reserve().map_err(BeginError::Overloaded)?;
        let block = self.pointers.take(slot, count).map_err(BeginError::Overloaded)?;
        Ok((block.first(), block.finish()))
    }

    #[inline]
    fn begin_by<'s>(
        &'s self,
        now: SequencerTime,
        options: &BeginOptions,
        writer: Writer,
        shares: &[(u32, Owner)],
        load_and_take: impl FnOnce(Reserved<'s>, u32) -> Result<(Arc<Snapshot>, Block<'s>), Full>,
    ) -> Result<Begun, BeginError> {
        let counts = shares.iter().map(|(count, _)| u64::from(*count));
        let count = self.check_block(if counts.clone().all(|count| count > 0) { counts.sum() } else { 0 })?;
        let deadline = self.limits.deadline(now, options)?;
        // Relaxed: a limit of ten million need not be exact.
        if options.kind == Kind::Long && self.invalid_full.load(Ordering::Relaxed) {
            return Err(BeginError::Overloaded(Full::Invalid));
        }
        let mut reservation = self.table.reserve(count).map_err(BeginError::Overloaded)?;
        let slot = self.ring.reserve().map_err(BeginError::Overloaded)?;
        let (snapshot, block) = load_and_take(slot, count).map_err(BeginError::Overloaded)?;
        let first = block.first();
        let BeginOptions { kind, deferred, detached, .. } = *options;
        let mut next = block.pointers().start;
        for &(count, Owner { session: owner, label }) in shares {
            let new_entry = NewEntry {
                kind,
                deferred,
                detached,
                writer,
                snapshot: snapshot.csn,
                deadline,
                owner,
                label,
                checkpoints: 0,
            };
            reservation.enter_range(next..next + u64::from(count), &new_entry);
            next += u64::from(count);
        }
        let ticket = block.into_slot().fill(Event::Begin(Begin {
            first,
            count,
            kind,
            deferred,
            detached,
            deadline,
            snapshot: snapshot.csn,
            settled: snapshot.settled(),
        }));
        Ok(Begun { first, count, snapshot, deadline, ticket })
    }

    fn check_block(&self, asked: u64) -> Result<u32, BeginError> {
        let max = u64::from(self.limits.block_max);
        if (1..=max).contains(&asked) { Ok(asked as u32) } else { Err(BeginError::BlockSize { asked, max }) }
    }
}

/// An injected bug, which the loom models must find.
#[cfg(loom)]
impl Sequencer {
    /// A begin that takes its pointers before it loads its snapshot.
    pub fn begin_add_before_load(
        &self,
        now: SequencerTime,
        options: &BeginOptions,
        count: u32,
        owner: impl Into<Owner>,
    ) -> Result<Begun, BeginError> {
        let guard = pin();
        self.begin_by(now, options, Writer::Plain, &[(count, owner.into())], |slot, count| {
            let block = self.pointers.take(slot, count)?;
            Ok((self.current.load(&guard), block))
        })
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use crate::harness::{NOW, harness, writes};
    use crate::sync::SHARED_WRITES;
    use crate::{CommitList, Limits, Scratch};

    fn limits() -> Limits {
        Limits { open_max: 64, conflict_index_bytes: 1 << 16, block_max: 100, ..Limits::default() }
    }

    #[test]
    fn bulk_begin_gives_each_share_its_owner() {
        let (sequencer, mut harness) = harness(limits(), 10, 1_000);
        let begun = sequencer.begin_bulk(NOW, &BeginOptions::default(), &[(2, 7.into()), (1, 8.into())]).unwrap();
        assert_eq!((begun.first.0, begun.count), (10, 3));
        let owners = [10, 11, 12, 13].map(|tx| sequencer.view(WritePointer(tx)).map(|open| open.owner));
        assert_eq!(owners, [Some(7), Some(7), Some(8), None]);
        assert_eq!(harness.publish().len(), 1);
    }

    #[test]
    fn refused_bulk_begin_takes_nothing() {
        let (sequencer, mut harness) = harness(limits(), 10, 1_000);
        let refusal = |counts: [u32; 2]| {
            sequencer.begin_bulk(NOW, &BeginOptions::default(), &counts.map(|count| (count, 1.into()))).unwrap_err()
        };
        assert_eq!(refusal([1, 0]), BeginError::BlockSize { asked: 0, max: 100 });
        assert_eq!(refusal([u32::MAX, 2]), BeginError::BlockSize { asked: (1 << 32) + 1, max: 100 });
        assert_eq!(refusal([60, 5]), BeginError::Overloaded(Full::OpenTransactions));
        assert_eq!((sequencer.open_len(), harness.publish().len()), (0, 0));
    }

    #[test]
    fn turn_of_64_owners_updates_five_shared_words() {
        let (sequencer, mut harness) = harness(limits(), 64, 1_000);
        let (before, mut list) = (SHARED_WRITES.get(), CommitList::default());
        let shares: Vec<_> = (1..=64).map(|session| (1, Owner::from(session))).collect();
        let first = sequencer.begin_bulk(NOW, &BeginOptions::default(), &shares).unwrap().first.0;
        (first..first + 64).for_each(|tx| list.push(WritePointer(tx), (&writes(&[tx])).into()));
        assert_eq!(sequencer.commit_bulk(NOW, &mut list, 0, &mut Scratch::new()).unwrap().count, 64);
        harness.publish();
        assert_eq!((SHARED_WRITES.get() - before, harness.ends), (5, 64));
    }
}
