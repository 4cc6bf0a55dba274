//! The benchmarks over loopback with a log on disk: P4, P5, P6, P12/served, P18.
//!
//! The load generator is that of `seriatim bench`. The echo baseline uses the same bytes, round trips and pipeline
//! depth.

use std::time::Duration;

use tempfile::TempDir;

use super::{Pair, Sizes};
use crate::baseline::echo::{EchoLoad, EchoServer, echo};
use crate::baseline::sync_write::{BLOCK_BYTES, Engine, SyncFile, SyncPath};
use crate::cpu;
use crate::error::Error;
use crate::load::{Kind, Load};
use crate::local_server::LocalServer;
use crate::report::Report;

const WARM_UP: Duration = Duration::from_millis(200);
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
    /// The echo writes and syncs the waiting requests before it answers them.
    syncs: bool,
}

/// P4, P5 and P18: throughput against an echo of the same bytes.
struct AgainstEcho {
    server: LocalServer,
    echo: EchoServer,
    load: Load,
    chains: bool,
    same: EchoLoad,
}

impl AgainstEcho {
    fn prepare(load: Load, Exchange { chains, round_trips, syncs }: Exchange) -> Result<Box<dyn Pair>, Error> {
        let server = LocalServer::start()?;
        let log = syncs.then(|| quickest(&server.directory)).transpose()?;
        let echo = EchoServer::start_with(log.map(|(file, _)| file)).map_err(io)?;
        // Measure the sizes at full speed, since they depend on how many operations share a frame.
        let report = drive(&server, &load, chains)?;
        let each = |bytes: Option<f64>| bytes.unwrap_or_default() / round_trips as f64;
        let step = (each(report.sent_bytes_per_tx), each(report.received_bytes_per_tx));
        let (connections, time) = (load.connections as usize, load.measured);
        let draw = if load.kind == Kind::Tx { (load.keys, load.writes) } else { (1, 0) };
        let same = EchoLoad { connections, depth: load.depth, steps: vec![step; round_trips], draw, time };
        Ok(Box::new(AgainstEcho { server, echo, load, chains, same }))
    }
}

fn drive(server: &LocalServer, load: &Load, chains: bool) -> Result<Report, Error> {
    if chains { server.drive_chained(load) } else { server.drive(load) }
}

impl Pair for AgainstEcho {
    fn baseline(&mut self) -> Result<f64, Error> {
        let echoed = echo(self.echo.address(), &self.same).map_err(io)?;
        Ok(echoed.operations as f64 / echoed.elapsed.as_secs_f64())
    }

    fn product(&mut self) -> Result<f64, Error> {
        self.load.seed += 1;
        Ok(drive(&self.server, &self.load, self.chains)?.tx_per_s)
    }

    fn note(&self) -> Option<String> {
        let ((sent, received), trips) = (self.same.steps[0], self.same.steps.len());
        Some(format!("the echo: {sent:.1} bytes to the server and {received:.1} back, {trips} round trips"))
    }
}

fn begins(sizes: &Sizes, depth: u32) -> Result<Box<dyn Pair>, Error> {
    let load = Load { kind: Kind::Begin, connections: 1, depth, warmup: WARM_UP, measured: sizes.side, ..load(sizes) };
    AgainstEcho::prepare(load, Exchange { chains: false, round_trips: 1, syncs: false })
}

fn load(sizes: &Sizes) -> Load {
    Load { warmup: WARM_UP, measured: sizes.side, seed: sizes.seed, ..Load::default() }
}

/// P4 at depth 1.
pub(super) fn begins_1(sizes: &Sizes) -> Result<Box<dyn Pair>, Error> {
    begins(sizes, 1)
}

/// P4 at depth 16.
pub(super) fn begins_16(sizes: &Sizes) -> Result<Box<dyn Pair>, Error> {
    begins(sizes, 16)
}

/// P4 at depth 128.
pub(super) fn begins_128(sizes: &Sizes) -> Result<Box<dyn Pair>, Error> {
    begins(sizes, 128)
}

/// P5.
pub(super) fn transactions(sizes: &Sizes) -> Result<Box<dyn Pair>, Error> {
    AgainstEcho::prepare(load(sizes), Exchange { chains: false, round_trips: 2, syncs: false })
}

/// P5 with chained begins. The echo is still that of P5, with its two round trips.
pub(super) fn chained(sizes: &Sizes) -> Result<Box<dyn Pair>, Error> {
    AgainstEcho::prepare(load(sizes), Exchange { chains: true, round_trips: 2, syncs: false })
}

/// P18: both sides take one round trip and one shared sync for a transaction.
pub(super) fn one_at_a_time(sizes: &Sizes) -> Result<Box<dyn Pair>, Error> {
    let load = Load { connections: 64, depth: 1, ..load(sizes) };
    AgainstEcho::prepare(load, Exchange { chains: true, round_trips: 1, syncs: true })
}

/// P12/served: a server with two deciding threads against one with one.
struct TwoThreads {
    one: LocalServer,
    two: LocalServer,
    load: Load,
}

/// P12/served.
pub(super) fn two_threads(sizes: &Sizes) -> Result<Box<dyn Pair>, Error> {
    Ok(Box::new(TwoThreads {
        one: LocalServer::with_threads(1)?,
        two: LocalServer::with_threads(2)?,
        load: load(sizes),
    }))
}

impl Pair for TwoThreads {
    fn baseline(&mut self) -> Result<f64, Error> {
        self.load.seed += 1;
        Ok(self.one.drive(&self.load)?.tx_per_s)
    }

    fn product(&mut self) -> Result<f64, Error> {
        Ok(self.two.drive(&self.load)?.tx_per_s)
    }
}

/// P6: one commit at a time against one synced write and one round trip.
struct OneCommit {
    server: LocalServer,
    echo: EchoServer,
    file: SyncFile,
    load: Load,
    same: EchoLoad,
    /// The baseline's write method.
    way: String,
    note: Option<String>,
}

/// P6.
pub(super) fn one_commit(sizes: &Sizes) -> Result<Box<dyn Pair>, Error> {
    let (server, echo) = (LocalServer::start()?, EchoServer::start().map_err(io)?);
    let (file, way) = quickest(&server.directory)?;
    let load = Load { connections: 1, depth: 1, ..load(sizes) };
    let report = server.drive(&load)?;
    let each = |bytes: Option<f64>| bytes.unwrap_or_default() / 2.0;
    let step = (each(report.sent_bytes_per_tx), each(report.received_bytes_per_tx));
    let same =
        EchoLoad { connections: 1, depth: 1, steps: vec![step], draw: (load.keys, load.writes), time: sizes.side / 2 };
    Ok(Box::new(OneCommit { server, echo, file, load, same, way, note: None }))
}

/// Finds the fastest write method as a server does, in three interleaved rounds.
pub(super) fn quickest(directory: &TempDir) -> Result<(SyncFile, String), Error> {
    let mut ways = Vec::new();
    for (engine, path) in WAYS {
        let file = directory.path().join(format!("baseline-{engine:?}-{path:?}"));
        // Direct I/O or io_uring may be unavailable; only the first method is required.
        match SyncFile::create(&file, SYNC_FILE_BYTES, path, engine) {
            Ok(file) => ways.push((file, Vec::new(), (engine, path))),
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

impl Pair for OneCommit {
    fn baseline(&mut self) -> Result<f64, Error> {
        let us = |ns: u64| ns as f64 / 1e3;
        let writes = (self.same.time.as_micros() / 150).max(100) as u64;
        let synced = us(self.file.write(BLOCK_BYTES, writes).map_err(io)?.latency_ns.value_at_quantile(0.5));
        let echoed = us(echo(self.echo.address(), &self.same).map_err(io)?.latency_ns.value_at_quantile(0.5));
        let way = &self.way;
        self.note = Some(format!("last baseline round: write {synced:.0} us ({way}), echo {echoed:.0} us"));
        Ok(synced + echoed)
    }

    fn product(&mut self) -> Result<f64, Error> {
        for _ in 0..ATTEMPTS {
            self.load.seed += 1;
            if let Some(latency) = self.server.drive(&self.load)?.commit_us {
                return Ok(latency.p50);
            }
        }
        Err(Error::Refused("no commit".to_owned()))
    }

    fn note(&self) -> Option<String> {
        // Right after the load, when the server is most inclined to poll.
        let idle = 100.0 * cpu::share_while_asleep(3 * self.load.measured);
        self.note.as_ref().map(|note| format!("{note}; idle, the server takes {idle:.2} % of a processor"))
    }
}
