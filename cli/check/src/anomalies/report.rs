//! The report of `check anomalies`, summed over all rounds.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;
use seriatim_history::{Anomaly, Kind};

use crate::error::CheckError;

/// Results of the run. Field names are stable JSON keys.
#[derive(Clone, Debug, Serialize)]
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
    pub fn new(seed: u64) -> Report {
        Report {
            failed: false,
            transactions: 0,
            committed: 0,
            unknown: 0,
            write_skews_allowed: 0,
            restarts: 0,
            stops: 0,
            client_kills: 0,
            cuts: 0,
            seed,
            counts: BTreeMap::new(),
            anomalies: Vec::new(),
        }
    }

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

    /// Anomalies of all kinds.
    pub fn found(&self) -> u64 {
        self.counts.values().sum()
    }

    /// Sets `failed`. A run without a commit is an error.
    pub fn finish(self) -> Result<Report, CheckError> {
        if self.committed == 0 {
            return Err(CheckError::Inconclusive("no transaction committed"));
        }
        Ok(Report { failed: self.found() > 0, ..self })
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
