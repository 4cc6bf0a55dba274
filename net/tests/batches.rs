//! Atomic batches: recorded once, applied by any applier, and visible entirely or not at all.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::common::harness::{Harness, Machine};
use crate::common::{change_set, expecting};
use seriatim_core::{
    BATCH_PARTS_MAX, BeginOptions, ChangeId, ChangeSet, CommitError, InvalidCause, Status, WritePointer,
};
use seriatim_net::{ConnectionId, Embedded, EmbeddedError, Failure, Options};
use seriatim_wire::{
    BatchAction, BatchInfo, BatchReply, BatchRequest, CleanHolder, Op, RecordRequest, Recorded, Reply, Writes,
    put_write, request,
};

const SECOND: Duration = Duration::from_secs(1);
const BOTH: [&str; 2] = ["bern", "rome"];
const LEASE_MS: u64 = 10_000;

fn ask(harness: &mut Harness, client: ConnectionId, asked: &BatchRequest<'_>) -> BatchReply {
    harness.ask(client, |out, id| request::batch(out, id, asked), expecting!(Reply::Batch(said) => said))
}

fn to_record<'a>(tx: WritePointer, keys: &[&str], parts: Vec<(&'a str, &'a [u8])>) -> RecordRequest<'a> {
    RecordRequest { tx, blind: false, checkpoints: 0, changes: change_set(keys), parts }
}

fn record_as(harness: &mut Harness, client: ConnectionId, request: RecordRequest<'_>) -> Result<Recorded, CommitError> {
    let BatchReply::Recorded(recorded) = ask(harness, client, &BatchRequest::Record(Box::new(request))) else {
        panic!()
    };
    recorded
}

/// Records a transaction that writes these keys to both stores.
pub fn record(harness: &mut Harness, client: ConnectionId, keys: &[&str]) -> WritePointer {
    let (tx, _) = harness.begin_as(client, BeginOptions { deferred: true, ..BeginOptions::default() });
    let parts = BOTH.map(|store| (store, store.as_bytes())).to_vec();
    assert_eq!(record_as(harness, client, to_record(tx, keys, parts)).unwrap().version, tx);
    tx
}

fn lease(harness: &mut Harness, client: ConnectionId, stores: &[&str]) -> Vec<BatchInfo> {
    let asked = BatchRequest::Lease { stores: stores.to_vec(), max: 100, lease_ms: LEASE_MS };
    let BatchReply::Leased(lines) = ask(harness, client, &asked) else { panic!() };
    lines
}

fn leased(harness: &mut Harness, client: ConnectionId, stores: &[&str]) -> Vec<WritePointer> {
    lease(harness, client, stores).iter().map(|line| line.tx).collect()
}

pub fn applied(harness: &mut Harness, client: ConnectionId, tx: WritePointer, parts: u64) -> Status {
    let BatchReply::Applied(status) = ask(harness, client, &BatchRequest::Applied { tx, parts }) else { panic!() };
    status
}

fn failed(harness: &mut Harness, client: ConnectionId, tx: WritePointer, unreadable: bool) -> Status {
    let BatchReply::Failed(status) = ask(harness, client, &BatchRequest::Failed { tx, unreadable }) else { panic!() };
    status
}

fn manage(harness: &mut Harness, client: ConnectionId, tx: WritePointer, act: BatchAction) -> Status {
    let BatchReply::Managed(status) = ask(harness, client, &BatchRequest::Manage { tx, act }) else { panic!() };
    status
}

fn list(harness: &mut Harness, client: ConnectionId) -> Vec<BatchInfo> {
    let asked = BatchRequest::List { after: WritePointer(0), max: 100, with_writes: false };
    let BatchReply::Listed(lines) = ask(harness, client, &asked) else { panic!() };
    lines
}

#[test]
fn batch_is_visible_once_all_parts_are_applied() {
    let (mut harness, client) = Machine::new().start_connected();
    let tx = record(&mut harness, client, &["a", "b"]);
    let later = harness.finish(client, &[]);
    let snapshot = harness.snapshot(client);
    assert!(snapshot.is_visible(later) && !snapshot.is_visible(tx));
    assert_eq!(applied(&mut harness, client, tx, 0b01), Status::Recorded);
    assert!(!harness.snapshot(client).is_visible(tx));
    let Status::Committed(csn) = applied(&mut harness, client, tx, 0b10) else { panic!() };
    let snapshot = harness.snapshot(client);
    assert!(snapshot.is_visible(tx) && snapshot.csn == csn);
    assert_eq!(applied(&mut harness, client, tx, 0b10), Status::Committed(csn), "a repeated report");
    assert!(list(&mut harness, client).is_empty());
}

/// The writes are in the log, so they outlive both the client and the server process.
#[test]
fn orphaned_batch_is_leased_after_the_grace_period() {
    let (mut harness, client) = Machine::new().start_connected();
    let tx = record(&mut harness, client, &["a"]);
    harness.disconnect(client);
    let (mut harness, applier) = harness.restart();
    assert_eq!(harness.status_by(applier, Op::Status, tx), Status::Recorded);
    assert!(leased(&mut harness, applier, &BOTH).is_empty(), "its client may still apply it");
    harness.pass(4 * SECOND);
    let lines = lease(&mut harness, applier, &BOTH);
    assert_eq!(lines.len(), 1);
    let writes: Vec<_> = lines[0].parts.iter().map(|part| part.writes.as_deref().unwrap()).collect();
    assert_eq!((lines[0].tx, lines[0].version, writes), (tx, tx, vec![&b"bern"[..], b"rome"]));
    assert!(matches!(applied(&mut harness, applier, tx, 0b11), Status::Committed(_)));
}

/// The keys of each store, with their versions.
type Stores = [BTreeMap<Vec<u8>, WritePointer>; 2];

/// Runs one applier per store for at most `steps` steps. Writing a part is one step, and reporting it another.
fn apply(harness: &mut Harness, stores: &mut Stores, mut steps: usize) {
    let appliers = [8, 9].map(|session| harness.connect(session));
    for _ in 0..60 {
        for place in 0..BOTH.len() {
            for line in lease(harness, appliers[place], &BOTH[place..=place]) {
                let Some(left) = steps.checked_sub(1) else { return };
                let writes = line.parts[place].writes.as_deref().expect("those of the store that was asked for");
                stores[place].extend(Writes::new(writes).unwrap().map(|(key, _)| (key.to_vec(), line.version)));
                let Some(left) = left.checked_sub(1) else { return };
                applied(harness, appliers[place], line.tx, 1 << place);
                steps = left;
            }
        }
        harness.pass(SECOND);
    }
}

/// Server and appliers crash after the batch is recorded, after a part is written, and after it is reported.
#[test]
fn batch_stays_atomic_across_a_crash_at_any_step() {
    for size in [1_u32, 2, 100, 10_000] {
        for steps in 0..=4 {
            let (mut harness, client) = Machine::new().start_connected();
            let (tx, _) = harness.begin(client);
            let mut parts = [Vec::new(), Vec::new()];
            let keys: Vec<_> = (0..size).map(|key| key.to_string()).collect();
            for (key, place) in keys.iter().zip([0, 1].into_iter().cycle()) {
                put_write(&mut parts[place], key.as_bytes(), Some(b"value"));
            }
            let keys: Vec<_> = keys.iter().map(String::as_str).collect();
            let named = BOTH.into_iter().zip(parts.iter().map(Vec::as_slice)).collect();
            record_as(&mut harness, client, to_record(tx, &keys, named)).unwrap();
            let mut stores = Stores::default();
            apply(&mut harness, &mut stores, steps);
            assert_eq!(harness.snapshot(client).is_visible(tx), steps == 4, "{size} writes, {steps} steps");
            let (mut harness, client) = harness.restart();
            assert_eq!(harness.snapshot(client).is_visible(tx), steps == 4, "{size} writes, {steps} steps");
            apply(&mut harness, &mut stores, usize::MAX);
            assert!(harness.snapshot(client).is_visible(tx), "{size} writes, {steps} steps");
            let held: Vec<_> = stores.iter().flatten().collect();
            assert!(held.len() == keys.len() && held.iter().all(|(_, version)| **version == tx));
        }
    }
}

/// Expiry, disconnect, abort and settle end other transactions, but not a batch.
#[test]
fn only_an_operator_can_discard_a_batch() {
    let (mut harness, client) = Machine::new().start_connected();
    let tx = record(&mut harness, client, &["a"]);
    harness.disconnect(client);
    harness.pass(100 * SECOND);
    let client = harness.connect(8);
    for op in [Op::Abort, Op::Settle, Op::Status] {
        assert_eq!(harness.status_by(client, op, tx), Status::Recorded, "{op:?}");
    }
    let ended = Err(CommitError::NotInProgress { tx, ended: Status::Recorded });
    assert_eq!(harness.commit(client, tx, &["a"]), ended);
    assert_eq!(manage(&mut harness, client, tx, BatchAction::Discard), Status::Invalid(InvalidCause::Asked));
    assert!(!harness.snapshot(client).is_visible(tx));
    assert_eq!(
        harness.status_by(client, Op::Abort, tx),
        Status::Invalid(InvalidCause::Asked),
        "parts may already be written"
    );
    let (next, _) = harness.begin(client);
    harness.commit(client, next, &["a"]).expect("its keys are free again");
}

#[test]
fn write_to_a_held_key_is_refused_naming_the_batch() {
    let (mut harness, client) = Machine::new().start_connected();
    let (before, _) = harness.begin(client);
    let tx = record(&mut harness, client, &["a", "b"]);
    let held = |tx, batch| Err(CommitError::Held { tx, change_id: ChangeId::of(b"b").0, batch });
    let (after, _) = harness.begin(client);
    assert_eq!(harness.commit(client, before, &["b"]), held(before, tx));
    assert_eq!(harness.commit(client, after, &["c", "b"]), held(after, tx));
    let (free, _) = harness.begin(client);
    harness.commit(client, free, &["c"]).expect("has nothing in common with it");
    // A transaction that began before the batch was applied conflicts with it.
    let (late, _) = harness.begin(client);
    applied(&mut harness, client, tx, 0b11);
    assert!(
        matches!(harness.commit(client, late, &["b"]), Err(CommitError::Conflict { winner: Some(by), .. }) if by == tx)
    );
    let (next, _) = harness.begin(client);
    harness.commit(client, next, &["b"]).expect("has seen it");
}

/// Under its original write pointer, the batch would be hidden by an earlier commit with a higher pointer.
#[test]
fn blind_batch_version_exceeds_earlier_commits() {
    let (mut harness, client) = Machine::new().start_connected();
    let (tx, _) = harness.begin(client);
    let (other, _) = harness.begin(client);
    harness.commit(client, other, &["a"]).unwrap();
    let asked = RecordRequest { blind: true, ..to_record(tx, &["a"], vec![("bern", b"")]) };
    let version = record_as(&mut harness, client, asked.clone()).unwrap().version;
    assert!(version > other && other > tx);
    assert_eq!(record_as(&mut harness, client, asked).unwrap().version, version, "asked again after a lost reply");
    let (mut harness, client) = harness.restart();
    assert!(!harness.snapshot(client).is_visible(version));
    applied(&mut harness, client, tx, 1);
    let snapshot = harness.snapshot(client);
    assert!(snapshot.is_visible(version) && snapshot.is_visible(tx));
}

/// A reads x and writes y, B reads y and writes x. A is recorded; B sees neither, so it would be before A, and A before B.
#[test]
fn serializable_batch_holds_its_read_keys() {
    let (mut harness, client) = Machine::new().start_connected();
    let (a, _) = harness.begin(client);
    let mut asked = to_record(a, &["y"], vec![("bern", b"")]);
    asked.changes.reads.push(ChangeId::of(b"x"));
    record_as(&mut harness, client, asked).unwrap();
    let (b, _) = harness.begin(client);
    assert!(matches!(harness.commit(client, b, &["x"]), Err(CommitError::Held { batch, .. }) if batch == a));
}

/// A is recorded and writes x; B read the older x. B must not commit after A, and two batches may be applied in either
/// order.
#[test]
fn batch_that_read_a_pending_write_is_refused() {
    let (mut harness, client) = Machine::new().start_connected();
    let a = record(&mut harness, client, &["x"]);
    let (b, _) = harness.begin(client);
    let mut asked = to_record(b, &["y"], vec![("bern", b"")]);
    asked.changes.reads.push(ChangeId::of(b"x"));
    assert!(matches!(record_as(&mut harness, client, asked), Err(CommitError::Held { batch, .. }) if batch == a));
    let (c, _) = harness.begin(client);
    let mut changes = ChangeSet::of_writes([b"y".as_slice()]);
    changes.reads.push(ChangeId::of(b"x"));
    assert!(harness.submit(client, c, &changes).is_ok(), "an immediate commit serializes before the batch");
}

/// A reset drops the batch as soon as it is decided. A later event about that batch could not be replayed.
#[test]
fn batch_behind_a_pending_reset_is_dropped() {
    for gives_up in [false, true] {
        let (mut harness, client) = Machine::new().start_connected();
        let tx = record(&mut harness, client, &["a"]);
        let store = harness.state(client).store;
        harness.stall_disk(true);
        harness.send(client, |out, id| request::reset(out, id, store));
        harness.turn();
        let asked = match gives_up {
            true => BatchRequest::Manage { tx, act: BatchAction::Discard },
            false => BatchRequest::Applied { tx, parts: 0b11 },
        };
        harness.send(client, |out, id| request::batch(out, id, &asked));
        harness.turn();
        harness.stall_disk(false);
        harness.settle_down();
        assert_eq!(harness.status_by(client, Op::Status, tx), Status::Forgotten);
        let (mut harness, client) = harness.restart();
        assert!(list(&mut harness, client).is_empty());
    }
}

/// An applier with an expired lease may rewrite an old value. The newer version that hides it must not be cleaned up
/// yet.
#[test]
fn bounds_wait_for_late_appliers() {
    let (mut harness, client) = Machine::new().start_connected();
    let tx = record(&mut harness, client, &["a"]);
    harness.finish(client, &[]);
    assert_eq!(harness.pruning(client).holder, CleanHolder::Recorded(tx));
    applied(&mut harness, client, tx, 0b11);
    harness.finish(client, &[]);
    // 30 s for the longest lease, and 300 s for a write that was on its way.
    for passed in [0, 30, 295] {
        harness.pass(passed * SECOND);
        let bounds = harness.clean_bound(client);
        assert!(bounds.clean < tx && bounds.visible < tx, "after {passed} s more: {bounds:?}");
        let holder = harness.pruning(client).holder;
        assert!(matches!(holder, CleanHolder::Applying { tx: held, .. } if held == tx), "{holder:?}");
    }
    harness.pass(20 * SECOND);
    harness.finish(client, &[]);
    harness.pass(70 * SECOND);
    let bounds = harness.clean_bound(client);
    assert!(bounds.clean > tx && bounds.visible > tx, "{bounds:?}");
}

#[test]
fn failing_store_quarantines_only_its_own_batches() {
    let (mut harness, client) = Machine::new().start_connected();
    let (tx, _) = harness.begin(client);
    record_as(&mut harness, client, to_record(tx, &["a"], vec![("bern", b"")])).unwrap();
    let other = record(&mut harness, client, &["b"]);
    harness.pass(4 * SECOND);
    let mut attempts = 0;
    for _ in 0..6_000 {
        for tx in leased(&mut harness, client, &["bern"]) {
            if tx == other {
                // The other part is left to an applier of the other store.
                assert_eq!(applied(&mut harness, client, tx, 0b01), Status::Recorded);
                assert_eq!(leased(&mut harness, client, &["rome"]), [other]);
                assert!(matches!(applied(&mut harness, client, tx, 0b10), Status::Committed(_)));
            } else {
                attempts += 1;
                assert_eq!(failed(&mut harness, client, tx, false), Status::Recorded);
            }
        }
        harness.pass(SECOND);
    }
    assert_eq!(attempts, 20, "with longer and longer pauses");
    let lines = list(&mut harness, client);
    assert!(lines.len() == 1 && lines[0].is_aside && lines[0].tx == tx, "{lines:?}");
    // The quarantined batch still holds back the clean bound.
    assert!(harness.clean_bound(client).clean < tx);
    assert_eq!(manage(&mut harness, client, tx, BatchAction::Retry), Status::Recorded);
    assert_eq!(leased(&mut harness, client, &["bern"]), [tx]);
}

#[test]
fn unreadable_batch_stays_quarantined_after_restart() {
    let (mut harness, client) = Machine::new().start_connected();
    let tx = record(&mut harness, client, &["a"]);
    harness.pass(4 * SECOND);
    assert_eq!(leased(&mut harness, client, &BOTH), [tx]);
    failed(&mut harness, client, tx, true);
    let (mut harness, client) = harness.restart();
    harness.pass(400 * SECOND);
    assert!(leased(&mut harness, client, &BOTH).is_empty());
    assert!(list(&mut harness, client)[0].is_aside);
}

#[test]
fn a_batch_is_given_to_one_applier_at_a_time() {
    let (mut harness, client) = Machine::new().start_connected();
    let tx = record(&mut harness, client, &["a"]);
    harness.pass(4 * SECOND);
    assert_eq!(leased(&mut harness, client, &BOTH), [tx]);
    harness.pass(9 * SECOND);
    assert!(leased(&mut harness, client, &BOTH).is_empty());
    harness.pass(2 * SECOND);
    assert!(leased(&mut harness, client, &BOTH).is_empty(), "an expired lease is a failure and starts the backoff");
    harness.pass(2 * SECOND);
    assert_eq!(leased(&mut harness, client, &BOTH), [tx]);
}

/// One lease request scans a bounded number of batches, and the next request continues from there.
#[test]
fn backlog_of_one_store_does_not_starve_another() {
    let (mut harness, client) = Machine::new().start_connected();
    for number in 0..(1_u32 << 14) + 10 {
        let (tx, _) = harness.begin(client);
        let parts = vec![("bern", &b""[..])];
        let asked = BatchRequest::Record(Box::new(to_record(tx, &[&number.to_string()], parts)));
        harness.send(client, |out, id| request::batch(out, id, &asked));
        harness.turn();
    }
    harness.settle_down();
    let tx = record(&mut harness, client, &["a"]);
    harness.pass(4 * SECOND);
    assert!(leased(&mut harness, client, &["rome"]).is_empty(), "not in one go");
    assert!(leased(&mut harness, client, &["paris"]).is_empty(), "another store has its own scan position");
    assert_eq!(leased(&mut harness, client, &["rome"]), [tx]);
}

/// A batch's age comes from the wall clock. After a step an applier may get it early, which is harmless, or a few
/// seconds late, because pointers pause or run at half speed after a step back.
#[test]
fn batch_is_applied_despite_a_clock_step() {
    for step_ms in [-3_600_000, -1_000, 1_000, 3_600_000] {
        let machine = Machine::new();
        let (mut harness, client) = machine.start_connected();
        let tx = record(&mut harness, client, &["a"]);
        machine.clock.step_wall_ms(step_ms);
        harness.pass(9 * SECOND);
        assert_eq!(leased(&mut harness, client, &BOTH), [tx], "{step_ms} ms");
        assert!(matches!(applied(&mut harness, client, tx, 0b11), Status::Committed(_)));
    }
}

/// A backlog is leased no faster than the configured rate, whatever the batch size and however low the rate.
#[test]
fn stale_batches_are_leased_at_the_configured_rate() {
    for (bytes_s, seconds) in [(10 << 10, 9..=14), (0, 60..=60)] {
        let mut machine = Machine::new();
        machine.options = Options { replay_bytes_s: bytes_s, ..machine.options.clone() };
        let (mut harness, client) = machine.start_connected();
        for number in 0..100 {
            let (tx, _) = harness.begin(client);
            let (key, writes) = (number.to_string(), vec![0; 512]);
            record_as(&mut harness, client, to_record(tx, &[&key], vec![("bern", &writes)])).unwrap();
        }
        harness.pass(4 * SECOND);
        let mut left = 100;
        let took = (0..60).find(|_| {
            let asked = BatchRequest::Lease { stores: vec!["bern"], max: 10, lease_ms: LEASE_MS };
            let BatchReply::Leased(lines) = ask(&mut harness, client, &asked) else { panic!() };
            left -= lines.len();
            for line in &lines {
                assert!(matches!(applied(&mut harness, client, line.tx, 1), Status::Committed(_)));
            }
            harness.pass(SECOND);
            left == 0
        });
        assert!(seconds.contains(&took.unwrap_or(60)), "{took:?} s at {bytes_s} bytes a second");
    }
}

#[test]
fn batch_over_the_limits_is_refused_and_not_recorded() {
    let (mut harness, client) = Machine::new().start_connected();
    let (tx, _) = harness.begin(client);
    let large = vec![0; (1 << 20) + 1];
    let many = vec![("bern", &b""[..]); BATCH_PARTS_MAX + 1];
    for parts in [vec![("bern", &large[..])], many, Vec::new()] {
        let refused = record_as(&mut harness, client, to_record(tx, &["a"], parts));
        assert!(matches!(refused, Err(CommitError::BatchSize { max: 0x10_0000, .. })), "{refused:?}");
    }
    assert!(list(&mut harness, client).is_empty());
    assert_eq!(harness.status_by(client, Op::Status, tx), Status::Open);
}

#[test]
fn record_repeated_with_other_writes_is_refused() {
    let (mut harness, mut client) = Machine::new().start_connected();
    let (tx, _) = harness.begin(client);
    let with = |keys, store, writes: &'static str| to_record(tx, keys, vec![(store, writes.as_bytes())]);
    // The first repetition arrives before the record is durable; the second round follows a restart.
    let first = BatchRequest::Record(Box::new(with(&["a", "b"], "bern", "x")));
    harness.send(client, |out, id| request::batch(out, id, &first));
    for _ in 0..2 {
        for other in [with(&["a", "b"], "bern", "y"), with(&["a", "b"], "rome", "x"), with(&["a"], "bern", "x")] {
            let refused = CommitError::NotInProgress { tx, ended: Status::Recorded };
            assert_eq!(record_as(&mut harness, client, other), Err(refused));
        }
        assert_eq!(record_as(&mut harness, client, with(&["b", "a"], "bern", "x")).unwrap().version, tx);
        (harness, client) = harness.restart();
    }
    harness.pass(5 * SECOND);
    assert_eq!(lease(&mut harness, client, &BOTH)[0].parts[0].writes.as_deref(), Some(&b"x"[..]));
}

#[test]
fn embedded_refuses_bad_store_names_and_other_writes() {
    let embedded = Embedded::in_memory(&crate::common::small()).unwrap();
    let tx = embedded.begin(&BeginOptions::default()).unwrap().first;
    let record = |store| embedded.batch(BatchRequest::Record(Box::new(to_record(tx, &["a"], vec![(store, b"x")]))));
    assert!(matches!(record(""), Err(EmbeddedError::Failed(Failure::InvalidArgument(_)))));
    assert!(matches!(record("bern"), Ok(BatchReply::Recorded(Ok(_)))));
    let refused = CommitError::NotInProgress { tx, ended: Status::Recorded };
    assert_eq!(record("rome").unwrap(), BatchReply::Recorded(Err(refused)));
}
