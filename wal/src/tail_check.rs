//! That something follows what looks like the end of the log.
//!
//! A group is written only when the one before is durable. So a group anywhere behind the end proves that what lies there was
//! whole once, and is damage. To be sure that there is none, everything behind the end is looked at, which takes longer than
//! reading a short log; and all it can bring is a refusal. So the log is replayed meanwhile.

use std::sync::Arc;

use crate::error::{OpenError, Successor};
use crate::field::BLOCK_BYTES;
use crate::group::{Fault, GroupHeader};
use crate::identity::SequencerId;
use crate::segment::Origin;
use crate::storage::{FETCH_BYTES, FileBytes};

/// Bytes that may hold a group which proves that a place before them is damaged.
pub(crate) struct Suspicion {
    bytes: Arc<FileBytes>,
    /// Where the log seems to end, which is the first block that may hold it.
    from: usize,
    group: Wanted,
    /// The file that is looked into.
    file: String,
    /// The place that is damaged then, and what is wrong there.
    offset: u64,
    fault: Fault,
}

/// Which groups are proof.
enum Wanted {
    /// Those of this use of a segment.
    Of(Origin),
    /// Those of a segment, whatever use of it they name.
    OfSegment(SequencerId, u64),
}

impl Suspicion {
    /// That a group of this use of a segment was written for a block behind `from`.
    pub(crate) fn of_this_use(
        origin: Origin,
        bytes: Arc<FileBytes>,
        from: usize,
        (file, offset): (String, u64),
        fault: Fault,
    ) -> Suspicion {
        Suspicion { bytes, from, group: Wanted::Of(origin), file, offset, fault }
    }

    /// The same of any use of it.
    pub(crate) fn of_any_use(
        store: SequencerId,
        segment: u64,
        bytes: Arc<FileBytes>,
        from: usize,
        (file, offset): (String, u64),
        fault: Fault,
    ) -> Suspicion {
        Suspicion { bytes, from, group: Wanted::OfSegment(store, segment), file, offset, fault }
    }

    fn clear(self) -> Result<(), OpenError> {
        let is_proof = |at: usize| match self.group {
            Wanted::Of(origin) => GroupHeader::is_successor(&self.bytes, at, origin, self.from),
            Wanted::OfSegment(store, segment) => GroupHeader::salt_at(&self.bytes, at).is_some_and(|salt| {
                GroupHeader::is_successor(&self.bytes, at, Origin { store, segment, salt }, self.from)
            }),
        };
        for start in (self.from..self.bytes.len()).step_by(FETCH_BYTES) {
            let part = start..self.bytes.len().min(start + FETCH_BYTES);
            self.bytes.fetch(part.clone()).map_err(|source| OpenError::Io {
                action: "read",
                file: self.file.clone(),
                source,
            })?;
            if let Some(found) = part.clone().step_by(BLOCK_BYTES).find(|at| is_proof(*at)) {
                let successor = Some(Successor { file: self.file.clone(), offset: found as u64 });
                return Err(OpenError::Corrupt { file: self.file, offset: self.offset, fault: self.fault, successor });
            }
            // From the beginning, since a page fault also maps pages before its address.
            self.bytes.release(self.from..part.end);
        }
        Ok(())
    }
}

/// All that have to be cleared before anybody acts on what was found.
#[derive(Default)]
pub(crate) struct Suspicions(Vec<Suspicion>);

impl Suspicions {
    pub(crate) fn push(&mut self, suspicion: Suspicion) {
        self.0.push(suspicion);
    }

    /// Looks for every proof.
    ///
    /// # Errors
    /// If there is one.
    #[must_use = "a suspicion that is not cleared lets damage pass for the end of the log"]
    pub(crate) fn clear(self) -> Result<(), OpenError> {
        self.0.into_iter().try_for_each(Suspicion::clear)
    }
}
