//! Scans of a range of keys, in a plain table or in one of counters.

use crate::counter::scan::CounterScan;
use crate::error::Error;
use crate::read::{Buffer, Entry, Reader, RowScan};
use crate::row::Table;

/// The entries of a range of keys, ascending, read page by page. After an error it ends.
pub struct Scan<'a>(Option<Entries<'a>>);

#[expect(clippy::large_enum_variant, reason = "the common scan takes no allocation")]
enum Entries<'a> {
    Plain(RowScan<'a>),
    Counters(Box<CounterScan<'a>>),
}

impl<'a> Scan<'a> {
    /// The rows from `start` up to, but not including, `end`, all of which are this table's.
    pub(crate) fn new(
        reader: Reader<'a>,
        table: &Table,
        own: &'a Buffer,
        rows: (Vec<u8>, Vec<u8>),
    ) -> Result<Scan<'a>, Error> {
        Ok(Scan(Some(match table.has_adds()? {
            false => Entries::Plain(RowScan::new(reader, table, own, rows)),
            true => Entries::Counters(Box::new(CounterScan::new(reader, table, own, rows))),
        })))
    }
}

impl Iterator for Scan<'_> {
    type Item = Result<Entry, Error>;

    fn next(&mut self) -> Option<Result<Entry, Error>> {
        let result = match self.0.as_mut()? {
            Entries::Plain(scan) => scan.advance(),
            Entries::Counters(scan) => scan.advance(),
        };
        result.inspect_err(|_| self.0 = None).transpose()
    }
}
