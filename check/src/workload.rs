//! Workloads that people know, as transactions over real stores: how fast they are, and whether what they leave adds up.
//!
//! Each worker runs one transaction after the other. What a transaction changed is noted when it has committed, and in the end the
//! tables have to hold just that.

mod rows;
mod smallbank;
mod tpcc;
mod ycsb;

use std::collections::BTreeSet;
use std::fmt;
use std::ops::AddAssign;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand, ValueEnum};
use hdrhistogram::Histogram;
use serde::Serialize;
use seriatim_client::Client;
use seriatim_core::WritePointer;
use seriatim_kv::{
    AnyStore, Db, Durability, Error, FjallStore, Isolation, MemoryStore, RunOptions, StoreError, StoreName, Table,
};
use seriatim_net::{Embedded, Options};

use seriatim_console::output::{Outcome, OutputArgs, chain, parse_id};
use seriatim_console::target::ServerArgs;

/// Exit code if the tables do not hold what was committed.
const EXIT_WRONG: u8 = 3;
/// Differences that are put into words.
const EXAMPLES_MAX: usize = 10;
/// For an answer of the sequencer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long it may take until everything that is recorded is applied.
const PATIENCE: Duration = Duration::from_secs(60);

/// Which workload.
#[derive(Clone, Debug, Subcommand)]
pub enum WorkloadCommand {
    /// SmallBank: payments and checks between accounts, some of which are in everybody's hands
    Smallbank(smallbank::SmallbankArgs),
    /// YCSB: reads and updates of records, by one of its mixes A to F
    Ycsb(ycsb::YcsbArgs),
    /// New orders and payments, as those of TPC-C: transactions over many rows of many tables
    Tpcc(tpcc::TpccArgs),
}

/// Over what, by how many, and for how long.
#[derive(Clone, Debug, Args)]
pub struct RunArgs {
    /// Where the rows are
    #[arg(long, value_enum, default_value_t, conflicts_with = "url")]
    store: StoreKind,
    /// Have them in a server: redis://HOST:PORT or postgres://USER@HOST/DATABASE. Given more than once, they hold the rows between them
    #[arg(long, value_name = "URL")]
    url: Vec<String>,
    /// The sequencer. Without it one in this process, as durable as the store
    #[arg(long, value_name = "ADDR")]
    addr: Option<String>,
    /// The file that holds the token for a sequencer that asks for one. Without it: what SERIATIM_TOKEN holds
    #[arg(long, value_name = "FILE", requires = "addr")]
    token_file: Option<PathBuf>,
    /// Connect to it under TLS; its certificate is signed by one in this file (PEM)
    #[arg(long, value_name = "FILE", requires = "addr")]
    tls_ca: Option<PathBuf>,
    /// An empty or new directory for what is on disk; kept. By default a temporary one
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Threads, each with a transaction at a time
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=1024))]
    threads: u16,
    /// Seconds to measure
    #[arg(long, value_name = "S", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=86_400))]
    secs: u32,
    /// Record the writes with each commit: nothing is half done, whoever dies
    #[arg(long)]
    recorded: bool,
    /// Have checked what was read as well
    #[arg(long)]
    serializable: bool,
    /// Chooses keys and transactions; random if not given
    #[arg(long, value_name = "N", value_parser = parse_id)]
    seed: Option<u64>,
    #[command(flatten)]
    output: OutputArgs,
}

/// What holds the rows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum)]
enum StoreKind {
    /// This process
    #[default]
    Memory,
    /// An LSM tree on disk, in this process
    Fjall,
}

/// A workload: its tables, its transactions, and what has to hold in the end. The tables are empty at first.
trait Workload: Sync {
    /// What committed transactions have changed, all together.
    type Change: Default + Send + AddAssign;

    /// Its tables.
    fn tables(&self) -> Vec<&Table>;

    /// Fills the tables.
    fn fill(&self, db: &Db) -> Result<(), Error>;

    /// Runs one transaction, drawn by lot.
    fn step(&self, db: &Db, options: RunOptions, random: &mut fastrand::Rng) -> Result<Step<Self::Change>, Error>;

    /// Whatever the tables hold that the changes do not make of them.
    fn differences(&self, db: &Db, changes: Self::Change) -> Result<Vec<String>, Error>;
}

/// One transaction that has committed.
struct Step<C> {
    change: C,
    /// How often it ran.
    attempts: u32,
    /// It is recorded under this pointer, and a store did not take it yet.
    pending: Option<WritePointer>,
}

impl<C> Step<C> {
    fn of(done: seriatim_kv::Done<C>) -> Step<C> {
        Step { change: done.value, attempts: done.attempts, pending: done.pending.then_some(done.tx) }
    }
}

/// What a run came to. Field names are for programs and stay.
#[derive(Serialize)]
struct Report {
    workload: &'static str,
    tx_per_s: f64,
    transactions: u64,
    /// Attempts that lost a race and ran again.
    retried: u64,
    /// Transactions that were given up.
    given_up: u64,
    p50_us: f64,
    p99_us: f64,
    max_us: f64,
    /// What the tables hold and should not, or should hold and do not.
    differences: u64,
    examples: Vec<String>,
    seed: u64,
}

/// Runs a workload.
pub fn run(command: &WorkloadCommand) -> Outcome {
    match command {
        WorkloadCommand::Smallbank(args) => carry_out("smallbank", &args.run, &smallbank::Smallbank::new(args)),
        WorkloadCommand::Ycsb(args) => carry_out("ycsb", &args.run, &ycsb::Ycsb::new(args)),
        WorkloadCommand::Tpcc(args) => carry_out("tpcc", &args.run, &tpcc::Tpcc::new(args)),
    }
}

fn carry_out<W: Workload>(name: &'static str, args: &RunArgs, workload: &W) -> Outcome {
    let seed = args.seed.unwrap_or_else(|| fastrand::u64(..));
    let temporary = tempfile::tempdir()?;
    let db = open(args, args.dir.as_deref().unwrap_or(temporary.path()))?;
    for table in workload.tables() {
        if db.snapshot()?.scan(table, ..)?.next().transpose()?.is_some() {
            return Err(format!("the table {:?} holds rows: take an empty store", table.name()).into());
        }
    }
    workload.fill(&db)?;
    let isolation = if args.serializable { Isolation::Serializable } else { Isolation::Snapshot };
    let options = RunOptions { isolation, recorded: args.recorded, ..RunOptions::default() };
    let (is_over, all) = (AtomicBool::new(false), Mutex::new(Worked::new()));
    let began = Instant::now();
    thread::scope(|scope| {
        for worker in 0..u64::from(args.threads) {
            let (db, is_over, all) = (db.clone(), &is_over, &all);
            scope.spawn(move || {
                let mut random = fastrand::Rng::with_seed(seed.wrapping_add(worker));
                let mut worked = Worked::new();
                while !is_over.load(Ordering::Relaxed) {
                    let asked = Instant::now();
                    match workload.step(&db, options, &mut random) {
                        Ok(step) => worked.note(step, asked.elapsed()),
                        Err(error) => worked.give_up(error),
                    }
                }
                all.lock().expect("nobody panics under it").add(worked);
            });
        }
        thread::sleep(Duration::from_secs(args.secs.into()));
        is_over.store(true, Ordering::Relaxed);
    });
    let (took, worked) = (began.elapsed(), all.into_inner().expect("nobody panics under it"));
    if let Some(error) = worked.doubt {
        return Err(format!(
            "it is not known whether all transactions committed, so nothing is judged: {}",
            chain(&error)
        )
        .into());
    }
    if let (0, Some(error)) = (worked.ns.len(), &worked.failed) {
        return Err(format!("no transaction committed: {}", chain(error)).into());
    }
    apply_what_is_left(&db, worked.pending)?;
    let us = |ns: u64| ns as f64 / 1_000.0;
    let mut report = Report {
        workload: name,
        tx_per_s: worked.ns.len() as f64 / took.as_secs_f64(),
        transactions: worked.ns.len(),
        retried: worked.retried,
        given_up: worked.given_up,
        p50_us: us(worked.ns.value_at_quantile(0.5)),
        p99_us: us(worked.ns.value_at_quantile(0.99)),
        max_us: us(worked.ns.max()),
        differences: 0,
        examples: workload.differences(&db, worked.changes)?,
        seed,
    };
    report.differences = report.examples.len() as u64;
    report.examples.truncate(EXAMPLES_MAX);
    args.output.print(&report, |report, out| writeln!(out, "{report}"))?;
    Ok(if report.differences == 0 { ExitCode::SUCCESS } else { ExitCode::from(EXIT_WRONG) })
}

/// What was recorded and not applied has to be there before anybody adds up, whoever applies it.
fn apply_what_is_left(db: &Db, mut pending: Vec<WritePointer>) -> Result<(), Box<dyn std::error::Error>> {
    let give_up = Instant::now() + PATIENCE;
    loop {
        let view = db.snapshot()?;
        pending.retain(|tx| !view.snapshot().is_visible(*tx));
        let left = pending.len();
        if left == 0 {
            return Ok(());
        }
        if Instant::now() >= give_up {
            return Err(format!("{left} recorded transactions were not applied; the warnings above say why").into());
        }
        db.replay()?;
        thread::sleep(Duration::from_millis(100));
    }
}

/// What workers did.
struct Worked<C> {
    changes: C,
    pending: Vec<WritePointer>,
    /// The last error of a transaction that did not commit, and of one of which that is not known.
    failed: Option<Error>,
    doubt: Option<Error>,
    ns: Histogram<u64>,
    retried: u64,
    given_up: u64,
}

impl<C: Default + AddAssign> Worked<C> {
    fn new() -> Worked<C> {
        // Up to an hour, at three digits.
        let ns = Histogram::new_with_max(3_600_000_000_000, 3).expect("bounds that go together");
        Worked { changes: C::default(), ns, retried: 0, given_up: 0, pending: Vec::new(), failed: None, doubt: None }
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
        *place = Some(error);
    }

    fn add(&mut self, other: Worked<C>) {
        self.changes += other.changes;
        self.ns.add(other.ns).expect("the same bounds");
        self.retried += other.retried;
        self.given_up += other.given_up;
        self.pending.extend(other.pending);
        self.failed = self.failed.take().or(other.failed);
        self.doubt = self.doubt.take().or(other.doubt);
    }
}

fn open(args: &RunArgs, directory: &std::path::Path) -> Result<Db, Box<dyn std::error::Error>> {
    let name = |number: usize| StoreName::new(&format!("store-{number}")).expect("a short name");
    if !args.url.is_empty() {
        if args.url.iter().collect::<BTreeSet<_>>().len() < args.url.len() {
            return Err("the same store is named twice with --url".into());
        }
        let connect = |(number, address): (usize, &String)| {
            Ok::<_, StoreError>((name(number), AnyStore::connect(address, Durability::Process)?))
        };
        let stores = args.url.iter().enumerate().map(connect).collect::<Result<Vec<_>, _>>()?;
        return over(stores, args, Some(directory));
    }
    match args.store {
        StoreKind::Memory => over([(name(0), MemoryStore::new())], args, None),
        StoreKind::Fjall => {
            let store = FjallStore::open(directory.join("store"), Durability::Sync)?;
            over([(name(0), store)], args, Some(directory))
        }
    }
}

fn over<S: Into<AnyStore>>(
    stores: impl IntoIterator<Item = (StoreName, S)>,
    args: &RunArgs,
    log: Option<&std::path::Path>,
) -> Result<Db, Box<dyn std::error::Error>> {
    let stores: Vec<(StoreName, AnyStore)> = stores.into_iter().map(|(name, store)| (name, store.into())).collect();
    if let Some(address) = &args.addr {
        let server = ServerArgs::new(address, args.token_file.clone(), args.tls_ca.clone());
        return Ok(Db::sharded(stores, Client::connect(address.as_str(), server.options(REQUEST_TIMEOUT)?)?));
    }
    // A new sequencer knows of nobody who wrote before, so it would not see what stands there.
    for (_, store) in &stores {
        if !store.is_empty()? {
            return Err("the store holds rows already: take an empty one".into());
        }
    }
    let options = Options::default();
    let sequencer = match log {
        Some(directory) => Embedded::open(directory.join("log"), &options)?,
        None => Embedded::in_memory(&options)?,
    };
    Ok(Db::sharded(stores, sequencer))
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { workload, tx_per_s, transactions, retried, given_up, p50_us, p99_us, max_us, seed, .. } = self;
        writeln!(
            f,
            "{workload}: {tx_per_s:.0} transactions/s ({transactions} committed, {retried} attempts ran again)"
        )?;
        writeln!(f, "latency: p50 {p50_us:.0} µs, p99 {p99_us:.0} µs, max {max_us:.0} µs")?;
        if *given_up > 0 {
            writeln!(f, "{given_up} transactions were given up")?;
        }
        self.examples.iter().try_for_each(|example| writeln!(f, "  {example}"))?;
        match self.differences {
            0 => write!(f, "the tables hold what was committed (seed {seed})"),
            differences => write!(f, "FAILED: {differences} differences (seed {seed})"),
        }
    }
}
