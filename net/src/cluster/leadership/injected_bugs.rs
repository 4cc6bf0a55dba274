//! Injected bugs of leader changes and leases; see [`crate::testing`].

use std::time::Duration;

use seriatim_engine::driver::{BugFlags, GroupCommit};
use seriatim_engine::{Clock, Failure};
use seriatim_quorum::raft::Standing;
use seriatim_wal::Storage;

use super::{Leadership, Role, RoleChange};
use crate::loop_clock::LoopClock;
use crate::request_handler::NO_ROUND;
use crate::transport::table::ConnectionTable;

impl Leadership {
    /// Applies the committed groups ahead of the real step, then tampers with the start mark of an elected member.
    pub fn inject_before_takeover<S: Storage>(
        &mut self,
        on: &BugFlags,
        group_commit: &mut GroupCommit<S>,
        clock: &mut LoopClock<impl Clock>,
    ) -> Result<Option<RoleChange>, Failure> {
        let is_on = on.history_forgotten
            || on.unaccounted_visible
            || on.window_reused
            || on.mark_not_awaited
            || on.own_clock_believed;
        if !is_on || self.term().is_some() {
            return Ok(None);
        }
        group_commit.follow_with_bugs(on, &self.options)?;
        let Standing::Leads(term) = group_commit.member().standing() else { return Ok(None) };
        match &mut self.role {
            Role::TakingOver(mark, marked) if *marked == term => {
                if on.window_reused {
                    group_commit.reuse_window(mark);
                }
                if on.mark_not_awaited {
                    group_commit.forget_proposal();
                    return self.take_over(group_commit, clock);
                }
            }
            _ if on.unaccounted_visible && !group_commit.published().stopped_cleanly() => {
                if self.continue_times(group_commit, clock, term)
                    && let Some(mark) = group_commit.propose_mark_after_stop(&self.options, clock.now())?
                {
                    self.role = Role::TakingOver(mark, term);
                }
            }
            _ if on.own_clock_believed => {
                group_commit.member_mut().announce_time(clock.times().clock_ms(), clock.now().monotonic);
            }
            _ => {}
        }
        Ok(None)
    }

    /// Forges the role, or the confirmation of leadership, for the turn's requests. The result restores the role.
    pub fn forge<S: Storage>(
        &mut self,
        on: &BugFlags,
        group_commit: &GroupCommit<S>,
        connections: &mut ConnectionTable,
        now: Duration,
    ) -> impl FnOnce(&mut Leadership) + use<S> {
        let member = group_commit.member();
        let pretends = on.follower_answers && self.term().is_none();
        let had_lease = on.old_look && self.leader_lease && member.holds_lease(now);
        if pretends || had_lease || on.lease_ignored {
            for place in 0..connections.ready().len() {
                if let Some(connection) = connections.get_mut(connections.ready()[place]) {
                    connection.proof.round = Some(NO_ROUND);
                }
            }
        }
        let role = pretends.then(|| std::mem::replace(&mut self.role, Role::Leader(member.term())));
        let leaving = self.leaving.take_if(|_| on.follower_answers);
        move |this| {
            this.leaving = this.leaving.or(leaving);
            if let Some(role) = role {
                this.role = role;
            }
        }
    }
}
