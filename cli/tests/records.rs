//! Atomic batches against a real server: records that are repeated.

use crate::common::Served;
use seriatim_client::{Error, Writes};
use seriatim_core::{BeginOptions, ChangeSet};

#[test]
fn other_writes_are_never_reported_as_recorded() {
    let served = Served::start(&[]);
    let client = served.connect();
    let begin = || client.begin(BeginOptions { deferred: true, ..BeginOptions::default() }).unwrap();
    let [unnamed, first, other] = ["", "bern", "rome"].map(|store| Writes::new().put(store, b"a", b"x").clone());
    let tx = begin();
    assert!(matches!(tx.commit_with(&unnamed), Err(Error::InvalidArgument(_))));
    assert!(matches!(client.lease_batches(&[&"x".repeat(65)], 1, 1), Err(Error::InvalidArgument(_))));
    tx.commit_with(&first).unwrap();
    assert!(matches!(tx.commit_with(&other), Err(Error::OtherWrites { .. })));
    let csn = client.batch_applied(tx.id(), 1).unwrap().unwrap();
    assert_eq!(tx.commit_with(&first).unwrap().committed, Some(csn));
    assert!(matches!(tx.commit_with(&other), Err(Error::OtherWrites { .. })));

    let plain = begin();
    plain.commit(&ChangeSet::default()).unwrap();
    let by_pointer = begin();
    client.commit(by_pointer.id(), &ChangeSet::default()).unwrap();
    for tx in [&plain, &by_pointer, &by_pointer] {
        assert!(matches!(tx.commit_with(&first), Err(Error::OtherWrites { .. })));
    }
}
