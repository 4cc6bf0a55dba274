//! Runs a range of seeds on several threads and reports the smallest seed that fails.

use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use crate::frame_fuzz;
use crate::hot_keys::HotKeyBug;
use crate::job_queue::{self, bugs::JobBug};
use crate::logged::bugs::{self, LoggedBug};
use crate::mutex::lock;
use crate::probes::Probes;
use crate::run_options::{Outcome, RunOptions};
use crate::violation::Violation;
use crate::world;

/// Number of runs between progress messages.
const PROGRESS_EVERY: u64 = 1_000;

/// Runs one seed.
type RunSeed<'a> = &'a (dyn Fn(u64) -> Outcome + Sync);

/// A range of seeds and how to run them.
#[derive(Clone, Copy, Debug)]
pub struct Campaign {
    /// The first seed.
    pub first_seed: u64,
    /// Number of seeds.
    pub seeds: u64,
    /// Number of concurrent runs. Each run uses one thread.
    pub threads: usize,
    /// Run each seed twice to check determinism.
    pub twice: bool,
    /// Begin no further seed after this time.
    pub until: Option<Instant>,
    /// Options for each run.
    pub run: RunOptions,
}

/// Totals over the runs of a campaign.
#[derive(Clone, Default)]
pub struct Tally {
    /// Completed runs.
    pub runs: u64,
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
    /// The failure with the smallest seed.
    pub failure: Option<Outcome>,
}

impl Tally {
    fn add(&mut self, outcome: &Outcome) {
        self.runs += 1;
        self.events += outcome.events;
        self.commits += outcome.commits;
        self.starts += outcome.starts;
        self.virtual_ms += outcome.virtual_ms;
        self.probes.join(&outcome.probes);
    }
}

impl Campaign {
    /// Runs the seeds. No higher seed starts after one has failed.
    pub fn run(&self) -> Tally {
        self.run_all(&|| ())
    }

    /// Like [`Campaign::run`], with an injected bug of queues or adds.
    pub fn run_with(&self, bug: HotKeyBug) -> Tally {
        self.run_all(&|| HotKeyBug::inject(Some(bug)))
    }

    /// Like [`Campaign::run`], with a logged database in every run, and with an injected bug of it if there is one.
    pub fn run_logged(&self, bug: Option<LoggedBug>) -> Tally {
        self.run_all(&|| bugs::force(bug))
    }

    /// Like [`Campaign::run`], with a job queue as every run, and with an injected bug of it if there is one.
    pub fn run_jobs(&self, bug: Option<JobBug>) -> Tally {
        self.run_on_threads(&|| (), &|seed| job_queue::run(seed, &self.run, bug))
    }

    fn run_all(&self, prepare: &(dyn Fn() + Sync)) -> Tally {
        let run = if self.run.storm && self.run.nodes == 0 { frame_fuzz::run } else { world::run };
        self.run_on_threads(prepare, &|seed| run(seed, &self.run))
    }

    /// Each thread calls `prepare` first.
    fn run_on_threads(&self, prepare: &(dyn Fn() + Sync), run: RunSeed<'_>) -> Tally {
        let next = AtomicU64::new(self.first_seed);
        let end = AtomicU64::new(self.first_seed.saturating_add(self.seeds));
        let tally = Mutex::new(Tally::default());
        std::thread::scope(|scope| {
            for _ in 0..self.threads.max(1) {
                scope.spawn(|| {
                    prepare();
                    self.take_seeds(run, &next, &end, &tally)
                });
            }
        });
        tally.into_inner().unwrap_or_else(PoisonError::into_inner)
    }

    fn take_seeds(&self, run: RunSeed<'_>, next: &AtomicU64, end: &AtomicU64, tally: &Mutex<Tally>) {
        loop {
            // Relaxed: running one seed too many is harmless.
            let seed = next.fetch_add(1, Ordering::Relaxed);
            let is_late = self.until.is_some_and(|until| Instant::now() >= until);
            if is_late || seed >= end.load(Ordering::Relaxed) {
                return;
            }
            let outcome = self.run_seed(run, seed);
            let mut tally = lock(tally);
            tally.add(&outcome);
            if tally.runs.is_multiple_of(PROGRESS_EVERY) {
                let _ = writeln!(io::stderr(), "{} of {} seeds", tally.runs, self.seeds);
            }
            let is_first = tally.failure.as_ref().is_none_or(|failure| failure.seed > seed);
            if outcome.violation.is_some() && is_first {
                end.fetch_min(seed, Ordering::Relaxed);
                tally.failure = Some(outcome);
            }
        }
    }

    fn run_seed(&self, run: RunSeed<'_>, seed: u64) -> Outcome {
        let mut outcome = run(seed);
        if self.twice && outcome.violation.is_none() {
            let again = run(seed);
            if again.hash != outcome.hash {
                let text = format!("the first run has hash {:016x}, the second {:016x}", outcome.hash, again.hash);
                outcome.violation = Some(Violation { law: "runs are deterministic", text });
            }
        }
        outcome
    }
}
