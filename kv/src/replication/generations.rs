//! Generations, by which a table of any size is emptied or dropped in one small commit.
//!
//! Each generation of a table has rows, a kind and a horizon of its own (`rows/row/generation.rs`). So the stores, the
//! cache and garbage collection treat two generations as two tables. A commit that *clears* a table, that is, empties
//! or drops it, writes only reserved rows:
//!
//! ```text
//! FF×8 'c' escaped(table) 00 01      the new generation u64, big-endian · 01 if the table is dropped, else 00
//! the kind of the old generation     a tombstone, which tells `garbage/cleared.rs` to remove the old rows
//! the kind of the new generation     only if the table is emptied
//! the row of `former_expiry.rs`      only if a table with a time to live is dropped
//! ```
//!
//! The first row is the table's *generation record*. It stays for ever, because a failover may bring old rows back.
//!
//! **Readers and writers** use the generation that their snapshot sees. So an older snapshot still reads the old rows.
//! The mirror keeps the newest record of every table, and updates it with each entry. A transaction therefore needs no
//! store to find a generation, unless its snapshot is older than that record.
//!
//! **No write commits into an ended generation.** Each writer of a table, and each serializable reader, declares a read
//! of a change ID that the clearing commit marks. It thus commits before the clearing commit, or is refused. A mark is
//! not checked, so ordinary writers cannot starve a drop. The sequencer decides many commits together only if they share
//! no ID. So a table has [`CLEARING_IDS`] such IDs: a clearing commit marks all, and a transaction reads one.
//!
//! **The versions of these reserved rows are in commit order.** Two clearing commits write the same record, and
//! conflict. Commits that store a kind, and folds, conflict with a clearing commit as `kind_conflicts.rs` explains.
//!
//! **Restores.** The records are versions like any other, so a restore of the sequencer undoes a drop. A partition that
//! has already removed old rows has a bound at or above the drop, and is refused.

pub(crate) mod clearing;
pub(crate) mod former_expiry;

use std::sync::LazyLock;

use rustc_hash::FxHashMap;
use seriatim_core::feed::{FeedPosition, Timeline};
use seriatim_core::{ChangeId, CommitNumber, Snapshot, WritePointer};

use super::Replicator;
use super::feed::entry::{Decoded, Write};
use super::io::Io;
use super::owners::{self, Owners};
use crate::error::Error;
use crate::rows::counter::rows;
pub(crate) use crate::rows::generation_record::{Generation, TAG};
use crate::rows::kinds;
use crate::rows::reserved;
use crate::rows::row::Table;
use crate::rows::{Reader, Source};
use crate::store::{PageLimits, Row, StoreError, Version};

static KIND_ROWS: LazyLock<Vec<u8>> = LazyLock::new(|| reserved::row(kinds::TAG, &[]));

/// The number of change IDs that a clearing commit marks. It is prime, so that write pointers which follow the clock in
/// round steps still spread over all IDs. All programs of a database must agree on it.
const CLEARING_IDS: u64 = 1021;

/// The change ID that the transaction `tx` reads, so that it is refused if `table` was cleared since its snapshot.
#[inline]
pub(crate) fn clearing_id(table: &Table, tx: WritePointer) -> ChangeId {
    ChangeId(table.name_id().0.wrapping_add(tx.0 % CLEARING_IDS))
}

/// The change IDs that a commit marks if it clears `table`.
pub(crate) fn all_clearing_ids(table: &Table) -> impl Iterator<Item = ChangeId> {
    (0..CLEARING_IDS).map(|place| clearing_id(table, WritePointer(place)))
}

/// The tables to which these rows belong, each once if the rows are in ascending order.
pub(crate) fn tables_of<'r>(rows: impl Iterator<Item = &'r [u8]>) -> Vec<Table> {
    let mut tables = Vec::<Table>::new();
    for row in rows {
        if !tables.last().is_some_and(|last| rows::is_in(last, row)) {
            tables.extend(Table::of_prefix(rows::key_row(row).as_deref().unwrap_or(row)).ok());
        }
    }
    tables
}

/// If a write of this reserved row ends a generation, returns the table in that generation.
pub(crate) fn ended_by(row: &[u8], is_tombstone: bool) -> Option<Table> {
    table_of_kind(row).filter(|_| is_tombstone)
}

/// If this reserved row has the kind of a table, returns the table in that generation.
pub(crate) fn table_of_kind(row: &[u8]) -> Option<Table> {
    Table::of_prefix(row.strip_prefix(&KIND_ROWS[..])?).ok()
}

/// The newest generation record of every table that was ever cleared, and the owners of tables. Every writer needs both.
#[derive(Clone, Default)]
pub(crate) struct Generations {
    by_name: FxHashMap<Box<str>, Generation>,
    pub owners: Owners,
}

impl Generations {
    pub async fn read(reader: Reader<'_, impl Source>) -> Result<Generations, Error> {
        const { assert!(owners::TAG + 1 == TAG, "one scan reads both") };
        let mut generations = Generations::default();
        let end = reserved::row(TAG + 1, &[]);
        let mut next = Some(reserved::row(owners::TAG, &[]));
        while let Some(start) = next {
            let page = reader.source.scan(&start, &end, reader.snapshot.read_pointer, PageLimits::default()).await?;
            for Row { row, versions } in page.rows {
                if let Some(Version { pointer, value }) = reader.choose(&row, versions, WritePointer(0)).await? {
                    generations.enter(&row, pointer, value.as_deref())?;
                }
            }
            next = page.next;
        }
        Ok(generations)
    }

    /// Enters a version of any reserved row. An older record than the known record changes nothing.
    fn enter(&mut self, row: &[u8], writer: WritePointer, value: Option<&[u8]>) -> Result<(), StoreError> {
        let Some(table) = Generation::table_of(row)? else { return self.owners.enter(row, writer, value) };
        let new = Generation::decode(writer, value)?;
        let known = self.by_name.entry(table.name().into()).or_insert(new);
        if known.number < new.number {
            *known = new;
        }
        Ok(())
    }

    /// Enters the records that these entries of the feed write.
    pub fn follow<'e>(&mut self, entries: impl Iterator<Item = &'e Decoded>) -> Result<(), StoreError> {
        for write in entries.flat_map(Decoded::writes).filter(|write| write.partition.is_none()) {
            self.enter(write.row, write.version, write.value)?;
        }
        Ok(())
    }

    /// The generation of a table at a snapshot whose commits have all been entered. `None` if the snapshot is older
    /// than the table's newest record.
    fn at(&self, name: &str, snapshot: &Snapshot) -> Option<u64> {
        match self.by_name.get(name) {
            Some(newest) => snapshot.is_visible(newest.writer).then_some(newest.number),
            None => Some(0),
        }
    }
}

/// What the mirror knows of the generations.
#[derive(Default)]
pub(crate) enum KnownGenerations {
    #[default]
    Unread,
    /// The records are as recent as the mirror.
    Current(Generations),
    /// The mirror has skipped the entries after this commit.
    Outdated(Generations, CommitNumber),
}

impl KnownGenerations {
    /// The records, if they are as recent as the mirror.
    #[inline]
    pub fn current(&self) -> Option<&Generations> {
        if let KnownGenerations::Current(generations) = self { Some(generations) } else { None }
    }

    /// Enters a write of a reserved row from the mirror's next entry.
    pub fn note(&mut self, write: Write<'_>) {
        if let KnownGenerations::Current(generations) = self
            && generations.enter(write.row, write.version, write.value).is_err()
        {
            // The next use of a table reads the records again, and reports the damage.
            *self = KnownGenerations::Unread;
        }
    }

    /// Notes that the mirror skips the entries after the commit `csn`.
    pub fn skip_after(&mut self, csn: CommitNumber) {
        *self = match std::mem::take(self) {
            KnownGenerations::Current(generations) => KnownGenerations::Outdated(generations, csn),
            other => other,
        };
    }
}

impl Replicator {
    /// Returns `table` in the generation that `snapshot` sees. A read at that snapshot must encode its rows with the
    /// result.
    pub async fn resolve(&self, io: &impl Io, snapshot: &Snapshot, table: &Table) -> Result<Table, Error> {
        Ok(table.in_generation(self.generation(io, snapshot, table.name()).await?))
    }

    /// The generation that `snapshot` sees for the table of this name.
    pub(crate) async fn generation(&self, io: &impl Io, snapshot: &Snapshot, name: &str) -> Result<u64, Error> {
        if let Some(generation) = self.generation_in_memory(snapshot, name) {
            return Ok(generation);
        }
        // The box keeps the future small for the usual case above.
        Box::pin(async {
            self.load_generations(io, snapshot).await?;
            match self.generation_in_memory(snapshot, name) {
                Some(generation) => Ok(generation),
                None if !self.hooks().old_snapshots_keep_generation() => {
                    Ok(Generation::read(self.reader(io, &*io.snapshot().await?), &Table::new(name)).await?.number)
                }
                None => Ok(Generation::read(self.reader(io, snapshot), &Table::new(name)).await?.number),
            }
        })
        .await
    }

    fn generation_in_memory(&self, snapshot: &Snapshot, name: &str) -> Option<u64> {
        self.mirror().generations_covering(snapshot)?.at(name, snapshot)
    }

    /// Brings the mirror up to `snapshot`, and reads all records into the mirror unless they are there. Leaves them
    /// unread if the mirror has dropped entries that follow the snapshot.
    pub(crate) async fn load_generations(&self, io: &impl Io, snapshot: &Snapshot) -> Result<(), Error> {
        let timeline = self.cover(io, snapshot).await?;
        let is_wanted = {
            let mirror = self.mirror();
            mirror.generations.current().is_none() && mirror.has_all_after(snapshot)
        };
        if !is_wanted {
            return Ok(());
        }
        let generations = match Generations::read(self.reader(io, snapshot)).await {
            // A transaction that only writes must go on while the stores are down.
            Err(down @ Error::Store(_)) => self.generations_from_feed(io, timeline, snapshot).await?.ok_or(down)?,
            read => read?,
        };
        self.mirror().keep_generations(generations, snapshot);
        Ok(())
    }

    /// Brings outdated records up to `snapshot` with the entries that the mirror has skipped. Returns `None` if there
    /// are no such records, or if the sequencer no longer has the entries.
    async fn generations_from_feed(
        &self,
        io: &impl Io,
        timeline: Timeline,
        snapshot: &Snapshot,
    ) -> Result<Option<Generations>, Error> {
        let (mut generations, mut csn) = {
            let mirror = self.mirror();
            match &mirror.generations {
                _ if mirror.timeline != Some(timeline) => return Ok(None),
                KnownGenerations::Unread => return Ok(None),
                KnownGenerations::Current(generations) => (generations.clone(), mirror.complete_to),
                KnownGenerations::Outdated(generations, csn) => (generations.clone(), *csn),
            }
        };
        while csn < snapshot.csn {
            let fetched = self.fetch(io, FeedPosition { timeline, csn }, Some(snapshot.csn)).await?;
            let Some((entries, page)) = fetched.filter(|(_, page)| page.complete_to > csn) else { return Ok(None) };
            generations.follow(entries.iter())?;
            csn = page.complete_to;
        }
        Ok(Some(generations))
    }
}
