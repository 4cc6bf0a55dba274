//! Deterministic simulation of a cluster on one thread: members with their own disks and clocks, clients and networks.
//!
//! ```text
//!             ┌── peer network ──▶ node (pipeline, disk, clock) ──┬──▶ checker
//!   queue ────┤                      ▲                    │       │
//!             │                      └── client network ──┴──▶ clients
//!             └── faults, operator
//! ```
//!
//! Each member runs the production pipeline. Messages between members are lost, duplicated, delayed and reordered
//! (`peer_network.rs`). Clocks drift, and a process may pause between any two clock reads (`clock.rs`). The other
//! faults are in `faults.rs`. An operator adds and removes members and transfers leadership through the real protocol
//! (`operator.rs`).
//!
//! **The checker** (`checker.rs`) inspects each member after each of its turns: all must apply the same log and reach
//! the same state. It also compares every reply with that log: an acknowledged commit must be in the log and in every
//! snapshot requested later, from any member.
//!
//! A run first injects faults. Then the faults stop, and all clients must finish within a limit of virtual time. Every
//! run bootstraps, grows and shrinks its cluster (`lifecycle.rs`) and ends with a hung or slow disk (`stalls.rs`).

mod checker;
mod client_network;
mod clients;
mod clock;
mod faults;
mod knobs;
mod lifecycle;
mod node;
mod operator;
mod peer_network;
mod stalls;

use rustc_hash::FxHashMap;
use seriatim_quorum::raft::Members;

use crate::clock::SimClock;
use crate::invariants;
use crate::probes::{Probe, Probes};
use crate::queue::Queue;
use crate::trace::Trace;
use crate::violation::{CheckResult, catch, violation};
use crate::workers::Workers;
use crate::world::{Outcome, Phase, RunOptions};
use checker::Checker;
use client_network::Connection;
use clients::Client;
use faults::Partition;
use knobs::Knobs;
use lifecycle::{Lifecycle, REDUNDANT};
use node::Node;

/// Virtual time allowed to finish after the faults stop. It covers elections, repeated state transfers and deadlines.
const LIVENESS_US: u64 = 90_000_000;

/// A scheduled event. Nodes, connections and clients are identified by number.
enum Event {
    /// A member runs a turn, unless it has restarted or the turn was rescheduled.
    Turn { node: usize, incarnation: u64 },
    /// A member is started, if it is down.
    Start { node: usize },
    /// A member's machine crashes, unless the member has restarted.
    Crash { node: usize, incarnation: u64 },
    /// A message of one member reaches another.
    Message { node: usize, to: u64, from: u64, bytes: Vec<u8> },
    /// Bytes reach a member.
    ToServer { connection: u64, bytes: Vec<u8> },
    /// A member sees the end of a connection.
    ServerSeesEnd { connection: u64 },
    /// Bytes reach a client.
    ToClient { connection: u64, bytes: Vec<u8> },
    /// A client sees the end of its connection.
    ClientSeesEnd { connection: u64 },
    /// A client connects, if it has no connection and this is its newest attempt.
    Connect { client: usize, attempt: u64 },
    /// A client resumes, if it is still at this step.
    Wake { client: usize, step: u64 },
    /// A call times out, if its client still waits for it.
    TimeOut { client: usize, step: u64 },
    /// A random fault is injected.
    Fault,
    /// A network partition heals, unless a newer one has replaced it.
    HealPartition { generation: u64 },
}

/// The state of one cluster run.
struct Cluster {
    knobs: Knobs,
    chain_one_in: Option<u32>,
    /// Some begins wait in queues, and some commits add to a counter.
    has_hot_keys: bool,
    workers: Workers,
    rng: fastrand::Rng,
    clock: SimClock,
    queue: Queue<Event>,
    nodes: Vec<Node>,
    clients: Vec<Client>,
    connections: FxHashMap<u64, Connection>,
    last_connection: u64,
    partition: Partition,
    checker: Checker,
    probes: Probes,
    trace: Trace,
    phase: Phase,
    lifecycle: Lifecycle,
    /// Clients keep committing although the faults are over.
    has_load: bool,
    /// The time of the last change of leader, or the end of the last fault if that is later.
    disturbed_to_us: u64,
    /// The removal of a healthy member may be in progress.
    is_removing: bool,
    starts: u64,
    steps: u64,
    /// The last time at which a leader was observed.
    led_us: u64,
    /// The highest log index that any member has applied, and the membership at that index.
    members: (u64, Members),
}

/// Runs one seed.
pub(crate) fn run(seed: u64, options: &RunOptions) -> Outcome {
    crate::injected_bugs::inject(options.plant);
    crate::injected_bugs::slice_small_commits(options.plant.is_none() && seed.is_multiple_of(3));
    let mut cluster = Cluster::new(seed, options);
    let checked = catch(|| cluster.simulate());
    Outcome {
        seed,
        hash: cluster.trace.hash(),
        events: cluster.steps,
        commits: cluster.checker.csn,
        starts: cluster.starts,
        virtual_ms: cluster.clock.now_us() / 1_000,
        last_lines: if checked.is_err() { cluster.trace.last_lines() } else { Vec::new() },
        violation: checked.err(),
        probes: cluster.probes,
    }
}

impl Cluster {
    fn new(seed: u64, options: &RunOptions) -> Cluster {
        let mut rng = fastrand::Rng::with_seed(seed);
        let knobs = Knobs::draw(&mut rng, options);
        let clock = SimClock::new();
        let nodes = (0..options.nodes.max(REDUNDANT)).map(|node| Node::new(node, &mut rng, &knobs)).collect();
        Cluster {
            lifecycle: Lifecycle::draw(&mut rng, &knobs, options.nodes, clock.now_us()),
            workers: Workers::draw(seed, options),
            chain_one_in: crate::chain::chain_one_in(seed),
            has_hot_keys: crate::hot_keys::has_hot_keys(seed, options),
            has_load: false,
            disturbed_to_us: 0,
            clients: Vec::new(),
            rng,
            queue: Queue::default(),
            nodes,
            connections: FxHashMap::default(),
            last_connection: 0,
            partition: Partition::default(),
            checker: Checker::default(),
            probes: Probes::of_cluster(),
            trace: Trace::new(options.trace),
            phase: Phase::Safety,
            is_removing: false,
            starts: 0,
            steps: 0,
            led_us: 0,
            members: Default::default(),
            clock,
            knobs,
        }
    }

    fn now(&self) -> u64 {
        self.clock.now_us()
    }

    /// A random time between `from` and `to` µs from now.
    fn within(&mut self, (from, to): (u64, u64)) -> u64 {
        self.now() + self.rng.u64(from..=to.max(from))
    }

    /// True with probability `1 / times`.
    fn once_in(&mut self, times: u32) -> bool {
        self.rng.u32(..times) == 0
    }

    fn note(&mut self, what: &'static str, values: &[(&'static str, u64)]) {
        self.trace.note(self.clock.now_us(), what, values);
    }

    fn simulate(&mut self) -> CheckResult {
        for node in 0..self.nodes.len() {
            self.queue.push(self.now(), Event::Start { node });
        }
        for _ in 0..=self.knobs.clients {
            self.add_client();
        }
        let (at, until) = (self.now() + self.knobs.faults_from_us, self.now() + self.knobs.faults_to_us);
        self.queue.push(at, Event::Fault);
        while self.now() < until {
            self.step()?;
        }
        self.heal();
        self.run_until(invariants::LIVE, "unfinished", LIVENESS_US, Cluster::is_finished)?;
        self.check_stalls()?;
        self.run_until(invariants::LIVE, "unfinished", LIVENESS_US, Cluster::is_finished)?;
        self.check_end()
    }

    /// Runs until the condition holds. Taking longer than `within_us` violates `invariant`.
    fn run_until(
        &mut self,
        invariant: &'static str,
        failure: &str,
        within_us: u64,
        is_done: impl Fn(&Cluster) -> bool,
    ) -> CheckResult {
        let until = self.now() + within_us;
        while !is_done(self) {
            self.step()?;
            if self.now() > until {
                return violation(
                    invariant,
                    format!("{failure} after {} ms; {}", within_us / 1_000, self.describe_unfinished()),
                );
            }
        }
        Ok(())
    }

    fn step(&mut self) -> CheckResult {
        let Some((at, event)) = self.queue.pop() else {
            return violation(invariants::LIVE, "the event queue is empty");
        };
        self.clock.advance_to(at);
        self.steps += 1;
        self.advance_lifecycle();
        match event {
            Event::Turn { node, incarnation } => self.turn(node, incarnation, at),
            Event::Start { node } => self.start(node),
            Event::Crash { node, incarnation } => {
                self.crash_now(node, incarnation);
                Ok(())
            }
            Event::Message { node, to, from, bytes } => {
                self.deliver(node, to, from, bytes);
                Ok(())
            }
            Event::ToServer { connection, bytes } => self.arrive_at_server(connection, bytes),
            Event::ServerSeesEnd { connection } => self.server_sees_end(connection),
            Event::ToClient { connection, bytes } => self.arrive_at_client(connection, &bytes),
            Event::ClientSeesEnd { connection } => self.client_sees_end(connection),
            Event::Connect { client, attempt } => self.connect(client, attempt),
            Event::Wake { client, step } => self.wake_client(client, step),
            Event::TimeOut { client, step } => self.time_out(client, step),
            Event::Fault => self.inject_fault(),
            Event::HealPartition { generation } => {
                self.heal_partition(generation);
                Ok(())
            }
        }
    }

    /// True when every client has committed once more, the membership is final, and all members have applied the same
    /// entries.
    fn is_finished(&self) -> bool {
        if !self.steps.is_multiple_of(16) || !self.clients.iter().all(Client::has_finished) {
            return false;
        }
        let Some(leader) = self.leader() else { return false };
        self.lifecycle.is_over()
            && self.is_complete()
            && self.member_nodes().all(|node| node.seen == self.nodes[leader].seen)
    }

    /// The nodes that are members of the cluster. The others wait to be added.
    fn member_nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| self.members.1.get(node.id).is_some())
    }

    fn describe_unfinished(&self) -> String {
        let members: Vec<String> = self.nodes.iter().map(Node::describe).collect();
        let clients: Vec<String> =
            self.clients.iter().filter(|client| !client.has_finished()).map(Client::describe).collect();
        format!("members: {}; clients that have not finished: {}", members.join(", "), clients.join(", "))
    }

    /// Every member must know the outcome of every acknowledged commit.
    fn check_end(&mut self) -> CheckResult {
        for node in self.member_nodes() {
            let Some((_, published, _)) = node.inspect() else { continue };
            self.checker.check_end(node.index, published)?;
        }
        self.probes.hit_if(self.checker.csn > 200, Probe::ManyCommits);
        Ok(())
    }
}
