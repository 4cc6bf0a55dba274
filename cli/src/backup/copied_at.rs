//! The file `copied-at` in an archive, with the time of the last `backup create` by the clock of the server's machine.
//!
//! A restore must begin above every pointer of the original sequencer, whose clock may be ahead of the restoring machine's.
//! Usually the log shows that clock. A resting sequencer logs nothing for minutes, so only this file shows it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The path of the file in an archive.
pub fn path(archive: &Path) -> PathBuf {
    archive.join("copied-at")
}

/// Overwrites the file in place, because a restore takes a change of the directory for new contents of the archive.
pub fn write(archive: &Path, now_ms: u64) -> io::Result<()> {
    let mut file = File::options().write(true).create(true).truncate(false).mode(0o600).open(path(archive))?;
    file.write_all(format!("{now_ms:020}\n").as_bytes())?;
    file.sync_all()
}

/// The time in ms since the Unix epoch. Archives of releases whose sequencers never rested have none.
pub fn read(archive: &Path) -> Option<u64> {
    fs::read_to_string(path(archive)).ok()?.trim_end().parse().ok()
}
