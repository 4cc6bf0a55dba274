//! `seriatim bench hot`: many callers change a few keys, by adds, by updates or from a stock.

pub mod readers;

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use clap::{Args, ValueEnum};
use serde::Serialize;
use seriatim_kv::{Db, Error, Stock, Table, Tx};

use super::rows::{get, key, read, value};
use super::{SetupArgs, Step, measure, microseconds, open};
use crate::harness::args::value_name;
use crate::harness::coordinator::Wrapper;
use crate::harness::report::print_report;
use seriatim_console::output::Outcome;

/// The opening quantity of each stock, which no run exhausts.
const OPENING: u32 = u32::MAX;
/// Stocks filled per transaction.
const AT_ONCE: usize = 16;
/// Default shares of a stock for each caller.
const SHARES_PER_CALLER: u16 = 4;

/// Measure many callers that change the same few keys; exit code 3 if the final sum is wrong
///
/// Each transaction changes one key by 1, and is retried after a conflict. Latencies include all attempts.
#[derive(Clone, Debug, Args)]
pub struct HotArgs {
    /// How a transaction changes its key
    #[arg(long, value_enum, default_value_t = Op::Add)]
    op: Op,
    /// Number of threads, each running one transaction at a time
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=1024))]
    callers: u16,
    /// Number of keys. With at least one for each caller, every caller has its own; otherwise they are drawn at random
    #[arg(long, value_name = "K", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    keys: u32,
    /// Shares of each stock, for --op take [default: 4 for each caller, at most 255]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..))]
    shares: Option<u8>,
    /// Retry after a random pause, instead of waiting in the key's queue
    #[arg(long)]
    no_queue: bool,
    #[command(flatten)]
    setup: SetupArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum Op {
    /// Add to a counter without reading it
    Add,
    /// Read the key, change its value and write it
    Update,
    /// Take from a stock, which never goes below zero
    Take,
}

/// Results of the run. Field names are stable JSON keys.
#[derive(Serialize)]
struct Report {
    op: Op,
    callers: u16,
    keys: u32,
    queue: bool,
    per_s: f64,
    commits: u64,
    conflicts: u64,
    /// Runs of the closure.
    attempts: u64,
    /// Transactions that failed, usually after their last attempt.
    given_up: u64,
    p50_us: f64,
    p99_us: f64,
    max_us: f64,
    /// Each caller's mean wait for a commit, ascending.
    caller_waits_us: Vec<f64>,
    median_caller_wait_us: f64,
    slowest_caller_wait_us: f64,
    /// The total change of the keys, which must equal `commits`.
    sum: i64,
    failed: bool,
    seed: u64,
}

/// The keys in use, and how they change.
struct Keys {
    op: Op,
    table: Table,
    count: u32,
    shares: u8,
}

impl Keys {
    fn new(args: &HotArgs) -> Keys {
        let table = if args.op == Op::Update { Table::new("hot") } else { Table::new("hot").with_adds() };
        let shares = args.shares.unwrap_or((args.callers * SHARES_PER_CALLER).try_into().unwrap_or(u8::MAX));
        Keys { op: args.op, table, count: args.keys.min(args.callers.into()), shares }
    }

    fn stock(&self, number: u32) -> Stock {
        Stock::new(&self.table, &key([number]), self.shares)
    }

    fn fill(&self, db: &Db) -> Result<(), Error> {
        if self.op != Op::Take {
            return Ok(());
        }
        let stocks: Vec<_> = (0..self.count).map(|number| self.stock(number)).collect();
        stocks.chunks(AT_ONCE).try_for_each(|some| db.run(|tx| some.iter().try_for_each(|one| one.add(tx, OPENING))))
    }

    fn change(&self, tx: &mut Tx<'_>, number: u32) -> Result<(), Error> {
        let key = key([number]);
        match self.op {
            Op::Add => tx.add(&self.table, &key, 1),
            Op::Update => {
                let [before] = get(tx, &self.table, &key)?;
                tx.put(&self.table, &key, &value([before + 1]))
            }
            Op::Take if self.stock(number).take(tx, 1)? => Ok(()),
            Op::Take => Err(Error::abort("the stock is empty")),
        }
    }

    /// The total change of all keys since they were filled.
    fn sum(&self, db: &Db) -> Result<i64, Error> {
        let view = db.snapshot()?;
        let change = |number| match self.op {
            Op::Add => view.counter(&self.table, &key([number])),
            Op::Update => Ok(read::<1>(&view.get(&self.table, &key([number]))?.unwrap_or_default())[0]),
            Op::Take => Ok(i64::from(OPENING) - self.stock(number).count_in(&view)?),
        };
        (0..self.count).map(change).sum()
    }
}

/// Runs the benchmark and prints its report.
pub fn run(args: &HotArgs) -> Outcome {
    if args.shares.is_some() && args.op != Op::Take {
        return Err("--shares needs --op take".into());
    }
    let (keys, seed, temporary) = (Keys::new(args), args.setup.seed.choose(), tempfile::tempdir()?);
    let wrapper = Wrapper { hides_queues: args.no_queue, ..Wrapper::default() };
    let db = open(&args.setup, temporary.path(), Some(&wrapper), &[&keys.table])?;
    keys.fill(&db)?;
    let (attempts, has_own_key) = (AtomicU64::new(0), args.keys >= args.callers.into());
    let (per_s, totals) = measure(&db, &args.setup, args.callers, seed, |caller, options, random| {
        let number = if has_own_key { caller.into() } else { random.u32(..keys.count) };
        let done = db.run_with(options, |tx| {
            attempts.fetch_add(1, Ordering::Relaxed);
            keys.change(tx, number).map(|()| 1)
        });
        done.map(Step::<i64>::of)
    })?;
    let (mut waits, sum) = (totals.mean_waits_us, keys.sum(&db)?);
    waits.sort_by(f64::total_cmp);
    let report = Report {
        op: args.op,
        callers: args.callers,
        keys: args.keys,
        queue: !args.no_queue,
        per_s,
        commits: totals.ns.len(),
        conflicts: wrapper.conflicts.load(Ordering::Relaxed),
        attempts: attempts.into_inner(),
        given_up: totals.given_up,
        p50_us: microseconds(totals.ns.value_at_quantile(0.5)),
        p99_us: microseconds(totals.ns.value_at_quantile(0.99)),
        max_us: microseconds(totals.ns.max()),
        median_caller_wait_us: waits[waits.len() / 2],
        slowest_caller_wait_us: waits[waits.len() - 1],
        caller_waits_us: waits,
        sum,
        failed: sum != totals.changes,
        seed,
    };
    print_report(args.setup.output, Ok(report), |report| report.failed)
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { callers, keys, per_s, commits, conflicts, given_up, p50_us, p99_us, max_us, sum, seed, .. } = self;
        let each = self.attempts as f64 / *commits as f64;
        let (median, slowest) = (self.median_caller_wait_us, self.slowest_caller_wait_us);
        writeln!(
            f,
            "{}, callers {callers}, keys {keys}{}",
            value_name(self.op),
            if self.queue { "" } else { ", no queue" }
        )?;
        writeln!(f, "{per_s:.0} commits/s ({commits} commits, {conflicts} conflicts, {each:.2} attempts per commit)")?;
        writeln!(f, "latency: p50 {p50_us:.0} µs, p99 {p99_us:.0} µs, max {max_us:.0} µs")?;
        writeln!(f, "mean wait: median caller {median:.0} µs, slowest caller {slowest:.0} µs")?;
        if *given_up > 0 {
            writeln!(f, "{given_up} transactions failed")?;
        }
        match self.failed {
            false => write!(f, "the keys hold what was committed (seed {seed})"),
            true => write!(f, "FAILED: the keys changed by {sum}, not by {commits} (seed {seed})"),
        }
    }
}
