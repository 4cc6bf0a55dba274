//! The machinery shared by the checks: common flags, server and child processes, network partitions and reports.
//!
//! Most checks pass a closure to [`run()`], which starts the servers, provides a [`Harness`] and prints the report.

pub mod args;
pub mod calls;
pub mod child_process;
pub mod coordinator;
pub mod network;
pub mod process_stats;
pub mod raw_connection;
pub mod report;
pub mod run_directory;
pub mod server;
pub mod servers;
pub mod store_host;
pub mod stores;
pub mod threads;

use std::fmt::{self, Display};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::Serialize;
use seriatim_kit::{TIMEOUT, poll};

use self::args::{CommonArgs, InjectedBug};
use self::report::{Violations, print_report, write_counts};
use self::run_directory::RunDirectory;
use self::server::StorageKind;
use self::servers::{Servers, ServersSetup};
use self::threads::interruption;
use crate::error::CheckError;
use seriatim_console::output::Outcome;

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Arguments of the checks that use [`run()`].
#[derive(Clone, Debug, clap::Args)]
pub struct HarnessArgs {
    /// Number of cluster members; 1 is a standalone server. In a cluster, server kills target the leader. Default: 3
    /// for `cluster` and `failover`, otherwise 1
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=7))]
    nodes: Option<u8>,
    #[command(flatten)]
    common: CommonArgs,
}

/// The servers that a check needs.
#[derive(Clone, Copy, Debug)]
pub struct Requirements {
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

impl Requirements {
    /// One server on disk.
    pub const SERVER: Requirements =
        Requirements { storage: StorageKind::Disk, nodes: 1, cuts: false, hangs: false, arguments: &[] };
}

/// The running servers and the context of a check.
pub struct Harness {
    pub servers: Servers,
    /// A directory for the check's files.
    pub directory: PathBuf,
    pub seed: u64,
    pub bug: Option<InjectedBug>,
    pub interrupted: Arc<AtomicBool>,
}

/// Results of the run. Field names are stable JSON keys.
#[derive(Serialize)]
struct Report<F> {
    /// True if there is a violation.
    failed: bool,
    #[serde(flatten)]
    results: F,
    #[serde(flatten)]
    violations: Violations,
    seed: u64,
}

/// Starts servers, runs `check` against them and prints the report.
pub fn run<F: Serialize + Display>(
    name: &str,
    args: &HarnessArgs,
    requirements: Requirements,
    check: impl FnOnce(&Harness, &mut Violations) -> Result<F, CheckError>,
) -> Outcome {
    print_report(args.common.output, run_with_servers(name, args, requirements, check), |report| report.failed)
}

fn run_with_servers<F>(
    name: &str,
    args: &HarnessArgs,
    requirements: Requirements,
    check: impl FnOnce(&Harness, &mut Violations) -> Result<F, CheckError>,
) -> Result<Report<F>, CheckError> {
    let (interrupted, seed) = (interruption()?, args.common.seed.announce());
    let directory = RunDirectory::prepare(None, name)?;
    let setup = ServersSetup {
        nodes: args.nodes.unwrap_or(requirements.nodes),
        storage: requirements.storage,
        bug: args.common.inject_bug,
        cuts: requirements.cuts,
        hangs: requirements.hangs,
        arguments: requirements.arguments,
    };
    let mut violations = Violations::default();
    let result = Servers::start(directory.path(), &setup).and_then(|servers| {
        let harness = Harness { servers, directory: directory.path().into(), seed, bug: setup.bug, interrupted };
        check(&harness, &mut violations)
    });
    let failed = violations.count() > 0;
    directory.keep_on_failure(&result, |_| failed, args.common.inject_bug.is_some());
    result.map(|results| Report { failed, results, violations, seed })
}

impl Harness {
    /// Fails after SIGINT or SIGTERM.
    pub fn check_interrupted(&self) -> Result<(), CheckError> {
        if self.interrupted.load(Ordering::Relaxed) { Err(CheckError::Interrupted) } else { Ok(()) }
    }

    /// Polls until `condition` holds. On timeout, fails with the message `on_timeout`.
    pub fn wait_until(&self, on_timeout: &'static str, condition: impl Fn() -> bool) -> Result<(), CheckError> {
        let probe = || if condition() { Some(Ok(())) } else { self.check_interrupted().err().map(Err) };
        poll(TIMEOUT, POLL_INTERVAL, probe).unwrap_or(Err(CheckError::Inconclusive(on_timeout)))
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
        let Report { failed, results, violations, seed } = self;
        write!(f, "{results}")?;
        write_counts(f, [("violations", violations.count())])?;
        violations.examples.iter().try_for_each(|example| writeln!(f, "  {example}"))?;
        write!(f, "{} (seed {seed})", if *failed { "FAILED" } else { "passed" })
    }
}
