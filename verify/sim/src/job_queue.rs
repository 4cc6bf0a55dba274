//! The run of a job queue: the production rules of `seriatim_kv::jobs`, with table servers and workers around them.
//!
//! ```text
//!  workers ──▶ servers (a board each) ──▶ the rules ──▶ tables ──▶ each commit ──▶ checker
//!                 ▲      programs ────────▶    ┘          │
//!                 └──────────────── the feed, late ───────┘
//! ```
//!
//! The rules read synchronously, so they cannot wait for the simulated stores of a logged database. They run on a model of
//! snapshot isolation instead (`tables.rs`), which the other runs show the database to provide. A transaction begins, runs
//! the rules and commits in three events, between which anything else may happen.
//!
//! In a *calm* run only the jobs themselves fail, so the checker can demand more. In the other runs, servers crash and lose
//! their place in the feed, the database is away, commits are refused, replies are lost, and processes are killed or paused.
//! Afterwards every job must end, the empty queue must cost no read, and the sweep must leave no garbage.

pub(crate) mod bugs;
mod calls;
mod checker;
mod knobs;
mod programs;
mod servers;
mod tables;
mod workers;

use std::collections::BTreeMap;
use std::sync::Mutex;

use seriatim_kv::jobs::Board;
use seriatim_net::Clock;

use self::bugs::JobBug;
use self::calls::{Call, TAKE_WAIT_MS};
use self::checker::{Change, Fact, Job};
use self::knobs::{QueueKnobs, SERVERS_MAX};
use self::servers::Server;
use self::tables::{Tables, Transaction};
use self::workers::{Process, Worker};
use crate::clock::SimClock;
use crate::invariants;
use crate::probes::{JobProbe, Probes};
use crate::queue::Queue;
use crate::run_options::{Outcome, RunOptions};
use crate::trace::Trace;
use crate::violation::{CheckResult, Violation, catch, ensure};

/// The name of the queue's table.
const QUEUE: &str = "jobs";
/// The time between two looks of the servers at their waiting workers, and of the checker at the waiting jobs.
const TICK_MS: u64 = 100;
/// These events are smaller than those of a sequencer, so a run has this many times as many.
const EVENTS_FACTOR: u64 = 2;
/// Virtual time in which all jobs must end after the faults. A backlog of slow jobs may have a single worker.
const LIVENESS_MS: u64 = 3_600_000;

/// What happens at an event. `'b` is the lifetime of the boards, which a take borrows until it has committed.
type Step<'b> = Box<dyn FnOnce(&mut QueueRun<'b>) -> CheckResult + 'b>;

/// The state of one run. Jobs, servers, processes and workers are identified by their indices.
struct QueueRun<'b> {
    knobs: QueueKnobs,
    rng: fastrand::Rng,
    clock: SimClock,
    steps: Queue<Step<'b>>,
    events: u64,
    /// Whether programs still enqueue jobs, and faults still happen.
    is_disturbed: bool,
    tables: Tables,
    /// No transaction commits before this time.
    outage_until_ms: u64,
    servers: Vec<Server<'b>>,
    /// The requests of workers that have no reply yet, by their numbers.
    calls: BTreeMap<u64, Call<'b>>,
    last_call: u64,
    processes: Vec<Process>,
    workers: Vec<Worker>,
    jobs: Vec<Job>,
    /// The last time at which a take has given a job up.
    last_give_up_ms: u64,
    sweep_cursor: Vec<u8>,
    /// The reads of all takes and of all scans for them.
    reads_of_takes: u64,
    probes: Probes,
    trace: Trace,
}

/// Runs one seed.
pub(crate) fn run(seed: u64, options: &RunOptions, bug: Option<JobBug>) -> Outcome {
    // The rules draw from the thread's generator.
    fastrand::seed(seed);
    let mut rng = fastrand::Rng::with_seed(seed);
    let boards: [Mutex<Board>; SERVERS_MAX] = Default::default();
    let knobs = QueueKnobs::draw(&mut rng, bug);
    let mut run = QueueRun {
        servers: boards[..knobs.servers].iter().map(Server::new).collect(),
        tables: Tables::new(knobs.page_rows, bug),
        knobs,
        rng,
        clock: SimClock::new(),
        steps: Queue::default(),
        events: 0,
        is_disturbed: true,
        outage_until_ms: 0,
        calls: BTreeMap::new(),
        last_call: 0,
        processes: Vec::new(),
        workers: Vec::new(),
        jobs: Vec::new(),
        last_give_up_ms: 0,
        sweep_cursor: Vec::new(),
        reads_of_takes: 0,
        probes: Probes::default(),
        trace: Trace::new(options.trace),
    };
    let checked = catch(|| run.simulate(options.events));
    Outcome {
        seed,
        hash: run.trace.hash(),
        events: run.events,
        commits: run.tables.csn(),
        starts: run.servers.iter().map(|server| server.starts).sum(),
        virtual_ms: run.clock.now_us() / 1_000,
        last_lines: if checked.is_err() { run.trace.last_lines() } else { Vec::new() },
        violation: checked.err(),
        probes: run.probes,
    }
}

/// The result of the rules in a transaction: what becomes true if it commits, and a value for its caller.
type Worked<T> = Result<(Vec<Fact>, T), Violation>;

impl<'b> QueueRun<'b> {
    fn simulate(&mut self, events: u64) -> CheckResult {
        let QueueKnobs { is_calm, fresh_max, latency_ms, feed_lag_ms, .. } = self.knobs;
        let head = fresh_max.unwrap_or(0) as u64;
        self.note("knobs", &[("calm", is_calm.into()), ("head", head), ("latency", latency_ms), ("lag", feed_lag_ms)]);
        for server in 0..self.servers.len() {
            self.start_server(server);
        }
        for _ in 0..self.knobs.processes {
            self.start_process();
        }
        self.repeat((TICK_MS, TICK_MS), Self::tick);
        self.repeat(self.knobs.enqueue_every_ms, Self::enqueue);
        self.repeat(self.knobs.disturb_every_ms, Self::disturb);
        self.repeat(self.knobs.sweep_every_ms, Self::sweep);
        while self.events < EVENTS_FACTOR * events {
            self.step()?;
        }
        self.is_disturbed = false;
        // The last enqueues and retries are still under way.
        self.run_for(1_000)?;
        let until_ms = self.now_ms() + LIVENESS_MS;
        while let Some(job) = self.jobs.iter().find(|job| job.is_queued()) {
            ensure(self.now_ms() < until_ms, invariants::LIVE, || format!("a job does not end: {job:?}"))?;
            self.run_for(TICK_MS)?;
        }
        self.check_rest()
    }

    /// Checks the costs of the empty queue, and what remains of its jobs.
    fn check_rest(&mut self) -> CheckResult {
        // A gap is scanned when it is due, even if its jobs have gone. Workers may still perform jobs that have gone, too.
        self.run_for(self.tables.latest_due_ms.saturating_sub(self.now_ms()) + TAKE_WAIT_MS)?;
        let before = self.reads_of_takes;
        self.run_for(TAKE_WAIT_MS + 1_000)?;
        let reads = self.reads_of_takes - before;
        ensure(reads == 0, invariants::IDLE_READS, || format!("idle workers have caused {reads} reads"))?;
        self.sweep_all()?;
        self.check_no_garbage()?;
        self.check_failed_jobs()
    }

    fn tick(&mut self) -> CheckResult {
        for server in 0..self.servers.len() {
            self.wake_takes(server)?;
        }
        self.check_promptness()
    }

    /// Does something rare: an operator's command, a deployment, or a fault.
    fn disturb(&mut self) -> CheckResult {
        if !self.is_disturbed {
            return Ok(());
        }
        let server = self.rng.usize(..self.servers.len());
        match self.rng.u32(..if self.knobs.is_calm { 20 } else { 36 }) {
            0..7 => self.cancel(),
            7..11 => self.retry(),
            11 => self.empty_queue(),
            12..20 => self.stop_process(),
            20..23 => self.kill_some_process(),
            23..30 => self.pause_process(),
            30..33 => self.crash_server(server),
            33..35 => self.lose_feed(server),
            _ => self.begin_outage(),
        }
        Ok(())
    }

    fn step(&mut self) -> CheckResult {
        let (at_us, step) = self.steps.pop().expect("the tick is always scheduled");
        self.clock.advance_to(at_us);
        self.events += 1;
        step(self)
    }

    fn run_for(&mut self, time_ms: u64) -> CheckResult {
        let end_ms = self.now_ms() + time_ms;
        while self.now_ms() < end_ms {
            self.step()?;
        }
        Ok(())
    }

    fn now_ms(&self) -> u64 {
        self.clock.wall_ms()
    }

    fn note(&mut self, what: &'static str, values: &[(&'static str, u64)]) {
        self.trace.note(self.clock.now_us(), what, values);
    }

    fn hit(&mut self, probe: JobProbe, condition: bool) {
        self.probes.hit_job(probe, condition);
    }

    /// Whether a fault happens that strikes once in this many times.
    fn is_unlucky(&mut self, times: u32) -> bool {
        self.is_disturbed && !self.knobs.is_calm && self.rng.u32(..times) == 0
    }

    /// Schedules a step for a random time between `from` and `to` ms from now.
    fn after(&mut self, (from, to): (u64, u64), step: impl FnOnce(&mut Self) -> CheckResult + 'b) {
        let at_us = self.clock.now_us() + self.rng.u64(from * 1_000..=to * 1_000);
        self.steps.push(at_us, Box::new(step));
    }

    /// Schedules a step after the time of one message.
    fn soon(&mut self, step: impl FnOnce(&mut Self) -> CheckResult + 'b) {
        self.after((0, self.knobs.latency_ms), step);
    }

    fn repeat(&mut self, every_ms: (u64, u64), step: fn(&mut Self) -> CheckResult) {
        self.after(every_ms, move |run| {
            run.repeat(every_ms, step);
            step(run)
        });
    }

    /// Begins a transaction now, later does its `work`, and later still tries to commit it. `then` learns whether the
    /// transaction has committed. A crash of `server` ends the transaction, unless the commit is already on its way.
    fn transact<T: 'b>(
        &mut self,
        server: Option<usize>,
        work: impl FnOnce(&mut Self, &mut Transaction) -> Worked<T> + 'b,
        then: impl FnOnce(&mut Self, bool, T) -> CheckResult + 'b,
    ) {
        let crashes = move |run: &Self| server.map(|server| run.servers[server].crashes);
        let crashes_before = crashes(self);
        let mut tx = self.tables.begin(self.now_ms());
        self.soon(move |run| {
            if crashes(run) != crashes_before {
                return Ok(());
            }
            let (facts, value) = work(run, &mut tx)?;
            run.soon(move |run| {
                let is_refused = tx.now_ms < run.outage_until_ms || run.is_unlucky(60);
                let has_committed = !is_refused && run.commit(tx, facts)?;
                if crashes(run) == crashes_before { then(run, has_committed, value) } else { Ok(()) }
            });
            Ok(())
        });
    }

    /// Returns false if the transaction loses a conflict.
    fn commit(&mut self, tx: Transaction, facts: Vec<Fact>) -> Result<bool, Violation> {
        let before = self.tables.csn();
        if !self.tables.commit(&tx) {
            self.hit(JobProbe::SweepLost, matches!(facts[..], [Fact::Swept]));
            self.hit(JobProbe::LeaseLost, facts.iter().any(|fact| matches!(fact, Fact::Job(_, Change::Leased { .. }))));
            return Ok(false);
        }
        self.check_commit(&tx, facts)?;
        if self.tables.csn() > before {
            self.publish();
        }
        Ok(true)
    }
}
