//! What snapshots and consumers notice of a restore of the sequencer.

use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use seriatim_core::feed::FeedError;
use seriatim_core::{BeginOptions, WritePointer};
use seriatim_kv::testing::{CoordinatorInterceptor, InterceptedCoordinator};
use seriatim_kv::{BeginFailure, Begun, Coordinator, Db, Error, FollowOptions, Follower, MemoryStore};
use seriatim_net::{Embedded, SavedState};
use seriatim_wal::{DiskOptions, DiskStorage};
use tempfile::TempDir;

use super::copies::copy;
use super::failures::image_of;
use super::restores::restore;
use crate::shared::bank::{Bank, Node};
use crate::support::accounts::{accounts, set};
use crate::support::serving::{Serving, small};
use crate::support::{is_applier, name};

fn directory_of(image: &[u8]) -> TempDir {
    let (image, directory) = (SavedState::read(image).unwrap(), tempfile::tempdir().unwrap());
    let storage = DiskStorage::new(directory.path(), DiskOptions::default());
    image.restore(storage, WritePointer(0), image.written_ms).unwrap();
    directory
}

fn restart(Bank { sequencer, a, b }: Bank, directory: &TempDir) -> Bank {
    drop(sequencer);
    Bank { sequencer: Embedded::open(directory.path(), &small()).unwrap(), a, b }
}

fn follow(bank: &Bank, holder: &str) -> Follower {
    bank.open().follow(FollowOptions { holder: Some(name(holder)), ..FollowOptions::default() }).unwrap()
}

fn count(follower: &mut Follower) -> Result<usize, Error> {
    follower.poll(Duration::ZERO).map(|all| all.len())
}

#[track_caller]
fn assert_told<T: std::fmt::Debug>(result: Result<T, Error>) {
    assert!(matches!(result, Err(Error::Feed(FeedError::Restored { .. }))), "{result:?}");
}

/// Runs an older copy of the sequencer for a moment, and then the original again, at which each account has two coins.
/// Returns a transaction that began at the copy. `prepare` gets the copy's directory before its start.
fn begin_at_older_copy(prepare: impl FnOnce(&Path)) -> (Begun, Bank, TempDir) {
    let [original, older] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let bank = Bank::on(Embedded::open(original.path(), &small()).unwrap());
    set(&bank.open(), 1).unwrap();
    let Bank { sequencer, a, b } = bank;
    drop(sequencer);
    copy(original.path(), older.path());
    prepare(older.path());

    let bank = Bank { sequencer: Embedded::open(original.path(), &small()).unwrap(), a, b };
    set(&bank.open(), 2).unwrap();
    bank.open().catch_up().unwrap();
    let bank = restart(bank, &older);
    let begun = Coordinator::begin(&bank.sequencer, BeginOptions::default()).unwrap();
    (begun, restart(bank, &original), original)
}

/// Answers the first begin with a transaction that began earlier.
struct LateAnswer(Mutex<Option<Begun>>);

impl CoordinatorInterceptor for LateAnswer {
    fn begin(&self, forward: impl FnOnce() -> Result<Begun, BeginFailure>) -> Result<Begun, BeginFailure> {
        let late = self.0.lock().unwrap().take_if(|_| !is_applier());
        late.map_or_else(forward, Ok)
    }
}

/// A copy without the file `origin` takes itself for the original, as the snapshot of a volume does.
#[test]
fn begin_at_an_unrecognised_copy_is_repeated() {
    let (begun, bank, _directory) = begin_at_older_copy(|older| fs::remove_file(older.join("origin")).unwrap());
    let at_copy = begun.tx;
    let sequencer = InterceptedCoordinator::new(bank.sequencer.clone(), LateAnswer(Mutex::new(Some(begun))));
    let db = Db::sharded([(name("a"), bank.a.clone()), (name("b"), bank.b.clone())], sequencer);
    let (tx, coins) = db.run(|tx| Ok((tx.write_pointer(), tx.get(&accounts(), &[0])?))).unwrap();
    assert_eq!(coins, Some(vec![2]));
    assert_ne!(tx, at_copy);
}

#[test]
fn view_outlasts_a_restart_during_the_check_of_the_stores() {
    let directory = tempfile::tempdir().unwrap();
    let serving = Arc::new(Mutex::new(Serving::start()));
    let restart = {
        let (serving, data) = (Arc::clone(&serving), directory.path().to_owned());
        move || serving.lock().unwrap().replace(&data)
    };
    restart();
    let store = Node::default();
    let db = Db::new(store.clone(), serving.lock().unwrap().client());
    db.init_logged().unwrap();
    set(&db, 1).unwrap();
    restart();
    *store.0.before_read.lock().unwrap() = Some(Box::new(restart));
    let view = db.snapshot().unwrap();
    assert!(store.0.before_read.lock().unwrap().is_none());
    assert_eq!(view.get(&accounts(), &[0]).unwrap(), Some(vec![1]));
}

#[test]
fn consumer_with_only_a_holder_is_told_of_a_restore() {
    let bank = Bank::new();
    let mut early = follow(&bank, "early");
    let before = early.position();
    set(&bank.open(), 1).unwrap();
    let (image, _late) = (image_of(&bank.sequencer), follow(&bank, "late"));
    set(&bank.open(), 2).unwrap();
    assert_eq!(count(&mut early).unwrap(), 2);
    early.acknowledge(early.position()).unwrap();
    let (mut bank, directory) = restore(bank, &image);
    for (holder, kept) in [("early", 1), ("late", 0)] {
        assert_told(count(&mut follow(&bank, holder)));
        bank = restart(bank, &directory);
        let mut follower = follow(&bank, holder);
        assert_told(follower.acknowledge(follower.position()));
        assert_told(count(&mut follower));
        // This may have been sent before the restore.
        follower.acknowledge(before).unwrap();
        assert_told(count(&mut follower));
        follower.acknowledge(follower.position()).unwrap();
        assert_eq!([count(&mut follower).unwrap(), count(&mut follow(&bank, holder)).unwrap()], [kept; 2]);
    }
}

/// Its own position is before the restore point, but the follower before it got further.
#[test]
fn running_follower_asks_its_holder_again_after_a_restore() {
    let (mut serving, mut image) = (Serving::start(), Vec::new());
    // The writer's threads take snapshots, and its client ends the connection when one goes back.
    let store = Arc::new(MemoryStore::new());
    let [db, reader] = [(); 2].map(|()| Db::new(store.clone(), serving.client()));
    db.init_logged().unwrap();
    let follow = |after| reader.follow(FollowOptions { holder: Some(name("consumer")), after, limits: None }).unwrap();
    let mut crashed = follow(None);
    set(&db, 1).unwrap();
    serving.client().dump_image(&mut image).unwrap();
    set(&db, 2).unwrap();
    assert_eq!(count(&mut crashed).unwrap(), 2);
    let mut resumed = follow(None);
    let mut with_position = follow(Some(resumed.position()));

    let directory = directory_of(&image);
    serving.replace(directory.path());
    assert_eq!(count(&mut with_position).unwrap(), 1);
    assert_told(count(&mut resumed));
    resumed.acknowledge(resumed.position()).unwrap();
    assert_eq!(count(&mut resumed).unwrap(), 1);
    serving.stop();
}

#[test]
fn new_consumer_starts_from_a_copy_or_a_position() {
    let bank = Bank::new();
    let image = image_of(&bank.sequencer);
    let (bank, _directory) = restore(bank, &image);
    let (db, mut copier) = (bank.open(), follow(&bank, "copier"));
    copier.first_copy().unwrap();
    let after = Some(db.follow(FollowOptions::default()).unwrap().position());
    let listener = db.follow(FollowOptions { holder: Some(name("listener")), after, limits: None }).unwrap();
    set(&db, 1).unwrap();
    for mut follower in [copier, listener, follow(&bank, "copier"), follow(&bank, "listener")] {
        assert_eq!(count(&mut follower).unwrap(), 1);
    }
}

#[test]
fn running_program_stores_an_undone_kind_again() {
    let (mut serving, mut image) = (Serving::start(), Vec::new());
    let db = Db::new(MemoryStore::new(), serving.client());
    db.init_logged().unwrap();
    serving.client().dump_image(&mut image).unwrap();
    let (directory, counters) = (directory_of(&image), db.table("t").with_adds());
    let add = || db.run(|tx| tx.add(&counters, b"n", 1)).unwrap();
    (0..2).for_each(|_| add());
    // A client refuses a sequencer with fewer commits than it has seen, and a background thread may connect at once.
    let mut elsewhere = Serving::start();
    elsewhere.replace(directory.path());
    let other = elsewhere.client();
    for _ in 0..2 {
        other.begin(Default::default()).unwrap().commit(&Default::default()).unwrap();
    }
    elsewhere.stop();
    serving.replace(directory.path());
    add();
    assert_eq!(db.tables().unwrap(), std::slice::from_ref(&counters));
    serving.stop();
}
