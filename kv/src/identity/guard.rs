//! A wrapper around one store of a database. Its calls fail unless the store is the one that the database expects.
//!
//! The *full check* compares the store's identity record and progress with the sequencer. But a store can be wiped or
//! replaced by an old copy at any moment after that check. So every later call requires that the store's *stamp*, a
//! number that rises after each change, is at least the *floor*: the highest stamp that this client has seen, in the
//! store or in the sequencer.
//!
//! The built-in stores check the floor within each request. For other stores the guard reads the stamp separately. It
//! does so after each read that finds nothing, and otherwise as often as it can in about 3 % of the caller's time.
//!
//! **Concurrency.** The atomics are relaxed, except that `is_verified` publishes the floor with release and acquire. A
//! race between the flags costs one more check, or delays a check until the next one is due.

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
use crate::store::partitions::LocalFiles;
use crate::store::partitions::convertible::Convertible;
use crate::store::partitions::{Partitions, Upgradable};
use crate::store::{
    AnyStore, DynStore, Location, Page, PageLimits, RowVersion, StoreError, Versions, Write, first_rows,
};

/// The placeholder name of an unnamed store.
pub(crate) const UNNAMED: &str = "store";
/// The first value of a store's stamp, the number that rises after each change. A store gets it when its database is
/// created. The sequencer need not record this value: a store for which it has no stamp counts as having this one.
pub(crate) const FIRST_STAMP: WritePointer = WritePointer(1);

/// The pause between two separate reads of a store's stamp, as a multiple of the time that the last read took. These
/// reads thus cost about 3 % of a caller's time.
const FLOOR_CHECK_SPACING: u32 = 32;

/// One store of a database, with the state needed to notice that the store was wiped or replaced.
pub(crate) struct Guarded {
    pub name: StoreName,
    store: AnyStore,
    pub(crate) sequencer: Arc<dyn Coordinator>,
    /// The identity record that the store must have. It is set only once, so all snapshots of a `Db` are of the same
    /// database.
    expected: OnceLock<StoreIdentity>,
    /// The highest stamp (a number that rises after each change) that this client has seen for the store. A store with
    /// a lower stamp is wiped or an old copy.
    floor: AtomicU64,
    /// Whether the store has passed the full check, which compares its identity record and stamp with the sequencer,
    /// and has given no reason since to repeat that check.
    is_verified: AtomicBool,
    /// Whether the store itself compares its stamp with `floor` in every request, so that the guard need not.
    checks_floor: AtomicBool,
    /// The time at which the guard next reads the store's stamp, in nanoseconds since `opened`. It matters only for a
    /// store that does not check the floor itself.
    floor_check_due: AtomicU64,
    opened: Instant,
    /// The run of the sequencer (the time from one start or election to the next) in which the store passed the full
    /// check. Stamps are reported only to that run. The value 0 turns stamping after writes off: the sequencer cannot
    /// keep stamps, or the store is in memory and so has no old copies.
    stamped_in: AtomicU64,
    has_failed: AtomicBool,
    /// Set when a call that treats the database as direct finds that it has been converted to a logged database, or is
    /// being converted.
    pub is_converting: AtomicBool,
    pub(crate) stamper: Stamper,
    this: Weak<Guarded>,
}

/// The sequencer's registry, read once before and once after the records of the stores.
///
/// Meanwhile, other clients raise the stamps (the numbers that rise after each change to a store), first in the store
/// and then in the sequencer. So a current store has at least the stamp in `before`, and any stamp that it has noted as
/// acknowledged by the sequencer is at most the one in `after`.
pub(crate) struct RegistryReadings {
    /// The run of the sequencer (the time from one start or election to the next) that answered both readings. It is 0
    /// if the coordinator gives no access to a registry.
    pub run: u64,
    pub before: Option<Entries>,
    pub after: Option<Entries>,
}

impl RegistryReadings {
    /// Calls `read_records` between two readings of the registry. Fails if the sequencer restarts or changes its leader
    /// meanwhile.
    pub fn around<T>(
        sequencer: &dyn Coordinator,
        read_records: impl FnOnce() -> T,
    ) -> Result<(RegistryReadings, T), Error> {
        let current_run = || match sequencer.built_in() {
            Some(_) => sequencer.snapshot().map(|snapshot| snapshot.id.boot).map_err(Error::Transport),
            None => Ok(0),
        };
        let run = current_run()?;
        let before = Entries::of(sequencer).map_err(Error::Transport)?;
        let records = read_records();
        let after = Entries::of(sequencer).map_err(Error::Transport)?;
        let readings = RegistryReadings { run, before, after };
        readings.check_run(current_run()?).map_err(Error::Transport)?;
        Ok((readings, records))
    }

    /// Fails with a transient error unless the readings come from the sequencer's run `run`.
    pub fn check_run(&self, run: u64) -> Result<(), TransportError> {
        if self.run == 0 { Ok(()) } else { check_same_run(self.run, run) }
    }
}

/// Fails with a transient error unless the stores were compared with the sequencer's run `wanted`. The comparison with
/// one run says nothing about another, because either run may have started from an older copy of the data.
pub(crate) fn check_same_run(compared: u64, wanted: u64) -> Result<(), TransportError> {
    if compared == wanted { Ok(()) } else { Err(TransportError::new(RunEnded, true)) }
}

/// Calls `attempt`, which takes a new snapshot, again if [`check_same_run`] has failed it.
pub(crate) fn despite_new_run<T>(attempt: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
    const ATTEMPTS_MAX: usize = 8;
    for _ in 1..ATTEMPTS_MAX {
        match attempt() {
            Err(Error::Transport(error)) if error.source.is::<RunEnded>() => {}
            result => return result,
        }
    }
    attempt()
}

#[derive(Debug, thiserror::Error)]
#[error("it started another run while the stores were checked")]
struct RunEnded;

/// Fails if the store or the sequencer is an old copy. `before` and `after` are the sequencer's registry, as read
/// before and after the store's `record`. The registry must have an entry for the store's database.
fn check_progress(
    store: &StoreName,
    record: &StoreIdentity,
    before: Option<&Entries>,
    after: Option<&Entries>,
) -> Result<(), Error> {
    let Progress { stamp, confirmed, cleaned, collected } = record.progress;
    let store = store.clone();
    let bookmark = record.identity.bookmark(record.place);
    let stamp_in = |entries: &Entries| entries.get(&bookmark).unwrap_or_default().max(FIRST_STAMP);
    // The store's stamp, a number that rises after each change, is compared with the sequencer's copy of it, and not
    // with the highest stamp that this client has seen. A restore of both store and sequencer rightly lowers it.
    let expected_stamp = before.map_or(FIRST_STAMP, stamp_in);
    let expected_cleaned = before.and_then(|entries| entries.get(&record.identity.registration)).unwrap_or_default();
    for (stored, expected) in [(stamp, expected_stamp), (cleaned, expected_cleaned)] {
        if stored < expected {
            Mismatch::StoreBehind { store: store.clone(), stored, expected }.refuse()?;
        }
    }
    if let Some(entries) = after {
        // A sequencer that was restored from a backup hides all versions after its restore point. So a store that was
        // last stamped before the restore may be ahead of the sequencer, provided that it has not removed versions that
        // were current at the restore point.
        let restores_since_stamp = entries.restores().filter(|restore| stamp < restore.first_pointer_after);
        let restored = restores_since_stamp.map(|restore| restore.settled).min();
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

/// Fails if the single store of a database does not match the recovered state of an embedded sequencer, for example
/// because one of them is an older copy. The check runs before the sequencer starts, so that a refusal leaves the
/// sequencer's log unchanged.
#[cfg(all(feature = "fjall", feature = "embedded"))]
pub(crate) fn check_before_start(store: &dyn DynStore, state: &seriatim_core::Published) -> Result<(), Error> {
    let name = StoreName::new(UNNAMED).expect("a name");
    let entries = Entries::in_state(state);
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

    /// The wrapped store. Calls to it skip the check that it was not wiped or replaced by an old copy.
    pub fn unguarded(&self) -> &dyn DynStore {
        &*self.store.0
    }

    /// Whether the last call to the store failed. Callers use this hint to avoid waiting for a store that is down.
    pub fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }

    /// Reads the store's identity record, with its progress. A store of a logged database refuses that read, and the
    /// error then says whether the store was wiped, is being converted, or belongs to another database.
    pub fn record(&self) -> Result<Option<StoreIdentity>, Error> {
        let record = records::identity(self.unguarded(), &self.name);
        self.has_failed.store(record.is_err(), Ordering::Relaxed);
        record.map_err(|error| match error {
            Error::Store(error) if error.is_logged() => match self.manifest() {
                Ok(None) => Mismatch::Wiped { store: self.name.clone() }.into(),
                Ok(Some(manifest)) if self.meets_conversion(&manifest) => Mismatch::Converting.into(),
                _ => Mismatch::Logged { store: self.name.clone() }.into(),
            },
            error => error,
        })
    }

    /// Examines the manifest of a logged database that was found where a direct store was expected. Returns true if the
    /// manifest names the expected database, which must then have been converted. Sets `is_converting` in that case,
    /// and also if no database is expected yet.
    fn meets_conversion(&self, manifest: &[u8]) -> bool {
        let found = StoreIdentity::decode(&self.name, manifest).ok().map(|record| record.identity.database);
        let is_own = self.expected.get().map(|expected| Some(expected.identity.database) == found);
        self.is_converting.store(is_own != Some(false), Ordering::Relaxed);
        is_own == Some(true)
    }

    /// The store's calls for converting a direct database to a logged one. Fails if the store does not offer them.
    pub fn convertible(&self) -> Result<&dyn Convertible, StoreError> {
        let refused =
            || self.named(StoreError::Refused { action: "be converted", source: "it has no partitions".into() });
        self.unguarded().partitions().and_then(Partitions::convertible).ok_or_else(refused)
    }

    /// The store's calls for upgrading its layout. Fails if the store does not offer them.
    pub fn upgradable(&self) -> Result<&dyn Upgradable, StoreError> {
        let refused =
            || self.named(StoreError::Refused { action: "be upgraded", source: "it has only one layout".into() });
        self.unguarded().partitions().and_then(Partitions::upgradable).ok_or_else(refused)
    }

    /// Reads the store's manifest, the record that names its logged database. Returns `None` if the store is not part
    /// of a logged database.
    pub fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.unguarded().partitions().map_or(Ok(None), |_| self.call_logged(|store| store.manifest()))
    }

    /// Closes the store's idle connections and looks its address up again, in case they lead to the wrong server. See
    /// [`Partitions::reconnect`].
    pub fn reconnect(&self) {
        if let Some(partitions) = self.unguarded().partitions() {
            partitions.reconnect();
        }
    }

    /// Calls the store's interface for logged databases, and adds the store's name to any error. The check for a wiped
    /// or outdated direct store is skipped, because a logged database notices such a store by the headers of its
    /// partitions.
    pub fn call_logged<T>(&self, call: impl FnOnce(&dyn Partitions) -> Result<T, StoreError>) -> Result<T, StoreError> {
        let refused = || StoreError::Refused { action: "keep partitions", source: "it has none".into() };
        self.unguarded().partitions().ok_or_else(refused).and_then(call).map_err(|error| self.named(error))
    }

    /// The store's files, if this process has them open.
    #[inline]
    pub fn local_files(&self) -> Option<&dyn LocalFiles> {
        self.unguarded().partitions()?.local_files()
    }

    /// Adds this store's name to an error, unless the program has not named the store.
    pub fn named(&self, error: StoreError) -> StoreError {
        if self.name.as_str() == UNNAMED { error } else { error.in_store(&self.name) }
    }

    /// Whether the store has a row of a direct database or an identity record. The call fails for a store of a logged
    /// database.
    pub fn has_direct_rows(&self) -> Result<bool, StoreError> {
        let store = self.unguarded();
        Ok(!first_rows(store, 1)?.is_empty() || !records::rows(store, records::IDENTITY_TAG)?.is_empty())
    }

    /// The rows in which this store keeps its progress under the identity in `record`.
    pub(crate) fn rows_of<'a>(&'a self, record: &StoreIdentity) -> ProgressRows<'a> {
        ProgressRows { store: self.unguarded(), database: record.identity.database, place: record.place }
    }

    /// Sets the identity record that the store must have, unless one is set already. In either case, the next call to
    /// the store first compares the store's record and progress with the sequencer, and fails if they do not match.
    pub(crate) fn expect(&self, record: StoreIdentity) {
        self.expected.get_or_init(|| record);
        self.is_verified.store(false, Ordering::Relaxed);
    }

    /// Runs the full check on this store alone: fails if it was wiped, belongs to another database or sequencer, or if
    /// it or the sequencer is an old copy. Returns the record, or `None` if the store is not part of a completely
    /// created database and is not expected to be.
    pub fn verify(&self) -> Result<Option<StoreIdentity>, Error> {
        self.verify_with(&*self.sequencer)
    }

    fn verify_with(&self, sequencer: &dyn Coordinator) -> Result<Option<StoreIdentity>, Error> {
        self.is_verified.store(false, Ordering::Relaxed);
        let (readings, record) = RegistryReadings::around(sequencer, || self.record())?;
        let Some(record) = record? else {
            if let Some(expected) = self.expected.get() {
                self.refuse_as_missing(&expected.identity.registration)?;
            }
            return Ok(None);
        };
        self.check_place(&record, None, None)?;
        let registration = record.identity.registration.clone();
        if record.progress.confirmed.0 == 0 && self.expected.get().is_none() {
            // The last step of creating a database raises `confirmed`. So this one is still being created, and no
            // client has written to the store under this record.
            return Ok(None);
        }
        if readings.after.as_ref().is_some_and(|entries| entries.get(&registration).is_none()) {
            Mismatch::Unregistered { registration }.refuse()?;
        }
        self.accept(&record, &readings)?;
        Ok(Some(record))
    }

    pub(crate) fn refuse_as_missing(&self, registration: &StoreName) -> Result<(), Error> {
        Mismatch::Missing { store: self.name.clone(), registration: registration.clone() }.refuse().map_err(Error::from)
    }

    /// Fails with a `Mismatch` unless the store's identity `record` is complete, and names the right sequencer,
    /// database and shard. Progress is not checked. If given, `database` is the identity that the other stores have,
    /// and `listed` are the names of all stores that the program passed when it opened the `Db`.
    pub(crate) fn check_place(
        &self,
        record: &StoreIdentity,
        database: Option<&Identity>,
        listed: Option<&[StoreName]>,
    ) -> Result<(), Error> {
        let store = self.name.clone();
        let identity = &record.identity;
        let found = self.sequencer.built_in().map(|built_in| built_in.sequencer());
        let known_identity = self.expected.get().map(|record| &record.identity).or(database);
        let expected = known_identity.unwrap_or(identity).database;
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
        let store = self.name.clone();
        let stored = record.identity.shards.clone();
        Mismatch::Shards { store, stored_name: stored[record.place].clone(), stored, listed: listed.into() }
    }

    /// The last part of the full check: fails if the store or the sequencer is an old copy. Otherwise it lets calls to
    /// the store through, as long as the store's stamp (a number that rises after each change) does not fall below the
    /// one in `record`. The sequencer's registry must have an entry for the database.
    pub(crate) fn accept(&self, record: &StoreIdentity, readings: &RegistryReadings) -> Result<(), Error> {
        check_progress(&self.name, record, readings.before.as_ref(), readings.after.as_ref())?;
        let stamp = record.progress.stamp;
        self.expected.get_or_init(|| record.clone());
        let is_stamped = readings.after.is_some() && !matches!(self.unguarded().location(), Location::Memory { .. });
        self.stamped_in.store(if is_stamped { readings.run } else { 0 }, Ordering::Relaxed);
        self.floor.store(stamp.0, Ordering::Relaxed);
        self.raise_floor(stamp);
        self.is_verified.store(true, Ordering::Release);
        Ok(())
    }

    /// Requires from now on that the store's stamp (a number that rises after each change) is at least the one that the
    /// sequencer's registry, `entries`, has for this store. This is called once a second, so that the client learns of
    /// the stamps that other clients have set.
    pub(crate) fn follow(&self, entries: Option<&Entries>) {
        let Some(expected) = self.expected.get() else { return };
        let stamp = entries.and_then(|entries| entries.get(&expected.identity.bookmark(expected.place)));
        self.raise_floor(stamp.unwrap_or_default());
        // A forked child process inherits the note of changes that still need a stamp, but not the thread that would
        // stamp them. Start that thread if it is missing.
        self.stamper.resume(&self.this);
    }

    /// Raises the lowest stamp that the store must have to `to`, and asks the store to enforce that floor itself.
    fn raise_floor(&self, to: WritePointer) {
        let Some(expected) = self.expected.get() else { return };
        let floor = WritePointer(self.floor.fetch_max(to.0, Ordering::Relaxed)).max(to);
        let checks_floor = self.unguarded().require_version(&self.rows_of(expected).row(Field::Stamp), floor);
        self.checks_floor.store(checks_floor, Ordering::Relaxed);
    }

    /// Reads the store's stamp. If it is below the highest stamp seen so far, or `is_verified` is false, or the store
    /// has become logged, the store's identity record and stamp are compared with the sequencer again. The call fails
    /// if they do not match.
    fn checked_stamp(&self, expected: &StoreIdentity, sequencer: &dyn Coordinator) -> Result<WritePointer, Error> {
        let floor = WritePointer(self.floor.load(Ordering::Relaxed));
        match self.rows_of(expected).get(Field::Stamp) {
            Ok(stamp) if stamp >= floor && self.is_verified.load(Ordering::Acquire) => Ok(stamp),
            Err(error) if !error.is_logged() => Err(error.into()),
            _ => Ok(self.verify_with(sequencer)?.map_or(floor, |record| record.progress.stamp)),
        }
    }

    /// Raises the store's stamp (the number by which old copies are recognised) by at least one, and to at least
    /// `at_least`, and reports the new stamp to the sequencer. Copies of the store from before this call are refused
    /// afterwards.
    pub fn stamp(&self, at_least: WritePointer, sequencer: &dyn Coordinator) -> Result<(), Error> {
        match self.stamp_once(at_least, sequencer) {
            // The sequencer has restarted or changed its leader since the store was last checked, and so refuses the
            // stamp. Make sure again that neither the store nor the sequencer is an old copy, and try once more.
            Err(Error::StoreRefused(StoreRefusal::NotHandedOut { .. })) => {
                self.verify_with(sequencer)?;
                self.stamp_once(at_least, sequencer)
            }
            stamped => stamped,
        }
    }

    /// Raises three numbers in this order: the store's stamp, the sequencer's copy of it (the *bookmark*), and the
    /// store's note of what the sequencer has acknowledged (the *confirmed* stamp). So the stamp is never below the
    /// bookmark, and the confirmed stamp is never above it. A crash between any two of the writes therefore leaves a
    /// state in which neither side looks like an old copy.
    fn stamp_once(&self, at_least: WritePointer, sequencer: &dyn Coordinator) -> Result<(), Error> {
        let Some(expected) = self.expected.get() else { return Ok(()) };
        let rows = self.rows_of(expected);
        let from = self.checked_stamp(expected, sequencer)?;
        let run = self.stamped_in.load(Ordering::Relaxed);
        let to = at_least.max(WritePointer(from.0 + 1));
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

    /// Records in the store how far it has been cleaned, by raising `field` ([`Field::Cleaned`] or
    /// [`Field::Collected`]) to `to`. It fails without writing if the store turns out to be wiped or an old copy.
    pub fn note(&self, field: Field, to: WritePointer) -> Result<(), Error> {
        let Some(expected) = self.expected.get().filter(|_| to.0 > 0) else { return Ok(()) };
        self.checked_stamp(expected, &*self.sequencer)?;
        let rows = self.rows_of(expected);
        if rows.get(field)? < to {
            rows.raise(field, to)?;
        }
        Ok(())
    }

    /// Makes a call to the store. The store's stamp, a number that rises after each change, must not have fallen. If
    /// the store does not enforce that itself, the stamp is checked before the call when a check is due. The stamp is
    /// also checked after a call for whose answer `found_nothing` is true, because a wiped store would give the same
    /// answer.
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

    /// Fails if the store was wiped or replaced by an old copy, which it finds out by comparing its stamp (a number
    /// that rises after each change) with the highest one seen so far. Then it schedules the next such check.
    fn check_floor(&self) -> Result<(), StoreError> {
        let began = Instant::now();
        let Some(expected) = self.expected.get() else { return Ok(()) };
        self.checked_stamp(expected, &*self.sequencer).map_err(|error| match error {
            // Only the check is in doubt. The caller's own request was not sent, so it counts as refused.
            Error::Store(StoreError::Doubtful { action, source }) => StoreError::Refused { action, source },
            Error::Store(error) => error,
            error => StoreError::Refused { action: "pass its check", source: error.into() },
        })?;
        let now = self.opened.elapsed();
        let pause = (began.elapsed() * FLOOR_CHECK_SPACING).min(Duration::from_secs(1));
        let due = now + pause;
        self.floor_check_due.store(due.as_nanos() as u64, Ordering::Relaxed);
        Ok(())
    }

    /// Handles the error of a call to the store. If the store reports that it lacks changes that it once had, or that
    /// it belongs to a logged database, its identity record and progress are compared with the sequencer again. A
    /// mismatch found there replaces the error, because it tells the user what is wrong.
    #[cold]
    fn explain(&self, error: StoreError) -> StoreError {
        self.has_failed.store(true, Ordering::Relaxed);
        if (error.lacks_required_version() || error.is_logged())
            && let Err(why @ Error::Mismatch(_)) = self.verify()
        {
            return StoreError::Doubtful { action: "pass its check", source: why.into() };
        }
        error
    }

    /// Tells the stamping thread that the store has changed, so that the store's stamp (the number by which old copies
    /// are recognised) is soon raised to at least `version`.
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
        self.call(|store| store.put_all(version, writes), |()| false)?;
        self.changed(version);
        Ok(())
    }

    fn remove_all(&self, versions: &[RowVersion<'_>]) -> Result<(), StoreError> {
        if versions.is_empty() {
            return Ok(());
        }
        self.call(|store| store.remove_all(versions), |()| false)?;
        self.changed(FIRST_STAMP);
        Ok(())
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
        self.call(|store| store.put_and_flush(row, version, value), |()| false)?;
        self.changed(FIRST_STAMP);
        Ok(())
    }
}
