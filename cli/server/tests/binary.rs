//! `seriatim-server` as `cargo run` starts it. `echo` stands in for cargo.

use std::fs;
use std::path::Path;
use std::process::Command;

use seriatim_client::{Client, ClientOptions};

const BINARY: &str = env!("CARGO_BIN_EXE_seriatim-server");

fn under_cargo(binary: impl AsRef<Path>) -> Command {
    let mut command = Command::new(binary.as_ref());
    command.envs([
        ("CARGO", "echo"),
        ("CARGO_PKG_NAME", "seriatim-server"),
        ("CARGO_MANIFEST_DIR", "/clone/cli/server"),
    ]);
    command
}

#[test]
fn serve_runs_without_the_full_binary() {
    let (directory, mut command) = (tempfile::tempdir().unwrap(), under_cargo(BINARY));
    command.args(["serve", "--dev", "--listen", "127.0.0.1:0", "--admin", "off"]);
    let (_server, ports) = seriatim_kit::serve(&mut command, &directory.path().join("ports")).unwrap();
    assert_eq!(Client::connect(&ports.client, ClientOptions::default()).unwrap().timestamps(3).unwrap().count, 3);
}

#[test]
fn other_commands_go_to_cargo_with_the_same_build_options() {
    let scratch = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let directory = scratch.path().canonicalize().unwrap();
    let target = env!("BUILT_FOR_TARGET");
    for (folder, options) in [
        ("debug", ""),
        ("release", " --profile release"),
        (&format!("{target}/profiling"), &format!(" --profile profiling --target {target}")),
    ] {
        let binary = directory.join(folder).join("seriatim-server");
        fs::create_dir_all(binary.parent().unwrap()).unwrap();
        fs::hard_link(BINARY, &binary).unwrap();
        let output = under_cargo(binary).args(["bench", "transfer"]).output().unwrap();
        let run = "run --bin seriatim --manifest-path /clone/Cargo.toml";
        let expected = format!("{run}{options} --target-dir {} --quiet -- bench transfer\n", directory.display());
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
    }
}

#[test]
fn first_commands_build_only_their_own_binary() {
    for (command, binary) in [
        ("bench tx --secs 1", "seriatim-generator"),
        ("tables serve", "seriatim-table-server"),
        ("tables status", "seriatim"),
        ("--help", "seriatim"),
    ] {
        let output = under_cargo(BINARY).args(command.split(' ')).output().unwrap();
        let line = String::from_utf8_lossy(&output.stdout);
        assert!(line.starts_with(&format!("run --bin {binary} ")), "{line}");
    }
}

#[test]
fn other_commands_are_usage_errors_outside_cargo() {
    let output = under_cargo(BINARY).env("CARGO_PKG_NAME", "another").arg("status").output().unwrap();
    assert_eq!((output.status.code(), output.stdout), (Some(2), Vec::new()));
}

#[test]
fn cargo_inherits_only_the_users_variables() {
    let directory = tempfile::tempdir().unwrap();
    // `sh run …` executes this file.
    fs::write(directory.path().join("run"), "echo $CARGO_PKG_NAME$CARGO_MANIFEST_DIR$OUT_DIR$RUSTFLAGS").unwrap();
    let variables = [("CARGO", "sh"), ("OUT_DIR", "out"), ("RUSTFLAGS", "-g")];
    let output = under_cargo(BINARY).envs(variables).current_dir(&directory).arg("status").output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "-g\n");
}
