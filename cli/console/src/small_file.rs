//! Small text files that people write, read through [`seriatim_files`].

use std::io;
use std::path::Path;

use seriatim_files::{read, text};

/// Reads a UTF-8 or UTF-16 file.
pub fn read_text(file: &Path) -> io::Result<String> {
    text::decode(&read(file)?).and_then(refuse_key)
}

/// Like [`read_text`], with U+FFFD for bytes of other encodings.
pub fn read_text_lossy(file: &Path) -> io::Result<String> {
    text::decode_lossy(&read(file)?).and_then(refuse_key)
}

fn refuse_key(text: String) -> io::Result<String> {
    match text.trim_start().starts_with("-----BEGIN") {
        true => Err(io::Error::new(io::ErrorKind::InvalidData, "the file holds a PEM key or certificate")),
        false => Ok(text),
    }
}
