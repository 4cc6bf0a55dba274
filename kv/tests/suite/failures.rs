//! Stores that fall back or are down, sequencers that go back, and processes that end early.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use seriatim_core::feed::{FeedError, FeedRequest, TailCause};
use seriatim_core::{BeginOptions, WritePointer};
use seriatim_kit::wait_until;
use seriatim_kv::{Db, Error, FollowOptions, Mismatch, Outcome, PartitionState};
use seriatim_net::{Embedded, SavedState};
use seriatim_wal::{DiskOptions, DiskStorage};

use super::restores::bank_keeping_versions;
use crate::shared::bank::{Bank, Node, tail_bytes};
use crate::support::accounts::{accounts, assert_mismatch, set, sum};
use crate::support::serving::small;
use crate::support::{last_error, name, once, version_count, warnings_of};

/// The states of the partitions of store `b`, without repetitions.
fn states_of_b(db: &Db) -> Vec<PartitionState> {
    let mut states: Vec<_> = db.feed_report().unwrap().stores[1].partitions.iter().map(|it| it.state).collect();
    states.dedup();
    states
}

#[test]
fn store_that_falls_back_is_read_right_and_repaired() {
    let bank = Bank::new();
    let (db, counters) = (bank.open(), seriatim_kv::Table::new("counters").with_adds());
    let add = || db.run(|tx| (0..20).try_for_each(|key| tx.add(&counters, &[key], 1))).unwrap();
    bank.b.stop_appliers();
    add();
    set(&db, 1).and_then(|()| db.catch_up()).unwrap();
    let (replica, old) = (bank.b.replica(), db.snapshot().unwrap());
    bank.b.set_unconfirmed(true);
    add();
    set(&db, 2).unwrap();
    assert!(matches!(db.catch_up(), Err(Error::Feed(FeedError::ReplicasAbsent { .. }))));
    assert_eq!(states_of_b(&db), [PartitionState::Current]);
    let warm = bank.open();
    assert_eq!(sum(&warm).unwrap(), 120);

    bank.b.replace(replica);
    assert!(db.feed_report().unwrap().is_sound() && states_of_b(&db) == [PartitionState::Behind]);
    for reader in [&db, &warm, &bank.open()] {
        assert_eq!(sum(reader).unwrap(), 120);
        assert!((0..20).all(|key| reader.snapshot().unwrap().counter(&counters, &[key]).unwrap() == 2));
    }
    assert!(old.scan(&accounts(), ..).unwrap().all(|entry| entry.unwrap().value == [1]));
    bank.b.set_unconfirmed(false);
    db.catch_up().unwrap();
    assert_eq!(
        (states_of_b(&db), tail_bytes(&db), sum(&bank.open()).unwrap()),
        (vec![PartitionState::Current], 0, 120)
    );
}

#[test]
fn transfers_add_up_while_a_store_keeps_falling_back() {
    let (bank, is_done) = (Bank::new(), AtomicBool::new(false));
    bank.b.set_unconfirmed(true);
    set(&bank.open(), 100).unwrap();
    let transfers = || {
        let db = bank.open();
        while !is_done.load(Ordering::SeqCst) {
            let (from, to) = (fastrand::u8(0..30), fastrand::u8(30..60));
            let (from, to) = if fastrand::bool() { (from, to) } else { (to, from) };
            let moved = db.run(|tx| {
                let [has, gets] = [from, to].map(|key| tx.get(&accounts(), &[key]).unwrap().unwrap()[0]);
                let amount = u8::from(has > 0 && gets < u8::MAX);
                tx.put(&accounts(), &[from], &[has - amount])
                    .and_then(|()| tx.put(&accounts(), &[to], &[gets + amount]))
            });
            moved.unwrap();
        }
    };
    let sums: Vec<_> = thread::scope(|scope| {
        (0..2).for_each(|_| drop(scope.spawn(transfers)));
        let auditor = bank.open();
        let round = |_| {
            let replica = bank.b.replica();
            let before = auditor.catch_up().map_or_else(|_| sum(&auditor), |()| panic!("it was released"));
            bank.b.replace(replica);
            [before, sum(&auditor), sum(&bank.open())]
        };
        let sums = (0..15).flat_map(round).collect();
        is_done.store(true, Ordering::SeqCst);
        sums
    });
    assert!(sums.iter().all(|sum| matches!(sum, Ok(6_000))), "{sums:?}");
}

#[test]
fn store_that_is_older_than_the_tail_is_refused() {
    let bank = Bank::new();
    let db = bank.open();
    set(&db, 1).and_then(|()| db.catch_up()).unwrap();
    let backup = bank.b.replica();
    set(&db, 2).and_then(|()| db.catch_up()).unwrap();
    // The writer could still repair the store from its memory.
    drop(db);
    let warm = bank.open();
    assert_eq!(sum(&warm).unwrap(), 120);
    bank.b.replace(backup);
    assert_mismatch!(sum(&warm), Mismatch::PartitionBehind { .. });
    assert_mismatch!(sum(&bank.open()), Mismatch::PartitionBehind { .. });
    assert!(!warm.feed_report().unwrap().is_sound() && states_of_b(&warm) == [PartitionState::BeforeTail]);
}

#[test]
fn store_that_is_down_stops_only_the_reads_of_its_rows() {
    let bank = Bank::new();
    set(&bank.open(), 1).unwrap();
    for down in [&bank.a, &bank.b] {
        down.set_down(true);
        let db = bank.open();
        let increment = |key| db.run(|tx| tx.fetch_update(&accounts(), &[key], |coins| Some(vec![coins?[0] + 1])));
        let failed: Vec<_> = (0..60).filter_map(|key| increment(key).err()).collect();
        assert!(
            (10..50).contains(&failed.len()) && failed.iter().all(|it| matches!(it, Error::Store(_))),
            "{failed:?}"
        );
        db.run(|tx| (0..60).try_for_each(|key| tx.put(&db.table("blind"), &[key], b""))).unwrap();
        let report = db.feed_report().unwrap();
        assert_eq!(report.stores.iter().filter(|store| matches!(store.problem, Some(Error::Store(_)))).count(), 1);
        down.set_down(false);
        wait_until("the thread has caught up", || tail_bytes(&db) == 0);
    }
    assert_eq!(sum(&bank.open()).unwrap(), 120);
}

#[test]
fn failing_store_is_named_and_hides_no_other() {
    let bank = Bank::new();
    bank.stop_appliers();
    set(&bank.open(), 1).unwrap();
    let db = bank.open();
    db.snapshot().unwrap();
    bank.a.set_down(true);
    bank.b.replace(Default::default());
    let warnings = warnings_of(|| (0..2).for_each(|_| drop(db.catch_up())));
    let counts =
        ["store \"a\" refused", "store \"b\""].map(|it| warnings.lines().filter(|line| line.contains(it)).count());
    assert_eq!(counts, [1, 1], "{warnings}");
    assert_mismatch!(db.run(|tx| tx.emit("topic", b"")), Mismatch::Missing { .. });
    for error in [db.catch_up().unwrap_err(), bank.open().init_logged().unwrap_err()] {
        assert_eq!(error.to_string(), "store \"a\" refused to answer: injected");
    }
}

#[test]
fn commit_waits_for_the_staged_writes_that_fill_the_tail() {
    let bank = Bank::new();
    bank.limit_tail(100_000);
    let db = bank.open();
    let feed = db.feed_report().unwrap().feed.feed;
    let large = bank.sequencer.begin(&BeginOptions::default()).unwrap().first;
    bank.sequencer.feed(FeedRequest::Stage { tx: large, feed, index: 0, bytes: vec![0; 90_000] }).unwrap();
    let reads = || bank.a.0.read_calls.load(Ordering::SeqCst);
    let reads_before = reads();
    thread::scope(|scope| {
        let small = scope.spawn(|| db.run_with(once(), |tx| tx.put(&db.table("t"), b"key", &[0; 30_000])).map(drop));
        // Each attempt to make room reads the store's headers.
        wait_until("the commit is refused again and again", || reads() > reads_before + 8 || small.is_finished());
        bank.sequencer.abort_after_rollback(large).unwrap();
        small.join().unwrap().unwrap();
    });
}

#[test]
fn two_staging_commits_do_not_wait_for_each_other() {
    let bank = Bank::new();
    bank.limit_tail(2_500_000);
    let db = bank.open();
    let feed = db.feed_report().unwrap().feed.feed;
    let other = bank.sequencer.begin(&BeginOptions::default()).unwrap().first;
    bank.sequencer.feed(FeedRequest::Stage { tx: other, feed, index: 0, bytes: vec![0; 1_000_000] }).unwrap();
    let put_large = || db.run_with(once(), |tx| tx.put(&db.table("t"), b"key", &vec![0; 2_200_000])).map(drop);
    // Each attempt to make room reads the store's headers.
    let reads = || bank.a.0.read_calls.load(Ordering::SeqCst);
    let reads_before = reads();
    assert!(put_large().unwrap_err().is_retryable());
    assert!(reads() - reads_before < 8, "{} reads", reads() - reads_before);
    bank.sequencer.abort_after_rollback(other).unwrap();
    put_large().unwrap();
}

#[test]
fn full_tail_is_an_overload_that_a_committer_ends() {
    let bank = Bank::new();
    bank.limit_tail(100_000);
    bank.stop_appliers();
    let db = bank.open();
    let put = || db.run_with(once(), |tx| tx.put(&db.table("large"), b"key", &[0; 30_000]));
    (0..10).for_each(|_| _ = put().unwrap());

    bank.b.set_down(true);
    let refused = last_error(std::iter::repeat_with(put).take(5).find(Result::is_err).unwrap());
    assert!(
        matches!(&refused, Error::Feed(FeedError::TailFull { cause: TailCause::Store(holder), .. }) if holder.as_str() == "b"),
        "{refused}"
    );
    assert!(refused.is_retryable() && refused.retry_after().is_some() && refused.outcome() == Outcome::NotCommitted);
    assert_eq!((bank.sequencer.snapshot().in_progress.len(), bank.sequencer.snapshot().invalid.len()), (0, 0));
    bank.b.set_down(false);
    put().unwrap();
    let too_large = db.run(|tx| tx.put(&db.table("large"), b"key", &[0; 200_000]));
    assert!(matches!(too_large, Err(Error::Feed(FeedError::OverLimit { .. }))), "{too_large:?}");
}

#[test]
fn committer_leaves_a_store_that_hangs_to_the_threads() {
    let bank = Bank::new();
    let db = bank.open();
    // The large commits below do not fit into the mirror, so they are not held back from the stores.
    db.set_mirror_bytes(1 << 20).unwrap();
    let (has_arrived, arrival) = mpsc::channel();
    let (_keeps_hanging, hanging) = mpsc::channel::<()>();
    let hang = move || {
        has_arrived.send(()).unwrap();
        hanging.recv().unwrap_err();
    };
    *bank.b.0.before_background_step.lock().unwrap() = Some(Box::new(hang));
    set(&db, 1).unwrap();
    arrival.recv().unwrap();
    // Each commit is over the backlog at which a committer helps. Only background threads hang in this store, so a
    // committer that called it would bring it up to date.
    for _ in 0..2 {
        db.run(|tx| tx.put(&accounts(), b"large", &vec![0; 3 << 20])).unwrap();
    }
    assert_eq!(states_of_b(&db), [PartitionState::Behind]);
}

#[test]
fn committer_leaves_the_garbage_to_the_threads() {
    // This sequencer tells background threads that nothing may be removed, so each removal is a committer's.
    let sequencer = crate::support::Sequencer::default();
    let node = Node::default();
    let db = Db::new(node.clone(), sequencer);
    db.init_logged().unwrap();
    let (has_arrived, arrival) = mpsc::channel();
    *node.0.before_background_step.lock().unwrap() = Some(Box::new(move || has_arrived.send(()).unwrap()));
    set(&db, 1).unwrap();
    arrival.recv().unwrap();
    set(&db, 2).unwrap();
    db.catch_up().unwrap();
    // This commit is over the backlog at which a committer releases.
    db.run(|tx| (0..33).try_for_each(|key| tx.put(&accounts(), &[0xff, key], &vec![0; 1 << 20]))).unwrap();
    assert_eq!(node.0.removals.load(Ordering::SeqCst), 0);
    assert!(db.collect_due().unwrap().rows >= 120);
}

#[test]
fn last_drop_applies_and_releases() {
    let bank = Bank::new();
    for coins in 0..20 {
        set(&bank.open(), coins).unwrap();
        assert_eq!(tail_bytes(&bank.open()), 0);
    }
}

#[test]
fn last_drop_does_not_wait_for_a_slow_sync() {
    let bank = Bank::new();
    bank.b.0.syncs_slowly.store(true, Ordering::SeqCst);
    wait_until("a drop comes before the first regular release", || {
        set(&bank.open(), 1).unwrap();
        assert_eq!(states_of_b(&bank.open()), [PartitionState::Current]);
        tail_bytes(&bank.open()) > 0
    });
}

/// No thread and no drop ever writes the stores, as if each process called `exit` after its commit.
#[test]
fn processes_that_commit_once_keep_the_tail_short() {
    let bank = Bank::new();
    bank.stop_appliers();
    bank.limit_tail(400_000);
    let tails = (0..2_000_u32).map(|number| {
        let db = bank.open();
        db.run_with(once(), |tx| tx.put(&accounts(), &number.to_be_bytes(), &[0; 500])).unwrap();
        if number % 20 == 0 { tail_bytes(&db) } else { 0 }
    });
    let longest = tails.max().unwrap();
    assert!((1..110_000).contains(&longest), "{longest} bytes, where a committer releases at a quarter of the limit");
    assert_eq!(bank.open().snapshot().unwrap().scan(&accounts(), ..).unwrap().count(), 2_000);
}

pub(super) fn image_of(sequencer: &Embedded) -> SavedState {
    let mut image = Vec::new();
    sequencer.dump_image(&mut image).unwrap();
    SavedState::read(&image).unwrap()
}

#[test]
fn restore_undoes_commits_in_the_stores_and_tells_consumers() {
    let (bank, directory) = (bank_keeping_versions(), tempfile::tempdir().unwrap());
    let (db, held) = (bank.open(), FollowOptions { holder: Some(name("consumer")), ..FollowOptions::default() });
    let mut follower = db.follow(held.clone()).unwrap();
    let mut commit = |coins| {
        set(&db, coins).and_then(|()| db.catch_up()).unwrap();
        follower.poll(Duration::ZERO).unwrap()[0].position
    };
    let (kept, image, undone) = (commit(1), image_of(&bank.sequencer), commit(2));
    drop((follower, db));
    image
        .restore(DiskStorage::new(directory.path(), DiskOptions::default()), WritePointer(0), image.written_ms)
        .unwrap();
    let bank = Bank { sequencer: Embedded::open(directory.path(), &small()).unwrap(), ..bank };
    let db = bank.open();
    assert_eq!(sum(&db).unwrap(), 60);
    set(&db, 3).and_then(|()| db.catch_up()).unwrap();
    assert_eq!((sum(&bank.open()).unwrap(), version_count(&bank.a) + version_count(&bank.b)), (180, 120));
    let from = |after| db.follow(FollowOptions { after: Some(after), ..held.clone() })?.poll(Duration::ZERO);
    assert!(matches!(from(undone), Err(Error::Feed(FeedError::Forked { at, .. })) if at.csn == kept.csn));
    let next = from(kept).unwrap();
    assert!(next.len() == 1 && next[0].position.csn == undone.csn && next[0].position.timeline != undone.timeline);
}

/// Its commits would take the feed past the partitions, and so hide that they are ahead.
#[test]
fn older_copy_of_the_sequencer_takes_no_commit() {
    let [original, copy] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let open = |directory: &tempfile::TempDir| Embedded::open(directory.path(), &small()).unwrap();
    let Bank { a, b, .. } = Bank::on(open(&original));
    for file in std::fs::read_dir(&original).unwrap().map(Result::unwrap) {
        std::fs::copy(file.path(), copy.path().join(file.file_name())).unwrap();
    }
    let bank = Bank { sequencer: open(&original), a, b };
    set(&bank.open(), 1).unwrap();
    let bank = Bank { sequencer: open(&copy), ..bank };
    assert_mismatch!(set(&bank.open(), 2), Mismatch::PartitionAhead { .. });
    assert_eq!(states_of_b(&bank.open()), [PartitionState::Ahead]);
}

#[test]
fn catch_up_outlasts_a_failover_just_before_the_sync() {
    let bank = Bank::new();
    bank.stop_appliers();
    let db = bank.open();
    let replica = bank.b.replica();
    set(&db, 1).unwrap();
    *bank.b.0.successor.lock().unwrap() = Some(replica);
    db.catch_up().unwrap();
    assert_eq!(states_of_b(&db), [PartitionState::Current]);
    assert_eq!(tail_bytes(&db), 0);
}
