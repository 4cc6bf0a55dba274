//! Connects a [`Db`](crate::Db) to a database, with blocking calls and real threads.
//!
//! In a database, a commit carries its writes to the sequencer, which keeps them in a *feed*. The writes reach
//! the stores afterwards. The *core* ([`Replicator`]) has all the rules for that, but does no I/O itself: it is `async`
//! over the trait [`Io`](replication::Io), so that the simulator can run the same code. This folder is what the core needs
//! in a real program.
//!
//! A `Db` calls the [`Driver`]. The driver calls the core with [`Blocking`], whose I/O calls block until they are done,
//! so every future is ready at its first poll. A read goes through [`Driver::view`]. A commit goes through
//! [`Driver::commit`], which sends the writes, adds them to the *mirror* (this process's copy of the recent feed), and
//! wakes the background threads that apply them to the stores.
//!
//! Changes to the sending of a commit, to threads and their pauses, to the sharing of round trips between threads, to
//! warnings and to forks belong here. The rules of applying are in `applier/`, those of reading and caching in
//! `reads/`, the mirror in `feed/`, and the calls to each kind of store in `store/`.
//!
//! | file | job |
//! |---|---|
//! | `driver.rs` | opening and closing, forks, and the check of the stores after a restart of the sequencer |
//! | `checked_runs.rs` | remembers the runs of the sequencer for which that check has passed |
//! | `io.rs` | the core's I/O, as calls to the coordinator and the stores |
//! | `commit.rs` | the commit, and the storing and checking of table kinds |
//! | `alter.rs` | changing the kind of a table |
//! | `expiry.rs` | which commits write reminders for the deletion of expired values |
//! | `memory.rs` | the calls with which a table server reads from memory, and gathers what it lacks |
//! | `threads.rs` | the background threads, and their pauses |
//! | `throttle.rs` | slowing commits down while old versions crowd a volume |
//! | `shared_reads.rs` | lets concurrent readers share round trips to a store |
//! | `own_commits.rs` | lets a reader wait briefly for this process's commits to reach the mirror |
//! | `holds.rs` | the holds that keep the values of views from being overwritten |
//! | `fork_witness.rs` | notices forked children, whose views still need their parent's holds |
//! | `bookmarks.rs` | what the sequencer remembers of the database, for the day that all stores are wiped |
//! | `failures.rs` | warnings about background work, and the check after a store has looked wrong |
//! | `unlisted.rs` | connects to stores that the program did not pass to its `Db`, such as new ones |
//! | `lending.rs` | finds a store by its name, for the calls of an operator's command to a table server |
//! | `listing.rs` | lists all tables, including those without a stored table kind |
//! | `probe.rs` | finds out which stores answer |
//! | `report.rs` | the report that compares the stores with the feed |
//! | `backend.rs` | the state that the clones of a `Db` share; finds the database in the stores, or creates it |
//! | `named_store.rs`, `store_set.rs` | one store with its name; all stores of a `Db`, and the checks before a creation |
//! | `losses.rs` | whether a process goes on while the database has lost partitions |
//! | `source.rs` | the source of a transaction's or a view's reads |
//! | `finish.rs` | the end of a transaction: its outcome, settling and aborting |
//! | `hot_keys.rs` | remembers the keys over which transactions have lately lost conflicts |
//!
//! **Forks.** The core and the threads belong to one process. A forked child may inherit their locks in the locked
//! state, so it never touches its parent's state. It appends a state of its own to a linked list of [`Process`] values
//! instead.

mod alter;
pub(crate) mod backend;
pub(crate) mod bookmarks;
pub(crate) mod checked_runs;
mod commit;
mod expiry;
mod failures;
pub(crate) mod finish;
mod fork_witness;
pub(crate) mod holds;
pub(crate) mod hot_keys;
pub(crate) mod io;
mod lending;
mod listing;
pub(crate) mod losses;
mod memory;
pub(crate) mod named_store;
mod own_commits;
pub(crate) mod probe;
pub(crate) mod report;
mod shared_reads;
pub(crate) mod source;
pub(crate) mod store_set;
mod threads;
mod throttle;
mod unlisted;

use std::collections::HashSet;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use seriatim_core::feed::{FeedId, FeedPosition, FeedRequest, Timeline};
use seriatim_core::{CommitNumber, Snapshot, StoreName};

use self::checked_runs::{CheckedRuns, check_same_run, despite_new_run};
pub use self::commit::Postponed;
pub(crate) use self::commit::{Setback, Stale, ToCommit};
use self::holds::Holds;
use self::io::Blocking;
use self::report::Glance;
use self::threads::BackgroundThreads;
use self::throttle::Throttle;
use crate::driver::store_set::StoreSet;
use crate::error::Error;
use crate::identity::Identity;
use crate::replication;
use crate::replication::expiry::reaper::Reaper;
use crate::replication::garbage::cleaned::{Cleaned, register_alias};
use crate::replication::{ATTEMPTS_MAX, Hooks, INJECTED_BUG, Manifest, Merged, Replicator, Settings, unsteady};
use crate::rows::kinds::Kinds;
use crate::rows::ready;
use crate::rows::row::Table;
use crate::sequencer::Coordinator;
use crate::sequencer::registry::briefly;
use crate::store::fork::process_id;

/// An open database, with blocking methods for a [`Db`](crate::Db) to call.
pub(crate) struct Driver {
    /// The state of the process that opened the database, which starts the list of the states of forked children.
    /// `None` only while the driver is being dropped.
    first: Option<Box<Process>>,
    /// The table kinds (whether a table has counters or a time to live) that were recently found to equal the kinds
    /// stored in the database, so that not every use of a table reads its kind.
    kinds: Kinds,
    /// Whether a search of the stores has found no table without a stored kind. Accesses are relaxed, because the flag
    /// guards no other memory, and is cleared together with `kinds`.
    has_all_kinds: AtomicBool,
    /// The current limit of the row cache, with which a forked child creates its own cache. Accesses are relaxed,
    /// because the value guards no other memory.
    cache_bytes: AtomicUsize,
    opened: Instant,
    /// The time of the newest snapshot, in whole seconds since `opened`. A checked table kind is trusted until this
    /// number changes, and is then read again. Accesses are relaxed, because the number only limits how often table
    /// kinds are read.
    second: AtomicU64,
    /// The feed's timeline when the stores were last compared with the feed. A restore of the sequencer starts a new
    /// timeline.
    timeline: AtomicU64,
    /// Whether all stores exist only in this process's memory, so that the data ends when the driver is dropped.
    is_temporary: bool,
    /// The longest row that the stores can hold which the program has passed to its `Db`.
    row_bytes_max: usize,
}

/// The state of the database that belongs to one operating system process. A forked child creates its own.
struct Process {
    pid: u32,
    core: Arc<Replicator>,
    io: Blocking,
    threads: BackgroundThreads,
    holds: Holds,
    throttle: Throttle,
    /// The runs that have passed [`Driver::admit`]. A forked child checks again, so that its own mirror learns the run.
    checked_runs: CheckedRuns,
    /// The state of a forked child. Only the child sets this field, in its own copy of the parent's memory.
    child: OnceLock<Box<Process>>,
}

impl Process {
    fn new(core: Replicator, io: Blocking) -> Box<Process> {
        Box::new(Process {
            pid: process_id(),
            core: Arc::new(core),
            throttle: Throttle::default(),
            io,
            threads: BackgroundThreads::default(),
            holds: Holds::default(),
            checked_runs: CheckedRuns::default(),
            child: OnceLock::new(),
        })
    }
}

impl Driver {
    /// Creates a database in these stores, or completes a creation that was interrupted.
    pub fn create(shards: &StoreSet, sequencer: &Arc<dyn Coordinator>, partitions: usize) -> Result<(), Error> {
        let proposal = Manifest::of(shards.new_identity(), partitions)?;
        let io = Blocking::of(shards, sequencer);
        let created = ready(replication::create(&io, &proposal)).map_err(|error| io.explain(error));
        // The proposal's ID is random, so stores that have it got their empty partitions from this call. That holds
        // even if the call has failed later, and another call completes the creation.
        let is_own = match &created {
            Ok(manifest) => *manifest == proposal,
            Err(Error::Transport(_)) => false,
            Err(_) => matches!(shards.all()[0].manifest(), Ok(Some(stored)) if stored == proposal.encode(0)),
        };
        if is_own && !shards.is_temporary() {
            for bookmark in [bookmarks::partitions(&proposal), bookmarks::began_empty(proposal.feed())] {
                if let Err(error) = sequencer.register_store(&bookmark).map_err(Error::from) {
                    tracing::warn!("cannot record the new database, so a rebuild will need a backup: {error}");
                }
            }
        }
        created.map(drop)
    }

    /// Lets the sequencer remember the number of partitions, which otherwise only the stores know.
    pub fn record_partitions(&self) -> Result<(), Error> {
        let bookmark = bookmarks::partitions(self.last().core.manifest());
        if !self.is_temporary && !bookmarks::is_set(self.sequencer(), &bookmark)? {
            self.sequencer().register_store(&bookmark)?;
        }
        Ok(())
    }

    /// Opens the database in these stores. Returns `None` if no store belongs to a database.
    pub fn open(
        shards: &StoreSet,
        sequencer: &Arc<dyn Coordinator>,
        settings: Settings,
    ) -> Result<Option<Driver>, Error> {
        let io = Blocking::of(shards, sequencer);
        let settings = Settings { bug: INJECTED_BUG.get().copied(), ..settings };
        let core = ready(Replicator::open(&io, &io.names(), io.sequencer_id(), settings))?;
        Ok(core.map(|core| Driver {
            first: Some(Process::new(core, io)),
            kinds: Kinds::default(),
            has_all_kinds: false.into(),
            cache_bytes: settings.cache_bytes.into(),
            opened: Instant::now(),
            second: AtomicU64::new(0),
            timeline: AtomicU64::new(0),
            is_temporary: shards.is_temporary(),
            row_bytes_max: shards.row_bytes_max(),
        }))
    }

    /// Drops a second driver of an open database. Unlike the last driver, it must not remove a temporary database.
    pub fn discard(mut self) {
        self.is_temporary = false;
    }

    #[inline]
    pub fn row_bytes_max(&self) -> usize {
        self.row_bytes_max
    }

    /// The newest state in the list of processes. Just after a fork this is still the parent's state, so callers may
    /// use only its manifest (the database's description) and its handle to the sequencer, which never change and are
    /// behind no lock.
    fn last(&self) -> &Process {
        let mut last = self.first.as_deref().expect("it is not dropped");
        while let Some(child) = last.child.get() {
            last = child;
        }
        last
    }

    /// The state of the calling process. The first call in a forked child creates that state.
    fn process(&self) -> &Process {
        let last = self.last();
        if last.pid == process_id() {
            return last;
        }
        last.child.get_or_init(|| {
            let settings = Settings { cache_bytes: self.cache_bytes.load(Ordering::Relaxed), ..last.core.settings() };
            let io = last.io.for_child();
            Process::new(last.core.for_child(&io, settings), io)
        })
    }

    pub fn set_cache_bytes(&self, bytes: usize) {
        self.cache_bytes.store(bytes, Ordering::Relaxed);
        self.process().core.set_cache_bytes(bytes);
    }

    pub fn set_mirror_bytes(&self, bytes: usize) {
        self.process().core.set_mirror_bytes(bytes);
    }

    pub fn set_mirror_idle(&self) {
        self.process().core.set_mirror_idle();
    }

    /// The database's identity, with its current list of stores. The list is fetched from the sequencer, because stores
    /// may have been added or removed since the database was created.
    pub fn identity(&self) -> Result<Identity, Error> {
        let Process { core, io, .. } = self.process();
        let (_, map) = ready(core.learn_map(io))?;
        let shards = map.stores.iter().cloned().collect();
        Ok(Identity { shards, ..core.manifest().identity.clone() })
    }

    /// The position of a commit that belongs to an admitted snapshot, or to a transaction with such a snapshot.
    pub fn position_of(&self, csn: CommitNumber) -> FeedPosition {
        FeedPosition { timeline: Timeline(self.timeline.load(Ordering::Acquire)), csn }
    }

    pub fn hooks(&self) -> Hooks {
        self.last().core.hooks()
    }

    pub fn partitions(&self) -> usize {
        self.last().core.manifest().places.len()
    }

    pub fn feed(&self) -> FeedId {
        self.last().core.manifest().feed()
    }

    pub fn sequencer(&self) -> &dyn Coordinator {
        &*self.last().io.sequencer
    }

    /// The source for reads at one snapshot. It merges the rows in the stores with the recent commits that the stores
    /// may still lack.
    pub fn view<'a>(&'a self, snapshot: &'a Snapshot) -> Merged<'a, Blocking> {
        let Process { core, io, .. } = self.process();
        core.view(io, snapshot)
    }

    /// Must be called with each new snapshot, which was taken at `now`. For the first snapshot after each restart or
    /// election of the sequencer, it compares the stores' positions with the feed. It fails with a mismatch if a
    /// partition is missing, is ahead of the feed, or lacks entries that the sequencer no longer has.
    ///
    /// The check must come before any commit. If the sequencer was replaced by an older copy, the stores are ahead of
    /// its feed. New commits would take the feed past the stores, and so hide the replacement.
    pub fn admit(&self, snapshot: &Snapshot, now: Instant) -> Result<(), Error> {
        let second = now.saturating_duration_since(self.opened).as_secs();
        if self.second.load(Ordering::Relaxed) < second {
            self.second.fetch_max(second, Ordering::Relaxed);
        }
        if self.has_admitted(snapshot) { Ok(()) } else { self.admit_run(snapshot) }
    }

    /// Takes a snapshot that has passed [`Driver::admit`]. `now` is a time before this call.
    pub fn admitted_snapshot(&self, now: Instant) -> Result<Arc<Snapshot>, Error> {
        despite_new_run(|| {
            let snapshot = self.sequencer().snapshot().map_err(Error::Transport)?;
            self.admit(&snapshot, now)?;
            Ok(snapshot)
        })
    }

    /// The slow path of [`Driver::admit`]. Fails with a transient error if the snapshot's run ends before the check.
    #[cold]
    fn admit_run(&self, snapshot: &Snapshot) -> Result<(), Error> {
        let Process { core, io, checked_runs, .. } = self.process();
        let boot = snapshot.id.boot;
        if checked_runs.is_previous(boot) {
            return Ok(());
        }
        let without_feed = Glance { timeline: Timeline(0), looks_sound: false };
        let Glance { timeline, looks_sound } = report::glance(io, core)?.unwrap_or(without_feed);
        // A store that is down is no error here. The next read from that store compares its position with the feed.
        if !looks_sound {
            self.check_mismatches()?;
        }
        // The mirror learns the run while the run lasts (`feed/follow.rs`). A failure is left to the reads.
        drop(ready(core.cover(io, snapshot)));
        let confirm = || check_same_run(self.sequencer().snapshot()?.id.boot, boot);
        checked_runs.record(boot, confirm, || self.note_timeline(timeline)).map_err(Error::Transport)
    }

    /// A new timeline means that the sequencer was restored, which may have undone the commit that stored a table kind.
    fn note_timeline(&self, Timeline(timeline): Timeline) {
        if self.timeline.load(Ordering::Acquire) != timeline {
            self.kinds.clear();
            self.has_all_kinds.store(false, Ordering::Relaxed);
            self.timeline.store(timeline, Ordering::Release);
        }
    }

    /// Returns the database's identity. Fails if a store with partitions is down, was wiped, holds another database, or
    /// has a partition from whose position the feed cannot continue.
    pub fn verify(&self) -> Result<Identity, Error> {
        self.check(|_| true)?;
        self.identity()
    }

    /// Fails if a store does not match the database, unless that is a loss which this process outlasts.
    #[cold]
    fn check_mismatches(&self) -> Result<(), Error> {
        let losses = &self.process().io.losses;
        match self.check(|problem| problem.mismatch().is_some() && !losses.excuse(problem)) {
            Err(loss) if losses.excuse(&loss) => Ok(()),
            checked => checked,
        }
    }

    /// Looks for stores that are down, hold the wrong data, or are ahead of the feed or too far behind it, and fails
    /// with the first problem for which `is_fatal` is true.
    #[cold]
    fn check(&self, is_fatal: impl Fn(&Error) -> bool) -> Result<(), Error> {
        let Process { core, io, .. } = self.process();
        match report::problems(io, core)?.into_iter().find(is_fatal) {
            Some(problem) => Err(problem),
            None => Ok(()),
        }
    }

    pub fn tables(&self, snapshot: &Snapshot) -> Result<Vec<Table>, Error> {
        let Process { core, io, .. } = self.process();
        ready(core.tables(io, snapshot))
    }

    /// Applies all committed writes to every store that answers. Then it *releases* them: it tells the sequencer which
    /// writes the stores have durably, so that the sequencer can drop them from memory.
    pub fn catch_up(&self) -> Result<(), Error> {
        let Process { core, io, .. } = self.process();
        self.apply_and_release()?;
        let goal = core.mirror().last();
        // A store that crashes or fails over just before its sync loses the applied writes, and reports no failure.
        for _ in 0..ATTEMPTS_MAX {
            if ready(core.have_stores_released(io, goal))? {
                return Ok(());
            }
            self.apply_and_release()?;
        }
        Err(unsteady())
    }

    /// One attempt at [`Driver::catch_up`].
    fn apply_and_release(&self) -> Result<(), Error> {
        let Process { core, io, .. } = self.process();
        let applied = ready(core.apply(io));
        if let Err(error) = &applied {
            io.note(error);
        }
        if matches!(applied, Err(Error::Transport(_))) {
            return applied;
        }
        // The sequencer answers, so it is told what the healthy stores have durably, even if one store has failed.
        let released = ready(core.release(io)).map_err(|error| io.explain(error));
        applied.and(released)
    }

    /// The message of the first I/O error that a store without a name has returned while this process applied writes,
    /// made them durable or collected garbage. It is never cleared.
    pub fn store_failure(&self) -> Option<&str> {
        self.process().io.failures.first_of_store.get().map(String::as_str)
    }

    /// Removes a bounded number of old versions that no snapshot needs any more.
    pub fn collect(&self) -> Result<Cleaned, Error> {
        let Process { core, io, .. } = self.process();
        ready(core.collect(io))
    }

    /// Makes one cleaning pass over all stores, and also
    /// reports the pass to the sequencer under `alias`, a second name for the database.
    ///
    /// Values expire by the time to live that is stored with their table. The tables in
    /// `expiring` therefore do not decide what expires. The call only compares them with the stored settings, and fails
    /// if they differ.
    pub fn clean(
        &self,
        alias: Option<&StoreName>,
        expiring: &[Table],
        progress: &mut dyn FnMut(&Cleaned) -> ControlFlow<()>,
    ) -> Result<Cleaned, Error> {
        let Process { core, io, .. } = self.process();
        let sequencer = self.sequencer();
        self.verify()?;
        let taken = Instant::now();
        let snapshot = self.admitted_snapshot(taken)?;
        // One list of all stored kinds spares a round trip for each table that matches.
        let stored: HashSet<_> = self.tables(&snapshot)?.into_iter().collect();
        for table in expiring.iter().filter(|table| !stored.contains(*table)) {
            let generation = self.generation(table.name(), &snapshot)?;
            self.check_kind(&table.in_generation(generation), &snapshot)?;
        }
        if let Some(alias) = alias {
            register_alias(sequencer, alias)?;
        }
        // The sweep must go on even if the sequencer takes no commits, because it makes room in a full store.
        if let Err(error) = ready(Reaper::catch_up(core, io)) {
            io.report(None, &error);
        }
        let cleaned = ready(core.sweep(io, progress))?;
        if let Some(alias) = alias {
            sequencer.store_cleaned(alias, cleaned.bounds.clean)?;
        }
        Ok(cleaned)
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        let mut next = self.first.take();
        let is_temporary = self.is_temporary && next.as_ref().is_some_and(|first| first.pid == process_id());
        while let Some(mut process) = next {
            next = process.child.take();
            if process.pid != process_id() || next.is_some() {
                // This state was inherited from a parent process. One of the parent's threads may have been changing it
                // during the fork, so it is leaked instead of dropped.
                std::mem::forget(process);
                continue;
            }
            process.threads.stop();
            process.io.sequencer.end_abandoned();
            if is_temporary {
                // The data ends with this process. Remove the database's feed and its entry in the registry of stores
                // too, or a sequencer server would keep them for good.
                let manifest = process.core.manifest();
                briefly(&*process.io.sequencer, |sequencer| {
                    drop(sequencer.feed(FeedRequest::Remove(manifest.feed())));
                    sequencer.try_remove(&manifest.identity.registration);
                });
            }
        }
    }
}
