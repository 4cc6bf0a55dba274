//! A simulated operator that adds and removes members and transfers leadership, under load and during faults.
//!
//! A member that was removed or has lost its directory is replaced by a new one, as the handbook prescribes.

use seriatim_net::MemberId;
use seriatim_wire::MembersRefusal;

use super::REDUNDANT;
use crate::call::AdminOperation;
use crate::probes::Probe;
use crate::violation::{CheckResult, Violation};
use crate::world::node::Node;
use crate::world::{Phase, World};

impl World {
    /// Whether the cluster has the planned size, and all its members vote and have their directories.
    pub fn is_complete(&self) -> bool {
        let (_, members) = &self.cluster.members;
        let votes = |node: &&Node| members.get(node.id).is_some_and(|member| member.votes);
        members.iter().count() == self.cluster.lifecycle.size
            && self.nodes.iter().filter(votes).count() == self.cluster.lifecycle.size
    }

    /// Loses a data directory, if the cluster can bear it. Losing two may lose committed entries. With fewer than three
    /// voters each directory is part of every majority, and only `cluster recover` or a backup helps. That lasts until
    /// the promotion of the third voter is done, because only the leader may know of it before.
    pub fn lose_directory(&mut self, node: usize) -> CheckResult {
        let is_changing = self.cluster.is_removing || self.cluster.is_change_unsaved;
        if self.cluster.lifecycle.size >= REDUNDANT && self.is_complete() && !is_changing {
            self.wipe(node)?;
            self.probes.hit(Probe::DirectoryLost);
        }
        Ok(())
    }

    /// The operator's next request, if any.
    pub fn next_operation(&mut self) -> Result<Option<AdminOperation>, Violation> {
        let Some(leader) = self.leader() else { return Ok(None) };
        let known = self.cluster.members.1.clone();
        // A member may know of its own removal before the others do, so ask the leader.
        let is_out = |id: MemberId| {
            self.nodes[leader]
                .inspect()
                .is_some_and(|(led, ..)| led.has_saved_members() && led.members().get(id).is_none())
        };
        let out: Vec<bool> = self.nodes.iter().map(|node| node.index != leader && is_out(node.id)).collect();
        for (node, is_out) in out.into_iter().enumerate() {
            let Node { id, was_member, .. } = self.nodes[node];
            let is_member = known.get(id).is_some();
            self.nodes[node].was_member |= is_member;
            if was_member && !is_member && is_out {
                // The member was removed, and may not know it.
                self.wipe(node)?;
            }
        }
        let is_here = |id: MemberId| self.nodes.iter().any(|node| node.id == id);
        let lost = known.iter().find(|member| !is_here(member.id)).map(|member| AdminOperation::Remove(member.id));
        let learner = known.iter().find(|member| !member.votes).map(|member| AdminOperation::Promote(member.id));
        let non_member = self.nodes.iter().find(|node| node.id != 0 && known.get(node.id).is_none());
        let present = self.nodes.iter().filter(|node| self.is_member(node)).count();
        let added = non_member
            .filter(|_| present < self.cluster.lifecycle.size)
            .map(|node| AdminOperation::Add(node.id, node.index));
        let is_hasty = self.rng.u8(..6) == 0;
        // A hasty operator adds the new member before removing the old one at the same address.
        let needed = if is_hasty { added.or(lost).or(learner) } else { lost.or(learner).or(added) };
        let shrinks = present > self.cluster.lifecycle.size;
        if needed.is_some() || (self.phase != Phase::Safety && !shrinks) {
            return Ok(needed);
        }
        let voters: Vec<_> = known.voters().collect();
        let id = voters[self.rng.usize(..voters.len())];
        Ok(match if shrinks { 0 } else { self.rng.u8(..8) } {
            0..=1 => {
                self.probes.hit_if(id == self.nodes[leader].id, Probe::LeaderRemoved);
                self.cluster.is_removing = true;
                Some(AdminOperation::Remove(id))
            }
            2..=3 => Some(AdminOperation::Transfer(id)),
            _ => None,
        })
    }

    /// Records the result of a request.
    pub fn operation_finished(&mut self, operation: AdminOperation, changed: Result<(), MembersRefusal>) {
        // After a successful membership change, every earlier one has taken effect or never will.
        self.cluster.is_removing &= changed.is_err() || matches!(operation, AdminOperation::Transfer(_));
        self.probes.hit(match (operation, changed) {
            (AdminOperation::Add(..), Ok(())) => Probe::Added,
            (AdminOperation::Promote(_), Ok(())) => Probe::Promoted,
            (AdminOperation::Remove(_), Ok(())) => Probe::Removed,
            (AdminOperation::Transfer(_), Ok(())) => Probe::Transferred,
            (_, Err(MembersRefusal::NotCaughtUp { .. })) => Probe::NotCaughtUp,
            (_, Err(MembersRefusal::NoMajority { .. })) => Probe::NoMajority,
            (_, Err(MembersRefusal::TimedOut)) => Probe::ChangeTimedOut,
            (_, Err(_)) => Probe::ChangeRefused,
        });
        self.note("admin operation", &[("ok", changed.is_ok().into())]);
    }
}
