//! The writes of pending atomic batches. The sequencer has promised that such a batch will commit, but the stores may
//! have only some of its writes, which no snapshot sees yet.

use seriatim_core::{Published, StoreName, WritePointer};
use seriatim_kv::Version;
use seriatim_wire::Writes;

use crate::database::{Versions, keep_newest, table_of};

/// The start of the write by which a part names its database. The first two releases did not write it.
const ADDRESS: &[u8] = b"\xfedatabase";

/// The pending batches that concern one database.
#[derive(Default)]
pub(crate) struct Batches {
    pub writes: Versions,
    /// The batches that have these writes.
    pub own: Vec<WritePointer>,
    /// The batches with a part for a store of the same name, whose bytes are no rows of tables.
    pub foreign: Vec<WritePointer>,
}

impl Batches {
    /// `database` is the ID in the stores' identity records, and `stores` are their names.
    pub fn of(state: &Published, database: Option<u64>, stores: &[StoreName]) -> Batches {
        let mut batches = Batches::default();
        for (tx, recorded) in state.batches_after(WritePointer(0)) {
            for part in &recorded.batch.parts {
                let is_listed = stores.contains(&part.store);
                let Some((address, writes)) = decode(&part.writes) else {
                    batches.foreign.extend(is_listed.then_some(tx));
                    continue;
                };
                if address.map_or(is_listed, |address| Some(address) == database) {
                    batches.own.push(tx);
                    for (row, value) in writes {
                        let version = Version { pointer: recorded.version, value: value.map(<[u8]>::to_vec) };
                        keep_newest(&mut batches.writes, row, version);
                    }
                }
            }
        }
        batches.own.dedup();
        batches.foreign.dedup();
        batches
    }

    /// Whether a batch waits to be applied to the logged database with this ID, which only a converted database can have.
    /// A receipt in its tables may show that it has the batch already, so the writes cannot simply be added.
    pub fn wait_for_logged(state: &Published, database: u64, founders: &[StoreName]) -> bool {
        let converted = StoreName::bookmark(&format!("tables/{database:016x}/converted")).expect("a short name");
        state.stores().get(converted.as_str()).is_some() && !Batches::of(state, Some(database), founders).own.is_empty()
    }
}

type Write<'a> = (&'a [u8], Option<&'a [u8]>);

/// The database that a part names, and its writes. `None` unless all of them are rows of tables.
fn decode(part: &[u8]) -> Option<(Option<u64>, Vec<Write<'_>>)> {
    let mut address = None;
    let mut writes = Vec::new();
    for (row, value) in Writes::new(part).ok()? {
        match row.strip_prefix(ADDRESS) {
            Some(id) => address = Some(u64::from_be_bytes(id.try_into().ok()?)),
            None => writes.push(table_of(row).map(|_| (row, value))?),
        }
    }
    Some((address, writes))
}
