//! `seriatim bench transfer --table`: each setup with 1 and with 64 callers, beside its targets.

use std::{fmt, fs};

use clap::ValueEnum;
use serde::Serialize;
use seriatim_console::output::note;
use seriatim_perf::STEAL;

use super::accounts::Op;
use super::{CALLERS_DEFAULT, Report, TransferArgs};
use crate::database::Product;
use crate::rounds::verdict;
use seriatim_check::error::{CheckError, doing};
use seriatim_check::harness::run::Run;

/// The numbers of callers that have targets.
const CALLERS: [u16; 2] = [1, CALLERS_DEFAULT];
/// The targets for p99 divided by p50 with 64 callers, and for the memory of a row divided by that of a plain key.
const TAIL_MAX: f64 = 4.0;
const ROW_BYTES_MAX: f64 = 2.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Setup {
    /// One Redis
    Redis,
    /// Three Redis, against one
    ThreeRedis,
    /// A Redis Cluster of three primaries, against one Redis
    Cluster,
    /// PostgreSQL
    Postgres,
    /// `Db::open`, against PostgreSQL
    Fjall,
    /// Two reads with `get`, against MGET
    Read,
    /// Two reads with `get_many`, against MGET
    ReadMany,
}

impl Setup {
    /// Its title, what it runs, and the least ratio for each of [`CALLERS`].
    fn definition(self) -> (&'static str, Product, Option<u8>, Op, [f64; 2]) {
        match self {
            Setup::Redis => ("one Redis", Product::Redis, None, Op::Transfer, [0.9, 1.5]),
            Setup::ThreeRedis => ("three Redis, against one", Product::Redis, Some(3), Op::Transfer, [0.8, 1.3]),
            Setup::Cluster => ("a Redis Cluster, against one", Product::Cluster, None, Op::Transfer, [0.8, 1.3]),
            Setup::Postgres => ("PostgreSQL", Product::Postgres, None, Op::Transfer, [1.0, 2.0]),
            Setup::Fjall => ("`Db::open`, against PostgreSQL", Product::Fjall, None, Op::Transfer, [1.0, 2.0]),
            Setup::Read => ("two reads, against `MGET`", Product::Redis, None, Op::Read, [0.35, 0.7]),
            Setup::ReadMany => ("the same with `get_many`", Product::Redis, None, Op::ReadMany, [0.5, 0.7]),
        }
    }
}

/// Results of the run. Field names are stable JSON keys.
#[derive(Serialize)]
pub struct Table {
    rows: Vec<Row>,
    /// A balance is wrong. A missed target is no failure.
    pub failed: bool,
}

#[derive(Serialize)]
struct Row {
    name: Setup,
    /// `None` for other numbers of callers.
    target: Option<f64>,
    #[serde(flatten)]
    report: Report,
}

pub fn measure(run: &Run, args: &TransferArgs, setups: &[Setup]) -> Result<Table, CheckError> {
    let mut rows = Vec::new();
    for &name in setups {
        let (title, store, shards, op, targets) = name.definition();
        for callers in args.callers.map_or(CALLERS.to_vec(), |callers| vec![callers]) {
            note!("{title}, callers {callers}");
            let (database, part) = (args.database.with_store(store, shards), run.part(&rows.len().to_string())?);
            let args = TransferArgs { database, op, callers: Some(callers), baseline: true, ..args.clone() };
            let target = CALLERS.iter().position(|&known| known == callers).map(|place| targets[place]);
            rows.push(Row { name, target, report: super::measure(&part, &args)? });
            // Otherwise the kernel would write these files during the next setup.
            fs::remove_dir_all(&part.directory).map_err(doing("remove a setup's files"))?;
        }
    }
    Ok(Table { failed: rows.iter().any(|row| row.report.failed), rows })
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "| setup | callers | Seriatim, per second | baseline | ratio (quartiles) | target | | {STEAL} |")?;
        writeln!(f, "|---|---|---|---|---|---|---|---|")?;
        for Row { name, target, report } in &self.rows {
            let (ours, Some(baseline), Some(ratio)) = (&report.seriatim.measured, &report.baseline, report.ratio)
            else {
                continue;
            };
            let rates = format!("{:.0} | {:.0}", ours.per_s.median, baseline.measured.per_s.median);
            let target = target.map_or(" | ".into(), |least| format!("≥ {least} | {}", verdict(ratio.median >= least)));
            let (title, callers, steal) = (name.definition().0, report.callers, ours.disturbance(&baseline.measured));
            writeln!(f, "| {title} | {callers} | {rates} | {ratio:.2} | {target} | {steal} |")?;
        }
        writeln!(
            f,
            "\n| setup | callers | side | p50, µs | p99, µs | p99 / p50 | conflicts, % | CPU, µs: client | sequencer | store |"
        )?;
        writeln!(f, "|---|---|---|---|---|---|---|---|---|---|")?;
        for Row { name, target, report } in &self.rows {
            for (place, (side, described)) in report.sides().enumerate() {
                let (title, callers, it) = (name.definition().0, report.callers, &described.measured);
                let (p50, p99, cpu) = (it.p50_us.median, it.p99_us.median, it.cpu_text().join(" | "));
                let mut tail = format!("{:.1}", p99 / p50);
                if place == 0 && target.is_some() && callers == CALLERS_DEFAULT {
                    tail += &format!(" (≤ {TAIL_MAX}: {})", verdict(p99 <= TAIL_MAX * p50));
                }
                let conflicts = 100.0 * it.conflicts as f64 / it.transactions as f64;
                writeln!(
                    f,
                    "| {title} | {callers} | {side} | {p50:.0} | {p99:.0} | {tail} | {conflicts:.2} | {cpu} |"
                )?;
            }
        }
        writeln!(f)?;
        for rows in self.rows.chunk_by(|one, other| one.name == other.name) {
            let Row { name, report, .. } = &rows[0];
            write!(f, "- {}", name.definition().0)?;
            report.sides().try_for_each(|(side, described)| write!(f, ". {side}: {}", described.setup))?;
            if let Some(bytes) = report.row_bytes {
                write!(f, "; {bytes} (≤ {ROW_BYTES_MAX}: {})", verdict(bytes.ratio <= ROW_BYTES_MAX))?;
            }
            writeln!(f)?;
            for (side, described) in rows.iter().flat_map(|row| row.report.sides()) {
                described.measured.differences.iter().try_for_each(|text| writeln!(f, "  {side}: {text}"))?;
            }
        }
        let Some(Row { report, .. }) = self.rows.first() else { return Ok(()) };
        writeln!(f, "\naccounts: {}; {}", report.accounts, report.method())?;
        write!(f, "{} (seed {})", if self.failed { "FAILED" } else { "the balances are right" }, report.seed)
    }
}
