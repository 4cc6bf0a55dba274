//! The stages of one partition's move that change the map or rely on it: announcing the move, switching to the new
//! copy, and dropping copies that are no longer needed. The header of `moves.rs` explains why their order is safe.

use std::sync::Arc;

use seriatim_core::feed::{FeedError, FeedInfo, FeedPosition, FeedRequest, Release, Remap};
use seriatim_core::{CommitNumber, StoreName, WritePointer};

use super::change::PartitionMove;
use super::map::Map;
use super::mover::{Halt, Mover};
use crate::error::Error;
use crate::replication::ATTEMPTS_MAX;
use crate::replication::applier::release::{RecordedStore, Releaser};
use crate::replication::applier::standing::Examiner;
use crate::replication::applier::{Applier, PartitionCopy};
use crate::replication::feed::entry::encode_folds;
use crate::replication::io::Io;
use crate::replication::setup::join;
use crate::store::partitions::{Confirmation, Partition, Step};

impl<I: Io> Mover<'_, I> {
    /// Stores `new` as the map of partitions at the sequencer, under a new random ID. `new.id` must be the ID of the
    /// map from which `new` was made: the sequencer refuses the request if its map has changed since.
    ///
    /// `gains` names a store that gains a partition, and the position of its copy. The sequencer keeps the entries
    /// after that position for the store again, even if the store has earlier reported that it no longer needs them.
    pub async fn remap(&self, mut new: Map, gains: Option<(StoreName, FeedPosition)>) -> Result<(), Halt> {
        assert!(new.places.iter().all(|store| new.stores.contains(store)), "a partition is in a store that has left");
        let replaces = std::mem::replace(&mut new.id, self.io.random().max(1));
        let remap = Remap { replaces, map: new.encode(), stores: new.stores.into_iter().collect(), gains };
        self.io.feed(FeedRequest::Remap(self.db.manifest.feed(), Box::new(remap))).await?;
        Ok(())
    }

    /// Writes into the map that a partition is about to be copied, and makes the destination a member of the database
    /// unless it is a member already. Returns the feed's state and the map afterwards.
    ///
    /// If the destination has no partition yet, the sequencer is also told now how many replicas the destination has.
    /// Counting them only at the switch would not do: a primary that a failover has deposed by then would see none.
    pub async fn announce(&mut self, map: &Map, next: &PartitionMove) -> Result<(FeedInfo, Arc<Map>), Halt> {
        let Mover { db, io, .. } = *self;
        join(io, db, map, &next.to).await?;
        let mut announced = Map { moving: Some((next.partition, next.to.clone())), ..map.clone() };
        announced.stores.insert(next.to.clone());
        self.remap(announced, None).await?;
        let (info, current) = db.learn_map(io).await?;
        if !current.is_moving(next.partition, &next.to) {
            return Err(Halt::Setback);
        }
        if current.partitions_in(&next.to).is_empty() {
            self.confirm(&info, self.copy_in(&next.to, 0)).await?;
        }
        self.announced = Some(current.id);
        Ok((info, current))
    }

    /// Removes the announcement of a partition's move from the map, so that the unfinished copy may be dropped.
    pub async fn withdraw(&self, map: &Map) -> Result<(), Halt> {
        self.remap(Map { moving: None, ..map.clone() }, None).await
    }

    /// Carries out a move that the map announces: copies the partition, compares the two copies, puts the new copy into
    /// service, and drops the old copy. Returns early, with success, if another mover is filling the new copy.
    pub async fn transfer(&mut self, info: &FeedInfo, map: &Map, of: &PartitionMove) -> Result<(), Halt> {
        let source = self.copy_in(&of.from, of.partition);
        let destination = self.copy_in(&of.to, of.partition);
        let found = self.header_or_draft(destination).await?;
        let has_just_announced = self.announced.take() == Some(map.id);
        if found.is_draft() {
            if !has_just_announced && self.is_changing(destination, found).await? {
                return Ok(());
            }
            self.copy(source, destination, found).await?;
        } else {
            // An earlier mover has left a complete copy, which can be used if the feed still continues from it.
            self.begin_hold().await?;
            match Examiner::new(self.db, self.io, destination).check().await {
                Ok(_) => {}
                Err(Error::Mismatch(_)) => {
                    self.abandon(map, destination).await?;
                    return Err(Halt::Setback);
                }
                Err(error) => return Err(error.into()),
            }
        }
        if let Some(difference) = self.compare(of, source, destination).await? {
            self.abandon(map, destination).await?;
            return Err(difference.into());
        }
        self.commit_marker().await?;
        self.switch(info, map, of).await?;
        self.end_hold().await?;
        self.drop_copy(source).await
    }

    /// Gives up a new copy that cannot be put into service: withdraws the move from the map, and drops the copy.
    async fn abandon(&mut self, map: &Map, destination: PartitionCopy) -> Result<(), Halt> {
        self.withdraw(map).await?;
        self.drop_copy(destination).await
    }

    /// Puts an existing, complete copy of a partition into service without copying anything. This is for a partition
    /// that the map has in a store which no longer holds it, as happens after a restore of the sequencer.
    pub async fn adopt(&mut self, of: &PartitionMove) -> Result<(), Halt> {
        let (_, map) = self.db.learn_map(self.io).await?;
        if map.places[usize::from(of.partition)] != of.from {
            return Err(Halt::Setback);
        }
        let (info, map) = self.announce(&map, of).await?;
        match self.commit_marker().await {
            // The store that lacks the partition lets the sequencer drop no entries, so the sequencer has run out of
            // room and refuses the marker, an empty entry. The marker only serves to change the copy's header, and
            // raising the header's `bound` does that too.
            Err(Halt::Failed(Error::Feed(FeedError::TailFull { .. }))) => {
                self.raise_bound(self.copy_in(&of.to, of.partition)).await?;
            }
            committed => committed?,
        }
        self.switch(&info, &map, of).await
    }

    /// Adds 1 to the `bound` in a copy's header (the write pointer up to which old versions may be gone), so that the
    /// header differs from all its earlier values.
    async fn raise_bound(&self, copy: PartitionCopy) -> Result<(), Halt> {
        let header = Examiner::new(self.db, self.io, copy).examine(&mut 0).await.map_err(Halt::of_copy)?;
        let step = Step {
            partition: copy.partition,
            timeline: header.timeline,
            from: header.position,
            to: header.position,
            puts: Vec::new(),
            overwrites: Vec::new(),
            removals: Vec::new(),
            bound: WritePointer(header.bound.0 + 1),
        };
        self.io.apply(copy.store, &[step]).await?;
        Ok(())
    }

    /// Commits an empty entry, the marker. The new copy must apply the marker before it is put into service, which
    /// changes the copy's header. So a stalled mover that read the header earlier can no longer drop the copy.
    async fn commit_marker(&self) -> Result<(), Halt> {
        let bytes = encode_folds(&[]);
        let tx = self.io.begin().await?.tx;
        let writes = self.db.stage(self.io, tx, &bytes).await?;
        if let Err(error) = self.io.commit_marker(tx, writes).await {
            self.io.abort(tx).await?;
            return Err(error.into());
        }
        Ok(())
    }

    /// Puts the destination's copy into service: makes the copy durable, and then assigns the partition to the
    /// destination in the map.
    async fn switch(&self, info: &FeedInfo, map: &Map, of: &PartitionMove) -> Result<(), Halt> {
        assert!(map.is_moving(of.partition, &of.to), "the move was not announced");
        let position = self.secure(info, self.copy_in(&of.to, of.partition)).await?;
        let mut switched = Map { moving: None, ..map.clone() };
        switched.places[usize::from(of.partition)] = of.to.clone();
        self.remap(switched, self.db.hooks().gains((of.to.clone(), position))).await
    }

    /// Brings a complete copy up to the end of the feed, and syncs it on all replicas of its store. Returns a position,
    /// at or after that end, which the copy keeps through any crash or failover of the store.
    async fn secure(&self, info: &FeedInfo, copy: PartitionCopy) -> Result<FeedPosition, Halt> {
        let end = self.db.refresh(self.io).await?;
        let applier = Applier::new(self.db, self.io);
        applier.apply_to(copy.store, &[copy.partition], end, None).await.map_err(Halt::of_copy)?;
        if !self.db.hooks().confirms_copy() {
            return Ok(end);
        }
        let header = self.confirm(info, copy).await?.headers[0].ok_or(Halt::Setback)?;
        let is_on_timeline = header.timeline == info.timeline && end.timeline == info.timeline;
        if !is_on_timeline || header.position.csn < end.csn {
            return Err(Halt::Setback);
        }
        Ok(FeedPosition { csn: header.position.csn, ..end })
    }

    /// Makes a copy's header durable on all replicas of its store, and fails if a replica is missing.
    ///
    /// The sequencer decides whether a replica is missing. It is told that it may drop the entries up to entry 0 (a
    /// release), which frees nothing, but makes the sequencer record the number of replicas and refuse too few. It
    /// refuses them even if it keeps a history of entries on disk, because the rows that a mover has copied are in no
    /// entry and could not be repaired from that history.
    async fn confirm(&self, info: &FeedInfo, copy: PartitionCopy) -> Result<Confirmation, Halt> {
        let holder = self.db.name_of(copy.store);
        let recorded = RecordedStore::find(info, &holder)?;
        let releaser = Releaser::new(self.db, self.io);
        let confirmation = releaser.confirm(copy.store, &[copy.partition], recorded.replicas).await?;
        let release = Release {
            feed: info.feed,
            holder,
            to: FeedPosition { timeline: info.timeline, csn: CommitNumber(0) },
            replicas: confirmation.replicas,
            confirmed: confirmation.confirmed,
            map: info.map.id,
        };
        self.io.feed(FeedRequest::Release(release)).await?;
        Ok(confirmation)
    }

    /// Drops the copies of partitions that the map does not need, in all stores of the map and in the store `further`.
    /// Returns whether there were any such copies. A store without partitions that fails is only noted as unreachable.
    pub async fn drop_unneeded(&mut self, map: &Map, further: &StoreName) -> Result<bool, Halt> {
        let mut has_any = false;
        self.moved.unreachable.clear();
        let outside_map = Some(further).filter(|store| !map.stores.contains(*store));
        for name in map.stores.iter().chain(outside_map) {
            let store = self.db.number_of(self.io, name);
            let unneeded = (0..map.places.len() as Partition).filter(|partition| !map.needs(*partition, name));
            match self.copies_among(store, unneeded.collect()).await {
                Err(Error::Store(_) | Error::Mismatch(_)) if map.partitions_in(name).is_empty() => {
                    self.moved.unreachable.push(name.clone());
                }
                copies => {
                    for partition in copies? {
                        self.drop_copy(PartitionCopy { store, partition }).await?;
                        has_any = true;
                    }
                }
            }
        }
        Ok(has_any)
    }

    /// Removes all rows of a copy, unless the map needs the copy or another mover is at work on it. A complete copy is
    /// dropped only after the copy in service has been made durable at the end of the feed.
    async fn drop_copy(&mut self, copy: PartitionCopy) -> Result<(), Halt> {
        let Mover { db, io, .. } = *self;
        // The timeline on which this call has made the copy in service durable. After a restore it has to do so again.
        let mut secured_on = None;
        for attempt in 0..ATTEMPTS_MAX as u32 {
            let Some(found) = self.header(copy).await? else { return Ok(()) };
            if found.is_draft() && self.is_changing(copy, found).await? {
                return Ok(());
            }
            let (info, map) = db.learn_map(io).await?;
            if map.needs(copy.partition, &db.name_of(copy.store)) {
                return Ok(());
            } else if !found.is_draft() && secured_on != Some(info.timeline) {
                let in_service = self.copy_in(&map.places[usize::from(copy.partition)], copy.partition);
                secured_on = Some(self.secure(&info, in_service).await?.timeline);
            } else if self.discard(copy, found).await? {
                return Ok(());
            } else {
                // The header has changed since it was read. Clients that still have the old map go on writing entries
                // to this copy until they next sync the stores, which makes them fetch the map, so wait a little longer
                // each time.
                io.pause(db.settings.release_every / 64 * attempt).await;
            }
        }
        Err(Halt::Setback)
    }

    /// Identifies the copy of a partition in the store with this name.
    fn copy_in(&self, store: &StoreName, partition: Partition) -> PartitionCopy {
        PartitionCopy { store: self.db.number_of(self.io, store), partition }
    }
}
