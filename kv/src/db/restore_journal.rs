//! The file that marks a directory while a restore fills it.

use std::fs::{self, File};
use std::io;
use std::path::Path;

/// The file in which an unfinished restore notes what it has begun, such as the identity of each new database.
pub const RESTORE_JOURNAL: &str = "restoring";

/// Durably removes the journal from a directory whose restore is complete, if the journal is still there.
///
/// A restore that is killed just before its end leaves the journal, so each opening of an embedded database calls this
/// too. If the log were lost later, the journal would let another restore delete the store.
pub fn remove_restore_journal(directory: &Path) -> io::Result<()> {
    let journal = directory.join(RESTORE_JOURNAL);
    if !journal.exists() {
        return Ok(());
    }
    match fs::remove_file(journal) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => File::open(directory)?.sync_all(),
    }
}
