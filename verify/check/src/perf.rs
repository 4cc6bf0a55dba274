//! `seriatim check perf`: whether this machine and this directory are fit for a server.
//!
//! Writes a temporary log next to the data directory, with the server's own log code. It syncs one small group at a
//! time, which gives the latency that a single client would see.

mod wake_up;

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

use crate::error::{CheckError, doing};
use crate::harness::report::print_report;
use seriatim_console::open_files::{OTHER_FILES, raise_limit};
use seriatim_console::output::{Outcome, OutputArgs};
use wake_up::WakeUp;

/// Limit for the p99 sync latency. Every commit waits for at least one sync.
const SYNC_MAX: Duration = Duration::from_millis(25);
/// Upper bound of the histogram: one minute.
const SYNC_US_MAX: u64 = 60_000_000;
/// Disk space for the log: eight segments and two images.
const FREE_BYTES_MIN: u64 = 2 << 30;
/// Disk space for the probe's log, which takes three segments.
const PROBE_BYTES: u64 = 256 << 20;
/// Limit for the drift of the wall clock against the monotonic clock.
const DRIFT_MAX: Duration = Duration::from_millis(50);
/// The start of 2025 in Unix time. An earlier clock was never set.
const CLOCK_MIN_S: u64 = 1_735_689_600;
/// In-memory file systems, by `statfs` magic number.
const IN_MEMORY: [(u64, &str); 2] = [(0x0102_1994, "tmpfs"), (0x8584_58f6, "ramfs")];
/// The probe's record, about the size of a commit of four keys.
const RECORD: [u8; 64] = [7; 64];

/// Arguments of the check.
#[derive(Clone, Debug, clap::Args)]
pub struct PerfArgs {
    /// Existing or planned data directory. Its contents are not modified
    #[arg(long, value_name = "DIR", default_value = "seriatim-data")]
    data: PathBuf,
    /// Seconds for which syncs are measured
    #[arg(long, value_name = "S", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=3600))]
    secs: u64,
    #[command(flatten)]
    output: OutputArgs,
}

/// Results of the run. Field names are stable JSON keys.
#[derive(Debug, Serialize)]
struct Report {
    /// True if any test failed.
    failed: bool,
    /// The log's write path.
    storage: String,
    sync_p50_us: u64,
    sync_p99_us: u64,
    syncs: u64,
    findings: Vec<Finding>,
    #[serde(flatten)]
    wake_up: WakeUp,
}

#[derive(Debug, Serialize)]
struct Finding {
    what: &'static str,
    passed: bool,
    found: String,
    /// The next step if the test failed.
    advice: &'static str,
}

/// Runs the command.
pub fn run(args: &PerfArgs) -> Outcome {
    print_report(args.output, check(args), |report| report.failed)
}

/// A directory for the probe, on the same disk as `data`. Avoids a data directory that is not initialised yet:
/// leftovers of an interrupted check would keep a server from starting there.
fn probe_directory(data: &Path) -> PathBuf {
    let data = std::path::absolute(data).unwrap_or_else(|_| data.to_owned());
    let there = data.ancestors().find(|directory| directory.is_dir()).unwrap_or(Path::new("/"));
    let disk = |directory: &Path| fs::metadata(directory).map(|found| found.dev()).ok();
    let above = there.parent().filter(|above| disk(above) == disk(there));
    let is_taken = there != data || there.join("identity").exists();
    above.filter(|_| !is_taken).unwrap_or(there).to_owned()
}

fn check(args: &PerfArgs) -> Result<Report, CheckError> {
    let directory = &probe_directory(&args.data);
    let (mut findings, wake_up) = (Vec::new(), WakeUp::measure());
    let mut find = |what, passed, found, advice| findings.push(Finding { what, passed, found, advice });

    let kind = statfs(directory).map_err(|error| doing("read the file system type")(error.into()))?.f_type as u64;
    let in_memory = IN_MEMORY.iter().find(|(number, _)| *number == kind & 0xffff_ffff);
    find(
        "file system",
        in_memory.is_none(),
        in_memory.map_or("on a disk".to_owned(), |(_, name)| format!("{name}, which does not survive a reboot")),
        "put --data on a disk",
    );
    let free = statvfs(directory).map_err(|error| doing("read the free disk space")(error.into()))?;
    let free = free.f_bavail * free.f_frsize;
    find("room", free >= FREE_BYTES_MIN, format!("{} MiB are free", free >> 20), "provide at least 2 GiB");
    let files = raise_limit();
    let needed = ServerLimits::default().connections_max as u64 + OTHER_FILES;
    find(
        "open files",
        files >= needed,
        format!("{files} are allowed"),
        "raise the limit (`ulimit -n`, LimitNOFILE=): each connection needs a file descriptor",
    );
    if in_memory.is_some() || free < PROBE_BYTES {
        // In-memory file systems are small in containers. The probe could fail, and its times would be meaningless.
        let storage = "not tried".to_owned();
        return Ok(Report { failed: true, storage, sync_p50_us: 0, sync_p99_us: 0, syncs: 0, findings, wake_up });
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
        format!("p50 {sync_p50_us} µs, p99 {sync_p99_us} µs"),
        "use a dedicated disk, preferably with power loss protection: a commit waits for a sync",
    );
    let failed = findings.iter().any(|finding| !finding.passed);
    Ok(Report { failed, storage, sync_p50_us, sync_p99_us, syncs: syncs.len(), findings, wake_up })
}

/// Writes one group at a time. Returns the write path and the latencies in µs.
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
        // Waits if no segment is ready yet.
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
            // "room" is the stable name in JSON.
            let what = if *what == "room" { "disk space" } else { what };
            match passed {
                true => writeln!(f, "ok      {what:<12} {found}")?,
                false => writeln!(f, "FAILED  {what:<12} {found}; {advice}")?,
            }
        }
        writeln!(f, "note    {:<12} {}", "wake-ups", self.wake_up)?;
        writeln!(f, "log     {}", self.storage)?;
        f.write_str(if self.failed { "FAIL" } else { "PASS" })
    }
}
