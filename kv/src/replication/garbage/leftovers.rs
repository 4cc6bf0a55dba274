//! Finds and removes *leftovers*: obsolete rows whose garbage record is gone.
//!
//! Most garbage goes in the same step as its record. But the rows of an ended generation (`cleared.rs`) and the adds
//! below a fold (`collect.rs`) can be too many for one step. The collector removes such rows first, and the record once
//! it has read that no row is left. A step cannot require that a range is empty. So after a crash or a failover, or beside
//! a deposed primary, the removal of the record may reach a node that still has the rows. No snapshot reads these rows,
//! but they take space.
//!
//! Each process therefore searches each store a few times a day. The search reads one row of each table and one of its
//! adds, and skips the rest, so the cost does not depend on the sizes of the tables or on the number of past drops. The
//! progress is only in memory. A leftover that appears behind the search waits for the next search.
//!
//! Preventing leftovers would need a step that depends on an empty range, in every driver. A sync before the record is
//! removed would not help against a deposed primary.

use std::collections::BTreeSet;
use std::time::Duration;

use seriatim_core::WritePointer;

use super::EXPIRING;
use super::basis::Basis;
use super::cleared::{Ended, Purge, Targets};
use super::sweep::{CounterSweep, END_OF_TABLES};
use crate::error::Error;
use crate::replication::generations::Generation;
use crate::replication::io::Io;
use crate::replication::{Replicator, Settings};
use crate::rows::catalog::rows_of;
use crate::rows::counter::horizon;
use crate::rows::counter::rows::{beside, key_row};
use crate::rows::reserved;
use crate::rows::row::{Table, after};
use crate::store::partitions::{Answer, Order, Partition, Query, Read, StoreScan};
use crate::store::{PAGE_BYTES_MAX, PageLimits, RESERVED, is_reserved};

/// The most rows that one turn looks up, because other garbage and the end of the process wait for the turn.
const LOOKUPS_PER_TURN: usize = 32;

/// The schedule and the progress of one process's searches for leftovers in one store.
pub(super) struct LeftoverSearch {
    /// No turn does any work before this time.
    due: Duration,
    stage: Stage,
}

enum Stage {
    /// The search goes from table to table, and removes the rows of ended generations.
    Tables(Cursor),
    /// The search has found adds, and sweeps the adds of all tables.
    Adds(CounterSweep),
}

#[derive(Default)]
struct Cursor {
    /// The search has dealt with the rows before this row.
    next: Vec<u8>,
    has_found_adds: bool,
}

impl LeftoverSearch {
    /// The first search of a process. It waits, so that short-lived programs make no search.
    pub fn new(now: Duration, settings: &Settings) -> LeftoverSearch {
        LeftoverSearch::due_at(now + settings.idle_pause_max)
    }

    fn due_at(due: Duration) -> LeftoverSearch {
        LeftoverSearch { due, stage: Stage::Tables(Cursor::default()) }
    }

    pub fn is_due(&self, now: Duration) -> bool {
        self.due <= now
    }

    /// Does a limited part of the search, and sets the time of the next turn.
    pub async fn take_turn(&mut self, db: &Replicator, io: &impl Io, store: usize) -> Result<(), Error> {
        match self.advance(db, io, store).await {
            Ok(true) => *self = LeftoverSearch::due_at(io.now() + super::recheck_pause(&db.settings)),
            Ok(false) => {}
            Err(error) => {
                // Each failure pauses the store's routine collection, which matters more than this search.
                self.due = io.now() + db.settings.idle_pause_max;
                return Err(error);
            }
        }
        Ok(())
    }

    /// Returns true once the search is complete.
    async fn advance(&mut self, db: &Replicator, io: &impl Io, store: usize) -> Result<bool, Error> {
        let partitions = db.partitions_in(store);
        if partitions.is_empty() {
            return Ok(true);
        }
        let basis = &Basis::read(db, io).await?;
        match &mut self.stage {
            Stage::Tables(cursor) => {
                let is_at_end = Walk { db, io, basis, store, partitions }.advance(cursor).await?;
                if is_at_end && cursor.has_found_adds {
                    self.stage = Stage::Adds(CounterSweep::of_adds(basis));
                    return Ok(false);
                }
                Ok(is_at_end)
            }
            // A restore of the sequencer has ended the sweep's timeline, and requests a sweep of its own.
            Stage::Adds(sweep) if !sweep.serves(basis.timeline, WritePointer(0)) => Ok(true),
            Stage::Adds(sweep) => {
                sweep.take_turn(db, io).await?;
                Ok(sweep.is_complete())
            }
        }
    }
}

/// The result of looking up the first row from some row on.
enum Lookup {
    Found(Vec<u8>),
    /// There is no row before this row, at which the next lookup starts.
    NoneBefore(Vec<u8>),
    End,
}

/// One turn at going from table to table: first through the rows of tables, then through their reserved rows.
struct Walk<'a, I> {
    db: &'a Replicator,
    io: &'a I,
    basis: &'a Basis,
    store: usize,
    partitions: Vec<Partition>,
}

impl<I: Io> Walk<'_, I> {
    /// Returns true if the cursor has passed the last table.
    async fn advance(&self, cursor: &mut Cursor) -> Result<bool, Error> {
        let current = BTreeSet::from_iter(self.basis.kinds.iter().map(|kind| kind.table.prefix()));
        let mut purge = Purge::new(self.db, self.io, self.basis, self.store);
        for _ in 0..LOOKUPS_PER_TURN {
            let lookup = if is_reserved(&cursor.next) {
                self.first_reserved_row(&cursor.next).await?
            } else {
                self.first_table_row(&cursor.next).await?
            };
            let row = match lookup {
                Lookup::Found(row) => row,
                Lookup::NoneBefore(next) => {
                    cursor.next = next;
                    continue;
                }
                Lookup::End => return Ok(true),
            };
            let Section { table, has_adds, end } = Section::of(&row)?;
            if current.contains(table.prefix()) {
                cursor.has_found_adds |= has_adds;
            } else {
                self.remove_if_ended(&mut purge, table).await?;
            }
            if purge.is_over() || self.io.is_ending() {
                break;
            }
            cursor.next = end;
        }
        Ok(false)
    }

    async fn first_table_row(&self, start: &[u8]) -> Result<Lookup, Error> {
        let scan = StoreScan {
            partitions: &self.partitions,
            start,
            end: END_OF_TABLES,
            order: Order::Ascending,
            at_most: WritePointer::MAX,
            limits: PageLimits { rows: 1, versions: 1 },
            bytes: PAGE_BYTES_MAX,
        };
        let page = self.io.scan(self.store, &scan).await?.page;
        Ok(match page.rows.into_iter().next() {
            Some(found) => Lookup::Found(found.row),
            None => Lookup::NoneBefore(page.next.unwrap_or_else(|| reserved::row(EXPIRING, &[]))),
        })
    }

    /// Looks among the reserved rows that go with a generation: its records of expiring versions, and its horizon.
    async fn first_reserved_row(&self, start: &[u8]) -> Result<Lookup, Error> {
        const { assert!(EXPIRING + 1 == horizon::TAG, "one range has both") };
        let end = reserved::row(horizon::TAG + 1, &[]);
        let answers = self.ask_each_partition(Query::first_row_in(start.to_vec()..end)).await?;
        Ok(match answers.iter().filter_map(Answer::first_row).min() {
            // A store may end an empty page at a bound that is no row.
            Some(bound) if bound > start && Section::of(bound).is_err() => Lookup::NoneBefore(bound.to_vec()),
            Some(row) => Lookup::Found(row.to_vec()),
            None => Lookup::End,
        })
    }

    /// Removes the rows of `table` from each partition that has a later generation which every snapshot sees. The
    /// removals require the position at which the partition had that generation's record.
    async fn remove_if_ended(&self, purge: &mut Purge<'_, I>, table: Table) -> Result<(), Error> {
        let query = Query::Row { row: Generation::row(&table), at_most: self.basis.bounds.visible, limit: 1 };
        let answers = self.ask_each_partition(query).await?;
        let mut ended = Ended { table, writer: WritePointer(0), dependency: None };
        let mut targets = Targets::new();
        for (&partition, answer) in self.partitions.iter().zip(&answers) {
            let Some(header) = answer.header.filter(|header| header.timeline == self.basis.timeline) else { continue };
            let Some(record) = answer.page.rows.first().and_then(|found| found.versions.newest.first()) else {
                continue;
            };
            let generation = Generation::decode(record.pointer, record.value.as_deref())?;
            // The record may belong to a partly applied entry, whose loss the partition's commit number would not show.
            let has_whole_entries = header.position.writes == 0;
            if has_whole_entries && generation.number > ended.table.generation() {
                ended.writer = ended.writer.max(generation.writer);
                targets.insert(partition, header.position);
            }
        }
        purge.remove(&ended, targets).await?;
        Ok(())
    }

    async fn ask_each_partition(&self, query: Query) -> Result<Vec<Answer>, Error> {
        let reads = Vec::from_iter(self.partitions.iter().map(|&partition| Read { partition, query: query.clone() }));
        Ok(self.io.read(self.store, &reads).await?)
    }
}

/// Adjacent rows of one generation of a table: its keys, its adds, or its reserved rows with one tag.
struct Section {
    table: Table,
    has_adds: bool,
    /// A row above the section, and not above the next section.
    end: Vec<u8>,
}

impl Section {
    /// The section that has this row.
    fn of(row: &[u8]) -> Result<Section, Error> {
        if let Some([tag, prefix @ ..]) = row.strip_prefix(&RESERVED[..]) {
            let table = Table::of_prefix(prefix)?;
            let end = after(&reserved::row(*tag, table.prefix()));
            return Ok(Section { table, has_adds: false, end });
        }
        let counter = key_row(row);
        let table = Table::of_prefix(counter.as_deref().unwrap_or(row))?;
        let has_adds = counter.is_some();
        let end = if has_adds { rows_of(&table)?.end } else { beside(table.prefix()) };
        Ok(Section { table, has_adds, end })
    }
}
