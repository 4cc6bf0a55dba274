//! P16: transactions over an embedded store, against the same reads, writes and syncs without a sequencer.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use seriatim_core::WritePointer;
use seriatim_kv::{Db, Durability, FjallStore, Store, Table};
use tempfile::TempDir;

use super::{Pair, Sizes};
use crate::error::Error;
use crate::local_server::scratch;
use crate::rng::seed_of;

/// Threads, each with a transaction at a time.
const THREADS: u64 = 8;
/// Number of rows; each transaction reads and writes two.
const ROWS: u64 = 100_000;
const VALUE: [u8; 100] = [7; 100];

struct Kv {
    db: Db,
    table: Table,
    bare: FjallStore,
    /// The last version of the bare store.
    version: AtomicU64,
    side: Duration,
    seed: u64,
    /// Holds both stores.
    _directory: TempDir,
}

fn store(source: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::Io { what: "run transactions over a store", source: std::io::Error::other(source) }
}

/// P16.
pub(super) fn kv(sizes: &Sizes) -> Result<Box<dyn Pair>, Error> {
    let directory = scratch()?;
    let db = Db::open(directory.path().join("db")).map_err(store)?;
    let bare = FjallStore::open(directory.path().join("bare"), Durability::Sync).map_err(store)?;
    let (table, version) = (Table::new("rows"), AtomicU64::new(0));
    Ok(Box::new(Kv { db, table, bare, version, side: sizes.side, seed: sizes.seed, _directory: directory }))
}

impl Kv {
    /// Repeats `step` with two random keys on all threads. Returns the total steps per second.
    fn rate(&mut self, step: impl Fn(&Kv, [[u8; 8]; 2]) -> Result<(), Error> + Sync) -> Result<f64, Error> {
        self.seed += 1;
        let (is_over, this, step) = (&AtomicBool::new(false), &*self, &step);
        let from = Instant::now();
        let done = thread::scope(|scope| {
            let work = |thread| {
                move || {
                    let (mut random, mut done) = (fastrand::Rng::with_seed(seed_of(this.seed, thread)), 0);
                    while !is_over.load(Ordering::Relaxed) {
                        step(this, [(); 2].map(|()| random.u64(..ROWS).to_be_bytes()))?;
                        done += 1;
                    }
                    Ok(done)
                }
            };
            let threads: Vec<_> = (0..THREADS).map(|thread| scope.spawn(work(thread))).collect();
            thread::sleep(this.side);
            is_over.store(true, Ordering::Relaxed);
            let join = |thread: thread::ScopedJoinHandle<'_, Result<u64, Error>>| {
                thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            };
            threads.into_iter().map(join).sum::<Result<u64, Error>>()
        })?;
        Ok(done as f64 / from.elapsed().as_secs_f64())
    }
}

impl Pair for Kv {
    fn baseline(&mut self) -> Result<f64, Error> {
        self.rate(|this, keys| {
            let version = WritePointer(this.version.fetch_add(1, Ordering::Relaxed) + 1);
            for key in &keys {
                this.bare.versions(key, version, 1).map_err(store)?;
            }
            for key in &keys {
                this.bare.put(key, version, Some(&VALUE)).map_err(store)?;
            }
            this.bare.flush().map_err(store)
        })
    }

    fn product(&mut self) -> Result<f64, Error> {
        self.rate(|this, keys| {
            let transaction = this.db.run(|tx| {
                for key in &keys {
                    tx.get(&this.table, key)?;
                }
                keys.iter().try_for_each(|key| tx.put(&this.table, key, &VALUE))
            });
            transaction.map_err(store)
        })
    }

    fn note(&self) -> Option<String> {
        Some(format!("{THREADS} threads, two of {ROWS} rows each"))
    }
}
