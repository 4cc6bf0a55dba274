//! Notices that a store has fallen back, and reports the progress of its repair.
//!
//! A store that is behind what it had released has lost entries that it had confirmed: a replica was promoted, a sync was not one, or
//! an operator has put an older copy in its place. Appliers repair it as they bring any store up to date, and the sequencer serves
//! them from its history. The reports only keep that history from expiring meanwhile, and tell the operator.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use seriatim_core::CommitNumber;
use seriatim_core::feed::{FeedInfo, FeedPosition, FeedReply, FeedRequest, HolderKind};
use seriatim_core::text::escape;

use crate::logged::io::Io;
use crate::logged::{Logged, lock};

const REPORT_EVERY: Duration = Duration::from_secs(2);
const REFRESH_EVERY: Duration = Duration::from_secs(1);

/// By the numbers of the stores.
#[derive(Default)]
pub(crate) struct Repairs(Mutex<BTreeMap<usize, Watched>>);

struct Watched {
    /// What the store had released when this process last asked.
    released: FeedPosition,
    under_way: Option<UnderWay>,
    refresh_due: Duration,
}

struct UnderWay {
    began_at: CommitNumber,
    report_due: Duration,
}

impl Logged {
    /// Notes what the stores have released.
    pub(crate) fn note_releases(&self, info: &FeedInfo) {
        for store in self.members() {
            let name = self.name_of(store);
            let is_this = |holder: &&seriatim_core::feed::HolderInfo| {
                holder.name == name && matches!(holder.kind, HolderKind::Store { .. })
            };
            if let Some(holder) = info.holders.iter().find(is_this) {
                let released = FeedPosition { timeline: info.timeline, csn: holder.released };
                let new = Watched { released, under_way: None, refresh_due: Duration::ZERO };
                lock(&self.repairs.0).entry(store).or_insert(new).released = released;
            }
        }
    }

    /// What a store is known to have released. Take it before reading the store: a healthy one is then never behind it.
    pub(crate) fn released_by(&self, store: usize) -> Option<FeedPosition> {
        lock(&self.repairs.0).get(&store).map(|watched| watched.released)
    }

    /// Whether this process has begun to repair a store, and has not seen the end.
    pub(crate) fn is_in_repair(&self, store: usize) -> bool {
        lock(&self.repairs.0).get(&store).is_some_and(|watched| watched.under_way.is_some())
    }

    /// Asks what the stores have released, unless that was done recently. A process that never commits learns it in no other way.
    pub(crate) async fn refresh_releases(&self, io: &impl Io, store: usize) {
        if self.repairs.claim_refresh(store, io.now())
            && let Ok((info, _)) = self.learn_map(io).await
        {
            self.note_releases(&info);
        }
    }

    /// Notes the lowest position of a store's partitions. `released` is from [`Logged::released_by`].
    pub(crate) async fn watch_repair(
        &self,
        io: &impl Io,
        store: usize,
        released: Option<FeedPosition>,
        at: FeedPosition,
    ) {
        let Some(released) = released.filter(|released| released.timeline == at.timeline) else { return };
        let is_behind = at.csn < released.csn;
        let Some(began_at) = self.repairs.claim_report(store, at.csn, is_behind, io.now()) else { return };
        let holder = self.name_of(store);
        let name = escape(holder.as_str()).to_string();
        // A repair needs no report, and a sequencer of an earlier release takes none.
        let goal = match io.feed(FeedRequest::Repair { feed: self.manifest.feed(), holder, at }).await {
            Ok(FeedReply::Held(goal)) => goal.csn,
            _ => released.csn,
        };
        if !is_behind {
            tracing::info!(store = %name, "this store is repaired");
        } else if at.csn < goal {
            let percent = 100 * at.csn.0.saturating_sub(began_at.0) / goal.0.saturating_sub(began_at.0).max(1);
            tracing::warn!(store = %name, "this store has lost commits that it had confirmed, and is being repaired: at {} of {goal}, {percent} %", at.csn);
        }
    }
}

impl Repairs {
    fn claim_refresh(&self, store: usize, now: Duration) -> bool {
        let mut stores = lock(&self.0);
        let Some(watched) = stores.get_mut(&store).filter(|watched| watched.refresh_due <= now) else { return false };
        watched.refresh_due = now + REFRESH_EVERY;
        true
    }

    /// The position at which a store's repair began, if the caller is to report its progress or its end now.
    fn claim_report(&self, store: usize, at: CommitNumber, is_behind: bool, now: Duration) -> Option<CommitNumber> {
        let mut stores = lock(&self.0);
        let under_way = &mut stores.get_mut(&store)?.under_way;
        if !is_behind {
            return under_way.take().map(|ended| ended.began_at);
        }
        let repair = under_way.get_or_insert(UnderWay { began_at: at, report_due: now });
        if now < repair.report_due {
            return None;
        }
        repair.report_due = now + REPORT_EVERY;
        Some(repair.began_at)
    }
}
