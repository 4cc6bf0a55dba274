//! `commit_and_begin`: the commit's outcome is never lost, and the next transaction sees the commit and never leaks.

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Waker};
use std::time::Duration;

use crate::fake::{Fake, Seen, Sequencer, Verdict};
use seriatim_client::{AsyncClient, Chained, Client, ClientOptions, Error, Outcome, Tx};
use seriatim_core::*;
use seriatim_kit::wait_until;
use seriatim_wire::*;
use tokio::runtime::Runtime;

const SHORT: BeginOptions = BeginOptions { kind: Kind::Short, timeout_ms: None, deferred: false, detached: false };
const COMMIT: (u8, u8) = (Op::Commit as u8, 0);
const BEGIN: (u8, u8) = (Op::Begin as u8, 0);
const CHAINED: (u8, u8) = (Op::Begin as u8, FLAG_CHAINED);

fn changes() -> ChangeSet {
    ChangeSet::of_writes([b"k".as_slice()])
}

/// A client, and a transaction that has written. The server's record of reads starts after the begin.
fn begun(fake: &Fake, options: ClientOptions) -> (Client, Tx) {
    let client = Client::connect(fake.address(), options).unwrap();
    let tx = client.begin(SHORT).unwrap();
    tx.write_pointer();
    fake.sequencer.lock().unwrap().reads.clear();
    (client, tx)
}

fn reads(fake: &Fake) -> Vec<Vec<(u8, u8)>> {
    fake.sequencer.lock().unwrap().reads.clone()
}

/// Passes the next `times` requests with this op to `hook`.
fn on_next(
    fake: &Fake,
    op: Op,
    mut times: u32,
    mut hook: impl FnMut(&mut Sequencer, u64, &mut Vec<u8>) -> Verdict + Send + 'static,
) {
    fake.sequencer.lock().unwrap().hook(Box::new(move |sequencer, request, id, out| {
        let is_meant = matches!((op, request), (Op::Begin, Request::Begin(_)) | (Op::Commit, Request::Commit(_)));
        if !is_meant || times == 0 {
            return Verdict::Serve;
        }
        times -= 1;
        hook(sequencer, id, out)
    }));
}

/// Commits, and checks that the next transaction sees the commit and is the only open one.
fn commit_and_check(fake: &Fake, client: &Client, tx: &Tx) -> Tx {
    let Chained { csn, next } = tx.commit_and_begin(&changes()).unwrap();
    let next = next.unwrap();
    assert_eq!(fake.status_of(tx.id()), Status::Committed(csn));
    assert!(next.is_visible(tx.id()));
    assert!(client.flush(Duration::MAX));
    assert_eq!((fake.status_of(next.id()), fake.open_transactions()), (Status::Open, 1));
    next
}

#[test]
fn one_write_carries_the_commit_and_the_begin() {
    let fake = Fake::unix();
    let (client, tx) = begun(&fake, ClientOptions::default());
    let _next = commit_and_check(&fake, &client, &tx);
    drop(tx);
    assert!(client.flush(Duration::MAX));
    assert_eq!(reads(&fake), [[COMMIT, CHAINED]]);
}

#[test]
fn next_transactions_keep_the_options_and_the_label() {
    let options = BeginOptions { deferred: true, timeout_ms: Some(7_000), ..SHORT };
    let begins = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&begins);
    let fake = Fake::with(move |_, request, _, _| {
        if let Request::Begin(begin) = request {
            seen.lock().unwrap().push((begin.options, begin.label.map(str::to_owned)));
        }
        Verdict::Serve
    });
    let client = Client::connect(fake.address(), ClientOptions::default()).unwrap();
    let mut tx = client.begin_as(options, "orders").unwrap();
    for _ in 0..2 {
        tx = commit_and_check(&fake, &client, &tx);
    }
    tx.commit(&changes()).unwrap();
    Runtime::new().unwrap().block_on(async {
        let tx = AsyncClient::sharing(client).unwrap().begin_as(options, "orders").await.unwrap();
        let next = tx.commit_and_begin(&changes()).await.unwrap().next.unwrap();
        assert!(next.is_visible(tx.id()));
    });
    assert_eq!(*begins.lock().unwrap(), vec![(options, Some("orders".to_owned())); 5]);
}

#[test]
fn old_server_gets_a_commit_and_then_a_begin() {
    let fake = Fake::tcp();
    fake.sequencer.lock().unwrap().features = Features::default();
    let (client, tx) = begun(&fake, ClientOptions::default());
    let _next = commit_and_check(&fake, &client, &tx);
    assert_eq!(reads(&fake), [[COMMIT], [BEGIN]]);
}

#[test]
fn reconnect_to_an_old_server_sends_no_chained_begin() {
    let fake = Fake::tcp();
    let client = Client::connect(fake.address(), ClientOptions { attempts_max: 1, ..Default::default() }).unwrap();
    // The client does not reconnect by itself for a detached transaction.
    let tx = client.begin(BeginOptions { detached: true, ..SHORT }).unwrap();
    fake.sequencer.lock().unwrap().features = Features::default();
    fake.restart();
    client.ping().unwrap_err();
    let _next = commit_and_check(&fake, &client, &tx);
    assert!(!reads(&fake).concat().contains(&CHAINED));
}

#[test]
fn long_transaction_begins_after_the_commit() {
    let fake = Fake::tcp();
    let client = Client::connect(fake.address(), ClientOptions::default()).unwrap();
    let tx = client.begin(BeginOptions { kind: Kind::Long, ..SHORT }).unwrap();
    let next = tx.commit_and_begin(&ChangeSet::default()).unwrap().next.unwrap();
    assert!(next.is_visible(tx.id()) && next.options().kind == Kind::Long);
    assert!(!reads(&fake).concat().contains(&CHAINED));
}

#[test]
fn refused_commit_aborts_only_the_next_transaction() {
    let fake = Fake::tcp();
    let (client, tx) = begun(&fake, ClientOptions::default());
    fake.sequencer.lock().unwrap().status.insert(tx.id(), Status::Refused);
    assert_eq!(tx.commit_and_begin(&changes()).unwrap_err().outcome(), Outcome::NotCommitted);
    assert!(client.flush(Duration::MAX));
    assert_eq!(fake.status_of(WritePointer(tx.id().0 + 1)), Status::Aborted);
    assert_eq!(fake.status_of(tx.id()), Status::Refused, "the caller rolls back first");
    assert_eq!(tx.abort().unwrap(), Status::Aborted);
}

#[test]
fn failed_begin_reports_the_commit() {
    let fake = Fake::tcp();
    let (_client, tx) = begun(&fake, ClientOptions::default());
    on_next(&fake, Op::Begin, u32::MAX, |_, id, out| {
        reply::error(out, id, &ErrorReply::new(ErrorCode::Overloaded, "full"));
        Verdict::Done
    });
    let Chained { csn, next } = tx.commit_and_begin(&changes()).unwrap();
    let error = next.unwrap_err();
    assert_eq!((error.outcome(), error.is_retryable()), (Outcome::Committed(csn), false));
    assert!(matches!(error, Error::NextBegin { cause, .. } if cause.is_retryable()));
}

#[test]
fn unanswered_begin_reports_the_commit() {
    let fake = Fake::tcp();
    let (_client, tx) = begun(&fake, ClientOptions { request_timeout: Duration::from_secs(1), ..Default::default() });
    on_next(&fake, Op::Begin, 1, |_, _, _| Verdict::Done);
    let next = tx.commit_and_begin(&changes()).unwrap().next;
    assert!(matches!(next, Err(Error::NextBegin { cause, .. }) if matches!(*cause, Error::TimedOut { .. })));
    assert_eq!(reads(&fake), [[COMMIT, CHAINED]]);
}

#[test]
fn full_queue_begins_after_the_commit() {
    let fake = Fake::tcp();
    let (client, tx) = begun(&fake, ClientOptions { calls_max: 1, ..ClientOptions::default() });
    commit_and_check(&fake, &client, &tx);
}

#[test]
fn next_sees_the_commit_after_a_lost_connection() {
    for (op, is_served) in [(Op::Commit, false), (Op::Commit, true), (Op::Begin, false)] {
        let fake = Fake::tcp();
        let (client, tx) = begun(&fake, ClientOptions::default());
        on_next(&fake, op, 1, move |_, _, _| if is_served { Verdict::ServeAndClose } else { Verdict::Close });
        commit_and_check(&fake, &client, &tx);
        assert_eq!(fake.sequencer.lock().unwrap().connections, 2);
    }
}

#[test]
fn begin_that_overtook_a_resent_commit_is_replaced() {
    let fake = Fake::tcp();
    let (client, tx) = begun(&fake, ClientOptions::default());
    on_next(&fake, Op::Commit, 1, |_, id, out| {
        reply::error(out, id, &ErrorReply::new(ErrorCode::ShuttingDown, "stopping"));
        Verdict::Done
    });
    let next = commit_and_check(&fake, &client, &tx);
    assert_eq!(next.id().0, tx.id().0 + 2);
}

#[test]
fn begin_whose_snapshot_lacks_the_commit_is_replaced() {
    let fake = Fake::tcp();
    let (client, tx) = begun(&fake, ClientOptions::default());
    let before = Arc::clone(&fake.sequencer.lock().unwrap().snapshot);
    on_next(&fake, Op::Begin, 1, move |sequencer, id, out| {
        reply::begin(out, id, sequencer.begin(1), &before, None);
        Verdict::Done
    });
    commit_and_check(&fake, &client, &tx);
}

#[test]
fn commit_in_doubt_is_unknown_and_begins_nothing() {
    let fake = Fake::tcp();
    let (_client, tx) = begun(&fake, ClientOptions { attempts_max: 2, ..ClientOptions::default() });
    on_next(&fake, Op::Commit, u32::MAX, |_, _, _| Verdict::Close);
    assert!(matches!(tx.commit_and_begin(&changes()), Err(Error::Unknown { .. })));
    assert_eq!(fake.seen().iter().filter(|seen| matches!(seen, Seen::Begin { .. })).count(), 1);
}

#[test]
fn cancelled_call_aborts_the_next_transaction() {
    let (fake, runtime) = (Fake::tcp(), Runtime::new().unwrap());
    let client = runtime.block_on(AsyncClient::connect(fake.address(), ClientOptions::default())).unwrap();
    let (tx, changes) = (runtime.block_on(client.begin(SHORT)).unwrap(), changes());
    fake.close_gate();
    let _entered = runtime.enter();
    assert!(pin!(tx.commit_and_begin(&changes)).poll(&mut Context::from_waker(Waker::noop())).is_pending());
    fake.open_gate();
    wait_until("the next one is aborted", || fake.status_of(WritePointer(tx.id().0 + 1)) == Status::Aborted);
    assert_eq!(fake.status_of(tx.id()), Status::Committed(CommitNumber(1)));
}

/// A begin that left before its commit would be replaced, and so show as an abort. The small block closes begin frames
/// early.
#[test]
fn threads_never_send_a_begin_before_its_commit() {
    let fake = Fake::unix();
    fake.sequencer.lock().unwrap().hello.limits.block = 2;
    let client = Client::connect(fake.address(), ClientOptions::default()).unwrap();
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
    assert!(!fake.seen().iter().any(|seen| matches!(seen, Seen::Abort(_))));
}
