//! The open store: opening its tree, writing its batches, and recording how much of it is durable.
//!
//! A store's directory has a journal, which is normally empty. If journals have records, the opening replays these into
//! the memtable, and the first flush empties the journals.

use std::fs::File;
use std::io;
use std::ops::Bound::{Excluded, Unbounded};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use std::time::Instant;

use lsm_tree::MemtableId;

use super::error::OpenError;
use super::files::{self, Lock};
use super::gaps::Gaps;
use super::hints::{Hints, LOCKS, Recount};
use super::intake::IntakeGauge;
use super::journal::Journal;
use super::keys::{manifest_key, unfinished_key};
use super::mark::Mark;
use super::memory::Sizes;
use super::reclaim::Reclaimer;
use super::recovery::{Repaired, Verified};
use super::rows::Rows;
use super::space::Space;
use super::tree::{KeyChange, Tree};
use super::turns::Turns;
use super::{ANCHOR, doubtful, encode, fence};
use crate::{BoxError, StoreError};

pub(super) struct Engine {
    pub tree: Tree,
    pub directory: PathBuf,
    /// The store's ID in its sync mark.
    pub id: u64,
    /// The position up to which the store is durable. An embedded sequencer writes it to its log with each commit.
    pub synced_position: Arc<AtomicU64>,
    /// The locks that keep readers out of a partition while a change is written to it. Partition `n` uses the lock at
    /// `n % LOCKS`. Each lock also guards the [`Hints`] about its partitions.
    pub locks: [RwLock<Hints>; LOCKS],
    /// The mutexes that let only one thread at a time change an existing partition, indexed like `locks`. A writer
    /// holds its mutex while it prepares and writes the change, and takes it before the partition's entry in `locks`.
    pub writers: [Turns; LOCKS],
    /// The lock that keeps scans out while a change is written to any partition. It also guards
    /// the gaps among the newest versions, which all partitions share.
    pub newest_lock: RwLock<Mutex<Gaps>>,
    pub reclaimer: Reclaimer,
    pub intake: Arc<IntakeGauge>,
    /// The count of a partition's older versions that a repair is making.
    pub recount: Mutex<Option<Recount>>,
    /// When the opening has mended damaged files, if it has.
    pub mended_at: Option<Instant>,
    /// This must be the last field, so that the directory stays locked until the tree has closed.
    _lock: Lock,
}

impl Engine {
    /// Opens a store, which may still lack its manifest. `directory` is an absolute path.
    pub fn open(directory: PathBuf, verified: Verified, sizes: Sizes, space: Arc<Space>) -> Result<Engine, BoxError> {
        let Repaired { content, mark, lock, was_mended } = verified.repair()?;
        let keyspace = &content.keyspaces[0];
        fence::raise(&directory)?;
        fence::remove_inner(keyspace)?;
        let mut progress = Progress::new(&directory, mark, &content.journals)?;
        let synced_position = Arc::clone(&progress.synced_position);
        let tree = Tree::open(keyspace, sizes, space, Box::new(move |position| progress.note_flush(position)))?;
        for journal in &content.journals {
            journal.replay(content.flushed_to, |number, batch| tree.replay(number, batch))?;
        }
        let store = Engine {
            tree,
            directory,
            id: mark.id,
            synced_position,
            locks: Default::default(),
            writers: Default::default(),
            newest_lock: RwLock::default(),
            reclaimer: Reclaimer::default(),
            intake: Arc::default(),
            recount: Mutex::default(),
            mended_at: was_mended.then(Instant::now),
            _lock: lock,
        };
        if store.mending(|store| store.has_old_format().map_err(doubtful("read its format")))? {
            return Err(OpenError::OldFormat { directory: store.directory.clone() }.into());
        }
        store.intake.note_size(store.tree.exceeds_memory());
        Ok(store)
    }

    /// Notices an [older format](super::old_format) that damage has hidden before the opening. Without a manifest, any
    /// row shows such a format.
    fn has_old_format(&self) -> lsm_tree::Result<bool> {
        let rows = self.tree.unchecked();
        if rows.get(&manifest_key())?.is_some() {
            return Ok(rows.get(&unfinished_key())?.is_some());
        }
        Ok(rows.range((Unbounded, Excluded(&ANCHOR))).next().transpose()?.is_some())
    }

    /// Writes a batch that was [admitted](Engine::admit), and returns the memtable that has it.
    pub fn write(&self, batch: Vec<KeyChange>) -> MemtableId {
        let has_insert = batch.last().is_some_and(|change| change.value.is_some());
        assert!(has_insert, "a batch ends with an insert, which keeps its sequence number in the tables");
        self.tree.write(batch)
    }

    /// Waits until the tree has room for this batch. The caller must hold no lock that a reader needs.
    pub fn admit(&self, action: &'static str, batch: &[KeyChange]) -> Result<(), StoreError> {
        let admitted = self.tree.admit(batch.iter().map(KeyChange::bytes).sum());
        admitted.map_err(|error| self.failed_flush(action, error))
    }

    /// Writes a batch that changes no row of a partition in service. The batch need not have an insert.
    pub fn write_unlocked(&self, action: &'static str, mut batch: Vec<KeyChange>) -> Result<(), StoreError> {
        batch.push(KeyChange::insert(ANCHOR, encode(None)));
        self.admit(action, &batch)?;
        self.write(batch);
        Ok(())
    }

    /// Makes every write durable that has returned.
    pub fn flush(&self) -> Result<(), StoreError> {
        self.tree.flush().map_err(|error| self.failed_flush("sync its rows", error))
    }

    /// A failed flush changes nothing, and is tried again. A table server exits after a doubtful call to its embedded
    /// store, which is right only if no further attempt will follow.
    pub fn failed_flush(&self, action: &'static str, error: io::Error) -> StoreError {
        if self.tree.has_failed_for_good() {
            return doubtful(action)(error);
        }
        StoreError::refused(action, error)
    }
}

/// Records how far the tables reach, in the sync mark and for an embedded sequencer.
struct Progress {
    mark: Mark,
    mark_file: File,
    synced_position: Arc<AtomicU64>,
    /// The ID and the path of each journal, oldest first, until the journals' records are in the tables.
    journals: Vec<(u64, PathBuf)>,
}

impl Progress {
    fn new(directory: &Path, mark: Mark, journals: &[Journal]) -> Result<Progress, BoxError> {
        let has_records = journals.iter().any(|journal| journal.end > 0);
        let journals = journals.iter().filter(|_| has_records).map(|journal| (journal.id, journal.path.clone()));
        Ok(Progress {
            mark,
            mark_file: mark.write(directory)?,
            synced_position: Arc::new(AtomicU64::new(mark.position)),
            journals: journals.collect(),
        })
    }

    /// Every flush includes the replayed records. The mark is durable before a journal loses them, so that an earlier
    /// manifest, or an older copy of the tables, is refused afterwards.
    fn note_flush(&mut self, position: u64) -> io::Result<()> {
        let journal = self.journals.last().map_or(self.mark.journal, |(id, _)| *id);
        self.mark = Mark { id: self.mark.id, position, journal, ..Mark::default() };
        self.mark.update(&self.mark_file)?;
        self.mark_file.sync_data()?;
        // The flush is durable whenever the sequencer reads this value, so relaxed ordering is enough.
        self.synced_position.store(position, Ordering::Relaxed);
        if let Some(((_, newest), older)) = self.journals.split_last() {
            older.iter().try_for_each(|(_, path)| files::remove_durably(path))?;
            files::truncate(&File::options().write(true).open(newest)?, 0)?;
            self.journals.clear();
        }
        Ok(())
    }
}

#[cfg(test)]
impl Engine {
    /// Opens or creates a store with the partition 0.
    pub fn of_one_partition(directory: &Path, header: crate::partitions::Header) -> Engine {
        let space = Arc::new(Space::new(directory.into()));
        let engine =
            Engine::open(directory.into(), Verified::new(directory).unwrap(), Sizes::default(), space).unwrap();
        engine.create(b"manifest", &[0], header).unwrap();
        engine
    }
}
