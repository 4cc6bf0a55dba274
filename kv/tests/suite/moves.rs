//! Adding and removing stores.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use seriatim_core::WritePointer;
use seriatim_core::feed::FeedError;
use seriatim_kit::wait_until;
use seriatim_kv::backup::Copier;
use seriatim_kv::store::PageLimits;
use seriatim_kv::store::partitions::{Header, Put, Query, Reach, Read, Removal, Step, Store};
use seriatim_kv::{AnyStore, Db, Durability, Error, FjallStore, MemoryStore, Mismatch, MoveError, Moved, StoreChange};
use seriatim_net::{Embedded, Options};
use seriatim_wal::{DiskOptions, DiskStorage};

use super::failures::image_of;
use super::programs::forgetful;
use super::restores::{forget_invalid, restore};
use crate::shared::bank::{Bank, Node, shares, tail_bytes};
use crate::support::accounts::{accounts, assert_mismatch, set, sharded, sum};
use crate::support::serving::{embedded, small};
use crate::support::{CommitFault, Sequencer, name};

impl Bank {
    /// With the store `c` in the list too.
    fn open_with(&self, c: &Node) -> Db {
        sharded(&self.sequencer, &[("a", &self.a), ("b", &self.b), ("c", c)])
    }
}

fn versions_in(node: &Node) -> usize {
    node.rows().unwrap().version_count()
}

#[track_caller]
fn refusal<T: std::fmt::Debug>(result: Result<T, Error>) -> MoveError {
    let Err(Error::Move(refusal)) = result else { panic!("{result:?}") };
    *refusal
}

/// Adds `c`, and calls `act` at each report of progress.
fn add_c(db: &Db, mut act: impl FnMut(&Moved) -> bool) -> Result<Moved, Error> {
    let mut progress = |moved: &Moved| if act(moved) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) };
    db.change_stores(&StoreChange::Add(name("c")), &mut progress)
}

#[test]
fn copy_for_a_backup_follows_a_move() {
    let (bank, c) = (Bank::new(), Node::default());
    let db = bank.open_with(&c);
    set(&db, 1).unwrap();
    let mut copier = Copier::begin(&bank.open_with(&c)).unwrap();
    assert!(db.add_store(&name("c")).unwrap().is_done);
    let rows = std::iter::from_fn(|| copier.next_page().unwrap()).flatten();
    let values = rows.filter(|copied| accounts().key_of(&copied.row).is_some()).map(|copied| copied.version.value);
    assert_eq!(Vec::from_iter(values), vec![Some(vec![1]); 60]);
}

#[test]
fn move_goes_on_if_a_failover_loses_its_empty_copy() {
    let (bank, c) = (Bank::new(), Node::default());
    set(&bank.open(), 1).unwrap();
    let db = bank.open_with(&c);
    // A store that never shows the partition has only some of its keys.
    c.0.lost_adds.store(usize::MAX, Ordering::SeqCst);
    assert_mismatch!(db.add_store(&name("c")), Mismatch::PartitionMissing { .. });
    c.0.lost_adds.store(1, Ordering::SeqCst);
    assert!(db.add_store(&name("c")).unwrap().is_done);
    assert_eq!(sum(&db).unwrap(), 60);
}

#[test]
fn programs_follow_a_move_or_name_the_store_that_they_lack() {
    let (bank, c) = (Bank::new(), Node::default());
    let (lacking, listing, late) = (bank.open(), bank.open_with(&c), c.clone());
    let connecting = bank.open().with_connector(move |name| Ok((name.as_str() == "c").then(|| late.clone().into())));
    listing.init_logged().and_then(|_| set(&listing, 1)).unwrap();
    let old_view = connecting.snapshot().unwrap();
    assert_eq!([&lacking, &connecting].map(|db| sum(db).unwrap()), [60; 2]);
    set(&listing, 2).unwrap();
    assert_eq!(listing.plan_stores(&StoreChange::Add(name("c"))).unwrap().len(), 5);
    assert_eq!(c.manifest().unwrap(), None);

    let moved = bank.open_with(&c).add_store(&name("c")).unwrap();
    assert!(moved.is_done && moved.partitions == 5 && 2 * moved.compared == versions_in(&c) as u64, "{moved:?}");
    assert_eq!(shares(&connecting), [("a".into(), 5), ("b".into(), 6), ("c".into(), 5)]);
    assert!(old_view.scan(&accounts(), ..).unwrap().map(|entry| entry.unwrap().value).eq(vec![[1]; 60]));
    assert_eq!([&listing, &connecting].map(|db| sum(db).unwrap()), [120; 2]);
    for db in [lacking, bank.open()] {
        let error = sum(&db).unwrap_err();
        assert_eq!(error.mismatch(), Some(&Mismatch::Unlisted { store: name("c") }), "{error}");
    }
    assert_mismatch!(sum(&bank.open_with(&Node::default())), Mismatch::Missing { .. });
    assert_mismatch!(
        sum(&sharded(&bank.sequencer, &[("a", &c), ("b", &bank.b), ("c", &bank.a)])),
        Mismatch::Shards { .. }
    );
    assert_eq!(listing.add_store(&name("c")).unwrap(), {
        let mut none = Moved::default();
        none.is_done = true;
        none
    });

    assert_eq!(bank.open_with(&c).remove_store(&name("a")).unwrap().partitions, 5);
    assert_eq!(versions_in(&bank.a), 0);
    bank.a.set_down(true);
    let without = sharded(&bank.sequencer, &[("b", &bank.b), ("c", &c)]);
    assert_eq!([&connecting, &listing, &without, &bank.open_with(&c)].map(|db| sum(db).unwrap()), [120; 4]);
    set(&connecting, 3).and_then(|()| connecting.catch_up()).unwrap();
    assert_eq!((tail_bytes(&without), without.verify().unwrap().shards), (0, vec![name("b"), name("c")]));
    assert_eq!(without.feed_report().unwrap().feed.holders.len(), 2);

    drop((connecting, listing, without));
    [&bank.b, &c].into_iter().for_each(|node| drop(node.replace(Arc::default())));
    assert_mismatch!(sum(&sharded(&bank.sequencer, &[("b", &bank.b), ("c", &c)])), Mismatch::Missing { .. });
}

#[test]
fn corrected_address_of_an_added_store_needs_no_restart() {
    let (bank, c, is_corrected) = (Bank::new(), Node::default(), Arc::new(AtomicBool::new(false)));
    let (nodes, choice) = ([Node::default(), c.clone()], Arc::clone(&is_corrected));
    let db =
        bank.open().with_connector(move |_| Ok(Some(nodes[usize::from(choice.load(Ordering::SeqCst))].clone().into())));
    set(&db, 1).and_then(|()| bank.open_with(&c).add_store(&name("c"))).unwrap();
    assert_mismatch!(sum(&db), Mismatch::PartitionMissing { .. });
    is_corrected.store(true, Ordering::SeqCst);
    assert_eq!(set(&db, 2).and_then(|()| sum(&db)).unwrap(), 120);
}

#[test]
fn move_that_loses_its_marker_can_be_retried() {
    let (sequencer, stores) = (Arc::new(Sequencer::default()), ["a", "c"].map(|it| (name(it), Node::default())));
    let first = Db::sharded([stores[0].clone()], sequencer.clone());
    first.init_logged().and_then(|_| set(&first, 1)).unwrap();
    sequencer.script().faults.push_back(CommitFault::Ended);
    let db = Db::sharded(stores, sequencer);
    let error = db.add_store(&name("c")).unwrap_err();
    assert!(error.is_retryable(), "{error}");
    assert_eq!((db.add_store(&name("c")).unwrap().partitions, sum(&db).unwrap()), (8, 60));
}

#[test]
fn stopped_move_holds_no_entries_and_goes_on_or_back() {
    let (bank, c) = (Bank::new(), Node::default());
    let (db, mut stops) = (bank.open_with(&c), 0);
    set(&db, 1).unwrap();
    // It stops within each drop.
    while !add_c(&db, |moved| moved.dropped == 0 || moved.compared == 0).unwrap().is_done {
        stops += 1;
        set(&db, stops).and_then(|()| db.catch_up()).unwrap();
        assert_eq!((sum(&db).unwrap(), tail_bytes(&db)), (60 * u32::from(stops), 0));
    }
    assert!(stops >= 4, "{stops}");
    db.remove_store(&name("c")).unwrap();
    assert!(!add_c(&db, |moved| moved.partitions < 2).unwrap().is_done);
    assert_eq!(db.feed_report().unwrap().change, Some(StoreChange::Add(name("c"))));
    assert_eq!(db.remove_store(&name("c")).unwrap().partitions, 2);
    assert_eq!((versions_in(&c), db.feed_report().unwrap().change, shares(&bank.open()).len()), (0, None, 2));
}

#[test]
fn unfit_change_is_refused_and_changes_nothing() {
    let (bank, other) = (Bank::new(), Bank::new());
    assert_mismatch!(bank.open_with(&other.a).add_store(&name("c")), Mismatch::Database { .. });
    assert_mismatch!(bank.open_with(&bank.a).add_store(&name("c")), Mismatch::Shards { .. });
    assert_mismatch!(bank.open().add_store(&name("c")), Mismatch::Unlisted { .. });
    assert_mismatch!(sharded(&bank.sequencer, &[("a", &bank.a)]).remove_store(&name("b")), Mismatch::Unlisted { .. });
    assert_eq!(refusal(bank.open().remove_store(&name("c"))), MoveError::NotMember(name("c")));
    assert!(matches!(Bank::empty().open().add_store(&name("c")), Err(Error::NoDatabase { .. })));
    assert_eq!(bank.open().feed_report().unwrap().feed.map.id, 0);

    let (only, sequencer) = (Node::default(), embedded());
    Db::new(only.clone(), sequencer.clone()).init_logged_with(1).unwrap();
    let db = sharded(&sequencer, &[("a", &only), ("c", &Node::default())]);
    assert_eq!(refusal(db.remove_store(&name("a"))), MoveError::LastStore(name("store")));
    assert_eq!(refusal(db.add_store(&name("c"))), MoveError::TooFewPartitions(1));
}

/// Each of the two removals is fit when it is checked.
#[test]
fn last_store_stays_when_both_are_removed_at_once() {
    let bank = Bank::new();
    set(&bank.open(), 1).unwrap();
    let mut other = Some(bank.open());
    let mut remove_other = |_: &Moved| {
        other.take().inspect(|other| drop(other.remove_store(&name("b")).unwrap()));
        ControlFlow::Continue(())
    };
    let removed = bank.open().change_stores(&StoreChange::Remove(name("a")), &mut remove_other);
    assert_eq!(refusal(removed), MoveError::LastStore(name("a")));
    assert_eq!((sum(&bank.open()).unwrap(), bank.open().feed_report().unwrap().change), (60, None));
}

#[test]
fn check_passes_copies_that_another_mover_has_left() {
    for is_dropped in [true, false] {
        let bank = Bank::new();
        let first = bank.open();
        set(&first, 1).and_then(|()| first.catch_up()).unwrap();
        drop(first);
        let (other, b, old_copies) = (bank.open(), bank.b.clone(), bank.b.replica());
        let overtake = move || {
            assert_eq!(other.remove_store(&name("b")).unwrap().partitions, 8);
            set(&other, 2).and_then(|()| other.catch_up()).unwrap();
            if !is_dropped {
                // As before the drops, or after a failover. The feed now starts after these copies.
                b.replace(old_copies);
            }
        };
        *bank.b.0.before_read.lock().unwrap() = Some(Box::new(overtake));
        let plan = bank.open().plan_stores(&StoreChange::Remove(name("b"))).unwrap();
        assert_eq!(plan.len(), 8, "the check has read the map before the other mover changed it");
        assert_eq!(sum(&sharded(&bank.sequencer, &[("a", &bank.a)])).unwrap(), 120);
    }
}

#[test]
fn copy_that_differs_or_lacks_a_replica_stays_out_of_service() {
    let (bank, c) = (Bank::new(), Node::default());
    let db = bank.open_with(&c);
    set(&db, 1).unwrap();
    let forge = |partition| {
        let query = Query::Range {
            start: vec![],
            end: vec![0xff],
            at_most: WritePointer::MAX,
            limits: Default::default(),
            share: None,
        };
        let answer = c.read(&[Read { partition, query }]).unwrap().remove(0);
        if let Some((header, found)) = answer.header.zip(answer.page.rows.first()) {
            // A step that moves the position would be noticed, so the header is put back.
            let to = seriatim_kv::store::partitions::Position { writes: 1, ..header.position };
            let puts = vec![Put { row: &found.row, version: found.versions.newest[0].pointer, value: Some(&[9]) }];
            let (timeline, from, bound) = (header.timeline, header.position, header.bound);
            let after = c
                .apply(&[Step { partition, timeline, from, to, puts, overwrites: vec![], removals: vec![], bound }])
                .unwrap();
            c.replace_header(partition, after[0].unwrap(), header).unwrap();
        }
        true
    };
    let differs = refusal(add_c(&db, |moved| forge(moved.plan[0].partition)));
    assert!(matches!(&differs, MoveError::Differs { table, .. } if table == "accounts"), "{differs}");
    assert_eq!(versions_in(&c), 0);
    let absent = add_c(&db, |moved| (c.set_unconfirmed(moved.copied > 0), true).1);
    assert!(matches!(absent, Err(Error::Feed(FeedError::ReplicasAbsent { .. }))), "{absent:?}");
    assert_eq!((sum(&bank.open()).unwrap(), shares(&db)[2].1), (60, 0));

    // The tail passes the whole copy that was left.
    c.set_unconfirmed(false);
    set(&db, 2).and_then(|()| db.catch_up()).unwrap();
    assert_eq!((db.add_store(&name("c")).unwrap().partitions, sum(&db).unwrap()), (5, 120));
}

#[test]
fn stalled_drop_spares_a_partition_that_has_come_back() {
    let (bank, c) = (Bank::new(), Node::default());
    let (db, other) = (bank.open_with(&c), bank.open_with(&c));
    set(&db, 1).and_then(|()| db.catch_up()).unwrap();
    let undo = move || assert_eq!(other.remove_store(&name("c")).unwrap().partitions, 1);
    *bank.a.0.before_header.lock().unwrap() = Some(Box::new(undo));
    assert_eq!(refusal(db.add_store(&name("c"))), MoveError::Superseded(StoreChange::Add(name("c"))));
    assert_eq!((sum(&bank.open()).unwrap(), shares(&db).len()), (60, 2));
}

#[test]
fn restored_map_is_refused_until_a_mover_finds_the_copies() {
    let (bank, c, directory) = (Bank::new(), Node::default(), tempfile::tempdir().unwrap());
    let db = bank.open_with(&c);
    set(&db, 1).and_then(|()| db.catch_up()).unwrap();
    let image = image_of(&bank.sequencer);
    set(&db, 2).and_then(|()| db.add_store(&name("c"))).and_then(|_| db.remove_store(&name("a"))).unwrap();
    drop(db);
    let storage = DiskStorage::new(directory.path(), DiskOptions::default());
    image.restore(storage, WritePointer(0), image.written_ms).unwrap();
    let bank = Bank { sequencer: Embedded::open(directory.path(), &small()).unwrap(), ..bank };
    assert_mismatch!(sum(&bank.open_with(&c)), Mismatch::PartitionMissing { .. });
    let db = sharded(&bank.sequencer, &[("b", &bank.b), ("c", &c)]);
    assert_eq!(db.remove_store(&name("a")).unwrap().found.len(), 10);
    assert_eq!((sum(&db).unwrap(), shares(&db)), (60, vec![("b".into(), 8), ("c".into(), 8)]));
}

/// The restored map has a partition in `b`, whose returned primary has missed the partition's move to `a`.
#[test]
fn copy_behind_the_tail_is_found_after_a_late_failover() {
    let bank = bank_of_two_partitions();
    let (image, deposed_primary) = (image_of(&bank.sequencer), bank.b.replica());
    bank.open().remove_store(&name("b")).unwrap();
    let emptied_replica = bank.b.replace(deposed_primary);
    bank.b.set_unconfirmed(true);
    let (bank, _directory) = restore(bank, &image);
    let db = bank.open();
    for coins in [2, 3] {
        set(&db, coins).and_then(|()| db.catch_up()).unwrap();
    }
    assert_eq!(tail_bytes(&db), 0, "only the history has the entries that the copy in `a` lacks");
    drop(db);

    bank.b.replace(emptied_replica);
    bank.b.set_unconfirmed(false);
    assert_mismatch!(sum(&bank.open()), Mismatch::PartitionMissing { .. });
    let db = bank.open();
    assert_eq!(db.remove_store(&name("b")).unwrap().found.len(), 1);
    assert_eq!(sum(&db).unwrap(), 180);
}

#[test]
fn moved_partitions_lose_their_garbage_by_themselves() {
    let (bank, c) = (Bank::on(Embedded::in_memory(&forgetful(300)).unwrap()), Node::default());
    let db = bank.open_with(&c);
    db.run(|tx| {
        // This transaction keeps all versions until they have moved.
        (1..=20).try_for_each(|coins| set(&db, coins))?;
        db.add_store(&name("c"))?;
        db.catch_up()?;
        assert_eq!([&bank.a, &bank.b, &c].map(versions_in).iter().sum::<usize>(), 20 * 60);
        tx.get(&accounts(), &[0])
    })
    .unwrap();
    wait_until("one version of each row", || {
        db.run(|tx| tx.emit("the bound moves", b"")).unwrap();
        [&bank.a, &bank.b, &c].map(versions_in).iter().sum::<usize>() == 60
    });
}

/// A bank with one coin in each account, whose stores keep all versions and get entries only on request.
fn bank_of_two_partitions() -> Bank {
    let sequencer = Embedded::in_memory(&Options { snapshot_age_ms: 120_000, ..small() }).unwrap();
    let bank = Bank { sequencer, a: Node::default(), b: Node::default() };
    bank.stop_appliers();
    let db = bank.open();
    db.init_logged_with(2).and_then(|_| set(&db, 1)).and_then(|()| db.catch_up()).unwrap();
    bank
}

/// Removes `b`, whose pages have one row each, and calls `act` with the number of versions that are copied so far.
fn remove_b_row_by_row(db: &Db, b: &Node, mut act: impl FnMut(u64)) {
    b.0.has_short_pages.store(true, Ordering::SeqCst);
    let mut progress = |moved: &Moved| {
        act(moved.copied);
        ControlFlow::Continue(())
    };
    assert!(db.change_stores(&StoreChange::Remove(name("b")), &mut progress).unwrap().is_done);
}

#[test]
fn restore_undoes_commits_that_moved_during_a_failover() {
    for refuses_writes in [false, true] {
        assert_eq!(sum_after_failover_in_move_and_restore(refuses_writes), 60, "{refuses_writes}");
    }
}

/// The old primary lists two commits in one garbage record, and then `refuses_writes`. The new primary lists the first commit in a row that
/// the copy has passed.
fn sum_after_failover_in_move_and_restore(refuses_writes: bool) -> u32 {
    let (bank, successor) = (bank_of_two_partitions(), Node::default());
    let image = image_of(&bank.sequencer);
    successor.replace(bank.b.replica());
    successor.stop_appliers();
    successor.set_unconfirmed(true);
    let through_successor = sharded(&bank.sequencer, &[("a", &bank.a), ("b", &successor)]);
    for coins in [2, 3] {
        set(&through_successor, coins).unwrap();
        assert!(matches!(through_successor.catch_up(), Err(Error::Feed(FeedError::ReplicasAbsent { .. }))));
    }
    drop(through_successor);
    let db = bank.open();
    db.catch_up().unwrap();
    assert_eq!(versions_in(&successor), versions_in(&bank.b));

    bank.b.0.refuses_steps.store(refuses_writes, Ordering::SeqCst);
    remove_b_row_by_row(&db, &bank.b, |copied| {
        if copied == 1 {
            bank.b.0.refuses_steps.store(false, Ordering::SeqCst);
            bank.b.replace(successor.rows().unwrap());
        }
    });
    drop(db);
    let (bank, _directory) = restore(bank, &image);
    let db = bank.open();
    db.remove_store(&name("b")).unwrap();
    forget_invalid(&bank);
    sum(&db).unwrap()
}

/// Removes the newest garbage record but one from a partition, as if a move had missed it during a failover.
fn lose_a_garbage_record(store: &Node, partition: u16) {
    let [start, end] = b"gh".map(|tag| [&[0xff; 8][..], &[tag]].concat());
    let query = Query::Range { start, end, at_most: WritePointer::MAX, limits: PageLimits::default(), share: None };
    let answer = store.read(&[Read { partition, query }]).unwrap().remove(0);
    let Header { timeline, position, bound, .. } = answer.header.unwrap();
    let record = answer.page.rows.iter().nth_back(1).unwrap();
    let removals = vec![Removal { row: &record.row, version: WritePointer::MAX, reach: Reach::UpTo }];
    let (puts, overwrites) = (Vec::new(), Vec::new());
    store
        .apply(&[Step { partition, timeline, from: position, to: position, puts, overwrites, removals, bound }])
        .unwrap();
}

#[test]
fn restore_refuses_a_moved_copy_that_lacks_a_record() {
    restore_copy_that_lacks_a_record(false);
}

#[test]
fn restore_refuses_a_copy_that_moved_back_without_a_record() {
    restore_copy_that_lacks_a_record(true);
}

fn restore_copy_that_lacks_a_record(moves_back: bool) {
    let bank = bank_of_two_partitions();
    let (db, early_image) = (bank.open(), image_of(&bank.sequencer));
    set(&db, 2).and_then(|()| db.catch_up()).unwrap();
    let later_image = image_of(&bank.sequencer);
    set(&db, 3).and_then(|()| db.catch_up()).unwrap();
    let moved = db.remove_store(&name("b")).unwrap().plan[0].partition;
    lose_a_garbage_record(&bank.a, moved);
    if moves_back {
        let back = db.change_stores(&StoreChange::Add(name("b")), &mut |_| ControlFlow::Continue(())).unwrap();
        assert_eq!((back.is_done, back.plan[0].partition), (true, moved));
    }
    drop(db);

    let sum_after_restore = |image| {
        let (sequencer, a, b) = (bank.sequencer.clone(), Node::default(), Node::default());
        for (copy, store) in [(&a, &bank.a), (&b, &bank.b)] {
            copy.replace(store.replica());
        }
        let (restored, _directory) = restore(Bank { sequencer, a, b }, image);
        let db = restored.open();
        if moves_back {
            db.catch_up()?;
        } else {
            db.remove_store(&name("b"))?;
        }
        forget_invalid(&restored);
        sum(&db)
    };
    let refused = sum_after_restore(&early_image);
    assert!(
        matches!(refused.as_ref().map_err(Error::mismatch), Err(Some(Mismatch::CleanedBeyondRestore { .. }))),
        "{refused:?}"
    );
    assert_eq!(sum_after_restore(&later_image).unwrap(), 120);
}

#[test]
fn garbage_that_a_failover_brings_back_into_a_move_goes() {
    let (a, b, sequencer) = (Node::default(), Node::default(), Arc::new(Sequencer::default()));
    a.stop_appliers();
    b.stop_appliers();
    let db = Db::sharded([(name("a"), a.clone()), (name("b"), b.clone())], sequencer);
    db.init_logged_with(2).unwrap();
    for coins in 1..=3 {
        set(&db, coins).and_then(|()| db.catch_up()).unwrap();
    }
    assert_eq!(versions_in(&a) + versions_in(&b), 3 * 60);

    let mut replica = None;
    let mut has_failed_over = false;
    remove_b_row_by_row(&db, &b, |copied| match copied {
        1 if !has_failed_over => {
            replica = Some(b.replica());
            wait_until("the garbage is collected", || {
                db.collect_due().unwrap();
                versions_in(&a) + versions_in(&b) == 60
            });
        }
        2.. if !has_failed_over => {
            b.replace(replica.take().unwrap());
            has_failed_over = true;
        }
        _ => {}
    });
    assert!(has_failed_over);
    wait_until("one version of each row", || {
        db.collect_due().unwrap();
        versions_in(&a) == 60
    });
}

#[test]
fn move_leaves_a_source_that_refuses_every_write() {
    let bank = bank_of_two_partitions();
    let db = bank.open();
    bank.b.0.refuses_steps.store(true, Ordering::SeqCst);
    // The old rows cannot be dropped, but their copy is in service by then.
    assert!(matches!(db.remove_store(&name("b")), Err(Error::Store(_))));
    assert_eq!((sum(&db).unwrap(), shares(&db)[0].1), (60, 2));
}

/// In fjall and PostgreSQL, a search for the rows of one partition passes over the whole store.
#[test]
fn move_searches_for_rows_to_remove_only_in_its_drops() {
    let (bank, c) = (Bank::new(), Node::default());
    let db = bank.open_with(&c);
    set(&db, 1).and_then(|()| db.catch_up()).unwrap();
    let searches = |node: &Node| node.0.searches.swap(0, Ordering::SeqCst);
    let in_old_and_new_stores = || [searches(&bank.a) + searches(&bank.b), searches(&c)];
    in_old_and_new_stores();
    assert_eq!((db.add_store(&name("c")).unwrap().partitions, in_old_and_new_stores()), (5, [5, 0]));
    assert_eq!((db.remove_store(&name("c")).unwrap().partitions, in_old_and_new_stores()), (5, [0, 5]));
    assert_eq!((versions_in(&c), sum(&db).unwrap()), (0, 60));
}

/// fjall ends the page of one partition after it has passed over 2 MiB of the others. So the first page of an emptied
/// copy is not its last.
#[test]
fn move_ends_although_the_source_keeps_many_rows() {
    let (directory, sequencer) = (tempfile::tempdir().unwrap(), embedded());
    let fjall = Arc::new(FjallStore::open(directory.path(), Durability::Sync).unwrap());
    let first = Db::sharded([(name("a"), Arc::clone(&fjall))], sequencer.clone());
    first.init_logged_with(2).unwrap();
    first.run(|tx| (0..120).try_for_each(|key| tx.put(&accounts(), &[key], &[0; 64 << 10]))).unwrap();
    drop(first);
    let stores: [(_, AnyStore); 2] = [(name("a"), Arc::clone(&fjall).into()), (name("c"), MemoryStore::new().into())];
    let db = Db::sharded(stores, sequencer);
    let add = || {
        let mut reports = 0;
        let moved = add_c(&db, |_| {
            reports += 1;
            reports < 200
        });
        moved.unwrap()
    };
    let moved = add();
    assert!(moved.is_done);
    // The header that a mover of release `d59a2388` leaves does not say that the copy is empty.
    let partition = moved.plan[0].partition;
    let emptied = fjall.read(&[Read { partition, query: Query::Header }]).unwrap()[0].header.unwrap();
    fjall.replace_header(partition, emptied, Header::draft(emptied.timeline)).unwrap();
    assert!(add().is_done);
    assert_eq!(shares(&db), [("a".to_owned(), 1), ("c".to_owned(), 1)]);
}
