//! The results of the situations, and their tables.

use std::fmt;
use std::io::{self, Write};

use serde::Serialize;
use seriatim_load::report::Report;

use super::Rounds;
use crate::markdown::{Disturbance, ratios, rounded, write_header};
use crate::spread::Spread;

/// The bound that a median ratio has to keep.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Target {
    AtLeast(f64),
    AtMost(f64),
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::AtLeast(least) => write!(f, "≥ {least}"),
            Target::AtMost(most) => write!(f, "≤ {most}"),
        }
    }
}

/// One ratio, of today's release and of the earlier one.
#[derive(Clone, Debug, Serialize)]
struct Row {
    title: String,
    now: Spread,
    before: Option<Spread>,
    target: Target,
    met: bool,
    steal: Disturbance,
}

impl Row {
    fn verdict(&self) -> &'static str {
        if self.met { "met" } else { "missed" }
    }
}

/// The medians of one release at one offered load.
#[derive(Clone, Copy, Debug, Serialize)]
struct Served {
    commits_per_s: f64,
    commit_p99_ms: f64,
}

/// One offered load of the curve.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Point {
    share_of_best_rate: f64,
    offered_per_s: f64,
    now: Served,
    before: Option<Served>,
    steal: Disturbance,
}

impl Point {
    pub fn of(share_of_best_rate: f64, offered_per_s: f64, rounds: &Rounds<Report>) -> Point {
        let served = |reports: &Vec<Report>| {
            let median =
                |figure: fn(&Report) -> f64| Spread::of(reports.iter().map(figure)).map_or(0.0, |it| it.median);
            let commit_p99_ms = median(|report| report.commit_us.map_or(f64::INFINITY, |commits| commits.p99 / 1e3));
            Served { commits_per_s: median(|report| report.tx_per_s), commit_p99_ms }
        };
        let (now, before) = (served(&rounds.sides[0]), rounds.sides.get(1).map(served));
        Point { share_of_best_rate, offered_per_s, now, before, steal: Disturbance::of(&rounds.steal) }
    }

    /// The offered rate; the commits and their p99 now; the same before.
    fn cells(&self) -> [String; 5] {
        let before = |figure: fn(Served) -> f64| self.before.map(figure).map_or("-".to_owned(), rounded);
        let Served { commits_per_s, commit_p99_ms } = self.now;
        let [offered, commits, p99] = [self.offered_per_s, commits_per_s, commit_p99_ms].map(rounded);
        [offered, commits, p99, before(|served| served.commits_per_s), before(|served| served.commit_p99_ms)]
    }
}

/// The results of a run.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Results {
    ratios: Vec<Row>,
    pub(super) curve: Vec<Point>,
}

impl Results {
    /// Adds a row, unless today's release had no turn.
    pub(super) fn add<T>(
        &mut self,
        title: impl Into<String>,
        target: Target,
        rounds: &Rounds<T>,
        ratio: impl Fn(&T) -> f64,
    ) {
        let mut sides = rounds.sides.iter().filter_map(|side| Spread::of(side.iter().map(&ratio)));
        let Some(now) = sides.next() else { return };
        let met = match target {
            Target::AtLeast(least) => now.median >= least,
            Target::AtMost(most) => now.median <= most,
        };
        let steal = Disturbance::of(&rounds.steal);
        self.ratios.push(Row { title: title.into(), now, before: sides.next(), target, met, steal });
    }

    /// Whether today's release has missed a target.
    pub fn is_missed(&self) -> bool {
        self.ratios.iter().any(|row| !row.met)
    }
}

/// Writes the results as text.
///
/// # Errors
/// If writing fails.
pub fn write_table(results: &Results, out: &mut dyn Write) -> io::Result<()> {
    let width = results.ratios.iter().map(|row| row.title.len()).max().unwrap_or(0);
    let range = |Spread { min, median, max }| format!("{median:.2} ({min:.2}-{max:.2})");
    if width > 0 {
        writeln!(out, "{:width$}  {:20} {:20} {:14} steal, %", "", "now", "before", "target")?;
    }
    for row in &results.ratios {
        let (now, before) = (range(row.now), row.before.map_or("-".to_owned(), range));
        let target = format!("{} {}", row.target, row.verdict());
        writeln!(out, "{:width$}  {now:20} {before:20} {target:14} {}", row.title, row.steal)?;
    }
    if !results.curve.is_empty() {
        writeln!(out, "\n load  offered /s  commits /s   p99 ms   before /s   p99 ms  steal, %")?;
    }
    for point in &results.curve {
        let ([offered, commits, p99, commits_before, p99_before], share) = (point.cells(), point.share_of_best_rate);
        writeln!(
            out,
            "{share:5} {offered:>11} {commits:>11} {p99:>8} {commits_before:>11} {p99_before:>8}  {}",
            point.steal
        )?;
    }
    Ok(())
}

/// Writes the results of today's release in the form of the handbook.
///
/// # Errors
/// If writing fails.
pub fn write_markdown(results: &Results, out: &mut dyn Write) -> io::Result<()> {
    if !results.ratios.is_empty() {
        write_header("| situation | ratio (range) | target | |", out)?;
    }
    for row in &results.ratios {
        let Row { title, target, steal, .. } = row;
        writeln!(out, "| {title} | {} | {target} | {} | {steal} |", ratios(row.now), row.verdict())?;
    }
    if !results.curve.is_empty() {
        writeln!(out)?;
        write_header("| load, of the closed-loop rate | offered a second | commits a second | their p99, ms |", out)?;
    }
    for point in &results.curve {
        writeln!(out, "| {} | {} | {} |", point.share_of_best_rate, point.cells()[..3].join(" | "), point.steal)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_todays_median_is_judged() {
        let rounds = |sides: &[[f64; 3]]| Rounds {
            sides: sides.iter().map(|side| side.to_vec()).collect(),
            steal: vec![0.0; 3],
        };
        let mut results = Results::default();
        results.add("rate", Target::AtLeast(0.8), &rounds(&[[0.1, 0.8, 0.9], [0.2; 3]]), |ratio| *ratio);
        results.add("no turn", Target::AtLeast(0.8), &rounds(&[]), |ratio| *ratio);
        assert!(!results.is_missed());
        results.add("time", Target::AtMost(5.0), &rounds(&[[1.0, 5.5, 6.0]]), |ratio| *ratio);
        assert!(results.is_missed());
        let mut page = Vec::new();
        write_markdown(&results, &mut page).unwrap();
        let rows = [
            "| rate | **0.80** (0.10–0.90) | ≥ 0.8 | met | 0.0 (0 of 3) |",
            "| time | **5.50** (1.00–6.00) | ≤ 5 | missed | 0.0 (0 of 3) |",
        ];
        assert_eq!(String::from_utf8(page).unwrap().lines().skip(2).collect::<Vec<_>>(), rows);
    }
}
