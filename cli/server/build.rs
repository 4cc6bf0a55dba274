//! Records the Git commit of the build, if there is one, for `seriatim --version` and the metrics.

use std::process::Command;

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}

/// The commit that `cargo package` recorded in a published crate.
fn packaged_revision() -> Option<String> {
    let info = std::fs::read_to_string(".cargo_vcs_info.json").ok()?;
    Some(info.split_once(r#""sha1": ""#)?.1.get(..12)?.to_owned())
}

fn main() {
    println!("cargo::rustc-env=BUILT_FOR_TARGET={}", std::env::var("TARGET").expect("cargo sets it"));
    println!("cargo::rerun-if-env-changed=SERIATIM_REVISION");
    // Packages are built from a source archive and set the variable.
    let given = std::env::var("SERIATIM_REVISION").ok().or_else(packaged_revision);
    let revision = given.or_else(|| git(&["rev-parse", "--short=12", "HEAD"])).unwrap_or_else(|| "unknown".to_owned());
    println!("cargo::rustc-env=BUILT_FROM_REVISION={revision}");
    // The reflog changes with each commit.
    match git(&["rev-parse", "--path-format=absolute", "--git-path", "logs/HEAD"]) {
        Some(log) if std::path::Path::new(&log).exists() => println!("cargo::rerun-if-changed={log}"),
        _ => println!("cargo::rerun-if-changed=build.rs"),
    }
}
