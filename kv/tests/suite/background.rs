//! Cleaning in the background.

use std::sync::Arc;

use seriatim_kit::wait_until;
use seriatim_kv::{Db, MemoryStore, StoreError, Table};

use crate::support::{Harness, Op};

#[test]
fn cleaner_outlives_an_error_and_ends_with_the_last_clone() {
    let (harness, table) = (Harness::new(MemoryStore::new()), Table::new("t"));
    (1..=3).for_each(|value| harness.set(&table, b"a", &[value]));
    harness.db.catch_up().unwrap();
    let mut has_failed = false;
    harness.store.before(move |op| match op == Op::Write && !std::mem::replace(&mut has_failed, true) {
        true => Err(StoreError::refused("write", "injected")),
        false => Ok(()),
    });
    for _ in 0..2 {
        harness.db.with_label("dropped at once").clean_in_background().unwrap();
    }
    wait_until("the old versions are removed", || harness.versions() == 1);
    assert_eq!(harness.now(&table, b"a"), Some(vec![3]));
    drop(harness.db);
    assert_eq!(Arc::strong_count(&harness.store), 1);
}

#[cfg(all(feature = "fjall", feature = "embedded"))]
#[test]
fn directory_is_unlocked_when_a_cleaning_db_is_dropped() {
    let (directory, table) = (tempfile::tempdir().unwrap(), Table::new("t"));
    for round in 0..3 {
        let db = Db::open(&directory).unwrap();
        db.run(|tx| (0..2_000u32).try_for_each(|key| tx.put(&table, &key.to_be_bytes(), &[round]))).unwrap();
        db.clean_in_background().unwrap();
    }
}
