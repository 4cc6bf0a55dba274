//! Atomic batches in the published state: uncommitted batches, and the lease deadlines of ended ones.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::{Applied, ApplyError, Published};
use crate::batch::{BATCH_LEASE_MS_MAX, Batch};
use crate::encoding::{EventError, put_varint, take_byte, take_varint};
use crate::event::take_pointer;
use crate::invalid::InvalidTransaction;
use crate::pointer::{CommitNumber, SequencerTime, WritePointer};
use crate::transaction::{InvalidCause, Kind};

/// Batches that end within this period share one lease deadline, in ms.
const LATE_STEP_MS: u64 = 10_000;
/// Retention of a lease deadline: 25 h. No write stays in flight longer.
const LATE_KEPT_MS: u64 = 25 * 3_600_000;

/// A transaction that is recorded with its writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordedBatch {
    /// Its writes.
    pub batch: Arc<Batch>,
    /// The version of its writes.
    pub version: WritePointer,
    /// Commit number of the snapshot that it began on.
    pub snapshot: CommitNumber,
    /// The parts that are applied, durably: one bit for each.
    pub applied: u64,
    /// True if it is quarantined and waits for an operator.
    pub is_aside: bool,
    /// Its checkpoint pointers, ascending.
    further: Vec<WritePointer>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Batches {
    recorded: BTreeMap<WritePointer, RecordedBatch>,
    bytes: usize,
    /// Number of quarantined batches.
    aside: usize,
    /// For ended batches: the time until which appliers may write, and the lowest pointer affected. Sorted by time.
    late: VecDeque<(SequencerTime, WritePointer)>,
}

impl Batches {
    fn insert(&mut self, tx: WritePointer, recorded: RecordedBatch) {
        self.bytes += recorded.batch.cost();
        self.aside += usize::from(recorded.is_aside);
        self.recorded.insert(tx, recorded);
    }

    fn remove(&mut self, tx: WritePointer) -> Option<RecordedBatch> {
        let recorded = self.recorded.remove(&tx)?;
        self.bytes -= recorded.batch.cost();
        self.aside -= usize::from(recorded.is_aside);
        Some(recorded)
    }

    /// Drops all batches, and notes that their appliers may still write.
    pub fn clear(&mut self, now: SequencerTime) {
        if let Some(first) = self.pointers().min() {
            self.remember(now, now.plus_ms(BATCH_LEASE_MS_MAX), first);
        }
        self.recorded.clear();
        (self.bytes, self.aside) = (0, 0);
    }

    /// Notes that appliers may write under `tx` until `until`.
    fn remember(&mut self, now: SequencerTime, until: SequencerTime, tx: WritePointer) {
        while self.late.front().is_some_and(|(until, _)| until.plus_ms(LATE_KEPT_MS) < now) {
            self.late.pop_front();
        }
        match self.late.back_mut() {
            Some((last, first)) if until <= *last => *first = tx.min(*first),
            _ => self.late.push_back((SequencerTime(until.0 + LATE_STEP_MS), tx)),
        }
    }

    /// The pointers of all uncommitted batches.
    pub fn pointers(&self) -> impl Iterator<Item = WritePointer> {
        self.recorded.iter().flat_map(|(tx, recorded)| [*tx].into_iter().chain(recorded.further.iter().copied()))
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.recorded.len() as u64);
        for (tx, recorded) in &self.recorded {
            for number in [tx.0, recorded.version.0, recorded.snapshot.0, recorded.applied] {
                put_varint(out, number);
            }
            out.push(u8::from(recorded.is_aside));
            put_varint(out, recorded.further.len() as u64);
            recorded.further.iter().for_each(|pointer| put_varint(out, pointer.0));
            recorded.batch.encode(out);
        }
        put_varint(out, self.late.len() as u64);
        for (until, first) in &self.late {
            put_varint(out, until.0);
            put_varint(out, first.0);
        }
    }

    pub fn decode(bytes: &mut &[u8]) -> Result<Batches, EventError> {
        let mut batches = Batches::default();
        for _ in 0..take_varint(bytes)? {
            let (tx, version) = (take_pointer(bytes)?, take_pointer(bytes)?);
            let (snapshot, applied) = (CommitNumber(take_varint(bytes)?), take_varint(bytes)?);
            let is_aside = take_byte(bytes)? == 1;
            let further = (0..take_varint(bytes)?).map(|_| take_pointer(bytes)).collect::<Result<_, _>>()?;
            let batch = Arc::new(Batch::decode(bytes)?);
            batches.insert(tx, RecordedBatch { batch, version, snapshot, applied, is_aside, further });
        }
        for _ in 0..take_varint(bytes)? {
            batches.late.push_back((SequencerTime(take_varint(bytes)?), take_pointer(bytes)?));
        }
        Ok(batches)
    }
}

impl Published {
    /// A transaction that is recorded and not committed.
    pub fn batch(&self, tx: WritePointer) -> Option<&RecordedBatch> {
        self.batches.recorded.get(&tx)
    }

    /// The batch that owns this pointer.
    pub fn batch_with(&self, pointer: WritePointer) -> Option<WritePointer> {
        let is_its =
            |(tx, recorded): &(&WritePointer, &RecordedBatch)| **tx == pointer || recorded.further.contains(&pointer);
        self.batches.recorded.iter().find(is_its).map(|(tx, _)| *tx)
    }

    /// The uncommitted batches after `tx`, ascending.
    pub fn batches_after(&self, tx: WritePointer) -> impl Iterator<Item = (WritePointer, &RecordedBatch)> {
        use std::ops::Bound::{Excluded, Unbounded};
        self.batches.recorded.range((Excluded(tx), Unbounded)).map(|(tx, recorded)| (*tx, recorded))
    }

    /// Number of uncommitted batches.
    pub fn batches_len(&self) -> usize {
        self.batches.recorded.len()
    }

    /// Number of quarantined batches.
    pub fn batches_aside(&self) -> usize {
        self.batches.aside
    }

    /// Approximate memory use of the uncommitted batches, in bytes.
    pub fn batches_bytes(&self) -> usize {
        self.batches.bytes
    }

    /// The first pointer under which an applier of a committed batch may write after `time`, and that applier's
    /// deadline.
    pub fn first_applied_after(&self, time: SequencerTime) -> Option<(WritePointer, SequencerTime)> {
        let late = self.batches.late.iter().filter(|(until, _)| *until > time);
        late.map(|(until, first)| (*first, *until)).min()
    }

    /// Turns an open transaction into a batch. Its pointers stay excluded.
    pub(super) fn record(
        &mut self,
        tx: WritePointer,
        version: WritePointer,
        batch: &Arc<Batch>,
    ) -> Result<Applied, ApplyError> {
        if version != tx && version.0 < self.known_to && !self.in_progress.set().contains(version) {
            return Err(ApplyError::Repeated(version));
        }
        let open = self.open.remove(tx).ok_or(ApplyError::NotOpen { event: "batch", tx })?;
        self.feeds.unstage(tx..=tx);
        let mut further = self.checkpoints.remove(&tx.0).unwrap_or_default();
        if version != tx && further.last() != Some(&version) {
            further.push(version);
            self.named_to = self.named_to.max(version.0 + 1);
        }
        let (batch, snapshot) = (batch.clone(), open.snapshot);
        self.batches.insert(tx, RecordedBatch { batch, version, snapshot, applied: 0, is_aside: false, further });
        Ok(Applied::Recorded(tx))
    }

    /// Commits `tx` if it is a batch.
    pub(super) fn commit_recorded(&mut self, tx: WritePointer) -> Option<Applied> {
        let recorded = self.end_recorded(tx)?;
        self.csn.0 += 1;
        self.outcomes.committed(tx, self.csn);
        self.read_pointer = self.read_pointer.max(recorded.further.last().map_or(tx, |last| *last));
        Some(Applied::Ended { tx, snapshot: recorded.snapshot })
    }

    /// Invalidates `tx` if it is a batch. Some of its writes may be in stores and will not be rolled back, so it counts
    /// as a LONG transaction.
    pub(super) fn discard_recorded(&mut self, tx: WritePointer, cause: InvalidCause) -> Option<Applied> {
        let RecordedBatch { snapshot, further, .. } = self.end_recorded(tx)?;
        let writes_until = self.time.plus_ms(BATCH_LEASE_MS_MAX);
        self.invalid.insert(tx, InvalidTransaction { kind: Kind::Long, cause, writes_until }, further);
        Some(Applied::Ended { tx, snapshot })
    }

    fn end_recorded(&mut self, tx: WritePointer) -> Option<RecordedBatch> {
        let recorded = self.batches.remove(tx)?;
        for pointer in [tx].iter().chain(&recorded.further) {
            self.account_for(pointer.0, pointer.0 + 1);
        }
        self.batches.remember(self.time, self.time.plus_ms(BATCH_LEASE_MS_MAX), tx);
        Some(recorded)
    }

    pub(super) fn batch_applied(&mut self, tx: WritePointer, parts: u64) {
        if let Some(recorded) = self.batches.recorded.get_mut(&tx) {
            recorded.applied |= parts;
        }
    }

    pub(super) fn batch_aside(&mut self, tx: WritePointer, is_aside: bool) {
        if let Some(recorded) = self.batches.recorded.get_mut(&tx) {
            self.batches.aside -= usize::from(std::mem::replace(&mut recorded.is_aside, is_aside));
            self.batches.aside += usize::from(is_aside);
        }
    }
}
