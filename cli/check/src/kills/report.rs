//! The report of `check kills`.

use std::fmt;
use std::time::Duration;

use serde::Serialize;
use seriatim_core::{CommitNumber, Status, WritePointer};

use super::ledger::Ledger;
use crate::harness::report::{Durations, EXAMPLES_MAX};

/// Results of the run. Field names are stable JSON keys.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    /// True if one of the five counts that must be zero is not.
    pub failed: bool,
    /// How often the server was killed and started again.
    pub cycles: u32,
    /// Commits that were acknowledged.
    pub acknowledged: u64,
    /// Acknowledged commits that were missing or renumbered after a kill. Must be 0.
    pub acknowledged_lost: u64,
    /// Refused commits that took effect. Must be 0.
    pub refused_committed: u64,
    /// Write pointers that were issued twice. Must be 0.
    pub duplicate_write_pointers: u64,
    /// Write pointers that were not above those from before a kill. Must be 0.
    pub write_pointers_back: u64,
    /// Commit numbers that two transactions have. Must be 0.
    pub shared_commit_numbers: u64,
    /// In-doubt commits that had committed.
    pub doubtful_committed: u64,
    /// In-doubt commits that had not committed.
    pub doubtful_undone: u64,
    /// Status requests sent.
    pub asked: u64,
    /// From the start of the process to its first answer, in ms.
    pub recovery_ms: Durations,
    /// From freeing a full disk until commits resume, in ms.
    pub resume_ms: Durations,
    pub seed: u64,
    /// Descriptions of the first violations.
    pub examples: Vec<String>,
    #[serde(skip)]
    recoveries: Vec<Duration>,
    #[serde(skip)]
    resumes: Vec<Duration>,
}

impl Report {
    pub fn new(seed: u64) -> Report {
        Report { seed, ..Report::default() }
    }

    /// Records the duration of a restart.
    pub fn recovered(&mut self, took: Duration) {
        self.recoveries.push(took);
    }

    /// Records how long commits took to resume after a full disk.
    pub fn resumed(&mut self, took: Duration) {
        self.resumes.push(took);
    }

    /// Records a refused commit that took effect.
    pub fn refused_but_committed(&mut self, tx: WritePointer, csn: CommitNumber) {
        self.refused_committed += 1;
        self.example(format!("{tx} was refused, and is commit {csn}"));
    }

    /// Records an acknowledged commit whose status has changed.
    pub fn lost(&mut self, tx: WritePointer, csn: CommitNumber, status: Status) {
        self.acknowledged_lost += 1;
        self.example(format!("{tx} was acknowledged as commit {csn}, and is {status:?}"));
    }

    fn example(&mut self, text: String) {
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(text);
        }
    }

    /// Computes the totals and sets `failed`.
    pub fn finish(&mut self, ledger: &Ledger) {
        self.acknowledged = ledger.acknowledged;
        self.duplicate_write_pointers = ledger.duplicates;
        self.write_pointers_back = ledger.went_back;
        self.shared_commit_numbers = ledger.shared_numbers;
        self.examples.extend(ledger.examples.iter().cloned());
        let refused = self.refused_committed;
        let counts = [self.acknowledged_lost, refused, ledger.duplicates, ledger.went_back, ledger.shared_numbers];
        self.failed = counts.iter().any(|count| *count > 0);
        self.recovery_ms = Durations::of(&mut self.recoveries);
        self.resume_ms = Durations::of(&mut self.resumes);
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = [
            ("kills", u64::from(self.cycles)),
            ("commits acknowledged", self.acknowledged),
            ("  of these lost", self.acknowledged_lost),
            ("refused but committed", self.refused_committed),
            ("duplicate write pointers", self.duplicate_write_pointers),
            ("write pointer regressions", self.write_pointers_back),
            ("duplicate commit numbers", self.shared_commit_numbers),
            ("in doubt: committed", self.doubtful_committed),
            ("in doubt: not committed", self.doubtful_undone),
        ];
        for (name, count) in counts {
            writeln!(f, "{name:<30} {count:>12}")?;
        }
        writeln!(f, "{:<30} {}", "recovery p50", self.recovery_ms)?;
        if !self.resumes.is_empty() {
            writeln!(f, "{:<30} {}", "resumed after full disk, p50", self.resume_ms)?;
        }
        self.examples.iter().try_for_each(|example| writeln!(f, "  {example}"))?;
        write!(f, "{} (seed {})", if self.failed { "FAILED" } else { "passed" }, self.seed)
    }
}
