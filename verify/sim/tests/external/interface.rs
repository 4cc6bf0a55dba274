//! The command line, and the example of the crate's documentation.

use std::fs::File;
use std::process::{Command, Stdio};

/// Runs the binary. Returns its exit code, standard output and standard error.
fn binary(arguments: &[&str], stdout: impl Into<Stdio>) -> (Option<i32>, String, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_seriatim-sim"))
        .args(arguments)
        .stdout(stdout)
        .output()
        .expect("the binary starts");
    let text = |bytes| String::from_utf8(bytes).expect("the output is UTF-8");
    (output.status.code(), text(output.stdout), text(output.stderr))
}

#[test]
fn binary_catches_an_injected_bug() {
    let (code, stdout, stderr) = binary(&["--inject-bug", "lost-update"], Stdio::piped());
    assert!(code == Some(0) && stdout.contains("caught by seed"), "{code:?} {stdout} {stderr}");
}

#[test]
fn binary_warns_if_the_bug_needs_a_cluster() {
    let (_, _, stderr) = binary(&["--inject-bug", "lease-ignored"], Stdio::piped());
    assert!(stderr.contains("add --nodes"), "{stderr}");
}

#[test]
fn binary_keeps_its_exit_code_if_stdout_is_closed() {
    for (arguments, expected) in [(["--seeds=1", "--trace"], 0), (["--seeds=0", "--inject-bug=lost-update"], 1)] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let (code, _, stderr) = binary(&arguments, writer);
        assert_eq!((code, stderr.as_str()), (Some(expected), ""));
    }
}

#[test]
fn binary_reports_an_error_if_stdout_is_full() {
    let (code, _, stderr) = binary(&["--seeds=1", "--trace"], File::options().write(true).open("/dev/full").unwrap());
    assert_eq!(code, Some(1));
    assert!(stderr.contains("cannot write to standard output"), "{stderr}");
}

/// The example of the crate's documentation.
#[test]
fn single_run_has_no_violation() {
    let outcome = seriatim_sim::run(7, &seriatim_sim::RunOptions { events: 300, ..Default::default() });
    assert_eq!(outcome.violation, None);
}
