//! Tracks write pointers and commit numbers across restarts, and detects duplicates and regressions.

use std::collections::{HashMap, HashSet};

use seriatim_core::{CommitNumber, WritePointer};

use crate::harness::report::EXAMPLES_MAX;

/// Commits verified at the end: fewer than the outcomes that a server retains.
const REMEMBERED_MAX: usize = 200_000;

/// The observations of the load threads between a start and a kill.
#[derive(Debug, Default)]
pub struct Seen {
    /// Pointers that were issued.
    pub begun: Vec<WritePointer>,
    /// Commits that were acknowledged.
    pub committed: Vec<(WritePointer, CommitNumber)>,
    /// Transactions whose commit was sent and not answered.
    pub in_doubt: Vec<WritePointer>,
    /// Transactions whose commit was refused.
    pub refused: Vec<WritePointer>,
    /// The error, if the client library saw a snapshot or pointer regress.
    pub went_back: Option<String>,
}

/// The transactions to verify after a restart.
#[derive(Debug)]
pub struct ToVerify {
    pub committed: HashMap<WritePointer, CommitNumber>,
    pub in_doubt: Vec<WritePointer>,
    pub refused: Vec<WritePointer>,
}

/// The observations of all cycles.
#[derive(Debug, Default)]
pub struct Ledger {
    pointers: HashSet<WritePointer>,
    greatest: WritePointer,
    commits: HashMap<CommitNumber, WritePointer>,
    latest: Vec<(WritePointer, CommitNumber)>,
    /// Acknowledged commits.
    pub acknowledged: u64,
    /// Pointers that were issued twice.
    pub duplicates: u64,
    /// Pointers not above all those of earlier cycles.
    pub went_back: u64,
    /// Commit numbers that two transactions have.
    pub shared_numbers: u64,
    /// Descriptions of the first violations.
    pub examples: Vec<String>,
}

impl Ledger {
    /// Records the observations of one cycle.
    pub fn add_cycle(&mut self, seen: Seen) -> ToVerify {
        let before = self.greatest;
        for pointer in seen.begun {
            if !self.pointers.insert(pointer) {
                self.duplicates += 1;
                self.example(format!("write pointer {pointer} was issued twice"));
            }
            if pointer <= before {
                self.went_back += 1;
                self.example(format!("write pointer {pointer} came after {before}, which was issued before the kill"));
            }
            self.greatest = self.greatest.max(pointer);
        }
        for (tx, csn) in &seen.committed {
            self.acknowledged += 1;
            self.committed(*tx, *csn);
        }
        ToVerify { committed: seen.committed.into_iter().collect(), in_doubt: seen.in_doubt, refused: seen.refused }
    }

    /// Records a confirmed commit.
    pub fn committed(&mut self, tx: WritePointer, csn: CommitNumber) {
        if let Some(other) = self.commits.insert(csn, tx).filter(|other| *other != tx) {
            self.shared_numbers += 1;
            self.example(format!("{other} and {tx} share commit number {csn}"));
        }
        self.latest.push((tx, csn));
    }

    /// The latest commits, whose outcomes the server must still retain.
    pub fn remembered(&self) -> HashMap<WritePointer, CommitNumber> {
        self.latest.iter().rev().take(REMEMBERED_MAX).copied().collect()
    }

    fn example(&mut self, text: String) {
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(begun: &[u64], committed: &[(u64, u64)]) -> Seen {
        Seen {
            begun: begun.iter().copied().map(WritePointer).collect(),
            committed: committed.iter().map(|(tx, csn)| (WritePointer(*tx), CommitNumber(*csn))).collect(),
            in_doubt: Vec::new(),
            refused: Vec::new(),
            went_back: None,
        }
    }

    #[test]
    fn duplicate_and_regressing_numbers_are_detected() {
        let mut ledger = Ledger::default();
        ledger.add_cycle(seen(&[3, 1, 2], &[(1, 1), (3, 2)]));
        ledger.add_cycle(seen(&[7, 5], &[(5, 3)]));
        assert_eq!((ledger.duplicates, ledger.went_back, ledger.shared_numbers), (0, 0, 0));
        ledger.add_cycle(seen(&[6, 8], &[(8, 4)]));
        assert_eq!((ledger.duplicates, ledger.went_back, ledger.shared_numbers), (0, 1, 0));
        ledger.add_cycle(seen(&[9, 9], &[]));
        assert_eq!((ledger.duplicates, ledger.went_back, ledger.shared_numbers), (1, 1, 0));
        ledger.add_cycle(seen(&[10], &[(10, 4)]));
        assert_eq!((ledger.duplicates, ledger.went_back, ledger.shared_numbers), (1, 1, 1));
        assert_eq!((ledger.acknowledged, ledger.examples.len()), (5, 3));
    }
}
