//! `seriatim check bank`: money moves between accounts while the server and the clients are killed over and over, and
//! auditors look on. In the end no coin may be missing, no acknowledged transfer lost, and nothing that was ever read
//! taken back.
//!
//! ```text
//!  this process ── spawns and kills ──▶ server (SIGKILL every few seconds, same directory, same port)
//!       │        ── spawns and kills ──▶ clients (one every second; one in four between its two writes)
//!       │        ── spawns ───────────▶ the store's host, which is never killed
//!       └─ auditors: threads that take snapshots and remember what they saw
//! ```
//!
//! A check that cannot fail proves nothing: `--plant` starts a server with a known bug, and the check must notice.

pub mod accounts;
mod audit;
mod client;
mod expected_state;
mod fault_schedule;
mod report;
mod rows;
mod run;

use std::path::PathBuf;
use std::process::ExitCode;

use super::server::{Planted, StorageKind};
use super::{EXIT_USAGE, tell};
use seriatim_console::output::{Outcome, OutputArgs, note, parse_id};

pub use client::BankClientArgs;

/// Bounds and choices of a bank check.
#[derive(Clone, Debug, clap::Args)]
pub struct BankArgs {
    /// Accounts in the bank
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(i64::from(accounts::ACCOUNTS_MIN)..=1_000_000))]
    accounts: u32,
    /// Client processes that run at a time
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=128))]
    clients: u32,
    /// How long money moves, in seconds
    #[arg(long, value_name = "SECS", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    secs: u64,
    /// Kill the server every so many seconds; 0 never does
    #[arg(long, value_name = "SECS", default_value_t = 3)]
    kill_every: u64,
    /// What the server keeps its log on. Memory forgets everything with a kill, so it takes --kill-every 0
    #[arg(long, value_enum, default_value_t = StorageKind::Disk)]
    storage: StorageKind,
    /// Start a server with this bug: the check must fail
    #[arg(long, value_enum)]
    plant: Option<Planted>,
    /// Chooses transfers and victims; random if not given
    #[arg(long, value_name = "N", value_parser = parse_id)]
    seed: Option<u64>,
    /// An empty or new directory for everything; kept. By default a temporary one, kept only if something went
    /// wrong and no bug was planted
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Write every transaction to this file as it was seen from outside, for `seriatim check history`
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

/// Carries the check out, and prints what it found.
pub fn run(args: &BankArgs) -> Outcome {
    if args.storage == StorageKind::Memory && args.kill_every > 0 {
        note!("seriatim: a server in memory forgets everything when it is killed: give --kill-every 0 as well");
        return Ok(ExitCode::from(EXIT_USAGE));
    }
    tell(args.output, run::run(args), |report| report.failed)
}

/// Runs one client, for [`run()`].
pub fn run_client(args: &BankClientArgs) -> Outcome {
    client::run(args)?;
    Ok(ExitCode::SUCCESS)
}
