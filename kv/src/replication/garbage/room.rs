//! Makes room in a store that is full.
//!
//! A store takes entries in their order, so a delete waits behind the puts that the full store has refused. But once
//! every snapshot sees the delete, no reader needs the versions below it: a reader gets the tombstone from the feed,
//! like everything else that a partition lacks. So these versions can be removed before the store has the delete. The
//! same atomic write records the delete's entry as the partition's dependency (`dependency.rs`), so that the partition
//! is refused if the sequencer ever loses the delete.
//!
//! The same holds for the rows of a table that such an entry has emptied or dropped (`cleared.rs`).
//!
//! A refused put may be of a row that a later entry deletes. That row takes room again when the put is applied, and is
//! removed in the next pass.

use std::time::Duration;

use seriatim_core::CommitNumber;
use seriatim_core::feed::{FeedPosition, Timeline};

use super::basis::{Basis, removals_max};
use super::cleared::{Ended, Purge, Targets};
use super::collect::{Collection, Extent};
use super::dependency;
use crate::error::Error;
use crate::replication::Replicator;
use crate::replication::applier::{Applied, Applier};
use crate::replication::feed::entry::Decoded;
use crate::replication::generations::ended_by;
use crate::replication::io::Io;
use crate::store::partitions::{Partition, Position, Query, Reach, Read, Removal};

/// A background thread stops making room after this time and continues in its next turn, because its other work and the
/// end of the process wait for it.
const TURN_MAX: Duration = Duration::from_secs(1);
/// A complete search for deleted rows is repeated after this time even if no partition's position has changed, because
/// a failover of the store may have undone the removals.
const REPEAT_AFTER: Duration = Duration::from_secs(60);

/// The progress of one search for deletes through the entries of the feed that a full store has not applied.
#[derive(Clone)]
pub(crate) struct Pass {
    timeline: Timeline,
    /// The positions of the store's partitions when the search began.
    positions: Vec<PartitionAt>,
    began: Duration,
    /// The last entry whose deletes the search has dealt with.
    reached: CommitNumber,
    /// Whether the search has reached the end of the feed, or an entry that some snapshot may not see yet.
    is_complete: bool,
}

#[derive(Clone, Copy, PartialEq)]
struct PartitionAt {
    partition: Partition,
    position: Position,
}

impl Pass {
    /// Whether to go on with this earlier search instead of starting over with `new`. An unfinished search goes on. A
    /// complete search goes on, with newer entries only, until a partition's position changes or [`REPEAT_AFTER`] has
    /// passed. No search goes on after a restore of the sequencer.
    fn can_continue(&self, new: &Pass) -> bool {
        let is_current = self.positions == new.positions && new.began < self.began + REPEAT_AFTER;
        self.timeline == new.timeline && (is_current || !self.is_complete)
    }
}

/// A delete in the feed that a store has not applied yet.
struct Delete<'a> {
    /// The commit number of the entry that has the delete.
    entry: CommitNumber,
    /// The removal of all versions of the row that the delete hides.
    removal: Removal<'a>,
}

/// Frees space in one store that refuses new entries, by removing the rows that these entries delete.
pub(crate) struct RoomMaker<'a, I> {
    db: &'a Replicator,
    io: &'a I,
    basis: &'a Basis,
    store: usize,
}

impl<'a, I: Io> RoomMaker<'a, I> {
    pub fn new(db: &'a Replicator, io: &'a I, basis: &'a Basis, store: usize) -> RoomMaker<'a, I> {
        RoomMaker { db, io, basis, store }
    }

    /// Writes the entries up to `end` to the store. Whenever the store fails, makes room and tries again, for as long
    /// as that lets the store take more entries.
    pub async fn apply_with_room(&self, end: FeedPosition) -> Result<Applied, Error> {
        let RoomMaker { db, io, basis, store } = *self;
        let mut stuck_at = None;
        loop {
            let error = match Applier::new(db, io).apply_store(store, end, None).await {
                Ok(applied) => return Ok(applied),
                Err(error) => error,
            };
            // The store may be full, and accept only removals. If the removals fail too, their errors are dropped,
            // because the error of applying says best what is wrong.
            drop(Collection::new(db, io, basis, store).run(Extent::Routine).await);
            let Ok(mut pass) = self.begin_pass().await else { return Err(error) };
            if stuck_at.as_ref() == Some(&pass.positions) {
                return Err(error);
            }
            while !pass.is_complete {
                if self.remove_deleted(&mut pass).await.is_err() {
                    return Err(error);
                }
            }
            stuck_at = Some(pass.positions);
        }
    }

    /// Removes deleted rows for about [`TURN_MAX`] at most. Continues the search `previous` from the caller's last turn
    /// if that makes sense, or else begins a new search. Returns the search, which the caller keeps for its next turn.
    pub async fn take_turn(&self, previous: Option<Pass>) -> Result<Pass, Error> {
        let new = self.begin_pass().await?;
        let turn_ends = new.began + TURN_MAX;
        let mut pass = match previous {
            Some(previous) if previous.can_continue(&new) => {
                Pass { reached: previous.reached.max(new.reached), ..previous }
            }
            _ => new,
        };
        loop {
            self.remove_deleted(&mut pass).await?;
            if pass.is_complete || self.io.now() >= turn_ends {
                return Ok(pass);
            }
        }
    }

    /// Reads the positions of the store's partitions, and begins a search for deletes at the lowest of them.
    async fn begin_pass(&self) -> Result<Pass, Error> {
        let timeline = self.basis.timeline;
        let header_of = |partition| Read { partition, query: Query::Header };
        let reads = Vec::from_iter(self.db.partitions_in(self.store).into_iter().map(header_of));
        let answers = self.io.read(self.store, &reads).await?;
        let mut positions = Vec::new();
        for (read, answer) in reads.iter().zip(answers) {
            // A partition that is missing or on another timeline is skipped. An applier will mend or refuse it.
            if let Some(header) = answer.header.filter(|header| header.timeline == timeline) {
                positions.push(PartitionAt { partition: read.partition, position: header.position });
            }
        }
        let reached = positions.iter().map(|at| at.position.csn).min().unwrap_or_default();
        Ok(Pass { timeline, positions, began: self.io.now(), reached, is_complete: false })
    }

    /// Advances a search by one batch of the feed's entries. For each delete in the batch that every snapshot sees,
    /// removes the versions that the delete hides.
    async fn remove_deleted(&self, pass: &mut Pass) -> Result<(), Error> {
        let entries = if pass.positions.is_empty() {
            Vec::new()
        } else {
            let after = FeedPosition { timeline: pass.timeline, csn: pass.reached };
            Applier::new(self.db, self.io).entries_after(after).await?
        };
        let visible_count = entries.iter().take_while(|entry| entry.tx <= self.basis.bounds.visible).count();
        // The box keeps this rare future out of the futures of all callers.
        let done_count = Box::pin(self.remove_ended_generations(pass, &entries[..visible_count])).await?;
        let visible = &entries[..done_count];
        for &PartitionAt { partition, position } in &pass.positions {
            for batch in deletes(visible, partition, position.csn).chunks(removals_max(&self.db.settings)) {
                let bound = batch.iter().map(|delete| delete.removal.version).max().expect("a chunk is not empty");
                let last_entry = batch.last().expect("a chunk is not empty").entry;
                let removals = batch.iter().map(|delete| delete.removal).collect();
                let mut step = self.basis.removal_step(partition, Position { writes: 0, ..position }, removals, bound);
                if self.db.hooks().records_dependency() {
                    dependency::record(&mut step, last_entry);
                }
                self.io.apply(self.store, &[step]).await?;
            }
        }
        if let Some(last) = visible.last() {
            pass.reached = last.csn;
        }
        pass.is_complete = done_count == visible_count && (entries.is_empty() || visible_count < entries.len());
        Ok(())
    }

    /// Removes the rows of the tables that these entries empty or drop, for a limited time. Returns the number of
    /// entries, from the first on, that have no such rows left.
    async fn remove_ended_generations(&self, pass: &Pass, entries: &[Decoded]) -> Result<usize, Error> {
        let mut purge = Purge::new(self.db, self.io, self.basis, self.store);
        for (index, entry) in entries.iter().enumerate() {
            for table in entry.writes().filter_map(|write| ended_by(write.row, write.value.is_none())) {
                let target_of = |at: &PartitionAt| (at.partition, Position { writes: 0, ..at.position });
                let ended = Ended { table, writer: entry.tx, dependency: Some(entry.csn) };
                let emptied = purge.remove(&ended, Targets::from_iter(pass.positions.iter().map(target_of))).await?;
                if emptied.len() < pass.positions.len() && purge.is_over() {
                    return Ok(index);
                }
            }
        }
        Ok(entries.len())
    }
}

/// The deletes of a partition's rows in the entries after the commit number `position`, in commit order.
fn deletes(entries: &[Decoded], partition: Partition, position: CommitNumber) -> Vec<Delete<'_>> {
    let mut deletes = Vec::new();
    for entry in entries.iter().filter(|entry| entry.csn > position) {
        for write in entry.writes().filter(|write| write.partition == Some(partition) && write.value.is_none()) {
            let removal = Removal { row: write.row, version: write.version, reach: Reach::UpTo };
            deletes.push(Delete { entry: entry.csn, removal });
        }
    }
    deletes
}
