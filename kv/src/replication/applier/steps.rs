//! Builds the steps that write entries to partitions, in one pass over the entries for all partitions of a store.
//!
//! A write normally becomes a *version*, and is listed in a garbage record. A store can instead
//! take an *overwrite*, which replaces the row's newest version and leaves no garbage. Of the overwrites of one row, a
//! step sends only the last. A write is an overwrite if all of this holds:
//!
//! - **The short bound has reached its transaction.** Every open transaction then sees the write. The step raises the
//!   header's bound to that transaction, so an older snapshot notices (`reads/overwritten.rs`), and so does a
//!   restore of the sequencer (`standing.rs`).
//! - **It is an ordinary put or delete.** These commit in the order of their versions, so the store's version is never
//!   newer. The same holds for most prompt folds (`folded.rs`). Other writes of counters, and values with a time to live, need
//!   their garbage records. Reserved rows are read without a transaction.
//! - **The step completes its entry.** A restore may undo a partly applied entry without lowering the partition's
//!   commit number, and then relies on the garbage records alone.
//! - **The step writes no version of the same row.** If it does, the row's last overwrite becomes a version too.
//! - **For a delete: all stored versions of the table's kind are plain.** A delete has no tag that tells the kind. An
//!   overwriting delete leaves no tombstone, and in a table that lately had counters, nothing would hide the key's old
//!   adds until the table has its horizon (`garbage/retired.rs`). Partitions collect the old kind at different times,
//!   so the kinds are read from the partition of each deleted key. The old kind may go before a change of the kind
//!   has finished, so the table's horizon must not be marked as unfinished either.
//!
//! **Concurrency.** Appliers with different bounds may work on one partition. A step takes effect only if it ends
//! beyond the partition's position, and it has the last write of each row up to there. So an overwrite never replaces a
//! newer version. A step that writes a version again below an overwrite also writes the version that hides it, and
//! lists both.
//!
//! **Garbage.** An overwrite leaves the row's older versions. The version that it has replaced is still listed in a
//! record, whose removal takes the older versions whether or not the listed version is there.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use foldhash::{HashMap, HashMapExt};
use seriatim_core::feed::FeedPosition;
use seriatim_core::{CommitNumber, WritePointer};

use super::folded::Folded;
use crate::error::Error;
use crate::replication::feed::entry::{Decoded, Kind, Write};
use crate::replication::garbage::left_out::LeftOut;
use crate::replication::garbage::{Encoded, Garbage};
use crate::replication::injected_bugs::Hooks;
use crate::replication::io::Io;
use crate::replication::{Replicator, Settings};
use crate::rows::counter::horizon::Horizon;
use crate::rows::kinds;
use crate::rows::row::{Table, table_end};
use crate::store::partitions::{Answer, Header, Partition, Position, Put, Query, Read, Step};

/// The most versions of a table's kind that are read. If there are more, the table's deletes leave tombstones.
const KIND_VERSIONS_MAX: usize = 64;

/// The next atomic write to a partition, before its garbage records are added to its puts. The puts only borrow their
/// bytes, so the caller must keep the records somewhere and add them itself.
pub(crate) struct NextStep<'a> {
    pub step: Step<'a>,
    /// The records that list the versions which the step writes, so that old versions can be found and removed later,
    /// and the record of the adds that it leaves out.
    pub garbage: Vec<Encoded>,
}

/// Says which writes of some consecutive entries a store may take as overwrites.
pub(crate) struct Terms {
    /// The short bound. `None` if every write becomes a version.
    bound: Option<WritePointer>,
    /// The prefixes of the tables whose deletes may be overwrites, in ascending order.
    plain_tables: Vec<Vec<u8>>,
    /// The folds for which adds may be left out.
    pub folded: Folded,
}

impl Terms {
    pub fn versions_only() -> Terms {
        Terms { bound: None, plain_tables: Vec::new(), folded: Folded::default() }
    }

    /// The terms for these partitions of a store. `entries` follow `after`, the lowest position of
    /// the partitions. If they delete keys, the call reads the tables' kinds from the partitions of these keys.
    pub async fn overwriting(
        io: &impl Io,
        store: usize,
        partitions: &[Partition],
        after: FeedPosition,
        entries: &[Decoded],
        bound: WritePointer,
    ) -> Result<Terms, Error> {
        let mut terms = Terms { bound: Some(bound), ..Terms::versions_only() };
        let mut deleting = BTreeMap::<&[u8], BTreeSet<Partition>>::new();
        let mut reserved = Vec::new();
        for write in entries.iter().flat_map(Decoded::writes) {
            let Some(partition) = write.partition else {
                reserved.push(write);
                continue;
            };
            if write.value.is_none() && write.version <= bound && partitions.contains(&partition) {
                deleting.entry(table_prefix(write.row)).or_default().insert(partition);
            }
        }
        let mut tables = Vec::new();
        let mut reads = Vec::new();
        for (prefix, partitions) in deleting {
            let Ok(table) = Table::of_prefix(prefix) else { continue };
            let query = Query::Row { row: kinds::row_of(&table), at_most: WritePointer::MAX, limit: KIND_VERSIONS_MAX };
            reads.extend(partitions.iter().map(|&partition| Read { partition, query: query.clone() }));
            // The horizon is read after the kinds: a partition that has lost the old kind has got the mark before.
            let query = Query::Row { row: Horizon::row(prefix), at_most: WritePointer::MAX, limit: 1 };
            reads.push(Read { partition: *partitions.last().expect("a key was deleted"), query });
            tables.push((table, partitions.len()));
        }
        if reads.is_empty() {
            return Ok(terms);
        }
        let answers = io.read(store, &reads).await?;
        let shows_only_plain_kinds = |table: &Table, answer: &Answer| {
            // After a failover, the partition may lack a change of the kind that precedes the entries.
            let is_current = |header: Header| header.timeline == after.timeline && header.position.csn >= after.csn;
            let stored = answer.page.rows.first().map(|found| &found.versions);
            let applied = stored.into_iter().flat_map(|stored| &stored.newest).map(|version| version.value.as_deref());
            let kind_row = kinds::row_of(table);
            let unapplied = reserved.iter().filter(|write| *write.row == *kind_row).map(|write| write.value);
            let known = Vec::from_iter(applied.chain(unapplied));
            let plain = table.encode_kind();
            let are_all_plain = !known.is_empty() && known.iter().all(|kind| *kind == Some(&plain[..]));
            are_all_plain && stored.is_none_or(|stored| !stored.more) && answer.header.is_some_and(is_current)
        };
        let mut unchecked = &answers[..];
        for (table, count) in tables {
            let (of_table, rest) = unchecked.split_at(count);
            let (horizon_answer, rest) = rest.split_first().expect("an answer for each read");
            unchecked = rest;
            let stored = horizon_answer.page.rows.first().and_then(|found| found.versions.newest.first());
            let horizon = Horizon::decode(stored)?;
            let has_kept_position = match (of_table.last().and_then(|kinds| kinds.header), horizon_answer.header) {
                (Some(before), Some(now)) => now.timeline == before.timeline && now.position >= before.position,
                _ => false,
            };
            let has_no_stray_adds = has_kept_position && !horizon.is_change_unfinished && horizon.writer <= bound;
            if has_no_stray_adds && of_table.iter().all(|answer| shows_only_plain_kinds(&table, answer)) {
                terms.plain_tables.push(table.prefix().to_vec());
            }
        }
        Ok(terms)
    }

    /// Whether a write of an entry up to the bound may be an overwrite.
    fn allow(&self, entry: &Decoded, write: Write<'_>) -> bool {
        if matches!(write.kind, Kind::Fold(_)) {
            return self.folded.is_newest(entry.csn, write);
        }
        let is_in_plain_table = || {
            let prefix = table_prefix(write.row);
            self.plain_tables.binary_search_by(|known| known[..].cmp(prefix)).is_ok()
        };
        write.is_ordinary() && (write.value.is_some() || is_in_plain_table())
    }
}

/// The bytes with which all rows of this row's table begin.
fn table_prefix(row: &[u8]) -> &[u8] {
    table_end(row).map_or(row, |end| &row[..=end])
}

/// An amount of writes.
#[derive(Clone, Copy, Default)]
struct Size {
    rows: usize,
    bytes: usize,
}

impl Size {
    fn add(&mut self, write: Write<'_>) {
        self.rows += 1;
        self.bytes += write.bytes();
    }

    /// Whether a step of this size takes no further rows.
    fn fills_step(self, settings: &Settings) -> bool {
        self.bytes > 0 && (self.rows >= settings.step_rows || self.bytes >= settings.step_bytes)
    }
}

/// Whether each partition's share of an entry is so small that one step can take it whole.
fn fits_one_step(entry: &Decoded, db: &Replicator) -> bool {
    let fits = |size: Size| size.rows <= db.settings.step_rows && size.bytes <= db.settings.step_bytes;
    let whole = Size { rows: entry.write_count(), bytes: entry.written_bytes() };
    if fits(whole) {
        return true;
    }
    // An entry that needs many steps must not be measured anew for each of them.
    let count = db.manifest.places.len();
    if !fits(Size { rows: whole.rows / count, bytes: whole.bytes / count }) {
        return false;
    }
    let mut shares = vec![Size::default(); count];
    for write in entry.writes() {
        match write.partition {
            Some(partition) => shares[usize::from(partition)].add(write),
            None => shares.iter_mut().for_each(|share| share.add(write)),
        }
    }
    shares.into_iter().all(fits)
}

/// The place of a write in the feed.
#[derive(Clone, Copy)]
struct Place<'e> {
    entry: &'e Decoded,
    /// The position of a partition that has everything before the write.
    before: Position,
    /// Whether the entry may have overwrites, so that a step must take all of it or nothing.
    is_overwriting: bool,
}

/// A write with its entry.
#[derive(Clone, Copy)]
struct Written<'e> {
    entry: &'e Decoded,
    write: Write<'e>,
}

/// The step of one partition, while it is built.
struct Builder<'e> {
    step: Step<'e>,
    /// Whether the step takes no further writes, and has its final `to`.
    is_closed: bool,
    /// The entry of the last write that the step has taken.
    last_entry: CommitNumber,
    size: Size,
    garbage: Garbage<'e>,
    /// The last overwrite of each row, in the order of the rows' first overwrites. An element is `None` if the write
    /// has become a version after all.
    overwrites: Vec<Option<Written<'e>>>,
    /// The index of each row in `overwrites`.
    overwritten_rows: HashMap<&'e [u8], usize>,
    left_out: LeftOut,
    hooks: Hooks,
}

impl<'e> Builder<'e> {
    /// `overwrites` is the number of overwritten rows that the step is expected to have.
    fn new(partition: Partition, header: &Header, overwrites: usize, hooks: Hooks) -> Builder<'e> {
        let step = Step {
            partition,
            timeline: header.timeline,
            from: header.position,
            to: header.position,
            puts: Vec::new(),
            overwrites: Vec::new(),
            removals: Vec::new(),
            bound: WritePointer(0),
        };
        Builder {
            step,
            is_closed: false,
            last_entry: CommitNumber(0),
            size: Size::default(),
            garbage: Garbage::default(),
            overwrites: Vec::with_capacity(overwrites),
            overwritten_rows: HashMap::with_capacity(overwrites),
            left_out: LeftOut::default(),
            hooks,
        }
    }

    /// Offers the step the partition's next write. Returns true if that closes the step, because it is full.
    fn offer(&mut self, write: Write<'e>, place: Place<'e>, terms: &Terms, settings: &Settings) -> bool {
        let Place { entry, before, is_overwriting } = place;
        let from = self.step.from;
        let is_applied = entry.csn <= from.csn || (before.csn <= from.csn && before.writes < from.writes);
        if self.is_closed || is_applied {
            return false;
        }
        let is_within_entry = self.last_entry == entry.csn;
        if self.size.fills_step(settings) && !(is_within_entry && is_overwriting) {
            self.step.to = if is_within_entry {
                self.hooks.within(entry, Position { csn: before.csn.max(from.csn), ..before })
            } else {
                Position { writes: 0, ..before }
            };
            self.is_closed = true;
            return true;
        }
        self.last_entry = entry.csn;
        if terms.folded.covers(entry.csn, write) {
            self.size.bytes += write.bytes();
            self.left_out.push(write);
        } else if is_overwriting && terms.allow(entry, write) {
            self.add_overwrite(Written { entry, write });
        } else {
            self.size.add(write);
            self.add_version(Written { entry, write });
        }
        false
    }

    fn add_version(&mut self, Written { entry, write }: Written<'e>) {
        if let Kind::Fold(version) = write.kind {
            self.step.bound = self.step.bound.max(version);
        }
        self.step.puts.push(write.to_put());
        self.garbage.list(&write, self.hooks.writer(entry, write), entry.csn);
    }

    fn add_overwrite(&mut self, written: Written<'e>) {
        if self.hooks.overwrite_raises_bound() {
            self.step.bound = self.step.bound.max(written.entry.tx);
        }
        match self.overwritten_rows.entry(written.write.row) {
            Entry::Occupied(known) => {
                let replaced = self.overwrites[*known.get()].replace(written);
                self.size.bytes += written.write.bytes();
                self.size.bytes -= replaced.map_or(0, |replaced| replaced.write.bytes());
            }
            Entry::Vacant(new) => {
                new.insert(self.overwrites.len());
                self.overwrites.push(Some(written));
                self.size.add(written.write);
            }
        }
    }

    /// Completes the step, which has been offered all writes up to the entry `last` unless it is closed.
    fn finish(mut self, last: CommitNumber, terms: &Terms) -> NextStep<'e> {
        if !self.is_closed && last > self.step.from.csn {
            self.step.to = Position { csn: last, writes: 0 };
        }
        let index_of = |put: &Put<'e>| self.overwritten_rows.get(put.row).copied();
        let also_versioned = Vec::from_iter(self.step.puts.iter().filter_map(index_of));
        for index in also_versioned {
            if let Some(written) = self.overwrites[index].take() {
                self.add_version(written);
            }
        }
        let Builder { mut step, mut garbage, overwrites, left_out, hooks, .. } = self;
        step.overwrites.reserve_exact(overwrites.len());
        step.overwrites.extend(overwrites.into_iter().flatten().map(|written| written.write.to_put()));
        assert!(step.from <= step.to, "a step takes its partition back");
        // A store writes the rows of a step that applies no entry whenever the step arrives, however late.
        assert!(
            step.from < step.to || (step.puts.is_empty() && step.overwrites.is_empty()),
            "a step writes rows without advancing"
        );
        let mut list_of_adds = None;
        if !left_out.is_empty() {
            let last_fold = terms.folded.last().expect("a fold has covered the adds");
            list_of_adds = left_out.record(last_fold, &mut step, &mut garbage, hooks);
        }
        let mut garbage = garbage.encode(step.from, step.to);
        garbage.extend(list_of_adds);
        NextStep { step, garbage }
    }
}

/// Builds the next step for each of `partitions`, which have these headers. `entries` must start at or before each
/// partition's position. A step ends early if it reaches its limit of rows or bytes, and a partition that has all the
/// entries gets a step whose `to` equals its `from`.
pub(crate) fn next_steps<'e>(
    db: &Replicator,
    terms: &Terms,
    partitions: &[Partition],
    headers: &[Header],
    entries: &'e [Decoded],
) -> Vec<NextStep<'e>> {
    assert_eq!(partitions.len(), headers.len(), "each partition needs its header");
    assert!(entries.is_sorted_by_key(|entry| entry.csn), "entries are not in commit order");
    let last = entries.last().map_or(CommitNumber(0), |entry| entry.csn);
    let mut index_of = vec![None; db.manifest.places.len()];
    let mut builders = Vec::with_capacity(partitions.len());
    // Most entries have one or two writes, and some partitions get more than the average.
    let share = (5 * entries.len() / (2 * db.manifest.places.len())).min(db.settings.step_rows);
    let expected_overwrites = if terms.bound.is_some() { share } else { 0 };
    for (&partition, header) in partitions.iter().zip(headers) {
        let earlier = index_of[usize::from(partition)].replace(builders.len());
        assert!(earlier.is_none(), "a partition is listed twice, and one of its steps would skip all writes");
        builders.push(Builder::new(partition, header, expected_overwrites, db.hooks()));
    }
    let mut open_count = headers.iter().filter(|header| header.position.csn < last).count();
    let lowest = headers.iter().map(|header| header.position).min().unwrap_or_default();
    let mut start = lowest;
    'entries: for entry in &entries[entries.partition_point(|entry| entry.csn <= lowest.csn)..] {
        let is_overwriting = terms.bound.is_some_and(|bound| entry.tx <= bound) && fits_one_step(entry, db);
        for index in start.writes as usize..entry.write_count() {
            let write = entry.write(index);
            let place = Place { entry, before: Position { writes: index as u32, ..start }, is_overwriting };
            let concerned = match write.partition {
                Some(partition) => index_of[usize::from(partition)].map_or(0..0, |own| own..own + 1),
                None => 0..builders.len(),
            };
            for builder in &mut builders[concerned] {
                open_count -= usize::from(builder.offer(write, place, terms, &db.settings));
            }
            if open_count == 0 {
                break 'entries;
            }
        }
        start = Position { csn: entry.csn, writes: 0 };
    }
    builders.into_iter().map(|builder| builder.finish(last, terms)).collect()
}

#[cfg(test)]
mod tests {
    use seriatim_core::StoreName;
    use seriatim_core::feed::{FeedId, Timeline};

    use super::*;
    use crate::replication::Manifest;

    /// The rows of the plain table `t` and of the table `u`, whose kind is not known to be plain.
    const A: &[u8] = b"t\0\x01a\0\x01";
    const B: &[u8] = b"t\0\x01b\0\x01";
    const C: &[u8] = b"t\0\x01c\0\x01";
    const OTHER: &[u8] = b"u\0\x01a\0\x01";

    fn put(row: &'static [u8]) -> Write<'static> {
        Write { kind: Kind::Plain, row, version: WritePointer(0), value: Some(b"v"), partition: Some(0) }
    }

    fn delete(row: &'static [u8]) -> Write<'static> {
        Write { value: None, ..put(row) }
    }

    /// Entries with the commit numbers 1, 2, …, and ten times as high pointers.
    fn entries(all: &[&[Write<'_>]]) -> Vec<Decoded> {
        let numbered = (1..).zip(all);
        numbered.map(|(csn, writes)| Decoded::of(CommitNumber(csn), WritePointer(10 * csn), writes).unwrap()).collect()
    }

    fn position(csn: u64, writes: u32) -> Position {
        Position { csn: CommitNumber(csn), writes }
    }

    fn next_step(entries: &[Decoded], from: Position, bound: u64, step_rows: usize) -> NextStep<'_> {
        let manifest = Manifest::new(FeedId(1), None, vec![StoreName::new("a").unwrap()], 1).unwrap();
        let db = Replicator::new(manifest, Settings { step_rows, ..Settings::default() });
        let plain_tables = vec![table_prefix(A).to_vec()];
        let terms = Terms { bound: Some(WritePointer(bound)), plain_tables, folded: Folded::default() };
        let header = Header { timeline: Timeline(1), position: from, bound: WritePointer(0), undoing: None };
        next_steps(&db, &terms, &[0], &[header], entries).remove(0)
    }

    fn brief<'a>(puts: &[Put<'a>]) -> Vec<(&'a [u8], u64)> {
        puts.iter().map(|put| (put.row, put.version.0)).collect()
    }

    #[test]
    fn only_the_last_write_of_a_row_is_sent_without_a_record() {
        let entries = entries(&[&[put(A), put(B)], &[put(A)], &[delete(B)]]);
        let NextStep { step, garbage } = next_step(&entries, position(0, 0), 99, 8);
        assert_eq!(brief(&step.overwrites), [(A, 20), (B, 30)]);
        assert!(step.puts.is_empty() && garbage.is_empty());
        assert_eq!((step.to, step.bound), (position(3, 0), WritePointer(30)));
    }

    #[test]
    fn row_that_also_gets_a_version_is_not_overwritten() {
        let expiring = Write { kind: Kind::Expiring, ..put(C) };
        let entries = entries(&[&[put(A), put(B), expiring, delete(OTHER)], &[put(C)], &[put(A)]]);
        let NextStep { step, garbage } = next_step(&entries, position(0, 0), 25, 8);
        assert_eq!(brief(&step.overwrites), [(B, 10)]);
        assert_eq!(brief(&step.puts), [(C, 10), (OTHER, 10), (A, 30), (C, 20), (A, 10)]);
        assert_eq!((garbage.len(), step.bound), (2, WritePointer(20)));
    }

    #[test]
    fn step_with_overwrites_of_an_entry_completes_that_entry() {
        let entries = entries(&[&[put(A)], &[put(B), put(C)], &[put(A), put(B), put(C)]]);
        let shape = |from| {
            let step = next_step(&entries, from, 99, 2).step;
            (step.overwrites.len(), step.puts.len(), step.to)
        };
        assert_eq!(shape(position(0, 0)), (3, 0, position(2, 0)));
        assert_eq!(shape(position(2, 0)), (0, 2, position(2, 2)));
        assert_eq!(shape(position(2, 2)), (0, 1, position(3, 0)));
        assert_eq!(shape(position(3, 0)), (0, 0, position(3, 0)));
    }
}
