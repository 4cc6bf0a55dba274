//! Converts between snapshot files and the published state.

use std::collections::BTreeMap;

use seriatim_core::{Kind, OUTCOMES_MAX_DEFAULT, Published, SequencerTime, WritePointer};

use super::{InProgress, InProgressKind, SnapshotFile};

impl SnapshotFile {
    /// The snapshot of a published state, taken at `time_ms` since the Unix epoch.
    ///
    /// The intervals that a crash left unaccounted are left out: they are too long to list, and no Tephra client was given
    /// a pointer in them. The interval of a restore is left out too, so its writes must be gone from the tables.
    pub fn of(state: &Published, time_ms: u64) -> SnapshotFile {
        let entry = |pointer, deadline: SequencerTime, settled: WritePointer, kind| InProgress {
            pointer,
            expires_ms: i64::try_from(time_ms.saturating_add(deadline.0.saturating_sub(state.time().0)))
                .unwrap_or(i64::MAX),
            settled: settled.0.cast_signed(),
            kind,
            checkpoints: state.checkpoints(pointer).to_vec(),
        };
        // These remain for atomic batches, and for begins that are not logged yet.
        let others = state.pointers_in_progress(WritePointer(0));
        let mut in_progress: BTreeMap<_, _> = others
            .map(|pointer| (pointer, entry(pointer, state.time(), WritePointer(0), InProgressKind::Long)))
            .collect();
        for open in state.iter_open() {
            let kind = if open.kind == Kind::Long { InProgressKind::Long } else { InProgressKind::Short };
            in_progress.insert(open.tx, entry(open.tx, open.deadline, open.settled, kind));
            for &pointer in state.checkpoints(open.tx) {
                in_progress.insert(pointer, entry(pointer, open.deadline, open.settled, InProgressKind::Checkpoint));
            }
        }
        SnapshotFile {
            time_ms: time_ms.cast_signed(),
            read_pointer: state.read_pointer(),
            write_pointer: WritePointer(state.first_free().0.saturating_sub(1)),
            invalid: state.invalid().pointers.iter().collect(),
            in_progress: in_progress.into_values().collect(),
        }
    }

    /// Makes region servers keep every version above `bound`, which is settled for all readers.
    ///
    /// They merge the versions below the first pointer in progress, although that transaction may have begun before one of
    /// them committed, and needs the one before. So an entry is put first. It is the last pointer of a millisecond, which
    /// is issued only at a million pointers a millisecond.
    pub fn keep_versions_above(&mut self, bound: WritePointer) {
        let first = self.in_progress.first().map_or(WritePointer::MAX, |first| first.pointer);
        if bound >= self.read_pointer || bound.0 + 1 >= first.0 {
            return;
        }
        let pointer = WritePointer(WritePointer::at_ms(bound.ms_since_epoch()).0.saturating_sub(1).max(1));
        let (expires_ms, kind) = (self.time_ms, InProgressKind::Short);
        self.in_progress.insert(0, InProgress { pointer, expires_ms, settled: 0, kind, checkpoints: Vec::new() });
    }

    /// Makes every pointer in progress invalid. Another manager could not check those transactions for conflicts.
    pub fn invalidate_in_progress(&mut self) {
        self.invalid = self.excluded().collect();
        self.invalid.sort_unstable();
        self.invalid.dedup();
        self.in_progress.clear();
    }

    /// The state of a sequencer that continues after this snapshot. Transactions in progress become invalid.
    pub fn to_published(&self) -> Published {
        Published::continuing(self.write_pointer, self.excluded(), OUTCOMES_MAX_DEFAULT)
    }
}
