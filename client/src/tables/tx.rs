//! The reads of a snapshot, and the writes of a transaction.

use std::fmt;
use std::ops::{Deref, RangeBounds};
use std::str::FromStr;
use std::time::Duration;

use seriatim_wire::tables::{Bounds, Expected, Timing, Write};
use smallvec::SmallVec;

use crate::error::Error;
use crate::tables::attempt::{Attempt, time_to_live_ms};
use crate::tables::read::{Page, Read, Reads};
use crate::tables::scan::{Scan, parse};
use crate::tables::selection::Selection;

/// A read-only snapshot of all tables. It lasts until it is dropped, its timeout is over or its connection is lost.
///
/// Calls from several threads take turns. The [module](crate::tables#errors) describes their errors.
pub struct View(pub(super) Attempt);

impl View {
    /// The value of a key, or `None` if it is absent.
    pub fn get(&self, table: &str, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.get_many(table, &[key])?.pop().flatten())
    }

    /// The values of several keys, in their order, with one round trip for each 4 096 keys or 1 MiB.
    pub fn get_many(&self, table: &str, keys: &[impl AsRef<[u8]>]) -> Result<Vec<Option<Vec<u8>>>, Error> {
        let keys: SmallVec<&[u8], 8> = keys.iter().map(AsRef::as_ref).collect();
        self.0.lock()?.get_many(table, &keys)
    }

    /// As [`View::get`], for UTF-8 text that parses as a `T`, such as a `String` or a number.
    pub fn get_as<T: FromStr>(&self, table: &str, key: impl AsRef<[u8]>) -> Result<Option<T>, Error> {
        Ok(self.get_many_as(table, &[key])?.pop().flatten())
    }

    /// As [`View::get_as`], for several keys.
    pub fn get_many_as<T: FromStr>(&self, table: &str, keys: &[impl AsRef<[u8]>]) -> Result<Vec<Option<T>>, Error> {
        let entries = keys.iter().zip(self.get_many(table, keys)?);
        entries.map(|(key, value)| value.map(|value| parse(key.as_ref(), &value)).transpose()).collect()
    }

    /// The number of a [counter](Tx::add); 0 if it is absent.
    pub fn counter(&self, table: &str, key: impl AsRef<[u8]>) -> Result<i64, Error> {
        Ok(self.counters(table, &[key])?[0])
    }

    /// The numbers of several counters, in their order, with as many round trips as [`View::get_many`].
    pub fn counters(&self, table: &str, keys: &[impl AsRef<[u8]>]) -> Result<Vec<i64>, Error> {
        let keys: SmallVec<&[u8], 8> = keys.iter().map(AsRef::as_ref).collect();
        self.0.lock()?.counters(table, &keys)
    }

    /// The entries of a table. The methods of [`Scan`] narrow it: `scan("orders").prefix("2026-").limit(10)`.
    pub fn scan(&self, table: &str) -> Scan<'_> {
        Scan::new(&self.0, table)
    }

    /// The selected keys, without their values.
    pub fn keys(&self, selection: &Selection) -> Result<Vec<Vec<u8>>, Error> {
        self.read(Read::keys(selection))
    }

    /// The number of selected keys. The server reads each of them, so a [limit](Selection::limit) bounds the cost.
    pub fn count(&self, selection: &Selection) -> Result<u64, Error> {
        self.read(Read::count(selection))
    }

    /// The selected entries that follow `cursor`, or the first ones. The selection's [limit](Selection::limit), which it
    /// must have, is the size of the page. `cursor` comes from an earlier page of the same table and order.
    pub fn page(&self, selection: &Selection, cursor: Option<&str>) -> Result<Page, Error> {
        self.read(Read::page(selection, cursor))
    }

    /// Makes several reads, of any tables, in one round trip. More than 255 reads, 4 096 keys or about 1 MiB take
    /// further round trips.
    ///
    /// ```no_run
    /// # use seriatim_client::tables::{Read, Selection, View};
    /// # fn show(view: &View) -> Result<(), seriatim_client::Error> {
    /// let comments = Selection::table("comments").prefix("article7/");
    /// let (article, count) = view.read((Read::get("articles", "article7"), Read::count(&comments)))?;
    /// # Ok(()) }
    /// ```
    pub fn read<R: Reads>(&self, reads: R) -> Result<R::Output, Error> {
        let mut parts = Vec::new();
        reads.list(&mut parts);
        let results = self.0.lock()?.query(&parts)?;
        Ok(reads.convert(&mut results.into_iter()))
    }
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("View").finish_non_exhaustive()
    }
}

/// A transaction. It has the reads of a [`View`], which see its own writes. A write of one key copies its arguments
/// and does no I/O.
#[derive(Debug)]
pub struct Tx(pub(super) View);

impl Tx {
    /// Sets the value of a key.
    pub fn put(&self, table: &str, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Error> {
        self.write(Write::Put(table, key.as_ref(), value.as_ref()))
    }

    /// Sets the value of a key, which expires `time_to_live` after the server has got the write, which is usually with
    /// the commit. The time is rounded up to milliseconds, and must not be zero.
    pub fn put_expiring(
        &self,
        table: &str,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        time_to_live: Duration,
    ) -> Result<(), Error> {
        let timing = Timing::ExpiresAfter(time_to_live_ms(time_to_live)?);
        let write = Write::Put(table, key.as_ref(), value.as_ref());
        self.attempt().lock()?.write(write, Some(timing))
    }

    /// Deletes the selected keys, and returns their number. Each key counts as a write of the transaction.
    ///
    /// The selection must have a prefix, a start or an end, and an empty prefix is refused.
    /// [`Tables::empty_table`](crate::tables::Tables::empty_table) deletes a whole table of any size.
    pub fn delete_range(&self, selection: &Selection) -> Result<u64, Error> {
        self.read(Read::delete(selection))
    }

    /// Stores up to 64 KiB with the run's [idempotency key](crate::tables::Tables::with_idempotency_key). A later run with
    /// that key gets them from [`Error::already_committed`].
    pub fn set_result(&self, result: impl AsRef<[u8]>) -> Result<(), Error> {
        let result = result.as_ref();
        self.attempt().lock()?.set_result(result)
    }

    /// Deletes a key, which may be absent.
    pub fn delete(&self, table: &str, key: impl AsRef<[u8]>) -> Result<(), Error> {
        self.write(Write::Delete(table, key.as_ref()))
    }

    /// Adds to a counter, without a conflict with other adds. A table holds counters if its first write is this or
    /// [`Tx::set_counter`], and then refuses [`Tx::put`].
    pub fn add(&self, table: &str, key: impl AsRef<[u8]>, amount: i64) -> Result<(), Error> {
        self.write(Write::Add(table, key.as_ref(), amount))
    }

    /// Sets the value of a key that must be absent.
    ///
    /// This is a *condition*, which the server decides at the commit, against the newest state and this transaction's earlier
    /// writes. If one does not hold, the run writes nothing, and fails with an error that has an [`Error::failed_condition`].
    pub fn insert(&self, table: &str, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Error> {
        self.write(Write::Insert(table, key.as_ref(), value.as_ref()))
    }

    /// Makes it a [condition](Tx::insert) that a key is absent, is present, or has a value. With a put after it, this is a
    /// compare-and-set.
    pub fn expect(&self, table: &str, key: impl AsRef<[u8]>, expected: Expected<'_>) -> Result<(), Error> {
        self.write(Write::Expect(table, key.as_ref(), expected))
    }

    /// Adds to a counter, on the [condition](Tx::insert) that its total is then in the range `totals`, such as `0..`.
    pub fn add_within(
        &self,
        table: &str,
        key: impl AsRef<[u8]>,
        amount: i64,
        totals: impl RangeBounds<i64>,
    ) -> Result<(), Error> {
        self.write(Write::AddWithin(table, key.as_ref(), amount, bounds_of(&totals)?))
    }

    /// Replaces the number of a counter.
    pub fn set_counter(&self, table: &str, key: impl AsRef<[u8]>, number: i64) -> Result<(), Error> {
        self.write(Write::Set(table, key.as_ref(), number))
    }

    /// Adds a message for the [followers](crate::tables::Follower), who get it if the transaction commits.
    pub fn emit(&self, topic: &str, payload: impl AsRef<[u8]>) -> Result<(), Error> {
        self.write(Write::Emit(topic, payload.as_ref()))
    }

    pub(super) fn write(&self, write: Write<'_>) -> Result<(), Error> {
        self.attempt().lock()?.write(write, None)
    }

    pub(super) fn attempt(&self) -> &Attempt {
        &self.0.0
    }
}

pub(super) fn bounds_of(totals: &impl RangeBounds<i64>) -> Result<Bounds, Error> {
    Bounds::of(totals).ok_or(Error::InvalidCall("the floor of an add is above its ceiling: swap the two"))
}

impl Deref for Tx {
    type Target = View;

    fn deref(&self) -> &View {
        &self.0
    }
}
