//! Adds and removes stores: moves partitions, one at a time, while transactions go on.
//!
//! A store's copy of a partition is *whole*, with a header of the feed's timeline, or a *draft*, whose header no client accepts
//! (`copy.rs`). All state is in the map and in these headers, so any number of movers may run, stall or die at any step:
//!
//! | step | the map | source | destination | the next mover |
//! |---|---|---|---|---|
//! | begin | names the change, and a new store as a member | in service | has a manifest | goes on |
//! | announce | names the partition and its destination | in service | anything | goes on |
//! | copy | | in service | a draft | empties the draft, and copies again |
//! | compare | | in service | whole | compares again; copies again if the tail has passed the copy |
//! | switch | has the partition in the destination | whole | in service | drops the source's copy at its end |
//! | drop | | a draft, and at last an empty one | in service | the same |
//! | end | has no change, nor the store that leaves | | | has nothing to do |
//!
//! Until the switch only a consumer's holder keeps entries for the copy, so a dead mover never stops commits.
//!
//! **The switch** needs the copy at a position that all replicas of the destination have, so no failover loses it. In the same
//! record of the sequencer the destination holds the entries after that position again, and the map gets a new ID. A release names
//! the ID that it relies on, so a client that does not know of the partition cannot release for the destination.
//!
//! **A drop** reads the header, then finds that the map does not need the copy, and then replaces exactly that header. It may stall
//! before that, while the partition comes back. But a switch commits an empty entry, the *marker*, after its announcement, and needs
//! the copy beyond it. So the copy in service never has a header that such a drop has read. A failover may bring a dropped copy back,
//! which does no harm: it is whole, or a draft.
//!
//! **A restore** of the sequencer takes the map back, but not the stores. A copy is dropped only while the one in service is durable
//! at the end of the feed, and a store that lacks a partition releases nothing. So some store still has a whole copy within the tail.
//! Clients refuse the partition until the next mover has found that copy, and switched to it.

pub(crate) mod change;
pub(crate) mod compare;
pub(crate) mod copy;
pub(crate) mod map;
pub(crate) mod mover;
pub(crate) mod routes;

use std::ops::ControlFlow;
use std::sync::Arc;

use seriatim_core::feed::{FeedError, FeedInfo, FeedPosition, FeedRequest, Release, Remap};
use seriatim_core::{CommitNumber, StoreName, WritePointer};
use seriatim_wire::SequencerId;

use super::feed::entry::encode_folds;
use super::io::Io;
use super::moves::map::Map;
use super::moves::mover::{Halt, Mover};
use super::setup::manifest::Manifest;
use super::setup::{Survey, join, survey};
use super::{ATTEMPTS_MAX, Logged, Settings, unsteady};
use crate::error::Error;
use crate::identity::Mismatch;
use crate::logged::moves::change::{MoveError, Moved, PartitionMove, StoreChange};
use crate::store::partitions::{Confirmation, Partition, Step};

/// A change that was checked against the stores and the map.
pub struct CheckedChange {
    db: Logged,
    /// With the store's name in the map.
    change: StoreChange,
    listed: usize,
    /// The moves that it still needs.
    pub plan: Vec<PartitionMove>,
}

impl CheckedChange {
    /// Changes nothing. `None` if no store is logged.
    pub async fn new(
        io: &impl Io,
        listed: &[StoreName],
        sequencer: Option<SequencerId>,
        settings: Settings,
        change: &StoreChange,
    ) -> Result<Option<CheckedChange>, Error> {
        let Some(Survey { logged: db, map, stores, .. }) = survey(io, listed, sequencer, settings).await? else {
            return Ok(None);
        };
        for (_, checked) in stores {
            match checked {
                // After a restore, the map may name a store that is gone for good.
                Err(error) if matches!(error.mismatch(), Some(Mismatch::Unlisted { .. })) => {}
                Err(Error::Store(_)) | Ok(()) => {}
                Err(error) => return Err(error),
            }
        }
        let at = listed.iter().position(|name| name == change.store());
        let store = at.map_or_else(|| change.store().clone(), |at| db.name_of(at));
        let is_member = map.stores.contains(&store);
        let change = match change {
            StoreChange::Add(_) => {
                db.manifest_in(io, db.number_of(io, &store)).await?;
                StoreChange::Add(store)
            }
            _ if map.is_only_store(&store) => return Err(MoveError::LastStore(store).into()),
            _ if is_member => StoreChange::Remove(store),
            _ => match at {
                Some(at) if db.manifest_in(io, at).await? => StoreChange::Remove(store),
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

    /// The database.
    pub fn manifest(&self) -> &Manifest {
        self.db.manifest()
    }

    /// The numbers of the store that joins or leaves, and of the other members.
    pub fn stores(&self, io: &impl Io) -> (usize, Vec<usize>) {
        let own = self.db.number_of(io, self.change.store());
        (own, self.db.members().into_iter().filter(|member| *member != own).collect())
    }

    /// Makes the change. `progress` is called after each page of rows, and can stop it.
    pub async fn run(&self, io: &impl Io, progress: &mut dyn FnMut(&Moved) -> ControlFlow<()>) -> Result<Moved, Error> {
        let mut mover = Mover::new(&self.db, io, Moved { plan: self.plan.clone(), ..Moved::default() }, progress);
        let ended = loop {
            let (made, mut routing) = (mover.moved.partitions, self.db.routing());
            let halt = match self.advance(&mut mover, &mut routing).await {
                Ok(()) if mover.moved.is_done => break Ok(()),
                Ok(()) => None,
                Err(Halt::Failed(error)) => {
                    Some(self.db.reroute(io, routing, error).await.map_or_else(Halt::Failed, |()| Halt::Setback))
                }
                Err(halt) => Some(halt),
            };
            mover.setbacks *= u32::from(mover.moved.partitions == made);
            match halt {
                None => {}
                Some(Halt::Setback) if mover.setbacks < ATTEMPTS_MAX as u32 => mover.setbacks += 1,
                Some(Halt::Setback) => break Err(unsteady()),
                Some(Halt::Stopped) => break Ok(()),
                Some(Halt::Failed(error)) => break Err(error),
            }
        };
        let released = mover.end_hold().await;
        ended.and(released).map(|()| mover.moved)
    }

    /// Takes the next step of the table above, or several. `routing` becomes that of the map which they rely on.
    async fn advance<I: Io>(&self, mover: &mut Mover<'_, I>, routing: &mut u64) -> Result<(), Halt> {
        let (CheckedChange { db, change, .. }, io) = (self, mover.io);
        let (info, map) = db.learn_map(io).await?;
        *routing = db.routing();
        let (plan, is_own) = (map.plan(change), map.change.as_ref() == Some(change));
        mover.moved.partitions = self.plan.len().saturating_sub(plan.len());
        mover.report()?;
        if !mover.has_begun {
            for found in self.misplaced(io, &map).await? {
                mover.adopt(&found).await?;
                mover.moved.found.push(found);
            }
            let (_, map) = db.learn_map(io).await?;
            // Another mover may have removed the other stores since the check. The remap below fails if one does so from here on.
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
            return Ok(());
        }
        match plan.first() {
            _ if !is_own && !map.has_made(change) => Err(MoveError::Superseded(change.clone()).into()),
            Some(next) if !map.is_moving(next.partition, &next.to) => mover.announce(&map, next).await.map(drop),
            Some(next) => mover.transfer(&info, &map, next).await,
            None if is_own && map.moving.is_some() => mover.withdraw(&map).await,
            None if mover.drop_unneeded(&map, change.store()).await? => Ok(()),
            None => {
                if is_own {
                    let mut ended = Map { change: None, ..Map::clone(&map) };
                    ended.stores.retain(|store| *change != StoreChange::Remove(store.clone()));
                    mover.remap(ended, None).await?;
                }
                mover.moved.is_done = true;
                Ok(())
            }
        }
    }

    /// The partitions that their stores lack, each with another store that has a whole copy. Fails if there is none.
    async fn misplaced(&self, io: &impl Io, map: &Map) -> Result<Vec<PartitionMove>, Error> {
        let (db, mut found, mut down) = (&self.db, Vec::new(), Vec::new());
        'partitions: for (partition, from) in (0..).zip(&map.places) {
            let source = db.number_of(io, from);
            let mut refusal = match down.contains(&source) {
                true => continue,
                false => match db.standing(io, source, partition).await {
                    Ok(_) => continue,
                    // Another mover has taken the partition elsewhere since `map` was read, and left this copy behind.
                    Err(Error::Mismatch(_)) if db.store_of(partition) != source => continue,
                    // The change may not need this store.
                    Err(Error::Store(_)) => {
                        down.push(source);
                        continue;
                    }
                    Err(error) => error,
                },
            };
            if !matches!(refusal.mismatch(), Some(Mismatch::PartitionMissing { .. } | Mismatch::Unlisted { .. })) {
                return Err(refusal);
            }
            for store in (0..self.listed).chain(db.members().into_iter().filter(|member| *member >= self.listed)) {
                match db.standing(io, store, partition).await {
                    Ok(_) if store == source => continue 'partitions,
                    Ok(_) => {
                        found.push(PartitionMove { partition, from: from.clone(), to: db.name_of(store) });
                        continue 'partitions;
                    }
                    Err(Error::Mismatch(other)) if !matches!(*other, Mismatch::CleanedBeyondRestore { .. }) => {}
                    Err(error) => refusal = error,
                }
            }
            return Err(refusal);
        }
        Ok(found)
    }
}

impl<I: Io> Mover<'_, I> {
    /// Replaces the map that `new` was made from.
    async fn remap(&self, mut new: Map, gains: Option<(StoreName, FeedPosition)>) -> Result<(), Halt> {
        let replaces = std::mem::replace(&mut new.id, self.io.random().max(1));
        let remap = Remap { replaces, map: new.encode(), stores: new.stores.into_iter().collect(), gains };
        self.io.feed(FeedRequest::Remap(self.db.manifest.feed(), Box::new(remap))).await?;
        Ok(())
    }

    /// Makes the destination a member, unless it is one, and has its replicas recorded: a deposed primary would see none.
    async fn announce(&mut self, map: &Map, next: &PartitionMove) -> Result<(FeedInfo, Arc<Map>), Halt> {
        let (db, io) = (self.db, self.io);
        join(io, db, map, &next.to).await?;
        let mut announced = Map { moving: Some((next.partition, next.to.clone())), ..map.clone() };
        announced.stores.insert(next.to.clone());
        self.remap(announced, None).await?;
        let (info, now) = db.learn_map(io).await?;
        if !now.is_moving(next.partition, &next.to) {
            return Err(Halt::Setback);
        } else if now.partitions_in(&next.to).is_empty() {
            self.confirm(&info, db.number_of(io, &next.to), 0).await?;
        }
        self.announced = Some(now.id);
        Ok((info, now))
    }

    async fn withdraw(&self, map: &Map) -> Result<(), Halt> {
        self.remap(Map { moving: None, ..map.clone() }, None).await
    }

    /// Takes an announced move from the copy to the drop.
    async fn transfer(&mut self, info: &FeedInfo, map: &Map, of: &PartitionMove) -> Result<(), Halt> {
        let (db, io, partition) = (self.db, self.io, of.partition);
        let [source, destination] = [&of.from, &of.to].map(|store| db.number_of(io, store));
        let (found, is_first) =
            (self.header_or_draft(destination, partition).await?, self.announced.take() == Some(map.id));
        let failure = if found.is_draft() {
            if !is_first && self.is_changing(destination, partition, found).await? {
                return Ok(());
            }
            self.copy(source, destination, partition, found).await?;
            None
        } else {
            self.begin_hold().await?;
            match db.standing(io, destination, partition).await {
                Err(Error::Mismatch(_)) => Some(Halt::Setback),
                standing => standing.map(|_| None)?,
            }
        };
        let failure = match failure {
            None => self.compare(of, source, destination).await?.map(Halt::from),
            failure => failure,
        };
        if let Some(failure) = failure {
            self.withdraw(map).await?;
            self.drop_copy(destination, partition).await?;
            return Err(failure);
        }
        self.commit_marker().await?;
        self.switch(info, map, of).await?;
        self.end_hold().await?;
        self.drop_copy(source, partition).await
    }

    /// Puts a whole copy into service in place of one that is gone.
    async fn adopt(&mut self, of: &PartitionMove) -> Result<(), Halt> {
        let (db, io, partition) = (self.db, self.io, of.partition);
        let (_, map) = db.learn_map(io).await?;
        if map.places[usize::from(partition)] != of.from {
            return Err(Halt::Setback);
        }
        let (info, map) = self.announce(&map, of).await?;
        match self.commit_marker().await {
            // The store that lacks the partition has filled the tail. A higher bound changes the header too.
            Err(Halt::Failed(Error::Feed(FeedError::TailFull { .. }))) => {
                let store = db.number_of(io, &of.to);
                let header = db.examine_in(io, store, partition, &mut 0).await.map_err(Halt::of_copy)?;
                let (timeline, from, bound) = (header.timeline, header.position, WritePointer(header.bound.0 + 1));
                let step = Step { partition, timeline, from, to: from, puts: Vec::new(), removals: Vec::new(), bound };
                io.apply(store, &[step]).await?;
            }
            committed => committed?,
        }
        self.switch(&info, &map, of).await
    }

    async fn commit_marker(&self) -> Result<(), Halt> {
        let (io, bytes) = (self.io, encode_folds(&[]));
        let tx = io.begin().await?.tx;
        if let Err(error) = io.commit_marker(tx, self.db.stage(io, tx, &bytes).await?).await {
            io.abort(tx).await?;
            return Err(error.into());
        }
        Ok(())
    }

    async fn switch(&self, info: &FeedInfo, map: &Map, of: &PartitionMove) -> Result<(), Halt> {
        let position = self.secure(info, self.db.number_of(self.io, &of.to), of.partition).await?;
        let mut switched = Map { moving: None, ..map.clone() };
        switched.places[usize::from(of.partition)] = of.to.clone();
        self.remap(switched, self.db.hooks().gains((of.to.clone(), position))).await
    }

    /// Brings a whole copy to the end of the feed, and returns a position from there on that survives any failure of its store.
    async fn secure(&self, info: &FeedInfo, store: usize, partition: Partition) -> Result<FeedPosition, Halt> {
        let end = self.db.refresh(self.io).await?;
        self.db.apply_to(self.io, store, &[partition], end, None).await.map_err(Halt::of_copy)?;
        if !self.db.hooks().confirms_copy() {
            return Ok(end);
        }
        match self.confirm(info, store, partition).await?.headers[0] {
            Some(header) if [header.timeline, end.timeline] == [info.timeline; 2] && header.position.csn >= end.csn => {
                Ok(FeedPosition { csn: header.position.csn, ..end })
            }
            _ => Err(Halt::Setback),
        }
    }

    /// Confirms a header on all replicas. A release of nothing has the sequencer record them, and refuse too few even with a history,
    /// which does not have the rows of a copy.
    async fn confirm(&self, info: &FeedInfo, store: usize, partition: Partition) -> Result<Confirmation, Halt> {
        let (db, holder) = (self.db, self.db.name_of(store));
        let confirmation = db.confirm(self.io, store, &[partition], db.holder(info, &holder)?.0).await?;
        let (Confirmation { replicas, confirmed, .. }, feed) = (confirmation.clone(), info.feed);
        let (to, map) = (FeedPosition { timeline: info.timeline, csn: CommitNumber(0) }, info.map.id);
        self.io.feed(FeedRequest::Release(Release { feed, holder, to, replicas, confirmed, map })).await?;
        Ok(confirmation)
    }

    /// Drops the copies that the map does not need, in its stores and in `further`. Returns whether there were any.
    async fn drop_unneeded(&mut self, map: &Map, further: &StoreName) -> Result<bool, Halt> {
        let mut has_any = false;
        self.moved.unreachable.clear();
        for name in map.stores.iter().chain(Some(further).filter(|store| !map.stores.contains(*store))) {
            let store = self.db.number_of(self.io, name);
            let unneeded = (0..map.places.len() as Partition).filter(|partition| !map.needs(*partition, name));
            match self.copies_among(store, unneeded.collect()).await {
                Err(Error::Store(_) | Error::Mismatch(_)) if map.partitions_in(name).is_empty() => {
                    self.moved.unreachable.push(name.clone());
                }
                copies => {
                    for partition in copies? {
                        self.drop_copy(store, partition).await?;
                        has_any = true;
                    }
                }
            }
        }
        Ok(has_any)
    }

    /// Empties a copy, unless the map needs it or another mover is at work on it.
    async fn drop_copy(&mut self, store: usize, partition: Partition) -> Result<(), Halt> {
        let (db, io, mut secured) = (self.db, self.io, None);
        for attempt in 0..ATTEMPTS_MAX as u32 {
            let Some(found) = self.header(store, partition).await? else { return Ok(()) };
            if found.is_draft() && self.is_changing(store, partition, found).await? {
                return Ok(());
            }
            let (info, map) = db.learn_map(io).await?;
            if map.needs(partition, &db.name_of(store)) {
                return Ok(());
            } else if !found.is_draft() && secured != Some(info.timeline) {
                let serving = db.number_of(io, &map.places[usize::from(partition)]);
                secured = Some(self.secure(&info, serving, partition).await?.timeline);
            } else if let Some(mut draft) = self.seize(store, partition, found).await? {
                return self.empty(&mut draft).await;
            } else {
                // Clients with the old map go on applying to it until their next release.
                io.pause(db.settings.release_every / 64 * attempt).await;
            }
        }
        Err(Halt::Setback)
    }
}
