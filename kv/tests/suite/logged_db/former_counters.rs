//! Tables that had counters, and whose old adds are still in the store after a change of their kind.

use std::sync::Arc;
use std::thread;

use seriatim_kv::store::partitions::Layout;
use seriatim_kv::{Db, Table};

use super::Node;
use crate::support::{CommitFault, Sequencer, name};

fn plain() -> Table {
    Table::new("t")
}

/// A database in which the key `k` had an add and a put, and was deleted after its table had become plain. Nothing has
/// been collected yet.
struct Altered {
    node: Node,
    sequencer: Arc<Sequencer>,
}

impl Altered {
    fn new(layout: Layout) -> Altered {
        let altered = Altered { node: Node::default(), sequencer: Arc::default() };
        altered.node.stop_appliers();
        let db = altered.open();
        if layout == Layout::One {
            db.init_logged_in_first_layout(1).unwrap();
        } else {
            db.init_logged_with(1).unwrap();
        }
        db.run(|tx| tx.add(&plain().with_adds(), b"k", 5)).unwrap();
        db.run(|tx| tx.put(&plain().with_adds(), b"k", &7_i64.to_be_bytes())).unwrap();
        // This add gives each collection a fold to commit.
        db.run(|tx| tx.add(&Table::new("other").with_adds(), b"k", 1)).unwrap();
        db.catch_up().unwrap();
        db.alter_table(&plain()).unwrap();
        db.run(|tx| tx.delete(&plain(), b"k")).unwrap();
        db.catch_up().unwrap();
        altered
    }

    /// Opens the database as a new process does, which has no entry of the feed in its memory.
    fn open(&self) -> Db {
        Db::new(self.node.clone(), Arc::clone(&self.sequencer))
    }

    /// Collects the key's tombstone. The record that lists the add and the put stays, because its fold fails.
    fn collect_without_folds(&self) {
        self.sequencer.script().faults.push_back(CommitFault::NotSent);
        self.open().collect_due().unwrap_err();
    }

    fn read(&self, table: &Table) -> Option<Vec<u8>> {
        self.open().snapshot().unwrap().get(table, b"k").unwrap()
    }
}

/// A change of a kind takes a second, so the layouts are tested side by side.
fn on_both_layouts(test: fn(&Altered)) {
    thread::scope(|scope| {
        for layout in [Layout::One, Layout::Two] {
            scope.spawn(move || test(&Altered::new(layout)));
        }
    });
}

#[test]
fn late_fold_does_not_bring_a_deleted_key_back() {
    on_both_layouts(|altered| {
        altered.collect_without_folds();
        altered.open().collect_due().unwrap();
        assert_eq!(altered.read(&plain()), None);
    });
}

#[test]
fn cleaning_does_not_bring_a_deleted_key_back() {
    on_both_layouts(|altered| {
        altered.open().clean(&name("store")).unwrap();
        assert_eq!(altered.read(&plain()), None);
    });
}

#[test]
fn old_add_does_not_count_once_the_table_has_adds_again() {
    on_both_layouts(|altered| {
        altered.collect_without_folds();
        let db = altered.open();
        db.alter_table(&plain()).expect("the old add is not taken for an unfolded one");
        db.alter_table(&plain().with_adds()).unwrap();
        assert_eq!(altered.read(&plain().with_adds()), None);
    });
}
