//! The reserved rows, in which a store keeps facts about itself. They need only the ordinary calls of
//! [`Store`](crate::Store), so they work in every store.
//!
//! ```text
//! FF×8 'i'                                   the identity record      agreed
//! FF×8 't' escaped(table) 00 01              the kind of a table      agreed
//! FF×8 'p' database u64 · place u32 · field  progress                 rising
//! ```
//!
//! These rows sort after the rows of all tables, where no cleaner of any release looks. Several clients may write them
//! at once, and a store has no compare-and-set. So each row is updated in one of two ways:
//!
//! - A **rising** number is stored as the row's highest version. Concurrent and late writes cannot lower it.
//! - An **agreed** value is chosen by Paxos, with the store as the only acceptor (Gafni and Lamport, "Disk Paxos").
//!   Each ballot is a version of the row that only its proposer writes. A proposer goes on only if it reads no higher
//!   ballot after its own write, and it takes over the accepted value with the highest ballot that it finds. So clients
//!   that create a database at the same time all get the same database, whichever of them dies.

use std::hash::{BuildHasher, RandomState};
use std::thread;
use std::time::{Duration, SystemTime};

use seriatim_core::{StoreName, WritePointer};

use super::{Progress, StoreIdentity};
use crate::error::Error;
use crate::store::{DynStore, PageLimits, RESERVED, RowVersion, StoreError, Version};

/// The most versions of a reserved row that are read. A row has more than a few only if many clients have written it at
/// the same time, or have died before they removed the older versions.
const VERSIONS_MAX: usize = 4096;

/// The byte that follows the reserved prefix in the row of the identity record.
pub(crate) const IDENTITY_TAG: u8 = b'i';
/// The byte that follows the reserved prefix in the rows of a store's progress.
const PROGRESS_TAG: u8 = b'p';

// The phases of a Paxos ballot, in their order. The phase is stored as the first byte of the ballot's value.
const PREPARED: u8 = 0;
const ACCEPTED: u8 = 1;
const DECIDED: u8 = 2;

/// Selects one field of [`Progress`]. The discriminant is the last byte of the row that stores the field.
#[derive(Clone, Copy)]
pub(crate) enum Field {
    Stamp = 0,
    Confirmed = 1,
    Cleaned = 2,
    Collected = 3,
}

/// Builds the key of a reserved row from its `tag`, which says what the row holds, and the `rest` of the key. With an
/// empty `rest`, the result is the lower bound for a scan of all rows with that tag.
pub(crate) fn row(tag: u8, rest: &[u8]) -> Vec<u8> {
    [&RESERVED[..], &[tag], rest].concat()
}

/// A random number that differs between threads and between forked processes. A forked child inherits the state of
/// every random generator, so the process ID and the time are mixed in.
pub(crate) fn random() -> u64 {
    RandomState::new().hash_one((std::process::id(), SystemTime::now()))
}

fn versions(store: &dyn DynStore, row: &[u8]) -> Result<Vec<Version>, StoreError> {
    Ok(store.versions(row, WritePointer::MAX, VERSIONS_MAX)?.newest)
}

/// Removes those of the row's versions `all` that are lower than `bound`.
fn remove_below(store: &dyn DynStore, row: &[u8], all: &[Version], bound: WritePointer) -> Result<(), StoreError> {
    let older: Vec<RowVersion<'_>> =
        all.iter().filter(|old| old.pointer < bound).map(|old| (row, old.pointer)).collect();
    if older.is_empty() { Ok(()) } else { store.remove_all(&older) }
}

/// The value of the highest Paxos ballot that has reached `phase` or a later phase. `ballots` are the versions of a
/// row, highest first.
fn highest(ballots: &[Version], phase: u8) -> Option<&[u8]> {
    let mut values = ballots.iter().filter_map(|ballot| ballot.value.as_deref()?.split_first());
    values.find(|(reached, _)| **reached >= phase).map(|(_, value)| value)
}

/// A ballot number above all of `ballots`. The upper 24 bits count the round. The lower 40 bits are random, so that two
/// proposers in the same round get different numbers.
fn next_ballot(ballots: &[Version]) -> WritePointer {
    let round = ballots.first().map_or(0, |highest| highest.pointer.0 >> 40) + 1;
    WritePointer(round << 40 | random() >> 24)
}

/// Reads the value that clients have agreed on for a reserved row. Returns `None` if no proposal has been decided yet.
pub(crate) fn agreed(store: &dyn DynStore, row: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
    Ok(highest(&versions(store, row)?, DECIDED).map(<[u8]>::to_vec))
}

/// Proposes a value for a reserved row, and returns the value on which all clients agree. That is another client's
/// value if its proposal came first.
pub(crate) fn agree(store: &dyn DynStore, row: &[u8], proposal: &[u8]) -> Result<Vec<u8>, StoreError> {
    let mut ballots = versions(store, row)?;
    let mut pause_max_ms = 1;
    loop {
        if let Some(value) = highest(&ballots, DECIDED) {
            return Ok(value.to_vec());
        }
        let ballot = next_ballot(&ballots);
        // Writes this ballot in the given phase, and reads all ballots back. Gives `None` if another proposer has
        // written a higher ballot.
        let write = |phase: u8, value: &[u8]| -> Result<Option<Vec<Version>>, StoreError> {
            store.put_and_flush(row, ballot, &[&[phase], value].concat())?;
            let ballots = versions(store, row)?;
            let is_highest = ballots.first().is_some_and(|top| top.pointer == ballot);
            Ok(is_highest.then_some(ballots))
        };
        if let Some(earlier) = write(PREPARED, &[])?
            && let value = highest(&earlier, ACCEPTED).unwrap_or(proposal)
            && let Some(earlier) = write(ACCEPTED, value)?
        {
            store.put_and_flush(row, ballot, &[&[DECIDED], value].concat())?;
            remove_below(store, row, &earlier, ballot)?;
            return Ok(value.to_vec());
        }
        thread::sleep(Duration::from_millis(random() % pause_max_ms));
        ballots = versions(store, row)?;
        pause_max_ms = (2 * pause_max_ms).min(500);
        if ballots.is_empty() {
            return Err(StoreError::Refused { action: "keep a record", source: "it did not return the write".into() });
        }
    }
}

/// Sets the value of a reserved row, whatever was agreed before, by writing a decided ballot above all others.
pub(crate) fn overrule(store: &dyn DynStore, row: &[u8], value: &[u8]) -> Result<(), StoreError> {
    let ballots = versions(store, row)?;
    let ballot = next_ballot(&ballots);
    store.put_and_flush(row, ballot, &[&[DECIDED], value].concat())?;
    remove_below(store, row, &ballots, ballot)
}

/// The keys of all reserved rows in the store that have this tag.
pub(crate) fn rows(store: &dyn DynStore, tag: u8) -> Result<Vec<Vec<u8>>, StoreError> {
    let mut rows = Vec::new();
    let mut next = Some(row(tag, &[]));
    while let Some(start) = next {
        let page = store.scan(&start, &row(tag + 1, &[]), WritePointer::MAX, PageLimits::default())?;
        rows.extend(page.rows.into_iter().map(|found| found.row));
        next = page.next;
    }
    Ok(rows)
}

/// Reads the identity record of a store, together with the store's progress. `name` is used only in errors.
pub(crate) fn identity(store: &dyn DynStore, name: &StoreName) -> Result<Option<StoreIdentity>, Error> {
    let Some(bytes) = agreed(store, &row(IDENTITY_TAG, &[]))? else { return Ok(None) };
    let record = StoreIdentity::decode(name, &bytes)?;
    let progress = ProgressRows { store, database: record.identity.database, place: record.place }.read()?;
    Ok(Some(StoreIdentity { progress, ..record }))
}

/// Proposes an identity record for a store, and returns the record on which all clients agree. That is another client's
/// record if its proposal came first.
pub(crate) fn propose(store: &dyn DynStore, name: &StoreName, record: &StoreIdentity) -> Result<StoreIdentity, Error> {
    StoreIdentity::decode(name, &agree(store, &row(IDENTITY_TAG, &[]), &record.encode())?)
}

/// Replaces the store's identity record, and removes the progress rows of any other identity. If the new record is
/// marked incomplete, all progress rows are removed. Running clients then no longer find the store's stamp (the number
/// that rises after each write), and so notice the replacement.
pub(crate) fn replace(store: &dyn DynStore, record: &StoreIdentity) -> Result<(), StoreError> {
    overrule(store, &row(IDENTITY_TAG, &[]), &record.encode())?;
    let own_prefix = ProgressRows { store, database: record.identity.database, place: record.place }.prefix();
    for row in rows(store, PROGRESS_TAG)? {
        let is_kept = record.is_complete && row.starts_with(&own_prefix);
        if !is_kept {
            remove_below(store, &row, &versions(store, &row)?, WritePointer::MAX)?;
        }
    }
    Ok(())
}

/// Access to the rows that hold a store's [`Progress`]. Their keys contain the database's number and the store's
/// position among the shards. So finding the rows also proves that this is the expected store.
#[derive(Clone, Copy)]
pub(crate) struct ProgressRows<'a> {
    pub store: &'a dyn DynStore,
    pub database: u64,
    pub place: usize,
}

impl ProgressRows<'_> {
    fn prefix(self) -> Vec<u8> {
        row(PROGRESS_TAG, &[&self.database.to_be_bytes()[..], &(self.place as u32).to_be_bytes()].concat())
    }

    pub fn row(self, field: Field) -> Vec<u8> {
        [self.prefix(), vec![field as u8]].concat()
    }

    pub fn read(self) -> Result<Progress, StoreError> {
        let mut progress = Progress::default();
        let end = [self.prefix(), vec![Field::Collected as u8 + 1]].concat();
        let mut next = Some(self.prefix());
        while let Some(start) = next {
            let page = self.store.scan(&start, &end, WritePointer::MAX, PageLimits { rows: 4, versions: 1 })?;
            for found in &page.rows {
                let Some(newest) = found.versions.newest.first() else { continue };
                let holds = |field: Field| found.row.last() == Some(&(field as u8));
                if holds(Field::Stamp) {
                    progress.stamp = newest.pointer;
                } else if holds(Field::Confirmed) {
                    progress.confirmed = newest.pointer;
                } else if holds(Field::Cleaned) {
                    progress.cleaned = newest.pointer;
                } else if holds(Field::Collected) {
                    progress.collected = newest.pointer;
                }
            }
            next = page.next;
        }
        Ok(progress)
    }

    /// Reads one field of the store's progress, which is the highest version of that field's row. Returns 0 if the row
    /// is absent.
    pub fn get(self, field: Field) -> Result<WritePointer, StoreError> {
        let versions = self.store.versions(&self.row(field), WritePointer::MAX, 1)?;
        Ok(versions.newest.first().map_or(WritePointer(0), |version| version.pointer))
    }

    /// Raises one field of the store's progress to `to`, and flushes the store. So everything that was written to the
    /// store before is durable too.
    pub fn raise(self, field: Field, to: WritePointer) -> Result<(), StoreError> {
        self.raise_from(field, WritePointer(0), to)?;
        Ok(())
    }

    /// As `raise`, for a caller that has read the field's value `from` before. If the store turns out not to have
    /// reached `from`, it was replaced by an old copy since that read. The write is then undone, and the result is
    /// false.
    ///
    /// The version `from` is kept in the row, because another client may be raising the field from the same value, and
    /// must still find it.
    pub fn raise_from(self, field: Field, from: WritePointer, to: WritePointer) -> Result<bool, StoreError> {
        let row = self.row(field);
        self.store.put_and_flush(&row, to, &[])?;
        let all = versions(self.store, &row)?;
        let checks_from = from.0 > 0;
        if checks_from && !all.iter().any(|other| other.pointer != to && other.pointer >= from) {
            self.store.remove_all(&[(&row, to)])?;
            return Ok(false);
        }
        let oldest_kept = if checks_from { from } else { to };
        remove_below(self.store, &row, &all, oldest_kept)?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;
    use crate::store::memory::MemoryStore;

    #[test]
    fn concurrent_proposers_agree() {
        let (store, start) = (MemoryStore::new(), Barrier::new(4));
        let propose = |own: u8| {
            let rounds = (0..200).map(|round| {
                start.wait();
                agree(&store, &row(b'x', &[round]), &[own]).unwrap()
            });
            rounds.collect::<Vec<_>>()
        };
        let all =
            thread::scope(|scope| [0, 1, 2, 3].map(|own| scope.spawn(move || propose(own))).map(|t| t.join().unwrap()));
        assert!(all.iter().all(|values| *values == all[0]));
    }

    #[test]
    fn value_of_a_dead_proposer_is_taken_over() {
        let (store, row) = (MemoryStore::new(), row(b'x', &[]));
        store.put_and_flush(&row, WritePointer(1 << 40), &[ACCEPTED, 7]).unwrap();
        store.put_and_flush(&row, WritePointer(2 << 40), &[PREPARED]).unwrap();
        assert_eq!(agreed(&store, &row).unwrap(), None);
        assert_eq!(agree(&store, &row, &[8]).unwrap(), [7]);
        overrule(&store, &row, &[9]).unwrap();
        assert_eq!((agreed(&store, &row).unwrap(), versions(&store, &row).unwrap().len()), (Some(vec![9]), 1));
    }
}
