//! The writes whose number is known only at the commit. `commit/numbers.rs` says why the numbers are right.

use std::ops::RangeBounds;

use seriatim_core::tuple::{self, Pack};

use super::{Tx, VALUE_BYTES_MAX};
use crate::commit::numbers::{Append, Numbering, PendingNumber};
use crate::error::Error;
use crate::replication::expiry::has_indexed_time_to_live;
use crate::rows::envelope;
use crate::rows::internal::ORDER_TABLE;
use crate::rows::row::Table;

impl Tx<'_> {
    /// Adds to a counter as [`Tx::add_within`] does. After the commit, the result has the counter's total after this add.
    ///
    /// ```
    /// # fn main() -> Result<(), seriatim_kv::Error> {
    /// let db = seriatim_kv::Db::in_memory()?;
    /// let tickets = db.table("tickets").with_adds();
    /// let ticket = db.run(|tx| tx.add_and_get(&tickets, b"desk", 1, ..))?;
    /// assert_eq!(ticket.get(), Some(1));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As for [`Tx::add_within`].
    pub fn add_and_get(
        &mut self,
        table: &Table,
        key: &[u8],
        amount: i64,
        totals: impl RangeBounds<i64>,
    ) -> Result<PendingNumber, Error> {
        let numbering = Numbering::new(None);
        let total = numbering.pending.clone();
        self.add_with_numbering(table, key, amount, totals, Some(numbering)).map(|()| total)
    }

    /// Puts a value under a new key: the [tuple](crate::tuple) `prefix`, with a number as a further element. The numbers of a
    /// table grow in the order of commits, with gaps. So a reader that goes on after its last key with this prefix misses none.
    ///
    /// The key exists only from the commit on, so this transaction does not see it. The result then has the number.
    ///
    /// ```
    /// # fn main() -> Result<(), seriatim_kv::Error> {
    /// use seriatim_kv::tuple;
    ///
    /// let db = seriatim_kv::Db::in_memory()?;
    /// let entries = db.table("entries");
    /// let number = db.run(|tx| tx.append(&entries, ("alice",), b"paid 5"))?.get().unwrap();
    /// assert_eq!(db.snapshot()?.get(&entries, &tuple::pack(("alice", number)))?, Some(b"paid 5".to_vec()));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As for [`Tx::put`], and if the table has counters.
    pub fn append(&mut self, table: &Table, prefix: impl Pack, value: &[u8]) -> Result<PendingNumber, Error> {
        self.append_counting_in(&ORDER_TABLE, table, tuple::pack(prefix), value)
    }

    /// As [`Tx::append`]. `order` is [`ORDER_TABLE`], which a table server passes in the generation that it knows.
    pub(crate) fn append_counting_in(
        &mut self,
        order: &Table,
        table: &Table,
        prefix: Vec<u8>,
        value: &[u8],
    ) -> Result<PendingNumber, Error> {
        if table.has_adds()? {
            return Err(Error::NotACounter { table: table.name().to_owned(), key: prefix, len: value.len() });
        } else if value.len() > VALUE_BYTES_MAX {
            return Err(Error::ValueTooLong { len: value.len(), max: VALUE_BYTES_MAX });
        }
        // The counter may be hot, and the transaction can move into its queue only before its first use of the snapshot.
        let counter = table.name().as_bytes();
        self.source.started_for(&mut std::iter::once_with(|| order.change_id(counter).ok()).flatten());
        let table = self.resolve(table)?.into_owned();
        let stored = envelope::seal(value, None).into_owned();
        let append = Append { table: table.clone(), prefix, stored };
        let longest_key = append.key(Append::LONGEST);
        table.check_row(&longest_key, &table.row(&longest_key)?, self.driver.row_bytes_max())?;
        let numbering = Numbering::new(Some(append));
        let number = numbering.pending.clone();
        self.add_with_numbering(order, counter, 1, .., Some(numbering))?;
        self.note_table(&table);
        if has_indexed_time_to_live(&table) {
            self.table_delay_ms = self.age_ms();
        }
        Ok(number)
    }

    /// Whether the transaction has appended to this table.
    pub(super) fn has_appended_to(&self, table: &Table) -> bool {
        let conditions = self.conditions.iter().flat_map(|conditions| &conditions.list);
        conditions.filter_map(|condition| condition.append()).any(|append| append.table.name() == table.name())
    }
}
