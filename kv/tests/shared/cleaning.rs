//! Garbage collection on every store, including interrupted passes.

use std::time::Duration;

use seriatim_kv::core::CleanBound;
use seriatim_kv::store::partitions::Store;
use seriatim_kv::{Coordinator, Error, StoreName, Table};

use crate::support::{Harness, Op, steps};

crate::on_every_store!(
    a_deleted_key_leaves_nothing_behind,
    only_the_newest_old_version_is_kept,
    expired_values_are_removed,
    an_older_reader_keeps_what_it_needs,
    an_open_transaction_holds_back_what_it_may_need,
    interrupted_cleaning_can_be_repeated,
    uncleaned_store_keeps_transactions_invalid,
    a_row_with_very_many_versions_is_cleaned_to_its_end,
);

fn table() -> Table {
    Table::new("t")
}

fn name() -> StoreName {
    StoreName::new("purses").unwrap()
}

fn delete<S: Store>(harness: &Harness<S>, key: &[u8]) {
    harness.db.run(|tx| tx.delete(&table(), key)).unwrap();
}

fn only_the_newest_old_version_is_kept(store: impl Store) {
    let harness = Harness::new(store);
    for value in 1..=5_u8 {
        harness.set(&table(), b"a", &[value]);
        harness.set(&Table::new("other"), b"", &[value]);
    }
    harness.set(&table(), b"a", &[6]);
    let cleaned = harness.db.clean(&name()).unwrap();
    assert_eq!((cleaned.rows, cleaned.outdated), (2, 9));
    assert_eq!(harness.versions(), 2);
    assert_eq!(harness.now(&table(), b"a"), Some(vec![6]));
    assert_eq!(harness.now(&Table::new("other"), b""), Some(vec![5]));
}

fn a_deleted_key_leaves_nothing_behind(store: impl Store) {
    let harness = Harness::new(store);
    harness.set(&table(), b"a", b"1");
    harness.set(&table(), b"b", b"1");
    delete(&harness, b"a");
    delete(&harness, b"never there");
    assert_eq!(harness.db.clean(&name()).unwrap().outdated, 3);
    assert_eq!((harness.versions(), harness.now(&table(), b"a")), (1, None));
}

fn an_older_reader_keeps_what_it_needs(store: impl Store) {
    let harness = Harness::new(store);
    harness.set(&table(), b"a", b"1");
    harness.set(&table(), b"gone", b"1");
    harness.set(&table(), b"a", b"2");
    let view = harness.db.snapshot().unwrap();
    harness.sequencer.add_reader(view.snapshot());
    harness.set(&table(), b"a", b"3");
    delete(&harness, b"gone");
    assert_eq!(harness.db.clean(&name()).unwrap().outdated, 1, "what the reader has no use for");
    assert_eq!(view.get(&table(), b"a").unwrap().as_deref(), Some(&b"2"[..]));
    assert_eq!(view.get(&table(), b"gone").unwrap().as_deref(), Some(&b"1"[..]));
    assert_eq!(harness.now(&table(), b"a").as_deref(), Some(&b"3"[..]));
    assert_eq!(harness.now(&table(), b"gone"), None);
    harness.sequencer.remove_reader(view.snapshot());
    drop(view);
    assert_eq!(harness.db.clean(&name()).unwrap().outdated, 3);
    assert_eq!(harness.versions(), 1);
}

fn an_open_transaction_holds_back_what_it_may_need(store: impl Store) {
    let harness = Harness::new(store);
    harness.set(&table(), b"a", b"1");
    harness
        .db
        .run(|tx| {
            harness.set(&table(), b"a", b"2");
            let cleaned = harness.db.clean(&name()).unwrap();
            assert_eq!(cleaned.outdated, 0);
            assert!(cleaned.bounds.clean < tx.write_pointer(), "it may write yet");
            assert_eq!(tx.get(&table(), b"a")?.as_deref(), Some(&b"1"[..]));
            Ok(())
        })
        .unwrap();
    assert_eq!(harness.db.clean(&name()).unwrap().outdated, 1);
}

fn interrupted_cleaning_can_be_repeated(store: impl Store) {
    let harness = Harness::new(store);
    let expected = |harness: &Harness<_>| {
        assert_eq!(harness.now(&table(), b"a").as_deref(), Some(&b"2"[..]));
        assert_eq!(harness.now(&table(), b"b"), None);
    };
    for is_definite in [true, false] {
        harness.set(&table(), b"a", b"1");
        harness.set(&table(), b"b", b"1");
        harness.set(&table(), b"a", b"2");
        delete(&harness, b"b");
        harness.db.catch_up().unwrap();
        harness.store.fail_from(Op::Write, 1, is_definite);
        assert!(matches!(harness.db.clean(&name()), Err(Error::Store(_))));
        harness.store.unhook();
        expected(&harness);
        // The acknowledgement alone is lost.
        harness.sequencer.script().drops_store_reports = true;
        assert!(matches!(harness.db.clean(&name()), Err(Error::Transport(_))));
        harness.sequencer.script().drops_store_reports = false;
        assert_eq!(harness.versions(), 1);
        harness.db.clean(&name()).unwrap();
        assert_eq!(harness.versions(), 1);
        expected(&harness);
    }
}

fn uncleaned_store_keeps_transactions_invalid(store: impl Store) {
    let harness = Harness::new(store);
    let other = StoreName::new("other").unwrap();
    assert!(harness.sequencer.register_store(&other).unwrap());
    harness.set(&table(), b"a", b"1");
    let dead = harness.sequencer.leave_invalid();
    let CleanBound { clean, .. } = harness.db.clean(&name()).unwrap().bounds;
    assert_eq!((harness.versions(), harness.sequencer.invalid()), (1, vec![dead]));
    harness.sequencer.store_cleaned(&other, clean).unwrap();
    assert_eq!(harness.sequencer.invalid(), []);
}

fn a_row_with_very_many_versions_is_cleaned_to_its_end(store: impl Store) {
    let harness = Harness::new(store);
    let (values, keys) = (steps(200), steps(300));
    for value in 0..values {
        harness.set(&table(), b"a", &value.to_le_bytes());
    }
    for key in 0..keys {
        harness.set(&table(), &key.to_be_bytes(), b"v");
    }
    let cleaned = harness.db.clean(&name()).unwrap();
    assert_eq!((cleaned.rows, cleaned.outdated), (keys + 1, values - 1));
    assert_eq!(harness.versions() as u64, keys + 1);
    assert_eq!(harness.now(&table(), b"a"), Some((values - 1).to_le_bytes().to_vec()));
}

fn expired_values_are_removed(store: impl Store) {
    let harness = Harness::new(store);
    let passing = Table::new("passing").with_time_to_live(Duration::from_secs(3_600));
    harness.set(&passing, b"a", b"1");
    harness.set(&passing, b"a", b"2");
    harness.sequencer.pass_ms(7_200_000);
    harness.set(&passing, b"b", b"3");
    harness.set(&table(), b"a", b"4");
    // A background thread may delete the value during a pass, whose tombstone the next pass removes.
    seriatim_kit::wait_until("the expired value is gone", || {
        harness.db.clean_with(&name(), std::slice::from_ref(&passing)).unwrap();
        harness.versions() == 2
    });
    assert_eq!(harness.now(&passing, b"a"), None);
    assert_eq!(harness.now(&passing, b"b"), Some(b"3".to_vec()), "its time has not come");
}
