//! Conditions on every store. The table server's tests have the batches.

use std::time::Duration;

use seriatim_kv::store::partitions::Store;
use seriatim_kv::{Condition, Db, Error, Expected, Isolation, RunOptions, Table, Tx, tuple};

use crate::support::{Harness, last_error, once};

crate::on_every_store!(
    condition_tests_the_stored_value,
    condition_sees_only_earlier_writes,
    bound_holds_for_the_total_after_its_add,
    condition_is_decided_against_the_newest_state,
    reader_is_refused_only_at_its_own_snapshot,
    expired_or_emptied_value_is_absent,
    numbers_belong_to_the_commit,
);

fn plain() -> Table {
    Table::new("plain")
}

fn counters() -> Table {
    Table::new("counters").with_adds()
}

/// The condition for which a transaction is refused, and what it has found. The closure must run only once.
fn refusal(db: &Db, mut work: impl FnMut(&mut Tx<'_>) -> Result<(), Error>) -> Option<(Condition, Option<Vec<u8>>)> {
    let mut calls = 0;
    let result = db.run(|tx| {
        calls += 1;
        work(tx)
    });
    assert_eq!(calls, 1);
    match result {
        Ok(()) => None,
        Err(Error::ConditionFailed(failed)) => Some((failed.condition, failed.found)),
        Err(other) => panic!("{other}"),
    }
}

fn number(value: i64) -> Option<Vec<u8>> {
    Some(value.to_be_bytes().to_vec())
}

fn condition_tests_the_stored_value(store: impl Store) {
    let harness = Harness::new(store);
    let (db, t, found) = (&harness.db, &plain(), || Some(b"1".to_vec()));
    assert_eq!(refusal(db, |tx| tx.insert(t, b"k", b"1")), None);
    let second = |tx: &mut Tx<'_>| tx.put(t, b"beside", b"x").and_then(|()| tx.insert(t, b"k", b"2"));
    assert_eq!(refusal(db, second), Some((Condition::Insert, found())));
    assert_eq!([harness.now(t, b"k"), harness.now(t, b"beside")], [found(), None]);
    let expect = |key: &[u8], expected| refusal(db, |tx| tx.expect(t, key, expected));
    assert_eq!([Expected::Present, Expected::Value(b"1")].map(|it| expect(b"k", it)), [None, None]);
    assert_eq!(expect(b"k", Expected::Absent), Some((Condition::Absent, found())));
    assert_eq!(expect(b"k", Expected::Value(b"")), Some((Condition::Value, found())));
    assert_eq!(expect(b"other", Expected::Absent), None);
    assert_eq!(expect(b"other", Expected::Present), Some((Condition::Present, None)));
    assert_eq!(expect(b"other", Expected::Value(b"")), Some((Condition::Value, None)));
}

fn condition_sees_only_earlier_writes(store: impl Store) {
    let harness = Harness::new(store);
    let (db, t, c) = (&harness.db, &plain(), &counters());
    harness.set(t, b"k", b"old");
    let swap = |tx: &mut Tx<'_>| tx.expect(t, b"k", Expected::Value(b"old")).and_then(|()| tx.put(t, b"k", b"new"));
    assert_eq!(refusal(db, swap), None);
    assert_eq!(refusal(db, |tx| tx.delete(t, b"k").and_then(|()| tx.insert(t, b"k", b"again"))), None);
    let twice = |tx: &mut Tx<'_>| tx.insert(t, b"n", b"1").and_then(|()| tx.insert(t, b"n", b"2"));
    assert_eq!(refusal(db, twice), Some((Condition::Insert, Some(b"1".to_vec()))));
    let after_add = |tx: &mut Tx<'_>| tx.add(c, b"n", 0).and_then(|()| tx.expect(c, b"n", Expected::Absent));
    assert_eq!(refusal(db, after_add), Some((Condition::Absent, None)));
    let taken_back = |tx: &mut Tx<'_>| {
        let savepoint = tx.checkpoint();
        tx.insert(t, b"k", b"refused")?;
        tx.roll_back_to(savepoint)?;
        tx.put(t, b"kept", b"")
    };
    assert_eq!(refusal(db, taken_back), None);
    assert_eq!([harness.now(t, b"k"), harness.now(t, b"kept")], [Some(b"again".to_vec()), Some(Vec::new())]);
}

fn bound_holds_for_the_total_after_its_add(store: impl Store) {
    let Harness { db, .. } = &Harness::new(store);
    let (t, c) = (&plain(), &counters());
    assert_eq!(refusal(db, |tx| tx.add_within(c, b"n", -1, 0..)), Some((Condition::Floor, None)));
    assert_eq!(refusal(db, |tx| tx.add_within(c, b"n", 10, 0..=10)), None);
    assert_eq!(refusal(db, |tx| tx.add_within(c, b"n", 1, ..=10)), Some((Condition::Ceiling, number(10))));
    let both = |tx: &mut Tx<'_>| tx.add_within(c, b"n", -6, 0..).and_then(|()| tx.add_within(c, b"n", -6, 0..));
    assert_eq!(refusal(db, both), Some((Condition::Floor, number(4))));
    let repaid = |tx: &mut Tx<'_>| tx.add_within(c, b"n", -11, 0..).and_then(|()| tx.add(c, b"n", 11));
    assert_eq!(refusal(db, repaid), Some((Condition::Floor, number(10))));
    let after_set =
        |tx: &mut Tx<'_>| tx.put(c, b"n", &2_i64.to_be_bytes()).and_then(|()| tx.add_within(c, b"n", -3, 0..));
    assert_eq!(refusal(db, after_set), Some((Condition::Floor, number(2))));
    let payment = |tx: &mut Tx<'_>| tx.add_within(c, b"n", -10, 0..).and_then(|()| tx.insert(t, b"id", b""));
    assert_eq!(refusal(db, payment), None);
    assert_eq!(refusal(db, payment), Some((Condition::Insert, Some(Vec::new()))), "a repetition is no overdraft");
    assert_eq!(db.snapshot().unwrap().counter(c, b"n").unwrap(), 0);
    assert!(matches!(db.run(|tx| tx.add_within(c, b"n", 0, 1..1)), Err(Error::Argument { .. })));
    assert!(matches!(db.run(|tx| tx.expect(c, b"n", Expected::Value(b""))), Err(Error::Argument { .. })));
}

fn condition_is_decided_against_the_newest_state(store: impl Store) {
    let Harness { db, .. } = &Harness::new(store);
    let (t, c) = (&plain(), &counters());
    db.run(|tx| tx.put(t, b"k", b"").and_then(|()| tx.add(c, b"n", 5))).unwrap();
    let late_insert =
        |tx: &mut Tx<'_>| tx.insert(t, b"new", b"").and_then(|()| db.run(|other| other.put(t, b"new", b"1")));
    assert_eq!(refusal(db, late_insert), Some((Condition::Insert, Some(b"1".to_vec()))));
    let late_take =
        |tx: &mut Tx<'_>| tx.add_within(c, b"n", -5, 0..).and_then(|()| db.run(|other| other.add(c, b"n", -1)));
    assert_eq!(refusal(db, late_take), Some((Condition::Floor, number(4))));
    // A condition that has come true since the snapshot is no refusal.
    let freed = db.run_with(RunOptions { isolation: Isolation::Snapshot, ..once() }, |tx| {
        tx.expect(t, b"k", Expected::Absent)?;
        tx.put(t, b"beside", b"")?;
        db.run(|other| other.delete(t, b"k"))
    });
    assert!(matches!(last_error(freed), Error::Conflict { key, .. } if key == b"k"));
}

fn reader_is_refused_only_at_its_own_snapshot(store: impl Store) {
    let harness = Harness::new(store);
    let (db, t) = (&harness.db, &plain());
    for (expected, next) in [(b"1", b"2"), (b"3", b"3")] {
        harness.set(t, b"k", b"1");
        // The function reads one state, and its condition has another result in the next.
        let result = db.run_with(once(), |tx| {
            tx.get(t, b"beside")?;
            tx.expect(t, b"k", Expected::Value(expected))?;
            db.run(|other| other.put(t, b"k", next).and_then(|()| other.put(t, b"beside", next)))
        });
        assert!(matches!(last_error(result), Error::Conflict { key, .. } if key == b"k"));
    }
}

fn expired_or_emptied_value_is_absent(store: impl Store) {
    let Harness { db, sequencer, .. } = &Harness::new(store);
    let t = &plain();
    db.run(|tx| tx.put_expiring(t, b"lock", b"alice", Duration::from_secs(60))).unwrap();
    assert_eq!(refusal(db, |tx| tx.insert(t, b"lock", b"bob")), Some((Condition::Insert, Some(b"alice".to_vec()))));
    sequencer.crash_skipping_ms(61_000);
    assert_eq!(refusal(db, |tx| tx.expect(t, b"lock", Expected::Absent)), None);
    assert_eq!(refusal(db, |tx| tx.insert(t, b"lock", b"bob")), None);
    let emptied = db.run_with(once(), |tx| tx.insert(t, b"lock", b"carol").and_then(|()| db.empty_table("plain")));
    assert!(matches!(last_error(emptied), Error::DropConflict { .. }));
}

fn numbers_belong_to_the_commit(store: impl Store) {
    let harness = Harness::new(store);
    let (db, t, c) = (&harness.db, &plain().with_time_to_live(Duration::from_secs(3_600)), &counters());
    let mut keys = Vec::new();
    // A commit of over 1 MiB frees its writes before it is sent.
    for (total, value) in [(1, vec![1; 2 << 20]), (2, vec![2])] {
        let [undone, added, appended] = db
            .run(|tx| {
                let before = tx.checkpoint();
                let undone = tx.append(t, ("undone",), b"")?;
                tx.roll_back_to(before)?;
                let numbers = [undone, tx.add_and_get(c, b"n", 1, ..)?, tx.append(t, ("a",), &value)?];
                assert_eq!(numbers[1].get(), None);
                Ok(numbers)
            })
            .unwrap();
        assert_eq!((undone.get(), added.get()), (None, Some(total)));
        keys.push(tuple::pack(("a", appended.get().unwrap())));
        assert!(db.snapshot().unwrap().get(t, &keys[keys.len() - 1]).unwrap() == Some(value));
    }
    let view = db.snapshot().unwrap();
    assert_eq!(Vec::from_iter(view.scan(t, ..).unwrap().map(|entry| entry.unwrap().key)), keys);
}
