//! Makes the calls of a transaction or a view, and writes each call with its result into a row of the history.

use std::ops::Bound;
use std::time::Duration;

use seriatim_core::WritePointer;
use seriatim_history::{self as history, Expiry, RangeDelete, Read, Row};
use seriatim_kv::{Entry, Error, Scan, Table, Tx, View, transfer};

/// The checker uses only the writer of each version, so all values are the same.
const VALUE: &[u8] = b"value";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    Forward,
    Reverse,
}

/// A range of keys in one table.
pub struct Keys {
    pub table: &'static str,
    pub from: Vec<u8>,
    /// The lowest key above the range. `None` if the range goes to the end of the table.
    pub to: Option<Vec<u8>>,
}

impl Keys {
    pub fn all(table: &'static str) -> Keys {
        Keys { table, from: Vec::new(), to: None }
    }

    fn bounds(&self) -> (Bound<&Vec<u8>>, Bound<&Vec<u8>>) {
        (Bound::Included(&self.from), self.to.as_ref().map_or(Bound::Unbounded, Bound::Excluded))
    }

    /// The range in the history, where each key starts with its table's name and a colon.
    pub fn in_history(&self) -> history::KeyRange {
        // A semicolon is the character after a colon.
        let to = self.to.as_ref().map_or_else(|| format!("{};", self.table), |to| key_in_history(self.table, to));
        history::KeyRange { from: key_in_history(self.table, &self.from), to: Some(to) }
    }
}

/// Each byte of the key becomes the character with that number, which keeps the order of keys.
fn key_in_history(table: &str, key: &[u8]) -> String {
    format!("{table}:{}", String::from_iter(key.iter().copied().map(char::from)))
}

/// The read that returned `entry`. An entry without a version is a write of the transaction `own`.
fn read_of(table: &str, key: &[u8], entry: Option<&Entry>, own: Option<WritePointer>) -> Read {
    let writer = entry.and_then(|entry| entry.version.or(own));
    Read { key: key_in_history(table, key), writer: writer.map(|pointer| pointer.0), seq: None }
}

/// Takes at most `limit` entries from a scan.
fn take(
    scan: Scan<'_>,
    keys: &Keys,
    direction: Direction,
    limit: usize,
    own: Option<WritePointer>,
) -> Result<history::Scan, Error> {
    let mut entries = Vec::new();
    for entry in scan.take(limit) {
        let entry = entry?;
        entries.push(read_of(keys.table, &entry.key, Some(&entry), own));
    }
    let (reverse, limited) = (direction == Direction::Reverse, entries.len() == limit);
    Ok(history::Scan { range: keys.in_history(), reverse, limited, entries })
}

/// Scans at most `limit` entries in a view.
pub fn scan_view(view: &View, keys: &Keys, direction: Direction, limit: usize) -> Result<history::Scan, Error> {
    let scan = match direction {
        Direction::Forward => view.scan(&Table::new(keys.table), keys.bounds())?,
        Direction::Reverse => view.scan_reverse(&Table::new(keys.table), keys.bounds())?,
    };
    take(scan, keys, direction, limit, None)
}

/// A transaction, and the row of its calls so far.
pub struct Recording<'t, 'a> {
    tx: &'t mut Tx<'a>,
    row: Row,
}

impl<'t, 'a> Recording<'t, 'a> {
    pub fn new(tx: &'t mut Tx<'a>, label: &str) -> Recording<'t, 'a> {
        let time = Some(transfer::expiry_time(tx.snapshot(), tx.write_pointer()).0);
        Recording { tx, row: Row { label: Some(label.into()), time, ..Row::default() } }
    }

    pub fn relabel(&mut self, label: &str) {
        self.row.label = Some(label.into());
    }

    pub fn into_row(self) -> Row {
        self.row
    }

    /// Reads a key, and returns whether the key exists.
    pub fn get(&mut self, table: &str, key: &[u8]) -> Result<bool, Error> {
        let entry = self.tx.entry(&Table::new(table), key)?;
        self.row.reads.push(read_of(table, key, entry.as_ref(), Some(self.tx.write_pointer())));
        Ok(entry.is_some())
    }

    /// Scans at most `limit` entries, and returns their number.
    pub fn scan(&mut self, keys: &Keys, direction: Direction, limit: usize) -> Result<usize, Error> {
        let scan = match direction {
            Direction::Forward => self.tx.scan(&Table::new(keys.table), keys.bounds())?,
            Direction::Reverse => self.tx.scan_reverse(&Table::new(keys.table), keys.bounds())?,
        };
        let scan = take(scan, keys, direction, limit, Some(self.tx.write_pointer()))?;
        let count = scan.entries.len();
        self.row.scans.push(scan);
        Ok(count)
    }

    /// Deletes a range. The history format requires that the transaction has not put a key yet.
    pub fn delete_range(&mut self, keys: &Keys) -> Result<(), Error> {
        let count = self.tx.delete_range(&Table::new(keys.table), keys.bounds())?;
        self.row.range_deletes.push(RangeDelete { range: keys.in_history(), count: Some(count) });
        Ok(())
    }

    /// Puts a key that the transaction has not put before.
    pub fn put(&mut self, table: &str, key: &[u8], time_to_live: Option<Duration>) -> Result<(), Error> {
        self.row.writes.push(key_in_history(table, key));
        let Some(time_to_live) = time_to_live else { return self.tx.put(&Table::new(table), key, VALUE) };
        let earlier_start = transfer::expiry_start(self.tx);
        self.tx.put_expiring(&Table::new(table), key, VALUE, time_to_live)?;
        let start = transfer::expiry_start(self.tx);
        // All times to live of a transaction count from its last such put.
        for earlier in &mut self.row.expiries {
            earlier.deadline += start.0 - earlier_start.0;
        }
        // A write pointer counts nanoseconds.
        let deadline = start.0 + time_to_live.as_nanos() as u64;
        self.row.expiries.push(Expiry { key: key_in_history(table, key), deadline });
        Ok(())
    }
}
