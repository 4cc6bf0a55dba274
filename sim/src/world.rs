//! The main loop of a standalone run: one server with its disk, clients, network and clock.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use rustc_hash::{FxHashMap, FxHashSet};
use seriatim_core::WritePointer;

use crate::client::Client;
use crate::client_network::Wire;
use crate::clock::SimClock;
use crate::disk::{Disk, Landed, lock};
use crate::faults::Damage;
use crate::injected_bugs::{PlantName, is_planted};
use crate::invariants;
use crate::knobs::Knobs;
use crate::log_reader::WrittenGroup;
use crate::probes::{Probe, Probes};
use crate::queue::{Event, Queue};
use crate::recorder::Recorder;
use crate::reference::{Reference, Write};
use crate::server::Server;
use crate::store::Store;
use crate::trace::Trace;
use crate::violation::{Judged, Violation, catch, hold};

/// Options for one run.
#[derive(Clone, Copy, Debug)]
pub struct RunOptions {
    /// Number of events in the safety phase, in which faults are injected.
    pub events: u64,
    /// Print every event.
    pub trace: bool,
    /// The bug to inject.
    pub plant: Option<PlantName>,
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
    pub rng: fastrand::Rng,
    pub clock: SimClock,
    pub queue: Queue,
    pub disk: Arc<Mutex<Disk>>,
    pub server: Option<Server>,
    /// Number of server starts.
    pub life: u64,
    pub wires: FxHashMap<u64, Wire>,
    pub last_wire: u64,
    pub last_step: u64,
    /// The final state has been checked.
    pub is_done: bool,
    pub clients: Vec<Client>,
    pub store: Store,
    pub reference: Reference,
    pub recorder: Recorder,
    /// A write that may or may not have survived. The log of the next server run decides.
    pub unsure: Option<Landed>,
    pub was_unsure: bool,
    /// Every pointer that a client has received.
    pub given: FxHashSet<u64>,
    /// The durable groups, among which corruption picks its target.
    pub landed: Vec<Landed>,
    /// The current corruption on the disk.
    pub damaged: Option<Damage>,
    /// Writes in flight from clients to the store, by number.
    pub under_way: BTreeMap<u64, (WritePointer, Write)>,
    pub last_write: u64,
    /// The transactions that were open at each fence request, by worker step.
    pub fences: FxHashMap<u64, Vec<WritePointer>>,
    /// The highest commit number and the highest pointer that any client has received.
    pub told_csn: u64,
    pub told_pointer: u64,
    pub probes: Probes,
    pub trace: Trace,
    pub phase: Phase,
    /// Open connections that have sent garbage.
    pub noisy: Vec<u64>,
    /// Workers start no job until this time.
    pub quiet_to_us: u64,
    /// End of the latest disk or server fault, possibly in the future.
    pub trouble_to_us: u64,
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
    crate::injected_bugs::plant(options.plant);
    let mut world = World::new(seed, options);
    let judged = catch(|| world.go(options.events));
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
        starts: world.life,
        virtual_ms: world.clock.now_us() / 1_000,
        last_lines: if judged.is_err() { world.trace.last_lines() } else { Vec::new() },
        violation: judged.err(),
        probes: world.probes.clone(),
    }
}

impl World {
    fn new(seed: u64, options: &RunOptions) -> World {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut knobs = Knobs::draw(&mut rng);
        knobs.manners.same_boot = is_planted(PlantName::SameBoot);
        knobs.options.batch_plant = crate::injected_bugs::batch_plant();
        knobs.options.log.cuts_damage = is_planted(PlantName::CutMiddle);
        let clock = SimClock::new();
        let disk = Disk::new(clock.clone(), rng.fork(), knobs.manners);
        World {
            clients: Vec::new(),
            rng,
            queue: Queue::default(),
            disk: Arc::new(Mutex::new(disk)),
            server: None,
            life: 0,
            wires: FxHashMap::default(),
            last_wire: 0,
            last_step: 0,
            is_done: false,
            store: Store::new(),
            reference: Reference::new(),
            recorder: Recorder::default(),
            unsure: None,
            was_unsure: false,
            given: FxHashSet::default(),
            landed: Vec::new(),
            damaged: None,
            under_way: BTreeMap::new(),
            last_write: 0,
            fences: FxHashMap::default(),
            told_csn: 0,
            told_pointer: 0,
            probes: Probes::default(),
            trace: Trace::new(options.trace),
            phase: Phase::Safety,
            noisy: Vec::new(),
            quiet_to_us: 0,
            trouble_to_us: 0,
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

    pub fn note(&mut self, what: &'static str, facts: &[(&'static str, u64)]) {
        self.trace.note(self.clock.now_us(), what, facts);
    }

    fn go(&mut self, events: u64) -> Judged {
        self.queue.push(self.now(), Event::Start);
        for client in 0..self.knobs.clients {
            self.add_client(client);
        }
        let at = self.within(self.knobs.mishap_us);
        self.queue.push(at, Event::Mishap);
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
                return self.judge_unfinished();
            }
        }
        let skews = self.recorder.judge(&self.reference)?;
        self.probes.add(Probe::SkewAllowed, skews);
        Ok(())
    }

    fn step(&mut self) -> Judged {
        let Some((at, event)) = self.queue.pop() else {
            return crate::violation::broken(invariants::LIVE, "the event queue is empty");
        };
        self.clock.pass_to(at);
        self.steps += 1;
        // `turn` counts only the turns that have work.
        self.events += u64::from(!matches!(event, Event::Turn { .. }));
        self.take_landed()?;
        match event {
            Event::Turn { life } => self.turn(life, at),
            Event::Start => self.start(),
            Event::Disk { life } => {
                if life == self.life {
                    lock(&self.disk).pass();
                    self.take_landed()?;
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
            Event::Land { write } => self.land(write),
            Event::Mishap => self.mishap(),
            Event::Collect => self.collect(),
        }
    }

    /// Passes newly durable groups to the reference model.
    pub fn take_landed(&mut self) -> Judged {
        let landed = lock(&self.disk).take_landed();
        for landed in landed {
            let group = WrittenGroup::read(&landed.bytes);
            let last = self.landed.last().and_then(|last| WrittenGroup::read(&last.bytes));
            if let Some((group, last)) = group.zip(last) {
                let (time, before) = (group.commit_time_ms, last.commit_time_ms);
                hold(time >= before, invariants::TIMES, || format!("commit time {time} follows {before}"))?;
            }
            if group.is_some_and(|group| group.is_copy) { self.judge_copy(landed)? } else { self.judge_landed(landed)? }
        }
        Ok(())
    }

    /// The group that recovery writes again must be the in-doubt write or the last durable group.
    fn judge_copy(&mut self, copy: Landed) -> Judged {
        let is_original = |other: Landed| {
            let groups = WrittenGroup::read(&copy.bytes).zip(WrittenGroup::read(&other.bytes));
            groups.is_some_and(|(copy, other)| copy.is_same_as(&other))
        };
        self.probes.hit(Probe::LastGroupCopied);
        let was_unsure = std::mem::take(&mut self.was_unsure);
        if self.unsure.take().is_some_and(is_original) {
            self.probes.hit(Probe::UntoldTailKept);
            return self.judge_landed(copy);
        }
        self.probes.hit_if(was_unsure, Probe::TornTailCut);
        hold(self.landed.pop().is_some_and(is_original), invariants::DURABLE, || {
            "recovery did not resume from the last durable group".to_owned()
        })?;
        self.note("copied", &[("segment", copy.segment)]);
        self.landed.push(copy);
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
        disk.manners.capacity_bytes = u64::MAX;
        disk.manners.fails_next = false;
        disk.manners.stalled_to_us = 0;
        disk.manners.write_us = (50, 500);
        drop(disk);
        self.repair();
        self.silence();
        if self.server.is_none() {
            self.queue.push(self.now(), Event::Start);
        }
    }

    /// Schedules a delayed write to the store.
    pub fn send_write(&mut self, tx: WritePointer, write: Write, at_us: u64) {
        self.last_write += 1;
        self.under_way.insert(self.last_write, (tx, write));
        self.queue.push(at_us, Event::Land { write: self.last_write });
    }

    /// Completes a delayed write to the store.
    pub fn land(&mut self, write: u64) -> Judged {
        let Some((tx, Write { key, version })) = self.under_way.remove(&write) else { return Ok(()) };
        self.note("late write", &[("tx", tx.0), ("key", key as u64)]);
        self.judge_write(tx, version.pointer)?;
        self.store.write(key, version);
        Ok(())
    }

    /// Collects garbage in the store, up to the visibility bound.
    fn collect(&mut self) -> Judged {
        let at = self.within(self.knobs.collect_us);
        self.queue.push(at, Event::Collect);
        let Some(bounds) = self.bounds() else { return Ok(()) };
        self.judge_bound(&bounds)?;
        let before = self.store.collected;
        self.store.collect(bounds.visible, &bounds.snapshot);
        self.probes.hit_if(self.store.collected > before, Probe::GarbageCollected);
        Ok(())
    }
}
