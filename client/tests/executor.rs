//! Retries and pauses of the executor, on a manual clock.
//!
//! The scenarios follow Apache Tephra's executor tests, which square a number. Those of failed participants are in
//! `context.rs`.

use std::time::Duration;

use crate::double::*;
use seriatim_client::*;
use seriatim_core::{BeginError, BeginOptions, CommitError, Full, Kind, Status, WritePointer};

const ONCE: &str = "begin, d1 start, d2 start, d1 changes, d2 changes, can commit, d1 flush, d2 flush, commit checked";
const CHECKED: &str = "begin, d1 start, d2 start, d1 changes, d2 changes, can commit";

fn square(harness: &Harness) -> Result<Executed<u32>, ExecuteError> {
    square_with(harness.executor())
}

fn square_with(mut executor: TransactionExecutor) -> Result<Executed<u32>, ExecuteError> {
    let number: u32 = 10;
    executor.execute(|_| Ok(number * number))
}

fn conflicts(harness: &Harness, times: u64) {
    (0..times).for_each(|n| harness.service.script("commit checked", Script::Instead(conflict(100 + n))));
}

#[test]
fn success_returns_the_value_and_its_commit() {
    let harness = Harness::new();
    let executed = square(&harness).unwrap();
    assert_eq!((executed.value, executed.attempts), (100, 1));
    assert_eq!(harness.journal.take_text(), format!("{ONCE}, {AFTER}"));
    assert_eq!(harness.sequencer.status(executed.committed.tx), Status::Committed(executed.committed.csn));
    assert!(harness.clock.slept().is_empty());
}

#[test]
fn failure_after_commit_is_never_retried() {
    let harness = Harness::planned(Plan { after_commit: Act::Fail("after"), ..plan() });
    // Not even by a policy that would run everything again.
    let eager = |_: &ContextError, _| Some(Duration::ZERO);
    let gave_up = square_with(harness.executor().with_retries(eager)).unwrap_err();
    assert_eq!((gave_up.attempts, step_and_message(gave_up.last.failure())), (1, (Step::AfterCommit, "after".into())));
    assert!(matches!(gave_up.last.state(), TransactionState::Committed(_)));
    assert_eq!(harness.journal.take_text(), format!("{ONCE}, {AFTER}"));
}

#[test]
fn repeated_conflicts_stop_after_twenty_retries() {
    let harness = Harness::new();
    conflicts(&harness, 1000);
    let gave_up = square(&harness).unwrap_err();
    assert_eq!(gave_up.attempts, 21);
    // The last failure is there, typed, with its own transaction.
    assert_eq!(gave_up.last.conflict().unwrap().tx, WritePointer(120));
    assert_eq!((gave_up.last.state(), harness.sequencer.last_status()), (TransactionState::Aborted, Status::Aborted));
    assert_eq!(
        gave_up.to_string(),
        "gave up after 21 attempts: transaction 120 conflicts on change ID 0x0000000000000001 with commit 7 (transaction 50)"
    );
    // Each pause is a random 50 to 100 ms.
    let slept = harness.clock.slept();
    assert_eq!(slept.len(), 20);
    let bounds = Duration::from_millis(50)..=Duration::from_millis(100);
    assert!(slept.iter().all(|pause| bounds.contains(pause)), "{slept:?}");
    assert!(slept.iter().any(|pause| *pause != slept[0]), "{slept:?}");
}

#[test]
fn two_conflicts_are_retried_by_default() {
    let harness = Harness::new();
    conflicts(&harness, 2);
    let executed = square(&harness).unwrap();
    assert_eq!((executed.value, executed.attempts), (100, 3));
    let refused = format!("{ONCE}, {ROLLED_BACK}, abort");
    assert_eq!(harness.journal.take_text(), format!("{refused}, {refused}, {ONCE}, {AFTER}"));
    assert!(matches!(harness.sequencer.last_status(), Status::Committed(_)));
    assert_eq!(harness.clock.slept().len(), 2);
}

#[test]
fn conflict_at_commit_fails_if_retries_are_off() {
    let harness = Harness::new();
    conflicts(&harness, 1);
    let gave_up = square_with(harness.executor().with_retries(Retries::none())).unwrap_err();
    assert!(gave_up.last.is_conflict() && gave_up.attempts == 1);
    assert_eq!(harness.journal.take_text(), format!("{ONCE}, {ROLLED_BACK}, abort"));
    assert_eq!(harness.sequencer.last_status(), Status::Aborted);
}

#[test]
fn conflict_at_check_fails_if_retries_are_off() {
    let harness = Harness::new();
    harness.service.script("can commit", Script::Instead(conflict(100)));
    let gave_up = square_with(harness.executor().with_retries(Retries::none())).unwrap_err();
    assert_eq!(gave_up.last.conflict().unwrap().step, Step::CanCommit);
    assert_eq!(harness.journal.take_text(), format!("{CHECKED}, {ROLLED_BACK}, abort"));
}

#[test]
fn a_failed_closure_and_a_dirty_rollback_invalidate() {
    let harness = Harness::planned(Plan { rollback: Act::Decline, ..plan() });
    let gave_up = harness.executor().execute(|_| Err::<(), _>("function failed".into())).unwrap_err();
    let Failure::Caller(reason) = gave_up.last.failure() else { panic!("{gave_up:?}") };
    assert_eq!((reason.to_string().as_str(), gave_up.attempts), ("function failed", 1));
    assert_eq!(harness.journal.take_text(), format!("begin, d1 start, d2 start, {ROLLED_BACK}, invalidate"));
    assert_eq!(gave_up.last.state(), TransactionState::Invalidated);
}

#[test]
fn a_failed_start_aborts_and_runs_no_closure() {
    let harness = Harness::planned(Plan { start: Act::Fail("start"), ..plan() });
    let gave_up = harness.executor().execute(|_| -> Result<(), BoxError> { panic!("it was run") }).unwrap_err();
    assert_eq!(step_and_message(gave_up.last.failure()), (Step::Start, "start".into()));
    assert_eq!(
        (harness.journal.take_text().as_str(), harness.sequencer.last_status()),
        ("begin, d1 start, abort", Status::Aborted)
    );
}

#[test]
fn too_old_transaction_is_retried_as_conflict() {
    let harness = Harness::new();
    let too_old = CommitError::TooOld { tx: WritePointer(100), snapshot: Default::default(), mark: Default::default() };
    harness.service.script("commit checked", Script::Instead(too_old.into()));
    assert_eq!(square(&harness).unwrap().attempts, 2);
}

#[test]
fn transient_failures_are_retried_if_enabled() {
    let overloaded = || Script::Instead(BeginError::Overloaded(Full::Window).into());
    let harness = Harness::new();
    harness.service.script("begin", overloaded());
    let gave_up = square(&harness).unwrap_err();
    assert!(gave_up.last.is_retryable() && !gave_up.last.is_conflict());
    assert_eq!((gave_up.attempts, gave_up.last.state()), (1, TransactionState::None));
    harness.service.script("begin", overloaded());
    let patient = harness.executor().with_retries(Retries::default().on_retryable());
    assert_eq!(square_with(patient).unwrap().attempts, 2);
    // A permanent error is not retried.
    harness.service.script("begin", Script::Instead(BeginError::TimeoutNotPositive.into()));
    assert_eq!(
        square_with(harness.executor().with_retries(Retries::default().on_retryable())).unwrap_err().attempts,
        1
    );
}

#[test]
fn exponential_pauses_double_up_to_the_longest() {
    let harness = Harness::new();
    conflicts(&harness, 6);
    let ms = Duration::from_millis;
    let retries = Retries::exponential(6, ms(10), ms(100));
    assert_eq!(square_with(harness.executor().with_retries(retries)).unwrap().attempts, 7);
    let slept = harness.clock.slept();
    for (pause, longest) in slept.iter().zip([10, 20, 40, 80, 100, 100]) {
        assert!((ms(longest) / 2..=ms(longest)).contains(pause), "{slept:?}");
    }
    assert_eq!(slept.len(), 6);
}

#[test]
fn closure_policy_receives_every_failure() {
    let harness = Harness::new();
    conflicts(&harness, 1000);
    let policy = |error: &ContextError, failures: u32| {
        assert_eq!(error.conflict().unwrap().tx, WritePointer(99 + u64::from(failures)));
        (failures < 3).then_some(Duration::from_secs(u64::from(failures)))
    };
    assert_eq!(square_with(harness.executor().with_retries(policy)).unwrap_err().attempts, 3);
    assert_eq!(harness.clock.slept(), [1, 2].map(Duration::from_secs));
}

#[test]
fn unknown_outcome_is_never_retried() {
    let harness = Harness::new();
    harness.service.script("commit checked", Script::Lost(lost()));
    let refuses = || CommitError::Overloaded(Full::EventRing).into();
    (0..100).for_each(|_| harness.service.script("settle", Script::Instead(refuses())));
    let eager = |_: &ContextError, _| Some(Duration::ZERO);
    let executor = harness.executor().with_retries(eager).with_settle_for(Duration::from_secs(1));
    let gave_up = square_with(executor).unwrap_err();
    assert_eq!((gave_up.attempts, gave_up.last.state()), (1, TransactionState::Unknown));
    assert!(!harness.journal.take_text().contains("rollback"));
}

#[test]
fn conflict_returned_by_closure_is_retried() {
    let harness = Harness::new();
    harness.service.script("checkpoint", Script::Instead(conflict(100)));
    let executed = harness.executor().execute(|context| Ok(context.checkpoint()?.write_pointer())).unwrap();
    assert_eq!((executed.attempts, executed.value), (2, WritePointer(102)));
}

#[test]
fn closure_that_commits_itself_is_never_retried() {
    let harness = Harness::new();
    let eager = |_: &ContextError, _| Some(Duration::ZERO);
    let mut executor = harness.executor().with_retries(eager);
    let mut committed = None;
    let gave_up = executor.execute(|context| {
        committed = Some(context.finish()?);
        Ok(())
    });
    let gave_up = gave_up.unwrap_err();
    assert!(matches!(gave_up.last.failure(), Failure::NotActive));
    assert_eq!((gave_up.attempts, gave_up.last.state()), (1, TransactionState::Committed(committed.unwrap().csn)));
    // Not even if it then fails in a transaction of its own making.
    let gave_up = executor.execute(|context| {
        context.finish()?;
        context.start(StartOptions::default())?;
        Err::<(), _>("later".into())
    });
    let gave_up = gave_up.unwrap_err();
    assert_eq!((gave_up.attempts, gave_up.last.state()), (1, TransactionState::Aborted));
    // Nor if it ignores an unknown outcome.
    harness.service.script("commit checked", Script::Lost(lost()));
    (0..100).for_each(|_| {
        harness.service.script("settle", Script::Instead(CommitError::Overloaded(Full::EventRing).into()))
    });
    let gave_up = executor.execute(|context| {
        context.finish().unwrap_err();
        Ok(())
    });
    let gave_up = gave_up.unwrap_err();
    assert_eq!((gave_up.attempts, gave_up.last.state()), (1, TransactionState::Unknown));
    // One that was aborted has done nothing, and is for the policy to decide about.
    let mut runs = 0;
    let executed = executor.execute(|context| {
        runs += 1;
        if runs < 3 {
            context.abort()?;
        }
        Ok(())
    });
    assert_eq!(executed.unwrap().attempts, 3);
}

#[test]
fn error_after_own_commit_has_the_state_of_that_commit() {
    let (harness, other) = (Harness::new(), Harness::new());
    conflicts(&other, 1);
    let foreign = square_with(other.executor().with_retries(|_: &ContextError, _| None)).unwrap_err().last;
    let reasons: [BoxError; 2] = ["later".into(), foreign.into()];
    for reason in reasons {
        let mut reason = Some(reason);
        let gave_up = harness.executor().execute(|context| {
            context.finish()?;
            Err::<(), _>(reason.take().unwrap())
        });
        let last = gave_up.unwrap_err().last;
        assert!(matches!(last.state(), TransactionState::Committed(_)) && !last.is_retryable(), "{last:?}");
    }
}

#[test]
fn panic_in_closure_aborts_and_resumes() {
    let harness = Harness::new();
    let mut executor = harness.executor();
    let run =
        std::panic::AssertUnwindSafe(|| executor.execute(|_| -> Result<(), BoxError> { panic!("of the closure") }));
    let panic = std::panic::catch_unwind(run).unwrap_err();
    assert_eq!(panic.downcast_ref::<&str>(), Some(&"of the closure"));
    assert_eq!(harness.journal.take_text(), format!("begin, d1 start, d2 start, {ROLLED_BACK}, abort"));
    // The executor is still usable.
    executor.execute(|_| Ok(())).unwrap();
}

#[test]
fn options_reach_every_attempt() {
    let harness = Harness::new();
    conflicts(&harness, 1);
    let options =
        StartOptions { timeout_ms: Some(7), detached: true, form: CommitForm::TwoSteps, ..Default::default() };
    square_with(harness.executor().with_options(options)).unwrap();
    let begun = BeginOptions { kind: Kind::Short, timeout_ms: Some(7), detached: true, deferred: false };
    assert_eq!(harness.service.begun_with(), [begun; 2]);
}
