//! Atomic batches: writes to several stores that are recorded before any of them is applied.
//!
//! ```text
//!  open ── record ──▶ recorded ── every part applied, durably ──▶ committed
//!                      ▲    │
//!                      └────┘ quarantined, until an operator retries it
//! ```
//! Once recorded, a batch **will** commit: it cannot expire or abort. Its writes are in the log and share one version,
//! so any applier can apply them any number of times. Its pointers stay excluded until every part is applied, and are
//! then published together: a reader of versioned stores sees the whole batch or none of it.
//!
//! **Held IDs.** Until then, a transaction that wrote one of the batch's keys would overwrite a version that is not
//! visible yet, and would become visible first. It is refused, and the error names the batch. The reads of a
//! serializable batch are held too: a writer of those keys would follow the batch in serial order but precede it in
//! commit order.
//!
//! **Late appliers.** A stalled applier may repeat its writes long after the batch has committed. That is harmless
//! unless the store has cleaned up the versions that superseded them, in which case they would reappear. So the clean
//! bound stays below a batch until its last possible lease has expired.

use std::collections::BTreeSet;
use std::collections::hash_map::Entry;
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustc_hash::FxHashMap;
use smallvec::SmallVec;

use crate::change_set::{ChangeId, ChangeIds, ChangeSet};
use crate::conflict::Verdict;
use crate::encoding::{EventError, put_name, put_varint, take_name, take_varint};
use crate::pointer::WritePointer;
use crate::stores::StoreName;
use crate::sync::{AtomicU64, Ordering};

/// Maximum number of parts in a batch, one for each store that it writes to: 64.
pub const BATCH_PARTS_MAX: usize = 64;
/// Maximum duration of an applier's exclusive lease on a batch: 30 s.
pub const BATCH_LEASE_MS_MAX: u64 = 30_000;

/// A mask with one bit for each of `parts` parts, from 1 to [`BATCH_PARTS_MAX`].
pub fn all_parts(parts: usize) -> u64 {
    u64::MAX >> (u64::BITS as usize - parts.clamp(1, BATCH_PARTS_MAX))
}

/// A batch's writes to one store. The sequencer does not interpret them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BatchPart {
    /// The store.
    pub store: StoreName,
    /// The encoded writes, which appliers decode.
    pub writes: Box<[u8]>,
}

/// An atomic batch: writes to several stores, logged before any of them is applied.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Batch {
    /// The keys that it writes and, if it is serializable, those that it read.
    pub changes: ChangeSet,
    /// Its writes, by store.
    pub parts: Vec<BatchPart>,
    /// When it was recorded: wall time, in ms since the Unix epoch.
    pub at_ms: u64,
}

impl Batch {
    /// Size of its writes and IDs in the log, in bytes.
    pub fn bytes(&self) -> usize {
        let parts: usize = self.parts.iter().map(|part| part.store.as_str().len() + part.writes.len()).sum();
        parts + size_of::<ChangeId>() * self.changes.len()
    }

    /// Approximate memory use, in bytes.
    pub fn cost(&self) -> usize {
        const BATCH: usize = 512;
        const ID: usize = 64;
        BATCH + self.bytes() + ID * self.changes.len()
    }

    /// True if both have the same parts in the same order, and the same IDs in any order.
    pub fn has_same_writes(&self, other: &Batch) -> bool {
        let ids = |batch: &Batch| batch.held().map(|(id, used)| (id.0, used as u8)).collect::<BTreeSet<_>>();
        self.parts == other.parts && (self.changes == other.changes || ids(self) == ids(other))
    }

    /// Its IDs, each with the kind of access.
    fn held(&self) -> impl Iterator<Item = (ChangeId, Use)> {
        let ChangeSet { writes, reads, marks } = &self.changes;
        let lists = [(writes, Use::Writes), (reads, Use::Reads), (marks, Use::Marks)];
        lists.into_iter().flat_map(|(ids, used)| ids.iter().map(move |id| (*id, used)))
    }

    /// The IDs that later commits are checked against.
    pub(crate) fn stored(&self) -> ChangeIds {
        self.changes.stored()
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

/// A batch's kind of access to a held ID.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Use {
    Writes,
    Reads,
    /// A prefix of a written key, for readers of ranges.
    Marks,
}

type Holders = FxHashMap<ChangeId, SmallVec<[(WritePointer, Use); 1]>>;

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
        let part = |name: &str| BatchPart { store: StoreName::new(name).unwrap(), writes: name.as_bytes().into() };
        let changes = change_set(writes, reads, marks);
        Batch { changes, parts: vec![part("bern"), part("rome")], at_ms: 5 }
    }

    #[test]
    fn batch_round_trips_and_rejects_truncation() {
        let batch = batch(&[1, 2], &[3], &[4]);
        let mut bytes = Vec::new();
        batch.encode(&mut bytes);
        assert_eq!(Batch::decode(&mut &bytes[..]), Ok(batch));
        for length in 0..bytes.len() {
            assert!(Batch::decode(&mut &bytes[..length]).is_err(), "{length} bytes");
        }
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

    #[test]
    fn part_mask_has_one_bit_per_part() {
        let mut batch = batch(&[], &[], &[]);
        assert_eq!(batch.all_parts(), 0b11);
        batch.parts = vec![batch.parts[0].clone(); BATCH_PARTS_MAX];
        assert_eq!(batch.all_parts(), u64::MAX);
    }
}
