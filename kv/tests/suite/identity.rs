//! Stores, sequencers and programs that do not belong together are refused; those that do are not.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use seriatim_core::{StoreName, WritePointer};
use seriatim_kit::wait_until;
use seriatim_kv::{Db, Error, MemoryStore, Mismatch, RunOptions, Table};
use seriatim_net::{Embedded, Options};

use crate::shared::bank::Node;
use crate::support::accounts::{accounts, assert_mismatch, assert_refused, set, sharded, sum};
use crate::support::serving::{Serving, embedded, small};
use crate::support::{last_error, name, once};

fn without_delays() -> Options {
    Options { write_delay_ms: 0, snapshot_age_ms: 500, ..small() }
}

#[test]
fn another_sequencer_is_refused() {
    let (store, right, wrong) = (Node::default(), embedded(), embedded());
    set(&Db::new(store.clone(), right.clone()), 1).unwrap();
    let db = Db::new(store.clone(), wrong.clone());
    assert_refused!(db, Mismatch::Sequencer { .. });
    let message = sum(&db).unwrap_err().to_string();
    assert!([&right, &wrong].iter().all(|side| message.contains(&side.sequencer_id().to_string())), "{message}");
    assert_eq!((wrong.registry().unwrap(), sum(&Db::new(store, right)).unwrap()), (vec![], 60));
}

#[test]
fn table_is_used_only_as_its_stored_kind() {
    let (sequencer, store, hour) = (embedded(), Node::default(), Duration::from_secs(3600));
    let (writer, db) = (Db::new(store.clone(), sequencer.clone()), Db::new(store, sequencer));
    let (views, sessions) = (Table::new("views").with_adds(), Table::new("sessions").with_time_to_live(hour));
    set(&writer, 1).unwrap();
    assert_eq!(db.snapshot().unwrap().counter(&Table::new("views"), b"home").unwrap(), 0, "no kind is stored yet");
    writer.run(|tx| tx.add(&views, b"home", 5).and_then(|()| tx.put(&sessions, b"key", b"value"))).unwrap();
    let shorter = Table::new("sessions").with_time_to_live(Duration::from_nanos(1));
    for wrong in [Table::new("views"), Table::new("sessions"), shorter, accounts().with_adds()] {
        assert_mismatch!(db.snapshot().unwrap().counter(&wrong, b"home"), Mismatch::TableKind { .. });
        assert_mismatch!(db.snapshot().unwrap().scan(&wrong, ..), Mismatch::TableKind { .. });
        assert_mismatch!(db.run(|tx| tx.get(&wrong, b"home")), Mismatch::TableKind { .. });
        assert_mismatch!(db.run(|tx| tx.delete(&wrong, b"home")), Mismatch::TableKind { .. });
        assert_mismatch!(db.clean_with(&name("bank"), &[wrong]), Mismatch::TableKind { .. });
    }
    assert_eq!(db.tables().unwrap(), [accounts(), sessions, views]);
}

#[test]
fn another_server_is_refused() {
    let (store, right, wrong) = (Node::default(), Serving::start(), Serving::start());
    set(&Db::new(store.clone(), right.client()), 1).unwrap();
    assert_refused!(Db::new(store.clone(), wrong.client()), Mismatch::Sequencer { .. });
    assert_eq!(sum(&Db::new(store, right.client())).unwrap(), 60);
}

#[test]
fn single_store_may_have_any_name() {
    let (sequencer, store) = (embedded(), Node::default());
    set(&Db::new(store.clone(), sequencer.clone()), 1).unwrap();
    assert_eq!(sum(&sharded(&sequencer, &[("bank", &store)])).unwrap(), 60);
}

#[test]
fn database_in_memory_unregisters_with_its_store() {
    let (sequencer, shared) = (embedded(), Arc::new(MemoryStore::new()));
    set(&Db::new(MemoryStore::new(), sequencer.clone()), 1).unwrap();
    assert_eq!(sequencer.pruning().unwrap().stores, []);
    set(&Db::new(shared.clone(), sequencer.clone()), 1).unwrap();
    assert_eq!(sum(&Db::new(shared, sequencer)).unwrap(), 60);
}

/// A request in flight must not make an older copy look current that has taken the sequencer's place.
#[test]
fn bookmark_is_raised_only_by_the_named_run() {
    let (sequencer, bookmark) = (embedded(), StoreName::bookmark("tables/1/0").unwrap());
    let boot = sequencer.snapshot().id.boot;
    sequencer.register_store(&bookmark).unwrap();
    sequencer.store_cleaned(&bookmark.in_run(boot).unwrap(), WritePointer(5)).unwrap();
    sequencer.store_cleaned(&bookmark.in_run(boot ^ 1).unwrap(), WritePointer(6)).unwrap_err();
    assert_eq!(sequencer.registry().unwrap()[0].1.bound, WritePointer(5));
}

#[test]
fn altered_table_is_refused_under_its_old_kind() {
    let (sequencer, store) = (embedded(), Node::default());
    let (running, db) = (Db::new(store.clone(), sequencer.clone()), Db::new(store, sequencer));
    let (plain, views) = (Table::new("views"), Table::new("views").with_adds());
    running.run(|tx| tx.put(&plain, b"home", &2_i64.to_be_bytes())).unwrap();
    db.alter_table(&views).unwrap();
    db.run(|tx| tx.add(&views, b"home", 3)).unwrap();
    assert_mismatch!(running.snapshot().unwrap().counter(&plain, b"home"), Mismatch::TableKind { .. });
    assert!(matches!(db.alter_table(&plain), Err(Error::UnfoldedAdds { .. })));
    assert_eq!(running.snapshot().unwrap().counter(&views, b"home").unwrap(), 5);
}

#[test]
fn add_of_an_open_transaction_keeps_its_table_unchanged() {
    let (db, views) = (Db::new(Node::default(), embedded()), Table::new("views").with_adds());
    db.run(|tx| tx.put(&views, b"home", &2_i64.to_be_bytes())).unwrap();
    thread::scope(|scope| {
        let alter = db.run_with(once(), |tx| {
            tx.counter(&views, b"other")?;
            tx.add(&views, b"home", 3)?;
            let alter = scope.spawn(|| db.alter_table(&Table::new("views")));
            wait_until("the kind is changed", || db.independent().tables().unwrap() == [Table::new("views")]);
            Ok(alter)
        });
        assert!(matches!(alter.unwrap().value.join().unwrap(), Err(Error::UnfoldedAdds { .. })));
    });
    assert_eq!(db.snapshot().unwrap().counter(&views, b"home").unwrap(), 5);
}

#[test]
fn store_in_memory_is_cleaned_on_a_restored_sequencer() {
    let (sequencer, restored) =
        (Embedded::in_memory(&without_delays()).unwrap(), StoreName::restore_bookmark(WritePointer(9)));
    sequencer.register_store(&restored).unwrap();
    let db = Db::new(MemoryStore::new(), sequencer);
    set(&db, 1).unwrap();
    wait_until("old versions may go", || db.clean(&name("bank")).unwrap().bounds.visible.0 > 0);
    db.verify().unwrap();
}

#[test]
fn stock_with_fewer_shares_is_refused() {
    let (db, table) = (Db::new(Node::default(), embedded()), Table::new("stock").with_adds());
    let [few, many, more] = [2, 8, 9].map(|shares| seriatim_kv::Stock::new(&table, b"bolts", shares));
    db.run(|tx| few.add(tx, 2).and_then(|()| many.add(tx, 8))).unwrap();
    let view = db.snapshot().unwrap();
    for result in [few.count_in(&view), db.run(|tx| few.count(tx)), db.run(|tx| few.take(tx, 9).map(i64::from))] {
        assert!(
            matches!(result.as_ref().map_err(Error::mismatch), Err(Some(Mismatch::Shares { stored: 8, .. }))),
            "{result:?}"
        );
    }
    assert_eq!([many, more].map(|stock| stock.count_in(&view).unwrap()), [10, 10]);
}

#[test]
fn read_of_an_ended_transaction_fails_as_too_old() {
    let sequencer = Embedded::in_memory(&without_delays()).unwrap();
    let db = Db::new(Node::default(), sequencer.clone()).independent();
    set(&db, 1).unwrap();
    let report = db.run_with(RunOptions { timeout_ms: Some(3_600_000), ..once() }, |tx| {
        let started = std::time::Instant::now();
        wait_until("the snapshot age has passed", || started.elapsed() > sequencer.snapshot_age_max());
        assert_eq!(tx.get(&accounts(), &[0])?, Some(vec![1]), "an open transaction keeps its versions");
        sequencer.invalidate(tx.write_pointer()).unwrap();
        set(&db, 2).unwrap();
        wait_until("the version is gone", || db.clean(&name("bank")).unwrap().outdated > 0);
        let read = tx.get(&accounts(), &[0]);
        assert!(matches!(read, Err(Error::SnapshotTooOld { .. })), "{read:?}");
        read
    });
    assert!(matches!(last_error(report), Error::SnapshotTooOld { .. }));
}
