//! Running totals, which keep a read short while a minute of adds waits to be folded.
//!
//! A total is a counter's value up to a pointer, as one snapshot saw it. Snapshots are prefixes of the commit order, so a later
//! one differs below that pointer only by the transactions that were open. A total stops below those, except for a few old
//! *stragglers*, which it names: otherwise one long transaction would hold back all totals.
//!
//! ```text
//! value i64 · boot u64 · commit number u64 · each straggler u64        big-endian
//! ```
//!
//! Commit numbers repeat after a restore, so a total holds only within the run of its snapshot.

use seriatim_core::{POINTERS_PER_MS, Snapshot, WritePointer};

/// Adds that a read must have summed before it leaves a total.
const ADDS_MIN: usize = 32;
/// Stragglers of one total. Each that has ended costs its readers a call to the store.
const STRAGGLERS_MAX: usize = 16;
/// Age from which an open transaction is a straggler: 100 ms.
const STRAGGLER_AGE: u64 = 100 * POINTERS_PER_MS;

pub(super) struct Total {
    /// The newest add that it includes.
    pub pointer: WritePointer,
    pub value: i64,
    boot: u64,
    csn: u64,
    stragglers: Vec<WritePointer>,
}

impl Total {
    /// The total that is worth leaving after a read, if any. The read found `value`, from the plain version `base` or an older
    /// total, and these `adds`.
    pub fn of(snapshot: &Snapshot, base: WritePointer, value: i64, adds: &[(WritePointer, i64)]) -> Option<Total> {
        if adds.len() < ADDS_MIN {
            return None;
        }
        // A transaction that began before the plain version can no longer change this key.
        let mut open = snapshot.in_progress.iter().skip_while(|pointer| *pointer < base).peekable();
        let is_old = |pointer: &WritePointer| pointer.0 + STRAGGLER_AGE < snapshot.read_pointer.0;
        let mut stragglers: Vec<_> = std::iter::from_fn(|| open.next_if(is_old)).take(STRAGGLERS_MAX).collect();
        let end = open.next().unwrap_or(WritePointer::MAX);
        let included = || adds.iter().map(|(pointer, _)| *pointer).filter(|pointer| *pointer < end);
        let pointer = included().max().filter(|_| included().count() >= ADDS_MIN)?;
        stragglers.retain(|straggler| *straggler < pointer);
        let value = adds.iter().filter(|add| add.0 > pointer).fold(value, |value, add| value.wrapping_sub(add.1));
        Some(Total { pointer, value, boot: snapshot.id.boot, csn: snapshot.csn.0, stragglers })
    }

    pub fn encode(&self) -> Vec<u8> {
        let stragglers = self.stragglers.iter().map(|pointer| pointer.0);
        [self.value.cast_unsigned(), self.boot, self.csn]
            .into_iter()
            .chain(stragglers)
            .flat_map(u64::to_be_bytes)
            .collect()
    }

    /// Decodes a total, if `snapshot` includes the one that it was summed at.
    pub fn decode(pointer: WritePointer, bytes: Option<&[u8]>, snapshot: &Snapshot) -> Option<Total> {
        let (words, []) = bytes?.as_chunks() else { return None };
        let mut words = words.iter().map(|word| u64::from_be_bytes(*word));
        let (value, boot, csn) = (words.next()?.cast_signed(), words.next()?, words.next()?);
        let stragglers = words.map(WritePointer).collect();
        (boot == snapshot.id.boot && csn <= snapshot.csn.0).then_some(Total { pointer, value, boot, csn, stragglers })
    }

    /// The stragglers whose adds a reader has to look up.
    pub fn ended_since(&self, snapshot: &Snapshot) -> impl Iterator<Item = WritePointer> {
        self.stragglers.iter().copied().filter(|pointer| snapshot.is_visible(*pointer))
    }

    /// Whether it includes everything that the plain version `base` does. A straggler may have written that version, or a
    /// fold may have put the straggler's add into it.
    pub fn is_based_on(&self, base: WritePointer, snapshot: &Snapshot) -> bool {
        self.ended_since(snapshot).all(|pointer| pointer > base)
    }
}
