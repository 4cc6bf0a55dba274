//! Obsolete rows that a failover leaves without a garbage record.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seriatim_core::WritePointer;
use seriatim_kv::store::partitions::{Partition, Partitions, Put, Query, Read, Step};
use seriatim_kv::{PageLimits, Row, Store, Table};

use super::observer::{HOUR, Observer, tag_of};
use super::{accounts, set};
use crate::support::version_count;

crate::on_every_store!(@stores true, search_removes_only_the_rows_of_ended_generations);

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

/// The rows of all generations in both partitions, with their records of expiring versions and their horizons.
fn rows_of_generations(store: &dyn Partitions) -> Vec<(Partition, Row)> {
    let mut rows = Vec::new();
    for partition in 0..2 {
        let mut next = Some(Vec::new());
        while let Some(start) = next {
            let (end, limits) = (vec![0xff; 9], PageLimits::default());
            let query = Query::Range { start, end, at_most: WritePointer::MAX, limits, share: None };
            let page = store.read(&[Read { partition, query }]).unwrap().remove(0).page;
            rows.extend(page.rows.into_iter().map(|row| (partition, row)));
            next = page.next;
        }
    }
    rows.retain(|(_, found)| matches!(tag_of(&found.row), None | Some(b'e' | b'f')));
    rows
}

fn put_back(store: &dyn Partitions, partition: Partition, Row { row, versions }: &Row) {
    let header = store.read(&[Read { partition, query: Query::Header }]).unwrap()[0].header.unwrap();
    let newest = &versions.newest[0];
    let step = Step {
        partition,
        timeline: header.timeline,
        from: header.position,
        to: header.position,
        puts: vec![Put { row, version: newest.pointer, value: newest.value.as_deref() }],
        overwrites: Vec::new(),
        removals: Vec::new(),
        bound: WritePointer(0),
    };
    store.apply(&[step]).unwrap();
}

fn search_removes_only_the_rows_of_ended_generations(store: impl Store) {
    let (observer, db) = Observer::start_on(Arc::new(store));
    let visits = Table::new("visits").with_adds();
    let sessions = Table::new("sessions").with_time_to_live(Duration::from_secs(HOUR));
    // These are more tables than one turn of the search looks up.
    let plain = Vec::from_iter((0..40).map(|number| Table::new(&format!("t{number}"))));
    let fill = || {
        let writer = observer.other_process();
        writer.run(|tx| plain.iter().chain([&sessions]).try_for_each(|table| tx.put(table, b"k", b"v"))).unwrap();
        // The removal of a deleted counter gives the table a horizon.
        writer.run(|tx| tx.add(&visits, b"k", 1)).and_then(|()| writer.run(|tx| tx.delete(&visits, b"k"))).unwrap();
        drop(writer);
        observer.maintain_for(&db, 80);
        rows_of_generations(observer.store())
    };
    let mut leftovers = fill();
    for table in ["visits", "sessions", "t0", "t9"] {
        assert!(observer.other_process().empty_table(table).unwrap());
    }
    leftovers.retain(|(_, found)| {
        tag_of(&found.row).is_some() || found.row.starts_with(b"t0") || found.row.starts_with(b"t9")
    });
    assert_eq!(leftovers.len(), 2 + 1 + 2, "two keys, a record of expiring versions, and each partition's horizon");
    let needed = fill();
    for (partition, row) in &leftovers {
        put_back(observer.store(), *partition, row);
    }
    assert_eq!(rows_of_generations(observer.store()).len(), needed.len() + leftovers.len());

    observer.now.set(Duration::from_secs(HOUR));
    observer.maintain_for(&db, 30);
    assert_eq!(rows_of_generations(observer.store()), needed);
}

#[test]
fn search_keeps_the_rows_that_an_open_transaction_reads() {
    let (observer, db) = Observer::start();
    set(&observer.other_process(), 1).unwrap();
    observer.maintain_for(&db, 30);
    let count = observer.other_process().run(|tx| {
        tx.get(&accounts(), b"")?;
        observer.other_process().drop_table("accounts")?;
        observer.maintain_for(&db, HOUR);
        Ok::<_, seriatim_kv::Error>(tx.scan(&accounts(), ..)?.map(Result::unwrap).count())
    });
    assert_eq!((count.unwrap(), version_count(&observer.node)), (60, 60));
}
