//! A sweep: a pass over all rows of all stores that removes every obsolete version, and counts what it removes.
//!
//! Routine collection follows the garbage records and reads nothing else. A sweep runs only on request, and also finds
//! what no garbage record lists, such as values that were written before their table had a time to live, and counters
//! that an earlier release has deleted. The sweep starts the rounds that remove such a counter (`deleted.rs`), and
//! routine collection or later sweeps finish them.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use seriatim_core::{CleanBound, WritePointer};

use super::basis::Basis;
use super::collect::{Collection, Extent};
use super::deleted::{DeletedCounters, Deletions, may_remove_deletions};
use super::fold::fold_counters;
use super::room::RoomMaker;
use crate::counter::rows::key_row;
use crate::db::cleaned::Cleaned;
use crate::error::Error;
use crate::logged::applier::Applier;
use crate::logged::io::Io;
use crate::logged::reads::merged::StoredKind;
use crate::logged::{Logged, unsteady};
use crate::store::partitions::{Partition, Position, Query, Reach, Read, Removal};
use crate::store::{Page, PageLimits, Row, Versions};

/// The most rows that a sweep reads with one call to a store, and the most versions of each row.
const PAGE: PageLimits = PageLimits { rows: 256, versions: 16 };
/// If a row has more versions than a page holds, each further call reads at most this many versions of that row.
const VERSIONS_MORE: usize = 1024;

/// Removes every obsolete version from all stores, and tells the sequencer how far the database is clean. `progress` is
/// called after each page of rows. If `progress` stops the sweep, nothing is reported, and the result's `bounds`, the
/// write pointers up to which the database is clean, are 0. At the end the stores give the freed space back, and
/// `progress` is also called while that takes long.
pub(crate) async fn run(
    db: &Logged,
    io: &impl Io,
    progress: &mut dyn FnMut(&Cleaned) -> ControlFlow<()>,
) -> Result<Cleaned, Error> {
    // The sequencer allows cleaning only up to the newest transaction that has ended. Beginning and aborting an empty
    // transaction moves that limit past the latest invalid transactions.
    let empty = io.begin().await?.tx;
    io.abort(empty).await?;
    let basis = Basis::read(db, io).await?;
    let end = db.refresh(io).await?;
    db.learn_map(io).await?;
    let stores = db.members();

    let mut cleaned = Cleaned { bounds: basis.bounds, ..Cleaned::default() };
    for &store in &stores {
        cleaned.invalid += RoomMaker::new(db, io, &basis, store).apply_with_room(end).await?.undone;
    }
    let removes_deletions = may_remove_deletions(db, io).await?;
    let last_partition = db.manifest.places.len() as Partition - 1;
    for partition in 0..=last_partition {
        let from = Position { csn: end.csn, writes: 0 };
        let sweep = PartitionSweep { db, io, basis: &basis, partition, from, removes_deletions };
        let mut next = Some(Vec::new());
        while let Some(start) = next {
            next = sweep.clean_page(start, &mut cleaned).await?;
            let has_more_rows = next.is_some() || partition < last_partition;
            if progress(&cleaned).is_break() && has_more_rows {
                return Ok(Cleaned { bounds: CleanBound::default(), ..cleaned });
            }
        }
    }
    for &store in &stores {
        cleaned.outdated += Collection::new(db, io, &basis, store).run(Extent::Sweep).await?.outdated;
    }

    // The sweep may have committed sums of counters' adds. If every snapshot sees these sums already, the adds that
    // they sum up can be removed now.
    let later_basis = Basis::read(db, io).await?;
    let later_end = db.refresh(io).await?;
    if later_end != end {
        for &store in &stores {
            Applier::new(db, io).apply_store(store, later_end, None).await?;
            cleaned.outdated += Collection::new(db, io, &later_basis, store).run(Extent::Routine).await?.outdated;
        }
    }
    io.report_cleaned(&db.manifest.identity.registration, basis.bounds.clean).await?;
    for &store in &stores {
        io.reclaim_space(store, &mut || progress(&cleaned).is_break());
    }
    Ok(cleaned)
}

/// The newest version of a row that every snapshot sees. No reader needs the versions below it.
struct NewestVisible {
    version: WritePointer,
    is_tombstone: bool,
    /// Whether the version has an empty value, which in a table of counters is a deletion.
    is_empty: bool,
    /// The number of older versions of the row.
    hidden: u64,
}

/// The part of a sweep that goes through the rows of one partition.
struct PartitionSweep<'a, I> {
    db: &'a Logged,
    io: &'a I,
    basis: &'a Basis,
    partition: Partition,
    /// The position to which the sweep has brought the partition. The sweep fails if a read finds the partition below.
    from: Position,
    /// Whether the empty values of deleted counters are to be removed.
    removes_deletions: bool,
}

impl<I: Io> PartitionSweep<'_, I> {
    /// Removes the obsolete versions in the page of rows that begins at `start`, and commits the sums of the counters
    /// that have adds in that page. Returns the start of the next page, or `None` at the end of the partition.
    async fn clean_page(&self, start: Vec<u8>, cleaned: &mut Cleaned) -> Result<Option<Vec<u8>>, Error> {
        let PartitionSweep { db, io, basis, partition, from, .. } = *self;
        let visible = basis.bounds.visible;
        // The rows of tables start with the table's name in UTF-8, so they all sort before the byte 0xff.
        let end = vec![0xff];
        let at_most = basis.bounds.clean.max(visible);
        let page = self.read(Query::Range { start, end, at_most, limits: PAGE, share: None }).await?;
        let mut removals = Vec::new();
        let mut counters = BTreeSet::new();
        let mut deletions = Deletions::new();
        let mut bound = WritePointer(0);
        for Row { row, versions } in &page.rows {
            cleaned.rows += 1;
            if let Some(counter) = key_row(row) {
                if versions.newest.iter().any(|add| add.pointer <= visible) {
                    counters.insert(counter);
                }
                continue;
            }
            let Some(NewestVisible { version, is_tombstone, is_empty, hidden }) =
                self.newest_visible(row, versions).await?
            else {
                continue;
            };
            if is_empty && self.removes_deletion_of(row) {
                deletions.insert(row.clone(), version);
            }
            if self.has_expired(row, version) {
                removals.push(Removal { row, version, reach: Reach::UpTo });
                bound = bound.max(visible);
                cleaned.outdated += hidden + 1;
            } else if hidden > 0 || is_tombstone {
                removals.push(Removal { row, version, reach: Reach::Hidden });
                bound = bound.max(version);
                cleaned.outdated += hidden + u64::from(is_tombstone);
            }
        }
        let leftovers = self.leftover_adds(&page, &counters).await?;
        if !leftovers.is_empty() {
            bound = bound.max(visible);
            cleaned.outdated += leftovers.len() as u64;
            removals.extend(leftovers);
        }
        if !removals.is_empty() {
            io.apply(db.store_of(partition), &[basis.removal_step(partition, from, removals, bound)]).await?;
        }
        fold_counters(db, io, &counters, visible).await?;
        if !deletions.is_empty() {
            DeletedCounters::new(db, io, basis).restate(&deletions).await?;
            // The sweep's collection may remove these deletions in their last round. If the partition got the new
            // restatements only after that, they would bring the deletions back, in every sweep anew.
            let end = db.refresh(io).await?;
            Applier::new(db, io).apply_store(db.store_of(partition), end, None).await?;
        }
        Ok(page.next)
    }

    /// Whether `row` is in a table of counters whose deletions are to be removed.
    fn removes_deletion_of(&self, row: &[u8]) -> bool {
        let holds_counter = |kind: &StoredKind| kind.table.is_counters() && kind.table.holds(row);
        self.removes_deletions && self.basis.kinds.iter().any(holds_counter)
    }

    /// The removals of the adds in `page` that their table's horizon has passed. Such an add is left if a failover has
    /// undone its removal. Its counter may have been deleted and removed since, so that no fold would take the add
    /// away. `counters` are the main rows of the counters that have adds in the page.
    async fn leftover_adds<'p>(&self, page: &'p Page, counters: &BTreeSet<Vec<u8>>) -> Result<Vec<Removal<'p>>, Error> {
        let counters = Vec::from_iter(counters.iter().map(Vec::as_slice).filter(|row| self.removes_deletion_of(row)));
        // The sweep's position includes every horizon that all snapshots saw when the sweep began.
        let horizons = DeletedCounters::new(self.db, self.io, self.basis).horizons(self.partition, &counters).await?;
        let mut removals = Vec::new();
        for Row { row, versions } in &page.rows {
            if let Some((counter, add)) = key_row(row).zip(versions.newest.first())
                && horizons.covering(&counter, add.pointer).is_some()
            {
                removals.push(Removal { row, version: add.pointer, reach: Reach::Only });
            }
        }
        Ok(removals)
    }

    /// Finds the newest version of a row that every snapshot sees, and counts the versions below it. `first_versions`
    /// are the row's versions from the page of rows. If the row has more, they are read from the store.
    async fn newest_visible(&self, row: &[u8], first_versions: &Versions) -> Result<Option<NewestVisible>, Error> {
        let visible = self.basis.bounds.visible;
        let mut newest: Option<NewestVisible> = None;
        let mut older_versions = None;
        loop {
            let versions = older_versions.as_ref().unwrap_or(first_versions);
            for version in versions.newest.iter().filter(|version| version.pointer <= visible) {
                match &mut newest {
                    Some(newest) => newest.hidden += 1,
                    None => {
                        let is_tombstone = version.value.is_none();
                        let is_empty = version.value.as_ref().is_some_and(Vec::is_empty);
                        newest = Some(NewestVisible { version: version.pointer, is_tombstone, is_empty, hidden: 0 });
                    }
                }
            }
            let at_most = match versions.newest.last() {
                Some(oldest) if versions.more && oldest.pointer.0 > 0 => {
                    visible.min(WritePointer(oldest.pointer.0 - 1))
                }
                _ => return Ok(newest),
            };
            let mut page = self.read(Query::Row { row: row.to_vec(), at_most, limit: VERSIONS_MORE }).await?;
            older_versions = Some(page.rows.pop().map(|found| found.versions).unwrap_or_default());
        }
    }

    /// Whether this version of a row is older than its table's time to live, and may be removed for that reason.
    fn has_expired(&self, row: &[u8], version: WritePointer) -> bool {
        let Some(kind) = self.basis.kinds.iter().find(|kind| kind.table.holds(row)) else { return false };
        self.basis.may_expire_by(kind) && version < kind.table.oldest_unexpired(self.basis.bounds.visible)
    }

    /// Reads from the partition. Fails if a failover or a restore has taken the partition back since the sweep began.
    async fn read(&self, query: Query) -> Result<Page, Error> {
        let store = self.db.store_of(self.partition);
        let mut answers = self.io.read(store, &[Read { partition: self.partition, query }]).await?;
        let answer = answers.pop().expect("an answer for each read");
        if !self.basis.accepts(answer.header, self.from) {
            return Err(unsteady());
        }
        Ok(answer.page)
    }
}
