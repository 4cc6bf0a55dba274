//! Keeps earlier releases out of a logged store, which they would take for an empty one.
//!
//! They check nothing but fjall's file `version`, so a logged store has other bytes there. fjall reads the file only when it opens
//! the store, and gets its own bytes for that moment. A crash in that moment leaves the fence down until the next opening. The
//! bytes are overwritten in place, which needs no space and cannot tear.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::error::{OpenError, failed_to};
use super::files;

pub(super) const VERSION_FILE: &str = "version";
const FJALL: &[u8] = b"FJL\x03";
const LOGGED: &[u8] = b"SRTL";

/// Whether this content of the file names fjall's format 3, fenced or not.
pub(super) fn is_known(version: &[u8]) -> bool {
    version.starts_with(FJALL) || version.starts_with(LOGGED)
}

/// Raises the fence durably.
pub(super) fn raise(directory: &Path) -> Result<(), OpenError> {
    let file = directory.join(VERSION_FILE);
    overwrite(&file, LOGGED)?.sync_data().map_err(failed_to("sync", &file))
}

/// Lowers the fence, and returns whether it was up.
pub(super) fn lower(directory: &Path) -> Result<bool, OpenError> {
    let file = directory.join(VERSION_FILE);
    match files::read(&file)? {
        Some(version) if version.starts_with(LOGGED) => overwrite(&file, FJALL).map(|_| true),
        _ => Ok(false),
    }
}

fn overwrite(path: &Path, bytes: &[u8]) -> Result<File, OpenError> {
    let file = File::options().write(true).open(path);
    file.and_then(|file| file.write_all_at(bytes, 0).map(|()| file)).map_err(failed_to("write", path))
}
