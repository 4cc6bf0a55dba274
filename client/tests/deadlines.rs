//! What ends a call early: a time limit of its own, the reply timeout, and closing the client.

use std::time::Duration;

use crate::support::*;
use seriatim_client::{AsyncClient, Cause, Client, ClientOptions, Error};
use seriatim_core::{ChangeSet, CommitNumber, Status, WritePointer};
use seriatim_kit::{ScriptedServer, Verdict, wait_until};
use seriatim_wire::Op;
use tokio::runtime::Runtime;

const SHORTLY: Duration = Duration::from_millis(30);

/// A server, and a client without a request timeout.
fn patient() -> (ScriptedServer, Client) {
    connected_with(ClientOptions { request_timeout: Duration::MAX, ..ClientOptions::default() })
}

/// The same, but the server never answers the first commit.
fn losing_a_commit() -> (ScriptedServer, Client) {
    let (server, client) = patient();
    server.on(Op::Commit, 1, Verdict::Done);
    (server, client)
}

#[test]
fn short_call_keeps_connection_and_late_begin_is_aborted() {
    let (server, client) = patient();
    let before = client.begin(SHORT).unwrap().leave_open();
    server.pause();
    let error = client.with_request_timeout(SHORTLY).begin(SHORT).unwrap_err();
    assert!(matches!(error, Error::TimedOut { after: SHORTLY, sent: true }), "{error:?}");
    server.resume();
    client.ping().unwrap();
    wait_until("the late begin is aborted", || server.sequencer.status(WritePointer(before.0 + 1)) == Status::Aborted);
    assert_eq!(server.count(Op::Hello), 1);
}

#[test]
fn transaction_has_a_request_timeout_of_its_own() {
    let (_server, client) = losing_a_commit();
    let tx = client.begin(SHORT).unwrap();
    tx.set_request_timeout(SHORTLY);
    assert!(matches!(tx.commit(&ChangeSet::default()), Err(Error::Unknown { cause: Cause::Silent, .. })));
}

#[test]
fn task_has_a_request_timeout_of_its_own() {
    let (server, client) = patient();
    let client = AsyncClient::sharing(client).unwrap().with_request_timeout(SHORTLY);
    server.pause();
    let error = Runtime::new().unwrap().block_on(client.status(WritePointer(1))).unwrap_err();
    assert!(matches!(error, Error::TimedOut { after: SHORTLY, .. }), "{error:?}");
}

#[test]
fn reply_timeout_resends_on_a_new_connection() {
    for is_async in [false, true] {
        let (server, client) = losing_a_commit();
        let (tx, changes) = (client.begin(SHORT).unwrap().leave_open(), ChangeSet::default());
        let tasks = is_async.then(|| AsyncClient::sharing(client.clone()).unwrap());
        client.set_reply_timeout(Some(10 * SHORTLY));
        let committed = match tasks {
            Some(client) => Runtime::new().unwrap().block_on(client.commit(tx, &changes)),
            None => client.commit(tx, &changes),
        };
        assert_eq!(committed.unwrap(), CommitNumber(1));
        assert!(server.count(Op::Hello) > 1);
    }
}

#[test]
fn timed_out_call_leaves_connection_to_reply_timeout() {
    let server = ScriptedServer::tcp();
    server.on(Op::Commit, 1, Verdict::Done);
    let options = ClientOptions { request_timeout: SHORTLY, ..ClientOptions::default() };
    let hasty = connect_with(&server, options);
    hasty.set_reply_timeout(Some(Duration::MAX));
    assert!(matches!(hasty.commit(WritePointer(1), &ChangeSet::default()), Err(Error::Unknown { .. })));
    hasty.set_request_timeout(Duration::MAX);
    hasty.ping().unwrap();
    assert_eq!(server.count(Op::Hello), 1);
}

#[test]
fn close_leaves_commit_unknown_and_fails_later_calls() {
    let (server, client) = losing_a_commit();
    let tx = client.begin(SHORT).unwrap();
    let committer = std::thread::spawn(move || tx.commit(&ChangeSet::default()));
    wait_until("the commit arrives", || server.count(Op::Commit) > 0);
    let dropped = client.begin(SHORT).unwrap().id();
    client.close();
    assert_eq!(server.sequencer.status(dropped), Status::Aborted);
    assert!(matches!(committer.join().unwrap(), Err(Error::Unknown { cause: Cause::ClientClosed, .. })));
    let error = client.ping().unwrap_err();
    assert!(matches!(error, Error::Connect { cause: Cause::ClientClosed, .. }) && !error.is_retryable(), "{error:?}");
}

#[test]
fn close_ends_the_calls_of_tasks() {
    let ((server, client), runtime) = (losing_a_commit(), Runtime::new().unwrap());
    let client = AsyncClient::sharing(client).unwrap();
    let tx = runtime.block_on(client.begin(SHORT)).unwrap();
    let committer = runtime.spawn(async move { tx.commit(&ChangeSet::default()).await });
    wait_until("the commit arrives", || server.count(Op::Commit) > 0);
    runtime.block_on(client.close());
    assert!(matches!(runtime.block_on(committer).unwrap(), Err(Error::Unknown { .. })));
    let later = runtime.block_on(client.status(WritePointer(1)));
    assert!(matches!(later, Err(Error::Connect { cause: Cause::ClientClosed, .. })), "{later:?}");
}

#[test]
fn answered_pings_do_not_restart_the_reply_timeout() {
    let server = ScriptedServer::tcp();
    server.on(Op::Commit, 1, Verdict::Done);
    let options = ClientOptions { silence_max: 10 * SHORTLY, ..ClientOptions::default() };
    let client = Client::connect([server.address(), server.address()], options).unwrap();
    client.set_reply_timeout(Some(25 * SHORTLY));
    let tx = client.begin(SHORT).unwrap();
    assert_eq!(tx.commit(&ChangeSet::default()).unwrap(), CommitNumber(1));
}
