//! The output of bulk decisions, which `sequencer/bulk.rs` makes.

use crate::change_set::{ChangeId, ChangeIds};
use crate::commit_list::{CommitList, Listed};
use crate::event::{Event, EventKind};
use crate::feed_record::EncodedRecord;
use crate::pointer::WritePointer;

/// Maximum number of transactions in one bulk decision.
pub(crate) const BULK_ENDS_MAX: usize = 64;

/// The events under one ticket.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Decided {
    /// One event.
    One(Event),
    /// The events of a bulk decision, or a record of a feed with the commits that belong to it.
    Bulk(BulkEnds),
}

impl Decided {
    /// The events of consecutive commits of a list, at least one, after the record of their entries.
    pub(crate) fn of_commits(list: &CommitList, commits: &[Listed], record: Option<Box<EncodedRecord>>) -> Decided {
        let (first, last) = (commits[0], commits[commits.len() - 1]);
        let ids = &list.ids[first.start..last.start + usize::from(last.stored)];
        if commits.len() == 1 && record.is_none() {
            return Decided::One(Event::Commit { tx: first.tx, stored: ChangeIds::from(ids) });
        }
        let ends = commits.iter().map(|commit| (commit.tx, (commit.start - first.start) as u32, commit.stored.into()));
        Decided::Bulk(BulkEnds { kind: EventKind::Commit, ends: ends.collect(), ids: ids.into(), record })
    }

    /// A commit of any size, after the record of its entry.
    pub(crate) fn of_entry(tx: WritePointer, stored: ChangeIds, record: Box<EncodedRecord>) -> Decided {
        let (ends, ids) = (Box::new([(tx, 0, stored.len() as u32)]), stored.into_boxed_slice());
        Decided::Bulk(BulkEnds { kind: EventKind::Commit, ends, ids, record: Some(record) })
    }

    /// A record of a feed that belongs to no commit.
    pub(crate) fn of_feed(record: Box<EncodedRecord>) -> Decided {
        let (ends, ids) = Default::default();
        Decided::Bulk(BulkEnds { kind: EventKind::Commit, ends, ids, record: Some(record) })
    }

    pub(crate) fn aborts(transactions: &[WritePointer]) -> Decided {
        if let [tx] = *transactions {
            return Decided::One(Event::Aborted { tx });
        }
        let ends = transactions.iter().map(|tx| (*tx, 0, 0)).collect();
        Decided::Bulk(BulkEnds { kind: EventKind::Aborted, ends, ids: Box::default(), record: None })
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

    /// Passes the events to `visit`, in order. A record of a feed is no event.
    #[inline]
    pub fn for_each(self, mut visit: impl FnMut(Event)) {
        match self {
            Decided::One(event) => visit(event),
            Decided::Bulk(bulk) => bulk.events().for_each(visit),
        }
    }
}

/// Several commits, or several aborts. Each becomes a record of its own in the log.
///
/// With a [record of a feed](BulkEnds::feed_record) there may also be one commit, or none.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BulkEnds {
    kind: EventKind,
    /// Each transaction, with the start and the number of its stored IDs.
    ends: Box<[(WritePointer, u32, u32)]>,
    ids: Box<[ChangeId]>,
    record: Option<Box<EncodedRecord>>,
}

impl BulkEnds {
    /// [`EventKind::Commit`] or [`EventKind::Aborted`].
    pub fn kind(&self) -> EventKind {
        self.kind
    }

    /// The record that must directly precede those of the commits, in the same group.
    #[inline]
    pub fn feed_record(&self) -> Option<&EncodedRecord> {
        self.record.as_deref()
    }

    /// Each transaction with its stored IDs, for [`PointerContext::put_end`](crate::event::PointerContext::put_end).
    #[inline]
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (WritePointer, &[ChangeId])> + ExactSizeIterator {
        self.ends.iter().map(|(tx, start, len)| (*tx, &self.ids[*start as usize..][..*len as usize]))
    }

    /// Copies of the events.
    pub fn events(&self) -> impl DoubleEndedIterator<Item = Event> {
        self.iter().map(|(tx, stored)| match self.kind {
            EventKind::Commit => Event::Commit { tx, stored: ChangeIds::from(stored) },
            _ => Event::Aborted { tx },
        })
    }
}
