//! The calls that make a commit depend on what a key holds. They read nothing: `decide.rs` does that at the commit.

use std::ops::RangeBounds;

use seriatim_wire::tables::{Bounds, Condition, Expected};

use super::{Tx, VALUE_BYTES_MAX, check_size};
use crate::commit::conditions::{KeyCondition, Test};
use crate::commit::numbers::Numbering;
use crate::error::Error;
use crate::rows::counter;
use crate::rows::counter::rows;
use crate::rows::envelope;
use crate::rows::row::Table;

impl Tx<'_> {
    /// Sets the value of a key that must be absent.
    ///
    /// This is a *condition*. It is decided at the commit, against the newest state and this transaction's earlier writes. An
    /// expired value is absent. If a condition does not hold, [`Db::run`](crate::Db::run) writes nothing, makes no further
    /// attempt, and fails with [`Error::ConditionFailed`].
    ///
    /// ```
    /// # fn main() -> Result<(), seriatim_kv::Error> {
    /// let db = seriatim_kv::Db::in_memory()?;
    /// let users = db.table("users");
    /// db.run(|tx| tx.insert(&users, b"alice", b"first"))?;
    /// let refusal = db.run(|tx| tx.insert(&users, b"alice", b"second")).unwrap_err();
    /// assert_eq!(refusal.failed_condition().unwrap().found.as_deref(), Some(&b"first"[..]));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As for [`Tx::put`].
    pub fn insert(&mut self, table: &Table, key: &[u8], value: &[u8]) -> Result<(), Error> {
        // The commit checks a written key for conflicts, so the key needs no note as a read.
        let condition = self.condition(table, key, Test::Insert, None)?;
        self.write_with(condition, |tx| tx.put(table, key, value))
    }

    /// Makes it a [condition](Tx::insert) that a key is absent, is present, or has a value. With a put after it, this is a
    /// compare-and-set.
    ///
    /// # Errors
    /// If the key, the value or the transaction exceeds its size limit, or a value is expected of a counter. The call then has
    /// no effect.
    pub fn expect(&mut self, table: &Table, key: &[u8], expected: Expected<'_>) -> Result<(), Error> {
        let test = match expected {
            Expected::Absent => Test::Absent,
            Expected::Present => Test::Present,
            Expected::Value(_) if table.has_adds()? => {
                let why =
                    "a counter cannot be expected to have a value: add 0 to it, with that number as floor and ceiling";
                return Err(Error::argument(why.to_owned()));
            }
            Expected::Value(value) if value.len() > VALUE_BYTES_MAX => {
                return Err(Error::ValueTooLong { len: value.len(), max: VALUE_BYTES_MAX });
            }
            Expected::Value(value) => Test::Value(value.to_vec()),
        };
        let Some(condition) = self.condition(table, key, test, None)? else { return Ok(()) };
        self.reads.get_mut().note_expected(&condition.row)?;
        self.write_with(Some(condition), |_| Ok(()))
    }

    /// Adds to a counter as [`Tx::add`] does, on the [condition](Tx::insert) that its total is then in the range `totals`.
    ///
    /// ```
    /// # fn main() -> Result<(), seriatim_kv::Error> {
    /// let db = seriatim_kv::Db::in_memory()?;
    /// let balances = db.table("balances").with_adds();
    /// db.run(|tx| tx.add(&balances, b"alice", 10))?;
    /// db.run(|tx| tx.add_within(&balances, b"alice", -7, 0..))?;
    /// let refusal = db.run(|tx| tx.add_within(&balances, b"alice", -7, 0..)).unwrap_err();
    /// assert_eq!(refusal.failed_condition().unwrap().counter(), Some(3));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The range binds only this add: a plain add or a put can still take the counter out of it.
    ///
    /// # Errors
    /// As for [`Tx::add`], and if the range is empty.
    pub fn add_within(
        &mut self,
        table: &Table,
        key: &[u8],
        amount: i64,
        totals: impl RangeBounds<i64>,
    ) -> Result<(), Error> {
        self.add_with_numbering(table, key, amount, totals, None)
    }

    /// As [`Tx::add_within`], and gives the total to `numbering`.
    pub(super) fn add_with_numbering(
        &mut self,
        table: &Table,
        key: &[u8],
        amount: i64,
        totals: impl RangeBounds<i64>,
        numbering: Option<Box<Numbering>>,
    ) -> Result<(), Error> {
        let Some(bounds) = Bounds::of(&totals) else {
            return Err(Error::argument("the floor of an add is above its ceiling: swap the two".to_owned()));
        };
        if !table.has_adds()? {
            return Err(Error::NoAdds { table: table.name().to_owned() });
        }
        // In the library, the commit conflicts with other adds, so a hot counter's queue is the place to wait.
        self.source.started_for(&mut std::iter::once_with(|| table.change_id(key).ok()).flatten());
        let condition = self.condition(table, key, Test::Within { earlier: 0, amount, bounds }, numbering)?;
        self.write_with(condition, |tx| tx.add(table, key, amount))
    }

    /// What remains of a test after the transaction's writes so far. `None` if those writes fulfil it, and it has no number.
    fn condition(
        &self,
        table: &Table,
        key: &[u8],
        test: Test,
        numbering: Option<Box<Numbering>>,
    ) -> Result<Option<KeyCondition>, Error> {
        let table = self.resolve(table)?.into_owned();
        let mut condition = KeyCondition { row: table.short_row(key)?, table, test, numbering };
        let failure = if let Some(written) = self.writes.get(&condition.row) {
            let own = match condition.table.is_counters() {
                // A deleted counter has an empty value.
                true => written.filter(|number| !number.is_empty()),
                false => written.map(|stored| envelope::open(stored).value),
            };
            condition.failure(own, 0)?
        } else {
            let Some(own_add) = self.own_add(&condition)? else { return Ok(Some(condition)) };
            // After an add the counter exists, with a number that is not known yet.
            match &mut condition.test {
                Test::Within { earlier, .. } => {
                    *earlier = own_add;
                    return Ok(Some(condition));
                }
                Test::Insert => Some(condition.failed(Condition::Insert, true, None)?),
                Test::Absent => Some(condition.failed(Condition::Absent, true, None)?),
                _ => None,
            }
        };
        let test = failure.map(Test::Broken).or(condition.numbering.is_some().then_some(Test::Fulfilled));
        Ok(test.map(|test| KeyCondition { test, ..condition }))
    }

    /// The sum of the transaction's adds to the key of a condition, if it has made any.
    fn own_add(&self, KeyCondition { table, row, .. }: &KeyCondition) -> Result<Option<i64>, Error> {
        if !table.is_counters() {
            return Ok(None);
        }
        let own = self.writes.get(&rows::of_add(row, self.write_pointer()));
        Ok(own.map(counter::amount).transpose()?)
    }

    /// Makes a write and records its condition, or does neither.
    fn write_with(
        &mut self,
        condition: Option<KeyCondition>,
        write: impl FnOnce(&mut Self) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let Some(condition) = condition else { return write(self) };
        let bytes = condition.bytes();
        check_size(self.writes_bytes + self.undo_bytes + bytes)?;
        self.writes_bytes += bytes;
        write(self).inspect_err(|_| self.writes_bytes -= bytes)?;
        self.conditions.get_or_insert_default().list.push(condition);
        Ok(())
    }

    #[inline]
    pub(crate) fn conditions_len(&self) -> usize {
        self.conditions.as_ref().map_or(0, |conditions| conditions.list.len())
    }

    /// Forgets all conditions but the first `len`.
    pub(super) fn truncate_conditions(&mut self, len: usize) {
        let Some(conditions) = &mut self.conditions else { return };
        self.writes_bytes -= conditions.list.drain(len..).map(|condition| condition.bytes()).sum::<usize>();
        if len == 0 {
            self.conditions = None;
        }
    }
}
