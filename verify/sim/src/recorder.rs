//! Records the history that clients observe, and checks it against snapshot isolation or serializability with
//! `seriatim-history`, independently of the log.
//!
//! LONG transactions are omitted because they skip conflict detection, and transactions that write after their commit
//! because readers may miss those writes. No other transaction uses their keys. Keys with a time to live are omitted too,
//! and so are the tables that are emptied or dropped, which conflicts with no earlier write.

use std::collections::BTreeMap;

use rustc_hash::FxHashMap;
use seriatim_core::{Snapshot, WritePointer};
use seriatim_history::{CounterUse, History, Interval, Isolation, Outcome, Read, Row, SnapshotPoint};

use crate::invariants;
use crate::logged::tables::{ACCOUNTS, COUNTERS, DELETED, ITEMS, readable};
use crate::reference::{Reference, TxState};
use crate::store::{Key, PLAIN, Write};
use crate::violation::{CheckResult, violation};

/// The observations of all clients. Times are in µs.
#[derive(Clone, Default)]
pub(crate) struct Recorder {
    observed: BTreeMap<WritePointer, Observed>,
    /// Readers without a transaction.
    readers: Vec<Observed>,
    /// The transaction of each checkpoint pointer.
    owners: FxHashMap<WritePointer, WritePointer>,
}

/// A client's observations of one of its transactions.
#[derive(Clone, Default)]
pub(crate) struct Observed {
    pub is_serializable: bool,
    pub begin_us: (u64, u64),
    pub snapshot: (WritePointer, u64),
    /// Keys, and the pointers of the versions that were read.
    pub reads: Vec<(Key, Option<WritePointer>)>,
    /// The counters with adds that were read, and their values.
    pub sums: Vec<(Key, i64)>,
    /// Time of the first commit request.
    pub requested_us: Option<u64>,
    pub answered_us: Option<u64>,
    /// The outcome, if the client has received it.
    pub outcome: Outcome,
    pub csn: Option<u64>,
}

impl Observed {
    pub fn new(snapshot: &Snapshot, is_serializable: bool, begin_us: (u64, u64)) -> Observed {
        Observed { snapshot: (snapshot.read_pointer, snapshot.csn.0), is_serializable, begin_us, ..Observed::default() }
    }

    fn row(&self, owners: &FxHashMap<WritePointer, WritePointer>) -> Row {
        let owner = |pointer: WritePointer| owners.get(&pointer).map_or(pointer.0, |tx| tx.0);
        let reads = self.reads.iter().map(|(key, version)| Read {
            key: key.to_string(),
            writer: version.map(owner),
            seq: None,
        });
        let end = self
            .requested_us
            .map(|sent| Interval { sent: sent * 1_000, answered: self.answered_us.map(|us| us * 1_000) });
        Row {
            isolation: if self.is_serializable { Isolation::Serializable } else { Isolation::Snapshot },
            begin: Some(Interval { sent: self.begin_us.0 * 1_000, answered: Some(self.begin_us.1 * 1_000) }),
            snapshot: Some(SnapshotPoint { read_pointer: Some(self.snapshot.0.0), csn: Some(self.snapshot.1) }),
            reads: reads.collect(),
            outcome: self.outcome,
            csn: self.csn,
            end,
            ..Row::default()
        }
    }

    fn with_counter(&self, row: Row, written: &[Write], counters: &[Key]) -> Row {
        let value = |key| written.iter().find(|write| write.key == key).map(|write| write.version.value);
        let counter = |key: Key| {
            let read = self.sums.iter().find(|(counter, _)| *counter == key).map(|(_, sum)| *sum);
            // A deleted counter reads as 0.
            let set = value(key).map(|set| if set == DELETED { 0 } else { set });
            let add = value(key + 1);
            read.or(set).or(add).map(|_| CounterUse { key: key.to_string(), read, set, add })
        };
        Row { counters: counters.iter().copied().filter_map(counter).collect(), ..row }
    }
}

impl Recorder {
    pub fn begun(&mut self, tx: WritePointer, observed: Observed) {
        self.observed.insert(tx, observed);
    }

    pub fn checkpoint(&mut self, tx: WritePointer, pointer: WritePointer) {
        self.owners.insert(pointer, tx);
    }

    pub fn read(&mut self, tx: WritePointer, key: Key, version: Option<WritePointer>) {
        if let Some(observed) = self.observed.get_mut(&tx) {
            observed.reads.push((key, version));
        }
    }

    pub fn read_counter(&mut self, tx: WritePointer, sum: i64) {
        if let Some(observed) = self.observed.get_mut(&tx) {
            observed.sums.push((PLAIN, sum));
        }
    }

    /// Records a commit request. Retries keep the time of the first.
    pub fn commit_requested(&mut self, tx: WritePointer, at_us: u64) {
        if let Some(observed) = self.observed.get_mut(&tx) {
            observed.requested_us.get_or_insert(at_us);
        }
    }

    /// Records the outcome: committed as `csn`, or aborted if `None`.
    pub fn ended(&mut self, tx: WritePointer, csn: Option<u64>, at_us: u64) {
        if let Some(observed) = self.observed.get_mut(&tx) {
            observed.answered_us.get_or_insert(at_us);
            observed.csn = csn;
            observed.outcome = if csn.is_some() { Outcome::Committed } else { Outcome::Aborted };
        }
    }

    /// Records a reader without a transaction.
    pub fn reader(&mut self, observed: Observed) {
        self.readers.push(Observed { outcome: Outcome::Committed, ..observed });
    }

    /// Checks the history and returns the number of allowed write skews. The writes are taken from the reference model,
    /// which has them from the clients.
    pub fn check(&self, reference: &Reference) -> Result<u64, crate::violation::Violation> {
        let mut history = History::new();
        let never_cleared = readable(COUNTERS).filter(|key| reference.clearings(*key).is_empty());
        let counters = Vec::from_iter([PLAIN].into_iter().chain(never_cleared));
        let transactions = self.observed.iter().map(|(tx, observed)| {
            let submitted = reference.transactions.get(tx).and_then(|known| known.submitted.as_ref());
            let written = submitted.map_or(&[][..], |submitted| &submitted.writes);
            let keys = |deletes: bool| {
                let is_plain = |key| key < PLAIN || (ACCOUNTS.start..ITEMS.end).contains(&key);
                let chosen =
                    written.iter().filter(|write| is_plain(write.key) && (write.version.value == DELETED) == deletes);
                chosen.map(|write| write.key.to_string()).collect()
            };
            let mut row =
                Row { tx: Some(tx.0), writes: keys(false), deletes: keys(true), ..observed.row(&self.owners) };
            // A read of an absent key names no writer, and so cannot show that a deletion in doubt has committed.
            if let (false, Outcome::Unknown, Some(TxState::Committed(csn))) =
                (row.deletes.is_empty(), row.outcome, reference.tx_state(*tx))
            {
                (row.outcome, row.csn) = (Outcome::Committed, Some(csn));
            }
            observed.with_counter(row, written, &counters)
        });
        let readers =
            self.readers.iter().map(|observed| observed.with_counter(observed.row(&self.owners), &[], &counters));
        for row in transactions.chain(readers) {
            history.push(row).map_or_else(|error| violation(invariants::HISTORY, error.to_string()), Ok)?;
        }
        let report = history.check(1);
        let found: Vec<String> = report.anomalies.iter().map(ToString::to_string).collect();
        let checked: CheckResult =
            if report.failed { violation(invariants::HISTORY, found.join("; ")) } else { Ok(()) };
        checked.map(|()| report.write_skews_allowed)
    }
}

#[cfg(test)]
mod tests {
    use seriatim_core::ChangeSet;

    use super::*;
    use crate::reference::Submitted;
    use crate::store::Version;

    /// Two transactions read the first version of key 3 and overwrite it, one after the other.
    #[test]
    fn a_lost_update_is_found_without_the_log() {
        let (mut recorder, mut reference) = (Recorder::default(), Reference::new());
        for (csn, pointer) in [(1, 10), (2, 20), (3, 30)] {
            let tx = WritePointer(pointer);
            let (at_us, read_pointer, seen) = if csn == 1 { (0, 0, 0) } else { (10, 10, 1) };
            let observed = Observed {
                snapshot: (WritePointer(read_pointer), seen),
                begin_us: (at_us, at_us + 1),
                ..Observed::default()
            };
            recorder.begun(tx, observed);
            if csn > 1 {
                recorder.read(tx, 3, Some(WritePointer(10)));
            }
            recorder.commit_requested(tx, at_us + 2);
            recorder.ended(tx, Some(csn), at_us + 3);
            reference.record_issued(tx, seen, 1, None).expect("the pointer is unused");
            let writes = vec![Write { key: 3, version: Version { pointer: tx, value: 1 } }];
            let submitted = Submitted { changes: ChangeSet::default(), writes, acked_csn: 0 };
            reference.transaction_mut(tx).expect("it was handed out").submitted = Some(submitted);
            let checked = recorder.check(&reference);
            assert_eq!(checked.is_err(), csn == 3, "{checked:?}");
        }
        let violation = recorder.check(&reference).expect_err("an update is lost");
        assert!(violation.text.contains("lost-update"), "{violation}");
    }
}
