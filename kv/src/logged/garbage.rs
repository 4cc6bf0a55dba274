//! Garbage records: reserved rows in which a step lists what it wrote, so that nobody has to search for old versions.
//!
//! ```text
//! FF×8 'g' due · from · to                         all versions; due when the visibility bound reaches their newest writer
//! FF×8 'e' escaped(table) 00 01 · due · from · to  those of a table with a time to live; due when the newest has expired
//!
//! position = commit number u64 · writes u32        big-endian
//! value    = for each version a write of its row, with: kind u8 · commit number u64 · version u64 · [writer u64, of a fold]
//! ```
//!
//! A record is written and deleted in the same steps as what it lists, so the two agree after any failover.

pub(crate) mod collect;
pub(crate) mod dependency;
pub(crate) mod room;
pub(crate) mod sweep;

use std::collections::BTreeMap;

use seriatim_core::{CommitNumber, WritePointer};
use seriatim_wire::{Writes, put_write};

use super::feed::entry::{Kind, Write};
use crate::counter::rows::{self, key_row};
use crate::identity::records;
use crate::read::row::table_end;
use crate::store::partitions::{Position, Put, Reach, Removal};
use crate::store::{Page, StoreError};

const WRITTEN: u8 = b'g';
const EXPIRING: u8 = b'e';

/// What a listed version is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listed {
    Value = 0,
    Tombstone = 1,
    Add = 2,
    Fold = 3,
    /// A put of a counter.
    Counter = 4,
}

/// A listed version.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Item {
    pub kind: Listed,
    pub row: Vec<u8>,
    pub version: WritePointer,
    pub writer: WritePointer,
    /// The entry that wrote it.
    pub csn: CommitNumber,
}

pub(crate) struct Record {
    pub row: Vec<u8>,
    /// Also the record's own version.
    pub due: WritePointer,
    pub items: Vec<Item>,
}

impl Record {
    /// Whether it lists nothing of a later entry.
    pub fn is_up_to(&self, csn: CommitNumber) -> bool {
        self.items.iter().all(|item| item.csn <= csn)
    }

    pub fn removal(&self) -> Removal<'_> {
        Removal { row: &self.row, version: self.due, reach: Reach::Only }
    }

    /// What is left of it when the entries after `csn` are undone, if anything.
    ///
    /// An undone fold is in no mirror, so no add may go because of it. It is listed as its newest add, which asks for a new fold.
    pub fn cut_after(&self, csn: CommitNumber) -> Option<Encoded> {
        let mut value = Vec::new();
        for item in &self.items {
            if item.csn <= csn {
                put_item(&mut value, item.kind, &item.row, item.csn, [item.version, item.writer]);
            } else if item.kind == Listed::Fold {
                let add = rows::of(&item.row, item.version, rows::Kind::Add);
                put_item(&mut value, Listed::Add, &add, CommitNumber(0), [item.version; 2]);
            }
        }
        (!value.is_empty()).then(|| Encoded(self.row.clone(), self.due, value))
    }
}

/// The records that are due below a pointer: those of expiring versions in the table with this prefix, or else the ordinary ones.
pub(crate) fn range(table: Option<&[u8]>, below: WritePointer) -> (Vec<u8>, Vec<u8>) {
    let start = table.map_or_else(|| records::row(WRITTEN, &[]), |prefix| records::row(EXPIRING, prefix));
    let end = [&start[..], &below.0.to_be_bytes()].concat();
    (start, end)
}

/// The records of a step, while it is built.
#[derive(Default)]
pub(crate) struct Garbage<'a>(BTreeMap<Option<&'a [u8]>, (WritePointer, Vec<u8>)>);

/// The row, the version and the value of a record.
pub(crate) struct Encoded(Vec<u8>, WritePointer, Vec<u8>);

impl Encoded {
    pub fn put(&self) -> Put<'_> {
        Put { row: &self.0, version: self.1, value: Some(&self.2) }
    }
}

impl<'a> Garbage<'a> {
    pub fn list(&mut self, write: &'a Write, writer: WritePointer, csn: CommitNumber) {
        let kind = match write.kind {
            Kind::Fold(_) => Listed::Fold,
            Kind::Counter => Listed::Counter,
            _ if write.value.is_none() => Listed::Tombstone,
            Kind::Plain if key_row(&write.row).is_some() => Listed::Add,
            _ => Listed::Value,
        };
        let table = (write.kind == Kind::Expiring).then(|| table_end(&write.row).map(|end| &write.row[..=end]));
        for record in [None].into_iter().chain(table) {
            let (due, value) = self.0.entry(record).or_default();
            *due = writer.max(*due);
            put_item(value, kind, &write.row, csn, [write.version, writer]);
        }
    }

    pub fn encode(self, from: Position, to: Position) -> Vec<Encoded> {
        let encode = |(table, (due, value))| {
            let mut row = range(table, due).1;
            for position in [from, to] {
                row.extend(position.csn.0.to_be_bytes().into_iter().chain(position.writes.to_be_bytes()));
            }
            Encoded(row, due, value)
        };
        self.0.into_iter().map(encode).collect()
    }
}

fn put_item(out: &mut Vec<u8>, kind: Listed, row: &[u8], csn: CommitNumber, [version, writer]: [WritePointer; 2]) {
    let mut fields = [kind as u8; 25];
    fields[1..9].copy_from_slice(&csn.0.to_be_bytes());
    fields[9..17].copy_from_slice(&version.0.to_be_bytes());
    fields[17..].copy_from_slice(&writer.0.to_be_bytes());
    put_write(out, row, Some(&fields[..if kind == Listed::Fold { 25 } else { 17 }]));
}

fn item((row, fields): (&[u8], Option<&[u8]>)) -> Option<Item> {
    let (kind, numbers) = fields?.split_first()?;
    let (csn, pointers) = numbers.split_first_chunk()?;
    let kind =
        *[Listed::Value, Listed::Tombstone, Listed::Add, Listed::Fold, Listed::Counter].get(usize::from(*kind))?;
    let [version, writer] =
        [pointers.first_chunk()?, pointers.last_chunk()?].map(|bytes| WritePointer(u64::from_be_bytes(*bytes)));
    Some(Item { kind, row: row.to_vec(), version, writer, csn: CommitNumber(u64::from_be_bytes(*csn)) })
}

fn record(row: &[u8], due: WritePointer, value: &[u8]) -> Option<Record> {
    Some(Record { row: row.to_vec(), due, items: Writes::new(value).ok()?.map(item).collect::<Option<_>>()? })
}

/// The first records of a page, until they list `items_max` versions, and the row at which the others start.
pub(crate) fn decode(page: Page, items_max: usize) -> Result<(Vec<Record>, Option<Vec<u8>>), StoreError> {
    let (mut records, mut items) = (Vec::new(), 0);
    for found in page.rows {
        if items >= items_max.max(1) {
            return Ok((records, Some(found.row)));
        }
        let decoded = found.versions.newest.first().and_then(|v| record(&found.row, v.pointer, v.value.as_ref()?));
        let decoded = decoded.ok_or(StoreError::Corrupt { what: "garbage record", bytes: found.row })?;
        items += decoded.items.len();
        records.push(decoded);
    }
    Ok((records, page.next))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::read::row::Table;

    #[test]
    fn records_round_trip_and_sort_by_when_they_are_due() {
        let (table, [old, new]) = (Table::new("t"), [3, 8].map(WritePointer));
        let row = table.row(b"k").unwrap();
        let write =
            |kind| Write { kind, row: row[..].into(), version: old, value: Some([][..].into()), partition: None };
        let (expiring, fold) = (write(Kind::Expiring), write(Kind::Fold(old)));
        let (mut garbage, to) = (Garbage::default(), Position { csn: CommitNumber(2), writes: 1 });
        garbage.list(&fold, new, to.csn);
        garbage.list(&expiring, old, to.csn);
        let [all, expiry] = &garbage.encode(Position::default(), to)[..] else { panic!("two records") };
        let is_due = |record: &Encoded, table, below| {
            let (start, end) = range(table, WritePointer(below));
            (start..end).contains(&record.0)
        };
        assert_eq!([8, 9].map(|below| is_due(all, None, below)), [false, true]);
        assert_eq!([3, 4].map(|below| is_due(expiry, Some(table.prefix()), below)), [false, true]);
        let decoded = record(&all.0, all.1, &all.2).unwrap();
        let item = |kind, writer| Item { kind, row: row.clone(), version: old, writer, csn: to.csn };
        assert_eq!(decoded.items, [item(Listed::Fold, new), item(Listed::Value, old)]);
    }
}
