//! What a sequencer has promised in all its lives, and whether it contradicts itself.

use std::collections::{HashMap, HashSet};

use seriatim_core::{CommitNumber, WritePointer};

/// Commits that are asked about at the end: fewer than the outcomes that a server keeps.
const REMEMBERED_MAX: usize = 200_000;
/// Contradictions that are put into words.
const EXAMPLES_MAX: usize = 10;

/// What the threads saw of one life of the server.
#[derive(Debug, Default)]
pub struct Seen {
    /// Pointers that were handed out.
    pub begun: Vec<WritePointer>,
    /// Commits that were acknowledged.
    pub committed: Vec<(WritePointer, CommitNumber)>,
    /// Transactions whose commit was sent and not answered.
    pub doubtful: Vec<WritePointer>,
    /// Transactions whose commit was refused.
    pub refused: Vec<WritePointer>,
    /// What the server said that cannot be, if it did.
    pub went_back: Option<String>,
}

/// What is to be asked after a life.
#[derive(Debug)]
pub struct Life {
    pub committed: HashMap<WritePointer, CommitNumber>,
    pub doubtful: Vec<WritePointer>,
    pub refused: Vec<WritePointer>,
}

/// See the head of this file.
#[derive(Debug, Default)]
pub struct Ledger {
    pointers: HashSet<WritePointer>,
    greatest: WritePointer,
    commits: HashMap<CommitNumber, WritePointer>,
    latest: Vec<(WritePointer, CommitNumber)>,
    /// Acknowledged commits.
    pub acknowledged: u64,
    /// Pointers that were handed out twice.
    pub duplicates: u64,
    /// Pointers that are not above all of the lives before.
    pub went_back: u64,
    /// Commit numbers that two transactions have.
    pub shared_numbers: u64,
    /// The first contradictions in words.
    pub examples: Vec<String>,
}

impl Ledger {
    /// Enters what was seen of a life.
    pub fn live(&mut self, seen: Seen) -> Life {
        let before = self.greatest;
        for pointer in seen.begun {
            if !self.pointers.insert(pointer) {
                self.duplicates += 1;
                self.example(format!("write pointer {pointer} was handed out twice"));
            }
            if pointer <= before {
                self.went_back += 1;
                self.example(format!(
                    "write pointer {pointer} came after {before}, which was handed out before the kill"
                ));
            }
            self.greatest = self.greatest.max(pointer);
        }
        for (tx, csn) in &seen.committed {
            self.acknowledged += 1;
            self.committed(*tx, *csn);
        }
        Life { committed: seen.committed.into_iter().collect(), doubtful: seen.doubtful, refused: seen.refused }
    }

    /// Enters a commit that is known to be one.
    pub fn committed(&mut self, tx: WritePointer, csn: CommitNumber) {
        if let Some(other) = self.commits.insert(csn, tx).filter(|other| *other != tx) {
            self.shared_numbers += 1;
            self.example(format!("commit {csn} is that of {other} and of {tx}"));
        }
        self.latest.push((tx, csn));
    }

    /// The latest commits, as many as a server keeps the outcomes of.
    pub fn remembered(&self) -> HashMap<WritePointer, CommitNumber> {
        self.latest.iter().rev().take(REMEMBERED_MAX).copied().collect()
    }

    fn example(&mut self, words: String) {
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(words);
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
            doubtful: Vec::new(),
            refused: Vec::new(),
            went_back: None,
        }
    }

    #[test]
    fn a_sequencer_that_contradicts_itself_is_noticed() {
        let mut ledger = Ledger::default();
        ledger.live(seen(&[3, 1, 2], &[(1, 1), (3, 2)]));
        ledger.live(seen(&[7, 5], &[(5, 3)]));
        assert_eq!((ledger.duplicates, ledger.went_back, ledger.shared_numbers), (0, 0, 0));
        ledger.live(seen(&[6, 8], &[(8, 4)]));
        assert_eq!((ledger.duplicates, ledger.went_back, ledger.shared_numbers), (0, 1, 0));
        ledger.live(seen(&[9, 9], &[]));
        assert_eq!((ledger.duplicates, ledger.went_back, ledger.shared_numbers), (1, 1, 0));
        ledger.live(seen(&[10], &[(10, 4)]));
        assert_eq!((ledger.duplicates, ledger.went_back, ledger.shared_numbers), (1, 1, 1));
        assert_eq!((ledger.acknowledged, ledger.examples.len()), (5, 3));
    }
}
