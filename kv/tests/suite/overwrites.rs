//! Stores that overwrite values in place, and the readers that must not suffer from that.

use std::sync::atomic::Ordering;
use std::time::Duration;

use seriatim_core::{BeginOptions, WritePointer};
use seriatim_kit::wait_until;
use seriatim_kv::store::partitions::{Answer, Query, Reach, Read, Removal, Step, Store};
use seriatim_kv::{Db, Mismatch, PageLimits, Table};
use seriatim_net::FeedSettings;

use super::failures::image_of;
use super::restores::restore;
use crate::shared::bank::{Bank, Node, tail_bytes};
use crate::support::accounts::{accounts, assert_mismatch, set, sum};
use crate::support::version_count;

/// A bank whose short bound follows the commits closely, and whose stores get entries only from `catch_up`.
fn hasty_bank() -> Bank {
    let bank = Bank::new();
    let mut settings = FeedSettings::default();
    settings.short_age_ms = Some(0);
    bank.sequencer.set_feed_settings(settings).unwrap();
    bank.stop_appliers();
    bank
}

fn short_bound(bank: &Bank) -> WritePointer {
    bank.sequencer.short_bound().unwrap()
}

/// Applies all commits once the short bound has reached them.
fn overwrite(bank: &Bank, db: &Db) {
    let newest = bank.sequencer.snapshot().read_pointer;
    wait_until("the short bound has passed the commits", || short_bound(bank) >= newest);
    db.catch_up().unwrap();
}

fn versions(bank: &Bank) -> usize {
    version_count(&bank.a) + version_count(&bank.b)
}

#[test]
fn overwrites_leave_one_version_and_deletes_none() {
    let bank = hasty_bank();
    let db = bank.open();
    (1..=3).for_each(|coins| set(&db, coins).unwrap());
    db.run(|tx| tx.delete(&accounts(), &[0])).unwrap();
    overwrite(&bank, &db);
    assert_eq!((versions(&bank), sum(&bank.open()).unwrap()), (59, 59 * 3));
    assert_eq!(bank.a.0.removals.load(Ordering::SeqCst) + bank.b.0.removals.load(Ordering::SeqCst), 0);
}

#[test]
fn view_keeps_its_values_from_being_overwritten() {
    let bank = hasty_bank();
    let db = bank.open();
    set(&db, 1).unwrap();
    let view = bank.open().snapshot().unwrap();
    set(&db, 2).unwrap();
    wait_until("the short bound has reached the view", || short_bound(&bank) >= view.snapshot().settled());
    db.catch_up().unwrap();
    assert!(view.scan(&accounts(), ..).unwrap().map(|entry| entry.unwrap().value).eq(vec![vec![1]; 60]));

    drop(view);
    set(&db, 3).unwrap();
    overwrite(&bank, &db);
    assert_eq!(sum(&bank.open()).unwrap(), 180);
}

#[test]
fn view_delays_neither_expiry_nor_a_change_of_kind() {
    let bank = hasty_bank();
    let (db, sessions) = (bank.open(), Table::new("sessions").with_time_to_live(Duration::from_millis(1)));
    set(&db, 1).unwrap();
    let view = bank.open().snapshot().unwrap();
    db.run(|tx| tx.put(&sessions, b"k", b"v")).unwrap();
    assert!(bank.sequencer.snapshot().in_progress.is_empty());
    wait_until("the value has expired", || {
        set(&db, 2).unwrap();
        db.snapshot().unwrap().get(&sessions, b"k").unwrap().is_none()
    });
    db.alter_table(&Table::new("sessions")).unwrap();
    db.catch_up().unwrap();
    assert!(view.scan(&accounts(), ..).unwrap().map(|entry| entry.unwrap().value).eq(vec![vec![1]; 60]));
}

#[test]
fn long_transaction_does_not_keep_commits_from_the_stores() {
    let bank = Bank::new();
    let db = bank.open();
    bank.sequencer.begin(&BeginOptions::default()).unwrap();
    (1..=2).for_each(|coins| set(&db, coins).unwrap());
    wait_until("the commits are applied and released", || tail_bytes(&db) == 0);
    assert_eq!(versions(&bank), 120);
}

#[test]
fn restore_behind_an_overwrite_is_refused() {
    let bank = hasty_bank();
    let db = bank.open();
    set(&db, 1).unwrap();
    let image = image_of(&bank.sequencer);
    set(&db, 2).unwrap();
    overwrite(&bank, &db);
    drop(db);
    let (bank, _directory) = restore(bank, &image);
    assert_mismatch!(sum(&bank.open()), Mismatch::CleanedBeyondRestore { .. });
}

/// The tombstone hides the key's old add for as long as the table's horizon may not have passed that add.
#[test]
fn delete_in_a_former_table_of_counters_leaves_a_tombstone() {
    let bank = hasty_bank();
    let db = bank.open();
    let (plain, counters) = (Table::new("t"), Table::new("t").with_adds());
    db.run(|tx| (0..60).try_for_each(|key| tx.add(&counters, &[key], 1))).unwrap();
    db.run(|tx| (0..60).try_for_each(|key| tx.put(&counters, &[key], &[0; 8]))).unwrap();
    db.alter_table(&plain).unwrap();
    db.catch_up().unwrap();
    // The other partitions are behind with their collection, and still have the adds.
    collect_old_kinds_of_first_partition(&bank.a);
    collect_old_kinds_of_first_partition(&bank.b);
    db.run(|tx| (0..60).try_for_each(|key| tx.delete(&plain, &[key]))).unwrap();
    overwrite(&bank, &db);
    assert_eq!(versions(&bank), 3 * 60, "the add, the put and the tombstone of each key");
}

/// Removes the old versions of the tables' kinds from a store's first partition, as its collector would.
fn collect_old_kinds_of_first_partition(node: &Node) {
    let kinds = |tag: u8| [&[0xff; 8][..], &[tag]].concat();
    let (at_most, limits) = (WritePointer::MAX, PageLimits::default());
    let query = Query::Range { start: kinds(b't'), end: kinds(b'u'), at_most, limits, share: None };
    let reads = Vec::from_iter((0..16).map(|partition| Read { partition, query: query.clone() }));
    let mut answers = (0..).zip(node.read(&reads).unwrap());
    let (partition, Answer { header, page }) = answers.find(|(_, answer)| answer.header.is_some()).unwrap();
    let header = header.unwrap();
    let removals = page.rows.iter().map(|kind| Removal {
        row: &kind.row,
        version: kind.versions.newest[0].pointer,
        reach: Reach::Below,
    });
    let step = Step {
        partition,
        timeline: header.timeline,
        from: header.position,
        to: header.position,
        puts: Vec::new(),
        overwrites: Vec::new(),
        removals: removals.collect(),
        bound: header.bound,
    };
    node.apply(&[step]).unwrap();
}
