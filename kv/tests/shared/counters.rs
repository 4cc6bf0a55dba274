//! Counters on every store: conflicts, folds and totals. `counter_model.rs` interleaves them at random.

use seriatim_kv::store::partitions::Store;
use seriatim_kv::{Db, Error, Isolation, RunOptions, StoreName, Table, Tx};

use crate::support::{CommitFault, Harness, Op, once};

crate::on_every_store!(
    only_adds_pass_each_other,
    own_adds_writes_and_savepoints_combine,
    sum_beyond_64_bits_fails_reads_until_it_is_back,
    scan_finds_keys_with_adds_versions_or_both,
    deleted_counter_stays_deleted_after_cleaning,
    cleaning_folds_adds_and_keeps_the_value,
    failed_fold_keeps_the_value,
);

pub fn table() -> Table {
    Table::new("t").with_adds()
}

pub fn add(db: &Db, key: &[u8], amount: i64) {
    db.run(|tx| tx.add(&table(), key, amount)).unwrap();
}

pub fn put(tx: &mut Tx<'_>, value: i64) -> Result<(), Error> {
    tx.put(&table(), b"n", &value.to_be_bytes())
}

/// The counter `n`, which must be the same with a cached sum and from its stored rows.
pub fn now(db: &Db) -> i64 {
    let read = || db.snapshot().unwrap().counter(&table(), b"n").unwrap();
    let value = read();
    db.set_cache_bytes(64 << 20);
    assert_eq!(read(), value, "with an empty cache");
    value
}

pub fn clean(db: &Db) -> Result<seriatim_kv::Cleaned, Error> {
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
}

fn sum_beyond_64_bits_fails_reads_until_it_is_back(store: impl Store) {
    let harness = Harness::new(store);
    let db = &harness.db;
    let is_refused = |read: Result<(), Error>| matches!(read, Err(Error::CounterOutOfRange { key, .. }) if key == b"n");
    let assert_out_of_range = || {
        let view = db.snapshot().unwrap();
        assert!(is_refused(view.counter(&table(), b"n").map(drop)));
        assert!(is_refused(view.get_many(&table(), &["a", "n"]).map(drop)));
        assert!(is_refused(db.run(|tx| tx.get(&table(), b"n").map(drop))));
        assert!(is_refused(db.run(|tx| tx.get_many(&table(), &["a", "n"]).map(drop))));
        let mut scan = view.scan(&table(), ..).unwrap();
        assert_eq!(scan.next().unwrap().unwrap().key, b"a", "other counters stay readable");
        assert!(is_refused(scan.next().unwrap().map(drop)));
        assert_eq!(view.count(&table(), ..).unwrap(), 2);
    };
    add(db, b"a", 1);
    // These are enough adds for a running total.
    (0..40).for_each(|_| add(db, b"n", i64::MAX));
    (0..2).for_each(|_| assert_out_of_range());
    (0..3).for_each(|_| _ = clean(db).unwrap());
    assert_eq!(harness.versions(), 2, "the adds are folded");
    assert_out_of_range();
    (0..39).for_each(|_| add(db, b"n", -i64::MAX));
    assert_eq!(now(db), i64::MAX);
    assert!(is_refused(db.run(|tx| tx.add(&table(), b"n", 1).and_then(|()| tx.counter(&table(), b"n").map(drop)))));
    assert!(is_refused(db.run(|tx| (0..2).try_for_each(|_| tx.add(&table(), b"n", i64::MIN)))));
    add(db, b"n", 1);
    assert_out_of_range();
    db.run(|tx| put(tx, 7)).unwrap();
    assert_eq!(now(db), 7);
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
    harness.sequencer.script().faults.push_back(CommitFault::RequestLost);
    assert!(db.run_with(once(), |tx| tx.add(&table(), b"n", 1_000).and_then(|()| tx.add(&table(), b"o", 1))).is_err());
    add(db, b"n", 2);
    clean(db).unwrap();
    assert_eq!((old.entry(&table(), b"n").unwrap(), now(db)), (before, 42));
    harness.sequencer.remove_reader(old.snapshot());
    drop(old);
    (0..3).for_each(|_| _ = clean(db).unwrap());
    assert_eq!((now(db), harness.versions()), (42, 1));
}

fn failed_fold_keeps_the_value(store: impl Store) {
    let harness = Harness::new(store);
    harness.db.run(|tx| put(tx, 5)).unwrap();
    (0..3).for_each(|_| add(&harness.db, b"n", 1));
    harness.db.catch_up().unwrap();
    // A fold is a commit, which the store then applies.
    for fault in [CommitFault::RequestLost, CommitFault::ReplyLost] {
        harness.sequencer.script().faults.push_back(fault);
        harness.store.fail_from(Op::Write, 1, false);
        drop(clean(&harness.db));
        assert_eq!(harness.sequencer.script().faults, [], "the pass has tried to fold");
        harness.store.unhook();
        assert_eq!(harness.now(&table(), b"n"), Some(8_i64.to_be_bytes().into()));
    }
    (0..3).for_each(|_| _ = clean(&harness.db).unwrap());
    assert_eq!((now(&harness.db), harness.versions()), (8, 1));
}

fn deleted_counter_stays_deleted_after_cleaning(store: impl Store) {
    let harness = Harness::new(store);
    add(&harness.db, b"n", 7);
    harness.db.run(|tx| tx.delete(&table(), b"n")).unwrap();
    (0..3).for_each(|_| _ = clean(&harness.db).unwrap());
    assert_eq!((harness.now(&table(), b"n"), harness.versions()), (None, 0));
    add(&harness.db, b"n", 1);
    assert_eq!(now(&harness.db), 1);
}
