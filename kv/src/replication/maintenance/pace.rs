//! Slows committing threads down to the speed of a store that is behind.
//!
//! While entries are held back, no commit waits, so a fast writer can leave a backlog that takes the store longer than a
//! client's timeout. A committing thread therefore does not wait for the whole backlog. It waits until the store has
//! taken as many bytes as the thread has found unapplied, after those of the threads that are waiting already. So this
//! process commits no faster than the store takes entries, and the wait does not depend on the backlog's length.

use seriatim_core::CommitNumber;
use seriatim_core::feed::Timeline;

/// The progress of one store, and the committing threads that wait for it.
#[derive(Clone, Default)]
pub(super) struct Pace {
    /// The bytes of all entries that this process has applied to the store.
    applied: u64,
    /// The last of those entries. Two threads may apply the same entry, which must count once.
    last_applied: CommitNumber,
    /// The timeline of that entry. After a restore, new entries get the numbers of the undone entries.
    timeline: Option<Timeline>,
    /// The bytes of all waits that have not ended.
    awaited: u64,
}

/// The wait of one committing thread.
pub(super) struct Wait {
    bytes: u64,
    /// The total of applied bytes at which the thread may go on.
    pub until: u64,
}

impl Pace {
    /// Counts the entries that the store has, each with its bytes, newest first. Returns the total of applied bytes.
    pub fn note_applied(
        &mut self,
        timeline: Timeline,
        newest_first: impl Iterator<Item = (CommitNumber, usize)>,
    ) -> u64 {
        if self.timeline.replace(timeline) != Some(timeline) {
            self.last_applied = CommitNumber(0);
        }
        let counted = self.last_applied;
        for (csn, bytes) in newest_first.take_while(|(csn, _)| *csn > counted) {
            self.applied += bytes as u64;
            self.last_applied = self.last_applied.max(csn);
        }
        self.applied
    }

    pub fn begin_wait(&mut self, bytes: u64) -> Wait {
        self.awaited += bytes;
        Wait { bytes, until: self.applied + self.awaited }
    }

    pub fn has_reached(&self, wait: &Wait) -> bool {
        self.applied >= wait.until
    }

    pub fn end_wait(&mut self, wait: Wait) {
        self.awaited -= wait.bytes;
    }
}
