//! A feed that continues the feed of a lost sequencer, from the entries and the holders that a backup of tables has.
//!
//! The stores are filled from the same backup, and so hold no entry. The consumers' entries pass through the tail, which
//! keeps the recent ones as it does for a running feed. The history gets all of them.

use std::sync::Arc;

use super::tail::{Head, Tail};
use super::{Feed, Feeds};
use crate::feed::{FeedId, FeedPosition, HistoryMode, HolderKind};
use crate::pointer::CommitNumber;
use crate::store::StoreName;

/// The feed that a restored sequencer goes on with. Not a stable API.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct ContinuedFeed {
    /// The ID of the new feed.
    pub feed: FeedId,
    /// The stores of the restored database.
    pub stores: Vec<StoreName>,
    /// The original's timeline, and the commit after which the new feed gets every entry.
    pub start: FeedPosition,
    /// The last commit that the restored database has.
    pub end: CommitNumber,
    /// The holders of the original's readers, each with the commit up to which it has released the entries.
    pub readers: Vec<(StoreName, HolderKind, CommitNumber)>,
}

impl Feeds {
    /// Adds the feed, without its entries. A reader whose entries begin before the start is dropped.
    pub(crate) fn continue_feed(&mut self, continued: &ContinuedFeed) {
        let start = continued.start;
        let mut feed =
            Feed { timeline: start.timeline, tail: Tail::after(start.csn), ..Feed::new(continued.feed, &[]) };
        for (name, kind, released) in &continued.readers {
            let kind = if *released < start.csn { HolderKind::Dropped } else { *kind };
            feed.holders.insert(name.clone(), feed.holder_at(kind, continued.end.min(*released)));
        }
        for name in &continued.stores {
            feed.holders.insert(name.clone(), feed.holder_at(HolderKind::Store { replicas: 0 }, start.csn));
        }
        feed.set_history_mode(HistoryMode::On);
        Arc::make_mut(&mut self.0).insert(continued.feed, Arc::new(feed));
    }
}

impl Feed {
    /// Moves the stores past an entry that was just added at `offset`, and also the readers that had processed the entry.
    pub(crate) fn pass_restored_entry(&mut self, head: &Head<&str>, offset: u64) {
        for holder in self.holders.values_mut() {
            if holder.is_store() {
                holder.released = head.csn;
                holder.replicated = head.csn;
            }
            if holder.released >= head.csn {
                holder.offset = self.tail.end_offset;
            } else if holder.offset == offset {
                holder.oldest_ms = head.at_ms;
            }
        }
        self.trim();
    }
}
