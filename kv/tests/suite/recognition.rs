//! How a database is recognised, and which stores and sequencers it refuses.

use std::sync::{Arc, Barrier};
use std::thread;
use std::time::Duration;

use seriatim_core::feed::{FeedReply, FeedRequest};
use seriatim_kv::{Coordinator, Db, Error, MemoryStore, Mismatch, Table, backup};

use crate::shared::bank::{Bank, Node};
use crate::support::accounts::{accounts, assert_mismatch, assert_refused, set, sharded, sum};
use crate::support::serving::{Serving, embedded};
use crate::support::{last_error, name, once};

pub fn feeds(sequencer: &impl Coordinator) -> usize {
    let Ok(FeedReply::Feeds(feeds)) = sequencer.feed(FeedRequest::List(None)) else { panic!("no list") };
    feeds.len()
}

#[test]
fn creation_can_be_repeated_and_is_recognised() {
    let bank = Bank::new();
    set(&bank.open(), 1).unwrap();
    let (db, identity) = (bank.open(), bank.open().init_logged_with(4).unwrap());
    assert!(db.exists().unwrap());
    assert_eq!((db.verify().unwrap(), db.examine().unwrap().unwrap()), (identity.clone(), identity.clone()));
    let records = db.identities().unwrap().into_iter().map(|(_, record)| record.unwrap());
    assert!(records.map(|record| (record.place, record.identity)).eq([(0, identity.clone()), (1, identity)]));
    let report = db.feed_report().unwrap();
    assert_eq!(report.stores.iter().map(|store| store.partitions.len()).collect::<Vec<_>>(), [8, 8]);
    assert_eq!((sum(&db).unwrap(), feeds(&bank.sequencer)), (60, 1));
}

#[test]
fn clients_that_start_at_once_create_one_database() {
    for _ in 0..10 {
        let (bank, start) = (Bank::empty(), Barrier::new(4));
        let first_run = |key: u8| {
            let db = bank.open();
            start.wait();
            db.init_logged().unwrap();
            db.run_with(once(), |tx| tx.put(&accounts(), &[key], &[1])).unwrap();
        };
        thread::scope(|scope| (0..4).for_each(|key| drop(scope.spawn(move || first_run(key)))));
        assert_eq!((sum(&bank.open()).unwrap(), feeds(&bank.sequencer)), (4, 1));
    }
}

#[test]
fn store_that_is_listed_twice_stays_empty() {
    let (sequencer, a, b) = (embedded(), Node::default(), Node::default());
    b.replace(a.rows().unwrap());
    let db = sharded(&sequencer, &[("a", &a), ("b", &b)]);
    assert_mismatch!(db.init_logged(), Mismatch::ListedTwice { .. });
    assert_eq!(db.identities().unwrap(), [(name("a"), None), (name("b"), None)]);
    let identity = Bank::new().open().verify().unwrap();
    assert_mismatch!(backup::Restoration::start(&db, identity, 16), Mismatch::ListedTwice { .. });
    assert_eq!(db.identities().unwrap(), [(name("a"), None), (name("b"), None)]);
}

#[test]
fn first_write_to_a_table_as_two_kinds_is_refused() {
    let db = Bank::new().open();
    let both = db.run(|tx| tx.put(&accounts(), b"a", b"x").and_then(|()| tx.add(&accounts().with_adds(), b"b", 1)));
    assert_mismatch!(both, Mismatch::TableKind { .. });
    assert_eq!(db.tables().unwrap(), []);
}

#[test]
fn other_stores_lists_and_sequencers_are_refused() {
    let (bank, empty) = (Bank::new(), Node::default());
    let (Bank { sequencer, a, b }, other) = (&bank, Bank::on(bank.sequencer.clone()));
    set(&bank.open(), 1).unwrap();
    assert_refused!(sharded(sequencer, &[("a", b), ("b", a)]), Mismatch::Shards { .. });
    assert_refused!(sharded(sequencer, &[("a", a), ("b", a)]), Mismatch::Shards { .. });
    assert_refused!(sharded(sequencer, &[("a", a), ("z", b)]), Mismatch::Shards { .. });
    assert_refused!(sharded(sequencer, &[("a", a), ("b", b), ("c", &other.b)]), Mismatch::Database { .. });
    assert_refused!(Db::new(a.clone(), sequencer.clone()), Mismatch::Unlisted { .. });
    assert_refused!(sharded(sequencer, &[("a", a), ("b", &other.b)]), Mismatch::Database { .. });
    assert_refused!(sharded(&embedded(), &[("a", a), ("b", b)]), Mismatch::Sequencer { .. });
    for stores in [[("a", a), ("b", &empty)], [("a", &empty), ("b", b)]] {
        assert_refused!(sharded(sequencer, &stores), Mismatch::Missing { .. });
        assert_mismatch!(sharded(sequencer, &stores).init_logged(), Mismatch::Missing { .. });
    }
    assert_eq!(Db::new(empty, sequencer.clone()).identities().unwrap()[0].1, None);
    assert_eq!(sum(&bank.open()).unwrap(), 60);
}

#[test]
fn store_replaced_under_a_client_is_refused() {
    let bank = Bank::new();
    let (db, other) = (bank.open(), Bank::on(bank.sequencer.clone()));
    set(&db, 1).and_then(|()| set(&other.open(), 2)).unwrap();
    for wrong in [Arc::default(), other.b.replica(), bank.a.replica()] {
        let right = bank.b.replace(wrong);
        assert_mismatch!(sum(&db), _);
        assert_mismatch!(db.verify(), _);
        assert!(!db.feed_report().unwrap().is_sound());
        bank.b.replace(right);
        assert_eq!(sum(&db).unwrap(), 60);
    }
}

#[test]
fn wiped_stores_become_no_new_database() {
    let bank = Bank::new();
    set(&bank.open(), 1).unwrap();
    [&bank.a, &bank.b].into_iter().for_each(|node| drop(node.replace(Arc::default())));
    assert_refused!(bank.open(), Mismatch::Missing { .. });
    assert_mismatch!(bank.open().init_logged(), Mismatch::Missing { .. });
    assert_mismatch!(bank.open().exists(), Mismatch::Missing { .. });
    assert_mismatch!(bank.open().tables(), Mismatch::Missing { .. });
    assert_mismatch!(bank.open().catch_up(), Mismatch::Missing { .. });
    assert_mismatch!(bank.open().feed_report(), Mismatch::Missing { .. });
    assert!(bank.open().identities().unwrap().iter().all(|(_, record)| record.is_none()));
    assert_eq!(feeds(&bank.sequencer), 1);
}

#[test]
fn removed_feed_is_refused_and_not_created_again() {
    let bank = Bank::new();
    let db = bank.open();
    set(&db, 1).and_then(|()| db.catch_up()).unwrap();
    Coordinator::feed(&bank.sequencer, FeedRequest::Remove(db.verify().unwrap().feed)).unwrap();
    assert_mismatch!(set(&db, 2), Mismatch::NoFeed { .. });
    assert_refused!(bank.open(), Mismatch::NoFeed { .. });
    assert_mismatch!(bank.open().init_logged(), _);
    assert_eq!(feeds(&bank.sequencer), 0);
}

#[test]
fn table_of_another_kind_is_refused() {
    let bank = Bank::new();
    let (db, expiring) = (bank.open(), accounts().with_time_to_live(Duration::from_secs(60)));
    set(&db, 1).unwrap();
    for db in [&db, &bank.open()] {
        assert_mismatch!(db.snapshot().unwrap().get(&expiring, b"k"), Mismatch::TableKind { .. });
        assert_mismatch!(db.run(|tx| tx.add(&accounts().with_adds(), b"k", 1)), Mismatch::TableKind { .. });
    }
    // Of two first writers with different kinds, the second loses.
    let raced = db.run_with(once(), |tx| {
        tx.put(&Table::new("new"), b"a", b"")?;
        bank.open().run(|other| other.add(&Table::new("new").with_adds(), b"b", 1))
    });
    assert!(raced.as_ref().err().and_then(Error::mismatch).is_some() || last_error(raced).is_retryable());
    assert_eq!(db.tables().unwrap(), [accounts(), Table::new("new").with_adds()]);
}

#[test]
fn database_in_memory_leaves_nothing_in_a_server() {
    let server = Serving::start();
    let db = Db::new(MemoryStore::new(), server.client());
    db.init_logged().and_then(|_| set(&db, 1)).unwrap();
    assert_eq!(feeds(&server.client()), 1);
    drop(db);
    assert_eq!((feeds(&server.client()), server.client().pruning().unwrap().stores.len()), (0, 0));
}

#[test]
fn blind_writes_fail_once_an_applier_has_met_a_wiped_store() {
    for in_background in [false, true] {
        let bank = Bank::new();
        if !in_background {
            bank.stop_appliers();
        }
        let db = bank.open();
        set(&db, 1).and_then(|()| db.catch_up()).unwrap();
        let right = bank.b.replace(Arc::default());
        match in_background {
            true => seriatim_kit::wait_until("a commit fails", || set(&db, 2).is_err()),
            false => assert_mismatch!(db.catch_up(), Mismatch::PartitionMissing { .. }),
        }
        for _ in 0..2 {
            assert_mismatch!(set(&db, 3), Mismatch::Missing { .. });
        }
        bank.b.replace(right);
        assert!(sum(&db).unwrap() <= 120, "a refused commit is visible");
        set(&db, 4).unwrap();
        assert_eq!(sum(&bank.open()).unwrap(), 240);
    }
}
