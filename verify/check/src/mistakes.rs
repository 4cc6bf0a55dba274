//! `seriatim check mistakes`: an operator makes mistakes at random, while a bank on three Redis servers is under load.
//!
//! Each mistake (`operator.rs`) is made, tried with a new client, and undone. The running clients (`bank.rs`) meet it too, if it
//! touches their stores or their sequencer. Every client must get a typed refusal or right values.
//!
//! A second database, the shop, shares the sequencer and one Redis server.

mod bank;
mod operator;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::AtomicBool;
use std::thread;

use clap::ValueEnum;
use serde::Serialize;

use self::bank::{Bank, Site};
use self::operator::Operator;
use crate::error::CheckError;
use crate::harness::args::value_name;
use crate::harness::report::write_counts;
use crate::harness::stores::start_redis;
use crate::harness::threads::SetOnDrop;
use crate::harness::{self, Harness, HarnessArgs, Requirements};
use seriatim_console::output::Outcome;

/// Server flags that let versions be removed, and invalid transactions be forgotten, within seconds.
const SERVER_FLAGS: &[&str] = &["--snapshot-age-secs", "1", "--write-delay-secs", "1", "--conflict-index-mb", "16"];

/// Arguments of the check.
#[derive(Clone, Debug, clap::Args)]
pub struct MistakesArgs {
    /// Number of rounds. Each makes every mistake once, in a random order
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Make only these mistakes
    #[arg(long, value_enum, value_name = "MISTAKE", value_delimiter = ',')]
    only: Vec<Mistake>,
    #[command(flatten)]
    harness: HarnessArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Mistake {
    /// A client gets the address of another sequencer
    WrongSequencer,
    /// A client's shards are reordered, swapped, too few or too many
    WrongShards,
    /// One store is emptied, or all
    WipedStore,
    /// One store is replaced with an older copy, or all
    OldStore,
    /// The sequencer's data directory is replaced with an older copy
    OldSequencer,
    /// The sequencer is restored to a point before the last cleaning
    EarlyRestore,
    /// The registration of a second database is removed from the sequencer
    RemovedRegistration,
    /// A table of counters is read without its adds
    WrongTableKind,
}

/// Results of the run. Field names are stable JSON keys.
#[derive(Default, Serialize)]
struct Results {
    mistakes: BTreeMap<String, Trials>,
    transfers: u64,
    audits: u64,
    /// Refusals that the running clients got.
    refusals: u64,
}

/// How the new clients fared with one kind of mistake.
#[derive(Default, Serialize)]
struct Trials {
    refused: u64,
    right: u64,
}

/// Runs the check and prints its report.
pub fn run(args: &MistakesArgs) -> Outcome {
    let requirements = Requirements { arguments: SERVER_FLAGS, ..Requirements::SERVER };
    harness::run("mistakes", &args.harness, requirements, |harness| check(args, harness))
}

fn check(args: &MistakesArgs, harness: &Harness) -> Result<Results, CheckError> {
    if harness.servers.all().len() > 1 {
        return Err(CheckError::Impossible("this check needs a standalone server"));
    }
    if let Some(bug) = harness.bug {
        bug.inject_into_databases();
    }
    let stores = (0..3).map(|number| start_redis(&harness.directory.join(format!("redis-{number}"))));
    let stores = stores.collect::<Result<Vec<_>, _>>()?;
    let bank = Bank::open(&harness.violations, Site::of(harness, &stores, 0))?;
    let shop = Bank::open(&harness.violations, Site::of(harness, &stores[..1], 2))?;
    let (mut results, stop) = (Results::default(), AtomicBool::new(false));
    let mut operator = Operator::new(harness, &stores, &bank, &shop);
    let made = thread::scope(|scope| {
        let _stop = SetOnDrop(&stop);
        bank.start_load(scope, &stop);
        let mut random = harness.random();
        let mut mistakes = if args.only.is_empty() { Mistake::value_variants().to_vec() } else { args.only.clone() };
        for _ in 0..args.rounds {
            random.shuffle(&mut mistakes);
            for mistake in &mistakes {
                operator.make(*mistake, results.mistakes.entry(value_name(*mistake)).or_default())?;
                if harness.violations.count() > 0 {
                    return Ok(());
                }
                bank.wait_for_recovery(harness)?;
            }
        }
        Ok(())
    });
    (results.transfers, results.audits, results.refusals) = bank.counts();
    // A wrong value can keep the run from going on.
    if harness.violations.count() > 0 { Ok(results) } else { made.map(|()| results) }
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:<29} {:>12} {:>12}", "new clients after", "refused", "right")?;
        for (mistake, Trials { refused, right }) in &self.mistakes {
            writeln!(f, "  {mistake:<27} {refused:>12} {right:>12}")?;
        }
        let Results { transfers, audits, refusals, .. } = *self;
        write_counts(f, [("transfers", transfers), ("audits", audits), ("refusals of running clients", refusals)])
    }
}
