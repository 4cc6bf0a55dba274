//! What ends a call early: a time limit of its own, the reply timeout, and closing the client.

use std::time::Duration;

use crate::fake::{Fake, Seen, Verdict};
use seriatim_client::{AsyncClient, Cause, Client, ClientOptions, Error};
use seriatim_core::{BeginOptions, ChangeSet, CommitNumber, Status, WritePointer};
use seriatim_kit::wait_until;
use seriatim_wire::Request;
use tokio::runtime::Runtime;

const SHORTLY: Duration = Duration::from_millis(30);

fn connect(fake: &Fake) -> Client {
    Client::connect(fake.address(), ClientOptions { request_timeout: Duration::MAX, ..ClientOptions::default() })
        .unwrap()
}

/// A server that never answers the first commit.
fn losing_a_commit() -> Fake {
    let mut is_first = true;
    Fake::with(move |_, request, _, _| match request {
        Request::Commit(_) if std::mem::take(&mut is_first) => Verdict::Done,
        _ => Verdict::Serve,
    })
}

fn connections(fake: &Fake) -> usize {
    fake.seen().iter().filter(|seen| matches!(seen, Seen::Hello { .. })).count()
}

fn has_commit(fake: &Fake) -> bool {
    fake.seen().iter().any(|seen| matches!(seen, Seen::Commit(_)))
}

#[test]
fn short_call_keeps_connection_and_late_begin_is_aborted() {
    let fake = Fake::tcp();
    let client = connect(&fake);
    let before = client.begin(BeginOptions::default()).unwrap().leave_open();
    fake.close_gate();
    let error = client.with_request_timeout(SHORTLY).begin(BeginOptions::default()).unwrap_err();
    assert!(matches!(error, Error::TimedOut { after: SHORTLY, sent: true }), "{error:?}");
    fake.open_gate();
    client.ping().unwrap();
    wait_until("the late begin is aborted", || fake.status_of(WritePointer(before.0 + 1)) == Status::Aborted);
    assert_eq!(connections(&fake), 1);
}

#[test]
fn transaction_has_a_request_timeout_of_its_own() {
    let fake = losing_a_commit();
    let tx = connect(&fake).begin(BeginOptions::default()).unwrap();
    tx.set_request_timeout(SHORTLY);
    assert!(matches!(tx.commit(&ChangeSet::default()), Err(Error::Unknown { cause: Cause::Silent, .. })));
}

#[test]
fn task_has_a_request_timeout_of_its_own() {
    let fake = Fake::tcp();
    let client = AsyncClient::sharing(connect(&fake)).unwrap().with_request_timeout(SHORTLY);
    fake.close_gate();
    let error = Runtime::new().unwrap().block_on(client.status(WritePointer(1))).unwrap_err();
    assert!(matches!(error, Error::TimedOut { after: SHORTLY, .. }), "{error:?}");
}

#[test]
fn reply_timeout_resends_on_a_new_connection() {
    for is_async in [false, true] {
        let fake = losing_a_commit();
        let client = connect(&fake);
        let (tx, changes) = (client.begin(BeginOptions::default()).unwrap().leave_open(), ChangeSet::default());
        let tasks = is_async.then(|| AsyncClient::sharing(client.clone()).unwrap());
        client.set_reply_timeout(Some(10 * SHORTLY));
        let committed = match tasks {
            Some(client) => Runtime::new().unwrap().block_on(client.commit(tx, &changes)),
            None => client.commit(tx, &changes),
        };
        assert_eq!(committed.unwrap(), CommitNumber(1));
        assert!(connections(&fake) > 1);
    }
}

#[test]
fn timed_out_call_leaves_connection_to_reply_timeout() {
    let fake = losing_a_commit();
    let options = ClientOptions { request_timeout: SHORTLY, ..ClientOptions::default() };
    let hasty = Client::connect(fake.address(), options).unwrap();
    hasty.set_reply_timeout(Some(Duration::MAX));
    assert!(matches!(hasty.commit(WritePointer(1), &ChangeSet::default()), Err(Error::Unknown { .. })));
    hasty.set_request_timeout(Duration::MAX);
    hasty.ping().unwrap();
    assert_eq!(connections(&fake), 1);
}

#[test]
fn close_leaves_commit_unknown_and_fails_later_calls() {
    let fake = losing_a_commit();
    let client = connect(&fake);
    let tx = client.begin(BeginOptions::default()).unwrap();
    let committer = std::thread::spawn(move || tx.commit(&ChangeSet::default()));
    wait_until("the commit arrives", || has_commit(&fake));
    let dropped = client.begin(BeginOptions::default()).unwrap().id();
    client.close();
    assert_eq!(fake.status_of(dropped), Status::Aborted);
    assert!(matches!(committer.join().unwrap(), Err(Error::Unknown { cause: Cause::ClientClosed, .. })));
    let error = client.ping().unwrap_err();
    assert!(matches!(error, Error::Connect { cause: Cause::ClientClosed, .. }) && !error.is_retryable(), "{error:?}");
}

#[test]
fn close_ends_the_calls_of_tasks() {
    let (fake, runtime) = (losing_a_commit(), Runtime::new().unwrap());
    let client = AsyncClient::sharing(connect(&fake)).unwrap();
    let tx = runtime.block_on(client.begin(BeginOptions::default())).unwrap();
    let committer = runtime.spawn(async move { tx.commit(&ChangeSet::default()).await });
    wait_until("the commit arrives", || has_commit(&fake));
    runtime.block_on(client.close());
    assert!(matches!(runtime.block_on(committer).unwrap(), Err(Error::Unknown { .. })));
    let later = runtime.block_on(client.status(WritePointer(1)));
    assert!(matches!(later, Err(Error::Connect { cause: Cause::ClientClosed, .. })), "{later:?}");
}

#[test]
fn answered_pings_do_not_restart_the_reply_timeout() {
    let fake = losing_a_commit();
    let options = ClientOptions { silence_max: 10 * SHORTLY, ..ClientOptions::default() };
    let client = Client::connect([fake.address(), fake.address()], options).unwrap();
    client.set_reply_timeout(Some(25 * SHORTLY));
    let tx = client.begin(BeginOptions::default()).unwrap();
    assert_eq!(tx.commit(&ChangeSet::default()).unwrap(), CommitNumber(1));
}
