//! Stores, sequencers and programs that do not belong together are refused; those that do are not.

use std::path::Path;
use std::sync::Arc;
use std::thread;

use seriatim_core::{BeginOptions, ChangeSet, Status, StoreName, WritePointer};
use seriatim_kit::wait_until;
use seriatim_kv::{Db, Error, MemoryStore, Mismatch, RunOptions, Store, Table};
use seriatim_net::{Embedded, Options};
use seriatim_wire::{BatchAction, BatchReply, BatchRequest, RecordRequest, put_write};

use crate::shared::identity::{ALL, TABLES, assert_refused, copy, is_wrong_kind, versions_of};
use crate::support::accounts::{accounts, set, sharded, sum};
use crate::support::serving::{Serving, embedded, small};
use crate::support::{Own, hooked, last_error, name, once};

/// Leaves half a transaction in the store, past its deadline. Returns its pointer.
fn die_halfway(store: &Own, sequencer: &Embedded) -> WritePointer {
    let (store, mut dead) = (Arc::new(hooked(store.clone())), WritePointer(0));
    store.leave_versions_from(30);
    let failed = Db::new(store, sequencer.clone()).run_with(RunOptions { timeout_ms: Some(300), ..once() }, |tx| {
        dead = tx.write_pointer();
        (0..60).try_for_each(|key| tx.put(&accounts(), &[key], &[0]))
    });
    assert!(failed.is_err());
    dead
}

fn without_delays() -> Options {
    Options { write_delay_ms: 0, snapshot_age_ms: 500, ..small() }
}

fn clean_past(db: &Db, tx: WritePointer) {
    wait_until("the bound has passed it", || db.clean(&name("bank")).unwrap().bounds.clean >= tx);
}

#[test]
fn another_server_is_refused() {
    let (store, right, wrong) = (Own::default(), Serving::start(), Serving::start());
    set(&Db::new(store.clone(), right.client()), 1).unwrap();
    assert_refused!(Db::new(store.clone(), wrong.client()), Mismatch::Sequencer { .. });
    assert_eq!(sum(&Db::new(store, right.client())).unwrap(), 60);
}

#[test]
fn coordinator_of_ones_own_refuses_another_sequencer() {
    let (store, right) = (Own::default(), Arc::new(crate::support::Sequencer::default()));
    set(&Db::new(store.clone(), right.clone()), 1).unwrap();
    assert_refused!(Db::new(store.clone(), crate::support::Sequencer::default()), Mismatch::Unregistered { .. });
    assert_eq!(sum(&Db::new(store, right)).unwrap(), 60);
}

#[test]
fn another_list_of_shards_is_refused() {
    let (sequencer, [a, b, c, other_a, other_b]) = (embedded(), std::array::from_fn(|_| Own::default()));
    set(&sharded(&sequencer, &[("a", &a), ("b", &b)]), 1).unwrap();
    set(&sharded(&sequencer, &[("a", &other_a), ("b", &other_b)]), 2).unwrap();
    assert_refused!(sharded(&sequencer, &[("a", &a), ("b", &b), ("c", &c)]), Mismatch::Shards { .. });
    assert_refused!(sharded(&sequencer, &[("a", &b), ("b", &a)]), Mismatch::Shards { .. });
    assert_refused!(sharded(&sequencer, &[("a", &a), ("b", &a)]), Mismatch::Shards { .. });
    assert_refused!(sharded(&sequencer, &[("a", &a), ("z", &b)]), Mismatch::Shards { .. });
    assert_refused!(sharded(&sequencer, &[("a", &a)]), Mismatch::Shards { .. });
    assert_refused!(Db::new(b.clone(), sequencer.clone()), Mismatch::Shards { .. });
    assert_refused!(sharded(&sequencer, &[("a", &a), ("b", &other_b)]), Mismatch::Database { .. });
    assert_refused!(sharded(&sequencer, &[("a", &c), ("b", &b)]), Mismatch::Missing { .. });
    assert_eq!(versions_of(&c, ALL), []);
    assert_eq!(sum(&sharded(&sequencer, &[("b", &b), ("a", &a)])).unwrap(), 60);
}

#[test]
fn single_store_may_have_any_name() {
    let (sequencer, store) = (embedded(), Own::default());
    set(&Db::new(store.clone(), sequencer.clone()), 1).unwrap();
    assert_eq!(sum(&sharded(&sequencer, &[("bank", &store)])).unwrap(), 60);
}

#[test]
fn reader_of_an_empty_store_leaves_no_trace() {
    let (sequencer, store) = (embedded(), Own::default());
    let reader = Db::new(store.clone(), sequencer.clone());
    assert_eq!(sum(&reader).unwrap(), 0);
    assert_eq!((versions_of(&store, ALL), sequencer.registry().unwrap()), (vec![], vec![]));
    set(&sharded(&sequencer, &[("a", &store), ("b", &Own::default())]), 1).unwrap();
    assert_refused!(reader, Mismatch::Shards { .. });
}

#[test]
fn database_in_memory_unregisters_with_its_store() {
    let (sequencer, shared) = (embedded(), Arc::new(MemoryStore::new()));
    set(&Db::new(MemoryStore::new(), sequencer.clone()), 1).unwrap();
    assert_eq!(sequencer.pruning().unwrap().stores, []);
    set(&Db::new(shared.clone(), sequencer.clone()), 1).unwrap();
    assert_eq!(sum(&Db::new(shared, sequencer)).unwrap(), 60);
}

#[test]
fn uncleaned_database_keeps_its_invalid_transactions() {
    let (sequencer, store) = (Embedded::in_memory(&without_delays()).unwrap(), Own::default());
    let (bank, shop) = (Db::new(store.clone(), sequencer.clone()), Db::new(Own::default(), sequencer.clone()));
    set(&bank, 1).unwrap();
    let dead = die_halfway(&store, &sequencer);
    clean_past(&shop, dead);
    assert_eq!(sum(&bank).unwrap(), 60);

    sequencer.remove_store(&bank.verify().unwrap().registration).unwrap();
    assert_refused!(Db::new(store, sequencer), Mismatch::Unregistered { .. });
}

#[test]
fn copy_from_before_a_cleaning_is_refused() {
    let (sequencer, store) = (Embedded::in_memory(&without_delays()).unwrap(), Own::default());
    let db = Db::new(store.clone(), sequencer.clone());
    set(&db, 1).unwrap();
    let dead = die_halfway(&store, &sequencer);
    let old = Db::new(copy(&store, ALL), sequencer.clone());
    clean_past(&db, dead);
    assert_eq!(sequencer.status(dead), Status::Aborted);
    assert_refused!(old, Mismatch::StoreBehind { .. });
    assert_eq!(sum(&Db::new(copy(&store, ALL), sequencer)).unwrap(), 60, "a current copy is a move");
    old.attach().unwrap();
    old.verify().unwrap();
}

#[test]
fn copy_that_lacks_a_commit_is_refused_without_any_cleaning() {
    let (sequencer, a, b) = (embedded(), Own::default(), Own::default());
    let db = sharded(&sequencer, &[("a", &a), ("b", &b)]);
    set(&db, 1).unwrap();
    let (old_a, old_b) = (copy(&a, ALL), copy(&b, ALL));
    set(&db, 2).unwrap();
    wait_until("the running client has stamped it", || sum(&sharded(&sequencer, &[("a", &a), ("b", &old_b)])).is_err());
    drop(db);
    assert_refused!(sharded(&sequencer, &[("a", &old_a), ("b", &b)]), Mismatch::StoreBehind { .. });
    assert_refused!(sharded(&sequencer, &[("a", &old_a), ("b", &old_b)]), Mismatch::StoreBehind { .. });
}

fn copy_directory(from: &Path) -> tempfile::TempDir {
    let to = tempfile::tempdir().unwrap();
    for file in from.read_dir().unwrap().map(Result::unwrap) {
        std::fs::copy(file.path(), to.path().join(file.file_name())).unwrap();
    }
    to
}

#[test]
fn older_copy_of_the_sequencer_is_refused() {
    let (directory, store) = (tempfile::tempdir().unwrap(), Own::default());
    let open = |directory: &Path| Db::new(store.clone(), Embedded::open(directory, &small()).unwrap());
    set(&open(directory.path()), 1).unwrap();
    let old = copy_directory(directory.path());
    set(&open(directory.path()), 2).unwrap();
    assert_refused!(open(old.path()), Mismatch::SequencerBehind { .. });
    assert_eq!(sum(&open(directory.path())).unwrap(), 120);
}

/// A stamp in flight must not make an older copy look current that has taken the sequencer's place.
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
fn attach_waits_for_versions_that_are_ahead() {
    let (sequencer, store) = (embedded(), Own::default());
    let write_ahead = |ms: u64| {
        let version = WritePointer(sequencer.timestamps(1).unwrap().0 + ms * seriatim_core::POINTERS_PER_MS);
        store.put(b"accounts\0\x01\x01\0\x01", version, Some(&[7])).unwrap();
    };
    let db = Db::new(store.clone(), sequencer.clone());
    write_ahead(400);
    db.attach().unwrap();
    assert_eq!(sum(&db).unwrap(), 7);
    write_ahead(3_600_000);
    assert!(matches!(db.attach(), Err(Error::VersionsAhead { .. })));
}

#[cfg(feature = "fjall")]
#[test]
fn refused_open_leaves_an_older_log_unchanged() {
    let root = tempfile::tempdir().unwrap();
    let log = root.path().join("log");
    set(&Db::open(&root).unwrap(), 1).unwrap();
    let old = copy_directory(&log);
    set(&Db::open(&root).unwrap(), 2).unwrap();
    std::fs::remove_dir_all(&log).unwrap();
    std::fs::rename(&old, &log).unwrap();
    let files = || {
        let paths = log.read_dir().unwrap().map(|file| file.unwrap().path());
        paths.map(|path| (std::fs::read(&path).unwrap(), path)).collect::<std::collections::BTreeSet<_>>()
    };
    let (before, refusal) = (files(), Db::open(&root).err().unwrap());
    assert!(matches!(refusal.mismatch(), Some(Mismatch::SequencerBehind { .. })), "{refusal}");
    assert!(files() == before);
}

#[test]
fn detached_stores_are_refused_until_attached() {
    let (sequencer, store) = (embedded(), Own::default());
    let db = Db::new(store.clone(), sequencer.clone());
    set(&db, 1).unwrap();
    let identity = db.verify().unwrap();
    db.detach().unwrap();
    assert_refused!(Db::new(store, sequencer), Mismatch::Incomplete { .. });
    assert_eq!((db.attach().unwrap(), sum(&db).unwrap()), (identity, 60));
}

#[test]
fn stores_without_a_record_are_checked_and_adopted() {
    let (sequencer, a, b) = (embedded(), Own::default(), Own::default());
    set(&sharded(&sequencer, &[("a", &a), ("b", &b)]), 1).unwrap();
    let (a, b, empty) = (copy(&a, TABLES), copy(&b, TABLES), Own::default());
    assert_refused!(sharded(&sequencer, &[("a", &b), ("b", &a)]), Mismatch::Placement { .. });
    assert_refused!(sharded(&sequencer, &[("a", &a), ("b", &b), ("c", &empty)]), Mismatch::Placement { .. });
    assert_refused!(sharded(&sequencer, &[("a", &a), ("b", &empty)]), Mismatch::Placement { .. });
    assert_refused!(sharded(&sequencer, &[("a", &a)]), Mismatch::Placement { .. });
    assert_refused!(sharded(&embedded(), &[("a", &a), ("b", &b)]), Mismatch::UnknownVersions { .. });
    assert_eq!(sum(&sharded(&sequencer, &[("a", &a), ("b", &b)])).unwrap(), 60);
    assert_refused!(sharded(&embedded(), &[("a", &a), ("b", &b)]), Mismatch::Sequencer { .. });
}

#[test]
fn altered_table_is_refused_under_its_old_kind() {
    let (sequencer, store) = (embedded(), Own::default());
    let (running, db) = (Db::new(store.clone(), sequencer.clone()), Db::new(store, sequencer));
    let (plain, views) = (Table::new("views"), Table::new("views").with_adds());
    running.run(|tx| tx.put(&plain, b"home", &2_i64.to_be_bytes())).unwrap();
    db.alter_table(&views).unwrap();
    db.run(|tx| tx.add(&views, b"home", 3)).unwrap();
    assert!(is_wrong_kind(running.snapshot().unwrap().counter(&plain, b"home")));
    assert!(matches!(db.alter_table(&plain), Err(Error::UnfoldedAdds { .. })));
    assert_eq!(running.snapshot().unwrap().counter(&views, b"home").unwrap(), 5);
}

#[test]
fn add_of_an_open_transaction_keeps_its_table_unchanged() {
    let (db, views) = (Db::new(Own::default(), embedded()), Table::new("views").with_adds());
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
    let (db, table) = (Db::new(Own::default(), embedded()), Table::new("stock").with_adds());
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

fn release(sequencer: &Embedded, tx: WritePointer) {
    sequencer.batch(BatchRequest::Manage { tx, act: BatchAction::Retry }).unwrap();
}

#[test]
fn batch_whose_keys_are_no_rows_is_quarantined() {
    let (sequencer, store, mut writes) = (embedded(), Own::default(), Vec::new());
    put_write(&mut writes, b"alice", Some(b"10"));
    let tx = sequencer.begin(&BeginOptions::default()).unwrap().first;
    let (changes, parts) = (ChangeSet::of_writes([b"alice".as_slice()]), vec![("bern", &writes[..])]);
    let request = RecordRequest { tx, blind: false, checkpoints: 0, changes, parts };
    sequencer.batch(BatchRequest::Record(Box::new(request))).unwrap();
    release(&sequencer, tx);
    let replayed = sharded(&sequencer, &[("bern", &store)]).replay().unwrap();
    assert_eq!((replayed.committed, replayed.failed, versions_of(&store, ALL)), (0, 1, vec![]));
    let listed = sequencer.batch(BatchRequest::List { after: WritePointer(0), max: 1, with_writes: false }).unwrap();
    assert!(matches!(listed, BatchReply::Listed(batches) if batches[0].is_aside));
}

#[test]
fn batch_is_applied_only_to_its_own_stores() {
    let sequencer = Embedded::in_memory(&Options { replay_bytes_s: u64::MAX, ..small() }).unwrap();
    let [a, b, other_a, other_b] = std::array::from_fn(|_| Own::default());
    let other = sharded(&sequencer, &[("a", &other_a), ("b", &other_b)]);
    set(&other, 2).unwrap();
    let failing = [("a", &a), ("b", &b)].map(|(shard, store)| (name(shard), Arc::new(hooked(store.clone()))));
    failing.iter().for_each(|(_, store)| store.leave_versions_from(1));
    let (db, recorded) = (Db::sharded(failing, sequencer.clone()), RunOptions { recorded: true, ..once() });
    let done = db.run_with(recorded, |tx| (0..60).try_for_each(|key| tx.put(&accounts(), &[key], &[1]))).unwrap();
    release(&sequencer, done.tx);

    assert_eq!(other.replay().unwrap().committed, 0);
    assert_eq!(sharded(&sequencer, &[("a", &Own::default()), ("b", &Own::default())]).replay().unwrap().committed, 0);
    let swapped = sharded(&sequencer, &[("a", &b), ("b", &a)]).replay().unwrap_err();
    assert!(matches!(swapped.mismatch(), Some(Mismatch::Shards { .. })), "{swapped}");
    assert_eq!(sharded(&sequencer, &[("a", &a)]).replay().unwrap().partly, 1);
    assert_eq!(sharded(&sequencer, &[("b", &b)]).replay().unwrap().committed, 1);
    assert_eq!((sum(&db).unwrap(), sum(&other).unwrap()), (60, 120));
}

/// The cleaner of the first release removes adds from the wrong shard, and then reports success under its name.
#[test]
fn report_of_an_earlier_cleaner_prunes_nothing() {
    let (sequencer, store) = (Embedded::in_memory(&without_delays()).unwrap(), Own::default());
    let db = Db::new(store.clone(), sequencer.clone());
    set(&db, 1).unwrap();
    db.clean(&name("bank")).unwrap();
    let dead = die_halfway(&store, &sequencer);
    set(&db, 1).unwrap();
    wait_until("the bound has passed it", || sequencer.clean_bound().unwrap().clean >= dead);
    sequencer.store_cleaned(&name("bank"), dead).unwrap();
    assert!(!sequencer.snapshot().is_visible(dead));
}

#[test]
fn read_of_an_ended_transaction_fails_as_too_old() {
    let sequencer = Embedded::in_memory(&without_delays()).unwrap();
    let db = Db::new(Own::default(), sequencer.clone()).independent();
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
        read.ok().flatten().ok_or_else(|| Error::abort("no such account"))
    });
    assert!(matches!(last_error(report), Error::Invalidated { .. }));
}
