//! A client of `check logged`: a client of the bank that also adds to counters, exchanges coupons and outlasts its stores.

use std::thread;
use std::time::{Duration, Instant};

use seriatim_console::output::Outcome;
use seriatim_kv::{Error, StoreError};

use super::branches::Branches;
use super::extended;
use crate::bank::accounts::{Bank, TransferId};
use crate::bank::client::{BankClientArgs, transfer};
use crate::bank::coupons::Coupons;
use crate::clients::Worker;

/// Short, because the transaction of a killed client holds up the removal of old versions.
const TIMEOUT_MS: u64 = 3_000;
/// An exchange scans every partition.
const EXCHANGE_ONE_IN: u64 = 8;
/// With `--extended-calls`, the transactions with such calls after each transfer.
const EXTENDED_PER_TRANSFER: u32 = 3;

/// Arguments of a client process, which the check starts itself.
#[derive(Clone, Debug, clap::Args)]
pub struct LoggedClientArgs {
    #[command(flatten)]
    bank: BankClientArgs,
    /// The least time from one transfer to the next.
    #[arg(long)]
    pause_us: u64,
    /// Also use ranges, drops and expiry.
    #[arg(long)]
    extended_calls: bool,
}

/// Moves money until told to quit.
pub fn run(args: &LoggedClientArgs) -> Outcome {
    let BankClientArgs { client, accounts } = &args.bank;
    super::writes::report_to_run();
    let (bank, branches, coupons) = (Bank::new(*accounts), Branches::new(), Coupons::new());
    let (mut random, mut worker) = (fastrand::Rng::with_seed(client.seed), Worker::new(client, "logged")?);
    worker.options.timeout_ms = Some(TIMEOUT_MS);
    if args.extended_calls && client.number.is_multiple_of(3) {
        // The tables are small, so a client with a cache soon stops scanning the stores.
        worker.db.set_cache_bytes(0);
    }
    worker.run(|worker, sequence, _| {
        let (id, next) =
            (TransferId { client: client.number, sequence }, Instant::now() + Duration::from_micros(args.pause_us));
        let mut done = transfer(worker, &bank, id, bank.plan(&mut random), |tx, moved| {
            branches.book(tx, moved)?;
            if sequence.is_multiple_of(EXCHANGE_ONE_IN) { coupons.exchange(tx, &mut random) } else { Ok(()) }
        });
        if args.extended_calls && done.is_ok() {
            done = (0..EXTENDED_PER_TRANSFER).try_for_each(|_| extended::work::run_one(worker, &mut random));
        }
        thread::sleep(next.saturating_duration_since(Instant::now()));
        done.or_else(|error| if is_outage(&error) { Ok(()) } else { Err(error) })
    })
}

/// Whether a server or a store that is down explains the error.
pub fn is_outage(error: &Error) -> bool {
    error.is_retryable() || matches!(error, Error::Store(StoreError::Refused { .. } | StoreError::Doubtful { .. }))
}
