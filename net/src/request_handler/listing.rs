//! Scans of open and invalid transactions in pointer order, a page at a time. A page takes time proportional to its
//! size.

use std::collections::VecDeque;
use std::ops::Range;

use seriatim_core::{Begun, CommitNumber, InvalidCause, Kind, OpenView, Status, Ticket, WritePointer};
use seriatim_engine::Now;
use seriatim_engine::driver::describe_open;
use seriatim_wal::Storage;
use seriatim_wire::{ListKind, ListRequest, TransactionInfo, reply};

use super::RequestHandler;

/// Maximum number of transactions in one page of a listing.
const LIST_MAX: usize = 10_000;

/// The pointers of begins that the published state may not know yet, ascending.
#[derive(Default)]
pub(super) struct UnpublishedBegins(VecDeque<(Ticket, Range<u64>)>);

impl UnpublishedBegins {
    pub fn push(&mut self, begun: &Begun, released_to: u64) {
        while self.0.pop_front_if(|(ticket, _)| ticket.0 < released_to).is_some() {}
        self.0.push_back((begun.ticket, begun.first.0..begun.first.0 + u64::from(begun.count)));
    }

    /// Adds a worker's begins. Between threads, the order of tickets may differ from that of pointers.
    pub fn merge(&mut self, others: UnpublishedBegins, released_to: u64) {
        if !others.0.is_empty() {
            self.0.extend(others.0);
            self.0.retain(|(ticket, _)| ticket.0 >= released_to);
            self.0.make_contiguous().sort_by_key(|(_, block)| block.start);
        }
    }

    fn from(&self, from: WritePointer, released_to: u64) -> impl Iterator<Item = WritePointer> {
        let blocks = self.0.range(self.0.partition_point(|(_, block)| block.end <= from.0)..);
        let blocks = blocks.filter(move |(ticket, _)| ticket.0 >= released_to);
        blocks.flat_map(move |(_, block)| block.start.max(from.0)..block.end).map(WritePointer)
    }
}

impl<S: Storage> RequestHandler<S> {
    pub(super) fn list(&self, output: &mut Vec<u8>, id: u64, request: &ListRequest, now: Now) {
        let max = (request.max as usize).clamp(1, LIST_MAX);
        let mut entries = match request.kind {
            ListKind::Open => self
                .open_after(request.after)
                .take(max + 1)
                .map(|open| describe_open(&open, self.group_commit.core(), now))
                .collect(),
            ListKind::Invalid => self.list_invalid(request.after, max + 1),
        };
        entries.sort_unstable_by_key(|entry| entry.tx);
        let more = entries.len() > max;
        entries.truncate(max);
        reply::list(output, id, more, &entries);
    }

    /// The open transactions above `after`, ascending. The table is unordered, so the pointers come from the published
    /// state and the unpublished begins.
    pub(super) fn open_after(&self, after: WritePointer) -> impl Iterator<Item = OpenView> {
        let (group_commit, from) = (&self.group_commit, WritePointer(after.0.saturating_add(1)));
        let all = self.with_unpublished(group_commit.published().open_pointers_from(from), from);
        all.filter_map(|tx| group_commit.core().view(tx))
    }

    /// The pointers from this one on that are in progress or belong to an unpublished begin, ascending.
    pub fn issued_from(&self, from: WritePointer) -> impl Iterator<Item = WritePointer> {
        self.with_unpublished(self.group_commit.published().pointers_in_progress(from), from)
    }

    /// Merges the unpublished begins from a pointer on into ascending pointers.
    fn with_unpublished(
        &self,
        published: impl Iterator<Item = WritePointer>,
        from: WritePointer,
    ) -> impl Iterator<Item = WritePointer> {
        let mut published = published.peekable();
        let mut unpublished = self.run.unpublished.from(from, self.group_commit.released_to()).peekable();
        std::iter::from_fn(move || {
            // A worker may log a later begin first, which puts an unpublished one among those in progress.
            unpublished.next_if(|other| published.peek() == Some(other));
            published.next_if(|tx| unpublished.peek().is_none_or(|other| tx < other)).or_else(|| unpublished.next())
        })
    }

    fn list_invalid(&self, after: WritePointer, max: usize) -> Vec<TransactionInfo> {
        let published = self.group_commit.published();
        let listed = |tx: WritePointer, count: u64, kind: Kind, cause: InvalidCause| TransactionInfo {
            tx,
            count,
            status: Status::Invalid(cause),
            kind,
            deferred: false,
            detached: false,
            remaining_ms: None,
            session: 0,
            snapshot: CommitNumber(0),
            checkpoints: published.checkpoints(tx).len() as u32,
            label: None,
        };
        let single = published.invalid_after(after).take(max).map(|(tx, kept)| listed(tx, 1, kept.kind, kept.cause));
        let whole = published.invalid().intervals.iter().filter(|(first, _)| *first > after.0).take(max);
        let whole =
            whole.map(|(first, end)| listed(WritePointer(*first), end - first, Kind::Long, InvalidCause::Unaccounted));
        single.chain(whole).collect()
    }
}
