//! The machinery shared by the checks: common flags, server and child processes, network partitions and reports.
//!
//! Most checks pass a closure to [`run()`], which starts the servers, provides a [`Harness`] and prints the report.

pub mod args;
pub mod calls;
pub mod child_process;
pub mod network;
pub mod process_stats;
pub mod raw_connection;
pub mod report;
pub mod run_directory;
pub mod server;
pub mod servers;
pub mod store_host;
pub mod threads;

use std::fmt::{self, Display};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde::Serialize;

use self::args::CommonArgs;
use self::report::{Contradictions, tell, write_counts};
use self::run_directory::RunDirectory;
use self::server::StorageKind;
use self::servers::{Servers, ServersSetup};
use self::threads::interruption;
use crate::error::CheckError;
use seriatim_console::output::Outcome;

/// Timeout of [`Harness::wait_until`].
const STILL_MAX: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(1);

/// Arguments of the checks that use [`run()`].
#[derive(Clone, Debug, clap::Args)]
pub struct StageArgs {
    /// Number of cluster members; 1 is a standalone server. In a cluster, server kills target the leader. Default: 3
    /// for `cluster` and `failover`, otherwise 1
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=7))]
    nodes: Option<u8>,
    #[command(flatten)]
    common: CommonArgs,
}

/// The servers that a check needs.
#[derive(Clone, Copy, Debug)]
pub struct Needs {
    pub storage: StorageKind,
    /// Default for `--nodes`.
    pub nodes: u8,
    /// Whether members can be partitioned.
    pub cuts: bool,
    /// Whether disks can be made to hang.
    pub hangs: bool,
    /// Additional arguments for `seriatim serve`.
    pub arguments: &'static [&'static str],
}

impl Needs {
    /// One server on disk.
    pub const SERVER: Needs = Needs { storage: StorageKind::Disk, nodes: 1, cuts: false, hangs: false, arguments: &[] };
}

/// The running servers and the context of a check.
pub struct Stage {
    pub servers: Servers,
    /// A directory for the check's files.
    pub directory: PathBuf,
    pub seed: u64,
    pub interrupted: Arc<AtomicBool>,
}

/// Results of the run. Field names are stable JSON keys.
#[derive(Serialize)]
struct Report<F> {
    /// True if there is a violation.
    failed: bool,
    #[serde(flatten)]
    found: F,
    #[serde(flatten)]
    against: Contradictions,
    seed: u64,
}

/// Starts servers, runs `check` against them and prints the report.
pub fn run<F: Serialize + Display>(
    name: &str,
    args: &StageArgs,
    needs: Needs,
    check: impl FnOnce(&Stage, &mut Contradictions) -> Result<F, CheckError>,
) -> Outcome {
    tell(args.common.output, carry_out(name, args, needs, check), |report| report.failed)
}

fn carry_out<F>(
    name: &str,
    args: &StageArgs,
    needs: Needs,
    check: impl FnOnce(&Stage, &mut Contradictions) -> Result<F, CheckError>,
) -> Result<Report<F>, CheckError> {
    let (interrupted, seed) = (interruption()?, args.common.seed.announce());
    let directory = RunDirectory::prepare(None, name)?;
    let setup = ServersSetup {
        nodes: args.nodes.unwrap_or(needs.nodes),
        storage: needs.storage,
        plant: args.common.inject_bug,
        cuts: needs.cuts,
        hangs: needs.hangs,
        arguments: needs.arguments,
    };
    let mut against = Contradictions::default();
    let result = Servers::start(directory.path(), &setup).and_then(|servers| {
        let stage = Stage { servers, directory: directory.path().into(), seed, interrupted };
        check(&stage, &mut against)
    });
    let failed = against.count() > 0;
    directory.keep_if_of_use(&result, |_| failed, args.common.inject_bug.is_some());
    result.map(|found| Report { failed, found, against, seed })
}

impl Stage {
    /// Fails after SIGINT or SIGTERM.
    pub fn go_on(&self) -> Result<(), CheckError> {
        if self.interrupted.load(Ordering::Relaxed) { Err(CheckError::Interrupted) } else { Ok(()) }
    }

    /// Polls until `condition` holds. On timeout, fails with the message `on_timeout`.
    pub fn wait_until(&self, nothing: &'static str, is_so: impl Fn() -> bool) -> Result<(), CheckError> {
        let give_up = Instant::now() + STILL_MAX;
        while !is_so() {
            self.go_on()?;
            if Instant::now() >= give_up {
                return Err(CheckError::Nothing(nothing));
            }
            thread::sleep(LOOK_EVERY);
        }
        Ok(())
    }

    /// Kills the leader with SIGKILL and restarts it.
    pub fn kill_and_restart(&self) -> Result<(), CheckError> {
        let leader = &self.servers.all()[self.servers.leader()?];
        leader.kill();
        leader.restart()
    }
}

impl<F: Display> Display for Report<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { failed, found, against, seed } = self;
        write!(f, "{found}")?;
        write_counts(f, [("violations", against.count())])?;
        against.examples.iter().try_for_each(|example| writeln!(f, "  {example}"))?;
        write!(f, "{} (seed {seed})", if *failed { "FAILED" } else { "passed" })
    }
}
