//! The two phases of a commit: what the leader asks, what a member answers, and what has to agree.

use std::fmt;

use seriatim_wal::{
    AppendError, Digest, Fault, Group, GroupHeader, ImageFailed, Lsn, Poisoned, SaveError, SequencerId, Stamp,
    SubmitError,
};

/// The epoch in which one member leads. Never used again, and greater than every one before. A single server's is 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Term(pub u64);

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// What was prepared, and what its commit has to agree with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Prepared {
    /// Under which token.
    pub token: Term,
    /// Its commit time, ms since the Unix epoch.
    pub commit_time_ms: u64,
    /// Its digest, and by it everything before it.
    pub digest: Digest,
}

/// What became of a group that was prepared.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// No majority has it yet.
    Pending,
    /// A majority has it. [`ReplicatedLog::group`] is it.
    Committed,
    /// The token is lost. It may be committed or not: whoever leads now can tell.
    Unknown,
}

/// Why a commit does not go forward. Nothing was published.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CommitError {
    /// Nothing was prepared.
    #[error("nothing is prepared that could be committed")]
    NotPrepared,
    /// Token, commit time or digest are not those of what was prepared.
    #[error("asked to commit {asked:?}, prepared is {prepared:?}")]
    Differs {
        /// What was asked for.
        asked: Prepared,
        /// What there is.
        prepared: Prepared,
    },
    /// See [`Poisoned`].
    #[error(transparent)]
    Poisoned(#[from] Poisoned),
    /// See [`Divergence`].
    #[error(transparent)]
    Diverged(#[from] Divergence),
}

/// What an abort did.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AbortEffect {
    /// So many records are gone that nobody else had seen.
    Discarded(u32),
    /// There was nothing to abort.
    IgnoredUnseen,
    /// The token is an old one: what is prepared now is none of its business.
    IgnoredStale,
    /// It was handed to the members: the log decides.
    TooLate,
}

/// A member's answer to a prepare. Yes is told when the group is on its disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Vote {
    /// It will be written.
    Yes,
    /// It was not taken, and nothing was changed.
    No(NoReason),
}

/// Why a member does not take a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NoReason {
    /// A newer epoch has begun.
    #[error("token {token} is older than {current}")]
    StaleToken {
        /// The group's.
        token: Term,
        /// The member's.
        current: Term,
    },
    /// The group is of another store, damaged, or no group.
    #[error(transparent)]
    Fault(#[from] Fault),
    /// It does not begin with the record that is due.
    #[error("the group begins with record {found}, due was {expected}")]
    Counter {
        /// The record that was due.
        expected: Lsn,
        /// The record it begins with.
        found: Lsn,
    },
    /// It is older than the one before it.
    #[error("the group's commit time {found} is before {last}, that of the group before it")]
    Time {
        /// Commit time of the group before.
        last: u64,
        /// Its own.
        found: u64,
    },
    /// It follows another group than the one that this member has.
    #[error("the group follows another group than the one before it here")]
    Chain,
}

/// Where a log of groups ends: what the next group has to follow.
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

    /// A member's vote on a group that is to follow this tail, with all that has to agree.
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

/// A committed group does not follow what this member has. It has another history than the others, and must not go on: empty
/// its directory, and let it join anew.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "what the members agreed on does not follow what this one has: {0}; empty its data directory and let it join anew"
)]
pub struct Divergence(#[from] pub NoReason);

/// A log whose records count when the quorum has them.
pub trait ReplicatedLog {
    /// Takes a record into the open group.
    ///
    /// # Errors
    /// As [`seriatim_wal::Log::append`].
    fn append(&mut self, kind: u8, payload: &[u8]) -> Result<(), AppendError>;

    /// Records in the open group.
    fn open_len(&self) -> u32;

    /// Their bytes.
    fn open_bytes(&self) -> usize;

    /// The group that was committed last, until the next one is prepared.
    fn group(&self) -> Option<Group<'_>>;

    /// The last record that is committed.
    fn committed(&self) -> Lsn;

    /// Has the state up to and with the last committed group saved, in the background. `state` makes its bytes.
    ///
    /// # Errors
    /// If one is being saved, or there is a newer one.
    fn save_image(&mut self, state: Box<dyn FnOnce() -> Vec<u8> + Send>) -> Result<(), SaveError>;

    /// How the last image went, once for each.
    fn image_saved(&mut self) -> Option<Result<Lsn, ImageFailed>>;
}

/// The leader's side. No call waits.
///
/// Nobody can ask here what became of a group after its token was lost: the next leader may give its numbers to another one. What
/// was decided in it is asked for by transaction, of what is published: `status` and `settle` of a client do that.
pub trait QuorumCommit: ReplicatedLog {
    /// The token under which this member leads and may serve: everything that was agreed before is in what it has published.
    fn token(&self) -> Option<Term>;

    /// Closes the open group and hands it to the members. `None` if it is empty, or the one before is still under way.
    ///
    /// # Errors
    /// If the log is poisoned, or the token lost.
    fn prepare_2phase(&mut self, stamp: &Stamp) -> Result<Option<Prepared>, SubmitError>;

    /// Whether something is prepared and neither committed nor lost.
    fn is_prepared(&self) -> bool;

    /// Commits what was prepared, if a majority has it.
    ///
    /// # Errors
    /// If `prepared` is not what was prepared. Nothing is published then.
    fn commit_2phase(&mut self, prepared: &Prepared) -> Result<Outcome, CommitError>;

    /// Drops the open group. A single server keeps it and ignores the call: nobody else can lead in its place.
    fn abort_2phase(&mut self, token: Term) -> AbortEffect;
}

/// A member's side. It votes by itself on whatever comes, by [`Tail::vote`].
pub trait QuorumMember: ReplicatedLog {
    /// Takes the next group that a majority has, if there is one: then [`ReplicatedLog::group`] is it.
    ///
    /// # Errors
    /// If it does not follow from what this member has.
    fn on_commit(&mut self) -> Result<bool, CommitError>;
}

#[cfg(test)]
mod tests {
    use seriatim_wal::LooseGroup;

    use super::*;

    const STORE: SequencerId = SequencerId(7);

    fn group(tail: &Tail, token: u64, commit_time_ms: u64) -> (GroupHeader, Vec<u8>) {
        let mut group = LooseGroup::default();
        group.push(1, b"begin");
        group.seal(STORE, &Stamp { token, commit_time_ms, ..Stamp::default() }, tail.next, tail.digest)
    }

    fn tail() -> Tail {
        Tail { next: Lsn(10), digest: Digest(3), commit_time_ms: 500 }
    }

    #[test]
    fn a_group_that_follows_is_taken() {
        let (header, bytes) = group(&tail(), 4, 500);
        assert_eq!(tail().vote(STORE, Term(4), &bytes), Vote::Yes);
        assert_eq!(Tail::after(&header), Tail { next: Lsn(11), digest: header.digest, commit_time_ms: 500 });
    }

    #[test]
    fn a_stale_token_is_refused() {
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
    fn a_group_of_another_store_is_refused() {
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
