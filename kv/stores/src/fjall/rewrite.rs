//! Rewrites all of fjall's tables without the removed keys, and gives up when that would hold up other work.
//!
//! fjall drops a removed key only in a compaction into its last level, and compacts only after new writes. Its only
//! safe way to force that is a major compaction, which merges all tables. Reads, writes and flushes go on meanwhile,
//! but fjall's own compactions wait, and fjall offers no call that stops it. So a compaction filter, which sees each
//! key that is kept, fails the compaction if the store closes, if fjall will soon stall writes, or if space runs out.
//!
//! # Crashes
//!
//! The old tables stay until a manifest that lists the new tables is durable. The next opening deletes the tables that
//! the manifest does not list. The highest sequence number in the tables does not fall, which recovery would take for
//! lost data, because every record with a removal also has an insert: a partition's header, or the anchor.
//!
//! A rewrite can fail while it installs its manifest, and fjall then goes on with the old tables. The files of both old
//! and new tables stay in that case. `keyspace.rs` explains how the store opens afterwards.
//!
//! # Readers
//!
//! The rewrite keeps only the newest value of each key, and lets fjall forget all earlier lists of tables. An open
//! iterator holds on to its own tables. But a read at a sequence number would fail, so this store must not use fjall's
//! snapshots, nor `Keyspace::iter`, which takes one.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};

use fjall::{AbstractTree, Database, Keyspace, SeqNo};
use lsm_tree::compaction::filter::{CompactionFilter, Context, Factory, ItemAccessor, Verdict};

use super::files::free_bytes;
use super::keyspace::current_manifest;
use super::writes::flush_memtable;
use crate::BoxError;
use crate::lock;

/// The size of the new tables. fjall's own compactions use the same size.
const TABLE_BYTES: u64 = 64 << 20;
/// A rewrite checks whether it must give up each time that it has kept this many bytes.
const CHECK_EVERY_BYTES: u64 = 1 << 20;
/// The number of runs in level 0 at which a rewrite gives way to fjall's own compactions. fjall slows writes at 20.
const RUNS_MAX: usize = 12;
/// The number of memtables waiting for a flush at which a rewrite gives way. fjall stops writes at 4. They pile up on a
/// machine with one processor, where fjall's only worker waits for the rewrite.
const SEALED_MEMTABLES_MAX: usize = 3;

/// Runs rewrites, one at a time. It must be installed as the factory of the keyspace's compaction filters.
#[derive(Default)]
pub(super) struct Rewriter {
    /// The filter for the rewrite that is about to begin.
    prepared: Mutex<Option<Watch>>,
    is_closing: Arc<AtomicBool>,
}

impl Rewriter {
    /// Flushes the memtable, and rewrites all tables. Giving way to writes or to the closing of the store is no error.
    pub fn run(&self, database: &Database, rows: &Keyspace) -> Result<(), BoxError> {
        let free_bytes = free_bytes(rows.path()).unwrap_or(u64::MAX);
        // Unlike a failed compaction, a failed flush would make fjall refuse all further writes.
        if free_bytes / 2 < rows.tree.active_memtable().size() {
            return Err(io::Error::from(ErrorKind::StorageFull).into());
        }
        flush_memtable(database, rows)?;
        *lock(&self.prepared) = Some(Watch {
            thread: thread::current().id(),
            rows: rows.clone(),
            is_closing: Arc::clone(&self.is_closing),
            // Leave space for the journal and the sequencer's log.
            kept_bytes_max: free_bytes / 4 * 3,
            free_bytes_min: free_bytes / 4,
            kept_bytes: 0,
            next_check: 0,
            first_table: 0,
            is_finished: false,
        });
        let result = rows.tree.major_compact(TABLE_BYTES, SeqNo::MAX);
        // The keyspace refers to this value, so a filter that was not used would keep the keyspace open for ever.
        *lock(&self.prepared) = None;
        match result {
            Err(lsm_tree::Error::Io(error)) if error.kind() == ErrorKind::Interrupted => Ok(()),
            Err(lsm_tree::Error::Io(error)) => Err(error.into()),
            result => Ok(result?),
        }
    }

    /// Makes the current rewrite and all later rewrites give up.
    pub fn close(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
    }

    pub fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::Relaxed)
    }
}

impl Factory for Rewriter {
    fn name(&self) -> &str {
        "seriatim"
    }

    /// fjall calls this on the thread that compacts, before the compaction creates its first table. fjall's own
    /// compactions must never fail, because it would then refuse all further writes.
    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        let Some(mut watch) = lock(&self.prepared).take_if(|watch| watch.thread == thread::current().id()) else {
            return Box::new(KeepAll);
        };
        watch.first_table = watch.rows.tree.next_table_id();
        Box::new(watch)
    }
}

struct KeepAll;

impl CompactionFilter for KeepAll {
    fn filter_item(&mut self, _: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        Ok(Verdict::Keep)
    }
}

/// The compaction filter of a rewrite. It keeps every key, and fails when the rewrite must give up.
struct Watch {
    thread: ThreadId,
    rows: Keyspace,
    is_closing: Arc<AtomicBool>,
    kept_bytes_max: u64,
    /// The space that must stay free. Flushes, the journal and the log also use space while the rewrite runs.
    free_bytes_min: u64,
    kept_bytes: u64,
    /// The value of `kept_bytes` at which the next check is due.
    next_check: u64,
    /// The lowest ID that a table of this rewrite can have.
    first_table: u64,
    is_finished: bool,
}

impl Watch {
    fn check(&self) -> io::Result<()> {
        let tree = &self.rows.tree;
        let is_in_the_way = tree.l0_run_count() >= RUNS_MAX || tree.sealed_memtable_count() >= SEALED_MEMTABLES_MAX;
        if is_in_the_way || self.is_closing.load(Ordering::Relaxed) {
            return Err(ErrorKind::Interrupted.into());
        }
        let is_disk_low = free_bytes(self.rows.path()).is_some_and(|free| free < self.free_bytes_min);
        if is_disk_low || self.kept_bytes > self.kept_bytes_max {
            return Err(ErrorKind::StorageFull.into());
        }
        Ok(())
    }
}

impl CompactionFilter for Watch {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        self.kept_bytes += (item.key().len() + item.value()?.len()) as u64;
        if self.kept_bytes >= self.next_check {
            self.next_check = self.kept_bytes + CHECK_EVERY_BYTES;
            self.check()?;
        }
        Ok(Verdict::Keep)
    }

    fn finish(mut self: Box<Self>) {
        self.is_finished = true;
    }
}

impl Drop for Watch {
    /// Deletes the tables of a rewrite that has failed, which fjall would leave until the next opening.
    ///
    /// The major compaction still keeps other compactions out, and the flush lock keeps flushes out. So a new table
    /// that the keyspace does not list is from this rewrite or a failed flush. Before the first key, fjall may hold
    /// locks for which a flush waits, so the flush lock must not be taken then.
    fn drop(&mut self) {
        if self.is_finished || self.kept_bytes == 0 {
            return;
        }
        let tree = &self.rows.tree;
        let _no_flush = tree.get_flush_lock();
        let version = tree.current_version();
        // A flush can fail after it has replaced the manifest on disk. Only that manifest then lists the flush's table,
        // and the next opening needs the table.
        if current_manifest(self.rows.path()) != Some(version.id()) {
            return;
        }
        let listed: BTreeSet<u64> = version.iter_tables().map(|table| table.id()).collect();
        for id in (self.first_table..tree.next_table_id()).filter(|id| !listed.contains(id)) {
            fs::remove_file(self.rows.path().join("tables").join(id.to_string())).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::FjallStore;
    use super::super::keyspace::CURRENT_FILE;
    use super::*;
    use crate::Durability;

    /// The filter of a rewrite that has kept its first key.
    fn watch(rows: &Keyspace) -> Watch {
        Watch {
            thread: thread::current().id(),
            rows: rows.clone(),
            is_closing: Arc::default(),
            kept_bytes_max: u64::MAX,
            free_bytes_min: 0,
            kept_bytes: 1,
            next_check: 0,
            first_table: rows.tree.next_table_id(),
            is_finished: false,
        }
    }

    #[test]
    fn failed_rewrite_keeps_the_tables_of_another_manifest() {
        let directory = tempfile::tempdir().unwrap();
        let store = FjallStore::open(&directory, Durability::Process).unwrap();
        let watch = watch(&store.rows);
        // Imitate a flush that fails after it has replaced `current`. A stream without entries uses up a table's ID.
        store.rows.tree.flush_to_tables(std::iter::empty()).unwrap();
        let table = store.rows.path().join("tables").join(watch.first_table.to_string());
        assert!(store.rows.tree.next_table_id() > watch.first_table);
        fs::write(&table, b"table").unwrap();
        let next_manifest = store.rows.tree.current_version().id() + 1;
        fs::write(store.rows.path().join(CURRENT_FILE), next_manifest.to_le_bytes()).unwrap();
        drop(watch);
        assert!(table.exists());
    }

    #[test]
    fn rewrite_gives_up_when_others_have_used_the_space() {
        let directory = tempfile::tempdir().unwrap();
        let store = FjallStore::open(&directory, Durability::Process).unwrap();
        let mut watch = watch(&store.rows);
        watch.check().unwrap();
        watch.free_bytes_min = u64::MAX;
        assert_eq!(watch.check().unwrap_err().kind(), ErrorKind::StorageFull);
    }
}
