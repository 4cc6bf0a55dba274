//! A database never takes a short page for the end of a store.

use std::sync::Arc;

use seriatim_kv::{Db, MemoryStore, StoreName, Table};

use crate::support::{Sequencer, name, versions_after_catch_up};

#[test]
fn shards_with_short_pages_miss_no_row() {
    let stores = ["a", "b", "c"].map(|name| (StoreName::new(name).unwrap(), MemoryStore::new()));
    let (db, table) = (Db::sharded(stores, Arc::new(Sequencer::default())).independent(), Table::new("t"));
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
fn rows_are_sharded_and_scanned_as_one_store() {
    let stores = [(); 3].map(|()| Arc::new(MemoryStore::new()));
    let named = ["a", "b", "c"].map(name).into_iter().zip(stores.clone());
    let (db, table) = (Db::sharded(named, Arc::new(Sequencer::default())), Table::new("purses"));
    db.run(|tx| (0..20).try_for_each(|key| tx.put(&table, &[key], b"1"))).unwrap();
    let view = db.snapshot().unwrap();
    assert!(view.scan(&table, ..).unwrap().map(|entry| entry.unwrap().key).eq((0..20).map(|key| vec![key])));
    let rows = stores.map(|store| versions_after_catch_up(&db, &store));
    assert!(rows.iter().sum::<usize>() == 20 && !rows.contains(&0), "{rows:?}");
}
