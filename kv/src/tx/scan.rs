//! The blocking scan of a range of keys.

use std::ops::Range;
use std::sync::Arc;

use crate::commit::scanned::ScanNote;
use crate::driver::source::Stores;
use crate::error::Error;
use crate::rows::counter::range;
use crate::rows::range::Entries;
use crate::rows::row::Table;
use crate::rows::{Buffer, Entry, Reader, ready};
use crate::store::Page;
use crate::store::partitions::Order;

/// An iterator over the entries of a range of keys, in ascending order or in reverse. It reads from the stores a page
/// at a time, and ends after the first error.
pub struct Scan<'a> {
    /// The entries that are still to come. It is `None` if there can be none, as after an error.
    entries: Option<Entries<'a, Stores<'a>>>,
    /// Set if the commit checks the part of the range that the scan has covered.
    note: Option<Arc<ScanNote>>,
    order: Order,
    /// The table, if it has counters and the scan fails at a [wide sum](crate::rows::counter::range).
    checked_counters: Option<Table>,
}

impl<'a> Scan<'a> {
    /// Creates a scan of the encoded rows in `rows`, which must all belong to `table`. `own` is the write buffer of the
    /// scanning transaction, whose entries take precedence over stored rows.
    pub(crate) fn new(
        reader: Reader<'a, Stores<'a>>,
        table: &Table,
        own: &'a Buffer,
        rows: Range<Vec<u8>>,
    ) -> Result<Scan<'a>, Error> {
        let entries = Some(Entries::new(reader, table, own, rows)?);
        let checked_counters = table.is_counters().then(|| table.clone());
        Ok(Scan { entries, note: None, order: Order::Ascending, checked_counters })
    }

    /// A scan without entries.
    pub(crate) fn empty() -> Scan<'a> {
        Scan { entries: None, note: None, order: Order::Ascending, checked_counters: None }
    }

    /// Makes the scan return a wide sum in its stored form, for a caller that hands no values to an application.
    pub(crate) fn with_wide_sums(self) -> Scan<'a> {
        Scan { checked_counters: None, ..self }
    }

    /// Makes a new scan tell `note` how far it has come.
    pub(super) fn noting(self, note: Option<Arc<ScanNote>>) -> Scan<'a> {
        Scan { note, ..self }
    }

    /// Makes a new scan begin at the end of its range, and return the entries in descending order.
    pub(super) fn reversed(self) -> Scan<'a> {
        let order = Order::Descending;
        Scan { entries: self.entries.map(|entries| entries.in_order(order)), order, ..self }
    }

    /// Reads the scan to its end, and returns the number of its entries.
    pub(super) fn count_entries(self) -> Result<u64, Error> {
        self.with_wide_sums().expecting(usize::MAX).try_fold(0, |count, entry| entry.map(|_| count + 1))
    }

    /// Gives a new scan its first page, if that was read ahead for the same range and order.
    pub(crate) fn starting_with(mut self, page: Option<Page>) -> Scan<'a> {
        if let (Some(entries), Some(page)) = (&mut self.entries, page) {
            entries.start_with(page);
        }
        self
    }

    /// Tells the scan how many entries the caller expects to take, so that the scan can request pages of a fitting
    /// size.
    pub(crate) fn expecting(mut self, count: usize) -> Scan<'a> {
        if let Some(entries) = &mut self.entries {
            entries.expect(count);
        }
        self
    }

    /// Ends the scan, and returns whether it had a further entry. That entry does not count as read.
    pub(crate) fn has_more(mut self) -> Result<bool, Error> {
        let next = self.advance()?;
        if let Some((note, next)) = self.note.zip(next.as_ref()) {
            note.see_next(&next.key);
        }
        Ok(next.is_some())
    }

    #[inline]
    fn advance(&mut self) -> Result<Option<Entry>, Error> {
        let Some(entries) = &mut self.entries else { return Ok(None) };
        let result = ready(entries.advance());
        match (&result, &self.note) {
            (Err(_), _) => self.entries = None,
            (Ok(None), Some(note)) => note.end(),
            _ => {}
        }
        result
    }
}

impl Iterator for Scan<'_> {
    type Item = Result<Entry, Error>;

    fn next(&mut self) -> Option<Result<Entry, Error>> {
        let result = self.advance();
        if let (Ok(Some(entry)), Some(note)) = (&result, &self.note) {
            note.reach(&entry.key, self.order);
        }
        if let (Ok(Some(entry)), Some(table)) = (&result, &self.checked_counters)
            && let Err(error) = range::check(table, &entry.key, &entry.value)
        {
            self.entries = None;
            return Some(Err(error));
        }
        result.transpose()
    }
}
