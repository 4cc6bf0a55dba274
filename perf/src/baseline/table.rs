//! The memory baseline for deciding a transaction: looks up every change ID in a hash table, then stores it.
//!
//! The table has the size and layout of the sequencer's conflict index. Each bucket is one 64-byte cache line with four
//! IDs, their commit numbers as offsets from a base, and the highest commit number evicted. Like the index it uses huge
//! pages, but it is single-threaded and does no locking or software prefetching.

use bytemuck::{Pod, Zeroable};
use memmap2::MmapMut;
use seriatim_core::ChangeId;
use seriatim_load::keys::Keys;

const SLOTS: usize = 4;
/// Change IDs per transaction while the table is prefilled.
const FILL_WRITES: u32 = 64;

#[derive(Clone, Copy, Pod, Zeroable)]
#[repr(C, align(64))]
struct Bucket {
    mark: u64,
    base: u64,
    /// Distance of the commit from the base; 0 = no id.
    distances: [u32; SLOTS],
    ids: [u64; SLOTS],
}

/// A single-threaded equivalent of the conflict index.
pub struct Table {
    /// The array of buckets.
    memory: MmapMut,
    commits: u64,
    probes: u64,
    conflicts: u64,
}

impl Table {
    /// Creates a table of at most `bytes`, at least half filled with random IDs.
    ///
    /// # Panics
    /// If the memory cannot be allocated.
    pub fn half_full(bytes: usize, seed: u64) -> Table {
        let buckets = 1 << (bytes / size_of::<Bucket>()).max(1).ilog2();
        let memory = MmapMut::map_anon(buckets * size_of::<Bucket>()).expect("there is memory for the table");
        #[cfg(target_os = "linux")]
        let _ = memory.advise(memmap2::Advice::HugePage);
        let mut table = Table { memory, commits: 0, probes: 0, conflicts: 0 };
        let mut keys = Keys::new(seed, u64::MAX, FILL_WRITES);
        // Insert IDs for three quarters of the slots. Full buckets evict, so fewer remain.
        for _ in 0..(buckets * SLOTS * 3 / 4).div_ceil(FILL_WRITES as usize) {
            table.transaction(&keys.next_set().writes);
        }
        table.probes = 0;
        table
    }

    /// Looks up all IDs, then stores them under the next commit number. Returns how many were present.
    pub fn transaction(&mut self, ids: &[ChangeId]) -> u64 {
        let mut found = 0;
        let buckets: &mut [Bucket] = bytemuck::cast_slice_mut(&mut self.memory);
        let mask = buckets.len() - 1;
        let place = |id: &ChangeId| id.0 as usize & mask;
        for id in ids {
            let bucket = &buckets[place(id)];
            found += u64::from(bucket.find(*id).is_some_and(|csn| csn > bucket.mark));
        }
        self.commits += 1;
        for id in ids {
            buckets[place(id)].store(*id, self.commits);
        }
        self.probes += ids.len() as u64;
        self.conflicts += found;
        found
    }

    /// IDs that were looked up and stored since the table was filled.
    pub fn probes(&self) -> u64 {
        self.probes
    }

    /// Share of the slots that hold an ID.
    pub fn fill(&self) -> f64 {
        let filled = |bucket: &Bucket| bucket.distances.iter().filter(|distance| **distance != 0).count();
        let buckets: &[Bucket] = bytemuck::cast_slice(&self.memory);
        buckets.iter().map(filled).sum::<usize>() as f64 / (buckets.len() * SLOTS) as f64
    }

    /// Bytes of the table.
    pub fn bytes(&self) -> usize {
        self.memory.len()
    }
}

impl Bucket {
    fn find(&self, id: ChangeId) -> Option<u64> {
        let slot = (0..SLOTS).find(|slot| self.ids[*slot] == id.0 && self.distances[*slot] != 0)?;
        Some(self.base + u64::from(self.distances[slot]))
    }

    fn store(&mut self, id: ChangeId, csn: u64) {
        if self.distances == [0; SLOTS] {
            self.base = csn - 1;
        }
        let distances = &mut self.distances;
        let is_id = |slot: &usize| self.ids[*slot] == id.0 && distances[*slot] != 0;
        let free = || distances.iter().position(|distance| *distance == 0);
        let slot = (0..SLOTS).find(is_id).or_else(free).unwrap_or_else(|| {
            let oldest = (0..SLOTS).min_by_key(|slot| distances[*slot]).expect("a bucket has slots");
            self.mark = self.base + u64::from(distances[oldest]);
            oldest
        });
        self.ids[slot] = id.0;
        self.distances[slot] = (csn - self.base) as u32;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_full_table_probes_and_stores_every_id() {
        let mut table = Table::half_full(1 << 20, 7);
        assert_eq!((table.bytes(), table.probes(), size_of::<Bucket>()), (1 << 20, 0, 64));
        assert!(table.fill() >= 0.5, "{}", table.fill());
        let mut keys = Keys::new(8, u64::MAX, 4);
        for _ in 0..100 {
            let ids = keys.next_set().writes.clone();
            assert_eq!(table.transaction(&ids), 0, "the IDs are new");
            assert_eq!(table.transaction(&ids), 4, "the IDs were stored");
        }
        assert_eq!(table.probes(), 800);
    }

    #[test]
    fn full_bucket_evicts_its_oldest_id() {
        let mut bucket = Bucket::zeroed();
        (1..=5).for_each(|csn| bucket.store(ChangeId(100 + csn), csn));
        assert_eq!((bucket.find(ChangeId(101)), bucket.mark), (None, 1));
        assert_eq!((2..=5).map(|csn| bucket.find(ChangeId(100 + csn))).collect::<Vec<_>>(), [2, 3, 4, 5].map(Some));
        bucket.store(ChangeId(102), 9);
        assert_eq!(bucket.find(ChangeId(102)), Some(9));
    }
}
