//! Building blocks for reports, and the exit codes of checks.

use std::fmt;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::Serialize;

use super::calls::went_back;
use super::threads::lock;
use crate::error::CheckError;
use seriatim_console::output::{EXIT_FAILED, Outcome, OutputArgs, chain, note};

/// Exit code for invalid usage.
const EXIT_USAGE: u8 = 2;
/// Exit code after Ctrl-C.
pub const EXIT_INTERRUPTED: u8 = 130;

/// Maximum number of violations described in a report.
pub const EXAMPLES_MAX: usize = 10;

/// Prints the result of a check and returns its exit code.
pub fn print_report<R: Serialize + fmt::Display>(
    output: OutputArgs,
    checked: Result<R, CheckError>,
    has_failed: impl FnOnce(&R) -> bool,
) -> Outcome {
    match checked {
        Ok(report) => {
            output.print(&report, |report, out| writeln!(out, "{report}"))?;
            Ok(if has_failed(&report) { ExitCode::from(EXIT_FAILED) } else { ExitCode::SUCCESS })
        }
        Err(CheckError::Interrupted) => Ok(ExitCode::from(EXIT_INTERRUPTED)),
        Err(error) if is_finding(&error) => {
            let error = chain(&error);
            let report = serde_json::json!({ "failed": true, "error": error });
            output.print(&report, |_, out| writeln!(out, "{error}\nFAILED"))?;
            Ok(ExitCode::from(EXIT_FAILED))
        }
        Err(error) => Err(error.into()),
    }
}

/// Ends a check whose arguments cannot work.
pub fn usage_error(why: &str) -> Outcome {
    note!("seriatim: {why}");
    Ok(ExitCode::from(EXIT_USAGE))
}

/// Whether an error shows a server bug. Clients tolerate every injected fault, so a client failure does.
fn is_finding(error: &CheckError) -> bool {
    matches!(error, CheckError::Client { .. }) || went_back(error)
}

/// Violations of the server's guarantees: their number, and descriptions of the first few. Any thread may add one.
#[derive(Debug, Default, Serialize)]
pub struct Violations {
    #[serde(rename = "contradictions")]
    count: AtomicU64,
    examples: Mutex<Vec<String>>,
}

impl Violations {
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    pub fn add(&self, description: impl fmt::Display) {
        if self.count.fetch_add(1, Ordering::Relaxed) < EXAMPLES_MAX as u64 {
            lock(&self.examples).push(description.to_string());
        }
    }

    pub fn examples(&self) -> Vec<String> {
        lock(&self.examples).clone()
    }
}

pub fn verdict(has_failed: bool) -> &'static str {
    if has_failed { "FAILED" } else { "passed" }
}

/// Writes one labelled count per line.
pub fn write_counts<const N: usize>(f: &mut fmt::Formatter<'_>, counts: [(&str, u64); N]) -> fmt::Result {
    write_table(f, 42, &counts)
}

/// The same, with labels of another width.
pub fn write_table(f: &mut fmt::Formatter<'_>, width: usize, counts: &[(&str, u64)]) -> fmt::Result {
    counts.iter().try_for_each(|(name, count)| writeln!(f, "{name:<width$} {count:>12}"))
}

pub fn median(mut all: Vec<f64>) -> f64 {
    all.sort_unstable_by(f64::total_cmp);
    all[all.len() / 2]
}

/// Percentiles of durations, in ms.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Durations {
    pub p50: f64,
    pub p99: f64,
    pub max: f64,
}

impl Durations {
    /// Computes the percentiles, sorting `all` in place.
    pub fn of(all: &mut [Duration]) -> Durations {
        all.sort_unstable();
        let ms = |share: f64| {
            let place = (all.len() as f64 * share) as usize;
            let took = all.get(place.min(all.len().saturating_sub(1)));
            took.map_or(0.0, |took| (took.as_secs_f64() * 1e4).round() / 10.0)
        };
        Durations { p50: ms(0.5), p99: ms(0.99), max: ms(1.0) }
    }
}

impl fmt::Display for Durations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Durations { p50, p99, max } = self;
        write!(f, "{p50:>12} ms, p99 {p99} ms, max {max} ms")
    }
}
