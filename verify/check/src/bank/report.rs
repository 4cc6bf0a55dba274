//! The report of `check bank`.

use std::fmt;

use serde::Serialize;

use crate::harness::report::{verdict, write_table};

/// Results of the run. Field names are stable JSON keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Report {
    /// True if one of the four counts that must be zero is not.
    pub failed: bool,
    /// Transfers acknowledged to clients.
    pub transfers: u64,
    /// Acknowledged transfers that are not in the ledger at the end. Must be 0.
    pub acknowledged_lost: u64,
    /// Snapshots whose balances do not add up, or do not agree with the ledger. Must be 0.
    pub snapshot_sum_errors: u64,
    /// Reads that a later snapshot contradicts. Must be 0.
    pub reads_taken_back: u64,
    /// Write pointers that were issued more than once. Must be 0.
    pub duplicate_write_pointers: u64,
    /// How often the server was killed and started again.
    pub restarts: u64,
    /// How many client processes were killed.
    pub client_kills: u64,
    /// Clients killed before the store had all writes of their transfer.
    pub half_way_kills: u64,
    /// Snapshots in which all balances were added up.
    pub audits: u64,
    /// Snapshots that were only compared with earlier ones.
    pub quick_audits: u64,
    /// In-doubt commits that were settled.
    pub unknown_settled: u64,
    /// Transfers with an unknown outcome; they are not verified.
    pub unknown: u64,
    /// Length of the run in whole seconds.
    pub secs: u64,
    pub seed: u64,
    /// Descriptions of the first violations.
    pub examples: Vec<String>,
}

impl Report {
    /// Sets [`Report::failed`] by the counts.
    pub fn finish(mut self) -> Report {
        self.failed =
            [self.acknowledged_lost, self.snapshot_sum_errors, self.reads_taken_back, self.duplicate_write_pointers]
                .iter()
                .any(|count| *count > 0);
        self
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = [
            ("transfers acknowledged", self.transfers),
            ("  of these lost", self.acknowledged_lost),
            ("audits", self.audits),
            ("quick audits", self.quick_audits),
            ("  sums wrong", self.snapshot_sum_errors),
            ("  reads rolled back", self.reads_taken_back),
            ("duplicate write pointers", self.duplicate_write_pointers),
            ("server restarts", self.restarts),
            ("clients killed", self.client_kills),
            ("  in mid-transfer", self.half_way_kills),
            ("in-doubt commits settled", self.unknown_settled),
            ("outcomes unknown", self.unknown),
            ("seconds", self.secs),
            ("seed", self.seed),
        ];
        write_table(f, 24, &counts)?;
        self.examples.iter().try_for_each(|example| writeln!(f, "  {example}"))?;
        f.write_str(verdict(self.failed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clean() -> Report {
        Report { transfers: 100, restarts: 3, client_kills: 9, unknown_settled: 4, ..Report::default() }
    }

    #[test]
    fn only_the_four_violation_counts_fail_the_run() {
        assert!(!clean().finish().failed);
        let failures: [fn(&mut Report); 4] = [
            |report| report.acknowledged_lost = 1,
            |report| report.snapshot_sum_errors = 1,
            |report| report.reads_taken_back = 1,
            |report| report.duplicate_write_pointers = 1,
        ];
        for fail in failures {
            let mut report = clean();
            fail(&mut report);
            assert!(report.finish().failed);
        }
    }

    #[test]
    fn json_report_has_every_count() {
        let json = serde_json::to_value(clean()).unwrap();
        for name in [
            "transfers",
            "acknowledged_lost",
            "snapshot_sum_errors",
            "reads_taken_back",
            "duplicate_write_pointers",
            "restarts",
            "client_kills",
            "audits",
            "unknown_settled",
            "seed",
        ] {
            assert!(json[name].is_u64(), "{name}");
        }
        assert!(json["failed"].is_boolean());
    }
}
