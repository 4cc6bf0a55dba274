//! A store that now and then takes its time before it writes, as a client that stands still or a network that holds something back
//! would.

use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use seriatim_core::WritePointer;
use seriatim_kv::{Page, PageLimits, RedisStore, Store, StoreError, Versions, Write};

/// So late that others have applied the same batch, which they may after 4 s, and that what it wrote is written over and cleaned away,
/// if the server lets them.
const LATE: Duration = Duration::from_secs(12);
/// One in so many writes is late.
const SELDOM: u32 = 4;

pub struct LateStore {
    store: RedisStore,
    random: Mutex<fastrand::Rng>,
}

impl LateStore {
    pub fn new(store: RedisStore, seed: u64) -> LateStore {
        LateStore { store, random: Mutex::new(fastrand::Rng::with_seed(seed)) }
    }
}

impl Store for LateStore {
    const VERSIONED: bool = RedisStore::VERSIONED;

    fn put(&self, row: &[u8], version: WritePointer, value: Option<&[u8]>) -> Result<(), StoreError> {
        self.store.put(row, version, value)
    }

    fn put_all(&self, version: WritePointer, writes: &[Write<'_>]) -> Result<(), StoreError> {
        if self.random.lock().expect("nobody panics under it").u32(..SELDOM) == 0 {
            thread::sleep(LATE);
        }
        self.store.put_all(version, writes)
    }

    fn remove(&self, row: &[u8], version: WritePointer) -> Result<(), StoreError> {
        self.store.remove(row, version)
    }

    fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        self.store.versions(row, at_most, limit)
    }

    fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, StoreError> {
        self.store.scan(start, end, at_most, limits)
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.store.flush()
    }
}
