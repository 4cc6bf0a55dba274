//! `seriatim check idle`: thousands of connections that say nothing, beside some that work.
//!
//! What they cost is memory, processor time while nobody works, and the patience of those who do. The busy ones are measured
//! in turn without the idle ones and beside them, as a machine's speed wanders; what is judged is the median of the rounds.

use std::fmt;
use std::process::ExitCode;
use std::time::Duration;

use serde::Serialize;
use seriatim_client::Address;
use seriatim_perf::{Load, drive_server};

use super::error::{CheckError, doing};
use super::process::{cpu_share, median, resident_bytes};
use super::server::{Server, ServerSetup};
use super::{EXIT_FAILED, EXIT_USAGE, raw};
use seriatim_console::open_files::raise_limit;
use seriatim_console::output::{Outcome, OutputArgs, note};

/// What an idle connection may cost of the server's memory: 4 KiB.
const BYTES_MAX: f64 = 4096.0;
/// How much longer the busy ones may wait beside the idle ones, at the 99th percentile.
const SLOWER_MAX: f64 = 1.5;
/// What the server may use of a processor while nobody works: 1 in 100.
const CPU_MAX: f64 = 0.01;
/// For how long nobody works, in each round.
const QUIET: Duration = Duration::from_secs(2);
/// Connections that are not idle, and descriptors that are no connections.
const OTHERS: u64 = 200;

/// Sizes of the check.
#[derive(Clone, Debug, clap::Args)]
pub struct IdleArgs {
    /// Connections that say hello and nothing more
    #[arg(long, value_name = "N", default_value_t = 9_900, value_parser = clap::value_parser!(u32).range(1..=9_900))]
    connections: u32,
    /// Connections that begin and commit, one transaction at a time
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=100))]
    busy: u32,
    /// Seconds of work in all
    #[arg(long, value_name = "S", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    secs: u64,
    /// Times that the busy ones are measured without the idle ones and beside them
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    #[command(flatten)]
    output: OutputArgs,
}

/// The findings. Field names are for programs and stay.
#[derive(Debug, Serialize)]
struct Report {
    /// True if one of the three is over its limit.
    failed: bool,
    connections: u32,
    /// Memory of the server for each idle connection.
    bytes_per_connection: f64,
    /// Of one processor, used by the server while nobody worked.
    idle_cpu: f64,
    /// The 99th percentile of a transaction of the busy ones, in us, without the idle ones and beside them; medians.
    p99_us_alone: f64,
    p99_us_beside: f64,
    /// Median of the ratios of each round.
    slower: f64,
}

/// Carries the check out, and prints what it found.
pub fn run(args: &IdleArgs) -> Outcome {
    let wanted = u64::from(args.connections) + OTHERS;
    let limit = raise_limit();
    if limit < wanted {
        note!(
            "seriatim: {wanted} files have to be open, and {limit} may be: raise the hard limit (ulimit -Hn {wanted})"
        );
        return Ok(ExitCode::from(EXIT_USAGE));
    }
    let report = check(args)?;
    args.output.print(&report, |report, out| writeln!(out, "{report}"))?;
    Ok(if report.failed { ExitCode::from(EXIT_FAILED) } else { ExitCode::SUCCESS })
}

fn check(args: &IdleArgs) -> Result<Report, CheckError> {
    let directory = tempfile::Builder::new().prefix("seriatim-idle-").tempdir();
    let directory = directory.map_err(doing("make a temporary directory"))?;
    let server = Server::start(ServerSetup::within(directory.path()))?;
    let pid = server.process_id().ok_or(CheckError::Gone)?;
    let side = Duration::from_secs(args.secs) / (2 * args.rounds);
    let work = |seed| p99_us(server.address(), args.busy, side, seed);
    // The first load takes the memory that the server will have from then on.
    work(0)?;

    let (mut alone, mut beside, mut slower) = (Vec::new(), Vec::new(), Vec::new());
    let (mut bytes, mut cpu) = (Vec::new(), Vec::new());
    for round in 0..args.rounds {
        let seed = u64::from(round) + 1;
        let without = work(seed)?;
        let before = resident_bytes(pid).map_err(doing("look at the server's memory"))?;
        let idle = raw::connect(server.address(), args.connections).map_err(doing("open the idle connections"))?;
        // The server gives back what the hellos took when it next looks after its connections.
        let share = cpu_share(pid, QUIET).map_err(doing("look at the server's processor time"))?;
        let after = resident_bytes(pid).map_err(doing("look at the server's memory"))?;
        let with = work(seed)?;
        drop(idle);
        alone.push(without);
        beside.push(with);
        slower.push(with / without);
        cpu.push(share);
        // What was freed is taken again in later rounds: the first one tells what they cost.
        bytes.push((after as f64 - before as f64) / f64::from(args.connections));
    }
    let (bytes_per_connection, idle_cpu, slower) = (bytes[0].max(0.0), median(cpu), median(slower));
    Ok(Report {
        failed: bytes_per_connection > BYTES_MAX || idle_cpu > CPU_MAX || slower > SLOWER_MAX,
        connections: args.connections,
        bytes_per_connection,
        idle_cpu,
        p99_us_alone: median(alone),
        p99_us_beside: median(beside),
        slower,
    })
}

/// The 99th percentile of the transactions of a load.
fn p99_us(address: &str, connections: u32, measured: Duration, seed: u64) -> Result<f64, CheckError> {
    let load = Load { connections, depth: 1, warmup: Duration::from_millis(100), measured, seed, ..Load::default() };
    let report =
        drive_server(&load, Address::from(address), &mut |_| {}).map_err(|failed| CheckError::Load(failed.error))?;
    report.tx_us.map(|latency| latency.p99).ok_or(CheckError::Nothing("no transaction ended"))
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { connections, bytes_per_connection, idle_cpu, p99_us_alone, p99_us_beside, slower, failed } = self;
        writeln!(f, "idle connections               {connections:>10}")?;
        writeln!(f, "  memory for each              {bytes_per_connection:>10.0} bytes, {BYTES_MAX} at most")?;
        writeln!(f, "  processor while nobody works {:>10.2} %, {} at most", 100.0 * idle_cpu, 100.0 * CPU_MAX)?;
        writeln!(f, "p99 of the busy ones, alone    {p99_us_alone:>10.0} us")?;
        writeln!(
            f,
            "                      beside   {p99_us_beside:>10.0} us, {slower:.2} times, {SLOWER_MAX} at most"
        )?;
        write!(f, "{}", if *failed { "FAILED" } else { "passed" })
    }
}
