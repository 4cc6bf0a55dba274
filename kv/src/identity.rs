//! The identity of a store: whose it is, and how far it has come.
//!
//! A version means something only to the sequencer that issued its pointer, and a key is found only under the shard list that
//! placed it. So each store keeps these facts beside its rows, and a [`Db`](crate::Db) compares them with its own:
//!
//! | file | job |
//! |---|---|
//! | `records.rs` | the reserved rows, and how clients agree on one without a compare-and-set |
//! | `../shards/binding.rs` | binds a `Db` to one database: creation, the checks of the whole, and the operator's override |
//! | `../shards/adoption.rs` | what can be checked of stores without a record |
//! | `guard.rs` | the checks of one store, before its calls |
//! | `guard/stamper.rs` | keeps a store's progress in step with the sequencer, so that an old copy of either shows |
//! | `../shards/kinds.rs` | the kinds of tables |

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

/// The newest format of the identity record that this release reads. A new field needs no new format, unless a release that
/// ignores it would misread the store.
const FORMAT: u64 = 1;

/// The database that a store belongs to. It is the same in all its stores.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Identity {
    /// A random number, chosen when the database is created.
    pub database: u64,
    /// The sequencer. `None` if the [`Coordinator`](crate::Coordinator) that created the database did not name it.
    pub sequencer: Option<SequencerId>,
    /// The names of all its stores, in ascending order.
    pub shards: Vec<StoreName>,
    /// The name under which the sequencer has registered the database.
    pub registration: StoreName,
    /// Its feed, if it is logged.
    pub feed: Option<FeedId>,
}

/// The identity record of one store.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoreIdentity {
    /// The database.
    pub identity: Identity,
    /// The store's position in [`Identity::shards`].
    pub place: usize,
    /// False from [`Db::detach`](crate::Db::detach) until [`Db::attach`](crate::Db::attach).
    pub is_complete: bool,
    /// How far the store has come.
    pub progress: Progress,
}

/// How far a store has been written and cleaned. Each number only rises.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Progress {
    /// The store's stamp, which rises shortly after every change. A copy with a lower one lacks changes.
    pub stamp: WritePointer,
    /// The highest stamp that the sequencer has acknowledged. A sequencer with a lower one lacks decisions.
    pub confirmed: WritePointer,
    /// The store has no version of an invalid transaction up to this pointer.
    pub cleaned: WritePointer,
    /// Up to this pointer, the store may have kept only the newest version of each key.
    pub collected: WritePointer,
}

impl Identity {
    /// A new database, whose first store is at `location`.
    pub(crate) fn new(sequencer: Option<SequencerId>, shards: Vec<StoreName>, location: &Location) -> Identity {
        let database = records::random();
        let first = shards[0].as_str();
        let name = format!("tables/{database:016x}/{}", &first[..first.floor_char_boundary(23)]);
        let in_memory = matches!(location, Location::Memory { .. }).then(|| IN_MEMORY_SUFFIX.to_owned());
        let name = name + &location_suffix(location).or(in_memory).unwrap_or_default();
        Identity {
            database,
            sequencer,
            shards,
            registration: StoreName::new(&name).expect("at most 64 bytes"),
            feed: None,
        }
    }

    /// The same as a logged database, whose feed has its number.
    pub(crate) fn logged(self) -> Identity {
        Identity { feed: Some(FeedId(self.database)), ..self }
    }

    /// The name of the bookmark in which the sequencer keeps the stamp of the store at `place`.
    pub fn bookmark(&self, place: usize) -> StoreName {
        StoreName::bookmark(&format!("tables/{:016x}/{place}", self.database)).expect("a short name")
    }

    /// The bookmark which says that the database has a store at this location, as the registration does for its first.
    pub(crate) fn location_bookmark(&self, location: &Location) -> Option<StoreName> {
        StoreName::bookmark(&format!("tables/{:016x}/{}", self.database, location_suffix(location)?)).ok()
    }

    /// The name of the bookmark that a conversion leaves, once the direct rows are gone.
    pub(crate) fn converted(&self) -> StoreName {
        StoreName::bookmark(&format!("tables/{:016x}/converted", self.database)).expect("a short name")
    }

    /// Whether rows are placed under `names` as under the stored names. A single store may have any name.
    pub(crate) fn has_shards(&self, names: &[StoreName]) -> bool {
        self.shards == names || (self.shards.len(), names.len()) == (1, 1)
    }
}

/// The end of a registration, by which a store is recognised after it has lost its record. It is a hash, because every client
/// of the sequencer can list the registrations.
pub(crate) fn location_suffix(location: &Location) -> Option<String> {
    let Location::At(address) = location else { return None };
    Some(format!("@{:016x}", ChangeId::of(address.as_bytes()).0))
}

impl StoreIdentity {
    pub(crate) fn new(identity: Identity, place: usize) -> StoreIdentity {
        StoreIdentity { identity, place, is_complete: true, progress: Progress::default() }
    }

    /// Named fields, encoded as the writes of an atomic batch. Progress has rows of its own.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let (mut out, identity) = (Vec::new(), &self.identity);
        let mut put = |name: &str, text: &str| put_write(&mut out, name.as_bytes(), Some(text.as_bytes()));
        put("format", &format!("{FORMAT:x}"));
        put("database", &format!("{:016x}", identity.database));
        identity.sequencer.inspect(|id| put("sequencer", &id.to_string()));
        put("registration", identity.registration.as_str());
        identity.shards.iter().for_each(|name| put("shard", name.as_str()));
        put("place", &format!("{:x}", self.place));
        put("complete", if self.is_complete { "1" } else { "0" });
        out
    }

    /// Decodes the record of the store that the caller knows as `store`. Unknown fields are ignored.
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
