//! Distinguishes a damaged log from a torn last write by scanning for groups after the apparent end.
//!
//! Each header says how far the segment was durable when its write began. If that is beyond the apparent end, the log
//! once continued and is now damaged. Ruling that out takes a scan of all remaining blocks, which is slower than
//! reading a short log. The scan can only make opening fail, so it runs in parallel with replay.

use std::sync::Arc;

use crate::error::{OpenError, Successor};
use crate::field::BLOCK_BYTES;
use crate::group::{Fault, GroupHeader};
use crate::identity::{Origin, SequencerId};
use crate::storage::{FETCH_BYTES, FileBytes};

/// A pending scan of one file for a group header that would prove earlier damage.
pub(crate) struct TailCheck {
    bytes: Arc<FileBytes>,
    /// Offset of the apparent end, where the scan starts.
    from: usize,
    proof: Proof,
    file: String,
    /// The offset and fault to report if the scan finds a header.
    offset: u64,
    fault: Fault,
}

/// The group headers that count as proof.
pub(crate) enum Proof {
    /// Headers of one file generation.
    Generation(Origin),
    /// Headers with this segment number, of any generation.
    AnyGeneration(SequencerId, u64),
}

impl TailCheck {
    /// Scans for a header that is such a `proof` and was written after the group at `from` was durable.
    pub(crate) fn new(proof: Proof, bytes: Arc<FileBytes>, from: usize, place: (String, u64), fault: Fault) -> Self {
        TailCheck { bytes, from, proof, file: place.0, offset: place.1, fault }
    }

    fn run(self) -> Result<(), OpenError> {
        let is_proof = |at: usize| match self.proof {
            Proof::Generation(origin) => GroupHeader::is_successor(&self.bytes, at, origin, self.from),
            Proof::AnyGeneration(store, segment) => GroupHeader::salt_at(&self.bytes, at).is_some_and(|salt| {
                GroupHeader::is_successor(&self.bytes, at, Origin { store, segment, salt }, self.from)
            }),
        };
        for start in (self.from - self.from % FETCH_BYTES..self.bytes.len()).step_by(FETCH_BYTES) {
            let part = start.max(self.from)..self.bytes.len().min(start + FETCH_BYTES);
            self.bytes.fetch(part.clone()).map_err(|source| OpenError::Io {
                action: "read",
                file: self.file.clone(),
                source,
            })?;
            if let Some(found) = part.clone().step_by(BLOCK_BYTES).find(|at| is_proof(*at)) {
                let successor = Some(Successor { file: self.file.clone(), offset: found as u64 });
                return Err(OpenError::Corrupt { file: self.file, offset: self.offset, fault: self.fault, successor });
            }
            // The next parts reuse the memory. From the beginning, since a page fault also maps earlier pages.
            self.bytes.release(self.from..part.end);
        }
        Ok(())
    }
}

/// The scans that must pass before the result of recovery is used.
#[derive(Default)]
pub(crate) struct TailChecks(Vec<TailCheck>);

impl TailChecks {
    pub(crate) fn push(&mut self, check: TailCheck) {
        self.0.push(check);
    }

    /// Runs every scan.
    ///
    /// # Errors
    /// If a scan proves damage or cannot read its file.
    #[must_use = "ignoring the result would mistake damage for the end of the log"]
    pub(crate) fn run(self) -> Result<(), OpenError> {
        self.0.into_iter().try_for_each(TailCheck::run)
    }
}
