//! The commit protocol of a context: check, flush, commit, and roll back on failure.
//!
//! Participants are rolled back only when the transaction certainly cannot commit: before the commit is sent, after a
//! refusal, or after settling. Settling invalidates an open transaction, so a delayed commit is refused.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use seriatim_types::retry::{self, Backoff};
use seriatim_types::{ChangeId, ChangeSet, CommitError, CommitNumber, Kind, Status, TransactionView, WritePointer};

use crate::context::failure::{Conflict, ConflictKey, ContextError, Failure, Step, TransactionState};
use crate::context::guard::{Guard, Stage};
use crate::context::keyed_changes::KeyedChanges;
use crate::context::participant::{Participant, Rollback};
use crate::context::participants::Participants;
use crate::context::service::TransactionService;
use crate::context::start_options::{CommitForm, StartOptions};
use crate::error::{Error, Outcome};
use crate::util::clock::{Clock, deadline_after};
use crate::util::fork::Creator;
use crate::util::hot_key::HotKey;
use crate::util::random::random;

const SETTLE_BACKOFF: Backoff = Backoff::equal_jitter(Duration::from_millis(5), Duration::from_secs(1));

/// The known outcome of a commit.
pub(super) enum Decision {
    Committed {
        csn: CommitNumber,
        settled: bool,
    },
    /// The transaction can no longer commit.
    NotCommitted,
    /// Another client ended the transaction, or the outcome is unknown. Nothing may be rolled back.
    Irrevocable(TransactionState),
}

/// Commits and rolls back the transactions of one context.
pub(super) struct Committer {
    pub service: Arc<dyn TransactionService>,
    pub participants: Participants,
    pub clock: Arc<dyn Clock>,
    pub settle_for: Duration,
    /// The state of the last transaction that committed or may have committed.
    pub irrevocable: Option<TransactionState>,
    pub hot_key: HotKey,
    /// The changes of the last transaction that the sequencer refused.
    pub refused_changes: Option<Box<ChangeSet>>,
}

pub(super) struct Active {
    pub open: Open,
    pub view: TransactionView,
    pub options: StartOptions,
}

/// Guard of a transaction that is not known to have ended. Dropping it abandons the transaction.
pub(super) struct Open {
    pub service: Arc<dyn TransactionService>,
    pub tx: WritePointer,
    pub may_have_written: bool,
    pub ended: bool,
    pub creator: Creator,
    pub guard: Arc<Guard>,
}

impl Drop for Open {
    fn drop(&mut self) {
        // In a forked process, a thread that no longer exists may hold the guard's lock.
        if self.creator.is_other_process() {
            return;
        }
        let may_have_written = self.may_have_written || self.guard.is_taken();
        self.guard.enter(Stage::Ended);
        if !self.ended {
            self.service.abandon(self.tx, may_have_written);
        }
    }
}

impl Committer {
    /// Runs the commit until its outcome is known or settling times out.
    pub(super) fn decide(&mut self, active: &Active, failures: &mut Vec<Failure>) -> Decision {
        let Active { open: Open { tx, guard, .. }, view, options, .. } = active;
        let (tx, checkpoints) = (*tx, view.checkpoints().len() as u32);
        let mut keyed = KeyedChanges::new(options.isolation).with_key_bytes_max(options.key_bytes_max);
        let collect = |place, one: &dyn Participant| {
            keyed.set_participant(place);
            one.changes(&mut keyed)
        };
        if options.kind == Kind::Short && !self.participants.each(Step::Changes, failures, collect) {
            return Decision::NotCommitted;
        }
        let changes = match keyed.to_change_set() {
            Ok(changes) => changes,
            Err(refusal) => return self.refused(Step::Changes, refusal, None, tx, failures),
        };
        // An empty change set cannot conflict, so it needs no check.
        let two_steps = options.form == CommitForm::TwoSteps && !changes.is_empty();
        if two_steps && let Err(refusal) = self.service.can_commit(tx, &changes) {
            self.refused_changes = Some(changes.into());
            return self.refused(Step::CanCommit, refusal, Some(&keyed), tx, failures);
        }
        if !self.flush(active, failures) {
            return Decision::NotCommitted;
        }
        guard.enter(Stage::Committing);
        if guard.has_lapsed() {
            return self.refused(Step::Commit, CommitError::Expired { tx }.into(), None, tx, failures);
        }
        let answer = match two_steps {
            true => self.service.commit_checked(tx, &changes, checkpoints),
            false => self.service.commit(tx, &changes, checkpoints),
        };
        match answer {
            Ok(csn) => {
                self.hot_key.committed(&changes);
                Decision::Committed { csn, settled: false }
            }
            Err(refusal) => match refusal.outcome() {
                // An earlier attempt of this commit succeeded, and its reply was lost.
                Outcome::Committed(csn) => Decision::Committed { csn, settled: true },
                Outcome::NotCommitted | Outcome::Undecided => {
                    self.refused_changes = Some(changes.into());
                    self.refused(Step::Commit, refusal, Some(&keyed), tx, failures)
                }
                Outcome::Unknown => self.settle(tx, refusal, failures),
            },
        }
    }

    /// Registers the stores of the participants from the index `first` on.
    pub(super) fn register(&self, first: usize, failures: &mut Vec<Failure>) -> bool {
        (first..self.participants.len()).all(|place| {
            let store = self.participants.call(place, Step::Start, failures, |one| Ok(one.store_name()));
            store.is_some_and(|store| {
                let registered = self.service.register_participant(store.as_ref());
                registered.map_err(|source| failures.push(Failure::Sequencer { step: Step::Start, source })).is_ok()
            })
        })
    }

    /// Precedes an abort. Past the snapshot age, only an open transaction has kept its versions from being cleaned.
    pub(super) fn stale_reads(&self, active: &Active) -> Option<Failure> {
        let source = active.open.guard.check_snapshot_age().err()?;
        let is_stale = self.service.can_commit(active.open.tx, &ChangeSet::default()).is_err();
        is_stale.then_some(Failure::Sequencer { step: Step::Abort, source })
    }

    /// Flushes the participants in order, and stops at a failure or at the deadline. An invalid transaction is
    /// forgotten some time after its deadline, and later writes would then look committed.
    pub(super) fn flush(&self, active: &Active, failures: &mut Vec<Failure>) -> bool {
        let is_expired = || active.open.guard.is_expired();
        if !is_expired() && !self.register(0, failures) {
            return false;
        }
        (0..self.participants.len()).all(|place| {
            if is_expired() {
                let source = CommitError::Expired { tx: active.open.tx }.into();
                failures.push(Failure::Sequencer { step: Step::Flush, source });
                return false;
            }
            self.participants.call(place, Step::Flush, failures, |one| one.flush()).is_some()
        })
    }

    /// Records the sequencer's refusal as a failure, with the key of a conflict, and returns the outcome.
    pub(super) fn refused(
        &self,
        step: Step,
        refusal: Error,
        keyed: Option<&KeyedChanges>,
        tx: WritePointer,
        failures: &mut Vec<Failure>,
    ) -> Decision {
        if let Outcome::Committed(csn) = refusal.outcome() {
            failures.push(Failure::EndedByOther { tx, ended: Status::Committed(csn) });
            return Decision::Irrevocable(TransactionState::Committed(csn));
        }
        let Error::Commit(CommitError::Conflict { tx, change_id, csn, winner, label }) = refusal else {
            failures.push(Failure::Sequencer { step, source: refusal });
            return Decision::NotCommitted;
        };
        let change_id = ChangeId(change_id);
        let mut lost = None;
        let key = keyed.and_then(|keyed| keyed.find(change_id)).map(|found| {
            let participant;
            (participant, lost) = self.participants.name(found.participant);
            ConflictKey { participant, key: found.key.to_vec(), access: found.access }
        });
        failures.push(Failure::Conflict(Box::new(Conflict { tx, step, change_id, key, csn, winner, label })));
        failures.extend(lost);
        Decision::NotCommitted
    }

    /// Settles an in-doubt commit, retrying for `settle_for`.
    fn settle(&self, tx: WritePointer, unanswered: Error, failures: &mut Vec<Failure>) -> Decision {
        let give_up = deadline_after(self.clock.now(), self.settle_for);
        let wait = |waits: u32| {
            // The second question follows at once.
            let pause = waits.checked_sub(1).map_or(Duration::ZERO, |earlier| SETTLE_BACKOFF.pause(earlier, random()));
            (self.clock.now() < give_up).then(|| self.clock.sleep(pause)).is_some()
        };
        let last = match retry::settle(|| self.service.settle(tx), Error::is_retryable, wait) {
            Ok(Status::Committed(csn)) => return Decision::Committed { csn, settled: true },
            Ok(ended @ (Status::Refused | Status::Aborted | Status::Invalid(_))) => {
                let sources = [Error::NotCommitted { tx, ended }, unanswered];
                failures.extend(sources.map(|source| Failure::Sequencer { step: Step::Commit, source }));
                return Decision::NotCommitted;
            }
            unknown => unknown.err().flatten(),
        };
        failures.push(Failure::Unknown { tx, source: unanswered });
        failures.extend(last.map(|source| Failure::Sequencer { step: Step::Settle, source }));
        Decision::Irrevocable(TransactionState::Unknown)
    }

    /// Ends a failed transaction. If it must not be rolled back it is abandoned, which at most invalidates it.
    pub(super) fn give_up(&mut self, active: Active, decision: Decision, mut failures: Vec<Failure>) -> ContextError {
        let tx = Some(active.open.tx);
        let state = match decision {
            Decision::Irrevocable(state) => self.remember(state),
            Decision::NotCommitted | Decision::Committed { .. } => self.undo(active, &mut failures),
        };
        error(tx, state, failures)
    }

    /// Rolls back every participant, then aborts or invalidates.
    pub(super) fn undo(&mut self, active: Active, failures: &mut Vec<Failure>) -> TransactionState {
        let guard = &active.open.guard;
        // Without participants nothing is undone. Only the caller of a plain abort vouches for the stores.
        let remains = self.participants.len() == 0 && !failures.is_empty() && guard.is_taken();
        guard.enter(Stage::RollingBack);
        let rollback = self.participants.roll_back(failures);
        guard.enter(Stage::Ended);
        let in_flight = guard.may_be_in_flight() || failures.iter().any(may_be_in_flight);
        let state = match rollback {
            Rollback::Clean if !in_flight && !remains => self.end_clean(active.open, failures),
            Rollback::Clean | Rollback::Dirty => self.end_dirty(active.open, failures),
        };
        self.remember(state)
    }

    /// Remembers a state that forbids a retry.
    pub(super) fn remember(&mut self, state: TransactionState) -> TransactionState {
        if !state.ended_without_commit() {
            self.irrevocable = Some(state);
        }
        state
    }

    pub(super) fn end_clean(&self, mut open: Open, failures: &mut Vec<Failure>) -> TransactionState {
        open.may_have_written = false;
        let tx = open.tx;
        match self.service.abort(tx) {
            Ok(status) => self.ended(open, status, failures),
            Err(source) => {
                failures.push(Failure::Sequencer { step: Step::Abort, source });
                TransactionState::Unfinished
            }
        }
    }

    fn end_dirty(&self, mut open: Open, failures: &mut Vec<Failure>) -> TransactionState {
        let tx = open.tx;
        // The transaction may have ended already: by expiry, which also invalidates it, or through another client.
        let status = match self.service.invalidate(tx) {
            Ok(true) => {
                open.ended = true;
                return TransactionState::Invalidated;
            }
            Ok(false) => self.service.settle(tx),
            Err(error) => Err(error),
        };
        match status {
            Ok(Status::Aborted) => {
                open.ended = true;
                failures.push(Failure::EndedByOther { tx, ended: Status::Aborted });
                TransactionState::Aborted
            }
            Ok(status) => self.ended(open, status, failures),
            Err(source) => {
                failures.push(Failure::Sequencer { step: Step::Invalidate, source });
                TransactionState::Unfinished
            }
        }
    }

    /// Interprets the sequencer's status of a transaction that was rolled back.
    fn ended(&self, mut open: Open, status: Status, failures: &mut Vec<Failure>) -> TransactionState {
        open.ended = true;
        match status {
            Status::Aborted => TransactionState::Aborted,
            Status::Invalid(_) => TransactionState::Invalidated,
            Status::Committed(csn) => {
                failures.push(Failure::EndedByOther { tx: open.tx, ended: status });
                TransactionState::Committed(csn)
            }
            Status::Open | Status::Deciding | Status::Refused => {
                // The transaction has not ended: dropping the guard tries again in the background.
                open.ended = false;
                TransactionState::Unfinished
            }
            Status::Forgotten | Status::Recorded => TransactionState::Unfinished,
        }
    }
}

/// Whether a write may arrive after the rollback: that of a failed flush, or one that the caller stopped waiting for.
fn may_be_in_flight(failure: &Failure) -> bool {
    match failure {
        Failure::Participant { step: Step::Flush, .. } => true,
        Failure::Caller(reason) => {
            let reason: &(dyn std::error::Error + 'static) = reason.as_ref();
            std::iter::successors(Some(reason), |error| error.source()).take(16).any(cuts_off)
        }
        _ => false,
    }
}

/// Whether it reports a timeout or a lost connection. Drivers have their own types for a timeout, so the text counts too.
fn cuts_off(error: &(dyn std::error::Error + 'static)) -> bool {
    use io::ErrorKind::{
        BrokenPipe, ConnectionAborted, ConnectionReset, Interrupted, TimedOut, UnexpectedEof, WouldBlock,
    };
    let kinds = [TimedOut, WouldBlock, Interrupted, ConnectionReset, ConnectionAborted, BrokenPipe, UnexpectedEof];
    let text = error.to_string().to_lowercase();
    error.downcast_ref::<io::Error>().is_some_and(|error| kinds.contains(&error.kind()))
        || !error.is::<Error>() && ["timeout", "timed out", "deadline"].iter().any(|word| text.contains(word))
}

/// The first failure, with the others attached.
pub(super) fn error(tx: Option<WritePointer>, state: TransactionState, failures: Vec<Failure>) -> ContextError {
    let mut failures = failures.into_iter();
    let first = failures.next().expect("an error has a reason");
    ContextError::new(tx, state, first, failures.collect())
}
