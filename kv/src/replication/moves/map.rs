//! The map: the stores of a database, and which store has each partition.
//!
//! The sequencer keeps the map with the feed, as bytes that it does not interpret, and replaces them by
//! compare-and-swap. Until the stores are first changed, the sequencer's bytes are empty, and the map is the assignment
//! in the database's manifest. The bytes are a list of named fields, encoded like the fields of the manifest.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use seriatim_core::StoreName;
use seriatim_core::feed::FeedMap;
use seriatim_wire::{Writes, put_write};

use crate::error::Error;
use crate::replication::moves::change::{PartitionMove, StoreChange};
use crate::replication::setup::manifest::Manifest;
use crate::store::StoreError;
use crate::store::partitions::Partition;

/// The assignment of a database's partitions to its stores at one time, with any change of the stores that is under
/// way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Map {
    /// The ID under which the sequencer keeps this version of the map ([`FeedMap::id`]). It is 0 until the stores are
    /// first changed, and each later version has a new random ID.
    pub id: u64,
    /// The stores that belong to the database. A store that is joining or leaving may have no partition.
    pub stores: BTreeSet<StoreName>,
    /// The store to which each partition is assigned, indexed by the number of the partition.
    pub places: Vec<StoreName>,
    /// The addition or removal of a store that has begun and not yet ended, if there is any.
    pub change: Option<StoreChange>,
    /// The partition that is being copied to another store, if there is any, and the store that gets the new copy.
    pub moving: Option<(Partition, StoreName)>,
}

impl Map {
    /// Decodes the map that the sequencer keeps for a database. If the stores have never been changed, the sequencer
    /// has no map yet, and the result is the assignment in the manifest.
    pub fn of(manifest: &Manifest, stored: &FeedMap) -> Result<Map, Error> {
        if stored.id == 0 {
            return Ok(Map::first(manifest));
        }
        let map = Map::decode(stored).filter(|map| map.places.len() == manifest.places.len());
        Ok(map.ok_or_else(|| StoreError::Corrupt { what: "map of the stores", bytes: stored.bytes.clone() })?)
    }

    /// The map with which the database was created, which its manifest records.
    pub(crate) fn first(manifest: &Manifest) -> Map {
        let places = manifest.places.iter().map(|place| manifest.stores()[*place].clone()).collect();
        Map { id: 0, stores: manifest.stores().iter().cloned().collect(), places, change: None, moving: None }
    }

    /// Decodes a map that the sequencer has. Returns `None` if the bytes are malformed.
    pub(crate) fn decode(stored: &FeedMap) -> Option<Map> {
        let name = |bytes| StoreName::new(str::from_utf8(bytes).ok()?).ok();
        let mut map = Map { id: stored.id, stores: BTreeSet::new(), places: Vec::new(), change: None, moving: None };
        for (field, value) in Writes::new(&stored.bytes).ok()? {
            match (field, value?) {
                (b"store", store) => {
                    map.stores.insert(name(store)?);
                }
                (b"places", places) => {
                    let stores = Vec::from_iter(&map.stores);
                    let store = |at: &u8| stores.get(usize::from(*at)).copied().cloned();
                    map.places = places.iter().map(store).collect::<Option<_>>()?;
                }
                (b"add", store) => map.change = Some(StoreChange::Add(name(store)?)),
                (b"remove", store) => map.change = Some(StoreChange::Remove(name(store)?)),
                (b"moving", [high, low, store @ ..]) => {
                    map.moving = Some((Partition::from_be_bytes([*high, *low]), name(store)?));
                }
                _ => return None,
            }
        }
        Some(map)
    }

    /// Encodes the map for the sequencer. The store of each partition is written as its index among the sorted stores.
    /// The sequencer allows a feed at most 256 stores and consumers, so that index fits into one byte.
    pub(crate) fn encode(&self) -> FeedMap {
        let mut bytes = Vec::new();
        let mut put = |field: &[u8], value: &[u8]| put_write(&mut bytes, field, Some(value));
        for store in &self.stores {
            put(b"store", store.as_str().as_bytes());
        }
        let index_of = |store: &StoreName| self.stores.range::<StoreName, _>(..store).count() as u8;
        put(b"places", &Vec::from_iter(self.places.iter().map(index_of)));
        match &self.change {
            Some(StoreChange::Add(store)) => put(b"add", store.as_str().as_bytes()),
            Some(StoreChange::Remove(store)) => put(b"remove", store.as_str().as_bytes()),
            None => {}
        }
        if let Some((partition, store)) = &self.moving {
            put(b"moving", &[&partition.to_be_bytes(), store.as_str().as_bytes()].concat());
        }
        FeedMap { id: self.id, bytes }
    }

    /// The partitions that are assigned to a store, in ascending order.
    pub fn partitions_in(&self, store: &StoreName) -> Vec<Partition> {
        (0..).zip(&self.places).filter(|(_, place)| *place == store).map(|(partition, _)| partition).collect()
    }

    /// Whether the database has no store besides `store`.
    pub(crate) fn is_only_store(&self, store: &StoreName) -> bool {
        self.stores.iter().all(|member| member == store)
    }

    /// Whether a store's copy of a partition must be kept, because the partition is assigned to the store or is moving
    /// there.
    pub(crate) fn needs(&self, partition: Partition, store: &StoreName) -> bool {
        self.places[usize::from(partition)] == *store || self.is_moving(partition, store)
    }

    pub(crate) fn is_moving(&self, partition: Partition, to: &StoreName) -> bool {
        self.moving.as_ref().is_some_and(|(moving, store)| *moving == partition && store == to)
    }

    /// The moves of partitions that are still needed to add or remove a store. An added store takes partitions from the
    /// fullest stores until no store has two more than the added store. A removed store gives each of its partitions to
    /// the emptiest store.
    ///
    /// After the first move of a plan has been made, the new map's plan is the rest of that plan. So the plan need not
    /// be stored: a mover that continues an interrupted change computes the same moves.
    pub(crate) fn plan(&self, change: &StoreChange) -> Vec<PartitionMove> {
        let store = change.store();
        let mut own = self.partitions_in(store);
        let other_stores = self.stores.iter().filter(|other| *other != store);
        let mut others: BTreeMap<_, _> = other_stores.map(|other| (other, self.partitions_in(other))).collect();
        let mut plan = Vec::new();
        match change {
            StoreChange::Add(_) => {
                while let Some((&fullest, theirs)) = others.iter_mut().min_by_key(|(_, theirs)| Reverse(theirs.len()))
                    && theirs.len() > own.len() + 1
                    && let Some(partition) = theirs.pop()
                {
                    own.push(partition);
                    plan.push(PartitionMove { partition, from: fullest.clone(), to: store.clone() });
                }
            }
            StoreChange::Remove(_) => {
                while let Some((&emptiest, theirs)) = others.iter_mut().min_by_key(|(_, theirs)| theirs.len())
                    && let Some(partition) = own.pop()
                {
                    theirs.push(partition);
                    plan.push(PartitionMove { partition, from: store.clone(), to: emptiest.clone() });
                }
            }
        }
        plan
    }

    /// Whether this map already shows the result of a change: an added store is a member and has its share of the
    /// partitions, and a removed store is no member any more.
    pub(crate) fn has_made(&self, change: &StoreChange) -> bool {
        let is_member = self.stores.contains(change.store());
        match change {
            StoreChange::Add(_) => is_member && self.plan(change).is_empty(),
            StoreChange::Remove(_) => !is_member,
        }
    }
}

#[cfg(test)]
mod tests {
    use seriatim_core::feed::FeedId;

    use super::*;

    #[test]
    fn plans_balance_the_stores_and_maps_round_trip() {
        let [a, b, c] = ["a", "b", "c"].map(|name| StoreName::new(name).unwrap());
        let manifest = Manifest::new(FeedId(7), None, vec![a.clone(), c.clone()], 16).unwrap();
        let mut map = Map { id: 1, ..Map::first(&manifest) };
        map.stores.insert(b.clone());
        for (change, counts) in [(StoreChange::Add(b.clone()), [5, 5, 6]), (StoreChange::Remove(a.clone()), [0, 8, 8])]
        {
            let plan = map.plan(&change);
            for (made, PartitionMove { partition, to, .. }) in plan.iter().enumerate() {
                assert_eq!(map.plan(&change), plan[made..]);
                map.change = Some(change.clone());
                map.moving = Some((*partition, to.clone()));
                assert_eq!(Map::of(&manifest, &map.encode()).unwrap(), map);
                map.places[usize::from(*partition)] = to.clone();
            }
            assert_eq!(plan.len(), 5);
            assert_eq!([&a, &b, &c].map(|store| map.partitions_in(store).len()), counts);
        }
        assert!(Map::of(&manifest, &FeedMap { id: 1, bytes: Vec::new() }).is_err());
    }
}
