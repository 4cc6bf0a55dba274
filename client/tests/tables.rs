//! The client of tables, with replies and calls that the conformance suite cannot make.

use std::io::Write as _;
use std::net::TcpListener;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use seriatim_client::tables::{Entry, Failure, FailureKind, FollowOptions, RunOptions, Selection, Tables};
use seriatim_client::{BoxError, Cause, ClientOptions, CommitNumber, Error, Isolation, StoreName, WritePointer};
use seriatim_wire::tables::replies::{Commit, Followed, Found, Reply};
use seriatim_wire::tables::{Action, Call, Follow, FollowAction, Step, Target, spare};
use seriatim_wire::{Features, FrameBuffer, HelloLimits, HelloReply, Op, SequencerId, VERSION};

const TX: WritePointer = WritePointer(7);
const BODY_BYTES: u32 = 64 << 10;
const START: &str = "0000000000000001:0";

/// A client of a server that takes one connection, and the transactions that it aborts. `script` may replace a reply.
fn open(
    mut script: impl FnMut(&Call<'_>) -> Option<Reply<'static>> + Send + 'static,
) -> (Tables, Receiver<WritePointer>) {
    let (listener, (aborted, aborts)) = (TcpListener::bind("127.0.0.1:0").unwrap(), mpsc::channel());
    let (address, limits) =
        (listener.local_addr().unwrap(), HelloLimits { body_bytes: BODY_BYTES, ..HelloLimits::default() });
    let hello = HelloReply { version: VERSION, store: SequencerId(1), boot: 1, server_time_ms: 0, limits };
    std::thread::spawn(move || {
        let (mut stream, mut frames) = (listener.accept().unwrap().0, FrameBuffer::new(BODY_BYTES));
        while frames.read_from(&mut stream).is_ok_and(|count| count > 0) {
            let mut out = Vec::new();
            while let Some(frame) = frames.next_frame().unwrap() {
                if frame.op == Op::Hello as u8 {
                    hello.encode_with(&mut out, frame.id, Features::TABLES);
                    continue;
                }
                let (wanted_spare, frame) = spare::split_request(&frame).unwrap();
                let (call, mut bytes) = (Call::decode(&frame).unwrap(), Vec::new());
                let mut reply = call.op().reply(&mut bytes, frame.id);
                if let Call::Transaction(Step { target: Target::Open(tx), action: Action::Abort, .. }) = call {
                    _ = aborted.send(tx);
                    usual_reply(&call).put(reply.body());
                } else {
                    script(&call).unwrap_or_else(|| usual_reply(&call)).put(reply.body());
                }
                reply.finish();
                if wanted_spare.is_some() {
                    spare::add_to_reply(&mut bytes, TX);
                }
                out.append(&mut bytes);
            }
            _ = stream.write_all(&out);
        }
    });
    let db = Tables::open(address, ClientOptions::default()).unwrap();
    db.set_reply_timeout(Duration::MAX);
    (db, aborts)
}

/// Each key is its own value, and each poll finds three commits.
fn usual_reply(call: &Call<'_>) -> Reply<'static> {
    let commit = |csn| Commit {
        position: format!("{START}{csn}"),
        tx: TX,
        at_ms: 0,
        label: "",
        writes: Vec::new(),
        effect: None,
    };
    let followed = match call {
        Call::Transaction(step) => {
            return found(match &step.action {
                Action::Get(read) => Found::Values(read.keys.iter().map(|key| Some(key.to_vec())).collect()),
                Action::Commit => Found::Committed(CommitNumber(1)),
                _ => Found::Nothing,
            });
        }
        Call::Follow(Follow { action: FollowAction::Poll(_), .. }) => {
            ("0000000000000001:9", Followed::Commits([1, 2, 3].map(commit).into()))
        }
        Call::Follow(Follow { action: FollowAction::FirstCopy(_), .. }) => (START, Followed::Copy(TX)),
        _ => (START, Followed::Nothing),
    };
    Reply::Follow(b"cursor", Ok(followed))
}

fn found(found: Found) -> Reply<'static> {
    Reply::Transaction(Ok((TX, found)))
}

fn lost() -> Failure {
    Failure::new(FailureKind::Lost, "lost\x1b").retry_after(0)
}

#[track_caller]
fn assert_aborted(aborts: &Receiver<WritePointer>) {
    assert_eq!(aborts.recv_timeout(Duration::from_secs(20)), Ok(TX));
}

#[test]
fn wrong_type_leaves_the_transaction_usable() {
    let (db, _) = open(|_| None);
    let result = db.run(|tx| {
        assert!(matches!(tx.get_as::<i64>("t", "many"), Err(Error::WrongType { key, .. }) if key == b"many"));
        assert!(matches!(tx.get_as::<String>("t", [0xff]), Err(Error::WrongType { .. })));
        tx.get_many_as::<i64>("t", &["-1", "2"])
    });
    assert_eq!(result.unwrap(), [Some(-1), Some(2)]);
    let entry = |value: &[u8]| Entry { key: b"k".into(), value: value.into() };
    assert_eq!((entry(&[0xff; 8]).counter().ok(), entry(b"1").counter().ok()), (Some(-1), None));
}

#[test]
fn requests_keep_to_a_small_frame_limit() {
    let (db, keys) = (open(|_| None).0.with_label(&"€".repeat(1000)), [[1; 16 << 10]; 9]);
    let result = db.run(|tx| {
        assert!(matches!(tx.put("t", "k", [0; BODY_BYTES as usize]), Err(Error::TooLarge { .. })));
        [65_000, 30_000, 30_000, 30_000, 1, 65_000].iter().try_for_each(|len| tx.put("t", "k", vec![0; *len]))?;
        tx.get_many("t", &keys)
    });
    assert_eq!(result.unwrap().len(), keys.len());
}

#[test]
fn only_a_transactions_own_failure_is_retried() {
    let mut failures = vec![lost()];
    let ((db, _), mut attempts) = (open(move |_| failures.pop().map(|it| Reply::Transaction(Err(it)))), 0);
    let result: Result<(), BoxError> = db.run(|tx| {
        attempts += 1;
        tx.get("t", "k").map_err(|_| "wrapped")?;
        Err(Error::Table(lost()).into()) // as from a nested run
    });
    assert_eq!((attempts, result.unwrap_err().to_string().as_str()), (2, r"lost\u{1b}"));
}

#[test]
fn panic_aborts_and_leaves_the_client_usable() {
    let (db, aborts) = open(|_| None);
    catch_unwind(AssertUnwindSafe(|| db.run(|tx| tx.get("t", "k").inspect(|_| panic!("a bug"))))).unwrap_err();
    assert_aborted(&aborts);
    db.get("t", "k").unwrap();
    assert!(aborts.try_recv().is_err());
}

#[test]
fn late_reply_to_a_begin_is_aborted() {
    let (release, released) = mpsc::channel();
    let (db, aborts) = open(move |_| released.recv().unwrap());
    assert!(matches!(db.with_request_timeout(Duration::ZERO).snapshot(), Err(Error::TimedOut { .. })));
    release.send(None).unwrap();
    assert_aborted(&aborts);
}

#[test]
fn malformed_reply_to_a_read_is_a_protocol_error() {
    for values in [vec![], vec![None, None]] {
        let (db, _) = open(move |_| Some(found(Found::Values(values.clone()))));
        assert!(matches!(db.get("t", "k"), Err(Error::Lost(Cause::Protocol(_)))));
    }
}

#[test]
fn malformed_reply_to_a_commit_leaves_it_in_doubt() {
    for reply in [found(Found::Nothing), Reply::Transaction(Ok((WritePointer(8), Found::Committed(CommitNumber(1)))))] {
        let (db, _) = open(move |call| {
            matches!(call, Call::Transaction(Step { action: Action::Commit, .. })).then(|| reply.clone())
        });
        let result = db.run(|tx| tx.put("t", "k", "v"));
        assert!(matches!(result, Err(Error::Unknown { tx: TX, cause: Cause::Protocol(_) })), "{result:?}");
    }
}

#[test]
fn follower_loses_no_commit_when_an_iteration_stops() {
    let mut follower = open(|_| None).0.follow(FollowOptions::default()).unwrap();
    let first = follower.commits().next().unwrap().unwrap();
    follower.acknowledge(first.position).unwrap();
    assert_eq!(follower.position(), first.position);
    assert_eq!(Vec::from_iter(follower.poll(Duration::MAX).unwrap().iter().map(|it| it.position.csn.0)), [2, 3]);
    follower.commits().next();
    follower.first_copy().unwrap();
    assert_eq!(follower.position().to_string(), START);
}

#[test]
fn resent_poll_has_the_new_cursor_and_the_remaining_wait() {
    let (mut again, (polled, polls)) = (Some(Failure::new(FailureKind::Again, "").retry_after(5)), mpsc::channel());
    let (db, _) = open(move |call| {
        let Call::Follow(Follow { cursor, action: FollowAction::Poll(wait_ms), .. }) = call else { return None };
        polled.send((cursor.to_vec(), *wait_ms)).unwrap();
        again.take().map(|again| Reply::Follow(b"newer", Err(again)))
    });
    db.follow(FollowOptions::default()).unwrap().poll(Duration::MAX).unwrap();
    let ((_, first_ms), (cursor, second_ms)) = (polls.recv().unwrap(), polls.recv().unwrap());
    assert_eq!((cursor.as_slice(), second_ms < first_ms), (b"newer".as_slice(), true));
}

#[test]
fn failed_settle_leaves_the_commit_in_doubt() {
    let result = open(|_| Some(Reply::Transaction(Err(Failure::new(FailureKind::Store, "down"))))).0.settle(TX);
    assert!(matches!(result, Err(Error::Unknown { tx: TX, .. })), "{result:?}");
}

/// A spare lasts for 100 ms, so on a busy machine it may take several transactions until one commits in a spare.
#[test]
fn lost_spare_is_replaced_within_the_attempt() {
    let (seen, requests) = mpsc::channel();
    let (db, aborts) = open(move |call| {
        let Call::Transaction(Step { writes, action, .. }) = call else { return None };
        let is_commit = *action == Action::Commit;
        if !writes.0.is_empty() {
            seen.send((is_commit, writes.0.to_vec())).unwrap();
        }
        (is_commit && !writes.0.is_empty()).then(|| Reply::Transaction(Err(lost())))
    });
    let options = RunOptions { attempts_max: 1, ..RunOptions::default() };
    let sent = (0..1000).find_map(|_| {
        assert_eq!(db.run_with(options, |tx| tx.put("t", "k", "v")).unwrap().attempts, 1);
        Some(Vec::from_iter(requests.try_iter())).filter(|sent| sent.len() > 1)
    });
    let sent = sent.expect("a transaction has used a spare");
    assert_eq!(sent, [(true, sent[0].1.clone()), (false, sent[0].1.clone())]);
    // The spare that has come with the failed commit stays unused.
    assert_aborted(&aborts);
}

#[test]
fn server_that_closes_without_a_word_may_use_tls() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        let mut stream = listener.accept().unwrap().0;
        stream.shutdown(std::net::Shutdown::Write).unwrap();
        _ = std::io::copy(&mut stream, &mut std::io::sink());
    });
    let error = Tables::open(address, ClientOptions::default()).unwrap_err();
    assert!(error.to_string().contains("turn on TLS"), "{error}");
}

#[track_caller]
fn assert_refused<T>(result: Result<T, Error>, way_out: &str) {
    let error = result.err();
    assert!(matches!(error, Some(Error::InvalidCall(message)) if message.contains(way_out)), "{error:?}");
}

#[test]
fn call_beside_a_transaction_needs_independent() {
    let ((db, _aborts), (second, _)) = (open(|_| None), open(|_| None));
    let (earlier, holder) = (db.snapshot().unwrap(), StoreName::new("holder").unwrap());
    let result = db.run(|_| {
        for db in [&db, &second] {
            assert_refused(db.get("t", "k"), "independent");
            assert_refused(db.put("t", "k", "v"), "independent");
            assert_refused(db.snapshot(), "independent");
            assert_refused(db.run(|inner| inner.get("t", "k")), "independent");
            assert_refused(db.tables(), "independent");
            assert_refused(db.follow(FollowOptions::default()), "independent");
            assert_refused(db.remove_holder(&holder), "independent");
            assert_refused(db.wait_for_change("t", "k", None, Duration::ZERO), "independent");
        }
        earlier.get("t", "k")?;
        db.independent().run(|inner| inner.get("t", "k"))
    });
    result.unwrap();
}

#[test]
fn runs_and_single_writes_are_serializable_by_default() {
    let (begun, begins) = mpsc::channel();
    let (db, _aborts) = open(move |call| {
        if let Call::Transaction(Step { target: Target::New(begin), .. }) = call {
            begun.send(begin.is_serializable).unwrap();
        }
        None
    });
    db.put("t", "k", "v").unwrap();
    db.run(|tx| tx.get("t", "k")).unwrap();
    db.run_with(RunOptions { isolation: Isolation::Snapshot, ..RunOptions::default() }, |tx| tx.get("t", "k")).unwrap();
    assert_eq!(Vec::from_iter(begins.try_iter()), [true, true, false]);
}

#[test]
fn range_that_is_probably_a_mistake_is_refused() {
    let ((db, _aborts), all) = (open(|_| None), || Selection::table("t"));
    for selection in [all(), all().prefix(""), all().tuple_prefix(()), all().prefix("").end("z"), all().start("")] {
        assert_refused(db.run(|tx| tx.delete_range(&selection)), "empty_table");
    }
    assert_refused(db.count(&all().prefix("a/").end("5")), "whole keys");
    assert_refused(db.run(|tx| tx.scan("t").prefix("a/").start("5").next().transpose()), "whole keys");
}

#[test]
fn fingerprint_needs_a_run_with_a_key() {
    let db = open(|_| None).0.with_fingerprint("body");
    assert_refused(db.run(|tx| tx.get("t", "k")), "with_idempotency_key");
    assert_refused(db.with_idempotency_key("key").put("t", "k", "v"), "leave out");
}
