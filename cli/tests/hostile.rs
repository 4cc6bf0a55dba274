//! `seriatim check hostile` passes on a correct server.

fn hostile(arguments: &[&str]) -> (i32, serde_json::Value) {
    crate::common::report(
        "check hostile --quick --untimed --rounds 1 --side-ms 200 --frames 2000 --logins 200",
        arguments,
    )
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
