//! Checked change sets, kept between the two steps of a two-step commit (`can_commit`, then `commit`).
//!
//! A set is stored under its transaction and identified by its digest. It reserves nothing: the first committer wins,
//! and the commit checks the set again. Sets are kept in memory only. After a restart, or if the set exceeded the
//! limit, the client is asked to send its changes with the commit, which has the same result.
//!
//! Only the thread that holds a transaction ([`crate::table::Held`]) inserts or removes its set, so a set never
//! outlives its transaction. A flag in the table entry says whether there is a set; one-step commits skip the map.
//!
//! All shards share one usage counter. Capacity is reserved by compare-and-swap before a set enters the map and
//! released after it has left, so the map never exceeds the limit, and a rejected set takes no capacity from others.
//! The counter guards no other memory, so every access is Relaxed.

use std::sync::Arc;

use crossbeam_utils::CachePadded;

use crate::change_set::ChangeSet;
use crate::pointer::WritePointer;
use crate::sync::{AtomicU64, Ordering, ShardedMap};

/// Overhead of one set, counted in IDs: map entry, reference counts and spare capacity. Measured as just over 280 bytes
/// with a million sets of one ID each.
const SET_COST: usize = 36;
/// Low bits of the usage counter, which count sets. At most 2^28 transactions are open.
const SET_BITS: u32 = 29;

pub(crate) struct PendingSets {
    sets: ShardedMap<WritePointer, Checked>,
    /// `[ IDs with overhead, 35 bits | sets, 29 bits ]`: one word, so that one atomic step updates both counts.
    usage: CachePadded<AtomicU64>,
    /// Maximum number of change IDs in all sets together, overhead included.
    ids_max: u64,
}

struct Checked {
    digest: u64,
    changes: Arc<ChangeSet>,
}

impl Checked {
    /// This set's share of the usage counter.
    fn usage(&self) -> u64 {
        ((SET_COST + self.changes.len()) as u64) << SET_BITS | 1
    }
}

impl PendingSets {
    pub(crate) fn new(ids_max: usize) -> PendingSets {
        PendingSets { sets: ShardedMap::new(), usage: CachePadded::default(), ids_max: ids_max as u64 }
    }

    /// Stores a set; `replaces` says whether the transaction has one already. Returns false if the new set exceeds the
    /// limit, and the transaction then has no set.
    pub(crate) fn put(&self, tx: WritePointer, digest: u64, changes: Arc<ChangeSet>, replaces: bool) -> bool {
        let set = Checked { digest, changes };
        let needed = set.usage();
        // A replacement keeps the old set's capacity, so that no other thread can take it in between.
        let owned = if replaces { self.sets.get(&tx).map_or(0, |old| old.usage()) } else { 0 };
        if needed > owned && !self.reserve(needed - owned) {
            if replaces {
                self.remove(tx);
            }
            return false;
        }
        let old = self.sets.insert(tx, set);
        debug_assert_eq!(old.is_some(), replaces);
        if owned > needed {
            self.release(owned - needed);
        }
        true
    }

    /// The transaction's set, if it has this digest.
    pub(crate) fn get(&self, tx: WritePointer, digest: u64) -> Option<Arc<ChangeSet>> {
        self.sets.get(&tx).filter(|set| set.digest == digest).map(|set| set.changes.clone())
    }

    /// Removes and returns the transaction's set, if it has this digest.
    pub(crate) fn take(&self, tx: WritePointer, digest: u64) -> Option<Arc<ChangeSet>> {
        let (_, set) = self.sets.remove_if(&tx, |_, set| set.digest == digest)?;
        self.release(set.usage());
        Some(set.changes)
    }

    pub(crate) fn remove(&self, tx: WritePointer) {
        if let Some((_, set)) = self.sets.remove(&tx) {
            self.release(set.usage());
        }
    }

    /// Removes all sets and frees their memory. No other thread may insert or remove a set meanwhile.
    pub(crate) fn clear(&self) {
        self.sets.clear();
        self.sets.shrink_to_fit();
        self.usage.store(0, Ordering::Relaxed);
    }

    /// Number of sets. Unlike the map's own count, it locks no shard and is exact for one instant.
    pub(crate) fn len(&self) -> usize {
        (self.usage.load(Ordering::Relaxed) % (1 << SET_BITS)) as usize
    }

    fn reserve(&self, amount: u64) -> bool {
        let add = |usage: u64| usage.checked_add(amount).filter(|usage| usage >> SET_BITS <= self.ids_max);
        self.usage.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
    }

    fn release(&self, amount: u64) {
        self.usage.fetch_sub(amount, Ordering::Relaxed);
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn a_set_is_found_by_its_digest_replaced_and_bounded() {
        let pending = PendingSets::new(2 * SET_COST + 3);
        let set = |keys: &[&[u8]]| ChangeSet::of_writes(keys.iter().copied());
        let (one, two) = (set(&[b"a"]), set(&[b"a", b"b"]));
        assert!(pending.put(WritePointer(1), one.digest(), one.clone().into(), false));
        assert!(pending.put(WritePointer(1), two.digest(), two.clone().into(), true));
        assert_eq!(pending.get(WritePointer(1), one.digest()), None);
        assert_eq!(pending.get(WritePointer(1), two.digest()).as_deref(), Some(&two));
        assert!(
            pending.put(WritePointer(2), one.digest(), one.clone().into(), false),
            "what was replaced counts no more"
        );
        assert!(!pending.put(WritePointer(3), one.digest(), one.clone().into(), false));
        assert!(!pending.put(WritePointer(2), two.digest(), two.clone().into(), true), "over the bound");
        assert_eq!((pending.get(WritePointer(2), one.digest()), pending.len()), (None, 1));
        pending.remove(WritePointer(1));
        assert!(pending.put(WritePointer(3), two.digest(), two.clone().into(), false));
        assert!(pending.put(WritePointer(3), one.digest(), one.clone().into(), true));
        assert!(pending.put(WritePointer(4), two.digest(), two.clone().into(), false), "a smaller set frees capacity");
        assert_eq!((pending.take(WritePointer(4), one.digest()), pending.len()), (None, 2));
        assert_eq!((pending.take(WritePointer(4), two.digest()), pending.len()), (Some(two.into()), 1));
        pending.clear();
        assert_eq!(pending.len(), 0);
    }
}
