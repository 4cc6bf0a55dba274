//! `seriatim check anomalies` on real processes: it passes on a correct server and detects injected bugs.

fn anomalies(arguments: &[&str]) -> (i32, serde_json::Value) {
    crate::common::report("check anomalies --rounds 1 --clients 8", arguments)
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
