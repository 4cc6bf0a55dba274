//! Standard workloads over real stores: measures their performance and verifies the resulting data.
//!
//! Each worker runs one transaction at a time and adds up the effects of those that commit. At the end, the tables must
//! match these sums.
//!
//! | file | job |
//! |---|---|
//! | `smallbank.rs`, `ycsb.rs`, `tpcc.rs`, `hot.rs` | the workloads |
//! | `all.rs` | the first three on a direct and on a logged database |
//! | `transfer.rs` | transfers, beside the store's own transactions |
//! | `tpcc_full.rs` | all five transactions of TPC-C through a table server, beside PostgreSQL |
//! | `hot/readers.rs` | callers of a table server that read one row, beside plain retries |
//! | `soak.rs` | a long run that watches size and read latency |
//! | `rounds.rs` | alternating rounds |
//! | `database.rs`, `host.rs` | a database that lasts for one run, and the servers of its stores |
//! | `table_server.rs`, `calls.rs` | a table server that lasts for one run; plain retries, and counts of attempts and failed calls |

pub mod all;
mod calls;
mod database;
mod host;
pub mod hot;
mod rounds;
mod rows;
mod smallbank;
pub mod soak;
mod table_server;
mod tpcc;
pub mod tpcc_full;
pub mod transfer;
mod ycsb;

use std::collections::BTreeSet;
use std::fmt;
use std::ops::AddAssign;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand, ValueEnum};
use hdrhistogram::Histogram;
use serde::Serialize;
use seriatim_client::Client;
use seriatim_core::WritePointer;
use seriatim_core::feed::{FeedError, FeedRequest};
use seriatim_kv::{
    AnyStore, Coordinator, Db, Durability, Error, FeedFailure, FjallStore, Identity, Isolation, MemoryStore, Mismatch,
    RunOptions, StoreError, StoreName, Table, Tx,
};
use seriatim_net::{Embedded, Options};

use crate::error::CheckError;
use crate::harness::args::SeedArgs;
use crate::harness::coordinator::Wrapper;
use crate::harness::report::{EXAMPLES_MAX, print_report};
use crate::harness::threads::alongside;
use seriatim_console::output::{Outcome, OutputArgs, chain, note};
use seriatim_console::target::{ServerArgs, TrustFlag};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for all atomic batches to be applied.
const TIMEOUT: Duration = Duration::from_secs(60);
const NOT_EMPTY: &str = "the store is not empty; use an empty store";
const AUDIT_TIMEOUT_MS: u64 = 3_600_000;

/// The workload subcommands.
#[derive(Clone, Debug, Subcommand)]
pub enum WorkloadCommand {
    /// Run SmallBank: payments and checks between accounts, some of them heavily contended
    Smallbank(smallbank::SmallbankArgs),
    /// Run YCSB: reads and updates of records, in one of the mixes A to F
    Ycsb(ycsb::YcsbArgs),
    /// Run new-order and payment transactions modelled on TPC-C, over many rows and tables
    Tpcc(tpcc::TpccArgs),
}

/// Arguments shared by all workloads.
#[derive(Clone, Debug, Args)]
pub struct RunArgs {
    /// Number of threads, each running one transaction at a time
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=1024))]
    threads: u16,
    #[command(flatten)]
    setup: SetupArgs,
}

// The store, the sequencer and the kind of transaction.
#[derive(Clone, Debug, Args)]
struct SetupArgs {
    /// Embedded store for the rows
    #[arg(long, value_enum, default_value_t, conflicts_with = "url")]
    store: StoreKind,
    /// Use a database server as the store: redis://HOST:PORT or postgres://USER@HOST/DATABASE. Repeat to shard the rows
    #[arg(long, value_name = "URL")]
    url: Vec<String>,
    /// Address of the sequencer. Default: an embedded sequencer, as durable as the store
    #[arg(long, value_name = "ADDR")]
    addr: Option<String>,
    /// File with the authentication token. Default: the value of SERIATIM_TOKEN
    #[arg(long, value_name = "FILE", requires = "addr")]
    token_file: Option<PathBuf>,
    /// Connect with TLS, trusting the CA certificates in this PEM file
    #[arg(long, value_name = "FILE", requires = "addr")]
    tls_ca: Option<PathBuf>,
    #[command(flatten)]
    trust_network: TrustFlag,
    /// Empty or new directory for the data; it is kept. Default: a temporary directory
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Seconds to measure
    #[arg(long, value_name = "S", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=86_400))]
    secs: u32,
    /// Commit each transaction as an atomic batch, which is applied even if the client dies
    #[arg(long)]
    recorded: bool,
    /// Create a logged database in the empty stores, instead of a direct one
    #[arg(long, conflicts_with = "recorded")]
    logged: bool,
    /// Use snapshot isolation, which checks only the written keys for conflicts
    #[arg(long, conflicts_with = "serializable")]
    snapshot_isolation: bool,
    /// Use serializable transactions, which is the default
    #[arg(long)]
    serializable: bool,
    #[command(flatten)]
    seed: SeedArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The embedded stores.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum)]
enum StoreKind {
    /// In memory
    #[default]
    Memory,
    /// An LSM tree on disk, in this process
    Fjall,
}

/// A workload: its initially empty tables, its transactions and its invariants.
trait Workload: Sync {
    /// The summed effect of committed transactions.
    type Change: Default + Send + AddAssign;

    fn tables(&self) -> Vec<&Table>;

    /// Fills the tables.
    fn fill(&self, db: &Db) -> Result<(), Error>;

    /// Runs one random transaction.
    fn step(&self, db: &Db, options: RunOptions, random: &mut fastrand::Rng) -> Result<Step<Self::Change>, Error>;

    /// Describes each difference between the tables and the expected effect of `changes`.
    fn differences(&self, tx: &Tx<'_>, changes: &Self::Change) -> Result<Vec<String>, Error>;
}

/// Reads the tables once the stores have every commit. A transaction may take longer for that than a view.
fn audit<T>(db: &Db, read: impl Fn(&Tx<'_>) -> Result<T, Error>) -> Result<T, Error> {
    if db.is_logged()? {
        db.catch_up()?;
    }
    let options = RunOptions { timeout_ms: Some(AUDIT_TIMEOUT_MS), ..RunOptions::default() };
    db.run_with(options, |tx| read(tx)).map(|done| done.value)
}

/// One transaction that has committed.
struct Step<C> {
    change: C,
    attempts: u32,
    /// The write pointer, if the transaction is an atomic batch that is not fully applied yet.
    pending: Option<WritePointer>,
}

impl<C> Step<C> {
    fn of(done: seriatim_kv::Done<C>) -> Step<C> {
        Step { change: done.value, attempts: done.attempts, pending: done.pending.then_some(done.tx) }
    }

    fn with<D>(self, change: impl FnOnce(C) -> D) -> Step<D> {
        Step { change: change(self.change), attempts: self.attempts, pending: self.pending }
    }
}

/// Results of the run. Field names are stable JSON keys.
#[derive(Serialize)]
struct Report {
    workload: &'static str,
    logged: bool,
    tx_per_s: f64,
    transactions: u64,
    /// Attempts that were retried.
    retried: u64,
    /// Transactions that failed.
    given_up: u64,
    p50_us: f64,
    p99_us: f64,
    max_us: f64,
    /// Differences between the tables and the committed changes.
    differences: u64,
    examples: Vec<String>,
    seed: u64,
}

/// Runs a workload.
pub fn run(command: &WorkloadCommand) -> Outcome {
    match command {
        WorkloadCommand::Smallbank(args) => {
            run_workload("smallbank", &args.run, &smallbank::Smallbank::new(args.customers))
        }
        WorkloadCommand::Ycsb(args) => {
            run_workload("ycsb", &args.run, &ycsb::Ycsb::new(args.mix, args.records, args.bytes))
        }
        WorkloadCommand::Tpcc(args) => run_workload("tpcc", &args.run, &tpcc::Tpcc::new(args.warehouses)),
    }
}

fn run_workload<W: Workload>(name: &'static str, args: &RunArgs, workload: &W) -> Outcome {
    let (setup, seed, temporary) = (&args.setup, args.setup.seed.choose(), tempfile::tempdir()?);
    let db = open(setup, temporary.path(), None, &workload.tables())?;
    workload.fill(&db)?;
    let (tx_per_s, totals) =
        measure(&db, setup, args.threads, seed, |_, options, random| workload.step(&db, options, random))?;
    let mut report = Report {
        workload: name,
        logged: db.is_logged()?,
        tx_per_s,
        transactions: totals.ns.len(),
        retried: totals.retried,
        given_up: totals.given_up,
        p50_us: microseconds(totals.ns.value_at_quantile(0.5)),
        p99_us: microseconds(totals.ns.value_at_quantile(0.99)),
        max_us: microseconds(totals.ns.max()),
        differences: 0,
        examples: audit(&db, |tx| workload.differences(tx, &totals.changes))?,
        seed,
    };
    report.differences = report.examples.len() as u64;
    report.examples.truncate(EXAMPLES_MAX);
    print_report(setup.output, Ok(report), |report| report.differences > 0)
}

fn microseconds(ns: u64) -> f64 {
    ns as f64 / 1_000.0
}

/// Repeats `step` on numbered threads. Returns the commits per second and the totals, once all commits are visible.
fn measure<C: Default + Send + AddAssign>(
    db: &Db,
    args: &SetupArgs,
    threads: u16,
    seed: u64,
    step: impl Fn(u16, RunOptions, &mut fastrand::Rng) -> Result<Step<C>, Error> + Sync,
) -> Result<(f64, Totals<C>), Box<dyn std::error::Error>> {
    let isolation = if args.snapshot_isolation { Isolation::Snapshot } else { Isolation::Serializable };
    let options = RunOptions { isolation, recorded: args.recorded, ..RunOptions::default() };
    let step = &step;
    let callers = (0..threads).map(|worker| move |random: &mut fastrand::Rng| step(worker, options, random));
    let (took, mut totals) = repeat(callers, seed, || {
        thread::sleep(Duration::from_secs(args.secs.into()));
        Ok(())
    })?;
    if let Some(error) = totals.doubt {
        return Err(format!("cannot verify the tables, because a commit is in doubt: {}", chain(&error)).into());
    }
    if let (0, Some(error)) = (totals.ns.len(), &totals.failed) {
        return Err(format!("no transaction committed: {}", chain(error)).into());
    }
    apply_remaining(db, std::mem::take(&mut totals.pending))?;
    Ok((totals.ns.len() as f64 / took.as_secs_f64(), totals))
}

/// Repeats each caller on a thread, at least once and until `wait` returns. Returns the time until the last has ended.
fn repeat<C: Default + Send + AddAssign>(
    callers: impl Iterator<Item = impl FnMut(&mut fastrand::Rng) -> Result<Step<C>, Error> + Send>,
    seed: u64,
    wait: impl FnOnce() -> Result<(), CheckError>,
) -> Result<(Duration, Totals<C>), CheckError> {
    let callers: Vec<_> = callers.map(|step| (step, Totals::new())).zip(0..).collect();
    let began = Instant::now();
    let (all, ()) = alongside(
        callers,
        |((mut step, mut totals), worker), is_over: &AtomicBool| {
            let (mut random, started) = (fastrand::Rng::with_seed(seed.wrapping_add(worker)), Instant::now());
            loop {
                let asked = Instant::now();
                match step(&mut random) {
                    Ok(step) => totals.note(step, asked.elapsed()),
                    Err(error) => totals.give_up(error),
                }
                if is_over.load(Ordering::Relaxed) {
                    break;
                }
                totals.in_time = totals.ns.len();
            }
            totals.mean_waits_us.push(microseconds(started.elapsed().as_nanos() as u64 / totals.ns.len().max(1)));
            totals
        },
        wait,
    )?;
    let (took, mut totals) = (began.elapsed(), Totals::new());
    all.into_iter().for_each(|one| totals.add(one));
    Ok((took, totals))
}

/// Waits until the `pending` batches are applied, by this or another process, so that the tables can be verified.
fn apply_remaining(db: &Db, mut pending: Vec<WritePointer>) -> Result<(), Box<dyn std::error::Error>> {
    let give_up = Instant::now() + TIMEOUT;
    loop {
        let view = db.snapshot()?;
        pending.retain(|tx| !view.snapshot().is_visible(*tx));
        let left = pending.len();
        if left == 0 {
            return Ok(());
        }
        if Instant::now() >= give_up {
            return Err(format!("{left} atomic batches were not applied; see the warnings above").into());
        }
        db.replay()?;
        thread::sleep(Duration::from_millis(100));
    }
}

/// Totals of one or more workers.
struct Totals<C> {
    changes: C,
    pending: Vec<WritePointer>,
    /// The last definite failure, and the last in-doubt commit.
    failed: Option<Error>,
    doubt: Option<Error>,
    ns: Histogram<u64>,
    /// The commits before the workers were told to stop.
    in_time: u64,
    /// Each worker's time per commit. It includes failed transactions, so that a starved worker stands out.
    mean_waits_us: Vec<f64>,
    retried: u64,
    given_up: u64,
}

impl<C: Default + AddAssign> Totals<C> {
    fn new() -> Totals<C> {
        // Up to an hour, at three digits.
        let ns = Histogram::new_with_max(3_600_000_000_000, 3).expect("valid histogram bounds");
        Totals {
            changes: C::default(),
            ns,
            in_time: 0,
            mean_waits_us: Vec::new(),
            retried: 0,
            given_up: 0,
            pending: Vec::new(),
            failed: None,
            doubt: None,
        }
    }

    fn note(&mut self, step: Step<C>, took: Duration) {
        self.ns.saturating_record(took.as_nanos() as u64);
        self.retried += u64::from(step.attempts - 1);
        self.pending.extend(step.pending);
        self.changes += step.change;
    }

    fn give_up(&mut self, error: Error) {
        self.given_up += 1;
        let place = if error.outcome() == seriatim_kv::Outcome::Unknown { &mut self.doubt } else { &mut self.failed };
        *place = graver(Some(error), place.take());
    }

    fn add(&mut self, other: Totals<C>) {
        self.changes += other.changes;
        self.ns.add(other.ns).expect("the same bounds");
        self.mean_waits_us.extend(other.mean_waits_us);
        self.in_time += other.in_time;
        self.retried += other.retried;
        self.given_up += other.given_up;
        self.pending.extend(other.pending);
        self.failed = graver(self.failed.take(), other.failed);
        self.doubt = self.doubt.take().or(other.doubt);
    }
}

/// Lost conflicts are expected, and must not hide another error.
fn graver(one: Option<Error>, other: Option<Error>) -> Option<Error> {
    one.into_iter().chain(other).min_by_key(|error| matches!(error, Error::RetriesExhausted { .. }))
}

/// The database of a run.
struct RunDb {
    db: Db,
    /// Dropped after the database, whose threads still use it.
    _registration: Option<Registration>,
}

impl std::ops::Deref for RunDb {
    type Target = Db;

    fn deref(&self) -> &Db {
        &self.db
    }
}

/// Makes a server forget a database that a run has created. No cleaner will come, so it would stop the pruning of all others.
struct Registration(Client, Identity);

impl Drop for Registration {
    fn drop(&mut self) {
        let Registration(client, Identity { registration, feed, .. }) = self;
        match feed.map(|feed| (feed, Coordinator::feed(client, FeedRequest::Remove(feed)))) {
            // A database in memory has removed it.
            None | Some((_, Ok(_) | Err(FeedFailure::Refused(FeedError::UnknownFeed(_))))) => {}
            Some((feed, Err(error))) => note!("the feed {feed} stays until it is removed: {}", chain(&error)),
        }
        if let Err(error) = client.remove_store(registration) {
            let name = registration.as_str();
            note!("the store {name:?} stays registered, and stops pruning until it is removed: {}", chain(&error));
        }
    }
}

/// Opens the database, in which `tables` must be empty.
fn open(
    args: &SetupArgs,
    temporary: &Path,
    wrapper: Option<&Wrapper>,
    tables: &[&Table],
) -> Result<RunDb, Box<dyn std::error::Error>> {
    let (db, is_empty) = open_stores(args, args.dir.as_deref().unwrap_or(temporary), wrapper)?;
    let is_new = is_empty && db.identities()?.iter().all(|(_, record)| record.is_none());
    let (identity, is_own) = match if args.logged { db.init_logged() } else { db.verify() } {
        // An earlier run has left it.
        Err(error) if matches!(error.mismatch(), Some(Mismatch::Unregistered { registration }) if registration.as_str().contains("/store-0")) => {
            match db.attach() {
                Err(Error::NotDirect { .. }) => return Err(NOT_EMPTY.into()),
                attached => (attached?, true),
            }
        }
        identity => (identity?, is_new),
    };
    let client = args.addr.as_ref().filter(|_| is_own).map(|address| connect(address, args)).transpose()?;
    let db = RunDb { db, _registration: client.map(|client| Registration(client, identity)) };
    for table in tables {
        if db.snapshot()?.scan(table, ..)?.next().transpose()?.is_some() {
            return Err(format!("the table {:?} is not empty; use an empty store", table.name()).into());
        }
    }
    Ok(db)
}

fn connect(address: &str, args: &SetupArgs) -> Result<Client, Box<dyn std::error::Error>> {
    let server = ServerArgs::new(address, args.token_file.clone(), args.tls_ca.clone()).with_trust(args.trust_network);
    Ok(Client::connect(address, server.options(REQUEST_TIMEOUT)?)?)
}

fn store_name(number: usize) -> StoreName {
    StoreName::new(&format!("store-{number}")).expect("a short name")
}

/// Also returns whether the stores have no rows.
fn open_stores(
    args: &SetupArgs,
    directory: &Path,
    wrapper: Option<&Wrapper>,
) -> Result<(Db, bool), Box<dyn std::error::Error>> {
    if !args.url.is_empty() {
        if args.url.iter().collect::<BTreeSet<_>>().len() < args.url.len() {
            return Err("the same store is named twice with --url".into());
        }
        let connect = |(number, address): (usize, &String)| {
            Ok::<_, StoreError>((store_name(number), AnyStore::connect(address, Durability::Process)?))
        };
        let stores = args.url.iter().enumerate().map(connect).collect::<Result<Vec<_>, _>>()?;
        return over(stores, args, wrapper, Some(directory));
    }
    match args.store {
        StoreKind::Memory => over([(store_name(0), MemoryStore::new())], args, wrapper, None),
        StoreKind::Fjall => {
            let store = FjallStore::open(directory.join("store"), Durability::Sync)?;
            over([(store_name(0), store)], args, wrapper, Some(directory))
        }
    }
}

fn over<S: Into<AnyStore>>(
    stores: impl IntoIterator<Item = (StoreName, S)>,
    args: &SetupArgs,
    wrapper: Option<&Wrapper>,
    log: Option<&Path>,
) -> Result<(Db, bool), Box<dyn std::error::Error>> {
    let stores: Vec<(StoreName, AnyStore)> = stores.into_iter().map(|(name, store)| (name, store.into())).collect();
    let is_empty = stores.iter().try_fold(true, |all, (_, store)| store.is_empty().map(|one| all && one))?;
    if let Some(address) = &args.addr {
        return Ok((sharded(stores, connect(address, args)?, wrapper), is_empty));
    }
    // A new sequencer knows none of the earlier transactions, so their rows would be invisible.
    if !is_empty {
        return Err(NOT_EMPTY.into());
    }
    let options = Options::default();
    let sequencer = match log {
        Some(directory) => Embedded::open(directory.join("log"), &options)?,
        None => Embedded::in_memory(&options)?,
    };
    Ok((sharded(stores, sequencer, wrapper), true))
}

fn sharded(stores: Vec<(StoreName, AnyStore)>, sequencer: impl Coordinator, wrapper: Option<&Wrapper>) -> Db {
    match wrapper {
        Some(wrapper) => Db::sharded(stores, wrapper.around(sequencer)),
        None => Db::sharded(stores, sequencer),
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { workload, tx_per_s, transactions, retried, given_up, p50_us, p99_us, max_us, seed, .. } = self;
        let kind = if self.logged { "logged" } else { "direct" };
        writeln!(f, "{workload}, {kind}: {tx_per_s:.0} transactions/s ({transactions} committed, {retried} retries)")?;
        writeln!(f, "latency: p50 {p50_us:.0} µs, p99 {p99_us:.0} µs, max {max_us:.0} µs")?;
        if *given_up > 0 {
            writeln!(f, "{given_up} transactions failed")?;
        }
        self.examples.iter().try_for_each(|example| writeln!(f, "  {example}"))?;
        match self.differences {
            0 => write!(f, "the tables hold what was committed (seed {seed})"),
            differences => write!(f, "FAILED: {differences} differences (seed {seed})"),
        }
    }
}
