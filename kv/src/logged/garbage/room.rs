//! Makes room in a store that is full.
//!
//! A store takes entries in their order, so a delete waits behind the puts that the store has refused. But once every snapshot sees
//! the delete, nobody reads the versions below it: a reader gets the tombstone from the feed, as it gets all that a partition lacks.
//! So those versions can go before the store has the delete. The step records the delete's entry as the partition's dependency
//! (`dependency.rs`), so a sequencer that has lost the delete refuses the partition.
//!
//! A refused put may be of a row that is deleted later. It takes room again when it is applied, and goes in the next pass.

use std::sync::Arc;
use std::time::Duration;

use seriatim_core::CommitNumber;
use seriatim_core::feed::{FeedPosition, Timeline};

use super::collect::Basis;
use super::dependency;
use crate::error::Error;
use crate::logged::Logged;
use crate::logged::applier::Applied;
use crate::logged::feed::entry::Decoded;
use crate::logged::io::Io;
use crate::store::partitions::{Partition, Position, Query, Reach, Read, Removal};

/// A routine turn ends after this time, because the other duties and the end of the process wait for it.
const TURN_MAX: Duration = Duration::from_secs(1);
/// A complete pass is repeated after this time although no position has changed, because a failover may have undone its removals.
const REPEAT_AFTER: Duration = Duration::from_secs(60);

/// One walk through the entries that a store lacks.
#[derive(Clone)]
pub(crate) struct Pass {
    timeline: Timeline,
    /// Where the partitions were when it began.
    positions: Vec<(Partition, Position)>,
    began: Duration,
    /// The last entry that it has dealt with.
    reached: CommitNumber,
    /// No further entry was due.
    is_complete: bool,
}

/// A delete that a store has not applied yet.
struct Delete<'a> {
    entry: CommitNumber,
    /// Takes the versions that the delete hides.
    removal: Removal<'a>,
}

impl Logged {
    /// Applies to a store, and makes room for as long as that lets it take more entries.
    pub(crate) async fn apply_with_room(
        &self,
        io: &impl Io,
        store: usize,
        end: FeedPosition,
        basis: &Basis,
    ) -> Result<Applied, Error> {
        let mut stuck_at = None;
        loop {
            let error = match self.apply_store(io, store, end, None).await {
                Err(error) => error,
                applied => return applied,
            };
            // The store may be full, and take removals only. If these fail too, the first error says why.
            drop(self.collect_store(io, store, basis, false).await);
            let Ok(mut pass) = self.begin_pass(io, store, basis).await else { return Err(error) };
            if stuck_at.as_ref() == Some(&pass.positions) {
                return Err(error);
            }
            while !pass.is_complete {
                if self.remove_deleted(io, store, basis, &mut pass).await.is_err() {
                    return Err(error);
                }
            }
            stuck_at = Some(pass.positions);
        }
    }

    /// One routine turn for a store that has refused a step. It goes on with the `last` pass, or begins the next.
    pub(crate) async fn make_room(
        &self,
        io: &impl Io,
        store: usize,
        basis: &Basis,
        last: Option<Pass>,
    ) -> Result<Pass, Error> {
        let new = self.begin_pass(io, store, basis).await?;
        let turn_ends = new.began + TURN_MAX;
        let lowest = new.reached;
        let goes_on = |last: &Pass| {
            let is_current = last.positions == new.positions && new.began < last.began + REPEAT_AFTER;
            last.timeline == new.timeline && (is_current || !last.is_complete)
        };
        let mut pass = last.filter(goes_on).unwrap_or(new);
        pass.reached = pass.reached.max(lowest);
        loop {
            self.remove_deleted(io, store, basis, &mut pass).await?;
            if pass.is_complete || io.now() >= turn_ends {
                return Ok(pass);
            }
        }
    }

    async fn begin_pass(&self, io: &impl Io, store: usize, basis: &Basis) -> Result<Pass, Error> {
        let header_of = |partition| Read { partition, query: Query::Header };
        let reads = Vec::from_iter(self.partitions_in(store).into_iter().map(header_of));
        let mut positions = Vec::new();
        for (read, answer) in reads.iter().zip(io.read(store, &reads).await?) {
            // An applier sees to a partition that is not ready.
            let header = answer.header.filter(|header| header.timeline == basis.timeline);
            positions.extend(header.map(|header| (read.partition, header.position)));
        }
        let reached = positions.iter().map(|(_, position)| position.csn).min().unwrap_or_default();
        Ok(Pass { timeline: basis.timeline, positions, began: io.now(), reached, is_complete: false })
    }

    /// Takes the next entries of a pass, and removes the versions that their deletes hide from every snapshot.
    async fn remove_deleted(&self, io: &impl Io, store: usize, basis: &Basis, pass: &mut Pass) -> Result<(), Error> {
        let entries = match pass.positions.is_empty() {
            true => Vec::new(),
            false => self.entries_after(io, FeedPosition { timeline: pass.timeline, csn: pass.reached }).await?,
        };
        let due = &entries[..entries.iter().take_while(|entry| entry.tx <= basis.bounds.visible).count()];
        for &(partition, Position { csn, .. }) in &pass.positions {
            for some in deletes(due, partition, csn).chunks(self.removals_max()) {
                let bound = some.iter().map(|delete| delete.removal.version).max().expect("a chunk is not empty");
                let last_entry = some.last().expect("a chunk is not empty").entry;
                let removals = some.iter().map(|delete| delete.removal).collect();
                let mut step = basis.step(partition, Position { csn, writes: 0 }, removals, bound);
                if self.hooks().records_dependency() {
                    dependency::record(&mut step, last_entry);
                }
                io.apply(store, &[step]).await?;
            }
        }
        pass.reached = due.last().map_or(pass.reached, |entry| entry.csn);
        pass.is_complete = entries.is_empty() || due.len() < entries.len();
        Ok(())
    }
}

/// The deletes of a partition's rows in the entries after `position`, in commit order.
fn deletes(entries: &[Arc<Decoded>], partition: Partition, position: CommitNumber) -> Vec<Delete<'_>> {
    let mut deletes = Vec::new();
    for entry in entries.iter().filter(|entry| entry.csn > position) {
        for write in entry.writes.iter().filter(|write| write.partition == Some(partition) && write.value.is_none()) {
            let removal = Removal { row: &write.row, version: write.version, reach: Reach::UpTo };
            deletes.push(Delete { entry: entry.csn, removal });
        }
    }
    deletes
}
