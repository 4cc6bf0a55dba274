//! Known client-visible weaknesses of Apache Tephra, each with the test that shows Seriatim does not have it. Numbers
//! refer to Tephra's tracker; the other weaknesses were found by running it.
//!
//! | what went wrong there | here |
//! |---|---|
//! | a commit whose answer was lost is retried, found ended, and its data rolled back | `contexts/doubts.rs`, all |
//! | a retried checkpoint adds pointers | `contexts/doubts.rs`: `a_checkpoint_whose_reply_was_lost_takes_no_second_pointer` |
//! | a conflict names the wrong client where commits share a number | `back_to_back_winners_are_named_correctly` |
//! | an abort by a client that is unaware of checkpoints leaves them open | `abort_by_pointer_ends_all_checkpoints` |
//! | a composite rollback stops at the first failure | `client/tests/context.rs`: `failed_rollback_invalidates_and_reports_flush_error` |
//! | an expired transaction commits until the expiry sweep finds it | `an_expired_transaction_does_not_commit`; `client/tests/outcomes.rs`: `nothing_is_flushed_past_the_deadline` |
//! | a checkpoint of an ended transaction is retried for half a minute, then fails with the wrong type | `checkpoint_after_end_fails_at_once_with_typed_error` |
//! | a start while another is active leaks that one | `client/tests/outcomes.rs`: `starting_twice_is_an_error_and_leaks_nothing` |
//! | a second commit after a conflict succeeds unchecked | `a_refused_commit_stays_refused` |
//! | an abort of an unknown pointer moves the read pointer past everything | `ending_unknown_pointers_changes_nothing` |
//! | the server trusts the write pointer in a commit (TEPHRA-140: or moves the read pointer to its first) | `commit_moves_read_pointer_to_last_checkpoint` |
//! | the server trusts the transaction type in an abort | `abort_uses_the_kind_from_the_begin` |
//! | a checkpoint pointer is taken for a transaction (TEPHRA-141) | `a_checkpoint_pointer_names_no_transaction` |
//! | a stopped server gives different errors for different calls | `all_calls_to_stopped_server_fail_alike` |
//! | TEPHRA-3, -76: overflow at the greatest pointer | `core/tests/view.rs`: `the_greatest_version_of_an_all_visible_view_does_not_overflow` |
//! | TEPHRA-47: the cause of an abort is lost | `the_cause_of_an_abort_reaches_the_caller` |
//! | TEPHRA-142: the pool of clients blocks | `client/tests/callers.rs`: `callers_never_miss_a_role_handover` |
//! | TEPHRA-159, -189: no read-only transactions | `client/tests/views.rs`: `read_snapshot_expires_after_its_maximum_age` |
//! | TEPHRA-185, -188, -194: an invalid timeout is retried | `invalid_timeout_is_refused_at_once` |
//! | TEPHRA-199: a forgotten client writes for ever | `client/tests/outcomes.rs`: `nothing_is_flushed_past_the_deadline` |
//! | TEPHRA-201: checkpoints in the wrong order let uncommitted data be seen | `checkpoints_taken_in_any_order_hide_what_is_not_committed` |
//! | TEPHRA-228, -240: a conflict names neither key nor client | `contexts/commits.rs`: `a_conflict_names_key_winner_and_label_in_either_form` |
//! | TEPHRA-241: change sets without a bound | `client/tests/views.rs`: `too_many_changes_are_refused_before_anything_is_flushed`, `oversized_keys_are_refused_before_flush` |
//! | TEPHRA-279: a participant that cannot tell its name hides the reason | `client/tests/context.rs`: `panic_in_name_keeps_the_original_error` |
//! | TEPHRA-287: change keys collide | `client/src/context/change_key.rs`: `keys_differ_when_only_part_boundaries_do` |
//! | a lost connection while finishing is an untyped error | `client/tests/outcomes.rs`: `settle_timeout_is_unknown_without_rollback` |
//!
//! Behaviour that matches Tephra:
//! - A begin is resent after a lost reply, and the first transaction expires at its deadline (`contexts/doubts.rs`:
//!   `begin_is_resent_after_lost_reply`).
//! - The last check before a commit counts, and a failed check changes nothing
//!   (`the_last_check_counts_and_a_failed_one_changes_nothing`).
//! - A commit without changes never conflicts (`empty_commit_never_conflicts`).

use std::sync::Arc;

use seriatim_client::{Client, ClientOptions, Error, Failure, StartOptions, TransactionService, TransactionState};
use seriatim_kit::wait_until;
use seriatim_kv::core::{
    BeginError, BeginOptions, ChangeSet, CommitError, CommitNumber, InvalidCause, Kind, Status, WritePointer,
};

use super::harness::{Harness, commit_of, writes};
use super::remote::Remote;
use crate::support::serving::Serving;

crate::on_every_service!(
    back_to_back_winners_are_named_correctly,
    abort_by_pointer_ends_all_checkpoints,
    an_expired_transaction_does_not_commit,
    a_refused_commit_stays_refused,
    ending_unknown_pointers_changes_nothing,
    commit_moves_read_pointer_to_last_checkpoint,
    abort_uses_the_kind_from_the_begin,
    a_checkpoint_pointer_names_no_transaction,
    the_cause_of_an_abort_reaches_the_caller,
    checkpoints_taken_in_any_order_hide_what_is_not_committed,
    the_last_check_counts_and_a_failed_one_changes_nothing,
    empty_commit_never_conflicts,
);

fn begin(service: &Arc<dyn TransactionService>) -> WritePointer {
    service.begin(BeginOptions::default(), None).unwrap().id()
}

fn begin_long(service: &Arc<dyn TransactionService>) -> WritePointer {
    service.begin(BeginOptions { kind: Kind::Long, ..BeginOptions::default() }, None).unwrap().id()
}

fn back_to_back_winners_are_named_correctly(harness: &Harness) {
    let [one, two, third, fourth, fifth] = [(); 5].map(|()| begin(&harness.service));
    // Nothing begins between their commits.
    for (tx, key) in [(one, "1"), (two, "2")] {
        harness.service.commit(tx, &writes(&[key]), 0).unwrap();
    }
    for (tx, key, expected) in [(third, "1", one), (fourth, "2", two)] {
        for answer in
            [harness.service.can_commit(tx, &writes(&[key])), harness.service.commit(tx, &writes(&[key]), 0).map(drop)]
        {
            let Err(Error::Commit(CommitError::Conflict { winner, .. })) = answer else { panic!("{answer:?}") };
            assert_eq!(winner, Some(expected));
        }
    }
    harness.service.commit(fifth, &writes(&["3"]), 0).unwrap();
}

fn abort_by_pointer_ends_all_checkpoints(harness: &Harness) {
    let tx = begin(&harness.service);
    let pointers = [tx, harness.service.checkpoint(tx, 1).unwrap(), harness.service.checkpoint(tx, 2).unwrap()];
    commit_of(&harness.service, &["k"], "");
    let open = harness.snapshot();
    assert!(pointers.iter().all(|pointer| open.in_progress.contains(*pointer)));
    assert_eq!(harness.service.abort(tx).unwrap(), Status::Aborted);
    assert!(harness.snapshot().in_progress.is_empty());
}

fn an_expired_transaction_does_not_commit(harness: &Harness) {
    let options = BeginOptions { timeout_ms: Some(1), ..BeginOptions::default() };
    let tx = harness.service.begin(options, None).unwrap().id();
    // Either the expiry sweep or the commit itself detects the deadline.
    let bystander = harness.service.begin(options, None).unwrap().id();
    wait_until("the bystander has expired", || harness.status(bystander) == Status::Invalid(InvalidCause::Expired));
    let error = harness.service.commit(tx, &writes(&["k"]), 0).unwrap_err();
    let expired = Status::Invalid(InvalidCause::Expired);
    assert!(
        matches!(&error, Error::Commit(CommitError::Expired { .. }) | Error::Commit(CommitError::NotInProgress { .. })),
        "{error:?}"
    );
    assert_eq!(harness.status(tx), expired);
}

fn a_refused_commit_stays_refused(harness: &Harness) {
    let tx = begin(&harness.service);
    harness.service.can_commit(tx, &writes(&["k"])).unwrap();
    commit_of(&harness.service, &["k"], "");
    let error = harness.service.commit_checked(tx, &writes(&["k"]), 0).unwrap_err();
    assert!(matches!(error, Error::Commit(CommitError::Conflict { .. })), "{error:?}");
    for changes in [writes(&["k"]), writes(&["other"]), ChangeSet::default()] {
        for answer in [
            harness.service.commit(tx, &changes, 0),
            harness.service.commit_checked(tx, &changes, 0),
            harness.service.can_commit(tx, &changes).map(|()| CommitNumber(0)),
        ] {
            assert!(
                matches!(answer, Err(Error::Commit(CommitError::NotInProgress { ended: Status::Refused, .. }))),
                "{answer:?}"
            );
        }
    }
    assert_eq!(harness.service.abort(tx).unwrap(), Status::Aborted);
}

fn ending_unknown_pointers_changes_nothing(harness: &Harness) {
    let ended = commit_of(&harness.service, &["k"], "");
    let before = harness.snapshot();
    for unknown in [WritePointer(1), WritePointer(ended.0 + 1), WritePointer(ended.0 + (1 << 50)), WritePointer::MAX] {
        assert_eq!(harness.service.abort(unknown).unwrap(), Status::Forgotten, "{unknown}");
        assert!(!harness.service.invalidate(unknown).unwrap(), "{unknown}");
        assert_eq!(harness.service.settle(unknown).unwrap(), Status::Forgotten, "{unknown}");
        for answer in [
            harness.service.commit(unknown, &ChangeSet::default(), 0).map(drop),
            harness.service.can_commit(unknown, &writes(&["k"])),
            harness.service.checkpoint(unknown, 1).map(drop),
        ] {
            let forgotten = CommitError::NotInProgress { tx: unknown, ended: Status::Forgotten };
            assert!(matches!(&answer, Err(Error::Commit(error)) if *error == forgotten), "{answer:?}");
        }
    }
    let after = harness.snapshot();
    assert_eq!((after.read_pointer, after.csn), (before.read_pointer, before.csn));
    assert!(after.invalid.pointers.is_empty());
}

fn commit_moves_read_pointer_to_last_checkpoint(harness: &Harness) {
    let tx = begin(&harness.service);
    harness.service.checkpoint(tx, 1).unwrap();
    let last = harness.service.checkpoint(tx, 2).unwrap();
    let open = begin(&harness.service);
    harness.service.commit(tx, &writes(&["k"]), 2).unwrap();
    let snapshot = harness.snapshot();
    assert_eq!(snapshot.read_pointer, last);
    assert!(!snapshot.is_visible(open));
}

fn abort_uses_the_kind_from_the_begin(harness: &Harness) {
    let [long, short] = [begin_long(&harness.service), begin(&harness.service)];
    assert_eq!(harness.service.abort(long).unwrap(), Status::Invalid(InvalidCause::LongAborted));
    assert_eq!(harness.service.abort(long).unwrap(), Status::Invalid(InvalidCause::LongAborted), "and it stays that");
    assert_eq!(harness.service.abort(short).unwrap(), Status::Aborted);
    // An invalid one that was SHORT is harmless after a clean rollback.
    let short = begin(&harness.service);
    assert!(harness.service.invalidate(short).unwrap());
    assert_eq!(harness.service.abort(short).unwrap(), Status::Aborted);
}

fn a_checkpoint_pointer_names_no_transaction(harness: &Harness) {
    let tx = begin(&harness.service);
    let checkpoint = harness.service.checkpoint(tx, 1).unwrap();
    for answer in [
        harness.service.can_commit(checkpoint, &writes(&["k"])),
        harness.service.commit(checkpoint, &writes(&["k"]), 0).map(drop),
        harness.service.checkpoint(checkpoint, 1).map(drop),
    ] {
        assert!(matches!(answer, Err(Error::Commit(CommitError::NotInProgress { .. }))), "{answer:?}");
    }
    assert!(!harness.service.invalidate(checkpoint).unwrap());
    assert_eq!(harness.service.abort(checkpoint).unwrap(), Status::Forgotten);
    // All of that has left the transaction whole.
    assert_eq!(harness.status(tx), Status::Open);
    harness.service.commit(tx, &writes(&["k"]), 1).unwrap();
    let snapshot = harness.snapshot();
    assert!(snapshot.is_visible(tx) && snapshot.is_visible(checkpoint));
}

fn the_cause_of_an_abort_reaches_the_caller(harness: &Harness) {
    let mut context = harness.context();
    context.start(StartOptions::default()).unwrap();
    harness.right.dirty_rollbacks(true);
    let error = context.abort_because("the card was refused");
    let Failure::Caller(reason) = error.failure() else { panic!("{error:?}") };
    assert_eq!(reason.to_string(), "the card was refused");
    // The dirty rollback does not hide the reason.
    assert!(matches!(error.suppressed(), [Failure::Dirty { .. }]));
    assert_eq!((error.state(), context.current().is_none()), (TransactionState::Invalidated, true));
}

fn checkpoints_taken_in_any_order_hide_what_is_not_committed(harness: &Harness) {
    let transactions = [(); 3].map(|()| begin(&harness.service));
    let commit_five = |round| {
        for n in 0..5 {
            commit_of(&harness.service, &[&format!("{round}/{n}")], "");
        }
    };
    commit_five(1);
    let mut pointers = transactions.to_vec();
    pointers.extend(transactions.iter().rev().map(|tx| harness.service.checkpoint(*tx, 1).unwrap()));
    commit_five(2);
    let hidden = |which: &[usize]| {
        let snapshot = harness.service.begin(BeginOptions::default(), None).unwrap().snapshot().clone();
        for set in [&snapshot.in_progress, &snapshot.invalid.pointers] {
            assert!(set.iter().collect::<Vec<_>>().is_sorted());
        }
        for (at, pointer) in pointers.iter().enumerate() {
            assert_eq!(!snapshot.is_visible(*pointer), which.contains(&at), "{at}");
        }
    };
    // Places: 0 to 2 are the transactions, 3 to 5 the checkpoints of the third, the second and the first.
    hidden(&[0, 1, 2, 3, 4, 5]);
    assert_eq!(harness.service.abort(transactions[0]).unwrap(), Status::Aborted);
    // Of an aborted one nothing is left that could be seen.
    hidden(&[1, 2, 3, 4]);
    assert!(harness.service.invalidate(transactions[1]).unwrap());
    hidden(&[1, 2, 3, 4]);
    harness.service.commit(transactions[2], &ChangeSet::default(), 1).unwrap();
    hidden(&[1, 4]);
}

fn the_last_check_counts_and_a_failed_one_changes_nothing(harness: &Harness) {
    let service = &harness.service;
    let [last_is_taken, first_is_free] = [(); 2].map(|()| begin(service));
    commit_of(service, &["taken"], "");
    // A later check takes the place of an earlier one, and the commit is about what it names.
    service.can_commit(last_is_taken, &writes(&["free"])).unwrap();
    service.can_commit(last_is_taken, &writes(&["taken"])).unwrap_err();
    let error = service.commit(last_is_taken, &writes(&["taken"]), 0).unwrap_err();
    assert!(matches!(error, Error::Commit(CommitError::Conflict { .. })), "{error:?}");
    service.can_commit(first_is_free, &writes(&["free"])).unwrap();
    service.can_commit(first_is_free, &writes(&["taken"])).unwrap_err();
    assert_eq!(harness.status(first_is_free), Status::Open);
    service.commit_checked(first_is_free, &writes(&["free"]), 0).unwrap();
    // Without an earlier check, the commit sends and checks the full set.
    let [unchecked, loser] = [(); 2].map(|()| begin(service));
    service.commit_checked(unchecked, &writes(&["k"]), 0).unwrap();
    let error = service.commit_checked(loser, &writes(&["k"]), 0).unwrap_err();
    assert!(matches!(error, Error::Commit(CommitError::Conflict { .. })), "{error:?}");
}

fn empty_commit_never_conflicts(harness: &Harness) {
    let [unchecked, other] = [(); 2].map(|()| begin(&harness.service));
    commit_of(&harness.service, &["k"], "");
    harness.service.commit(unchecked, &ChangeSet::default(), 0).unwrap();
    harness.service.commit(other, &writes(&["else"]), 0).unwrap();
}

#[test]
fn checkpoint_after_end_fails_at_once_with_typed_error() {
    let remote = Remote::new(16);
    let tx = begin(&remote.service);
    remote.service.abort(tx).unwrap();
    let before = remote.proxy.requests();
    let error = remote.service.checkpoint(tx, 1).unwrap_err();
    assert!(matches!(error, Error::Commit(CommitError::NotInProgress { ended: Status::Aborted, .. })), "{error:?}");
    assert_eq!(remote.proxy.requests(), before + 1, "it was asked for once");
}

#[test]
fn invalid_timeout_is_refused_at_once() {
    let remote = Remote::new(16);
    for (timeout_ms, expected) in [
        (0, BeginError::TimeoutNotPositive),
        (86_400_001, BeginError::TimeoutTooLong { asked_ms: 86_400_001, max_ms: 86_400_000 }),
    ] {
        let before = remote.proxy.requests();
        let options = BeginOptions { timeout_ms: Some(timeout_ms), ..BeginOptions::default() };
        let error = remote.service.begin(options, None).unwrap_err();
        assert!(matches!(&error, Error::Begin(refusal) if *refusal == expected), "{error:?}");
        assert!(!error.is_retryable());
        assert_eq!(remote.proxy.requests(), before + 1);
    }
}

#[test]
fn all_calls_to_stopped_server_fail_alike() {
    let mut serving = Serving::start();
    let options = ClientOptions { attempts_max: 1, ..ClientOptions::default() };
    let client = Client::connect(serving.address(), options).unwrap();
    let service: Arc<dyn TransactionService> = Arc::new(client);
    let tx = begin(&service);
    serving.stop();
    let ask = || {
        [
            service.begin(BeginOptions::default(), None).map(drop),
            service.can_commit(tx, &writes(&["k"])),
            service.commit(tx, &writes(&["k"]), 0).map(drop),
            service.checkpoint(tx, 1).map(drop),
            service.abort(tx).map(drop),
            service.invalidate(tx).map(drop),
            service.settle(tx).map(drop),
        ]
    };
    // The first one still has a connection to lose.
    drop(ask());
    for (at, answer) in ask().into_iter().enumerate() {
        assert!(matches!(answer, Err(Error::Connect { .. })), "question {at}: {answer:?}");
    }
}
