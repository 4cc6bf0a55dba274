//! `seriatim check cluster`: verifies that a cluster keeps all guarantees of a standalone server while members are
//! killed, paused and partitioned, disks hang, and the cluster shrinks and grows.
//!
//! ```text
//!  transactions on few keys ─▶ a history, checked as in `check anomalies`
//!  numbers ──────────────────▶ unique, monotonic, and none from a deposed leader, as in `check pointers`
//!  commits ──────────────────▶ the final status matches the reply to the client, as in `check once`
//!  this process ── `faults` ─▶ members
//! ```

mod faults;
mod resize;

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde::Serialize;
use seriatim_client::{Client, ClientOptions};

use self::faults::{Fault, HANDOVER_TIMEOUT};
use crate::anomalies::round::{Played, Round};
use crate::error::{CheckError, doing};
use crate::harness::report::{Contradictions, Durations, write_counts};
use crate::harness::server::{StorageKind, connect};
use crate::harness::threads::{RaiseOnDrop, joined};
use crate::harness::{self, Needs, Stage, StageArgs};
use crate::{once, pointers};
use seriatim_console::output::{Outcome, note};

/// Number of threads that take timestamps, and of threads that commit, in addition to the client processes.
const THREADS: u32 = 2;
/// Pause after each commit, so that the members still retain every outcome at the audit.
const COMMIT_PAUSE: Duration = Duration::from_millis(1);
/// The round before the first, for [`Fault::Resize`] alone, and its minimum length in seconds.
const RESIZE_ROUND: u32 = 0;
const RESIZE_SECS: u64 = 2;

/// Arguments of the check.
#[derive(Clone, Debug, clap::Args)]
pub struct ClusterArgs {
    /// Number of rounds; each has an empty store and its own history
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    rounds: u32,
    /// Length of a round in seconds
    #[arg(long, value_name = "SECS", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=300))]
    secs: u64,
    /// Number of concurrent client processes
    #[arg(long, value_name = "N", default_value_t = 6, value_parser = clap::value_parser!(u32).range(1..=128))]
    clients: u32,
    /// Faults to inject, one at a time. Network faults require root; otherwise use kill,all,stop,transfer,hang,resize
    #[arg(long, value_enum, value_delimiter = ',', value_name = "FAULT,FAULT", default_values_t = Fault::ALL)]
    faults: Vec<Fault>,
    /// Storage for the members' logs
    #[arg(long, value_enum, default_value_t = StorageKind::Disk)]
    storage: StorageKind,
    #[command(flatten)]
    stage: StageArgs,
}

/// Results of the run. Field names are stable JSON keys.
#[derive(Debug, Default, Serialize)]
struct Found {
    /// Number of injections of each fault.
    faults: BTreeMap<Fault, u64>,
    /// From the hang of a leader's disk until a transaction has committed at another member.
    #[serde(skip_serializing_if = "Option::is_none")]
    handover_ms: Option<Durations>,
    #[serde(skip)]
    handovers: Vec<Duration>,
    client_kills: u64,
    /// All transactions in the histories, including refused and read-only ones.
    transactions: u64,
    committed: u64,
    unknown: u64,
    /// Timestamps and write pointers that were issued, and compared.
    numbers: u64,
    /// Commits whose status was verified at the end.
    asked: u64,
}

/// Runs the check and prints its report.
pub fn run(args: &ClusterArgs) -> Outcome {
    let cuts = args.faults.iter().any(|fault| fault.cuts());
    let hangs = args.faults.contains(&Fault::Hang);
    let needs = Needs { storage: args.storage, nodes: 3, cuts, hangs, ..Needs::SERVER };
    harness::run("cluster", &args.stage, needs, |stage, against| check(args, stage, against))
}

fn check(args: &ClusterArgs, stage: &Stage, against: &mut Contradictions) -> Result<Found, CheckError> {
    let mut random = fastrand::Rng::with_seed(stage.seed);
    let client = connect(stage.servers.addresses(), ClientOptions::default())?;
    let mut greatest = pointers::run_ahead(&client, stage)?;
    let mut found = Found::default();
    let first = if args.faults.contains(&Fault::Resize) { RESIZE_ROUND } else { 1 };
    for round in first..=args.rounds {
        let seen = play(args, stage, &client, round, &mut random, &mut found, against);
        let Seen { played, mut numbers, told } = match seen {
            // Clients tolerate every injected fault, so a client failure means that the cluster broke a guarantee.
            Err(CheckError::Client { number, why }) => {
                against.add(|| format!("client {number} failed: {why}"));
                return Ok(found);
            }
            Err(error @ CheckError::ServerEnded { .. }) if round == RESIZE_ROUND => {
                against.add(|| format!("a member did not survive the resize: {error}"));
                return Ok(found);
            }
            seen => seen?,
        };
        greatest = pointers::judge(&mut numbers, greatest, against);
        once::audit(&client, &told, against)?;
        played.judged.anomalies.iter().for_each(|anomaly| against.add(|| anomaly.to_string()));
        found.client_kills += played.client_kills;
        found.transactions += played.judged.transactions;
        found.committed += played.judged.committed;
        found.unknown += played.judged.unknown;
        found.numbers += numbers.iter().map(|block| block.last - block.first + 1).sum::<u64>();
        found.asked += told.len() as u64;
        let name =
            if round == RESIZE_ROUND { "resize round".to_owned() } else { format!("round {round} of {}", args.rounds) };
        note!("{name}: {} transactions, {} violations", found.committed, against.count());
    }
    for _ in found.handovers.iter().filter(|took| **took >= HANDOVER_TIMEOUT) {
        against.add(|| format!("the leader's disk hung for {HANDOVER_TIMEOUT:?}, and no other member served"));
    }
    found.handover_ms = (!found.handovers.is_empty()).then(|| Durations::of(&mut found.handovers));
    if found.committed == 0 || found.numbers == 0 || found.asked == 0 {
        return Err(CheckError::Nothing("a workload made no progress"));
    }
    Ok(found)
}

/// The observations of all three workloads in one round.
struct Seen {
    played: Played,
    numbers: Vec<pointers::Taken>,
    told: Vec<once::Ended>,
}

fn play(
    args: &ClusterArgs,
    stage: &Stage,
    client: &Client,
    round: u32,
    random: &mut fastrand::Rng,
    found: &mut Found,
    against: &mut Contradictions,
) -> Result<Seen, CheckError> {
    let directory = stage.directory.join(format!("round-{round}"));
    fs::create_dir(&directory).map_err(doing("create a directory for a round"))?;
    let addresses = stage.servers.addresses();
    let connect = |_| connect(addresses, ClientOptions::default());
    let clients = (0..2 * THREADS).map(connect).collect::<Result<Vec<_>, _>>()?;
    let (takers, committers) = clients.split_at(THREADS as usize);
    let is_over = AtomicBool::new(false);
    let others: Vec<_> = args.faults.iter().copied().filter(|fault| *fault != Fault::Resize).collect();
    let faults = if round == RESIZE_ROUND || others.is_empty() { vec![Fault::Resize] } else { others };
    let secs = if round == RESIZE_ROUND { RESIZE_SECS } else { args.secs };
    let (mut next, mut fresh) = (Vec::new(), Vec::new());
    thread::scope(|scope| {
        let ends = RaiseOnDrop(&is_over);
        let is_over = &is_over;
        let takers: Vec<_> = takers
            .iter()
            .map(|client| {
                let random = random.fork();
                scope.spawn(move || pointers::take(client, random, is_over))
            })
            .collect();
        let committers: Vec<_> = (round * THREADS..)
            .zip(committers)
            .map(|(number, client)| {
                scope.spawn(move || {
                    once::work(client, number, |_| {
                        thread::sleep(COMMIT_PAUSE);
                        !is_over.load(Ordering::Relaxed)
                    })
                })
            })
            .collect();
        let servers = vec![addresses.to_owned()];
        let (clients, interrupted) = (args.clients, &stage.interrupted);
        let round = Round { directory: &directory, servers, clients, secs, interrupted };
        let played = round.play(random, |crew, random| {
            if next.is_empty() {
                next.clone_from(&faults);
                random.shuffle(&mut next);
            }
            let fault = next.pop().expect("refilled above");
            let from = Instant::now();
            fresh.extend(fault.strike(stage, client, random, &mut found.handovers)?);
            tracing::info!("{fault} took {:?}", from.elapsed());
            *found.faults.entry(fault).or_default() += 1;
            crew.choose_victim(random)
        });
        drop(ends);
        let (mut numbers, mut told) = (Vec::new(), fresh);
        for taker in takers {
            let seen = joined(taker);
            numbers.extend(seen.blocks);
            seen.broken.into_iter().for_each(|words| against.add(|| words));
        }
        for committer in committers {
            let (its, broken) = joined(committer);
            told.extend(its);
            broken.into_iter().for_each(|words| against.add(|| words));
        }
        Ok(Seen { played: played?, numbers, told })
    })
}

impl fmt::Display for Found {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (fault, count) in &self.faults {
            writeln!(f, "{:<42} {count:>12}", fault.to_string())?;
        }
        if let Some(took) = &self.handover_ms {
            writeln!(f, "{:<30} {took}", "failover after hang, p50")?;
        }
        let counts = [
            ("clients killed", self.client_kills),
            ("transactions", self.transactions),
            ("  committed", self.committed),
            ("  unknown", self.unknown),
            ("timestamps and write pointers issued", self.numbers),
            ("commits verified", self.asked),
        ];
        write_counts(f, counts)
    }
}
