//! The *fence*: the four bytes of the file `version`, which keep out every program that would misread the store.
//!
//! While the store has a [loss](super::damage), the fence has other bytes, because a program that knows no losses would
//! take the lost rows for absent. A store may also have an *inner* fence, an empty file among its tables, which stands
//! for a fence whatever `version` holds. The opening replaces an inner fence.
//!
//! The bytes of `version` are overwritten in place. Such a small write cannot tear, and also works on a full disk.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::error::{OpenError, failed_to};
use super::files;
use super::keyspace::{has_losses, keyspace_of_rows};
use super::manifest::tables_folder;

pub(super) const VERSION_FILE: &str = "version";
const CURRENT: &[u8] = b"SRT2";
const WITH_LOSS: &[u8] = b"SRTD";
const OLDER: [&[u8]; 2] = [b"FJL\x03", b"SRTL"];

/// What a store's fence says.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fence {
    Current,
    /// The store has an older format, unless it is empty.
    Older,
    /// The bytes end in a higher digit than today's.
    Later,
    Damaged,
    Missing,
}

impl Fence {
    pub fn read(directory: &Path, keyspace: &Path) -> Result<Fence, OpenError> {
        let Some(version) = files::read(&directory.join(VERSION_FILE))? else { return Ok(Fence::Missing) };
        Ok(match version.get(..CURRENT.len()) {
            Some(CURRENT | WITH_LOSS) => Fence::Current,
            Some(bytes) if OLDER.contains(&bytes) && files::read(&inner_file(keyspace))?.is_some() => Fence::Current,
            Some(bytes) if OLDER.contains(&bytes) => Fence::Older,
            Some([b'S', b'R', b'T', b'3'..=b'9']) => Fence::Later,
            _ => Fence::Damaged,
        })
    }
}

/// The inner fence. `lsm-tree` opens no keyspace with a table whose name is not a number.
fn inner_file(keyspace: &Path) -> PathBuf {
    tables_folder(keyspace).join("logged")
}

/// Durably gives a new store its fence.
pub(super) fn create(directory: &Path) -> io::Result<()> {
    files::replace(&directory.join(VERSION_FILE), CURRENT)
}

/// Durably gives the store the fence that fits its losses.
pub(super) fn raise(directory: &Path) -> Result<(), OpenError> {
    let keyspace = keyspace_of_rows(directory)?;
    let has_loss = keyspace.map_or(Ok(false), |keyspace| has_losses(&keyspace))?;
    overwrite(directory, if has_loss { WITH_LOSS } else { CURRENT })
}

/// Durably gives the store with this keyspace the fence of a store with a loss.
pub(super) fn raise_for_loss(keyspace: &Path) -> Result<(), OpenError> {
    overwrite(&keyspace.join("../.."), WITH_LOSS)
}

/// Removes the inner fence, if there is one. The caller has [raised](raise) the fence.
pub(super) fn remove_inner(keyspace: &Path) -> Result<(), OpenError> {
    let file = inner_file(keyspace);
    if files::read(&file)?.is_some() {
        files::remove_durably(&file).map_err(failed_to("remove", &file))?;
    }
    Ok(())
}

fn overwrite(directory: &Path, bytes: &[u8]) -> Result<(), OpenError> {
    let path = directory.join(VERSION_FILE);
    let file = File::options().write(true).open(&path).map_err(failed_to("write", &path))?;
    file.write_all_at(bytes, 0).and_then(|()| file.sync_data()).map_err(failed_to("write", &path))
}
