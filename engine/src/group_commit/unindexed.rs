//! The last groups that a follower has applied, which are not in its conflict index yet.
//!
//! A new leader checks only the transactions that were open before, and those that it begins itself. So a commit that every open
//! snapshot holds is of no use in the index, and after a few groups most are such. Skipping one raises the index's floor: at
//! worst, a transaction is refused as too old.
//!
//! Indexing every group would double a follower's processor time. The price of skipping is that an election first
//! indexes up to 1 MiB. A follower still indexes everything while an old transaction is open, or while none is.

use std::collections::VecDeque;

use seriatim_core::{CommitNumber, Published, RecoveredConflicts, SliceRecord};
use seriatim_quorum::raft::SharedGroup;
use seriatim_wal::Group;

use crate::failure::ReplayError;
use crate::replay::{index_commits, oldest_checked_snapshot};

/// An election indexes at most these groups and bytes, which takes a few milliseconds.
const GROUPS_MAX: usize = 8;
const BYTES_MAX: usize = 1 << 20;
/// With several deciding threads, a begin that is not applied yet may have an older snapshot than all open transactions.
const BEGIN_LAG_GROUPS: usize = 3;
/// A scan of more open transactions would delay an acknowledgement.
const SCANNED_MAX: usize = 1 << 16;

#[derive(Default)]
pub(super) struct Unindexed {
    /// Oldest first. None has slices.
    groups: VecDeque<SharedGroup>,
    bytes: usize,
    needed: Needed,
}

impl Unindexed {
    /// Takes the group that was just applied, and indexes or skips older ones.
    pub fn push(
        &mut self,
        shared: SharedGroup,
        published: &Published,
        conflicts: &mut RecoveredConflicts,
    ) -> Result<(), ReplayError> {
        let group = shared.group();
        self.needed.note_applied(last_commit(&group));
        // A sliced commit takes too long to leave it for an election.
        if group.records().any(|record| SliceRecord::has_kind(record.kind)) {
            self.index_all(conflicts)?;
            return index(conflicts, &group);
        }
        self.bytes += group.header().payload_bytes as usize;
        self.groups.push_back(shared);
        while (self.groups.len() > GROUPS_MAX || self.bytes > BYTES_MAX)
            && let Some(oldest) = self.groups.pop_front()
        {
            let group = oldest.group();
            self.bytes -= group.header().payload_bytes as usize;
            let last = last_commit(&group);
            if self.needed.includes(last, published) { index(conflicts, &group)? } else { conflicts.skip_to(last) }
        }
        Ok(())
    }

    pub fn index_all(&mut self, conflicts: &mut RecoveredConflicts) -> Result<(), ReplayError> {
        self.bytes = 0;
        self.groups.drain(..).try_for_each(|shared| index(conflicts, &shared.group()))
    }
}

fn last_commit(group: &Group<'_>) -> CommitNumber {
    CommitNumber(group.stamp().commits)
}

fn index(conflicts: &mut RecoveredConflicts, group: &Group<'_>) -> Result<(), ReplayError> {
    index_commits(conflicts, group).map_err(|(_, error)| error)
}

/// The commits that an open transaction may conflict with.
#[derive(Default)]
struct Needed {
    /// At most the oldest snapshot at the last scan that found one.
    after: CommitNumber,
    scanned_at: CommitNumber,
    /// The last commit of each of the last groups, oldest first. A scan says nothing of commits after the first.
    recent: [CommitNumber; BEGIN_LAG_GROUPS + 1],
}

impl Needed {
    fn note_applied(&mut self, last: CommitNumber) {
        self.recent.rotate_left(1);
        self.recent[BEGIN_LAG_GROUPS] = last;
    }

    fn note_scan(&mut self, oldest: Option<CommitNumber>) {
        self.after = oldest.map_or(self.after, |oldest| oldest.min(self.recent[0]));
    }

    /// Scans at most two open transactions for each commit, and otherwise answers by an earlier scan.
    fn includes(&mut self, commit: CommitNumber, published: &Published) -> bool {
        let affordable = 2 * (published.csn().0 - self.scanned_at.0) as usize;
        if commit > self.after && published.open_len() <= affordable.min(SCANNED_MAX) {
            self.note_scan(oldest_checked_snapshot(published));
            self.scanned_at = published.csn();
        }
        commit > self.after
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scan_vouches_only_for_groups_that_no_begin_lags_behind() {
        let mut needed = Needed::default();
        let vouched = [10, 20, 30, 40, 50].map(|last| {
            needed.note_applied(CommitNumber(last));
            needed.note_scan(Some(CommitNumber(last)));
            needed.after.0
        });
        assert_eq!(vouched, [0, 0, 0, 10, 20]);
    }
}
