//! `seriatim check idle`: measures the cost of thousands of idle connections.
//!
//! The costs are memory, CPU time without load, and the latency of busy connections. Latency is measured alternately
//! without and with the idle connections, because machine speed drifts; the limit applies to the median of the rounds.

use std::fmt;
use std::time::Duration;

use serde::Serialize;
use seriatim_client::Address;
use seriatim_perf::{Load, drive_server};

use crate::error::{CheckError, doing};
use crate::harness::raw_connection;
use crate::harness::report::{median, print_report, usage_error, verdict};
use crate::harness::server::{Server, ServerSetup};
use seriatim_console::open_files::raise_limit;
use seriatim_console::output::{Outcome, OutputArgs};

/// Limit for server memory per idle connection.
const BYTES_MAX: f64 = 4096.0;
/// Limit for the ratio of p99 latencies with and without idle connections.
const SLOWER_MAX: f64 = 1.5;
/// Limit for the server's share of one CPU without load.
const CPU_MAX: f64 = 0.01;
/// Time without load in each round.
const QUIET: Duration = Duration::from_secs(2);
/// File descriptors for busy connections and other files.
const OTHERS: u64 = 200;

/// Arguments of the check.
#[derive(Clone, Debug, clap::Args)]
pub struct IdleArgs {
    /// Connections that stay idle after the handshake
    #[arg(long, value_name = "N", default_value_t = 9_900, value_parser = clap::value_parser!(u32).range(1..=9_900))]
    connections: u32,
    /// Connections that begin and commit, one transaction at a time
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=100))]
    busy: u32,
    /// Total duration of the load, in seconds
    #[arg(long, value_name = "S", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    secs: u64,
    /// Number of latency measurements, each without and with the idle connections
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    #[command(flatten)]
    output: OutputArgs,
}

/// Results of the run. Field names are stable JSON keys.
#[derive(Debug, Serialize)]
struct Report {
    /// True if memory, CPU time or latency exceeds its limit.
    failed: bool,
    connections: u32,
    /// Memory of the server for each idle connection.
    bytes_per_connection: f64,
    /// The server's share of one CPU without load.
    idle_cpu: f64,
    /// Median p99 transaction latency, without and with the idle connections.
    p99_us_alone: f64,
    p99_us_beside: f64,
    /// Median of the ratios of each round.
    slower: f64,
}

/// Runs the check and prints its report.
pub fn run(args: &IdleArgs) -> Outcome {
    let wanted = u64::from(args.connections) + OTHERS;
    let limit = raise_limit();
    if limit < wanted {
        let why = format!("the check needs {wanted} open files but the limit is {limit}");
        return usage_error(&format!("{why}; raise the hard limit (ulimit -Hn {wanted})"));
    }
    print_report(args.output, check(args), |report| report.failed)
}

fn check(args: &IdleArgs) -> Result<Report, CheckError> {
    let directory = tempfile::Builder::new().prefix("seriatim-idle-").tempdir();
    let directory = directory.map_err(doing("create a temporary directory"))?;
    let server = Server::start(ServerSetup::within(directory.path()))?;
    let side = Duration::from_secs(args.secs) / (2 * args.rounds);
    let work = |seed| p99_us(server.address(), args.busy, side, seed);
    // Bring the server's memory to its steady state.
    work(0)?;

    let (mut alone, mut beside, mut slower) = (Vec::new(), Vec::new(), Vec::new());
    let (mut bytes, mut cpu) = (Vec::new(), Vec::new());
    for round in 0..args.rounds {
        let seed = u64::from(round) + 1;
        let without = work(seed)?;
        let before = server.resident_bytes()?;
        let idle =
            raw_connection::connect(server.address(), args.connections).map_err(doing("open the idle connections"))?;
        // During this wait the server also frees the handshake buffers.
        let share = server.cpu_share(QUIET)?;
        let after = server.resident_bytes()?;
        let with = work(seed)?;
        drop(idle);
        alone.push(without);
        beside.push(with);
        slower.push(with / without);
        cpu.push(share);
        // Later rounds reuse freed memory, so only the first shows the cost.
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
    report.tx_us.map(|latency| latency.p99).ok_or(CheckError::Inconclusive("no transaction ended"))
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { connections, bytes_per_connection, idle_cpu, p99_us_alone, p99_us_beside, slower, failed } = self;
        writeln!(f, "idle connections               {connections:>10}")?;
        writeln!(f, "  memory per connection        {bytes_per_connection:>10.0} bytes, {BYTES_MAX} at most")?;
        writeln!(f, "  CPU usage without load       {:>10.2} %, {} at most", 100.0 * idle_cpu, 100.0 * CPU_MAX)?;
        writeln!(f, "p99 of the busy connections    {p99_us_alone:>10.0} us")?;
        writeln!(
            f,
            "  with idle connections        {p99_us_beside:>10.0} us, {slower:.2} times, {SLOWER_MAX} at most"
        )?;
        write!(f, "{}", verdict(*failed))
    }
}
