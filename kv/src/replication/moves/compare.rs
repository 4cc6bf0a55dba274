//! Compares the new copy of a partition with the original, before the new copy is put into service.
//!
//! The two copies keep different old versions, so their rows cannot be compared directly. The comparison checks what a
//! snapshot reads from each copy: every key with its value and its version, every counter, and the table kinds. It
//! continues with a new snapshot each second, so that garbage collection need not wait for its end. Each snapshot
//! belongs to an open transaction, because appliers would otherwise overwrite what it reads within a second.
//!
//! A source whose store is full cannot take the newest entries. It has nothing to compare for the keys that these
//! entries write, so these keys are left out.

use std::collections::HashSet;
use std::time::Duration;

use seriatim_core::feed::FeedPosition;
use seriatim_core::{Snapshot, WritePointer};

use super::copy::WholeCopy;
use super::mover::{Halt, Mover};
use crate::error::Error;
use crate::replication::ATTEMPTS_MAX;
use crate::replication::applier::{Applier, PartitionCopy};
use crate::replication::feed::entry::Decoded;
use crate::replication::io::Io;
use crate::replication::moves::change::{MoveError, PartitionMove};
use crate::replication::reads::merged::stored_tables;
use crate::rows::catalog::{all_tables, is_current};
use crate::rows::counter::horizon::Horizon;
use crate::rows::counter::rows::key_row;
use crate::rows::kinds;
use crate::rows::range::Entries;
use crate::rows::row::Table;
use crate::rows::{Entry, NO_WRITES, Reader, Source};
use crate::store::partitions::{Partition, Query};
use crate::store::{Page, PageLimits, Versions};

/// One of the two copies that are compared. Unlike an ordinary read, a read from a side takes nothing from the feed's
/// entries in memory: it sees only the rows in the store, after the copy has reached the position `end`.
struct Side<'a, I> {
    copy: WholeCopy<'a, I>,
    end: FeedPosition,
    snapshot: &'a Snapshot,
}

impl<I: Io> Side<'_, I> {
    /// Reads from the copy. Fails if versions that the snapshot needs may have been removed or overwritten there.
    async fn read(&self, query: Query) -> Result<Page, Error> {
        let (header, page) = self.copy.read_reached(self.end, &query).await?;
        if header.bound > self.snapshot.settled() {
            Err(Error::SnapshotTooOld { age_ms: 0, max_ms: 0 })
        } else {
            Ok(page)
        }
    }
}

impl<I: Io> Source for &Side<'_, I> {
    async fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, Error> {
        let mut page = self.read(Query::Row { row: row.to_vec(), at_most, limit }).await?;
        Ok(page.rows.pop().map(|found| found.versions).unwrap_or_default())
    }

    async fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, Error> {
        self.read(Query::Range { start: start.to_vec(), end: end.to_vec(), at_most, limits, share: None }).await
    }

    async fn keep_total(&self, _: &[u8], _: WritePointer, _: &[u8]) {}

    async fn horizon(&self, row: &[u8]) -> Result<WritePointer, Error> {
        Ok(Horizon::read(Reader { source: *self, snapshot: self.snapshot }, row).await?.pointer)
    }

    fn check(&self) -> Result<(), Error> {
        Ok(())
    }
}

/// The next key to compare. The comparison continues there when it has taken a new snapshot.
#[derive(Default)]
struct Cursor {
    /// The bytes with which all rows of the key's table begin.
    table_prefix: Vec<u8>,
    key: Vec<u8>,
}

/// The result of comparing a part of two copies of a partition.
enum Found {
    /// The copies are equal up to the end of that part.
    Equal,
    /// The copies are equal up to the cursor, and the comparison must continue there with a new snapshot.
    Unfinished,
    /// The copies differ at the cursor's key, in the table with this name.
    Different { table: String },
}

/// The part of a comparison that reads both copies at one snapshot.
struct Round<'a, S> {
    original: Reader<'a, S>,
    copied: Reader<'a, S>,
    /// The rows that are not compared, because entries which the original has not applied write them.
    left_out: HashSet<Vec<u8>>,
    /// The mover's count of compared keys when this round began.
    compared_before: u64,
    /// The time at which the round ends, so that its snapshot does not hold up garbage collection for long.
    until: Duration,
}

impl<I: Io> Mover<'_, I> {
    /// Compares what snapshots read from the two copies of a moving partition. Returns the first difference as an
    /// error for the user, or `None` if the copies are equal.
    pub async fn compare(
        &mut self,
        of: &PartitionMove,
        source: PartitionCopy,
        destination: PartitionCopy,
    ) -> Result<Option<MoveError>, Halt> {
        let mut cursor = Cursor::default();
        let mut rounds_without_progress = 0;
        while rounds_without_progress < ATTEMPTS_MAX {
            let compared_before = self.moved.compared;
            match self.compare_round(source, destination, &mut cursor).await {
                Ok(Found::Equal) => return Ok(None),
                Ok(Found::Different { table }) => {
                    return Ok(Some(MoveError::Differs { of: of.clone(), table, key: cursor.key }));
                }
                Ok(Found::Unfinished) | Err(Halt::Failed(Error::SnapshotTooOld { .. } | Error::SnapshotUndone)) => {}
                Err(Halt::Failed(error)) => return Err(Halt::of_copy(error)),
                Err(halt) => return Err(halt),
            }
            if self.moved.compared == compared_before {
                rounds_without_progress += 1;
            } else {
                rounds_without_progress = 0;
            }
        }
        Err(Halt::Setback)
    }

    /// Begins a transaction, and compares the copies at its snapshot from the cursor on, for a limited time.
    async fn compare_round(
        &mut self,
        source: PartitionCopy,
        destination: PartitionCopy,
        cursor: &mut Cursor,
    ) -> Result<Found, Halt> {
        let begun = self.io.begin().await?;
        let found = self.compare_at(&begun.snapshot, source, destination, cursor).await;
        let aborted = self.io.abort(begun.tx).await;
        let found = found?;
        aborted?;
        Ok(found)
    }

    /// Brings both copies up to a snapshot, and does the work of [`Mover::compare_round`].
    async fn compare_at(
        &mut self,
        snapshot: &Snapshot,
        source: PartitionCopy,
        destination: PartitionCopy,
        cursor: &mut Cursor,
    ) -> Result<Found, Halt> {
        let Mover { db, io, .. } = *self;
        let compared_before = self.moved.compared;
        let timeline = db.cover(io, snapshot).await?;
        let end = db.refresh(io).await?;
        if timeline != end.timeline {
            return Ok(Found::Unfinished);
        }
        let source_end = self.whole_copy(source).reach(end).await?;
        let left_out = self.rows_written(source.partition, source_end, end).await?;
        let original = Reader { source: &Side { copy: self.whole_copy(source), end: source_end, snapshot }, snapshot };
        let copied = Reader { source: &Side { copy: self.whole_copy(destination), end, snapshot }, snapshot };
        // This read brings the new copy up to `end`, so the sequencer need not keep earlier entries for it any more.
        copied.source.read(Query::Header).await?;
        self.advance_hold(end).await?;
        let tables = tables_of(original, copied).await?;
        let round = Round { original, copied, left_out, compared_before, until: io.now() + db.settings.release_every };
        for table in tables {
            if table.prefix() < &cursor.table_prefix[..] {
                continue;
            }
            if table.prefix() != cursor.table_prefix {
                *cursor = Cursor { table_prefix: table.prefix().to_vec(), key: Vec::new() };
            }
            match self.compare_table(&round, &table, cursor).await? {
                Found::Equal => {}
                found => return Ok(found),
            }
        }
        Ok(Found::Equal)
    }

    /// Compares one table in the two copies: first its stored table kind, and then its keys from the cursor on.
    async fn compare_table<S: Source>(
        &mut self,
        round: &Round<'_, S>,
        table: &Table,
        cursor: &mut Cursor,
    ) -> Result<Found, Halt> {
        let Round { original, copied, .. } = *round;
        let kind_row = kinds::row_of(table);
        if !round.left_out.contains(&kind_row) {
            let at_most = original.snapshot.read_pointer;
            let original_kind = original.newest_version(&kind_row, at_most).await?;
            let copied_kind = copied.newest_version(&kind_row, at_most).await?;
            if original_kind != copied_kind {
                return Ok(Found::Different { table: table.name().to_owned() });
            }
        }
        let mut original_keys = original.range(table, cursor.key.clone().., &NO_WRITES)?;
        let mut copied_keys = copied.range(table, cursor.key.clone().., &NO_WRITES)?;
        // The versions of counters are not compared. Garbage collection may have summed up a counter's adds in only one
        // of the copies, which gives the counter another version there.
        let has_adds = table.has_adds()?;
        let comparable = |entry: Entry| Entry { version: entry.version.filter(|_| !has_adds), ..entry };
        loop {
            let in_original = round.next_key(table, &mut original_keys).await?.map(comparable);
            let in_copy = round.next_key(table, &mut copied_keys).await?.map(comparable);
            let lowest_key = in_original.iter().chain(&in_copy).map(|entry| &entry.key).min();
            let Some(key) = lowest_key else { return Ok(Found::Equal) };
            cursor.key.clone_from(key);
            if in_original != in_copy {
                return Ok(Found::Different { table: table.name().to_owned() });
            }
            // A round compares at least two keys however long that takes, so that the comparison always advances.
            if self.moved.compared > round.compared_before + 1 && self.io.now() >= round.until {
                return Ok(Found::Unfinished);
            }
            self.moved.compared += 1;
            if self.moved.compared.is_multiple_of(self.db.settings.step_rows as u64) {
                self.report()?;
            }
        }
    }

    /// The rows of a partition that the feed's entries after the position `after` write, at least up to `end`. An add
    /// to a counter counts as a write of the counter's own row.
    async fn rows_written(
        &self,
        partition: Partition,
        mut after: FeedPosition,
        end: FeedPosition,
    ) -> Result<HashSet<Vec<u8>>, Halt> {
        let mut rows = HashSet::new();
        while after.csn < end.csn {
            let entries = Applier::new(self.db, self.io).entries_after(after).await?;
            after.csn = entries.last().ok_or(Halt::Setback)?.csn;
            let writes = entries.iter().flat_map(Decoded::writes);
            let own_writes = writes.filter(|write| write.partition.is_none_or(|own| own == partition));
            rows.extend(own_writes.map(|write| key_row(write.row).unwrap_or_else(|| write.row.to_vec())));
        }
        Ok(rows)
    }
}

impl<S: Source> Round<'_, S> {
    /// The next key, with its value, from one copy's scan of a table. Keys that this round leaves out are skipped.
    async fn next_key(&self, table: &Table, scan: &mut Entries<'_, S>) -> Result<Option<Entry>, Error> {
        while let Some(entry) = scan.advance().await? {
            if !self.left_out.contains(&table.row(&entry.key)?) {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }
}

/// The tables to compare, in the order of their rows: those whose table kind is stored in either copy, and any further
/// tables that have rows in the original.
async fn tables_of<S: Source>(original: Reader<'_, S>, copied: Reader<'_, S>) -> Result<Vec<Table>, Error> {
    let mut stored = stored_tables(copied).await?;
    let in_copy = HashSet::<Vec<u8>>::from_iter(stored.iter().map(|table| table.prefix().to_vec()));
    for table in stored_tables(original).await? {
        if !in_copy.contains(table.prefix()) && is_current(copied, &table).await? {
            stored.push(table);
        }
    }
    // A database that was restored or migrated may have tables whose table kind is not stored. Only a
    // search through the rows finds these tables.
    let (all, _) = all_tables(original, stored).await?;
    let mut tables = Vec::new();
    for table in all.into_iter().map(|found| found.table) {
        // An original in a full store may lack the drop of a table, and yet have removed some of the table's rows.
        if in_copy.contains(table.prefix()) || is_current(copied, &table).await? {
            tables.push(table);
        }
    }
    tables.sort_by(|left, right| left.prefix().cmp(right.prefix()));
    Ok(tables)
}
