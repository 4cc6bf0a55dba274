//! Contexts under lost replies, interference by other clients, and panics. Participants are rolled back exactly when
//! the transaction is known never to commit.

use std::sync::Arc;
use std::time::Duration;

use crate::double::*;
use seriatim_client::*;
use seriatim_core::{BeginError, CommitError, CommitNumber, Full, InvalidCause, Kind, Status};

/// A started context, and its journal empty.
fn started(harness: &Harness) -> TransactionContext {
    let context = harness.started(StartOptions::default());
    harness.journal.take();
    context
}

/// The calls after the commit.
fn from_commit(harness: &Harness) -> String {
    let told = harness.journal.take_text();
    let (_, after) = told.split_once("commit checked").expect("it came to a commit");
    after.trim_start_matches(", ").to_owned()
}

#[test]
fn lost_commit_reply_is_settled_without_rollback() {
    let harness = Harness::new();
    let mut context = started(&harness);
    harness.service.script("commit checked", Script::Lost(lost()));
    let committed = context.finish().unwrap();
    assert_eq!((committed.tx, committed.settled), (TX, true));
    assert_eq!(harness.sequencer.status(TX), Status::Committed(committed.csn));
    assert_eq!(from_commit(&harness), "settle, d1 after, d2 after");
}

#[test]
fn lost_commit_request_is_settled_before_rollback() {
    let harness = Harness::new();
    let mut context = started(&harness);
    harness.service.script("commit checked", Script::Instead(lost()));
    let error = context.finish().unwrap_err();
    // Settling made it invalid, so that the commit would be refused if it came now; a clean rollback makes it aborted.
    assert_eq!(from_commit(&harness), format!("settle, {ROLLED_BACK}, abort"));
    assert_eq!((error.state(), harness.sequencer.status(TX)), (TransactionState::Aborted, Status::Aborted));
    assert!(matches!(
        error.failure(),
        Failure::Sequencer { source: Error::NotCommitted { ended: Status::Invalid(InvalidCause::Settled), .. }, .. }
    ));
    assert!(matches!(error.suppressed(), [Failure::Sequencer { source: Error::Lost(_), .. }]));
    assert!(error.is_retryable() && !error.is_conflict());
}

#[test]
fn unanswered_settle_is_retried() {
    let harness = Harness::new();
    let mut context = started(&harness);
    harness.service.script("commit checked", Script::Lost(lost()));
    (0..3).for_each(|_| harness.service.script("settle", Script::Instead(lost())));
    assert!(context.finish().unwrap().settled);
    assert_eq!(from_commit(&harness), "settle, settle, settle, settle, d1 after, d2 after");
}

#[test]
fn settle_timeout_is_unknown_without_rollback() {
    let harness = Harness::new();
    let mut context = harness.context().with_settle_for(Duration::from_secs(10));
    context.start(StartOptions::default()).unwrap();
    harness.service.script("commit checked", Script::Lost(lost()));
    (0..1000).for_each(|_| harness.service.script("settle", Script::Instead(lost())));
    let error = context.finish().unwrap_err();
    assert!(matches!(error.failure(), Failure::Unknown { tx: TX, source: Error::Lost(_) }));
    assert!(matches!(error.suppressed(), [Failure::Sequencer { step: Step::Settle, .. }]));
    assert_eq!(error.state(), TransactionState::Unknown);
    assert!(!error.is_retryable() && !error.ended_without_commit());
    // Settling took the time limit plus at most one pause. Abandoning then at most invalidates.
    let waited: Duration = harness.clock.slept().iter().sum();
    assert!((10..=11).contains(&waited.as_secs()), "{waited:?}");
    let told = from_commit(&harness);
    assert!(
        told.ends_with("settle, abandon written") && !told.contains("rollback") && !told.contains("after"),
        "{told}"
    );
    // It had committed, and has not been taken back.
    assert!(matches!(harness.sequencer.status(TX), Status::Committed(_)));
    // The context is ready for the next one.
    context.start(StartOptions::default()).unwrap();
    context.finish().unwrap();
}

#[test]
fn permanent_sequencer_failure_is_unknown_at_once() {
    let harness = Harness::new();
    let failed = || Script::Instead(Error::Service(Arc::new(Declined)));
    let mut context = started(&harness);
    harness.service.script("commit checked", failed());
    harness.service.script("settle", failed());
    let error = context.finish().unwrap_err();
    assert!(matches!(error.failure(), Failure::Unknown { tx: TX, source: Error::Service(_) }), "{error:?}");
    assert_eq!((error.state(), error.is_retryable()), (TransactionState::Unknown, false));
    assert_eq!(from_commit(&harness), "settle, abandon written");
    assert!(harness.clock.slept().is_empty());
    // Where nothing was under way, nothing is in doubt.
    harness.service.script("begin", failed());
    let error = context.start(StartOptions::default()).unwrap_err();
    assert!(error.ended_without_commit() && !error.is_retryable());
}

#[test]
fn a_forgotten_outcome_is_unknown_at_once() {
    let harness = Harness::new();
    let mut context = harness.started(StartOptions { form: CommitForm::OneStep, ..Default::default() });
    harness.service.script("commit", Script::Instead(lost()));
    harness.sequencer.another_ends(TX, Status::Forgotten);
    let error = context.finish().unwrap_err();
    assert!(matches!(error.failure(), Failure::Unknown { .. }) && error.suppressed().is_empty());
    assert_eq!(error.state(), TransactionState::Unknown);
    assert!(harness.clock.slept().is_empty());
}

#[test]
fn already_committed_reply_counts_as_success() {
    let harness = Harness::new();
    let mut context = started(&harness);
    let ended = Status::Committed(CommitNumber(9));
    let already = CommitError::NotInProgress { tx: TX, ended };
    harness.service.script("commit checked", Script::Instead(already.into()));
    let committed = context.finish().unwrap();
    assert_eq!((committed.csn, committed.settled), (CommitNumber(9), true));
    assert_eq!(from_commit(&harness), "d1 after, d2 after");
}

#[test]
fn an_expired_transaction_is_rolled_back_and_cleaned() {
    let harness = Harness::new();
    let mut context = started(&harness);
    harness.sequencer.another_ends(TX, Status::Invalid(InvalidCause::Expired));
    let error = context.finish().unwrap_err();
    assert!(matches!(error.failure(), Failure::Sequencer { step: Step::CanCommit, .. }));
    assert_eq!((error.state(), harness.sequencer.status(TX)), (TransactionState::Aborted, Status::Aborted));
}

#[test]
fn nothing_is_flushed_past_the_deadline() {
    let harness = Harness::new();
    let mut context = harness.started(StartOptions { timeout_ms: Some(5_000), ..Default::default() });
    harness.journal.take();
    harness.clock.pass(Duration::from_millis(5_000));
    let error = context.finish().unwrap_err();
    assert!(matches!(
        error.failure(),
        Failure::Sequencer { step: Step::Flush, source: Error::Commit(CommitError::Expired { tx: TX }) }
    ));
    assert!(error.is_retryable() && error.state() == TransactionState::Aborted);
    assert_eq!(harness.journal.take_text(), format!("d1 changes, d2 changes, can commit, {ROLLED_BACK}, abort"));
    // By default after 30 s, and never if the deadline is none.
    context.start(StartOptions::default()).unwrap();
    harness.clock.pass(Duration::from_millis(29_999));
    context.checkpoint().unwrap();
    harness.clock.pass(Duration::from_millis(1));
    context.checkpoint().unwrap_err();
    context.start(StartOptions { kind: Kind::Long, timeout_ms: Some(0), ..Default::default() }).unwrap();
    harness.clock.pass(Duration::from_secs(1_000_000));
    context.finish().unwrap();
}

#[test]
fn overloaded_commit_aborts_without_settling() {
    let harness = Harness::new();
    let mut context = started(&harness);
    harness.service.script("commit checked", Script::Instead(CommitError::Overloaded(Full::EventRing).into()));
    let error = context.finish().unwrap_err();
    assert_eq!(from_commit(&harness), format!("{ROLLED_BACK}, abort"));
    assert!(error.is_retryable() && error.state() == TransactionState::Aborted);
}

#[test]
fn commit_by_another_client_prevents_rollback() {
    let harness = Harness::new();
    let mut context = started(&harness);
    let ended = Status::Committed(CommitNumber(1));
    harness.sequencer.another_ends(TX, ended);
    let error = context.finish().unwrap_err();
    assert!(matches!(error.failure(), Failure::EndedByOther { tx: TX, ended: by } if *by == ended));
    assert_eq!(error.state(), TransactionState::Committed(CommitNumber(1)));
    assert!(!harness.journal.take_text().contains("rollback"));
    // An abort learns of it too late, and says so.
    let tx = context.start(StartOptions::default()).unwrap().id();
    harness.sequencer.another_ends(tx, Status::Committed(CommitNumber(2)));
    let error = context.abort().unwrap_err();
    assert!(matches!(error.failure(), Failure::EndedByOther { .. }));
    assert_eq!(error.state(), TransactionState::Committed(CommitNumber(2)));
}

#[test]
fn unanswered_abort_is_reported_and_resent() {
    let harness = Harness::planned(Plan { changes: Act::Fail("changes"), ..plan() });
    let mut context = started(&harness);
    harness.service.script("abort", Script::Instead(lost()));
    let error = context.finish().unwrap_err();
    assert_eq!(step_and_message(error.failure()), (Step::Changes, "changes".into()));
    assert!(matches!(error.suppressed(), [Failure::Sequencer { step: Step::Abort, .. }]));
    assert_eq!(error.state(), TransactionState::Unfinished);
    // All rollbacks were clean, so abandoning aborts.
    assert!(harness.journal.take_text().ends_with(&format!("{ROLLED_BACK}, abort, abandon unwritten")));
}

#[test]
fn unanswered_invalidate_is_resent() {
    let harness = Harness::planned(Plan { rollback: Act::Panic("rollback"), ..plan() });
    let mut context = started(&harness);
    harness.service.script("invalidate", Script::Instead(lost()));
    let error = context.abort().unwrap_err();
    assert_eq!(step_and_message(error.failure()), (Step::Rollback, "it panicked: rollback".into()));
    assert_eq!(error.state(), TransactionState::Unfinished);
    assert_eq!(harness.journal.take_text(), format!("{ROLLED_BACK}, invalidate, abandon written"));
}

#[test]
fn dirty_rollback_reports_an_earlier_outcome() {
    let harness = Harness::planned(Plan { rollback: Act::Decline, ..plan() });
    for (ended, state, told) in [
        (Status::Invalid(InvalidCause::Expired), TransactionState::Invalidated, false),
        // Another client aborted although writes remain.
        (Status::Aborted, TransactionState::Aborted, true),
        (Status::Committed(CommitNumber(1)), TransactionState::Committed(CommitNumber(1)), true),
    ] {
        let mut context = harness.context();
        let tx = context.start(StartOptions::default()).unwrap().id();
        harness.sequencer.another_ends(tx, ended);
        let error = context.abort().unwrap_err();
        assert!(matches!(error.failure(), Failure::Dirty { name } if name == "d1"));
        let by_other = error.suppressed().iter().any(|f| matches!(f, Failure::EndedByOther { .. }));
        assert_eq!((error.state(), by_other), (state, told), "{ended:?}");
    }
}

#[test]
fn participant_panic_is_a_resumable_failure() {
    type Planned = fn(Act) -> Plan;
    let steps: [(Step, Planned); 4] = [
        (Step::Start, |act| Plan { start: act, ..plan() }),
        (Step::Changes, |act| Plan { changes: act, ..plan() }),
        (Step::Flush, |act| Plan { flush: act, ..plan() }),
        (Step::AfterCommit, |act| Plan { after_commit: act, ..plan() }),
    ];
    for (step, planned) in steps {
        let harness = Harness::planned(planned(Act::Panic("at the disco")));
        let mut context = harness.context();
        let run = context.start(StartOptions::default()).map(drop).and_then(|()| context.finish().map(drop));
        let error = run.unwrap_err();
        assert_eq!(step_and_message(error.failure()).0, step);
        assert_eq!(error.failure().panic().unwrap().message(), "at the disco");
        // The transaction was ended first.
        let committed = step == Step::AfterCommit;
        assert_eq!(matches!(harness.sequencer.status(TX), Status::Committed(_)), committed);
        assert_eq!(harness.sequencer.status(TX) == Status::Aborted, !committed && step != Step::Flush);
        assert_eq!(matches!(harness.sequencer.status(TX), Status::Invalid(_)), step == Step::Flush);
        assert!(!error.is_retryable());
        let resume = std::panic::AssertUnwindSafe(|| error.resume_panic());
        let panic = std::panic::catch_unwind(resume).unwrap_err();
        assert_eq!(panic.downcast_ref::<String>().map(String::as_str), Some("at the disco"));
    }
    // An error that is no panic is returned unchanged.
    let harness = Harness::planned(Plan { flush: Act::Fail("flush"), rollback: Act::Decline, ..plan() });
    let mut context = started(&harness);
    let error = context.finish().unwrap_err().resume_panic();
    assert_eq!((step_and_message(error.failure()).0, error.suppressed().len(), error.tx()), (Step::Flush, 1, Some(TX)));
}

#[test]
fn rollback_panic_is_dirty_and_others_roll_back() {
    let harness = Harness::planned(Plan { rollback: Act::Panic("rollback"), ..plan() });
    let mut context = started(&harness);
    let error = context.abort_because("a reason");
    assert!(matches!(error.failure(), Failure::Caller(_)));
    assert_eq!(error.suppressed()[0].panic().unwrap().message(), "rollback");
    assert_eq!(harness.journal.take_text(), format!("{ROLLED_BACK}, invalidate"));
    assert_eq!(error.state(), TransactionState::Invalidated);
}

#[test]
fn starting_twice_is_an_error_and_leaks_nothing() {
    let harness = Harness::new();
    let mut context = started(&harness);
    let error = context.start(StartOptions::default()).unwrap_err();
    assert!(matches!(error.failure(), Failure::Active { tx: TX }));
    assert_eq!(error.state(), TransactionState::Active);
    assert!(!error.is_retryable() && !error.ended_without_commit());
    assert!(harness.journal.take().is_empty(), "the sequencer was not asked");
    assert_eq!(context.finish().unwrap().tx, TX);
}

#[test]
fn idle_context_fails_finish_and_ignores_abort() {
    let harness = Harness::new();
    let mut context = harness.context();
    assert!(matches!(context.finish().unwrap_err().failure(), Failure::NotActive));
    assert!(matches!(context.checkpoint().unwrap_err().failure(), Failure::NotActive));
    assert_eq!(context.abort().unwrap(), TransactionState::None);
    let error = context.abort_because("a reason");
    assert!(matches!(error.failure(), Failure::Caller(_)));
    assert_eq!((error.state(), error.tx()), (TransactionState::None, None));
    harness.service.script("begin", Script::Instead(BeginError::Overloaded(Full::Window).into()));
    let error = context.start(StartOptions::default()).unwrap_err();
    assert!(matches!(error.failure(), Failure::Sequencer { step: Step::Begin, .. }) && error.is_retryable());
    assert_eq!(harness.journal.take_text(), "begin");
}

#[test]
fn dropped_context_abandons_its_transaction() {
    let harness = Harness::new();
    drop(started(&harness));
    assert_eq!(harness.journal.take_text(), "abandon written");
    assert!(matches!(harness.sequencer.status(TX), Status::Invalid(_)));
    // Without participants nothing was written.
    let mut context = TransactionContext::new(harness.service.clone(), []);
    let tx = context.start(StartOptions::default()).unwrap().id();
    drop(context);
    assert_eq!(
        (harness.journal.take_text().as_str(), harness.sequencer.status(tx)),
        ("begin, abandon unwritten", Status::Aborted)
    );
    // A participant that was added later may have written.
    let mut context = TransactionContext::new(harness.service.clone(), []);
    context.start(StartOptions::default()).unwrap();
    context.add(harness.d1.clone()).unwrap();
    drop(context);
    assert_eq!(harness.journal.take_text(), "begin, d1 start, abandon written");
}

#[test]
fn failed_add_leaves_the_transaction_active() {
    let harness = Harness::new();
    let failing = Dummy::new("d3", &harness.journal, Plan { start: Act::Fail("start"), ..plan() });
    let mut context = started(&harness);
    let error = context.add(failing.clone()).unwrap_err();
    assert_eq!(
        (step_and_message(error.failure()), error.state()),
        ((Step::Start, "start".into()), TransactionState::Active)
    );
    context.finish().unwrap();
    assert!(!harness.journal.take_text().contains("d3 changes"));
    assert!(!context.remove(&(failing as Arc<dyn Participant>)).unwrap());
}

#[test]
fn contexts_and_executors_may_cross_threads() {
    fn is_send<T: Send>() {}
    is_send::<TransactionContext>();
    is_send::<TransactionExecutor>();
    fn is_an_error_for_any_thread<T: std::error::Error + Send + Sync + 'static>() {}
    is_an_error_for_any_thread::<ContextError>();
    is_an_error_for_any_thread::<ExecuteError>();
}
