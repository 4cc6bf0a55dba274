//! P16: transactions over an embedded store, against the same reads, writes and syncs without a sequencer.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use seriatim_core::WritePointer;
use seriatim_kv::{Db, Durability, FjallStore, Store, Table};
use seriatim_load::error::Error;
use seriatim_load::rng::seed_of;

use super::in_process::sum_on;
use super::{Pass, Round, Sizes};
use crate::local_server::scratch;

/// Threads, each with a transaction at a time.
const THREADS: u64 = 8;
/// Number of rows; each transaction reads and writes two.
const ROWS: u64 = 100_000;
const VALUE: [u8; 100] = [7; 100];

fn store(source: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::Io { what: "run transactions over a store", source: std::io::Error::other(source) }
}

/// P16.
pub(super) fn kv(pass: &mut Pass<'_>) -> Result<(), Error> {
    let directory = scratch()?;
    let db = Db::open(directory.path().join("db")).map_err(store)?;
    let bare = FjallStore::open(directory.path().join("bare"), Durability::Sync).map_err(store)?;
    let (table, last_version) = (Table::new("rows"), AtomicU64::new(0));
    let alone = |keys: [[u8; 8]; 2]| {
        let version = WritePointer(last_version.fetch_add(1, Ordering::Relaxed) + 1);
        for key in &keys {
            bare.versions(key, version, 1).map_err(store)?;
        }
        for key in &keys {
            bare.put(key, version, Some(&VALUE)).map_err(store)?;
        }
        bare.flush().map_err(store)
    };
    let in_a_transaction = |keys: [[u8; 8]; 2]| {
        let transaction = db.run(|tx| {
            for key in &keys {
                tx.get(&table, key)?;
            }
            keys.iter().try_for_each(|key| tx.put(&table, key, &VALUE))
        });
        transaction.map_err(store)
    };
    let Sizes { side, mut seed, .. } = pass.sizes;
    pass.note(format!("{THREADS} threads, two of {ROWS} rows each"));
    pass.rounds(|| {
        seed += 2;
        Ok(Round { baseline: rate(side, seed - 1, alone)?, product: rate(side, seed, in_a_transaction)? })
    })
}

/// Repeats `step` with two random keys on all threads. Returns the total steps per second.
fn rate(side: Duration, seed: u64, step: impl Fn([[u8; 8]; 2]) -> Result<(), Error> + Sync) -> Result<f64, Error> {
    let (is_over, from) = (AtomicBool::new(false), Instant::now());
    let done = thread::scope(|scope| {
        scope.spawn(|| {
            thread::sleep(side);
            is_over.store(true, Ordering::Relaxed);
        });
        sum_on(THREADS, |thread| {
            let (mut random, mut done) = (fastrand::Rng::with_seed(seed_of(seed, thread)), 0u32);
            while !is_over.load(Ordering::Relaxed) {
                step([(); 2].map(|()| random.u64(..ROWS).to_be_bytes()))?;
                done += 1;
            }
            Ok(f64::from(done))
        })
    })?;
    Ok(done / from.elapsed().as_secs_f64())
}
