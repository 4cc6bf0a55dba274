//! The machinery shared by the checks: common flags, server and child processes, network partitions and reports.
//!
//! Most checks pass a closure to [`run()`], which starts the servers, provides a [`Harness`] and prints the report.

pub mod args;
pub mod calls;
pub mod child_process;
pub mod network;
pub mod raw_connection;
pub mod report;
pub mod run;
pub mod server;
pub mod servers;
pub mod store_host;
pub mod stores;
pub mod threads;

use std::fmt::{self, Display};
use std::ops::Deref;

use serde::Serialize;
use seriatim_client::{Client, ClientOptions};
use seriatim_console::output::Outcome;

use self::args::CommonArgs;
use self::report::{Violations, verdict, write_counts};
use self::run::{Run, run_and_print};
pub use self::servers::Requirements;
use self::servers::Servers;
use crate::error::CheckError;

/// Arguments of the checks that use [`run()`].
#[derive(Clone, Debug, clap::Args)]
pub struct HarnessArgs {
    /// Number of cluster members; 1 is a standalone server. In a cluster, server kills target the leader. Default: 3
    /// for `cluster`, `failover` and `logged`, otherwise 1
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=7))]
    nodes: Option<u8>,
    #[command(flatten)]
    common: CommonArgs,
}

/// A run with its servers, and the violations that its threads have found.
pub struct Harness {
    run: Run,
    pub servers: Servers,
    pub violations: Violations,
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
    check: impl FnOnce(&Harness) -> Result<F, CheckError>,
) -> Outcome {
    let with_servers = |run: &Run| {
        let servers =
            Servers::start(run, Requirements { nodes: args.nodes.unwrap_or(requirements.nodes), ..requirements })?;
        let harness = Harness { run: run.clone(), servers, violations: Violations::default() };
        let (results, violations) = (check(&harness)?, harness.violations);
        Ok(Report { failed: violations.count() > 0, results, violations, seed: run.seed })
    };
    run_and_print(name, None, &args.common, with_servers, |report| report.failed)
}

impl Deref for Harness {
    type Target = Run;

    fn deref(&self) -> &Run {
        &self.run
    }
}

impl Harness {
    /// A new client with the default options.
    pub fn connect(&self) -> Result<Client, CheckError> {
        server::connect(self.servers.addresses(), ClientOptions::default())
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
        violations.examples().iter().try_for_each(|example| writeln!(f, "  {example}"))?;
        write!(f, "{} (seed {seed})", verdict(*failed))
    }
}
