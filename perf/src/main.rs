//! `seriatim-perf`: runs the benchmarks, the scenarios and the comparisons with other systems.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::builder::PossibleValuesParser;
use clap::{Parser, Subcommand, ValueEnum};
use serde::Serialize;
use seriatim_client::Address;
use seriatim_core::text::{escape, with_causes};
use seriatim_perf::Error;
use seriatim_perf::benchmarks::{Benchmark, Outcome, Sizes, benchmarks, measure, write_markdown, write_table};
use seriatim_perf::peers::{self, PeerSizes, Shape, System, compare_at, scenarios, tephra, write_comparisons};
use seriatim_perf::saturation;

/// Exit code if a target is missed under `--strict`.
const EXIT_MISSED: u8 = 3;

/// Benchmark the sequencer against minimal baselines and other systems
#[derive(Parser)]
#[command(name = "seriatim-perf", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Measure the sequencer against baselines, and show which targets are met
    Benchmarks(BenchmarksArgs),
    /// Compare Seriatim with another system, if it is installed
    Peers(PeersArgs),
    /// Measure servers in overload, after a stall, on a slow volume and through clients, in turn with an earlier release
    Saturation(SaturationArgs),
    /// Measure an embedded sequencer with idle, queued and old transactions open
    Scenarios(ScenariosArgs),
    /// Run Tephra's Java client against Tephra and against `seriatim serve --tephra`
    Tephra(TephraArgs),
}

#[derive(clap::Args)]
struct CommonArgs {
    /// Random seed
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    output: Format,
}

#[derive(clap::Args)]
struct BenchmarksArgs {
    /// Run only these benchmarks and their variants
    #[arg(long, value_name = "ID,...", value_delimiter = ',')]
    only: Vec<String>,
    /// Use the full sizes, which take hours
    #[arg(long)]
    full: bool,
    /// Exit with 3 if a target is missed
    #[arg(long)]
    strict: bool,
    /// Rounds per benchmark
    #[arg(long, value_name = "N", default_value_t = 21, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Passes through all benchmarks, over which the rounds are spread
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    passes: u32,
    /// Duration of each side of a round in ms, where the benchmark allows a choice
    #[arg(long, value_name = "MS", default_value_t = 400, value_parser = clap::value_parser!(u64).range(1..=600_000))]
    side_ms: u64,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(clap::Args)]
struct PeersArgs {
    /// The system to compare with
    #[arg(value_enum)]
    peer: PeerName,
    /// Address of a running Seriatim server, or of a cluster's leader [default: a new standalone server]
    #[arg(long, value_name = "ADDR", required_if_eq("peer", "etcd-cluster"))]
    addr: Option<Address>,
    /// Rounds of each comparison
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Duration of each side of a round, in ms
    #[arg(long, value_name = "MS", default_value_t = 500, value_parser = clap::value_parser!(u64).range(1..=600_000))]
    side_ms: u64,
    /// Loads to run, each as connections x pipeline depth
    #[arg(long, value_name = "CxD,...", value_delimiter = ',', default_value = "1x1,16x1,64x1,16x64")]
    shapes: Vec<Shape>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(clap::Args)]
struct SaturationArgs {
    /// The checkout to build and measure
    #[arg(long, value_name = "DIR", default_value = ".")]
    source: PathBuf,
    /// The checkout of an earlier release, which takes turns with it
    #[arg(long, value_name = "DIR")]
    before: Option<PathBuf>,
    /// Use the programs that an earlier run has built
    #[arg(long)]
    no_build: bool,
    /// Run only these situations
    #[arg(long, value_name = "ID,...", value_delimiter = ',', value_parser = PossibleValuesParser::new(saturation::ids()))]
    only: Vec<String>,
    /// A directory on a slow volume [default: an imitation with writes of 2 ms, which needs root, loop devices, FUSE and Python 3]
    #[arg(long, value_name = "DIR")]
    slow_volume: Option<PathBuf>,
    /// Exit with 3 if a target is missed
    #[arg(long)]
    strict: bool,
    /// Rounds of each situation
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Duration of each measurement, in ms. A stall takes 9 s in any case
    #[arg(long, value_name = "MS", default_value_t = 1500, value_parser = clap::value_parser!(u64).range(100..=600_000))]
    side_ms: u64,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    output: Format,
}

#[derive(clap::Args)]
struct ScenariosArgs {
    /// Run only these scenarios
    #[arg(long, value_name = "ID,...", value_delimiter = ',', value_parser = PossibleValuesParser::new(scenarios::ids()))]
    only: Vec<String>,
    /// Take turns with Tephra's transaction manager; the first run downloads it with Maven
    #[arg(long)]
    tephra: bool,
    /// Rounds of each scenario
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Milliseconds for each measurement
    #[arg(long, value_name = "MS", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=600_000))]
    side_ms: u64,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(clap::Args)]
struct TephraArgs {
    /// Path of the seriatim program
    #[arg(long, value_name = "FILE")]
    seriatim: PathBuf,
    /// Run only these scenarios
    #[arg(long, value_name = "ID,...", value_delimiter = ',', value_parser = PossibleValuesParser::new(tephra::ids()))]
    only: Vec<String>,
    /// Rounds of each scenario
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Duration of each side of a round, in ms
    #[arg(long, value_name = "MS", default_value_t = 2000, value_parser = clap::value_parser!(u64).range(1..=600_000))]
    side_ms: u64,
    /// Duration of the load beside the old transaction before each measurement, in ms
    #[arg(long, value_name = "MS", default_value_t = 5000, value_parser = clap::value_parser!(u64).range(1..=600_000))]
    old_ms: u64,
    /// A directory on tmpfs, for the side whose syncs reach no disk. The other sides use the working directory
    #[arg(long, value_name = "DIR", default_value = "/dev/shm")]
    tmpfs: PathBuf,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    output: Format,
    /// Further flags for `seriatim serve`, such as --no-busy-poll
    #[arg(last = true, value_name = "SERVER_FLAGS")]
    server_flags: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum PeerName {
    /// redis-server: INCR, and transactions in Lua
    Redis,
    /// etcd: puts
    Etcd,
    /// Three members of etcd: puts at the leader
    EtcdCluster,
    /// PostgreSQL: upserts of one row
    Postgres,
    /// Apache Tephra: transactions; the first run downloads it with Maven
    Tephra,
    /// Apache Omid's TSO: transactions; the first run downloads it with Maven
    Omid,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    /// A text table
    Table,
    /// JSON
    Json,
    /// A table as in the handbook
    Markdown,
}

#[derive(Serialize)]
struct Report<'r> {
    #[serde(rename = "bars")]
    benchmarks: &'r [Outcome],
    seed: u64,
    seed_str: String,
    full: bool,
    seconds: f64,
}

fn main() -> ExitCode {
    let done = match Arguments::parse().command {
        Command::Benchmarks(args) => run_benchmarks(&args),
        Command::Peers(args) => run_peers(&args),
        Command::Saturation(args) => run_saturation(args),
        Command::Scenarios(args) => run_scenarios(&args),
        Command::Tephra(args) => run_tephra(args),
    };
    match done {
        Ok(code) => code,
        // The reader closed the pipe, as `head` does.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "error: {}", escape(&error.to_string()));
            ExitCode::FAILURE
        }
    }
}

fn run_benchmarks(args: &BenchmarksArgs) -> io::Result<ExitCode> {
    let all = benchmarks();
    if let Some(unknown) = args.only.iter().find(|name| !all.iter().any(|benchmark| benchmark.is_called(name))) {
        let ids = all.iter().map(|benchmark| benchmark.id).collect::<Vec<_>>().join(", ");
        let _ = writeln!(io::stderr(), "error: unknown benchmark {unknown}; choose from {ids}");
        return Ok(ExitCode::from(2));
    }
    let started = Instant::now();
    let side = Duration::from_millis(args.side_ms);
    let sizes = Sizes { full: args.full, rounds: args.rounds, passes: args.passes, side, seed: args.common.seed };
    let is_chosen =
        |benchmark: &Benchmark| args.only.is_empty() || args.only.iter().any(|name| benchmark.is_called(name));
    let chosen: Vec<Benchmark> = all.into_iter().filter(is_chosen).collect();
    let measured = measure(&chosen, &sizes, &mut |benchmark, round, ratio| {
        show_progress(format_args!("{} round {round}: {ratio:.3}", benchmark.id));
    });
    show_progress("");
    let outcomes = measured.map_err(failure)?;
    let (seed, seconds) = (args.common.seed, started.elapsed().as_secs_f64());
    let report = Report { benchmarks: &outcomes, seed, seed_str: seed.to_string(), full: args.full, seconds };
    print(
        &report,
        args.common.output,
        |it, out| write_table(it.benchmarks, out),
        |it, out| write_markdown(it.benchmarks, out),
    )?;
    let is_missed = outcomes.iter().any(|outcome| outcome.met == Some(false));
    Ok(if args.strict && is_missed { ExitCode::from(EXIT_MISSED) } else { ExitCode::SUCCESS })
}

fn run_peers(args: &PeersArgs) -> io::Result<ExitCode> {
    let system = match args.peer {
        PeerName::Redis => System::Redis,
        PeerName::Etcd => System::Etcd,
        PeerName::EtcdCluster => System::EtcdCluster,
        PeerName::Postgres => System::Postgres,
        PeerName::Tephra => System::Tephra,
        PeerName::Omid => System::Omid,
    };
    let (rounds, side, shapes) = (args.rounds, Duration::from_millis(args.side_ms), args.shapes.clone());
    let sizes = PeerSizes { rounds, side, shapes, seed: args.common.seed };
    let compared = compare_at(system, args.addr.as_ref(), &sizes, &mut |what, round, ratio| {
        show_progress(format_args!("{what} round {round} of {rounds}: {ratio:.3}"));
    });
    print_comparison(compared, args.common.output, |it, out| write_comparisons(&it.report, out), peers::write_markdown)
}

fn run_saturation(args: SaturationArgs) -> io::Result<ExitCode> {
    let SaturationArgs { source, before, no_build, only, slow_volume, strict, rounds, side_ms, output } = args;
    let side = Duration::from_millis(side_ms);
    let options = saturation::Options { source, before, builds: !no_build, only, slow_volume, rounds, side };
    let measured = saturation::measure(&options, &mut |step| show_progress(step));
    let is_missed = measured.as_ref().is_ok_and(saturation::Results::is_missed);
    let code = print_comparison(measured, output, saturation::write_table, saturation::write_markdown)?;
    Ok(if strict && is_missed { ExitCode::from(EXIT_MISSED) } else { code })
}

fn run_tephra(args: TephraArgs) -> io::Result<ExitCode> {
    let mut options = tephra::Options::new(args.seriatim);
    (options.only, options.rounds) = (args.only, args.rounds);
    (options.side, options.old) = (Duration::from_millis(args.side_ms), Duration::from_millis(args.old_ms));
    (options.tmpfs, options.server_flags) = (args.tmpfs, args.server_flags);
    let compared = tephra::compare(&options, &mut |step| show_progress(step));
    print_comparison(compared, args.output, tephra::write_table, tephra::write_markdown)
}

fn run_scenarios(args: &ScenariosArgs) -> io::Result<ExitCode> {
    let side = Duration::from_millis(args.side_ms);
    let sizes = Sizes { rounds: args.rounds, side, seed: args.common.seed, ..Sizes::default() };
    let compared = scenarios::compare(&args.only, args.tephra, &sizes);
    print_comparison(
        compared,
        args.common.output,
        |it, out| scenarios::write_table(it, out),
        |it, out| scenarios::write_markdown(it, out),
    )
}

/// Writes a report as a table.
type WriteTable<R> = fn(&R, &mut dyn Write) -> io::Result<()>;

/// Clears the progress line, and prints a comparison or the reason why it was skipped.
fn print_comparison<R: Serialize>(
    compared: Result<R, Error>,
    format: Format,
    text: WriteTable<R>,
    markdown: WriteTable<R>,
) -> io::Result<ExitCode> {
    show_progress("");
    match (compared, format) {
        (Ok(report), _) => print(&report, format, text, markdown)?,
        (Err(error @ Error::NotInstalled { .. }), Format::Table | Format::Markdown) => {
            writeln!(io::stdout(), "skipped: {error}")?
        }
        (Err(error @ Error::NotInstalled { .. }), Format::Json) => {
            writeln!(io::stdout(), "{}", serde_json::json!({ "skipped": error.to_string() }))?;
        }
        (Err(error), _) => return Err(failure(error)),
    }
    Ok(ExitCode::SUCCESS)
}

fn print<R: Serialize>(report: &R, format: Format, text: WriteTable<R>, markdown: WriteTable<R>) -> io::Result<()> {
    let mut out = io::stdout().lock();
    match format {
        Format::Table => text(report, &mut out)?,
        Format::Markdown => markdown(report, &mut out)?,
        Format::Json => writeln!(out, "{}", serde_json::to_string_pretty(report)?)?,
    }
    out.flush()
}

/// Replaces the progress line of a terminal.
fn show_progress(text: impl Display) {
    if io::stderr().is_terminal() {
        let _ = write!(io::stderr(), "\r\x1b[K{text}");
    }
}

fn failure(error: Error) -> io::Error {
    io::Error::other(with_causes(&error))
}
