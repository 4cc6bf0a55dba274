//! Reads a journal of fjall 3 without changing it. fjall's own reader cuts the file at the first byte that it cannot parse.
//!
//! ```text
//! record = 01 · items u32 · sequence number u64 · item … · 03 · xxh3 of the items u64 · "FJL" 03          little-endian
//! item   = 02 · kind u8 · compression u8 · keyspace u64 · key length u16 · length u32 · stored length u32 · key · value
//!        = 04 · keyspace u64
//! ```
//! Zeros may follow the last record.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_64;

use super::error::{OpenError, damaged, failed_to};
use crate::store::is_reserved;

pub(super) const JOURNAL_SUFFIX: &str = ".jnl";
const START: u8 = 1;
const ITEM: u8 = 2;
const END: u8 = 3;
const CLEAR: u8 = 4;
/// The kind and compression of an item that inserts a short value.
const PLAIN_VALUE: [u8; 2] = [0, 0];
const TRAILER: &[u8] = b"FJL\x03";
const START_BYTES: usize = 13;
/// More sequence numbers than flushes, compactions and a dropped tail take between two records.
const GAP_MAX: u64 = 1 << 26;
const CHUNK_BYTES: usize = 64 << 10;
/// More than the zeros at the end of a sealed journal.
const TAIL_BYTES: u64 = 4 << 20;

pub(super) fn journal_path(directory: &Path, id: u64) -> PathBuf {
    directory.join(format!("{id}{JOURNAL_SUFFIX}"))
}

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
    /// The last change of each key of a reserved row: its sequence number, and its value unless it is removed or long.
    #[cfg_attr(not(feature = "embedded"), expect(dead_code))]
    pub reserved: BTreeMap<Vec<u8>, (u64, Option<Vec<u8>>)>,
}

impl Journal {
    /// Reads up to the first invalid record. `previous` is the last sequence number of the journals before.
    pub fn read(id: u64, path: PathBuf, mut previous: Option<u64>) -> Result<Journal, OpenError> {
        let mut input = BufReader::with_capacity(CHUNK_BYTES, File::open(&path).map_err(failed_to("open", &path))?);
        let (mut end, mut numbers, mut keyspaces, mut reserved) = (0, None, BTreeSet::new(), BTreeMap::new());
        let mut record = Record::default();
        while let Some(number) = record.read(&mut input).map_err(failed_to("read", &path))? {
            // The checksum does not cover the number, and a torn write cannot change only that.
            if previous.is_some_and(|previous| number <= previous || number - previous > GAP_MAX) {
                return Err(damaged(&path, end, "this record and the one before are out of sequence"));
            }
            previous = Some(number);
            numbers = Some((numbers.map_or(number, |(first, _)| first), number));
            for item in &record.items {
                keyspaces.insert(item.keyspace);
                let (key, value) = record.bytes[item.bytes.clone()].split_at(item.key_bytes);
                if is_reserved(key) {
                    reserved.insert(key.to_vec(), (number, item.is_plain_value.then(|| value.to_vec())));
                }
            }
            end += record.bytes.len() as u64;
        }
        Ok(Journal { id, path, end, numbers, keyspaces, reserved })
    }

    /// The position after its last valid record; 0 if it has none.
    pub fn position(&self) -> u64 {
        self.numbers.map_or(0, |(_, last)| last + 1)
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
    records_in(bytes).next().is_some()
}

/// The sequence number and the end of each valid record that starts anywhere in these bytes, also within a value.
fn records_in(bytes: &[u8]) -> impl DoubleEndedIterator<Item = (u64, usize)> {
    let mut record = Record::default();
    // A record may have any number of items, and its sequence number is below 2^48.
    let may_start = |at: &usize| matches!(bytes[*at..], [START, _, _, _, _, _, _, _, _, _, _, 0, 0, ITEM, ..]);
    let read = move |at| Some((record.read(&mut &bytes[at..]).ok()??, at + record.bytes.len()));
    (0..bytes.len()).filter(may_start).filter_map(read)
}

/// The sequence number of a journal's first record, if that is complete.
pub(super) fn first_number(mut file: &File) -> io::Result<Option<u64>> {
    file.rewind()?;
    Record::default().read(&mut file)
}

/// The position at which a sealed journal ends. It reads only the end of the file, since commits wait meanwhile.
pub(super) fn sealed_position(mut file: &File) -> io::Result<u64> {
    let (length, mut tail_bytes) = (file.metadata()?.len(), TAIL_BYTES);
    loop {
        let mut tail = Vec::new();
        file.seek(SeekFrom::Start(length.saturating_sub(tail_bytes)))?;
        file.read_to_end(&mut tail)?;
        let end = tail.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        match records_in(&tail[..end]).rfind(|record| record.1 == end) {
            Some((number, _)) => return Ok(number + 1),
            None if tail_bytes < length => tail_bytes *= 4,
            None => return Err(io::Error::new(ErrorKind::InvalidData, "its last record is invalid")),
        }
    }
}

/// Buffers for one record.
#[derive(Default)]
struct Record {
    bytes: Vec<u8>,
    items: Vec<Item>,
}

#[derive(Default)]
struct Item {
    keyspace: u64,
    is_plain_value: bool,
    /// The place of key and value in the record.
    bytes: Range<usize>,
    key_bytes: usize,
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
        self.items.clear();
        let start = self.take(input, START_BYTES as u64)?;
        let (items, sequence_number) = (number(&start[1..5]), number(&start[5..]));
        if start[0] != START || items == 0 {
            return Ok(None);
        }
        for _ in 0..items {
            let item = match self.take(input, 1)?[0] {
                ITEM => {
                    let header = self.take(input, 20)?;
                    let (keyspace, is_plain_value) = (number(&header[2..10]), header[..2] == PLAIN_VALUE);
                    let (key_bytes, value_bytes) = (number(&header[10..12]), number(&header[16..]));
                    let from = self.bytes.len();
                    self.take(input, key_bytes + value_bytes)?;
                    Item { keyspace, is_plain_value, bytes: from..self.bytes.len(), key_bytes: key_bytes as usize }
                }
                CLEAR => Item { keyspace: number(self.take(input, 8)?), ..Item::default() },
                _ => return Ok(None),
            };
            self.items.push(item);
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
