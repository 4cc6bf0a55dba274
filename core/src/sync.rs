//! Where atomics come from: the standard library, or loom when a model runs (`--cfg loom`), so that the models run the
//! shipped code. No other file of this room names an atomic, a fence or a yield of its own.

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

/// How often a loop looks again before it lets others run. Every turn of a modelled loop doubles the model.
pub(crate) const SPINS: u32 = if cfg!(loom) { 1 } else { 100 };

/// A cell whose content is reached through a closure, as loom wants it in order to watch the accesses.
#[cfg(not(loom))]
#[derive(Debug)]
pub(crate) struct UnsafeCell<T>(std::cell::UnsafeCell<T>);

#[cfg(not(loom))]
impl<T> UnsafeCell<T> {
    pub(crate) fn new(value: T) -> UnsafeCell<T> {
        UnsafeCell(std::cell::UnsafeCell::new(value))
    }

    /// Lends the content to `touch`. Whoever dereferences the pointer has to know that nobody else does.
    #[inline]
    pub(crate) fn with_mut<R>(&self, touch: impl FnOnce(*mut T) -> R) -> R {
        touch(self.0.get())
    }
}

/// Waiting for another thread that is about to be done: a few looks, then the processor is offered to others.
#[derive(Debug, Default)]
pub(crate) struct Wait(u32);

impl Wait {
    /// Lets a little time pass.
    pub(crate) fn a_moment(&mut self) {
        self.0 += 1;
        if self.0 > SPINS {
            yield_now();
        } else {
            spin_loop();
        }
    }
}
