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
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use serde::Serialize;
use seriatim_client::Client;
use seriatim_core::feed::{FeedReply, FeedRequest};

use self::faults::{Fault, HANDOVER_TIMEOUT};
use crate::anomalies::round::{Round, RoundResult};
use crate::error::{CheckError, asking};
use crate::harness::args::value_name;
use crate::harness::report::{Durations, write_counts};
use crate::harness::server::StorageKind;
use crate::harness::threads::alongside;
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
    #[arg(long, value_enum, value_delimiter = ',', value_name = "FAULT,FAULT", default_values_t = Fault::value_variants())]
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
    harness::run("cluster", &args.harness, requirements, |harness| check(args, harness))
}

fn check(args: &ClusterArgs, harness: &Harness) -> Result<Results, CheckError> {
    let (mut random, violations) = (harness.random(), &harness.violations);
    let client = harness.connect()?;
    let mut greatest = pointers::run_ahead(&client, harness)?;
    let mut results = Results::default();
    let first = if args.faults.contains(&Fault::Resize) { RESIZE_ROUND } else { 1 };
    for round in first..=args.rounds {
        let seen = run_round(args, harness, &client, round, &mut random, &mut results);
        let Seen { result, mut numbers, reported } = match seen {
            // Clients tolerate every injected fault, so a client failure means that the cluster broke a guarantee.
            Err(CheckError::Client { number, why }) => {
                violations.add(format!("client {number} failed: {why}"));
                return Ok(results);
            }
            Err(error @ CheckError::ServerEnded { .. }) if round == RESIZE_ROUND => {
                violations.add(format!("a member did not survive the resize: {error}"));
                return Ok(results);
            }
            seen => seen?,
        };
        greatest = pointers::check_blocks(&mut numbers, greatest, violations);
        once::audit(&client, &reported, violations)?;
        remove_feeds(&client).map_err(asking("remove the feed of the round"))?;
        result.report.anomalies.iter().for_each(|anomaly| violations.add(anomaly));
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
        violations.add(format!("the leader's disk hung for {HANDOVER_TIMEOUT:?}, and no other member served"));
    }
    results.handover_ms = (!results.handovers.is_empty()).then(|| Durations::of(&mut results.handovers));
    if results.committed == 0 || results.numbers == 0 || results.asked == 0 {
        return Err(CheckError::Inconclusive("a workload made no progress"));
    }
    Ok(results)
}

/// Each round has a database of its own, and a sequencer has room for only a few hundred feeds.
fn remove_feeds(client: &Client) -> Result<(), seriatim_client::Error> {
    if let FeedReply::Feeds(feeds) = client.feed(&FeedRequest::List(None))? {
        for info in feeds {
            client.feed(&FeedRequest::Remove(info.feed))?;
        }
    }
    Ok(())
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
) -> Result<Seen, CheckError> {
    let run = &harness.part(&format!("round-{round}"))?;
    let clients = (0..2 * THREADS).map(|_| harness.connect()).collect::<Result<Vec<_>, _>>()?;
    let (takers, committers) = clients.split_at(THREADS as usize);
    let others: Vec<_> = args.faults.iter().copied().filter(|fault| *fault != Fault::Resize).collect();
    let faults = if round == RESIZE_ROUND || others.is_empty() { vec![Fault::Resize] } else { others };
    let secs = if round == RESIZE_ROUND { RESIZE_SECS } else { args.secs };
    let takers: Vec<_> = takers.iter().map(|client| (client, random.fork())).collect();
    let take = |(client, random), is_over: &AtomicBool| pointers::take(client, random, &harness.violations, is_over);
    let commit = |(number, client), is_over: &AtomicBool| {
        once::work(client, number, &harness.violations, |_| {
            thread::sleep(COMMIT_PAUSE);
            !is_over.load(Ordering::Relaxed)
        })
    };
    let mut reported = Vec::new();
    let inject_faults = || {
        let servers = vec![harness.servers.addresses().into()];
        let round = Round { run, servers, clients: args.clients, secs, faults_min: 1 };
        round.run(&faults, random, |fault, pool, random| {
            let from = Instant::now();
            reported.extend(fault.inject(harness, client, random, &mut results.handovers)?);
            tracing::info!("{} took {:?}", value_name(fault), from.elapsed());
            *results.faults.entry(fault).or_default() += 1;
            pool.choose_victim(random)
        })
    };
    let committers = (round * THREADS..).zip(committers);
    let (taken, (committed, result)) = alongside(takers, take, || alongside(committers, commit, inject_faults))?;
    reported.extend(committed.concat());
    Ok(Seen { result, numbers: taken.into_iter().flat_map(|seen| seen.blocks).collect(), reported })
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (fault, count) in &self.faults {
            writeln!(f, "{:<42} {count:>12}", value_name(*fault))?;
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
