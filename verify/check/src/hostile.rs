//! `seriatim check hostile`: subjects servers to misbehaving clients and overload, and verifies that well-behaved
//! clients are hardly affected.
//!
//! Each scenario is a submodule that starts its own servers and compares its measurements with limits. `--untimed`
//! disables the limits on times. [`well_behaved`] has the well-behaved clients.

mod descriptors;
mod half_open;
mod large;
mod malformed;
mod overload;
mod report;
mod slow;
mod stop;
mod unauthenticated;
mod well_behaved;

use std::process::ExitCode;
use std::time::Instant;

use clap::ValueEnum;
use serde::Serialize;

use self::report::{Findings, Report, Verdict};
use crate::error::CheckError;
use crate::harness::args::{CommonArgs, SeedArgs, value_name};
use crate::harness::report::EXIT_INTERRUPTED;
use crate::harness::run::{Run, in_directory};
use crate::harness::threads::alongside;
use seriatim_console::open_files::raise_limit;
use seriatim_console::output::{EXIT_FAILED, Outcome, OutputArgs, note};

/// Exit code if a requested scenario cannot run on this machine.
const EXIT_COULD_NOT: u8 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Scenario {
    /// Malformed frames, sent whole and in pieces
    Malformed,
    /// Clients that never read, and clients that send one byte per second
    Slow,
    /// Maximum-size change sets alongside small ones, and more open transactions than allowed
    Large,
    /// Ten times the server's maximum throughput
    Overload,
    /// The same overload on three members; the leader must not change
    ClusterOverload,
    /// More clients than the server's limit of open files
    Descriptors,
    /// Wrong tokens, TLS mismatches, and unauthenticated connections in every slot
    Strangers,
    /// SIGTERM under load and with a stuck disk, and a panic
    Stop,
    /// Clients whose host disappears without closing connections. Takes a minute and requires root
    HalfOpen,
}

/// Arguments of the check.
#[derive(Clone, Debug, clap::Args)]
pub struct HostileArgs {
    /// Scenarios to run, separated by commas. Default: all that this machine supports
    #[arg(long, value_enum, value_name = "NAME", value_delimiter = ',')]
    only: Vec<Scenario>,
    /// Use a tenth of the sizes below, and skip the long waits
    #[arg(long)]
    quick: bool,
    /// Number of malformed frames
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1_000..=1_000_000_000))]
    frames: u64,
    /// Number of clients that do not read, send slowly or disappear
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(100..=9_000))]
    peers: u32,
    /// Logins with a wrong token
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(100..=10_000_000))]
    logins: u64,
    /// Seconds of overload
    #[arg(long, value_name = "S", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    overload_secs: u64,
    /// Number of measurements of the well-behaved clients, each without and with the attack
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    rounds: u32,
    /// Length of each measurement, in ms
    #[arg(long, value_name = "MS", default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(50..=600_000))]
    side_ms: u64,
    /// Report times without enforcing their limits, for a busy machine
    #[arg(long)]
    untimed: bool,
    #[command(flatten)]
    seed: SeedArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl HostileArgs {
    /// The arguments with `--quick` applied.
    fn sized(&self) -> HostileArgs {
        if !self.quick {
            return self.clone();
        }
        HostileArgs {
            frames: self.frames / 10,
            peers: self.peers / 10,
            logins: self.logins / 10,
            overload_secs: self.overload_secs.div_ceil(10),
            rounds: self.rounds.min(3),
            side_ms: self.side_ms / 4,
            ..self.clone()
        }
    }
}

/// The inputs of a scenario.
struct Context<'a> {
    /// With an empty directory.
    run: Run,
    args: &'a HostileArgs,
}

impl std::ops::Deref for Context<'_> {
    type Target = Run;

    fn deref(&self) -> &Run {
        &self.run
    }
}

/// Runs the check and prints its report.
pub fn run(args: &HostileArgs) -> Outcome {
    raise_limit();
    let common = CommonArgs { inject_bug: None, seed: args.seed, output: args.output };
    match in_directory("hostile", None, &common, |run| check(args, run), |report| report.failed) {
        Ok(report) => {
            args.output.print(&report, |report, out| writeln!(out, "{report}"))?;
            Ok(match (report.failed, report.could_not && !args.only.is_empty()) {
                (true, _) => ExitCode::from(EXIT_FAILED),
                (false, true) => ExitCode::from(EXIT_COULD_NOT),
                (false, false) => ExitCode::SUCCESS,
            })
        }
        Err(CheckError::Interrupted) => Ok(ExitCode::from(EXIT_INTERRUPTED)),
        Err(error) => Err(error.into()),
    }
}

fn check(args: &HostileArgs, run: &Run) -> Result<Report, CheckError> {
    let sized = args.sized();
    let run_one = |scenario| run_scenario(scenario, &Context { run: run.part(&value_name(scenario))?, args: &sized });
    let all =
        || Scenario::value_variants().iter().copied().filter(|scenario| !args.quick || !scenario.takes_a_minute());
    let scenarios: Vec<Scenario> = if args.only.is_empty() { all().collect() } else { args.only.clone() };
    // Scenarios that mostly wait run concurrently with the rest.
    let (aside, in_turn): (Vec<_>, Vec<_>) = scenarios.into_iter().partition(|scenario| scenario.takes_a_minute());
    let run_in_turn = || in_turn.into_iter().map(run_one).collect::<Result<Vec<_>, _>>();
    let (aside, in_turn) = alongside(aside, |scenario, _| run_one(scenario), run_in_turn)?;
    Ok(Report::new(run.seed, in_turn.into_iter().map(Ok).chain(aside).collect::<Result<_, _>>()?))
}

impl Scenario {
    fn takes_a_minute(self) -> bool {
        self == Scenario::HalfOpen
    }
}

/// Runs one scenario. An error becomes its verdict, so that the other scenarios still run.
fn run_scenario(scenario: Scenario, context: &Context<'_>) -> Result<Verdict, CheckError> {
    context.check_interrupted()?;
    let (mut findings, started) = (Findings::new(context.args.untimed), Instant::now());
    let result = match scenario {
        Scenario::Malformed => malformed::run(context, &mut findings),
        Scenario::Slow => slow::run(context, &mut findings),
        Scenario::Large => large::run(context, &mut findings),
        Scenario::Overload => overload::run(context, &mut findings),
        Scenario::ClusterOverload => overload::run_cluster(context, &mut findings),
        Scenario::Descriptors => descriptors::run(context, &mut findings),
        Scenario::Strangers => unauthenticated::run(context, &mut findings),
        Scenario::Stop => stop::run(context, &mut findings),
        Scenario::HalfOpen => half_open::run(context, &mut findings),
    };
    if matches!(result, Err(CheckError::Interrupted)) {
        return Err(CheckError::Interrupted);
    }
    let verdict = Verdict::new(scenario, findings, result, started.elapsed());
    note!("{verdict}");
    Ok(verdict)
}
