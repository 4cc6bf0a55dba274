//! `seriatim check ledger`: verifies conditions, totals and appends on one hot account.
//!
//! Callers pay from that account and into it, so that its balance stays near its floor, and some use an ID again (`callers`). Meanwhile
//! the table servers are killed, replies are lost, and the sequencer is killed with the loss of all that it has not synced (`site`).
//! The history checker then judges every commit and every refusal, and the tables must have exactly the committed payments (`audit`).

mod audit;
mod callers;
mod site;

use std::fmt;
use std::time::{Duration, Instant};

use serde::Serialize;
use seriatim_console::output::Outcome;

use self::callers::{End, Payment, Task, Work};
use self::site::Site;
use crate::error::CheckError;
use crate::harness::report::write_counts;
use crate::harness::server::StorageKind;
use crate::harness::threads::alongside;
use crate::harness::{self, Harness, HarnessArgs, Requirements};

/// Flags with which counters are folded within seconds.
const SEQUENCER_FLAGS: &[&str] = &["--snapshot-age-secs", "1", "--conflict-index-mb", "16"];

/// Arguments of the check.
#[derive(Clone, Debug, clap::Args)]
pub struct LedgerArgs {
    /// Use one table server with its own sequencer and store, and not three on Redis
    #[arg(long, conflicts_with = "nodes")]
    embedded: bool,
    /// Number of threads that pay
    #[arg(long, value_name = "N", default_value_t = 48, value_parser = clap::value_parser!(u16).range(1..=1024))]
    callers: u16,
    /// Seconds of payments; longer if a kind of fault has not happened by then
    #[arg(long, value_name = "SECS", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=3600))]
    secs: u64,
    /// Milliseconds between two faults
    #[arg(long, value_name = "MS", default_value_t = 500)]
    fault_every_ms: u64,
    #[command(flatten)]
    harness: HarnessArgs,
}

/// Results of the run. Field names are stable JSON keys.
#[derive(Serialize)]
struct Results {
    committed: u64,
    refused_by_bound: u64,
    refused_by_id: u64,
    /// Commits whose outcome a caller had to settle.
    in_doubt: u64,
    /// The keys that appends have made.
    entries: u64,
    faults: u64,
}

/// Runs the check and prints its report.
pub fn run(args: &LedgerArgs) -> Outcome {
    let requirements = Requirements { storage: StorageKind::Lossy, arguments: SEQUENCER_FLAGS, ..Requirements::SERVER };
    harness::run("ledger", &args.harness, requirements, |harness| check(args, harness))
}

fn check(args: &LedgerArgs, harness: &Harness) -> Result<Results, CheckError> {
    let site = Site::start(harness, args.embedded)?;
    let work = Work::new(&harness.violations);
    let mut seeds = harness.random();
    let mut tasks = vec![(site.connect(0)?, Task::Read)];
    for caller in 0..args.callers {
        tasks.push((site.connect(caller.into())?, Task::Pay(seeds.fork())));
    }
    let inject_faults = || {
        let (end, mut faults) = (Instant::now() + Duration::from_secs(args.secs), 0);
        while Instant::now() < end || faults < site::FAULTS.len() {
            let committed = work.committed();
            harness.wait_until("no payment commits any more", || work.committed() > committed)?;
            harness.wait(Duration::from_millis(args.fault_every_ms))?;
            site.inject(site::FAULTS[faults % site::FAULTS.len()], &mut seeds)?;
            faults += 1;
        }
        Ok(faults as u64)
    };
    let (done, faults) = alongside(tasks, |(db, task), is_over| work.run(&db, task, is_over), inject_faults)?;
    done.into_iter().try_for_each(|done| done)?;
    // The last reads must not come from a cache that has followed the commits.
    site.restart_table_servers()?;
    let (payments, followed) = work.into_parts();
    let entries = audit::run(harness, &site.connect(0)?, &payments, followed)?;
    let count = |is_counted: fn(&Payment) -> bool| payments.iter().filter(|payment| is_counted(payment)).count() as u64;
    Ok(Results {
        committed: count(|payment| matches!(payment.end, End::Committed { .. })),
        refused_by_bound: count(|payment| matches!(payment.end, End::OutOfBounds { .. })),
        refused_by_id: count(|payment| matches!(payment.end, End::UsedId)),
        in_doubt: count(|payment| payment.answered.is_none()),
        entries,
        faults,
    })
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = [
            ("payments committed", self.committed),
            ("refused by a bound", self.refused_by_bound),
            ("refused for their ID", self.refused_by_id),
            ("commits in doubt", self.in_doubt),
            ("entries appended", self.entries),
            ("faults", self.faults),
        ];
        write_counts(f, counts)
    }
}
