//! `seriatim check kills`: a server under load is killed over and over, and every commit that it acknowledged has to be
//! there afterwards, under the number that was acknowledged.
//!
//! ```text
//!  start ─▶ load for a moment ─▶ kill (SIGKILL, or --power cuts its disk off first) ─▶ start again ─▶ ask about
//!    ▲                                                                                 each commit of that life
//!    └──────────────────────────────────────────────────────────────────────────────────────────┘
//! ```
//! On a disk a kill shows what the process itself gets wrong, as the system keeps what was written. Where a kill is to take
//! what was not synced, there is `--storage lossy`, and `--power` with a disk that can lose its power. With `--fill` the disk
//! also runs full under load and has room again, and is full when the server is killed and started.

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
pub use self::report::Durations;
use self::report::Report;
use super::children::{Confined, Denied};
use super::error::{CheckError, doing};
use super::run_directory::RunDirectory;
use super::server::{Planted, Server, ServerSetup, StorageKind};
use super::{EXIT_USAGE, interruption, say_seed, tell};
use seriatim_console::output::{Outcome, OutputArgs, note, parse_id};

/// How long a question about a commit may take.
const ASK_TIMEOUT: Duration = Duration::from_secs(20);
/// How long it may take until a full disk, or one that has room again, shows: as long as the reserve lasts.
const FULL_TIMEOUT: Duration = Duration::from_secs(60);
/// How often it is looked for.
const LOOK_EVERY: Duration = Duration::from_millis(2);
/// Commits that show that there is room again.
const RESUMED: u64 = 100;
/// Starts without a free byte, in each cycle.
const STARTS_WHEN_FULL: u32 = 4;

/// Bounds and choices of the check.
#[derive(Clone, Debug, clap::Args)]
pub struct KillsArgs {
    /// How often the server is killed
    #[arg(long, value_name = "N", default_value_t = 40, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    cycles: u32,
    /// Threads that begin and commit, one transaction at a time
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=256))]
    threads: u32,
    /// The longest life under load, in ms; each is drawn between a tenth of it and all of it
    #[arg(long, value_name = "MS", default_value_t = 300, value_parser = clap::value_parser!(u64).range(10..=60_000))]
    load_ms: u64,
    /// What the server keeps its log on
    #[arg(long, value_enum, default_value_t = StorageKind::Disk)]
    storage: StorageKind,
    /// Have the kernel deny io_uring to the server
    #[arg(long, value_enum)]
    deny: Option<Denied>,
    /// Where the server's data is; has to be empty. By default a temporary directory, which is kept if something went wrong
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// A command that takes the power of the disk under --data before each kill, and gives it back after it: it is run with
    /// "off" and with "on"
    #[arg(long, value_name = "COMMAND", requires = "data")]
    power: Option<PathBuf>,
    /// Fill the disk under --data during each life, and during each kill and start. It has to be a small one
    #[arg(long, requires = "data")]
    fill: bool,
    /// A command that takes a snapshot or a reflink copy of --data before each fill, so that overwriting the log needs space
    #[arg(long, value_name = "COMMAND", requires = "fill")]
    snapshot: Option<PathBuf>,
    /// Start a server with this bug: the check must fail
    #[arg(long, value_enum)]
    plant: Option<Planted>,
    /// Chooses the moments; random if not given
    #[arg(long, value_name = "N", value_parser = parse_id)]
    seed: Option<u64>,
    #[command(flatten)]
    output: OutputArgs,
}

/// Carries the check out, and prints what it found.
pub fn run(args: &KillsArgs) -> Outcome {
    if args.storage == StorageKind::Memory {
        note!("seriatim: a server in memory forgets everything when it is killed: take --storage disk or lossy");
        return Ok(ExitCode::from(EXIT_USAGE));
    }
    tell(args.output, check(args), |report| report.failed)
}

fn check(args: &KillsArgs) -> Result<Report, CheckError> {
    let interrupted = interruption()?;
    let seed = say_seed(args.seed);
    let directory = RunDirectory::prepare(None, "kills")?;
    let data = match &args.data {
        Some(data) => std::path::absolute(data).map_err(doing("find the directory"))?,
        None => directory.path().join("data"),
    };
    if std::fs::read_dir(&data).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(CheckError::DirectoryInUse(data));
    }
    let result = cycles(args, seed, directory.path(), data, &interrupted);
    directory.keep_if_of_use(&result, |report| report.failed, args.plant.is_some());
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
        plant: args.plant,
        confined: Confined { denied: args.deny, ..Confined::default() },
        ..ServerSetup::within(directory)
    })?;
    for _ in 0..args.cycles {
        if interrupted.load(Ordering::SeqCst) {
            return Err(CheckError::Interrupted);
        }
        let life = Duration::from_millis(random.u64(args.load_ms / 10..=args.load_ms));
        let seen = load::run(server.address(), args.threads, |progress| {
            thread::sleep(life);
            let lived = full_disk.as_mut().map_or(Ok(()), |disk| run_full(disk, &server, progress, &mut report));
            power(args, "off")?;
            server.kill();
            lived
        })?;
        power(args, "on")?;
        let mut life = ledger.live(seen);
        for _ in 0..if args.fill { STARTS_WHEN_FULL } else { 1 } {
            server.kill();
            let killed = Instant::now();
            server.restart()?;
            report.recovered(killed.elapsed());
        }
        report.cycles += 1;
        let client = connect(server.address())?;
        verify(&client, &mut life.committed, &mut report)?;
        if let Some(disk) = &mut full_disk {
            disk.free()?;
        }
        for tx in life.refused {
            if let Status::Committed(csn) = settle(&client, tx)? {
                report.undone(tx, csn);
            }
        }
        for tx in life.doubtful {
            match settle(&client, tx)? {
                Status::Committed(csn) => {
                    report.doubtful_committed += 1;
                    ledger.committed(tx, csn);
                }
                _ => report.doubtful_undone += 1,
            }
        }
    }
    // And once more all that the server is bound to remember.
    let client = connect(server.address())?;
    verify(&client, &mut ledger.remembered(), &mut report)?;
    server.end();
    report.judge(&ledger);
    if report.acknowledged == 0 {
        return Err(CheckError::Nothing("no commit was acknowledged"));
    }
    Ok(report)
}

fn connect(address: &str) -> Result<Client, CheckError> {
    let options = ClientOptions { request_timeout: ASK_TIMEOUT, label: "kills".into(), ..ClientOptions::default() };
    Client::connect(address, options).map_err(|error| CheckError::Connect(error.into()))
}

/// The disk runs full until requests are refused, has room until commits go on, and is full again.
fn run_full(disk: &mut FullDisk, server: &Server, progress: &Progress, report: &mut Report) -> Result<(), CheckError> {
    // The load may have nothing but commits that wait for space, so another client asks as well.
    let client = connect(server.address())?;
    let refuses =
        || matches!(client.settle(WritePointer(1)), Err(Error::Server(error)) if error.code == ErrorCode::DiskFull);
    let has_snapshots = disk.takes_snapshots();
    disk.fill()?;
    let refused = progress.disk_full();
    progress.set_heavy(true);
    wait_for(|| progress.disk_full() > refused || (has_snapshots && refuses()), "a full disk refused nothing")?;
    progress.set_heavy(false);
    disk.free()?;
    let freed = Instant::now();
    let acknowledged = progress.acknowledged();
    wait_for(
        || progress.acknowledged() > acknowledged + RESUMED,
        "nothing was committed when the disk had room again",
    )?;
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
    wait_for(|| progress.disk_full() > refused || refuses(), "a full disk refused nothing")
}

fn wait_for(is_so: impl Fn() -> bool, nothing: &'static str) -> Result<(), CheckError> {
    let give_up = Instant::now() + FULL_TIMEOUT;
    while !is_so() {
        if Instant::now() >= give_up {
            return Err(CheckError::Nothing(nothing));
        }
        thread::sleep(LOOK_EVERY);
    }
    Ok(())
}

/// How a transaction ended; it is ended if it has not.
fn settle(client: &Client, tx: WritePointer) -> Result<Status, CheckError> {
    // Room that has just come back is found with the next look for it.
    let give_up = Instant::now() + FULL_TIMEOUT;
    loop {
        match client.settle(tx) {
            Err(Error::Server(error)) if error.code == ErrorCode::DiskFull && Instant::now() < give_up => {
                thread::sleep(LOOK_EVERY);
            }
            settled => return settled.map_err(|error| CheckError::Connect(error.into())),
        }
    }
}

/// Asks about commits that were acknowledged.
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

/// Takes or gives the disk's power, where that can be done.
fn power(args: &KillsArgs, what: &str) -> Result<(), CheckError> {
    let Some(command) = &args.power else { return Ok(()) };
    let status = Command::new(command).arg(what).status().map_err(doing("run the command for the power"))?;
    if status.success() { Ok(()) } else { Err(CheckError::Power { status }) }
}
