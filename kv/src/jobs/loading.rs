//! The jobs among the rows that an import or a put-back writes. Only a table that [belongs to a queue](queue_of_table) has any.

use std::collections::BTreeMap;

use seriatim_core::text::{quote, quote_key};
use seriatim_wire::tables::jobs::failed_table;

use super::mark::queue_of_table;
use super::record::{Record, Side};
use super::{JobId, JobKey, Place};
use crate::error::Error;
use crate::rows::internal::{RECORDS, declares_queue};
use crate::rows::row::Table;
use crate::tx::Tx;

/// The table of a queue, or that of the jobs which the queue has given up.
#[derive(Clone, Copy)]
pub struct JobTable<'a> {
    table: &'a Table,
    queue: &'a str,
    place: Place,
}

/// The job of a row in a [`JobTable`].
pub struct LoadedJob<'a> {
    queue: &'a str,
    record: Record,
    /// The table and the key to which the job has moved.
    moved_to: Option<(Table, Vec<u8>)>,
}

impl<'a> JobTable<'a> {
    /// Returns `None` if the table belongs to no queue.
    ///
    /// # Errors
    /// As for [`Tx::get`].
    pub fn of(tx: &Tx<'_>, table: &'a Table) -> Result<Option<JobTable<'a>>, Error> {
        let found = queue_of_table(table.name(), |mark| Ok(declares_queue(tx.get(&RECORDS, mark)?)))?;
        Ok(found.map(|(queue, place)| JobTable { table, queue, place }))
    }

    /// Whether workers take the table's rows.
    pub fn is_queue(self) -> bool {
        self.place == Place::Queue
    }

    /// The ID of the job that has this key.
    pub fn id_of(self, key: &[u8]) -> Option<JobId> {
        JobKey::unpack(key).map(|key| key.id)
    }

    /// For each of these keys, its job.
    ///
    /// # Errors
    /// As for [`Tx::get_many`].
    pub fn jobs(self, tx: &Tx<'_>, keys: &[&[u8]]) -> Result<Vec<Option<LoadedJob<'a>>>, Error> {
        let mut jobs = Vec::from_iter(keys.iter().map(|_| None));
        let found = Vec::from_iter(keys.iter().enumerate().filter_map(|(at, key)| Some((at, JobKey::unpack(key)?))));
        let record_keys = Vec::from_iter(found.iter().map(|(_, key)| Side::Record.key(self.queue, key.id)));
        let mut first_keys = BTreeMap::new();
        for ((at, key), stored) in found.into_iter().zip(tx.get_many(&RECORDS, &record_keys)?) {
            let stored = stored.map(|bytes| Record::decode(key.id, &bytes)).transpose()?;
            let mut moved_to = None;
            if let Some(other) = stored.filter(|record| (record.place(), record.key) != (self.place, key)) {
                let name = if other.place() == Place::Failed { failed_table(self.queue) } else { self.queue.into() };
                let (table, other_key) = (tx.table_named(&name)?, other.key.pack());
                // A record outlives a job that was deleted as a plain row.
                moved_to = tx.get(&table, &other_key)?.map(|_| (table, other_key));
            }
            // A file that joins two exports may have one job under two keys.
            let first = *first_keys.entry(key.id).or_insert(key);
            let moved_to = moved_to.or_else(|| (first != key).then(|| (self.table.clone(), first.pack())));
            jobs[at] = Some(LoadedJob { queue: self.queue, record: Record::found_in(self.place, key), moved_to });
        }
        Ok(jobs)
    }
}

impl LoadedJob<'_> {
    /// Whether the job is in another row now. Every attempt moves a job, so a mere put of its earlier key would make the job
    /// exist twice.
    pub fn has_moved(&self) -> bool {
        self.moved_to.is_some()
    }

    /// Goes with the put of the job's row: writes the job's record, and deletes the row to which the job has moved.
    ///
    /// # Errors
    /// As for [`Tx::put`].
    pub fn record(&self, tx: &mut Tx<'_>) -> Result<(), Error> {
        if let Some((table, key)) = &self.moved_to {
            tx.delete(table, key)?;
        }
        tx.put(&RECORDS, &Side::Record.key(self.queue, self.record.key.id), &self.record.encode())
    }
}

/// Fails unless a row may be loaded into a queue.
///
/// # Errors
/// An error of the argument if the key is not that of a job, or if the row `expires`.
pub fn check_job(queue: &str, key: &[u8], expires: bool) -> Result<(), Error> {
    if JobKey::unpack(key).is_none() {
        let (key, queue) = (quote_key(key), quote(queue));
        return Err(Error::argument(format!(
            "key {key} is no job, and table {queue} is a queue, which holds only jobs: load the row into another table"
        )));
    }
    if expires {
        let queue = quote(queue);
        return Err(Error::argument(format!(
            "the rows for queue {queue} are jobs, which must not expire: load them without a time to live"
        )));
    }
    Ok(())
}
