//! Atomic batches. The committing worker applies its batch; another applier takes over if that worker is gone or slow.

use seriatim_core::{BATCH_LEASE_MS_MAX, Status, WritePointer};
use seriatim_wire::{BatchInfo, Writes, put_write};

use super::Worker;
use crate::call::Call;
use crate::invariants;
use crate::job::{LeasedBatch, Stage};
use crate::knobs::JobKind;
use crate::probes::Probe;
use crate::reference::TxState;
use crate::store::{PARTS, Version, Write};
use crate::violation::{CheckResult, ensure};
use crate::world::World;

/// Delay of an applier that pauses.
const PAUSE_US: (u64, u64) = (1_000_000, 31_000_000);

impl Worker {
    /// The encoded writes of each part of the batch.
    pub fn parts(&self) -> Vec<(&'static str, Vec<u8>)> {
        let mut parts = PARTS.map(|part| (part, Vec::new())).to_vec();
        for Write { key, version } in self.job.iter().flat_map(|job| &job.written) {
            put_write(&mut parts[key % 2].1, &[*key as u8], Some(&version.value.to_le_bytes()));
        }
        parts
    }
}

impl World {
    /// Handles a recorded commit, which is now certain. The worker applies the batch, applies one part, or abandons it.
    pub(super) fn recorded(&mut self, client: usize, worker: usize, tx: WritePointer) {
        let until_us = self.worker(client, worker).requested_us + self.knobs.reliable_us(BATCH_LEASE_MS_MAX);
        let mut writes = std::mem::take(&mut self.job(client, worker).written);
        self.note("recorded", &[("client", client as u64), ("tx", tx.0)]);
        if self.once_in(4) {
            self.probes.hit(Probe::LeftRecorded);
            return self.idle(client, worker);
        }
        let mut parts = 0b11;
        if self.once_in(4) {
            writes.retain(|write| write.key % 2 == 0);
            parts = 0b01;
        }
        self.apply_soon(client, worker, LeasedBatch { tx, writes, parts, until_us });
    }

    /// Handles the lease of a batch that another worker left unapplied.
    pub(super) fn leased(&mut self, client: usize, worker: usize, lines: &[BatchInfo]) -> CheckResult {
        let Some(line) = lines.first() else {
            self.idle(client, worker);
            return Ok(());
        };
        let (mut writes, mut parts) = (Vec::new(), 0);
        for (index, part) in line.parts.iter().enumerate() {
            let Some(bytes) = &part.writes else { continue };
            parts |= 1 << index;
            for (key, value) in Writes::new(bytes).expect("simulated clients encode valid writes") {
                let value = value.and_then(|value| value.try_into().ok()).map_or(0, i64::from_le_bytes);
                writes.push(Write { key: key[0].into(), version: Version { pointer: line.version, value } });
            }
        }
        let submitted = self.reference.transactions.get(&line.tx).and_then(|known| known.submitted.as_ref());
        let is_right = submitted.is_some_and(|submitted| writes.iter().all(|write| submitted.writes.contains(write)));
        ensure(is_right, invariants::TABLE, || {
            format!("leased batch {} has writes {writes:?}, but its client submitted {submitted:?}", line.tx)
        })?;
        self.probes.hit(Probe::AppliedByOthers);
        let until_us = self.worker(client, worker).requested_us + self.knobs.reliable_us(BATCH_LEASE_MS_MAX);
        self.apply_soon(client, worker, LeasedBatch { tx: line.tx, writes, parts, until_us });
        Ok(())
    }

    fn apply_soon(&mut self, client: usize, worker: usize, batch: LeasedBatch) {
        let time_us = if self.once_in(16) { PAUSE_US } else { self.knobs.work.think_us };
        self.job(client, worker).batch = Some(batch);
        self.resume_later(client, worker, Stage::Apply, time_us);
    }

    pub(super) fn apply(&mut self, client: usize, worker: usize) -> CheckResult {
        let batch = self.job(client, worker).batch.take().expect("an applier has a batch");
        let LeasedBatch { tx, writes, parts, until_us } = batch;
        if self.now() >= until_us {
            self.idle(client, worker);
            return Ok(());
        }
        let is_late = matches!(self.reference.tx_state(tx), Some(TxState::Committed(_)));
        self.probes.hit_if(is_late, Probe::AppliedLate);
        for Write { key, version } in writes {
            self.check_write(tx, version.pointer)?;
            self.store.write(key, version);
        }
        self.call_now(client, worker, Call::Applied(tx, parts));
        Ok(())
    }

    /// Handles the reply to a report of applied parts.
    pub(super) fn applied(&mut self, client: usize, worker: usize, tx: WritePointer, status: Status) {
        if let Status::Committed(csn) = status
            && self.job(client, worker).kind == JobKind::Batch
        {
            self.recorder.ended(tx, Some(csn.0), self.clock.now_us());
        }
        self.idle(client, worker);
    }
}
