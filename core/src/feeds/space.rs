//! How the feeds share [`TAILS_BYTES_MAX`].
//!
//! Stores and staged pieces cannot be dropped, so the leader admits them. A feed may take no more than it leaves free: a stuck one
//! stops at half of what the others have left, and the rest still serves them. Consumers use whatever is unused, and replay drops
//! them when it is needed. The bound is a constant, so that every member drops the same ones.

use super::{Feed, Feeds};
use crate::feed::{FeedId, TAILS_BYTES_MAX, TailCause};
use crate::store::StoreName;

/// What counts against the limit of a feed.
#[derive(Clone, Copy)]
pub(crate) struct Usage<'a> {
    pub(crate) feed: FeedId,
    /// The store that holds most, and the size that it holds.
    pub(crate) slowest: Option<&'a StoreName>,
    pub(crate) held: u64,
    pub(crate) staged: u64,
}

impl Usage<'_> {
    pub(crate) fn bytes(&self) -> u64 {
        self.held + self.staged
    }

    /// The feed's limit while all feeds together use `total`. `tail_bytes_max` is the sequencer's setting.
    pub(crate) fn limit(&self, total: u64, tail_bytes_max: u64) -> u64 {
        tail_bytes_max.min(TAILS_BYTES_MAX.saturating_sub(total - self.bytes()) / 2)
    }

    /// The main reason for a lack of space. Another feed is one only if the feeds have lowered the limit.
    pub(crate) fn cause<'a>(&self, all: impl Iterator<Item = Usage<'a>>, is_lowered: bool) -> Option<TailCause> {
        let fuller = all.filter(|other| is_lowered && other.feed != self.feed && other.bytes() > 2 * self.bytes());
        match fuller.max_by_key(Usage::bytes) {
            Some(fullest) => Some(TailCause::OtherFeed(fullest.feed)),
            None if self.staged > self.held => Some(TailCause::Staged),
            None => self.slowest.cloned().map(TailCause::Store),
        }
    }
}

impl Feed {
    pub(super) fn usage(&self, feed: FeedId) -> Usage<'_> {
        let (slowest, offset) = self.slowest_store().unzip();
        Usage { feed, slowest, held: offset.map_or(0, |offset| self.end_offset() - offset), staged: self.staged_size }
    }

    /// The size of the entries that only consumers hold.
    fn optional_size(&self, feed: FeedId) -> u64 {
        self.tail.size() - self.usage(feed).held
    }
}

impl Feeds {
    /// The size of all tails and staged pieces, which is about what they take in an image.
    pub fn size(&self) -> u64 {
        self.iter().map(|(_, feed)| feed.tail.size() + feed.staged_size).sum()
    }

    pub(super) fn usages(&self) -> impl Iterator<Item = Usage<'_>> {
        self.iter().map(|(id, feed)| feed.usage(id))
    }

    /// For each feed, in the order of [`Feeds::list`]: the size that counts against its limit, and what mainly fills it.
    pub fn fills(&self, tail_bytes_max: u64) -> Vec<(u64, Option<TailCause>)> {
        let all: Vec<_> = self.usages().collect();
        let total = all.iter().map(Usage::bytes).sum();
        let is_lowered = |usage: &Usage<'_>| usage.limit(total, tail_bytes_max) < tail_bytes_max;
        all.iter().map(|usage| (usage.bytes(), usage.cause(all.iter().copied(), is_lowered(usage)))).collect()
    }

    /// See [`Published::move_laggards_to_history`](crate::Published::move_laggards_to_history).
    pub(crate) fn move_laggards_to_history(&mut self, lag_bytes_max: u64) -> bool {
        let has_laggards = |(id, feed): &(FeedId, &Feed)| {
            feed.tail.size() > lag_bytes_max && feed.relies_on_history() && feed.optional_size(*id) > 0
        };
        let mut has_trimmed = false;
        for id in Vec::from_iter(self.iter().filter(has_laggards).map(|(id, _)| id)) {
            has_trimmed |= self.get_mut(id).into_iter().any(|feed| feed.trim_laggards(lag_bytes_max));
        }
        has_trimmed
    }

    /// Drops consumers, first those that alone keep most, until the feeds are within their bound. Returns their number.
    pub(crate) fn drop_consumers_over_bound(&mut self) -> u64 {
        let mut dropped = 0;
        while self.size() > TAILS_BYTES_MAX
            && let Some((1.., id)) = self.iter().map(|(id, feed)| (feed.optional_size(id), id)).max()
            && let Some(feed) = self.get_mut(id)
        {
            dropped += feed.drop_slowest_consumers();
        }
        dropped
    }
}
