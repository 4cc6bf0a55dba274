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
use crate::anomalies::round::{Round, RoundResult};
use crate::error::{CheckError, doing};
use crate::harness::report::{Durations, Violations, write_counts};
use crate::harness::server::{StorageKind, connect};
use crate::harness::threads::{SetOnDrop, joined};
use crate::harness::{self, Harness, HarnessArgs, Requirements};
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
    harness: HarnessArgs,
}

/// Results of the run. Field names are stable JSON keys.
#[derive(Debug, Default, Serialize)]
struct Results {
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
    let requirements = Requirements { storage: args.storage, nodes: 3, cuts, hangs, ..Requirements::SERVER };
    harness::run("cluster", &args.harness, requirements, |harness, violations| check(args, harness, violations))
}

fn check(args: &ClusterArgs, harness: &Harness, violations: &mut Violations) -> Result<Results, CheckError> {
    let mut random = fastrand::Rng::with_seed(harness.seed);
    let client = connect(harness.servers.addresses(), ClientOptions::default())?;
    let mut greatest = pointers::run_ahead(&client, harness, violations)?;
    let mut results = Results::default();
    let first = if args.faults.contains(&Fault::Resize) { RESIZE_ROUND } else { 1 };
    for round in first..=args.rounds {
        let seen = run_round(args, harness, &client, round, &mut random, &mut results, violations);
        let Seen { result, mut numbers, reported } = match seen {
            // Clients tolerate every injected fault, so a client failure means that the cluster broke a guarantee.
            Err(CheckError::Client { number, why }) => {
                violations.add(|| format!("client {number} failed: {why}"));
                return Ok(results);
            }
            Err(error @ CheckError::ServerEnded { .. }) if round == RESIZE_ROUND => {
                violations.add(|| format!("a member did not survive the resize: {error}"));
                return Ok(results);
            }
            seen => seen?,
        };
        greatest = pointers::check_blocks(&mut numbers, greatest, violations);
        once::audit(&client, &reported, violations)?;
        result.report.anomalies.iter().for_each(|anomaly| violations.add(|| anomaly.to_string()));
        results.client_kills += result.client_kills;
        results.transactions += result.report.transactions;
        results.committed += result.report.committed;
        results.unknown += result.report.unknown;
        results.numbers += numbers.iter().map(|block| block.last - block.first + 1).sum::<u64>();
        results.asked += reported.len() as u64;
        let name =
            if round == RESIZE_ROUND { "resize round".to_owned() } else { format!("round {round} of {}", args.rounds) };
        note!("{name}: {} transactions, {} violations", results.committed, violations.count());
    }
    for _ in results.handovers.iter().filter(|took| **took >= HANDOVER_TIMEOUT) {
        violations.add(|| format!("the leader's disk hung for {HANDOVER_TIMEOUT:?}, and no other member served"));
    }
    results.handover_ms = (!results.handovers.is_empty()).then(|| Durations::of(&mut results.handovers));
    if results.committed == 0 || results.numbers == 0 || results.asked == 0 {
        return Err(CheckError::Inconclusive("a workload made no progress"));
    }
    Ok(results)
}

/// The observations of all three workloads in one round.
struct Seen {
    result: RoundResult,
    numbers: Vec<pointers::Issued>,
    reported: Vec<once::Ended>,
}

fn run_round(
    args: &ClusterArgs,
    harness: &Harness,
    client: &Client,
    round: u32,
    random: &mut fastrand::Rng,
    results: &mut Results,
    violations: &mut Violations,
) -> Result<Seen, CheckError> {
    let directory = harness.directory.join(format!("round-{round}"));
    fs::create_dir(&directory).map_err(doing("create a directory for a round"))?;
    let addresses = harness.servers.addresses();
    let connect = |_| connect(addresses, ClientOptions::default());
    let clients = (0..2 * THREADS).map(connect).collect::<Result<Vec<_>, _>>()?;
    let (takers, committers) = clients.split_at(THREADS as usize);
    let is_over = AtomicBool::new(false);
    let others: Vec<_> = args.faults.iter().copied().filter(|fault| *fault != Fault::Resize).collect();
    let faults = if round == RESIZE_ROUND || others.is_empty() { vec![Fault::Resize] } else { others };
    let secs = if round == RESIZE_ROUND { RESIZE_SECS } else { args.secs };
    let (mut next, mut fresh) = (Vec::new(), Vec::new());
    thread::scope(|scope| {
        let ends = SetOnDrop(&is_over);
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
        let (clients, interrupted) = (args.clients, &harness.interrupted);
        let round = Round { directory: &directory, servers, clients, secs, interrupted };
        let result = round.run(random, |pool, random| {
            if next.is_empty() {
                next.clone_from(&faults);
                random.shuffle(&mut next);
            }
            let fault = next.pop().expect("refilled above");
            let from = Instant::now();
            fresh.extend(fault.inject(harness, client, random, &mut results.handovers)?);
            tracing::info!("{fault} took {:?}", from.elapsed());
            *results.faults.entry(fault).or_default() += 1;
            pool.choose_victim(random)
        });
        drop(ends);
        let (mut numbers, mut reported) = (Vec::new(), fresh);
        for taker in takers {
            let seen = joined(taker);
            numbers.extend(seen.blocks);
            seen.broken.into_iter().for_each(|text| violations.add(|| text));
        }
        for committer in committers {
            let (its, broken) = joined(committer);
            reported.extend(its);
            broken.into_iter().for_each(|text| violations.add(|| text));
        }
        Ok(Seen { result: result?, numbers, reported })
    })
}

impl fmt::Display for Results {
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
