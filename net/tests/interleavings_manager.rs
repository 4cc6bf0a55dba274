//! Event orders that would break a naive implementation of checkpoints, checked change sets, deadlines, truncation and
//! fences. As in `interleavings.rs`, everything runs on the test's thread.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::common::harness::{Harness, Machine};
use crate::common::{LONG, change_set, expecting, timeout};
use seriatim_core::{BeginOptions, Changes, CommitError, InvalidCause, Kind, Status, Submission, WritePointer};
use seriatim_net::ConnectionId;
use seriatim_wire::{Fenced, ImageRequest, Op, Reply, Truncated, request};

const MS: Duration = Duration::from_millis(1);

fn long(timeout_ms: u64) -> BeginOptions {
    BeginOptions { kind: Kind::Long, ..timeout(timeout_ms) }
}

fn send_checkpoint(harness: &mut Harness, connection: ConnectionId, tx: WritePointer, number: u32) -> u64 {
    harness.send(connection, |out, id| request::checkpoint(out, id, [(tx, number)]))
}

type Given = Result<WritePointer, CommitError>;

fn checkpointed(harness: &mut Harness, connection: ConnectionId, id: u64) -> Option<Given> {
    harness.reply(connection, id, expecting!(Reply::Checkpoint(mut given) => given.next().expect("one answer")))
}

fn checkpoint(harness: &mut Harness, connection: ConnectionId, tx: WritePointer, number: u32) -> Given {
    let id = send_checkpoint(harness, connection, tx, number);
    harness.settle_down();
    checkpointed(harness, connection, id).expect("an answer")
}

fn can_commit(harness: &mut Harness, client: ConnectionId, tx: WritePointer, keys: &[&str]) -> Result<(), CommitError> {
    let changes = change_set(keys);
    harness.ask(
        client,
        |out, id| request::can_commit(out, id, [(tx, &changes)]),
        expecting!(Reply::CanCommit(mut advice) => advice.next().expect("one answer")),
    )
}

fn checked(keys: &[&str]) -> Submission<'static> {
    Submission { changes: Changes::Checked(change_set(keys).digest()), checkpoints: 0 }
}

fn fenced(harness: &mut Harness, connection: ConnectionId, id: u64) -> Option<Fenced> {
    harness.reply(connection, id, expecting!(Reply::Fence(fenced) => fenced))
}

fn send_fence(harness: &mut Harness, connection: ConnectionId, timeout: Duration) -> u64 {
    harness.send(connection, |out, id| request::fence(out, id, timeout.as_millis() as u64))
}

fn invalid(harness: &mut Harness, connection: ConnectionId) -> Vec<WritePointer> {
    harness.snapshot(connection).invalid.pointers.iter().collect()
}

/// If a crash undid a checkpoint, its writes would stay excluded while the rest of the transaction commits. So the
/// reply waits for the sync, and a commit with a different checkpoint count is refused.
#[test]
fn checkpoint_waits_for_sync_and_its_loss_stops_the_commit() {
    let (mut harness, client) = Machine::new().start_connected();
    let (tx, _) = harness.begin(client);
    let kept = checkpoint(&mut harness, client, tx, 1).unwrap();
    harness.stall_disk(true);
    let asked = send_checkpoint(&mut harness, client, tx, 2);
    harness.settle_down();
    assert!(!harness.has_reply(client, asked), "it could still be lost");
    let (mut harness, client) = harness.restart();
    // A client that had got an early reply would commit with two checkpoints.
    assert_eq!(harness.state(client).open, 1);
    let changes = change_set(&["k"]);
    let both = Submission { checkpoints: 2, ..Submission::from(&changes) };
    let error = harness.submit(client, tx, both).unwrap_err();
    assert_eq!(error, CommitError::CheckpointMismatch { tx, known: 1, named: 2 });
    let again = checkpoint(&mut harness, client, tx, 2).unwrap();
    harness.submit(client, tx, both).unwrap();
    let snapshot = harness.snapshot(client);
    assert!([tx, kept, again].iter().all(|pointer| snapshot.is_visible(*pointer)));
}

/// A checked set is not durable. A commit that relied on it after a crash would pass without any check.
#[test]
fn checked_set_lost_in_a_crash_is_requested_again() {
    let (mut harness, client) = Machine::new().start_connected();
    let ((t1, _), (t2, _)) = (harness.begin(client), harness.begin(client));
    for tx in [t1, t2] {
        can_commit(&mut harness, client, tx, &["k"]).unwrap();
    }
    harness.settle_down();
    let (mut harness, client) = harness.restart();
    for tx in [t1, t2] {
        assert_eq!(harness.submit(client, tx, checked(&["k"])), Err(CommitError::NeedChanges { tx }));
    }
    harness.commit(client, t1, &["k"]).unwrap();
    assert!(matches!(harness.commit(client, t2, &["k"]), Err(CommitError::Conflict { .. })));
}

/// An abandoned LONG would hold the visibility bound for ever.
#[test]
fn expired_long_stays_invalid_after_abort() {
    let mut machine = Machine::new();
    machine.options.limits.long_timeout_ms = 2_000;
    let (mut harness, client) = machine.start_connected();
    let (forgotten, _) = harness.begin_as(client, LONG);
    let (kept, _) = harness.begin_as(client, long(0));
    harness.pass(5_000 * MS);
    let ended = Status::Invalid(InvalidCause::Expired);
    assert_eq!(harness.status_by(client, Op::Status, forgotten), ended);
    assert_eq!(harness.commit(client, forgotten, &[]), Err(CommitError::NotInProgress { tx: forgotten, ended }));
    assert_eq!(
        can_commit(&mut harness, client, forgotten, &[]).unwrap_err(),
        CommitError::NotInProgress { tx: forgotten, ended }
    );
    assert_eq!(harness.status_by(client, Op::Abort, forgotten), ended);
    assert_eq!(invalid(&mut harness, client), [forgotten]);
    // A LONG that explicitly has no deadline stays open.
    harness.pass(100_000 * MS);
    assert_eq!(harness.status_by(client, Op::Status, kept), Status::Open);
}

/// Expiry invalidates a transaction with its checkpoints. The client's abort removes them from the invalid set.
#[test]
fn expired_checkpoints_stay_invalid_until_abort() {
    let (mut harness, client) = Machine::new().start_connected();
    let (s1, _) = harness.begin_as(client, timeout(2_000));
    let (s2, _) = harness.begin_as(client, timeout(2_000));
    let ((l1, _), (l2, _)) = (harness.begin_as(client, long(100_000)), harness.begin_as(client, long(100_000)));
    let s2c = checkpoint(&mut harness, client, s2, 1).unwrap();
    let ten_commits = |harness: &mut Harness| {
        for key in 0..10 {
            let (tx, _) = harness.begin(client);
            harness.commit(client, tx, &[&format!("k{key}")]).unwrap();
        }
    };
    ten_commits(&mut harness);
    assert_eq!(harness.state(client).invalid, 0);
    harness.pass(5_000 * MS);
    let (x, snapshot) = harness.begin(client);
    assert!([s1, s2, s2c, l1, l2].iter().all(|pointer| !snapshot.is_visible(*pointer)));
    assert_eq!(snapshot.invalid.pointers.iter().collect::<Vec<_>>(), [s1, s2, s2c]);
    assert_eq!(harness.state(client).invalid, 3);
    can_commit(&mut harness, client, x, &["\n"]).unwrap();
    harness.submit(client, x, checked(&["\n"])).unwrap();
    let ended = Status::Invalid(InvalidCause::Expired);
    assert_eq!(can_commit(&mut harness, client, s1, &["k"]), Err(CommitError::NotInProgress { tx: s1, ended }));
    assert_eq!(harness.status_by(client, Op::Abort, s1), Status::Aborted);
    assert_eq!(harness.state(client).invalid, 2);
    assert_eq!(harness.status_by(client, Op::Abort, s2), Status::Aborted);
    assert_eq!(harness.state(client).invalid, 0);
    ten_commits(&mut harness);
    harness.commit(client, l1, &[]).unwrap();
    assert_eq!(harness.status_by(client, Op::Abort, l2), Status::Invalid(InvalidCause::LongAborted));
    assert_eq!((harness.state(client).invalid, harness.state(client).excluded), (1, 1));
    assert_eq!(invalid(&mut harness, client), [l2]);
}

/// A checkpoint record after the end of its transaction could not be replayed.
#[test]
fn checkpoint_is_never_logged_after_the_end() {
    for end in [Op::Abort, Op::Invalidate, Op::Settle] {
        let machine = Machine::new();
        let mut harness = machine.start();
        let (client, other) = (harness.connect(7), harness.connect(8));
        let (tx, _) = harness.begin_as(client, timeout(300));
        let (first, _) = harness.begin_as(client, timeout(300));
        // In one turn, in both orders; the second one also against its deadline.
        let before = send_checkpoint(&mut harness, client, tx, 1);
        harness.send_pointers(other, end, tx);
        let after = send_checkpoint(&mut harness, other, tx, 2);
        machine.clock.pass(400 * MS);
        let late = send_checkpoint(&mut harness, client, first, 1);
        harness.settle_down();
        let answers = [(client, before), (other, after), (client, late)]
            .map(|(connection, id)| checkpointed(&mut harness, connection, id).unwrap());
        assert!(answers[2].is_err(), "{answers:?}");
        assert_eq!(harness.state(client).open, 0);
        let hidden = invalid(&mut harness, client);
        let (mut harness, client) = harness.restart();
        assert_eq!((invalid(&mut harness, client), harness.state(client).open), (hidden, 0), "{answers:?}");
    }
}

/// A truncation logged before the transaction end that permits it could not be replayed.
#[test]
fn a_truncation_follows_the_ends_that_it_relies_on() {
    let (mut harness, client) = Machine::new().start_connected();
    let ((dirty, _), (open, _)) = (harness.begin(client), harness.begin(client));
    assert_eq!(harness.status_by(client, Op::Settle, dirty), Status::Invalid(InvalidCause::Settled));
    let (bound, _) = harness.begin(client);
    let truncate = |harness: &mut Harness| harness.send(client, |out, id| request::truncate_before(out, id, bound));
    let early = truncate(&mut harness);
    harness.turn();
    let commit = harness.send_commit(client, open, &["k"]);
    let late = truncate(&mut harness);
    harness.settle_down();
    harness.outcome(client, commit).unwrap().unwrap();
    let said = |harness: &mut Harness, id| {
        harness.reply(client, id, expecting!(Reply::TruncateBefore(truncated) => truncated))
    };
    assert_eq!(said(&mut harness, early), Some(Truncated::InProgress(open)));
    assert_eq!(said(&mut harness, late), Some(Truncated::InProgress(open)), "decided, and not published yet");
    let last = truncate(&mut harness);
    harness.settle_down();
    assert_eq!(said(&mut harness, last), Some(Truncated::Done(1)));
    let (mut harness, client) = harness.restart();
    assert_eq!(invalid(&mut harness, client), []);
    assert!(matches!(harness.status_by(client, Op::Status, open), Status::Committed(_)));
}

/// A transaction's checked set is dropped when the transaction ends, however it ends.
#[test]
fn expiry_drops_the_checked_set_and_replays_equally() {
    let (mut harness, client) = Machine::new().start_connected();
    let (tx, _) = harness.begin_as(client, timeout(200));
    can_commit(&mut harness, client, tx, &["k"]).unwrap();
    harness.pass(1_500 * MS);
    let ended = Status::Invalid(InvalidCause::Expired);
    assert_eq!(harness.submit(client, tx, checked(&["k"])), Err(CommitError::NotInProgress { tx, ended }));
    let (other, _) = harness.begin(client);
    harness.commit(client, other, &["k"]).unwrap();
    let before = harness.snapshot(client);
    let (mut harness, client) = harness.restart();
    let after = harness.snapshot(client);
    assert_eq!((after.is_visible(tx), after.is_visible(other)), (false, true));
    assert_eq!(after.invalid.pointers.iter().collect::<Vec<_>>(), before.invalid.pointers.iter().collect::<Vec<_>>());
    assert_eq!(harness.status_by(client, Op::Abort, tx), Status::Aborted, "its client may still clean it");
    assert_eq!(invalid(&mut harness, client), []);
}

/// This includes the first decision in a log, and those that join another client's group.
#[test]
fn replies_wait_for_the_sync() {
    let mut harness = Machine::new().start();
    let clients: Vec<ConnectionId> = (1..=8).map(|session| harness.connect(session)).collect();
    harness.stall_disk(true);
    let mut asked = Vec::new();
    for (index, client) in clients.iter().enumerate() {
        let (tx, _) = harness.begin(*client);
        asked.push((*client, harness.send_commit(*client, tx, &[&format!("k{index}")])));
        harness.turn();
    }
    harness.settle_down();
    assert!(asked.iter().all(|(client, id)| !harness.has_reply(*client, *id)));
    harness.stall_disk(false);
    harness.settle_down();
    for (client, id) in asked {
        harness.outcome(client, id).expect("answered").expect("committed");
    }
}

/// A fence based on a snapshot's exclusions would miss transactions above the read pointer, and a stale reader could
/// commit after it.
#[test]
fn fence_waits_only_for_earlier_transactions() {
    let mut harness = Machine::new().start();
    let (client, operator) = (harness.connect(7), harness.connect(8));
    let ((r17, _), (r18, snapshot)) = (harness.begin(client), harness.begin(client));
    assert!(r17 > snapshot.read_pointer, "no snapshot excludes it");
    let fence = send_fence(&mut harness, operator, 60_000 * MS);
    harness.settle_down();
    let (r20, _) = harness.begin(client);
    harness.commit(client, r17, &["a"]).unwrap();
    assert!(!harness.has_reply(operator, fence), "one is left");
    let (r21, _) = harness.begin(client);
    harness.commit(client, r18, &["b"]).unwrap();
    assert_eq!(fenced(&mut harness, operator, fence), Some(Fenced::Passed));
    for tx in [r20, r21] {
        harness.commit(client, tx, &["c"]).ok();
        assert_ne!(harness.status_by(client, Op::Status, tx), Status::Open);
    }
}

/// A timed-out fence reports the number of open transactions, and a retry waits for them.
#[test]
fn timed_out_fence_reports_a_count_and_can_be_retried() {
    let mut harness = Machine::new().start();
    let (client, operator) = (harness.connect(7), harness.connect(8));
    let readers: Vec<WritePointer> = (0..3).map(|_| harness.begin(client).0).collect();
    let first = send_fence(&mut harness, operator, 100 * MS);
    harness.commit(client, readers[0], &["r0"]).unwrap();
    harness.pass(200 * MS);
    assert_eq!(fenced(&mut harness, operator, first), Some(Fenced::TimedOut(2)));
    let second = send_fence(&mut harness, operator, 60_000 * MS);
    harness.commit(client, readers[2], &["r2"]).unwrap();
    harness.pass(200 * MS);
    assert!(!harness.has_reply(operator, second));
    assert_eq!(harness.status_by(client, Op::Abort, readers[1]), Status::Aborted);
    assert_eq!(fenced(&mut harness, operator, second), Some(Fenced::Passed));
}

/// A begin may be answered before a fence, and not be durable yet when the fence counts open transactions.
#[test]
fn a_fence_waits_for_begins_that_are_not_durable_yet() {
    let mut harness = Machine::new().start();
    let (client, operator) = (harness.connect(7), harness.connect(8));
    harness.settle_down();
    harness.stall_disk(true);
    let (tx, _) = harness.begin(client);
    let (patient, hasty) =
        (send_fence(&mut harness, operator, 60_000 * MS), send_fence(&mut harness, operator, 100 * MS));
    harness.pass(200 * MS);
    assert!(!harness.has_reply(operator, patient), "the transaction is still open");
    assert_eq!(fenced(&mut harness, operator, hasty), Some(Fenced::TimedOut(1)), "and a slow disk delays no timeout");
    harness.stall_disk(false);
    harness.settle_down();
    assert!(!harness.has_reply(operator, patient));
    harness.commit(client, tx, &["k"]).unwrap();
    assert_eq!(fenced(&mut harness, operator, patient), Some(Fenced::Passed));
}

/// A read pointer of zero would hide all old data until the next commit. With one that is too low, the next commit
/// would expose writes of transactions that the reset dropped.
#[test]
fn reset_keeps_commits_visible_and_pointers_increasing() {
    let (mut harness, client) = Machine::new().start_connected();
    let ((t1, _), (t2, _), (t3, _)) = (harness.begin(client), harness.begin(client), harness.begin(client));
    harness.commit(client, t1, &["c1", "c2"]).unwrap();
    can_commit(&mut harness, client, t2, &["c3", "c4"]).unwrap();
    let store = harness.state(client).store;
    let floor =
        harness.ask(client, |out, id| request::reset(out, id, store), expecting!(Reply::Reset { floor } => floor));
    assert!(floor > t3);
    for restarted in [false, true] {
        if restarted {
            (harness, _) = harness.restart();
        }
        let client = harness.connect(9);
        assert_eq!((harness.state(client).open, invalid(&mut harness, client)), (0, vec![]));
        let (next, snapshot) = harness.begin(client);
        assert!(next > t3 && snapshot.is_visible(t1));
        let ended = Status::Forgotten;
        assert_eq!(harness.commit(client, t3, &["x"]), Err(CommitError::NotInProgress { tx: t3, ended }));
        assert_eq!(
            harness.submit(client, t2, checked(&["c3", "c4"])),
            Err(CommitError::NotInProgress { tx: t2, ended })
        );
        harness.status_by(client, Op::Abort, next);
    }
}

/// The labels of commits are not logged. After a restart a conflict still names its winner, if known, but without a label.
#[test]
fn winner_before_a_crash_conflicts_without_a_label() {
    let (mut harness, client) = Machine::new().start_connected();
    let ((winner, _), (loser, _)) = (harness.begin(client), harness.begin(client));
    let csn = harness.commit(client, winner, &["k"]).unwrap();
    let (mut harness, client) = harness.restart();
    match harness.commit(client, loser, &["k"]) {
        Err(CommitError::Conflict { csn: theirs, winner: named, label: None, .. }) => {
            assert_eq!((theirs, named), (csn, Some(winner)));
        }
        other => panic!("{other:?}"),
    }
}

/// After a failed write the disk's content is unknown. The server sends no reply for that group, accepts no more work
/// and stops. The next start recovers whatever is on disk.
#[test]
fn failed_write_stops_the_server_without_a_reply() {
    let machine = Machine::new();
    let (mut harness, client) = machine.start_connected();
    let ((tx, _), (other, _)) = (harness.begin(client), harness.begin(client));
    harness.settle_down();
    machine.broken.store(true, Ordering::Relaxed);
    let commit = harness.send_commit(client, tx, &["k"]);
    let failure = (0..5).find_map(|_| harness.try_turn().err()).expect("the log has failed");
    assert!(failure.to_string().contains("a write to segment 1 at byte"), "{failure}");
    assert!(!harness.has_reply(client, commit));
    harness.try_turn().expect_err("for good");
    machine.broken.store(false, Ordering::Relaxed);
    harness.try_turn().expect_err("whatever the disk says later");
    let (mut harness, client) = harness.restart();
    let status = harness.status_by(client, Op::Settle, tx);
    assert!(matches!(status, Status::Committed(_) | Status::Invalid(InvalidCause::Settled)), "{status:?}");
    harness.commit(client, other, &["j"]).unwrap();
}

/// A client that learns of a refusal or expiry rolls back. If a crash undid that event, a delayed commit could succeed.
/// So checks and checkpoints, which end no transaction themselves, also report it only once it is durable.
#[test]
fn check_and_checkpoint_report_only_durable_refusals() {
    let machine = Machine::new();
    let (mut harness, client) = machine.start_connected();
    let ((winner, _), (refused, _)) = (harness.begin(client), harness.begin(client));
    let (late, _) = harness.begin_as(client, timeout(100));
    harness.commit(client, winner, &["k"]).unwrap();
    harness.stall_disk(true);
    let commit = harness.send_commit(client, refused, &["k"]);
    harness.turn();
    machine.clock.pass(200 * MS);
    let changes = change_set(&["j"]);
    let mut asked = Vec::new();
    for tx in [refused, late] {
        asked.push(harness.send(client, |out, id| request::can_commit(out, id, [(tx, &changes)])));
        asked.push(send_checkpoint(&mut harness, client, tx, 1));
    }
    harness.settle_down();
    assert!(asked.iter().chain([&commit]).all(|id| !harness.has_reply(client, *id)), "a crash could take it back");
    harness.stall_disk(false);
    harness.settle_down();
    let told: Vec<CommitError> = asked
        .into_iter()
        .map(|id| {
            let said = harness.reply(client, id, |reply| match reply {
                Reply::CanCommit(mut advice) => advice.next().expect("one answer").map(|()| WritePointer(0)),
                Reply::Checkpoint(mut given) => given.next().expect("one answer"),
                other => panic!("{other:?}"),
            });
            said.expect("an answer").unwrap_err()
        })
        .collect();
    let is_refused = CommitError::NotInProgress { tx: refused, ended: Status::Refused };
    assert_eq!(told[..2], [is_refused.clone(), is_refused]);
    let expired = Status::Invalid(InvalidCause::Expired);
    let is_over = |error: &CommitError| {
        *error == CommitError::Expired { tx: late } || *error == CommitError::NotInProgress { tx: late, ended: expired }
    };
    assert!(told[2..].iter().all(is_over), "{told:?}");
    let (mut harness, client) = harness.restart();
    assert_eq!(harness.status_by(client, Op::Status, late), expired);
    assert_eq!(harness.status_by(client, Op::Status, refused), Status::Refused);
}

#[test]
fn large_image_arrives_later_and_its_reader_may_leave() {
    let mut machine = Machine::new();
    machine.options.limits.open_max = 1 << 16;
    let mut server = machine.start();
    let [reader, leaver, client] = [1, 2, 3].map(|session| server.connect(session));
    server.send_begin(client, BeginOptions::default(), 1 << 15);
    server.settle_down();
    let first_page = |out: &mut Vec<u8>, id| request::image(out, id, ImageRequest { number: 0, offset: 0 });
    server.send(leaver, first_page);
    server.disconnect(leaver);
    server.turn();
    assert!(server.is_closed(leaver));
    let image = server.send(reader, first_page);
    while !server.has_reply(reader, image) {
        server.turn();
    }
    let total = server.reply(reader, image, |reply| if let Reply::Image(page) = reply { page.total } else { 0 });
    assert!(total > Some(1 << 18), "{total:?}");
}
