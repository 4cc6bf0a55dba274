//! Fault injection for a cluster: crashes, pauses, partitions, disk and clock faults.

use seriatim_wal::Stall;

use super::clients::Client;
use super::knobs::Fault;
use super::lifecycle::REDUNDANT;
use super::{Cluster, Event};
use crate::disk::lock;
use crate::injected_bugs::{Bug, is_injected};
use crate::knobs::pick;
use crate::probes::Probe;
use crate::violation::CheckResult;
use crate::world::Phase;

/// Clock reads in a turn before the member reads client requests: two at the start, one after receiving peer messages.
const CLOCK_READS_BEFORE_REQUESTS: u64 = 3;

/// The current network partition.
#[derive(Default)]
pub(super) struct Partition {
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

impl Cluster {
    pub fn inject_fault(&mut self) -> CheckResult {
        if self.phase == Phase::Liveness {
            return Ok(());
        }
        let (now, at) = (self.now(), self.within(self.knobs.fault_us));
        self.queue.push(at, Event::Fault);
        self.free_disk_space(now);
        let fault = pick(&mut self.rng, &self.knobs.faults);
        // Most faults hit the leader.
        let node = match self.leader() {
            Some(leader) if !self.once_in(3) => leader,
            _ => self.rng.usize(..self.nodes.len()),
        };
        let leads = self.nodes[node].leads.is_some();
        self.note("fault", &[("kind", fault as u64), ("node", node as u64)]);
        match fault {
            Fault::Crash => self.crash(node),
            Fault::CrashMany => {
                let spared = if self.rng.bool() { None } else { Some(node) };
                (0..self.nodes.len()).filter(|other| Some(*other) != spared).for_each(|other| self.crash(other));
                self.probes.hit_if(spared.is_none(), Probe::AllCrashed);
            }
            Fault::Kill => self.kill(node),
            Fault::Stop => self.stop_member(node),
            Fault::Partition => self.start_partition(node),
            Fault::Pause | Fault::PauseInTurn => {
                let to_us = self.within(self.knobs.pause_us);
                let reads_max = if self.once_in(3) { 16 } else { 4 };
                let clock_reads = if fault == Fault::PauseInTurn { Some(self.rng.u64(1..reads_max)) } else { None };
                // Only one point in a turn exposes this bug, and a random pause would hit it one time in four.
                let clock_reads =
                    clock_reads.map(
                        |clock_reads| if is_injected(Bug::OldLook) { CLOCK_READS_BEFORE_REQUESTS } else { clock_reads },
                    );
                if leads && clock_reads.is_some() {
                    self.block_clients(node, Client::is_writer);
                    self.heal_partition_at(to_us);
                    self.nodes[node].clock.process_time().advance_to(now);
                    self.ping_from_readers(node, to_us);
                }
                self.pause(node, clock_reads, to_us);
                self.probes.hit_if(leads && clock_reads.is_some(), Probe::LeaderSlept);
                self.probes.hit_if(leads && to_us - now > 1_000_000, Probe::LeaderSleptLong);
            }
            Fault::Stall => {
                let longest_us = if self.once_in(4) { 5_000_000 } else { 500_000 };
                let to_us = self.within((1_000, longest_us));
                lock(&self.nodes[node].disk).behavior.stalled_to_us = to_us;
                self.probes.hit_if(leads, Probe::LeaderStalled);
            }
            Fault::Hang => {
                let part = if self.once_in(3) { Stall::Jobs } else { Stall::Writes };
                let to_us = self.within((800_000, 4_000_000));
                self.nodes[node].stalls.hang(part, to_us);
            }
            Fault::Slow => self.nodes[node].stalls.slow_to_us = self.within((100_000, 5_000_000)),
            Fault::Fill => {
                self.nodes[node].full_to_us = now + self.rng.u64(10_000..2_000_000);
                let mut disk = lock(&self.nodes[node].disk);
                disk.behavior.capacity_bytes = disk.used_bytes();
                drop(disk);
                self.probes.hit_if(leads, Probe::LeaderFull);
            }
            Fault::Fail => lock(&self.nodes[node].disk).behavior.fails_next = true,
            Fault::StepClock => {
                let ms = if self.rng.bool() { self.rng.i64(-9_000..9_000) } else { self.rng.i64(-600_000..600_000) };
                self.nodes[node].clock.process_time().step_wall_ms(ms);
            }
            Fault::Image => {
                if let Some(server) = &mut self.nodes[node].server {
                    server.pipeline.save_image_now();
                }
            }
            Fault::Cut => {
                let client = self.rng.usize(..self.clients.len());
                if let Some(connection) = self.clients[client].connection() {
                    self.close_at_client(connection, now);
                    self.close_connection(connection);
                }
            }
            Fault::LoseDirectory => {
                // One at a time: losing two directories may lose committed entries. With fewer than three voters each
                // directory is part of every majority, and only `cluster recover` or a backup helps.
                if self.lifecycle.size >= REDUNDANT && self.is_complete() && !self.is_removing {
                    self.wipe(node);
                    self.probes.hit(Probe::DirectoryLost);
                }
            }
        }
        Ok(())
    }

    fn free_disk_space(&mut self, now: u64) {
        for node in &mut self.nodes {
            if node.full_to_us > 0 && now >= node.full_to_us {
                node.full_to_us = 0;
                lock(&node.disk).behavior.capacity_bytes = u64::MAX;
            }
        }
    }

    /// Partitions the network in a random shape.
    fn start_partition(&mut self, node: usize) {
        let count = self.nodes.len();
        let all = || (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
        let (shape, sides) = (self.rng.u8(..6), self.rng.u64(..));
        let (other, is_left) = (self.rng.usize(..count), |node: usize| sides >> node & 1 == 0);
        if self.nodes[node].leads.is_some() && self.rng.bool() {
            return self.isolate_leader(node);
        }
        self.partition.blocked_clients.clear();
        self.partition.next_candidate =
            Some(node).filter(|_| self.nodes[node].leads.is_none() && (shape == 0 || shape == 3));
        self.partition.cut = match shape {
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
        let at = self.within(self.knobs.partition_us);
        self.heal_partition_at(at);
    }

    fn heal_partition_at(&mut self, at: u64) {
        self.partition.generation += 1;
        self.queue.push(at, Event::HealPartition { generation: self.partition.generation });
    }

    /// Cuts a leader off from the other members and from writers. Readers still reach it while the others find a new
    /// leader.
    pub fn isolate_leader(&mut self, leader: usize) {
        self.note("leader isolated", &[("node", leader as u64)]);
        self.probes.hit(Probe::Usurped);
        let others = (0..self.nodes.len()).filter(|other| *other != leader);
        self.partition.cut = others.flat_map(|other| [(leader, other), (other, leader)]).collect();
        self.block_clients(leader, Client::is_writer);
        let at = self.within((600_000, 2_500_000));
        self.heal_partition_at(at);
    }

    /// Makes a node unreachable for the selected clients.
    fn block_clients(&mut self, node: usize, is_selected: impl Fn(&Client) -> bool) {
        let blocked_clients: Vec<usize> =
            (0..self.clients.len()).filter(|client| is_selected(&self.clients[*client])).collect();
        self.partition.blocked_clients = blocked_clients.iter().map(|client| (*client, node)).collect();
        for client in blocked_clients {
            self.cut_from(client, node);
        }
    }

    pub fn heal_partition(&mut self, generation: u64) {
        if self.partition.generation != generation {
            return;
        }
        self.partition.cut.clear();
        self.partition.blocked_clients.clear();
        let (next_candidate, leader) = (self.partition.next_candidate.take(), self.leader());
        if let (Some(next_candidate), Some(leader), Phase::Safety) = (next_candidate, leader, self.phase) {
            self.isolate_leader(leader);
            let others: Vec<_> =
                (0..self.nodes.len()).filter(|other| ![next_candidate, leader].contains(other)).collect();
            if self.rng.bool() {
                others.into_iter().for_each(|other| self.crash_shortly(other));
            }
        }
    }

    /// Ends all faults and starts the liveness phase.
    pub fn heal(&mut self) {
        self.note("healed", &[]);
        self.phase = Phase::Liveness;
        self.disturbed_to_us = self.now();
        self.partition = Default::default();
        self.knobs.switch_one_in = 1_000;
        (self.knobs.lost, self.knobs.slow, self.knobs.duplicated) = (0, 0, 0);
        (self.knobs.net_us, self.knobs.think_us, self.knobs.manage_us) = ((20, 500), (100, 50_000), (1_000, 200_000));
        self.knobs.call_us = self.knobs.call_us.max(2_000_000);
        self.free_disk_space(u64::MAX);
        for node in &mut self.nodes {
            node.stalls.end();
            let mut disk = lock(&node.disk);
            self.disturbed_to_us = self.disturbed_to_us.max(disk.next_us().unwrap_or(0)).max(node.busy_to_us);
            disk.behavior.fails_next = false;
            disk.behavior.stalled_to_us = 0;
            disk.behavior.write_us = (50, 500);
        }
        self.knobs.behavior = lock(&self.nodes[0].disk).behavior;
        for client in 0..self.clients.len() {
            if self.clients[client].is_idle() {
                self.idle(client);
            }
        }
    }
}
