//! Samples the feeds once a second, for metrics and alarms. Every member has the figures, and raises the alarms about its own
//! history. Only a leader raises those about holders.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use seriatim_core::feed::{FeedId, HistoryMode, HolderInfo, HolderKind, PIECE_BYTES_MAX, TAILS_BYTES_MAX, TailCause};
use seriatim_core::{FeedCounts, StoreName};
use seriatim_wal::Storage;
use seriatim_wire::AlarmInfo;

use crate::clock::Now;
use crate::group_commit::GroupCommit;
use crate::group_commit::feeds::FeedStatus;
use crate::monitoring::alarms;
use crate::monitoring::counts::Counts;
use crate::recovery::memory_check;

const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// Replicas may be absent for this long without an alarm, as during their restart: 10 s.
const ABSENT_MS_MAX: u64 = 10_000;

/// A tail that was shrunk to fit a small machine fills within seconds under a heavy load, or with one large commit. Such a tail
/// raises its alarms only once a store has held an entry for this long: 10 s.
const FITTED_TAIL_LAG_MS: u64 = 10_000;

const ALARMS: [AlarmInfo; 5] = [
    AlarmInfo::TAIL_FULL,
    AlarmInfo::TAIL_HALF_FULL,
    AlarmInfo::REPLICAS_ABSENT,
    AlarmInfo::REPLICA_GIVEN_UP,
    AlarmInfo::CONSUMER_DROPPED,
];

/// The cause of an alarm about a feed.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// A store or a consumer.
    Holder(StoreName),
    /// What fills a tail, other than a store.
    Tail(TailCause),
}

/// One sample.
#[derive(Default)]
pub struct FeedReport {
    /// Each feed with its holders.
    pub feeds: Vec<FeedStatus>,
    /// The counters of all feeds together.
    pub counts: FeedCounts,
    /// Follows that wait for an entry.
    pub waiting_follows: usize,
    /// Each active alarm, with everything that causes it.
    pub causes: Vec<(AlarmInfo, FeedId, Cause)>,
    /// The time of the sample, in ms since the Unix epoch.
    pub wall_ms: u64,
}

impl FeedReport {
    /// The age of the oldest entry that a holder has not released.
    pub fn lag_ms(&self, holder: &HolderInfo) -> u64 {
        if holder.oldest_ms == 0 { 0 } else { self.wall_ms.saturating_sub(holder.oldest_ms) }
    }
}

/// The latest sample, for any thread.
#[derive(Clone, Default)]
pub struct SharedFeedReport(Arc<Mutex<Arc<FeedReport>>>);

impl SharedFeedReport {
    /// The latest sample.
    pub fn get(&self) -> Arc<FeedReport> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set(&self, report: Arc<FeedReport>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = report;
    }
}

#[derive(Default)]
pub(crate) struct FeedMonitor {
    pub report: SharedFeedReport,
    sampled_at: Option<Duration>,
    /// The greatest number of feeds for which the memory was checked.
    checked_feeds: usize,
}

impl FeedMonitor {
    /// Takes a sample if one is due, and raises or clears the alarms.
    pub fn update<S: Storage>(&mut self, log: &GroupCommit<S>, waiting_follows: usize, counts: &Counts, now: Now) {
        if self.sampled_at.is_some_and(|before| now.monotonic.saturating_sub(before) < SAMPLE_EVERY) {
            return;
        }
        self.sampled_at = Some(now.monotonic);
        let feeds = log.feed_statuses();
        if feeds.len() > self.checked_feeds {
            self.checked_feeds = feeds.len();
            let tail_bytes = feeds.iter().map(|feed| feed.info.bytes_max).sum::<u64>().min(TAILS_BYTES_MAX);
            let limits = log.core().limits();
            memory_check::warn_of_tails(limits.index_bytes() + limits.table_bytes(), tail_bytes);
        }
        let leading = feeds.iter().filter(|_| counts.leads.get() == 1);
        let causes: Vec<_> = leading.flat_map(|feed| causes_in(feed, log.has_fitted_tails(), now.wall_ms)).collect();
        let before = self.report.get();
        let known: BTreeSet<_> = before.causes.iter().map(|(alarm, feed, cause)| (alarm.name(), feed, cause)).collect();
        let causes_by_name = causes.iter().map(|(alarm, feed, cause)| (alarm.name(), feed, cause));
        for (alarm, feed, cause) in causes_by_name.filter(|cause| !known.contains(cause)) {
            match cause {
                Cause::Holder(name) => {
                    let holder = seriatim_core::text::escape(name.as_str());
                    warn!(%feed, %holder, "this holder causes the alarm {alarm}");
                }
                Cause::Tail(cause) => warn!(%feed, "this feed's tail causes the alarm {alarm}: {cause}"),
            }
        }
        let report =
            Arc::new(FeedReport { feeds, counts: log.feed_counts(), waiting_follows, causes, wall_ms: now.wall_ms });
        self.report.set(report.clone());
        for alarm in ALARMS {
            alarms::set(counts, alarm, report.causes.iter().any(|(active, ..)| *active == alarm));
        }
        alarms::set(counts, AlarmInfo::HISTORY_DAMAGED, report.feeds.iter().any(|feed| feed.history.is_damaged));
        alarms::set(counts, AlarmInfo::HISTORY_INCOMPLETE, report.feeds.iter().any(|feed| feed.history.is_incomplete));
    }
}

fn causes_in(feed: &FeedStatus, is_fitted: bool, wall_ms: u64) -> impl Iterator<Item = (AlarmInfo, FeedId, Cause)> {
    let (used, max) = (feed.used_bytes, feed.info.bytes_max);
    // A tail rarely reaches its limit exactly: it is full once the next piece may not fit.
    let is_full = max.saturating_sub(used) <= (PIECE_BYTES_MAX as u64).min(max / 8);
    let levels = [(AlarmInfo::TAIL_FULL, is_full), (AlarmInfo::TAIL_HALF_FULL, used >= max / 2)];
    let is_keeping_up = move |store: &StoreName| {
        let is_recent = |holder: &HolderInfo| wall_ms.saturating_sub(holder.oldest_ms) < FITTED_TAIL_LAG_MS;
        is_fitted && feed.info.holders.iter().any(|holder| holder.name == *store && is_recent(holder))
    };
    let filling =
        levels.into_iter().filter(|(_, holds)| *holds).filter_map(move |(alarm, _)| match feed.cause.clone()? {
            TailCause::Store(store) if is_keeping_up(&store) => None,
            TailCause::Store(store) => Some((alarm, Cause::Holder(store))),
            other => Some((alarm, Cause::Tail(other))),
        });
    // A replica that may rely on the history harms nothing by being away, as during each replacement, until that runs out.
    let absent: Vec<_> = if feed.history.mode == HistoryMode::On {
        feed.replicas_at_risk.iter().collect()
    } else {
        let long_absent = feed.absent.iter().filter(|absent| wall_ms.saturating_sub(absent.since_ms) > ABSENT_MS_MAX);
        long_absent.map(|absent| &absent.holder).collect()
    };
    let given_up = feed.history.stores.iter().filter(|store| store.has_given_up_replicas);
    let dropped = feed.info.holders.iter().filter(|holder| holder.kind == HolderKind::Dropped);
    filling
        .chain(absent.into_iter().map(|store| (AlarmInfo::REPLICAS_ABSENT, Cause::Holder(store.clone()))))
        .chain(given_up.map(|store| (AlarmInfo::REPLICA_GIVEN_UP, Cause::Holder(store.name.clone()))))
        .chain(dropped.map(|holder| (AlarmInfo::CONSUMER_DROPPED, Cause::Holder(holder.name.clone()))))
        .map(|(alarm, cause)| (alarm, feed.info.feed, cause))
}
