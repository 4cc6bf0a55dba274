//! The ranges that a transaction of a database has scanned.
//!
//! A scan has read only the part of its range that it has *covered*: from its first key to the last entry that it has
//! returned, or all of the range once it has found the end. The scan notes each step, because nothing tells the transaction
//! when the program stops taking entries. A serializable commit sends the covered parts as ranges of rows, which the
//! sequencer compares with the rows of all commits since the snapshot (`replication/validation.rs`).

use std::ops::Range;
use std::sync::{Arc, Mutex};

use seriatim_core::feed::rows::{RANGES_BYTES_MAX, RowRange, RowRanges};

use super::predicate::{Predicate, shared_prefix};
use crate::error::Error;
use crate::lock;
use crate::rows::counter::rows::beside;
use crate::rows::key_range::KeyRange;
use crate::rows::row;
use crate::rows::row::Table;
use crate::store::partitions::Order;

/// Once the notes of single scans take this much memory, those of the finished scans are merged.
const NOTES_BYTES_MAX: usize = 8 << 20;
/// An estimate of the memory of a note, besides its keys.
const NOTE_BYTES: usize = 256;

/// How far a scan has come.
#[derive(Default)]
struct Progress {
    /// The key of the last entry that the scan has returned, and the scan's order.
    last: Option<(Vec<u8>, Order)>,
    has_ended: bool,
    /// The key after the last entry, if the caller has only learned that the range has a further key.
    next: Option<Vec<u8>>,
}

/// The note of one scan, which the scan and its transaction share. A scan may be sent to another thread.
pub(crate) struct ScanNote {
    /// The table, and the prefix of all keys that the scan was asked for. A conflict is reported by these.
    pub asked: Predicate,
    /// The rows that the scan was asked for.
    pub rows: Range<Vec<u8>>,
    progress: Mutex<Progress>,
}

impl ScanNote {
    /// Notes that the scan has returned the entry of this key.
    pub fn reach(&self, key: &[u8], order: Order) {
        let mut progress = lock(&self.progress);
        let (last, _) = progress.last.get_or_insert_with(|| (Vec::new(), order));
        key.clone_into(last);
    }

    /// Notes that the caller has learned that the range has no further key.
    pub fn end(&self) {
        lock(&self.progress).has_ended = true;
    }

    /// Notes that the caller has learned that the range has a further key, which is this key. Only its deletion can make
    /// that untrue.
    pub fn see_next(&self, key: &[u8]) {
        lock(&self.progress).next = Some(key.to_vec());
    }

    /// Adds the covered rows to `bounds`.
    fn add_covered(&self, bounds: &mut Bounds) -> Result<(), Error> {
        let Progress { last, has_ended, next } = &*lock(&self.progress);
        let (table, Range { start, end }) = (&self.asked.table, self.rows.clone());
        match last {
            _ if *has_ended => bounds.add(start..end),
            Some((key, Order::Ascending)) => bounds.add(start..row::after(&table.row(key)?)),
            Some((key, Order::Descending)) => bounds.add(table.row(key)?..end),
            None => {}
        }
        if let Some(key) = next {
            let row = table.row(key)?;
            bounds.must_exist.push(row.clone()..row::after(&row));
        }
        Ok(())
    }

    fn bytes(&self) -> usize {
        NOTE_BYTES + 2 * (self.rows.start.len() + self.rows.end.len())
    }
}

/// Ranges of rows on their way into a [`RowRanges`].
#[derive(Default)]
struct Bounds {
    unchanged: Vec<Range<Vec<u8>>>,
    must_exist: Vec<Range<Vec<u8>>>,
}

impl Bounds {
    /// Adds the rows of a range of keys, and those of the adds to these keys. Any table may become a table of counters.
    fn add(&mut self, rows: Range<Vec<u8>>) {
        self.unchanged.push(beside(&rows.start)..beside(&rows.end));
        self.unchanged.push(rows);
    }

    fn union_with(&self, others: &RowRanges, bytes_max: usize) -> RowRanges {
        let mut all = Vec::from_iter(others.iter());
        for (list, only_deletes) in [(&self.unchanged, false), (&self.must_exist, true)] {
            all.extend(list.iter().map(|rows| RowRange { start: &rows.start, end: &rows.end, only_deletes }));
        }
        RowRanges::covering_within(all, bytes_max)
    }
}

/// The scans of one transaction.
#[derive(Default)]
pub(crate) struct Scans {
    notes: Vec<Arc<ScanNote>>,
    /// The memory of the notes that were added since the last merge.
    new_bytes: usize,
    /// The rows that the merged scans have covered. Each of their tables keeps a note that has covered nothing.
    merged: Option<RowRanges>,
}

impl Scans {
    pub const fn new() -> Scans {
        Scans { notes: Vec::new(), new_bytes: 0, merged: None }
    }

    pub fn is_empty(&self) -> bool {
        self.notes.is_empty()
    }

    pub fn notes(&self) -> impl Iterator<Item = &ScanNote> {
        self.notes.iter().map(|note| &**note)
    }

    /// An estimate of the memory that the notes take.
    pub fn bytes(&self) -> usize {
        self.new_bytes + self.merged.as_ref().map_or(0, |merged| 2 * merged.encoded().len())
    }

    /// Notes a scan of the keys in `range`, which has covered nothing yet.
    pub fn add(&mut self, table: &Table, range: &impl KeyRange) -> Result<Arc<ScanNote>, Error> {
        if self.new_bytes > NOTES_BYTES_MAX {
            self.merge_finished()?;
        }
        let (start, end) = table.rows(range)?;
        let asked = Predicate { table: table.clone(), prefix: shared_prefix(range.bounds()).to_vec() };
        let note = Arc::new(ScanNote { asked, rows: start..end, progress: Mutex::default() });
        self.new_bytes += note.bytes();
        self.notes.push(Arc::clone(&note));
        Ok(note)
    }

    /// Keeps the memory of a transaction with very many scans bounded.
    #[cold]
    fn merge_finished(&mut self) -> Result<(), Error> {
        let (mut bounds, mut tables) = (Bounds::default(), Vec::<Table>::new());
        for finished in self.notes.extract_if(.., |note| Arc::strong_count(note) == 1) {
            finished.add_covered(&mut bounds)?;
            if !tables.contains(&finished.asked.table) {
                tables.push(finished.asked.table.clone());
            }
        }
        self.merged = Some(bounds.union_with(&self.merged.take().unwrap_or_default(), RANGES_BYTES_MAX));
        self.new_bytes = 0;
        for table in tables {
            self.add(&table, &..)?;
        }
        Ok(())
    }

    /// The rows that the scans have covered, and the rows of the keys in `further`, as ranges of at most `bytes_max`.
    pub fn covered(&self, further: &[Range<Vec<u8>>], bytes_max: usize) -> Result<RowRanges, Error> {
        let mut bounds = Bounds::default();
        for note in &self.notes {
            note.add_covered(&mut bounds)?;
        }
        for rows in further {
            bounds.add(rows.clone());
        }
        Ok(bounds.union_with(self.merged.as_ref().unwrap_or(&RowRanges::default()), bytes_max))
    }

    /// The first scan that was asked for the row at which one of the [covered](Scans::covered) ranges starts.
    pub fn asked_for(&self, start: &[u8]) -> Option<&ScanNote> {
        let has = |rows: &Range<Vec<u8>>| *rows.start <= *start && *start < *rows.end;
        self.notes().find(|note| has(&note.rows) || has(&(beside(&note.rows.start)..beside(&note.rows.end))))
    }
}
