//! The calls of a client that are a whole transaction each, and need no function.

use std::ops::RangeBounds;
use std::str::FromStr;
use std::time::Duration;

use seriatim_wire::tables::{Begin, Fingerprint, Manage, ManageAction, Timing, Write};

use crate::error::Error;
use crate::tables::attempt::{Claim, time_to_live_ms};
use crate::tables::budget::{ATTEMPTS_DEFAULT, Budget};
use crate::tables::database::Tables;
use crate::tables::read::{Page, Read, Reads};
use crate::tables::run::RunOptions;
use crate::tables::scan::Entry;
use crate::tables::selection::Selection;
use crate::tables::tx::{Tx, bounds_of};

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
/// repeated after a transient failure.
impl Tables {
    /// [`View::get`](crate::tables::View::get) on a new snapshot, in one round trip and with retries.
    pub fn get(&self, table: &str, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>, Error> {
        self.read_once(|tx| tx.get(table, &key))
    }

    /// As [`Tables::get`], for [`View::get_many`](crate::tables::View::get_many).
    pub fn get_many(&self, table: &str, keys: &[impl AsRef<[u8]>]) -> Result<Vec<Option<Vec<u8>>>, Error> {
        self.read_once(|tx| tx.get_many(table, keys))
    }

    /// As [`Tables::get`], for [`View::get_as`](crate::tables::View::get_as).
    pub fn get_as<T: FromStr>(&self, table: &str, key: impl AsRef<[u8]>) -> Result<Option<T>, Error> {
        self.read_once(|tx| tx.get_as(table, &key))
    }

    /// As [`Tables::get`], for [`View::get_many_as`](crate::tables::View::get_many_as).
    pub fn get_many_as<T: FromStr>(&self, table: &str, keys: &[impl AsRef<[u8]>]) -> Result<Vec<Option<T>>, Error> {
        self.read_once(|tx| tx.get_many_as(table, keys))
    }

    /// As [`Tables::get`], for [`View::counter`](crate::tables::View::counter).
    pub fn counter(&self, table: &str, key: impl AsRef<[u8]>) -> Result<i64, Error> {
        self.read_once(|tx| tx.counter(table, &key))
    }

    /// As [`Tables::get`], for [`View::counters`](crate::tables::View::counters).
    pub fn counters(&self, table: &str, keys: &[impl AsRef<[u8]>]) -> Result<Vec<i64>, Error> {
        self.read_once(|tx| tx.counters(table, keys))
    }

    /// As [`Tables::get`], for [`View::read`](crate::tables::View::read).
    pub fn read<R: Reads>(&self, reads: R) -> Result<R::Output, Error> {
        self.read_once(|tx| tx.read(&reads))
    }

    /// All selected entries, from one snapshot. For more than fit into memory, scan a [snapshot](Tables::snapshot).
    pub fn scan(&self, selection: &Selection) -> Result<Vec<Entry>, Error> {
        self.read(Read::scan(selection))
    }

    /// As [`Tables::get`], for [`View::keys`](crate::tables::View::keys).
    pub fn keys(&self, selection: &Selection) -> Result<Vec<Vec<u8>>, Error> {
        self.read(Read::keys(selection))
    }

    /// As [`Tables::get`], for [`View::count`](crate::tables::View::count).
    pub fn count(&self, selection: &Selection) -> Result<u64, Error> {
        self.read(Read::count(selection))
    }

    /// As [`Tables::get`], for [`View::page`](crate::tables::View::page).
    pub fn page(&self, selection: &Selection, cursor: Option<&str>) -> Result<Page, Error> {
        self.read(Read::page(selection, cursor))
    }

    pub(super) fn read_once<T>(&self, read: impl FnMut(&Tx) -> Result<T, Error>) -> Result<T, Error> {
        self.refuse_nesting()?;
        let begin = Begin { is_once: true, ..Begin::default() };
        self.retry(begin, Budget::new(ATTEMPTS_DEFAULT, self.deadline), None, read).map(|(value, _)| value)
    }
}

/// Writes that commit at once, as a [`Tables::run`] does.
impl Tables {
    /// [`Tx::put`] in a transaction of its own.
    #[track_caller]
    pub fn put(&self, table: &str, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Error> {
        self.write_plain(Write::Put(table, key.as_ref(), value.as_ref()))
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
        let timing = Timing::ExpiresAfter(time_to_live_ms(time_to_live)?);
        let encode = |bytes: &mut Vec<u8>| Write::put_timed(table, key.as_ref(), value.as_ref(), timing, bytes);
        self.write_once(self.claim_of_write(encode), |tx| tx.put_expiring(table, &key, &value, time_to_live))
    }

    /// [`Tx::delete`] in a transaction of its own.
    #[track_caller]
    pub fn delete(&self, table: &str, key: impl AsRef<[u8]>) -> Result<(), Error> {
        self.write_plain(Write::Delete(table, key.as_ref()))
    }

    /// [`Tx::add`] in a transaction of its own.
    #[track_caller]
    pub fn add(&self, table: &str, key: impl AsRef<[u8]>, amount: i64) -> Result<(), Error> {
        self.write_plain(Write::Add(table, key.as_ref(), amount))
    }

    /// [`Tx::insert`] in a transaction of its own.
    #[track_caller]
    pub fn insert(&self, table: &str, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Error> {
        self.write_plain(Write::Insert(table, key.as_ref(), value.as_ref()))
    }

    /// [`Tx::add_within`] in a transaction of its own.
    #[track_caller]
    pub fn add_within(
        &self,
        table: &str,
        key: impl AsRef<[u8]>,
        amount: i64,
        totals: impl RangeBounds<i64>,
    ) -> Result<(), Error> {
        self.write_plain(Write::AddWithin(table, key.as_ref(), amount, bounds_of(&totals)?))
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
        self.write_once(None, |tx| tx.attempt().lock()?.manage(Manage { table, action }))
    }

    #[track_caller]
    fn write_plain(&self, write: Write<'_>) -> Result<(), Error> {
        self.write_once(self.claim_of_write(|bytes| write.put(bytes)), |tx| tx.write(write))
    }

    /// The claim of the client's idempotency key, if it has one. `encode` appends the bytes that all clients hash for the write.
    pub(super) fn claim_of_write(&self, encode: impl FnOnce(&mut Vec<u8>)) -> Option<Claim<'_>> {
        let key = self.idempotency_key.as_deref()?;
        let mut encoded = Vec::new();
        encode(&mut encoded);
        Some(Claim { key, fingerprint: Fingerprint::of_write(&encoded), result: &[] })
    }

    #[track_caller]
    pub(super) fn write_once<T>(
        &self,
        claim: Option<Claim<'_>>,
        write: impl FnMut(&Tx) -> Result<T, Error>,
    ) -> Result<T, Error> {
        debug_assert_eq!(claim.map(|claim| claim.key), self.idempotency_key.as_deref());
        if self.fingerprint.is_some() {
            return Err(Error::InvalidCall(
                "a single write is its own fingerprint: leave out Tables::with_fingerprint",
            ));
        }
        self.run_and_commit(RunOptions::default(), claim, false, write).map(|(done, _)| done.value)
    }
}
