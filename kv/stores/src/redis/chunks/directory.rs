//! The directory of a partition: its chunks in their order, and the range that each of them holds.
//!
//! ```text
//! directory = an entry for each chunk of rows, and then for each chunk of older versions
//! entry     = 00 for rows, or 01 · ID u32 · length of the end u32 · end
//! ```
//! A chunk holds what sorts before its end, and not before the end of the previous chunk. The last chunk of each kind
//! has an empty end, and no upper limit. The end of a chunk of rows is a row. The end of a chunk of older versions is
//! the start of a row with an inverted write pointer.

use std::ops::RangeInclusive;
use std::time::Instant;

use arc_swap::ArcSwapOption;
use redis::Value;

use crate::StoreError;
use crate::redis::END;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Rows = 0,
    Older = 1,
}

pub(super) struct Chunk {
    pub kind: Kind,
    id: u32,
    pub end: Vec<u8>,
    /// The last part of the key with the chunk's versions. The head has that key's record under the same name.
    pub name: String,
    /// The same for the index of a chunk of rows.
    pub index_name: String,
}

impl Chunk {
    pub fn new(kind: Kind, id: u32, end: &[u8]) -> Chunk {
        let (name, index_name) = match kind {
            Kind::Rows => (format!("newest.{id}"), format!("index.{id}")),
            Kind::Older => (format!("older.{id}"), String::new()),
        };
        Chunk { kind, id, end: end.to_vec(), name, index_name }
    }

    /// The start of the chunk's entry in the directory, up to the length of its end.
    pub fn entry_start(&self) -> Vec<u8> {
        [&[self.kind as u8][..], &self.id.to_be_bytes()[..]].concat()
    }
}

/// The entries of these chunks in a directory.
pub(super) fn encode(chunks: &[Chunk]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for chunk in chunks {
        bytes.extend(chunk.entry_start());
        bytes.extend((chunk.end.len() as u32).to_be_bytes());
        bytes.extend_from_slice(&chunk.end);
    }
    bytes
}

pub(super) struct Directory {
    pub epoch: Vec<u8>,
    /// The chunks of rows, and then those of older versions. The methods of this type return indexes into this list.
    pub chunks: Vec<Chunk>,
    /// The index of the first chunk of older versions.
    pub first_older: usize,
    /// When this process last found all keys of the partition intact.
    pub checked: ArcSwapOption<Instant>,
}

impl Directory {
    /// The directory that `create.rs` gives a new partition.
    pub fn first() -> Directory {
        let chunks = vec![Chunk::new(Kind::Rows, 0, &[]), Chunk::new(Kind::Older, 0, &[])];
        Directory { epoch: vec![b'0'; 16], chunks, first_older: 1, checked: ArcSwapOption::empty() }
    }

    pub fn decode(epoch: &[u8], bytes: &[u8]) -> Result<Directory, StoreError> {
        let corrupt = || StoreError::Corrupt { what: "directory of a partition", bytes: bytes.to_vec() };
        let mut chunks = Vec::new();
        let mut rest = bytes;
        while !rest.is_empty() {
            chunks.push(take_entry(&mut rest).ok_or_else(corrupt)?);
        }
        let first_older = chunks.iter().take_while(|chunk| chunk.kind == Kind::Rows).count();
        let is_whole = |chunks: &[Chunk], kind: Kind| {
            chunks.last().is_some_and(|last| last.end.is_empty()) && chunks.iter().all(|chunk| chunk.kind == kind)
        };
        if !is_whole(&chunks[..first_older], Kind::Rows) || !is_whole(&chunks[first_older..], Kind::Older) {
            return Err(corrupt());
        }
        Ok(Directory { epoch: epoch.to_vec(), chunks, first_older, checked: ArcSwapOption::empty() })
    }

    /// The chunk that a script has named in its reply, unless it has been merged away since.
    pub fn find(&self, name: &Value) -> Option<usize> {
        let Value::BulkString(name) = name else { return None };
        self.chunks.iter().position(|chunk| chunk.name.as_bytes() == &name[..])
    }

    /// The chunk with the newest version of `row`.
    pub fn chunk_of(&self, row: &[u8]) -> usize {
        self.chunks[..self.first_older - 1].partition_point(|chunk| &chunk.end[..] <= row)
    }

    /// The chunk with the highest rows below the bound `end`.
    pub fn chunk_below(&self, end: &[u8]) -> usize {
        self.chunks[..self.first_older - 1].partition_point(|chunk| &chunk.end[..] < end)
    }

    /// The lowest row that a chunk of rows may have. It is empty for the first chunk.
    pub fn start_of(&self, chunk: usize) -> &[u8] {
        chunk.checked_sub(1).map_or(&[], |previous| &self.chunks[previous].end)
    }

    fn older_chunk_at(&self, member: &[u8]) -> usize {
        let bounded = &self.chunks[self.first_older..self.chunks.len() - 1];
        self.first_older + bounded.partition_point(|chunk| &chunk.end[..] <= member)
    }

    /// The chunks that may have older versions of `row`.
    pub fn older_of(&self, row: &[u8]) -> RangeInclusive<usize> {
        let first = self.older_chunk_at(row);
        let goes_on = self.chunks[first].end.starts_with(row) && !self.chunks[first].end.is_empty();
        first..=if goes_on { self.older_chunk_at(&[row, &END[..]].concat()) } else { first }
    }

    /// The chunks that may have older versions of the rows from `start` up to `end`, which is above `start`.
    pub fn older_between(&self, start: &[u8], end: &[u8]) -> RangeInclusive<usize> {
        // If a row is a prefix of `end`, the row is in the range although its versions may sort behind `end`. A chunk
        // that ends among these versions has an end of that row and at most a write pointer.
        let may_end_in_range = |chunk: &Chunk| {
            let shortest_row = &chunk.end[..chunk.end.len().saturating_sub(size_of::<u64>())];
            !chunk.end.is_empty() && end.starts_with(shortest_row)
        };
        let mut last = self.older_chunk_at(end);
        while may_end_in_range(&self.chunks[last]) {
            last += 1;
        }
        self.older_chunk_at(start)..=last
    }
}

fn take_entry(bytes: &mut &[u8]) -> Option<Chunk> {
    let (kind, rest) = bytes.split_first()?;
    let kind = *[Kind::Rows, Kind::Older].get(usize::from(*kind))?;
    let (id, rest) = rest.split_first_chunk::<4>()?;
    let (len, rest) = rest.split_first_chunk::<4>()?;
    let (end, rest) = rest.split_at_checked(u32::from_be_bytes(*len) as usize)?;
    *bytes = rest;
    Some(Chunk::new(kind, u32::from_be_bytes(*id), end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_and_ranges_find_their_chunks() {
        let rows = [&b"m"[..], b""].map(|end| Chunk::new(Kind::Rows, 0, end));
        let ends = [&b"hot row\xff\xfe"[..], b"hot row\xff\xff\x01", b"other rows begin here", b""];
        let bytes = [encode(&rows), encode(&ends.map(|end| Chunk::new(Kind::Older, 0, end)))].concat();
        let directory = Directory::decode(b"", &bytes).unwrap();
        assert_eq!([b"l", b"m", b"z"].map(|row| directory.chunk_of(row)), [0, 1, 1]);
        assert_eq!([&b"a"[..], b"hot row", b"z"].map(|row| directory.older_of(row)), [2..=2, 2..=4, 5..=5]);
        assert_eq!(directory.older_between(b"a", b"b"), 2..=2);
        assert_eq!(directory.older_between(b"hot row", b"hot row\0"), 2..=4);
        for len in 0..bytes.len() {
            assert!(Directory::decode(b"", &bytes[..len]).is_err(), "{len}");
        }
    }
}
