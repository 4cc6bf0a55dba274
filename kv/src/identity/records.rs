//! The reserved rows of a store. They use only the calls of [`Store`](crate::Store), so every store has them.
//!
//! ```text
//! FF×8 'i'                                   the identity record      agreed
//! FF×8 't' escaped(table) 00 01              the kind of a table      agreed
//! FF×8 'p' database u64 · place u32 · field  progress                 rising
//! ```
//!
//! They sort after the rows of all tables, where no cleaner of any release looks. A store has no compare-and-set, so:
//!
//! - A **rising** number is the row's highest version. Concurrent and late writes cannot lower it.
//! - An **agreed** value is chosen by Paxos with the store as its only acceptor (Gafni and Lamport, "Disk Paxos"). Each ballot is a
//!   version that only its proposer writes. A proposer goes on only if it reads no higher ballot after its own write, and takes
//!   over the highest value that it finds. So clients that create a database at once get the same one, whichever of them dies.

use std::hash::{BuildHasher, RandomState};
use std::thread;
use std::time::{Duration, SystemTime};

use seriatim_core::{StoreName, WritePointer};

use super::{Progress, StoreIdentity};
use crate::error::Error;
use crate::store::{DynStore, PageLimits, RESERVED, RowVersion, StoreError, Version};

/// The versions of a reserved row that are read. Only proposers and cleaners that run at once, or die, leave more than one.
const VERSIONS_MAX: usize = 4096;

/// The first byte of a ballot's value.
const PREPARED: u8 = 0;
const ACCEPTED: u8 = 1;
const DECIDED: u8 = 2;

/// A number of [`Progress`].
#[derive(Clone, Copy)]
pub(crate) enum Field {
    Stamp = 0,
    Confirmed = 1,
    Cleaned = 2,
    Collected = 3,
}

/// The reserved row with this tag, or a bound of such rows.
pub(crate) fn row(tag: u8, rest: &[u8]) -> Vec<u8> {
    [&RESERVED[..], &[tag], rest].concat()
}

/// A number that differs between threads and between forked processes, which inherit the state of every generator.
pub(crate) fn random() -> u64 {
    RandomState::new().hash_one((std::process::id(), SystemTime::now()))
}

fn versions(store: &dyn DynStore, row: &[u8]) -> Result<Vec<Version>, StoreError> {
    Ok(store.versions(row, WritePointer::MAX, VERSIONS_MAX)?.newest)
}

fn remove_below(store: &dyn DynStore, row: &[u8], all: &[Version], bound: WritePointer) -> Result<(), StoreError> {
    let older: Vec<RowVersion<'_>> = all.iter().map(|old| (row, old.pointer)).filter(|old| old.1 < bound).collect();
    if older.is_empty() { Ok(()) } else { store.remove_all(&older) }
}

/// The value of the highest ballot that has reached `phase`.
fn highest(ballots: &[Version], phase: u8) -> Option<&[u8]> {
    let mut values = ballots.iter().filter_map(|ballot| ballot.value.as_deref()?.split_first());
    values.find(|(reached, _)| **reached >= phase).map(|(_, value)| value)
}

fn next_ballot(ballots: &[Version]) -> WritePointer {
    let round = ballots.first().map_or(0, |highest| highest.pointer.0 >> 40) + 1;
    WritePointer(round << 40 | random() >> 24)
}

/// The agreed value of a row, if there is one yet.
pub(crate) fn agreed(store: &dyn DynStore, row: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
    Ok(highest(&versions(store, row)?, DECIDED).map(<[u8]>::to_vec))
}

/// Proposes a value, and returns the one that is agreed.
pub(crate) fn agree(store: &dyn DynStore, row: &[u8], proposal: &[u8]) -> Result<Vec<u8>, StoreError> {
    let (mut ballots, mut pause_max_ms) = (versions(store, row)?, 1);
    loop {
        if let Some(value) = highest(&ballots, DECIDED) {
            return Ok(value.to_vec());
        }
        let ballot = next_ballot(&ballots);
        let write = |phase: u8, value: &[u8]| {
            store.put_and_flush(row, ballot, &[&[phase], value].concat())?;
            let ballots = versions(store, row)?;
            Ok::<_, StoreError>(Some(ballots).filter(|all| all.first().is_some_and(|top| top.pointer == ballot)))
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
        (ballots, pause_max_ms) = (versions(store, row)?, (2 * pause_max_ms).min(500));
        if ballots.is_empty() {
            return Err(StoreError::Refused { action: "keep a record", source: "it did not return the write".into() });
        }
    }
}

/// Replaces the agreed value.
pub(crate) fn overrule(store: &dyn DynStore, row: &[u8], value: &[u8]) -> Result<(), StoreError> {
    let ballots = versions(store, row)?;
    let ballot = next_ballot(&ballots);
    store.put_and_flush(row, ballot, &[&[DECIDED], value].concat())?;
    remove_below(store, row, &ballots, ballot)
}

/// All reserved rows with this tag.
pub(crate) fn rows(store: &dyn DynStore, tag: u8) -> Result<Vec<Vec<u8>>, StoreError> {
    let (mut rows, mut next) = (Vec::new(), Some(row(tag, &[])));
    while let Some(start) = next {
        let page = store.scan(&start, &row(tag + 1, &[]), WritePointer::MAX, PageLimits::default())?;
        rows.extend(page.rows.into_iter().map(|found| found.row));
        next = page.next;
    }
    Ok(rows)
}

/// The identity record of a store, with its progress.
pub(crate) fn identity(store: &dyn DynStore, name: &StoreName) -> Result<Option<StoreIdentity>, Error> {
    let Some(bytes) = agreed(store, &row(b'i', &[]))? else { return Ok(None) };
    let record = StoreIdentity::decode(name, &bytes)?;
    let progress = ProgressRows { store, database: record.identity.database, place: record.place }.read()?;
    Ok(Some(StoreIdentity { progress, ..record }))
}

/// Proposes an identity record, and returns the one that is agreed.
pub(crate) fn propose(store: &dyn DynStore, name: &StoreName, record: &StoreIdentity) -> Result<StoreIdentity, Error> {
    StoreIdentity::decode(name, &agree(store, &row(b'i', &[]), &record.encode())?)
}

/// Replaces the identity record. Progress under another identity goes, and all progress of an incomplete store, so that running
/// clients notice the change.
pub(crate) fn replace(store: &dyn DynStore, record: &StoreIdentity) -> Result<(), StoreError> {
    overrule(store, &row(b'i', &[]), &record.encode())?;
    let own = ProgressRows { store, database: record.identity.database, place: record.place }.prefix();
    for row in rows(store, b'p')?.iter().filter(|row| !(record.is_complete && row.starts_with(&own))) {
        remove_below(store, row, &versions(store, row)?, WritePointer::MAX)?;
    }
    Ok(())
}

/// The progress of a store. The rows name database and place, so finding them also proves the store's identity.
#[derive(Clone, Copy)]
pub(crate) struct ProgressRows<'a> {
    pub store: &'a dyn DynStore,
    pub database: u64,
    pub place: usize,
}

impl ProgressRows<'_> {
    fn prefix(self) -> Vec<u8> {
        row(b'p', &[&self.database.to_be_bytes()[..], &(self.place as u32).to_be_bytes()].concat())
    }

    pub fn row(self, field: Field) -> Vec<u8> {
        [self.prefix(), vec![field as u8]].concat()
    }

    pub fn read(self) -> Result<Progress, StoreError> {
        let (mut numbers, end) = ([WritePointer(0); 4], [self.prefix(), vec![4]].concat());
        let mut next = Some(self.prefix());
        while let Some(start) = next {
            let page = self.store.scan(&start, &end, WritePointer::MAX, PageLimits { rows: 4, versions: 1 })?;
            for found in &page.rows {
                let number = found.row.last().and_then(|field| numbers.get_mut(usize::from(*field)));
                number.zip(found.versions.newest.first()).into_iter().for_each(|(to, from)| *to = from.pointer);
            }
            next = page.next;
        }
        let [stamp, confirmed, cleaned, collected] = numbers;
        Ok(Progress { stamp, confirmed, cleaned, collected })
    }

    /// The highest version of one field.
    pub fn get(self, field: Field) -> Result<WritePointer, StoreError> {
        let versions = self.store.versions(&self.row(field), WritePointer::MAX, 1)?;
        Ok(versions.newest.first().map_or(WritePointer(0), |version| version.pointer))
    }

    /// Raises a number durably, and with it everything that was written to the store before.
    pub fn raise(self, field: Field, to: WritePointer) -> Result<(), StoreError> {
        self.raise_from(field, WritePointer(0), to).map(drop)
    }

    /// As `raise`, unless the store turns out to be below `from`: it was then replaced since the caller read that. `from` stays,
    /// for another client that takes the same step.
    pub fn raise_from(self, field: Field, from: WritePointer, to: WritePointer) -> Result<bool, StoreError> {
        let row = self.row(field);
        self.store.put_and_flush(&row, to, &[])?;
        let all = versions(self.store, &row)?;
        if from.0 > 0 && !all.iter().any(|other| other.pointer != to && other.pointer >= from) {
            return self.store.remove_all(&[(&row, to)]).map(|()| false);
        }
        remove_below(self.store, &row, &all, if from.0 > 0 { from } else { to }).map(|()| true)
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
