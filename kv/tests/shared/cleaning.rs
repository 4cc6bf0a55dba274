//! Garbage collection on every store, including interrupted passes.

use std::time::Duration;

use crate::support::{Harness, Op, once, steps};
use seriatim_kv::core::{CleanBound, InvalidCause, Status, WritePointer};
use seriatim_kv::{Cleaned, Coordinator, Error, Store, StoreName, Table};

crate::on_every_store!(
    a_deleted_key_leaves_nothing_behind;
    // They leave versions of invalid transactions, check the order of removals and flushes, or pass an unstored time to live.
    direct:
    invalid_versions_are_removed_then_forgotten,
    only_the_newest_old_version_is_kept,
    expired_values_are_removed,
    an_older_reader_keeps_what_it_needs,
    an_open_transaction_holds_back_what_it_may_need,
    nothing_is_acknowledged_before_the_removal_is_durable,
    interrupted_cleaning_can_be_repeated,
    tombstone_is_removed_after_older_versions,
    uncleaned_store_keeps_transactions_invalid,
    a_row_with_very_many_versions_is_cleaned_to_its_end,
);

fn table() -> Table {
    Table::new("t")
}

fn name() -> StoreName {
    StoreName::new("purses").unwrap()
}

/// Leaves a version of `a` from an invalid transaction, and returns its pointer.
fn half_written<S: Store>(harness: &Harness<S>) -> WritePointer {
    harness.store.leave_versions_from(2);
    let failed = harness.db.run_with(once(), |tx| {
        tx.put(&table(), b"a", b"half")?;
        tx.put(&table(), b"b", b"half")
    });
    assert!(matches!(failed, Err(Error::RetriesExhausted { .. } | Error::Store(_))));
    harness.store.unhook();
    assert_eq!(harness.sequencer.last_status(), Status::Invalid(InvalidCause::Asked));
    harness.sequencer.last()
}

fn delete<S: Store>(harness: &Harness<S>, key: &[u8]) {
    harness.db.run(|tx| tx.delete(&table(), key)).unwrap();
}

fn invalid_versions_are_removed_then_forgotten(store: impl Store) {
    let harness = Harness::new(store);
    harness.set(&table(), b"a", b"1");
    let dead = half_written(&harness);
    assert_eq!((harness.versions(), harness.sequencer.invalid()), (2, vec![dead]));
    let Cleaned { bounds, rows, invalid, outdated } = harness.db.clean(&name()).unwrap();
    assert!(bounds.clean > dead, "cleaning must advance the bound by itself");
    assert_eq!((rows, invalid, outdated), (1, 1, 0));
    assert_eq!((harness.versions(), harness.sequencer.invalid()), (1, Vec::new()));
    assert_eq!(harness.sequencer.status(dead), Status::Aborted);
    assert_eq!(harness.now(&table(), b"a").as_deref(), Some(&b"1"[..]));
    let again = harness.db.clean(&name()).unwrap();
    assert_eq!((again.invalid, again.outdated), (0, 0));
}

fn only_the_newest_old_version_is_kept(store: impl Store) {
    let harness = Harness::new(store);
    for value in 1..=5_u8 {
        harness.set(&table(), b"a", &[value]);
        harness.set(&Table::new("other"), b"", &[value]);
    }
    let dead = half_written(&harness);
    // Newer than the dead one's, so that this is found below the newest.
    harness.set(&table(), b"a", &[6]);
    let cleaned = harness.db.clean(&name()).unwrap();
    assert_eq!((cleaned.rows, cleaned.invalid, cleaned.outdated), (2, 1, 9));
    assert!(cleaned.bounds.visible > dead);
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
    half_written(&harness);
    let cleaned = harness.db.clean(&name()).unwrap();
    assert_eq!((cleaned.invalid, cleaned.outdated), (1, 1), "the dead one's, and what the reader has no use for");
    assert_eq!(view.get(&table(), b"a").unwrap().as_deref(), Some(&b"2"[..]));
    assert_eq!(view.get(&table(), b"gone").unwrap().as_deref(), Some(&b"1"[..]));
    assert_eq!(harness.now(&table(), b"a").as_deref(), Some(&b"3"[..]));
    assert_eq!(harness.now(&table(), b"gone"), None);
    harness.sequencer.remove_reader(view.snapshot());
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
            let dead = half_written(&harness);
            let cleaned = harness.db.clean(&name()).unwrap();
            assert_eq!((cleaned.invalid, cleaned.outdated), (0, 0));
            assert!(cleaned.bounds.clean < tx.write_pointer(), "it may write yet");
            assert_eq!(harness.sequencer.invalid(), [dead]);
            assert_eq!(tx.get(&table(), b"a")?.as_deref(), Some(&b"1"[..]));
            Ok(())
        })
        .unwrap();
    let cleaned = harness.db.clean(&name()).unwrap();
    assert_eq!((cleaned.invalid, cleaned.outdated), (1, 1));
}

fn nothing_is_acknowledged_before_the_removal_is_durable(store: impl Store) {
    let harness = Harness::new(store);
    harness.set(&table(), b"a", b"1");
    let dead = half_written(&harness);
    harness.store.take_ops();
    let sequencer = harness.sequencer.clone();
    harness.store.before(move |op| {
        assert_eq!(sequencer.invalid(), [dead], "forgotten before {op:?}");
        Ok(())
    });
    harness.db.clean(&name()).unwrap();
    assert_eq!(harness.store.take_ops(), [Op::Remove, Op::Flush]);
    harness.store.unhook();
    assert_eq!(harness.sequencer.invalid(), []);
}

fn interrupted_cleaning_can_be_repeated(store: impl Store) {
    let harness = Harness::new(store);
    let expected = |harness: &Harness<_>| {
        assert_eq!(harness.now(&table(), b"a").as_deref(), Some(&b"2"[..]));
        assert_eq!(harness.now(&table(), b"b"), None);
    };
    for (op, nth) in
        [(Op::Remove, 1), (Op::Remove, 2), (Op::Remove, 3), (Op::Remove, 4), (Op::Flush, 1), (Op::Flush, 2)]
    {
        harness.set(&table(), b"a", b"1");
        harness.set(&table(), b"b", b"1");
        harness.set(&table(), b"a", b"2");
        delete(&harness, b"b");
        let dead = half_written(&harness);
        harness.store.fail_from(op, nth, false);
        assert!(matches!(harness.db.clean(&name()), Err(Error::Store(_))), "{op:?} {nth}");
        harness.store.unhook();
        assert_eq!(harness.sequencer.invalid(), [dead], "{op:?} {nth}");
        expected(&harness);
        // The acknowledgement alone is lost.
        harness.sequencer.script().drops_store_reports = true;
        assert!(matches!(harness.db.clean(&name()), Err(Error::Transport(_))));
        harness.sequencer.script().drops_store_reports = false;
        assert_eq!((harness.versions(), harness.sequencer.invalid()), (1, vec![dead]));
        harness.db.clean(&name()).unwrap();
        assert_eq!((harness.versions(), harness.sequencer.invalid()), (1, Vec::new()));
        expected(&harness);
    }
}

/// A power failure can undo any unflushed removals. If only the tombstone's removal survived, a deleted key would come
/// back.
fn tombstone_is_removed_after_older_versions(store: impl Store) {
    let harness = Harness::new(store);
    harness.set(&table(), b"a", b"1");
    harness.set(&table(), b"a", b"2");
    delete(&harness, b"a");
    harness.store.take_ops();
    harness.db.clean(&name()).unwrap();
    assert_eq!(harness.store.take_ops(), [Op::Remove, Op::Remove, Op::Flush, Op::Remove, Op::Flush]);
    assert_eq!(harness.versions(), 0);
}

fn uncleaned_store_keeps_transactions_invalid(store: impl Store) {
    let harness = Harness::new(store);
    let other = StoreName::new("other").unwrap();
    assert!(harness.sequencer.register_store(&other).unwrap());
    harness.set(&table(), b"a", b"1");
    let dead = half_written(&harness);
    let CleanBound { clean, .. } = harness.db.clean(&name()).unwrap().bounds;
    assert_eq!((harness.versions(), harness.sequencer.invalid()), (1, vec![dead]));
    harness.sequencer.store_cleaned(&other, clean).unwrap();
    assert_eq!(harness.sequencer.invalid(), []);
}

fn a_row_with_very_many_versions_is_cleaned_to_its_end(store: impl Store) {
    let harness = Harness::new(store);
    let (values, keys) = (steps(500), steps(600));
    for value in 0..values {
        harness.set(&table(), b"a", &value.to_le_bytes());
        if (value + 1) % (values / 5) == 0 {
            half_written(&harness);
        }
    }
    for key in 0..keys {
        harness.set(&table(), &key.to_be_bytes(), b"v");
    }
    let cleaned = harness.db.clean(&name()).unwrap();
    assert_eq!((cleaned.rows, cleaned.invalid, cleaned.outdated), (keys + 1, 5, values - 1));
    assert_eq!(harness.versions() as u64, keys + 1);
    assert_eq!(harness.now(&table(), b"a"), Some((values - 1).to_le_bytes().to_vec()));
}

fn expired_values_are_removed(store: impl Store) {
    let harness = Harness::new(store);
    let passing = Table::new("passing").with_time_to_live(Duration::from_nanos(3));
    for (key, value) in [(b"a", b"1"), (b"a", b"2"), (b"b", b"3")] {
        harness.set(&passing, key, value);
        harness.set(&table(), key, value);
    }
    // Without the table only what is covered goes: one version of each `a`.
    harness.db.clean(&name()).unwrap();
    assert_eq!(harness.versions(), 4);
    let cleaned = harness.db.clean_with(&name(), std::slice::from_ref(&passing)).unwrap();
    assert_eq!((cleaned.outdated, harness.versions()), (1, 3), "{cleaned:?}");
    assert_eq!((harness.now(&passing, b"a"), harness.now(&table(), b"a")), (None, Some(b"2".to_vec())));
    assert_eq!(harness.now(&passing, b"b"), Some(b"3".to_vec()), "its time has not come");
}
