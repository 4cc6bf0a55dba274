//! The I/O for the logic of a database (the *core*), as blocking calls to the sequencer and the stores. Every
//! future is ready at its first poll.
//!
//! The core names a store by a number. The *listed* stores, which the program has passed to its `Db`, come first. The
//! *unlisted* stores, which the database has but the program has not named, follow them.

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use seriatim_core::feed::{FeedError, FeedId, FeedReply, FeedRequest, FeedWrites};
use seriatim_core::{
    ChangeIds, ChangeSet, CleanBound, CommitError, CommitNumber, Snapshot, Status, StoreName, WritePointer,
};
use seriatim_wire::SequencerId;

use super::bookmarks::{self, Recorded};
use super::failures::Failures;
use super::own_commits::OwnCommits;
use super::shared_reads::{QueuedScan, SharedReads};
use super::unlisted::Unlisted;
use crate::driver::losses::Losses;
use crate::driver::named_store::NamedStore;
use crate::driver::store_set::{Connector, StoreSet};
use crate::error::Error;
use crate::lock;
use crate::replication::Io;
use crate::replication::moves::marker_id;
use crate::replication::setup::manifest::Manifest;
use crate::rows::reserved;
use crate::sequencer::registry::{BRIEFLY, Entries};
use crate::sequencer::{Begun, CommitFailure, Coordinator, DEFERRED, TransportError, WritesFailure};
use crate::store::StoreError;
use crate::store::partitions::{
    Answer, CONFIRM, Confirmation, Crowding, Header, Partition, Read, Scanned, Step, Store, StoreScan, Unconfirmable,
};

/// Readers take turns to fetch new commits from the sequencer's feed. A reader that has waited this long for its turn
/// fetches without keeping the turn, so that the next readers go on beside it. Otherwise, while the sequencer is
/// silent, each reader would wait for the timeouts of all readers before it.
const TURN_WAIT_MAX: Duration = Duration::from_millis(250);
/// The longest time that a database waits for the replicas of a store while it is being closed.
const CLOSING_WAIT_MAX: Duration = Duration::from_millis(100);

/// The blocking implementation of [`Io`] for one process. Clones share their connections, queues and records of
/// failures.
#[derive(Clone)]
pub(crate) struct Blocking {
    pub sequencer: Arc<dyn Coordinator>,
    /// The stores that the program passed when it opened the `Db`. The index of a store is its number.
    stores: Arc<[Arc<NamedStore>]>,
    unlisted: Arc<Unlisted>,
    /// The program's function that connects to a store which the program did not pass when it opened the `Db`.
    connector: Connector,
    /// Held while a reader fetches new commits from the sequencer's feed, so that readers that need the same commits
    /// share one request.
    turn: Arc<Mutex<()>>,
    shared_reads: Arc<SharedReads<Read>>,
    shared_scans: Arc<SharedReads<QueuedScan>>,
    pub(super) own_commits: Arc<OwnCommits>,
    /// The instant from which [`Io::now`] counts.
    origin: Instant,
    /// Set when the database closes. It is set only in the copies for background threads, which
    /// [`Blocking::in_background`] makes. In all other copies it stays false.
    is_stopping: Arc<AtomicBool>,
    /// Whether this copy belongs to a background thread. Such a thread asks the stores again and again what they have
    /// durably, so a store may answer with an older position to save a wait.
    is_background: bool,
    /// The time at which every wait for the replicas of a store ends, if the caller has a deadline.
    waits_until: Option<Instant>,
    pub(super) failures: Arc<Failures>,
    pub(super) losses: Arc<Losses>,
    /// Whether no other database uses the sequencer.
    pub owns_sequencer: bool,
    /// The manifest that a rebuild assumes for stores that were all wiped.
    pub assumed_manifest: Option<Arc<Manifest>>,
}

impl Blocking {
    /// The I/O for these stores only. It cannot connect to any other store of the database, so calls to such a store
    /// fail.
    pub fn new(stores: &[Arc<NamedStore>], sequencer: &Arc<dyn Coordinator>) -> Blocking {
        Blocking {
            sequencer: Arc::clone(sequencer),
            stores: stores.into(),
            unlisted: Arc::default(),
            connector: Connector::default(),
            turn: Arc::default(),
            shared_reads: SharedReads::for_rows(),
            shared_scans: SharedReads::for_scans(),
            own_commits: Arc::default(),
            origin: Instant::now(),
            is_stopping: Arc::default(),
            is_background: false,
            waits_until: None,
            failures: Arc::default(),
            losses: Arc::default(),
            owns_sequencer: false,
            assumed_manifest: None,
        }
    }

    /// The I/O for the stores that the program passed when it opened the `Db`, with the program's function for
    /// connecting to any other store of the database.
    pub fn of(shards: &StoreSet, sequencer: &Arc<dyn Coordinator>) -> Blocking {
        Blocking {
            connector: Arc::clone(&shards.connector),
            losses: Arc::clone(&shards.losses),
            owns_sequencer: shards.owns_sequencer,
            ..Blocking::new(shards.all(), sequencer)
        }
    }

    /// A new I/O for a forked child process. This call takes none of the parent's locks, which the child may have
    /// inherited in the locked state.
    pub fn for_child(&self) -> Blocking {
        Blocking { connector: Arc::clone(&self.connector), ..Blocking::new(&self.stores, &self.sequencer) }
    }

    /// The store with this number. A store that the program did not pass to its `Db` is connected at its first use.
    #[inline]
    pub fn store(&self, number: usize) -> Result<Cow<'_, Arc<NamedStore>>, StoreError> {
        match self.stores.get(number) {
            Some(listed) => Ok(Cow::Borrowed(listed)),
            None => self.unlisted.get(number - self.stores.len()).store(&self.connector),
        }
    }

    /// The store with this name. A store that the program did not pass to its `Db` is connected at its first use.
    pub fn named(&self, name: &StoreName) -> Result<Cow<'_, Arc<NamedStore>>, StoreError> {
        let listed = self.stores.iter().position(|store| store.name == *name);
        self.store(listed.unwrap_or_else(|| self.unlisted(name)))
    }

    fn name(&self, number: usize) -> &StoreName {
        match self.stores.get(number) {
            Some(listed) => &listed.name,
            None => &self.unlisted.get(number - self.stores.len()).name,
        }
    }

    /// The stores that the program passed when it opened the `Db`, in the order of their numbers.
    pub fn stores(&self) -> &[Arc<NamedStore>] {
        &self.stores
    }

    pub fn names(&self) -> Vec<StoreName> {
        self.stores.iter().map(|store| store.name.clone()).collect()
    }

    pub fn sequencer_id(&self) -> Option<SequencerId> {
        Some(self.sequencer.id())
    }

    /// A copy of this I/O for a background thread. Closing the database waits for that thread, so each call to a
    /// sequencer server gets a short time limit.
    pub fn in_background(&self, is_stopping: &Arc<AtomicBool>) -> Blocking {
        let limited = self.sequencer.limited_to(BRIEFLY);
        let sequencer = limited.map_or_else(|| Arc::clone(&self.sequencer), Arc::from);
        Blocking { sequencer, is_stopping: Arc::clone(is_stopping), is_background: true, ..self.clone() }
    }

    pub fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst)
    }

    /// A copy of this I/O for a caller with a deadline. All its waits for the replicas of a store end within `time`
    /// from now.
    pub fn waiting_at_most(&self, time: Duration) -> Blocking {
        Blocking { waits_until: Instant::now().checked_add(time), ..self.clone() }
    }

    /// Commits one of the database's internal transactions: a fold, which replaces the adds to a counter by their sum,
    /// the horizon of a table of counters, the deletes of expired values, or the empty commit that precedes the move of
    /// a partition.
    fn commit_internal(
        &self,
        tx: WritePointer,
        changes: ChangeSet,
        writes: FeedWrites<'_>,
    ) -> Result<CommitNumber, Error> {
        if writes.staged > 0 {
            // A `Coordinator` takes the writes of a commit only as a whole, not in pieces that were sent ahead. The
            // database's internal commits are small enough for one piece, so this error is not expected.
            return Err(FeedError::Pieces { tx, staged: 0, named: writes.staged }.into());
        }
        let committed = self.sequencer.commit_to_feed(tx, &changes, writes.feed, writes.bytes, None);
        committed.map_err(|failure| match failure {
            WritesFailure::Feed(refusal) => refusal.into(),
            // After a failover of the sequencer, the transaction may have ended, or its commit may be in doubt. Both
            // are reported as transient errors, because the database's internal commits can safely be repeated whatever
            // their outcome was.
            WritesFailure::Commit(CommitFailure::Refused(ended @ CommitError::NotInProgress { .. })) => {
                Error::Transport(TransportError::new(ended, true))
            }
            WritesFailure::Commit(CommitFailure::Unknown(doubt)) => {
                Error::Transport(TransportError { transient: true, ..doubt })
            }
            WritesFailure::Commit(CommitFailure::Refused(refusal)) => refusal.into(),
            WritesFailure::Commit(CommitFailure::Transport(transport)) => Error::Transport(transport),
        })
    }

    /// Makes the next call to this store open a new connection, in case the store's address has led to the wrong
    /// server. See [`Store::reconnect`](crate::store::partitions::Store::reconnect).
    pub fn reconnect(&self, store: usize) {
        if let Ok(store) = self.store(store) {
            store.driver().reconnect();
        }
    }

    /// Remembers a failure of work on the stores. A mismatch makes further commits fail, unless it is a loss that this
    /// process outlasts.
    pub fn note(&self, error: &Error) {
        if self.losses.excuse(error) { self.losses.note(error) } else { self.failures.note(error) }
    }

    /// Records a failure to apply writes, report them to the sequencer as durable, or collect garbage, and logs a
    /// warning unless the database is closing. `store` is the number of the store that has failed, if that is known.
    pub fn report(&self, store: Option<usize>, error: &Error) {
        self.note(error);
        if self.is_stopping() {
            return;
        }
        if let Some(store) = store
            && error.mismatch().is_some()
        {
            self.reconnect(store);
        }
        let name = store.map(|store| self.name(store));
        let explained = self.explained(error);
        self.failures.warn(name, explained.as_ref().unwrap_or(error));
    }

    /// If the sequencer has refused a request because replicas of a store are absent, returns the store's own
    /// explanation as an error. Returns `None` for other errors, and if the store has no explanation.
    ///
    /// The sequencer knows only the number of replicas. Its message would lead an operator to lower that number, which
    /// does not help while the store's primary still knows of the absent replica.
    fn explained(&self, error: &Error) -> Option<Error> {
        let Error::Feed(FeedError::ReplicasAbsent { holder, .. }) = error else { return None };
        let named = self.stores.iter().find(|store| store.name == *holder).or_else(|| self.unlisted.connected(holder));
        // The program may have passed one of the database's original stores to its `Db` under another name than the
        // sequencer has for it. So if no store has the name, all stores that the program passed are asked.
        let candidates = named.map_or(&self.stores[..], std::slice::from_ref);
        candidates.iter().find_map(|store| {
            let why = store.driver().why_unconfirmed()?;
            Some(store.named(StoreError::refused(CONFIRM, Unconfirmable(why))).into())
        })
    }

    /// Replaces an error about absent replicas by the store's own explanation, if the store has one. Any other error is
    /// returned unchanged.
    pub fn explain(&self, error: Error) -> Error {
        self.explained(&error).unwrap_or(error)
    }
}

impl Io for Blocking {
    fn is_ending(&self) -> bool {
        self.is_stopping()
    }

    async fn feed(&self, request: FeedRequest) -> Result<FeedReply, Error> {
        Ok(self.sequencer.feed(request)?)
    }

    async fn snapshot(&self) -> Result<Arc<Snapshot>, Error> {
        self.sequencer.snapshot().map_err(Error::Transport)
    }

    async fn begin(&self) -> Result<Begun, Error> {
        Ok(self.sequencer.begin(DEFERRED)?)
    }

    async fn begin_labeled(&self, label: &'static str) -> Result<Begun, Error> {
        Ok(self.sequencer.begin_labeled(DEFERRED, label)?)
    }

    async fn commit(&self, tx: WritePointer, reads: ChangeIds, writes: FeedWrites<'_>) -> Result<CommitNumber, Error> {
        self.commit_internal(tx, ChangeSet { reads, ..ChangeSet::default() }, writes)
    }

    async fn commit_changes(
        &self,
        tx: WritePointer,
        changes: ChangeSet,
        writes: FeedWrites<'_>,
    ) -> Result<CommitNumber, Error> {
        self.commit_internal(tx, changes, writes)
    }

    async fn commit_marker(&self, tx: WritePointer, writes: FeedWrites<'_>) -> Result<CommitNumber, Error> {
        let changes = ChangeSet { marks: [marker_id()].into_iter().collect(), ..ChangeSet::default() };
        self.commit_internal(tx, changes, writes)
    }

    async fn abort(&self, tx: WritePointer) -> Result<(), Error> {
        self.sequencer.abort(tx).map_err(Error::Transport)?;
        Ok(())
    }

    async fn abandon(&self, tx: WritePointer) {
        self.sequencer.abandon(tx);
    }

    async fn clean_bound(&self) -> Result<CleanBound, Error> {
        self.sequencer.clean_bound().map_err(Error::Transport)
    }

    async fn short_bound(&self) -> Result<WritePointer, Error> {
        self.sequencer.short_bound().map_err(Error::Transport)
    }

    async fn is_open(&self, tx: WritePointer) -> Result<bool, Error> {
        Ok(self.sequencer.status(tx).map_err(Error::Transport)? == Status::Open)
    }

    async fn register(&self, name: &StoreName) -> Result<(), Error> {
        self.sequencer.register_store(name)?;
        Ok(())
    }

    async fn is_registered(&self, name: &StoreName) -> Result<bool, Error> {
        let entries = Entries::of(&*self.sequencer).map_err(Error::Transport)?;
        Ok(entries.get(name).is_some())
    }

    async fn report_cleaned(&self, name: &StoreName, bound: WritePointer) -> Result<(), Error> {
        Ok(self.sequencer.store_cleaned(name, bound)?)
    }

    fn outlasts(&self, error: &Error) -> bool {
        self.losses.excuse(error)
    }

    /// A sequencer may have several databases, so only one that it knows at the address of a store is assumed. If the
    /// sequencer is meant for a single database, empty stores at any other address are not new either: they replace
    /// the lost stores, or their address is wrong.
    async fn lost_manifest(&self) -> Result<Option<Manifest>, Error> {
        if self.assumed_manifest.is_some() || !self.losses.are_outlasted() {
            return Ok(self.assumed_manifest.as_deref().cloned());
        }
        let mut databases = Recorded::all(&*self.sequencer, &self.stores)?;
        let has_own_sequencer = self.owns_sequencer || self.losses.has_own_sequencer();
        if !has_own_sequencer || databases.len() > 1 {
            databases.retain(|database| database.is_at_address);
        }
        match &databases[..] {
            [only] => only.partitions.map(|count| only.manifest(self.sequencer_id(), count)).transpose(),
            _ => Ok(None),
        }
    }

    async fn rebuilt_from(&self, feed: FeedId) -> Result<CommitNumber, Error> {
        let entries = Entries::of(&*self.sequencer).map_err(Error::Transport)?;
        let value = entries.get(&bookmarks::rebuilt_from(feed));
        Ok(CommitNumber(value.unwrap_or_default().0))
    }

    fn may_lose_rows(&self) -> bool {
        true
    }

    fn unlisted(&self, name: &StoreName) -> usize {
        self.stores.len() + self.unlisted.place_of(name)
    }

    async fn manifest(&self, store: usize) -> Result<Option<Vec<u8>>, StoreError> {
        self.store(store)?.manifest()
    }

    async fn create(
        &self,
        store: usize,
        manifest: &[u8],
        partitions: &[Partition],
        header: Header,
    ) -> Result<Vec<u8>, StoreError> {
        self.store(store)?.call(|store| store.create(manifest, partitions, header))
    }

    async fn add(&self, store: usize, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        self.store(store)?.call(|store| store.add(partition, header))
    }

    async fn read(&self, store: usize, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        self.store(store)?.call(|partitions| {
            if partitions.is_remote() {
                self.shared_reads.read(store, reads, |reads| partitions.read(reads))
            } else {
                partitions.read(reads)
            }
        })
    }

    async fn scan(&self, store: usize, scan: &StoreScan<'_>) -> Result<Scanned, StoreError> {
        self.store(store)?.call(|partitions| self.shared_scans.scan(store, partitions, scan))
    }

    async fn scan_many(&self, store: usize, scans: &[StoreScan<'_>]) -> Result<Vec<Scanned>, StoreError> {
        self.store(store)?.call(|partitions| self.shared_scans.scan_many(store, partitions, scans))
    }

    async fn apply(&self, store: usize, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        self.store(store)?.call(|store| store.apply(steps))
    }

    async fn replace_header(
        &self,
        store: usize,
        partition: Partition,
        old: Header,
        new: Header,
    ) -> Result<Option<Header>, StoreError> {
        self.store(store)?.call(|store| store.replace_header(partition, old, new))
    }

    async fn confirm(
        &self,
        store: usize,
        partitions: &[Partition],
        replicas: u32,
        wait: Duration,
    ) -> Result<Confirmation, StoreError> {
        let time = match self.waits_until {
            Some(deadline) => wait.min(deadline.saturating_duration_since(Instant::now())),
            None => wait,
        };
        // The store gets the limit as a function, because the limit shrinks if the database closes during the wait.
        let wait = || if self.is_stopping() { time.min(CLOSING_WAIT_MAX) } else { time };
        let name = self.name(store);
        self.store(store)?.call(|store| {
            let confirmation = if self.is_stopping() && store.syncs_slowly() {
                // This store syncs only by its own clock. Waiting for that would make every short-lived process take a
                // second longer to end. The next process that runs for longer waits for the sync of these writes
                // instead.
                return Err(StoreError::refused("sync", "the database is closing"));
            } else if self.is_background && !self.is_stopping() {
                store.confirm_routinely(partitions, replicas, &wait, &|| self.is_stopping())?
            } else {
                store.confirm(partitions, replicas, &wait)?
            };
            // A missing replica is logged here, because the sequencer may accept the result without an error. There is
            // no warning after a very short wait, in which even a healthy replica may not have answered.
            if confirmation.confirmed < confirmation.replicas
                && wait() > CLOSING_WAIT_MAX
                && let Some(why) = store.why_unconfirmed()
            {
                self.failures.warn_of_replica(name, &why);
            }
            Ok(confirmation)
        })
    }

    fn throttles_commits(&self, store: usize) -> bool {
        let intake = self.stores().get(store).and_then(|store| store.local_files()?.intake());
        intake.is_some_and(|intake| intake.seconds_per_byte > 0.0)
    }

    fn is_short_of_room_for_versions(&self, store: usize) -> bool {
        let files = self.stores().get(store).and_then(|store| store.local_files());
        files.is_some_and(|files| files.crowding() > Crowding::None)
    }

    fn is_embedded(&self, store: usize) -> bool {
        self.stores().get(store).is_some_and(|store| store.local_files().is_some())
    }

    fn folds_promptly(&self, store: usize) -> bool {
        self.is_embedded(store) && !self.stores()[store].driver().is_remote()
    }

    fn reclaim_space(&self, store: usize, is_stopping: &mut dyn FnMut() -> bool) {
        let reclaim = |partitions: &dyn Store| {
            partitions.reclaim_space(is_stopping);
            Ok(())
        };
        // A store that cannot be reached is a server, and manages its space itself.
        self.store(store).and_then(|store| store.call(reclaim)).ok();
    }

    async fn flush(&self, store: usize) -> Result<(), StoreError> {
        self.store(store)?.call(|store| {
            if self.is_background && !store.is_remote() {
                store.confirm(&[], 0, &|| Duration::ZERO)?;
            }
            Ok(())
        })
    }

    fn note_failure(&self, store: usize, error: &Error) {
        self.report(Some(store), error);
    }

    fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    fn random(&self) -> u64 {
        reserved::random()
    }

    async fn pause(&self, time: Duration) {
        thread::sleep(time);
    }

    fn await_own_commits(&self, is_covered: impl Fn() -> bool) -> bool {
        self.own_commits.wait(is_covered)
    }

    async fn in_turn<T>(&self, follow: impl Future<Output = T>) -> T {
        let asked = Instant::now();
        let mut turn = Some(lock(&self.turn));
        if asked.elapsed() >= TURN_WAIT_MAX {
            drop(turn.take());
        }
        // Holding a mutex across this `await` is safe, because a future of this I/O never suspends.
        follow.await
    }
}

#[cfg(all(test, feature = "embedded"))]
mod tests {
    use std::sync::mpsc;

    use seriatim_engine::{Embedded, Options};

    use super::*;
    use crate::rows::ready;

    #[test]
    fn readers_behind_a_slow_follow_do_not_wait_for_each_other() {
        let sequencer: Arc<dyn Coordinator> = Arc::new(Embedded::in_memory(&Options::default()).unwrap());
        let io = &Blocking::new(&[], &sequencer);
        let (sender, receiver) = mpsc::sync_channel(0);
        let slow = io.turn.lock().unwrap();
        thread::scope(|scope| {
            // The channel has no buffer, so the message arrives only if both readers are inside `in_turn` at the same
            // time.
            let is_met =
                scope.spawn(move || ready(io.in_turn(async move { receiver.recv_timeout(40 * TURN_WAIT_MAX) })));
            scope.spawn(move || ready(io.in_turn(async move { sender.send(()) })));
            thread::sleep(4 * TURN_WAIT_MAX);
            drop(slow);
            is_met.join().unwrap().unwrap();
        });
    }
}
