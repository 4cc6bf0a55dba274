//! The first start of a copied data directory, at which its feeds fork.
//!
//! The log records it as the removal of a bookmark that never exists. So it needs no new format, and every replay forks alike.

use super::Published;
use crate::event::Event;
use crate::feeds::{ForkPoint, SETTLED_OF_COPY};
use crate::store::{StoreName, own_bookmark};

const ORIGINAL: &str = "original-directory";

impl Published {
    /// The event that starts a timeline in every feed. It follows the [`Event::Start`] of a copy's first run, whose boot token
    /// determines the timelines.
    pub fn copy_event<Ids>() -> Event<Ids> {
        Event::StoreRemoved { name: own_bookmark(ORIGINAL) }
    }

    pub(super) fn fork_feeds_if_copied(&mut self, removed: &StoreName) {
        if *removed == own_bookmark(ORIGINAL) {
            let shared = ForkPoint { csn: self.csn, settled: SETTLED_OF_COPY, feeds: self.feeds().clone() };
            self.feeds.feeds.fork(self.boot, &shared, &[]);
        }
    }
}
