//! Reads the *copy* that `source.rs` describes out of a database, a page at a time, while transactions go on.
//!
//! The copier reads at one snapshot, the *start*, but does not protect that snapshot. A transaction that stayed open for
//! a whole copy would turn every overwrite into a version, which costs a busy database half its speed. So a store may
//! have replaced or removed a row's version by the time that the copier gets there. The copy then lacks the row, or has
//! an older version. Unless the value has expired, the cause is a commit after the start that writes the row, or that
//! covers the add. The entries from the start to the *end*, which is taken after the last page, therefore complete the
//! copy. No moment before the end can be restored from the copy.
//!
//! The reserved rows tell a loader how to treat the other rows, so they must be exactly those of the start. They are
//! read first, under a brief transaction. All pages come through the merged view, which follows partitions that move,
//! and adds the commits that a store lacks. They bypass the cache of rows.
//!
//! **Folds.** A fold is stored under the pointer of the newest add that it sums up, and not under its own transaction.
//! So the copy may get a fold that committed after the snapshot. That fold's entry precedes the end, and writes the
//! same version again.
//!
//! **Removed adds.** The adds of a table are read before its keys. An add is removed or left out only after the fold
//! or the put that covers it has committed. So if the copy misses an add, the copy or its entries have the cover.
//!
//! **Tombstones.** A copy has no tombstones. In a table that has stopped having counters, a tombstone may be all that
//! hides an old add (`replication/garbage/retired.rs`). Such an add is left out together with its tombstone. If the
//! tombstone is gone before the copier looks for it, a horizon or a later write of the key hides the add at the end.
//!
//! **Counters.** A copy keeps the adds of a counter unsummed. A later fold may cover only some of these adds, and would
//! not fit their sum.

use std::collections::VecDeque;
use std::mem::take;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use seriatim_core::feed::FeedPosition;
use seriatim_core::{BeginOptions, CommitNumber, Snapshot, Status, WritePointer};

use super::tap::Tap;
use crate::db::Db;
use crate::driver::finish::Open;
use crate::error::Error;
use crate::replication::{generations, owners};
use crate::rows::catalog::{Found, all_tables};
use crate::rows::counter::horizon;
use crate::rows::counter::horizon::Horizon;
use crate::rows::counter::rows;
use crate::rows::counter::rows::{Kind, beside, key_row};
use crate::rows::kinds;
use crate::rows::reserved;
use crate::rows::row::Table;
use crate::rows::{Reader, Source, ready};
use crate::sequencer::TransportError;
use crate::store::{PageLimits, Row, Version};

const ACTION: &str = "keep a backup up to date";
const PAGE: PageLimits = PageLimits { rows: 1024, versions: 2 };

/// A row of a copy.
pub struct CopiedRow {
    /// The key under which the stores keep the row.
    pub row: Vec<u8>,
    /// A version from before the copy's start. It is the newest such version, unless the row was written again.
    pub version: Version,
}

/// The first moment that can be restored from a copy and the entries after the copy's start.
#[derive(Clone, Copy, Debug)]
pub struct CopyEnd {
    /// The last commit that the moment includes.
    pub commit: CommitNumber,
    /// No version in the copy has a greater write pointer, and no value had expired by a later time.
    pub newest: WritePointer,
}

/// A copy in progress. It holds nothing at the sequencer, so it may take any time.
pub struct Copier {
    db: Db,
    snapshot: Arc<Snapshot>,
    start: FeedPosition,
    partitions: usize,
    /// The kinds, generations and horizons of the tables, until they are returned as the first page.
    reserved: Vec<CopiedRow>,
    /// The ranges that are still to be read, in order.
    parts: VecDeque<Part>,
}

/// A range of rows that is still to be read.
struct Part {
    rows: Range<Vec<u8>>,
    /// Set if the range holds the adds to a table's counters.
    adds_of: Option<TableWithAdds>,
}

/// A table as it was at the copy's start.
struct TableWithAdds {
    table: Table,
    horizon: Horizon,
}

struct CopiedPage {
    rows: Vec<CopiedRow>,
    /// The row at which the range goes on.
    next: Option<Vec<u8>>,
}

impl Copier {
    /// Takes the snapshot, and finds the tables.
    ///
    /// # Errors
    /// [`Error::NoDatabase`], or if the sequencer or a store fails.
    pub fn begin(db: &Db) -> Result<Copier, Error> {
        let driver = db.backend().existing(ACTION)?;
        let tap = Tap::new(db, driver.feed().0);
        let timeline = tap.end()?.timeline;
        let taken = Instant::now();
        let options = BeginOptions { deferred: true, ..BeginOptions::default() };
        let (transaction, snapshot) = Open::begin_with(db.stores().sequencer(), options)?;
        if tap.end()?.timeline != timeline {
            return Err(Error::SnapshotUndone);
        }
        driver.admit(&snapshot, taken)?;
        let reader = Reader { source: driver.view(&snapshot).accepting_overwrites(), snapshot: &snapshot };
        let stored_tables = driver.tables(&snapshot)?;
        let mut reserved = read_reserved(reader, kinds::TAG)?;
        let horizons = read_reserved(reader, horizon::TAG)?;
        reserved.extend(read_reserved(reader, generations::TAG)?);
        reserved.extend(read_reserved(reader, owners::TAG)?);
        reserved.extend(read_reserved(reader, generations::former_expiry::TAG)?);
        end_if_still_open(transaction)?;

        let (tables, _) = ready(all_tables(reader, stored_tables))?;
        let parts = parts_of(tables, &horizons)?;
        reserved.extend(horizons);
        let start = FeedPosition { timeline, csn: snapshot.csn };
        Ok(Copier { db: db.clone(), snapshot, start, partitions: driver.partitions(), reserved, parts })
    }

    /// The copy needs all entries after this position, at least up to its [end](Copier::end).
    pub fn start(&self) -> FeedPosition {
        self.start
    }

    /// The number of the database's partitions.
    pub fn partitions(&self) -> usize {
        self.partitions
    }

    /// Reads the next page, which may be empty. Returns `None` after the last page.
    ///
    /// # Errors
    /// If the sequencer or a store fails. The call can then be repeated.
    pub fn next_page(&mut self) -> Result<Option<Vec<CopiedRow>>, Error> {
        if !self.reserved.is_empty() {
            return Ok(Some(take(&mut self.reserved)));
        }
        let Some(part) = self.parts.front_mut() else { return Ok(None) };
        let snapshot = &*self.snapshot;
        let source = self.db.backend().existing(ACTION)?.view(snapshot).accepting_overwrites();
        let reader = Reader { source, snapshot };
        let CopiedPage { mut rows, next } = read_page(reader, &part.rows.start, &part.rows.end)?;
        if let Some(table) = &part.adds_of {
            rows = needed_adds(reader, table, rows)?;
        }
        match next {
            Some(next) => part.rows.start = next,
            None => drop(self.parts.pop_front()),
        }
        Ok(Some(rows))
    }

    /// Finds the end of the copy. The caller must afterwards read the entries up to there on the start's timeline.
    ///
    /// # Errors
    /// If the sequencer does not answer.
    ///
    /// # Panics
    /// If a page is still unread.
    pub fn end(&self) -> Result<CopyEnd, Error> {
        assert!(self.parts.is_empty(), "the end of a copy must follow its last page");
        let snapshot = self.db.stores().sequencer().snapshot().map_err(Error::Transport)?;
        Ok(CopyEnd { commit: snapshot.csn, newest: snapshot.read_pointer })
    }
}

/// Ends a transaction. Fails if the transaction has ended already, and so may not have protected its reads.
fn end_if_still_open(transaction: Open<'_>) -> Result<(), Error> {
    if transaction.coordinator().status(transaction.tx()).map_err(Error::Transport)? == Status::Open {
        return Ok(());
    }
    let why = "the transaction in which a backup lists the tables has ended too early: run the backup again";
    Err(Error::Transport(TransportError::new(why, true)))
}

/// Reads the first rows in `start..end` that have a value.
fn read_page(reader: Reader<'_, impl Source>, start: &[u8], end: &[u8]) -> Result<CopiedPage, Error> {
    let page = ready(reader.source.scan(start, end, reader.snapshot.read_pointer, PAGE))?;
    let mut rows = Vec::with_capacity(page.rows.len());
    for Row { row, versions } in page.rows {
        let visible = ready(reader.choose(&row, versions, WritePointer(0)))?;
        if let Some(version) = visible.filter(|version| version.value.is_some()) {
            rows.push(CopiedRow { row, version });
        }
    }
    Ok(CopiedPage { rows, next: page.next })
}

/// Reads all reserved rows with this tag, in their order.
pub(super) fn read_reserved(reader: Reader<'_, impl Source>, tag: u8) -> Result<Vec<CopiedRow>, Error> {
    let end = reserved::row(tag + 1, &[]);
    let mut rows = Vec::new();
    let mut next = Some(reserved::row(tag, &[]));
    while let Some(start) = next {
        let page = read_page(reader, &start, &end)?;
        rows.extend(page.rows);
        next = page.next;
    }
    Ok(rows)
}

/// The ranges of a copy: the adds and then the keys of each table.
fn parts_of(tables: Vec<Found>, horizons: &[CopiedRow]) -> Result<VecDeque<Part>, Error> {
    let mut parts = VecDeque::new();
    for Found { table, has_add_rows } in tables {
        let (start, end) = table.rows(&..)?;
        if has_add_rows {
            let horizon_row = Horizon::row(table.prefix());
            let index = horizons.binary_search_by(|copied| copied.row.cmp(&horizon_row)).ok();
            let horizon = Horizon::decode(index.map(|index| &horizons[index].version))?;
            let adds_of = Some(TableWithAdds { table, horizon });
            parts.push_back(Part { rows: beside(&start)..beside(&end), adds_of });
        }
        parts.push_back(Part { rows: start..end, adds_of: None });
    }
    Ok(parts)
}

/// Takes the running totals out of a page of adds, and the adds that a horizon or a tombstone hides.
fn needed_adds(
    reader: Reader<'_, impl Source>,
    TableWithAdds { table, horizon }: &TableWithAdds,
    page: Vec<CopiedRow>,
) -> Result<Vec<CopiedRow>, Error> {
    let may_have_tombstones = !table.is_counters() || horizon.is_change_unfinished;
    let mut needed = Vec::with_capacity(page.len());
    // The adds to one counter are adjacent, so they share one search for its tombstone.
    let mut searched_counter = None;
    let mut tombstone = None;
    for add in page {
        let Some(counter) = key_row(&add.row) else { continue };
        if rows::kind(&add.row) == Kind::Total || add.version.pointer <= horizon.pointer {
            continue;
        }
        if may_have_tombstones && searched_counter.as_ref() != Some(&counter) {
            let newest = ready(reader.newest_version(&counter, reader.snapshot.read_pointer))?;
            tombstone = newest.filter(|version| version.value.is_none()).map(|version| version.pointer);
            searched_counter = Some(counter);
        }
        if tombstone.is_none_or(|tombstone| tombstone < add.version.pointer) {
            needed.push(add);
        }
    }
    Ok(needed)
}
