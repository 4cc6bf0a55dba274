//! The sync mark: how much of the store is known to be durable. fjall does not record that.
//!
//! ```text
//! the file `synced`:   "SRTMSYN1" · ID u64 · first journal u64 · position u64 · xxh3 of these u64      little-endian
//! ```
//! It is overwritten after each sync, within one sector, and is synced itself only when the store opens and closes. So it
//! is exact after a crash of the process, and a lower bound after a power cut. An embedded database updates it
//! less often.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use xxhash_rust::xxh3::xxh3_64;

use super::error::{OpenError, damaged, failed_to};
use super::files;

const MARK_FILE: &str = "synced";
const MAGIC: u64 = u64::from_le_bytes(*b"SRTMSYN1");

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Mark {
    /// Random. Positions of stores with different IDs are unrelated.
    pub id: u64,
    /// The active journal when the mark was created. Older ones were written without anchors.
    pub first_journal: u64,
    /// Every record with a lower sequence number is durable.
    pub position: u64,
}

impl Mark {
    /// `None` if the store has no mark: it is unfinished, or an earlier release wrote it.
    pub fn read(directory: &Path) -> Result<Option<Mark>, OpenError> {
        let file = directory.join(MARK_FILE);
        let Some(bytes) = files::read(&file)? else { return Ok(None) };
        let mark = match bytes.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word)).collect::<Vec<_>>()[..] {
            [_, id, first_journal, position, _] => Some(Mark { id, first_journal, position }),
            _ => None,
        };
        match mark.filter(|mark| mark.encode().as_flattened() == bytes) {
            None => Err(damaged(&file, 0, "the sync mark fails its checksum")),
            mark => Ok(mark),
        }
    }

    /// Writes the mark durably, and returns its file for [`Mark::update`].
    pub fn write(&self, directory: &Path) -> Result<File, OpenError> {
        let path = directory.join(MARK_FILE);
        let write = || {
            if !path.try_exists()? {
                files::replace(&path, self.encode().as_flattened())?;
            }
            let file = File::options().write(true).open(&path)?;
            self.update(&file).and_then(|()| file.sync_data()).map(|()| file)
        };
        write().map_err(failed_to("write", &path))
    }

    /// Writes the mark to the page cache.
    pub fn update(&self, file: &File) -> io::Result<()> {
        file.write_all_at(self.encode().as_flattened(), 0)
    }

    fn encode(&self) -> [[u8; 8]; 5] {
        let mut words = [MAGIC, self.id, self.first_journal, self.position, 0].map(u64::to_le_bytes);
        words[4] = xxh3_64(words[..4].as_flattened()).to_le_bytes();
        words
    }
}
