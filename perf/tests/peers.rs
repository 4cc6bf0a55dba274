//! `seriatim-perf peers`, where the other systems are installed and where they are not.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

fn run(peer: &str, arguments: &[&str], path: Option<&str>) -> (i32, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_seriatim-perf"));
    command.args(["peers", peer]).args(arguments);
    if let Some(path) = path {
        command.env("PATH", path);
    }
    let output = command.output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code().unwrap(), text(&output.stdout), text(&output.stderr))
}

#[test]
fn missing_system_is_skipped_with_a_message() {
    for (peer, line) in [
        ("redis", "redis-benchmark is not installed (Debian package redis-tools)"),
        ("etcd", "etcd is not installed (Debian package etcd-server)"),
        ("tephra", "java is not installed (Debian package default-jdk-headless)"),
        ("omid", "java is not installed (Debian package default-jdk-headless)"),
    ] {
        let skipped = run(peer, &[], Some("/nowhere"));
        assert_eq!(skipped, (0, format!("skipped: {line}\n"), String::new()));
        let (code, out, _) = run(peer, &["-o", "json"], Some("/nowhere"));
        let out: serde_json::Value = serde_json::from_str(&out).unwrap();
        assert_eq!((code, out["skipped"].as_str()), (0, Some(line)));
    }
}

#[test]
fn installed_system_is_compared() {
    for (peer, comparisons) in [("redis", 5), ("etcd", 1)] {
        let small = ["--rounds", "1", "--side-ms", "30", "--shapes", "2x3", "-o", "json"];
        let (code, out, error) = run(peer, &small, None);
        assert_eq!(code, 0, "{error}");
        let out: serde_json::Value = serde_json::from_str(&out).unwrap();
        if let Some(skipped) = out["skipped"].as_str() {
            println!("skipped: {skipped}");
            continue;
        }
        let rows = out["comparisons"].as_array().unwrap();
        assert_eq!(rows.len(), comparisons, "{out}");
        for row in rows {
            assert_eq!((&row["shape"]["connections"], &row["shape"]["depth"]), (&2.into(), &3.into()));
            for number in [&row["peer"]["per_s"], &row["seriatim"]["per_s"], &row["ratio"], &row["peer"]["p99_us"]] {
                assert!(number["median"].as_f64().unwrap() > 0.0, "{row}");
            }
        }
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
    stand_in(programs.path(), "java", "echo openjdk 17");
    let skipped = run("omid", &[], programs.path().to_str());
    assert_eq!(skipped, (0, "skipped: mvn is not installed (Debian package maven)\n".to_owned(), String::new()));
}

#[test]
fn failed_java_build_is_reported_and_not_cached() {
    let (programs, cache) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    stand_in(programs.path(), "java", "echo openjdk 17");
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
    stand_in(programs.path(), "java", "echo openjdk 17");
    stand_in(programs.path(), "mvn", "echo Maven 3");
    // One directory cannot be both on disk and on tmpfs.
    let mut command = Command::new(env!("CARGO_BIN_EXE_seriatim-perf"));
    command.args(["tephra", "--seriatim", "seriatim", "--tmpfs", "."]);
    let output = command.env("PATH", programs.path()).current_dir(programs.path()).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && error.contains("on tmpfs"), "{error}");
}
