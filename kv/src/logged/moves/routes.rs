//! One process's copy of the map, by the numbers of its stores.
//!
//! It is a hint, and may be of any age. Any whole copy of a partition gives right reads, whether or not the map still has it there,
//! and every other copy has a header that no client accepts. So a client asks for the map only after a failure, and before a release.
//!
//! A writer holds the mutex, stores the places, and then raises `changes` with release order. A caller that acquires `changes`
//! before its reads, and finds it the same after it has learned the current map, has used that map throughout.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use seriatim_core::StoreName;
use seriatim_core::feed::{FeedError, FeedInfo};

use super::map::Map;
use crate::error::Error;
use crate::logged::io::{Io, feed_info};
use crate::logged::{Logged, lock};
use crate::store::partitions::Partition;

pub(crate) struct Routes {
    places: Box<[AtomicUsize]>,
    changes: AtomicU64,
    known: Mutex<Known>,
    /// What it began with, for a forked child, which must not take the mutex.
    pub first: (Vec<StoreName>, Arc<Map>),
}

struct Known {
    map: Arc<Map>,
    /// The stores that are listed, or have been members.
    numbers: BTreeMap<StoreName, usize>,
}

impl Routes {
    /// `listed` has the name in the map of each listed store, and `unlisted` numbers the other members.
    pub fn new(listed: Vec<StoreName>, map: Arc<Map>, unlisted: impl Fn(&StoreName) -> usize) -> Routes {
        let known = Mutex::new(Known { map: Arc::clone(&map), numbers: listed.iter().cloned().zip(0..).collect() });
        let places = map.places.iter().map(|_| AtomicUsize::new(0)).collect();
        let routes = Routes { places, changes: AtomicU64::new(0), known, first: (listed, Arc::clone(&map)) };
        routes.install(&mut lock(&routes.known), map, unlisted);
        routes
    }

    fn install(&self, known: &mut Known, map: Arc<Map>, unlisted: impl Fn(&StoreName) -> usize) {
        for store in &map.stores {
            known.numbers.entry(store.clone()).or_insert_with(|| unlisted(store));
        }
        self.places
            .iter()
            .zip(&map.places)
            .for_each(|(place, store)| place.store(known.numbers[store], Ordering::Relaxed));
        known.map = map;
        self.changes.fetch_add(1, Ordering::Release);
    }
}

impl Logged {
    /// The number of the store that has a partition. The next call may return another.
    #[inline]
    pub fn store_of(&self, partition: Partition) -> usize {
        self.routes.places[usize::from(partition)].load(Ordering::Relaxed)
    }

    /// The partitions of a store, ascending. There may be none.
    pub fn partitions_in(&self, store: usize) -> Vec<Partition> {
        (0..self.routes.places.len() as Partition).filter(|partition| self.store_of(*partition) == store).collect()
    }

    /// The numbers of the members, in the order of their names.
    pub fn members(&self) -> Vec<usize> {
        let known = lock(&self.routes.known);
        known.map.stores.iter().map(|store| known.numbers[store]).collect()
    }

    /// The name that a store has, or would have, in the map.
    pub(crate) fn name_of(&self, store: usize) -> StoreName {
        let known = lock(&self.routes.known);
        known.numbers.iter().find(|(_, number)| **number == store).expect("a store has a name").0.clone()
    }

    pub(crate) fn number_of(&self, io: &impl Io, store: &StoreName) -> usize {
        *lock(&self.routes.known).numbers.entry(store.clone()).or_insert_with(|| io.unlisted(store))
    }

    /// Asks the sequencer for the feed and its map, and routes by that map from now on.
    pub async fn learn_map(&self, io: &impl Io) -> Result<(FeedInfo, Arc<Map>), Error> {
        let feed = self.manifest.feed();
        let info = feed_info(io, feed).await?.ok_or(FeedError::UnknownFeed(feed))?;
        let mut known = lock(&self.routes.known);
        if known.map.id != info.map.id {
            self.routes.install(&mut known, Arc::new(Map::of(&self.manifest, &info.map)?), |store| io.unlisted(store));
        }
        Ok((info, Arc::clone(&known.map)))
    }

    /// The value to pass to [`Logged::reroute`]. Take it before looking up a store.
    #[inline]
    pub(crate) fn routing(&self) -> u64 {
        self.routes.changes.load(Ordering::Acquire)
    }

    /// Returns the error of a call, unless an old map may have caused it. The caller then tries again.
    pub(crate) async fn reroute(&self, io: &impl Io, routing: u64, error: Error) -> Result<(), Error> {
        if !matches!(error, Error::Store(_) | Error::Mismatch(_)) {
            return Err(error);
        }
        match self.learn_map(io).await {
            Ok(_) if self.routing() != routing => Ok(()),
            // A mismatch is certain only by the current map.
            Err(unanswered @ Error::Transport(_)) if error.mismatch().is_some() => Err(unanswered),
            _ => Err(error),
        }
    }
}
