//! Synchronization primitives: the standard library's, or loom's under `--cfg loom`, so that models run the shipped
//! code. All other files of this crate take their atomics, fences and yields from here.

#[cfg(not(loom))]
pub(crate) use std::{
    hint::spin_loop,
    sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering, fence},
    sync::{Mutex, MutexGuard},
    thread::yield_now,
};

#[cfg(loom)]
pub(crate) use loom::{
    cell::UnsafeCell,
    hint::spin_loop,
    sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering, fence},
    sync::{Mutex, MutexGuard},
    thread::yield_now,
};

/// A concurrent hash map with a fixed hasher.
///
/// Loom does not see the shard locks, and treats each map operation as one indivisible step. Never use another primitive
/// of this module while holding a reference into the map: loom could switch threads there and deadlock.
pub(crate) type ShardedMap<K, V> = dashmap::DashMap<K, V, rustc_hash::FxBuildHasher>;

/// An empty map. The shard count is fixed because the default depends on the machine's processor count.
pub(crate) fn sharded_map<K: Eq + std::hash::Hash, V>() -> ShardedMap<K, V> {
    const SHARDS: usize = 16;
    ShardedMap::with_hasher_and_shard_amount(rustc_hash::FxBuildHasher, SHARDS)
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
