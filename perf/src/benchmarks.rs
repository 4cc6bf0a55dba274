//! Benchmarks that compare the sequencer with a baseline, each with a target for the ratio.
//!
//! Each round measures the baseline and then the product, so that a temporary slowdown of the machine affects both. The
//! target applies to the median of the rounds' ratios.
//!
//! A noisy neighbour slows the two sides unequally and can last for minutes. The rounds of a benchmark are therefore
//! spread over [`Sizes::passes`] through all benchmarks.

pub(crate) mod in_process;
mod memory;
mod open_loop;
mod recovery;
mod replay;
mod replies;
mod served;
mod stall;
mod table;

use std::iter::zip;
use std::time::Duration;

use serde::Serialize;

use crate::markdown::{Disturbance, STEAL};
pub use crate::spread::Spread;
use open_loop::HALF;
use seriatim_load::cpu::Steal;
use seriatim_load::error::Error;
use seriatim_load::load::Load;
pub use table::{write_markdown, write_table};

/// Warm-up of a load on a server.
pub(crate) const WARM_UP: Duration = Duration::from_millis(200);

/// Parameters of a benchmark run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sizes {
    /// Use the full sizes for the slow benchmarks: 10 million commits for P8, ten minutes for P9.
    pub full: bool,
    /// Rounds per benchmark, at least 1.
    pub rounds: u32,
    /// Passes through all benchmarks, each with its share of the rounds; at least 1.
    pub passes: u32,
    /// Approximate duration of each side of a round, where the benchmark allows a choice.
    pub side: Duration,
    /// Random seed.
    pub seed: u64,
}

impl Default for Sizes {
    /// Twenty-one rounds of 400 ms for each side, in three passes.
    fn default() -> Sizes {
        Sizes { full: false, rounds: 21, passes: 3, side: Duration::from_millis(400), seed: 1 }
    }
}

/// The target for a benchmark's median ratio.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Bound {
    /// At least this, where more is better.
    AtLeast(f64),
    /// At most this, where less is better.
    AtMost(f64),
}

impl Bound {
    fn is_met_by(self, ratio: f64) -> bool {
        match self {
            Bound::AtLeast(least) => ratio >= least,
            Bound::AtMost(most) => ratio <= most,
        }
    }

    /// The target's value.
    pub fn value(self) -> f64 {
        let (Bound::AtLeast(value) | Bound::AtMost(value)) = self;
        value
    }
}

/// Both sides of a round, in the benchmark's unit. The baseline is measured first.
struct Round {
    baseline: f64,
    product: f64,
}

/// A benchmark's share of one pass.
struct Pass<'p> {
    sizes: Sizes,
    /// The number of rounds that `measured` has after this pass.
    until: usize,
    measured: &'p mut Measured,
    progress: &'p mut dyn FnMut(u32, f64),
}

impl Pass<'_> {
    /// Measures the rounds of this pass, at least one.
    fn rounds(&mut self, mut round: impl FnMut() -> Result<Round, Error>) -> Result<(), Error> {
        while self.measured.rounds.len() < self.until {
            let steal = Steal::now();
            let round = round()?;
            self.measured.steal.push(steal.percent_since());
            (self.progress)(self.measured.rounds.len() as u32 + 1, round.product / round.baseline);
            self.measured.rounds.push(round);
        }
        Ok(())
    }

    /// Sets the remark for the report.
    fn note(&mut self, note: String) {
        self.measured.note = Some(note);
    }

    /// The default load, for the duration of a side.
    fn load(&self) -> Load {
        Load { warmup: WARM_UP, measured: self.sizes.side, seed: self.sizes.seed, ..Load::default() }
    }
}

/// Sets a benchmark up, and measures its rounds.
type Run = fn(&mut Pass<'_>) -> Result<(), Error>;

/// A benchmark and its target.
pub struct Benchmark {
    /// An ID such as `P1`, or `P1/one` for a variant.
    pub id: &'static str,
    /// A short description.
    pub what: &'static str,
    /// The unit of both sides.
    pub unit: &'static str,
    /// The target for the ratio of product to baseline.
    pub bound: Bound,
    rounds: Rounds,
    run: Run,
}

/// The result of a benchmark. Field names are stable JSON keys.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Outcome {
    /// See [`Benchmark::id`].
    pub id: &'static str,
    /// See [`Benchmark::what`].
    pub what: &'static str,
    /// See [`Benchmark::unit`].
    pub unit: &'static str,
    /// The sequencer's result; `None` if the benchmark is not implemented.
    pub product: Option<Spread>,
    /// The baseline's result, in the same unit.
    pub yardstick: Option<Spread>,
    /// Product divided by baseline, per round.
    pub ratio: Option<Spread>,
    /// The target: the value of [`Benchmark::bound`].
    pub bar: f64,
    /// The required relation of the ratio to the target: `>=` or `<=`.
    pub bound: &'static str,
    /// Whether the median ratio meets the target; `None` if the benchmark is not implemented.
    pub met: Option<bool>,
    /// Rounds that were measured.
    pub rounds: u32,
    /// The share of the processors that the host took, and further observations.
    pub note: Option<String>,
}

/// All benchmarks, in order.
pub fn benchmarks() -> Vec<Benchmark> {
    use Bound::{AtLeast, AtMost};
    let new = |id, what, unit, bound, run: Run| Benchmark { id, what, unit, bound, rounds: ANY, run };
    vec![
        new("P1", "begin+commit in process, 64 at a time", "tx/s", AtLeast(0.4), in_process::turns),
        new("P1/one", "the same, begun one by one", "tx/s", AtLeast(0.25), in_process::one_by_one),
        new("P2", "P1 with 10 000 open and 1 000 000 invalid", "tx/s", AtLeast(0.9), in_process::many_open),
        new("P3", "P1 with one open for 1 000 000 commits", "tx/s", AtLeast(0.9), in_process::one_open),
        new("P4/1", "durable server: begins at depth 1", "begins/s", AtLeast(0.85), served::begins::<1>),
        new("P4/16", "durable server: begins at depth 16", "begins/s", AtLeast(0.85), served::begins::<16>),
        new("P4/128", "durable server: begins at depth 128", "begins/s", AtLeast(0.85), served::begins::<128>),
        new("P5", "durable begin+commit over loopback, 16 x 64", "tx/s", AtLeast(0.5), served::transactions),
        new("P5/chained", "the same with chained begins", "tx/s", AtLeast(0.5), served::chained),
        new("P5/synced", "P5 against an echo that syncs the commit", "tx/s", AtLeast(0.6), served::synced),
        new("P6", "durable commit, one client, one at a time: p50", "us", AtMost(1.15), served::one_commit).of(TAIL),
        new("P6/busy", "the same beside a busy thread", "us", AtMost(1.5), served::one_commit_busy).of(TAIL),
        new("P6/served", "P6 against a minimal durable server", "us", AtMost(1.2), served::one_commit_served).of(TAIL),
        new("P7", "log bytes of a transaction of 4 ids", "bytes", AtMost(1.0), in_process::log_bytes).of(BYTES),
        new("P8", "recovery from cold files", "s", AtMost(2.0), recovery::recovery),
        new("P9", "resident memory under full load", "MiB", AtMost(1.05), memory::resident).of(ONCE),
        new("P10/quiet", "reply bytes of a begin, 100 000 invalid", "bytes", AtMost(1.0), replies::quiet).of(BYTES),
        new("P10/busy", "the same at 100 000 tx/s, 1 000 open", "bytes", AtMost(1.0), replies::busy).of(BYTES),
        new("P11", "share of TooOld at an age of 500 000 commits", "share", AtMost(1.0), in_process::too_old),
        new("P12", "P1 on two threads, 16 at a time, sum", "tx/s", AtLeast(0.85), in_process::shared).of(BOTH_CORES),
        new("P12/one", "two threads against one, one at a time", "tx/s", AtLeast(1.3), in_process::two_threads::<1>)
            .of(BOTH_CORES),
        new("P12/64", "the same, 64 at a time", "tx/s", AtLeast(1.6), in_process::two_threads::<64>).of(BOTH_CORES),
        new("P12/served", "P5 with two deciding threads", "tx/s", AtLeast(1.0), served::two_threads).of(BOTH_CORES),
        new("P13", "p99 of a begin while a sync stalls", "us", AtMost(2.0), stall::stall).of(BOTH_CORES),
        new("P14", "P5 as atomic batches of 1 000 bytes", "tx/s", AtLeast(0.2), replay::recorded),
        new("P15", "p99 of a commit with 10 000 stale batches", "us", AtMost(1.5), replay::replay).of(LONG),
        new("P17/20k", "commit at 20 000 tx/s: p50", "us", AtMost(2.0), open_loop::median::<20_000>).of(OPEN),
        new("P17/20k/tail", "the same: p99.9", "us", AtMost(2.0), open_loop::tail::<20_000>).of(OPEN),
        new("P17/60k", "commit at 60 000 tx/s: p50", "us", AtMost(2.0), open_loop::median::<60_000>).of(OPEN),
        new("P17/60k/tail", "the same: p99.9", "us", AtMost(2.0), open_loop::tail::<60_000>).of(OPEN),
        new("P17/half", "commit at half of the full rate: p50", "us", AtMost(2.0), open_loop::median::<HALF>).of(OPEN),
        new("P17/half/tail", "the same: p99.9", "us", AtMost(2.0), open_loop::tail::<HALF>).of(OPEN),
        new("P18", "durable commit + chained begin, 64 x 1", "tx/s", AtLeast(0.85), served::one_at_a_time),
        new("P23", "P5 with 100 bytes of writes in each commit", "tx/s", AtLeast(0.5), served::with_writes),
        new("P23/syncs", "syncs for each such commit, 1 x 1", "syncs", AtMost(1.05), served::syncs).of(BYTES),
    ]
}

/// Adjusts the requested number of rounds: multiplied by `times`, then clamped to `least..=most`.
#[derive(Clone, Copy)]
struct Rounds {
    times: u32,
    least: u32,
    most: u32,
}

/// As many as were asked for.
const ANY: Rounds = Rounds { times: 1, least: 1, most: u32::MAX };
/// Percentiles are noisier than means.
const TAIL: Rounds = Rounds { times: 1, least: 9, ..ANY };
/// Benchmarks that need both cores suffer most from noisy neighbours.
const BOTH_CORES: Rounds = Rounds { times: 2, least: 9, ..ANY };
/// Six benchmarks of one kind, whose rounds are long.
const OPEN: Rounds = Rounds { most: 9, ..ANY };
/// Bytes hardly depend on the machine.
const BYTES: Rounds = Rounds { most: 3, ..ANY };
/// Each round takes ten seconds.
const LONG: Rounds = Rounds { most: 5, ..ANY };
/// For a baseline that exists only once, at the start.
const ONCE: Rounds = Rounds { most: 1, ..ANY };

/// Runs the benchmarks. Calls `progress` after each round with the benchmark, the round number and the ratio.
///
/// # Errors
/// If one of their sides could not be run.
pub fn measure(
    benchmarks: &[Benchmark],
    sizes: &Sizes,
    progress: &mut dyn FnMut(&Benchmark, u32, f64),
) -> Result<Vec<Outcome>, Error> {
    let mut measured: Vec<Measured> = benchmarks.iter().map(|_| Measured::default()).collect();
    let passes = sizes.passes.max(1);
    for pass in 1..=passes {
        // Each pass has a different, reproducible seed.
        let seed = sizes.seed.wrapping_add(u64::from(pass - 1) << 32);
        for (benchmark, measured) in zip(benchmarks, &mut measured) {
            let until = (benchmark.rounds_of(sizes.rounds) * pass / passes) as usize;
            if measured.rounds.len() < until {
                let progress = &mut |round, ratio| progress(benchmark, round, ratio);
                let run = (benchmark.run)(&mut Pass { sizes: Sizes { seed, ..*sizes }, until, measured, progress });
                run.map_err(|source| Error::Bar { id: benchmark.id, source: Box::new(source) })?;
            }
        }
    }
    Ok(zip(benchmarks, measured).map(|(benchmark, measured)| benchmark.outcome(measured)).collect())
}

/// The measurements of one benchmark so far.
#[derive(Default)]
struct Measured {
    rounds: Vec<Round>,
    /// Of each round, in percent.
    steal: Vec<f64>,
    note: Option<String>,
}

impl Benchmark {
    fn of(self, rounds: Rounds) -> Benchmark {
        Benchmark { rounds, ..self }
    }

    /// Whether `name` selects this benchmark: it is the ID, or the part of the ID before `/`.
    pub fn is_called(&self, name: &str) -> bool {
        let rest = self.id.strip_prefix(name);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    /// The number of rounds to run when `asked` are requested.
    fn rounds_of(&self, asked: u32) -> u32 {
        let Rounds { times, least, most } = self.rounds;
        asked.saturating_mul(times).clamp(least, most)
    }

    fn outcome(&self, Measured { rounds, steal, note }: Measured) -> Outcome {
        let host = format!("{STEAL}: {}", Disturbance::of(&steal));
        let note = Some(note.into_iter().fold(host, |host, note| format!("{host}; {note}")));
        let ratio = Spread::of(rounds.iter().map(|round| round.product / round.baseline));
        Outcome {
            id: self.id,
            what: self.what,
            unit: self.unit,
            product: Spread::of(rounds.iter().map(|round| round.product)),
            yardstick: Spread::of(rounds.iter().map(|round| round.baseline)),
            ratio,
            bar: self.bound.value(),
            bound: match self.bound {
                Bound::AtLeast(_) => ">=",
                Bound::AtMost(_) => "<=",
            },
            met: ratio.map(|ratio| self.bound.is_met_by(ratio.median)),
            rounds: rounds.len() as u32,
            note,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spread_computes_the_median() {
        let spread = |rounds: &[f64]| Spread::of(rounds.iter().copied()).map(|spread| spread.median);
        assert_eq!([spread(&[]), spread(&[3.0]), spread(&[4.0, 1.0, 2.0, 9.0])], [None, Some(3.0), Some(3.0)]);
    }

    #[test]
    fn name_selects_a_benchmark_and_its_variants() {
        let called = |name: &str| benchmarks().iter().filter(|benchmark| benchmark.is_called(name)).count();
        assert_eq!([called("P1"), called("P1/one"), called("P10"), called("P"), called("P17/20k")], [2, 1, 2, 0, 2]);
    }

    fn slow(bound: Bound) -> Benchmark {
        let run: Run = |pass| pass.rounds(|| Ok(Round { baseline: 2.0, product: 1.0 }));
        Benchmark { id: "P", what: "", unit: "", bound, rounds: ANY, run }
    }

    #[test]
    fn disturbed_rounds_are_counted() {
        let rounds = (0..3).map(|_| Round { baseline: 1.0, product: 1.0 }).collect();
        let measured = Measured { rounds, steal: vec![9.0, 0.0, 5.0], note: Some("more".into()) };
        let note = slow(Bound::AtMost(1.0)).outcome(measured).note;
        assert_eq!(note.unwrap(), "steal, % (rounds over 5): 5.0 (1 of 3); more");
    }

    #[test]
    fn missed_target_is_no_error() {
        let benchmarks = [slow(Bound::AtLeast(0.6)), slow(Bound::AtMost(0.5))];
        let outcomes = measure(&benchmarks, &Sizes::default(), &mut |_, _, _| {}).expect("measured");
        let met: Vec<_> = outcomes.iter().map(|outcome| outcome.met).collect();
        assert_eq!(met, [Some(false), Some(true)]);
        assert_eq!((outcomes[1].rounds, outcomes[1].ratio.map(|ratio| ratio.max)), (21, Some(0.5)));
    }

    #[test]
    fn rounds_are_spread_over_the_passes() {
        let at_most = || slow(Bound::AtMost(1.0));
        let benchmarks = [
            Benchmark { id: "A", ..at_most() },
            Benchmark { id: "B", ..at_most() }.of(BYTES),
            Benchmark { id: "C", ..at_most() }.of(ONCE),
        ];
        let mut calls = String::new();
        let sizes = Sizes { rounds: 5, passes: 3, ..Sizes::default() };
        measure(&benchmarks, &sizes, &mut |benchmark, round, _| calls += &format!("{}{round} ", benchmark.id))
            .expect("measured");
        assert_eq!(calls, "A1 B1 A2 A3 B2 A4 A5 B3 C1 ");
    }
}
