//! `seriatim bench soak`: overwrites rows for a long time, and checks that size and read latency stay flat without a cleaner.
//!
//! Versions stay for the snapshot age, so the first third of the run is not judged. PostgreSQL and fjall reclaim space in cycles, so
//! the other two thirds are compared by their greatest size. A store that kept every version would grow by half between them.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{fmt, thread};

use clap::Args;
use serde::Serialize;
use seriatim_console::output::{Outcome, OutputArgs, note};
use seriatim_kv::{Db, Error, SNAPSHOT_AGE_MAX, Table, Tx};
use seriatim_perf::Steal;

use super::database::{Database, DatabaseArgs};
use super::rows::{key, read, value};
use super::{audit, microseconds};
use crate::error::{CheckError, running};
use crate::harness::args::{CommonArgs, SeedArgs};
use crate::harness::report::{median, usage_error, verdict};
use crate::harness::run::{Run, run_and_print};
use crate::harness::threads::alongside;

const VALUE_BYTES: usize = 100;
/// Each has its own rows, and so knows their last values.
const WRITERS: u32 = 4;
const ROWS_PER_COMMIT: u32 = 10;
/// Rows inserted per transaction.
const AT_ONCE: usize = 1_000;
/// The samples in a third of the run.
const SAMPLES: usize = 20;
/// The sizes that a sample takes the greatest of.
const SIZES_PER_SAMPLE: u32 = 10;
const READ_EVERY: Duration = Duration::from_millis(10);
/// The limits for the last third divided by the second. Latency depends on the machine's other work too.
const SIZE_GROWTH_MAX: f64 = 1.15;
const LATENCY_GROWTH_MAX: f64 = 1.3;
/// A run in which either has a smaller share of its load proves nothing.
const LOAD_KEPT_MIN: f64 = 0.8;

/// Overwrite rows for a long time without a cleaner; exit code 3 unless the stores' size and the read latency stay flat
///
/// The cache is off, so every read reaches a store. The last third of the run is compared with the second. A third must be longer
/// than the snapshot age, and than a cycle of PostgreSQL's autovacuum or of fjall's compactions: about ten minutes is enough.
#[derive(Clone, Debug, Args)]
pub struct SoakArgs {
    #[command(flatten)]
    database: DatabaseArgs,
    /// Duration of the run, in seconds
    #[arg(long, value_name = "S", default_value_t = 1_800, value_parser = clap::value_parser!(u64).range(1..=30 * 86_400))]
    secs: u64,
    /// Rows overwritten in a second, ten in each transaction
    #[arg(long, value_name = "PER_S", default_value_t = 5_000, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Number of rows, of 100 bytes each
    #[arg(long, value_name = "N", default_value_t = 20_000, value_parser = clap::value_parser!(u32).range(i64::from(WRITERS)..=10_000_000))]
    rows: u32,
    /// Use a direct database, which keeps every version; the run must then fail
    #[arg(long, conflicts_with = "url")]
    direct: bool,
    #[command(flatten)]
    seed: SeedArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Results of the run. Field names are stable JSON keys.
#[derive(Serialize)]
struct Report {
    setup: String,
    rows: u32,
    samples: Vec<Sample>,
    thirds: [Sample; 3],
    /// The last third divided by the second.
    size_growth: f64,
    latency_growth: f64,
    problems: Vec<String>,
    failed: bool,
    seed: u64,
}

/// A part of the run.
#[derive(Clone, Copy, Serialize)]
struct Sample {
    /// Its end.
    secs: f64,
    overwrites_per_s: f64,
    /// The greatest size.
    bytes: u64,
    read_p50_us: f64,
    read_p99_us: f64,
    steal_percent: f64,
}

impl Sample {
    const HEADER: &str = "       s  overwrites/s  size, MB  read p50, µs  p99, µs  steal, %";

    /// The greatest size, and the medians of the rest.
    fn of(samples: &[Sample]) -> Sample {
        let median = |figure: fn(&Sample) -> f64| median(samples.iter().map(figure).collect());
        Sample {
            secs: samples[samples.len() - 1].secs,
            overwrites_per_s: samples.iter().map(|it| it.overwrites_per_s).sum::<f64>() / samples.len() as f64,
            bytes: samples.iter().map(|it| it.bytes).max().unwrap_or(0),
            read_p50_us: median(|it| it.read_p50_us),
            read_p99_us: median(|it| it.read_p99_us),
            steal_percent: median(|it| it.steal_percent),
        }
    }
}

/// Runs the benchmark and prints its report.
pub fn run(args: &SoakArgs) -> Outcome {
    if let Some(why) = args.database.conflict() {
        return usage_error(why);
    }
    let common = CommonArgs { inject_bug: None, seed: args.seed, output: args.output };
    run_and_print("soak", None, &common, |run| soak(run, args), |report| report.failed)
}

fn soak(run: &Run, args: &SoakArgs) -> Result<Report, CheckError> {
    let mut setup = args.database.clone();
    setup.snapshot_age_secs.get_or_insert(SNAPSHOT_AGE_MAX.as_secs() as u32);
    let database = Database::create(run, &setup, !args.direct, WRITERS as u16)?;
    let load = Load { db: &database.db, table: Table::new("soak"), args, written: 0.into(), has_failed: false.into() };
    database.own_tables.borrow_mut().push(load.table.clone());
    database.db.set_cache_bytes(0);
    load.fill().map_err(running("fill the table"))?;
    note!("{database}");
    if Duration::from_secs(args.secs) < 6 * database.snapshot_age {
        note!("the size cannot level off in so short a run: raise --secs to at least six times the snapshot age");
    }
    let write = |writer, is_over: &AtomicBool| {
        load.write(writer, run.seed, is_over).inspect_err(|_| load.has_failed.store(true, Ordering::Relaxed))
    };
    let (written, samples) = alongside(0..WRITERS, write, || load.watch(run, &database))?;
    let written = written.into_iter().collect::<Result<Vec<_>, _>>().map_err(running("overwrite rows"))?;
    let wrong = audit(load.db, |tx| load.wrong_rows(tx, &written)).map_err(running("verify the table"))?;
    judge(database.to_string(), (args.rows, args.rate), samples, wrong, run.seed)
}

fn judge(
    setup: String,
    (rows, rate): (u32, u32),
    samples: Vec<Sample>,
    wrong_rows: u32,
    seed: u64,
) -> Result<Report, CheckError> {
    let thirds @ [_, second, last] = [0, 1, 2].map(|third| Sample::of(&samples[third * SAMPLES..][..SAMPLES]));
    let (size_growth, latency_growth) =
        (last.bytes as f64 / second.bytes as f64, last.read_p50_us / second.read_p50_us);
    let limits = [("size", size_growth, SIZE_GROWTH_MAX), ("read latency", latency_growth, LATENCY_GROWTH_MAX)];
    let grown = limits.into_iter().filter(|(_, growth, limit)| growth > limit);
    let mut problems: Vec<_> =
        grown.map(|(what, growth, _)| format!("the {what} grew by a factor of {growth:.2}")).collect();
    problems.extend((wrong_rows > 0).then(|| format!("{wrong_rows} rows lack their last value")));
    if problems.is_empty() && second.overwrites_per_s.min(last.overwrites_per_s) <= LOAD_KEPT_MIN * f64::from(rate) {
        return Err(CheckError::Inconclusive("the writers fell behind: lower --rate"));
    }
    let overwritten = last.overwrites_per_s * (last.secs - second.secs) * VALUE_BYTES as f64;
    if problems.is_empty() && overwritten <= (SIZE_GROWTH_MAX - 1.0) * second.bytes as f64 {
        return Err(CheckError::Inconclusive("so few overwrites could not show growth: raise --rate or --secs"));
    }
    Ok(Report {
        setup,
        rows,
        samples,
        thirds,
        size_growth,
        latency_growth,
        failed: !problems.is_empty(),
        problems,
        seed,
    })
}

struct Load<'a> {
    db: &'a Db,
    table: Table,
    args: &'a SoakArgs,
    /// Rows overwritten so far. Relaxed, like the next: they guard no other memory.
    written: AtomicU64,
    has_failed: AtomicBool,
}

impl Load<'_> {
    /// The value starts with `number`. The rest is random, so that no store compresses it.
    fn put(&self, tx: &mut Tx<'_>, row: u32, number: i64) -> Result<(), Error> {
        let mut value = value([number]);
        value.resize_with(VALUE_BYTES, || fastrand::u8(..));
        tx.put(&self.table, &key([row]), &value)
    }

    fn fill(&self) -> Result<(), Error> {
        let rows: Vec<_> = (0..self.args.rows).collect();
        rows.chunks(AT_ONCE)
            .try_for_each(|rows| self.db.run(|tx| rows.iter().try_for_each(|&row| self.put(tx, row, 0))))
    }

    /// Overwrites every [`WRITERS`]th row. Returns the number in each of them.
    fn write(&self, writer: u32, seed: u64, is_over: &AtomicBool) -> Result<Vec<i64>, Error> {
        let mut numbers = vec![0; (self.args.rows - writer).div_ceil(WRITERS) as usize];
        let pause = Duration::from_secs((WRITERS * ROWS_PER_COMMIT).into()) / self.args.rate;
        let (mut random, mut due) = (fastrand::Rng::with_seed(seed.wrapping_add(writer.into())), Instant::now());
        for number in (1..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
            let places = [(); ROWS_PER_COMMIT as usize].map(|()| random.usize(..numbers.len()));
            self.db
                .run(|tx| places.iter().try_for_each(|&place| self.put(tx, place as u32 * WRITERS + writer, number)))?;
            places.iter().for_each(|&place| numbers[place] = number);
            self.written.fetch_add(ROWS_PER_COMMIT.into(), Ordering::Relaxed);
            // It makes up for a stall of at most a second.
            due = (due + pause).max(Instant::now() - Duration::from_secs(1));
            thread::sleep(due.saturating_duration_since(Instant::now()));
        }
        Ok(numbers)
    }

    /// Reads rows and sizes until the run is over, or a writer has failed.
    fn watch(&self, run: &Run, database: &Database) -> Result<Vec<Sample>, CheckError> {
        let (began, mut random, mut samples) = (Instant::now(), run.random(), Vec::new());
        let (step, mut due) = (Duration::from_secs(self.args.secs) / (3 * SAMPLES as u32 * SIZES_PER_SAMPLE), began);
        note!("{}", Sample::HEADER);
        while samples.len() < 3 * SAMPLES && !self.has_failed.load(Ordering::Relaxed) {
            let (from, written, steal) = (Instant::now(), self.written.load(Ordering::Relaxed), Steal::now());
            let (mut reads, mut bytes) = (Vec::new(), 0);
            due += step * SIZES_PER_SAMPLE;
            let mut size_due = from;
            while reads.is_empty() || Instant::now() < due {
                if Instant::now() >= size_due {
                    (bytes, size_due) = (bytes.max(database.bytes()?), size_due + step);
                }
                reads.push(self.time_read(random.u32(..self.args.rows)).map_err(running("read a row"))?);
                thread::sleep(READ_EVERY);
                run.check_interrupted()?;
            }
            reads.sort_unstable();
            let [read_p50_us, read_p99_us] = [50, 99].map(|percent| microseconds(reads[reads.len() * percent / 100]));
            let overwrites_per_s =
                (self.written.load(Ordering::Relaxed) - written) as f64 / from.elapsed().as_secs_f64();
            let (secs, steal_percent) = (began.elapsed().as_secs_f64(), steal.percent_since());
            let sample = Sample { secs, overwrites_per_s, bytes, read_p50_us, read_p99_us, steal_percent };
            note!("{sample}");
            samples.push(sample);
        }
        Ok(samples)
    }

    /// The nanoseconds of a read. One before it has fetched the feed up to the snapshot, which is not the store's time.
    fn time_read(&self, row: u32) -> Result<u64, Error> {
        let view = self.db.snapshot()?;
        view.get(&self.table, &key([(row + 1) % self.args.rows]))?;
        let asked = Instant::now();
        view.get(&self.table, &key([row]))?.ok_or_else(|| Error::abort("it is missing"))?;
        Ok(asked.elapsed().as_nanos() as u64)
    }

    fn wrong_rows(&self, tx: &Tx<'_>, written: &[Vec<i64>]) -> Result<u32, Error> {
        let mut right = 0;
        for (row, entry) in (0..self.args.rows).zip(tx.scan(&self.table, ..)?) {
            let (entry, due) = (entry?, written[(row % WRITERS) as usize][(row / WRITERS) as usize]);
            right += u32::from(entry.key == key([row]) && read(&entry.value) == [due]);
        }
        Ok(self.args.rows - right)
    }
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Sample { secs, overwrites_per_s, bytes, read_p50_us, read_p99_us, steal_percent } = self;
        write!(f, "{secs:>8.1}{overwrites_per_s:>14.0}{:>10.1}", *bytes as f64 / 1e6)?;
        write!(f, "{read_p50_us:>14.1}{read_p99_us:>9.0}{steal_percent:>10.1}")
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { setup, rows, size_growth, latency_growth, seed, .. } = self;
        writeln!(f, "{setup}; {rows} rows of {VALUE_BYTES} bytes\n{}", Sample::HEADER)?;
        self.samples.iter().try_for_each(|sample| writeln!(f, "{sample}"))?;
        writeln!(f, "by thirds, with the greatest size and the median latency:")?;
        self.thirds.iter().try_for_each(|third| writeln!(f, "{third}"))?;
        write!(f, "the last third against the second: size {size_growth:.2} (at most {SIZE_GROWTH_MAX}), ")?;
        writeln!(f, "read latency {latency_growth:.2} (at most {LATENCY_GROWTH_MAX})")?;
        self.problems.iter().try_for_each(|problem| writeln!(f, "  {problem}"))?;
        write!(f, "{} (seed {seed})", verdict(self.failed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `series` gives size, latency and load by the number of the sample.
    fn problems(series: fn(u64) -> (u64, u64, u64)) -> Option<Vec<String>> {
        let sample = |at: u64| {
            let (bytes, us, load) = series(at);
            let (read_p50_us, overwrites_per_s) = (us as f64, load as f64);
            Sample { secs: at as f64, overwrites_per_s, bytes, read_p50_us, read_p99_us: 0.0, steal_percent: 0.0 }
        };
        let samples = (1..=3 * SAMPLES as u64).map(sample).collect();
        judge(String::new(), (1, 5), samples, 0, 0).ok().map(|report| report.problems)
    }

    #[test]
    fn growth_fails_but_start_cycles_and_spikes_pass() {
        assert_eq!(problems(|at| (at.min(15) * 10 + at % 13 * 20, if at == 50 { 900 } else { 9 }, 5)), Some(vec![]));
        assert_eq!(problems(|at| (20 + at, 9, 5)).unwrap(), ["the size grew by a factor of 1.33"]);
        assert_eq!(problems(|at| (7, at, 5)).unwrap(), ["the read latency grew by a factor of 1.65"]);
        assert_eq!(problems(|at| (7, 9, if at > 40 { 1 } else { 5 })), None);
        assert_eq!(problems(|_| (7, 9, 1)), None);
        assert_eq!(problems(|at| (1_000_000 + 500 * at, 9, 5)), None);
    }
}
