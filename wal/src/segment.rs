//! The segment header (first block): the segment's position in the log and its predecessor.

use crate::field::{BLOCK_BYTES, put_u16, put_u32, put_u64, put_u128, seal, u16_at, u32_at, u64_at, u128_at};
use crate::group::{Digest, GroupHeader};
use crate::identity::{FORMAT_VERSION, Origin, SequencerId, Unreadable, check_header};
use crate::lsn::Lsn;
use crate::segments::Place;

const MAGIC: [u8; 8] = *b"SERIASEG";

/// Bytes of the fields; the rest of the block is zero.
pub(crate) const HEADER_BYTES: usize = 128;

const FLAG_CONFIRMED: u16 = 1;
const FLAG_COPY: u16 = 2;
/// Version of a first block whose copy holds records. A reader of version 1 alone would believe the block of an unfinished copy and
/// drop the original, so it has to refuse the directory.
const VERSION_COPIES_RECORDS: u16 = 2;
/// Version of a first block whose copy has several groups. A reader of version 2 would believe it after the first of them.
const VERSION_COPIES_GROUPS: u16 = 3;

/// The first block of a segment that is in use. It is written together with the segment's first group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SegmentHeader {
    pub origin: Origin,
    pub token: u64,
    /// First record of the first group.
    pub first: Lsn,
    /// Wall clock, informational.
    pub created_ms: u64,
    /// The previous segment; 0 for the log's first.
    pub previous: u64,
    /// End offset of the previous segment's groups. Bytes after it are never part of the log, even if they look valid.
    pub previous_end: u32,
    /// Digest of the last group before this segment.
    pub digest: Digest,
    pub flags: SegmentFlags,
    /// The length of the file while it is written, if the header gives that.
    pub prepared_bytes: Option<u32>,
}

/// How a segment relates to the end of the log that its writer found; see [`crate::chain`].
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct SegmentFlags {
    /// The writer did not build on any group that may have existed only in the page cache.
    pub is_confirmed: bool,
    /// It begins with a copy of the last groups of an earlier run. The very last had this digest where it was first written.
    pub copy_of: Option<Digest>,
    /// The copy is more than a closing group.
    pub copies_records: bool,
    /// The end offset of a copy of several groups; otherwise 0.
    pub copy_end: u32,
}

impl SegmentFlags {
    pub(crate) fn is_copy(&self) -> bool {
        self.copy_of.is_some()
    }

    /// Whether the segment's first write is complete, if its complete groups reach the offset `end`.
    pub(crate) fn has_first_write(&self, end: usize) -> bool {
        end > BLOCK_BYTES && end >= self.copy_end as usize
    }

    /// Whether this group is the last of the segment's first write.
    pub(crate) fn ends_first_write(&self, group: &GroupHeader) -> bool {
        let offset = group.block as usize * BLOCK_BYTES;
        !self.has_first_write(offset) && self.has_first_write(offset + group.padded_bytes())
    }
}

/// The state of a segment file's first block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FirstBlock {
    /// All zero: prepared, not in use yet.
    Unused,
    /// In use.
    Used(SegmentHeader),
    /// Neither zero nor a valid header.
    Unreadable(Unreadable),
}

impl SegmentHeader {
    /// The first block for a group at this place; `None` unless the group begins its segment.
    pub(crate) fn before(group: &GroupHeader, origin: Origin, place: &Place, flags: SegmentFlags) -> Option<Self> {
        let (previous, previous_end) = place.continues?;
        Some(SegmentHeader {
            origin,
            token: group.stamp.token,
            first: group.first,
            created_ms: group.stamp.commit_time_ms,
            previous,
            previous_end,
            digest: group.previous,
            flags,
            prepared_bytes: Some(u32::try_from(place.segment_bytes).expect("a segment within its limit")),
        })
    }

    pub(crate) fn encode(&self, block: &mut [u8]) {
        let block = &mut block[..BLOCK_BYTES];
        block.fill(0);
        block[..8].copy_from_slice(&MAGIC);
        let SegmentFlags { is_confirmed, copy_of, copies_records, copy_end } = self.flags;
        let version = match (copy_end, copies_records) {
            (0, false) => FORMAT_VERSION,
            (0, true) => VERSION_COPIES_RECORDS,
            _ => VERSION_COPIES_GROUPS,
        };
        put_u16(block, 8, version);
        put_u16(block, 10, u16::from(is_confirmed) * FLAG_CONFIRMED + u16::from(copy_of.is_some()) * FLAG_COPY);
        put_u32(block, 12, self.previous_end);
        put_u128(block, 16, self.origin.store.0);
        put_u64(block, 32, self.origin.segment);
        put_u64(block, 40, self.origin.salt);
        put_u64(block, 48, self.token);
        put_u64(block, 56, self.first.0);
        put_u64(block, 64, self.created_ms);
        put_u64(block, 72, self.previous);
        put_u128(block, 80, self.digest.0);
        put_u128(block, 96, copy_of.unwrap_or_default().0);
        put_u32(block, 112, copy_end);
        put_u32(block, 116, self.prepared_bytes.unwrap_or(0));
        seal(&mut block[..HEADER_BYTES]);
    }

    /// Reads the first block of a segment file.
    pub(crate) fn read(file: &[u8]) -> FirstBlock {
        let Some(block) = file.first_chunk::<BLOCK_BYTES>() else {
            return FirstBlock::Unreadable(Unreadable::Damaged);
        };
        if block.iter().all(|byte| *byte == 0) {
            return FirstBlock::Unused;
        }
        match Self::decode(&block[..HEADER_BYTES]) {
            Ok(header) => FirstBlock::Used(header),
            Err(why) => FirstBlock::Unreadable(why),
        }
    }

    /// The previous-group digest in a first block, unvalidated.
    #[cfg(feature = "fuzzing")]
    pub(crate) fn digest_in(file: &[u8]) -> u128 {
        u128_at(file, 80)
    }

    fn decode(header: &[u8]) -> Result<SegmentHeader, Unreadable> {
        let is_copy = u16_at(header, 10) & FLAG_COPY != 0;
        let (copies_records, copy_end) = match check_header(header, MAGIC) {
            Err(Unreadable::Version(VERSION_COPIES_RECORDS)) if is_copy => (true, 0),
            Err(Unreadable::Version(VERSION_COPIES_GROUPS)) if is_copy => (true, u32_at(header, 112)),
            checked => checked.map(|()| (false, 0))?,
        };
        // Records count from 1.
        if !(1..Lsn::MAX.0).contains(&u64_at(header, 56)) {
            return Err(Unreadable::Damaged);
        }
        Ok(SegmentHeader {
            origin: Origin {
                store: SequencerId(u128_at(header, 16)),
                segment: u64_at(header, 32),
                salt: u64_at(header, 40),
            },
            token: u64_at(header, 48),
            first: Lsn(u64_at(header, 56)),
            created_ms: u64_at(header, 64),
            previous: u64_at(header, 72),
            previous_end: u32_at(header, 12),
            digest: Digest(u128_at(header, 80)),
            flags: SegmentFlags {
                is_confirmed: u16_at(header, 10) & FLAG_CONFIRMED != 0,
                copy_of: is_copy.then(|| Digest(u128_at(header, 96))),
                copies_records,
                copy_end,
            },
            prepared_bytes: Some(u32_at(header, 116)).filter(|bytes| *bytes > 0),
        })
    }
}

/// The last record before a segment.
pub(crate) fn before(header: &SegmentHeader) -> Lsn {
    Lsn(header.first.0 - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> SegmentHeader {
        SegmentHeader {
            origin: Origin { store: SequencerId(9), segment: 8, salt: 7 },
            token: 6,
            first: Lsn(5),
            created_ms: 4,
            previous: 3,
            previous_end: 8192,
            digest: Digest(2),
            flags: SegmentFlags {
                is_confirmed: true,
                copy_of: Some(Digest(1)),
                copies_records: true,
                copy_end: 12_288,
            },
            prepared_bytes: Some(65_536),
        }
    }

    #[test]
    fn header_round_trips_and_zero_block_is_unused() {
        let mut file = vec![0xaa; 3 * BLOCK_BYTES];
        example().encode(&mut file);
        assert_eq!(SegmentHeader::read(&file), FirstBlock::Used(example()));
        assert_eq!(SegmentHeader::read(&[0; BLOCK_BYTES]), FirstBlock::Unused);
        assert_eq!(SegmentHeader::read(&file[..100]), FirstBlock::Unreadable(Unreadable::Damaged));
    }

    #[test]
    fn every_flipped_header_bit_is_detected() {
        let mut file = vec![0; BLOCK_BYTES];
        example().encode(&mut file);
        for bit in 0..HEADER_BYTES * 8 {
            file[bit / 8] ^= 1 << (bit % 8);
            assert!(matches!(SegmentHeader::read(&file), FirstBlock::Unreadable(_)), "bit {bit}");
            file[bit / 8] ^= 1 << (bit % 8);
        }
    }
}
