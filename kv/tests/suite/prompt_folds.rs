//! An embedded store gets the sums of counters in place of their adds.

use std::time::Duration;

use seriatim_core::WritePointer;
use seriatim_kv::replication::{Replicator, ready, row};
use seriatim_kv::salvage::Remains;
use seriatim_kv::store::AnyStore;
use seriatim_kv::store::partitions::{Put, Query, Read, Step};
use seriatim_kv::{Coordinator, Mismatch, PageLimits, Table};

use crate::shared::observer::{Observer, tag_of};
use crate::support::accounts::assert_mismatch;
use crate::support::{name, version_count};

const KEYS: [&[u8]; 2] = [b"a", b"b"];

fn table() -> Table {
    Table::new("t").with_adds()
}

/// The process that has the store.
struct Owner {
    observer: Observer,
    db: Replicator,
}

impl Owner {
    fn start() -> Owner {
        let (observer, db) = Observer::start();
        observer.is_embedded.set(true);
        observer.other_process().create_table(&table()).unwrap();
        ready(db.apply(&observer)).unwrap();
        Owner { observer, db }
    }

    /// Adds 1 to each counter in each of these transactions.
    fn add(&self, transactions: usize) {
        let writer = self.observer.other_process();
        for _ in 0..transactions {
            writer.run(|tx| KEYS.iter().try_for_each(|key| tx.add(&table(), key, 1))).unwrap();
        }
    }

    fn take_turn(&self) {
        self.observer.now.update(|now| now + Duration::from_millis(250));
        ready(self.db.keep_applied(&self.observer)).unwrap();
    }

    fn pass_all_commits(&self) {
        self.observer.short_bound.set(Coordinator::snapshot(&*self.observer.sequencer).unwrap().settled());
    }

    /// Takes turns until the store has passed the waiting adds, and has not reached their folds.
    fn leave_out_adds(&self) {
        self.take_turn();
        for _ in 0..2 {
            self.pass_all_commits();
            self.take_turn();
        }
    }

    fn collect_all(&self) {
        for _ in 0..3 {
            self.observer.pass_at_sequencer(120);
            self.pass_all_commits();
            self.observer.maintain_for(&self.db, 20);
        }
    }

    fn versions(&self) -> usize {
        version_count(&self.observer.node)
    }

    /// Asserts what a new process reads of each counter, by its key and in a scan.
    #[track_caller]
    fn assert_sums(&self, sum: i64) {
        let view = self.observer.other_process().snapshot().unwrap();
        let scanned = Vec::from_iter(view.scan(&table(), ..).unwrap().map(|entry| entry.unwrap().value));
        assert_eq!(scanned, [sum.to_be_bytes(); 2]);
        assert_eq!(KEYS.map(|key| view.counter(&table(), key).unwrap()), [sum; 2]);
    }

    fn has_lists_of_adds(&self) -> bool {
        let (start, end) = (vec![0xff; 8], vec![0xff; 9]);
        let query = Query::Range { start, end, at_most: WritePointer::MAX, limits: PageLimits::default(), share: None };
        let answers = self.observer.store().read(&[0, 1].map(|partition| Read { partition, query: query.clone() }));
        answers.unwrap().iter().flat_map(|answer| &answer.page.rows).any(|found| tag_of(&found.row) == Some(b'k'))
    }
}

#[test]
fn store_gets_one_version_of_each_counter_and_no_add() {
    let owner = Owner::start();
    for (round, versions_before) in [(1, 0), (2, 2)] {
        owner.add(30);
        owner.leave_out_adds();
        assert_eq!((owner.versions(), owner.has_lists_of_adds()), (versions_before, true));
        owner.assert_sums(30 * round);
        owner.take_turn();
        assert_eq!(owner.versions(), 2);
        owner.assert_sums(30 * round);
    }
    owner.collect_all();
    assert_eq!((owner.versions(), owner.has_lists_of_adds()), (2, false));
    owner.assert_sums(60);
}

#[test]
fn few_adds_are_stored_and_go_once_a_later_fold_hides_them() {
    let owner = Owner::start();
    owner.add(3);
    owner.leave_out_adds();
    assert_eq!(owner.versions(), 6);
    // The adds are due for collection, and the fold that hides them is not.
    owner.observer.pass_at_sequencer(120);
    let reader = Coordinator::snapshot(&*owner.observer.sequencer).unwrap();
    owner.observer.sequencer.add_reader(&reader);
    owner.add(30);
    owner.leave_out_adds();
    owner.take_turn();
    assert_eq!(owner.versions(), 8);
    owner.assert_sums(33);
    ready(owner.db.collect(&owner.observer)).unwrap();
    owner.observer.sequencer.remove_reader(&reader);
    owner.collect_all();
    assert_eq!(owner.versions(), 2);
    owner.assert_sums(33);
}

#[test]
fn salvage_has_the_adds_whose_folds_the_store_lacks() {
    let owner = Owner::start();
    owner.add(30);
    let last_add = Coordinator::snapshot(&*owner.observer.sequencer).unwrap().csn;
    owner.leave_out_adds();
    assert_eq!(owner.versions(), 0);

    let stores = [(name("a"), AnyStore::from(owner.observer.node.clone()))];
    let remains = Remains::survey(&stores).unwrap();
    assert_eq!((remains.whole_to(), remains.reached()), (last_add, last_add));
    let mut salvaged = Vec::new();
    let read = remains.read(&mut |row, version| {
        salvaged.extend(tag_of(row).is_none().then(|| (row.to_vec(), version.value.clone().unwrap())));
        Ok(())
    });
    read.unwrap();
    assert_eq!(salvaged, KEYS.map(|key| (row(&table(), key).unwrap(), 30_i64.to_be_bytes().to_vec())));
}

/// The log may have lost its end without a restore, and so without a new timeline.
#[test]
fn store_that_relies_on_a_lost_commit_is_refused() {
    const LOST: u64 = 1_000;
    let of_removals = [&[0xff; 8][..], b"d"].concat();
    let of_adds = [&[0xff; 8][..], b"k", &(!LOST).to_be_bytes(), &[0; 24]].concat();
    for row in [of_removals, of_adds] {
        let owner = Owner::start();
        let store = owner.observer.store();
        let header = store.read(&[Read { partition: 0, query: Query::Header }]).unwrap()[0].header.unwrap();
        let step = Step {
            partition: 0,
            timeline: header.timeline,
            from: header.position,
            to: header.position,
            puts: vec![Put { row: &row, version: WritePointer(LOST), value: Some(&[]) }],
            overwrites: Vec::new(),
            removals: Vec::new(),
            bound: header.bound,
        };
        store.apply(&[step]).unwrap();
        let added = owner.observer.other_process().run(|tx| tx.add(&table(), b"a", 1));
        assert_mismatch!(added, Mismatch::PartitionAhead { .. });
    }
}
