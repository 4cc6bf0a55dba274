//! Running totals, which keep a read short while adds wait to be folded.
//!
//! A total is a counter's value up to a pointer, as one snapshot saw it. Snapshots are prefixes of the commit order, so a later
//! one differs below that pointer only by the transactions that were open: the *stragglers*. The total lists them as *gaps*: ranges
//! of pointers that hold none of its adds. Transactions only leave a gap, so a reader that counts as many open ones there can skip it.
//!
//! ```text
//! value i64 · boot u64 · commit number u64 · each gap, ascending · [00]        big-endian
//! gap = straggler u64  |  first u64, with the top bit set · last u64 · stragglers u64
//! ```
//!
//! Earlier releases know only up to 16 single stragglers, and would derive wrong totals from more. Every other total has the final
//! byte, which makes them skip it.
//!
//! Commit numbers repeat after a restore, so a total holds only within the run of its snapshot.

use seriatim_core::{POINTERS_PER_MS, Snapshot, WritePointer};

use super::Adds;

/// Rows that a total must spare the next read. A gap to look into counts as two.
const ROWS_MIN: usize = 32;
/// A large total must also spare a row for every 32 gaps, which limits the space that totals take for each add.
const GAPS_PER_ROW: usize = 32;
/// The maximum number of stragglers that earlier releases can take.
const STRAGGLERS_COMPATIBLE: usize = 16;
/// A transaction younger than 100 ms will probably end soon. A total stays below it, but leaves out at most 16 adds for that.
const YOUNG: u64 = 100 * POINTERS_PER_MS;
const LEFT_OUT_MAX: usize = 16;
const IS_RANGE: u64 = 1 << 63;

/// The pointers from `first` to `last`, of which `open` were in progress.
#[derive(Clone, Copy)]
pub(super) struct Gap {
    pub first: WritePointer,
    pub last: WritePointer,
    open: u64,
}

pub(super) struct Total {
    /// The newest add that it includes.
    pub pointer: WritePointer,
    pub value: i64,
    boot: u64,
    csn: u64,
    gaps: Vec<Gap>,
}

impl Total {
    /// The total that is worth leaving after a read, if any. The read found `value`, from the plain version `base` and `adds`.
    pub fn of(snapshot: &Snapshot, base: WritePointer, value: i64, adds: &Adds) -> Option<Total> {
        let older = adds.total.as_ref();
        let rows_min = ROWS_MIN.max(older.map_or(0, |older| older.gaps.len() / GAPS_PER_ROW));
        let spared_up_to = |end: WritePointer| {
            let rows = adds.all.iter().map(|add| &add.0).chain(&adds.skipped);
            rows.filter(|pointer| base < **pointer && **pointer <= end).count() + 2 * adds.changed.len()
        };
        if spared_up_to(WritePointer::MAX) < rows_min {
            return None;
        }
        // A transaction that began before the plain version can no longer change this key.
        let open = || snapshot.in_progress.iter().skip_while(|pointer| *pointer < base);
        let young = open().find(|pointer| pointer.0 + YOUNG >= snapshot.read_pointer.0).unwrap_or(WritePointer::MAX);
        let mut pointers: Vec<_> = adds.all.iter().map(|add| add.0).collect();
        pointers.sort_unstable();
        let mut candidates = pointers.iter().copied().rev().enumerate();
        let newest = candidates.find(|(above, at)| (*at < young || *above >= LEFT_OUT_MAX) && !adds.taken.contains(at));
        // The older total cannot be taken apart. Without a new add above it, it is replaced.
        let pointer = newest.map(|(_, at)| at).max(older.map(|older| older.pointer))?;
        if spared_up_to(pointer) < rows_min {
            return None;
        }
        let stragglers = || open().take_while(|straggler| *straggler < pointer);
        let mut gaps: Vec<_> = stragglers().map(|at| Gap { first: at, last: at, open: 1 }).collect();
        if gaps.len() > STRAGGLERS_COMPATIBLE {
            let adds_below = |end: WritePointer| pointers.partition_point(|add| *add < end);
            gaps.dedup_by(|next, gap| {
                let joins = adds_below(gap.last) == adds_below(next.first)
                    && older.is_none_or(|older| older.has_no_add(gap.last, next.first));
                if joins {
                    (gap.last, gap.open) = (next.last, gap.open + 1);
                }
                joins
            });
        }
        let value = adds.all.iter().filter(|add| add.0 > pointer).fold(value, |value, add| value.wrapping_sub(add.1));
        Some(Total { pointer, value, boot: snapshot.id.boot, csn: snapshot.csn.0, gaps })
    }

    /// True if it certainly includes no add from `first` to `last`.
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
        let is_compatible = self.gaps.len() <= STRAGGLERS_COMPATIBLE && self.gaps.iter().all(|gap| gap.open == 1);
        words.into_iter().flat_map(u64::to_be_bytes).chain((!is_compatible).then_some(0)).collect()
    }

    /// Decodes a total, if it is from the run of `snapshot`.
    pub fn decode(pointer: WritePointer, bytes: Option<&[u8]>, snapshot: &Snapshot) -> Option<Total> {
        let (words, [] | [0]) = bytes?.as_chunks() else { return None };
        let mut words = words.iter().map(|word| u64::from_be_bytes(*word));
        let (value, boot, csn, mut gaps) = (words.next()?.cast_signed(), words.next()?, words.next()?, Vec::new());
        while let Some(word) = words.next() {
            let (last, open) = if word & IS_RANGE == 0 { (word, 1) } else { (words.next()?, words.next()?) };
            gaps.push(Gap { first: WritePointer(word & !IS_RANGE), last: WritePointer(last), open });
        }
        (boot == snapshot.id.boot).then_some(Total { pointer, value, boot, csn, gaps })
    }

    /// Whether `snapshot` has every commit of the snapshot that it was summed at.
    pub fn is_in(&self, snapshot: &Snapshot) -> bool {
        self.csn <= snapshot.csn.0
    }

    /// The gaps in which a straggler may have committed since, ascending.
    pub fn changed_gaps(&self, snapshot: &Snapshot) -> Vec<Gap> {
        // An abort takes no commit number, so this snapshot could even be the earlier one.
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
