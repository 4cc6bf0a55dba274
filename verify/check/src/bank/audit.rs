//! Auditors: threads that read throughout the run and compare each snapshot with their earlier reads.
//!
//! A *full* audit sums all balances in one snapshot. A *quick* audit only takes a snapshot, in well under a millisecond. That
//! snapshot is therefore very recent when the server is killed. If the server then loses a commit of that snapshot, it gives the
//! commit's number to another transfer, which the final audit finds.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use seriatim_core::{CommitNumber, Snapshot, WritePointer};
use seriatim_history::{Outcome, Row};
use seriatim_kv::{Db, Error, View};

use super::accounts::{Balance, Bank, TransferId};
use super::expected_state::ExpectedState;
use super::report::Report;
use super::rows;
use crate::clients::OnMessage;
use crate::clients::record::{self, HistoryFile};
use crate::harness::threads::lock;

/// Violations of each kind that are kept as text.
const EXAMPLES_MAX: u64 = 4;

/// Results shared by all auditors and clients.
#[derive(Debug, Default)]
pub struct Findings {
    /// The counts so far.
    pub report: Mutex<Report>,
    pub expected_state: Mutex<ExpectedState>,
    /// The highest commit number seen by any client or auditor. No later snapshot may have a lower one.
    seen_csn: AtomicU64,
}

impl Findings {
    /// The callback that notes what clients report.
    pub fn listener(self: &Arc<Findings>) -> OnMessage {
        let findings = self.clone();
        Arc::new(move |client, message| {
            lock(&findings.expected_state).note(client, message).into_iter().for_each(|csn| findings.saw(csn));
        })
    }

    /// Notes that this commit number was seen.
    fn saw(&self, csn: CommitNumber) {
        self.seen_csn.fetch_max(csn.0, Ordering::SeqCst);
    }

    fn violation(&self, count: fn(&mut Report) -> &mut u64, description: String) {
        let report = &mut *lock(&self.report);
        *count(report) += 1;
        if *count(report) <= EXAMPLES_MAX {
            report.examples.push(description);
        }
    }

    fn wrong_sum(&self, description: String) {
        self.violation(|report| &mut report.snapshot_sum_errors, description);
    }

    fn rollback(&self, description: String) {
        self.violation(|report| &mut report.reads_taken_back, description);
    }
}

/// One auditor and its earlier reads.
pub struct Auditor<'a> {
    pub bank: &'a Bank,
    pub db: &'a Db,
    pub findings: &'a Findings,
    /// The run's history, if one is written.
    record: Option<&'a HistoryFile>,
    past: PastReads,
    /// When the last quick audit asked for its snapshot.
    audited_at: Instant,
}

/// The earlier reads of one auditor.
#[derive(Debug, Default)]
struct PastReads {
    boot: u64,
    csn: CommitNumber,
    /// Which version of each account the last full audit read.
    accounts: HashMap<u32, WritePointer>,
    /// The last snapshot from each run of the server, by the run's boot number.
    last_snapshots: HashMap<u64, Snapshot>,
}

impl<'a> Auditor<'a> {
    pub fn new(bank: &'a Bank, db: &'a Db, findings: &'a Findings, record: Option<&'a HistoryFile>) -> Auditor<'a> {
        Auditor { bank, db, findings, record, past: PastReads::default(), audited_at: Instant::now() }
    }

    /// Reads every balance in one snapshot, and returns both.
    ///
    /// # Errors
    /// If the server does not reply, which is expected while it is down, or if the store fails.
    pub fn audit(&mut self) -> Result<(View, Vec<Balance>), Error> {
        let sent = record::now();
        let view = self.snapshot()?;
        let begin = record::since(sent);
        let balances = self.bank.balances(&view)?;
        let csn = view.snapshot().csn;
        if let Some(record) = self.record {
            record.add(Row {
                label: Some("audit".into()),
                begin,
                snapshot: Some(record::point(view.snapshot())),
                reads: balances.iter().map(|(account, _, version)| rows::read(*account, Some(*version))).collect(),
                outcome: Outcome::Committed,
                ..Row::default()
            });
        }
        self.add_up(csn, &balances);
        for &(account, _, version) in &balances {
            let before = self.past.accounts.insert(account, version);
            if let Some(before) = before.filter(|before| *before > version) {
                self.findings
                    .rollback(format!("account {account}: {before:?} was read, and at {csn:?} {version:?} is newest"));
            }
        }
        lock(&self.findings.report).audits += 1;
        Ok((view, balances))
    }

    /// Takes a snapshot. If it has a commit that is new to this auditor, calls `on_new_commit` with the commit's maximum age.
    ///
    /// # Errors
    /// As for [`Auditor::audit`].
    pub fn quick_audit(&mut self, on_new_commit: impl FnOnce(Duration)) -> Result<(), Error> {
        let (before, previous_audit) = (self.past.csn, self.audited_at);
        self.audited_at = Instant::now();
        let view = self.snapshot()?;
        if view.snapshot().csn > before {
            on_new_commit(previous_audit.elapsed());
        }
        lock(&self.findings.report).quick_audits += 1;
        Ok(())
    }

    /// The final audit: compares the tables with all earlier reads and acknowledgements. Returns the number of
    /// acknowledged transfers that are lost.
    ///
    /// # Errors
    /// As for [`Auditor::audit`].
    pub fn final_audit(mut self, others: &[Auditor<'_>]) -> Result<u64, Error> {
        let (view, balances) = self.audit()?;
        let transfers = self.bank.transfers_as_of(self.db, view.snapshot())?;

        let (due, expected_state) = (self.bank.balances_after(&transfers), lock(&self.findings.expected_state));
        let wrong = balances.iter().find(|(account, balance, _)| due.get(account) != Some(&i128::from(*balance)));
        if let Some((account, balance, _)) = wrong {
            self.findings.wrong_sum(format!("account {account} holds {balance}, which differs from the ledger"));
        }

        let ledger: HashMap<TransferId, WritePointer> =
            transfers.into_iter().map(|(id, _, version)| (id, version)).collect();
        let by_number = expected_state.acknowledged.values().map(|transfer| (transfer.csn, transfer.tx)).collect();
        for past in others.iter().map(|other| &other.past).chain([&self.past]) {
            past.compare_numbers(&by_number, self.findings);
        }
        for csn in expected_state.duplicate_commit_numbers() {
            self.findings.rollback(format!("two transfers were acknowledged as {csn:?}"));
        }
        Ok(expected_state.lost(&ledger))
    }

    /// Takes a snapshot and compares it with earlier reads.
    fn snapshot(&mut self) -> Result<View, Error> {
        let seen_before = CommitNumber(self.findings.seen_csn.load(Ordering::SeqCst)).max(self.past.csn);
        let view = self.db.snapshot()?;
        self.past.compare(view.snapshot(), seen_before, self.findings);
        self.findings.saw(view.snapshot().csn);
        Ok(view)
    }

    fn add_up(&self, csn: CommitNumber, balances: &[Balance]) {
        let sum: u128 = balances.iter().map(|(_, balance, _)| u128::from(*balance)).sum();
        let (total, count) = (self.bank.total(), self.bank.count());
        if sum != u128::from(total) || balances.len() != count as usize {
            let accounts = balances.len();
            self.findings.wrong_sum(format!("at commit {csn} {accounts} of {count} accounts hold {sum}, not {total}"));
        }
    }
}

impl PastReads {
    fn compare(&mut self, snapshot: &Snapshot, seen_before: CommitNumber, findings: &Findings) {
        let csn = snapshot.csn;
        if csn < seen_before {
            findings.rollback(format!("a snapshot at {csn:?} was taken after {seen_before:?} had been seen"));
        }
        // Only a restart can make the server lose the outcome of a transaction.
        if snapshot.id.boot != self.boot {
            self.boot = snapshot.id.boot;
            let missing = |version: &WritePointer| !snapshot.is_visible(*version);
            for (account, version) in self.accounts.extract_if(|_, version| missing(version)) {
                findings.rollback(format!("account {account} by {version:?} was read, and at {csn:?} is excluded"));
            }
        }
        self.csn = csn;
        self.last_snapshots.insert(self.boot, snapshot.clone());
    }

    /// A snapshot must see the transfer that has the snapshot's commit number, or the closest number below.
    fn compare_numbers(&self, acknowledged: &BTreeMap<CommitNumber, WritePointer>, findings: &Findings) {
        for snapshot in self.last_snapshots.values() {
            if let Some((csn, tx)) = acknowledged.range(..=snapshot.csn).next_back()
                && !snapshot.is_visible(*tx)
            {
                findings
                    .rollback(format!("{tx:?} committed as {csn:?}, but a snapshot at {:?} lacks it", snapshot.csn));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use seriatim_core::{InvalidSet, SnapshotId};

    use super::*;

    fn snapshot(boot: u64, csn: u64, invalid: &[u64]) -> Snapshot {
        let pointers = invalid.iter().copied().map(WritePointer).collect();
        Snapshot {
            id: SnapshotId { boot, number: 1 },
            read_pointer: WritePointer(1000),
            csn: CommitNumber(csn),
            invalid: Arc::new(InvalidSet { pointers, ..InvalidSet::default() }),
            ..Snapshot::default()
        }
    }

    #[test]
    fn commit_number_regression_is_detected() {
        let (mut past, findings) = (PastReads::default(), Findings::default());
        past.compare(&snapshot(1, 5, &[]), CommitNumber(5), &findings);
        assert_eq!(lock(&findings.report).reads_taken_back, 0);
        past.compare(&snapshot(1, 5, &[]), CommitNumber(6), &findings);
        assert_eq!(lock(&findings.report).reads_taken_back, 1);
    }

    #[test]
    fn read_version_excluded_after_restart_is_reported_once() {
        let (mut past, findings) = (PastReads::default(), Findings::default());
        past.compare(&snapshot(1, 5, &[]), CommitNumber(0), &findings);
        past.accounts.extend([(1, WritePointer(10)), (2, WritePointer(11)), (3, WritePointer(11))]);
        past.compare(&snapshot(2, 6, &[10]), CommitNumber(5), &findings);
        past.compare(&snapshot(3, 7, &[10]), CommitNumber(6), &findings);
        assert_eq!(lock(&findings.report).reads_taken_back, 1);
        assert_eq!(past.accounts.len(), 2);
        past.compare(&snapshot(4, 7, &[10, 11]), CommitNumber(7), &findings);
        assert_eq!(lock(&findings.report).reads_taken_back, 3);
        assert_eq!(lock(&findings.report).examples.len(), 3);
    }
}
