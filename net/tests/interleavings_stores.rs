//! Event orders that would break a naive implementation of garbage-collection bounds, pruning and their recovery.

use std::time::Duration;

use crate::common::harness::{Harness, Machine};
use crate::common::{LONG, expecting, timeout};
use seriatim_core::{InvalidCause, POINTERS_PER_MS, Status, WritePointer};
use seriatim_net::ConnectionId;
use seriatim_wire::ListKind::Invalid;
use seriatim_wire::{CleanHolder, Op, Reply, StoreRefusal, StoreReply, StoreRequest, Truncated, request};

const SECOND: Duration = Duration::from_secs(1);

fn register(harness: &mut Harness, client: ConnectionId, name: &str) {
    assert_eq!(harness.ask_store(client, StoreRequest::Register { name }), StoreReply::Registered(Ok(true)));
}

fn cleaned(harness: &mut Harness, client: ConnectionId, name: &str, bound: WritePointer) -> Result<(), StoreRefusal> {
    let StoreReply::Cleaned(said) = harness.ask_store(client, StoreRequest::Cleaned { name, bound }) else { panic!() };
    said
}

fn truncate(harness: &mut Harness, client: ConnectionId, transactions: &[WritePointer]) -> Vec<bool> {
    harness.ask(
        client,
        |out, id| request::pointers(out, Op::Truncate, id, transactions.to_vec()),
        expecting!(Reply::Truncate(forgotten) => forgotten.iter().collect()),
    )
}

fn truncate_before(harness: &mut Harness, client: ConnectionId, bound: WritePointer) -> Truncated {
    harness.ask(
        client,
        |out, id| request::truncate_before(out, id, bound),
        expecting!(Reply::TruncateBefore(truncated) => truncated),
    )
}

/// The invalid transactions, without the intervals that crashes have left.
fn single_invalid(harness: &mut Harness, client: ConnectionId) -> Vec<WritePointer> {
    harness.list(client, Invalid).into_iter().filter(|(_, count)| *count == 1).map(|(tx, _)| tx).collect()
}

/// Each of a program's first transactions registers its store, before any registration is durable.
#[test]
fn repeated_registrations_count_once_towards_the_limit() {
    let machine = Machine::new();
    let mut harness = machine.start();
    let client = harness.connect(7);
    harness.stall_disk(true);
    let ask = |_| harness.send(client, |out, id| request::store(out, id, StoreRequest::Register { name: "a" }));
    let ids: Vec<u64> = (0..=seriatim_core::STORES_MAX).map(ask).collect();
    harness.turn();
    harness.stall_disk(false);
    harness.settle_down();
    for id in ids {
        let accepted = harness.reply(client, id, |reply| matches!(reply, Reply::Store(StoreReply::Registered(Ok(_)))));
        assert_eq!(accepted, Some(true), "request {id}");
    }
}

/// A client learns late that its transaction is invalid, and its last write arrives later still. If the transaction
/// were pruned by then, that write would become visible.
#[test]
fn pruning_waits_for_possible_late_writes() {
    let (mut harness, client) = Machine::new().start_connected();
    register(&mut harness, client, "a");
    let zombie = harness.begin_registered(client, timeout(20_000));
    harness.invalidate(client, zombie);
    harness.finish(client, &[]);
    let before = WritePointer(zombie.0 - 1);
    // 20 s to its deadline, and 300 s for a write that was on its way.
    for passed in [0, 19, 280, 20] {
        harness.pass(passed * SECOND);
        assert_eq!(harness.clean_bound(client).clean, before, "after {passed} s more");
        let refused = StoreRefusal::NotHandedOut { bound: zombie, greatest: before };
        assert_eq!(cleaned(&mut harness, client, "a", zombie), Err(refused));
    }
    let CleanHolder::Writing { tx, remaining_ms, .. } = harness.pruning(client).holder else { panic!() };
    assert!(tx == zombie && remaining_ms <= 1_000, "{tx}: {remaining_ms} ms");
    harness.pass(2 * SECOND);
    let bounds = harness.clean_bound(client);
    assert!(bounds.clean > zombie);
    assert_eq!(cleaned(&mut harness, client, "a", bounds.clean), Ok(()));
    assert_eq!(harness.list(client, Invalid), []);
}

/// The clean bound is limited by the newest finished transaction, the oldest open one, and the oldest that may still
/// write. Tephra's compaction bound is one lower when none is in progress, and ignores deadlines, so a late client can
/// write below it.
#[test]
fn clean_bound_stays_below_every_possible_writer() {
    let (mut harness, client) = Machine::new().start_connected();
    let below = |tx: WritePointer| WritePointer(tx.0 - 1);
    let first = harness.finish(client, &[]);
    assert_eq!(harness.clean_bound(client).clean, first, "no transaction holds the bound");
    let past = harness.begin_as(client, timeout(1)).0;
    harness.pass(302 * SECOND);
    let newest = harness.finish(client, &[]);
    assert_eq!(harness.status_by(client, Op::Status, past), Status::Invalid(InvalidCause::Expired));
    assert_eq!(harness.clean_bound(client).clean, newest, "invalid, and it no longer writes");
    let open = harness.begin_as(client, timeout(3_600_000)).0;
    assert_eq!(harness.clean_bound(client).clean, newest, "open above what is finished");
    let writing = harness.begin_as(client, timeout(3_600_000)).0;
    harness.invalidate(client, writing);
    assert_eq!(harness.clean_bound(client).clean, newest);
    let newest = harness.finish(client, &[]);
    assert_eq!(harness.clean_bound(client).clean, below(open), "in progress, and below the invalid one");
    harness.commit(client, open, &[]).unwrap();
    assert_eq!(harness.clean_bound(client).clean, below(writing));
    assert_eq!(harness.status_by(client, Op::Abort, writing), Status::Aborted);
    assert_eq!(harness.clean_bound(client).clean, newest);
}

/// The pointers that a crash left unaccounted for belong to no known transaction. Their holders may write for the
/// default timeout, and no client's abort can clear them.
#[test]
fn crash_interval_is_pruned_by_bounds_but_not_by_id() {
    let mut machine = Machine::new();
    // `holds.rs` has the crashes that may have lost a begin of an unregistered writer.
    machine.options.trusts_all_writers = true;
    let (mut harness, client) = machine.start_connected();
    harness.finish(client, &[]);
    let (lost, _) = harness.begin(client);
    // Its begin was answered, and the machine dies before it is on disk.
    harness.stall_disk(true);
    let (unheard, _) = harness.begin(client);
    let (mut harness, client) = harness.restart();
    let left = harness.list(client, Invalid);
    let [(first, length)] = left[..] else { panic!("{left:?}") };
    assert!((first.0..first.0 + length).contains(&unheard.0));
    let is_lost = harness.status_by(client, Op::Status, lost) == Status::Invalid(InvalidCause::Unaccounted);
    assert!(is_lost || harness.status_by(client, Op::Status, lost) == Status::Open);
    for tx in [first, unheard] {
        assert_eq!(truncate(&mut harness, client, &[tx]), [false]);
        assert_eq!(harness.status_by(client, Op::Abort, tx), Status::Invalid(InvalidCause::Unaccounted));
    }
    assert_eq!(harness.list(client, Invalid), left);
    if !is_lost {
        harness.status_by(client, Op::Abort, lost);
    }
    register(&mut harness, client, "a");
    harness.clock_only(30 * SECOND);
    harness.finish(client, &[]);
    assert_eq!(harness.clean_bound(client).clean, WritePointer(first.0 - 1), "and five minutes for late writes");
    harness.pass(302 * SECOND);
    let finished = harness.finish(client, &[]);
    assert_eq!(harness.clean_bound(client).clean, finished);
    let middle = WritePointer(first.0 + length / 2);
    assert_eq!(cleaned(&mut harness, client, "a", middle), Ok(()));
    assert_eq!(harness.list(client, Invalid), [(WritePointer(middle.0 + 1), length - length / 2 - 1)], "cut");
    let mid_ms = WritePointer(middle.0 + POINTERS_PER_MS);
    assert_eq!(truncate_before(&mut harness, client, mid_ms), Truncated::Done(1), "manual truncation");
    assert_eq!(harness.list(client, Invalid)[0].0, mid_ms);
    assert_eq!(cleaned(&mut harness, client, "a", finished), Ok(()));
    assert_eq!(harness.list(client, Invalid), []);
}

/// T1 loads its snapshot, U commits over what T1 reads, T2 begins, and only then T1 takes its pointer: pointers are in
/// another order than snapshots. A bound made of open pointers lets U's predecessor be collected under T1.
#[test]
fn visibility_bound_respects_every_open_snapshot() {
    let (mut harness, client) = Machine::new().start_connected();
    let visible = |harness: &mut Harness| {
        // The bound is computed once per clock reading.
        harness.pass(Duration::from_millis(1));
        harness.clean_bound(client).visible
    };
    let k40 = harness.finish(client, &[]);
    assert_eq!(visible(&mut harness), WritePointer(0), "what the run before had shown may be read for a minute");
    harness.pass(62 * SECOND);
    assert_eq!(visible(&mut harness), k40);
    let (reader, snapshot) = harness.begin_as(client, LONG);
    let k50 = harness.finish(client, &[]);
    let later = harness.begin_as(client, timeout(3_600_000)).0;
    harness.pass(62 * SECOND);
    assert!(k50 > reader && !snapshot.is_visible(k50));
    assert_eq!(visible(&mut harness), k40, "the reader needs what k50 replaced");
    assert_eq!(harness.state(client).visibility_bound, k40, "the state reports the same bound");
    harness.commit(client, reader, &[]).unwrap();
    assert_eq!(visible(&mut harness), WritePointer(reader.0 - 1), "the second reader began while the first was open");
    harness.commit(client, later, &[]).unwrap();
    let settled = WritePointer(reader.0 - 1);
    assert_eq!(visible(&mut harness), settled, "a reader without a transaction may hold an older snapshot");
    harness.pass(62 * SECOND);
    assert_eq!(visible(&mut harness), later);
}

/// The server does not track readers without a transaction, so the bound lags by the time they are allowed to read.
#[test]
fn visibility_bound_protects_snapshot_only_readers() {
    let (mut harness, client) = Machine::new().start_connected();
    harness.pass(62 * SECOND);
    let mut taken = Vec::new();
    let started = harness.now();
    for _ in 0..400 {
        harness.finish(client, &[]);
        let snapshot = harness.snapshot(client);
        taken.push((harness.now() - started, snapshot.settled()));
        harness.pass(Duration::from_millis(437));
        let visible = harness.clean_bound(client).visible;
        let now = harness.now() - started;
        for (at, settled) in &taken {
            let (age, needs) = (now - *at, *settled);
            assert!(age > 60 * SECOND || visible <= needs, "the bound is {visible}, a reader of {age:?} needs {needs}");
        }
    }
    let (_, long_ago) = taken[taken.len() - 400 + 240];
    assert!(harness.clean_bound(client).visible >= long_ago, "it follows");
}

/// Pruning is part of the event that permits it, so recovery from the log, an image or both gives the same state.
#[test]
fn pruning_and_stores_recover_from_log_or_image() {
    for image_after in [None, Some(0), Some(1), Some(2)] {
        let (mut harness, client) = Machine::new().start_connected();
        let mut step = 0;
        let mut may_save = |harness: &mut Harness| {
            if image_after == Some(step) {
                harness.pipeline.save_image_now();
                harness.settle_down();
            }
            step += 1;
        };
        register(&mut harness, client, "a");
        register(&mut harness, client, "b");
        let gone = harness.begin_registered(client, timeout(1));
        let kept = harness.begin_registered(client, timeout(1_000));
        harness.pass(302 * SECOND);
        let finished = harness.finish(client, &[]);
        may_save(&mut harness);
        let bounds = harness.clean_bound(client);
        assert_eq!(bounds.clean, finished);
        cleaned(&mut harness, client, "a", finished).unwrap();
        may_save(&mut harness);
        cleaned(&mut harness, client, "b", gone).unwrap();
        assert_eq!(harness.list(client, Invalid), [(kept, 1)]);
        may_save(&mut harness);
        let before = harness.pruning(client);
        let (mut harness, client) = harness.restart();
        assert_eq!(harness.report.image.is_some(), image_after.is_some());
        assert_eq!(single_invalid(&mut harness, client), [kept], "image {image_after:?}");
        assert_eq!(harness.status_by(client, Op::Status, kept), Status::Invalid(InvalidCause::Expired));
        assert_eq!(harness.status_by(client, Op::Status, gone), Status::Aborted);
        let after = harness.pruning(client);
        assert_eq!(after.stores, before.stores);
        // After a restart, any store may acknowledge a bound that one store has acknowledged, but not one that was only
        // issued.
        let bound = WritePointer(finished.0 + 1);
        let refused = Err(StoreRefusal::NotHandedOut { bound, greatest: finished });
        assert_eq!(cleaned(&mut harness, client, "b", bound), refused);
        assert_eq!(cleaned(&mut harness, client, "b", finished), Ok(()));
        assert_eq!(single_invalid(&mut harness, client), []);
    }
}

/// Pruning must not rely on a store's acknowledgement that a crash could undo.
#[test]
fn pruning_waits_for_a_durable_acknowledgement() {
    let (mut harness, client) = Machine::new().start_connected();
    register(&mut harness, client, "a");
    let gone = harness.begin_registered(client, timeout(1));
    harness.pass(302 * SECOND);
    let finished = harness.finish(client, &[]);
    assert_eq!(harness.clean_bound(client).clean, finished);
    harness.stall_disk(true);
    let id = harness.send(client, |out, id| {
        request::store(out, id, StoreRequest::Cleaned { name: "a", bound: finished });
    });
    harness.settle_down();
    assert!(!harness.has_reply(client, id));
    assert_eq!(harness.list(client, Invalid), [(gone, 1)]);
    harness.stall_disk(false);
    harness.settle_down();
    assert!(harness.has_reply(client, id));
    assert_eq!(harness.list(client, Invalid), []);
}

/// A LONG that was aborted, one that was invalidated, one that was both: all invalid, over a restart too.
#[test]
fn uncommitted_long_stays_invalid_after_restart() {
    let (mut harness, client) = Machine::new().start_connected();
    let all = [(); 3].map(|()| harness.begin_as(client, LONG).0);
    let [aborted, invalidated, both] = all;
    let is = Status::Invalid;
    assert_eq!(harness.status_by(client, Op::Abort, aborted), is(InvalidCause::LongAborted));
    harness.invalidate(client, invalidated);
    harness.invalidate(client, both);
    assert_eq!(harness.status_by(client, Op::Abort, both), is(InvalidCause::Asked));
    let (mut harness, client) = harness.restart();
    let causes = [InvalidCause::LongAborted, InvalidCause::Asked, InvalidCause::Asked];
    for (tx, cause) in all.into_iter().zip(causes) {
        assert_eq!(harness.status_by(client, Op::Status, tx), is(cause));
    }
    let snapshot = harness.snapshot(client);
    assert!(all.iter().all(|tx| snapshot.invalid.pointers.contains(*tx) && !snapshot.in_progress.contains(*tx)));
    assert_eq!(harness.state(client).open, 0);
}

/// Truncations by ID and by time are both replayed.
#[test]
fn truncation_survives_a_restart() {
    let (mut harness, client) = Machine::new().start_connected();
    let mut all = Vec::new();
    for pause_ms in [0, 100, 1_900, 100] {
        harness.pass(Duration::from_millis(pause_ms));
        let tx = harness.begin_as(client, LONG).0;
        harness.invalidate(client, tx);
        all.push(tx);
    }
    assert_eq!(truncate(&mut harness, client, &[all[0], all[2]]), [true, true]);
    let bound = WritePointer::at_ms(all[0].ms_since_epoch() + 2_000);
    assert_eq!(truncate_before(&mut harness, client, bound), Truncated::Done(1));
    assert_eq!(single_invalid(&mut harness, client), all[3..]);
    let (mut harness, client) = harness.restart();
    assert_eq!(single_invalid(&mut harness, client), all[3..]);
    assert_eq!(harness.state(client).open, 0);
}
