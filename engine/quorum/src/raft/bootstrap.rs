//! Initialises a member's data directory, and forces a new cluster from a surviving member.

use seriatim_wal::{AppendError, ImageFailed, Log, Lsn, Poisoned, SaveError, Storage, SubmitError};

use super::Raft;
use super::members::{MemberId, Members};
use super::persistent_state::{Ballot, KIND_VOTE, Memory, Section, Standpoint};
use crate::two_phase::Tail;

/// Why a data directory could not be initialised for a member.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FoundError {
    /// The member was removed from its cluster.
    #[error("this member was removed from its cluster and its data is stale: use the directory of a current member")]
    Removed,
    /// The first vote record could not be appended.
    #[error("cannot append the member's first record to the log")]
    Append(#[from] AppendError),
    /// See [`SubmitError`].
    #[error(transparent)]
    Submit(#[from] SubmitError),
    /// See [`Poisoned`].
    #[error(transparent)]
    Poisoned(#[from] Poisoned),
    /// Saving the first image could not be started.
    #[error("cannot start saving the member's first image")]
    Save(#[from] SaveError),
    /// The first image was not written.
    #[error(transparent)]
    Image(#[from] ImageFailed),
}

impl<S: Storage> Raft<S> {
    /// Initialises a member's directory, with `state` as the start of the replicated log. `members` is empty for a
    /// joining member, which receives everything from the leader. Blocks on the disk.
    ///
    /// # Errors
    /// If a write fails. The directory then keeps its previous state.
    pub fn found(log: &mut Log<S>, id: MemberId, members: Members, state: &[u8]) -> Result<Memory, FoundError> {
        // A joining member starts at term 0 and index 0.
        let first = u64::from(members.iter().next().is_some());
        let ballot = Ballot { member: id, term: first, vote: 0, commit: first };
        // Commit times go on from those of the standalone server.
        let tail = Tail { commit_time_ms: log.latest_time_ms(), ..Tail::default() };
        Raft::begin_at(log, Standpoint { ballot, members, applied: (first, first), tail }, state)
    }

    /// Forms a one-member cluster after the other members are permanently lost. All local entries are kept, committed
    /// or not. Entries that only the others had are lost, and those members must never return. `state` is the state as
    /// of `stands`. Blocks on the disk.
    ///
    /// # Errors
    /// As [`Raft::found`].
    pub fn force_new(log: &mut Log<S>, stands: &Standpoint, state: &[u8]) -> Result<Memory, FoundError> {
        let alone = stands.alone().ok_or(FoundError::Removed)?;
        Raft::begin_at(log, alone, state)
    }

    fn begin_at(log: &mut Log<S>, stands: Standpoint, state: &[u8]) -> Result<Memory, FoundError> {
        let Standpoint { ballot, members, applied, tail } = stands;
        // Two vote records: the image covers the first, and the second remains in the log after it.
        for _ in 0..2 {
            log.append(KIND_VOTE, &ballot.encode())?;
        }
        // Reuse the last term, so that a failure leaves the directory in its previous state.
        let stamp = log.last_stamp().unwrap_or_default();
        while log.submit(&stamp)?.is_none() {
            log.check_room(log.open_bytes())?;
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
