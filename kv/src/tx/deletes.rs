//! Deletes in a table that has no stored kind. They leave the table free to get any kind later.
//!
//! Such a delete becomes a tombstone, which means "absent" in every kind of table. The empty value that deletes a counter
//! would be an ordinary value if the table became plain. In a table of counters, a tombstone must have no older add,
//! because collection removes the tombstone without regard to adds. No add has committed before the snapshot, or the
//! table would have a kind. And the commit conflicts with every concurrent add to its keys, as a counter's delete does.

use super::Tx;
use super::touched::Touched;
use crate::error::Error;
use crate::identity::shards::kinds;
use crate::read::Buffer;
use crate::read::catalog::rows_of;
use crate::read::row::Table;

/// The rows that a transaction has deleted in a table. `None` if it has also written anything else there.
fn only_deletes(writes: &Buffer, table: &Table) -> Result<Option<Vec<Vec<u8>>>, Error> {
    if writes.contains(&kinds::row_of(table)) {
        return Ok(None);
    }
    let is_delete = |value: Option<&[u8]>| value.is_none_or(|value| value.is_empty() && table.is_counters());
    let rows = rows_of(table)?;
    Ok(writes.range(&rows.start, &rows.end).map(|(row, value)| is_delete(value).then(|| row.to_vec())).collect())
}

impl Touched {
    /// Whether the transaction has written nothing but deletes to `table`.
    pub fn has_only_deletes(&self, table: &Table) -> Result<bool, Error> {
        Ok(only_deletes(&self.writes, table)?.is_some())
    }

    /// Prepares the deletes in `table` for a commit that stores no kind for the table. Returns false, and changes
    /// nothing, if the transaction has other writes there.
    pub fn leave_kind_open(&mut self, table: &Table) -> Result<bool, Error> {
        let Some(rows) = only_deletes(&self.writes, table)? else { return Ok(false) };
        for row in rows {
            self.writes.insert(&row, None);
            self.reads.adds.insert(row);
        }
        Ok(true)
    }
}

impl Tx<'_> {
    /// Whether the transaction has written nothing but deletes to `table`, which must have its generation.
    pub(crate) fn has_only_deletes(&self, table: &Table) -> Result<bool, Error> {
        Ok(only_deletes(&self.writes, table)?.is_some())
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
