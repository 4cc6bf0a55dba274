//! Decides when a logged store gives the space of removed versions back, by a [rewrite](super::rewrite) of its tables.
//!
//! A store that is written to needs no help, because fjall compacts as new tables arrive. So the store counts its
//! *waste*: the bytes that were removed, less the bytes that were written since. A thread rewrites the tables once the
//! waste is half of their size. The cost of a rewrite is therefore in proportion to the waste, and rows that are only
//! overwritten cause none.
//!
//! A rewrite also speeds reads up. fjall keeps its tables in several sorted *runs*, and a read of a range searches
//! them all. So each search beyond the first counts as waste too, and a store that is mostly read ends up with one run.
//! A point lookup counts as nothing, because Bloom filters spare it the other runs.
//!
//! The count is lost when the store closes, and when a rewrite gives up. A cleaning pass makes up for that: it has the
//! thread measure how much of the files is obsolete.

use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use fjall::{AbstractTree, Database, Keyspace};

use super::rewrite::Rewriter;
use crate::BoxError;
use crate::lock;

/// The least waste that starts a rewrite by itself.
const WASTE_BYTES_MIN: u64 = 8 << 20;
/// The waste that one needless search of a run counts as: an estimate of half the bytes that a rewrite handles in the
/// same time. Reads then start a rewrite when their needless searches have cost about as much as the rewrite will.
const SEARCH_BYTES: u64 = 512;
/// The size of the tables above which reads start no rewrite, because it would need much space and free none.
const READ_REWRITE_BYTES_MAX: u64 = 4 << 30;
/// The least obsolete bytes for which a cleaning pass rewrites the tables.
const OBSOLETE_BYTES_MIN: u64 = 1 << 20;
/// A cleaning pass rewrites the tables only if at least one in this many of their bytes is obsolete.
const OBSOLETE_ONE_IN: u64 = 10;
/// How often a cleaning pass that waits for the thread asks its caller whether to go on waiting.
const ASK_EVERY: Duration = Duration::from_millis(100);

/// The count of a store's waste, and the thread that rewrites its tables. The thread exists only while it has work.
pub(super) struct Reclaimer {
    shared: Arc<Shared>,
}

struct Shared {
    database: Database,
    rows: Keyspace,
    rewriter: Arc<Rewriter>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    waste_bytes: u64,
    /// Whether a cleaning pass has asked for a measurement that has not begun yet.
    is_measurement_due: bool,
    /// Whether the thread will look at this state again before it ends.
    is_running: bool,
    /// Whether the thread's last work has failed, as on a nearly full disk. Reads then start no further attempts.
    has_failed: bool,
    /// The thread that was started last.
    thread: Option<JoinHandle<()>>,
}

impl Reclaimer {
    pub fn new(database: &Database, rows: &Keyspace, rewriter: Arc<Rewriter>) -> Reclaimer {
        let shared = Shared { database: database.clone(), rows: rows.clone(), rewriter, state: Mutex::default() };
        Reclaimer { shared: Arc::new(shared) }
    }

    /// Counts the keys and values that a record has written and removed, and starts a rewrite if that is due.
    pub fn note_change(&self, written_bytes: u64, removed_bytes: u64) {
        let mut state = lock(&self.shared.state);
        state.waste_bytes = (state.waste_bytes + removed_bytes).saturating_sub(written_bytes);
        if !state.is_running && self.shared.is_rewrite_due(&state) {
            self.start(&mut state);
        }
    }

    /// Counts the needless searches of this many reads, and starts a rewrite if that is due.
    pub fn note_reads(&self, reads: u64) {
        let tables = self.shared.rows.tree.current_version();
        let runs: usize = tables.iter_levels().map(|level| level.run_count()).sum();
        if runs > 1 && tables.iter_levels().map(|level| level.size()).sum::<u64>() <= READ_REWRITE_BYTES_MAX {
            self.add_waste(reads * (runs as u64 - 1) * SEARCH_BYTES);
        }
    }

    /// Adds the waste of reads, unless a rewrite is under way, which will remove the cause.
    fn add_waste(&self, bytes: u64) {
        let mut state = lock(&self.shared.state);
        if state.is_running || state.has_failed {
            return;
        }
        state.waste_bytes += bytes;
        if self.shared.is_rewrite_due(&state) {
            self.start(&mut state);
        }
    }

    /// Rewrites the tables if a fair part of them is obsolete, and waits for that until `is_stopping` returns true.
    pub fn clean(&self, is_stopping: &mut dyn FnMut() -> bool) {
        let mut state = lock(&self.shared.state);
        state.is_measurement_due = true;
        if !state.is_running {
            self.start(&mut state);
        }
        drop(state);
        self.wait(is_stopping);
    }

    /// Makes the thread give up, and waits for its end. Returns whether the thread was ever started.
    pub fn close(&self) -> bool {
        self.shared.rewriter.close();
        let thread = lock(&self.shared.state).thread.take();
        thread.map(JoinHandle::join).is_some()
    }

    fn wait(&self, is_stopping: &mut dyn FnMut() -> bool) {
        let is_working = || lock(&self.shared.state).thread.as_ref().is_some_and(|thread| !thread.is_finished());
        let mut asked_at = Instant::now();
        while is_working() {
            thread::sleep(Duration::from_millis(1));
            if asked_at.elapsed() >= ASK_EVERY {
                if is_stopping() {
                    return;
                }
                asked_at = Instant::now();
            }
        }
    }

    /// Starts the thread. If that fails, the work stays due, and the next change tries again.
    fn start(&self, state: &mut State) {
        // The previous thread needs the state no more. It is joined so that it cannot keep fjall open after a close.
        if let Some(previous) = state.thread.take() {
            previous.join().ok();
        }
        let shared = Arc::clone(&self.shared);
        state.thread = thread::Builder::new().name("seriatim-shrink".into()).spawn(move || shared.work()).ok();
        state.is_running = state.thread.is_some();
    }
}

impl Shared {
    fn is_rewrite_due(&self, state: &State) -> bool {
        state.waste_bytes >= WASTE_BYTES_MIN && state.waste_bytes >= self.rows.disk_space() / 2
    }

    fn work(&self) {
        loop {
            let mut state = lock(&self.state);
            let is_rewrite_due = self.is_rewrite_due(&state);
            let is_measurement_due = std::mem::take(&mut state.is_measurement_due);
            if self.rewriter.is_closing() || !(is_rewrite_due || is_measurement_due) {
                state.is_running = false;
                return;
            }
            drop(state);
            let result = if is_rewrite_due { self.rewrite() } else { self.rewrite_if_obsolete() };
            lock(&self.state).has_failed = result.is_err();
            if let Err(error) = result {
                tracing::warn!(
                    "cannot shrink the embedded store in {}: {error}; check its disk, then run `seriatim tables clean`",
                    self.rows.path().display()
                );
            }
        }
    }

    fn rewrite(&self) -> Result<(), BoxError> {
        lock(&self.state).waste_bytes = 0;
        self.rewriter.run(&self.database, &self.rows)
    }

    /// Reads the whole store, to compare the bytes of all its entries with the bytes of those that a read can return.
    /// The sizes of the files would not do for that, because some tables are compressed.
    fn rewrite_if_obsolete(&self) -> Result<(), BoxError> {
        let bytes_of = |key: &[u8], value: &[u8]| (key.len() + value.len()) as u64;
        let is_open = || !self.rewriter.is_closing();
        let memtable = self.rows.tree.active_memtable();
        let mut stored_bytes: u64 = memtable.iter().map(|entry| bytes_of(&entry.key.user_key, &entry.value)).sum();
        for table in self.rows.tree.current_version().iter_tables() {
            for entry in table.scan()?.take_while(|_| is_open()) {
                let entry = entry?;
                stored_bytes += bytes_of(&entry.key.user_key, &entry.value);
            }
        }
        let mut live_bytes = 0;
        for entry in self.rows.range::<&[u8], _>(..).take_while(|_| is_open()) {
            let (key, value) = entry.into_inner()?;
            live_bytes += bytes_of(&key, &value);
        }
        let obsolete_bytes = stored_bytes.saturating_sub(live_bytes);
        if is_open() && obsolete_bytes >= OBSOLETE_BYTES_MIN.max(stored_bytes / OBSOLETE_ONE_IN) {
            self.rewrite()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;
    use std::path::Path;

    use seriatim_core::WritePointer;
    use seriatim_core::feed::Timeline;

    use super::super::FjallStore;
    use super::super::writes::flush_memtable;
    use super::*;
    use crate::Durability;
    use crate::partitions::{Header, Layout, Partitions, Position, Put, Query, Reach, Read, Removal, Step};

    const TIMELINE: Timeline = Timeline(1);
    const VERSION: WritePointer = WritePointer(1);
    const MIB: u64 = 1 << 20;

    fn open(directory: &Path) -> FjallStore {
        let store = FjallStore::open(directory, Durability::Sync).unwrap();
        store.create(Layout::Two, b"manifest", &[0], Header::draft(TIMELINE)).unwrap();
        store
    }

    fn apply(store: &FjallStore, puts: Vec<Put<'_>>, removals: Vec<Removal<'_>>) {
        let at = Position::default();
        let overwrites = Vec::new();
        let step =
            Step { partition: 0, timeline: TIMELINE, from: at, to: at, puts, overwrites, removals, bound: VERSION };
        store.apply(&[step]).unwrap();
    }

    /// Gives each of these rows a value of 1 MiB that cannot be compressed.
    fn put(store: &FjallStore, rows: impl Iterator<Item = u8>) {
        let mut value = vec![0; MIB as usize];
        fastrand::fill(&mut value);
        for row in rows {
            apply(store, vec![Put { row: &[row], version: VERSION, value: Some(&value) }], Vec::new());
        }
    }

    /// Removes these rows in one step.
    fn remove(store: &FjallStore, rows: impl Iterator<Item = u8>) {
        let rows: Vec<[u8; 1]> = rows.map(|row| [row]).collect();
        let removals = rows.iter().map(|row| Removal { row, version: VERSION, reach: Reach::Only }).collect();
        apply(store, Vec::new(), removals);
    }

    fn has_row(store: &FjallStore, row: u8) -> bool {
        let query = Query::Row { row: vec![row], at_most: VERSION, limit: 1 };
        !store.read(&[Read { partition: 0, query }]).unwrap()[0].page.rows.is_empty()
    }

    /// The whole MiB that the files in a directory take on the disk.
    fn mib_in(directory: &Path) -> u64 {
        let blocks = directory.read_dir().unwrap().map(|file| file.unwrap().metadata().unwrap().blocks());
        blocks.sum::<u64>() * 512 / MIB
    }

    fn table_mib(store: &FjallStore) -> u64 {
        let tables = store.rows.path().join("tables").read_dir().unwrap();
        tables.map(|table| table.unwrap().metadata().unwrap().len()).sum::<u64>() / MIB
    }

    #[test]
    fn removals_shrink_the_tables_and_then_the_journal() {
        let directory = tempfile::tempdir().unwrap();
        let store = open(directory.path());
        put(&store, 0..10);
        flush_memtable(&store.database, &store.rows).unwrap();
        assert_eq!(table_mib(&store), 10);
        remove(&store, 1..10);
        store.reclaimer.wait(&mut || false);
        assert_eq!(table_mib(&store), 1);
        drop(store);
        assert_eq!(mib_in(directory.path()), 0);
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
        flush_memtable(&store.database, &store.rows).unwrap();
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
        store.reclaimer.wait(&mut || false);
        assert_eq!(table_mib(&store), 1);
    }

    #[test]
    fn rows_that_are_replaced_cause_no_rewrite() {
        let directory = tempfile::tempdir().unwrap();
        let store = open(directory.path());
        for row in 0..10 {
            put(&store, row..row + 1);
            remove(&store, row..row + 1);
        }
        assert!(!store.reclaimer.close());
    }

    #[test]
    fn many_reads_leave_one_run_to_search() {
        let directory = tempfile::tempdir().unwrap();
        let store = open(directory.path());
        for row in [0, 1] {
            put(&store, row..row + 1);
            flush_memtable(&store.database, &store.rows).unwrap();
        }
        store.reclaimer.note_reads(WASTE_BYTES_MIN / SEARCH_BYTES - 1);
        assert!(has_row(&store, 0));
        store.reclaimer.wait(&mut || false);
        assert_eq!(store.rows.table_count(), 2, "a point lookup is no waste");
        store.read(&[Read { partition: 0, query: Query::first_row_in(vec![0]..vec![2]) }]).unwrap();
        store.reclaimer.wait(&mut || false);
        assert_eq!(store.rows.table_count(), 1);
    }

    #[test]
    fn cleaning_finds_what_an_earlier_process_has_removed() {
        let directory = tempfile::tempdir().unwrap();
        let store = open(directory.path());
        put(&store, 0..3);
        flush_memtable(&store.database, &store.rows).unwrap();
        remove(&store, 1..3);
        drop(store);
        let store = open(directory.path());
        assert_eq!(table_mib(&store), 3);
        store.reclaim_space(&mut || false);
        assert_eq!(table_mib(&store), 1);
        let next_table = store.rows.tree.next_table_id();
        store.reclaim_space(&mut || false);
        assert_eq!(store.rows.tree.next_table_id(), next_table, "nothing was left to reclaim");
    }

    #[test]
    fn rewrite_that_gives_up_leaves_no_table_behind() {
        let directory = tempfile::tempdir().unwrap();
        let store = open(directory.path());
        put(&store, 0..2);
        remove(&store, 0..1);
        let rewriter = &store.reclaimer.shared.rewriter;
        rewriter.close();
        rewriter.run(&store.database, &store.rows).unwrap();
        assert_eq!(store.rows.tree.tombstone_count(), 1);
        assert_eq!(store.rows.path().join("tables").read_dir().unwrap().count(), 1);
        put(&store, 2..3);
        drop(store);
        let store = open(directory.path());
        assert_eq!([0, 1, 2].map(|row| has_row(&store, row)), [false, true, true]);
    }
}
