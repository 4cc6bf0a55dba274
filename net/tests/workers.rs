//! Workers: further deciding threads, and the connections that move between them and the event loop.

use std::time::Duration;

use seriatim_core::{BeginOptions, CommitError, CommitNumber, InvalidCause, Status, WritePointer};
use seriatim_net::{Authenticator, ConnectionId, Server, Tokens};
use seriatim_wire::{BeginRequest, ErrorCode, Hello, ListKind, Op, Role, request};

use crate::common::harness::{Harness, Machine};
use crate::common::{BEGIN, Running, SHORT, change_set, in_memory, read_begun};

/// A server with one worker, whose first ticket is released.
pub fn with_worker(machine: &Machine) -> Harness {
    let mut server = machine.start();
    let client = server.connect(99);
    let (tx, _) = server.begin(client);
    assert_eq!(server.status_by(client, Op::Abort, tx), Status::Aborted);
    server.disconnect(client);
    server.turn();
    server.pipeline.add_workers(1);
    server
}

/// Has a connection lent to the worker.
fn lend(server: &mut Harness, client: ConnectionId) -> ConnectionId {
    let before = server.pipeline.lent();
    server.snapshot(client);
    assert_eq!(server.pipeline.lent(), before + 1);
    client
}

pub fn lent(server: &mut Harness, session: u64) -> ConnectionId {
    let client = server.connect(session);
    lend(server, client)
}

pub fn begin_on_worker(server: &mut Harness, client: ConnectionId) -> WritePointer {
    let id = server.send_begin(client, BeginOptions::default(), 1);
    server.turn_worker(0);
    server.begun(client, id).unwrap()
}

/// The worker decides, the event loop writes, and the worker sends the replies that are due.
pub fn decide_and_reply(server: &mut Harness) {
    server.turn_worker(0);
    server.settle_down();
    server.turn_worker(0);
}

#[test]
fn worker_replies_to_a_commit_only_once_it_is_durable() {
    let mut server = with_worker(&Machine::new());
    let (client, other) = (lent(&mut server, 1), server.connect(2));
    let tx = begin_on_worker(&mut server, client);
    server.stall_disk(true);
    let commit = server.send_commit(client, tx, &["a"]);
    decide_and_reply(&mut server);
    assert!(!server.has_reply(client, commit));
    server.stall_disk(false);
    server.turn();
    assert!(!server.has_reply(client, commit), "the reply waits where its request was read");
    server.turn_worker(0);
    assert_eq!(server.outcome(client, commit), Some(Ok(CommitNumber(1))));
    assert!(server.snapshot(other).is_visible(tx));
    assert_eq!(server.pipeline.worker_requests().get(), 2);
}

#[test]
fn turn_of_64_connections_makes_one_reservation_each_way() {
    let mut machine = Machine::new();
    // The ring would refuse a third reservation.
    (machine.options.limits.event_ring_slots, machine.options.limits.open_max) = (2, 128);
    let mut server = with_worker(&machine);
    let clients: Vec<_> = (1..=64).map(|session| lent(&mut server, session)).collect();
    let begins: Vec<_> = clients.iter().map(|client| server.send_begin(*client, BeginOptions::default(), 1)).collect();
    server.turn_worker(0);
    let mut commits = Vec::new();
    for (client, begin) in clients.iter().zip(begins) {
        let tx = server.begun(*client, begin).unwrap();
        commits.push(server.send_commit(*client, tx, &[]));
    }
    decide_and_reply(&mut server);
    let outcome = |(client, commit): (&ConnectionId, u64)| server.outcome(*client, commit).unwrap().unwrap().0;
    let mut numbers: Vec<_> = clients.iter().zip(commits).map(outcome).collect();
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(1..=64));
    assert_eq!(server.pipeline.counts().begun.get(), 65);
}

#[test]
fn hot_key_in_one_turn_has_one_winner() {
    let mut server = with_worker(&Machine::new());
    let clients = [1, 2, 3].map(|session| lent(&mut server, session));
    let all = clients.map(|client| (client, begin_on_worker(&mut server, client)));
    let commits = all.map(|(client, tx)| (client, server.send_commit(client, tx, &["hot"])));
    decide_and_reply(&mut server);
    let outcomes = commits.map(|(client, commit)| server.outcome(client, commit).unwrap());
    let lost = outcomes.iter().filter(|outcome| matches!(outcome, Err(CommitError::Conflict { .. })));
    assert_eq!((outcomes.contains(&Ok(CommitNumber(1))), lost.count()), (true, 2));
}

#[test]
fn refused_begin_does_not_fail_the_others_of_its_turn() {
    let mut server = with_worker(&Machine::new());
    let client = lent(&mut server, 1);
    let begins = [1, 0, 2].map(|count| server.send_begin(client, BeginOptions::default(), count));
    server.turn_worker(0);
    assert_eq!(begins.map(|id| server.reply(client, id, read_begun).unwrap().is_ok()), [true, false, true]);
}

#[test]
fn other_request_returns_the_connection_with_its_replies() {
    let mut server = with_worker(&Machine::new());
    let client = lent(&mut server, 1);
    let tx = begin_on_worker(&mut server, client);
    server.stall_disk(true);
    let commit = server.send_commit(client, tx, &["a"]);
    let begin = server.send(client, |out, id| request::chained_begin(out, id, &BEGIN));
    let status = server.send_pointers(client, Op::Status, tx);
    assert!(server.turn_worker(0));
    server.turn();
    assert!(server.pipeline.lent() == 0 && server.has_reply(client, status) && !server.has_reply(client, begin));
    server.stall_disk(false);
    server.turn();
    assert_eq!(server.outcome(client, commit), Some(Ok(CommitNumber(1))));
    assert!(server.begun(client, begin).unwrap() > tx);
}

#[test]
fn repeated_commit_on_a_worker_gets_the_outcome() {
    let mut server = with_worker(&Machine::new());
    let client = server.connect(1);
    let (tx, _) = server.begin(client);
    for expected in
        [Ok(CommitNumber(1)), Err(CommitError::NotInProgress { tx, ended: Status::Committed(CommitNumber(1)) })]
    {
        let commit = server.send_commit(client, tx, &["a"]);
        decide_and_reply(&mut server);
        assert_eq!(server.outcome(client, commit), Some(expected));
    }
    assert_eq!(server.pipeline.worker_requests().get(), 2);
}

#[test]
fn list_has_the_unpublished_begins_of_workers() {
    let mut server = with_worker(&Machine::new());
    let (client, admin) = (lent(&mut server, 1), server.connect(2));
    server.stall_disk(true);
    let all = [(); 2].map(|()| begin_on_worker(&mut server, client));
    assert_eq!(server.list(admin, ListKind::Open), all.map(|tx| (tx, 1)));
    let later = begin_on_worker(&mut server, client);
    assert_eq!(server.list(admin, ListKind::Open), [all[0], all[1], later].map(|tx| (tx, 1)), "the worker has resumed");
}

#[test]
fn orphans_of_a_lent_connection_are_invalidated() {
    let mut server = with_worker(&Machine::new());
    let (client, other) = (lent(&mut server, 1), server.connect(2));
    let tx = begin_on_worker(&mut server, client);
    server.disconnect(client);
    server.turn_worker(0);
    server.pass(Duration::from_secs(6));
    assert_eq!(server.status_by(other, Op::Status, tx), Status::Invalid(InvalidCause::Disconnected));
}

#[test]
fn lent_connections_count_against_the_limit() {
    let mut machine = Machine::new();
    machine.limits.connections_max = 1;
    let mut server = with_worker(&machine);
    lent(&mut server, 1);
    let second = server.open();
    server.turn();
    assert!(server.is_closed(second));
}

#[test]
fn idle_and_unread_connections_return() {
    let mut server = with_worker(&Machine::new());
    let (_idle, slow) = (lent(&mut server, 1), lent(&mut server, 2));
    server.block(slow, true);
    let begin = server.send_begin(slow, BeginOptions::default(), 1);
    server.turn_worker(0);
    server.block(slow, false);
    server.turn();
    assert!(server.pipeline.lent() == 1 && server.has_reply(slow, begin));
    for _ in 0..2 {
        server.pass(Duration::from_millis(100));
        server.turn_worker(0);
    }
    server.turn();
    assert_eq!(server.pipeline.lent(), 0);
}

#[test]
fn worker_leaves_a_begin_beyond_the_window_to_the_event_loop() {
    let mut server = with_worker(&Machine::new());
    let client = lent(&mut server, 1);
    server.machine.clock.pass(Duration::from_secs(30));
    let begin = server.send_begin(client, BeginOptions::default(), 1);
    server.turn_worker(0);
    assert!(!server.has_reply(client, begin));
    server.settle_down();
    assert!(server.has_reply(client, begin));
}

#[test]
fn stop_answers_the_commits_of_workers() {
    let mut server = with_worker(&Machine::new());
    let client = lent(&mut server, 1);
    let tx = begin_on_worker(&mut server, client);
    let commit = server.send_commit(client, tx, &["a"]);
    server.turn_worker(0);
    server.stop();
    assert_eq!(server.outcome(client, commit), Some(Ok(CommitNumber(1))));
}

#[test]
fn worker_keeps_ownership_and_revocation_of_tokens() {
    let tokens = |token| Tokens::parse(&Tokens::line(Role::Client, token, token)).unwrap();
    let (mut server, gate) = (with_worker(&Machine::new()), Authenticator::new(tokens("orders")));
    server.pipeline.ask_for_tokens(gate.clone());
    let [owner, other] = [1, 2].map(|session| {
        let client = server.open();
        server.send(client, |out, id| Hello { credentials: b"orders", ..Hello::new(session) }.encode(out, id));
        server.turn();
        lend(&mut server, client)
    });
    let tx = begin_on_worker(&mut server, owner);
    let commit = server.send_commit(other, tx, &["a"]);
    server.turn_worker(0);
    server.turn();
    assert_eq!(server.error(other, commit), Some(ErrorCode::Unauthorized));
    gate.replace(tokens("billing"));
    server.pass(Duration::from_millis(50));
    assert!(server.is_closed(owner) && server.pipeline.lent() == 0);
}

#[test]
fn threads_give_every_commit_its_own_number() {
    const CLIENTS: u64 = 6;
    const COMMITS: u64 = 300;
    let mut server = Server::start(in_memory()).unwrap();
    server.set_threads(3);
    server.always_use_workers();
    let (requests, running) = (server.worker_requests(), Running::of(server));
    let client = |client: u64| {
        let mut raw = running.connect();
        let commit = |round: u64| {
            let tx = raw.begin();
            if round.is_multiple_of(7) {
                // Sends the connection back to the event loop.
                assert_eq!(raw.statuses(Op::Status, tx), Status::Open);
            }
            raw.commit_changes(tx, &change_set(&[&format!("key {client}")]))
                .expect("the snapshot has the commit before")
                .0
        };
        (0..COMMITS).map(commit).collect::<Vec<_>>()
    };
    let mut numbers: Vec<_> = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS).map(|number| scope.spawn(move || client(number))).collect();
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    });
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(1..=CLIENTS * COMMITS));
    assert!(requests.get() > COMMITS, "workers decided {} requests", requests.get());
    running.stop().unwrap();
}

#[test]
fn worker_holds_a_begin_that_must_be_durable_first() {
    let mut server = with_worker(&Machine::new());
    let operator = server.connect(2);
    server.ask_store(operator, seriatim_wire::StoreRequest::Register { name: "tables/01/a" });
    let client = lent(&mut server, 1);
    let mut send = |timeout_ms, is_registered| {
        let begin = BeginRequest { options: BeginOptions { timeout_ms, ..SHORT }, ..BEGIN };
        server.send(client, |out, id| match is_registered {
            true => request::registered(out, |out| request::begin(out, id, &begin)),
            false => request::begin(out, id, &begin),
        })
    };
    let ids = [send(None, true), send(None, false), send(Some(60_000), true)];
    server.turn_worker(0);
    assert_eq!(ids.map(|id| server.has_reply(client, id)), [true, false, false]);
    server.settle_down();
    server.turn_worker(0);
    assert_eq!(ids.map(|id| server.has_reply(client, id)), [true; 3]);
}
