//! A whole cluster on one thread, by seed: members, each with its disk and its clock, clients, and all that is between them.
//!
//! ```text
//!             ┌── post ──▶ place (the pipeline, disk, clock) ──┬──▶ ledger
//!   queue ────┤              ▲            │                    │
//!             │              └─── wires ──┴──▶ clients ────────┘
//!             └── mishaps, operator
//! ```
//! Each member is the pipeline that ships. Messages between members are lost, doubled, late and out of order (`peer_network.rs`);
//! processes stand still between any two looks at their clocks, which run wrong (`clock.rs`); what else may fail is in
//! `faults.rs`. An operator takes members in and out and hands the lead over, by the real protocol (`operator.rs`).
//!
//! **The judge** is the ledger. It looks at every member after each of its turns: all have to agree on one log, and to have
//! made one state of it. It holds every answer against that log: what was acknowledged is in it, and in every snapshot that
//! was asked for later, whichever member gives it.
//!
//! At first anything may fail. Then the faults are over, and everybody has to finish within a bound of virtual time.
//! Every run founds, grows and shrinks its cluster (`lifecycle.rs`) and ends with a disk that hangs or is slow (`stalls.rs`).

mod client_network;
mod clients;
mod clock;
mod faults;
mod knobs;
mod ledger;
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
use crate::verdict::{Judged, broken, catch};
use crate::world::{Outcome, Phase, RunOptions};
use client_network::Wire;
use clients::Client;
use faults::Paths;
use knobs::Knobs;
use ledger::Ledger;
use lifecycle::{Lifecycle, REDUNDANT};
use node::Node;

/// Virtual time for everybody to finish once the faults are over: elections, states that are sent again, deadlines.
const LIVENESS_US: u64 = 90_000_000;

/// Something that happens at its time. Places, connections and clients are named by number.
enum Event {
    /// A member has a turn, if this is still its life and its next turn.
    Turn { place: usize, life: u64 },
    /// A member is started, if it is down.
    Start { place: usize },
    /// The machine of a member stops, if this is still its life.
    Crash { place: usize, life: u64 },
    /// A message of one member reaches another.
    Message { place: usize, to: u64, from: u64, bytes: Vec<u8> },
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
    /// A client goes on, if it still waits for this.
    Wake { client: usize, step: u64 },
    /// A call has taken too long, if its client still waits for it.
    TimeOut { client: usize, step: u64 },
    /// Something goes wrong somewhere.
    Mishap,
    /// Those who were parted hear each other again, unless they were parted anew.
    Mend { parting: u64 },
}

/// See the head of this file.
struct Cluster {
    knobs: Knobs,
    rng: fastrand::Rng,
    clock: SimClock,
    queue: Queue<Event>,
    places: Vec<Node>,
    clients: Vec<Client>,
    wires: FxHashMap<u64, Wire>,
    last_wire: u64,
    paths: Paths,
    ledger: Ledger,
    probes: Probes,
    trace: Trace,
    phase: Phase,
    lifecycle: Lifecycle,
    /// Clients keep committing although the faults are over.
    has_load: bool,
    /// The time of the last change of leader, or the end of the last fault if that is later.
    disturbed_to_us: u64,
    /// A member that is well may be on its way out.
    is_removing: bool,
    starts: u64,
    steps: u64,
    /// When somebody was last seen to lead.
    led_us: u64,
    /// The members as the greatest entry has them that anybody has applied.
    members: (u64, Members),
}

/// Runs one seed.
pub(crate) fn run(seed: u64, options: &RunOptions) -> Outcome {
    crate::injected_bugs::plant(options.plant);
    crate::injected_bugs::slice_small_commits(options.plant.is_none() && seed.is_multiple_of(3));
    let mut cluster = Cluster::new(seed, options);
    let judged = catch(|| cluster.go());
    Outcome {
        seed,
        hash: cluster.trace.hash(),
        events: cluster.steps,
        commits: cluster.ledger.csn,
        starts: cluster.starts,
        virtual_ms: cluster.clock.now_us() / 1_000,
        last_lines: if judged.is_err() { cluster.trace.last_lines() } else { Vec::new() },
        violation: judged.err(),
        probes: cluster.probes,
    }
}

impl Cluster {
    fn new(seed: u64, options: &RunOptions) -> Cluster {
        let mut rng = fastrand::Rng::with_seed(seed);
        let knobs = Knobs::draw(&mut rng, options);
        let clock = SimClock::new();
        let places = (0..options.nodes.max(REDUNDANT)).map(|place| Node::new(place, &mut rng, &knobs)).collect();
        Cluster {
            lifecycle: Lifecycle::draw(&mut rng, &knobs, options.nodes, clock.now_us()),
            has_load: false,
            disturbed_to_us: 0,
            clients: Vec::new(),
            rng,
            queue: Queue::default(),
            places,
            wires: FxHashMap::default(),
            last_wire: 0,
            paths: Paths::default(),
            ledger: Ledger::default(),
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

    /// In so many µs, from the first to the second.
    fn within(&mut self, (from, to): (u64, u64)) -> u64 {
        self.now() + self.rng.u64(from..=to.max(from))
    }

    /// True once in so many times.
    fn once_in(&mut self, times: u32) -> bool {
        self.rng.u32(..times) == 0
    }

    fn note(&mut self, what: &'static str, facts: &[(&'static str, u64)]) {
        self.trace.note(self.clock.now_us(), what, facts);
    }

    fn go(&mut self) -> Judged {
        for place in 0..self.places.len() {
            self.queue.push(self.now(), Event::Start { place });
        }
        for _ in 0..=self.knobs.clients {
            self.add_client();
        }
        let (at, until) = (self.now() + self.knobs.founded_us, self.now() + self.knobs.faults_us);
        self.queue.push(at, Event::Mishap);
        while self.now() < until {
            self.step()?;
        }
        self.heal();
        self.run_until(invariants::LIVE, "unfinished", LIVENESS_US, Cluster::is_finished)?;
        self.check_stalls()?;
        self.run_until(invariants::LIVE, "unfinished", LIVENESS_US, Cluster::is_finished)?;
        self.judge_end()
    }

    /// Runs until the condition holds. The invariant `law` is violated if that takes longer than `within_us`.
    fn run_until(
        &mut self,
        law: &'static str,
        failure: &str,
        within_us: u64,
        is_done: impl Fn(&Cluster) -> bool,
    ) -> Judged {
        let until = self.now() + within_us;
        while !is_done(self) {
            self.step()?;
            if self.now() > until {
                return broken(
                    law,
                    format!("{failure} after {} ms; {}", within_us / 1_000, self.describe_unfinished()),
                );
            }
        }
        Ok(())
    }

    fn step(&mut self) -> Judged {
        let Some((at, event)) = self.queue.pop() else {
            return broken(invariants::LIVE, "nothing is going to happen any more");
        };
        self.clock.pass_to(at);
        self.steps += 1;
        self.advance_lifecycle();
        match event {
            Event::Turn { place, life } => self.turn(place, life, at),
            Event::Start { place } => self.start(place),
            Event::Crash { place, life } => {
                self.crash_now(place, life);
                Ok(())
            }
            Event::Message { place, to, from, bytes } => {
                self.deliver(place, to, from, bytes);
                Ok(())
            }
            Event::ToServer { connection, bytes } => self.arrive_at_server(connection, bytes),
            Event::ServerSeesEnd { connection } => self.server_sees_end(connection),
            Event::ToClient { connection, bytes } => self.arrive_at_client(connection, &bytes),
            Event::ClientSeesEnd { connection } => self.client_sees_end(connection),
            Event::Connect { client, attempt } => self.connect(client, attempt),
            Event::Wake { client, step } => self.wake_client(client, step),
            Event::TimeOut { client, step } => self.time_out(client, step),
            Event::Mishap => self.mishap(),
            Event::Mend { parting } => {
                self.mend(parting);
                Ok(())
            }
        }
    }

    /// True when every client has committed once more, and all members are there and have the same.
    fn is_finished(&self) -> bool {
        if !self.steps.is_multiple_of(16) || !self.clients.iter().all(Client::has_finished) {
            return false;
        }
        let Some(leader) = self.leader() else { return false };
        self.lifecycle.is_over()
            && self.is_complete()
            && self.member_places().all(|place| place.seen == self.places[leader].seen)
    }

    /// The places whose servers belong to the cluster. The others wait to be added.
    fn member_places(&self) -> impl Iterator<Item = &Node> {
        self.places.iter().filter(|place| self.members.1.get(place.id).is_some())
    }

    fn describe_unfinished(&self) -> String {
        let members: Vec<String> = self.places.iter().map(Node::describe).collect();
        let clients: Vec<String> =
            self.clients.iter().filter(|client| !client.has_finished()).map(Client::describe).collect();
        format!("members: {}; clients that have not finished: {}", members.join(", "), clients.join(", "))
    }

    /// Every member knows what became of every commit that was acknowledged.
    fn judge_end(&mut self) -> Judged {
        for place in self.member_places() {
            let Some((_, published, _)) = place.inspect() else { continue };
            self.ledger.judge_end(place.name, published)?;
        }
        self.probes.hit_if(self.ledger.csn > 200, Probe::ManyCommits);
        Ok(())
    }
}
