//! Reads a table's file block by block, so that damage to one block does not hide the others.
//!
//! ```text
//! table = an `sfa` archive: sections · table of contents · trailer
//!         "data" has the entries, "index" and "tli" the places of their blocks, "meta" the table's properties
//! block = "LSM" 03 · kind u8 · xxh3 of the data u128 · length u32 · unpacked length u32 · checksum u32 · data
//! ```

use std::cell::Cell;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lsm_tree::coding::Decode;
use lsm_tree::table::block::decoder::ParsedItem;
use lsm_tree::table::block::{BlockType, Header};
use lsm_tree::table::filter::standard_bloom::Builder;
use lsm_tree::table::{Block, DataBlock, IndexBlock};
use lsm_tree::{InternalValue, SeqNo, TableId};
use rustix::io::Errno;
use xxhash_rust::xxh3::xxh3_128;

use super::fields::number;

/// An archive ends with a magic number, two versions, and the checksum, offset and length of its table of contents.
const TRAILER_BYTES: usize = 38;
/// The end of an archive that is read to find its sections. It is several times what they take.
const CONTENTS_BYTES_MAX: u64 = 2 << 10;
/// With more reads of one file that the disk fails, the trouble is not that of a few sectors.
const FAILED_READS_MAX: u32 = 256;
/// LZ4 data starts with a byte whose upper half counts literals, of which there is at least one. A plain block of
/// entries starts with the kind of its first entry, which is a lower number.
const LZ4_FIRST_BYTE_MIN: u8 = 0x10;

/// A named part of an archive.
pub(super) struct Section {
    pub name: Vec<u8>,
    pub place: Range<u64>,
}

/// The sections of an archive of this length. `end` has the archive's last bytes. `None` if these are damaged.
pub(super) fn sections_in(end: &[u8], length: u64) -> Option<Vec<Section>> {
    let (before_trailer, trailer) = end.split_last_chunk::<TRAILER_BYTES>()?;
    let contents = before_trailer.get(number(&trailer[22..30]).checked_sub(length - end.len() as u64)? as usize..)?;
    // `sfa` allocates memory for the number of sections that it reads, before it compares the checksum.
    if xxh3_128(contents).to_le_bytes() != trailer[6..22] {
        return None;
    }
    let alone = [contents, &trailer[..22], &[0; 16]].concat();
    let archive = sfa::Reader::from_reader(&mut io::Cursor::new(alone)).ok()?;
    let section =
        |entry: &sfa::TocEntry| Section { name: entry.name().into(), place: entry.pos()..entry.pos() + entry.len() };
    Some(archive.toc().iter().map(section).collect())
}

/// Whether a read has failed because the disk or the file system cannot deliver those bytes.
pub(super) fn is_unreadable(error: &io::Error) -> bool {
    let of_medium = [Errno::IO, Errno::BADMSG, Errno::UCLEAN];
    error.kind() == ErrorKind::UnexpectedEof
        || Errno::from_io_error(error).is_some_and(|errno| of_medium.contains(&errno))
}

/// Opens a table by itself, outside of any tree, which changes no file. `None` if the table is missing or too damaged.
pub(super) fn open_alone(path: PathBuf) -> Option<lsm_tree::Table> {
    /// The cache for the parts of the table's index and filter.
    const CACHE_BYTES: u64 = 1 << 20;
    TableFile::open(&path).and_then(|file| file.can_be_opened()).ok().filter(|can| *can)?;
    let cache = Arc::new(lsm_tree::Cache::with_capacity_bytes(CACHE_BYTES));
    let (checksum, number_offset, tree, pins_filter, pins_index) = (lsm_tree::Checksum::from_raw(0), 0, 0, true, true);
    lsm_tree::Table::recover(path, checksum, number_offset, tree, cache, None, pins_filter, pins_index).ok()
}

pub(super) struct Properties {
    pub id: TableId,
    pub first_key: Vec<u8>,
    pub last_key: Vec<u8>,
    pub highest_number: SeqNo,
}

/// What [`TableFile::salvage`] finds at one place.
pub(super) enum Found {
    Entries(Vec<InternalValue>),
    Damage,
}

pub(super) struct TableFile {
    file: File,
    length: u64,
    /// Empty if the table of contents is damaged.
    sections: Vec<Section>,
    failed_reads: Cell<u32>,
}

impl TableFile {
    pub fn open(path: &Path) -> io::Result<TableFile> {
        let file = File::open(path)?;
        let length = file.metadata()?.len();
        let mut table = TableFile { file, length, sections: Vec::new(), failed_reads: Cell::new(0) };
        let end = table.read(length.saturating_sub(CONTENTS_BYTES_MAX)..length)?;
        table.sections = end.and_then(|end| sections_in(&end, length)).unwrap_or_default();
        Ok(table)
    }

    /// Returns `None` if the file ends earlier, or the disk cannot deliver these bytes.
    fn read(&self, place: Range<u64>) -> io::Result<Option<Vec<u8>>> {
        if place.end > self.length {
            return Ok(None);
        }
        let mut bytes = vec![0; (place.end - place.start) as usize];
        match self.file.read_exact_at(&mut bytes, place.start) {
            Ok(()) => Ok(Some(bytes)),
            Err(error) if is_unreadable(&error) && self.failed_reads.get() < FAILED_READS_MAX => {
                self.failed_reads.set(self.failed_reads.get() + 1);
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    fn section(&self, name: &[u8]) -> Option<Range<u64>> {
        self.sections.iter().find(|section| section.name == name).map(|section| section.place.clone())
    }

    /// The intact header of the block at `offset`, and the place of that block's data.
    fn header_at(&self, offset: u64) -> io::Result<Option<(Header, Range<u64>)>> {
        let start = offset + Header::serialized_len() as u64;
        let header = self.read(offset..start)?.and_then(|bytes| Header::decode_from(&mut &bytes[..]).ok());
        Ok(header.map(|header| (header, start..start + u64::from(header.data_length))))
    }

    /// The block with this header, unless its data is damaged.
    fn block(&self, header: Header, place: Range<u64>) -> io::Result<Option<Block>> {
        let Some(stored) = self.read(place)?.filter(|data| xxh3_128(data) == header.checksum.into_u128()) else {
            return Ok(None);
        };
        // The table's properties may be damaged, and compression may leave the length of a block unchanged.
        let starts_as_lz4 = header.block_type == BlockType::Data && stored.first() >= Some(&LZ4_FIRST_BYTE_MIN);
        let data = match starts_as_lz4 || header.data_length != header.uncompressed_length {
            true => lz4_flex::block::decompress(&stored, header.uncompressed_length as usize).ok(),
            false => Some(stored),
        };
        Ok(data.map(|data| Block { header, data: data.into() }))
    }

    /// Passes the blocks of a section on, up to the first damaged block, whose offset is returned.
    fn read_blocks(&self, section: Range<u64>, mut each: impl FnMut(Block)) -> io::Result<Option<u64>> {
        let mut offset = section.start;
        while offset < section.end {
            let Some((header, place)) = self.header_at(offset)? else { return Ok(Some(offset)) };
            let Some(block) = self.block(header, place.clone())? else { return Ok(Some(offset)) };
            each(block);
            offset = place.end;
        }
        Ok(None)
    }

    /// Returns `None` if the properties are damaged.
    pub fn properties(&self) -> io::Result<Option<Properties>> {
        let mut meta = None;
        self.read_blocks(self.section(b"meta").unwrap_or_default(), |block| meta = Some(DataBlock::new(block)))?;
        Ok(meta.and_then(|meta| {
            let property = |name: &[u8]| meta.point_read(name, SeqNo::MAX).map(|entry| entry.value.to_vec());
            Some(Properties {
                id: number(&property(b"table_id")?),
                first_key: property(b"key#min")?,
                last_key: property(b"key#max")?,
                highest_number: number(&property(b"seqno#max")?),
            })
        }))
    }

    /// Whether the parts are intact that `lsm-tree` reads when it opens the table.
    pub fn can_be_opened(&self) -> io::Result<bool> {
        let filter = self.section(b"filter_tli").or_else(|| self.section(b"filter"));
        for section in [self.section(b"tli"), filter].into_iter().flatten() {
            if self.read_blocks(section, drop)?.is_some() {
                return Ok(false);
            }
        }
        Ok(self.properties()?.is_some())
    }

    /// Reads the whole file. Returns the offset of the first damaged block, or `None` if all blocks are intact.
    pub fn first_damage(&self) -> io::Result<Option<u64>> {
        if self.sections.is_empty() {
            return Ok(Some(self.read_blocks(0..self.length, drop)?.unwrap_or(self.length)));
        }
        for Section { name, place } in &self.sections {
            let damage = match &name[..] {
                b"table_version" => (self.read(place.clone())? != Some(vec![3])).then_some(place.start),
                _ => self.read_blocks(place.clone(), drop)?,
            };
            if damage.is_some() {
                return Ok(damage);
            }
        }
        Ok(None)
    }

    /// The offsets of the blocks of entries, as far as the index is intact.
    fn indexed_offsets(&self) -> io::Result<Vec<u64>> {
        let mut offsets = Vec::new();
        let index = self.section(b"index").or_else(|| self.section(b"tli"));
        self.read_blocks(index.unwrap_or_default(), |block| {
            let block = IndexBlock::new(block);
            offsets.extend(block.iter().map(|item| *item.materialize(block.as_slice()).offset()));
        })?;
        Ok(offsets)
    }

    /// Passes on the entries of each intact block, and each damage between them, in the order of the keys.
    ///
    /// After a damaged header, only the index tells where the next block is. A search for the next valid header could
    /// end inside a value that looks like a block.
    pub fn salvage(&self, mut each: impl FnMut(Found) -> io::Result<()>) -> io::Result<()> {
        let indexed = self.indexed_offsets()?;
        let end = self.section(b"data").map_or(u64::MAX, |data| data.end);
        let mut has_intact_part = !self.sections.is_empty();
        let mut next = Some(0);
        while let Some(offset) = next.filter(|offset| *offset < end) {
            let block = match self.header_at(offset)? {
                Some((header, _)) if header.block_type != BlockType::Data => break,
                Some((header, place)) => {
                    next = Some(place.end);
                    self.block(header, place)?.map(DataBlock::new)
                }
                None => {
                    next = indexed.get(indexed.partition_point(|start| *start <= offset)).copied();
                    None
                }
            };
            has_intact_part |= block.is_some();
            let entries = |block: DataBlock| block.iter().map(|item| item.materialize(block.as_slice())).collect();
            each(block.map_or(Found::Damage, |block| Found::Entries(entries(block))))?;
        }
        // A disk that delivers nothing may only be away, and its rows must not be given up.
        if self.failed_reads.get() > 0 && !has_intact_part {
            return Err(Errno::IO.into());
        }
        Ok(())
    }
}

/// The hash that the tables' Bloom filters use for a key.
pub(super) fn key_hash(key: &[u8]) -> u64 {
    Builder::get_hash(key)
}

#[cfg(test)]
mod tests {
    use lsm_tree::ValueType;
    use lsm_tree::table::Writer;

    use super::*;

    #[test]
    fn compressed_block_of_unchanged_length_is_salvaged() {
        let directory = tempfile::tempdir().unwrap();
        // Each further zero makes the block longer, but not its compressed form.
        let with_equal_lengths = (0..128).find_map(|zeros| {
            let path = directory.path().join(zeros.to_string());
            let mut value = vec![0; zeros + 8_000];
            fastrand::Rng::with_seed(1).fill(&mut value[zeros..]);
            let writer = Writer::new(path.clone(), 0, 0).unwrap();
            let mut writer = writer.use_data_block_compression(lsm_tree::CompressionType::Lz4);
            writer.write(InternalValue::from_components("key", &value[..], 1, ValueType::Value)).unwrap();
            writer.finish().unwrap();
            let (header, place) = TableFile::open(&path).unwrap().header_at(0).unwrap().unwrap();
            (header.data_length == header.uncompressed_length).then_some((path, place, value))
        });
        let (path, place, value) = with_equal_lengths.unwrap();
        File::options().write(true).open(&path).unwrap().set_len(place.end).unwrap();
        let mut values = Vec::new();
        let collect = |found| {
            if let Found::Entries(entries) = found {
                values.extend(entries.iter().map(|entry| entry.value.to_vec()));
            }
            Ok(())
        };
        TableFile::open(&path).unwrap().salvage(collect).unwrap();
        assert_eq!(values, [value]);
    }
}
