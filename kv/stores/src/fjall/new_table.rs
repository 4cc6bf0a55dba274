//! Writes a table outside of `lsm-tree`'s flushes and compactions, with the library's writer, and predicts its size.

use std::cmp::Ordering;
use std::io;
use std::path::Path;

use lsm_tree::table::Writer;
use lsm_tree::{CompressionType, InternalValue, Slice, TableId};

use super::manifest::{Listed, table_path};
use super::memory::BLOCK_BYTES;

/// At most what an entry takes besides its key and its value, including its share of the filter.
const ENTRY_BYTES: u64 = 20;
/// At most what a block takes for its header, its trailer and its place in the index, besides the index's key.
const BLOCK_OVERHEAD_BYTES: u64 = 128;
/// The properties and the table of contents, and the rounding of the file to the blocks of the file system.
const TABLE_OVERHEAD_BYTES: u64 = 8 << 10;

/// Adds up how large a [`NewTable`] gets at most.
#[derive(Default)]
pub(super) struct TableSize {
    bytes: u64,
    /// The keys and values in the block that is not full yet.
    open_block_bytes: u64,
    longest_key_bytes: u64,
}

impl TableSize {
    pub fn add(&mut self, entry: &InternalValue) {
        let key_bytes = entry.key.user_key.len() as u64;
        let bytes = key_bytes + entry.value.len() as u64;
        self.bytes += bytes + ENTRY_BYTES;
        self.longest_key_bytes = self.longest_key_bytes.max(key_bytes);
        self.open_block_bytes += bytes;
        if self.open_block_bytes >= u64::from(BLOCK_BYTES) {
            self.open_block_bytes = 0;
            // The index has the last key of each block. The top level of the index has the last key of each part.
            let top_level_bytes =
                key_bytes.min(key_bytes * (key_bytes + BLOCK_OVERHEAD_BYTES) / u64::from(BLOCK_BYTES));
            self.bytes += BLOCK_OVERHEAD_BYTES + key_bytes + top_level_bytes;
        }
    }

    /// A table without entries leaves no file, and so takes no room.
    pub fn bytes(&self) -> u64 {
        // The properties have two keys. The last key is also in both levels of the index, and in the filter's index.
        if self.bytes == 0 { 0 } else { self.bytes + TABLE_OVERHEAD_BYTES + 5 * self.longest_key_bytes }
    }
}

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

    /// Call this before the first entry. Without it, the table is not compressed.
    pub fn compressed(self, compression: CompressionType) -> NewTable {
        NewTable { writer: self.writer.use_data_block_compression(compression), ..self }
    }

    /// Entries must come in the order of their keys. Of several entries for a key, only the first is kept.
    pub fn add(&mut self, entry: InternalValue) -> io::Result<()> {
        match self.last_key.replace(entry.key.user_key.clone()).map(|last| last.cmp(&entry.key.user_key)) {
            None | Some(Ordering::Less) => self.writer.write(entry).map_err(to_io),
            Some(Ordering::Equal) => Ok(()),
            // The entries come from a file that may be damaged. Lookups would miss the keys of such a table.
            Some(Ordering::Greater) => Err(io::Error::other("the keys of a table are out of order")),
        }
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
