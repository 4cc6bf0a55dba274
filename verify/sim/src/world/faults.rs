//! Fault injection: crashes, pauses, and faults of disks, clocks, connections and clients.

use seriatim_core::WRITES_WITHOUT_DEADLINE_MS;
use seriatim_wal::Stall;
use seriatim_wire::{Hello, Op, request};

use crate::injected_bugs::{Bug, is_injected};
use crate::job::Role;
use crate::knobs::{Fault, pick};
use crate::mutex::lock;
use crate::network::Arrival;
use crate::probes::Probe;
use crate::queue::Event;
use crate::violation::CheckResult;
use crate::world::{Phase, World};

/// Operations for garbage requests: they neither end other clients' transactions nor begin transactions that stay open.
const NOISY_OPS: [Op; 7] = [Op::Commit, Op::Status, Op::Settle, Op::Snapshot, Op::Timestamps, Op::List, Op::Ping];

/// Clock reads in a turn before the member reads client requests: two at the start, one after receiving peer messages.
const CLOCK_READS_BEFORE_REQUESTS: u64 = 3;

/// Maximum duration of a suspension.
const SUSPEND_MS_MAX: u64 = 30 * 3_600_000;

/// A day, in ms.
const DAY_MS: i64 = 24 * 3_600_000;

/// The times of faults that excuse or hold up something.
#[derive(Default)]
pub(crate) struct Disturbances {
    /// End of the latest disk or server fault, possibly in the future, or the time of the last change of leader.
    pub until_us: u64,
    /// Time of the last server start or clock step, after which the pointer window must catch up.
    pub stepped_us: u64,
    /// Workers start no job until this time.
    pub quiet_to_us: u64,
}

impl Disturbances {
    pub fn extend_to(&mut self, at_us: u64) {
        self.until_us = self.until_us.max(at_us);
    }
}

impl World {
    pub fn inject_fault(&mut self) -> CheckResult {
        if self.phase != Phase::Safety {
            return Ok(());
        }
        let (now, at) = (self.now(), self.within(self.knobs.faults.every_us));
        self.queue.push(at, Event::Fault);
        self.free_disk_space(now);
        let fault = pick(&mut self.rng, &self.knobs.faults.weights);
        // Most faults hit the leader.
        let node = match self.leader() {
            Some(leader) if !self.once_in(3) => leader,
            _ => self.rng.usize(..self.nodes.len()),
        };
        let (client, leads) = (self.rng.usize(..self.clients.len()), self.nodes[node].leads.is_some());
        self.note("fault", &[("kind", fault as u64), ("node", node as u64)]);
        match fault {
            Fault::Cut => self.clients[client].connection().into_iter().for_each(|connection| self.cut(connection)),
            Fault::Die => self.replace_client(client),
            Fault::Crash => self.crash(node)?,
            Fault::CrashMany => {
                let spared = self.rng.bool().then_some(node);
                (0..self.nodes.len()).filter(|other| Some(*other) != spared).try_for_each(|other| self.crash(other))?;
                self.probes.hit_if(spared.is_none(), Probe::AllCrashed);
            }
            Fault::Kill => self.kill(node)?,
            Fault::Stop => self.stop(node),
            Fault::Partition => self.start_partition(node),
            Fault::Pause | Fault::PauseInTurn => {
                let to_us = self.within(self.knobs.faults.pause_us);
                let clock_reads = (fault == Fault::PauseInTurn).then(|| self.prepare_pause_in_turn(node, to_us));
                self.pause_server(node, clock_reads, to_us);
                self.disturbances.extend_to(to_us);
                self.probes.hit_if(leads && to_us - now > 1_000_000, Probe::LeaderSleptLong);
            }
            Fault::Freeze => self.plan_freeze(node),
            Fault::Stall => {
                // Less than one pointer window, or several.
                let longest_us = if self.once_in(4) { 5_000_000 } else { 300_000 };
                let to_us = self.within((1_000, longest_us));
                lock(&self.nodes[node].disk).behavior.stalled_to_us = to_us;
                self.disturbances.extend_to(to_us);
                self.probes.hit_if(leads, Probe::LeaderStalled);
            }
            Fault::Hang => {
                let part = if self.once_in(3) { Stall::Jobs } else { Stall::Writes };
                let to_us = self.within((800_000, 4_000_000));
                self.nodes[node].stalls.hang(part, to_us);
            }
            Fault::Slow => self.nodes[node].stalls.slow_to_us = self.within((100_000, 5_000_000)),
            Fault::Fill => {
                self.nodes[node].full_to_us = self.within((5_000, 3 * self.knobs.faults.down_us.1));
                let mut disk = lock(&self.nodes[node].disk);
                disk.behavior.capacity_bytes = disk.used_bytes();
                self.disturbances.extend_to(self.nodes[node].full_to_us);
                self.probes.hit_if(leads, Probe::LeaderFull);
            }
            Fault::Fail => lock(&self.nodes[node].disk).behavior.fails_next = true,
            Fault::StepClock => self.step_clock(node),
            Fault::Image => {
                if let Some(server) = &mut self.nodes[node].server {
                    server.pipeline.save_image_now();
                    self.probes.hit_if(lock(&self.nodes[node].disk).images().next().is_some(), Probe::ImageSaved);
                    self.wake_server(node, (0, 100));
                }
            }
            Fault::Damage if self.once_in(3) => self.damage_image()?,
            Fault::Damage => self.damage()?,
            Fault::LoseDirectory => self.lose_directory(node)?,
            Fault::Noise => self.noise(node),
            Fault::Suspend => self.suspend()?,
            Fault::Quiet => self.disturbances.quiet_to_us = self.within((100_000, 8_000_000)),
        }
        Ok(())
    }

    fn free_disk_space(&mut self, at_us: u64) {
        for node in self.nodes.iter_mut().filter(|node| node.full_to_us > 0) {
            self.disturbances.extend_to(self.clock.now_us());
            if at_us >= node.full_to_us {
                node.full_to_us = 0;
                lock(&node.disk).behavior.capacity_bytes = u64::MAX;
                self.probes.hit_if(node.server.is_some() && self.phase == Phase::Safety, Probe::DiskFullPassed);
            }
        }
    }

    /// Returns the clock read at which the node pauses.
    fn prepare_pause_in_turn(&mut self, node: usize, to_us: u64) -> u64 {
        if self.nodes[node].leads.is_some() {
            self.leave_leader_with_readers(node, to_us);
            self.probes.hit(Probe::LeaderSlept);
        }
        let reads_max = if self.once_in(3) { 16 } else { 4 };
        // Only one point in a turn exposes this bug, and a random pause would hit it one time in four.
        if is_injected(Bug::OldLook) { CLOCK_READS_BEFORE_REQUESTS } else { self.rng.u64(1..reads_max) }
    }

    /// Keeps the writers from a leader that is about to pause until `to_us`. The readers' requests arrive meanwhile.
    pub fn leave_leader_with_readers(&mut self, node: usize, to_us: u64) {
        self.block_clients(node, |role| role == Role::Writer);
        self.heal_partition_at(to_us);
        self.nodes[node].clock.process_time().advance_to(self.now());
        self.ping_from_readers(node, to_us);
    }

    /// Suspends all processes while the clocks advance. Store writes in flight complete first.
    fn suspend(&mut self) -> CheckResult {
        let delayed: Vec<u64> = self.store.delayed().map(|(number, ..)| number).collect();
        delayed.into_iter().try_for_each(|write| self.complete_write(write))?;
        self.clock.advance_to(self.now() + self.rng.u64(WRITES_WITHOUT_DEADLINE_MS..SUSPEND_MS_MAX) * 1_000);
        self.disturbances.extend_to(self.now());
        self.probes.hit(Probe::Night);
        self.note("suspended", &[]);
        Ok(())
    }

    fn step_clock(&mut self, node: usize) {
        let ms = match self.rng.u8(..4) {
            0 => self.rng.i64(-50..50),
            1 => self.rng.i64(-9_000..9_000),
            2 => self.rng.i64(-600_000..600_000),
            _ => self.rng.i64(-3 * DAY_MS..9 * DAY_MS),
        };
        let node = &mut self.nodes[node];
        self.probes.hit_if(node.server.is_some() && ms.unsigned_abs() > seriatim_net::STEP_MS_MAX, Probe::ClockSlewed);
        node.clock.process_time().step_wall_ms(ms);
        node.greatest_offset_ms = node.greatest_offset_ms.max(node.clock.process_time().stepped_ms());
        self.time_ceiling.allow_small_step();
        self.disturbances.stepped_us = self.now();
    }

    /// Opens a connection that sends garbage, sometimes after an almost valid request.
    fn noise(&mut self, node: usize) {
        let mut bytes = Vec::new();
        if self.rng.bool() {
            Hello::new(self.rng.u64(1..)).encode(&mut bytes, 1);
            let op = NOISY_OPS[self.rng.usize(..NOISY_OPS.len())];
            let body: Vec<u8> = (0..self.rng.usize(..40)).map(|_| self.rng.u8(..)).collect();
            request::with_body(&mut bytes, op, 2, &body);
            if self.once_in(3) {
                let index = self.rng.usize(..bytes.len());
                // Changing the opcode could produce an admin operation.
                if bytes[index] != op as u8 {
                    bytes[index] ^= 1 << self.rng.u8(..3);
                }
            }
        }
        bytes.extend((0..self.rng.usize(..200)).map(|_| self.rng.u8(128..)));
        let connection = self.connections.next_id();
        self.note("noise", &[("connection", connection), ("bytes", bytes.len() as u64)]);
        self.arrive(node, connection, Arrival::Opened(1 << 16));
        self.arrive(node, connection, Arrival::Bytes(bytes));
        if self.rng.bool() {
            self.arrive(node, connection, Arrival::End);
        } else if let Some(server) = &mut self.nodes[node].server {
            server.noisy.push(connection);
            self.probes.hit(Probe::Noise);
        }
    }

    /// Ends all faults and starts the liveness phase.
    pub fn heal(&mut self) {
        self.note("healed", &[]);
        self.phase = Phase::Liveness;
        self.disturbances.quiet_to_us = 0;
        self.cluster.partition = Default::default();
        let (net, work) = (&mut self.knobs.net, &mut self.knobs.work);
        (net.lost, net.slow, net.duplicated, net.delay_us) = (0, 0, 0, (20, 500));
        // A member's clients find out by a timeout that its machine is gone.
        work.call_us = if self.knobs.options.cluster.is_some() { 2_000_000 } else { 10_000_000 };
        work.manage_us = (1_000, 200_000);
        // The final read has to end before its snapshot expires.
        work.think_us.1 = work.think_us.1.min(5_000);
        self.knobs.behavior.write_us = (50, 500);
        self.free_disk_space(u64::MAX);
        self.repair();
        for index in 0..self.nodes.len() {
            let node = &mut self.nodes[index];
            node.stalls.end();
            let mut disk = lock(&node.disk);
            disk.behavior = self.knobs.behavior;
            self.disturbances.extend_to(disk.next_us().unwrap_or(0));
            drop(disk);
            for connection in node.server.as_mut().map(|server| std::mem::take(&mut server.noisy)).unwrap_or_default() {
                self.arrive(index, connection, Arrival::End);
            }
        }
    }
}
