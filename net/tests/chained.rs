//! Chained begins: a begin that is sent with a commit, and decided once that commit is published.

use std::time::Duration;

use seriatim_core::{BeginError, CommitError, CommitNumber, Full, WritePointer};
use seriatim_net::ConnectionId;
use seriatim_wire::{ErrorCode, FLAG_CHAINED, Op, request};

use crate::common::harness::{Harness, Machine};
use crate::common::{BEGIN, large_set, read_begun};

fn send_chained(server: &mut Harness, client: ConnectionId) -> u64 {
    server.send(client, |out, id| request::chained_begin(out, id, &BEGIN))
}

/// A client whose commit and chained begin wait for a stalled disk, with its transaction and the two request IDs.
fn stalled(server: &mut Harness) -> (ConnectionId, WritePointer, u64, u64) {
    let client = server.connect(1);
    let (tx, _) = server.begin(client);
    server.stall_disk(true);
    let (commit, begin) = (server.send_commit(client, tx, &["a"]), send_chained(server, client));
    server.settle_down();
    assert!(!server.has_reply(client, commit) && !server.has_reply(client, begin));
    (client, tx, commit, begin)
}

#[test]
fn chained_begin_is_answered_with_its_commit_and_sees_it() {
    let mut server = Machine::new().start();
    let (client, tx, commit, begin) = stalled(&mut server);
    assert_eq!(server.state(client).open, 1, "a waiting begin is no transaction");
    server.stall_disk(false);
    server.turn();
    assert_eq!(server.outcome(client, commit), Some(Ok(CommitNumber(1))));
    let (next, snapshot) = server.reply(client, begin, read_begun).unwrap().unwrap();
    assert!(snapshot.is_visible(tx) && next > snapshot.read_pointer);
    assert_eq!(server.commit(client, next, &["a"]), Ok(CommitNumber(2)));
}

#[test]
fn chained_begin_after_a_conflict_sees_the_winner() {
    let mut server = Machine::new().start();
    let (client, other) = (server.connect(1), server.connect(2));
    let ((loser, _), (winner, _)) = (server.begin(client), server.begin(other));
    server.send_commit(other, winner, &["a"]);
    let (commit, begin) = (server.send_commit(client, loser, &["a"]), send_chained(&mut server, client));
    server.settle_down();
    assert!(matches!(server.outcome(client, commit), Some(Err(CommitError::Conflict { .. }))));
    assert!(server.reply(client, begin, read_begun).unwrap().unwrap().1.is_visible(winner));
}

#[test]
fn only_chained_begins_of_that_connection_wait() {
    let mut server = Machine::new().start();
    let (client, ..) = stalled(&mut server);
    server.begin(client);
    let other = server.connect(2);
    let begin = send_chained(&mut server, other);
    server.turn();
    assert!(matches!(server.reply(other, begin, read_begun), Some(Ok(_))));
}

/// A client that has sent a commit of many IDs, with its transaction and the request ID.
fn sliced() -> (Harness, ConnectionId, WritePointer, u64) {
    let mut machine = Machine::new();
    machine.options.limits.conflict_index_bytes = 16 << 20;
    let (mut server, client) = machine.start_connected();
    let (tx, _) = server.begin(client);
    let commit = server.send_submission(client, tx, &large_set());
    (server, client, tx, commit)
}

#[test]
fn chained_begin_waits_for_a_sliced_commit() {
    let (mut server, client, tx, commit) = sliced();
    let begin = send_chained(&mut server, client);
    (0..200).for_each(|_| server.settle_down());
    assert_eq!(server.outcome(client, commit), Some(Ok(CommitNumber(1))));
    assert!(server.reply(client, begin, read_begun).unwrap().unwrap().1.is_visible(tx));
}

#[test]
fn chained_begins_catch_up_after_a_sliced_commit() {
    let (mut server, client, ..) = sliced();
    let mut last = 0;
    for turn in 0..200 {
        // Begins queue up behind the commit meanwhile.
        server.stall_disk(turn < 20);
        last = send_chained(&mut server, client);
        server.clock_only(Duration::from_millis(1));
    }
    assert!(server.has_reply(client, last), "it is still queued behind the begins before it");
}

#[test]
fn closing_behind_a_sliced_commit_begins_nothing() {
    let (mut server, client, _, commit) = sliced();
    let begin = send_chained(&mut server, client);
    server.shut(client);
    (0..200).for_each(|_| server.settle_down());
    assert_eq!(server.outcome(client, commit), Some(Ok(CommitNumber(1))));
    assert_eq!(server.reply(client, begin, read_begun).unwrap().unwrap_err(), BeginError::Overloaded(Full::Window));
}

#[test]
fn closing_connection_begins_nothing() {
    for close in [Harness::shut, Harness::disconnect] {
        let mut server = Machine::new().start();
        let (client, ..) = stalled(&mut server);
        close(&mut server, client);
        server.turn();
        server.stall_disk(false);
        server.settle_down();
        assert!(server.is_closed(client));
        let other = server.connect(2);
        let state = server.state(other);
        assert_eq!((state.csn, state.open), (CommitNumber(1), 0));
    }
}

#[test]
fn chained_begin_read_with_the_close_is_refused() {
    let (mut server, client) = Machine::new().start_connected();
    let begin = send_chained(&mut server, client);
    server.shut(client);
    server.turn();
    assert_eq!(server.reply(client, begin, read_begun).unwrap().unwrap_err(), BeginError::Overloaded(Full::Window));
}

#[test]
fn stopping_server_commits_and_refuses_the_chained_begin() {
    let mut server = Machine::new().start();
    let (client, _, commit, begin) = stalled(&mut server);
    server.stall_disk(false);
    server.stop();
    assert_eq!(server.outcome(client, commit), Some(Ok(CommitNumber(1))));
    assert_eq!(server.reply(client, begin, read_begun).unwrap().unwrap_err(), BeginError::Overloaded(Full::Window));
}

#[test]
fn chained_begins_beyond_the_limit_are_refused() {
    let mut server = Machine::new().start();
    let (client, ..) = stalled(&mut server);
    let begins: Vec<_> = (0..1024).map(|_| send_chained(&mut server, client)).collect();
    server.settle_down();
    assert!(!server.has_reply(client, begins[1022]));
    let refusal = server.reply(client, begins[1023], read_begun).unwrap().unwrap_err();
    assert_eq!(refusal, BeginError::Overloaded(Full::EventRing));
}

#[test]
fn chained_flag_on_another_request_is_malformed() {
    let (mut server, client) = Machine::new().start_connected();
    let id = server.send(client, |out, id| {
        request::pointers(out, Op::Abort, id, []);
        out[5] = FLAG_CHAINED;
    });
    server.turn();
    assert_eq!(server.error(client, id), Some(ErrorCode::Malformed));
}
