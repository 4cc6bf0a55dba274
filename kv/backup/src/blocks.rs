//! The bytes of copies and of entries: records in compressed blocks, each with a checksum.
//!
//! ```text
//! block    stored length u32 · raw length u32 · checksum u32 · the records, compressed as one LZ4 block
//! row      as `files.rs` encodes a version
//! entry    commit u64 · transaction u64 · time u64 · label's length u32 · length u32 · label · bytes
//! holders  as an entry whose numbers are 0, whose label's length is FFFFFFFE, and whose bytes are JSON
//! ```
//!
//! Numbers are big-endian. No record spans two blocks, and no block two files. A checksum is the CRC-32C of the two
//! lengths and the compressed bytes, continued from the checksum of the block before. The first block continues from a
//! random seed that the catalog has. So a block is valid only at its place in its chain, and is verified before any of
//! it is passed on.

use std::io::Read;
use std::sync::Arc;

use seriatim_core::feed::FeedPiece;
use seriatim_core::{CommitNumber, WritePointer};
use seriatim_kv::backup::EachRow;
use seriatim_kv::{BoxError, Version};

use crate::catalog::{Blocks, Stored, decode_line};
use crate::files;
use crate::head::Header;
use crate::holders::Holders;
use crate::location::{Location, Names};
use crate::names::{FileName, Term};

const HEADER_BYTES: usize = 12;
/// A block takes no further record once it has this size: 256 KiB.
const BLOCK_BYTES: usize = 256 << 10;
/// No block is larger, because the largest record is an entry of 128 MiB.
const STORED_BYTES_MAX: usize = 160 << 20;
/// A file takes no further block once it has this size: 8 MiB. That bounds a writer's memory, and the work that a failed
/// upload repeats. One large sync would also stall the commits of a database on the same disk.
pub const FILE_BYTES: usize = 8 << 20;
/// One read gets a file of the usual size.
const READ_BYTES: usize = FILE_BYTES + 4 * BLOCK_BYTES;
/// The label's length in an entry without a label, and in a record of the holders.
const NO_LABEL: u32 = u32::MAX;
const HOLDERS: u32 = u32::MAX - 1;

/// What a file of entries consists of.
pub enum Record {
    Entry(FeedPiece),
    /// The feed's readers, as of a moment before the next entry.
    Holders(Holders),
}

/// Turns records into the next blocks of a chain.
pub struct BlockWriter {
    /// The chain so far, without `records`.
    pub written: Blocks,
    /// The blocks that are not taken yet.
    blocks: Vec<u8>,
    /// The records of the next block.
    records: Vec<u8>,
}

impl BlockWriter {
    pub fn after(written: Blocks) -> BlockWriter {
        BlockWriter { written, blocks: Vec::new(), records: Vec::new() }
    }

    /// Whether the blocks that are not taken yet fill a file.
    pub fn is_full(&self) -> bool {
        self.blocks.len() >= FILE_BYTES
    }

    pub fn put_row(&mut self, row: &[u8], version: &Version) -> Result<(), String> {
        files::put_version(&mut self.records, row, version).map_err(|error| error.to_string())?;
        self.end_record();
        Ok(())
    }

    /// Appends a whole entry.
    pub fn put_entry(&mut self, entry: &FeedPiece) {
        let label = entry.label.as_deref();
        let label_bytes = label.map_or(NO_LABEL, |label| label.len() as u32);
        self.put_head([entry.csn.0, entry.tx.0, entry.at_ms], label_bytes, entry.bytes.len());
        self.records.extend_from_slice(label.unwrap_or_default().as_bytes());
        self.records.extend_from_slice(&entry.bytes);
        self.end_record();
    }

    pub fn put_holders(&mut self, holders: &Holders) {
        let json = serde_json::to_vec(holders).expect("holders have only numbers and texts");
        self.put_head([0; 3], HOLDERS, json.len());
        self.records.extend_from_slice(&json);
    }

    fn put_head(&mut self, numbers: [u64; 3], label_bytes: u32, bytes: usize) {
        for number in numbers {
            self.records.extend_from_slice(&number.to_be_bytes());
        }
        self.records.extend_from_slice(&label_bytes.to_be_bytes());
        self.records.extend_from_slice(&(bytes as u32).to_be_bytes());
    }

    fn end_record(&mut self) {
        self.written.records += 1;
        if self.records.len() >= BLOCK_BYTES {
            self.end_block();
        }
    }

    fn end_block(&mut self) {
        if self.records.is_empty() {
            return;
        }
        let stored = lz4_flex::block::compress(&self.records);
        let lengths = [stored.len(), self.records.len()].map(|length| (length as u32).to_be_bytes()).concat();
        self.written.crc32c = checksum(self.written.crc32c, &lengths, &stored);
        self.blocks.extend_from_slice(&lengths);
        self.blocks.extend_from_slice(&self.written.crc32c.to_be_bytes());
        self.blocks.extend_from_slice(&stored);
        self.written.bytes += (HEADER_BYTES + stored.len()) as u64;
        self.written.raw_bytes += self.records.len() as u64;
        self.records.clear();
        self.records.shrink_to(2 * BLOCK_BYTES);
    }

    /// Ends the block, and returns the bytes for the next file.
    pub fn take(&mut self) -> Vec<u8> {
        self.end_block();
        std::mem::take(&mut self.blocks)
    }
}

fn checksum(previous: u32, lengths: &[u8], stored: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(previous, lengths), stored)
}

fn take<const N: usize>(records: &mut &[u8]) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    records.read_exact(&mut bytes).ok()?;
    Some(bytes)
}

fn take_record(records: &mut &[u8]) -> Option<Record> {
    let csn = CommitNumber(u64::from_be_bytes(take(records)?));
    let tx = WritePointer(u64::from_be_bytes(take(records)?));
    let at_ms = u64::from_be_bytes(take(records)?);
    let label_bytes = u32::from_be_bytes(take(records)?);
    let entry_bytes = u32::from_be_bytes(take(records)?) as usize;
    let label: Option<Arc<str>> = match label_bytes {
        HOLDERS => return serde_json::from_slice(records.split_off(..entry_bytes)?).ok().map(Record::Holders),
        NO_LABEL => None,
        length => Some(str::from_utf8(records.split_off(..length as usize)?).ok()?.into()),
    };
    let bytes = records.split_off(..entry_bytes)?.to_vec();
    Some(Record::Entry(FeedPiece { csn, tx, at_ms, label, index: 0, count: 1, bytes }))
}

/// Reads a chain of blocks from its start. An error is a `Damaged` if a file is missing, or is not the one that was written.
pub struct BlockReader {
    location: Location,
    listed: Blocks,
    /// The bytes of the chain that were passed on, and the checksum of their last block.
    offset: u64,
    crc32c: u32,
    /// The index of the file that is being read, and the offset of its next read. `None` after the file's last byte.
    file: u64,
    next_read: Option<u64>,
    /// Bytes of that file, of which those before `consumed` were passed on.
    buffer: Vec<u8>,
    consumed: usize,
}

impl BlockReader {
    pub fn new(location: &Location, listed: &Blocks) -> BlockReader {
        let (location, crc32c, listed) = (location.clone(), listed.seed, listed.clone());
        BlockReader { location, listed, offset: 0, crc32c, file: 0, next_read: Some(0), buffer: vec![], consumed: 0 }
    }

    /// The number of the chain's bytes that were read and verified.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// The file that is being read.
    pub fn file(&self) -> FileName {
        self.listed.file(self.file)
    }

    fn damaged(&self) -> BoxError {
        self.location.damaged(&self.file().to_string()).into()
    }

    /// Makes the buffer have this many bytes that were not passed on.
    fn fill(&mut self, bytes: usize) -> Result<(), BoxError> {
        while self.buffer.len() - self.consumed < bytes {
            self.buffer.drain(..std::mem::take(&mut self.consumed));
            match self.next_read {
                Some(offset) => self.read_file(offset)?,
                None if self.buffer.is_empty() && self.file + 1 < self.listed.file_count() => {
                    self.file += 1;
                    self.next_read = Some(0);
                }
                None => return Err(self.damaged()),
            }
        }
        Ok(())
    }

    fn read_file(&mut self, offset: u64) -> Result<(), BoxError> {
        let name = self.file();
        let Some(bytes) = self.location.read(&name.to_string(), offset, READ_BYTES)? else {
            return self.go_on_in_merged_file();
        };
        self.next_read = (bytes.len() == READ_BYTES).then_some(offset + bytes.len() as u64);
        if offset == 0 && matches!(name, FileName::Step(_)) {
            let (header, length) = decode_line::<Header>(&bytes).ok_or_else(|| self.damaged())?;
            // The chain would show these faults too, but only in a later file.
            if FileName::Step(header.id()) != name || bytes.len() != READ_BYTES.min(length + header.bytes) {
                return Err(self.damaged());
            }
            self.consumed = length;
        }
        if self.buffer.is_empty() {
            self.buffer = bytes;
        } else {
            self.buffer.extend_from_slice(&bytes);
        }
        Ok(())
    }

    /// A writer may have merged the steps since the catalog was read. The merged file begins with the same blocks.
    fn go_on_in_merged_file(&mut self) -> Result<(), BoxError> {
        if !matches!(self.listed.stored, Stored::Steps(_)) {
            return Err(self.damaged());
        }
        // Any later term may have merged them. The checksums refuse the file of a term whose steps were other ones.
        let prefix = self.listed.merged_in(Term::NONE).file(0).to_string();
        let files = self.location.list(Names { prefix: &prefix, after: "" })?;
        let term = files.iter().filter_map(|file| Some(FileName::parse(&file.name)?.term())).max();
        self.listed = self.listed.merged_in(term.ok_or_else(|| self.damaged())?);
        self.file = 0;
        self.next_read = Some(self.offset + self.buffer.len() as u64);
        Ok(())
    }

    /// Reads and verifies the next block, and returns it with its header. `None` after the last block.
    pub fn next_block(&mut self) -> Result<Option<&[u8]>, BoxError> {
        if self.offset == self.listed.bytes {
            return Ok(None);
        }
        self.fill(HEADER_BYTES)?;
        let [stored_bytes, raw_bytes, crc32c] = header_of(&self.buffer[self.consumed..]);
        let block_bytes = HEADER_BYTES + stored_bytes as usize;
        let end = self.offset + block_bytes as u64;
        if stored_bytes.max(raw_bytes) as usize > STORED_BYTES_MAX || end > self.listed.bytes {
            return Err(self.damaged());
        }
        self.fill(block_bytes)?;
        let block = &self.buffer[self.consumed..][..block_bytes];
        let is_wrong_end = end == self.listed.bytes && crc32c != self.listed.crc32c;
        if checksum(self.crc32c, &block[..8], &block[HEADER_BYTES..]) != crc32c || is_wrong_end {
            return Err(self.damaged());
        }
        self.offset = end;
        self.crc32c = crc32c;
        self.consumed += block_bytes;
        Ok(Some(block))
    }

    fn next_records(&mut self) -> Result<Option<Vec<u8>>, BoxError> {
        let Some(block) = self.next_block()? else { return Ok(None) };
        let [_, raw_bytes, _] = header_of(block);
        let records = lz4_flex::block::decompress(&block[HEADER_BYTES..], raw_bytes as usize);
        records.map(Some).map_err(|_| self.damaged())
    }

    pub fn read_rows(mut self, each: EachRow<'_>) -> Result<(), BoxError> {
        while let Some(block) = self.next_records()? {
            let mut records = &block[..];
            while let Some((row, version)) = files::take_version(&mut records).map_err(|_| self.damaged())? {
                each(&row, &version)?;
            }
        }
        Ok(())
    }

    /// Passes the records to `each` until it returns false. Returns whether it has asked for more after the last one.
    pub fn read_records(mut self, each: &mut dyn FnMut(Record) -> Result<bool, BoxError>) -> Result<bool, BoxError> {
        while let Some(block) = self.next_records()? {
            let mut records = &block[..];
            while !records.is_empty() {
                if !each(take_record(&mut records).ok_or_else(|| self.damaged())?)? {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }
}

/// The stored length, the raw length and the checksum at the start of a block.
fn header_of(block: &[u8]) -> [u32; 3] {
    [0, 4, 8].map(|at| u32::from_be_bytes([block[at], block[at + 1], block[at + 2], block[at + 3]]))
}
