//! `seriatim check bank`: transfers money between accounts while the server and the clients are killed repeatedly.
//! Auditors verify that the total is constant, no acknowledged transfer is lost, and no commit that was read is rolled
//! back.
//!
//! ```text
//!  this process ── spawns and kills ──▶ server (SIGKILL every few seconds, same directory, same port)
//!       │        ── spawns and kills ──▶ clients (one every second; one in four half-way through a transfer)
//!       │        ── spawns ───────────▶ the store host, which is never killed
//!       └─ auditors: threads that take snapshots and remember what they saw
//! ```
//!
//! To test the check itself, `--inject-bug` gives the server or the clients a known bug, which the auditors must find.

pub mod accounts;
pub mod audit;
pub mod client;
pub mod coupons;
mod expected_state;
pub mod fault_schedule;
mod report;
pub mod rows;
mod run;

use std::path::PathBuf;

use crate::harness::args::CommonArgs;
use crate::harness::report::usage_error;
use crate::harness::run::run_and_print;
use crate::harness::server::StorageKind;
use seriatim_console::output::Outcome;

/// Arguments of the check.
#[derive(Clone, Debug, clap::Args)]
pub struct BankArgs {
    /// Accounts in the bank
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(i64::from(accounts::ACCOUNTS_MIN)..=1_000_000))]
    accounts: u32,
    /// Number of concurrent client processes
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=128))]
    clients: u32,
    /// Duration of the run, in seconds
    #[arg(long, value_name = "SECS", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    secs: u64,
    /// Seconds between server kills; 0 disables them
    #[arg(long, value_name = "SECS", default_value_t = 3)]
    kill_every: u64,
    /// Storage for the server's log. Memory does not survive a kill, so it requires --kill-every 0
    #[arg(long, value_enum, default_value_t = StorageKind::Disk)]
    storage: StorageKind,
    /// Empty or new directory for the run's files; it is kept. Default: a temporary directory, kept only after an
    /// unexpected failure
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Record every transaction in this file, for `seriatim check history`
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    #[command(flatten)]
    common: CommonArgs,
}

/// Runs the check and prints its report.
pub fn run(args: &BankArgs) -> Outcome {
    if args.storage == StorageKind::Memory && args.kill_every > 0 {
        return usage_error("--storage memory loses all data when the server is killed; add --kill-every 0");
    }
    run_and_print("bank", args.dir.as_deref(), &args.common, |run| run::check(args, run), |report| report.failed)
}
