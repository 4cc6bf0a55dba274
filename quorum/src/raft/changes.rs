//! Changes of the members and of who leads.

use std::time::Duration;

use raft::StateRole;
use raft::eraftpb::Entry;
use seriatim_wal::Storage;

use super::injected_bugs::After;
use super::members::{Change, Member, MemberId, Members};
use super::persistent_state::KIND_VOTE;
use super::{Raft, Standing};
use crate::stall::STALLED_AFTER;

/// What a member knows about another one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberStatus {
    /// Who it is.
    pub member: Member,
    /// The last entry that it is known to have. Only the leader knows.
    pub matched: u64,
    /// When it was last heard; `None` if never.
    pub heard: Option<Duration>,
}

/// Why a change of the members, or of the leader, is not made.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeRefusal {
    /// It does not lead.
    #[error("this member does not lead")]
    NotLeader,
    /// Another change is not through yet.
    #[error("another change of the members is under way")]
    UnderWay,
    /// There is no such member.
    #[error("there is no member {0}")]
    NotFound(MemberId),
    /// It cannot take part in decisions, as it lacks entries.
    #[error("member {0} lacks {1} entries")]
    NotCaughtUp(MemberId, u64),
    /// It is the last one that votes, or leads.
    #[error("member {0} is the last one that votes")]
    LastVoter(MemberId),
    /// Another member has that address.
    #[error("member {0} has that address")]
    AddressTaken(MemberId),
}

/// A member lacks so few entries that it may vote: while a group is under way there is always one.
const CAUGHT_UP_WITHIN: u64 = 16;
/// A learner is promoted only if the leader has received a message from it within this time.
const HEARD_WITHIN: Duration = Duration::from_secs(2);

impl<S: Storage> Raft<S> {
    /// What it knows about every member.
    pub fn statuses(&self) -> Vec<MemberStatus> {
        let leads = self.core.raft.state == StateRole::Leader;
        let status = |member: &Member| {
            let progress = self.core.raft.prs().get(member.id).filter(|_| leads);
            let heard = self.heard.iter().find(|(id, _)| *id == member.id).map(|(_, at)| *at);
            MemberStatus { member: member.clone(), matched: progress.map_or(0, |progress| progress.matched), heard }
        };
        self.members.iter().map(status).collect()
    }

    /// Changes the members. It has happened when [`Raft::members`] shows it.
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
                let other = self.members.iter().find(|known| known.id != member.id && known.peers == member.peers);
                if let Some(other) = other {
                    return Err(ChangeRefusal::AddressTaken(other.id));
                }
            }
            Change::Promote(id) => {
                let progress = self.core.raft.prs().get(*id).ok_or(ChangeRefusal::NotFound(*id))?;
                let lacks = self.core.raft.raft_log.committed.saturating_sub(progress.matched);
                // In a short or idle log a learner that is unreachable lacks little, and its vote may be needed at once.
                let is_heard = self.heard.iter().any(|(from, at)| from == id && self.now <= *at + HEARD_WITHIN);
                let is_absent = !self.voters.contains(id) && (progress.matched == 0 || !is_heard);
                if lacks > CAUGHT_UP_WITHIN || is_absent {
                    return Err(ChangeRefusal::NotCaughtUp(*id, lacks));
                }
            }
            Change::Remove(id) => {
                self.members.get(*id).ok_or(ChangeRefusal::NotFound(*id))?;
                if self.voters == [*id] {
                    return Err(ChangeRefusal::LastVoter(*id));
                }
            }
        }
        let change_of_core = change.to_raft(&self.members);
        self.core.propose_conf_change(change.encode(), change_of_core).map_err(|_| ChangeRefusal::UnderWay)
    }

    /// Hands the lead to another member, or with `None` to the one that has most among those that are not slow. This
    /// member has no lease any more, whatever comes of it. A named member whose disk is stalled is refused or declines, unless
    /// this member's disk is stalled too.
    ///
    /// # Errors
    /// See [`ChangeRefusal`]; nothing was done then.
    pub fn hand_over(&mut self, to: Option<MemberId>) -> Result<MemberId, ChangeRefusal> {
        if self.core.raft.state != StateRole::Leader {
            return Err(ChangeRefusal::NotLeader);
        }
        let is_optional = to.is_some() && !self.disk.is_stalled();
        let to = match to {
            Some(to) if !self.voters.contains(&to) => return Err(ChangeRefusal::NotFound(to)),
            Some(to) if to == self.id => return Ok(to),
            Some(to) if is_optional && self.awaited_for(to) >= STALLED_AFTER => {
                return Err(ChangeRefusal::NotCaughtUp(to, self.core.raft.raft_log.last_index() - self.matched(to)));
            }
            Some(to) => to,
            None => self.best_successor().ok_or(ChangeRefusal::LastVoter(self.id))?,
        };
        self.transfer(to, is_optional);
        Ok(to)
    }

    pub(super) fn transfer(&mut self, to: MemberId, is_optional: bool) {
        self.lease.end();
        self.handover.is_optional = is_optional;
        self.core.transfer_leader(to);
        self.inject_bug(After::Transfer);
    }

    pub(super) fn change_members(&mut self, entry: &Entry) {
        let Some(change) = Change::decode(&entry.context) else {
            panic!("a change of the members that this version does not know was agreed on: start a newer one");
        };
        let change_of_core = change.to_raft(&self.members);
        if let Err(error) = self.core.apply_conf_change(&change_of_core) {
            tracing::warn!("a change of the members changed nothing: {error}");
        }
        let mut members = self.members.clone();
        members.apply(&change);
        tracing::info!("the members changed: {change:?}");
        self.take_members(members);
        // That it was agreed on has to outlive a crash: who is out may be gone for good then, and without this a member would wait for
        // its vote for ever.
        self.members_at = self.write_later(KIND_VOTE, self.ballot_now().encode());
        self.members_since = entry.index;
        if self.members.get(self.id).is_none() {
            tracing::warn!("this member was taken out of the cluster");
            if self.core.raft.state == StateRole::Leader {
                // By a leader before it. The core would let it lead on, and refuse whatever it proposes. Those that are left hear
                // that it is agreed, and choose.
                self.core.raft.bcast_append();
            }
            self.step_down();
        }
        self.look();
    }

    pub(super) fn step_down(&mut self) {
        if self.core.raft.state == StateRole::Leader {
            let term = self.core.raft.term;
            self.core.raft.become_follower(term, raft::INVALID_ID);
            self.look();
        }
    }

    pub(super) fn take_members(&mut self, members: Members) {
        // It names the members of its time, and who is none of them does not take it.
        self.core.mut_store().withdraw_offer();
        self.voters = members.voters().collect();
        self.members = members;
        self.lease.count(&self.voters, self.id);
        self.assign_racks();
    }

    /// Two racks are asked for and there is one: all who vote share their fate, and any majority of them decides.
    pub fn lacks_racks(&self) -> bool {
        let mut racks = self.members.iter().filter(|member| member.votes).map(|member| member.rack.as_str());
        let first = racks.next();
        self.options.two_racks && racks.all(|rack| Some(rack) == first)
    }

    pub(super) fn assign_racks(&mut self) {
        if !self.options.two_racks {
            return;
        }
        // A founder is alone at first, and that is no news.
        if self.voters.len() > 1 && self.lacks_racks() {
            tracing::warn!(
                "two racks are asked for, and all members that vote are in one: until another rack has a vote, any majority decides"
            );
        }
        let mut racks: Vec<&str> = self.members.iter().map(|member| member.rack.as_str()).collect();
        racks.sort_unstable();
        racks.dedup();
        let place = |rack: &str| racks.binary_search(&rack).map_or(0, |place| place as u64 + 1);
        let groups: Vec<_> = self.members.iter().map(|member| (member.id, place(&member.rack))).collect();
        self.core.raft.enable_group_commit(true);
        self.core.raft.assign_commit_groups(&groups);
    }
}
