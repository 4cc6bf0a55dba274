//! `seriatim check kills` passes on a correct server, also without io_uring, and detects acknowledgements before the
//! sync.

fn kills(arguments: &[&str]) -> (i32, serde_json::Value) {
    crate::common::report("check kills --cycles 3 --load-ms 150", arguments)
}

#[test]
fn check_passes_on_every_write_path() {
    let denied = [&["--deny", "eperm"][..], &["--deny", "enosys"], &["--deny", "memlock"], &["--storage", "lossy"]];
    for arguments in denied {
        let (code, report) = kills(arguments);
        assert_eq!((code, &report["failed"], &report["cycles"]), (0, &false.into(), &3.into()));
        assert!(report["acknowledged"].as_u64() > Some(0));
        assert_eq!(report["acknowledged_lost"], 0);
    }
}

#[test]
fn check_passes_on_an_embedded_database() {
    let (code, report) = kills(&["--embedded", "--seed", "1"]);
    assert_eq!((code, &report["acknowledged_lost"]), (0, &0.into()));
    assert!(report["faults_after_apply"].as_u64() > Some(0));
}

#[test]
fn check_detects_commits_that_an_embedded_store_lacks() {
    let (code, report) = kills(&["--embedded", "--seed", "1", "--inject-bug", "position-unchecked"]);
    assert_eq!((code, &report["failed"]), (3, &true.into()));
}

#[test]
fn bug_that_would_have_no_effect_is_a_usage_error() {
    assert_eq!(kills(&["--embedded", "--inject-bug", "lost-update"]).0, 2);
}

#[test]
fn check_detects_ack_before_sync() {
    let (code, report) = kills(&["--storage", "lossy", "--inject-bug", "ack-before-sync"]);
    assert_eq!((code, &report["failed"]), (3, &true.into()));
    // A client may detect the bug itself, when an acknowledged commit is not yet visible.
    assert!(report["acknowledged_lost"].as_u64() > Some(0) || report["error"].is_string());
}

#[test]
fn memory_storage_or_fill_without_dir_is_a_usage_error() {
    // Memory storage cannot survive a kill, and `--fill` would fill the shared temporary directory.
    assert_eq!(kills(&["--storage", "memory"]).0, 2);
    assert_eq!(kills(&["--fill"]).0, 2);
}
