//! Lets a point lookup skip the memtables if its key cannot be in them.
//!
//! A memtable has no Bloom filter, and a search there misses the processor's cache at nearly every node.
//! Most rows of a large table were not written lately, and are searched there in vain. So each key has a *slot*, chosen
//! by its hash, which names the last memtable that any key of that slot was written to. Memtables are numbered
//! in the order of their flushes. A key whose slot names a flushed memtable is therefore only in the tables.
//!
//! A writer notes its keys while it holds their partition's lock exclusively, and a reader shares that lock. So no key
//! of the partition is written during a lookup, and the lookup's [`View`] has each key in a memtable or a table.

use lsm_tree::{InternalValue, MemtableId};

use super::table_file::key_hash;
use super::tree::View;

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

impl Unflushed {
    /// Notes the [hashes](key_hash) of keys that were inserted into this memtable, or removed in it.
    pub fn note_writes(&mut self, memtable: MemtableId, hashes: &[u64]) {
        if self.last_memtable.is_empty() {
            // Nothing is known about earlier writes, such as those that were replayed from a journal.
            self.last_memtable = vec![memtable as u32; SLOTS];
        }
        for hash in hashes {
            self.last_memtable[*hash as usize % SLOTS] = memtable as u32;
        }
    }

    /// Returns the same as `view.entry(key)`, for a key whose writes are all noted.
    pub fn entry(&self, view: &View, key: &[u8]) -> lsm_tree::Result<Option<InternalValue>> {
        let hash = key_hash(key);
        if self.is_flushed(view, hash) { view.tables.entry(key, hash) } else { view.entry(key) }
    }

    fn is_flushed(&self, view: &View, hash: u64) -> bool {
        self.last_memtable.get(hash as usize % SLOTS).is_some_and(|last| u64::from(*last) < view.oldest_memtable())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use seriatim_core::WritePointer;
    use seriatim_core::feed::Timeline;

    use super::super::FjallStore;
    use super::super::memory::Sizes;
    use super::super::space::Space;
    use super::super::tree::{KeyChange, Tree, value_of};
    use super::*;
    use crate::Durability;
    use crate::partitions::{Header, Partition, Position, Put, Query, Read, Step, Store};

    #[test]
    fn lookups_equal_those_of_the_tree_and_skip_memtables() {
        let directory = tempfile::tempdir().unwrap();
        let space = Space::new(directory.path().into()).into();
        let tree = Tree::open(directory.path(), Sizes::default(), space, Box::new(|_| Ok(()))).unwrap();
        let mut unflushed = Unflushed::default();
        let mut random = fastrand::Rng::with_seed(1);
        let mut skips = 0;
        for step in 1..=120_u8 {
            let key = [random.u8(..16)];
            let change = KeyChange { key: key.into(), value: (random.u8(..4) > 0).then(|| [step].into()) };
            unflushed.note_writes(tree.write([change, KeyChange::insert("other", "")]), &[key_hash(&key)]);
            if step % 25 == 0 {
                tree.flush().unwrap();
            }
            if step == 60 {
                unflushed = Unflushed::default();
            }
            let view = tree.view();
            for key in 0..16_u8 {
                let [found, expected] =
                    [unflushed.entry(&view, &[key]), view.entry(&[key])].map(|it| value_of(it.unwrap()));
                assert_eq!(found, expected, "step {step}, key {key}");
                skips += usize::from(unflushed.is_flushed(&view, key_hash(&[key])));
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
        store.create(b"manifest", &PARTITIONS, header).unwrap();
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
            if number % 12 == 0 {
                store.flush();
            }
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
