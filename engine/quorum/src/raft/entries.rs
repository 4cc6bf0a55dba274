//! The in-memory Raft log that the consensus core reads.
//!
//! Applied entries beyond [`KEPT_BYTES`] are compacted. A member that is further behind is sent an image, which by then
//! is smaller than the entries.

use std::cell::Cell;
use std::collections::VecDeque;

use bytes::Bytes;
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, Result, Storage, StorageError};
use seriatim_wal::Lsn;

/// Bytes of applied entries that are kept for members that are behind: 64 MiB.
pub(super) const KEPT_BYTES: usize = 64 << 20;
/// The same limit while an image is being sent, so that the entries after the image remain available: 512 MiB.
pub(super) const KEPT_FOR_IMAGE_BYTES: usize = 512 << 20;

/// An entry, and the record of the local log that holds it.
struct Kept {
    entry: Entry,
    lsn: Lsn,
}

/// The retained entries, and the image that replaces the compacted ones.
#[derive(Default)]
pub(super) struct Entries {
    /// Index and term of the entry before the first retained one.
    pub base: (u64, u64),
    kept: VecDeque<Kept>,
    bytes: usize,
    /// Read only at startup.
    pub hard: HardState,
    pub conf: ConfState,
    /// The image for members that lack compacted entries.
    offer: Option<Snapshot>,
    wants_offer: Cell<bool>,
    /// An image is being encoded.
    expects_offer: bool,
}

fn size(entry: &Entry) -> usize {
    entry.data.len() + entry.context.len() + 64
}

impl Entries {
    pub fn first(&self) -> u64 {
        self.base.0 + 1
    }

    pub fn last(&self) -> u64 {
        self.base.0 + self.kept.len() as u64
    }

    fn place(&self, index: u64) -> Option<usize> {
        index.checked_sub(self.first()).map(|place| place as usize).filter(|place| *place < self.kept.len())
    }

    pub fn get(&self, index: u64) -> Option<&Entry> {
        self.place(index).map(|place| &self.kept[place].entry)
    }

    /// The record of the local log that holds an entry.
    pub fn lsn(&self, index: u64) -> Option<Lsn> {
        self.place(index).map(|place| self.kept[place].lsn)
    }

    /// Truncates the log at the entry's index and appends the entry. Returns false if that index is compacted or leaves
    /// a gap.
    pub fn put(&mut self, entry: Entry, lsn: Lsn) -> bool {
        if entry.index <= self.base.0 || entry.index > self.last() + 1 {
            return false;
        }
        let place = (entry.index - self.first()) as usize;
        self.bytes -= self.kept.drain(place..).map(|kept| size(&kept.entry)).sum::<usize>();
        self.bytes += size(&entry);
        self.kept.push_back(Kept { entry, lsn });
        true
    }

    /// For an injected bug.
    pub fn forget_last(&mut self) {
        self.kept.pop_back();
        self.hard.commit = self.hard.commit.min(self.last());
    }

    /// Discards all entries in favour of an image that ends at `base`.
    pub fn restart_at(&mut self, base: (u64, u64)) {
        self.kept.clear();
        self.bytes = 0;
        self.base = base;
        self.offer = None;
    }

    /// Drops the oldest applied entries while the size limit is exceeded.
    pub fn compact(&mut self, applied: u64) {
        let most = if self.offer.is_some() || self.expects_offer { KEPT_FOR_IMAGE_BYTES } else { KEPT_BYTES };
        while self.bytes > most && self.first() < applied {
            let Some(Kept { entry, .. }) = self.kept.pop_front() else { return };
            self.bytes -= size(&entry);
            self.base = (entry.index, entry.term);
        }
        if self.offer.as_ref().is_some_and(|offer| offer.get_metadata().index < self.base.0) {
            self.offer = None;
        }
    }

    /// Whether a member needs an image and no suitable one is available.
    pub fn wants_offer(&self) -> bool {
        self.wants_offer.get()
    }

    /// While an image is being encoded, keeps as many entries as while it is sent.
    pub fn expect_offer(&mut self, is_expected: bool) {
        self.expects_offer = is_expected;
    }

    /// Sets the image for members that lack compacted entries.
    pub fn offer(&mut self, (index, term): (u64, u64), conf: ConfState, state: Bytes) {
        let mut snapshot = Snapshot { data: state, ..Snapshot::default() };
        let metadata = snapshot.mut_metadata();
        (metadata.index, metadata.term) = (index, term);
        metadata.set_conf_state(conf);
        self.offer = Some(snapshot);
        self.wants_offer.set(false);
    }

    /// Drops that image.
    pub fn withdraw_offer(&mut self) {
        self.offer = None;
    }
}

impl Storage for Entries {
    fn initial_state(&self) -> Result<RaftState> {
        Ok(RaftState::new(self.hard.clone(), self.conf.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        if low < self.first() {
            return Err(Error::Store(StorageError::Compacted));
        }
        if high > self.last() + 1 {
            return Err(Error::Store(StorageError::Unavailable));
        }
        let most = max_size.into().unwrap_or(u64::MAX);
        let mut bytes = 0;
        let range = (low - self.first()) as usize..(high - self.first()) as usize;
        let fitting = self.kept.range(range).take_while(|kept| {
            let is_first = bytes == 0;
            bytes += size(&kept.entry) as u64;
            is_first || bytes <= most
        });
        Ok(fitting.map(|kept| kept.entry.clone()).collect())
    }

    fn term(&self, index: u64) -> Result<u64> {
        match self.get(index) {
            _ if index == self.base.0 => Ok(self.base.1),
            Some(entry) => Ok(entry.term),
            None if index < self.base.0 => Err(Error::Store(StorageError::Compacted)),
            None => Err(Error::Store(StorageError::Unavailable)),
        }
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.first())
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, request_index: u64, to: u64) -> Result<Snapshot> {
        // A member that joined after the image was made is not listed in it, and would reject it.
        let knows = |offer: &Snapshot| {
            let conf = offer.get_metadata().get_conf_state();
            conf.voters.contains(&to) || conf.learners.contains(&to)
        };
        match &self.offer {
            Some(offer) if offer.get_metadata().index >= request_index && knows(offer) => Ok(offer.clone()),
            _ => {
                self.wants_offer.set(true);
                Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64, bytes: usize) -> Entry {
        Entry { index, term, data: vec![0; bytes].into(), ..Entry::default() }
    }

    #[test]
    fn put_truncates_the_log_at_the_entry_index() {
        let mut entries = Entries::default();
        for index in 1..=5 {
            assert!(entries.put(entry(index, 1, 10), Lsn(index)));
        }
        assert!(entries.put(entry(3, 2, 10), Lsn(6)));
        assert_eq!((entries.last(), entries.term(3).unwrap(), entries.lsn(3)), (3, 2, Some(Lsn(6))));
        assert!(!entries.put(entry(5, 2, 10), Lsn(7)));
        assert_eq!(entries.entries(1, 4, 0, GetEntriesContext::empty(false)).unwrap().len(), 1);
    }

    #[test]
    fn compacted_entries_cause_an_image_request() {
        let mut entries = Entries::default();
        for index in 1..=4 {
            entries.put(entry(index, 1, KEPT_BYTES / 2), Lsn(index));
        }
        entries.compact(3);
        assert_eq!((entries.first(), entries.term(2).unwrap()), (3, 1));
        assert!(entries.term(1).is_err() && entries.snapshot(0, 9).is_err());
        assert!(entries.wants_offer());
        let conf = ConfState { learners: vec![9], ..ConfState::default() };
        entries.offer((3, 1), conf, Bytes::from_static(b"state"));
        assert_eq!(entries.snapshot(2, 9).unwrap().get_metadata().index, 3);
        assert!(!entries.wants_offer());
        // A member that joined later needs a newer image.
        assert!(entries.snapshot(2, 10).is_err() && entries.wants_offer());
    }
}
