//! Reverse scans, counts and deletions of ranges, where the kind of store does not matter.

use seriatim_kv::core::CHANGE_IDS_MAX;
use seriatim_kv::{Db, Error, Isolation, MemoryStore, RunOptions, TX_BYTES_MAX, Table};

use crate::shared::ranges::{Site, entries};
use crate::support::{last_error, once};

fn with_keys(table: &Table, keys: &[&str]) -> Db {
    let db = Site::new(MemoryStore::new()).open();
    db.run(|tx| keys.iter().try_for_each(|key| tx.put(table, key.as_bytes(), &[0; 8]))).unwrap();
    db
}

fn keys_of(db: &Db, table: &Table) -> Vec<String> {
    let all = entries(db.snapshot().unwrap().scan(table, ..));
    all.into_iter().map(|(key, _)| String::from_utf8(key).unwrap()).collect()
}

#[test]
fn insert_into_a_deleted_range_conflicts_if_serializable() {
    let table = Table::new("t");
    for isolation in [Isolation::Snapshot, Isolation::Serializable] {
        let db = with_keys(&table, &["a", "b", "d", "e"]);
        let options = || RunOptions { isolation, ..once() };
        let deleted = db.run_with(options(), |tx| {
            assert_eq!(tx.delete_range(&table, "b".."e")?, 2);
            db.run_with(options(), |other| other.put(&table, b"c", b"")).map(drop)
        });
        if isolation == Isolation::Serializable {
            assert!(matches!(last_error(deleted), Error::RangeConflict { .. }));
            assert_eq!(keys_of(&db, &table), ["a", "b", "c", "d", "e"]);
        } else {
            deleted.unwrap();
            assert_eq!(keys_of(&db, &table), ["a", "c", "e"]);
        }
    }
}

#[test]
fn deleted_range_of_counters_conflicts_with_an_add() {
    let table = Table::new("t").with_adds();
    let db = with_keys(&table, &["a", "b"]);
    let deleted = db.run_with(RunOptions { isolation: Isolation::Snapshot, ..once() }, |tx| {
        assert_eq!(tx.delete_range(&table, ..)?, 2);
        db.run(|other| other.add(&table, b"b", 1))
    });
    assert!(matches!(last_error(deleted), Error::Conflict { .. }));
    assert_eq!(db.snapshot().unwrap().counter(&table, b"b").unwrap(), 1);
}

#[test]
fn rollback_brings_a_deleted_range_back() {
    let table = Table::new("t");
    let db = with_keys(&table, &["a", "b"]);
    db.run(|tx| {
        tx.put(&table, b"c", b"own")?;
        let checkpoint = tx.checkpoint();
        assert_eq!((tx.delete_range(&table, "b"..)?, tx.count(&table, ..)?), (2, 1));
        tx.roll_back_to(checkpoint)
    })
    .unwrap();
    assert_eq!(keys_of(&db, &table), ["a", "b", "c"]);
}

#[test]
fn range_that_is_too_large_is_deleted_in_pieces() {
    let (table, ballast) = (Table::new("t"), Table::new("ballast"));
    let db = with_keys(&table, &["a", "b", "c", "d", "e"]);
    let filler = vec![0; TX_BYTES_MAX / 4];
    let refused = db.run(|tx| -> Result<(), Error> {
        // A row of `ballast` has 12 bytes, and a row of `table` has 6. So 3 deletions fit beside the ballast.
        for (key, spared) in [(b"1", 12), (b"2", 12), (b"3", 12), (b"4", 12 + 3 * 6)] {
            tx.put(&ballast, key, &filler[spared..])?;
        }
        let error = tx.delete_range(&table, ..).unwrap_err();
        assert_eq!(tx.count(&table, ..)?, 5);
        assert_eq!(tx.delete_range(&table, ..="c")?, 3);
        Err(error)
    });
    let error = refused.unwrap_err();
    assert!(matches!(error, Error::RangeTooLarge { room: 3, .. }), "{error}");
    assert!(error.to_string().contains("in pieces") && error.to_string().contains("empty_table"));
    assert_eq!(db.run(|tx| tx.delete_range(&table, ..="c")).unwrap(), 3);
    assert_eq!(db.run(|tx| tx.delete_range(&table, ..)).unwrap(), 2);
    assert_eq!(db.snapshot().unwrap().count(&table, ..).unwrap(), 0);
}

#[test]
fn range_with_more_keys_than_a_commit_takes_is_refused() {
    let (table, ballast) = (Table::new("t"), Table::new("b"));
    let db = with_keys(&table, &["a", "b", "c"]);
    let refused = db.run(|tx| {
        for number in 2..CHANGE_IDS_MAX as u32 {
            tx.delete(&ballast, &number.to_be_bytes())?;
        }
        tx.delete_range(&table, ..)
    });
    assert!(matches!(refused, Err(Error::RangeTooLarge { room: 2, .. })), "{refused:?}");
}
