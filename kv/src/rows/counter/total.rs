//! Running totals, which keep the read of a counter short while its adds wait to be folded into one version.
//!
//! A total is a counter's value up to a pointer, as one snapshot saw it. Snapshots are prefixes of the commit order. So
//! below that pointer, a later snapshot differs only by the transactions that were still open in the total's snapshot,
//! which are called *stragglers*. The total lists its stragglers as *gaps*: ranges of pointers in which the total
//! includes no add. A later reader must look into a gap for adds that have committed since. Open transactions can leave
//! a gap but never enter it, so a reader that still counts as many open transactions in a gap can skip that gap.
//!
//! ```text
//! value i64 · boot u64 · commit number u64 · each gap, ascending · [00]        big-endian
//! gap = straggler u64  |  first u64, with the top bit set · last u64 · stragglers u64
//! ```
//!
//! Earlier releases understand only totals with at most 16 gaps of one straggler each, and would derive wrong totals
//! from any other. So every other total ends with the extra byte `00`, which makes those releases skip it.
//!
//! Commit numbers repeat after a restore of the sequencer. So a total is valid only within the run of the sequencer
//! that issued its snapshot, which `boot` identifies.

use seriatim_core::{POINTERS_PER_MS, Snapshot, WritePointer};

use super::Adds;

/// A reader leaves a running total only if the total spares the next read at least this many rows. Each gap (a range of
/// pointers in which an older total may lack adds) that the next read need not look into counts as two rows.
const ROWS_MIN: usize = 32;
/// A total with many gaps is large. So its successor must also spare the next read one row for every 32 of those gaps,
/// which limits the space that totals take for each add.
const GAPS_PER_ROW: usize = 32;
/// A total with more gaps than this joins them where it can.
const GAPS_APART_MAX: usize = 16;
/// An open transaction counts as young for 100 ms, here as a distance between write pointers. A young transaction will
/// probably end soon, and later readers would then have to look for its add. So a new total preferably ends below all
/// young transactions.
const YOUNG: u64 = 100 * POINTERS_PER_MS;
/// A new total leaves out at most this many of the newest adds in order to end below young open transactions.
const LEFT_OUT_MAX: usize = 16;
/// The bit that is set in the first word of an encoded gap if the gap is a range with several transactions.
const IS_RANGE: u64 = 1 << 63;

/// A range of write pointers, from `first` to `last` inclusive, in which a running total includes no add. Transactions
/// in the range were still open when the total was computed, so their adds may have committed since.
#[derive(Clone, Copy)]
pub(super) struct Gap {
    pub first: WritePointer,
    pub last: WritePointer,
    /// The number of transactions in the range that were open when the total was computed.
    open: u64,
}

/// A running total: a counter's value up to a write pointer, as one snapshot saw it.
pub(super) struct Total {
    /// The write pointer of the newest add that the total includes.
    pub pointer: WritePointer,
    pub value: i64,
    /// The ID of the sequencer's run (from one start or election to the next) that issued the snapshot at which the
    /// total was computed.
    boot: u64,
    /// The number of the last commit in the snapshot at which the total was computed.
    csn: u64,
    /// The ranges below `pointer` whose transactions were open when the total was computed, in ascending order.
    gaps: Vec<Gap>,
}

impl Total {
    /// Computes the running total that a read should leave for later readers, or `None` if a total would spare them too
    /// few rows. The read has found the counter's `value` at `snapshot`, from `adds` and from the plain version (the
    /// value in the key's own row) with the pointer `base`.
    pub fn of(snapshot: &Snapshot, base: WritePointer, value: i128, adds: &Adds) -> Option<Total> {
        let older = adds.total.as_ref();
        let rows_min = ROWS_MIN.max(older.map_or(0, |older| older.gaps.len() / GAPS_PER_ROW));
        let spared_up_to = |end: WritePointer| {
            let read = adds.visible.iter().map(|add| &add.pointer).chain(&adds.invisible);
            let spared_adds = read.filter(|pointer| base < **pointer && **pointer <= end).count();
            spared_adds + 2 * adds.changed_gaps.len()
        };
        if spared_up_to(WritePointer::MAX) < rows_min {
            return None;
        }
        // An open transaction that began before the counter's last put, delete or fold (at `base`) would conflict with
        // that version. It can no longer change this counter, and is ignored.
        let open = || snapshot.in_progress.iter().skip_while(|pointer| *pointer < base);
        let is_young = |pointer: &WritePointer| pointer.0 + YOUNG >= snapshot.read_pointer.0;
        let first_young = open().find(is_young).unwrap_or(WritePointer::MAX);
        let mut pointers: Vec<_> = adds.visible.iter().map(|add| add.pointer).collect();
        pointers.sort_unstable();
        // The total ends at the newest add that is below all open transactions younger than `YOUNG`, unless that leaves
        // out too many adds. A pointer that has the total of a later snapshot is passed over.
        let mut candidates = pointers.iter().copied().rev().enumerate();
        let newest = candidates.find(|(left_out, pointer)| {
            (*pointer < first_young || *left_out >= LEFT_OUT_MAX) && !adds.later_totals.contains(pointer)
        });
        // The adds within the older total were not read, so the new total cannot end below the older total. If no add
        // above the older total was chosen, the new total replaces the older one under the same pointer.
        let pointer = newest.map(|(_, pointer)| pointer).max(older.map(|older| older.pointer))?;
        if spared_up_to(pointer) < rows_min {
            return None;
        }
        let stragglers = open().take_while(|straggler| *straggler < pointer);
        let mut gaps: Vec<_> = stragglers.map(|straggler| Gap { first: straggler, last: straggler, open: 1 }).collect();
        if gaps.len() > GAPS_APART_MAX {
            // To make the total smaller, join neighbouring gaps that have no add between them.
            let adds_below = |end: WritePointer| pointers.partition_point(|add| *add < end);
            gaps.dedup_by(|next, gap| {
                let joins = adds_below(gap.last) == adds_below(next.first)
                    && older.is_none_or(|older| older.has_no_add(gap.last, next.first));
                if joins {
                    gap.last = next.last;
                    gap.open += 1;
                }
                joins
            });
        }
        let left_out = adds.visible.iter().filter(|add| add.pointer > pointer);
        // A total has 64 bits. A counter beyond them is read from its adds.
        let value = left_out.fold(value, |value, add| value - i128::from(add.amount)).try_into().ok()?;
        Some(Total { pointer, value, boot: snapshot.id.boot, csn: snapshot.csn.0, gaps })
    }

    /// True if this total certainly includes no add with a pointer from `first` to `last`, because that range lies
    /// above the total or within one of its gaps.
    fn has_no_add(&self, first: WritePointer, last: WritePointer) -> bool {
        let gap = self.gaps.get(self.gaps.partition_point(|gap| gap.last < last));
        first > self.pointer || gap.is_some_and(|gap| gap.first <= first)
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut words = vec![self.value.cast_unsigned(), self.boot, self.csn];
        for Gap { first, last, open } in &self.gaps {
            match open {
                1 => words.push(first.0),
                _ => words.extend([first.0 | IS_RANGE, last.0, *open]),
            }
        }
        words.into_iter().flat_map(u64::to_be_bytes).collect()
    }

    /// Decodes the running total that is stored under `pointer`. Returns `None` if the bytes are malformed, or if the
    /// sequencer has restarted or changed its leader between the total's snapshot and `snapshot`.
    pub fn decode(pointer: WritePointer, bytes: Option<&[u8]>, snapshot: &Snapshot) -> Option<Total> {
        let (words, []) = bytes?.as_chunks() else { return None };
        let mut words = words.iter().map(|word| u64::from_be_bytes(*word));
        let value = words.next()?.cast_signed();
        let boot = words.next()?;
        let csn = words.next()?;
        let mut gaps = Vec::new();
        while let Some(word) = words.next() {
            let first = WritePointer(word & !IS_RANGE);
            if word & IS_RANGE == 0 {
                gaps.push(Gap { first, last: first, open: 1 });
            } else {
                let last = WritePointer(words.next()?);
                let open = words.next()?;
                gaps.push(Gap { first, last, open });
            }
        }
        (boot == snapshot.id.boot).then_some(Total { pointer, value, boot, csn, gaps })
    }

    /// Whether `snapshot` includes every commit of the snapshot at which this total was computed. If it does not, the
    /// total may include adds that the reader must not see.
    pub fn is_in(&self, snapshot: &Snapshot) -> bool {
        self.csn <= snapshot.csn.0
    }

    /// The ranges of pointers in which a transaction may have committed between the computation of this total and
    /// `snapshot`, in ascending order. The reader must search those ranges for adds that the total lacks.
    pub fn changed_gaps(&self, snapshot: &Snapshot) -> Vec<Gap> {
        // With equal commit numbers, nothing has committed in between. The counts of open transactions may still
        // differ, in either direction: an abort takes no commit number, so `snapshot` could even be older than the
        // total.
        if self.csn == snapshot.csn.0 {
            return Vec::new();
        }
        let mut open = snapshot.in_progress.iter().peekable();
        let has_changed = |gap: &Gap| {
            let up_to_last = std::iter::from_fn(|| open.next_if(|pointer| *pointer <= gap.last));
            up_to_last.filter(|pointer| *pointer >= gap.first).count() as u64 != gap.open
        };
        self.gaps.iter().copied().filter(has_changed).collect()
    }
}
