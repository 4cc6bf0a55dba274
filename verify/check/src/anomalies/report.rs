//! The report of `check anomalies`, summed over all rounds.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;
use seriatim_history::{Anomaly, Kind};

use crate::harness::report::{verdict, write_table};

/// Results of the run. Field names are stable JSON keys.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    /// True if there is any anomaly.
    pub failed: bool,
    /// All transactions, including refused and read-only ones.
    pub transactions: u64,
    /// Committed transactions.
    pub committed: u64,
    /// Transactions with an unknown outcome.
    pub unknown: u64,
    /// Non-serializable groups of transactions that did not ask for serializability.
    pub write_skews_allowed: u64,
    /// How often servers were killed and started again.
    pub restarts: u64,
    /// How often servers were paused.
    pub stops: u64,
    /// How many client processes were killed.
    pub client_kills: u64,
    /// How many connections were cut.
    pub cuts: u64,
    pub seed: u64,
    /// Number of anomalies of each kind that occurred.
    pub counts: BTreeMap<Kind, u64>,
    /// The first anomalies of each kind.
    pub anomalies: Vec<Anomaly>,
}

impl Report {
    /// Adds the checker's report on one round.
    pub fn add(&mut self, round: seriatim_history::Report) {
        self.transactions += round.transactions;
        self.committed += round.committed;
        self.unknown += round.unknown;
        self.write_skews_allowed += round.write_skews_allowed;
        for (kind, count) in round.counts {
            *self.counts.entry(kind).or_default() += count;
        }
        self.anomalies.extend(round.anomalies);
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = [
            ("transactions", self.transactions),
            ("  committed", self.committed),
            ("  unknown", self.unknown),
            ("write skews (allowed)", self.write_skews_allowed),
            ("server restarts", self.restarts),
            ("server stops", self.stops),
            ("clients killed", self.client_kills),
            ("connections cut", self.cuts),
            ("seed", self.seed),
        ];
        write_table(f, 24, &counts)?;
        for (kind, count) in &self.counts {
            writeln!(f, "{kind:<24} {count:>12}")?;
        }
        self.anomalies.iter().try_for_each(|anomaly| writeln!(f, "  {anomaly}"))?;
        f.write_str(verdict(self.failed))
    }
}
