//! Network partitions between members, and between members and clients.

use crate::job::Role;
use crate::probes::Probe;
use crate::queue::Event;
use crate::world::{Phase, World};

/// The current network partition.
#[derive(Default)]
pub(crate) struct Partition {
    /// Blocked directions, as (sender, receiver).
    cut: Vec<(usize, usize)>,
    /// Pairs of a client and a node that it cannot reach.
    blocked_clients: Vec<(usize, usize)>,
    generation: u64,
    /// A follower that receives nothing, and so will run for election as soon as the partition heals.
    next_candidate: Option<usize>,
}

impl Partition {
    pub fn connects(&self, from: usize, to: usize) -> bool {
        !self.cut.contains(&(from, to))
    }

    pub fn is_blocked(&self, client: usize, node: usize) -> bool {
        self.blocked_clients.contains(&(client, node))
    }
}

impl World {
    /// Partitions the network in a random shape.
    pub fn start_partition(&mut self, node: usize) {
        let count = self.nodes.len();
        let all = || (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
        let (shape, sides) = (self.rng.u8(..6), self.rng.u64(..));
        let (other, is_left) = (self.rng.usize(..count), |node: usize| sides >> node & 1 == 0);
        if self.nodes[node].leads.is_some() && self.rng.bool() {
            return self.isolate_leader(node);
        }
        self.cluster.partition.blocked_clients.clear();
        self.cluster.partition.next_candidate =
            (self.nodes[node].leads.is_none() && (shape == 0 || shape == 3)).then_some(node);
        self.cluster.partition.cut = match shape {
            0 => {
                self.probes.hit(Probe::OneAway);
                all().filter(|(from, to)| *from == node || *to == node).collect()
            }
            1 => {
                self.probes.hit(Probe::Halves);
                all().filter(|(from, to)| is_left(*from) != is_left(*to)).collect()
            }
            2 => {
                self.probes.hit(Probe::OneIsNotHeard);
                all().filter(|(from, _)| *from == node).collect()
            }
            3 => {
                self.probes.hit(Probe::OneHearsNobody);
                all().filter(|(_, to)| *to == node).collect()
            }
            4 => {
                self.probes.hit(Probe::TwoApart);
                vec![(node, other), (other, node)]
            }
            _ => {
                self.probes.hit(Probe::Hidden);
                self.block_clients(node, |_| true);
                Vec::new()
            }
        };
        let at = self.within(self.knobs.faults.partition_us);
        self.heal_partition_at(at);
    }

    pub fn heal_partition_at(&mut self, at: u64) {
        self.cluster.partition.generation += 1;
        self.queue.push(at, Event::HealPartition { generation: self.cluster.partition.generation });
    }

    /// Cuts a leader off from the other members and from writers. Readers still reach it while the others find a new
    /// leader.
    pub fn isolate_leader(&mut self, leader: usize) {
        self.note("leader isolated", &[("node", leader as u64)]);
        self.probes.hit(Probe::Usurped);
        let others = (0..self.nodes.len()).filter(|other| *other != leader);
        self.cluster.partition.cut = others.flat_map(|other| [(leader, other), (other, leader)]).collect();
        self.block_clients(leader, |role| role == Role::Writer);
        let at = self.within((600_000, 2_500_000));
        self.heal_partition_at(at);
    }

    /// Makes a node unreachable for the selected clients.
    pub fn block_clients(&mut self, node: usize, is_selected: impl Fn(Role) -> bool) {
        let blocked_clients: Vec<usize> =
            (0..self.clients.len()).filter(|client| is_selected(self.clients[*client].role)).collect();
        self.cluster.partition.blocked_clients = blocked_clients.iter().map(|client| (*client, node)).collect();
        for client in blocked_clients {
            if let Some(connection) = self.clients[client].connection_to(node) {
                self.cut(connection);
            }
        }
    }

    pub fn heal_partition(&mut self, generation: u64) {
        if self.cluster.partition.generation != generation {
            return;
        }
        self.cluster.partition.cut.clear();
        self.cluster.partition.blocked_clients.clear();
        let (next_candidate, leader) = (self.cluster.partition.next_candidate.take(), self.leader());
        if let (Some(next_candidate), Some(leader), Phase::Safety) = (next_candidate, leader, self.phase) {
            self.isolate_leader(leader);
            let others: Vec<_> =
                (0..self.nodes.len()).filter(|other| ![next_candidate, leader].contains(other)).collect();
            if self.rng.bool() {
                others.into_iter().for_each(|other| self.crash_shortly(other));
            }
        }
    }
}
