//! Creating, emptying and dropping tables, where the kind of store does not matter. `drops.rs` has the failures.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use seriatim_kv::{Db, Error, Isolation, MemoryStore, Mismatch, RunOptions, Table, Tx};

use crate::shared::table_lives::{collect, counters, expiring, keys, plain};
use crate::support::{Harness, last_error, name, once, version_count};

fn harness() -> Harness<MemoryStore> {
    Harness::new(MemoryStore::new())
}

/// The add commits after the delete has found the table without a kind.
#[test]
fn delete_loses_to_an_add_that_overtakes_its_commit() {
    let h = Harness::new(MemoryStore::new());
    h.set(&Table::new("other"), b"k", b"v");
    let db = h.db.clone();
    h.sequencer.script().before_commit = Some(Box::new(move || db.run(|tx| tx.add(&counters(), b"k", 7)).unwrap()));
    let lost = last_error(h.db.run_with(once(), |tx| tx.delete(&plain(), b"k")));
    assert!(matches!(&lost, Error::Conflict { key, .. } if key == b"k"), "{lost:?}");
    assert_eq!(h.db.snapshot().unwrap().counter(&counters(), b"k").unwrap(), 7);
}

#[test]
fn calls_on_ranges_see_only_the_rows_after_an_empty() {
    let h = harness();
    h.set(&plain(), b"old", b"v");
    h.db.empty_table("t").unwrap();
    [b"a", b"b"].iter().for_each(|key| h.set(&plain(), *key, b"v"));
    let view = h.db.snapshot().unwrap();
    let reversed = view.scan_reverse(&plain(), ..).unwrap().map(|entry| entry.unwrap().key);
    assert_eq!((Vec::from_iter(reversed), view.count(&plain(), ..).unwrap()), (vec![b"b".to_vec(), b"a".to_vec()], 2));
    assert_eq!(h.db.run(|tx| tx.delete_range(&plain(), ..)).unwrap(), 2);
    assert_eq!(keys(&h.db, &plain()).len(), 0);
}

#[test]
fn empty_start_or_prefix_deletes_nothing() {
    let h = harness();
    h.set(&plain(), b"k", b"v");
    for refused in [
        h.db.run(|tx| tx.delete_range(&plain(), ""..)),
        h.db.run(|tx| tx.delete_range(&plain(), seriatim_kv::tuple::range(()))),
    ] {
        assert!(matches!(&refused, Err(Error::Argument { message }) if message.contains("empty_table")), "{refused:?}");
    }
    assert_eq!(h.db.run(|tx| tx.delete_range(&plain(), "".."l")).unwrap(), 1);
}

#[test]
fn put_makes_no_lasting_table_of_a_dropped_expiring_one() {
    let db = harness().db;
    let put = |table: &Table| db.run(|tx| tx.put(table, b"k", b"v"));
    for create in [&(|| put(&expiring())) as &dyn Fn() -> _, &|| db.create_table(&expiring()).map(drop)] {
        create().unwrap();
        assert!(db.drop_table("t").unwrap());
        let refusal = put(&plain()).unwrap_err();
        assert!(matches!(&refusal, Error::Argument { message } if message.contains("create_table")), "{refusal}");
        db.run(|tx| tx.delete(&plain(), b"k")).unwrap();
        assert_eq!(db.tables().unwrap(), []);
    }
    assert!(db.create_table(&plain()).unwrap());
    put(&plain()).unwrap();
    assert!(db.drop_table("t").unwrap());
    put(&plain()).expect("the last table had no time to live");
}

#[test]
fn create_fixes_the_kind_and_can_be_repeated() {
    let db = harness().db;
    assert_eq!([(); 2].map(|()| db.create_table(&counters()).unwrap()), [true, false]);
    assert_eq!(db.tables().unwrap(), [counters()]);
    let put = db.run(|tx| tx.put(&plain(), b"k", b"v")).unwrap_err();
    assert!(matches!(put.mismatch(), Some(Mismatch::TableKind { .. })), "{put:?}");

    let exists = db.create_table(&expiring()).unwrap_err();
    assert!(matches!(exists, Error::TableExists { .. }) && exists.to_string().contains("drop it first"), "{exists}");
    assert!(db.drop_table("t").unwrap() && db.create_table(&expiring()).unwrap());
    assert_eq!(db.tables().unwrap(), [expiring()]);
}

#[test]
fn of_two_concurrent_creations_one_succeeds() {
    for rival in [plain(), counters()] {
        let h = harness();
        let (db, is_same) = (h.db.clone(), rival == plain());
        h.sequencer.script().before_commit = Some(Box::new(move || assert!(db.create_table(&rival).unwrap())));
        match h.db.create_table(&plain()) {
            Ok(is_created) => assert!(is_same && !is_created),
            Err(error) => assert!(!is_same && matches!(error, Error::TableExists { .. }), "{error:?}"),
        }
    }
}

#[test]
fn absent_reserved_and_malformed_tables_change_nothing() {
    let db = harness().db;
    assert_eq!([db.empty_table("t").unwrap(), db.drop_table("t").unwrap()], [false; 2]);
    for refused in [db.create_table(&Table::new("seriatim.x")), db.drop_table("seriatim.shares")] {
        assert!(matches!(refused, Err(Error::TableReserved { .. })), "{refused:?}");
    }
    assert!(matches!(db.empty_table(&"x".repeat(256)), Err(Error::TableTooLong { .. })));
    assert!(matches!(db.create_table(&expiring().with_adds()), Err(Error::AddsWithTimeToLive { .. })));
    assert_eq!(db.snapshot().unwrap().snapshot().csn.0, 0);
}

#[test]
fn writers_and_serializable_readers_lose_to_a_drop() {
    type Work = fn(&mut Tx<'_>) -> Result<(), Error>;
    let works: [(Work, Isolation, bool); 6] = [
        (|tx| tx.put(&plain(), b"new", b"v"), Isolation::Snapshot, true),
        (|tx| tx.delete(&plain(), b"k"), Isolation::Snapshot, true),
        (|tx| tx.get(&plain(), b"k").map(drop), Isolation::Serializable, true),
        (|tx| tx.scan(&plain(), ..).map(drop), Isolation::Serializable, true),
        (|tx| tx.get(&plain(), b"k").map(drop), Isolation::Snapshot, false),
        (|_| Ok(()), Isolation::Serializable, false),
    ];
    let h = harness();
    for (work, isolation, is_refused) in works {
        h.set(&plain(), b"k", b"v");
        let result = h.db.run_with(RunOptions { isolation, ..once() }, |tx| {
            assert!(h.db.drop_table("t")?);
            work(tx)?;
            tx.put(&Table::new("log"), b"k", b"v")
        });
        if is_refused {
            let error = last_error(result);
            assert!(matches!(&error, Error::DropConflict { table, .. } if table == "t"), "{error:?}");
        } else {
            result.unwrap();
        }
        assert!(!h.db.tables().unwrap().contains(&plain()));
    }
}

#[test]
fn write_that_began_before_a_drop_lands_after_it() {
    let h = harness();
    h.set(&plain(), b"old", b"v");
    // The writer is another process, which learns of the drop only from the feed.
    let writer = Db::new(h.store.clone(), h.sequencer.clone());
    let mut seen = Vec::new();
    let written = writer.run(|tx| {
        if seen.is_empty() {
            h.db.empty_table("t")?;
        }
        seen.push(tx.get(&plain(), b"old")?.is_some());
        tx.put(&plain(), b"new", b"v")
    });
    written.unwrap();
    assert_eq!((seen, keys(&h.db, &plain())), (vec![true, false], vec![b"new".to_vec()]));
    h.db.empty_table("t").unwrap();
    writer.run(|tx| tx.put(&plain(), b"blind", b"v")).unwrap();
    assert_eq!(keys(&h.db, &plain()), [b"blind"]);
}

#[test]
fn empty_wins_against_writers_and_yields_to_a_new_kind() {
    let h = harness();
    h.set(&plain(), b"k", b"v");
    let db = h.db.clone();
    h.sequencer.script().before_commit = Some(Box::new(move || db.run(|tx| tx.put(&plain(), b"k", b"w")).unwrap()));
    let before = h.db.run(|tx| Ok(tx.write_pointer())).unwrap();
    assert!(h.db.empty_table("t").unwrap());
    let after = h.db.run(|tx| Ok(tx.write_pointer())).unwrap();
    assert_eq!((after.0 - before.0, h.now(&plain(), b"k")), (3, None), "one attempt, and the put");

    let db = h.db.clone();
    let recreate = move || assert!(db.drop_table("t").unwrap() && db.create_table(&counters()).unwrap());
    h.sequencer.script().before_commit = Some(Box::new(recreate));
    assert!(h.db.empty_table("t").unwrap());
    assert_eq!(h.db.tables().unwrap(), [counters()]);
}

#[test]
fn altered_kind_applies_to_the_emptied_table() {
    let h = harness();
    h.set(&plain(), b"old", b"v");
    let db = h.db.clone();
    h.sequencer.script().before_commit = Some(Box::new(move || assert!(db.empty_table("t").unwrap())));
    h.db.alter_table(&counters()).unwrap();
    h.db.run(|tx| tx.add(&counters(), b"k", 1)).unwrap();
    assert_eq!((h.db.tables().unwrap(), keys(&h.db, &counters())), (vec![counters()], vec![b"k".to_vec()]));
}

/// A running total, a fold or a horizon of the old counters must not count for the new counters.
#[test]
fn counters_start_over_after_totals_folds_and_horizons() {
    let h = harness();
    let count = || h.db.snapshot().unwrap().counter(&counters(), b"k").unwrap();
    for round in 0..70 {
        let adds = if round < 2 { 100 } else { 1 };
        (0..adds).for_each(|_| h.db.run(|tx| tx.add(&counters(), b"k", 1)).unwrap());
        h.db.run(|tx| tx.delete(&counters(), b"gone")).unwrap();
        assert_eq!(count(), adds);
        if round % 2 == 0 {
            collect(&h.db);
            // Empties the cache, so that the read meets the fold and the horizon.
            h.db.set_cache_bytes(1 << 20);
            assert_eq!(count(), adds);
        }
        assert!(h.db.empty_table("t").unwrap());
    }
    h.db.clean(&name("cleaner")).unwrap();
    assert_eq!((count(), version_count(&h.store)), (0, 0));
}

/// Each transaction adds to two counters, so a table that is emptied atomically always has both equal.
#[test]
fn concurrent_empties_never_split_a_transaction() {
    let h = harness();
    h.db.create_table(&counters()).unwrap();
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                let db = Db::new(h.store.clone(), h.sequencer.clone());
                while !is_done.load(Ordering::SeqCst) {
                    let added = db.run(|tx| {
                        assert_eq!(tx.counter(&counters(), b"a")?, tx.counter(&counters(), b"b")?);
                        tx.add(&counters(), b"a", 1).and_then(|()| tx.add(&counters(), b"b", 1))
                    });
                    assert!(added.as_ref().err().is_none_or(Error::is_conflict), "{added:?}");
                }
            });
        }
        let emptied = (0..40).try_for_each(|_| {
            h.db.run(|tx| tx.add(&counters(), b"c", 1))?;
            h.db.empty_table("t")?;
            h.db.catch_up().and_then(|()| h.db.collect_due()).map(drop)
        });
        is_done.store(true, Ordering::SeqCst);
        emptied.unwrap();
    });
    h.db.drop_table("t").unwrap();
    collect(&h.db);
    assert_eq!(version_count(&h.store), 0);
}
