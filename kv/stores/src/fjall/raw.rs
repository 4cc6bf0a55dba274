//! The records of a journal, for `seriatim-migrate`. Not a stable API.

use std::ops::Range;
use std::path::Path;

use super::error::OpenError;
use super::journal::{self, holds_record};

/// The valid records at the start of a journal's file.
pub struct Journal {
    /// The number in the file's name.
    pub id: u64,
    /// From the sequence number of the first record to behind that of the last.
    pub numbers: Range<u64>,
    /// Whether anything but zeros follows them.
    pub is_torn: bool,
    /// Whether what follows them has further valid records.
    pub has_records_after_damage: bool,
    parsed: journal::Journal,
}

impl Journal {
    /// Reads the journal that follows `previous`, and changes nothing.
    ///
    /// # Errors
    /// If the file cannot be read, or its records are out of sequence.
    pub fn read(id: u64, file: &Path, previous: Option<&Journal>) -> Result<Journal, OpenError> {
        let last_before = previous.and_then(|previous| previous.numbers.clone().next_back());
        let parsed = journal::Journal::read(id, file.to_owned(), last_before)?;
        let numbers = parsed.numbers.map_or(0..0, |numbers| numbers.first..numbers.last + 1);
        let rest = parsed.rest()?;
        Ok(Journal { id, numbers, is_torn: !rest.is_empty(), has_records_after_damage: holds_record(&rest), parsed })
    }

    /// Passes on each change from the sequence number `first` on: its number, its key, and its value unless it is a removal.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn replay(&self, first: u64, mut apply: impl FnMut(u64, &[u8], Option<&[u8]>)) -> Result<(), OpenError> {
        self.parsed.replay(first, |number, changes| {
            changes.iter().for_each(|change| apply(number, &change.key, change.value.as_deref()));
        })
    }
}
