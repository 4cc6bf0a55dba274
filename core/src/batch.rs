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

use crate::change_set::{ChangeId, ChangeIds, ChangeSet};
use crate::encoding::{EventError, put_name, put_varint, take_name, take_varint};
use crate::store::StoreName;
use crate::transaction::{BATCH_PARTS_MAX, all_parts};

/// Maximum duration of an applier's exclusive lease on a batch: 30 s.
pub const BATCH_LEASE_MS_MAX: u64 = 30_000;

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
    pub(crate) fn held(&self) -> impl Iterator<Item = (ChangeId, Use)> {
        let ChangeSet { writes, reads, marks } = &self.changes;
        let lists = [(writes, Use::Writes), (reads, Use::Reads), (marks, Use::Marks)];
        lists.into_iter().flat_map(|(ids, used)| ids.iter().map(move |id| (*id, used)))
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
pub(crate) enum Use {
    Writes,
    Reads,
    /// A prefix of a written key, for readers of ranges.
    Marks,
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
    fn part_mask_has_one_bit_per_part() {
        let mut batch = batch(&[], &[], &[]);
        assert_eq!(batch.all_parts(), 0b11);
        batch.parts = vec![batch.parts[0].clone(); BATCH_PARTS_MAX];
        assert_eq!(batch.all_parts(), u64::MAX);
    }
}
