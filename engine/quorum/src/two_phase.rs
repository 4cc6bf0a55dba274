//! Traits and types for the two-phase commit of a group, and the checks behind a member's vote.

use std::fmt;

use seriatim_wal::{
    AppendError, Digest, Fault, Group, GroupHeader, ImageFailed, Lsn, Poisoned, RecordBuffer, SaveError, SequencerId,
    Stamp, SubmitError,
};

/// A Raft term: a period with at most one leader. Terms only increase. A standalone server's term is 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Term(pub u64);

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies a prepared group. Its commit must match every field.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Prepared {
    /// The term in which it was prepared.
    pub token: Term,
    /// Its commit time, ms since the Unix epoch.
    pub commit_time_ms: u64,
    /// Its digest, which also covers all earlier groups.
    pub digest: Digest,
}

/// The outcome of a prepared group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// No majority has it yet.
    Pending,
    /// A majority has it. [`ReplicatedLog::group`] returns it.
    Committed,
    /// Leadership was lost. Only the new leader knows whether the group is committed.
    Unknown,
}

/// Why a commit failed. Nothing was published.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CommitError {
    /// Nothing was prepared.
    #[error("cannot commit: no group is prepared")]
    NotPrepared,
    /// Term, commit time or digest differ from those of the prepared group.
    #[error("cannot commit {asked:?}: the prepared group is {prepared:?}")]
    Differs {
        /// The group that the caller named.
        asked: Prepared,
        /// The group that is prepared.
        prepared: Prepared,
    },
    /// See [`Poisoned`].
    #[error(transparent)]
    Poisoned(#[from] Poisoned),
    /// See [`Divergence`].
    #[error(transparent)]
    Diverged(#[from] Divergence),
}

/// The effect of an abort.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AbortEffect {
    /// This many records were discarded. No other member had seen them.
    Discarded(u32),
    /// There was nothing to abort.
    IgnoredUnseen,
    /// The term is stale, so the abort does not apply to the current group.
    IgnoredStale,
    /// The group was already submitted and can no longer be aborted.
    TooLate,
}

/// A member's vote on a prepared group. A yes is sent only once the group is on its disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Vote {
    /// The group will be written.
    Yes,
    /// The group was rejected, and nothing changed.
    No(NoReason),
}

/// Why a member rejects a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NoReason {
    /// A newer term has begun.
    #[error("term {token} is older than {current}")]
    StaleToken {
        /// The group's term.
        token: Term,
        /// The member's term.
        current: Term,
    },
    /// The group has another sequencer ID, or is damaged or malformed.
    #[error(transparent)]
    Fault(#[from] Fault),
    /// The group does not start at the next LSN.
    #[error("the group begins with record {found}, expected {expected}")]
    Counter {
        /// The next LSN.
        expected: Lsn,
        /// The group's first LSN.
        found: Lsn,
    },
    /// The group is older than its predecessor.
    #[error("the group's commit time {found} is before {last}, that of the group before it")]
    Time {
        /// Commit time of the group before.
        last: u64,
        /// Commit time of this group.
        found: u64,
    },
    /// The group's predecessor digest does not match this member's last group.
    #[error("the group's predecessor digest does not match this member's last group")]
    Chain,
}

/// The end of a log, which the next group must continue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Tail {
    /// The record that comes next.
    pub next: Lsn,
    /// Digest of the last group.
    pub digest: Digest,
    /// Commit time of the last group.
    pub commit_time_ms: u64,
}

impl Default for Tail {
    fn default() -> Tail {
        Tail { next: Lsn(1), digest: Digest::default(), commit_time_ms: 0 }
    }
}

impl Tail {
    /// Where the log ends after this group.
    pub fn after(header: &GroupHeader) -> Tail {
        Tail { next: header.next(), digest: header.digest, commit_time_ms: header.stamp.commit_time_ms }
    }

    /// Whether the group with this header may come next.
    ///
    /// # Errors
    /// If it may not.
    pub fn check(&self, header: &GroupHeader) -> Result<(), NoReason> {
        let (last, found) = (self.commit_time_ms, header.stamp.commit_time_ms);
        if header.first != self.next {
            Err(NoReason::Counter { expected: self.next, found: header.first })
        } else if header.previous != self.digest {
            Err(NoReason::Chain)
        } else if found < last {
            Err(NoReason::Time { last, found })
        } else {
            Ok(())
        }
    }

    /// Validates an encoded group that is to follow this tail.
    pub fn vote(&self, store: SequencerId, current: Term, group: &[u8]) -> Vote {
        let header = match Group::of_loose(group, store) {
            Ok(group) => *group.header(),
            Err(fault) => return Vote::No(fault.into()),
        };
        let token = Term(header.stamp.token);
        if token < current {
            return Vote::No(NoReason::StaleToken { token, current });
        }
        self.check(&header).map_or_else(Vote::No, |()| Vote::Yes)
    }
}

/// A committed group does not continue this member's log. The member has diverged and must stop: move its directory
/// aside, and join it again.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("this member's log has diverged from the cluster's: {0}; move its data directory aside and join it again")]
pub struct Divergence(#[from] pub NoReason);

/// A log whose records are committed when a quorum has them.
pub trait ReplicatedLog {
    /// Appends a record to the open group.
    ///
    /// # Errors
    /// As [`seriatim_wal::Log::append`].
    fn append(&mut self, kind: u8, payload: &[u8]) -> Result<(), AppendError>;

    /// Appends all records or, if the result is false, none; see [`seriatim_wal::Log::try_append_all`].
    #[must_use]
    fn try_append_all(&mut self, _records: &RecordBuffer) -> bool {
        false
    }

    /// Records in the open group.
    fn open_len(&self) -> u32;

    /// Bytes of the records in the open group.
    fn open_bytes(&self) -> usize;

    /// The group that was committed last, until the next one is prepared.
    fn group(&self) -> Option<Group<'_>>;

    /// The last record that is committed.
    fn committed(&self) -> Lsn;

    /// Saves an image as of the last committed group, in the background. `state` serializes the state.
    ///
    /// # Errors
    /// If an image is being saved, or a newer one exists.
    fn save_image(&mut self, state: Box<dyn FnOnce() -> Vec<u8> + Send>) -> Result<(), SaveError>;

    /// Takes the result of the last image save.
    fn image_saved(&mut self) -> Option<Result<Lsn, ImageFailed>>;
}

/// The leader's side. No call blocks.
///
/// The outcome of a group cannot be queried after leadership is lost, because the next leader may reuse its LSNs.
/// Clients query the published state by transaction instead, with `status` and `settle`.
pub trait QuorumCommit: ReplicatedLog {
    /// The term in which this member is the leader and may serve, having published all earlier commits. Otherwise
    /// `None`.
    fn leader_term(&self) -> Option<Term>;

    /// Seals the open group and sends it to the members. Returns `None` if it is empty or the previous group is in
    /// flight.
    ///
    /// # Errors
    /// If the log is poisoned, or the term is stale.
    fn prepare_2phase(&mut self, stamp: &Stamp) -> Result<Option<Prepared>, SubmitError>;

    /// Whether something is prepared and neither committed nor lost.
    fn is_prepared(&self) -> bool;

    /// Commits what was prepared, if a majority has it.
    ///
    /// # Errors
    /// If `prepared` is not what was prepared. Nothing is published then.
    fn commit_2phase(&mut self, prepared: &Prepared) -> Result<Outcome, CommitError>;

    /// Drops the open group. A standalone server cannot be deposed, and ignores the call.
    fn abort_2phase(&mut self, term: Term) -> AbortEffect;
}

/// A follower's side. It votes on each incoming group automatically, with [`Tail::vote`].
pub trait QuorumMember: ReplicatedLog {
    /// Advances to the next committed group, which [`ReplicatedLog::group`] then returns. Returns whether there was
    /// one.
    ///
    /// # Errors
    /// If the group does not continue this member's log.
    fn on_commit(&mut self) -> Result<bool, CommitError>;
}

#[cfg(test)]
mod tests {
    use seriatim_wal::DetachedGroup;

    use super::*;

    const STORE: SequencerId = SequencerId(7);

    fn group(tail: &Tail, token: u64, commit_time_ms: u64) -> (GroupHeader, Vec<u8>) {
        let mut group = DetachedGroup::default();
        group.push(1, b"begin");
        group.seal(STORE, &Stamp { token, commit_time_ms, ..Stamp::default() }, tail.next, tail.digest)
    }

    fn tail() -> Tail {
        Tail { next: Lsn(10), digest: Digest(3), commit_time_ms: 500 }
    }

    #[test]
    fn next_group_is_accepted() {
        let (header, bytes) = group(&tail(), 4, 500);
        assert_eq!(tail().vote(STORE, Term(4), &bytes), Vote::Yes);
        assert_eq!(Tail::after(&header), Tail { next: Lsn(11), digest: header.digest, commit_time_ms: 500 });
    }

    #[test]
    fn stale_term_is_refused() {
        let (_, bytes) = group(&tail(), 4, 500);
        let (token, current) = (Term(4), Term(5));
        assert_eq!(tail().vote(STORE, current, &bytes), Vote::No(NoReason::StaleToken { token, current }));
    }

    #[test]
    fn a_group_that_is_not_the_next_is_refused() {
        let (_, bytes) = group(&Tail { next: Lsn(12), ..tail() }, 4, 500);
        let (expected, found) = (Lsn(10), Lsn(12));
        assert_eq!(tail().vote(STORE, Term(4), &bytes), Vote::No(NoReason::Counter { expected, found }));
    }

    #[test]
    fn a_group_older_than_the_one_before_is_refused() {
        let (_, bytes) = group(&tail(), 4, 499);
        assert_eq!(tail().vote(STORE, Term(4), &bytes), Vote::No(NoReason::Time { last: 500, found: 499 }));
    }

    #[test]
    fn a_group_with_other_ancestors_is_refused() {
        let (_, bytes) = group(&Tail { digest: Digest(4), ..tail() }, 4, 500);
        assert_eq!(tail().vote(STORE, Term(4), &bytes), Vote::No(NoReason::Chain));
    }

    #[test]
    fn group_with_another_sequencer_id_is_refused() {
        let (_, bytes) = group(&tail(), 4, 500);
        assert_eq!(tail().vote(SequencerId(8), Term(4), &bytes), Vote::No(NoReason::Fault(Fault::OtherUse)));
    }

    #[test]
    fn a_damaged_group_is_refused() {
        let (_, mut bytes) = group(&tail(), 4, 500);
        *bytes.last_mut().unwrap() ^= 1;
        assert_eq!(tail().vote(STORE, Term(4), &bytes), Vote::No(NoReason::Fault(Fault::Digest)));
    }
}
