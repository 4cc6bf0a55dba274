//! `seriatim check anomalies`: transactions on few keys, while servers are killed and stopped, clients killed and connections
//! cut. What each of them read, wrote and heard is judged by the room `history`.
//!
//! ```text
//!  clients (`work`) ─┬──────────────────────▶ server: SIGKILL, SIGSTOP (`nemesis`)
//!       │ rows       └──▶ `cuttable` ────────▶
//!       ▼
//!  a history ──▶ seriatim-history: nobody saw or did what snapshot isolation, or serializability, rules out
//! ```
//!
//! A check that cannot fail proves nothing: `--plant` starts servers with a known bug, and the judge must find what it does.

mod cuttable;
mod nemesis;
mod report;
pub mod round;
mod work;

use std::path::PathBuf;
use std::process::ExitCode;

use self::report::Report;
use super::clients::ClientArgs;
use super::error::CheckError;
use super::run_directory::RunDirectory;
use super::server::{Planted, StorageKind};
use super::{EXIT_USAGE, interruption, say_seed, tell};
use seriatim_console::output::{Outcome, OutputArgs, note, parse_id};

/// Bounds and choices of the check.
#[derive(Clone, Debug, clap::Args)]
pub struct AnomaliesArgs {
    /// Rounds, each with an empty store and a history of its own
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    rounds: u32,
    /// Length of a round in seconds
    #[arg(long, value_name = "SECS", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    secs: u64,
    /// Client processes that run at a time
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=128))]
    clients: u32,
    /// What the server keeps its log on
    #[arg(long, value_enum, default_value_t = StorageKind::Disk)]
    storage: StorageKind,
    /// Start servers with this bug: the check must fail
    #[arg(long, value_enum)]
    plant: Option<Planted>,
    /// Chooses transactions, victims and moments; random if not given
    #[arg(long, value_name = "N", value_parser = parse_id)]
    seed: Option<u64>,
    /// An empty or new directory for everything, the histories among it; kept. By default a temporary one, kept only if
    /// something went wrong and no bug was planted
    #[arg(long)]
    dir: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

/// Carries the check out, and prints what it found.
pub fn run(args: &AnomaliesArgs) -> Outcome {
    if args.storage == StorageKind::Memory {
        note!("seriatim: a server in memory forgets everything when it is killed: take --storage disk or lossy");
        return Ok(ExitCode::from(EXIT_USAGE));
    }
    tell(args.output, check(args), |report| report.failed)
}

/// Runs one client, for [`run()`].
pub fn run_client(args: &ClientArgs) -> Outcome {
    work::run(args)?;
    Ok(ExitCode::SUCCESS)
}

fn check(args: &AnomaliesArgs) -> Result<Report, CheckError> {
    let interrupted = interruption()?;
    let seed = say_seed(args.seed);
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
    let result = rounds.and_then(|()| report.judge());
    directory.keep_if_of_use(&result, |report| report.failed, args.plant.is_some());
    result
}
