//! Checks that a person can run: the house under load, with everything killed that may be killed, and recorded histories.
#![forbid(unsafe_code)]
// These macros panic on a closed or full stream; `output` has the replacements.
#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

mod anomalies;
mod bank;
mod children;
mod clients;
mod cluster;
mod error;
mod failover;
mod harness;
mod held;
mod history;
mod host;
mod hostile;
mod idle;
mod kills;
mod network;
mod once;
mod perf;
mod pointers;
mod process;
mod raw;
mod run_directory;
mod server;
mod servers;
mod shards;
mod storm;
pub mod workload;

use std::fmt;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use serde::Serialize;
use seriatim_client::{Cause, ProtocolError};
use signal_hook::consts::{SIGINT, SIGTERM};

use self::error::{CheckError, doing};
use crate::workload::WorkloadCommand;
use seriatim_console::output::{EXIT_FAILED, Outcome, OutputArgs, chain, note};

/// Exit code of a usage that cannot be carried out.
const EXIT_USAGE: u8 = 2;
/// Exit code after Ctrl-C.
const EXIT_INTERRUPTED: u8 = 130;

/// What can be checked.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum CheckCommand {
    /// Move money while everything is killed, and see that no coin is lost
    ///
    /// Starts a server, a store and clients of its own, kills server and clients over and over, and ends with code 0 if
    /// nothing was lost, torn or taken back, and with 3 if something was.
    Bank(bank::BankArgs),
    /// Run transactions on few keys while everything fails, and judge what each of them saw
    ///
    /// Starts servers, stores and clients of its own; servers are killed and stopped, clients killed, connections cut. Ends
    /// with code 0 if every transaction saw and did what it was promised, and with 3 if one did not.
    Anomalies(anomalies::AnomaliesArgs),
    /// Kill a server under load over and over, and see that every acknowledged commit is there afterwards
    ///
    /// Ends with code 0 if nothing acknowledged was lost and no write pointer was handed out twice, and with 3 otherwise.
    Kills(kills::KillsArgs),
    /// Lose replies, repeat requests and kill the server, and see that every commit has exactly one outcome
    ///
    /// Ends with code 0 if the server says of every transaction what its client was told, and with 3 otherwise.
    Once(once::OnceArgs),
    /// Take numbers while the server is killed over and over, and see that none comes twice or goes back
    ///
    /// Ends with code 0 if all timestamps and write pointers are unique and grow in real time, and with 3 otherwise.
    Pointers(pointers::PointersArgs),
    /// Have many clients commit the same key at once, and see that one of them wins each round
    ///
    /// Ends with code 0 if each round had one winner and all others were told so, and with 3 otherwise.
    Storm(storm::StormArgs),
    /// Hold transactions open while a million others commit and the server is killed, and see that no update is lost
    ///
    /// Ends with code 0 if those whose key was written meanwhile are refused, and with 3 otherwise.
    Held(held::HeldArgs),
    /// Kill, stop and cut off the members of a cluster while clients work, and see that nothing is lost, torn or taken back
    ///
    /// Starts a cluster of its own. Ends with code 0 if everything holds that holds for a server of its own, and with 3 otherwise.
    Cluster(cluster::ClusterArgs),
    /// End the member that leads a cluster over and over, and see how long clients are not served
    ///
    /// Starts a cluster of its own. Ends with code 0 if they are served again soon enough and nothing is lost, and with 3 otherwise.
    Failover(failover::FailoverArgs),
    /// See whether this machine and a data directory are fit for a server: its disk, its clock, its limits
    ///
    /// Ends with code 0 (PASS) if all is as it should be, and with 3 (FAIL) if something is not, with what to do about it.
    Perf(perf::PerfArgs),
    /// Hold thousands of idle connections open beside busy ones, and see what they cost
    ///
    /// Starts a server of its own. Ends with code 0 if memory, processor time and the latency of the busy ones stay within their
    /// limits, and with 3 if one does not.
    Idle(idle::IdleArgs),
    /// Attack a server and drive it to its limits, beside clients that behave and must hardly notice
    ///
    /// Starts servers of its own. Ends with code 0 if every limit holds, with 3 if one does not, and with 1 if a scenario that was
    /// asked for by name is not possible here.
    Hostile(hostile::HostileArgs),
    /// Move money between Redis servers while they, the sequencer and the clients are killed, and see that nothing is half done
    ///
    /// Starts all of them itself. Ends with code 0 if every transfer that was acknowledged is there, whole and once, and with 3
    /// otherwise.
    Shards(shards::ShardsArgs),
    #[command(flatten)]
    Workload(WorkloadCommand),
    /// Judge a recorded history of transactions against what it was promised
    ///
    /// Ends with code 0 if the history is what snapshot isolation allows (and serializability, for transactions that asked
    /// for it), with 3 if it is not, and with 1 if it cannot be read.
    History(history::HistoryArgs),
    /// A client of the bank
    #[command(hide = true)]
    BankClient(bank::BankClientArgs),
    /// A client of the hunt for anomalies
    #[command(hide = true)]
    AnomaliesClient(clients::ClientArgs),
    /// A client of the shards
    #[command(hide = true)]
    ShardsClient(shards::ShardsClientArgs),
    /// The store's host
    #[command(hide = true)]
    StoreHost(host::StoreHostArgs),
    /// A subcommand that dies with its parent
    #[command(hide = true)]
    Child(children::ChildArgs),
}

/// Carries a check out. Exit codes: 0 passed, 1 could not be carried out, 2 wrong usage, 3 failed, 130 interrupted.
pub fn run(command: &CheckCommand) -> Outcome {
    match command {
        CheckCommand::Bank(args) => bank::run(args),
        CheckCommand::Anomalies(args) => anomalies::run(args),
        CheckCommand::Kills(args) => kills::run(args),
        CheckCommand::Once(args) => once::run(args),
        CheckCommand::Pointers(args) => pointers::run(args),
        CheckCommand::Storm(args) => storm::run(args),
        CheckCommand::Held(args) => held::run(args),
        CheckCommand::Cluster(args) => cluster::run(args),
        CheckCommand::Failover(args) => failover::run(args),
        CheckCommand::Perf(args) => perf::run(args),
        CheckCommand::Idle(args) => idle::run(args),
        CheckCommand::Hostile(args) => hostile::run(args),
        CheckCommand::Shards(args) => shards::run(args),
        CheckCommand::ShardsClient(args) => shards::run_client(args),
        CheckCommand::Workload(command) => workload::run(command),
        CheckCommand::History(args) => history::run(args),
        CheckCommand::BankClient(args) => bank::run_client(args),
        CheckCommand::AnomaliesClient(args) => anomalies::run_client(args),
        CheckCommand::StoreHost(args) => host::run(args).map(|()| ExitCode::SUCCESS),
        CheckCommand::Child(args) => Err(children::become_child(args).into()),
    }
}

/// Prints what a check found; the exit code says how it went.
fn tell<R: Serialize + fmt::Display>(
    output: OutputArgs,
    checked: Result<R, CheckError>,
    has_failed: impl FnOnce(&R) -> bool,
) -> Outcome {
    match checked {
        Ok(report) => {
            output.print(&report, |report, out| writeln!(out, "{report}"))?;
            Ok(if has_failed(&report) { ExitCode::from(EXIT_FAILED) } else { ExitCode::SUCCESS })
        }
        Err(CheckError::Interrupted) => Ok(ExitCode::from(EXIT_INTERRUPTED)),
        Err(error) if is_finding(&error) => {
            let error = chain(&error);
            let report = serde_json::json!({ "failed": true, "error": error });
            output.print(&report, |_, out| writeln!(out, "{error}\nFAILED"))?;
            Ok(ExitCode::from(EXIT_FAILED))
        }
        Err(error) => Err(error.into()),
    }
}

/// Clients go on whatever happens to a server. Where one does not, the server has done what it must not.
fn is_finding(error: &CheckError) -> bool {
    matches!(error, CheckError::Client { .. }) || went_back(error)
}

/// Whether a server said what cannot be after what it had said before.
fn went_back(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut cause = Some(error);
    while let Some(error) = cause {
        if let Some(Cause::Protocol(ProtocolError::SnapshotWentBack { .. } | ProtocolError::PointerWentBack { .. })) =
            error.downcast_ref()
        {
            return true;
        }
        cause = error.source();
    }
    false
}

/// What Ctrl-C and its like raise, from here on.
fn interruption() -> Result<Arc<AtomicBool>, CheckError> {
    let interrupted = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, interrupted.clone()).map_err(doing("catch signals"))?;
    }
    Ok(interrupted)
}

/// The seed of a run, which is told before anything can go wrong.
fn say_seed(given: Option<u64>) -> u64 {
    let seed = given.unwrap_or_else(|| fastrand::u64(..));
    note!("seed {seed}");
    seed
}

/// The name of a value on the command line.
fn value_name(value: &impl clap::ValueEnum, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let value = value.to_possible_value().expect("no value is skipped");
    f.write_str(value.get_name())
}
