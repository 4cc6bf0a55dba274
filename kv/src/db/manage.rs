//! The calls with which a program creates, alters, empties and drops tables.

use seriatim_core::text::quote;

use super::Db;
use crate::error::Error;
use crate::error::Mismatch;
use crate::jobs::{is_stored_job, key_in_queue, side_rows_of};
use crate::replication::Clearing;
use crate::rows::internal::{RECORDS, declares_queue, mark_key};
use crate::rows::row::Table;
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
    /// if the table is a queue, and the new kind has a time to live or adds; or as for [`Db::verify`].
    pub fn alter_table(&self, table: &Table) -> Result<(), Error> {
        self.verify()?;
        if !self.could_lose_jobs(table)? {
            return self.replace_kind(table);
        }
        let plain = Table::new(table.name());
        if self.is_queue(&plain)? {
            return Err(holds_jobs(&plain));
        }
        self.replace_kind(table)?;
        // A transaction that was open at the first check may have declared the queue. All such transactions have ended now.
        if declares_queue(self.snapshot()?.get(&RECORDS, &mark_key(table.name()))?) {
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

    /// Whether a plain table has the mark of a queue, or a job that waits for the table's adoption.
    fn is_queue(&self, table: &Table) -> Result<bool, Error> {
        let view = self.snapshot()?;
        let first = view.scan(table, ..)?.next().transpose()?;
        if declares_queue(view.get(&RECORDS, &mark_key(table.name()))?)
            || first.is_some_and(|it| is_stored_job(&it.key))
        {
            return Ok(true);
        }
        for entry in view.scan(&RECORDS, side_rows_of(table.name()))? {
            let entry = entry?;
            if let Some(key) = key_in_queue(&entry.key, &entry.value)?
                && view.get(table, &key)?.is_some()
            {
                return Ok(true);
            }
        }
        Ok(false)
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
        "table {} is a queue, whose jobs would be lost in a table of another kind: let the workers finish the jobs, and drop \
         the table",
        quote(queue.name())
    ))
}
