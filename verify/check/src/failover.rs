//! `seriatim check failover`: measures how long clients are without service after the leader is killed, paused or
//! isolated, and verifies that the old leader changes no outcome when it returns.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde::Serialize;
use seriatim_client::Outcome as CommitOutcome;

use crate::error::CheckError;
use crate::harness::args::value_name;
use crate::harness::network::Direction;
use crate::harness::report::{Durations, write_counts};
use crate::harness::threads::{alongside, lock};
use crate::harness::{self, Harness, HarnessArgs, Requirements};
use crate::once;
use seriatim_console::output::{Outcome, note};

/// Clients, each with a connection of its own.
const CLIENTS: u32 = 4;
/// Pause after each commit, to keep the load light.
const PAUSE: Duration = Duration::from_millis(2);
/// A process may still reply for this long after SIGSTOP.
const STOP_DELAY: Duration = Duration::from_millis(2);
/// Fault-free time between rounds, so that the returning member catches up and can vote.
const CATCH_UP_TIME: Duration = Duration::from_secs(1);
/// Limits for the outage, in ms. The median is limited only for a kill, which closes connections at once; the other
/// faults are detected by timeouts.
const KILLED_P50_MAX: f64 = 1_000.0;
const OUTAGE_MAX: f64 = 5_000.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
enum LeaderFault {
    /// Kill the leader
    Kill,
    /// Pause the leader with SIGSTOP and resume it later
    Stop,
    /// Drop all packets to and from the leader
    Cut,
}

/// Arguments of the check.
#[derive(Clone, Debug, clap::Args)]
pub struct FailoverArgs {
    /// Rounds for each fault
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    rounds: u32,
    /// Faults to inject at the leader, in order. Cut requires root; otherwise use kill,stop
    #[arg(long, value_enum, value_delimiter = ',', value_name = "END,END", default_values_t = [LeaderFault::Kill, LeaderFault::Stop, LeaderFault::Cut])]
    ends: Vec<LeaderFault>,
    /// Maximum duration of a pause or isolation, in seconds; each duration is random
    #[arg(long, value_name = "SECS", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=120))]
    away_secs: u64,
    /// Report times without enforcing their limits, for a busy machine
    #[arg(long)]
    untimed: bool,
    #[command(flatten)]
    harness: HarnessArgs,
}

/// Results of the run. Field names are stable JSON keys.
#[derive(Debug, Default, Serialize)]
struct Results {
    rounds: u32,
    /// For each client, the time from the fault until a transaction started after it has committed.
    unserved_ms: BTreeMap<LeaderFault, Durations>,
    /// The time from a kill until a new leader is elected. Clients spend the rest of the outage finding it.
    chosen_ms: Durations,
    commits: u64,
}

/// The time of the fault, and when each client was first served after it.
struct Watch {
    since: Instant,
    served: [Option<Instant>; CLIENTS as usize],
}

/// Runs the check and prints its report.
pub fn run(args: &FailoverArgs) -> Outcome {
    let requirements = Requirements { nodes: 3, cuts: args.ends.contains(&LeaderFault::Cut), ..Requirements::SERVER };
    harness::run("failover", &args.harness, requirements, |harness| check(args, harness))
}

fn check(args: &FailoverArgs, harness: &Harness) -> Result<Results, CheckError> {
    let clients = (0..CLIENTS).map(|_| harness.connect()).collect::<Result<Vec<_>, _>>()?;
    let watch = Mutex::new(Watch { since: Instant::now(), served: [None; CLIENTS as usize] });
    let commit = |(number, client), is_over: &AtomicBool| {
        let mut asked = Instant::now();
        once::work(client, number, &harness.violations, |last| {
            if matches!(last, Some(CommitOutcome::Committed(_))) {
                let mut watch = lock(&watch);
                if asked >= watch.since {
                    watch.served[number as usize].get_or_insert_with(Instant::now);
                }
            }
            thread::sleep(PAUSE);
            asked = Instant::now();
            !is_over.load(Ordering::Relaxed)
        })
    };
    let (reported, mut results) = alongside((0..).zip(&clients), commit, || time_all(args, harness, &watch))?;
    results.commits = once::audit(&clients[0], &reported.concat(), &harness.violations)?.len() as u64;
    for (fault, took) in results.unserved_ms.iter().filter(|_| !args.untimed) {
        if took.max > OUTAGE_MAX || (*fault == LeaderFault::Kill && took.p50 > KILLED_P50_MAX) {
            harness.violations.add(format!("{}: the outage exceeded its limit", value_name(*fault)));
        }
    }
    Ok(results)
}

fn time_all(args: &FailoverArgs, harness: &Harness, watch: &Mutex<Watch>) -> Result<Results, CheckError> {
    let (mut random, mut results, mut chosen) = (harness.random(), Results::default(), Vec::new());
    for fault in &args.ends {
        let mut took = Vec::new();
        for _ in 0..args.rounds {
            thread::sleep(CATCH_UP_TIME);
            harness.check_interrupted()?;
            let away = Duration::from_millis(random.u64(100..=args.away_secs * 1_000));
            took.extend(time(*fault, away, harness, watch, &mut chosen)?);
            results.rounds += 1;
        }
        results.unserved_ms.insert(*fault, Durations::of(&mut took));
        note!("{}: {}", value_name(*fault), results.unserved_ms[fault]);
    }
    results.chosen_ms = Durations::of(&mut chosen);
    Ok(results)
}

/// Runs one round. Returns the length of the outage for each client.
fn time(
    fault: LeaderFault,
    away: Duration,
    harness: &Harness,
    watch: &Mutex<Watch>,
    chosen: &mut Vec<Duration>,
) -> Result<Vec<Duration>, CheckError> {
    let servers = &harness.servers;
    let index = servers.leader()?;
    let leader = &servers.all()[index];
    let ended = Instant::now();
    match fault {
        LeaderFault::Kill => leader.kill(),
        LeaderFault::Stop => leader.signal(Signal::STOP)?,
        LeaderFault::Cut => servers.network()?.cut(index, Direction::Both, true)?,
    }
    *lock(watch) = Watch { since: Instant::now() + STOP_DELAY, served: [None; CLIENTS as usize] };
    if fault == LeaderFault::Kill {
        // Measured only for kills: a paused or isolated leader still claims to lead.
        servers.leader()?;
        chosen.push(ended.elapsed());
    }
    harness.wait_until("service did not resume", || lock(watch).served.iter().all(Option::is_some))?;
    let took = lock(watch).served.iter().flatten().map(|served| *served - ended).collect();
    thread::sleep(away.saturating_sub(ended.elapsed()));
    match fault {
        LeaderFault::Kill => leader.restart()?,
        LeaderFault::Stop => leader.signal(Signal::CONT)?,
        LeaderFault::Cut => servers.network()?.heal(index)?,
    }
    Ok(took)
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (fault, took) in &self.unserved_ms {
            writeln!(f, "{:<30} {took}", format!("outage after {}, p50", value_name(*fault)))?;
        }
        if self.unserved_ms.contains_key(&LeaderFault::Kill) {
            writeln!(f, "{:<30} {}", "leader election, p50", self.chosen_ms)?;
        }
        write_counts(f, [("rounds", self.rounds.into()), ("commits verified", self.commits)])
    }
}
