//! Which replicas count without a history, and how long programs wait for one that is absent.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use seriatim_core::feed::{FeedError, HolderKind, TailCause};
use seriatim_kit::wait_until;
use seriatim_kv::{Db, Error, PartitionState, RetryPolicy, RunOptions};

use crate::shared::bank::{Bank, Node, tail_bytes};
use crate::support::accounts::{accounts, set, sum};
use crate::support::serving::embedded;
use crate::support::{last_error, name, once};

/// Less than the 3 s for which a release waits.
const SOON: Duration = Duration::from_millis(2_500);

fn put(db: &Db, options: RunOptions, len: usize) -> Result<(), Error> {
    db.run_with(options, |tx| tx.put(&accounts(), b"key", &vec![0; len])).map(drop)
}

/// A database whose tail is full, because the replica of store `b` is absent.
fn with_full_tail() -> Bank {
    let bank = Bank::new();
    bank.limit_tail(100_000);
    bank.b.set_unconfirmed(true);
    let db = bank.open();
    assert!((0..5).any(|_| put(&db, once(), 30_000).is_err()));
    drop(db);
    bank.b.0.unconfirmed_calls.store(0, Ordering::SeqCst);
    bank.b.0.waits_for_replica.store(true, Ordering::SeqCst);
    bank
}

#[track_caller]
fn assert_tail_full(result: Result<(), Error>) {
    let last = last_error(result);
    assert!(
        matches!(&last, Error::Feed(FeedError::TailFull { cause: TailCause::Store(holder), .. }) if holder.as_str() == "b"),
        "{last}"
    );
}

#[test]
fn run_at_a_full_tail_waits_for_a_replica_once() {
    let (bank, retry) = (with_full_tail(), RetryPolicy { attempts_max: 3, ..RetryPolicy::default() });
    let db = bank.open();
    assert_tail_full(put(&db, RunOptions { retry, ..RunOptions::default() }, 30_000));
    assert_eq!(bank.b.0.unconfirmed_calls.load(Ordering::SeqCst), 1);
    // The retries outlast a wait of the background thread, which goes on asking.
    bank.b.0.waits_for_replica.store(false, Ordering::SeqCst);
    bank.b.set_unconfirmed(false);
    put(&db, RunOptions::default(), 30_000).unwrap();
}

#[test]
fn wait_at_a_full_tail_ends_with_the_deadline() {
    let (bank, began) = (with_full_tail(), Instant::now());
    assert_tail_full(put(&bank.open(), RunOptions { timeout_ms: Some(500), ..once() }, 30_000));
    assert!(began.elapsed() < SOON);
}

#[test]
fn few_short_processes_wait_while_the_tail_has_room() {
    let bank = Bank::new();
    bank.stop_appliers();
    bank.limit_tail(400_000);
    bank.b.set_unconfirmed(true);
    (0..100).for_each(|_| put(&bank.open(), once(), 2_000).unwrap());
    let waits = bank.b.0.unconfirmed_calls.load(Ordering::SeqCst);
    assert!((1..=6).contains(&waits), "{waits} commits waited");
    bank.b.set_unconfirmed(false);
    (0..15).for_each(|_| put(&bank.open(), once(), 2_000).unwrap());
    assert!(tail_bytes(&bank.open()) < 40_000);
}

#[test]
fn drop_applies_and_does_not_wait_for_a_replica() {
    let bank = Bank::new();
    bank.b.set_unconfirmed(true);
    bank.b.0.waits_for_replica.store(true, Ordering::SeqCst);
    let db = bank.open();
    set(&db, 1).unwrap();
    wait_until("a release waits", || bank.b.0.waiting.load(Ordering::SeqCst) > 0);
    set(&db, 2).unwrap();
    let began = Instant::now();
    drop(db);
    assert!(began.elapsed() < SOON);
    let stores = bank.open().feed_report().unwrap().stores;
    assert!(stores.iter().flat_map(|store| &store.partitions).all(|it| it.state == PartitionState::Current));
}

#[test]
fn replica_that_joins_an_idle_store_may_be_promoted() {
    let bank = Bank { sequencer: embedded(), a: Node::default(), b: Node::default() };
    bank.b.0.has_no_replica.store(true, Ordering::SeqCst);
    let db = bank.open();
    db.init_logged().unwrap();
    let kind = || db.feed_report().unwrap().feed.holders.into_iter().find(|it| it.name == name("b")).unwrap().kind;
    set(&db, 1).unwrap();
    db.catch_up().unwrap();
    assert_eq!((tail_bytes(&db), kind()), (0, HolderKind::Store { replicas: 0 }));

    let replica = bank.b.replica();
    bank.b.0.has_no_replica.store(false, Ordering::SeqCst);
    wait_until("the replica is counted", || kind() == HolderKind::Store { replicas: 1 });
    bank.b.0.has_no_replica.store(true, Ordering::SeqCst);
    set(&db, 2).unwrap();
    assert!(matches!(db.catch_up(), Err(Error::Feed(FeedError::ReplicasAbsent { .. }))));
    drop(db);

    bank.b.replace(replica);
    assert_eq!(sum(&bank.open()).unwrap(), 120);
}
