//! Atomic batches: writes to several stores that are recorded before any of them is applied.
//!
//! ```text
//!  open ── record ──▶ recorded ── every part applied, durably ──▶ committed
//!                      ▲    │
//!                      └────┘ set aside, until an operator has looked at it
//! ```
//! A recorded batch **will** commit. No deadline ends it and nobody aborts it; its writes lie in the log, so anybody can apply
//! them, and as often as he likes, for all are put under one version. Its pointers stay excluded until all of it is applied,
//! and then it is published whole: a reader of stores that keep versions sees all of it or nothing.
//!
//! **Held ids.** Until then whoever writes one of its keys would write over something that nobody can read yet, and be read
//! before it. He is refused, and told which batch it was. What a serializable batch read is held too: who wrote over it
//! would commit after the batch in one order and before it in the other.
//!
//! **Late appliers.** One that stood still may put its writes once more when the batch is long committed. They are the ones that are
//! there; but where a store has cleaned away what stood above them they would come back to life. So how far stores may clean stays below a
//! batch until the last lease that may have been given on it is over.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustc_hash::FxHashMap;
use smallvec::SmallVec;

use crate::change_set::{ChangeId, ChangeIds, ChangeSet};
use crate::conflict::Verdict;
use crate::event::{EventError, put_name, put_varint, take_name, take_varint};
use crate::pointer::WritePointer;
use crate::stores::StoreName;
use crate::sync::{AtomicU64, Ordering};

/// Parts that one batch may have: 64, one for each store that it writes to.
pub const BATCH_PARTS_MAX: usize = 64;
/// For how long an applier has a batch to itself, at most: 30 s.
pub const BATCH_LEASE_MS_MAX: u64 = 30_000;

/// One bit for each of so many parts, from 1 to [`BATCH_PARTS_MAX`].
pub fn all_parts(parts: usize) -> u64 {
    u64::MAX >> (u64::BITS as usize - parts.clamp(1, BATCH_PARTS_MAX))
}

/// What is written to one store. The bytes mean nothing to the sequencer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BatchPart {
    /// The store.
    pub store: StoreName,
    /// Its writes, as appliers read them.
    pub writes: Box<[u8]>,
}

/// A batch as it is recorded; see the head of this file.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Batch {
    /// The keys that it writes, and what a serializable one read.
    pub changes: ChangeSet,
    /// Its writes, by store.
    pub parts: Vec<BatchPart>,
    /// When it was recorded: wall time, in ms since the Unix epoch.
    pub at_ms: u64,
}

impl Batch {
    /// Bytes of its writes and ids, which is what it takes in the log.
    pub fn bytes(&self) -> usize {
        let parts: usize = self.parts.iter().map(|part| part.store.as_str().len() + part.writes.len()).sum();
        parts + size_of::<ChangeId>() * self.changes.len()
    }

    /// What it takes in memory, roughly.
    pub fn cost(&self) -> usize {
        const BATCH: usize = 512;
        const ID: usize = 64;
        BATCH + self.bytes() + ID * self.changes.len()
    }

    /// True if both have the same parts in the same order, and the same ids in any order.
    pub fn has_same_writes(&self, other: &Batch) -> bool {
        let ids = |batch: &Batch| batch.held().map(|(id, used)| (id.0, used as u8)).collect::<BTreeSet<_>>();
        self.parts == other.parts && (self.changes == other.changes || ids(self) == ids(other))
    }

    /// Its ids, and what it does with each.
    fn held(&self) -> impl Iterator<Item = (ChangeId, Use)> {
        let ChangeSet { writes, reads, marks } = &self.changes;
        let lists = [(writes, Use::Writes), (reads, Use::Reads), (marks, Use::Marks)];
        lists.into_iter().flat_map(|(ids, used)| ids.iter().map(move |id| (*id, used)))
    }

    /// What later commits are checked against.
    pub(crate) fn stored(&self) -> ChangeIds {
        self.changes.writes.iter().chain(&self.changes.marks).copied().collect()
    }

    /// One bit for each part.
    pub fn all_parts(&self) -> u64 {
        all_parts(self.parts.len())
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.at_ms);
        for ids in [&self.changes.writes, &self.changes.reads, &self.changes.marks] {
            put_varint(out, ids.len() as u64);
            ids.iter().for_each(|id| out.extend_from_slice(&id.0.to_le_bytes()));
        }
        put_varint(out, self.parts.len() as u64);
        for part in &self.parts {
            put_name(out, &part.store);
            put_varint(out, part.writes.len() as u64);
            out.extend_from_slice(&part.writes);
        }
    }

    pub(crate) fn decode(bytes: &mut &[u8]) -> Result<Batch, EventError> {
        let at_ms = take_varint(bytes)?;
        let changes = ChangeSet { writes: take_ids(bytes)?, reads: take_ids(bytes)?, marks: take_ids(bytes)? };
        let count = take_varint(bytes)?;
        if !(1..=BATCH_PARTS_MAX as u64).contains(&count) {
            return Err(EventError::OutOfRange);
        }
        let mut parts = Vec::new();
        for _ in 0..count {
            let store = take_name(bytes)?;
            let length = take_varint(bytes)?;
            parts.push(BatchPart { store, writes: take_bytes(bytes, length)?.into() });
        }
        Ok(Batch { changes, parts, at_ms })
    }
}

fn take_bytes<'a>(bytes: &mut &'a [u8], length: u64) -> Result<&'a [u8], EventError> {
    let length = usize::try_from(length).map_err(|_| EventError::TooShort)?;
    bytes.split_off(..length).ok_or(EventError::TooShort)
}

fn take_ids(bytes: &mut &[u8]) -> Result<ChangeIds, EventError> {
    let count = take_varint(bytes)?;
    let ids = take_bytes(bytes, count.checked_mul(8).ok_or(EventError::TooShort)?)?;
    Ok(ids.as_chunks::<8>().0.iter().map(|id| ChangeId(u64::from_le_bytes(*id))).collect())
}

/// What a batch does with an id that it holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Use {
    Writes,
    Reads,
    /// Marks what it writes for those who read ranges.
    Marks,
}

type Holders = FxHashMap<ChangeId, SmallVec<[(WritePointer, Use); 1]>>;

/// The ids that recorded batches hold.
///
/// Who decides looks here while it has claimed the buckets of its ids, and who records a batch adds its ids here before it claims
/// theirs. So of two that meet in a bucket the second one to claim it sees the first: the count of held ids needs no ordering
/// of its own. The lock is held for a look, or while the ids of one batch come or go; nobody claims anything under it.
#[derive(Debug, Default)]
pub(crate) struct HeldIds {
    /// Ids that are held; while it is 0 nobody looks further.
    count: AtomicU64,
    holders: Mutex<Holders>,
}

impl HeldIds {
    /// Whether somebody may commit these changes, as far as batches go.
    #[inline]
    pub fn check(&self, changes: &ChangeSet) -> Result<(), Verdict> {
        // Relaxed: see above.
        if self.count.load(Ordering::Relaxed) == 0 { Ok(()) } else { check(&self.holders(), changes) }
    }

    /// Holds the ids of a batch, unless another one is in the way.
    pub fn hold(&self, tx: WritePointer, batch: &Batch) -> Result<(), Verdict> {
        let mut holders = self.holders();
        check(&holders, &batch.changes)?;
        // It commits after whoever commits meanwhile, so what it read has to stand until then: nobody may be about to write it.
        meets(&holders, &batch.changes.reads, |used| used != Use::Reads)?;
        self.add(&mut holders, tx, batch);
        Ok(())
    }

    /// Holds the ids of a batch that was recorded before this run.
    pub fn hold_again(&self, tx: WritePointer, batch: &Batch) {
        self.add(&mut self.holders(), tx, batch);
    }

    fn add(&self, holders: &mut Holders, tx: WritePointer, batch: &Batch) {
        self.count.fetch_add(batch.changes.len() as u64, Ordering::Relaxed);
        batch.held().for_each(|(id, used)| holders.entry(id).or_default().push((tx, used)));
    }

    /// Lets go of them.
    pub fn release(&self, tx: WritePointer, batch: &Batch) {
        let mut holders = self.holders();
        for (id, _) in batch.held() {
            let Some(held_by) = holders.get_mut(&id) else { continue };
            held_by.retain(|(holder, _)| *holder != tx);
            if held_by.is_empty() {
                holders.remove(&id);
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

/// Nobody writes what a batch writes or has read.
#[cold]
fn check(holders: &Holders, changes: &ChangeSet) -> Result<(), Verdict> {
    meets(holders, &changes.writes, |used| used != Use::Marks)?;
    meets(holders, &changes.marks, |used| used == Use::Reads)
}

fn meets(holders: &Holders, ids: &ChangeIds, is_in_the_way: fn(Use) -> bool) -> Result<(), Verdict> {
    let holder =
        |id: &ChangeId| holders.get(id)?.iter().find(|(_, used)| is_in_the_way(*used)).map(|(tx, _)| (*id, *tx));
    ids.iter().find_map(holder).map_or(Ok(()), |(id, batch)| Err(Verdict::Held { id, batch }))
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use crate::harness::change_set;

    fn batch(writes: &[u64], reads: &[u64], marks: &[u64]) -> Batch {
        let part = |name: &str| BatchPart { store: StoreName::new(name).unwrap(), writes: name.as_bytes().into() };
        let changes = change_set(writes, reads, marks);
        Batch { changes, parts: vec![part("bern"), part("rome")], at_ms: 5 }
    }

    #[test]
    fn a_batch_reads_back_and_nothing_shorter_does() {
        let batch = batch(&[1, 2], &[3], &[4]);
        let mut bytes = Vec::new();
        batch.encode(&mut bytes);
        assert_eq!(Batch::decode(&mut &bytes[..]), Ok(batch));
        for length in 0..bytes.len() {
            assert!(Batch::decode(&mut &bytes[..length]).is_err(), "{length} bytes");
        }
    }

    #[test]
    fn what_a_batch_holds_is_written_by_nobody_else() {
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
            "who reads is before it, and marks do not meet"
        );
        assert_eq!(held.hold(WritePointer(12), &batch(&[2], &[], &[])), refused(2, 10));
        held.release(WritePointer(10), &first);
        assert_eq!(held.check(&batch(&[1], &[], &[]).changes), Ok(()));
        assert_eq!(held.check(&batch(&[2], &[], &[]).changes), refused(2, 11));
        assert_eq!(
            held.hold(WritePointer(12), &batch(&[], &[4], &[])),
            refused(4, 11),
            "it would commit on what is old then"
        );
        assert_eq!(held.hold(WritePointer(12), &batch(&[], &[3], &[])), refused(3, 11), "or on a range that is");
        held.release(WritePointer(11), &second);
        assert_eq!(held.count.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn there_is_one_bit_for_each_part() {
        let mut batch = batch(&[], &[], &[]);
        assert_eq!(batch.all_parts(), 0b11);
        batch.parts = vec![batch.parts[0].clone(); BATCH_PARTS_MAX];
        assert_eq!(batch.all_parts(), u64::MAX);
    }
}
