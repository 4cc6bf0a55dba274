//! The folder `history` of a data directory, in which the engine keeps the past entries of feeds.
//!
//! The log never reads these files, and recovery does not depend on them. They are written and read by other threads than the
//! log's, so the calls block and take `&self`.

mod directory;
mod memory;

use std::io;

pub(crate) use directory::HistoryDirectory;
pub use directory::is_empty_history;
pub use memory::MemoryHistory;

/// The name of the folder in a data directory.
pub const HISTORY_DIRECTORY: &str = "history";

/// The space of a file system.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskSpace {
    /// The bytes that this process could still write.
    pub free_bytes: u64,
    /// The size of the file system.
    pub total_bytes: u64,
}

/// A flat folder of files. A crash may lose whatever [`HistoryFiles::sync`] has not covered.
pub trait HistoryFiles: Send + Sync {
    /// A file's path, for messages.
    fn display(&self, name: &str) -> String;

    /// The names and lengths of all files. A folder that does not exist has none.
    ///
    /// # Errors
    /// If the folder cannot be read.
    fn list(&self) -> io::Result<Vec<(String, u64)>>;

    /// Reads `len` bytes at an offset, or fewer at the end of the file.
    ///
    /// # Errors
    /// If the file is not there or cannot be read.
    fn read(&self, name: &str, offset: u64, len: usize) -> io::Result<Vec<u8>>;

    /// Replaces everything from an offset on with these parts. At offset 0 it creates the file, and the folder if needed.
    ///
    /// # Errors
    /// If the write fails. The bytes before the offset are then unchanged.
    fn write(&self, name: &str, offset: u64, parts: &[&[u8]]) -> io::Result<()>;

    /// Makes the content of a file durable.
    ///
    /// # Errors
    /// If the sync fails.
    fn sync(&self, name: &str) -> io::Result<()>;

    /// Makes the creations and removals of files durable.
    ///
    /// # Errors
    /// If the sync fails.
    fn sync_names(&self) -> io::Result<()>;

    /// Removes a file, if it is there.
    ///
    /// # Errors
    /// If the file stays.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// The space of the folder's file system.
    ///
    /// # Errors
    /// If the system does not tell.
    fn space(&self) -> io::Result<DiskSpace>;

    /// Whether calls may wait for a device, and so need threads of their own. Otherwise the caller's thread makes them, which keeps
    /// a simulation deterministic.
    fn blocks(&self) -> bool;
}
