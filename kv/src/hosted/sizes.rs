//! Measures the rows and bytes of a table, for the live page of a table server.
//!
//! No commit keeps a count, so the rows have to be read. A small table is counted, and the size of a larger one is
//! estimated from a sample (`sizes/estimate.rs`). Either way the work for one table has a fixed limit. `sizes/queue.rs`
//! adds what a job queue needs.
//!
//! The reads go past the cache of rows. Each page takes a new snapshot, which no transaction or hold protects, so a
//! measurement never keeps the stores from overwriting a value. A table that changes meanwhile is therefore not counted
//! as of one moment. A size that the page shows may be minutes old, and an estimate may be too low for skewed keys.

mod estimate;
mod queue;

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::time::Instant;

use seriatim_core::{CommitNumber, Snapshot, WritePointer};

pub use self::estimate::{Accuracy, TableSize};
use self::estimate::{Halt, MeasuredRow, RowPage};
pub use self::queue::{QueueSize, TableContent};
use super::Host;
use crate::driver::Driver;
use crate::error::Error;
use crate::rows::counter::rows as adds;
use crate::rows::row;
use crate::rows::row::Table;
use crate::rows::{Had, Reader, Source, envelope, ready};
use crate::store::{Page, Row};

/// The start of the names of the database's own tables.
const INTERNAL_PREFIX: &str = "seriatim.";

/// Looks at a page of a measurement. It also gets the page's snapshot, and the table in that snapshot's generation.
type VisitPage<'a> = dyn FnMut(&Driver, &Snapshot, &Table, &RowPage) -> Result<(), Error> + 'a;

impl Host {
    /// The number of the sequencer's last commit. No table changes while it stays the same.
    ///
    /// # Errors
    /// If the sequencer does not answer.
    pub fn last_commit(&self) -> Result<CommitNumber, Error> {
        Ok(self.db.backend().coordinator.snapshot().map_err(Error::Transport)?.csn)
    }

    /// Lists the tables that clients have written, in the order of their names.
    ///
    /// # Errors
    /// [`Error::NoDatabase`], or if the sequencer or a store fails.
    pub fn tables_to_measure(&self) -> Result<Vec<Table>, Error> {
        let driver = self.db.backend().existing("measure tables")?;
        let mut tables = self.at_new_snapshot(driver, |snapshot| driver.all_tables(snapshot))?;
        tables.retain(|table| !table.name().starts_with(INTERNAL_PREFIX));
        Ok(tables)
    }

    /// Measures a table. `pause` is called before each read from the stores, and may wait. Returns `None` if it breaks.
    ///
    /// # Errors
    /// As [`Host::tables_to_measure`].
    pub fn measure(
        &self,
        table: &Table,
        pause: &mut dyn FnMut() -> ControlFlow<()>,
    ) -> Result<Option<TableSize>, Error> {
        self.measure_pages(table, pause, &mut |_, _, _, _| Ok(()))
    }

    fn measure_pages(
        &self,
        table: &Table,
        pause: &mut dyn FnMut() -> ControlFlow<()>,
        visit: &mut VisitPage<'_>,
    ) -> Result<Option<TableSize>, Error> {
        let driver = self.db.backend().existing("measure tables")?;
        let table = &self.db.in_current_generation(table)?;
        let mut read = |range: Range<&[u8]>, rows_max: usize| -> Result<RowPage, Halt> {
            if pause().is_break() {
                return Err(Halt::Cancelled);
            }
            let page = self.at_new_snapshot(driver, |snapshot| {
                let reader = Reader { source: driver.view(snapshot), snapshot };
                let page = match table.is_counters() {
                    true => page_of_counters(reader, table, range, rows_max)?,
                    false => page_of_values(reader, table, range, rows_max)?,
                };
                visit(driver, snapshot, table, &page).map(|()| page)
            });
            page.map_err(|error| Halt::Failed(Box::new(error)))
        };
        match estimate::measure(table.prefix(), &mut read) {
            Ok(size) => Ok(Some(size)),
            Err(Halt::Failed(error)) => Err(*error),
            Err(Halt::Cancelled | Halt::LimitReached) => Ok(None),
        }
    }

    fn at_new_snapshot<T>(
        &self,
        driver: &Driver,
        read: impl FnOnce(&Snapshot) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let snapshot = driver.admitted_snapshot(Instant::now())?;
        read(&snapshot)
    }
}

/// Reads a page from the stores and the recent commits, without the cache.
fn stored_page(reader: Reader<'_, impl Source>, range: Range<&[u8]>, rows_max: usize) -> Result<Page, Error> {
    let had = Had { expected: rows_max, ..Had::default() };
    ready(reader.source.read_ahead(range.start, range.end, reader.snapshot.read_pointer, had))
}

fn key_bytes(table: &Table, row: &[u8]) -> usize {
    table.key_of(row).map_or(0, |key| key.len())
}

fn page_of_values(
    reader: Reader<'_, impl Source>,
    table: &Table,
    range: Range<&[u8]>,
    rows_max: usize,
) -> Result<RowPage, Error> {
    let page = stored_page(reader, range, rows_max)?;
    let mut measured = RowPage { rows: Vec::new(), next: page.next, read_bytes: 0 };
    for Row { row, versions } in page.rows {
        let values = versions.newest.iter().flat_map(|version| &version.value);
        measured.read_bytes += row.len() + values.map(Vec::len).sum::<usize>();
        let visible = ready(reader.choose(&row, versions, reader.oldest_unexpired(table)))?;
        let stored = visible.and_then(|version| version.value);
        let value = stored.as_ref().and_then(|stored| envelope::open(stored).alive_at(reader.snapshot.read_pointer));
        let bytes = value.map(|value| key_bytes(table, &row) + value.len());
        measured.rows.push(MeasuredRow { row, bytes });
    }
    Ok(measured)
}

/// The newest write to a counter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LastWrite {
    pointer: WritePointer,
    is_delete: bool,
}

/// A counter may have a value under its key, adds in rows of their own, or both. It exists unless its newest write is a
/// delete. No counter is summed.
fn page_of_counters(
    reader: Reader<'_, impl Source>,
    table: &Table,
    range: Range<&[u8]>,
    rows_max: usize,
) -> Result<RowPage, Error> {
    // The adds come first, so that a counter is not missed if its adds are folded into a value meanwhile.
    let (adds_start, adds_end) = (adds::beside(range.start), adds::beside(range.end));
    let of_adds = stored_page(reader, &adds_start[..]..&adds_end[..], rows_max)?;
    let of_values = stored_page(reader, range, rows_max)?;
    let last_with_adds = of_adds.rows.iter().rev().find_map(|add| adds::key_row(&add.row));
    // The newest adds of a counter come first, so its further adds are skipped.
    let after_adds = of_adds.next.map(|next| match &last_with_adds {
        Some(last) => row::after(last),
        None => [table.prefix(), next.get(table.prefix().len()..).unwrap_or_default()].concat(),
    });
    let next = [after_adds, of_values.next].into_iter().flatten().min();
    let (mut counters, mut read_bytes) = (BTreeMap::<Vec<u8>, LastWrite>::new(), 0);
    for Row { row, versions } in of_adds.rows.into_iter().chain(of_values.rows) {
        read_bytes += row.len();
        let Some(version) = ready(reader.choose(&row, versions, WritePointer(0)))? else { continue };
        let (key_row, is_delete) = match (adds::key_row(&row), version.value) {
            // The tombstone of an add that has been folded.
            (Some(_), None) => continue,
            (Some(key_row), Some(_)) => (key_row, false),
            (None, value) => (row, value.is_none_or(|value| value.is_empty())),
        };
        let write = LastWrite { pointer: version.pointer, is_delete };
        counters.entry(key_row).and_modify(|last| *last = write.max(*last)).or_insert(write);
    }
    counters.retain(|row, _| next.as_ref().is_none_or(|next| row < next));
    let measure = |(row, last): (Vec<u8>, LastWrite)| {
        let bytes = (!last.is_delete).then(|| key_bytes(table, &row) + size_of::<i64>());
        MeasuredRow { row, bytes }
    };
    Ok(RowPage { rows: counters.into_iter().map(measure).collect(), next, read_bytes })
}
