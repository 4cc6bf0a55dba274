//! Makes the adds that are left in a former table of counters harmless.
//!
//! A table may stop having counters once a fold or a put covers each of its adds, but the rows of the adds stay for a
//! while. A delete then writes an ordinary tombstone, and a value may expire. Collection can remove that cover before
//! the add: in a sweep, while folds fail, or if the add's record is due later.
//!
//! So a change of the kind raises the table's [horizon](crate::rows::counter::horizon) above the covered adds. Readers and
//! folds then ignore these adds, and the running totals of them, even if the table gets counters again. The horizon is
//! raised twice: before the new kind is stored, because the change may be interrupted, and again once no transaction
//! uses the old kind.
//!
//! An add that commits while the kind changes makes the change fail. If the change is interrupted before it has put the
//! old kind back, that add stays above the horizon, and is folded although its table has no counters (`fold.rs`). A
//! former table of counters without any horizon gets no folds. Its old adds
//! may have lost their covers.
//!
//! The horizon follows the covers in the feed, so a snapshot or a restore that has the horizon has the covers too.
//!
//! **Unfinished changes.** An add above the horizon may get a removable cover too, whether the change fails or is
//! interrupted. So the first raise marks the horizon as *unfinished*, and only the second raise takes the mark away.
//! While a table has the mark, its deletes leave tombstones (`applier/steps.rs`), and a tombstone or an expired value
//! goes only once every snapshot sees a horizon at or above its version:
//!
//! - The mark precedes the new kind in the feed, so a partition that has such a cover has the mark too.
//! - An add is older than its cover. So each reader ignores the add before the cover goes, even if a mirror, a running
//!   total or a failover supplies the add again. The removal requires the horizon's position, and its bound covers the
//!   horizon's writer, so a partition is refused if a restore undoes the horizon.
//! - A collector that has to keep a cover folds the table's adds up to its visibility bound, and raises the horizon to
//!   that bound. The cover then goes in a later collection, without the help of the program that began the change.
//!
//! A collector leaves the mark, because it cannot tell whether a client still uses the old kind.

use std::collections::{BTreeMap, BTreeSet};

use seriatim_core::{CommitNumber, Snapshot, WritePointer};

use super::basis::Basis;
use super::deleted::{DeletedCounters, commit_horizon};
use super::fold::{abort_unless_committed, fold_counters};
use crate::error::Error;
use crate::replication::io::Io;
use crate::replication::{ATTEMPTS_MAX, Replicator, unsteady};
use crate::rows::Source;
use crate::rows::counter::horizon::Horizon;
use crate::rows::counter::rows::{beside, key_row};
use crate::rows::row::{Table, table_end};
use crate::store::partitions::{Answer, Partition, Position, Query, Read};
use crate::store::{PageLimits, is_reserved};

/// The most versions of a horizon that are searched for a version which every snapshot sees.
const HORIZON_VERSIONS_MAX: usize = 8;

/// Raises a table's horizon to the settled pointer of `earlier`. Since that snapshot was taken, the caller must have
/// found every add of the table covered. `is_unfinished` says whether transactions may still add to the table.
pub(crate) async fn retire_adds(
    db: &Replicator,
    io: &impl Io,
    table: &Table,
    earlier: &Snapshot,
    is_unfinished: bool,
) -> Result<(), Error> {
    let pointer = earlier.settled();
    for _ in 0..ATTEMPTS_MAX {
        let begun = io.begin().await?;
        // A sequencer that has restarted may have been restored, and may have lost the covers.
        let committed = if begun.snapshot.id.boot == earlier.id.boot {
            commit_horizon(db, io, &begun, table, pointer, Some(is_unfinished)).await
        } else {
            Err(unsteady())
        };
        abort_unless_committed(io, begun.tx, committed).await?;
        // A collector's commit of a lower horizon may have won a conflict.
        let snapshot = io.snapshot().await?;
        let horizon = Horizon::read(db.reader(io, &snapshot), table.prefix()).await?;
        if horizon.pointer >= pointer && horizon.is_change_unfinished == is_unfinished {
            return Ok(());
        }
    }
    Err(unsteady())
}

/// A tombstone or an expired value that a collector wants to remove, and that may hide an add.
#[derive(Clone, Copy)]
pub(super) struct Cover<'r> {
    pub partition: Partition,
    pub row: &'r [u8],
    pub version: WritePointer,
    /// A position of the partition that includes the version.
    pub from: Position,
}

impl<'r> Cover<'r> {
    /// The prefix of the cover's table. `None` if the row belongs to no table.
    fn table_prefix(&self) -> Option<&'r [u8]> {
        let row = self.row;
        table_end(row).filter(|_| !is_reserved(row)).map(|end| &row[..=end])
    }
}

/// What the removal of a cover relies on. The default, for a table without a horizon, requires nothing.
#[derive(Clone, Copy, Default)]
pub(super) struct Release {
    /// The entry that the partition must have reached.
    pub reached: CommitNumber,
    /// The least bound that the removal must record.
    pub bound: WritePointer,
}

/// Decides during one collection of garbage which covers may go, and raises the horizons that the others wait for.
pub(super) struct Covers<'a, I> {
    db: &'a Replicator,
    io: &'a I,
    basis: &'a Basis,
    /// For the prefix of each table with an unfinished change, the newest cover that was kept.
    waiting: BTreeMap<Vec<u8>, WritePointer>,
}

impl<'a, I: Io> Covers<'a, I> {
    pub fn new(db: &'a Replicator, io: &'a I, basis: &'a Basis) -> Covers<'a, I> {
        Covers { db, io, basis, waiting: BTreeMap::new() }
    }

    /// Returns a result for each of `covers`, in their order. `None` means that the cover must stay for now.
    pub async fn release(&mut self, covers: &[Cover<'_>]) -> Result<Vec<Option<Release>>, Error> {
        let mut reads = Vec::new();
        let mut read_indexes = BTreeMap::<Partition, BTreeMap<&[u8], usize>>::new();
        for cover in covers {
            let Some(prefix) = cover.table_prefix() else { continue };
            read_indexes.entry(cover.partition).or_default().entry(prefix).or_insert_with(|| {
                // A read up to the visibility bound would find nothing after a collector with a later bound has run.
                let row = Horizon::row(prefix);
                let query = Query::Row { row, at_most: WritePointer::MAX, limit: HORIZON_VERSIONS_MAX };
                reads.push(Read { partition: cover.partition, query });
                reads.len() - 1
            });
        }
        let answers = if reads.is_empty() { Vec::new() } else { self.db.read_all(self.io, &reads).await? };
        let mut releases = Vec::with_capacity(covers.len());
        for cover in covers {
            releases.push(match cover.table_prefix() {
                Some(prefix) => self.decide(cover, prefix, &answers[read_indexes[&cover.partition][prefix]])?,
                None => Some(Release::default()),
            });
        }
        Ok(releases)
    }

    /// `answer` has the newest versions of the horizon of the cover's table, whose rows begin with `prefix`.
    fn decide(&mut self, cover: &Cover<'_>, prefix: &[u8], answer: &Answer) -> Result<Option<Release>, Error> {
        // A partition that a failover has taken back may lack the mark.
        let Some(header) = answer.header.filter(|_| self.basis.accepts(answer.header, cover.from)) else {
            return Ok(None);
        };
        let versions = answer.page.rows.first().map_or(&[][..], |found| &found.versions.newest[..]);
        if versions.is_empty() {
            return Ok(Some(Release::default()));
        }
        let seen_by_all = versions.iter().find(|version| version.pointer <= self.basis.bounds.visible);
        if seen_by_all.is_none() {
            return Ok(None);
        }
        let horizon = Horizon::decode(seen_by_all)?;
        if horizon.is_change_unfinished && horizon.pointer < cover.version {
            let newest = self.waiting.entry(prefix.to_vec()).or_default();
            *newest = cover.version.max(*newest);
            return Ok(None);
        }
        Ok(Some(Release { reached: header.position.csn, bound: horizon.writer }))
    }

    /// Raises the horizons for which covers were kept, so that a later collection can remove these covers.
    pub async fn raise_horizons(&self) -> Result<(), Error> {
        let Covers { db, io, basis, .. } = *self;
        for (prefix, &newest) in &self.waiting {
            let snapshot = io.snapshot().await?;
            let current = Horizon::read(db.reader(io, &snapshot), prefix).await?;
            // Waiting until every snapshot sees the previous raise keeps the passes over the table's adds rare.
            if current.pointer >= newest || current.writer > basis.bounds.visible {
                continue;
            }
            let table = Table::of_prefix(prefix)?;
            self.fold_table(&table).await?;
            let begun = io.begin().await?;
            let committed = match DeletedCounters::new(db, io, basis).check_timeline(&begun.snapshot).await {
                Ok(()) => commit_horizon(db, io, &begun, &table, basis.bounds.visible, None).await,
                Err(error) => Err(error),
            };
            abort_unless_committed(io, begun.tx, committed).await?;
        }
        Ok(())
    }

    /// Covers all adds of a table up to the visibility bound by folds, unless they have covers already.
    async fn fold_table(&self, table: &Table) -> Result<(), Error> {
        let Covers { db, io, basis, .. } = *self;
        let (first, end) = table.rows(&..)?;
        let end = beside(&end);
        let limits = PageLimits { versions: 1, ..PageLimits::default() };
        let mut next = Some(beside(&first));
        while let Some(start) = next {
            // The pass may outlast a snapshot without a transaction, so each page takes a snapshot of its own.
            let snapshot = io.snapshot().await?;
            let reader = db.reader(io, &snapshot);
            let page = reader.source.scan(&start, &end, basis.bounds.visible, limits).await?;
            let counters = BTreeSet::from_iter(page.rows.iter().filter_map(|add| key_row(&add.row)));
            fold_counters(db, io, &counters, basis.bounds.visible).await?;
            next = page.next;
        }
        Ok(())
    }
}
