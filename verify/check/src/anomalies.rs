//! `seriatim check anomalies`: runs contended transactions while servers are killed and paused, clients killed and
//! connections cut. The `history` crate checks the reads, writes and outcome of each transaction.
//!
//! ```text
//!  clients (`work`) ─┬──────────────────────▶ server: SIGKILL, SIGSTOP
//!       │ rows       └──▶ a proxy ───────────▶
//!       ▼
//!  a history ──▶ seriatim-history: checks snapshot isolation and serializability
//! ```
//!
//! To test the check itself, `--inject-bug` gives the servers or the clients a known bug, which the checker must find.

mod report;
pub mod round;
pub mod work;

use std::path::PathBuf;
use std::time::Duration;

use seriatim_console::output::{Outcome, note};
use seriatim_kit::{Proxy, Signal};

use self::report::Report;
use self::round::Round;
use crate::error::{CheckError, doing};
use crate::harness::args::CommonArgs;
use crate::harness::report::usage_error;
use crate::harness::run::{Run, run_and_print};
use crate::harness::server::{Server, ServerSetup, StorageKind};

/// Length of a server pause in ms, chosen so that only some clients time out.
const STOPPED_MS: std::ops::Range<u64> = 20..1_000;
/// One in this many clients connects through the proxy.
const PROXIED_ONE_IN: usize = 4;

#[derive(Clone, Copy)]
enum Fault {
    KillServer,
    StopServer,
    KillClient,
    Cut,
}

/// Arguments of the check.
#[derive(Clone, Debug, clap::Args)]
pub struct AnomaliesArgs {
    /// Number of rounds; each has an empty store and its own history
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    rounds: u32,
    /// Length of a round in seconds. A round goes on until it has had every kind of fault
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
        return usage_error("--storage memory loses all data when the server is killed; use --storage disk or lossy");
    }
    run_and_print("anomalies", args.dir.as_deref(), &args.common, |run| check(args, run), |report| report.failed)
}

fn check(args: &AnomaliesArgs, run: &Run) -> Result<Report, CheckError> {
    let (mut report, mut random) = (Report { seed: run.seed, ..Report::default() }, run.random());
    for round in 1..=args.rounds {
        run_round(args, &run.part(&format!("round-{round}"))?, random.fork(), &mut report)?;
        let found: u64 = report.counts.values().sum();
        note!("round {round} of {}: {} transactions so far, {found} anomalies", args.rounds, report.committed);
        report.failed = found > 0;
    }
    if report.committed == 0 { Err(CheckError::Inconclusive("no transaction committed")) } else { Ok(report) }
}

/// Runs a round against a new server and adds its results to the report.
fn run_round(
    args: &AnomaliesArgs,
    run: &Run,
    mut random: fastrand::Rng,
    report: &mut Report,
) -> Result<(), CheckError> {
    let server =
        Server::start(ServerSetup { storage: args.storage, bug: run.bug, ..ServerSetup::within(&run.directory) })?;
    let proxy = Proxy::to(server.address()).map_err(doing("start the proxy"))?;
    let mut servers = vec![server.address().to_string(); PROXIED_ONE_IN];
    servers[0] = proxy.address().to_string();
    let faults = [Fault::KillServer, Fault::StopServer, Fault::KillClient, Fault::KillClient, Fault::Cut];
    let round = Round { run, servers, clients: args.clients, secs: args.secs, faults_min: faults.len() };
    let result = round.run(&faults, &mut random, |fault, pool, random| {
        match fault {
            Fault::KillServer => {
                server.kill();
                server.restart()?;
                report.restarts += 1;
            }
            Fault::StopServer => {
                server.signal(Signal::STOP)?;
                std::thread::sleep(Duration::from_millis(random.u64(STOPPED_MS)));
                server.signal(Signal::CONT)?;
                report.stops += 1;
            }
            Fault::KillClient => pool.choose_victim(random)?,
            Fault::Cut => report.cuts += proxy.links().iter().filter(|link| link.cut()).count() as u64,
        }
        if server.is_down()? { Err(CheckError::ServerGone) } else { Ok(()) }
    })?;
    report.client_kills += result.client_kills;
    report.add(result.report);
    Ok(())
}
