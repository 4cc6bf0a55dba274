//! The conflict state that recovery rebuilds from the log and passes to a new sequencer.

use std::sync::Arc;

use super::Sequencer;
use crate::change_set::ChangeId;
use crate::conflict::ConflictIndex;
use crate::event::IdBytes;
use crate::label_id::LabelId;
use crate::limits::Limits;
use crate::memory::Pages;
use crate::pointer::{CommitNumber, WritePointer};
use crate::recent_commits::RecentCommits;
use crate::slice_record::{SliceAssembler, SliceRecord};

/// The conflict index and the recent commits, before a sequencer uses them.
pub struct RecoveredConflicts {
    index: ConflictIndex,
    winners: RecentCommits,
    slices: SliceAssembler,
    /// The last sliced commit, with those of its IDs that are not in the index yet.
    backlog: Option<(CommitNumber, Vec<[u8; 8]>)>,
}

impl RecoveredConflicts {
    /// An empty state that lacks the commits up to `floor`. A transaction with an older snapshot and IDs to check is
    /// refused as too old.
    ///
    /// # Panics
    /// If the limits contradict each other.
    pub fn new(limits: &Limits, floor: CommitNumber) -> RecoveredConflicts {
        if let Err(error) = limits.check() {
            panic!("limits: {error}");
        }
        let pages = if limits.large_pages { Pages::Large } else { Pages::Small };
        let index = ConflictIndex::new(limits.conflict_index_bytes, pages, floor);
        RecoveredConflicts::of_parts(index, RecentCommits::new(limits.winners))
    }

    fn of_parts(index: ConflictIndex, winners: RecentCommits) -> RecoveredConflicts {
        RecoveredConflicts { index, winners, slices: SliceAssembler::default(), backlog: None }
    }

    pub(crate) fn into_parts(mut self) -> (ConflictIndex, RecentCommits) {
        self.catch_up(usize::MAX);
        (self.index, self.winners)
    }

    /// Marks the commits up to `floor` as missing, for example because an image from another member covers them.
    pub fn raise_floor(&mut self, floor: CommitNumber) {
        self.skip_to(floor);
        self.slices = SliceAssembler::default();
    }

    /// The same for commits that have no slices, so that a sliced commit under way stays whole.
    pub fn skip_to(&mut self, floor: CommitNumber) {
        self.index.raise_floor(floor);
    }

    /// Reuses the memory of a stopped sequencer, if this is the last reference to it. Its decisions may never have
    /// become durable, so the whole index is cleared, which takes 0.1 s, and lacks the commits up to `floor`.
    pub fn reclaim(sequencer: Arc<Sequencer>, floor: CommitNumber) -> Option<RecoveredConflicts> {
        let (mut index, winners) = Arc::into_inner(sequencer)?.into_parts();
        index.clear(floor);
        Some(RecoveredConflicts::of_parts(index, winners))
    }

    /// The conflict state of a stopped sequencer as of its last published commit. Later commits may never become
    /// durable and are removed; if there are any, the whole index is read once. Only IDs that share a bucket with
    /// theirs become too old to check. `slices` holds the published slices of a commit that may still follow.
    pub fn rewind(sequencer: Sequencer, published: CommitNumber, slices: SliceAssembler) -> RecoveredConflicts {
        let decided = sequencer.decided_csn();
        let (mut index, mut winners) = sequencer.into_parts();
        if decided > published {
            index.rewind(published);
        }
        winners.rewind(published, decided);
        RecoveredConflicts { slices, ..RecoveredConflicts::of_parts(index, winners) }
    }

    /// Faults in the index before the first commit. Meant for huge pages: the kernel needs 0.3 ms to zero one, and 100
    /// ms if it must compact memory first. Takes a fraction of a second, or two seconds on a busy machine.
    pub fn take_memory(&self) {
        self.index.touch();
    }

    /// Prefetches the buckets of IDs that will be added soon.
    pub fn prefetch(&self, stored: impl IntoIterator<Item = ChangeId>) {
        self.index.prefetch(stored.into_iter());
    }

    /// Adds the commit with this number, with the IDs that it stored. Commits are added in their order.
    pub fn remember(&mut self, csn: CommitNumber, tx: WritePointer, stored: impl IntoIterator<Item = ChangeId>) {
        self.winners.put(csn, tx, LabelId::NONE);
        self.index.remember(csn, stored.into_iter());
    }

    /// Adds a record of a sliced commit; `csn` is the last commit up to and including it. The IDs enter the index by
    /// [`RecoveredConflicts::catch_up`], at the latest when a sequencer starts from this state.
    pub fn remember_sliced(&mut self, csn: CommitNumber, record: SliceRecord<'_>) {
        let ids = self.slices.take(record);
        let SliceRecord::Commit { tx, .. } = record else { return };
        self.catch_up(usize::MAX);
        self.winners.put(csn, tx, LabelId::NONE);
        match ids {
            Some(ids) => self.backlog = Some((csn, ids)),
            // An image covers some of its slices.
            None => self.raise_floor(csn),
        }
    }

    /// Moves at most `ids_max` IDs of a sliced commit into the index. True when none is left.
    pub fn catch_up(&mut self, ids_max: usize) -> bool {
        let Some((csn, ids)) = &mut self.backlog else { return true };
        let left = ids.len().saturating_sub(ids_max);
        self.index.remember_late(*csn, IdBytes::new(&ids[left..]).iter());
        ids.truncate(left);
        self.backlog.take_if(|_| left == 0).is_some()
    }
}
