//! `seriatim check hot` passes on a correct server, and finds its bugs.

use serde_json::Value;

fn run(arguments: &str) -> (i32, Value) {
    crate::common::report(arguments, &[])
}

#[test]
fn check_passes_with_folds_kills_and_stuck_holders() {
    let (code, report) = run("check hot --secs 2 --kill-every 1 --callers 16");
    assert_eq!((code, &report["failed"]), (0, &false.into()));
    for name in ["adds", "writes", "readings", "folds", "servers_killed", "updates", "expired_leases"] {
        assert!(report[name].as_u64() > Some(0), "{name}");
    }
}

#[test]
fn check_detects_wrong_counters() {
    for bug in ["add-overlooks-write", "fold-drops-add"] {
        let (code, report) = run(&format!("check hot --secs 2 --callers 16 --inject-bug {bug}"));
        assert_eq!((code, &report["failed"]), (3, &true.into()));
        assert!(report["examples"][0].as_str().unwrap().starts_with("the history has anomalies"));
        assert!(report["contradictions"].as_u64() > Some(1), "the replay finds it too");
    }
}

#[test]
fn check_detects_a_queue_that_stands_still() {
    let (code, report) = run("check hot --secs 1 --callers 16 --inject-bug lease-outlives-holder");
    assert_eq!((code, &report["contradictions"]), (3, &1.into()));
    assert!(report["examples"][0].as_str().unwrap().ends_with("behind a holder that hung"));
}
