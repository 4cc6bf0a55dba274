//! Recognises the tables of job queues, and finds out how long the jobs of a queue have waited.
//!
//! The search for the oldest waiting job reads no row of the queue itself. It looks at the pages that measure the queue's
//! length, which start at the oldest key. If more deleted rows of finished jobs come first than a count may read, the
//! search sees only a sample of the jobs, and so may miss the very oldest.

use std::ops::{Bound, ControlFlow};

use seriatim_core::Snapshot;
use seriatim_wire::tables::jobs::failed_table;

use super::estimate::{self, RowPage};
use super::{TableSize, page_of_values};
use crate::driver::Driver;
use crate::error::Error;
use crate::hosted::Host;
use crate::jobs::mark::queue_of_table;
use crate::jobs::{self, JobKey, Place, Queue, Rows};
use crate::rows::internal::RECORDS;
use crate::rows::row::Table;
use crate::rows::{NO_WRITES, Reader, Source, ready, values};

/// What a table is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableContent {
    /// The table belongs to no queue, and has no row, not even a deleted one. So it may still become a queue.
    Nothing,
    /// The table is a queue.
    Jobs,
    /// The table has the jobs that a queue has given up.
    FailedJobs,
    /// The table has an application's own keys.
    Other,
}

/// The measurement of a table of jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueSize {
    /// The table's rows, one for each job.
    pub size: TableSize,
    /// The earliest time from which a job is due and has no live worker, in ms since the Unix epoch. The time may lie in
    /// the future, so it stays right for as long as nothing commits. `None` if the table has no job.
    pub unattended_from_ms: Option<u64>,
}

impl TableContent {
    /// Whether the table's rows are jobs.
    pub fn has_jobs(self) -> bool {
        matches!(self, TableContent::Jobs | TableContent::FailedJobs)
    }

    /// The queue to which a table with this content belongs: `mails` for both `mails` and `mails.failed`.
    pub fn queue_of(self, table: &str) -> Option<&str> {
        match self {
            TableContent::Jobs => Some(table),
            TableContent::FailedJobs => table.strip_suffix(&failed_table("")),
            TableContent::Nothing | TableContent::Other => None,
        }
    }
}

impl Host {
    /// Finds out whether a table has jobs, with at most three short reads.
    ///
    /// # Errors
    /// As [`Host::tables_to_measure`].
    pub fn content_of(&self, table: &Table) -> Result<TableContent, Error> {
        if table.is_counters() {
            return Ok(TableContent::Other);
        }
        let driver = self.db.backend().existing("measure queues")?;
        let table = &self.db.in_current_generation(table)?;
        let rows = table.prefix()..&estimate::after(table.prefix())[..];
        self.at_new_snapshot(driver, |snapshot| {
            let reader = Reader { source: driver.view(snapshot), snapshot };
            let exists = |mark: &[u8]| Ok(ready(reader.get_many(&RECORDS, &[mark], &NO_WRITES))?[0].is_some());
            Ok(match queue_of_table(table.name(), exists)? {
                Some((_, Place::Queue)) => TableContent::Jobs,
                Some(_) => TableContent::FailedJobs,
                None if page_of_values(reader, table, rows.clone(), 1)?.rows.is_empty() => TableContent::Nothing,
                None => TableContent::Other,
            })
        })
    }

    /// Measures a table of jobs, as [`Host::measure`] measures any table.
    ///
    /// # Errors
    /// As [`Host::tables_to_measure`].
    pub fn measure_queue(
        &self,
        table: &Table,
        pause: &mut dyn FnMut() -> ControlFlow<()>,
    ) -> Result<Option<QueueSize>, Error> {
        let mut earliest_ms = None;
        let size = self.measure_pages(table, pause, &mut |driver, snapshot, table, page| {
            earliest_ms = earliest_unattended(driver, snapshot, table, page, earliest_ms)?;
            Ok(())
        })?;
        Ok(size.map(|size| QueueSize { size, unattended_from_ms: earliest_ms }))
    }
}

fn job_key(table: &Table, row: &[u8]) -> Option<JobKey> {
    JobKey::unpack(&table.key_of(row)?)
}

/// The earliest time from which a job of this page is due and has no live worker, or `known_ms` if that is earlier.
fn earliest_unattended(
    driver: &Driver,
    snapshot: &Snapshot,
    table: &Table,
    page: &RowPage,
    known_ms: Option<u64>,
) -> Result<Option<u64>, Error> {
    let mut earliest_ms = known_ms;
    let mut attempted = Vec::new();
    let alive = page.rows.iter().filter(|found| found.bytes.is_some());
    for key in alive.filter_map(|found| job_key(table, &found.row)) {
        // A renewal can only make a job's time later than that of its key.
        if earliest_ms.is_some_and(|earliest_ms| earliest_ms <= key.due_ms) {
            break;
        }
        match key.attempts {
            0 => earliest_ms = Some(key.due_ms),
            _ => attempted.push(key),
        }
    }
    if attempted.is_empty() {
        return Ok(earliest_ms);
    }
    let mut rows = SnapshotRows { reader: Reader { source: driver.view(snapshot), snapshot }, table };
    let of_attempted = Queue::new(table.name(), &mut rows).unattended_from_ms(&attempted)?;
    Ok(earliest_ms.into_iter().chain(of_attempted).min())
}

/// Lets the rules read the jobs of one table without a transaction, which would wake a resting sequencer.
struct SnapshotRows<'a, S: Source> {
    reader: Reader<'a, S>,
    table: &'a Table,
}

impl<S: Source> Rows for SnapshotRows<'_, S> {
    fn now_ms(&self) -> u64 {
        self.reader.snapshot.read_pointer.ms_since_epoch()
    }

    /// The keys of jobs come from one page, so their values fit into memory together.
    fn read(
        &mut self,
        (_, place): (&str, Place),
        keys: &[Vec<u8>],
        found: &mut dyn FnMut(usize, Vec<u8>),
    ) -> Result<(), Error> {
        debug_assert_ne!(place, Place::Failed, "a measurement reads only its own table and the records");
        let table = if place == Place::Records { &*RECORDS } else { self.table };
        for (index, value) in values(ready(self.reader.get_many(table, keys, &NO_WRITES))?).into_iter().enumerate() {
            if let Some(value) = value {
                found(index, value);
            }
        }
        Ok(())
    }

    fn scan(
        &mut self,
        _: (&str, Place),
        _: (Bound<&[u8]>, Bound<&[u8]>),
        _: usize,
        _: usize,
    ) -> Result<jobs::RowPage, Error> {
        unreachable!("a measurement gives the rules the keys that they read")
    }

    fn write(&mut self, _: (&str, Place), _: &[u8], _: Option<&[u8]>) -> Result<(), Error> {
        unreachable!("a measurement writes nothing")
    }
}
