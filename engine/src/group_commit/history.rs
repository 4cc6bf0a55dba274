//! What the leader concludes from its history of the feeds, and what every member reports about its own.
//!
//! Holders are replicated state, and a history is not. So the leader logs three kinds of decisions: how far each feed relies on a
//! history, that the history has passed a consumer, and that it has passed the absent replicas of a store.
//!
//! Only expiry passes a holder. If this member merely lacks entries, because it is new or a file is damaged, it refuses the follows
//! that need them and drops no holder: another member may have them, and be elected.

use std::collections::BTreeMap;
use std::time::Duration;

use seriatim_core::feed::{
    FeedError, FeedId, FeedInfo, FeedPosition, FeedReply, HistoryInfo, HistoryMode, HolderInfo, HolderKind,
    StoreHistory,
};
use seriatim_core::text::escape;
use seriatim_core::{CommitNumber, HistoryChange, HistoryRecord, StoreName};
use seriatim_wal::Storage;

use super::GroupCommit;
use crate::clock::Now;
use crate::history::{Catalog, REPORTED_FOR_MS, earliest};

const MAINTAIN_EVERY: Duration = Duration::from_millis(250);
/// The longest time for which an entry stays in an open block: 1 hour.
const TAKE_ALL_MS_MAX: u64 = 3_600_000;
/// A repair that has not reported for this long no longer keeps entries from expiring.
const REPAIR_LASTS: Duration = Duration::from_secs(60);

/// What a run remembers of the holders that need the history.
#[derive(Default)]
pub(super) struct HistoryWatch {
    next_at: Duration,
    /// The time of the last maintenance, in ms since the Unix epoch.
    wall_ms: u64,
    repairs: BTreeMap<(FeedId, StoreName), Repair>,
    /// The stores whose replicas this run has given up recently, and when.
    given_up: BTreeMap<(FeedId, StoreName), Duration>,
    /// When the open blocks were last taken, although they could still grow.
    all_taken_at: Option<Duration>,
    /// A replay would record entries again that have expired, unless an image covers them.
    pub wants_image: bool,
    /// The last commit of the last image that this run has started.
    imaged_to: CommitNumber,
}

struct Repair {
    reached: CommitNumber,
    reported_at: Duration,
}

impl HistoryWatch {
    pub fn note_image(&mut self, csn: CommitNumber) {
        self.wants_image = false;
        self.imaged_to = csn;
    }

    /// For each feed, the lowest position of a store that is being repaired.
    fn pins(&self) -> BTreeMap<FeedId, CommitNumber> {
        let mut pins = BTreeMap::new();
        for ((feed, _), repair) in &self.repairs {
            let pin = pins.entry(*feed).or_insert(repair.reached);
            *pin = repair.reached.min(*pin);
        }
        pins
    }
}

impl<S: Storage> GroupCommit<S> {
    /// The mode that this sequencer gives a feed while it leads.
    pub(super) fn history_mode(&self, feed: FeedId) -> HistoryMode {
        if self.history.is_read_only() {
            self.published.feeds().history_mode(feed).unwrap_or_default()
        } else if !self.history.is_on() {
            HistoryMode::Off
        } else if self.history.settings().strict_replicas {
            HistoryMode::StrictReplicas
        } else {
            HistoryMode::On
        }
    }

    /// Logs a feed's mode, unless the published state has it already. Returns whether it has.
    pub(super) fn log_history_mode(&mut self, feed: FeedId) -> bool {
        let mode = self.history_mode(feed);
        let is_published = self.published.feeds().history_mode(feed).unwrap_or_default() == mode;
        if !is_published && self.core().has_feed(feed) {
            self.log_history_change(feed, HistoryChange::Mode(mode));
        }
        is_published
    }

    /// If the log takes no record now, the next maintenance comes to the same conclusion.
    fn log_history_change(&mut self, feed: FeedId, change: HistoryChange) -> bool {
        self.is_open() && self.run.publisher.change_history(&HistoryRecord { feed, change }).is_ok()
    }

    #[inline]
    pub(super) fn maintain_history(&mut self, now: Now) {
        if now.monotonic >= self.run.history.next_at {
            self.check_history(now);
        }
    }

    #[cold]
    fn check_history(&mut self, now: Now) {
        let watch = &mut self.run.history;
        watch.next_at = now.monotonic + MAINTAIN_EVERY;
        watch.wall_ms = now.wall_ms;
        watch.repairs.retain(|_, repair| now.monotonic < repair.reported_at + REPAIR_LASTS);
        watch.given_up.retain(|_, at| now.monotonic < *at + Duration::from_millis(REPORTED_FOR_MS));
        if let Some(shared) = self.history.shared() {
            watch.wants_image |= shared.catalog().last_of_expired_feeds().is_some_and(|last| last > watch.imaged_to);
        }
        self.history.note_consumers(&self.published);
        // Only an entry in a file expires, and a consumer that is away may keep the entries of a quiet feed in the tail.
        let take_all_every = Duration::from_millis(self.history.settings().file_ms().min(TAKE_ALL_MS_MAX));
        if watch.all_taken_at.is_none_or(|taken_at| now.monotonic >= taken_at + take_all_every) {
            watch.all_taken_at = Some(now.monotonic);
            self.history.take_all_from(&mut self.published);
        }
        let pins = watch.pins();
        let time = if self.is_following() { self.published.time() } else { now.sequencer };
        self.history.maintain(time, pins);
        if !self.is_open() || self.history.is_read_only() {
            return;
        }
        for feed in Vec::from_iter(self.published.feeds().ids()) {
            if self.log_history_mode(feed) && self.history_mode(feed) != HistoryMode::Off {
                self.give_up_passed_holders(feed, now);
            }
        }
    }

    fn give_up_passed_holders(&mut self, feed: FeedId, now: Now) {
        let Some(shared) = self.history.shared().cloned() else { return };
        let Some(info) = self.published.feeds().list(Some(feed), 0).pop() else { return };
        let expired_to = shared.catalog().expired_to(feed);
        // A full disk does not pass a consumer whose entries the tail has. Their age does, since deleted values must go some day.
        let kept_after = info.start.max(shared.catalog().aged_to(feed));
        for holder in info.holders.iter().filter(|holder| holder.released < kept_after) {
            let HolderKind::Consumer(limits) = holder.kind else { continue };
            let lag = shared.catalog().least_lag(feed, holder.released);
            let is_passed = holder.released < expired_to || lag.bytes > limits.bytes || lag.age_ms > limits.age_ms;
            let change = HistoryChange::DropConsumer { holder: holder.name.clone(), released: holder.released };
            if is_passed && self.log_history_change(feed, change) {
                let holder = escape(holder.name.as_str());
                warn!(%feed, %holder, "dropped this consumer, because the history or its own limits have passed it");
            }
        }
        for StoreHistory { name, replicated, .. } in self.published.feeds().stores(feed) {
            let Some(store) = info.holders.iter().find(|holder| holder.name == name) else { continue };
            if replicated >= store.released.min(expired_to) {
                continue;
            }
            let replicas = self.run.feeds.confirming_replicas(feed, &name);
            if self
                .log_history_change(feed, HistoryChange::GiveUpReplicas { holder: name.clone(), replicated, replicas })
                && self.run.history.given_up.insert((feed, name.clone()), now.monotonic).is_none()
            {
                let holder = escape(name.as_str());
                warn!(%feed, %holder, "gave up the replicas of this store that have not confirmed since commit {replicated}: the history has passed them");
            }
        }
    }

    /// Notes how far the repair of a store has come. Returns what the store had released, which is where the repair ends.
    pub(super) fn note_repair(
        &mut self,
        feed: FeedId,
        name: StoreName,
        at: FeedPosition,
        now: Now,
    ) -> Result<FeedReply, FeedError> {
        let reached = self.published.feeds().resolve(feed, at, self.published.csn())?;
        let info = self.published.feeds().list(Some(feed), 0).pop().ok_or(FeedError::UnknownFeed(feed))?;
        let released = match info.holders.iter().find(|holder| holder.name == name) {
            Some(HolderInfo { kind: HolderKind::Store { .. }, released, .. }) => *released,
            Some(_) => return Err(FeedError::WrongKind(name)),
            None => return Err(FeedError::UnknownHolder(name)),
        };
        let holder = escape(name.as_str()).to_string();
        let repairs = &mut self.run.history.repairs;
        if reached >= released {
            if repairs.remove(&(feed, name)).is_some() {
                info!(%feed, %holder, "this store's repair needs the history no longer");
            }
        } else if repairs.insert((feed, name), Repair { reached, reported_at: now.monotonic }).is_none() {
            warn!(%feed, %holder, "this store has fallen back from commit {released} to {reached}, and is being repaired from the history");
        }
        // The entries are kept from this answer on.
        self.history.maintain(now.sequencer, self.run.history.pins());
        Ok(FeedReply::Held(FeedPosition { timeline: info.timeline, csn: released }))
    }

    /// The position after which this sequencer has every entry of a feed, given the start of its tail.
    pub(super) fn earliest_position(&self, feed: FeedId, tail_start: FeedPosition) -> FeedPosition {
        FeedPosition { csn: earliest(self.history.shared(), feed, tail_start.csn), ..tail_start }
    }

    /// Adds what the history has for its consumers to the published description of a feed.
    pub(super) fn with_history(&self, mut info: FeedInfo) -> FeedInfo {
        let Some(shared) = self.history.shared() else { return info };
        let catalog = shared.catalog();
        let is_behind_tail =
            |holder: &&mut HolderInfo| holder.kind != HolderKind::Dropped && holder.released < info.start;
        for holder in info.holders.iter_mut().filter(is_behind_tail) {
            let lag = catalog.lag(info.feed, holder.released);
            holder.bytes = holder.bytes.max(lag.bytes).max(1);
            holder.oldest_ms = self.run.history.wall_ms.saturating_sub(lag.age_ms);
        }
        info
    }

    /// Describes the history of a feed, given its published description.
    pub(super) fn history_info(&self, feed: &FeedInfo) -> HistoryInfo {
        let (id, feeds, watch) = (feed.feed, self.published.feeds(), &self.run.history);
        let mut info = HistoryInfo::default();
        info.mode = feeds.history_mode(id).unwrap_or_default();
        info.start = feed.start;
        info.stores = feeds.stores(id);
        for store in &mut info.stores {
            let key = (id, store.name.clone());
            store.repaired_to = watch.repairs.get(&key).map(|repair| repair.reached);
            store.has_given_up_replicas = watch.given_up.contains_key(&key);
        }
        // A read-only run begins no history, whatever its settings say.
        let is_kept = if self.history.is_read_only() { info.mode != HistoryMode::Off } else { self.history.is_on() };
        if let Some(shared) = self.history.shared().filter(|_| is_kept) {
            let (catalog, settings) = (shared.catalog(), self.history.settings());
            let whole = catalog.lag(id, CommitNumber(0));
            info.start = catalog.start(id, feed.start);
            info.bytes = whole.bytes;
            info.bytes_max = settings.bytes_max;
            info.age_ms = whole.age_ms;
            info.age_ms_max = settings.age_ms_max;
            info.is_damaged = catalog.is_damaged(id);
            info.is_incomplete = catalog.has_given_way() || lacks_held_entries(&catalog, feed, &info);
        }
        info
    }

    /// The stores that have a replica which is behind by half of the history, or more.
    pub(super) fn stores_with_replicas_at_risk(&self, feed: &FeedInfo) -> Vec<StoreName> {
        let Some(shared) = self.history.shared() else { return Vec::new() };
        let (catalog, settings) = (shared.catalog(), self.history.settings());
        let is_at_risk = |store: &StoreHistory| {
            let is_behind = feed.holders.iter().any(|it| it.name == store.name && it.released > store.replicated);
            let lag = catalog.lag(feed.feed, store.replicated);
            is_behind && (lag.bytes > settings.bytes_max / 2 || lag.age_ms > settings.age_ms_max / 2)
        };
        self.published.feeds().stores(feed.feed).into_iter().filter(is_at_risk).map(|store| store.name).collect()
    }
}

/// Whether a consumer or a replica is before the start of a history that has not got there by expiry.
fn lacks_held_entries(catalog: &Catalog, feed: &FeedInfo, history: &HistoryInfo) -> bool {
    let consumers = feed.holders.iter().filter(|holder| matches!(holder.kind, HolderKind::Consumer(_)));
    let positions = consumers.map(|consumer| consumer.released);
    let lowest = positions.chain(history.stores.iter().map(|store| store.replicated)).min();
    history.start > catalog.expired_to(feed.feed) && lowest.is_some_and(|lowest| lowest < history.start)
}
