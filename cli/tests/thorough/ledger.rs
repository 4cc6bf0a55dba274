//! `seriatim check ledger` finds the bug of each rule of conditions. `.ci/run` has its runs without a bug.

use crate::common::report;

#[test]
fn check_detects_each_broken_rule() {
    for (bug, anomaly) in [
        ("basis-omitted", "broken-condition"),
        ("round-adds-uncounted", "broken-condition"),
        ("refusal-counts-round", "untrue-refusal"),
        ("insert-untested", "broken-condition"),
        ("append-by-own-pointer", "append-order"),
    ] {
        let (code, report) = report(&format!("check ledger --secs 2 --inject-bug {bug}"), &[]);
        let examples = report["examples"].as_array().unwrap();
        assert!(code == 3 && examples.iter().any(|it| it.as_str().unwrap().starts_with(anomaly)), "{bug}: {report}");
    }
}
