//! The files of a history. `wal/FORMAT.md` specifies their bytes.
//!
//! A file has consecutive blocks of one feed and timeline, each as a header, a payload and a zero byte. A header without a payload is a
//! *seal*: it is written after a sync, and so vouches for everything before it. A start reads only the first header of a file that
//! ends with a seal.

use std::io;

use seriatim_core::feed::{FeedId, PIECES_MAX, Timeline};
use seriatim_core::{BlockRange, CommitNumber, HistoryBlock, SequencerTime};
use seriatim_wal::HistoryFiles;

pub(super) const HEADER_BYTES: usize = 44;
/// The end of a header. A block ends with a zero byte, so no payload at the end of a file can pass for a seal.
const MAGIC: [u8; 4] = *b"SRH1";
/// The least that a [`Scanner`] reads at once, so that a run of small blocks does not take a system call each.
const READ_BYTES_MIN: usize = 16 << 10;

/// The name of a file: `SERIAL-FEED-TIMELINE`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct FileId {
    /// Counts the files of the folder, in the order of their creation.
    pub serial: u64,
    pub feed: FeedId,
    pub timeline: Timeline,
}

impl FileId {
    /// Accepts only the exact spelling of [`FileId::name`].
    pub fn parse(name: &str) -> Option<FileId> {
        let mut parts = name.splitn(3, '-');
        let serial = parts.next()?.parse().ok()?;
        let feed = FeedId(u64::from_str_radix(parts.next()?, 16).ok()?);
        let timeline = Timeline(u64::from_str_radix(parts.next()?, 16).ok()?);
        Some(FileId { serial, feed, timeline }).filter(|id| id.name() == name)
    }

    pub fn name(&self) -> String {
        format!("{:012}-{}-{}", self.serial, self.feed, self.timeline)
    }
}

/// What is known of a file without reading it.
#[derive(Clone, Copy, Debug)]
pub(super) struct HistoryFile {
    pub id: FileId,
    /// It has the entries after this number, up to `last`.
    pub after: CommitNumber,
    pub last: CommitNumber,
    /// When its first and its last block were recorded.
    pub first_time: SequencerTime,
    pub last_time: SequencerTime,
    /// Its valid length. A crash or a failed write may have left more.
    pub bytes: u64,
    /// It has only some pieces of its last entry, and the queue has the others.
    pub is_within_entry: bool,
    /// It has blocks after its last seal.
    pub needs_seal: bool,
}

impl HistoryFile {
    /// A file that has no block yet, and will start with this one.
    pub fn starting_with(id: FileId, header: &Header) -> HistoryFile {
        let (after, time) = (header.range.after, header.time);
        HistoryFile {
            id,
            after,
            last: after,
            first_time: time,
            last_time: time,
            bytes: 0,
            is_within_entry: false,
            needs_seal: false,
        }
    }

    /// Counts a block or a seal at its end.
    pub fn note(&mut self, header: &Header) {
        self.last = header.range.last;
        self.last_time = header.time;
        self.bytes += header.stored_bytes();
        self.is_within_entry = !header.range.ends_entry();
        self.needs_seal = !header.is_seal();
    }

    /// Writes a block at its end.
    pub fn append(&mut self, files: &dyn HistoryFiles, block: &HistoryBlock, time: SequencerTime) -> io::Result<()> {
        let header = Header::of(block, time);
        files.write(&self.id.name(), self.bytes, &[&header.encode(self.id), &block.payload, &[0]])?;
        self.note(&header);
        Ok(())
    }

    /// Makes it durable, and writes a seal. The seal itself may be lost, which only makes the next start read the file.
    pub fn seal(&mut self, files: &dyn HistoryFiles) -> io::Result<()> {
        files.sync(&self.id.name())?;
        files.sync_names()?;
        if !self.is_within_entry {
            let range = BlockRange { after: self.last, last: self.last, index: 0, count: 1 };
            let seal = Header { range, time: self.last_time, payload_bytes: 0, checksum: 0 };
            files.write(&self.id.name(), self.bytes, &[&seal.encode(self.id)])?;
            self.note(&seal);
        }
        Ok(())
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    pub range: BlockRange,
    pub time: SequencerTime,
    payload_bytes: u32,
    checksum: u32,
}

impl Header {
    pub fn of(block: &HistoryBlock, time: SequencerTime) -> Header {
        let (payload_bytes, checksum) = (block.payload.len() as u32, crc32c::crc32c(&block.payload));
        Header { range: block.range, time, payload_bytes, checksum }
    }

    pub fn is_seal(&self) -> bool {
        self.payload_bytes == 0
    }

    /// The bytes that it takes in a file, with its payload.
    pub fn stored_bytes(&self) -> u64 {
        (HEADER_BYTES + usize::from(!self.is_seal())) as u64 + u64::from(self.payload_bytes)
    }

    /// Whether this block or seal may directly follow that one.
    pub fn follows(&self, before: &BlockRange) -> bool {
        match before.ends_entry() {
            true => self.range.after == before.last && self.range.index == 0,
            false => self.range == BlockRange { index: before.index + 1, ..*before },
        }
    }

    fn encode(&self, file: FileId) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_BYTES);
        bytes.extend_from_slice(&self.range.after.0.to_le_bytes());
        bytes.extend_from_slice(&self.range.last.0.to_le_bytes());
        bytes.extend_from_slice(&self.time.0.to_le_bytes());
        bytes.extend_from_slice(&(self.range.index as u16).to_le_bytes());
        bytes.extend_from_slice(&(self.range.count as u16).to_le_bytes());
        bytes.extend_from_slice(&self.payload_bytes.to_le_bytes());
        bytes.extend_from_slice(&self.checksum.to_le_bytes());
        // With the name in the checksum, a file that has got another file's name is damaged.
        let checksum = crc32c::crc32c_append(crc32c::crc32c(file.name().as_bytes()), &bytes);
        bytes.extend_from_slice(&checksum.to_le_bytes());
        bytes.extend_from_slice(&MAGIC);
        bytes
    }

    fn decode(bytes: &[u8], file: FileId) -> Option<Header> {
        let (after, rest) = bytes.split_first_chunk()?;
        let (last, rest) = rest.split_first_chunk()?;
        let (time, rest) = rest.split_first_chunk()?;
        let (index, rest) = rest.split_first_chunk()?;
        let (count, rest) = rest.split_first_chunk()?;
        let (payload_bytes, rest) = rest.split_first_chunk()?;
        let header = Header {
            range: BlockRange {
                after: CommitNumber(u64::from_le_bytes(*after)),
                last: CommitNumber(u64::from_le_bytes(*last)),
                index: u16::from_le_bytes(*index).into(),
                count: u16::from_le_bytes(*count).into(),
            },
            time: SequencerTime(u64::from_le_bytes(*time)),
            payload_bytes: u32::from_le_bytes(*payload_bytes),
            checksum: u32::from_le_bytes(*rest.first_chunk()?),
        };
        let BlockRange { after, last, index, count } = header.range;
        let is_in_range = after <= last && index < count && count <= PIECES_MAX;
        Some(header).filter(|header| is_in_range && header.encode(file) == bytes)
    }
}

/// Reads the blocks of one file. Bytes that are not valid are `None`, and a failure of the system is an error.
pub(super) struct Scanner<'a> {
    files: &'a dyn HistoryFiles,
    id: FileId,
    /// Nothing is read beyond this length.
    bytes: u64,
    buffer: Vec<u8>,
    buffer_offset: u64,
}

impl<'a> Scanner<'a> {
    pub fn new(files: &'a dyn HistoryFiles, id: FileId, bytes: u64) -> Scanner<'a> {
        Scanner { files, id, bytes, buffer: Vec::new(), buffer_offset: 0 }
    }

    /// The header at an offset, if its block ends within the file.
    pub fn header(&mut self, offset: u64) -> io::Result<Option<Header>> {
        let (id, bytes) = (self.id, self.bytes);
        let header = Header::decode(self.read(offset, HEADER_BYTES)?, id);
        Ok(header.filter(|header| offset + header.stored_bytes() <= bytes))
    }

    /// The headers from the start of the file with their offsets, as far as each is valid and continues the one before.
    pub fn headers(&mut self) -> io::Result<Vec<(u64, Header)>> {
        let (mut headers, mut offset) = (Vec::<(u64, Header)>::new(), 0);
        while let Some(header) = self.header(offset)?
            && headers.last().is_none_or(|(_, before)| header.follows(&before.range))
        {
            headers.push((offset, header));
            offset += header.stored_bytes();
        }
        Ok(headers)
    }

    /// The block whose header is at an offset.
    pub fn block(&mut self, offset: u64, header: &Header) -> io::Result<Option<HistoryBlock>> {
        let payload = self.read(offset + HEADER_BYTES as u64, header.payload_bytes as usize)?;
        let is_valid = payload.len() == header.payload_bytes as usize && crc32c::crc32c(payload) == header.checksum;
        Ok(is_valid.then(|| HistoryBlock { range: header.range, payload: payload.to_vec() }))
    }

    /// Fewer bytes at the end of the file.
    fn read(&mut self, offset: u64, len: usize) -> io::Result<&[u8]> {
        let buffer_end = self.buffer_offset + self.buffer.len() as u64;
        if offset < self.buffer_offset || offset + len as u64 > buffer_end {
            // The next header usually follows.
            let wanted = (len + 1 + HEADER_BYTES).max(READ_BYTES_MIN) as u64;
            let available = wanted.min(self.bytes.saturating_sub(offset)) as usize;
            self.buffer = self.files.read(&self.id.name(), offset, available)?;
            self.buffer_offset = offset;
        }
        let rest = &self.buffer[(offset - self.buffer_offset) as usize..];
        Ok(&rest[..len.min(rest.len())])
    }
}

#[cfg(test)]
mod tests {
    use seriatim_wal::MemoryHistory;

    use super::*;

    #[test]
    fn file_has_the_documented_name_and_bytes() {
        let (files, id) = (MemoryHistory::default(), FileId { serial: 3, feed: FeedId(7), timeline: Timeline(9) });
        let range = BlockRange { after: CommitNumber(4), last: CommitNumber(6), index: 1, count: 2 };
        let (block, time) = (HistoryBlock { range, payload: b"123456789".to_vec() }, SequencerTime(5));
        let mut file = HistoryFile::starting_with(id, &Header::of(&block, time));
        file.append(&files, &block, time).unwrap();
        file.seal(&files).unwrap();

        let name = "000000000003-0000000000000007-0000000000000009";
        assert_eq!((FileId::parse(name), FileId::parse(&name[1..])), (Some(id), None));
        let header = |numbers: [u64; 3], rest: [u8; 12]| {
            let fields = [&numbers.map(u64::to_le_bytes).concat()[..], &rest].concat();
            let checksum = crc32c::crc32c(&[name.as_bytes(), &fields].concat());
            [&fields[..], &checksum.to_le_bytes(), b"SRH1"].concat()
        };
        let of_block = header([4, 6, 5], [1, 0, 2, 0, 9, 0, 0, 0, 0x83, 0x92, 0x06, 0xe3]);
        let seal = header([6, 6, 5], [0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(files.read(name, 0, 200).unwrap(), [&of_block[..], b"123456789\0", &seal].concat());
    }
}
