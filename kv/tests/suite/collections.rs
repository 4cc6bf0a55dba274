//! The cost of collecting a backlog of garbage.

use std::sync::atomic::Ordering;

use seriatim_kv::{Db, Table};

use crate::shared::bank::Node;
use crate::support::Sequencer;

fn without_appliers(partitions: u16) -> (Db, Node) {
    let node = Node::default();
    node.stop_appliers();
    let db = Db::new(node.clone(), Sequencer::default());
    db.init_logged_with(partitions).unwrap();
    (db, node)
}

/// Overwrites 300 rows, whose garbage record takes a step of its own.
fn fill_record(db: &Db) {
    db.run(|tx| (0..300u16).try_for_each(|key| tx.put(&Table::new("plain"), &key.to_be_bytes(), b""))).unwrap();
    db.catch_up().unwrap();
}

#[test]
fn adds_below_several_puts_are_removed_once() {
    let ((db, _), table) = (without_appliers(1), Table::new("t").with_adds());
    for _ in 0..3 {
        db.run(|tx| tx.add(&table, b"k", 1)).and_then(|()| db.run(|tx| tx.put(&table, b"k", &[0; 8]))).unwrap();
        fill_record(&db);
    }
    assert_eq!(db.collect_due().unwrap().outdated, 3);
}

#[test]
fn many_partitions_share_the_memory_of_a_collection() {
    let ((db, node), table) = (without_appliers(64), Table::new("t"));
    for round in 0..20 {
        db.run(|tx| (0..500).try_for_each(|key| tx.put(&table, format!("{key:2000}").as_bytes(), &[round]))).unwrap();
        db.catch_up().unwrap();
    }
    // Each partition also has the kind of the table.
    assert_eq!(db.collect_due().unwrap().rows, 20 * 500 + 64);
    let largest = node.0.largest_read.load(Ordering::SeqCst);
    assert!(largest <= 16 << 20, "{largest} bytes");
}

#[test]
fn row_in_several_records_takes_one_removal() {
    let (db, node) = without_appliers(1);
    (0..3).for_each(|_| fill_record(&db));
    db.collect_due().unwrap();
    // The three records, and the kind of the table.
    assert_eq!((node.0.removals.load(Ordering::SeqCst), node.rows().unwrap().version_count()), (300 + 3 + 1, 300));
}
