//! Recognises jobs among the rows that an import writes, or that a change of a table's kind would affect. Neither knows
//! whether a table is a queue.

use std::ops::Range;

use seriatim_core::{POINTERS_PER_MS, tuple};
use seriatim_wire::tables::jobs::failed_table;

use super::record::{KEY_START, Record, Side, State};
use super::{JobKey, Place};
use crate::error::Error;

/// No job was enqueued before September 2001.
const TIME_MS_MIN: u64 = 1_000_000_000_000;

/// The job that a key of any table names. The test is strict, because an application's own key may be four numbers too.
fn job_of(key: &[u8]) -> Option<JobKey> {
    JobKey::unpack(key).filter(|job| job.due_ms >= TIME_MS_MIN && job.id.serial >= TIME_MS_MIN * POINTERS_PER_MS)
}

/// The keys of the records and renewals of a queue's jobs.
pub(crate) fn side_rows_of(queue: &str) -> Range<Vec<u8>> {
    let Range { start, end } = tuple::range((queue,));
    [&[KEY_START], &start[..]].concat()..[&[KEY_START], &end[..]].concat()
}

/// Whether a key among [`side_rows_of`] is that of a record.
pub(crate) fn is_record(key: &[u8]) -> bool {
    matches!(Side::of_key(key), Some((_, _, Side::Record)))
}

/// A row of an import or a put-back that is a job.
pub(crate) struct ImportedJob<'a> {
    queue: &'a str,
    record: Record,
}

impl<'a> ImportedJob<'a> {
    /// What the row may be, the likeliest first. A program may give a queue a name like `payment.failed`, so a row in such a
    /// table is either a job that the queue `payment` has given up, or a job of that queue itself.
    pub fn readings(table: &'a str, key: &[u8]) -> impl Iterator<Item = ImportedJob<'a>> + use<'a> {
        let job = job_of(key);
        let given_up = job.filter(|job| job.attempts > 0).zip(table.strip_suffix(".failed")).map(|(key, queue)| {
            let error = "the job was imported or put back, without its error".to_owned();
            let record = Record { state: State::GivenUp, failed_at_ms: key.due_ms, error, ..Record::waiting(key) };
            ImportedJob { queue, record }
        });
        given_up.into_iter().chain(job.map(|key| ImportedJob { queue: table, record: Record::waiting(key) }))
    }

    pub fn is_given_up(&self) -> bool {
        self.record.state == State::GivenUp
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
