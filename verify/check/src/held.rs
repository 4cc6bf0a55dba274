//! `seriatim check held`: holds transactions open while a million others commit and the server is killed, and verifies
//! that no update is lost.
//!
//! Two pairs are held: one commits before the kill, the other after it. In each pair, one transaction writes a key that
//! the very first of the other commits wrote, and must be refused however old that commit is. The second writes an
//! untouched key, and may either commit or be refused as too old.

use std::fmt;

use serde::Serialize;
use seriatim_client::{Answer, BulkConnection, Client, Error};
use seriatim_core::{BeginOptions, ChangeSet, CommitError, WritePointer};

use crate::error::CheckError;
use crate::harness::calls::{next_begun, pointers};
use crate::harness::report::{Violations, write_counts};
use crate::harness::{self, Harness, HarnessArgs, Requirements};
use seriatim_console::output::Outcome;

/// Transactions that begin and commit together.
const BATCH: u64 = 1000;
/// The key that is written meanwhile.
const TOUCHED: &[u8] = b"touched";
/// Timeout of the held transactions: one day.
const HELD_MS: u64 = 24 * 3_600_000;

/// Arguments of the check.
#[derive(Clone, Debug, clap::Args)]
pub struct HeldArgs {
    /// Transactions to commit while the others are held open, in thousands
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    thousands: u64,
    /// Keys written by each transaction
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=1000))]
    writes: u64,
    #[command(flatten)]
    harness: HarnessArgs,
}

/// Results of the run. Field names are stable JSON keys.
#[derive(Debug, Default, Serialize)]
struct Results {
    /// Commits while the two pairs were held.
    commits: u64,
    /// Refused transactions, of the two with a conflicting key.
    touched_refused: u64,
    /// Committed transactions, of the two with an untouched key; the rest were too old.
    untouched_committed: u64,
}

/// Runs the check and prints its report.
pub fn run(args: &HeldArgs) -> Outcome {
    harness::run("held", &args.harness, Requirements::SERVER, |harness| check(args, harness))
}

fn check(args: &HeldArgs, harness: &Harness) -> Result<Results, CheckError> {
    let client = harness.connect()?;
    let mut others = client.bulk_connection()?;
    let mut results = Results::default();
    // Detached transactions survive the loss of their connection.
    let options = BeginOptions { timeout_ms: Some(HELD_MS), detached: true, ..BeginOptions::default() };
    others.session().begin(options, 4);
    let held: Vec<_> = pointers(&next_begun(&mut others, options, 4)?).collect();
    while results.commits < args.thousands * BATCH {
        harness.check_interrupted()?;
        commit_batch(&mut others, results.commits, args.writes)?;
        results.commits += BATCH;
    }
    commit_pair(&client, &held[..2], "before the kill", &mut results, &harness.violations)?;
    harness.kill_and_restart()?;
    commit_pair(&client, &held[2..], "after the kill", &mut results, &harness.violations)?;
    Ok(results)
}

/// Commits a held pair: the first writes the conflicting key, the second an untouched one.
fn commit_pair(
    client: &Client,
    pair: &[WritePointer],
    when: &str,
    results: &mut Results,
    violations: &Violations,
) -> Result<(), CheckError> {
    let (touched, untouched) = (pair[0], pair[1]);
    match client.commit(touched, &ChangeSet::of_writes([TOUCHED])) {
        Ok(csn) => {
            violations.add(format!("{touched}, committed {when} as number {csn}, overwrites a concurrent commit"))
        }
        Err(Error::Commit(CommitError::Conflict { .. } | CommitError::TooOld { .. })) => results.touched_refused += 1,
        Err(error) => return Err(error.into()),
    }
    match client.commit(untouched, &ChangeSet::of_writes([when.as_bytes()])) {
        Ok(_) => results.untouched_committed += 1,
        Err(Error::Commit(CommitError::TooOld { .. })) => {}
        Err(Error::Commit(CommitError::Conflict { .. })) => {
            violations
                .add(format!("{untouched}, committed {when}, was refused for a key that no other transaction wrote"));
        }
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// Begins and commits [`BATCH`] transactions with distinct keys. The very first also writes [`TOUCHED`].
fn commit_batch(others: &mut BulkConnection, from: u64, writes: u64) -> Result<(), Error> {
    others.session().begin(BeginOptions::default(), BATCH as u32);
    let block = next_begun(others, BeginOptions::default(), BATCH as u32)?;
    for (tx, turn) in pointers(&block).zip(from..) {
        let first = turn * writes;
        let keys: Vec<_> = (first..first + writes).map(u64::to_le_bytes).collect();
        let touched = (turn == 0).then_some(TOUCHED);
        let changes = ChangeSet::of_writes(keys.iter().map(|key| &key[..]).chain(touched));
        others.session().commit(tx, &changes)?;
    }
    let mut committed = 0;
    while committed < block.count {
        if let (_, Answer::Committed(outcomes)) = others.next_answer()? {
            for outcome in outcomes {
                outcome?;
                committed += 1;
            }
        }
    }
    Ok(())
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = [
            ("commits meanwhile", self.commits),
            ("held, key written meanwhile, refused", self.touched_refused),
            ("held, key untouched, committed", self.untouched_committed),
        ];
        write_counts(f, counts)
    }
}
