//! Ten times the server's maximum throughput. Latency may rise during the overload, but must return to normal soon
//! after.

use std::time::{Duration, Instant};

use seriatim_client::{Address, ClientOptions};
use seriatim_perf::{Error, Failed, Load, Report, drive_server};

use super::Stage;
use super::report::Findings;
use super::well_behaved::{Neighbours, while_attacked};
use crate::error::{CheckError, doing};
use crate::harness::process_stats::resident_bytes;
use crate::harness::server::{Server, ServerSetup, StorageKind};
use crate::harness::servers::{Servers, ServersSetup};

/// Offered load as a multiple of the maximum throughput.
const TIMES: f64 = 10.0;
/// Limit for the time until latency is normal again.
const NORMAL_WITHIN: Duration = Duration::from_secs(5);
/// The highest latency ratio that counts as normal.
const SLOWER_MAX: f64 = 1.5;
/// Limit for the server's memory growth: 512 MiB.
const GROWN_MAX: u64 = 512 << 20;

pub fn play(stage: &Stage<'_>, findings: &mut Findings) -> Result<(), CheckError> {
    let server = Server::start(ServerSetup::within(&stage.directory))?;
    let pid = server.process_id().ok_or(CheckError::Gone)?;
    let memory = || resident_bytes(pid).map_err(doing("read the server's memory usage"));
    let side = Duration::from_millis(stage.args.side_ms);
    let load = Load { warmup: side / 4, measured: side, seed: stage.seed, ..Load::default() };
    // This first load also brings the server's memory to its steady state.
    let can_do = drive(server.address(), &load)?.tx_per_s;
    let neighbours = Neighbours::connect(stage, &server, &ClientOptions::default())?;
    neighbours.p99_us(side)?;
    let (alone, before) = (neighbours.p99_us(side)?, memory()?);

    let time = Duration::from_secs(stage.args.overload_secs);
    let overload = Load { rate: Some(TIMES * can_do), depth: 4_096, warmup: Duration::ZERO, measured: time, ..load };
    let mut done = 0.0;
    let mut attack = || {
        done = drive(server.address(), &overload)?.tx_per_s;
        Ok(())
    };
    let beside = while_attacked(|_| attack(), || neighbours.p99_us(time))?;
    let grown = memory()?.saturating_sub(before);

    let since = Instant::now();
    let normal_after = loop {
        let now = neighbours.p99_us(side)?;
        let waited = since.elapsed().saturating_sub(side);
        if now <= SLOWER_MAX * alone || waited > 2 * NORMAL_WITHIN {
            break waited;
        }
    };
    findings.note("maximum throughput, tx/s", can_do);
    findings.note("  throughput under tenfold load", done);
    findings.note("p99 of well-behaved clients, baseline, us", alone);
    findings.note("  during the overload, us", beside);
    findings.time_at_most(
        "  seconds until latency was normal again",
        normal_after.as_secs_f64(),
        NORMAL_WITHIN.as_secs_f64(),
    );
    findings.at_most("  transactions that failed", neighbours.failed() as f64, 0.0);
    findings.at_most("server's memory grew by, MiB", (grown >> 20) as f64, (GROWN_MAX >> 20) as f64);
    Ok(())
}

/// Overloads a cluster. Heartbeats must still arrive in time, so that the leader does not change.
pub fn play_cluster(stage: &Stage<'_>, findings: &mut Findings) -> Result<(), CheckError> {
    let setup =
        ServersSetup { nodes: 3, storage: StorageKind::Disk, plant: None, cuts: false, hangs: false, arguments: &[] };
    let servers = Servers::start(&stage.directory, &setup)?;
    let leader = servers.all()[servers.leader()?].address();
    let side = Duration::from_millis(stage.args.side_ms);
    let load = Load { warmup: side / 4, measured: side, seed: stage.seed, ..Load::default() };
    let can_do = drive(leader, &load)?.tx_per_s;
    let before = servers.token()?;
    let time = Duration::from_secs(stage.args.overload_secs);
    let overload = Load { rate: Some(TIMES * can_do), depth: 4_096, warmup: Duration::ZERO, measured: time, ..load };
    let done = drive(leader, &overload)?.tx_per_s;
    findings.note("maximum throughput of three members, tx/s", can_do);
    findings.note("  throughput under tenfold load", done);
    findings.time_at_most("  leader changes", (servers.token()? - before) as f64, 0.0);
    Ok(())
}

fn drive(address: &str, load: &Load) -> Result<Report, CheckError> {
    match drive_server(load, Address::from(address), &mut |_| {}) {
        Ok(report) => Ok(report),
        // An overloading generator at low priority may still have replies outstanding at the end.
        Err(Failed { error: Error::Stalled { .. }, partial: Some(report) }) if load.rate.is_some() => Ok(*report),
        Err(failed) => Err(CheckError::Load(failed.error)),
    }
}
