//! Decides which commits write reminders of expiries (`logged/expiry.rs`), and asks for the searches that set reminders
//! for older values.
//!
//! Only a database whose stores all have the second layout gets an index. Release `d59a2388` cannot open such a database.
//! That release would show the index and the envelopes of values to its applications.

use seriatim_core::{BeginOptions, Snapshot};

use super::Driver;
use crate::error::Error;
use crate::logged::expiry::{self, INDEX, has_indexed_time_to_live, is_index};
use crate::read::catalog;
use crate::read::row::Table;
use crate::read::{Reader, ready};
use crate::tx::finish::Open;
use crate::tx::retry::RetryPolicy;
use crate::tx::touched::Touched;

impl Driver {
    /// Adds the index to the tables of a commit that needs reminders. [`Tx::put_expiring`](crate::Tx::put_expiring) has
    /// done that already, and its commit fails here if the database cannot have an index.
    #[inline]
    pub(super) fn plan_reminders(&self, touched: &mut Touched, snapshot: &Snapshot) -> Result<(), Error> {
        if touched.tables.iter().any(|table| has_indexed_time_to_live(table) || is_index(table)) {
            self.include_index(touched, snapshot)?;
        }
        Ok(())
    }

    #[cold]
    fn include_index(&self, touched: &mut Touched, snapshot: &Snapshot) -> Result<(), Error> {
        let has_own_deadlines = touched.tables.iter().any(is_index);
        match (self.may_have_index(snapshot)?, has_own_deadlines) {
            (true, false) => touched.tables.push(INDEX.clone()),
            (false, true) => return Err(Error::NeedsUpgrade { action: "give a key its own time to live" }),
            (true, true) | (false, false) => {}
        }
        Ok(())
    }

    /// Whether the database has an index or can get one. An existing index spares the question to the stores.
    pub fn may_have_index(&self, snapshot: &Snapshot) -> Result<bool, Error> {
        Ok(self.check_kind(&INDEX, snapshot)? || self.has_second_layout()?)
    }

    /// Has the reaper set reminders for the values that these tables have now, as far as the tables have a time to
    /// live. Such values have no reminders, or late ones, if they were written before the table got its time to live, or
    /// before the stores got their layout.
    pub fn remind_of_values(&self, tables: &[Table]) -> Result<(), Error> {
        for table in tables.iter().filter(|table| has_indexed_time_to_live(table)) {
            self.commit_search(table)?;
        }
        Ok(())
    }

    fn commit_search(&self, table: &Table) -> Result<(), Error> {
        let (open, snapshot) = Open::begin(self.sequencer(), BeginOptions { deferred: true, ..Default::default() })?;
        let table = &table.in_generation(self.generation(table.name(), &snapshot)?);
        let reader = Reader { source: self.view(&snapshot).held_by(Some(open.tx())), snapshot: &snapshot };
        if !self.may_have_index(&snapshot)? || !ready(catalog::has_rows(reader, table))? {
            return open.end_without_writes().map(drop);
        }
        let (start, end) = table.rows(&..)?;
        let (row, value) = expiry::search(table, start..end, open.tx())?;
        let mut touched = Touched::default();
        touched.writes.insert(&row, Some(&value));
        touched.tables.push(INDEX.clone());
        self.commit(open, &snapshot, &mut touched, &RetryPolicy::default()).map(drop)
    }
}
