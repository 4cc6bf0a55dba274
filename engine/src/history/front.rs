//! The part of the catalog that lets a member's history grow at its front; see `transfer.rs`.

use seriatim_core::CommitNumber;
#[cfg(feature = "cluster")]
use seriatim_core::feed::FeedId;

use super::catalog::{Catalog, FeedHistory, Unused};
use super::file::HistoryFile;

impl FeedHistory {
    /// The entry with which an older file must end. A damaged file is replaced as a whole.
    fn front(&self) -> CommitNumber {
        let damaged = self.files.iter().find(|file| file.after < self.start && self.start <= file.last);
        damaged.map_or(self.start, |file| file.last)
    }
}

impl Catalog {
    /// The older entries of a feed that this history should get, if it lacks any that its limits have room for. The range has the
    /// last entry that it lacks, and the entries up to the end of that one's file.
    #[cfg(feature = "cluster")]
    pub(super) fn wanted(
        &mut self,
        id: FeedId,
        tail_start: CommitNumber,
    ) -> Option<std::ops::RangeInclusive<CommitNumber>> {
        // The files before a damage serve nobody, and the fetched ones replace them.
        let unserved = |feed: &FeedHistory| -> u64 {
            feed.files.iter().filter(|file| file.after < feed.start).map(|file| file.bytes).sum()
        };
        let bytes = self.bytes() - self.feeds.get(&id).map_or(0, unserved);
        let has_room = bytes + self.settings.file_bytes() < self.settings.bytes_max;
        if !has_room || self.is_failing || self.has_given_way() {
            return None;
        }
        // A feed that has had no entry since an image has no history yet, or one that ends too early.
        if self.feeds.get(&id).is_none_or(|feed| feed.last < tail_start) && tail_start > CommitNumber(0) {
            self.restart(id, tail_start);
        }
        let feed = self.feeds.get(&id)?;
        let oldest = feed.files.iter().find(|file| file.after >= feed.start);
        let is_old = oldest.is_some_and(|oldest| self.age_ms(oldest.first_time) > self.settings.age_ms_max);
        (feed.start > feed.expired_to && !is_old).then(|| feed.start..=feed.front())
    }

    /// The file that has an entry, and the start of the feed's history.
    #[cfg(feature = "cluster")]
    pub(super) fn file_with(&self, id: FeedId, entry: CommitNumber) -> Option<(HistoryFile, CommitNumber)> {
        let feed = self.feeds.get(&id)?;
        feed.files.iter().find(|file| file.after < entry && entry <= file.last).map(|file| (*file, feed.start))
    }

    /// Puts a sealed file at the front of its feed's history, unless that has changed since the file was asked for.
    pub(super) fn prepend(&mut self, file: HistoryFile) {
        let fitting =
            self.feeds.get_mut(&file.id.feed).filter(|feed| feed.front() == file.last && file.after < feed.start);
        let Some(feed) = fitting else { return self.unused.push(Unused::of(&file)) };
        while let Some(replaced) = feed.files.pop_front_if(|replaced| replaced.last <= file.last) {
            self.unused.push(Unused::of(&replaced));
        }
        feed.files.push_front(file);
        feed.start = file.after;
    }
}
