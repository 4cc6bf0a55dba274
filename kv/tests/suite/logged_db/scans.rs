//! Scans of rows that are spread over several stores.

use std::sync::atomic::Ordering;

use super::{Bank, accounts, set, sum};

#[test]
fn scan_asks_each_store_once_for_about_its_share() {
    let bank = Bank::new();
    let db = bank.open();
    db.run(|tx| (0..1_000_u16).try_for_each(|key| tx.put(&accounts(), &key.to_be_bytes(), &[1]))).unwrap();
    db.catch_up().unwrap();
    let reader = bank.open();
    let view = reader.snapshot().unwrap();
    // The first read also fetches the table's kind.
    view.get(&accounts(), b"absent").unwrap();
    for node in [&bank.a, &bank.b] {
        node.0.read_calls.store(0, Ordering::SeqCst);
        node.0.bytes_read.store(0, Ordering::SeqCst);
    }
    assert_eq!(view.scan(&accounts(), ..).unwrap().take(20).map(Result::unwrap).count(), 20);
    for node in [&bank.a, &bank.b] {
        assert_eq!(node.0.read_calls.load(Ordering::SeqCst), 1);
        // The first page has 32 rows, and each value has one byte.
        let rows = node.0.bytes_read.load(Ordering::SeqCst);
        assert!(rows <= 16 + 5, "{rows} rows");
    }
}

#[test]
fn scan_goes_on_after_empty_pages() {
    let bank = Bank::new();
    bank.stop_appliers();
    let db = bank.open();
    set(&db, 1).unwrap();
    db.catch_up().unwrap();
    // These writes are only in the feed.
    db.run(|tx| (0..30).try_for_each(|key| tx.put(&accounts(), &[2 * key], &[2]))).unwrap();
    for node in [&bank.a, &bank.b] {
        node.0.scans_haltingly.store(true, Ordering::SeqCst);
    }
    assert_eq!(sum(&bank.open()).unwrap(), 90);
}
