//! The background thread that flushes and compacts, and cleans up after a failure of either.
//!
//! `lsm-tree` has no call that pauses or stops a compaction, but shows each kept entry to a *compaction filter*. The
//! worker's filter changes no entry. After each portion of entries the filter does a flush that is waiting, or fails
//! the compaction if the store closes or the disk runs short. So one thread is enough, and a flush never waits long.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};
use std::{fs, thread};

use arc_swap::ArcSwap;
use lsm_tree::compaction::filter::{CompactionFilter, Context, Factory, ItemAccessor, Verdict};
use lsm_tree::mvcc_stream::MvccStream;
use lsm_tree::{AbstractTree, AnyTree, Memtable, SeqNo, TableId};

use super::super::files::{free_bytes, give_to_owner, is_at, numbered};
use super::super::keyspace::make_current;
use super::super::memory::{Sizes, tree_config};
use super::Shared;
use super::output::Output;
use super::requests::{Job, Requests};
use super::schedule::{FLUSHED_TABLES_MAX, compactions};
use super::view::{Tables, View};
use crate::lock;

/// The longest time that the worker waits for the readers of a view that it has replaced.
const READERS_WAIT_MAX: Duration = Duration::from_millis(100);
/// The number of tables in level 0 at which a rewrite gives way to ordinary compactions.
const REWRITE_FLUSHED_TABLES_MAX: usize = 12;

/// Is told each position that has become durable. If it fails, the flush counts as failed, and it is told again.
pub(in crate::fjall) type FlushListener = Box<dyn FnMut(u64) -> io::Result<()> + Send>;

pub(super) struct Worker {
    shared: Arc<Shared>,
    directory: PathBuf,
    /// `directory` as it was opened.
    opened: File,
    files: AnyTree,
    filters: Arc<Filters>,
    /// Only the worker's thread locks these two. A compaction's filter needs them through a shared reference.
    on_flush: Mutex<FlushListener>,
    /// If the files of a failed job have not been removed yet, the lowest ID that a table of that job can have.
    unremoved_from: Mutex<Option<TableId>>,
}

impl Worker {
    pub fn open(directory: &Path, sizes: Sizes, on_flush: FlushListener) -> io::Result<Arc<Worker>> {
        let filters = Arc::new(Filters::default());
        let config = tree_config(directory, sizes).with_compaction_filter_factory(Some(filters.clone()));
        let directory = config.path.clone();
        let files = config.open().map_err(to_io)?;
        let opened = File::open(&directory)?;
        let tables = Arc::new(Tables::of(&files));
        let shared = Arc::new(Shared {
            sizes,
            next_number: Mutex::new(tables.position()),
            requests: Mutex::new(Requests::new(tables.position())),
            view: ArcSwap::from_pointee(View { active: Arc::new(Memtable::new(1)), sealed: None, tables }),
            has_changed: Condvar::new(),
        });
        let on_flush = Mutex::new(on_flush);
        Ok(Arc::new(Worker { shared, directory, opened, files, filters, on_flush, unremoved_from: Mutex::default() }))
    }

    pub fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.shared)
    }

    pub fn run(self: Arc<Worker>) {
        let _end = ReportsEnd(&self.shared);
        loop {
            let mut requests = lock(&self.shared.requests);
            let job = requests.take_job(self.is_memtable_due());
            if let Job::Wait(time_max) = job {
                requests = self.shared.wait(requests, time_max);
            }
            drop(requests);
            match job {
                Job::Flush => self.report_flush(&self.with_cleanup(|| self.flush())),
                Job::Compact => self.report_compaction(&self.with_cleanup(|| self.compact())),
                Job::Rewrite => self.report_rewrite(self.with_cleanup(|| self.rewrite())),
                Job::Wait(_) => {}
                Job::End => return,
            }
        }
    }

    fn is_memtable_due(&self) -> bool {
        let view = self.shared.view.load();
        view.sealed.is_some() || view.active.size() >= self.shared.sizes.memtable_bytes
    }

    fn tables(&self) -> Arc<Tables> {
        Arc::clone(&self.shared.view.load().tables)
    }

    fn tables_folder(&self) -> PathBuf {
        self.directory.join("tables")
    }

    fn free_bytes(&self) -> u64 {
        free_bytes(&self.directory).unwrap_or(u64::MAX)
    }

    /// Flushes the sealed memtable, or else seals and flushes the active memtable. Returns the durable position.
    fn flush(&self) -> io::Result<u64> {
        if let Some(memtable) = self.seal() {
            self.check_room(&memtable)?;
            self.write_table(&memtable).map_err(to_io)?;
            drop(memtable);
            self.publish_tables(None);
        }
        let position = self.tables().position();
        lock(&self.on_flush)(position)?;
        Ok(position)
    }

    /// Fails if the table of this memtable would not fit on the disk, or into the manifest.
    fn check_room(&self, memtable: &Memtable) -> io::Result<()> {
        // A flush that filled the disk before it failed would make the sequencer's log fail too.
        if self.free_bytes() < memtable.size() {
            return Err(ErrorKind::StorageFull.into());
        }
        if self.tables().flushed_count() >= FLUSHED_TABLES_MAX {
            return Err(io::Error::other("too many of its files are waiting for a compaction"));
        }
        Ok(())
    }

    /// Returns the sealed memtable, after sealing the active memtable if there is none. `None` if nothing is unflushed.
    fn seal(&self) -> Option<Arc<Memtable>> {
        let _no_writer = lock(&self.shared.next_number);
        let view = self.shared.view.load_full();
        if view.sealed.is_some() || view.active.is_empty() {
            return view.sealed.clone();
        }
        let active = Arc::new(Memtable::new(view.active.id() + 1));
        let sealed = Some(Arc::clone(&view.active));
        self.shared.view.store(Arc::new(View { active, sealed: sealed.clone(), tables: Arc::clone(&view.tables) }));
        sealed
    }

    fn write_table(&self, memtable: &Memtable) -> lsm_tree::Result<()> {
        let mut output = Output::new(&self.files, self.tables_folder());
        let newest_entries = MvccStream::new(memtable.iter().map(Ok)).map(|entry| {
            let entry = entry?;
            output.add(entry.key.user_key.len() + entry.value.len())?;
            Ok(entry)
        });
        let tables = self.files.flush_to_tables(newest_entries)?.map(|(tables, _)| tables).unwrap_or_default();
        self.files.register_tables(&tables, None, None, &[], SeqNo::MAX)
    }

    /// Publishes the library's current tables, together with the memtable that remains sealed.
    fn publish_tables(&self, sealed: Option<Arc<Memtable>>) {
        give_to_owner(&self.directory);
        let active = Arc::clone(&self.shared.view.load().active);
        let tables = Arc::new(Tables::of(&self.files));
        let replaced = self.shared.view.swap(Arc::new(View { active, sealed, tables }));
        self.shared.announce(|_| ());
        // The last reference frees a memtable or deletes files, which takes too long for a reader's thread.
        let began = Instant::now();
        while Arc::strong_count(&replaced) > 1 && began.elapsed() < READERS_WAIT_MAX {
            thread::sleep(Duration::from_micros(200));
        }
    }

    /// Does the next compaction that is due. Returns whether there was any.
    fn compact(self: &Arc<Worker>) -> io::Result<bool> {
        let compactions = compactions(&self.tables(), self.shared.sizes);
        for compaction in compactions {
            let terms = Terms {
                allows_flushes: !compaction.stays_in_level_0,
                // Leave room for the sequencer's log and for the next flush.
                free_bytes_min: self.shared.sizes.memtable_bytes,
                flushed_tables_max: usize::MAX,
            };
            if self.merge(terms, || self.files.compact(compaction.strategy, SeqNo::MAX))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Merges all tables into the last level, which drops the removed keys.
    pub fn rewrite(self: &Arc<Worker>) -> io::Result<bool> {
        let terms = Terms {
            allows_flushes: true,
            free_bytes_min: self.free_bytes() / 4,
            flushed_tables_max: REWRITE_FLUSHED_TABLES_MAX,
        };
        self.merge(terms, || self.files.major_compact(self.shared.sizes.memtable_bytes, SeqNo::MAX))
    }

    /// Runs a compaction of the library under these terms. Returns whether the tables have changed.
    fn merge(self: &Arc<Worker>, terms: Terms, compact: impl FnOnce() -> lsm_tree::Result<()>) -> io::Result<bool> {
        let manifest = self.files.current_version().id();
        let output = Output::new(&self.files, self.tables_folder());
        *lock(&self.filters.0) = Some(Watch { worker: Arc::clone(self), terms, output });
        let result = compact();
        // The library's tree refers to the filters, so an unused filter would keep the tree open for ever.
        *lock(&self.filters.0) = None;
        let has_changed = self.files.current_version().id() != manifest;
        if has_changed {
            let sealed = self.shared.view.load().sealed.clone();
            self.publish_tables(sealed);
        }
        result.map(|()| has_changed).map_err(to_io)
    }

    /// Runs a job once the files of earlier failures are gone, and removes the job's own files if it fails.
    pub fn with_cleanup<T>(&self, job: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        // The library finds its files by their paths, and would overwrite the manifest of another store.
        if !is_at(&self.opened, &self.directory)? {
            return Err(io::Error::new(ErrorKind::NotFound, "its folder was moved or replaced while it was open"));
        }
        let mut unremoved_from = lock(&self.unremoved_from);
        if let Some(first_id) = *unremoved_from {
            self.clean_up(first_id)?;
        }
        let first_id = self.files.next_table_id();
        let result = job();
        *unremoved_from = (result.is_err() && self.clean_up(first_id).is_err()).then_some(first_id);
        result
    }

    /// Deletes the tables from `first_id` on that the current manifest does not list. The library would leave them until
    /// the next opening.
    fn clean_up(&self, first_id: TableId) -> io::Result<()> {
        let version = self.files.current_version();
        // A job can fail after it has replaced the manifest on disk, and the next opening would then need its tables.
        make_current(&self.directory, version.id())?;
        let listed = BTreeSet::from_iter(version.iter_tables().map(|table| table.id()));
        for (id, path) in numbered(&self.tables_folder(), "").map_err(io::Error::other)? {
            if id >= first_id && !listed.contains(&id) {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    fn report_flush(&self, result: &io::Result<u64>) {
        let is_first_failure = self.shared.announce(|requests| {
            let had_failed = requests.flush_result().is_err();
            requests.note_flush(result);
            !had_failed
        });
        if let Err(error) = result
            && is_first_failure
        {
            self.warn("write to", error, "the store keeps trying, and reads go on");
        }
    }

    fn report_compaction(&self, result: &io::Result<bool>) {
        self.shared.announce(|requests| requests.note_compaction(result));
        if let Err(error) = result {
            self.warn("compact", error, "the store tries again later");
        }
    }

    fn report_rewrite(&self, result: io::Result<bool>) {
        let failure = result.err().filter(|error| error.kind() != ErrorKind::Interrupted);
        self.shared.announce(|requests| requests.note_rewrite(failure.is_some()));
        if let Some(error) = failure {
            self.warn("shrink", &error, "then run `seriatim tables clean`");
        }
    }

    fn warn(&self, action: &str, error: &io::Error, advice: &str) {
        if error.kind() != ErrorKind::Interrupted {
            let directory = self.directory.display();
            tracing::warn!("cannot {action} the embedded store in {directory}: {error}; check its disk; {advice}");
        }
    }
}

struct ReportsEnd<'a>(&'a Shared);

impl Drop for ReportsEnd<'_> {
    fn drop(&mut self) {
        self.0.announce(Requests::note_end);
    }
}

/// The library's error for a failed system call hides the kind, by which callers recognise a full disk.
fn to_io(error: lsm_tree::Error) -> io::Error {
    match error {
        lsm_tree::Error::Io(error) => error,
        error => io::Error::other(error),
    }
}

/// What a compaction has to allow, and when it gives up.
#[derive(Clone, Copy)]
struct Terms {
    allows_flushes: bool,
    free_bytes_min: u64,
    flushed_tables_max: usize,
}

/// Holds the filter for the compaction that is about to begin.
#[derive(Default)]
struct Filters(Mutex<Option<Watch>>);

impl Factory for Filters {
    fn name(&self) -> &str {
        "seriatim"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(lock(&self.0).take().expect("only the worker compacts, and prepares a filter first"))
    }
}

/// The compaction filter. The library holds none of its locks while it calls the filter.
struct Watch {
    worker: Arc<Worker>,
    terms: Terms,
    output: Output,
}

impl Watch {
    fn after_portion(&mut self) -> io::Result<()> {
        let Watch { worker, terms, output } = self;
        let requests = lock(&worker.shared.requests);
        if requests.is_closing() || worker.tables().flushed_count() >= terms.flushed_tables_max {
            return Err(ErrorKind::Interrupted.into());
        }
        let is_flush_due = requests.is_flush_due(worker.is_memtable_due());
        drop(requests);
        if worker.free_bytes() < terms.free_bytes_min {
            return Err(ErrorKind::StorageFull.into());
        }
        // A flush without room waits, because this compaction may be what makes the room.
        let has_room = || worker.seal().is_none_or(|memtable| worker.check_room(&memtable).is_ok());
        if is_flush_due && terms.allows_flushes && has_room() {
            let flushed = worker.flush();
            worker.report_flush(&flushed);
            // The compaction must fail too, so that it installs no manifest before the cleanup.
            flushed?;
            output.skip_other_tables();
        }
        Ok(())
    }
}

impl CompactionFilter for Watch {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        if self.output.add(item.key().len() + item.value()?.len())? {
            self.after_portion()?;
        }
        Ok(Verdict::Keep)
    }
}
