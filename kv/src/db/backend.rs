//! The state that a database, its clones and its views share, and the seam between direct and logged databases. Dropping the last
//! of them closes it.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use seriatim_core::{Snapshot, StoreName};

use crate::db::cleaned::Cleaned;
use crate::direct::clean;
use crate::direct::recorded::{StoreBackoff, record};
use crate::error::Error;
use crate::identity::shards::Shards;
use crate::identity::shards::kinds::KindStore;
use crate::identity::{Identity, Mismatch};
use crate::logged::Settings;
use crate::logged::blocking::Driver;
use crate::logged::blocking::io::Blocking;
use crate::logged::setup::conversion::{Parts, Stage};
use crate::read::row::Table;
use crate::read::source::Stores;
use crate::read::{Lifetime, ready};
use crate::sequencer::Coordinator;
use crate::tx::finish::{End, Open, finish};
use crate::tx::hot_keys::HotKeys;
use crate::tx::options::RunOptions;
use crate::tx::touched::Touched;

pub(crate) struct Backend {
    /// Set once the stores have turned out to be logged.
    logged: OnceLock<Driver>,
    pub store: Shards,
    pub coordinator: Arc<dyn Coordinator>,
    pub backoff: StoreBackoff,
    pub hot_keys: HotKeys,
    /// Relaxed: it is written, and handed to the driver, in the binding's turn.
    cache_bytes: AtomicUsize,
}

/// How a transaction or a view reaches the rows. Stores that are still empty count as direct.
#[derive(Clone, Copy)]
pub(crate) enum Mode<'a> {
    Direct(&'a Shards),
    Logged(&'a Driver),
}

impl Backend {
    pub fn new(store: Shards, coordinator: Arc<dyn Coordinator>) -> Backend {
        let (logged, backoff, hot_keys) = Default::default();
        Backend { logged, store, coordinator, backoff, hot_keys, cache_bytes: Settings::default().cache_bytes.into() }
    }

    pub fn set_cache_bytes(&self, bytes: usize) {
        let _turn = self.store.binding.take_turn();
        self.cache_bytes.store(bytes, Ordering::Relaxed);
        self.logged.get().inspect(|driver| driver.set_cache_bytes(bytes));
    }

    /// The kind of the database. Until the stores belong to one, and during a conversion, every call asks them.
    #[inline]
    pub fn mode(&self) -> Result<Mode<'_>, Error> {
        if self.logged.get().is_none() && (!self.store.binding.is_direct() || self.store.is_converting()) {
            self.recognise()?;
        }
        Ok(self.known_mode())
    }

    /// The kind as far as it is known.
    #[inline]
    pub fn known_mode(&self) -> Mode<'_> {
        self.logged.get().map_or(Mode::Direct(&self.store), Mode::Logged)
    }

    #[cold]
    pub fn recognise(&self) -> Result<(), Error> {
        if self.store.all().iter().all(|shard| shard.unguarded().partitions().is_none()) {
            return Ok(());
        }
        let _turn = self.store.binding.take_turn();
        if self.logged.get().is_none() {
            match Driver::open(&self.store, &self.coordinator, self.cache_bytes.load(Ordering::Relaxed)) {
                Ok(Some(driver)) => drop(self.logged.set(driver)),
                // A conversion may have been cancelled.
                Ok(None) => {
                    self.store.all().iter().for_each(|shard| shard.is_converting.store(false, Ordering::Relaxed))
                }
                // The checks of a direct database go on without the store that is down, or report it.
                Err(Error::Store(_)) => {}
                Err(error) => return Err(self.explain_missing_feed(error)),
            }
        }
        Ok(())
    }

    /// A database that is being converted has no feed yet.
    fn explain_missing_feed(&self, error: Error) -> Error {
        let parts = || ready(Parts::read(&Blocking::of(&self.store, &self.coordinator), &self.store.names()));
        let is_converting = matches!(error.mismatch(), Some(Mismatch::NoFeed { .. }))
            && (self.store.is_converting() || parts().is_ok_and(|parts| parts.stage() != Stage::Logged));
        if is_converting { Mismatch::Converting.into() } else { error }
    }

    /// Whether an attempt failed only because another client has made the stores logged since its begin.
    pub fn has_become_logged(&self, error: &Error) -> bool {
        is_of_logged_store(error) && matches!(self.mode(), Ok(Mode::Logged(_)))
    }

    /// The logged database, for an action that needs one.
    pub fn logged(&self, action: &'static str) -> Result<&Driver, Error> {
        match self.mode()? {
            Mode::Logged(driver) => Ok(driver),
            // A store that is down or wiped is the better explanation.
            Mode::Direct(shards) => shards.examine().and(Err(Error::NotLogged { action })),
        }
    }

    /// Makes the stores a logged database, unless they are one. Nothing is written unless all of them can be a part of it.
    pub fn init_logged(&self, partitions: usize) -> Result<Identity, Error> {
        let (mut is_new, mut has_empty) = (true, false);
        for shard in self.store.all() {
            let store = || shard.name.clone();
            if shard.unguarded().partitions().is_none() {
                return Err(Error::CannotBeLogged { store: store() });
            }
            match shard.has_direct_rows() {
                Ok(true) => return Err(Mismatch::Direct { store: store() }.into()),
                Ok(false) => has_empty = true,
                Err(error) if error.is_logged() => is_new = false,
                Err(error) => return Err(shard.named(error).into()),
            }
        }
        // A wiped store looks empty too, but the sequencer or this value may know better.
        if let Some(driver) = self.logged.get() {
            driver.verify()?;
        } else if !is_new {
            self.store.refuse_wiped()?;
        }
        if is_new && let Err(error) = self.store.examine() {
            is_of_logged_store(&error).then_some(()).ok_or(error)?;
        }
        if has_empty {
            self.store.check_creation()?;
        }
        Driver::create(&self.store, &self.coordinator, partitions).map_err(|error| self.explain_missing_feed(error))?;
        let driver = self.logged("create a logged database")?;
        driver.admit(&*self.coordinator.snapshot().map_err(Error::Transport)?, Instant::now())?;
        driver.identity()
    }
}

fn is_of_logged_store(error: &Error) -> bool {
    matches!(error.mismatch(), Some(Mismatch::Logged { .. } | Mismatch::Converting))
        || matches!(error, Error::Store(error) if error.is_logged())
}

impl<'a> Mode<'a> {
    #[inline]
    pub fn is_logged(self) -> bool {
        matches!(self, Mode::Logged(_))
    }

    /// Checks that the stores may be used at a snapshot that was requested at `now`.
    #[inline]
    pub fn admit(self, snapshot: &Snapshot, now: Instant) -> Result<(), Error> {
        match self {
            Mode::Direct(shards) => shards.admit(snapshot, now),
            Mode::Logged(driver) => driver.admit(snapshot, now),
        }
    }

    /// The source of a table's rows at a snapshot, if the table is used as its stored kind.
    #[inline]
    pub fn source(self, table: &Table, snapshot: &'a Snapshot, lifetime: Lifetime<'a>) -> Result<Stores<'a>, Error> {
        match self {
            Mode::Direct(shards) => shards.check_kind(table, snapshot).map(|_| Stores::direct(shards, lifetime)),
            Mode::Logged(driver) => {
                driver.check_kind(table, snapshot).map(|_| Stores::logged(driver, snapshot, lifetime))
            }
        }
    }

    /// Checks the kind of a table. Returns false if none is stored yet.
    pub fn check_kind(self, table: &Table, snapshot: &Snapshot) -> Result<bool, Error> {
        match self {
            Mode::Direct(shards) => shards.check_kind(table, snapshot),
            Mode::Logged(driver) => driver.check_kind(table, snapshot),
        }
    }

    /// Whether a commit has to be told that it writes to this table.
    #[inline]
    pub fn needs_table(self, table: &Table) -> bool {
        match self {
            Mode::Direct(shards) => !shards.knows_kind(table),
            Mode::Logged(_) => true,
        }
    }

    /// Commits a transaction that read at `snapshot`. The first write also creates a direct database, and stores the kinds of tables.
    #[inline]
    pub fn commit(
        self,
        open: Open<'_>,
        snapshot: &Snapshot,
        touched: Touched,
        options: &RunOptions,
    ) -> Result<End, Error> {
        open.check_process()?;
        match self {
            _ if touched.is_empty() => open.end_without_writes(),
            Mode::Logged(driver) => driver.commit(open, snapshot, touched, &options.retry),
            Mode::Direct(shards) => {
                shards.establish()?;
                for table in &touched.tables {
                    if !shards.check_kind(table, snapshot)? {
                        shards.store_kind(table)?;
                    }
                }
                match options.recorded {
                    true => record(open, shards, touched, options),
                    false => finish(open, shards, touched, &options.retry),
                }
            }
        }
    }

    /// One cleaning pass, which also reports under `alias`.
    pub fn clean(
        self,
        alias: Option<&StoreName>,
        expiring: &[Table],
        progress: &mut dyn FnMut(&Cleaned) -> ControlFlow<()>,
    ) -> Result<Cleaned, Error> {
        match self {
            Mode::Direct(shards) => clean::clean(shards, alias, expiring, progress),
            Mode::Logged(driver) => driver.clean(alias, expiring, progress),
        }
    }

    /// The full check. It makes empty stores a direct database.
    pub fn verify(self) -> Result<Identity, Error> {
        match self {
            Mode::Direct(shards) => shards.verify(true).cloned(),
            Mode::Logged(driver) => driver.verify(),
        }
    }

    /// The full check, which writes nothing.
    pub fn examine(self) -> Result<Option<Identity>, Error> {
        match self {
            Mode::Direct(shards) => Ok(shards.examine()?.cloned()),
            Mode::Logged(driver) => driver.verify().map(Some),
        }
    }

    pub fn tables(self, snapshot: &Snapshot) -> Result<Vec<Table>, Error> {
        match self {
            Mode::Direct(shards) => shards.tables(),
            Mode::Logged(driver) => driver.tables(snapshot),
        }
    }

    pub fn kinds(self) -> &'a dyn KindStore {
        match self {
            Mode::Direct(shards) => shards,
            Mode::Logged(driver) => driver,
        }
    }
}
