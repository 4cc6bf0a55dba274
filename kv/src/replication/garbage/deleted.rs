//! Removes deleted counters from the stores.
//!
//! A delete of a counter leaves an empty value in the counter's main row, the *deletion*. The deletion hides the
//! counter's earlier adds, folds and running totals. It cannot simply go when these are gone, as a tombstone does,
//! because they can come back:
//!
//! - A reader fetches the adds first and the main row second, and the deletion may go in between. The first call may
//!   also get the adds from a mirror that has not been trimmed yet, or from a deposed primary.
//! - Any process may still cache a running total from before the delete.
//! - A step removes only the adds that it names, and names those that the collector has read. After a failover, the
//!   step may reach a node on which an earlier removal of adds was lost.
//! - A fold does not conflict with the delete, and may commit after it. A step that starts between the two entries
//!   writes the fold again, but not the deletion.
//!
//! So a deletion goes in three rounds, each of which waits until every snapshot sees the round before:
//!
//! 1. When the delete is due, `collect.rs` removes the adds, and the collector commits the deletion again, as a fold
//!    under the same version. This *restatement* changes no value. Its garbage record starts the next round.
//! 2. When the restatement is due, the collector looks for the oldest add that the table still has in any partition. It
//!    commits a pointer below that add as the table's [horizon](crate::rows::counter::horizon), and restates the deletion
//!    again. This round is repeated until the horizon has reached the deletion.
//! 3. When a restatement is due, and so is a horizon at or above the deletion, the step that deletes the restatement's
//!    record removes the deletion with all versions below it.
//!
//! **Ignoring the adds up to the horizon loses nothing.** A partition that had applied such an add was seen without it.
//! So a collector had removed the add, because a fold, a put or a delete in the feed covers it. That entry precedes the
//! horizon's entry, so a snapshot or a restore that has the horizon has that entry too. Adds after the delete have
//! greater pointers than the deletion, and the horizon passes them only after their own fold.
//!
//! **No old add counts again.** Every snapshot sees the horizon before the deletion goes. A reader takes the horizon at
//! its snapshot, like any row, so it does not matter which node, mirror or cache has supplied an old add or total. A
//! fold is such a reader. Commits of a horizon conflict with each other, so the horizon never goes back.
//!
//! **No old value comes back.** A fold below the deletion is computed at a snapshot that lacks the delete. The delete
//! is not due while that transaction is open, so the fold precedes every restatement. The removal requires the
//! restatement's position. So any later step that writes the fold again, and any mirror that still has the fold, has
//! the restatement too. A late or repeated removal takes only versions up to the deletion, which no snapshot needs.
//!
//! **Restores and moves.** The removal requires a position that includes the horizon, and its bound covers the horizon
//! and the restatement. So a partition is refused if a restore undoes either. Each commit here first checks that the
//! feed is still on the timeline from which its facts come. The horizon is a reserved row, which a move copies.
//!
//! A store may also have deleted counters that no garbage record marks as such. They wait for a sweep.

use std::collections::{BTreeMap, BTreeSet};

use seriatim_core::{ChangeSet, CommitError, CommitNumber, Snapshot, WritePointer};

use super::basis::Basis;
use super::fold::{Attempts, COUNTERS_PER_FOLD, Folds, abort_unless_committed, fold_counters, folds_per_commit};
use super::{Item, Listed};
use crate::error::Error;
use crate::replication::feed::entry::encode_put;
use crate::replication::io::Io;
use crate::replication::{ATTEMPTS_MAX, Replicator, unsteady};
use crate::rows::counter;
use crate::rows::counter::horizon::Horizon;
use crate::rows::counter::rows::{beside, key_row};
use crate::rows::kinds;
use crate::rows::row::Table;
use crate::sequencer::Begun;
use crate::store::partitions::{Answer, Partition, Position, Query, Read, Scanned};
use crate::store::{PageLimits, Row, Version};

/// Deletions of counters: for the main row of each counter, the version of its deletion.
pub(super) type Deletions = BTreeMap<Vec<u8>, WritePointer>;

/// The horizons of some tables of counters that every snapshot sees, as one partition has them.
#[derive(Default)]
pub(super) struct Horizons {
    /// Each horizon, under the reserved row that holds it.
    by_row: BTreeMap<Vec<u8>, Horizon>,
    /// A position of the partition that includes these horizons. A removal that relies on them must require it.
    pub reached: CommitNumber,
}

impl Horizons {
    /// If the horizon of the table with the counter `row` has reached `version`, returns the transaction that has
    /// written the horizon.
    pub fn covering(&self, row: &[u8], version: WritePointer) -> Option<WritePointer> {
        let horizon = self.by_row.get(&Horizon::row(row))?;
        (version <= horizon.pointer).then_some(horizon.writer)
    }

    /// If `item`, from a record that is due, lists a deletion that may be removed now, returns the transaction that has
    /// written the horizon which allows that.
    pub fn releasing(&self, item: &Item) -> Option<WritePointer> {
        if is_restatement(item) { self.covering(&item.row, item.version) } else { None }
    }
}

/// Whether `item` lists a deletion that a collector has committed again.
pub(super) fn is_restatement(item: &Item) -> bool {
    item.is_deletion && item.kind == Listed::Fold
}

/// The deletions of one table that wait for its horizon.
#[derive(Default)]
struct Waiting {
    newest: WritePointer,
    /// An entry that follows all adds up to `newest`.
    restated_in: CommitNumber,
}

/// The work on deleted counters during one collection of garbage.
pub(super) struct DeletedCounters<'a, I> {
    db: &'a Replicator,
    io: &'a I,
    basis: &'a Basis,
}

impl<'a, I: Io> DeletedCounters<'a, I> {
    pub fn new(db: &'a Replicator, io: &'a I, basis: &'a Basis) -> DeletedCounters<'a, I> {
        DeletedCounters { db, io, basis }
    }

    /// Reads from a partition the horizons that every snapshot sees, for the tables of the counters with these rows. A
    /// table is left out if it holds no counters any more, because its empty values are then ordinary values.
    pub async fn horizons(&self, partition: Partition, counters: &[&[u8]]) -> Result<Horizons, Error> {
        let mut tables = BTreeMap::new();
        for row in counters {
            tables.insert(Horizon::row(row), Table::of_prefix(row)?);
        }
        let mut horizons = Horizons::default();
        for (row, table) in tables {
            let queries = [
                Query::Row { row: row.clone(), at_most: self.basis.bounds.visible, limit: 1 },
                Query::Row { row: kinds::row_of(&table), at_most: WritePointer::MAX, limit: 1 },
            ];
            let reads = queries.map(|query| Read { partition, query });
            let answers = self.io.read(self.db.store_of(partition), &reads).await?;
            let [horizon, kind] = &answers[..] else { unreachable!("an answer for each read") };
            let stored_kind = only_version(kind).and_then(|version| version.value.as_deref());
            let has_counters = stored_kind == Some(&table.with_adds().encode_kind()[..]);
            if let Some(header) = horizon.header.filter(|header| has_counters && header.timeline == self.basis.timeline)
            {
                horizons.reached = horizons.reached.max(header.position.csn);
                horizons.by_row.insert(row, Horizon::decode(only_version(horizon))?);
            }
        }
        Ok(horizons)
    }

    /// Takes deletions that are due, but may not be removed yet, to their next round. The garbage records that list
    /// `items` may be deleted only if this call succeeds.
    pub async fn advance(&self, items: &[&Item]) -> Result<(), Error> {
        if items.is_empty() {
            return Ok(());
        }
        let mut deletions = Deletions::new();
        let mut waiting = BTreeMap::<Vec<u8>, Waiting>::new();
        for item in items {
            let newest = deletions.entry(item.row.clone()).or_default();
            *newest = item.version.max(*newest);
            if is_restatement(item) {
                let of_table = waiting.entry(Table::of_prefix(&item.row)?.prefix().to_vec()).or_default();
                of_table.newest = of_table.newest.max(item.version);
                of_table.restated_in = of_table.restated_in.max(item.csn);
            }
        }
        // The horizons are committed first, so that they are due when the restatements are.
        for (prefix, of_table) in &waiting {
            self.raise_horizon(&Table::of_prefix(prefix)?, of_table).await?;
        }
        self.restate(&deletions).await
    }

    /// Commits these deletions again, under their own versions. Every snapshot must see them already.
    pub async fn restate(&self, deletions: &Deletions) -> Result<(), Error> {
        for batch in
            Vec::from_iter(deletions).chunks(folds_per_commit(deletions.keys().map(Vec::as_slice), COUNTERS_PER_FOLD))
        {
            let mut attempts = Attempts::default();
            loop {
                let begun = self.io.begin().await?;
                let committed = self.commit_restatements(&begun, batch).await;
                if attempts.conclude(self.io, begun.tx, committed).await? {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Returns false, and leaves the transaction open, if none of the deletions is in a table that still has counters.
    async fn commit_restatements(&self, begun: &Begun, batch: &[(&Vec<u8>, &WritePointer)]) -> Result<bool, Error> {
        self.check_timeline(&begun.snapshot).await?;
        let mut folds = Folds::default();
        let mut stored_table: Option<Table> = None;
        for &(row, &pointer) in batch {
            if !stored_table.as_ref().is_some_and(|table| table.holds(row)) {
                stored_table = self.db.kind(self.io, &begun.snapshot, &Table::of_prefix(row)?).await?;
            }
            if let Some(table) = stored_table.as_ref().filter(|table| table.is_counters()) {
                folds.push(table, row, Version { pointer, value: Some(Vec::new()) });
            }
        }
        Ok(folds.commit(self.db, self.io, begun).await?.is_some())
    }

    /// Moves a table's horizon towards its newest waiting deletion, as far as the table's adds are gone.
    ///
    /// Finding that out passes over all adds of the table. So it is done only once every snapshot sees the previous
    /// horizon, which is at most once in the maximum age of a snapshot if the horizon does move.
    async fn raise_horizon(&self, table: &Table, waiting: &Waiting) -> Result<(), Error> {
        let snapshot = self.io.snapshot().await?;
        let current = Horizon::read(self.db.reader(self.io, &snapshot), table.prefix()).await?;
        if current.pointer >= waiting.newest || current.writer > self.basis.bounds.visible {
            return Ok(());
        }
        let pointer = self.adds_removed_up_to(table, current.pointer, waiting).await?;
        if pointer == current.pointer {
            return Ok(());
        }
        let begun = self.io.begin().await?;
        let committed = match self.check_timeline(&begun.snapshot).await {
            Ok(()) => commit_horizon(self.db, self.io, &begun, table, pointer, None).await,
            Err(error) => Err(error),
        };
        abort_unless_committed(self.io, begun.tx, committed).await
    }

    /// Returns the greatest pointer, from `horizon` to the newest waiting deletion, up to which no partition has an add
    /// of the table above `horizon`. The adds that are in the way are folded, in case no garbage record lists them.
    async fn adds_removed_up_to(
        &self,
        table: &Table,
        horizon: WritePointer,
        waiting: &Waiting,
    ) -> Result<WritePointer, Error> {
        let DeletedCounters { db, io, basis } = *self;
        let (first, end) = table.rows(&..)?;
        let limits = PageLimits { versions: 1, ..PageLimits::default() };
        let mut removed_up_to = waiting.newest;
        let restated = Position { csn: waiting.restated_in, writes: 0 };
        let mut next = Some(beside(&first));
        while let Some(start) = next {
            let Scanned { headers, page } = db.scan_stores(io, &start, &beside(&end), waiting.newest, limits).await?;
            // A partition that is behind may lack an add only because it has not applied the add yet.
            if !headers.into_iter().all(|header| basis.accepts(header, restated)) {
                return Ok(horizon);
            }
            let mut counters = BTreeSet::new();
            for (counter, oldest) in oldest_adds(&page.rows, horizon) {
                // The adds to a value that is not a number are never folded, and never count either. Waiting for them
                // would keep all deletions of the table for ever.
                let plain = self.main_row(&counter).await?;
                if counter::decode(&counter, plain.and_then(|plain| plain.value).as_deref()).is_ok() {
                    removed_up_to = removed_up_to.min(WritePointer(oldest.0 - 1));
                    counters.insert(counter);
                }
            }
            fold_counters(db, io, &counters, basis.bounds.visible).await?;
            next = page.next;
        }
        Ok(removed_up_to)
    }

    /// Reads the present version of a counter's main row. The search for adds may outlast a snapshot without a
    /// transaction, so each read takes a snapshot of its own.
    async fn main_row(&self, counter: &[u8]) -> Result<Option<Version>, Error> {
        for _ in 0..ATTEMPTS_MAX {
            let snapshot = self.io.snapshot().await?;
            match self.db.reader(self.io, &snapshot).newest_version(counter, snapshot.read_pointer).await {
                Err(Error::SnapshotTooOld { .. }) => {}
                read => return read,
            }
        }
        Err(unsteady())
    }

    /// Fails if the sequencer was restored between the start of this collection and `snapshot`. The restore may have
    /// undone a delete, or the fold for which an add was removed.
    pub async fn check_timeline(&self, snapshot: &Snapshot) -> Result<(), Error> {
        if self.db.cover(self.io, snapshot).await? == self.basis.timeline { Ok(()) } else { Err(unsteady()) }
    }
}

/// Raises a table's horizon to `pointer` in the open transaction `begun`, and sets [`Horizon::is_change_unfinished`]
/// unless that argument is `None`. Returns false, and leaves the transaction open, if another commit of the horizon has
/// come first.
pub(super) async fn commit_horizon(
    db: &Replicator,
    io: &impl Io,
    begun: &Begun,
    table: &Table,
    pointer: WritePointer,
    is_change_unfinished: Option<bool>,
) -> Result<bool, Error> {
    let current = Horizon::read(db.reader(io, &begun.snapshot), table.prefix()).await?;
    let is_change_unfinished = is_change_unfinished.unwrap_or(current.is_change_unfinished);
    if current.pointer >= pointer && current.is_change_unfinished == is_change_unfinished {
        return Ok(false);
    }
    let row = Horizon::row(table.prefix());
    let bytes = encode_put(&row, &Horizon::encode(pointer.max(current.pointer), is_change_unfinished));
    let writes = db.stage(io, begun.tx, &bytes).await?;
    match io.commit_changes(begun.tx, ChangeSet::of_writes([&row[..]]), writes).await {
        Ok(csn) => {
            db.note_commit(&begun.snapshot, begun.tx, csn, &bytes);
            Ok(true)
        }
        Err(Error::Refused(CommitError::Conflict { .. } | CommitError::TooOld { .. })) => Ok(false),
        Err(error) => Err(error),
    }
}

fn only_version(answer: &Answer) -> Option<&Version> {
    answer.page.rows.first()?.versions.newest.first()
}

/// For each counter that has an add above `horizon` among these rows, the pointer of the oldest such add.
fn oldest_adds(adds: &[Row], horizon: WritePointer) -> BTreeMap<Vec<u8>, WritePointer> {
    let mut oldest = BTreeMap::new();
    for Row { row, versions } in adds {
        let add = versions.newest.first().filter(|add| add.pointer > horizon);
        if let Some((counter, add)) = key_row(row).zip(add) {
            // The adds to one counter sort newest first.
            oldest.insert(counter, add.pointer);
        }
    }
    oldest
}
