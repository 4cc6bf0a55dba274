//! `seriatim check perf`: whether this machine and this directory are fit for a server.
//!
//! It writes a log of its own beside where the server's will be, by the same code and in the same way, one small group after the
//! other: that is what a single client waits for.

use std::fmt;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use hdrhistogram::Histogram;
use rustix::fs::{statfs, statvfs};
use serde::Serialize;
use seriatim_net::ServerLimits;
use seriatim_wal::{DiskOptions, DiskStorage, Log, Options, Stamp};

use super::error::{CheckError, doing};
use super::tell;
use seriatim_console::open_files::{OTHER_FILES, raise_limit};
use seriatim_console::output::{Outcome, OutputArgs};

/// A commit waits for one sync at least: 99 in 100 take no longer than this.
const SYNC_MAX: Duration = Duration::from_millis(25);
/// No sync is measured as longer than a minute.
const SYNC_US_MAX: u64 = 60_000_000;
/// Room for the log: eight segments and two images.
const ROOM_MIN: u64 = 2 << 30;
/// The probe writes a log of its own, which takes three segments.
const ROOM_TRIED: u64 = 256 << 20;
/// The wall clock may differ so much from the time that has passed: 50 ms.
const DRIFT_MAX: Duration = Duration::from_millis(50);
/// Seconds since the Unix epoch at the beginning of 2025: a clock that says less was never set.
const CLOCK_MIN_S: u64 = 1_735_689_600;
/// File systems that live in memory, by the number that the system gives them.
const IN_MEMORY: [(u64, &str); 2] = [(0x0102_1994, "tmpfs"), (0x8584_58f6, "ramfs")];
/// What a record of the probe holds: a commit of four keys takes about as much.
const RECORD: [u8; 64] = [7; 64];

/// Which directory, and for how long.
#[derive(Clone, Debug, clap::Args)]
pub struct PerfArgs {
    /// The server's data directory, or where it will be. Nothing that is there is touched
    #[arg(long, value_name = "DIR", default_value = "seriatim-data")]
    data: PathBuf,
    /// Seconds for which syncs are measured
    #[arg(long, value_name = "S", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=3600))]
    secs: u64,
    #[command(flatten)]
    output: OutputArgs,
}

/// The findings. Field names are for programs and stay.
#[derive(Debug, Serialize)]
struct Report {
    /// True if one of the findings is not as it has to be.
    failed: bool,
    /// Which way the log is written.
    storage: String,
    sync_p50_us: u64,
    sync_p99_us: u64,
    syncs: u64,
    findings: Vec<Finding>,
}

#[derive(Debug, Serialize)]
struct Finding {
    what: &'static str,
    passed: bool,
    found: String,
    /// What to do where it is not as it has to be.
    advice: &'static str,
}

/// Runs the command.
pub fn run(args: &PerfArgs) -> Outcome {
    tell(args.output, check(args), |report| report.failed)
}

/// The directory, or the nearest one above it on the same disk where nobody minds what an interrupted check leaves: a server
/// does not begin in a directory that holds something else.
fn beside(data: &Path) -> PathBuf {
    let data = std::path::absolute(data).unwrap_or_else(|_| data.to_owned());
    let there = data.ancestors().find(|directory| directory.is_dir()).unwrap_or(Path::new("/"));
    let disk = |directory: &Path| fs::metadata(directory).map(|found| found.dev()).ok();
    let above = there.parent().filter(|above| disk(above) == disk(there));
    let is_taken = there != data || there.join("identity").exists();
    above.filter(|_| !is_taken).unwrap_or(there).to_owned()
}

fn check(args: &PerfArgs) -> Result<Report, CheckError> {
    let directory = &beside(&args.data);
    let mut findings = Vec::new();
    let mut find = |what, passed, found, advice| findings.push(Finding { what, passed, found, advice });

    let kind = statfs(directory).map_err(|error| doing("look at the file system")(error.into()))?.f_type as u64;
    let in_memory = IN_MEMORY.iter().find(|(number, _)| *number == kind & 0xffff_ffff);
    find(
        "file system",
        in_memory.is_none(),
        in_memory.map_or("on a disk".to_owned(), |(_, name)| {
            format!("{name}, which is gone after a restart of the machine")
        }),
        "put --data on a disk",
    );
    let room = statvfs(directory).map_err(|error| doing("look for room")(error.into()))?;
    let room = room.f_bavail * room.f_frsize;
    find("room", room >= ROOM_MIN, format!("{} MiB are free", room >> 20), "free some: 2 GiB are little");
    let files = raise_limit();
    let needed = ServerLimits::default().connections_max as u64 + OTHER_FILES;
    find(
        "open files",
        files >= needed,
        format!("{files} are allowed"),
        "raise the limit (`ulimit -n`, LimitNOFILE=): each connection is one",
    );
    if in_memory.is_some() || room < ROOM_TRIED {
        // Containers have little of such memory: the probe would fail there, and its times would say nothing.
        let storage = "not tried".to_owned();
        return Ok(Report { failed: true, storage, sync_p50_us: 0, sync_p99_us: 0, syncs: 0, findings });
    }

    let wall = SystemTime::now();
    let started = Instant::now();
    let (storage, syncs) = measure(directory, Duration::from_secs(args.secs))?;
    let passed = started.elapsed();
    let drift = wall.elapsed().map_or_else(|back| passed + back.duration(), |wall| wall.abs_diff(passed));
    let since = wall.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
    find(
        "clock",
        drift <= DRIFT_MAX && since >= CLOCK_MIN_S,
        format!("{:.1} ms off after {:.0} s", drift.as_secs_f64() * 1e3, passed.as_secs_f64()),
        "set it by NTP, with a service that slews it",
    );
    let (sync_p50_us, sync_p99_us) = (syncs.value_at_quantile(0.5), syncs.value_at_quantile(0.99));
    find(
        "syncs",
        u128::from(sync_p99_us) <= SYNC_MAX.as_micros(),
        format!("half within {sync_p50_us} µs, 99 in 100 within {sync_p99_us} µs"),
        "use a disk of its own, better one with power loss protection: a commit waits for a sync",
    );
    let failed = findings.iter().any(|finding| !finding.passed);
    Ok(Report { failed, storage, sync_p50_us, sync_p99_us, syncs: syncs.len(), findings })
}

/// Writes groups one after the other, and says how, and how long each took in µs.
fn measure(directory: &Path, time: Duration) -> Result<(String, Histogram<u64>), CheckError> {
    let scratch = tempfile::Builder::new().prefix("seriatim-perf-").tempdir_in(directory);
    let scratch = scratch.map_err(doing("write into the data directory"))?;
    let log = scratch.path().join("log");
    fs::create_dir(&log).map_err(doing("write into the data directory"))?;
    let failed = |error: Box<dyn std::error::Error + Send + Sync>| doing("write a log")(std::io::Error::other(error));
    let opened = Log::open(DiskStorage::new(&log, DiskOptions::default()), Options::default());
    let (mut log, _) = opened.map_err(|error| failed(error.into()))?;
    let mut took = Histogram::new_with_max(SYNC_US_MAX, 3).expect("a minute fits");
    let (started, mut commits) = (Instant::now(), 0);
    while started.elapsed() < time {
        commits += 1;
        log.append(1, &RECORD).map_err(|error| failed(error.into()))?;
        let from = Instant::now();
        let stamp = Stamp { token: 1, commits, ..Stamp::default() };
        // Where no segment is ready yet, it waits for one.
        while log.submit(&stamp).map_err(|error| failed(error.into()))?.is_none() {
            log.wait().map_err(|error| failed(error.into()))?;
        }
        while log.is_in_flight() {
            log.wait().map_err(|error| failed(error.into()))?;
        }
        took.saturating_record(from.elapsed().as_micros() as u64);
    }
    Ok((log.write_path(), took))
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Finding { what, passed, found, advice } in &self.findings {
            match passed {
                true => writeln!(f, "ok      {what:<12} {found}")?,
                false => writeln!(f, "FAILED  {what:<12} {found}; {advice}")?,
            }
        }
        writeln!(f, "log     {}", self.storage)?;
        f.write_str(if self.failed { "FAIL" } else { "PASS" })
    }
}
