//! The log that a sequencer writes to: local on a standalone server, replicated in a cluster.
//!
//! The variant is chosen at startup. A standalone server pays one branch per call. The cluster variant is compiled only
//! with the feature `raft`.

use std::time::Duration;

use seriatim_wal::{AppendError, Group, ImageFailed, Log, Lsn, RecordBuffer, SaveError, Stamp, Storage, SubmitError};

#[cfg(feature = "raft")]
use crate::raft::Raft;
use crate::solo::Solo;
#[cfg(feature = "raft")]
use crate::two_phase::QuorumMember;
use crate::two_phase::{AbortEffect, CommitError, Outcome, Prepared, QuorumCommit, ReplicatedLog, Term};

/// A standalone or a replicated log.
#[cfg_attr(
    feature = "raft",
    expect(
        clippy::large_enum_variant,
        reason = "there is one instance, and a standalone server should not pay for a box"
    )
)]
pub enum Quorum<S: Storage> {
    /// A standalone server.
    Solo(Solo<S>),
    /// A member of a cluster.
    #[cfg(feature = "raft")]
    Raft(Box<Raft<S>>),
}

macro_rules! each {
    ($quorum:expr, $member:ident => $call:expr) => {
        match $quorum {
            Quorum::Solo($member) => $call,
            #[cfg(feature = "raft")]
            Quorum::Raft($member) => $call,
        }
    };
}

impl<S: Storage> Quorum<S> {
    /// The local log.
    pub fn log(&self) -> &Log<S> {
        each!(self, member => member.log())
    }

    /// The local log.
    pub fn log_mut(&mut self) -> &mut Log<S> {
        each!(self, member => member.log_mut())
    }

    /// The Raft member; `None` on a standalone server.
    #[cfg(feature = "raft")]
    pub fn member(&self) -> Option<&Raft<S>> {
        match self {
            Quorum::Solo(_) => None,
            Quorum::Raft(member) => Some(member),
        }
    }

    /// The Raft member; `None` on a standalone server.
    #[cfg(feature = "raft")]
    pub fn member_mut(&mut self) -> Option<&mut Raft<S>> {
        match self {
            Quorum::Solo(_) => None,
            Quorum::Raft(member) => Some(member),
        }
    }

    /// The index of the last entry in the replicated log; 0 on a standalone server.
    pub fn last_index(&self) -> u64 {
        match self {
            Quorum::Solo(_) => 0,
            #[cfg(feature = "raft")]
            Quorum::Raft(member) => member.last_index(),
        }
    }

    /// The index of the last entry that all voters have on disk, as far as this leader knows. `None` on a standalone
    /// server, or if this member is the only voter.
    pub fn last_index_of_slowest_voter(&self) -> Option<u64> {
        match self {
            Quorum::Solo(_) => None,
            #[cfg(feature = "raft")]
            Quorum::Raft(member) => member.last_index_of_slowest_voter(),
        }
    }

    /// Whether callers wait for a majority to confirm this leader. Never on a standalone server.
    pub fn awaits_round(&self) -> bool {
        match self {
            Quorum::Solo(_) => false,
            #[cfg(feature = "raft")]
            Quorum::Raft(member) => member.awaits_round(),
        }
    }

    /// Whether groups are prepared, and the open group could be prepared beside them. That takes a slow volume which
    /// writes several groups at a time.
    pub fn may_overlap(&self) -> bool {
        each!(self, member => member.may_overlap())
    }

    /// As [`QuorumCommit::prepare_2phase`], but also while groups are prepared, as far as [`Quorum::may_overlap`] allows. The
    /// groups must be committed in the order in which they were prepared.
    ///
    /// # Errors
    /// As [`QuorumCommit::prepare_2phase`].
    pub fn prepare_overlapping(&mut self, stamp: &Stamp) -> Result<Option<Prepared>, SubmitError> {
        each!(self, member => member.prepare_overlapping(stamp))
    }

    /// Whether the log needs an empty closing group if it stays idle. A cluster member writes that group itself.
    pub fn wants_closing(&self) -> bool {
        match self {
            Quorum::Solo(solo) => solo.log().wants_closing(),
            #[cfg(feature = "raft")]
            Quorum::Raft(_) => false,
        }
    }

    /// See [`Log::close_group`]; does nothing in a cluster.
    ///
    /// # Errors
    /// If the log is poisoned.
    pub fn close_group(&mut self, stamp: &Stamp) -> Result<Option<Prepared>, SubmitError> {
        match self {
            Quorum::Solo(solo) => solo.close_group(stamp),
            #[cfg(feature = "raft")]
            Quorum::Raft(_) => Ok(None),
        }
    }

    /// Advances to the next committed group or image that this member did not prepare. Returns whether there was one.
    ///
    /// # Errors
    /// If the log is poisoned, or has diverged from those of the other members.
    pub fn follow(&mut self) -> Result<bool, CommitError> {
        match self {
            Quorum::Solo(solo) => Ok(solo.poll()?),
            #[cfg(feature = "raft")]
            Quorum::Raft(member) => member.on_commit(),
        }
    }

    /// As [`QuorumCommit::commit_2phase`], but a standalone server waits for its disk.
    ///
    /// # Errors
    /// As [`QuorumCommit::commit_2phase`].
    pub fn commit_blocking(&mut self, prepared: Option<&Prepared>) -> Result<Outcome, CommitError> {
        match (self, prepared) {
            (Quorum::Solo(solo), _) => Ok(if solo.wait()? { Outcome::Committed } else { Outcome::Pending }),
            #[cfg(feature = "raft")]
            (member, Some(prepared)) => member.commit_2phase(prepared),
            #[cfg(feature = "raft")]
            (_, None) => Ok(Outcome::Pending),
        }
    }

    /// Time until the next timer is due.
    pub fn due_in(&self, now: Duration) -> Option<Duration> {
        let _ = now;
        match self {
            Quorum::Solo(_) => None,
            #[cfg(feature = "raft")]
            Quorum::Raft(member) => Some(member.due_in(now)),
        }
    }
}

impl<S: Storage> ReplicatedLog for Quorum<S> {
    fn append(&mut self, kind: u8, payload: &[u8]) -> Result<(), AppendError> {
        each!(self, member => member.append(kind, payload))
    }

    fn try_append_all(&mut self, records: &RecordBuffer) -> bool {
        each!(self, member => member.try_append_all(records))
    }

    fn open_len(&self) -> u32 {
        each!(self, member => member.open_len())
    }

    fn open_bytes(&self) -> usize {
        each!(self, member => member.open_bytes())
    }

    fn group(&self) -> Option<Group<'_>> {
        each!(self, member => member.group())
    }

    fn committed(&self) -> Lsn {
        each!(self, member => member.committed())
    }

    fn save_image(&mut self, state: Box<dyn FnOnce() -> Vec<u8> + Send>) -> Result<(), SaveError> {
        each!(self, member => member.save_image(state))
    }

    fn image_saved(&mut self) -> Option<Result<Lsn, ImageFailed>> {
        each!(self, member => member.image_saved())
    }
}

impl<S: Storage> QuorumCommit for Quorum<S> {
    fn leader_term(&self) -> Option<Term> {
        each!(self, member => member.leader_term())
    }

    fn prepare_2phase(&mut self, stamp: &Stamp) -> Result<Option<Prepared>, SubmitError> {
        each!(self, member => member.prepare_2phase(stamp))
    }

    fn is_prepared(&self) -> bool {
        each!(self, member => member.is_prepared())
    }

    fn commit_2phase(&mut self, prepared: &Prepared) -> Result<Outcome, CommitError> {
        each!(self, member => member.commit_2phase(prepared))
    }

    fn abort_2phase(&mut self, term: Term) -> AbortEffect {
        each!(self, member => member.abort_2phase(term))
    }
}
