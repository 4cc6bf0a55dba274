//! Restores of a database's sequencer, of its directory, and of its stores.

use std::fs;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use seriatim_core::{BeginOptions, ChangeSet, WritePointer};
use seriatim_kit::wait_until;
use seriatim_kv::backup::{self, Restoration};
use seriatim_kv::store::fjall::OpenError;
use seriatim_kv::store::partitions::{Header, Position, Query, Read, Removal, Step, Store};
use seriatim_kv::testing::{Intercepted, Interceptor, PartitionCall};
use seriatim_kv::transfer::Selection;
use seriatim_kv::{Db, Error, MemoryStore, Mismatch, StoreError, Table};
use seriatim_net::{Embedded, Options, SavedState};
use seriatim_wal::{DiskOptions, DiskStorage};
use tempfile::TempDir;

use super::failures::image_of;
use super::programs::forgetful;
use super::rebuilds::Backup;
use crate::shared::bank::{Bank, Node};
use crate::support::accounts::{accounts, assert_mismatch, set, sum};
use crate::support::serving::{embedded, small};
use crate::support::{name, version_count};

fn commit(directory: &TempDir, coins: u8) {
    let db = Db::open(directory).unwrap();
    db.init_logged().and_then(|_| set(&db, coins)).and_then(|()| db.catch_up()).unwrap();
}

/// A database whose log is restored to its first commit, and whose store has the second one too.
fn restored_directory() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    commit(&directory, 1);
    let image = image_of(&Embedded::open(&log, &Options::default()).unwrap());
    commit(&directory, 2);
    fs::remove_dir_all(&log).and_then(|()| fs::create_dir(&log)).unwrap();
    image.restore(DiskStorage::new(&log, DiskOptions::default()), WritePointer(0), image.written_ms).unwrap();
    directory
}

fn copy_files(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for file in fs::read_dir(from).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

#[test]
fn store_may_pass_a_restored_log_only_on_the_old_timeline() {
    let directory = restored_directory();
    let [log, older, newer] = ["log", "older", "newer"].map(|name| directory.path().join(name));
    assert_eq!(sum(&Db::open(&directory).unwrap()).unwrap(), 60);
    copy_files(&log, &older);
    commit(&directory, 3);

    fs::rename(&log, &newer).and_then(|()| fs::rename(&older, &log)).unwrap();
    for _ in 0..2 {
        let refused = Db::open(&directory).map(drop).unwrap_err();
        let mut causes = std::iter::successors(Some(&refused as &dyn std::error::Error), |error| error.source());
        let cause = causes.find_map(|error| error.downcast_ref());
        assert!(matches!(cause, Some(OpenError::LogBehind { log, store, .. }) if *store == log + 1), "{refused:?}");
    }
    fs::remove_dir_all(&log).and_then(|()| fs::rename(&newer, &log)).unwrap();
    assert_eq!(sum(&Db::open(&directory).unwrap()).unwrap(), 180);
}

/// A bank with one coin in each account, and its backup.
fn bank_and_backup() -> (Bank, Backup) {
    let bank = Bank::new();
    let original = bank.open();
    set(&original, 1).unwrap();
    (bank, Backup::of(&original))
}

fn halves(backup: &Backup) -> [Backup; 2] {
    let [mut first, mut second] = [backup.clone(), backup.clone()];
    second.rows = first.rows.split_off(backup.rows.len() / 2);
    [first, second]
}

fn load(restore: &mut Restoration, backup: &Backup) -> Result<(), Error> {
    let loaded = restore.load_source(&mut backup.clone(), &Selection::default(), &mut |_| Ok(()));
    loaded.map(drop).map_err(|error| *error.downcast().expect("an error of the database"))
}

/// The primary does not know of such a replica, and no feed has the rows that it lacks.
#[test]
fn replica_that_left_during_a_restore_is_refused() {
    let (bank, source) = bank_and_backup();
    let node = Node::default();
    let open = || Db::new(node.clone(), bank.sequencer.clone());
    let identity = backup::new_identity(&open(), bank.open().verify().unwrap().sequencer.unwrap());
    let mut restore = Restoration::start(&open(), identity, 1).unwrap();
    let mut replicas = Vec::new();
    for half in halves(&source) {
        replicas.push(node.replica());
        load(&mut restore, &half).unwrap();
    }
    restore.finish().unwrap();
    assert_eq!(sum(&open()).unwrap(), 60);
    for replica in replicas {
        node.replace(replica);
        assert_mismatch!(sum(&open()), Mismatch::PartitionMissing { .. });
    }
}

#[test]
fn restore_notices_a_failover_to_a_replica_without_any_row() {
    let (bank, source) = bank_and_backup();
    let (node, sequencer) = (Node::default(), bank.sequencer.clone());
    let db = Db::new(node.clone(), sequencer.clone());
    let identity = backup::new_identity(&db, bank.open().verify().unwrap().sequencer.unwrap());
    let loaded = || {
        let mut restore = Restoration::start(&db, identity.clone(), 1).unwrap();
        load(&mut restore, &source).map(|()| restore).unwrap()
    };

    let (restore, replica) = (loaded(), MemoryStore::new());
    let header = header_of(&node);
    let (manifest, first) = (node.manifest().unwrap().unwrap(), Header { position: Position::default(), ..header });
    replica.create(&manifest, &[0], first).unwrap();
    *node.0.successor.lock().unwrap() = Some(Arc::new(replica));
    assert_mismatch!(restore.finish(), Mismatch::PartitionMissing { .. });
    loaded().finish().unwrap();
    assert_eq!(sum(&Db::new(node.clone(), sequencer)).unwrap(), 60);

    // Each attempt of `tables restore` has a sequencer and a timeline of its own, and may be cut off after this.
    for _ in 0..2 {
        let mut state = image_of(&bank.sequencer);
        replace_database(&mut state.published, identity.database, &identity);
        let directory = tempfile::tempdir().unwrap();
        state
            .restore(DiskStorage::new(directory.path(), DiskOptions::default()), WritePointer(0), state.written_ms)
            .unwrap();
        let db = Db::new(node.clone(), Embedded::open(directory.path(), &Options::default()).unwrap());
        let mut restore = Restoration::start(&db, identity.clone(), 1).unwrap();
        load(&mut restore, &source).and_then(|()| restore.finish()).and_then(|()| db.catch_up()).unwrap();
        assert_eq!(sum(&db).unwrap(), 60);
    }
}

/// Keeps a copy of each step with removals, as a network that delivers the step again later.
#[derive(Clone, Default)]
struct LateRemovals(Arc<Mutex<Vec<Step<'static>>>>);

impl Interceptor for LateRemovals {
    fn intercept_partitions<T>(
        &self,
        call: PartitionCall<'_>,
        forward: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let PartitionCall::Apply(steps) = call else { return forward() };
        for step in steps.iter().filter(|step| !step.removals.is_empty()) {
            let Step { partition, timeline, from, to, bound, .. } = *step;
            let mut removals = Vec::new();
            for &Removal { row, version, reach } in &step.removals {
                removals.push(Removal { row: row.to_vec().leak(), version, reach });
            }
            let copy = Step { partition, timeline, from, to, puts: vec![], overwrites: vec![], removals, bound };
            self.0.lock().unwrap().push(copy);
        }
        forward()
    }
}

#[test]
fn repeated_restore_keeps_its_rows_after_a_late_removal() {
    let (bank, source) = bank_and_backup();
    let node = Node::default();
    let late = LateRemovals::default();
    let db = Db::new(Intercepted::<_, LateRemovals>::new(node.clone(), late.clone()), bank.sequencer.clone());
    let identity = backup::new_identity(&db, bank.open().verify().unwrap().sequencer.unwrap());
    let mut killed = Restoration::start(&db, identity.clone(), 4).unwrap();
    load(&mut killed, &source).unwrap();

    let mut repeated = Restoration::start(&db, identity, 4).unwrap();
    load(&mut repeated, &source).unwrap();
    let removals = late.0.lock().unwrap().clone();
    assert!(!removals.is_empty(), "the second restore has removed nothing");
    node.apply(&removals).unwrap();
    assert_mismatch!(killed.finish(), Mismatch::PartitionMissing { .. });
    repeated.finish().unwrap();
    assert_eq!(sum(&Db::new(node, bank.sequencer.clone())).unwrap(), 60);
}

fn header_of(node: &Node) -> Header {
    node.read(&[Read { partition: 0, query: Query::Header }]).unwrap()[0].header.unwrap()
}

/// Takes a store down as soon as its first partition has a header that clients accept.
struct DownWhenPublished(Node);

impl Interceptor for DownWhenPublished {
    fn intercept_partitions<T>(
        &self,
        call: PartitionCall<'_>,
        forward: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let answer = forward();
        if matches!(call, PartitionCall::ReplaceHeader(_)) && !header_of(&self.0).is_draft() {
            self.0.set_down(true);
        }
        answer
    }
}

#[test]
fn repeated_restore_keeps_its_partition_after_a_late_seizure() {
    let (bank, source) = bank_and_backup();
    let node = Node::default();
    let db = Db::new(node.clone(), bank.sequencer.clone());
    let identity = backup::new_identity(&db, bank.open().verify().unwrap().sequencer.unwrap());
    let failing = Intercepted::<_, DownWhenPublished>::new(node.clone(), DownWhenPublished(node.clone()));
    let mut cut_off = Restoration::start(&Db::new(failing, bank.sequencer.clone()), identity.clone(), 1).unwrap();
    load(&mut cut_off, &source).unwrap();
    cut_off.finish().unwrap_err();
    node.set_down(false);
    let found = header_of(&node);

    let mut repeated = Restoration::start(&db, identity, 1).unwrap();
    let seized = header_of(&node);
    load(&mut repeated, &source).unwrap();
    repeated.finish().unwrap();
    assert_eq!(header_of(&node).bound, WritePointer(0));
    node.replace_header(0, found, seized).unwrap();
    assert_eq!(sum(&Db::new(node, bank.sequencer.clone())).unwrap(), 60);
}

#[test]
fn restore_cannot_go_on_after_a_failed_step() {
    let (bank, source) = bank_and_backup();
    let node = Node::default();
    let db = Db::new(node.clone(), bank.sequencer.clone());
    let identity = backup::new_identity(&db, bank.open().verify().unwrap().sequencer.unwrap());
    let mut restore = Restoration::start(&db, identity, 1).unwrap();
    let [first_half, second_half] = halves(&source);
    node.set_down(true);
    load(&mut restore, &first_half).unwrap_err();
    node.set_down(false);
    assert_mismatch!(load(&mut restore, &second_half), Mismatch::PartitionMissing { .. });
    assert_mismatch!(restore.finish(), Mismatch::PartitionMissing { .. });
}

/// The same stores, with a sequencer that is restored from an image into the returned directory.
pub(super) fn restore(bank: Bank, image: &SavedState) -> (Bank, TempDir) {
    restore_with(bank, image, &small())
}

fn restore_with(bank: Bank, image: &SavedState, options: &Options) -> (Bank, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let (storage, known) = (DiskStorage::new(directory.path(), DiskOptions::default()), commit_nothing(&bank));
    image.restore(storage, known, image.written_ms).unwrap();
    (Bank { sequencer: Embedded::open(directory.path(), options).unwrap(), ..bank }, directory)
}

fn commit_nothing(bank: &Bank) -> WritePointer {
    let tx = bank.sequencer.begin(&BeginOptions::default()).unwrap().first;
    bank.sequencer.commit(tx, &ChangeSet::default()).map(|_| tx).unwrap()
}

/// Makes snapshots include every pointer that a restore has excluded.
pub(super) fn forget_invalid(bank: &Bank) {
    bank.sequencer.truncate_before(commit_nothing(bank)).unwrap();
    assert!(bank.sequencer.snapshot().invalid.is_empty());
}

/// A bank whose stores overwrite nothing during a test, so that its sequencer can be restored alone.
pub(super) fn bank_keeping_versions() -> Bank {
    Bank::on(Embedded::in_memory(&Options { snapshot_age_ms: 120_000, ..small() }).unwrap())
}

/// A bank with two coins in each account, and the image from when it had one.
fn bank_and_image() -> (Bank, SavedState) {
    let bank = bank_keeping_versions();
    set(&bank.open(), 1).unwrap();
    let image = image_of(&bank.sequencer);
    set(&bank.open(), 2).unwrap();
    (bank, image)
}

/// Lets each partition of `b` begin to remove its undone versions, and fail. Returns the accounts that could be read.
fn read_without_steps(bank: &Bank) -> Vec<Option<Vec<u8>>> {
    bank.b.0.refuses_steps.store(true, Ordering::SeqCst);
    let view = bank.open().snapshot().unwrap();
    let read = (0..60).filter_map(|key| view.get(&accounts(), &[key]).ok()).collect();
    bank.b.0.refuses_steps.store(false, Ordering::SeqCst);
    read
}

#[test]
fn undone_commits_stay_hidden_without_the_invalid_set() {
    let (bank, image) = bank_and_image();
    let (bank, _directory) = restore(bank, &image);
    forget_invalid(&bank);
    let read = read_without_steps(&bank);
    assert!(!read.is_empty() && read.iter().all(|coins| *coins == Some(vec![1])), "{read:?}");
    assert_eq!(sum(&bank.open()).unwrap(), 60);
}

#[test]
fn scan_takes_back_any_number_of_partitions() {
    let bank = Bank { sequencer: embedded(), a: Node::default(), b: Node::default() };
    bank.open().init_logged_with(100).and_then(|_| set(&bank.open(), 1)).unwrap();
    let image = image_of(&bank.sequencer);
    let (bank, _directory) = restore(bank, &image);
    assert_eq!(bank.open().snapshot().unwrap().scan(&accounts(), ..).unwrap().map(Result::unwrap).count(), 60);
}

#[test]
fn second_restore_finishes_what_the_first_has_left() {
    let (bank, image) = bank_and_image();
    let (bank, _first) = restore(bank, &image);
    read_without_steps(&bank);
    forget_invalid(&bank);
    bank.b.0.refuses_steps.store(true, Ordering::SeqCst);
    let (image, db) = (image_of(&bank.sequencer), bank.open());
    set(&db, 3).and_then(|()| db.catch_up()).unwrap_err();
    drop(db);
    bank.b.0.refuses_steps.store(false, Ordering::SeqCst);
    let (bank, _second) = restore(bank, &image);
    forget_invalid(&bank);
    assert_eq!(sum(&bank.open()).unwrap(), 60);
}

/// The two primaries have other undone versions, so what a client reads from one must not count as done in the other.
#[test]
fn deposed_primary_does_not_vouch_for_its_successor() {
    let (bank, image) = bank_and_image();
    let deposed = bank.b.replica();
    set(&bank.open(), 3).unwrap();
    let (bank, _directory) = restore(bank, &image);
    read_without_steps(&bank);
    let successor = bank.b.replace(deposed);
    read_without_steps(&bank);
    *bank.b.0.rival.lock().unwrap() = Some(successor);
    drop(bank.open().catch_up());
    let successor = bank.b.0.rival.lock().unwrap().take().unwrap();
    bank.b.replace(successor);
    bank.open().catch_up().unwrap();
    forget_invalid(&bank);
    assert_eq!(sum(&bank.open()).unwrap(), 60);
}

/// No replica can get the undone fold from the feed, so a read that loses its primary would miss both it and the adds.
#[test]
fn undone_fold_is_made_again_before_its_adds_go() {
    let (bank, counters) = (Bank::on(Embedded::in_memory(&forgetful(50)).unwrap()), Table::new("t").with_adds());
    let last = |db: &Db| db.feed_report().unwrap().feed.last;
    bank.stop_appliers();
    let db = bank.open();
    (0..3).for_each(|_| db.run(|tx| tx.add(&counters, b"n", 1)).unwrap());
    // It keeps the fold from becoming due.
    bank.sequencer.begin(&BeginOptions::default()).unwrap();
    let (image, added) = (image_of(&bank.sequencer), last(&db));
    wait_until("the adds are folded", || db.clean(&name("bank")).is_ok() && last(&db) > added);
    db.catch_up().unwrap();
    drop(db);

    let (bank, _directory) = restore_with(bank, &image, &forgetful(50));
    forget_invalid(&bank);
    let db = bank.open();
    set(&db, 1).unwrap();
    let written = last(&db);
    for node in [&bank.a, &bank.b] {
        node.0.is_down_for_appliers.store(false, Ordering::SeqCst);
    }
    wait_until("the adds are folded again", || last(&db) > written);
    assert_eq!(db.run(|tx| tx.counter(&counters, b"n")).unwrap(), 3);
}

/// Runs `write` on a new database in `node`, and collects until the collector has made `commits` commits. The collector
/// then has deleted its garbage records, and relies on commits that no store has. A restore undoes these commits.
fn restore_before_unapplied_folds(node: &Node, commits: u64, write: impl FnOnce(&Db)) -> (TempDir, Db) {
    let options = forgetful(1);
    node.stop_appliers();
    let sequencer = Embedded::in_memory(&options).unwrap();
    let db = Db::new(node.clone(), sequencer.clone());
    db.init_logged_with(1).unwrap();
    write(&db);
    db.catch_up().unwrap();
    let image = image_of(&sequencer);
    let written = last_entry(&db);
    wait_until("the collector commits", || db.collect_due().is_ok() && last_entry(&db) >= written + commits);
    let store = node.replica();
    drop(db);
    node.replace(store);

    let directory = tempfile::tempdir().unwrap();
    let storage = DiskStorage::new(directory.path(), DiskOptions::default());
    image.restore(storage, WritePointer(0), image.written_ms).unwrap();
    let db = Db::new(node.clone(), Embedded::open(directory.path(), &options).unwrap());
    (directory, db)
}

fn last_entry(db: &Db) -> u64 {
    db.feed_report().unwrap().feed.last.0
}

/// Collects until `node` has only `versions` versions. Returns the most commits that one collection has made.
fn collect_down_to(db: &Db, node: &Node, versions: usize) -> u64 {
    let mut commits_max = 0;
    wait_until("the garbage is gone", || {
        db.run(|_| Ok::<_, Error>(())).unwrap();
        db.catch_up().unwrap();
        let before = last_entry(db);
        db.collect_due().unwrap();
        commits_max = commits_max.max(last_entry(db) - before);
        version_count(node) == versions
    });
    commits_max
}

#[test]
fn restore_before_unapplied_folds_leaves_no_garbage() {
    let (node, counters) = (Node::default(), Table::new("t").with_adds());
    // The collector commits a fold, and the restatement of the deletion.
    let (_directory, db) = restore_before_unapplied_folds(&node, 2, |db| {
        db.run(|tx| tx.add(&counters, b"kept", 1)).unwrap();
        db.run(|tx| tx.add(&counters, b"kept", 2)).unwrap();
        db.run(|tx| tx.delete(&counters, b"deleted")).unwrap();
    });
    collect_down_to(&db, &node, 1);
    assert_eq!(db.run(|tx| tx.counter(&counters, b"kept")).unwrap(), 3);
    assert_eq!(db.run(|tx| tx.counter(&counters, b"deleted")).unwrap(), 0);
}

/// Releases, commits and the end of the process may wait for a collection, so one must not pass over all counters.
#[test]
fn sweep_after_a_restore_takes_several_collections() {
    let node = Node::default();
    let tables = Vec::from_iter((0..20).map(|number| Table::new(&format!("t{number}")).with_adds()));
    let (_directory, db) = restore_before_unapplied_folds(&node, 1, |db| {
        for amount in [1, 2] {
            db.run(|tx| tables.iter().try_for_each(|table| tx.add(table, b"n", amount))).unwrap();
        }
    });
    // The sweep commits one fold for each table.
    let commits_max = collect_down_to(&db, &node, tables.len());
    assert!(commits_max < tables.len() as u64, "{commits_max}");
    for table in &tables {
        assert_eq!(db.run(|tx| tx.counter(table, b"n")).unwrap(), 3);
    }
}

/// Changes the state of a restored sequencer so that the database `restored` takes the place of the database with the
/// number `original`. The feed passes to `restored`, and the original's entries are removed
/// from the registry.
fn replace_database(state: &mut seriatim_core::Published, original: u64, restored: &seriatim_kv::Identity) {
    if !state.feeds().list(Some(seriatim_core::feed::FeedId(original)), 0).is_empty() {
        // The backup already contains every write in the old feed, so an empty feed replaces it. The restore later
        // starts a new timeline in that feed, which tells every consumer that a restore has happened.
        let remove_old = seriatim_core::FeedRecord::Change {
            feed: seriatim_core::feed::FeedId(original),
            change: seriatim_core::FeedChange::Remove,
        };
        state.apply_feed_record::<seriatim_kv::BoxError>(&remove_old).expect("a change can follow any event");
        backup::create_feed(state, restored);
    }
    let prefix = format!("tables/{original:016x}/");
    let entries = state.stores().iter().chain(state.stores().bookmarks()).map(|(name, _)| name.clone());
    let own: Vec<_> =
        entries.filter(|name| name.bookmark_text().unwrap_or(name.as_str()).starts_with(&prefix)).collect();
    for name in own {
        state.apply(&seriatim_core::event::Event::StoreRemoved { name }).expect("a removal can follow any event");
    }
}
