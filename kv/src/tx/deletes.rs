//! A transaction's deletes in a table that has no stored kind. `commit/kindless.rs` has the rule.

use super::Tx;
use crate::commit::kindless::only_deletes;
use crate::error::Error;
use crate::rows::row::Table;

impl Tx<'_> {
    /// Whether the transaction has written nothing but deletes to `table`, which must have its generation.
    pub(crate) fn has_only_deletes(&self, table: &Table) -> Result<bool, Error> {
        Ok(!self.has_appended_to(table) && only_deletes(&self.writes, table)?.is_some())
    }

    /// Repeats the deletes in the table `old` with `new`, which differs only in its kind. The transaction must have no
    /// other writes there.
    pub(crate) fn repeat_deletes(&mut self, old: &Table, new: &Table) -> Result<(), Error> {
        debug_assert!(!matches!(self.has_only_deletes(old), Ok(false)), "a table with values changes its kind");
        self.tables.retain(|written| written.identity() != old.identity());
        for row in only_deletes(&self.writes, old)?.unwrap_or_default() {
            self.delete(new, &old.key(&row)?)?;
        }
        Ok(())
    }
}
