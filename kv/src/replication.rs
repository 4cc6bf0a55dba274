//! Takes the commits from the sequencer to the stores, and merges both for reads. Not a stable API.
//!
//! A transaction does not write to the stores. It sends its writes with its commit, and the sequencer logs them as one
//! *entry* of the database's *feed*, numbered by its commit number (`csn`). So a commit takes one sync, and the stores
//! only ever hold committed versions. The rows are spread over a fixed number of *partitions*, and a *map* assigns each
//! partition to a store. Each partition has a *header* with its *position*: the last entry that it holds.
//!
//! An entry then goes through these stages:
//!
//! 1. Each process follows the feed, and keeps the recent entries in memory, in its *mirror* (`feed/`).
//! 2. A read merges the versions in a partition with the newer versions in the mirror (`reads/`).
//! 3. Any process *applies* the entry to the partitions, in commit order, in atomic writes called *steps* (`applier/`).
//!    That waits for about a second, until no reader needs the values that the
//!    entry replaces. The step then *overwrites* them. Otherwise the step adds versions. An embedded store
//!    gets the sums of counters in place of their adds (`garbage/prompt_fold.rs`).
//! 4. Once a store has the entry durably, a process *releases* the entry for that store (`applier/`). When all stores
//!    have released the entry, it leaves the sequencer's memory, the *tail*. It may stay in the *history* on disk.
//! 5. When no snapshot needs the versions that the entry has hidden, they are removed (`garbage/`).
//!
//! A restore of the sequencer from a backup undoes the last entries, and begins a new *timeline* that uses their commit
//! numbers again. So a position in the feed is a timeline and a commit number.
//!
//! [`Replicator`] holds one process's state, and its methods hand each call to one of the parts below.
//! All this code is `async` and reaches the outside only through [`Io`], so that
//! `Db` and the simulator run the same code.
//!
//! | part | open it to change |
//! |---|---|
//! | `applier/` | how entries are written to stores and released; refused partitions; stores that have lost data |
//! | `expiry/` | the commits that delete expired values, and the index by which they find these values |
//! | `feed/` | the bytes of an entry; the mirror, and the requests that fill it |
//! | `garbage/` | the removal of old, deleted and expired versions; folding counters; making room in a full store |
//! | `moves/` | adding and removing stores: the map, each process's copy of it, and the move of a partition |
//! | `reads/` | the merged view of stores and mirror; the cache of rows; reads from a store that is far behind |
//! | `setup/` | creating, opening and verifying; the manifest |
//! | `draft.rs` | how a move, a rebuild or a restore takes partitions over and writes to them |
//! | `validation.rs` | how a transaction is validated against the commits that the sequencer has forgotten |
//! | `generations.rs` | how a table is emptied or dropped, and which generation of its rows a snapshot sees |
//! | `intact.rs` | which partitions of a store stay in service while others are lost |
//! | `io.rs` | the trait for all that this code does outside its memory, clocks and randomness included |
//! | `kind_conflicts.rs` | how commits and folds conflict with a change of a table's kind |
//! | `maintenance.rs` | when to apply, release and collect: periods, idle and hanging stores, help by committers |
//! | `owners.rs` | which consumer owns a table, and the refusal of other writers |
//! | `prepared.rs` | the change set, the ranges and the entry that a transaction's commit carries |
//! | `tally.rs` | the adds of the earlier transactions of a round, which a bound counts and its basis names |
//! | `transaction.rs` | how a driver other than `Db`, such as the simulator, collects the writes of a transaction |
//! | `injected_bugs.rs` | deliberate bugs, with which the simulator and `seriatim check` test their own checks |
//!
//! **Concurrency.** Any number of tasks and processes may run any call, stall at any `await`, or be dropped there. Each
//! part of the state in [`Replicator`] has its own mutex, which is never held across an `await` or together with another.
//! Only the catalog's lock is taken under the mirror's. The atomics are hints, and relaxed, except for `is_folding`, and for the count of changes to the map that `moves/routes.rs` explains.
//!
//! **Durability.** A crash or a failover takes a partition back to its state after an earlier step. Entries are
//! released only up to positions that the store's primary has synced. The sequencer's history covers what a replica
//! lacks or a sync has not kept. If the feed does not rely on a history for that, entries are released only up to
//! positions that all replicas have.

pub(crate) mod applier;
pub(crate) mod draft;
pub(crate) mod expiry;
pub(crate) mod feed;
pub(crate) mod garbage;
pub(crate) mod generations;
mod injected_bugs;
mod intact;
pub(crate) mod io;
pub(crate) mod kind_conflicts;
pub(crate) mod maintenance;
pub(crate) mod moves;
pub(crate) mod owners;
pub(crate) mod prepared;
pub(crate) mod reads;
pub(crate) mod setup;
mod tally;
mod transaction;
mod validation;

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use seriatim_core::feed::{FeedInfo, FeedPosition, FeedWrites, HolderKind, PIECE_BYTES_MAX};
use seriatim_core::{CommitNumber, Snapshot, StoreName, WritePointer};

use self::applier::folded::FoldRounds;
use self::applier::repair::Repairs;
use self::applier::standing::Examiner;
use self::applier::{Applied, Applier, PartitionCopy};
pub use self::expiry::reaper::Reaper;
pub use self::feed::entry::{Change, Pieces, add_row, changes, encode, kind_write, row};
use self::feed::entry::{Decoded, Parsed};
use self::feed::mirror::{ENTRIES_PER_BATCH, Mirror};
use self::garbage::collector::Collector;
pub use self::generations::clearing::Clearing;
pub(crate) use self::injected_bugs::Hooks;
pub use self::injected_bugs::{INJECTED_BUG, LoggedBug};
pub use self::io::Io;
pub(crate) use self::io::history_info;
use self::maintenance::{Cause, Maintenance, Turn};
pub use self::moves::CheckedChange;
pub use self::moves::map::Map;
pub use self::moves::mover::MOVE_HOLDER;
use self::moves::routes::Routes;
pub use self::prepared::Prepared;
pub use self::reads::gather::{Gathered, Wanted};
pub use self::reads::merged::Merged;
use self::reads::overflow::Summaries;
use self::reads::totals::Totals;
pub use self::setup::manifest::{Manifest, PARTITIONS_DEFAULT, PARTITIONS_MAX};
pub use self::setup::{Report, StoreReport, create, verify};
pub use self::tally::{Objection, Tally};
pub use self::transaction::{Asked, Judgement, Passed, Transaction};
use crate::error::Error;
use crate::lock;
use crate::replication::garbage::cleaned::Cleaned;
pub use crate::rows::range::Entries;
pub use crate::rows::{Buffer, BufferedWrites, Had, NO_WRITES, Reader, Source, ready};
use crate::sequencer::TransportError;
use crate::store::partitions::{Header, Partition};

/// How often a call starts over because the feed or a partition has changed while the call was running. After that the
/// call fails with the error of [`unsteady`].
pub(crate) const ATTEMPTS_MAX: usize = 16;
/// A process fetches even its own commit from the sequencer if the entry is larger than this. Decoding such an entry
/// takes so long that another thread would fetch it meanwhile, and the entry would then be in memory four times.
const NOTED_BYTES_MAX: usize = 8 << 20;

/// The limits and periods with which one process works on a database.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The most memory for the process's mirror of recent entries of the feed, not counting the newest entry. Default
    /// 128 MiB, of which half holds more than a second of 100 000 small transactions a second.
    pub mirror_bytes: usize,
    /// The most memory for the cache of rows that were read from the stores. Default 64 MiB.
    pub cache_bytes: usize,
    /// One atomic write to a partition takes no further rows once it has this many bytes. Default 256 KiB.
    pub step_bytes: usize,
    /// One atomic write to a partition takes no further rows once it has this many rows. Default 1024. A write with
    /// overwrites finishes its last entry, and so may have up to twice as many rows or bytes.
    pub step_rows: usize,
    /// The most bytes of entries that one request fetches from the sequencer. Default 1 MiB.
    pub page_bytes: usize,
    /// The size of the pieces in which [`Replicator::stage`] sends a large entry to the sequencer. Default 1 MiB.
    pub piece_bytes: usize,
    /// Once the process has committed more than this many bytes without applying them to the stores, a committing
    /// thread applies them itself, unless commits are pausing for a slow embedded store. At 16 times as many bytes
    /// without a sync of the stores, the thread also syncs them, and lets the sequencer drop the entries. Default 2 MiB.
    pub backlog_bytes: u64,
    /// How long the process keeps an entry in memory after the stores have it. A read that is under way may have got
    /// its answer from the store before that, and still needs the entry. Default 100 ms.
    pub trim_after: Duration,
    /// The longest time that an entry waits until it can be applied as overwrites. While the sequencer's short bound is
    /// further behind, the stores get all entries at once, as versions. Default 2 s.
    pub hold_back_max: Duration,
    /// How often the adds that wait for an embedded store are folded, so that the store need not take them. Default 200 ms.
    pub fold_every: Duration,
    /// Fewer adds than this in one such period are stored, which costs little. Default 50.
    pub fold_adds_min: usize,
    /// A read of at least this many uncached counters scans an embedded store once for their adds, and not once for each. Default 8.
    pub scan_counters_min: usize,
    /// If the process has not followed the feed for this long, it skips the entries that it has missed, and starts its
    /// mirror again at the end of the feed. Default 5 s.
    pub idle_after: Duration,
    /// How often a background thread syncs each store and tells the sequencer which entries it may drop. Default 1 s.
    pub release_every: Duration,
    /// How often a background thread removes old versions from each store. Default 2 s.
    pub collect_every: Duration,
    /// While nothing is committed, the pause between two checks that a store has not lost data grows up to this limit.
    /// The first search for rows without a garbage record waits as long, and later searches 12 times as long. Default
    /// 30 min.
    pub idle_pause_max: Duration,
    /// How long a store that is asked to sync waits for its replicas to catch up. Default 3 s.
    pub confirm_wait: Duration,
    /// A deliberate bug to switch on, so that the simulator can show that its checks find it. Default `None`.
    pub bug: Option<LoggedBug>,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            mirror_bytes: 128 << 20,
            cache_bytes: 64 << 20,
            step_bytes: 256 << 10,
            step_rows: 1024,
            page_bytes: 1 << 20,
            piece_bytes: PIECE_BYTES_MAX,
            backlog_bytes: 2 << 20,
            trim_after: Duration::from_millis(100),
            hold_back_max: Duration::from_secs(2),
            fold_every: Duration::from_millis(200),
            fold_adds_min: 50,
            scan_counters_min: 8,
            idle_after: Duration::from_secs(5),
            release_every: Duration::from_secs(1),
            collect_every: Duration::from_secs(2),
            idle_pause_max: Duration::from_secs(30 * 60),
            confirm_wait: Duration::from_secs(3),
            bug: None,
        }
    }
}

/// A commit of this process, with its entry.
pub(crate) struct OwnCommit<'a> {
    /// The run of the sequencer that has issued the transaction's snapshot.
    pub boot: u64,
    pub tx: WritePointer,
    pub csn: CommitNumber,
    pub bytes: &'a [u8],
}

/// One process's state of a database. All of it can be rebuilt from the sequencer and the stores, so a crash of
/// the process loses no data.
pub struct Replicator {
    pub(crate) manifest: Manifest,
    pub(crate) settings: Settings,
    /// Which store has which partition, as far as this process knows.
    routes: Routes,
    /// The recent entries of the feed, which the stores may still lack, and the cache of rows.
    pub(crate) mirror: Mutex<Mirror>,
    /// Sums of counters that earlier reads have computed, so that later reads need not add up everything again.
    totals: Mutex<Totals>,
    /// Which rows each page of the feed may contain. Only reads from a store that refuses new entries need this.
    summaries: Mutex<Summaries>,
    /// For each store, when next to write new entries to it, sync it, and remove its old versions.
    pub(crate) maintenance: Maintenance,
    /// How far each store should be, and which stores have lost data and are catching up.
    repairs: Repairs,
    /// The progress of garbage collection that is remembered from one call to the next.
    collector: Collector,
    /// The prompt folds that spare the stores their adds.
    fold_rounds: Mutex<FoldRounds>,
    /// Whether a task is in a round of prompt folds. It is acquired and released like a lock.
    is_folding: AtomicBool,
    /// The partition that answered the last read of reserved rows, such as the settings of tables. Every partition has
    /// a copy of these rows, and the next read tries this partition first.
    answering: AtomicUsize,
}

impl Replicator {
    /// Creates the state for a database whose partitions are still in the stores that the manifest names. It asks
    /// neither the sequencer nor the stores; [`Replicator::open`] does, and fails if a store holds another database or the
    /// sequencer does not know this one.
    pub fn new(manifest: Manifest, settings: Settings) -> Replicator {
        let routes = Routes::new(manifest.stores().to_vec(), Arc::new(Map::first(&manifest)), |_| unreachable!());
        Replicator::routed(manifest, settings, routes)
    }

    /// Creates a fresh state of the same database for a forked child process. It takes none of the locks in `self`,
    /// because a thread of the parent may have held them at the fork.
    pub fn for_child(&self, io: &impl Io, settings: Settings) -> Replicator {
        let (listed, map) = self.routes.first.clone();
        Replicator::routed(self.manifest.clone(), settings, Routes::new(listed, map, |store| io.unlisted(store)))
    }

    fn routed(manifest: Manifest, settings: Settings, routes: Routes) -> Replicator {
        let mirror = Mutex::new(Mirror::new(manifest.places.len(), &settings));
        Replicator {
            manifest,
            settings,
            routes,
            mirror,
            totals: Mutex::default(),
            summaries: Mutex::default(),
            maintenance: Maintenance::new(),
            repairs: Repairs::default(),
            collector: Collector::default(),
            fold_rounds: Mutex::default(),
            is_folding: AtomicBool::new(false),
            answering: AtomicUsize::new(0),
        }
    }

    /// The description of the database that is saved in each of its stores: its identity, its feed and its partitions.
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// The limits and periods with which this state was created.
    pub fn settings(&self) -> Settings {
        self.settings
    }

    /// Empties the cache of rows, and sets the most memory that the cache may take from now on.
    pub fn set_cache_bytes(&self, bytes: usize) {
        self.mirror().cache.resize(bytes);
    }

    /// Sets the most memory that the mirror may take from now on.
    pub fn set_mirror_bytes(&self, bytes: usize) {
        self.mirror().set_bytes_max(bytes);
    }

    /// Makes the mirror count as idle for longer than [`Settings::idle_after`].
    pub fn set_mirror_idle(&self) {
        self.mirror().followed_at = None;
    }

    /// Prepares the commit of an entry that may be too large for one request. Sends all pieces of `bytes` but the last
    /// to the sequencer in advance, and returns the last piece, which the commit itself has to carry.
    pub async fn stage<'a>(&self, io: &impl Io, tx: WritePointer, bytes: &'a [u8]) -> Result<FeedWrites<'a>, Error> {
        let mut rest = FeedWrites { feed: self.manifest.feed(), staged: 0, bytes };
        while let Some((stage, left)) = rest.next_piece(tx, self.settings.piece_bytes)? {
            io.feed(stage).await?;
            rest = left;
        }
        Ok(rest)
    }

    /// Notes that this process has committed the entry `bytes`, so that it need not fetch the entry from the sequencer
    /// again. `snapshot` is the snapshot at which the transaction `tx` has read.
    pub fn note_commit(&self, snapshot: &Snapshot, tx: WritePointer, csn: CommitNumber, bytes: &[u8]) {
        self.note_commits(&[OwnCommit { boot: snapshot.id.boot, tx, csn, bytes }]);
    }

    /// Does the same for the commits of a batch, which should be in the order of their numbers.
    pub(crate) fn note_commits(&self, commits: &[OwnCommit<'_>]) {
        self.maintenance.add_backlog(commits.iter().map(|commit| commit.bytes.len()));
        let count_max = commits.len().min(ENTRIES_PER_BATCH);
        let (mut parsed, mut entries) = (Vec::with_capacity(count_max), Vec::with_capacity(count_max));
        for some in commits.chunk_by(|one, next| one.boot == next.boot).flat_map(|all| all.chunks(ENTRIES_PER_BATCH)) {
            let small = some.iter().filter(|commit| commit.bytes.len() <= NOTED_BYTES_MAX);
            parsed.clear();
            parsed.extend(small.filter_map(|it| Parsed::new(&self.manifest, it.csn, it.tx, it.bytes).ok()));
            entries.extend(Decoded::in_one_block(&parsed));
            let mut mirror = self.mirror();
            mirror.prefetch(&entries);
            entries.drain(..).for_each(|entry| mirror.note(some[0].boot, entry));
        }
    }

    pub(crate) fn mirror(&self) -> MutexGuard<'_, Mirror> {
        lock(&self.mirror)
    }

    pub(crate) fn hooks(&self) -> Hooks {
        Hooks(self.settings.bug)
    }
}

/// Writing entries to the stores (applying), letting the sequencer drop them (releasing), and removing old versions
/// (collecting). Each of these is tried for every store even if one store fails. The call returns the first error, and
/// [`Io::note_failure`] receives the errors of all stores.
impl Replicator {
    /// Writes all entries that were committed before this call to the stores.
    pub async fn apply(&self, io: &impl Io) -> Result<(), Error> {
        Turn::new(self, io, Cause::Request).apply().await?;
        Ok(())
    }

    /// Syncs each store, and tells the sequencer that it may drop the entries which the store now has durably.
    pub async fn release(&self, io: &impl Io) -> Result<(), Error> {
        Turn::new(self, io, Cause::Request).release().await
    }

    /// Whether the sequencer has been told that every store has the entries up to `goal` durably.
    pub(crate) async fn have_stores_released(&self, io: &impl Io, goal: CommitNumber) -> Result<bool, Error> {
        let (info, _) = self.learn_map(io).await?;
        // A restore of the sequencer may have taken the feed back below the goal.
        let goal = goal.min(info.last);
        let mut stores = info.holders.iter().filter(|holder| matches!(holder.kind, HolderKind::Store { .. }));
        Ok(stores.all(|store| store.released >= goal))
    }

    /// Removes a limited number of old versions from each store, guided by the garbage records that list what was
    /// written. In the result, `rows` counts the versions in these records, and `outdated` the removed adds to
    /// counters.
    pub async fn collect(&self, io: &impl Io) -> Result<Cleaned, Error> {
        Turn::new(self, io, Cause::Request).collect().await
    }

    /// Lets a thread that has just committed help with maintenance. The call does nothing unless this process has
    /// committed more than [`Settings::backlog_bytes`] without writing them to the stores, or far more without letting
    /// the sequencer drop them. It leaves a store that hangs to the background threads, if the process has any.
    pub async fn relieve(&self, io: &impl Io) -> Result<(), Error> {
        Turn::new(self, io, Cause::Backlog).reduce_backlog().await
    }

    /// Writes new entries to the stores and lets the sequencer drop them without delay, because the sequencer has no
    /// room for further entries or the process is ending. A store that has just taken long to fail is left out, so that
    /// the attempts of a transaction wait for it only once.
    pub async fn shorten_tail(&self, io: &impl Io) -> Result<(), Error> {
        Turn::new(self, io, Cause::Urgency).apply_and_release().await
    }

    /// One turn of a background thread: writes new entries to the stores, syncs the stores so that the sequencer can
    /// drop these entries, and removes old versions, each where it is due. Returns whether the feed had new entries or
    /// some are held back. A sync can take seconds, during which a second thread that calls this function goes on
    /// writing entries.
    pub async fn maintain(&self, io: &impl Io) -> Result<bool, Error> {
        Turn::new(self, io, Cause::Clock).do_all().await
    }

    /// The part of [`Replicator::maintain`] that only applies entries, and so waits for no sync. Returns whether the feed
    /// had new entries or some are held back.
    pub async fn keep_applied(&self, io: &impl Io) -> Result<bool, Error> {
        Turn::new(self, io, Cause::Clock).apply().await
    }

    /// The bytes that this process has committed since it last applied entries to the stores. Until it first applies,
    /// this includes the entries that the sequencer was still keeping for the stores when it opened the database.
    pub fn backlog(&self) -> u64 {
        self.maintenance.unapplied_bytes()
    }

    /// Called when this process opens the database. Notes up to which entry each store is durable according to the
    /// sequencer, and counts the later entries, which earlier processes have left, as this process's backlog.
    pub(crate) fn inherit(&self, info: &FeedInfo) {
        self.repairs.note_releases(self, info);
        self.maintenance.inherit_backlog(info, &self.settings);
    }
}

/// Cleaning on request.
impl Replicator {
    /// Reads all rows, removes every version that no snapshot needs, and tells the sequencer how far the database is
    /// clean. `progress` is called after each page of rows, and can stop the sweep. The first failure ends the sweep.
    pub async fn sweep(
        &self,
        io: &impl Io,
        progress: &mut dyn FnMut(&Cleaned) -> ControlFlow<()>,
    ) -> Result<Cleaned, Error> {
        garbage::sweep::run(self, io, progress).await
    }
}

/// Finding the store of a partition. A store is identified by the number under which [`Io`] knows it.
impl Replicator {
    /// The number of the store that has a partition. Partitions can move, so the next call may return another store.
    #[inline]
    pub fn store_of(&self, partition: Partition) -> usize {
        self.routes.store_of(partition)
    }

    /// The partitions of a store, in ascending order. A store that is joining or leaving the database may have none.
    pub fn partitions_in(&self, store: usize) -> Vec<Partition> {
        self.routes.partitions_in(store)
    }

    /// The numbers of the stores that belong to the database, in the order of their names.
    pub fn members(&self) -> Vec<usize> {
        self.routes.members()
    }

    /// Asks the sequencer for the state of the feed and for the map of partitions to stores, and returns both. From now
    /// on this process finds partitions by that map.
    pub async fn learn_map(&self, io: &impl Io) -> Result<(FeedInfo, Arc<Map>), Error> {
        self.routes.learn_map(io, &self.manifest).await
    }

    /// The name that the store with this number has, or would have, in the map of partitions.
    pub(crate) fn name_of(&self, store: usize) -> StoreName {
        self.routes.name_of(store)
    }

    /// The number under which `io` knows the store with this name.
    pub(crate) fn number_of(&self, io: &impl Io, store: &StoreName) -> usize {
        self.routes.number_of(io, store)
    }

    /// How often this process has changed its map of partitions. Read the count before looking up a store, and pass it
    /// to [`Replicator::reroute`] if the call to that store fails.
    #[inline]
    pub(crate) fn routing(&self) -> u64 {
        self.routes.changes()
    }

    /// Handles the failure of a call to a store. Returns `Ok` if the call may have used an outdated map of partitions,
    /// so that the caller should try again, and otherwise an error. `routing` comes from [`Replicator::routing`].
    pub(crate) async fn reroute(&self, io: &impl Io, routing: u64, error: Error) -> Result<(), Error> {
        self.routes.reroute(io, &self.manifest, routing, error).await
    }
}

/// The calls that `reads/` and `setup/` make to `applier/`.
impl Replicator {
    /// Writes the feed's entries up to the position `end` to all partitions of a store that lack them. See
    /// [`Applier::apply_store`].
    pub(crate) async fn apply_store(
        &self,
        io: &impl Io,
        store: usize,
        end: FeedPosition,
        last_seen: Option<CommitNumber>,
    ) -> Result<Applied, Error> {
        Applier::new(self, io).apply_store(store, end, last_seen).await
    }

    /// Returns a partition's header after checking that the feed can continue from its position. Fails with
    /// `Error::Mismatch` if the partition is missing, too far behind, or holds commits that the sequencer lacks.
    /// After a restore of the sequencer this removes the versions of the undone commits, and adds their number to
    /// `undone`.
    pub(crate) async fn examine(&self, io: &impl Io, partition: Partition, undone: &mut u64) -> Result<Header, Error> {
        Applier::new(self, io).examine(partition, undone).await
    }

    /// Checks that the sequencer can still send all entries that a store's copy of a partition lacks, and fails if not.
    /// Returns the header that the copy has, and then the header with which it would continue. See
    /// [`Examiner::check_with_history`].
    pub(crate) async fn standing_with_history(
        &self,
        io: &impl Io,
        store: usize,
        partition: Partition,
        checked_from: &mut Option<CommitNumber>,
    ) -> Result<(Header, Header), Error> {
        let examiner = Examiner::new(self, io, PartitionCopy { store, partition });
        let standing = examiner.check_with_history(checked_from).await?;
        Ok((standing.stored, standing.current))
    }

    /// The position up to which the sequencer, when last asked, had been told that a store has the feed durably. A
    /// store that is behind it has lost data. See [`Repairs::released_by`].
    pub(crate) fn released_by(&self, store: usize) -> Option<FeedPosition> {
        self.repairs.released_by(store)
    }

    /// Asks the sequencer up to which entry each store has the feed durably, for [`Replicator::released_by`]. Does nothing
    /// if that was asked recently for this store, and ignores a failure.
    pub(crate) async fn refresh_releases(&self, io: &impl Io, store: usize) {
        self.repairs.refresh_releases(self, io, store).await;
    }
}

/// The error of a call that has started over [`ATTEMPTS_MAX`] times because the feed or a partition kept changing.
pub(crate) fn unsteady() -> Error {
    Error::Transport(TransportError::new("the feed and the stores did not reach a common position: try again", true))
}
