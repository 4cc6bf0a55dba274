//! The file `origin`, by which a data directory is told from a copy of it.
//!
//! Each start replaces the file with a new one, which holds its own inode number and time of birth. A copy has that text in a file
//! that was born later. A copy that is written over the directory puts an earlier start's text into the file. Renaming the directory,
//! and changing owners or modes, keep both numbers. So does a snapshot of a whole volume, which therefore passes for the original.
//!
//! The file is replaced atomically. After a crash, a failed sync or a full disk it is the old one or the new one, and both are valid.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

use super::directory::make_file;

pub(crate) const NAME: &str = "origin";
/// More than two numbers take.
const TEXT_BYTES_MAX: u64 = 128;

/// What the file system knows of a file, and no program can give to another.
#[derive(Clone, Copy)]
struct Birth {
    inode: u64,
    /// In ns since the Unix epoch; 0 if the file system does not keep it.
    time_ns: u128,
}

impl Birth {
    fn of(metadata: &fs::Metadata) -> Birth {
        let time = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Birth { inode: metadata.ino(), time_ns: time.map_or(0, |time| time.as_nanos()) }
    }

    fn parse(text: &[u8]) -> Option<Birth> {
        let (inode, time_ns) = str::from_utf8(text).ok()?.trim_end().split_once(' ')?;
        Some(Birth { inode: inode.parse().ok()?, time_ns: time_ns.parse().ok()? })
    }

    /// The times decide if both are known: inode numbers are reused, and some file systems change them at each mount.
    fn is_same(self, other: Birth) -> bool {
        if self.time_ns != 0 && other.time_ns != 0 { self.time_ns == other.time_ns } else { self.inode == other.inode }
    }
}

/// See [`crate::Storage::is_copy`].
pub(super) fn is_copy(directory: &Path) -> io::Result<bool> {
    let file = match File::open(directory.join(NAME)) {
        // The file is optional: a directory that is new, or that a command has restored, has none.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        opened => opened?,
    };
    let (found, mut text) = (Birth::of(&file.metadata()?), Vec::new());
    file.take(TEXT_BYTES_MAX).read_to_end(&mut text)?;
    Ok(!Birth::parse(&text).is_some_and(|written| written.is_same(found)))
}

/// Whether the log in `directory` is a copy that no operator has declared as such, which is done by emptying the file
/// `origin`. Changes nothing.
///
/// # Errors
/// If that file cannot be read.
pub fn is_undeclared_copy(directory: &Path) -> io::Result<bool> {
    Ok(is_copy(directory)? && fs::metadata(directory.join(NAME))?.len() > 0)
}

/// See [`crate::Storage::mark_as_original`].
pub(super) fn mark_as_original(directory: &Path) -> io::Result<()> {
    let fill = |file: &mut File| {
        let Birth { inode, time_ns } = Birth::of(&file.metadata()?);
        file.write_all(format!("{inode} {time_ns}\n").as_bytes())
    };
    make_file(directory, NAME, fill).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inode_decides_only_without_a_time_of_birth() {
        let birth = |inode, time_ns| Birth { inode, time_ns };
        assert!(birth(1, 5).is_same(birth(2, 5)) && !birth(1, 5).is_same(birth(1, 6)));
        assert!(birth(1, 5).is_same(birth(1, 0)) && !birth(1, 0).is_same(birth(2, 0)));
    }

    #[test]
    fn emptied_file_declares_a_copy_until_the_next_mark() {
        let directory = tempfile::tempdir().unwrap();
        assert!(!is_copy(directory.path()).unwrap());
        File::create(directory.path().join(NAME)).unwrap();
        assert!(is_copy(directory.path()).unwrap());
        mark_as_original(directory.path()).unwrap();
        assert!(!is_copy(directory.path()).unwrap());
    }
}
