//! `seriatim check bank` on real processes: it passes on a correct server, detects injected bugs, and leaves no process
//! running.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

const BANK: &str = "check bank --clients 8";

/// Runs the check. Returns its exit code and report.
fn run(arguments: &[&str]) -> (i32, serde_json::Value) {
    crate::common::report(BANK, arguments)
}

fn assert_passes(arguments: &[&str]) -> serde_json::Value {
    let (code, report) = run(arguments);
    assert_eq!(code, 0);
    for zero in ["acknowledged_lost", "snapshot_sum_errors", "reads_taken_back", "duplicate_write_pointers"] {
        assert_eq!(report[zero], 0, "{zero}");
    }
    for positive in ["transfers", "client_kills", "half_way_kills", "audits", "quick_audits"] {
        assert!(report[positive].as_u64() > Some(0), "{positive}");
    }
    assert_eq!(report["failed"], false);
    report
}

/// Tries at most 20 runs, because a bug's effect may depend on the timing of a kill. On an overloaded machine half of them miss.
fn assert_fails(arguments: &[&str], count: &str) {
    let mut runs = (0..20).map(|_| run(arguments));
    let (code, report) = runs.find(|(code, _)| *code != 0).expect("the injected bug is detected");
    assert_eq!((code, &report["failed"]), (3, &true.into()));
    // A client stops with an error when it sees that commits were lost, which also counts as detection.
    assert!(report[count].as_u64() > Some(0) || report["error"].is_string(), "{count}");
}

#[test]
fn check_passes_while_servers_and_clients_are_killed() {
    for storage in ["disk", "lossy"] {
        let report = assert_passes(&["--secs", "5", "--kill-every", "2", "--storage", storage]);
        assert!(report["restarts"].as_u64() > Some(0));
    }
}

#[test]
fn check_detects_stale_reads() {
    let arguments = ["--secs", "3", "--accounts", "32", "--kill-every", "0", "--inject-bug", "snapshot-not-awaited"];
    assert_fails(&arguments, "snapshot_sum_errors");
}

#[test]
fn check_detects_lost_updates() {
    assert_fails(&["--secs", "2", "--kill-every", "0", "--inject-bug", "lost-update"], "snapshot_sum_errors");
}

#[test]
fn unusable_arguments_are_refused() {
    assert_eq!(run(&["--storage", "memory"]).0, 2);
    assert_eq!(run(&["--accounts", "1"]).0, 2);
    let used = tempfile::tempdir().unwrap();
    std::fs::write(used.path().join("something"), "").unwrap();
    assert_eq!(run(&["--dir", used.path().to_str().unwrap()]).0, 1);
}

/// Starts a long check and waits for its first transfers.
fn start(directory: &Path) -> Child {
    let mut command = crate::common::command(&format!("{BANK} -o json --secs 600 --dir"));
    let mut check = command.arg(directory.join("run")).stdout(Stdio::null()).spawn().unwrap();
    let mut progress = BufReader::new(check.stderr.take().unwrap()).lines();
    let moving = |line: &String| line.contains(" transfers") && !line.contains(" 0 transfers");
    progress.find(|line| line.as_ref().is_ok_and(moving)).unwrap().unwrap();
    // Keep reading, or the check would block on a full pipe.
    std::thread::spawn(move || progress.count());
    check
}

/// Waits at most 20 s until no process has `directory` among its arguments.
fn wait_until_nothing_is_left(directory: &Path) {
    let directory = directory.to_str().unwrap().as_bytes();
    let uses = |process: std::io::Result<std::fs::DirEntry>| {
        let command_line = std::fs::read(process.unwrap().path().join("cmdline")).unwrap_or_default();
        command_line.windows(directory.len()).any(|part| part == directory)
    };
    let is_gone = || (!std::fs::read_dir("/proc").unwrap().any(uses)).then_some(());
    let gone = seriatim_kit::poll(Duration::from_secs(20), Duration::from_millis(10), is_gone);
    assert!(gone.is_some(), "a process outlived the check that started it");
}

#[test]
fn interrupted_check_stops_its_child_processes() {
    let directory = tempfile::tempdir().unwrap();
    let mut check = start(directory.path());
    kill_process(Pid::from_child(&check), Signal::INT).unwrap();
    assert_eq!(check.wait().unwrap().code(), Some(130));
    wait_until_nothing_is_left(directory.path());
}

#[test]
fn a_killed_check_leaves_no_process_behind() {
    let directory = tempfile::tempdir().unwrap();
    let mut check = start(directory.path());
    check.kill().unwrap();
    check.wait().unwrap();
    wait_until_nothing_is_left(directory.path());
}
