//! Reads a journal of fjall 3 without changing it. fjall's own reader cuts the file at the first byte that it cannot parse.
//!
//! ```text
//! record = 01 · items u32 · sequence number u64 · item … · 03 · xxh3 of the items u64 · "FJL" 03          little-endian
//! item   = 02 · kind u8 · compression u8 · keyspace u64 · key length u16 · length u32 · stored length u32 · key · value
//!        = 04 · keyspace u64
//! ```
//! Zeros may follow the last record.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read, Seek, SeekFrom};
use std::path::PathBuf;

use xxhash_rust::xxh3::xxh3_64;

use super::error::{OpenError, damaged, failed_to};

pub(super) const JOURNAL_SUFFIX: &str = ".jnl";
const START: u8 = 1;
const ITEM: u8 = 2;
const END: u8 = 3;
const CLEAR: u8 = 4;
const TRAILER: &[u8] = b"FJL\x03";
const START_BYTES: usize = 13;
/// More sequence numbers than flushes, compactions and a dropped tail take between two records.
const GAP_MAX: u64 = 1 << 26;
const CHUNK_BYTES: usize = 64 << 10;

/// The valid records at the start of a journal.
pub(super) struct Journal {
    pub id: u64,
    pub path: PathBuf,
    /// Their length in bytes.
    pub end: u64,
    /// The sequence numbers of the first and the last.
    pub numbers: Option<(u64, u64)>,
    /// The keyspaces that they change.
    pub keyspaces: BTreeSet<u64>,
}

impl Journal {
    /// Reads up to the first invalid record. `previous` is the last sequence number of the journals before.
    pub fn read(id: u64, path: PathBuf, mut previous: Option<u64>) -> Result<Journal, OpenError> {
        let mut input = BufReader::with_capacity(CHUNK_BYTES, File::open(&path).map_err(failed_to("open", &path))?);
        let (mut end, mut numbers, mut keyspaces) = (0, None, BTreeSet::new());
        let mut record = Record::default();
        while let Some(number) = record.read(&mut input).map_err(failed_to("read", &path))? {
            // The checksum does not cover the number, and a torn write cannot change only that.
            if previous.is_some_and(|previous| number <= previous || number - previous > GAP_MAX) {
                return Err(damaged(&path, end, "this record and the one before are out of sequence"));
            }
            previous = Some(number);
            numbers = Some((numbers.map_or(number, |(first, _)| first), number));
            keyspaces.extend(&record.keyspaces);
            end += record.bytes.len() as u64;
        }
        Ok(Journal { id, path, end, numbers, keyspaces })
    }

    /// What follows the valid records, without chunks of zeros at its end. Empty if there are only zeros.
    pub fn rest(&self) -> Result<Vec<u8>, OpenError> {
        let read = || {
            let mut file = File::open(&self.path)?;
            file.seek(SeekFrom::Start(self.end))?;
            let (mut rest, mut chunk, zeros, mut offset) = (Vec::new(), vec![0; CHUNK_BYTES], vec![0; CHUNK_BYTES], 0);
            while let length @ 1.. = file.read(&mut chunk)? {
                if chunk[..length] != zeros[..length] {
                    rest.resize(offset, 0);
                    rest.extend_from_slice(&chunk[..length]);
                }
                offset += length;
            }
            Ok(rest)
        };
        read().map_err(failed_to("read", &self.path))
    }
}

/// Whether a valid record starts anywhere in these bytes.
pub(super) fn holds_record(bytes: &[u8]) -> bool {
    let mut record = Record::default();
    let may_start = |at: &usize| matches!(bytes[*at..], [START, _, _, 0, 0, _, _, _, _, _, _, 0, 0, ITEM, ..]);
    (0..bytes.len()).filter(may_start).any(|at| matches!(record.read(&mut &bytes[at..]), Ok(Some(_))))
}

/// Buffers for one record.
#[derive(Default)]
struct Record {
    bytes: Vec<u8>,
    keyspaces: Vec<u64>,
}

impl Record {
    /// Reads a record and returns its sequence number; `None` if it is invalid or incomplete.
    fn read(&mut self, input: &mut impl Read) -> io::Result<Option<u64>> {
        match self.parse(input) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(None),
            parsed => parsed,
        }
    }

    fn parse(&mut self, input: &mut impl Read) -> io::Result<Option<u64>> {
        self.bytes.clear();
        self.keyspaces.clear();
        let start = self.take(input, START_BYTES as u64)?;
        let (items, sequence_number) = (number(&start[1..5]), number(&start[5..]));
        if start[0] != START || items == 0 {
            return Ok(None);
        }
        for _ in 0..items {
            let (keyspace, length) = match self.take(input, 1)?[0] {
                ITEM => {
                    let header = self.take(input, 20)?;
                    (number(&header[2..10]), number(&header[10..12]) + number(&header[16..]))
                }
                CLEAR => (number(self.take(input, 8)?), 0),
                _ => return Ok(None),
            };
            self.keyspaces.push(keyspace);
            self.take(input, length)?;
        }
        let checksum = xxh3_64(&self.bytes[START_BYTES..]);
        let end = self.take(input, 13)?;
        Ok((end[0] == END && number(&end[1..9]) == checksum && end[9..] == *TRAILER).then_some(sequence_number))
    }

    /// Appends the next bytes and returns them. A damaged length allocates little more than the input has.
    fn take(&mut self, input: &mut impl Read, length: u64) -> io::Result<&[u8]> {
        let from = self.bytes.len();
        while let rest @ 1.. = length as usize - (self.bytes.len() - from) {
            let at = self.bytes.len();
            self.bytes.resize(at + rest.min(CHUNK_BYTES), 0);
            input.read_exact(&mut self.bytes[at..])?;
        }
        Ok(&self.bytes[from..])
    }
}

/// A little-endian number of up to 8 bytes.
pub(super) fn number(bytes: &[u8]) -> u64 {
    let mut word = [0; 8];
    word[..bytes.len()].copy_from_slice(bytes);
    u64::from_le_bytes(word)
}
