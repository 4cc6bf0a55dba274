//! `seriatim bench hot-readers`: callers that read a common row and sometimes write it, with `run` and with plain retries.
//!
//! The common row has the number of the last put, and the number of calls that have written the row since that put. Each call that
//! writes the row reports both numbers, so a lost update shows even if a later put has replaced the row.

use std::collections::BTreeMap;
use std::ops::AddAssign;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};
use std::{fmt, thread};

use clap::{Args, value_parser};
use serde::Serialize;
use seriatim_client::tables::{RunOptions, Tables};
use seriatim_console::output::{Outcome, OutputArgs, chain, note};
use seriatim_kv::BoxError;
use seriatim_perf::{Machine, STEAL};

use crate::calls::{CallFigures, Calls, with_plain_retries};
use crate::rounds::{Caller, Cpu, Measured, Quartiles, RoundsArgs, Side, alternate, verdict};
use crate::rows::{key, read, value};
use crate::table_server::{TableServer, serializable};
use seriatim_check::error::{CheckError, asking};
use seriatim_check::harness::args::{CommonArgs, SeedArgs};
use seriatim_check::harness::run::{Run, run_and_print};
use seriatim_check::harness::threads::{alongside, lock};

/// The target for the rate of `run`, divided by that of plain retries.
const RATIO_MIN: f64 = 0.8;
const PUT_EVERY: Duration = Duration::from_secs(1);
const COMMON: &str = "common";

/// Measure callers that read one row and sometimes write it, in turn with plain retries; exit code 3 if the row is wrong
///
/// Each transaction is serializable, and also writes a row of its caller. Beside the callers, one put a second replaces the common
/// row. The command starts its own table servers, in TMPDIR.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("rounds", |arg| arg.default_value("5")), mut_arg("round_ms", |arg| arg.default_value("2000")))]
pub struct ReadersArgs {
    /// Number of threads, each making one call at a time
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = value_parser!(u16).range(1..=1024))]
    callers: u16,
    /// The shares of the calls that write the common row. Each share is measured on a new server
    #[arg(long, value_name = "PERCENT,...", value_delimiter = ',', default_value = "0,1,10,50,100")]
    #[arg(value_parser = value_parser!(u8).range(..=100))]
    writes: Vec<u8>,
    #[command(flatten)]
    rounds: RoundsArgs,
    #[command(flatten)]
    seed: SeedArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Results of the run. Field names are stable JSON keys.
#[derive(Serialize)]
struct Report {
    callers: u16,
    #[serde(flatten)]
    rounds: RoundsArgs,
    shares: Vec<Share>,
    target: f64,
    machine: Machine,
    /// A row is wrong. A missed target is no failure.
    failed: bool,
    seed: u64,
}

#[derive(Serialize)]
struct Share {
    writes_percent: u8,
    run: Results,
    plain: Results,
    /// The rate of `run` divided by that of plain retries, round by round.
    ratio: Quartiles,
    /// The ratio reaches the target, and neither a call of `run` nor a put beside it has failed.
    met: bool,
}

#[derive(Serialize)]
struct Results {
    #[serde(flatten)]
    measured: Measured,
    calls: CallFigures,
    puts: CallFigures,
}

/// The effect of committed calls.
#[derive(Default)]
struct Changes {
    commits: i64,
    /// For each call that has written the common row, the two numbers that it has written.
    written: Vec<[i64; 2]>,
}

impl AddAssign for Changes {
    fn add_assign(&mut self, other: Changes) {
        self.commits += other.commits;
        self.written.extend(other.written);
    }
}

/// One side, with a connection and a table of its own.
struct Readers<'a> {
    server: &'a TableServer,
    db: Tables,
    table: &'static str,
    is_plain: bool,
    writes_percent: u8,
    callers: AtomicU32,
    calls: Calls,
    puts: Calls,
    /// The number of the last put that has committed. It is locked during a put.
    last_put: Mutex<i64>,
}

impl Readers<'_> {
    /// One `run`. Its closure is the one function of all callers.
    fn transact(&self, own: &[u8], commits: i64, writes: bool, attempts: &mut u32) -> Result<Changes, BoxError> {
        // The server neither queues a run of one attempt, nor reserves keys for it.
        let options = if self.is_plain { RunOptions { attempts_max: 1, ..serializable() } } else { serializable() };
        let done = self.db.run_with(options, |tx| {
            *attempts += 1;
            let [put, count] = read(&tx.get(self.table, COMMON)?.unwrap_or_default());
            let written = writes.then_some([put, count + 1]);
            if let Some(numbers) = written {
                tx.put(self.table, COMMON, value(numbers))?;
            }
            tx.put(self.table, own, value([commits + 1]))?;
            Ok::<_, BoxError>(written)
        })?;
        Ok(Changes { commits: 1, written: Vec::from_iter(done.value) })
    }

    fn put_regularly(&self, is_over: &AtomicBool) -> Result<(), CheckError> {
        let mut due = Instant::now();
        while !is_over.load(Ordering::Relaxed) {
            if Instant::now() < due {
                thread::sleep(Duration::from_millis(20));
                continue;
            }
            let mut last_put = lock(&self.last_put);
            let put = |attempts: &mut u32| {
                *attempts += 1;
                Ok(self.db.put(self.table, COMMON, value([*last_put + 1, 0]))?)
            };
            match self.puts.make(put) {
                Ok(_) => *last_put += 1,
                Err(error @ seriatim_kv::Error::RetriesExhausted { .. }) => note!("a put failed: {}", chain(&error)),
                Err(error) => return Err(asking("put the common row")(error)),
            }
            due = Instant::now().max(due + PUT_EVERY);
        }
        Ok(())
    }

    fn results(&self, measured: Measured) -> Results {
        Results { measured, calls: self.calls.figures(), puts: self.puts.figures() }
    }
}

impl Side<Changes> for Readers<'_> {
    fn caller(&self) -> Result<Caller<'_, Changes>, CheckError> {
        let (own, mut commits) = (key([self.callers.fetch_add(1, Ordering::Relaxed)]), 0);
        Ok(Box::new(move |random| {
            let writes = random.u8(..100) < self.writes_percent;
            let step = self.calls.make(|attempts| {
                let mut run = || self.transact(&own, commits, writes, attempts);
                if self.is_plain { with_plain_retries(run) } else { run() }
            })?;
            commits += 1;
            Ok(step)
        }))
    }

    fn cpu(&self) -> Result<Cpu<f64>, CheckError> {
        self.server.cpu()
    }

    fn has_long_pauses(&self) -> bool {
        true
    }

    fn end_warmup(&self) {
        self.calls.end_warmup();
        self.puts.end_warmup();
    }

    /// The server defers next to nothing, since it copies only the last value of each of these few rows to its store.
    fn settle(&self, _: &Run) -> Result<(), CheckError> {
        Ok(())
    }

    fn differences(&self, changes: &Changes) -> Result<Vec<String>, CheckError> {
        let last_put = lock(&self.last_put);
        let mut keys = Vec::from_iter((0..self.callers.load(Ordering::Relaxed)).map(|caller| key([caller])));
        keys.push(COMMON.into());
        let rows = self.db.get_many(self.table, &keys).map_err(asking("read the rows"))?;
        let mut rows = rows.into_iter().map(|row| read::<2>(&row.unwrap_or_default()));
        let (common, mut wrong) = (rows.next_back().unwrap_or_default(), Vec::new());
        let commits: i64 = rows.map(|[commits, _]| commits).sum();
        if commits != changes.commits {
            wrong.push(format!("the callers' rows count {commits} commits, expected {}", changes.commits));
        }
        let mut counts_by_put = BTreeMap::<i64, Vec<i64>>::new();
        for &[put, count] in &changes.written {
            counts_by_put.entry(put).or_default().push(count);
        }
        let expected = [*last_put, counts_by_put.get(&last_put).map_or(0, Vec::len) as i64];
        if common != expected {
            wrong.push(format!("the common row is {common:?}, expected {expected:?}"));
        }
        for (put, mut counts) in counts_by_put {
            counts.sort_unstable();
            if !counts.iter().copied().eq(1..=counts.len() as i64) {
                wrong.push(format!("the common row has lost or repeated an update after put {put}"));
            }
        }
        Ok(wrong)
    }
}

/// Runs the benchmark and prints its report.
pub fn run(args: &ReadersArgs) -> Outcome {
    let common = CommonArgs { inject_bug: None, seed: args.seed, output: args.output };
    run_and_print("hot-readers", None, &common, |run| measure_all(run, args), |report| report.failed)
}

fn measure_all(run: &Run, args: &ReadersArgs) -> Result<Report, CheckError> {
    let mut shares = Vec::new();
    for &writes_percent in &args.writes {
        note!("{writes_percent} % of the calls write: run, plain retries");
        shares.push(measure(&run.part(&shares.len().to_string())?, args, writes_percent)?);
    }
    let failed = shares.iter().flat_map(Share::sides).any(|(_, side)| !side.measured.differences.is_empty());
    let (&ReadersArgs { callers, rounds, .. }, machine) = (args, Machine::this());
    Ok(Report { callers, rounds, shares, target: RATIO_MIN, machine, failed, seed: run.seed })
}

fn measure(run: &Run, args: &ReadersArgs, writes_percent: u8) -> Result<Share, CheckError> {
    let server = &TableServer::start(run, None)?;
    let side = |table, is_plain| {
        let (callers, calls, puts, last_put) = Default::default();
        server.connect().map(|db| Readers {
            server,
            db,
            table,
            is_plain,
            writes_percent,
            callers,
            calls,
            puts,
            last_put,
        })
    };
    let (queued, plain) = (side("run", false)?, side("plain", true)?);
    let rounds = || alternate(run, args.rounds, args.callers, &[&queued, &plain]);
    let (puts, mut measured) = alongside([&queued, &plain], Readers::put_regularly, rounds)?;
    puts.into_iter().collect::<Result<(), _>>()?;
    let (plain, run) = (plain.results(measured.remove(1)), queued.results(measured.remove(0)));
    let ratio = run.measured.ratio_to(&plain.measured);
    let met = ratio.median >= RATIO_MIN && run.calls.failed + run.puts.failed == 0;
    Ok(Share { writes_percent, run, plain, ratio, met })
}

impl Share {
    fn sides(&self) -> [(&'static str, &Results); 2] {
        [("run", &self.run), ("plain retries", &self.plain)]
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { callers, rounds, shares, seed, .. } = self;
        let rates = "writes, % | `run`, per second | plain retries | ratio (quartiles)";
        let pairs = "attempts per commit | p99, ms | failed calls | failed puts";
        writeln!(f, "| {rates} | {pairs} | ≥ {RATIO_MIN}, none failed | {STEAL} |\n{}|", "|---".repeat(10))?;
        for Share { writes_percent, run, plain, ratio, met } in shares {
            write!(f, "| {writes_percent} | {} | {} | {ratio:.2} | ", run.measured.per_s, plain.measured.per_s)?;
            let (ours, theirs) = (run.calls, plain.calls);
            write!(f, "{:.2}, {:.2} | ", ours.attempts_per_commit, theirs.attempts_per_commit)?;
            write!(f, "{:.1}, {:.1} | ", ours.p99_us / 1e3, theirs.p99_us / 1e3)?;
            write!(f, "{}, {} | {}, {} | ", ours.failed, theirs.failed, run.puts.failed, plain.puts.failed)?;
            writeln!(f, "{} | {} |", verdict(*met), run.measured.disturbance(&plain.measured))?;
        }
        writeln!(f, "\npairs: `run`, plain retries; callers: {callers}; warm-up: {rounds}")?;
        for share in shares {
            for (name, side) in share.sides() {
                for text in &side.measured.differences {
                    writeln!(f, "{} % writes, {name}: {text}", share.writes_percent)?;
                }
            }
        }
        write!(f, "{} (seed {seed})", if self.failed { "FAILED" } else { "the rows hold what was committed" })
    }
}
