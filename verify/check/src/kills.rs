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

use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use seriatim_client::{Client, ClientOptions, Error};
use seriatim_core::{Status, WritePointer};
use seriatim_wire::ErrorCode;

use self::full_disk::FullDisk;
use self::ledger::Ledger;
use self::load::Progress;
use self::report::Report;
use crate::error::{CheckError, doing};
use crate::harness::args::CommonArgs;
use crate::harness::child_process::{Denied, Restrictions};
use crate::harness::report::{Durations, usage_error};
use crate::harness::run::{Run, run_and_print};
use crate::harness::server::{Server, ServerSetup, StorageKind};
use seriatim_console::output::Outcome;

/// Timeout of a status request.
const ASK_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for the server to react to a freed disk.
const FULL_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Number of commits that show that the server has resumed.
const RESUMED: u64 = 100;
const NOT_REFUSED: &str = "no request was refused on a full disk";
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
    /// Kill a program with an embedded database instead of a server, and verify its rows. The database is opened
    /// as by `tables serve`. One run in three has a light load, and lasts up to 3 s longer
    #[arg(long, conflicts_with = "storage")]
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
        return usage_error("--storage memory loses all data when the server is killed; use --storage disk or lossy");
    }
    if args.embedded && args.common.inject_bug.is_some_and(|bug| bug.in_database().is_none()) {
        return usage_error("--embedded takes only the bugs of the tables, such as position-unchecked");
    }
    let data = args.data.as_ref().map(std::path::absolute).transpose().map_err(doing("find the directory"))?;
    if let Some(data) = data.as_ref().filter(|data| data.read_dir().is_ok_and(|mut entries| entries.next().is_some())) {
        return Err(CheckError::DirectoryInUse(data.clone()).into());
    }
    let data = |run: &Run| data.unwrap_or_else(|| run.directory.join("data"));
    let common = &args.common;
    match args.embedded {
        true => {
            run_and_print("kills", None, common, |run| embedded::cycles(args, run, data(run)), |report| report.failed)
        }
        false => run_and_print("kills", None, common, |run| cycles(args, run, data(run)), |report| report.failed),
    }
}

fn cycles(args: &KillsArgs, run: &Run, data: PathBuf) -> Result<Report, CheckError> {
    let (mut random, mut ledger) = (run.random(), Ledger::default());
    let (mut recoveries, mut resumes) = (Vec::new(), Vec::new());
    let mut full_disk = args.fill.then(|| FullDisk::beside(&data, args.snapshot.clone())).transpose()?;
    let server = Server::start(ServerSetup {
        data,
        storage: args.storage,
        bug: run.bug,
        restrictions: Restrictions { deny: args.deny, ..Restrictions::default() },
        ..ServerSetup::within(&run.directory)
    })?;
    for cycle in 0..args.cycles {
        run.check_interrupted()?;
        let uptime = Duration::from_millis(random.u64(args.load_ms / 10..=args.load_ms));
        let seen = load::run(server.address(), args.threads, |progress| {
            if cycle == 0 {
                // On a busy machine, all loads may be shorter than a first commit. The end of the check reports a timeout.
                let _ = run.wait_until("no commit was acknowledged", || progress.acknowledged() > 0);
            }
            thread::sleep(uptime);
            if let Some(disk) = &mut full_disk {
                resumes.push(run_full(run, disk, &server, progress)?);
            }
            power(args, "off").inspect(|()| server.kill())
        })?;
        power(args, "on")?;
        ledger.add_cycle(&seen);
        for _ in 0..if args.fill { STARTS_WHEN_FULL } else { 1 } {
            server.kill();
            let killed = Instant::now();
            server.restart()?;
            recoveries.push(killed.elapsed());
        }
        let client = connect(server.address())?;
        ledger.verify(&seen.committed, |tx| client.status(tx))?;
        if let Some(disk) = &mut full_disk {
            disk.free()?;
        }
        ledger.settle(&seen, |tx| settle(&client, tx))?;
    }
    let client = connect(server.address())?;
    ledger.verify(&ledger.remembered(), |tx| client.status(tx))?;
    let (recovery_ms, resume_ms) = (Durations::of(&mut recoveries), Durations::of(&mut resumes));
    let report = Report { recovery_ms, resume_ms, was_filled: args.fill, seed: run.seed, ..ledger.into_report() };
    if report.acknowledged == 0 { Err(CheckError::Inconclusive("no commit was acknowledged")) } else { Ok(report) }
}

fn connect(address: &str) -> Result<Client, CheckError> {
    let options = ClientOptions { request_timeout: ASK_TIMEOUT, label: "kills".into(), ..ClientOptions::default() };
    Ok(Client::connect(address, options)?)
}

/// Fills the disk until requests are refused, frees it until commits resume, and fills it again. Returns how long commits
/// took to resume.
fn run_full(run: &Run, disk: &mut FullDisk, server: &Server, progress: &Progress) -> Result<Duration, CheckError> {
    // The load may have nothing but commits that wait for space, so another client asks as well.
    let client = connect(server.address())?;
    let refuses =
        || matches!(client.settle(WritePointer(1)), Err(Error::Server(error)) if error.code == ErrorCode::DiskFull);
    let has_snapshots = disk.takes_snapshots();
    disk.fill()?;
    let refused = progress.disk_full();
    progress.set_heavy(true);
    run.wait_until(NOT_REFUSED, || progress.disk_full() > refused || (has_snapshots && refuses()))?;
    progress.set_heavy(false);
    disk.free()?;
    let freed = Instant::now();
    let acknowledged = progress.acknowledged();
    let has_resumed = || progress.acknowledged() > acknowledged + RESUMED;
    run.wait_until("commits did not resume after disk space was freed", has_resumed)?;
    let took = freed.elapsed();
    if !has_snapshots {
        return disk.fill().map(|()| took);
    }
    // The first fill also took the reserve that the server released. This one must not: a start has to write, and with shared
    // blocks that needs space.
    server.signal(Signal::STOP)?;
    disk.fill()?;
    let refused = progress.disk_full();
    server.signal(Signal::CONT)?;
    run.wait_until(NOT_REFUSED, || progress.disk_full() > refused || refuses()).map(|()| took)
}

/// Returns the outcome of a transaction, ending it first if it is open.
fn settle(client: &Client, tx: WritePointer) -> Result<Status, Error> {
    // The server notices freed disk space only at its next probe.
    let give_up = Instant::now() + FULL_TIMEOUT;
    loop {
        match client.settle(tx) {
            Err(Error::Server(error)) if error.code == ErrorCode::DiskFull && Instant::now() < give_up => {
                thread::sleep(POLL_INTERVAL);
            }
            settled => return settled,
        }
    }
}

/// Runs the `--power` command, if there is one.
fn power(args: &KillsArgs, what: &str) -> Result<(), CheckError> {
    let Some(command) = &args.power else { return Ok(()) };
    let status = Command::new(command).arg(what).status().map_err(doing("run the --power command"))?;
    if status.success() { Ok(()) } else { Err(CheckError::Power { status }) }
}
