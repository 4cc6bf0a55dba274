//! A server that is offered more than it can do.

use std::time::Duration;

use seriatim_core::{BeginError, Full, WritePointer};
use seriatim_net::ConnectionId;
use seriatim_wire::{Op, Reply, request};

use crate::common::harness::{Harness, Machine};
use crate::common::{SHORT, expecting};
use crate::workers::{begin_on_worker, decide_and_reply, lent, with_worker};

const MS: fn(u64) -> Duration = Duration::from_millis;
/// More transactions than a saturated server has credit for.
const BLOCK: u32 = 20_000;

fn machine() -> Machine {
    let mut machine = Machine::new();
    machine.options.limits.open_max = 1 << 18;
    machine
}

fn start() -> Harness {
    machine().start()
}

/// Sends more than one turn reads from a connection.
fn flood(server: &mut Harness, client: ConnectionId) {
    (0..4).for_each(|_| _ = server.send(client, |out, id| request::ping(out, id, &[0; 50_000])));
}

/// A server that has been saturated and has no credit left, the client that has used it, and that client's transactions.
fn saturated() -> (Harness, ConnectionId, Vec<WritePointer>) {
    let mut server = start();
    let heavy = server.connect(1);
    server.begin(heavy);
    flood(&mut server, heavy);
    while server.unread(heavy) > 0 {
        server.clock_only(MS(3));
    }
    let open = server.begin_many(heavy, BLOCK);
    (server, heavy, open)
}

fn is_refused(server: &mut Harness, client: ConnectionId, id: u64) -> bool {
    let refusal = server.reply(client, id, expecting!(Reply::Begin(begun) => begun.err()));
    refusal == Some(Some(BeginError::Overloaded(Full::OpenTransactions)))
}

#[test]
fn turn_reads_a_light_client_first_and_few_heavy_ones() {
    let mut server = start();
    let heavy: Vec<_> = (1..=8).map(|session| server.connect(session)).collect();
    let light = server.connect(9);
    heavy.iter().for_each(|client| flood(&mut server, *client));
    let unread = |server: &mut Harness| heavy.iter().map(|client| server.unread(*client)).collect::<Vec<_>>();
    let sent = unread(&mut server)[0];
    server.turn();
    assert_eq!(unread(&mut server).iter().filter(|bytes| **bytes < sent).count(), 1);
    server.turns(7);
    assert_eq!(unread(&mut server), [sent - (64 << 10); 8]);
    // This must be answered in one turn.
    server.begin(light);
}

#[test]
fn heavy_client_is_read_although_each_turn_has_a_light_request() {
    let mut server = start();
    let (heavy, light) = (server.connect(1), server.connect(2));
    flood(&mut server, heavy);
    for _ in 0..8 {
        server.send(light, |out, id| request::ping(out, id, &[]));
        server.turn();
    }
    assert_eq!(server.unread(heavy), 0);
}

#[test]
fn begins_wait_for_ends_and_get_a_snapshot_that_has_them() {
    let (mut server, heavy, open) = saturated();
    let waiting = server.send_begin(heavy, SHORT, 64);
    server.turns(5);
    assert!(!server.has_reply(heavy, waiting));
    let light = server.connect(2);
    let committed = server.begin(light).0;
    server.send_commit(light, committed, &[]);
    server.turn();

    for ended in open.chunks(1_000) {
        server.send(heavy, |out, id| request::pointers(out, Op::Abort, id, ended.iter().copied()));
    }
    server.turns(5);
    let read = expecting!(Reply::Begin(Ok((_, snapshot))) => snapshot.decode(None).unwrap());
    assert!(server.reply(heavy, waiting, read).unwrap().is_visible(committed));
    assert_eq!(server.pipeline.saturation().begin_wait.buckets().map(|(_, count)| count).sum::<u64>(), 1);
}

#[test]
fn lone_caller_never_waits_for_the_debt_of_others() {
    let (mut server, ..) = saturated();
    let lone = server.connect(2);
    for _ in 0..100 {
        let begin = server.send_begin(lone, SHORT, 1);
        server.turn();
        assert!(server.begun(lone, begin).is_some());
    }
}

#[test]
fn many_lone_callers_do_not_starve_a_waiting_begin() {
    let (mut server, heavy, _) = saturated();
    let callers: Vec<_> = (2..52).map(|session| server.connect(session)).collect();
    let waiting = server.send_begin(heavy, SHORT, 64);
    for _ in 0..BLOCK as usize / callers.len() {
        let begins: Vec<_> = callers.iter().map(|caller| server.send_begin(*caller, SHORT, 1)).collect();
        server.turn();
        for (caller, begin) in callers.iter().zip(begins) {
            let tx = server.begun(*caller, begin).unwrap();
            server.send(*caller, |out, id| request::pointers(out, Op::Abort, id, [tx]));
        }
        server.turns(2);
    }
    assert!(server.begun(heavy, waiting).is_some());
}

#[test]
fn slow_transactions_do_not_keep_others_from_beginning() {
    let (mut server, heavy, _) = saturated();
    let waiting = server.send_begin(heavy, SHORT, BLOCK);
    server.turns(2);
    let sleep = server.waits().unwrap();
    assert!(!server.has_reply(heavy, waiting) && sleep <= MS(50), "{sleep:?}");
    server.pipeline.network().sleeps_on = Some(server.machine.clock.clone());
    let from = server.now();
    while server.begun(heavy, waiting).is_none() {
        assert!(server.now() - from < MS(150));
        server.turn();
    }

    // A second after the last backlog, begins need no credit.
    server.pipeline.network().sleeps_on = None;
    server.pass(MS(1_000));
    (0..3).for_each(|_| _ = server.begin_many(heavy, BLOCK));
}

#[test]
fn begins_beyond_the_bound_are_refused_and_can_be_repeated() {
    let (mut server, heavy, _) = saturated();
    let oldest = server.send_begin(heavy, SHORT, 64);
    server.turn();
    let mut send_after = |wait| {
        server.machine.clock.pass(wait);
        let id = server.send_begin(heavy, SHORT, 64);
        server.turn();
        id
    };
    let (in_time, late) = (send_after(MS(200)), send_after(MS(1)));
    assert!(is_refused(&mut server, heavy, late));
    server.machine.clock.pass(MS(1_799));
    server.pipeline.network().sleeps_on = Some(server.machine.clock.clone());
    server.turn();
    assert!(is_refused(&mut server, heavy, oldest));
    assert!(server.has_reply(heavy, in_time) && !is_refused(&mut server, heavy, in_time));
    server.settle_down();
    server.begin_many(heavy, 64);
}

#[test]
fn waiting_begin_of_a_client_that_leaves_opens_nothing() {
    let (mut server, heavy, _) = saturated();
    let other = server.connect(2);
    let open = server.state(other).open;
    server.send_begin(heavy, SHORT, 64);
    server.turn();
    server.disconnect(heavy);
    server.pipeline.network().sleeps_on = Some(server.machine.clock.clone());
    server.turns(5);
    assert_eq!((server.is_closed(heavy), server.state(other).open), (true, open));
}

#[test]
fn stop_answers_the_waiting_begins() {
    let (mut server, heavy, _) = saturated();
    let waiting = server.send_begin(heavy, SHORT, 64);
    server.turn();
    server.stop();
    assert_eq!(server.reply(heavy, waiting, expecting!(Reply::Begin(begun) => begun.is_err())), Some(true));
}

#[test]
fn connection_has_only_16_requests_waiting() {
    let (mut server, heavy, _) = saturated();
    let requests: Vec<_> = (0..18).map(|_| server.send_begin(heavy, SHORT, 2)).collect();
    server.turn();
    let refused: Vec<_> = (0..18).filter(|place| is_refused(&mut server, heavy, requests[*place])).collect();
    assert_eq!(refused, [16, 17]);
}

#[test]
fn single_begins_wait_too_once_the_credit_is_used_up() {
    let mut server = start();
    let client = server.connect(1);
    server.begin(client);
    flood(&mut server, client);
    while server.unread(client) > 0 {
        server.clock_only(MS(3));
    }
    let mut is_answered_at_once = || {
        let requests: Vec<_> = (0..32).map(|_| server.send_begin(client, SHORT, 1)).collect();
        server.turn();
        requests.iter().all(|id| server.has_reply(client, *id))
    };
    let rounds = (0..1_000).take_while(|_| is_answered_at_once()).count();
    assert!((128..140).contains(&rounds), "{rounds} rounds have begun with credit for 128");
}

#[test]
fn overdue_begin_is_refused_without_credit() {
    let (mut server, heavy, _) = saturated();
    let waiting = server.send_begin(heavy, SHORT, 64);
    server.turn();
    // A thread that stays busy earns no credit.
    for _ in 0..3 {
        assert!(!server.has_reply(heavy, waiting));
        flood(&mut server, heavy);
        server.turn();
        server.machine.clock.pass(MS(700));
        server.turn();
    }
    assert!(is_refused(&mut server, heavy, waiting));
}

/// As [`saturated`], for a worker. Also returns a begin that waits for credit.
fn saturated_worker() -> (Harness, ConnectionId, u64) {
    let mut server = with_worker(&machine());
    let heavy = lent(&mut server, 1);
    begin_on_worker(&mut server, heavy);
    (0..16).for_each(|_| _ = server.send(heavy, |out, id| request::ping(out, id, &[0; 12_000])));
    while server.unread(heavy) > 0 {
        server.machine.clock.pass(MS(3));
        server.turn_worker(0);
    }
    let [last, waiting] = [BLOCK, 64].map(|count| server.send_begin(heavy, SHORT, count));
    decide_and_reply(&mut server);
    assert_eq!(server.pipeline.lent(), 1);
    assert_eq!([last, waiting].map(|id| server.has_reply(heavy, id)), [true, false]);
    (server, heavy, waiting)
}

#[test]
fn worker_refuses_a_begin_that_has_waited_too_long() {
    let (mut server, heavy, waiting) = saturated_worker();
    server.machine.clock.pass(MS(2_000));
    decide_and_reply(&mut server);
    assert!(is_refused(&mut server, heavy, waiting));
}

#[test]
fn waiting_begin_moves_to_the_event_loop_with_its_connection() {
    let (mut server, heavy, waiting) = saturated_worker();
    // Only the event loop answers this.
    server.send(heavy, request::state);
    decide_and_reply(&mut server);
    server.turns(2);
    assert!(server.begun(heavy, waiting).is_some());
}
