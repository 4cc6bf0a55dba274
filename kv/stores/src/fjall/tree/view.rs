//! The memtables and tables that a reader sees. A view never changes, apart from the content of its active memtable.

use std::collections::BTreeMap;
use std::sync::Arc;

use lsm_tree::{AbstractTree, InternalValue, MemtableId, SeqNo, Slice, Table, TableId};

use super::super::damage::loss::{Barrier, Losses};
use super::super::rows::{Entries, KeyBounds};
use super::super::table_file::key_hash;
use super::failure::ReadFailure;
use super::memtable::Memtable;
use super::merged::Merged;
use crate::partitions::Order;

/// Tables whose keys do not overlap, in the order of their keys.
pub(super) type Run = Vec<Table>;

#[derive(Clone)]
pub(in crate::fjall) struct View {
    pub(super) active: Arc<Memtable>,
    /// The memtable before `active`, until its flush has succeeded.
    pub(super) sealed: Option<Arc<Memtable>>,
    pub tables: Arc<Tables>,
    pub losses: Arc<Losses>,
}

/// The tables of one manifest.
pub(in crate::fjall) struct Tables {
    /// All runs, from new to old.
    pub(super) runs: Vec<Run>,
    /// The number of runs in each level.
    levels: Vec<usize>,
    /// The size of all tables, without their indexes and filters.
    pub bytes: u64,
}

impl Tables {
    /// The current tables of the library's tree.
    pub(super) fn of(files: &lsm_tree::AnyTree) -> Tables {
        let version = files.current_version();
        let runs: Vec<Run> = version.iter_levels().flat_map(|level| level.iter().map(|run| run.to_vec())).collect();
        let is_in_order = |run: &Run| run.is_sorted_by_key(|table| table.metadata.key_range.max().as_slice());
        debug_assert!(runs.iter().all(is_in_order), "a lookup searches a run by the tables' last keys");
        let levels = version.iter_levels().map(|level| level.run_count()).collect();
        let bytes = version.iter_levels().map(|level| level.size()).sum();
        Tables { runs, levels, bytes }
    }

    pub fn iter(&self) -> impl Iterator<Item = &Table> {
        self.runs.iter().flatten()
    }

    pub(super) fn ids(&self) -> Vec<TableId> {
        self.iter().map(Table::id).collect()
    }

    /// The number of runs, each of which a read of a range has to search.
    pub fn run_count(&self) -> usize {
        self.runs.len()
    }

    /// The runs of level 0, to which each flush adds a table.
    pub(super) fn flushed_runs(&self) -> &[Run] {
        &self.runs[..self.levels[0]]
    }

    /// The number of tables in level 0.
    pub(super) fn flushed_count(&self) -> usize {
        self.flushed_runs().iter().map(Vec::len).sum()
    }

    /// The number of levels from the first level below level 0 that has tables, down to the last level. At least 1.
    pub(super) fn lower_levels(&self) -> usize {
        self.levels[1..].iter().skip_while(|runs| **runs == 0).count().max(1)
    }

    pub(super) fn level_bytes(&self) -> Vec<u64> {
        let mut runs = self.runs.iter();
        let bytes_of = |count: &usize| runs.by_ref().take(*count).flatten().map(|table| table.metadata.file_size).sum();
        self.levels.iter().map(bytes_of).collect()
    }

    pub(super) fn bytes_of(&self, ids: &[TableId]) -> u64 {
        self.iter().filter(|table| ids.contains(&table.id())).map(|table| table.metadata.file_size).sum()
    }

    /// Whether any of these tables has a removal.
    pub(super) fn have_removals(&self, ids: &[TableId]) -> bool {
        self.iter().any(|table| table.metadata.tombstone_count > 0 && ids.contains(&table.id()))
    }

    /// The position up to which the tables have all batches.
    pub fn position(&self) -> u64 {
        self.iter().map(|table| table.get_highest_seqno() + 1).max().unwrap_or(0)
    }

    /// The newest durable entry of a key, which may be a removal. `hash` is the key's [`key_hash`].
    pub fn entry(&self, key: &[u8], hash: u64) -> lsm_tree::Result<Option<InternalValue>> {
        entry_in(&self.runs, key, hash)
    }

    /// The newest durable entry of each key within these bounds, which may be a removal.
    pub fn entries(&self, bounds: KeyBounds<'_>) -> lsm_tree::Result<Vec<InternalValue>> {
        let mut newest = BTreeMap::new();
        for table in self.iter().filter(|table| table.metadata.key_range.overlaps_with_bounds(&bounds)) {
            for entry in table.range((bounds.0.map(Slice::from), bounds.1.map(Slice::from))) {
                let entry = entry?;
                newest.entry(entry.key.user_key.clone()).or_insert(entry);
            }
        }
        Ok(newest.into_values().collect())
    }
}

/// The newest entry of a key in these runs.
#[inline]
pub(super) fn entry_in(runs: &[Run], key: &[u8], hash: u64) -> lsm_tree::Result<Option<InternalValue>> {
    for run in runs {
        let index = run.partition_point(|table| table.metadata.key_range.max().as_slice() < key);
        if let Some(table) = run.get(index).filter(|table| table.metadata.key_range.min().as_slice() <= key)
            && let Some(entry) =
                table.get(key, SeqNo::MAX, hash).map_err(|error| ReadFailure::among(error, || vec![table.id()]))?
        {
            return Ok(Some(entry));
        }
    }
    Ok(None)
}

pub(in crate::fjall) fn value_of(entry: Option<InternalValue>) -> Option<Slice> {
    entry.filter(|entry| !entry.is_tombstone()).map(|entry| entry.value)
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

    /// The newest entry of a key, which may be a removal, and may be older than a lost entry.
    pub fn entry(&self, key: &[u8]) -> lsm_tree::Result<Option<InternalValue>> {
        match self.memtables().find_map(|memtable| memtable.get(key)) {
            Some(entry) => Ok(Some(entry)),
            None => self.tables.entry(key, key_hash(key)),
        }
    }

    /// The value in the newest `entry` of a key. Fails if a newer entry may have been lost.
    ///
    /// A removal proves nothing, because garbage collection may have removed an outdated value in place of the lost
    /// one.
    #[inline]
    pub fn trusted(&self, key: &[u8], entry: Option<InternalValue>) -> lsm_tree::Result<Option<Slice>> {
        let number = entry.as_ref().filter(|entry| !entry.is_tombstone()).map_or(0, |entry| entry.key.seqno);
        match self.losses.newer_than(key, number) {
            Some(lost) => Err(ReadFailure::Lost(lost).into()),
            None => Ok(value_of(entry)),
        }
    }

    /// With a `barrier`, the entries end in an error there.
    pub(super) fn range(self: Arc<View>, bounds: KeyBounds<'_>, order: Order, barrier: Option<Barrier>) -> Entries {
        let merged = MergedView::new(self, |view| {
            Merged::new(view.memtables().map(Arc::as_ref), &view.tables.runs, bounds, order)
        });
        Box::new(EntriesOfView { merged, order, barrier: barrier.map(Box::new) })
    }
}

self_cell::self_cell!(
    /// Keeps a view referenced while its entries are read, so that the worker can tell when the view is unused.
    struct MergedView {
        owner: Arc<View>,
        #[not_covariant]
        dependent: Merged,
    }
);

struct EntriesOfView {
    merged: MergedView,
    order: Order,
    barrier: Option<Box<Barrier>>,
}

impl EntriesOfView {
    #[inline]
    fn next_entry(&mut self) -> lsm_tree::Result<Option<(Slice, Slice)>> {
        let found = self.merged.with_dependent_mut(|_, merged| merged.next_entry())?;
        if let Some(barrier) = &self.barrier {
            let key = found.as_ref().map(|entry| &entry.key.user_key[..]);
            let (is_reached, lost) = match self.order {
                Order::Ascending => (key.is_none_or(|key| key >= &barrier.first.0[..]), &barrier.first.1),
                Order::Descending => (key.is_none_or(|key| key <= &barrier.last.0[..]), &barrier.last.1),
            };
            if is_reached {
                return Err(ReadFailure::Lost(lost.clone()).into());
            }
        }
        Ok(found.map(|entry| (entry.key.user_key, entry.value)))
    }
}

impl Iterator for EntriesOfView {
    type Item = lsm_tree::Result<(Slice, Slice)>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_entry().transpose()
    }
}
