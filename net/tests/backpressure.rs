//! Buffered input, output and commits are bounded, and clients with small requests are unaffected.

use std::time::Duration;

use crate::common::harness::{Harness, Machine};
use seriatim_core::{ChangeId, ChangeSet, Status, WritePointer};
use seriatim_net::ConnectionId;
use seriatim_wire::{ErrorCode, Op, request};

/// A server whose buffer limits are 1 MiB.
fn harness() -> Harness {
    let mut machine = Machine::new();
    machine.limits.waiting_bytes_max = 1 << 20;
    machine.start()
}

/// The two halves of a ping that is answered as request `id`.
fn halves(id: u64, bytes: usize) -> [Vec<u8>; 2] {
    let mut frame = Vec::new();
    request::ping(&mut frame, id, &vec![7; bytes]);
    let rest = frame.split_off(frame.len() / 2);
    [frame, rest]
}

fn say(harness: &mut Harness, connection: ConnectionId, bytes: &[u8]) {
    harness.send(connection, |out, _| out.extend_from_slice(bytes));
    harness.turns(10);
}

#[test]
fn partial_large_frames_queue_for_buffer_space() {
    let mut harness = harness();
    let [first, second, small] = [1, 2, 3].map(|session| harness.connect(session));
    let ([one, its_rest], [other, others_rest]) = (halves(1_001, 600_000), halves(1_002, 600_000));
    say(&mut harness, first, &one);
    say(&mut harness, second, &other);
    assert_eq!(harness.unread(first), 0);
    assert!(harness.unread(second) > 200_000, "both frames do not fit");
    harness.state(small);
    say(&mut harness, second, &others_rest);
    assert!(!harness.has_reply(second, 1_002));
    say(&mut harness, first, &its_rest);
    assert!(harness.has_reply(first, 1_001) && harness.has_reply(second, 1_002));
    // The buffer space is free again, and admits even a frame that exceeds it.
    let [one, its_rest] = halves(1_003, 3 << 20);
    say(&mut harness, first, &one);
    say(&mut harness, first, &its_rest);
    assert!(harness.has_reply(first, 1_003));
}

#[test]
fn stalled_large_frame_is_closed_when_others_wait() {
    let mut harness = harness();
    let [idle, next, gone] = [1, 2, 3].map(|session| harness.connect(session));
    say(&mut harness, idle, &halves(1_001, 900_000)[0]);
    harness.pass(Duration::from_secs(60));
    assert!(!harness.is_closed(idle), "no other connection needs the buffer space");
    let [one, rest] = halves(1_002, 900_000);
    say(&mut harness, gone, &one);
    say(&mut harness, next, &[one, rest].concat());
    harness.disconnect(gone);
    harness.pass(Duration::from_secs(30));
    assert!(harness.is_closed(idle) && harness.is_closed(gone));
    assert!(harness.has_reply(next, 1_002));
}

#[test]
fn largest_unread_output_is_closed_over_the_limit() {
    let mut harness = harness();
    let [deaf, slow, small] = [1, 2, 3].map(|session| harness.connect(session));
    harness.block(deaf, true);
    harness.block(slow, true);
    say(&mut harness, slow, &halves(1_001, 500_000).concat());
    say(&mut harness, deaf, &halves(1_002, 400_000).concat());
    harness.pass(Duration::from_secs(2));
    assert!(!harness.is_closed(deaf) && !harness.is_closed(slow));
    say(&mut harness, deaf, &halves(1_003, 400_000).concat());
    assert!(harness.is_closed(deaf) && !harness.is_closed(slow));
    harness.state(small);
    harness.block(slow, false);
    harness.turn();
    assert!(harness.has_reply(slow, 1_001));
}

#[test]
fn stalled_disk_queues_commits_then_refuses_them() {
    let mut harness = harness();
    let [client, behind, busy] = [1, 2, 3].map(|session| harness.connect(session));
    let commit = |harness: &mut Harness, connection: ConnectionId, tx: WritePointer, ids: u64| {
        let changes = ChangeSet { marks: (0..ids).map(ChangeId).collect(), ..ChangeSet::default() };
        let id = harness.send_submission(connection, tx, &changes);
        harness.turns(10);
        id
    };
    let [one, two] = [client, behind].map(|connection| harness.begin(connection).0);
    harness.stall_disk(true);
    let large = [commit(&mut harness, client, one, 70_000), commit(&mut harness, behind, two, 70_000)];
    // The first commit is decided only once its slices are on disk.
    assert_eq!(harness.status_by(busy, Op::Status, one), Status::Open);
    assert_eq!(harness.status_by(busy, Op::Status, two), Status::Open);
    // Commits just below the size that counts as large.
    let mut taken = Vec::new();
    let refused = loop {
        let tx = harness.begin(busy).0;
        let id = commit(&mut harness, busy, tx, 7_000);
        if harness.has_reply(busy, id) {
            break harness.error(busy, id) == Some(ErrorCode::Overloaded);
        }
        taken.push(id);
    };
    assert!(refused && (1..20).contains(&taken.len()), "{} were taken", taken.len());
    harness.stall_disk(false);
    (0..5).for_each(|_| harness.pass(Duration::from_secs(1)));
    for (connection, id) in taken.into_iter().map(|id| (busy, id)).chain([(client, large[0]), (behind, large[1])]) {
        harness.outcome(connection, id).expect("answered").expect("committed");
    }
}
