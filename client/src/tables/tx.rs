//! The reads of a snapshot, and the writes of a transaction.

use std::fmt;
use std::ops::Deref;
use std::str::FromStr;

use seriatim_wire::tables::replies::Found;
use seriatim_wire::tables::{Action, Keys, Write};
use smallvec::SmallVec;

use crate::connection::table_calls::other_reply;
use crate::error::Error;
use crate::tables::attempt::{Attempt, check_keys};
use crate::tables::scan::{Scan, parse};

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
        let keys: SmallVec<[&[u8]; 8]> = keys.iter().map(AsRef::as_ref).collect();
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
        let keys = vec![key.as_ref()];
        check_keys(table, &keys)?;
        let Found::Counters(counters) = self.0.lock()?.act(Action::Count(Keys { table, keys }))? else { other_reply() };
        Ok(counters[0])
    }

    /// The entries of a table. The methods of [`Scan`] narrow it: `scan("orders").prefix("2026-").limit(10)`.
    pub fn scan(&self, table: &str) -> Scan<'_> {
        Scan::new(&self.0, table)
    }
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("View").finish_non_exhaustive()
    }
}

/// A transaction. It has the reads of a [`View`], which see its own writes. A write copies its arguments and does no I/O.
#[derive(Debug)]
pub struct Tx(pub(super) View);

impl Tx {
    /// Sets the value of a key.
    pub fn put(&self, table: &str, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Error> {
        self.write(Write::Put(table, key.as_ref(), value.as_ref()))
    }

    /// Deletes a key, which may be absent.
    pub fn delete(&self, table: &str, key: impl AsRef<[u8]>) -> Result<(), Error> {
        self.write(Write::Delete(table, key.as_ref()))
    }

    /// Adds to a counter, without a conflict with other adds. A table holds counters if the first transaction that writes
    /// to it uses them.
    pub fn add(&self, table: &str, key: impl AsRef<[u8]>, amount: i64) -> Result<(), Error> {
        self.write(Write::Add(table, key.as_ref(), amount))
    }

    /// Replaces the number of a counter.
    pub fn set_counter(&self, table: &str, key: impl AsRef<[u8]>, number: i64) -> Result<(), Error> {
        self.write(Write::Set(table, key.as_ref(), number))
    }

    /// Adds a message for the [followers](crate::tables::Follower), who get it if the transaction commits.
    pub fn emit(&self, topic: &str, payload: impl AsRef<[u8]>) -> Result<(), Error> {
        self.write(Write::Emit(topic, payload.as_ref()))
    }

    fn write(&self, write: Write<'_>) -> Result<(), Error> {
        self.attempt().lock()?.write(write)
    }

    pub(super) fn attempt(&self) -> &Attempt {
        &self.0.0
    }
}

impl Deref for Tx {
    type Target = View;

    fn deref(&self) -> &View {
        &self.0
    }
}
