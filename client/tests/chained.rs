//! `commit_and_begin`: the commit's outcome is never lost, and the next transaction sees the commit and never leaks.

use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use crate::support::*;
use seriatim_client::{AsyncClient, Chained, Client, ClientOptions, Error, Outcome, Tx};
use seriatim_core::*;
use seriatim_kit::{ALWAYS, ScriptedServer, Verdict, wait_until};
use seriatim_wire::*;
use tokio::runtime::Runtime;

const COMMIT: (Op, u8) = (Op::Commit, 0);
const BEGIN: (Op, u8) = (Op::Begin, 0);
const CHAINED: (Op, u8) = (Op::Begin, FLAG_CHAINED);
/// The features of a table server's built-in sequencer.
const BUILT_IN: Features = Features(0b111_1010_1100);

/// A server, a client, and a transaction that has written. The server's record of reads starts after the begin.
fn begun(server: ScriptedServer, options: ClientOptions) -> (ScriptedServer, Client, Tx) {
    let client = connect_with(&server, options);
    let tx = client.begin(SHORT).unwrap();
    tx.write_pointer();
    server.take_reads();
    (server, client, tx)
}

/// Commits, and checks that the next transaction sees the commit and is the only open one.
fn commit_and_check(server: &ScriptedServer, client: &Client, tx: &Tx) -> Tx {
    let Chained { csn, next } = tx.commit_and_begin(&changes()).unwrap();
    let next = next.unwrap();
    assert_eq!(server.sequencer.status(tx.id()), Status::Committed(csn));
    assert!(next.is_visible(tx.id()));
    assert!(client.flush(Duration::MAX));
    assert_eq!((server.sequencer.status(next.id()), server.sequencer.unended().len()), (Status::Open, 1));
    next
}

#[test]
fn one_write_carries_the_commit_and_the_begin() {
    let (server, client, tx) = begun(ScriptedServer::unix(), ClientOptions::default());
    let _next = commit_and_check(&server, &client, &tx);
    drop(tx);
    assert!(client.flush(Duration::MAX));
    assert_eq!(server.take_reads(), [[COMMIT, CHAINED]]);
}

#[test]
fn next_transactions_keep_the_options_and_the_label() {
    let options = BeginOptions { deferred: true, timeout_ms: Some(7_000), ..SHORT };
    let (server, client) = connected();
    let mut tx = client.begin_as(options, "orders").unwrap();
    for _ in 0..2 {
        tx = commit_and_check(&server, &client, &tx);
    }
    tx.commit(&changes()).unwrap();
    Runtime::new().unwrap().block_on(async {
        let tx = AsyncClient::sharing(client).unwrap().begin_as(options, "orders").await.unwrap();
        let next = tx.commit_and_begin(&changes()).await.unwrap().next.unwrap();
        assert!(next.is_visible(tx.id()));
    });
    let begins = server.requests(|request| match request {
        Request::Begin(begin) => Some((begin.options, begin.label.map(str::to_owned))),
        _ => None,
    });
    assert_eq!(begins, vec![(options, Some("orders".to_owned())); 5]);
}

#[test]
fn built_in_sequencer_gets_a_commit_and_then_a_begin() {
    let server = ScriptedServer::tcp();
    server.greeting().features = BUILT_IN;
    let (server, client, tx) = begun(server, ClientOptions::default());
    let _next = commit_and_check(&server, &client, &tx);
    assert_eq!(server.take_reads(), [[COMMIT], [BEGIN]]);
}

#[test]
fn reconnect_to_a_built_in_sequencer_sends_no_chained_begin() {
    let (server, client) = connected_with(ClientOptions { attempts_max: 1, ..Default::default() });
    // The client does not reconnect by itself for a detached transaction.
    let tx = client.begin(BeginOptions { detached: true, ..SHORT }).unwrap();
    server.greeting().features = BUILT_IN;
    server.restart();
    client.ping().unwrap_err();
    let _next = commit_and_check(&server, &client, &tx);
    assert!(!server.take_reads().concat().contains(&CHAINED));
}

#[test]
fn long_transaction_begins_after_the_commit() {
    let (server, client) = connected();
    let tx = client.begin(BeginOptions { kind: Kind::Long, ..SHORT }).unwrap();
    let next = tx.commit_and_begin(&ChangeSet::default()).unwrap().next.unwrap();
    assert!(next.is_visible(tx.id()) && next.options().kind == Kind::Long);
    assert!(!server.take_reads().concat().contains(&CHAINED));
}

#[test]
fn refused_commit_aborts_only_the_next_transaction() {
    let (server, client, tx) = begun(ScriptedServer::tcp(), ClientOptions::default());
    server.sequencer.another_ends(tx.id(), Status::Refused);
    assert_eq!(tx.commit_and_begin(&changes()).unwrap_err().outcome(), Outcome::NotCommitted);
    assert!(client.flush(Duration::MAX));
    assert_eq!(server.sequencer.last_status(), Status::Aborted);
    assert_eq!(server.sequencer.status(tx.id()), Status::Refused, "the caller rolls back first");
    assert_eq!(tx.abort_after_rollback().unwrap(), Status::Aborted);
}

#[test]
fn failed_begin_reports_the_commit() {
    let (server, _client, tx) = begun(ScriptedServer::tcp(), ClientOptions::default());
    server.on(Op::Begin, ALWAYS, Verdict::Error(ErrorCode::Overloaded));
    let Chained { csn, next } = tx.commit_and_begin(&changes()).unwrap();
    let error = next.unwrap_err();
    assert_eq!((error.outcome(), error.is_retryable()), (Outcome::Committed(csn), false));
    assert!(matches!(error, Error::NextBegin { cause, .. } if cause.is_retryable()));
}

#[test]
fn unanswered_begin_reports_the_commit() {
    let (server, _client, tx) =
        begun(ScriptedServer::tcp(), ClientOptions { request_timeout: Duration::from_secs(1), ..Default::default() });
    server.on(Op::Begin, 1, Verdict::Done);
    let next = tx.commit_and_begin(&changes()).unwrap().next;
    assert!(matches!(next, Err(Error::NextBegin { cause, .. }) if matches!(*cause, Error::TimedOut { .. })));
    assert_eq!(server.take_reads(), [[COMMIT, CHAINED]]);
}

#[test]
fn full_queue_begins_after_the_commit() {
    let (server, client, tx) = begun(ScriptedServer::tcp(), ClientOptions { calls_max: 1, ..ClientOptions::default() });
    commit_and_check(&server, &client, &tx);
}

#[test]
fn next_sees_the_commit_after_a_lost_connection() {
    for (op, is_served) in [(Op::Commit, false), (Op::Commit, true), (Op::Begin, false)] {
        let (server, client, tx) = begun(ScriptedServer::tcp(), ClientOptions::default());
        server.on(op, 1, if is_served { Verdict::ServeAndClose } else { Verdict::Close });
        commit_and_check(&server, &client, &tx);
        assert_eq!(server.connections(), 2);
    }
}

#[test]
fn begin_that_overtook_a_resent_commit_is_replaced() {
    let (server, client, tx) = begun(ScriptedServer::tcp(), ClientOptions::default());
    server.on(Op::Commit, 1, Verdict::Error(ErrorCode::ShuttingDown));
    let next = commit_and_check(&server, &client, &tx);
    assert_eq!(next.id().0, tx.id().0 + 2);
}

#[test]
fn begin_whose_snapshot_lacks_the_commit_is_replaced() {
    let (server, client, tx) = begun(ScriptedServer::tcp(), ClientOptions::default());
    let before = server.sequencer.snapshot();
    server.script(Op::Begin, 1, move |call| {
        let first = call.sequencer.begin(SHORT, 1, None).unwrap().first;
        reply::begin(call.out, call.id, Block { first, count: 1 }, &before, None);
        Verdict::Done
    });
    commit_and_check(&server, &client, &tx);
}

#[test]
fn commit_in_doubt_is_unknown_and_begins_nothing() {
    let (server, _client, tx) =
        begun(ScriptedServer::tcp(), ClientOptions { attempts_max: 2, ..ClientOptions::default() });
    server.on(Op::Commit, ALWAYS, Verdict::Close);
    assert!(matches!(tx.commit_and_begin(&changes()), Err(Error::Unknown { .. })));
    assert_eq!(server.count(Op::Begin), 1);
}

#[test]
fn cancelled_call_aborts_the_next_transaction() {
    let (server, client, runtime) = connected_async();
    let (tx, changes) = (runtime.block_on(client.begin(SHORT)).unwrap(), changes());
    server.pause();
    let _entered = runtime.enter();
    assert!(pin!(tx.commit_and_begin(&changes)).poll(&mut Context::from_waker(Waker::noop())).is_pending());
    server.resume();
    wait_until("the next one is aborted", || server.sequencer.status(WritePointer(tx.id().0 + 1)) == Status::Aborted);
    assert_eq!(server.sequencer.status(tx.id()), Status::Committed(CommitNumber(1)));
}

/// A begin that left before its commit would be replaced, and so show as an abort. The small block closes begin frames
/// early.
#[test]
fn threads_never_send_a_begin_before_its_commit() {
    let server = ScriptedServer::unix();
    server.greeting().limits.block = 2;
    let client = connect(&server);
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                let mut tx = client.begin(SHORT).unwrap();
                for _ in 0..100 {
                    let next = tx.commit_and_begin(&changes()).unwrap().next.unwrap();
                    assert!(next.is_visible(tx.id()));
                    tx = next;
                }
                tx.commit(&changes()).unwrap();
            });
        }
    });
    assert!(client.flush(Duration::MAX));
    assert_eq!(server.count(Op::Abort), 0);
}
