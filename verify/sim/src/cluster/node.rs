//! A simulated machine and the member on it: start, turns, shutdown and crashes.

use std::sync::{Arc, Mutex};

use seriatim_core::Published;
use seriatim_net::{ClusterStart, MemberId, Pipeline, StartError};
use seriatim_quorum::Term;
use seriatim_quorum::raft::{PROMISE, Raft};
use seriatim_wal::OpenError;
use xxhash_rust::xxh3::xxh3_64;

use super::clock::MemberClock;
use super::knobs::Knobs;
use super::peer_network::PeerNetwork;
use super::stalls::{MemberStorage, Stalls};
use super::{Cluster, Event};
use crate::disk::{Disk, Torn, lock};
use crate::injected_bugs::SimHooks;
use crate::invariants;
use crate::network::{Sent, SimNetwork};
use crate::probes::Probe;
use crate::queue_checker::QueueChecker;
use crate::violation::{CheckResult, ensure, violation};

/// Entries between state comparisons, before and after index `LATER`.
const STATE_EVERY: u64 = 3;
const STATE_EVERY_LATER: u64 = 24;
const LATER: u64 = 300;

/// Number of consecutive idle turns without a wait that counts as a busy loop.
const IDLE_TURNS_MAX: u32 = 2_000;

/// A machine with its disk, its clock and, while it runs, its server.
pub(super) struct Node {
    /// Index in the list of nodes.
    pub index: usize,
    pub disk: Arc<Mutex<Disk>>,
    pub stalls: Stalls,
    pub clock: MemberClock,
    pub server: Option<Server>,
    pub queues: QueueChecker,
    /// Number of server starts.
    pub incarnation: u64,
    /// The member ID, or 0 while there is none.
    pub id: MemberId,
    start_as: ClusterStart,
    /// The member has joined the cluster, and cannot join again with this ID.
    pub was_member: bool,
    pub was_sent_state: bool,
    /// Time of the next turn. Other turns in the queue are stale.
    next_turn_us: u64,
    /// No turn runs before this time.
    pub busy_to_us: u64,
    /// The next turn pauses after this many clock reads.
    pauses_after: Option<u64>,
    /// A graceful shutdown is in progress.
    is_stopping: bool,
    /// Index of the last applied entry that the checker has seen.
    pub seen: u64,
    /// The term in which the member serves as leader.
    pub leads: Option<Term>,
    /// Time of the last message from another member.
    pub received_us: u64,
    /// The disk is full until this time.
    pub full_to_us: u64,
    /// Consecutive idle turns without a wait.
    idle_turns: u32,
}

/// A running server process.
pub(super) struct Server {
    pub pipeline: Pipeline<SimNetwork, MemberClock, MemberStorage, SimHooks>,
    pub peer_network: PeerNetwork,
}

impl Node {
    pub fn new(index: usize, rng: &mut fastrand::Rng, knobs: &Knobs) -> Node {
        let wall_off_ms = if rng.u8(..4) == 0 { rng.i64(-3_600_000..3_600_000) } else { rng.i64(-200..200) };
        let clock = MemberClock::new(rng.u64(900..=1_100), rng.u64(..1 << 40), wall_off_ms);
        let disk = Disk::new(clock.process_time().clone(), rng.fork(), knobs.behavior);
        Node {
            index,
            disk: Arc::new(Mutex::new(disk)),
            clock,
            stalls: Stalls::default(),
            server: None,
            queues: QueueChecker::default(),
            incarnation: 0,
            id: 0,
            start_as: if index == 0 { ClusterStart::Founder } else { ClusterStart::Joiner },
            was_member: index == 0,
            was_sent_state: false,
            next_turn_us: u64::MAX,
            busy_to_us: 0,
            pauses_after: None,
            is_stopping: false,
            seen: 0,
            leads: None,
            received_us: 0,
            full_to_us: 0,
            idle_turns: 0,
        }
    }

    /// The member's Raft state, its published state, and the term in which it serves.
    pub fn inspect(&self) -> Option<(&Raft<MemberStorage>, &Published, Option<Term>)> {
        self.server.as_ref()?.pipeline.inspect_member()
    }

    /// A node's client address and peer address.
    pub fn addresses(node: usize) -> (String, String) {
        (format!("n{node}:7600"), format!("n{node}:7602"))
    }

    /// The node that has this address.
    pub fn of_address(address: &str) -> Option<usize> {
        address.strip_prefix('n')?.split_once(':')?.0.parse().ok()
    }

    pub fn describe(&self) -> String {
        let Some((member, _, serving_term)) = self.inspect() else { return format!("{} is down", self.index) };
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

impl Cluster {
    pub fn start(&mut self, node: usize) -> CheckResult {
        let now = self.now();
        let member = &mut self.nodes[node];
        if member.server.is_some() {
            return Ok(());
        }
        let process_time = member.clock.process_time().clone();
        process_time.advance_to(now);
        let mut network = SimNetwork::new(process_time.clone(), self.rng.fork(), member.disk.clone());
        network.short_timeout_ms = self.knobs.options.limits.short_timeout_ms;
        let mut options = self.knobs.options.clone();
        if let Some(cluster) = &mut options.cluster {
            cluster.birth = member.start_as;
            (cluster.clients, cluster.peers) = Node::addresses(node);
        }
        let storage = member.storage();
        let started = Pipeline::start(network, member.clock.clone(), storage, &options, self.knobs.limits.clone());
        let (mut pipeline, report) = match started {
            Ok(started) => started,
            Err(error) => return self.not_started(node, &error),
        };
        let peer_network = PeerNetwork::new(process_time.clone());
        pipeline
            .meet(Box::new(peer_network.clone()), &options)
            .expect("the simulated network has no descriptor to register");
        pipeline.add_workers(self.workers.count);
        let received_ago_us = now - member.received_us;
        member.id = pipeline.member_id().unwrap_or_default();
        member.queues.end_run();
        member.incarnation += 1;
        member.server = Some(Server { pipeline, peer_network });
        (member.seen, member.leads, member.is_stopping, member.pauses_after) = (0, None, false, None);
        (member.next_turn_us, member.busy_to_us) = (u64::MAX, process_time.now_us());
        let incarnation = member.incarnation;
        if let Some((member, ..)) = self.nodes[node].inspect() {
            self.nodes[node].seen = member.positions().1;
        }
        self.starts += 1;
        self.probes.hit_if(incarnation > 1 && received_ago_us < PROMISE.as_micros() as u64, Probe::RestartInPromise);
        let id = self.nodes[node].id;
        self.note(
            "started",
            &[("node", node as u64), ("incarnation", incarnation), ("commits", report.commits), ("id", id)],
        );
        self.wake_member(node, (0, 10));
        Ok(())
    }

    fn not_started(&mut self, node: usize, error: &StartError) -> CheckResult {
        let mut disk = lock(&self.nodes[node].disk);
        let is_full = disk.behavior.capacity_bytes < u64::MAX;
        let may_fail = is_full || disk.has_failed;
        disk.forget_failure();
        disk.take_persisted();
        drop(disk);
        let is_disk = matches!(
            error,
            StartError::FirstGroup { .. }
                | StartError::Found(_)
                | StartError::Log(_)
                | StartError::Open(OpenError::Io { .. })
        );
        if !is_disk || !may_fail {
            let cause = std::error::Error::source(error).map(|source| format!(": {source}")).unwrap_or_default();
            return violation(invariants::FAILS_WITH_DISK, format!("member {node} failed to start: {error}{cause}"));
        }
        self.note("not started", &[("node", node as u64)]);
        self.probes.hit(Probe::NoRoomToStart);
        self.start_later(node);
        Ok(())
    }

    fn start_later(&mut self, node: usize) {
        let at = self.within(self.knobs.down_us).max(self.nodes[node].clock.process_time().now_us());
        self.queue.push(at, Event::Start { node });
    }

    /// Schedules a turn between `from` and `to` µs from now.
    pub fn wake_member(&mut self, node: usize, (from, to): (u64, u64)) {
        let at = self.now() + self.rng.u64(from..=to.max(from));
        self.turn_at(node, at);
    }

    fn turn_at(&mut self, node: usize, at: u64) {
        let member = &mut self.nodes[node];
        let at = at.max(member.busy_to_us);
        if member.server.is_some() && at < member.next_turn_us {
            member.next_turn_us = at;
            self.queue.push(at, Event::Turn { node, incarnation: member.incarnation });
        }
    }

    /// Pauses the process until `to_us`: between two turns, or in the next turn after `clock_reads` clock reads.
    pub fn pause(&mut self, node: usize, clock_reads: Option<u64>, to_us: u64) {
        let now = self.now();
        let member = &mut self.nodes[node];
        member.clock.process_time().advance_to(now);
        member.busy_to_us = member.busy_to_us.max(to_us);
        member.pauses_after = clock_reads;
        member.next_turn_us = u64::MAX;
        self.turn_at(node, to_us);
    }

    pub fn turn(&mut self, node: usize, incarnation: u64, at: u64) -> CheckResult {
        if (self.nodes[node].incarnation, self.nodes[node].next_turn_us) != (incarnation, at) {
            return Ok(());
        }
        self.choose_write_time(node);
        self.connect_during_election(node)?;
        // Sending to a process that is down fails at once.
        let down = self.nodes.iter().filter(|other| other.server.is_none()).map(|other| other.id).collect();
        let member = &mut self.nodes[node];
        let Some(server) = member.server.as_mut() else { return Ok(()) };
        member.next_turn_us = u64::MAX;
        server.peer_network.set_down(down);
        match member.pauses_after.take() {
            Some(clock_reads) => member.clock.pause_after(clock_reads, at),
            None => member.clock.process_time().advance_to(at),
        }
        // Jobs end even while their results are held back; one that stayed due would cause a turn each µs.
        lock(&member.disk).complete_due();
        self.workers.run(&mut server.pipeline, &mut self.probes);
        let is_over = if member.is_stopping { server.pipeline.leave() } else { server.pipeline.turn().map(|()| false) };
        let is_worker_due = self.workers.run(&mut server.pipeline, &mut self.probes);
        // The queues end with the term in which their member leads.
        let leads = server.pipeline.inspect_member().and_then(|(_, _, serving_term)| serving_term);
        if leads != member.leads {
            member.queues.end_run();
        }
        let queues_checked = member.queues.check_turn(&mut server.pipeline, &mut self.probes);
        // Messages leave at the time that the process has reached.
        member.clock.pause_after(0, 0);
        member.clock.process_time().advance_to(at);
        let left_us = member.clock.process_time().now_us();
        member.busy_to_us = left_us;
        let (sent, messages) = (server.pipeline.network().take_sent(), server.peer_network.take_sent());
        let (poll_timeout, has_input) = (server.pipeline.network().poll_timeout, server.pipeline.network().has_input());
        let mut disk = lock(&member.disk);
        disk.take_persisted();
        let (has_failed, disk_us) = (disk.has_failed, disk.next_us().unwrap_or(u64::MAX));
        drop(disk);
        member.idle_turns = if poll_timeout.is_zero() && !has_input { member.idle_turns + 1 } else { 0 };
        ensure(member.idle_turns < IDLE_TURNS_MAX, invariants::NO_BUSY_LOOP, || {
            format!("member {node} ran {IDLE_TURNS_MAX} idle turns without waiting")
        })?;
        let rest_us = if has_input || is_worker_due { 1 } else { member.clock.to_real(poll_timeout).max(1) };
        let is_over = match is_over {
            Ok(is_over) => is_over,
            Err(failure) => {
                ensure(has_failed, invariants::FAILS_WITH_DISK, || {
                    format!("member {node} exited unexpectedly: {failure}")
                })?;
                self.note("failed", &[("node", node as u64)]);
                self.probes.hit(Probe::MemberFailed);
                self.process_exited(node);
                return Ok(());
            }
        };
        ensure(!has_failed, invariants::FAILS_WITH_DISK, || {
            format!("member {node} keeps running after a failed write")
        })?;
        queues_checked?;
        self.check_node(node)?;
        self.take_sent(sent, left_us);
        self.send_to_peers(node, messages, left_us);
        if is_over {
            return self.stopped(node);
        }
        self.turn_at(node, (left_us + rest_us).min(disk_us.max(left_us + 1)));
        Ok(())
    }

    fn take_sent(&mut self, sent: Vec<Sent>, at_us: u64) {
        for Sent { connection, bytes, is_closed } in sent {
            if !bytes.is_empty() {
                self.send_to_client(connection, bytes, at_us);
            }
            if is_closed {
                self.close_at_client(connection, at_us);
            }
        }
    }

    /// Checks the member's leadership and its newly applied entries.
    fn check_node(&mut self, node: usize) -> CheckResult {
        let member = &self.nodes[node];
        let Some((raft, published, serving_term)) = member.inspect() else { return Ok(()) };
        if let Some(serving_term) = serving_term {
            self.checker.check_leader(serving_term.0, member.id)?;
        }
        let applied = raft.positions().1;
        for index in member.seen + 1..=applied {
            // A member that received a state transfer lacks the earlier entries.
            if let Some((term, data)) = raft.entry(index) {
                self.checker.check_entry(node, index, term, data, &mut self.probes)?;
            }
        }
        if let Some(serving_term) = serving_term {
            self.checker.check_mark(serving_term.0, published.boot())?;
        }
        let state_every = if applied < LATER { STATE_EVERY } else { STATE_EVERY_LATER };
        if applied > member.seen && applied.is_multiple_of(state_every) {
            self.checker.check_state(node, applied, xxh3_64(&published.save_image()))?;
        }
        if applied > self.members.0 {
            self.members = (applied, raft.members().clone());
        }
        let (before, is_new) = (member.leads, member.leads != serving_term);
        let term = raft.term().0;
        let member = &mut self.nodes[node];
        (member.seen, member.leads) = (applied.max(member.seen), serving_term);
        if is_new {
            self.disturbed_to_us = self.disturbed_to_us.max(self.now());
            self.note(
                "leads",
                &[
                    ("node", node as u64),
                    ("serves", serving_term.map_or(0, |serving_term| serving_term.0)),
                    ("term", term),
                ],
            );
            self.probes.hit_if(before.is_some(), Probe::Deposed);
            let leaders = self.nodes.iter().filter(|other| other.server.is_some() && other.leads.is_some()).count();
            self.probes.hit_if(serving_term.is_some() && leaders > 1, Probe::TwoLead);
            self.probes
                .hit_if(serving_term.is_some() && self.now() - self.led_us > 5_000_000, Probe::LongWithoutLeader);
        }
        if serving_term.is_some() {
            self.led_us = self.now();
        }
        Ok(())
    }

    /// Starts a graceful shutdown.
    pub fn stop_member(&mut self, node: usize) {
        if self.nodes[node].server.is_some() {
            self.note("stopping", &[("node", node as u64)]);
            self.nodes[node].is_stopping = true;
            self.wake_member(node, (0, 10));
        }
    }

    fn stopped(&mut self, node: usize) -> CheckResult {
        let member = &mut self.nodes[node];
        let Some(server) = member.server.as_mut() else { return Ok(()) };
        server.pipeline.network().waits = true;
        let result = server.pipeline.stop();
        let sent = server.pipeline.network().take_sent();
        let has_failed = lock(&member.disk).has_failed;
        if let Err(failure) = result {
            ensure(has_failed, invariants::FAILS_WITH_DISK, || format!("shutdown failed: {failure}"))?;
        }
        let at_us = member.clock.process_time().now_us();
        self.note("stopped", &[("node", node as u64)]);
        self.check_node(node)?;
        self.probes.hit(Probe::Stopped);
        self.take_sent(sent, at_us);
        self.process_exited(node);
        Ok(())
    }

    /// Crashes the machine. Unsynced writes may be lost.
    pub fn crash(&mut self, node: usize) {
        let now = self.now();
        let member = &mut self.nodes[node];
        if member.server.is_none() {
            return;
        }
        member.clock.process_time().advance_to(now);
        let torn = lock(&member.disk).crash();
        let led = member.leads.is_some();
        self.note("crash", &[("node", node as u64), ("torn", torn as u64)]);
        self.probes.hit_if(torn == Torn::Part, Probe::Torn);
        self.probes.hit_if(torn == Torn::Whole, Probe::WholeUntold);
        self.probes.hit_if(led, Probe::LeaderCrashed);
        self.process_exited(node);
    }

    /// Schedules a crash just after the member's latest messages, followed by a quick restart.
    pub fn crash_shortly(&mut self, node: usize) {
        let at = self.now() + self.rng.u64(1..2_000);
        self.queue.push(at, Event::Crash { node, incarnation: self.nodes[node].incarnation });
    }

    pub fn crash_now(&mut self, node: usize, incarnation: u64) {
        if self.nodes[node].incarnation == incarnation && self.nodes[node].server.is_some() {
            self.crash(node);
            let at = self.within((100, 20_000)).max(self.nodes[node].clock.process_time().now_us());
            self.queue.push(at, Event::Start { node });
        }
    }

    /// Kills the process; the machine keeps running.
    pub fn kill(&mut self, node: usize) {
        let now = self.now();
        let member = &mut self.nodes[node];
        if member.server.is_none() {
            return;
        }
        member.clock.process_time().advance_to(now);
        lock(&member.disk).kill();
        self.note("killed", &[("node", node as u64)]);
        self.process_exited(node);
    }

    /// Cleans up after the process has exited, and schedules a restart.
    fn process_exited(&mut self, node: usize) {
        self.nodes[node].server = None;
        let mut disk = lock(&self.nodes[node].disk);
        disk.take_persisted();
        disk.forget_failure();
        drop(disk);
        self.nodes[node].leads = None;
        self.lose_connections(node);
        let is_alone = self.nodes.iter().all(|node| node.server.is_none());
        self.probes.hit_if(is_alone, Probe::AllDown);
        self.start_later(node);
    }

    /// Erases the data directory. The node restarts as a new member.
    pub fn wipe(&mut self, node: usize) {
        self.note("wiped", &[("node", node as u64)]);
        if self.nodes[node].server.is_some() {
            self.process_exited(node);
        }
        let disk = Disk::new(self.nodes[node].clock.process_time().clone(), self.rng.fork(), self.knobs.behavior);
        let member = &mut self.nodes[node];
        member.disk = Arc::new(Mutex::new(disk));
        member.start_as = ClusterStart::Joiner;
        (member.id, member.was_member, member.was_sent_state, member.full_to_us) = (0, false, false, 0);
    }

    /// The node that serves as leader; of several, the one with the highest term.
    pub fn leader(&self) -> Option<usize> {
        let leads = |node: &&Node| node.server.is_some() && node.leads.is_some();
        self.nodes.iter().filter(leads).max_by_key(|node| node.leads).map(|node| node.index)
    }
}
