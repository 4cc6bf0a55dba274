//! The stored bytes of a partition's header, and the bytes in which a server receives the *terms* of a step (an atomic
//! change of a partition). The terms are the branch of the feed's history (`timeline`), the positions in the feed
//! before and after the step, and the transaction ID below which snapshots may lose versions (`bound`).
//!
//! ```text
//! header   = timeline u64 · position · bound u64 · [undoing u64]
//! terms    = timeline u64 · from · to · bound u64
//! position = commit number u64 · writes u32
//! ```
//! Numbers are big-endian, so a server compares bytes and needs no 64-bit arithmetic.

use seriatim_core::feed::Timeline;
use seriatim_core::{CommitNumber, WritePointer};

use super::{Header, Position};
use crate::StoreError;

impl Position {
    fn encode(self) -> Vec<u8> {
        [&self.csn.0.to_be_bytes()[..], &self.writes.to_be_bytes()].concat()
    }
}

impl Header {
    pub(crate) fn encode(self) -> Vec<u8> {
        let timeline = self.timeline.0.to_be_bytes();
        let bound = self.bound.0.to_be_bytes();
        let undoing = self.undoing.map(|timeline| timeline.0.to_be_bytes());
        [&timeline[..], &self.position.encode(), &bound, undoing.as_slice().as_flattened()].concat()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Header, StoreError> {
        if !matches!(bytes.len(), 28 | 36) {
            return Err(StoreError::Corrupt { what: "header of a partition", bytes: bytes.to_vec() });
        }
        let number = |from: usize, to: usize| bytes[from..to].iter().fold(0, |high, byte| high << 8 | u64::from(*byte));
        Ok(Header {
            timeline: Timeline(number(0, 8)),
            position: Position { csn: CommitNumber(number(8, 16)), writes: number(16, 20) as u32 },
            bound: WritePointer(number(20, 28)),
            undoing: (bytes.len() == 36).then(|| Timeline(number(28, 36))),
        })
    }
}

#[cfg(any(feature = "redis", feature = "postgres"))]
impl super::Step<'_> {
    /// Encodes this change's `timeline`, `from`, `to` and `bound`. A server compares these bytes with the partition's
    /// header to decide whether the change applies, and to compute the new header.
    pub(crate) fn terms(&self) -> Vec<u8> {
        let timeline = self.timeline.0.to_be_bytes();
        let bound = self.bound.0.to_be_bytes();
        [&timeline[..], &self.from.encode(), &self.to.encode(), &bound].concat()
    }
}
