//! Empties the journal of a store that has shrunk, when the store closes.
//!
//! fjall starts a new journal only after 64 MB, so until then the journal keeps the values of rows that are long gone.
//! It cannot be cut while fjall has it open. So the store flushes its memtable, closes fjall, and then cuts the journal
//! under the directory's lock.
//!
//! The journal is cut only if the tables have all its records. Recovery accepts a synced position that the tables have
//! reached, and fjall goes on from the tables' highest sequence number, so the result is the same as a new journal. A
//! crash leaves either that or the whole journal.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use fjall::{AbstractTree, Database, Keyspace};

use super::durable::ActiveJournal;
use super::files::numbered;
use super::journal::{JOURNAL_SUFFIX, Journal};
use super::recovery::lock;
use super::writes::{flush_memtable, has_space_for_flush};
use crate::BoxError;

/// The size below which a journal is left alone.
const JOURNAL_BYTES_MIN: u64 = 1 << 20;
/// A journal is also left alone if the tables are more than this many times larger.
const TABLES_FACTOR: u64 = 4;

/// Empties the journal when it is dropped, which must happen after fjall has closed.
pub(super) struct Trim {
    directory: PathBuf,
    /// The store's own journal. No other file may be cut, even if it has taken this file's place.
    journal: File,
    /// One more than the highest sequence number in the tables.
    flushed_to: u64,
}

impl Trim {
    /// Flushes the memtable of a store that takes no more writes. Returns `None` if emptying the active `journal` is
    /// not worth that, if the store's directory was moved or replaced, or if the flush fails.
    pub fn prepare(database: &Database, rows: &Keyspace, journal: &ActiveJournal) -> Option<Trim> {
        let ActiveJournal { file, path, .. } = journal;
        if !is_at(file, path) {
            return None;
        }
        // The file's length says nothing, because fjall creates a journal as a sparse file of its full length.
        let journal_bytes = file.metadata().ok()?.blocks() * 512;
        let is_small = journal_bytes < JOURNAL_BYTES_MIN.max(rows.disk_space() / TABLES_FACTOR);
        if is_small || !has_space_for_flush(rows) {
            return None;
        }
        flush_memtable(database, rows).ok()?;
        let flushed_to = rows.tree.get_highest_persisted_seqno()? + 1;
        Some(Trim { directory: path.parent()?.to_owned(), journal: file.try_clone().ok()?, flushed_to })
    }

    fn empty_journal(&self) -> Result<(), BoxError> {
        let Some(_lock) = lock(&self.directory)? else { return Ok(()) };
        // Another process may have used the store since fjall has unlocked it, so look at the files again.
        let journals = numbered(&self.directory, JOURNAL_SUFFIX)?;
        let [(id, path)] = journals.as_slice() else { return Ok(()) };
        let journal = Journal::read(*id, path.clone(), None)?;
        if is_at(&self.journal, path) && journal.position() <= self.flushed_to && journal.rest()?.is_empty() {
            let file = File::options().write(true).open(path)?;
            file.set_len(0)?;
            file.sync_all()?;
        }
        Ok(())
    }
}

impl Drop for Trim {
    fn drop(&mut self) {
        if let Err(error) = self.empty_journal() {
            tracing::debug!("cannot empty the journal in {}: {error}", self.directory.display());
        }
    }
}

/// Whether `path` names this open file.
fn is_at(file: &File, path: &Path) -> bool {
    let (Ok(open), Ok(named)) = (file.metadata(), path.metadata()) else { return false };
    (open.dev(), open.ino()) == (named.dev(), named.ino())
}

#[cfg(test)]
mod tests {
    use seriatim_core::WritePointer;

    use super::super::FjallStore;
    use super::*;
    use crate::{Durability, Store};

    const VERSION: WritePointer = WritePointer(1);

    /// A store that will empty its journal when it closes.
    fn due_for_trim(directory: &Path) -> FjallStore {
        let store = FjallStore::open(directory, Durability::Sync).unwrap();
        let mut value = vec![0; 2 << 20];
        fastrand::fill(&mut value);
        store.put(b"large", VERSION, Some(&value)).and_then(|()| store.flush()).unwrap();
        store.reclaimer.clean(&mut || false);
        store
    }

    fn put_row(directory: &Path) {
        FjallStore::open(directory, Durability::Sync).unwrap().put(b"row", VERSION, Some(b"value")).unwrap();
    }

    #[test]
    fn closing_spares_another_store_at_the_same_path() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("store");
        let moved = due_for_trim(&directory);
        std::fs::rename(&directory, parent.path().join("moved")).unwrap();
        put_row(&directory);
        drop(moved);
        let store = FjallStore::open(&directory, Durability::Sync).unwrap();
        assert_eq!(store.versions(b"row", VERSION, 1).unwrap().newest.len(), 1);
        assert!(store.versions(b"large", VERSION, 1).unwrap().newest.is_empty());
    }

    #[test]
    fn damaged_number_of_the_first_record_after_a_trim_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let journal = directory.path().join("0.jnl");
        drop(due_for_trim(directory.path()));
        assert_eq!(journal.metadata().unwrap().len(), 0);
        put_row(directory.path());
        drop(FjallStore::open(&directory, Durability::Sync).unwrap());
        let mut bytes = std::fs::read(&journal).unwrap();
        // The sequence number follows the record's tag and its count of items.
        bytes[5..13].fill(0);
        std::fs::write(&journal, bytes).unwrap();
        assert!(FjallStore::open(&directory, Durability::Sync).is_err());
    }
}
