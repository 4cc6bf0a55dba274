//! `seriatim check hot`: verifies counters and the queues of hot keys.
//!
//! 1. **Counters** (`counters`). Callers transfer between a few counters by adds, while others write them, cleaners fold them,
//!    and the server and the store are killed. Each value that anyone has read must equal a serial replay of the commits in
//!    its snapshot (`ledger`), and the history must have no anomaly (`history`).
//! 2. **Queue** (`queue`). Callers update one key, while the first in its queue hangs or dies. The queue must move on.
//!
//! All clients are threads of this process. The store is killed only if it is a process of its own.

mod commits;
mod counters;
mod folds;
mod history;
mod ledger;
mod queue;

use std::fmt;
use std::sync::Arc;

use serde::Serialize;
use seriatim_kv::store::partitions::Store;
use seriatim_kv::{Db, Durability, FjallStore, MemoryStore, StoreError};

use crate::error::{CheckError, running};
use crate::harness::stores::{Postgres, redis_failed, redis_store, start_redis};
use crate::harness::{self, Harness, HarnessArgs, Requirements};
use seriatim_console::output::Outcome;

/// Server flags that allow early folds, and serve the metrics.
const SERVER_FLAGS: &[&str] = &["--snapshot-age-secs", "1", "--admin", "127.0.0.1:0"];

/// Arguments of the check.
#[derive(Clone, Debug, clap::Args)]
pub struct HotArgs {
    /// Store for the counters
    #[arg(long, value_enum, default_value_t)]
    store: StoreKind,
    /// Number of threads that add to the counters
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=128))]
    callers: u16,
    /// Seconds of adds; longer if there are too few folds or plain writes by then
    #[arg(long, value_name = "SECS", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=600))]
    secs: u64,
    /// Seconds between server kills. No fold is possible for the first 2 s after a start
    #[arg(long, value_name = "SECS", default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=600))]
    kill_every: u64,
    #[command(flatten)]
    harness: HarnessArgs,
}

#[derive(Clone, Copy, Debug, Default, clap::ValueEnum)]
enum StoreKind {
    /// In memory
    #[default]
    Memory,
    /// An LSM tree on disk, in this process
    Fjall,
    /// A Redis server that the check starts; needs redis-server
    Redis,
    /// A PostgreSQL server that the check starts; needs initdb and postgres
    Postgres,
}

/// Kills a store's process and starts it again.
type Restart<'a> = &'a mut dyn FnMut() -> Result<(), CheckError>;

/// Results of the run. Field names are stable JSON keys.
#[derive(Serialize)]
struct Results {
    #[serde(flatten)]
    counters: counters::Results,
    #[serde(flatten)]
    queue: queue::Results,
}

/// Runs the check and prints its report.
pub fn run(args: &HotArgs) -> Outcome {
    let requirements = Requirements { arguments: SERVER_FLAGS, ..Requirements::SERVER };
    harness::run("hot", &args.harness, requirements, |harness| {
        let directory = harness.directory.join("store");
        match args.store {
            StoreKind::Memory => check(args, harness, Ok(MemoryStore::new()), None),
            // It lives as long as the check, so it need not sync.
            StoreKind::Fjall => check(args, harness, FjallStore::open(directory, Durability::Process), None),
            StoreKind::Redis => {
                let mut server = start_redis(&directory)?;
                check(args, harness, redis_store(&server), Some(&mut || server.restart().map_err(redis_failed)))
            }
            StoreKind::Postgres => {
                let server = Postgres::start(&harness.directory.join("postgres.log"))?;
                check(args, harness, server.store(), Some(&mut || server.restart()))
            }
        }
    })
}

fn check<S: Store>(
    args: &HotArgs,
    harness: &Harness,
    store: Result<S, StoreError>,
    restart_store: Option<Restart<'_>>,
) -> Result<Results, CheckError> {
    let store = Arc::new(
        store.map_err(|error| CheckError::Database { doing: "open the store", source: Box::new(error.into()) })?,
    );
    if let Some(bug) = harness.bug {
        bug.inject_into_databases();
    }
    Db::new(store.clone(), harness.connect()?).init_logged().map_err(running("create the database"))?;
    let counters = counters::check(args, harness, &store, restart_store)?;
    Ok(Results { counters, queue: queue::check(harness, store)? })
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.counters, self.queue)
    }
}
