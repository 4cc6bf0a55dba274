//! One store of a database, whose calls fail unless it is the store that the database expects.
//!
//! A store can be wiped or replaced at any moment, so after the full check every call needs its stamp to be at least the *floor*:
//! the highest stamp that this client has seen, in the store or in the sequencer. The built-in stores check that within each
//! request. For other stores it takes a read of its own, which is made after each read that finds nothing, and otherwise as
//! often as 3 % of a caller's time allow.
//!
//! The flags are relaxed, except that `is_verified` publishes the floor. A race between them costs one more check, or delays one
//! until the next.

mod stamper;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use seriatim_core::{StoreName, StoreRefusal, WritePointer};

use self::stamper::Stamper;
use super::records::{self, Field, ProgressRows};
use super::{Identity, Mismatch, Progress, StoreIdentity};
use crate::error::Error;
use crate::sequencer::registry::{self, Entries};
use crate::sequencer::{Coordinator, TransportError};
use crate::store::partitions::Partitions;
use crate::store::partitions::convertible::Convertible;
use crate::store::{
    AnyStore, DynStore, Location, Page, PageLimits, RowVersion, StoreError, Versions, Write, first_rows,
};

/// The placeholder name of an unnamed store.
pub(crate) const UNNAMED: &str = "store";
/// The stamp of a new store. It needs no bookmark.
pub(crate) const FIRST_STAMP: WritePointer = WritePointer(1);

/// The time between two reads of the stamp, as a multiple of the time that one takes.
const FLOOR_CHECK_SPACING: u32 = 32;

pub(crate) struct Guarded {
    pub name: StoreName,
    store: AnyStore,
    pub(crate) sequencer: Arc<dyn Coordinator>,
    /// The record that the store must have. It never changes, so all snapshots of a `Db` are of one database.
    expected: OnceLock<StoreIdentity>,
    floor: AtomicU64,
    is_verified: AtomicBool,
    /// Whether the store checks the floor itself.
    checks_floor: AtomicBool,
    /// Otherwise, when the next check is due, in ns since `opened`.
    floor_check_due: AtomicU64,
    opened: Instant,
    /// The run of the sequencer that passed the full check; 0 if that has no bookmarks, or the store can have no copies.
    stamped_in: AtomicU64,
    has_failed: AtomicBool,
    /// Set when a direct call finds that this database has become logged, or is about to.
    pub is_converting: AtomicBool,
    pub(crate) stamper: Stamper,
    this: Weak<Guarded>,
}

/// The sequencer's registry before and after the records were read. A store is ahead of the first and behind the second.
pub(crate) struct Around {
    /// The run of the sequencer that gave both; 0 if it has no registry.
    pub run: u64,
    pub before: Option<Entries>,
    pub after: Option<Entries>,
}

impl Around {
    pub fn read<T>(sequencer: &dyn Coordinator, records: impl FnOnce() -> T) -> Result<(Around, T), Error> {
        let run = || sequencer.registry_access().map_or(Ok(0), |_| sequencer.snapshot().map(|now| now.id.boot));
        let read = || {
            let (first, before, records, after) = (run()?, Entries::of(sequencer)?, records(), Entries::of(sequencer)?);
            let around = Around { run: first, before, after };
            around.check_run(run()?).map(|()| (around, records))
        };
        read().map_err(Error::Transport)
    }

    /// A check says nothing about any other run: that may be an older copy.
    pub fn check_run(&self, run: u64) -> Result<(), TransportError> {
        match self.run == 0 || self.run == run {
            true => Ok(()),
            false => Err(TransportError::new("it started another run while the stores were checked", true)),
        }
    }
}

/// Compares the progress of a registered store with the registry before and after its record was read.
fn check_progress(
    store: &StoreName,
    record: &StoreIdentity,
    before: Option<&Entries>,
    after: Option<&Entries>,
) -> Result<(), Error> {
    let Progress { stamp, confirmed, cleaned, collected } = record.progress;
    let (store, bookmark) = (store.clone(), record.identity.bookmark(record.place));
    let stamp_in = |entries: &Entries| entries.get(&bookmark).unwrap_or_default().max(FIRST_STAMP);
    // After a restore of both sides, the sequencer's stamp is lower than the floor.
    let floor = before.map_or(FIRST_STAMP, stamp_in);
    let bound = before.and_then(|entries| entries.get(&record.identity.registration));
    for (stored, expected) in [(stamp, floor), (cleaned, bound.unwrap_or_default())] {
        if stored < expected {
            Mismatch::StoreBehind { store: store.clone(), stored, expected }.refuse()?;
        }
    }
    if let Some(entries) = after {
        // A restored sequencer excludes everything after its restore point, so the store may be ahead of it.
        let restored = entries.restores().filter(|(_, end)| stamp < *end).map(|(settled, _)| settled).min();
        match (restored, stamp_in(entries)) {
            (Some(restored), _) if collected > restored => {
                Mismatch::CleanedBeyondRestore { store, collected, restored }.refuse()?;
            }
            (None, found) if confirmed > found => {
                Mismatch::SequencerBehind { store, stored: confirmed, found }.refuse()?;
            }
            _ => {}
        }
    }
    Ok(())
}

/// Checks an only store against a sequencer that has not started yet, so that a refusal leaves its log as it is.
#[cfg(all(feature = "fjall", feature = "embedded"))]
pub(crate) fn check_before_start(store: &dyn DynStore, state: &seriatim_core::Published) -> Result<(), Error> {
    let (name, entries) = (StoreName::new(UNNAMED).expect("a name"), Entries::in_state(state));
    let is_created = |record: &StoreIdentity| record.is_complete && record.progress.confirmed.0 > 0;
    let Some(record) = records::identity(store, &name)?.filter(is_created) else { return Ok(()) };
    match entries.get(&record.identity.registration) {
        Some(_) => check_progress(&name, &record, Some(&entries), Some(&entries)),
        None => Mismatch::Unregistered { registration: record.identity.registration }.refuse().map_err(Error::from),
    }
}

impl Guarded {
    pub fn new(name: StoreName, store: AnyStore, sequencer: Arc<dyn Coordinator>) -> Arc<Guarded> {
        Arc::new_cyclic(|this| Guarded {
            name,
            store,
            sequencer,
            expected: OnceLock::new(),
            floor: AtomicU64::new(FIRST_STAMP.0),
            is_verified: AtomicBool::new(false),
            checks_floor: AtomicBool::new(false),
            floor_check_due: AtomicU64::new(0),
            opened: Instant::now(),
            stamped_in: AtomicU64::new(0),
            has_failed: AtomicBool::new(false),
            is_converting: AtomicBool::new(false),
            stamper: Stamper::default(),
            this: this.clone(),
        })
    }

    /// The store, without any check.
    pub fn unguarded(&self) -> &dyn DynStore {
        &*self.store.0
    }

    /// Whether its last call failed.
    pub fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }

    pub fn record(&self) -> Result<Option<StoreIdentity>, Error> {
        records::identity(self.unguarded(), &self.name)
            .inspect(|_| self.has_failed.store(false, Ordering::Relaxed))
            .inspect_err(|_| self.has_failed.store(true, Ordering::Relaxed))
            .map_err(|error| match error {
                Error::Store(error) if error.is_logged() => match self.manifest() {
                    Ok(None) => Mismatch::Wiped { store: self.name.clone() }.into(),
                    Ok(Some(manifest)) if self.meets_conversion(&manifest) => Mismatch::Converting.into(),
                    _ => Mismatch::Logged { store: self.name.clone() }.into(),
                },
                error => error,
            })
    }

    /// Notes whether a manifest may be that of the expected database, and returns whether it is known to be.
    fn meets_conversion(&self, manifest: &[u8]) -> bool {
        let found = StoreIdentity::decode(&self.name, manifest).ok().map(|record| record.identity.database);
        let is_own = self.expected.get().map(|expected| Some(expected.identity.database) == found);
        self.is_converting.store(is_own != Some(false), Ordering::Relaxed);
        is_own == Some(true)
    }

    /// The calls of a conversion.
    pub fn convertible(&self) -> Result<&dyn Convertible, StoreError> {
        let refused =
            || self.named(StoreError::Refused { action: "be converted", source: "it has no partitions".into() });
        self.unguarded().partitions().and_then(Partitions::convertible).ok_or_else(refused)
    }

    /// The manifest, if the store is logged.
    pub fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.unguarded().partitions().map_or(Ok(None), |_| self.call_logged(|store| store.manifest()))
    }

    /// As [`Partitions::reconnect`].
    pub fn reconnect(&self) {
        if let Some(partitions) = self.unguarded().partitions() {
            partitions.reconnect();
        }
    }

    /// Makes a call of a logged database.
    pub fn call_logged<T>(&self, call: impl FnOnce(&dyn Partitions) -> Result<T, StoreError>) -> Result<T, StoreError> {
        let refused = || StoreError::Refused { action: "keep partitions", source: "it has none".into() };
        self.unguarded().partitions().ok_or_else(refused).and_then(call).map_err(|error| self.named(error))
    }

    /// The error with this store's name, if it has one.
    pub fn named(&self, error: StoreError) -> StoreError {
        if self.name.as_str() == UNNAMED { error } else { error.in_store(&self.name) }
    }

    /// Whether it has any row, reserved ones included. A logged store fails.
    pub fn has_direct_rows(&self) -> Result<bool, StoreError> {
        Ok(!first_rows(self.unguarded(), 1)?.is_empty() || !records::rows(self.unguarded(), b'i')?.is_empty())
    }

    pub(crate) fn rows_of<'a>(&'a self, record: &StoreIdentity) -> ProgressRows<'a> {
        ProgressRows { store: self.unguarded(), database: record.identity.database, place: record.place }
    }

    /// Fixes the record that the store must have, and makes its next call begin with the full check.
    pub(crate) fn expect(&self, record: StoreIdentity) {
        self.expected.get_or_init(|| record);
        self.is_verified.store(false, Ordering::Relaxed);
    }

    /// The full check of this store alone. `None` if it has no record, and need not have one.
    pub fn verify(&self) -> Result<Option<StoreIdentity>, Error> {
        self.verify_with(&*self.sequencer)
    }

    fn verify_with(&self, sequencer: &dyn Coordinator) -> Result<Option<StoreIdentity>, Error> {
        self.is_verified.store(false, Ordering::Relaxed);
        let (around, record) = Around::read(sequencer, || self.record())?;
        let Some(record) = record? else {
            self.expected.get().map(|expected| self.refuse_as_missing(&expected.identity.registration)).transpose()?;
            return Ok(None);
        };
        self.check_place(&record, None, None)?;
        let registration = record.identity.registration.clone();
        if record.progress.confirmed.0 == 0 && self.expected.get().is_none() {
            // The database is being created, so no client has written to it under this record.
            return Ok(None);
        }
        if around.after.as_ref().is_some_and(|entries| entries.get(&registration).is_none()) {
            Mismatch::Unregistered { registration }.refuse()?;
        }
        self.accept(&record, &around).map(|()| Some(record))
    }

    pub(crate) fn refuse_as_missing(&self, registration: &StoreName) -> Result<(), Error> {
        Mismatch::Missing { store: self.name.clone(), registration: registration.clone() }.refuse().map_err(Error::from)
    }

    /// Checks the parts of a record that never change, also against the other stores' `database` and their `listed` names.
    pub(crate) fn check_place(
        &self,
        record: &StoreIdentity,
        database: Option<&Identity>,
        listed: Option<&[StoreName]>,
    ) -> Result<(), Error> {
        let (store, identity) = (self.name.clone(), &record.identity);
        let found = self.sequencer.registry_access().map(|registry| registry.0.sequencer());
        let expected = self.expected.get().map(|record| &record.identity).or(database).unwrap_or(identity).database;
        let mismatch = if !record.is_complete {
            Mismatch::Incomplete { store }
        } else if let Some((stored, found)) = identity.sequencer.zip(found).filter(|(stored, found)| stored != found) {
            Mismatch::Sequencer { store, stored, found }
        } else if identity.database != expected {
            Mismatch::Database { store, stored: identity.database, expected }
        } else if identity.shards.len() > 1 && identity.shards[record.place] != store {
            self.misplaced(record, listed.unwrap_or(&identity.shards))
        } else {
            match listed.filter(|listed| !identity.has_shards(listed)) {
                Some(listed) => self.misplaced(record, listed),
                None => return Ok(()),
            }
        };
        mismatch.refuse().map_err(Error::from)
    }

    fn misplaced(&self, record: &StoreIdentity, listed: &[StoreName]) -> Mismatch {
        let (store, stored) = (self.name.clone(), record.identity.shards.clone());
        Mismatch::Shards { store, stored_name: stored[record.place].clone(), stored, listed: listed.into() }
    }

    /// Checks the progress of a registered store against the sequencer's, and lets calls through.
    pub(crate) fn accept(&self, record: &StoreIdentity, around: &Around) -> Result<(), Error> {
        check_progress(&self.name, record, around.before.as_ref(), around.after.as_ref())?;
        let stamp = record.progress.stamp;
        self.expected.get_or_init(|| record.clone());
        let is_stamped = around.after.is_some() && !matches!(self.unguarded().location(), Location::Memory { .. });
        self.stamped_in.store(if is_stamped { around.run } else { 0 }, Ordering::Relaxed);
        self.floor.store(stamp.0, Ordering::Relaxed);
        self.raise_floor(stamp);
        self.is_verified.store(true, Ordering::Release);
        Ok(())
    }

    /// Takes the sequencer's stamp as the floor. Called once a second.
    pub(crate) fn follow(&self, entries: Option<&Entries>) {
        let Some(expected) = self.expected.get() else { return };
        let stamp = entries.and_then(|entries| entries.get(&expected.identity.bookmark(expected.place)));
        self.raise_floor(stamp.unwrap_or_default());
        // A forked child inherits changes without a stamp, but no thread.
        self.stamper.resume(&self.this);
    }

    fn raise_floor(&self, to: WritePointer) {
        let Some(expected) = self.expected.get() else { return };
        let floor = WritePointer(self.floor.fetch_max(to.0, Ordering::Relaxed)).max(to);
        let checks_floor = self.unguarded().require_version(&self.rows_of(expected).row(Field::Stamp), floor);
        self.checks_floor.store(checks_floor, Ordering::Relaxed);
    }

    /// The store's stamp, if it has reached the floor or passes the full check.
    fn checked_stamp(&self, expected: &StoreIdentity, sequencer: &dyn Coordinator) -> Result<WritePointer, Error> {
        let floor = WritePointer(self.floor.load(Ordering::Relaxed));
        match self.rows_of(expected).get(Field::Stamp) {
            Ok(stamp) if stamp >= floor && self.is_verified.load(Ordering::Acquire) => Ok(stamp),
            Err(error) if !error.is_logged() => Err(error.into()),
            _ => Ok(self.verify_with(sequencer)?.map_or(floor, |record| record.progress.stamp)),
        }
    }

    /// Raises the stamp, to `at_least` or beyond.
    pub fn stamp(&self, at_least: WritePointer, sequencer: &dyn Coordinator) -> Result<(), Error> {
        match self.stamp_once(at_least, sequencer) {
            // The sequencer has started another run since the last check.
            Err(Error::StoreRefused(StoreRefusal::NotHandedOut { .. })) => {
                self.verify_with(sequencer)?;
                self.stamp_once(at_least, sequencer)
            }
            stamped => stamped,
        }
    }

    /// A crash at any step leaves a pair that is accepted: the stamp is never below the bookmark, and the confirmed one never above.
    fn stamp_once(&self, at_least: WritePointer, sequencer: &dyn Coordinator) -> Result<(), Error> {
        let Some(expected) = self.expected.get() else { return Ok(()) };
        let (rows, from) = (self.rows_of(expected), self.checked_stamp(expected, sequencer)?);
        let (run, to) = (self.stamped_in.load(Ordering::Relaxed), at_least.max(WritePointer(from.0 + 1)));
        if !rows.raise_from(Field::Stamp, from, to)? {
            return Mismatch::StoreBehind { store: self.name.clone(), stored: rows.get(Field::Stamp)?, expected: from }
                .refuse()
                .map_err(Error::from);
        }
        self.raise_floor(to);
        if run == 0 {
            return Ok(());
        }
        registry::raise(sequencer, run, &expected.identity.bookmark(expected.place), to)?;
        Ok(rows.raise(Field::Confirmed, to)?)
    }

    /// Raises a bound of cleaning.
    pub fn note(&self, field: Field, to: WritePointer) -> Result<(), Error> {
        let Some(expected) = self.expected.get().filter(|_| to.0 > 0) else { return Ok(()) };
        self.checked_stamp(expected, &*self.sequencer)?;
        let rows = self.rows_of(expected);
        if rows.get(field)? < to {
            rows.raise(field, to)?;
        }
        Ok(())
    }

    /// Makes a call, between the checks that it needs.
    #[inline]
    fn call<T>(
        &self,
        call: impl FnOnce(&dyn DynStore) -> Result<T, StoreError>,
        found_nothing: impl FnOnce(&T) -> bool,
    ) -> Result<T, StoreError> {
        let is_checked = self.is_verified.load(Ordering::Acquire) && self.checks_floor.load(Ordering::Relaxed);
        if !is_checked && self.is_floor_check_due() {
            self.check_floor()?;
        }
        let answer = call(self.unguarded()).map_err(|error| self.explain(error))?;
        if self.has_failed() {
            self.has_failed.store(false, Ordering::Relaxed);
        }
        if !is_checked && found_nothing(&answer) && !self.checks_floor.load(Ordering::Relaxed) {
            self.check_floor()?;
        }
        Ok(answer)
    }

    fn is_floor_check_due(&self) -> bool {
        let due = Duration::from_nanos(self.floor_check_due.load(Ordering::Relaxed));
        !self.is_verified.load(Ordering::Acquire) || self.opened.elapsed() >= due
    }

    fn check_floor(&self) -> Result<(), StoreError> {
        let (Some(expected), began) = (self.expected.get(), Instant::now()) else { return Ok(()) };
        self.checked_stamp(expected, &*self.sequencer).map_err(|error| match error {
            // The caller's own request was not sent.
            Error::Store(StoreError::Doubtful { action, source }) => StoreError::Refused { action, source },
            Error::Store(error) => error,
            error => StoreError::Refused { action: "pass its check", source: error.into() },
        })?;
        let due = self.opened.elapsed() + (began.elapsed() * FLOOR_CHECK_SPACING).min(Duration::from_secs(1));
        self.floor_check_due.store(due.as_nanos() as u64, Ordering::Relaxed);
        Ok(())
    }

    /// Replaces a store's report that it is below the floor, or logged, with the reason.
    #[cold]
    fn explain(&self, error: StoreError) -> StoreError {
        self.has_failed.store(true, Ordering::Relaxed);
        match (error.lacks_required_version() || error.is_logged()).then(|| self.verify()) {
            Some(Err(why @ Error::Mismatch(_))) => {
                StoreError::Doubtful { action: "pass its check", source: why.into() }
            }
            _ => error,
        }
    }

    fn changed(&self, version: WritePointer) {
        if self.stamped_in.load(Ordering::Relaxed) != 0 {
            self.stamper.note(version, &self.this);
        }
    }
}

impl DynStore for Guarded {
    fn row_bytes_max(&self) -> usize {
        self.unguarded().row_bytes_max()
    }

    fn put_all(&self, version: WritePointer, writes: &[Write<'_>]) -> Result<(), StoreError> {
        self.call(|store| store.put_all(version, writes), |()| false).map(|()| self.changed(version))
    }

    fn remove_all(&self, versions: &[RowVersion<'_>]) -> Result<(), StoreError> {
        if versions.is_empty() {
            return Ok(());
        }
        self.call(|store| store.remove_all(versions), |()| false).map(|()| self.changed(FIRST_STAMP))
    }

    fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        self.call(|store| store.versions(row, at_most, limit), |versions| versions.newest.is_empty())
    }

    fn versions_page(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        self.call(|store| store.versions_page(row, at_most, limit), |versions| versions.newest.is_empty())
    }

    fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, StoreError> {
        self.call(|store| store.scan(start, end, at_most, limits), |page| page.rows.is_empty())
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.unguarded().flush()
    }

    fn put_and_flush(&self, row: &[u8], version: WritePointer, value: &[u8]) -> Result<(), StoreError> {
        self.call(|store| store.put_and_flush(row, version, value), |()| false).map(|()| self.changed(FIRST_STAMP))
    }
}
