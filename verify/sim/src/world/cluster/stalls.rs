//! Hung and slow disks, and the liveness checks that apply to them.
//!
//! Such disks are among the random faults, where only safety can be checked. In addition each run ends with one scenario
//! in which nothing else fails and the disk does not recover until the cluster has reacted.

use seriatim_quorum::raft::Standing;
use seriatim_wal::Stall;
use seriatim_wire::{Alarm, AlarmInfo, Alarms};

use super::REDUNDANT;
use crate::injected_bugs::{Bug, is_injected};
use crate::invariants;
use crate::job::Role;
use crate::violation::{CheckResult, ensure};
use crate::world::node::Node;
use crate::world::{LIVENESS_US, World};

/// Limit from the start of a stall until another member serves, and again until a new transaction has committed.
const REACTION_US: u64 = 4_000_000;
/// Time after which the pointer window from before the disks became slow is used up.
const WINDOW_USED_US: u64 = 6_000_000;

impl Node {
    fn reports_stall(&self) -> bool {
        self.has_alarm(AlarmInfo::DISK_STALLED)
    }

    fn has_alarm(&self, alarm: AlarmInfo) -> bool {
        let alarms = self.server.as_ref().map_or(0, |server| server.pipeline.counts().alarms.get());
        Alarms(alarms).contains(alarm)
    }

    fn waits_for_segment(&self) -> bool {
        self.inspect().is_some_and(|(member, ..)| member.log().open_len() > 0 && !member.log().is_in_flight())
    }

    fn is_elected(&self) -> bool {
        self.inspect().is_some_and(|(member, ..)| !matches!(member.standing(), Standing::Follows(_)))
    }
}

impl World {
    /// Completes the life cycle, and runs one scenario on the healthy cluster, under load.
    pub fn check_stalls(&mut self) -> CheckResult {
        self.knobs.faults.down_us = (1_000, 20_000);
        self.disturbances.extend_to(self.now());
        self.add_client(Role::Prober);
        self.run_until(invariants::LIVE, "no resize", LIVENESS_US, |world| world.cluster.lifecycle.is_over())?;
        self.expect_commit(LIVENESS_US)?;
        let has_space = |world: &World| !world.nodes.iter().any(|node| node.has_alarm(Alarm::DiskFull.into()));
        self.run_until(invariants::LIVE, "a member with free space reports a full disk", LIVENESS_US, has_space)?;
        // Delayed messages and admin operations from the time of the faults may still change the leader.
        self.run_until(invariants::LIVE, "no stable leader", LIVENESS_US, |world| {
            world.now() > world.disturbances.until_us + REACTION_US / 2
                && world.is_complete()
                && world.leader().is_some()
        })?;
        let leader = self.leader().expect("it was just awaited");
        // Only slow disks expose this bug.
        let scenario = if is_injected(Bug::WindowFixed) { 0 } else { self.rng.u8(..8) };
        self.note("stall scenario", &[("kind", scenario.into()), ("leader", leader as u64)]);
        match scenario {
            0 => self.all_disks_slow(leader)?,
            1 => {
                self.nodes[leader].stalls.hang(Stall::Jobs, u64::MAX);
                let is_stuck = |world: &World| world.nodes[leader].waits_for_segment();
                self.run_until(invariants::LIVE, "the prepared segments are not used up", LIVENESS_US, is_stuck)?;
                self.expect_reaction(leader)?;
            }
            2 if self.cluster.lifecycle.size >= REDUNDANT => {
                self.crash(leader)?;
                let elected = |world: &World| world.nodes.iter().position(Node::is_elected);
                self.run_until(invariants::LIVE, "no election", LIVENESS_US, |world| elected(world).is_some())?;
                let next = elected(self).expect("it was just awaited");
                self.nodes[next].stalls.hang(Stall::Writes, u64::MAX);
                self.expect_reaction(next)?;
            }
            _ => {
                let is_follower = |node: &Node| node.index != leader && self.is_member(node);
                let victim = self.nodes.iter().position(is_follower).filter(|_| scenario == 3).unwrap_or(leader);
                match self.rng.bool() {
                    true => self.nodes[victim].stalls.hang(Stall::Writes, u64::MAX),
                    false => self.nodes[victim].stalls.slow_to_us = u64::MAX,
                }
                self.expect_reaction(victim)?;
            }
        }
        self.nodes.iter_mut().for_each(|node| node.stalls.end());
        let is_quiet = |world: &World| !world.nodes.iter().any(Node::reports_stall);
        self.run_until(invariants::STALL_REPORTED, "the alarm outlasts the stall", LIVENESS_US, is_quiet)
    }

    /// Checks the cluster's reaction after one member's disk has stalled.
    fn expect_reaction(&mut self, victim: usize) -> CheckResult {
        let has_spare = self.cluster.lifecycle.size >= REDUNDANT;
        if has_spare {
            let is_replaced = |world: &World| world.leader().is_some_and(|leader| leader != victim);
            self.run_until(invariants::STALL_SURVIVED, "no other member serves", REACTION_US, is_replaced)?;
        }
        let term = self.term();
        self.run_until(invariants::STALL_REPORTED, "no alarm", REACTION_US, |world| {
            world.nodes[victim].reports_stall()
        })?;
        self.run_for(REACTION_US / 2)?;
        if has_spare {
            // A client whose connection died silently notices at its timeout.
            self.expect_commit(REACTION_US + self.knobs.work.call_us)?;
        }
        self.expect_term(term)
    }

    fn all_disks_slow(&mut self, leader: usize) -> CheckResult {
        self.nodes.iter_mut().for_each(|node| node.stalls.slow_to_us = u64::MAX);
        self.knobs.work.call_us = 15_000_000;
        if self.rng.bool() {
            self.crash(leader)?;
            self.run_until(invariants::STALL_SURVIVED, "no member serves", LIVENESS_US, |world| {
                world.leader().is_some()
            })?;
        }
        let term = self.term();
        self.run_for(WINDOW_USED_US)?;
        // The first may have begun in the old window, and have waited for the disk since.
        (0..2).try_for_each(|_| self.expect_commit(LIVENESS_US))?;
        self.expect_term(term)
    }

    /// A transaction has to begin and commit within this time.
    fn expect_commit(&mut self, within_us: u64) -> CheckResult {
        let (first, before) = (self.received.pointer() + 1, self.reference.commits.len());
        self.run_until(invariants::STALL_SURVIVED, "no new transaction commits", within_us, |world| {
            world.reference.commits.iter().take(world.received.csn() as usize).skip(before).any(|tx| tx.0 >= first)
        })
    }

    fn expect_term(&self, term: Option<u64>) -> CheckResult {
        ensure(self.term() == term, invariants::STABLE_LEADER, || {
            format!("term {term:?} was followed by {:?}", self.term())
        })
    }

    fn term(&self) -> Option<u64> {
        self.nodes[self.leader()?].leads.map(|term| term.0)
    }
}
