//! The cost of reading a counter beside many old transactions, in calls, rows and bytes from the store.

use seriatim_kv::core::WritePointer;
use seriatim_kv::{Db, Table, View};
use seriatim_net::{Embedded, Options};

use crate::support::counters::{begin, commit_add, read_as_earlier_release, write_add};
use crate::support::store::{Cost, Own};

struct Counter {
    db: Db,
    store: Own,
    sequencer: Embedded,
}

impl Counter {
    /// A counter with the value 1.
    fn new() -> Counter {
        let (store, sequencer) = (Own::default(), Embedded::in_memory(&Options::default()).unwrap());
        let db = Db::new(store.clone(), sequencer.clone());
        db.run(|tx| tx.add(&Table::new("t").with_adds(), b"n", 1)).unwrap();
        Counter { db, store, sequencer }
    }

    fn begin(&self, count: usize) -> Vec<WritePointer> {
        (0..count).map(|_| begin(&self.sequencer)).collect()
    }

    /// Lets each of the transactions add 1 and commit.
    fn commit(&self, all: &[WritePointer]) {
        for tx in all {
            write_add(&self.store, *tx, b'n', 1);
            commit_add(&self.sequencer, *tx, b'n').unwrap();
        }
    }

    fn add(&self, count: usize) {
        (0..count).for_each(|_| self.commit(&self.begin(1)));
    }

    #[track_caller]
    fn cost(&self, view: &View, expected: i64) -> Cost {
        self.store.take_cost();
        assert_eq!(view.counter(&Table::new("t").with_adds(), b"n").unwrap(), expected);
        self.store.take_cost()
    }

    /// Reads twice, and returns the costs. The second read must do with one page.
    #[track_caller]
    fn read(&self, expected: i64) -> [Cost; 2] {
        let view = self.db.snapshot().unwrap();
        let costs = [self.cost(&view, expected), self.cost(&view, expected)];
        assert!(costs[1].calls <= 3 && costs[1].rows <= 60, "{costs:?}");
        costs
    }
}

#[test]
fn read_is_short_beside_any_number_of_old_transactions() {
    for count in [17, 1_000, 10_000] {
        let counter = Counter::new();
        let old = counter.begin(count);
        counter.add(1_200);
        assert!(counter.read(1_201)[1].bytes < 1_000, "neighbours take one gap");
        counter.add(20);
        counter.commit(&old[3..4]);
        let [first, _] = counter.read(1_222);
        assert!(first.calls <= 4 && first.rows <= 60, "{first:?}");
        for tx in &old[4..count.min(300)] {
            write_add(&counter.store, *tx, b'n', 1_000_000);
            counter.sequencer.invalidate(*tx).unwrap();
        }
        counter.commit(&old[..1]);
        counter.add(40);
        counter.read(1_263);
    }
}

#[test]
fn stragglers_between_adds_are_looked_up_together_and_once() {
    let counter = Counter::new();
    let old: Vec<_> = (0..1_000).flat_map(|_| (counter.begin(1), counter.add(1)).0).collect();
    counter.add(20);
    counter.read(1_021);
    counter.commit(&old[1..]);
    let [first, _] = counter.read(2_020);
    assert!(first.calls <= 20, "{first:?}");
}

#[test]
fn earlier_release_builds_on_no_total_of_many_stragglers() {
    let counter = Counter::new();
    let old: Vec<_> = (0..60).flat_map(|_| (counter.begin(1), counter.add(1)).0).collect();
    counter.add(20);
    counter.read(81);
    counter.commit(&old[..40]);
    assert_eq!(read_as_earlier_release(&counter.store, counter.db.snapshot().unwrap().snapshot(), b'n'), 121);
    counter.read(121);
}

#[test]
fn adds_of_invalid_transactions_are_skipped_once() {
    let counter = Counter::new();
    for tx in counter.begin(500) {
        write_add(&counter.store, tx, b'n', 1_000_000);
        counter.sequencer.invalidate(tx).unwrap();
    }
    counter.add(1);
    counter.read(2);
}

#[test]
fn old_and_new_snapshots_each_keep_a_total() {
    let counter = Counter::new();
    let old = counter.begin(100);
    counter.add(500);
    let held = counter.db.snapshot().unwrap();
    counter.commit(&old[1..]);
    let views = [(held, 501), (counter.db.snapshot().unwrap(), 600)];
    let round = || views.each_ref().map(|(view, expected)| counter.cost(view, *expected).rows);
    let rounds = [round(), round(), round()];
    assert!(rounds[2].iter().all(|rows| *rows <= 60), "{rounds:?}");
}
