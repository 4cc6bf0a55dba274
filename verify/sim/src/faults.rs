//! Fault injection for a standalone server.

use seriatim_core::WRITES_WITHOUT_DEADLINE_MS;
use seriatim_wal::FileName;
use seriatim_wire::{Hello, Op, request};

use crate::client::Call;
use crate::disk::lock;
use crate::job::Job;
use crate::knobs::{Fault, pick};
use crate::log_reader::WrittenGroup;
use crate::probes::Probe;
use crate::queue::Event;
use crate::violation::CheckResult;
use crate::world::{Phase, World};

/// Operations for garbage requests: they neither end other clients' transactions nor begin transactions that stay open.
const NOISY_OPS: [Op; 7] = [Op::Commit, Op::Status, Op::Settle, Op::Snapshot, Op::Timestamps, Op::List, Op::Ping];

/// A flipped bit on the disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Damage {
    pub file: FileName,
    pub offset: u64,
    pub bit: u8,
    /// False if the bit is in the only usable image.
    pub leaves_image: bool,
}

/// Maximum duration of a suspension.
const SUSPEND_MS_MAX: u64 = 30 * 3_600_000;

/// A day, in ms.
const DAY_MS: i64 = 24 * 3_600_000;

impl World {
    pub fn inject_fault(&mut self) -> CheckResult {
        if self.phase == Phase::Liveness {
            return Ok(());
        }
        let at = self.within(self.knobs.fault_us);
        self.queue.push(at, Event::Fault);
        let now = self.now();
        if self.full_to_us > 0 {
            self.disturbed_to_us = self.disturbed_to_us.max(now);
        }
        if now >= self.full_to_us && self.full_to_us > 0 {
            self.full_to_us = 0;
            lock(&self.disk).behavior.capacity_bytes = u64::MAX;
            self.probes.hit_if(self.server.is_some(), Probe::DiskFullPassed);
        }
        let fault = pick(&mut self.rng, &self.knobs.faults);
        self.note("fault", &[("kind", fault as u64)]);
        match fault {
            Fault::Cut => {
                let client = self.rng.usize(..self.clients.len());
                if let Some(connection) = self.clients[client].connection() {
                    self.cut(connection);
                }
            }
            Fault::Die => {
                let client = self.rng.usize(..self.clients.len());
                self.replace_client(client);
            }
            Fault::Crash => self.crash()?,
            Fault::Kill => self.kill()?,
            Fault::Stop => self.stop()?,
            Fault::Stall => {
                // Less than one pointer window, or several.
                let stall_us = if self.once_in(4) { 5_000_000 } else { 300_000 };
                let to_us = now + self.rng.u64(1_000..stall_us);
                lock(&self.disk).behavior.stalled_to_us = to_us;
                self.disturbed_to_us = self.disturbed_to_us.max(to_us);
            }
            Fault::Fail => lock(&self.disk).behavior.fails_next = true,
            Fault::Fill => {
                let mut disk = lock(&self.disk);
                disk.behavior.capacity_bytes = disk.used_bytes();
                self.full_to_us = now + self.rng.u64(5_000..300_000);
                self.disturbed_to_us = self.disturbed_to_us.max(self.full_to_us);
            }
            Fault::StepClock => self.step_clock(),
            Fault::Image => {
                if let Some(server) = self.server.as_mut() {
                    server.pipeline.save_image_now();
                    self.probes.hit_if(lock(&self.disk).images().next().is_some(), Probe::ImageSaved);
                    self.wake_server((0, 100));
                }
            }
            Fault::Damage if self.once_in(3) => self.damage_image()?,
            Fault::Damage => self.damage()?,
            Fault::Noise => self.noise(),
            Fault::Freeze => {
                let to_us = now + self.rng.u64(1_000..2_000_000);
                self.disturbed_to_us = self.disturbed_to_us.max(to_us);
                if let Some(server) = self.server.as_mut() {
                    server.freeze_to(to_us);
                    self.probes.hit(Probe::ServerFrozen);
                    self.wake_server((0, 1));
                }
            }
            Fault::Suspend => self.suspend()?,
            Fault::Quiet => self.quiet_to_us = now + self.rng.u64(100_000..8_000_000),
        }
        Ok(())
    }

    /// Suspends all processes while the clocks advance. Store writes in flight complete first.
    fn suspend(&mut self) -> CheckResult {
        while let Some((write, _)) = self.writes_in_flight.first_key_value() {
            self.complete_write(*write)?;
        }
        self.clock.advance_to(self.now() + self.rng.u64(WRITES_WITHOUT_DEADLINE_MS..SUSPEND_MS_MAX) * 1_000);
        self.disturbed_to_us = self.disturbed_to_us.max(self.now());
        self.probes.hit(Probe::Night);
        self.note("suspended", &[]);
        Ok(())
    }

    fn step_clock(&mut self) {
        let ms = match self.rng.u8(..4) {
            0 => self.rng.i64(-50..50),
            1 => self.rng.i64(-9_000..9_000),
            2 => self.rng.i64(-600_000..600_000),
            _ => self.rng.i64(-3 * DAY_MS..9 * DAY_MS),
        };
        self.probes.hit_if(self.server.is_some() && ms.unsigned_abs() > seriatim_net::STEP_MS_MAX, Probe::ClockSlewed);
        self.clock.step_wall_ms(ms);
        self.stepped_us = self.now();
    }

    /// Crashes the server and flips a bit in a durable group other than the last.
    fn damage(&mut self) -> CheckResult {
        self.crash()?;
        if self.damaged.is_some() {
            return Ok(());
        }
        let count = self.persisted.len();
        let victim = self.rng.usize(..count.max(1));
        // Damage to the last group is indistinguishable from a torn write.
        let Some(persisted) = self.persisted.get(victim).filter(|_| victim + 1 < count) else { return Ok(()) };
        let mut disk = lock(&self.disk);
        let Some(group) = WrittenGroup::read(&persisted.bytes).filter(|_| disk.holds(persisted)) else { return Ok(()) };
        let at = self.rng.usize(group.header_at..group.end());
        let (segment, offset, bit) = (persisted.segment, persisted.offset + at as u64, self.rng.u8(..8));
        let file = FileName::Segment(segment);
        if disk.flip(file, offset, bit) {
            self.damaged = Some(Damage { file, offset, bit, leaves_image: true });
        }
        drop(disk);
        self.note("damaged", &[("segment", segment), ("offset", offset)]);
        Ok(())
    }

    /// Crashes the server and flips a bit in the newest image.
    fn damage_image(&mut self) -> CheckResult {
        self.crash()?;
        let mut disk = lock(&self.disk);
        // With `images_kept` at 1 an older image may still exist, but the log that follows it is gone.
        let leaves_image = disk.images().count() > 1 && self.knobs.options.log.images_kept > 1;
        let Some((file, length)) = disk.images().next_back().filter(|_| self.damaged.is_none()) else { return Ok(()) };
        let (offset, bit) = (self.rng.u64(..length as u64), self.rng.u8(..8));
        if disk.flip(file, offset, bit) {
            self.damaged = Some(Damage { file, offset, bit, leaves_image });
        }
        drop(disk);
        self.note("damaged an image", &[("offset", offset), ("others", leaves_image.into())]);
        Ok(())
    }

    /// Opens a connection that sends garbage, sometimes after an almost valid request.
    fn noise(&mut self) {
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
        self.last_connection += 1;
        let (connection, ends) = (self.last_connection, self.rng.bool());
        self.note("noise", &[("connection", connection), ("bytes", bytes.len() as u64)]);
        let Some(server) = self.server.as_mut() else { return };
        let network = server.pipeline.network();
        network.open(connection, 1 << 16);
        network.deliver(connection, &bytes);
        if ends {
            network.end(connection);
        } else {
            self.noisy.push(connection);
        }
        self.probes.hit(Probe::Noise);
        self.wake_server(self.knobs.turn_us);
    }

    /// Closes the connections that sent garbage.
    pub fn close_noisy(&mut self) {
        let Some(server) = self.server.as_mut() else { return };
        for connection in self.noisy.drain(..) {
            server.pipeline.network().end(connection);
        }
        self.wake_server(self.knobs.turn_us);
    }

    /// Restores the flipped bit.
    pub fn repair(&mut self) {
        if let Some(Damage { file, offset, bit, .. }) = self.damaged.take() {
            lock(&self.disk).flip(file, offset, bit);
        }
    }

    /// True after the final check. Once all workers are idle, starts applying leftover batches and then that check.
    pub fn is_finished(&mut self) -> Result<bool, crate::violation::Violation> {
        if self.is_done || !self.steps.is_multiple_of(32) {
            return Ok(self.is_done);
        }
        let all_idle = self.clients.iter().all(|client| client.workers.iter().all(|worker| worker.is_idle()));
        if all_idle && self.server.is_some() && self.open_transactions().next().is_none() {
            let left = self.unapplied_batches().next();
            match left {
                Some(tx) => self.last_call(Job::last_batches(), Call::Retry(tx)),
                None => self.last_call(Job::final_read(), Call::Snapshot),
            }
        }
        Ok(false)
    }
}
