//! Releases: tells the sequencer up to which entry a store has the feed durably.
//!
//! The sequencer keeps each entry in memory, in the feed's *tail*, until all stores have released it. A release first
//! has the store sync the headers of its partitions and count the replicas that have them, and then sends the lowest
//! position. If the sequencer keeps a *history* of released entries on disk, a sync on the store's primary is enough,
//! because a replica that is promoted can be repaired from that history. Otherwise all replicas must have the position.

use std::time::Duration;

use seriatim_core::feed::{FeedError, FeedInfo, FeedPosition, FeedRequest, HistoryMode, HolderKind, Release};
use seriatim_core::{CommitNumber, StoreName};

use super::Applier;
use crate::error::Error;
use crate::replication::io::{Io, history_info};
use crate::replication::{ATTEMPTS_MAX, Replicator, unsteady};
use crate::store::partitions::{Confirmation, Partition};

/// How long the sync of a store waits for the store's replicas when a commit or the end of the process waits for that
/// sync. This limit applies only if the sequencer's history on disk covers the entries that the replicas lack.
const BRIEF_WAIT: Duration = Duration::from_millis(20);

/// The caller's choices for one release, which tells the sequencer that a store no longer needs some entries.
#[derive(Clone, Copy)]
pub(crate) struct ReleaseTerms {
    /// The last entry that may be released, even if the store has later entries.
    pub limit: CommitNumber,
    /// Whether a commit or the end of the process waits for this release, which should therefore be quick.
    pub is_awaited: bool,
    /// Whether to count the store's replicas and report their number even if the store has nothing left to release.
    pub counts_when_idle: bool,
    /// Whether to ask again for replicas that have not confirmed a previous release, even if the store has nothing left
    /// to release.
    pub retries_when_idle: bool,
}

/// The sequencer's record of a store for which it keeps entries of the feed.
pub(crate) struct RecordedStore {
    /// The number of replicas that the store is expected to have.
    pub replicas: u32,
    /// The last entry that the store has released, and so no longer needs.
    pub released: CommitNumber,
    /// The size of the entries after that entry.
    pub unreleased_bytes: u64,
}

impl RecordedStore {
    /// Finds a store in the sequencer's description of the feed. Fails if the feed has no store of that name.
    pub fn find(info: &FeedInfo, name: &StoreName) -> Result<RecordedStore, Error> {
        if let Some(holder) = info.holders.iter().find(|holder| holder.name == *name)
            && let HolderKind::Store { replicas } = holder.kind
        {
            return Ok(RecordedStore { replicas, released: holder.released, unreleased_bytes: holder.bytes });
        }
        Err(FeedError::UnknownHolder(name.clone()).into())
    }
}

/// Makes the progress of stores durable, and reports it to the sequencer. A releaser is made for one call.
pub(crate) struct Releaser<'a, I> {
    db: &'a Replicator,
    io: &'a I,
}

impl<'a, I: Io> Releaser<'a, I> {
    pub fn new(db: &'a Replicator, io: &'a I) -> Releaser<'a, I> {
        Releaser { db, io }
    }

    /// Has a store sync the headers of these partitions, and waits a limited time until `replicas` replicas have the
    /// headers too. The result says how many replicas did.
    pub async fn confirm(&self, store: usize, partitions: &[Partition], replicas: u32) -> Result<Confirmation, Error> {
        let confirmation = self.io.confirm(store, partitions, replicas, self.db.settings.confirm_wait).await?;
        Ok(self.db.hooks().confirmation(confirmation, replicas))
    }

    /// Tells the sequencer that it may drop the entries which a store has durably, and whether all replicas of the
    /// store have these entries too. Starts over if the map of partitions to stores changes meanwhile.
    pub async fn release_store(&self, store: usize, terms: ReleaseTerms) -> Result<(), Error> {
        for _ in 0..ATTEMPTS_MAX {
            match self.release_by_current_map(store, terms).await {
                Err(Error::Feed(FeedError::MapChanged | FeedError::UnknownHolder(_))) => {}
                released => return released,
            }
        }
        Err(unsteady())
    }

    /// One attempt at [`Releaser::release_store`]. The request names the map of partitions that the attempt has relied
    /// on, so the sequencer refuses the request if the store has gained a partition since.
    async fn release_by_current_map(&self, store: usize, terms: ReleaseTerms) -> Result<(), Error> {
        let Releaser { db, io } = *self;
        let partitions_by_old_map = db.partitions_in(store);
        let holder = db.name_of(store);
        let (info, map) = db.learn_map(io).await?;
        if !map.stores.contains(&holder) {
            return Ok(());
        }
        let recorded = RecordedStore::find(&info, &holder)?;
        db.repairs.note_releases(db, &info);

        let is_idle = recorded.released >= info.last;
        // Whether the sequencer keeps old entries on disk (its history) matters only for a store with replicas. So ask
        // only if the store has replicas, or if they are about to be counted.
        let needs_history = recorded.replicas > 0 || (is_idle && terms.counts_when_idle);
        let history = if needs_history { history_info(io, info.feed).await? } else { None };
        let history = history.filter(|history| history.mode == HistoryMode::On);
        let has_work_when_idle = match &history {
            // Report again if the sequencer has not yet been told that the replicas have all the entries which the
            // primary has synced.
            Some(history) => {
                terms.retries_when_idle
                    && history.stores.iter().any(|known| known.name == holder && known.replicated < recorded.released)
            }
            // Count the replicas now and then even without new commits: one may have been added, and the sequencer
            // keeps entries for a replica only once it has been told of that replica.
            None => terms.counts_when_idle,
        };
        if is_idle && !has_work_when_idle {
            return Ok(());
        }

        let partitions = db.hooks().released(partitions_by_old_map, map.partitions_in(&holder));
        // Entries that overwrite the same rows fill the tail long before they fill an embedded store's memtable.
        if recorded.unreleased_bytes > db.maintenance.tail_share() && !partitions.is_empty() {
            io.flush(store).await?;
        }
        let Confirmation { headers, replicas, confirmed } = if partitions.is_empty() {
            // A store without partitions is joining or leaving the database. It is not asked to sync, because it has
            // nothing to lose and this program may not have its address.
            Confirmation { headers: Vec::new(), replicas: 0, confirmed: recorded.replicas }
        } else if history.is_some() {
            self.confirm_on_connected(store, &partitions, recorded.replicas, terms).await?
        } else {
            self.confirm(store, &partitions, recorded.replicas).await?
        };
        let mut csn = info.last.min(terms.limit);
        for (partition, header) in partitions.into_iter().zip(headers) {
            let Some(header) = header.filter(|header| header.timeline == info.timeline) else {
                // The partition is missing, or dates from before a restore of the sequencer, so nothing is released
                // now. The examination mends the partition or returns the reason to refuse it.
                Applier::new(db, io).examine(partition, &mut 0).await?;
                return Ok(());
            };
            csn = csn.min(header.position.csn);
        }

        let to = FeedPosition { timeline: info.timeline, csn };
        let release = Release { feed: info.feed, holder, to, replicas, confirmed, map: map.id };
        match io.feed(FeedRequest::Release(release)).await {
            Ok(_) => Ok(()),
            // A sequencer with a history on disk objects to absent replicas only in a release up to entry 0. Such a
            // release would have freed nothing, so its refusal is no failure.
            Err(Error::Feed(FeedError::ReplicasAbsent { .. })) if history.is_some() && csn == CommitNumber(0) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Has a store sync the headers of these partitions, and waits only for the replicas that are connected. This is
    /// for a sequencer that keeps released entries on disk, and so accepts a release that some replicas lack.
    async fn confirm_on_connected(
        &self,
        store: usize,
        partitions: &[Partition],
        recorded_replicas: u32,
        terms: ReleaseTerms,
    ) -> Result<Confirmation, Error> {
        let full_wait = self.db.settings.confirm_wait;
        let wait = if terms.is_awaited { full_wait.min(BRIEF_WAIT) } else { full_wait };
        let confirmation = self.io.confirm(store, partitions, 0, wait).await?;
        Ok(self.db.hooks().confirmation(confirmation, recorded_replicas))
    }
}
