//! Scans of a range of keys, in a plain table or in one of counters.

use crate::counter::scan::CounterScan;
use crate::error::Error;
use crate::read::key_range::KeyRange;
use crate::read::row::Table;
use crate::read::{Buffer, Entry, Reader, RowScan, Source};

/// The entries of a range of keys, ascending, read page by page.
pub struct Entries<'a, S>(Kind<'a, S>);

enum Kind<'a, S> {
    Plain(Box<RowScan<'a, S>>),
    Counters(Box<CounterScan<'a, S>>),
}

impl<'a, S: Source> Reader<'a, S> {
    /// The entries of a range of keys, with a transaction's own writes.
    pub fn range(self, table: &Table, range: impl KeyRange, own: &'a Buffer) -> Result<Entries<'a, S>, Error> {
        Entries::new(self, table, own, table.rows(&range)?)
    }
}

impl<'a, S: Source> Entries<'a, S> {
    pub(crate) fn new(
        reader: Reader<'a, S>,
        table: &Table,
        own: &'a Buffer,
        rows: (Vec<u8>, Vec<u8>),
    ) -> Result<Self, Error> {
        Ok(Entries(match table.has_adds()? {
            false => Kind::Plain(Box::new(RowScan::new(reader, table, own, rows))),
            true => Kind::Counters(Box::new(CounterScan::new(reader, table, own, rows))),
        }))
    }

    pub(crate) fn expect(&mut self, rows: usize) {
        if let Kind::Plain(scan) = &mut self.0 {
            scan.expect(rows);
        }
    }

    /// The next entry. Do not call it again after an error.
    pub async fn advance(&mut self) -> Result<Option<Entry>, Error> {
        match &mut self.0 {
            Kind::Plain(scan) => scan.advance().await,
            Kind::Counters(scan) => scan.advance().await,
        }
    }
}
