//! The life cycle of the standalone server: start, turns, shutdown and crashes.

use std::sync::Arc;

use seriatim_core::{Snapshot, WritePointer};
use seriatim_net::{Pipeline, RecoveryReport, StartError};
use seriatim_wal::{FileName, OpenError};

use crate::clock::SimClock;
use crate::disk::{SimStorage, Torn, lock};
use crate::injected_bugs::SimHooks;
use crate::invariants;
use crate::log_reader::WrittenGroup;
use crate::network::{Sent, SimNetwork};
use crate::probes::Probe;
use crate::queue::Event;
use crate::reply_monitor::PendingRequest;
use crate::violation::{CheckResult, ensure, violation};
use crate::world::{Phase, World};

/// A running server process.
pub(crate) struct Server {
    pub pipeline: Pipeline<SimNetwork, SimClock, SimStorage, SimHooks>,
    /// Time of the next turn. Other turns in the queue are stale.
    next_turn_us: u64,
    /// Time of the disk event in the queue.
    disk_us: u64,
    /// The process is paused until this time.
    frozen_to_us: u64,
}

impl Server {
    /// Pauses the process until `at_us`.
    pub fn freeze_to(&mut self, at_us: u64) {
        self.frozen_to_us = at_us;
        // The turn that is in the queue would come too early.
        self.next_turn_us = u64::MAX;
    }
}

impl World {
    pub fn start(&mut self) -> CheckResult {
        if self.server.is_some() {
            return Ok(());
        }
        let mut network = SimNetwork::new(self.clock.clone(), self.rng.fork(), self.disk.clone());
        network.short_timeout_ms = self.knobs.options.limits.short_timeout_ms;
        let storage = SimStorage::new(self.disk.clone());
        let (options, limits) = (&self.knobs.options, self.knobs.limits.clone());
        let started = Pipeline::start(network, self.clock.clone(), storage, options, limits);
        self.take_persisted()?;
        match started {
            Ok((pipeline, report)) => self.started(pipeline, &report),
            Err(error) => self.not_started(&error),
        }
    }

    fn started(
        &mut self,
        mut pipeline: Pipeline<SimNetwork, SimClock, SimStorage, SimHooks>,
        report: &RecoveryReport,
    ) -> CheckResult {
        pipeline.add_workers(self.workers.count);
        self.queues.end_run();
        self.incarnation += 1;
        self.stepped_us = self.now();
        self.knobs.options.accept_clock = false;
        self.probes.hit_if(report.notes.iter().any(|note| note.contains("was skipped")), Probe::ImagePassedOver);
        self.damaged = None;
        let values = [
            ("incarnation", self.incarnation),
            ("open", report.open),
            ("commits", report.commits),
            ("clean", report.clean.into()),
        ];
        self.note("started", &values);
        self.probes.hit_if(report.image.is_some(), Probe::RecoveredFromImage);
        self.probes.hit_if(report.clean, Probe::CleanStart);
        self.probes.hit_if(report.notes.iter().any(|note| note.contains("behind the last")), Probe::ClockBehind);
        let recycled = lock(&self.disk).recycled;
        self.probes.hit_if(recycled > self.probes.count(Probe::SegmentRecycled), Probe::SegmentRecycled);
        self.server = Some(Server { pipeline, next_turn_us: u64::MAX, disk_us: u64::MAX, frozen_to_us: 0 });
        self.watch_disk();
        self.wake_server((0, 10));
        Ok(())
    }

    fn not_started(&mut self, error: &StartError) -> CheckResult {
        let has_failed = lock(&self.disk).has_failed;
        self.record_last_write()?;
        let is_full = |kind| matches!(kind, std::io::ErrorKind::StorageFull);
        match error {
            StartError::Open(OpenError::Missing { .. }) if self.damaged.is_some_and(|damage| !damage.leaves_image) => {
                self.note("no image is left", &[]);
                self.probes.hit(Probe::OnlyImageDamaged);
                self.repair();
            }
            StartError::Open(OpenError::Corrupt { .. }) if self.damaged.is_some() => {
                self.note("damage refused", &[]);
                self.probes.hit(Probe::DamageRefused);
                self.repair();
            }
            // A damaged group without a successor looks unfinished, and only the image that covers it shows the loss.
            StartError::Open(OpenError::Missing { last, .. })
                if self.damaged.is_some_and(|damage| matches!(damage.file, FileName::Segment(_)))
                    && lock(&self.disk).images().any(|(image, _)| image == FileName::Image(last.0)) =>
            {
                self.note("damage refused", &[]);
                self.repair();
            }
            StartError::ClockAhead { .. } => {
                self.note("clock refused", &[]);
                self.probes.hit(Probe::ClockAheadRefused);
                self.knobs.options.accept_clock = true;
            }
            StartError::FirstGroup { .. } => {
                self.note("no disk space to start", &[]);
                self.probes.hit(Probe::FirstGroupRefused);
            }
            StartError::Open(OpenError::Io { source, .. }) if is_full(source.kind()) => {
                self.probes.hit(Probe::FirstGroupRefused);
            }
            StartError::Open(OpenError::Io { .. }) if has_failed => {
                self.note("failed at its copy", &[]);
                self.probes.hit(Probe::CopyFailed);
            }
            StartError::Log(_) => self.note("failed at its first group", &[]),
            error => {
                let cause = std::error::Error::source(error).map(|source| format!(": {source}")).unwrap_or_default();
                return violation(invariants::DURABLE, format!("the server failed to start: {error}{cause}"));
            }
        }
        let at = self.within(self.knobs.down_us);
        self.queue.push(at, Event::Start);
        Ok(())
    }

    /// Notes the write that a process left in doubt. A disk that has failed often fails the next start as well.
    fn record_last_write(&mut self) -> CheckResult {
        let one_in = if lock(&self.disk).has_failed { 3 } else { 12 };
        let in_doubt = lock(&self.disk).forget_failure();
        lock(&self.disk).behavior.fails_next = self.phase == Phase::Safety && self.once_in(one_in);
        // A copy is not a second in-doubt write: only its original matters.
        self.record_in_doubt(
            in_doubt.filter(|write| !WrittenGroup::read(&write.bytes).is_some_and(|group| group.is_copy)),
        )
    }

    /// Schedules a turn between `from` and `to` µs from now.
    pub fn wake_server(&mut self, (from, to): (u64, u64)) {
        let at = self.now() + self.rng.u64(from..=to.max(from));
        let incarnation = self.incarnation;
        let Some(server) = self.server.as_mut() else { return };
        let at = at.max(server.frozen_to_us);
        if at < server.next_turn_us {
            server.next_turn_us = at;
            self.queue.push(at, Event::Turn { incarnation });
        }
    }

    /// Schedules an event for the disk's next completion.
    pub fn watch_disk(&mut self) {
        let next = lock(&self.disk).next_us().unwrap_or(u64::MAX);
        let incarnation = self.incarnation;
        let Some(server) = self.server.as_mut() else { return };
        if next != u64::MAX && next != server.disk_us {
            server.disk_us = next;
            self.queue.push(next, Event::Disk { incarnation });
        }
    }

    pub fn turn(&mut self, incarnation: u64, at: u64) -> CheckResult {
        let is_due = |server: &&mut Server| server.next_turn_us == at;
        let Some(server) = self.server.as_mut().filter(|_| incarnation == self.incarnation).filter(is_due) else {
            return Ok(());
        };
        server.next_turn_us = u64::MAX;
        let was_written = lock(&self.disk).is_written();
        self.events += u64::from(was_written || server.pipeline.network().has_input());
        self.workers.run(&mut server.pipeline, &mut self.probes);
        let result = server.pipeline.turn();
        let is_worker_due = self.workers.run(&mut server.pipeline, &mut self.probes);
        let queues_checked = self.queues.check_turn(&mut server.pipeline, &mut self.probes);
        let sent = server.pipeline.network().take_sent();
        let overdue = server.pipeline.network().overdue();
        let sent_after_failure = server.pipeline.network().sent_after_failure;
        let seen = std::mem::take(&mut server.pipeline.network().seen);
        let (poll_timeout, has_input) = (server.pipeline.network().poll_timeout, server.pipeline.network().has_input());
        self.trace.mix_bytes(&[1]);
        self.take_persisted()?;
        let is_writing = lock(&self.disk).is_writing();
        let has_failed = lock(&self.disk).has_failed;
        self.probes.hit_if(was_written && is_writing, Probe::GroupOverlapped);
        if let Err(failure) = result {
            ensure(has_failed, invariants::DURABLE, || format!("the server exited unexpectedly: {failure}"))?;
            ensure(!lock(&self.disk).gave_up_for_space(), invariants::LIVE, || {
                "a full disk ended the server".to_owned()
            })?;
            ensure(!sent_after_failure, invariants::FAILED, || "replies were sent after a failed write".to_owned())?;
            self.note("server failed", &[("incarnation", self.incarnation)]);
            self.probes.hit(Probe::WriteFailed);
            return self.server_gone();
        }
        ensure(!has_failed, invariants::FAILED, || "the server keeps running after a failed write".to_owned())?;
        queues_checked?;
        if let Some((connection, PendingRequest { id, op, .. })) = overdue {
            return violation(
                invariants::BEGIN,
                format!("request {id} with op {op} of connection {connection} is not answered"),
            );
        }
        self.probes.add(Probe::WholeSnapshot, seen.whole_with_base);
        self.probes.add(Probe::SnapshotDelta, seen.deltas);
        self.probes.add(Probe::DigestChecked, seen.digests);
        self.probes.add(Probe::PartialRead, seen.partial_reads);
        self.take_sent(sent);
        self.watch_disk();
        if was_written && self.once_in(4) {
            let bounds = self.bounds();
            bounds.iter().try_for_each(|bounds| self.check_bound(bounds))?;
        }
        let rest_us = if has_input || is_worker_due {
            1
        } else {
            u64::try_from(poll_timeout.as_micros()).unwrap_or(50_000).max(1)
        };
        self.wake_server((rest_us, rest_us));
        Ok(())
    }

    fn take_sent(&mut self, sent: Vec<Sent>) {
        for Sent { connection, bytes, is_closed } in sent {
            if !bytes.is_empty() {
                self.send_to_client(connection, bytes);
            }
            if is_closed {
                self.close_at_client(connection, 1);
            }
        }
    }

    /// Shuts the server down gracefully.
    pub fn stop(&mut self) -> CheckResult {
        let Some(server) = self.server.as_mut() else { return Ok(()) };
        server.pipeline.network().waits = true;
        let result = server.pipeline.stop();
        let sent = server.pipeline.network().take_sent();
        let sent_after_failure = server.pipeline.network().sent_after_failure;
        // The checker sees the groups written during shutdown only now, after the wait for the last replies.
        self.disturbed_to_us = self.disturbed_to_us.max(self.now());
        self.take_persisted()?;
        self.note("stopped", &[("incarnation", self.incarnation)]);
        if let Err(failure) = result {
            ensure(lock(&self.disk).has_failed, invariants::DURABLE, || format!("shutdown failed: {failure}"))?;
            ensure(!sent_after_failure, invariants::FAILED, || "replies were sent after a failed write".to_owned())?;
        }
        self.take_sent(sent);
        self.server_gone()
    }

    /// Crashes the machine. Unsynced writes may be lost.
    pub fn crash(&mut self) -> CheckResult {
        if self.server.is_none() {
            return Ok(());
        }
        let torn = lock(&self.disk).crash();
        self.note("crash", &[("incarnation", self.incarnation), ("torn", torn as u64)]);
        self.probes.hit(if torn == Torn::Idle { Probe::CrashIdle } else { Probe::CrashInWrite });
        self.server_gone()
    }

    /// Kills the process; the machine keeps running.
    pub fn kill(&mut self) -> CheckResult {
        if self.server.is_none() {
            return Ok(());
        }
        let is_late = lock(&self.disk).kill();
        self.note("killed", &[("incarnation", self.incarnation), ("writing", is_late.into())]);
        self.probes.hit_if(is_late, Probe::LateWrite);
        self.server_gone()
    }

    /// Cleans up after the process has exited, and schedules a restart.
    fn server_gone(&mut self) -> CheckResult {
        self.server = None;
        self.take_persisted()?;
        self.record_last_write()?;
        for client in 0..self.clients.len() {
            if let Some(connection) = self.clients[client].connection() {
                let late_us = if self.once_in(8) { 300_000 } else { 3_000 };
                let delay_us = self.rng.u64(..late_us);
                self.close_at_client(connection, delay_us);
            }
        }
        let at = self.within(self.knobs.down_us);
        self.queue.push(at, Event::Start);
        Ok(())
    }

    /// The bounds for garbage collection, if the server is running.
    pub fn bounds(&mut self) -> Option<Bounds> {
        let (visible, snapshot) = self.server.as_mut()?.pipeline.visibility_bound();
        Some(Bounds { visible, snapshot })
    }
}

/// The visibility bound, and a snapshot that shows which versions below it are committed.
pub(crate) struct Bounds {
    pub visible: WritePointer,
    pub snapshot: Arc<Snapshot>,
}
