//! `seriatim-perf peers`, where the other systems are missing or broken.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use crate::common::run;

#[test]
fn missing_system_is_skipped_with_a_message() {
    for (peer, line) in [
        ("redis", "redis-benchmark is not installed (it comes with redis-tools)"),
        ("etcd", "etcd is not installed (it comes with etcd-server)"),
        ("tephra", "java is not installed (it comes with JDK 25)"),
        ("omid", "java is not installed (it comes with JDK 25)"),
    ] {
        let skipped = run(peer, &[], Some("/nowhere"));
        assert_eq!(skipped, (0, format!("skipped: {line}\n"), String::new()));
        let (code, out, _) = run(peer, &["-o", "json"], Some("/nowhere"));
        let out: serde_json::Value = serde_json::from_str(&out).unwrap();
        assert_eq!((code, out["skipped"].as_str()), (0, Some(line)));
    }
}

/// Puts a shell script in `directory` that replaces a program.
fn stand_in(directory: &Path, program: &str, script: &str) {
    // Another process writes it: a file that this one has open could leak into a concurrent fork, and fail with ETXTBSY.
    let path = directory.join(program);
    let written =
        Command::new("sh").args(["-c", r#"printf '#!/bin/sh\n%s\n' "$1" >"$0""#]).arg(&path).arg(script).status();
    assert!(written.unwrap().success());
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

#[test]
fn java_system_without_maven_is_skipped() {
    let programs = tempfile::tempdir().unwrap();
    stand_in(programs.path(), "java", "echo openjdk 25");
    let skipped = run("omid", &[], programs.path().to_str());
    assert_eq!(skipped, (0, "skipped: mvn is not installed (it comes with Maven 3.10)\n".to_owned(), String::new()));
}

#[test]
fn failed_java_build_is_reported_and_not_cached() {
    let (programs, cache) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    stand_in(programs.path(), "java", "echo openjdk 25");
    stand_in(programs.path(), "mvn", "test -s pom.xml && echo no such artifact; exit 1");
    let path = format!("{}:{}", programs.path().display(), std::env::var("PATH").unwrap());
    let mut command = Command::new(env!("CARGO_BIN_EXE_seriatim-perf"));
    let output =
        command.args(["peers", "tephra"]).env("PATH", path).env("XDG_CACHE_HOME", cache.path()).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && error.contains("no such artifact"), "{error}");
    assert_eq!(fs::read_dir(cache.path().join("seriatim-perf")).unwrap().count(), 0);
}

#[test]
fn etcd_cluster_needs_the_address_of_ours() {
    let (code, _, error) = run("etcd-cluster", &[], None);
    assert!(code == 2 && error.contains("--addr"), "{code}: {error}");
}

#[test]
fn invalid_shape_is_a_usage_error() {
    let (code, _, error) = run("redis", &["--shapes", "16"], None);
    assert!(code == 2 && error.contains("16x64"), "{code}: {error}");
}

#[test]
fn tephra_comparison_refuses_a_mislabelled_directory() {
    let programs = tempfile::tempdir().unwrap();
    stand_in(programs.path(), "java", "echo openjdk 25");
    stand_in(programs.path(), "mvn", "echo Maven 3");
    // One directory cannot be both on disk and on tmpfs.
    let mut command = Command::new(env!("CARGO_BIN_EXE_seriatim-perf"));
    command.args(["tephra", "--seriatim", "seriatim", "--tmpfs", "."]);
    let output = command.env("PATH", programs.path()).current_dir(programs.path()).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && error.contains("on tmpfs"), "{error}");
}
