//! Readers for the files that users supply, shared by the server, the client and the tools.
//!
//! A path may lead to the wrong file. So every read has a size limit, and no error quotes the content, which may be a secret.
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod path;
pub mod secret;
pub mod text;
#[cfg(feature = "tls")]
pub mod tls;

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Size limit for settings, tokens, secrets, keys and certificate bundles: 4 MiB.
pub const BYTES_MAX: u64 = 4 << 20;

/// Reads a file or pipe of at most [`BYTES_MAX`].
///
/// # Errors
/// If it cannot be read or is larger.
pub fn read(file: &Path) -> io::Result<Vec<u8>> {
    read_at_most(File::open(file)?, BYTES_MAX)
}

/// Reads `input` to its end.
///
/// # Errors
/// If it cannot be read or has more than `bytes_max` bytes.
pub fn read_at_most(input: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    input.take(bytes_max.saturating_add(1)).read_to_end(&mut content)?;
    if content.len() as u64 > bytes_max {
        let why = format!("the file is too large: it has more than {bytes_max} bytes");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
    }
    Ok(content)
}

fn invalid(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.into())
}
