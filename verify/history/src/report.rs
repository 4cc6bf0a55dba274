//! Runs all checks on a history and reports the result, as text or JSON.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use crate::anomaly::{Anomaly, Kind};
use crate::findings::Findings;
use crate::history::History;
use crate::row::Outcome;
use crate::versions::Versions;
use crate::{conditions, counters, cycles, ranges, reads, real_time, snapshots};

/// The result of a check. The field names are stable JSON keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Report {
    /// True if there is any anomaly.
    pub failed: bool,
    /// Number of rows.
    pub transactions: u64,
    /// Committed transactions.
    pub committed: u64,
    /// Transactions with an unknown outcome.
    pub unknown: u64,
    /// Transactions with an unknown outcome whose writes were read, so that they must have committed.
    pub unknown_read: u64,
    /// Reads and entries of scans, in transactions of every outcome.
    pub reads: u64,
    /// Keys that were written, counted once for each transaction.
    pub writes: u64,
    /// Distinct keys.
    pub keys: u64,
    /// The source of the version order.
    pub order: Order,
    /// Transactions whose snapshot has a commit number. Only their reads are compared with the snapshot's contents.
    pub on_snapshots: u64,
    /// Groups of transactions that are not serializable but are allowed under snapshot isolation. These are not
    /// anomalies.
    pub write_skews_allowed: u64,
    /// Number of anomalies of each kind that occurs. Counts of cycles are lower bounds.
    pub counts: BTreeMap<Kind, u64>,
    /// The first anomalies of each kind.
    pub anomalies: Vec<Anomaly>,
}

/// The source of the order of a key's versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Order {
    /// The commit numbers of their writers.
    CommitNumbers,
    /// The write pointers of their writers: neither commits nor snapshots have numbers.
    WritePointers,
}

impl History {
    /// Checks the history. Up to `kept_max` anomalies of each kind are kept with their evidence; all are counted.
    pub fn check(&self, kept_max: u64) -> Report {
        let mut findings = Findings::new(self, kept_max);
        let reduced = self.has_ranges_or_expiries().then(|| ranges::check(self, &mut findings));
        let by_key = reduced.as_ref().map_or(self, |reduced| &reduced.history);
        let versions = Versions::new(by_key);
        reads::check(by_key, &versions, &mut findings);
        snapshots::check(by_key, &versions, &mut findings);
        counters::check(self, &mut findings);
        conditions::check(self, &mut findings);
        real_time::check(self, &mut findings);
        let phantoms = reduced.as_ref().map_or_else(Vec::new, |reduced| reduced.anti_dependencies(&versions));
        let write_skews_allowed = cycles::check(by_key, &versions, &phantoms, &mut findings);
        let (counts, anomalies) = findings.into_parts();
        let counts: BTreeMap<Kind, u64> = Kind::ALL.into_iter().zip(counts).filter(|(_, count)| *count > 0).collect();

        let number_of = |outcome| self.transactions().filter(|(_, tx)| tx.outcome == outcome).count() as u64;
        let unknown_read =
            self.transactions().filter(|(number, tx)| tx.outcome == Outcome::Unknown && versions.is_committed(*number));
        let counters = self.counters().iter();
        Report {
            failed: !counts.is_empty(),
            transactions: self.len() as u64,
            committed: number_of(Outcome::Committed),
            unknown: number_of(Outcome::Unknown),
            unknown_read: unknown_read.count() as u64,
            reads: (self.reads().len() + counters.clone().filter(|used| used.read.is_some()).count()) as u64,
            writes: (self.writes().len() + counters.filter(|used| used.set.or(used.add).is_some()).count()) as u64,
            keys: self.keys() as u64,
            order: if versions.is_numbered() { Order::CommitNumbers } else { Order::WritePointers },
            on_snapshots: self.transactions().filter(|(_, tx)| tx.snapshot.csn.is_some()).count() as u64,
            write_skews_allowed,
            counts,
            anomalies,
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = [
            ("transactions", self.transactions),
            ("  committed", self.committed),
            ("  unknown", self.unknown),
            ("  unknown but read", self.unknown_read),
            ("  on numbered snapshots", self.on_snapshots),
            ("reads", self.reads),
            ("writes", self.writes),
            ("keys", self.keys),
            ("write skews (allowed)", self.write_skews_allowed),
        ];
        for (name, count) in counts {
            writeln!(f, "{name:<24} {count:>12}")?;
        }
        for (kind, count) in &self.counts {
            writeln!(f, "{kind:<24} {count:>12}")?;
        }
        for anomaly in &self.anomalies {
            writeln!(f, "  {anomaly}")?;
        }
        f.write_str(if self.failed { "FAILED" } else { "passed" })
    }
}
