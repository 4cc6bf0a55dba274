//! The calls on a whole range of keys that only a database has: scanning in reverse, counting and deleting.
//!
//! Each call is a scan for the conflict check. A deleted range is not stored as a range: the transaction buffers one
//! deletion for each key that it sees. So the commit, the stores and the feed's consumers handle nothing new. In
//! return, the size of a transaction limits the range that it can delete.

use std::ops::Bound;

use seriatim_core::CHANGE_IDS_MAX;
use seriatim_core::text::quote;

use crate::commit::touched::TX_BYTES_MAX;
use crate::error::Error;
use crate::rows::key_range::KeyRange;
use crate::rows::row::Table;
use crate::tx::scan::Scan;
use crate::tx::{Tx, entry_bytes};

/// Fails for the ranges that an empty text or tuple makes by accident, and that would take all keys of a table.
fn check_bounded(table: &Table, range: &impl KeyRange) -> Result<(), Error> {
    match range.bounds() {
        (Bound::Included([]) | Bound::Excluded([]), Bound::Unbounded | Bound::Excluded([0xff])) => {
            Err(Error::argument(format!(
                "cannot delete a range of table {} by an empty start or prefix: to delete all its keys, call Db::empty_table",
                quote(table.name())
            )))
        }
        _ => Ok(()),
    }
}

impl Tx<'_> {
    /// The entries of a range of keys in descending order, including this transaction's own writes. The range is
    /// written as for [`Tx::scan`], with its lower bound first, and has the same keys.
    ///
    /// ```
    /// # fn main() -> Result<(), seriatim_kv::Error> {
    /// let db = seriatim_kv::Db::in_memory()?;
    /// db.init_logged()?;
    /// let events = db.table("events");
    /// db.run(|tx| ["09:00", "09:30", "10:00"].iter().try_for_each(|time| tx.put(&events, time.as_bytes(), b"")))?;
    /// let latest = db.run(|tx| tx.scan_reverse(&events, .."10:00")?.next().transpose())?;
    /// assert_eq!(latest.map(|entry| entry.key), Some(b"09:30".to_vec()));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As for [`Tx::scan`].
    pub fn scan_reverse(&self, table: &Table, range: impl KeyRange) -> Result<Scan<'_>, Error> {
        Ok(self.scan(table, range)?.reversed())
    }

    /// The number of keys in a range, including this transaction's own writes. The call takes as long as a
    /// [scan](Tx::scan) of the range, and conflicts as that scan would.
    ///
    /// # Errors
    /// If a bound is too long or the store fails.
    pub fn count(&self, table: &Table, range: impl KeyRange) -> Result<u64, Error> {
        self.scan(table, range)?.count_entries()
    }

    /// Deletes the keys that this transaction sees in a range, and returns their number. The feed shows one deletion
    /// for each key.
    ///
    /// The range counts as read, so a concurrent insert into it is a conflict. Under
    /// [snapshot isolation](crate::Isolation::Snapshot), the inserted key stays.
    ///
    /// # Errors
    /// As for [`Tx::count`], and [`Error::RangeTooLarge`] if the deletions would exceed the transaction's limits.
    /// [`Error::Argument`] if the range is that of an empty prefix, or its only bound is an empty start: write `..` for all
    /// keys. The call then deletes nothing.
    pub fn delete_range(&mut self, table: &Table, range: impl KeyRange) -> Result<u64, Error> {
        check_bounded(table, &range)?;
        let table = &*self.resolve(table)?;
        let keys = self.deletable_keys(table, range)?;
        for key in self.driver.hooks().deleted_of_range(&keys) {
            self.delete(table, key)?;
        }
        Ok(keys.len() as u64)
    }

    /// Lists the keys of a range, and checks that [`Tx::delete`] will accept all of them and that the commit can carry
    /// them. The scan stops at the first key that does not fit, so a huge range takes bounded time and memory.
    fn deletable_keys(&self, table: &Table, range: impl KeyRange) -> Result<Vec<Vec<u8>>, Error> {
        let scan = self.scan(table, range)?.with_wide_sums().expecting(usize::MAX);
        let reads = self.reads.borrow();
        let mut write_bytes = self.writes_bytes + self.undo_bytes;
        let mut read_bytes = reads.bytes;
        let mut change_ids = self.writes.len() + reads.rows.len() + reads.predicates.len() + reads.adds.len();
        let mut keys = Vec::new();
        for entry in scan {
            let key = entry?.key;
            let row = table.row(&key)?;
            table.check_row(&key, &row, self.driver.row_bytes_max())?;

            let replaced = self.writes.get(&row);
            let replaced_bytes = entry_bytes(&row, replaced);
            write_bytes = write_bytes - replaced_bytes + row.len();
            if !self.checkpoints.is_empty() {
                write_bytes += replaced_bytes.max(row.len());
            }
            change_ids += usize::from(replaced.is_none());
            if table.is_counters() && !reads.adds.contains(&row) {
                read_bytes += row.len();
                change_ids += 1;
            }

            let expiry_marks = self.expiry_marks.as_ref().map_or(0, |marks| marks.count());
            let has_room = write_bytes.max(read_bytes) <= TX_BYTES_MAX
                && change_ids + self.marks.len() + expiry_marks <= CHANGE_IDS_MAX;
            if !has_room {
                return Err(Error::RangeTooLarge { table: table.name().to_owned(), room: keys.len() as u64 });
            }
            keys.push(key);
        }
        Ok(keys)
    }
}
