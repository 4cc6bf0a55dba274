//! The checks of stores without an identity record: new ones, wiped ones, and those of earlier releases.
//!
//! They rest on a sample of the rows. They can prove that stores do not belong together, but not that they do.

use std::collections::{BTreeMap, BTreeSet};

use seriatim_core::{OUTCOMES_MAX_DEFAULT, POINTERS_PER_MS, Snapshot, Status, WritePointer};

use super::{Shards, placement};
use crate::counter::rows::is_of_a_table;
use crate::error::Error;
use crate::identity::guard::Guarded;
use crate::identity::{Mismatch, location_suffix};
use crate::sequencer::registry::Entries;
use crate::store::first_rows;

const SAMPLE_ROWS: usize = 256;
/// The smallest sample that counts as evidence: it falls into one of two shards by chance once in eight million cases.
const KEYS_TELLING: usize = 24;
/// The numbers of shards by which a list may be too short: each number up to 36 has one of them as a factor.
const FACTORS: [u64; 11] = [2, 3, 5, 7, 11, 13, 17, 19, 23, 29, 31];
/// Versions of a store whose outcome is asked for.
const VERSIONS_ASKED: usize = 8;
/// The pointers of 2020. No sequencer has issued lower ones, so such versions were loaded by other means.
const FIRST_ISSUED: WritePointer = WritePointer(1_577_836_800_000 * POINTERS_PER_MS);

/// Checks stores of which none has a record. Returns whether they have rows.
pub(super) fn check(shards: &Shards, entries: Option<&Entries>, snapshot: &Snapshot) -> Result<bool, Error> {
    let count = shards.all().len() as u64;
    let mut keys = Vec::new();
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
        keys.push(hashes.len());
        let versions = rows.iter().map(|(_, version)| *version);
        if let Some((version, found)) =
            check_versions(shards, versions.filter(|version| *version >= FIRST_ISSUED).collect(), snapshot)?
        {
            Mismatch::UnknownVersions { store, version, found }.refuse()?;
        }
    }
    let all: usize = keys.iter().sum();
    match keys.iter().position(|keys| *keys == 0).filter(|_| all >= KEYS_TELLING * (keys.len() - 1).max(1)) {
        Some(empty) => {
            Err(Mismatch::Placement { store: shards.all()[empty].name.clone(), listed: shards.names() }.into())
        }
        None => Ok(all > 0),
    }
}

/// Refuses a store without a record if the sequencer has registered a database at its location.
fn check_location(shard: &Guarded, entries: Option<&Entries>) -> Result<(), Error> {
    let suffix = location_suffix(&shard.unguarded().location());
    let is_here = |name: &str| name.starts_with("tables/") && suffix.as_ref().is_some_and(|end| name.ends_with(end));
    let names = || entries.into_iter().flat_map(Entries::names);
    let here = names().map(|name| name.bookmark_text().unwrap_or(name.as_str())).find(|name| is_here(name));
    let database = here.and_then(|name| name.get(.."tables/0123456789abcdef/".len()));
    if let Some(registration) = database.and_then(|start| names().find(|name| name.as_str().starts_with(start))) {
        shard.refuse_as_missing(registration)?;
    }
    Ok(())
}

impl Shards {
    /// Fails if a store would refuse to become logged after another has, as one that is listed twice would.
    pub fn check_creation(&self) -> Result<(), Error> {
        let mut seen = BTreeMap::new();
        for shard in self.all() {
            if let Some(other) = seen.insert(shard.call_logged(|store| store.check_creation())?, &shard.name) {
                return Err(Mismatch::ListedTwice { store: shard.name.clone(), other: other.clone() }.into());
            }
        }
        Ok(())
    }

    /// Fails if no store has a manifest, although a database is registered at one's location. A truncated table of a logged
    /// database still refuses the calls of the other checks.
    pub fn refuse_wiped(&self) -> Result<(), Error> {
        // The registry comes first: a concurrent creation registers last.
        let entries = Entries::of(self.sequencer()).map_err(Error::Transport)?;
        for shard in self.all() {
            if shard.manifest()?.is_some() {
                return Ok(());
            }
        }
        self.all().iter().try_for_each(|shard| check_location(shard, entries.as_ref()))
    }
}

/// One of the versions, if the sequencer cannot have issued them: it knows none, although it has forgotten no outcome yet,
/// or has not come so far.
fn check_versions(
    shards: &Shards,
    versions: BTreeSet<WritePointer>,
    snapshot: &Snapshot,
) -> Result<Option<(WritePointer, seriatim_wire::SequencerId)>, Error> {
    let Some((registry, newest)) = shards.sequencer().registry_access().zip(versions.last()) else { return Ok(None) };
    for version in versions.iter().rev().take(VERSIONS_ASKED) {
        if registry.0.status(*version).map_err(Error::Transport)? != Status::Forgotten {
            return Ok(None);
        }
    }
    let outcomes = registry.0.outcomes().map_err(Error::Transport)?;
    let has_all = (snapshot.csn.0..OUTCOMES_MAX_DEFAULT as u64).contains(&outcomes);
    let is_ahead = *newest > shards.sequencer().snapshot().map_err(Error::Transport)?.read_pointer;
    Ok((has_all || is_ahead).then(|| (*newest, registry.0.sequencer())))
}
