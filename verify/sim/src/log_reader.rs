//! An independent decoder of log writes and replicated groups. It follows `wal/FORMAT.md` and shares no code with the log.

pub(crate) mod feeds;

use seriatim_core::SliceRecord;
use seriatim_core::event::{Event, IdBytes, PointerContext};
use seriatim_core::feed::FeedId;

use self::feeds::{FeedRecord, Fields};

/// Alignment of groups in a segment.
const BLOCK_BYTES: usize = 4096;
const HEADER_BYTES: usize = 152;

/// A group as it was written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WrittenGroup<'a> {
    /// LSN of the first record; in an empty group, of the next record.
    pub first_lsn: u64,
    /// Commit number of the first commit, or of the next one.
    pub first_csn: u64,
    /// Number of commits up to and including this group.
    pub commits: u64,
    /// Wall clock.
    pub commit_time_ms: u64,
    /// The segment header marks the group as a copy of an earlier run's last group.
    pub is_copy: bool,
    /// The blocks before the group that were not durable when it was written.
    pub overlap: u32,
    /// Sequencer time.
    pub sequencer_ms: u64,
    /// Number of records.
    pub records: u32,
    /// Offset of the group header in the write.
    pub header_at: usize,
    payload: &'a [u8],
}

/// A record of a group.
pub(crate) enum Record<'a> {
    Event(Event<IdBytes<'a>>),
    Sliced(SliceRecord<'a>),
    Feed(FeedId, FeedRecord<'a>),
}

impl<'a> WrittenGroup<'a> {
    /// Decodes the group in a write, which may start with a segment header.
    pub fn read(bytes: &'a [u8]) -> Option<WrittenGroup<'a>> {
        let header_at = if bytes.starts_with(b"SERIASEG") { BLOCK_BYTES } else { 0 };
        let is_copy = header_at > 0 && bytes.get(10)? & 2 != 0;
        let bytes = bytes.get(header_at..)?;
        let header = bytes.get(..HEADER_BYTES)?;
        let u32_at = |at: usize| u32::from_le_bytes(header[at..at + 4].try_into().expect("four bytes"));
        let u64_at = |at: usize| u64::from_le_bytes(header[at..at + 8].try_into().expect("eight bytes"));
        if !header.starts_with(b"SERIAGRP") {
            return None;
        }
        Some(WrittenGroup {
            first_lsn: u64_at(56),
            first_csn: u64_at(64),
            commits: u64_at(72),
            commit_time_ms: u64_at(80),
            is_copy,
            overlap: u32_at(104),
            sequencer_ms: u64_at(88),
            records: u32_at(100),
            header_at,
            payload: bytes.get(HEADER_BYTES..HEADER_BYTES + u32_at(96) as usize)?,
        })
    }

    /// Whether both have the same records, numbers and times.
    pub fn is_same_as(&self, other: &WrittenGroup<'_>) -> bool {
        let numbers = |group: &WrittenGroup<'_>| {
            [group.first_lsn, group.first_csn, group.commits, group.commit_time_ms, group.sequencer_ms]
        };
        numbers(self) == numbers(other) && self.payload == other.payload
    }

    /// Offset of the end of the records in the write.
    pub fn end(&self) -> usize {
        self.header_at + HEADER_BYTES + self.payload.len()
    }

    /// Offset of the end of its last block in the write.
    pub fn padded_end(&self) -> usize {
        self.end().next_multiple_of(BLOCK_BYTES)
    }

    /// The records, in order. An invalid record yields `None` and ends the iteration.
    pub fn decode(&self) -> impl Iterator<Item = Option<Record<'a>>> {
        let mut rest = self.payload;
        let mut context = PointerContext::default();
        std::iter::from_fn(move || {
            let (kind, after) = rest.split_first()?;
            let mut fields = Fields(after);
            let read = fields.bytes().and_then(|payload| {
                rest = fields.0;
                if let Some((feed, record)) = feeds::decode(*kind, payload) {
                    return Some(Record::Feed(feed, record));
                }
                let sliced = SliceRecord::decode(*kind, payload).map(Record::Sliced);
                sliced.or_else(|_| Event::decode(*kind, payload, &mut context).map(Record::Event)).ok()
            });
            if read.is_none() {
                rest = &[];
            }
            Some(read)
        })
    }
}
