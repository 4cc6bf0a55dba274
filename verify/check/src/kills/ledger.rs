//! Tracks write pointers and commit numbers across restarts, and detects losses, duplicates and regressions.

use std::collections::{HashMap, HashSet};

use seriatim_client::Error;
use seriatim_core::{CommitNumber, Status, WritePointer};

use super::report::Report;
use crate::harness::report::Violations;

/// Commits verified at the end: fewer than the outcomes that a server retains.
const REMEMBERED_MAX: usize = 200_000;

type Commit = (WritePointer, CommitNumber);
type Answer = Result<Status, Error>;

/// The observations of the load threads between a start and a kill.
#[derive(Debug, Default)]
pub struct Seen {
    /// Pointers that were issued.
    pub begun: Vec<WritePointer>,
    /// Commits that were acknowledged.
    pub committed: Vec<Commit>,
    /// Transactions whose commit was sent and not answered.
    pub in_doubt: Vec<WritePointer>,
    /// Transactions whose commit was refused.
    pub refused: Vec<WritePointer>,
}

/// The observations of all cycles.
#[derive(Debug, Default)]
pub struct Ledger {
    pointers: HashSet<WritePointer>,
    greatest: WritePointer,
    commits: HashMap<CommitNumber, WritePointer>,
    latest: Vec<Commit>,
    counts: Report,
    violations: Violations,
}

impl Ledger {
    /// Records the observations of one cycle.
    pub fn add_cycle(&mut self, seen: &Seen) {
        let before = self.greatest;
        for pointer in &seen.begun {
            if !self.pointers.insert(*pointer) {
                self.counts.duplicate_write_pointers += 1;
                self.violations.add(format!("write pointer {pointer} was issued twice"));
            }
            if *pointer <= before {
                self.counts.write_pointers_back += 1;
                self.violations
                    .add(format!("write pointer {pointer} came after {before}, which was issued before the kill"));
            }
            self.greatest = self.greatest.max(*pointer);
        }
        seen.committed.iter().for_each(|(tx, csn)| self.committed(*tx, *csn));
        self.counts.acknowledged += seen.committed.len() as u64;
        self.counts.cycles += 1;
    }

    /// Verifies the status of acknowledged commits.
    pub fn verify(&mut self, committed: &[Commit], status: impl Fn(WritePointer) -> Answer) -> Result<(), Error> {
        for (tx, csn) in committed {
            let status = status(*tx)?;
            self.counts.asked += 1;
            if status != Status::Committed(*csn) {
                self.counts.acknowledged_lost += 1;
                self.violations.add(format!("{tx} was acknowledged as commit {csn}, and is {status:?}"));
            }
        }
        Ok(())
    }

    /// Verifies that refused commits took no effect, and records the outcomes of those in doubt.
    pub fn settle(&mut self, seen: &Seen, settle: impl Fn(WritePointer) -> Answer) -> Result<(), Error> {
        for tx in &seen.refused {
            if let Status::Committed(csn) = settle(*tx)? {
                self.counts.refused_committed += 1;
                self.violations.add(format!("{tx} was refused, and is commit {csn}"));
            }
        }
        for tx in &seen.in_doubt {
            if let Status::Committed(csn) = settle(*tx)? {
                self.counts.doubtful_committed += 1;
                self.committed(*tx, csn);
            } else {
                self.counts.doubtful_undone += 1;
            }
        }
        Ok(())
    }

    /// The latest commits, whose outcomes the server must still retain.
    pub fn remembered(&self) -> Vec<Commit> {
        self.latest.iter().rev().take(REMEMBERED_MAX).copied().collect()
    }

    pub fn into_report(self) -> Report {
        Report { failed: self.violations.count() > 0, examples: self.violations.examples(), ..self.counts }
    }

    /// Records a confirmed commit.
    fn committed(&mut self, tx: WritePointer, csn: CommitNumber) {
        if let Some(other) = self.commits.insert(csn, tx).filter(|other| *other != tx) {
            self.counts.shared_commit_numbers += 1;
            self.violations.add(format!("{other} and {tx} share commit number {csn}"));
        }
        self.latest.push((tx, csn));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_and_regressing_numbers_are_detected() {
        let mut ledger = Ledger::default();
        let mut add_cycle = |begun: &[u64], committed: &[(u64, u64)]| {
            let begun = begun.iter().copied().map(WritePointer).collect();
            let committed = committed.iter().map(|(tx, csn)| (WritePointer(*tx), CommitNumber(*csn))).collect();
            ledger.add_cycle(&Seen { begun, committed, ..Seen::default() });
            let counts = &ledger.counts;
            (counts.duplicate_write_pointers, counts.write_pointers_back, counts.shared_commit_numbers)
        };
        add_cycle(&[3, 1, 2], &[(1, 1), (3, 2)]);
        assert_eq!(add_cycle(&[7, 5], &[(5, 3)]), (0, 0, 0));
        assert_eq!(add_cycle(&[6, 8], &[(8, 4)]), (0, 1, 0));
        assert_eq!(add_cycle(&[9, 9], &[]), (1, 1, 0));
        assert_eq!(add_cycle(&[10], &[(10, 4)]), (1, 1, 1));
        let report = ledger.into_report();
        assert_eq!((report.acknowledged, report.examples.len()), (5, 3));
    }
}
