//! The in-memory form of a history, with interned keys.
//!
//! The checks make many passes, so rows are stored compactly: a transaction is a fixed-size record, a read takes 24
//! bytes, a written key 12, and the text of each key is stored once.

use std::ops::Range;
use std::sync::Arc;

use rustc_hash::{FxHashMap, FxHashSet};

use crate::row::{
    Condition, CounterUse, Interval, Isolation, KeyRange, Outcome, RangeDelete, Read, Row, SnapshotPoint,
};

/// Limit for each of these in one history: transactions, distinct keys, reads and written keys.
pub const COUNT_MAX: usize = 1 << 31;

/// An append-only set of transactions that are checked together.
#[derive(Debug, Default)]
pub struct History {
    transactions: Vec<Transaction>,
    reads: Vec<Access>,
    writes: Vec<Write>,
    overwrites: Vec<Replaced>,
    counters: Vec<Counted>,
    conditions: Vec<Tested>,
    appends: Vec<Appended>,
    /// Sorted by transaction, like the next two lists.
    scans: Vec<Scanned>,
    range_deletes: Vec<(u32, RangeDelete)>,
    clears: Vec<(u32, KeyRange)>,
    /// Each transaction that has lost a conflict, with the number of the winner's commit.
    losses: Vec<(u32, u64)>,
    /// By transaction and key.
    deadlines: FxHashMap<(u32, u32), u64>,
    keys: Vec<Arc<str>>,
    numbers: FxHashMap<Arc<str>, u32>,
    by_pointer: FxHashMap<u64, u32>,
}

/// The reason why a row was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RowError {
    /// A writer needs a write pointer, which identifies its versions.
    #[error("the transaction writes but has no write pointer (`tx`)")]
    WriterWithoutPointer,
    /// Only a committed transaction has a commit number.
    #[error("the transaction has commit number {csn}, but its outcome is not `committed`")]
    NumberWithoutCommit {
        /// The number.
        csn: u64,
    },
    /// A reply is timed before its request.
    #[error("the reply to `{what}` at {answered} ns precedes the request at {sent} ns")]
    Backwards {
        /// `begin` or `end`.
        what: &'static str,
        /// Time of the request, in ns.
        sent: u64,
        /// Time of the reply, in ns.
        answered: u64,
    },
    /// A read's `seq` must be at least 1 and requires a `writer`.
    #[error("the read of {key:?} has seq {seq}: `seq` must be at least 1 and requires a `writer`")]
    BadSequence {
        /// The key.
        key: String,
        /// The number given.
        seq: u32,
    },
    /// A key in `overwrites` is neither written nor deleted by the row.
    #[error("key {key:?} is in `overwrites` but not in `writes` or `deletes`")]
    OverwriteWithoutWrite {
        /// The key.
        key: String,
    },
    /// A key has more than one entry in `counters`.
    #[error("key {key:?} is in `counters` more than once")]
    RepeatedCounter {
        /// The key.
        key: String,
    },
    /// A condition is about a key's presence or about a counter, and fails only in a refused transaction.
    #[error(
        "the condition on {key:?} needs either `absent` or a counter's numbers, and `failed` needs the outcome `refused`"
    )]
    BadCondition {
        /// The key.
        key: String,
    },
    /// A scan returns only keys that exist.
    #[error("the entry {key:?} of a scan has no `writer`")]
    EntryWithoutWriter {
        /// The key.
        key: String,
    },
    /// A key in `expiries` is not written by the row.
    #[error("key {key:?} is in `expiries` but not in `writes`")]
    ExpiryWithoutWrite {
        /// The key.
        key: String,
    },
    /// A clear takes effect at its commit and not in its snapshot, so the transaction can do nothing else.
    #[error("the transaction has `clears`, and also reads or writes")]
    ClearWithOtherWork,
    /// See [`COUNT_MAX`].
    #[error("the history has more than {COUNT_MAX} {what}")]
    Full {
        /// The kind of item that exceeds the limit.
        what: &'static str,
    },
}

#[derive(Clone, Debug)]
pub(crate) struct Transaction {
    pub pointer: Option<u64>,
    /// The time by which values expire for the transaction. Without a write pointer, the true time may be later.
    pub earliest_time: Option<u64>,
    pub session: Option<u64>,
    pub label: Option<Box<str>>,
    pub isolation: Isolation,
    pub begin: Option<Interval>,
    pub end: Option<Interval>,
    pub snapshot: SnapshotPoint,
    pub outcome: Outcome,
    pub csn: Option<u64>,
    reads: Range<u32>,
    writes: Range<u32>,
}

impl Transaction {
    /// The time by which values expire for the transaction. It is known only if the transaction has a write pointer.
    pub fn time(&self) -> Option<u64> {
        self.pointer.and(self.earliest_time)
    }
}

/// A read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Access {
    pub writer: Option<u64>,
    pub key: u32,
    /// Which of the writer's writes to the key was read, from 1; 0 means the last.
    pub seq: u32,
}

/// The version that a write replaced, as reported by the store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Replaced {
    pub by: u32,
    pub key: u32,
    /// Write pointer of the replaced version.
    pub pointer: u64,
}

/// A [`CounterUse`] of the transaction `by`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Counted {
    pub by: u32,
    pub key: u32,
    pub read: Option<i64>,
    pub set: Option<i64>,
    pub add: Option<i64>,
}

/// A [`Condition`] of the transaction `by`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tested {
    pub by: u32,
    pub key: u32,
    pub absent: Option<bool>,
    pub floor: Option<i64>,
    pub ceiling: Option<i64>,
    pub total: Option<i64>,
    pub failed: bool,
}

/// An [`Append`](crate::Append) of the transaction `by`. The name of its sequence is kept like a key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Appended {
    pub by: u32,
    pub sequence: u32,
    pub number: u64,
}

/// A scan of the transaction `by`.
#[derive(Clone, Debug)]
pub(crate) struct Scanned {
    pub by: u32,
    pub range: KeyRange,
    pub is_reverse: bool,
    pub is_limited: bool,
    /// The place of the entries in [`History::reads`].
    entries: Range<u32>,
}

/// The changes that turn a history into its [reduced](History::reduced) form.
#[derive(Default)]
pub(crate) struct Reduction {
    /// The replacement for each of [`History::reads`]. `None` leaves the read out.
    pub reads: Vec<Option<Access>>,
    /// By transaction, the further keys that the transaction has deleted.
    pub deletes: FxHashMap<u32, Vec<u32>>,
}

/// All writes of one transaction to one key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Write {
    pub key: u32,
    /// Number of versions written, including a deletion.
    pub versions: u32,
    pub deleted: bool,
}

impl Write {
    pub fn deletion(key: u32) -> Write {
        Write { key, versions: 1, deleted: true }
    }
}

impl History {
    /// Creates an empty history.
    pub fn new() -> History {
        History::default()
    }

    /// Number of transactions.
    pub fn len(&self) -> usize {
        self.transactions.len()
    }

    /// True if there is no transaction.
    pub fn is_empty(&self) -> bool {
        self.transactions.is_empty()
    }

    /// Adds a transaction. Rows of one session must be added in execution order; otherwise the order does not matter.
    ///
    /// # Errors
    /// If the row contradicts itself or exceeds [`COUNT_MAX`]. The history is then unchanged.
    pub fn push(&mut self, row: Row) -> Result<(), RowError> {
        self.validate(&row)?;
        let number = self.transactions.len() as u32;
        self.losses.extend(row.lost_to.map(|csn| (number, csn)));
        for CounterUse { key, read, set, add } in row.counters {
            let key = self.number(key);
            self.counters.push(Counted { by: number, key, read, set, add });
        }
        for Condition { key, absent, floor, ceiling, total, failed } in row.conditions {
            let key = self.number(key);
            self.conditions.push(Tested { by: number, key, absent, floor, ceiling, total, failed });
        }
        for append in row.appends {
            let sequence = self.number(append.sequence);
            self.appends.push(Appended { by: number, sequence, number: append.number });
        }
        let reads = self.reads.len() as u32;
        self.push_reads(row.reads);
        for scan in row.scans {
            let entries = self.push_reads(scan.entries);
            let (range, is_reverse, is_limited) = (scan.range, scan.reverse, scan.limited);
            self.scans.push(Scanned { by: number, range, is_reverse, is_limited, entries });
        }
        self.range_deletes.extend(row.range_deletes.into_iter().map(|delete| (number, delete)));
        self.clears.extend(row.clears.into_iter().map(|range| (number, range)));
        for expiry in row.expiries {
            let key = self.number(expiry.key);
            self.deadlines.insert((number, key), expiry.deadline);
        }
        let writes = self.writes.len() as u32;
        let put = row.writes.into_iter().map(|key| (key, false));
        for (key, deleted) in put.chain(row.deletes.into_iter().map(|key| (key, true))) {
            let key = self.number(key);
            self.writes.push(Write { key, versions: 1, deleted });
        }
        self.gather_writes(writes as usize);
        for overwrite in row.overwrites {
            let key = self.number(overwrite.key);
            self.overwrites.push(Replaced { by: number, key, pointer: overwrite.writer });
        }
        if let Some(pointer) = row.tx {
            // The first row keeps the pointer. `snapshots` reports duplicates.
            self.by_pointer.entry(pointer).or_insert(number);
        }
        self.transactions.push(Transaction {
            pointer: row.tx,
            earliest_time: row.time.or(row.tx).or(row.snapshot.and_then(|snapshot| snapshot.read_pointer)),
            session: row.session,
            label: row.label.map(String::into_boxed_str),
            isolation: row.isolation,
            begin: row.begin,
            end: row.end,
            snapshot: row.snapshot.unwrap_or_default(),
            outcome: row.outcome,
            csn: row.csn,
            reads: reads..self.reads.len() as u32,
            writes: writes..self.writes.len() as u32,
        });
        Ok(())
    }

    /// Appends reads, and returns their place.
    fn push_reads(&mut self, reads: Vec<Read>) -> Range<u32> {
        let start = self.reads.len() as u32;
        for read in reads {
            let key = self.number(read.key);
            self.reads.push(Access { writer: read.writer, key, seq: read.seq.unwrap_or(0) });
        }
        start..self.reads.len() as u32
    }

    fn validate(&self, row: &Row) -> Result<(), RowError> {
        let Row { counters, scans, range_deletes, clears, expiries, .. } = row;
        let changes_counter = counters.iter().any(|used| used.set.or(used.add).is_some());
        let changes_keys = !(row.writes.is_empty() && row.deletes.is_empty() && range_deletes.is_empty());
        // A client need not learn the pointer of a commit that a condition has refused.
        let needs_pointer = !row.conditions.iter().any(|condition| condition.failed);
        if row.tx.is_none() && (changes_counter && needs_pointer || changes_keys || !clears.is_empty()) {
            return Err(RowError::WriterWithoutPointer);
        }
        let is_bad = |Condition { absent, floor, ceiling, total, failed, .. }: &&Condition| {
            absent.is_some() == floor.or(*ceiling).or(*total).is_some() || *failed && row.outcome != Outcome::Refused
        };
        if let Some(condition) = row.conditions.iter().find(is_bad) {
            return Err(RowError::BadCondition { key: condition.key.clone() });
        }
        let has_other_work = changes_keys || !(counters.is_empty() && row.reads.is_empty() && scans.is_empty());
        if has_other_work && !clears.is_empty() {
            return Err(RowError::ClearWithOtherWork);
        }
        let entries = || scans.iter().flat_map(|scan| &scan.entries);
        if let Some(entry) = entries().find(|entry| entry.writer.is_none()) {
            return Err(RowError::EntryWithoutWriter { key: entry.key.clone() });
        }
        if !expiries.is_empty() {
            let written: FxHashSet<&String> = row.writes.iter().collect();
            if let Some(expiry) = expiries.iter().find(|expiry| !written.contains(&expiry.key)) {
                return Err(RowError::ExpiryWithoutWrite { key: expiry.key.clone() });
            }
        }
        let mut seen = FxHashSet::default();
        if let Some(used) = counters.iter().find(|used| !seen.insert(&used.key)) {
            return Err(RowError::RepeatedCounter { key: used.key.clone() });
        }
        if let (Some(csn), true) = (row.csn, row.outcome != Outcome::Committed) {
            return Err(RowError::NumberWithoutCommit { csn });
        }
        for (what, interval) in [("begin", row.begin), ("end", row.end)] {
            if let Some(Interval { sent, answered: Some(answered) }) = interval
                && answered < sent
            {
                return Err(RowError::Backwards { what, sent, answered });
            }
        }
        for read in row.reads.iter().chain(entries()) {
            if let Some(seq) = read.seq
                && (seq == 0 || read.writer.is_none())
            {
                return Err(RowError::BadSequence { key: read.key.clone(), seq });
            }
        }
        let writes: FxHashSet<&String> = if row.overwrites.is_empty() {
            FxHashSet::default()
        } else {
            row.writes.iter().chain(&row.deletes).collect()
        };
        if let Some(overwrite) = row.overwrites.iter().find(|overwrite| !writes.contains(&overwrite.key)) {
            return Err(RowError::OverwriteWithoutWrite { key: overwrite.key.clone() });
        }
        let reads = row.reads.len() + entries().count();
        let named = counters.len() + row.conditions.len() + row.appends.len();
        let counts = [
            ("transactions", self.transactions.len() + 1),
            ("keys", self.keys.len() + named + reads + row.writes.len() + row.deletes.len()),
            ("reads", self.reads.len() + reads),
            ("written keys", self.writes.len() + row.writes.len() + row.deletes.len()),
        ];
        match counts.into_iter().find(|(_, count)| *count > COUNT_MAX) {
            Some((what, _)) => Err(RowError::Full { what }),
            None => Ok(()),
        }
    }

    /// Merges the writes from index `first` on into one entry for each key.
    fn gather_writes(&mut self, first: usize) {
        self.writes[first..].sort_by_key(|write| write.key);
        let mut end = first;
        for at in first..self.writes.len() {
            let write = self.writes[at];
            if end > first && self.writes[end - 1].key == write.key {
                self.writes[end - 1].versions += 1;
                self.writes[end - 1].deleted |= write.deleted;
            } else {
                self.writes[end] = write;
                end += 1;
            }
        }
        self.writes.truncate(end);
    }

    fn number(&mut self, key: String) -> u32 {
        if let Some(number) = self.numbers.get(key.as_str()) {
            return *number;
        }
        let number = self.keys.len() as u32;
        let key: Arc<str> = key.into();
        self.keys.push(key.clone());
        self.numbers.insert(key, number);
        number
    }

    /// A copy with other reads and further deletions. Transactions and keys keep their numbers.
    pub(crate) fn reduced(&self, reduction: Reduction) -> History {
        let mut reduced = History {
            overwrites: self.overwrites.clone(),
            range_deletes: self.range_deletes.clone(),
            clears: self.clears.clone(),
            deadlines: self.deadlines.clone(),
            keys: self.keys.clone(),
            by_pointer: self.by_pointer.clone(),
            ..History::default()
        };
        for (number, tx) in self.transactions() {
            let first_read = reduced.reads.len() as u32;
            reduced.reads.extend(reduction.reads[self.read_range(number)].iter().flatten());
            let reads = first_read..reduced.reads.len() as u32;
            // The entries of scans come after the other reads, and a reduction leaves out no entry.
            let moved = |place: u32| reads.end - (tx.reads.end - place);
            for scan in self.scans_of(number) {
                let entries = moved(scan.entries.start)..moved(scan.entries.end);
                reduced.scans.push(Scanned { entries, ..scan.clone() });
            }
            let first_write = reduced.writes.len();
            reduced.writes.extend(self.writes_of(number));
            reduced.writes.extend(reduction.deletes.get(&number).into_iter().flatten().copied().map(Write::deletion));
            reduced.gather_writes(first_write);
            let writes = first_write as u32..reduced.writes.len() as u32;
            reduced.transactions.push(Transaction { reads, writes, ..tx.clone() });
        }
        reduced
    }

    /// The transactions with their numbers, in insertion order.
    pub(crate) fn transactions(&self) -> impl Iterator<Item = (u32, &Transaction)> {
        (0..).zip(&self.transactions)
    }

    pub(crate) fn transaction(&self, number: u32) -> &Transaction {
        &self.transactions[number as usize]
    }

    /// The transaction that has this write pointer.
    pub(crate) fn with_pointer(&self, pointer: u64) -> Option<u32> {
        self.by_pointer.get(&pointer).copied()
    }

    pub(crate) fn reads(&self) -> &[Access] {
        &self.reads
    }

    /// The range of a transaction's reads in [`History::reads`].
    pub(crate) fn read_range(&self, number: u32) -> Range<usize> {
        let reads = &self.transaction(number).reads;
        reads.start as usize..reads.end as usize
    }

    pub(crate) fn has_ranges_or_expiries(&self) -> bool {
        !(self.scans.is_empty() && self.range_deletes.is_empty() && self.clears.is_empty() && self.deadlines.is_empty())
    }

    pub(crate) fn scans(&self) -> &[Scanned] {
        &self.scans
    }

    pub(crate) fn scans_of(&self, number: u32) -> &[Scanned] {
        items_of(&self.scans, number, |scan| scan.by)
    }

    /// The entries of a scan, in the order in which the scan returned them.
    pub(crate) fn entries_of(&self, scan: &Scanned) -> &[Access] {
        &self.reads[scan.entries.start as usize..scan.entries.end as usize]
    }

    pub(crate) fn range_deletes_of(&self, number: u32) -> &[(u32, RangeDelete)] {
        items_of(&self.range_deletes, number, |(by, _)| *by)
    }

    pub(crate) fn clears_of(&self, number: u32) -> &[(u32, KeyRange)] {
        items_of(&self.clears, number, |(by, _)| *by)
    }

    pub(crate) fn is_clear(&self, number: u32) -> bool {
        !self.clears_of(number).is_empty()
    }

    /// The deadline of the value that a transaction has written to a key, if that value expires.
    pub(crate) fn deadline(&self, number: u32, key: u32) -> Option<u64> {
        self.deadlines.get(&(number, key)).copied()
    }

    pub(crate) fn counters(&self) -> &[Counted] {
        &self.counters
    }

    pub(crate) fn counters_of(&self, number: u32) -> &[Counted] {
        items_of(&self.counters, number, |used| used.by)
    }

    pub(crate) fn conditions(&self) -> &[Tested] {
        &self.conditions
    }

    pub(crate) fn appends(&self) -> &[Appended] {
        &self.appends
    }

    pub(crate) fn losses(&self) -> &[(u32, u64)] {
        &self.losses
    }

    pub(crate) fn overwrites(&self) -> &[Replaced] {
        &self.overwrites
    }

    pub(crate) fn writes(&self) -> &[Write] {
        &self.writes
    }

    /// A transaction's writes, sorted by key.
    pub(crate) fn writes_of(&self, number: u32) -> &[Write] {
        let writes = &self.transaction(number).writes;
        &self.writes[writes.start as usize..writes.end as usize]
    }

    /// A transaction's write of a key.
    pub(crate) fn write_of(&self, number: u32, key: u32) -> Option<&Write> {
        let writes = self.writes_of(number);
        writes.binary_search_by_key(&key, |write| write.key).ok().map(|at| &writes[at])
    }

    pub(crate) fn keys(&self) -> usize {
        self.keys.len()
    }

    pub(crate) fn key(&self, number: u32) -> &str {
        &self.keys[number as usize]
    }
}

/// The items of one transaction, in a list that is sorted by transaction.
fn items_of<T>(items: &[T], number: u32, transaction_of: impl Fn(&T) -> u32) -> &[T] {
    let start = items.partition_point(|item| transaction_of(item) < number);
    let end = items.partition_point(|item| transaction_of(item) <= number);
    &items[start..end]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row::Overwrite;

    fn row() -> Row {
        Row {
            tx: Some(7),
            writes: vec!["b".into(), "a".into(), "b".into()],
            deletes: vec!["a".into()],
            outcome: Outcome::Committed,
            csn: Some(1),
            ..Row::default()
        }
    }

    #[test]
    fn writes_of_one_key_are_counted() {
        let mut history = History::new();
        history.push(row()).unwrap();
        let write = |key: &str| history.write_of(0, history.numbers[key]).copied().unwrap();
        assert_eq!((write("a").versions, write("a").deleted), (2, true));
        assert_eq!((write("b").versions, write("b").deleted), (2, false));
        assert_eq!(history.writes_of(0).len(), 2);
    }

    #[test]
    fn inconsistent_row_is_rejected() {
        let wrong: [(Row, RowError); 6] = [
            (Row { tx: None, ..row() }, RowError::WriterWithoutPointer),
            (Row { outcome: Outcome::Unknown, ..row() }, RowError::NumberWithoutCommit { csn: 1 }),
            (
                Row { end: Some(Interval { sent: 5, answered: Some(4) }), ..row() },
                RowError::Backwards { what: "end", sent: 5, answered: 4 },
            ),
            (
                Row { reads: vec![Read { key: "k".into(), writer: Some(1), seq: Some(0) }], ..row() },
                RowError::BadSequence { key: "k".into(), seq: 0 },
            ),
            (
                Row { reads: vec![Read { key: "k".into(), writer: None, seq: Some(1) }], ..row() },
                RowError::BadSequence { key: "k".into(), seq: 1 },
            ),
            (
                Row { overwrites: vec![Overwrite { key: "k".into(), writer: 1 }], ..row() },
                RowError::OverwriteWithoutWrite { key: "k".into() },
            ),
        ];
        let mut history = History::new();
        for (row, error) in wrong {
            assert_eq!(history.push(row), Err(error));
        }
        assert!(history.is_empty() && history.keys() == 0);
    }
}
