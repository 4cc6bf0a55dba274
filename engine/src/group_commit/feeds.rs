//! Requests about feeds, other than commits.
//!
//! A change is judged at its place in the log, by the code that applies its record, so no earlier unpublished change can make its
//! answer wrong or its record unreplayable. The answer is known once the record is durable. Only while no change is unpublished does
//! the published state answer a request that would have no effect, and nothing is written then.
//!
//! On a small machine, a standalone sequencer drops the entries of lagging consumers from the tail without a record. A replay then has
//! a longer tail, and could accept a remap that this run has refused for a position before the tail. So once such entries are
//! dropped, a remap with a position is logged only if nothing unpublished can take that position out of the tail. No entry is
//! dropped without a record until the remap is published.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};

use seriatim_core::feed::{FeedError, FeedId, FeedInfo, FeedLimit, FeedReply, FeedRequest, FeedWrites, Follow};
use seriatim_core::feed::{FeedPosition, HistoryInfo, HistoryMode, HolderKind, HolderLimits, Release, TailCause};
use seriatim_core::{
    FeedChange, FeedCounts, Feeds, Full, HolderChange, LimitsError, Published, StoreName, WritePointer,
};
use seriatim_wal::Storage;

use super::GroupCommit;
use crate::clock::Now;
use crate::decide::{Answer, Due, committed, not_in_progress, refusal_of_feed};
use crate::history::{HistoryRead, Located, locate};
use crate::options::FeedSettings;

/// The part of the largest record that is left for the framing of a replicated group.
const GROUP_FRAMING_BYTES: usize = 1024;

type Reply = Result<FeedReply, FeedError>;

/// The answer to a [`FeedRequest`].
#[derive(Debug)]
pub enum FeedAnswer {
    /// Known when the request was decided.
    Known(Reply),
    /// Set when the request's record is published.
    Logged(Arc<OnceLock<Reply>>),
    /// This transaction is not open. The published state says how it ended.
    Ended(WritePointer),
}

impl FeedAnswer {
    /// The final answer, once it is due.
    pub fn resolve(self, published: &Published) -> Reply {
        self.try_resolve().unwrap_or_else(|tx| Ok(not_in_progress(published, tx)?))
    }

    /// The final answer, or the transaction that must be looked up.
    pub(crate) fn try_resolve(self) -> Result<Reply, WritePointer> {
        match self {
            FeedAnswer::Known(reply) => Ok(reply),
            // Only an injected bug releases a ticket without publishing its record. Every request can be repeated.
            FeedAnswer::Logged(reply) => Ok(reply.get().cloned().unwrap_or(Err(Full::EventRing.into()))),
            FeedAnswer::Ended(tx) => Err(tx),
        }
    }
}

/// A feed, for monitoring.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FeedStatus {
    /// Its state.
    pub info: FeedInfo,
    /// What counts against its limit: the entries that its slowest store holds, and staged pieces.
    pub used_bytes: u64,
    /// What mainly fills it.
    pub cause: Option<TailCause>,
    /// The stores whose last release not all replicas have confirmed.
    pub absent: Vec<AbsentReplicas>,
    /// Its history.
    pub history: HistoryInfo,
    /// The stores that have a replica which is behind by half of the history, or more.
    pub replicas_at_risk: Vec<StoreName>,
}

/// A store whose releases too few replicas confirm.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AbsentReplicas {
    /// The store.
    pub holder: StoreName,
    /// The replicas that confirmed its last release.
    pub confirmed: u32,
    /// The recorded number.
    pub replicas: u32,
    /// The first such release since a confirmed one, in ms since the Unix epoch.
    pub since_ms: u64,
}

/// What a run remembers of requests.
#[derive(Default)]
pub(super) struct FeedRequests {
    /// The places for the answers of the unpublished changes, in the order of their records.
    unpublished: VecDeque<Arc<OnceLock<Reply>>>,
    /// The number of those changes up to and including the last remap with a position.
    unpublished_to_remap: usize,
    /// Whether this run has dropped entries without a record.
    has_trimmed: bool,
    absent: BTreeMap<(FeedId, StoreName), AbsentReplicas>,
    unconfirmed_releases: u64,
}

impl FeedRequests {
    /// Call it before a group is applied.
    #[inline]
    pub fn expect_answers(&self, published: &mut Published) {
        if !self.unpublished.is_empty() {
            published.keep_feed_answers();
        }
    }

    /// Call it afterwards.
    #[inline]
    pub fn deliver_answers(&mut self, published: &mut Published, settings: &FeedSettings) {
        if !self.unpublished.is_empty() {
            let answers = published.take_feed_answers();
            self.unpublished_to_remap = self.unpublished_to_remap.saturating_sub(answers.len());
            for (place, answer) in self.unpublished.drain(..answers.len()).zip(answers) {
                place.get_or_init(|| with_limit(answer, published.feeds(), settings));
            }
        }
    }

    /// Drops the entries that only consumers hold which are more than `lag_bytes_max` behind, unless a remap needs the tail's start.
    pub fn trim_laggards(&mut self, published: &mut Published, lag_bytes_max: u64) {
        if self.unpublished_to_remap == 0 {
            self.has_trimmed |= published.move_laggards_to_history(lag_bytes_max);
        }
    }

    /// The replicas that confirmed a store's last release, if some did not. Otherwise 0, from which the next release raises the
    /// recorded number.
    pub fn confirming_replicas(&self, feed: FeedId, store: &StoreName) -> u32 {
        self.absent.get(&(feed, store.clone())).map_or(0, |absent| absent.confirmed)
    }

    /// Adds the absent replicas, which the published state does not know.
    fn with_absent(&self, mut info: FeedInfo) -> FeedInfo {
        for holder in &mut info.holders {
            if let HolderKind::Store { replicas } = holder.kind
                && let Some(absent) = self.absent.get(&(info.feed, holder.name.clone()))
            {
                holder.absent_replicas = replicas.saturating_sub(absent.confirmed);
            }
        }
        info
    }

    /// Tracks which stores lack replicas, by the published number.
    fn note(&mut self, published: &Published, feed: FeedId, change: &FeedChange, now: Now) {
        let (holder, confirmed, seen) = match *change {
            FeedChange::Remove => return self.absent.retain(|(of, _), _| *of != feed),
            FeedChange::Remap(ref remap) => {
                return self.absent.retain(|(of, store), _| *of != feed || remap.stores.contains(store));
            }
            FeedChange::Holder(ref holder, HolderChange::Release { confirmed, replicas, .. }) => {
                (holder, confirmed, replicas)
            }
            FeedChange::Holder(ref holder, HolderChange::SetReplicas(replicas)) => {
                self.absent.retain(|(of, store), absent| (*of, store) != (feed, holder) || absent.confirmed < replicas);
                return;
            }
            _ => return,
        };
        let Some(replicas) = published.feeds().replicas(feed, holder).map(|recorded| recorded.max(seen)) else {
            return;
        };
        let since_ms = self.absent.remove(&(feed, holder.clone())).map_or(now.wall_ms, |before| before.since_ms);
        if confirmed < replicas {
            self.unconfirmed_releases += 1;
            let absent = AbsentReplicas { holder: holder.clone(), confirmed, replicas, since_ms };
            self.absent.insert((feed, holder.clone()), absent);
        }
    }
}

/// Adds the limit of a tail, which the published state does not know.
fn with_limit(mut reply: Reply, feeds: &Feeds, settings: &FeedSettings) -> Reply {
    if let Ok(FeedReply::Feeds(created)) = &mut reply
        && let [info] = &mut created[..]
    {
        let current = feeds.list(Some(info.feed), settings.tail_bytes_max).pop();
        info.bytes_max = current.map_or(settings.tail_bytes_max, |current| current.bytes_max);
    }
    reply
}

/// The limits that a consumer gets.
fn consumer_limits(asked: Option<HolderLimits>, max: HolderLimits) -> Result<HolderLimits, FeedError> {
    let limits = asked.unwrap_or(max);
    let pairs = [(FeedLimit::HolderAge, limits.age_ms, max.age_ms), (FeedLimit::HolderBytes, limits.bytes, max.bytes)];
    let over = pairs.into_iter().find(|(_, value, max)| value > max);
    over.map_or(Ok(limits), |(what, value, max)| Err(FeedError::OverLimit { what, value, max }))
}

impl<S: Storage> GroupCommit<S> {
    /// Sets the limits of feeds, for this run and all later ones.
    ///
    /// # Errors
    /// If a size is out of range. The limits then stay as they were.
    pub fn set_feed_settings(&mut self, settings: FeedSettings) -> Result<(), LimitsError> {
        settings.check()?;
        self.settings.feeds = settings;
        let history = self.history.fitted(settings.history, settings.fitted_history_bytes);
        self.history.set_settings(history, &mut self.published);
        self.pass_feed_limits();
        Ok(())
    }

    /// Lowers [`FeedSettings::tail_bytes_max`], but not the limit of one entry. The stored settings of the history stay.
    pub(crate) fn limit_tails(&mut self, bytes: u64) {
        self.settings.feeds.entry_bytes_max = std::mem::replace(&mut self.settings.feeds.tail_bytes_max, bytes);
        self.pass_feed_limits();
    }

    /// Whether the size of tails is a default that was lowered to fit the machine.
    pub(crate) fn has_fitted_tails(&self) -> bool {
        self.settings.feeds.entry_bytes_max > self.settings.feeds.tail_bytes_max
    }

    /// Gives the limits to the decided state of this run.
    pub(super) fn pass_feed_limits(&mut self) {
        let group_bytes_max = self.log().record_bytes_max() - GROUP_FRAMING_BYTES;
        self.run.publisher.set_feed_limits(self.settings.feeds.tail_bytes_max, group_bytes_max);
        self.run.publisher.allow_entries_up_to(self.settings.feeds.entry_bytes_max);
    }

    /// Whether a follow has what it waits for, or fails.
    pub fn is_follow_due(&self, follow: &Follow) -> bool {
        self.published.feeds().is_due(follow, self.published.csn())
    }

    /// The answer to a follow, whether it is [due](Self::is_follow_due) or not.
    ///
    /// # Errors
    /// The read that gives the answer, if that is in the history.
    pub fn follow_from_memory(&self, follow: &Follow) -> Result<Reply, Box<HistoryRead>> {
        match self.locate(follow) {
            Located::Answered(answer) => Ok(answer.map(FeedReply::Page)),
            Located::InHistory(read) => Err(Box::new(read)),
        }
    }

    fn locate(&self, follow: &Follow) -> Located {
        locate(self.history.shared(), self.published.feeds(), follow, self.published.csn())
    }

    /// Decides a request about feeds. A follow is answered at once, even if that means waiting for the disk.
    pub fn feed(&mut self, request: FeedRequest, now: Now) -> Due<FeedAnswer> {
        self.decide_feed(request, now).unwrap_or_else(|error| refusal_of_feed(self, error).map(known_error))
    }

    fn decide_feed(&mut self, request: FeedRequest, now: Now) -> Result<Due<FeedAnswer>, FeedError> {
        let (feeds, csn) = (self.published.feeds(), self.published.csn());
        let known = |reply| Ok(Due::now(FeedAnswer::Known(reply)));
        let (feed, change) = match request {
            FeedRequest::List(feed) => {
                let list = feeds.list(feed, self.settings.feeds.tail_bytes_max).into_iter();
                return known(Ok(FeedReply::Feeds(list.map(|info| self.with_local_state(info)).collect())));
            }
            FeedRequest::Follow(follow) => return known(self.locate(&follow).answer().map(FeedReply::Page)),
            FeedRequest::History(feed) => {
                let info = feeds.list(Some(feed), 0).pop().ok_or(FeedError::UnknownFeed(feed));
                return known(info.map(|info| FeedReply::History(self.history_info(&info))));
            }
            FeedRequest::Repair { feed, holder, at } => return known(self.note_repair(feed, holder, at, now)),
            FeedRequest::ShortBound => return known(Ok(FeedReply::ShortBound(self.short_bound(now)))),
            FeedRequest::HoldShortBound { hold, at } => {
                let ticket = if at.is_some() { self.secure_short_hold(now) } else { None };
                let reply = FeedReply::ShortBound(self.hold_short_bound(hold, at, now));
                return Ok(Due::after(ticket, FeedAnswer::Known(Ok(reply))));
            }
            FeedRequest::Stage { tx, feed, index, bytes } => {
                return self.stage(tx, &FeedWrites { feed, staged: index, bytes: &bytes }, now);
            }
            FeedRequest::Create { feed, stores } => (feed, FeedChange::Create(stores)),
            FeedRequest::Remove(feed) => (feed, FeedChange::Remove),
            FeedRequest::Hold { feed, holder, from, limits } => {
                let limits = match self.history_mode(feed) {
                    HistoryMode::Off => consumer_limits(limits, self.settings.feeds.consumer.without_history())?,
                    _ => consumer_limits(limits, self.settings.feeds.consumer)?,
                };
                if let Some(start) = from.and_then(|from| self.start_beyond_new_holder(feed, &holder, from)) {
                    return known(Err(FeedError::BeforeTail { start }));
                }
                (feed, FeedChange::Holder(holder, HolderChange::Hold { from, limits }))
            }
            FeedRequest::Release(Release { feed, holder, to, replicas, confirmed, map }) => {
                (feed, FeedChange::Holder(holder, HolderChange::Release { to, replicas, confirmed, map }))
            }
            FeedRequest::RemoveHolder { feed, holder } => (feed, FeedChange::Holder(holder, HolderChange::Remove)),
            FeedRequest::SetReplicas { feed, holder, replicas } => {
                (feed, FeedChange::Holder(holder, HolderChange::SetReplicas(replicas)))
            }
            FeedRequest::Remap(feed, remap) => (feed, FeedChange::Remap(remap)),
            _ => return Err(FeedError::Unsupported),
        };
        self.run.feeds.note(&self.published, feed, &change, now);
        // The change is judged by the feed's mode at its place in the log.
        let is_mode_published = self.published.feeds().history_mode(feed).is_none() || self.log_history_mode(feed);
        let feeds = self.published.feeds();
        let is_all_published = self.run.feeds.unpublished.is_empty() && is_mode_published;
        let needed =
            if let FeedChange::Remap(remap) = &change { remap.gains.as_ref().map(|(_, at)| *at) } else { None };
        if is_all_published && let Some(reply) = feeds.answer_if_unchanged(feed, &change, csn) {
            return known(match with_limit(reply, feeds, &self.settings.feeds) {
                Err(FeedError::Dropped { holder, start }) => {
                    Err(FeedError::Dropped { holder, start: self.earliest_position(feed, start) })
                }
                reply => reply,
            });
        }
        let may_leave_tail = |at| !is_all_published || (self.has_unsynced() && !self.outlasts_commits(feed, at));
        if self.run.feeds.has_trimmed && needed.is_some_and(may_leave_tail) {
            return Err(Full::EventRing.into());
        }
        let is_creation = matches!(change, FeedChange::Create(_));
        let due = self.log_change(feed, change)?;
        if needed.is_some() {
            self.run.feeds.unpublished_to_remap = self.run.feeds.unpublished.len();
        }
        if is_creation {
            self.log_history_mode(feed);
        }
        Ok(due)
    }

    /// Whether the tail keeps the entries after a position for a holder that no commit can drop.
    fn outlasts_commits(&self, feed: FeedId, position: FeedPosition) -> bool {
        let Some(info) = self.published.feeds().list(Some(feed), 0).pop() else { return false };
        let is_lasting = |kind| matches!(kind, HolderKind::Store { .. } | HolderKind::Consumer(HolderLimits::NONE));
        info.holders
            .iter()
            .any(|holder| is_lasting(holder.kind) && (info.start..=position.csn).contains(&holder.released))
    }

    /// The start of a feed, if a consumer that has no live holder asks for a position before it. Replay knows only the tail, and
    /// accepts any position in a feed that relies on its history.
    fn start_beyond_new_holder(&self, feed: FeedId, name: &StoreName, from: FeedPosition) -> Option<FeedPosition> {
        let feeds = self.published.feeds();
        let (after, info) = (feeds.resolve(feed, from, self.published.csn()).ok()?, feeds.list(Some(feed), 0).pop()?);
        let is_live = info.holders.iter().any(|holder| holder.name == *name && holder.kind != HolderKind::Dropped);
        let start = self.earliest_position(feed, FeedPosition { timeline: info.timeline, csn: info.start });
        (!is_live && after < start.csn && self.history_mode(feed) != HistoryMode::Off).then_some(start)
    }

    /// Adds what only this sequencer knows to the published description of a feed.
    fn with_local_state(&self, info: FeedInfo) -> FeedInfo {
        self.with_history(self.run.feeds.with_absent(info))
    }

    fn log_change(&mut self, feed: FeedId, change: FeedChange) -> Result<Due<FeedAnswer>, FeedError> {
        self.check_open()?;
        if matches!(change, FeedChange::Remove) && !self.core().has_feed(feed) {
            return Ok(Due::after_all(self, FeedAnswer::Known(Ok(FeedReply::Done))));
        }
        let (ticket, place) = (self.run.publisher.change_feed(feed, change)?, Arc::<OnceLock<Reply>>::default());
        self.run.feeds.unpublished.push_back(place.clone());
        Ok(Due::after(ticket, FeedAnswer::Logged(place)))
    }

    fn stage(&self, tx: WritePointer, piece: &FeedWrites<'_>, now: Now) -> Result<Due<FeedAnswer>, FeedError> {
        self.check_open()?;
        Ok(match self.core().stage(now.sequencer, tx, piece)? {
            Ok(ticket) => Due::after(ticket, FeedAnswer::Known(Ok(FeedReply::Done))),
            Err(decision) => committed(self, tx, decision).map(|answer| match answer {
                Answer::Known(Err(error)) => known_error(error.into()),
                _ => FeedAnswer::Ended(tx),
            }),
        })
    }

    fn check_open(&self) -> Result<(), Full> {
        match self.is_open() {
            true => Ok(()),
            false if self.is_out_of_space() => Err(Full::Disk),
            false => Err(Full::EventRing),
        }
    }

    /// The published feeds, for monitoring. Reads no entry.
    pub fn feed_statuses(&self) -> Vec<FeedStatus> {
        let (feeds, bytes_max) = (self.published.feeds(), self.settings.feeds.tail_bytes_max);
        let status = |(info, (used_bytes, cause)): (FeedInfo, _)| {
            let absent = self.run.feeds.absent.iter().filter(|((feed, _), _)| *feed == info.feed);
            let absent = absent.map(|(_, absent)| absent.clone()).collect();
            let (history, replicas_at_risk) = (self.history_info(&info), self.stores_with_replicas_at_risk(&info));
            FeedStatus { info: self.with_local_state(info), used_bytes, cause, absent, history, replicas_at_risk }
        };
        feeds.list(None, bytes_max).into_iter().zip(feeds.fills(bytes_max)).map(status).collect()
    }

    /// Counters of feeds. They start again when an image is loaded; the unconfirmed releases, with each run.
    pub fn feed_counts(&self) -> FeedCounts {
        let mut counts = self.published.feed_counts();
        counts.unconfirmed_releases = self.run.feeds.unconfirmed_releases;
        counts
    }
}

fn known_error(error: FeedError) -> FeedAnswer {
    FeedAnswer::Known(Err(error))
}
