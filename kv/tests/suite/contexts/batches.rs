//! Atomic batches of the client, through a proxy that drops messages.

use seriatim_client::{Client, ClientOptions, Error, Writes};
use seriatim_kit::{Fault, Proxy};
use seriatim_kv::core::{BeginOptions, CommitError, Kind, Status, WritePointer};

use crate::support::serving::Serving;

const DEFERRED: BeginOptions = BeginOptions { kind: Kind::Short, timeout_ms: None, deferred: true, detached: false };

fn writes() -> Writes {
    let mut writes = Writes::new();
    writes.put("bern", b"alice", b"70").delete("rome", b"bob");
    writes
}

fn recorded(client: &Client) -> Vec<WritePointer> {
    client.list_batches(WritePointer(0), 9, false).unwrap().iter().map(|batch| batch.tx).collect()
}

#[test]
fn batch_is_recorded_or_refused() {
    let serving = Serving::start();
    let client = serving.client();
    let [first, second, third] = [(); 3].map(|()| client.begin(DEFERRED).unwrap());
    let batch = first.commit_with(&writes()).unwrap();
    assert_eq!((batch.tx, batch.version, batch.committed), (first.id(), first.id(), None));
    assert_eq!(client.status(first.id()).unwrap(), Status::Recorded);
    let refused = second.commit_with(&writes()).unwrap_err();
    assert!(matches!(refused, Error::Commit(CommitError::Held { batch, .. }) if batch == first.id()), "{refused}");
    assert_eq!(client.batch_applied(first.id(), 0b01).unwrap(), None);
    let csn = client.batch_applied(first.id(), batch.all_parts()).unwrap().expect("both are written");
    assert_eq!(client.status(first.id()).unwrap(), Status::Committed(csn));
    let refused = third.commit_with(&writes()).unwrap_err();
    assert!(matches!(refused, Error::Commit(CommitError::Conflict { .. })), "{refused}");
    assert_eq!(recorded(&client), [], "of what was refused nothing is left");
}

/// A resend must not create a second batch, which would overwrite commits made in between.
#[test]
fn resent_batch_is_recorded_once() {
    for fault in [Fault::LoseReply, Fault::LoseRequest] {
        let serving = Serving::start();
        let proxy = Proxy::to(serving.address()).unwrap();
        let client = Client::connect(proxy.address(), ClientOptions::default()).unwrap();
        let tx = client.begin(DEFERRED).unwrap();
        proxy.fault(fault);
        let batch = tx.commit_with(&writes()).unwrap();
        assert_eq!((batch.tx, batch.version, batch.committed), (tx.id(), tx.id(), None), "{fault:?}");
        assert_eq!((recorded(&client), proxy.connections()), (vec![tx.id()], 2), "{fault:?}");
    }
}
