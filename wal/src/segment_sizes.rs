//! Chooses the length of new segments: fixed, or growing with the bytes that this run has written.
//!
//! A growing log prepares segments of twice the bytes written so far. Its disk space is therefore proportional to its
//! use, and each segment is at most about as long as those that the log can fill while it is being prepared.

use crate::field::BLOCK_BYTES;

const GROWTH_FACTOR: u64 = 2;
/// The first groups of a run get one in this many bytes of the shortest segment, after the copy of the last groups.
const RESTART_ONE_IN: u64 = 8;

/// Space after the copy in the short segment with which a log starts on a full disk. Every start uses up a segment, and
/// on a copy-on-write file system truncating the previous one may free nothing.
pub(crate) const SHORT_SEGMENT_SPARE_BYTES: u64 = 256 << 10;
/// The same for a growing log, whose whole segments may be no longer than that.
pub(crate) const GROWING_SPARE_BYTES: u64 = 32 << 10;

/// The segment lengths of one run: `max`, and the multiples of `min` below it.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct SegmentSizes {
    min: u64,
    /// Only a group that needs more gets a longer segment than this.
    pub ceiling: u64,
    pub max: u64,
}

impl SegmentSizes {
    /// `min` is [`crate::Storage::initial_segment_bytes`]; `None` gives every segment `max` bytes.
    pub(crate) fn new(min: Option<u64>, max: u64) -> SegmentSizes {
        let block = BLOCK_BYTES as u64;
        SegmentSizes {
            min: min.map_or(max, |min| min.clamp(2 * block, max).next_multiple_of(block)),
            ceiling: max,
            max,
        }
    }

    /// Lets the segments of a growing log stop growing at `bytes`.
    pub(crate) fn with_ceiling(self, bytes: u64) -> SegmentSizes {
        SegmentSizes { ceiling: bytes.clamp(self.min, self.max), ..self }
    }

    pub(crate) fn is_growing(self) -> bool {
        self.min < self.max
    }

    /// The bytes of groups that a start writes, if the last group has `padded` bytes: its copy, and the run's first groups.
    pub(crate) fn with_restart(self, padded: u64) -> u64 {
        (padded + self.min / RESTART_ONE_IN).min(self.max - BLOCK_BYTES as u64)
    }

    /// The length of the next segment once the run has placed `placed_bytes` of groups. The group of `waiting_bytes`,
    /// which has no place yet, fits into that segment, and so does a start after that group.
    pub(crate) fn after(self, placed_bytes: u64, waiting_bytes: u64) -> u64 {
        let grown = (placed_bytes + waiting_bytes).saturating_mul(GROWTH_FACTOR).clamp(self.min, self.ceiling);
        grown.max(BLOCK_BYTES as u64 + self.with_restart(waiting_bytes)).next_multiple_of(self.min).min(self.max)
    }

    /// Whether this run could have prepared a segment of this length.
    pub(crate) fn contains(self, bytes: u64) -> bool {
        bytes == self.max || ((self.min..self.max).contains(&bytes) && bytes.is_multiple_of(self.min))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_group_gets_a_segment_above_the_ceiling() {
        let sizes = SegmentSizes::new(Some(1 << 20), 64 << 20).with_ceiling(4 << 20);
        assert_eq!([sizes.after(0, 0), sizes.after(1 << 30, 4096)], [1 << 20, 4 << 20]);
        assert_eq!(sizes.after(1 << 30, 8 << 20), 9 << 20);
    }
}
