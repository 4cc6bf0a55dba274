//! Tracks the pointers in progress: issued and not ended.
//!
//! Pointers are issued without gaps within a range, and the publisher logs every jump between ranges
//! ([`crate::event::Event::Tick`]) before it sees an event beyond the jump. So when a pointer ends, the set of issued
//! pointers below it is known exactly. [`Published::account_to`] marks them in progress whether or not their begins
//! have been seen, which is why a begin need not register itself.

use super::{Applied, ApplyError, Published};
use crate::pointer::WritePointer;
use crate::pointer_set::PointerSet;
use crate::transaction::OpenTransaction;

/// Maximum number of ended pointers that are buffered before removal from the set.
const ENDED_MAX: usize = 4096;

/// The pointers in progress. Ended pointers are buffered and removed together before the set is read. Transactions end
/// in any order, so this finds and copies each page once per snapshot instead of searching once per transaction.
#[derive(Clone, Debug, Default)]
pub(crate) struct InProgress {
    set: PointerSet,
    /// Ended, and still in the set.
    ended: Vec<u64>,
}

impl InProgress {
    /// Adds pointers that were never in it.
    fn insert_range(&mut self, first: u64, end: u64) {
        self.set.insert_range(first, end);
    }

    pub(super) fn end(&mut self, pointer: u64) {
        self.ended.push(pointer);
        if self.ended.len() >= ENDED_MAX {
            self.set();
        }
    }

    /// The set as it is now.
    pub(crate) fn set(&mut self) -> &PointerSet {
        if !self.ended.is_empty() {
            self.ended.sort_unstable();
            self.set.remove_all(&self.ended);
            self.ended.clear();
        }
        &self.set
    }

    /// A copy of the set as it is now.
    pub(crate) fn to_set(&self) -> PointerSet {
        let mut copy = self.clone();
        copy.set();
        copy.set
    }
}

impl From<PointerSet> for InProgress {
    fn from(set: PointerSet) -> InProgress {
        InProgress { set, ended: Vec::new() }
    }
}

impl Published {
    /// The open transactions from this pointer on, ascending, in time proportional to the number taken.
    pub fn open_from(&self, from: WritePointer) -> impl Iterator<Item = &OpenTransaction> {
        self.open_pointers_from(from).filter_map(|tx| self.open.get_ref(tx))
    }

    /// The pointers of [`Published::open_from`], which cost no copies.
    pub fn open_pointers_from(&self, from: WritePointer) -> impl Iterator<Item = WritePointer> {
        self.tracked_from(from).filter(|tx| self.open.contains(*tx))
    }

    /// The issued pointers from this one on that have not ended, ascending. Unlike a snapshot's, they reach to the last
    /// pointer that any event names.
    pub fn pointers_in_progress(&self, from: WritePointer) -> impl Iterator<Item = WritePointer> {
        let mut ended = self.in_progress.ended.clone();
        ended.sort_unstable();
        self.tracked_from(from).filter(move |pointer| ended.binary_search(&pointer.0).is_err())
    }

    /// As [`Published::pointers_in_progress`], including ended ones that are still buffered.
    fn tracked_from(&self, from: WritePointer) -> impl Iterator<Item = WritePointer> {
        // No pointer from `known_to` on has ended: all are in progress that lie between the jumps.
        let passed = self.jumps.partition_point(|(_, new_start)| *new_start <= from.0);
        let starts = [self.known_to.max(from.0)].into_iter().chain(self.jumps.range(passed..).map(|jump| jump.1));
        let ends = self.jumps.range(passed..).map(|jump| jump.0).chain([self.named_to]);
        let newest = starts.zip(ends).flat_map(|(start, end)| start..end.min(self.named_to)).map(WritePointer);
        self.in_progress.set.iter_from(from).chain(newest)
    }

    pub(super) fn tick(&mut self, old_end: WritePointer, new_start: WritePointer) -> Result<Applied, ApplyError> {
        let reached = self.jumps.back().map_or(self.known_to, |(_, new_start)| *new_start);
        if new_start < old_end || old_end.0 < reached {
            return Err(ApplyError::Backwards { old_end, new_start });
        }
        self.jumps.push_back((old_end.0, new_start.0));
        Ok(Applied::Nothing)
    }

    /// A block that never became transactions: nothing was or will be written under it.
    pub(super) fn finish(&mut self, first: WritePointer, count: u64) {
        if count == 0 {
            return;
        }
        let end = first.0 + count;
        self.account_for(first.0, end);
        self.named_to = self.named_to.max(end);
        self.read_pointer = self.read_pointer.max(WritePointer(end - 1));
    }

    /// Ends `[first, end)`, and marks all untracked issued pointers below it as in progress. Transactions that end in
    /// pointer order never enter the set.
    #[inline]
    pub(super) fn account_for(&mut self, first: u64, end: u64) {
        if self.known_to < end {
            self.account_to(first);
            if self.known_to == first && self.jumps.front().is_none_or(|(old_end, _)| *old_end >= end) {
                self.known_to = end;
                return;
            }
            self.account_to(end);
        }
        (first..end).for_each(|pointer| self.in_progress.end(pointer));
    }

    /// Marks every pointer below `end` that was issued and is not known yet as in progress.
    pub(super) fn account_to(&mut self, end: u64) {
        while self.known_to < end {
            match self.jumps.front().copied() {
                Some((old_end, new_start)) if new_start <= end => {
                    self.in_progress.insert_range(self.known_to, old_end);
                    self.known_to = new_start;
                    self.jumps.pop_front();
                }
                // The end lies in this range: whatever the next jump, it starts above.
                Some((old_end, _)) => {
                    let stop = end.min(old_end.max(self.known_to));
                    self.in_progress.insert_range(self.known_to, stop);
                    self.known_to = stop;
                    return;
                }
                None => {
                    self.in_progress.insert_range(self.known_to, end);
                    self.known_to = end;
                }
            }
        }
    }
}
