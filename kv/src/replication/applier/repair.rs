//! Notices that a store has lost data, and reports the progress of its repair.
//!
//! Once a store has synced entries of the feed, they are *released*: reported to the sequencer as durable there. So a
//! store that is behind its last release has lost synced entries: a replica was promoted, a sync did not reach the
//! disk, or an operator has put an older copy in its place. Appliers repair such a store in the same way as they bring
//! any store up to date, and the sequencer sends them the entries from its history on disk. The reports of this file
//! only keep that history from expiring meanwhile, and inform the operator.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use seriatim_core::CommitNumber;
use seriatim_core::feed::{FeedInfo, FeedPosition, FeedReply, FeedRequest, HolderInfo, HolderKind};
use seriatim_core::text::escape;

use crate::lock;
use crate::replication::Replicator;
use crate::replication::io::Io;

/// The shortest time between two reports, to the sequencer and to the log, about the repair of one store.
const REPORT_EVERY: Duration = Duration::from_secs(2);
/// The shortest time between two requests to the sequencer that [`Repairs::refresh_releases`] makes for one store.
const REFRESH_EVERY: Duration = Duration::from_secs(1);

/// This process's knowledge of how far each store should be, and of the stores that have lost data and are catching up.
#[derive(Default)]
pub(crate) struct Repairs {
    /// The key is the number by which [`Io`] knows the store.
    stores: Mutex<BTreeMap<usize, WatchedStore>>,
}

struct WatchedStore {
    /// The position up to which the store has the feed durably, as the sequencer said when this process last asked.
    released: FeedPosition,
    /// The repair of the store, if this process has found the store behind `released` and has not seen it catch up.
    repair: Option<Repair>,
    /// The earliest time at which [`Repairs::refresh_releases`] asks the sequencer again on behalf of this store.
    refresh_due: Duration,
}

struct Repair {
    /// The store's position when this process noticed the loss. The percentage in the log counts from here.
    began_at: CommitNumber,
    /// The earliest time for the next report of the repair's progress.
    report_due: Duration,
}

impl Repairs {
    /// Remembers, from the sequencer's description of the feed, up to which entry each store was reported as durable.
    pub fn note_releases(&self, db: &Replicator, info: &FeedInfo) {
        for store in db.members() {
            let name = db.name_of(store);
            let is_this_store =
                |holder: &&HolderInfo| holder.name == name && matches!(holder.kind, HolderKind::Store { .. });
            if let Some(holder) = info.holders.iter().find(is_this_store) {
                let released = FeedPosition { timeline: info.timeline, csn: holder.released };
                let new = WatchedStore { released, repair: None, refresh_due: Duration::ZERO };
                lock(&self.stores).entry(store).or_insert(new).released = released;
            }
        }
    }

    /// The position up to which a store has the feed durably, as the sequencer said when this process last asked. Call
    /// this before reading the store's headers: a healthy store is then never behind the result.
    pub fn released_by(&self, store: usize) -> Option<FeedPosition> {
        lock(&self.stores).get(&store).map(|watched| watched.released)
    }

    /// Whether this process has begun to repair a store that has lost data, and has not yet seen the store catch up.
    pub fn is_under_way(&self, store: usize) -> bool {
        lock(&self.stores).get(&store).is_some_and(|watched| watched.repair.is_some())
    }

    /// Asks the sequencer up to which entry each store was reported as durable, unless that was asked recently on
    /// behalf of `store`. A process that only reads has no other occasion to learn these positions.
    pub async fn refresh_releases(&self, db: &Replicator, io: &impl Io, store: usize) {
        if self.claim_refresh(store, io.now())
            && let Ok((info, _)) = db.learn_map(io).await
        {
            self.note_releases(db, &info);
        }
    }

    /// Compares `at`, the lowest position of a store's partitions, with `released`, which the caller has taken from
    /// [`Repairs::released_by`] before reading the store. If the store is behind, it has lost data, and this function
    /// reports the progress of the repair every few seconds. It also reports once that the store has caught up.
    pub async fn watch(
        &self,
        db: &Replicator,
        io: &impl Io,
        store: usize,
        released: Option<FeedPosition>,
        at: FeedPosition,
    ) {
        let Some(released) = released.filter(|released| released.timeline == at.timeline) else { return };
        let is_behind = at.csn < released.csn;
        let now = io.now();
        let to_report = if is_behind { self.claim_report(store, at.csn, now) } else { self.end_repair(store) };
        let Some(began_at) = to_report else { return };
        let holder = db.name_of(store);
        let name = escape(holder.as_str()).to_string();
        // A failure of this report is ignored: the repair works without it, and older sequencers do not know the
        // request.
        let goal = match io.feed(FeedRequest::Repair { feed: db.manifest.feed(), holder, at }).await {
            Ok(FeedReply::Held(goal)) => goal.csn,
            _ => released.csn,
        };
        if !is_behind {
            tracing::info!(store = %name, "this store is repaired");
        } else if at.csn < goal {
            let regained = at.csn.0.saturating_sub(began_at.0);
            let lost = goal.0.saturating_sub(began_at.0);
            let percent = 100 * regained / lost.max(1);
            let at = at.csn;
            tracing::warn!(
                store = %name,
                "this store has lost commits that it had confirmed, and is being repaired: at {at} of {goal}, \
                 {percent} %"
            );
        }
    }

    /// Whether the caller should ask the sequencer about a store now. If so, other callers get false for a while.
    fn claim_refresh(&self, store: usize, now: Duration) -> bool {
        let mut stores = lock(&self.stores);
        let Some(watched) = stores.get_mut(&store).filter(|watched| watched.refresh_due <= now) else { return false };
        watched.refresh_due = now + REFRESH_EVERY;
        true
    }

    /// Notes that a store which has lost data is at the position `at`. If a report of the repair's progress is due,
    /// returns the position at which the repair began, and other callers get `None` for a while.
    fn claim_report(&self, store: usize, at: CommitNumber, now: Duration) -> Option<CommitNumber> {
        let mut stores = lock(&self.stores);
        let repair = stores.get_mut(&store)?.repair.get_or_insert(Repair { began_at: at, report_due: now });
        if now < repair.report_due {
            return None;
        }
        repair.report_due = now + REPORT_EVERY;
        Some(repair.began_at)
    }

    /// Notes that a store is not behind. If that ends a repair, returns the position at which the repair began.
    fn end_repair(&self, store: usize) -> Option<CommitNumber> {
        let ended = lock(&self.stores).get_mut(&store)?.repair.take()?;
        Some(ended.began_at)
    }
}
