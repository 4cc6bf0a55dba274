//! The benchmarks over loopback with a log on disk: P4, P5, P6, P12/served, P18, P23.
//!
//! The load generator is that of `seriatim bench`. The echo baseline uses the same bytes, round trips and pipeline
//! depth.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use seriatim_load::cpu;
use seriatim_load::error::Error;
use seriatim_load::load::{Commits, Kind, Load};
use seriatim_load::report::Report;
use seriatim_wal::{DiskOptions, DiskStorage, Stallable};
use tempfile::TempDir;

use super::{Pass, Round};
use crate::baseline::echo::{EchoLoad, EchoServer, echo};
use crate::baseline::sync_write::{BLOCK_BYTES, Engine, SyncFile, SyncPath};
use crate::local_server::LocalServer;

/// A short run is retried, because a disk stall can leave it without any commit.
const ATTEMPTS: u32 = 3;
/// Bytes of the file that is written and synced again and again.
const SYNC_FILE_BYTES: u64 = 16 << 20;
/// All methods of making a synced write; the first works on every machine.
const WAYS: [(Engine, SyncPath); 4] = [
    (Engine::Calls, SyncPath::Buffered),
    (Engine::Calls, SyncPath::Direct),
    (Engine::Ring, SyncPath::Buffered),
    (Engine::Ring, SyncPath::Direct),
];
/// Rounds, and writes per round, for finding the fastest method.
const PROBE_ROUNDS: u32 = 3;
const PROBE_WRITES: u64 = 100;
/// The commits of P23.
const WITH_WRITES: Commits = Commits::new(false, 100);
/// The commits of a round of P23/syncs: enough that the creation and the last release of the feed do not matter.
const COUNTED_COMMITS: u64 = 1_000;

pub(super) fn io(source: std::io::Error) -> Error {
    Error::Io { what: "run a baseline", source }
}

/// How the two sides of a throughput benchmark run.
#[derive(Clone, Copy)]
struct Exchange {
    /// The load sends each commit together with the next begin.
    chains: bool,
    /// The echo's round trips for one operation.
    round_trips: usize,
    /// The echo writes and syncs all waiting requests before it answers the last round trip of an operation.
    syncs: bool,
}

/// The echo of a load: the bytes that its report has for an operation, divided among `round_trips`.
pub(super) fn echo_load(load: &Load, report: &Report, round_trips: usize) -> EchoLoad {
    let each = |bytes: Option<f64>| bytes.unwrap_or_default() / round_trips as f64;
    let steps = vec![(each(report.sent_bytes_per_tx), each(report.received_bytes_per_tx)); round_trips];
    let draw = if load.kind == Kind::Tx { (load.keys, load.writes) } else { (1, 0) };
    EchoLoad { connections: load.connections as usize, depth: load.depth, steps, draw, time: load.measured }
}

/// An echo that polls when a server would, and one that sleeps. Either can be the quicker, which a round counts. With a
/// directory, they sync their requests there.
pub(super) fn echoes(directory: Option<&TempDir>) -> Result<[EchoServer; 2], Error> {
    let start = |polls| {
        let log = directory.map(|directory| quickest(directory, polls)).transpose()?;
        EchoServer::spawn(polls, log.map(|(file, _)| file)).map_err(io)
    };
    Ok([start(true)?, start(false)?])
}

/// P4, P5 and P18: throughput against an echo of the same bytes.
fn against_echo(pass: &mut Pass<'_>, mut load: Load, exchange: Exchange) -> Result<(), Error> {
    let Exchange { chains, round_trips, syncs } = exchange;
    let server = LocalServer::start()?;
    let drive = |load: &Load| server.drive_with(load, Commits::new(chains, 0));
    let echoes = echoes(syncs.then_some(&server.directory))?;
    // Measure the sizes at full speed, since they depend on how many operations share a frame.
    let same = echo_load(&load, &drive(&load)?, round_trips);
    let (sent, received) = same.steps[0];
    pass.note(format!("the echo: {sent:.1} bytes to the server and {received:.1} back, {round_trips} round trips"));
    pass.rounds(|| {
        let mut baseline = 0.0;
        for echo_server in &echoes {
            let echoed = echo(echo_server.address(), &same).map_err(io)?;
            baseline = f64::max(baseline, echoed.operations as f64 / echoed.elapsed.as_secs_f64());
        }
        Ok(Round { baseline, product: drive(load.reseeded())?.tx_per_s })
    })
}

/// P4.
pub(super) fn begins<const DEPTH: u32>(pass: &mut Pass<'_>) -> Result<(), Error> {
    let load = Load { kind: Kind::Begin, connections: 1, depth: DEPTH, ..pass.load() };
    against_echo(pass, load, Exchange { chains: false, round_trips: 1, syncs: false })
}

/// P5.
pub(super) fn transactions(pass: &mut Pass<'_>) -> Result<(), Error> {
    against_echo(pass, pass.load(), Exchange { chains: false, round_trips: 2, syncs: false })
}

/// P5 with chained begins. The echo is still that of P5, with its two round trips.
pub(super) fn chained(pass: &mut Pass<'_>) -> Result<(), Error> {
    against_echo(pass, pass.load(), Exchange { chains: true, round_trips: 2, syncs: false })
}

/// P5/synced: the echo answers the first round trip at once, and the second after a shared sync.
pub(super) fn synced(pass: &mut Pass<'_>) -> Result<(), Error> {
    against_echo(pass, pass.load(), Exchange { chains: false, round_trips: 2, syncs: true })
}

/// P18: both sides take one round trip and one shared sync for a transaction.
pub(super) fn one_at_a_time(pass: &mut Pass<'_>) -> Result<(), Error> {
    let load = Load { connections: 64, depth: 1, ..pass.load() };
    against_echo(pass, load, Exchange { chains: true, round_trips: 1, syncs: true })
}

/// P23: commits with writes against plain ones.
pub(super) fn with_writes(pass: &mut Pass<'_>) -> Result<(), Error> {
    let (server, mut load) = (LocalServer::start()?, pass.load());
    pass.rounds(|| {
        let baseline = server.drive(load.reseeded())?.tx_per_s;
        Ok(Round { baseline, product: server.drive_with(load.reseeded(), WITH_WRITES)?.tx_per_s })
    })
}

/// P23/syncs: every synced write of the log is counted, also those of the feed's releases.
pub(super) fn syncs(pass: &mut Pass<'_>) -> Result<(), Error> {
    let syncs = Arc::new(AtomicU64::new(0));
    let server = LocalServer::over(|directory| {
        let (disk, syncs) = (DiskStorage::new(directory, DiskOptions::default()), Arc::clone(&syncs));
        Stallable::new(disk, |_, _| false)
            .on_poll(move |poll| poll().inspect(|_| _ = syncs.fetch_add(1, Ordering::Relaxed)))
    })?;
    let (count, measured) = (Some(COUNTED_COMMITS), Duration::from_secs(60));
    let mut load = Load { connections: 1, depth: 1, count, warmup: Duration::ZERO, measured, ..pass.load() };
    let mut per_commit = |commits| {
        let before = syncs.load(Ordering::Relaxed);
        let committed = server.drive_with(load.reseeded(), commits)?.whole.commits;
        Ok::<_, Error>((syncs.load(Ordering::Relaxed) - before) as f64 / committed.max(1) as f64)
    };
    let plain = per_commit(Commits::default())?;
    pass.note(format!("a plain commit takes {plain:.3} syncs"));
    pass.rounds(|| Ok(Round { baseline: 1.0, product: per_commit(WITH_WRITES)? }))
}

/// P12/served: a server with two deciding threads against one with one.
pub(super) fn two_threads(pass: &mut Pass<'_>) -> Result<(), Error> {
    let (one, two, mut load) = (LocalServer::with_threads(1)?, LocalServer::with_threads(2)?, pass.load());
    pass.rounds(|| Ok(Round { baseline: one.drive(load.reseeded())?.tx_per_s, product: two.drive(&load)?.tx_per_s }))
}

/// P6: one commit at a time against one synced write and one round trip.
pub(super) fn one_commit(pass: &mut Pass<'_>) -> Result<(), Error> {
    let server = LocalServer::start()?;
    let note = against_write_and_echo(pass, &server)?;
    // Right after the load, when the server is most inclined to poll.
    let idle = 100.0 * cpu::share_while_asleep(3 * pass.sizes.side);
    pass.note(format!("{note}; idle, the server takes {idle:.2} % of a processor"));
    Ok(())
}

/// P6/busy.
pub(super) fn one_commit_busy(pass: &mut Pass<'_>) -> Result<(), Error> {
    let note = cpu::beside_busy_thread(|| against_write_and_echo(pass, &LocalServer::start()?))?;
    pass.note(format!("{note}, each with the busy thread"));
    Ok(())
}

/// P6/served: one commit at a time against an echo that writes and syncs each request before it answers.
pub(super) fn one_commit_served(pass: &mut Pass<'_>) -> Result<(), Error> {
    let server = LocalServer::start()?;
    let echoes = echoes(Some(&server.directory))?;
    let mut load = Load { connections: 1, depth: 1, ..pass.load() };
    let same = echo_of_one_commit(&server, &load)?;
    pass.rounds(|| {
        let mut baseline = f64::INFINITY;
        for echo_server in &echoes {
            let echoed = echo(echo_server.address(), &same).map_err(io)?;
            baseline = baseline.min(echoed.latency_ns.value_at_quantile(0.5) as f64 / 1e3);
        }
        Ok(Round { baseline, product: median_commit_us(&server, &mut load)? })
    })
}

/// The echo of the commit's round trip, for half of the load's time. The begin's round trip is no part of a commit's
/// latency.
fn echo_of_one_commit(server: &LocalServer, load: &Load) -> Result<EchoLoad, Error> {
    let mut same = EchoLoad { time: load.measured / 2, ..echo_load(load, &server.drive(load)?, 2) };
    same.steps.truncate(1);
    Ok(same)
}

/// Runs the load with a new seed, and returns the median latency of its commits.
fn median_commit_us(server: &LocalServer, load: &mut Load) -> Result<f64, Error> {
    for _ in 0..ATTEMPTS {
        if let Some(latency) = server.drive(load.reseeded())?.commit_us {
            return Ok(latency.p50);
        }
    }
    Err(Error::Refused("no commit".to_owned()))
}

/// The rounds of P6. Polling can be slower than sleeping, so each counts the quicker write and the quicker echo. Returns a
/// description of the last round.
fn against_write_and_echo(pass: &mut Pass<'_>, server: &LocalServer) -> Result<String, Error> {
    let mut baselines = Vec::new();
    for polls in [true, false] {
        baselines.push((polls, quickest(&server.directory, polls)?, EchoServer::spawn(polls, None).map_err(io)?));
    }
    let mut load = Load { connections: 1, depth: 1, ..pass.load() };
    let same = echo_of_one_commit(server, &load)?;
    let writes = (same.time.as_micros() / 150).max(100) as u64;
    let mut note = String::new();
    pass.rounds(|| {
        let (mut synced, mut echoed) = (f64::INFINITY, f64::INFINITY);
        note = "last round".to_owned();
        for (polls, (file, way), echo_server) in &mut baselines {
            let (written, write_cpu) = cpu::share_during(|| file.write(BLOCK_BYTES, writes));
            let (answered, echo_cpu) = cpu::share_during(|| echo(echo_server.address(), &same));
            let write_us = written.map_err(io)?.latency_ns.value_at_quantile(0.5) as f64 / 1e3;
            let echo_us = answered.map_err(io)?.latency_ns.value_at_quantile(0.5) as f64 / 1e3;
            (synced, echoed) = (synced.min(write_us), echoed.min(echo_us));
            let waiting = if *polls { "polling" } else { "sleeping" };
            note += &format!(", {waiting}: write {write_us:.0} us ({way}) on {write_cpu:.2} processors");
            note += &format!(", echo {echo_us:.0} us on {echo_cpu:.2}");
        }
        let (product, commit_cpu) = cpu::share_during(|| median_commit_us(server, &mut load));
        note += &format!("; commits on {commit_cpu:.2}");
        Ok(Round { baseline: synced + echoed, product: product? })
    })?;
    Ok(note)
}

/// Finds the fastest write method as a server does, in three interleaved rounds.
fn quickest(directory: &TempDir, polls: bool) -> Result<(SyncFile, String), Error> {
    let mut ways = Vec::new();
    for (engine, path) in WAYS {
        let file = directory.path().join(format!("baseline-{engine:?}-{path:?}-{polls}"));
        // Direct I/O or io_uring may be unavailable; only the first method is required.
        match SyncFile::create(&file, SYNC_FILE_BYTES, path, engine) {
            Ok(file) => ways.push((file.polled(polls), Vec::new(), (engine, path))),
            Err(source) if ways.is_empty() => return Err(io(source)),
            Err(_) => {}
        }
    }
    for _ in 0..PROBE_ROUNDS {
        for (file, medians, _) in &mut ways {
            let synced = file.write(BLOCK_BYTES, PROBE_WRITES).map_err(io)?;
            medians.push(synced.latency_ns.value_at_quantile(0.5));
        }
    }
    let quickest = ways.into_iter().min_by_key(|(_, medians, _)| medians.iter().min().copied());
    let (file, _, (engine, path)) = quickest.expect("the first method is always available");
    Ok((file, format!("{engine:?}, {path:?}").to_lowercase()))
}
