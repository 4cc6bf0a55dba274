//! `seriatim check history`: exit codes, and the histories of real runs from end to end.

use std::io::Write;
use std::process::{Command, Output, Stdio};

fn check(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_seriatim"));
    command.arg("check").args(arguments);
    command
}

/// Returns exit code, standard output and standard error.
fn ended(output: Output) -> (i32, String, String) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let (out, err) = (text(&output.stdout), text(&output.stderr));
    println!("{}\n{err}{out}", output.status);
    (output.status.code().unwrap(), out, err)
}

/// Checks a history passed on standard input.
fn check_history(lines: &str, arguments: &[&str]) -> (i32, String, String) {
    let mut command = check(&["history", "-"]);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    // The checker may exit before it has read all input.
    let _ = child.stdin.take().unwrap().write_all(lines.as_bytes());
    ended(child.wait_with_output().unwrap())
}

const GOOD: &str = r#"{"tx":1,"writes":["k"],"outcome":"committed"}
{"tx":2,"reads":[{"key":"k","writer":1}],"writes":["k"],"outcome":"committed"}
"#;

#[test]
fn valid_history_exits_with_0_and_an_anomaly_with_3() {
    let (code, out, _) = check_history(GOOD, &[]);
    assert_eq!(code, 0);
    assert!(out.ends_with("passed\n"));

    let lost = format!("{GOOD}{}", GOOD.lines().last().unwrap().replace("\"tx\":2", "\"tx\":3"));
    let (code, out, _) = check_history(&lost, &[]);
    assert_eq!(code, 3);
    assert!(out.contains("lost-update: 3 read \"k\", missed that 2 overwrote it") && out.ends_with("FAILED\n"));

    let (code, out, _) = check_history(&lost, &["-o", "json", "--examples", "0"]);
    let report: serde_json::Value = serde_json::from_str(&out).unwrap();
    assert_eq!((code, &report["failed"], &report["counts"]["lost-update"]), (3, &true.into(), &1.into()));
    assert_eq!(report["anomalies"].as_array().map(Vec::len), Some(0));
}

#[test]
fn malformed_history_exits_with_1_and_names_the_line() {
    let (code, out, err) = check_history(&format!("{GOOD}{{\"outcome\":\"lost\"}}\n"), &[]);
    assert_eq!((code, out.as_str()), (1, ""));
    assert!(err.contains("line 3") && err.contains("unknown variant `lost`"));
    let (code, _, err) = check_history("{\"outcome\":\"aborted\",\"csn\":7}", &[]);
    assert_eq!(code, 1);
    assert!(err.contains("line 1") && err.contains("commit number 7"));
    let (code, out, err) = check_history("", &[]);
    assert_eq!((code, out.as_str()), (1, ""));
    assert!(err.contains("nothing to check"), "{err}");
    assert_eq!(ended(check(&["history", "/nowhere/at/all"]).output().unwrap()).0, 1);
    assert_eq!(ended(check(&["history"]).output().unwrap()).0, 2);
}

/// Runs `check bank` and checks its history.
fn check_bank_history(arguments: &[&str]) -> (i32, serde_json::Value) {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("history");
    let file = file.to_str().unwrap();
    ended(check(&["bank", "--clients", "8", "--history", file]).args(arguments).output().unwrap());
    let (code, out, _) = ended(check(&["history", file, "-o", "json"]).output().unwrap());
    (code, serde_json::from_str(&out).unwrap())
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
