//! What earlier commits left behind for later ones to be checked against. Recovery fills it while it replays the log.

use std::sync::Arc;

use crate::change_set::ChangeId;
use crate::conflict::ConflictIndex;
use crate::event::IdBytes;
use crate::labels::LabelId;
use crate::limits::Limits;
use crate::memory::Pages;
use crate::pointer::{CommitNumber, WritePointer};
use crate::recent_commits::RecentCommits;
use crate::sequencer::Sequencer;
use crate::slice_record::{SliceAssembler, SliceRecord};

/// The conflict index and the winners' names, before anybody decides.
pub struct RecoveredConflicts {
    index: ConflictIndex,
    winners: RecentCommits,
    slices: SliceAssembler,
    /// The last sliced commit, with those of its ids that are not in the index yet.
    backlog: Option<(CommitNumber, Vec<[u8; 8]>)>,
}

impl RecoveredConflicts {
    /// A history that knows nothing about commits up to `floor`: whoever began on a snapshot before it, and would have
    /// to be checked, is refused as too old.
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

    /// Commits up to `floor` are missing from here on, as a state with all of them has come from elsewhere.
    pub fn raise_floor(&mut self, floor: CommitNumber) {
        self.index.raise_floor(floor);
        self.slices = SliceAssembler::default();
    }

    /// Takes back the memory of a sequencer that decides no more, if nobody else looks at it. What it decided may never have
    /// happened, so nothing is known about commits up to `floor`. Clears all of it, which takes a tenth of a second.
    pub fn reclaim(sequencer: Arc<Sequencer>, floor: CommitNumber) -> Option<RecoveredConflicts> {
        let (mut index, winners) = Arc::into_inner(sequencer)?.into_parts();
        index.clear(floor);
        Some(RecoveredConflicts::of_parts(index, winners))
    }

    /// The history of a sequencer that decides no more, as of its last published commit. Later commits may never happen and are
    /// forgotten; if there are any, the whole index is read once. Only ids that share a bucket with theirs become too old to check.
    /// `slices` holds the published slices of a commit that may still follow.
    pub fn rewind(sequencer: Sequencer, published: CommitNumber, slices: SliceAssembler) -> RecoveredConflicts {
        let decided = sequencer.decided_csn();
        let (mut index, mut winners) = sequencer.into_parts();
        if decided > published {
            index.rewind(published);
        }
        winners.rewind(published, decided);
        RecoveredConflicts { slices, ..RecoveredConflicts::of_parts(index, winners) }
    }

    /// Takes the memory that commits will need before anybody decides; for large pages, of which the system clears one in 0.3 ms,
    /// and in 100 where it has to make room for it first. Takes a fraction of a second, and two seconds on a busy machine.
    pub fn take_memory(&self) {
        self.index.touch();
    }

    /// Asks the memory for the places of ids that are to be added soon.
    pub fn prefetch(&self, stored: impl IntoIterator<Item = ChangeId>) {
        self.index.prefetch(stored.into_iter());
    }

    /// Adds the commit with this number, with the ids that it stored. Commits are added in their order.
    pub fn remember(&mut self, csn: CommitNumber, tx: WritePointer, stored: impl IntoIterator<Item = ChangeId>) {
        self.winners.put(csn, tx, LabelId::NONE);
        self.index.remember(csn, stored.into_iter());
    }

    /// Adds a record of a sliced commit; `csn` is the last commit up to and including it. The ids enter the index by
    /// [`RecoveredConflicts::catch_up`], at the latest when a sequencer starts from this history.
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

    /// Moves at most `ids_max` ids of a sliced commit into the index. True when none is left.
    pub fn catch_up(&mut self, ids_max: usize) -> bool {
        let Some((csn, ids)) = &mut self.backlog else { return true };
        let left = ids.len().saturating_sub(ids_max);
        self.index.remember_late(*csn, IdBytes::new(&ids[left..]).iter());
        ids.truncate(left);
        self.backlog.take_if(|_| left == 0).is_some()
    }
}
