//! `seriatim check hostile` passes on a correct server.

use std::process::{Command, Output};

fn hostile(arguments: &[&str]) -> (i32, serde_json::Value) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_seriatim"));
    let sizes = ["--quick", "--untimed", "--rounds", "1", "--side-ms", "200", "--frames", "2000", "--logins", "200"];
    command.args(["check", "hostile", "-o", "json"]).args(sizes).args(arguments);
    let Output { status, stdout, stderr } = command.output().unwrap();
    let (out, err) = (String::from_utf8_lossy(&stdout), String::from_utf8_lossy(&stderr));
    println!("{arguments:?}: {status}\n{err}{out}");
    (status.code().unwrap(), serde_json::from_str(&out).unwrap_or_default())
}

#[test]
fn malformed_frames_do_not_disturb_other_clients() {
    let (code, report) = hostile(&["--only", "malformed", "--seed", "1"]);
    assert_eq!((code, &report["failed"], &report["seed"]), (0, &false.into(), &1.into()));
    assert_eq!(report["scenarios"][0]["scenario"], "malformed");
    assert_eq!(report["scenarios"][0]["verdict"], "passed");
}

#[test]
fn unknown_scenario_is_a_usage_error() {
    assert_eq!(hostile(&["--only", "peace"]).0, 2);
}
