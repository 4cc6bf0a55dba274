//! Counters against a list of commits, under random interleavings.
//!
//! All runs on one thread. Before any call to the store, and inside any transaction, other random work may run to its end:
//! a fold between two pages of a reader, a cleaner inside a cleaner, a burst of adds beside a straggler. Crowds of transactions
//! stay open for long, old snapshots read again, and a reader of release fbb9ef8 uses and leaves totals too.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use seriatim_kv::core::{CommitNumber, Snapshot, WritePointer};
use seriatim_kv::testing::{Intercepted, Interceptor, PartitionCall, StoreCall};
use seriatim_kv::{Coordinator, Db, Entry, Error, MemoryStore, StoreError, StoreName, Table, View};

use crate::support::counters::{begin, commit_add, read_as_earlier_release, write_add};
use crate::support::{CommitFault, IS_LOGGED, Sequencer, is_applier, of_this_kind, once};

// Crowds and the earlier release write past the database, which only a direct store allows.
crate::also_logged!(every_read_equals_the_commits_in_its_snapshot);

const DEPTH_MAX: usize = 3;

#[derive(Clone, Copy)]
enum Change {
    Add(i64),
    Put(i64),
    Delete,
}

struct World {
    db: Db,
    /// The store, without interruptions.
    rows: Arc<MemoryStore>,
    has_crowds: bool,
    /// Transactions that stay open, oldest first, with the key that each may add to.
    crowd: Mutex<Vec<(WritePointer, u8)>>,
    /// Snapshots that will be read again.
    held: Mutex<Vec<View>>,
    table: Table,
    sequencer: Arc<Sequencer>,
    rng: Mutex<fastrand::Rng>,
    commits: Mutex<BTreeMap<CommitNumber, (u8, Change)>>,
    depth: AtomicUsize,
    /// The next put reaches the store and then fails, and so does its rollback.
    is_failing: AtomicBool,
    reads: AtomicUsize,
}

#[derive(Default)]
struct Scheduler(OnceLock<Weak<World>>);

impl Interceptor for Scheduler {
    fn intercept<T>(&self, call: StoreCall, forward: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
        let Some(world) = self.0.get().and_then(Weak::upgrade) else { return forward() };
        if world.is_failing.load(Relaxed) {
            if matches!(call, StoreCall::Put(_)) {
                forward()?;
            }
            return Err(StoreError::Doubtful { action: "answer", source: "injected".into() });
        }
        world.interrupt(6);
        forward()
    }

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
        match self.below(if self.has_crowds { 72 } else { 24 }) {
            0..6 => self.change(key, Change::Add(amount)),
            6 => self.change(key, Change::Put(amount)),
            7 => self.change(key, Change::Delete),
            8..11 => self.without_interruption(|| (0..40).for_each(|_| self.change(key, Change::Add(1)))),
            11 => self.without_interruption(|| {
                self.is_failing.store(true, Relaxed);
                self.sequencer.script().faults.extend(IS_LOGGED.get().then_some(CommitFault::RequestLost));
                assert!(self.db.run_with(once(), |tx| tx.add(&self.table, &[key], 1_000_000)).is_err());
                self.is_failing.store(false, Relaxed);
            }),
            12..14 => self.sequencer.pass_ms(200),
            14..17 => _ = self.db.clean(&StoreName::new("store").unwrap()).unwrap(),
            24..32 => self.open_crowd(key),
            32..46 => self.end_part_of_crowd(),
            46..56 => self.without_interruption(|| {
                let snapshot = self.sequencer.snapshot().unwrap();
                let expected = self.expected(&snapshot).remove(&key).unwrap_or(0);
                assert_eq!(read_as_earlier_release(&self.rows, &snapshot, key), expected);
            }),
            _ => self.read(key),
        }
    }

    /// Opens up to 80 transactions, with adds between none, some or all of them.
    fn open_crowd(&self, key: u8) {
        let adds_in_four = self.below(5);
        for _ in 0..self.below(80) {
            self.crowd.lock().unwrap().push((begin(&self.sequencer), key));
            if self.below(4) < adds_in_four {
                self.without_interruption(|| self.change(key, Change::Add(1)));
            }
        }
    }

    /// Ends a range of the crowd, or a random part of that range.
    fn end_part_of_crowd(&self) {
        let (mut crowd, odds) = (self.crowd.lock().unwrap(), 1 + self.below(2));
        let from = usize::from(self.below(2)) * self.rng.lock().unwrap().usize(..=crowd.len());
        let range = from..crowd.len().min(from + [1, 8, 50, 200][usize::from(self.below(4))]);
        for (tx, key) in crowd.extract_if(range, |_| self.below(odds) == 0) {
            let (ending, amount) = (self.below(8), 1 + i64::from(self.below(200)));
            if ending == 0 {
                self.sequencer.abort(tx).unwrap();
                continue;
            }
            write_add(&self.rows, tx, key, amount);
            if ending == 1 {
                self.sequencer.invalidate(tx).unwrap();
            } else if let Some(csn) = commit_add(&self.sequencer, tx, key) {
                self.commits.lock().unwrap().insert(csn, (key, Change::Add(amount)));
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
        } else if IS_LOGGED.get() && self.below(2) == 0 {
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
    run(false);
}

#[test]
fn every_read_is_right_beside_crowds_of_old_transactions() {
    run(true);
}

/// `KV_COUNTER_SEEDS` sets the number of seeds.
fn run(has_crowds: bool) {
    let seeds = std::env::var("KV_COUNTER_SEEDS")
        .map_or(if has_crowds || IS_LOGGED.get() { 20 } else { 40 }, |seeds| seeds.parse().unwrap());
    let reads = (0..seeds).map(|seed| {
        println!("seed {seed}");
        let rows = Arc::new(MemoryStore::new());
        let store = Arc::new(Intercepted::<_, Scheduler>::new(rows.clone(), Scheduler::default()));
        let sequencer = Arc::new(Sequencer::default());
        let world = Arc::new(World {
            db: of_this_kind(Db::new(store.clone(), sequencer.clone())),
            rows,
            has_crowds,
            crowd: Mutex::default(),
            held: Mutex::default(),
            table: Table::new("t").with_adds(),
            sequencer,
            rng: Mutex::new(fastrand::Rng::with_seed(seed)),
            commits: Mutex::default(),
            depth: AtomicUsize::new(0),
            is_failing: AtomicBool::new(false),
            reads: AtomicUsize::new(0),
        });
        store.0.set(Arc::downgrade(&world)).unwrap();
        if has_crowds {
            // A crowd writes past the database, which has to exist by then.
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
