//! Creates, empties and drops a table within a transaction, changes its owner, and finds the generation in which a
//! transaction uses a table. `replication/generations.rs` and `replication/owners.rs` explain the rows and the conflicts.

use std::borrow::Cow;
use std::time::Duration;

use super::Tx;
use crate::driver::source::Stores;
use crate::error::Error;
use crate::replication::generations::{Generations, all_clearing_ids};
use crate::replication::{Clearing, kind_write, owners};
use crate::rows::catalog;
use crate::rows::internal::{RECORDS, mark_key};
use crate::rows::row::{TABLE_BYTES_MAX, Table};
use crate::rows::{Reader, ready};

/// The table of this name, if a program may create, empty and drop that table.
pub(crate) fn manageable(name: &str) -> Result<Table, Error> {
    if name.len() > TABLE_BYTES_MAX {
        return Err(Error::TableTooLong { len: name.len(), max: TABLE_BYTES_MAX });
    }
    if name.starts_with("seriatim.") {
        return Err(Error::TableReserved { table: name.to_owned() });
    }
    Ok(Table::new(name))
}

/// The error for a table that was to be created as `wanted`, but exists as `stored`.
pub(crate) fn exists(stored: &Table, wanted: &Table) -> Error {
    Error::TableExists { table: wanted.name().to_owned(), stored: stored.kind(), wanted: wanted.kind() }
}

impl<'a> Tx<'a> {
    /// Returns `table` in the generation that the transaction's snapshot sees. Every read and write must encode its
    /// rows with the result.
    #[inline]
    pub(crate) fn resolve<'t>(&self, table: &'t Table) -> Result<Cow<'t, Table>, Error> {
        if table.is_pinned() {
            return Ok(Cow::Borrowed(table));
        }
        let generation = self.generation_of(table)?;
        if generation == table.generation() {
            return Ok(Cow::Borrowed(table));
        }
        Ok(Cow::Owned(table.in_generation(generation).pinned()))
    }

    fn generation_of(&self, table: &Table) -> Result<u64, Error> {
        if let Some((name_id, generation)) = self.last_generation.get()
            && name_id == table.name_id()
        {
            return Ok(generation);
        }
        let generation = self.driver.generation(table.name(), self.snapshot())?;
        self.last_generation.set(Some((table.name_id(), generation)));
        Ok(generation)
    }

    /// A reader for tables of any kind, or without a stored kind.
    fn catalog_reader(&self) -> Reader<'_, Stores<'_>> {
        let snapshot = self.snapshot();
        Reader { source: Stores::new(self.driver, snapshot, self.started().lifetime()), snapshot }
    }

    /// Makes the commit create a table, and returns true. Returns false if the table exists with that kind. The
    /// transaction must do nothing else.
    pub(crate) fn create_table(&mut self, wanted: &Table) -> Result<bool, Error> {
        assert!(!self.has_writes(), "the transaction does more than create a table");
        let named = self.resolve(&manageable(wanted.name())?)?.into_owned();
        let has_adds = wanted.has_adds()?;
        if wanted.time_to_live() == Some(Duration::ZERO) {
            return Err(Error::argument("a time to live cannot be 0: choose at least 1 ms".to_owned()));
        }
        if let Some(stored) = self.driver.kind_at(&named, self.snapshot())? {
            return if stored == *wanted { Ok(false) } else { Err(exists(&stored, wanted)) };
        }
        // A table may have been restored or migrated without a kind. Its values need not be numbers.
        let has_values = ready(catalog::has_values(self.catalog_reader(), &named))?;
        if has_values && has_adds {
            return Err(exists(&named, wanted));
        }
        self.store_kind(wanted.in_generation(named.generation()));
        // A stored mark may have outlived its table, and must not make the new one a queue.
        self.remove_queue_mark(wanted.name())?;
        Ok(!has_values)
    }

    /// Makes the commit store the kind of a table that has none. As a write, the kind makes two creations conflict, so that
    /// only one of them succeeds.
    pub(crate) fn store_kind(&mut self, table: Table) {
        let (row, kind) = kind_write(&table);
        self.writes.insert(&row, kind.as_deref());
        if let Err(place) = self.tables.binary_search_by_key(&table.identity(), Table::identity) {
            self.tables.insert(place, table);
        }
    }

    /// Makes the commit empty or drop a table, and returns true. Returns false if there is no such table. The
    /// transaction must do nothing else.
    pub(crate) fn clear_table(&mut self, name: &str, clearing: Clearing) -> Result<bool, Error> {
        assert!(!self.has_writes(), "the clearing of a table would drop other writes");
        let old = self.resolve(&manageable(name)?)?.into_owned();
        let commit = self.driver.plan_clearing(self.catalog_reader(), &old, clearing)?;
        let is_found = commit.map(|commit| (self.writes, self.marks) = (commit.writes, commit.marks)).is_some();
        Ok((clearing == Clearing::Drop && self.remove_queue_mark(name)?) || is_found)
    }

    /// Deletes the mark that makes a table a queue. Returns false if there is none.
    fn remove_queue_mark(&mut self, table: &str) -> Result<bool, Error> {
        let is_marked = self.get(&RECORDS, &mark_key(table))?.is_some();
        if is_marked {
            self.delete(&RECORDS, &mark_key(table))?;
        }
        Ok(is_marked)
    }

    /// Makes the commit conflict with every other transaction that writes to a table, whichever of both commits first.
    pub(crate) fn exclude_other_writers(&mut self, table: &Table) -> Result<(), Error> {
        let table = &*self.resolve(table)?;
        let reads = self.reads.get_mut();
        reads.scans.add(table, &..)?.end();
        reads.checks_scans_always = true;
        self.marks.extend(all_clearing_ids(table));
        Ok(())
    }

    /// The table with this name, in the kind that is stored at the transaction's snapshot, or else as a plain table.
    pub(crate) fn table_named(&self, name: &str) -> Result<Table, Error> {
        let named = self.resolve(&Table::new(name))?.into_owned();
        Ok(self.driver.kind_at(&named, self.snapshot())?.unwrap_or(named))
    }

    /// The consumer that owns a table at the transaction's snapshot.
    pub(crate) fn owner_of(&self, table: &str) -> Result<Option<Box<str>>, Error> {
        self.driver.owner(table, self.snapshot())
    }

    /// Makes the commit give a table to a consumer, and refuse the transactions that are writing to the table.
    pub(crate) fn claim_table(&mut self, table: &str, consumer: &str) {
        self.writes.insert(&owners::row_of(table), Some(consumer.as_bytes()));
        self.marks.extend(all_clearing_ids(&Table::new(table)));
    }

    /// The names of the tables that a consumer owns at the transaction's snapshot, in ascending order.
    pub(crate) fn tables_of(&self, consumer: &str) -> Result<Vec<String>, Error> {
        let Generations { owners, .. } = ready(Generations::read(self.catalog_reader()))?;
        let mut tables = Vec::from_iter(owners.tables_of(consumer).map(str::to_owned));
        tables.sort_unstable();
        Ok(tables)
    }

    /// Makes the commit end a consumer's ownership of all its tables.
    pub(crate) fn release_tables_of(&mut self, consumer: &str) -> Result<(), Error> {
        for table in &self.tables_of(consumer)? {
            self.writes.insert(&owners::row_of(table), Some(&[]));
        }
        Ok(())
    }
}
