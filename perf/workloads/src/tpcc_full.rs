//! `seriatim bench tpcc-full`: the five transactions of TPC-C through an embedded table server, in turn with PostgreSQL.
//!
//! Clause numbers refer to revision 5.11 of the specification. Terminals have no keying or think times, so a result is no TPC-C result.
//!
//! | file | job |
//! |---|---|
//! | `schema.rs` | the tables, and their initial rows |
//! | `input.rs` | the mix, and the random input of each transaction |
//! | `system.rs` | the interface to both systems, and their terminals |
//! | `on_tables.rs`, `on_postgres.rs` | the transactions on each system |
//! | `conditions.rs` | the consistency conditions |

mod conditions;
mod input;
mod on_postgres;
mod on_tables;
mod schema;
mod system;

use std::fmt;

use clap::{Args, value_parser};
use serde::Serialize;
use seriatim_console::output::{Outcome, OutputArgs, note};
use seriatim_perf::Machine;

use self::input::{KINDS, Scale};
use self::on_postgres::OnPostgres;
use self::on_tables::OnTables;
use self::system::{System, Terminals};
use super::calls::CallFigures;
use super::rounds::{Measured, Quartiles, RoundsArgs, alternate, verdict};
use seriatim_check::error::CheckError;
use seriatim_check::harness::args::{CommonArgs, SeedArgs};
use seriatim_check::harness::run::{Run, run_and_print};

/// The target for Seriatim's rate, divided by that of PostgreSQL.
const RATIO_MIN: f64 = 2.0;
const TERMINALS_PER_WAREHOUSE: u16 = 10;

/// Measure all five transactions of TPC-C on a table server, in turn with PostgreSQL; exit code 3 if the data is inconsistent
///
/// Both sides are serializable and durable. The command starts its own servers, in TMPDIR. Terminals have no keying or think times,
/// and the result is not an audited TPC-C result.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("rounds", |arg| arg.default_value("5")), mut_arg("round_ms", |arg| arg.default_value("5000")))]
pub struct TpccFullArgs {
    /// Number of warehouses, each with about 500 000 rows
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = value_parser!(u16).range(1..=100))]
    warehouses: u16,
    /// Number of threads in all, each running one transaction at a time [default: 10 for each warehouse]
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=1024))]
    terminals: Option<u16>,
    /// Payments add to counters, and write neither warehouse nor district. On PostgreSQL they insert their amounts as new rows
    #[arg(long)]
    counters: bool,
    /// Divide the numbers of items, customers and initial orders by this, for a quick test. The target applies only to 1
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u16).range(1..=100))]
    scale_down: u16,
    /// Megabytes of the table server's row cache, and of PostgreSQL's shared buffers [default: each server's own]
    #[arg(long, value_name = "MB", value_parser = value_parser!(u32).range(1..=1 << 20))]
    cache_mb: Option<u32>,
    /// Milliseconds after each load in which the table server does its deferred work. With less, that work may run in
    /// PostgreSQL's turn
    #[arg(long, value_name = "MS", default_value_t = 2_500)]
    settle_ms: u32,
    /// Leave out PostgreSQL, and so the ratio
    #[arg(long)]
    no_baseline: bool,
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
    #[serde(flatten)]
    scale: Scale,
    terminals: u16,
    counters: bool,
    /// `None` for the defaults.
    cache_mb: Option<u32>,
    #[serde(flatten)]
    rounds: RoundsArgs,
    seriatim: Results,
    baseline: Option<Results>,
    /// Seriatim's rate divided by PostgreSQL's, round by round.
    ratio: Option<Quartiles>,
    /// `None` at a smaller scale.
    target: Option<f64>,
    machine: Machine,
    /// A consistency condition is broken. A missed target is no failure.
    failed: bool,
    seed: u64,
}

#[derive(Serialize)]
struct Results {
    setup: String,
    #[serde(flatten)]
    measured: Measured,
    kinds: Vec<Kind>,
}

#[derive(Serialize)]
struct Kind {
    name: &'static str,
    #[serde(flatten)]
    calls: CallFigures,
}

/// Runs the benchmark and prints its report.
pub fn run(args: &TpccFullArgs) -> Outcome {
    let common = CommonArgs { inject_bug: None, seed: args.seed, output: args.output };
    run_and_print("tpcc-full", None, &common, |run| measure(run, args), |report| report.failed)
}

fn measure(run: &Run, args: &TpccFullArgs) -> Result<Report, CheckError> {
    let &TpccFullArgs { warehouses, counters, scale_down, cache_mb, rounds, .. } = args;
    let terminals = args.terminals.unwrap_or(warehouses * TERMINALS_PER_WAREHOUSE);
    let scale = Scale::new(warehouses, scale_down);
    let mut systems: Vec<Box<dyn System>> = vec![Box::new(OnTables::start(run, counters, cache_mb, args.settle_ms)?)];
    if !args.no_baseline {
        systems.push(Box::new(OnPostgres::start(run, counters, cache_mb, terminals)?));
    }
    let mut sides = Vec::new();
    for system in &systems {
        note!("loading {}", system.setup());
        sides.push(Terminals::load(run, &**system, scale)?);
    }
    let measured = alternate(run, rounds, terminals, &Vec::from_iter(sides.iter().map(|side| side as _)))?;
    let mut results = sides.iter().zip(measured).map(|(side, measured)| {
        let kinds = KINDS.into_iter().zip(&side.calls).map(|(name, calls)| Kind { name, calls: calls.figures() });
        Results { setup: side.system.setup(), measured, kinds: kinds.collect() }
    });
    let (seriatim, baseline) = (results.next().expect("one for each side"), results.next());
    let failed = baseline.iter().chain([&seriatim]).any(|side| !side.measured.differences.is_empty());
    Ok(Report {
        scale,
        terminals,
        counters,
        cache_mb,
        rounds,
        ratio: baseline.as_ref().map(|baseline| seriatim.measured.ratio_to(&baseline.measured)),
        target: (scale_down == 1).then_some(RATIO_MIN),
        failed,
        seriatim,
        baseline,
        machine: Machine::this(),
        seed: run.seed,
    })
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { scale: Scale { warehouses, items, customers }, terminals, rounds, seed, .. } = self;
        let mut sides = vec![("Seriatim", &self.seriatim)];
        sides.extend(self.baseline.iter().map(|side| ("PostgreSQL", side)));
        let variant = if self.counters { " with counters" } else { "" };
        writeln!(f, "TPC-C{variant}, without keying or think times; not an audited result")?;
        writeln!(
            f,
            "warehouses {warehouses}, terminals {terminals}, items {items}, customers of a district {customers}"
        )?;
        sides.iter().try_for_each(|(name, side)| writeln!(f, "{name}: {}", side.setup))?;
        let cache = self.cache_mb.map_or("default".into(), |mb| format!("{mb} MB"));
        writeln!(f, "cache: {cache}; warm-up: {rounds}\n")?;

        let rates = "per second (quartiles) | without deferred work | attempts per commit | failed calls";
        writeln!(f, "| side | {rates} | p50, ms | p99, ms | CPU of client, server, µs | steal, % |")?;
        writeln!(f, "{}|", "|---".repeat(9))?;
        for (name, Results { measured: it, kinds, .. }) in &sides {
            let attempts = kinds.iter().map(|kind| kind.calls.attempts_per_commit * kind.calls.completed as f64);
            let attempts = attempts.sum::<f64>() / it.transactions as f64;
            let failed: u64 = kinds.iter().map(|kind| kind.calls.failed).sum();
            write!(f, "| {name} | {} | {} | {attempts:.2} | {failed} | ", it.per_s, it.under_load_per_s)?;
            let ([client, _, server], p50, p99) = (it.cpu_text(), it.p50_us.median / 1e3, it.p99_us.median / 1e3);
            writeln!(f, "{p50:.1} | {p99:.1} | {client}, {server} | {:.1} |", it.steal_percent)?;
        }

        let counts = "completed | attempts per commit | most attempts | failed calls";
        writeln!(f, "\n| side | transaction | {counts} | p50, ms | p99, ms | max, ms |\n{}|", "|---".repeat(9))?;
        for (side, Results { kinds, .. }) in &sides {
            for Kind { name, calls } in kinds {
                let CallFigures { completed, attempts_per_commit, attempts_max, failed, .. } = calls;
                write!(f, "| {side} | {name} | {completed} | {attempts_per_commit:.2} | {attempts_max} | {failed} | ")?;
                writeln!(f, "{:.1} | {:.1} | {:.1} |", calls.p50_us / 1e3, calls.p99_us / 1e3, calls.max_us / 1e3)?;
            }
        }
        writeln!(f)?;

        if let Some(ratio) = self.ratio {
            let target = self.target.map(|least| format!(" (≥ {least}: {})", verdict(ratio.median >= least)));
            writeln!(f, "ratio: {ratio:.2}{}", target.unwrap_or_default())?;
        }
        for (name, side) in &sides {
            side.measured.differences.iter().try_for_each(|difference| writeln!(f, "{name}: {difference}"))?;
        }
        write!(f, "{} (seed {seed})", if self.failed { "FAILED" } else { "the consistency conditions hold" })
    }
}
