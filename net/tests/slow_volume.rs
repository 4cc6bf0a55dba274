//! When a server writes its groups to a volume that is slow.

use std::time::Duration;

use seriatim_core::WritePointer;
use seriatim_net::ConnectionId;
use seriatim_wal::Pace;

use crate::common::harness::{Harness, Machine};

const US: fn(u64) -> Duration = Duration::from_micros;

/// A server on a volume whose writes take 2.4 ms, and open transactions whose begins are durable.
fn start(writes_max: usize) -> (Harness, ConnectionId, Vec<WritePointer>) {
    let machine = Machine::new();
    machine.disk.set_pace(Pace::of_slow_volume(US(2_400), writes_max));
    let (mut server, client) = machine.start_connected();
    let open = server.begin_many(client, 8);
    server.settle_down();
    server.pass(Duration::from_millis(100));
    (server, client, open)
}

fn groups(server: &Harness) -> u64 {
    server.pipeline.counts().group_wait.buckets().map(|(_, count)| count).sum()
}

#[test]
fn commits_get_writes_of_their_own_a_share_of_a_write_apart() {
    let (mut server, client, open) = start(3);
    let before = groups(&server);
    server.stall_disk(true);
    let mut commits = Vec::new();
    for (tx, started) in open.iter().zip([1, 2, 3, 3]) {
        commits.push(server.send_commit(client, *tx, &[]));
        server.turns(2);
        if commits.len() == 2 {
            assert_eq!((groups(&server) - before, server.waits()), (1, Some(US(800))));
        }
        server.clock_only(if commits.len() == 1 { US(0) } else { US(800) });
        assert_eq!(groups(&server) - before, started);
    }
    assert!(commits.iter().all(|id| !server.has_reply(client, *id)));

    server.stall_disk(false);
    server.turns(2);
    let numbers: Vec<_> = commits.iter().map(|id| server.outcome(client, *id).unwrap().unwrap().0).collect();
    assert_eq!(numbers, [1, 2, 3, 4]);
}

#[test]
fn commit_does_not_wait_for_a_write_that_nobody_waits_for() {
    let (mut server, client, _) = start(2);
    let before = groups(&server);
    server.stall_disk(true);
    let (tx, _) = server.begin(client);
    server.clock_only(Duration::from_millis(10));
    assert_eq!(groups(&server) - before, 1, "the begin is in flight");
    server.send_commit(client, tx, &[]);
    server.turn();
    assert_eq!(groups(&server) - before, 2);
}

#[test]
fn volume_with_one_write_waits_for_the_answered_callers() {
    let (mut server, client, open) = start(1);
    open[..3].iter().for_each(|tx| _ = server.send_commit(client, *tx, &[]));
    server.turn();
    let early = [open[3], open[4]].map(|tx| server.send_commit(client, tx, &[]));
    server.turns(2);
    assert_eq!((early.map(|id| server.has_reply(client, id)), server.waits()), ([false; 2], Some(US(800))));
    let last = server.send_commit(client, open[5], &[]);
    server.turn();
    assert_eq!([early[0], early[1], last].map(|id| server.has_reply(client, id)), [true; 3]);
}
