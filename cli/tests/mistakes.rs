//! `seriatim check mistakes` finds a wrong value behind each guard that an injected bug turns off. `.ci/run` runs it without one.

use std::process::Command;

use serde_json::Value;

fn is_found(mistake: &str, bug: &str) {
    if Command::new("redis-server").arg("--version").output().is_err() {
        return println!("skipped: redis-server is not installed (Debian package redis-server)");
    }
    let mut command = Command::new(env!("CARGO_BIN_EXE_seriatim"));
    command.args(["check", "mistakes", "--rounds", "5", "--only", mistake, "--inject-bug", bug, "-o", "json"]);
    let output = command.output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    assert_eq!(output.status.code(), Some(3), "{bug}: {report}\n{}", String::from_utf8_lossy(&output.stderr));
    assert!(
        report["examples"].as_array().unwrap().iter().any(|example| example.as_str().unwrap().contains(" read ")),
        "{report}"
    );
}

#[test]
fn wrong_configuration_without_its_guard_is_found() {
    is_found("wrong-sequencer", "sequencer-unchecked");
    is_found("wrong-shards", "shards-unchecked");
    is_found("wrong-table-kind", "table-kind-unchecked");
}

#[test]
fn lost_store_without_its_guard_is_found() {
    is_found("wiped-store", "wipe-unchecked");
    is_found("old-store", "old-store-unchecked");
}

#[test]
fn old_sequencer_without_its_guard_is_found() {
    is_found("old-sequencer", "old-sequencer-unchecked");
    is_found("early-restore", "restore-unchecked");
}

#[test]
fn removed_registration_without_its_guard_is_found() {
    is_found("uncleaned-database", "registration-unchecked");
}
