//! The queue of feed entries that a process keeps in memory (its *mirror*), and the search for a row's versions among
//! these entries.
//!
//! Every read that misses the cache searches the entries, so each write is indexed as it arrives. The index (`hashed_queue.rs`)
//! leads to the row's latest write, and each write links to the row's previous write. Dropping a write leaves that index alone. An index
//! in the order of the rows costs ten times as much, and is brought up to date only when a range is read.
//!
//! Each add to a counter has a row of its own, but all adds to one counter share a chain of links. So they are found without
//! that order.

use std::collections::{BTreeMap, VecDeque, vec_deque};
use std::iter;
use std::num::NonZeroU32;
use std::ops::Bound;

use seriatim_core::{CommitNumber, WritePointer};

use super::entry::{Decoded, Stamp, Write};
use super::hashed_queue::HashedQueue;
use super::row_hash::RowHash;
use crate::rows::counter::rows::{counter_prefix, is_of_counter};
use crate::rows::row::ShortRow;
use crate::store::is_reserved;

/// One write in the index. Entries and writes are numbered in the order in which they were added.
#[derive(Clone, Copy, Default)]
struct Link {
    /// The lowest bits of the number of the write's entry.
    entry: u32,
    /// The place of the write in its entry.
    place: u32,
    is_fold: bool,
    version: WritePointer,
    /// How far back the previous write with the same hash is. That write may have been dropped since.
    previous: Option<NonZeroU32>,
    /// The highest version among all earlier writes, of any row. Writes arrive nearly in the order of their versions, so a search
    /// can stop soon after its first find.
    earlier_max: WritePointer,
}

impl Link {
    fn stamp(&self) -> Stamp {
        Stamp { version: self.version, is_fold: self.is_fold }
    }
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
    links: HashedQueue<Link>,
    /// The lowest bits of the number of the first entry.
    first_entry: u32,
    /// The highest version of all writes so far.
    version_max: WritePointer,
    /// The rows of the writes before the number `ordered_to`, each with the number of the last of these writes to it. It also
    /// has all written reserved rows, because garbage collection reads a range of those every few seconds.
    ordered: BTreeMap<ShortRow, usize>,
    ordered_to: usize,
    /// The last entry with an add to a counter, even if it has been dropped.
    pub last_with_add: CommitNumber,
}

impl Recent {
    pub fn entries(&self) -> &VecDeque<Decoded> {
        &self.entries
    }

    /// The entries with a commit number above `csn`, oldest first.
    pub fn after(&self, csn: CommitNumber) -> vec_deque::Iter<'_, Decoded> {
        self.entries.range(self.entries.partition_point(|entry| entry.csn <= csn)..)
    }

    /// Starts to load the part of the index that a search or a write of a row needs.
    #[inline]
    pub fn prefetch(&self, hash: RowHash) {
        self.links.prefetch_index(hash);
    }

    pub fn push_back(&mut self, decoded: Decoded) {
        let entry = self.first_entry.wrapping_add(self.entries.len() as u32);
        for ((place, write), hash) in (0..).zip(decoded.writes()).zip(decoded.hashes()) {
            if hash.is_add() {
                self.last_with_add = decoded.csn;
            }
            let (number, earlier_max) = (self.links.end(), self.version_max);
            let Stamp { version, is_fold } = write.stamp();
            self.version_max = earlier_max.max(version);
            self.links.push_back(hash, |previous| {
                let previous = previous.and_then(|previous| NonZeroU32::new((number - previous) as u32));
                Link { entry, place, is_fold, version, previous, earlier_max }
            });
            if write.partition.is_none() {
                self.ordered.insert(ShortRow::from(write.row), number);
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
        self.first_entry = self.first_entry.wrapping_add(1);
        if self.links.first() < self.ordered_to || entry.has_reserved_row() {
            for (number, write) in (self.links.first()..).zip(entry.writes()) {
                if self.ordered.get(write.row) == Some(&number) {
                    self.ordered.remove(write.row);
                }
            }
        }
        self.links.drop_front(entry.write_count());
        Some(entry)
    }

    #[inline]
    fn found(&self, link: &Link) -> Found<'_> {
        let entry = &self.entries[link.entry.wrapping_sub(self.first_entry) as usize];
        Found { csn: entry.csn, write: entry.write(link.place as usize) }
    }

    /// The links with this hash, the latest first. Some may be of other rows. A link is read only when the iterator reaches it.
    #[inline]
    fn chain(&self, hash: RowHash) -> impl Iterator<Item = &Link> {
        let mut next = self.links.newest(hash);
        iter::from_fn(move || {
            let (number, link) = next.and_then(|number| Some((number, self.links.get(number)?)))?;
            next = link.previous.map(|distance| number - distance.get() as usize);
            Some(link)
        })
    }

    /// The writes with this hash that have committed after `csn`, the latest first.
    fn chain_after(&self, hash: RowHash, csn: CommitNumber) -> impl Iterator<Item = Found<'_>> {
        self.chain(hash).map(|link| self.found(link)).take_while(move |found| found.csn > csn)
    }

    /// The adds to the counter with this row that have committed after `csn`, the latest first. `None` if the search would pass
    /// more than `count_max` writes.
    pub fn adds(&self, counter: &[u8], csn: CommitNumber, count_max: usize) -> Option<Vec<Found<'_>>> {
        let later = self.chain_after(RowHash::of(counter).adds(), csn);
        let mut adds = Vec::from_iter(later.take(count_max + 1));
        if adds.len() > count_max {
            return None;
        }
        adds.retain(|found| is_of_counter(found.write.row, counter));
        Some(adds)
    }

    /// The adds to the counter with this row whose versions are above `above` and up to `up_to`, the latest first.
    pub fn adds_between(
        &self,
        counter: &[u8],
        above: WritePointer,
        up_to: WritePointer,
    ) -> impl Iterator<Item = Write<'_>> {
        let links = self.chain(RowHash::of(counter).adds());
        let links = links.take_while(move |link| link.version.max(link.earlier_max) > above);
        let wanted = links.filter(move |link| above < link.version && link.version <= up_to);
        wanted.map(|link| self.found(link).write).filter(|write| is_of_counter(write.row, counter))
    }

    /// The [adds](Recent::adds) and the writes to the counter's own row after `csn`, in the order of their commits.
    pub fn counter_writes(&self, counter: &[u8], csn: CommitNumber, adds_max: usize) -> Option<Vec<Found<'_>>> {
        let mut writes = self.adds(counter, csn, adds_max)?;
        let later = self.chain_after(RowHash::of(counter), csn);
        writes.extend(later.filter(|found| found.write.row == counter));
        writes.sort_by_key(|found| (found.csn, found.write.row));
        Some(writes)
    }

    /// Finds the newest write of `row` whose version is at most `at_most` and is accepted by `is_wanted`. Of two writes
    /// with the same version, it finds the later.
    pub fn newest(&self, row: &[u8], at_most: WritePointer, is_wanted: impl Fn(Stamp) -> bool) -> Option<Found<'_>> {
        let mut best: Option<Found<'_>> = None;
        for link in self.chain(RowHash::of(row)) {
            let is_better = link.version <= at_most && best.is_none_or(|best| best.write.version < link.version);
            if is_better && is_wanted(link.stamp()) {
                best = Some(self.found(link)).filter(|found| found.write.row == row).or(best);
            }
            if best.is_some_and(|best| best.write.version >= link.earlier_max) {
                break;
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
        is_wanted: impl Fn(Stamp) -> bool,
    ) -> impl DoubleEndedIterator<Item = (&[u8], Option<Found<'_>>)> {
        if !is_reserved(start) {
            let end = self.links.end();
            for number in self.ordered_to.max(self.links.first())..end {
                let row = self.found(self.links.get(number).expect("it is in the queue")).write.row.into();
                self.ordered.insert(row, number);
            }
            self.ordered_to = end;
        }
        let recent = &*self;
        let rows = recent.ordered.range::<[u8], _>((Bound::Included(start), Bound::Excluded(end)));
        rows.map(move |(row, number)| {
            if counter_prefix(row).is_none() {
                return (&row[..], recent.newest(row, at_most, &is_wanted));
            }
            // An add is the only write of its row, and a search would pass all later adds to its counter.
            let add = recent.links.get(*number).expect("a dropped write has left the order");
            (&row[..], (add.version <= at_most && is_wanted(add.stamp())).then(|| recent.found(add)))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::replication::feed::entry::Kind;
    use crate::rows::counter::rows;
    use crate::rows::row::Table;

    #[test]
    fn adds_are_found_by_their_counter_and_in_order() {
        let [counter, other] = [b"n", b"o"].map(|key| Table::new("t").row(key).unwrap());
        let add = |counter, tx| rows::of(counter, WritePointer(tx), rows::Kind::Add);
        let rows = [(10, add(&counter, 10)), (30, add(&counter, 30)), (15, add(&other, 15)), (20, add(&counter, 20))];
        let mut recent = Recent::default();
        for (csn, (tx, row)) in (1..).zip(rows.into_iter().chain([(40, counter.clone()), (50, add(&counter, 50))])) {
            let version = WritePointer(tx);
            let write = Write { kind: Kind::Plain, row: &row, version, value: None, partition: Some(0) };
            recent.push_back(Decoded::of(CommitNumber(csn), version, &[write]).unwrap());
        }
        let after_first = |adds_max| {
            let writes = recent.counter_writes(&counter, CommitNumber(1), adds_max)?;
            Some(Vec::from_iter(writes.iter().map(|found| found.write.version.0)))
        };
        assert_eq!([after_first(3), after_first(2)], [Some(vec![30, 20, 40, 50]), None]);
        let between = recent.adds_between(&counter, WritePointer(10), WritePointer(40));
        assert_eq!(Vec::from_iter(between.map(|add| add.version.0)), [20, 30]);
        let all = rows::all_of(&counter);
        for expected in [&[None, Some(30), None, Some(10)][..], &[None, Some(30), None], &[None, None]] {
            let adds = recent.range(&all.start, &all.end, WritePointer(40), |stamp| stamp.version.0 != 20);
            assert_eq!(Vec::from_iter(adds.map(|(_, found)| found.map(|found| found.write.version.0))), expected);
            recent.pop_front();
        }
    }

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
            let is_wanted = |stamp: Stamp| !stamp.version.0.is_multiple_of(3);
            let all = recent.entries.iter().filter(|entry| entry.writes().any(|write| *write.row == row));
            let wanted = all.filter(|entry| entry.tx <= at_most && is_wanted(entry.write(0).stamp()));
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
        assert!(recent.links.len() == 0 && recent.ordered.is_empty());
    }
}
