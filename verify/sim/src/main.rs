//! Runs seeds, and reports each violation with the command that reproduces it.
//!
//! Exit codes: 0 success (with an injected bug: it was caught); 1 an invariant was violated (with an injected bug: it
//! was not caught), or the output could not be written; 2 usage error; 3 a long campaign never reached one of the rare
//! states.
#![forbid(unsafe_code)]

use std::fmt;
use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use clap::Parser;
use clap::builder::{PossibleValue, PossibleValuesParser};
use seriatim_sim::{
    BUGS, Bug, CLUSTER_BUGS, Campaign, HOT_KEY_BUGS, JOB_BUGS, LOGGED_BUGS, Outcome, RunOptions, Tally, bugs_of_cluster,
};

/// Fuzzed frames in one run. Each run starts with an empty server.
const FRAMES_OF_A_RUN: u64 = 100_000;
/// A campaign of at least this many seeds must reach every rare state.
const SEEDS_FOR_ALL_PROBES: u64 = 1_000;

/// Deterministic simulation of server, disk, network, clocks and clients, with fault injection.
#[derive(Parser)]
#[command(name = "seriatim-sim", version, max_term_width = 100)]
struct Arguments {
    /// Number of seeds to run
    #[arg(long, default_value_t = 1_000, value_name = "N")]
    seeds: u64,
    /// The first seed
    #[arg(long, default_value_t = 1, value_name = "SEED")]
    first_seed: u64,
    /// Number of events with fault injection in each run; the run then continues until all clients finish
    #[arg(long, default_value_t = RunOptions::default().events, value_name = "N")]
    events: u64,
    /// Fuzz the server with malformed frames instead, until it has sent N replies, in runs of 100 000
    #[arg(long, value_name = "N", conflicts_with_all = ["seeds", "events", "inject_bug"])]
    frames: Option<u64>,
    /// Simulate a cluster of N members instead of a standalone server. Each run starts with one member, grows to at
    /// least three and shrinks
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=7), conflicts_with = "frames")]
    nodes: Option<u8>,
    /// Give every run a logged database, instead of one in 32
    #[arg(long, conflicts_with = "frames")]
    logged: bool,
    /// Simulate a job queue with its table servers and workers instead
    #[arg(long, conflicts_with_all = ["frames", "nodes", "logged"])]
    jobs: bool,
    /// Number of concurrent runs [default: one for each processor]
    #[arg(long, value_name = "N")]
    threads: Option<usize>,
    /// Run each seed twice to check determinism
    #[arg(long)]
    twice: bool,
    /// Inject a bug, or each in turn with `all`, and stop when it is caught. With --logged or --jobs, `all` means
    /// the bugs of that kind of run
    #[arg(long, value_name = "NAME", value_parser = bug_names())]
    inject_bug: Option<String>,
    /// Start no new seed after this many seconds
    #[arg(long, value_name = "SECONDS")]
    secs: Option<u64>,
    /// Print every event; uses one thread
    #[arg(long)]
    trace: bool,
    /// Omit the table of rare states
    #[arg(long)]
    quiet: bool,
}

/// The name of each injected bug, with its description for `--help`.
fn bug_names() -> PossibleValuesParser {
    fn described<B>((name, _, description): &(&'static str, B, &'static str)) -> PossibleValue {
        PossibleValue::new(name).help(description)
    }
    let bugs = BUGS.iter().chain(CLUSTER_BUGS).map(described);
    let bugs = bugs.chain(HOT_KEY_BUGS.iter().map(described)).chain(LOGGED_BUGS.iter().map(described));
    let bugs = bugs.chain(JOB_BUGS.iter().map(described));
    PossibleValuesParser::new(bugs.chain([PossibleValue::new("all")]))
}

/// The first error in writing to standard output, other than a closed pipe.
static OUTPUT_ERROR: OnceLock<io::Error> = OnceLock::new();

/// Writes to standard output. The seeds keep running after an error, so that the exit code still reports violations.
fn write_output(text: fmt::Arguments<'_>) {
    if let Err(error) = io::stdout().write_fmt(text)
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        OUTPUT_ERROR.get_or_init(|| error);
    }
}

/// Like `println!`, but does not panic.
macro_rules! outln {
    ($($argument:tt)*) => { write_output(format_args!("{}\n", format_args!($($argument)*))) };
}

/// Prints server log messages between the lines of the trace.
struct TraceLogger;

impl log::Log for TraceLogger {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        outln!("{:>14} {}", record.level(), record.args());
    }

    fn flush(&self) {}
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.trace {
        log::set_logger(&TraceLogger).expect("no other logger is installed");
        log::set_max_level(log::LevelFilter::Info);
    }
    // A panic is reported with its seed. A trace also shows the place of the panic.
    if !arguments.trace {
        std::panic::set_hook(Box::new(|_| ()));
    }
    let code = run(&arguments);
    let Some(error) = OUTPUT_ERROR.get() else { return code };
    let _ = writeln!(io::stderr(), "error: cannot write to standard output: {error}");
    if code == ExitCode::SUCCESS { ExitCode::from(1) } else { code }
}

fn run(arguments: &Arguments) -> ExitCode {
    match arguments.inject_bug.as_deref() {
        None if arguments.frames.is_some() => run_fuzzer(arguments),
        None => run_seeds(arguments),
        Some(asked) => {
            let bugs: Vec<_> = match arguments.nodes {
                Some(_) => bugs_of_cluster().collect(),
                None => BUGS.iter().collect(),
            };
            let is_wanted = |name| (asked == "all" && !arguments.logged && !arguments.jobs) || asked == name;
            let mut caught = Vec::new();
            for (name, bug, what) in bugs.into_iter().filter(|(name, _, _)| is_wanted(*name)) {
                caught.push(report_bug(arguments, name, what, &campaign(arguments, Some(*bug)).run()));
            }
            for (name, bug, what) in HOT_KEY_BUGS {
                if is_wanted(*name) {
                    caught.push(report_bug(arguments, name, what, &campaign(arguments, None).run_with(*bug)));
                }
            }
            for (name, bug, what) in LOGGED_BUGS {
                let is_wanted = (asked == "all" && !arguments.jobs) || asked == *name;
                if is_wanted && !(bug.needs_restore() && arguments.nodes.is_some()) {
                    caught.push(report_bug(arguments, name, what, &campaign(arguments, None).run_logged(Some(*bug))));
                }
            }
            for (name, bug, what) in JOB_BUGS {
                if ((asked == "all" && !arguments.logged) || asked == *name) && arguments.nodes.is_none() {
                    caught.push(report_bug(arguments, name, what, &campaign(arguments, None).run_jobs(Some(*bug))));
                }
            }
            if caught.is_empty() {
                let advice = if arguments.nodes.is_some() { "remove" } else { "add" };
                let _ = writeln!(io::stderr(), "warning: no seed was run: {advice} --nodes to inject {asked}");
            }
            if !caught.contains(&false) { ExitCode::SUCCESS } else { ExitCode::from(1) }
        }
    }
}

fn campaign(arguments: &Arguments, bug: Option<Bug>) -> Campaign {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let (seeds, events) = match arguments.frames {
        Some(frames) => (frames.div_ceil(FRAMES_OF_A_RUN), frames.min(FRAMES_OF_A_RUN)),
        None => (arguments.seeds, arguments.events),
    };
    Campaign {
        first_seed: arguments.first_seed,
        seeds,
        threads: if arguments.trace { 1 } else { arguments.threads.unwrap_or(cores) },
        twice: arguments.twice,
        until: arguments.secs.map(|secs| Instant::now() + Duration::from_secs(secs)),
        run: RunOptions {
            events,
            trace: arguments.trace,
            plant: bug,
            storm: arguments.frames.is_some(),
            nodes: arguments.nodes.map_or(0, usize::from),
        },
    }
}

fn run_seeds(arguments: &Arguments) -> ExitCode {
    let started = Instant::now();
    let campaign = campaign(arguments, None);
    let tally = if arguments.jobs {
        campaign.run_jobs(None)
    } else if arguments.logged {
        campaign.run_logged(None)
    } else {
        campaign.run()
    };
    let seconds = started.elapsed().as_secs_f64();
    if !arguments.quiet {
        write_output(format_args!("{}", tally.probes));
    }
    let Tally { runs, events, commits, starts, virtual_ms, .. } = tally;
    outln!(
        "{runs} seeds, {events} events, {commits} commits, {starts} server starts, {:.1} h of virtual time, in \
         {seconds:.1} s: {:.0} events/s",
        virtual_ms as f64 / 3_600_000.0,
        events as f64 / seconds
    );
    if let Some(failure) = &tally.failure {
        report(failure, arguments);
        return ExitCode::from(1);
    }
    let missed = if arguments.logged { tally.probes.missed_logged() } else { tally.probes.missed() };
    if runs >= SEEDS_FOR_ALL_PROBES && !missed.is_empty() {
        outln!("rare states not reached: {}", missed.join("; "));
        return ExitCode::from(3);
    }
    outln!("all invariants held{}", if arguments.twice { ", and all runs were deterministic" } else { "" });
    ExitCode::SUCCESS
}

fn run_fuzzer(arguments: &Arguments) -> ExitCode {
    let started = Instant::now();
    let Tally { runs, events, commits, failure, .. } = campaign(arguments, None).run();
    let seconds = started.elapsed().as_secs_f64();
    outln!(
        "{runs} seeds, {events} fuzzed frames answered, {commits} concurrent commits, in {seconds:.1} s: {:.0} frames/s",
        events as f64 / seconds
    );
    if let Some(failure) = &failure {
        report(failure, arguments);
        return ExitCode::from(1);
    }
    outln!("all invariants held{}", if arguments.twice { ", and all runs were deterministic" } else { "" });
    ExitCode::SUCCESS
}

/// Reports the seeds that ran with an injected bug. Returns true if the bug was caught.
fn report_bug(arguments: &Arguments, name: &str, what: &str, tally: &Tally) -> bool {
    let Some(Outcome { seed, violation: Some(violation), .. }) = &tally.failure else {
        outln!("{name:<22} NOT CAUGHT within {} seeds ({what})", tally.runs);
        return false;
    };
    let seeds = seed - arguments.first_seed + 1;
    outln!("{name:<22} caught by seed {seed} in run {seeds} ({what})\n{:>22} {violation}", "");
    true
}

fn report(failure: &Outcome, arguments: &Arguments) {
    let Some(violation) = &failure.violation else { return };
    outln!("\nseed {}: last events:", failure.seed);
    failure.last_lines.iter().for_each(|line| outln!("{line}"));
    outln!("\nseed {} violated an invariant: {violation}", failure.seed);
    let twice = if arguments.twice { " --twice" } else { "" };
    let what = match arguments.frames {
        Some(frames) => format!("--frames {}", frames.min(FRAMES_OF_A_RUN)),
        None => format!("--seeds 1 --events {}", arguments.events),
    };
    let nodes = arguments.nodes.map(|nodes| format!(" --nodes {nodes}")).unwrap_or_default();
    let kind = if arguments.jobs {
        " --jobs"
    } else if arguments.logged {
        " --logged"
    } else {
        ""
    };
    outln!("to reproduce: seriatim-sim --first-seed {} {what}{nodes}{kind}{twice} --trace", failure.seed);
}
