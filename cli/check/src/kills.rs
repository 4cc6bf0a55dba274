//! `seriatim check kills`: repeatedly kills a server under load, and verifies that every acknowledged commit survives
//! with its commit number.
//!
//! ```text
//! start ─▶ short load ─▶ SIGKILL (after --power cuts off the disk) ─▶ restart ─▶ verify the commits ─▶ repeat
//! ```
//! With an ordinary disk the kernel keeps unsynced writes, so a kill only exposes bugs in the process itself. To lose
//! unsynced writes, use `--storage lossy`, or `--power` with a device that can simulate power loss. With `--fill`, the
//! disk is also filled and freed under load, and is full during each kill and restart.

pub(super) mod embedded;
mod full_disk;
mod ledger;
pub(super) mod load;
mod report;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use seriatim_client::{Client, ClientOptions, Error};
use seriatim_core::{CommitNumber, Status, WritePointer};
use seriatim_wire::ErrorCode;

use self::full_disk::FullDisk;
use self::ledger::Ledger;
use self::load::Progress;
use self::report::Report;
use crate::error::{CheckError, doing};
use crate::harness::args::CommonArgs;
use crate::harness::child_process::{Denied, Restrictions};
use crate::harness::report::{EXIT_USAGE, print_report};
use crate::harness::run_directory::RunDirectory;
use crate::harness::server::{Server, ServerSetup, StorageKind};
use crate::harness::threads::interruption;
use seriatim_console::output::{Outcome, note};

/// Timeout of a status request.
const ASK_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for the server to react to a full or freed disk; it first uses up its reserve.
const FULL_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Number of commits that show that the server has resumed.
const RESUMED: u64 = 100;
/// Starts without a free byte, in each cycle.
const STARTS_WHEN_FULL: u32 = 4;

/// Arguments of the check.
#[derive(Clone, Debug, clap::Args)]
pub struct KillsArgs {
    /// How often the server is killed
    #[arg(long, value_name = "N", default_value_t = 40, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    cycles: u32,
    /// Threads that begin and commit, one transaction at a time
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=256))]
    threads: u32,
    /// Maximum time under load before each kill, in ms; each time is random, and at least a tenth of this
    #[arg(long, value_name = "MS", default_value_t = 300, value_parser = clap::value_parser!(u64).range(10..=60_000))]
    load_ms: u64,
    /// Storage for the server's log
    #[arg(long, value_enum, default_value_t = StorageKind::Disk)]
    storage: StorageKind,
    /// Have the kernel deny io_uring to the server
    #[arg(long, value_enum)]
    deny: Option<Denied>,
    /// Data directory of the server; must be empty. Default: a temporary directory, kept after a failure
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Command that switches the power of the disk under --data: called with "off" before each kill and with "on" after
    /// it
    #[arg(long, value_name = "COMMAND", requires = "data")]
    power: Option<PathBuf>,
    /// Fill the disk under --data under load, and keep it full during each kill and restart. The disk must be small
    #[arg(long, requires = "data")]
    fill: bool,
    /// A command that takes a snapshot or a reflink copy of --data before each fill, so that overwriting the log needs space
    #[arg(long, value_name = "COMMAND", requires = "fill")]
    snapshot: Option<PathBuf>,
    /// Kill a program that calls `Db::open` instead of a server, and verify its rows
    #[arg(long, conflicts_with_all = ["storage", "fill", "inject_bug"])]
    embedded: bool,
    /// Add a kill to each cycle, without a power cut: --power is called with "fail" before it, to make the disk's writes
    /// fail, and with "heal" after it
    #[arg(long, requires = "power", requires = "embedded")]
    fail_writes: bool,
    #[command(flatten)]
    common: CommonArgs,
}

/// Runs the check and prints its report.
pub fn run(args: &KillsArgs) -> Outcome {
    if args.storage == StorageKind::Memory {
        note!("seriatim: --storage memory loses all data when the server is killed; use --storage disk or lossy");
        return Ok(ExitCode::from(EXIT_USAGE));
    }
    match args.embedded {
        true => print_report(args.common.output, check(args, embedded::cycles, |report| report.failed), |report| {
            report.failed
        }),
        false => print_report(args.common.output, check(args, cycles, |report| report.failed), |report| report.failed),
    }
}

fn check<R>(
    args: &KillsArgs,
    cycles: impl FnOnce(&KillsArgs, u64, &Path, PathBuf, &AtomicBool) -> Result<R, CheckError>,
    has_failed: fn(&R) -> bool,
) -> Result<R, CheckError> {
    let interrupted = interruption()?;
    let seed = args.common.seed.announce();
    let directory = RunDirectory::prepare(None, "kills")?;
    let data = match &args.data {
        Some(data) => std::path::absolute(data).map_err(doing("find the directory"))?,
        None => directory.path().join("data"),
    };
    if std::fs::read_dir(&data).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(CheckError::DirectoryInUse(data));
    }
    let result = cycles(args, seed, directory.path(), data, &interrupted);
    directory.keep_on_failure(&result, has_failed, args.common.inject_bug.is_some());
    result
}

fn cycles(
    args: &KillsArgs,
    seed: u64,
    directory: &Path,
    data: PathBuf,
    interrupted: &AtomicBool,
) -> Result<Report, CheckError> {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut ledger = Ledger::default();
    let mut report = Report::new(seed);
    let mut full_disk = args.fill.then(|| FullDisk::beside(&data, args.snapshot.clone())).transpose()?;
    let server = Server::start(ServerSetup {
        data,
        storage: args.storage,
        bug: args.common.inject_bug,
        restrictions: Restrictions { denied: args.deny, ..Restrictions::default() },
        ..ServerSetup::within(directory)
    })?;
    for _ in 0..args.cycles {
        if interrupted.load(Ordering::SeqCst) {
            return Err(CheckError::Interrupted);
        }
        let uptime = Duration::from_millis(random.u64(args.load_ms / 10..=args.load_ms));
        let seen = load::run(server.address(), args.threads, |progress| {
            thread::sleep(uptime);
            let filled = full_disk.as_mut().map_or(Ok(()), |disk| run_full(disk, &server, progress, &mut report));
            power(args, "off")?;
            server.kill();
            filled
        })?;
        power(args, "on")?;
        let mut cycle = ledger.add_cycle(seen);
        for _ in 0..if args.fill { STARTS_WHEN_FULL } else { 1 } {
            server.kill();
            let killed = Instant::now();
            server.restart()?;
            report.recovered(killed.elapsed());
        }
        report.cycles += 1;
        let client = connect(server.address())?;
        verify(&client, &mut cycle.committed, &mut report)?;
        if let Some(disk) = &mut full_disk {
            disk.free()?;
        }
        for tx in cycle.refused {
            if let Status::Committed(csn) = settle(&client, tx)? {
                report.refused_but_committed(tx, csn);
            }
        }
        for tx in cycle.in_doubt {
            match settle(&client, tx)? {
                Status::Committed(csn) => {
                    report.doubtful_committed += 1;
                    ledger.committed(tx, csn);
                }
                _ => report.doubtful_undone += 1,
            }
        }
    }
    // Verify once more all commits whose outcomes the server must still retain.
    let client = connect(server.address())?;
    verify(&client, &mut ledger.remembered(), &mut report)?;
    server.end();
    report.finish(&ledger);
    if report.acknowledged == 0 {
        return Err(CheckError::Inconclusive("no commit was acknowledged"));
    }
    Ok(report)
}

fn connect(address: &str) -> Result<Client, CheckError> {
    let options = ClientOptions { request_timeout: ASK_TIMEOUT, label: "kills".into(), ..ClientOptions::default() };
    Client::connect(address, options).map_err(|error| CheckError::Connect(error.into()))
}

/// Fills the disk until requests are refused, frees it until commits resume, and fills it again.
fn run_full(disk: &mut FullDisk, server: &Server, progress: &Progress, report: &mut Report) -> Result<(), CheckError> {
    // The load may have nothing but commits that wait for space, so another client asks as well.
    let client = connect(server.address())?;
    let refuses =
        || matches!(client.settle(WritePointer(1)), Err(Error::Server(error)) if error.code == ErrorCode::DiskFull);
    let has_snapshots = disk.takes_snapshots();
    disk.fill()?;
    let refused = progress.disk_full();
    progress.set_heavy(true);
    wait_for(
        || progress.disk_full() > refused || (has_snapshots && refuses()),
        "no request was refused on a full disk",
    )?;
    progress.set_heavy(false);
    disk.free()?;
    let freed = Instant::now();
    let acknowledged = progress.acknowledged();
    wait_for(|| progress.acknowledged() > acknowledged + RESUMED, "commits did not resume after disk space was freed")?;
    report.resumed(freed.elapsed());
    if !has_snapshots {
        return disk.fill();
    }
    // The first fill also took the reserve that the server released. This one must not: a start has to write, and with shared
    // blocks that needs space.
    server.signal(Signal::STOP)?;
    disk.fill()?;
    let refused = progress.disk_full();
    server.signal(Signal::CONT)?;
    wait_for(|| progress.disk_full() > refused || refuses(), "no request was refused on a full disk")
}

fn wait_for(condition: impl Fn() -> bool, on_timeout: &'static str) -> Result<(), CheckError> {
    seriatim_kit::poll(FULL_TIMEOUT, POLL_INTERVAL, || condition().then_some(()))
        .ok_or(CheckError::Inconclusive(on_timeout))
}

/// Returns the outcome of a transaction, ending it first if it is open.
fn settle(client: &Client, tx: WritePointer) -> Result<Status, CheckError> {
    // The server notices freed disk space only at its next probe.
    let give_up = Instant::now() + FULL_TIMEOUT;
    loop {
        match client.settle(tx) {
            Err(Error::Server(error)) if error.code == ErrorCode::DiskFull && Instant::now() < give_up => {
                thread::sleep(POLL_INTERVAL);
            }
            settled => return settled.map_err(|error| CheckError::Connect(error.into())),
        }
    }
}

/// Verifies the status of acknowledged commits.
fn verify(
    client: &Client,
    committed: &mut HashMap<WritePointer, CommitNumber>,
    report: &mut Report,
) -> Result<(), CheckError> {
    for (tx, csn) in committed.drain() {
        let status = client.status(tx).map_err(|error| CheckError::Connect(error.into()))?;
        report.asked += 1;
        if status != Status::Committed(csn) {
            report.lost(tx, csn, status);
        }
    }
    Ok(())
}

/// Runs the `--power` command, if there is one.
fn power(args: &KillsArgs, what: &str) -> Result<(), CheckError> {
    let Some(command) = &args.power else { return Ok(()) };
    let status = Command::new(command).arg(what).status().map_err(doing("run the --power command"))?;
    if status.success() { Ok(()) } else { Err(CheckError::Power { status }) }
}
