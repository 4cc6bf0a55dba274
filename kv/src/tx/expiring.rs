//! The put of a value that has a time to live of its own, and the start of every time to live at its put.

use std::time::Duration;

use seriatim_core::{POINTERS_PER_MS, WritePointer};

use super::{Tx, VALUE_BYTES_MAX};
use crate::error::Error;
use crate::replication::expiry::{INDEX, has_indexed_time_to_live, is_index};
use crate::rows::row::{Table, pointers_in};
use crate::rows::{Entry, envelope, ready};

impl Tx<'_> {
    /// Sets the value of a key, which expires `time_to_live` after this call. No transaction or view that begins later
    /// reads the value. Soon afterwards a commit with the label `seriatim.expiry` deletes the key.
    ///
    /// If a transaction makes several such calls, all their times count from the last call. So the values of one commit
    /// that have the same time to live expire together.
    ///
    /// Each later write of the key replaces the time to live, so a [`Tx::put`] makes the key permanent. If the table has
    /// a [time to live](Table::with_time_to_live) too, the value expires at the earlier of the two ends.
    ///
    /// ```
    /// # fn main() -> Result<(), seriatim_kv::Error> {
    /// let db = seriatim_kv::Db::in_memory()?;
    /// db.init_logged()?;
    /// let codes = db.table("codes");
    /// db.run(|tx| tx.put_expiring(&codes, b"alice", b"123456", std::time::Duration::from_secs(600)))?;
    /// assert_eq!(db.snapshot()?.get(&codes, b"alice")?, Some(b"123456".to_vec()));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As for [`Tx::put`]. [`Error::AddsWithTimeToLive`] in a table of counters.
    pub fn put_expiring(
        &mut self,
        table: &Table,
        key: &[u8],
        value: &[u8],
        time_to_live: Duration,
    ) -> Result<(), Error> {
        let deadline = WritePointer(self.time().0.saturating_add(pointers_in(time_to_live)));
        self.put_until(table, key, value, deadline)?;
        self.expiry_delay_ms = self.age_ms();
        Ok(())
    }

    /// The time from which the times to live of [`Tx::put_expiring`] count, unless a further such call follows.
    pub(crate) fn expiry_start(&self) -> WritePointer {
        WritePointer(self.time().0 + self.expiry_delay_ms * POINTERS_PER_MS)
    }

    /// Makes the times to live of the buffered values count from their puts instead of the begin.
    #[cold]
    pub(super) fn postpone_deadlines(&mut self) {
        let pointers = self.expiry_delay_ms * POINTERS_PER_MS;
        self.writes.change_values(|stored| envelope::postpone(stored, pointers));
        let mut delayed = Vec::new();
        for table in self.tables.iter().filter(|table| has_indexed_time_to_live(table)) {
            let (start, end) = table.rows(&..).expect("a write has checked the table");
            for (row, stored) in self.writes.range(&start, &end) {
                let Some(opened) = stored.map(envelope::open) else { continue };
                let delay = self.delay_of(table, opened.deadline);
                if delay > 0 {
                    delayed.push((row.to_vec(), envelope::seal_delayed(opened.value, delay, opened.deadline)));
                }
            }
        }
        for (row, stored) in delayed {
            self.writes.insert(&row, Some(&stored));
        }
        let delay = self.table_delay_ms * POINTERS_PER_MS;
        for append in self.conditions.iter_mut().flat_map(|conditions| conditions.appends_mut()) {
            if delay > 0 && has_indexed_time_to_live(&append.table) {
                append.stored = envelope::seal_delayed(envelope::open(&append.stored).value, delay, None);
            }
        }
    }

    /// The delay that a value with this deadline of its own needs in a table with a time to live. Beside a delay, an envelope
    /// has only a rounded deadline, so the delay makes the value end at the earlier of both ends.
    fn delay_of(&self, table: &Table, own: Option<WritePointer>) -> u64 {
        let of_table = self.table_delay_ms * POINTERS_PER_MS;
        match own.zip(table.deadline_of(self.time(), None)) {
            None => of_table,
            // The value was put at the begin, or has a fixed deadline from `put_until`.
            Some(_) if self.expiry_delay_ms == 0 => 0,
            Some((own, undelayed)) => of_table.min(own.0.saturating_sub(undelayed.0)),
        }
    }

    /// As [`Tx::put_expiring`], with the last time at which the value is alive. A transaction must not use both calls,
    /// because its commit would postpone this deadline too.
    pub(crate) fn put_until(
        &mut self,
        table: &Table,
        key: &[u8],
        value: &[u8],
        deadline: WritePointer,
    ) -> Result<(), Error> {
        if table.has_adds()? {
            return Err(Error::AddsWithTimeToLive { table: table.name().to_owned() });
        } else if value.len() > VALUE_BYTES_MAX {
            return Err(Error::ValueTooLong { len: value.len(), max: VALUE_BYTES_MAX });
        }
        self.write(table, key, Some(&envelope::seal(value, Some(deadline))))?;
        // The index among the written tables tells the commit to look for deadlines.
        self.note_table(&INDEX);
        Ok(())
    }

    /// As [`Tx::get_many`], but the values of a database stay in their envelopes.
    pub(crate) fn get_many_in_envelopes(&self, table: &Table, keys: &[&[u8]]) -> Result<Vec<Option<Entry>>, Error> {
        let table = &*self.resolve(table)?;
        for key in keys {
            self.note_read(table, &table.row(key)?)?;
        }
        let mut reader = self.reader(self.source.started(), table)?;
        reader.source = reader.source.keeping_envelopes();
        ready(reader.get_many(table, keys, &self.writes))
    }

    /// Whether the transaction has put a value with a time to live, or has written to a table that has one.
    #[inline]
    pub(crate) fn may_write_expiring(&self) -> bool {
        self.tables.iter().any(|table| table.expires() || is_index(table))
    }
}
