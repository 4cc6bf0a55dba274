//! The rules of a feed that relies on a history on disk.
//!
//! Without a history, a holder is safe only while the tail keeps its entries. With one, a consumer may be *behind the tail*: its
//! position is before the tail's start, and it reads from the history. Likewise a store releases what its primary has, and the
//! position that all its replicas have confirmed is only remembered. Whether the history still reaches such a position is the
//! leader's business; see [`crate::history_record`].

use super::holders::Holder;
use super::{Feed, Feeds};
use crate::feed::{FeedError, FeedId, FeedPosition, HistoryMode, HolderKind, HolderLimits, StoreHistory, Timeline};
use crate::history_record::{HistoryChange, HistoryRecord};
use crate::pointer::CommitNumber;

/// The size of the entries that a consumer keeps in the tail although there is a history: 64 MiB. The tail is on every member, so a
/// consumer that is this close survives a leader whose history is incomplete.
const RECENT_BYTES: u64 = HolderLimits::WITHOUT_HISTORY.bytes;

impl Feeds {
    /// The IDs of all feeds, in order.
    pub fn ids(&self) -> impl Iterator<Item = FeedId> {
        self.0.keys().copied()
    }

    /// How far a feed relies on its history; `None` if there is no such feed.
    pub fn history_mode(&self, feed: FeedId) -> Option<HistoryMode> {
        self.get(feed).ok().map(|feed| feed.history)
    }

    /// Whether any feed relies on its history. Such a state needs version 5 of the image.
    pub fn relies_on_history(&self) -> bool {
        self.iter().any(|(_, feed)| feed.relies_on_history())
    }

    /// The stores of a feed, each with the position that all its replicas have confirmed.
    pub fn stores(&self, feed: FeedId) -> Vec<StoreHistory> {
        let holders = self.get(feed).into_iter().flat_map(|feed| &feed.holders);
        let stores = holders.filter(|(_, holder)| matches!(holder.kind, HolderKind::Store { .. }));
        stores.map(|(name, store)| StoreHistory::new(name.clone(), store.replicated)).collect()
    }

    /// The number up to which a feed's current timeline has the same entries as `timeline`; `None` if the two are unrelated.
    pub fn shared_with(&self, feed: FeedId, timeline: Timeline) -> Option<CommitNumber> {
        let feed = self.get(feed).ok()?;
        if timeline == feed.timeline { Some(feed.last()) } else { feed.fork_of(timeline).map(|fork| fork.last) }
    }

    /// A feed's current timeline; `None` if there is no such feed.
    pub fn timeline(&self, feed: FeedId) -> Option<Timeline> {
        self.get(feed).ok().map(|feed| feed.timeline)
    }

    /// The number of a position, if it means the same in the feed's current timeline. The last commit is `csn`.
    ///
    /// # Errors
    /// If the feed or the position is not there. A position before the tail is no error.
    pub fn resolve(&self, feed: FeedId, position: FeedPosition, csn: CommitNumber) -> Result<CommitNumber, FeedError> {
        self.get(feed)?.resolve(position, csn)
    }

    /// Applies a record, and returns the number of consumers that it has dropped.
    pub(crate) fn apply_history(&mut self, record: &HistoryRecord) -> u64 {
        let Some(feed) = self.get_mut(record.feed) else { return 0 };
        let dropped = match record.change {
            HistoryChange::Mode(mode) => feed.set_history_mode(mode),
            HistoryChange::DropConsumer { ref holder, released } => match feed.holders.get_mut(holder) {
                Some(consumer) if matches!(consumer.kind, HolderKind::Consumer(_)) && consumer.released == released => {
                    consumer.kind = HolderKind::Dropped;
                    1
                }
                _ => 0,
            },
            HistoryChange::GiveUpReplicas { ref holder, replicated, replicas } => {
                if let Some(store) = feed.holders.get_mut(holder)
                    && matches!(store.kind, HolderKind::Store { .. })
                    && store.replicated == replicated
                {
                    store.set_replicas(replicas);
                }
                0
            }
        };
        feed.trim();
        dropped
    }
}

impl Feed {
    pub(super) fn relies_on_history(&self) -> bool {
        self.history != HistoryMode::Off
    }

    pub(super) fn is_behind_tail(&self, holder: &Holder) -> bool {
        holder.released < self.tail.start
    }

    /// Whether the tail keeps a holder's entries for it.
    pub(super) fn keeps_for(&self, holder: &Holder) -> bool {
        match holder.kind {
            HolderKind::Store { .. } => true,
            HolderKind::Consumer(_) if self.relies_on_history() => {
                !self.is_behind_tail(holder) && self.tail.end_offset - holder.offset <= RECENT_BYTES
            }
            HolderKind::Consumer(_) => true,
            HolderKind::Dropped => false,
        }
    }

    /// Returns the number of consumers that are dropped, because nothing has their entries any more.
    pub(super) fn set_history_mode(&mut self, mode: HistoryMode) -> u64 {
        let gains_history = !self.relies_on_history() && mode != HistoryMode::Off;
        self.history = mode;
        let mut dropped = 0;
        for holder in self.holders.values_mut() {
            match holder.kind {
                HolderKind::Consumer(limits) if gains_history => {
                    holder.kind = HolderKind::Consumer(limits.with_history());
                }
                HolderKind::Consumer(_) if mode == HistoryMode::Off && holder.released < self.tail.start => {
                    holder.kind = HolderKind::Dropped;
                    dropped += 1;
                }
                HolderKind::Consumer(limits) if mode == HistoryMode::Off => {
                    holder.kind = HolderKind::Consumer(limits.without_history());
                }
                HolderKind::Store { .. } if mode == HistoryMode::Off => holder.replicated = holder.released,
                _ => {}
            }
        }
        dropped
    }
}
