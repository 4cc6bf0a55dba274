//! Syncs the journal, and advances the [mark](super::mark).
//!
//! The journal is synced through a descriptor of its own. Linux reports a failed write once to each descriptor, and fjall's
//! background threads sync through fjall's: after one of them had taken the error, a sync there could succeed.
//!
//! Sequence numbers have gaps, so the files do not show whether a sealed journal is whole, or was needed. The mark has its end,
//! and is synced before any record of the next journal is acknowledged. Until then the synced position is in the sealed one.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use fjall::{AbstractTree, Database, Keyspace, PersistMode};

use super::error::{OpenError, failed_to, missing};
use super::files::{if_found, numbered, sync_directory_of};
use super::journal::{JOURNAL_SUFFIX, first_number, journal_path, sealed_position};
use super::mark::{Mark, SEALED_MAX};
use super::{ANCHOR, encode};
use crate::error::boxed::BoxError;

/// The least time between two updates of the mark's file, if a log has the exact position.
const MARK_INTERVAL: Duration = Duration::from_millis(10);

/// What is durable, and the files that make it so.
pub(super) struct Durable {
    directory: PathBuf,
    pub journal: ActiveJournal,
    pub mark: Mark,
    mark_file: File,
    marked_at: Instant,
    /// Whether a log keeps the position. Commits then need not pay for a witness and an update of the mark.
    pub has_log: bool,
    /// The ID of the memtable that had the last synced record. fjall keeps the journal until that one is flushed.
    memtable: Option<u64>,
    /// The mark's position, for the log of an embedded database.
    pub position: Arc<AtomicU64>,
}

pub(super) struct ActiveJournal {
    file: File,
    pub path: PathBuf,
    next: PathBuf,
}

impl ActiveJournal {
    /// Opens the newest journal, and enters it and the sealed ones in `mark`. fjall may start and delete journals meanwhile.
    fn open(directory: &Path, rows: &Keyspace, mark: &mut Mark) -> Result<ActiveJournal, OpenError> {
        let newest = numbered(directory, JOURNAL_SUFFIX)?.pop();
        let (id, path) = newest.ok_or_else(|| missing(&directory.join("*.jnl"), "the store is open"))?;
        let file = File::open(&path).map_err(failed_to("open", &path))?;
        // The mark must not name a journal that a power cut removes.
        sync_directory_of(&path).map_err(failed_to("sync", directory))?;
        let (mut sealed, mut oldest) = ([0; SEALED_MAX], None);
        for (end, id) in sealed.iter_mut().zip((0..id).rev()) {
            let path = journal_path(directory, id);
            let Some(journal) = if_found(File::open(&path)).map_err(failed_to("open", &path))? else {
                // In this order: a record that the journal gets later is beyond the tables.
                let flushed_to = rows.tree.get_highest_persisted_seqno().map_or(0, |highest| highest + 1);
                let first = first_number(oldest.as_ref().unwrap_or(&file));
                let first = first.map_err(failed_to("read", &journal_path(directory, id + 1)))?;
                *end = first.map_or(flushed_to, |first| first.min(flushed_to));
                break;
            };
            *end = sealed_position(&journal).map_err(failed_to("read", &path))?;
            oldest = Some(journal);
        }
        (mark.journal, mark.sealed) = (id, sealed);
        Ok(ActiveJournal { file, path, next: journal_path(directory, id + 1) })
    }

    fn sync(&self) -> Result<(), OpenError> {
        self.file.sync_data().map_err(failed_to("sync", &self.path))
    }
}

impl Durable {
    /// Everything up to `mark` must be durable.
    pub fn new(directory: &Path, rows: &Keyspace, mut mark: Mark) -> Result<Durable, OpenError> {
        let directory = std::path::absolute(directory).map_err(failed_to("find", directory))?;
        let (journal, mark_file) = (ActiveJournal::open(&directory, rows, &mut mark)?, mark.write(&directory)?);
        let (marked_at, position) = (Instant::now(), Arc::new(mark.position.into()));
        Ok(Durable { directory, journal, mark, mark_file, marked_at, has_log: false, memtable: None, position })
    }

    /// Makes every write durable that has returned.
    pub fn sync(&mut self, database: &Database, rows: &Keyspace) -> Result<(), BoxError> {
        let (mut position, mut memtable) = written(rows);
        if position <= self.mark.position {
            return Ok(());
        }
        if !self.has_log {
            rows.insert(ANCHOR, encode(Some(&self.mark.witness())))?;
            (position, memtable) = written(rows);
        }
        self.journal.sync()?;
        if self.is_journal_sealed(database, rows)? {
            self.journal = ActiveJournal::open(&self.directory, rows, &mut self.mark)?;
            self.journal.sync()?;
            self.sync_mark()?;
            // Has the sealed journal flushed and deleted, so that an opening need not read it.
            rows.rotate_memtable()?;
        }
        // Fails if fjall has met an error, for example while it started a journal.
        database.persist(PersistMode::Buffer)?;
        (self.mark.position, self.memtable) = (position, memtable);
        if !self.has_log || self.marked_at.elapsed() >= MARK_INTERVAL {
            // After an error the older mark is still right.
            self.mark.update(&self.mark_file).ok();
            self.marked_at = Instant::now();
        }
        // Relaxed: the commit that follows the flush carries it to the log writer, through the sequencer's ring.
        self.position.store(position, Ordering::Relaxed);
        Ok(())
    }

    /// Whether fjall has gone on to another journal. It may have deleted this one, and the next.
    ///
    /// A `stat` of the journal makes Linux give the next write an exact time, which slows its sync by a tenth.
    fn is_journal_sealed(&self, database: &Database, rows: &Keyspace) -> io::Result<bool> {
        Ok((database.journal_count() > 1 && self.journal.next.try_exists()?)
            || (self.memtable != Some(rows.tree.active_memtable().id()) && !self.journal.path.try_exists()?))
    }

    pub fn sync_mark(&self) -> io::Result<()> {
        self.mark.update(&self.mark_file)?;
        self.mark_file.sync_data()
    }
}

/// The position after every write that has returned, and the active memtable if that has the last of them.
fn written(rows: &Keyspace) -> (u64, Option<u64>) {
    // A record enters the tree after it was written to the journal's file.
    let memtable = rows.tree.active_memtable();
    // A memtable reports 0 while its first record is being inserted.
    match memtable.get_highest_seqno().filter(|highest| *highest > 0) {
        Some(highest) => (highest + 1, Some(memtable.id())),
        None => (rows.tree.get_highest_seqno().map_or(0, |highest| highest + 1), None),
    }
}
