//! `seriatim check history` on the histories of `seriatim check bank`.

use crate::common::report;

/// Runs `check bank` and checks its history.
fn check_bank_history(arguments: &[&str]) -> (i32, serde_json::Value) {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("history");
    let file = file.to_str().unwrap();
    report(&format!("check bank --clients 8 --history {file}"), arguments);
    report("check history", &[file])
}

#[test]
fn bank_history_under_kills_has_no_anomalies() {
    let (code, report) = check_bank_history(&["--secs", "5", "--kill-every", "2", "--accounts", "100"]);
    assert_eq!((code, &report["counts"]), (0, &serde_json::json!({})));
    assert_eq!(report["order"], "commit-numbers");
    for positive in ["committed", "on_snapshots", "reads", "writes", "unknown"] {
        assert!(report[positive].as_u64() > Some(0), "{positive}");
    }
}

#[test]
fn bank_history_reveals_stale_reads() {
    let (code, report) = check_bank_history(&[
        "--secs",
        "3",
        "--kill-every",
        "0",
        "--accounts",
        "32",
        "--inject-bug",
        "snapshot-not-awaited",
    ]);
    assert_eq!(code, 3);
    assert!(report["counts"]["stale-read"].as_u64() > Some(0));
}

#[test]
fn bank_history_reveals_lost_updates() {
    let (code, report) = check_bank_history(&["--secs", "2", "--kill-every", "0", "--inject-bug", "lost-update"]);
    assert_eq!(code, 3);
    for kind in ["both-committed", "lost-update"] {
        assert!(report["counts"][kind].as_u64() > Some(0), "{kind}");
    }
}
