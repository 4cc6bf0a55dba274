//! The situations on a volume whose writes take milliseconds.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use seriatim_client::Address;
use seriatim_load::error::Error;
use seriatim_load::load::{Arrival, Load};
use seriatim_load::server_driver::drive_server;

use super::callers::{Callee, Callers};
use super::generator::{FRESH_KEYS, WARM_UP};
use super::results::Target;
use super::servers::{Servers, Setup};
use super::{Options, Run};
use crate::baseline::echo::EchoServer;
use crate::baseline::sync_write::{Engine, SyncFile, SyncPath};
use crate::local_server::scratch_in;
use crate::peers::child::failed;

const IMITATION: &str = "perf/slow-volume.sh";
const SIXTEEN_CALLERS: Callers = Callers { count: 16, work: Duration::from_micros(200), ..Callers::LONE };
const WORKING_CALLER: Callers = Callers { work: Duration::from_millis(10), ..Callers::LONE };

/// A directory on a slow volume.
struct Volume {
    directory: PathBuf,
    /// The script that keeps an imitation mounted until its input ends.
    imitation: Option<Child>,
}

impl Volume {
    fn of(options: &Options) -> Result<Volume, Error> {
        if let Some(directory) = options.slow_volume.clone() {
            return Ok(Volume { directory, imitation: None });
        }
        let mut command = Command::new(options.source.join(IMITATION));
        command.args(["sh", "-c", "pwd && cat"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut script = command.spawn().map_err(|error| failed(IMITATION, error))?;
        let line = BufReader::new(script.stdout.take().expect("it is piped")).lines().next();
        let mut volume = Volume { directory: PathBuf::new(), imitation: Some(script) };
        let why = "it has mounted no volume; name a directory on a slow volume with --slow-volume";
        volume.directory = line.and_then(Result::ok).ok_or_else(|| failed(IMITATION, why))?.into();
        Ok(volume)
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // Waiting closes the script's input first.
        let _ = self.imitation.as_mut().map(Child::wait);
    }
}

/// The minimal durable server: it writes all waiting requests with one direct, synced write.
fn start_echo(directory: &Path) -> Result<EchoServer, Error> {
    let log = SyncFile::create(&directory.join("log"), 16 << 20, SyncPath::Direct, Engine::Calls);
    log.and_then(|log| EchoServer::spawn(false, Some(log)))
        .map_err(|source| Error::Io { what: "run a baseline", source })
}

/// A quantile of the callers' commits, in nanoseconds.
fn commit_time(callers: Callers, callee: Callee<'_>, length: Duration, quantile: f64) -> Result<f64, Error> {
    Ok(callers.run(callee, length)?.commit.value_at_quantile(quantile) as f64)
}

/// The median commit of 5 000 transactions a second that arrive at random, in nanoseconds.
fn commit_time_at_random(servers: &Servers, length: Duration) -> Result<f64, Error> {
    let arrivals = Load { connections: 8, rate: Some(5_000.0), arrival: Arrival::Poisson, ..Load::default() };
    let load =
        Load { writes: 1, keys: FRESH_KEYS, seed: fastrand::u64(..), warmup: WARM_UP, measured: length, ..arrivals };
    let report =
        drive_server(&load, Address::Tcp(servers.address.clone()), &mut |_| {}).map_err(|failed| failed.error)?;
    Ok(report.commit_us.map_or(f64::INFINITY, |commits| 1e3 * commits.p50))
}

/// Measures the ratios of one setup. `turn` gets a release's servers and the minimal server, and returns a ratio for each row.
fn measure<const ROWS: usize>(
    run: &mut Run<'_>,
    setup: Setup,
    rows: [(&str, f64); ROWS],
    turn: impl Fn(&Servers, Callee<'_>, Duration) -> Result<[f64; ROWS], Error>,
) -> Result<(), Error> {
    let (volume, length) = (Volume::of(run.options)?, run.options.side);
    let echo_directory = scratch_in(&volume.directory)?;
    let echo = start_echo(echo_directory.path())?;
    let start = |release| Servers::start(release, setup, &volume.directory);
    let sides = run.releases.iter().map(start).collect::<Result<Vec<_>, _>>()?;
    let rounds = run.in_turns(&sides, |servers| turn(servers, Callee::Echo(&echo), length))?;
    for (row, (title, most)) in rows.into_iter().enumerate() {
        run.results.add(title, Target::AtMost(most), &rounds, |ratios| ratios[row]);
    }
    Ok(())
}

pub(super) fn one_server(run: &mut Run<'_>) -> Result<(), Error> {
    let rows = [
        ("slow volume: median commit in syncs, random arrivals", 1.25),
        ("slow volume: median commit in syncs, 16 callers", 1.25),
        ("slow volume: p90 of a lone caller that works, to a minimal server's", 1.15),
    ];
    measure(run, Setup::OneServer, rows, |servers, echo, length| {
        let sync = commit_time(Callers::LONE, echo, length / 3, 0.5)?;
        let working = |callee| commit_time(WORKING_CALLER, callee, length, 0.9);
        Ok([
            commit_time_at_random(servers, length)? / sync,
            commit_time(SIXTEEN_CALLERS, Callee::Seriatim(servers), length, 0.5)? / sync,
            working(Callee::Seriatim(servers))? / working(echo)?,
        ])
    })
}

pub(super) fn three_members(run: &mut Run<'_>) -> Result<(), Error> {
    let rows = [
        ("slow volume, three members: median commit to their lone commit, random arrivals", 1.4),
        ("slow volume, three members: median commit to their lone commit, 16 callers", 1.4),
    ];
    measure(run, Setup::ThreeMembers, rows, |servers, _, length| {
        let median = |callers, length| commit_time(callers, Callee::Seriatim(servers), length, 0.5);
        let lone = median(Callers::LONE, length / 3)?;
        Ok([commit_time_at_random(servers, length)? / lone, median(SIXTEEN_CALLERS, length)? / lone])
    })
}

pub(super) fn table_server(run: &mut Run<'_>) -> Result<(), Error> {
    let rows = [("slow volume, table server: median commit to its lone commit, 16 callers", 1.4)];
    measure(run, Setup::TableServer, rows, |servers, _, length| {
        let median = |callers, length| commit_time(callers, Callee::Seriatim(servers), length, 0.5);
        Ok([median(SIXTEEN_CALLERS, length)? / median(Callers::LONE, length / 3)?])
    })
}
