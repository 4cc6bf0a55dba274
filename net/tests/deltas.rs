//! The bases from which a server sends snapshots as deltas.

use std::sync::Arc;
use std::time::Duration;

use seriatim_core::Snapshot;
use seriatim_net::ConnectionId;
use seriatim_wire::{BeginRequest, Op, Reply, request};

use crate::common::harness::{Harness, Machine};
use crate::common::{BEGIN, expecting};

/// A server with a hundred invalid transactions, and a connection that has been sent their snapshot.
fn start() -> (Harness, ConnectionId, Arc<Snapshot>) {
    let (mut server, client) = Machine::new().start_connected();
    let invalid = server.begin_many(client, 100);
    server.send(client, |out, id| request::pointers(out, Op::Invalidate, id, invalid));
    server.settle_down();
    let snapshot = server.snapshot(client);
    assert_eq!(snapshot.invalid.len(), 100);
    (server, client, snapshot)
}

/// Has another client make more snapshots than the log keeps.
fn outrun(server: &mut Harness) {
    let other = server.connect(99);
    (0..1_100).for_each(|_| _ = server.finish(other, &[]));
}

/// Asks for a snapshot, and returns it with whether it came in full.
fn snapshot_after(server: &mut Harness, client: ConnectionId, base: &Arc<Snapshot>) -> (Arc<Snapshot>, bool) {
    let read = expecting!(Reply::Snapshot(bytes) => (bytes.decode(Some(base)).unwrap(), bytes.is_whole()));
    server.query(client, |out, id| request::snapshot(out, id, Some(base.id)), read)
}

#[test]
fn client_that_pauses_is_not_sent_all_invalid_again() {
    let (mut server, client, first) = start();
    outrun(&mut server);
    let begin = BeginRequest { base: Some(first.id), ..BEGIN };
    let read = expecting!(Reply::Begin(Ok((_, bytes))) => (bytes.decode(Some(&first)).unwrap(), bytes.is_whole()));
    let (second, is_whole) = server.query(client, |out, id| request::begin(out, id, &begin), read);
    assert_eq!((second.csn.0, second.invalid.len(), is_whole), (1_100, 100, false));

    outrun(&mut server);
    let (third, is_whole) = snapshot_after(&mut server, client, &second);
    assert_eq!((third.csn.0, third.invalid.len(), is_whole), (2_200, 100, false));
    assert!(snapshot_after(&mut server, client, &first).1, "only the last snapshot is kept");
}

#[test]
fn idle_connection_does_not_keep_a_forgotten_invalid_set() {
    let (mut server, client, first) = start();
    let admin = server.connect(2);
    server.send(admin, |out, id| request::pointers(out, Op::Truncate, id, first.invalid.pointers.iter()));
    server.pass(Duration::from_secs(1));
    outrun(&mut server);
    let (second, is_whole) = snapshot_after(&mut server, client, &first);
    assert_eq!((second.invalid.len(), is_whole), (0, true));
}
