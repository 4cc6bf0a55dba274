//! Membership changes and leadership transfer.

use std::time::Duration;

use raft::StateRole;
use raft::eraftpb::Entry;
use seriatim_wal::Storage;

use super::members::{Change, Member, MemberId, Members};
use super::persistent_state::KIND_VOTE;
use super::{Raft, Standing};
use crate::stall::STALLED_AFTER;

/// One member's view of another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberStatus {
    /// The member described.
    pub member: Member,
    /// Index of its last acknowledged entry. Only the leader knows it.
    pub matched: u64,
    /// When its last message arrived; `None` if none has.
    pub heard: Option<Duration>,
}

/// Why a membership change or leadership transfer was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeRefusal {
    /// This member is not the leader.
    #[error("this member is not the leader")]
    NotLeader,
    /// Another change is in progress.
    #[error("another membership change is in progress")]
    UnderWay,
    /// There is no such member.
    #[error("there is no member {0}")]
    NotFound(MemberId),
    /// The member is behind by this many entries, or does not respond.
    #[error("member {0} lacks {1} entries")]
    NotCaughtUp(MemberId, u64),
    /// The member is the only voter.
    #[error("member {0} is the last voter")]
    LastVoter(MemberId),
    /// Another member has that address.
    #[error("member {0} has that address")]
    AddressTaken(MemberId),
}

/// Maximum lag, in entries, at which a learner is promoted. Not 0, since a group in flight always makes a lag of one.
const CAUGHT_UP_WITHIN: u64 = 16;

impl<S: Storage> Raft<S> {
    /// This member's view of every member.
    pub fn statuses(&self) -> Vec<MemberStatus> {
        let leads = self.core.raft.state == StateRole::Leader;
        let status = |member: &Member| {
            let progress = self.core.raft.prs().get(member.id).filter(|_| leads);
            let heard = self.peers.heard_at(member.id);
            MemberStatus { member: member.clone(), matched: progress.map_or(0, |progress| progress.matched), heard }
        };
        self.members().iter().map(status).collect()
    }

    /// The index of the last entry in this member's log.
    pub fn last_index(&self) -> u64 {
        self.core.raft.raft_log.last_index()
    }

    /// The index of the last entry that all voters have on disk, as far as this leader knows. `None` if this member is
    /// the only voter.
    pub fn last_index_of_slowest_voter(&self) -> Option<u64> {
        if self.membership.is_sole_voter(self.id) {
            return None;
        }
        self.membership.voters().iter().map(|voter| self.matched(*voter)).min()
    }

    pub(super) fn is_heard(&self, id: MemberId) -> bool {
        id == self.id || self.peers.is_present(id, self.now)
    }

    /// Proposes a membership change. It has taken effect when [`Raft::members`] shows it.
    ///
    /// # Errors
    /// See [`ChangeRefusal`]; nothing was done then.
    pub fn change(&mut self, change: &Change) -> Result<(), ChangeRefusal> {
        if !matches!(self.standing(), Standing::Leads(_)) {
            return Err(ChangeRefusal::NotLeader);
        }
        if self.core.raft.has_pending_conf() {
            return Err(ChangeRefusal::UnderWay);
        }
        match change {
            Change::Add(member) => {
                let other = self.members().iter().find(|known| known.id != member.id && known.peers == member.peers);
                if let Some(other) = other {
                    return Err(ChangeRefusal::AddressTaken(other.id));
                }
            }
            Change::Promote(id) => {
                let progress = self.core.raft.prs().get(*id).ok_or(ChangeRefusal::NotFound(*id))?;
                let lacks = self.core.raft.raft_log.committed.saturating_sub(progress.matched);
                // In a short or idle log a learner that is unreachable lacks little, and its vote may be needed at once.
                let is_absent =
                    !self.membership.voters().contains(id) && (progress.matched == 0 || !self.is_heard(*id));
                if lacks > CAUGHT_UP_WITHIN || is_absent {
                    return Err(ChangeRefusal::NotCaughtUp(*id, lacks));
                }
            }
            Change::Remove(id) => {
                self.members().get(*id).ok_or(ChangeRefusal::NotFound(*id))?;
                if self.membership.is_sole_voter(*id) {
                    return Err(ChangeRefusal::LastVoter(*id));
                }
            }
        }
        let change_of_core = change.to_raft(self.members());
        self.core.propose_conf_change(change.encode(), change_of_core).map_err(|_| ChangeRefusal::UnderWay)
    }

    /// Transfers leadership to `to`, or with `None` to the voter with the longest log among those that are not slow.
    /// The lease ends even if the transfer fails. A named member whose disk is stalled or full is refused or declines,
    /// unless this member's disk is stalled.
    ///
    /// # Errors
    /// See [`ChangeRefusal`]; nothing was done then.
    pub fn hand_over(&mut self, to: Option<MemberId>) -> Result<MemberId, ChangeRefusal> {
        if self.core.raft.state != StateRole::Leader {
            return Err(ChangeRefusal::NotLeader);
        }
        let is_optional = to.is_some() && !self.disk.stalls().is_stalled();
        let to = match to {
            Some(to) if !self.membership.voters().contains(&to) => return Err(ChangeRefusal::NotFound(to)),
            Some(to) if to == self.id => return Ok(to),
            Some(to) if is_optional && self.handover.awaited_for(to, self.now) >= STALLED_AFTER => {
                return Err(ChangeRefusal::NotCaughtUp(to, self.core.raft.raft_log.last_index() - self.matched(to)));
            }
            Some(to) => to,
            None => self.best_successor().ok_or(ChangeRefusal::LastVoter(self.id))?,
        };
        self.transfer(to, is_optional);
        Ok(to)
    }

    pub(super) fn change_members(&mut self, entry: &Entry) {
        let Some(change) = Change::decode(&entry.context) else {
            panic!("cannot decode a committed membership change: start a newer version");
        };
        let change_of_core = change.to_raft(self.members());
        if let Err(error) = self.core.apply_conf_change(&change_of_core) {
            tracing::warn!("a membership change had no effect: {error}");
        }
        let mut members = self.members().clone();
        members.apply(&change);
        tracing::info!("membership changed: {change:?}");
        self.take_members(members);
        // Persist the commit index. A removed member may be gone for good, and after a crash this member would
        // otherwise wait for its vote for ever.
        let lsn = self.disk.write_later(KIND_VOTE, self.ballot_now().encode());
        self.membership.note_change(entry.index, lsn);
        if self.members().get(self.id).is_none() {
            tracing::warn!("this member was removed from the cluster");
            if self.core.raft.state == StateRole::Leader {
                // An earlier leader proposed the removal. The core would keep this member as leader and refuse all its
                // proposals. Send the commit index to the others, so that they can elect a new leader.
                self.core.raft.bcast_append();
            }
            self.step_down();
        }
        self.observe_role();
    }

    pub(super) fn step_down(&mut self) {
        if self.core.raft.state == StateRole::Leader {
            let term = self.core.raft.term;
            self.core.raft.become_follower(term, raft::INVALID_ID);
            self.observe_role();
        }
    }

    pub(super) fn take_members(&mut self, members: Members) {
        // The offered image lists the old membership, and a member that is not listed rejects it.
        self.core.mut_store().withdraw_offer();
        self.membership.replace(members);
        self.rounds.count(self.membership.voters(), self.id);
        self.lease.count(self.membership.voters());
        self.membership.assign_racks(&mut self.core);
    }

    /// Whether two racks are required but all voters are in one. Any majority commits in that case.
    pub fn lacks_racks(&self) -> bool {
        self.membership.lacks_racks()
    }
}
