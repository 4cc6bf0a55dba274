//! The ledger as a history. Its checker also finds a forbidden overlap that left the values right.

use seriatim_core::CommitNumber;
use seriatim_history::{CounterUse, History, Outcome, Row, SnapshotPoint};

use super::ledger::{COMMITS, Debit, Ledger, Reading, Transfer};
use crate::harness::report::Violations;

/// Runs the history checker.
pub fn check(ledger: &Ledger, violations: &Violations) {
    let mut history = History::default();
    let transfers = ledger.committed.iter().map(|(csn, transfer)| of_transfer(*csn, transfer));
    for row in transfers.chain(ledger.readings.iter().map(of_reading)) {
        if let Err(error) = history.push(row) {
            violations.add(format!("the history is not valid: {error}"));
        }
    }
    let report = history.check(1);
    if report.failed {
        violations.add(format!("the history has anomalies:\n    {}", report.to_string().replace('\n', "\n    ")));
    }
}

fn unused(counter: usize) -> CounterUse {
    CounterUse { key: format!("counter {counter}"), read: None, set: None, add: None }
}

fn row_at(snapshot: CommitNumber) -> Row {
    let snapshot = Some(SnapshotPoint { read_pointer: None, csn: Some(snapshot.0) });
    Row { snapshot, outcome: Outcome::Committed, ..Row::default() }
}

fn of_transfer(csn: CommitNumber, transfer: &Transfer) -> Row {
    let Transfer { tx, snapshot, debit, from, to, amount, read } = *transfer;
    let taken = match read.filter(|_| debit == Debit::ReadAndWrite) {
        Some(value) => CounterUse { read, set: Some(value - amount), ..unused(from) },
        None => CounterUse { read, add: Some(-amount), ..unused(from) },
    };
    let mut counters = vec![taken, CounterUse { add: Some(1), ..unused(COMMITS) }];
    if from == to {
        *counters[0].add.get_or_insert(0) += amount;
    } else {
        counters.push(CounterUse { add: Some(amount), ..unused(to) });
    }
    Row { tx: Some(tx.0), csn: Some(csn.0), counters, ..row_at(snapshot) }
}

fn of_reading(reading: &Reading) -> Row {
    let counters = vec![CounterUse { read: Some(reading.value), ..unused(reading.counter) }];
    Row { counters, ..row_at(reading.csn) }
}
