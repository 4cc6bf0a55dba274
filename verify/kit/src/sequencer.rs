//! The real sequencer without its log and its clock.

use std::sync::{Arc, Mutex, MutexGuard};

use seriatim_core::event::{Event, PointerContext};
use seriatim_core::feed::{FeedError, FeedId, FeedReply, FeedRequest, HolderLimits, Release};
use seriatim_core::{
    Advice, Applied, BeginError, BeginOptions, Begun, ChangeSet, Checkpointing, CommitError, CommitNumber, Decision,
    End, InvalidCause, LabelId, Limits, OUTCOMES_MAX_DEFAULT, OpenTransaction, Owner, Published, Publisher,
    RegisteredStore, Resume, Scratch, Sequencer, SequencerTime, Snapshot, Status, StoreName, StoreRefusal, Submission,
    WritePointer,
};
use seriatim_core::{FeedChange, FeedRecord, HolderChange, LoggedEntry};

use crate::mutex::lock;

/// Time stands still, so nothing expires.
const NOW: SequencerTime = SequencerTime(0);

/// A [`Sequencer`] that publishes each decision at once, and hands out consecutive pointers. The same calls give the same
/// answers. Tests of clients put their faults in front of it.
pub struct TestSequencer(Mutex<State>);

struct State {
    core: Arc<Sequencer>,
    publisher: Publisher,
    published: Published,
    begun: Vec<WritePointer>,
}

impl TestSequencer {
    /// An empty sequencer whose first pointer is `first`.
    pub fn new(first: WritePointer) -> TestSequencer {
        let mut published = Published::new(OUTCOMES_MAX_DEFAULT);
        start_run(&mut published, first);
        let (csn, snapshot, window_end) = (published.csn(), published.next_snapshot(), published.window_end());
        let from = Resume { next: first, window_end, csn, index_floor: csn, snapshot, open: vec![], batches: vec![] };
        let limits = Limits {
            open_max: 1 << 14,
            conflict_index_bytes: 4 << 20,
            event_ring_slots: 16,
            winners: 1 << 14,
            ..Limits::default()
        };
        let (core, publisher) = seriatim_core::resume(limits, from);
        TestSequencer(Mutex::new(State { core, publisher, published, begun: Vec::new() }))
    }

    /// Begins `count` transactions.
    pub fn begin(&self, options: BeginOptions, count: u32, label: Option<&str>) -> Result<Begun, BeginError> {
        self.decide(|state| {
            let begun = state.core.begin(NOW, &options, count, state.owner(label))?;
            state.begun.extend((begun.first.0..).take(count as usize).map(WritePointer));
            Ok(begun)
        })
    }

    /// The first step of a commit in two steps.
    pub fn can_commit(&self, tx: WritePointer, changes: &ChangeSet) -> Result<(), CommitError> {
        self.decide(|state| match state.core.can_commit(NOW, tx, changes, &mut Scratch::default()) {
            Advice::Passes { .. } => Ok(()),
            Advice::Fails(error) | Advice::Refused { error, .. } => Err(error),
            Advice::Ending { .. } | Advice::Unknown => Err(state.not_in_progress(tx)),
        })
    }

    /// Decides a commit.
    pub fn commit<'c>(&self, tx: WritePointer, what: impl Into<Submission<'c>>) -> Result<CommitNumber, CommitError> {
        self.decide(|state| state.commit(tx, what.into()))
    }

    /// Decides a commit, and logs its writes in one piece. The feed must exist, and its tail has no limit.
    pub fn commit_with_writes(
        &self,
        tx: WritePointer,
        changes: &ChangeSet,
        feed: FeedId,
        bytes: &[u8],
    ) -> Result<CommitNumber, CommitError> {
        let entries = vec![LoggedEntry { tx, label: None, staged: 0, bytes }];
        self.decide(|state| {
            state.commit(tx, changes.into()).inspect(|_| state.log(&FeedRecord::Entries { feed, entries }))
        })
    }

    /// Answers the requests about feeds that a database makes for its stores. A follow does not wait.
    pub fn feed(&self, request: FeedRequest) -> Result<FeedReply, FeedError> {
        let state = &mut *self.state();
        let (feeds, csn) = (state.published.feeds(), state.published.csn());
        let (feed, change) = match request {
            FeedRequest::List(feed) => return Ok(FeedReply::Feeds(feeds.list(feed, u64::MAX))),
            FeedRequest::Follow(follow) => return feeds.follow(&follow, csn).map(FeedReply::Page),
            FeedRequest::Create { feed, stores } => (feed, FeedChange::Create(stores)),
            FeedRequest::Release(Release { feed, holder, to, replicas, confirmed, map }) => {
                (feed, FeedChange::Holder(holder, HolderChange::Release { to, replicas, confirmed, map }))
            }
            FeedRequest::Hold { feed, holder, from, limits } => {
                let limits = limits.unwrap_or(HolderLimits { age_ms: 60_000, bytes: 1 << 30 });
                (feed, FeedChange::Holder(holder, HolderChange::Hold { from, limits }))
            }
            FeedRequest::RemoveHolder { feed, holder } => (feed, FeedChange::Holder(holder, HolderChange::Remove)),
            FeedRequest::Remap(feed, remap) => (feed, FeedChange::Remap(remap)),
            _ => return Err(FeedError::Unsupported),
        };
        state.published.keep_feed_answers();
        state.log(&FeedRecord::Change { feed, change });
        state.published.take_feed_answers().pop().expect("a change has an answer")
    }

    /// The pointer of a transaction's checkpoint, counted from 1.
    pub fn checkpoint(&self, tx: WritePointer, number: u32) -> Result<WritePointer, CommitError> {
        self.decide(|state| match state.core.checkpoint(NOW, tx, number) {
            Checkpointing::Taken { pointer, .. } => Ok(pointer),
            Checkpointing::Repeated => Ok(state.published.checkpoints(tx)[number as usize - 1]),
            Checkpointing::Refused { error, .. } | Checkpointing::Denied(error) => Err(error),
            Checkpointing::Ending { .. } | Checkpointing::Unknown => Err(state.not_in_progress(tx)),
        })
    }

    /// Aborts a transaction, also an invalid one, and returns its status.
    pub fn abort(&self, tx: WritePointer) -> Status {
        self.decide(|state| {
            if state.core.abort(tx) == End::Unknown {
                apply(&mut state.published, &Event::Aborted { tx });
            }
        });
        self.status(tx)
    }

    /// Invalidates a transaction. False if it had ended.
    pub fn invalidate(&self, tx: WritePointer, cause: InvalidCause) -> bool {
        self.decide(|state| matches!(state.core.invalidate(tx, cause), End::Ended { .. }))
    }

    /// Invalidates an open transaction, and returns its status.
    pub fn settle(&self, tx: WritePointer) -> Status {
        self.decide(|state| state.core.settle(tx));
        self.status(tx)
    }

    /// The first of `count` timestamps.
    pub fn timestamps(&self, count: u32) -> Result<WritePointer, BeginError> {
        self.decide(|state| Ok(state.core.timestamps(count)?.0))
    }

    /// Forgets all transactions, and returns the next pointer.
    pub fn reset(&self) -> WritePointer {
        self.decide(|state| {
            let floor = state.publisher.reset();
            apply(&mut state.published, &Event::Reset { floor });
            floor
        })
    }

    /// Registers a store. False if it was registered.
    pub fn register_store(&self, name: &StoreName) -> bool {
        self.decide(|State { published, .. }| {
            let is_new = published.stores().get(name.as_str()).is_none();
            apply(published, &Event::StoreRegistered { name: name.clone(), at_ms: 0 });
            is_new
        })
    }

    /// Removes a store or a bookmark from the registry.
    pub fn remove_store(&self, name: &StoreName) {
        self.decide(|State { published, .. }| apply(published, &Event::StoreRemoved { name: name.clone() }));
    }

    /// The registered stores, and the bookmarks.
    pub fn registry(&self) -> Vec<(StoreName, RegisteredStore)> {
        let state = self.state();
        let stores = state.published.stores();
        stores.bookmarks().chain(stores.iter()).map(|(name, entry)| (name.clone(), *entry)).collect()
    }

    /// Takes a store's report, and forgets the invalid transactions that all stores have cleaned.
    pub fn store_cleaned(&self, name: &StoreName, bound: WritePointer) -> Result<(), StoreRefusal> {
        self.decide(|State { published, .. }| {
            published.stores().get(name.as_str()).ok_or(StoreRefusal::Unknown)?;
            apply(published, &Event::StoreCleaned { name: name.clone(), bound, at_ms: 0 });
            Ok(())
        })
    }

    /// Commits these changes as another client, and returns its transaction. [`TestSequencer::begun`] omits that.
    pub fn another_commits(&self, changes: &ChangeSet, label: Option<&str>) -> WritePointer {
        let begun = self.decide(|state| state.core.begin(NOW, &BeginOptions::default(), 1, state.owner(label)));
        let tx = begun.expect("no limit is reached").first;
        self.commit(tx, changes).expect("its snapshot is the newest");
        tx
    }

    /// Brings an open transaction to this status behind its client's back. It is refused for a conflict with a new
    /// transaction, and forgotten by a reset.
    pub fn another_ends(&self, tx: WritePointer, status: Status) {
        match status {
            Status::Committed(_) => _ = self.commit(tx, &ChangeSet::default()),
            Status::Aborted => _ = self.abort(tx),
            Status::Invalid(cause) => _ = self.invalidate(tx, cause),
            Status::Refused => {
                let changes = ChangeSet::of_writes([b"contended".as_slice()]);
                self.another_commits(&changes, None);
                _ = self.commit(tx, &changes);
            }
            _ => _ = self.reset(),
        }
        assert_eq!(self.status(tx), status);
    }

    /// Makes the next pointers this much later.
    pub fn pass_ms(&self, ms: u64) {
        self.decide(|State { publisher, published, .. }| {
            publisher.tick(publisher.next_pointer().ms_since_epoch() + ms).map(|tick| apply(published, &tick))
        });
    }

    /// Starts a new run, as after a clean stop. All state is kept.
    pub fn restart(&self) {
        let State { publisher, published, .. } = &mut *self.state();
        let next = publisher.next_pointer();
        apply(published, &Event::Stop { next });
        start_run(published, next);
        publisher.publish(published.next_snapshot());
    }

    /// The newest snapshot.
    pub fn snapshot(&self) -> Arc<Snapshot> {
        self.state().core.snapshot()
    }

    /// The status of a transaction.
    pub fn status(&self, tx: WritePointer) -> Status {
        self.state().published.status(tx)
    }

    /// The transactions that are open or refused.
    pub fn unended(&self) -> Vec<OpenTransaction> {
        self.state().published.iter_open().collect()
    }

    /// All transactions so far, oldest first.
    pub fn begun(&self) -> Vec<WritePointer> {
        self.state().begun.clone()
    }

    /// The newest transaction.
    pub fn last(&self) -> WritePointer {
        *self.state().begun.last().expect("a transaction has begun")
    }

    /// The status of the newest transaction.
    pub fn last_status(&self) -> Status {
        self.status(self.last())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    /// Makes a decision and publishes its events.
    fn decide<T>(&self, decide: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state();
        let answer = decide(&mut state);
        let State { core, publisher, published, .. } = &mut *state;
        let mut applied = Vec::new();
        publisher.drain(usize::MAX, |_, event| applied.push(apply(published, &event)));
        for applied in applied {
            if let Applied::Ended { tx, .. } = applied {
                publisher.forget(tx);
            }
        }
        if published.differs_from(&core.snapshot()) {
            publisher.publish(published.next_snapshot());
        }
        answer
    }
}

impl State {
    fn owner(&self, label: Option<&str>) -> Owner {
        Owner { session: 0, label: label.map_or(LabelId::NONE, |label| self.core.label_id(label)) }
    }

    fn commit(&self, tx: WritePointer, what: Submission<'_>) -> Result<CommitNumber, CommitError> {
        match self.core.commit(NOW, tx, what, &mut Scratch::default()) {
            Decision::Committed { csn, .. } => Ok(csn),
            Decision::Refused { error, .. } | Decision::Denied(error) => Err(error),
            Decision::Ending { .. } | Decision::Unknown => Err(self.not_in_progress(tx)),
        }
    }

    fn log(&mut self, record: &FeedRecord<'_>) {
        self.published.apply_feed_record::<Box<dyn std::error::Error>>(record).expect("the feed exists");
    }

    fn not_in_progress(&self, tx: WritePointer) -> CommitError {
        CommitError::NotInProgress { tx, ended: self.published.status(tx) }
    }
}

/// Starts a run whose window of pointers never runs out.
fn start_run(published: &mut Published, first: WritePointer) {
    apply(published, &Event::Start { boot: published.boot() + 1, first, time: NOW });
    apply(published, &Event::Window { end: WritePointer(1 << 61) });
}

/// Applies an event as if it were read from the log.
fn apply(published: &mut Published, event: &Event) -> Applied {
    let mut bytes = Vec::new();
    event.encode(&mut PointerContext::default(), &mut bytes);
    let event = Event::decode(event.kind() as u8, &bytes, &mut PointerContext::default()).expect("an event decodes");
    published.apply(&event).expect("the sequencer's events are consistent")
}
