//! Queued begins: a transaction on a hot key begins once the one before it has ended.

use std::sync::Arc;
use std::time::Duration;

use seriatim_core::{BeginOptions, ChangeId, CommitError, Snapshot, WritePointer};
use seriatim_net::ConnectionId;
use seriatim_wire::{BeginRequest, ErrorCode, FLAG_CHAINED, Op, Queue, Reply, request};

use crate::common::harness::{Harness, Machine};

const MS: fn(u64) -> Duration = Duration::from_millis;
const BEGIN: BeginRequest<'_> = BeginRequest {
    options: BeginOptions { kind: seriatim_core::Kind::Short, timeout_ms: None, deferred: false, detached: false },
    count: 1,
    base: None,
    label: None,
};

impl Harness {
    fn join(&mut self, client: ConnectionId, key: &str, wait_ms: u32) -> u64 {
        let queue = Queue { id: ChangeId::of(key.as_bytes()), wait_ms };
        self.send(client, |out, id| request::queued_begin(out, id, queue, &BEGIN))
    }

    fn turn_of(&mut self, client: ConnectionId, id: u64) -> Option<(WritePointer, Arc<Snapshot>)> {
        self.turn();
        self.reply(client, id, |reply| match reply {
            Reply::Begin(Ok((block, snapshot))) => (block.first, snapshot.decode(None).unwrap()),
            other => panic!("{other:?}"),
        })
    }

    /// A connection whose transaction is first in the queue of `k`.
    fn holder(&mut self) -> (ConnectionId, WritePointer) {
        let client = self.connect(1);
        let id = self.join(client, "k", 5_000);
        (client, self.turn_of(client, id).expect("an empty queue does not wait").0)
    }
}

#[test]
fn waiters_begin_in_order_and_see_their_predecessor() {
    let mut server = Machine::new().start();
    let ((client, mut tx), other) = (server.holder(), server.connect(2));
    let waiters = [other, client, other].map(|client| {
        let id = server.join(client, "k", 5_000);
        assert!(server.turn_of(client, id).is_none());
        (client, id)
    });
    assert_eq!(server.state(client).open, 1, "a waiter is no transaction");
    let elsewhere = server.join(other, "other key", 5_000);
    assert!(server.turn_of(other, elsewhere).is_some());
    for (waiter, id) in waiters {
        assert!(!server.has_reply(waiter, id));
        server.commit(client, tx, &["k"]).unwrap();
        let (next, snapshot) = server.turn_of(waiter, id).unwrap();
        assert!(snapshot.is_visible(tx));
        tx = next;
    }
}

#[test]
fn any_end_or_refusal_passes_the_lease_on() {
    for op in [Op::Abort, Op::Invalidate, Op::Commit] {
        let mut server = Machine::new().start();
        let (client, tx) = server.holder();
        let id = server.join(client, "k", 5_000);
        if op == Op::Commit {
            let (outsider, _) = server.begin(client);
            server.commit(client, outsider, &["k"]).unwrap();
            assert!(!server.has_reply(client, id));
            assert!(matches!(server.commit(client, tx, &["k"]), Err(CommitError::Conflict { .. })));
        } else {
            server.send_pointers(client, op, tx);
        }
        assert!(server.turn_of(client, id).is_some(), "{op:?}");
    }
}

#[test]
fn lease_ends_for_an_open_holder_but_not_during_its_sync() {
    let mut server = Machine::new().start();
    let (client, _) = server.holder();
    let [second, third] = [(); 2].map(|()| server.join(client, "k", 5_000));
    server.pass(MS(249));
    assert!(server.turn_of(client, second).is_none());
    server.pass(MS(1));
    let (tx, _) = server.turn_of(client, second).unwrap();
    server.stall_disk(true);
    server.send_commit(client, tx, &["k"]);
    server.pass(MS(600));
    assert!(server.turn_of(client, third).is_none());
    server.stall_disk(false);
    server.settle_down();
    assert!(server.turn_of(client, third).unwrap().1.is_visible(tx));
}

#[test]
fn overdue_waiter_begins_out_of_turn() {
    let mut server = Machine::new().start();
    let (client, _) = server.holder();
    let [patient, hurried] = [5_000, 100].map(|wait_ms| server.join(client, "k", wait_ms));
    server.turn();
    server.pass(MS(100));
    assert!(server.turn_of(client, hurried).is_some() && server.turn_of(client, patient).is_none());
}

#[test]
fn waiter_that_left_gets_no_transaction() {
    let mut server = Machine::new().start();
    let ((client, tx), gone) = (server.holder(), server.connect(2));
    server.join(gone, "k", 5_000);
    server.turn();
    let id = server.join(client, "k", 5_000);
    server.disconnect(gone);
    server.commit(client, tx, &["k"]).unwrap();
    assert!(server.turn_of(client, id).is_some() && server.is_closed(gone));
    assert_eq!(server.state(client).open, 1);
}

#[test]
fn begins_beyond_the_limits_do_not_wait() {
    let mut server = Machine::new().start();
    let (client, _) = server.holder();
    let mut answered = |key: &dyn Fn(usize) -> String, count: usize| {
        let all: Vec<u64> = (0..count).map(|number| server.join(client, &key(number), 5_000)).collect();
        (0..20).for_each(|_| server.turn());
        all.into_iter().filter(|id| server.has_reply(client, *id)).count()
    };
    // Two begins for each of 1025 keys, of which 1023 get a queue beside that of `k`.
    assert_eq!(answered(&|number| (number / 2).to_string(), 2_050), 1_023 + 4);
    assert_eq!(answered(&|_| "k".to_owned(), 16_384), 1_023);
}

#[test]
fn queued_begin_cannot_be_chained() {
    let mut server = Machine::new().start();
    let client = server.connect(1);
    let id = server.send(client, |out, id| {
        request::queued_begin(out, id, Queue { id: ChangeId(1), wait_ms: 1 }, &BEGIN);
        out[5] |= FLAG_CHAINED;
    });
    server.turn();
    let is_malformed = |reply: Reply<'_>| matches!(reply, Reply::Error(error) if error.code == ErrorCode::Malformed);
    assert_eq!(server.reply(client, id, is_malformed), Some(true));
}
