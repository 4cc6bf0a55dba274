//! The input and the output of bulk decisions, which `sequencer/bulk.rs` makes.

use crate::change_set::{ChangeId, ChangeIds, ChangeSet, Changes, Submission};
use crate::event::{Event, EventKind, IdBytes};
use crate::pointer::WritePointer;

/// Maximum number of transactions in one bulk decision.
pub(crate) const BULK_ENDS_MAX: usize = 64;
/// Maximum number of change IDs in one bulk decision. Their buckets, 16 KiB, stay in the first-level cache.
pub(crate) const BULK_IDS_MAX: usize = 256;

/// Commits for [`Sequencer::commit_bulk`](crate::Sequencer::commit_bulk), in order. Reuse it to keep its memory.
#[derive(Debug, Default)]
pub struct CommitList {
    pub(crate) commits: Vec<Listed>,
    /// The writes, marks and reads of each commit.
    pub(crate) ids: Vec<ChangeId>,
    /// Number of IDs whose buckets were prefetched.
    pub(crate) prefetched: usize,
}

/// A commit in a list.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Listed {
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
    pub fn clear(&mut self) {
        self.commits.clear();
        self.ids.clear();
        self.prefetched = 0;
    }

    /// Number of commits.
    pub fn len(&self) -> usize {
        self.commits.len()
    }

    /// Whether there is no commit.
    pub fn is_empty(&self) -> bool {
        self.commits.is_empty()
    }

    /// Drops the commits from this index on.
    pub fn truncate(&mut self, len: usize) {
        if let Some(first) = self.commits.get(len) {
            self.ids.truncate(first.start);
            self.commits.truncate(len);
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
        let [writes, reads, marks] = [writes, reads, marks].map(ChangeIds::from_slice);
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

    /// The events of consecutive commits of this list, at least one.
    pub(crate) fn decided(&self, commits: &[Listed]) -> Decided {
        let (first, last) = (commits[0], commits[commits.len() - 1]);
        let ids = &self.ids[first.start..last.start + usize::from(last.stored)];
        if commits.len() == 1 {
            return Decided::One(Event::Commit { tx: first.tx, stored: ChangeIds::from_slice(ids) });
        }
        let ends = commits.iter().map(|commit| (commit.tx, (commit.start - first.start) as u16, commit.stored));
        Decided::Bulk(BulkEnds { kind: EventKind::Commit, ends: ends.collect(), ids: ids.into() })
    }
}

/// The events under one ticket.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Decided {
    /// One event.
    One(Event),
    /// The events of a bulk decision.
    Bulk(BulkEnds),
}

impl Decided {
    pub(crate) fn aborts(transactions: &[WritePointer]) -> Decided {
        if let [tx] = *transactions {
            return Decided::One(Event::Aborted { tx });
        }
        let ends = transactions.iter().map(|tx| (*tx, 0, 0)).collect();
        Decided::Bulk(BulkEnds { kind: EventKind::Aborted, ends, ids: Box::default() })
    }

    /// Number of commits.
    #[inline]
    pub fn commits(&self) -> u64 {
        match self {
            Decided::One(Event::Commit { .. }) => 1,
            Decided::Bulk(BulkEnds { kind: EventKind::Commit, ends, .. }) => ends.len() as u64,
            _ => 0,
        }
    }

    /// Passes the events to `visit`, in order.
    #[inline]
    pub fn for_each(self, mut visit: impl FnMut(Event)) {
        match self {
            Decided::One(event) => visit(event),
            Decided::Bulk(bulk) => bulk.events().for_each(visit),
        }
    }
}

/// Several commits, or several aborts. Each becomes a record of its own in the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BulkEnds {
    kind: EventKind,
    /// Each transaction, with the start and the number of its stored IDs.
    ends: Box<[(WritePointer, u16, u16)]>,
    ids: Box<[ChangeId]>,
}

impl BulkEnds {
    /// [`EventKind::Commit`] or [`EventKind::Aborted`].
    pub fn kind(&self) -> EventKind {
        self.kind
    }

    /// Each transaction with its stored IDs, for [`PointerContext::put_end`](crate::event::PointerContext::put_end).
    #[inline]
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (WritePointer, &[ChangeId])> + ExactSizeIterator {
        self.ends.iter().map(|(tx, start, len)| (*tx, &self.ids[usize::from(*start)..][..usize::from(*len)]))
    }

    /// Copies of the events.
    pub fn events(&self) -> impl DoubleEndedIterator<Item = Event> {
        self.iter().map(|(tx, stored)| match self.kind {
            EventKind::Commit => Event::Commit { tx, stored: ChangeIds::from_slice(stored) },
            _ => Event::Aborted { tx },
        })
    }
}
