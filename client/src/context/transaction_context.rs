//! Runs one transaction over several participants, with one begin and one commit.
//!
//! ```text
//!  start ─▶ each start ─▶ (work, checkpoints) ─▶ finish
//!
//!  finish = each changes ─▶ can commit ─▶ each flush ─▶ commit ─▶ all after_commit
//!               │              │             │            │
//!               └──────────────┴─────────────┴── failed ──┴─▶ all roll back ─▶ clean: abort, dirty: invalidate
//!                                                         │
//!                                                         └─ no answer ─▶ settle ─▶ committed, refused, or unknown
//! ```

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use seriatim_types::{
    BeginOptions, ChangeId, ChangeSet, CommitNumber, Contender, TransactionView, Visibility, WritePointer,
};

use crate::context::committer::{Active, Committer, Decision, Open, error};
use crate::context::failure::{ContextError, Failure, Step, TransactionState};
use crate::context::guard::{Guard, Stage};
use crate::context::participant::{BoxError, Participant};
use crate::context::service::TransactionService;
use crate::context::start_options::StartOptions;
use crate::error::Error;
use crate::util::clock::transaction_deadline;
use crate::util::clock::{Clock, SystemClock};
use crate::util::fork::Creator;
use crate::util::hot_key::HotKey;

/// The default time limit for settling an in-doubt commit: 30 s, enough to restart a sequencer.
pub const SETTLE_FOR_DEFAULT: Duration = Duration::from_secs(30);

/// A transaction that has committed, durably.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Committed {
    /// The transaction.
    pub tx: WritePointer,
    /// Its commit number.
    pub csn: CommitNumber,
    /// True if the reply to the commit was lost and the outcome was resolved afterwards.
    pub settled: bool,
}

/// Runs transactions over its participants, one at a time. [`Participant`] shows the order of the calls.
///
/// Finish or abort each transaction. Dropping the context abandons an active transaction without waiting or calling the
/// participants. The transaction becomes invalid, or is aborted if there were no participants and nobody took its pointer.
pub struct TransactionContext {
    committer: Committer,
    active: Option<Active>,
}

impl TransactionContext {
    /// A context on `service`. Participants are called in the given order.
    pub fn new(
        service: Arc<dyn TransactionService>,
        participants: impl IntoIterator<Item = Arc<dyn Participant>>,
    ) -> TransactionContext {
        let (clock, hot_key) = (Arc::new(SystemClock), HotKey::default());
        TransactionContext::with(service, participants, clock, SETTLE_FOR_DEFAULT, hot_key)
    }

    pub(crate) fn with(
        service: Arc<dyn TransactionService>,
        participants: impl IntoIterator<Item = Arc<dyn Participant>>,
        clock: Arc<dyn Clock>,
        settle_for: Duration,
        hot_key: HotKey,
    ) -> TransactionContext {
        let participants = participants.into_iter().collect();
        let committer =
            Committer { service, participants, clock, settle_for, irrevocable: None, hot_key, refused_changes: None };
        TransactionContext { committer, active: None }
    }

    /// Sets the clock for deadlines and pauses.
    #[must_use]
    pub fn with_clock(self, clock: Arc<dyn Clock>) -> TransactionContext {
        TransactionContext { committer: Committer { clock, ..self.committer }, ..self }
    }

    /// Sets how long to try settling an in-doubt commit before reporting an unknown outcome. The last request may run
    /// past this time. Default [`SETTLE_FOR_DEFAULT`].
    #[must_use]
    pub fn with_settle_for(self, settle_for: Duration) -> TransactionContext {
        TransactionContext { committer: Committer { settle_for, ..self.committer }, ..self }
    }

    /// The active transaction, if there is one.
    pub fn current(&self) -> Option<&TransactionView> {
        self.active.as_ref().map(|active| &active.view)
    }

    /// Appends a participant, and starts it if a transaction is active. Returns false if it was already added.
    ///
    /// # Errors
    /// If it cannot be started. It is not added then, and the transaction stays active.
    pub fn add(&mut self, participant: Arc<dyn Participant>) -> Result<bool, ContextError> {
        if !self.committer.participants.add(Arc::clone(&participant)) {
            return Ok(false);
        }
        let Some(active) = &mut self.active else { return Ok(true) };
        let (mut failures, newest) = (Vec::new(), self.committer.participants.len() - 1);
        let started = |place, one: &dyn Participant| if place < newest { Ok(()) } else { one.start(&active.view) };
        if self.committer.register(newest, &mut failures)
            && self.committer.participants.each(Step::Start, &mut failures, started)
        {
            active.open.may_have_written = true;
            return Ok(true);
        }
        self.committer.participants.remove(&participant);
        Err(error(Some(active.open.tx), TransactionState::Active, failures))
    }

    /// Removes a participant. Returns false if the context did not have it.
    ///
    /// # Errors
    /// [`Failure::Active`] while a transaction is active, because the participant may have written.
    pub fn remove(&mut self, participant: &Arc<dyn Participant>) -> Result<bool, ContextError> {
        self.refuse_if_active()?;
        Ok(self.committer.participants.remove(participant))
    }

    /// Registers the participants' stores, begins a transaction and starts every participant.
    ///
    /// # Errors
    /// [`Failure::Active`] if a transaction is active; it is not affected. If a participant fails, the transaction is
    /// aborted without a rollback, because nothing is written yet.
    pub fn start(&mut self, options: StartOptions) -> Result<&TransactionView, ContextError> {
        self.start_as(&mut Contender::default(), options)
    }

    /// As [`start`](TransactionContext::start), in the queue of a hot key: see [`Client::begin_queued`](crate::Client::begin_queued).
    ///
    /// # Errors
    /// As [`start`](TransactionContext::start).
    pub fn start_queued(&mut self, options: StartOptions, id: ChangeId) -> Result<&TransactionView, ContextError> {
        self.start_by(options, |service, begin, label| service.begin_queued(begin, label, id).map(Some))
    }

    /// Starts an attempt of a run.
    pub(crate) fn start_as(
        &mut self,
        contender: &mut Contender,
        options: StartOptions,
    ) -> Result<&TransactionView, ContextError> {
        self.start_by(options, |service, begin, label| {
            let begun = match contender.priority(Instant::now) {
                None => service.begin(begin, label).map(Some),
                Some(priority) => service.begin_with_priority(begin, label, priority),
            };
            contender.begun(Instant::now);
            begun
        })
    }

    /// `begin` is called until it returns a transaction or an error.
    fn start_by(
        &mut self,
        options: StartOptions,
        mut begin: impl FnMut(&dyn TransactionService, BeginOptions, Option<&str>) -> Result<Option<TransactionView>, Error>,
    ) -> Result<&TransactionView, ContextError> {
        self.refuse_if_active()?;
        let mut failures = Vec::new();
        if !self.committer.register(0, &mut failures) {
            return Err(error(None, TransactionState::None, failures));
        }
        let (asked, begun) = loop {
            let asked = self.committer.clock.now();
            if let Some(begun) = begin(&*self.committer.service, options.begin(), options.label.as_deref()).transpose()
            {
                break (asked, begun);
            }
        };
        let deadline = transaction_deadline(&options.begin(), asked);
        let view = begun
            .map_err(|source| {
                error(None, TransactionState::None, vec![Failure::Sequencer { step: Step::Begin, source }])
            })?
            .with_visibility(options.visibility);
        let service = Arc::clone(&self.committer.service);
        let guard = Arc::new(Guard::new(view.id(), &service, Arc::clone(&self.committer.clock), asked, deadline));
        let view = view.with_guard(guard.clone());
        let mut open =
            Open { service, tx: view.id(), may_have_written: false, ended: false, creator: Creator::default(), guard };
        // The begin may have been the first to reach a restored server.
        if self.committer.register(0, &mut failures)
            && self.committer.participants.each(Step::Start, &mut failures, |_, one| one.start(&view))
        {
            open.may_have_written = self.committer.participants.len() > 0;
            return Ok(&self.active.insert(Active { open, view, options }).view);
        }
        let (tx, state) = (open.tx, self.committer.end_clean(open, &mut failures));
        Err(error(Some(tx), state, failures))
    }

    /// Flushes every participant, then gives each a new write pointer. Reads can then distinguish earlier from later
    /// writes; see [`Visibility`].
    ///
    /// # Errors
    /// [`Failure::NotActive`] if there is no transaction. Any other failure ends it as [`abort`](TransactionContext::abort)
    /// does.
    pub fn checkpoint(&mut self) -> Result<&TransactionView, ContextError> {
        self.update_with(|committer, active, failures| {
            if !committer.flush(active, failures) {
                return Err(Decision::NotCommitted);
            }
            let number = active.view.checkpoints().len() as u32 + 1;
            let pointer = committer
                .service
                .checkpoint(active.open.tx, number)
                .map_err(|refusal| committer.refused(Step::Checkpoint, refusal, None, active.open.tx, failures))?;
            let newest = active.view.checkpoints().last().copied().unwrap_or(active.open.tx);
            if pointer <= newest {
                failures.push(Failure::StaleCheckpoint { pointer, newest });
                return Err(Decision::NotCommitted);
            }
            Ok(active.view.clone().with_checkpoint(pointer))
        })
    }

    /// Changes the visibility level of the active transaction, and updates every participant.
    ///
    /// # Errors
    /// As [`checkpoint`](TransactionContext::checkpoint).
    pub fn set_visibility(&mut self, visibility: Visibility) -> Result<&TransactionView, ContextError> {
        self.update_with(|_, active, _| Ok(active.view.clone().with_visibility(visibility)))
    }

    /// Commits the active transaction. Afterwards no transaction is active, whatever the outcome.
    ///
    /// # Errors
    /// [`Failure::NotActive`] if there is no transaction. Otherwise see [`ContextError::state`]:
    ///
    /// - `Aborted`, `Invalidated` or `Unfinished`: not committed, and every participant was rolled back.
    /// - `Committed`: a participant failed in `after_commit`, or another client committed the transaction.
    /// - `Unknown`: the outcome was not resolved in time. No participant was rolled back.
    pub fn finish(&mut self) -> Result<Committed, ContextError> {
        let mut active = self.take_active()?.ok_or_else(not_active)?;
        let (tx, mut failures) = (active.open.tx, Vec::new());
        let decision = self.committer.decide(&active, &mut failures);
        active.open.guard.declare_writes_complete();
        match decision {
            Decision::Committed { csn, settled } => {
                active.open.ended = true;
                active.open.guard.enter(Stage::Committed);
                let state = self.committer.remember(TransactionState::Committed(csn));
                self.committer.participants.all(Step::AfterCommit, &mut failures, |one| one.after_commit(csn));
                match failures.is_empty() {
                    true => Ok(Committed { tx, csn, settled }),
                    false => Err(error(Some(tx), state, failures)),
                }
            }
            undecided => Err(self.committer.give_up(active, undecided, failures)),
        }
    }

    /// Rolls back every participant. The transaction is aborted if all rollbacks are clean, and otherwise invalidated.
    /// A LONG transaction always becomes invalid. Returns [`TransactionState::None`] if no transaction is active.
    ///
    /// # Errors
    /// If a rollback or the sequencer failed. The transaction is no longer active. [`Error::SnapshotTooOld`] means that
    /// what it has read may be wrong: it outlived the snapshot age, and did not stay open.
    pub fn abort(&mut self) -> Result<TransactionState, ContextError> {
        let Some(active) = self.take_active()? else { return Ok(TransactionState::None) };
        let (tx, mut failures) = (active.open.tx, Vec::from_iter(self.committer.stale_reads(&active)));
        let state = self.committer.undo(active, &mut failures);
        if failures.is_empty() { Ok(state) } else { Err(error(Some(tx), state, failures)) }
    }

    /// As [`abort`](TransactionContext::abort). Returns an error for `reason`, with any failures of the abort attached.
    /// The reason may rest on a wrong read, so [`Error::SnapshotTooOld`] comes before it.
    pub fn abort_because(&mut self, reason: impl Into<BoxError>) -> ContextError {
        let mut failures = vec![Failure::Caller(reason.into())];
        let active = match self.take_active() {
            Ok(Some(active)) => active,
            Ok(None) => return error(None, TransactionState::None, failures),
            Err(forked) => return forked,
        };
        failures.splice(..0, self.committer.stale_reads(&active));
        let (tx, state) = (active.open.tx, self.committer.undo(active, &mut failures));
        error(Some(tx), state, failures)
    }

    /// Replaces the view of the active transaction, and updates every participant.
    fn update_with(
        &mut self,
        make: impl FnOnce(&Committer, &Active, &mut Vec<Failure>) -> Result<TransactionView, Decision>,
    ) -> Result<&TransactionView, ContextError> {
        let mut active = self.take_active()?.ok_or_else(not_active)?;
        let mut failures = Vec::new();
        let decision = match make(&self.committer, &active, &mut failures) {
            Ok(view) => {
                active.view = view;
                if self.committer.participants.each(Step::Update, &mut failures, |_, one| one.update(&active.view)) {
                    return Ok(&self.active.insert(active).view);
                }
                Decision::NotCommitted
            }
            Err(decision) => decision,
        };
        Err(self.committer.give_up(active, decision, failures))
    }

    /// The state of the last transaction that committed or may have committed. Its work must not be repeated.
    pub(crate) fn irrevocable(&self) -> Option<TransactionState> {
        self.committer.irrevocable
    }

    pub(crate) fn take_refused_changes(&mut self) -> Box<ChangeSet> {
        self.committer.refused_changes.take().unwrap_or_default()
    }

    pub(crate) fn hot_key(&mut self) -> &mut HotKey {
        &mut self.committer.hot_key
    }

    /// The error for a closure of a [`TransactionExecutor`](crate::TransactionExecutor) that ended its transaction
    /// itself.
    pub(crate) fn ended_by_closure(&self, failure: Failure) -> ContextError {
        error(None, self.committer.irrevocable.unwrap_or(TransactionState::None), vec![failure])
    }

    /// Takes the active transaction out. In a forked process it is dropped untouched: the parent may have committed it.
    fn take_active(&mut self) -> Result<Option<Active>, ContextError> {
        match self.active.take() {
            Some(Active { open, .. }) if open.creator.is_other_process() => {
                let failure = Failure::Unknown { tx: open.tx, source: Error::Forked { tx: open.tx } };
                Err(error(Some(open.tx), self.committer.remember(TransactionState::Unknown), vec![failure]))
            }
            active => Ok(active),
        }
    }

    fn refuse_if_active(&self) -> Result<(), ContextError> {
        match self.current().map(TransactionView::id) {
            None => Ok(()),
            Some(tx) => Err(error(Some(tx), TransactionState::Active, vec![Failure::Active { tx }])),
        }
    }
}

impl fmt::Debug for TransactionContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<String> =
            (0..self.committer.participants.len()).map(|place| self.committer.participants.name(place).0).collect();
        f.debug_struct("TransactionContext")
            .field("participants", &names)
            .field("current", &self.current().map(TransactionView::id))
            .finish_non_exhaustive()
    }
}

fn not_active() -> ContextError {
    error(None, TransactionState::None, vec![Failure::NotActive])
}
