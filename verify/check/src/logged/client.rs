//! A client of `check logged`: a client of the bank that also adds to counters, exchanges coupons and outlasts its stores.

use std::thread;
use std::time::{Duration, Instant};

use seriatim_console::output::Outcome;
use seriatim_kv::{Error, StoreError};

use super::branches::Branches;
use crate::bank::accounts::{Bank, TransferId};
use crate::bank::client::{BankClientArgs, transfer};
use crate::bank::coupons::Coupons;
use crate::clients::Worker;

/// Short, because the transaction of a killed client holds up the removal of old versions.
const TIMEOUT_MS: u64 = 3_000;
/// An exchange scans every partition.
const EXCHANGE_ONE_IN: u64 = 8;

/// Arguments of a client process, which the check starts itself.
#[derive(Clone, Debug, clap::Args)]
pub struct LoggedClientArgs {
    #[command(flatten)]
    bank: BankClientArgs,
    /// The least time from one transfer to the next.
    #[arg(long)]
    pause_us: u64,
}

/// Moves money until told to quit.
pub fn run(args: &LoggedClientArgs) -> Outcome {
    let BankClientArgs { client, accounts } = &args.bank;
    super::writes::report_to_run();
    let (bank, branches, coupons) = (Bank::new(*accounts), Branches::new(), Coupons::new());
    let (mut random, mut worker) = (fastrand::Rng::with_seed(client.seed), Worker::new(client, "logged")?);
    worker.options.timeout_ms = Some(TIMEOUT_MS);
    worker.run(|worker, sequence, _| {
        let (id, next) =
            (TransferId { client: client.number, sequence }, Instant::now() + Duration::from_micros(args.pause_us));
        let done = transfer(worker, &bank, id, bank.plan(&mut random), |tx, moved| {
            branches.book(tx, moved)?;
            if sequence.is_multiple_of(EXCHANGE_ONE_IN) { coupons.exchange(tx, &mut random) } else { Ok(()) }
        });
        thread::sleep(next.saturating_duration_since(Instant::now()));
        done.or_else(|error| if is_outage(&error) { Ok(()) } else { Err(error) })
    })
}

/// Whether a server or a store that is down explains the error.
pub fn is_outage(error: &Error) -> bool {
    error.is_retryable() || matches!(error, Error::Store(StoreError::Refused { .. } | StoreError::Doubtful { .. }))
}
