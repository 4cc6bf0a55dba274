//! Syncs a new table while it grows.
//!
//! `lsm-tree` syncs a table only when the table is complete. The disk would then be busy with many megabytes at once,
//! and the syncs of the sequencer's log would wait behind them.

use std::fs::File;
use std::io;
use std::path::PathBuf;

use lsm_tree::{AbstractTree, AnyTree, TableId};

/// The bytes after which a table is synced, and after which a compaction looks whether other work is waiting.
pub(super) const PORTION_BYTES: u64 = 1 << 20;

/// The tables that one flush or compaction writes.
pub(super) struct Output {
    files: AnyTree,
    folder: PathBuf,
    /// The library's next ID at the last look. A higher ID shows that the job has begun another table.
    next_id: TableId,
    /// The table that the job is writing.
    table: Option<File>,
    synced_bytes: u64,
    unsynced_bytes: u64,
}

impl Output {
    /// This must be called before the job creates its first table.
    pub fn new(files: AnyTree, folder: PathBuf) -> Output {
        Output { next_id: files.next_table_id(), files, folder, table: None, synced_bytes: 0, unsynced_bytes: 0 }
    }

    pub fn written_bytes(&self) -> u64 {
        self.synced_bytes + self.unsynced_bytes
    }

    /// Counts the bytes of an entry. Returns whether they have completed a portion, which is then synced.
    pub fn add(&mut self, bytes: usize) -> io::Result<bool> {
        self.unsynced_bytes += bytes as u64;
        if self.unsynced_bytes < PORTION_BYTES {
            return Ok(false);
        }
        self.end_portion()?;
        Ok(true)
    }

    /// Syncs what the job has written so far.
    pub fn end_portion(&mut self) -> io::Result<()> {
        self.synced_bytes += std::mem::take(&mut self.unsynced_bytes);
        let next_id = self.files.next_table_id();
        if std::mem::replace(&mut self.next_id, next_id) != next_id {
            self.table = Some(File::open(self.folder.join((next_id - 1).to_string()))?);
        }
        if let Some(table) = &self.table {
            table.sync_data()?;
        }
        Ok(())
    }

    /// Disregards the tables that another job has created since the last portion.
    pub fn skip_other_tables(&mut self) {
        self.next_id = self.files.next_table_id();
    }
}
