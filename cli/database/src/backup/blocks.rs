//! The files of a backup other than its catalog: records in compressed blocks, each with a checksum.
//!
//! ```text
//! block   stored length u32 · raw length u32 · checksum u32 · the records, compressed as one LZ4 block
//! row     as `files.rs` encodes a version
//! entry   commit u64 · transaction u64 · time u64 · label's length u32 · length u32 · label · bytes
//! ```
//!
//! Numbers are big-endian, and no record spans two blocks. A checksum is the CRC-32C of the two lengths and the
//! compressed bytes, continued from the checksum of the block before. The first block continues from a random seed that
//! the catalog has. So a block is valid only at its place in its file, and is verified before any of it is passed on.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use seriatim_core::feed::FeedPiece;
use seriatim_core::{CommitNumber, WritePointer};
use seriatim_kv::backup::EachRow;
use seriatim_kv::{BoxError, Version};

use super::catalog::Blocks;
use crate::files::{self, Damaged};

const HEADER_BYTES: usize = 12;
/// A block takes no further record once it has this size: 256 KiB.
const BLOCK_BYTES: usize = 256 << 10;
/// No block is larger, because the largest record is an entry of 128 MiB.
const STORED_BYTES_MAX: u64 = 160 << 20;
/// A writer syncs its file after this many bytes. One large sync at the end of a copy would stall the commits of a
/// database on the same disk.
const SYNC_EVERY_BYTES: u64 = 8 << 20;
/// The label's length in an entry without a label.
const NO_LABEL: u32 = u32::MAX;

/// Appends records to a file.
pub struct BlockWriter {
    file: File,
    path: PathBuf,
    /// What the file has so far, synced or not.
    written: Blocks,
    synced_bytes: u64,
    /// The records of the next block.
    records: Vec<u8>,
}

impl BlockWriter {
    /// Appends to the part of a file that `listed` describes, and cuts off what follows that part.
    pub fn new(file: File, path: PathBuf, listed: Blocks) -> Result<BlockWriter, String> {
        file.set_len(listed.bytes).map_err(|error| write_error(&path, &error))?;
        Ok(BlockWriter { file, path, written: listed, synced_bytes: listed.bytes, records: Vec::new() })
    }

    pub fn rows_or_entries(&self) -> u64 {
        self.written.records
    }

    pub fn put_row(&mut self, row: &[u8], version: &Version) -> Result<(), String> {
        let put = files::put_version(&mut self.records, row, version).and_then(|()| self.end_record());
        put.map_err(|error| write_error(&self.path, &error))
    }

    /// Appends a whole entry.
    pub fn put_entry(&mut self, entry: &FeedPiece) -> Result<(), String> {
        let put = encode_entry(&mut self.records, entry).and_then(|()| self.end_record());
        put.map_err(|error| write_error(&self.path, &error))
    }

    fn end_record(&mut self) -> io::Result<()> {
        self.written.records += 1;
        if self.records.len() >= BLOCK_BYTES {
            self.write_block()?;
        }
        if self.written.bytes - self.synced_bytes >= SYNC_EVERY_BYTES {
            self.sync_file()?;
        }
        Ok(())
    }

    fn write_block(&mut self) -> io::Result<()> {
        if self.records.is_empty() {
            return Ok(());
        }
        let mut block = vec![0; HEADER_BYTES + lz4_flex::block::get_maximum_output_size(self.records.len())];
        let stored_bytes = lz4_flex::block::compress_into(&self.records, &mut block[HEADER_BYTES..])
            .map_err(|error| io::Error::other(error.to_string()))?;
        block.truncate(HEADER_BYTES + stored_bytes);
        block[..4].copy_from_slice(&(stored_bytes as u32).to_be_bytes());
        block[4..8].copy_from_slice(&(self.records.len() as u32).to_be_bytes());
        let crc32c = checksum(self.written.crc32c, &block[..8], &block[HEADER_BYTES..]);
        block[8..HEADER_BYTES].copy_from_slice(&crc32c.to_be_bytes());
        self.file.write_all_at(&block, self.written.bytes)?;
        self.written.crc32c = crc32c;
        self.written.bytes += block.len() as u64;
        self.written.raw_bytes += self.records.len() as u64;
        self.records.clear();
        self.records.shrink_to(2 * BLOCK_BYTES);
        Ok(())
    }

    fn sync_file(&mut self) -> io::Result<()> {
        if self.synced_bytes < self.written.bytes {
            self.file.sync_data()?;
            self.synced_bytes = self.written.bytes;
        }
        Ok(())
    }

    /// Makes all records durable, and returns what the catalog may now list. After any failure the writer must be
    /// dropped, because a second sync would not tell what the first one has lost.
    pub fn sync(&mut self) -> Result<Blocks, String> {
        let synced = self.write_block().and_then(|()| self.sync_file());
        synced.map(|()| self.written).map_err(|error| write_error(&self.path, &error))
    }
}

pub fn write_error(path: &Path, error: &io::Error) -> String {
    let advice = match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            ": make room there, or keep the backup for less long"
        }
        _ => "",
    };
    format!("write {}: {error}{advice}", path.display())
}

fn checksum(previous: u32, lengths: &[u8], stored: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(previous, lengths), stored)
}

fn encode_entry(out: &mut Vec<u8>, entry: &FeedPiece) -> io::Result<()> {
    for number in [entry.csn.0, entry.tx.0, entry.at_ms] {
        out.write_all(&number.to_be_bytes())?;
    }
    let label = entry.label.as_deref();
    out.write_all(&label.map_or(NO_LABEL, |label| label.len() as u32).to_be_bytes())?;
    out.write_all(&(entry.bytes.len() as u32).to_be_bytes())?;
    out.write_all(label.unwrap_or_default().as_bytes())?;
    out.write_all(&entry.bytes)
}

fn take<const N: usize>(records: &mut &[u8]) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    records.read_exact(&mut bytes).ok()?;
    Some(bytes)
}

fn take_entry(records: &mut &[u8]) -> Option<FeedPiece> {
    let csn = CommitNumber(u64::from_be_bytes(take(records)?));
    let tx = WritePointer(u64::from_be_bytes(take(records)?));
    let at_ms = u64::from_be_bytes(take(records)?);
    let label_bytes = u32::from_be_bytes(take(records)?);
    let entry_bytes = u32::from_be_bytes(take(records)?);
    let label: Option<Arc<str>> = match label_bytes {
        NO_LABEL => None,
        length => Some(str::from_utf8(records.split_off(..length as usize)?).ok()?.into()),
    };
    let bytes = records.split_off(..entry_bytes as usize)?.to_vec();
    Some(FeedPiece { csn, tx, at_ms, label, index: 0, count: 1, bytes })
}

/// A file that is open for reading. It stays readable when a writer prunes it.
pub struct BlockFile {
    file: File,
    path: PathBuf,
    listed: Blocks,
}

/// A reader's place in a file.
struct Cursor {
    offset: u64,
    /// The checksum of the block before.
    crc32c: u32,
    /// The compressed bytes of the block that was read last, and their size without compression.
    stored: Vec<u8>,
    raw_bytes: usize,
}

impl BlockFile {
    pub fn open(path: PathBuf, listed: Blocks) -> Result<BlockFile, BoxError> {
        match File::open(&path) {
            Ok(file) => Ok(BlockFile { file, path, listed }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(Damaged::file(&path).into()),
            Err(error) => Err(format!("read {}: {error}", path.display()).into()),
        }
    }

    fn damaged(&self) -> BoxError {
        Damaged::file(&self.path).into()
    }

    fn start(&self) -> Cursor {
        Cursor { offset: 0, crc32c: self.listed.seed, stored: Vec::new(), raw_bytes: 0 }
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> Result<(), BoxError> {
        self.file.read_exact_at(bytes, offset).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => self.damaged(),
            _ => format!("read {}: {error}", self.path.display()).into(),
        })
    }

    /// Reads and verifies the next block. Returns false after the last block.
    fn advance(&self, cursor: &mut Cursor) -> Result<bool, BoxError> {
        if cursor.offset == self.listed.bytes {
            return Ok(false);
        }
        let mut header = [0; HEADER_BYTES];
        self.read_at(&mut header, cursor.offset)?;
        let field = |at: usize| u32::from_be_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
        let (stored_bytes, raw_bytes, crc32c) = (u64::from(field(0)), field(4), field(8));
        let end = cursor.offset + HEADER_BYTES as u64 + stored_bytes;
        if stored_bytes.max(raw_bytes.into()) > STORED_BYTES_MAX || end > self.listed.bytes {
            return Err(self.damaged());
        }
        cursor.stored.resize(stored_bytes as usize, 0);
        self.read_at(&mut cursor.stored, cursor.offset + HEADER_BYTES as u64)?;
        let is_wrong_end = end == self.listed.bytes && crc32c != self.listed.crc32c;
        if checksum(cursor.crc32c, &header[..8], &cursor.stored) != crc32c || is_wrong_end {
            return Err(self.damaged());
        }
        cursor.offset = end;
        cursor.crc32c = crc32c;
        cursor.raw_bytes = raw_bytes as usize;
        Ok(true)
    }

    fn next_records(&self, cursor: &mut Cursor) -> Result<Option<Vec<u8>>, BoxError> {
        if !self.advance(cursor)? {
            return Ok(None);
        }
        let records = lz4_flex::block::decompress(&cursor.stored, cursor.raw_bytes).map_err(|_| self.damaged())?;
        Ok(Some(records))
    }

    /// Verifies all checksums, without decompressing anything. `progress` gets the number of bytes so far.
    pub fn verify(&self, progress: &mut dyn FnMut(u64)) -> Result<(), BoxError> {
        let mut cursor = self.start();
        while self.advance(&mut cursor)? {
            progress(cursor.offset);
        }
        Ok(())
    }

    pub fn read_rows(&self, each: EachRow<'_>) -> Result<(), BoxError> {
        let mut cursor = self.start();
        while let Some(block) = self.next_records(&mut cursor)? {
            let mut records = &block[..];
            while let Some((row, version)) = files::take_version(&mut records).map_err(|_| self.damaged())? {
                each(&row, &version)?;
            }
        }
        Ok(())
    }

    /// Passes the entries to `each` until it returns false. Returns whether it has asked for more after the last one.
    pub fn read_entries(&self, each: &mut dyn FnMut(&FeedPiece) -> Result<bool, BoxError>) -> Result<bool, BoxError> {
        let mut cursor = self.start();
        while let Some(block) = self.next_records(&mut cursor)? {
            let mut records = &block[..];
            while !records.is_empty() {
                if !each(&take_entry(&mut records).ok_or_else(|| self.damaged())?)? {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }
}
