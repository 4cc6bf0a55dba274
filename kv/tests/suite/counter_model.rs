//! Counters against a list of commits, under random interleavings.
//!
//! One thread runs at a time. Before any call to the store, and inside any transaction, other random work may run to its end:
//! a fold between two pages of a reader, a cleaner inside a cleaner, a burst of adds beside a straggler. Crowds of transactions
//! stay open for long, and old snapshots read again.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use seriatim_kv::core::{CommitNumber, Snapshot};
use seriatim_kv::testing::{Intercepted, Interceptor, PartitionCall};
use seriatim_kv::{Db, Entry, Error, MemoryStore, StoreError, StoreName, Table, View};

use crate::support::open::OpenTx;
use crate::support::{CommitFault, Sequencer, is_applier, once};

const DEPTH_MAX: usize = 3;

#[derive(Clone, Copy)]
enum Change {
    Add(i64),
    Put(i64),
    Delete,
}

struct World {
    db: Db,
    has_crowds: bool,
    /// Transactions that stay open, oldest first, with the key that each may add to.
    crowd: Mutex<Vec<(OpenTx, u8)>>,
    /// Snapshots that will be read again.
    held: Mutex<Vec<View>>,
    table: Table,
    sequencer: Arc<Sequencer>,
    rng: Mutex<fastrand::Rng>,
    commits: Mutex<BTreeMap<CommitNumber, (u8, Change)>>,
    depth: AtomicUsize,
    reads: AtomicUsize,
}

#[derive(Default)]
struct Scheduler(OnceLock<Weak<World>>);

impl Interceptor for Scheduler {
    fn intercept_partitions<T>(
        &self,
        _: PartitionCall<'_>,
        forward: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let world = self.0.get().filter(|_| !is_applier()).and_then(Weak::upgrade);
        world.inspect(|world| world.interrupt(6));
        forward()
    }
}

impl World {
    fn below(&self, end: u8) -> u8 {
        self.rng.lock().unwrap().u8(..end)
    }

    /// Runs other work, once in `odds` times.
    fn interrupt(&self, odds: u8) {
        // Reads beside a crowd take more calls, so nested work would take very long.
        if self.depth.fetch_add(1, Relaxed) < DEPTH_MAX - usize::from(self.has_crowds) && self.below(odds) == 0 {
            (0..=self.below(2)).for_each(|_| self.step());
        }
        self.depth.fetch_sub(1, Relaxed);
    }

    fn step(&self) {
        let (key, amount) = (self.below(2), i64::from(self.below(100)) - 30);
        match self.below(if self.has_crowds { 62 } else { 24 }) {
            0..6 => self.change(key, Change::Add(amount)),
            6 => self.change(key, Change::Put(amount)),
            7 => self.change(key, Change::Delete),
            8..11 => self.without_interruption(|| (0..40).for_each(|_| self.change(key, Change::Add(1)))),
            11 => self.without_interruption(|| {
                self.sequencer.script().faults.push_back(CommitFault::RequestLost);
                assert!(self.db.run_with(once(), |tx| tx.add(&self.table, &[key], 1_000_000)).is_err());
            }),
            12..14 => self.sequencer.pass_ms(200),
            14..17 => _ = self.db.clean(&StoreName::new("store").unwrap()).unwrap(),
            24..32 => self.without_interruption(|| self.open_crowd(key)),
            32..46 => self.without_interruption(|| self.end_part_of_crowd()),
            _ => self.read(key),
        }
    }

    /// Opens up to 80 transactions, with adds between none, some or all of them.
    fn open_crowd(&self, key: u8) {
        let adds_in_four = self.below(5);
        for _ in 0..self.below(80) {
            self.crowd.lock().unwrap().push((OpenTx::begin(&self.db), key));
            if self.below(4) < adds_in_four {
                self.change(key, Change::Add(1));
            }
        }
    }

    /// Ends a range of the crowd, or a random part of that range.
    fn end_part_of_crowd(&self) {
        let (mut crowd, odds) = (self.crowd.lock().unwrap(), 1 + self.below(2));
        let from = usize::from(self.below(2)) * self.rng.lock().unwrap().usize(..=crowd.len());
        let range = from..crowd.len().min(from + [1, 8, 50, 200][usize::from(self.below(4))]);
        for (open, key) in crowd.extract_if(range, |_| self.below(odds) == 0) {
            let (ending, amount, table) = (self.below(8), 1 + i64::from(self.below(200)), self.table.clone());
            self.sequencer.script().faults.extend((ending == 1).then_some(CommitFault::RequestLost));
            let ended = open.end(move |tx| match ending {
                0 => Err(Error::abort("changed its mind")),
                _ => tx.add(&table, &[key], amount),
            });
            self.sequencer.script().faults.clear();
            match ended {
                Ok(csn) => _ = self.commits.lock().unwrap().insert(csn.unwrap(), (key, Change::Add(amount))),
                Err(error) => assert!(ending < 2 || error.is_conflict(), "{error}"),
            }
        }
    }

    fn without_interruption(&self, work: impl FnOnce()) {
        self.depth.fetch_add(DEPTH_MAX, Relaxed);
        work();
        self.depth.fetch_sub(DEPTH_MAX, Relaxed);
    }

    fn change(&self, key: u8, change: Change) {
        let done = self.db.run_with(once(), |tx| {
            (0..3).for_each(|_| self.interrupt(2));
            match change {
                Change::Add(amount) => tx.add(&self.table, &[key], amount),
                Change::Put(value) => tx.put(&self.table, &[key], &value.to_be_bytes()),
                Change::Delete => tx.delete(&self.table, &[key]),
            }
        });
        match done {
            Ok(done) => _ = self.commits.lock().unwrap().insert(done.csn.unwrap(), (key, change)),
            Err(Error::RetriesExhausted { last, .. }) if matches!(*last, Error::Conflict { .. }) => {}
            Err(error) => panic!("{error}"),
        }
    }

    fn read(&self, key: u8) {
        let held = self.held.lock().unwrap().pop_if(|_| self.below(3) == 0);
        let view = held.unwrap_or_else(|| {
            let view = self.db.snapshot().unwrap();
            self.sequencer.add_reader(view.snapshot());
            view
        });
        self.interrupt(3);
        let number = |entry: Entry| (entry.key[0], i64::from_be_bytes(entry.value.try_into().unwrap()));
        let mut expected = self.expected(view.snapshot());
        if self.below(3) == 0 {
            let found: BTreeMap<_, _> =
                view.scan(&self.table, ..).unwrap().map(|entry| number(entry.unwrap())).collect();
            assert_eq!(found, expected);
        } else if self.below(2) == 0 {
            let keys = Vec::from_iter((0..8).map(|key| [key]));
            let values = keys.iter().map(|[key]| expected.get(key).map(|value| value.to_be_bytes().to_vec()));
            assert_eq!(view.get_many(&self.table, &keys).unwrap(), Vec::from_iter(values));
        } else {
            assert_eq!(view.entry(&self.table, &[key]).unwrap().map(number), expected.remove_entry(&key));
        }
        match self.has_crowds && self.below(4) == 0 {
            true => self.held.lock().unwrap().push(view),
            false => self.sequencer.remove_reader(view.snapshot()),
        }
        self.reads.fetch_add(1, Relaxed);
    }

    fn expected(&self, snapshot: &Snapshot) -> BTreeMap<u8, i64> {
        let mut values = BTreeMap::new();
        for (_, &(key, change)) in self.commits.lock().unwrap().range(..=snapshot.csn) {
            match change {
                Change::Add(amount) => *values.entry(key).or_default() += amount,
                Change::Put(value) => _ = values.insert(key, value),
                Change::Delete => _ = values.remove(&key),
            }
        }
        values
    }
}

#[test]
fn every_read_equals_the_commits_in_its_snapshot() {
    run(false, 0);
}

#[test]
fn cached_sums_equal_the_commits_in_each_snapshot() {
    run(false, 1 << 20);
}

#[test]
fn small_cache_is_right_beside_crowds_of_old_transactions() {
    run(true, 8 << 10);
}

#[test]
fn every_read_is_right_beside_crowds_of_old_transactions() {
    run(true, 0);
}

/// `KV_COUNTER_SEEDS` sets the number of seeds.
fn run(has_crowds: bool, cache_bytes: usize) {
    let seeds = std::env::var("KV_COUNTER_SEEDS").map_or(20, |seeds| seeds.parse().unwrap());
    let reads = (0..seeds).map(|seed| {
        println!("seed {seed}");
        let store = Arc::new(Intercepted::<_, Scheduler>::new(MemoryStore::new(), Scheduler::default()));
        let sequencer = Arc::new(Sequencer::default());
        let world = Arc::new(World {
            db: Db::new(store.clone(), sequencer.clone()).independent(),
            has_crowds,
            crowd: Mutex::default(),
            held: Mutex::default(),
            table: Table::new("t").with_adds(),
            sequencer,
            rng: Mutex::new(fastrand::Rng::with_seed(seed)),
            commits: Mutex::default(),
            depth: AtomicUsize::new(0),
            reads: AtomicUsize::new(0),
        });
        world.db.set_cache_bytes(cache_bytes);
        world.db.init_logged().unwrap();
        store.0.set(Arc::downgrade(&world)).unwrap();
        if has_crowds {
            // The first write of a table conflicts with the crowd, whose transactions would each give it a kind.
            world.without_interruption(|| world.change(0, Change::Add(0)));
        }
        while world.sequencer.begun().len() < 400 {
            world.step();
        }
        (0..2).for_each(|key| world.read(key));
        world.reads.load(Relaxed)
    });
    assert!(reads.sum::<usize>() as u64 > 10 * seeds);
}
