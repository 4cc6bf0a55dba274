//! Open transactions keep their sessions and labels through restarts and elections.

use std::time::Duration;

use seriatim_core::{BeginOptions, CommitError, InvalidCause, Status, WritePointer};
use seriatim_net::ConnectionId;
use seriatim_wire::{BeginRequest, Hello, Op, request};

use crate::common::harness::{Harness, Machine};
use crate::common::{BEGIN, SHORT, read_begun};

/// The longest label, which takes two records.
const LABEL: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
/// At the start of a run, the grace period is 7 s.
const AFTER_GRACE: Duration = Duration::from_millis(7_200);

/// The transactions of session 1, which returns, and of session 2, which does not.
struct Open {
    labelled: WritePointer,
    other: WritePointer,
    orphan: WritePointer,
    deferred_orphan: WritePointer,
    detached: WritePointer,
}

fn begin_all(server: &mut Harness) -> Open {
    let (stays, leaves) = (server.connect(1), server.connect(2));
    let labelled = BeginRequest { label: Some(LABEL), ..BEGIN };
    Open {
        labelled: server.query(stays, |out, id| request::begin(out, id, &labelled), read_begun).unwrap().0,
        orphan: server.begin(leaves).0,
        other: server.begin(stays).0,
        deferred_orphan: server.begin_as(leaves, BeginOptions { deferred: true, ..SHORT }).0,
        detached: server.begin_as(leaves, BeginOptions { detached: true, ..SHORT }).0,
    }
}

fn assert_only_orphans_have_ended(server: &Harness, open: &Open) {
    let all = [open.labelled, open.other, open.orphan, open.deferred_orphan, open.detached];
    let lost = Status::Invalid(InvalidCause::Disconnected);
    let statuses = all.map(|tx| server.pipeline.inspect_status(tx).1);
    assert_eq!(statuses, [Status::Open, Status::Open, lost, Status::Aborted, Status::Open]);
}

fn assert_label_is_kept(server: &mut Harness, client: ConnectionId, labelled: WritePointer, other: WritePointer) {
    server.commit(client, labelled, &["k"]).unwrap();
    let refusal = server.commit(client, other, &["k"]).unwrap_err();
    assert!(matches!(&refusal, CommitError::Conflict { label: Some(label), .. } if **label == *LABEL), "{refusal:?}");
}

#[test]
fn restart_keeps_labels_and_ends_only_the_orphans() {
    for has_image in [false, true] {
        let machine = Machine::new();
        let mut server = machine.start();
        let open = begin_all(&mut server);
        server.settle_down();
        // Enough other transactions for the published state to drop the owners of those that have ended.
        let busy = server.connect(3);
        for _ in 0..300 {
            let both = server.begin_many(busy, 2);
            server.ask(busy, |out, id| request::pointers(out, Op::Abort, id, both), |_| ());
        }
        if has_image {
            server.pipeline.save_image_now();
            server.stop();
        }
        drop(server);
        drop(machine.start());

        let mut server = machine.start();
        assert_eq!(server.report.image.is_some(), has_image);
        server.pass(Duration::from_millis(6_900));
        assert_eq!(server.pipeline.inspect_status(open.orphan).0, Status::Open);
        let client = server.connect(1);
        server.pass(AFTER_GRACE);
        assert_only_orphans_have_ended(&server, &open);
        assert_label_is_kept(&mut server, client, open.labelled, open.other);
    }
}

/// The Go, Java and Node clients of release d8ee047b notice a failed machine only with their next request.
#[test]
fn client_that_asks_for_no_lasting_session_may_return_late() {
    let machine = Machine::new();
    let mut server = machine.start();
    let client = server.open();
    server.query(client, |out, id| Hello::new(1).encode(out, id), |_| ());
    let labelled = BeginRequest { label: Some(LABEL), ..BEGIN };
    let labelled = server.query(client, |out, id| request::begin(out, id, &labelled), read_begun).unwrap().0;
    let other = server.begin(client).0;
    server.settle_down();
    drop(server);

    let mut server = machine.start();
    server.pass(2 * AFTER_GRACE);
    let client = server.connect(1);
    assert_label_is_kept(&mut server, client, labelled, other);
}

/// The owners of a group are encoded when it is written, which may be after the connection has ended.
#[test]
fn lost_connection_does_not_make_its_session_last() {
    let machine = Machine::new();
    let mut server = machine.start();
    let client = server.open();
    server.query(client, |out, id| Hello::new(1).encode(out, id), |_| ());
    server.settle_down();
    let tx = server.begin(client).0;
    server.disconnect(client);
    server.turn();
    server.settle_down();
    drop(server);

    let mut server = machine.start();
    server.pass(2 * AFTER_GRACE);
    assert_eq!(server.pipeline.inspect_status(tx).1, Status::Open);
}

#[test]
fn lone_caller_logs_no_owner() {
    let (mut server, client) = Machine::new().start_connected();
    server.finish(client, &[]);
    let before = server.lsn(client);
    let (tx, _) = server.begin(client);
    server.commit(client, tx, &[]).unwrap();
    assert_eq!(server.lsn(client) - before, 3, "a tick, the begin and the commit");
}

#[cfg(feature = "cluster")]
#[test]
fn new_leader_ends_the_orphans_of_the_old_one() {
    let mut cluster = crate::common::cluster::Cluster::with_leader_lease();
    let open = begin_all(cluster.leader());
    cluster.pass_ms(30);
    cluster.transfer_to(1);
    cluster.leader().connect(1);
    cluster.pass_ms(AFTER_GRACE.as_millis() as u64);
    assert_only_orphans_have_ended(cluster.leader(), &open);
}
