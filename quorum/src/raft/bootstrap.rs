//! How a directory becomes that of a member, and how the last one of a cluster goes on alone.

use seriatim_wal::{AppendError, ImageFailed, Log, Lsn, Poisoned, SaveError, Storage, SubmitError};

use super::Raft;
use super::members::{MemberId, Members};
use super::persistent_state::{Ballot, KIND_VOTE, Memory, Section, Standpoint};
use crate::two_phase::Tail;

/// Why a directory was not made that of a member.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FoundError {
    /// It was taken out of its cluster.
    #[error("this member was taken out of its cluster, and what it has is old: take the directory of one that was not")]
    Removed,
    /// The log did not take the first vote.
    #[error("the log did not take the member's first record")]
    Append(#[from] AppendError),
    /// See [`SubmitError`].
    #[error(transparent)]
    Submit(#[from] SubmitError),
    /// See [`Poisoned`].
    #[error(transparent)]
    Poisoned(#[from] Poisoned),
    /// The first image was not begun.
    #[error("the member's first image was not begun")]
    Save(#[from] SaveError),
    /// The first image was not written.
    #[error(transparent)]
    Image(#[from] ImageFailed),
}

impl<S: Storage> Raft<S> {
    /// Makes a directory that of a member: the state so far is where the agreed log begins. `members` is empty for one that is to
    /// join others: it is sent everything. Waits for the disk.
    ///
    /// # Errors
    /// If it cannot be written. Then the directory is what it was.
    pub fn found(log: &mut Log<S>, id: MemberId, members: Members, state: &[u8]) -> Result<Memory, FoundError> {
        // Who joins others has nothing yet, not even an epoch.
        let first = u64::from(members.iter().next().is_some());
        let ballot = Ballot { member: id, term: first, vote: 0, commit: first };
        // Commit times go on from those of the standalone server.
        let tail = Tail { commit_time_ms: log.latest_time_ms(), ..Tail::default() };
        Raft::begin_at(log, Standpoint { ballot, members, applied: (first, first), tail }, state)
    }

    /// Takes a member whose others are lost for good out of their cluster: it goes on alone, with all that it has, agreed or not.
    /// What only the others had is gone, and they must never come back. `state` holds everything up to where it stands. Waits for
    /// the disk.
    ///
    /// # Errors
    /// As [`Raft::found`].
    pub fn force_new(log: &mut Log<S>, stands: &Standpoint, state: &[u8]) -> Result<Memory, FoundError> {
        let alone = stands.alone().ok_or(FoundError::Removed)?;
        Raft::begin_at(log, alone, state)
    }

    fn begin_at(log: &mut Log<S>, stands: Standpoint, state: &[u8]) -> Result<Memory, FoundError> {
        let Standpoint { ballot, members, applied, tail } = stands;
        // One that the image covers, and one behind it.
        for _ in 0..2 {
            log.append(KIND_VOTE, &ballot.encode())?;
        }
        // Under the last token: if it comes to nothing the directory is what it was.
        let stamp = log.last_stamp().unwrap_or_default();
        while log.submit(&stamp)?.is_none() {
            log.wait()?;
        }
        while log.is_in_flight() {
            log.wait()?;
        }
        let section = Section { applied, tail, members };
        let image = section.image(state);
        log.save_image(Lsn(log.durable().0 - 1), Box::new(move |out| out.write_all(&image)))?;
        log.wait_for_image()?;
        let mut memory = Memory { section: Some(section), ballot, ..Memory::default() };
        memory.entries.base = applied;
        Ok(memory)
    }
}
