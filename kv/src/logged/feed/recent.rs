//! The entries of a mirror, and the search for a row's versions among them.
//!
//! An index costs as much as hundreds of searches, and reads that the cache answers need neither. So the newest entries only have a
//! small filter each, and are indexed when searches become frequent, or a range is read.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use seriatim_core::{ChangeId, CommitNumber, WritePointer};

use super::entry::{Decoded, ShortRow, Write};

/// What it costs to compare a row, and to index an entry, in tests of a filter.
const COMPARE_COST: usize = 8;
const INDEX_COST: usize = 256;

/// An entry, and the index of one of its writes.
struct Indexed(Arc<Decoded>, usize);

/// A write, with the number of its entry.
pub(crate) type Found<'a> = (CommitNumber, &'a Write);

#[derive(Default)]
pub(crate) struct Recent {
    entries: VecDeque<Arc<Decoded>>,
    /// The versions of each row in the first entries, ascending.
    rows: BTreeMap<ShortRow, VecDeque<Indexed>>,
    /// A Bloom filter of the rows of each other entry.
    filters: VecDeque<u64>,
    /// The cost of the latest searches.
    searched: usize,
}

impl Indexed {
    fn write(&self) -> &Write {
        &self.0.writes[self.1]
    }
}

fn bits(row: &[u8]) -> u64 {
    let hash = ChangeId::of(row).0;
    (0..3).fold(0, |bits, part| bits | 1 << ((hash >> (6 * part)) % 64))
}

impl Recent {
    pub fn entries(&self) -> &VecDeque<Arc<Decoded>> {
        &self.entries
    }

    pub fn push_back(&mut self, entry: Arc<Decoded>) {
        self.filters.push_back(entry.writes.iter().fold(0, |filter, write| filter | bits(&write.row)));
        self.entries.push_back(entry);
    }

    pub fn push_front(&mut self, entry: Arc<Decoded>) {
        self.index(&entry);
        self.entries.push_front(entry);
    }

    pub fn pop_front(&mut self) -> Option<Arc<Decoded>> {
        let entry = self.entries.pop_front()?;
        if self.filters.len() > self.entries.len() {
            self.filters.pop_front();
            return Some(entry);
        }
        for write in &entry.writes {
            let versions = self.rows.get_mut(&write.row).expect("every write is indexed");
            let lowest = versions.partition_point(|other| other.write().version < write.version);
            let offset = versions.range(lowest..).position(|other| Arc::ptr_eq(&other.0, &entry));
            versions.remove(lowest + offset.expect("every write is indexed"));
            if versions.is_empty() {
                self.rows.remove(&write.row);
            }
        }
        Some(entry)
    }

    /// Called now and then, so that rare searches do not add up to an index.
    pub fn forget_searches(&mut self) {
        self.searched = 0;
    }

    /// The newest version of a row up to `at_most` that is wanted.
    pub fn newest(
        &mut self,
        row: &[u8],
        at_most: WritePointer,
        is_wanted: impl Fn(WritePointer) -> bool,
    ) -> Option<Found<'_>> {
        if self.searched > INDEX_COST * self.filters.len() {
            self.index_all();
        }
        let mut best = self.rows.get(row).and_then(|versions| newest(versions, at_most, &is_wanted));
        let (bits, indexed) = (bits(row), self.entries.len() - self.filters.len());
        self.searched += self.filters.len();
        for (at, _) in self.filters.iter().enumerate().filter(|(_, filter)| *filter & bits == bits) {
            let entry = &self.entries[indexed + at];
            self.searched += COMPARE_COST * entry.writes.len();
            for write in entry.writes.iter().filter(|write| *write.row == *row && write.version <= at_most) {
                if is_wanted(write.version) && best.is_none_or(|(_, best)| best.version <= write.version) {
                    best = Some((entry.csn, write));
                }
            }
        }
        best
    }

    /// Each row of a range, with its [newest](Recent::newest) version.
    pub fn range(
        &mut self,
        [start, end]: [&[u8]; 2],
        at_most: WritePointer,
        is_wanted: impl Fn(WritePointer) -> bool,
    ) -> impl Iterator<Item = (&[u8], Option<Found<'_>>)> {
        self.index_all();
        let rows = self.rows.range::<[u8], _>((Bound::Included(start), Bound::Excluded(end)));
        rows.map(move |(row, versions)| (&row[..], newest(versions, at_most, &is_wanted)))
    }

    fn index_all(&mut self) {
        for at in self.entries.len() - self.filters.len()..self.entries.len() {
            self.index(&Arc::clone(&self.entries[at]));
        }
        self.filters.clear();
        self.searched = 0;
    }

    fn index(&mut self, entry: &Arc<Decoded>) {
        for (index, write) in entry.writes.iter().enumerate() {
            let versions = self.rows.entry(write.row.clone()).or_insert_with(|| VecDeque::with_capacity(1));
            let at = versions.partition_point(|other| other.write().version <= write.version);
            versions.insert(at, Indexed(Arc::clone(entry), index));
        }
    }
}

fn newest(
    versions: &VecDeque<Indexed>,
    at_most: WritePointer,
    is_wanted: impl Fn(WritePointer) -> bool,
) -> Option<Found<'_>> {
    let below = versions.range(..versions.partition_point(|one| one.write().version <= at_most));
    below.rev().map(|one| (one.0.csn, one.write())).find(|(_, write)| is_wanted(write.version))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logged::feed::entry::Kind;

    #[test]
    fn search_finds_the_same_with_and_without_the_index() {
        let (mut recent, mut random, mut were_indexed) = (Recent::default(), fastrand::Rng::with_seed(1), [0, 0]);
        for csn in 1..3_000 {
            let (tx, count) = (WritePointer(random.u64(..500)), random.u8(..4));
            let first = random.u8(..30);
            let write =
                |row| Write { kind: Kind::Plain, row: [row][..].into(), version: tx, value: None, partition: None };
            let writes = (first..first + count).map(write).collect();
            recent.push_back(Arc::new(Decoded { csn: CommitNumber(csn), tx, writes, bytes: 0 }));
            while recent.entries.len() > random.usize(100..200) {
                recent.pop_front();
            }
            let (row, at_most) = ([random.u8(..30)], WritePointer(random.u64(..500)));
            let is_wanted = |version: WritePointer| !version.0.is_multiple_of(3);
            let all = recent.entries.iter().filter(|entry| entry.writes.iter().any(|write| *write.row == row));
            let expected = all.map(|it| (it.tx, it.csn)).filter(|it| it.0 <= at_most && is_wanted(it.0)).max();
            let found = recent.newest(&row, at_most, is_wanted).map(|(csn, write)| (write.version, csn));
            assert_eq!(found, expected, "entry {csn}");
            were_indexed[usize::from(recent.rows.is_empty())] += 1;
        }
        assert!(were_indexed.iter().all(|count| *count > 100), "{were_indexed:?}");
    }
}
