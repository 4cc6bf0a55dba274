//! Tells an address from a path.
//!
//! To the file system, `s3://bucket/shop` is a relative path below a folder `s3:`. A backup to that address would
//! succeed, and would lie on the very disk that it is to protect.

use std::io;
use std::net::SocketAddr;
use std::path::Path;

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
