//! Injected bugs of the history; see [`crate::testing`].

use std::sync::Arc;

use seriatim_core::{Published, Recorded};

use super::History;
use crate::testing::BugFlags;

impl History {
    /// Tampers with the blocks that the state has recorded, and with the time.
    pub fn inject(&mut self, on: &BugFlags, published: &mut Published) {
        let Some(shared) = self.shared.clone() else { return };
        if on.history_block_lost {
            published.take_all_recorded();
        }
        if on.history_gap_hidden && published.csn().0.is_multiple_of(8) {
            for lost in published.take_all_recorded() {
                if let Recorded::Block(feed, block) = lost {
                    shared.catalog().feeds.entry(feed).or_default().last = block.range.last;
                }
            }
        }
        let mut catalog = shared.catalog();
        if on.history_damage_served
            && let Some(queued) = catalog.queue.back_mut().and_then(Arc::get_mut)
            && let Some(byte) = queued.block.payload.last_mut()
        {
            *byte = !*byte;
        }
        if on.history_expires_early {
            let now = catalog.now.plus_ms(catalog.settings.age_ms_max / 4);
            catalog.advance_time(now);
        }
    }
}
