//! `seriatim check anomalies`: runs contended transactions while servers are killed and paused, clients killed and
//! connections cut. The `history` crate checks the reads, writes and outcome of each transaction.
//!
//! ```text
//!  clients (`work`) ─┬──────────────────────▶ server: SIGKILL, SIGSTOP (`nemesis`)
//!       │ rows       └──▶ `proxy` ───────────▶
//!       ▼
//!  a history ──▶ seriatim-history: checks snapshot isolation and serializability
//! ```
//!
//! To test the check itself, `--inject-bug` starts servers with a known bug, which the checker must find.

mod nemesis;
mod report;
pub mod round;
mod work;

use std::path::PathBuf;
use std::process::ExitCode;

use self::report::Report;
use crate::clients::ClientArgs;
use crate::error::CheckError;
use crate::harness::args::CommonArgs;
use crate::harness::report::{EXIT_USAGE, print_report};
use crate::harness::run_directory::RunDirectory;
use crate::harness::server::StorageKind;
use crate::harness::threads::interruption;
use seriatim_console::output::{Outcome, note};

/// Arguments of the check.
#[derive(Clone, Debug, clap::Args)]
pub struct AnomaliesArgs {
    /// Number of rounds; each has an empty store and its own history
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    rounds: u32,
    /// Length of a round in seconds
    #[arg(long, value_name = "SECS", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    secs: u64,
    /// Number of concurrent client processes
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=128))]
    clients: u32,
    /// Storage for the server's log
    #[arg(long, value_enum, default_value_t = StorageKind::Disk)]
    storage: StorageKind,
    /// Empty or new directory for the run's files, including histories; it is kept. Default: a temporary directory,
    /// kept only after an unexpected failure
    #[arg(long)]
    dir: Option<PathBuf>,
    #[command(flatten)]
    common: CommonArgs,
}

/// Runs the check and prints its report.
pub fn run(args: &AnomaliesArgs) -> Outcome {
    if args.storage == StorageKind::Memory {
        note!("seriatim: --storage memory loses all data when the server is killed; use --storage disk or lossy");
        return Ok(ExitCode::from(EXIT_USAGE));
    }
    print_report(args.common.output, check(args), |report| report.failed)
}

/// Runs one client, for [`run()`].
pub fn run_client(args: &ClientArgs) -> Outcome {
    work::run(args)?;
    Ok(ExitCode::SUCCESS)
}

fn check(args: &AnomaliesArgs) -> Result<Report, CheckError> {
    let interrupted = interruption()?;
    let seed = args.common.seed.announce();
    let directory = RunDirectory::prepare(args.dir.as_deref(), "anomalies")?;
    let mut report = Report::new(seed);
    let mut random = fastrand::Rng::with_seed(seed);
    let rounds = (1..=args.rounds).try_for_each(|round| {
        let directory = directory.path().join(format!("round-{round}"));
        nemesis::run_round(args, &directory, random.fork(), &interrupted, &mut report)?;
        note!(
            "round {round} of {}: {} transactions so far, {} anomalies",
            args.rounds,
            report.committed,
            report.found()
        );
        Ok(())
    });
    let result = rounds.and_then(|()| report.finish());
    directory.keep_on_failure(&result, |report| report.failed, args.common.inject_bug.is_some());
    result
}
