//! The part of the feed that a restore brings back: the readers' places, and the entries that they had not processed.

use seriatim_core::feed::{FeedId, FeedPiece, FeedPosition, HOLDERS_MAX, HolderKind};
use seriatim_core::{CommitNumber, ContinuedFeed, StoreName};
use seriatim_kv::BoxError;
use seriatim_kv::backup::timeline_in_copy;

use crate::blocks::{BlockReader, Record};
use crate::catalog::{EntriesFile, Stretch};
use crate::files::Damaged;
use crate::holders::{Holders, Place};
use crate::location::Location;

/// The feed comes back with this many commits before the slowest holder, for followers that have no holder.
const FURTHER_COMMITS: u64 = 100_000;

/// The feed up to one moment of a backup.
pub struct SavedFeed {
    location: Location,
    /// The files have every entry after `start`, up to `end`.
    start: FeedPosition,
    end: u64,
    files: Vec<EntriesFile>,
    /// `None` in format 2. A consumer then finds its place in the tables, and so gets all entries that the backup has.
    holders: Option<Holders>,
}

impl SavedFeed {
    /// The feed up to the commit `end`. The files with entries after `verified_after` are known to be intact up to there.
    /// Of the earlier files, the feed leaves out a damaged one and all before it.
    pub(super) fn verify(
        location: &Location,
        stretch: &Stretch,
        holders: Option<Holders>,
        (verified_after, end): (u64, u64),
    ) -> Result<SavedFeed, BoxError> {
        let wanted_after = holders.as_ref().map_or(0, Holders::needed_after).saturating_sub(FURTHER_COMMITS);
        let mut start = stretch.start.max(wanted_after).min(end);
        for file in stretch.entries.iter().rev().filter(|file| file.last.commit <= verified_after) {
            if file.last.commit <= start {
                break;
            }
            match BlockReader::new(location, &file.blocks).read_records(&mut |_| Ok(true)) {
                Err(error) if error.is::<Damaged>() => start = file.last.commit,
                read => drop(read?),
            }
        }
        let files = stretch.entries.iter().filter(|file| file.last.commit > start && file.first.commit <= end);
        let (location, files) = (location.clone(), files.cloned().collect());
        Ok(SavedFeed { location, start: stretch.position(start), end, files, holders })
    }

    /// The feed for a database that does not replace the original.
    pub fn for_copy(mut self) -> SavedFeed {
        self.start.timeline = timeline_in_copy(self.start.timeline);
        self
    }

    fn places(&self) -> impl Iterator<Item = &Place> {
        self.holders.iter().flat_map(|holders| &holders.places)
    }

    /// The names of the holders that can go on beside these stores, and of those that cannot.
    pub fn kept_and_lost_holders(&self, stores: &[StoreName]) -> (Vec<String>, Vec<String>) {
        let readers = self.readers_beside(stores);
        let is_restored = |place: &Place| readers.iter().any(|(name, ..)| name.as_str() == place.name);
        let live = self.places().filter(|place| !place.is_dropped);
        let (kept, lost) = live.partition(|place| is_restored(place) && place.released >= self.start.csn.0);
        let names = |places: Vec<&Place>| places.into_iter().map(|place| place.name.clone()).collect();
        (names(kept), names(lost))
    }

    /// The holders for which a feed has a name and room. Stores have holders too, which come first.
    fn readers_beside(&self, stores: &[StoreName]) -> Vec<(StoreName, HolderKind, CommitNumber)> {
        let readers = self.places().filter_map(Place::holder).filter(|(name, ..)| !stores.contains(name));
        readers.take(HOLDERS_MAX.saturating_sub(stores.len())).collect()
    }

    /// The feed as the sequencer of the restored database `feed` takes it.
    pub fn continued_as(&self, feed: FeedId, stores: Vec<StoreName>) -> ContinuedFeed {
        let readers = self.readers_beside(&stores);
        ContinuedFeed { feed, stores, start: self.start, end: CommitNumber(self.end), readers }
    }

    /// At least the size of the entries that holders need.
    pub fn held_bytes(&self) -> u64 {
        let needed_after = self.holders.as_ref().map_or(u64::MAX, Holders::needed_after);
        self.files.iter().filter(|file| file.last.commit > needed_after).map(|file| file.blocks.raw_bytes).sum()
    }

    /// Passes the entries to `each`, in order.
    pub fn read(&self, each: &mut dyn FnMut(&FeedPiece)) -> Result<(), BoxError> {
        for file in &self.files {
            BlockReader::new(&self.location, &file.blocks).read_records(&mut |record| {
                let Record::Entry(entry) = record else { return Ok(true) };
                if entry.csn > self.start.csn && entry.csn.0 <= self.end {
                    each(&entry);
                }
                Ok(entry.csn.0 < self.end)
            })?;
        }
        Ok(())
    }
}
