//! Removes the rows of a table's ended generation, after the table was emptied or dropped (`replication/generations.rs`).
//!
//! The clearing commit deletes the generation's kind, and each partition lists that tombstone in an ordinary garbage
//! record. Once the record is due, no snapshot reads the generation, and no later entry writes to it. The collector
//! then removes the generation's rows a page at a time, and keeps the record until a whole pass has found no row. So the
//! work needs no state but that record: it survives a kill, and a move copies the record with the partition.
//!
//! **Crashes and failovers.** Each removal requires a position that includes the clearing commit. The record goes after
//! the rows, so a later crash or failover that brings rows back brings the record back too. A step that writes old rows
//! again ends beyond the clearing commit, and so lists the tombstone again. A crash or failover just before the
//! record goes can leave rows without a record, which `leftovers.rs` finds.
//!
//! **Restores.** Each removal raises the partition's bound to the clearing commit, so the partition is refused if a
//! restore of the sequencer undoes that commit.
//!
//! **A full store** may not have applied the clearing commit. `room.rs` then finds that commit in the feed, and each
//! removal records it as the partition's dependency.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use seriatim_core::{CommitNumber, WritePointer};

use super::basis::{Basis, removals_max};
use super::deleted::DeletedCounters;
use super::dependency;
use crate::error::Error;
use crate::replication::Replicator;
use crate::replication::generations::{Generation, tables_of};
use crate::replication::io::Io;
use crate::rows::catalog::rows_of;
use crate::rows::counter::horizon::Horizon;
use crate::rows::row::{Table, after};
use crate::store::partitions::{Order, Partition, Position, Query, Reach, Read, Removal, Scanned, StoreScan};
use crate::store::{PAGE_BYTES_MAX, PageLimits, Row};

/// A turn begins no further page after this time, because other garbage and the end of the process wait for the turn.
const TURN_MAX: Duration = Duration::from_secs(1);

/// A generation whose end every snapshot sees.
pub(super) struct Ended {
    pub table: Table,
    /// The transaction that has ended the generation.
    pub writer: WritePointer,
    /// The entry of that transaction, if the partitions have not applied the entry.
    pub dependency: Option<CommitNumber>,
}

/// The partitions in which to remove rows, each with the position that the removals require.
pub(super) type Targets = BTreeMap<Partition, Position>;

/// One turn at removing ended generations from one store.
pub(super) struct Purge<'a, I> {
    db: &'a Replicator,
    io: &'a I,
    basis: &'a Basis,
    store: usize,
    /// `None` if the turn has no limit.
    time_max: Option<Duration>,
    /// The time of the turn's first removal. A search that removes nothing is never cut short, so that it can end.
    first_removal_at: Option<Duration>,
    /// The number of rows that the turn has removed.
    pub removed: u64,
}

impl<'a, I: Io> Purge<'a, I> {
    pub fn new(db: &'a Replicator, io: &'a I, basis: &'a Basis, store: usize) -> Purge<'a, I> {
        Purge { db, io, basis, store, time_max: Some(TURN_MAX), first_removal_at: None, removed: 0 }
    }

    pub fn without_time_limit(self) -> Purge<'a, I> {
        Purge { time_max: None, ..self }
    }

    pub fn is_over(&self) -> bool {
        self.first_removal_at.zip(self.time_max).is_some_and(|(began, time_max)| self.io.now() >= began + time_max)
    }

    /// Removes rows of a generation until none is left or the turn is over. Returns the partitions that have none left.
    pub async fn remove(&mut self, ended: &Ended, mut targets: Targets) -> Result<Targets, Error> {
        let table_rows = rows_of(&ended.table)?;
        let horizon_row = Horizon::row(ended.table.prefix());
        let expiry_records = super::range(Some(ended.table.prefix()), WritePointer::MAX);
        let reserved_rows = [expiry_records, horizon_row.clone()..after(&horizon_row)];
        loop {
            let removed_before = self.removed;
            let mut next = Some(table_rows.start.clone());
            while let Some(start) = next {
                if self.is_over() || targets.is_empty() {
                    return Ok(Targets::new());
                }
                next = self.remove_page(ended, &mut targets, &start, &table_rows.end).await?;
                if !self.db.hooks().purges_all_pages() {
                    return Ok(targets);
                }
            }
            if self.removed == removed_before {
                break;
            }
        }
        for partition in Vec::from_iter(targets.keys().copied()) {
            while self.remove_reserved(ended, &mut targets, partition, &reserved_rows).await? {
                if self.is_over() {
                    // The partitions before this partition are done.
                    targets.split_off(&partition);
                    return Ok(targets);
                }
            }
        }
        Ok(targets)
    }

    /// Removes one page of a table's rows, and returns the start of the next page.
    async fn remove_page(
        &mut self,
        ended: &Ended,
        targets: &mut Targets,
        start: &[u8],
        end: &[u8],
    ) -> Result<Option<Vec<u8>>, Error> {
        let partitions = &Vec::from_iter(targets.keys().copied());
        let limits = PageLimits { rows: self.db.settings.step_rows.max(1), versions: 1 };
        let order = Order::Ascending;
        let scan =
            StoreScan { partitions, start, end, order, at_most: WritePointer::MAX, limits, bytes: PAGE_BYTES_MAX };
        let Scanned { headers, page } = self.io.scan(self.store, &scan).await?;
        let mut headers = headers.into_iter();
        targets.retain(|_, from| self.basis.accepts(headers.next().flatten(), *from));
        let found = page.rows.iter().map(|found| (self.db.manifest.partition_of(&found.row), found));
        self.remove_rows(ended, targets, found.collect()).await?;
        Ok(page.next)
    }

    /// Removes the first reserved rows of some ranges from a partition. Returns whether further rows may be left.
    async fn remove_reserved(
        &mut self,
        ended: &Ended,
        targets: &mut Targets,
        partition: Partition,
        ranges: &[Range<Vec<u8>>],
    ) -> Result<bool, Error> {
        let Some(&from) = targets.get(&partition) else { return Ok(false) };
        let limits = PageLimits { rows: removals_max(&self.db.settings), versions: 1 };
        let read_of = |Range { start, end }| {
            let query = Query::Range { start, end, at_most: WritePointer::MAX, limits, share: None };
            Read { partition, query }
        };
        let reads = Vec::from_iter(ranges.iter().cloned().map(read_of));
        let answers = self.io.read(self.store, &reads).await?;
        if !answers.iter().all(|answer| self.basis.accepts(answer.header, from)) {
            targets.remove(&partition);
            return Ok(false);
        }
        let found = Vec::from_iter(answers.iter().flat_map(|answer| &answer.page.rows).map(|row| (partition, row)));
        let has_more = !found.is_empty() && answers.iter().any(|answer| answer.page.next.is_some());
        self.remove_rows(ended, targets, found).await?;
        Ok(has_more)
    }

    /// Removes all versions of these rows. A partition that refuses is taken out of `targets`.
    async fn remove_rows(
        &mut self,
        ended: &Ended,
        targets: &mut Targets,
        rows: Vec<(Partition, &Row)>,
    ) -> Result<(), Error> {
        let mut by_partition = BTreeMap::<Partition, Vec<Removal<'_>>>::new();
        for (partition, Row { row, versions }) in rows {
            if let Some(newest) = versions.newest.first().filter(|_| targets.contains_key(&partition)) {
                let removal = Removal { row, version: newest.pointer, reach: Reach::UpTo };
                by_partition.entry(partition).or_default().push(removal);
            }
        }
        let mut steps = Vec::new();
        for (partition, removals) in &by_partition {
            for batch in removals.chunks(removals_max(&self.db.settings)) {
                let mut step = self.basis.removal_step(*partition, targets[partition], batch.to_vec(), ended.writer);
                if let Some(entry) = ended.dependency {
                    dependency::record(&mut step, entry);
                }
                steps.push(step);
            }
            self.removed += removals.len() as u64;
        }
        if steps.is_empty() {
            return Ok(());
        }
        let headers = self.io.apply(self.store, &steps).await?;
        self.first_removal_at.get_or_insert(self.io.now());
        for (step, header) in steps.iter().zip(headers) {
            if !self.basis.accepts(header, step.from) {
                targets.remove(&step.partition);
            }
        }
        Ok(())
    }
}

/// The generations with rows in this page of a sweep whose end every snapshot sees.
pub(super) async fn ended_in(db: &Replicator, io: &impl Io, basis: &Basis, rows: &[Row]) -> Result<Vec<Ended>, Error> {
    let mut ended = Vec::new();
    for table in tables_of(rows.iter().map(|found| &found.row[..])) {
        if basis.kinds.iter().any(|kind| kind.table.prefix() == table.prefix()) {
            continue;
        }
        let snapshot = io.snapshot().await?;
        let Generation { number, writer, .. } = Generation::read(db.reader(io, &snapshot), &table).await?;
        if number > table.generation() && writer <= basis.bounds.visible {
            DeletedCounters::new(db, io, basis).check_timeline(&snapshot).await?;
            ended.push(Ended { table, writer, dependency: None });
        }
    }
    Ok(ended)
}
