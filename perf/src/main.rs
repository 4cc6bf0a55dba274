//! `seriatim-perf`: runs the benchmarks, the scenarios and the comparisons with other systems.

use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Parser, Subcommand, ValueEnum};
use serde::Serialize;
use seriatim_core::text::escape;
use seriatim_perf::Error;
use seriatim_perf::benchmarks::{Bar, Outcome, Sizes, bars, measure, write_table};
use seriatim_perf::peers::{Peer, PeerSizes, Shape, compare, write_comparisons};
use seriatim_perf::scenarios::{Measured, measure_situations};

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
    Bars(BarsArgs),
    /// Compare Seriatim with another system, if it is installed
    Peers(PeersArgs),
    /// Measure an embedded sequencer with idle, queued and old transactions open
    Situations(SituationsArgs),
}

#[derive(clap::Args)]
struct BarsArgs {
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
    /// Random seed
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    output: Format,
}

#[derive(clap::Args)]
struct PeersArgs {
    /// The system to compare with
    #[arg(value_enum)]
    peer: PeerName,
    /// Rounds of each comparison
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Duration of each side of a round, in ms
    #[arg(long, value_name = "MS", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=600_000))]
    side_ms: u64,
    /// Loads to run, each as connections x pipeline depth
    #[arg(long, value_name = "CxD,...", value_delimiter = ',', default_value = "1x1,16x1,16x64")]
    shapes: Vec<Shape>,
    /// Random seed
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    output: Format,
}

#[derive(clap::Args)]
struct SituationsArgs {
    /// Milliseconds for each measurement
    #[arg(long, value_name = "MS", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=600_000))]
    side_ms: u64,
    /// Random seed
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    output: Format,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum PeerName {
    /// redis-server: INCR
    Redis,
    /// etcd: puts
    Etcd,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    /// A text table
    Table,
    /// JSON
    Json,
}

#[derive(Serialize)]
struct Report<'r> {
    bars: &'r [Outcome],
    seed: u64,
    seed_str: String,
    full: bool,
    seconds: f64,
}

fn main() -> ExitCode {
    let done = match Arguments::parse().command {
        Command::Bars(args) => run_bars(&args),
        Command::Peers(args) => run_peers(&args),
        Command::Situations(args) => run_situations(&args),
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

fn run_bars(args: &BarsArgs) -> io::Result<ExitCode> {
    let all = bars();
    if let Some(unknown) = args.only.iter().find(|name| !all.iter().any(|bar| bar.is_called(name))) {
        let ids = all.iter().map(|bar| bar.id).collect::<Vec<_>>().join(", ");
        let _ = writeln!(io::stderr(), "error: unknown benchmark {unknown}; choose from {ids}");
        return Ok(ExitCode::from(2));
    }
    let started = Instant::now();
    let side = Duration::from_millis(args.side_ms);
    let sizes = Sizes { full: args.full, rounds: args.rounds, passes: args.passes, side, seed: args.seed };
    let is_chosen = |bar: &Bar| args.only.is_empty() || args.only.iter().any(|name| bar.is_called(name));
    let chosen: Vec<Bar> = all.into_iter().filter(is_chosen).collect();
    let measured = measure(&chosen, &sizes, &mut |bar, round, ratio| {
        if io::stderr().is_terminal() {
            let _ = write!(io::stderr(), "\r\x1b[K{} round {round}: {ratio:.3}", bar.id);
        }
    });
    if io::stderr().is_terminal() {
        let _ = write!(io::stderr(), "\r\x1b[K");
    }
    let outcomes = measured.map_err(|error| io::Error::other(chain(&error)))?;
    let mut out = io::stdout().lock();
    match args.output {
        Format::Table => write_table(&outcomes, &mut out)?,
        Format::Json => {
            let seconds = started.elapsed().as_secs_f64();
            let report =
                Report { bars: &outcomes, seed: args.seed, seed_str: args.seed.to_string(), full: args.full, seconds };
            serde_json::to_writer_pretty(&mut out, &report)?;
            writeln!(out)?;
        }
    }
    out.flush()?;
    let is_missed = outcomes.iter().any(|outcome| outcome.met == Some(false));
    Ok(if args.strict && is_missed { ExitCode::from(EXIT_MISSED) } else { ExitCode::SUCCESS })
}

fn run_peers(args: &PeersArgs) -> io::Result<ExitCode> {
    let peer = match args.peer {
        PeerName::Redis => Peer::Redis,
        PeerName::Etcd => Peer::Etcd,
    };
    let (rounds, side, shapes) = (args.rounds, Duration::from_millis(args.side_ms), args.shapes.clone());
    let compared = compare(peer, &PeerSizes { rounds, side, shapes, seed: args.seed }, &mut |what, round, ratio| {
        if io::stderr().is_terminal() {
            let _ = write!(io::stderr(), "\r\x1b[K{what} round {round} of {rounds}: {ratio:.3}");
        }
    });
    if io::stderr().is_terminal() {
        let _ = write!(io::stderr(), "\r\x1b[K");
    }
    let mut out = io::stdout().lock();
    match (compared, args.output) {
        (Ok(report), Format::Table) => write_comparisons(&report, &mut out)?,
        (Ok(report), Format::Json) => {
            serde_json::to_writer_pretty(&mut out, &report)?;
            writeln!(out)?;
        }
        (Err(error @ Error::NotInstalled { .. }), Format::Table) => writeln!(out, "skipped: {error}")?,
        (Err(error @ Error::NotInstalled { .. }), Format::Json) => {
            writeln!(out, "{}", serde_json::json!({ "skipped": error.to_string() }))?;
        }
        (Err(error), _) => return Err(io::Error::other(chain(&error))),
    }
    out.flush()?;
    Ok(ExitCode::SUCCESS)
}

fn run_situations(args: &SituationsArgs) -> io::Result<ExitCode> {
    let measured = measure_situations(Duration::from_millis(args.side_ms), args.seed);
    let measured = measured.map_err(|error| io::Error::other(chain(&error)))?;
    let mut out = io::stdout().lock();
    match args.output {
        Format::Table => {
            writeln!(
                out,
                "{:<44} {:>14} {:>14}",
                "transactions per second, ten change IDs each", "one by one", "turns of 64"
            )?;
            for Measured { situation, one_by_one, turns_of_64 } in &measured {
                writeln!(out, "{situation:<44} {one_by_one:>14.0} {turns_of_64:>14.0}")?;
            }
        }
        Format::Json => {
            serde_json::to_writer_pretty(&mut out, &measured)?;
            writeln!(out)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Formats an error with its causes.
fn chain(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |cause| cause.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}
