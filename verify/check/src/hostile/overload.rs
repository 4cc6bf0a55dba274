//! Ten times the server's maximum throughput. Latency may rise during the overload, but must return to normal soon
//! after.

use std::time::{Duration, Instant};

use seriatim_client::{Address, ClientOptions};
use seriatim_perf::{Error, Failed, Load, drive_server};

use super::Context;
use super::report::Findings;
use super::well_behaved::{WellBehaved, while_attacked};
use crate::error::CheckError;
use crate::harness::server::{Server, ServerSetup};
use crate::harness::servers::{Requirements, Servers};

/// Offered load as a multiple of the maximum throughput.
const TIMES: f64 = 10.0;
/// Limit for the time until latency is normal again.
const NORMAL_WITHIN: Duration = Duration::from_secs(5);
/// The highest latency ratio that counts as normal.
const SLOWER_MAX: f64 = 1.5;
/// Limit for the server's memory growth: 512 MiB.
const GROWN_MAX: u64 = 512 << 20;

pub fn run(context: &Context<'_>, findings: &mut Findings) -> Result<(), CheckError> {
    let server = Server::start(ServerSetup::within(&context.directory))?;
    let duration = Duration::from_millis(context.args.side_ms);
    // This first load also brings the server's memory to its steady state.
    let capacity = drive(context, server.address(), None)?;
    let clients = WellBehaved::connect(context, &server, &ClientOptions::default())?;
    clients.p99_us(duration)?;
    let (baseline, before) = (clients.p99_us(duration)?, server.resident_bytes()?);

    let time = Duration::from_secs(context.args.overload_secs);
    let mut done = 0.0;
    let mut attack = || {
        done = drive(context, server.address(), Some(TIMES * capacity))?;
        Ok(())
    };
    let overloaded = while_attacked(|_| attack(), || clients.p99_us(time))?;
    let grown = server.resident_bytes()?.saturating_sub(before);

    let since = Instant::now();
    let normal_after = loop {
        let now = clients.p99_us(duration)?;
        let waited = since.elapsed().saturating_sub(duration);
        if now <= SLOWER_MAX * baseline || waited > 2 * NORMAL_WITHIN {
            break waited;
        }
    };
    findings.note("maximum throughput, tx/s", capacity);
    findings.note("  throughput under tenfold load", done);
    findings.note("p99 of well-behaved clients, baseline, us", baseline);
    findings.note("  during the overload, us", overloaded);
    findings.time_at_most(
        "  seconds until latency was normal again",
        normal_after.as_secs_f64(),
        NORMAL_WITHIN.as_secs_f64(),
    );
    findings.at_most("  transactions that failed", clients.failed() as f64, 0.0);
    findings.memory_growth(grown, GROWN_MAX);
    Ok(())
}

/// Overloads a cluster. Heartbeats must still arrive in time, so that the leader does not change.
pub fn run_cluster(context: &Context<'_>, findings: &mut Findings) -> Result<(), CheckError> {
    let servers = Servers::start(context, Requirements { nodes: 3, ..Requirements::SERVER })?;
    let leader = servers.all()[servers.leader()?].address();
    let capacity = drive(context, leader, None)?;
    let before = servers.term()?;
    let done = drive(context, leader, Some(TIMES * capacity))?;
    findings.note("maximum throughput of three members, tx/s", capacity);
    findings.note("  throughput under tenfold load", done);
    findings.time_at_most("  leader changes", (servers.term()? - before) as f64, 0.0);
    Ok(())
}

/// The throughput of a closed loop, or of an overload at `rate`.
fn drive(context: &Context<'_>, address: &str, rate: Option<f64>) -> Result<f64, CheckError> {
    let (side, time) = (Duration::from_millis(context.args.side_ms), Duration::from_secs(context.args.overload_secs));
    let mut load = Load { warmup: side / 4, measured: side, seed: context.seed, ..Load::default() };
    if rate.is_some() {
        load = Load { rate, depth: 4_096, warmup: Duration::ZERO, measured: time, ..load };
    }
    match drive_server(&load, Address::from(address), &mut |_| {}) {
        Ok(report) => Ok(report.tx_per_s),
        // An overloading generator at low priority may still have replies outstanding at the end.
        Err(Failed { error: Error::Stalled { .. }, partial: Some(report) }) if load.rate.is_some() => {
            Ok(report.tx_per_s)
        }
        Err(failed) => Err(CheckError::Load(failed.error)),
    }
}
