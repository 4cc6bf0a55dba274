//! `seriatim check anomalies` on real processes: it passes on a correct server and detects injected bugs.

fn anomalies(arguments: &[&str]) -> (i32, serde_json::Value) {
    crate::common::report("check anomalies --rounds 1 --clients 8", arguments)
}

/// A run with fewer commits than this was starved by other work on the machine, and may have missed a bug by chance.
const COMMITS_MIN: u64 = 300;

/// Runs the check with an injected bug, and again for longer if a run that was starved has not `found` the bug.
fn with_bug(secs: u32, bug: &[&str], found: fn(&serde_json::Value) -> bool) -> (i32, serde_json::Value) {
    let run = |secs: u32| anomalies(&[&["--secs", &secs.to_string()], bug].concat());
    let (code, report) = run(secs);
    let is_starved = report["committed"].as_u64() < Some(COMMITS_MIN);
    if is_starved && !found(&report) { run(5 * secs) } else { (code, report) }
}

#[test]
fn check_passes_under_faults() {
    let (code, report) = anomalies(&["--secs", "4", "--seed", "1"]);
    assert_eq!((code, &report["failed"], &report["counts"]), (0, &false.into(), &serde_json::json!({})));
    let faults = ["restarts", "stops", "client_kills"].map(|fault| report[fault].as_u64().unwrap());
    assert!(report["committed"].as_u64() > Some(0) && faults.iter().all(|count| *count > 0), "{faults:?}");
}

#[test]
fn check_detects_lost_updates() {
    let has_lost_update = |report: &serde_json::Value| report["counts"]["lost-update"].as_u64() > Some(0);
    let (code, report) = with_bug(2, &["--inject-bug", "lost-update"], has_lost_update);
    assert_eq!((code, &report["failed"]), (3, &true.into()));
    assert!(has_lost_update(&report));
}

#[test]
fn check_detects_stale_reads() {
    let has_stale_read = |report: &serde_json::Value| report["counts"]["stale-read"].as_u64() > Some(0);
    let (code, report) = with_bug(2, &["--inject-bug", "snapshot-not-awaited"], has_stale_read);
    assert_eq!(code, 3);
    assert!(has_stale_read(&report));
}

#[test]
fn check_detects_ack_before_sync() {
    let bug = ["--storage", "lossy", "--inject-bug", "ack-before-sync"];
    let (code, report) = with_bug(5, &bug, |report| report["failed"] == true);
    assert_eq!((code, &report["failed"]), (3, &true.into()));
}

#[test]
fn memory_storage_is_a_usage_error() {
    assert_eq!(anomalies(&["--storage", "memory"]).0, 2);
}
