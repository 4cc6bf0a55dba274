//! The entry point of the crate: a [`Db`] joins stores and a sequencer, and runs transactions over both.
//!
//! [`Db::run_with`] is the life of a transaction. It begins an attempt, calls the program's closure with a [`Tx`], and
//! commits through the driver. If the attempt fails with a retryable error, the next attempt follows after a pause, or
//! waits in the sequencer's queue for the contended key.
//!
//! Change this folder to add a method or a way of opening to [`Db`], and for the retry loop and
//! the schedule of the background cleaner. The methods of a transaction are in `tx/`. What a
//! commit or a cleaning pass does to the stores is in `replication/`. Further methods of [`Db`] are in
//! `follower.rs` for following the feed, and in `admin/` for adding and removing stores.
//!
//! | file | job |
//! |---|---|
//! | `cleaner.rs` | the thread of [`Db::clean_in_background`], and its pauses between passes |
//! | `halves.rs` | opening the store and the log of an embedded database, and checking that they match |
//! | `manage.rs` | creating, emptying and dropping tables |
//! | `nested.rs` | refuses a call inside the closure of a transaction |
//! | `moved_stores.rs` | the file in which an embedded database keeps the addresses of the stores that it has moved to |
//! | `restore_journal.rs` | the file that marks a directory while a restore fills it |
//! | `stores_file.rs` | reads the TOML file with the stores' names and addresses |

pub mod cleaner;
#[cfg(all(feature = "fjall", feature = "embedded"))]
pub(crate) mod halves;
mod manage;
#[cfg(feature = "_servers")]
pub(crate) mod moved_stores;
mod nested;
pub(crate) mod restore_journal;
#[cfg(feature = "_servers")]
pub mod stores_file;

use std::ops::ControlFlow;
use std::panic::Location;
#[cfg(all(feature = "fjall", feature = "embedded"))]
use std::path::Path;
#[cfg(feature = "embedded")]
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::Instant;

use seriatim_core::feed::{FeedId, FeedReply, FeedRequest};
use seriatim_core::retry::Next;
use seriatim_core::{BeginOptions, CommitNumber, StoreName, WritePointer, nesting};
#[cfg(feature = "embedded")]
use seriatim_engine::machine::{Machine, Part};

use crate::commit::numbers::PendingNumber;
use crate::commit::touched::TokenName;
use crate::db::cleaner::Cleaner;
use crate::driver::backend::Backend;
use crate::driver::checked_runs::despite_new_run;
use crate::driver::finish::End;
use crate::driver::holds::HeldSnapshot;
use crate::driver::hot_keys::CallSite;
use crate::driver::named_store::NamedStore;
use crate::driver::report;
use crate::driver::report::FeedReport;
use crate::driver::store_set::StoreSet;
use crate::error::Error;
use crate::identity::{Identity, StoreIdentity};
use crate::replication::garbage::cleaned::Cleaned;
use crate::replication::{Manifest, Map, PARTITIONS_DEFAULT};
use crate::rows::Lifetime;
use crate::rows::internal::is_internal_table;
use crate::rows::row::Table;
use crate::sequencer::{Coordinator, DEFERRED};
use crate::store::AnyStore;
#[cfg(all(feature = "fjall", feature = "embedded"))]
use crate::store::BoxError;
#[cfg(all(feature = "fjall", feature = "embedded"))]
use crate::store::fjall::beside_log::Sizes;
use crate::store::partitions::LocalFiles;
use crate::tx::Tx;
use crate::tx::attempt::{Beginning, Origin};
use crate::tx::contest::{Contest, Loss};
use crate::tx::decide;
use crate::tx::options::RunOptions;
use crate::tx::view::View;

/// A database: tables in one or more stores, with transactions that a sequencer orders. Clones share the stores and the
/// sequencer.
///
/// The first transaction creates the database if the stores are empty. The stores then record the sequencer, and the
/// sequencer the stores. From then on, using either with another partner, or using an older copy of either, fails with
/// [`Error::Mismatch`].
#[derive(Clone)]
pub struct Db {
    backend: Arc<Backend>,
    pub(crate) label: Option<Arc<str>>,
    /// The name that commits record, if this is an operator's command that has shown a token to a table server.
    pub(crate) token_name: Option<Arc<str>>,
    /// The caller has said that its transactions may commit inside the closure of another transaction.
    is_independent: bool,
    cleaner: Arc<Cleaner>,
}

/// The result of a successful transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Done<T> {
    /// The closure's return value.
    pub value: T,
    /// The ID of the transaction in which the last, successful attempt ran.
    pub tx: WritePointer,
    /// The commit number, which is the transaction's place in the commit order. It is `None` if the transaction wrote
    /// nothing.
    pub csn: Option<CommitNumber>,
    /// The number of attempts that were made, including the successful attempt.
    pub attempts: u32,
    /// True if the reply to the commit was lost and the outcome was resolved afterwards.
    pub settled: bool,
}

/// What a view is to read.
#[derive(Clone, Copy)]
enum Purpose {
    /// The rows of tables, which a database overwrites unless a transaction needs them.
    Rows,
    /// At most the kinds of the tables, which are never overwritten.
    Settings,
}

impl Db {
    /// Opens the database in one store and a sequencer. No store is called yet: [`Db::verify`] finds a wrong address at once.
    pub fn new<C: Coordinator>(store: impl Into<AnyStore>, coordinator: C) -> Db {
        Db::over(coordinator, |sequencer| StoreSet::one(store.into(), sequencer))
    }

    /// Opens a database that is spread over several named stores. To mix kinds of stores, convert each store to an
    /// [`AnyStore`]. The list may also have stores that are yet to be [added](Db::add_store), or were removed.
    ///
    /// # Panics
    /// If there is no store, or two have the same name.
    pub fn sharded<S: Into<AnyStore>, C: Coordinator>(
        shards: impl IntoIterator<Item = (StoreName, S)>,
        coordinator: C,
    ) -> Db {
        let shards = shards.into_iter().map(|(name, store)| (name, store.into()));
        Db::over(coordinator, |sequencer| StoreSet::new(shards.collect(), sequencer))
    }

    fn over(coordinator: impl Coordinator, shards: impl FnOnce(Arc<dyn Coordinator>) -> StoreSet) -> Db {
        let coordinator: Arc<dyn Coordinator> = Arc::new(coordinator);
        let store = shards(Arc::clone(&coordinator));
        Db {
            backend: Arc::new(Backend::new(store, coordinator)),
            label: None,
            token_name: None,
            is_independent: false,
            cleaner: Arc::default(),
        }
    }

    /// Opens an embedded database: an embedded store in `store` and a durable sequencer in `log`, below `directory`.
    /// Missing directories are created with mode 0700. Existing data is read and verified whole, and then recovered.
    ///
    /// A commit is durable before it is acknowledged. The last clone to be dropped stops the store and the sequencer
    /// cleanly. If a crash has interrupted the database's creation, opening completes it.
    ///
    /// # Errors
    /// If the directory cannot be used: another process has it open, or synced data is damaged or missing. The source
    /// is then a [`fjall::OpenError`](crate::store::fjall::OpenError) or the log's error, and nothing was changed.
    #[cfg(all(feature = "fjall", feature = "embedded"))]
    pub fn open(directory: impl AsRef<Path>) -> Result<Db, Error> {
        let directory = directory.as_ref();
        Db::open_with(directory, &Machine::with_directory(Some(directory)).options_beside_tables())
    }

    /// Opens an embedded database as [`Db::open`] does, but trusts the system clock even if it is more than 300 days
    /// ahead of the last time in the log. [`Db::open`] takes such a clock to be wrong, and dates commits from the last
    /// logged time on. Trusting the clock cannot be undone, and values with a time to live expire accordingly.
    ///
    /// # Errors
    /// As [`Db::open`].
    #[cfg(all(feature = "fjall", feature = "embedded"))]
    pub fn open_accepting_clock(directory: impl AsRef<Path>) -> Result<Db, Error> {
        let usual = Machine::with_directory(Some(directory.as_ref())).options_beside_tables();
        Db::open_with(directory.as_ref(), &seriatim_engine::Options { accept_clock: true, ..usual })
    }

    /// Opens an embedded database as [`Db::open`] does, with the given options for its sequencer. It is meant for
    /// benchmarks, and is not a stable API.
    #[cfg(all(feature = "fjall", feature = "embedded"))]
    #[doc(hidden)]
    pub fn open_with(directory: &Path, options: &seriatim_engine::Options) -> Result<Db, Error> {
        let outlasts_losses = false;
        Db::open_embedded(directory, options, None, outlasts_losses)
    }

    /// As [`Db::open_with`], with the size of the store's cache unless that is to follow the machine.
    /// With `outlasts_losses`, a database also opens if its store has lost
    /// partitions or is gone, as [`outlast_losses`](crate::admin::rebuild::outlast_losses) describes. Not a stable API.
    #[cfg(all(feature = "fjall", feature = "embedded"))]
    #[doc(hidden)]
    pub fn open_embedded(
        directory: &Path,
        options: &seriatim_engine::Options,
        cache_bytes: Option<u64>,
        outlasts_losses: bool,
    ) -> Result<Db, Error> {
        let failed = |source: BoxError| Error::Open { directory: directory.to_path_buf(), source };
        #[cfg(feature = "_servers")]
        crate::db::moved_stores::refuse_copy(directory).map_err(failed)?;
        let (machine, usual) = (Machine::with_directory(Some(directory)), Sizes::default());
        let sizes = Sizes {
            cache_bytes: cache_bytes.unwrap_or_else(|| machine.fit(Part::Cache, usual.cache_bytes)),
            memtable_bytes: machine.fit(Part::Memtable, usual.memtable_bytes),
            machine_bytes: machine.memory_bytes,
        };
        let halves = halves::open_database(directory, options, sizes, outlasts_losses).map_err(failed)?;
        restore_journal::remove_restore_journal(directory).map_err(|error| failed(error.into()))?;
        let (store, sequencer, is_store_lost) = (halves.store, halves.sequencer, halves.is_store_lost);
        sequencer.abort_own_survivors().map_err(|error| failed(error.into()))?;
        sequencer.fit_tails(machine).map_err(|error| failed(error.into()))?;
        let db = Db::over(sequencer, |sequencer| {
            let mut shards = StoreSet::one(store.into(), sequencer);
            shards.owns_sequencer = true;
            #[cfg(feature = "_servers")]
            shards.directory.replace(directory.to_owned());
            shards
        });
        #[cfg(feature = "_servers")]
        let db = db.with_moved_stores(directory);
        db.backend.own_runs.set(db.ask_for_runs().map_err(|error| failed(error.into()))?).expect("a new database");
        db.fit_to(machine);
        if outlasts_losses {
            db.stores().losses.outlast();
        }
        let found = if options.read_only_history { db.backend.find() } else { db.backend.find_completing() };
        found.and_then(|_| db.check_snapshot()).map_err(|error| failed(error.into()))?;
        // An empty store must not pass for a new database if the log cannot tell the number of partitions.
        if is_store_lost && db.backend.opened().is_none() {
            let wiped = crate::Mismatch::Wiped { store: db.stores().all()[0].name.clone() };
            return Err(failed(Error::from(wiped).into()));
        }
        Ok(db)
    }

    /// Creates a database in memory, with a sequencer in this process, for tests and first steps. All data is lost when
    /// the database is dropped.
    ///
    /// # Errors
    /// If the sequencer cannot reserve memory for its conflict index. Only the used part takes physical memory.
    #[cfg(feature = "embedded")]
    pub fn in_memory() -> Result<Db, Error> {
        let sequencer = seriatim_engine::Embedded::in_memory(&Machine::with_directory(None).options_beside_tables())
            .map_err(|error| Error::Open { directory: PathBuf::new(), source: error.into() })?;
        Ok(Db::new(crate::store::memory::MemoryStore::new(), sequencer))
    }

    /// Lowers the default sizes of the cache and of the mirror of recent commits to what this machine allows. It is
    /// meant for the table server, and is not a stable API.
    #[cfg(feature = "embedded")]
    #[doc(hidden)]
    pub fn fit_to(&self, machine: Machine) {
        let usual = crate::replication::Settings::default();
        self.backend.set_cache_bytes(machine.fit(Part::Cache, usual.cache_bytes as u64) as usize);
        self.backend.set_mirror_bytes(machine.fit(Part::Mirror, usual.mirror_bytes as u64) as usize);
    }

    /// The files of the embedded store, if this process has such a store open. Not a stable API.
    #[doc(hidden)]
    pub fn local_files(&self) -> Option<&dyn LocalFiles> {
        self.stores().all().iter().find_map(|store| store.local_files())
    }

    /// The database's sequencer, if that runs in this process. It is meant for the table server, and is not a stable
    /// API.
    #[cfg(feature = "embedded")]
    #[doc(hidden)]
    pub fn embedded_sequencer(&self) -> Option<seriatim_engine::Embedded> {
        self.stores().sequencer().embedded().cloned()
    }

    /// Sets all limits of the feed, for a database whose sequencer runs in this process. The limits in
    /// `settings.history` are also saved on disk, and still apply after a restart. The other limits are not saved, so
    /// set them at every start. The limits are taken as they are, so lower the tail's size yourself on a small machine.
    ///
    /// # Errors
    /// [`Error::Transport`] if the sequencer is a server, which has flags for these settings, or if a size is out of
    /// range.
    #[cfg(feature = "embedded")]
    pub fn set_feed_settings(&self, settings: crate::FeedSettings) -> Result<(), Error> {
        let refused = |why: crate::BoxError| Error::Transport(crate::sequencer::TransportError::new(why, false));
        match self.stores().sequencer().embedded() {
            Some(sequencer) => sequencer.set_feed_settings(settings).map_err(|error| refused(error.into())),
            None => Err(refused("a server has the feed's settings as flags: pass them to `seriatim serve`".into())),
        }
    }

    /// Creates the database now, with 16 partitions and at least one partition for each store. Without this call, the
    /// first transaction does that. If the stores have a database already, the call only completes a creation that was
    /// interrupted, and fails if a store does not match the sequencer. So a program may call it at every start, and many
    /// programs may call it at once.
    ///
    /// # Errors
    /// [`Mismatch::ListedTwice`](crate::Mismatch::ListedTwice), or if a store has data in an older format. After these
    /// errors nothing has changed. The call can also fail as [`Db::verify`] does, and should then be repeated.
    pub fn init_logged(&self) -> Result<Identity, Error> {
        self.backend.init(PARTITIONS_DEFAULT)
    }

    /// Creates the database as [`Db::init_logged`] does, with the given number of partitions. An
    /// existing database keeps its number of partitions.
    ///
    /// # Errors
    /// As for [`Db::init_logged`], and [`Error::Partitions`].
    pub fn init_logged_with(&self, partitions: u16) -> Result<Identity, Error> {
        self.backend.init(partitions.into())
    }

    /// Whether the stores have a database. It is false for empty stores, in which the first transaction creates one.
    ///
    /// # Errors
    /// As for [`Db::snapshot`].
    pub fn exists(&self) -> Result<bool, Error> {
        Ok(self.view(Purpose::Settings)?.driver().is_some())
    }

    /// Returns a clone whose transactions have this label instead of the client's label. The label appears in lists of
    /// transactions, and in the errors of other transactions that lose a conflict to a labelled transaction. The label
    /// is cut to 64 bytes.
    #[must_use]
    pub fn with_label(&self, label: impl Into<Arc<str>>) -> Db {
        Db { label: Some(label.into()), ..self.clone() }
    }

    /// Returns a clone whose transactions are meant to read and commit by themselves, even inside the closure of another
    /// transaction. Such a commit stays if the outer transaction fails, and is repeated with the outer closure. Without
    /// this call, a run, a snapshot or any other read or write of tables fails there with [`Error::Argument`].
    #[must_use]
    pub fn independent(&self) -> Db {
        Db { is_independent: true, ..self.clone() }
    }

    /// Sets the size of the cache in which a database keeps rows that it has read, for this `Db` and its clones.
    /// The default is 64 MiB, or less on a small machine, and 0 turns the cache off. The call empties the cache.
    ///
    /// The feed keeps cached rows up to date, so a read returns the same result with and without the cache. Tables
    /// with a time to live are not cached.
    pub fn set_cache_bytes(&self, bytes: usize) {
        self.backend.set_cache_bytes(bytes);
    }

    /// Sets the most memory in which this process keeps a database's recent commits. It is meant for tests, and
    /// is not a stable API.
    #[doc(hidden)]
    pub fn set_mirror_bytes(&self, bytes: usize) -> Result<(), Error> {
        self.backend.existing("limit the mirror")?;
        self.backend.set_mirror_bytes(bytes);
        Ok(())
    }

    /// Makes this process skip the commits that it has missed, as it does after some idle seconds. It is meant for tests,
    /// and is not a stable API.
    #[doc(hidden)]
    pub fn set_mirror_idle(&self) -> Result<(), Error> {
        self.backend.existing("make the mirror idle")?.set_mirror_idle();
        Ok(())
    }

    /// The table of this name; see [`Table::new`].
    pub fn table(&self, name: &str) -> Table {
        Table::new(name)
    }

    /// Runs a serializable transaction: the closure reads at a snapshot and buffers writes, which are then committed together.
    ///
    /// After a conflict or a transient failure, the closure runs again on a new snapshot. So the closure should have no
    /// effects outside `tx`. If the closure fails or panics, the transaction is aborted and writes nothing. `Ok` means
    /// that the commit is durable and visible to every later snapshot.
    ///
    /// After a conflict over a key, the next attempt waits in that key's queue at the sequencer; other retries follow a
    /// short random pause. For the next second, every transaction of the same `run` call in the program joins the queue
    /// at once, if reading that key is the first thing that the transaction does.
    ///
    /// # Errors
    /// The closure's error, or the reason why the commit failed. The transaction may have committed only if
    /// [`Error::outcome`] is [`Unknown`](crate::Outcome::Unknown). [`Error::abort`] shows how to pass an error of your
    /// own through.
    #[track_caller]
    pub fn run<T>(&self, closure: impl FnMut(&mut Tx<'_>) -> Result<T, Error>) -> Result<T, Error> {
        self.run_with(RunOptions::default(), closure).map(|done| done.value)
    }

    /// Runs a transaction as [`Db::run`] does, with options. The result also has the transaction's ID, its commit
    /// number and the number of attempts.
    ///
    /// # Errors
    /// As for [`Db::run`].
    #[track_caller]
    pub fn run_with<T>(
        &self,
        options: RunOptions,
        mut closure: impl FnMut(&mut Tx<'_>) -> Result<T, Error>,
    ) -> Result<Done<T>, Error> {
        let backend = &*self.backend;
        let mut contest = Contest::new(CallSite::Local(Location::caller()), None);
        loop {
            // The attempt's reads and writes. After a conflict they decide how the next attempt queues, and what it reserves.
            let mut committed = None;
            let result = backend.find_or_create().and_then(|driver| {
                self.refuse_nested(driver)?;
                let begin = BeginOptions { timeout_ms: options.timeout_ms, ..DEFERRED };
                let beginning = Beginning {
                    backend,
                    driver,
                    options: begin,
                    timeout_ms: begin.timeout_ms,
                    label: self.label.as_deref(),
                };
                let attempt = beginning.attempt(&mut contest)?;
                let mut tx = Tx::new(driver, Origin::Borrowed(&attempt), options.isolation);
                let value = match nesting::inside(nested::id_of(driver), || closure(&mut tx)) {
                    Ok(value) => value,
                    Err(error) => return Err(attempt.fail(error, &mut contest)),
                };
                let touched = committed.insert(tx.into_touched());
                if let Some(name) = &self.token_name {
                    touched.token_name = Some(TokenName::new(name, touched.tables.first()));
                }
                let (open, snapshot) = attempt.into_open(&mut contest)?;
                if touched.conditions.is_some() {
                    decide::alone(beginning, &open, &snapshot, touched)?;
                }
                contest.check_guess(touched);
                let tx = open.tx();
                // A large commit empties `touched`.
                let numbers = touched.numbers.clone();
                let End { csn, settled } = driver.commit(open, &snapshot, touched, &options.retry)?;
                numbers.iter().for_each(PendingNumber::note_commit);
                Ok(Done { value, tx, csn, attempts: 1, settled })
            });
            let error = match result {
                Ok(done) => return Ok(Done { attempts: contest.attempts.failures().saturating_add(1), ..done }),
                Err(error) if !error.is_retryable() => return Err(error),
                Err(error) => error,
            };
            let allowed = |failures| options.retry.limits().pause(failures, error.retry_after(), fastrand::u64(..));
            let loss = Loss { error: &error, touched: committed.as_ref(), may_reserve_reads: true };
            let next = contest.failed(backend, loss, allowed);
            drop(committed);
            match next {
                Next::Queue => {}
                Next::Pause(pause) => thread::sleep(pause),
                Next::GiveUp => {
                    return Err(Error::RetriesExhausted {
                        attempts: contest.attempts.failures(),
                        last: Box::new(error),
                    });
                }
            }
        }
    }

    /// A read-only view of everything committed so far.
    ///
    /// # Errors
    /// If the sequencer does not answer, or does not [belong](Error::Mismatch) to the stores. Inside the closure of a
    /// transaction the call needs [`Db::independent`].
    pub fn snapshot(&self) -> Result<View, Error> {
        self.refuse_nested_read()?;
        self.view(Purpose::Rows)
    }

    /// Fails as [`Db::snapshot`] does, and begins no transaction.
    pub(crate) fn check_snapshot(&self) -> Result<(), Error> {
        self.view(Purpose::Settings).map(drop)
    }

    fn view(&self, purpose: Purpose) -> Result<View, Error> {
        despite_new_run(|| self.try_view(purpose))
    }

    fn try_view(&self, purpose: Purpose) -> Result<View, Error> {
        let backend = &self.backend;
        let taken = Instant::now();
        let lifetime = || Lifetime { taken, age_max: backend.coordinator.snapshot_age_max(), holder: None };
        let driver = match backend.opened() {
            Some(driver) => driver,
            None => {
                // The snapshot comes first: if the stores are still empty afterwards, it includes no commit of theirs.
                let held = HeldSnapshot::without_hold(&*backend.coordinator)?;
                match backend.find_completing()? {
                    Some(driver) => driver,
                    None => return Ok(View::new(None, held, lifetime())),
                }
            }
        };
        let held = match purpose {
            Purpose::Rows => driver.held_snapshot()?,
            Purpose::Settings => HeldSnapshot::without_hold(&*backend.coordinator)?,
        };
        driver.admit(&held.snapshot, taken)?;
        Ok(View::new(Some(Arc::clone(backend)), held, lifetime()))
    }

    /// Writes everything committed so far to the stores of a database, and tells the sequencer, once those
    /// commits are durable in the stores, that it need not keep them for the stores any longer. A program need not call
    /// this method, because background threads do the same work.
    ///
    /// # Errors
    /// The first failure of a store. If a store fails, the other stores have still caught up.
    /// A store's replica that lacks commits is a failure only if the sequencer keeps no history of the feed on disk, or
    /// is set to keep each commit until all replicas have it (`strict_replicas`).
    pub fn catch_up(&self) -> Result<(), Error> {
        let Some(driver) = self.backend.find_completing()? else { return Ok(()) };
        self.check_snapshot()?;
        driver.catch_up()
    }

    /// Logs a warning for each store that is set up so that it may lose writes which it has reported as durable. This
    /// is not a stable API.
    #[doc(hidden)]
    pub fn warn_of_risks(&self) {
        for store in self.stores().all() {
            if let Some(risk) = store.driver().risk() {
                tracing::warn!("store {} may lose writes: {risk}", seriatim_core::text::quote(store.name.as_str()));
            }
        }
    }

    /// Runs one round of the garbage collection that a database otherwise does in the background. It is meant
    /// for benchmarks, and is not a stable API.
    #[doc(hidden)]
    pub fn collect_due(&self) -> Result<Cleaned, Error> {
        self.backend.existing("collect garbage")?.collect()
    }

    /// The sequencer's short bound, up to which commits may overwrite rows in the stores. It is meant for benchmarks, and is not a stable API.
    #[doc(hidden)]
    pub fn short_bound(&self) -> Result<WritePointer, Error> {
        Ok(self.backend.coordinator.short_bound()?)
    }

    /// Compares each store of a database with the database's identity and with the feed. The call changes
    /// nothing. A store that is down, or that belongs to another database, is listed in the report and is no error.
    ///
    /// # Errors
    /// [`Error::NoDatabase`]. The call also fails if no store names the database, if the sequencer does not answer, or
    /// if the sequencer does not have the database.
    pub fn feed_report(&self) -> Result<FeedReport, Error> {
        if let Some(report) = report::of(&self.backend.store, &self.backend.coordinator)? {
            return Ok(report);
        }
        // A wiped store explains the missing report better than `NoDatabase` does.
        self.backend.store.are_new()?;
        Err(Error::NoDatabase { action: "verify the feed" })
    }

    /// Collects garbage in one pass, which the database otherwise does by itself, a row at a time. The pass applies the
    /// feed to the stores, and removes the old versions, tombstones and expired values that no reader needs. It also folds
    /// the [adds](Tx::add) that all readers see into one version. Transactions and views continue meanwhile.
    ///
    /// The pass is reported to the sequencer under the database's own entry in its list of stores, and also under `name`.
    ///
    /// # Errors
    /// If the store fails, or the sequencer does not answer or its list of stores is full. Completed removals stay;
    /// call it again.
    pub fn clean(&self, name: &StoreName) -> Result<Cleaned, Error> {
        self.clean_with(name, &[])
    }

    /// As [`Db::clean`], and fails if one of these tables is stored with another
    /// [time to live](Table::with_time_to_live).
    ///
    /// # Errors
    /// As for [`Db::clean`].
    pub fn clean_with(&self, name: &StoreName, expiring: &[Table]) -> Result<Cleaned, Error> {
        let Some(driver) = self.backend.find_completing()? else { return Ok(Cleaned::default()) };
        driver.clean(Some(name), expiring, &mut |_| ControlFlow::Continue(()))
    }

    /// Collects garbage as [`Db::clean`] does, but reports to the sequencer only under the name that the database chose
    /// at its creation, and under no second name.
    /// `progress` is called after each page of rows, and can stop the pass. A stopped pass
    /// reports nothing to the sequencer.
    ///
    /// # Errors
    /// As for [`Db::clean`].
    pub fn clean_pass(&self, progress: &mut dyn FnMut(&Cleaned) -> ControlFlow<()>) -> Result<Cleaned, Error> {
        let Some(driver) = self.backend.find_completing()? else { return Ok(Cleaned::default()) };
        let tables = self.tables()?;
        driver.clean(None, &tables, progress)
    }

    /// Repeats [`Db::clean_pass`] on a thread, until the last clone of this database is dropped. That drop waits until
    /// the thread has ended, so the directory of an embedded database is unlocked afterwards.
    ///
    /// The first pass starts at once. A pause is nine times as long as the pass before it, but at least 10 s and at
    /// most 10 min. A pass that fails is logged as a warning, and repeated after 1 s to 1 min. Calling this method
    /// again does nothing, except in a forked child, which inherits no thread.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn clean_in_background(&self) -> std::io::Result<()> {
        // The thread's copy of the database must not share `self.cleaner`. The thread stops when the last reference to
        // that cleaner is dropped, which would then never happen.
        let db = Db { cleaner: Arc::default(), ..self.clone() };
        self.cleaner.start(move |progress| db.clean_pass(progress))
    }

    /// Fails if a store belongs to another database or sequencer, was wiped, or is an older copy, or if the sequencer
    /// is an older copy. Otherwise returns the database's identity. In empty stores the call creates the database. Every transaction makes
    /// this check too, but a program can call this method at its start to fail early.
    ///
    /// # Errors
    /// [`Error::Mismatch`], or if a store or the sequencer does not answer.
    pub fn verify(&self) -> Result<Identity, Error> {
        self.backend.find_or_create()?.verify()
    }

    /// Fails if a store or the sequencer is the wrong one or an older copy, as [`Db::verify`] does, but writes nothing.
    /// Returns `None` if the stores are empty.
    ///
    /// # Errors
    /// As for [`Db::verify`].
    pub fn examine(&self) -> Result<Option<Identity>, Error> {
        self.backend.find()?.map(|driver| driver.verify()).transpose()
    }

    /// Reads the identity record of each store, and returns it with the name under which the store was passed to this
    /// `Db`. The call checks nothing and changes nothing.
    ///
    /// # Errors
    /// If a store does not answer, or its record cannot be read.
    pub fn identities(&self) -> Result<Vec<(StoreName, Option<StoreIdentity>)>, Error> {
        // Stores may have been added to a database or removed from it since its creation. Only the sequencer has
        // the current map of partitions to stores.
        let current_map = |feed| match self.backend.coordinator.feed(FeedRequest::List(Some(feed))) {
            Ok(FeedReply::Feeds(mut feeds)) => feeds.pop().map(|info| info.map),
            _ => None,
        };
        let record = |shard: &NamedStore| match shard.manifest()? {
            Some(bytes) => {
                let (manifest, own_name) = Manifest::decode(&shard.name, &bytes)?;
                let encoded_map = current_map(manifest.feed()).unwrap_or_default();
                let mut names = Map::of(&manifest, &encoded_map)?.stores;
                names.insert(own_name.clone());
                let place = names.range(..own_name).count();
                let shards = names.into_iter().collect();
                Ok(Some(StoreIdentity::new(Identity { shards, ..manifest.identity }, place)))
            }
            None => Ok::<_, Error>(None),
        };
        self.backend.store.all().iter().map(|shard| Ok((shard.name.clone(), record(shard)?))).collect()
    }

    /// Lists the tables of the database, each with its stored table kind: ordinary values, counters, or values with a
    /// time to live. A table is missing if it was restored or migrated without a kind, and has not been written since.
    ///
    /// # Errors
    /// If the first store does not answer, or as for [`Db::snapshot`].
    pub fn tables(&self) -> Result<Vec<Table>, Error> {
        self.refuse_nested_read()?;
        let view = self.view(Purpose::Settings)?;
        let Some(driver) = view.driver() else { return Ok(Vec::new()) };
        let mut tables = Vec::from_iter(driver.tables(view.snapshot())?.iter().map(Table::without_generation));
        tables.retain(|table| !is_internal_table(table.name()));
        tables.sort_by(Table::compare_names);
        Ok(tables)
    }

    pub(crate) fn backend(&self) -> &Backend {
        &self.backend
    }

    pub(crate) fn stores(&self) -> &StoreSet {
        &self.backend.store
    }

    /// Returns the ID of the database's feed. If the stores are empty, it fails with an error that names
    /// `action`.
    pub(crate) fn feed(&self, action: &'static str) -> Result<FeedId, Error> {
        Ok(self.backend.existing(action)?.feed())
    }
}
