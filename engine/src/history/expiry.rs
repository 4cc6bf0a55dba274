//! Chooses the files that go. Whole files expire, oldest first, so an entry stays a little longer than its age limit.

use seriatim_core::feed::FeedId;
use seriatim_wal::DiskSpace;

use super::catalog::{Catalog, LimitedConsumer, Unused};
use super::file::HistoryFile;

/// The history leaves a quarter of its file system free, or this much if that is less: 2 GiB. That is room for the log's next
/// segments and for an image with full tails.
const FREE_BYTES_MIN: u64 = 2 << 30;

/// The bytes that the history should give back to the file system.
pub(super) fn shortfall(space: DiskSpace) -> u64 {
    FREE_BYTES_MIN.min(space.total_bytes / 4).saturating_sub(space.free_bytes)
}

impl Catalog {
    /// Takes the next file that is due out of the catalog. With `lacks_space` every file is due, and then the queue.
    pub(super) fn take_expired(&mut self, lacks_space: bool) -> Option<Unused> {
        let is_too_large = self.bytes() > self.settings.bytes_max;
        let is_too_old = |time| self.age_ms(time) > self.settings.age_ms_max;
        let is_due = |file: &Unused| lacks_space || is_too_large || file.unreadable_at.is_none_or(is_too_old);
        if let Some(at) = self.unused.iter().position(is_due) {
            return Some(self.unused.remove(at));
        }
        let is_pinned = |file: &HistoryFile| self.pins.get(&file.id.feed).is_some_and(|pin| file.last > *pin);
        let is_due = |file: &&HistoryFile| {
            !file.is_within_entry && (lacks_space || (!is_pinned(file) && (is_too_large || self.has_aged(file))))
        };
        let oldest_of_each = self.feeds.values().filter_map(|feed| feed.files.front());
        let oldest = oldest_of_each.filter(is_due).min_by_key(|file| file.last_time).copied();
        let Some(file) = oldest else {
            return if lacks_space { self.drop_all_for_space() } else { None };
        };
        let has_aged = self.has_aged(&file);
        if lacks_space {
            self.note_giving_way();
        }
        let feed = self.feeds.get_mut(&file.id.feed)?;
        feed.files.pop_front();
        feed.start = feed.start.max(file.last);
        feed.expired_to = file.last;
        if has_aged {
            feed.aged_to = file.last;
        }
        Some(Unused::of(&file))
    }

    /// Whether a file is older than the history's limit, and than the limit of every consumer that needs it.
    fn has_aged(&self, file: &HistoryFile) -> bool {
        let needs_file = |consumer: &&LimitedConsumer| consumer.feed == file.id.feed && consumer.released < file.last;
        let limits = self.limited_consumers.iter().filter(needs_file).map(|consumer| consumer.age_ms_max);
        self.age_ms(file.last_time) > limits.fold(self.settings.age_ms_max, u64::max)
    }

    /// Drops the blocks that the disk has no space for. Returns a file that has the first pieces of one of their entries.
    fn drop_all_for_space(&mut self) -> Option<Unused> {
        while let Some(feed) = self.queue.front().map(|queued| queued.feed) {
            self.note_giving_way();
            self.expire_all_of(feed);
        }
        self.unused.pop()
    }

    fn expire_all_of(&mut self, id: FeedId) {
        let feed = self.feeds.entry(id).or_default();
        let last = feed.last;
        feed.expired_to = last;
        self.restart(id, last);
    }

    fn note_giving_way(&mut self) {
        if !self.has_given_way() {
            warn!("the disk is nearly full, so the history of feeds gives up its oldest entries before they expire");
        }
        self.gave_way_at = Some(self.now);
    }
}
