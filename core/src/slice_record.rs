//! Log records of a commit whose change IDs are written in slices, so that no group is large.
//!
//! | kind | record | payload |
//! |---|---|---|
//! | 18 | slice | transaction: varint; IDs in its earlier slices: varint; change IDs, 8 little-endian bytes each |
//! | 19 | sliced commit | transaction: varint; IDs in all its slices: varint |
//!
//! Slices change no state: only the commit does, and it comes after all of them. Other records may lie in between, but no other
//! commit's slices. A slice at offset 0 discards those before it, whose commit was refused or lost in a crash. Neither record uses
//! or changes the group's [`PointerContext`](crate::event::PointerContext).

use crate::change_set::ChangeId;
use crate::event::{Event, EventError, IdBytes, put_varint, take_varint};
use crate::pointer::WritePointer;

/// A record of a commit that is logged in slices.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SliceRecord<'a> {
    /// Some of the IDs that the commit stores.
    Slice {
        /// The transaction.
        tx: WritePointer,
        /// Number of IDs in its earlier slices.
        offset: u64,
        /// The IDs, little-endian.
        ids: &'a [[u8; 8]],
    },
    /// The commit.
    Commit {
        /// The transaction.
        tx: WritePointer,
        /// Number of IDs in its slices.
        len: u64,
    },
}

impl<'a> SliceRecord<'a> {
    /// Record kind of [`SliceRecord::Slice`].
    pub const KIND_SLICE: u8 = 18;
    /// Record kind of [`SliceRecord::Commit`].
    pub const KIND_COMMIT: u8 = 19;

    /// Whether records of this kind are read here, and not by [`Event::decode`].
    #[inline]
    pub fn has_kind(kind: u8) -> bool {
        matches!(kind, Self::KIND_SLICE | Self::KIND_COMMIT)
    }

    /// Appends the payload of a slice, and returns its kind.
    pub fn encode_slice(tx: WritePointer, offset: usize, ids: &[ChangeId], out: &mut Vec<u8>) -> u8 {
        put_varint(out, tx.0);
        put_varint(out, offset as u64);
        out.extend(ids.iter().flat_map(|id| id.0.to_le_bytes()));
        Self::KIND_SLICE
    }

    /// Appends the payload of the commit, and returns its kind.
    pub fn encode_commit(tx: WritePointer, len: usize, out: &mut Vec<u8>) -> u8 {
        put_varint(out, tx.0);
        put_varint(out, len as u64);
        Self::KIND_COMMIT
    }

    /// Reads the payload of a record.
    ///
    /// # Errors
    /// As [`Event::decode`].
    pub fn decode(kind: u8, mut payload: &'a [u8]) -> Result<SliceRecord<'a>, EventError> {
        if !Self::has_kind(kind) {
            return Err(EventError::UnknownKind(kind));
        }
        let (tx, number) = (WritePointer(take_varint(&mut payload)?), take_varint(&mut payload)?);
        match (kind, payload.as_chunks()) {
            _ if tx > WritePointer::MAX => Err(EventError::OutOfRange),
            (Self::KIND_SLICE, (ids, [])) => Ok(SliceRecord::Slice { tx, offset: number, ids }),
            (Self::KIND_COMMIT, ([], [])) => Ok(SliceRecord::Commit { tx, len: number }),
            _ => Err(EventError::TooLong),
        }
    }

    /// Its effect on the published state, which holds no change IDs.
    pub fn published_event(self) -> Option<Event<IdBytes<'static>>> {
        match self {
            SliceRecord::Slice { .. } => None,
            SliceRecord::Commit { tx, .. } => Some(Event::Commit { tx, stored: IdBytes::new(&[]) }),
        }
    }
}

/// Joins the slices of a commit while a log is read.
#[derive(Clone, Debug, Default)]
pub struct SliceAssembler {
    tx: WritePointer,
    ids: Vec<[u8; 8]>,
}

impl SliceAssembler {
    /// Takes the next record. For a commit it returns the IDs, unless some lie before the place where reading began.
    pub fn take(&mut self, record: SliceRecord<'_>) -> Option<Vec<[u8; 8]>> {
        let before = std::mem::take(self);
        let follows = |tx, len| (before.tx, before.ids.len() as u64) == (tx, len);
        match record {
            SliceRecord::Slice { tx, offset: 0, ids } => *self = SliceAssembler { tx, ids: ids.to_vec() },
            SliceRecord::Slice { tx, offset, ids } if follows(tx, offset) => {
                *self = before;
                self.ids.extend_from_slice(ids);
            }
            SliceRecord::Commit { tx, len } if follows(tx, len) => return Some(before.ids),
            SliceRecord::Slice { .. } | SliceRecord::Commit { .. } => {}
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TX: WritePointer = WritePointer(300);

    #[test]
    fn records_have_the_documented_bytes() {
        let (mut slice, mut commit) = (Vec::new(), Vec::new());
        assert_eq!(SliceRecord::encode_slice(TX, 5, &[ChangeId(0x0102)], &mut slice), 18);
        assert_eq!(SliceRecord::encode_commit(TX, 6, &mut commit), 19);
        assert_eq!((&slice[..], &commit[..]), (&[0xac, 2, 5, 2, 1, 0, 0, 0, 0, 0, 0][..], &[0xac, 2, 6][..]));
        let ids = &[0x0102u64.to_le_bytes()];
        assert_eq!(SliceRecord::decode(18, &slice), Ok(SliceRecord::Slice { tx: TX, offset: 5, ids }));
        assert_eq!(SliceRecord::decode(19, &commit), Ok(SliceRecord::Commit { tx: TX, len: 6 }));
        assert!(SliceRecord::decode(18, &slice[..10]).is_err() && SliceRecord::decode(19, &slice).is_err());
    }

    #[test]
    fn only_an_unbroken_run_of_slices_is_assembled() {
        let assemble = |slices: &[(u64, u8)]| {
            let mut assembler = SliceAssembler::default();
            for (offset, id) in slices {
                assembler.take(SliceRecord::Slice { tx: TX, offset: *offset, ids: &[[*id; 8]] });
            }
            assembler.take(SliceRecord::Commit { tx: TX, len: 2 })
        };
        assert_eq!(assemble(&[(0, 9), (0, 1), (1, 2)]), Some(vec![[1; 8], [2; 8]]));
        assert_eq!([assemble(&[(1, 2)]), assemble(&[(0, 1)]), assemble(&[(0, 1), (2, 2)])], [None, None, None]);
    }
}
