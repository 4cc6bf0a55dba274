//! A ring that maps recent commit numbers to transactions, so that a conflict can name its winner.
//!
//! | field | written by | read by | ordering |
//! |---|---|---|---|
//! | `ring[i]`, `labels[i]` | the commit with number `i` | commits that lost against it | Release/Acquire |

use crate::label_id::LabelId;
use crate::memory::{Pages, ZeroedArray};
use crate::pointer::{CommitNumber, WritePointer};
use crate::sync::{AtomicU32, AtomicU64, Ordering};

pub(crate) struct RecentCommits {
    ring: ZeroedArray<AtomicU64>,
    labels: ZeroedArray<AtomicU32>,
}

impl RecentCommits {
    /// A ring for the last `len` commits; `len` is a power of two.
    pub(crate) fn new(len: u32) -> RecentCommits {
        assert!(len.is_power_of_two());
        RecentCommits {
            ring: ZeroedArray::new(len as usize, Pages::Small),
            labels: ZeroedArray::new(len as usize, Pages::Small),
        }
    }

    pub(crate) fn put(&self, csn: CommitNumber, tx: WritePointer, label: LabelId) {
        let place = self.place(csn);
        // Release, both: a reader of either also sees that this commit number was taken, and so detects a wraparound.
        self.labels[place].store(u32::from(label.0), Ordering::Release);
        self.ring[place].store(tx.0, Ordering::Release);
    }

    /// The transaction with this commit number. The caller found the number in the conflict index, so its entry was
    /// written. `last` returns the last commit number taken.
    pub(crate) fn get(
        &self,
        csn: CommitNumber,
        last: impl FnOnce() -> CommitNumber,
    ) -> Option<(WritePointer, LabelId)> {
        let place = self.place(csn);
        // Acquire, both: if a later commit has overwritten the entry, `last` returns at least its number.
        let tx = self.ring[place].load(Ordering::Acquire);
        let label = self.labels[place].load(Ordering::Acquire);
        let lapped = last().0 >= csn.0 + self.ring.len() as u64;
        (tx != 0 && !lapped).then_some((WritePointer(tx), LabelId(label as u16)))
    }

    /// Forgets the commits after `last` up to `decided`, and all labels, whose numbers belong to one run.
    pub(crate) fn rewind(&mut self, last: CommitNumber, decided: CommitNumber) {
        for csn in (last.0 + 1..=decided.0).take(self.ring.len()) {
            // Relaxed: the caller has exclusive access.
            self.ring[self.place(CommitNumber(csn))].store(0, Ordering::Relaxed);
        }
        self.labels = ZeroedArray::new(self.ring.len(), Pages::Small);
    }

    fn place(&self, csn: CommitNumber) -> usize {
        csn.0 as usize & (self.ring.len() - 1)
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_commits_are_known() {
        let winners = RecentCommits::new(4);
        for csn in 1..=6 {
            winners.put(CommitNumber(csn), WritePointer(100 + csn), LabelId(csn as u16));
        }
        let known = |csn| winners.get(CommitNumber(csn), || CommitNumber(6));
        assert_eq!(
            [1, 2, 3, 6].map(known),
            [None, None, Some((WritePointer(103), LabelId(3))), Some((WritePointer(106), LabelId(6)))]
        );
    }
}
