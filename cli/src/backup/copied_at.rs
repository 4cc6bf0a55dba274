//! The files `begun-at` and `copied-at` in an archive, with the start and the end of the last `backup create` by the clock of
//! the server's machine.
//!
//! A restore must begin above every pointer of the original sequencer, whose clock may be ahead of the restoring machine's.
//! Usually the log shows that clock. A resting sequencer logs nothing for minutes, so only `copied-at` shows it.
//! The server may acknowledge further commits during a copy, so the archive is complete only up to `begun-at`.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;

/// The time of an unreadable file: the latest possible one.
pub const UNKNOWN_MS: u64 = u64::MAX;

const BEGUN_AT: &str = "begun-at";

/// The path of `copied-at` in an archive.
pub fn path(archive: &Path) -> PathBuf {
    archive.join("copied-at")
}

/// Notes the times of a copy that has succeeded.
pub fn write(archive: &Path, begun_ms: u64, now_ms: u64) -> io::Result<()> {
    write_time(&archive.join(BEGUN_AT), begun_ms)?;
    write_time(&path(archive), now_ms)
}

/// The start of the last copy in ms since the Unix epoch. `None` if that is not known.
pub fn begun_ms(archive: &Path) -> Option<u64> {
    fs::read_to_string(archive.join(BEGUN_AT)).ok()?.trim_end().parse().ok()
}

/// Overwrites a file in place, because a restore takes a change of the directory for new contents of the archive.
fn write_time(path: &Path, time_ms: u64) -> io::Result<()> {
    let existing = File::options().write(true).custom_flags(OFlags::NOFOLLOW.bits().cast_signed()).open(path);
    let mut file = existing.or_else(|_| seriatim_wal::create_private_file(path))?;
    let line = format!("{time_ms}\n");
    file.write_all(line.as_bytes())?;
    file.set_len(line.len() as u64)?;
    file.sync_all()
}

/// The end of the last copy in ms since the Unix epoch. `None` if there is no such file. If the file is unreadable, this returns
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
