//! `seriatim bench workloads`: SmallBank, YCSB A to F and TPC-C, each on a direct and on a logged database in turn.

use std::{fmt, fs};

use clap::{Args, ValueEnum};
use serde::Serialize;
use seriatim_console::output::{Outcome, OutputArgs, note};
use seriatim_perf::STEAL;

use super::Workload;
use super::database::{Database, DatabaseArgs, Loaded};
use super::rounds::{Measured, Quartiles, RoundsArgs, alternate};
use super::smallbank::Smallbank;
use super::tpcc::Tpcc;
use super::ycsb::{Mix, Ycsb};
use crate::error::{CheckError, doing};
use crate::harness::args::{CommonArgs, SeedArgs};
use crate::harness::report::usage_error;
use crate::harness::run::{Run, run_and_print};

/// The size of YCSB's records.
const RECORD_BYTES: u32 = 1_000;
/// The approximate number of rows in a warehouse.
const ROWS_PER_WAREHOUSE: u32 = 12_500;

/// Measure SmallBank, YCSB A to F and TPC-C, each on a direct and on a logged database; exit code 3 if a table is wrong
///
/// The two databases take turns, as in `bench transfer`, and the result is a Markdown table. Without --url each gets new servers,
/// in TMPDIR.
#[derive(Clone, Debug, Args)]
pub struct AllArgs {
    /// The workloads [default: all]
    #[arg(value_enum, value_name = "WORKLOAD")]
    only: Vec<Name>,
    #[command(flatten)]
    database: DatabaseArgs,
    /// Number of threads, each running one transaction at a time
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=1024))]
    callers: u16,
    /// Customers of SmallBank and records of YCSB; TPC-C gets a warehouse for each 12500
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(2..=10_000_000))]
    rows: u32,
    /// Megabytes of the logged database's row cache; 0 turns it off [default: that of a new Db]
    #[arg(long, value_name = "MB")]
    cache_mb: Option<u32>,
    #[command(flatten)]
    rounds: RoundsArgs,
    #[command(flatten)]
    seed: SeedArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Clone, Copy, Debug, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum Name {
    Smallbank,
    YcsbA,
    YcsbB,
    YcsbC,
    YcsbD,
    YcsbE,
    YcsbF,
    Tpcc,
}

impl Name {
    fn title(self) -> &'static str {
        match self {
            Name::Smallbank => "SmallBank",
            Name::YcsbA => "YCSB A: 50 % updates",
            Name::YcsbB => "YCSB B: 5 % updates",
            Name::YcsbC => "YCSB C: reads only",
            Name::YcsbD => "YCSB D: newest records",
            Name::YcsbE => "YCSB E: short scans",
            Name::YcsbF => "YCSB F: read-modify-write",
            Name::Tpcc => "TPC-C: new-order and payment",
        }
    }
}

/// Results of the run. Field names are stable JSON keys.
#[derive(Serialize)]
struct Report {
    callers: u16,
    rows: u32,
    /// `None` for the default.
    cache_mb: Option<u32>,
    #[serde(flatten)]
    rounds: RoundsArgs,
    workloads: Vec<Row>,
    failed: bool,
    seed: u64,
}

#[derive(Serialize)]
struct Row {
    workload: Name,
    /// The direct database and the logged one.
    setups: [String; 2],
    direct: Measured,
    logged: Measured,
    /// The logged rate divided by the direct one, round by round.
    ratio: Quartiles,
}

/// Runs the benchmark and prints its report.
pub fn run(args: &AllArgs) -> Outcome {
    if let Some(why) = args.database.conflict() {
        return usage_error(why);
    }
    let common = CommonArgs { inject_bug: None, seed: args.seed, output: args.output };
    run_and_print("workloads", None, &common, |run| measure_all(run, args), |report| report.failed)
}

fn measure_all(run: &Run, args: &AllArgs) -> Result<Report, CheckError> {
    let (&AllArgs { callers, rows, cache_mb, rounds, .. }, mut workloads) = (args, Vec::new());
    for &name in if args.only.is_empty() { Name::value_variants() } else { &args.only } {
        note!("{}", name.title());
        let run = run.part(&workloads.len().to_string())?;
        let ycsb = |mix| measure(&run, args, name, || Ycsb::new(mix, rows, RECORD_BYTES));
        workloads.push(match name {
            Name::Smallbank => measure(&run, args, name, || Smallbank::new(rows)),
            Name::YcsbA => ycsb(Mix::A),
            Name::YcsbB => ycsb(Mix::B),
            Name::YcsbC => ycsb(Mix::C),
            Name::YcsbD => ycsb(Mix::D),
            Name::YcsbE => ycsb(Mix::E),
            Name::YcsbF => ycsb(Mix::F),
            Name::Tpcc => measure(&run, args, name, || Tpcc::new(rows.div_ceil(ROWS_PER_WAREHOUSE))),
        }?);
        // Otherwise the kernel would write these files during the next workload.
        fs::remove_dir_all(&run.directory).map_err(doing("remove a workload's files"))?;
    }
    let failed = workloads.iter().any(|row| row.differences().next().is_some());
    Ok(Report { callers, rows, cache_mb, rounds, workloads, failed, seed: run.seed })
}

fn measure<W: Workload>(run: &Run, args: &AllArgs, workload: Name, new: impl Fn() -> W) -> Result<Row, CheckError> {
    let create = |name, is_logged| Database::create(&run.part(name)?, &args.database, is_logged, args.callers);
    let (direct, logged, workloads) = (create("direct", false)?, create("logged", true)?, [new(), new()]);
    args.cache_mb.inspect(|&mb| logged.db.set_cache_bytes((mb as usize) << 20));
    let sides = [Loaded::fill(run, &direct, &workloads[0])?, Loaded::fill(run, &logged, &workloads[1])?];
    let (mut measured, setups) = (
        alternate(run, args.rounds, args.callers, &[&sides[0], &sides[1]])?,
        [&direct, &logged].map(Database::to_string),
    );
    let (logged, direct) = (measured.remove(1), measured.remove(0));
    Ok(Row { workload, setups, ratio: logged.ratio_to(&direct), direct, logged })
}

impl Row {
    fn differences(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let sides = [("direct", &self.direct), ("logged", &self.logged)];
        sides.into_iter().flat_map(|(kind, side)| side.differences.iter().map(move |text| (kind, text)))
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "| workload | direct, per second | logged, per second | ratio | p99 in ms: direct, logged | retries, % | {STEAL} |"
        )?;
        writeln!(f, "|---|---|---|---|---|---|---|")?;
        for Row { workload, direct, logged, ratio, .. } in &self.workloads {
            let both = |figure: fn(&Measured) -> f64| format!("{:.1}, {:.1}", figure(direct), figure(logged));
            let (p99, steal) = (both(|side| side.p99_us.median / 1e3), direct.disturbance(logged));
            let retries = both(|side| 100.0 * side.conflicts as f64 / side.transactions as f64);
            let (title, direct, logged) = (workload.title(), direct.per_s, logged.per_s);
            writeln!(f, "| {title} | {direct} | {logged} | **{:.2}** | {p99} | {retries} | {steal} |", ratio.median)?;
        }
        writeln!(f)?;
        self.workloads.iter().take(1).flat_map(|row| &row.setups).try_for_each(|setup| writeln!(f, "{setup}"))?;
        let Report { callers, rows, rounds: RoundsArgs { rounds, round_ms, warmup_rounds }, seed, .. } = self;
        let cache = self.cache_mb.map_or("default".into(), |mb| format!("{mb} MB"));
        writeln!(f, "callers: {callers}; rows: {rows}; cache: {cache}; warm-up: {warmup_rounds} x {round_ms} ms")?;
        writeln!(f, "measured: {rounds} x {round_ms} ms for each side, in turn; medians, and quartiles in brackets")?;
        for row in &self.workloads {
            let (title, given_up) = (row.workload.title(), row.direct.given_up + row.logged.given_up);
            row.differences().try_for_each(|(kind, text)| writeln!(f, "{title}, {kind}: {text}"))?;
            if given_up > 0 {
                writeln!(f, "{title}: {given_up} transactions lost all their attempts")?;
            }
        }
        write!(f, "{} (seed {seed})", if self.failed { "FAILED" } else { "the tables hold what was committed" })
    }
}
