//! Measures two or more sides in turn, so that a slow minute of the machine affects them alike.
//!
//! A side's *turn* is its load, and then the work that it has deferred. The next turn starts when its processes are idle. All CPU time
//! of a turn is charged to its side. The deferred part also counts as time: divided by the processors that the load kept busy, and at
//! least by one. Mere waiting, for a snapshot to age or for a periodic sync, does not count, and neither does the CPU time that the
//! side would have used meanwhile without any work.

use std::fmt;
use std::ops::AddAssign;
use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;
use seriatim_console::output::note;
use seriatim_kv::Error;
use seriatim_perf::{Disturbance, Steal};

use super::callers::{Step, microseconds, repeat};
use seriatim_check::error::{CheckError, running};
use seriatim_check::harness::run::Run;

/// A side is idle if it uses less than [`IDLE_SHARE`] of a processor for this long.
const IDLE_FOR: Duration = Duration::from_millis(50);
const IDLE_SHARE: f64 = 0.3;
/// A server that has other clients may never be idle.
const IDLE_WITHIN: Duration = Duration::from_secs(10);

/// The number and the length of the rounds.
#[derive(Clone, Copy, Debug, Args, Serialize)]
pub struct RoundsArgs {
    /// Number of measured rounds, in each of which every side has a turn
    #[arg(long, value_name = "N", default_value_t = 11, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub rounds: u32,
    /// Milliseconds of load in each turn
    #[arg(long, value_name = "MS", default_value_t = 1_500, value_parser = clap::value_parser!(u64).range(1..=3_600_000))]
    pub round_ms: u64,
    /// Number of unmeasured rounds before them
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub warmup_rounds: u32,
}

impl fmt::Display for RoundsArgs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RoundsArgs { rounds, round_ms, warmup_rounds } = self;
        write!(f, "{warmup_rounds} x {round_ms} ms; measured: {rounds} x {round_ms} ms for each side, in turn")
    }
}

/// Runs one transaction, with its retries.
pub type Caller<'a, C> = Box<dyn FnMut(&mut fastrand::Rng) -> Result<Step<C>, Error> + Send + 'a>;

/// A system under load, whose transactions have effects of type `C`.
pub trait Side<C> {
    /// A caller for one thread, which lasts for all rounds.
    fn caller(&self) -> Result<Caller<'_, C>, CheckError>;

    /// The CPU seconds so far.
    fn cpu(&self) -> Result<Cpu<f64>, CheckError>;

    /// Whether callers may pause for long between attempts. The last calls of a turn then end on an idle machine, so the rate is
    /// taken from the calls that have ended before the time was up.
    fn has_long_pauses(&self) -> bool {
        false
    }

    /// Called once, between the warm-up and the first measured round.
    fn end_warmup(&self) {}

    /// Does the work that the transactions so far have deferred.
    fn settle(&self, run: &Run) -> Result<(), CheckError>;

    /// Describes each difference between the data and the expected effect of `changes`.
    fn differences(&self, changes: &C) -> Result<Vec<String>, CheckError>;
}

/// A figure for each kind of process. `None` if it is part of the client, is absent, or cannot be seen from here.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Cpu<T> {
    pub client: Option<T>,
    pub sequencer: Option<T>,
    pub store: Option<T>,
}

impl Cpu<f64> {
    fn total(self) -> f64 {
        [self.client, self.sequencer, self.store].into_iter().flatten().sum()
    }
}

/// The median of some rounds, and their quartiles.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Quartiles {
    pub q1: f64,
    pub median: f64,
    pub q3: f64,
}

impl Quartiles {
    /// Interpolates between neighbours. `None` without values.
    fn of(values: impl IntoIterator<Item = f64>) -> Option<Quartiles> {
        let mut values: Vec<f64> = values.into_iter().collect();
        values.sort_by(f64::total_cmp);
        let last = values.len().checked_sub(1)?;
        let [q1, median, q3] = [0.25, 0.5, 0.75].map(|share| {
            let place = share * last as f64;
            let (below, above) = (values[place.floor() as usize], values[place.ceil() as usize]);
            below + (above - below) * place.fract()
        });
        Some(Quartiles { q1, median, q3 })
    }
}

impl fmt::Display for Quartiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Quartiles { q1, median, q3 }, digits) = (self, f.precision().unwrap_or(0));
        write!(f, "{median:.digits$} ({q1:.digits$}–{q3:.digits$})")
    }
}

/// One turn of a side. Field names are stable JSON keys.
#[derive(Clone, Copy, Serialize)]
pub struct Turn {
    per_s: f64,
    under_load_per_s: f64,
    p50_us: f64,
    p99_us: f64,
    cpu_us: Cpu<f64>,
    /// The CPU seconds after the load, and those that the idle side uses in as much time. The difference is the deferred work.
    after_load_cpu_secs: f64,
    idle_cpu_secs: f64,
    transactions: u64,
    conflicts: u64,
    given_up: u64,
    steal_percent: f64,
}

/// All turns of a side. Field names are stable JSON keys.
#[derive(Serialize)]
pub struct Measured {
    /// Transactions a second, with the deferred work.
    pub per_s: Quartiles,
    /// Without the work that was left when the load ended.
    pub under_load_per_s: Quartiles,
    pub p50_us: Quartiles,
    pub p99_us: Quartiles,
    /// For each transaction.
    pub cpu_us: Cpu<Quartiles>,
    pub steal_percent: Quartiles,
    pub transactions: u64,
    /// Attempts that were retried.
    pub conflicts: u64,
    /// Transactions that lost all their attempts.
    pub given_up: u64,
    /// Between the data and the committed transactions.
    pub differences: Vec<String>,
    turns: Vec<Turn>,
}

impl Measured {
    /// The steal of the rounds of two sides. Each counts with its worse turn.
    pub fn disturbance(&self, other: &Measured) -> Disturbance {
        let rounds = self.turns.iter().zip(&other.turns);
        Disturbance::of(&rounds.map(|(one, other)| one.steal_percent.max(other.steal_percent)).collect::<Vec<_>>())
    }

    fn of(turns: Vec<Turn>, differences: Vec<String>) -> Measured {
        let known = |figure: fn(&Turn) -> Option<f64>| Quartiles::of(turns.iter().filter_map(figure));
        let all = |figure: fn(&Turn) -> f64| Quartiles::of(turns.iter().map(figure)).expect("at least one round");
        Measured {
            per_s: all(|turn| turn.per_s),
            under_load_per_s: all(|turn| turn.under_load_per_s),
            p50_us: all(|turn| turn.p50_us),
            p99_us: all(|turn| turn.p99_us),
            cpu_us: Cpu {
                client: known(|turn| turn.cpu_us.client),
                sequencer: known(|turn| turn.cpu_us.sequencer),
                store: known(|turn| turn.cpu_us.store),
            },
            steal_percent: all(|turn| turn.steal_percent),
            transactions: turns.iter().map(|turn| turn.transactions).sum(),
            conflicts: turns.iter().map(|turn| turn.conflicts).sum(),
            given_up: turns.iter().map(|turn| turn.given_up).sum(),
            differences,
            turns,
        }
    }

    /// The ratios of the rates, round by round.
    pub fn ratio_to(&self, other: &Measured) -> Quartiles {
        let ratios = self.turns.iter().zip(&other.turns).map(|(ours, theirs)| ours.per_s / theirs.per_s);
        Quartiles::of(ratios).expect("at least one round")
    }

    /// The median CPU time of client, sequencer and store.
    pub fn cpu_text(&self) -> [String; 3] {
        let Cpu { client, sequencer, store } = self.cpu_us;
        [client, sequencer, store].map(|us| us.map_or("-".into(), |us| format!("{:.1}", us.median)))
    }
}

/// The word for a target in a report.
pub fn verdict(is_met: bool) -> &'static str {
    if is_met { "met" } else { "missed" }
}

/// Runs the rounds, and then verifies each side.
pub fn alternate<C: Default + Send + AddAssign>(
    run: &Run,
    args: RoundsArgs,
    callers: u16,
    sides: &[&dyn Side<C>],
) -> Result<Vec<Measured>, CheckError> {
    let mut states = Vec::new();
    for &side in sides {
        let callers = (0..callers).map(|_| side.caller()).collect::<Result<Vec<_>, _>>()?;
        states.push((side, callers, C::default(), Vec::new(), 0.0));
    }
    let (load, mut random) = (Duration::from_millis(args.round_ms), run.random());
    for round in 0..args.warmup_rounds + args.rounds {
        let (seed, mut rates) = (random.u64(..), Vec::new());
        for (side, callers, changes, turns, idle_share) in &mut states {
            if round == args.warmup_rounds {
                side.end_warmup();
                let (before, since) = (side.cpu()?.total(), Instant::now());
                run.wait(load)?;
                *idle_share = (side.cpu()?.total() - before) / since.elapsed().as_secs_f64();
            }
            let turn = take_turn(run, *side, callers, changes, (load, *idle_share), seed)?;
            turns.extend((round >= args.warmup_rounds).then_some(turn));
            rates.push(format!("{:.0}/s", turn.per_s));
        }
        match round.checked_sub(args.warmup_rounds) {
            Some(round) => note!("round {} of {}: {}", round + 1, args.rounds, rates.join(", ")),
            None => note!("warm-up: {}", rates.join(", ")),
        }
    }
    states
        .into_iter()
        .map(|(side, _, changes, turns, _)| Ok(Measured::of(turns, side.differences(&changes)?)))
        .collect()
}

fn take_turn<C: Default + Send + AddAssign>(
    run: &Run,
    side: &dyn Side<C>,
    callers: &mut [Caller<'_, C>],
    changes: &mut C,
    (load, idle_share): (Duration, f64),
    seed: u64,
) -> Result<Turn, CheckError> {
    let (before, steal, began, mut in_time) = (side.cpu()?, Steal::now(), Instant::now(), load);
    let (mut took, totals) = repeat(callers.iter_mut(), seed, || run.wait(load).map(|()| in_time = began.elapsed()))?;
    if side.has_long_pauses() && totals.in_time > 0 {
        took = in_time.mul_f64(totals.ns.len() as f64 / totals.in_time as f64);
    }
    let (loaded, steal_percent, transactions) = (side.cpu()?, steal.percent_since(), totals.ns.len());
    let counts = |error: &Error| transactions == 0 || !matches!(error, Error::RetriesExhausted { .. });
    if let Some(error) = totals.doubt.or(totals.failed.filter(counts)) {
        return Err(running("run a transaction")(error));
    }
    *changes += totals.changes;
    let since = Instant::now();
    side.settle(run)?;
    let (after, took, count) = (wait_until_idle(run, side)?, took.as_secs_f64(), transactions as f64);
    let after_load_cpu_secs = after.total() - loaded.total();
    let idle_cpu_secs = idle_share * since.elapsed().as_secs_f64();
    let each = |part: fn(Cpu<f64>) -> Option<f64>| Some((part(after)? - part(before)?).max(0.0) * 1e6 / count);
    Ok(Turn {
        per_s: count / charged_secs(took, loaded.total() - before.total(), after_load_cpu_secs - idle_cpu_secs),
        under_load_per_s: count / took,
        p50_us: microseconds(totals.ns.value_at_quantile(0.5)),
        p99_us: microseconds(totals.ns.value_at_quantile(0.99)),
        cpu_us: Cpu { client: each(|it| it.client), sequencer: each(|it| it.sequencer), store: each(|it| it.store) },
        after_load_cpu_secs,
        idle_cpu_secs,
        transactions,
        conflicts: totals.retried,
        given_up: totals.given_up,
        steal_percent,
    })
}

fn charged_secs(load_secs: f64, load_cpu: f64, deferred_cpu: f64) -> f64 {
    load_secs + deferred_cpu.max(0.0) / (load_cpu / load_secs).max(1.0)
}

/// Waits for the work that a store does on its own, such as a compaction. Returns the CPU time after it.
fn wait_until_idle<C>(run: &Run, side: &dyn Side<C>) -> Result<Cpu<f64>, CheckError> {
    let (give_up, mut before) = (Instant::now() + IDLE_WITHIN, side.cpu()?);
    loop {
        run.wait(IDLE_FOR)?;
        let now = side.cpu()?;
        if now.total() - before.total() < IDLE_SHARE * IDLE_FOR.as_secs_f64() {
            return Ok(now);
        }
        if Instant::now() >= give_up {
            note!(
                "the servers are still busy after {IDLE_WITHIN:?}, which distorts the figures: stop their other clients"
            );
            return Ok(now);
        }
        before = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quartiles_interpolate() {
        assert_eq!(Quartiles::of([9.0, 1.0, 5.0, 3.0]), Some(Quartiles { q1: 2.5, median: 4.0, q3: 6.0 }));
        assert_eq!(Quartiles::of([]), None);
    }

    #[test]
    fn deferred_work_counts_at_the_pace_of_the_load() {
        assert_eq!([charged_secs(2.0, 4.0, 1.0), charged_secs(2.0, 0.5, 1.0)], [2.5, 3.0]);
    }
}
