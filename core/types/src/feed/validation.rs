//! Validating commits, whose client can itself compare its transaction with the entries of the feed. Not a stable API.
//!
//! The sequencer remembers change IDs and rows only for a while. If it has forgotten some since the snapshot of a validating commit,
//! it answers [`FeedError::NeedsValidation`] and leaves the transaction open. The client *validates* the transaction against the published entries, and
//! sends the commit again with a [`Validation`] that says how far it has come.
//!
//! A validating commit can also have a [`Basis`], which the sequencer checks before all else.
//!
//! The validation travels behind the last piece of the writes, and flags in the number of staged pieces announce it. So all code
//! between a client's session and the decision handles a validating commit like any other.

use super::rows::RowRanges;
use super::{FeedError, FeedWrites};
use crate::change_set::ChangeId;
use crate::pointer::{CommitNumber, WritePointer};

/// Two commit numbers, and the length of the ranges before them.
const FIXED_BYTES: usize = 8 + 8 + 4;
/// The commit number of a basis, and the number of links before it.
const BASIS_FIXED_BYTES: usize = 8 + 4;
const LINK_BYTES: usize = 8 + 8;
/// The most links in a [`Basis`]. They are checked while no other commit with writes can be decided.
pub const LINKS_MAX: usize = 1024;

/// The state from which a client has computed the totals of counters. The commit is decided only if that is still the newest
/// state, and otherwise gets [`FeedError::StaleBasis`].
///
/// Unlike a read, a basis can include commits that are not durable yet. So any number of commits that each check the total of
/// one counter can share a sync.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Basis {
    /// The last commit of the snapshot at which the client has read the counters.
    pub read_at: CommitNumber,
    /// One link for each counter. A commit without links has no basis.
    pub links: Vec<Link>,
}

/// The commit that has to be the last one with a change ID.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Link {
    /// The change ID, which stands for the adds to a counter.
    pub id: ChangeId,
    /// The transaction that has changed the ID last. `None` means that no commit after [`Basis::read_at`] has.
    pub after: Option<WritePointer>,
}

impl Basis {
    fn put(&self, bytes: &mut Vec<u8>) {
        for Link { id, after } in &self.links {
            bytes.extend_from_slice(&id.0.to_le_bytes());
            bytes.extend_from_slice(&after.unwrap_or_default().0.to_le_bytes());
        }
        bytes.extend_from_slice(&self.read_at.0.to_le_bytes());
        bytes.extend_from_slice(&(self.links.len() as u32).to_le_bytes());
    }

    /// The length of the basis with which `bytes` end. `None` if it has too many links.
    fn len_at_end_of(bytes: &[u8]) -> Option<usize> {
        let links = u32::from_le_bytes(*bytes.last_chunk()?) as usize;
        (links <= LINKS_MAX).then_some(BASIS_FIXED_BYTES + links * LINK_BYTES)
    }

    /// Decodes exactly the bytes of a basis, or none at all.
    fn decode(bytes: &[u8]) -> Basis {
        let Some((links, fixed)) = bytes.split_last_chunk::<BASIS_FIXED_BYTES>() else { return Basis::default() };
        let link = |bytes: &[u8; LINK_BYTES]| Link {
            id: ChangeId(word(bytes, 0)),
            after: Some(WritePointer(word(bytes, 1))).filter(|tx| tx.0 != 0),
        };
        Basis { read_at: CommitNumber(word(fixed, 0)), links: links.as_chunks().0.iter().map(link).collect() }
    }
}

fn word(bytes: &[u8], index: usize) -> u64 {
    u64::from_le_bytes(bytes.as_chunks().0[index])
}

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
    /// The state of counters that the commit relies on.
    pub basis: Basis,
}

impl Validation {
    /// Whether this is the default.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.ranges.is_empty() && self.ids_validated_to == CommitNumber(0) && self.basis.links.is_empty()
    }
}

impl<'a> FeedWrites<'a> {
    /// The flag in `staged` of a validating commit.
    #[doc(hidden)]
    pub const IS_VALIDATING: u32 = 1 << 8;
    /// A further flag: the bytes end with a validation that is not plain.
    const HAS_VALIDATION: u32 = 1 << 9;
    /// A flag beside that one: a basis follows the rest of the validation.
    const HAS_BASIS: u32 = 1 << 10;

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
        let parts = [self.bytes, ranges, &ranges_to, &ids_to, &(ranges.len() as u32).to_le_bytes()];
        let basis_bytes = BASIS_FIXED_BYTES + validation.basis.links.len() * LINK_BYTES;
        *buffer = Vec::with_capacity(parts.iter().map(|part| part.len()).sum::<usize>() + basis_bytes);
        parts.iter().for_each(|part| buffer.extend_from_slice(part));
        let mut staged = self.staged | FeedWrites::IS_VALIDATING | FeedWrites::HAS_VALIDATION;
        if !validation.basis.links.is_empty() {
            validation.basis.put(buffer);
            staged |= FeedWrites::HAS_BASIS;
        }
        FeedWrites { staged, bytes: buffer, ..self }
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
        let basis_bytes = self.basis_bytes().ok_or(FeedError::MalformedValidation)?;
        let (encoded, basis) = encoded.split_at(encoded.len() - basis_bytes);
        let Some((ranges, fixed)) = encoded.split_last_chunk::<FIXED_BYTES>() else {
            return Ok((writes, (self.staged & FeedWrites::IS_VALIDATING != 0).then(Validation::default)));
        };
        let ranges = RowRanges::decode(ranges).ok_or(FeedError::MalformedValidation)?;
        let [ranges_validated_to, ids_validated_to] = [0, 1].map(|index| CommitNumber(word(fixed, index)));
        Ok((writes, Some(Validation { ranges, ranges_validated_to, ids_validated_to, basis: Basis::decode(basis) })))
    }

    /// The length of the basis at the end of the bytes. `None` if it is malformed.
    #[inline]
    fn basis_bytes(&self) -> Option<usize> {
        if self.staged & FeedWrites::HAS_BASIS == 0 {
            return Some(0);
        }
        Basis::len_at_end_of(self.bytes).filter(|_| self.has_validation())
    }

    /// The writes alone, and the bytes of their validation. `None` if the bytes are too few for the validation that they announce.
    #[doc(hidden)]
    #[inline]
    pub fn without_validation(self) -> Option<(FeedWrites<'a>, &'a [u8])> {
        let basis_bytes = self.basis_bytes()?;
        let before_basis = &self.bytes[..self.bytes.len().checked_sub(basis_bytes)?];
        let validation_bytes = match self.has_validation() {
            true => basis_bytes + FIXED_BYTES + u32::from_le_bytes(*before_basis.last_chunk()?) as usize,
            false => 0,
        };
        let (bytes, validation) = self.bytes.split_at(self.bytes.len().checked_sub(validation_bytes)?);
        let staged = self.staged & !(FeedWrites::IS_VALIDATING | FeedWrites::HAS_VALIDATION | FeedWrites::HAS_BASIS);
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
        let links = vec![Link { id: ChangeId(1), after: None }, Link { id: ChangeId(2), after: Some(WritePointer(3)) }];
        let basis = Basis { read_at: CommitNumber(9), links };
        let full =
            Validation { ranges, ranges_validated_to: CommitNumber(7), ids_validated_to: CommitNumber(5), basis };
        let without_ranges = Validation { ranges: RowRanges::default(), ..full.clone() };
        let without_basis = Validation { basis: Basis::default(), ..full.clone() };
        for validation in [Validation::default(), without_ranges, without_basis, full.clone()] {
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
