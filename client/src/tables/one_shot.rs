//! The calls of a client that are a whole transaction each, and need no function.

use std::str::FromStr;
use std::time::Duration;

use seriatim_wire::tables::Begin;
use seriatim_wire::tables::extended::{Manage, ManageAction};

use crate::error::Error;
use crate::tables::attempt::time_to_live_ms;
use crate::tables::budget::{ATTEMPTS_DEFAULT, Budget};
use crate::tables::database::Tables;
use crate::tables::read::{Page, Read, Reads};
use crate::tables::scan::Entry;
use crate::tables::selection::Selection;
use crate::tables::tx::Tx;

/// What a table holds. See [`Tables::create_table`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TableKind {
    /// Any values.
    Plain,
    /// [Counters](Tx::add).
    Counters,
    /// Values that expire this long after they were written.
    Expiring(Duration),
}

/// Reads on a new snapshot. Each takes one round trip, unless its keys or its result exceed about 1 MiB, and is
/// repeated after a transient failure. Inside the function of a transaction they are not part of that transaction, and
/// print a warning unless the client is [independent](Tables::independent).
impl Tables {
    /// [`View::get`](crate::tables::View::get) on a new snapshot, in one round trip and with retries.
    #[track_caller]
    pub fn get(&self, table: &str, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>, Error> {
        self.read_once(|tx| tx.get(table, &key))
    }

    /// As [`Tables::get`], for [`View::get_many`](crate::tables::View::get_many).
    #[track_caller]
    pub fn get_many(&self, table: &str, keys: &[impl AsRef<[u8]>]) -> Result<Vec<Option<Vec<u8>>>, Error> {
        self.read_once(|tx| tx.get_many(table, keys))
    }

    /// As [`Tables::get`], for [`View::get_as`](crate::tables::View::get_as).
    #[track_caller]
    pub fn get_as<T: FromStr>(&self, table: &str, key: impl AsRef<[u8]>) -> Result<Option<T>, Error> {
        self.read_once(|tx| tx.get_as(table, &key))
    }

    /// As [`Tables::get`], for [`View::get_many_as`](crate::tables::View::get_many_as).
    #[track_caller]
    pub fn get_many_as<T: FromStr>(&self, table: &str, keys: &[impl AsRef<[u8]>]) -> Result<Vec<Option<T>>, Error> {
        self.read_once(|tx| tx.get_many_as(table, keys))
    }

    /// As [`Tables::get`], for [`View::counter`](crate::tables::View::counter).
    #[track_caller]
    pub fn counter(&self, table: &str, key: impl AsRef<[u8]>) -> Result<i64, Error> {
        self.read_once(|tx| tx.counter(table, &key))
    }

    /// As [`Tables::get`], for [`View::counters`](crate::tables::View::counters).
    #[track_caller]
    pub fn counters(&self, table: &str, keys: &[impl AsRef<[u8]>]) -> Result<Vec<i64>, Error> {
        self.read_once(|tx| tx.counters(table, keys))
    }

    /// As [`Tables::get`], for [`View::read`](crate::tables::View::read).
    #[track_caller]
    pub fn read<R: Reads>(&self, reads: R) -> Result<R::Output, Error> {
        self.read_once(|tx| tx.read(&reads))
    }

    /// All selected entries, from one snapshot. For more than fit into memory, scan a [snapshot](Tables::snapshot).
    #[track_caller]
    pub fn scan(&self, selection: &Selection) -> Result<Vec<Entry>, Error> {
        self.read(Read::scan(selection))
    }

    /// As [`Tables::get`], for [`View::keys`](crate::tables::View::keys).
    #[track_caller]
    pub fn keys(&self, selection: &Selection) -> Result<Vec<Vec<u8>>, Error> {
        self.read(Read::keys(selection))
    }

    /// As [`Tables::get`], for [`View::count`](crate::tables::View::count).
    #[track_caller]
    pub fn count(&self, selection: &Selection) -> Result<u64, Error> {
        self.read(Read::count(selection))
    }

    /// As [`Tables::get`], for [`View::page`](crate::tables::View::page).
    #[track_caller]
    pub fn page(&self, selection: &Selection, cursor: Option<&str>) -> Result<Page, Error> {
        self.read(Read::page(selection, cursor))
    }

    #[track_caller]
    pub(super) fn read_once<T>(&self, read: impl FnMut(&Tx) -> Result<T, Error>) -> Result<T, Error> {
        self.warn_if_nested();
        let begin = Begin { is_once: true, ..Begin::default() };
        self.retry(begin, Budget::new(ATTEMPTS_DEFAULT, self.deadline), None, read).map(|(value, _)| value)
    }
}

/// Writes that commit at once, as a [`Tables::run`] does. Inside the function of a transaction they fail with
/// [`Error::InvalidCall`], unless the client is [independent](Tables::independent).
impl Tables {
    /// [`Tx::put`] in a transaction of its own.
    #[track_caller]
    pub fn put(&self, table: &str, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Error> {
        self.write_once(|tx| tx.put(table, &key, &value))
    }

    /// [`Tx::put_expiring`] in a transaction of its own.
    #[track_caller]
    pub fn put_expiring(
        &self,
        table: &str,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        time_to_live: Duration,
    ) -> Result<(), Error> {
        self.write_once(|tx| tx.put_expiring(table, &key, &value, time_to_live))
    }

    /// [`Tx::delete`] in a transaction of its own.
    #[track_caller]
    pub fn delete(&self, table: &str, key: impl AsRef<[u8]>) -> Result<(), Error> {
        self.write_once(|tx| tx.delete(table, &key))
    }

    /// [`Tx::add`] in a transaction of its own.
    #[track_caller]
    pub fn add(&self, table: &str, key: impl AsRef<[u8]>, amount: i64) -> Result<(), Error> {
        self.write_once(|tx| tx.add(table, &key, amount))
    }

    /// Creates a table, and returns false if the table exists with this kind already.
    ///
    /// # Errors
    /// [`FailureKind::Invalid`](crate::tables::FailureKind::Invalid) if the table exists with another kind.
    #[track_caller]
    pub fn create_table(&self, table: &str, kind: TableKind) -> Result<bool, Error> {
        let time_to_live_ms =
            if let TableKind::Expiring(time) = kind { Some(time_to_live_ms(time)?.get()) } else { None };
        self.manage(table, ManageAction::Create { is_counters: kind == TableKind::Counters, time_to_live_ms })
    }

    /// Removes all rows of a table in one commit, and keeps its kind. Returns false if there is no such table.
    #[track_caller]
    pub fn empty_table(&self, table: &str) -> Result<bool, Error> {
        self.manage(table, ManageAction::Empty)
    }

    /// Removes a table with all its rows in one commit. Returns false if there is no such table.
    #[track_caller]
    pub fn drop_table(&self, table: &str) -> Result<bool, Error> {
        self.manage(table, ManageAction::Drop)
    }

    #[track_caller]
    fn manage(&self, table: &str, action: ManageAction) -> Result<bool, Error> {
        if self.idempotency_key.is_some() {
            return Err(Error::InvalidCall(
                "a change of a whole table cannot have an idempotency key: use a client without a key",
            ));
        }
        self.write_once(|tx| tx.attempt().lock()?.manage(Manage { table, action }))
    }

    #[track_caller]
    pub(super) fn write_once<T>(&self, write: impl FnMut(&Tx) -> Result<T, Error>) -> Result<T, Error> {
        if self.is_nested() {
            return Err(Error::InvalidCall(
                "this call would commit by itself inside the function of a transaction: use the transaction's own \
                 call, make the call outside the function, or use Tables::independent",
            ));
        }
        self.run(write)
    }
}
