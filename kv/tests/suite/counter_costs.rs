//! The cost of reading a counter beside many old transactions, in calls and versions from the store.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use seriatim_kv::{Db, View};

use crate::shared::bank::Node;
use crate::shared::counters::{add, table};
use crate::support::open::OpenTx;
use crate::support::{CommitFault, Sequencer};

#[derive(Clone, Copy, Debug)]
struct Cost {
    calls: usize,
    versions: usize,
}

/// A counter whose adds nothing folds.
struct Counter {
    db: Db,
    node: Node,
    sequencer: Arc<Sequencer>,
}

impl Counter {
    /// A counter with the value 1.
    fn new() -> Counter {
        let (node, sequencer) = (Node::default(), Arc::new(Sequencer::default()));
        node.stop_appliers();
        let db = Db::new(node.clone(), Arc::clone(&sequencer));
        add(&db, b"n", 1);
        add(&db, b"other", 1);
        Counter { db, node, sequencer }
    }

    fn begin(&self, count: usize) -> Vec<OpenTx> {
        (0..count).map(|_| OpenTx::begin(&self.db)).collect()
    }

    /// Lets each of the transactions add 1 and commit.
    fn commit(&self, all: impl IntoIterator<Item = OpenTx>) {
        all.into_iter().for_each(|open| _ = open.end(|tx| tx.add(&table(), b"n", 1)).unwrap());
    }

    fn add(&self, count: usize) {
        (0..count).for_each(|_| add(&self.db, b"n", 1));
    }

    #[track_caller]
    fn cost(&self, view: &View, expected: i64) -> Cost {
        self.db.catch_up().unwrap();
        let take = || Cost {
            calls: self.node.0.read_calls.swap(0, SeqCst),
            versions: self.node.0.versions_read.swap(0, SeqCst),
        };
        // Empties the cache, and has it take the table's kind and horizon again.
        self.db.set_cache_bytes(1 << 20);
        assert_eq!(view.counter(&table(), b"other").unwrap(), 1);
        take();
        assert_eq!(view.counter(&table(), b"n").unwrap(), expected);
        take()
    }

    /// Reads twice, and returns the cost of the first read. The second read must do with one page.
    #[track_caller]
    fn read(&self, expected: i64) -> Cost {
        let view = self.db.snapshot().unwrap();
        let costs = [self.cost(&view, expected), self.cost(&view, expected)];
        assert!(costs[1].calls <= 3 && costs[1].versions <= 60, "{costs:?}");
        costs[0]
    }
}

#[test]
fn read_is_short_beside_any_number_of_old_transactions() {
    for count in [17, 1_000] {
        let counter = Counter::new();
        let mut old = counter.begin(count);
        counter.add(1_200);
        counter.read(1_201);
        counter.add(20);
        counter.commit([old.remove(3)]);
        let first = counter.read(1_222);
        assert!(first.calls <= 4 && first.versions <= 60, "{first:?}");
        for open in old.drain(3..old.len().min(300)) {
            counter.sequencer.script().faults.push_back(CommitFault::RequestLost);
            open.end(|tx| tx.add(&table(), b"n", 1_000_000)).unwrap_err();
        }
        counter.commit([old.remove(0)]);
        counter.add(40);
        counter.read(1_263);
    }
}

#[test]
fn stragglers_between_adds_are_looked_up_together_and_once() {
    let counter = Counter::new();
    let mut old: Vec<_> = (0..1_000).flat_map(|_| (counter.begin(1), counter.add(1)).0).collect();
    counter.add(20);
    counter.read(1_021);
    counter.commit(old.drain(1..));
    let first = counter.read(2_020);
    assert!(first.calls <= 20, "{first:?}");
}

#[test]
fn old_and_new_snapshots_each_keep_a_total() {
    let counter = Counter::new();
    let mut old = counter.begin(100);
    counter.add(500);
    let held = counter.db.snapshot().unwrap();
    counter.commit(old.drain(1..));
    let views = [(held, 501), (counter.db.snapshot().unwrap(), 600)];
    let round = || views.each_ref().map(|(view, expected)| counter.cost(view, *expected).versions);
    let rounds = [round(), round(), round()];
    assert!(rounds[2].iter().all(|versions| *versions <= 60), "{rounds:?}");
}

#[test]
fn counter_that_was_read_needs_no_store_at_later_snapshots() {
    let counter = Counter::new();
    let other_process = Db::new(counter.node.clone(), Arc::clone(&counter.sequencer));
    let (straggler, first) = (counter.begin(1), counter.db.snapshot().unwrap());
    counter.add(2);
    // The first read comes after further adds, which the cache has to catch up with.
    counter.cost(&first, 1);
    let mut views = vec![(first, 1)];
    let mut expect = |value| views.push((counter.db.snapshot().unwrap(), value));
    expect(3);
    counter.commit(straggler);
    expect(4);
    other_process.run(|tx| tx.put(&table(), b"n", &70_i64.to_be_bytes())).unwrap();
    expect(70);
    add(&other_process, b"n", 7);
    expect(77);
    other_process.run(|tx| tx.delete(&table(), b"n")).unwrap();
    expect(0);
    counter.node.0.read_calls.store(0, SeqCst);
    for (view, expected) in &views {
        assert_eq!(view.counter(&table(), b"n").unwrap(), *expected);
    }
    assert_eq!(counter.node.0.read_calls.load(SeqCst), 0);
}
