//! Recognises jobs among the rows that an import or a plain put writes, or that a change of a table's kind would affect. None
//! of these knows whether a table is a queue.
//!
//! An application's own key may look like that of a job. So an import or a put treats a row as a job only if the job has
//! a record from an enqueue or a lease, or if the table has the [mark](mark_key) of a queue. A change of kind goes by the keys
//! too, because the jobs of release `d8ee047b` have neither.

use std::ops::Range;

use seriatim_core::text::{quote, quote_key};
use seriatim_core::{POINTERS_PER_MS, tuple};
use seriatim_wire::tables::jobs::failed_table;

pub(crate) use super::record::mark_key;
use super::record::{KEY_START, Record, Side, State};
use super::{JobId, JobKey, Place};
use crate::error::Error;
use crate::read::internal::JOB_RECORDS;
use crate::read::row::Table;
use crate::tx::Tx;

/// No job was enqueued before September 2001.
const TIME_MS_MIN: u64 = 1_000_000_000_000;

/// The job that a key of any table seems to name.
pub(crate) fn job_of(key: &[u8]) -> Option<JobKey> {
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

/// Fails if a row is a job that waits or runs, because a time to live would lose that job. Reads only if the key seems to
/// name a job.
pub(crate) fn check_may_expire(tx: &Tx<'_>, table: &Table, key: &[u8]) -> Result<(), Error> {
    let Some(job) = job_of(key) else { return Ok(()) };
    let Some(bytes) = tx.get(&Table::new(JOB_RECORDS), &record_key(table.name(), job.id))? else { return Ok(()) };
    let Some(record) = proven_record(tx, table.name(), job.id, &bytes)? else { return Ok(()) };
    if record.place() != Place::Queue || tx.get(table, &record.key.pack())?.is_none() {
        return Ok(());
    }
    Err(Error::argument(format!(
        "key {} of table {} is job {}, which must not expire: put it without a time to live, or cancel the job",
        quote_key(key),
        quote(table.name()),
        job.id
    )))
}

/// Whether a worker has ever leased a job of this table.
pub(crate) fn has_mark(tx: &Tx<'_>, queue: &str) -> Result<bool, Error> {
    Ok(tx.get(&Table::new(JOB_RECORDS), &mark_key(queue))?.is_some())
}

/// Decodes a stored record. `None` if the record does not prove that its row is a job.
fn proven_record(tx: &Tx<'_>, queue: &str, id: JobId, bytes: &[u8]) -> Result<Option<Record>, Error> {
    let (record, is_imported) = Record::decode_with_origin(id, bytes)?;
    Ok((!is_imported || has_mark(tx, queue)?).then_some(record))
}

/// A job that a row seems to be.
pub(crate) struct ApparentJob<'a> {
    queue: &'a str,
    record: Record,
}

impl<'a> ApparentJob<'a> {
    /// The jobs that the row may be, the likeliest first. A program may give a queue a name like `payment.failed`, so a row in
    /// such a table is either a job that the queue `payment` has given up, or a job of that queue itself.
    pub fn all_of(table: &'a str, key: &[u8]) -> impl Iterator<Item = ApparentJob<'a>> + use<'a> {
        let job = job_of(key);
        let given_up = job.filter(|job| job.attempts > 0).zip(table.strip_suffix(".failed")).map(|(key, queue)| {
            let error = "the job was imported or put back, without its error".to_owned();
            let record = Record { state: State::GivenUp, failed_at_ms: key.due_ms, error, ..Record::waiting(key) };
            ApparentJob { queue, record }
        });
        given_up.into_iter().chain(job.map(|key| ApparentJob { queue: table, record: Record::waiting(key) }))
    }

    pub fn is_given_up(&self) -> bool {
        self.record.state == State::GivenUp
    }

    pub fn record_key(&self) -> Vec<u8> {
        Side::Record.key(self.queue, self.record.key.id)
    }

    /// Writes the record without which the job could not be cancelled. `is_proven` says that an earlier record has proven
    /// the job.
    pub fn put_record(&self, tx: &mut Tx<'_>, is_proven: bool) -> Result<(), Error> {
        let bytes = if is_proven { self.record.encode() } else { self.record.encode_imported() };
        tx.put(&Table::new(JOB_RECORDS), &self.record_key(), &bytes)
    }
}

/// The key of the record that a job has if its table is its queue.
pub(crate) fn record_key(queue: &str, id: JobId) -> Vec<u8> {
    Side::Record.key(queue, id)
}

/// A row that is proven to be of a job.
pub(crate) struct ProvenJob<'a> {
    pub job: ApparentJob<'a>,
    /// The table and the key that the job's stored record names, unless they are those of the row.
    pub other_row: Option<(String, Vec<u8>)>,
}

/// For each key of a table, the job that a record proves.
pub(crate) fn proven_jobs<'a>(
    tx: &Tx<'_>,
    table: &'a str,
    keys: &[&[u8]],
) -> Result<Vec<Option<ProvenJob<'a>>>, Error> {
    let mut proven = Vec::from_iter(keys.iter().map(|_| None));
    let jobs_at = |index: usize| ApparentJob::all_of(table, keys[index]).map(move |job| (index, job));
    let jobs = Vec::from_iter((0..keys.len()).flat_map(jobs_at));
    if jobs.is_empty() {
        return Ok(proven);
    }
    let record_keys = Vec::from_iter(jobs.iter().map(|(_, job)| job.record_key()));
    for ((index, job), bytes) in jobs.into_iter().zip(tx.get_many(&Table::new(JOB_RECORDS), &record_keys)?) {
        let Some(bytes) = bytes else { continue };
        let Some(stored) = proven_record(tx, job.queue, job.record.key.id, &bytes)? else { continue };
        let table = if stored.place() == Place::Failed { failed_table(job.queue) } else { job.queue.to_owned() };
        let is_same_row = (stored.place(), stored.key) == (job.record.place(), job.record.key);
        proven[index] = Some(ProvenJob { job, other_row: (!is_same_row).then(|| (table, stored.key.pack())) });
    }
    Ok(proven)
}
