//! `seriatim check once`, `pointers`, `storm` and `held` pass on a correct server and detect their injected bugs.

/// The report of a check that must end with this exit code.
fn check(name: &str, arguments: &[&str], code: i32) -> serde_json::Value {
    let (found, report) = crate::common::report(&format!("check {name}"), arguments);
    assert!(found == code && report.is_object(), "exit code {found}, not {code}: {report}");
    report
}

/// Asserts that the check passes, and that the counters `seen` are above zero.
fn assert_passes(name: &str, arguments: &[&str], seen: &[&str]) {
    let report = check(name, arguments, 0);
    assert!(report["failed"] == false && report["contradictions"] == 0, "{report}");
    for count in seen {
        assert!(report[count].as_u64() > Some(0), "{count}: {report}");
    }
}

/// Asserts that the check fails with an example.
fn assert_fails(name: &str, arguments: &[&str]) {
    let report = check(name, arguments, 3);
    assert!(report["failed"] == true && report["examples"][0].is_string(), "{report}");
}

#[test]
fn commit_has_one_outcome_despite_retries_and_kills() {
    let seen = ["told_committed", "told_refused", "replies_lost", "requests_repeated", "kills"];
    assert_passes("once", &["--commits", "200", "--kills", "1"], &seen);
    assert_fails("once", &["--commits", "100", "--kills", "0", "--inject-bug", "repeat-denied"]);
}

#[test]
fn pointers_never_repeat_or_decrease() {
    assert_passes("pointers", &["--restarts", "2"], &["numbers", "over_a_kill"]);
    // One client with little time makes as few requests as many do on a busy machine.
    let starved = ["--restarts", "1", "--clients", "1", "--life-ms", "10"];
    assert_passes("pointers", &starved, &["over_a_kill"]);
    assert_fails("pointers", &[&starved[..], &["--inject-bug", "clock-timestamps"]].concat());
}

#[test]
fn one_of_many_writers_of_a_key_commits() {
    assert_passes("storm", &["--rounds", "100"], &["committed", "conflicts"]);
    assert_fails("storm", &["--rounds", "2", "--inject-bug", "lost-update"]);
}

#[test]
fn long_open_transaction_overwrites_no_newer_commit() {
    assert_passes("held", &["--thousands", "5"], &["touched_refused", "untouched_committed"]);
    assert_fails("held", &["--thousands", "1", "--inject-bug", "lost-update"]);
}

#[test]
fn check_that_cannot_complete_prints_the_servers_log() {
    let directory = tempfile::tempdir().unwrap();
    let mut check = crate::common::command("check once --nodes 3");
    check.env("TMPDIR", directory.path()).env("SERIATIM_THREADS", "plenty");
    let errors = crate::common::Ended::after(&mut check).fails(1, "member-1/server.log:");
    assert!(errors.contains("plenty"), "{errors}");
}
