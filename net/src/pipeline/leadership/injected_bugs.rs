//! Injected bugs of leader changes and leases; see [`crate::testing`].

use seriatim_engine::driver::BugFlags;
use seriatim_engine::{Clock, Failure};
use seriatim_quorum::raft::Standing;
use seriatim_wal::Storage;

use super::{ClusterState, Pipeline, Role};
use crate::transport::network::Network;

impl<N: Network, C: Clock, S: Storage, B> Pipeline<N, C, S, B> {
    #[cold]
    pub(super) fn around_handover(&mut self, hand_over: fn(&mut Self)) {
        if !(self.injector().bugs.stall_ignored)(self.handler.group_commit.member().write_pending_for()) {
            hand_over(self);
        }
    }

    #[cold]
    pub(super) fn around_role(&mut self, update: fn(&mut Self) -> Result<(), Failure>) -> Result<(), Failure> {
        let on = self.injector().bugs.on;
        let affects_takeover =
            on.history_forgotten || on.unaccounted_visible || on.window_reused || on.mark_not_awaited;
        if affects_takeover && !self.leads() {
            self.with_cluster(|this, cluster| this.inject_before_takeover(cluster, &on))?;
        }
        let put_back = on.answers_kept.then(|| self.handler.hide_held_replies());
        update(self)?;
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

    /// Forges the role, or the confirmation of leadership, for the turn's requests. The result restores the role.
    pub(in crate::pipeline) fn forge_leadership(
        &mut self,
        on: &BugFlags,
    ) -> Option<impl FnOnce(&mut ClusterState) + use<N, C, S, B>> {
        let cluster = self.cluster.as_mut()?;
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
        Some(move |cluster: &mut ClusterState| {
            cluster.leaving = cluster.leaving.or(leaving);
            if let Some(role) = role {
                cluster.role = role;
            }
        })
    }
}
