//! What a store keeps in memory about its partitions, under the partitions' locks. `partitions.rs` explains
//! when a thread takes those locks.

use std::sync::Mutex;

use rustc_hash::FxHashMap;

use super::changes::Floors;
use super::gaps::Gaps;
use super::unflushed::Unflushed;
use crate::partitions::{Header, Partition};

/// The number of locks for all partitions of a store.
pub(super) const LOCKS: usize = 16;

/// What a partition stores beside its rows.
#[derive(Clone, Copy)]
pub(super) struct PartitionState {
    pub header: Header,
    /// The number of versions of table rows that are not the newest of their row.
    pub older_versions: u64,
}

/// How far a repair has come in counting the older versions of a partition. See `damage/recount.rs`.
#[derive(Clone)]
pub(super) struct Recount {
    pub partition: Partition,
    /// The first key that is not counted yet.
    pub next_key: Vec<u8>,
    pub count: u64,
}

/// What is kept in memory about the partitions that share a lock. All of it only saves work, and may be forgotten.
/// Readers add to the parts that have a mutex, while they share the lock.
#[derive(Default)]
pub(super) struct Hints {
    pub floors: Floors,
    /// The gaps among the keys that start with the number of a partition.
    pub gaps: Mutex<Gaps>,
    /// Which keys of the newest versions may be in a memtable.
    pub unflushed: Unflushed,
    /// The stored states that have been read or written. The absence of a partition is not cached, so adding a
    /// partition need not change this.
    pub states: Mutex<FxHashMap<Partition, PartitionState>>,
}

/// The index of a partition's entries in the store's `locks` and `writers`.
pub(super) fn lock_index(partition: Partition) -> usize {
    usize::from(partition) % LOCKS
}
