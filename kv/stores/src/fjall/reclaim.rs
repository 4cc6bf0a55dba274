//! Decides when a store gives the space of removed versions back, by a *rewrite* of all its tables.
//!
//! A store that is written to needs no help, because it compacts as new tables arrive. So the store counts its *waste*:
//! the bytes that were removed, less the bytes that were written since. The tables are rewritten once the waste is half
//! of their size. The cost of a rewrite is therefore in proportion to the waste, and rows that are only overwritten
//! cause none.
//!
//! A rewrite also speeds reads up. The tables form several sorted *runs*, and a read of a range searches them all. So
//! each search beyond the first counts as waste too, and a store that is mostly read ends up with one run. A point
//! lookup counts as nothing, because Bloom filters spare it the other runs.
//!
//! The count is lost when the store closes, and when a rewrite gives up. A cleaning pass makes up for that: it measures
//! how much of the files is obsolete.

use std::ops::Bound::Unbounded;
use std::sync::Mutex;

use super::rows::Rows;
use super::tree::Tree;
use crate::lock;

/// The least waste that starts a rewrite by itself.
const WASTE_BYTES_MIN: u64 = 8 << 20;
/// The same on a volume that is nearly full, whatever the size of the tables.
const URGENT_WASTE_BYTES: u64 = 256 << 10;
/// The waste that one needless search of a run counts as: an estimate of half the bytes that a rewrite handles in the
/// same time. Reads then start a rewrite when their needless searches have cost about as much as the rewrite will.
const SEARCH_BYTES: u64 = 512;
/// The size of the tables above which reads start no rewrite, because it would need much space and free none.
const READ_REWRITE_BYTES_MAX: u64 = 4 << 30;
/// The least obsolete bytes for which a cleaning pass rewrites the tables.
const OBSOLETE_BYTES_MIN: u64 = 1 << 20;
/// A cleaning pass rewrites the tables only if at least one in this many of their bytes is obsolete.
const OBSOLETE_ONE_IN: u64 = 10;
/// A cleaning pass asks its caller whether to go on each time that it has measured this many bytes.
const ASK_EVERY_BYTES: u64 = 16 << 20;

#[derive(Default)]
pub(super) struct Reclaimer {
    waste_bytes: Mutex<u64>,
}

impl Reclaimer {
    /// Counts the keys and values that a batch has written and removed, and starts a rewrite if that is due.
    pub fn note_change(&self, tree: &Tree, written_bytes: u64, removed_bytes: u64) {
        let mut waste_bytes = lock(&self.waste_bytes);
        *waste_bytes = (*waste_bytes + removed_bytes).saturating_sub(written_bytes);
        if is_rewrite_due(tree, *waste_bytes) {
            *waste_bytes = 0;
            tree.begin_rewrite();
        }
    }

    /// Counts the needless searches of this many reads, and starts a rewrite if that is due. Reads count as nothing
    /// while a rewrite is under way, and after a rewrite has failed, as on a nearly full disk.
    pub fn note_reads(&self, tree: &Tree, reads: u64) {
        let view = tree.view();
        let needless_runs = view.tables.run_count().saturating_sub(1) as u64;
        if needless_runs > 0 && view.tables.bytes <= READ_REWRITE_BYTES_MAX && !tree.is_rewrite_pointless() {
            self.note_change(tree, 0, reads * needless_runs * SEARCH_BYTES);
        }
    }

    /// Rewrites the tables if a fair part of them is obsolete, and waits for that until `is_stopping` returns true.
    pub fn clean(&self, tree: &Tree, is_stopping: &mut dyn FnMut() -> bool) {
        if !tree.await_rewrite(is_stopping) {
            return;
        }
        let measured = loop {
            let replacements = tree.replacements();
            let measured = is_much_obsolete(tree, is_stopping);
            // The worker may have deleted a table that the measurement had yet to read.
            if measured.is_ok() || !tree.await_replacement(&[], replacements) {
                break measured;
            }
        };
        match measured {
            Ok(true) => {
                *lock(&self.waste_bytes) = 0;
                tree.begin_rewrite();
                tree.await_rewrite(is_stopping);
            }
            Ok(false) => {}
            Err(error) => tracing::warn!(
                "cannot measure the embedded store: {error}; check its disk, then run `seriatim tables clean`"
            ),
        }
    }
}

fn is_rewrite_due(tree: &Tree, waste_bytes: u64) -> bool {
    let is_half_waste = waste_bytes >= WASTE_BYTES_MIN && waste_bytes >= tree.view().tables.bytes / 2;
    is_half_waste || (waste_bytes >= URGENT_WASTE_BYTES && tree.space().is_nearly_full())
}

/// Reads the whole store, to compare the bytes of all its entries with the bytes of those that a read can return. The
/// sizes of the files would not do for that, because some tables are compressed. Returns false if it is stopped.
fn is_much_obsolete(tree: &Tree, is_stopping: &mut dyn FnMut() -> bool) -> lsm_tree::Result<bool> {
    let bytes_of = |key: &[u8], value: &[u8]| (key.len() + value.len()) as u64;
    let view = arc_swap::Guard::into_inner(tree.view());
    let unflushed = view.memtables().flat_map(|memtable| memtable.iter());
    let mut stored_bytes: u64 = unflushed.map(|entry| bytes_of(&entry.key.user_key, &entry.value)).sum();
    for table in view.tables.iter() {
        let entries = table.scan()?.map(|entry| entry.map(|entry| bytes_of(&entry.key.user_key, &entry.value)));
        let Some(bytes) = sum_unless_stopped(entries, is_stopping)? else { return Ok(false) };
        stored_bytes += bytes;
    }
    drop(view);
    let live =
        tree.unchecked().range((Unbounded, Unbounded)).map(|entry| entry.map(|(key, value)| bytes_of(&key, &value)));
    let Some(live_bytes) = sum_unless_stopped(live, is_stopping)? else { return Ok(false) };
    Ok(stored_bytes.saturating_sub(live_bytes) >= OBSOLETE_BYTES_MIN.max(stored_bytes / OBSOLETE_ONE_IN))
}

fn sum_unless_stopped(
    sizes: impl Iterator<Item = lsm_tree::Result<u64>>,
    is_stopping: &mut dyn FnMut() -> bool,
) -> lsm_tree::Result<Option<u64>> {
    let mut sum = 0;
    for bytes in sizes {
        let before = sum;
        sum += bytes?;
        if sum / ASK_EVERY_BYTES > before / ASK_EVERY_BYTES && is_stopping() {
            return Ok(None);
        }
    }
    Ok(Some(sum))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use seriatim_core::WritePointer;
    use seriatim_core::feed::Timeline;

    use super::super::engine::Engine;
    use super::*;
    use crate::partitions::{Header, Position, Put, Query, Reach, Read, Removal, Step};

    const TIMELINE: Timeline = Timeline(1);
    const VERSION: WritePointer = WritePointer(1);
    const MIB: u64 = 1 << 20;

    fn open(directory: &Path) -> Engine {
        Engine::of_one_partition(directory, Header::draft(TIMELINE))
    }

    fn apply(store: &Engine, puts: Vec<Put<'_>>, removals: Vec<Removal<'_>>) {
        let at = Position::default();
        let overwrites = Vec::new();
        let step =
            Step { partition: 0, timeline: TIMELINE, from: at, to: at, puts, overwrites, removals, bound: VERSION };
        store.apply(&[step]).unwrap();
    }

    /// Gives each of these rows a value of 1 MiB that cannot be compressed.
    fn put(store: &Engine, rows: impl Iterator<Item = u8>) {
        let mut value = vec![0; MIB as usize];
        fastrand::fill(&mut value);
        for row in rows {
            apply(store, vec![Put { row: &[row], version: VERSION, value: Some(&value) }], Vec::new());
        }
    }

    /// Removes these rows in one step.
    fn remove(store: &Engine, rows: impl Iterator<Item = u8>) {
        let rows: Vec<[u8; 1]> = rows.map(|row| [row]).collect();
        let removals = rows.iter().map(|row| Removal { row, version: VERSION, reach: Reach::Only }).collect();
        apply(store, Vec::new(), removals);
    }

    fn has_row(store: &Engine, row: u8) -> bool {
        let query = Query::Row { row: vec![row], at_most: VERSION, limit: 1 };
        !store.read(&[Read { partition: 0, query }]).unwrap()[0].page.rows.is_empty()
    }

    fn table_ids(store: &Engine) -> Vec<u64> {
        store.tree.view().tables.iter().map(|table| table.id()).collect()
    }

    fn table_mib(store: &Engine) -> u64 {
        let tables = store.directory.join("keyspaces/1/tables").read_dir().unwrap();
        tables.map(|table| table.unwrap().metadata().unwrap().len()).sum::<u64>() / MIB
    }

    #[test]
    fn removals_shrink_the_tables() {
        let directory = tempfile::tempdir().unwrap();
        let store = open(directory.path());
        put(&store, 0..10);
        store.flush().unwrap();
        assert_eq!(table_mib(&store), 10);
        remove(&store, 1..10);
        store.tree.await_rewrite(&mut || false);
        assert_eq!(table_mib(&store), 1);
        drop(store);
        for row in [1, 2] {
            let store = open(directory.path());
            assert_eq!([row - 1, row].map(|row| has_row(&store, row)), [true, false]);
            put(&store, row..row + 1);
        }
    }

    #[test]
    fn overwriting_deletes_shrink_the_tables() {
        let directory = tempfile::tempdir().unwrap();
        let store = open(directory.path());
        put(&store, 0..10);
        store.flush().unwrap();
        let rows: Vec<[u8; 1]> = (1..10).map(|row| [row]).collect();
        let step = Step {
            partition: 0,
            timeline: TIMELINE,
            from: Position::default(),
            to: Position { writes: 1, ..Position::default() },
            puts: Vec::new(),
            overwrites: rows.iter().map(|row| Put { row, version: WritePointer(2), value: None }).collect(),
            removals: Vec::new(),
            bound: VERSION,
        };
        store.apply(&[step]).unwrap();
        store.tree.await_rewrite(&mut || false);
        assert_eq!(table_mib(&store), 1);
    }

    #[test]
    fn rows_that_are_replaced_cause_no_rewrite() {
        let directory = tempfile::tempdir().unwrap();
        let store = open(directory.path());
        let tables = table_ids(&store);
        for row in 0..10 {
            put(&store, row..row + 1);
            remove(&store, row..row + 1);
        }
        store.tree.await_rewrite(&mut || false);
        assert_eq!(table_ids(&store), tables);
    }

    #[test]
    fn many_reads_leave_one_run_to_search() {
        let directory = tempfile::tempdir().unwrap();
        let store = open(directory.path());
        put(&store, 0..2);
        store.flush().unwrap();
        store.reclaimer.note_reads(&store.tree, WASTE_BYTES_MIN / SEARCH_BYTES - 1);
        assert!(has_row(&store, 0));
        store.tree.await_rewrite(&mut || false);
        assert_eq!(store.tree.view().tables.run_count(), 2, "a point lookup is no waste");
        store.read(&[Read { partition: 0, query: Query::first_row_in(vec![0]..vec![2]) }]).unwrap();
        store.tree.await_rewrite(&mut || false);
        assert_eq!(store.tree.view().tables.run_count(), 1);
    }

    #[test]
    fn cleaning_finds_what_an_earlier_process_has_removed() {
        let directory = tempfile::tempdir().unwrap();
        let store = open(directory.path());
        put(&store, 0..3);
        store.flush().unwrap();
        remove(&store, 1..3);
        drop(store);
        let store = open(directory.path());
        assert_eq!(table_mib(&store), 3);
        store.reclaimer.clean(&store.tree, &mut || false);
        assert_eq!(table_mib(&store), 1);
        let tables = table_ids(&store);
        store.reclaimer.clean(&store.tree, &mut || false);
        assert_eq!(table_ids(&store), tables, "nothing was left to reclaim");
    }
}
