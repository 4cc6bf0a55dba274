//! What the sequencer's history does for stores and consumers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use seriatim_core::CommitNumber;
use seriatim_core::feed::{HistoryMode, HolderKind, HolderLimits};
use seriatim_kit::wait_until;
use seriatim_kv::store::partitions::{Query, Read, Store};
use seriatim_kv::{Db, FeedSettings, FollowOptions, Mismatch, PartitionState};
use seriatim_net::Embedded;
use tempfile::TempDir;

use crate::shared::bank::{Bank, Node, tail_bytes};
use crate::support::accounts::{accounts, assert_mismatch, set, sharded, sum};
use crate::support::serving::{Serving, small};
use crate::support::{name, once, warnings_of};

fn on_disk(change: impl FnOnce(&mut FeedSettings)) -> (Bank, TempDir) {
    let (directory, mut settings) = (tempfile::tempdir().unwrap(), FeedSettings::default());
    let sequencer = Embedded::open(directory.path(), &small()).unwrap();
    change(&mut settings);
    sequencer.set_feed_settings(settings).unwrap();
    (Bank::on(sequencer), directory)
}

fn put_large(db: &Db, key: u8) {
    db.run_with(once(), |tx| tx.put(&db.table("files"), &[key], &vec![key; 30_000])).unwrap();
}

fn are_all_current(db: &Db) -> bool {
    let stores = db.feed_report().unwrap().stores;
    stores.iter().flat_map(|store| &store.partitions).all(|partition| partition.state == PartitionState::Current)
}

/// The last entry that all partitions of a store have.
fn position_of(node: &Node) -> CommitNumber {
    let reads: Vec<_> = (0..16).map(|partition| Read { partition, query: Query::Header }).collect();
    node.read(&reads).unwrap().into_iter().filter_map(|answer| Some(answer.header?.position.csn)).min().unwrap()
}

/// Each account has 2 coins, and the store `b` has fallen back by more than one step can repair.
fn fallen_back() -> (Bank, TempDir) {
    let (bank, directory) = on_disk(|_| {});
    let db = bank.open();
    set(&db, 1).and_then(|()| db.catch_up()).unwrap();
    let copy = bank.b.replica();
    (0..100).for_each(|key| put_large(&db, key));
    set(&db, 2).and_then(|()| db.catch_up()).unwrap();
    drop(db);
    bank.b.replace(copy);
    (bank, directory)
}

#[test]
fn old_copy_of_a_store_is_repaired_by_the_next_read() {
    let (bank, _directory) = on_disk(|_| {});
    let db = bank.open();
    set(&db, 1).unwrap();
    db.catch_up().unwrap();
    let copy = bank.b.replica();
    (0..100).for_each(|key| put_large(&db, key));
    set(&db, 2).unwrap();
    db.catch_up().unwrap();
    let expected = sum(&db).unwrap();
    assert_eq!(tail_bytes(&db), 0);
    drop(db);

    bank.b.replace(copy);
    let db = bank.open();
    assert!(!are_all_current(&db) && db.feed_report().unwrap().is_sound());
    assert_eq!(sum(&db).unwrap(), expected);
    assert!(are_all_current(&db), "a program that only reads repairs too");
    let view = db.snapshot().unwrap();
    assert!((0..100).all(|key| view.get(&db.table("files"), &[key]).unwrap() == Some(vec![key; 30_000])));
}

#[test]
fn committer_leaves_a_store_in_repair_alone() {
    let (bank, _directory) = fallen_back();
    let (released, fallen_to) = (position_of(&bank.a), position_of(&bank.b));
    bank.stop_appliers();
    let db = bank.open();
    // This read begins the repair, and cannot finish it.
    bank.b.0.is_full.store(true, Ordering::SeqCst);
    assert_eq!(sum(&db).unwrap(), 120);
    bank.b.0.is_full.store(false, Ordering::SeqCst);

    // More than the backlog at which a committer applies, and than a mirror of this size holds back.
    db.set_mirror_bytes(4 << 20).unwrap();
    let (files, value) = (db.table("files"), vec![7; 30_000]);
    db.run_with(once(), |tx| (0..80).try_for_each(|key| tx.put(&files, &[key], &value))).unwrap();
    assert!(position_of(&bank.a) > released, "the committer applies to the other store");
    assert_eq!(position_of(&bank.b), fallen_to, "the commit has waited for the repair");
    drop(db);

    assert_eq!(sum(&bank.open()).unwrap(), 120);
    assert_eq!(position_of(&bank.b), position_of(&bank.a));
}

#[test]
fn process_that_ends_leaves_a_repair_to_the_next() {
    let (bank, _directory) = fallen_back();
    let (released, fallen_to) = (position_of(&bank.a), position_of(&bank.b));
    let (has_committed, is_held) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
    let (committed, held) = (Arc::clone(&has_committed), Arc::clone(&is_held));
    // Holds the first step of the repair until the database closes. A store sees that only by the wake-up of the
    // thread, so the commit's wake-up is used up first.
    let hold = move || {
        wait_until("the commit has returned", || committed.load(Ordering::SeqCst));
        thread::park_timeout(Duration::ZERO);
        held.store(true, Ordering::SeqCst);
        thread::park_timeout(Duration::from_secs(60));
    };
    *bank.b.0.before_background_step.lock().unwrap() = Some(Box::new(hold));
    let db = bank.open();
    set(&db, 3).unwrap();
    has_committed.store(true, Ordering::SeqCst);
    wait_until("the repair has begun", || is_held.load(Ordering::SeqCst));
    drop(db);
    assert!(position_of(&bank.b) > fallen_to, "the step that was under way is kept");
    assert!(position_of(&bank.b) < released, "the process has waited for the repair");

    let next = bank.open();
    assert_eq!(sum(&next).unwrap(), 180);
    assert!(are_all_current(&next));
}

#[test]
fn reader_that_opened_before_the_release_repairs() {
    let (bank, _directory) = on_disk(|_| {});
    bank.stop_appliers();
    let writer = bank.open();
    set(&writer, 1).and_then(|()| writer.catch_up()).unwrap();
    let copy = bank.b.replica();
    set(&writer, 2).unwrap();
    // The reader learns only of releases that the copy has too.
    let reader = bank.open();
    drop(reader.snapshot().unwrap());
    writer.catch_up().unwrap();
    drop(writer);

    bank.b.replace(copy);
    assert!(!are_all_current(&reader));
    assert_eq!(sum(&reader).unwrap(), 120);
    assert!(are_all_current(&reader), "the reader has only covered the loss with its mirror");
}

/// The store `b` has fallen back to its creation, and the history has damage that the sequencer has not noticed yet.
pub(super) fn with_damaged_history() -> (Bank, TempDir) {
    let (bank, directory) = on_disk(|_| {});
    let (db, copy) = (bank.open(), bank.b.replica());
    (0..100).for_each(|key| put_large(&db, key));
    db.catch_up().unwrap();
    drop(db);
    let Bank { sequencer, a, b } = bank;
    drop(sequencer);
    let file = std::fs::read_dir(directory.path().join("history")).unwrap().next().unwrap().unwrap().path();
    let mut bytes = std::fs::read(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&file, bytes).unwrap();

    b.replace(copy);
    let bank = Bank { sequencer: Embedded::open(directory.path(), &small()).unwrap(), a, b };
    (bank, directory)
}

#[test]
fn report_finds_damage_in_the_entries_that_a_store_lacks() {
    let (bank, _directory) = with_damaged_history();
    assert!(!bank.open().feed_report().unwrap().is_sound());
}

#[test]
fn server_repairs_an_old_copy_from_its_files() {
    let (mut server, directory) = (Serving::start(), tempfile::tempdir().unwrap());
    server.replace(directory.path());
    let store = Node::default();
    let open = |server: &Serving| Db::sharded([(name("only"), store.clone())], server.client());
    let db = open(&server);
    db.init_logged().unwrap();
    let copy = store.replica();
    (0..100).for_each(|key| put_large(&db, key));
    db.catch_up().unwrap();
    drop(db);

    server.replace(directory.path());
    store.replace(copy);
    let db = open(&server);
    db.catch_up().unwrap();
    assert!(are_all_current(&db));
    assert_eq!(db.snapshot().unwrap().scan(&db.table("files"), ..).unwrap().count(), 100);
}

#[test]
fn copy_from_before_the_history_is_refused() {
    let (bank, _directory) = on_disk(|settings| settings.history.bytes_max = 200_000);
    let (db, copy) = (bank.open(), bank.b.replica());
    for key in 0..20 {
        put_large(&db, key);
        db.catch_up().unwrap();
    }
    wait_until("the first entries have expired", || db.feed_report().unwrap().history.unwrap().start.0 > 0);
    drop(db);
    bank.b.replace(copy);
    let db = sharded(&bank.sequencer, &[("a", &bank.a), ("b", &bank.b)]);
    assert_mismatch!(sum(&db), Mismatch::PartitionBehind { .. });
}

#[test]
fn absent_replica_neither_stops_nor_delays_commits() {
    let (bank, _directory) = on_disk(|settings| settings.tail_bytes_max = 200_000);
    let db = bank.open();
    set(&db, 1).unwrap();
    db.catch_up().unwrap();
    let replica = bank.b.replica();
    bank.stop_appliers();
    bank.b.set_unconfirmed(true);
    bank.b.0.waits_for_replica.store(true, Ordering::SeqCst);
    for key in 0..30 {
        let began = Instant::now();
        put_large(&db, key);
        assert!(began.elapsed() < Duration::from_millis(2_500), "a commit has waited for the replica");
    }
    set(&db, 2).unwrap();
    let expected = sum(&db).unwrap();
    drop(db);

    bank.b.replace(replica);
    assert_eq!(sum(&bank.open()).unwrap(), expected, "after the promotion of that replica");
}

#[test]
fn store_says_why_its_replica_does_not_confirm() {
    const WHY: &str = "it has no append-only file";
    for is_strict in [false, true] {
        let (bank, _directory) = on_disk(|settings| settings.history.strict_replicas = is_strict);
        bank.stop_appliers();
        bank.b.set_unconfirmed(true);
        *bank.b.0.why_unconfirmed.lock().unwrap() = Some(WHY.to_owned());
        let db = bank.open();
        let warnings = warnings_of(|| {
            set(&db, 1).unwrap();
            let refusal = db.catch_up().err().map(|error| error.to_string());
            assert_eq!(refusal.as_ref().map(|text| text.contains(WHY)), is_strict.then_some(true), "{refusal:?}");
        });
        assert!(warnings.contains(&format!("store \"b\" does not confirm: {WHY}")), "{warnings}");
    }
}

#[test]
fn replica_that_comes_back_to_an_idle_store_is_noted() {
    let (bank, _directory) = on_disk(|_| {});
    let db = bank.open();
    let replicated = || db.feed_report().unwrap().history.unwrap().stores[1].replicated;
    set(&db, 1).unwrap();
    db.catch_up().unwrap();
    let before = replicated();
    bank.b.set_unconfirmed(true);
    set(&db, 2).unwrap();
    db.catch_up().unwrap();
    assert_eq!((tail_bytes(&db), replicated()), (0, before));

    bank.b.set_unconfirmed(false);
    db.catch_up().unwrap();
    assert_eq!(replicated(), db.feed_report().unwrap().feed.last);
}

#[test]
fn follower_without_a_holder_gets_released_entries() {
    let (bank, _directory) = on_disk(|_| {});
    let db = bank.open();
    let mut follower = db.follow(FollowOptions::default()).unwrap();
    db.run(|tx| tx.emit("orders", b"first")).unwrap();
    db.catch_up().unwrap();
    assert_eq!(tail_bytes(&db), 0);
    assert_eq!(follower.poll(Duration::ZERO).unwrap()[0].messages[0].payload, b"first");
}

#[test]
fn hidden_entry_does_not_age_an_idle_consumer_out() {
    let db = Bank::new().open();
    let limits = Some(HolderLimits { age_ms: 200, bytes: 1 << 20 });
    let mut follower = db.follow(FollowOptions { holder: Some(name("mailer")), limits, after: None }).unwrap();
    let holder = || db.feed_report().unwrap().feed.holders.into_iter().find(|it| it.name == name("mailer")).unwrap();
    // A change of a table's kind is hidden, as a fold is.
    db.alter_table(&accounts().with_time_to_live(Duration::from_secs(1_000))).unwrap();
    let began = Instant::now();
    wait_until("the limit has passed", || {
        assert_eq!(follower.poll(Duration::from_millis(50)).unwrap(), []);
        began.elapsed() > Duration::from_millis(400)
    });
    assert_eq!(holder().bytes, 0);

    db.run(|tx| tx.emit("orders", b"first of the morning")).unwrap();
    assert!(matches!(holder().kind, HolderKind::Consumer(_)));
    assert_eq!(follower.poll(Duration::ZERO).unwrap().len(), 1);
    wait_until("the limit has passed again", || {
        follower.poll(Duration::from_millis(50)).unwrap().is_empty() && began.elapsed() > Duration::from_millis(800)
    });
    assert!(holder().bytes > 0, "a transaction that the consumer has not acknowledged stays");
}

#[cfg(feature = "fjall")]
#[test]
fn old_copy_of_an_embedded_store_is_repaired() {
    let home = tempfile::tempdir().unwrap();
    let [data, backup] = ["data", "backup"].map(|name| home.path().join(name));
    let commit = |coins: &[u8]| {
        let db = Db::open(&data).unwrap();
        db.init_logged().unwrap();
        coins.iter().for_each(|coins| set(&db, *coins).and_then(|()| db.catch_up()).unwrap());
        sum(&db).unwrap()
    };
    let put_back = || {
        std::fs::remove_dir_all(data.join("store")).unwrap();
        super::copies::copy(&backup, &data.join("store"));
    };
    commit(&[1]);
    super::copies::copy(&data.join("store"), &backup);
    commit(&[2, 3, 4, 5]);
    put_back();
    assert_eq!([commit(&[]), commit(&[]), commit(&[6]), commit(&[])], [300, 300, 360, 360]);

    let mut without_history = FeedSettings::default();
    without_history.history.bytes_max = 0;
    let db = Db::open(&data).unwrap();
    db.set_feed_settings(without_history).unwrap();
    wait_until("the history is off", || db.feed_report().unwrap().history.unwrap().mode == HistoryMode::Off);
    drop(db);
    put_back();
    assert!(Db::open(&data).is_err());
}
