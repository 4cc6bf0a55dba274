//! The manifest, in which each store records the database that it belongs to.
//!
//! A manifest never changes, so a failover to a replica cannot bring back a stale manifest. It is encoded as named
//! fields:
//!
//! - The fields of an identity record. Their `database` is the ID of the feed.
//! - One field `partition` for each partition, with the index of the store in which the partition was created. The
//!   stores with which a database was created are its *founders*. Partitions may move later, and only the map in the
//!   sequencer says where they are now.
//! - In a store that was added later, a field `added` with that store's name.

use seriatim_core::feed::{FeedId, Timeline};
use seriatim_core::{ChangeId, StoreName, WritePointer};
use seriatim_wire::{SequencerId, Writes, put_write};

use crate::error::Error;
use crate::identity::{Identity, StoreIdentity};
use crate::rows::counter::rows::counter_of;
use crate::store::StoreError;
use crate::store::is_reserved;
use crate::store::partitions::{Header, Partition, Position};

/// The default number of partitions.
pub const PARTITIONS_DEFAULT: usize = 16;
/// The maximum number of partitions. It is limited because every scan reads the headers of all partitions.
pub const PARTITIONS_MAX: usize = 1024;

const PARTITION: &[u8] = b"partition";
const ADDED: &[u8] = b"added";

/// The unchanging description of a database, which each of its stores records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The identity of the database. Its field `database` is also the ID of the database's feed.
    pub identity: Identity,
    /// For each partition, the store in which the partition was created, as an index into the sorted names of the
    /// stores in `identity`. The partition may have moved since.
    pub places: Vec<usize>,
}

/// The hash that decides where a row is stored. The row's partition is this hash modulo the number of partitions. The
/// row of an add has the hash of its counter's row, so that a fold stays within one partition.
#[derive(Clone, Copy)]
pub(crate) struct Placement {
    pub hash: u64,
    pub is_add: bool,
}

impl Placement {
    #[inline]
    pub fn of(row: &[u8]) -> Placement {
        let counter = counter_of(row);
        Placement { hash: ChangeId::of(counter.as_deref().unwrap_or(row)).0, is_add: counter.is_some() }
    }
}

impl Manifest {
    /// Describes a new database with the given feed and stores. The partitions are assigned as in [`Manifest::of`].
    pub fn new(
        feed: FeedId,
        sequencer: Option<SequencerId>,
        mut stores: Vec<StoreName>,
        partitions: usize,
    ) -> Result<Manifest, Error> {
        stores.sort_unstable();
        let registration = StoreName::new(&format!("tables/{feed}/logged")).expect("a short name");
        Manifest::of(Identity { database: feed.0, sequencer, shards: stores, registration, feed }, partitions)
    }

    /// Describes a database whose partitions are spread evenly over the stores of `identity`. If there are more stores
    /// than `partitions`, each store gets one partition. Panics if `identity` has no store.
    pub fn of(identity: Identity, partitions: usize) -> Result<Manifest, Error> {
        let stores = identity.shards.len();
        let count = partitions.max(stores);
        if partitions == 0 || count > PARTITIONS_MAX {
            return Err(Error::Partitions { count: if partitions == 0 { 0 } else { count }, max: PARTITIONS_MAX });
        }
        Ok(Manifest { identity, places: (0..count).map(|partition| partition % stores).collect() })
    }

    /// The ID of the database's feed.
    pub fn feed(&self) -> FeedId {
        FeedId(self.identity.database)
    }

    /// The partition that stores `row`. The row must not be a reserved row (the database's own data), of which every
    /// partition has a copy.
    pub fn partition_of(&self, row: &[u8]) -> Partition {
        debug_assert!(!is_reserved(row), "a reserved row belongs to every partition");
        self.partition_at(Placement::of(row))
    }

    #[inline]
    pub(crate) fn partition_at(&self, placement: Placement) -> Partition {
        (placement.hash % self.places.len() as u64) as Partition
    }

    /// The partitions that the store with this index gets when the database is created, in ascending order.
    pub fn partitions_in(&self, store: usize) -> Vec<Partition> {
        (0..).zip(&self.places).filter(|(_, place)| **place == store).map(|(partition, _)| partition).collect()
    }

    /// Whether both manifests describe one database. They may still name different founders, if a rebuild has had to
    /// write the manifest anew after stores were added or removed.
    pub(crate) fn is_of_same_database(&self, other: &Manifest) -> bool {
        self.identity.database == other.identity.database
            && self.identity.sequencer == other.identity.sequencer
            && self.places.len() == other.places.len()
    }

    /// Encodes the manifest for the store with this name, whether it is a founder or was added later.
    pub(crate) fn encode_for(&self, store: &StoreName) -> Vec<u8> {
        match self.stores().iter().position(|founder| founder == store) {
            Some(place) => self.encode(place),
            None => self.encode_added(store),
        }
    }

    pub(crate) fn first_store_of(&self, partition: Partition) -> usize {
        self.places[usize::from(partition)]
    }

    pub(crate) fn stores(&self) -> &[StoreName] {
        &self.identity.shards
    }

    /// The timeline on which the database's feed starts. The feed stays on it until the sequencer is restored.
    pub(crate) fn first_timeline(&self) -> Timeline {
        Timeline(self.identity.database)
    }

    /// The header of a partition that has not applied any entry of the feed yet.
    pub(crate) fn first_header(&self) -> Header {
        Header { timeline: self.first_timeline(), position: Position::default(), bound: WritePointer(0), undoing: None }
    }

    /// Encodes the manifest for the store with the index `place` among the stores with which the database is created.
    pub(crate) fn encode(&self, place: usize) -> Vec<u8> {
        let mut out = StoreIdentity::new(self.identity.clone(), place).encode();
        for first_store in &self.places {
            put_write(&mut out, PARTITION, Some(format!("{first_store:x}").as_bytes()));
        }
        out
    }

    /// Encodes the manifest for a store that is added to the existing database under the name `store`.
    pub(crate) fn encode_added(&self, store: &StoreName) -> Vec<u8> {
        let mut out = self.encode(0);
        put_write(&mut out, ADDED, Some(store.as_str().as_bytes()));
        out
    }

    /// Decodes the bytes that a store has recorded. Returns the manifest, and the name that this store has in the
    /// database. `store` is the caller's name for the store, which may differ and appears only in errors.
    pub fn decode(store: &StoreName, bytes: &[u8]) -> Result<(Manifest, StoreName), Error> {
        let StoreIdentity { identity, place, .. } = StoreIdentity::decode(store, bytes)?;
        let places = decode_places(bytes, identity.shards.len());
        let own_name = match fields(bytes).find(|(field, _)| *field == ADDED) {
            Some((_, name)) => name.and_then(|name| StoreName::new(str::from_utf8(name).ok()?).ok()),
            None => Some(identity.shards[place].clone()),
        };
        match (places, own_name) {
            (Some(places), Some(own_name)) => Ok((Manifest { identity, places }, own_name)),
            _ => Err(StoreError::Corrupt { what: "manifest", bytes: bytes.to_vec() }.into()),
        }
    }
}

/// The name and value of each field of an encoded manifest.
fn fields(bytes: &[u8]) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
    Writes::new(bytes).into_iter().flatten()
}

/// Decodes the index of each partition's first store. Returns `None` if an index is malformed or out of range, if there
/// are too many partitions, or if a store has no partition.
fn decode_places(bytes: &[u8], store_count: usize) -> Option<Vec<usize>> {
    let mut places = Vec::new();
    for (_, value) in fields(bytes).filter(|(field, _)| *field == PARTITION) {
        let place = usize::from_str_radix(str::from_utf8(value?).ok()?, 16).ok()?;
        if place >= store_count {
            return None;
        }
        places.push(place);
    }
    let uses_every_store = (0..store_count).all(|store| places.contains(&store));
    (places.len() <= PARTITIONS_MAX && uses_every_store).then_some(places)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifest_round_trips_and_needs_a_partition_in_each_store() {
        let names = ["b", "a", "c"].map(|name| StoreName::new(name).unwrap());
        let with = |partitions| Manifest::new(FeedId(7), Some(SequencerId(9)), names.to_vec(), partitions);
        let manifest = with(1).unwrap();
        assert_eq!(manifest.places, [0, 1, 2]);
        let bytes = manifest.encode(2);
        assert_eq!(Manifest::decode(&names[0], &bytes).unwrap(), (manifest.clone(), names[2].clone()));
        let added = StoreName::new("d").unwrap();
        assert_eq!(Manifest::decode(&names[0], &manifest.encode_added(&added)).unwrap(), (manifest, added));
        assert!((0..bytes.len()).all(|len| Manifest::decode(&names[0], &bytes[..len]).is_err()));
        assert!([0, PARTITIONS_MAX + 1].iter().all(|count| matches!(with(*count), Err(Error::Partitions { .. }))));
    }
}
