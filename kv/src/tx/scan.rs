//! The blocking scan of a range of keys.

use crate::error::Error;
use crate::read::range::Entries;
use crate::read::row::Table;
use crate::read::source::Stores;
use crate::read::{Buffer, Entry, Reader, ready};

/// The entries of a range of keys, ascending, read page by page. After an error it ends.
pub struct Scan<'a>(Option<Entries<'a, Stores<'a>>>);

impl<'a> Scan<'a> {
    /// The rows from `start` up to, but not including, `end`, all of which are this table's.
    pub(crate) fn new(
        reader: Reader<'a, Stores<'a>>,
        table: &Table,
        own: &'a Buffer,
        rows: (Vec<u8>, Vec<u8>),
    ) -> Result<Scan<'a>, Error> {
        Ok(Scan(Some(Entries::new(reader, table, own, rows)?)))
    }

    /// Sizes the pages by the number of entries that the caller expects to take.
    pub(crate) fn expecting(mut self, entries: usize) -> Scan<'a> {
        self.0.iter_mut().for_each(|scan| scan.expect(entries));
        self
    }
}

impl Iterator for Scan<'_> {
    type Item = Result<Entry, Error>;

    fn next(&mut self) -> Option<Result<Entry, Error>> {
        let result = ready(self.0.as_mut()?.advance());
        result.inspect_err(|_| self.0 = None).transpose()
    }
}
