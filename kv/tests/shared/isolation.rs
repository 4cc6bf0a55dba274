//! Isolation between transactions, on every store.

use std::cell::Cell;
use std::time::Duration;

use super::skew;
use crate::support::open::OpenTx;
use crate::support::{CommitFault, Harness, last_error, number, once};
use seriatim_kv::core::{Status, WritePointer};
use seriatim_kv::store::partitions::Store;
use seriatim_kv::{Db, Error, Isolation, RunOptions, Table};

crate::on_every_store!(
    a_lost_update_is_refused_and_the_retry_keeps_both,
    rollback_to_checkpoint_restores_writes,
    a_conflict_names_table_key_and_winner,
    write_skew_is_possible_under_snapshot_isolation,
    write_skew_is_refused_where_both_are_serializable,
    scan_conflicts_with_the_insert_of_any_writer,
    a_transaction_reads_its_own_writes_and_one_snapshot,
    a_scan_merges_own_writes_and_the_snapshot,
    view_is_stable_during_commits,
    a_transaction_that_wrote_nothing_commits_nothing,
    two_tables_commit_together,
    value_expires_after_time_to_live,
    a_newest_version_is_found_below_many_excluded_ones,
    reads_skip_invalid_and_open_versions,
    a_deletion_that_does_not_commit_leaves_the_value,
);

fn a_lost_update_is_refused_and_the_retry_keeps_both(store: impl Store) {
    let harness = Harness::new(store);
    let table = Table::new("counters");
    let add = |db: &Db, amount: u64| {
        db.run(|tx| {
            let old = number(tx.get(&table, b"n")?);
            tx.put(&table, b"n", &(old + amount).to_le_bytes())
        })
    };
    let runs = Cell::new(0);
    let done = harness.db.run_with(RunOptions::default(), |tx| {
        let old = number(tx.get(&table, b"n")?);
        if runs.replace(runs.get() + 1) == 0 {
            add(&harness.db, 1)?;
        }
        tx.put(&table, b"n", &(old + 10).to_le_bytes())
    });
    assert_eq!(done.unwrap().attempts, 2);
    assert_eq!(number(harness.now(&table, b"n")), 11);
    assert_eq!(harness.versions(), 2, "the refused attempt left a version");
    assert_eq!(harness.sequencer.unended().len(), 0);
}

fn a_conflict_names_table_key_and_winner(store: impl Store) {
    let harness = Harness::new(store);
    let table = Table::new("t");
    let winner = Cell::new(WritePointer(0));
    let refused = harness.db.run_with(once(), |tx| {
        tx.put(&table, b"other", b"")?;
        tx.put(&table, b"k\0", b"mine")?;
        winner.set(harness.db.run_with(once(), |other| other.put(&table, b"k\0", b"theirs"))?.tx);
        Ok(())
    });
    let error = refused.unwrap_err();
    assert!(error.is_conflict(), "{error}");
    let Error::RetriesExhausted { attempts: 1, last } = error else { panic!("{error}") };
    assert!(last.is_retryable());
    let Error::Conflict { table, key, winner: named, .. } = *last else { panic!("{last}") };
    assert_eq!((table.as_str(), key.as_slice(), named), ("t", &b"k\0"[..], Some(winner.get())));
}

fn write_skew_is_possible_under_snapshot_isolation(store: impl Store) {
    skew::key_write_skew_commits_under_snapshot(&Harness::new(store).db);
}

fn write_skew_is_refused_where_both_are_serializable(store: impl Store) {
    skew::key_write_skew_is_refused_if_serializable(&Harness::new(store).db);
}

fn scan_conflicts_with_the_insert_of_any_writer(store: impl Store) {
    let harness = Harness::new(store);
    let table = Table::new("t");
    let (options, of_writer) = (once(), skew::options(Isolation::Snapshot));
    let refused = harness.db.run_with(options, |tx| {
        tx.put(&table, b"own", b"")?;
        assert_eq!(tx.scan(&table, ..)?.count(), 1);
        harness.db.run_with(of_writer, |other| other.put(&table, b"phantom", b"")).map(drop)
    });
    assert!(matches!(last_error(refused), Error::RangeConflict { prefix, .. } if prefix.is_empty()));
    assert_eq!((harness.versions(), harness.sequencer.unended().len()), (1, 0), "what was refused was taken back");
    // Its own writes into the range are no conflict.
    let own = harness.db.run_with(options, |tx| {
        let seen = tx.scan(&table, ..)?.count();
        tx.put(&table, b"own", &[seen as u8])
    });
    own.unwrap();
    assert_eq!(harness.now(&table, b"own"), Some(vec![1]));
}

fn a_transaction_reads_its_own_writes_and_one_snapshot(store: impl Store) {
    let harness = Harness::new(store);
    let table = Table::new("t");
    harness.set(&table, b"theirs", b"1");
    harness.set(&table, b"mine", b"1");
    let done = harness.db.run_with(skew::options(Isolation::Snapshot), |tx| {
        harness.set(&table, b"theirs", b"2");
        harness.set(&table, b"new", b"2");
        assert_eq!(tx.get(&table, b"theirs")?.as_deref(), Some(&b"1"[..]), "a snapshot stands still");
        assert_eq!(tx.get(&table, b"new")?, None);
        tx.put(&table, b"mine", b"2")?;
        assert_eq!(tx.get(&table, b"mine")?.as_deref(), Some(&b"2"[..]));
        tx.delete(&table, b"mine")?;
        assert_eq!(tx.get(&table, b"mine")?, None);
        Ok(())
    });
    done.unwrap();
    assert_eq!(harness.now(&table, b"mine"), None);
}

fn a_scan_merges_own_writes_and_the_snapshot(store: impl Store) {
    let harness = Harness::new(store);
    let table = Table::new("t");
    for key in ["b", "d", "f", "h"] {
        harness.set(&table, key.as_bytes(), b"old");
    }
    harness.db.run(|tx| tx.delete(&table, b"h")).unwrap();
    harness.set(&Table::new("s"), b"z", b"another table");
    harness.set(&Table::new("u"), b"a", b"another table");
    let scan = |scan: seriatim_kv::Scan<'_>| -> Vec<String> {
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        scan.map(|entry| entry.unwrap()).map(|e| format!("{}={}", text(e.key), text(e.value))).collect()
    };
    let done = harness.db.run_with(skew::options(Isolation::Snapshot), |tx| {
        for key in ["a", "d", "e", "g"] {
            tx.put(&table, key.as_bytes(), b"own")?;
        }
        tx.delete(&table, b"f")?;
        tx.delete(&table, b"c")?;
        harness.set(&table, b"cc", b"too late to be seen");
        assert_eq!(scan(tx.scan(&table, ..)?), ["a=own", "b=old", "d=own", "e=own", "g=own"]);
        assert_eq!(scan(tx.scan(&table, "b".."e")?), ["b=old", "d=own"]);
        assert_eq!(scan(tx.scan(&table, "d"..="e")?), ["d=own", "e=own"]);
        assert_eq!(scan(tx.scan(&table, "e"..)?), ["e=own", "g=own"]);
        assert_eq!(scan(tx.scan(&table, "e".."b")?), [""; 0]);
        Ok(())
    });
    done.unwrap();
    let now = harness.db.snapshot().unwrap();
    assert_eq!(
        scan(now.scan(&table, ..).unwrap()),
        ["a=own", "b=old", "cc=too late to be seen", "d=own", "e=own", "g=own"]
    );
}

fn view_is_stable_during_commits(store: impl Store) {
    let harness = Harness::new(store);
    let table = Table::new("t");
    for n in 0..600_u32 {
        harness.set(&table, &n.to_be_bytes(), b"0");
    }
    let view = harness.db.snapshot().unwrap();
    let mut scan = view.scan(&table, ..).unwrap();
    let mut seen = 0;
    for round in 1..=2_u8 {
        // Overwritten, deleted and new keys, before and behind the place where the scan stands, over page borders.
        for n in (0..700_u32).step_by(7) {
            harness.set(&table, &n.to_be_bytes(), &[round]);
            harness.db.run(|tx| tx.delete(&table, &(n + 1).to_be_bytes())).unwrap();
        }
        for entry in scan.by_ref().take(200) {
            assert_eq!(entry.unwrap().value, b"0");
            seen += 1;
        }
    }
    assert_eq!(seen + scan.count(), 600);
}

fn a_newest_version_is_found_below_many_excluded_ones(store: impl Store) {
    let harness = Harness::new(store);
    let table = Table::new("t");
    harness.set(&table, b"a", b"good");
    harness.set(&table, b"b", b"good");
    harness.set(&table, b"c", b"good");
    // Another process has none of the rows in its cache.
    let view = Db::new(harness.store.clone(), harness.sequencer.clone()).snapshot().unwrap();
    harness.sequencer.add_reader(view.snapshot());
    for _ in 0..100 {
        harness.db.run(|tx| tx.put(&table, b"a", b"later").and_then(|()| tx.put(&table, b"b", b"later"))).unwrap();
    }
    assert_eq!(harness.versions(), 203);
    assert_eq!(view.get(&table, b"a").unwrap().as_deref(), Some(&b"good"[..]));
    let scanned: Vec<_> = view.scan(&table, ..).unwrap().map(|entry| entry.unwrap().value).collect();
    assert_eq!(scanned, [b"good", b"good", b"good"]);
}

fn reads_skip_invalid_and_open_versions(store: impl Store) {
    let harness = Harness::new(store);
    let table = Table::new("t");
    harness.set(&table, b"k", b"first");
    harness.sequencer.script().faults.push_back(CommitFault::RequestLost);
    harness.db.run_with(once(), |tx| tx.put(&table, b"k", b"invalid")).unwrap_err();
    let open = OpenTx::begin(&harness.db);
    harness.set(&table, b"l", b"newer than the open transaction");
    let view = Db::new(harness.store.clone(), harness.sequencer.clone()).snapshot().unwrap();
    harness.sequencer.add_reader(view.snapshot());
    assert!(open.pointer < view.snapshot().read_pointer);
    open.end(|tx| tx.put(&Table::new("t"), b"k", b"was open")).unwrap();
    assert_eq!(harness.now(&table, b"k").as_deref(), Some(&b"was open"[..]));
    assert_eq!(view.get(&table, b"k").unwrap().unwrap(), b"first");
    assert_eq!(view.scan(&table, ..).unwrap().next().unwrap().unwrap().value, b"first");
}

fn a_deletion_that_does_not_commit_leaves_the_value(store: impl Store) {
    let harness = Harness::new(store);
    let table = Table::new("t");
    harness.set(&table, b"k", b"kept");
    let lost = harness.db.run_with(once(), |tx| {
        tx.delete(&table, b"k")?;
        tx.put(&table, b"other", b"mine")?;
        harness.set(&table, b"other", b"theirs");
        Ok(())
    });
    lost.expect_err("it has lost the race for the other key");
    assert_eq!(harness.now(&table, b"k").as_deref(), Some(&b"kept"[..]));
}

fn a_transaction_that_wrote_nothing_commits_nothing(store: impl Store) {
    let harness = Harness::new(store);
    let done = harness.db.run_with(RunOptions::default(), |tx| tx.get(&Table::new("t"), b"k")).unwrap();
    assert_eq!((done.value, done.csn), (None, None));
    assert_eq!(harness.sequencer.status(done.tx), Status::Aborted);
    assert_eq!(harness.store.take_ops(), []);
}

fn two_tables_commit_together(store: impl Store) {
    let harness = Harness::new(store);
    let (first, second) = (harness.db.table("first"), harness.db.table("second"));
    let done = harness.db.run_with(once(), |tx| {
        tx.put(&first, b"k", b"1")?;
        tx.put(&second, b"k", b"2")
    });
    let csn = done.unwrap().csn.unwrap();
    let view = harness.db.snapshot().unwrap();
    assert!(view.snapshot().csn >= csn);
    assert_eq!(view.get(&first, b"k").unwrap().as_deref(), Some(&b"1"[..]));
    assert_eq!(view.get(&second, b"k").unwrap().as_deref(), Some(&b"2"[..]));
    assert_eq!(view.entry(&first, b"k").unwrap().unwrap().version, view.entry(&second, b"k").unwrap().unwrap().version);
}

fn rollback_to_checkpoint_restores_writes(store: impl Store) {
    let harness = Harness::new(store);
    let table = Table::new("t");
    harness.set(&table, b"kept", b"1");
    let add = |value: Option<&[u8]>| Some([value.unwrap_or_default(), b"+"].concat());
    harness
        .db
        .run(|tx| {
            tx.fetch_update(&table, b"kept", add)?;
            let first = tx.checkpoint();
            assert_eq!(tx.fetch_update(&table, b"kept", add)?, Some(b"1+".to_vec()));
            tx.put(&table, b"new", b"2")?;
            let second = tx.checkpoint();
            tx.delete(&table, b"kept")?;
            tx.put(&table, b"new", b"3")?;
            tx.roll_back_to(second)?;
            assert_eq!(tx.get(&table, b"kept")?, Some(b"1++".to_vec()));
            assert_eq!(tx.get(&table, b"new")?, Some(b"2".to_vec()));
            tx.roll_back_to(first)?;
            assert!(matches!(tx.roll_back_to(second), Err(Error::NoCheckpoint)));
            tx.put(&table, b"other", b"4")?;
            tx.roll_back_to(first)?;
            tx.put(&table, b"last", b"5")
        })
        .unwrap();
    let values = [&b"kept"[..], b"new", b"other", b"last"].map(|key| harness.now(&table, key));
    assert_eq!(values, [Some(b"1+".to_vec()), None, None, Some(b"5".to_vec())]);
}

fn value_expires_after_time_to_live(store: impl Store) {
    let harness = Harness::new(store);
    let passing = Table::new("t").with_time_to_live(Duration::from_millis(2_500));
    harness.set(&passing, b"k", b"old");
    harness.set(&passing, b"k", b"new");
    for passed in 0..4 {
        let wanted = (passed <= 2).then(|| b"new".to_vec());
        assert_eq!(harness.now(&passing, b"k"), wanted, "after {passed}");
        let view = harness.db.snapshot().unwrap();
        assert_eq!(view.scan(&passing, ..).unwrap().count(), usize::from(wanted.is_some()), "after {passed}");
        harness.sequencer.pass_ms(1_000);
    }
    // A rewrite renews the value, and a transaction's own writes never expire.
    let seen = harness.db.run(|tx| {
        assert_eq!(tx.get(&passing, b"k")?, None);
        tx.put(&passing, b"k", b"again")?;
        tx.get(&passing, b"k")
    });
    assert_eq!(seen.unwrap().as_deref(), Some(&b"again"[..]));
    assert_eq!(harness.now(&passing, b"k").as_deref(), Some(&b"again"[..]));
}
