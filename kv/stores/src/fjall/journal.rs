//! Reads a journal of fjall 3 without changing it. The store appends to no journal, but replays those that it finds.
//!
//! ```text
//! record = 01 · items u32 · sequence number u64 · item … · 03 · xxh3 of the items u64 · "FJL" 03     little-endian
//! item   = 02 · kind u8 · compression u8 · keyspace u64 · key length u16 · length u32 · stored length u32
//!             · key · value
//!        = 04 · keyspace u64
//! ```
//!
//! Zeros may follow the last record. A journal is *sealed* once fjall has gone on to the next journal. A *position* is
//! one more than the sequence number of a record.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_64;

use super::error::{OpenError, damaged, failed_to};
use super::fields::number;
use super::tree::KeyChange;
use crate::is_reserved;

pub(super) const JOURNAL_SUFFIX: &str = ".jnl";
const START: u8 = 1;
const ITEM: u8 = 2;
const END: u8 = 3;
const CLEAR: u8 = 4;
/// The kind of an item that inserts a value. The other kinds remove a key.
const INSERT: u8 = 0;
const TRAILER: &[u8] = b"FJL\x03";
const START_BYTES: usize = 13;
/// The largest plausible difference between the sequence numbers of two consecutive records. Flushes, compactions and
/// records that were dropped after a crash also use up numbers, but far fewer. A larger gap counts as damage.
const GAP_MAX: u64 = 1 << 26;
const CHUNK_BYTES: usize = 64 << 10;
/// The least distance between two entries of a journal's index.
const INDEX_EVERY_BYTES: u64 = 256 << 10;

pub(super) fn journal_path(directory: &Path, id: u64) -> PathBuf {
    directory.join(format!("{id}{JOURNAL_SUFFIX}"))
}

/// A summary of the valid records at the start of a journal file.
pub(super) struct Journal {
    pub id: u64,
    pub path: PathBuf,
    /// The offset in the file at which the valid records end.
    pub end: u64,
    /// The sequence numbers of the first and the last valid record. `None` if the journal has no valid record.
    pub numbers: Option<SequenceNumbers>,
    /// The offsets of a few valid records, by their sequence numbers.
    index: BTreeMap<u64, u64>,
    /// The IDs of the keyspaces that the valid records change.
    pub keyspaces: BTreeSet<u64>,
    /// The journal's last change to each of the store's [records](super::records).
    pub reserved: BTreeMap<Vec<u8>, ReservedChange>,
}

/// The sequence numbers of the first and the last valid record of a journal.
#[derive(Clone, Copy)]
pub(super) struct SequenceNumbers {
    pub first: u64,
    pub last: u64,
}

/// An insert or a removal of one key of a reserved row, as found in a journal.
pub(super) struct ReservedChange {
    pub sequence_number: u64,
    /// The inserted value. `None` if the key was removed.
    pub value: Option<Vec<u8>>,
}

impl Journal {
    /// Reads a journal file up to its first invalid record. `previous` is the last sequence number in the older
    /// journals, which this journal's numbers have to follow.
    pub fn read(id: u64, path: PathBuf, mut previous: Option<u64>) -> Result<Journal, OpenError> {
        let mut input = BufReader::with_capacity(CHUNK_BYTES, File::open(&path).map_err(failed_to("open", &path))?);
        let mut end = 0;
        let mut numbers: Option<SequenceNumbers> = None;
        let mut index = BTreeMap::new();
        let mut indexed_offset = 0;
        let mut keyspaces = BTreeSet::new();
        let mut reserved = BTreeMap::new();
        let mut record = Record::default();
        while let Some(number) = record.read(&mut input).map_err(failed_to("read", &path))? {
            // A record's checksum does not cover its sequence number, so check that the number is plausible. A torn
            // write cannot change the number and leave the rest valid, so a wrong number is damage.
            if previous.is_some_and(|previous| number <= previous || number - previous > GAP_MAX) {
                return Err(damaged(&path, end, "this record and the one before are out of sequence"));
            }
            previous = Some(number);
            let first = numbers.map_or(number, |numbers| numbers.first);
            numbers = Some(SequenceNumbers { first, last: number });
            if end >= indexed_offset + INDEX_EVERY_BYTES {
                index.insert(number, end);
                indexed_offset = end;
            }
            for item in &record.items {
                keyspaces.insert(item.keyspace);
                let key = record.key_of(item);
                if is_reserved(key) {
                    let value = record.value_of(item).map_err(failed_to("read", &path))?;
                    reserved.insert(key.to_vec(), ReservedChange { sequence_number: number, value });
                }
            }
            end += record.bytes.len() as u64;
        }
        Ok(Journal { id, path, end, numbers, index, keyspaces, reserved })
    }

    /// Passes the sequence number and the changes of each valid record from `position` on to `apply`, in order.
    pub fn replay(&self, position: u64, mut apply: impl FnMut(u64, Vec<KeyChange>)) -> Result<(), OpenError> {
        let mut replay = || {
            let start = self.offset_before(position);
            let mut file = File::open(&self.path)?;
            file.seek(SeekFrom::Start(start))?;
            let mut input = BufReader::with_capacity(CHUNK_BYTES, file.take(self.end.saturating_sub(start)));
            let mut record = Record::default();
            while let Some(number) = record.read(&mut input)? {
                if number >= position {
                    apply(number, record.changes()?);
                }
            }
            Ok(())
        };
        replay().map_err(failed_to("read", &self.path))
    }

    /// The offset of a record that lies shortly before `position`, or 0 if few records lie before that position.
    fn offset_before(&self, position: u64) -> u64 {
        self.index.range(..position).next_back().map_or(0, |(_, offset)| *offset)
    }

    /// One more than the sequence number of the journal's last valid record, or 0 if the journal has no valid record.
    pub fn position(&self) -> u64 {
        self.numbers.map_or(0, |numbers| numbers.last + 1)
    }

    /// Reads the bytes that follow the valid records in the file. Chunks at the end that hold only zeros are left out,
    /// so the result is empty if only zeros follow.
    pub fn rest(&self) -> Result<Vec<u8>, OpenError> {
        let read = || {
            let mut file = File::open(&self.path)?;
            file.seek(SeekFrom::Start(self.end))?;
            let mut rest = Vec::new();
            let mut chunk = vec![0; CHUNK_BYTES];
            let zeros = vec![0; CHUNK_BYTES];
            let mut offset = 0;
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

/// Whether a valid record starts anywhere in these bytes, even within a stored value.
pub(super) fn holds_record(bytes: &[u8]) -> bool {
    let mut record = Record::default();
    // A cheap test before parsing. The count of items can be any number, but a sequence number is below 2^48, so its
    // two highest bytes are zero.
    let may_start = |at: &usize| matches!(bytes[*at..], [START, _, _, _, _, _, _, _, _, _, _, 0, 0, ITEM, ..]);
    (0..bytes.len()).filter(may_start).any(|at| matches!(record.read(&mut &bytes[at..]), Ok(Some(_))))
}

/// The bytes and the items of the journal record that was read last. The buffers are reused for the next record.
#[derive(Default)]
struct Record {
    bytes: Vec<u8>,
    items: Vec<Item>,
}

/// One change within a journal record: an insert, a removal, or the clearing of a keyspace.
#[derive(Default)]
struct Item {
    keyspace: u64,
    is_insert: bool,
    /// The length of the value, if it is stored in compressed form. fjall compresses only long values.
    uncompressed_bytes: Option<usize>,
    /// The range of [`Record::bytes`] that holds the item's key, followed by its value.
    bytes: Range<usize>,
    key_bytes: usize,
}

impl Record {
    fn key_of(&self, item: &Item) -> &[u8] {
        &self.bytes[item.bytes.clone()][..item.key_bytes]
    }

    /// `None` if the item is no insert.
    fn value_of(&self, item: &Item) -> io::Result<Option<Vec<u8>>> {
        let stored = &self.bytes[item.bytes.clone()][item.key_bytes..];
        match item.uncompressed_bytes {
            _ if !item.is_insert => Ok(None),
            Some(length) => lz4_flex::block::decompress(stored, length).map(Some).map_err(io::Error::other),
            None => Ok(Some(stored.to_vec())),
        }
    }

    /// The record's inserts and removals. No release has cleared a keyspace, or has written to a second keyspace.
    fn changes(&self) -> io::Result<Vec<KeyChange>> {
        let change =
            |item| Ok(KeyChange { key: self.key_of(item).into(), value: self.value_of(item)?.map(Into::into) });
        self.items.iter().filter(|item| item.key_bytes > 0).map(change).collect()
    }

    /// Reads the next record and returns its sequence number. Returns `None` if the record is invalid or incomplete.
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
        let items = number(&start[1..5]);
        let sequence_number = number(&start[5..]);
        if start[0] != START || items == 0 {
            return Ok(None);
        }
        for _ in 0..items {
            let item = match self.take(input, 1)?[0] {
                ITEM => {
                    let header = self.take(input, 20)?;
                    let is_insert = header[0] == INSERT;
                    let uncompressed_bytes = (header[1] != 0).then(|| number(&header[12..16]) as usize);
                    let keyspace = number(&header[2..10]);
                    let key_bytes = number(&header[10..12]);
                    let value_bytes = number(&header[16..]);
                    let from = self.bytes.len();
                    self.take(input, key_bytes + value_bytes)?;
                    let bytes = from..self.bytes.len();
                    Item { keyspace, is_insert, uncompressed_bytes, bytes, key_bytes: key_bytes as usize }
                }
                CLEAR => Item { keyspace: number(self.take(input, 8)?), ..Item::default() },
                _ => return Ok(None),
            };
            self.items.push(item);
        }
        let checksum = xxh3_64(&self.bytes[START_BYTES..]);
        let end = self.take(input, 13)?;
        let is_valid = end[0] == END && number(&end[1..9]) == checksum && end[9..] == *TRAILER;
        Ok(is_valid.then_some(sequence_number))
    }

    /// Appends the next `length` bytes of the input to the record, and returns them. The buffer grows chunk by chunk,
    /// so a huge length in a damaged record allocates little more memory than the input has bytes.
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
