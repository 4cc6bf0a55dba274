//! What programs rely on: the largest transaction, cleaning, changes of a kind, and the cost of a scan.

use std::ops::ControlFlow;
use std::time::Duration;

use seriatim_kit::wait_until;
use seriatim_kv::{ChangeKind, Coordinator, Db, Error, FollowOptions, Mismatch, Table};
use seriatim_kv::{TX_BYTES_MAX, VALUE_BYTES_MAX};
use seriatim_net::{Embedded, Options};

use crate::shared::bank::{Bank, Node, tail_bytes};
use crate::support::accounts::{accounts, assert_mismatch, set, sum};
use crate::support::serving::{Serving, small};
use crate::support::{name, version_count};

/// Snapshots expire soon, and there is no allowance for delayed writes.
pub fn forgetful(snapshot_age_ms: u32) -> Options {
    Options { snapshot_age_ms, write_delay_ms: 0, ..small() }
}

fn forgetful_bank() -> Bank {
    Bank::on(Embedded::in_memory(&forgetful(300)).unwrap())
}

#[test]
fn largest_transaction_is_stored_and_followed_whole() {
    let (server, store) = (Serving::start(), Node::default());
    let open = || Db::new(store.clone(), server.client());
    let (db, table) = (open(), Table::new("t"));
    db.init_logged().unwrap();
    // The store holds the entry, which is over a consumer's default limit.
    store.set_unconfirmed(true);
    let mut follower = db.follow(FollowOptions::default()).unwrap();
    // A row has 6 bytes.
    let value = |key: u8| vec![key; VALUE_BYTES_MAX - 6];
    assert_eq!(4 * VALUE_BYTES_MAX, TX_BYTES_MAX);
    db.run(|tx| (1..=4).try_for_each(|key| tx.put(&table, &[key], &value(key)))).unwrap();
    let all = follower.poll(Duration::ZERO).unwrap();
    assert!(
        all.len() == 1 && all[0].changes.iter().map(|it| it.kind.clone()).eq((1..=4).map(value).map(ChangeKind::Put))
    );
    store.set_unconfirmed(false);
    db.catch_up().unwrap();
    drop((db, follower, all));
    let view = open().snapshot().unwrap();
    assert!((1..=4).all(|key| view.get(&table, &[key]).unwrap() == Some(value(key))));
}

#[test]
fn old_versions_adds_and_expired_values_go_by_themselves() {
    let bank = forgetful_bank();
    let db = bank.open();
    let (counters, passing) =
        (db.table("counters").with_adds(), db.table("passing").with_time_to_live(Duration::from_millis(1)));
    for coins in 1..=3 {
        set(&db, coins).unwrap();
        db.run(|tx| tx.add(&counters, b"n", 1).and_then(|()| tx.put(&passing, &[coins], b""))).unwrap();
    }
    db.run(|tx| tx.delete(&accounts(), &[0])).and_then(|()| db.catch_up()).unwrap();
    wait_until("one version of each key is left", || {
        // The bounds move only while transactions end.
        db.run(|tx| tx.emit("tick", b"")).unwrap();
        version_count(&bank.a) + version_count(&bank.b) == 59 + 1
    });
    let (sum, count) = (sum(&db).unwrap(), db.run(|tx| tx.counter(&counters, b"n")).unwrap());
    assert_eq!((sum, count), (59 * 3, 3));
}

#[test]
fn cleaning_reads_all_partitions_together_and_counts_exactly() {
    let bank = forgetful_bank();
    bank.stop_appliers();
    let db = bank.open();
    // The short bound is over a second behind, so the stores get more versions of each row than a page holds.
    (1..=20).for_each(|coins| set(&db, coins).unwrap());
    db.catch_up().unwrap();
    let (obsolete, newest) = (version_count(&bank.a) + version_count(&bank.b) - 60, bank.sequencer.snapshot());
    wait_until("every snapshot sees the commits", || {
        Coordinator::clean_bound(&bank.sequencer).unwrap().visible >= newest.read_pointer
    });
    let mut pages = 0;
    let cleaned = db.clean_pass(&mut |_| {
        pages += 1;
        ControlFlow::Continue(())
    });
    assert_eq!((pages, cleaned.unwrap().outdated), (1, obsolete as u64));
    assert_eq!((version_count(&bank.a) + version_count(&bank.b), sum(&db).unwrap()), (60, 60 * 20));
}

#[test]
fn cleaning_lets_the_sequencer_forget_dead_transactions() {
    let bank = forgetful_bank();
    let db = bank.open();
    let options = seriatim_core::BeginOptions { timeout_ms: Some(1), deferred: true, ..Default::default() };
    bank.sequencer.begin(&options).unwrap();
    wait_until("it has expired", || bank.sequencer.snapshot().in_progress.is_empty());
    wait_until("it is forgotten", || {
        db.clean(&name("bank")).unwrap();
        bank.sequencer.snapshot().invalid.is_empty()
    });
}

#[test]
fn table_loses_its_adds_only_once_they_are_folded() {
    let bank = forgetful_bank();
    bank.stop_appliers();
    let (db, plain, counters) = (bank.open(), Table::new("t"), Table::new("t").with_adds());
    (0..40).for_each(|_| db.run(|tx| tx.add(&counters, b"n", 1)).unwrap());
    assert_eq!(db.run(|tx| tx.counter(&counters, b"n")).unwrap(), 40);
    assert!(matches!(db.alter_table(&plain), Err(Error::UnfoldedAdds { .. })));
    wait_until("the table is changed", || db.clean(&name("bank")).and_then(|_| db.alter_table(&plain)).is_ok());
    assert_eq!(db.run(|tx| tx.get(&plain, b"n")).unwrap(), Some(40_i64.to_be_bytes().into()));
    assert_mismatch!(db.run(|tx| tx.add(&counters, b"n", 1)), Mismatch::TableKind { .. });
    assert_eq!(bank.open().tables().unwrap(), [plain]);
}

#[cfg(feature = "fjall")]
#[test]
fn directory_is_recognised_and_unlocked_by_the_drop() {
    let directory = tempfile::tempdir().unwrap();
    Db::open(&directory).unwrap().init_logged().unwrap();
    for coins in 0..3 {
        let db = Db::open(&directory).unwrap();
        assert_eq!((db.exists().unwrap(), tail_bytes(&db), sum(&db).unwrap()), (true, 0, 60 * u32::from(coins)));
        db.clean_in_background().unwrap();
        set(&db, coins + 1).unwrap();
    }
}

#[test]
fn scan_fetches_in_proportion_to_what_is_taken() {
    const LEN: usize = 40_000;
    let bank = Bank::new();
    let (db, table) = (bank.open(), accounts());
    db.run(|tx| (0..400_u16).try_for_each(|key| tx.put(&table, &key.to_be_bytes(), &[0; LEN]))).unwrap();
    db.catch_up().unwrap();
    let view = bank.open().snapshot().unwrap();
    let fetched = || [&bank.a, &bank.b].map(|it| it.0.bytes_read.swap(0, std::sync::atomic::Ordering::SeqCst));
    for (count, most) in [(1, 1 << 20), (10, 3 << 20), (400, 3 * 400 * LEN)] {
        fetched();
        let keys = view.scan(&table, ..).unwrap().take(count.into()).map(|entry| entry.unwrap().key);
        assert!(keys.eq((0..count).map(u16::to_be_bytes)));
        let bytes: usize = fetched().iter().sum();
        assert!(bytes <= most, "{bytes} bytes for {count} rows");
    }
}
