//! Recognises jobs among the rows that an import writes, or that a change of a table's kind would affect. Neither knows
//! whether a table is a queue.

use seriatim_core::POINTERS_PER_MS;

use super::JobKey;
use super::record::{Record, Side, State};

/// No job was enqueued before September 2001.
const TIME_MS_MIN: u64 = 1_000_000_000_000;

/// The job that a key of any table names. The test is strict, because an application's own key may be four numbers too.
pub(crate) fn job_of(key: &[u8]) -> Option<JobKey> {
    JobKey::unpack(key).filter(|job| job.due_ms >= TIME_MS_MIN && job.id.serial >= TIME_MS_MIN * POINTERS_PER_MS)
}

/// The key and the value of the record for an imported row, if that row is a job. Without a record, the job could not be
/// cancelled.
pub(crate) fn record_of_imported(table: &str, key: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let mut record = Record::waiting(job_of(key)?);
    let queue = table.strip_suffix(".failed");
    if queue.is_some() {
        record.state = State::GivenUp;
        record.failed_at_ms = record.key.due_ms;
        record.error = "the job was imported, and an export has no errors".to_owned();
    }
    Some((Side::Record.key(queue.unwrap_or(table), record.key.id), record.encode()))
}
