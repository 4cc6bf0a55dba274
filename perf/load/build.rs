//! Embeds the current commit in the crate, so that reports are reproducible.

use std::path::Path;
use std::process::Command;

/// The measured crates. A change in one of them reruns this script, which marks the commit as dirty.
const MEASURED: [&str; 8] = ["core", "wal", "formats/wire", "engine", "net", "client", "perf", "perf/load"];

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}

fn main() {
    // A published crate has no siblings, and a repository around it is somebody else's.
    if Path::new("Cargo.toml.orig").exists() {
        println!("cargo:rerun-if-changed=build.rs");
        println!("cargo:rustc-env=SERIATIM_COMMIT=");
        return;
    }
    for name in MEASURED {
        println!("cargo:rerun-if-changed=../../{name}/src");
    }
    // Building outside a repository is fine; the commit is then empty.
    if let Some(log) = git(&["rev-parse", "--git-path", "logs/HEAD"]).filter(|log| Path::new(log).exists()) {
        println!("cargo:rerun-if-changed={log}");
    }
    let commit = git(&["describe", "--always", "--dirty", "--abbrev=12"]).unwrap_or_default();
    println!("cargo:rustc-env=SERIATIM_COMMIT={commit}");
}
