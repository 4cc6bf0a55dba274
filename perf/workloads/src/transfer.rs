//! `seriatim bench transfer`: two reads and two writes through `Db::run`, in turn with the store's own transaction.

mod accounts;
mod baseline;
mod table;

use std::fmt;

use clap::{Args, ValueEnum};
use serde::Serialize;
use seriatim_console::output::{Outcome, OutputArgs};
use seriatim_perf::Machine;

use self::accounts::{Accounts, Op, Transfers};
use self::baseline::Baseline;
use super::database::{Database, DatabaseArgs};
use super::host::Host;
use super::rounds::{Measured, Quartiles, RoundsArgs, Side, alternate};
use seriatim_check::error::{CheckError, running};
use seriatim_check::harness::args::{CommonArgs, SeedArgs, value_name};
use seriatim_check::harness::report::usage_error;
use seriatim_check::harness::run::{Run, run_and_print};

const CALLERS_DEFAULT: u16 = 64;
/// The value of the rows whose memory is measured.
const ROW: [u8; 100] = [b'.'; 100];

/// Measure durable transfers between accounts, in turn with the store's own transactions; exit code 3 if a balance is wrong
///
/// A transfer reads two accounts and writes both, and is retried after a conflict. Without --url the command starts its own servers,
/// in TMPDIR. Work that a side defers is done before the other's turn, and is charged to it.
#[derive(Clone, Debug, Args)]
pub struct TransferArgs {
    #[command(flatten)]
    database: DatabaseArgs,
    /// Also measure the store's own transactions: on the first --url, or on a further server that the run starts
    #[arg(long)]
    baseline: bool,
    /// Measure them on this server
    #[arg(long, value_name = "URL")]
    baseline_url: Option<String>,
    /// What a transaction does
    #[arg(long, value_enum, default_value_t = Op::Transfer)]
    op: Op,
    /// Number of threads, each running one transaction at a time [default: 64; with --table also 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    callers: Option<u16>,
    /// Number of accounts
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(2..=10_000_000))]
    accounts: u32,
    /// Megabytes of the row cache; 0 turns it off [default: that of a new Db]
    #[arg(long, value_name = "MB")]
    cache_mb: Option<u32>,
    /// Measure these setups, or all, each on new servers and with its baseline, and print a table with their targets
    #[arg(long, value_enum, value_name = "SETUP", num_args = 0.., value_delimiter = ',')]
    #[arg(conflicts_with_all = ["store", "shards", "url", "addr", "baseline_url", "op"])]
    table: Option<Vec<table::Setup>>,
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
    op: Op,
    accounts: u32,
    callers: u16,
    /// `None` for the default.
    cache_mb: Option<u32>,
    #[serde(flatten)]
    rounds: RoundsArgs,
    seriatim: Described,
    baseline: Option<Described>,
    /// Seriatim's rate divided by the baseline's, round by round.
    ratio: Option<Quartiles>,
    row_bytes: Option<RowBytes>,
    machine: Machine,
    failed: bool,
    seed: u64,
}

#[derive(Serialize)]
struct Described {
    setup: String,
    #[serde(flatten)]
    measured: Measured,
}

/// The memory that Redis takes for a value of 100 bytes.
#[derive(Clone, Copy, Serialize)]
struct RowBytes {
    seriatim: f64,
    /// As a plain key, whose name is as long as those of table and key together.
    plain: f64,
    ratio: f64,
}

/// Runs the benchmark and prints its report.
pub fn run(args: &TransferArgs) -> Outcome {
    let common = CommonArgs { inject_bug: None, seed: args.seed, output: args.output };
    if let Some(why) = args.database.conflict() {
        return usage_error(why);
    }
    match &args.table {
        Some(setups) => {
            let setups = if setups.is_empty() { table::Setup::value_variants() } else { setups };
            run_and_print("transfer", None, &common, |run| table::measure(run, args, setups), |table| table.failed)
        }
        None => run_and_print("transfer", None, &common, |run| measure(run, args), |report| report.failed),
    }
}

fn measure(run: &Run, args: &TransferArgs) -> Result<Report, CheckError> {
    let (callers, accounts) = (args.callers.unwrap_or(CALLERS_DEFAULT), Accounts { count: args.accounts, op: args.op });
    let url = args.baseline_url.as_ref().or(args.database.url.first().filter(|_| args.baseline));
    let baseline = match url {
        Some(url) => Some(Baseline::at(url, accounts)?),
        None if args.baseline => Some(Baseline::start(&run.part("baseline")?, &args.database, accounts, callers)?),
        None => None,
    };
    let database = Database::create(run, &args.database, callers)?;
    args.cache_mb.inspect(|&mb| database.db.set_cache_bytes((mb as usize) << 20));
    let transfers = Transfers::fill(&database, accounts)?;
    run.check_interrupted()?;
    let mut sides: Vec<&dyn Side<i64>> = vec![&transfers];
    sides.extend(baseline.as_ref().map(|baseline| baseline as &dyn Side<i64>));
    let mut measured = alternate(run, args.rounds, callers, &sides)?.into_iter();
    let seriatim = Described { setup: database.to_string(), measured: measured.next().expect("one for each side") };
    let row_bytes = match &baseline {
        Some(baseline) if args.op == Op::Transfer => row_bytes(run, &database, &transfers, baseline)?,
        _ => None,
    };
    let baseline = baseline.zip(measured.next()).map(|(it, measured)| Described { setup: it.to_string(), measured });
    let failed = baseline.iter().chain([&seriatim]).any(|side| !side.measured.differences.is_empty());
    Ok(Report {
        op: args.op,
        accounts: args.accounts,
        callers,
        cache_mb: args.cache_mb,
        rounds: args.rounds,
        ratio: baseline.as_ref().map(|baseline| seriatim.measured.ratio_to(&baseline.measured)),
        failed,
        seriatim,
        baseline,
        row_bytes,
        machine: Machine::this(),
        seed: run.seed,
    })
}

/// Adds as many rows as there are accounts to each side, if both are in Redis. That doubles every hash table exactly once.
fn row_bytes(
    run: &Run,
    database: &Database,
    transfers: &Transfers<'_>,
    baseline: &Baseline,
) -> Result<Option<RowBytes>, CheckError> {
    let hosts = Vec::from_iter(database.hosts.iter().filter_map(Host::redis));
    let count = transfers.accounts.count;
    if hosts.is_empty() || hosts.len() < database.hosts.len() {
        return Ok(None);
    }
    let Some(plain) = baseline.growth(count..2 * count, &ROW)? else { return Ok(None) };
    let bytes = || hosts.iter().map(|host| host.bytes()).sum::<Result<u64, _>>();
    let before = bytes()?;
    transfers.insert(count..2 * count, &ROW).map_err(running("insert rows"))?;
    database.settle(run)?;
    let [seriatim, plain] = [bytes()?.saturating_sub(before), plain].map(|all| all as f64 / f64::from(count));
    Ok(Some(RowBytes { seriatim, plain, ratio: seriatim / plain }))
}

impl Report {
    fn sides(&self) -> impl Iterator<Item = (&'static str, &Described)> {
        [("Seriatim", &self.seriatim)].into_iter().chain(self.baseline.iter().map(|side| ("baseline", side)))
    }

    /// The cache, the warm-up and the rounds.
    fn method(&self) -> String {
        let cache = self.cache_mb.map_or("default".into(), |mb| format!("{mb} MB"));
        format!("cache: {cache}; warm-up: every account read once, then {}", self.rounds)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { accounts, callers, seed, .. } = self;
        writeln!(f, "{}, accounts {accounts}, callers {callers}", value_name(self.op))?;
        self.sides().try_for_each(|(name, side)| writeln!(f, "{name}: {}", side.setup))?;
        writeln!(f, "{}\n", self.method())?;
        let mut line = |title: &str, cell: &dyn Fn(&str, &Measured) -> String| {
            let cells: String =
                self.sides().map(|(name, side)| format!("{:>26}", cell(name, &side.measured))).collect();
            writeln!(f, "{title:<26}{cells}")
        };
        line("median (quartiles)", &|name, _| name.into())?;
        line("transactions a second", &|_, side| side.per_s.to_string())?;
        line("  without deferred work", &|_, side| side.under_load_per_s.to_string())?;
        line("p50, µs", &|_, side| side.p50_us.to_string())?;
        line("p99, µs", &|_, side| side.p99_us.to_string())?;
        line("conflicts", &|_, side| format!("{} in {}", side.conflicts, side.transactions))?;
        if self.sides().any(|(_, side)| side.measured.given_up > 0) {
            line("given up", &|_, side| side.given_up.to_string())?;
        }
        for (place, part) in ["client", "sequencer", "store"].iter().enumerate() {
            line(&format!("CPU of the {part}, µs"), &|_, side| side.cpu_text()[place].clone())?;
        }
        line("steal, %", &|_, side| format!("{:.1}", side.steal_percent))?;
        writeln!(f)?;
        self.ratio.iter().try_for_each(|ratio| writeln!(f, "ratio: {ratio:.2}"))?;
        self.row_bytes.iter().try_for_each(|bytes| writeln!(f, "{bytes}"))?;
        for (name, side) in self.sides() {
            side.measured.differences.iter().try_for_each(|difference| writeln!(f, "{name}: {difference}"))?;
        }
        write!(f, "{} (seed {seed})", if self.failed { "FAILED" } else { "the balances are right" })
    }
}

impl fmt::Display for RowBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RowBytes { seriatim, plain, ratio } = self;
        write!(f, "a row of {} bytes takes {seriatim:.0} bytes, a plain key {plain:.0}: ratio {ratio:.2}", ROW.len())
    }
}
