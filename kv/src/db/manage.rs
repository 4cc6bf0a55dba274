//! The calls with which a program creates, alters, empties and drops tables.

use std::collections::BTreeSet;

use seriatim_core::text::quote;

use super::Db;
use crate::error::Error;
use crate::identity::Mismatch;
use crate::jobs::plain_rows::{ApparentJob, is_record, side_rows_of};
use crate::logged::Clearing;
use crate::read::internal::JOB_RECORDS;
use crate::read::row::Table;
use crate::tx::manage::exists;

impl Db {
    /// Creates a table with the kind of `table`, and returns true. Returns false, and changes nothing, if the table
    /// exists with that kind. So a program may call this at every start.
    ///
    /// A table need not be created: its first put or add creates it. Creating it fixes its kind in advance, and lists
    /// it in [`Db::tables`] while it is empty.
    ///
    /// ```
    /// # fn main() -> Result<(), seriatim_kv::Error> {
    /// let db = seriatim_kv::Db::in_memory()?;
    /// db.init_logged()?;
    /// let views = db.table("views").with_adds();
    /// assert!(db.create_table(&views)?);
    /// db.run(|tx| tx.add(&views, b"home", 3))?;
    /// assert!(db.empty_table("views")?);
    /// assert_eq!(db.snapshot()?.counter(&views, b"home")?, 0);
    /// assert!(db.drop_table("views")?);
    /// assert_eq!(db.tables()?, []);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::TableExists`] if the table has another kind, [`Error::TableReserved`], or as for
    /// [`Db::run`].
    pub fn create_table(&self, table: &Table) -> Result<bool, Error> {
        self.run(|tx| tx.create_table(table)).map_err(|error| match error.mismatch() {
            // Another transaction has given the table a kind between this transaction's snapshot and its commit.
            Some(Mismatch::TableKind { stored, .. }) => exists(stored, table),
            _ => error,
        })
    }

    /// Removes all keys of a table in one commit, and returns true. The table keeps its kind. Returns false if there is
    /// no such table.
    ///
    /// The call takes the same time for a table of any size. The stores give the space back later, once no snapshot
    /// can read the old rows. A view or a transaction that began earlier still reads these rows. A transaction that
    /// began earlier and writes to the table loses a conflict, and [`Db::run`] repeats it. Consumers of the feed get
    /// one commit with [`Committed::cleared`](crate::Committed::cleared), and no deletes.
    ///
    /// # Errors
    /// [`Error::TableReserved`], [`Error::TableTooLong`], or as for [`Db::run`].
    pub fn empty_table(&self, name: &str) -> Result<bool, Error> {
        self.clear_table(name, Clearing::Empty)
    }

    /// Removes a table with its keys and its kind, as [`Db::empty_table`] removes the keys, and returns true. Returns
    /// false if there is no such table. A later put or add creates the table again, with any kind. But if the table had a
    /// time to live, only [`Db::create_table`] creates it again without one.
    ///
    /// # Errors
    /// As for [`Db::empty_table`].
    pub fn drop_table(&self, name: &str) -> Result<bool, Error> {
        self.clear_table(name, Clearing::Drop)
    }

    /// Changes the stored kind of a table to the kind of `table`: its time to live, or whether it has adds. Clients
    /// that still use the old table kind fail from then on. The call waits a second for those clients to notice, and up
    /// to 40 s for open transactions to end. A longer time to live brings back expired values that were not deleted
    /// or cleaned yet.
    ///
    /// # Errors
    /// [`Error::UnfoldedAdds`] and [`Error::TableInUse`], which leave the old kind; an error of the argument
    /// if the table holds the jobs of a queue, and the new kind has a time to live or adds; or as for [`Db::verify`].
    pub fn alter_table(&self, table: &Table) -> Result<(), Error> {
        self.verify()?;
        if !self.could_lose_jobs(table)? {
            return self.replace_kind(table);
        }
        let plain = Table::new(table.name());
        let records_before = self.job_records(&plain)?;
        if self.starts_with_job(&plain, !records_before.is_empty())? {
            return Err(holds_jobs(&plain));
        }
        self.replace_kind(table)?;
        // A transaction that was open at the first check may have enqueued a job. All such transactions have ended now. The new
        // kind may already hide that job, but not its record.
        if !self.job_records(&plain)?.is_subset(&records_before) {
            self.replace_kind(&plain)?;
            return Err(holds_jobs(&plain));
        }
        Ok(())
    }

    /// Whether the table that has the name of `new` may be a queue, whose jobs would not last in a table of that kind.
    fn could_lose_jobs(&self, new: &Table) -> Result<bool, Error> {
        let is_harmful = new.is_counters() || new.expires();
        // Only plain tables are queues, and a table without a stored kind becomes one with its first job.
        Ok(is_harmful && self.tables()?.iter().all(|it| it.name() != new.name() || *it == Table::new(new.name())))
    }

    /// The keys of the records of a queue's jobs. A record may outlive its job.
    fn job_records(&self, queue: &Table) -> Result<BTreeSet<Vec<u8>>, Error> {
        let rows = side_rows_of(queue.name());
        let view = self.snapshot()?;
        let keys = view.scan(&Table::new(JOB_RECORDS), rows)?.map(|entry| Ok(entry?.key));
        keys.filter(|key| key.as_deref().map_or(true, is_record)).collect()
    }

    /// Whether the table's first row is a job that is not given up. Jobs that are given up may expire.
    fn starts_with_job(&self, table: &Table, has_records: bool) -> Result<bool, Error> {
        // The rows that were restored or migrated without a kind may be counters.
        if !self.tables()?.contains(table) {
            return Ok(false);
        }
        let first = self.snapshot()?.scan(table, ..)?.next().transpose()?;
        let job = first.and_then(|entry| ApparentJob::all_of(table.name(), &entry.key).next());
        Ok(job.is_some_and(|job| has_records || !job.is_given_up()))
    }

    fn replace_kind(&self, table: &Table) -> Result<(), Error> {
        let driver = self.backend.find_or_create()?;
        let mut current = self.in_current_generation(table)?;
        loop {
            let Err(error) = driver.alter_kind(&current) else { return driver.remind_of_values(&[current]) };
            // If the table was emptied or dropped meanwhile, the change starts over with the new generation.
            match self.in_current_generation(table) {
                Ok(now) if now.generation() != current.generation() => current = now,
                _ => return Err(error),
            }
        }
    }

    fn clear_table(&self, name: &str, clearing: Clearing) -> Result<bool, Error> {
        self.run(|tx| tx.clear_table(name, clearing))
    }

    /// Returns `table` in the generation that a new snapshot sees.
    pub(crate) fn in_current_generation(&self, table: &Table) -> Result<Table, Error> {
        let view = self.view(super::Purpose::Settings)?;
        Ok(view.resolve(table)?.into_owned())
    }
}

fn holds_jobs(queue: &Table) -> Error {
    Error::argument(format!(
        "table {} is a queue, whose jobs would be lost in a table of another kind: let the workers finish the jobs, or empty \
         the table",
        quote(queue.name())
    ))
}
