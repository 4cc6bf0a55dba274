//! The older format of a backup, which has one moment and an image of the sequencer. `backup/image.rs` writes it.
//!
//! ```text
//! sequencer.img    an image of the sequencer
//! N.rows           for each version of database N: row length u32 · value length u32 · pointer u64 · row · value     big-endian
//! manifest.json    the length and CRC-32C of each, and whose they are
//! ```
//!
//! The manifest is written last, after the other files are synced. So a directory with an intact one is a whole backup.

use std::error::Error;
use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use crc32c::{Crc32cReader, Crc32cWriter};
use serde::{Deserialize, Serialize};
use seriatim_console::small_file;
use seriatim_core::WritePointer;
use seriatim_kv::{TX_BYTES_MAX, Version};

pub const IMAGE: &str = "sequencer.img";
pub const MANIFEST: &str = "manifest.json";
pub const FORMAT: u32 = 1;
/// The value length of a tombstone.
const TOMBSTONE: u32 = u32::MAX;

#[derive(Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    pub sequencer_id: String,
    /// The backup has exactly the commits up to this one.
    pub commit: u64,
    /// When the image was taken, by the server's clock.
    pub as_of_ms: u64,
    pub image: Digest,
    pub databases: Vec<Database>,
}

#[derive(Serialize, Deserialize)]
pub struct Database {
    /// The name of its stores file, without directory and extension.
    pub name: String,
    pub stores: Vec<String>,
    /// The number in its identity, in hexadecimal.
    pub database_id: String,
    /// `None` for a direct database.
    pub partitions: Option<usize>,
    pub rows: u64,
    #[serde(flatten)]
    pub digest: Digest,
}

#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq)]
pub struct Digest {
    pub bytes: u64,
    pub crc32c: u32,
}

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

pub fn rows_file(database: usize) -> String {
    format!("{database}.rows")
}

/// The names by which a backup knows the databases with these stores files.
pub fn database_names(files: &[PathBuf]) -> Result<Vec<String>, String> {
    let name = |file: &PathBuf| file.file_stem().unwrap_or_default().to_string_lossy().into_owned();
    let names: Vec<String> = files.iter().map(name).collect();
    match names.iter().enumerate().find(|(at, name)| names[..*at].contains(name)) {
        Some((_, name)) => Err(format!("two stores files are called {name}: each database needs a name of its own")),
        None => Ok(names),
    }
}

/// Creates a file with what `fill` writes, and syncs it.
pub fn write(
    path: &Path,
    fill: impl FnOnce(&mut dyn Write) -> Result<(), Box<dyn Error>>,
) -> Result<Digest, Box<dyn Error>> {
    let named = |error: &dyn Error| format!("write {}: {error}", path.display());
    let file = seriatim_wal::create_private_file(path).map_err(|error| named(&error))?;
    let mut out = BufWriter::new(Crc32cWriter::new(&file));
    fill(&mut out).map_err(|error| if error.is::<io::Error>() { named(&*error).into() } else { error })?;
    let written = out.flush().and_then(|()| file.sync_all()).and_then(|()| file.metadata());
    Ok(Digest { bytes: written.map_err(|error| named(&error))?.len(), crc32c: out.get_ref().crc32c() })
}

/// Passes a file to `consume`, which reads all of it. Its result counts only if the file is the one with this digest.
pub fn read<T>(
    path: &Path,
    digest: Digest,
    consume: impl FnOnce(&mut dyn BufRead) -> Result<T, Box<dyn Error>>,
) -> Result<T, Box<dyn Error>> {
    let named = |error: &dyn Error| format!("read {}: {error}", path.display());
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(Damaged::file(path).into()),
        file => file.map_err(|error| named(&error))?,
    };
    let bytes = file.metadata().map_err(|error| named(&error))?.len();
    let mut input = BufReader::new(Crc32cReader::new(file));
    match (bytes == digest.bytes).then(|| consume(&mut input)) {
        Some(Ok(result)) if input.get_ref().crc32c() == digest.crc32c => return Ok(result),
        Some(Err(error)) => match error.downcast_ref::<io::Error>().map(io::Error::kind) {
            Some(io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData) => {}
            Some(_) => return Err(named(&*error).into()),
            None => return Err(error),
        },
        _ => {}
    }
    Err(Damaged::file(path).into())
}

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

impl Manifest {
    pub fn read(directory: &Path) -> Result<Manifest, Box<dyn Error>> {
        let (path, shown) = (directory.join(MANIFEST), directory.display());
        crate::directory::require_directory(directory)?;
        if !path.exists() {
            return Err(format!(
                "{shown} has no {MANIFEST}, so it is not the result of a `seriatim tables backup` that has ended. For an \
                 archive of the log, use `seriatim backup restore`"
            )
            .into());
        }
        let named = |error: &dyn Error| format!("read {}: {error}", path.display());
        let text = small_file::read_text(&path).map_err(|error| named(&error))?;
        let json: serde_json::Value = serde_json::from_str(&text).map_err(|_| Damaged::file(&path))?;
        if let Some(format) = json["format"].as_u64().filter(|format| *format > FORMAT.into()) {
            return Err(
                format!("{shown} has format {format}, but this release reads up to {FORMAT}: upgrade it").into()
            );
        }
        Ok(serde_json::from_value(json).map_err(|_| Damaged::file(&path))?)
    }
}
