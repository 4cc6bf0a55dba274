//! The last groups that a follower has applied, which are not in its conflict index yet.
//!
//! A new leader checks only the transactions that were open before, and those that it begins itself. So a commit that every open
//! snapshot holds is of no use in the index, and after a few groups most are such. Skipping one raises the index's floor: at
//! worst, a transaction is refused as too old.

use std::collections::VecDeque;

use seriatim_core::{CommitNumber, Published, RecoveredConflicts, SliceRecord};
use seriatim_quorum::raft::SharedGroup;
use seriatim_wal::Group;

use crate::failure::ReplayError;
use crate::replay::{index_commits, oldest_checked_snapshot};

/// An election indexes at most these groups and bytes, which takes a few milliseconds.
const GROUPS_MAX: usize = 8;
const BYTES_MAX: usize = 1 << 20;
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
            let last = CommitNumber(group.stamp().commits);
            if self.needed.includes(last, published) { index(conflicts, &group)? } else { conflicts.skip_to(last) }
        }
        Ok(())
    }

    pub fn index_all(&mut self, conflicts: &mut RecoveredConflicts) -> Result<(), ReplayError> {
        self.bytes = 0;
        self.groups.drain(..).try_for_each(|shared| index(conflicts, &shared.group()))
    }
}

fn index(conflicts: &mut RecoveredConflicts, group: &Group<'_>) -> Result<(), ReplayError> {
    index_commits(conflicts, group).map_err(|(_, error)| error)
}

/// The commits that an open transaction may conflict with.
#[derive(Default)]
struct Needed {
    /// The oldest snapshot at the last scan that found one. Begins that are logged later have newer ones.
    after: CommitNumber,
    scanned_at: CommitNumber,
}

impl Needed {
    /// Scans at most two open transactions for each commit, and otherwise answers by an earlier scan.
    fn includes(&mut self, commit: CommitNumber, published: &Published) -> bool {
        let affordable = 2 * (published.csn().0 - self.scanned_at.0) as usize;
        if commit > self.after && published.open_len() <= affordable.min(SCANNED_MAX) {
            self.after = oldest_checked_snapshot(published).unwrap_or(self.after);
            self.scanned_at = published.csn();
        }
        commit > self.after
    }
}
