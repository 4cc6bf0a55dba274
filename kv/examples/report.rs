//! A report sums all balances during concurrent transfers. It reads one snapshot and blocks no writer.
//!
//! `cargo run --release -p seriatim-kv --example report`

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;

use seriatim_kv::{Db, Error};

const PURSES: u64 = 1_000;

fn coins(value: Option<Vec<u8>>) -> u64 {
    value.and_then(|value| value.try_into().ok()).map_or(0, u64::from_le_bytes)
}

fn main() -> Result<(), Error> {
    let db = Db::in_memory()?;
    let purses = db.table("purses");
    db.run(|tx| (0..PURSES).try_for_each(|purse| tx.put(&purses, &purse.to_be_bytes(), &100u64.to_le_bytes())))?;

    let (is_over, moved) = (AtomicBool::new(false), AtomicU64::new(0));
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                while !is_over.load(Relaxed) {
                    let (from, to) = (fastrand::u64(..PURSES).to_be_bytes(), fastrand::u64(..PURSES).to_be_bytes());
                    let transfer = db.run(|tx| {
                        let (have, there) = (coins(tx.get(&purses, &from)?), coins(tx.get(&purses, &to)?));
                        if from == to || have == 0 {
                            return Ok(());
                        }
                        tx.put(&purses, &from, &(have - 1).to_le_bytes())?;
                        tx.put(&purses, &to, &(there + 1).to_le_bytes())
                    });
                    moved.fetch_add(u64::from(transfer.is_ok()), Relaxed);
                }
            });
        }
        for _ in 0..10 {
            let view = db.snapshot()?;
            let sum = view
                .scan(&purses, ..)?
                .map(|entry| entry.map(|entry| coins(Some(entry.value))))
                .sum::<Result<u64, _>>()?;
            println!("commit {:>6}: {sum} coins, {} transfers so far", view.snapshot().csn.0, moved.load(Relaxed));
        }
        is_over.store(true, Relaxed);
        Ok(())
    })
}
