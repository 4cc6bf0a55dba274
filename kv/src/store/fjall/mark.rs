//! The sync mark: how much of the store is known to be durable. fjall does not record that.
//!
//! ```text
//! the file `synced`:   "SRTMSYN1" · ID · position · journal · 16 ends of sealed journals · xxh3 of these
//! a witness:           ID · position · xxh3 of these                                             each a little-endian u64
//! ```
//! The file is overwritten after each sync, within one sector. It is synced itself only when the store opens, closes or goes on
//! to another journal. So its position is exact after a crash of the process, and a lower bound after a power cut.
//!
//! For that case each sync carries a *witness* into the journal, with the position of the sync before. An invalid record
//! before that position is damage. An embedded database has the position in its log instead.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use xxhash_rust::xxh3::xxh3_64;

use super::error::{OpenError, damaged, failed_to};
use super::files;
use super::journal::number;

const MARK_FILE: &str = "synced";
const MAGIC: u64 = u64::from_le_bytes(*b"SRTMSYN1");
/// More than there can be: fjall stops writes at four memtables that wait for their flush.
pub(super) const SEALED_MAX: usize = 16;
const WORDS: usize = SEALED_MAX + 5;
const WITNESS_BYTES: usize = 24;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Mark {
    /// Random. Positions of stores with different IDs are unrelated.
    pub id: u64,
    /// Every record with a lower sequence number is durable.
    pub position: u64,
    /// The ID of the active journal.
    pub journal: u64,
    /// The positions at which the journals before it end, newest first. For the first that fjall has deleted, a position
    /// that the tables have reached and at which the next journal has not begun. Then zeros.
    pub sealed: [u64; SEALED_MAX],
}

impl Mark {
    /// `None` if the store has no mark: it is unfinished, or an earlier release wrote it.
    pub fn read(directory: &Path) -> Result<Option<Mark>, OpenError> {
        let file = directory.join(MARK_FILE);
        let Some(bytes) = files::read(&file)? else { return Ok(None) };
        let mark = match bytes.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word)).collect::<Vec<_>>()[..] {
            [_, id, position, journal, ref sealed @ .., _] => {
                sealed.try_into().ok().map(|sealed| Mark { id, position, journal, sealed })
            }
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

    pub fn witness(&self) -> Vec<u8> {
        let words = [self.id, self.position].map(u64::to_le_bytes);
        [words.as_flattened(), &xxh3_64(words.as_flattened()).to_le_bytes()].concat()
    }

    /// The highest position of this store's witnesses in these bytes; 0 if they have none.
    pub fn witnessed_in(&self, bytes: &[u8]) -> u64 {
        let id = self.id.to_le_bytes();
        let is_witness = |bytes: &&[u8]| bytes[..8] == id && number(&bytes[16..]) == xxh3_64(&bytes[..16]);
        bytes.windows(WITNESS_BYTES).filter(is_witness).map(|witness| number(&witness[8..16])).max().unwrap_or(0)
    }

    fn encode(&self) -> [[u8; 8]; WORDS] {
        let mut words = [[0; 8]; WORDS];
        let numbers = [MAGIC, self.id, self.position, self.journal].into_iter().chain(self.sealed);
        words.iter_mut().zip(numbers).for_each(|(word, number)| *word = number.to_le_bytes());
        words[WORDS - 1] = xxh3_64(words[..WORDS - 1].as_flattened()).to_le_bytes();
        words
    }
}
