//! Event orders that would break a guarantee in a naive implementation, each with the rule that prevents it.
//!
//! The test drives a pipeline turn by turn, and controls its network, clock and disk. `core/tests` tests and models
//! orders within the decided state; `wal/tests` covers damaged logs.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::common::harness::{Harness, Machine};
use crate::common::{SHORT, expecting, many_keys, read_begun, read_status, timeout};
use seriatim_core::{BeginError, BeginOptions, CommitError, Full, InvalidCause, POINTERS_PER_MS, Status, WritePointer};
use seriatim_net::{BugHooks, ConnectionId, WINDOW_MS};
use seriatim_wire::{ErrorCode, ListKind, ListRequest, Op, Reply, request};

const MS: Duration = Duration::from_millis(1);
const DETACHED: BeginOptions = BeginOptions { detached: true, ..SHORT };

fn refused_begin(harness: &mut Harness, client: ConnectionId, id: u64) -> BeginError {
    harness.reply(client, id, read_begun).expect("a begin waits for nothing").unwrap_err()
}

/// A client writes to the store and crashes. If its transaction counted as rolled back, the write would become visible.
#[test]
fn disconnect_invalidates_after_grace_and_aborts_deferred() {
    let mut harness = Machine::new().start();
    let (client, other) = (harness.connect(7), harness.connect(8));
    let (dirty, _) = harness.begin(client);
    let deferred = harness.begin_as(client, BeginOptions { deferred: true, ..BeginOptions::default() }).0;
    let detached = harness.begin_as(client, DETACHED).0;
    // Complete requests sent before the disconnect are still executed.
    let (committed, _) = harness.begin(client);
    let late = harness.send_commit(client, committed, &["k"]);
    harness.disconnect(client);
    harness.settle_down();
    assert!(!harness.has_reply(client, late), "the client is gone");
    assert!(matches!(harness.status_by(other, Op::Status, committed), Status::Committed(_)));
    harness.pass(Duration::from_millis(4_800));
    assert_eq!(harness.status_by(other, Op::Status, dirty), Status::Open, "the grace is not over");
    harness.pass(Duration::from_millis(400));
    assert_eq!(harness.status_by(other, Op::Status, dirty), Status::Invalid(InvalidCause::Disconnected));
    assert_eq!(harness.status_by(other, Op::Status, deferred), Status::Aborted);
    assert_eq!(harness.status_by(other, Op::Status, detached), Status::Open);
    assert!(!harness.snapshot(other).is_visible(dirty));
}

#[test]
fn reconnect_within_grace_keeps_transactions() {
    let (mut harness, client) = Machine::new().start_connected();
    let (tx, _) = harness.begin(client);
    harness.disconnect(client);
    harness.pass(Duration::from_secs(3));
    let again = harness.connect(7);
    harness.pass(Duration::from_secs(10));
    harness.commit(again, tx, &["k"]).expect("still open");
}

enum AbortOnDisconnect {}
impl BugHooks for AbortOnDisconnect {
    fn abort_on_disconnect() -> bool {
        true
    }
}

/// The injected bug shows that the disconnect test can fail.
#[test]
fn injected_abort_on_disconnect_exposes_dirty_writes() {
    let mut harness = Machine::new().try_start::<AbortOnDisconnect>().expect("starts");
    let (client, other) = (harness.connect(7), harness.connect(8));
    let (dirty, _) = harness.begin(client);
    harness.disconnect(client);
    harness.pass(100 * MS);
    assert!(harness.snapshot(other).is_visible(dirty));
}

/// Pointers kept for later begins would lie below the read pointer of their snapshots, and a store that orders versions
/// by pointer would lose the update.
#[test]
fn pointers_exceed_the_read_pointer_of_their_snapshot() {
    let (mut harness, client) = Machine::new().start_connected();
    let mut open = Vec::new();
    for round in 0..200u32 {
        let count = 1 + round % 5;
        let id = harness.send_begin(client, SHORT, count);
        let commit = open.pop().map(|tx| harness.send_commit(client, tx, &["k"]));
        harness.turn();
        let (first, snapshot) = harness.reply(client, id, read_begun).unwrap().unwrap();
        assert!(first > snapshot.read_pointer);
        open.extend((0..u64::from(count)).map(|index| WritePointer(first.0 + index)));
        if let Some(commit) = commit {
            harness.settle_down();
            let _ = harness.outcome(client, commit);
        }
    }
}

/// Pointers that never become transactions would stay in progress for ever.
#[test]
fn a_million_refused_begins_leave_nothing_in_progress() {
    let machine = Machine::new();
    let (mut harness, client) = machine.start_connected();
    let all = harness.begin_many(client, machine.options.limits.open_max);
    for _ in 0..1_000 {
        let refused: Vec<u64> = (0..1_000).map(|_| harness.send_begin(client, BeginOptions::default(), 1)).collect();
        harness.turn();
        for id in refused {
            assert_eq!(refused_begin(&mut harness, client, id), BeginError::Overloaded(Full::OpenTransactions));
        }
    }
    for tx in all {
        harness.send_pointers(client, Op::Abort, tx);
    }
    harness.settle_down();
    harness.finish(client, &[]);
    assert_eq!(harness.snapshot(client).excluded_len(), 0);
}

/// A begin never waits for the disk, and never takes a pointer beyond the durable window. If a stalled disk exhausts
/// the window, the begin is refused at once.
#[test]
fn exhausted_window_refuses_begins_at_once() {
    let (mut harness, client) = Machine::new().start_connected();
    harness.begin(client);
    harness.settle_down();
    harness.stall_disk(true);
    harness.pass(Duration::from_millis(WINDOW_MS * 9 / 20));
    harness.begin(client);
    harness.pass(Duration::from_millis(2 * WINDOW_MS));
    let id = harness.send_begin(client, BeginOptions::default(), 1);
    harness.turn();
    assert_eq!(refused_begin(&mut harness, client, id), BeginError::Overloaded(Full::Window));
    harness.stall_disk(false);
    harness.settle_down();
    let (tx, _) = harness.begin(client);
    harness.commit(client, tx, &[]).expect("the disk is back, and so is everything");
    assert!(harness.snapshot(client).excluded_len() <= 2, "the two that were begun");
}

/// The pointer window is made durable before serving starts. A write that outlasts the window delays the start, but
/// causes no refusals.
#[test]
fn a_slow_start_uses_up_no_window() {
    let machine = Machine::new();
    machine.next_takes_ms.store(2 * WINDOW_MS, Ordering::Relaxed);
    let mut harness = machine.start();
    harness.stall_disk(true);
    let client = harness.connect(7);
    harness.begin(client);
}

/// A begin that is refused late leaves an empty slot in the event order. Later requests must not wait for that slot.
#[test]
fn refused_begin_blocks_no_later_request() {
    let (mut harness, client) = Machine::new().start_connected();
    let ((winner, _), (loser, _)) = (harness.begin(client), harness.begin(client));
    harness.commit(client, winner, &["k"]).unwrap();
    assert!(harness.commit(client, loser, &["k"]).is_err());
    harness.settle_down();
    harness.stall_disk(true);
    harness.pass(Duration::from_millis(2 * WINDOW_MS));
    harness.stall_disk(false);
    let id = harness.send_begin(client, BeginOptions::default(), 1);
    let settle = harness.send_pointers(client, Op::Settle, loser);
    harness.turn();
    assert_eq!(refused_begin(&mut harness, client, id), BeginError::Overloaded(Full::Window));
    harness.settle_down();
    assert!(harness.has_reply(client, settle));
    harness.stall_disk(true);
    harness.pass(Duration::from_millis(2 * WINDOW_MS));
    harness.stall_disk(false);
    let id = harness.send_begin(client, BeginOptions::default(), 1);
    harness.turn();
    assert_eq!(refused_begin(&mut harness, client, id), BeginError::Overloaded(Full::Window));
    harness.pipeline.stop().expect("stops at once");
}

/// Pointers that a crash left unaccounted for are excluded as one interval, and new pointers start above it.
#[test]
fn crash_excludes_the_unaccounted_window_as_one_interval() {
    let machine = Machine::new();
    let mut greatest = WritePointer(0);
    for crashes in 1..=5 {
        let (mut harness, client) = machine.start_connected();
        let (kept, _) = harness.begin(client);
        assert!(kept > greatest, "{kept} after {greatest}");
        harness.commit(client, kept, &["k"]).unwrap();
        // Handed out, and the crash comes before its begin is durable.
        harness.stall_disk(true);
        let (lost, _) = harness.begin(client);
        let (mut harness, client) = harness.restart();
        assert_eq!(harness.status_by(client, Op::Status, lost), Status::Invalid(InvalidCause::Unaccounted));
        assert!(matches!(harness.status_by(client, Op::Status, kept), Status::Committed(_)));
        let (next, snapshot) = harness.begin(client);
        assert!(next > lost && !snapshot.is_visible(lost) && snapshot.is_visible(kept));
        assert_eq!(snapshot.invalid.intervals.len(), crashes, "a clean stop leaves none");
        greatest = next;
        harness.pipeline.stop().unwrap();
    }
}

/// A begin causes no write of its own, so a commit waits for one write only. A lone begin is still written after 10 ms.
#[test]
fn a_begin_is_written_with_its_commit_or_after_ten_milliseconds() {
    let (mut harness, client) = Machine::new().start_connected();
    harness.settle_down();
    let before = harness.lsn(client);
    let (tx, _) = harness.begin(client);
    harness.turns(5);
    assert_eq!(harness.lsn(client), before, "a begin causes no write");
    harness.commit(client, tx, &["k"]).unwrap();
    let after = harness.lsn(client);
    assert!(after >= before + 2, "the begin went with the commit");
    let (alone, _) = harness.begin(client);
    harness.pass(20 * MS);
    assert!(harness.lsn(client) > after);
    let (mut harness, client) = harness.restart();
    assert_eq!(harness.status_by(client, Op::Status, alone), Status::Open, "it survives a crash from then on");
}

/// The passing of time alone must cause few writes.
#[test]
fn an_idle_sequencer_writes_a_few_groups_a_minute() {
    let (mut harness, client) = Machine::new().start_connected();
    harness.begin(client);
    harness.pass(Duration::from_secs(10));
    let before = harness.lsn(client);
    harness.pass(Duration::from_secs(60));
    let records = harness.lsn(client) - before;
    assert!((1..=6).contains(&records), "{records} records in an idle minute");
}

/// If a crash undid a refusal after the client had rolled back, a delayed duplicate would commit.
#[test]
fn refusal_is_durable_before_its_reply() {
    let (mut harness, client) = Machine::new().start_connected();
    let ((winner, _), (loser, _)) = (harness.begin(client), harness.begin(client));
    harness.settle_down();
    harness.stall_disk(true);
    let won = harness.send_commit(client, winner, &["k"]);
    let lost = harness.send_commit(client, loser, &["k"]);
    harness.settle_down();
    assert!(!harness.has_reply(client, won) && !harness.has_reply(client, lost), "nothing is durable yet");
    harness.stall_disk(false);
    harness.settle_down();
    harness.outcome(client, won).unwrap().unwrap();
    assert!(matches!(harness.outcome(client, lost).unwrap(), Err(CommitError::Conflict { .. })));
    let (mut harness, client) = harness.restart();
    let again = harness.commit(client, loser, &["k"]);
    assert_eq!(again, Err(CommitError::NotInProgress { tx: loser, ended: Status::Refused }));
    assert_eq!(harness.status_by(client, Op::Abort, loser), Status::Aborted);
    let (mut harness, client) = harness.restart();
    assert_eq!(harness.status_by(client, Op::Status, loser), Status::Aborted);
}

/// A loser that got its conflict before the winner is visible would retry on the same snapshot and lose again.
#[test]
fn conflict_retry_sees_the_winner() {
    let (mut harness, client) = Machine::new().start_connected();
    for _ in 0..20 {
        let ((winner, _), (loser, _)) = (harness.begin(client), harness.begin(client));
        let won = harness.send_commit(client, winner, &["k"]);
        harness.turn();
        let lost = harness.send_commit(client, loser, &["k"]);
        while !harness.has_reply(client, lost) {
            harness.turn();
        }
        let csn = harness.outcome(client, won).expect("the winner is answered no later").unwrap();
        let (retry, snapshot) = harness.begin(client);
        assert!(snapshot.csn >= csn);
        harness.commit(client, retry, &["k"]).expect("there is no other writer");
        harness.status_by(client, Op::Abort, loser);
    }
}

/// Concurrent commit, abort and expiry of a transaction have one outcome, which all clients receive.
#[test]
fn a_commit_under_way_wins_over_abort_and_expiry() {
    let mut harness = Machine::new().start();
    let (client, other) = (harness.connect(7), harness.connect(8));
    let (tx, _) = harness.begin_as(client, timeout(200));
    harness.settle_down();
    harness.stall_disk(true);
    let commit = harness.send_commit(client, tx, &["k"]);
    harness.turn();
    let abort = harness.send_pointers(other, Op::Abort, tx);
    harness.pass(Duration::from_millis(1_000));
    assert_eq!(harness.status_by(other, Op::Status, tx), Status::Deciding);
    assert!(!harness.has_reply(other, abort), "an abort of a transaction that commits waits for the outcome");
    harness.stall_disk(false);
    harness.settle_down();
    let csn = harness.outcome(client, commit).unwrap().unwrap();
    assert_eq!(
        harness.reply(other, abort, read_status),
        Some(Status::Committed(csn)),
        "the client learns that it must not roll back"
    );
}

/// A recovered state is a prefix of what was decided: never a commit without the one before it, nor one without its begin.
#[test]
fn recovery_yields_a_prefix_of_the_decisions() {
    let mut harness = Machine::new().start();
    let (a, b) = (harness.connect(7), harness.connect(8));
    let mut sent = Vec::new();
    for round in 0..40 {
        let connection = if round % 2 == 0 { a } else { b };
        harness.stall_disk(round % 8 >= 6);
        let (tx, _) = harness.begin(connection);
        harness.send_commit(connection, tx, &[&format!("key {round}")]);
        harness.turn();
        sent.push(tx);
    }
    harness.stall_disk(true);
    let (mut harness, client) = harness.restart();
    let numbers: Vec<u64> = sent
        .iter()
        .map_while(|tx| match harness.status_by(client, Op::Status, *tx) {
            Status::Committed(csn) => Some(csn.0),
            _ => None,
        })
        .collect();
    assert_eq!(numbers, (1..=numbers.len() as u64).collect::<Vec<_>>());
    assert!(!numbers.is_empty());
    for tx in &sent[numbers.len()..] {
        assert!(
            !matches!(harness.status_by(client, Op::Status, *tx), Status::Committed(_)),
            "{tx} without its predecessors"
        );
    }
}

/// A begin sent after a commit was acknowledged, on whatever connection, sees it.
#[test]
fn a_begin_sent_after_an_acknowledgement_sees_the_commit() {
    let mut harness = Machine::new().start();
    let (a, b) = (harness.connect(7), harness.connect(8));
    for _ in 0..50 {
        let (tx, _) = harness.begin(a);
        let commit = harness.send_commit(a, tx, &["k"]);
        while !harness.has_reply(a, commit) {
            harness.turn();
        }
        // The same turn that reads this begin may have other work before it.
        harness.send_pointers(a, Op::Status, tx);
        let (other, snapshot) = harness.begin(b);
        assert!(snapshot.is_visible(tx));
        harness.status_by(b, Op::Abort, other);
    }
}

/// Deadlines use sequencer time, which advances only while a server runs.
#[test]
fn deadlines_ignore_downtime_and_clock_steps() {
    let machine = Machine::new();
    let (mut harness, client) = machine.start_connected();
    let thirty = harness.begin_as(client, DETACHED).0;
    let one = harness.begin_as(client, BeginOptions { timeout_ms: Some(1_000), ..DETACHED }).0;
    harness.settle_down();
    machine.clock.step_wall_ms(3_600_000);
    harness.pass(Duration::from_millis(500));
    assert_eq!(harness.status_by(client, Op::Status, one), Status::Open, "a step of the wall clock is no time");
    drop(harness);
    machine.clock.pass(Duration::from_secs(3_600));
    let (mut harness, client) = machine.start_connected();
    harness.pass(Duration::from_millis(4_500));
    assert_eq!(harness.status_by(client, Op::Status, one), Status::Open, "survivors keep five seconds");
    harness.pass(Duration::from_millis(1_000));
    assert_eq!(harness.status_by(client, Op::Status, one), Status::Invalid(InvalidCause::Expired));
    assert_eq!(harness.status_by(client, Op::Status, thirty), Status::Open);
    harness.pass(Duration::from_secs(30));
    assert_eq!(harness.status_by(client, Op::Status, thirty), Status::Invalid(InvalidCause::Expired));
}

/// An idle server leaves a pointer window that extends beyond the next run's first window. The next run must still
/// renew its own.
#[test]
fn leftover_window_does_not_block_the_next_run() {
    for back_ms in [0, 40_000, 12 * 3_600_000] {
        let machine = Machine::new();
        let (mut harness, client) = machine.start_connected();
        harness.begin(client);
        harness.pass(Duration::from_secs(20));
        harness.pipeline.stop().unwrap();
        drop(harness);
        machine.clock.step_wall_ms(-back_ms);
        let (mut harness, client) = machine.start_connected();
        for second in 0..60 {
            harness.begin(client);
            harness.pass(Duration::from_secs(1));
            println!("{back_ms} ms back, {second} s later");
        }
    }
}

/// An image does not contain the conflict index. Commits that cannot be checked are refused, so no update is lost.
#[test]
fn transaction_older_than_the_image_is_too_old() {
    let machine = Machine::new();
    let (mut harness, client) = machine.start_connected();
    let old = harness.begin_as(client, DETACHED).0;
    harness.finish(client, &["k"]);
    harness.pipeline.save_image_now();
    harness.settle_down();
    harness.finish(client, &["j"]);
    let young = harness.begin_as(client, DETACHED).0;
    harness.settle_down();
    drop(harness);
    let mut harness = machine.start();
    assert_eq!(harness.report.image, Some(1));
    assert_eq!(harness.report.commits, 1);
    let client = harness.connect(7);
    assert!(
        matches!(harness.commit(client, old, &["k"]), Err(CommitError::TooOld { .. })),
        "the update of k is not lost"
    );
    // A transaction that began after the image's last commit is checked against the replayed commits.
    harness.commit(client, young, &["k"]).expect("k is unchanged since its begin");
}

/// A status query settles nothing. After a settle, the client's delayed commit must be refused, also after a crash.
#[test]
fn settled_transaction_stays_settled_after_a_crash() {
    let mut harness = Machine::new().start();
    let (client, other) = (harness.connect(7), harness.connect(8));
    let (tx, _) = harness.begin(client);
    assert_eq!(harness.status_by(other, Op::Status, tx), Status::Open, "a status query changes nothing");
    let settled = harness.send_pointers(other, Op::Settle, tx);
    harness.stall_disk(true);
    harness.settle_down();
    assert!(!harness.has_reply(other, settled), "it is not durable");
    harness.stall_disk(false);
    harness.settle_down();
    assert!(harness.has_reply(other, settled));
    let (mut harness, client) = harness.restart();
    let ended = Status::Invalid(InvalidCause::Settled);
    assert_eq!(harness.commit(client, tx, &["k"]), Err(CommitError::NotInProgress { tx, ended }), "the late commit");
}

/// The decided state has forgotten the transaction already, the published state still holds it.
#[test]
fn settle_behind_a_reset_waits_for_its_sync() {
    let (mut harness, client) = Machine::new().start_connected();
    let (tx, _) = harness.begin(client);
    harness.settle_down();
    let store = harness.state(client).store;
    harness.stall_disk(true);
    harness.send(client, |out, id| request::reset(out, id, store));
    let settled = harness.send_pointers(client, Op::Settle, tx);
    harness.settle_down();
    assert!(!harness.has_reply(client, settled), "whether it is forgotten is not durable");
    assert_eq!(harness.status_by(client, Op::Status, tx), Status::Deciding);
    harness.stall_disk(false);
    harness.settle_down();
    assert_eq!(harness.reply(client, settled, read_status), Some(Status::Forgotten));
}

/// Not even its begin is durable, so the published state has never seen it; after a crash it might be open all the same.
#[test]
fn reset_is_durable_before_status_says_forgotten() {
    let (mut harness, client) = Machine::new().start_connected();
    let store = harness.state(client).store;
    harness.stall_disk(true);
    // With a write in flight, the following events stay in the ring.
    harness.begin(client);
    harness.settle_down();
    let (tx, _) = harness.begin(client);
    harness.send(client, |out, id| request::reset(out, id, store));
    let waiting = [Op::Settle, Op::Abort].map(|op| harness.send_pointers(client, op, tx));
    assert_eq!(harness.status_by(client, Op::Status, tx), Status::Deciding, "a status query waits for nothing");
    for id in waiting {
        assert!(!harness.has_reply(client, id), "whether it is forgotten is not durable");
    }
    harness.stall_disk(false);
    harness.settle_down();
    for id in waiting {
        assert_eq!(harness.reply(client, id, read_status), Some(Status::Forgotten));
    }
    assert_eq!(harness.status_by(client, Op::Status, tx), Status::Forgotten);
}

/// A commit's reply is lost in a crash. Repeating the commit, or settling it, returns the outcome.
#[test]
fn a_commit_repeated_after_a_crash_answers_how_the_first_ended() {
    let (mut harness, client) = Machine::new().start_connected();
    let (tx, _) = harness.begin(client);
    let csn = harness.commit(client, tx, &["k"]).unwrap();
    let (mut harness, client) = harness.restart();
    let ended = Status::Committed(csn);
    assert_eq!(harness.commit(client, tx, &["k"]), Err(CommitError::NotInProgress { tx, ended }));
    assert_eq!(harness.status_by(client, Op::Settle, tx), ended);
    assert_eq!(harness.status_by(client, Op::Abort, tx), ended);
}

#[test]
fn full_disk_is_reported_and_clears_when_space_returns() {
    let machine = Machine::new();
    let (mut harness, client) = machine.start_connected();
    machine.disk.set_capacity_bytes(machine.disk.used_bytes());
    let mut committed = Vec::new();
    let refused = loop {
        let begin = harness.send_begin(client, BeginOptions::default(), 1);
        harness.settle_down();
        let begun = harness.reply(client, begin, |reply| match reply {
            Reply::Begin(Ok((block, _))) => Ok(block.first),
            Reply::Error(error) => Err(error.code),
            other => panic!("{other:?}"),
        });
        let tx = match begun.expect("answered") {
            Ok(tx) => tx,
            Err(code) => break code,
        };
        let commit = harness.send_submission(client, tx, &many_keys(tx, 2_000));
        harness.settle_down();
        // A transaction begun before the disk filled up is still answered, from reserved space.
        match harness.reply(client, commit, |reply| matches!(reply, Reply::Error(_))).expect("answered") {
            true => break ErrorCode::DiskFull,
            false => committed.push(tx),
        }
        assert!(committed.len() < 10_000, "the disk never filled up");
    };
    assert_eq!(refused, ErrorCode::DiskFull);
    let (mut harness, client) = harness.restart();
    let snapshot = harness.snapshot(client);
    assert!(
        committed.iter().all(|tx| snapshot.is_visible(*tx)),
        "a server on a full disk starts, and has lost nothing"
    );
    machine.disk.set_capacity_bytes(u64::MAX);
    harness.pass(Duration::from_secs(2));
    let (tx, snapshot) = harness.begin(client);
    harness.commit(client, tx, &["k"]).expect("disk space is available again");
    assert!(committed.iter().all(|tx| snapshot.is_visible(*tx)), "nothing acknowledged was lost");
    let (mut harness, client) = harness.restart();
    let snapshot = harness.snapshot(client);
    assert!(committed.iter().all(|tx| snapshot.is_visible(*tx)), "nor by a restart");
}

#[test]
fn pointers_encode_the_time_and_come_in_blocks() {
    let machine = Machine::new();
    let (mut harness, client) = machine.start_connected();
    harness.pass(1_000 * MS);
    let (tx, _) = harness.begin(client);
    let now_ms = seriatim_net::Clock::wall_ms(&machine.clock);
    assert!(now_ms - tx.ms_since_epoch() <= 1, "{tx} at {now_ms}");
    assert_eq!(tx.0 / POINTERS_PER_MS, tx.ms_since_epoch());
    assert_eq!(harness.begin_many(client, 64).len(), 64);
}

/// A list request scans all open transactions. A burst of them must not delay other clients by more than one scan.
#[test]
fn list_burst_delays_other_clients_by_one_scan() {
    let mut harness = Machine::new().start();
    let (curious, other) = (harness.connect(7), harness.connect(8));
    harness.begin_many(curious, 300);
    let page = ListRequest { kind: ListKind::Open, after: WritePointer(0), max: 100 };
    let lists: Vec<u64> = (0..20).map(|_| harness.send(curious, |out, id| request::list(out, id, &page))).collect();
    let ping = harness.send(other, |out, id| request::ping(out, id, b"?"));
    harness.turn();
    assert!(harness.has_reply(other, ping));
    assert_eq!(lists.iter().filter(|id| harness.has_reply(curious, **id)).count(), 1);
    harness.turns(lists.len());
    for id in lists {
        let listed = harness.reply(
            curious,
            id,
            expecting!(Reply::List(listing) => listing.map(|entry| entry.tx.0).collect::<Vec<_>>()),
        );
        let listed = listed.expect("every list is answered");
        assert_eq!(listed.len(), 100);
        assert!(listed.is_sorted() && listed[99] - listed[0] == 99, "the first hundred");
    }
}

/// An endless stream of list requests must neither starve other clients' lists nor pile up in memory.
#[test]
fn list_flood_starves_no_client_and_is_not_buffered() {
    let mut harness = Machine::new().start();
    let (flooder, other) = (harness.connect(7), harness.connect(8));
    let asked = ListRequest { kind: ListKind::Open, after: WritePointer(0), max: 1 };
    let flood = |harness: &mut Harness| {
        for _ in 0..50 {
            harness.send(flooder, |out, id| request::list(out, id, &asked));
        }
    };
    flood(&mut harness);
    harness.turn();
    let list = harness.send(other, |out, id| request::list(out, id, &asked));
    let begin = harness.send_begin(other, BeginOptions::default(), 1);
    for _ in 0..3 {
        flood(&mut harness);
        harness.turn();
    }
    assert!(harness.has_reply(other, list), "scans alternate between clients");
    assert!(harness.has_reply(other, begin), "and what it sent behind that");
    let unread = harness.unread(flooder);
    flood(&mut harness);
    harness.turn();
    assert!(harness.unread(flooder) > unread, "input behind a queued scan is not read");
}

/// The server stops reading from a client that does not read, without busy-waiting. No request is lost, even if the
/// client has half-closed meanwhile.
#[test]
fn non_reading_client_causes_no_spin_and_loses_no_reply() {
    const ASKED: usize = 100_000;
    let (mut harness, client) = Machine::new().start_connected();
    harness.block(client, true);
    let asked: Vec<u64> = (0..ASKED).map(|_| harness.send(client, request::state)).collect();
    harness.turns(20);
    assert!(harness.unread(client) > 0, "the output limit stops reading");
    assert!(harness.waits() > Some(Duration::ZERO), "nothing can be done before the client reads");
    harness.shut(client);
    harness.block(client, false);
    harness.turns(40);
    assert_eq!(asked.iter().filter(|id| harness.has_reply(client, **id)).count(), ASKED);
    assert!(harness.is_closed(client));
}

/// Two connections, and a transaction of the first whose refusal waits for the stalled disk.
fn with_unsynced_refusal() -> (Harness, [ConnectionId; 2], WritePointer) {
    let mut harness = Machine::new().start();
    let (client, other) = (harness.connect(7), harness.connect(8));
    let ((winner, _), (loser, _)) = (harness.begin(client), harness.begin(client));
    harness.commit(client, winner, &["k"]).unwrap();
    harness.stall_disk(true);
    harness.send_commit(client, loser, &["k"]);
    harness.turn();
    (harness, [client, other], loser)
}

/// A client that learns of a refusal rolls back. If the refusal were not durable, a crash would reopen the transaction,
/// and a delayed commit would succeed.
#[test]
fn status_reports_a_refusal_only_once_durable() {
    let (mut harness, [_, other], loser) = with_unsynced_refusal();
    let look = harness.send_pointers(other, Op::Status, loser);
    harness.turn();
    assert_eq!(harness.reply(other, look, read_status), Some(Status::Deciding));
    harness.stall_disk(false);
    assert_eq!(harness.status_by(other, Op::Status, loser), Status::Refused);
}

/// Settling a refused transaction returns a durable status, even while its client's abort is in flight.
#[test]
fn settle_returns_only_durable_outcomes() {
    let (mut harness, [client, other], loser) = with_unsynced_refusal();
    let settle = harness.send_pointers(other, Op::Settle, loser);
    harness.turn();
    harness.send_pointers(client, Op::Abort, loser);
    harness.turn();
    harness.stall_disk(false);
    // The group of the refusal is published while that of the abort is under way.
    while !harness.has_reply(other, settle) {
        harness.turn();
    }
    assert!(matches!(harness.reply(other, settle, read_status), Some(Status::Refused | Status::Aborted)));
}
