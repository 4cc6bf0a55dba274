//! The manifest: what each store records about its database. It never changes, so a failover cannot make it stale.
//!
//! It has the named fields of an identity record, whose `database` is the feed, and a field `partition` for each partition, with the
//! place of its first store. These stores are the *founders*; the map has the current ones. A store that was added has a field `added`
//! with its name.

use seriatim_core::feed::{FeedId, Timeline};
use seriatim_core::{StoreName, WritePointer};
use seriatim_wire::{SequencerId, Writes, put_write};

use crate::error::Error;
use crate::identity::shards::placement;
use crate::identity::{Identity, StoreIdentity};
use crate::store::StoreError;
use crate::store::partitions::{Header, Partition, Position};

/// The default number of partitions.
pub const PARTITIONS_DEFAULT: usize = 16;
/// The maximum number of partitions. A scan reads from all of them.
pub const PARTITIONS_MAX: usize = 1024;

const PARTITION: &[u8] = b"partition";
const ADDED: &[u8] = b"added";

/// A logged database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// Its identity, whose `database` is the ID of its feed.
    pub identity: Identity,
    /// For each partition, the place of the store in which it was created.
    pub places: Vec<usize>,
}

impl Manifest {
    /// As [`Manifest::of`], for a caller that chooses the feed.
    pub fn new(
        feed: FeedId,
        sequencer: Option<SequencerId>,
        mut stores: Vec<StoreName>,
        partitions: usize,
    ) -> Result<Manifest, Error> {
        stores.sort();
        let registration = StoreName::new(&format!("tables/{feed}/logged")).expect("a short name");
        Manifest::of(Identity { database: feed.0, sequencer, shards: stores, registration, feed: None }, partitions)
    }

    /// A database with this many partitions, or one for each store if that is more. Panics without a store.
    pub fn of(identity: Identity, partitions: usize) -> Result<Manifest, Error> {
        let (stores, count) = (identity.shards.len(), partitions.max(identity.shards.len()));
        if partitions == 0 || count > PARTITIONS_MAX {
            return Err(Error::Partitions { count: if partitions == 0 { 0 } else { count }, max: PARTITIONS_MAX });
        }
        Ok(Manifest { identity: identity.logged(), places: (0..count).map(|partition| partition % stores).collect() })
    }

    /// Its feed.
    pub fn feed(&self) -> FeedId {
        FeedId(self.identity.database)
    }

    /// The partition of a row that is not reserved.
    pub fn partition_of(&self, row: &[u8]) -> Partition {
        (placement(row) % self.places.len() as u64) as Partition
    }

    /// The partitions that a founder is created with, ascending.
    pub fn partitions_in(&self, store: usize) -> Vec<Partition> {
        (0..).zip(&self.places).filter(|(_, place)| **place == store).map(|(partition, _)| partition).collect()
    }

    pub(crate) fn first_store_of(&self, partition: Partition) -> usize {
        self.places[usize::from(partition)]
    }

    pub(crate) fn stores(&self) -> &[StoreName] {
        &self.identity.shards
    }

    /// The timeline of a feed that was never restored.
    pub(crate) fn first_timeline(&self) -> Timeline {
        Timeline(self.identity.database)
    }

    /// The header of a partition that has no entry yet.
    pub(crate) fn first_header(&self) -> Header {
        Header { timeline: self.first_timeline(), position: Position::default(), bound: WritePointer(0), undoing: None }
    }

    pub(crate) fn encode(&self, place: usize) -> Vec<u8> {
        let mut out = StoreIdentity::new(self.identity.clone(), place).encode();
        self.places.iter().for_each(|place| put_write(&mut out, PARTITION, Some(format!("{place:x}").as_bytes())));
        out
    }

    pub(crate) fn encode_added(&self, store: &StoreName) -> Vec<u8> {
        let mut out = self.encode(0);
        put_write(&mut out, ADDED, Some(store.as_str().as_bytes()));
        out
    }

    /// Decodes the manifest of the store that the caller knows as `store`, and that store's name in the map.
    pub fn decode(store: &StoreName, bytes: &[u8]) -> Result<(Manifest, StoreName), Error> {
        let StoreIdentity { identity, place, .. } = StoreIdentity::decode(store, bytes)?;
        let (fields, stores) = (Writes::new(bytes).into_iter().flatten(), identity.shards.len());
        let number = |text: Option<&[u8]>| usize::from_str_radix(str::from_utf8(text?).ok()?, 16).ok();
        let places =
            fields.filter(|(name, _)| *name == PARTITION).map(|(_, text)| number(text).filter(|at| *at < stores));
        let places = places.collect::<Option<Vec<_>>>();
        let places = places.filter(|all| all.len() <= PARTITIONS_MAX && (0..stores).all(|store| all.contains(&store)));
        let own = match Writes::new(bytes).into_iter().flatten().find(|(name, _)| *name == ADDED) {
            Some((_, name)) => name.and_then(|name| StoreName::new(str::from_utf8(name).ok()?).ok()),
            None => Some(identity.shards[place].clone()),
        };
        match places.zip(own) {
            Some((places, own)) => Ok((Manifest { identity: identity.logged(), places }, own)),
            None => Err(StoreError::Corrupt { what: "manifest", bytes: bytes.to_vec() }.into()),
        }
    }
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
