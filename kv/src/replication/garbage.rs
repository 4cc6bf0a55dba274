//! Removes the versions that no snapshot needs any more: overwritten, deleted and expired values, and adds to counters.
//!
//! Searching all rows for old versions would cost as much as the store is large. So each *step*, an atomic write of
//! entries to a partition, also writes a *garbage record*: a reserved row that lists the versions which the step has
//! written. The sequencer's *visibility bound* is the write pointer up to which every snapshot sees all commits. A
//! record is *due* once that bound has reached its newest writer. From then on, no reader needs the versions that the
//! listed versions hide. A value that a step writes as an overwrite hides nothing, and no record lists it
//! (`applier/steps.rs`).
//!
//! Every few seconds `maintenance.rs` calls the [`Collector`](collector::Collector) for each store. The collector asks
//! the sequencer for the visibility bound, reads the records that are due, and deletes each record in the step that
//! removes the old versions. A record is thus written and deleted in the same steps as the versions that it concerns,
//! so records and versions agree after any failover.
//!
//! Change this folder for which versions are removed and in what portions, for expiry by a time to live, for the
//! folding of counters, and for getting a full store to work again. `maintenance.rs` decides how often to collect,
//! and `applier/` removes the versions that a restore has undone.
//!
//! | file | job |
//! |---|---|
//! | `garbage.rs` | the format of garbage records |
//! | `garbage/collector.rs` | one turn of collection for a store, and the state that is kept between turns |
//! | `garbage/basis.rs` | the bounds and the settings of tables that a collection relies on |
//! | `garbage/outlook.rs` | predicts when records are next due, so that a store without work is not asked |
//! | `garbage/collect.rs` | reads the records that are due, and removes the versions that they make obsolete |
//! | `garbage/early.rs` | removes old versions after a second, where they crowd a volume |
//! | `garbage/cleared.rs` | removes the rows of a table that was emptied or dropped |
//! | `garbage/fold.rs` | replaces the adds to a counter by their sum |
//! | `garbage/prompt_fold.rs` | does that before an embedded store gets the adds |
//! | `garbage/superseded.rs` | finds the folds that a prompt fold has overtaken |
//! | `garbage/deleted.rs` | removes the empty values that deleted counters leave |
//! | `garbage/retired.rs` | makes the adds that are left in a former table of counters harmless |
//! | `garbage/room.rs` | frees space in a full store, by removing deleted rows before the store has their deletes |
//! | `garbage/dependency.rs` | records in a partition that it has made such an early removal |
//! | `garbage/left_out.rs` | what a step records of the adds that it leaves out |
//! | `garbage/leftovers.rs` | a regular search for the obsolete rows whose record a failover has let go too early |
//! | `garbage/sweep.rs` | a pass over all rows, or over all counters, which also finds what no record lists |
//! | `garbage/cleaned.rs` | the result of a cleaning pass, and the extra name under which a pass can report |
//!
//! The record of an add or of a counter's deletion is deleted once a commit of the collector lists the counter again.
//! A restore of the sequencer may undo that commit before the partition has applied it, and then no record lists the
//! counter. So a partition that goes onto a new timeline gets a *sweep request*: a record without any version, for
//! which the collector passes over all counters. The pass takes many turns, and its progress is only in the memory of
//! the process, so the request stays until one process has completed a pass. Earlier releases just delete the request.
//!
//! The rows of garbage records sort by the time at which they are due. `from` and `to` are the step's positions.
//!
//! ```text
//! FF×8 'g' due · from · to
//!     all versions; due when the visibility bound reaches their newest writer
//! FF×8 'e' escaped(table) 00 01 · due · from · to
//!     the versions in a table with a time to live; due when the newest of them has expired
//!
//! position = commit number u64 · writes u32, big-endian
//! value    = for each version, a write of its row with these fields:
//!            kind u8 · commit number u64 · version u64 · [writer u64, only for a fold]
//!            or, for the deletion of a counter:
//!            kind u8 · commit number u64 · version u64 · 00 · writer u64
//! ```

pub(crate) mod basis;
pub(crate) mod cleaned;
mod cleared;
pub(crate) mod collect;
pub(crate) mod collector;
mod deleted;
pub(crate) mod dependency;
mod early;
pub(crate) mod fold;
pub(crate) mod left_out;
mod leftovers;
mod outlook;
pub(crate) mod prompt_fold;
pub(crate) mod retired;
pub(crate) mod room;
mod superseded;
pub(crate) mod sweep;

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use seriatim_core::{CommitNumber, WritePointer};
use seriatim_wire::{Writes, put_write};

use super::Settings;
use super::feed::entry::{Kind, Write};
use crate::rows::counter::rows;
use crate::rows::envelope;
use crate::rows::reserved;
use crate::rows::row::table_end;
use crate::store::partitions::{GARBAGE_TAGS, Header, Position, Put, Reach, Removal};
use crate::store::{Page, StoreError};

/// The tag in the rows of ordinary garbage records, which list all versions that were written.
const WRITTEN: u8 = GARBAGE_TAGS[1];
/// The tag in the rows of the garbage records that list the versions of one table with a time to live.
const EXPIRING: u8 = GARBAGE_TAGS[0];
/// The length of an item's fields if the item lists the deletion of a counter. Earlier releases take the version from
/// the start of the pointers and the writer from their end, and so pass over the extra byte in between.
const DELETION_BYTES: usize = 26;

/// The pause between two checks of a store for garbage that a failover has brought back. By default it is 6 hours.
fn recheck_pause(settings: &Settings) -> Duration {
    12 * settings.idle_pause_max
}

/// The type of a version that a garbage record lists. The numbers are stored, and must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listed {
    /// An ordinary value of a key.
    Value = 0,
    /// The deletion of a key.
    Tombstone = 1,
    /// An amount that a transaction has added to a counter. Each add has a row of its own.
    Add = 2,
    /// The value of a counter that garbage collection has computed from the counter's adds.
    Fold = 3,
    /// The value of a counter that a transaction has set with a put.
    Counter = 4,
}

/// One version that a garbage record lists as written.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Item {
    pub kind: Listed,
    pub row: Vec<u8>,
    pub version: WritePointer,
    /// The transaction that wrote the version. It differs from `version` only for a fold, which writes the sum of a
    /// counter's adds under the version of the newest add.
    pub writer: WritePointer,
    /// The commit number of the feed's entry that wrote the version.
    pub csn: CommitNumber,
    /// Whether the version is the empty value of a deleted counter, which is to be removed as `deleted.rs` explains.
    pub is_deletion: bool,
}

impl Item {
    /// Whether a partition that goes on after the entry `last_kept` must take this version back. A list of left-out adds has the
    /// commit number of its last fold, which the partition may not have reached yet.
    pub fn is_undone_after(&self, last_kept: CommitNumber) -> bool {
        self.csn > last_kept && left_out::fold_of(&self.row).is_none()
    }
}

/// A garbage record that was read from a partition: the list of the versions that one atomic write has stored.
pub(crate) struct Record {
    /// The reserved row in which the record itself is stored.
    pub row: Vec<u8>,
    /// The newest transaction that wrote one of the items. The record itself is stored under this version.
    pub due: WritePointer,
    pub items: Vec<Item>,
}

impl Record {
    /// Whether all versions in this record were written by entries of the feed up to the commit number `csn`.
    pub fn is_up_to(&self, csn: CommitNumber) -> bool {
        self.items.iter().all(|item| item.csn <= csn)
    }

    /// Whether this record asks for a sweep of the counters.
    pub fn is_sweep_request(&self) -> bool {
        self.items.is_empty()
    }

    /// The removal of this record's own row from its partition.
    pub fn removal(&self) -> Removal<'_> {
        Removal { row: &self.row, version: self.due, reach: Reach::Only }
    }

    /// The record that replaces this record when a restore of the sequencer has undone the entries after `csn`. `None`
    /// if nothing is left to list.
    ///
    /// An undone fold (the stored sum of a counter's adds) is no longer in the feed, so a reader cannot get it from
    /// there, and the counter's adds must not be removed because of it. The fold is therefore listed as its newest add,
    /// which makes a later collection fold the counter again. If the fold has restated a deletion, the delete is
    /// listed in its place, which makes a later collection restate it again.
    pub fn cut_after(&self, csn: CommitNumber) -> Option<Encoded> {
        let mut value = Vec::new();
        for item in &self.items {
            let Item { version, is_deletion, .. } = *item;
            let relisted = |kind| ItemFields { kind, csn: CommitNumber(0), version, writer: version, is_deletion };
            if !item.is_undone_after(csn) {
                let fields = ItemFields { kind: item.kind, csn: item.csn, version, writer: item.writer, is_deletion };
                put_item(&mut value, &item.row, fields);
            } else if deleted::is_restatement(item) {
                put_item(&mut value, &item.row, relisted(Listed::Counter));
            } else if item.kind == Listed::Fold {
                put_item(&mut value, &rows::of(&item.row, version, rows::Kind::Add), relisted(Listed::Add));
            }
        }
        (!value.is_empty()).then(|| Encoded { row: self.row.clone(), due: self.due, value })
    }
}

/// The rows of the garbage records whose newest writer is below the pointer `below`. With the prefix of a `table`,
/// these are the records of that table's expiring versions. With `None`, they are the ordinary records.
pub(crate) fn range(table: Option<&[u8]>, below: WritePointer) -> Range<Vec<u8>> {
    let start = match table {
        Some(prefix) => reserved::row(EXPIRING, prefix),
        None => reserved::row(WRITTEN, &[]),
    };
    let end = [&start[..], &below.0.to_be_bytes()].concat();
    start..end
}

/// Whether `row` is the row of a garbage record of either kind.
pub(crate) fn is_record(row: &[u8]) -> bool {
    [WRITTEN, EXPIRING].into_iter().any(|tag| row.starts_with(&reserved::row(tag, &[])))
}

/// Builds the garbage records for one atomic write to a partition, while the versions of that write are gathered.
#[derive(Default)]
pub(crate) struct Garbage<'a> {
    /// The key `None` has the ordinary record, which lists every version. The prefix of a table with a time to live has
    /// a further record, which lists that table's versions again.
    records: BTreeMap<Option<&'a [u8]>, UnfinishedRecord>,
}

#[derive(Default)]
struct UnfinishedRecord {
    /// The newest transaction that wrote one of the versions listed so far.
    due: WritePointer,
    /// The time in the record's row. It is after `due` if the life of an expiring value has started after its version.
    sorts_at: WritePointer,
    /// The encoded list of versions.
    value: Vec<u8>,
}

/// A garbage record in the form in which it is written to a partition.
pub(crate) struct Encoded {
    row: Vec<u8>,
    due: WritePointer,
    value: Vec<u8>,
}

impl Encoded {
    /// The sweep request for a partition with this header. The header's bound has passed every record that the
    /// partition has deleted, so the request is due once every snapshot sees the versions of these records.
    pub fn sweep_request(header: &Header) -> Encoded {
        let due = header.bound;
        Encoded { row: record_row(None, due, header.position, header.position), due, value: Vec::new() }
    }

    pub fn put(&self) -> Put<'_> {
        Put { row: &self.row, version: self.due, value: Some(&self.value) }
    }
}

impl<'a> Garbage<'a> {
    /// Adds a version to the records. `writer` is the transaction that wrote the version, and `csn` its commit number.
    pub fn list(&mut self, write: &Write<'a>, writer: WritePointer, csn: CommitNumber) {
        let kind = match write.kind {
            Kind::Fold(_) => Listed::Fold,
            Kind::Counter => Listed::Counter,
            _ if write.value.is_none() => Listed::Tombstone,
            Kind::Plain if rows::is_beside(write.row) => Listed::Add,
            _ => Listed::Value,
        };
        let is_deletion = matches!(kind, Listed::Fold | Listed::Counter) && write.value.is_some_and(<[u8]>::is_empty);
        let fields = ItemFields { kind, csn, version: write.version, writer, is_deletion };
        self.list_in(None, write.row, fields, writer);
        if write.kind == Kind::Expiring {
            let table_prefix = table_end(write.row).map(|end| &write.row[..=end]);
            self.list_in(table_prefix, write.row, fields, envelope::start_of_life(writer, write.value));
        }
    }

    /// Has a version of a reserved row removed once every snapshot sees that pointer, and the partition has the entry `csn`.
    fn list_for_removal(&mut self, row: &[u8], version: WritePointer, csn: CommitNumber) {
        let fields = ItemFields { kind: Listed::Tombstone, csn, version, writer: version, is_deletion: false };
        self.list_in(None, row, fields, version);
    }

    fn list_in(&mut self, table: Option<&'a [u8]>, row: &[u8], fields: ItemFields, sorts_at: WritePointer) {
        let record = self.records.entry(table).or_default();
        record.due = record.due.max(fields.writer);
        record.sorts_at = record.sorts_at.max(sorts_at);
        put_item(&mut record.value, row, fields);
    }

    /// Finishes the records of a write that takes its partition from the position `from` to the position `to`.
    pub fn encode(self, from: Position, to: Position) -> Vec<Encoded> {
        let encode = |(table, UnfinishedRecord { due, sorts_at, value })| Encoded {
            row: record_row(table, sorts_at, from, to),
            due,
            value,
        };
        self.records.into_iter().map(encode).collect()
    }
}

/// The row of a garbage record. It includes the positions of the write, so that the records of different writes do not
/// replace each other.
fn record_row(table: Option<&[u8]>, due: WritePointer, from: Position, to: Position) -> Vec<u8> {
    let mut row = range(table, due).end;
    put_positions(&mut row, from, to);
    row
}

fn put_positions(row: &mut Vec<u8>, from: Position, to: Position) {
    for position in [from, to] {
        row.extend(position.csn.0.to_be_bytes().into_iter().chain(position.writes.to_be_bytes()));
    }
}

/// The fields of an [`Item`] besides its row, so that an item can be encoded without a copy of the row.
#[derive(Clone, Copy)]
struct ItemFields {
    kind: Listed,
    csn: CommitNumber,
    version: WritePointer,
    writer: WritePointer,
    is_deletion: bool,
}

/// Appends one listed version to the value of a garbage record. The writer differs from the version only for a fold
/// (the sum of a counter's adds), so most items leave it out.
fn put_item(out: &mut Vec<u8>, row: &[u8], fields: ItemFields) {
    let mut bytes = [0; DELETION_BYTES];
    bytes[0] = fields.kind as u8;
    bytes[1..9].copy_from_slice(&fields.csn.0.to_be_bytes());
    bytes[9..17].copy_from_slice(&fields.version.0.to_be_bytes());
    let length = match fields.kind {
        _ if fields.is_deletion => DELETION_BYTES,
        Listed::Fold => 25,
        _ => 17,
    };
    if length > 17 {
        bytes[length - 8..length].copy_from_slice(&fields.writer.0.to_be_bytes());
    }
    put_write(out, row, Some(&bytes[..length]));
}

fn decode_item(row: &[u8], fields: &[u8]) -> Option<Item> {
    let (kind, numbers) = fields.split_first()?;
    let (csn, pointers) = numbers.split_first_chunk()?;
    let kinds = [Listed::Value, Listed::Tombstone, Listed::Add, Listed::Fold, Listed::Counter];
    let kind = *kinds.get(usize::from(*kind))?;
    let version = WritePointer(u64::from_be_bytes(*pointers.first_chunk()?));
    // An item without a stored writer has only one pointer, which is then read as both the version and the writer.
    let writer = WritePointer(u64::from_be_bytes(*pointers.last_chunk()?));
    let csn = CommitNumber(u64::from_be_bytes(*csn));
    Some(Item { kind, row: row.to_vec(), version, writer, csn, is_deletion: fields.len() == DELETION_BYTES })
}

fn decode_record(row: &[u8], due: WritePointer, value: &[u8]) -> Option<Record> {
    let items = Writes::new(value).ok()?.map(|(row, fields)| decode_item(row, fields?));
    Some(Record { row: row.to_vec(), due, items: items.collect::<Option<_>>()? })
}

/// Consecutive garbage records from one read of a partition.
pub(crate) struct RecordPage {
    pub records: Vec<Record>,
    /// The row at which the next read must start. `None` if the range that was read has no further records.
    pub next: Option<Vec<u8>>,
}

/// Decodes the first garbage records in a page of rows, and stops once they list `items_max` versions together.
pub(crate) fn decode(page: Page, items_max: usize) -> Result<RecordPage, StoreError> {
    let mut records = Vec::new();
    let mut items = 0;
    for found in page.rows {
        if items >= items_max.max(1) {
            return Ok(RecordPage { records, next: Some(found.row) });
        }
        let newest = found.versions.newest.first();
        let decoded = newest.and_then(|version| decode_record(&found.row, version.pointer, version.value.as_ref()?));
        let record = decoded.ok_or(StoreError::Corrupt { what: "garbage record", bytes: found.row })?;
        items += record.items.len();
        records.push(record);
    }
    Ok(RecordPage { records, next: page.next })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::row::Table;

    #[test]
    fn records_round_trip_and_sort_by_when_they_are_due() {
        let table = Table::new("t");
        let [old, new] = [3, 8].map(WritePointer);
        let row = table.row(b"k").unwrap();
        let write = |kind| Write { kind, row: &row, version: old, value: Some(&[1]), partition: None };
        let expiring = write(Kind::Expiring);
        let fold = write(Kind::Fold(old));
        let mut garbage = Garbage::default();
        let to = Position { csn: CommitNumber(2), writes: 1 };
        garbage.list(&fold, new, to.csn);
        garbage.list(&expiring, old, to.csn);
        let [all, expiry] = &garbage.encode(Position::default(), to)[..] else { panic!("two records") };
        let is_due = |record: &Encoded, table, below| range(table, WritePointer(below)).contains(&record.row);
        assert_eq!([8, 9].map(|below| is_due(all, None, below)), [false, true]);
        assert_eq!([3, 4].map(|below| is_due(expiry, Some(table.prefix()), below)), [false, true]);
        let decoded = decode_record(&all.row, all.due, &all.value).unwrap();
        let item =
            |kind, writer| Item { kind, row: row.clone(), version: old, writer, csn: to.csn, is_deletion: false };
        assert_eq!(decoded.items, [item(Listed::Fold, new), item(Listed::Value, old)]);
    }

    #[test]
    fn undone_restatement_is_listed_as_its_delete() {
        let [version, writer] = [3, 8].map(WritePointer);
        let row = Table::new("t").row(b"k").unwrap();
        let value = Some(&[][..]);
        let restatement = Write { kind: Kind::Fold(version), row: &row, version, value, partition: None };
        let mut garbage = Garbage::default();
        let to = Position { csn: CommitNumber(2), writes: 0 };
        garbage.list(&restatement, writer, to.csn);
        let decode = |encoded: &Encoded| decode_record(&encoded.row, encoded.due, &encoded.value).unwrap();
        let item = |kind, writer, csn| Item { kind, row: row.clone(), version, writer, csn, is_deletion: true };

        let record = decode(&garbage.encode(Position::default(), to)[0]);
        assert_eq!(record.items, [item(Listed::Fold, writer, to.csn)]);
        let cut = decode(&record.cut_after(CommitNumber(1)).unwrap());
        assert_eq!(cut.items, [item(Listed::Counter, version, CommitNumber(0))]);
    }
}
