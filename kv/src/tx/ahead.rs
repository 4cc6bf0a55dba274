//! Reads of a transaction that are made ahead of their turn (`rows/ahead.rs`).

use crate::driver::source::Stores;
use crate::error::Error;
use crate::rows::ahead::{Ahead, Planned};
use crate::rows::counter::range;
use crate::rows::row::Table;
use crate::store::Version;
use crate::tx::Tx;

impl Tx<'_> {
    /// Returns `table` as a [`Planned`] read has to name it. Fails if the database has stored another table kind.
    pub(crate) fn table_to_plan(&self, table: &Table) -> Result<Table, Error> {
        let table = self.resolve(table)?.into_owned();
        self.reader(self.started(), &table)?;
        Ok(table)
    }

    /// Makes reads ahead, with shared calls to the stores. Notes nothing for conflicts.
    pub(crate) fn read_together(&self, planned: &[Planned]) -> Result<Vec<Ahead>, Error> {
        Stores::read_together(self.driver, self.snapshot(), self.started().lifetime(), planned, true)
    }

    /// Does the work of [`Tx::get`] for a key whose `stored` version was read ahead.
    pub(crate) fn get_from(
        &self,
        table: &Table,
        key: &[u8],
        stored: Option<Version>,
    ) -> Result<Option<Vec<u8>>, Error> {
        let table = &*self.resolve(table)?;
        let row = table.row(key)?;
        self.note_read(table, &row)?;
        let entry = self.reader(self.started(), table)?.entry_from(table, key, &row, &self.writes, stored)?;
        Ok(range::checked(table, entry)?.map(|entry| entry.value))
    }
}
