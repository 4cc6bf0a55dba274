//! The transaction context: the order of calls, and the result of a failure at each step.
//!
//! The scenarios follow Apache Tephra's tests of contexts and executors, which `verify/TESTS.md` numbers. Where a Tephra
//! participant returns false, ours declines.

use std::error::Error as _;
use std::sync::Arc;

use crate::double::*;
use crate::support::ASKED;
use seriatim_client::*;
use seriatim_core::*;

const CHECKED: &str = "d1 changes, d2 changes, can commit";

/// Starts and finishes, with nothing done in between.
fn finish(harness: &Harness) -> Result<Committed, ContextError> {
    let mut context = harness.context();
    context.start(StartOptions::default())?;
    let finished = context.finish();
    assert!(context.current().is_none());
    finished
}

/// The failures of a context and of an executor whose `d1` follows this plan. The executor must not retry.
fn failures(plan: Plan) -> [(Harness, ContextError); 2] {
    let [by_hand, executed] = [plan; 2].map(Harness::planned);
    let (error, gave_up) = (finish(&by_hand).unwrap_err(), executed.executor().execute(|_| Ok(())).unwrap_err());
    assert_eq!(gave_up.attempts, 1);
    [(by_hand, error), (executed, gave_up.last)]
}

fn is_committed(status: Status) -> bool {
    matches!(status, Status::Committed(_))
}

#[test]
fn commit_calls_participants_in_order() {
    let harness = Harness::new();
    let committed = finish(&harness).unwrap();
    assert_eq!(harness.journal.take_text(), format!("{STARTED}, {CHECKED}, {FLUSHED}, commit checked, {AFTER}"));
    assert_eq!(harness.sequencer.status(committed.tx), Status::Committed(committed.csn));
    assert!(!committed.settled);
    // The keys of both participants were sent as hashes.
    let ids = harness.service.submitted();
    let mut expected = ChangeSet::of_writes([b"d1".as_slice(), b"d2"]);
    expected.writes.sort();
    assert_eq!(ids, [expected]);
}

#[test]
fn failure_after_commit_is_reported_without_rollback() {
    let harness = Harness::planned(Plan { after_commit: Act::Fail("after"), ..plan() });
    harness.d2.plan(Plan { after_commit: Act::Fail("after, too"), ..plan() });
    let error = finish(&harness).unwrap_err();
    assert_eq!(step_and_message(error.failure()), (Step::AfterCommit, "after".into()));
    assert_eq!(
        error.suppressed().iter().map(step_and_message).collect::<Vec<_>>(),
        [(Step::AfterCommit, "after, too".into())]
    );
    assert!(harness.journal.take_text().ends_with("commit checked, d1 after, d2 after"));
    assert!(matches!(error.state(), TransactionState::Committed(_)) && is_committed(harness.sequencer.last_status()));
    assert!(!error.is_retryable() && !error.ended_without_commit());
}

#[test]
fn failed_flush_rolls_back_all_and_invalidates() {
    for (harness, error) in failures(Plan { flush: Act::Fail("flush"), ..plan() }) {
        assert_eq!(step_and_message(error.failure()), (Step::Flush, "flush".into()));
        assert_eq!(harness.journal.take_text(), format!("{STARTED}, {CHECKED}, d1 flush, {ROLLED_BACK}, invalidate"));
        assert_eq!((error.state(), harness.sequencer.last_status()), (TransactionState::Invalidated, ASKED));
        assert!(error.suppressed().is_empty() && !error.is_retryable());
        assert_eq!(error.to_string(), "participant d1: flush failed: flush");
        assert_eq!(error.failure().source().unwrap().to_string(), "flush");
    }
}

#[test]
fn declined_flush_invalidates() {
    for (harness, error) in failures(Plan { flush: Act::Decline, ..plan() }) {
        assert!(error.failure().source().unwrap().is::<Declined>());
        assert_eq!(harness.journal.take_text(), format!("{STARTED}, {CHECKED}, d1 flush, {ROLLED_BACK}, invalidate"));
        assert_eq!((error.state(), harness.sequencer.last_status()), (TransactionState::Invalidated, ASKED));
    }
}

#[test]
fn failed_rollback_invalidates_and_reports_flush_error() {
    for (harness, error) in failures(Plan { flush: Act::Fail("flush"), rollback: Act::Fail("rollback"), ..plan() }) {
        assert_eq!(step_and_message(error.failure()), (Step::Flush, "flush".into()));
        assert_eq!(
            error.suppressed().iter().map(step_and_message).collect::<Vec<_>>(),
            [(Step::Rollback, "rollback".into())]
        );
        assert_eq!(harness.journal.take_text(), format!("{STARTED}, {CHECKED}, d1 flush, {ROLLED_BACK}, invalidate"));
        assert_eq!((error.state(), harness.sequencer.last_status()), (TransactionState::Invalidated, ASKED));
    }
}

#[test]
fn declined_flush_and_dirty_rollback_invalidate() {
    for (harness, error) in failures(Plan { flush: Act::Decline, rollback: Act::Decline, ..plan() }) {
        assert!(error.failure().source().unwrap().is::<Declined>());
        assert!(matches!(error.suppressed(), [Failure::Dirty { name }] if name == "d1"));
        assert_eq!(harness.journal.take_text(), format!("{STARTED}, {CHECKED}, d1 flush, {ROLLED_BACK}, invalidate"));
        assert_eq!(error.state(), TransactionState::Invalidated);
    }
}

#[test]
fn conflict_at_commit_rolls_back_all_and_aborts() {
    let harness = Harness::new();
    harness.service.script("commit checked", Script::Instead(conflict(100)));
    let error = finish(&harness).unwrap_err();
    assert!(error.is_conflict() && error.is_retryable() && error.source().is_none());
    assert_eq!(error.conflict().unwrap().step, Step::Commit);
    assert_eq!(
        harness.journal.take_text(),
        format!("{STARTED}, {CHECKED}, {FLUSHED}, commit checked, {ROLLED_BACK}, abort")
    );
    assert_eq!((error.state(), harness.sequencer.last_status()), (TransactionState::Aborted, Status::Aborted));
}

#[test]
fn conflict_at_check_prevents_flush() {
    let harness = Harness::new();
    harness.service.script("can commit", Script::Instead(conflict(100)));
    let error = finish(&harness).unwrap_err();
    assert_eq!(error.conflict().unwrap().step, Step::CanCommit);
    assert!(error.is_conflict());
    assert_eq!(harness.journal.take_text(), format!("{STARTED}, {CHECKED}, {ROLLED_BACK}, abort"));
    assert_eq!((error.state(), harness.sequencer.last_status()), (TransactionState::Aborted, Status::Aborted));
}

#[test]
fn failed_rollback_invalidates_and_reports_changes_error() {
    for (harness, error) in failures(Plan { changes: Act::Fail("changes"), rollback: Act::Fail("rollback"), ..plan() })
    {
        assert_eq!(step_and_message(error.failure()), (Step::Changes, "changes".into()));
        assert_eq!(harness.journal.take_text(), format!("{STARTED}, d1 changes, {ROLLED_BACK}, invalidate"));
        assert_eq!(error.state(), TransactionState::Invalidated);
    }
}

#[test]
fn failed_start_aborts_without_rollback() {
    let harness = Harness::planned(Plan { start: Act::Fail("start"), ..plan() });
    let mut context = harness.context();
    let error = context.start(StartOptions::default()).unwrap_err();
    assert_eq!(step_and_message(error.failure()), (Step::Start, "start".into()));
    assert!(context.current().is_none());
    assert_eq!(harness.journal.take_text(), "begin, d1 start, abort");
    assert_eq!((error.state(), harness.sequencer.last_status()), (TransactionState::Aborted, Status::Aborted));
}

#[test]
fn participant_added_while_active_starts_and_commits() {
    let harness = Harness::new();
    let mut context = TransactionContext::new(harness.service.clone(), [harness.d1.clone() as Arc<dyn Participant>]);
    let tx = context.start(StartOptions::default()).unwrap().id();
    assert!(context.add(harness.d2.clone()).unwrap());
    assert_eq!(harness.d2.view().id(), tx);
    assert!(!context.add(harness.d2.clone()).unwrap(), "it takes part once");
    context.finish().unwrap();
    assert_eq!(harness.journal.take_text(), format!("{STARTED}, {CHECKED}, {FLUSHED}, commit checked, {AFTER}"));
    assert!(is_committed(harness.sequencer.status(tx)));
}

#[test]
fn participant_added_while_active_can_fail_the_commit() {
    let harness = Harness::new();
    harness.d2.plan(Plan { flush: Act::Fail("flush"), ..plan() });
    let mut context = TransactionContext::new(harness.service.clone(), [harness.d1.clone() as Arc<dyn Participant>]);
    context.start(StartOptions::default()).unwrap();
    context.add(harness.d2.clone()).unwrap();
    let error = context.finish().unwrap_err();
    assert_eq!(step_and_message(error.failure()), (Step::Flush, "flush".into()));
    assert!(harness.journal.take_text().ends_with(&format!("{FLUSHED}, {ROLLED_BACK}, invalidate")));
    assert_eq!(error.state(), TransactionState::Invalidated);
}

#[test]
fn remove_fails_while_active_or_if_absent() {
    let harness = Harness::new();
    let [d1, d2] = harness.participants();
    let mut context = TransactionContext::new(harness.service.clone(), [d1.clone()]);
    let tx = context.start(StartOptions::default()).unwrap().id();
    let error = context.remove(&d1).unwrap_err();
    assert!(matches!(error.failure(), Failure::Active { tx: active } if *active == tx));
    assert_eq!((error.state(), context.current().map(TransactionView::id)), (TransactionState::Active, Some(tx)));
    context.finish().unwrap();
    assert!(context.remove(&d1).unwrap() && !context.remove(&d1).unwrap());
    assert!(!context.remove(&d2).unwrap());
    assert!(is_committed(harness.sequencer.status(tx)));
}

#[test]
fn remove_succeeds_after_failed_finish() {
    let harness = Harness::planned(Plan { flush: Act::Fail("flush"), ..plan() });
    let [d1, _] = harness.participants();
    let mut context = harness.started(StartOptions::default());
    context.finish().unwrap_err();
    assert!(context.remove(&d1).unwrap());
    assert_eq!(harness.sequencer.last_status(), ASKED);
    context.start(StartOptions::default()).unwrap();
    context.finish().unwrap();
}

#[test]
fn panic_in_name_keeps_the_original_error() {
    let nameless = Plan { name: Act::Panic("nameless"), ..plan() };
    let fails = Act::Fail("the reason");
    let plans = [
        (Step::Start, Plan { start: fails, ..nameless }),
        (Step::Changes, Plan { changes: fails, ..nameless }),
        (Step::Flush, Plan { flush: fails, ..nameless }),
        (Step::Rollback, Plan { rollback: fails, ..nameless }),
        (Step::AfterCommit, Plan { after_commit: fails, ..nameless }),
    ];
    let harness = Harness::new();
    let mut context = harness.context();
    for (step, plan) in plans {
        harness.d1.plan(plan);
        let mut run = || {
            context.start(StartOptions::default())?;
            if step == Step::Rollback { context.abort().map(drop) } else { context.finish().map(drop) }
        };
        let error = run().unwrap_err();
        assert_eq!(step_and_message(error.failure()), (step, "the reason".into()));
        let [Failure::Participant { name, step: Step::Name, .. }] = error.suppressed() else { panic!("{error:?}") };
        assert_eq!((name.as_str(), error.suppressed()[0].panic().unwrap().message()), ("participant 1", "nameless"));
        assert!(context.current().is_none());
        // The context is still usable.
        harness.d1.plan(nameless);
        context.start(StartOptions::default()).unwrap();
        context.finish().unwrap();
    }
}
