//! A database never takes a short or empty page for the end of a store.

use std::sync::Arc;

use seriatim_kv::core::WritePointer;
use seriatim_kv::{AnyStore, Db, Error, MemoryStore, Store, StoreName, Table};

use crate::shared::pages::MIB;
use crate::support::{Own, Sequencer, of_this_kind};

crate::also_logged!(shards_with_short_pages_miss_no_row);

#[test]
fn shards_with_short_pages_miss_no_row() {
    let stores = ["a", "b", "c"].map(|name| (StoreName::new(name).unwrap(), MemoryStore::new()));
    let (db, table) = (of_this_kind(Db::sharded(stores, Arc::new(Sequencer::default()))), Table::new("t"));
    let length = |key: u8| [10, 400_000, 10, 700_000][usize::from(key % 4)];
    for _ in 0..2 {
        db.run(|tx| (0..40).try_for_each(|key| tx.put(&table, &[key], &vec![key; length(key)]))).unwrap();
    }
    let view = db.snapshot().unwrap();
    let found = view.scan(&table, ..).unwrap().map(Result::unwrap).map(|entry| (entry.key[0], entry.value.len()));
    assert!(found.eq((0..40).map(|key| (key, length(key)))));
    assert_eq!(db.clean(&StoreName::new("store").unwrap()).unwrap().outdated, 40);
}

#[test]
fn empty_page_does_not_make_a_store_empty() {
    let store = Own::with_empty_first_page();
    assert!(AnyStore::from(store.clone()).is_empty().unwrap());
    store.put(b"row", WritePointer(1), None).unwrap();
    assert!(!AnyStore::from(store).is_empty().unwrap());
}

#[test]
fn adoption_samples_beyond_a_short_page() {
    let stores = [(); 2].map(|()| Arc::new(MemoryStore::new()));
    // As an earlier release leaves a database of one store. Its first row fills a page.
    for (key, length) in (1..=40).zip([MIB].into_iter().chain([1; 39])) {
        let row = [b"t\0\x01", &[key][..], b"\0\x01"].concat();
        stores[0].put(&row, WritePointer(1), Some(&vec![0; length])).unwrap();
    }
    // One of the two orders fits that row.
    for names in [["a", "b"], ["b", "a"]] {
        let shards = names.map(|name| StoreName::new(name).unwrap()).into_iter().zip(stores.clone());
        let verified = Db::sharded(shards, Arc::new(Sequencer::default())).verify();
        assert!(matches!(verified, Err(Error::Mismatch(_))), "{verified:?}");
    }
}
