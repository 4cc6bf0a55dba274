//! The *sync mark*: a file that records how much of the store is known to be durable.
//!
//! The mark holds *positions*. A position is one more than the sequence number of a batch, or of a journal's record.
//!
//! ```text
//! the file `synced`:   "SRTMSYN1" · ID · position · journal · 16 positions, see `sealed` · xxh3 of these
//! a witness:           ID · position · xxh3 of these                                  each a little-endian u64
//! ```
//!
//! The file fits in one sector, and is overwritten and synced after each flush.
//!
//! The remaining fields matter only while journals have records. A journal may then also have *witnesses*: small values
//! with a position up to which the journal was synced. If recovery finds an invalid record before a witnessed position,
//! that record is damaged, and not merely torn by a crash.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use xxhash_rust::xxh3::xxh3_64;

use super::error::{OpenError, damaged, failed_to};
use super::fields::number;
use super::files;

const MARK_FILE: &str = "synced";
const MAGIC: u64 = u64::from_le_bytes(*b"SRTMSYN1");
/// The length of [`Mark::sealed`], which has the ends of the journals that fjall has finished writing. Those ends never
/// reach the last entry, because fjall stops writes once four memtables wait for their flush.
const SEALED_MAX: usize = 16;
/// The length of the mark's file in 64-bit words: the ends of the sealed journals, and five other fields.
const WORDS: usize = SEALED_MAX + 5;
const WITNESS_BYTES: usize = 24;

/// The content of the file `synced`, which tells how much of the store is durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Mark {
    /// A random number that identifies the store. Positions can be compared only if they belong to the same ID.
    pub id: u64,
    /// The synced position: every journal record with a lower sequence number is durable.
    pub position: u64,
    /// The ID of the active journal, to which fjall appends new records.
    pub journal: u64,
    /// The positions at which the journals before the active journal end, newest first.
    ///
    /// The end of a journal that fjall has deleted is unknown. The newest such journal gets a substitute: a position
    /// that fjall's tables have reached, and that is not beyond the first record of the next journal. All further
    /// entries are zero. While journal 0 exists, such a substitute follows the ends, for the records that were
    /// dropped from journal 0 since. The last entry is [`Mark::required_of_tables`].
    pub sealed: [u64; SEALED_MAX],
}

impl Mark {
    /// Reads the mark of the store in `directory`. Returns `None` if the store has no mark.
    pub fn read(directory: &Path) -> Result<Option<Mark>, OpenError> {
        let file = directory.join(MARK_FILE);
        let Some(bytes) = files::read(&file)? else { return Ok(None) };
        let (words, _) = bytes.as_chunks();
        let words: Vec<u64> = words.iter().map(|word| u64::from_le_bytes(*word)).collect();
        let mark = match words[..] {
            [_magic, id, position, journal, ref sealed @ .., _checksum] => {
                sealed.try_into().ok().map(|sealed| Mark { id, position, journal, sealed })
            }
            _ => None,
        };
        // Encoding the mark again checks the magic number, the length and the checksum at once.
        match mark.filter(|mark| mark.encode().as_flattened() == bytes) {
            None => Err(damaged(&file, 0, "the sync mark fails its checksum")),
            mark => Ok(mark),
        }
    }

    /// A position that the tables must reach, because the records before it were dropped from a journal, or 0.
    pub fn required_of_tables(&self) -> u64 {
        self.sealed[SEALED_MAX - 1]
    }

    /// Writes the mark durably, and returns its file for [`Mark::update`].
    pub fn write(&self, directory: &Path) -> Result<File, OpenError> {
        let path = directory.join(MARK_FILE);
        let write = || {
            if !path.try_exists()? {
                files::replace(&path, self.encode().as_flattened())?;
            }
            let file = File::options().write(true).open(&path)?;
            self.update(&file)?;
            file.sync_data()?;
            Ok(file)
        };
        write().map_err(failed_to("write", &path))
    }

    /// Overwrites the mark's file without syncing it.
    pub fn update(&self, file: &File) -> io::Result<()> {
        file.write_all_at(self.encode().as_flattened(), 0)
    }

    /// Searches raw journal bytes for the witnesses of this store. Returns the highest synced
    /// position among them, or 0 if there are none.
    pub fn witnessed_in(&self, bytes: &[u8]) -> u64 {
        let id = self.id.to_le_bytes();
        let is_witness = |bytes: &&[u8]| bytes[..8] == id && number(&bytes[16..]) == xxh3_64(&bytes[..16]);
        bytes.windows(WITNESS_BYTES).filter(is_witness).map(|witness| number(&witness[8..16])).max().unwrap_or(0)
    }

    fn encode(&self) -> [[u8; 8]; WORDS] {
        let mut words = [[0; 8]; WORDS];
        let numbers = [MAGIC, self.id, self.position, self.journal].into_iter().chain(self.sealed);
        for (word, number) in words.iter_mut().zip(numbers) {
            *word = number.to_le_bytes();
        }
        words[WORDS - 1] = xxh3_64(words[..WORDS - 1].as_flattened()).to_le_bytes();
        words
    }
}
