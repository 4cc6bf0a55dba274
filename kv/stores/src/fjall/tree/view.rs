//! The memtables and tables that a reader sees. A view never changes, apart from the content of its active memtable.

use std::ops::Bound;
use std::sync::Arc;

use lsm_tree::table::filter::standard_bloom::Builder;
use lsm_tree::{AbstractTree, InternalValue, Memtable, MemtableId, SeqNo, Slice, Table};

use super::super::rows::{Entries, KeyBounds};

/// Tables whose keys do not overlap, in the order of their keys.
type Run = Vec<Table>;

/// Merges the tables with the older of two memtables, or with the only memtable, and with a newer memtable.
type Merge = dyn Fn(Arc<Memtable>, Option<Arc<Memtable>>, (Bound<Slice>, Bound<Slice>)) -> Entries + Send + Sync;

pub(in crate::fjall) struct View {
    pub(super) active: Arc<Memtable>,
    /// The memtable before `active`, until its flush has succeeded.
    pub(super) sealed: Option<Arc<Memtable>>,
    pub tables: Arc<Tables>,
}

/// The tables of one manifest.
pub(in crate::fjall) struct Tables {
    /// The runs of each level. Levels and runs are in order from new to old.
    levels: Vec<Vec<Run>>,
    /// `lsm-tree` does not export the type of its list of tables, so only a closure can keep that list.
    merge: Box<Merge>,
    /// The size of all tables, without their indexes and filters.
    pub bytes: u64,
}

impl Tables {
    /// The current tables of the library's tree.
    pub(super) fn of(files: &lsm_tree::AnyTree) -> Tables {
        let version = files.current_version();
        let levels = version.iter_levels().map(|level| level.iter().map(|run| run.to_vec()).collect()).collect();
        let bytes = version.iter_levels().map(|level| level.size()).sum();
        let listed = files.get_version_history_lock().latest_version();
        let merge = move |older, newer: Option<Arc<Memtable>>, bounds| -> Entries {
            let mut listed = listed.clone();
            listed.active_memtable = older;
            let newer = newer.map(|memtable| (memtable, SeqNo::MAX));
            let entries = lsm_tree::Tree::create_internal_range(listed, &bounds, SeqNo::MAX, newer);
            Box::new(entries.map(|entry| entry.map(|entry| (entry.key.user_key, entry.value))))
        };
        Tables { levels, merge: Box::new(merge), bytes }
    }

    pub fn iter(&self) -> impl Iterator<Item = &Table> {
        self.runs().flatten()
    }

    fn runs(&self) -> impl Iterator<Item = &Run> {
        self.levels.iter().flatten()
    }

    /// The number of runs, each of which a read of a range has to search.
    pub fn run_count(&self) -> usize {
        self.runs().count()
    }

    /// The number of tables in level 0, to which each flush adds a table.
    pub(super) fn flushed_count(&self) -> usize {
        self.levels[0].iter().map(Vec::len).sum()
    }

    pub(super) fn level_bytes(&self) -> Vec<u64> {
        let bytes_of = |level: &Vec<Run>| level.iter().flatten().map(|table| table.metadata.file_size).sum();
        self.levels.iter().map(bytes_of).collect()
    }

    /// The position up to which the tables have all batches.
    pub(super) fn position(&self) -> u64 {
        self.iter().map(|table| table.get_highest_seqno() + 1).max().unwrap_or(0)
    }

    /// The durable value of a key. `hash` is the key's [`key_hash`].
    pub fn get(&self, key: &[u8], hash: u64) -> lsm_tree::Result<Option<Slice>> {
        for run in self.runs() {
            let index = run.partition_point(|table| table.metadata.key_range.max().as_slice() < key);
            if let Some(table) = run.get(index).filter(|table| table.metadata.key_range.min().as_slice() <= key)
                && let Some(entry) = table.get(key, SeqNo::MAX, hash)?
            {
                return Ok(value_of(entry));
            }
        }
        Ok(None)
    }
}

/// The hash that the tables' Bloom filters use for a key.
pub(in crate::fjall) fn key_hash(key: &[u8]) -> u64 {
    Builder::get_hash(key)
}

fn value_of(entry: InternalValue) -> Option<Slice> {
    (!entry.is_tombstone()).then_some(entry.value)
}

impl View {
    /// The memtables, from new to old.
    pub fn memtables(&self) -> impl Iterator<Item = &Arc<Memtable>> {
        [&self.active].into_iter().chain(&self.sealed)
    }

    /// The ID of the oldest memtable that is not flushed yet. Memtables are numbered without gaps.
    pub fn oldest_memtable(&self) -> MemtableId {
        self.sealed.as_ref().unwrap_or(&self.active).id()
    }

    pub fn get(&self, key: &[u8]) -> lsm_tree::Result<Option<Slice>> {
        match self.memtables().find_map(|memtable| memtable.get(key, SeqNo::MAX)) {
            Some(entry) => Ok(value_of(entry)),
            None => self.tables.get(key, key_hash(key)),
        }
    }

    pub(super) fn range(self: Arc<View>, (lower, upper): KeyBounds<'_>) -> Entries {
        let bounds = (lower.map(Slice::from), upper.map(Slice::from));
        let active = Arc::clone(&self.active);
        let entries = match &self.sealed {
            Some(sealed) => (self.tables.merge)(Arc::clone(sealed), Some(active), bounds),
            None => (self.tables.merge)(active, None, bounds),
        };
        Box::new(EntriesOfView { entries, _view: self })
    }
}

/// Keeps a view referenced while its entries are read, so that the worker can tell when the view is unused.
struct EntriesOfView {
    entries: Entries,
    _view: Arc<View>,
}

impl Iterator for EntriesOfView {
    type Item = lsm_tree::Result<(Slice, Slice)>;

    fn next(&mut self) -> Option<Self::Item> {
        self.entries.next()
    }
}

impl DoubleEndedIterator for EntriesOfView {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.entries.next_back()
    }
}
