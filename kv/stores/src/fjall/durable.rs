//! Syncs fjall's journal, and advances the [sync mark](super::mark), which records how much of the store is durable.
//!
//! This module opens a file descriptor of its own to sync the journal. Linux reports a failed write once to each
//! descriptor, and fjall's background threads also sync through fjall's descriptor. After such a thread had received
//! the error, a later sync through that descriptor could succeed although data was lost.
//!
//! A journal is *sealed* once fjall has gone on to the next journal. Sequence numbers have gaps, so the files alone do
//! not show whether a sealed journal is complete, or whether a missing journal was still needed. The mark therefore
//! records where each sealed journal ends, and is synced before any record of the next journal is acknowledged. Until
//! then, the synced position lies in the sealed journal.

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
use super::opening::Opening;
use super::{ANCHOR, encode};
use crate::BoxError;

/// The minimum time between two updates of the sync mark's file, which records how much is durable, in an embedded
/// database. There the sequencer's log has the exact synced position, so the file may lag behind.
const MARK_INTERVAL: Duration = Duration::from_millis(10);

/// The record of how much of the store is durable, with the open files that a sync needs.
pub(super) struct Durable {
    directory: PathBuf,
    pub journal: ActiveJournal,
    pub mark: Mark,
    mark_file: File,
    /// The time at which the sync mark's file was last updated.
    marked_at: Instant,
    /// Whether the log of an embedded sequencer keeps the store's synced position. If so, a sync writes no copy of the
    /// position (a witness) into the journal, and updates the mark's file only at intervals, which makes commits
    /// cheaper.
    pub has_log: bool,
    /// The ID of the memtable that received the last synced record, if that is known. fjall cannot delete the journal
    /// before it has flushed that memtable. So while that memtable is active, a sync need not check that the journal's
    /// file still exists.
    memtable: Option<u64>,
    /// A shared copy of `mark.position`. An embedded sequencer reads it, and writes it to its log with each commit.
    position: Arc<AtomicU64>,
}

/// The journal to which fjall appends, opened a second time for syncing.
pub(super) struct ActiveJournal {
    pub file: File,
    pub path: PathBuf,
    /// The path that fjall will give to its next journal.
    next: PathBuf,
}

impl ActiveJournal {
    /// Opens the newest journal, and records its ID and the ends of the earlier journals in `mark`. fjall's background
    /// threads may start and delete journals while this function runs.
    fn open(directory: &Path, rows: &Keyspace, mark: &mut Mark) -> Result<ActiveJournal, OpenError> {
        let newest = numbered(directory, JOURNAL_SUFFIX)?.pop();
        let (id, path) = newest.ok_or_else(|| missing(&directory.join("*.jnl"), "the store is open"))?;
        let file = File::open(&path).map_err(failed_to("open", &path))?;
        // Make the journal's directory entry durable first. Otherwise a power cut could remove a journal that `mark`
        // names once it is saved, and the store would look damaged.
        sync_directory_of(&path).map_err(failed_to("sync", directory))?;
        let mut sealed = [0; SEALED_MAX];
        let mut oldest_id = id;
        let mut oldest = None;
        for (end, id) in sealed.iter_mut().zip((0..id).rev()) {
            let path = journal_path(directory, id);
            let Some(journal) = if_found(File::open(&path)).map_err(failed_to("open", &path))? else { break };
            *end = sealed_position(&journal).map_err(failed_to("read", &path))?;
            oldest_id = id;
            oldest = Some(journal);
        }
        if let Some(start) = sealed.get_mut((id - oldest_id) as usize) {
            // The records before the oldest journal are only in the tables. Record a position that the tables have
            // reached, and that is not beyond the first record of that journal.
            //
            // Read the tables' position first. If the journal turns out to be empty, any record that it gets later is
            // then beyond that position.
            let flushed_to = rows.tree.get_highest_persisted_seqno().map_or(0, |highest| highest + 1);
            let first = first_number(oldest.as_ref().unwrap_or(&file));
            let first = first.map_err(failed_to("read", &journal_path(directory, oldest_id)))?;
            *start = first.map_or(flushed_to, |first| first.min(flushed_to));
        }
        mark.journal = id;
        mark.sealed = sealed;
        Ok(ActiveJournal { file, path, next: journal_path(directory, id + 1) })
    }

    fn sync(&self) -> Result<(), OpenError> {
        self.file.sync_data().map_err(failed_to("sync", &self.path))
    }
}

impl Durable {
    /// Opens the active journal and writes `mark` durably. The caller must have made all records before `mark.position`
    /// durable.
    pub fn new(opening: &Opening, rows: &Keyspace, mut mark: Mark) -> Result<Durable, OpenError> {
        let directory = opening.directory.clone();
        let journal = ActiveJournal::open(&directory, rows, &mut mark)?;
        let mark_file = mark.write(&directory)?;
        let marked_at = Instant::now();
        let position = Arc::clone(&opening.synced_position);
        position.store(mark.position, Ordering::Relaxed);
        Ok(Durable {
            directory,
            journal,
            mark,
            mark_file,
            marked_at,
            has_log: opening.has_log,
            memtable: None,
            position,
        })
    }

    /// Makes every write durable that has returned before this call, and records the new synced position in
    /// `self.mark`.
    pub fn sync(&mut self, database: &Database, rows: &Keyspace) -> Result<(), BoxError> {
        let mut written = Written::of(rows);
        if written.position <= self.mark.position {
            return Ok(());
        }
        if !self.has_log {
            rows.insert(ANCHOR, encode(Some(&self.mark.witness())))?;
            written = Written::of(rows);
        }
        self.journal.sync()?;
        if self.is_journal_sealed(database, rows)? {
            self.journal = ActiveJournal::open(&self.directory, rows, &mut self.mark)?;
            self.journal.sync()?;
            self.sync_mark()?;
            // Make fjall flush the memtable. It can then delete the previous journal, so that the next opening of the
            // store need not read that journal.
            rows.rotate_memtable()?;
        }
        // This call syncs nothing. It fails if fjall has met an error of its own, for example while it started a new
        // journal.
        database.persist(PersistMode::Buffer)?;
        self.mark.position = written.position;
        self.memtable = written.memtable;
        if !self.has_log || self.marked_at.elapsed() >= MARK_INTERVAL {
            // An error is ignored. The file then keeps an earlier position, which is still a valid lower bound of what
            // is durable.
            self.mark.update(&self.mark_file).ok();
            self.marked_at = Instant::now();
        }
        // Relaxed ordering is enough. The commit that follows this sync reaches the log writer through the sequencer's
        // ring buffer, which makes the new position visible to the log writer too.
        self.position.store(written.position, Ordering::Relaxed);
        Ok(())
    }

    /// Whether fjall has gone on to a newer journal than `self.journal`. Either the next journal exists, or fjall has
    /// already deleted `self.journal`, and perhaps the next journal too.
    ///
    /// The file system is asked only if fjall's state in memory suggests a change. A `stat` of the journal makes Linux
    /// record an exact modification time for the next write, which slows the sync of that write by a tenth.
    fn is_journal_sealed(&self, database: &Database, rows: &Keyspace) -> io::Result<bool> {
        if database.journal_count() > 1 && self.journal.next.try_exists()? {
            return Ok(true);
        }
        let may_be_deleted = self.memtable != Some(rows.tree.active_memtable().id());
        Ok(may_be_deleted && !self.journal.path.try_exists()?)
    }

    pub fn sync_mark(&self) -> io::Result<()> {
        self.mark.update(&self.mark_file)?;
        self.mark_file.sync_data()
    }
}

/// How far the writes that have returned reach, whether or not they are synced.
struct Written {
    /// One more than the sequence number of the newest record.
    position: u64,
    /// The ID of the active memtable, if that memtable has the newest record.
    memtable: Option<u64>,
}

impl Written {
    fn of(rows: &Keyspace) -> Written {
        // fjall writes a record to the journal's file before it inserts the record into the memtable. So a sync of the
        // journal covers every record that the memtable has now.
        let memtable = rows.tree.active_memtable();
        // A new memtable reports 0 while its first record is being inserted. Ask the whole tree in that case, as for an
        // empty memtable.
        match memtable.get_highest_seqno().filter(|highest| *highest > 0) {
            Some(highest) => Written { position: highest + 1, memtable: Some(memtable.id()) },
            None => {
                Written { position: rows.tree.get_highest_seqno().map_or(0, |highest| highest + 1), memtable: None }
            }
        }
    }
}
