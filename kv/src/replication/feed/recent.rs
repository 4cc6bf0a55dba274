//! The queue of feed entries that a process keeps in memory (its *mirror*), and the search for a row's versions among
//! these entries.
//!
//! Every read that misses the cache searches the entries, so each write is indexed as it arrives. The index is a hash
//! table that leads to the row's latest write, and each write links to the row's previous write. Neither adding nor
//! dropping a write allocates. An index in the order of the rows costs ten times as much, and is brought up to date only
//! when a range is read.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, VecDeque, vec_deque};
use std::ops::Bound;

use rustc_hash::FxHashMap;
use seriatim_core::{ChangeId, CommitNumber, WritePointer};

use super::entry::{Decoded, ShortRow, Write};
use crate::store::is_reserved;

/// One write in the index. Entries and writes are numbered in the order in which they were added.
#[derive(Clone, Copy)]
struct Link {
    hash: ChangeId,
    /// The number of the write's entry.
    entry: usize,
    /// The place of the write in its entry.
    place: usize,
    version: WritePointer,
    /// The number of the previous write whose row has the same hash. That write may have been dropped since.
    previous: Option<usize>,
    /// The highest version among all earlier writes with this hash. Writes of a row nearly always arrive in the order
    /// of their versions, so a search can stop at its first find.
    earlier_max: WritePointer,
}

/// A write that a search of the entries has found.
#[derive(Clone, Copy)]
pub(crate) struct Found<'a> {
    /// The commit number of the entry that contains the write.
    pub csn: CommitNumber,
    pub write: Write<'a>,
}

/// Consecutive entries of the feed, oldest first.
#[derive(Default)]
pub(crate) struct Recent {
    entries: VecDeque<Decoded>,
    /// The writes of `entries`, in their order.
    links: VecDeque<Link>,
    /// The numbers of the first entry and of the first write.
    first_entry: usize,
    first_link: usize,
    /// For the hash of each written row, the number of the latest write with that hash.
    latest: FxHashMap<ChangeId, usize>,
    /// The rows that the entries before the number `ordered_to` write. It also has all written reserved rows, because
    /// garbage collection reads a range of those every few seconds.
    ordered: BTreeSet<ShortRow>,
    ordered_to: usize,
}

impl Recent {
    pub fn entries(&self) -> &VecDeque<Decoded> {
        &self.entries
    }

    /// The entries with a commit number above `csn`, oldest first.
    pub fn after(&self, csn: CommitNumber) -> vec_deque::Iter<'_, Decoded> {
        self.entries.range(self.entries.partition_point(|entry| entry.csn <= csn)..)
    }

    pub fn push_back(&mut self, decoded: Decoded) {
        let entry = self.first_entry + self.entries.len();
        for (place, write) in decoded.writes().enumerate() {
            let hash = ChangeId::of(write.row);
            let previous = self.latest.insert(hash, self.first_link + self.links.len());
            let earlier_max = self.link(previous).map_or(WritePointer(0), |link| link.version.max(link.earlier_max));
            self.links.push_back(Link { hash, entry, place, version: write.version, previous, earlier_max });
            if write.partition.is_none() {
                self.ordered.insert(ShortRow::from(write.row));
            }
        }
        self.entries.push_back(decoded);
    }

    /// Adds entries that precede all others. This is rare, and builds the index anew.
    pub fn prepend(&mut self, older: Vec<Decoded>) {
        if older.is_empty() {
            return;
        }
        let newer = std::mem::take(self).entries;
        for entry in older.into_iter().chain(newer) {
            self.push_back(entry);
        }
    }

    pub fn pop_front(&mut self) -> Option<Decoded> {
        let entry = self.entries.pop_front()?;
        self.first_entry += 1;
        for place in 0..entry.write_count() {
            let link = self.links.pop_front().expect("every write has a link");
            // If a later write of another row has the same hash, the row stays in `ordered`, where it has no write.
            if let Entry::Occupied(latest) = self.latest.entry(link.hash)
                && *latest.get() == self.first_link
            {
                latest.remove();
                self.ordered.remove(entry.write(place).row);
            }
            self.first_link += 1;
        }
        Some(entry)
    }

    /// The write with this number, unless it has been dropped.
    fn link(&self, number: Option<usize>) -> Option<&Link> {
        self.links.get(number?.checked_sub(self.first_link)?)
    }

    /// Finds the newest write of `row` whose version is at most `at_most` and is accepted by `is_wanted`. Of two writes
    /// with the same version, it finds the later.
    pub fn newest(
        &self,
        row: &[u8],
        at_most: WritePointer,
        is_wanted: impl Fn(WritePointer) -> bool,
    ) -> Option<Found<'_>> {
        let mut best: Option<Found<'_>> = None;
        let mut next = self.latest.get(&ChangeId::of(row)).copied();
        while let Some(link) = self.link(next) {
            let is_better = link.version <= at_most && best.is_none_or(|best| best.write.version < link.version);
            if is_better && is_wanted(link.version) {
                let entry = &self.entries[link.entry - self.first_entry];
                let write = entry.write(link.place);
                if write.row == row {
                    best = Some(Found { csn: entry.csn, write });
                }
            }
            if best.is_some_and(|best| best.write.version >= link.earlier_max) {
                break;
            }
            next = link.previous;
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
    ) -> impl DoubleEndedIterator<Item = (&[u8], Option<Found<'_>>)> {
        if !is_reserved(start) {
            let unordered = self.entries.range(self.ordered_to.saturating_sub(self.first_entry)..);
            self.ordered.extend(unordered.flat_map(Decoded::writes).map(|write| ShortRow::from(write.row)));
            self.ordered_to = self.first_entry + self.entries.len();
        }
        let recent = &*self;
        let rows = recent.ordered.range::<[u8], _>((Bound::Included(start), Bound::Excluded(end)));
        rows.map(move |row| (&row[..], recent.newest(row, at_most, &is_wanted)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::feed::entry::Kind;

    #[test]
    fn index_finds_what_a_search_of_all_entries_finds() {
        let mut recent = Recent::default();
        let mut random = fastrand::Rng::with_seed(1);
        for csn in 1..3_000 {
            let tx = WritePointer(random.u64(..500));
            let count = random.u8(..4);
            let first = random.u8(..30);
            let rows = Vec::from_iter(first..first + count);
            let write = |row| Write { kind: Kind::Plain, row, version: tx, value: None, partition: Some(0) };
            let writes = Vec::from_iter(rows.chunks(1).map(write));
            recent.push_back(Decoded::of(CommitNumber(csn), tx, &writes).unwrap());
            while recent.entries.len() > random.usize(100..200) {
                recent.pop_front();
            }
            if csn % 100 == 0 {
                let oldest = Vec::from_iter((0..20).filter_map(|_| recent.pop_front()));
                recent.prepend(oldest);
            }
            let row = [random.u8(..30)];
            let at_most = WritePointer(random.u64(..500));
            let is_wanted = |version: WritePointer| !version.0.is_multiple_of(3);
            let all = recent.entries.iter().filter(|entry| entry.writes().any(|write| *write.row == row));
            let wanted = all.filter(|entry| entry.tx <= at_most && is_wanted(entry.tx));
            let expected = wanted.map(|entry| (entry.tx, entry.csn)).max();
            let found = recent.newest(&row, at_most, is_wanted).map(|found| (found.write.version, found.csn));
            assert_eq!(found, expected, "entry {csn}");
            if csn % 7 == 0 {
                let writes = recent.entries.iter().flat_map(Decoded::writes);
                let written = BTreeSet::from_iter(writes.map(|write| write.row.to_vec()));
                assert!(recent.range(&[0], &[40], at_most, is_wanted).map(|(row, _)| row.to_vec()).eq(written));
            }
        }
        while recent.pop_front().is_some() {}
        assert!(recent.latest.is_empty() && recent.ordered.is_empty());
    }
}
