//! Compares the identity records of a direct database's stores with each other and with the sequencer.
//!
//! A version means something only to the sequencer that has issued it. So with another sequencer, or with an older copy
//! of either side, a migration would silently copy other rows than the database has.

use seriatim_core::{Published, StoreName, WritePointer};
use seriatim_wire::{SequencerId, Writes};

use super::agreed;
use crate::error::{Error, mismatch};
use crate::sequencer::Sequencer;
use crate::store::{Next, OldStore, reserved_rows};

pub(super) const TAG: u8 = b'i';
const PROGRESS_TAG: u8 = b'p';
/// The stamp of a new store, which the sequencer need not record.
const FIRST_STAMP: WritePointer = WritePointer(1);

/// What all stores of a database record alike.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Identity {
    pub database: u64,
    pub registration: StoreName,
    sequencer: Option<SequencerId>,
    shards: Vec<StoreName>,
}

/// The identity record of one store, with the numbers that tell how far the store has come.
struct Record {
    identity: Identity,
    place: usize,
    is_complete: bool,
    /// It rises shortly after each change to the store.
    stamp: WritePointer,
    /// The highest stamp that the sequencer has acknowledged. It is 0 until the database's creation has ended.
    confirmed: WritePointer,
    /// The store has no version of an invalid transaction up to this pointer.
    cleaned: WritePointer,
    /// Up to this pointer, the store may have kept only the newest version of each row.
    collected: WritePointer,
}

fn decode(bytes: &[u8]) -> Option<(Identity, usize, bool)> {
    let fields = Vec::from_iter(Writes::new(bytes).ok()?);
    let texts = |name: &'static str| {
        let named = fields.iter().filter(move |(field, _)| *field == name.as_bytes());
        named.filter_map(|(_, value)| str::from_utf8((*value)?).ok())
    };
    let number = |name| u128::from_str_radix(texts(name).next()?, 16).ok();
    let identity = Identity {
        database: number("database")?.try_into().ok()?,
        registration: StoreName::new(texts("registration").next()?).ok()?,
        sequencer: number("sequencer").map(SequencerId),
        shards: texts("shard").map(|name| StoreName::new(name).ok()).collect::<Option<_>>()?,
    };
    Some((identity, number("place")?.try_into().ok()?, number("complete")? == 1))
}

fn read(store: &dyn OldStore) -> Result<Option<Record>, Error> {
    let Some(bytes) = agreed(store, TAG)?.into_values().find_map(|version| version.value) else { return Ok(None) };
    let (identity, place, is_complete) =
        decode(&bytes).ok_or_else(|| mismatch(store.name(), "has an identity record that cannot be read"))?;
    let rows = reserved_rows(PROGRESS_TAG);
    let own = [&rows.start[..], &identity.database.to_be_bytes(), &(place as u32).to_be_bytes()].concat();
    // Each number is the highest version of its row.
    let mut numbers = [WritePointer(0); 4];
    store.read(None, rows, &mut |row, version| {
        if let Some(&[field @ 0..4]) = row.strip_prefix(&own[..]) {
            numbers[usize::from(field)] = version.pointer;
        }
        Ok(Next::Row)
    })?;
    let [stamp, confirmed, cleaned, collected] = numbers;
    Ok(Some(Record { identity, place, is_complete, stamp, confirmed, cleaned, collected }))
}

/// Returns the identity of the stores, which are in the order of their names. `None` if no release that has written
/// them knew identity records, or if the first that did was interrupted while it wrote those.
pub(super) fn check(stores: &[Box<dyn OldStore>], sequencer: &Sequencer) -> Result<Option<Identity>, Error> {
    let records = stores.iter().map(|store| read(&**store)).collect::<Result<Vec<_>, _>>()?;
    let is_binding = |record: &&Record| record.confirmed.0 > 0 || !record.is_complete;
    let Some(identity) = records.iter().flatten().find(is_binding).map(|record| &record.identity) else {
        return Ok(None);
    };
    let names = Vec::from_iter(stores.iter().map(|store| store.name().clone()));
    // A program may call a single store anything.
    let has_own_names = identity.shards == names || (identity.shards.len(), names.len()) == (1, 1);
    for (place, (name, record)) in names.iter().zip(&records).enumerate() {
        let problem = match record {
            None => "has no identity record, unlike another store, so it was wiped or is the wrong one".into(),
            Some(record) if record.identity != *identity => "belongs to another database than the others".into(),
            Some(record) if !record.is_complete => "is detached, or a restore into it has not ended".into(),
            Some(_) if !has_own_names => {
                let listed = Vec::from_iter(identity.shards.iter().map(StoreName::as_str));
                format!("belongs to a database with the stores {}", listed.join(", "))
            }
            Some(record) if record.place != place => "has the address of another store of the database".into(),
            Some(_) if identity.sequencer.is_some_and(|own| own != sequencer.id) => "has another sequencer".into(),
            Some(record) => match record.compare_with(&sequencer.state) {
                Ok(()) => continue,
                Err(problem) => String::from(problem),
            },
        };
        return Err(mismatch(name, problem));
    }
    Ok(Some(identity.clone()))
}

impl Record {
    /// Fails, with the rest of a sentence about the store, if the store or the sequencer is an older copy.
    fn compare_with(&self, state: &Published) -> Result<(), &'static str> {
        let entry = |name: &StoreName| state.stores().get(name.as_str()).map(|entry| entry.bound);
        // Without the entry, the sequencer may have forgotten invalid transactions whose versions are still stored.
        let cleaned = entry(&self.identity.registration).ok_or("is no longer registered at the sequencer")?;
        let bookmark = format!("tables/{:016x}/{}", self.identity.database, self.place);
        let stamp = entry(&StoreName::bookmark(&bookmark).expect("a short name")).unwrap_or_default().max(FIRST_STAMP);
        if self.stamp < stamp || self.cleaned < cleaned {
            return Err("is an older copy, which lacks writes");
        }
        // A restored sequencer hides all versions after its restore point. So a store may be ahead of it, unless the
        // store has removed versions that were current at that point.
        let restores_since_stamp = state.stores().bookmarks().filter_map(|(name, entry)| {
            let first_pointer_after: u64 = name.bookmark_text()?.strip_prefix("restored/")?.parse().ok()?;
            (self.stamp.0 < first_pointer_after).then_some(entry.bound)
        });
        match restores_since_stamp.min() {
            Some(settled) if self.collected > settled => Err("has removed versions that the restored sequencer needs"),
            None if self.confirmed > stamp => Err("is ahead of the sequencer, whose directory is an older copy"),
            _ => Ok(()),
        }
    }
}
