//! Synchronization primitives: the standard library's, or loom's under `--cfg loom`, so that models run the shipped
//! code. All other files of this crate take their atomics, fences and yields from here.

use std::hash::Hash;
pub(crate) use std::hint::select_unpredictable;
use std::ops::Deref;

use crossbeam_utils::CachePadded;
use dashmap::DashMap;
use rustc_hash::FxBuildHasher;

#[cfg(not(loom))]
pub(crate) use std::{
    hint::spin_loop,
    sync::atomic::{AtomicBool, AtomicPtr, AtomicU32, AtomicU64, Ordering, fence},
    sync::{Mutex, MutexGuard},
    thread::yield_now,
};

#[cfg(loom)]
pub(crate) use loom::{
    cell::UnsafeCell,
    hint::spin_loop,
    sync::atomic::{AtomicBool, AtomicPtr, AtomicU32, AtomicU64, Ordering, fence},
    sync::{Mutex, MutexGuard},
    thread::yield_now,
};

/// A word that every deciding thread updates, on a cache line of its own. Each update moves that line between processors,
/// so unit tests count them.
#[derive(Debug)]
pub(crate) struct SharedWord(CachePadded<AtomicU64>);

#[cfg(test)]
thread_local! {
    /// This thread's updates of any [`SharedWord`].
    pub(crate) static SHARED_WRITES: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

impl SharedWord {
    pub(crate) fn new(value: u64) -> SharedWord {
        SharedWord(CachePadded::new(AtomicU64::new(value)))
    }

    #[inline]
    pub(crate) fn load(&self, ordering: Ordering) -> u64 {
        self.0.load(ordering)
    }

    /// The word, for one update.
    #[inline]
    pub(crate) fn update(&self) -> &AtomicU64 {
        #[cfg(test)]
        SHARED_WRITES.set(SHARED_WRITES.get() + 1);
        &self.0
    }
}

/// A [`DashMap`] with a fixed hasher and shard count. The defaults depend on randomness and on the processor count.
///
/// Loom does not see the shard locks, and treats each map operation as one indivisible step. Never use another primitive
/// of this module while holding a reference into the map: loom could switch threads there and deadlock.
pub(crate) struct ShardedMap<K, V> {
    map: DashMap<K, V, FxBuildHasher>,
    /// Written before each operation, so that loom explores the orders of operations on this map.
    #[cfg(loom)]
    accesses: AtomicU64,
}

impl<K: Eq + Hash, V> ShardedMap<K, V> {
    pub(crate) fn new() -> ShardedMap<K, V> {
        const SHARDS: usize = 16;
        ShardedMap {
            map: DashMap::with_hasher_and_shard_amount(FxBuildHasher, SHARDS),
            #[cfg(loom)]
            accesses: AtomicU64::new(0),
        }
    }
}

impl<K, V> Deref for ShardedMap<K, V> {
    type Target = DashMap<K, V, FxBuildHasher>;

    #[inline]
    fn deref(&self) -> &Self::Target {
        #[cfg(loom)]
        self.accesses.fetch_add(1, Ordering::Relaxed);
        &self.map
    }
}

/// Number of spins before a thread yields. Under loom, each spin doubles the state space.
pub(crate) const SPINS: u32 = if cfg!(loom) { 1 } else { 100 };

/// An `UnsafeCell` with loom's closure-based interface, which lets loom track accesses.
#[cfg(not(loom))]
#[derive(Debug)]
pub(crate) struct UnsafeCell<T>(std::cell::UnsafeCell<T>);

#[cfg(not(loom))]
impl<T> UnsafeCell<T> {
    pub(crate) fn new(value: T) -> UnsafeCell<T> {
        UnsafeCell(std::cell::UnsafeCell::new(value))
    }

    /// Passes a pointer to the contents to `touch`. Dereferencing it requires exclusive access.
    #[inline]
    pub(crate) fn with_mut<R>(&self, touch: impl FnOnce(*mut T) -> R) -> R {
        touch(self.0.get())
    }
}

/// Backoff for short waits: spins a few times, then yields.
#[derive(Debug, Default)]
pub(crate) struct Backoff(u32);

impl Backoff {
    pub(crate) fn snooze(&mut self) {
        self.0 += 1;
        if self.0 > SPINS {
            yield_now();
        } else {
            spin_loop();
        }
    }
}
