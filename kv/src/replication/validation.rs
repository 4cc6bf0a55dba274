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
use seriatim_core::feed::rows::{ChangedRow, RowRange, RowRanges};
use seriatim_core::feed::{FeedError, FeedPiece, FeedPosition, Follow};
use seriatim_core::{ChangeId, CommitError, CommitNumber, Snapshot, WritePointer};

use super::feed::entry::{Pieces, changed_rows, is_empty};
use super::generations::{self, Generation, all_clearing_ids};
use super::io::{self, Io};
use super::moves::marker_id;
use super::prepared::Prepared;
use super::{Hooks, Replicator, kind_conflicts, owners};
use crate::commit::touched::FirstExpiry;
use crate::error::Error;
use crate::rows::counter::rows::key_row;
use crate::rows::internal::queue_of_mark;
use crate::rows::row::{KeysPrefix, Table, change_id};
use crate::store::is_reserved;

/// A commit is too old if the sequencer forgets so quickly that this many validations do not catch up with it.
const ROUNDS_MAX: u32 = 32;
/// A validation asks for pages of this many times the usual size, because the history searches a file for each page's start.
const PAGE_FACTOR: u32 = 4;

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

/// The first change ID and the first range of a transaction that an entry has changed. A range is named by a change ID too.
#[derive(Default)]
struct Changed {
    id: Option<ChangeId>,
    range: Option<ChangeId>,
}

/// What is the same for all keys of a table. An entry has the keys of a table one after the other.
#[derive(Clone, Copy)]
struct KeysOfTable<'a> {
    prefix: KeysPrefix<'a>,
    /// Whether any range of the transaction reaches into the table.
    has_ranges: bool,
}

impl Watched<'_> {
    /// Compares a whole entry with the ranges and, if `watches_ids`, with the change IDs.
    fn changed_by(&self, entry: &FeedPiece, watches_ids: bool) -> Result<Changed, Error> {
        let checks_ids = watches_ids && self.hooks.checks_ids_in_feed();
        let checks_ranges = self.hooks.checks_ranges_in_feed();
        let mut changed = Changed::default();
        let mut table = None::<KeysOfTable<'_>>;
        for (change, value) in changed_rows(&entry.bytes)? {
            if !table.is_some_and(|table| change.row.starts_with(table.prefix.bytes)) {
                table = self.table_of(change.row);
            }
            if checks_ranges && changed.range.is_none() && table.is_none_or(|table| table.has_ranges) {
                changed.range = self.ranges.hit_by(change).map(|range| range.id());
            }
            if checks_ids && changed.id.is_none() {
                changed.id = match table {
                    Some(table) => Some(table.prefix.change_id(change.row))
                        .filter(|id| self.ids.contains(id))
                        .or_else(|| self.marked_for_queue(change.row)),
                    None => declared_among(&self.ids, entry, (change, value), self.hooks)?,
                };
            }
        }
        if watches_ids && changed.id.is_none() {
            changed.id = self.marked_without_row(entry);
        }
        Ok(changed)
    }

    /// The commit that makes a table a queue may mark the same change IDs as a drop.
    fn marked_for_queue(&self, row: &[u8]) -> Option<ChangeId> {
        all_clearing_ids(&Table::new(&queue_of_mark(row)?)).find(|id| self.ids.contains(id))
    }

    /// `None` if this is not the row of a key.
    fn table_of<'r>(&self, row: &'r [u8]) -> Option<KeysOfTable<'r>> {
        let prefix = KeysPrefix::of(row)?;
        let reaches_into = |range: RowRange<'_>| range.start < prefix.bytes || range.start.starts_with(prefix.bytes);
        Some(KeysOfTable { prefix, has_ranges: self.ranges.reaching(prefix.bytes).is_some_and(reaches_into) })
    }

    /// A change ID of the transaction that this entry's commit has declared without writing a row for it, if there is any.
    fn marked_without_row(&self, entry: &FeedPiece) -> Option<ChangeId> {
        // No entry shows the marks for expired values. But only a transaction that is younger than a deadline has such a mark.
        let expired = self.first_expiry.filter(|first| first.deadline < entry.tx).map(|first| first.id);
        expired.or(is_empty(&entry.bytes).then(marker_id).filter(|marker| self.ids.contains(marker)))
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

impl Replicator {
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
            let usual = self.follow_request();
            let bytes_max = usual.bytes_max.saturating_mul(PAGE_FACTOR);
            let follow = Follow { after: Some(after), skip: pieces.skip(), bytes_max, ..usual };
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
                let changed = watched.changed_by(&entry, watches_ids)?;
                watches_ids &= changed.id.is_none();
                if let Some(ChangeId(change_id)) = changed.id.filter(|_| needs_ids).or(changed.range) {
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
