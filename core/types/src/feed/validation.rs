//! Validating commits, whose client can itself compare its transaction with the entries of the feed. Not a stable API.
//!
//! The sequencer remembers change IDs and rows only for a while. If it has forgotten some since the snapshot of a validating commit,
//! it answers [`FeedError::NeedsValidation`] and leaves the transaction open. The client *validates* the transaction against the published entries, and
//! sends the commit again with a [`Validation`] that says how far it has come.
//!
//! The validation travels behind the last piece of the writes, and flags in the number of staged pieces announce it. So all code
//! between a client's session and the decision handles a validating commit like any other.

use super::rows::RowRanges;
use super::{FeedError, FeedWrites};
use crate::pointer::CommitNumber;

/// Two commit numbers, and the length of the ranges before them.
const FIXED_BYTES: usize = 8 + 8 + 4;

/// The ranges that a transaction has read, and how much of the feed its client has validated. The default asks for no more than
/// an ordinary commit does.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Validation {
    /// The commit is refused if an entry since its snapshot has changed a row in these ranges.
    pub ranges: RowRanges,
    /// No entry after the snapshot and up to this number has changed a row in the ranges.
    pub ranges_validated_to: CommitNumber,
    /// No entry after the snapshot and up to this number has changed an ID that the commit writes or reads.
    pub ids_validated_to: CommitNumber,
}

impl Validation {
    /// Whether this is the default.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.ranges.is_empty() && self.ids_validated_to == CommitNumber(0)
    }
}

impl<'a> FeedWrites<'a> {
    /// The flag in `staged` of a validating commit.
    #[doc(hidden)]
    pub const IS_VALIDATING: u32 = 1 << 8;
    /// A further flag: the bytes end with a validation that is not plain.
    const HAS_VALIDATION: u32 = 1 << 9;

    /// These writes as those of a validating commit. `buffer` gets a copy of the piece, unless the validation is plain.
    #[doc(hidden)]
    #[inline]
    pub fn with_validation(self, validation: &Validation, buffer: &'a mut Vec<u8>) -> FeedWrites<'a> {
        if validation.is_plain() {
            return FeedWrites { staged: self.staged | FeedWrites::IS_VALIDATING, ..self };
        }
        let ranges = validation.ranges.encoded();
        let [ranges_to, ids_to] =
            [validation.ranges_validated_to, validation.ids_validated_to].map(|csn| csn.0.to_le_bytes());
        *buffer = [self.bytes, ranges, &ranges_to, &ids_to, &(ranges.len() as u32).to_le_bytes()].concat();
        FeedWrites {
            staged: self.staged | FeedWrites::IS_VALIDATING | FeedWrites::HAS_VALIDATION,
            bytes: buffer,
            ..self
        }
    }

    /// Whether the writes come from [`FeedWrites::with_validation`] with a validation that is not plain.
    #[doc(hidden)]
    #[inline]
    pub fn has_validation(&self) -> bool {
        self.staged & FeedWrites::HAS_VALIDATION != 0
    }

    /// The inverse of [`FeedWrites::with_validation`]. The validation is `None` for an ordinary commit.
    ///
    /// # Errors
    /// [`FeedError::MalformedValidation`].
    #[doc(hidden)]
    pub fn split_validation(self) -> Result<(FeedWrites<'a>, Option<Validation>), FeedError> {
        let (writes, encoded) = self.without_validation().ok_or(FeedError::MalformedValidation)?;
        let Some((ranges, fixed)) = encoded.split_last_chunk::<FIXED_BYTES>() else {
            return Ok((writes, (self.staged & FeedWrites::IS_VALIDATING != 0).then(Validation::default)));
        };
        let ranges = RowRanges::decode(ranges).ok_or(FeedError::MalformedValidation)?;
        let [ranges_validated_to, ids_validated_to] =
            [0, 1].map(|word| CommitNumber(u64::from_le_bytes(fixed.as_chunks().0[word])));
        Ok((writes, Some(Validation { ranges, ranges_validated_to, ids_validated_to })))
    }

    /// The writes alone, and the bytes of their validation. `None` if the bytes are too few for the validation that they announce.
    #[doc(hidden)]
    #[inline]
    pub fn without_validation(self) -> Option<(FeedWrites<'a>, &'a [u8])> {
        let validation_bytes = match self.has_validation() {
            true => FIXED_BYTES + u32::from_le_bytes(*self.bytes.last_chunk()?) as usize,
            false => 0,
        };
        let (bytes, validation) = self.bytes.split_at(self.bytes.len().checked_sub(validation_bytes)?);
        let staged = self.staged & !(FeedWrites::IS_VALIDATING | FeedWrites::HAS_VALIDATION);
        Some((FeedWrites { feed: self.feed, staged, bytes }, validation))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::feed::FeedId;
    use crate::feed::rows::RowRange;

    #[test]
    fn validation_is_split_from_the_writes_that_carry_it() {
        let writes = FeedWrites { feed: FeedId(1), staged: 3, bytes: b"piece" };
        assert_eq!(writes.split_validation(), Ok((writes, None)));
        let ranges = RowRanges::covering(vec![RowRange { start: b"a", end: b"b", only_deletes: false }]);
        let full = Validation { ranges, ranges_validated_to: CommitNumber(7), ids_validated_to: CommitNumber(5) };
        for validation in [Validation::default(), Validation { ranges: RowRanges::default(), ..full }, full.clone()] {
            assert_eq!(
                writes.with_validation(&validation, &mut Vec::new()).split_validation(),
                Ok((writes, Some(validation)))
            );
        }
        let mut buffer = Vec::new();
        let checked = writes.with_validation(&full, &mut buffer);
        let cut = FeedWrites { bytes: &checked.bytes[writes.bytes.len() + 1..], ..checked };
        assert_eq!(cut.split_validation(), Err(FeedError::MalformedValidation));
    }
}
