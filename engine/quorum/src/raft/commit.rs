//! Prepare and commit on top of the Raft log, and delivery of committed entries.

use raft::StateRole;
use raft::eraftpb::EntryType;
use seriatim_wal::{
    AppendError, GROUP_HEADER_BYTES, Group, ImageFailed, Lsn, RecordBuffer, SaveError, Stamp, Storage, SubmitError,
};

use super::deliveries::{Delivery, SharedGroup};
use super::persistent_state::ENTRY_OVERHEAD;
use super::{Raft, Standing, is_group};
use crate::two_phase::{
    AbortEffect, CommitError, Divergence, Outcome, Prepared, QuorumCommit, QuorumMember, ReplicatedLog, Tail, Term,
};

/// Maximum size of a record's kind and length fields.
const RECORD_OVERHEAD: usize = 6;

/// The groups that a leader may have in flight for each write that its volume takes. A group is still in flight after its
/// write, until the acknowledgement of another member arrives.
const PROPOSALS_PER_WRITE: usize = 2;

/// A group in flight.
#[derive(Clone, Copy)]
pub(super) struct Proposal {
    /// The index of its entry.
    index: u64,
    prepared: Prepared,
    /// Where the replicated log ends after it.
    tail: Tail,
}

impl<S: Storage> Raft<S> {
    /// See [`crate::Quorum::may_overlap`].
    pub(crate) fn may_overlap(&self) -> bool {
        if self.prepared.is_empty() || self.core.raft.lead_transferee.is_some() {
            return false;
        }
        let writes_max = self.log().pace().writes_max;
        let has_room = writes_max > 1 && self.prepared.len() < PROPOSALS_PER_WRITE * writes_max;
        // A group that would only wait for the disk had better go on filling.
        has_room && self.disk.could_write(self.open.payload_bytes())
    }

    /// See [`crate::Quorum::prepare_overlapping`].
    pub(crate) fn prepare_overlapping(&mut self, stamp: &Stamp) -> Result<Option<Prepared>, SubmitError> {
        if self.may_overlap() { self.propose(stamp) } else { self.prepare_2phase(stamp) }
    }

    /// Seals the open group, and proposes it after the groups in flight.
    fn propose(&mut self, stamp: &Stamp) -> Result<Option<Prepared>, SubmitError> {
        let Some(term) = self.leader_term() else { return Ok(None) };
        // The core accepts no proposals during a leadership transfer.
        if self.open.records() == 0 || self.core.raft.lead_transferee.is_some() {
            return Ok(None);
        }
        let tail = self.prepared.back().map_or(self.deliveries.tail(), |last| last.tail);
        let commit_time_ms = stamp.commit_time_ms.max(tail.commit_time_ms);
        let stamp = Stamp { token: term.0, commit_time_ms, ..*stamp };
        let (header, bytes) = std::mem::take(&mut self.open).seal(self.store, &stamp, tail.next, tail.digest);
        if let Err(error) = self.core.propose(Vec::new(), bytes) {
            // Stepping down discards the decided state, which includes the dropped group.
            tracing::error!("the leader's proposal was dropped; stepping down: {error}");
            self.step_down();
            return Ok(None);
        }
        let prepared = Prepared { token: term, commit_time_ms, digest: header.digest };
        let index = self.core.raft.raft_log.last_index();
        self.prepared.push_back(Proposal { index, prepared, tail: Tail::after(&header) });
        self.work()?;
        Ok(Some(prepared))
    }

    /// As [`ReplicatedLog::group`], for a caller that keeps it.
    pub fn shared_group(&self) -> Option<SharedGroup> {
        self.deliveries.group().cloned()
    }

    /// Delivers the next group or image. Applies membership changes and empty entries that come before it.
    fn deliver(&mut self) -> Result<bool, Divergence> {
        while let Some(delivery) = self.deliveries.pop() {
            let entry = match delivery {
                Delivery::Entry(entry) => entry,
                Delivery::State(section, state, covers) => {
                    self.deliveries.apply_state(&section, state, covers);
                    self.take_members(section.members);
                    self.core.advance_apply_to(section.applied.0);
                    return Ok(true);
                }
            };
            let log = &self.core.raft.raft_log;
            debug_assert_eq!(entry.index, self.deliveries.applied().0 + 1, "an entry is delivered out of order");
            debug_assert!(entry.index <= log.committed, "an entry is delivered before a majority has it");
            debug_assert!(entry.index <= log.persisted, "an entry is delivered before this member has it on disk");
            self.deliveries.apply_entry(&entry, self.core.store().lsn(entry.index));
            if entry.entry_type == EntryType::EntryConfChange {
                self.change_members(&entry);
            }
            self.core.advance_apply_to(entry.index);
            self.core.mut_store().compact(entry.index);
            if self.core.raft.state == StateRole::Leader && entry.term == self.core.raft.term {
                self.served_term = entry.term;
            }
            if is_group(&entry) {
                self.deliveries.apply_group(entry.data, self.store)?;
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl<S: Storage> ReplicatedLog for Raft<S> {
    fn append(&mut self, kind: u8, payload: &[u8]) -> Result<(), AppendError> {
        let bytes_max = payload_bytes_max(self.log());
        if payload.len() > bytes_max {
            return Err(AppendError::TooLarge { bytes: payload.len(), bytes_max });
        }
        let (bytes, bytes_max) = (self.open.bytes_with(payload.len()), self.log().group_bytes_max().min(bytes_max));
        if self.open.records() > 0 && bytes > bytes_max {
            return Err(AppendError::Full { bytes: self.open.payload_bytes(), bytes_max });
        }
        self.log().check_room(bytes)?;
        self.open.push(kind, payload);
        Ok(())
    }

    fn try_append_all(&mut self, records: &RecordBuffer) -> bool {
        let bytes = GROUP_HEADER_BYTES + self.open.payload_bytes() + records.bytes().len();
        let fits = bytes <= payload_bytes_max(self.log())
            && (self.open.records() == 0 || bytes <= self.log().group_bytes_max())
            && self.log().check_room(bytes).is_ok();
        if fits {
            self.open.push_all(records);
        }
        fits
    }

    fn open_len(&self) -> u32 {
        self.open.records()
    }

    fn open_bytes(&self) -> usize {
        self.open.payload_bytes()
    }

    fn group(&self) -> Option<Group<'_>> {
        self.deliveries.group().map(SharedGroup::group)
    }

    fn committed(&self) -> Lsn {
        Lsn(self.deliveries.tail().next.0 - 1)
    }

    fn save_image(&mut self, state: Box<dyn FnOnce() -> Vec<u8> + Send>) -> Result<(), SaveError> {
        let section = self.section();
        self.disk.save_image(self.deliveries.applied_lsn(), move || section.image(&state()))
    }

    fn image_saved(&mut self) -> Option<Result<Lsn, ImageFailed>> {
        self.disk.image_saved()
    }
}

impl<S: Storage> QuorumCommit for Raft<S> {
    fn leader_term(&self) -> Option<Term> {
        match self.standing() {
            Standing::Leads(term) => Some(term),
            _ => None,
        }
    }

    fn prepare_2phase(&mut self, stamp: &Stamp) -> Result<Option<Prepared>, SubmitError> {
        if self.is_prepared() { Ok(None) } else { self.propose(stamp) }
    }

    fn is_prepared(&self) -> bool {
        !self.prepared.is_empty()
    }

    fn commit_2phase(&mut self, asked: &Prepared) -> Result<Outcome, CommitError> {
        if self.leader_term() != Some(asked.token) {
            return Ok(Outcome::Unknown);
        }
        let Proposal { index, prepared, .. } = *self.prepared.front().ok_or(CommitError::NotPrepared)?;
        if prepared != *asked {
            return Err(CommitError::Differs { asked: *asked, prepared });
        }
        if !self.deliver().map_err(CommitError::Diverged)? {
            return Ok(Outcome::Pending);
        }
        let tail = self.deliveries.tail();
        let found = Prepared { digest: tail.digest, commit_time_ms: tail.commit_time_ms, ..prepared };
        if self.deliveries.applied().0 != index || found != prepared {
            return Err(CommitError::Differs { asked: *asked, prepared: found });
        }
        self.prepared.pop_front();
        Ok(Outcome::Committed)
    }

    fn abort_2phase(&mut self, term: Term) -> AbortEffect {
        if self.leader_term() != Some(term) {
            return AbortEffect::IgnoredStale;
        }
        if self.is_prepared() {
            return AbortEffect::TooLate;
        }
        match std::mem::take(&mut self.open).records() {
            0 => AbortEffect::IgnoredUnseen,
            records => AbortEffect::Discarded(records),
        }
    }
}

impl<S: Storage> QuorumMember for Raft<S> {
    fn on_commit(&mut self) -> Result<bool, CommitError> {
        self.deliver().map_err(CommitError::Diverged)
    }
}

/// The largest payload whose group fits one Raft entry in this log.
fn payload_bytes_max<S: Storage>(log: &seriatim_wal::Log<S>) -> usize {
    log.record_bytes_max() - ENTRY_OVERHEAD - GROUP_HEADER_BYTES - RECORD_OVERHEAD
}
