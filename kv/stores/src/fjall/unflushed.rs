//! Lets a point lookup skip fjall's memtables if its key cannot be in them.
//!
//! A memtable is a skip list without a Bloom filter, so a search misses the processor's cache at nearly every node.
//! Most rows of a large table were not written lately, and are searched there in vain. So each key has a *slot*, chosen
//! by its hash, which names the last memtable that any key of that slot was written to. fjall numbers its memtables
//! without gaps, and flushes them in order. A key whose slot names a flushed memtable is therefore only in the tables.
//!
//! A writer notes its keys while it holds their partition's lock exclusively, and a reader shares that lock. Only
//! sealing and flushing go on during a lookup. [`oldest_memtable`] stays a lower bound meanwhile, and a flush replaces
//! its memtables by their tables in one step.

use fjall::{AbstractTree, Keyspace, SeqNo, Slice};
use lsm_tree::table::filter::standard_bloom::Builder;

/// The number of slots under one lock. All locks together have seven slots for each row of 400 bytes in a full
/// memtable, and take 2 MiB.
const SLOTS: usize = 32 << 10;

/// Which of the keys under one lock may be in a memtable. The default knows nothing, and lets every lookup search them.
#[derive(Default)]
pub(super) struct Unflushed {
    /// For each slot, a memtable's ID that is at least the ID of every memtable with a key of that slot. Empty before
    /// the first write. 32 bits are enough, because the IDs start again whenever the store opens.
    last_memtable: Vec<u32>,
}

/// The hash that fjall's Bloom filters use for a key.
#[derive(Clone, Copy)]
pub(super) struct KeyHash(u64);

impl KeyHash {
    pub fn of(key: &[u8]) -> KeyHash {
        KeyHash(Builder::get_hash(key))
    }

    fn slot(self) -> usize {
        self.0 as usize % SLOTS
    }
}

impl Unflushed {
    /// Notes keys that were inserted or removed. Call this after the write, even if the write has failed.
    pub fn note_writes(&mut self, rows: &Keyspace, keys: &[KeyHash]) {
        let active = rows.tree.active_memtable().id() as u32;
        if self.last_memtable.is_empty() {
            // Nothing is known about earlier writes, such as those that fjall has replayed from its journal.
            self.last_memtable = vec![active; SLOTS];
        }
        for key in keys {
            self.last_memtable[key.slot()] = active;
        }
    }

    /// Returns the same as `rows.get(key)`, for a key whose writes are all noted.
    pub fn get(&self, rows: &Keyspace, key: &[u8]) -> fjall::Result<Option<Slice>> {
        let hash = KeyHash::of(key);
        if !self.is_flushed(rows, hash) {
            return rows.get(key);
        }
        let tables = rows.tree.current_version();
        // Levels, and the runs within a level, are in order from new to old.
        for level in tables.iter_levels() {
            for run in level.iter() {
                if let Some(table) = run.get_for_key(key)
                    && let Some(entry) = table.get(key, SeqNo::MAX, hash.0)?
                {
                    return Ok(if entry.is_tombstone() { None } else { Some(entry.value) });
                }
            }
        }
        Ok(None)
    }

    fn is_flushed(&self, rows: &Keyspace, key: KeyHash) -> bool {
        self.last_memtable.get(key.slot()).is_some_and(|last| u64::from(*last) < oldest_memtable(rows))
    }
}

/// A lower bound of the IDs of the memtables that are not flushed yet.
fn oldest_memtable(rows: &Keyspace) -> u64 {
    // In this order, a memtable that is sealed between the two calls makes the result too low, which is safe.
    let active = rows.tree.active_memtable().id();
    let sealed = rows.tree.sealed_memtable_count();
    active.saturating_sub(sealed as u64)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use seriatim_core::WritePointer;
    use seriatim_core::feed::Timeline;

    use super::super::FjallStore;
    use super::*;
    use crate::Durability;
    use crate::partitions::{Header, Layout, Partition, Partitions, Position, Put, Query, Read, Step};

    #[test]
    fn lookups_equal_those_of_fjall_and_skip_memtables() {
        let directory = tempfile::tempdir().unwrap();
        let store = FjallStore::open(&directory, Durability::Process).unwrap();
        let rows = &store.rows;
        let mut unflushed = Unflushed::default();
        let mut random = fastrand::Rng::with_seed(1);
        let mut skips = 0;
        for step in 1..=120_u8 {
            let key = vec![random.u8(..16)];
            if random.u8(..4) == 0 {
                rows.remove(key.clone()).unwrap();
            } else {
                rows.insert(key.clone(), vec![step]).unwrap();
            }
            unflushed.note_writes(rows, &[KeyHash::of(&key)]);
            if step % 10 == 0 {
                rows.tree.rotate_memtable().unwrap();
            }
            if step % 25 == 0 {
                rows.tree.flush(&rows.tree.get_flush_lock(), 0).unwrap();
            }
            if step == 60 {
                unflushed = Unflushed::default();
            }
            for key in 0..16_u8 {
                assert_eq!(unflushed.get(rows, &[key]).unwrap(), rows.get([key]).unwrap(), "step {step}, key {key}");
                skips += usize::from(unflushed.is_flushed(rows, KeyHash::of(&[key])));
            }
        }
        assert!(skips > 50, "{skips}");
    }

    #[test]
    fn reads_see_every_step_across_flushes_and_a_reopening() {
        // The first and the last partition share a lock.
        const PARTITIONS: [Partition; 3] = [0, 1, 16];
        const ROWS: u8 = 9;
        let partition_of = |row: u8| PARTITIONS[usize::from(row) % PARTITIONS.len()];
        let directory = tempfile::tempdir().unwrap();
        let timeline = Timeline(1);
        let bound = WritePointer(0);
        let at = |writes| Position { writes, ..Position::default() };
        let mut store = FjallStore::open(&directory, Durability::Process).unwrap();
        let header = Header { timeline, position: at(0), bound, undoing: None };
        store.create(Layout::Two, b"manifest", &PARTITIONS, header).unwrap();
        let mut random = fastrand::Rng::with_seed(1);
        let mut positions = BTreeMap::from(PARTITIONS.map(|partition| (partition, at(0))));
        let mut versions = BTreeMap::new();
        for number in 1..=60_u32 {
            let written_row = random.u8(..ROWS);
            let partition = partition_of(written_row);
            let version = WritePointer(number.into());
            let value = (random.u8(..4) > 0).then_some(&b"value"[..]);
            let row = [written_row];
            let overwrites = vec![Put { row: &row, version, value }];
            let to = at(number);
            let from = positions.insert(partition, to).unwrap();
            let step =
                Step { partition, timeline, from, to, puts: Vec::new(), overwrites, removals: Vec::new(), bound };
            assert_eq!(store.apply(&[step]).unwrap()[0].unwrap().position, to);
            versions.insert(written_row, value.map(|_| version));
            if number % 5 == 0 {
                store.rows.tree.rotate_memtable().unwrap();
            }
            if number % 12 == 0 {
                store.rows.tree.flush(&store.rows.tree.get_flush_lock(), 0).unwrap();
            }
            // The last steps are only in the journal now, and the tables have older values of their rows.
            if number == 33 {
                drop(store);
                store = FjallStore::open(&directory, Durability::Process).unwrap();
            }
            for row in 0..ROWS {
                let query = Query::Row { row: vec![row], at_most: WritePointer::MAX, limit: 1 };
                let answers = store.read(&[Read { partition: partition_of(row), query }]).unwrap();
                let found = answers[0].page.rows.first().map(|found| found.versions.newest[0].pointer);
                assert_eq!(found, versions.get(&row).copied().flatten(), "step {number}, row {row}");
            }
        }
    }
}
