//! What was committed and what was read, and their comparison with a serial replay in commit order.

use seriatim_core::{CommitNumber, WritePointer};

use crate::harness::report::Violations;

/// Counters between which amounts move. They always sum to 0.
pub const ACCOUNTS: usize = 8;
/// The counter to which every transaction adds 1.
pub const COMMITS: usize = ACCOUNTS;

/// How a transfer changes the account that it takes from. The other account always gets an add.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Debit {
    Add,
    ReadAndAdd,
    ReadAndWrite,
}

/// One attempt at a transfer.
#[derive(Clone, Copy, Debug)]
pub struct Transfer {
    pub tx: WritePointer,
    /// The last commit in its snapshot.
    pub snapshot: CommitNumber,
    pub debit: Debit,
    pub from: usize,
    pub to: usize,
    pub amount: i64,
    /// The value of `from`, if it was read.
    pub read: Option<i64>,
}

/// One counter in one snapshot.
pub struct Reading {
    pub csn: CommitNumber,
    pub method: &'static str,
    pub counter: usize,
    pub value: i64,
}

#[derive(Default)]
pub struct Ledger {
    pub committed: Vec<(CommitNumber, Transfer)>,
    pub in_doubt: Vec<Transfer>,
    pub readings: Vec<Reading>,
}

impl Ledger {
    /// The number of committed transfers of one kind.
    pub fn count(&self, debit: Debit) -> u64 {
        self.committed.iter().filter(|(_, transfer)| transfer.debit == debit).count() as u64
    }

    /// Replays the commits. A reading must show those up to its snapshot, and a transfer must have read the latest value.
    pub fn verify(mut self, violations: &Violations) {
        self.committed.sort_by_key(|(csn, _)| *csn);
        self.readings.sort_by_key(|reading| reading.csn);
        let (mut due, mut commits) = ([0; ACCOUNTS + 1], self.committed.into_iter().peekable());
        for Reading { csn, method, counter, value } in self.readings {
            while let Some((_, Transfer { tx, from, to, amount, read, .. })) = commits.next_if(|next| next.0 <= csn) {
                if let Some(read) = read.filter(|read| *read != due[from]) {
                    violations.add(format!("{tx} read {read} from counter {from}, but committed over {}", due[from]));
                }
                due[from] -= amount;
                due[to] += amount;
                due[COMMITS] += 1;
            }
            let due = due[counter];
            if value != due {
                violations.add(format!("{method} of counter {counter} at commit {csn} found {value}, expected {due}"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The violations after two transfers of 5, of which the second has read.
    fn violations(read: i64, csn: u64, value: i64) -> u64 {
        let first = Transfer {
            tx: WritePointer(1),
            snapshot: CommitNumber(0),
            debit: Debit::Add,
            from: 0,
            to: 1,
            amount: 5,
            read: None,
        };
        let second = Transfer { debit: Debit::ReadAndAdd, read: Some(read), ..first };
        let committed = vec![(CommitNumber(7), second), (CommitNumber(3), first)];
        let readings = vec![Reading { csn: CommitNumber(csn), method: "a get", counter: 1, value }];
        let violations = Violations::default();
        Ledger { committed, readings, ..Ledger::default() }.verify(&violations);
        violations.count()
    }

    #[test]
    fn reads_must_match_the_commits_before_them() {
        assert_eq!([violations(-5, 6, 5), violations(-5, 7, 10)], [0, 0]);
        assert_eq!(violations(-5, 7, 5), 1, "a transfer is missing");
        assert_eq!(violations(0, 7, 10), 1, "the second transfer overlooked the first");
    }
}
