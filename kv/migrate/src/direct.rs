//! Reads a direct database. Its transactions wrote to the stores before they committed, so the stores also have the
//! versions of transactions that never did. Only the sequencer's snapshot tells them apart.
//!
//! | file in `direct/` | job |
//! |---|---|
//! | `identity.rs` | refuses stores whose identity records do not fit each other or the sequencer |
//! | `samples.rs` | the same, by their rows, for stores without such records |
//! | `batches.rs` | the writes of pending atomic batches |

pub(crate) mod batches;
mod identity;
mod samples;

use std::collections::BTreeSet;
use std::sync::Arc;

use seriatim_core::{ChangeId, Snapshot, WritePointer};
use seriatim_kv::Version;
use seriatim_kv::encodings::key_row;
use seriatim_kv::replication::PARTITIONS_DEFAULT;

use self::batches::Batches;
use crate::database::{
    BEFORE_ALL, EachStored, Format, Found, KIND, Leftovers, Stored, Versions, is_running_total, position_of_its_own,
    table_of,
};
use crate::error::{Error, mismatch};
use crate::sequencer::Sequencer;
use crate::store::{Next, OldStore, reserved_rows, table_rows};

/// The first byte of a reserved row's value on which the clients have agreed. Other values are mere proposals.
const DECIDED: u8 = 2;

struct Shards {
    /// In the order of their names.
    stores: Vec<Box<dyn OldStore>>,
    snapshot: Arc<Snapshot>,
    /// The sequencer has handed out no pointer from this one on.
    unissued: WritePointer,
    /// The pointers of the pending batches, if any other transaction that has not ended may still commit.
    batches_among_open: Option<BTreeSet<WritePointer>>,
}

/// The hash that chooses a row's store. The adds to a counter are in the store of its key.
fn placement(row: &[u8]) -> u64 {
    ChangeId::of(key_row(row).as_deref().unwrap_or(row)).0
}

/// The agreed values of the reserved rows with this tag.
fn agreed(store: &dyn OldStore, tag: u8) -> Result<Versions, Error> {
    let mut values = Versions::new();
    store.read(None, reserved_rows(tag), &mut |row, ballot| {
        let Some([DECIDED, value @ ..]) = ballot.value.as_deref() else { return Ok(Next::OlderVersion) };
        values.insert(row.to_vec(), Version { pointer: BEFORE_ALL, value: Some(value.to_vec()) });
        Ok(Next::Row)
    })?;
    Ok(values)
}

/// Whether a store without a manifest has anything of a direct database.
pub(crate) fn has_rows(store: &dyn OldStore) -> Result<bool, Error> {
    Ok(!agreed(store, identity::TAG)?.is_empty() || !samples::first_rows(store)?.is_empty())
}

pub(crate) fn find(mut stores: Vec<Box<dyn OldStore>>, sequencer: &Sequencer) -> Result<Found, Error> {
    stores.sort_by(|left, right| left.name().cmp(right.name()));
    let Sequencer { state, snapshot, .. } = sequencer;
    let identity = identity::check(&stores, sequencer)?;
    let registrations = match &identity {
        Some(identity) => vec![identity.registration.clone()],
        None => {
            samples::check(&stores, sequencer)?;
            // A program without identity records has chosen the name of its entry by itself.
            let names = state.stores().iter().map(|(name, _)| name.clone());
            names.filter(|name| !name.as_str().starts_with("tables/")).collect()
        }
    };
    let names = Vec::from_iter(stores.iter().map(|store| store.name().clone()));
    let database = identity.map(|identity| identity.database);
    let batches = Batches::of(state, database, &names);
    // The first store decides the kinds, and the others have copies.
    let reserved = agreed(&*stores[0], KIND)?;
    let pending = state.batches_after(WritePointer(0)).map(|(_, batch)| batch.version);
    let shards = Shards {
        stores,
        snapshot: Arc::clone(snapshot),
        unissued: state.first_free().max(state.window_end()),
        batches_among_open: sequencer.has_clients().then(|| pending.collect()),
    };
    Ok(Found {
        format: Format::Direct,
        database: database.unwrap_or(sequencer.id.0 as u64),
        sequencer: sequencer.id,
        partitions: PARTITIONS_DEFAULT.max(names.len()),
        position: position_of_its_own(snapshot.csn),
        reached: snapshot.read_pointer,
        stored: Box::new(shards),
        reserved,
        later: batches.writes,
        leftovers: Leftovers {
            registrations,
            batches: batches.own,
            foreign_batches: batches.foreign,
            ..Leftovers::default()
        },
    })
}

impl Shards {
    /// Fails unless it is safe to leave out this version, which the snapshot does not see.
    fn check_invisible(&self, store: &dyn OldStore, tx: WritePointer) -> Result<(), Error> {
        if tx >= self.unissued {
            return Err(mismatch(
                store.name(),
                format!("has the version {tx}, which this sequencer has not handed out"),
            ));
        }
        let may_commit = self.batches_among_open.as_ref().is_some_and(|batches| !batches.contains(&tx));
        if may_commit && !self.snapshot.invalid.contains(tx) {
            return Err(Error::StillOpen { store: store.name().clone(), tx });
        }
        Ok(())
    }
}

impl Stored for Shards {
    fn read(&self, each: EachStored<'_>) -> Result<(), Error> {
        for (place, store) in (0..).zip(&self.stores) {
            store.read(None, table_rows(), &mut |row, version| {
                if is_running_total(row) {
                    return Ok(Next::Row);
                } else if placement(row) % self.stores.len() as u64 != place && table_of(row).is_some() {
                    return Err(mismatch(store.name(), "has a row that belongs into another store of this list"));
                } else if !self.snapshot.is_visible(version.pointer) {
                    self.check_invisible(&**store, version.pointer)?;
                    return Ok(Next::OlderVersion);
                }
                each(row, version).map(|()| Next::Row)
            })?;
        }
        Ok(())
    }
}
