//! The main loop of a run: nodes with their disks and clocks, clients, a store, and the networks between them.

mod checker;
mod client;
mod client_network;
mod cluster;
mod faults;
mod logged;
mod node;
mod standalone;
mod tasks;
mod time_ceiling;
mod worker;

use self::checker::Received;
use self::client::Client;
use self::client_network::Connections;
use self::cluster::{Cluster, REDUNDANT};
use self::faults::Disturbances;
use self::logged::LoggedWorld;
use self::node::Node;
use self::standalone::LocalLog;
use self::tasks::Tasks;
use self::time_ceiling::TimeCeiling;
use crate::call::Call;
use crate::clock::SimClock;
use crate::injected_bugs::{inject, slice_small_commits};
use crate::invariants;
use crate::job::{Job, Role};
use crate::knobs::{JobKind, Knobs};
use crate::logged::knobs::LoggedKnobs;
use crate::mutex::lock;
use crate::probes::{ExtraProbe, Probe, Probes};
use crate::queue::{Event, Queue};
use crate::recorder::Recorder;
use crate::reference::Reference;
use crate::run_options::{Outcome, RunOptions};
use crate::store::{Store, Write};
use crate::trace::Trace;
use crate::violation::{CheckResult, Violation, catch, ensure, violation};
use crate::workers::Workers;

/// The phase of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    /// Faults are injected.
    Safety,
    /// The faults have stopped, and all clients must finish.
    Liveness,
    /// The final state has been checked.
    Done,
}

/// The state of one run. A standalone server is its only node.
pub(crate) struct World {
    pub knobs: Knobs,
    pub rng: fastrand::Rng,
    pub clock: SimClock,
    pub queue: Queue,
    pub phase: Phase,
    pub events: u64,
    pub nodes: Vec<Node>,
    pub cluster: Cluster,
    pub local_log: LocalLog,
    pub disturbances: Disturbances,
    pub time_ceiling: TimeCeiling,
    pub connections: Connections,
    pub clients: Vec<Client>,
    /// The last ID given to a step of a worker.
    pub last_step: u64,
    pub store: Store,
    pub logged: Option<LoggedWorld>,
    pub tasks: Tasks,
    pub reference: Reference,
    pub received: Received,
    pub recorder: Recorder,
    pub probes: Probes,
    pub trace: Trace,
}

/// Virtual time allowed to finish after the faults stop. It covers elections, state transfers and the longest deadline.
pub(crate) const LIVENESS_US: u64 = 120_000_000;

/// Runs one seed.
pub fn run(seed: u64, options: &RunOptions) -> Outcome {
    inject(options.plant);
    let mut world = World::new(seed, options);
    slice_small_commits(world.knobs.slices_commits);
    let checked = catch(|| world.simulate(options.events)).map_err(|found| world.with_history(found));
    for node in &world.nodes {
        let seen = lock(&node.disk).seen;
        world.probes.add(Probe::CachedOnly, seen.cached_only);
        world.probes.add(Probe::CacheLost, seen.cache_lost);
        world.probes.add(Probe::WriteOvertaken, seen.overtaken);
        world.probes.add(Probe::OverwriteRefused, seen.writes_refused);
        world.probes.add(Probe::ReserveUsed, seen.reserve_used);
    }
    Outcome {
        seed,
        hash: world.trace.hash(),
        events: world.events,
        commits: world.reference.csn(),
        starts: world.nodes.iter().map(|node| node.incarnation).sum(),
        virtual_ms: world.clock.now_us() / 1_000,
        last_lines: if checked.is_err() { world.trace.last_lines() } else { Vec::new() },
        violation: checked.err(),
        probes: world.probes,
    }
}

impl World {
    fn new(seed: u64, options: &RunOptions) -> World {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut knobs = Knobs::draw(&mut rng, seed, options);
        let logged = LoggedKnobs::draw(seed, options, &mut knobs).map(LoggedWorld::new);
        let clock = SimClock::new();
        let count = if knobs.is_cluster() { options.nodes.max(REDUNDANT) } else { 1 };
        let node = |index| Node::new(index, &mut rng, &knobs, &clock, Workers::draw(seed, options));
        World {
            nodes: (0..count).map(node).collect(),
            cluster: Cluster::draw(&mut rng, &knobs, options.nodes, clock.now_us()),
            queue: Queue::default(),
            phase: Phase::Safety,
            events: 0,
            local_log: LocalLog::default(),
            disturbances: Disturbances::default(),
            time_ceiling: TimeCeiling::default(),
            connections: Connections::default(),
            clients: Vec::new(),
            last_step: 0,
            store: Store::new(),
            logged,
            tasks: Tasks::default(),
            reference: Reference::new(),
            received: Received::default(),
            recorder: Recorder::default(),
            probes: if knobs.is_cluster() { Probes::of_cluster() } else { Probes::default() },
            trace: Trace::new(options.trace),
            rng,
            clock,
            knobs,
        }
    }

    pub fn now(&self) -> u64 {
        self.clock.now_us()
    }

    /// A random time between `from` and `to` µs from now.
    pub fn within(&mut self, (from, to): (u64, u64)) -> u64 {
        self.now() + self.rng.u64(from..=to.max(from))
    }

    /// True with probability `1 / times`.
    pub fn once_in(&mut self, times: u32) -> bool {
        self.rng.u32(..times) == 0
    }

    pub fn note(&mut self, what: &'static str, values: &[(&'static str, u64)]) {
        self.trace.note(self.clock.now_us(), what, values);
    }

    fn simulate(&mut self, events: u64) -> CheckResult {
        let is_cluster = self.knobs.is_cluster();
        for node in 0..self.nodes.len() {
            self.queue.push(self.now(), Event::Start { node });
        }
        for client in 0..self.knobs.work.clients {
            self.add_client(if is_cluster && client % 2 == 1 { Role::Reader } else { Role::Writer });
        }
        self.start_logged();
        let at = self.within(self.knobs.faults.every_us) + self.knobs.faults.from_us;
        self.queue.push(at, Event::Fault);
        self.queue.push(self.now(), Event::Collect);
        if is_cluster {
            self.add_client(Role::Operator);
            self.run_for(self.knobs.faults.from_us + self.knobs.faults.lasts_us)?;
            self.heal();
            self.check_stalls()?;
        } else {
            let events = events * self.logged.as_ref().map_or(1, |logged| logged.knobs.events_factor());
            while self.events < events || (self.events < 2 * events && self.is_restoring()) {
                self.advance_restores()?;
                self.step()?;
            }
            self.heal();
        }
        self.finish()?;
        let skews = self.recorder.check(&self.reference)?;
        self.probes.add(Probe::SkewAllowed, skews);
        Ok(())
    }

    /// No fault may leave a server or a session unable to commit.
    fn commit_from_every_client(&mut self) -> CheckResult {
        for client in 0..self.clients.len() {
            if !matches!(self.clients[client].role, Role::Operator | Role::Db) {
                self.clients[client].role = Role::Finisher(self.received.pointer());
                if self.clients[client].workers[0].is_idle() {
                    self.idle(client, 0);
                }
            }
        }
        self.run_until(invariants::LIVE, "a client does not commit", LIVENESS_US, |world| {
            !world.clients.iter().any(|client| matches!(client.role, Role::Finisher(_)))
        })
    }

    /// Lets all work end, applies leftover batches, and checks the final state of the store and of every server.
    fn finish(&mut self) -> CheckResult {
        self.commit_from_every_client()?;
        self.commit_from_every_db()?;
        let until = self.now() + LIVENESS_US;
        while self.phase != Phase::Done {
            (0..32).try_for_each(|_| self.step())?;
            ensure(self.now() <= until, invariants::LIVE, || self.describe_unfinished())?;
            let is_idle = self.phase != Phase::Done && self.clients.iter().all(Client::is_idle);
            if is_idle && self.leader().is_some() && self.open_transactions().next().is_none() {
                let left = self.unapplied_batches().next();
                self.start_job(0, 0, left.map_or_else(Job::final_read, |tx| Job::new(JobKind::Apply, Call::Retry(tx))));
            }
        }
        self.drain_logged()?;
        self.run_until(invariants::LIVE, "a member lags", LIVENESS_US, World::has_converged)?;
        self.probes.hit_if(self.reference.csn() > 200, Probe::ManyCommits);
        self.check_outcomes()
    }

    /// Runs until the condition holds. Taking longer than `within_us` violates `invariant`.
    pub fn run_until(
        &mut self,
        invariant: &'static str,
        failure: &str,
        within_us: u64,
        is_done: impl Fn(&World) -> bool,
    ) -> CheckResult {
        let until = self.now() + within_us;
        while !is_done(self) {
            self.step()?;
            ensure(self.now() <= until, invariant, || {
                format!("{failure} after {} ms; {}", within_us / 1_000, self.describe_unfinished())
            })?;
        }
        Ok(())
    }

    pub fn run_for(&mut self, time_us: u64) -> CheckResult {
        let end_us = self.now() + time_us;
        while self.now() < end_us {
            self.step()?;
        }
        Ok(())
    }

    fn describe_unfinished(&self) -> String {
        let busy: Vec<String> = self.clients.iter().flat_map(Client::busy).collect();
        let open: Vec<_> = self.open_transactions().take(5).collect();
        let nodes: Vec<String> = self.nodes.iter().map(Node::describe).collect();
        format!("still busy: {busy:?}; still open: {open:?}; nodes: {nodes:?}")
    }

    /// Adds the verdict of the history checker to a violation of the counter, since it names the transactions involved.
    fn with_history(&self, mut found: Violation) -> Violation {
        if found.law == invariants::COUNTER
            && let Err(anomalies) = self.recorder.check(&self.reference)
        {
            found.text += &format!("; the history so far has {}", anomalies.text);
        }
        found
    }

    fn step(&mut self) -> CheckResult {
        let Some((at, event)) = self.queue.pop() else {
            return violation(invariants::LIVE, "the event queue is empty");
        };
        self.clock.advance_to(at);
        // `turn` counts only the turns that have work.
        self.events += u64::from(!matches!(event, Event::Turn { .. }));
        self.advance_lifecycle()?;
        match event {
            Event::Turn { node, incarnation } => self.turn(node, incarnation, at)?,
            Event::Start { node } => self.start(node)?,
            Event::Crash { node, incarnation } => self.crash_now(node, incarnation)?,
            Event::Message { node, to, from, bytes } => self.deliver(node, to, from, bytes),
            Event::ToServer { connection, bytes } => self.arrive_at_server(connection, bytes),
            Event::ServerSeesEnd { node, connection } => self.server_sees_end(node, connection),
            Event::ToClient { connection, bytes } => self.arrive_at_client(connection, &bytes)?,
            Event::ClientSeesEnd { connection } => self.client_sees_end(connection),
            Event::Connect { client, attempt } => self.connect(client, attempt),
            Event::Flush { client } => self.flush(client),
            Event::Wake { client, worker, step } => self.wake(client, worker, step)?,
            Event::TimeOut { client, worker, step } => self.time_out(client, worker, step),
            Event::StoreWrite { write } => self.complete_write(write)?,
            Event::Fault => self.inject_fault()?,
            Event::HealPartition { generation } => self.heal_partition(generation),
            Event::Collect => self.collect()?,
            Event::Resume { task } => self.tasks.wake(task),
        }
        self.run_tasks()
    }

    /// Completes a delayed write to the store.
    pub fn complete_write(&mut self, write: u64) -> CheckResult {
        let Some((tx, Write { key, version })) = self.store.take_delayed(write) else { return Ok(()) };
        self.note("late write", &[("tx", tx.0), ("key", key as u64)]);
        self.check_write(tx, version.pointer)?;
        self.store.write(key, version);
        Ok(())
    }

    /// Collects garbage in the store, up to the visibility bound.
    fn collect(&mut self) -> CheckResult {
        let at = self.within(self.knobs.work.collect_us);
        self.queue.push(at, Event::Collect);
        let Some((visible, snapshot)) = self.leader().and_then(|leader| self.bounds(leader)) else { return Ok(()) };
        self.check_visible(visible)?;
        let has_folded = self.store.fold(visible, &snapshot);
        self.probes.hit_extra(ExtraProbe::Folded, has_folded);
        let before = self.store.collected;
        self.store.collect(visible, &snapshot);
        self.probes.hit_if(self.store.collected > before, Probe::GarbageCollected);
        Ok(())
    }
}
