//! The queue of feed entries that a process keeps in memory (its *mirror*), and the search for a row's versions among
//! these entries.
//!
//! Indexing an entry by row costs as much as hundreds of searches that pass over the entry, and a read that the row
//! cache answers needs neither. So a new entry gets only a small Bloom filter of its rows. The new entries are indexed
//! when searches become frequent, or when a range is read.

use std::collections::{BTreeMap, VecDeque, vec_deque};
use std::ops::Bound;
use std::sync::Arc;

use seriatim_core::{ChangeId, CommitNumber, WritePointer};

use super::entry::{Decoded, ShortRow, Write};

/// The estimated cost of comparing two rows, where testing one entry's Bloom filter costs 1.
const COMPARE_COST: usize = 8;
/// The estimated cost of adding one entry to the index, where testing one entry's Bloom filter costs 1.
const INDEX_COST: usize = 256;

/// An element of the index by row, which points to one write of an entry.
struct Indexed {
    entry: Arc<Decoded>,
    /// The place of the write in `entry.writes`.
    write_index: usize,
}

/// A write that a search of the entries has found.
#[derive(Clone, Copy)]
pub(crate) struct Found<'a> {
    /// The commit number of the entry that contains the write.
    pub csn: CommitNumber,
    pub write: &'a Write,
}

/// Consecutive entries of the feed, oldest first. The older entries are indexed in `rows`, and each of the newer
/// entries has a filter in `filters` instead.
#[derive(Default)]
pub(crate) struct Recent {
    entries: VecDeque<Arc<Decoded>>,
    /// The index: for each row that the indexed entries write, its writes in ascending order of version.
    rows: BTreeMap<ShortRow, VecDeque<Indexed>>,
    /// One Bloom filter of written rows for each entry that is not indexed yet. These are the last `filters.len()`
    /// entries.
    filters: VecDeque<u64>,
    /// The estimated cost of the recent searches through unindexed entries. Once it exceeds the cost of indexing these
    /// entries, they are indexed.
    searched: usize,
}

impl Indexed {
    fn write(&self) -> &Write {
        &self.entry.writes[self.write_index]
    }
}

/// The bits that a row sets in a 64-bit Bloom filter: up to three, chosen by the row's hash.
fn filter_bits(row: &[u8]) -> u64 {
    let hash = ChangeId::of(row).0;
    (0..3).fold(0, |bits, part| bits | 1 << ((hash >> (6 * part)) % 64))
}

impl Recent {
    pub fn entries(&self) -> &VecDeque<Arc<Decoded>> {
        &self.entries
    }

    /// The entries with a commit number above `csn`, oldest first.
    pub fn after(&self, csn: CommitNumber) -> vec_deque::Iter<'_, Arc<Decoded>> {
        self.entries.range(self.entries.partition_point(|entry| entry.csn <= csn)..)
    }

    pub fn push_back(&mut self, entry: Arc<Decoded>) {
        let filter = entry.writes.iter().fold(0, |filter, write| filter | filter_bits(&write.row));
        self.filters.push_back(filter);
        self.entries.push_back(entry);
    }

    pub fn push_front(&mut self, entry: Arc<Decoded>) {
        self.index(&entry);
        self.entries.push_front(entry);
    }

    pub fn pop_front(&mut self) -> Option<Arc<Decoded>> {
        let entry = self.entries.pop_front()?;
        let was_unindexed = self.filters.len() > self.entries.len();
        if was_unindexed {
            self.filters.pop_front();
            return Some(entry);
        }
        for write in &entry.writes {
            let versions = self.rows.get_mut(&write.row).expect("every write is indexed");
            let lowest = versions.partition_point(|other| other.write().version < write.version);
            let offset = versions.range(lowest..).position(|other| Arc::ptr_eq(&other.entry, &entry));
            versions.remove(lowest + offset.expect("every write is indexed"));
            if versions.is_empty() {
                self.rows.remove(&write.row);
            }
        }
        Some(entry)
    }

    /// Resets the accumulated cost of searches. This is called periodically, so that rare searches never add up to the
    /// cost at which the entries are indexed.
    pub fn forget_searches(&mut self) {
        self.searched = 0;
    }

    /// Finds the newest write of `row` whose version is at most `at_most` and is accepted by `is_wanted`.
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
        let bits = filter_bits(row);
        let indexed_count = self.entries.len() - self.filters.len();
        self.searched += self.filters.len();
        for (at, _) in self.filters.iter().enumerate().filter(|(_, filter)| *filter & bits == bits) {
            let entry = &self.entries[indexed_count + at];
            self.searched += COMPARE_COST * entry.writes.len();
            for write in entry.writes.iter().filter(|write| *write.row == *row && write.version <= at_most) {
                if is_wanted(write.version) && best.is_none_or(|best| best.write.version <= write.version) {
                    best = Some(Found { csn: entry.csn, write });
                }
            }
        }
        best
    }

    /// Iterates over the written rows from `start` up to but not including `end`. Each row comes with the write that
    /// [`Recent::newest`] would find for it, if there is such a write.
    pub fn range(
        &mut self,
        start: &[u8],
        end: &[u8],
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
        for (write_index, write) in entry.writes.iter().enumerate() {
            let versions = self.rows.entry(write.row.clone()).or_insert_with(|| VecDeque::with_capacity(1));
            let at = versions.partition_point(|other| other.write().version <= write.version);
            versions.insert(at, Indexed { entry: Arc::clone(entry), write_index });
        }
    }
}

fn newest(
    versions: &VecDeque<Indexed>,
    at_most: WritePointer,
    is_wanted: impl Fn(WritePointer) -> bool,
) -> Option<Found<'_>> {
    let end = versions.partition_point(|indexed| indexed.write().version <= at_most);
    let newest = versions.range(..end).rev().find(|indexed| is_wanted(indexed.write().version))?;
    Some(Found { csn: newest.entry.csn, write: newest.write() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logged::feed::entry::Kind;

    #[test]
    fn search_finds_the_same_with_and_without_the_index() {
        let mut recent = Recent::default();
        let mut random = fastrand::Rng::with_seed(1);
        let mut searches_with_index = 0;
        let mut searches_without_index = 0;
        for csn in 1..3_000 {
            let tx = WritePointer(random.u64(..500));
            let count = random.u8(..4);
            let first = random.u8(..30);
            let write =
                |row| Write { kind: Kind::Plain, row: [row][..].into(), version: tx, value: None, partition: None };
            let writes = (first..first + count).map(write).collect();
            recent.push_back(Arc::new(Decoded { csn: CommitNumber(csn), tx, writes, bytes: 0 }));
            while recent.entries.len() > random.usize(100..200) {
                recent.pop_front();
            }
            let row = [random.u8(..30)];
            let at_most = WritePointer(random.u64(..500));
            let is_wanted = |version: WritePointer| !version.0.is_multiple_of(3);
            let all = recent.entries.iter().filter(|entry| entry.writes.iter().any(|write| *write.row == row));
            let wanted = all.filter(|entry| entry.tx <= at_most && is_wanted(entry.tx));
            let expected = wanted.map(|entry| (entry.tx, entry.csn)).max();
            let found = recent.newest(&row, at_most, is_wanted).map(|found| (found.write.version, found.csn));
            assert_eq!(found, expected, "entry {csn}");
            if recent.rows.is_empty() {
                searches_without_index += 1;
            } else {
                searches_with_index += 1;
            }
        }
        assert!(searches_with_index > 100, "{searches_with_index}");
        assert!(searches_without_index > 100, "{searches_without_index}");
    }
}
