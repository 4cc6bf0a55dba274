//! The input of a bulk decision, which the codec fills straight from a frame.

use std::ops::Range;

use crate::change_set::{ChangeId, ChangeIds, ChangeSet, Changes, Submission};
use crate::encoding::IdBytes;
use crate::feed::{FeedId, FeedWrites};
use crate::pointer::WritePointer;

/// Maximum number of change IDs in one bulk decision. Their buckets, 16 KiB, stay in the first-level cache.
pub const BULK_IDS_MAX: usize = 256;

/// Commits for `Sequencer::commit_bulk`, in order. Reuse it to keep its memory.
#[derive(Debug, Default)]
pub struct CommitList {
    #[doc(hidden)]
    pub commits: Vec<Listed>,
    /// The writes, marks and reads of each commit.
    #[doc(hidden)]
    pub ids: Vec<ChangeId>,
    /// Number of IDs whose buckets were prefetched.
    #[doc(hidden)]
    pub prefetched: usize,
    /// For each commit up to the last one with writes: its feed, its staged pieces and the place of its last piece.
    attached: Vec<Option<(FeedId, u32, Range<usize>)>>,
    pieces: Vec<u8>,
}

/// A commit in a list.
#[derive(Clone, Copy, Debug)]
pub struct Listed {
    pub tx: WritePointer,
    /// The index of its first ID.
    pub start: usize,
    pub writes: u16,
    /// Writes and marks.
    pub stored: u16,
    /// All IDs. A placeholder claims more than any bulk takes.
    pub len: u16,
}

impl CommitList {
    /// Empties the list.
    #[inline]
    pub fn clear(&mut self) {
        self.commits.clear();
        self.ids.clear();
        self.prefetched = 0;
        self.attached.clear();
        self.pieces.clear();
    }

    /// Number of commits.
    #[inline]
    pub fn len(&self) -> usize {
        self.commits.len()
    }

    /// Whether there is no commit.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.commits.is_empty()
    }

    /// Drops the commits from this index on.
    pub fn truncate(&mut self, len: usize) {
        if let Some(first) = self.commits.get(len) {
            self.ids.truncate(first.start);
            self.commits.truncate(len);
            if let Some((_, _, first_dropped)) = self.attached.iter().skip(len).flatten().next() {
                self.pieces.truncate(first_dropped.start);
            }
            self.attached.truncate(len);
        }
    }

    /// Whether any commit from this index on is a placeholder.
    pub fn has_placeholder(&self, from: usize) -> bool {
        self.commits[from..].iter().any(|commit| commit.len == u16::MAX)
    }

    /// A copy of a commit, for deciding it singly. `None` for a placeholder.
    pub fn get(&self, index: usize) -> Option<(WritePointer, ChangeSet)> {
        let commit = self.commits.get(index).filter(|commit| commit.len != u16::MAX)?;
        let (stored, reads) = self.ids[commit.start..][..commit.len.into()].split_at(commit.stored.into());
        let (writes, marks) = stored.split_at(commit.writes.into());
        let [writes, reads, marks] = [writes, reads, marks].map(ChangeIds::from);
        Some((commit.tx, ChangeSet { writes, reads, marks }))
    }

    /// Adds a commit.
    #[inline]
    pub fn push(&mut self, tx: WritePointer, submission: Submission<'_>) {
        match submission {
            Submission { changes: Changes::Given(changes), checkpoints: 0 } => {
                self.push_lists(tx, [&changes.writes, &changes.marks, &changes.reads], |id| *id)
            }
            _ => self.push_placeholder(tx),
        }
    }

    /// Adds the one-step commit of a transaction without checkpoints, from encoded IDs.
    #[inline]
    pub fn push_encoded(&mut self, tx: WritePointer, writes: IdBytes<'_>, reads: IdBytes<'_>, marks: IdBytes<'_>) {
        self.push_lists(tx, [writes.bytes(), marks.bytes(), reads.bytes()], |id| ChangeId(u64::from_le_bytes(*id)));
    }

    /// Gives the last commit the writes that it carries.
    ///
    /// # Panics
    /// If the list is empty.
    #[inline]
    pub fn attach(&mut self, writes: &FeedWrites<'_>) {
        let start = self.pieces.len();
        self.pieces.extend_from_slice(writes.bytes);
        self.attached.resize(self.commits.len().checked_sub(1).expect("a commit"), None);
        self.attached.push(Some((writes.feed, writes.staged, start..self.pieces.len())));
    }

    /// The writes that a commit carries.
    #[inline]
    pub fn writes(&self, index: usize) -> Option<FeedWrites<'_>> {
        let (feed, staged, place) = self.attached.get(index)?.clone()?;
        Some(FeedWrites { feed, staged, bytes: &self.pieces[place] })
    }

    /// The number of commits without writes from this index on, up to the next one that has some; `max` if that is further.
    #[inline]
    pub fn plain_len(&self, from: usize, max: usize) -> usize {
        let with_writes = self.attached.iter().skip(from).take(max).position(Option::is_some);
        with_writes.unwrap_or(max)
    }

    /// Adds a commit that the caller will decide singly.
    pub fn push_placeholder(&mut self, tx: WritePointer) {
        self.commits.push(Listed { tx, start: self.ids.len(), writes: 0, stored: 0, len: u16::MAX });
    }

    #[inline(always)]
    fn push_lists<T>(&mut self, tx: WritePointer, [writes, marks, reads]: [&[T]; 3], id: impl Fn(&T) -> ChangeId) {
        let (start, stored) = (self.ids.len(), writes.len() + marks.len());
        let len = stored + reads.len();
        if len > BULK_IDS_MAX {
            return self.push_placeholder(tx);
        }
        self.commits.push(Listed { tx, start, writes: writes.len() as u16, stored: stored as u16, len: len as u16 });
        self.ids.extend(writes.iter().map(&id));
        if len > writes.len() {
            self.ids.extend(marks.iter().chain(reads).map(&id));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncation_drops_the_writes_of_the_dropped_commits() {
        let mut list = CommitList::default();
        for (tx, bytes) in [(1, b"kept"), (2, b"gone")] {
            list.push_placeholder(WritePointer(tx));
            list.attach(&FeedWrites { feed: FeedId(1), staged: 0, bytes });
        }
        list.truncate(1);
        assert_eq!(list.pieces, b"kept");
    }
}
