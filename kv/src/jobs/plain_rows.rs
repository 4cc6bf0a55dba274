//! Recognises jobs among the rows that an import writes, or that a change of a table's kind would affect. Neither knows
//! whether a table is a queue.

use seriatim_core::POINTERS_PER_MS;
use seriatim_wire::tables::jobs::failed_table;

use super::record::{Record, Side, State};
use super::{JobKey, Place};
use crate::error::Error;

/// No job was enqueued before September 2001.
const TIME_MS_MIN: u64 = 1_000_000_000_000;

/// The job that a key of any table names. The test is strict, because an application's own key may be four numbers too.
pub(crate) fn job_of(key: &[u8]) -> Option<JobKey> {
    JobKey::unpack(key).filter(|job| job.due_ms >= TIME_MS_MIN && job.id.serial >= TIME_MS_MIN * POINTERS_PER_MS)
}

/// A row of an import or a put-back that is a job.
pub(crate) struct ImportedJob<'a> {
    queue: &'a str,
    record: Record,
}

impl<'a> ImportedJob<'a> {
    pub fn of(table: &'a str, key: &[u8]) -> Option<ImportedJob<'a>> {
        let mut record = Record::waiting(job_of(key)?);
        let queue = table.strip_suffix(".failed");
        if queue.is_some() {
            record.state = State::GivenUp;
            record.failed_at_ms = record.key.due_ms;
            record.error = "the job was imported, and an export has no errors".to_owned();
        }
        Some(ImportedJob { queue: queue.unwrap_or(table), record })
    }

    pub fn record_key(&self) -> Vec<u8> {
        Side::Record.key(self.queue, self.record.key.id)
    }

    /// The record that the row needs. Without a record, the job could not be cancelled.
    pub fn record(&self) -> Vec<u8> {
        self.record.encode()
    }

    /// The table and the key that the job's stored record names, unless they are those of the imported row.
    pub fn other_row(&self, stored_record: &[u8]) -> Result<Option<(String, Vec<u8>)>, Error> {
        let stored = Record::decode(self.record.key.id, stored_record)?;
        let table = if stored.place() == Place::Failed { failed_table(self.queue) } else { self.queue.to_owned() };
        let is_same_row = (stored.place(), stored.key) == (self.record.place(), self.record.key);
        Ok((!is_same_row).then(|| (table, stored.key.pack())))
    }
}
