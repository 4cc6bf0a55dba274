//! The main loop of a standalone run: one server with its disk, clients, network and clock.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use rustc_hash::{FxHashMap, FxHashSet};
use seriatim_core::WritePointer;

use crate::client::Client;
use crate::client_network::Connection;
use crate::clock::SimClock;
use crate::disk::{Disk, DiskWrite, lock};
use crate::faults::Damage;
use crate::hot_keys::has_hot_keys;
use crate::injected_bugs::{Bug, is_injected};
use crate::invariants;
use crate::knobs::Knobs;
use crate::log_reader::WrittenGroup;
use crate::probes::{HotProbe, Probe, Probes};
use crate::queue::{Event, Queue};
use crate::queue_checker::QueueChecker;
use crate::recorder::Recorder;
use crate::reference::{Reference, Write};
use crate::server::Server;
use crate::store::Store;
use crate::trace::Trace;
use crate::violation::{CheckResult, Violation, catch, ensure};
use crate::workers::Workers;

/// Options for one run.
#[derive(Clone, Copy, Debug)]
pub struct RunOptions {
    /// Number of events in the safety phase, in which faults are injected.
    pub events: u64,
    /// Print every event.
    pub trace: bool,
    /// The bug to inject.
    pub plant: Option<Bug>,
    /// Fuzz the server with malformed frames instead, until it has sent `events` replies.
    pub storm: bool,
    /// Number of cluster members, or 0 for a standalone server.
    pub nodes: usize,
}

impl Default for RunOptions {
    fn default() -> RunOptions {
        RunOptions { events: 2_000, trace: false, plant: None, storm: false, nodes: 0 }
    }
}

/// The result of one run.
#[derive(Clone)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// Hash of the trace, equal for equal runs of the same build.
    pub hash: u64,
    /// Simulated events.
    pub events: u64,
    /// Commits.
    pub commits: u64,
    /// Server starts.
    pub starts: u64,
    /// Virtual time, in ms.
    pub virtual_ms: u64,
    /// Counts of the rare states reached.
    pub probes: Probes,
    /// The violated invariant, if any.
    pub violation: Option<Violation>,
    /// The end of the trace, if the run failed.
    pub last_lines: Vec<String>,
}

/// The phase of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    /// Faults are injected.
    Safety,
    /// The faults have stopped, and all clients must finish.
    Liveness,
}

/// The state of one standalone run.
pub(crate) struct World {
    pub knobs: Knobs,
    pub chain_one_in: Option<u32>,
    pub workers: Workers,
    pub rng: fastrand::Rng,
    pub clock: SimClock,
    pub queue: Queue,
    pub disk: Arc<Mutex<Disk>>,
    pub server: Option<Server>,
    /// Number of server starts.
    pub incarnation: u64,
    pub connections: FxHashMap<u64, Connection>,
    pub last_connection: u64,
    pub last_step: u64,
    /// The final state has been checked.
    pub is_done: bool,
    pub clients: Vec<Client>,
    pub store: Store,
    pub reference: Reference,
    pub recorder: Recorder,
    pub queues: QueueChecker,
    /// A write that may or may not have survived. The log of the next server run decides.
    pub in_doubt: Option<DiskWrite>,
    pub was_in_doubt: bool,
    /// Every pointer that a client has received.
    pub issued: FxHashSet<u64>,
    /// The durable groups, among which corruption picks its target.
    pub persisted: Vec<DiskWrite>,
    /// The current corruption on the disk.
    pub damaged: Option<Damage>,
    /// Writes in flight from clients to the store, by number.
    pub writes_in_flight: BTreeMap<u64, (WritePointer, Write)>,
    pub last_write: u64,
    /// The transactions that were open at each fence request, by worker step.
    pub fences: FxHashMap<u64, Vec<WritePointer>>,
    /// The highest commit number and the highest pointer that any client has received.
    pub acked_csn: u64,
    pub issued_pointer: u64,
    pub probes: Probes,
    pub trace: Trace,
    pub phase: Phase,
    /// Open connections that have sent garbage.
    pub noisy: Vec<u64>,
    /// Workers start no job until this time.
    pub quiet_to_us: u64,
    /// End of the latest disk or server fault, possibly in the future.
    pub disturbed_to_us: u64,
    /// Time of the last server start or clock step, after which the pointer window must catch up.
    pub stepped_us: u64,
    /// The disk is full until this time.
    pub full_to_us: u64,
    pub events: u64,
    pub steps: u64,
}

/// Virtual time allowed to finish after the faults stop: the longest deadline plus a margin.
const LIVENESS_US: u64 = 120_000_000;

/// Runs one seed.
pub fn run(seed: u64, options: &RunOptions) -> Outcome {
    crate::injected_bugs::inject(options.plant);
    let mut world = World::new(seed, options);
    let checked = catch(|| world.simulate(options.events)).map_err(|found| world.with_history(found));
    let seen = lock(&world.disk).seen;
    world.probes.add(Probe::CachedOnly, seen.cached_only);
    world.probes.add(Probe::CacheLost, seen.cache_lost);
    world.probes.add(Probe::OverwriteRefused, seen.writes_refused);
    world.probes.add(Probe::ReserveUsed, seen.reserve_used);
    Outcome {
        seed,
        hash: world.trace.hash(),
        events: world.events,
        commits: world.reference.csn(),
        starts: world.incarnation,
        virtual_ms: world.clock.now_us() / 1_000,
        last_lines: if checked.is_err() { world.trace.last_lines() } else { Vec::new() },
        violation: checked.err(),
        probes: world.probes.clone(),
    }
}

impl World {
    fn new(seed: u64, options: &RunOptions) -> World {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut knobs = Knobs::draw(&mut rng);
        if has_hot_keys(seed, options) {
            knobs.add_hot_keys(&mut rng);
        }
        knobs.behavior.same_boot = is_injected(Bug::SameBoot);
        knobs.options.batch_plant = options.plant.and_then(Bug::in_batches);
        knobs.options.log.cuts_damage = is_injected(Bug::CutMiddle);
        let clock = SimClock::new();
        let mut disk = Disk::new(clock.clone(), rng.fork(), knobs.behavior);
        disk.may_grow = true;
        World {
            chain_one_in: crate::chain::chain_one_in(seed),
            workers: Workers::draw(seed, options),
            clients: Vec::new(),
            rng,
            queue: Queue::default(),
            disk: Arc::new(Mutex::new(disk)),
            server: None,
            incarnation: 0,
            connections: FxHashMap::default(),
            last_connection: 0,
            last_step: 0,
            is_done: false,
            store: Store::new(),
            reference: Reference::new(),
            recorder: Recorder::default(),
            queues: QueueChecker::default(),
            in_doubt: None,
            was_in_doubt: false,
            issued: FxHashSet::default(),
            persisted: Vec::new(),
            damaged: None,
            writes_in_flight: BTreeMap::new(),
            last_write: 0,
            fences: FxHashMap::default(),
            acked_csn: 0,
            issued_pointer: 0,
            probes: Probes::default(),
            trace: Trace::new(options.trace),
            phase: Phase::Safety,
            noisy: Vec::new(),
            quiet_to_us: 0,
            disturbed_to_us: 0,
            stepped_us: 0,
            full_to_us: 0,
            events: 0,
            steps: 0,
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
        self.queue.push(self.now(), Event::Start);
        for client in 0..self.knobs.clients {
            self.add_client(client);
        }
        let at = self.within(self.knobs.fault_us);
        self.queue.push(at, Event::Fault);
        let at = self.within(self.knobs.collect_us);
        self.queue.push(at, Event::Collect);
        while self.events < events {
            self.step()?;
        }
        self.heal();
        let until = self.now() + LIVENESS_US;
        while !self.is_finished()? {
            self.step()?;
            if self.now() > until {
                return self.check_unfinished();
            }
        }
        let skews = self.recorder.check(&self.reference)?;
        self.probes.add(Probe::SkewAllowed, skews);
        Ok(())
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
            return crate::violation::violation(invariants::LIVE, "the event queue is empty");
        };
        self.clock.advance_to(at);
        self.steps += 1;
        // `turn` counts only the turns that have work.
        self.events += u64::from(!matches!(event, Event::Turn { .. }));
        self.take_persisted()?;
        match event {
            Event::Turn { incarnation } => self.turn(incarnation, at),
            Event::Start => self.start(),
            Event::Disk { incarnation } => {
                if incarnation == self.incarnation {
                    lock(&self.disk).complete_due();
                    self.take_persisted()?;
                    self.watch_disk();
                    self.wake_server((0, 20));
                }
                Ok(())
            }
            Event::ToServer { connection, bytes } => self.arrive_at_server(connection, &bytes),
            Event::ServerSeesEnd { connection } => self.server_sees_end(connection),
            Event::ToClient { connection, bytes } => self.arrive_at_client(connection, bytes),
            Event::ClientSeesEnd { connection } => self.client_sees_end(connection),
            Event::Connect { client, attempt } => self.connect(client, attempt),
            Event::Flush { client } => self.flush(client),
            Event::Wake { client, worker, step } => self.wake(client, worker, step),
            Event::TimeOut { client, worker, step } => self.time_out(client, worker, step),
            Event::StoreWrite { write } => self.complete_write(write),
            Event::Fault => self.inject_fault(),
            Event::Collect => self.collect(),
        }
    }

    /// Passes newly durable groups to the reference model.
    pub fn take_persisted(&mut self) -> CheckResult {
        let persisted = lock(&self.disk).take_persisted();
        for persisted in persisted {
            let group = WrittenGroup::read(&persisted.bytes);
            let last = self.persisted.last().and_then(|last| WrittenGroup::read(&last.bytes));
            if let Some((group, last)) = group.zip(last) {
                let (time, before) = (group.commit_time_ms, last.commit_time_ms);
                ensure(time >= before, invariants::TIMES, || format!("commit time {time} follows {before}"))?;
            }
            if group.is_some_and(|group| group.is_copy) {
                self.check_copy(persisted)?
            } else {
                self.check_durable(persisted)?
            }
        }
        Ok(())
    }

    /// The group that recovery writes again must be the in-doubt write or the last durable group.
    fn check_copy(&mut self, copy: DiskWrite) -> CheckResult {
        let is_original = |other: DiskWrite| {
            let groups = WrittenGroup::read(&copy.bytes).zip(WrittenGroup::read(&other.bytes));
            groups.is_some_and(|(copy, other)| copy.is_same_as(&other))
        };
        self.probes.hit(Probe::LastGroupCopied);
        let was_in_doubt = std::mem::take(&mut self.was_in_doubt);
        if self.in_doubt.take().is_some_and(is_original) {
            self.probes.hit(Probe::UntoldTailKept);
            return self.check_durable(copy);
        }
        self.probes.hit_if(was_in_doubt, Probe::TornTailCut);
        ensure(self.persisted.pop().is_some_and(is_original), invariants::DURABLE, || {
            "recovery did not resume from the last durable group".to_owned()
        })?;
        self.note("copied", &[("segment", copy.segment)]);
        self.persisted.push(copy);
        Ok(())
    }

    /// Ends all faults and starts the liveness phase.
    fn heal(&mut self) {
        self.note("healed", &[]);
        self.phase = Phase::Liveness;
        self.quiet_to_us = 0;
        self.full_to_us = 0;
        self.knobs.net_slow = 0;
        self.knobs.net_us = (20, 500);
        self.knobs.call_us = 10_000_000;
        let mut disk = lock(&self.disk);
        disk.behavior.capacity_bytes = u64::MAX;
        disk.behavior.fails_next = false;
        disk.behavior.stalled_to_us = 0;
        disk.behavior.write_us = (50, 500);
        drop(disk);
        self.repair();
        self.close_noisy();
        if self.server.is_none() {
            self.queue.push(self.now(), Event::Start);
        }
    }

    /// Schedules a delayed write to the store.
    pub fn send_write(&mut self, tx: WritePointer, write: Write, at_us: u64) {
        self.last_write += 1;
        self.writes_in_flight.insert(self.last_write, (tx, write));
        self.queue.push(at_us, Event::StoreWrite { write: self.last_write });
    }

    /// Completes a delayed write to the store.
    pub fn complete_write(&mut self, write: u64) -> CheckResult {
        let Some((tx, Write { key, version })) = self.writes_in_flight.remove(&write) else { return Ok(()) };
        self.note("late write", &[("tx", tx.0), ("key", key as u64)]);
        self.check_write(tx, version.pointer)?;
        self.store.write(key, version);
        Ok(())
    }

    /// Collects garbage in the store, up to the visibility bound.
    fn collect(&mut self) -> CheckResult {
        let at = self.within(self.knobs.collect_us);
        self.queue.push(at, Event::Collect);
        let Some(bounds) = self.bounds() else { return Ok(()) };
        self.check_bound(&bounds)?;
        let has_folded = self.store.fold(bounds.visible, &bounds.snapshot);
        self.probes.hit_hot(HotProbe::Folded, has_folded);
        let before = self.store.collected;
        self.store.collect(bounds.visible, &bounds.snapshot);
        self.probes.hit_if(self.store.collected > before, Probe::GarbageCollected);
        Ok(())
    }
}
