//! The calls with which a program creates, empties and drops tables.

use super::Db;
use crate::error::Error;
use crate::identity::Mismatch;
use crate::logged::Clearing;
use crate::read::row::Table;
use crate::tx::manage::{CREATE, exists};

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
    /// [`Error::TableExists`] if the table has another kind, [`Error::TableReserved`], [`Error::NotLogged`], or as for
    /// [`Db::run`].
    pub fn create_table(&self, table: &Table) -> Result<bool, Error> {
        self.backend.logged(CREATE)?;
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
    /// [`Error::TableReserved`], [`Error::TableTooLong`], [`Error::NotLogged`], [`Error::NeedsUpgrade`] if a store has
    /// the first layout, or as for [`Db::run`].
    pub fn empty_table(&self, name: &str) -> Result<bool, Error> {
        self.clear_table(name, Clearing::Empty)
    }

    /// Removes a table with its keys and its kind, as [`Db::empty_table`] removes the keys, and returns true. Returns
    /// false if there is no such table. A later put or add creates the table again, with any kind.
    ///
    /// # Errors
    /// As for [`Db::empty_table`].
    pub fn drop_table(&self, name: &str) -> Result<bool, Error> {
        self.clear_table(name, Clearing::Drop)
    }

    fn clear_table(&self, name: &str, clearing: Clearing) -> Result<bool, Error> {
        self.backend.logged(clearing.action())?;
        self.run(|tx| tx.clear_table(name, clearing))
    }

    /// Returns `table` in the generation that a new snapshot sees.
    pub(crate) fn in_current_generation(&self, table: &Table) -> Result<Table, Error> {
        let view = self.view(super::Purpose::Settings)?;
        Ok(table.in_generation(self.backend.known_mode().generation(table.name(), view.snapshot())?))
    }
}
