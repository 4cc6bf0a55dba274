//! The identity of a database, by which its stores, its sequencer and a program find out whether they belong together.
//!
//! A version in a store means something only to the sequencer that issued its write pointer. So a wrong address, a wiped
//! store, or an old copy of a store or of the sequencer would silently give wrong values. To prevent that, each store has
//! an *identity record* in its manifest, which names the database, the sequencer and the stores. The sequencer has the
//! database in its registry, with a hash of the stores' addresses. `replication/setup/` compares them, and every refusal is a
//! [`Mismatch`].

use seriatim_core::feed::FeedId;
use seriatim_core::{ChangeId, IN_MEMORY_SUFFIX, StoreName};
use seriatim_wire::{SequencerId, Writes, put_write};

use crate::error::{Error, Mismatch};
use crate::rows::reserved;
use crate::store::{Location, StoreError};

/// The newest format of the identity record that this release reads. Readers ignore unknown fields. So a new field
/// needs a new format only if a release that ignores the field would misread the store.
const FORMAT: u64 = 1;

/// The ID by which the clients of a table server know a database.
pub(crate) fn served_id(sequencer: SequencerId, database: u64) -> SequencerId {
    SequencerId(sequencer.0 ^ u128::from(database))
}

/// The identity of a database. All stores of the database record the same identity.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Identity {
    /// A random number, chosen when the database is created.
    pub database: u64,
    /// The ID of the database's sequencer. `None` if the record has none, so that any sequencer passes.
    pub sequencer: Option<SequencerId>,
    /// The names of all stores of the database, in ascending order.
    pub shards: Vec<StoreName>,
    /// The database's name in the sequencer's registry, the list of the stores whose cleaning the sequencer waits for.
    pub registration: StoreName,
    /// The feed in which the sequencer logs the database's writes. Its ID is the database's number.
    pub feed: FeedId,
}

/// The identity record of one store.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoreIdentity {
    /// The database that the store belongs to.
    pub identity: Identity,
    /// The store's position in [`Identity::shards`].
    pub place: usize,
}

impl Identity {
    /// The identity of a new database, with a random number. `location` is the location of the first store, and is
    /// hashed into the database's name in the sequencer's registry.
    pub(crate) fn new(sequencer: Option<SequencerId>, shards: Vec<StoreName>, location: &Location) -> Identity {
        let database = reserved::random();
        let first_store = shards[0].as_str();
        let short_name = &first_store[..first_store.floor_char_boundary(23)];
        let suffix = match location {
            Location::Memory { .. } => IN_MEMORY_SUFFIX.to_owned(),
            _ => location_suffix(location).unwrap_or_default(),
        };
        let name = format!("tables/{database:016x}/{short_name}{suffix}");
        Identity {
            database,
            sequencer,
            shards,
            registration: StoreName::new(&name).expect("at most 64 bytes"),
            feed: FeedId(database),
        }
    }

    /// The name of a bookmark in the sequencer that records that this database has a store at `location`, so that the
    /// store is recognised after it was wiped. A bookmark is a named entry of the sequencer's registry. The first
    /// store's location is also in the name of the database's main entry there. Returns `None` if the location has no
    /// address.
    pub(crate) fn location_bookmark(&self, location: &Location) -> Option<StoreName> {
        StoreName::bookmark(&format!("tables/{:016x}/{}", self.database, location_suffix(location)?)).ok()
    }

    /// Whether a program that opens its `Db` with the stores `names` finds each row in the store where this database
    /// has put it. The names must equal those in this identity, except that a single store may have any name.
    pub(crate) fn has_shards(&self, names: &[StoreName]) -> bool {
        self.shards == names || (self.shards.len(), names.len()) == (1, 1)
    }
}

/// The suffix that stands for a store's address in the names of the entries of the sequencer's registry. By this suffix
/// a wiped store is recognised, although it has lost its identity record. The address is hashed, because every client
/// of the sequencer can read those names.
pub(crate) fn location_suffix(location: &Location) -> Option<String> {
    let Location::At(address) = location else { return None };
    Some(format!("@{:016x}", ChangeId::of(address.as_bytes()).0))
}

impl StoreIdentity {
    pub(crate) fn new(identity: Identity, place: usize) -> StoreIdentity {
        StoreIdentity { identity, place }
    }

    /// Encodes the record as pairs of field name and text, in the format that atomic batches use for keys and values.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let identity = &self.identity;
        let mut out = Vec::new();
        let mut put = |name: &str, text: &str| put_write(&mut out, name.as_bytes(), Some(text.as_bytes()));
        put("format", &format!("{FORMAT:x}"));
        put("database", &format!("{:016x}", identity.database));
        if let Some(sequencer) = identity.sequencer {
            put("sequencer", &sequencer.to_string());
        }
        put("registration", identity.registration.as_str());
        for name in &identity.shards {
            put("shard", name.as_str());
        }
        put("place", &format!("{:x}", self.place));
        put("complete", "1");
        out
    }

    /// Decodes an identity record, and ignores unknown fields. `store` is the program's name for the store, and is used
    /// only in errors.
    pub(crate) fn decode(store: &StoreName, bytes: &[u8]) -> Result<StoreIdentity, Error> {
        let corrupt = || StoreError::Corrupt { what: "identity record", bytes: bytes.to_vec() };
        let fields: Vec<_> = Writes::new(bytes).map_err(|_| corrupt())?.collect();
        let texts = |name: &'static str| {
            let named = fields.iter().filter(move |(field, _)| *field == name.as_bytes());
            named.filter_map(|(_, value)| str::from_utf8((*value)?).ok())
        };
        let number = |name| u128::from_str_radix(texts(name).next()?, 16).ok();
        let format = number("format").and_then(|format| u64::try_from(format).ok()).ok_or_else(corrupt)?;
        if format > FORMAT {
            return Err(Mismatch::Format { store: store.clone(), format, supported: FORMAT }.into());
        }
        let decode = || {
            let database = number("database")?.try_into().ok()?;
            let identity = Identity {
                database,
                sequencer: number("sequencer").map(SequencerId),
                shards: texts("shard").map(|name| StoreName::new(name).ok()).collect::<Option<_>>()?,
                registration: StoreName::new(texts("registration").next()?).ok()?,
                feed: FeedId(database),
            };
            let place = usize::try_from(number("place")?).ok().filter(|place| *place < identity.shards.len())?;
            (number("complete")? == 1).then(|| StoreIdentity::new(identity, place))
        };
        Ok(decode().ok_or_else(corrupt)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record() -> StoreIdentity {
        let shards = ["ü".repeat(32), "z\n".to_owned()].map(|name| StoreName::new(&name).unwrap());
        StoreIdentity::new(Identity::new(Some(SequencerId(7)), shards.into(), &Location::At("there".into())), 1)
    }

    #[test]
    fn record_ignores_later_fields_and_refuses_later_formats() {
        let record = record();
        let (store, mut bytes) = (&record.identity.registration, record.encode());
        put_write(&mut bytes, b"feed", Some(b"\xff"));
        assert_eq!(StoreIdentity::decode(store, &bytes).unwrap(), record);
        let mut later = Vec::new();
        put_write(&mut later, b"format", Some(b"2"));
        let error = StoreIdentity::decode(store, &later).unwrap_err();
        assert!(matches!(error.mismatch(), Some(Mismatch::Format { format: 2, .. })), "{error}");
    }

    #[test]
    fn truncated_record_is_an_error() {
        let record = record();
        let bytes = record.encode();
        for len in 0..bytes.len() {
            assert!(StoreIdentity::decode(&record.identity.registration, &bytes[..len]).is_err(), "{len}");
        }
    }
}
