//! Makes sure that a database's stores, its sequencer and the program belong together, and spreads the rows of a direct
//! database over its stores.
//!
//! A version in a store means something only to the sequencer that issued its write pointer. A key is found only with
//! the list of stores (*shards*) that placed it. So a wrong address, a wiped store, or an old copy of a store or of the
//! sequencer would silently give wrong values. To prevent that, each store keeps two things in reserved rows:
//!
//! - The *identity record* names the database, the sequencer and all shards.
//! - The *stamp* is a number that is raised shortly after the store changes. The sequencer keeps the same number in a
//!   *bookmark*, a named entry of its registry. The side with the lower number is an old copy.
//!
//! A transaction of a direct database first shows its snapshot to `Shards::admit`, which runs the *full check* of all
//! records when that is due. `Shards` then routes each read and write to one store by the row's hash. A `Guarded`
//! around that store fails the call if the store's stamp has fallen. Every refusal is a [`Mismatch`].
//!
//! | file | job |
//! |---|---|
//! | `identity.rs` | the identity record and its encoding |
//! | `identity/mismatch.rs` | the reasons for a refusal, with their messages, also for logged databases |
//! | `identity/records.rs` | the reserved rows, and how clients agree on a value without a compare-and-set |
//! | `identity/guard.rs` | the checks of one store, around each of its calls |
//! | `identity/guard/stamper.rs` | the thread that raises a store's stamp after changes |
//! | `identity/shards.rs` | routes rows to stores, and merges the scans of several stores |
//! | `identity/shards/binding.rs` | creates a direct database and runs the full check; `attach` and `detach` |
//! | `identity/shards/adoption.rs` | the checks of stores that have no identity record |
//! | `identity/shards/losses.rs` | whether a process goes on while a logged database has lost partitions |
//! | `identity/shards/kinds.rs` | stores, checks and changes table kinds (plain, with adds, with a time to live) |
//!
//! Change this folder to detect another kind of mix-up, to reword such an error, or to change how a direct database is
//! sharded. A logged database shares the `Identity` and the errors, but checks its stores in `logged/setup/` and places
//! its partitions in `logged/moves/`. The drivers of the stores are in `store/`.

pub(crate) mod guard;
pub(crate) mod mismatch;
pub(crate) mod records;
pub(crate) mod shards;

use seriatim_core::feed::FeedId;
use seriatim_core::{ChangeId, IN_MEMORY_SUFFIX, StoreName, WritePointer};
use seriatim_wire::{SequencerId, Writes, put_write};

pub use self::mismatch::Mismatch;
use crate::error::Error;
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
    /// The ID of the database's sequencer. `None` if the [`Coordinator`](crate::Coordinator) that created the database
    /// did not reveal an ID.
    pub sequencer: Option<SequencerId>,
    /// The names of all stores of the database, in ascending order.
    pub shards: Vec<StoreName>,
    /// The database's name in the sequencer's registry, the list of the stores whose cleaning the sequencer waits for.
    pub registration: StoreName,
    /// The feed in which the sequencer logs the database's writes. `None` for a direct database.
    pub feed: Option<FeedId>,
}

/// The identity record of one store.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoreIdentity {
    /// The database that the store belongs to.
    pub identity: Identity,
    /// The store's position in [`Identity::shards`].
    pub place: usize,
    /// Whether the store may be used. It is false from [`Db::detach`](crate::Db::detach) until
    /// [`Db::attach`](crate::Db::attach), for example while a backup is being restored.
    pub is_complete: bool,
    /// How far the store has been written and cleaned.
    pub progress: Progress,
}

/// How far a store has been written and cleaned. Each number only rises.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Progress {
    /// The store's stamp: a number that is raised shortly after every change to the store, and then reported to the
    /// sequencer. A copy of the store with a lower stamp lacks changes.
    pub stamp: WritePointer,
    /// The highest `stamp` of this store that the sequencer has acknowledged. A sequencer that knows only a lower stamp
    /// is an old copy, and lacks decisions about versions in the store.
    pub confirmed: WritePointer,
    /// The store has no version of an invalid transaction up to this pointer.
    pub cleaned: WritePointer,
    /// Up to this pointer, the store may have kept only the newest version of each key.
    pub collected: WritePointer,
}

impl Identity {
    /// The identity of a new database, with a random number. `location` is the location of the first store, and is
    /// hashed into the database's name in the sequencer's registry.
    pub(crate) fn new(sequencer: Option<SequencerId>, shards: Vec<StoreName>, location: &Location) -> Identity {
        let database = records::random();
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
            feed: None,
        }
    }

    /// Turns this identity into that of a logged database. The ID of the feed is the database's number.
    pub(crate) fn logged(self) -> Identity {
        Identity { feed: Some(FeedId(self.database)), ..self }
    }

    /// The name of the bookmark (an entry of the sequencer's registry) in which the sequencer keeps a store's stamp.
    /// `place` is the store's position in [`Identity::shards`].
    pub fn bookmark(&self, place: usize) -> StoreName {
        StoreName::bookmark(&format!("tables/{:016x}/{place}", self.database)).expect("a short name")
    }

    /// The name of a bookmark in the sequencer that records that this database has a store at `location`, so that the
    /// store is recognised after it was wiped. A bookmark is a named entry of the sequencer's registry. The first
    /// store's location is also in the name of the database's main entry there. Returns `None` if the location has no
    /// address.
    pub(crate) fn location_bookmark(&self, location: &Location) -> Option<StoreName> {
        StoreName::bookmark(&format!("tables/{:016x}/{}", self.database, location_suffix(location)?)).ok()
    }

    /// The name of the bookmark (an entry of the sequencer's registry) that the conversion to a logged database sets
    /// once it has dropped the direct database's rows.
    pub(crate) fn converted(&self) -> StoreName {
        StoreName::bookmark(&format!("tables/{:016x}/converted", self.database)).expect("a short name")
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
        StoreIdentity { identity, place, is_complete: true, progress: Progress::default() }
    }

    /// Encodes the record as pairs of field name and text, in the format that atomic batches use for keys and values.
    /// `progress` is left out, because it is stored in separate rows.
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
        put("complete", if self.is_complete { "1" } else { "0" });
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
            let identity = Identity {
                database: number("database")?.try_into().ok()?,
                sequencer: number("sequencer").map(SequencerId),
                shards: texts("shard").map(|name| StoreName::new(name).ok()).collect::<Option<_>>()?,
                registration: StoreName::new(texts("registration").next()?).ok()?,
                feed: None,
            };
            let place = usize::try_from(number("place")?).ok().filter(|place| *place < identity.shards.len())?;
            Some(StoreIdentity { is_complete: number("complete")? == 1, ..StoreIdentity::new(identity, place) })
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
