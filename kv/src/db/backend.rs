//! The state that a [`Db`](crate::Db), its clones and its views share, and the place where calls branch between direct
//! and logged databases.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use seriatim_core::{Snapshot, StoreName};

use crate::db::cleaned::Cleaned;
use crate::direct::clean;
use crate::direct::commit::finish;
use crate::direct::recorded::{StoreBackoff, record};
use crate::error::Error;
use crate::identity::shards::Shards;
use crate::identity::shards::kinds::KindStore;
use crate::identity::{Identity, Mismatch};
use crate::logged::blocking::Driver;
use crate::logged::blocking::io::Blocking;
use crate::logged::setup::conversion::{Parts, Stage};
use crate::logged::{Hooks, Settings};
use crate::read::row::Table;
use crate::read::source::Stores;
use crate::read::{Lifetime, ready};
use crate::sequencer::Coordinator;
use crate::store::partitions::Layout;
use crate::tx::finish::{End, Open};
use crate::tx::hot_keys::HotKeys;
use crate::tx::options::RunOptions;
use crate::tx::touched::Touched;

/// The state that a [`Db`](crate::Db), its clones and its views share. The database closes when the last of them is
/// dropped.
pub(crate) struct Backend {
    /// The driver through which a logged database is read and written. It is set once the stores have turned out to be
    /// logged, and stays empty for a direct database.
    logged: OnceLock<Driver>,
    pub store: Shards,
    pub coordinator: Arc<dyn Coordinator>,
    /// The stores that the replay of atomic batches skips for a while, because a call to them took long and then
    /// failed, and would delay the other stores again.
    pub backoff: StoreBackoff,
    pub hot_keys: Arc<HotKeys>,
    /// The runs of a sequencer that was opened with this database. They cannot change while it is open.
    pub own_runs: OnceLock<Arc<seriatim_core::Runs>>,
    /// The size of the row cache, which is kept here because a program may set it before the driver exists. Relaxed
    /// ordering is enough: the value is written, and handed to the driver, under the lock of
    /// `store.binding.take_turn()`.
    cache_bytes: AtomicUsize,
    /// The same for the mirror of recent commits.
    mirror_bytes: AtomicUsize,
}

/// The kind of database, with the object through which transactions and views reach its rows. Stores that are still
/// empty count as direct.
#[derive(Clone, Copy)]
pub(crate) enum Mode<'a> {
    Direct(&'a Shards),
    Logged(&'a Driver),
}

impl Backend {
    pub fn new(store: Shards, coordinator: Arc<dyn Coordinator>) -> Backend {
        Backend {
            logged: OnceLock::new(),
            store,
            coordinator,
            backoff: StoreBackoff::default(),
            hot_keys: Arc::default(),
            own_runs: OnceLock::new(),
            cache_bytes: AtomicUsize::new(Settings::default().cache_bytes),
            mirror_bytes: AtomicUsize::new(Settings::default().mirror_bytes),
        }
    }

    pub fn set_cache_bytes(&self, bytes: usize) {
        let _turn = self.store.binding.take_turn();
        self.cache_bytes.store(bytes, Ordering::Relaxed);
        if let Some(driver) = self.logged.get() {
            driver.set_cache_bytes(bytes);
        }
    }

    pub fn set_mirror_bytes(&self, bytes: usize) {
        let _turn = self.store.binding.take_turn();
        self.mirror_bytes.store(bytes, Ordering::Relaxed);
        if let Some(driver) = self.logged.get() {
            driver.set_mirror_bytes(bytes);
        }
    }

    /// Finds out whether the database is direct or logged. The answer is normally known without I/O. But while the
    /// stores belong to no database yet, or are being converted to a logged database, every call asks the stores.
    #[inline]
    pub fn mode(&self) -> Result<Mode<'_>, Error> {
        if self.logged.get().is_none() && (!self.store.binding.is_direct() || self.store.is_converting()) {
            self.recognise()?;
        }
        Ok(self.known_mode())
    }

    /// The kind of database as far as this process knows, without asking the stores. The database counts as direct
    /// until its stores have been recognised as logged.
    #[inline]
    pub fn known_mode(&self) -> Mode<'_> {
        self.logged.get().map_or(Mode::Direct(&self.store), Mode::Logged)
    }

    /// Asks the stores whether they hold a logged database, and opens the driver of that database if they do.
    #[cold]
    pub fn recognise(&self) -> Result<(), Error> {
        if self.store.all().iter().all(|shard| shard.unguarded().partitions().is_none()) {
            return Ok(());
        }
        let _turn = self.store.binding.take_turn();
        if self.logged.get().is_none() {
            let [cache_bytes, mirror_bytes] =
                [&self.cache_bytes, &self.mirror_bytes].map(|it| it.load(Ordering::Relaxed));
            match Driver::open(
                &self.store,
                &self.coordinator,
                Settings { cache_bytes, mirror_bytes, ..Settings::default() },
            ) {
                Ok(Some(driver)) => drop(self.logged.set(driver)),
                // The stores are not logged. If a conversion was under way, it may have been cancelled, so the stores
                // no longer count as converting.
                Ok(None) => {
                    for shard in self.store.all() {
                        shard.is_converting.store(false, Ordering::Relaxed);
                    }
                }
                // A store is down, so the database counts as direct for now. The comparison of the stores' identity
                // records, which follows for a direct database, will then either go on without that store, or report
                // its failure.
                Err(Error::Store(_)) => {}
                Err(error) => return Err(self.explain_missing_feed(error)),
            }
        }
        Ok(())
    }

    /// Replaces the error that the sequencer has no feed for the database with [`Mismatch::Converting`], if the stores
    /// are being converted from direct to logged. Such a database has no feed yet. Any other error is returned
    /// unchanged.
    fn explain_missing_feed(&self, error: Error) -> Error {
        let parts = || ready(Parts::read(&Blocking::of(&self.store, &self.coordinator), &self.store.names()));
        let is_converting = matches!(error.mismatch(), Some(Mismatch::NoFeed { .. }))
            && (self.store.is_converting() || parts().is_ok_and(|parts| parts.stage() != Stage::Logged));
        if is_converting { Mismatch::Converting.into() } else { error }
    }

    /// Whether an attempt failed with `error` only because another client has made the stores a logged database since
    /// the attempt began. A new attempt will then use the logged database.
    pub fn has_become_logged(&self, error: &Error) -> bool {
        is_of_logged_store(error) && matches!(self.mode(), Ok(Mode::Logged(_)))
    }

    /// Returns the driver of the logged database. If the database is not logged, it fails with an error that names
    /// `action`.
    pub fn logged(&self, action: &'static str) -> Result<&Driver, Error> {
        match self.mode()? {
            Mode::Logged(driver) => Ok(driver),
            Mode::Direct(shards) => {
                // A logged database whose store is down or wiped also looks direct. If reading the stores' identity
                // records finds such a store, its error is the better explanation.
                shards.examine()?;
                Err(Error::NotLogged { action })
            }
        }
    }

    /// Makes the stores a logged database, unless they already are one. Nothing is written unless every store can be a
    /// part of that database.
    pub fn init_logged(&self, layout: Layout, partitions: usize) -> Result<Identity, Error> {
        // The database is new if no store is logged yet.
        let mut is_new = true;
        let mut has_empty = false;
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
        // A store that has lost its data looks empty too, and must not be set up as new. The driver that this process
        // has already opened, or the store addresses in the sequencer's registry, can show that the store had data.
        if let Some(driver) = self.logged.get() {
            driver.verify()?;
        } else if !is_new {
            self.store.refuse_wiped()?;
        }
        // Another client may be creating the same logged database right now, so finding a logged store here is no
        // error.
        if is_new
            && let Err(error) = self.store.examine()
            && !is_of_logged_store(&error)
        {
            return Err(error);
        }
        if has_empty {
            self.store.check_creation()?;
        }
        Driver::create(&self.store, &self.coordinator, layout, partitions)
            .map_err(|error| self.explain_missing_feed(error))?;
        let driver = self.logged("create a logged database")?;
        driver.admitted_snapshot(Instant::now())?;
        driver.identity()
    }

    /// Completes the creation of a logged database, if `error` shows that a crash has interrupted the creation. Returns
    /// whether the database is usable now.
    ///
    /// A program cannot repeat `init_logged` for an embedded database that does not open. A log with commits has lost
    /// its feed or the registration in another way, which an operator has to judge.
    #[cfg(all(feature = "fjall", feature = "embedded"))]
    pub fn complete_creation(&self, error: &Error) -> bool {
        let is_incomplete = matches!(error.mismatch(), Some(Mismatch::NoFeed { .. } | Mismatch::Unregistered { .. }));
        let is_unused = self.coordinator.snapshot().is_ok_and(|snapshot| snapshot.csn.0 == 0);
        // The store has its manifest already, and keeps the layout and the partitions that the manifest names.
        is_incomplete && is_unused && self.init_logged(Layout::Two, crate::logged::PARTITIONS_DEFAULT).is_ok()
    }
}

/// Whether `error` says that a store was used as part of a direct database, although it is logged or is being
/// converted.
fn is_of_logged_store(error: &Error) -> bool {
    matches!(error.mismatch(), Some(Mismatch::Logged { .. } | Mismatch::Converting))
        || matches!(error, Error::Store(error) if error.is_logged())
}

impl<'a> Mode<'a> {
    #[inline]
    pub fn is_logged(self) -> bool {
        matches!(self, Mode::Logged(_))
    }

    /// The hooks for injected bugs. A direct database has no such bugs.
    pub fn hooks(self) -> Hooks {
        match self {
            Mode::Logged(driver) => driver.hooks(),
            Mode::Direct(_) => Hooks::default(),
        }
    }

    /// Fails with a `Mismatch` if a store does not match the sequencer that issued `snapshot`, for example because
    /// either is an older copy. Call it before reading at the snapshot, which was requested at `now`. The stores are
    /// asked mainly at first use, and after the sequencer has restarted or changed its leader.
    #[inline]
    pub fn admit(self, snapshot: &Snapshot, now: Instant) -> Result<(), Error> {
        match self {
            Mode::Direct(shards) => shards.admit(snapshot, now),
            Mode::Logged(driver) => driver.admit(snapshot, now),
        }
    }

    /// The generation that a snapshot sees for the table of this name. It is 0 unless the table was emptied or dropped.
    pub fn generation(self, name: &str, snapshot: &Snapshot) -> Result<u64, Error> {
        match self {
            Mode::Direct(_) => Ok(0),
            Mode::Logged(driver) => driver.generation(name, snapshot),
        }
    }

    /// Returns the source from which to read a table's rows at a snapshot. Fails if `table` has another table kind
    /// (plain, with adds, or with a time to live) than the database has stored for it.
    #[inline]
    pub fn source(self, table: &Table, snapshot: &'a Snapshot, lifetime: Lifetime<'a>) -> Result<Stores<'a>, Error> {
        match self {
            Mode::Direct(shards) => {
                shards.check_kind(table, snapshot)?;
                Ok(Stores::direct(shards, lifetime))
            }
            Mode::Logged(driver) => {
                driver.check_kind(table, snapshot)?;
                Ok(Stores::logged(driver, snapshot, lifetime))
            }
        }
    }

    /// Fails if `table` has another table kind (plain, with adds, or with a time to live) than the database has stored
    /// for it. Returns false if no kind is stored for the table yet.
    pub fn check_kind(self, table: &Table, snapshot: &Snapshot) -> Result<bool, Error> {
        match self {
            Mode::Direct(shards) => shards.check_kind(table, snapshot),
            Mode::Logged(driver) => driver.check_kind(table, snapshot),
        }
    }

    /// Whether a transaction that writes to `table` must pass the table to its commit, which then stores the table
    /// kind, or fails if another kind is stored. A logged commit needs every written table. A direct commit needs only
    /// the tables whose stored kind this process has not read and found to match within the current second.
    #[inline]
    pub fn needs_table(self, table: &Table) -> bool {
        match self {
            Mode::Direct(shards) => !shards.knows_kind(table),
            Mode::Logged(_) => true,
        }
    }

    /// Commits a transaction that has read at `snapshot`. If the stores are still empty, the commit also makes them a
    /// direct database. The first put or add to a table also stores the table kind.
    #[inline]
    pub fn commit(
        self,
        open: Open<'_>,
        snapshot: &Snapshot,
        touched: &mut Touched,
        options: &RunOptions,
    ) -> Result<End, Error> {
        open.check_process()?;
        match self {
            _ if touched.is_empty() => open.end_without_writes(),
            Mode::Logged(driver) => driver.commit(open, snapshot, touched, &options.retry),
            Mode::Direct(shards) => {
                shards.establish()?;
                for table in &std::mem::take(&mut touched.tables) {
                    if shards.check_kind(table, snapshot)? {
                        continue;
                    }
                    // An atomic batch may commit without a check for conflicts, so its deletes need the kind.
                    if !options.recorded && touched.has_only_deletes(table)? && shards.has_never_had_adds(table) {
                        touched.leave_kind_open(table)?;
                    } else {
                        shards.store_kind(table)?;
                    }
                }
                if options.recorded {
                    record(open, shards, touched, options)
                } else {
                    finish(open, shards, touched, &options.retry)
                }
            }
        }
    }

    /// Makes one pass of garbage collection. The pass is reported to the sequencer under the database's name in the
    /// sequencer's registry, and also under `alias` if one is given.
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

    /// Returns the database's identity. Fails if a store is down, wiped or of another database or sequencer, or if a
    /// store or the sequencer is an older copy. Empty stores become a direct database.
    pub fn verify(self) -> Result<Identity, Error> {
        match self {
            Mode::Direct(shards) => shards.verify(true).cloned(),
            Mode::Logged(driver) => driver.verify(),
        }
    }

    /// Fails if a store is down, or if a store or the sequencer is the wrong one or an older copy. Writes nothing.
    /// Returns `None` if the stores have no identity yet.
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

    /// The place where this kind of database stores the table kinds.
    pub fn kinds(self) -> &'a dyn KindStore {
        match self {
            Mode::Direct(shards) => shards,
            Mode::Logged(driver) => driver,
        }
    }
}
