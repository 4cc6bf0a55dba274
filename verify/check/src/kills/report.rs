//! The report of `check kills`.

use std::fmt;

use serde::Serialize;

use crate::harness::report::{Durations, verdict, write_table};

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
    pub was_filled: bool,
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
        write_table(f, 30, &counts)?;
        writeln!(f, "{:<30} {}", "recovery p50", self.recovery_ms)?;
        if self.was_filled {
            writeln!(f, "{:<30} {}", "resumed after full disk, p50", self.resume_ms)?;
        }
        self.examples.iter().try_for_each(|example| writeln!(f, "  {example}"))?;
        write!(f, "{} (seed {})", verdict(self.failed), self.seed)
    }
}
