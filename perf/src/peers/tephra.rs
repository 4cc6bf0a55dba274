//! Tephra's unchanged Java client against Tephra's service and against `seriatim serve --tephra`.
//!
//! Tephra never syncs its local log, and Seriatim syncs before it replies to a start or a commit. So there are three
//! sides: Tephra, Seriatim on the same disk, and Seriatim on tmpfs, where a sync reaches no disk. Each side has a
//! server and a load generator. The sides alternate (A B C A B C …), and the results are medians.

mod report;
mod servers;

use std::path::PathBuf;
use std::time::Duration;

use self::report::Sample;
pub use self::report::{Figures, Goal, Outcome, Ratios, Report, SideResult, write_markdown, write_table};
use self::servers::Server;
use super::generator::Generator;
use super::java::{JIT_MAX, TEPHRA};
use super::{Shape, WARM_UP};
use seriatim_load::cpu::Steal;
use seriatim_load::error::Error;
use seriatim_load::machine::RunInfo;

/// The JIT compilers' time after a server's start, in rounds, so that a trial with short rounds stays short.
const JIT_ROUNDS: u32 = 8;

/// Parameters of the comparison.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct Options {
    /// Path of the `seriatim` program.
    pub seriatim: PathBuf,
    /// Further flags for `seriatim serve`.
    pub server_flags: Vec<String>,
    /// A directory on tmpfs.
    pub tmpfs: PathBuf,
    /// The [`ids`] of the scenarios to run; all if empty.
    pub only: Vec<String>,
    /// Rounds of each scenario, at least 1.
    pub rounds: u32,
    /// The measured time of one side in one round.
    pub side: Duration,
    /// How long the load runs beside the old transaction before each measurement.
    pub old: Duration,
}

impl Options {
    /// All scenarios, in three rounds of two seconds.
    pub fn new(seriatim: PathBuf) -> Options {
        Options {
            seriatim,
            server_flags: Vec::new(),
            tmpfs: PathBuf::from("/dev/shm"),
            only: Vec::new(),
            rounds: 3,
            side: Duration::from_secs(2),
            old: Duration::from_secs(5),
        }
    }
}

/// The transactions that the server holds beside the load.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Preload {
    Nothing,
    /// One open SHORT transaction. Tephra keeps every change set committed since its start, and scans them all in each
    /// check, so its rate keeps falling. To make the rounds alike, each starts a new one.
    Old,
    /// Open LONG transactions, which every start lists. SHORT ones would add the effect of [`Preload::Old`].
    Open(u64),
    /// Invalid transactions, which every start lists.
    Invalid(u64),
}

struct Scenario {
    id: &'static str,
    connections: u32,
    preload: Preload,
    /// The least ratio of Seriatim's rate to Tephra's that meets the goal.
    rate_goal: Option<f64>,
}

/// Scenarios share servers, which saves their warm-up. The LONG transactions never end, so only a scenario with new
/// servers may follow them.
const SCENARIOS: [Scenario; 6] = [
    Scenario { id: "1", connections: 1, preload: Preload::Nothing, rate_goal: None },
    Scenario { id: "32", connections: 32, preload: Preload::Nothing, rate_goal: None },
    Scenario { id: "128", connections: 128, preload: Preload::Nothing, rate_goal: None },
    Scenario { id: "old", connections: 32, preload: Preload::Old, rate_goal: Some(10.0) },
    Scenario { id: "open", connections: 32, preload: Preload::Open(10_000), rate_goal: None },
    Scenario { id: "invalid", connections: 32, preload: Preload::Invalid(100_000), rate_goal: Some(2.0) },
];

/// The IDs of all scenarios.
pub fn ids() -> Vec<&'static str> {
    SCENARIOS.iter().map(|scenario| scenario.id).collect()
}

/// Runs the scenarios. Calls `progress` with a description of each step.
///
/// # Errors
/// [`Error::NotInstalled`] without Java or Maven. Also if a directory is on the wrong kind of file system, if a program
/// fails, or if the client does not see exactly the preloaded transactions.
pub fn compare(options: &Options, progress: &mut dyn FnMut(&str)) -> Result<Report, Error> {
    let version = TEPHRA.version()?;
    let is_chosen = |scenario: &&Scenario| options.only.is_empty() || options.only.iter().any(|id| id == scenario.id);
    let chosen: Vec<&Scenario> = SCENARIOS.iter().filter(is_chosen).collect();
    let mut scenarios = Vec::new();
    for group in chosen.chunk_by(|one, next| one.invalid() == next.invalid()) {
        progress("starting the servers");
        let mut sides = servers::start(options, group[0].invalid())?;
        let jit = options.side.saturating_mul(JIT_ROUNDS).min(JIT_MAX);
        each_side(&mut sides, "warm-up", progress, |generator| generator.run(TEPHRA.jit_shape, WARM_UP, jit))?;
        for scenario in group {
            scenarios.push(scenario.run(&mut sides, options, progress)?);
        }
    }
    Ok(Report {
        version,
        server_flags: options.server_flags.clone(),
        rounds: options.rounds.max(1),
        side_s: options.side.as_secs_f64(),
        scenarios,
        run: RunInfo::here(),
    })
}

/// Takes one step on each side in turn. An error names the side.
fn each_side<T>(
    sides: &mut [(Server, Generator)],
    name: &str,
    progress: &mut dyn FnMut(&str),
    step: impl Fn(&mut Generator) -> Result<T, Error>,
) -> Result<Vec<T>, Error> {
    let results = sides.iter_mut().map(|(server, generator)| {
        progress(&format!("{name}: {}", server.label()));
        step(generator).map_err(|error| server.failed(error))
    });
    results.collect()
}

impl Scenario {
    fn invalid(&self) -> u64 {
        if let Preload::Invalid(count) = self.preload { count } else { 0 }
    }

    fn shape(&self) -> Shape {
        Shape { connections: self.connections, depth: 1 }
    }

    fn describe(&self, options: &Options) -> String {
        let beside = match self.preload {
            Preload::Nothing => String::new(),
            Preload::Old => format!(", one open SHORT transaction, measured after {:?} of load beside it", options.old),
            Preload::Open(count) => format!(", {count} open LONG transactions"),
            Preload::Invalid(count) => format!(", {count} invalid transactions"),
        };
        format!("{} connection{}{beside}", self.connections, if self.connections == 1 { "" } else { "s" })
    }

    fn run(
        &self,
        sides: &mut [(Server, Generator)],
        options: &Options,
        progress: &mut dyn FnMut(&str),
    ) -> Result<Outcome, Error> {
        each_side(sides, &format!("scenario {}, preload", self.id), progress, |generator| {
            if let Preload::Open(count) = self.preload {
                self.ask(generator, &format!("start-long {count}"), count)?;
            }
            // Another scenario takes other branches, which the JVMs then recompile.
            generator.run(self.shape(), WARM_UP, options.side)
        })?;
        let (mut rounds, mut steal) = (Vec::new(), Vec::new());
        for round in 1..=options.rounds.max(1) {
            let (name, before) = (format!("scenario {}, round {round}", self.id), Steal::now());
            rounds.push(each_side(sides, &name, progress, |generator| self.measure(generator, options))?);
            steal.push(before.percent_since());
        }
        let labels: Vec<&str> = sides.iter().map(|(server, _)| server.label()).collect();
        Ok(Outcome::of(self.id, self.describe(options), self.rate_goal, &labels, &rounds, &steal))
    }

    /// One side of one round. The preload is checked before and after it.
    fn measure(&self, generator: &mut Generator, options: &Options) -> Result<Sample, Error> {
        let (first_request, open, warm_up) = match self.preload {
            Preload::Old => ("start-old", 1, options.old),
            Preload::Open(count) => ("count", count, WARM_UP),
            Preload::Nothing | Preload::Invalid(_) => ("count", 0, WARM_UP),
        };
        self.ask(generator, first_request, open)?;
        let window = generator.run(self.shape(), warm_up, options.side)?;
        self.ask(generator, "count", open)?;
        if self.preload == Preload::Old {
            self.ask(generator, "commit-old", 0)?;
        }
        Sample::of(&window)
    }

    /// Sends a request of `TephraPreload.java`, after which the client must see `open` open transactions and the
    /// scenario's invalid ones.
    fn ask(&self, generator: &mut Generator, request: &str, open: u64) -> Result<(), Error> {
        let ([seen_open, seen_invalid], invalid) = (generator.ask(request)?, self.invalid());
        if (seen_open, seen_invalid) == (open, invalid) {
            return Ok(());
        }
        let text = format!(
            "the client sees {seen_open} open and {seen_invalid} invalid transactions, expected {open} and {invalid}"
        );
        Err(Error::Io { what: "check the preload", source: std::io::Error::other(text) })
    }
}
