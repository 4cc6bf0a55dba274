//! Hung and slow disks, and the liveness checks that apply to them.
//!
//! Such disks are among the random faults, where only safety can be checked. In addition each run ends with one scenario
//! in which nothing else fails and the disk does not recover until the cluster has reacted.

use std::sync::{Arc, Mutex, PoisonError};

use seriatim_quorum::raft::Standing;
use seriatim_wal::{Stall, Stallable, Wait};
use seriatim_wire::{Alarm, AlarmInfo, Alarms};

use super::checker::Reported;
use super::lifecycle::REDUNDANT;
use super::node::Node;
use super::{Cluster, LIVENESS_US};
use crate::disk::{SimStorage, lock};
use crate::invariants;
use crate::violation::{CheckResult, ensure};

/// Duration of a write to a slow disk.
const SLOW_US: (u64, u64) = (1_800_000, 2_400_000);
/// Limit from the start of a stall until another member serves, and again until a new transaction has committed.
const REACTION_US: u64 = 4_000_000;
/// Time after which the pointer window from before the disks became slow is used up.
const WINDOW_USED_US: u64 = 6_000_000;

/// The storage of a simulated member.
pub(super) type MemberStorage = Stallable<SimStorage>;

/// The stalls of one disk. Times are in µs.
#[derive(Default)]
pub(super) struct Stalls {
    /// The part that hangs, and until when. Shared with the storage.
    hang: Arc<Mutex<Option<(Stall, u64)>>>,
    pub slow_to_us: u64,
}

impl Stalls {
    pub fn hang(&self, part: Stall, to_us: u64) {
        *self.hang.lock().unwrap_or_else(PoisonError::into_inner) = Some((part, to_us));
    }

    pub fn end(&mut self) {
        self.hang(Stall::Writes, 0);
        self.slow_to_us = 0;
    }
}

impl Node {
    /// The storage for a new process. Its blocking calls pass: no other event could end the hang during one.
    pub fn storage(&self) -> MemberStorage {
        let (hang, clock) = (self.stalls.hang.clone(), self.clock.process_time().clone());
        Stallable::new(SimStorage::new(self.disk.clone()), move |asked, wait| {
            let hang = *hang.lock().unwrap_or_else(PoisonError::into_inner);
            wait == Wait::No && hang.is_some_and(|(part, to_us)| part == asked && clock.now_us() < to_us)
        })
    }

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

impl Cluster {
    /// Chooses the duration of the writes that a member starts in its next turn. Some take no time: a process that is
    /// preempted after it has submitted a write finds the write complete within the same turn.
    pub fn choose_write_time(&mut self, node: usize) {
        let write_us = match self.now() < self.nodes[node].stalls.slow_to_us {
            true => SLOW_US,
            false if self.rng.u8(..) < self.knobs.instant_writes => (0, 0),
            false => self.knobs.behavior.write_us,
        };
        lock(&self.nodes[node].disk).behavior.write_us = write_us;
    }

    /// Runs one scenario on a healthy cluster, under load.
    pub fn check_stalls(&mut self) -> CheckResult {
        self.knobs.down_us = (1_000, 20_000);
        self.knobs.think_us = (20_000, 200_000);
        self.set_load(true);
        let has_space = |cluster: &Cluster| !cluster.nodes.iter().any(|node| node.has_alarm(Alarm::DiskFull.into()));
        self.run_until(invariants::LIVE, "a member with free space reports a full disk", LIVENESS_US, has_space)?;
        // Delayed messages and admin operations from the time of the faults may still change the leader.
        self.run_until(invariants::LIVE, "no stable leader", LIVENESS_US, |cluster| {
            cluster.now() > cluster.disturbed_to_us + REACTION_US / 2
                && cluster.is_complete()
                && cluster.leader().is_some()
        })?;
        let leader = self.leader().expect("it was just awaited");
        let scenario = self.rng.u8(..8);
        self.note("stall scenario", &[("kind", scenario.into()), ("leader", leader as u64)]);
        match scenario {
            0 => self.all_disks_slow(leader)?,
            1 => {
                self.nodes[leader].stalls.hang(Stall::Jobs, u64::MAX);
                let is_stuck = |cluster: &Cluster| cluster.nodes[leader].waits_for_segment();
                self.run_until(invariants::LIVE, "the prepared segments are not used up", LIVENESS_US, is_stuck)?;
                self.expect_reaction(leader)?;
            }
            2 if self.lifecycle.size >= REDUNDANT => {
                self.crash(leader);
                let elected = |cluster: &Cluster| cluster.nodes.iter().position(Node::is_elected);
                self.run_until(invariants::LIVE, "no election", LIVENESS_US, |cluster| elected(cluster).is_some())?;
                let next = elected(self).expect("it was just awaited");
                self.nodes[next].stalls.hang(Stall::Writes, u64::MAX);
                self.expect_reaction(next)?;
            }
            _ => {
                let is_follower = |node: &Node| node.index != leader && self.members.1.get(node.id).is_some();
                let victim = self.nodes.iter().position(is_follower).filter(|_| scenario == 3).unwrap_or(leader);
                match self.rng.bool() {
                    true => self.nodes[victim].stalls.hang(Stall::Writes, u64::MAX),
                    false => self.nodes[victim].stalls.slow_to_us = u64::MAX,
                }
                self.expect_reaction(victim)?;
            }
        }
        self.nodes.iter_mut().for_each(|node| node.stalls.end());
        self.set_load(false);
        let is_quiet = |cluster: &Cluster| !cluster.nodes.iter().any(Node::reports_stall);
        self.run_until(invariants::STALL_REPORTED, "the alarm outlasts the stall", LIVENESS_US, is_quiet)
    }

    /// Checks the cluster's reaction after one member's disk has stalled.
    fn expect_reaction(&mut self, victim: usize) -> CheckResult {
        let has_spare = self.lifecycle.size >= REDUNDANT;
        if has_spare {
            let is_replaced = |cluster: &Cluster| cluster.leader().is_some_and(|leader| leader != victim);
            self.run_until(invariants::STALL_SURVIVED, "no other member serves", REACTION_US, is_replaced)?;
        }
        let term = self.term();
        self.run_until(invariants::STALL_REPORTED, "no alarm", REACTION_US, |cluster| {
            cluster.nodes[victim].reports_stall()
        })?;
        self.run_for(REACTION_US / 2)?;
        if has_spare {
            // A client whose connection died silently notices at its timeout.
            self.expect_commit(REACTION_US + self.knobs.call_us)?;
        }
        self.expect_term(term)
    }

    fn all_disks_slow(&mut self, leader: usize) -> CheckResult {
        self.nodes.iter_mut().for_each(|node| node.stalls.slow_to_us = u64::MAX);
        self.knobs.call_us = 15_000_000;
        if self.rng.bool() {
            self.crash(leader);
            self.run_until(invariants::STALL_SURVIVED, "no member serves", LIVENESS_US, |cluster| {
                cluster.leader().is_some()
            })?;
        }
        let term = self.term();
        self.run_for(WINDOW_USED_US)?;
        self.expect_commit(LIVENESS_US)?;
        self.expect_term(term)
    }

    /// A transaction has to begin and commit within this time.
    fn expect_commit(&mut self, within_us: u64) -> CheckResult {
        let first = self.checker.issued_pointer + 1;
        self.run_until(invariants::STALL_SURVIVED, "no new transaction commits", within_us, |cluster| {
            cluster.checker.txs.range(first..).any(|(_, known)| matches!(known.reported, Reported::Committed(_)))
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

    fn run_for(&mut self, time_us: u64) -> CheckResult {
        let end_us = self.now() + time_us;
        while self.now() < end_us {
            self.step()?;
        }
        Ok(())
    }

    /// Under load clients keep committing; without it each commits once more.
    fn set_load(&mut self, has_load: bool) {
        self.has_load = has_load;
        for client in 0..self.clients.len() {
            self.clients[client].has_finished = false;
            if self.clients[client].is_idle() {
                self.idle(client);
            }
        }
    }
}
