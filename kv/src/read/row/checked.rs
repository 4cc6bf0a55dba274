//! The uses of a table that can fail: with a key that is too long, or a kind that contradicts itself.

use std::ops::Bound;

use seriatim_core::ChangeId;

use super::{AFTER, END, KEY_BYTES_MAX, PREFIX, Table, change_id, escape};
use crate::error::Error;
use crate::read::key_range::KeyRange;

impl Table {
    /// Whether the values are counters.
    pub(crate) fn has_adds(&self) -> Result<bool, Error> {
        match self.has_adds && self.time_to_live.is_some() {
            true => Err(Error::AddsWithTimeToLive { table: self.name.to_string() }),
            false => Ok(self.has_adds),
        }
    }

    /// The change ID of a key.
    ///
    /// # Errors
    /// If the key is longer than [`KEY_BYTES_MAX`].
    pub fn change_id(&self, key: &[u8]) -> Result<ChangeId, Error> {
        Ok(change_id(&self.row(key)?))
    }

    /// The change ID of a prefix predicate.
    pub(crate) fn predicate_id(&self, prefix: &[u8]) -> Result<ChangeId, Error> {
        Ok(change_id(&self.key_ending(prefix, PREFIX)?))
    }

    /// The row of a key.
    pub(crate) fn row(&self, key: &[u8]) -> Result<Vec<u8>, Error> {
        self.key_ending(key, END)
    }

    /// Fails if a row of this key is longer than the stores allow.
    pub(crate) fn check_row(&self, key: &[u8], row: &[u8], row_bytes_max: usize) -> Result<(), Error> {
        if row.len() > row_bytes_max {
            let max = row_bytes_max.saturating_sub(row.len() - key.len());
            return Err(Error::KeyTooLong { table: self.name.to_string(), len: key.len(), max });
        }
        Ok(())
    }

    /// The rows from `start` up to, but not including, `end` that hold exactly the keys in `range`.
    pub(crate) fn rows(&self, range: &impl KeyRange) -> Result<(Vec<u8>, Vec<u8>), Error> {
        let (start, end) = range.bounds();
        let start = match start {
            Bound::Included(key) => self.key_ending(key, END)?,
            Bound::Excluded(key) => self.key_ending(key, AFTER)?,
            Bound::Unbounded => self.prefix.to_vec(),
        };
        let end = match end {
            Bound::Included(key) => self.key_ending(key, AFTER)?,
            Bound::Excluded(key) => self.key_ending(key, END)?,
            Bound::Unbounded => {
                let mut end = self.prefix.to_vec();
                let at = end.len() - AFTER.len();
                end[at..].copy_from_slice(&AFTER);
                end
            }
        };
        Ok((start, end))
    }

    fn key_ending(&self, key: &[u8], ending: [u8; 2]) -> Result<Vec<u8>, Error> {
        if key.len() > KEY_BYTES_MAX {
            return Err(Error::KeyTooLong { table: self.name.to_string(), len: key.len(), max: KEY_BYTES_MAX });
        }
        // Room to escape the zeros of a key that is a number.
        let mut row = Vec::with_capacity(self.prefix.len() + key.len() + key.len().min(16) + 2);
        row.extend_from_slice(&self.prefix);
        escape(key, &mut row);
        row.extend_from_slice(&ending);
        Ok(row)
    }
}
