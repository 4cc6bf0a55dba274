//! Chooses the length of new segments: fixed, or growing with the bytes that this run has written.
//!
//! A growing log prepares segments of twice the bytes written so far. Its disk space is therefore proportional to its
//! use, and each segment is at most about as long as those that the log can fill while it is being prepared.

use crate::field::BLOCK_BYTES;

const GROWTH_FACTOR: u64 = 2;

/// The segment lengths of one run: `max`, and the multiples of `min` below it.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct SegmentSizes {
    min: u64,
    pub max: u64,
}

impl SegmentSizes {
    /// `min` is [`crate::Storage::initial_segment_bytes`]; `None` gives every segment `max` bytes.
    pub(crate) fn new(min: Option<u64>, max: u64) -> SegmentSizes {
        let block = BLOCK_BYTES as u64;
        SegmentSizes { min: min.map_or(max, |min| min.clamp(2 * block, max).next_multiple_of(block)), max }
    }

    /// The length of the next segment once the run has `log_bytes` of groups. Any one of those groups fits into it.
    pub(crate) fn after(self, log_bytes: u64) -> u64 {
        log_bytes.saturating_mul(GROWTH_FACTOR).clamp(self.min, self.max).next_multiple_of(self.min).min(self.max)
    }

    /// Whether this run could have prepared a segment of this length.
    pub(crate) fn contains(self, bytes: u64) -> bool {
        bytes == self.max || ((self.min..self.max).contains(&bytes) && bytes.is_multiple_of(self.min))
    }
}
