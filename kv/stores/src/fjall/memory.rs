//! Keeps the store's memory independent of the size of its data, and chooses the options of fjall's tables.
//!
//! | what fjall holds | its bound |
//! |---|---|
//! | the active memtable | the size at which `writes.rs` seals it |
//! | sealed memtables | four, at which fjall stops writes until one is flushed |
//! | flushed memtables, and the indexes of replaced tables | [`release_replaced`], or else the next sealing |
//! | the indexes and Bloom filters of level 0 | 30 runs, at which fjall stops writes; a compaction starts at four |
//! | blocks of rows, and the indexes and Bloom filters of all other levels | the cache |
//!
//! The journal takes no memory beyond the memtables. Below level 0, an index or a filter is split into parts of 4 KiB,
//! and only the list of the parts stays outside the cache. A part that was evicted therefore costs one small read. The
//! cache prefers blocks that are used repeatedly, so blocks of rows that are read once do not displace those parts.

use fjall::config::{BlockSizePolicy, CompressionPolicy, PartitioningPolicy, PinningPolicy};
use fjall::{AbstractTree, Keyspace, KeyspaceCreateOptions, SeqNo};

/// The default size of the cache for blocks of the store's files. Indexes and Bloom filters take about 1 % of the files
/// and 10 bits for each row, so this cache holds those of 2 GB with room to spare.
pub const CACHE_BYTES_DEFAULT: u64 = 64 << 20;
/// The size of a block of rows. A get reads and checks a whole block, and a scan makes a system call for each block.
const BLOCK_BYTES: u32 = 4 << 10;
/// The first level whose indexes and filters are split into parts. fjall moves tables down without rewriting them, so
/// with a higher level here, the whole indexes of rows that are inserted in order would all stay in memory.
const FIRST_SPLIT_LEVEL: usize = 1;

/// The options of a new store. fjall saves them, so an existing store keeps the options with which it was created.
pub(super) fn keyspace_options() -> KeyspaceCreateOptions {
    // The last entry of a policy holds for all further levels.
    let is_split = Vec::from_iter((0..=FIRST_SPLIT_LEVEL).map(|level| level == FIRST_SPLIT_LEVEL));
    KeyspaceCreateOptions::default()
        .data_block_size_policy(BlockSizePolicy::all(BLOCK_BYTES))
        // fjall would compress its lower levels and the result of every rewrite. A get that misses the cache would then
        // decompress a whole block for one row.
        .data_block_compression_policy(CompressionPolicy::disabled())
        .index_block_partitioning_policy(PartitioningPolicy::new(is_split.clone()))
        .filter_block_partitioning_policy(PartitioningPolicy::new(is_split))
        // Pinning keeps the indexes and filters that are not split out of the cache. After an eviction, one lookup
        // would read such an index or filter again whole.
        .index_block_pinning_policy(PinningPolicy::all(true))
        .filter_block_pinning_policy(PinningPolicy::all(true))
}

/// Frees the memtables that fjall has flushed, and the tables that its compactions have replaced.
///
/// fjall keeps them for its snapshots until it seals the next memtable. This store uses no snapshots, as `rewrite.rs`
/// explains, and an open iterator holds on to its own memtables and tables.
pub(super) fn release_replaced(rows: &Keyspace) {
    if rows.tree.version_free_list_len() > 0 {
        // This fails if an old manifest cannot be deleted. That does no harm, and the next call tries again.
        rows.tree.get_version_history_lock().maintenance(rows.path(), SeqNo::MAX).ok();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use lsm_tree::compaction::Leveled;
    use seriatim_core::feed::Timeline;

    use super::super::FjallStore;
    use super::*;
    use crate::Durability;
    use crate::partitions::{Header, Layout, Partitions};

    #[test]
    fn compacted_tables_keep_no_filter_or_whole_index_in_memory() {
        let directory = tempfile::tempdir().unwrap();
        let store = FjallStore::open(&directory, Durability::Process).unwrap();
        let tree = &store.rows.tree;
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

    #[test]
    fn next_write_frees_a_flushed_memtable() {
        let directory = tempfile::tempdir().unwrap();
        let store = FjallStore::open(&directory, Durability::Process).unwrap();
        let [old, new] = [1, 2].map(|number| Header::draft(Timeline(number)));
        store.create(Layout::Two, b"manifest", &[0], old).unwrap();
        let memtable = Arc::downgrade(&store.rows.tree.active_memtable());
        store.rows.tree.flush_active_memtable(0).unwrap();
        assert_ne!(memtable.strong_count(), 0);
        store.replace_header(0, old, new).unwrap();
        assert_eq!(memtable.strong_count(), 0);
    }
}
