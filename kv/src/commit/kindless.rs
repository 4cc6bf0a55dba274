//! Deletes in a table that has no stored kind. They leave the table free to get any kind later.
//!
//! Such a delete becomes a tombstone, which means "absent" in every kind of table. The empty value that deletes a counter
//! would be an ordinary value if the table became plain. In a table of counters, a tombstone must have no older add,
//! because collection removes the tombstone without regard to adds. No add has committed before the snapshot, or the
//! table would have a kind. And the commit conflicts with every concurrent add to its keys, as a counter's delete does.

use super::touched::Touched;
use crate::error::Error;
use crate::rows::Buffer;
use crate::rows::catalog::rows_of;
use crate::rows::kinds;
use crate::rows::row::Table;

/// The rows that a transaction has deleted in a table. `None` if it has also written anything else there.
pub(crate) fn only_deletes(writes: &Buffer, table: &Table) -> Result<Option<Vec<Vec<u8>>>, Error> {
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
