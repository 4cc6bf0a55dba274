//! What waits is bounded, whoever makes it wait, and whoever asks for little does not notice.

use std::time::Duration;

use crate::common::harness::{House, Machine};
use seriatim_core::{ChangeId, ChangeSet, Status, WritePointer};
use seriatim_net::ConnectionId;
use seriatim_wire::{ErrorCode, Op, Reply, request};

/// A server with room for 1 MiB of everything that waits.
fn house() -> House {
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

fn say(house: &mut House, connection: ConnectionId, bytes: &[u8]) {
    house.send(connection, |out, _| out.extend_from_slice(bytes));
    (0..10).for_each(|_| house.turn());
}

#[test]
fn large_frames_that_come_in_parts_wait_for_each_other() {
    let mut house = house();
    let [first, second, small] = [1, 2, 3].map(|session| house.connect(session));
    let ([one, its_rest], [other, others_rest]) = (halves(1_001, 600_000), halves(1_002, 600_000));
    say(&mut house, first, &one);
    say(&mut house, second, &other);
    assert_eq!(house.unread(first), 0);
    assert!(house.unread(second) > 200_000, "there is no room for both");
    house.state(small);
    say(&mut house, second, &others_rest);
    assert!(!house.has_reply(second, 1_002));
    say(&mut house, first, &its_rest);
    assert!(house.has_reply(first, 1_001) && house.has_reply(second, 1_002));
    // It can be used again, by one that is larger than all of it.
    let [one, its_rest] = halves(1_003, 3 << 20);
    say(&mut house, first, &one);
    say(&mut house, first, &its_rest);
    assert!(house.has_reply(first, 1_003));
}

#[test]
fn who_does_not_go_on_with_a_large_frame_goes_when_others_wait_for_its_room() {
    let mut house = house();
    let [idle, next, gone] = [1, 2, 3].map(|session| house.connect(session));
    say(&mut house, idle, &halves(1_001, 900_000)[0]);
    house.pass(Duration::from_secs(60));
    assert!(!house.is_closed(idle), "nobody else wants it");
    let [one, rest] = halves(1_002, 900_000);
    say(&mut house, gone, &one);
    say(&mut house, next, &[one, rest].concat());
    house.disconnect(gone);
    house.pass(Duration::from_secs(30));
    assert!(house.is_closed(idle) && house.is_closed(gone));
    assert!(house.has_reply(next, 1_002));
}

#[test]
fn who_reads_least_goes_when_too_much_is_unread() {
    let mut house = house();
    let [deaf, slow, small] = [1, 2, 3].map(|session| house.connect(session));
    house.block(deaf, true);
    house.block(slow, true);
    say(&mut house, slow, &halves(1_001, 500_000).concat());
    say(&mut house, deaf, &halves(1_002, 400_000).concat());
    house.pass(Duration::from_secs(2));
    assert!(!house.is_closed(deaf) && !house.is_closed(slow));
    say(&mut house, deaf, &halves(1_003, 400_000).concat());
    assert!(house.is_closed(deaf) && !house.is_closed(slow));
    house.state(small);
    house.block(slow, false);
    house.turn();
    assert!(house.has_reply(slow, 1_001));
}

#[test]
fn while_the_disk_takes_a_large_commit_the_next_waits_and_others_are_refused_when_much_waits() {
    let mut house = house();
    let [client, behind, busy] = [1, 2, 3].map(|session| house.connect(session));
    let commit = |house: &mut House, connection: ConnectionId, tx: WritePointer, ids: u64| {
        let changes = ChangeSet { marks: (0..ids).map(ChangeId).collect(), ..ChangeSet::default() };
        let id = house.send(connection, |out, id| request::commit(out, id, [(tx, &changes)]));
        (0..10).for_each(|_| house.turn());
        id
    };
    let [one, two] = [client, behind].map(|connection| house.begin(connection).0);
    house.stall_disk(true);
    let large = [commit(&mut house, client, one, 70_000), commit(&mut house, behind, two, 70_000)];
    // The first is decided when the disk has taken its slices.
    assert_eq!(house.status_by(busy, Op::Status, one), Status::Open);
    assert_eq!(house.status_by(busy, Op::Status, two), Status::Open);
    // As large as a small one may be.
    let mut taken = Vec::new();
    let refused = loop {
        let tx = house.begin(busy).0;
        let id = commit(&mut house, busy, tx, 7_000);
        match house.reply(busy, id, |reply| matches!(reply, Reply::Error(error) if error.code == ErrorCode::Overloaded))
        {
            Some(is_overloaded) => break is_overloaded,
            None => taken.push(id),
        }
    };
    assert!(refused && (1..20).contains(&taken.len()), "{} were taken", taken.len());
    house.stall_disk(false);
    (0..5).for_each(|_| house.pass(Duration::from_secs(1)));
    for (connection, id) in taken.into_iter().map(|id| (busy, id)).chain([(client, large[0]), (behind, large[1])]) {
        house.outcome(connection, id).expect("answered").expect("committed");
    }
}
