//! Paths as people write them: expands `~`, and tells an address from a path.
//!
//! To the file system, `s3://bucket/shop` is a relative path below a folder `s3:`. A backup to that address would
//! succeed, and would lie on the very disk that it is to protect.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// Refuses a URL, `HOST:/PATH`, and an IP address or `localhost` with a port.
///
/// # Errors
/// If the path has one of those forms. The error is the message for the user.
pub fn refuse_address(path: &Path) -> Result<(), &'static str> {
    let text = path.to_string_lossy();
    // Many libraries shorten `://` in a path to `:/`.
    let is_url = text.split_once('/').is_some_and(|(first, _)| first.ends_with(':'));
    let is_socket = text.replacen("localhost", "127.0.0.1", 1).parse::<SocketAddr>().is_ok();
    if is_url || is_socket {
        return Err("this is an address, where a path is expected: give a path on a local or mounted file system, or \
            put ./ before it if you mean a local file or folder of that name");
    }
    Ok(())
}

/// Refuses an address as the name of a new directory. A directory that exists passes, so that a program which has
/// stored data under such a name keeps working.
///
/// # Errors
/// With [`io::ErrorKind::InvalidInput`].
pub fn check_new_directory(directory: &Path) -> io::Result<()> {
    match refuse_address(directory) {
        Err(why) if !directory.is_dir() => Err(io::Error::new(io::ErrorKind::InvalidInput, why)),
        _ => Ok(()),
    }
}

/// Refuses an address, and expands any other path.
///
/// # Errors
/// With the message for the user.
pub fn local_path(path: PathBuf) -> Result<PathBuf, &'static str> {
    refuse_address(&path)?;
    expand_home(path)
}

/// Replaces a leading `~` or `$HOME` with the home directory.
///
/// A path whose first two components exist as written is kept. A data directory may lie under `./~`, and expanding its
/// path would silently start an empty sequencer.
///
/// # Errors
/// If the home directory is unknown, or is that of another user.
pub fn expand_home(path: PathBuf) -> Result<PathBuf, &'static str> {
    let is_literal = path.components().take(2).collect::<PathBuf>().exists();
    match ["~", "$HOME", "${HOME}"].iter().find_map(|home| path.strip_prefix(home).ok()) {
        Some(rest) if !is_literal => {
            let home = std::env::home_dir().filter(|home| home.is_absolute());
            Ok(home.ok_or("the home directory is unknown: set HOME, or write the full path")?.join(rest))
        }
        None if path.as_os_str().as_encoded_bytes().starts_with(b"~") && !is_literal => {
            Err("~NAME is not expanded: write the full path, or ./~NAME for a file of that name")
        }
        _ => Ok(path),
    }
}
