//! Syncs the journal, and advances the [mark](super::mark).
//!
//! The journal is synced through a descriptor of its own. Linux reports a failed write once to each descriptor, and fjall's
//! background threads sync through fjall's: after one of them had taken the error, a sync there could succeed.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use fjall::{AbstractTree, Database, Keyspace, PersistMode};

use super::error::{OpenError, failed_to, missing};
use super::files::numbered;
use super::journal::JOURNAL_SUFFIX;
use super::mark::Mark;
use crate::box_error::BoxError;

/// What is durable, and the files that make it so.
pub(super) struct Durable {
    directory: PathBuf,
    pub journal: ActiveJournal,
    pub mark: Mark,
    mark_file: File,
    marked_at: Instant,
    /// The least time between two updates of the mark's file.
    pub mark_interval: Duration,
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
    fn open(directory: &Path) -> Result<ActiveJournal, OpenError> {
        let newest = numbered(directory, JOURNAL_SUFFIX)?.pop();
        let (id, path) = newest.ok_or_else(|| missing(&directory.join("*.jnl"), "the store is open"))?;
        let file = File::open(&path).map_err(failed_to("open", &path))?;
        Ok(ActiveJournal { file, path, next: directory.join(format!("{}{JOURNAL_SUFFIX}", id + 1)) })
    }

    fn sync(&self) -> Result<(), OpenError> {
        self.file.sync_data().map_err(failed_to("sync", &self.path))
    }
}

impl Durable {
    /// Everything up to `mark` must be durable.
    pub fn new(directory: &Path, mark: Mark) -> Result<Durable, OpenError> {
        let directory = std::path::absolute(directory).map_err(failed_to("find", directory))?;
        let (journal, mark_file) = (ActiveJournal::open(&directory)?, mark.write(&directory)?);
        let (marked_at, position) = (Instant::now(), Arc::new(mark.position.into()));
        Ok(Durable {
            directory,
            journal,
            mark,
            mark_file,
            marked_at,
            mark_interval: Duration::ZERO,
            memtable: None,
            position,
        })
    }

    /// Makes every write durable that has returned.
    pub fn sync(&mut self, database: &Database, rows: &Keyspace) -> Result<(), BoxError> {
        // A record enters the tree after it was written to the journal's file.
        let memtable = rows.tree.active_memtable();
        let newest = memtable.get_highest_seqno();
        let position = newest.or_else(|| rows.tree.get_highest_seqno()).map_or(0, |highest| highest + 1);
        if position <= self.mark.position {
            return Ok(());
        }
        self.journal.sync()?;
        if self.is_journal_sealed(database, rows)? {
            self.journal = ActiveJournal::open(&self.directory)?;
            self.journal.sync()?;
            // Has the sealed journal flushed and deleted: recovery cannot always tell that one is missing.
            rows.rotate_memtable()?;
        }
        // Fails if fjall has met an error, for example while it started a journal.
        database.persist(PersistMode::Buffer)?;
        (self.mark.position, self.memtable) = (position, newest.map(|_| memtable.id()));
        if self.marked_at.elapsed() >= self.mark_interval {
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
