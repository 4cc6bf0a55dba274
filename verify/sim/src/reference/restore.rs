//! Takes the reference model back to an earlier commit, as a restore does with the sequencer.

use seriatim_core::feed::Timeline;
use seriatim_core::{CommitNumber, WritePointer};

use super::{Reference, TxState};
use crate::violation::CheckResult;

/// The commits for which a backup waits to get a point among those of one entries record.
pub(super) const BACKUP_COMMITS_MAX: u64 = 12;

/// A copy of the model that is wanted, or has been made, directly after a commit.
#[derive(Clone, Default)]
pub(crate) enum Backup {
    #[default]
    None,
    After(u64),
    Made(Box<Reference>),
}

impl Reference {
    /// Goes back to `backup`, on a new timeline. The next group is the second of the restored directory.
    pub fn restore(&mut self, backup: Reference, timeline: Timeline) -> CheckResult {
        let later = std::mem::replace(self, backup);
        (self.next_lsn, self.sequencer_ms, self.slices) = (2, 0, Default::default());
        self.maintenance.keep_requests_of(later.maintenance);
        self.feed.fork(timeline, CommitNumber(self.csn()));
        // Open transactions become invalid as if on request. Those that the log does not have yet are unaccounted.
        self.transactions.retain(|_, known| known.tx_state != TxState::Issued);
        self.transactions
            .values_mut()
            .filter(|known| !known.tx_state.has_ended())
            .for_each(|known| known.requested.invalidate = true);
        self.recent.retain(|tx| self.transactions.contains_key(tx));
        self.run_first = u64::MAX;
        let lost: Vec<(&WritePointer, _)> =
            later.transactions.iter().filter(|(tx, _)| !self.transactions.contains_key(tx)).collect();
        lost.into_iter().try_for_each(|(tx, known)| self.record_issued(*tx, known.snapshot, 0, None))
    }
}
