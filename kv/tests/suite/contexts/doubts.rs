//! In-doubt commits, through a proxy that drops messages. Nothing is rolled back before the outcome is known, and
//! nothing commits twice.

use std::sync::Arc;
use std::time::Duration;

use seriatim_client::{
    Error, Failure, Retries, SETTLE_FOR_DEFAULT, StartOptions, Step, TransactionExecutor, TransactionState,
};
use seriatim_kit::Fault;
use seriatim_kv::core::{BeginOptions, CommitError, InvalidCause, Status};

use super::harness::{context, writes};
use super::remote::Remote;

#[test]
fn a_commit_whose_reply_was_lost_is_settled_and_kept() {
    let remote = Remote::new(1);
    let (mut context, tx) = remote.about_to_commit(Fault::LoseReply);
    let committed = context.finish().unwrap();
    assert_eq!((committed.tx, committed.settled), (tx, true), "the client gave up, and the context asked");
    assert_eq!(remote.status(tx), Status::Committed(committed.csn));
    assert_eq!((remote.now("k"), remote.rollbacks()), ([Some(1), Some(2)], [0, 0]));
    assert_eq!([remote.left.committed(), remote.right.committed()], [[committed.csn], [committed.csn]]);
}

#[test]
fn commit_is_resent_after_lost_request_or_reply() {
    for fault in [Fault::LoseRequest, Fault::LoseReply] {
        let remote = Remote::new(16);
        let (mut context, tx) = remote.about_to_commit(fault);
        let committed = context.finish().unwrap();
        assert_eq!(remote.status(tx), Status::Committed(committed.csn));
        assert_eq!((remote.now("k"), remote.rollbacks(), remote.proxy.connections()), ([Some(1), Some(2)], [0, 0], 2));
    }
}

#[test]
fn lost_commit_request_is_settled_before_rollback() {
    let remote = Remote::new(1);
    let (mut context, tx) = remote.about_to_commit(Fault::LoseRequest);
    let error = context.finish().unwrap_err();
    let settled = Status::Invalid(InvalidCause::Settled);
    assert!(
        matches!(error.failure(), Failure::Sequencer { step: Step::Commit, source: Error::NotCommitted { ended, .. } }
            if *ended == settled),
        "{error:?}"
    );
    // A clean rollback makes an abort of it.
    assert_eq!((error.state(), remote.status(tx)), (TransactionState::Aborted, Status::Aborted));
    assert_eq!((remote.now("k"), remote.rollbacks()), ([None, None], [1, 1]));
    assert_eq!(remote.versions(), [0, 0]);
    // A commit that comes late after all is refused.
    assert!(matches!(
        remote.observer.commit(tx, &writes(&["left/k"])).unwrap_err(),
        Error::Commit(CommitError::NotInProgress { ended: Status::Aborted, .. })
    ));
}

#[test]
fn failed_settle_is_unknown_without_rollback() {
    let remote = Remote::new(1);
    let (context, tx) = remote.about_to_commit(Fault::LoseReplyThenCut);
    let mut context = context.with_settle_for(Duration::ZERO);
    let error = context.finish().unwrap_err();
    assert!(matches!(error.failure(), Failure::Unknown { .. }), "{error:?}");
    assert!(matches!(error.suppressed(), [Failure::Sequencer { step: Step::Settle, .. }]), "{error:?}");
    assert_eq!((error.state(), error.is_retryable()), (TransactionState::Unknown, false));
    assert_eq!((remote.rollbacks(), remote.left.committed()), ([0, 0], vec![]));
    // The commit had succeeded.
    remote.proxy.fault(Fault::None);
    let Status::Committed(csn) = remote.service.settle(tx).unwrap() else { panic!("{:?}", remote.status(tx)) };
    assert_eq!(remote.now("k"), [Some(1), Some(2)]);
    // The context works again once the connection does.
    let next = context.start(StartOptions::default()).unwrap();
    assert!(next.snapshot().csn >= csn && next.is_visible(tx));
    remote.left.put("k", 3);
    context.finish().unwrap();
    assert_eq!(remote.now("k"), [Some(3), Some(2)]);
}

#[test]
fn a_checkpoint_whose_reply_was_lost_takes_no_second_pointer() {
    let remote = Remote::new(16);
    let mut context = context(&remote.service, [&remote.left]);
    let tx = context.start(StartOptions::default()).unwrap().id();
    let proxy = remote.proxy.clone();
    remote.left.before_flush(move || proxy.fault(Fault::LoseReply));
    let pointer = context.checkpoint().unwrap().write_pointer();
    assert_eq!(remote.proxy.connections(), 2, "it was asked for twice");
    assert_eq!(remote.in_progress(), [tx, pointer]);
    remote.left.put("k", 1);
    // The counts are the same on both sides.
    context.finish().unwrap();
    assert_eq!(remote.now("k"), [Some(1), None]);
}

#[test]
fn abort_and_invalidate_are_resent_after_lost_reply() {
    let remote = Remote::new(16);
    let (mut context, tx) = remote.about_to_commit(Fault::None);
    remote.proxy.fault(Fault::LoseReply);
    assert_eq!(context.abort().unwrap(), TransactionState::Aborted);
    assert_eq!((remote.status(tx), remote.proxy.connections()), (Status::Aborted, 2));
    remote.right.dirty_rollbacks(true);
    let (mut context, tx) = remote.about_to_commit(Fault::None);
    remote.proxy.fault(Fault::LoseReply);
    assert_eq!(context.abort().unwrap_err().state(), TransactionState::Invalidated);
    assert_eq!((remote.status(tx), remote.proxy.connections()), (Status::Invalid(InvalidCause::Asked), 3));
}

#[test]
fn executor_never_retries_a_possible_commit() {
    let remote = Remote::new(1);
    let eager = Retries::fixed(5, Duration::ZERO).on_retryable();
    // Adds one, with these faults in the commits of its attempts.
    let add_one = |settle_for, mut faults: Vec<Fault>| {
        let executor = TransactionExecutor::new(Arc::clone(&remote.service), [Arc::clone(&remote.left) as _]);
        executor.with_retries(eager).with_settle_for(settle_for).execute(|_| {
            let n = remote.left.get("k").unwrap_or_default();
            remote.left.put("k", n + 1);
            let (proxy, fault) = (remote.proxy.clone(), faults.pop().expect("no more runs than that"));
            remote.left.before_flush(move || proxy.fault(fault));
            Ok(())
        })
    };
    // Settled as committed.
    let executed = add_one(SETTLE_FOR_DEFAULT, vec![Fault::LoseReply]).unwrap();
    assert_eq!((executed.attempts, executed.committed.settled), (1, true));
    // Not known at all.
    let gave_up = add_one(Duration::ZERO, vec![Fault::LoseReplyThenCut]).unwrap_err();
    assert_eq!((gave_up.attempts, gave_up.last.state()), (1, TransactionState::Unknown));
    remote.proxy.fault(Fault::None);
    // Known not to have committed: that alone is run again.
    let executed = add_one(SETTLE_FOR_DEFAULT, vec![Fault::None, Fault::LoseRequest]).unwrap();
    assert_eq!((executed.attempts, executed.committed.settled), (2, false));
    assert_eq!(remote.now("k"), [Some(3), None], "each of the three counts once");
}

#[test]
fn begin_is_resent_after_lost_reply() {
    let remote = Remote::new(16);
    remote.proxy.fault(Fault::LoseReply);
    let tx = remote.service.begin(BeginOptions::default(), None).unwrap().id();
    assert_eq!((remote.status(tx), remote.proxy.connections()), (Status::Open, 2));
    // The transaction of the lost reply stays open until its deadline.
    let open = remote.in_progress();
    assert!(open.len() == 2 && open.contains(&tx), "{open:?}");
}
