//! Counters and stocks, where the kind of store does not matter.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use seriatim_kv::testing::{Intercepted, Interceptor, StoreCall};
use seriatim_kv::{Db, Error, MemoryStore, Stock, StoreError, StoreName, Table};

use crate::shared::counters::{add, clean, now, put, table};
use crate::support::{Harness, Op, Sequencer, hooked, once};

crate::also_logged!(misuse_gets_typed_errors_and_writes_nothing, stock_sells_every_piece_and_none_twice);

#[derive(Default)]
struct Calls(AtomicUsize);

impl Interceptor for Calls {
    fn intercept<T>(&self, _: StoreCall, forward: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
        self.0.fetch_add(1, Ordering::Relaxed);
        forward()
    }
}

#[test]
fn total_keeps_reads_short_beside_a_long_transaction() {
    let store = Arc::new(Intercepted::<_, Calls>::new(MemoryStore::new(), Calls::default()));
    let sequencer = Arc::new(Sequencer::default());
    let db = Db::new(store.clone(), sequencer.clone()).independent();
    let calls_of = |read: &dyn Fn() -> i64| {
        store.0.store(0, Ordering::Relaxed);
        (read(), store.0.load(Ordering::Relaxed))
    };
    let straggler = db.run(|tx| {
        sequencer.pass_ms(200);
        (0..1_200).for_each(|_| add(&db, b"n", 1));
        let held = db.snapshot()?;
        assert_eq!(calls_of(&|| now(&db)), (1_200, 6), "three pages, two looks at the plain version, and the total");
        (0..100).for_each(|_| add(&db, b"n", 1));
        now(&db);
        assert_eq!(calls_of(&|| now(&db)), (1_300, 2));
        assert_eq!(calls_of(&|| held.counter(&table(), b"n").unwrap()), (1_200, 2));
        tx.add(&table(), b"n", 5)
    });
    straggler.unwrap();
    assert_eq!(calls_of(&|| now(&db)), (1_305, 3));
}

#[test]
fn misuse_gets_typed_errors_and_writes_nothing() {
    let harness = Harness::new(MemoryStore::new());
    let (db, plain) = (&harness.db, Table::new("t"));
    let expiring = table().with_time_to_live(Duration::from_secs(1));
    assert!(matches!(db.run(|tx| tx.add(&plain, b"n", 1)), Err(Error::NoAdds { .. })));
    assert!(matches!(db.run(|tx| tx.add(&expiring, b"n", 1)), Err(Error::AddsWithTimeToLive { .. })));
    assert!(matches!(db.snapshot().unwrap().get(&expiring, b"n"), Err(Error::AddsWithTimeToLive { .. })));
    assert!(matches!(db.run(|tx| tx.put(&table(), b"n", b"")), Err(Error::NotACounter { len: 0, .. })));
    assert_eq!(harness.versions(), 0);
    harness.set(&plain, b"n", b"text");
    db.alter_table(&table()).unwrap();
    add(db, b"n", 1);
    clean(db).unwrap();
    assert!(matches!(db.snapshot().unwrap().get(&table(), b"n"), Err(Error::NotACounter { len: 4, .. })));
    assert_eq!(harness.versions(), 2, "neither the text nor the add was removed");
}

#[test]
fn stock_sells_every_piece_and_none_twice() {
    let Harness { db, .. } = Harness::new(MemoryStore::new());
    let stock = Stock::new(&table(), b"bolts", 8);
    db.run(|tx| stock.add(tx, 21)).unwrap();
    let mut sold = 0;
    while stock.count_in(&db.snapshot().unwrap()).unwrap() > 0 {
        // Two buyers at once. The outer one loses if they chose the same share.
        let outer = db.run_with(once(), |tx| {
            let has_taken = stock.take(tx, 2)?;
            sold += u32::from(db.run(|other| stock.take(other, 1))?);
            Ok(has_taken)
        });
        sold += outer.map_or(0, |done| 2 * u32::from(done.value));
    }
    assert_eq!((sold, db.run(|tx| stock.count(tx)).unwrap()), (21, 0));
    assert!(!db.run(|tx| stock.take(tx, 1)).unwrap());
}

#[test]
fn counter_is_read_and_cleaned_within_its_shard() {
    let (shards, sequencer) = ([(); 3].map(|()| Arc::new(hooked(MemoryStore::new()))), Arc::new(Sequencer::default()));
    let names = ["a", "b", "c"].map(|name| StoreName::new(name).unwrap());
    let db = Db::sharded(names.into_iter().zip(shards.iter().cloned()), sequencer);
    (0..20).for_each(|_| add(&db, b"n", 1));
    let (used, unused): (Vec<_>, Vec<_>) = shards.iter().partition(|shard| shard.take_ops().contains(&Op::Put));
    assert_eq!(used.len(), 1);
    assert_eq!(clean(&db).unwrap().outdated, 20);
    assert!(unused.iter().all(|shard| shard.take_ops().iter().all(|op| *op == Op::Flush)));
    unused.iter().for_each(|shard| shard.fail_reads(true));
    assert_eq!(now(&db), 20);
}

#[test]
fn old_value_stays_until_the_fold_above_it_is_durable() {
    let harness = Harness::new(MemoryStore::new());
    harness.db.run(|tx| put(tx, 5)).unwrap();
    add(&harness.db, b"n", 1);
    for _ in 0..2 {
        harness.store.fail_from(Op::Flush, 1, false);
        assert!(clean(&harness.db).is_err());
        assert_eq!((now(&harness.db), harness.versions()), (6, 3));
    }
}

/// Cleans twice before the third call to the store.
#[derive(Default)]
struct CleansMidway(Mutex<Option<Db>>, AtomicUsize);

impl Interceptor for CleansMidway {
    fn intercept<T>(&self, _: StoreCall, forward: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
        if let Some(db) = self.0.lock().unwrap().as_ref().filter(|_| self.1.fetch_add(1, Ordering::Relaxed) == 2) {
            (0..2).for_each(|_| _ = clean(db).unwrap());
        }
        forward()
    }
}

#[test]
fn fold_between_two_pages_of_versions_loses_nothing() {
    let Harness { db, store, sequencer } = Harness::new(MemoryStore::new());
    db.run(|tx| put(tx, 100)).unwrap();
    for _ in 0..4 {
        store.leave_versions_from(2);
        assert!(db.run_with(once(), |tx| put(tx, 0).and_then(|()| tx.put(&Table::new("u"), b"", b""))).is_err());
        store.unhook();
    }
    add(&db, b"n", 1);
    let midway = Arc::new(Intercepted::<_, CleansMidway>::new(store, CleansMidway::default()));
    *midway.0.lock().unwrap() = Some(db);
    assert_eq!(now(&Db::new(midway.clone(), sequencer)), 101);
    assert_eq!(midway.1.load(Ordering::Relaxed), 3);
}
