//! What a run found, for people and for programs.

use std::fmt;
use std::time::Duration;

use serde::Serialize;
use seriatim_core::{CommitNumber, Status, WritePointer};

use super::ledger::Ledger;

/// Losses that are put into words.
const EXAMPLES_MAX: usize = 10;

/// The findings of a run. Field names are for programs and stay.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    /// True if one of the five counts that must be zero is not.
    pub failed: bool,
    /// How often the server was killed and started again.
    pub cycles: u32,
    /// Commits that were acknowledged.
    pub acknowledged: u64,
    /// Of these, those that were not there after a kill, or under another number. Must be 0.
    pub acknowledged_lost: u64,
    /// Commits that were refused, and are there. Must be 0.
    pub refused_committed: u64,
    /// Write pointers that were handed out twice. Must be 0.
    pub duplicate_write_pointers: u64,
    /// Write pointers that were not above those from before a kill. Must be 0.
    pub write_pointers_back: u64,
    /// Commit numbers that two transactions have. Must be 0.
    pub shared_commit_numbers: u64,
    /// Commits whose answer was lost and that had happened.
    pub doubtful_committed: u64,
    /// Commits whose answer was lost and that had not.
    pub doubtful_undone: u64,
    /// Questions about commits.
    pub asked: u64,
    /// From the start of the process to its first answer, in ms.
    pub recovery_ms: Durations,
    /// From a full disk's having room again to further commits, in ms.
    pub resume_ms: Durations,
    /// Chooses the moments.
    pub seed: u64,
    /// The first violations in words.
    pub examples: Vec<String>,
    #[serde(skip)]
    recoveries: Vec<Duration>,
    #[serde(skip)]
    resumes: Vec<Duration>,
}

/// How long something took.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Durations {
    pub p50: f64,
    pub p99: f64,
    pub max: f64,
}

impl Report {
    /// Of a run that has not begun.
    pub fn new(seed: u64) -> Report {
        Report { seed, ..Report::default() }
    }

    /// A start is over.
    pub fn recovered(&mut self, took: Duration) {
        self.recoveries.push(took);
    }

    /// Commits went on after the disk had been full.
    pub fn resumed(&mut self, took: Duration) {
        self.resumes.push(took);
    }

    /// A commit that was refused is there all the same.
    pub fn undone(&mut self, tx: WritePointer, csn: CommitNumber) {
        self.refused_committed += 1;
        self.example(format!("{tx} was refused, and is commit {csn}"));
    }

    /// An acknowledged commit is not what it was.
    pub fn lost(&mut self, tx: WritePointer, csn: CommitNumber, status: Status) {
        self.acknowledged_lost += 1;
        self.example(format!("{tx} was acknowledged as commit {csn}, and is {status:?}"));
    }

    fn example(&mut self, words: String) {
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(words);
        }
    }

    /// Adds up, and says whether it failed.
    pub fn judge(&mut self, ledger: &Ledger) {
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

impl Durations {
    /// Sorts them.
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

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = [
            ("kills", u64::from(self.cycles)),
            ("commits acknowledged", self.acknowledged),
            ("  of these lost", self.acknowledged_lost),
            ("refused and committed", self.refused_committed),
            ("write pointers twice", self.duplicate_write_pointers),
            ("write pointers that went back", self.write_pointers_back),
            ("commit numbers twice", self.shared_commit_numbers),
            ("answers lost: committed", self.doubtful_committed),
            ("answers lost: not committed", self.doubtful_undone),
        ];
        for (name, count) in counts {
            writeln!(f, "{name:<30} {count:>12}")?;
        }
        writeln!(f, "{:<30} {}", "recovery p50", self.recovery_ms)?;
        if !self.resumes.is_empty() {
            writeln!(f, "{:<30} {}", "disk full and free, p50", self.resume_ms)?;
        }
        self.examples.iter().try_for_each(|example| writeln!(f, "  {example}"))?;
        write!(f, "{} (seed {})", if self.failed { "FAILED" } else { "passed" }, self.seed)
    }
}
