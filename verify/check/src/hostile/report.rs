//! The report of `check hostile`: measurements, their limits, and a verdict for each scenario.

use std::fmt;
use std::time::Duration;

use serde::Serialize;

use super::Scenario;
use crate::error::CheckError;
use crate::harness::args::value_name;
use crate::harness::report::verdict;
use seriatim_console::output::chain;

/// A measurement and its limit. Field names are stable JSON keys.
#[derive(Debug, Serialize)]
pub struct Finding {
    what: &'static str,
    value: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    at_most: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    at_least: Option<f64>,
    /// True if the value violates an enforced limit.
    failed: bool,
}

/// The numbers of one scenario.
#[derive(Debug)]
pub struct Findings {
    all: Vec<Finding>,
    /// Free-text remarks.
    words: Vec<String>,
    untimed: bool,
}

impl Findings {
    pub fn new(untimed: bool) -> Findings {
        Findings { all: Vec::new(), words: Vec::new(), untimed }
    }

    /// Records a value without a limit.
    pub fn note(&mut self, what: &'static str, value: f64) {
        self.all.push(Finding { what, value, at_most: None, at_least: None, failed: false });
    }

    /// Records a value with an upper limit that is always enforced.
    pub fn at_most(&mut self, what: &'static str, value: f64, limit: f64) {
        // NaN violates every limit.
        let failed = !matches!(value.partial_cmp(&limit), Some(order) if order.is_le());
        self.all.push(Finding { what, value, at_most: Some(limit), at_least: None, failed });
    }

    /// Records a value with a lower limit that is always enforced.
    pub fn at_least(&mut self, what: &'static str, value: f64, limit: f64) {
        let failed = !matches!(value.partial_cmp(&limit), Some(order) if order.is_ge());
        self.all.push(Finding { what, value, at_most: None, at_least: Some(limit), failed });
    }

    /// Records a time, or a ratio of times, whose upper limit `--untimed` disables.
    pub fn time_at_most(&mut self, what: &'static str, value: f64, limit: f64) {
        self.at_most(what, value, limit);
        if self.untimed
            && let Some(finding) = self.all.last_mut()
        {
            finding.failed = false;
        }
    }

    /// Records by how many bytes the server's memory grew, and the limit for that.
    pub fn memory_growth(&mut self, grown: u64, limit: u64) {
        self.at_most("server's memory grew by, MiB", (grown >> 20) as f64, (limit >> 20) as f64);
    }

    /// Adds a remark, such as an example of an error.
    pub fn remark(&mut self, words: impl Into<String>) {
        self.words.push(words.into());
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Status {
    Passed,
    Failed,
    /// The scenario cannot run on this machine.
    Impossible,
}

/// The result of one scenario. Field names are stable JSON keys.
#[derive(Debug, Serialize)]
pub struct Verdict {
    scenario: Scenario,
    verdict: Status,
    secs: f64,
    findings: Vec<Finding>,
    words: Vec<String>,
}

impl Verdict {
    pub fn new(scenario: Scenario, findings: Findings, result: Result<(), CheckError>, took: Duration) -> Verdict {
        let Findings { all, mut words, .. } = findings;
        let verdict = match &result {
            Ok(()) if all.iter().any(|finding| finding.failed) => Status::Failed,
            Ok(()) => Status::Passed,
            Err(CheckError::Impossible(_)) => Status::Impossible,
            // An unresponsive server is exactly the failure that the scenarios look for.
            Err(_) => Status::Failed,
        };
        words.extend(result.err().map(|error| chain(&error)));
        Verdict { scenario, verdict, secs: took.as_secs_f64(), findings: all, words }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.line(f)?;
        for Finding { what, value, at_most, at_least, failed } in &self.findings {
            let mark = if *failed { " <-- FAILED" } else { "" };
            write!(f, "\n  {what:<62} {:>10}", number(*value))?;
            match (at_most, at_least) {
                (Some(limit), _) => write!(f, ", {} at most{mark}", number(*limit))?,
                (_, Some(limit)) => write!(f, ", {} at least{mark}", number(*limit))?,
                _ => {}
            }
        }
        self.words.iter().try_for_each(|words| write!(f, "\n  {words}"))
    }
}

impl Verdict {
    fn line(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = value_name(self.scenario);
        let verdict = match self.verdict {
            Status::Passed => "passed",
            Status::Failed => "FAILED",
            Status::Impossible => "not possible here",
        };
        write!(f, "{name:<12} {verdict:<18} {:>6.1} s", self.secs)
    }
}

/// Formats a value with two decimals, unless it is whole or at least 1000.
fn number(value: f64) -> String {
    if value.fract() == 0.0 || value.abs() >= 1000.0 { format!("{value:.0}") } else { format!("{value:.2}") }
}

/// Results of the run. Field names are stable JSON keys.
#[derive(Debug, Serialize)]
pub struct Report {
    /// True if a limit did not hold.
    pub failed: bool,
    /// True if a scenario could not run on this machine.
    pub could_not: bool,
    seed: u64,
    scenarios: Vec<Verdict>,
}

impl Report {
    pub fn new(seed: u64, scenarios: Vec<Verdict>) -> Report {
        let has = |status| scenarios.iter().any(|verdict| verdict.verdict == status);
        Report { failed: has(Status::Failed), could_not: has(Status::Impossible), seed, scenarios }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for verdict in &self.scenarios {
            verdict.line(f)?;
            writeln!(f)?;
        }
        write!(f, "{} (seed {})", verdict(self.failed), self.seed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(untimed: bool, find: impl FnOnce(&mut Findings), result: Result<(), CheckError>) -> Status {
        let mut findings = Findings::new(untimed);
        find(&mut findings);
        Verdict::new(Scenario::Stop, findings, result, Duration::ZERO).verdict
    }

    #[test]
    fn violated_limit_fails_except_times_when_untimed() {
        assert_eq!(verdict(false, |found| found.at_most("n", 1.0, 1.0), Ok(())), Status::Passed);
        assert_eq!(verdict(true, |found| found.at_most("n", 2.0, 1.0), Ok(())), Status::Failed);
        assert_eq!(verdict(true, |found| found.at_least("n", 0.0, 1.0), Ok(())), Status::Failed);
        assert_eq!(verdict(true, |found| found.at_most("n", f64::NAN, 1.0), Ok(())), Status::Failed);
        assert_eq!(verdict(false, |found| found.time_at_most("n", 2.0, 1.0), Ok(())), Status::Failed);
        assert_eq!(verdict(true, |found| found.time_at_most("n", 2.0, 1.0), Ok(())), Status::Passed);
    }

    #[test]
    fn unsupported_scenario_is_skipped_and_error_fails() {
        assert_eq!(verdict(false, |_| {}, Err(CheckError::Impossible("no root"))), Status::Impossible);
        assert_eq!(verdict(false, |_| {}, Err(CheckError::Inconclusive("no answer"))), Status::Failed);
    }
}
