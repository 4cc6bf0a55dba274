//! The entry point of the crate: a [`Db`] joins stores and a sequencer, and runs transactions over both.
//!
//! Programs should not have to care whether their database is logged or direct, nor write their own retries. This
//! folder hides both. Each public method of [`Db`] asks the shared [`Backend`] for the [`Mode`], which is the kind of
//! database that the stores hold. The mode passes the call on to `logged/` or to `direct/`.
//!
//! [`Db::run_with`] is the life of a transaction. It begins an attempt, calls the program's closure with a [`Tx`], and
//! commits through the mode. If the attempt fails with a retryable error, the next attempt follows after a pause, or
//! waits in the sequencer's queue for the contended key.
//!
//! Change this folder to add a method or a way of opening to [`Db`], and for the retry loop, the recognition of the
//! kind of database, and the schedule of the background cleaner. The methods of a transaction are in `tx/`. What a
//! commit or a cleaning pass does to the stores is in `logged/` and `direct/`. Further methods of [`Db`] are in
//! `logged/follower.rs` for following the feed, and in `admin/` for adding and removing stores and for opening from a
//! stores file.
//!
//! | file | job |
//! |---|---|
//! | `backend.rs` | the state that clones share; recognises the kind of database, and passes calls on accordingly |
//! | `cleaned.rs` | the result of a cleaning pass, and the extra name under which a pass can report |
//! | `cleaner.rs` | the thread of [`Db::clean_in_background`], and its pauses between passes |
//! | `halves.rs` | opening the store and the log of an embedded database, and checking that they match |
//! | `manage.rs` | creating, emptying and dropping tables |
//! | `nested.rs` | refuses a call inside the closure of a transaction |

pub(crate) mod backend;
pub(crate) mod cleaned;
pub mod cleaner;
#[cfg(all(feature = "fjall", feature = "embedded"))]
pub(crate) mod halves;
mod manage;
mod nested;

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

use crate::db::backend::{Backend, Mode};
use crate::db::cleaned::Cleaned;
use crate::db::cleaner::Cleaner;
use crate::direct::recorded::{Replayed, replay};
use crate::error::Error;
use crate::identity::guard::Guarded;
use crate::identity::guard::despite_new_run;
use crate::identity::shards::Shards;
use crate::identity::{Identity, StoreIdentity};
use crate::logged::blocking::holds::HeldSnapshot;
use crate::logged::blocking::report::{self, FeedReport};
use crate::logged::{Manifest, Map, PARTITIONS_DEFAULT, TokenName};
use crate::read::Lifetime;
use crate::read::internal::is_internal_table;
use crate::read::row::Table;
use crate::sequencer::Coordinator;
use crate::store::AnyStore;
#[cfg(all(feature = "fjall", feature = "embedded"))]
use crate::store::BoxError;
#[cfg(all(feature = "fjall", feature = "embedded"))]
use crate::store::fjall::beside_log::Sizes;
use crate::store::partitions::{Layout, LocalFiles};
use crate::tx::Tx;
use crate::tx::attempt::{Beginning, Origin};
use crate::tx::contest::{Contest, Loss};
use crate::tx::finish::End;
use crate::tx::hot_keys::CallSite;
use crate::tx::options::RunOptions;
use crate::tx::view::View;

/// A database: tables in one or more stores, with transactions that a sequencer orders. Clones share the stores and the
/// sequencer.
///
/// A database is either [logged](Db::init_logged) or direct. A `Db` finds out the kind from its stores when it is first
/// used.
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
    /// nothing, or is an atomic batch that is still pending.
    pub csn: Option<CommitNumber>,
    /// The number of attempts that were made, including the successful attempt.
    pub attempts: u32,
    /// True if the reply to the commit was lost and the outcome was resolved afterwards.
    pub settled: bool,
    /// True for an [atomic batch](RunOptions::recorded) that a store failed to write, or for which the sequencer did
    /// not answer that it has committed. The batch commits and becomes visible once [`Db::replay`] has applied it.
    pub pending: bool,
}

/// What a view is to read.
#[derive(Clone, Copy)]
enum Purpose {
    /// The rows of tables, which a logged database overwrites unless a transaction needs them.
    Rows,
    /// At most the kinds of the tables, which are never overwritten.
    Settings,
}

impl Db {
    /// Creates a database over one store and a sequencer.
    ///
    /// The first write records the sequencer's identity in the store, and enters the store in the sequencer's list of
    /// stores. From then on, using the store with another sequencer fails with [`Error::Mismatch`], and so does using
    /// an older copy of the store or of the sequencer. [`Db::verify`] makes this check at once.
    pub fn new<C: Coordinator>(store: impl Into<AnyStore>, coordinator: C) -> Db {
        Db::over(coordinator, |sequencer| Shards::one(store.into(), sequencer))
    }

    /// Creates a database that is sharded over several named stores. A row's store follows from its key and from the
    /// list of names. So each store records the list, and using a different list fails with [`Error::Mismatch`]. To mix
    /// kinds of stores, convert each store to an [`AnyStore`].
    ///
    /// The list for a logged database may also have stores that are yet to be [added](Db::add_store), or were removed.
    ///
    /// # Panics
    /// If there is no store, or two have the same name.
    pub fn sharded<S: Into<AnyStore>, C: Coordinator>(
        shards: impl IntoIterator<Item = (StoreName, S)>,
        coordinator: C,
    ) -> Db {
        let shards = shards.into_iter().map(|(name, store)| (name, store.into()));
        Db::over(coordinator, |sequencer| Shards::new(shards.collect(), sequencer))
    }

    fn over(coordinator: impl Coordinator, shards: impl FnOnce(Arc<dyn Coordinator>) -> Shards) -> Db {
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

    /// Opens an embedded database: a fjall store in `store` and a durable sequencer in `log`, below `directory`.
    /// Missing directories are created with mode 0700. Existing data is read and verified whole, and then recovered.
    ///
    /// A commit is durable before it is acknowledged. The last clone to be dropped stops the store and the sequencer
    /// cleanly. If a crash has interrupted [`Db::init_logged`], opening completes that call.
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
    /// With `outlasts_losses`, a logged database also opens if its store has lost
    /// partitions or is gone, as [`outlast_losses`](crate::logged::rebuild::outlast_losses) describes. Not a stable API.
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
        crate::admin::moved_stores::refuse_copy(directory).map_err(failed)?;
        let (machine, usual) = (Machine::with_directory(Some(directory)), Sizes::default());
        let sizes = Sizes {
            cache_bytes: cache_bytes.unwrap_or_else(|| machine.fit(Part::Cache, usual.cache_bytes)),
            memtable_bytes: machine.fit(Part::Memtable, usual.memtable_bytes),
            machine_bytes: machine.memory_bytes,
        };
        let halves = halves::open_database(directory, options, sizes, outlasts_losses).map_err(failed)?;
        crate::admin::backup::remove_restore_journal(directory).map_err(|error| failed(error.into()))?;
        let (store, sequencer, is_store_lost) = (halves.store, halves.sequencer, halves.is_store_lost);
        sequencer.abort_own_survivors().map_err(|error| failed(error.into()))?;
        sequencer.fit_tails(machine).map_err(|error| failed(error.into()))?;
        let db = Db::over(sequencer, |sequencer| {
            let mut shards = Shards::one(store.into(), sequencer);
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
            db.shards().losses.outlast();
        }
        match db.check_snapshot() {
            Ok(()) => {}
            Err(error) if !options.read_only_history && db.backend.complete_creation(&error) => {}
            Err(error) => return Err(failed(error.into())),
        }
        // An empty store must not pass for a new database if the log cannot tell the number of partitions.
        if is_store_lost && !db.backend.known_mode().is_logged() {
            let wiped = crate::Mismatch::Wiped { store: db.shards().all()[0].name.clone() };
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
        let usual = crate::logged::Settings::default();
        self.backend.set_cache_bytes(machine.fit(Part::Cache, usual.cache_bytes as u64) as usize);
        self.backend.set_mirror_bytes(machine.fit(Part::Mirror, usual.mirror_bytes as u64) as usize);
    }

    /// The files of the embedded store, if this process has such a store open. Not a stable API.
    #[doc(hidden)]
    pub fn local_files(&self) -> Option<&dyn LocalFiles> {
        self.shards().all().iter().find_map(|store| store.local_files())
    }

    /// The database's sequencer, if that runs in this process. It is meant for the table server, and is not a stable
    /// API.
    #[cfg(feature = "embedded")]
    #[doc(hidden)]
    pub fn embedded_sequencer(&self) -> Option<seriatim_engine::Embedded> {
        self.shards().sequencer().built_in().and_then(|built_in| built_in.embedded()).cloned()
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
        match self.shards().sequencer().built_in().and_then(|built_in| built_in.embedded()) {
            Some(sequencer) => sequencer.set_feed_settings(settings).map_err(|error| refused(error.into())),
            None => Err(refused("a server has the feed's settings as flags: pass them to `seriatim serve`".into())),
        }
    }

    /// Makes empty stores a logged database, with 16 partitions and at least one partition for each store. If the
    /// stores already are a logged database, the call only completes a creation that was interrupted, and fails if a
    /// store does not match the sequencer. So a program may call it at every start, and many programs may call it at
    /// once.
    ///
    /// A commit then carries its writes to the sequencer, and takes one sync. The stores get them afterwards, from
    /// threads that the first commit starts. A store that loses its newest writes is repaired, old versions go by
    /// themselves, and consumers can [follow](Db::follow) the commits. The sequencer's log, saved states and backups
    /// then hold the keys and values, so protect them as you do the stores.
    ///
    /// # Errors
    /// [`Mismatch::Direct`](crate::Mismatch::Direct) if a store has been written before,
    /// [`Mismatch::ListedTwice`](crate::Mismatch::ListedTwice) and [`Error::CannotBeLogged`]. After these errors
    /// nothing has changed. The call can also fail as [`Db::verify`] does, and should then be repeated.
    pub fn init_logged(&self) -> Result<Identity, Error> {
        self.backend.init_logged(Layout::Two, PARTITIONS_DEFAULT)
    }

    /// Makes empty stores a logged database as [`Db::init_logged`] does, with the given number of partitions. An
    /// existing database keeps its number of partitions.
    ///
    /// # Errors
    /// As for [`Db::init_logged`], and [`Error::Partitions`].
    pub fn init_logged_with(&self, partitions: u16) -> Result<Identity, Error> {
        self.backend.init_logged(Layout::Two, partitions.into())
    }

    /// Makes empty stores a logged database as [`Db::init_logged_with`] does, but in the stores' first layout, which is
    /// slower. Use it while programs of release `d59a2388` have to share the database, and call
    /// [`Db::upgrade_stores`] once they are gone. An existing database keeps its layout.
    ///
    /// # Errors
    /// As for [`Db::init_logged_with`].
    pub fn init_logged_in_first_layout(&self, partitions: u16) -> Result<Identity, Error> {
        self.backend.init_logged(Layout::One, partitions.into())
    }

    /// Whether the database is logged. Empty stores are not.
    ///
    /// # Errors
    /// As for [`Db::snapshot`].
    pub fn is_logged(&self) -> Result<bool, Error> {
        self.check_snapshot()?;
        Ok(self.backend.known_mode().is_logged())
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

    /// Sets the size of the cache in which a logged database keeps rows that it has read, for this `Db` and its clones.
    /// The default is 64 MiB, or less on a small machine, and 0 turns the cache off. The call empties the cache.
    ///
    /// The feed keeps cached rows up to date, so a read returns the same result with and without the cache. Scans,
    /// counters and tables with a time to live are not cached, and neither is a direct database.
    pub fn set_cache_bytes(&self, bytes: usize) {
        self.backend.set_cache_bytes(bytes);
    }

    /// Sets the most memory in which this process keeps a logged database's recent commits. It is meant for tests, and
    /// is not a stable API.
    #[doc(hidden)]
    pub fn set_mirror_bytes(&self, bytes: usize) -> Result<(), Error> {
        self.backend.logged("limit the mirror")?;
        self.backend.set_mirror_bytes(bytes);
        Ok(())
    }

    /// Makes this process skip the commits that it has missed, as it does after some idle seconds. It is meant for tests,
    /// and is not a stable API.
    #[doc(hidden)]
    pub fn set_mirror_idle(&self) -> Result<(), Error> {
        self.backend.logged("make the mirror idle")?.set_mirror_idle();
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
            let result = backend.mode().and_then(|mode| {
                self.refuse_nested(mode)?;
                // A deferred transaction promises that no write reaches a store before its commit is decided.
                let deferred = options.recorded || mode.is_logged();
                let begin = BeginOptions { timeout_ms: options.timeout_ms, deferred, ..BeginOptions::default() };
                let beginning = Beginning {
                    backend,
                    mode,
                    options: begin,
                    timeout_ms: begin.timeout_ms,
                    label: self.label.as_deref(),
                };
                let attempt = beginning.attempt(&mut contest)?;
                let mut tx = Tx::new(&backend.store, mode, Origin::Borrowed(&attempt), options.isolation);
                let value = match nesting::inside(self.nesting_id(mode), || closure(&mut tx)) {
                    Ok(value) => value,
                    Err(error) => return Err(attempt.fail(error, &mut contest)),
                };
                let touched = committed.insert(tx.into_touched());
                if let Some(name) = &self.token_name {
                    touched.token_name = Some(TokenName::new(name, touched.tables.first()));
                }
                let (open, snapshot) = attempt.into_open(&mut contest)?;
                contest.check_guess(touched);
                let tx = open.tx();
                let End { csn, settled, pending } = mode.commit(open, &snapshot, touched, &options)?;
                Ok(Done { value, tx, csn, attempts: 1, settled, pending })
            });
            let error = match result {
                Ok(done) => return Ok(Done { attempts: contest.attempts.failures().saturating_add(1), ..done }),
                Err(error) if !error.is_retryable() && !backend.has_become_logged(&error) => return Err(error),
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
        self.refuse_nested(self.backend.mode()?)?;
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
        let mode = self.backend.mode()?;
        let taken = Instant::now();
        let held = match (mode, purpose) {
            (Mode::Logged(driver), Purpose::Rows) => driver.held_snapshot()?,
            _ => HeldSnapshot::without_hold(&*self.backend.coordinator)?,
        };
        let lifetime = Lifetime { taken, age_max: self.backend.coordinator.snapshot_age_max(), holder: None };
        match mode.admit(&held.snapshot, taken) {
            Ok(()) => {
                let is_direct = !mode.is_logged();
                Ok(View::new(Arc::clone(&self.backend), held, lifetime, is_direct))
            }
            // Another client has just made the stores a logged database, so the view must be taken in that mode.
            Err(error) if !mode.is_logged() && self.backend.has_become_logged(&error) => self.view(purpose),
            Err(error) => Err(error),
        }
    }

    /// Writes everything committed so far to the stores of a logged database, and tells the sequencer, once those
    /// commits are durable in the stores, that it need not keep them for the stores any longer. A program need not call
    /// this method, because background threads do the same work.
    ///
    /// # Errors
    /// [`Error::NotLogged`], or the first failure of a store. If a store fails, the other stores have still caught up.
    /// A store's replica that lacks commits is a failure only if the sequencer keeps no history of the feed on disk, or
    /// is set to keep each commit until all replicas have it (`strict_replicas`).
    pub fn catch_up(&self) -> Result<(), Error> {
        let driver = self.backend.logged("apply the feed")?;
        self.check_snapshot()?;
        driver.catch_up()
    }

    /// Logs a warning for each store that is set up so that it may lose writes which it has reported as durable. This
    /// is not a stable API.
    #[doc(hidden)]
    pub fn warn_of_risks(&self) {
        for store in self.shards().all() {
            if let Some(risk) = store.unguarded().partitions().and_then(|partitions| partitions.risk()) {
                tracing::warn!("store {} may lose writes: {risk}", seriatim_core::text::quote(store.name.as_str()));
            }
        }
    }

    /// Runs one round of the garbage collection that a logged database otherwise does in the background. It is meant
    /// for benchmarks, and is not a stable API.
    #[doc(hidden)]
    pub fn collect_due(&self) -> Result<Cleaned, Error> {
        self.backend.logged("collect garbage")?.collect()
    }

    /// The sequencer's short bound, up to which commits may overwrite rows in the stores. `None` if the sequencer has
    /// no such bound. It is meant for benchmarks, and is not a stable API.
    #[doc(hidden)]
    pub fn short_bound(&self) -> Result<Option<WritePointer>, Error> {
        let Some(built_in) = self.backend.coordinator.built_in() else { return Ok(None) };
        built_in.short_bound().map_err(Error::Transport)
    }

    /// Compares each store of a logged database with the database's identity and with the feed. The call changes
    /// nothing. A store that is down, or that belongs to another database, is listed in the report and is no error.
    ///
    /// # Errors
    /// [`Error::NotLogged`]. The call also fails if no store names the database, if the sequencer does not answer, or
    /// if the sequencer does not have the database.
    pub fn feed_report(&self) -> Result<FeedReport, Error> {
        if let Some(report) = report::of(&self.backend.store, &self.backend.coordinator)? {
            return Ok(report);
        }
        // A store that is down or wiped explains the missing report better than `NotLogged` does.
        self.backend.store.examine()?;
        Err(Error::NotLogged { action: "verify the feed" })
    }

    /// Collects garbage in one pass: versions of invalid transactions (ended without a commit or a clean rollback) that
    /// can no longer write, and old versions and tombstones that no reader needs. It also folds the [adds](Tx::add)
    /// that all readers see into one version. The pass reads every version once, while transactions and views continue.
    /// The sequencer forgets an invalid transaction only when every database has reported that it has removed the
    /// transaction's versions.
    ///
    /// A logged database collects its garbage by itself, a row at a time. There a pass also applies the feed to the
    /// stores, and at once removes everything that is due.
    ///
    /// The sequencer keeps a list of the stores whose reports it waits for. A database enters itself there, and the
    /// pass reports under that entry. The pass also enters `name` and reports under that name, as earlier releases of
    /// Seriatim did. The report tells the sequencer that the versions are gone for good, so
    /// [`Store::flush`](crate::Store::flush) must make the removals durable.
    ///
    /// # Errors
    /// If the store fails, or the sequencer does not answer or its list of stores is full. Completed removals stay;
    /// call it again.
    pub fn clean(&self, name: &StoreName) -> Result<Cleaned, Error> {
        self.clean_with(name, &[])
    }

    /// As [`Db::clean`], and also removes values whose [time to live](Table::with_time_to_live) has expired in these
    /// tables.
    ///
    /// # Errors
    /// As for [`Db::clean`].
    pub fn clean_with(&self, name: &StoreName, expiring: &[Table]) -> Result<Cleaned, Error> {
        self.backend.mode()?.clean(Some(name), expiring, &mut |_| ControlFlow::Continue(()))
    }

    /// Collects garbage as [`Db::clean`] does, but reports to the sequencer only under the name that the database chose
    /// at its creation, and under no second name. The pass also removes expired values, by the time to live that is
    /// stored with each table. `progress` is called after each page of rows, and can stop the pass. A stopped pass
    /// reports nothing to the sequencer.
    ///
    /// # Errors
    /// As for [`Db::clean`].
    pub fn clean_pass(&self, progress: &mut dyn FnMut(&Cleaned) -> ControlFlow<()>) -> Result<Cleaned, Error> {
        let tables = self.tables()?;
        self.backend.mode()?.clean(None, &tables, progress)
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

    /// Applies pending [atomic batches](RunOptions::recorded) of any client to these stores, as many batches as the
    /// sequencer hands out at a time. Call it periodically; several clients may do so at once. A store that times out
    /// is skipped for a while, so that it does not delay the other stores. A logged database has pending batches only
    /// from programs that still treated it as direct after its conversion.
    ///
    /// # Errors
    /// If the sequencer does not answer, or a store does not [belong](Error::Mismatch) to it. A store's failure is no
    /// error: the batch is offered again later. A batch whose keys are no rows of tables is quarantined: the sequencer
    /// keeps it, but no longer offers it.
    pub fn replay(&self) -> Result<Replayed, Error> {
        match self.backend.mode()? {
            Mode::Direct(shards) => {
                replay(shards, &*self.backend.coordinator, &self.backend.backoff, WritePointer::MAX)
            }
            Mode::Logged(driver) => driver.replay(self.shards()),
        }
    }

    /// Fails if a store belongs to another database or sequencer, was wiped, or is an older copy, or if the sequencer
    /// is an older copy. Otherwise returns the database's identity. Empty stores become a direct database. Stores that
    /// an earlier release of Seriatim wrote, which have no identity record yet, are given one. Every transaction makes
    /// this check too, but a program can call this method at its start to fail early.
    ///
    /// # Errors
    /// [`Error::Mismatch`], or if a store or the sequencer does not answer.
    pub fn verify(&self) -> Result<Identity, Error> {
        self.backend.mode()?.verify()
    }

    /// Fails if a store or the sequencer is the wrong one or an older copy, as [`Db::verify`] does, but writes nothing.
    /// Returns `None` if the stores have no identity yet.
    ///
    /// # Errors
    /// As for [`Db::verify`].
    pub fn examine(&self) -> Result<Option<Identity>, Error> {
        self.backend.mode()?.examine()
    }

    /// Reads the identity record of each store, and returns it with the name under which the store was passed to this
    /// `Db`. The call checks nothing and changes nothing.
    ///
    /// # Errors
    /// If a store does not answer, or its record cannot be read.
    pub fn identities(&self) -> Result<Vec<(StoreName, Option<StoreIdentity>)>, Error> {
        // Stores may have been added to a logged database or removed from it since its creation. Only the sequencer has
        // the current map of partitions to stores.
        let current_map = |feed| match self.backend.coordinator.feed(FeedRequest::List(Some(feed))) {
            Ok(FeedReply::Feeds(mut feeds)) => feeds.pop().map(|info| info.map),
            _ => None,
        };
        let record = |shard: &Guarded| match shard.manifest()? {
            Some(bytes) => {
                let (manifest, own_name) = Manifest::decode(&shard.name, &bytes)?;
                let encoded_map = current_map(manifest.feed()).unwrap_or_default();
                let mut names = Map::of(&manifest, &encoded_map)?.stores;
                names.insert(own_name.clone());
                let place = names.range(..own_name).count();
                let shards = names.into_iter().collect();
                Ok(Some(StoreIdentity::new(Identity { shards, ..manifest.identity }, place)))
            }
            None => match shard.record() {
                Err(error) if matches!(error.mismatch(), Some(crate::Mismatch::Wiped { .. })) => Ok(None),
                record => record,
            },
        };
        self.backend.store.all().iter().map(|shard| Ok((shard.name.clone(), record(shard)?))).collect()
    }

    /// Rewrites the stores' identity records to name this `Db`'s sequencer and stores, so that programs accept the
    /// stores with whatever rows they have. The call overrides every [`Mismatch`](crate::Mismatch) without repairing
    /// its cause: keys may be absent afterwards, and writes that never committed may be visible.
    ///
    /// # Errors
    /// If a store or the sequencer fails; repeat the call then. The call reads all rows, and waits up to 150 s for the
    /// sequencer's transaction IDs, which follow its clock, to pass the newest stored version. If that would take
    /// longer, it fails with [`Error::VersionsAhead`]. It fails with [`Error::NotDirect`] if a store is logged.
    pub fn attach(&self) -> Result<Identity, Error> {
        self.direct("attach the stores")?.attach().cloned()
    }

    /// Marks the stores as incomplete, so that every client refuses them until [`Db::attach`].
    ///
    /// # Errors
    /// If a store fails; repeat the call then. [`Error::NotDirect`] if a store is logged.
    pub fn detach(&self) -> Result<(), Error> {
        self.direct("detach the stores")?.detach(None)
    }

    /// Lists the tables of the database, each with its stored table kind: ordinary values, counters, or values with a
    /// time to live. A table is missing if it was written only by earlier releases of Seriatim, which stored no table
    /// kinds.
    ///
    /// # Errors
    /// If the first store does not answer, or as for [`Db::snapshot`].
    pub fn tables(&self) -> Result<Vec<Table>, Error> {
        self.refuse_nested(self.backend.mode()?)?;
        let view = self.view(Purpose::Settings)?;
        let stored = self.backend.known_mode().tables(view.snapshot())?;
        let mut tables = Vec::from_iter(stored.iter().map(Table::without_generation));
        tables.sort_by(Table::compare_names);
        if self.backend.known_mode().is_logged() {
            tables.retain(|table| !is_internal_table(table.name()));
        }
        Ok(tables)
    }

    pub(crate) fn backend(&self) -> &Backend {
        &self.backend
    }

    pub(crate) fn shards(&self) -> &Shards {
        &self.backend.store
    }

    /// Returns the ID of the database's feed. If the database is not logged, it fails with an error that names
    /// `action`.
    pub(crate) fn feed(&self, action: &'static str) -> Result<FeedId, Error> {
        Ok(self.backend.logged(action)?.feed())
    }

    /// Returns the stores for an `action` that would damage a logged database, and fails if any store is part of a
    /// logged database. It does not check that the stores belong together.
    pub(crate) fn direct(&self, action: &'static str) -> Result<&Shards, Error> {
        for shard in self.shards().all() {
            if shard.manifest()?.is_some() {
                return Err(Error::NotDirect { action });
            }
        }
        Ok(self.shards())
    }
}
