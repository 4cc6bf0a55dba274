//! The methods of [`Table`] that can fail: because a key is too long, or because the table has both adds and a time to
//! live.

use std::ops::Bound;

use seriatim_core::ChangeId;

use super::{AFTER, END, KEY_BYTES_MAX, PREFIX, ShortRow, Table, change_id, escape};
use crate::error::Error;
use crate::rows::key_range::KeyRange;

impl Table {
    /// Whether the table's values are counters. Fails if the table also has a time to live, which counters cannot have.
    pub(crate) fn has_adds(&self) -> Result<bool, Error> {
        if self.shape.has_adds && self.shape.time_to_live.is_some() {
            return Err(Error::AddsWithTimeToLive { table: self.shape.name.to_string() });
        }
        Ok(self.shape.has_adds)
    }

    /// The change ID of a key of this table: the hash by which the sequencer detects conflicts over the key.
    ///
    /// # Errors
    /// If the key is longer than [`KEY_BYTES_MAX`].
    pub fn change_id(&self, key: &[u8]) -> Result<ChangeId, Error> {
        Ok(change_id(&self.row(key)?))
    }

    /// The change ID that stands for all keys of this table that start with `prefix`. Serializable transactions use
    /// such IDs to detect conflicts between scans and writes.
    pub(crate) fn predicate_id(&self, prefix: &[u8]) -> Result<ChangeId, Error> {
        Ok(change_id(&self.key_ending(prefix, PREFIX)?))
    }

    /// Encodes the table's name and a key as the row under which the stores keep the key. Fails if the key is too long.
    pub(crate) fn row(&self, key: &[u8]) -> Result<Vec<u8>, Error> {
        self.key_ending(key, END)
    }

    /// Fails if `row`, which encodes `key` or an increment of the counter at `key`, is longer than the `row_bytes_max`
    /// that the stores allow. The error states the limit in bytes of the key.
    pub(crate) fn check_row(&self, key: &[u8], row: &[u8], row_bytes_max: usize) -> Result<(), Error> {
        if row.len() > row_bytes_max {
            let max = row_bytes_max.saturating_sub(row.len() - key.len());
            return Err(Error::KeyTooLong { table: self.shape.name.to_string(), len: key.len(), max });
        }
        Ok(())
    }

    /// Encodes a range of keys as a range of rows. Returns `(start, end)`: the rows from `start` up to, but not
    /// including, `end` hold exactly the keys in `range`.
    pub(crate) fn rows(&self, range: &impl KeyRange) -> Result<(Vec<u8>, Vec<u8>), Error> {
        let (start, end) = range.bounds();
        let start = match start {
            Bound::Included(key) => self.key_ending(key, END)?,
            Bound::Excluded(key) => self.key_ending(key, AFTER)?,
            Bound::Unbounded => self.shape.prefix.to_vec(),
        };
        let end = match end {
            Bound::Included(key) => self.key_ending(key, AFTER)?,
            Bound::Excluded(key) => self.key_ending(key, END)?,
            Bound::Unbounded => {
                let mut end = self.shape.prefix.to_vec();
                let at = end.len() - AFTER.len();
                end[at..].copy_from_slice(&AFTER);
                end
            }
        };
        Ok((start, end))
    }

    /// Encodes the table's name and a key, and appends `ending`. The ending decides whether the result is the key's
    /// row, the bound right after that row, or the name of a key prefix.
    fn key_ending(&self, key: &[u8], ending: [u8; 2]) -> Result<Vec<u8>, Error> {
        let mut row = Vec::with_capacity(self.row_capacity(key));
        self.encode_key(key, ending, &mut row)?;
        Ok(row)
    }

    /// Replaces the contents of `row` with the row of a key. Unlike [`Table::row`], this can reuse an allocation.
    pub(crate) fn encode_row(&self, key: &[u8], row: &mut Vec<u8>) -> Result<(), Error> {
        self.encode_key(key, END, row)
    }

    /// As [`Table::row`]. A short result needs no allocation.
    pub(crate) fn short_row(&self, key: &[u8]) -> Result<ShortRow, Error> {
        self.check_key(key)?;
        let mut row = ShortRow::new();
        self.encode_with(key, END, |piece| row.extend_from_slice_copy(piece));
        Ok(row)
    }

    fn encode_key(&self, key: &[u8], ending: [u8; 2], row: &mut Vec<u8>) -> Result<(), Error> {
        self.check_key(key)?;
        row.clear();
        row.reserve_exact(self.row_capacity(key));
        self.encode_with(key, ending, |piece| row.extend_from_slice(piece));
        Ok(())
    }

    #[inline]
    fn check_key(&self, key: &[u8]) -> Result<(), Error> {
        if key.len() > KEY_BYTES_MAX {
            return Err(Error::KeyTooLong { table: self.shape.name.to_string(), len: key.len(), max: KEY_BYTES_MAX });
        }
        Ok(())
    }

    #[inline]
    fn encode_with(&self, key: &[u8], ending: [u8; 2], mut append: impl FnMut(&[u8])) {
        append(&self.shape.prefix);
        escape(key, &mut append);
        append(&ending);
    }

    /// The bytes that the row of a key probably takes. Escaping turns each zero byte into two bytes. Keys that are
    /// numbers have many zeros, so the capacity includes up to 16 bytes for them.
    fn row_capacity(&self, key: &[u8]) -> usize {
        self.shape.prefix.len() + key.len() + key.len().min(16) + 2
    }
}
