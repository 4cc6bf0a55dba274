//! The event loop decides the begins and commits of one turn together, whichever connections sent them.

use std::time::Duration;

use seriatim_core::{ChangeId, ChangeSet, CommitError, CommitNumber, InvalidCause, Status, WritePointer};
use seriatim_net::{Authenticator, Tokens};
use seriatim_wire::{ErrorCode, HEADER_BYTES, Hello, Op, Role, request};

use crate::common::harness::Machine;
use crate::common::{BEGIN, SHORT, read_begun, read_status};

#[test]
fn turn_of_64_connections_makes_one_reservation_each_step() {
    let mut machine = Machine::new();
    // The ring would refuse a third reservation in one turn.
    machine.options.limits.event_ring_slots = 2;
    let mut server = machine.start();
    let clients: Vec<_> = (1..=64).map(|session| server.connect(session)).collect();
    let begins: Vec<_> = clients.iter().map(|client| server.send_begin(*client, SHORT, 1)).collect();
    server.settle_down();
    let mut sent = Vec::new();
    for (client, begin) in clients.into_iter().zip(begins) {
        let tx = server.begun(client, begin).unwrap();
        let commit = server.send_commit(client, tx, &[]);
        let chained = server.send(client, |out, id| request::chained_begin(out, id, &BEGIN));
        sent.push((client, tx, commit, chained));
    }
    server.settle_down();
    for ((client, tx, commit, chained), csn) in sent.into_iter().zip(1..) {
        assert_eq!(server.outcome(client, commit), Some(Ok(CommitNumber(csn))));
        let (_, snapshot) = server.reply(client, chained, read_begun).unwrap().unwrap();
        assert!(snapshot.is_visible(tx));
    }
    assert_eq!(server.pipeline.counts().begun.get(), 128);
}

#[test]
fn conflict_within_a_turn_refuses_only_the_later_commit() {
    let mut server = Machine::new().start();
    let [first, second, third] = [1, 2, 3].map(|session| server.connect(session));
    let open =
        [(first, "hot"), (second, "hot"), (third, "cold")].map(|(client, key)| (client, server.begin(client).0, key));
    let commits = open.map(|(client, tx, key)| (client, server.send_commit(client, tx, &[key])));
    server.settle_down();
    let [won, lost, other] = commits.map(|(client, commit)| server.outcome(client, commit).unwrap());
    assert_eq!((won, other), (Ok(CommitNumber(1)), Ok(CommitNumber(2))));
    assert!(matches!(lost, Err(CommitError::Conflict { .. })), "{lost:?}");
}

#[test]
fn abort_behind_a_commit_in_one_turn_finds_it_committed() {
    let (mut server, client) = Machine::new().start_connected();
    let (tx, _) = server.begin(client);
    let commit = server.send_commit(client, tx, &["a"]);
    let abort = server.send_pointers(client, Op::Abort, tx);
    server.settle_down();
    assert_eq!(server.outcome(client, commit), Some(Ok(CommitNumber(1))));
    assert_eq!(server.reply(client, abort, read_status), Some(Status::Committed(CommitNumber(1))));
}

#[test]
fn chained_begin_does_not_wait_for_the_commit_behind_it() {
    let (mut server, client) = Machine::new().start_connected();
    let (tx, _) = server.begin(client);
    server.stall_disk(true);
    let begin = server.send(client, |out, id| request::chained_begin(out, id, &BEGIN));
    let commit = server.send_commit(client, tx, &["a"]);
    server.turn();
    assert!(server.begun(client, begin).is_some() && !server.has_reply(client, commit));
}

/// A connection that ends tells its session whether it has begun a transaction, so the begin must be decided by then.
#[test]
fn begin_in_the_last_turn_of_a_connection_becomes_an_orphan() {
    for sends_garbage in [false, true] {
        let mut server = Machine::new().start();
        let [client, other] = [1, 2].map(|session| server.connect(session));
        let begin = server.send_begin(client, SHORT, 1);
        if sends_garbage {
            server.send(client, |out, _| out.extend_from_slice(&[0xff; HEADER_BYTES]));
        } else {
            server.shut(client);
        }
        server.turn();
        assert!(server.is_closed(client));
        let tx = server.begun(client, begin).unwrap();
        server.pass(Duration::from_secs(6));
        assert_eq!(server.status_by(other, Op::Status, tx), Status::Invalid(InvalidCause::Disconnected));
    }
}

#[test]
fn commit_cannot_take_another_sessions_begin_of_its_turn() {
    let mut server = Machine::new().start();
    let tokens = Tokens::parse(&Tokens::line(Role::Client, "orders", "orders")).unwrap();
    server.pipeline.ask_for_tokens(Authenticator::new(tokens));
    let [owner, other] = [1, 2].map(|session| {
        let client = server.open();
        server.send(client, |out, id| Hello { credentials: b"orders", ..Hello::new(session) }.encode(out, id));
        server.turn();
        client
    });
    let next = WritePointer(server.begin(owner).0.0 + 1);
    let begin = server.send_begin(owner, SHORT, 1);
    let commit = server.send_commit(other, next, &["a"]);
    server.turn();
    assert_eq!(server.begun(owner, begin), Some(next));
    assert_eq!(server.error(other, commit), Some(ErrorCode::Unauthorized));
}

#[test]
fn commits_of_one_turn_count_against_the_waiting_bytes() {
    let mut machine = Machine::new();
    // Small frames get twice the limit. Six commits of 1 600 bytes exceed that, so the seventh is denied.
    machine.limits.waiting_bytes_max = 4096;
    let changes = ChangeSet { marks: (0..200).map(ChangeId).collect(), ..ChangeSet::default() };
    let (mut server, client) = machine.start_connected();
    let all = server.begin_many(client, 7);
    let commits: Vec<_> = all.into_iter().map(|tx| server.send_submission(client, tx, &changes)).collect();
    server.settle_down();
    assert_eq!(server.outcome(client, commits[5]), Some(Ok(CommitNumber(6))));
    assert_eq!(server.error(client, commits[6]), Some(ErrorCode::Overloaded));
}
