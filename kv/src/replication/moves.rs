//! Adds a store to a database or removes one, by moving partitions one at a time while transactions go on.
//!
//! The *map*, which the sequencer keeps with the feed, says which store has which partition. To move a partition, a
//! *mover* copies it to another store, compares the two copies, changes the map, and drops the old copy.
//! [`CheckedChange::new`] refuses an impossible change, such as removing the last store, and plans the moves of any
//! other. [`CheckedChange::run`] then repeatedly reads the map and has a [`Mover`] take the next stage.
//!
//! Change this folder for which partitions move where, for how they are copied, compared and dropped, for the errors
//! and the progress of `add-store` and `remove-store`, and for how a process finds the store of a partition. `setup/`
//! gives a new store its manifest, and `blocking/` connects to stores that were added after a program started.
//!
//! | file | job |
//! |---|---|
//! | `moves.rs` | checks a change, and chooses the next stage |
//! | `moves/change.rs` | the public types: a change, its progress and its errors |
//! | `moves/map.rs` | the map, its bytes, and the plan that spreads partitions evenly |
//! | `moves/routes.rs` | each process's copy of the map, which all reads and writes use to find a store |
//! | `moves/mover.rs` | the state of a mover, and its request that the sequencer keep entries for the new copy |
//! | `moves/transfer.rs` | the stages of one partition's move: announce, switch and drop |
//! | `moves/copy.rs` | reads the rows and entries with which a new copy is filled |
//! | `moves/source.rs` | notices a failover of the source after which the copied pages do not fit together |
//! | `moves/handover.rs` | lets several stores join at once, to replace one store |
//! | `moves/compare.rs` | compares the new copy with the original |
//!
//! A store's copy of a partition is either *whole*, with a header of the feed's timeline, or a *draft*, whose header no
//! client accepts. All state of a move is in the map and in these headers, so any number of movers may run, stall or
//! die at any stage. The last column says what the next mover does if a mover dies after that stage.
//!
//! | stage | the map | source | destination | the next mover |
//! |---|---|---|---|---|
//! | begin | names the change, and a new store as a member | in service | has a manifest | goes on |
//! | announce | names the partition and its destination | in service | anything | goes on |
//! | copy | | in service | a draft | empties the draft, and copies again |
//! | compare | | in service | whole | compares again; copies again if the feed no longer continues from the copy |
//! | switch | has the partition in the destination | whole | in service | drops the source's copy before it ends |
//! | drop | | a draft, and at last an empty draft | in service | drops the source's copy before it ends |
//! | end | has no change, nor the store that leaves | | | has nothing to do |
//!
//! Until the switch, the sequencer keeps entries for the new copy only as it does for a consumer of the feed, whom it
//! drops rather than refuse commits. So a dead mover never stops commits.
//!
//! **The switch** needs the new copy at a position that all replicas of the destination have, so that no failover loses
//! the copy. In one record of the sequencer, the destination takes back its release of the entries after that position,
//! and the map gets a new ID. Each release names the ID of the map that it relies on, so a client that does not know of
//! the moved partition cannot release entries for the destination.
//!
//! **A drop** reads the copy's header, then finds that the map does not need the copy, and then replaces exactly that
//! header. The drop may stall before the replacement, while the partition moves back to this store. But a switch
//! commits an empty entry, the *marker*, after its announcement, and needs the copy to be beyond the marker. So the
//! copy in service never has a header that such a stalled drop has read. A failover may bring a dropped copy back,
//! which does no harm: that copy is either whole or a draft.
//!
//! **A restore** of the sequencer takes the map back, but not the stores. A copy is dropped only while the copy in
//! service is durable at the end of the feed, and a store that lacks a partition releases nothing. If only a store's
//! primary has the partition, the history keeps the entries until the replicas have it too. So some store still has a
//! whole copy from which the feed's entries continue. Clients refuse the partition until the next mover has found that
//! copy and switched to it.

pub(crate) mod change;
pub(crate) mod compare;
pub(crate) mod copy;
#[cfg(feature = "client")]
pub(crate) mod handover;
pub(crate) mod map;
pub(crate) mod mover;
pub(crate) mod routes;
mod source;
pub(crate) mod transfer;

use std::ops::ControlFlow;

use seriatim_core::{ChangeId, StoreName};
use seriatim_wire::SequencerId;

use super::applier::PartitionCopy;
use super::applier::standing::Examiner;
use super::io::Io;
use super::moves::map::Map;
use super::moves::mover::{Halt, Mover};
use super::setup::manifest::Manifest;
use super::setup::{Survey, join, survey};
use super::{ATTEMPTS_MAX, Replicator, Settings, unsteady};
use crate::error::Error;
use crate::error::Mismatch;
use crate::replication::moves::change::{MoveError, Moved, PartitionMove, StoreChange};
use crate::store::partitions::Partition;

/// The change ID (key hash for conflict checks) that is written by a *marker*: the empty commit that comes before a
/// partition is moved to another store. Transactions with very long keys read this ID, so they conflict with a move to
/// a store that may not hold their keys.
pub(crate) fn marker_id() -> ChangeId {
    ChangeId::of(b"\xffmove")
}

/// A request to add or remove a store, which `CheckedChange::new` has found to be possible, with its planned moves.
pub struct CheckedChange {
    db: Replicator,
    /// The change, naming its store as the map does. The program may have passed the store to its `Db` under another
    /// name.
    change: StoreChange,
    /// How many stores the program passed to its `Db`. They have the numbers below this count, and the database's other
    /// stores have higher numbers.
    listed: usize,
    /// The moves of partitions that the change still needed when it was checked.
    pub plan: Vec<PartitionMove>,
}

impl CheckedChange {
    /// Plans the moves of a change, without writing anything. Returns `None` if none of the `listed` stores, which the
    /// program passed to its `Db`, holds a database. Fails if a store holds another database, if the store to
    /// remove is the last one or not in the database, if the store to add would get no partition, or if a partition has
    /// no usable copy.
    pub async fn new(
        io: &impl Io,
        listed: &[StoreName],
        sequencer: Option<SequencerId>,
        settings: Settings,
        change: &StoreChange,
    ) -> Result<Option<CheckedChange>, Error> {
        let Some(Survey { replicator: db, map, stores, .. }) = survey(io, listed, sequencer, settings).await? else {
            return Ok(None);
        };
        for (_, checked) in stores {
            match checked {
                // After a restore of the sequencer, the map may name a store that was removed since and is gone for
                // good. So a store of the map that the program did not pass to its `Db` is no reason to refuse the
                // change.
                Err(error) if matches!(error.mismatch(), Some(Mismatch::Unlisted { .. })) => {}
                Err(Error::Store(_)) | Ok(()) => {}
                Err(error) => return Err(error),
            }
        }
        let listed_number = listed.iter().position(|name| name == change.store());
        let store = match listed_number {
            Some(number) => db.name_of(number),
            None => change.store().clone(),
        };
        let is_member = map.stores.contains(&store);
        let change = match change {
            StoreChange::Add(_) => {
                db.manifest_in(io, db.number_of(io, &store)).await?;
                StoreChange::Add(store)
            }
            StoreChange::Remove(_) if map.is_only_store(&store) => return Err(MoveError::LastStore(store).into()),
            StoreChange::Remove(_) if is_member => StoreChange::Remove(store),
            StoreChange::Remove(_) => match listed_number {
                // The store has left the map already, but has this database's manifest, and may still hold old copies.
                Some(number) if db.manifest_in(io, number).await? => StoreChange::Remove(store),
                _ => return Err(MoveError::NotMember(store).into()),
            },
        };
        let plan = map.plan(&change);
        if matches!(change, StoreChange::Add(_)) && !is_member && plan.is_empty() {
            return Err(MoveError::TooFewPartitions(map.places.len()).into());
        }
        let checked = CheckedChange { db, change, listed: listed.len(), plan };
        checked.misplaced(io, &map).await?;
        Ok(Some(checked))
    }

    /// The manifest of the database whose stores are to be changed.
    pub fn manifest(&self) -> &Manifest {
        self.db.manifest()
    }

    /// The number of the store that joins or leaves, and then the numbers of the database's other stores.
    pub fn stores(&self, io: &impl Io) -> (usize, Vec<usize>) {
        let changed = self.db.number_of(io, self.change.store());
        (changed, self.db.members().into_iter().filter(|member| *member != changed).collect())
    }

    /// Moves the partitions, and completes the change. `progress` is called after each page of rows. If `progress`
    /// stops the change, the result's `is_done` is false, and a later call can finish the change.
    pub async fn run(&self, io: &impl Io, progress: &mut dyn FnMut(&Moved) -> ControlFlow<()>) -> Result<Moved, Error> {
        let mut mover = Mover::new(&self.db, io, Moved { plan: self.plan.clone(), ..Moved::default() }, progress);
        let ended = loop {
            let moved_before = mover.moved.partitions;
            let mut routing = self.db.routing();
            let halt = match self.advance(&mut mover, &mut routing).await {
                Ok(()) if mover.moved.is_done => break Ok(()),
                Ok(()) => None,
                Err(Halt::Failed(error)) => match self.db.reroute(io, routing, error).await {
                    // The stage may have failed only because it used an outdated map.
                    Ok(()) => Some(Halt::Setback),
                    Err(error) => Some(Halt::Failed(error)),
                },
                Err(halt) => Some(halt),
            };
            if mover.moved.partitions != moved_before {
                mover.setbacks = 0;
            }
            match halt {
                None => {}
                Some(Halt::Setback) if mover.setbacks < ATTEMPTS_MAX as u32 => mover.setbacks += 1,
                Some(Halt::Setback) => break Err(unsteady()),
                Some(Halt::Stopped) => break Ok(()),
                Some(Halt::Failed(error)) => break Err(error),
            }
        };
        let hold_ended = mover.end_hold().await;
        ended?;
        hold_ended?;
        Ok(mover.moved)
    }

    /// Reads the map of partitions, and takes the next stage of the change, or several. The module's header lists the
    /// stages, such as copying a partition and switching to the copy. Sets `routing` to the value of
    /// [`Replicator::routing`] for the map that these stages rely on.
    async fn advance<I: Io>(&self, mover: &mut Mover<'_, I>, routing: &mut u64) -> Result<(), Halt> {
        let change = &self.change;
        let (info, map) = self.db.learn_map(mover.io).await?;
        *routing = self.db.routing();
        let plan = map.plan(change);
        mover.moved.partitions = self.plan.len().saturating_sub(plan.len());
        mover.report()?;
        if !mover.has_begun {
            return self.begin(mover, &map).await;
        }
        let is_in_map = map.change.as_ref() == Some(change);
        if !is_in_map && !map.has_made(change) {
            return Err(MoveError::Superseded(change.clone()).into());
        }
        if let Some(next) = plan.first() {
            if map.is_moving(next.partition, &next.to) {
                return mover.transfer(&info, &map, next).await;
            }
            mover.announce(&map, next).await?;
            return Ok(());
        }
        if is_in_map && map.moving.is_some() {
            return mover.withdraw(&map).await;
        }
        let has_dropped_copies = mover.drop_unneeded(&map, change.store()).await?;
        if has_dropped_copies {
            // The change ends only after a further round has found no copy left to drop.
            return Ok(());
        }
        if is_in_map {
            let mut ended = Map { change: None, ..Map::clone(&map) };
            if let StoreChange::Remove(store) = change {
                ended.stores.remove(store);
            }
            mover.remap(ended, None).await?;
        }
        mover.moved.is_done = true;
        Ok(())
    }

    /// The first stage of a change. It mends the map if a restore of the sequencer has left partitions in other stores
    /// than the map says. Then it writes the change into the map, unless the change is there already or is complete.
    async fn begin<I: Io>(&self, mover: &mut Mover<'_, I>, map: &Map) -> Result<(), Halt> {
        let CheckedChange { db, change, .. } = self;
        let io = mover.io;
        for found in self.misplaced(io, map).await? {
            mover.adopt(&found).await?;
            mover.moved.found.push(found);
        }
        let (_, map) = db.learn_map(io).await?;
        // A concurrent `remove-store` may have removed the other stores since this change was checked. If one does so
        // from here on, the map changes, and the replacement of the map below fails.
        if let StoreChange::Remove(store) = change
            && map.is_only_store(store)
        {
            return Err(MoveError::LastStore(store.clone()).into());
        }
        if map.change.as_ref() != Some(change) && !map.has_made(change) {
            let mut begun = Map { change: Some(change.clone()), moving: None, ..Map::clone(&map) };
            if let StoreChange::Add(store) = change {
                join(io, db, &map, store).await?;
                begun.stores.insert(store.clone());
            }
            mover.remap(begun, None).await?;
        }
        mover.has_begun = true;
        Ok(())
    }

    /// Finds the partitions that are not in the store where the map has them, as happens after a restore of the
    /// sequencer. Returns each as a move from that store to a store that has a complete copy. Fails if no store has a
    /// complete copy of such a partition.
    async fn misplaced(&self, io: &impl Io, map: &Map) -> Result<Vec<PartitionMove>, Error> {
        let db = &self.db;
        let mut found = Vec::new();
        let mut stores_down = Vec::new();
        for (partition, from) in (0..).zip(&map.places) {
            let source = db.number_of(io, from);
            if stores_down.contains(&source) {
                continue;
            }
            let refusal = match Examiner::new(db, io, PartitionCopy { store: source, partition }).check().await {
                Ok(_) => continue,
                // A concurrent move has taken the partition elsewhere since `map` was read, and left this copy behind.
                Err(Error::Mismatch(_)) if db.store_of(partition) != source => continue,
                // A store that does not answer is no reason to fail yet, because the change may not need that store.
                Err(Error::Store(_)) => {
                    stores_down.push(source);
                    continue;
                }
                Err(error) => error,
            };
            if !matches!(refusal.mismatch(), Some(Mismatch::PartitionMissing { .. } | Mismatch::Unlisted { .. })) {
                return Err(refusal);
            }
            let store = self.find_whole_copy(io, partition, refusal).await?;
            if store != source {
                found.push(PartitionMove { partition, from: from.clone(), to: db.name_of(store) });
            }
        }
        Ok(found)
    }

    /// Searches the stores that the program passed to its `Db`, and the map's other stores, for a usable copy of a
    /// partition, and returns the first store that has such a copy. If no store has, the call fails with `refusal`, or
    /// with a more telling error from the search.
    async fn find_whole_copy(&self, io: &impl Io, partition: Partition, mut refusal: Error) -> Result<usize, Error> {
        let unlisted_members = self.db.members().into_iter().filter(|member| *member >= self.listed);
        for store in (0..self.listed).chain(unlisted_members) {
            match Examiner::new(&self.db, io, PartitionCopy { store, partition }).check().await {
                Ok(_) => return Ok(store),
                Err(Error::Mismatch(other)) if !matches!(*other, Mismatch::CleanedBeyondRestore { .. }) => {}
                Err(error) => refusal = error,
            }
        }
        Err(refusal)
    }
}
