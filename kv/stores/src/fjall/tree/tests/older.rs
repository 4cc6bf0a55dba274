//! Tests with tables that are compressed, or have several entries for a key.

use lsm_tree::config::CompressionPolicy;
use lsm_tree::{AbstractTree, Cache, CompressionType};

use super::super::super::memory::tree_config;
use super::*;

/// Gives an empty tree a table with all these entries, even if some have the same key. Returns the table's path.
fn write_table(
    keyspace: &Path,
    compression: CompressionType,
    entries: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>,
) -> PathBuf {
    let config = tree_config(keyspace, Arc::new(Cache::with_capacity_bytes(SIZES.cache_bytes)));
    let files = config.data_block_compression_policy(CompressionPolicy::all(compression)).open().unwrap();
    for ((key, value), number) in entries.into_iter().zip(0..) {
        files.insert(key, value, number);
    }
    files.flush_active_memtable(0).unwrap();
    table_path(keyspace, files.next_table_id() - 1)
}

#[test]
fn purge_keeps_a_compressed_table_small() {
    let directory = tempfile::tempdir().unwrap();
    let rows = (0..1_000_u32).map(|key| (key.to_be_bytes().to_vec(), vec![1; 1_000]));
    let file_bytes = write_table(directory.path(), CompressionType::Lz4, rows).metadata().unwrap().len();
    let (worker, tree) = open_without_thread(directory.path(), SIZES);
    let bytes_before = tree.view().tables.bytes;
    (0..100_u32).for_each(|key| write(&tree, KeyChange::remove(key.to_be_bytes())).unwrap());
    worker.flush().unwrap();
    worker.room_max.store(2 * file_bytes, Ordering::Relaxed);
    assert!(worker.purge().unwrap());
    assert!(tree.view().tables.bytes < bytes_before, "{} of {bytes_before}", tree.view().tables.bytes);
    assert_eq!(content(&tree), BTreeMap::from_iter((100..1_000).map(|key| (key, vec![1; 1_000]))));
}

#[test]
fn damage_brings_no_older_entry_of_a_record_back() {
    let store = tempfile::tempdir().unwrap();
    let (keyspace, _) = open_in_store(store.path());
    // Each entry fills a block, and the newer entry comes first in the table.
    let entries = [1, 2].map(|byte| (record_key(b"u"), vec![byte; 5_000]));
    let table = write_table(&keyspace, CompressionType::None, entries);
    let tree = open(&keyspace, SIZES);
    put(&tree, 0, b"makes the worker save the spare keys");
    tree.flush().unwrap();
    let mut content = fs::read(&table).unwrap();
    content[1_000] ^= 1;
    fs::write(table, content).unwrap();
    tree.verify().unwrap();
    assert!(tree.damage_found_at().is_some());
    assert_eq!(tree.get(&record_key(b"u")).unwrap().map(|value| value[0]), Some(2));
}
