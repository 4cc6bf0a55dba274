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
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use serde::Serialize;
use seriatim_client::{Client, ClientOptions, Outcome as CommitOutcome};
use seriatim_core::{BeginOptions, ChangeSet, CommitNumber, Status, WritePointer};

use self::proxy::{Counts, FaultRates, Proxy};
use crate::error::{CheckError, doing};
use crate::harness::calls::protocol_violation;
use crate::harness::report::{Violations, write_counts};
use crate::harness::server::connect;
use crate::harness::threads::alongside;
use crate::harness::{self, Harness, HarnessArgs, Requirements};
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
    harness: HarnessArgs,
}

/// Results of the run. Field names are stable JSON keys.
#[derive(Debug, Default, Serialize)]
struct Results {
    commits: u64,
    told_committed: u64,
    told_refused: u64,
    /// Commits still in doubt when the client gave up.
    told_unknown: u64,
    /// In-doubt commits that had committed.
    unknown_committed: u64,
    kills: u64,
    #[serde(flatten)]
    frames: Counts,
}

/// A transaction and the outcome reported to its client.
pub type Ended = (WritePointer, CommitOutcome);

/// Runs the check and prints its report.
pub fn run(args: &OnceArgs) -> Outcome {
    harness::run("once", &args.harness, Requirements::SERVER, |harness| check(args, harness))
}

fn check(args: &OnceArgs, harness: &Harness) -> Result<Results, CheckError> {
    let rates =
        FaultRates { reply_lost: f64::from(args.lost) / 100.0, request_repeated: f64::from(args.repeated) / 100.0 };
    let proxy = Proxy::start(harness.servers.addresses(), rates, harness.seed).map_err(doing("start the proxy"))?;
    let reported = commit_all(args, harness, &proxy.address())?;

    let client = harness.connect()?;
    let ended = audit(&client, &reported, &harness.violations)?;
    proxy.send_delayed().map_err(doing("send the last requests again"))?;
    audit(&client, &ended, &harness.violations)?;

    let count = |condition: fn(&CommitOutcome) -> bool| {
        reported.iter().filter(|(_, reported)| condition(reported)).count() as u64
    };
    let unknown = reported.iter().zip(&ended).filter(|((_, reported), _)| *reported == CommitOutcome::Unknown);
    let results = Results {
        commits: reported.len() as u64,
        told_committed: count(|reported| matches!(reported, CommitOutcome::Committed(_))),
        told_refused: count(|reported| matches!(reported, CommitOutcome::NotCommitted | CommitOutcome::Undecided)),
        told_unknown: count(|reported| *reported == CommitOutcome::Unknown),
        unknown_committed: unknown.filter(|(_, (_, ended))| matches!(ended, CommitOutcome::Committed(_))).count()
            as u64,
        kills: args.kills,
        frames: proxy.counts(),
    };
    if results.told_committed == 0 {
        return Err(CheckError::Inconclusive("no commit was acknowledged"));
    }
    Ok(results)
}

/// Compares each reported outcome with the server's status, settling unacknowledged transactions. Returns the final
/// outcomes.
pub fn audit(client: &Client, reported: &[Ended], violations: &Violations) -> Result<Vec<Ended>, CheckError> {
    let mut numbers: HashMap<CommitNumber, WritePointer> = HashMap::new();
    let ended = reported.iter().map(|(tx, reported)| {
        let status = match reported {
            CommitOutcome::Committed(_) => client.status(*tx),
            // After this the transaction can no longer commit.
            _ => client.settle(*tx),
        };
        let status = status?;
        check_status(*tx, *reported, status, violations);
        if let Status::Committed(csn) = status
            && let Some(other) = numbers.insert(csn, *tx)
        {
            violations.add(format!("{other} and {tx} share commit number {csn}"));
        }
        Ok((*tx, final_outcome(status)))
    });
    ended.collect()
}

/// Commits from all threads while the server is killed. Returns the reported outcomes.
fn commit_all(args: &OnceArgs, harness: &Harness, proxy: &str) -> Result<Vec<Ended>, CheckError> {
    let timeout = Duration::from_millis(args.patience_ms);
    let options = || ClientOptions { connect_timeout: timeout, request_timeout: timeout, ..ClientOptions::default() };
    let clients = args.threads.div_ceil(THREADS_PER_CLIENT);
    let clients = (0..clients).map(|_| connect(proxy, options())).collect::<Result<Vec<_>, _>>()?;
    let done = AtomicU64::new(0);
    let commit = |number: u32, is_over: &AtomicBool| {
        work(&clients[(number / THREADS_PER_CLIENT) as usize], number, &harness.violations, |last| {
            let ended = u64::from(last.is_some());
            done.fetch_add(ended, Ordering::Relaxed) + ended < args.commits && !is_over.load(Ordering::Relaxed)
        })
    };
    let reach = |due| harness.wait_until("commits stopped completing", || done.load(Ordering::Relaxed) >= due);
    let (reported, ()) = alongside(0..args.threads, commit, || {
        // The kills are evenly spaced, the last one before the end.
        for kill in 1..=args.kills {
            reach(args.commits * kill / (args.kills + 1))?;
            harness.kill_and_restart()?;
        }
        reach(args.commits)
    })?;
    Ok(reported.concat())
}

/// Begins and commits while `should_continue`, which receives the last outcome, returns true. Returns all outcomes. The
/// protocol violations that the client library detects go to `violations`.
pub fn work(
    client: &Client,
    number: u32,
    violations: &Violations,
    mut should_continue: impl FnMut(Option<CommitOutcome>) -> bool,
) -> Vec<Ended> {
    let (mut reported, mut last) = (Vec::new(), None);
    let note = |error: &_| protocol_violation(error).into_iter().for_each(|broken| violations.add(broken));
    while should_continue(last.take()) {
        let Ok(tx) = client.begin(BeginOptions::default()).inspect_err(note) else { continue };
        // No cleanup on drop: only the audit may resolve a commit that stays in doubt.
        let tx = tx.leave_open();
        let turn = reported.len() as u64;
        let own = [u64::from(number).to_le_bytes(), turn.to_le_bytes()].concat();
        let hot = (turn % HOT_KEYS).to_le_bytes();
        let key = if turn.is_multiple_of(HOT_EVERY) { &hot[..] } else { &own };
        let committed = client.commit(tx, &ChangeSet::of_writes([key])).inspect_err(note);
        let outcome = committed.map_or_else(|error| error.outcome(), CommitOutcome::Committed);
        reported.push((tx, outcome));
        last = Some(outcome);
    }
    reported
}

/// Records a violation if `status` contradicts the reported outcome.
fn check_status(tx: WritePointer, reported: CommitOutcome, status: Status, violations: &Violations) {
    let agrees = match (reported, status) {
        (_, Status::Open | Status::Deciding | Status::Forgotten | Status::Recorded) => false,
        (CommitOutcome::Unknown, _) => true,
        (CommitOutcome::Committed(reported), Status::Committed(csn)) => reported == csn,
        (CommitOutcome::Committed(_), _) | (_, Status::Committed(_)) => false,
        (CommitOutcome::NotCommitted | CommitOutcome::Undecided, _) => true,
    };
    if !agrees {
        violations.add(format!("transaction {tx} was reported as {reported:?}, and is {status:?}"));
    }
}

/// The final outcome that a status implies.
fn final_outcome(status: Status) -> CommitOutcome {
    match status {
        Status::Committed(csn) => CommitOutcome::Committed(csn),
        _ => CommitOutcome::NotCommitted,
    }
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = [
            ("commits", self.commits),
            ("  reported as committed", self.told_committed),
            ("  reported as refused", self.told_refused),
            ("  reported as unknown", self.told_unknown),
            ("    of these committed", self.unknown_committed),
            ("kills", self.kills),
            ("replies", self.frames.replies),
            ("  lost", self.frames.replies_lost),
            ("requests", self.frames.requests),
            ("  repeated", self.frames.requests_repeated),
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
        let contradicts = |reported, status| {
            let violations = Violations::default();
            check_status(WritePointer(7), reported, status, &violations);
            violations.count() > 0
        };
        let invalid = Status::Invalid(InvalidCause::Settled);
        for (reported, status) in [
            (CommitOutcome::Committed(one), Status::Committed(one)),
            (CommitOutcome::Unknown, Status::Committed(one)),
            (CommitOutcome::Unknown, invalid),
            (CommitOutcome::NotCommitted, Status::Refused),
            (CommitOutcome::Undecided, invalid),
        ] {
            assert!(!contradicts(reported, status), "{reported:?} {status:?}");
        }
        for (reported, status) in [
            (CommitOutcome::Committed(one), Status::Committed(two)),
            (CommitOutcome::Committed(one), Status::Aborted),
            (CommitOutcome::NotCommitted, Status::Committed(one)),
            (CommitOutcome::Undecided, Status::Committed(one)),
            (CommitOutcome::Unknown, Status::Open),
            (CommitOutcome::Unknown, Status::Forgotten),
        ] {
            assert!(contradicts(reported, status), "{reported:?} {status:?}");
        }
    }
}
