//! The cost of listing the tables, and the tables that have no stored kind.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use seriatim_core::WritePointer;
use seriatim_kv::replication::row;
use seriatim_kv::store::partitions::{Put, Query, Read, Step, Store};
use seriatim_kv::{Db, Table, transfer};

use crate::shared::bank::Node;
use crate::support::Sequencer;

/// A database with one partition and a hundred tables, which are all in the store.
fn with_tables() -> (Db, Node, Vec<Table>) {
    let node = Node::default();
    node.stop_appliers();
    let db = Db::new(node.clone(), Arc::new(Sequencer::default()));
    db.init_logged_with(1).unwrap();
    let tables = Vec::from_iter((100..200).map(|number| Table::new(&format!("t{number}"))));
    db.run(|tx| tables.iter().try_for_each(|table| tx.put(table, b"k", b""))).unwrap();
    db.catch_up().unwrap();
    (db, node, tables)
}

#[test]
fn list_takes_no_call_for_each_table() {
    let (db, node, tables) = with_tables();
    let calls_of_list = || {
        node.0.read_calls.store(0, Ordering::SeqCst);
        assert_eq!(transfer::all_tables(&db).unwrap(), tables);
        node.0.read_calls.load(Ordering::SeqCst)
    };
    // The kinds, the receipts of batches, and the first time also the gaps between the tables.
    assert_eq!([calls_of_list(), calls_of_list()], [3, 2]);
}

#[test]
fn list_has_the_tables_of_earlier_releases() {
    let (db, node, mut tables) = with_tables();
    let old = ["a", "t150x", "z"].map(Table::new);
    let rows = Vec::from_iter(old.iter().map(|table| row(table, b"k").unwrap()));
    let puts = rows.iter().map(|row| Put { row, version: WritePointer(1), value: Some(b"old") }).collect();
    let header = node.read(&[Read { partition: 0, query: Query::Header }]).unwrap()[0].header.unwrap();
    let (timeline, at) = (header.timeline, header.position);
    let step = Step {
        partition: 0,
        timeline,
        from: at,
        to: at,
        puts,
        overwrites: Vec::new(),
        removals: Vec::new(),
        bound: header.bound,
    };
    node.apply(&[step]).unwrap();
    tables.extend(old);
    tables.sort_by(|left, right| left.name().cmp(right.name()));
    (0..2).for_each(|_| assert_eq!(transfer::all_tables(&db).unwrap(), tables));
}
