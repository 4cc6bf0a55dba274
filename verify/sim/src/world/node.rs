//! A simulated machine and the server on it: start, turns, shutdown and crashes.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use seriatim_core::{Published, Snapshot, WritePointer};
use seriatim_net::{ClusterStart, MemberId, Pipeline, StartError};
use seriatim_quorum::Term;
use seriatim_quorum::raft::{PROMISE, Raft};
use seriatim_wal::OpenError;

use crate::clock::{NodeClock, SimClock};
use crate::disk::{Disk, NodeStorage, Stalls, Torn};
use crate::hot_keys::HotKeyBug;
use crate::injected_bugs::SimHooks;
use crate::invariants;
use crate::knobs::{CLOCK_RATES, Knobs};
use crate::mutex::lock;
use crate::network::{Sent, SimNetwork, addresses};
use crate::peers::PeerNetwork;
use crate::probes::Probe;
use crate::queue::Event;
use crate::queue_checker::QueueChecker;
use crate::reply_monitor::PendingRequest;
use crate::violation::{CheckResult, ensure, violation};
use crate::workers::Workers;
use crate::world::World;

/// Well below the second by which the visibility bound lags anyway.
const RECLAIM_EVERY_US: u64 = 250_000;
/// Number of consecutive idle turns without a wait that counts as a busy loop.
const IDLE_TURNS_MAX: u32 = 2_000;
/// A little less than the time without a begin after which a sequencer with a feed rests.
const REST_AFTER: Duration = Duration::from_millis(4_500);
/// Duration of a write to a slow disk.
const SLOW_US: (u64, u64) = (1_800_000, 2_400_000);

/// A machine with its disk, its clock and, while it runs, its server.
pub(crate) struct Node {
    /// Index in the list of nodes.
    pub index: usize,
    pub disk: Arc<Mutex<Disk>>,
    pub stalls: Stalls,
    pub clock: NodeClock,
    /// The furthest that its wall clock has been ahead of true time.
    pub greatest_offset_ms: i64,
    /// This process has led, or has followed a leader that had logged its mark.
    pub has_logged_time: bool,
    pub server: Option<Server>,
    workers: Workers,
    pub queues: QueueChecker,
    /// Number of server starts.
    pub incarnation: u64,
    /// The member ID, or 0 while there is none.
    pub id: MemberId,
    start_as: ClusterStart,
    /// The member has joined the cluster, and cannot join again with this ID.
    pub was_member: bool,
    pub was_sent_state: bool,
    /// No turn runs before this time.
    pub busy_to_us: u64,
    /// Index of the last applied entry that the checker has seen.
    pub seen: u64,
    /// The term in which the member serves as leader.
    pub leads: Option<Term>,
    /// Time of the last message from another member.
    pub received_us: u64,
    /// The disk is full until this time.
    pub full_to_us: u64,
}

/// A running server process.
pub(crate) struct Server {
    pub pipeline: Pipeline<SimNetwork, NodeClock, NodeStorage, SimHooks>,
    pub peers: PeerNetwork,
    /// Open connections that have sent garbage.
    pub noisy: Vec<u64>,
    /// Time of the next turn. Other turns in the queue are stale.
    next_turn_us: u64,
    /// The next turn pauses after this many clock reads.
    pauses_after: Option<u64>,
    /// A graceful shutdown is in progress.
    is_stopping: bool,
    /// Consecutive idle turns without a wait.
    idle_turns: u32,
    /// When its replaced snapshots were last known to be reclaimed.
    reclaimed_us: u64,
    /// The number of transactions that it has begun, and the time by its own clock at which that number last grew.
    begun: (u64, Duration),
}

impl Server {
    /// Whether the server has begun nothing for so long that it may be resting, if it has a feed. Call it after each turn.
    fn is_long_unused(&mut self) -> bool {
        let (count, (now, _)) = (self.pipeline.counts().begun.get(), self.pipeline.inspect_queues());
        let (last_count, grown_at) = &mut self.begun;
        if std::mem::replace(last_count, count) != count {
            *grown_at = now;
        }
        now >= *grown_at + REST_AFTER
    }
}

/// The offset of a wrong wall clock: up to an hour either way, and one time in three up to three years.
fn wrong_clock_ms(rng: &mut fastrand::Rng) -> i64 {
    let ms = rng.i64(-3_600_000..3_600_000);
    if ms % 3 == 0 { ms * 3 * 365 * 24 } else { ms }
}

impl Node {
    /// A member has its own time, so that the others go on while it blocks. A standalone server has that of the world.
    pub fn new(index: usize, rng: &mut fastrand::Rng, knobs: &Knobs, world: &SimClock, workers: Workers) -> Node {
        let clock = if knobs.is_cluster() {
            let own = SimClock::new();
            own.step_wall_ms(if rng.u8(..4) == 0 { wrong_clock_ms(rng) } else { rng.i64(-200..200) });
            NodeClock::new(own, rng.u64(CLOCK_RATES.0..=CLOCK_RATES.1), rng.u64(..1 << 40))
        } else {
            NodeClock::new(world.clone(), 1_000, 0)
        };
        let mut disk = Disk::new(clock.process_time().clone(), rng.fork(), knobs.behavior);
        disk.may_grow = !knobs.is_cluster();
        Node {
            index,
            disk: Arc::new(Mutex::new(disk)),
            greatest_offset_ms: clock.process_time().stepped_ms(),
            has_logged_time: false,
            clock,
            stalls: Stalls::default(),
            server: None,
            workers,
            queues: QueueChecker::default(),
            incarnation: 0,
            id: 0,
            start_as: if index == 0 { ClusterStart::Founder } else { ClusterStart::Joiner },
            was_member: index == 0,
            was_sent_state: false,
            busy_to_us: 0,
            seen: 0,
            leads: None,
            received_us: 0,
            full_to_us: 0,
        }
    }

    /// The true time that the process has reached.
    pub fn time_us(&self) -> u64 {
        self.clock.process_time().now_us()
    }

    /// The member's Raft state, its published state, and the term in which it serves.
    pub fn inspect(&self) -> Option<(&Raft<NodeStorage>, &Published, Option<Term>)> {
        self.server.as_ref()?.pipeline.inspect_member()
    }

    pub fn describe(&self) -> String {
        let Some((member, _, serving_term)) = self.inspect() else {
            return format!("{} is {}", self.index, if self.server.is_some() { "up" } else { "down" });
        };
        let (committed, applied) = member.positions();
        let matched: Vec<_> = member.statuses().iter().map(|status| (status.member.id, status.matched)).collect();
        format!(
            "{} ({}) {:?} term {} serves {serving_term:?} committed {committed} applied {applied}, matched {matched:?}",
            self.index,
            self.id,
            member.standing(),
            member.term().0,
        )
    }
}

impl World {
    pub fn start(&mut self, index: usize) -> CheckResult {
        let now = self.now();
        let node = &mut self.nodes[index];
        if node.server.is_some() {
            return Ok(());
        }
        let process_time = node.clock.process_time().clone();
        process_time.advance_to(now);
        let mut network = SimNetwork::new(process_time.clone(), self.rng.fork(), node.disk.clone());
        network.short_timeout_ms = self.knobs.options.limits.short_timeout_ms;
        let mut options = self.knobs.options.clone();
        if let Some(cluster) = &mut options.cluster {
            cluster.birth = node.start_as;
            (cluster.clients, cluster.peers) = addresses(index);
        }
        if self.logged.as_ref().is_some_and(|logged| logged.knobs.history.is_some()) {
            lock(&node.disk).history.get_or_insert_default();
        }
        let storage = node.stalls.storage(node.disk.clone(), process_time.clone());
        let started = Pipeline::start(network, node.clock.clone(), storage, &options, self.knobs.limits.clone());
        node.has_logged_time = false;
        self.take_persisted(index)?;
        let (mut pipeline, report) = match started {
            Ok(started) => started,
            Err(error) => return self.not_started(index, &error),
        };
        let peers = PeerNetwork::new(process_time);
        if options.cluster.is_some() {
            pipeline.meet(Box::new(peers.clone()), &options).expect("simulated peers have no descriptor to register");
        }
        let mut feed_settings = self.logged.as_ref().map(|logged| logged.knobs.feed_settings()).unwrap_or_default();
        feed_settings.short_age_ms = Some(self.short_age_ms());
        let node = &mut self.nodes[index];
        pipeline.add_workers(node.workers.count);
        pipeline.set_feed_settings(feed_settings).expect("the knobs are in range");
        if HotKeyBug::ReservationIgnored.is_injected() {
            pipeline.set_reservation_max(std::time::Duration::ZERO);
        }
        node.id = pipeline.member_id().unwrap_or_default();
        node.seen = pipeline.inspect_member().map_or(0, |(member, ..)| member.positions().1);
        node.queues.end_run();
        node.incarnation += 1;
        node.busy_to_us = node.time_us();
        let (noisy, next_turn_us) = (Vec::new(), u64::MAX);
        node.server = Some(Server {
            pipeline,
            peers,
            noisy,
            next_turn_us,
            pauses_after: None,
            is_stopping: false,
            idle_turns: 0,
            reclaimed_us: 0,
            begun: (0, Duration::ZERO),
        });
        let is_promised = node.incarnation > 1 && now - node.received_us < PROMISE.as_micros() as u64;
        self.probes.hit_if(is_promised, Probe::RestartInPromise);
        self.probes.hit_if(lock(&node.disk).seen.recycled > 0, Probe::SegmentRecycled);
        self.probes.hit_if(report.notes.iter().any(|note| note.contains("was skipped")), Probe::ImagePassedOver);
        self.probes.hit_if(report.notes.iter().any(|note| note.contains("behind the last")), Probe::ClockBehind);
        self.probes.hit_if(report.image.is_some(), Probe::RecoveredFromImage);
        self.probes.hit_if(report.clean, Probe::CleanStart);
        let values = [("node", index as u64), ("id", node.id), ("commits", report.commits), ("open", report.open)];
        self.note("started", &values);
        self.disturbances.stepped_us = self.now();
        self.local_log.forget_damage();
        self.wake_server(index, (0, 10));
        Ok(())
    }

    fn not_started(&mut self, node: usize, error: &StartError) -> CheckResult {
        let disk = lock(&self.nodes[node].disk);
        let (has_failed, is_full) = (disk.has_failed, disk.behavior.capacity_bytes < u64::MAX);
        drop(disk);
        self.note("not started", &[("node", node as u64)]);
        self.start_later(node)?;
        let is_expected = match error {
            _ if !self.knobs.is_cluster() => self.follow_refused_start(error, has_failed),
            StartError::FirstGroup { .. } | StartError::Found(_) | StartError::Log(_) => is_full || has_failed,
            StartError::Open(OpenError::Io { .. }) => is_full || has_failed,
            _ => false,
        };
        self.probes.hit(Probe::NoRoomToStart);
        ensure(is_expected, invariants::FAILS_WITH_DISK, || {
            let cause = std::error::Error::source(error).map(|source| format!(": {source}")).unwrap_or_default();
            format!("node {node} failed to start: {error}{cause}")
        })
    }

    /// Clears the disk's failure after a process has ended, and schedules the next one.
    fn start_later(&mut self, node: usize) -> CheckResult {
        let at = self.within(self.knobs.faults.down_us).max(self.nodes[node].time_us());
        self.queue.push(at, Event::Start { node });
        if self.knobs.is_cluster() {
            lock(&self.nodes[node].disk).forget_failure();
            return Ok(());
        }
        self.record_last_write()
    }

    /// A standalone server's writes are durable once they are on its disk. A member's are not: see `check_member`.
    fn take_persisted(&mut self, node: usize) -> CheckResult {
        let persisted = lock(&self.nodes[node].disk).take_persisted();
        if self.knobs.is_cluster() { Ok(()) } else { persisted.into_iter().try_for_each(|write| self.persisted(write)) }
    }

    /// Schedules a turn between `from` and `to` µs from now.
    pub fn wake_server(&mut self, node: usize, delay_us: (u64, u64)) {
        let at = self.within(delay_us);
        self.turn_at(node, at);
    }

    fn turn_at(&mut self, node: usize, at: u64) {
        let Node { server: Some(server), busy_to_us, incarnation, .. } = &mut self.nodes[node] else { return };
        let at = at.max(*busy_to_us);
        if at < server.next_turn_us {
            server.next_turn_us = at;
            self.queue.push(at, Event::Turn { node, incarnation: *incarnation });
        }
    }

    /// Pauses the process until `to_us`: between two turns, or in the next turn after `clock_reads` clock reads.
    pub fn pause_server(&mut self, node: usize, clock_reads: Option<u64>, to_us: u64) {
        let Node { server: Some(server), busy_to_us, clock, .. } = &mut self.nodes[node] else { return };
        clock.process_time().advance_to(self.clock.now_us());
        *busy_to_us = to_us.max(*busy_to_us);
        (server.pauses_after, server.next_turn_us) = (clock_reads, u64::MAX);
        self.probes.hit(Probe::ServerFrozen);
        self.turn_at(node, to_us);
    }

    /// Chooses the duration of the writes that a server starts in its next turn. Some take no time: a process that is
    /// preempted after it has submitted a write finds the write complete within the same turn.
    fn choose_write_time(&mut self, node: usize) {
        lock(&self.nodes[node].disk).behavior.write_us = match self.now() < self.nodes[node].stalls.slow_to_us {
            true => SLOW_US,
            false if self.rng.u8(..) < self.knobs.instant_writes => (0, 0),
            false => self.knobs.behavior.write_us,
        };
    }

    pub fn turn(&mut self, index: usize, incarnation: u64, at: u64) -> CheckResult {
        let node = &self.nodes[index];
        if node.incarnation != incarnation || node.server.as_ref().is_none_or(|server| server.next_turn_us != at) {
            return Ok(());
        }
        self.choose_write_time(index);
        self.connect_during_election(index);
        // Sending to a process that is down fails at once.
        let down = self.nodes.iter().filter(|other| other.server.is_none()).map(|other| other.id).collect();
        let Node { server: Some(server), clock, disk, workers, .. } = &mut self.nodes[index] else { return Ok(()) };
        server.next_turn_us = u64::MAX;
        server.peers.set_down(down);
        if at >= server.reclaimed_us + RECLAIM_EVERY_US {
            seriatim_kit::wait_for_reclamation();
            server.reclaimed_us = at;
        }
        match server.pauses_after.take() {
            Some(clock_reads) => clock.pause_after(clock_reads, at),
            None => clock.process_time().advance_to(at),
        }
        // Jobs end even while their results are held back; one that stayed due would cause a turn each µs.
        lock(disk).complete_due();
        let (was_written, pipeline) = (lock(disk).is_written(), &mut server.pipeline);
        self.events += u64::from(was_written || pipeline.network().has_input());
        workers.run(pipeline, &mut self.probes);
        let result = if server.is_stopping { pipeline.leave() } else { pipeline.turn().map(|()| false) };
        let is_worker_due = workers.run(pipeline, &mut self.probes);
        clock.pause_after(0, 0);
        clock.process_time().advance_to(at);
        self.probes.hit_if(was_written && lock(disk).is_writing(), Probe::GroupOverlapped);
        self.trace.mix_bytes(&[1]);
        self.take_persisted(index)?;
        match result {
            Err(failure) => return self.failed(index, &failure),
            Ok(false) => self.check_turn(index)?,
            Ok(true) => {}
        }
        self.send_output(index)?;
        if matches!(result, Ok(true)) {
            return self.stopped(index);
        }
        if was_written && self.once_in(4) && self.leader() == Some(index) {
            self.check_bounds(index)?;
        }
        let Node { server: Some(server), clock, disk, busy_to_us, .. } = &mut self.nodes[index] else { return Ok(()) };
        let network = server.pipeline.network();
        let rest_us = if network.has_input() || is_worker_due { 1 } else { clock.to_real(network.poll_timeout) };
        let next_us = (*busy_to_us + rest_us).min(lock(disk).next_us().unwrap_or(u64::MAX)).max(*busy_to_us + 1);
        self.turn_at(index, next_us);
        Ok(())
    }

    /// Checks a server that goes on after its turn.
    fn check_turn(&mut self, index: usize) -> CheckResult {
        let Node { server: Some(server), disk, queues, leads, .. } = &mut self.nodes[index] else { return Ok(()) };
        ensure(!lock(disk).has_failed, invariants::FAILED, || format!("node {index} runs after a failed write"))?;
        // The queues end with the term in which their member leads.
        if server.pipeline.inspect_member().and_then(|(_, _, serving_term)| serving_term) != *leads {
            queues.end_run();
        }
        queues.check_turn(&mut server.pipeline, &mut self.probes)?;
        let may_rest = self.logged.is_some() && server.is_long_unused();
        let network = server.pipeline.network();
        if may_rest {
            // The first begin after a rest waits for a window, and so do the later requests of its connection.
            network.restart_waits();
        }
        let seen = std::mem::take(&mut network.seen);
        self.probes.add(Probe::WholeSnapshot, seen.whole_with_base);
        self.probes.add(Probe::SnapshotDelta, seen.deltas);
        self.probes.add(Probe::DigestChecked, seen.digests);
        self.probes.add(Probe::PartialRead, seen.partial_reads);
        // A leader's replies wait while it has no lease, and a turn stops reading a connection at each sliced frame.
        if !self.knobs.is_cluster()
            && !self.knobs.slices_commits
            && let Some((connection, PendingRequest { id, op, .. })) = network.overdue()
        {
            return violation(invariants::BEGIN, format!("request {id}, op {op}, of connection {connection} waits"));
        }
        let is_idle = network.poll_timeout.is_zero() && !network.has_input();
        server.idle_turns = if is_idle { server.idle_turns + 1 } else { 0 };
        ensure(server.idle_turns < IDLE_TURNS_MAX, invariants::NO_BUSY_LOOP, || {
            format!("node {index} ran {IDLE_TURNS_MAX} idle turns without waiting")
        })
    }

    /// Sends what the server wrote, at the time that its process has reached, after checking what it has applied.
    fn send_output(&mut self, index: usize) -> CheckResult {
        self.check_member(index)?;
        let node = &mut self.nodes[index];
        let left_us = node.time_us();
        node.busy_to_us = left_us;
        let Some(server) = &mut node.server else { return Ok(()) };
        let (sent, messages) = (server.pipeline.network().take_sent(), server.peers.take_sent());
        for Sent { connection, bytes, is_closed } in sent {
            if !bytes.is_empty() {
                self.send_to_client(connection, bytes, left_us);
            }
            if is_closed {
                self.close_at_client(connection, left_us + 1);
            }
        }
        self.send_to_peers(index, messages, left_us);
        Ok(())
    }

    /// Checks that a server had a reason to fail, and was silent from then on.
    fn failed(&mut self, index: usize, failure: &dyn std::fmt::Display) -> CheckResult {
        let Node { server: Some(server), disk, .. } = &mut self.nodes[index] else { return Ok(()) };
        let (has_failed, lacked_space) = {
            let disk = lock(disk);
            (disk.has_failed, disk.gave_up_for_space())
        };
        ensure(has_failed, invariants::FAILS_WITH_DISK, || format!("node {index} exited unexpectedly: {failure}"))?;
        ensure(!lacked_space || server.is_stopping, invariants::LIVE, || format!("a full disk ended node {index}"))?;
        let has_sent = server.pipeline.network().sent_after_failure;
        ensure(!has_sent, invariants::FAILED, || "replies were sent after a failed write".to_owned())?;
        self.note("failed", &[("node", index as u64)]);
        self.probes.hit(if self.knobs.is_cluster() { Probe::MemberFailed } else { Probe::WriteFailed });
        self.process_exited(index)
    }

    /// Starts a graceful shutdown.
    pub fn stop(&mut self, node: usize) {
        if let Some(server) = &mut self.nodes[node].server {
            server.is_stopping = true;
            self.wake_server(node, (0, 10));
        }
    }

    fn stopped(&mut self, node: usize) -> CheckResult {
        let Some(server) = &mut self.nodes[node].server else { return Ok(()) };
        server.pipeline.network().waits = true;
        let result = server.pipeline.stop();
        // The checker sees the groups written during shutdown only now, after the wait for the last replies.
        self.disturbances.extend_to(self.now());
        self.take_persisted(node)?;
        self.note("stopped", &[("node", node as u64)]);
        self.probes.hit(Probe::Stopped);
        self.send_output(node)?;
        match result {
            Ok(()) => self.process_exited(node),
            Err(failure) => self.failed(node, &failure),
        }
    }

    /// Crashes the machine. Unsynced writes may be lost.
    pub fn crash(&mut self, index: usize) -> CheckResult {
        let node @ Node { server: Some(_), .. } = &self.nodes[index] else { return Ok(()) };
        node.clock.process_time().advance_to(self.now());
        let torn = lock(&node.disk).crash();
        self.probes.hit(if torn == Torn::Idle { Probe::CrashIdle } else { Probe::CrashInWrite });
        self.probes.hit_if(torn == Torn::Part, Probe::Torn);
        self.probes.hit_if(torn == Torn::Whole, Probe::WholeUntold);
        self.probes.hit_if(node.leads.is_some(), Probe::LeaderCrashed);
        self.note("crash", &[("node", index as u64), ("torn", torn as u64)]);
        self.process_exited(index)
    }

    /// Schedules a crash just after the member's latest messages, followed by a quick restart.
    pub fn crash_shortly(&mut self, node: usize) {
        let at = self.now() + self.rng.u64(1..2_000);
        self.queue.push(at, Event::Crash { node, incarnation: self.nodes[node].incarnation });
    }

    pub fn crash_now(&mut self, node: usize, incarnation: u64) -> CheckResult {
        if self.nodes[node].incarnation == incarnation && self.nodes[node].server.is_some() {
            self.crash(node)?;
            let at = self.within((100, 20_000)).max(self.nodes[node].time_us());
            self.queue.push(at, Event::Start { node });
        }
        Ok(())
    }

    /// Kills the process; the machine keeps running.
    pub fn kill(&mut self, index: usize) -> CheckResult {
        let node @ Node { server: Some(_), .. } = &self.nodes[index] else { return Ok(()) };
        node.clock.process_time().advance_to(self.now());
        let is_late = lock(&node.disk).kill();
        self.note("killed", &[("node", index as u64), ("writing", is_late.into())]);
        self.probes.hit_if(is_late, Probe::LateWrite);
        self.process_exited(index)
    }

    /// Cleans up after the process has exited, and schedules a restart.
    fn process_exited(&mut self, node: usize) -> CheckResult {
        (self.nodes[node].server, self.nodes[node].leads) = (None, None);
        self.take_persisted(node)?;
        self.lose_connections(node);
        self.probes.hit_if(self.nodes.iter().all(|node| node.server.is_none()), Probe::AllDown);
        self.start_later(node)
    }

    /// Erases the data directory. The node restarts as a new member.
    pub fn wipe(&mut self, index: usize) -> CheckResult {
        self.note("wiped", &[("node", index as u64)]);
        if self.nodes[index].server.is_some() {
            self.process_exited(index)?;
        }
        let node = &mut self.nodes[index];
        *lock(&node.disk) = Disk::new(node.clock.process_time().clone(), self.rng.fork(), self.knobs.behavior);
        node.start_as = ClusterStart::Joiner;
        (node.id, node.was_member, node.was_sent_state, node.full_to_us) = (0, false, false, 0);
        Ok(())
    }

    /// The node that serves clients; of several, the one with the highest term.
    pub fn leader(&self) -> Option<usize> {
        let serves = |node: &&Node| node.server.is_some() && (node.leads.is_some() || !self.knobs.is_cluster());
        self.nodes.iter().filter(serves).max_by_key(|node| node.leads).map(|node| node.index)
    }

    /// Checks the visibility bound and the short bound of a node.
    fn check_bounds(&mut self, node: usize) -> CheckResult {
        let Some((visible, _)) = self.bounds(node) else { return Ok(()) };
        self.check_visible(visible)?;
        let short = self.nodes[node].server.as_mut().map(|server| server.pipeline.inspect_short_bound());
        short.map_or(Ok(()), |short| self.check_short(short))
    }

    /// The visibility bound, and a snapshot that shows which versions below it are committed. A process that is ahead
    /// of the world has not told them yet.
    pub fn bounds(&mut self, node: usize) -> Option<(WritePointer, Arc<Snapshot>)> {
        let is_ahead = self.nodes[node].time_us() > self.now();
        Some(self.nodes[node].server.as_mut().filter(|_| !is_ahead)?.pipeline.visibility_bound())
    }
}
