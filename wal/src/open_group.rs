//! The open group: collects records directly in the buffer that will be written.

use std::ops::Range;

use crate::field::BLOCK_BYTES;
use crate::group::{Digest, GROUP_HEADER_BYTES, GroupHeader, Stamp};
use crate::identity::Origin;
use crate::lsn::Lsn;
use crate::record::{RecordBuffer, put_record, record_bytes};
use crate::segment::{SegmentFlags, SegmentHeader};
use crate::segments::Place;
use crate::storage::Buffer;

/// Offset of the records in the buffer, after space for the segment header and the group header.
const PAYLOAD_AT: usize = BLOCK_BYTES + GROUP_HEADER_BYTES;

/// A group in memory.
pub(crate) struct OpenGroup {
    buffer: Buffer,
    first: Lsn,
    records: u32,
    payload_bytes: usize,
    /// Record bytes of the buffer's previous group. The rest of the buffer is zero.
    old_bytes: usize,
}

impl OpenGroup {
    /// An empty group. The buffer is all zero, or last held the group `before`.
    pub(crate) fn new(buffer: Buffer, before: Option<GroupHeader>, first: Lsn) -> OpenGroup {
        let old_bytes = before.map_or(0, |before| before.payload_bytes as usize);
        OpenGroup { buffer, first, records: 0, payload_bytes: 0, old_bytes }
    }

    /// The LSN of its first record, present or future.
    pub(crate) fn first(&self) -> Lsn {
        self.first
    }

    /// The LSN of its last record; one before `first` if it is empty.
    pub(crate) fn last(&self) -> Lsn {
        Lsn(self.first.0 + u64::from(self.records) - 1)
    }

    pub(crate) fn records(&self) -> u32 {
        self.records
    }

    pub(crate) fn payload_bytes(&self) -> usize {
        self.payload_bytes
    }

    /// Its record bytes after appending `payload`.
    #[inline]
    pub(crate) fn bytes_with(&self, payload: &[u8]) -> usize {
        self.payload_bytes + record_bytes(payload.len())
    }

    /// Appends a record. The caller has checked that it fits.
    #[inline]
    pub(crate) fn push(&mut self, kind: u8, payload: &[u8]) {
        put_record(&mut self.buffer[PAYLOAD_AT + self.payload_bytes..], kind, payload);
        self.payload_bytes = self.bytes_with(payload);
        self.records += 1;
    }

    /// Appends records. The caller has checked that they fit.
    pub(crate) fn push_all(&mut self, records: &RecordBuffer) {
        let bytes = records.bytes();
        self.buffer[PAYLOAD_AT + self.payload_bytes..][..bytes.len()].copy_from_slice(bytes);
        self.payload_bytes += bytes.len();
        self.records += records.count();
    }

    /// Fills in the headers and the padding. Returns the group header and the buffer range to write. `overlap` is the
    /// number of blocks before the group that are not durable yet.
    pub(crate) fn seal(
        &mut self,
        origin: Origin,
        place: &Place,
        stamp: &Stamp,
        previous: Digest,
        flags: SegmentFlags,
        overlap: u32,
    ) -> (GroupHeader, Range<usize>) {
        let mut header = GroupHeader {
            segment: place.segment,
            block: u32::try_from(place.offset / BLOCK_BYTES as u64).expect("a segment within its limit"),
            stamp: *stamp,
            first: self.first,
            records: self.records,
            payload_bytes: u32::try_from(self.payload_bytes).expect("a group within its limit"),
            previous,
            digest: Digest::default(),
        };
        let padded = header.padded_bytes();
        let (front, rest) = self.buffer.split_at_mut(PAYLOAD_AT);
        let (payload, after) = rest.split_at_mut(self.payload_bytes);
        header.seal_overlapping(origin, &mut front[BLOCK_BYTES..], payload, overlap);
        after[..self.old_bytes.saturating_sub(self.payload_bytes)].fill(0);
        let end = BLOCK_BYTES + padded;
        let Some(first_block) = SegmentHeader::before(&header, origin, place, flags) else {
            return (header, BLOCK_BYTES..end);
        };
        first_block.encode(front);
        (header, 0..end)
    }

    /// Starts the next group in `buffer`, which last held `before`, and returns this sealed group's buffer.
    #[inline]
    pub(crate) fn hand_over(&mut self, buffer: Buffer, before: Option<GroupHeader>) -> Buffer {
        self.buffer.zeros_from = PAYLOAD_AT + self.payload_bytes;
        let next = OpenGroup::new(buffer, before, self.last().plus(1));
        std::mem::replace(self, next).buffer
    }
}

/// The records of a group that was sealed in `buffer`.
#[inline]
pub(crate) fn payload_in<'a>(buffer: &'a Buffer, header: &GroupHeader) -> &'a [u8] {
    &buffer[PAYLOAD_AT..][..header.payload_bytes as usize]
}
