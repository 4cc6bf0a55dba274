//! `seriatim check shards`: transfers money in a store of one's own, the example `seriatim-redis-store`, while its Redis servers,
//! the sequencer, the clients and the applier are killed in turn.
//!
//! ```text
//!  clients ──▶ sequencer             a transfer is an ordinary transaction, or an atomic batch
//!     └─────▶ redis ×3 ◀── applier   that the applier finishes if its client dies or is late
//!  an auditor adds up all balances and counts coupons, snapshot by snapshot
//!  a cleaner removes obsolete versions
//! ```
//! At the end, every acknowledged transfer must be in the ledger and the balances must match the ledger, which shows
//! that each transfer was applied exactly once.
//!
//! | file | job |
//! |---|---|
//! | `bank.rs` | the keys, the transfers and the audits |
//! | `client.rs` | the programs of the child processes |
//! | `processes.rs` | starts and kills those processes and the servers |

mod bank;
pub mod client;
mod processes;

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde::Serialize;
use seriatim_console::output::Outcome;
use seriatim_core::WritePointer;
use seriatim_redis_store::Store;

use self::bank::{ShardedBank, without_expiry};
use self::processes::Processes;
use crate::bank::accounts::ACCOUNTS_MIN;
use crate::error::{CheckError, asking};
use crate::harness::report::{usage_error, write_counts};
use crate::harness::server::StorageKind;
use crate::harness::threads::SetOnDrop;
use crate::harness::{self, Harness, HarnessArgs, Requirements};

/// Timeout for all batches to be applied.
const TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(20);
/// Interval between garbage collection passes.
const CLEAN_EVERY: Duration = Duration::from_millis(500);
/// Server flags that allow early garbage collection. The write delay covers the late clients; the time for which an
/// applier may write is not a server setting.
const SERVER_FLAGS: &[&str] = &["--snapshot-age-secs", "2", "--write-delay-secs", "13"];

/// Arguments of the check.
#[derive(Clone, Debug, clap::Args)]
pub struct ShardsArgs {
    /// Number of Redis servers to shard the accounts over
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=16))]
    shards: u8,
    /// Accounts in the bank
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = clap::value_parser!(u32).range(i64::from(ACCOUNTS_MIN)..=100_000))]
    accounts: u32,
    /// Number of concurrent client processes
    #[arg(long, value_name = "N", default_value_t = 6, value_parser = clap::value_parser!(u32).range(1..=64))]
    clients: u32,
    /// Commit every transfer as an ordinary transaction. Old versions are then removed within seconds
    #[arg(long)]
    no_batches: bool,
    /// Duration of the run, in seconds
    #[arg(long, value_name = "SECS", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    secs: u64,
    /// Seconds between kills
    #[arg(long, value_name = "SECS", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    kill_every: u64,
    /// What is killed, in turn
    #[arg(long, value_enum, value_delimiter = ',', default_value = "store,applier,clients,sequencer")]
    victims: Vec<Victim>,
    /// Storage for the sequencer's log
    #[arg(long, value_enum, default_value_t = StorageKind::Disk)]
    storage: StorageKind,
    #[command(flatten)]
    harness: HarnessArgs,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Victim {
    /// One of the Redis servers
    Store,
    /// The process that finishes abandoned batches
    Applier,
    /// Half of the clients; a further client dies between its writes and its commit
    Clients,
    /// The sequencer, right after a snapshot has shown a new commit
    Sequencer,
}

/// Results of the run. Field names are stable JSON keys.
#[derive(Default, Serialize)]
struct Results {
    /// Transfers acknowledged to clients.
    acknowledged: u64,
    /// Transfers in the ledger, including those whose client died before the reply.
    transfers: u64,
    /// Snapshots in which all balances were added up.
    audits: u64,
    stores_killed: u64,
    appliers_killed: u64,
    clients_killed: u64,
    sequencer_killed: u64,
    /// Obsolete versions removed. With batches it is zero for the first 45 s, during which a batch may still be applied again.
    cleaned: u64,
    /// Batches still unapplied after the last kill.
    left: u64,
}

/// Runs the check and prints its report.
pub fn run(args: &ShardsArgs) -> Outcome {
    if args.storage == StorageKind::Memory {
        return usage_error("--storage memory loses all data when the server is killed; use --storage disk or lossy");
    }
    let requirements = Requirements { arguments: SERVER_FLAGS, storage: args.storage, ..Requirements::SERVER };
    harness::run("shards", &args.harness, requirements, |harness| check(args, harness))
}

fn check(args: &ShardsArgs, harness: &Harness) -> Result<Results, CheckError> {
    let mut processes = Processes::with_shards(args, harness)?;
    let (client, bank, violations) = (harness.connect()?, ShardedBank::new(args.accounts), &harness.violations);
    let store = client::open(client.clone(), &processes.named_shards()).map_err(asking("open the store"))?;
    bank.open(&client, &store).map_err(asking("open the accounts"))?;
    processes.start_applier_and_clients()?;
    let (is_over, mut audits, mut cleaned) = (AtomicBool::new(false), 0, 0);
    let mut results = Results::default();
    // The auditor and the cleaner ignore errors, which a store or a sequencer that is down causes.
    thread::scope(|scope| {
        let _over = SetOnDrop(&is_over);
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                let audit = |snapshot| bank.audit(&store, &snapshot, violations).is_ok();
                audits += u64::from(client.snapshot().is_ok_and(audit));
                thread::sleep(PAUSE);
            }
        });
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                cleaned += store.clean().unwrap_or(0) as u64;
                thread::sleep(CLEAN_EVERY);
            }
        });
        kill_in_turn(args, harness, &store, &mut processes, &mut results)
    })?;
    (results.audits, results.cleaned) = (audits, cleaned);
    let acknowledged = processes.end_clients()?;
    results.left = apply_remaining(harness, &store)?;
    // The cleaner has stopped, so the last audit may take its time.
    let snapshot = without_expiry(&harness.connect()?.snapshot()?)?;
    bank.audit(&store, &snapshot, violations).map_err(asking("make the last audit"))?;
    results.acknowledged = acknowledged.len() as u64;
    results.transfers =
        bank.verify_ledger(&store, &snapshot, &acknowledged, violations).map_err(asking("read the ledger"))?;
    if violations.count() == 0 && (results.acknowledged == 0 || results.audits == 0) {
        return Err(CheckError::Inconclusive("no transfer was acknowledged, or no audit completed"));
    }
    Ok(results)
}

fn kill_in_turn(
    args: &ShardsArgs,
    harness: &Harness,
    store: &Store,
    processes: &mut Processes<'_>,
    results: &mut Results,
) -> Result<(), CheckError> {
    let (end, every) = (Instant::now() + Duration::from_secs(args.secs), Duration::from_secs(args.kill_every));
    let mut due = Instant::now() + every;
    for victim in args.victims.iter().cycle() {
        harness.wait(due.min(end).saturating_duration_since(Instant::now()))?;
        if Instant::now() >= end {
            break;
        }
        due += every;
        match victim {
            Victim::Store => processes.restart_a_shard().map(|()| results.stores_killed += 1)?,
            Victim::Applier => processes.restart_applier().map(|()| results.appliers_killed += 1)?,
            Victim::Clients => results.clients_killed += processes.restart_prompt_clients()?,
            Victim::Sequencer => processes.restart_sequencer(store).map(|()| results.sequencer_killed += 1)?,
        }
    }
    Ok(())
}

/// Waits until all remaining batches are applied. Returns how many there were.
fn apply_remaining(harness: &Harness, store: &Store) -> Result<u64, CheckError> {
    let client = harness.connect()?;
    let left = || client.list_batches(WritePointer(0), 1_000, false).map(|batches| batches.len() as u64);
    let at_first = left()?;
    let all_applied = harness.holds_within(TIMEOUT, PAUSE, || {
        // This runs beside the applier's process, which must do no harm.
        let _ = store.apply_abandoned_batches();
        Ok(left()? == 0)
    })?;
    if !all_applied {
        harness.violations.add("some atomic batches were recorded but never applied");
    }
    Ok(at_first)
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_counts(
            f,
            [
                ("transfers acknowledged", self.acknowledged),
                ("transfers in the ledger", self.transfers),
                ("snapshots audited", self.audits),
                ("Redis servers killed", self.stores_killed),
                ("appliers killed", self.appliers_killed),
                ("clients killed", self.clients_killed),
                ("sequencer killed", self.sequencer_killed),
                ("obsolete versions removed", self.cleaned),
                ("batches applied after the last kill", self.left),
            ],
        )
    }
}
