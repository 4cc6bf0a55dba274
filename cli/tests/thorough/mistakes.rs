//! `seriatim check mistakes` finds a wrong value behind each guard that an injected bug turns off. `.ci/run full` runs it without one.

fn is_found(mistake: &str, bug: &str) {
    seriatim_kit::installed(&seriatim_kit::Redis::program(), "redis-server");
    let (code, report) = crate::common::report("check mistakes --rounds 20", &["--only", mistake, "--inject-bug", bug]);
    assert_eq!(code, 3, "{bug}: {report}");
    assert!(
        report["examples"].as_array().unwrap().iter().any(|example| example.as_str().unwrap().contains(" read ")),
        "{report}"
    );
}

#[test]
fn wrong_table_kind_without_its_guard_is_found() {
    is_found("wrong-table-kind", "table-kind-unchecked");
}

#[test]
fn lost_store_without_its_guard_is_found() {
    is_found("wiped-store", "wipe-unchecked");
    is_found("old-store", "position-unchecked");
}

#[test]
fn early_restore_without_its_guard_is_found() {
    is_found("early-restore", "restore-unchecked");
}
