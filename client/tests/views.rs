//! Checkpoints, visibility levels, conflict keys and read sets in a context, and the expiry of read snapshots.

use std::sync::Arc;
use std::time::Duration;

use crate::double::*;
use seriatim_client::*;
use seriatim_core::{
    BeginOptions, ChangeId, ChangeSet, CommitError, InvalidCause, Isolation, Kind, Snapshot, Status, Visibility,
    WritePointer,
};

const UPDATED: &str = "d1 update, d2 update";

fn options() -> StartOptions {
    StartOptions::default()
}

fn ids(keys: &[&str]) -> Vec<ChangeId> {
    let mut ids: Vec<ChangeId> = keys.iter().map(|key| ChangeId::of(key.as_bytes())).collect();
    ids.sort();
    ids
}

#[test]
fn checkpoint_flushes_then_updates_participants() {
    let harness = Harness::new();
    let mut context = harness.context();
    let exclude = StartOptions { visibility: Visibility::SnapshotExcludeCurrent, ..options() };
    let tx = context.start(exclude).unwrap().id();
    assert!(!harness.d1.view().is_visible(tx), "its current writes are hidden from it");
    let pointer = context.checkpoint().unwrap().write_pointer();
    assert_eq!(harness.journal.take_text(), format!("{STARTED}, {FLUSHED}, checkpoint, {UPDATED}"));
    for view in [harness.d1.view(), harness.d2.view(), context.current().unwrap().clone()] {
        assert_eq!((view.id(), view.write_pointer(), view.checkpoints()), (tx, pointer, &[pointer][..]));
        assert_eq!(view.visibility(), Visibility::SnapshotExcludeCurrent);
        assert!(view.is_visible(tx) && !view.is_visible(pointer));
    }
    context.checkpoint().unwrap();
    // The commit carries the number of checkpoints, which the sequencer verifies.
    let committed = context.finish().unwrap();
    assert_eq!(committed.tx, tx);
    assert!(
        harness.journal.take_text().ends_with(&format!("{CHANGES}, can commit, {FLUSHED}, commit checked, {AFTER}"))
    );
}

#[test]
fn a_checkpoint_that_fails_anywhere_ends_it() {
    type Break = fn(&Harness);
    let cases: [(Step, Break, String); 4] = [
        (Step::Flush, |harness| harness.d2.plan(Plan { flush: Act::Fail("flush"), ..plan() }), FLUSHED.into()),
        (Step::Update, |harness| harness.d1.plan(Plan { update: Act::Fail("update"), ..plan() }), {
            format!("{FLUSHED}, checkpoint, d1 update")
        }),
        (Step::Checkpoint, |harness| harness.service.script("checkpoint", Script::Instead(lost())), {
            format!("{FLUSHED}, checkpoint")
        }),
        // After a lost reply only the new pointer is unknown, and nothing was written under it.
        (Step::Checkpoint, |harness| harness.service.script("checkpoint", Script::Lost(lost())), {
            format!("{FLUSHED}, checkpoint")
        }),
    ];
    for (step, break_it, told) in cases {
        let harness = Harness::new();
        break_it(&harness);
        let mut context = harness.started(options());
        let error = context.checkpoint().unwrap_err();
        assert!(
            matches!(error.failure(), Failure::Participant { step: at, .. } | Failure::Sequencer { step: at, .. } if *at == step)
        );
        let (request, ended) = match step {
            Step::Flush => ("invalidate", (TransactionState::Invalidated, Status::Invalid(InvalidCause::Asked))),
            _ => ("abort", (TransactionState::Aborted, Status::Aborted)),
        };
        assert_eq!(harness.journal.take_text(), format!("{STARTED}, {told}, {ROLLED_BACK}, {request}"));
        assert_eq!((error.state(), harness.sequencer.last_status()), ended);
        assert!(context.current().is_none());
    }
}

#[test]
fn stale_checkpoint_pointer_aborts() {
    let harness = Harness::new();
    let mut context = harness.context();
    let tx = context.start(options()).unwrap().id();
    harness.service.hand_out_stale_checkpoints();
    let error = context.checkpoint().unwrap_err();
    assert!(matches!(error.failure(), Failure::StaleCheckpoint { pointer, newest } if (*pointer, *newest) == (tx, tx)));
    assert!(!harness.journal.take_text().contains("update"));
    assert_eq!(error.state(), TransactionState::Aborted);
}

#[test]
fn visibility_change_updates_participants() {
    let harness = Harness::new();
    let mut context = harness.context();
    let tx = context.start(options()).unwrap().id();
    assert!(harness.d2.view().is_visible(tx));
    let level = context.set_visibility(Visibility::SnapshotExcludeCurrent).unwrap().visibility();
    assert_eq!((level, harness.d2.view().visibility()), (level, level));
    assert!(!harness.d2.view().is_visible(tx));
    assert_eq!(harness.journal.take_text(), format!("{STARTED}, {UPDATED}"), "the sequencer does not hear of it");
    context.set_visibility(Visibility::SnapshotAll).unwrap();
    assert!(harness.d1.view().is_visible(tx) && harness.d1.view().visibility().shows_all_own());
}

#[test]
fn conflict_names_key_participant_winner_and_label() {
    let harness = Harness::new();
    for form in [CommitForm::TwoSteps, CommitForm::OneStep] {
        let mut context = harness.context();
        let tx = context.start(StartOptions { form, ..options() }).unwrap().id();
        harness.d2.reports(&["one", "accounts/\u{7}"], &[], &[]);
        let winner =
            harness.sequencer.another_commits(&ChangeSet::of_writes([&b"accounts/\x07"[..]]), Some("night batch"));
        let error = context.finish().unwrap_err();
        let conflict = error.conflict().unwrap();
        let key = conflict.key.as_ref().unwrap();
        assert_eq!((conflict.tx, conflict.winner, conflict.label.as_deref()), (tx, Some(winner), Some("night batch")));
        assert_eq!(
            (key.participant.as_str(), key.key.as_slice(), key.access),
            ("d2", &b"accounts/\x07"[..], Access::Written)
        );
        assert_eq!(conflict.step, if form == CommitForm::TwoSteps { Step::CanCommit } else { Step::Commit });
        let winner = format!(r#"commit {} (transaction {winner}, label "night batch")"#, conflict.csn);
        let key = r#"key "accounts/\x07" in participant "d2""#;
        assert_eq!(error.to_string(), format!("transaction {tx} conflicts on {key} with {winner}"));
    }
}

#[test]
fn conflict_names_nameless_participant_by_position() {
    let harness = Harness::new();
    harness.d2.plan(Plan { name: Act::Panic("nameless"), ..plan() });
    let mut context = harness.started(options());
    harness.sequencer.another_commits(&ChangeSet::of_writes([&b"d2"[..]]), None);
    let error = context.finish().unwrap_err();
    assert_eq!(error.conflict().unwrap().key.as_ref().unwrap().participant, "participant 2");
    assert!(matches!(error.suppressed(), [Failure::Participant { step: Step::Name, .. }]));
    assert!(error.is_conflict(), "the reason is still the conflict");
}

#[test]
fn reads_and_marks_are_checked_only_if_serializable() {
    for isolation in [Isolation::Snapshot, Isolation::Serializable] {
        let harness = Harness::new();
        harness.d1.reports(&["w"], &["r"], &["m"]);
        harness.d2.reports(&[], &["w", "r"], &[]);
        let mut context = harness.started(StartOptions { isolation, ..options() });
        context.finish().unwrap();
        let [sent] = &harness.service.submitted()[..] else { panic!("one commit") };
        let of = |keys: &[&str]| if isolation == Isolation::Serializable { ids(keys) } else { Vec::new() };
        assert_eq!(sent.writes.to_vec(), ids(&["w"]));
        assert_eq!((sent.reads.to_vec(), sent.marks.to_vec()), (of(&["r", "w"]), of(&["m"])));

        // Another transaction writes a key of the read set.
        context.start(StartOptions { isolation, ..options() }).unwrap();
        harness.sequencer.another_commits(&ChangeSet::of_writes([&b"r"[..]]), None);
        let finished = context.finish();
        assert_eq!(finished.is_ok(), isolation == Isolation::Snapshot);
        if let Err(error) = finished {
            let key = error.conflict().unwrap().key.clone().unwrap();
            assert_eq!((key.key.as_slice(), key.access), (&b"r"[..], Access::Read));
        }
    }
}

#[test]
fn one_step_and_empty_commits_skip_the_check() {
    let harness = Harness::new();
    let mut context = harness.started(StartOptions { form: CommitForm::OneStep, ..options() });
    context.finish().unwrap();
    assert_eq!(harness.journal.take_text(), format!("{STARTED}, {CHANGES}, {FLUSHED}, commit, {AFTER}"));
    harness.d1.reports(&[], &["read"], &["mark"]);
    harness.d2.reports(&[], &[], &[]);
    context.start(options()).unwrap();
    context.finish().unwrap();
    assert_eq!(harness.journal.take_text(), format!("{STARTED}, {CHANGES}, {FLUSHED}, commit, {AFTER}"));
    assert_eq!(harness.service.submitted()[1], ChangeSet::default());
}

#[test]
fn long_transaction_has_no_changes_and_aborts_as_invalid() {
    let harness = Harness::new();
    let mut context = harness.context();
    let long = || StartOptions { kind: Kind::Long, ..options() };
    context.start(long()).unwrap();
    context.finish().unwrap();
    assert_eq!(harness.journal.take_text(), format!("{STARTED}, {FLUSHED}, commit, {AFTER}"));
    let tx = context.start(long()).unwrap().id();
    assert_eq!(context.abort().unwrap(), TransactionState::Invalidated);
    assert_eq!(harness.sequencer.status(tx), Status::Invalid(InvalidCause::LongAborted));
    assert_eq!(harness.journal.take_text(), format!("{STARTED}, {ROLLED_BACK}, abort"));
}

#[test]
fn start_options_and_label_reach_the_sequencer() {
    let harness = Harness::new();
    let mut context = harness.context();
    let labelled = StartOptions { label: Some("ledger".into()), timeout_ms: Some(5), detached: true, ..options() };
    context.start(labelled).unwrap();
    assert_eq!(
        harness.service.begun_with(),
        [BeginOptions { kind: Kind::Short, timeout_ms: Some(5), detached: true, deferred: false }]
    );
    let mut loser = TransactionContext::new(harness.service.clone(), [Dummy::new("d1", &harness.journal, plan()) as _]);
    loser.start(options()).unwrap();
    context.finish().unwrap();
    assert_eq!(loser.finish().unwrap_err().conflict().unwrap().label.as_deref(), Some("ledger"));
}

#[test]
fn too_many_changes_are_refused_before_anything_is_flushed() {
    let max = seriatim_core::CHANGE_IDS_MAX as u64;
    // With the keys of both participants that is one too many.
    let harness = Harness::planned(Plan { ids: max - 1, ..plan() });
    let error = harness.started(options()).finish().unwrap_err();
    assert!(matches!(
        error.failure(),
        Failure::Sequencer { step: Step::Changes, source: Error::Commit(CommitError::ChangeSetTooLarge { len, .. }) }
            if *len == max + 1
    ));
    assert_eq!(error.state(), TransactionState::Aborted);
    assert_eq!(harness.journal.take_text(), format!("{STARTED}, {CHANGES}, {ROLLED_BACK}, abort"));
}

#[test]
fn oversized_keys_are_refused_before_flush() {
    let harness = Harness::new();
    harness.d1.reports(&["1234", "1234"], &["not counted"], &[]);
    harness.d2.reports(&["12"], &[], &[]);
    let mut context = harness.context();
    for (key_bytes_max, fits) in [(10, true), (9, false)] {
        context.start(StartOptions { key_bytes_max, ..options() }).unwrap();
        match context.finish() {
            Ok(_) => assert!(fits),
            Err(error) => {
                assert!(!fits && error.state() == TransactionState::Aborted && !error.is_retryable());
                assert!(matches!(
                    error.failure(),
                    Failure::Sequencer { step: Step::Changes, source: Error::KeysTooLarge { bytes: 10, max: 9 } }
                ));
            }
        }
        let told = harness.journal.take_text();
        assert_eq!(told.contains("flush"), fits, "{told}");
    }
}

#[test]
fn read_snapshot_expires_after_its_maximum_age() {
    let clock = TestClock::new();
    let max = Duration::from_secs(60);
    let asked = clock.now();
    // The answer took two seconds, which count.
    clock.pass(Duration::from_secs(2));
    let newest = Snapshot { read_pointer: WritePointer(100), ..Snapshot::default() };
    let snapshot = ReadSnapshot::new(Arc::new(newest), asked, max, clock.clone());
    assert_eq!((snapshot.age(), snapshot.time_left()), (Duration::from_secs(2), Duration::from_secs(58)));
    clock.pass(Duration::from_secs(58));
    assert!(snapshot.is_visible(WritePointer(100)).unwrap() && !snapshot.is_visible(WritePointer(101)).unwrap());
    clock.pass(Duration::from_nanos(1));
    let late = Duration::from_nanos(1) + max;
    assert!(matches!(snapshot.get(), Err(Error::SnapshotTooOld { age, max: m }) if age == late && m == max));
    assert!(matches!(snapshot.is_visible(WritePointer(1)), Err(Error::SnapshotTooOld { .. })));
    // A clone has the same age, and the commit number stays available.
    assert!(snapshot.clone().get().is_err());
    assert_eq!((snapshot.csn(), snapshot.time_left()), (Default::default(), Duration::ZERO));
    assert!(snapshot.get().unwrap_err().is_retryable());
}
