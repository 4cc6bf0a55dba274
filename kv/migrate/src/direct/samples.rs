//! The checks of stores without identity records, which the first two releases have written. They rest on a sample of
//! the rows, and so can prove that stores and sequencer do not belong together, but not that they do.

use std::collections::BTreeSet;

use seriatim_core::{OUTCOMES_MAX_DEFAULT, Status, WritePointer};

use super::placement;
use crate::database::table_of;
use crate::error::{Error, mismatch};
use crate::sequencer::Sequencer;
use crate::store::{Next, OldStore, table_rows};

const SAMPLE_ROWS: usize = 256;
/// This many keys hash to the same one of two stores in one of 2 000 cases. A wrong refusal costs less than
/// a missing store.
const KEYS_TELLING: usize = 12;
/// If the database has a multiple of the listed stores, a store's keys also agree in their hashes modulo that multiple.
/// Every factor from 2 to 36 contains one of these primes.
const FACTORS: [u64; 11] = [2, 3, 5, 7, 11, 13, 17, 19, 23, 29, 31];
/// The number of a sample's newest versions whose transactions are looked up.
const VERSIONS_ASKED: usize = 8;

/// Ends a read that has its sample.
#[derive(Debug, thiserror::Error)]
#[error("the sample is complete")]
struct Complete;

/// The first rows of tables in a store, each with its newest version.
pub(super) fn first_rows(store: &dyn OldStore) -> Result<Vec<(Vec<u8>, WritePointer)>, Error> {
    let mut rows = Vec::new();
    let read = store.read(None, table_rows(), &mut |row, version| {
        rows.extend(table_of(row).map(|_| (row.to_vec(), version.pointer)));
        if rows.len() < SAMPLE_ROWS { Ok(Next::Row) } else { Err(Error::Receiver(Complete.into())) }
    });
    match read {
        Ok(()) | Err(Error::Receiver(_)) => Ok(rows),
        Err(error) => Err(error),
    }
}

/// Fails if a store is missing from the list, was wiped, or was written with another sequencer.
pub(super) fn check(stores: &[Box<dyn OldStore>], sequencer: &Sequencer) -> Result<(), Error> {
    let state = &sequencer.state;
    let has_all_outcomes = (state.csn().0..OUTCOMES_MAX_DEFAULT as u64).contains(&(state.outcomes_len() as u64));
    let mut keys_by_store = Vec::new();
    for store in stores {
        let rows = first_rows(&**store)?;
        let hashes = BTreeSet::from_iter(rows.iter().map(|(row, _)| placement(row)));
        let agree_modulo = |count: u64| BTreeSet::from_iter(hashes.iter().map(|hash| hash % count)).len() == 1;
        // An embedded database has only its own store.
        if sequencer.has_clients()
            && hashes.len() >= KEYS_TELLING
            && FACTORS.iter().any(|factor| agree_modulo(factor * stores.len() as u64))
        {
            return Err(mismatch(store.name(), "belongs to a database with more stores than are listed"));
        }
        keys_by_store.push(hashes.len());
        let versions = BTreeSet::from_iter(rows.iter().map(|(_, version)| *version));
        let mut newest = versions.iter().rev().take(VERSIONS_ASKED);
        if has_all_outcomes && !versions.is_empty() && newest.all(|tx| state.status(*tx) == Status::Forgotten) {
            return Err(mismatch(store.name(), "has versions of transactions that this sequencer has never had"));
        }
    }
    let keys: usize = keys_by_store.iter().sum();
    match keys_by_store.iter().position(|keys| *keys == 0) {
        // An embedded database may have been opened and never written.
        Some(_) if keys == 0 && sequencer.has_clients() => Err(Error::Empty),
        Some(empty) if keys >= KEYS_TELLING * (stores.len() - 1).max(1) => {
            Err(mismatch(stores[empty].name(), "is empty, although the keys of a database spread over all its stores"))
        }
        _ => Ok(()),
    }
}
