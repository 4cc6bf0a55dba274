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
use crate::injected_bugs::Planted;
use crate::invariants;
use crate::network::{Sent, SimNetwork};
use crate::probes::Probe;
use crate::violation::{Judged, broken, hold};

/// Entries between state comparisons, before and after index `LATER`.
const STATE_EVERY: u64 = 3;
const STATE_EVERY_LATER: u64 = 24;
const LATER: u64 = 300;

/// Number of consecutive idle turns without a wait that counts as a busy loop.
const RESTLESS_MAX: u32 = 2_000;

/// A machine with its disk, its clock and, while it runs, its server.
pub(super) struct Node {
    /// Index in the list of nodes.
    pub name: usize,
    pub disk: Arc<Mutex<Disk>>,
    pub stalls: Stalls,
    pub clock: MemberClock,
    pub server: Option<Server>,
    /// Number of server starts.
    pub life: u64,
    /// The member ID, or 0 while there is none.
    pub id: MemberId,
    birth: ClusterStart,
    /// The member has joined the cluster, and cannot join again with this ID.
    pub was_member: bool,
    pub was_sent_state: bool,
    /// Time of the next turn. Other turns in the queue are stale.
    next_turn_us: u64,
    /// No turn runs before this time.
    pub busy_to_us: u64,
    /// The next turn pauses after this many clock reads.
    sleeps: Option<u64>,
    /// A graceful shutdown is in progress.
    is_stopping: bool,
    /// Index of the last applied entry that the checker has seen.
    pub seen: u64,
    /// The term in which the member serves as leader.
    pub leads: Option<Term>,
    /// Time of the last message from another member.
    pub heard_us: u64,
    /// The disk is full until this time.
    pub full_to_us: u64,
    /// Consecutive idle turns without a wait.
    restless: u32,
}

/// A running server process.
pub(super) struct Server {
    pub pipeline: Pipeline<SimNetwork, MemberClock, MemberStorage, Planted>,
    pub post: PeerNetwork,
}

impl Node {
    pub fn new(name: usize, rng: &mut fastrand::Rng, knobs: &Knobs) -> Node {
        let wall_off_ms = if rng.u8(..4) == 0 { rng.i64(-3_600_000..3_600_000) } else { rng.i64(-200..200) };
        let clock = MemberClock::new(rng.u64(900..=1_100), rng.u64(..1 << 40), wall_off_ms);
        let disk = Disk::new(clock.lived().clone(), rng.fork(), knobs.manners);
        Node {
            name,
            disk: Arc::new(Mutex::new(disk)),
            clock,
            stalls: Stalls::default(),
            server: None,
            life: 0,
            id: 0,
            birth: if name == 0 { ClusterStart::Founder } else { ClusterStart::Joiner },
            was_member: name == 0,
            was_sent_state: false,
            next_turn_us: u64::MAX,
            busy_to_us: 0,
            sleeps: None,
            is_stopping: false,
            seen: 0,
            leads: None,
            heard_us: 0,
            full_to_us: 0,
            restless: 0,
        }
    }

    /// The member's Raft state, its published state, and the term in which it serves.
    pub fn inspect(&self) -> Option<(&Raft<MemberStorage>, &Published, Option<Term>)> {
        self.server.as_ref()?.pipeline.inspect_member()
    }

    /// A node's client address and peer address.
    pub fn addresses(place: usize) -> (String, String) {
        (format!("n{place}:7600"), format!("n{place}:7602"))
    }

    /// The node that has this address.
    pub fn of_address(address: &str) -> Option<usize> {
        address.strip_prefix('n')?.split_once(':')?.0.parse().ok()
    }

    pub fn describe(&self) -> String {
        let Some((member, _, token)) = self.inspect() else { return format!("{} is down", self.name) };
        let (committed, applied) = member.positions();
        let matched: Vec<_> = member.statuses().iter().map(|status| (status.member.id, status.matched)).collect();
        format!(
            "{} ({}) {:?} term {} serves {token:?} committed {committed} applied {applied}, matched {matched:?}",
            self.name,
            self.id,
            member.standing(),
            member.epoch().0,
        )
    }
}

impl Cluster {
    pub fn start(&mut self, place: usize) -> Judged {
        let now = self.now();
        let member = &mut self.places[place];
        if member.server.is_some() {
            return Ok(());
        }
        let lived = member.clock.lived().clone();
        lived.pass_to(now);
        let network = SimNetwork::new(lived.clone(), self.rng.fork(), member.disk.clone());
        let mut options = self.knobs.options.clone();
        if let Some(cluster) = &mut options.cluster {
            cluster.birth = member.birth;
            (cluster.clients, cluster.peers) = Node::addresses(place);
        }
        let storage = member.storage();
        let started = Pipeline::start(network, member.clock.clone(), storage, &options, self.knobs.limits.clone());
        let (mut pipeline, report) = match started {
            Ok(started) => started,
            Err(error) => return self.not_started(place, &error),
        };
        let post = PeerNetwork::new(lived.clone());
        pipeline.meet(Box::new(post.clone()), &options).expect("the simulated network has no descriptor to register");
        let heard_ago_us = now - member.heard_us;
        member.id = pipeline.member_id().unwrap_or_default();
        member.life += 1;
        member.server = Some(Server { pipeline, post });
        (member.seen, member.leads, member.is_stopping, member.sleeps) = (0, None, false, None);
        (member.next_turn_us, member.busy_to_us) = (u64::MAX, lived.now_us());
        let life = member.life;
        if let Some((member, ..)) = self.places[place].inspect() {
            self.places[place].seen = member.positions().1;
        }
        self.starts += 1;
        self.probes.hit_if(life > 1 && heard_ago_us < PROMISE.as_micros() as u64, Probe::RestartInPromise);
        let id = self.places[place].id;
        self.note("started", &[("place", place as u64), ("life", life), ("commits", report.commits), ("id", id)]);
        self.wake_member(place, (0, 10));
        Ok(())
    }

    fn not_started(&mut self, place: usize, error: &StartError) -> Judged {
        let mut disk = lock(&self.places[place].disk);
        let is_full = disk.manners.capacity_bytes < u64::MAX;
        let may_fail = is_full || disk.has_failed;
        disk.forget_failure();
        disk.take_landed();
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
            return broken(invariants::GOES_ON, format!("member {place} failed to start: {error}{cause}"));
        }
        self.note("not started", &[("place", place as u64)]);
        self.probes.hit(Probe::NoRoomToStart);
        self.start_later(place);
        Ok(())
    }

    fn start_later(&mut self, place: usize) {
        let at = self.within(self.knobs.down_us).max(self.places[place].clock.lived().now_us());
        self.queue.push(at, Event::Start { place });
    }

    /// Schedules a turn between `from` and `to` µs from now.
    pub fn wake_member(&mut self, place: usize, (from, to): (u64, u64)) {
        let at = self.now() + self.rng.u64(from..=to.max(from));
        self.turn_at(place, at);
    }

    fn turn_at(&mut self, place: usize, at: u64) {
        let member = &mut self.places[place];
        let at = at.max(member.busy_to_us);
        if member.server.is_some() && at < member.next_turn_us {
            member.next_turn_us = at;
            self.queue.push(at, Event::Turn { place, life: member.life });
        }
    }

    /// Pauses the process until `to_us`: between two turns, or in the next turn after `looks` clock reads.
    pub fn hold_still(&mut self, place: usize, looks: Option<u64>, to_us: u64) {
        let now = self.now();
        let member = &mut self.places[place];
        member.clock.lived().pass_to(now);
        member.busy_to_us = member.busy_to_us.max(to_us);
        member.sleeps = looks;
        member.next_turn_us = u64::MAX;
        self.turn_at(place, to_us);
    }

    pub fn turn(&mut self, place: usize, life: u64, at: u64) -> Judged {
        if (self.places[place].life, self.places[place].next_turn_us) != (life, at) {
            return Ok(());
        }
        self.choose_write_time(place);
        self.connect_during_election(place)?;
        // Sending to a process that is down fails at once.
        let away = self.places.iter().filter(|other| other.server.is_none()).map(|other| other.id).collect();
        let member = &mut self.places[place];
        let Some(server) = member.server.as_mut() else { return Ok(()) };
        member.next_turn_us = u64::MAX;
        server.post.set_away(away);
        match member.sleeps.take() {
            Some(looks) => member.clock.sleep_after(looks, at),
            None => member.clock.lived().pass_to(at),
        }
        // Jobs end even while their results are held back; one that stayed due would cause a turn each µs.
        lock(&member.disk).pass();
        let is_over = if member.is_stopping { server.pipeline.leave() } else { server.pipeline.turn().map(|()| false) };
        // Messages leave at the time that the process has reached.
        member.clock.sleep_after(0, 0);
        member.clock.lived().pass_to(at);
        let left_us = member.clock.lived().now_us();
        member.busy_to_us = left_us;
        let (sent, said) = (server.pipeline.network().take_sent(), server.post.take_sent());
        let (patience, has_news) = (server.pipeline.network().patience, server.pipeline.network().has_news());
        let mut disk = lock(&member.disk);
        disk.take_landed();
        let (has_failed, disk_us) = (disk.has_failed, disk.next_us().unwrap_or(u64::MAX));
        drop(disk);
        member.restless = if patience.is_zero() && !has_news { member.restless + 1 } else { 0 };
        hold(member.restless < RESTLESS_MAX, invariants::RESTS, || {
            format!("member {place} ran {RESTLESS_MAX} idle turns without waiting")
        })?;
        let rest_us = if has_news { 1 } else { member.clock.to_real(patience).max(1) };
        let is_over = match is_over {
            Ok(is_over) => is_over,
            Err(failure) => {
                hold(has_failed, invariants::GOES_ON, || format!("member {place} exited unexpectedly: {failure}"))?;
                self.note("failed", &[("place", place as u64)]);
                self.probes.hit(Probe::MemberFailed);
                self.gone(place);
                return Ok(());
            }
        };
        hold(!has_failed, invariants::GOES_ON, || format!("member {place} keeps running after a failed write"))?;
        self.look_at(place)?;
        self.take_sent(sent, left_us);
        self.post(place, said, left_us);
        if is_over {
            return self.stopped(place);
        }
        self.turn_at(place, (left_us + rest_us).min(disk_us.max(left_us + 1)));
        Ok(())
    }

    fn take_sent(&mut self, sent: Vec<Sent>, at_us: u64) {
        for Sent { connection, bytes, is_closed } in sent {
            if !bytes.is_empty() {
                self.send_to_client(connection, bytes, at_us);
            }
            if is_closed {
                self.show_end_to_client(connection, at_us);
            }
        }
    }

    /// Checks the member's leadership and its newly applied entries.
    fn look_at(&mut self, place: usize) -> Judged {
        let member = &self.places[place];
        let Some((raft, published, token)) = member.inspect() else { return Ok(()) };
        if let Some(token) = token {
            self.ledger.judge_leader(token.0, member.id)?;
        }
        let applied = raft.positions().1;
        for index in member.seen + 1..=applied {
            // A member that received a state transfer lacks the earlier entries.
            if let Some((term, data)) = raft.entry(index) {
                self.ledger.judge_entry(place, index, term, data, &mut self.probes)?;
            }
        }
        if let Some(token) = token {
            self.ledger.judge_mark(token.0, published.boot())?;
        }
        let state_every = if applied < LATER { STATE_EVERY } else { STATE_EVERY_LATER };
        if applied > member.seen && applied.is_multiple_of(state_every) {
            self.ledger.judge_state(place, applied, xxh3_64(&published.save_image()))?;
        }
        if applied > self.members.0 {
            self.members = (applied, raft.members().clone());
        }
        let (before, is_new) = (member.leads, member.leads != token);
        let epoch = raft.epoch().0;
        let member = &mut self.places[place];
        (member.seen, member.leads) = (applied.max(member.seen), token);
        if is_new {
            self.disturbed_to_us = self.disturbed_to_us.max(self.now());
            self.note(
                "leads",
                &[("place", place as u64), ("serves", token.map_or(0, |token| token.0)), ("term", epoch)],
            );
            self.probes.hit_if(before.is_some(), Probe::Deposed);
            let leaders = self.places.iter().filter(|other| other.server.is_some() && other.leads.is_some()).count();
            self.probes.hit_if(token.is_some() && leaders > 1, Probe::TwoLead);
            self.probes.hit_if(token.is_some() && self.now() - self.led_us > 5_000_000, Probe::LongWithoutLeader);
        }
        if token.is_some() {
            self.led_us = self.now();
        }
        Ok(())
    }

    /// Starts a graceful shutdown.
    pub fn stop_member(&mut self, place: usize) {
        if self.places[place].server.is_some() {
            self.note("stopping", &[("place", place as u64)]);
            self.places[place].is_stopping = true;
            self.wake_member(place, (0, 10));
        }
    }

    fn stopped(&mut self, place: usize) -> Judged {
        let member = &mut self.places[place];
        let Some(server) = member.server.as_mut() else { return Ok(()) };
        server.pipeline.network().waits = true;
        let result = server.pipeline.stop();
        let sent = server.pipeline.network().take_sent();
        let has_failed = lock(&member.disk).has_failed;
        if let Err(failure) = result {
            hold(has_failed, invariants::GOES_ON, || format!("shutdown failed: {failure}"))?;
        }
        let at_us = member.clock.lived().now_us();
        self.note("stopped", &[("place", place as u64)]);
        self.look_at(place)?;
        self.probes.hit(Probe::Stopped);
        self.take_sent(sent, at_us);
        self.gone(place);
        Ok(())
    }

    /// Crashes the machine. Unsynced writes may be lost.
    pub fn crash(&mut self, place: usize) {
        let now = self.now();
        let member = &mut self.places[place];
        if member.server.is_none() {
            return;
        }
        member.clock.lived().pass_to(now);
        let torn = lock(&member.disk).crash();
        let led = member.leads.is_some();
        self.note("crash", &[("place", place as u64), ("torn", torn as u64)]);
        self.probes.hit_if(torn == Torn::Part, Probe::Torn);
        self.probes.hit_if(torn == Torn::Whole, Probe::WholeUntold);
        self.probes.hit_if(led, Probe::LeaderCrashed);
        self.gone(place);
    }

    /// Schedules a crash just after the member's latest messages, followed by a quick restart.
    pub fn crash_shortly(&mut self, place: usize) {
        let at = self.now() + self.rng.u64(1..2_000);
        self.queue.push(at, Event::Crash { place, life: self.places[place].life });
    }

    pub fn crash_now(&mut self, place: usize, life: u64) {
        if self.places[place].life == life && self.places[place].server.is_some() {
            self.crash(place);
            let at = self.within((100, 20_000)).max(self.places[place].clock.lived().now_us());
            self.queue.push(at, Event::Start { place });
        }
    }

    /// Kills the process; the machine keeps running.
    pub fn kill(&mut self, place: usize) {
        let now = self.now();
        let member = &mut self.places[place];
        if member.server.is_none() {
            return;
        }
        member.clock.lived().pass_to(now);
        lock(&member.disk).kill();
        self.note("killed", &[("place", place as u64)]);
        self.gone(place);
    }

    /// Cleans up after the process has exited, and schedules a restart.
    fn gone(&mut self, place: usize) {
        self.places[place].server = None;
        let mut disk = lock(&self.places[place].disk);
        disk.take_landed();
        disk.forget_failure();
        drop(disk);
        self.places[place].leads = None;
        self.lose_connections(place);
        let is_alone = self.places.iter().all(|place| place.server.is_none());
        self.probes.hit_if(is_alone, Probe::AllDown);
        self.start_later(place);
    }

    /// Erases the data directory. The node restarts as a new member.
    pub fn wipe(&mut self, place: usize) {
        self.note("wiped", &[("place", place as u64)]);
        if self.places[place].server.is_some() {
            self.gone(place);
        }
        let disk = Disk::new(self.places[place].clock.lived().clone(), self.rng.fork(), self.knobs.manners);
        let member = &mut self.places[place];
        member.disk = Arc::new(Mutex::new(disk));
        member.birth = ClusterStart::Joiner;
        (member.id, member.was_member, member.was_sent_state, member.full_to_us) = (0, false, false, 0);
    }

    /// The node that serves as leader; of several, the one with the highest term.
    pub fn leader(&self) -> Option<usize> {
        let leads = |place: &&Node| place.server.is_some() && place.leads.is_some();
        self.places.iter().filter(leads).max_by_key(|place| place.leads).map(|place| place.name)
    }
}
