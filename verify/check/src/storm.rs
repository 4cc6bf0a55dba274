//! `seriatim check storm`: many clients write the same key in each round, and exactly one must win.
//!
//! In a round, all clients begin, and then all commit the same change ID. Every loser's conflict error must name the
//! winner. The winner is acknowledged before the next round begins, so no transaction conflicts with an earlier round.

use std::fmt;

use serde::Serialize;
use seriatim_client::{Answer, BulkConnection, ClientOptions, Error};
use seriatim_core::{BeginOptions, ChangeId, ChangeSet, CommitError, CommitNumber, WritePointer};

use crate::error::CheckError;
use crate::harness::calls::{next_begun, pointers};
use crate::harness::report::write_counts;
use crate::harness::server::StorageKind;
use crate::harness::{self, Harness, HarnessArgs, Requirements};
use seriatim_console::output::Outcome;

/// Arguments of the check.
#[derive(Clone, Debug, clap::Args)]
pub struct StormArgs {
    /// Rounds, each with one winner
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    rounds: u32,
    /// Number of connections
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1024))]
    connections: u32,
    /// Competing clients per connection
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1024))]
    clients: u32,
    /// Storage for the server's log. It does not affect the outcomes; a disk adds a sync to each round
    #[arg(long, value_enum, default_value_t = StorageKind::Memory)]
    storage: StorageKind,
    #[command(flatten)]
    harness: HarnessArgs,
}

/// Results of the run. Field names are stable JSON keys.
#[derive(Debug, Default, Serialize)]
struct Results {
    rounds: u32,
    committed: u64,
    conflicts: u64,
}

/// Runs the check and prints its report.
pub fn run(args: &StormArgs) -> Outcome {
    let requirements = Requirements { storage: args.storage, ..Requirements::SERVER };
    harness::run("storm", &args.harness, requirements, |harness| check(args, harness))
}

fn check(args: &StormArgs, harness: &Harness) -> Result<Results, CheckError> {
    let connect = |_| BulkConnection::connect(harness.servers.addresses(), &ClientOptions::default());
    let mut crowd = (0..args.connections).map(connect).collect::<Result<Vec<_>, _>>()?;
    let key = ChangeSet { writes: [ChangeId(harness.seed)].into_iter().collect(), ..ChangeSet::default() };
    let mut results = Results::default();
    while results.rounds < args.rounds {
        harness.check_interrupted()?;
        let outcomes = round(&mut crowd, args.clients, &key)?;
        results.rounds += 1;
        let winners: Vec<_> =
            outcomes.iter().filter_map(|(tx, outcome)| Some((*tx, *outcome.as_ref().ok()?))).collect();
        results.committed += winners.len() as u64;
        results.conflicts += (outcomes.len() - winners.len()) as u64;
        let [winner] = winners[..] else {
            let first = &winners[..winners.len().min(2)];
            harness.violations.add(format!(
                "round {} has {} winners, the first {first:?}",
                results.rounds,
                winners.len()
            ));
            continue;
        };
        for (tx, outcome) in &outcomes {
            if !outcome.as_ref().map_or_else(|error| is_beaten_by(winner, error), |_| true) {
                harness
                    .violations
                    .add(format!("{tx} lost round {} to {winner:?}, but received {outcome:?}", results.rounds));
            }
        }
    }
    Ok(results)
}

/// Whether `error` is a conflict that names this winner.
fn is_beaten_by((tx, number): (WritePointer, CommitNumber), error: &CommitError) -> bool {
    matches!(error, CommitError::Conflict { csn, winner, .. } if *csn == number && *winner == Some(tx))
}

/// A transaction and the reply to its commit.
type Committed = (WritePointer, Result<CommitNumber, CommitError>);

/// Begins all transactions, then commits them all.
fn round(crowd: &mut [BulkConnection], clients: u32, key: &ChangeSet) -> Result<Vec<Committed>, Error> {
    for bulk in &mut *crowd {
        bulk.session().begin(BeginOptions::default(), clients);
        bulk.send()?;
    }
    // The answers to the aborts of the last round come in between.
    let begun = crowd.iter_mut().map(|bulk| next_begun(bulk, BeginOptions::default(), clients));
    let begun = begun.collect::<Result<Vec<_>, _>>()?;
    for (bulk, block) in crowd.iter_mut().zip(&begun) {
        for tx in pointers(block) {
            bulk.session().commit(tx, key)?;
        }
        bulk.send()?;
    }
    let mut outcomes = Vec::with_capacity(crowd.len() * clients as usize);
    for (bulk, block) in crowd.iter_mut().zip(&begun) {
        let of_this = outcomes.len();
        while outcomes.len() == of_this {
            if let (_, Answer::Committed(answers)) = bulk.next_answer()? {
                outcomes.extend(pointers(block).zip(answers));
            }
        }
        for (tx, _) in outcomes[of_this..].iter().filter(|(_, outcome)| outcome.is_err()) {
            // Sent with the next round's begins.
            bulk.session().abort_patiently(*tx);
        }
    }
    Ok(outcomes)
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_counts(
            f,
            [("rounds", u64::from(self.rounds)), ("committed", self.committed), ("conflicts", self.conflicts)],
        )
    }
}
