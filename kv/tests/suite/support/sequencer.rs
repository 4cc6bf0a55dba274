//! A sequencer without any cleverness: one lock, plain maps, everything remembered for ever.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use seriatim_kv::core::{
    BeginOptions, ChangeId, ChangeSet, CleanBound, CommitError, CommitNumber, InvalidCause, InvalidSet, PointerSet,
    Snapshot, Status, StoreName, StoreRefusal, WritePointer,
};
use seriatim_kv::{BeginFailure, Begun, CommitFailure, Coordinator, StoreFailure, Table, TransportError};

/// A fault for the next commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitFault {
    /// The client notices that it cannot send.
    NotSent,
    /// The request is lost on the way.
    RequestLost,
    /// The reply is lost on the way.
    ReplyLost,
}

#[derive(Default)]
pub struct Sequencer {
    state: Mutex<State>,
    pub faults: Mutex<VecDeque<CommitFault>>,
    /// While set, every call fails.
    pub unreachable: AtomicBool,
    /// While set, each commit sets `unreachable`.
    pub disconnects_after_commit: AtomicBool,
    /// While it is set no store's acknowledgement arrives.
    pub drops_store_reports: AtomicBool,
    /// Replaces the default maximum age of a snapshot.
    pub snapshot_age: Mutex<Option<Duration>>,
}

#[derive(Default)]
struct State {
    last_pointer: u64,
    csn: u64,
    /// Greatest pointer that has ended.
    read_pointer: u64,
    /// The status of each transaction, and the commit number of its snapshot.
    transactions: BTreeMap<WritePointer, (Status, CommitNumber)>,
    /// The last commit that wrote or marked an id.
    writers: HashMap<ChangeId, (CommitNumber, WritePointer)>,
    /// The settled pointer of each transaction's snapshot.
    settled: BTreeMap<WritePointer, WritePointer>,
    /// The settled pointers of readers without a transaction.
    readers: Vec<WritePointer>,
    /// The bound that each store has reported as cleaned.
    stores: BTreeMap<StoreName, WritePointer>,
}

impl Sequencer {
    pub fn status(&self, tx: WritePointer) -> Status {
        self.state().status(tx)
    }

    /// The last transaction that has begun.
    pub fn last(&self) -> WritePointer {
        WritePointer(self.state().last_pointer)
    }

    /// The status of the newest transaction.
    pub fn last_status(&self) -> Status {
        self.status(self.last())
    }

    /// Transactions that are open or refused.
    pub fn unended(&self) -> usize {
        self.state().transactions.values().filter(|(status, _)| is_unended(*status)).count()
    }

    /// Transactions begun so far.
    pub fn begun(&self) -> usize {
        self.state().transactions.len()
    }

    /// Makes the next pointers this much later.
    pub fn pass_ms(&self, ms: u64) {
        self.state().last_pointer += WritePointer::at_ms(ms).0;
    }

    /// Registers a reader without a transaction.
    pub fn add_reader(&self, snapshot: &Snapshot) {
        self.state().readers.push(snapshot.settled());
    }

    /// That reader has gone.
    pub fn remove_reader(&self, snapshot: &Snapshot) {
        let mut state = self.state();
        let at = state.readers.iter().position(|settled| *settled == snapshot.settled()).expect("it was added");
        state.readers.remove(at);
    }

    /// The invalid transactions.
    pub fn invalid(&self) -> Vec<WritePointer> {
        self.state().snapshot().invalid.pointers.iter().collect()
    }

    /// Commits a key without a transaction entry or a store write.
    pub fn commit_of_another(&self, table: &Table, key: &[u8]) {
        let mut state = self.state();
        state.csn += 1;
        let csn = CommitNumber(state.csn);
        state.writers.insert(table.change_id(key).unwrap(), (csn, WritePointer(0)));
    }

    /// Aborts without a rollback, like an operator or a faulty client.
    pub fn abort_externally(&self, tx: WritePointer) {
        self.state().end(tx, Status::Aborted);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn check_reachable(&self) -> Result<(), TransportError> {
        if self.unreachable.load(Ordering::SeqCst) { Err(no_answer()) } else { Ok(()) }
    }

    fn decide(&self, tx: WritePointer, changes: &ChangeSet) -> Result<CommitNumber, CommitError> {
        let mut state = self.state();
        let (status, snapshot) = state.transactions[&tx];
        if status != Status::Open {
            return Err(CommitError::NotInProgress { tx, ended: status });
        }
        for id in changes.writes.iter().chain(&changes.reads) {
            if let Some(&(csn, winner)) = state.writers.get(id)
                && csn > snapshot
            {
                state.transactions.insert(tx, (Status::Refused, snapshot));
                return Err(CommitError::Conflict { tx, change_id: id.0, csn, winner: Some(winner), label: None });
            }
        }
        state.csn += 1;
        let csn = CommitNumber(state.csn);
        state.writers.extend(changes.writes.iter().chain(&changes.marks).map(|id| (*id, (csn, tx))));
        state.end(tx, Status::Committed(csn));
        Ok(csn)
    }
}

impl State {
    fn status(&self, tx: WritePointer) -> Status {
        self.transactions.get(&tx).map_or(Status::Forgotten, |(status, _)| *status)
    }

    fn end(&mut self, tx: WritePointer, status: Status) {
        self.transactions.get_mut(&tx).expect("only what has begun can end").0 = status;
        self.read_pointer = self.read_pointer.max(tx.0);
    }

    fn snapshot(&self) -> Snapshot {
        let pointers = |wanted: fn(Status) -> bool| -> PointerSet {
            let chosen = self.transactions.iter().filter(|(_, (status, _))| wanted(*status));
            chosen.map(|(tx, _)| *tx).collect()
        };
        let invalid = pointers(|status| matches!(status, Status::Invalid(_)));
        Snapshot {
            read_pointer: WritePointer(self.read_pointer),
            csn: CommitNumber(self.csn),
            in_progress: pointers(is_unended),
            invalid: Arc::new(InvalidSet { pointers: invalid, ..InvalidSet::default() }),
            ..Snapshot::default()
        }
    }
}

impl State {
    /// No test writes after its transaction has ended, so the clean bound waits for no deadline.
    fn clean_bound(&self) -> CleanBound {
        let snapshot = self.snapshot();
        let open = self.transactions.iter().filter(|(_, (status, _))| is_unended(*status));
        let open = open.map(|(tx, _)| self.settled[tx]);
        let visible = open.chain(self.readers.iter().copied()).chain([snapshot.settled()]).min();
        CleanBound { clean: snapshot.settled(), visible: visible.expect("there is one") }
    }

    fn prune(&mut self) {
        let bound = self.stores.values().min().copied().unwrap_or_default();
        for (_, (status, _)) in self.transactions.range_mut(..=bound) {
            if matches!(status, Status::Invalid(_)) {
                *status = Status::Forgotten;
            }
        }
    }
}

fn is_unended(status: Status) -> bool {
    matches!(status, Status::Open | Status::Refused)
}

fn no_answer() -> TransportError {
    TransportError { source: "no answer".into(), transient: true }
}

impl Coordinator for Sequencer {
    /// Always replies that different writes are already recorded.
    fn record(&self, tx: WritePointer, _: ChangeSet, _: Vec<seriatim_core::BatchPart>) -> Result<(), CommitFailure> {
        Err(CommitError::NotInProgress { tx, ended: Status::Recorded }.into())
    }

    fn snapshot_age_max(&self) -> Duration {
        self.snapshot_age.lock().unwrap().unwrap_or(seriatim_kv::SNAPSHOT_AGE_MAX)
    }

    fn begin(&self, _: BeginOptions) -> Result<Begun, BeginFailure> {
        self.check_reachable()?;
        let mut state = self.state();
        let snapshot = Arc::new(state.snapshot());
        state.last_pointer += 1;
        let tx = WritePointer(state.last_pointer);
        state.transactions.insert(tx, (Status::Open, snapshot.csn));
        state.settled.insert(tx, snapshot.settled());
        assert!(tx > snapshot.read_pointer, "{tx:?} is not above {:?}", snapshot.read_pointer);
        Ok(Begun { tx, snapshot })
    }

    fn commit(&self, tx: WritePointer, changes: ChangeSet) -> Result<CommitNumber, CommitFailure> {
        self.check_reachable().map_err(CommitFailure::Transport)?;
        self.unreachable.fetch_or(self.disconnects_after_commit.load(Ordering::SeqCst), Ordering::SeqCst);
        let fault = self.faults.lock().unwrap().pop_front();
        match fault {
            None => Ok(self.decide(tx, &changes)?),
            Some(CommitFault::NotSent) => Err(CommitFailure::Transport(no_answer())),
            Some(CommitFault::RequestLost) => Err(CommitFailure::Unknown(no_answer())),
            Some(CommitFault::ReplyLost) => {
                let _unheard = self.decide(tx, &changes);
                Err(CommitFailure::Unknown(no_answer()))
            }
        }
    }

    fn abort(&self, tx: WritePointer) -> Result<Status, TransportError> {
        self.check_reachable()?;
        let mut state = self.state();
        match state.status(tx) {
            Status::Open | Status::Refused | Status::Invalid(_) => state.end(tx, Status::Aborted),
            _ => {}
        }
        Ok(state.status(tx))
    }

    fn invalidate(&self, tx: WritePointer) -> Result<bool, TransportError> {
        self.check_reachable()?;
        let mut state = self.state();
        let unended = is_unended(state.status(tx));
        if unended {
            state.end(tx, Status::Invalid(InvalidCause::Asked));
        }
        Ok(unended)
    }

    fn settle(&self, tx: WritePointer) -> Result<Status, TransportError> {
        self.check_reachable()?;
        let mut state = self.state();
        if state.status(tx) == Status::Open {
            state.end(tx, Status::Invalid(InvalidCause::Settled));
        }
        Ok(state.status(tx))
    }

    fn snapshot(&self) -> Result<Arc<Snapshot>, TransportError> {
        self.check_reachable()?;
        Ok(Arc::new(self.state().snapshot()))
    }

    fn register_store(&self, name: &StoreName) -> Result<bool, StoreFailure> {
        self.check_reachable()?;
        let mut state = self.state();
        let is_new = !state.stores.contains_key(name);
        state.stores.entry(name.clone()).or_default();
        Ok(is_new)
    }

    fn clean_bound(&self) -> Result<CleanBound, TransportError> {
        self.check_reachable()?;
        Ok(self.state().clean_bound())
    }

    fn store_cleaned(&self, name: &StoreName, bound: WritePointer) -> Result<(), StoreFailure> {
        self.check_reachable()?;
        if self.drops_store_reports.load(Ordering::SeqCst) {
            return Err(no_answer().into());
        }
        let mut state = self.state();
        let cleaned = state.stores.get_mut(name).ok_or(StoreRefusal::Unknown)?;
        *cleaned = bound.max(*cleaned);
        state.prune();
        Ok(())
    }
}
