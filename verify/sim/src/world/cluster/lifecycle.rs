//! The sizes that the cluster goes through in every run, and clients that connect during elections.
//!
//! The founder serves alone and is restarted. The cluster then grows to at least three voters, shrinks to one or two, and
//! ends at the size that was asked for. Stages that the faults leave no time for follow when the faults are over.

use std::collections::VecDeque;

use seriatim_quorum::raft::Standing;

use super::REDUNDANT;
use crate::knobs::Knobs;
use crate::network::Arrival;
use crate::violation::CheckResult;
use crate::world::{Phase, World};

/// The operator's plan.
#[derive(Default)]
pub(super) struct Lifecycle {
    /// The number of voters that the operator is working towards.
    pub size: usize,
    /// Later sizes, each with the earliest time for it.
    next: VecDeque<(u64, usize)>,
    /// Restarts of the lone founder that are still to come.
    restarts: u8,
}

impl Lifecycle {
    pub fn draw(rng: &mut fastrand::Rng, knobs: &Knobs, nodes: usize, now_us: u64) -> Lifecycle {
        let at = |percent: u64| now_us + knobs.faults.from_us + knobs.faults.lasts_us * percent / 100;
        // Most of the faults hit the size that was asked for.
        let next = match nodes {
            REDUNDANT.. => vec![(0, nodes), (at(rng.u64(60..100)), rng.usize(1..REDUNDANT)), (0, nodes)],
            _ => {
                let grows = rng.u64(..70);
                vec![(0, nodes), (at(grows), REDUNDANT), (at(grows + 25), nodes)]
            }
        };
        Lifecycle { size: 1, next: next.into(), restarts: rng.u8(1..=2) }
    }

    pub fn is_over(&self) -> bool {
        self.next.is_empty()
    }
}

impl World {
    /// Goes on to the next stage if the current one is complete.
    pub fn advance_lifecycle(&mut self) -> CheckResult {
        let Some(&(at_us, size)) = self.cluster.lifecycle.next.front() else { return Ok(()) };
        let is_early = self.phase == Phase::Safety && self.now() < at_us;
        if is_early || self.received.csn() == 0 || !self.is_complete() {
            return Ok(());
        }
        let Some(leader) = self.leader() else { return Ok(()) };
        if self.cluster.lifecycle.restarts > 0 {
            self.cluster.lifecycle.restarts -= 1;
            return self.crash_now(leader, self.nodes[leader].incarnation);
        }
        self.note("resize", &[("voters", size as u64)]);
        self.cluster.lifecycle.size = size;
        self.cluster.lifecycle.next.pop_front();
        Ok(())
    }

    /// Sometimes opens a connection to a member that is elected and does not serve yet, just before its turn. That state
    /// lasts a few turns, which clients that pause between their attempts hardly ever hit.
    pub fn connect_during_election(&mut self, node: usize) {
        let Some((member, _, None)) = self.nodes[node].inspect() else { return };
        if matches!(member.standing(), Standing::Follows(_)) || self.rng.bool() {
            return;
        }
        if let Some(client) = self.clients.iter().position(|client| client.connection().is_none()) {
            return self.connect_to(client, node);
        }
        // A load balancer's health check: it connects and closes.
        let connection = self.connections.next_id();
        self.arrive(node, connection, Arrival::Opened(1 << 16));
        self.arrive(node, connection, Arrival::End);
    }
}
