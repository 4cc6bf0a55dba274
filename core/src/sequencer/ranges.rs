//! The ranges of commits with writes: whether an entry has changed a row that a commit has scanned, and whether a commit would
//! change a row in a range that is reserved.
//!
//! This state is part of the ledger of feeds. Every commit with writes takes its number under the ledger's mutex, and adds its
//! rows before it unlocks. A commit's ranges are checked under the same lock as it takes its own number. So the check sees the rows
//! of exactly the entries before the commit, and needs no memory ordering of its own. Nothing here is logged.
//!
//! A feed pays for this only from its first commit with ranges on, and until no commit has had ranges for long.

use std::collections::BTreeMap;

use super::Sequencer;
use super::reservations::Rank;
use crate::change_set::{ChangeId, ChangeSet};
use crate::conflict::Verdict;
use crate::feed::rows::{ChangedRow, RowRanges};
use crate::feed::validation::Validation;
use crate::feed::{FeedError, FeedId, FeedWrites};
use crate::pointer::{CommitNumber, WritePointer};
use crate::recent_rows::{Incomplete, RecentRows};

#[derive(Default)]
pub(super) struct Ranges {
    recent: BTreeMap<FeedId, RecentRows>,
    /// The ranges of the reservations that are in force.
    reserved: BTreeMap<Rank, (FeedId, RowRanges)>,
}

impl Ranges {
    /// Whether any feed's rows are kept.
    #[inline]
    pub fn is_used(&self) -> bool {
        !self.recent.is_empty()
    }

    #[inline]
    pub fn has_reservations(&self) -> bool {
        !self.reserved.is_empty()
    }

    /// The rows of a feed, which are kept from now on. `last` is the number of the last decided commit.
    fn recent_of(&mut self, feed: FeedId, last: CommitNumber) -> &mut RecentRows {
        self.recent.entry(feed).or_insert_with(|| RecentRows::after(last))
    }

    pub fn add_piece(&mut self, tx: WritePointer, piece: &FeedWrites<'_>) {
        if let Some(recent) = self.recent.get_mut(&piece.feed) {
            recent.add_piece(tx, piece);
        }
    }

    pub fn add_entry(&mut self, tx: WritePointer, csn: CommitNumber, last: &FeedWrites<'_>) {
        if let Some(recent) = self.recent.get_mut(&last.feed) {
            recent.add_entry(tx, csn, last);
        }
    }

    pub fn reserve(&mut self, rank: Rank, (feed, ranges): (FeedId, RowRanges), last: CommitNumber) {
        self.recent_of(feed, last);
        self.reserved.insert(rank, (feed, ranges));
    }

    pub fn release(&mut self, rank: Rank) {
        self.reserved.remove(&rank);
    }

    /// The reservations in whose ranges the writes of `tx` would change a row, oldest first, each with that row's change ID.
    pub fn reserving(&self, tx: WritePointer, writes: &FeedWrites<'_>) -> impl Iterator<Item = (Rank, ChangeId)> {
        let of_feed = self.reserved.iter().filter(|(_, (feed, _))| *feed == writes.feed);
        of_feed.filter_map(move |(rank, (feed, ranges))| {
            let id_of = |change: ChangedRow<'_>| change.change_id();
            Some((*rank, self.recent.get(feed)?.find_in_entry((tx, writes), ranges, id_of)?))
        })
    }

    /// Frees the rows that are no longer needed, now that the commits up to `published` are published.
    pub fn trim(&mut self, published: CommitNumber, has_feed: impl Fn(&FeedId) -> bool, sequencer: &Sequencer) {
        let Ranges { recent, reserved } = self;
        recent.retain(|feed, rows| {
            let is_in_use = rows.trim(published, |tx| sequencer.look(tx).is_some());
            has_feed(feed) && (is_in_use || reserved.values().any(|(reserved_in, _)| reserved_in == feed))
        });
    }
}

impl Sequencer {
    /// Returns why a commit with writes has to be refused over a range, if it has to. The caller holds the ledger until the
    /// commit has its number.
    ///
    /// # Errors
    /// [`FeedError::NeedsValidation`] if rows since the snapshot are unknown.
    pub(super) fn check_ranges(
        &self,
        state: &mut Ranges,
        (tx, snapshot): (WritePointer, CommitNumber),
        (changes, writes): (&ChangeSet, &FeedWrites<'_>),
        validation: Option<&Validation>,
    ) -> Result<Option<Verdict>, FeedError> {
        if let Some(Validation { ranges, ranges_validated_to, .. }) =
            validation.filter(|validation| !validation.ranges.is_empty())
        {
            match state.recent_of(writes.feed, self.decided_csn()).find(ranges, snapshot.max(*ranges_validated_to)) {
                Ok(Some(hit)) => return Ok(Some(Verdict::Conflict { id: hit.range.id(), csn: hit.csn })),
                Ok(None) => {}
                Err(Incomplete) => return Err(FeedError::NeedsValidation { needs_ids: false }),
            }
        }
        Ok(state.reserving(tx, writes).find_map(|(rank, row_id)| {
            // The writer has to recognise the ID, to wait in its queue. The row of an add has no ID, but its counter is read.
            let is_known = changes.writes.contains(&row_id);
            let id = changes.reads.first().or(changes.writes.first()).filter(|_| !is_known).unwrap_or(&row_id);
            self.refusal_by_range(tx, rank, *id)
        }))
    }
}
