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

mod coupons;
mod late;

use std::collections::HashMap;
use std::fmt;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde::Serialize;
use seriatim_client::ClientOptions;
use seriatim_core::WritePointer;
use seriatim_kv::{AnyStore, Db, Durability, Error, RedisStore, RunOptions, StoreError, StoreName, Tx};

use self::coupons::Coupons;
use self::late::LateStore;
use crate::bank::accounts::{ACCOUNTS_MIN, Bank, OPENING_BALANCE, TransferId};
use crate::error::{CheckError, doing};
use crate::harness::child_process::{Confined, Owned};
use crate::harness::report::{Contradictions, write_counts};
use crate::harness::server::{connect, open_log};
use crate::harness::threads::RaiseOnDrop;
use crate::harness::{self, Needs, Stage, StageArgs};
use seriatim_console::output::Outcome;

/// Name of both the program and its Debian package.
const REDIS: &str = "redis-server";
/// Timeout for a store to start, and for all batches to be applied.
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(20);
/// Interval between garbage collection passes.
const CLEAN_EVERY: Duration = Duration::from_millis(500);
/// Server flags that allow early garbage collection. The write delay covers the late clients; the time for which an
/// applier may write is not a server setting.
const SOON: &[&str] = &["--snapshot-age-secs", "2", "--write-delay-secs", "13"];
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
    stage: StageArgs,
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
struct Found {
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
    let needs = Needs { arguments: SOON, ..Needs::SERVER };
    harness::run("shards", &args.stage, needs, |stage, against| check(args, stage, against))
}

/// One Redis server, across restarts.
struct Shard {
    directory: PathBuf,
    process: Option<Owned>,
}

impl Shard {
    fn start(directory: PathBuf) -> Result<Shard, CheckError> {
        fs::create_dir(&directory).map_err(doing("create a directory for a store"))?;
        let mut shard = Shard { directory, process: None };
        shard.restart()?;
        Ok(shard)
    }

    /// Kills it, if it runs, and starts it again on the same data.
    fn restart(&mut self) -> Result<(), CheckError> {
        self.process = None;
        let (words, errors) = (self.log()?, self.log()?);
        let directory = self.directory.to_string_lossy();
        // Sync the append-only file before each reply, and take no RDB snapshots.
        let settings =
            ["--port", "0", "--unixsocket", "socket", "--dir", &directory, "--save", "", "--appendonly", "yes"];
        let settings = settings.into_iter().chain(["--appendfsync", "always"]);
        let confined = Confined { program: Some(REDIS), ..Confined::default() };
        let started = Owned::start_confined(confined, settings, |command| command.stdout(words).stderr(errors));
        self.process = Some(started.map_err(doing("start redis-server"))?);
        let give_up = Instant::now() + PATIENCE;
        while self.store().is_err() {
            if Instant::now() >= give_up {
                return Err(CheckError::Nothing(
                    "a Redis server does not answer: is the package redis-server installed?",
                ));
            }
            thread::sleep(PAUSE);
        }
        Ok(())
    }

    fn log(&self) -> Result<File, CheckError> {
        open_log(&self.directory.join("log"))
    }

    fn address(&self) -> String {
        format!("redis+unix://{}", self.directory.join("socket").display())
    }

    fn store(&self) -> Result<RedisStore, StoreError> {
        RedisStore::connect(&self.address(), Durability::Sync)
    }
}

/// The processes that the check kills.
struct Cast<'s> {
    stage: &'s Stage,
    shards: Vec<Shard>,
    applier: Option<Owned>,
    clients: Vec<Owned>,
    /// Clients that were ever started.
    started: u32,
    accounts: u32,
    random: fastrand::Rng,
}

impl Cast<'_> {
    fn named(&self) -> Vec<String> {
        self.shards.iter().enumerate().map(|(number, shard)| format!("shard-{number}={}", shard.address())).collect()
    }

    fn db(&self) -> Result<Db, CheckError> {
        open(self.stage.servers.addresses(), &self.named(), None)
    }

    fn start_applier(&mut self) -> Result<(), CheckError> {
        let mut arguments = vec!["replay".to_owned(), "--addr".into(), self.stage.servers.addresses().into()];
        self.named().into_iter().for_each(|store| arguments.extend(["--store".into(), store]));
        // The applier exits if a store or the sequencer is down at its start; it is then started again.
        self.applier = None;
        self.applier = Some(self.child("applier.log", arguments)?);
        Ok(())
    }

    fn start_client(&mut self, late: bool) -> Result<Owned, CheckError> {
        self.started += 1;
        let (number, seed) = (self.started.to_string(), self.random.u64(..).to_string());
        let mut arguments: Vec<String> =
            ["check", "shards-client", "--number", &number, "--seed", &seed].map(str::to_owned).into();
        arguments.extend(["--accounts".into(), self.accounts.to_string()]);
        arguments.extend(["--addr".into(), self.stage.servers.addresses().into()]);
        self.named().into_iter().for_each(|store| arguments.extend(["--store".into(), store]));
        arguments.extend(late.then(|| "--late".into()));
        self.child(&format!("client-{number}"), arguments)
    }

    /// Starts a child with its standard output in `file`.
    fn child(&self, file: &str, arguments: Vec<String>) -> Result<Owned, CheckError> {
        let said = open_log(&self.stage.directory.join(file))?;
        let errors = open_log(&self.stage.directory.join("children.log"))?;
        Owned::start(arguments, |command| command.stdout(said).stderr(errors)).map_err(doing("start a child"))
    }
}

fn check(args: &ShardsArgs, stage: &Stage, against: &mut Contradictions) -> Result<Found, CheckError> {
    let shards = (0..args.shards).map(|number| Shard::start(stage.directory.join(format!("shard-{number}"))));
    let mut cast = Cast {
        stage,
        shards: shards.collect::<Result<_, _>>()?,
        applier: None,
        clients: Vec::new(),
        started: 0,
        accounts: args.accounts,
        random: fastrand::Rng::with_seed(stage.seed),
    };
    let (bank, coupons, db) = (Bank::new(args.accounts), Coupons::new(), cast.db()?);
    let opened = bank.open(&db).and_then(|_| coupons.issue(&db, &mut cast.random));
    opened.map_err(|source| CheckError::Database { doing: "open the accounts", source })?;
    cast.start_applier()?;
    for place in 0..args.clients {
        let client = cast.start_client(place < args.clients / 2)?;
        cast.clients.push(client);
    }
    let (over, wrong) = (AtomicBool::new(false), std::sync::Mutex::new(Vec::new()));
    let (audits, removed) = (AtomicU64::new(0), AtomicU64::new(0));
    let mut found = Found::default();
    thread::scope(|scope| {
        let _over = RaiseOnDrop(&over);
        scope.spawn(|| {
            while !over.load(Ordering::Relaxed) {
                match audit(&bank, &coupons, &db) {
                    Ok(seen) => {
                        audits.fetch_add(1, Ordering::Relaxed);
                        wrong.lock().expect("the lock is not poisoned").extend(seen);
                    }
                    // A store or the sequencer is down.
                    Err(_) => thread::sleep(PAUSE),
                }
            }
        });
        scope.spawn(|| {
            let name = StoreName::new("shards").expect("a short name");
            while !over.load(Ordering::Relaxed) {
                // After an error, the next pass catches up.
                let outdated = db.clean(&name).map_or(0, |cleaned| cleaned.outdated);
                removed.fetch_add(outdated, Ordering::Relaxed);
                thread::sleep(CLEAN_EVERY);
            }
        });
        kill_in_turn(args, &mut cast, &mut found)
    })?;
    (found.audits, found.cleaned) = (audits.into_inner(), removed.into_inner());
    wrong.into_inner().expect("the lock is not poisoned").into_iter().for_each(|words| against.add(|| words));
    cast.clients.clear();
    apply_what_is_left(&cast, &db, &mut found, against)?;
    hold_against_the_ledger(&cast, &bank, &db, &mut found, against)?;
    if found.acknowledged == 0 || found.audits == 0 {
        return Err(CheckError::Nothing("no transfer was acknowledged, or no audit completed"));
    }
    Ok(found)
}

fn kill_in_turn(args: &ShardsArgs, cast: &mut Cast<'_>, found: &mut Found) -> Result<(), CheckError> {
    let (end, every) = (Instant::now() + Duration::from_secs(args.secs), Duration::from_secs(args.kill_every));
    let (mut due, mut turn) = (Instant::now() + every, 0);
    while Instant::now() < end {
        cast.stage.go_on()?;
        thread::sleep(PAUSE);
        if cast.applier.as_mut().is_none_or(|applier| applier.ended().is_ok_and(|ended| ended.is_some())) {
            cast.start_applier()?;
        }
        if Instant::now() < due {
            continue;
        }
        due += every;
        match turn % 4 {
            0 => {
                let victim = cast.random.usize(..cast.shards.len());
                cast.shards[victim].restart()?;
                found.stores_killed += 1;
            }
            1 => {
                cast.start_applier()?;
                found.appliers_killed += 1;
            }
            2 => {
                // Kill them all at once, to catch more batches that are logged but not applied. Spare the late clients,
                // or their delayed writes would never happen.
                let first = cast.clients.len() / 2;
                found.clients_killed += (cast.clients.len() - first) as u64;
                for place in first..cast.clients.len() {
                    cast.clients[place].kill();
                    cast.clients[place] = cast.start_client(false)?;
                }
            }
            _ => {
                cast.stage.kill_and_restart()?;
                found.sequencer_killed += 1;
            }
        }
        turn += 1;
    }
    Ok(())
}

/// Waits until all remaining batches are applied.
fn apply_what_is_left(
    cast: &Cast<'_>,
    db: &Db,
    found: &mut Found,
    against: &mut Contradictions,
) -> Result<(), CheckError> {
    let client = connect(cast.stage.servers.addresses(), ClientOptions::default())?;
    let left = || client.list_batches(WritePointer(0), 1_000, false).map(|batches| batches.len() as u64);
    let failed = |error: seriatim_client::Error| CheckError::Connect(error.into());
    found.left = left().map_err(failed)?;
    let give_up = Instant::now() + PATIENCE;
    while left().map_err(failed)? > 0 {
        cast.stage.go_on()?;
        if Instant::now() >= give_up {
            against.add(|| "some atomic batches were logged but never applied".into());
            return Ok(());
        }
        // Safe to run concurrently with the applier process.
        let _ = db.replay();
        thread::sleep(PAUSE);
    }
    Ok(())
}

fn hold_against_the_ledger(
    cast: &Cast<'_>,
    bank: &Bank,
    db: &Db,
    found: &mut Found,
    against: &mut Contradictions,
) -> Result<(), CheckError> {
    let failed = |source: Error| CheckError::Database { doing: "read the bank", source };
    let view = db.snapshot().map_err(failed)?;
    let ledger = bank.transfers(&view).map_err(failed)?;
    let mut due: HashMap<u32, i64> = (0..bank.count()).map(|account| (account, OPENING_BALANCE as i64)).collect();
    for (_, transfer, _) in &ledger {
        *due.entry(transfer.from).or_default() -= transfer.amount as i64;
        *due.entry(transfer.to).or_default() += transfer.amount as i64;
    }
    for (account, balance, _) in bank.balances(&view).map_err(failed)? {
        let due = due.remove(&account).unwrap_or_default();
        if due != balance as i64 {
            against.add(|| format!("account {account} holds {balance}, but the ledger implies {due}"));
        }
    }
    due.keys().for_each(|account| against.add(|| format!("account {account} is gone")));
    let ledger: HashMap<TransferId, WritePointer> = ledger.into_iter().map(|(id, _, tx)| (id, tx)).collect();
    found.transfers = ledger.len() as u64;
    for client in 1..=cast.started {
        for (sequence, tx) in read_acknowledged(&cast.stage.directory.join(format!("client-{client}")))? {
            found.acknowledged += 1;
            if ledger.get(&TransferId { client, sequence }) != Some(&tx) {
                against.add(|| format!("transfer {sequence} of client {client} was acknowledged as {tx}, and is lost"));
            }
        }
    }
    Ok(())
}

/// Returns the violations in a new snapshot.
fn audit(bank: &Bank, coupons: &Coupons, db: &Db) -> Result<Vec<String>, Error> {
    let view = db.snapshot()?;
    let sum: u64 = bank.balances(&view)?.iter().map(|(_, balance, _)| balance).sum();
    let wrong_sum =
        (sum != bank.total()).then(|| format!("the balances in a snapshot sum to {sum}, expected {}", bank.total()));
    Ok(wrong_sum.into_iter().chain(coupons.miscounted(&view)?).collect())
}

/// Reads a client's acknowledged transfers, one per line. The last line may be truncated.
fn read_acknowledged(file: &Path) -> Result<Vec<(u64, WritePointer)>, CheckError> {
    let file = File::open(file).map_err(doing("read a client's acknowledgements"))?;
    let mut told = Vec::new();
    for line in BufReader::new(file).split(b'\n') {
        let line = line.map_err(doing("read a client's acknowledgements"))?;
        let line = String::from_utf8_lossy(&line).into_owned();
        if let Some((sequence, tx)) = line.strip_suffix('.').and_then(|line| line.split_once(' '))
            && let (Ok(sequence), Ok(tx)) = (sequence.parse(), tx.parse())
        {
            told.push((sequence, WritePointer(tx)));
        }
    }
    Ok(told)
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

impl fmt::Display for Found {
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
