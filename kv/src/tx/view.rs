//! A read-only view, which reads one snapshot and needs no commit.

use std::borrow::Cow;
use std::sync::Arc;

use seriatim_core::Snapshot;

use crate::driver::Driver;
use crate::driver::backend::Backend;
use crate::driver::holds::{HeldSnapshot, Hold};
use crate::driver::source::Stores;
use crate::error::Error;
use crate::rows::counter;
use crate::rows::counter::range;
use crate::rows::expiry::ViewClock;
use crate::rows::key_range::KeyRange;
use crate::rows::row::Table;
use crate::rows::{Entry, Lifetime, NO_WRITES, Reader, ready};
use crate::tx::scan::Scan;

/// A read-only view of the database. It sees exactly the transactions that committed before the view was taken. A view
/// never conflicts, and needs no commit or abort.
///
/// The stores of a database keep old versions until the last clone of a view is dropped or the view is too old.
/// That slows writing down, so drop a view that you no longer need. If the process forks while it has a view, the
/// stores keep these versions until the view is too old, because the child may still read it.
#[derive(Clone)]
pub struct View {
    /// Keeps the snapshot's values from being overwritten.
    _hold: Option<Arc<Hold>>,
    /// `None` if the stores were still empty when the view was taken. The view then has no rows.
    backend: Option<Arc<Backend>>,
    snapshot: Arc<Snapshot>,
    lifetime: Lifetime<'static>,
    /// Clones share the clock, so that they agree on which values have expired.
    clock: Arc<ViewClock>,
    /// Whether reads leave the values of a database in their envelopes, which have the deadlines.
    keeps_envelopes: bool,
}

impl View {
    pub(crate) fn new(
        backend: Option<Arc<Backend>>,
        HeldSnapshot { snapshot, hold }: HeldSnapshot,
        lifetime: Lifetime<'static>,
    ) -> View {
        let clock = Arc::new(ViewClock::taken_at(lifetime.taken));
        View { _hold: hold, backend, snapshot, lifetime, clock, keeps_envelopes: false }
    }

    /// Makes the view judge expiry by the time at which its snapshot's last transaction began, and not by the present.
    pub(crate) fn at_time_of_snapshot(self) -> View {
        View { clock: Arc::new(ViewClock::stopped_at(self.snapshot.settled())), ..self }
    }

    /// A clone whose reads leave values in their envelopes.
    pub(crate) fn keeping_envelopes(&self) -> View {
        View { keeps_envelopes: true, ..self.clone() }
    }

    /// Removes the limit on the view's age. The caller must make sure by other means that the versions of the snapshot
    /// are not removed as garbage.
    pub(crate) fn unlimited(self) -> View {
        View { lifetime: Lifetime::unlimited(), ..self }
    }

    /// The snapshot that this view reads.
    pub fn snapshot(&self) -> &Arc<Snapshot> {
        &self.snapshot
    }

    /// The value of a key.
    ///
    /// # Errors
    /// If the view is too old (see [`crate::SNAPSHOT_AGE_MAX`]), the key is too long, the store fails, or the key is a
    /// [counter beyond 64 bits](Error::CounterOutOfRange).
    pub fn get(&self, table: &Table, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.entry(table, key)?.map(|entry| entry.value))
    }

    /// The value of a key, with its version.
    ///
    /// # Errors
    /// As for [`View::get`].
    pub fn entry(&self, table: &Table, key: &[u8]) -> Result<Option<Entry>, Error> {
        let table = &*self.resolve(table)?;
        let Some(reader) = self.reader(table)? else { return table.row(key).map(|_| None) };
        range::checked(table, ready(reader.get(table, key, &NO_WRITES))?)
    }

    /// The values of several keys, as [`Tx::get_many`](crate::Tx::get_many) reads them.
    ///
    /// # Errors
    /// As for [`View::get`].
    pub fn get_many<K: AsRef<[u8]>>(&self, table: &Table, keys: &[K]) -> Result<Vec<Option<Vec<u8>>>, Error> {
        let table = &*self.resolve(table)?;
        let Some(reader) = self.reader(table)? else {
            return keys.iter().map(|key| self.get(table, key.as_ref())).collect();
        };
        range::checked_values(table, ready(reader.get_many(table, keys, &NO_WRITES))?)
    }

    /// The value of a counter; 0 if the key is absent.
    ///
    /// # Errors
    /// As for [`View::get`], and if the value is not a number.
    pub fn counter(&self, table: &Table, key: &[u8]) -> Result<i64, Error> {
        counter::number(&table.row(key)?, self.entry(table, key)?)
    }

    /// The entries of a range of keys, in ascending order. Pass `..` to scan the whole table.
    ///
    /// # Errors
    /// If a bound is too long. The iterator reports an expired view and store failures.
    pub fn scan(&self, table: &Table, range: impl KeyRange) -> Result<Scan<'_>, Error> {
        let table = &*self.resolve(table)?;
        let reader = self.reader(table)?;
        let (start, end) = table.rows(&range)?;
        reader.map_or_else(|| Ok(Scan::empty()), |reader| Scan::new(reader, table, &NO_WRITES, start..end))
    }

    /// The entries of a range of keys in descending order, as [`Tx::scan_reverse`](crate::Tx::scan_reverse) reads them.
    ///
    /// # Errors
    /// As for [`View::scan`].
    pub fn scan_reverse(&self, table: &Table, range: impl KeyRange) -> Result<Scan<'_>, Error> {
        Ok(self.scan(table, range)?.reversed())
    }

    /// The number of keys in a range. The call takes as long as a scan of the range.
    ///
    /// # Errors
    /// As for [`View::get`].
    pub fn count(&self, table: &Table, range: impl KeyRange) -> Result<u64, Error> {
        self.scan(table, range)?.count_entries()
    }

    /// The database, unless the stores were still empty when the view was taken.
    pub(crate) fn driver(&self) -> Option<&Driver> {
        self.backend.as_ref()?.opened()
    }

    /// Returns `table` in the generation that the view sees. Every read must encode its rows with the result.
    pub(crate) fn resolve<'t>(&self, table: &'t Table) -> Result<Cow<'t, Table>, Error> {
        let generation = self.driver().map_or(Ok(0), |driver| driver.generation(table.name(), &self.snapshot))?;
        if generation == table.generation() {
            return Ok(Cow::Borrowed(table));
        }
        Ok(Cow::Owned(table.in_generation(generation)))
    }

    fn reader(&self, table: &Table) -> Result<Option<Reader<'_, Stores<'_>>>, Error> {
        let Some(driver) = self.driver() else { return table.has_adds().map(|_| None) };
        let source = Stores::of_table(driver, table, &self.snapshot, self.lifetime)?.timed_by(&self.clock);
        let source = if self.keeps_envelopes { source.keeping_envelopes() } else { source };
        Ok(Some(Reader { source, snapshot: &self.snapshot }))
    }
}
