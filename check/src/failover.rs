//! `seriatim check failover`: how long clients are not served when the member that leads is killed, stands still or is cut off,
//! and that nothing counts which it does when it is back.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde::Serialize;
use seriatim_client::{ClientOptions, Outcome as Told};

use super::error::CheckError;
use super::harness::{self, Contradictions, Needs, RaiseOnDrop, Stage, StageArgs};
use super::kills::Durations;
use super::network::Way;
use super::once;
use super::server::connect;
use seriatim_console::output::{Outcome, note};

/// Clients, each with a connection of its own.
const CLIENTS: u32 = 4;
/// Pause of each after a commit: the load is light.
const PAUSE: Duration = Duration::from_millis(2);
/// A process that is told to stand still may still answer for so long.
const STANDS_STILL_AFTER: Duration = Duration::from_millis(2);
/// How long all is well between two rounds, so that whoever comes back has caught up and may vote.
const WELL_FOR: Duration = Duration::from_secs(1);
/// What is promised, in ms. Who is killed closes its connections; that the others are gone shows by their silence alone, so half
/// of their clients need not be quick.
const KILLED_P50_MAX: f64 = 1_000.0;
const MAX_MAX: f64 = 5_000.0;

/// What happens to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
enum End {
    /// It is killed
    Kill,
    /// It stands still, and goes on later
    Stop,
    /// Nobody reaches it and it reaches nobody: packets are dropped
    Cut,
}

/// Bounds and choices of the check.
#[derive(Clone, Debug, clap::Args)]
pub struct FailoverArgs {
    /// Rounds of each kind
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    rounds: u32,
    /// What happens to the leader, one after the other. To cut it off takes root; without it: kill,stop
    #[arg(long, value_enum, value_delimiter = ',', value_name = "END,END", default_values_t = [End::Kill, End::Stop, End::Cut])]
    ends: Vec<End>,
    /// The longest time for which a leader that is stopped or cut off is away, in seconds; each is drawn up to that
    #[arg(long, value_name = "SECS", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=120))]
    away_secs: u64,
    /// Show how long it took, and judge only what was answered: for a machine that is busy with other things
    #[arg(long)]
    untimed: bool,
    #[command(flatten)]
    stage: StageArgs,
}

/// What happened. Field names are for programs and stay.
#[derive(Debug, Default, Serialize)]
struct Found {
    rounds: u32,
    /// For each client from the leader's end to the first commit that it asked for afterwards.
    unserved_ms: BTreeMap<End, Durations>,
    /// From a leader's death until another member was chosen: what is left of the time is that in which clients find it.
    chosen_ms: Durations,
    commits: u64,
}

/// When the leader ended, and who has been served since.
struct Watch {
    since: Instant,
    served: [Option<Instant>; CLIENTS as usize],
}

/// Carries the check out, and prints what it found.
pub fn run(args: &FailoverArgs) -> Outcome {
    let needs = Needs { nodes: 3, cuts: args.ends.contains(&End::Cut), ..Needs::SERVER };
    harness::run("failover", &args.stage, needs, |stage, against| check(args, stage, against))
}

fn check(args: &FailoverArgs, stage: &Stage, against: &mut Contradictions) -> Result<Found, CheckError> {
    let client = |_| connect(stage.servers.addresses(), ClientOptions::default());
    let clients = (0..CLIENTS).map(client).collect::<Result<Vec<_>, _>>()?;
    let watch = Mutex::new(Watch { since: Instant::now(), served: [None; CLIENTS as usize] });
    let is_over = AtomicBool::new(false);
    let mut found = Found::default();
    let told = thread::scope(|scope| {
        let ends = RaiseOnDrop(&is_over);
        let workers: Vec<_> = (0..)
            .zip(&clients)
            .map(|(number, client)| {
                let (watch, is_over) = (&watch, &is_over);
                scope.spawn(move || {
                    let mut asked = Instant::now();
                    once::work(client, number, |last| {
                        if matches!(last, Some(Told::Committed(_))) {
                            let mut watch = lock(watch);
                            if asked >= watch.since {
                                watch.served[number as usize].get_or_insert_with(Instant::now);
                            }
                        }
                        thread::sleep(PAUSE);
                        asked = Instant::now();
                        !is_over.load(Ordering::Relaxed)
                    })
                })
            })
            .collect();
        let timed = time_all(args, stage, &watch, &mut found);
        drop(ends);
        let mut told = Vec::new();
        for worker in workers {
            let (its, broken) = worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            told.extend(its);
            broken.into_iter().for_each(|words| against.add(|| words));
        }
        timed.map(|()| told)
    })?;
    found.commits = told.len() as u64;
    once::audit(&clients[0], &told, against)?;
    for (end, took) in found.unserved_ms.iter().filter(|_| !args.untimed) {
        if took.max > MAX_MAX || (*end == End::Kill && took.p50 > KILLED_P50_MAX) {
            against.add(|| format!("{end}: clients were not served for too long"));
        }
    }
    Ok(found)
}

fn time_all(args: &FailoverArgs, stage: &Stage, watch: &Mutex<Watch>, found: &mut Found) -> Result<(), CheckError> {
    let mut random = fastrand::Rng::with_seed(stage.seed);
    let mut chosen = Vec::new();
    for end in &args.ends {
        let mut took = Vec::new();
        for _ in 0..args.rounds {
            thread::sleep(WELL_FOR);
            stage.go_on()?;
            let away = Duration::from_millis(random.u64(100..=args.away_secs * 1_000));
            took.extend(time(*end, away, stage, watch, &mut chosen)?);
            found.rounds += 1;
        }
        found.unserved_ms.insert(*end, Durations::of(&mut took));
        note!("{end}: {}", found.unserved_ms[end]);
    }
    found.chosen_ms = Durations::of(&mut chosen);
    Ok(())
}

/// One round: for how long each client was not served.
fn time(
    end: End,
    away: Duration,
    stage: &Stage,
    watch: &Mutex<Watch>,
    chosen: &mut Vec<Duration>,
) -> Result<Vec<Duration>, CheckError> {
    let servers = &stage.servers;
    let place = servers.leader()?;
    let leader = &servers.all()[place];
    let ended = Instant::now();
    match end {
        End::Kill => leader.kill(),
        End::Stop => leader.signal(Signal::STOP)?,
        End::Cut => servers.network()?.cut(place, Way::Both, true)?,
    }
    *lock(watch) = Watch { since: Instant::now() + STANDS_STILL_AFTER, served: [None; CLIENTS as usize] };
    if end == End::Kill {
        // One that stands still or is cut off still says that it leads.
        servers.leader()?;
        chosen.push(ended.elapsed());
    }
    stage.wait_until("clients are not served any more", || lock(watch).served.iter().all(Option::is_some))?;
    let took = lock(watch).served.iter().flatten().map(|served| *served - ended).collect();
    thread::sleep(away.saturating_sub(ended.elapsed()));
    match end {
        End::Kill => leader.restart()?,
        End::Stop => leader.signal(Signal::CONT)?,
        End::Cut => servers.network()?.heal(place)?,
    }
    Ok(took)
}

fn lock(watch: &Mutex<Watch>) -> MutexGuard<'_, Watch> {
    watch.lock().unwrap_or_else(PoisonError::into_inner)
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        super::value_name(self, f)
    }
}

impl fmt::Display for Found {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (end, took) in &self.unserved_ms {
            writeln!(f, "{:<30} {took}", format!("not served after {end}, p50"))?;
        }
        if self.unserved_ms.contains_key(&End::Kill) {
            writeln!(f, "{:<30} {}", "another one chosen, p50", self.chosen_ms)?;
        }
        harness::write_counts(f, [("rounds", self.rounds.into()), ("commits asked about", self.commits)])
    }
}
