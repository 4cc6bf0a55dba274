//! Injected bugs of leader changes and leases; see [`crate::testing`].

use std::time::Duration;

use seriatim_engine::driver::{BugFlags, Bugs};
use seriatim_engine::{Clock, Failure};
use seriatim_quorum::raft::Standing;
use seriatim_wal::Storage;

use super::{ClusterState, Pipeline, Role};
use crate::transport::network::Network;

impl<N: Network, C: Clock, S: Storage, B> Pipeline<N, C, S, B> {
    pub(crate) fn step_cluster_with_bugs(&mut self, bugs: &Bugs) -> Result<(), Failure> {
        let Some(mut cluster) = self.cluster.take() else { return Ok(()) };
        let outcome = self.step_member_with_bugs(&mut cluster, bugs);
        self.cluster = Some(cluster);
        outcome
    }

    fn step_member_with_bugs(&mut self, cluster: &mut ClusterState, bugs: &Bugs) -> Result<(), Failure> {
        let on = &bugs.on;
        self.drive_raft(cluster)?;
        if !(bugs.stall_ignored)(self.handler.group_commit.member().write_pending_for()) {
            self.hand_over_if_stalled();
        }
        let affects_takeover =
            on.history_forgotten || on.unaccounted_visible || on.window_reused || on.mark_not_awaited;
        if affects_takeover && !matches!(cluster.role, Role::Leader(_)) {
            self.inject_before_takeover(cluster, on)?;
        }
        let put_back = on.answers_kept.then(|| self.handler.hide_held_replies());
        self.update_role(cluster)?;
        if let Some(put_back) = put_back {
            put_back(&mut self.handler);
        }
        Ok(())
    }

    /// Applies the committed groups ahead of the real step, then tampers with the start mark of an elected member.
    fn inject_before_takeover(&mut self, cluster: &mut ClusterState, on: &BugFlags) -> Result<(), Failure> {
        let group_commit = &mut self.handler.group_commit;
        group_commit.follow_with_bugs(on, &cluster.options, self.now)?;
        let Standing::Leads(term) = group_commit.member().standing() else { return Ok(()) };
        match &mut cluster.role {
            Role::TakingOver(mark, marked) if *marked == term => {
                if on.window_reused {
                    group_commit.reuse_window(mark);
                }
                if on.mark_not_awaited {
                    group_commit.forget_proposal();
                    self.take_over(cluster)?;
                }
            }
            _ if on.unaccounted_visible && !group_commit.published().stopped_cleanly() => {
                self.times.go_on_from(group_commit.published().time());
                self.now = self.times.look(&self.clock);
                if let Some(mark) = group_commit.propose_mark_after_stop(&cluster.options, self.now)? {
                    cluster.role = Role::TakingOver(mark, term);
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Decides the turn's requests under a forged role or a forged confirmation of leadership.
    pub(crate) fn decide_with_cluster_bugs(&mut self, on: &BugFlags) {
        let Some(cluster) = &mut self.cluster else { return self.decide() };
        let member = self.handler.group_commit.member();
        let pretends = on.follower_answers && !matches!(cluster.role, Role::Leader(_));
        let had_lease = on.old_look && !cluster.strict && member.holds_lease(self.now.monotonic);
        if pretends || had_lease || on.lease_ignored {
            for id in &self.ready {
                // Round 0 always counts as confirmed.
                self.connections.entry(*id).and_modify(|connection| connection.round = Some(0));
            }
        }
        let role = pretends.then(|| std::mem::replace(&mut cluster.role, Role::Leader(member.term())));
        let leaving = cluster.leaving.take_if(|_| on.follower_answers);
        self.decide();
        let cluster = self.cluster.as_mut().expect("a member stays a member");
        cluster.leaving = cluster.leaving.or(leaving);
        if let Some(role) = role {
            cluster.role = role;
        }
    }

    /// Whether the stall hook is in use, sampled at both extremes and at the age of the pending write.
    pub(crate) fn ignores_stalls(&self, bugs: &Bugs) -> bool {
        let pending = self.handler.group_commit.raft().map(|member| member.write_pending_for());
        pending.is_some_and(|pending| [Duration::ZERO, pending, Duration::MAX].into_iter().any(bugs.stall_ignored))
    }
}
