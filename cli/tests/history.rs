//! `seriatim check history`: exit codes, and the histories of real runs from end to end.

use crate::common::{Ended, feed, report, run};

/// Checks a history passed on standard input.
fn check(lines: &str) -> Ended {
    feed("check history -", lines.as_bytes())
}

const GOOD: &str = r#"{"tx":1,"writes":["k"],"outcome":"committed"}
{"tx":2,"reads":[{"key":"k","writer":1}],"writes":["k"],"outcome":"committed"}
"#;

#[test]
fn valid_history_exits_with_0_and_an_anomaly_with_3() {
    assert!(check(GOOD).prints(0, "").ends_with("passed\n"));

    let lost = format!("{GOOD}{}", GOOD.lines().last().unwrap().replace("\"tx\":2", "\"tx\":3"));
    assert!(check(&lost).prints(3, "lost-update: 3 read \"k\", missed that 2 overwrote it").ends_with("FAILED\n"));

    let ended = feed("check history - -o json --examples 0", lost.as_bytes());
    let (code, report) = (ended.code, ended.json());
    assert_eq!((code, &report["failed"], &report["counts"]["lost-update"]), (3, &true.into(), &1.into()));
    assert_eq!(report["anomalies"].as_array().map(Vec::len), Some(0));
}

#[test]
fn malformed_history_exits_with_1_and_names_the_line() {
    let (unknown, empty) = (check(&format!("{GOOD}{{\"outcome\":\"lost\"}}\n")), check(""));
    assert!(unknown.fails(1, "line 3").contains("unknown variant `lost`"));
    empty.fails(1, "nothing to check");
    assert_eq!((unknown.out(), empty.out()), ("", ""));
    assert!(check("{\"outcome\":\"aborted\",\"csn\":7}").fails(1, "line 1").contains("commit number 7"));
    assert_eq!((run("check history /nowhere/at/all").code, run("check history").code), (1, 2));
}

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
fn bank_history_reveals_abort_on_disconnect() {
    let (code, report) =
        check_bank_history(&["--secs", "3", "--kill-every", "0", "--inject-bug", "abort-on-disconnect"]);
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
