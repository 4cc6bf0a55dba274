//! Validates a transaction against the entries of the feed, where the sequencer cannot.
//!
//! A transaction loses only to a commit that has changed what it wrote or, if it is serializable, what it read. The sequencer
//! decides that from its conflict index and from the rows of the latest entries. But the index forgets, and the rows reach back
//! only for about a second of a fast load, and not past a restart. The sequencer then answers `NeedsValidation`, and the transaction
//! stays open:
//!
//! ```text
//!  snapshot                                    validated_to              commit
//!  ────┼──── this process reads the feed ──────────┼──── the sequencer ───┼────▶ commit numbers
//! ```
//!
//! This process reads only published entries, which no failover takes back, so `validated_to` holds for every later leader. A restore
//! does take entries back, but it also ends every open transaction. A transaction is too old only if the history lacks an entry
//! since its snapshot.
//!
//! The sequencer asks for the ranges first, and for the change IDs only in a second answer. The entries of a long transaction take
//! seconds to read, so the pass for the ranges also notes how far the IDs are unchanged.

use rustc_hash::FxHashSet;
use seriatim_core::feed::rows::{ChangedRow, RowRanges};
use seriatim_core::feed::{FeedError, FeedPiece, FeedPosition, Follow};
use seriatim_core::{ChangeId, CommitError, CommitNumber, Snapshot, WritePointer};

use super::feed::entry::{Pieces, changed_rows, is_empty};
use super::generations::{self, Generation, all_clearing_ids};
use super::io::{self, Io};
use super::moves::marker_id;
use super::prepared::Prepared;
use super::{Hooks, Logged, kind_conflicts, owners};
use crate::counter::rows::key_row;
use crate::error::Error;
use crate::read::row::change_id;
use crate::store::is_reserved;
use crate::tx::touched::FirstExpiry;

/// A commit is too old if the sequencer forgets so quickly that this many validations do not catch up with it.
const ROUNDS_MAX: u32 = 32;

/// A row that an entry changes, with the value that the entry writes.
type RowWithValue<'a> = (ChangedRow<'a>, Option<&'a [u8]>);

/// What a transaction must not lose to, in the entries that it is not validated against yet.
struct Watched<'a> {
    ranges: &'a RowRanges,
    /// The change IDs that the transaction writes or reads.
    ids: FxHashSet<ChangeId>,
    first_expiry: Option<FirstExpiry>,
    hooks: Hooks,
}

impl Watched<'_> {
    /// The change ID of a range of the transaction that has any of these rows of an entry, if there is such a range.
    fn changed_range(&self, rows: &[RowWithValue<'_>]) -> Option<ChangeId> {
        let hit = rows.iter().find_map(|(change, _)| self.ranges.hit_by(*change));
        hit.filter(|_| self.hooks.checks_ranges_in_feed()).map(|range| range.id())
    }

    /// A change ID of the transaction that this whole entry has written or marked, if there is any. `rows` are the entry's rows.
    fn changed_id(&self, entry: &FeedPiece, rows: &[RowWithValue<'_>]) -> Result<Option<ChangeId>, Error> {
        for row in rows.iter().filter(|_| self.hooks.checks_ids_in_feed()) {
            if let Some(id) = declared_among(&self.ids, entry, *row, self.hooks)? {
                return Ok(Some(id));
            }
        }
        // No entry shows the marks for expired values. But only a transaction that is younger than a deadline has such a mark.
        let expired = self.first_expiry.filter(|first| first.deadline < entry.tx).map(|first| first.id);
        Ok(expired.or(is_empty(&entry.bytes).then(marker_id).filter(|marker| self.ids.contains(marker))))
    }
}

/// Finds a change ID in `ids` that the commit of this change has written or marked. It is the inverse of `prepared.rs`, and of the
/// other code that builds change sets, apart from marks of prefixes and of expiries.
fn declared_among(
    ids: &FxHashSet<ChangeId>,
    entry: &FeedPiece,
    (ChangedRow { row, .. }, value): RowWithValue<'_>,
    hooks: Hooks,
) -> Result<Option<ChangeId>, Error> {
    let own = key_row(row).map_or_else(|| change_id(row), |counter| change_id(&counter).adds());
    if ids.contains(&own) {
        return Ok(Some(own));
    }
    if !is_reserved(row) || !hooks.checks_drops_in_feed() {
        return Ok(None);
    }
    let owned = owners::table_of(row)?.filter(|_| value.is_some_and(|owner| !owner.is_empty()));
    let marks = match (Generation::table_of(row)?.or(owned), generations::table_of_kind(row), value) {
        (Some(cleared), ..) => Vec::from_iter(all_clearing_ids(&cleared)),
        (_, Some(table), Some(kind)) => {
            let table = table.with_stored_kind(kind)?;
            let may_be_altered = table.expires() && changed_rows(&entry.bytes)?.count() == 1;
            kind_conflicts::marks(&table).chain(all_clearing_ids(&table).filter(|_| may_be_altered)).collect()
        }
        (_, Some(table), None) => Vec::from_iter(kind_conflicts::marks_of_removal(&table)),
        _ => Vec::new(),
    };
    Ok(marks.into_iter().find(|mark| ids.contains(mark)))
}

impl Logged {
    /// Validates the commit of `tx` against the entries that are published now, after the sequencer has answered `NeedsValidation`.
    /// Returns the refusal if the transaction has lost, or if an entry is gone. Otherwise `prepared` has to be sent again.
    pub async fn validate(
        &self,
        io: &impl Io,
        (tx, snapshot): (WritePointer, &Snapshot),
        prepared: &mut Prepared,
        needs_ids: bool,
    ) -> Result<Option<CommitError>, Error> {
        let changes = &prepared.changes;
        let ids = changes.writes.iter().chain(&changes.reads).copied().collect();
        let checks = prepared.checks.get_or_insert_default();
        checks.rounds += 1;
        let validation = &mut checks.validation;
        // The ranges are validated in every round, so they are never behind the IDs.
        let validated_to =
            snapshot.csn.max(if needs_ids { checks.ids_unchanged_to } else { validation.ranges_validated_to });
        let mut watches_ids = snapshot.csn.max(checks.ids_unchanged_to) == validated_to;
        let watched =
            Watched { ranges: &validation.ranges, ids, first_expiry: checks.first_expiry, hooks: self.hooks() };
        let mut after = FeedPosition { timeline: self.cover(io, snapshot).await?, csn: validated_to };
        let mut pieces = Pieces::default();
        let mut goal = None::<CommitNumber>;
        while goal.is_none_or(|goal| after.csn < goal) {
            let follow = Follow { after: Some(after), skip: pieces.skip(), ..self.follow_request() };
            let page = match io::follow(io, follow).await {
                Ok(page) if page.timeline == after.timeline => page,
                Err(Error::Feed(FeedError::BeforeTail { start })) => {
                    return Ok(Some(CommitError::TooOld { tx, snapshot: snapshot.csn, mark: start.csn }));
                }
                Ok(_)
                | Err(Error::Feed(
                    FeedError::Ahead { .. } | FeedError::Forked { .. } | FeedError::UnknownTimeline(_),
                )) => {
                    return Err(Error::SnapshotUndone);
                }
                Err(error) => return Err(error),
            };
            goal.get_or_insert(page.last);
            for piece in page.pieces {
                let Some(entry) = pieces.push(piece)? else { continue };
                let rows = Vec::from_iter(changed_rows(&entry.bytes)?);
                let changed_id = if watches_ids { watched.changed_id(&entry, &rows)? } else { None };
                watches_ids &= changed_id.is_none();
                if let Some(ChangeId(change_id)) =
                    changed_id.filter(|_| needs_ids).or_else(|| watched.changed_range(&rows))
                {
                    let FeedPiece { csn, tx: winner, label, .. } = entry;
                    return Ok(Some(CommitError::Conflict { tx, change_id, csn, winner: Some(winner), label }));
                }
            }
            after.csn = after.csn.max(page.complete_to);
            if watches_ids {
                checks.ids_unchanged_to = after.csn;
            }
        }
        if checks.rounds > ROUNDS_MAX {
            return Ok(Some(CommitError::TooOld { tx, snapshot: snapshot.csn, mark: after.csn }));
        }
        let validated_to = self.hooks().validated_to(after.csn);
        validation.ranges_validated_to = validation.ranges_validated_to.max(validated_to);
        if needs_ids {
            validation.ids_validated_to = validated_to;
        }
        Ok(None)
    }
}
