//! Writes a table outside of `lsm-tree`'s flushes and compactions, with the library's writer.

use std::io;
use std::path::Path;

use lsm_tree::table::Writer;
use lsm_tree::{InternalValue, Slice, TableId};

use super::manifest::{Listed, table_path};
use super::memory::BLOCK_BYTES;

pub(super) struct NewTable {
    writer: Writer,
    last_key: Option<Slice>,
}

impl NewTable {
    pub fn create(keyspace: &Path, id: TableId) -> io::Result<NewTable> {
        let level = 0;
        let writer = Writer::new(table_path(keyspace, id), id, level).map_err(to_io)?;
        let writer = writer.use_data_block_size(BLOCK_BYTES).use_partitioned_index().use_partitioned_filter();
        Ok(NewTable { writer, last_key: None })
    }

    /// Entries must come in the order of their keys. Of several entries for a key, only the first is kept.
    pub fn add(&mut self, entry: InternalValue) -> io::Result<()> {
        if self.last_key.replace(entry.key.user_key.clone()).is_some_and(|last| last == entry.key.user_key) {
            return Ok(());
        }
        self.writer.write(entry).map_err(to_io)
    }

    /// Makes the table durable. Returns `None`, and leaves no file, if the table has no entry.
    pub fn finish(self) -> io::Result<Option<Listed>> {
        let written = self.writer.finish().map_err(to_io)?;
        Ok(written.map(|(id, checksum)| Listed::new(id, checksum.into_u128())))
    }
}

/// The library's error for a failed system call hides the kind, by which callers recognise a full disk.
pub(super) fn to_io(error: lsm_tree::Error) -> io::Error {
    match error {
        lsm_tree::Error::Io(error) => error,
        error => io::Error::other(error),
    }
}
