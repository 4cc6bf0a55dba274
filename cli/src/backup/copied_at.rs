//! The file `copied-at` in an archive, with the time of the last `backup create` by the clock of the server's machine.
//!
//! A restore must begin above every pointer of the original sequencer, whose clock may be ahead of the restoring machine's.
//! Usually the log shows that clock. A resting sequencer logs nothing for minutes, so only this file shows it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;

/// The time of an unreadable file: the latest possible one.
pub const UNKNOWN_MS: u64 = u64::MAX;

/// The path of the file in an archive.
pub fn path(archive: &Path) -> PathBuf {
    archive.join("copied-at")
}

/// Overwrites the file in place, because a restore takes a change of the directory for new contents of the archive.
pub fn write(archive: &Path, now_ms: u64) -> io::Result<()> {
    let path = path(archive);
    let existing = File::options().write(true).custom_flags(OFlags::NOFOLLOW.bits().cast_signed()).open(&path);
    let mut file = existing.or_else(|_| seriatim_wal::create_private_file(&path))?;
    let line = format!("{now_ms}\n");
    file.write_all(line.as_bytes())?;
    file.set_len(line.len() as u64)?;
    file.sync_all()
}

/// The time in ms since the Unix epoch. `None` if there is no such file. If the file is unreadable, this returns
/// [`UNKNOWN_MS`], and adds a note for the operator.
pub fn read(archive: &Path, notes: &mut Vec<String>) -> Option<u64> {
    let path = path(archive);
    let parse = |line: String| line.trim_end().parse().map_err(io::Error::other);
    match fs::read_to_string(&path).and_then(parse) {
        Ok(copied_ms) => Some(copied_ms),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            notes.push(format!("read {}: {error}; values may expire up to three minutes earlier", path.display()));
            Some(UNKNOWN_MS)
        }
    }
}
