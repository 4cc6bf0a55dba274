//! What all files of a backup share: the bytes of a row, and the error for a damaged file.
//!
//! ```text
//! row length u32 · value length u32, or FFFFFFFF for a tombstone · pointer u64 · row · value        big-endian
//! ```

use std::error::Error;
use std::fmt;
use std::io::{self, BufRead, Read, Write};
use std::path::{Path, PathBuf};

use seriatim_core::WritePointer;
use seriatim_kv::{TX_BYTES_MAX, Version};

/// The file that marks a backup of format 1, which only `tables restore` reads.
pub const MANIFEST: &str = "manifest.json";
/// The value length of a tombstone.
const TOMBSTONE: u32 = u32::MAX;

/// A file that is not the one which the backup wrote.
#[derive(Debug)]
pub struct Damaged {
    pub file: PathBuf,
    /// What the operator can do.
    pub advice: String,
}

impl Damaged {
    pub fn file(path: &Path) -> Damaged {
        Damaged { file: path.to_owned(), advice: "use an intact copy".into() }
    }

    /// The file's name, without its directory.
    pub fn name(&self) -> String {
        self.file.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }
}

impl fmt::Display for Damaged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is damaged, or belongs to another backup: {}", self.file.display(), self.advice)
    }
}

impl Error for Damaged {}

pub fn put_version(out: &mut dyn Write, row: &[u8], version: &Version) -> io::Result<()> {
    let length = |bytes: &[u8]| match bytes.len() {
        length @ ..=TX_BYTES_MAX => Ok(length as u32),
        length => {
            Err(io::Error::other(format!("a store holds a value of {length} bytes, which no transaction can write")))
        }
    };
    out.write_all(&length(row)?.to_be_bytes())?;
    out.write_all(&version.value.as_deref().map_or(Ok(TOMBSTONE), length)?.to_be_bytes())?;
    out.write_all(&version.pointer.0.to_be_bytes())?;
    out.write_all(row)?;
    out.write_all(version.value.as_deref().unwrap_or_default())
}

/// The next row with its version; `None` at the end.
pub fn take_version(input: &mut dyn BufRead) -> io::Result<Option<(Vec<u8>, Version)>> {
    fn take<const N: usize>(input: &mut dyn Read) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        input.read_exact(&mut bytes).map(|()| bytes)
    }
    if input.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let (row, value) = (u32::from_be_bytes(take(input)?), u32::from_be_bytes(take(input)?));
    let pointer = WritePointer(u64::from_be_bytes(take(input)?));
    let mut bytes = |length: u32| {
        if length as usize > TX_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut bytes = vec![0; length as usize];
        input.read_exact(&mut bytes).map(|()| bytes)
    };
    let row = bytes(row)?;
    Ok(Some((row, Version { pointer, value: (value != TOMBSTONE).then(|| bytes(value)).transpose()? })))
}
