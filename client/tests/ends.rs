//! What a transaction hands out and sees after its end.

use std::sync::Arc;

use crate::fake::{Fake, until};
use seriatim_client::{Client, ClientOptions, Error, StartOptions, TransactionContext};
use seriatim_core::*;

fn connect(fake: &Fake) -> Client {
    Client::connect(fake.address(), ClientOptions::default()).unwrap()
}

#[test]
fn withheld_pointer_fits_an_i64_and_names_its_transaction() {
    let fake = Fake::tcp();
    let client = connect(&fake);
    let tx = client.begin(BeginOptions::default()).unwrap();
    let csn = tx.commit(&ChangeSet::default()).unwrap();
    assert!((1 << 62..=WritePointer::MAX.0).contains(&tx.write_pointer().0));
    assert_eq!(client.status(tx.write_pointer()).unwrap(), Status::Committed(csn));
}

#[test]
fn abort_by_id_after_a_withheld_pointer_only_settles() {
    let fake = Fake::tcp();
    let client = connect(&fake);
    let tx = client.begin(BeginOptions { timeout_ms: Some(1_000), ..BeginOptions::default() }).unwrap();
    assert_eq!(tx.write_pointer(), tx.id());
    until("its deadline passes", || tx.write_pointer() != tx.id());
    assert!(matches!(client.abort(tx.id()).unwrap(), Status::Invalid(_)));
}

#[test]
fn leaving_an_ended_transaction_open_withholds_its_pointer() {
    let fake = Fake::tcp();
    let client = connect(&fake);
    let tx = client.begin(BeginOptions { timeout_ms: Some(1), ..BeginOptions::default() }).unwrap();
    until("its deadline passes", || tx.write_pointer() != tx.id());
    assert_eq!(tx.write_pointer(), tx.leave_open());
    let untouched = client.begin(BeginOptions { timeout_ms: Some(1), ..BeginOptions::default() }).unwrap();
    let begun = std::time::Instant::now();
    until("its deadline passes", || begun.elapsed().as_millis() > 1);
    assert_eq!(untouched.id(), untouched.leave_open(), "the caller names it by this from now on");
}

#[test]
fn greater_snapshot_age_revives_no_snapshot() {
    let fake = Fake::tcp();
    fake.sequencer.lock().unwrap().hello.limits.snapshot_age_ms = 0;
    let client = connect(&fake);
    let tx = client.begin(BeginOptions::default()).unwrap();
    tx.abort().unwrap();
    let mut context = TransactionContext::new(Arc::new(client.clone()), []);
    client.invalidate(context.start(StartOptions::default()).unwrap().id()).unwrap();
    fake.sequencer.lock().unwrap().hello.limits.snapshot_age_ms = 60_000;
    fake.restart();
    until("it has reconnected", || client.ping().is_ok() && client.hello().limits.snapshot_age_ms > 0);
    assert!(matches!(tx.sees(WritePointer(1)), Err(Error::SnapshotTooOld { .. })));
    assert!(format!("{:?}", context.abort()).contains("SnapshotTooOld"));
}

#[test]
fn check_reads_reports_an_end_by_somebody_else() {
    let fake = Fake::tcp();
    fake.sequencer.lock().unwrap().hello.limits.snapshot_age_ms = 0;
    let client = connect(&fake);
    let tx = client.begin(BeginOptions::default()).unwrap();
    tx.check_reads().unwrap();
    client.invalidate(tx.id()).unwrap();
    assert!(matches!(tx.check_reads(), Err(Error::SnapshotTooOld { .. })));
}
