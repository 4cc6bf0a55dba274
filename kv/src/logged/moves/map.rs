//! The map: the stores of a database, and which of them has each partition.
//!
//! The sequencer keeps it with the feed, and replaces it by compare-and-swap. Until the first change it is empty there, and the
//! manifest has the map. Its bytes are named fields, as those of the manifest.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use seriatim_core::StoreName;
use seriatim_core::feed::FeedMap;
use seriatim_wire::{Writes, put_write};

use crate::error::Error;
use crate::logged::moves::change::{PartitionMove, StoreChange};
use crate::logged::setup::manifest::Manifest;
use crate::store::StoreError;
use crate::store::partitions::Partition;

/// One version of the map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Map {
    /// As [`FeedMap::id`].
    pub id: u64,
    /// The members. One that is joining or leaving may have no partition.
    pub stores: BTreeSet<StoreName>,
    /// The store of each partition.
    pub places: Vec<StoreName>,
    /// The change that has begun and not ended.
    pub change: Option<StoreChange>,
    /// The partition that is being copied, and the store that gets it.
    pub moving: Option<(Partition, StoreName)>,
}

impl Map {
    /// The map of a database with this manifest, whose feed has `stored`.
    pub fn of(manifest: &Manifest, stored: &FeedMap) -> Result<Map, Error> {
        if stored.id == 0 {
            return Ok(Map::first(manifest));
        }
        let map = Map::decode(stored).filter(|map| map.places.len() == manifest.places.len());
        Ok(map.ok_or_else(|| StoreError::Corrupt { what: "map of the stores", bytes: stored.bytes.clone() })?)
    }

    pub(crate) fn first(manifest: &Manifest) -> Map {
        let places = manifest.places.iter().map(|place| manifest.stores()[*place].clone()).collect();
        Map { id: 0, stores: manifest.stores().iter().cloned().collect(), places, change: None, moving: None }
    }

    fn decode(stored: &FeedMap) -> Option<Map> {
        let name = |bytes| StoreName::new(str::from_utf8(bytes).ok()?).ok();
        let mut map = Map { id: stored.id, stores: BTreeSet::new(), places: Vec::new(), change: None, moving: None };
        for (field, value) in Writes::new(&stored.bytes).ok()? {
            match (field, value?) {
                (b"store", store) => drop(map.stores.insert(name(store)?)),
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

    /// A feed has at most 256 holders, so a place fits a byte.
    pub(crate) fn encode(&self) -> FeedMap {
        let mut bytes = Vec::new();
        let mut put = |field: &[u8], value: &[u8]| put_write(&mut bytes, field, Some(value));
        self.stores.iter().for_each(|store| put(b"store", store.as_str().as_bytes()));
        put(
            b"places",
            &Vec::from_iter(self.places.iter().map(|store| self.stores.range::<StoreName, _>(..store).count() as u8)),
        );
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

    /// The partitions of a store, ascending.
    pub fn partitions_in(&self, store: &StoreName) -> Vec<Partition> {
        (0..).zip(&self.places).filter(|(_, place)| *place == store).map(|(partition, _)| partition).collect()
    }

    pub(crate) fn is_only_store(&self, store: &StoreName) -> bool {
        self.stores.iter().all(|member| member == store)
    }

    /// Whether a store's copy of a partition is in service, or on its way there.
    pub(crate) fn needs(&self, partition: Partition, store: &StoreName) -> bool {
        self.places[usize::from(partition)] == *store || self.is_moving(partition, store)
    }

    pub(crate) fn is_moving(&self, partition: Partition, to: &StoreName) -> bool {
        self.moving.as_ref().is_some_and(|(moving, store)| (*moving, store) == (partition, to))
    }

    /// The moves that a change still needs. After the first of them, the plan is the rest.
    pub(crate) fn plan(&self, change: &StoreChange) -> Vec<PartitionMove> {
        let (store, mut plan) = (change.store(), Vec::new());
        let others = self.stores.iter().filter(|other| *other != store);
        let mut others: BTreeMap<_, _> = others.map(|other| (other, self.partitions_in(other))).collect();
        let mut own = self.partitions_in(store);
        loop {
            let step = match change {
                StoreChange::Add(_) => (others.iter_mut().min_by_key(|(_, theirs)| Reverse(theirs.len())))
                    .filter(|(_, theirs)| theirs.len() > own.len() + 1)
                    .map(|(other, theirs)| ((*other, theirs), (store, &mut own))),
                StoreChange::Remove(_) => (others.iter_mut().min_by_key(|(_, theirs)| theirs.len()))
                    .map(|(other, theirs)| ((store, &mut own), (*other, theirs))),
            };
            let Some(((from, giving), (to, taking))) = step else { return plan };
            let Some(partition) = giving.pop() else { return plan };
            taking.push(partition);
            plan.push(PartitionMove { partition, from: from.clone(), to: to.clone() });
        }
    }

    /// Whether the stores are as a change would leave them.
    pub(crate) fn has_made(&self, change: &StoreChange) -> bool {
        let is_member = self.stores.contains(change.store());
        if matches!(change, StoreChange::Add(_)) { is_member && self.plan(change).is_empty() } else { !is_member }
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
                (map.change, map.moving) = (Some(change.clone()), Some((*partition, to.clone())));
                assert_eq!(Map::of(&manifest, &map.encode()).unwrap(), map);
                map.places[usize::from(*partition)] = to.clone();
            }
            assert_eq!((plan.len(), [&a, &b, &c].map(|store| map.partitions_in(store).len())), (5, counts));
        }
        assert!(Map::of(&manifest, &FeedMap { id: 1, bytes: Vec::new() }).is_err());
    }
}
