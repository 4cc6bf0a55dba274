//! The checks of stores that have no identity record: new stores, wiped stores, and stores that an earlier release has
//! written. A database *adopts* such stores, by giving them a record, only if they pass.
//!
//! The checks rest on a sample of the rows. They can prove that stores do not belong together, but not that they do.

use std::collections::{BTreeMap, BTreeSet};

use seriatim_core::{OUTCOMES_MAX_DEFAULT, POINTERS_PER_MS, Snapshot, Status, StoreName, WritePointer};

use super::{Shards, placement};
use crate::counter::rows::is_of_a_table;
use crate::error::Error;
use crate::identity::guard::Guarded;
use crate::identity::{Mismatch, location_suffix};
use crate::sequencer::registry::Entries;
use crate::store::first_rows;

/// The number of rows that are read from the start of each store as its sample.
const SAMPLE_ROWS: usize = 256;
/// The fewest keys from which a check concludes that the list of shards is wrong. That many keys hash to the same one
/// of two shards by chance only once in eight million cases.
const KEYS_TELLING: usize = 24;
/// The prime factors by which a program's list of shards may be too short. If the real number of shards is `factor`
/// times the number that the program opened the `Db` with, all keys of a store agree in their hash modulo that larger
/// number. Every multiple from 2 to 36 contains one of these primes.
const FACTORS: [u64; 11] = [2, 3, 5, 7, 11, 13, 17, 19, 23, 29, 31];
/// The number of a store's newest sampled versions whose transactions are looked up in the sequencer.
const VERSIONS_ASKED: usize = 8;
/// The write pointer that corresponds to the start of 2020, since pointers follow the clock. No sequencer has issued a
/// lower pointer. Versions below it were loaded by other means, and say nothing about the sequencer.
const FIRST_ISSUED: WritePointer = WritePointer(1_577_836_800_000 * POINTERS_PER_MS);

/// Checks a list of stores of which none has an identity record. Fails if the sequencer's registry shows that a store
/// was wiped, or if its rows were written with other shards or another sequencer. Returns whether any store has rows of
/// a table.
pub(super) fn check(shards: &Shards, entries: Option<&Entries>, snapshot: &Snapshot) -> Result<bool, Error> {
    let count = shards.all().len() as u64;
    let mut keys_by_store = Vec::new();
    for (place, shard) in (0..).zip(shards.all()) {
        let store = shard.name.clone();
        check_location(shard, entries)?;
        let mut rows = first_rows(shard.unguarded(), SAMPLE_ROWS)?;
        rows.retain(|(row, _)| is_of_a_table(row));
        let hashes: BTreeSet<u64> = rows.iter().map(|(row, _)| placement(row)).collect();
        let share_a_shard_of = |count: u64| hashes.iter().map(|hash| hash % count).collect::<BTreeSet<_>>().len() == 1;
        let is_list_short = hashes.len() >= KEYS_TELLING && FACTORS.iter().any(|more| share_a_shard_of(more * count));
        if is_list_short || hashes.iter().any(|hash| hash % count != place) {
            Mismatch::Placement { store: store.clone(), listed: shards.names() }.refuse()?;
        }
        keys_by_store.push(hashes.len());
        let versions = rows.iter().map(|(_, version)| *version).filter(|version| *version >= FIRST_ISSUED).collect();
        check_versions(shards, store, &versions, snapshot)?;
    }
    // Keys spread evenly, so an empty store does not belong with stores that have many keys.
    let keys: usize = keys_by_store.iter().sum();
    let other_stores = (keys_by_store.len() - 1).max(1);
    match keys_by_store.iter().position(|keys| *keys == 0) {
        Some(empty) if keys >= KEYS_TELLING * other_stores => {
            Err(Mismatch::Placement { store: shards.all()[empty].name.clone(), listed: shards.names() }.into())
        }
        _ => Ok(keys > 0),
    }
}

/// Checks a store that has no identity record against the sequencer's registry, `entries`. If a database in that
/// registry has a store at the same address, this store must have been wiped, and is refused.
fn check_location(shard: &Guarded, entries: Option<&Entries>) -> Result<(), Error> {
    let suffix = location_suffix(&shard.unguarded().location());
    let is_here = |name: &str| name.starts_with("tables/") && suffix.as_ref().is_some_and(|end| name.ends_with(end));
    let names = || entries.into_iter().flat_map(Entries::names);
    let entry_here = names().map(|name| name.bookmark_text().unwrap_or(name.as_str())).find(|name| is_here(name));
    let database_prefix = entry_here.and_then(|name| name.get(.."tables/0123456789abcdef/".len()));
    if let Some(prefix) = database_prefix
        && let Some(registration) = names().find(|name| name.as_str().starts_with(prefix))
    {
        shard.refuse_as_missing(registration)?;
    }
    Ok(())
}

impl Shards {
    /// Fails if a store's settings or the user's rights do not allow creating a logged database there, or if two of the
    /// `Db`'s addresses lead to the same store. It changes nothing, so that a creation does not fail halfway.
    pub fn check_creation(&self) -> Result<(), Error> {
        let mut seen = BTreeMap::new();
        for shard in self.all() {
            let store_id = shard.call_logged(|store| store.check_creation())?;
            if let Some(other) = seen.insert(store_id, &shard.name) {
                return Err(Mismatch::ListedTwice { store: shard.name.clone(), other: other.clone() }.into());
            }
        }
        Ok(())
    }

    /// Fails if the stores of a logged database were all wiped: no store has a manifest (the record that names its
    /// database), although the sequencer's registry has a database at the address of one of them. The checks for direct
    /// stores cannot find that out, because a truncated PostgreSQL table of a logged database still refuses their
    /// calls.
    pub fn refuse_wiped(&self) -> Result<(), Error> {
        // The registry is read before the manifests. A client that is creating the database right now adds it to the
        // registry last, so its new stores are never mistaken for wiped ones.
        let entries = Entries::of(self.sequencer()).map_err(Error::Transport)?;
        for shard in self.all() {
            if shard.manifest()?.is_some() {
                return Ok(());
            }
        }
        for shard in self.all() {
            check_location(shard, entries.as_ref())?;
        }
        Ok(())
    }
}

/// Fails if the sequencer cannot have issued the `versions` that were sampled from `store`. That is the case if the
/// sequencer has no record of the transactions that wrote the newest versions, and either has never forgotten a
/// transaction's outcome, or has not yet reached the newest version.
fn check_versions(
    shards: &Shards,
    store: StoreName,
    versions: &BTreeSet<WritePointer>,
    snapshot: &Snapshot,
) -> Result<(), Error> {
    let Some(built_in) = shards.sequencer().built_in() else { return Ok(()) };
    let Some(&newest) = versions.last() else { return Ok(()) };
    for version in versions.iter().rev().take(VERSIONS_ASKED) {
        if built_in.status(*version).map_err(Error::Transport)? != Status::Forgotten {
            return Ok(());
        }
    }
    let outcomes = built_in.outcomes().map_err(Error::Transport)?;
    let has_all_outcomes = (snapshot.csn.0..OUTCOMES_MAX_DEFAULT as u64).contains(&outcomes);
    let is_store_ahead = newest > shards.sequencer().snapshot().map_err(Error::Transport)?.read_pointer;
    if has_all_outcomes || is_store_ahead {
        Mismatch::UnknownVersions { store, version: newest, found: built_in.sequencer() }.refuse()?;
    }
    Ok(())
}
