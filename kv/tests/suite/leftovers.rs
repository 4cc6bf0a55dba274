//! Obsolete rows that a failover leaves without a garbage record.

use std::sync::atomic::Ordering;

use seriatim_kv::Table;

use crate::shared::observer::{HOUR, Observer};
use crate::support::accounts::{accounts, set};
use crate::support::version_count;

/// Lets a replica with the store's present rows take over just before the next garbage record is removed.
fn fail_over_before_record_goes(observer: &Observer) {
    let (node, replica) = (observer.node.clone(), observer.node.replica());
    *observer.before_record_goes.lock().unwrap() = Some(Box::new(move || drop(node.replace(replica))));
}

#[test]
fn rows_of_a_drop_go_although_their_record_went_first() {
    let (observer, db) = Observer::start();
    for hours_until_search in [1, 6] {
        set(&observer.other_process(), 1).unwrap();
        observer.maintain_for(&db, 30);
        observer.other_process().drop_table("accounts").unwrap();
        observer.other_process().catch_up().unwrap();
        fail_over_before_record_goes(&observer);
        observer.maintain_for(&db, 60);
        assert_eq!(version_count(&observer.node), 60);

        observer.maintain_for(&db, hours_until_search * HOUR);
        assert_eq!(version_count(&observer.node), 0);
    }
}

#[test]
fn folded_adds_go_although_their_record_went_first() {
    let (observer, db) = Observer::start();
    let visits = Table::new("visits").with_adds();
    for _ in 0..3 {
        observer.other_process().run(|tx| tx.add(&visits, b"k", 2)).unwrap();
    }
    observer.maintain_for(&db, 10);
    observer.other_process().catch_up().unwrap();
    fail_over_before_record_goes(&observer);
    observer.maintain_for(&db, 60);
    assert_eq!(version_count(&observer.node), 3 + 1, "the adds and their fold");

    observer.maintain_for(&db, HOUR);
    assert_eq!(version_count(&observer.node), 1);
    let total = observer.other_process().run(|tx| tx.get(&visits, b"k")).unwrap();
    assert_eq!(total.unwrap(), 6_i64.to_be_bytes());
}

#[test]
fn search_passes_over_neither_rows_nor_past_drops() {
    let cost = |rows: u16, drops| {
        let (observer, db) = Observer::start();
        let writer = observer.other_process();
        for _ in 0..drops {
            set(&writer, 1).and_then(|()| writer.drop_table("accounts")).unwrap();
        }
        writer.run(|tx| (0..rows).try_for_each(|key| tx.put(&accounts(), &key.to_be_bytes(), b"v"))).unwrap();
        observer.maintain_for(&db, 600);
        observer.node.0.bytes_read.store(0, Ordering::SeqCst);
        let calls = observer.maintain_for(&db, HOUR).len();
        (calls, observer.node.0.bytes_read.load(Ordering::SeqCst))
    };
    assert_eq!(cost(3_000, 20), cost(30, 1));
}

#[test]
fn search_keeps_the_rows_that_an_open_transaction_reads() {
    let (observer, db) = Observer::start();
    set(&observer.other_process(), 1).unwrap();
    observer.maintain_for(&db, 30);
    let count = observer.other_process().run(|tx| {
        tx.get(&accounts(), b"")?;
        observer.other_process().independent().drop_table("accounts")?;
        observer.maintain_for(&db, HOUR);
        Ok::<_, seriatim_kv::Error>(tx.scan(&accounts(), ..)?.map(Result::unwrap).count())
    });
    assert_eq!((count.unwrap(), version_count(&observer.node)), (60, 60));
}
