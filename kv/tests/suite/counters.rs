//! Counters on every store: conflicts, folds and totals. `counter_model.rs` interleaves them at random.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use seriatim_kv::testing::{Intercepted, Interceptor, StoreCall};
use seriatim_kv::{Db, Error, Isolation, MemoryStore, RunOptions, Stock, Store, StoreError, StoreName, Table, Tx};

use crate::support::{Harness, IS_LOGGED, Op, Sequencer, hooked, once};

crate::on_every_store!(
    only_adds_pass_each_other,
    own_adds_writes_and_savepoints_combine,
    scan_finds_keys_with_adds_versions_or_both,
    deleted_counter_stays_deleted_after_cleaning;
    // They leave an invalid add in the store, or fail the flush of a fold. A logged fold is a commit.
    direct:
    cleaning_folds_adds_and_keeps_the_value,
    adds_stay_until_their_fold_is_durable,
);

crate::also_logged!(misuse_gets_typed_errors_and_writes_nothing, stock_sells_every_piece_and_none_twice);

fn table() -> Table {
    Table::new("t").with_adds()
}

fn add(db: &Db, key: &[u8], amount: i64) {
    db.run(|tx| tx.add(&table(), key, amount)).unwrap();
}

fn put(tx: &mut Tx<'_>, value: i64) -> Result<(), Error> {
    tx.put(&table(), b"n", &value.to_be_bytes())
}

fn now(db: &Db) -> i64 {
    db.snapshot().unwrap().counter(&table(), b"n").unwrap()
}

fn clean(db: &Db) -> Result<seriatim_kv::Cleaned, Error> {
    db.clean(&StoreName::new("store").unwrap())
}

fn only_adds_pass_each_other(store: impl Store) {
    type Work = fn(&mut Tx<'_>) -> Result<(), Error>;
    let blind: Work = |tx| tx.add(&table(), b"n", 1);
    let read: Work = |tx| tx.counter(&table(), b"n").and_then(|_| tx.add(&table(), b"other", 1));
    let works: [(&str, Work); 6] = [
        ("add", blind),
        ("put", |tx| put(tx, 5)),
        ("delete", |tx| tx.delete(&table(), b"n")),
        ("read, add", |tx| tx.counter(&table(), b"n").and_then(|_| tx.add(&table(), b"n", 1))),
        ("add, read", |tx| tx.add(&table(), b"n", 1).and_then(|()| tx.counter(&table(), b"n").map(drop))),
        ("scan, add", |tx| tx.scan(&table(), ..).map(Iterator::count).and_then(|_| tx.add(&table(), b"n", 1))),
    ];
    let Harness { db, .. } = Harness::new(store);
    let loses = |isolation, mine: Work, theirs: Work| match db
        .run_with(RunOptions { isolation, ..once() }, |tx| mine(tx).and_then(|()| db.run(theirs)))
    {
        Ok(_) => false,
        Err(Error::RetriesExhausted { last, .. }) if matches!(&*last, Error::Conflict { key, .. } if key == b"n") => {
            true
        }
        Err(error) => panic!("{error}"),
    };
    for (mine, work) in works {
        for (theirs, winner) in works {
            let passes = mine == "add" && theirs.contains("add");
            assert_eq!(loses(Isolation::Snapshot, work, winner), !passes, "{mine} after {theirs}");
        }
    }
    assert!(!loses(Isolation::Snapshot, read, blind) && loses(Isolation::Serializable, read, blind));
    assert!(!loses(Isolation::Serializable, blind, blind));
}

fn own_adds_writes_and_savepoints_combine(store: impl Store) {
    let Harness { db, .. } = Harness::new(store);
    add(&db, b"n", 10);
    let seen = db.run(|tx| {
        tx.add(&table(), b"n", 1)?;
        let savepoint = tx.checkpoint();
        tx.add(&table(), b"n", 2)?;
        let mut seen = vec![tx.counter(&table(), b"n")?];
        tx.delete(&table(), b"n")?;
        assert_eq!(tx.get(&table(), b"n")?, None);
        tx.add(&table(), b"n", 4)?;
        seen.push(tx.counter(&table(), b"n")?);
        tx.roll_back_to(savepoint)?;
        Ok(seen)
    });
    assert_eq!((seen.unwrap(), now(&db)), (vec![13, 4], 11));
    db.run(|tx| tx.add(&table(), b"n", 1).and_then(|()| put(tx, i64::MAX))).unwrap();
    assert_eq!(now(&db), i64::MAX);
    add(&db, b"n", 1);
    assert_eq!(now(&db), i64::MIN);
}

fn scan_finds_keys_with_adds_versions_or_both(store: impl Store) {
    let Harness { db, .. } = Harness::new(store);
    let key = |number: u16| number.to_be_bytes();
    db.run(|tx| (0..600).step_by(2).try_for_each(|number| tx.put(&table(), &key(number), &2_i64.to_be_bytes())))
        .unwrap();
    for _ in 0..3 {
        db.run(|tx| (0..600).step_by(3).try_for_each(|number| tx.add(&table(), &key(number), 1))).unwrap();
    }
    db.run(|tx| tx.add(&Table::new("u").with_adds(), b"", 1).and_then(|()| tx.delete(&table(), &key(6)))).unwrap();
    let found = db.run(|tx| {
        tx.add(&table(), &key(7), 9)?;
        tx.scan(&table(), key(3).to_vec()..)?.map(|entry| entry.map(|entry| (entry.key, entry.value))).collect()
    });
    let value = |number: u16| match number {
        6 => 0_i64,
        7 => 9,
        _ => 2 * i64::from(number.is_multiple_of(2)) + 3 * i64::from(number.is_multiple_of(3)),
    };
    let expected = (3..600)
        .filter(|number| value(*number) > 0)
        .map(|number| (key(number).to_vec(), value(number).to_be_bytes().to_vec()));
    let found: Vec<_> = found.unwrap();
    assert_eq!(found, expected.collect::<Vec<_>>());
}

fn cleaning_folds_adds_and_keeps_the_value(store: impl Store) {
    let harness = Harness::new(store);
    let db = &harness.db;
    (0..40).for_each(|_| add(db, b"n", 1));
    let old = db.snapshot().unwrap();
    harness.sequencer.add_reader(old.snapshot());
    let before = old.entry(&table(), b"n").unwrap();
    harness.store.leave_versions_from(2);
    assert!(db.run_with(once(), |tx| tx.add(&table(), b"n", 1_000).and_then(|()| tx.add(&table(), b"o", 1))).is_err());
    harness.store.unhook();
    add(db, b"n", 2);
    let cleaned = clean(db).unwrap();
    assert_eq!((cleaned.outdated, cleaned.invalid), (41, 1), "40 adds and their total");
    assert_eq!((old.entry(&table(), b"n").unwrap(), now(db), harness.versions()), (before, 42, 2));
    harness.sequencer.remove_reader(old.snapshot());
    (0..2).for_each(|_| _ = clean(db).unwrap());
    assert_eq!((now(db), harness.versions()), (42, 1));
}

fn adds_stay_until_their_fold_is_durable(store: impl Store) {
    let harness = Harness::new(store);
    (0..3).for_each(|_| add(&harness.db, b"n", 1));
    // The second pass finds the fold of the first, which is still not durable.
    for _ in 0..2 {
        harness.store.fail_from(Op::Flush, 1, false);
        assert!(clean(&harness.db).is_err());
        assert_eq!((now(&harness.db), harness.versions()), (3, 4));
    }
    harness.store.unhook();
    clean(&harness.db).unwrap();
    assert_eq!((now(&harness.db), harness.versions()), (3, 1));
}

fn deleted_counter_stays_deleted_after_cleaning(store: impl Store) {
    // A program of an earlier release might read a direct database, so the deletion has to stay there.
    let is_removed = IS_LOGGED.get();
    let harness = Harness::new(store);
    add(&harness.db, b"n", 7);
    harness.db.run(|tx| tx.delete(&table(), b"n")).unwrap();
    (0..3).for_each(|_| _ = clean(&harness.db).unwrap());
    assert_eq!((harness.now(&table(), b"n"), harness.versions()), (None, usize::from(!is_removed)));
    add(&harness.db, b"n", 1);
    assert_eq!(now(&harness.db), 1);
}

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
    let db = Db::new(store.clone(), sequencer.clone());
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
