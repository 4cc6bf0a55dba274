//! Scans of a range of keys, in a table of ordinary values or in one of counters.

use std::ops::Range;

use crate::error::Error;
use crate::rows::counter::scan::CounterScan;
use crate::rows::key_range::KeyRange;
use crate::rows::row::Table;
use crate::rows::{Buffer, Entry, Reader, RowScan, Source};
use crate::store::Page;
use crate::store::partitions::Order;

/// A scan that returns the entries of a range of keys, by default in ascending order. It reads from its source a page
/// at a time.
pub struct Entries<'a, S> {
    scan: TableScan<'a, S>,
}

/// The scan that fits the table: a table of counters needs its adds summed, and any other table does not.
enum TableScan<'a, S> {
    Plain(Box<RowScan<'a, S>>),
    Counters(Box<CounterScan<'a, S>>),
}

impl<'a, S: Source> Reader<'a, S> {
    /// Starts a scan of a range of keys. `own` is the write buffer of the reading transaction, whose writes take
    /// precedence over stored versions.
    pub fn range(self, table: &Table, range: impl KeyRange, own: &'a Buffer) -> Result<Entries<'a, S>, Error> {
        let (start, end) = table.rows(&range)?;
        Entries::new(self, table, own, start..end)
    }
}

impl<'a, S: Source> Entries<'a, S> {
    pub(crate) fn new(
        reader: Reader<'a, S>,
        table: &Table,
        own: &'a Buffer,
        rows: Range<Vec<u8>>,
    ) -> Result<Self, Error> {
        let scan = if table.has_adds()? {
            TableScan::Counters(Box::new(CounterScan::new(reader, table, own, rows)))
        } else {
            TableScan::Plain(Box::new(RowScan::new(reader, table, own, rows)))
        };
        Ok(Entries { scan })
    }

    /// Sets the order of the entries, before the first call of [`Entries::advance`].
    #[must_use]
    pub fn in_order(mut self, order: Order) -> Self {
        match &mut self.scan {
            TableScan::Plain(scan) => scan.set_order(order),
            TableScan::Counters(scan) => scan.set_order(order),
        }
        self
    }

    /// Tells the scan how many rows the caller expects to take, so that it can request pages of a fitting size.
    pub(crate) fn expect(&mut self, rows: usize) {
        match &mut self.scan {
            TableScan::Plain(scan) => scan.expect(rows),
            TableScan::Counters(scan) => scan.expect(rows),
        }
    }

    /// Takes the scan's first page, which was read ahead. Call it after [`Entries::in_order`].
    pub(crate) fn start_with(&mut self, page: Page) {
        match &mut self.scan {
            TableScan::Plain(scan) => scan.start_with(page),
            TableScan::Counters(scan) => scan.start_with(page),
        }
    }

    /// Returns the next entry, or `None` at the end of the range. Do not call this method again after it has returned
    /// an error.
    pub async fn advance(&mut self) -> Result<Option<Entry>, Error> {
        match &mut self.scan {
            TableScan::Plain(scan) => scan.advance().await,
            TableScan::Counters(scan) => scan.advance().await,
        }
    }
}
