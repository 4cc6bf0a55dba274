//! Decides which commits write reminders of expiries (`replication/expiry.rs`), and asks for the searches that set reminders
//! for older values.

use super::Driver;
use crate::commit::retry::RetryPolicy;
use crate::commit::touched::Touched;
use crate::driver::finish::Open;
use crate::error::Error;
use crate::replication::expiry;
use crate::replication::expiry::{INDEX, has_indexed_time_to_live, is_index};
use crate::rows::catalog;
use crate::rows::row::Table;
use crate::rows::{Reader, ready};

/// Adds the index to the tables of a commit that needs reminders. [`Tx::put_expiring`](crate::Tx::put_expiring) has done that
/// already.
#[inline]
pub(super) fn plan_reminders(touched: &mut Touched) {
    if touched.tables.iter().any(has_indexed_time_to_live) && !touched.tables.iter().any(is_index) {
        touched.tables.push(INDEX.clone());
    }
}

impl Driver {
    /// Has the reaper set reminders for the values that these tables have now, as far as the tables have a time to
    /// live. Such values have no reminders, or late ones, if they were written before the table got its time to live.
    pub fn remind_of_values(&self, tables: &[Table]) -> Result<(), Error> {
        for table in tables.iter().filter(|table| has_indexed_time_to_live(table)) {
            self.commit_search(table)?;
        }
        Ok(())
    }

    fn commit_search(&self, table: &Table) -> Result<(), Error> {
        let (open, snapshot) = Open::begin(self.sequencer())?;
        let table = &table.in_generation(self.generation(table.name(), &snapshot)?);
        let reader = Reader { source: self.view(&snapshot).held_by(Some(open.tx())), snapshot: &snapshot };
        if !ready(catalog::has_rows(reader, table))? {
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
