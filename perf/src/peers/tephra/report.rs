//! Medians, ratios and goals of the comparison with Tephra's client, and their table.

use std::io::{self, Write};
use std::time::Duration;

use serde::Serialize;
use seriatim_load::error::Error;
use seriatim_load::machine::RunInfo;

use crate::benchmarks::Spread;
use crate::markdown::{Disturbance, rounded, write_header};
use crate::peers::generator::Window;
use crate::peers::{Measured, WRITES};

/// The greatest ratio of Seriatim's server CPU time to Tephra's that meets the goal.
const SERVER_CPU_GOAL: f64 = 0.25;

/// The results of all scenarios.
#[derive(Clone, PartialEq, Debug, Serialize)]
#[non_exhaustive]
pub struct Report {
    /// The versions of Tephra and Java.
    pub version: String,
    /// The further flags of `seriatim serve`.
    pub server_flags: Vec<String>,
    /// Rounds of each scenario.
    pub rounds: u32,
    /// The measured time of one side in one round, in seconds.
    pub side_s: f64,
    /// The scenarios, in the order in which they ran.
    pub scenarios: Vec<Outcome>,
    /// The information needed to reproduce the run.
    pub run: RunInfo,
}

/// The result of one scenario.
#[derive(Clone, PartialEq, Debug, Serialize)]
#[non_exhaustive]
pub struct Outcome {
    /// The scenario's ID.
    pub id: &'static str,
    /// Its connections and preload.
    pub what: String,
    /// The sides. Tephra is the first.
    pub sides: Vec<SideResult>,
    steal: Disturbance,
}

/// The rounds of one side in one scenario.
#[derive(Clone, PartialEq, Debug, Serialize)]
#[non_exhaustive]
pub struct SideResult {
    /// The server and its durability.
    pub side: &'static str,
    /// Its measurements.
    pub figures: Figures,
    /// `None` for Tephra itself.
    pub versus_tephra: Option<Ratios>,
}

/// Measurements over the rounds, or their ratios. CPU times are user plus system time of all threads.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
#[non_exhaustive]
pub struct Figures {
    /// Commits a second.
    pub per_s: Spread,
    /// Median time from start to commit, µs.
    pub p50_us: Spread,
    /// p99 of that time, µs.
    pub p99_us: Spread,
    /// The server's CPU time for each commit, µs.
    pub server_cpu_us: Spread,
    /// The client's CPU time for each commit, µs.
    pub client_cpu_us: Spread,
}

/// A side of Seriatim, compared with Tephra.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
#[non_exhaustive]
pub struct Ratios {
    /// Each measurement divided by Tephra's of the same round.
    pub ratios: Figures,
    /// The lower limit for the ratio of rates, if the scenario has one.
    pub rate_goal: Option<Goal>,
    /// The upper limit for the ratio of server CPU times.
    pub server_cpu_goal: Goal,
}

/// A limit for a ratio.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
#[non_exhaustive]
pub struct Goal {
    /// The limit.
    pub limit: f64,
    /// Whether the median ratio is within the limit.
    pub met: bool,
}

/// One side of one round, in the order of the fields of [`Figures`].
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Sample([f64; 5]);

impl Sample {
    pub fn of(window: &Window) -> Result<Sample, Error> {
        let Measured { per_s, p50_us, p99_us } = window.measured()?;
        let each_us = |cpu: Duration| cpu.as_micros() as f64 / window.commits as f64;
        Ok(Sample([per_s, p50_us, p99_us, each_us(window.server_cpu), each_us(window.client_cpu)]))
    }

    fn divided_by(self, other: Sample) -> Sample {
        Sample(std::array::from_fn(|index| self.0[index] / other.0[index]))
    }
}

impl Figures {
    fn of(samples: impl Iterator<Item = Sample> + Clone) -> Figures {
        let [per_s, p50_us, p99_us, server_cpu_us, client_cpu_us] = std::array::from_fn(|index| {
            Spread::of(samples.clone().map(|sample| sample.0[index])).expect("at least one round")
        });
        Figures { per_s, p50_us, p99_us, server_cpu_us, client_cpu_us }
    }

    fn columns(&self) -> [Spread; 5] {
        [self.per_s, self.p50_us, self.p99_us, self.server_cpu_us, self.client_cpu_us]
    }
}

impl Outcome {
    /// Each round has a sample for each label, Tephra's first.
    pub(super) fn of(
        id: &'static str,
        what: String,
        rate_goal: Option<f64>,
        labels: &[&'static str],
        rounds: &[Vec<Sample>],
        steal: &[f64],
    ) -> Outcome {
        let versus_tephra = |index: usize| {
            let ratios = Figures::of(rounds.iter().map(|round| round[index].divided_by(round[0])));
            Ratios {
                ratios,
                rate_goal: rate_goal.map(|limit| Goal { limit, met: ratios.per_s.median >= limit }),
                server_cpu_goal: Goal { limit: SERVER_CPU_GOAL, met: ratios.server_cpu_us.median <= SERVER_CPU_GOAL },
            }
        };
        let sides = labels.iter().enumerate().map(|(index, side)| SideResult {
            side,
            figures: Figures::of(rounds.iter().map(|round| round[index])),
            versus_tephra: (index > 0).then(|| versus_tephra(index)),
        });
        Outcome { id, what, sides: sides.collect(), steal: Disturbance::of(steal) }
    }
}

/// Writes a table for each scenario.
///
/// # Errors
/// If writing fails.
pub fn write_table(report: &Report, out: &mut dyn Write) -> io::Result<()> {
    let Report { version, server_flags, rounds, side_s, scenarios, run } = report;
    writeln!(out, "{version}; {} processors for server and client", run.machine.processors)?;
    writeln!(out, "start, canCommit with {WRITES} keys, commit; medians of {rounds} alternating rounds of {side_s} s")?;
    writeln!(out, "CPU: user plus system time for each commit; ratio: Seriatim / Tephra, median (least-greatest)")?;
    if !server_flags.is_empty() {
        writeln!(out, "further flags of seriatim serve: {}", server_flags.join(" "))?;
    }
    scenarios.iter().try_for_each(|outcome| write_outcome(outcome, out))
}

/// Writes Tephra and Seriatim on disk in the form of the handbook, followed by the tables of [`write_table`].
///
/// # Errors
/// If writing fails.
pub fn write_markdown(report: &Report, out: &mut dyn Write) -> io::Result<()> {
    write_header("| load | transactions a second | ratio | p50, ms | p99, ms | server CPU, µs each | ratio |", out)?;
    for Outcome { what, sides, steal, .. } in &report.scenarios {
        let [ref tephra, SideResult { figures, versus_tephra: Some(versus), .. }, ..] = sides[..] else { continue };
        let [rates, p50, p99, cpu] = [(0, 1.0), (1, 1e3), (2, 1e3), (3, 1.0)].map(|(column, unit)| {
            [tephra.figures, figures].map(|side| rounded(side.columns()[column].median / unit)).join(", ")
        });
        let (ratio, cpu_ratio) = (versus.ratios.per_s.median, versus.ratios.server_cpu_us.median);
        writeln!(out, "| {what} | {rates} | {ratio:.2} | {p50} | {p99} | {cpu} | {cpu_ratio:.2} | {steal} |")?;
    }
    writeln!(out)?;
    write_table(report, out)
}

fn write_outcome(outcome: &Outcome, out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "\n{}", outcome.what)?;
    write_row(out, "", ["commits/s", "p50 us", "p99 us", "server CPU us", "client CPU us"].map(str::to_owned))?;
    for SideResult { side, figures, versus_tephra } in &outcome.sides {
        write_row(out, side, figures.columns().map(|spread| format!("{:.0}", spread.median)))?;
        let Some(Ratios { ratios, rate_goal, server_cpu_goal }) = versus_tephra else { continue };
        let range = |Spread { min, median, max }| format!("{median:.2} ({min:.2}-{max:.2})");
        write_row(out, "  ratio", ratios.columns().map(range))?;
        let verdict = |bound, Goal { limit, met }| format!("{bound} {limit}: {}", if met { "met" } else { "MISSED" });
        let rate = rate_goal.map(|goal| verdict(">=", goal)).unwrap_or_default();
        write_row(out, "  goal", [rate, String::new(), String::new(), verdict("<=", *server_cpu_goal), String::new()])?;
    }
    Ok(())
}

fn write_row(out: &mut dyn Write, label: &str, cells: [String; 5]) -> io::Result<()> {
    let cells = cells.map(|cell| format!(" {cell:>19}")).concat();
    writeln!(out, "  {label:<28}{}", cells.trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two seconds, in which the client used one second of CPU time.
    fn window(commits: u64, server_cpu_ms: u64) -> Window {
        let (length, client_cpu) = (Duration::from_secs(2), Duration::from_secs(1));
        let server_cpu = Duration::from_millis(server_cpu_ms);
        Window { length, commits, p50_ns: 1500, p99_ns: 9000, server_cpu, client_cpu }
    }

    /// The ratios of the rates are 4, 1 and 2, and those of the server CPU times 0.25, 1 and 0.5.
    fn outcome(rate_goal: f64) -> Outcome {
        let round = |commits: [u64; 2]| commits.map(|commits| Sample::of(&window(commits, 1000)).unwrap()).to_vec();
        let rounds = [[1000, 4000], [5000, 5000], [4000, 8000]].map(round);
        Outcome::of("id", "what".to_owned(), Some(rate_goal), &["theirs", "ours"], &rounds, &[0.0; 3])
    }

    #[test]
    fn cpu_time_is_divided_by_the_commits_of_the_window() {
        assert_eq!(Sample::of(&window(4000, 200)).unwrap(), Sample([2000.0, 1.5, 9.0, 50.0, 250.0]));
        assert!(Sample::of(&window(0, 200)).is_err());
    }

    #[test]
    fn ratios_pair_the_sides_of_each_round() {
        let sides = outcome(2.0).sides;
        assert_eq!((sides[0].figures.per_s.median, sides[1].figures.per_s.median), (2000.0, 2500.0));
        assert_eq!(sides[0].versus_tephra, None);
        let ratios = sides[1].versus_tephra.unwrap().ratios;
        assert_eq!(ratios.per_s, Spread { min: 1.0, median: 2.0, max: 4.0 });
        assert_eq!(ratios.server_cpu_us, Spread { min: 0.25, median: 0.5, max: 1.0 });
    }

    #[test]
    fn goals_are_judged_by_the_median_ratio() {
        for (limit, expected) in [(2.0, "goal >= 2: met <= 0.25: MISSED"), (3.0, "goal >= 3: MISSED <= 0.25: MISSED")] {
            let mut table = Vec::new();
            write_outcome(&outcome(limit), &mut table).unwrap();
            let table = String::from_utf8(table).unwrap().split_whitespace().collect::<Vec<_>>().join(" ");
            assert!(table.contains("ratio 2.00 (1.00-4.00)") && table.ends_with(expected), "{table}");
        }
    }
}
