//! The kit's sequencer as a coordinator that can lose messages. Its bounds for cleaning wait for no clock.

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use seriatim_kit::TestSequencer;
use seriatim_kv::core::feed::validation::Validation;
use seriatim_kv::core::feed::{FeedError, FeedId, FeedReply, FeedRequest, FeedWrites};
use seriatim_kv::core::{
    BeginOptions, ChangeSet, CleanBound, CommitError, CommitNumber, InvalidCause, Priority, RegisteredStore, Snapshot,
    Status, StoreName, WritePointer,
};
use seriatim_kv::{
    BeginFailure, Begun, ChainedBegins, CommitFailure, Coordinator, FeedFailure, StoreFailure, Table, TransportError,
    WritesFailure,
};
use seriatim_wire::SequencerId;

use super::is_applier;

/// A fault for the next commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitFault {
    /// The client notices that it cannot send.
    NotSent,
    /// The request is lost on the way.
    RequestLost,
    /// The reply is lost on the way.
    ReplyLost,
    /// All open transactions end before it arrives, as in a failover.
    Ended,
}

/// The faults of further calls.
#[derive(Default)]
pub struct Script {
    pub faults: VecDeque<CommitFault>,
    /// What happens while the next commit is on its way. It may make commits itself.
    pub before_commit: Option<Box<dyn FnOnce() + Send>>,
    /// While set, every call fails.
    pub unreachable: bool,
    /// While set, each commit sets `unreachable`.
    pub disconnects_after_commit: bool,
    /// While it is set no store's acknowledgement arrives.
    pub drops_store_reports: bool,
    /// Replaces the default maximum age of a snapshot.
    pub snapshot_age: Option<Duration>,
    /// The intervals of pointers that snapshots show as lost in a crash.
    skipped: Vec<(u64, u64)>,
}

pub struct Sequencer {
    id: SequencerId,
    sequencer: TestSequencer,
    script: Mutex<Script>,
    /// The settled pointers of readers without a transaction.
    readers: Mutex<Vec<WritePointer>>,
}

impl Default for Sequencer {
    fn default() -> Sequencer {
        Sequencer::starting_at(WritePointer(1))
    }
}

impl Deref for Sequencer {
    type Target = TestSequencer;

    fn deref(&self) -> &TestSequencer {
        &self.sequencer
    }
}

impl Sequencer {
    /// A sequencer whose first transaction gets this pointer.
    pub fn starting_at(first: WritePointer) -> Sequencer {
        Sequencer {
            id: SequencerId(fastrand::u128(1..)),
            sequencer: TestSequencer::new(first),
            script: Mutex::default(),
            readers: Mutex::default(),
        }
    }

    pub fn script(&self) -> MutexGuard<'_, Script> {
        self.script.lock().unwrap()
    }

    /// Registers a reader without a transaction.
    pub fn add_reader(&self, snapshot: &Snapshot) {
        self.readers.lock().unwrap().push(snapshot.settled());
    }

    /// That reader has gone.
    pub fn remove_reader(&self, snapshot: &Snapshot) {
        let mut readers = self.readers.lock().unwrap();
        let at = readers.iter().position(|settled| *settled == snapshot.settled()).expect("it was added");
        readers.remove(at);
    }

    /// Skips pointers as a crash does. They then stand still until the test lets time pass.
    pub fn crash_skipping_ms(&self, ms: u64) {
        let first = WritePointer(self.sequencer.last().0 + 1);
        self.sequencer.pass_ms(ms);
        self.script().skipped.push((first.0, WritePointer::at_ms(first.ms_since_epoch() + ms).0));
    }

    fn with_skipped(&self, mut snapshot: Arc<Snapshot>) -> Arc<Snapshot> {
        for interval in &self.script().skipped {
            Arc::make_mut(&mut Arc::make_mut(&mut snapshot).invalid).intervals.push(*interval);
        }
        snapshot
    }

    /// The invalid transactions.
    pub fn invalid(&self) -> Vec<WritePointer> {
        self.sequencer.snapshot().invalid.pointers.iter().collect()
    }

    /// Begins a transaction and invalidates it, as the death of its client does.
    pub fn leave_invalid(&self) -> WritePointer {
        let tx = self.sequencer.begin(BeginOptions::default(), 1, None).unwrap().first;
        assert!(self.sequencer.invalidate(tx, InvalidCause::Asked));
        tx
    }

    /// Commits a key without a store write.
    pub fn commit_of_another(&self, table: &Table, key: &[u8]) {
        let writes = [table.change_id(key).unwrap()].into_iter().collect();
        self.sequencer.another_commits(&ChangeSet { writes, ..ChangeSet::default() }, None);
    }

    /// Lets a commit arrive. No other commit is made while the script is locked.
    fn arrive(&self) -> Result<MutexGuard<'_, Script>, CommitFailure> {
        let before_commit = self.script().before_commit.take();
        if let Some(act) = before_commit {
            act();
        }
        self.reach().map_err(CommitFailure::Transport)?;
        Ok(self.script())
    }

    /// Makes a commit, under the next fault.
    fn send_in(
        &self,
        mut script: MutexGuard<'_, Script>,
        commit: impl FnOnce(&TestSequencer) -> Result<CommitNumber, CommitError>,
    ) -> Result<CommitNumber, CommitFailure> {
        let sequencer = &self.sequencer;
        script.unreachable |= script.disconnects_after_commit;
        match script.faults.pop_front() {
            None => Ok(commit(sequencer)?),
            Some(CommitFault::Ended) => {
                sequencer.unended().iter().for_each(|open| _ = sequencer.abort(open.tx));
                Ok(commit(sequencer)?)
            }
            Some(CommitFault::NotSent) => Err(CommitFailure::Transport(no_answer())),
            Some(CommitFault::RequestLost) => Err(CommitFailure::Unknown(no_answer())),
            Some(CommitFault::ReplyLost) => {
                let _unheard = commit(sequencer);
                Err(CommitFailure::Unknown(no_answer()))
            }
        }
    }

    fn reach(&self) -> Result<&TestSequencer, TransportError> {
        if self.script().unreachable { Err(no_answer()) } else { Ok(&self.sequencer) }
    }
}

fn no_answer() -> TransportError {
    TransportError::new("no answer", true)
}

impl Coordinator for Sequencer {
    fn id(&self) -> SequencerId {
        self.id
    }

    fn snapshot_age_max(&self) -> Duration {
        self.script().snapshot_age.unwrap_or(seriatim_kv::SNAPSHOT_AGE_MAX)
    }

    /// Ignores the options, so that a transaction may begin past its deadline.
    fn begin(&self, _: BeginOptions) -> Result<Begun, BeginFailure> {
        let begun = self.reach()?.begin(BeginOptions::default(), 1, None)?;
        Ok(Begun { tx: begun.first, snapshot: self.with_skipped(begun.snapshot) })
    }

    fn begin_labeled(&self, options: BeginOptions, _: &str) -> Result<Begun, BeginFailure> {
        Coordinator::begin(self, options)
    }

    fn begin_all(&self, all: &[(BeginOptions, Option<Arc<str>>)]) -> Vec<Result<Begun, BeginFailure>> {
        all.iter().map(|(options, _)| Coordinator::begin(self, *options)).collect()
    }

    fn has_queues(&self) -> bool {
        false
    }

    fn begin_with_priority(
        &self,
        _: BeginOptions,
        _: Option<&str>,
        _: &Priority,
        _: Option<WritePointer>,
    ) -> Result<Option<Begun>, BeginFailure> {
        unreachable!("this sequencer has no queues")
    }

    /// Keeps no rows, and so leaves every range to the committing process.
    fn commit_to_feed(
        &self,
        tx: WritePointer,
        changes: &ChangeSet,
        feed: FeedId,
        writes: &[u8],
        validation: Option<&Validation>,
    ) -> Result<CommitNumber, WritesFailure> {
        let script = self.arrive()?;
        if validation.is_some_and(|it| !it.is_plain() && it.ranges_validated_to < self.sequencer.snapshot().csn) {
            return Err(FeedError::NeedsValidation { needs_ids: false }.into());
        }
        Ok(self.send_in(script, |sequencer| sequencer.commit_with_writes(tx, changes, feed, writes))?)
    }

    fn commit_all(
        &self,
        all: &[(WritePointer, &ChangeSet, FeedWrites<'_>)],
        _: &mut ChainedBegins,
    ) -> Vec<Result<CommitNumber, WritesFailure>> {
        all.iter()
            .map(|(tx, changes, writes)| self.commit_to_feed(*tx, changes, writes.feed, writes.bytes, None))
            .collect()
    }

    fn commit_empty(&self, tx: WritePointer) -> Result<CommitNumber, CommitFailure> {
        self.send_in(self.arrive()?, |sequencer| sequencer.commit(tx, &ChangeSet::default()))
    }

    fn feed(&self, request: FeedRequest) -> Result<FeedReply, FeedFailure> {
        match request {
            FeedRequest::HoldShortBound { .. } => Ok(self.reach().map(|_| FeedReply::ShortBound(WritePointer(0)))?),
            request => Ok(self.reach()?.feed(request)?),
        }
    }

    fn abort(&self, tx: WritePointer) -> Result<Status, TransportError> {
        Ok(self.reach()?.abort(tx))
    }

    fn abandon(&self, tx: WritePointer) {
        drop(Coordinator::abort(self, tx));
    }

    fn status(&self, tx: WritePointer) -> Result<Status, TransportError> {
        Ok(self.reach()?.status(tx))
    }

    fn settle(&self, tx: WritePointer) -> Result<Status, TransportError> {
        Ok(self.reach()?.settle(tx))
    }

    fn snapshot(&self) -> Result<Arc<Snapshot>, TransportError> {
        Ok(self.with_skipped(self.reach()?.snapshot()))
    }

    /// Has no such bound, so stores never overwrite a version, and tests can count them.
    fn short_bound(&self) -> Result<WritePointer, TransportError> {
        Ok(WritePointer(0))
    }

    fn limited_to(&self, _: Duration) -> Option<Box<dyn Coordinator>> {
        None
    }

    fn entries(&self) -> Result<Vec<(StoreName, RegisteredStore)>, TransportError> {
        Ok(self.reach()?.registry())
    }

    fn try_remove(&self, name: &StoreName) {
        self.sequencer.remove_store(name);
    }

    fn register_store(&self, name: &StoreName) -> Result<bool, StoreFailure> {
        Ok(self.reach()?.register_store(name))
    }

    /// No test writes after its transaction has ended, so the clean bound waits for no deadline. Tests clean when they are ready.
    fn clean_bound(&self) -> Result<CleanBound, TransportError> {
        if is_applier() {
            return Ok(CleanBound::default());
        }
        let clean = self.reach()?.snapshot().settled();
        let open = self.sequencer.unended().into_iter().map(|open| open.settled);
        let visible = open.chain(self.readers.lock().unwrap().iter().copied()).fold(clean, Ord::min);
        Ok(CleanBound { clean, visible })
    }

    fn store_cleaned(&self, name: &StoreName, bound: WritePointer) -> Result<(), StoreFailure> {
        if self.script().drops_store_reports {
            return Err(no_answer().into());
        }
        let name = name.split_run().map_or_else(|| name.clone(), |(bookmark, _)| bookmark);
        Ok(self.reach()?.store_cleaned(&name, bound)?)
    }
}
