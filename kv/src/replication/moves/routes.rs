//! One process's copy of the map, which tells each read and write in which store a partition is.
//!
//! The copy is only a hint, and may be of any age. Any complete copy of a partition gives correct reads, whether or not
//! the map still has the partition in that store, and every incomplete copy has a header that no client accepts. So a
//! process asks the sequencer for the map only after a call to a store has failed, and before it releases entries.
//!
//! **Concurrency.** Lookups take no lock. A thread that installs a new map holds the mutex, stores the places, and then
//! raises `changes` with release order. A caller that acquires `changes` before its lookups, and finds the count
//! unchanged after it has learned the current map, has used that map throughout.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use seriatim_core::StoreName;
use seriatim_core::feed::{FeedError, FeedInfo};

use super::map::Map;
use crate::error::Error;
use crate::lock;
use crate::replication::io::{Io, feed_info};
use crate::replication::setup::manifest::Manifest;
use crate::store::partitions::Partition;

/// The assignment of partitions to stores, as far as this process knows it. A store is identified by the number under
/// which [`Io`] knows it.
pub(crate) struct Routes {
    /// For each partition, the number of its store.
    places: Box<[AtomicUsize]>,
    /// How often a map has been installed in `places`.
    changes: AtomicU64,
    known: Mutex<Known>,
    /// The names of the stores that the program passed to its `Db`, and the map with which these routes were created. A
    /// forked child process builds its own routes from this pair, because it must not take a mutex that a thread of its
    /// parent may have held.
    pub first: (Vec<StoreName>, Arc<Map>),
}

struct Known {
    map: Arc<Map>,
    /// The number of each store that the program passed to its `Db`, or whose name this process has met since, as in a
    /// map.
    numbers: BTreeMap<StoreName, usize>,
}

impl Routes {
    /// Creates the routes for a map. `listed` has, for each store that the program passed to its `Db`, the name that
    /// the map uses for that store. Its index there is the store's number. `unlisted` gives a number to any other store
    /// of the map.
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
        for (place, store) in self.places.iter().zip(&map.places) {
            place.store(known.numbers[store], Ordering::Relaxed);
        }
        known.map = map;
        self.changes.fetch_add(1, Ordering::Release);
    }

    /// The number of the store that has a partition. Partitions can move, so the next call may return another store.
    #[inline]
    pub fn store_of(&self, partition: Partition) -> usize {
        self.places[usize::from(partition)].load(Ordering::Relaxed)
    }

    /// The partitions of a store, in ascending order. A store that is joining or leaving the database may have none.
    pub fn partitions_in(&self, store: usize) -> Vec<Partition> {
        (0..self.places.len() as Partition).filter(|partition| self.store_of(*partition) == store).collect()
    }

    /// The numbers of the stores that belong to the database, in the order of their names.
    pub fn members(&self) -> Vec<usize> {
        let known = lock(&self.known);
        known.map.stores.iter().map(|store| known.numbers[store]).collect()
    }

    /// The name that the store with this number has in the map, or would have there if it joined the database.
    pub fn name_of(&self, store: usize) -> StoreName {
        let known = lock(&self.known);
        let (name, _) = known.numbers.iter().find(|(_, number)| **number == store).expect("a store has a name");
        name.clone()
    }

    /// The number of the store with this name. A store that has no number yet gets its number from `io`.
    pub fn number_of(&self, io: &impl Io, store: &StoreName) -> usize {
        *lock(&self.known).numbers.entry(store.clone()).or_insert_with(|| io.unlisted(store))
    }

    /// Asks the sequencer for the state of the feed and for the current map, and returns both. From now on, lookups of
    /// partitions follow that map.
    pub async fn learn_map(&self, io: &impl Io, manifest: &Manifest) -> Result<(FeedInfo, Arc<Map>), Error> {
        let feed = manifest.feed();
        let info = feed_info(io, feed).await?.ok_or(FeedError::UnknownFeed(feed))?;
        let mut known = lock(&self.known);
        if known.map.id != info.map.id {
            self.install(&mut known, Arc::new(Map::of(manifest, &info.map)?), |store| io.unlisted(store));
        }
        Ok((info, Arc::clone(&known.map)))
    }

    /// How often a map has been installed. Read the count before looking up a partition's store, and pass it to
    /// [`Routes::reroute`] if the call to that store fails.
    #[inline]
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    /// Handles the failure of a call to a store, by fetching the current map. Returns `Ok` if the map has changed since
    /// [`Routes::changes`] returned `changes_before`: the call may have gone to the wrong store, and the caller should
    /// try again. Otherwise returns the error that the caller should pass on.
    pub async fn reroute(
        &self,
        io: &impl Io,
        manifest: &Manifest,
        changes_before: u64,
        error: Error,
    ) -> Result<(), Error> {
        if !matches!(error, Error::Store(_) | Error::Mismatch(_)) {
            return Err(error);
        }
        match self.learn_map(io, manifest).await {
            Ok(_) if self.changes() != changes_before => Ok(()),
            // Without the current map, a store that seems not to match the feed may only have given its partition away.
            // So the caller is told that the sequencer did not answer, rather than of an uncertain mismatch.
            Err(unanswered @ Error::Transport(_)) if error.mismatch().is_some() => Err(unanswered),
            _ => Err(error),
        }
    }
}
