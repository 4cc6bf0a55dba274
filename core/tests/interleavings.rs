//! Interleavings that would break a naive sequencer.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use crate::harness::{Harness, NOW, Random, begin, change_set, commit, harness, open_transaction, writes};
use seriatim_core::event::Event;
use seriatim_core::*;

const FIRST: u64 = 1_000;
const END: u64 = 2_000_000_000;

fn small() -> Limits {
    Limits { open_max: 8, conflict_index_bytes: 1 << 12, event_ring_slots: 64, winners: 16, ..Limits::default() }
}

fn started(limits: Limits) -> (Arc<Sequencer>, Harness) {
    harness(limits, FIRST, END)
}

fn refusal(decision: Decision) -> CommitError {
    match decision {
        Decision::Refused { error, .. } => error,
        other => panic!("{other:?}"),
    }
}

fn csn(decision: Decision) -> u64 {
    match decision {
        Decision::Committed { csn, .. } => csn.0,
        other => panic!("{other:?}"),
    }
}

fn conflict(tx: WritePointer, change_id: u64, csn: u64, winner: WritePointer) -> CommitError {
    CommitError::Conflict { tx, change_id, csn: CommitNumber(csn), winner: Some(winner), label: None }
}

/// T begins while A's commit waits for the disk. T's pointer is above every version that T can read, so a store that
/// orders versions by pointer keeps T's write above A's.
#[test]
fn pointer_order_is_commit_order_for_one_key() {
    let (sequencer, mut harness) = started(small());
    let a = begin(&sequencer);
    let early = begin(&sequencer);
    assert_eq!(csn(commit(&sequencer, a.first, &[7])), 1);
    let t = begin(&sequencer);
    assert_eq!(t.snapshot.csn, CommitNumber(0), "not published, so not visible");
    harness.publish();
    let late = begin(&sequencer);
    assert_eq!(late.snapshot.csn, CommitNumber(1));
    for begun in [&a, &early, &t, &late] {
        assert!(begun.first > begun.snapshot.read_pointer);
        assert!(!begun.snapshot.in_progress.contains(begun.first), "a transaction is excluded from its own snapshot");
    }
    // A transaction that did not see A loses regardless of its pointer. One that saw A has a greater pointer.
    for begun in [early, t] {
        assert_eq!(refusal(commit(&sequencer, begun.first, &[7])), conflict(begun.first, 7, 1, a.first));
    }
    assert_eq!(csn(commit(&sequencer, late.first, &[7])), 2);
    assert!(late.first > a.first);
}

/// The conflict check compares commit numbers with the snapshot's, never pointers: a commit that is decided and not
/// published may have the smaller pointer.
#[test]
fn a_commit_with_a_smaller_pointer_is_seen_by_the_check() {
    let (sequencer, mut harness) = started(small());
    let older = begin(&sequencer);
    let younger = begin(&sequencer);
    assert!(older.first < younger.first);
    assert_eq!(csn(commit(&sequencer, older.first, &[1])), 1);
    assert!(matches!(refusal(commit(&sequencer, younger.first, &[1])), CommitError::Conflict { .. }));
    harness.publish();
}

/// Refused begins leave no pointer in progress, whatever the reason for the refusal.
#[test]
fn a_million_refused_begins_leave_nothing_open() {
    let limits = Limits { open_max: 2, ..small() };
    let (sequencer, mut harness) = harness(limits, FIRST, FIRST + 10_000);
    let (a, b) = (begin(&sequencer), begin(&sequencer));
    let mut refused = 0u64;
    let mut ask = |options: &BeginOptions, count| {
        let error = sequencer.begin(NOW, options, count, 0).expect_err("the begin must be refused");
        refused += 1;
        error
    };
    let options = BeginOptions::default();
    let zero = BeginOptions { timeout_ms: Some(0), ..options };
    for _ in 0..200_000 {
        assert_eq!(ask(&options, 1), BeginError::Overloaded(Full::OpenTransactions));
        assert_eq!(ask(&options, 0), BeginError::BlockSize { asked: 0, max: 1 << 20 });
        assert_eq!(ask(&zero, 1), BeginError::TimeoutNotPositive);
    }
    for tx in [a.first, b.first] {
        assert!(matches!(sequencer.abort(tx), End::Ended { status: Status::Aborted, .. }));
    }
    harness.publish();
    // Now the table has capacity, but the pointer window is exhausted.
    assert!(sequencer.timestamps(9_998).is_ok());
    for turn in 0..400_000 {
        assert_eq!(ask(&options, 1 + turn % 2), BeginError::Overloaded(Full::Window));
        harness.publish();
    }
    // Now the window has capacity, but the ring is full.
    harness.publisher.set_window_end(WritePointer(END));
    while sequencer.timestamps(3).is_ok() {}
    for _ in 0..100_000 {
        assert_eq!(ask(&options, 1), BeginError::Overloaded(Full::EventRing));
    }
    assert_eq!(refused, 1_100_000);
    harness.publish();
    assert_eq!(sequencer.open_len(), 0);
    let snapshot = sequencer.snapshot();
    assert_eq!((snapshot.excluded_len(), snapshot.in_progress.len()), (0, 0));
    assert_eq!(snapshot.read_pointer.0 + 1, harness.publisher.next_pointer().0, "all that was handed out has ended");
}

/// A commit, its expiry and an abort from another connection, in every order: one end, and the losers are told to wait
/// for it.
#[test]
fn transaction_ends_once_in_any_request_order() {
    type Ask = fn(&Sequencer, WritePointer) -> Option<Ticket>;
    let commit: Ask = |sequencer, tx| match commit(sequencer, tx, &[1]) {
        Decision::Committed { .. } => None,
        Decision::Ending { ticket } => Some(ticket),
        other => panic!("{other:?}"),
    };
    fn ended(end: End) -> Option<Ticket> {
        match end {
            End::Ended { .. } => None,
            End::Ending { ticket } => Some(ticket),
            other => panic!("{other:?}"),
        }
    }
    let expire: Ask = |sequencer, tx| ended(sequencer.invalidate(tx, InvalidCause::Expired));
    let asks = [commit, expire, |sequencer, tx| ended(sequencer.abort(tx))];
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let (sequencer, mut harness) = started(small());
        let tx = begin(&sequencer).first;
        let returned = order.map(|ask| asks[ask](&sequencer, tx));
        assert_eq!(returned, [None, Some(Ticket(1)), Some(Ticket(1))], "{order:?}");
        assert_eq!(sequencer.look(tx), Some(Status::Deciding));
        harness.publish();
        assert_eq!(harness.ends, 1);
        assert_eq!(sequencer.decided_csn().0, u64::from(order[0] == 0));
        assert_eq!(ended(sequencer.abort(begin(&sequencer).first)), None);
        assert_eq!(sequencer.abort(tx), End::Unknown);
        let expected = [Status::Committed(CommitNumber(1)), Status::Invalid(InvalidCause::Expired), Status::Aborted];
        assert_eq!(harness.published.status(tx), expected[order[0]]);
    }
}

/// The deadline is checked once the commit holds its transaction. Expiry then ends the transaction.
#[test]
fn commit_at_the_deadline_expires_the_transaction() {
    let (sequencer, mut harness) = started(small());
    let (a, b) = (begin(&sequencer), begin(&sequencer));
    let mut scratch = Scratch::new();
    let just_before = SequencerTime(a.deadline.0 - 1);
    assert_eq!(csn(sequencer.commit(just_before, a.first, &writes(&[1]), &mut scratch)), 1);
    let expired = sequencer.commit(b.deadline, b.first, &writes(&[2]), &mut scratch);
    assert_eq!(refusal(expired), CommitError::Expired { tx: b.first });
    harness.publish();
    assert_eq!(harness.published.status(b.first), Status::Invalid(InvalidCause::Expired));
    assert_eq!(sequencer.decided_csn(), CommitNumber(1), "an expiry takes no commit number");
}

/// A refusal is logged after its winner, and afterwards the transaction can only abort or be invalidated.
#[test]
fn refusal_follows_its_winner_and_is_final() {
    let (sequencer, mut harness) = started(small());
    let (a, b) = (begin(&sequencer).first, begin(&sequencer).first);
    let Decision::Committed { ticket: won, .. } = commit(&sequencer, a, &[1]) else { panic!() };
    let Decision::Refused { ticket: lost, .. } = commit(&sequencer, b, &[1]) else { panic!() };
    assert!(won < lost);
    assert_eq!(sequencer.look(b), Some(Status::Refused));
    let again = Decision::Refused { error: CommitError::NotInProgress { tx: b, ended: Status::Refused }, ticket: lost };
    assert_eq!(commit(&sequencer, b, &[2]), again, "even for other ids, and no sooner than the first refusal");
    harness.publish();
    assert_eq!(harness.published.status(b), Status::Refused);
    assert!(matches!(sequencer.abort(b), End::Ended { status: Status::Aborted, .. }));
    harness.publish();
    assert_eq!(sequencer.open_len(), 0);
}

/// A failed check counts like a failed commit. A success or a repeated refusal does not count.
#[test]
fn conflicts_are_counted_with_the_winners_label() {
    let (sequencer, _harness) = started(small());
    let label = sequencer.label_id("nightly");
    let begin_labelled = || sequencer.begin(NOW, &BeginOptions::default(), 1, Owner { session: 0, label }).unwrap();
    let (winner, a, b) = (begin_labelled().first, begin(&sequencer).first, begin(&sequencer).first);
    csn(commit(&sequencer, winner, &[1, 2, 3]));
    assert_eq!(sequencer.hot_ids(0), []);
    let checked = sequencer.can_commit(NOW, a, &writes(&[2]), &mut Scratch::new());
    assert!(matches!(checked, Advice::Fails(CommitError::Conflict { change_id: 2, .. })));
    refusal(commit(&sequencer, a, &[9, 2]));
    refusal(commit(&sequencer, a, &[2]));
    refusal(commit(&sequencer, b, &[3, 2]));
    let label = Some("nightly".into());
    let twice = HotId { id: ChangeId(2), conflicts: 2, overestimate: 0, label };
    assert_eq!(sequencer.hot_ids(0), [twice.clone(), HotId { id: ChangeId(3), conflicts: 1, ..twice }]);
}

/// Threads begin and commit for each other, so a commit's thread is not its begin's. In the order of the ring every
/// begin precedes its commit and commit numbers ascend without a hole.
#[test]
fn log_orders_concurrent_begins_and_commits() {
    const THREADS: u64 = 3;
    const ROUNDS: u64 = 4_000;
    let limits = Limits { open_max: 1 << 10, event_ring_slots: 256, conflict_index_bytes: 64 << 20, ..small() };
    let (sequencer, mut harness) = harness(limits, FIRST, END);
    let (sender, receiver) = std::sync::mpsc::channel::<WritePointer>();
    let receiver = Arc::new(std::sync::Mutex::new(receiver));
    let workers: Vec<_> = (0..THREADS)
        .map(|seed| {
            let (sequencer, sender, receiver) = (sequencer.clone(), sender.clone(), receiver.clone());
            thread::spawn(move || {
                let mut random = Random::new(seed + 1);
                let mut returned = Vec::new();
                let mut left = ROUNDS;
                while left > 0 {
                    if let Ok(begun) = sequencer.begin(NOW, &BeginOptions::default(), 1, seed) {
                        sender.send(begun.first).unwrap();
                        left -= 1;
                    }
                    let taken = receiver.lock().unwrap().try_recv();
                    if let Ok(tx) = taken {
                        match commit(&sequencer, tx, &[random.below(1 << 40)]) {
                            Decision::Committed { csn, ticket } => returned.push((ticket, tx, csn)),
                            Decision::Denied(CommitError::Overloaded(Full::EventRing)) => sender.send(tx).unwrap(),
                            other => panic!("{other:?}"),
                        }
                    }
                }
                returned
            })
        })
        .collect();
    let mut events = Vec::new();
    while workers.iter().any(|worker| !worker.is_finished()) {
        events.extend(harness.publish());
        thread::yield_now();
    }
    events.extend(harness.publish());
    assert!(events.iter().map(|(ticket, _)| ticket.0).eq(0..events.len() as u64), "no ticket is missing or twice");
    let commits = events.iter().filter_map(|(ticket, event)| match event {
        Event::Commit { tx, .. } => Some((*ticket, *tx)),
        _ => None,
    });
    let drained: Vec<_> = commits.zip(1..).map(|((ticket, tx), csn)| (ticket, tx, CommitNumber(csn))).collect();
    let mut returned: Vec<_> = workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect();
    returned.sort();
    assert_eq!(drained, returned, "the n-th commit in the log has number n");
    // `Harness::publish` refuses a commit whose begin did not come before, so every begin did.
}

/// Two transactions insert the same ID into a full bucket, and one wins. The refused commit changes nothing.
#[test]
fn inserts_of_one_id_into_a_full_bucket_conflict() {
    let (sequencer, mut harness) = started(Limits { conflict_index_bytes: 64, ..small() });
    for id in 1..=4 {
        let tx = begin(&sequencer).first;
        assert_eq!(csn(commit(&sequencer, tx, &[id])), id);
        harness.publish();
    }
    let [a, b, c, d] = [(); 4].map(|()| begin(&sequencer).first);
    assert_eq!(csn(commit(&sequencer, a, &[50])), 5);
    // B would insert 60 but loses on 50, so it must neither insert nor evict anything.
    assert!(matches!(refusal(commit(&sequencer, b, &[60, 50])), CommitError::Conflict { change_id: 50, .. }));
    assert_eq!(csn(commit(&sequencer, c, &[60])), 6, "a refused commit causes no conflict");
    assert!(matches!(refusal(commit(&sequencer, d, &[50])), CommitError::Conflict { change_id: 50, .. }));
    harness.publish();
}

/// With an index of two buckets, no conflict is missed, and transactions that began after the mark still commit.
#[test]
fn full_index_refuses_only_old_snapshots() {
    let (sequencer, mut harness) = started(Limits { conflict_index_bytes: 128, ..small() });
    let old = begin(&sequencer).first;
    for n in 1..=20 {
        let tx = begin(&sequencer);
        assert_eq!(csn(commit(&sequencer, tx.first, &[2 * n])), n, "a transaction as young as the index goes on");
        harness.publish();
    }
    let mark = CommitNumber(16);
    assert_eq!(
        refusal(commit(&sequencer, old, &[0])),
        CommitError::TooOld { tx: old, snapshot: CommitNumber(0), mark }
    );
    let young = begin(&sequencer).first;
    assert_eq!(csn(commit(&sequencer, young, &[0])), 21);
}

/// T1 reads what T2 writes and the other way round: serializable, so one of them is refused.
#[test]
fn reads_are_checked_as_writes_are() {
    let (sequencer, _harness) = started(small());
    let (a, b) = (begin(&sequencer).first, begin(&sequencer).first);
    let changes = |write, read| change_set(&[write], &[read], &[]);
    let mut scratch = Scratch::new();
    assert_eq!(csn(sequencer.commit(NOW, a, &changes(2, 1), &mut scratch)), 1);
    let lost = refusal(sequencer.commit(NOW, b, &changes(1, 2), &mut scratch));
    assert_eq!(lost, conflict(b, 2, 1, a));
}

/// Marks are stored and not checked: two writers of one range do not conflict, but with its reader they do.
#[test]
fn marks_conflict_only_with_reads() {
    let (sequencer, _harness) = started(small());
    let [a, b, reader] = [(); 3].map(|()| begin(&sequencer).first);
    let range = 900;
    let (write, read) = (|id| change_set(&[id], &[], &[range]), change_set(&[], &[range], &[]));
    let mut scratch = Scratch::new();
    assert_eq!(csn(sequencer.commit(NOW, a, &write(1), &mut scratch)), 1);
    assert_eq!(csn(sequencer.commit(NOW, b, &write(2), &mut scratch)), 2);
    let lost = refusal(sequencer.commit(NOW, reader, &read, &mut scratch));
    assert_eq!(lost, conflict(reader, 900, 2, b));
}

/// Recovery replays commits into the index; what it could not see is below the floor.
#[test]
fn recovered_transaction_sees_replayed_conflicts() {
    let limits = small();
    let mut history = RecoveredConflicts::new(&limits, CommitNumber(10));
    history.remember(CommitNumber(11), WritePointer(500), [ChangeId(7)]);
    let survivor = |tx, snapshot| OpenTransaction {
        detached: true,
        snapshot: CommitNumber(snapshot),
        ..open_transaction(tx, 10_000)
    };
    let from = Resume {
        next: WritePointer(FIRST),
        window_end: WritePointer(END),
        csn: CommitNumber(11),
        index_floor: CommitNumber(10),
        snapshot: Arc::default(),
        batches: Vec::new(),
        open: vec![
            survivor(601, 9),
            survivor(602, 10),
            survivor(603, 10),
            OpenTransaction { refused: true, ..survivor(604, 9) },
        ],
    };
    let (sequencer, _publisher) = resume_with(limits, from, history);
    let tx = WritePointer;
    let too_old = CommitError::TooOld { tx: tx(601), snapshot: CommitNumber(9), mark: CommitNumber(10) };
    assert_eq!(refusal(commit(&sequencer, tx(601), &[8])), too_old);
    assert_eq!(refusal(commit(&sequencer, tx(602), &[7])), conflict(tx(602), 7, 11, tx(500)));
    assert_eq!(csn(commit(&sequencer, tx(603), &[8])), 12);
    let refused = CommitError::NotInProgress { tx: tx(604), ended: Status::Refused };
    assert_eq!(commit(&sequencer, tx(604), &[8]), Decision::Denied(refused));
    assert_eq!(sequencer.view(tx(604)).map(|view| (view.owner, view.detached)), Some((0, true)));
}

/// LONG transactions: no change set, an abort makes them invalid, and none begins when too many are invalid.
#[test]
fn long_transaction_has_no_changes_and_aborts_to_invalid() {
    let (sequencer, mut harness) = started(small());
    let options = BeginOptions { kind: Kind::Long, timeout_ms: Some(0), ..BeginOptions::default() };
    let long = sequencer.begin(NOW, &options, 2, 0).unwrap();
    assert_eq!(long.deadline, SequencerTime::NEVER);
    let second = WritePointer(long.first.0 + 1);
    let denied = Decision::Denied(CommitError::LongWithChanges { tx: long.first });
    assert_eq!(commit(&sequencer, long.first, &[1]), denied);
    assert_eq!(sequencer.look(long.first), Some(Status::Open));
    assert_eq!(csn(commit(&sequencer, long.first, &[])), 1);
    let status = Status::Invalid(InvalidCause::LongAborted);
    assert!(matches!(sequencer.abort(second), End::Ended { status: ended, .. } if ended == status));
    harness.publish();
    assert_eq!(harness.published.status(second), status);
    harness.publisher.refuse_long(true);
    assert_eq!(sequencer.begin(NOW, &options, 1, 0).unwrap_err(), BeginError::Overloaded(Full::Invalid));
    assert!(sequencer.begin(NOW, &BeginOptions::default(), 1, 0).is_ok());
}

/// A transaction takes the maximum number of checkpoints and commits with all of them.
#[test]
fn checkpoints_are_bounded_and_the_last_of_them_commits() {
    let (sequencer, mut harness) = started(small());
    let tx = begin(&sequencer).first;
    let mut last = tx;
    for number in 1..=CHECKPOINTS_MAX {
        match sequencer.checkpoint(NOW, tx, number) {
            Checkpointing::Taken { pointer, .. } => last = pointer,
            other => panic!("{number}: {other:?}"),
        }
        if number % 32 == 0 {
            harness.publish();
        }
    }
    let full = CommitError::TooManyCheckpoints { tx, max: CHECKPOINTS_MAX };
    assert_eq!(sequencer.checkpoint(NOW, tx, CHECKPOINTS_MAX + 1), Checkpointing::Denied(full));
    let changes = writes(&[7]);
    let submission = Submission { checkpoints: CHECKPOINTS_MAX, changes: Changes::Given(&changes) };
    let decision = sequencer.commit(NOW, tx, submission, &mut Scratch::default());
    assert!(matches!(decision, Decision::Committed { .. }), "{decision:?}");
    harness.publish();
    let snapshot = sequencer.snapshot();
    assert!(snapshot.is_visible(last) && snapshot.excluded_len() == 0);
}

/// A replaced snapshot holds back the visibility bound until all begins that used it are published.
#[test]
fn the_floor_waits_for_begins_that_are_not_published() {
    let (sequencer, mut harness) = started(small());
    let (_, ticket) = sequencer.timestamps(1).unwrap();
    let straggler = begin(&sequencer);
    assert_eq!(straggler.snapshot.settled(), WritePointer(0));
    harness.publish_some(1);
    assert_eq!(sequencer.snapshot().settled(), WritePointer(FIRST));
    for _ in 0..10 {
        assert_eq!(harness.publisher.settled_floor(Some(ticket)), WritePointer(0), "its begin is on its way");
    }
    harness.publish();
    reclaim_until(|| harness.publisher.settled_floor(Some(straggler.ticket)) >= WritePointer(FIRST));
}

/// Each call finds an unpublished event, and more snapshots are replaced between two calls than are tracked separately.
#[test]
fn floor_advances_under_a_steady_load() {
    let (sequencer, mut harness) = started(small());
    let (_, mut unpublished) = sequencer.timestamps(1).unwrap();
    reclaim_until(|| {
        let mut published = None;
        for _ in 0..1_100 {
            harness.publish_some(1);
            published = Some(unpublished);
            (_, unpublished) = sequencer.timestamps(1).unwrap();
        }
        harness.publisher.settled_floor(published) >= WritePointer(FIRST)
    });
}

#[test]
fn batched_snapshots_hold_the_floor_and_are_freed() {
    for groups in [3, 32, 40] {
        let (sequencer, mut harness) = started(small());
        harness.publisher.batch_snapshots();
        let first = Arc::downgrade(&sequencer.snapshot());
        let (last, ticket) = (0..groups).map(|_| sequencer.timestamps(1).unwrap()).reduce(|_, later| later).unwrap();
        let straggler = begin(&sequencer).ticket;
        (0..groups).for_each(|_| _ = harness.publish_some(1));
        (0..10).for_each(|_| assert_eq!(harness.publisher.settled_floor(Some(ticket)), WritePointer(0)));
        harness.publish();
        reclaim_until(|| harness.publisher.settled_floor(Some(straggler)) >= last);
        assert_eq!(first.strong_count(), 0);
    }
}

/// Nothing asks for the floor here, which would retire every batch.
#[test]
fn batch_of_snapshots_is_freed_when_full_large_or_retired() {
    type Fill = fn(&Sequencer, &mut Harness);
    let groups: Fill = |sequencer, harness| {
        (0..32).for_each(|_| _ = sequencer.timestamps(1).unwrap());
        (0..32).for_each(|_| _ = harness.publish_some(1));
    };
    let commits: Fill = |sequencer, harness| {
        for _ in 0..8 {
            (0..4).for_each(|_| _ = csn(commit(sequencer, begin(sequencer).first, &[])));
            harness.publish();
        }
    };
    let invalid: Fill = |sequencer, harness| {
        _ = sequencer.invalidate(begin(sequencer).first, InvalidCause::Asked);
        harness.publish();
    };
    let retired: Fill = |sequencer, harness| {
        sequencer.timestamps(1).unwrap();
        harness.publish();
        harness.publisher.retire_snapshots();
    };
    for fill in [groups, commits, invalid, retired] {
        let (sequencer, mut harness) = started(small());
        harness.publisher.batch_snapshots();
        let first = Arc::downgrade(&sequencer.snapshot());
        fill(&sequencer, &mut harness);
        reclaim_until(|| first.strong_count() == 0);
    }
}

/// Reclaiming takes some pins, and other tests of this process may hold one.
fn reclaim_until(mut is_done: impl FnMut() -> bool) {
    let started = Instant::now();
    while !is_done() {
        assert!(started.elapsed() < Duration::from_secs(60), "a snapshot is never freed");
        crossbeam_epoch::pin().flush();
        thread::yield_now();
    }
}

/// Prefetching does not drop, repeat or reorder commits.
#[test]
fn prefetching_preserves_the_commits() {
    let (sequencer, _harness) = started(small());
    let changes = writes(&[1, 2]);
    for len in 0..10 {
        let commits = (0..len).map(|tx| (WritePointer(tx), &changes));
        assert!(sequencer.turn(commits.clone()).eq(commits), "{len} commits");
    }
}

/// Two sequencers get the same random history. One decides a commit in slices, the other whole at the moment of its decision.
#[test]
fn sliced_commit_decides_like_a_whole_one() {
    let mut committed = 0;
    for seed in 0..2_000 {
        let outcomes = [true, false].map(|is_sliced| {
            let limits = Limits { open_max: 16, ..small() };
            let ((sequencer, mut harness), mut rng) = (harness(limits, 10, 1_000), fastrand::Rng::with_seed(seed));
            let mut set = |len| {
                let [writes, reads, marks] = [(); 3].map(|()| (0..len).map(|_| ChangeId(rng.u64(..64))).collect());
                (ChangeSet { writes, reads, marks }, rng.u8(..4))
            };
            let (tx, (changes, _), scratch) = (begin(&sequencer).first, set(2), &mut Scratch::new());
            let mut large = is_sliced.then(|| sequencer.start_large(NOW, tx, 0, &changes, seed).ok().unwrap());
            let (mut outcomes, is_commit) = (Vec::new(), |decision| matches!(decision, Decision::Committed { .. }));
            for step in 0..10 {
                match (step, &mut large) {
                    (..4, Some(large)) => _ = large.check(2),
                    (4, Some(large)) => outcomes.push(is_commit(large.commit(NOW))),
                    (4, None) => outcomes.push(is_commit(sequencer.commit(NOW, tx, &changes, scratch))),
                    (_, Some(large)) => _ = large.store(1),
                    (_, None) => {}
                }
                if step == 7 {
                    harness.publish();
                }
                let (other, (changes, way)) = (begin(&sequencer).first, set(1));
                let parts = vec![BatchPart { store: StoreName::new("s").unwrap(), writes: Box::new([]) }];
                outcomes.push(match way {
                    0 => is_commit(sequencer.commit(NOW, other, &changes, scratch)),
                    1 => matches!(sequencer.can_commit(NOW, other, &changes, scratch), Advice::Passes { .. }),
                    _ => {
                        // A batch that read an ID refuses its writer only while it is held, so one that commits reads none.
                        let reads = if way == 2 { changes.reads.clone() } else { ChangeIds::new() };
                        let batch = Arc::new(Batch { changes: ChangeSet { reads, ..changes }, parts, at_ms: 0 });
                        sequencer.record(NOW, other, 0, &batch, false, scratch).is_ok()
                            && (way == 2 || sequencer.commit_recorded(other, &batch, scratch).is_ok())
                    }
                });
            }
            outcomes
        });
        assert_eq!(outcomes[0], outcomes[1], "seed {seed}");
        committed += u32::from(outcomes[0][4]);
    }
    assert!((500..1_800).contains(&committed), "{committed}");
}
