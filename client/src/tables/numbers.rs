//! The writes whose number is known only at the commit: the add that returns its total, and the append.

use std::ops::RangeBounds;

use seriatim_types::tuple::{self, Pack};
use seriatim_wire::tables::Write;

use crate::error::Error;
use crate::tables::database::Tables;
use crate::tables::pending_number::PendingNumber;
use crate::tables::tx::{Tx, bounds_of};

impl Tx {
    /// Adds to a counter as [`Tx::add_within`] does. After the commit, the result has the counter's total after this add.
    pub fn add_and_get(
        &self,
        table: &str,
        key: impl AsRef<[u8]>,
        amount: i64,
        totals: impl RangeBounds<i64>,
    ) -> Result<PendingNumber, Error> {
        self.write_for_number(Write::AddAndGet(table, key.as_ref(), amount, bounds_of(&totals)?))
    }

    /// Puts a value under a new key: the [tuple](crate::tuple) `prefix`, with a number as a further element. The numbers of a
    /// table grow in the order of commits, with gaps. So a reader that goes on after its last key with this prefix misses none.
    ///
    /// The key exists only from the commit on, so this transaction does not see it. The result then has the number.
    pub fn append(&self, table: &str, prefix: impl Pack, value: impl AsRef<[u8]>) -> Result<PendingNumber, Error> {
        self.write_for_number(Write::Append(table, &tuple::pack(prefix), value.as_ref()))
    }

    fn write_for_number(&self, write: Write<'_>) -> Result<PendingNumber, Error> {
        self.attempt().lock()?.write_for_number(write)
    }
}

impl Tables {
    /// [`Tx::add_and_get`] in a transaction of its own. Returns the total.
    #[track_caller]
    pub fn add_and_get(
        &self,
        table: &str,
        key: impl AsRef<[u8]>,
        amount: i64,
        totals: impl RangeBounds<i64>,
    ) -> Result<i64, Error> {
        self.commit_for_number(Write::AddAndGet(table, key.as_ref(), amount, bounds_of(&totals)?))
    }

    /// [`Tx::append`] in a transaction of its own. Returns the number in the new key.
    #[track_caller]
    pub fn append(&self, table: &str, prefix: impl Pack, value: impl AsRef<[u8]>) -> Result<i64, Error> {
        self.commit_for_number(Write::Append(table, &tuple::pack(prefix), value.as_ref()))
    }

    #[track_caller]
    fn commit_for_number(&self, write: Write<'_>) -> Result<i64, Error> {
        let pending =
            self.write_once(self.claim_of_write(|bytes| write.put(bytes)), |tx| tx.write_for_number(write))?;
        Ok(pending.get().expect("the transaction has committed"))
    }
}
