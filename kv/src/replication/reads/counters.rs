//! The counters in the cache, each with its latest sums (`sums.rs`).
//!
//! A counter's row and its sums lie side by side in a queue, so a read, an add or a fold needs only that place and one line of the
//! index. When the memory is full, the oldest counter leaves the queue. If it was read meanwhile, it joins again at the end, as in the
//! CLOCK algorithm.

use std::cell::Cell;

use seriatim_core::{CommitNumber, WritePointer, prefetch_all};

use super::sums::Sums;
use crate::replication::feed::entry::Write;
use crate::replication::feed::hashed_queue::HashedQueue;
use crate::replication::feed::row_hash::RowHash;
use crate::replication::injected_bugs::Hooks;
use crate::rows::counter::rows::is_of_counter;
use crate::rows::row::ShortRow;
use crate::store::Version;

/// One eviction spares at most this many counters, because all readers wait for it.
const SPARED_MAX: usize = 32;
const COUNTER_BYTES: usize = HashedQueue::<Option<Counter>>::ITEM_BYTES;

struct Counter {
    row: ShortRow,
    hash: RowHash,
    was_read: Cell<bool>,
    sums: Sums,
}

impl Counter {
    fn heap_bytes(&self) -> usize {
        self.sums.heap_bytes() + if self.row.spilled() { self.row.capacity() } else { 0 }
    }
}

/// Each counter here is the newest item of its hash. Any other would miss its adds, so a counter displaces another with the same hash.
#[derive(Default)]
pub(crate) struct Counters {
    /// `None` is the place of a counter that was removed.
    queue: HashedQueue<Option<Counter>>,
    heap_bytes: usize,
}

impl Counters {
    pub fn memory(&self) -> usize {
        self.queue.len() * COUNTER_BYTES + self.heap_bytes
    }

    /// Starts to load the counters with these hashes, so that the misses of the processor's cache overlap.
    pub fn prefetch(&self, hashes: impl Iterator<Item = RowHash> + Clone) {
        if self.queue.len() == 0 {
            return;
        }
        hashes.clone().for_each(|hash| self.queue.prefetch_index(hash.key()));
        hashes.filter_map(|hash| self.queue.get(self.queue.newest(hash.key())?)).for_each(prefetch_all);
    }

    fn find(&self, row: &[u8]) -> Option<(usize, &Counter)> {
        let number = self.queue.newest(RowHash::of(row))?;
        Some((number, self.queue.get(number)?.as_ref().filter(|counter| *counter.row == *row)?))
    }

    pub fn contains(&self, row: &[u8]) -> bool {
        self.find(row).is_some()
    }

    /// The counter with this row at the commit number `csn`, as from [`Sums::at`]. The mirror must have all entries up to `csn`.
    pub fn sum(&self, row: &[u8], csn: CommitNumber) -> Option<Option<Version>> {
        let (_, counter) = self.find(row)?;
        counter.was_read.set(true);
        counter.sums.at(csn)
    }

    /// The fold of the counter with this row, as from [`Sums::fold`]. A fold does not count as a read of the counter.
    pub fn fold(&self, row: &[u8], up_to: WritePointer, hooks: Hooks) -> Option<Version> {
        self.find(row)?.1.sums.fold(up_to, hooks)
    }

    pub(super) fn insert(&mut self, row: &[u8], sums: Sums) {
        let hash = RowHash::of(row);
        if let Some(displaced) = self.queue.newest(hash) {
            self.remove_at(displaced);
        }
        let counter = Counter { row: ShortRow::from(row), hash, was_read: Cell::new(false), sums };
        self.heap_bytes += counter.heap_bytes();
        self.queue.push_back(hash, |_| Some(counter));
    }

    pub(super) fn remove(&mut self, row: &[u8]) {
        if let Some((number, _)) = self.find(row) {
            self.remove_at(number);
        }
    }

    fn remove_at(&mut self, number: usize) {
        let removed = self.queue.get_mut(number).and_then(Option::take);
        self.heap_bytes -= removed.map_or(0, |counter| counter.heap_bytes());
    }

    /// Passes a write of the commit `csn` to [`Sums::follow`], if it changes a counter that is here. Returns whether it does.
    #[inline]
    pub(super) fn follow(
        &mut self,
        csn: CommitNumber,
        (hash, write): (RowHash, Write<'_>),
        sums_bytes_max: usize,
        hooks: Hooks,
    ) -> bool {
        let Some(number) = self.queue.newest(hash.key()) else { return false };
        let Some(Some(Counter { row, sums, .. })) = self.queue.get_mut(number) else { return false };
        let is_same = if hash.is_add() { is_of_counter(write.row, row) } else { *write.row == **row };
        if !is_same {
            return false;
        }
        self.heap_bytes -= sums.heap_bytes();
        let is_known = sums.follow(csn, write, sums_bytes_max, hooks);
        self.heap_bytes += sums.heap_bytes();
        if !is_known {
            self.remove_at(number);
        }
        true
    }

    /// Evicts counters until the rest take at most this memory.
    pub(super) fn shrink_to(&mut self, bytes_max: usize) {
        let mut spared = 0;
        while self.memory() > bytes_max {
            spared += usize::from(self.pass_oldest(spared < SPARED_MAX));
        }
    }

    /// Evicts the unread ones among the oldest counters that take about this memory.
    pub(super) fn age(&mut self, bytes: usize) {
        for _ in 0..bytes.div_ceil(COUNTER_BYTES).min(SPARED_MAX).min(self.queue.len()) {
            self.pass_oldest(true);
        }
    }

    /// Evicts the oldest counter, or spares it if it was read. Returns whether it was spared.
    fn pass_oldest(&mut self, may_spare: bool) -> bool {
        let Some(counter) = self.queue.pop_front().expect("the caller has found a counter") else { return false };
        let is_spared = counter.was_read.take() && may_spare;
        if is_spared {
            self.queue.push_back(counter.hash, |_| Some(counter));
        } else {
            self.heap_bytes -= counter.heap_bytes();
        }
        is_spared
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use seriatim_core::Snapshot;

    use super::*;
    use crate::replication::feed::entry::Kind;
    use crate::rows::counter::rows;
    use crate::rows::row::Table;

    const AMPLE: usize = 1 << 20;

    fn insert(counters: &mut Counters, row: &[u8]) {
        counters.insert(row, Sums::from_read(&Snapshot::default(), None, [], AMPLE, Hooks::default()).unwrap());
    }

    /// Adds 1 in the commit `csn`.
    fn add(counters: &mut Counters, row: &[u8], csn: u64) -> bool {
        let (version, value) = (WritePointer(csn), Some(&1_i64.to_be_bytes()[..]));
        let row = &rows::of_add(row, version);
        let write = Write { kind: Kind::Plain, row, version, value, partition: Some(0) };
        counters.follow(CommitNumber(csn), (RowHash::of(row), write), AMPLE, Hooks::default())
    }

    #[test]
    fn eviction_spares_a_read_counter_and_frees_all_memory() {
        let [read, unread, long] = [&b"a"[..], b"b", &[b'c'; 99]].map(|key| Table::new("t").row(key).unwrap());
        let mut counters = Counters::default();
        [&read, &unread, &long].into_iter().for_each(|row| insert(&mut counters, row));
        assert!((1..100).all(|csn| add(&mut counters, &read, csn)));
        counters.sum(&read, CommitNumber(1));
        counters.shrink_to(counters.memory() - 1);
        assert_eq!([&read, &unread, &long].map(|row| counters.contains(row)), [true, false, true]);
        assert!(add(&mut counters, &read, 100));
        assert_eq!(counters.sum(&read, CommitNumber(100)).unwrap().unwrap().value.unwrap(), 100_i64.to_be_bytes());
        counters.shrink_to(0);
        assert_eq!((counters.memory(), counters.contains(&read)), (0, false));
    }

    #[test]
    fn counters_with_one_hash_never_share_a_sum() {
        let (table, mut seen) = (Table::new("t"), HashMap::new());
        let mut rows = (0_u32..).map(|key| table.row(&key.to_le_bytes()).unwrap());
        let pair = rows.find_map(|row| Some((seen.insert(RowHash::of(&row), row.clone())?, row)));
        let (first, second) = pair.unwrap();
        let mut counters = Counters::default();
        insert(&mut counters, &first);
        assert!(!add(&mut counters, &second, 1) && counters.sum(&second, CommitNumber(1)).is_none());
        assert_eq!(counters.sum(&first, CommitNumber(1)), Some(None));
        insert(&mut counters, &second);
        assert!(!add(&mut counters, &first, 2));
        counters.shrink_to(counters.memory() - 1);
        assert_eq!([&first, &second].map(|row| counters.contains(row)), [false, true], "the first has missed an add");
    }
}
