//! What each method does while nothing fails.

use std::time::Duration;

use seriatim_core::{BeginOptions, Kind, WritePointer};
use seriatim_tephra::{InProgressKind, SnapshotFile};
use seriatim_wire::{AlarmInfo, Alarms, Op, Reply};

use super::client::{Answer, Value};
use super::*;

fn boolean(value: bool) -> Answer {
    Answer::Returned(Value::fields(&[Value::Bool(value)]))
}

#[test]
fn every_start_begins_its_kind_with_its_timeout() {
    let mut settings = options();
    settings.timeout_ms = 7_000;
    let (mut server, client) = gateway_with(&Machine::new(), &settings);
    let (name, seconds) = (Value::text("c"), Value::I32(3));
    let starts = [
        ("startShortTimeout", vec![seconds.clone()], 1),
        ("startShortWithTimeout", vec![seconds.clone()], 1),
        ("startShortWithClientIdAndTimeOut", vec![name.clone(), seconds], 1),
        ("startShort", vec![], 1),
        ("startShortClientId", vec![name.clone()], 1),
        ("startLong", vec![], 2),
        ("startLongClientId", vec![name], 2),
    ];
    let all = starts.map(|(method, arguments, kind)| {
        let started = server.call(client, method, &arguments).value();
        assert_eq!(
            (started.get(6), started.number(WRITE_POINTER)),
            (Some(&Value::I32(kind)), id(&started)),
            "{method}"
        );
        id(&started)
    });
    for expired in [3, 5] {
        server.pass(Duration::from_secs(4));
        assert_eq!(server.call(client, "invalidTxSize", &[]).value(), Value::I32(expired));
    }
    let last = server.start_short(client);
    assert_eq!((last.numbers(INVALID), last.numbers(IN_PROGRESS)), (all[..5].to_vec(), all[5..].to_vec()));
    assert_eq!(last.number(FIRST_SHORT), i64::MAX);
    assert_eq!(server.start_short(client).number(FIRST_SHORT), id(&last));
    assert_eq!(server.commit_or_throw(client, all[0]).thrown(), NOT_IN_PROGRESS);
}

#[test]
fn bad_start_is_an_illegal_argument() {
    let (mut server, client) = gateway(&Machine::new());
    let timeouts = [-1, 0, 86_401].map(|seconds| ("startShortWithTimeout", vec![Value::I32(seconds)]));
    for (method, arguments) in timeouts.into_iter().chain([("startShortClientId", vec![])]) {
        let Answer::Thrown(1, exception) = server.call(client, method, &arguments) else { panic!("{arguments:?}") };
        assert_eq!(exception.get(2), Some(&Value::text("java.lang.IllegalArgumentException")));
    }
    assert!(server.call(client, "startShortTimeout", &[Value::I32(0)]).failed().contains("timeout"));
}

#[test]
fn conflict_names_key_and_winner_at_check_and_commit() {
    let (mut server, client) = gateway(&Machine::new());
    let (checked, unchecked) = (server.checked(client, &["a", "row\n"]), id(&server.start_short(client)));
    server.committed(client, &["row\n"]);
    let conflict =
        |tx| Answer::Thrown(CONFLICT, Value::fields(&[Value::I64(tx), Value::text(r"row\x0A"), Value::text("7@host")]));
    assert_eq!(server.commit_or_throw(client, checked), conflict(checked));
    assert_eq!(server.check(client, unchecked, &["row\n"]), conflict(unchecked));
    // Tephra itself would commit both now, unchecked.
    assert_eq!([checked, unchecked].map(|tx| server.commit_or_throw(client, tx).thrown()), [CONFLICT; 2]);
}

#[test]
fn last_check_counts_and_a_commit_without_one_passes() {
    let (mut server, client) = gateway(&Machine::new());
    let (twice, never) = (server.checked(client, &["a"]), id(&server.start_short(client)));
    assert_eq!(server.check(client, twice, &["b"]), Answer::Void);
    server.committed(client, &["a"]);
    assert_eq!([twice, never].map(|tx| server.commit_or_throw(client, tx)), [Answer::Void, Answer::Void]);
}

#[test]
fn old_clients_get_booleans() {
    let (mut server, client) = gateway(&Machine::new());
    let [first, second] = [(); 2].map(|()| server.call(client, "startShort", &[]).value());
    for transaction in [&first, &second] {
        assert_eq!(server.call(client, "canCommitTx", &[transaction.clone(), keys(&["k"])]), boolean(true));
    }
    assert_eq!(server.call(client, "commitTx", std::slice::from_ref(&first)), boolean(true));
    assert_eq!(server.call(client, "canCommitTx", &[second.clone(), keys(&["k"])]), boolean(false));
    assert_eq!(server.call(client, "commitTx", &[second]), boolean(false));
    assert_eq!(server.call(client, "commitTx", &[first]).thrown(), NOT_IN_PROGRESS);
}

#[test]
fn long_transaction_commits_without_its_changes() {
    let (mut server, client) = gateway(&Machine::new());
    let long = id(&server.call(client, "startLong", &[]).value());
    server.committed(client, &["k"]);
    assert_eq!(server.check(client, long, &["k"]), Answer::Void);
    assert_eq!(server.commit_or_throw(client, long), Answer::Void);
}

#[test]
fn change_set_over_the_limit_ends_the_attempt_at_once() {
    let mut machine = Machine::new();
    (machine.options.limits.change_ids_max, machine.options.limits.change_ids_warn) = (2, 2);
    let (mut server, client) = gateway(&machine);
    let tx = id(&server.start_short(client));
    let text = Value::text("a change set of 3 IDs is over the limit of 2");
    assert_eq!(server.check(client, tx, &["a", "b", "c"]), Answer::Thrown(NOT_IN_PROGRESS, Value::fields(&[text])));
    assert_eq!(server.commit_or_throw(client, tx).thrown(), CONFLICT);
}

#[test]
fn checkpoints_keep_the_snapshot_and_end_with_their_owner() {
    let (mut server, client) = gateway(&Machine::new());
    let (invalid, open) = (server.invalidated(client), id(&server.start_short(client)));
    let Value::Struct(mut started) = server.start_short(client) else { panic!() };
    started.insert(9, Value::I32(2));
    let started = Value::Struct(started);
    server.committed(client, &[]);
    // The second call repeats the first, as after a lost reply.
    let [first, second] = [(); 2].map(|()| server.call(client, "checkpoint", std::slice::from_ref(&started)).value());
    let pointers = [first.number(WRITE_POINTER), second.number(WRITE_POINTER)];
    assert!(id(&started) < pointers[0] && pointers[0] < pointers[1]);
    assert_eq!((first.numbers(CHECKPOINTS), second.numbers(CHECKPOINTS)), (pointers[..1].to_vec(), pointers.to_vec()));
    assert!([1, 2, 3, 4, 5, 6, 9].iter().all(|field| second.get(*field) == started.get(*field)));
    assert_eq!((second.numbers(INVALID), second.numbers(IN_PROGRESS)), (vec![invalid], vec![open]));
    let reader = server.start_short(client);
    assert_eq!(reader.numbers(IN_PROGRESS), [open, id(&started), pointers[0], pointers[1]]);
    assert_eq!(server.commit_or_throw(client, id(&started)), Answer::Void);
    assert_eq!(server.start_short(client).numbers(IN_PROGRESS), [open, id(&reader)]);
    assert_eq!(server.call(client, "checkpoint", &[second]).thrown(), NOT_IN_PROGRESS);
}

#[test]
fn abort_clears_an_invalid_short_and_invalidates_a_long() {
    let (mut server, client) = gateway(&Machine::new());
    let (short, committed) = (server.invalidated(client), server.committed(client, &[]));
    let long = id(&server.call(client, "startLong", &[]).value());
    for tx in [short, committed, long, long + 1, -1] {
        assert_eq!(server.call(client, "abortTx", &[Value::fields(&[Value::I64(tx)])]), Answer::Void);
    }
    let next = server.start_short(client);
    assert_eq!((next.numbers(INVALID), next.numbers(IN_PROGRESS)), (vec![long], vec![]));
    assert_eq!(server.call(client, "invalidateTx", &[Value::I64(committed)]).value(), Value::Bool(false));
}

/// Phoenix builds a fence from this list: a writer that is missing would be missing from a new index.
#[test]
fn in_progress_list_has_writers_whose_begin_is_not_durable() {
    let (mut server, client) = gateway(&Machine::new());
    let durable = id(&server.start_short(client));
    server.stall_disk(true);
    let clients = [(); 3].map(|()| {
        let client = server.open_tephra();
        server.send_call(client, "startShort", &[]);
        server.settle_down();
        client
    });
    assert_eq!(clients.map(|client| server.answer(client)), [None, None, None], "a start waits for the disk");
    server.stall_disk(false);
    let [first, second, fence] = clients.map(|client| server.await_answer(client).value());
    assert!(fence.number(READ_POINTER) < durable);
    assert_eq!(fence.numbers(IN_PROGRESS), [durable, id(&first), id(&second)]);
    assert_eq!(first.numbers(IN_PROGRESS), [durable]);
}

#[test]
fn truncation_reports_what_it_removed() {
    let (mut server, client) = gateway(&Machine::new());
    let [a, b, c] = [(); 3].map(|()| {
        server.pass(Duration::from_millis(5));
        server.invalidated(client)
    });
    let open = id(&server.start_short(client));
    for (method, argument, expected) in [
        ("truncateInvalidTx", Value::Set(vec![Value::I64(b), Value::I64(open)]), true),
        ("truncateInvalidTx", Value::Set(vec![Value::I64(b)]), false),
        ("truncateInvalidTxBefore", Value::I64(-1), false),
        ("truncateInvalidTxBefore", Value::I64(a / 1_000_000 + 1), true),
    ] {
        assert_eq!(server.call(client, method, std::slice::from_ref(&argument)), boolean(expected), "{argument:?}");
    }
    assert_eq!(server.call(client, "truncateInvalidTxBefore", &[Value::I64(i64::MAX)]).thrown(), 1);
    assert_eq!(server.start_short(client).numbers(INVALID), [c]);
}

#[test]
fn truncation_of_more_than_the_ring_holds_succeeds() {
    let mut machine = Machine::new();
    machine.options.limits.event_ring_slots = 16;
    let (mut server, client) = gateway(&machine);
    let all = Value::Set((0..100).map(|_| Value::I64(server.invalidated(client))).collect());
    assert_eq!(server.call(client, "truncateInvalidTx", &[all]), boolean(true));
    assert_eq!(server.call(client, "invalidTxSize", &[]).value(), Value::I32(0));
}

#[test]
fn admin_calls_need_their_switch() {
    let (mut server, client) = gateway_with(&Machine::new(), &TephraOptions::new(options().listen));
    let invalid = server.invalidated(client);
    let (set, time) = (Value::Set(vec![Value::I64(invalid)]), Value::I64(i64::MAX));
    for (method, arguments) in
        [("resetState", vec![]), ("truncateInvalidTx", vec![set]), ("truncateInvalidTxBefore", vec![time])]
    {
        assert!(server.call(client, method, &arguments).failed().contains("--tephra-admin"));
    }
    assert_eq!(server.call(client, "pruneNow", &[]), Answer::Void);
    assert_eq!(server.call(client, "status", &[]).value(), Value::text("OK"));
    assert_eq!(server.start_short(client).numbers(INVALID), [invalid]);
}

#[test]
fn snapshot_lists_open_and_invalid_pointers_until_a_reset() {
    let (mut server, client) = gateway(&Machine::new());
    let (invalid, short) = (server.invalidated(client), server.start_short(client));
    let long = id(&server.call(client, "startLong", &[]).value());
    let checkpoint = server.call(client, "checkpoint", std::slice::from_ref(&short)).value().number(WRITE_POINTER);
    let snapshot = |server: &mut Harness| {
        let Value::Bytes(bytes) = server.call(client, "getSnapshot", &[]).value() else { panic!() };
        SnapshotFile::decode(&bytes).unwrap()
    };
    let file = snapshot(&mut server);
    let listed: Vec<_> =
        file.in_progress.iter().map(|open| (open.pointer.0 as i64, open.kind, open.checkpoints.len())).collect();
    use InProgressKind::*;
    assert_eq!(listed, [(id(&short), Short, 1), (long, Long, 0), (checkpoint, Checkpoint, 0)]);
    assert_eq!(file.invalid, [WritePointer(invalid as u64)]);
    assert!((29_900..=30_000).contains(&(file.in_progress[0].expires_ms - file.time_ms)));
    assert_eq!(server.call(client, "resetState", &[]), Answer::Void);
    assert_eq!(snapshot(&mut server).excluded().count(), 0);
    assert_eq!(server.start_short(client).numbers(INVALID), [0; 0]);
    assert_eq!(server.commit_or_throw(client, id(&short)).thrown(), NOT_IN_PROGRESS);
}

#[test]
fn long_invalid_list_is_sent_whole_and_raises_an_alarm() {
    let mut machine = Machine::new();
    machine.options.limits.open_max = 1 << 20;
    let (mut server, client) = gateway(&machine);
    let native = server.connect(1);
    let begin = server.send_begin(
        native,
        BeginOptions { kind: Kind::Long, timeout_ms: Some(1), ..Default::default() },
        500_000,
    );
    server.pass(Duration::from_secs(15));
    assert_eq!(server.reply(native, begin, |reply| matches!(reply, Reply::Begin(Ok(_)))), Some(true));
    let is_raised =
        |server: &Harness| Alarms(server.pipeline.counts().alarms.get()).contains(AlarmInfo::TEPHRA_INVALID_LIST);
    assert!(is_raised(&server));
    let invalid = server.start_short(client).numbers(INVALID);
    assert!(invalid.iter().copied().eq(invalid[0]..invalid[0] + 500_000));
    server.send_pointers(native, Op::Truncate, WritePointer(invalid[0] as u64));
    server.pass(Duration::from_millis(200));
    assert!(!is_raised(&server));
}

#[test]
fn truncation_keeps_a_checkpoint_that_it_does_not_cover() {
    let (mut server, client) = gateway(&Machine::new());
    let started = server.start_short(client);
    server.pass(Duration::from_millis(5));
    let (tx, checkpoint) = (id(&started), server.call(client, "checkpoint", &[started]).value().number(WRITE_POINTER));
    server.call(client, "invalidateTx", &[Value::I64(tx)]);
    let set = |all: &[i64]| Value::Set(all.iter().copied().map(Value::I64).collect());
    assert_eq!(server.call(client, "truncateInvalidTx", &[set(&[tx])]), boolean(false));
    assert_eq!(server.call(client, "truncateInvalidTxBefore", &[Value::I64(checkpoint / 1_000_000)]), boolean(false));
    assert_eq!(server.start_short(client).numbers(INVALID), [tx, checkpoint]);
    assert_eq!(server.call(client, "truncateInvalidTx", &[set(&[checkpoint, tx])]), boolean(true));
    assert_eq!(server.start_short(client).numbers(INVALID), [0; 0]);
}
