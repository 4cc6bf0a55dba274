//! Collects anomalies during a check.

use crate::anomaly::{Anomaly, Kind, Member};
use crate::history::History;

/// Counts of all anomalies, and the first few of each kind with their evidence.
pub struct Findings<'a> {
    history: &'a History,
    kept_max: u64,
    counts: [u64; Kind::ALL.len()],
    anomalies: Vec<Anomaly>,
}

impl<'a> Findings<'a> {
    /// Keeps up to `kept_max` anomalies of each kind.
    pub fn new(history: &'a History, kept_max: u64) -> Findings<'a> {
        Findings { history, kept_max, counts: [0; Kind::ALL.len()], anomalies: Vec::new() }
    }

    /// Adds an anomaly. `why` is called only if the anomaly is kept.
    pub fn add(&mut self, kind: Kind, members: &[u32], keys: &[u32], why: impl FnOnce() -> String) {
        let count = &mut self.counts[kind as usize];
        *count += 1;
        if *count <= self.kept_max {
            let members = members.iter().map(|number| member(self.history, *number)).collect();
            let keys = keys.iter().map(|key| self.history.key(*key).to_owned()).collect();
            self.anomalies.push(Anomaly { kind, members, keys, why: why() });
        }
    }

    /// Returns the count for each kind, and the kept anomalies sorted by kind.
    pub fn into_parts(mut self) -> ([u64; Kind::ALL.len()], Vec<Anomaly>) {
        // The stable sort keeps the order of discovery within a kind.
        self.anomalies.sort_by_key(|anomaly| anomaly.kind);
        (self.counts, self.anomalies)
    }
}

/// Identifies a transaction for a report.
pub fn member(history: &History, number: u32) -> Member {
    let tx = history.transaction(number);
    Member { row: number + 1, tx: tx.pointer, label: tx.label.as_deref().map(str::to_owned) }
}
