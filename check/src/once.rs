//! `seriatim check once`: verifies that every commit has exactly one outcome despite lost replies, duplicate requests
//! and server kills.
//!
//! ```text
//!  threads ─▶ client library ─▶ proxy ─▶ server, killed now and then
//!                                 loses replies, repeats requests: at once, and much later
//!  in the end ───── status, settle ────▶ server        must match the replies to the clients
//! ```
//! The audit runs before and after the last duplicates are delivered: they must not change any outcome.

mod proxy;

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use serde::Serialize;
use seriatim_client::{Client, ClientOptions, Outcome as Told};
use seriatim_core::{BeginOptions, ChangeSet, CommitNumber, Status, WritePointer};

use self::proxy::{Odds, Proxy};
use crate::error::{CheckError, doing};
use crate::harness::calls::broken_promise;
use crate::harness::report::{Contradictions, write_counts};
use crate::harness::server::connect;
use crate::harness::threads::joined;
use crate::harness::{self, Needs, Stage, StageArgs};
use seriatim_console::output::Outcome;

/// Threads that share a client, and so a connection and its frames.
const THREADS_PER_CLIENT: u32 = 4;
/// Number of contended keys, so that some commits are refused.
const HOT_KEYS: u64 = 16;
/// One in this many commits writes a contended key.
const HOT_EVERY: u64 = 4;

/// Arguments of the check.
#[derive(Clone, Debug, clap::Args)]
pub struct OnceArgs {
    /// Number of commits to attempt
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=500_000))]
    commits: u64,
    /// Threads that begin and commit, one transaction at a time; four share a client
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..=256))]
    threads: u32,
    /// How often the server is killed meanwhile
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u64).range(0..=10_000))]
    kills: u64,
    /// Percentage of replies to drop
    #[arg(long, value_name = "PERCENT", default_value_t = 20, value_parser = clap::value_parser!(u8).range(0..=50))]
    lost: u8,
    /// Percentage of requests to duplicate, both immediately and later on another connection
    #[arg(long, value_name = "PERCENT", default_value_t = 20, value_parser = clap::value_parser!(u8).range(0..=100))]
    repeated: u8,
    /// Client timeout, in ms
    #[arg(long, value_name = "MS", default_value_t = 250, value_parser = clap::value_parser!(u64).range(10..=60_000))]
    patience_ms: u64,
    #[command(flatten)]
    stage: StageArgs,
}

/// Results of the run. Field names are stable JSON keys.
#[derive(Debug, Default, Serialize)]
struct Found {
    commits: u64,
    told_committed: u64,
    told_refused: u64,
    /// Commits still in doubt when the client gave up.
    told_unknown: u64,
    /// In-doubt commits that had committed.
    unknown_committed: u64,
    kills: u64,
    replies: u64,
    replies_lost: u64,
    requests: u64,
    requests_repeated: u64,
}

/// A transaction and the outcome reported to its client.
pub type Ended = (WritePointer, Told);

/// Runs the check and prints its report.
pub fn run(args: &OnceArgs) -> Outcome {
    harness::run("once", &args.stage, Needs::SERVER, |stage, against| check(args, stage, against))
}

fn check(args: &OnceArgs, stage: &Stage, against: &mut Contradictions) -> Result<Found, CheckError> {
    let odds = Odds { reply_lost: f64::from(args.lost) / 100.0, request_repeated: f64::from(args.repeated) / 100.0 };
    let proxy = Proxy::start(stage.servers.addresses(), odds, stage.seed).map_err(doing("start the proxy"))?;
    let told = commit_all(args, stage, &proxy.address(), against)?;

    let client = connect(stage.servers.addresses(), ClientOptions::default())?;
    let ended = audit(&client, &told, against)?;
    proxy.send_kept().map_err(doing("send the last requests again"))?;
    audit(&client, &ended, against)?;

    let count = |is_so: fn(&Told) -> bool| told.iter().filter(|(_, told)| is_so(told)).count() as u64;
    let unknown = told.iter().zip(&ended).filter(|((_, told), _)| *told == Told::Unknown);
    let passed = |count: &AtomicU64| count.load(Ordering::Relaxed);
    let counts = proxy.counts();
    let found = Found {
        commits: told.len() as u64,
        told_committed: count(|told| matches!(told, Told::Committed(_))),
        told_refused: count(|told| matches!(told, Told::NotCommitted | Told::Undecided)),
        told_unknown: count(|told| *told == Told::Unknown),
        unknown_committed: unknown.filter(|(_, (_, ended))| matches!(ended, Told::Committed(_))).count() as u64,
        kills: args.kills,
        replies: passed(&counts.replies),
        replies_lost: passed(&counts.replies_lost),
        requests: passed(&counts.requests),
        requests_repeated: passed(&counts.requests_repeated),
    };
    if found.told_committed == 0 {
        return Err(CheckError::Nothing("no commit was acknowledged"));
    }
    Ok(found)
}

/// Compares each reported outcome with the server's status, settling unacknowledged transactions. Returns the final
/// outcomes.
pub fn audit(client: &Client, told: &[Ended], against: &mut Contradictions) -> Result<Vec<Ended>, CheckError> {
    let mut numbers: HashMap<CommitNumber, WritePointer> = HashMap::new();
    let ended = told.iter().map(|(tx, told)| {
        let status = match told {
            Told::Committed(_) => client.status(*tx),
            // After this the transaction can no longer commit.
            _ => client.settle(*tx),
        };
        let status = status.map_err(|error| CheckError::Connect(error.into()))?;
        judge(*tx, *told, status, against);
        if let Status::Committed(csn) = status
            && let Some(other) = numbers.insert(csn, *tx)
        {
            against.add(|| format!("{other} and {tx} share commit number {csn}"));
        }
        Ok((*tx, told_by(status)))
    });
    ended.collect()
}

/// Commits from all threads while the server is killed. Returns the reported outcomes.
fn commit_all(
    args: &OnceArgs,
    stage: &Stage,
    proxy: &str,
    against: &mut Contradictions,
) -> Result<Vec<Ended>, CheckError> {
    let patience = Duration::from_millis(args.patience_ms);
    let options = || ClientOptions { connect_timeout: patience, request_timeout: patience, ..ClientOptions::default() };
    let clients = args.threads.div_ceil(THREADS_PER_CLIENT);
    let clients = (0..clients).map(|_| connect(proxy, options())).collect::<Result<Vec<_>, _>>()?;
    let done = AtomicU64::new(0);
    thread::scope(|scope| {
        let workers: Vec<_> = (0..args.threads)
            .map(|number| {
                let (client, done) = (&clients[(number / THREADS_PER_CLIENT) as usize], &done);
                scope.spawn(move || {
                    work(client, number, |last| {
                        let ended = u64::from(last.is_some());
                        done.fetch_add(ended, Ordering::Relaxed) + ended < args.commits
                    })
                })
            })
            .collect();
        // The kills are evenly spaced, the last one before the end.
        let killed = (1..=args.kills).try_for_each(|kill| {
            let due = args.commits * kill / (args.kills + 1);
            stage.wait_until("commits stopped completing", || done.load(Ordering::Relaxed) >= due)?;
            stage.kill_and_restart()
        });
        let finished = killed.and_then(|()| {
            stage.wait_until("commits stopped completing", || done.load(Ordering::Relaxed) >= args.commits)
        });
        // Stops the workers after an error too.
        done.store(args.commits, Ordering::Relaxed);
        let mut told = Vec::new();
        for worker in workers {
            let (its, broken) = joined(worker);
            told.extend(its);
            broken.into_iter().for_each(|words| against.add(|| words));
        }
        finished.map(|()| told)
    })
}

/// Begins and commits while `should_continue`, which receives the last outcome, returns true. Returns all outcomes, and
/// the protocol violations that the client library detected.
pub fn work(client: &Client, number: u32, mut goes_on: impl FnMut(Option<Told>) -> bool) -> (Vec<Ended>, Vec<String>) {
    let (mut told, mut broken) = (Vec::new(), Vec::new());
    let mut last = None;
    while goes_on(last.take()) {
        let tx = match client.begin(BeginOptions::default()) {
            // No cleanup on drop: only the audit may resolve a commit that stays in doubt.
            Ok(tx) => tx.leave_open(),
            Err(error) => {
                broken.extend(broken_promise(&error).map(ToString::to_string));
                continue;
            }
        };
        let turn = told.len() as u64;
        let own = [u64::from(number).to_le_bytes(), turn.to_le_bytes()].concat();
        let hot = (turn % HOT_KEYS).to_le_bytes();
        let key = if turn.is_multiple_of(HOT_EVERY) { &hot[..] } else { &own };
        let outcome = match client.commit(tx, &ChangeSet::of_writes([key])) {
            Ok(csn) => Told::Committed(csn),
            Err(error) => {
                broken.extend(broken_promise(&error).map(ToString::to_string));
                error.outcome()
            }
        };
        told.push((tx, outcome));
        last = Some(outcome);
    }
    (told, broken)
}

/// Records a violation if `status` contradicts the reported outcome.
fn judge(tx: WritePointer, told: Told, status: Status, against: &mut Contradictions) {
    let agrees = match (told, status) {
        (_, Status::Open | Status::Deciding | Status::Forgotten | Status::Recorded) => false,
        (Told::Unknown, _) => true,
        (Told::Committed(told), Status::Committed(csn)) => told == csn,
        (Told::Committed(_), _) | (_, Status::Committed(_)) => false,
        (Told::NotCommitted | Told::Undecided, _) => true,
    };
    if !agrees {
        against.add(|| format!("transaction {tx} was reported as {told:?}, and is {status:?}"));
    }
}

/// The final outcome that a status implies.
fn told_by(status: Status) -> Told {
    match status {
        Status::Committed(csn) => Told::Committed(csn),
        _ => Told::NotCommitted,
    }
}

impl fmt::Display for Found {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = [
            ("commits", self.commits),
            ("  reported as committed", self.told_committed),
            ("  reported as refused", self.told_refused),
            ("  reported as unknown", self.told_unknown),
            ("    of these committed", self.unknown_committed),
            ("kills", self.kills),
            ("replies", self.replies),
            ("  lost", self.replies_lost),
            ("requests", self.requests),
            ("  repeated", self.requests_repeated),
        ];
        write_counts(f, counts)
    }
}

#[cfg(test)]
mod tests {
    use seriatim_core::InvalidCause;

    use super::*;

    #[test]
    fn status_must_match_the_reported_outcome() {
        let (one, two) = (CommitNumber(1), CommitNumber(2));
        let contradicts = |told, status| {
            let mut against = Contradictions::default();
            judge(WritePointer(7), told, status, &mut against);
            against.count() > 0
        };
        let invalid = Status::Invalid(InvalidCause::Settled);
        for (told, status) in [
            (Told::Committed(one), Status::Committed(one)),
            (Told::Unknown, Status::Committed(one)),
            (Told::Unknown, invalid),
            (Told::NotCommitted, Status::Refused),
            (Told::Undecided, invalid),
        ] {
            assert!(!contradicts(told, status), "{told:?} {status:?}");
        }
        for (told, status) in [
            (Told::Committed(one), Status::Committed(two)),
            (Told::Committed(one), Status::Aborted),
            (Told::NotCommitted, Status::Committed(one)),
            (Told::Undecided, Status::Committed(one)),
            (Told::Unknown, Status::Open),
            (Told::Unknown, Status::Forgotten),
        ] {
            assert!(contradicts(told, status), "{told:?} {status:?}");
        }
    }
}
