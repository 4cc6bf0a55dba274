//! Counts of logged events by kind, and sync times. The group commit owns them, so the counts need no synchronisation.

use std::time::Duration;

use seriatim_core::event::{Event, EventKind};
use seriatim_core::{BulkEnds, InvalidCause};

/// Totals since the start.
#[derive(Default)]
pub(crate) struct Tally {
    pub begun: u64,
    pub refused: u64,
    pub aborted: u64,
    pub invalidated: u64,
    /// The part of `invalidated` that missed a deadline.
    pub expired: u64,
    /// Times that the last two groups took to become durable.
    last_syncs: [Duration; 2],
}

impl Tally {
    pub(crate) fn note(&mut self, event: &Event) {
        match event {
            Event::Begin(begin) => self.begun += u64::from(begin.count),
            Event::Refused { .. } => self.refused += 1,
            Event::Aborted { .. } => self.aborted += 1,
            Event::Invalidated { cause, .. } => {
                self.invalidated += 1;
                self.expired += u64::from(*cause == InvalidCause::Expired);
            }
            _ => {}
        }
    }

    pub(crate) fn note_bulk(&mut self, bulk: &BulkEnds) {
        if bulk.kind() == EventKind::Aborted {
            self.aborted += bulk.iter().len() as u64;
        }
    }

    /// Records the time that a group took to become durable.
    pub(crate) fn note_sync(&mut self, took: Duration) {
        self.last_syncs = [self.last_syncs[1], took];
    }

    /// The time that the next group is expected to take. A single slow one does not count.
    pub(crate) fn expected_sync(&self) -> Duration {
        self.last_syncs[0].min(self.last_syncs[1])
    }
}

#[cfg(test)]
mod tests {
    use seriatim_core::WritePointer;

    use super::*;

    #[test]
    fn expiry_counts_as_invalidation_and_commits_are_skipped() {
        let (mut tally, tx) = (Tally::default(), WritePointer(1));
        let invalidated = |cause| Event::Invalidated { tx, cause };
        let commit = Event::Commit { tx, stored: Default::default() };
        for event in [commit, invalidated(InvalidCause::Asked), invalidated(InvalidCause::Expired)] {
            tally.note(&event);
        }
        assert_eq!((tally.invalidated, tally.expired), (2, 1));
        assert_eq!([tally.begun, tally.refused, tally.aborted], [0; 3]);
    }
}
