//! Queued begins: a transaction on a hot key begins once the one before it has ended.

use std::sync::Arc;
use std::time::{Duration, Instant};

use seriatim_core::{ChangeId, CommitError, Contender, Priority, Snapshot, WritePointer};
use seriatim_net::ConnectionId;
use seriatim_wire::{ErrorCode, FLAG_CHAINED, Op, Queue, Reply, request};

use crate::common::harness::{Harness, Machine};
use crate::common::{BEGIN, change_set, read_begun};

const MS: fn(u64) -> Duration = Duration::from_millis;

impl Harness {
    fn join(&mut self, client: ConnectionId, key: &str, wait_ms: u32) -> u64 {
        let queue = Queue { id: ChangeId::of(key.as_bytes()), wait_ms };
        self.send(client, |out, id| request::queued_begin(out, id, queue, &BEGIN))
    }

    /// Joins the queue of the first key, for at most a second. With a lease, it reserves all the keys.
    fn join_with(&mut self, client: ConnectionId, keys: &[&str], age_ms: u32, lease_ms: u32) -> u64 {
        let ids: Vec<_> = keys.iter().map(|key| ChangeId::of(key.as_bytes())).collect();
        let mut priority = Priority::new(ids[0]);
        (priority.age_ms, priority.lease_ms) = (age_ms, lease_ms);
        priority.reserved = if lease_ms > 0 { ids } else { Vec::new() };
        self.send(client, |out, id| request::priority_begin(out, id, 1_000, &priority, &BEGIN))
    }

    /// Joins the queue of `k` as a reader. With a lease, it reserves that key.
    fn join_to_read(&mut self, client: ConnectionId, lease_ms: u32) -> u64 {
        let mut priority = Priority::new(ChangeId::of(b"k"));
        (priority.is_reader, priority.lease_ms) = (true, lease_ms);
        if lease_ms > 0 {
            (priority.reserved, priority.reserved_reads) = (vec![priority.queue], 1);
        }
        self.send(client, |out, id| request::priority_begin(out, id, 1_000, &priority, &BEGIN))
    }

    fn is_still_queued(&mut self, client: ConnectionId, id: u64) -> bool {
        self.turn();
        self.error(client, id) == Some(ErrorCode::StillQueued)
    }

    /// Commits a new transaction outside the queue, and returns the reservation's holder if that refuses it.
    fn refused_for(&mut self, client: ConnectionId, key: &str) -> Option<WritePointer> {
        let (tx, _) = self.begin(client);
        match self.commit(client, tx, &[key]) {
            Ok(_) => None,
            Err(CommitError::Conflict { csn, winner: Some(holder), .. }) if csn.0 == 0 => Some(holder),
            Err(other) => panic!("{other:?}"),
        }
    }

    fn turn_of(&mut self, client: ConnectionId, id: u64) -> Option<(WritePointer, Arc<Snapshot>)> {
        self.turn();
        self.reply(client, id, read_begun).map(Result::unwrap)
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
fn readers_take_one_turn_together_between_the_writers() {
    for lease_ms in [0, 500] {
        let mut server = Machine::new().start();
        let (client, first_writer) = server.holder();
        let early = server.join_to_read(client, lease_ms);
        let writer = server.join(client, "k", 5_000);
        let behind_the_writer = server.join_to_read(client, lease_ms);
        assert!(server.turn_of(client, early).is_none());
        server.commit(client, first_writer, &["k"]).unwrap();
        let readers = [early, behind_the_writer].map(|id| server.turn_of(client, id).unwrap());
        assert!(readers.iter().all(|(_, snapshot)| snapshot.is_visible(first_writer)));
        assert_eq!(server.refused_for(client, "k").is_some(), lease_ms > 0);

        let late = server.join_to_read(client, lease_ms);
        for (reader, _) in readers {
            assert!(server.turn_of(client, writer).is_none() && server.turn_of(client, late).is_none());
            server.commit(client, reader, &[]).unwrap();
        }
        let (second_writer, _) = server.turn_of(client, writer).unwrap();
        assert!(server.turn_of(client, late).is_none());
        server.commit(client, second_writer, &["k"]).unwrap();
        let further = server.join_to_read(client, lease_ms);
        assert!([late, further].into_iter().all(|id| server.turn_of(client, id).is_some()), "no writer is waiting");
    }
}

#[test]
fn dead_reader_holds_up_a_writer_only_for_its_lease() {
    let mut server = Machine::new().start();
    let client = server.connect(1);
    let reader = server.join_to_read(client, 0);
    server.turn_of(client, reader).unwrap();
    let writer = server.join(client, "k", 5_000);
    server.pass(MS(249));
    assert!(server.turn_of(client, writer).is_none());
    server.pass(MS(1));
    assert!(server.turn_of(client, writer).is_some());
}

#[test]
fn any_end_or_refusal_passes_the_lease_on() {
    for op in [Op::Abort, Op::Invalidate, Op::Commit] {
        let mut server = Machine::new().start();
        let (client, tx) = server.holder();
        let id = server.join(client, "k", 5_000);
        if op == Op::Commit {
            server.finish(client, &["k"]);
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
        server.turns(20);
        all.into_iter().filter(|id| server.has_reply(client, *id)).count()
    };
    // Two begins for each of 1025 keys, of which 1023 get a queue beside that of `k`.
    assert_eq!(answered(&|number| (number / 2).to_string(), 2_050), 1_023 + 4);
    assert_eq!(answered(&|_| "k".to_owned(), 16_384), 1_023);
}

#[test]
fn queued_begin_cannot_be_chained() {
    let (mut server, client) = Machine::new().start_connected();
    let id = server.send(client, |out, id| {
        request::queued_begin(out, id, Queue { id: ChangeId(1), wait_ms: 1 }, &BEGIN);
        out[5] |= FLAG_CHAINED;
    });
    server.turn();
    assert_eq!(server.error(client, id), Some(ErrorCode::Malformed));
}

#[test]
fn reserved_keys_refuse_other_writers_for_the_lease() {
    for commits in [true, false] {
        let mut server = Machine::new().start();
        let (client, other) = (server.connect(1), server.connect(2));
        let id = server.join_with(client, &["k", "second"], 0, 800);
        let (holder, _) = server.turn_of(client, id).unwrap();
        let waiter = server.join(other, "second", 5_000);
        server.pass(MS(600));
        assert_eq!(
            ["k", "second", "third"].map(|key| server.refused_for(other, key)),
            [Some(holder), Some(holder), None]
        );
        assert!(server.turn_of(other, waiter).is_none(), "it would only lose");
        if commits {
            server.commit(client, holder, &["k", "second"]).unwrap();
        } else {
            server.pass(MS(200));
        }
        assert_eq!(server.turn_of(other, waiter).unwrap().1.is_visible(holder), commits);
        assert_eq!(server.refused_for(other, "k"), None);
    }
}

#[test]
fn reservation_waits_for_the_commits_that_came_before_it() {
    let mut server = Machine::new().start();
    let (client, other) = (server.connect(1), server.connect(2));
    let (writer, _) = server.begin(other);
    server.stall_disk(true);
    server.send_commit(other, writer, &["k"]);
    server.turn();
    let id = server.join_with(client, &["k"], 0, 250);
    assert!(server.turn_of(client, id).is_none());
    server.stall_disk(false);
    server.settle_down();
    let (holder, snapshot) = server.turn_of(client, id).unwrap();
    assert!(snapshot.is_visible(writer));
    server.commit(client, holder, &["k"]).unwrap();
}

#[test]
fn reservation_waits_for_earlier_batches_but_only_for_a_lease() {
    for is_applied in [true, false] {
        let mut server = Machine::new().start();
        let (client, other) = (server.connect(1), server.connect(2));
        let batch = crate::batches::record(&mut server, other, &["k"]);
        let id = server.join_with(client, &["k", "more"], 0, 300);
        assert!(server.turn_of(client, id).is_none());
        server.pass(MS(200));
        assert!(server.turn_of(client, id).is_none());
        if is_applied {
            crate::batches::applied(&mut server, other, batch, 0b11);
        } else {
            server.pass(MS(100));
        }
        let (tx, snapshot) = server.turn_of(client, id).unwrap();
        assert_eq!(snapshot.is_visible(batch), is_applied);
        assert_eq!(server.refused_for(other, "more"), is_applied.then_some(tx));
        server.pass(MS(100));
        assert_eq!(server.refused_for(other, "more"), None, "the wait was part of the lease");
        assert_eq!(server.commit(client, tx, &["k"]).is_ok(), is_applied);
    }
}

#[test]
fn waiter_that_meets_a_batch_late_asks_again() {
    let (mut server, client) = Machine::new().start_connected();
    let other = server.connect(2);
    crate::batches::record(&mut server, other, &["more"]);
    let first = server.join_with(other, &["k"], 0, 990);
    server.turn_of(other, first).unwrap();
    let id = server.join_with(client, &["k", "more"], 0, 20_000);
    server.turn();
    server.pass(MS(990));
    server.pass(MS(10));
    assert!(server.is_still_queued(client, id));
    let id = server.join_with(client, &["k", "more"], 1_000, 20_000);
    server.turn();
    server.pass(MS(1_000));
    assert!(server.turn_of(client, id).is_some(), "the batch is stuck");
}

#[test]
fn reservations_of_two_queues_take_turns() {
    let (mut server, client) = Machine::new().start_connected();
    let [first, second] = [["a", "b"], ["b", "a"]].map(|keys| server.join_with(client, &keys, 0, 250));
    for id in [first, second] {
        let (tx, _) = server.turn_of(client, id).unwrap();
        assert!(!server.has_reply(client, second));
        server.commit(client, tx, &["a", "b"]).unwrap();
    }
}

#[test]
fn overdue_waiter_with_priority_keeps_its_place() {
    let (mut server, client) = Machine::new().start_connected();
    let id = server.join_with(client, &["k"], 0, 5_000);
    let (holder, _) = server.turn_of(client, id).unwrap();
    let old = server.join_with(client, &["k"], 0, 0);
    server.turn();
    server.pass(MS(900));
    let young = server.join_with(client, &["k"], 0, 0);
    server.turn();
    server.pass(MS(100));
    assert!(server.is_still_queued(client, old));
    assert_eq!(server.state(client).open, 1);
    let again = server.join_with(client, &["k"], 1_000, 0);
    server.commit(client, holder, &["k"]).unwrap();
    assert!(server.turn_of(client, again).is_some() && server.turn_of(client, young).is_none());
}

#[test]
fn oldest_waiter_passes_the_reservations_of_other_queues() {
    // It asks for no reservation, or has asked again; whatever the order of the queues' IDs.
    for (lease_ms, others) in [(0, ["a", "b"]), (0, ["c", "d"]), (250, ["a", "b"])] {
        let (mut server, client) = Machine::new().start_connected();
        let [first, second] = others.map(|own| server.join_with(client, &[own, "k"], 0, 250));
        let (holder, _) = server.turn_of(client, first).unwrap();
        let oldest = server.join_with(client, &["k"], 1_000, lease_ms);
        server.turn();
        server.commit(client, holder, &["k"]).unwrap();
        assert!(server.turn_of(client, oldest).is_some() && server.turn_of(client, second).is_none());
    }
}

#[test]
fn priority_without_a_wait_does_not_spin() {
    let mut server = Machine::new().start();
    let ((client, _), priority) = (server.holder(), Priority::new(ChangeId::of(b"k")));
    let id = server.send(client, |out, id| request::priority_begin(out, id, 0, &priority, &BEGIN));
    assert!(!server.is_still_queued(client, id));
    server.pass(MS(10));
    assert!(server.is_still_queued(client, id));
}

#[test]
fn too_many_reserved_ids_are_an_error() {
    let (mut server, client) = Machine::new().start_connected();
    let id = server.send(client, |out, id| {
        let mut priority = Priority::new(ChangeId(1));
        priority.reserved = (0..4096).map(ChangeId).collect();
        request::priority_begin(out, id, 1, &priority, &BEGIN);
        // The low bits of the count, after the header, the ID and three varints.
        out[16 + 8 + 3] += 1;
        // One more ID, so that nothing but the count is wrong.
        out.splice(16 + 8 + 5..16 + 8 + 5, [0; 8]);
        let len = out.len() as u32 - 16;
        out[..4].copy_from_slice(&len.to_le_bytes());
    });
    server.turn();
    assert_eq!(server.error(client, id), Some(ErrorCode::Malformed));
}

#[test]
fn operator_limits_reservations() {
    for max_ms in [0, 400] {
        let mut server = Machine::new().start();
        server.pipeline.set_reservation_max(MS(max_ms));
        let client = server.connect(1);
        let id = server.join_with(client, &["k"], 0, 5_000);
        let (holder, _) = server.turn_of(client, id).unwrap();
        assert_eq!(server.refused_for(client, "k"), (max_ms > 0).then_some(holder));
        server.pass(MS(400));
        assert_eq!(server.refused_for(client, "k"), None);
    }
}

#[test]
fn nobody_asks_again_for_ever_behind_a_stalled_disk() {
    for lease_ms in [0, 250] {
        let mut server = Machine::new().start();
        let (client, tx) = server.holder();
        server.stall_disk(true);
        server.send_commit(client, tx, &["k"]);
        server.turn();
        server.pass(MS(250));
        // The first waits for the holder, the second for its reservation.
        let id = server.join_with(client, if lease_ms == 0 { &["k"] } else { &["other", "k"] }, 0, lease_ms);
        server.turn();
        server.pass(MS(1_000));
        assert!(server.turn_of(client, id).is_some());
    }
}

/// A caller of `run`, whose attempts change the same keys and take the same number of steps.
struct Run {
    keys: Vec<&'static str>,
    steps: u32,
    contender: Contender,
    attempts: u32,
    stage: Stage,
}

enum Stage {
    Idle,
    Asked(u64),
    /// With the steps that are left.
    Working(WritePointer, u32),
}

impl Run {
    /// Returns false once it has committed.
    fn step(&mut self, server: &mut Harness, client: ConnectionId, now: Instant) -> bool {
        match self.stage {
            Stage::Idle => {
                self.stage = Stage::Asked(match self.contender.priority(|| now) {
                    Some(priority) => {
                        server.send(client, |out, id| request::priority_begin(out, id, 700, priority, &BEGIN))
                    }
                    None => server.send(client, |out, id| request::begin(out, id, &BEGIN)),
                })
            }
            Stage::Asked(id) => {
                let stage = server.reply(client, id, |reply| match reply {
                    Reply::Begin(Ok((block, _))) => Stage::Working(block.first, self.steps),
                    Reply::Error(error) if error.code == ErrorCode::StillQueued => Stage::Idle,
                    other => panic!("{other:?}"),
                });
                self.contender.begun(|| now);
                self.stage = stage.unwrap_or(Stage::Asked(id));
            }
            Stage::Working(tx, 0) => {
                let Err(error) = server.commit(client, tx, &self.keys) else { return false };
                let CommitError::Conflict { change_id, .. } = error else { panic!("{error}") };
                self.contender.failed(Some(ChangeId(change_id)), &change_set(&self.keys), now);
                (self.attempts, self.stage) = (self.attempts + 1, Stage::Idle);
                assert!(self.attempts < 4, "a reservation has lost: {error}");
            }
            Stage::Working(tx, steps) => self.stage = Stage::Working(tx, steps - 1),
        }
        true
    }
}

#[test]
fn every_run_commits_by_its_fourth_attempt() {
    const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];
    for seed in 0..20 {
        let (mut rng, mut server) = (fastrand::Rng::with_seed(seed), Machine::new().start());
        let (client, start) = (server.connect(1), Instant::now());
        let mut runs = Vec::new();
        for step in 0.. {
            if step < 100 && rng.u8(..5) == 0 {
                let (count, steps) = (rng.usize(1..4), rng.u32(..20));
                let keys = rng.choose_multiple(KEYS, count);
                runs.push(Run { keys, steps, contender: Contender::default(), attempts: 0, stage: Stage::Idle });
            }
            let (outsider, _) = server.begin(client);
            if server.commit(client, outsider, &[KEYS[rng.usize(..KEYS.len())]]).is_err() {
                server.status_by(client, Op::Abort, outsider);
            }
            runs.retain_mut(|run| run.step(&mut server, client, start + MS(50) * step));
            server.pass(MS(50));
            if step >= 100 && runs.is_empty() {
                break;
            }
            assert!(step < 2_000, "seed {seed}: {} runs still wait", runs.len());
        }
        assert_eq!(KEYS.map(|key| server.refused_for(client, key)), [None; 5]);
    }
}
