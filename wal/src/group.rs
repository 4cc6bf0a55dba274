//! The group format: records that are synced together, and the header that verifies them.

use std::fmt;

use xxhash_rust::xxh3::Xxh3Default;

use crate::field::{
    BLOCK_BYTES, is_sealed, put_u16, put_u32, put_u64, put_u128, seal, u16_at, u32_at, u64_at, u128_at,
};
use crate::identity::{FORMAT_VERSION, Origin, SequencerId};
use crate::lsn::Lsn;
use crate::record::{Records, are_records};

const MAGIC: [u8; 8] = *b"SERIAGRP";

/// Bytes of a group's header; its records follow at once.
pub const GROUP_HEADER_BYTES: usize = 152;

/// The header's bytes that its own digest covers: all fields before it.
const DIGESTED_BYTES: usize = 128;

/// A 128-bit hash of a group, chained to all earlier groups. Two logs with the same digest hold the same groups. It
/// detects accidental damage, not tampering.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Digest(pub u128);

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "digest:{self}")
    }
}

/// The caller's metadata for a group. The log interprets only the term and the commit time.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Stamp {
    /// The Raft term. Never lower than in the previous group.
    pub token: u64,
    /// Commit number of the first commit in the group, or of the next commit if it has none.
    pub first_csn: u64,
    /// Total commits up to and including this group.
    pub commits: u64,
    /// Wall clock, milliseconds since the Unix epoch. The log raises it to the greatest commit time that it holds.
    pub commit_time_ms: u64,
    /// Milliseconds of the clock that advances only while a process serves.
    pub sequencer_time_ms: u64,
}

/// The header of a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GroupHeader {
    /// The segment that holds it.
    pub segment: u64,
    /// Its offset in the segment file, in 4 KiB blocks.
    pub block: u32,
    /// The caller's metadata.
    pub stamp: Stamp,
    /// The LSN of its first record; in an empty group, the next LSN.
    pub first: Lsn,
    /// The number of records; 0 in a closing group.
    pub records: u32,
    /// Bytes of the records.
    pub payload_bytes: u32,
    /// Digest of the group before.
    pub previous: Digest,
    /// Digest of this group.
    pub digest: Digest,
}

impl GroupHeader {
    /// The record after its last one.
    pub fn next(&self) -> Lsn {
        self.first.plus(u64::from(self.records))
    }

    /// The last record at or before the end of this group.
    pub fn last(&self) -> Lsn {
        Lsn(self.next().0 - 1)
    }

    /// Bytes that the group takes in its segment, padding included.
    pub fn padded_bytes(&self) -> usize {
        padded_group_bytes(self.payload_bytes as usize)
    }

    /// Writes the header in front of `payload`, computing its digest. All earlier groups must be durable.
    pub(crate) fn seal(&mut self, origin: Origin, out: &mut [u8], payload: &[u8]) {
        self.seal_overlapping(origin, out, payload, 0);
    }

    /// As [`GroupHeader::seal`], for a group that is written while the `overlap` blocks before it are not durable yet.
    pub(crate) fn seal_overlapping(&mut self, origin: Origin, out: &mut [u8], payload: &[u8], overlap: u32) {
        let out = &mut out[..GROUP_HEADER_BYTES];
        self.put_fields(origin, out);
        put_u32(out, 104, overlap);
        self.digest = digest(out, payload);
        put_u128(out, 128, self.digest.0);
        seal(out);
    }

    fn put_fields(&self, origin: Origin, out: &mut [u8]) {
        out.fill(0);
        out[..8].copy_from_slice(&MAGIC);
        put_u16(out, 8, FORMAT_VERSION);
        put_u32(out, 12, self.block);
        put_u128(out, 16, origin.store.0);
        put_u64(out, 32, origin.segment);
        put_u64(out, 40, origin.salt);
        put_u64(out, 48, self.stamp.token);
        put_u64(out, 56, self.first.0);
        put_u64(out, 64, self.stamp.first_csn);
        put_u64(out, 72, self.stamp.commits);
        put_u64(out, 80, self.stamp.commit_time_ms);
        put_u64(out, 88, self.stamp.sequencer_time_ms);
        put_u32(out, 96, self.payload_bytes);
        put_u32(out, 100, self.records);
        put_u128(out, 112, self.previous.0);
    }

    /// Reads the header at `offset`. Accepts it only if it was written for that offset in this file generation.
    pub(crate) fn read(segment: &[u8], offset: usize, origin: Origin) -> Result<GroupHeader, Fault> {
        let header =
            segment.get(offset..).and_then(|rest| rest.first_chunk::<GROUP_HEADER_BYTES>()).ok_or(Fault::EndOfFile)?;
        if header[..8] != MAGIC {
            return Err(Fault::NoHeader);
        }
        if !is_sealed(header) {
            return Err(Fault::HeaderChecksum);
        }
        if u128_at(header, 16) != origin.store.0
            || u64_at(header, 32) != origin.segment
            || u64_at(header, 40) != origin.salt
        {
            return Err(Fault::OtherUse);
        }
        if u16_at(header, 8) != FORMAT_VERSION {
            return Err(Fault::Version(u16_at(header, 8)));
        }
        let block = u32_at(header, 12);
        if block as usize != offset / BLOCK_BYTES {
            return Err(Fault::Misplaced { block });
        }
        Ok(GroupHeader {
            segment: origin.segment,
            block,
            stamp: Stamp {
                token: u64_at(header, 48),
                first_csn: u64_at(header, 64),
                commits: u64_at(header, 72),
                commit_time_ms: u64_at(header, 80),
                sequencer_time_ms: u64_at(header, 88),
            },
            first: Lsn(u64_at(header, 56)),
            payload_bytes: u32_at(header, 96),
            records: u32_at(header, 100),
            previous: Digest(u128_at(header, 112)),
            digest: Digest(u128_at(header, 128)),
        })
    }

    /// Reads the header at `offset` of `segment`, accepting any file generation.
    pub(crate) fn read_any_salt(bytes: &[u8], offset: usize, store: SequencerId, segment: u64) -> Option<GroupHeader> {
        let salt = GroupHeader::salt_at(bytes, offset)?;
        GroupHeader::read(bytes, offset, Origin { store, segment, salt }).ok()
    }

    /// The block before which the segment was durable when the valid header at `offset` was written.
    pub(crate) fn proven_block(segment: &[u8], offset: usize) -> u32 {
        u32_at(segment, offset + 12).saturating_sub(u32_at(segment, offset + 104))
    }

    /// Whether `offset` holds a valid header of this file generation which proves that the group at `end` was durable.
    /// A misplaced header proves that too.
    pub(crate) fn is_successor(segment: &[u8], offset: usize, origin: Origin, end: usize) -> bool {
        let is_valid = matches!(GroupHeader::read(segment, offset, origin), Ok(_) | Err(Fault::Misplaced { .. }));
        is_valid && GroupHeader::proven_block(segment, offset) as usize > end / BLOCK_BYTES
    }

    /// The salt in the header at `offset`, valid or not.
    pub(crate) fn salt_at(bytes: &[u8], offset: usize) -> Option<u64> {
        Some(u64_at(bytes.get(offset..offset + GROUP_HEADER_BYTES)?, 40))
    }

    pub(crate) fn has_magic(bytes: &[u8]) -> bool {
        bytes.starts_with(&MAGIC)
    }

    /// Verifies the group at `offset`: it follows `previous`, ends within `end`, and has a valid digest and framing.
    pub(crate) fn check(
        segment: &[u8],
        offset: usize,
        end: usize,
        origin: Origin,
        next: Lsn,
        previous: Digest,
    ) -> Result<GroupHeader, Fault> {
        let header = GroupHeader::read(segment, offset, origin)?;
        if header.first != next {
            return Err(Fault::OutOfOrder { expected: next, found: header.first });
        }
        if header.previous != previous {
            return Err(Fault::Chain);
        }
        // The length is untrusted: check it before use.
        if header.padded_bytes() > end.min(segment.len()) - offset {
            return Err(Fault::Length { payload_bytes: header.payload_bytes });
        }
        let payload = &segment[offset + GROUP_HEADER_BYTES..][..header.payload_bytes as usize];
        if digest(&segment[offset..], payload) != header.digest {
            return Err(Fault::Digest);
        }
        if !are_records(payload, header.records) {
            return Err(Fault::Records);
        }
        Ok(header)
    }
}

/// A group's bytes in its segment, padding included.
pub(crate) const fn padded_group_bytes(payload_bytes: usize) -> usize {
    (GROUP_HEADER_BYTES + payload_bytes).next_multiple_of(BLOCK_BYTES)
}

pub(crate) fn digest(header: &[u8], payload: &[u8]) -> Digest {
    let mut hasher = Xxh3Default::new();
    hasher.update(&header[..DIGESTED_BYTES]);
    hasher.update(payload);
    Digest(hasher.digest128())
}

/// The reason why an offset does not hold the expected group.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Fault {
    /// The file ends.
    #[error("the file ends before the group does")]
    EndOfFile,
    /// No group begins here.
    #[error("no group begins there")]
    NoHeader,
    /// The header is damaged.
    #[error("the group's header does not match its checksum")]
    HeaderChecksum,
    /// The header is from an earlier file generation or another sequencer.
    #[error("the group there belongs to another file generation or sequencer")]
    OtherUse,
    /// The header has an unknown format version.
    #[error("the group has format version {0}")]
    Version(u16),
    /// The header was written for another offset.
    #[error("the group there was written for block {block}")]
    Misplaced {
        /// The block for which it was written.
        block: u32,
    },
    /// The group starts with the wrong LSN.
    #[error("the group begins with record {found}, expected {expected}")]
    OutOfOrder {
        /// The expected LSN.
        expected: Lsn,
        /// The actual LSN.
        found: Lsn,
    },
    /// The group does not continue the digest chain.
    #[error("the group does not continue the digest chain")]
    Chain,
    /// The group's length does not match the available bytes.
    #[error("the group claims {payload_bytes} bytes, which do not fit")]
    Length {
        /// The length in the header.
        payload_bytes: u32,
    },
    /// The records are damaged.
    #[error("the group's records do not match their digest")]
    Digest,
    /// The records do not match the header's count and length.
    #[error("the group's records do not fill it exactly")]
    Records,
    /// The segment header is damaged.
    #[error("the segment's first block is damaged")]
    SegmentHeader,
    /// A segment that does not follow the one before.
    #[error("the segment continues segment {previous} at byte {previous_end}, which does not match the preceding log")]
    SegmentChain {
        /// The predecessor named in the header.
        previous: u64,
        /// The predecessor's end offset named in the header.
        previous_end: u32,
    },
}

/// A durable group.
#[derive(Clone, Copy, Debug)]
pub struct Group<'a> {
    header: GroupHeader,
    payload: &'a [u8],
    after: Lsn,
}

impl<'a> Group<'a> {
    #[inline]
    pub(crate) fn new(header: GroupHeader, payload: &'a [u8], after: Lsn) -> Group<'a> {
        assert_eq!(header.payload_bytes as usize, payload.len(), "payload of {:?}", header.first);
        Group { header, payload, after }
    }

    /// Its header.
    pub fn header(&self) -> &GroupHeader {
        &self.header
    }

    /// The caller's metadata.
    pub fn stamp(&self) -> &Stamp {
        &self.header.stamp
    }

    /// Its records in order; in recovery without those that the image covers.
    #[inline]
    pub fn records(&self) -> Records<'a> {
        Records::new(self.header.first, self.payload).after(self.after)
    }

    /// The encoded records, as stored on disk.
    pub fn payload(&self) -> &'a [u8] {
        self.payload
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{put_record, record_bytes};

    const ORIGIN: Origin = Origin { store: SequencerId(77), segment: 5, salt: 0xdead_beef };

    fn example(payload_bytes: usize) -> (GroupHeader, Vec<u8>) {
        let mut payload = vec![0; record_bytes(payload_bytes)];
        put_record(&mut payload, 2, &vec![0x33; payload_bytes]);
        let mut header = GroupHeader {
            segment: ORIGIN.segment,
            block: 1,
            stamp: Stamp { token: 1, first_csn: 2, commits: 3, commit_time_ms: 4, sequencer_time_ms: 5 },
            first: Lsn(10),
            records: 1,
            payload_bytes: payload.len() as u32,
            previous: Digest(99),
            digest: Digest(0),
        };
        let mut segment = vec![0; BLOCK_BYTES + header.padded_bytes()];
        let mut head = [0; GROUP_HEADER_BYTES];
        header.seal(ORIGIN, &mut head, &payload);
        segment[BLOCK_BYTES..][..GROUP_HEADER_BYTES].copy_from_slice(&head);
        segment[BLOCK_BYTES + GROUP_HEADER_BYTES..][..payload.len()].copy_from_slice(&payload);
        (header, segment)
    }

    fn check(segment: &[u8]) -> Result<GroupHeader, Fault> {
        GroupHeader::check(segment, BLOCK_BYTES, segment.len(), ORIGIN, Lsn(10), Digest(99))
    }

    #[test]
    fn group_round_trips() {
        let (header, segment) = example(5000);
        assert_eq!(check(&segment), Ok(header));
        assert_eq!(header.next(), Lsn(11));
        assert_eq!(GroupHeader::read(&segment, BLOCK_BYTES, ORIGIN), Ok(header));
    }

    #[test]
    fn every_flipped_bit_in_a_group_is_detected() {
        let (header, mut segment) = example(60);
        for bit in 0..(GROUP_HEADER_BYTES + header.payload_bytes as usize) * 8 {
            segment[BLOCK_BYTES + bit / 8] ^= 1 << (bit % 8);
            assert!(check(&segment).is_err(), "bit {bit}");
            segment[BLOCK_BYTES + bit / 8] ^= 1 << (bit % 8);
        }
    }

    #[test]
    fn wrong_offset_lsn_chain_or_generation_is_rejected() {
        let (header, segment) = example(60);
        let next = |next, previous, origin| {
            GroupHeader::check(&segment, BLOCK_BYTES, segment.len(), origin, next, previous).unwrap_err()
        };
        assert_eq!(next(Lsn(9), Digest(99), ORIGIN), Fault::OutOfOrder { expected: Lsn(9), found: Lsn(10) });
        assert_eq!(next(Lsn(10), Digest(98), ORIGIN), Fault::Chain);
        assert_eq!(next(Lsn(10), Digest(99), Origin { salt: 1, ..ORIGIN }), Fault::OtherUse);
        let mut moved = segment.clone();
        moved.extend_from_slice(&segment[BLOCK_BYTES..]);
        let at = BLOCK_BYTES + header.padded_bytes();
        assert_eq!(GroupHeader::read(&moved, at, ORIGIN), Err(Fault::Misplaced { block: 1 }));
        assert_eq!(GroupHeader::read(&segment, segment.len(), ORIGIN), Err(Fault::EndOfFile));
    }

    #[test]
    fn length_past_the_end_of_the_file_is_rejected() {
        let (mut header, mut segment) = example(60);
        header.payload_bytes = u32::MAX - 100;
        let mut head = [0; GROUP_HEADER_BYTES];
        header.seal(ORIGIN, &mut head, &[]);
        segment[BLOCK_BYTES..][..GROUP_HEADER_BYTES].copy_from_slice(&head);
        assert_eq!(check(&segment), Err(Fault::Length { payload_bytes: u32::MAX - 100 }));
    }
}
