//! The comparison of two whole copies of a partition.
//!
//! They keep different old versions, so it compares what a snapshot reads from each: every key with its value and its version, every
//! counter, and the kinds of the tables. A new snapshot goes on each second, so collection need not wait for it.
//!
//! A full source cannot take the newest entries. It has nothing to compare for the keys that these write, which are left out.

use std::collections::HashSet;

use seriatim_core::feed::FeedPosition;
use seriatim_core::{Snapshot, WritePointer};

use super::mover::{Halt, Mover};
use crate::admin::catalog::all_tables;
use crate::counter::rows::key_row;
use crate::error::Error;
use crate::identity::shards::kinds;
use crate::logged::io::Io;
use crate::logged::moves::change::{MoveError, PartitionMove};
use crate::logged::reads::merged::stored_tables;
use crate::logged::{ATTEMPTS_MAX, Logged};
use crate::read::{Entry, NO_WRITES, Reader, Source};
use crate::store::partitions::{Partition, Query};
use crate::store::{Page, PageLimits, Versions};

/// One copy alone, once it has reached `end`.
struct Side<'a, I> {
    db: &'a Logged,
    io: &'a I,
    copy: (usize, Partition),
    end: FeedPosition,
    snapshot: &'a Snapshot,
}

impl<I: Io> Side<'_, I> {
    async fn read(&self, query: Query) -> Result<Page, Error> {
        let (header, page) = self.db.read_reached(self.io, self.copy, self.end, &query).await?;
        if header.bound > self.snapshot.settled() {
            Err(Error::SnapshotTooOld { age_ms: 0, max_ms: 0 })
        } else {
            Ok(page)
        }
    }
}

impl<I: Io> Source for &Side<'_, I> {
    async fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, Error> {
        self.versions_page(row, at_most, limit).await
    }

    async fn versions_page(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, Error> {
        let mut page = self.read(Query::Row { row: row.to_vec(), at_most, limit }).await?;
        Ok(page.rows.pop().map(|found| found.versions).unwrap_or_default())
    }

    async fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, Error> {
        self.read(Query::Range { start: start.to_vec(), end: end.to_vec(), at_most, limits, share: None }).await
    }

    async fn keep_total(&self, _: &[u8], _: WritePointer, _: &[u8]) {}

    fn check(&self) -> Result<(), Error> {
        Ok(())
    }
}

/// The next key to compare, with the prefix of its table.
type Cursor = (Vec<u8>, Vec<u8>);

enum Found {
    Equal,
    Unfinished,
    /// At the cursor, in this table.
    Different(String),
}

impl<I: Io> Mover<'_, I> {
    /// Returns the first difference.
    pub async fn compare(
        &mut self,
        of: &PartitionMove,
        source: usize,
        store: usize,
    ) -> Result<Option<MoveError>, Halt> {
        let (mut cursor, mut idle) = (Cursor::default(), 0);
        while idle < ATTEMPTS_MAX {
            let before = self.moved.compared;
            match self.compare_some([source, store].map(|store| (store, of.partition)), &mut cursor).await {
                Ok(Found::Equal) => return Ok(None),
                Ok(Found::Different(table)) => {
                    return Ok(Some(MoveError::Differs { of: of.clone(), table, key: cursor.1 }));
                }
                Ok(Found::Unfinished) | Err(Halt::Failed(Error::SnapshotTooOld { .. } | Error::SnapshotUndone)) => {}
                Err(Halt::Failed(error)) => return Err(Halt::of_copy(error)),
                Err(halt) => return Err(halt),
            }
            idle = if self.moved.compared == before { idle + 1 } else { 0 };
        }
        Err(Halt::Setback)
    }

    /// The rows of a partition's keys that the entries after a position write, at least up to `end`.
    async fn written(
        &self,
        partition: Partition,
        mut after: FeedPosition,
        end: FeedPosition,
    ) -> Result<HashSet<Vec<u8>>, Halt> {
        let mut rows = HashSet::new();
        while after.csn < end.csn {
            let entries = self.db.entries_after(self.io, after).await?;
            after.csn = entries.last().ok_or(Halt::Setback)?.csn;
            let writes = entries.iter().flat_map(|entry| &entry.writes);
            let own = writes.filter(|write| write.partition.is_none_or(|of| of == partition));
            rows.extend(own.map(|write| key_row(&write.row).unwrap_or_else(|| write.row.to_vec())));
        }
        Ok(rows)
    }

    async fn compare_some(&mut self, copies: [(usize, Partition); 2], cursor: &mut Cursor) -> Result<Found, Halt> {
        let (db, io, before) = (self.db, self.io, self.moved.compared);
        let snapshot = &*io.snapshot().await?;
        let (timeline, end) = (db.cover(io, snapshot).await?, db.refresh(io).await?);
        if timeline != end.timeline {
            return Ok(Found::Unfinished);
        }
        let reached = db.reach(io, copies[0], end).await?;
        let lacking = self.written(copies[0].1, reached, end).await?;
        let sides = [(copies[0], reached), (copies[1], end)].map(|(copy, end)| Side { db, io, copy, end, snapshot });
        let [original, copied] = sides.each_ref().map(|source| Reader { source, snapshot });
        copied.source.read(Query::Header).await?;
        self.advance_hold(end).await?;
        let mut tables = stored_tables(copied).await?;
        for table in stored_tables(original).await? {
            if tables.iter().all(|known| known.prefix() != table.prefix()) {
                tables.push(table);
            }
        }
        // A converted database may have tables without a stored kind.
        let mut tables = Vec::from_iter(all_tables(original, tables).await?.0.into_iter().map(|found| found.table));
        tables.sort_by(|one, other| one.prefix().cmp(other.prefix()));
        let until = io.now() + db.settings.release_every;
        for table in tables {
            if table.prefix() < &cursor.0[..] {
                continue;
            } else if table.prefix() != cursor.0 {
                *cursor = (table.prefix().to_vec(), Vec::new());
            }
            let (kind, top) = (kinds::row_of(&table), snapshot.read_pointer);
            if !lacking.contains(&kind)
                && original.newest_version(&kind, top).await? != copied.newest_version(&kind, top).await?
            {
                return Ok(Found::Different(table.name().to_owned()));
            }
            let mut one = original.range(&table, cursor.1.clone().., &NO_WRITES)?;
            let mut other = copied.range(&table, cursor.1.clone().., &NO_WRITES)?;
            // A fold may have reached one copy only, and gives a counter another version.
            let has_adds = table.has_adds()?;
            let comparable = |entry: Entry| Entry { version: entry.version.filter(|_| !has_adds), ..entry };
            loop {
                let mut pair = [None, None];
                for (side, next) in [&mut one, &mut other].into_iter().zip(&mut pair) {
                    while next.is_none()
                        && let Some(entry) = side.advance().await?
                    {
                        *next = (!lacking.contains(&table.row(&entry.key)?)).then(|| comparable(entry));
                    }
                }
                let Some(key) = pair.iter().flatten().map(|entry| &entry.key).min() else { break };
                cursor.1.clone_from(key);
                if pair[0] != pair[1] {
                    return Ok(Found::Different(table.name().to_owned()));
                } else if self.moved.compared > before + 1 && io.now() >= until {
                    return Ok(Found::Unfinished);
                }
                self.moved.compared += 1;
                if self.moved.compared.is_multiple_of(db.settings.step_rows as u64) {
                    self.report()?;
                }
            }
        }
        Ok(Found::Equal)
    }
}
