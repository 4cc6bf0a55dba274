//! A sweep: a pass over all rows of all stores that removes every obsolete version, and counts what it removes.
//!
//! Routine collection follows the garbage records and reads nothing else. A sweep runs only on request, and also finds
//! what no garbage record lists, such as values that were written before their table had a time to live, and deleted
//! counters that no record marks. The sweep starts the rounds that remove such a counter (`deleted.rs`), and
//! routine collection or later sweeps finish them. After a restore of the sequencer, routine collection sweeps the
//! counters alone (`garbage.rs`), a few pages in each turn. The search for leftovers sweeps only their adds
//! (`leftovers.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};

use seriatim_core::feed::Timeline;
use seriatim_core::{CleanBound, WritePointer};

use super::basis::Basis;
use super::cleared::ended_in;
use super::collect::{Collection, Extent};
use super::deleted::{DeletedCounters, Deletions};
use super::fold::fold_counters;
use super::retired::{Cover, Covers};
use super::room::RoomMaker;
use crate::error::Error;
use crate::replication::applier::Applier;
use crate::replication::garbage::cleaned::Cleaned;
use crate::replication::io::Io;
use crate::replication::reads::merged::StoredKind;
use crate::replication::{Replicator, unsteady};
use crate::rows::counter::rows::{beside, is_in, key_row};
use crate::store::partitions::{Header, Partition, Position, Query, Reach, Read, Removal, Scanned, Step};
use crate::store::{Page, PageLimits, Row, Versions};

/// The most rows in one page of a sweep, from all stores together, and the most versions of each row.
const PAGE: PageLimits = PageLimits { rows: 1024, versions: 16 };
/// If a row has more versions than a page holds, each further call reads at most this many versions of that row.
const VERSIONS_MORE: usize = 1024;
/// The most rows whose further versions are read with one call to a store.
const ROWS_PER_READ: usize = 64;
/// The most pages that one turn of routine collection reads for a sweep of the counters.
const PAGES_PER_TURN: usize = 16;
/// The rows of tables start with the table's name in UTF-8, so they all sort before this row.
pub(super) const END_OF_TABLES: &[u8] = &[0xff];

/// Removes every obsolete version from all stores, and tells the sequencer how far the database is clean. `progress` is
/// called after each page of rows. If `progress` stops the sweep, nothing is reported, and the result's `bounds`, the
/// write pointers up to which the database is clean, are 0. At the end the stores give the freed space back, and
/// `progress` is also called while that takes long.
pub(crate) async fn run(
    db: &Replicator,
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
    let sweep = Sweep { db, io, basis: &basis, from: Position { csn: end.csn, writes: 0 } };
    let mut next = Some(Vec::new());
    while let Some(start) = next {
        next = sweep.clean_page(&start, END_OF_TABLES, &mut cleaned).await?;
        if progress(&cleaned).is_break() && next.is_some() {
            return Ok(Cleaned { bounds: CleanBound::default(), ..cleaned });
        }
    }
    for &store in &stores {
        cleaned.outdated += Collection::new(db, io, &basis, store).run(Extent::Sweep).await?.cleaned.outdated;
    }

    // The sweep may have committed sums of counters' adds. If every snapshot sees these sums already, the adds that
    // they sum up can be removed now.
    let later_basis = Basis::read(db, io).await?;
    let later_end = db.refresh(io).await?;
    if later_end != end {
        for &store in &stores {
            Applier::new(db, io).apply_store(store, later_end, None).await?;
            let collected = Collection::new(db, io, &later_basis, store).run(Extent::Routine).await?;
            cleaned.outdated += collected.cleaned.outdated;
        }
    }
    io.report_cleaned(&db.manifest.identity.registration, basis.bounds.clean).await?;
    for &store in &stores {
        io.reclaim_space(store, &mut || progress(&cleaned).is_break());
    }
    Ok(cleaned)
}

/// The progress of a sweep that folds the adds and restates the deletions of all counters, so that garbage records list
/// these counters again.
#[derive(Clone)]
pub(super) struct CounterSweep {
    timeline: Timeline,
    /// Every page is swept with at least this visibility bound.
    visible: WritePointer,
    /// The rows before this one have been swept. `None` once the sweep is complete.
    next: Option<Vec<u8>>,
    /// Whether the sweep also reads the main rows of the counters, to find their deletions.
    reads_main_rows: bool,
}

impl CounterSweep {
    pub fn new(basis: &Basis) -> CounterSweep {
        CounterSweep {
            timeline: basis.timeline,
            visible: basis.bounds.visible,
            next: Some(Vec::new()),
            reads_main_rows: true,
        }
    }

    /// A sweep that reads only the adds, and so costs nothing for a counter without any.
    pub fn of_adds(basis: &Basis) -> CounterSweep {
        CounterSweep { reads_main_rows: false, ..CounterSweep::new(basis) }
    }

    /// Whether this sweep does the work of a sweep request that is due at `due`, in a partition on `timeline`.
    pub fn serves(&self, timeline: Timeline, due: WritePointer) -> bool {
        self.timeline == timeline && due <= self.visible
    }

    pub fn is_complete(&self) -> bool {
        self.next.is_none()
    }

    /// Sweeps up to [`PAGES_PER_TURN`] further pages. If the call fails, the pages before the failure stay done. A
    /// process that is ending leaves the sweep to other processes.
    pub async fn take_turn(&mut self, db: &Replicator, io: &impl Io) -> Result<(), Error> {
        let Some(resume_at) = self.next.clone().filter(|_| !io.is_ending()) else { return Ok(()) };
        // The basis of a routine collection will not do, because it may leave out tables with a time to live.
        let basis = &Basis::read(db, io).await?;
        if basis.timeline != self.timeline || basis.bounds.visible < self.visible {
            return Ok(());
        }
        let end = db.refresh(io).await?;
        for store in db.members() {
            Applier::new(db, io).apply_store(store, end, None).await?;
        }
        let sweep = Sweep { db, io, basis, from: Position { csn: end.csn, writes: 0 } };
        let mut pages = 0;
        for rows in counter_ranges(&basis.kinds, self.reads_main_rows)? {
            let first = rows.start.max(resume_at.clone());
            let mut next = (first < rows.end).then_some(first);
            while let Some(start) = next {
                self.next = Some(start.clone());
                if pages == PAGES_PER_TURN || io.is_ending() {
                    return Ok(());
                }
                pages += 1;
                next = sweep.clean_page(&start, &rows.end, &mut Cleaned::default()).await?;
            }
        }
        self.next = None;
        Ok(())
    }
}

/// The ranges of rows that a sweep of the counters reads, in ascending order.
fn counter_ranges(kinds: &[StoredKind], with_main_rows: bool) -> Result<Vec<Range<Vec<u8>>>, Error> {
    let mut ranges = Vec::new();
    for StoredKind { table, .. } in kinds {
        let (first, end) = table.rows(&..)?;
        // A table that has no counters any more may still have adds.
        ranges.push(beside(&first)..beside(&end));
        if table.is_counters() && with_main_rows {
            ranges.push(first..end);
        }
    }
    ranges.sort_unstable_by(|left, right| left.start.cmp(&right.start));
    Ok(ranges)
}

/// The newest version of a row that every snapshot sees. No reader needs the versions below it.
struct NewestVisible {
    /// The time from which a time to live of the row's table counts.
    start_of_life: WritePointer,
    version: WritePointer,
    is_tombstone: bool,
    /// Whether the version has an empty value, which in a table of counters is a deletion.
    is_empty: bool,
    /// The number of older versions of the row.
    hidden: u64,
}

/// The versions of a row that a sweep has still to read.
struct Unread {
    /// The row's index in its page.
    index: usize,
    at_most: WritePointer,
}

/// The removal of a tombstone or an expired value, which may have to wait for its table's horizon (`retired.rs`).
struct CoverRemoval<'p> {
    removal: Removal<'p>,
    /// The removal relies on every snapshot seeing all commits up to this pointer.
    bound: WritePointer,
    /// The number of versions that the removal takes.
    versions: u64,
}

/// The step of each partition that has something to remove in one page of rows.
type Removals<'p> = BTreeMap<Partition, Step<'p>>;

/// The part of a sweep that goes through the rows, once for all partitions.
struct Sweep<'a, I> {
    db: &'a Replicator,
    io: &'a I,
    basis: &'a Basis,
    /// The position to which the sweep has brought all partitions. The sweep fails if a read finds a partition below.
    from: Position,
}

impl<I: Io> Sweep<'_, I> {
    /// Removes the obsolete versions in the page of rows that begins at `start`, and commits the sums of the counters
    /// that have adds in that page. Returns the start of the next page, or `None` after the last row before `end`.
    async fn clean_page(&self, start: &[u8], end: &[u8], cleaned: &mut Cleaned) -> Result<Option<Vec<u8>>, Error> {
        let Sweep { db, io, basis, .. } = *self;
        let visible = basis.bounds.visible;
        let Scanned { headers, page } = db.scan_stores(io, start, end, basis.bounds.clean.max(visible), PAGE).await?;
        for header in headers {
            self.check(header)?;
        }
        let all_newest = self.newest_visible(&page.rows).await?;
        // The box keeps this rare future out of the futures of all callers.
        let all_ended = Box::pin(ended_in(db, io, basis, &page.rows)).await?;
        let mut removals = Removals::new();
        let mut counters = BTreeSet::new();
        let mut deletions = Deletions::new();
        let mut cover_removals = Vec::new();
        for (Row { row, versions }, newest) in page.rows.iter().zip(all_newest) {
            cleaned.rows += 1;
            if let Some(ended) = all_ended.iter().find(|ended| is_in(&ended.table, row)) {
                if let Some(newest) = versions.newest.first() {
                    let removal = Removal { row, version: newest.pointer, reach: Reach::UpTo };
                    self.add_removal(&mut removals, removal, ended.writer);
                    cleaned.outdated += versions.newest.len() as u64;
                }
                continue;
            }
            if let Some(counter) = key_row(row) {
                if versions.newest.iter().any(|add| add.pointer <= visible) {
                    counters.insert(counter);
                }
                continue;
            }
            let Some(NewestVisible { version, start_of_life, is_tombstone, is_empty, hidden }) = newest else {
                continue;
            };
            if is_empty && self.removes_deletion_of(row) {
                deletions.insert(row.clone(), version);
            }
            if self.has_expired(row, start_of_life) {
                let removal = Removal { row, version, reach: Reach::UpTo };
                cover_removals.push(CoverRemoval { removal, bound: visible, versions: hidden + 1 });
            } else if is_tombstone {
                let removal = Removal { row, version, reach: Reach::Hidden };
                cover_removals.push(CoverRemoval { removal, bound: version, versions: hidden + 1 });
            } else if hidden > 0 {
                self.add_removal(&mut removals, Removal { row, version, reach: Reach::Hidden }, version);
                cleaned.outdated += hidden;
            }
        }
        let mut covers = Covers::new(db, io, basis);
        cleaned.outdated += self.add_released(&mut removals, &mut covers, cover_removals).await?;
        for leftover in self.leftover_adds(&page, &counters).await? {
            self.add_removal(&mut removals, leftover, visible);
            cleaned.outdated += 1;
        }
        let mut by_store = BTreeMap::<usize, Vec<Step<'_>>>::new();
        for step in removals.into_values() {
            by_store.entry(db.store_of(step.partition)).or_default().push(step);
        }
        for (store, steps) in by_store {
            io.apply(store, &steps).await?;
        }
        fold_counters(db, io, &counters, visible).await?;
        Box::pin(covers.raise_horizons()).await?;
        if !deletions.is_empty() {
            DeletedCounters::new(db, io, basis).restate(&deletions).await?;
            // The sweep's collection may remove these deletions in their last round. If a partition got the new
            // restatements only after that, they would bring the deletions back, in every sweep anew.
            let end = db.refresh(io).await?;
            for store in db.members() {
                Applier::new(db, io).apply_store(store, end, None).await?;
            }
        }
        Ok(page.next.clone())
    }

    /// Adds a removal, which relies on every snapshot seeing all commits up to `bound`, to the step of its partition.
    fn add_removal<'p>(&self, removals: &mut Removals<'p>, removal: Removal<'p>, bound: WritePointer) {
        let partition = self.db.manifest.partition_of(removal.row);
        let new_step = || self.basis.removal_step(partition, self.from, Vec::new(), bound);
        let step = removals.entry(partition).or_insert_with(new_step);
        step.removals.push(removal);
        step.bound = step.bound.max(bound);
    }

    /// Adds those of `wanted` to `removals` that need not wait. Returns the number of versions that they take.
    async fn add_released<'p>(
        &self,
        removals: &mut Removals<'p>,
        covers: &mut Covers<'_, I>,
        wanted: Vec<CoverRemoval<'p>>,
    ) -> Result<u64, Error> {
        let mut listed = Vec::new();
        for wish in &wanted {
            let Removal { row, version, .. } = wish.removal;
            listed.push(Cover { partition: self.db.manifest.partition_of(row), row, version, from: self.from });
        }
        let releases = covers.release(&listed).await?;
        let mut removed = 0;
        for ((wish, cover), release) in wanted.iter().zip(&listed).zip(releases) {
            let Some(release) = release else { continue };
            self.add_removal(removals, wish.removal, wish.bound.max(release.bound));
            let step = removals.get_mut(&cover.partition).expect("the removal was just added");
            step.from.csn = step.from.csn.max(release.reached);
            step.to = step.from;
            removed += wish.versions;
        }
        Ok(removed)
    }

    /// Whether `row` is in a table of counters whose deletions are to be removed.
    fn removes_deletion_of(&self, row: &[u8]) -> bool {
        let holds_counter = |kind: &StoredKind| kind.table.is_counters() && kind.table.holds(row);
        self.basis.kinds.iter().any(holds_counter)
    }

    /// The removals of the adds in `page` that their table's horizon has passed. Such an add is left if a failover has
    /// undone its removal. Its counter may have been deleted and removed since, so that no fold would take the add
    /// away. `counters` are the main rows of the counters that have adds in the page.
    async fn leftover_adds<'p>(&self, page: &'p Page, counters: &BTreeSet<Vec<u8>>) -> Result<Vec<Removal<'p>>, Error> {
        let counters = Vec::from_iter(counters.iter().map(Vec::as_slice).filter(|row| self.removes_deletion_of(row)));
        // The sweep's position includes every horizon that all snapshots saw when the sweep began. Each partition has a
        // copy of the horizons, so the first one answers for all.
        let horizons = DeletedCounters::new(self.db, self.io, self.basis).horizons(0, &counters).await?;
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

    /// For each of these rows, finds the newest version that every snapshot sees, and counts the versions below it. The
    /// versions that the page has left out are read for many rows together. The row of an add gets `None`.
    async fn newest_visible(&self, rows: &[Row]) -> Result<Vec<Option<NewestVisible>>, Error> {
        let visible = self.basis.bounds.visible;
        let mut all_newest = Vec::from_iter(rows.iter().map(|_| None));
        let mut unread = Vec::new();
        for (index, found) in rows.iter().enumerate().filter(|(_, found)| key_row(&found.row).is_none()) {
            let rest = tally(&mut all_newest[index], &found.versions, visible);
            unread.extend(rest.map(|at_most| Unread { index, at_most }));
        }
        while !unread.is_empty() {
            let batch = unread.split_off(unread.len().saturating_sub(ROWS_PER_READ));
            let read_of = |&Unread { index, at_most }: &Unread| {
                let row = rows[index].row.clone();
                let partition = self.db.manifest.partition_of(&row);
                Read { partition, query: Query::Row { row, at_most, limit: VERSIONS_MORE } }
            };
            let reads = Vec::from_iter(batch.iter().map(read_of));
            let answers = self.db.read_all(self.io, &reads).await?;
            for (Unread { index, .. }, answer) in batch.into_iter().zip(answers) {
                self.check(answer.header)?;
                let Some(found) = answer.page.rows.first() else { continue };
                let rest = tally(&mut all_newest[index], &found.versions, visible);
                unread.extend(rest.map(|at_most| Unread { index, at_most }));
            }
        }
        Ok(all_newest)
    }

    /// Whether a value of this row is older than its table's time to live, and may be removed for that reason.
    fn has_expired(&self, row: &[u8], start_of_life: WritePointer) -> bool {
        let Some(kind) = self.basis.kinds.iter().find(|kind| kind.table.holds(row)) else { return false };
        self.basis.may_expire_by(kind) && start_of_life < kind.table.oldest_unexpired(self.basis.expiry_time)
    }

    /// Fails if a failover or a restore has taken the partition with this header back since the sweep began.
    fn check(&self, header: Option<Header>) -> Result<(), Error> {
        if self.basis.accepts(header, self.from) { Ok(()) } else { Err(unsteady()) }
    }
}

/// Adds a row's next versions to `newest`, as far as they are at most `visible`. If the row may have further versions,
/// returns the pointer at which they are to be read.
fn tally(newest: &mut Option<NewestVisible>, versions: &Versions, visible: WritePointer) -> Option<WritePointer> {
    for version in versions.newest.iter().filter(|version| version.pointer <= visible) {
        match newest {
            Some(known) => known.hidden += 1,
            None => {
                let is_tombstone = version.value.is_none();
                let is_empty = version.value.as_ref().is_some_and(Vec::is_empty);
                let start_of_life = crate::rows::envelope::start_of_life(version.pointer, version.value.as_deref());
                *newest =
                    Some(NewestVisible { version: version.pointer, start_of_life, is_tombstone, is_empty, hidden: 0 });
            }
        }
    }
    let oldest = versions.newest.last().filter(|_| versions.more)?;
    Some(visible.min(WritePointer(oldest.pointer.0.checked_sub(1)?)))
}
