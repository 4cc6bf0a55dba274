//! The logged core's I/O as blocking calls. Every future is ready at its first poll.

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use seriatim_core::feed::{FeedError, FeedReply, FeedRequest, FeedWrites};
use seriatim_core::{
    BeginOptions, ChangeId, ChangeSet, CleanBound, CommitError, CommitNumber, Snapshot, StoreName, WritePointer,
};
use seriatim_wire::SequencerId;

use super::failures::Failures;
use super::own_commits::OwnCommits;
use super::shared_reads::SharedReads;
use super::unlisted::Unlisted;
use crate::error::Error;
use crate::identity::guard::Guarded;
use crate::identity::records;
use crate::identity::shards::{Connector, Shards};
use crate::logged::Io;
use crate::sequencer::registry::{BRIEFLY, Entries};
use crate::sequencer::{Begun, CommitFailure, Coordinator, TransportError, WritesFailure};
use crate::store::StoreError;
use crate::store::partitions::{Answer, CONFIRM, Confirmation, Header, Partition, Read, Step, Unconfirmable};

/// A reader that has waited so long for its turn lets the next ones go on beside it. Otherwise, while the sequencer is silent, each
/// would wait for the timeouts of all before it.
const TURN_WAIT_MAX: Duration = Duration::from_millis(250);
/// How long a database that closes waits for the replicas of a store.
const CLOSING_WAIT_MAX: Duration = Duration::from_millis(100);

/// The change ID that the marker of a move writes.
pub(super) fn marker_id() -> ChangeId {
    ChangeId::of(b"\xffmove")
}

#[derive(Clone)]
pub(crate) struct Blocking {
    pub sequencer: Arc<dyn Coordinator>,
    stores: Arc<[Arc<Guarded>]>,
    unlisted: Arc<Unlisted>,
    connector: Connector,
    /// Held during a follow, so that readers who wait for the same entries share one request.
    turn: Arc<Mutex<()>>,
    shared_reads: Arc<SharedReads>,
    pub(super) own_commits: Arc<OwnCommits>,
    origin: Instant,
    /// Set when the database closes. Only the I/O of background threads sees that.
    is_stopping: Arc<AtomicBool>,
    /// Whether it belongs to a background thread, whose confirmations are routine.
    is_background: bool,
    /// The end of all waits for replicas.
    waits_until: Option<Instant>,
    pub(super) failures: Arc<Failures>,
}

impl Blocking {
    pub fn new(stores: &[Arc<Guarded>], sequencer: &Arc<dyn Coordinator>) -> Blocking {
        let (unlisted, connector, turn, shared_reads, is_stopping, waits_until, failures) = Default::default();
        let (sequencer, stores) = (Arc::clone(sequencer), stores.into());
        Blocking {
            sequencer,
            stores,
            unlisted,
            connector,
            turn,
            shared_reads,
            own_commits: Arc::default(),
            origin: Instant::now(),
            is_stopping,
            is_background: false,
            waits_until,
            failures,
        }
    }

    /// With the program's connector.
    pub fn of(shards: &Shards, sequencer: &Arc<dyn Coordinator>) -> Blocking {
        Blocking { connector: Arc::clone(&shards.connector), ..Blocking::new(shards.all(), sequencer) }
    }

    /// The I/O for a forked child. It takes no lock of this one.
    pub fn for_child(&self) -> Blocking {
        Blocking { connector: Arc::clone(&self.connector), ..Blocking::new(&self.stores, &self.sequencer) }
    }

    /// The store with this number. One that is not listed is connected first.
    #[inline]
    pub fn store(&self, number: usize) -> Result<Cow<'_, Arc<Guarded>>, StoreError> {
        match self.stores.get(number) {
            Some(listed) => Ok(Cow::Borrowed(listed)),
            None => self.unlisted.get(number - self.stores.len()).store(&self.connector, &self.sequencer),
        }
    }

    pub fn named(&self, name: &StoreName) -> Result<Cow<'_, Arc<Guarded>>, StoreError> {
        self.store(self.stores.iter().position(|store| store.name == *name).unwrap_or_else(|| self.unlisted(name)))
    }

    fn name(&self, number: usize) -> &StoreName {
        self.stores.get(number).map_or_else(|| &self.unlisted.get(number - self.stores.len()).name, |store| &store.name)
    }

    /// The listed stores.
    pub fn stores(&self) -> &[Arc<Guarded>] {
        &self.stores
    }

    pub fn names(&self) -> Vec<StoreName> {
        self.stores.iter().map(|store| store.name.clone()).collect()
    }

    pub fn sequencer_id(&self) -> Option<SequencerId> {
        self.sequencer.registry_access().map(|registry| registry.0.sequencer())
    }

    /// The same I/O for a thread that the drop of the database waits for. A server gets little time for each call.
    pub fn in_background(&self, is_stopping: &Arc<AtomicBool>) -> Blocking {
        let limited = self.sequencer.registry_access().and_then(|registry| registry.0.limited_to(BRIEFLY));
        let sequencer = limited.map_or_else(|| Arc::clone(&self.sequencer), Arc::from);
        Blocking { sequencer, is_stopping: Arc::clone(is_stopping), is_background: true, ..self.clone() }
    }

    pub fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst)
    }

    /// The same I/O for a caller with a deadline: its waits for replicas end within this time from now.
    pub fn waiting_at_most(&self, time: Duration) -> Blocking {
        Blocking { waits_until: Instant::now().checked_add(time), ..self.clone() }
    }

    fn commit_changes(
        &self,
        tx: WritePointer,
        changes: ChangeSet,
        writes: FeedWrites<'_>,
    ) -> Result<CommitNumber, Error> {
        if writes.staged > 0 {
            // A coordinator takes whole entries. One of folds fits a piece.
            return Err(FeedError::Pieces { tx, staged: 0, named: writes.staged }.into());
        }
        let committed = self.sequencer.commit_with_writes(tx, changes, writes.feed, writes.bytes);
        committed.map_err(|failure| match failure {
            WritesFailure::Feed(refusal) => refusal.into(),
            // A failover causes these two. Folds and markers can be repeated, whatever has become of them.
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

    /// As [`Partitions::reconnect`](crate::store::partitions::Partitions::reconnect).
    pub fn reconnect(&self, store: usize) {
        if let Ok(store) = self.store(store) {
            store.reconnect();
        }
    }

    /// Notes a failure to apply, release or collect, and warns of it.
    pub fn report(&self, store: Option<usize>, error: &Error) {
        self.failures.note(error);
        if !self.is_stopping() {
            if let Some(store) = store.filter(|_| error.mismatch().is_some()) {
                self.reconnect(store);
            }
            self.failures.warn(store.map(|store| self.name(store)), self.explained(error).as_ref().unwrap_or(error));
        }
    }

    /// In place of a refusal for absent replicas, the store's own account, if it has one. The sequencer knows only their number, and
    /// lowering that does not help while the primary still knows of the replica.
    fn explained(&self, error: &Error) -> Option<Error> {
        let Error::Feed(FeedError::ReplicasAbsent { holder, .. }) = error else { return None };
        let named = self.stores.iter().find(|store| store.name == *holder).or_else(|| self.unlisted.connected(holder));
        // A founder may be listed under another name than its holder's.
        let candidates = named.map_or(&self.stores[..], std::slice::from_ref);
        candidates.iter().find_map(|store| {
            let why = store.unguarded().partitions()?.why_unconfirmed()?;
            Some(store.named(StoreError::Refused { action: CONFIRM, source: Unconfirmable(why).into() }).into())
        })
    }

    /// The error, or a better one if it is about replicas.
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
        Ok(self.sequencer.begin(BeginOptions { deferred: true, ..BeginOptions::default() })?)
    }

    async fn commit(&self, tx: WritePointer, writes: FeedWrites<'_>) -> Result<CommitNumber, Error> {
        self.commit_changes(tx, ChangeSet::default(), writes)
    }

    async fn commit_marker(&self, tx: WritePointer, writes: FeedWrites<'_>) -> Result<CommitNumber, Error> {
        self.commit_changes(
            tx,
            ChangeSet { marks: [marker_id()].into_iter().collect(), ..ChangeSet::default() },
            writes,
        )
    }

    async fn abort(&self, tx: WritePointer) -> Result<(), Error> {
        self.sequencer.abort(tx).map(drop).map_err(Error::Transport)
    }

    async fn clean_bound(&self) -> Result<CleanBound, Error> {
        self.sequencer.clean_bound().map_err(Error::Transport)
    }

    async fn register(&self, name: &StoreName) -> Result<(), Error> {
        Ok(self.sequencer.register_store(name).map(drop)?)
    }

    async fn is_registered(&self, name: &StoreName) -> Result<bool, Error> {
        Ok(Entries::of(&*self.sequencer).map_err(Error::Transport)?.is_none_or(|entries| entries.get(name).is_some()))
    }

    async fn report_cleaned(&self, name: &StoreName, bound: WritePointer) -> Result<(), Error> {
        Ok(self.sequencer.store_cleaned(name, bound)?)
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
        self.store(store)?.call_logged(|store| store.create(manifest, partitions, header))
    }

    async fn add(&self, store: usize, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        self.store(store)?.call_logged(|store| store.add(partition, header))
    }

    async fn read(&self, store: usize, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        self.store(store)?.call_logged(|partitions| match partitions.is_remote() {
            true => self.shared_reads.read(store, reads, |reads| partitions.read(reads)),
            false => partitions.read(reads),
        })
    }

    async fn apply(&self, store: usize, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        self.store(store)?.call_logged(|store| store.apply(steps))
    }

    async fn replace_header(
        &self,
        store: usize,
        partition: Partition,
        old: Header,
        new: Header,
    ) -> Result<Option<Header>, StoreError> {
        self.store(store)?.call_logged(|store| store.replace_header(partition, old, new))
    }

    async fn confirm(
        &self,
        store: usize,
        partitions: &[Partition],
        replicas: u32,
        wait: Duration,
    ) -> Result<Confirmation, StoreError> {
        let time = self.waits_until.map_or(wait, |end| wait.min(end.saturating_duration_since(Instant::now())));
        let wait = || if self.is_stopping() { time.min(CLOSING_WAIT_MAX) } else { time };
        let name = self.name(store);
        self.store(store)?.call_logged(|store| {
            let confirmation = if self.is_stopping() && store.syncs_slowly() {
                // Each short process would take a second longer to end. The next one that runs for longer releases instead.
                return Err(StoreError::Refused { action: "sync", source: "the database is closing".into() });
            } else if self.is_background {
                store.confirm_routinely(partitions, replicas, &wait, &|| self.is_stopping())?
            } else {
                store.confirm(partitions, replicas, &wait)?
            };
            // The sequencer may accept the release all the same. A replica that had no time to answer is not at fault.
            if confirmation.confirmed < confirmation.replicas
                && wait() > CLOSING_WAIT_MAX
                && let Some(why) = store.why_unconfirmed()
            {
                self.failures.warn_of_replica(name, &why);
            }
            Ok(confirmation)
        })
    }

    fn note_failure(&self, store: usize, error: &Error) {
        self.report(Some(store), error);
    }

    fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    fn random(&self) -> u64 {
        records::random()
    }

    async fn pause(&self, time: Duration) {
        thread::sleep(time);
    }

    fn await_own_commits(&self, is_covered: impl Fn() -> bool) -> bool {
        self.own_commits.wait(is_covered)
    }

    async fn in_turn<T>(&self, follow: impl Future<Output = T>) -> T {
        let (asked, turn) = (Instant::now(), self.turn.lock().unwrap_or_else(PoisonError::into_inner));
        let _turn = (asked.elapsed() < TURN_WAIT_MAX).then_some(turn);
        follow.await
    }
}

#[cfg(all(test, feature = "embedded"))]
mod tests {
    use std::sync::mpsc;

    use seriatim_engine::{Embedded, Options};

    use super::*;
    use crate::read::ready;

    #[test]
    fn readers_behind_a_slow_follow_do_not_wait_for_each_other() {
        let sequencer: Arc<dyn Coordinator> = Arc::new(Embedded::in_memory(&Options::default()).unwrap());
        let (io, (sender, receiver)) = (&Blocking::new(&[], &sequencer), mpsc::sync_channel(0));
        let slow = io.turn.lock().unwrap();
        thread::scope(|scope| {
            // Both have to be in their follows at once.
            let is_met =
                scope.spawn(move || ready(io.in_turn(async move { receiver.recv_timeout(40 * TURN_WAIT_MAX) })));
            scope.spawn(move || ready(io.in_turn(async move { sender.send(()) })));
            thread::sleep(4 * TURN_WAIT_MAX);
            drop(slow);
            is_met.join().unwrap().unwrap();
        });
    }
}
