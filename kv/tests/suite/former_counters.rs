//! Tables that had counters, and whose old adds are still in the store after a change of their kind.

use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};

use seriatim_kit::wait_until;
use seriatim_kv::backup::Copier;
use seriatim_kv::{Db, Error, Table};

use crate::shared::bank::Node;
use crate::support::sequencer::Script;
use crate::support::{CommitFault, Sequencer, name};

fn plain() -> Table {
    Table::new("t")
}

fn counters() -> Table {
    plain().with_adds()
}

fn number(value: i64) -> Vec<u8> {
    value.to_be_bytes().to_vec()
}

/// A database that applies and collects only on request. Clones share it.
#[derive(Clone)]
struct Database {
    node: Node,
    sequencer: Arc<Sequencer>,
}

impl Database {
    /// A database in which the counter `k` has an add.
    fn new() -> Database {
        let database = Database { node: Node::default(), sequencer: Arc::default() };
        database.node.stop_appliers();
        let db = database.open();
        db.init_logged_with(1).unwrap();
        db.run(|tx| tx.add(&counters(), b"k", 5)).unwrap();
        db.catch_up().unwrap();
        database
    }

    /// Hides the add of `k` by a put, so that the table may become plain.
    fn cover_add(&self) {
        self.open().run(|tx| tx.put(&counters(), b"k", &number(7))).unwrap();
    }

    /// Deletes a key of the plain table, and applies the delete.
    fn delete(&self, key: &[u8]) {
        let db = self.open();
        db.run(|tx| tx.delete(&plain(), key)).unwrap();
        db.catch_up().unwrap();
    }

    /// Makes the table plain, and deletes `k`.
    fn alter_and_delete(&self) {
        self.cover_add();
        let db = self.open();
        // This add gives each collection a fold to commit.
        db.run(|tx| tx.add(&Table::new("other").with_adds(), b"k", 1)).unwrap();
        db.catch_up().unwrap();
        db.alter_table(&plain()).unwrap();
        self.delete(b"k");
    }

    /// Returns once a call of `alter_table` has stored the plain kind. The call then waits for open transactions.
    fn start_altering(&self) -> JoinHandle<Result<(), Error>> {
        let (altering, watching) = (self.open(), self.open());
        let call = thread::spawn(move || altering.alter_table(&plain()));
        wait_until("the kind is changed", || watching.tables().unwrap() == [plain()]);
        call
    }

    /// Commits an add to the key `late` while the table becomes plain. The call of `alter_table` loses its sequencer
    /// before it can notice that add and put the old kind back.
    fn interrupt_altering(&self) {
        self.cover_add();
        let added = self.open().run(|tx| {
            tx.counter(&counters(), b"other")?;
            tx.add(&counters(), b"late", 3)?;
            let call = self.start_altering();
            self.sequencer.script().disconnects_after_commit = true;
            Ok(call)
        });
        added.unwrap().join().unwrap().unwrap_err();
        *self.sequencer.script() = Script::default();
        self.open().catch_up().unwrap();
    }

    /// Commits a fold after `meanwhile` has run. Then collects before the store has got the fold, and applies the fold.
    fn fold_around(&self, meanwhile: impl FnOnce(&Database) + Send + 'static) {
        let database = self.clone();
        self.sequencer.script().before_commit = Some(Box::new(move || meanwhile(&database)));
        let collector = self.open();
        collector.collect_due().unwrap();
        collector.collect_due().unwrap();
        collector.catch_up().unwrap();
    }

    /// Opens the database as a new process does, which has no entry of the feed in its memory.
    fn open(&self) -> Db {
        Db::new(self.node.clone(), Arc::clone(&self.sequencer)).independent()
    }

    /// Collects the key's tombstone. The record that lists the add and the put stays, because its fold fails.
    fn collect_without_folds(&self) {
        self.sequencer.script().faults.push_back(CommitFault::NotSent);
        self.open().collect_due().unwrap_err();
    }

    fn read(&self, table: &Table, key: &[u8]) -> Option<Vec<u8>> {
        self.open().snapshot().unwrap().get(table, key).unwrap()
    }
}

#[test]
fn late_fold_does_not_bring_a_deleted_key_back() {
    let database = Database::new();
    database.alter_and_delete();
    database.collect_without_folds();
    database.open().collect_due().unwrap();
    assert_eq!(database.read(&plain(), b"k"), None);
}

#[test]
fn cleaning_does_not_bring_a_deleted_key_back() {
    let database = Database::new();
    database.alter_and_delete();
    database.open().clean(&name("store")).unwrap();
    assert_eq!(database.read(&plain(), b"k"), None);
}

#[test]
fn old_add_does_not_count_once_the_table_has_adds_again() {
    let database = Database::new();
    database.alter_and_delete();
    database.collect_without_folds();
    let db = database.open();
    db.alter_table(&plain()).expect("the old add is not taken for an unfolded one");
    db.alter_table(&counters()).unwrap();
    assert_eq!(database.read(&counters(), b"k"), None);
}

#[test]
fn fold_that_a_change_of_kind_overtakes_revives_no_key() {
    let database = Database::new();
    let (sender, receiver) = mpsc::channel();
    database.fold_around(move |database| {
        database.cover_add();
        sender.send(database.start_altering()).unwrap();
        database.delete(b"k");
    });
    receiver.recv().unwrap().join().unwrap().unwrap();
    assert_eq!(database.read(&plain(), b"k"), None);
}

#[test]
fn interrupted_change_of_kind_loses_no_add_and_no_delete() {
    let database = Database::new();
    database.interrupt_altering();
    database.delete(b"k");
    database.open().clean(&name("store")).unwrap();
    assert_eq!(database.read(&plain(), b"late"), Some(number(3)));
    assert_eq!(database.read(&plain(), b"k"), None);
    database.open().alter_table(&plain()).expect("no add is left unfolded");
}

#[test]
fn repeated_change_of_kind_finishes_an_interrupted_one() {
    let database = Database::new();
    database.interrupt_altering();
    let db = database.open();
    db.clean(&name("store")).unwrap();
    db.alter_table(&plain()).unwrap();
    db.clean(&name("store")).unwrap();
    let before = db.feed_report().unwrap().feed.last;
    database.delete(b"k");
    db.clean(&name("store")).unwrap();
    assert_eq!(db.feed_report().unwrap().feed.last.0, before.0 + 1, "the delete needs no commit of a horizon");
}

/// The second call finds the first one unfinished, and so takes the plain kind for the old one.
#[test]
fn overlapping_changes_of_kind_that_fail_leave_the_old_kind() {
    let database = Database::new();
    database.cover_add();
    let db = database.open();
    let last = || db.feed_report().unwrap().feed.last;
    let calls = database.open().run(|tx| {
        tx.counter(&counters(), b"other")?;
        tx.add(&counters(), b"late", 3)?;
        let first = database.start_altering();
        let before = last();
        let repeating = database.open();
        let second = thread::spawn(move || repeating.alter_table(&plain()));
        wait_until("the kind is stored again", || last() > before);
        Ok::<_, Error>([first, second])
    });
    for call in calls.unwrap() {
        let outcome = call.join().unwrap();
        assert!(matches!(outcome, Err(Error::UnfoldedAdds { .. })), "{outcome:?}");
    }
    assert_eq!(db.tables().unwrap(), [counters()]);
}

#[test]
fn fold_that_a_delete_overtakes_revives_no_key() {
    let database = Database::new();
    database.interrupt_altering();
    database.fold_around(|database| database.delete(b"late"));
    assert_eq!(database.read(&plain(), b"late"), None);
}

/// A copy has no tombstones, so the add would count again after a restore.
#[test]
fn copy_leaves_out_an_add_that_only_a_tombstone_hides() {
    let database = Database::new();
    let copied_adds = || {
        let mut copier = Copier::begin(&database.open()).unwrap();
        let rows = std::iter::from_fn(|| copier.next_page().unwrap()).flatten();
        rows.filter(|copied| copied.version.value == Some(number(3))).count()
    };
    database.interrupt_altering();
    assert_eq!(copied_adds(), 1);
    database.delete(b"late");
    assert_eq!(copied_adds(), 0);
}

#[test]
fn add_that_races_a_change_of_kind_stays_deleted() {
    fn check(collect: fn(&Db)) {
        let database = Database::new();
        database.interrupt_altering();
        database.delete(b"late");
        let db = database.open();
        for _ in 0..3 {
            collect(&db);
            db.catch_up().unwrap();
            assert_eq!(database.read(&plain(), b"late"), None);
        }
        let rows = db.clean(&name("store")).unwrap().rows;
        assert_eq!(database.read(&plain(), b"late"), None);
        assert_eq!(rows, 2, "the tombstone is gone, and the value of `k` and the add to `late` are left");
    }
    thread::scope(|scope| {
        scope.spawn(|| check(|db| assert!(db.collect_due().is_ok())));
        scope.spawn(|| check(|db| assert!(db.clean(&name("store")).is_ok())));
    });
}
