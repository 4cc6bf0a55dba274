//! An idle sequencer with a feed writes nothing, and its next pointer still shows the present.

use seriatim_core::{BeginError, BeginOptions, Full};
use seriatim_net::Clock;

use super::*;
use crate::common::expecting;

/// Lets this many seconds pass. In each of them the client asks what an idle table server asks.
fn pass_with_probes(server: &mut Harness, client: ConnectionId, seconds: u64) {
    for _ in 0..seconds {
        server.pass(Duration::from_secs(1));
        server.clean_bound(client);
        server.snapshot(client);
    }
}

/// A server whose window has run out, and its client.
fn resting(machine: &Machine) -> (Harness, ConnectionId) {
    let (mut server, client) = start(machine);
    server.finish(client, &["a"]);
    pass_with_probes(&mut server, client, 10);
    (server, client)
}

fn send_begin(server: &mut Harness, client: ConnectionId) -> u64 {
    server.send_begin(client, BeginOptions::default(), 1)
}

#[test]
fn probes_of_an_idle_table_server_cause_no_write() {
    let (mut server, client) = resting(&machine());
    let lsn = server.lsn(client);
    pass_with_probes(&mut server, client, 60);
    assert_eq!(server.lsn(client), lsn);
}

#[test]
fn first_begins_after_a_rest_wait_for_a_durable_window() {
    let machine = machine();
    let (mut server, client) = resting(&machine);
    let [other, reader] = [2, 3].map(|session| server.connect(session));
    server.stall_disk(true);
    let asked_ms = machine.clock.wall_ms();
    let begin = send_begin(&mut server, client);
    server.pass(Duration::from_millis(200));
    let timestamps = server.send(other, |out, id| request::timestamps(out, id, 1));
    server.pass(Duration::from_millis(200));
    server.snapshot(reader);
    assert!(!server.has_reply(client, begin) && !server.has_reply(other, timestamps));

    server.stall_disk(false);
    server.turns(2);
    assert!(server.begun(client, begin).unwrap().ms_since_epoch() >= asked_ms);
    let block = server.reply(other, timestamps, expecting!(Reply::Timestamps(Ok(block)) => block)).unwrap();
    assert!(block.first.ms_since_epoch() >= asked_ms);
    // The next begin is an ordinary one again.
    server.begin(client);
}

#[test]
fn begins_just_before_the_window_runs_out_are_not_refused() {
    let machine = machine();
    let (mut server, client) = start(&machine);
    server.finish(client, &["a"]);
    server.pass(Duration::from_millis(5_500));
    let left_ms = server.state(client).window_end.ms_since_epoch() - machine.clock.wall_ms();
    server.pass(Duration::from_millis(left_ms - 2));
    server.stall_disk(true);
    let first = send_begin(&mut server, client);
    server.turn();
    server.pass(Duration::from_millis(5));
    let second = send_begin(&mut server, client);
    server.pass(Duration::from_millis(5));
    server.stall_disk(false);
    server.turns(2);
    assert!(server.begun(client, first).is_some() && server.begun(client, second).is_some());
}

#[test]
fn begin_after_a_rest_is_refused_if_the_disk_hangs() {
    let (mut server, client) = resting(&machine());
    server.stall_disk(true);
    let begin = send_begin(&mut server, client);
    server.pass(Duration::from_millis(1_200));
    let refusal = server.reply(client, begin, expecting!(Reply::Begin(Err(error)) => error));
    assert_eq!(refusal, Some(BeginError::Overloaded(Full::Window)));
    server.stall_disk(false);
    server.pass(Duration::from_millis(200));
    server.begin(client);
}

#[test]
fn no_connection_goes_to_a_worker_during_a_rest() {
    let (mut server, client) = resting(&machine());
    server.pipeline.add_workers(1);
    server.snapshot(client);
    assert_eq!(server.pipeline.lent(), 0);
    let begin = send_begin(&mut server, client);
    server.turns(2);
    assert!(server.begun(client, begin).is_some());
    assert_eq!(server.pipeline.lent(), 1);
}

/// The members of a cluster need a later entry to mark a commit as committed.
#[test]
fn commit_of_an_old_transaction_is_followed_by_renewals() {
    let (mut server, client) = start(&machine());
    let (tx, _) = server.begin(client);
    pass_with_probes(&mut server, client, 20);
    server.commit(client, tx, &["a"]).unwrap();
    let lsn = server.lsn(client);
    server.pass(Duration::from_secs(3));
    assert!(server.lsn(client) > lsn);
}

/// Values expire by write pointers, and a crash skips the rest of the pointer window.
#[test]
fn crash_while_idle_skips_at_most_two_seconds_of_pointers() {
    for idle_ms in [4_000, 6_000, 10_000] {
        let (mut server, client) = start(&machine());
        let before = server.begin(client).0;
        server.status_by(client, Op::Abort, before);
        server.pass(Duration::from_millis(idle_ms));
        let (mut server, client) = server.restart();
        let went_ms = server.begin(client).0.ms_since_epoch() - before.ms_since_epoch();
        assert!((idle_ms..=idle_ms + 2_100).contains(&went_ms), "{went_ms} ms");
    }
}
