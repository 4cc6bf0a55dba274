//! A database: a store and a sequencer, and transactions over both.

pub(crate) mod backend;
pub(crate) mod cleaned;
pub mod cleaner;
pub(crate) mod fork;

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
use seriatim_core::retry::{Attempts, Next};
use seriatim_core::{BeginOptions, ChangeId, CommitError, CommitNumber, StoreName, WritePointer};

use crate::db::backend::{Backend, Mode};
use crate::db::cleaned::Cleaned;
use crate::db::cleaner::Cleaner;
use crate::direct::recorded::{Replayed, replay};
use crate::error::Error;
#[cfg(all(feature = "fjall", feature = "embedded"))]
use crate::error::boxed::BoxError;
use crate::identity::guard::Guarded;
use crate::identity::shards::Shards;
use crate::identity::{Identity, StoreIdentity};
use crate::logged::blocking::report::{self, FeedReport};
use crate::logged::{Manifest, Map, PARTITIONS_DEFAULT};
use crate::read::Lifetime;
use crate::read::row::Table;
use crate::sequencer::Coordinator;
use crate::store::AnyStore;
use crate::tx::Tx;
use crate::tx::attempt::Beginning;
use crate::tx::finish::{End, changes_of};
use crate::tx::hot_keys::CallSite;
use crate::tx::options::RunOptions;
use crate::tx::view::View;

/// Tables in a store, with transactions that a sequencer orders. Clones share both.
///
/// A database is [logged](Db::init_logged) or direct. A `Db` finds that out from its stores at first use.
#[derive(Clone)]
pub struct Db {
    backend: Arc<Backend>,
    label: Option<Arc<str>>,
    cleaner: Arc<Cleaner>,
}

/// The result of a successful transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Done<T> {
    /// The closure's return value.
    pub value: T,
    /// The transaction.
    pub tx: WritePointer,
    /// The commit number; `None` if the transaction wrote nothing or is pending.
    pub csn: Option<CommitNumber>,
    /// The number of attempts.
    pub attempts: u32,
    /// True if the reply to the commit was lost and the outcome was resolved afterwards.
    pub settled: bool,
    /// True for an [atomic batch](RunOptions::recorded) that a store failed to write, or whose completion the sequencer
    /// did not confirm. It commits and becomes visible once [`Db::replay`] has applied it.
    pub pending: bool,
}

impl Db {
    /// A database over a store and a sequencer.
    ///
    /// The first write records the sequencer in the store, and registers the store with it. From then on, a use with another
    /// sequencer, or with an older copy of either, fails with [`Error::Mismatch`]. [`Db::verify`] checks that at once.
    pub fn new<C: Coordinator>(store: impl Into<AnyStore>, coordinator: C) -> Db {
        Db::over(coordinator, |sequencer| Shards::one(store.into(), sequencer))
    }

    /// A database sharded over several stores. The names and the key determine a row's shard, so
    /// each store records them, and another list fails with [`Error::Mismatch`]. To mix kinds of stores, convert each to an [`AnyStore`].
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
        Db { backend: Arc::new(Backend::new(store, coordinator)), label: None, cleaner: Arc::default() }
    }

    /// Opens an embedded database: a fjall store in `store` and a durable sequencer in `log`, below `directory`.
    /// Missing directories are created with mode 0700. Existing data is read and verified whole, and then recovered.
    ///
    /// A commit is durable before it is acknowledged. The last clone to be dropped stops both cleanly.
    ///
    /// # Errors
    /// If the directory cannot be used: another process has it open, or synced data is damaged or missing. The source
    /// is then a [`fjall::OpenError`](crate::store::fjall::OpenError) or the log's error, and nothing was changed.
    #[cfg(all(feature = "fjall", feature = "embedded"))]
    pub fn open(directory: impl AsRef<Path>) -> Result<Db, Error> {
        Db::open_with(directory.as_ref(), &seriatim_engine::Options::default())
    }

    /// As [`Db::open`], and follows the clock even if it is more than 300 days ahead of the last time in the log. `open` takes such a
    /// clock for wrong, and dates commits from that last time on. Following it is permanent, and values expire accordingly.
    ///
    /// # Errors
    /// As [`Db::open`].
    #[cfg(all(feature = "fjall", feature = "embedded"))]
    pub fn open_accepting_clock(directory: impl AsRef<Path>) -> Result<Db, Error> {
        Db::open_with(directory.as_ref(), &seriatim_engine::Options { accept_clock: true, ..Default::default() })
    }

    /// As [`Db::open`], for benchmarks. Not a stable API.
    #[cfg(all(feature = "fjall", feature = "embedded"))]
    #[doc(hidden)]
    pub fn open_with(directory: &Path, options: &seriatim_engine::Options) -> Result<Db, Error> {
        let failed = |source: BoxError| Error::Open { directory: directory.to_path_buf(), source };
        let (store, sequencer) = crate::store::fjall::open_database(directory, options).map_err(failed)?;
        let db = Db::over(sequencer, |sequencer| {
            let mut shards = Shards::one(store.into(), sequencer);
            shards.owns_sequencer = true;
            shards
        });
        db.snapshot().map_err(|error| failed(error.into()))?;
        Ok(db)
    }

    /// A database in memory, with a sequencer in this process: for tests and first steps. Nothing survives it.
    ///
    /// # Errors
    /// If the sequencer cannot reserve 256 MiB for its conflict index. Only the used part takes physical memory.
    #[cfg(feature = "embedded")]
    pub fn in_memory() -> Result<Db, Error> {
        let sequencer = seriatim_engine::Embedded::in_memory(&seriatim_engine::Options::default())
            .map_err(|error| Error::Open { directory: PathBuf::new(), source: error.into() })?;
        Ok(Db::new(crate::store::memory::MemoryStore::new(), sequencer))
    }

    /// Sets the limits of the feed, for a database whose sequencer runs in this process. Those of the history are stored with it.
    ///
    /// # Errors
    /// [`Error::Transport`] if the sequencer is a server, which has flags for these settings, or if a size is out of range.
    #[cfg(feature = "embedded")]
    pub fn set_feed_settings(&self, settings: crate::FeedSettings) -> Result<(), Error> {
        let refused = |why: crate::BoxError| Error::Transport(crate::sequencer::TransportError::new(why, false));
        match self.shards().sequencer().registry_access().and_then(|registry| registry.0.embedded()) {
            Some(sequencer) => sequencer.set_feed_settings(settings).map_err(|error| refused(error.into())),
            None => Err(refused("a server has the feed's settings as flags: pass them to `seriatim serve`".into())),
        }
    }

    /// Makes empty stores a logged database, with 16 partitions and at least one for each store. If they are one already, it only
    /// checks them, and completes a creation that was cut off. So a program may call it at every start, and many may at once.
    ///
    /// A commit then carries its writes to the sequencer, and takes one sync. The stores get them afterwards, from threads that the
    /// first commit starts. A store that loses its newest writes is repaired, old versions go by themselves, and consumers can
    /// [follow](Db::follow) the commits. The sequencer's log, images and backups hold the keys and values.
    ///
    /// # Errors
    /// [`Mismatch::Direct`](crate::Mismatch::Direct) if a store has been written before,
    /// [`Mismatch::ListedTwice`](crate::Mismatch::ListedTwice) and [`Error::CannotBeLogged`]; these change nothing.
    /// Or as for [`Db::verify`]; call it again.
    pub fn init_logged(&self) -> Result<Identity, Error> {
        self.backend.init_logged(PARTITIONS_DEFAULT)
    }

    /// As [`Db::init_logged`], with another number of partitions. A database that exists keeps its number.
    ///
    /// # Errors
    /// As for [`Db::init_logged`], and [`Error::Partitions`].
    pub fn init_logged_with(&self, partitions: u16) -> Result<Identity, Error> {
        self.backend.init_logged(partitions.into())
    }

    /// Whether the database is logged. Empty stores are not.
    ///
    /// # Errors
    /// As for [`Db::snapshot`].
    pub fn is_logged(&self) -> Result<bool, Error> {
        self.snapshot().map(|_| self.backend.known_mode().is_logged())
    }

    /// A clone whose transactions have this label, instead of the client's. The label appears in transaction lists, and
    /// in the errors of transactions that lose a conflict to them. It is cut to 64 bytes.
    #[must_use]
    pub fn with_label(&self, label: impl Into<Arc<str>>) -> Db {
        Db { label: Some(label.into()), ..self.clone() }
    }

    /// Sets the memory in which a logged database keeps rows that it has read, for this `Db` and its clones. The default is 64 MiB,
    /// and 0 turns the cache off. The call empties it.
    ///
    /// The feed keeps cached rows up to date, so a read returns the same with and without them. Scans, counters and tables with a time
    /// to live are not cached, and neither is a direct database.
    pub fn set_cache_bytes(&self, bytes: usize) {
        self.backend.set_cache_bytes(bytes);
    }

    /// The table of this name; see [`Table::new`].
    pub fn table(&self, name: &str) -> Table {
        Table::new(name)
    }

    /// Runs a transaction: the closure reads at a snapshot and buffers writes, which are then committed together.
    ///
    /// After a conflict or a transient failure, the closure runs again on a new snapshot. So it should have no effects
    /// outside `tx`. If it fails or panics, the transaction is aborted and writes nothing.
    /// `Ok` means that the commit is durable and visible to every later snapshot.
    ///
    /// After a conflict over a key, the next attempt waits in that key's queue at the sequencer; other retries follow a short
    /// random pause. For the next second, every transaction of the same `run` call in the program joins the queue at once, if
    /// reading that key is the first thing that it does.
    ///
    /// # Errors
    /// The closure's error, or the reason why the commit failed. The transaction may have committed only if
    /// [`Error::outcome`] is [`Unknown`](crate::Outcome::Unknown). [`Error::abort`] shows how to pass an error of your
    /// own through.
    #[track_caller]
    pub fn run<T>(&self, closure: impl FnMut(&mut Tx<'_>) -> Result<T, Error>) -> Result<T, Error> {
        self.run_with(RunOptions::default(), closure).map(|done| done.value)
    }

    /// As [`Db::run`], with options and a detailed result.
    ///
    /// # Errors
    /// As for [`Db::run`].
    #[track_caller]
    pub fn run_with<T>(
        &self,
        options: RunOptions,
        mut closure: impl FnMut(&mut Tx<'_>) -> Result<T, Error>,
    ) -> Result<Done<T>, Error> {
        let (backend, site) = (&*self.backend, CallSite::Local(Location::caller()));
        let mut attempts = Attempts::new(None);
        loop {
            let (contender, mut changes) = (&mut attempts.contender, None);
            let result = backend.mode().and_then(|mode| {
                let (timeout_ms, deferred) = (options.timeout_ms, options.recorded || mode.is_logged());
                let begin = BeginOptions { timeout_ms, deferred, ..BeginOptions::default() };
                let attempt = Beginning { backend, mode, options: begin, label: self.label.as_deref(), site };
                let attempt = attempt.attempt(contender)?;
                let mut tx = Tx::new(&backend.store, mode, &attempt, options.isolation);
                let (value, touched) = match closure(&mut tx) {
                    Ok(value) => (value, tx.into_touched()),
                    Err(error) => return Err(attempt.fail(error)),
                };
                attempt.moved().inspect(|moved| contender.clone_from(moved));
                if contender.is_queued() {
                    changes = changes_of(&touched.writes, Default::default(), &touched.reads).ok();
                }
                let (open, snapshot) = attempt.into_open()?;
                let tx = open.tx();
                let End { csn, settled, pending } = mode.commit(open, &snapshot, touched, &options)?;
                Ok(Done { value, tx, csn, attempts: 1, settled, pending })
            });
            let error = match result {
                Ok(done) => return Ok(Done { attempts: attempts.failures().saturating_add(1), ..done }),
                Err(error) if !error.is_retryable() && !backend.has_become_logged(&error) => return Err(error),
                Err(error) => error,
            };
            let lost = contended_id(&error).filter(|_| backend.coordinator.has_queues());
            lost.inspect(|id| backend.hot_keys.lost(site, *id));
            let allowed = |failures| options.retry.limits().pause(failures, error.retry_after(), fastrand::u64(..));
            match attempts.failed(lost, &changes.unwrap_or_default(), Instant::now(), allowed) {
                Next::Queue => {}
                Next::Pause(pause) => thread::sleep(pause),
                Next::GiveUp => {
                    return Err(Error::RetriesExhausted { attempts: attempts.failures(), last: Box::new(error) });
                }
            }
        }
    }

    /// A read-only view of everything committed so far.
    ///
    /// # Errors
    /// If the sequencer does not answer, or does not [belong](Error::Mismatch) to the stores.
    pub fn snapshot(&self) -> Result<View, Error> {
        let (mode, taken) = (self.backend.mode()?, Instant::now());
        let snapshot = self.backend.coordinator.snapshot().map_err(Error::Transport)?;
        let lifetime = Lifetime { taken, age_max: self.backend.coordinator.snapshot_age_max(), holder: None };
        match mode.admit(&snapshot, taken) {
            Err(error) if !mode.is_logged() && self.backend.has_become_logged(&error) => self.snapshot(),
            admitted => admitted.map(|()| View::new(Arc::clone(&self.backend), snapshot, lifetime, !mode.is_logged())),
        }
    }

    /// Writes everything committed so far to the stores of a logged database, and releases it from the feed once it is durable
    /// there. A program need not call this: it happens in the background.
    ///
    /// # Errors
    /// [`Error::NotLogged`]; or the first failure of a store. The other stores have caught up then. A replica that lacks entries is
    /// a failure only if the feed has no history, or has the strict rule for replicas.
    pub fn catch_up(&self) -> Result<(), Error> {
        let driver = self.backend.logged("apply the feed")?;
        self.snapshot().and_then(|_| driver.catch_up())
    }

    /// Logs a warning for each store that may lose more than its confirmations show. Not a stable API.
    #[doc(hidden)]
    pub fn warn_of_risks(&self) {
        for store in self.shards().all() {
            if let Some(risk) = store.unguarded().partitions().and_then(|partitions| partitions.risk()) {
                tracing::warn!("store {} may lose writes: {risk}", seriatim_core::text::quote(store.name.as_str()));
            }
        }
    }

    /// One of the collections that a logged database makes in the background, for benchmarks. Not a stable API.
    #[doc(hidden)]
    pub fn collect_due(&self) -> Result<Cleaned, Error> {
        self.backend.logged("collect garbage")?.collect()
    }

    /// Compares each store of a logged database with its identity and with the feed. It changes nothing, and a store that is down
    /// or does not belong is a part of the report.
    ///
    /// # Errors
    /// [`Error::NotLogged`]; or if no store names the database, or the sequencer does not answer or does not have it.
    pub fn feed_report(&self) -> Result<FeedReport, Error> {
        let report = report::of(&self.backend.store, &self.backend.coordinator)?;
        report.map_or_else(|| self.backend.store.examine().and(Err(Error::NotLogged { action: "verify the feed" })), Ok)
    }

    /// Collects garbage in one pass: versions of invalid transactions that can no longer write, and old versions and
    /// tombstones that no reader needs. It also folds the [adds](Tx::add) that all readers see into one version. The pass
    /// reads every version once, while transactions and views continue. The sequencer forgets an invalid transaction only when every
    /// database has reported that it has cleaned it.
    ///
    /// A logged database does this by itself, a row at a time; a pass also applies its feed, and removes what is due at once.
    ///
    /// A database registers itself, and the pass reports for it. It also registers `name` and reports under that, as earlier
    /// releases did. The report relies on [`Store::flush`](crate::Store::flush).
    ///
    /// # Errors
    /// If the store fails, or the sequencer does not answer or has too many registered stores. Completed removals stay;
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

    /// As [`Db::clean`], without a further name. It also removes expired values, by the stored times to live. `progress` is called
    /// after each page of rows, and can stop the pass, which then reports nothing to the sequencer.
    ///
    /// # Errors
    /// As for [`Db::clean`].
    pub fn clean_pass(&self, progress: &mut dyn FnMut(&Cleaned) -> ControlFlow<()>) -> Result<Cleaned, Error> {
        let tables = self.tables()?;
        self.backend.mode()?.clean(None, &tables, progress)
    }

    /// Repeats [`Db::clean_pass`] on a thread, until the last clone of this database is dropped. That drop waits for the call
    /// that the thread is making, so a directory is unlocked afterwards.
    ///
    /// The first pass starts at once. A pause is nine times as long as the pass before it, from 10 s to 10 min. A pass that fails is
    /// logged as a warning, and repeated after 1 s to 1 min. A second call does nothing, except in a forked child, which inherits no
    /// thread.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn clean_in_background(&self) -> std::io::Result<()> {
        // With a cleaner of its own, so that it does not count as a clone.
        let db = Db { cleaner: Arc::default(), ..self.clone() };
        self.cleaner.start(move |progress| db.clean_pass(progress))
    }

    /// Applies pending [atomic batches](RunOptions::recorded) of any client to these stores, as many as one lease
    /// returns. Call it periodically; several clients may do so at once. A store that times out is skipped for a while,
    /// so that it does not delay the others. A logged database has only those of programs that took it for direct after its conversion.
    ///
    /// # Errors
    /// If the sequencer does not answer, or a store does not [belong](Error::Mismatch) to it. A store's failure is no error: the
    /// batch is offered again later. A batch whose keys are no rows of tables is quarantined.
    pub fn replay(&self) -> Result<Replayed, Error> {
        match self.backend.mode()? {
            Mode::Direct(shards) => {
                replay(shards, &*self.backend.coordinator, &self.backend.backoff, WritePointer::MAX)
            }
            Mode::Logged(driver) => driver.replay(self.shards()),
        }
    }

    /// Checks now that all stores and the sequencer belong together. Empty stores become a direct database, and those of an earlier
    /// release are adopted. Every transaction checks this too; a program can call it at its start to fail early.
    ///
    /// # Errors
    /// [`Error::Mismatch`], or if a store or the sequencer does not answer.
    pub fn verify(&self) -> Result<Identity, Error> {
        self.backend.mode()?.verify()
    }

    /// As [`Db::verify`], but writes nothing. `None` if the stores have no identity yet.
    ///
    /// # Errors
    /// As for [`Db::verify`].
    pub fn examine(&self) -> Result<Option<Identity>, Error> {
        self.backend.mode()?.examine()
    }

    /// The identity record of each store, by the name under which it is listed. Checks and changes nothing.
    ///
    /// # Errors
    /// If a store does not answer, or its record cannot be read.
    pub fn identities(&self) -> Result<Vec<(StoreName, Option<StoreIdentity>)>, Error> {
        // Only the sequencer knows the stores that a logged database has now.
        let members = |feed| match self.backend.coordinator.feed(FeedRequest::List(Some(feed))) {
            Ok(FeedReply::Feeds(mut feeds)) => feeds.pop().map(|info| info.map),
            _ => None,
        };
        let record = |shard: &Guarded| match shard.manifest()? {
            Some(bytes) => {
                let (manifest, own) = Manifest::decode(&shard.name, &bytes)?;
                let mut shards = Map::of(&manifest, &members(manifest.feed()).unwrap_or_default())?.stores;
                shards.insert(own.clone());
                let (place, shards) = (shards.range(..own).count(), shards.into_iter().collect());
                Ok(Some(StoreIdentity::new(Identity { shards, ..manifest.identity }, place)))
            }
            None => match shard.record() {
                Err(error) if matches!(error.mismatch(), Some(crate::Mismatch::Wiped { .. })) => Ok(None),
                record => record,
            },
        };
        self.backend.store.all().iter().map(|shard| Ok((shard.name.clone(), record(shard)?))).collect()
    }

    /// Binds the stores, as they are, to this sequencer and this list of shards. It overrides every [`Mismatch`](crate::Mismatch)
    /// and repairs none: keys may be absent afterwards, and writes that never committed may be visible.
    ///
    /// # Errors
    /// If a store or the sequencer fails; call it again. The call reads all rows, and waits up to 150 s for the sequencer's pointers
    /// to pass their versions; beyond that it fails with [`Error::VersionsAhead`]. [`Error::NotDirect`] if a store is logged.
    pub fn attach(&self) -> Result<Identity, Error> {
        self.direct("attach the stores")?.attach().cloned()
    }

    /// Marks the stores as incomplete, so that every client refuses them until [`Db::attach`].
    ///
    /// # Errors
    /// If a store fails; call it again. [`Error::NotDirect`] if one is logged.
    pub fn detach(&self) -> Result<(), Error> {
        self.direct("detach the stores")?.detach(None)
    }

    /// The tables that this release has written to, each with its stored kind.
    ///
    /// # Errors
    /// If the first store does not answer, or as for [`Db::snapshot`].
    pub fn tables(&self) -> Result<Vec<Table>, Error> {
        let view = self.snapshot()?;
        self.backend.known_mode().tables(view.snapshot())
    }

    /// Changes the stored kind of a table: its time to live, or whether it has adds. Clients that use it as before fail from then
    /// on. The call waits a second for them to notice, and up to 40 s for open transactions to end.
    /// A longer time to live brings back expired values that were not cleaned yet.
    ///
    /// # Errors
    /// [`Error::UnfoldedAdds`] and [`Error::TableInUse`], which leave the old kind; or as for [`Db::verify`].
    pub fn alter_table(&self, table: &Table) -> Result<(), Error> {
        self.verify()?;
        self.backend.store.alter_kind(self.backend.known_mode().kinds(), table)
    }

    pub(crate) fn backend(&self) -> &Backend {
        &self.backend
    }

    pub(crate) fn shards(&self) -> &Shards {
        &self.backend.store
    }

    /// The feed, for an action that needs a logged database.
    pub(crate) fn feed(&self, action: &'static str) -> Result<FeedId, Error> {
        Ok(self.backend.logged(action)?.feed())
    }

    /// The stores, for an action that would damage a logged database. They need not belong together.
    pub(crate) fn direct(&self, action: &'static str) -> Result<&Shards, Error> {
        for shard in self.shards().all() {
            if shard.manifest()?.is_some() {
                return Err(Error::NotDirect { action });
            }
        }
        Ok(self.shards())
    }
}

/// The change ID of the key that another transaction took first.
pub(crate) fn contended_id(error: &Error) -> Option<ChangeId> {
    match error {
        Error::Conflict { table, key, .. } => Table::new(table).change_id(key).ok(),
        Error::RangeConflict { table, prefix, .. } => Table::new(table).predicate_id(prefix).ok(),
        Error::Refused(CommitError::Held { change_id, .. }) => Some(ChangeId(*change_id)),
        _ => None,
    }
}
