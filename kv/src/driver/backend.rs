//! The state that a [`Db`](crate::Db), its clones and its views share: it finds the database in the stores, or creates it.
//!
//! Stores count as empty only if all of them answer, none has data of any format, and the sequencer knows no database at
//! their addresses. So neither an outage, nor a wiped store, nor data in an older format passes for a new database.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, TryLockError};
use std::thread;
use std::time::{Duration, Instant};

use crate::driver::Driver;
use crate::driver::hot_keys::HotKeys;
use crate::driver::io::Blocking;
use crate::driver::store_set::StoreSet;
use crate::error::Error;
use crate::error::Mismatch;
use crate::identity::Identity;
use crate::replication;
use crate::replication::{ATTEMPTS_MAX, PARTITIONS_DEFAULT, Settings, unsteady};
use crate::rows::ready;
use crate::sequencer::Coordinator;
use crate::sequencer::registry::Entries;

/// The longest time that a thread waits while another thread opens or creates the database. After that it does the same
/// work itself.
const TURN_WAIT_MAX: Duration = Duration::from_secs(1);

/// The state that a [`Db`](crate::Db), its clones and its views share. The database closes when the last of them is
/// dropped.
pub(crate) struct Backend {
    /// The driver through which the database is read and written. It is set once the database was found or created.
    driver: OnceLock<Driver>,
    pub store: StoreSet,
    pub coordinator: Arc<dyn Coordinator>,
    pub hot_keys: Arc<HotKeys>,
    /// The runs of a sequencer that was opened with this database. They cannot change while it is open.
    pub own_runs: OnceLock<Arc<seriatim_core::Runs>>,
    /// The size of the row cache, which is kept here because a program may set it before the driver exists. Relaxed
    /// ordering is enough: the value is written, and handed to the driver, under `turn`.
    cache_bytes: AtomicUsize,
    /// The same for the mirror of recent commits.
    mirror_bytes: AtomicUsize,
    /// Lets only one thread of this process at a time open or create the database, which spares the stores competing
    /// requests. Correctness does not depend on this mutex, because a forked child may find it locked for ever.
    turn: Mutex<()>,
}

impl Backend {
    pub fn new(store: StoreSet, coordinator: Arc<dyn Coordinator>) -> Backend {
        Backend {
            driver: OnceLock::new(),
            store,
            coordinator,
            hot_keys: Arc::default(),
            own_runs: OnceLock::new(),
            cache_bytes: AtomicUsize::new(Settings::default().cache_bytes),
            mirror_bytes: AtomicUsize::new(Settings::default().mirror_bytes),
            turn: Mutex::new(()),
        }
    }

    pub fn set_cache_bytes(&self, bytes: usize) {
        let _turn = self.take_turn();
        self.cache_bytes.store(bytes, Ordering::Relaxed);
        if let Some(driver) = self.opened() {
            driver.set_cache_bytes(bytes);
        }
    }

    pub fn set_mirror_bytes(&self, bytes: usize) {
        let _turn = self.take_turn();
        self.mirror_bytes.store(bytes, Ordering::Relaxed);
        if let Some(driver) = self.opened() {
            driver.set_mirror_bytes(bytes);
        }
    }

    /// The database, if this process has found it already. The call asks no store.
    #[inline]
    pub fn opened(&self) -> Option<&Driver> {
        self.driver.get()
    }

    /// Finds the database, and changes nothing. Returns `None` if the stores are empty. That answer is not remembered,
    /// because another program may create the database at any moment.
    #[inline]
    pub fn find(&self) -> Result<Option<&Driver>, Error> {
        match self.opened() {
            Some(driver) => Ok(Some(driver)),
            None => self.in_turn(Backend::open),
        }
    }

    /// As [`Backend::find`], but completes a creation that another program has begun. That program may have died.
    #[inline]
    pub fn find_completing(&self) -> Result<Option<&Driver>, Error> {
        match self.opened() {
            Some(driver) => Ok(Some(driver)),
            None => self.in_turn(Backend::open_completing),
        }
    }

    /// Finds the database, and creates it if the stores are empty.
    #[inline]
    pub fn find_or_create(&self) -> Result<&Driver, Error> {
        match self.opened() {
            Some(driver) => Ok(driver),
            None => self.in_turn(|backend| match backend.open_completing()? {
                Some(driver) => Ok(driver),
                None => backend.create(PARTITIONS_DEFAULT),
            }),
        }
    }

    /// Finds the database for an `action` that makes no sense without one, and fails if the stores are empty.
    pub fn existing(&self, action: &'static str) -> Result<&Driver, Error> {
        self.find()?.ok_or(Error::NoDatabase { action })
    }

    /// Creates the database with this number of partitions, unless the stores have one. Fails if a store does not match it.
    pub fn init(&self, partitions: usize) -> Result<Identity, Error> {
        if let Some(driver) = self.opened() {
            driver.verify()?;
        }
        let driver = self.in_turn(|backend| backend.create(partitions))?;
        driver.admitted_snapshot(Instant::now())?;
        driver.identity()
    }

    #[cold]
    fn in_turn<'a, T>(&'a self, work: impl FnOnce(&'a Backend) -> T) -> T {
        let _turn = self.take_turn();
        work(self)
    }

    /// Returns `None` after [`TURN_WAIT_MAX`] or if the mutex is poisoned, and the caller then goes on without the lock.
    fn take_turn(&self) -> Option<MutexGuard<'_, ()>> {
        let give_up = Instant::now() + TURN_WAIT_MAX;
        loop {
            match self.turn.try_lock() {
                Err(TryLockError::WouldBlock) if Instant::now() < give_up => thread::sleep(Duration::from_millis(1)),
                turn => return turn.ok(),
            }
        }
    }

    fn open(&self) -> Result<Option<&Driver>, Error> {
        let [cache_bytes, mirror_bytes] = [&self.cache_bytes, &self.mirror_bytes].map(|it| it.load(Ordering::Relaxed));
        let settings = Settings { cache_bytes, mirror_bytes, ..Settings::default() };
        for _ in 0..ATTEMPTS_MAX {
            if let Some(driver) = self.opened() {
                return Ok(Some(driver));
            }
            match Driver::open(&self.store, &self.coordinator, settings)? {
                Some(driver) => self.driver.set(driver).unwrap_or_else(Driver::discard),
                None if self.store.are_new()? => return Ok(None),
                // Another program has just begun to create the database.
                None => {}
            }
        }
        Err(unsteady())
    }

    fn open_completing(&self) -> Result<Option<&Driver>, Error> {
        let refusal = match self.open() {
            Err(refusal) => refusal,
            found => return found,
        };
        let is_unfinished = match refusal.mismatch() {
            // The registration comes last. With it, the feed has existed, and was removed.
            Some(Mismatch::NoFeed { feed }) => !Entries::of(&*self.coordinator)?.has_database(feed.0),
            Some(Mismatch::Unregistered { .. }) => self.lacks_only_registration()?,
            _ => return Err(refusal),
        };
        // Otherwise the refusal stands, unless the creator has finished just now. Stores that have a manifest keep their
        // number of partitions.
        if is_unfinished { self.create(PARTITIONS_DEFAULT).map(Some) } else { self.open() }
    }

    /// Whether the database has no commit, and all its partitions are in service. A database with commits has lost its
    /// registration in another way than by an interrupted creation, which an operator has to judge.
    fn lacks_only_registration(&self) -> Result<bool, Error> {
        let io = Blocking::of(&self.store, &self.coordinator);
        let report = ready(replication::verify(&io, &io.names(), io.sequencer_id()))?;
        Ok(report.is_some_and(|it| it.feed.last.0 == 0 && it.stores.iter().all(|store| store.problems.is_empty())))
    }

    /// Creates the database, or completes its creation. Nothing is written unless every store can be a part of it.
    fn create(&self, partitions: usize) -> Result<&Driver, Error> {
        // A store that has lost its data looks empty too, and must not be set up as new.
        let mut has_empty = self.store.are_new()?;
        for store in self.store.all() {
            has_empty = has_empty || store.manifest()?.is_none();
        }
        if has_empty {
            self.store.check_creation()?;
        }
        Driver::create(&self.store, &self.coordinator, partitions)?;
        self.open()?.ok_or_else(unsteady)
    }
}
