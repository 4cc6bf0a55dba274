//! Keeps the store's memory independent of the size of its data, and chooses the options of its tables.
//!
//! | what the store holds | its bound |
//! |---|---|
//! | memtables | twice [`Sizes::memtable_bytes`] |
//! | the indexes and Bloom filters of level 0 | the tables at which `tree/schedule.rs` stops writes |
//! | blocks of rows, and the indexes and Bloom filters of all other levels | the cache |
//!
//! Below level 0, an index or a filter is split into parts of 4 KiB, and only the list of the parts stays outside the
//! cache. A part that was evicted therefore costs one small read. The cache prefers blocks that are used repeatedly, so
//! blocks of rows that are read once do not displace those parts.

use std::path::Path;
use std::sync::Arc;

use lsm_tree::config::{BlockSizePolicy, CompressionPolicy, PartitioningPolicy, PinningPolicy};
use lsm_tree::{Cache, Config, DescriptorTable};

/// The default size of the cache for blocks of the store's files. Indexes and Bloom filters take about 1 % of the files
/// and 10 bits for each row, so this cache holds those of 2 GB with room to spare.
pub const CACHE_BYTES_DEFAULT: u64 = 64 << 20;
/// The size of a block of rows. A get reads and checks a whole block, and a scan makes a system call for each block.
pub(super) const BLOCK_BYTES: u32 = 4 << 10;
/// The first level whose indexes and filters are split into parts. Tables are moved down without being rewritten, so
/// with a higher level here, the whole indexes of rows that are inserted in order would all stay in memory.
const FIRST_SPLIT_LEVEL: usize = 1;

/// The size at which a store flushes its memtable.
const MEMTABLE_BYTES: u64 = 32 << 20;
/// The most table files that a store keeps open.
const OPEN_TABLES_MAX: usize = 900;

/// The memory that a store may use.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// The size of the cache for blocks of the store's files.
    pub cache_bytes: u64,
    /// The size at which a store flushes its memtable. Its tables have up to about twice that size.
    pub memtable_bytes: u64,
    /// The memory of the machine or container, in which the page cache keeps the store's files.
    pub machine_bytes: u64,
}

impl Default for Sizes {
    fn default() -> Sizes {
        Sizes { cache_bytes: CACHE_BYTES_DEFAULT, memtable_bytes: MEMTABLE_BYTES, machine_bytes: u64::MAX }
    }
}

/// The options of a store whose keyspace is in `directory`.
pub(super) fn tree_config(directory: &Path, cache: Arc<Cache>) -> Config {
    // The last entry of a policy holds for all further levels.
    let is_split = Vec::from_iter((0..=FIRST_SPLIT_LEVEL).map(|level| level == FIRST_SPLIT_LEVEL));
    Config::new(directory, Default::default(), Default::default())
        .data_block_size_policy(BlockSizePolicy::all(BLOCK_BYTES))
        // With compression, a get that misses the cache would decompress a whole block for one row.
        .data_block_compression_policy(CompressionPolicy::disabled())
        .index_block_partitioning_policy(PartitioningPolicy::new(is_split.clone()))
        .filter_block_partitioning_policy(PartitioningPolicy::new(is_split))
        // Pinning keeps the indexes and filters that are not split out of the cache. After an eviction, one lookup
        // would read such an index or filter again whole.
        .index_block_pinning_policy(PinningPolicy::all(true))
        .filter_block_pinning_policy(PinningPolicy::all(true))
        .use_cache(cache)
        .use_descriptor_table(Some(Arc::new(DescriptorTable::new(OPEN_TABLES_MAX))))
}

#[cfg(test)]
mod tests {
    use lsm_tree::AbstractTree;
    use lsm_tree::compaction::Leveled;

    use super::*;

    #[test]
    fn compacted_tables_keep_no_filter_or_whole_index_in_memory() {
        let directory = tempfile::tempdir().unwrap();
        let tree =
            tree_config(directory.path(), Arc::new(Cache::with_capacity_bytes(CACHE_BYTES_DEFAULT))).open().unwrap();
        for run in 0..4_u64 {
            for row in 0..500_u64 {
                tree.insert(&(4 * row + run).to_be_bytes()[..], vec![0_u8; 400], run);
            }
            tree.flush_active_memtable(0).unwrap();
        }
        let pinned_bytes = || tree.pinned_filter_size() + tree.pinned_block_index_size();
        assert!(pinned_bytes() > 4_000, "{}", pinned_bytes());
        tree.compact(Arc::new(Leveled::default()), 0).unwrap();
        assert_eq!(tree.l0_run_count(), 0);
        assert!(pinned_bytes() < 500, "{}", pinned_bytes());
    }
}
