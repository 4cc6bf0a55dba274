//! Committed entries and received images on their way to the caller.

use std::collections::VecDeque;

use bytes::Bytes;
use raft::eraftpb::Entry;
use seriatim_wal::{Group, GroupHeader, Lsn, SequencerId};

use super::persistent_state::Section;
use crate::two_phase::{Divergence, Tail};

/// A committed item waiting for delivery to the caller.
pub(super) enum Delivery {
    Entry(Entry),
    /// The leader's image, which replaces the local log up to this LSN.
    State(Section, Bytes, Lsn),
}

/// A committed group, which shares its bytes with the Raft log.
#[derive(Clone)]
pub struct SharedGroup(GroupHeader, Bytes);

impl SharedGroup {
    /// Its records. They were verified on receipt, or with the local log.
    pub fn group(&self) -> Group<'_> {
        Group::of_verified(self.0, &self.1)
    }
}

/// The items that wait for delivery, and the end of those that were delivered.
pub(super) struct Deliveries {
    waiting: VecDeque<Delivery>,
    /// Index and term of the last delivered entry.
    applied: (u64, u64),
    /// The record of the local log that holds that entry.
    applied_lsn: Lsn,
    /// The end of the delivered groups.
    tail: Tail,
    /// The group that was delivered last.
    group: Option<SharedGroup>,
    /// A received image that the caller has yet to load.
    state: Option<Bytes>,
}

impl Deliveries {
    /// Continues after the image that the caller has loaded.
    pub fn new(image: &Section) -> Deliveries {
        let (applied, tail) = (image.applied, image.tail);
        Deliveries { waiting: VecDeque::new(), applied, applied_lsn: Lsn::ZERO, tail, group: None, state: None }
    }

    pub fn extend(&mut self, items: impl IntoIterator<Item = Delivery>) {
        self.waiting.extend(items);
    }

    /// Drops the waiting items, which a received image covers.
    pub fn clear(&mut self) {
        self.waiting.clear();
    }

    pub fn pop(&mut self) -> Option<Delivery> {
        self.waiting.pop_front()
    }

    /// Advances to an entry. `lsn` is its record, unless the entry is compacted.
    pub fn apply_entry(&mut self, entry: &Entry, lsn: Option<Lsn>) {
        self.applied = (entry.index, entry.term);
        self.applied_lsn = lsn.unwrap_or(self.applied_lsn);
    }

    /// Advances to the group in the last entry, which must follow the previous group.
    pub fn apply_group(&mut self, group: Bytes, store: SequencerId) -> Result<(), Divergence> {
        let header = GroupHeader::of_loose(&group, store).map_err(|fault| Divergence(fault.into()))?;
        self.tail.check(&header)?;
        (self.tail, self.group) = (Tail::after(&header), Some(SharedGroup(header, group)));
        Ok(())
    }

    /// Advances to the end of an image.
    pub fn apply_state(&mut self, section: &Section, state: Bytes, covers: Lsn) {
        (self.applied, self.tail, self.applied_lsn) = (section.applied, section.tail, covers);
        self.state = Some(state);
    }

    pub fn applied(&self) -> (u64, u64) {
        self.applied
    }

    pub fn applied_lsn(&self) -> Lsn {
        self.applied_lsn
    }

    pub fn tail(&self) -> Tail {
        self.tail
    }

    pub fn group(&self) -> Option<&SharedGroup> {
        self.group.as_ref()
    }

    pub fn take_state(&mut self) -> Option<Bytes> {
        self.state.take()
    }
}
