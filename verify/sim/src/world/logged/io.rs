//! The I/O of a simulated `Db`: its client's session, the simulated stores, and virtual time.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use seriatim_core::feed::{FeedError, FeedPosition, FeedReply, FeedRequest, FeedWrites};
use seriatim_core::{
    BeginOptions, ChangeIds, ChangeSet, CommitError, CommitNumber, Snapshot, Status, StoreName, WritePointer,
};
use seriatim_kv::replication::Io;
use seriatim_kv::store::partitions::{Answer, Confirmation, Header, Partition, Read, Step};
use seriatim_kv::{Begun, Error, StoreError, TransportError};
use seriatim_wire::{CleanBound, StoreReply, StoreRequest};

use super::stores::StoreLink;
use crate::call::{Call, CallResult};
use crate::clock::SimClock;
use crate::job::Job;
use crate::knobs::JobKind;
use crate::logged::bugs::LoggedBug;
use crate::logged::partition::SentStep;
use crate::logged::tables::STORE_NAMES;
use crate::probes::LoggedProbe;
use crate::reference::Submitted;
use crate::store::{STORES, Write};
use crate::violation::Violation;
use crate::world::tasks::Handle;
use crate::world::worker::task_calls::Payload;
use crate::world::{Phase, World};

/// The name under which the database is registered, whatever it calls itself: requests of the simulation have static names.
const REGISTRATION: &str = "logged";

pub(super) struct SimIo {
    pub world: Handle,
    client: usize,
    clock: SimClock,
    rng: RefCell<fastrand::Rng>,
    collects_early: bool,
    has_embedded_stores: bool,
    /// As with a real embedded store, one process has it, and the others reach it through that process.
    folds_promptly: bool,
}

/// The error for a call that got no answer, or was turned away whole.
fn unanswered(result: Option<CallResult>) -> Error {
    assert!(matches!(result, None | Some(CallResult::Error(..))), "unexpected reply: {result:?}");
    Error::Transport(TransportError::new("no answer", true))
}

fn registration(name: &StoreName) -> &'static str {
    STORES.iter().map(|(own, _)| *own).find(|own| *own == name.as_str()).unwrap_or(REGISTRATION)
}

impl SimIo {
    pub async fn new(world: Handle, client: usize) -> SimIo {
        let parts_of = move |world: &mut World| {
            let (clock, rng, logged) = (world.clock.clone(), world.rng.fork(), world.logged());
            let is_first = logged.dbs.keys().next() == Some(&client);
            (clock, rng, logged.knobs.collects_early, logged.knobs.folds_promptly, is_first)
        };
        let (clock, rng, collects_early, has_embedded_stores, is_first) = world.with(parts_of).await;
        let folds_promptly = has_embedded_stores && is_first;
        SimIo { world, client, clock, rng: RefCell::new(rng), collects_early, has_embedded_stores, folds_promptly }
    }

    /// A process may lose its processor at any await.
    pub async fn stall(&self) {
        self.world.sleep(|world| if world.is_unlucky() { world.stall_us() } else { 0 }).await;
    }

    /// Before a switch and a drop, which rely on what the mover has read earlier.
    async fn stall_often(&self) {
        self.world
            .sleep(|world| if world.phase == Phase::Safety && world.rng.bool() { world.stall_us() } else { 0 })
            .await;
    }

    /// The pause between two pieces of work. It is long once the faults are over, since most of that time is idle.
    pub async fn rest(&self) {
        self.world.sleep(|world| world.think_us() + if world.phase == Phase::Safety { 0 } else { 100_000 }).await;
    }

    /// `None` for an error that the faults justify.
    pub async fn judge<T>(&self, result: Result<T, Error>) -> Result<Option<T>, Violation> {
        self.judge_since(None, result).await
    }

    /// The same for work that takes snapshots, which a restore may undo meanwhile.
    pub async fn judge_work<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<Option<T>, Violation> {
        let forks = self.world.with(|world| world.reference.feed.forks.len()).await;
        self.judge_since(Some(forks), work.await).await
    }

    /// The same for work with a snapshot, if any, that was taken after this many restores.
    pub async fn judge_since<T>(&self, forks: Option<usize>, result: Result<T, Error>) -> Result<Option<T>, Violation> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(error) => self.world.with(move |world| world.check_error(&error, forks)).await.map(|()| None),
        }
    }

    async fn send(&self, job: Job, payload: Payload) -> Option<CallResult> {
        let client = self.client;
        self.world.with(move |world| world.call_for_task(client, job, payload)).await.receive().await
    }

    async fn call(&self, call: Call) -> Option<CallResult> {
        let result = self.send(Job::new(JobKind::Task, call), Payload::Nothing).await;
        self.stall().await;
        result
    }

    async fn store<T>(&self, store: usize, call: impl AsyncFnOnce(StoreLink) -> T) -> T {
        let result = call(StoreLink { world: self.world.clone(), client: self.client, store }).await;
        self.stall().await;
        result
    }

    /// Begins without a stall afterwards, so that the caller can note the time.
    pub async fn begin_as(&self, label: Option<&'static str>) -> Result<Begun, Error> {
        let options = BeginOptions { deferred: true, ..BeginOptions::default() };
        match self.send(Job { options, label, ..Job::new(JobKind::Task, Call::Begin(1)) }, Payload::Nothing).await {
            Some(CallResult::Begun(begun)) => Ok(begun.map(|(tx, snapshot)| Begun { tx, snapshot })?),
            other => Err(unanswered(other)),
        }
    }

    /// The same for a snapshot.
    pub async fn take_snapshot(&self) -> Result<Arc<Snapshot>, Error> {
        match self.send(Job::new(JobKind::Task, Call::Snapshot), Payload::Nothing).await {
            Some(CallResult::Snapshot(snapshot)) => Ok(snapshot),
            other => Err(unanswered(other)),
        }
    }

    /// Commits `written` with the staged pieces and the last one. A commit in doubt is repeated or settled.
    pub async fn commit_as(
        &self,
        tx: WritePointer,
        changes: &ChangeSet,
        written: Vec<Write>,
        writes: FeedWrites<'_>,
    ) -> Result<CommitNumber, Error> {
        let (sent, FeedWrites { feed, staged, bytes }) = (changes.clone(), writes);
        let (piece, _) = writes.without_validation().expect("the product has built it");
        let (index, last) = (piece.staged, piece.bytes.to_vec());
        self.world.with(move |world| world.submit(tx, sent, written, index, last)).await;
        let (mut settles, mut is_in_doubt) = (false, false);
        let outcome = loop {
            let job = Job::new(JobKind::Task, if settles { Call::Settle(tx) } else { Call::Commit(tx, false) });
            let payload = Payload::Writes(feed, staged, bytes.to_vec());
            match self.send(Job { changes: changes.clone(), ..job }, payload).await {
                Some(
                    CallResult::Committed(
                        Ok(csn) | Err(CommitError::NotInProgress { ended: Status::Committed(csn), .. }),
                    )
                    | CallResult::Status(Status::Committed(csn)),
                ) => break Ok(csn),
                Some(CallResult::Committed(Err(error))) => break Err(Error::Refused(error)),
                // An earlier copy of the commit may still arrive, and the validation would take its entry for a rival's.
                Some(CallResult::Feed(Err(FeedError::NeedsValidation { .. }))) if is_in_doubt => settles = true,
                Some(CallResult::Feed(Err(error))) => break Err(error.into()),
                Some(CallResult::Status(_)) => break Err(Error::RefusalLost { tx }),
                _ => settles |= self.world.with(|world| world.rng.bool()).await,
            }
            is_in_doubt = true;
            self.rest().await;
        };
        if let Ok(csn) = outcome {
            self.world.with(move |world| world.recorder.ended(tx, Some(csn.0), world.clock.now_us())).await;
            self.world.with(move |world| world.probe_commit(tx, csn.0)).await;
        }
        if let Err(Error::Refused(CommitError::Conflict { csn, .. })) = outcome {
            self.world.with(move |world| world.probe_conflict(tx, csn.0)).await;
        }
        self.stall().await;
        outcome
    }
}

impl World {
    /// Tells the model what a transaction is about to request.
    fn submit(&mut self, tx: WritePointer, changes: ChangeSet, writes: Vec<Write>, staged: u32, last: Vec<u8>) {
        let acked_csn = self.received.csn();
        self.recorder.commit_requested(tx, self.clock.now_us());
        self.reference.feed.send(tx, staged, last);
        if let Some(known) = self.reference.transaction_mut(tx) {
            known.submitted = Some(Submitted { changes, writes, acked_csn });
        }
    }
}

impl Io for SimIo {
    async fn feed(&self, request: FeedRequest) -> Result<FeedReply, Error> {
        if let FeedRequest::Stage { tx, index, bytes, .. } = request.clone() {
            self.world.with(move |world| world.reference.feed.send(tx, index, bytes)).await;
        }
        if matches!(&request, FeedRequest::Remap(_, remap) if remap.gains.is_some()) {
            self.stall_often().await;
        }
        let after = if let FeedRequest::Follow(follow) = &request { follow.after } else { None };
        let result = self.send(Job::new(JobKind::Task, Call::Feed), Payload::Request(request)).await;
        self.stall().await;
        match result {
            Some(CallResult::Feed(Ok(FeedReply::Page(mut page)))) if LoggedBug::HistoryNotOffered.is_injected() => {
                page.start = self.world.with(|world| world.reference.feed.start).await.min(page.last);
                if after.is_some_and(|after| after.csn < page.start) {
                    let start = FeedPosition { timeline: page.timeline, csn: page.start };
                    return Err(FeedError::BeforeTail { start }.into());
                }
                Ok(FeedReply::Page(page))
            }
            Some(CallResult::Feed(reply)) => Ok(reply?),
            other => Err(unanswered(other)),
        }
    }

    async fn snapshot(&self) -> Result<Arc<Snapshot>, Error> {
        let snapshot = self.take_snapshot().await;
        self.stall().await;
        snapshot
    }

    async fn begin(&self) -> Result<Begun, Error> {
        let begun = self.begin_as(None).await;
        self.stall().await;
        begun
    }

    async fn begin_labeled(&self, label: &'static str) -> Result<Begun, Error> {
        let begun = self.begin_as(Some(label)).await;
        self.stall().await;
        begun
    }

    async fn commit(&self, tx: WritePointer, reads: ChangeIds, writes: FeedWrites<'_>) -> Result<CommitNumber, Error> {
        let changes = ChangeSet { reads, ..ChangeSet::default() };
        let committed = self.commit_as(tx, &changes, Vec::new(), writes).await;
        let is_folded = committed.is_ok();
        self.world.with(move |world| world.probes.hit_logged(LoggedProbe::Folded, is_folded)).await;
        committed
    }

    async fn commit_changes(
        &self,
        tx: WritePointer,
        changes: ChangeSet,
        writes: FeedWrites<'_>,
    ) -> Result<CommitNumber, Error> {
        let mut written = Vec::new();
        // The reaper stages no piece of its entries.
        if writes.staged == 0 {
            let entry = writes.bytes.to_vec();
            written = self.world.with(move |world| world.note_internal_entry(tx, &entry)).await;
        }
        self.commit_as(tx, &changes, written, writes).await
    }

    async fn commit_marker(&self, tx: WritePointer, writes: FeedWrites<'_>) -> Result<CommitNumber, Error> {
        self.commit_as(tx, &ChangeSet::default(), Vec::new(), writes).await
    }

    async fn abort(&self, tx: WritePointer) -> Result<(), Error> {
        match self.call(Call::Abort(tx)).await {
            Some(CallResult::Status(Status::Aborted | Status::Invalid(_))) => {
                self.world.with(move |world| world.recorder.ended(tx, None, world.clock.now_us())).await;
                Ok(())
            }
            Some(CallResult::Status(_)) => Ok(()),
            other => Err(unanswered(other)),
        }
    }

    async fn clean_bound(&self) -> Result<CleanBound, Error> {
        match self.call(Call::Store(StoreRequest::CleanBound)).await {
            Some(CallResult::Store(StoreReply::CleanBound(bounds))) => Ok(bounds),
            other => Err(unanswered(other)),
        }
    }

    async fn short_bound(&self) -> Result<WritePointer, Error> {
        match self.feed(FeedRequest::ShortBound).await? {
            FeedReply::ShortBound(bound) => Ok(bound),
            other => panic!("unexpected reply: {other:?}"),
        }
    }

    fn is_short_of_room_for_versions(&self, _store: usize) -> bool {
        self.collects_early
    }

    fn is_embedded(&self, _store: usize) -> bool {
        self.has_embedded_stores
    }

    fn folds_promptly(&self, _store: usize) -> bool {
        self.folds_promptly
    }

    /// The model answers in the sequencer's place. Other checks compare the sequencer's statuses with the model.
    async fn is_open(&self, tx: WritePointer) -> Result<bool, Error> {
        let is_open = self.world.with(move |world| world.is_still_open(Some(tx))).await;
        self.stall().await;
        Ok(is_open)
    }

    async fn register(&self, name: &StoreName) -> Result<(), Error> {
        match self.call(Call::Store(StoreRequest::Register { name: registration(name) })).await {
            Some(CallResult::Store(StoreReply::Registered(registered))) => Ok(registered.map(drop)?),
            other => Err(unanswered(other)),
        }
    }

    async fn is_registered(&self, name: &StoreName) -> Result<bool, Error> {
        match self.call(Call::Store(StoreRequest::Pruning)).await {
            Some(CallResult::Store(StoreReply::Pruning(report))) => {
                Ok(report.stores.iter().any(|(known, _)| known.as_str() == registration(name)))
            }
            other => Err(unanswered(other)),
        }
    }

    async fn report_cleaned(&self, name: &StoreName, bound: WritePointer) -> Result<(), Error> {
        match self.call(Call::Store(StoreRequest::Cleaned { name: registration(name), bound })).await {
            Some(CallResult::Store(StoreReply::Cleaned(cleaned))) => Ok(cleaned?),
            other => Err(unanswered(other)),
        }
    }

    /// Each list is a start of all names.
    fn unlisted(&self, name: &StoreName) -> usize {
        STORE_NAMES.iter().position(|known| *known == name.as_str()).expect("a store of the run")
    }

    async fn manifest(&self, store: usize) -> Result<Option<Vec<u8>>, StoreError> {
        self.store(store, async |link| link.manifest().await).await
    }

    async fn create(
        &self,
        store: usize,
        manifest: &[u8],
        partitions: &[Partition],
        header: Header,
    ) -> Result<Vec<u8>, StoreError> {
        self.store(store, async |link| link.create(manifest, partitions, header).await).await
    }

    async fn add(&self, store: usize, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        self.store(store, async |link| link.add(partition, header).await).await
    }

    async fn read(&self, store: usize, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        self.store(store, async |link| link.read(reads).await).await
    }

    async fn apply(&self, store: usize, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        self.store(store, async |link| link.apply(steps.iter().map(SentStep::of).collect()).await).await
    }

    async fn replace_header(
        &self,
        store: usize,
        partition: Partition,
        old: Header,
        new: Header,
    ) -> Result<Option<Header>, StoreError> {
        if new.is_draft() && !old.is_draft() {
            self.stall_often().await;
        }
        self.store(store, async |link| link.replace_header(partition, old, new).await).await
    }

    async fn confirm(
        &self,
        store: usize,
        partitions: &[Partition],
        _: u32,
        _: Duration,
    ) -> Result<Confirmation, StoreError> {
        self.store(store, async |link| link.confirm(partitions).await).await
    }

    fn now(&self) -> Duration {
        Duration::from_micros(self.clock.now_us())
    }

    fn random(&self) -> u64 {
        self.rng.borrow_mut().u64(..)
    }

    async fn pause(&self, time: Duration) {
        self.world.sleep(move |_| time.as_micros() as u64).await;
    }
}
