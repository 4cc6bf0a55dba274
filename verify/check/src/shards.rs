//! `seriatim check shards`: transfers money between accounts sharded over three Redis servers, while those servers, the
//! sequencer, the clients and the applier are killed in turn.
//!
//! ```text
//!  clients ──▶ sequencer        each transfer is logged as an atomic batch,
//!     └─────▶ redis ×3 ◀── replay     and applied by its client, or by `seriatim replay` if that dies
//!  an auditor adds up all balances and counts coupons, snapshot by snapshot
//!  a cleaner removes obsolete versions
//! ```
//! Half of the clients sometimes delay their writes until after an applier has applied the same batch.
//! At the end, every acknowledged transfer must be in the ledger and the balances must match the ledger, which shows
//! that each transfer was applied exactly once.

mod late;

use std::collections::HashMap;
use std::fmt;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde::Serialize;
use seriatim_client::ClientOptions;
use seriatim_core::WritePointer;
use seriatim_kit::{Process, Redis};
use seriatim_kv::{AnyStore, Db, Durability, Error, RedisStore, RunOptions, StoreName, Tx};

use self::late::LateStore;
use crate::bank::accounts::{ACCOUNTS_MIN, Bank, TransferId};
use crate::bank::coupons::Coupons;
use crate::error::{CheckError, doing, running};
use crate::harness::child_process;
use crate::harness::report::{Violations, write_counts};
use crate::harness::server::{connect, open_log};
use crate::harness::stores::{redis_failed, start_redis};
use crate::harness::threads::SetOnDrop;
use crate::harness::{self, Harness, HarnessArgs, Requirements};
use seriatim_console::output::Outcome;

/// Timeout for all batches to be applied.
const TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(20);
/// Interval between garbage collection passes.
const CLEAN_EVERY: Duration = Duration::from_millis(500);
/// Server flags that allow early garbage collection. The write delay covers the late clients; the time for which an
/// applier may write is not a server setting.
const SERVER_FLAGS: &[&str] = &["--snapshot-age-secs", "2", "--write-delay-secs", "13"];
/// Transaction timeout. It is short because the transaction of a killed client blocks garbage collection.
const TIMEOUT_MS: u64 = 5_000;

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
    /// Duration of the run, in seconds
    #[arg(long, value_name = "SECS", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    secs: u64,
    /// Seconds between kills
    #[arg(long, value_name = "SECS", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    kill_every: u64,
    #[command(flatten)]
    harness: HarnessArgs,
}

/// Arguments of a client process, which the check starts itself.
#[derive(Clone, Debug, clap::Args)]
pub struct ShardsClientArgs {
    /// The sequencer.
    #[arg(long)]
    addr: String,
    /// The stores.
    #[arg(long)]
    store: Vec<String>,
    /// Client number, unique within a run.
    #[arg(long)]
    number: u32,
    /// Accounts in the bank.
    #[arg(long)]
    accounts: u32,
    /// Random seed.
    #[arg(long)]
    seed: u64,
    /// Delay some writes.
    #[arg(long)]
    late: bool,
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
    /// Obsolete versions removed. Zero for the first 45 s, during which a batch may still be applied again.
    cleaned: u64,
    /// Batches still unapplied after the last kill.
    left: u64,
}

/// Runs the check and prints its report.
pub fn run(args: &ShardsArgs) -> Outcome {
    let requirements = Requirements { arguments: SERVER_FLAGS, ..Requirements::SERVER };
    harness::run("shards", &args.harness, requirements, |harness| check(args, harness))
}

/// The processes that the check kills.
struct Processes<'s> {
    harness: &'s Harness,
    shards: Vec<Redis>,
    applier: Option<Process>,
    clients: Vec<Process>,
    /// Clients that were ever started.
    started: u32,
    accounts: u32,
    random: fastrand::Rng,
}

impl Processes<'_> {
    fn named(&self) -> Vec<String> {
        self.shards.iter().enumerate().map(|(number, shard)| format!("shard-{number}={}", shard.address())).collect()
    }

    fn db(&self) -> Result<Db, CheckError> {
        open(self.harness.servers.addresses(), &self.named(), None)
    }

    fn start_applier(&mut self) -> Result<(), CheckError> {
        // The applier exits if a store or the sequencer is down at its start; it is then started again.
        self.applier = None;
        self.applier = Some(self.child("applier.log", "replay")?);
        Ok(())
    }

    fn start_client(&mut self, late: bool) -> Result<Process, CheckError> {
        self.started += 1;
        let (number, seed, late) = (self.started, self.random.u64(..), if late { " --late" } else { "" });
        let line = format!("check shards-client --number {number} --seed {seed} --accounts {}{late}", self.accounts);
        self.child(&format!("client-{number}"), &line)
    }

    /// Starts a child that gets the sequencer and the stores, with its standard output in `file`.
    fn child(&self, file: &str, line: &str) -> Result<Process, CheckError> {
        let said = open_log(&self.harness.directory.join(file))?;
        let errors = open_log(&self.harness.directory.join("children.log"))?;
        let started = child_process::start(|command| {
            command.args(line.split(' ')).args(["--addr", self.harness.servers.addresses()]);
            command.args(self.named().iter().flat_map(|store| ["--store", store])).stdout(said).stderr(errors)
        });
        started.map_err(doing("start a child"))
    }
}

fn check(args: &ShardsArgs, harness: &Harness) -> Result<Results, CheckError> {
    let shards = (0..args.shards).map(|number| start_redis(&harness.directory.join(format!("shard-{number}"))));
    let mut processes = Processes {
        harness,
        shards: shards.collect::<Result<_, _>>()?,
        applier: None,
        clients: Vec::new(),
        started: 0,
        accounts: args.accounts,
        random: harness.random(),
    };
    let (bank, coupons, db) = (Bank::new(args.accounts), Coupons::new(), processes.db()?);
    bank.open(&db).and_then(|_| coupons.issue(&db, &mut processes.random)).map_err(running("open the accounts"))?;
    processes.start_applier()?;
    for index in 0..args.clients {
        let client = processes.start_client(index < args.clients / 2)?;
        processes.clients.push(client);
    }
    let (over, mut audits, mut cleaned) = (AtomicBool::new(false), 0, 0);
    let mut results = Results::default();
    thread::scope(|scope| {
        let _over = SetOnDrop(&over);
        scope.spawn(|| {
            while !over.load(Ordering::Relaxed) {
                match audit(&bank, &coupons, &db, &harness.violations) {
                    Ok(()) => audits += 1,
                    // A store or the sequencer is down.
                    Err(_) => thread::sleep(PAUSE),
                }
            }
        });
        scope.spawn(|| {
            let name = StoreName::new("shards").expect("a short name");
            while !over.load(Ordering::Relaxed) {
                // After an error, the next pass catches up.
                cleaned += db.clean(&name).map_or(0, |cleaned| cleaned.outdated);
                thread::sleep(CLEAN_EVERY);
            }
        });
        kill_in_turn(args, &mut processes, &mut results)
    })?;
    (results.audits, results.cleaned) = (audits, cleaned);
    processes.clients.clear();
    results.left = apply_remaining(harness, &db)?;
    verify_ledger(&processes, &bank, &db, &mut results)?;
    if results.acknowledged == 0 || results.audits == 0 {
        return Err(CheckError::Inconclusive("no transfer was acknowledged, or no audit completed"));
    }
    Ok(results)
}

fn kill_in_turn(args: &ShardsArgs, processes: &mut Processes<'_>, results: &mut Results) -> Result<(), CheckError> {
    let (end, every) = (Instant::now() + Duration::from_secs(args.secs), Duration::from_secs(args.kill_every));
    let (mut due, mut turn) = (Instant::now() + every, 0);
    while Instant::now() < end {
        processes.harness.check_interrupted()?;
        thread::sleep(PAUSE);
        if processes.applier.as_mut().is_none_or(|applier| applier.try_wait().is_ok_and(|ended| ended.is_some())) {
            processes.start_applier()?;
        }
        if Instant::now() < due {
            continue;
        }
        due += every;
        match turn % 4 {
            0 => {
                let victim = processes.random.usize(..processes.shards.len());
                processes.shards[victim].restart().map_err(redis_failed)?;
                results.stores_killed += 1;
            }
            1 => {
                processes.start_applier()?;
                results.appliers_killed += 1;
            }
            2 => {
                // Kill them all at once, to catch more batches that are logged but not applied. Spare the late clients,
                // or their delayed writes would never happen.
                let first = processes.clients.len() / 2;
                results.clients_killed += (processes.clients.len() - first) as u64;
                for index in first..processes.clients.len() {
                    processes.clients[index].end();
                    processes.clients[index] = processes.start_client(false)?;
                }
            }
            _ => {
                processes.harness.kill_and_restart()?;
                results.sequencer_killed += 1;
            }
        }
        turn += 1;
    }
    Ok(())
}

/// Waits until all remaining batches are applied. Returns how many there were.
fn apply_remaining(harness: &Harness, db: &Db) -> Result<u64, CheckError> {
    let client = harness.connect()?;
    let left = || client.list_batches(WritePointer(0), 1_000, false).map(|batches| batches.len() as u64);
    let at_first = left()?;
    let all_applied = harness.holds_within(TIMEOUT, PAUSE, || {
        // Safe to run concurrently with the applier process.
        let _ = db.replay();
        Ok(left()? == 0)
    })?;
    if !all_applied {
        harness.violations.add("some atomic batches were logged but never applied");
    }
    Ok(at_first)
}

fn verify_ledger(processes: &Processes<'_>, bank: &Bank, db: &Db, results: &mut Results) -> Result<(), CheckError> {
    let failed = |source: Error| CheckError::Database { doing: "read the bank", source };
    let (view, violations) = (db.snapshot().map_err(failed)?, &processes.harness.violations);
    let ledger = bank.transfers(&view).map_err(failed)?;
    let mut due = bank.balances_after(&ledger);
    for (account, balance, _) in bank.balances(&view).map_err(failed)? {
        let due = due.remove(&account).unwrap_or_default();
        if due != i128::from(balance) {
            violations.add(format!("account {account} holds {balance}, but the ledger implies {due}"));
        }
    }
    due.keys().for_each(|account| violations.add(format!("account {account} is gone")));
    let ledger: HashMap<TransferId, WritePointer> = ledger.into_iter().map(|(id, _, tx)| (id, tx)).collect();
    results.transfers = ledger.len() as u64;
    for client in 1..=processes.started {
        for (sequence, tx) in read_acknowledged(&processes.harness.directory.join(format!("client-{client}")))? {
            results.acknowledged += 1;
            if ledger.get(&TransferId { client, sequence }) != Some(&tx) {
                violations.add(format!("transfer {sequence} of client {client} was acknowledged as {tx}, and is lost"));
            }
        }
    }
    Ok(())
}

/// Checks a new snapshot.
fn audit(bank: &Bank, coupons: &Coupons, db: &Db, violations: &Violations) -> Result<(), Error> {
    let view = db.snapshot()?;
    let sum: u64 = bank.balances(&view)?.iter().map(|(_, balance, _)| balance).sum();
    if sum != bank.total() {
        violations.add(format!("the balances in a snapshot sum to {sum}, expected {}", bank.total()));
    }
    coupons.miscounted(&view).map(|wrong| wrong.into_iter().for_each(|text| violations.add(text)))
}

/// Reads a client's acknowledged transfers, one per line. The last line may be truncated.
fn read_acknowledged(file: &Path) -> Result<Vec<(u64, WritePointer)>, CheckError> {
    let text = std::fs::read_to_string(file).map_err(doing("read a client's acknowledgements"))?;
    let lines = text.lines().filter_map(|line| line.strip_suffix('.')?.split_once(' '));
    Ok(lines.filter_map(|(sequence, tx)| Some((sequence.parse().ok()?, WritePointer(tx.parse().ok()?)))).collect())
}

/// Opens the database. With `late`, a random seed, some writes are delayed.
fn open(addresses: &str, stores: &[String], late: Option<u64>) -> Result<Db, CheckError> {
    let client = connect(addresses, ClientOptions::default())?;
    let store = |store: &String| {
        let (name, address) = store.split_once('=').expect("the check passes NAME=URL");
        let name = seriatim_kv::StoreName::new(name).expect("the check passes valid names");
        let store = RedisStore::connect(address, Durability::Sync)
            .map_err(|error| CheckError::Database { doing: "reach a store", source: error.into() })?;
        let store: AnyStore = match late {
            Some(seed) => LateStore::new(store, seed).into(),
            None => store.into(),
        };
        Ok((name, store))
    };
    Ok(Db::sharded(stores.iter().map(store).collect::<Result<Vec<_>, CheckError>>()?, client))
}

/// Moves money until it is killed.
pub fn run_client(args: &ShardsClientArgs) -> Outcome {
    let mut random = fastrand::Rng::with_seed(args.seed);
    let (bank, coupons, mut out) = (Bank::new(args.accounts), Coupons::new(), std::io::stdout().lock());
    let options = RunOptions { recorded: true, timeout_ms: Some(TIMEOUT_MS), ..RunOptions::default() };
    let db = loop {
        match open(&args.addr, &args.store, args.late.then_some(args.seed)) {
            Ok(db) => break db,
            // A store is being started.
            Err(CheckError::Database { .. }) => thread::sleep(PAUSE),
            Err(error) => return Err(error.into()),
        }
    };
    for sequence in 0.. {
        let (id, plan) = (TransferId { client: args.number, sequence }, bank.plan(&mut random));
        let transfer = |tx: &mut Tx<'_>| {
            bank.transfer(tx, id, plan)?;
            coupons.exchange(tx, &mut random)
        };
        match db.run_with(options, transfer) {
            Ok(done) => writeln!(out, "{sequence} {}.", done.tx.0)?,
            Err(_) => thread::sleep(PAUSE),
        }
    }
    Ok(ExitCode::SUCCESS)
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
