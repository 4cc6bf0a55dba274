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
        let finds_bug = |_| {
            let (code, report) = report(&format!("check ledger --secs 2 --inject-bug {bug}"), &[]);
            let mut examples = report["examples"].as_array().unwrap().iter();
            code == 3 && examples.any(|example| example.as_str().unwrap().starts_with(anomaly))
        };
        // A bug shows only if payments meet in a round, which a busy machine can prevent.
        assert!((0..5).any(finds_bug), "{bug}");
    }
}
