//! `seriatim check anomalies` on real processes: it passes on a correct server and detects injected bugs.

use std::process::{Command, Output};

fn anomalies(arguments: &[&str]) -> (i32, serde_json::Value) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_seriatim"));
    command.args(["check", "anomalies", "-o", "json", "--rounds", "1", "--clients", "8"]).args(arguments);
    let Output { status, stdout, stderr } = command.output().unwrap();
    let (out, err) = (String::from_utf8_lossy(&stdout), String::from_utf8_lossy(&stderr));
    println!("{arguments:?}: {status}\n{err}{out}");
    (status.code().unwrap(), serde_json::from_str(&out).unwrap_or_default())
}

#[test]
fn check_passes_under_faults() {
    let (code, report) = anomalies(&["--secs", "4", "--seed", "1"]);
    assert_eq!((code, &report["failed"], &report["counts"]), (0, &false.into(), &serde_json::json!({})));
    // The seed determines the order of the faults, and the machine's speed their number.
    let faults = ["restarts", "stops", "client_kills", "cuts"].map(|fault| report[fault].as_u64().unwrap());
    assert!(report["committed"].as_u64() > Some(0) && faults.iter().sum::<u64>() > 1, "{faults:?}");
}

#[test]
fn check_detects_lost_updates() {
    let (code, report) = anomalies(&["--secs", "2", "--inject-bug", "lost-update"]);
    assert_eq!((code, &report["failed"]), (3, &true.into()));
    assert!(report["counts"]["lost-update"].as_u64() > Some(0));
}

#[test]
fn check_detects_ack_before_sync() {
    let (code, report) = anomalies(&["--secs", "5", "--storage", "lossy", "--inject-bug", "ack-before-sync"]);
    assert_eq!((code, &report["failed"]), (3, &true.into()));
}

#[test]
fn memory_storage_is_a_usage_error() {
    assert_eq!(anomalies(&["--storage", "memory"]).0, 2);
}
