//! Reads the *copy* that `source.rs` describes out of a logged database, a page at a time, while transactions go on.
//!
//! The copier begins a transaction, and reads at that transaction's snapshot. The open transaction keeps the
//! visibility bound and the short bound at or below the snapshot, so no version that the snapshot needs is removed or
//! overwritten. The last call checks that the transaction is still open. Pages come through the merged view, which
//! follows partitions that move, and adds the commits that a store lacks. They bypass the cache of rows.
//!
//! **Folds.** A fold is stored under the pointer of the newest add that it sums up, and not under its own transaction.
//! So the copy may get a fold that committed after the snapshot. All adds of such a fold are below the visibility bound,
//! and thus in the snapshot. The fold changes no value, and its entry later writes the same version again.
//!
//! **Removed adds.** The adds of a table are read before its keys. An add is removed only after the fold or the put
//! that covers it is stored. So if the copy misses an add, it gets the cover.
//!
//! **Tombstones.** A copy has no tombstones. In a table that has stopped having counters, a tombstone may be all that
//! hides an old add (`logged/garbage/retired.rs`). Such an add is left out together with its tombstone. If the
//! tombstone is collected before the copier looks for it, the snapshot has a horizon above the add.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Instant;

use seriatim_core::feed::FeedPosition;
use seriatim_core::{BeginError, BeginOptions, Status, WritePointer};

use super::tap::Tap;
use crate::admin::catalog::{Found, all_tables};
use crate::counter::horizon::{self, Horizon};
use crate::counter::rows::{self, Kind, beside, key_row};
use crate::db::Db;
use crate::error::Error;
use crate::identity::records;
use crate::identity::shards::kinds;
use crate::read::row::Table;
use crate::read::{Reader, Source, ready};
use crate::sequencer::registry::briefly;
use crate::sequencer::{BeginFailure, Begun, TransportError};
use crate::store::{PageLimits, Row, Version};

const ACTION: &str = "keep a backup up to date";
const LABEL: &str = "seriatim tables backup";
const PAGE: PageLimits = PageLimits { rows: 1024, versions: 2 };
/// The copier checks after this many pages that its transaction is open, so that a lost copy ends early.
const PAGES_PER_CHECK: u64 = 256;

/// A row of a copy.
pub struct CopiedRow {
    /// The key under which the stores keep the row.
    pub row: Vec<u8>,
    /// The newest version that the copy's position includes.
    pub version: Version,
}

/// A copy in progress. Dropping it ends its transaction.
pub struct Copier {
    db: Db,
    begun: Begun,
    position: FeedPosition,
    partitions: usize,
    /// The ranges that are still to be read, in order.
    parts: VecDeque<Part>,
    pages: u64,
}

/// A range of rows that is still to be read.
struct Part {
    rows: Range<Vec<u8>>,
    /// The table, if the range holds the adds to its counters.
    adds_of: Option<Table>,
}

impl Copier {
    /// Takes the snapshot. The copy fails if it takes longer than `timeout_ms`, or than the sequencer allows.
    ///
    /// # Errors
    /// [`Error::NotLogged`], or if the sequencer or a store fails.
    pub fn begin(db: &Db, timeout_ms: u64) -> Result<Copier, Error> {
        let driver = db.backend().logged(ACTION)?;
        let tap = Tap::new(db, driver.feed().0);
        let timeline = tap.end()?.timeline;
        let taken = Instant::now();
        let begun = begin_transaction(db, timeout_ms)?;
        let position = FeedPosition { timeline, csn: begun.snapshot.csn };
        let partitions = driver.partitions();
        let mut copier = Copier { db: db.clone(), begun, position, partitions, parts: VecDeque::new(), pages: 0 };
        if tap.end()?.timeline != timeline {
            return Err(Error::SnapshotUndone);
        }
        let snapshot = &*copier.begun.snapshot;
        driver.admit(snapshot, taken)?;
        let reader = Reader { source: driver.view(snapshot).held_by(Some(copier.begun.tx)), snapshot };
        let (tables, _) = ready(all_tables(reader, driver.tables(snapshot)?))?;
        copier.parts = parts_of(tables)?;
        Ok(copier)
    }

    /// The copy has exactly the commits up to this position.
    pub fn position(&self) -> FeedPosition {
        self.position
    }

    /// The number of the database's partitions.
    pub fn partitions(&self) -> usize {
        self.partitions
    }

    /// No version in the copy has a greater write pointer.
    pub fn newest(&self) -> WritePointer {
        self.begun.snapshot.read_pointer
    }

    /// The transaction that keeps the snapshot readable.
    pub fn transaction(&self) -> WritePointer {
        self.begun.tx
    }

    /// Reads the next page, which may be empty. The pages so far are right only once the call has returned `None`.
    ///
    /// # Errors
    /// If the sequencer or a store fails, or if the copy's transaction has ended. After a failure of the first kind,
    /// the call can be repeated.
    pub fn next_page(&mut self) -> Result<Option<Vec<CopiedRow>>, Error> {
        if self.parts.is_empty() || (self.pages + 1).is_multiple_of(PAGES_PER_CHECK) {
            self.check_transaction()?;
        }
        let page = self.read_page();
        if matches!(page, Err(Error::SnapshotTooOld { .. })) {
            // The end of the transaction is the better explanation.
            self.check_transaction()?;
        }
        page
    }

    fn read_page(&mut self) -> Result<Option<Vec<CopiedRow>>, Error> {
        let Some(part) = self.parts.front_mut() else { return Ok(None) };
        let snapshot = &*self.begun.snapshot;
        let source = self.db.backend().logged(ACTION)?.view(snapshot).held_by(Some(self.begun.tx));
        let reader = Reader { source, snapshot };
        let page = ready(source.scan(&part.rows.start, &part.rows.end, snapshot.read_pointer, PAGE))?;
        let mut copied = Vec::with_capacity(page.rows.len());
        for Row { row, versions } in page.rows {
            let visible = ready(reader.choose(&row, versions, WritePointer(0)))?;
            if let Some(version) = visible.filter(|version| version.value.is_some()) {
                copied.push(CopiedRow { row, version });
            }
        }
        if let Some(table) = &part.adds_of {
            copied = needed_adds(reader, table, copied)?;
        }
        match page.next {
            Some(next) => part.rows.start = next,
            None => drop(self.parts.pop_front()),
        }
        self.pages += 1;
        Ok(Some(copied))
    }

    fn check_transaction(&self) -> Result<(), Error> {
        let tx = self.begun.tx;
        // Only tests copy through another kind of sequencer, which has no call for a transaction's status.
        let Some(built_in) = self.db.shards().sequencer().built_in() else { return Ok(()) };
        if built_in.status(tx).map_err(Error::Transport)? == Status::Open {
            return Ok(());
        }
        let why = format!(
            "transaction {tx}, which keeps the rows of a backup's copy readable, has ended before the copy: it passed \
             its deadline, lost its connection, or was ended by an operator. Run the backup again"
        );
        Err(Error::Transport(TransportError::new(why, false)))
    }
}

impl Drop for Copier {
    fn drop(&mut self) {
        // Without an answer, the transaction ends with this process's connection, or at its deadline.
        briefly(self.db.shards().sequencer(), |sequencer| drop(sequencer.abort(self.begun.tx)));
    }
}

fn begin_transaction(db: &Db, timeout_ms: u64) -> Result<Begun, Error> {
    let begin = |timeout_ms| {
        let options = BeginOptions { timeout_ms: Some(timeout_ms), deferred: true, ..BeginOptions::default() };
        db.shards().sequencer().begin_labeled(options, LABEL)
    };
    match begin(timeout_ms) {
        Err(BeginFailure::Refused(BeginError::TimeoutTooLong { max_ms, .. })) => Ok(begin(max_ms)?),
        begun => Ok(begun?),
    }
}

/// The ranges of a copy: the kinds of the tables, their horizons, and then the adds and the keys of each table.
fn parts_of(tables: Vec<Found>) -> Result<VecDeque<Part>, Error> {
    let reserved = |tag: u8| Part { rows: records::row(tag, &[])..records::row(tag + 1, &[]), adds_of: None };
    let mut parts = VecDeque::from([reserved(kinds::TAG), reserved(horizon::TAG)]);
    for Found { table, has_add_rows, .. } in tables {
        let (start, end) = table.rows(&..)?;
        if has_add_rows {
            parts.push_back(Part { rows: beside(&start)..beside(&end), adds_of: Some(table) });
        }
        parts.push_back(Part { rows: start..end, adds_of: None });
    }
    Ok(parts)
}

/// Takes the running totals out of a page of adds, and the adds that a horizon or a tombstone hides.
fn needed_adds(reader: Reader<'_, impl Source>, table: &Table, page: Vec<CopiedRow>) -> Result<Vec<CopiedRow>, Error> {
    let horizon = ready(Horizon::read(reader, table.prefix()))?;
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
