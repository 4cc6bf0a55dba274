//! `seriatim replay`: an applier for atomic batches that their clients left unfinished.

use std::collections::BTreeSet;
use std::error::Error;
use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;
use seriatim_client::Client;
use seriatim_console::output::{Outcome, chain, escape};
use seriatim_core::WritePointer;
use seriatim_database::stores::{Stores, StoresArgs, stop_on_signals};
use seriatim_kv::{Db, Replayed, StoreName};
use seriatim_wire::BatchInfo;

use crate::args::CommonArgs;

/// Pause when there is no work, or the server is unreachable.
const PAUSE: Duration = Duration::from_millis(500);
/// Idle time that ends `--once`. It exceeds the time for which a new batch is reserved for its own client.
const IDLE_EXIT: Duration = Duration::from_secs(10);
/// Interval between attempts to reconnect to a store.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(10);
/// At most 1000 batches are examined for the final count of unapplied ones.
const LIST_MAX: u32 = 1_000;

#[derive(Args)]
pub struct ReplayArgs {
    #[command(flatten)]
    stores: StoresArgs,
    /// Exit after 10 s without a batch to apply, instead of waiting for more
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Default, Serialize)]
struct Report {
    committed: u64,
    /// Attempts that failed at a store.
    failed: u64,
}

/// Applies batches until a signal arrives or, with `--once`, until none is left.
pub fn run(args: &ReplayArgs) -> Outcome {
    let (stores, ended) = (args.stores.read()?, stop_on_signals()?);
    let names: BTreeSet<&StoreName> = stores.names().collect();
    let client = args.common.target.connect()?;
    let mut db = connect_stores(&stores, &client)?;
    let (mut report, mut busy_at, mut reached_at) = (Report::default(), Instant::now(), Instant::now());
    while !ended.load(Ordering::Relaxed) {
        if db.1 < names.len() && reached_at.elapsed() >= RECONNECT_INTERVAL {
            (db, reached_at) = (connect_stores(&stores, &client).unwrap_or(db), Instant::now());
        }
        let replayed = match db.0.replay() {
            Ok(replayed) => replayed,
            Err(error) if args.once => return Err(error.into()),
            Err(error) => {
                tracing::warn!("{}", escape(&chain(&error)));
                Replayed::default()
            }
        };
        report.committed += replayed.committed;
        report.failed += replayed.failed;
        if replayed != Replayed::default() {
            busy_at = Instant::now();
            continue;
        }
        if args.once && busy_at.elapsed() >= IDLE_EXIT {
            break;
        }
        thread::sleep(PAUSE);
    }
    args.common.output.print(&report, |report, out| {
        writeln!(out, "{} batches applied, {} attempts failed", report.committed, report.failed)
    })?;
    if args.once && (report.failed > 0 || db.1 < names.len()) {
        let is_left = |batch: &BatchInfo| batch.parts.iter().any(|part| names.contains(&part.store));
        let left = client.list_batches(WritePointer(0), LIST_MAX, false)?.iter().filter(|batch| is_left(batch)).count();
        if left > 0 {
            return Err(format!("{left} batches for these stores are still pending: see `seriatim batch ls`").into());
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// A database over the reachable stores, and their number. Only batches for the other stores have to wait.
fn connect_stores(stores: &Stores, client: &Client) -> Result<(Db, usize), Box<dyn Error>> {
    let (mut reached, mut failed) = (Vec::new(), None);
    for store in stores.connect_each(seriatim_kv::AnyStore::connect) {
        match store {
            Ok(store) => reached.push(store),
            Err(why) => {
                tracing::warn!("{why}");
                failed = Some(why);
            }
        }
    }
    match failed {
        Some(why) if reached.is_empty() => Err(why.into()),
        _ => {
            let count = reached.len();
            Ok((stores.open_with(reached, client.clone()), count))
        }
    }
}
