//! Test doubles for contexts: a scripted service, participants with planned failures, and a manual clock. A shared
//! journal records the order of calls.

use std::borrow::Cow;
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use seriatim_client::*;
use seriatim_core::*;
use seriatim_kit::TestSequencer;

/// The first transaction of a [`Double`].
pub const TX: WritePointer = WritePointer(100);

// Parts of a journal.
pub const STARTED: &str = "begin, d1 start, d2 start";
pub const CHANGES: &str = "d1 changes, d2 changes";
pub const FLUSHED: &str = "d1 flush, d2 flush";
pub const AFTER: &str = "d1 after, d2 after";
pub const ROLLED_BACK: &str = "d1 rollback, d2 rollback";

/// The calls, in order.
#[derive(Clone, Default)]
pub struct Journal(Arc<Mutex<Vec<String>>>);

impl Journal {
    pub fn write(&self, line: impl Into<String>) {
        self.0.lock().unwrap().push(line.into());
    }

    /// Removes and returns all entries.
    pub fn take(&self) -> Vec<String> {
        std::mem::take(&mut *self.0.lock().unwrap())
    }

    /// The same, joined.
    pub fn take_text(&self) -> String {
        self.take().join(", ")
    }
}

/// A scripted failure of a sequencer call.
pub enum Script {
    /// The call is not executed, and returns this error.
    Instead(Error),
    /// The call is executed, but returns this error.
    Lost(Error),
}

/// A sequencer as a service that records its calls, and fails them as scripted.
pub struct Double {
    sequencer: Arc<TestSequencer>,
    journal: Journal,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    submitted: Vec<ChangeSet>,
    begun_with: Vec<BeginOptions>,
    scripts: HashMap<&'static str, VecDeque<Script>>,
    has_stale_checkpoints: bool,
}

impl Double {
    /// Queues a failure for the next call of this name.
    pub fn script(&self, call: &'static str, script: Script) {
        self.state.lock().unwrap().scripts.entry(call).or_default().push_back(script);
    }

    /// Makes each checkpoint return the pointer of its transaction.
    pub fn hand_out_stale_checkpoints(&self) {
        self.state.lock().unwrap().has_stale_checkpoints = true;
    }

    /// The change sets of all commits that came, in order.
    pub fn submitted(&self) -> Vec<ChangeSet> {
        self.state.lock().unwrap().submitted.clone()
    }

    pub fn begun_with(&self) -> Vec<BeginOptions> {
        self.state.lock().unwrap().begun_with.clone()
    }

    fn call<T>(&self, call: &'static str, serve: impl FnOnce(&mut State) -> Result<T, Error>) -> Result<T, Error> {
        self.journal.write(call);
        let mut state = self.state.lock().unwrap();
        match state.scripts.get_mut(call).and_then(VecDeque::pop_front) {
            None => serve(&mut state),
            Some(Script::Instead(error)) => Err(error),
            Some(Script::Lost(error)) => {
                serve(&mut state).ok();
                Err(error)
            }
        }
    }
}

impl TransactionService for Double {
    fn begin(&self, options: BeginOptions, label: Option<&str>) -> Result<TransactionView, Error> {
        self.call("begin", |state| {
            state.begun_with.push(options);
            let begun = self.sequencer.begin(options, 1, label)?;
            Ok(TransactionView::new(begun.first, begun.snapshot))
        })
    }

    fn can_commit(&self, tx: WritePointer, changes: &ChangeSet) -> Result<(), Error> {
        self.call("can commit", |_| Ok(self.sequencer.can_commit(tx, changes)?))
    }

    fn commit(&self, tx: WritePointer, changes: &ChangeSet, checkpoints: u32) -> Result<CommitNumber, Error> {
        self.call("commit", |state| {
            state.submitted.push(changes.clone());
            Ok(self.sequencer.commit(tx, Submission { changes: Changes::Given(changes), checkpoints })?)
        })
    }

    /// Fails unless the first step has checked these very changes.
    fn commit_checked(&self, tx: WritePointer, changes: &ChangeSet, checkpoints: u32) -> Result<CommitNumber, Error> {
        self.call("commit checked", |state| {
            state.submitted.push(changes.clone());
            Ok(self.sequencer.commit(tx, Submission { changes: Changes::Checked(changes.digest()), checkpoints })?)
        })
    }

    fn checkpoint(&self, tx: WritePointer, number: u32) -> Result<WritePointer, Error> {
        self.call("checkpoint", |state| {
            Ok(if state.has_stale_checkpoints { tx } else { self.sequencer.checkpoint(tx, number)? })
        })
    }

    fn abort(&self, tx: WritePointer) -> Result<Status, Error> {
        self.call("abort", |_| Ok(self.sequencer.abort(tx)))
    }

    fn invalidate(&self, tx: WritePointer) -> Result<bool, Error> {
        self.call("invalidate", |_| Ok(self.sequencer.invalidate(tx, InvalidCause::Asked)))
    }

    fn settle(&self, tx: WritePointer) -> Result<Status, Error> {
        self.call("settle", |_| Ok(self.sequencer.settle(tx)))
    }

    fn abandon(&self, tx: WritePointer, may_have_written: bool) {
        self.journal.write(if may_have_written { "abandon written" } else { "abandon unwritten" });
        match may_have_written {
            true => _ = self.sequencer.invalidate(tx, InvalidCause::Asked),
            false => _ = self.sequencer.abort(tx),
        }
    }
}

/// A lost answer.
pub fn lost() -> Error {
    Error::Lost(Cause::Closed)
}

/// A conflict on a change ID that no participant reported.
pub fn conflict(tx: u64) -> Error {
    let (tx, csn, winner) = (WritePointer(tx), CommitNumber(7), Some(WritePointer(50)));
    CommitError::Conflict { tx, change_id: 1, csn, winner, label: None }.into()
}

/// A participant's behaviour in one step.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Act {
    #[default]
    Succeed,
    /// Fails with this message.
    Fail(&'static str),
    /// Fails with [`Declined`].
    Decline,
    Panic(&'static str),
}

/// A failure without a reason.
#[derive(Debug, thiserror::Error)]
#[error("no")]
pub struct Declined;

impl Act {
    fn play(self) -> Result<(), BoxError> {
        match self {
            Act::Succeed => Ok(()),
            Act::Fail(why) => Err(why.into()),
            Act::Decline => Err(Declined.into()),
            Act::Panic(why) => panic!("{why}"),
        }
    }
}

/// A participant's behaviour in each step.
#[derive(Clone, Copy, Default)]
pub struct Plan {
    pub start: Act,
    pub update: Act,
    pub changes: Act,
    pub flush: Act,
    pub after_commit: Act,
    /// A declined rollback is dirty, and no error.
    pub rollback: Act,
    pub name: Act,
    /// It also writes this many change IDs without keys.
    pub ids: u64,
}

/// The plan in which every step succeeds.
pub fn plan() -> Plan {
    Plan::default()
}

/// Writes its own name as a key, and does otherwise as planned.
pub struct Dummy {
    name: &'static str,
    journal: Journal,
    state: Mutex<DummyState>,
}

struct DummyState {
    plan: Plan,
    view: Option<TransactionView>,
    keys: Vec<Vec<u8>>,
    reads: Vec<Vec<u8>>,
    marks: Vec<Vec<u8>>,
}

impl Dummy {
    pub fn new(name: &'static str, journal: &Journal, plan: Plan) -> Arc<Dummy> {
        let keys = vec![name.as_bytes().to_vec()];
        let state = DummyState { plan, view: None, keys, reads: Vec::new(), marks: Vec::new() };
        Arc::new(Dummy { name, journal: journal.clone(), state: Mutex::new(state) })
    }

    pub fn plan(&self, plan: Plan) {
        self.state.lock().unwrap().plan = plan;
    }

    pub fn reports(&self, writes: &[&str], reads: &[&str], marks: &[&str]) {
        let own = |keys: &[&str]| keys.iter().map(|key| key.as_bytes().to_vec()).collect();
        let mut state = self.state.lock().unwrap();
        (state.keys, state.reads, state.marks) = (own(writes), own(reads), own(marks));
    }

    /// The view it was given last.
    pub fn view(&self) -> TransactionView {
        self.state.lock().unwrap().view.clone().expect("it was started")
    }

    fn play(&self, step: &str, act: impl Fn(&Plan) -> Act) -> Result<(), BoxError> {
        self.journal.write(format!("{} {step}", self.name));
        let act = act(&self.state.lock().unwrap().plan);
        act.play()
    }
}

impl Participant for Dummy {
    fn name(&self) -> Cow<'_, str> {
        let act = self.state.lock().unwrap().plan.name;
        act.play().expect("a name has no error to return");
        self.name.into()
    }

    fn start(&self, view: &TransactionView) -> Result<(), BoxError> {
        self.state.lock().unwrap().view = Some(view.clone());
        self.play("start", |plan| plan.start)
    }

    fn update(&self, view: &TransactionView) -> Result<(), BoxError> {
        self.state.lock().unwrap().view = Some(view.clone());
        self.play("update", |plan| plan.update)
    }

    fn changes(&self, changes: &mut KeyedChanges) -> Result<(), BoxError> {
        self.play("changes", |plan| plan.changes)?;
        let state = self.state.lock().unwrap();
        (0..state.plan.ids).for_each(|id| changes.write_id(ChangeId(id)));
        state.keys.iter().for_each(|key| changes.write(key));
        state.reads.iter().for_each(|key| changes.read(key));
        state.marks.iter().for_each(|key| changes.mark(key));
        Ok(())
    }

    fn flush(&self) -> Result<(), BoxError> {
        self.play("flush", |plan| plan.flush)
    }

    fn rollback(&self) -> Result<Rollback, BoxError> {
        match self.play("rollback", |plan| plan.rollback) {
            Ok(()) => Ok(Rollback::Clean),
            Err(error) if error.is::<Declined>() => Ok(Rollback::Dirty),
            Err(error) => Err(error),
        }
    }

    fn after_commit(&self, _: CommitNumber) -> Result<(), BoxError> {
        self.play("after", |plan| plan.after_commit)
    }
}

/// A clock that advances only by `sleep` and `pass`.
pub struct TestClock {
    start: Instant,
    passed: Mutex<Duration>,
    slept: Mutex<Vec<Duration>>,
}

impl TestClock {
    pub fn new() -> Arc<TestClock> {
        Arc::new(TestClock { start: Instant::now(), passed: Mutex::default(), slept: Mutex::default() })
    }

    pub fn pass(&self, time: Duration) {
        *self.passed.lock().unwrap() += time;
    }

    /// Every sleep so far.
    pub fn slept(&self) -> Vec<Duration> {
        self.slept.lock().unwrap().clone()
    }
}

impl Clock for TestClock {
    fn now(&self) -> Instant {
        self.start + *self.passed.lock().unwrap()
    }

    fn sleep(&self, time: Duration) {
        self.slept.lock().unwrap().push(time);
        self.pass(time);
    }
}

/// Two participants, a sequencer and their journal.
pub struct Harness {
    pub journal: Journal,
    pub service: Arc<Double>,
    pub sequencer: Arc<TestSequencer>,
    pub d1: Arc<Dummy>,
    pub d2: Arc<Dummy>,
    pub clock: Arc<TestClock>,
}

impl Harness {
    pub fn new() -> Harness {
        Harness::planned(Plan::default())
    }

    /// `d1` follows this plan, and `d2` always succeeds.
    pub fn planned(first: Plan) -> Harness {
        let (journal, sequencer) = (Journal::default(), Arc::new(TestSequencer::new(TX)));
        Harness {
            service: Arc::new(Double {
                sequencer: sequencer.clone(),
                journal: journal.clone(),
                state: Mutex::default(),
            }),
            sequencer,
            d1: Dummy::new("d1", &journal, first),
            d2: Dummy::new("d2", &journal, Plan::default()),
            clock: TestClock::new(),
            journal,
        }
    }

    pub fn participants(&self) -> [Arc<dyn Participant>; 2] {
        [self.d1.clone(), self.d2.clone()]
    }

    pub fn context(&self) -> TransactionContext {
        TransactionContext::new(self.service.clone(), self.participants()).with_clock(self.clock.clone())
    }

    /// A context that has started with these options.
    pub fn started(&self, options: StartOptions) -> TransactionContext {
        let mut context = self.context();
        context.start(options).unwrap();
        context
    }

    pub fn executor(&self) -> TransactionExecutor {
        TransactionExecutor::new(self.service.clone(), self.participants()).with_clock(self.clock.clone())
    }
}

/// Step and text of a participant's failure.
pub fn step_and_message(failure: &Failure) -> (Step, String) {
    match failure {
        Failure::Participant { step, source, .. } => (*step, source.to_string()),
        other => panic!("not a participant's failure: {other:?}"),
    }
}
