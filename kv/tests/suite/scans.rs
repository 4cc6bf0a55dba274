//! Scans of rows that are spread over several stores.

use std::sync::atomic::Ordering;

use seriatim_kv::{Error, Scan, View};

use crate::shared::bank::Bank;
use crate::support::accounts::{accounts, set, sum};

#[test]
fn scan_asks_each_store_once_for_about_its_share() {
    take_first_rows(|view| view.scan(&accounts(), ..));
    take_first_rows(|view| view.scan_reverse(&accounts(), ..));
}

fn take_first_rows(scan: fn(&View) -> Result<Scan<'_>, Error>) {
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
    // The second scan is answered from the cache.
    let [first, second] = [(); 2].map(|()| Vec::from_iter(scan(&view).unwrap().take(20).map(Result::unwrap)));
    assert!(first.len() == 20 && first == second);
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
    let [view, other] = [(); 2].map(|()| bank.open().snapshot().unwrap());
    let ascending = Vec::from_iter(view.scan(&accounts(), ..).unwrap().map(Result::unwrap));
    assert!(other.scan_reverse(&accounts(), ..).unwrap().map(Result::unwrap).eq(ascending.into_iter().rev()));
}
