//! Empty files whose names say how far the log has come. Recovery finds them in the listing, so they have no content that a
//! crash could tear.
//!
//! | note | is created | after a crash, a failed sync or a full disk |
//! |---|---|---|
//! | `reached-<20 digits>` | in the background, once the log has filled a segment and a group in this next one is durable | an earlier note or none, which only proves less |
//! | `incomplete` | durably, before a log that has lost its end is written to | the log is unchanged, and shows the loss itself |

use std::fs;
use std::io;
use std::path::Path;

use super::directory::sync_directory;
use super::permissions::create_private_file;

pub(crate) const INCOMPLETE: &str = "incomplete";
const REACHED_PREFIX: &str = "reached-";

/// The segment number in the name of a note.
pub(crate) fn reached_segment(name: &str) -> Option<u64> {
    name.strip_prefix(REACHED_PREFIX).filter(|digits| digits.len() == 20)?.parse().ok()
}

/// See [`crate::Storage::note_reached`].
pub(super) fn note_reached(directory: &Path, segment: u64) -> io::Result<()> {
    create_private_file(&directory.join(format!("{REACHED_PREFIX}{segment:020}")))?;
    remove_reached(directory, |reached| reached < segment)
}

/// See [`crate::Storage::set_incomplete`].
pub(super) fn set_incomplete(directory: &Path, is_incomplete: bool) -> io::Result<()> {
    let note = directory.join(INCOMPLETE);
    if is_incomplete && !note.try_exists()? {
        create_private_file(&note)?;
    } else if !is_incomplete {
        // The log may go on with lower segment numbers than the lost ones.
        remove_reached(directory, |_| true)?;
        remove_if_present(&note)?;
    }
    sync_directory(directory)
}

fn remove_reached(directory: &Path, is_obsolete: impl Fn(u64) -> bool) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().to_str().and_then(reached_segment).is_some_and(&is_obsolete) {
            remove_if_present(&entry.path())?;
        }
    }
    Ok(())
}

fn remove_if_present(file: &Path) -> io::Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
