//! The removal of deleted counters, and the cost of reading counters.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seriatim_core::WritePointer;
use seriatim_kv::replication::ready;
use seriatim_kv::store::partitions::{Put, Query, Read, Step, Store};
use seriatim_kv::{Db, MemoryStore, Table, replication};

use crate::shared::bank::Node;
use crate::shared::observer::Observer;
use crate::support::{Sequencer, name, version_count};

fn table() -> Table {
    Table::new("t").with_adds()
}

/// A database with one partition.
struct Counters {
    db: Db,
    store: Arc<MemoryStore>,
    sequencer: Arc<Sequencer>,
}

impl Counters {
    fn new() -> Counters {
        let store = Arc::new(MemoryStore::new());
        let sequencer = Arc::new(Sequencer::default());
        let db = Db::new(store.clone(), sequencer.clone());
        db.init_logged_with(1).unwrap();
        Counters { db, store, sequencer }
    }

    /// Returns the pointer of the add.
    fn add(&self, key: &[u8], amount: i64) -> WritePointer {
        self.db.run(|tx| tx.add(&table(), key, amount).map(|()| tx.write_pointer())).unwrap()
    }

    fn delete(&self, key: &[u8]) {
        self.db.run(|tx| tx.delete(&table(), key)).unwrap();
    }

    /// Runs more rounds of routine collection than a deletion needs, and returns the number of versions that are left.
    fn collect(&self) -> usize {
        for _ in 0..5 {
            self.db.catch_up().unwrap();
            self.db.collect_due().unwrap();
        }
        self.db.catch_up().unwrap();
        version_count(&self.store)
    }

    /// Reads as a new process does, which has no entry of the feed in its memory.
    fn read_from_store(&self, key: &[u8]) -> i64 {
        self.db.catch_up().unwrap();
        let db = Db::new(self.store.clone(), self.sequencer.clone());
        db.set_cache_bytes(0);
        let view = db.snapshot().unwrap();
        assert_eq!(view.get_many(&table(), &[key; 8]).unwrap(), vec![view.get(&table(), key).unwrap(); 8]);
        view.counter(&table(), key).unwrap()
    }

    /// Writes a version that no garbage record lists.
    fn put_unlisted(&self, row: &[u8], version: WritePointer, value: &[u8]) {
        let partitions = &*self.store;
        let header = partitions.read(&[Read { partition: 0, query: Query::Header }]).unwrap()[0].header.unwrap();
        let step = Step {
            partition: 0,
            timeline: header.timeline,
            from: header.position,
            to: header.position,
            puts: vec![Put { row, version, value: Some(value) }],
            overwrites: Vec::new(),
            removals: Vec::new(),
            bound: header.bound,
        };
        partitions.apply(&[step]).unwrap();
    }
}

#[test]
fn routine_collection_removes_deleted_counters() {
    let counters = Counters::new();
    for key in [&b"folded"[..], b"added again"] {
        counters.add(key, 5);
    }
    assert_eq!(counters.collect(), 2);
    counters.add(b"not folded", 5);
    for key in [&b"folded"[..], b"not folded", b"added again", b"never written"] {
        counters.delete(key);
    }
    counters.add(b"added again", 2);
    assert_eq!(counters.collect(), 1);
    assert_eq!(counters.read_from_store(b"added again"), 2);
    assert_eq!(counters.read_from_store(b"folded"), 0);
}

/// Commits 4 000 adds to the counter `hot`, and an add to each of its two neighbours.
fn commit_backlog(observer: &Observer) {
    let writer = observer.other_process();
    for amount in 1..=4_000 {
        writer.run(|tx| tx.add(&table(), b"hot", amount)).unwrap();
    }
    writer.run(|tx| [&b"before"[..], b"later"].iter().try_for_each(|key| tx.add(&table(), key, 7))).unwrap();
    writer.catch_up().unwrap();
}

#[track_caller]
fn assert_backlog_is_folded(observer: &Observer) {
    assert_eq!(version_count(&observer.node), 3, "only the folds are left");
    let view = observer.other_process().snapshot().unwrap();
    let sums = [&b"before"[..], b"hot", b"later"].map(|key| view.counter(&table(), key).unwrap());
    assert_eq!(sums, [7, 4_000 * 4_001 / 2, 7]);
}

#[test]
fn adds_that_outlast_a_timeout_are_folded_in_portions() {
    // The first timeout is longer than the time for which a fold reads at first, and the others are shorter.
    for (timeout_ms, expires_before_commit) in [(3_500, false), (700, false), (700, true)] {
        let (observer, db) = Observer::start();
        commit_backlog(&observer);
        observer.timeout.set(Duration::from_millis(timeout_ms));
        observer.expires_before_commit.set(expires_before_commit);
        observer.row_time.set(Duration::from_millis(timeout_ms) / 3_500);
        observer.maintain_for(&db, 60);
        assert_backlog_is_folded(&observer);
    }
}

#[test]
fn process_that_ends_leaves_a_long_fold_to_the_next() {
    let (observer, db) = Observer::start();
    commit_backlog(&observer);
    // Reading all adds takes 20 s, and the process begins to end within the first second.
    observer.row_time.set(Duration::from_millis(5));
    observer.now.set(Duration::from_secs(10));
    observer.ends_at.set(Duration::from_secs(11));
    let stopped = ready(db.maintain(&observer));
    assert!(observer.now.get() < Duration::from_secs(20), "{:?}: {stopped:?}", observer.now);
    assert!(observer.now.get() > observer.ends_at.get(), "no fold has begun");

    observer.ends_at.set(Duration::MAX);
    observer.maintain_for(&db, 60);
    assert_backlog_is_folded(&observer);
}

#[test]
fn add_that_outlives_its_deletion_does_not_count() {
    let counters = Counters::new();
    let old_add = counters.add(b"n", 5);
    counters.delete(b"n");
    assert_eq!(counters.collect(), 0);
    // A failover has lost the removal of the add, and the removal of the deletion has reached the new primary.
    let row = replication::add_row(&table(), b"n", old_add).unwrap();
    counters.put_unlisted(&row, old_add, &5_i64.to_be_bytes());
    assert_eq!(counters.read_from_store(b"n"), 0);

    counters.db.clean(&name("store")).unwrap();
    assert_eq!(counters.collect(), 0);
    counters.put_unlisted(&row, old_add, &5_i64.to_be_bytes());
    counters.add(b"n", 2);
    assert_eq!(counters.collect(), 1);
    assert_eq!(counters.read_from_store(b"n"), 2);
}

#[test]
fn cleaning_finds_deletions_without_a_garbage_record() {
    let counters = Counters::new();
    let committed = counters.add(b"kept", 1);
    counters.db.run(|tx| tx.put(&Table::new("plain"), b"empty", b"")).unwrap();
    counters.put_unlisted(&replication::row(&table(), b"deleted").unwrap(), committed, b"");
    assert_eq!(counters.collect(), 3);
    counters.db.clean(&name("store")).unwrap();
    assert_eq!(counters.collect(), 2, "the counter and the empty value of the plain table stay");
}

#[test]
fn scan_of_one_counter_reads_few_adds_of_others() {
    let node = Node::default();
    let db = Db::new(node.clone(), Sequencer::default());
    db.init_logged_with(1).unwrap();
    db.run(|tx| (0..600_u16).try_for_each(|key| tx.add(&table(), &key.to_be_bytes(), 1))).unwrap();
    db.catch_up().unwrap();
    let view = db.snapshot().unwrap();
    let read_first = || view.scan(&table(), ..).unwrap().next().unwrap().unwrap();
    // The first scan also reads the table's kind.
    read_first();
    node.0.bytes_read.store(0, Ordering::SeqCst);
    assert_eq!(read_first().value, 1_i64.to_be_bytes());
    let adds_read = node.0.bytes_read.load(Ordering::SeqCst) / size_of::<i64>();
    assert!(adds_read <= 40, "{adds_read} adds");
}

#[test]
fn many_counters_share_their_calls_to_the_store() {
    let (node, table) = (Node::default(), table());
    let db = Db::new(node.clone(), Arc::new(Sequencer::default()));
    db.init_logged_with(4).unwrap();
    let keys = Vec::from_iter((0..300u16).map(u16::to_be_bytes));
    let every = |step| keys.iter().step_by(step);
    let add = |step| db.run(|tx| every(step).try_for_each(|key| tx.add(&table, key, 3))).unwrap();
    add(2);
    db.run(|tx| every(3).try_for_each(|key| tx.put(&table, key, &100i64.to_be_bytes()))).unwrap();
    db.catch_up().unwrap();
    // The further commits stay in the mirror.
    node.stop_appliers();
    db.run(|tx| every(5).try_for_each(|key| tx.delete(&table, key))).unwrap();
    add(7);
    // The first counter gets more adds than a page has.
    for _ in 0..60 {
        add(keys.len());
    }
    let compare = |tx: &mut seriatim_kv::Tx<'_>| {
        tx.add(&table, &keys[2], 1)?;
        tx.delete(&table, &keys[3])?;
        node.0.read_calls.store(0, Ordering::SeqCst);
        let together = tx.get_many(&table, &keys)?;
        let calls = node.0.read_calls.load(Ordering::SeqCst);
        db.set_cache_bytes(0);
        assert_eq!(together, Vec::from_iter(keys.iter().map(|key| tx.get(&table, key).unwrap())));
        Ok(calls)
    };
    let calls = db.run(compare).unwrap();
    assert!(calls <= 16, "{calls} calls");
}
