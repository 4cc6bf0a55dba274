//! What the tests of baselines and of peers share among their targets.
#![allow(dead_code, reason = "each target uses only a part")]

use std::process::Command;

use seriatim_perf::baseline::sync_write::{Engine, SyncPath};

/// Every way of writing.
pub fn ways() -> impl Iterator<Item = (Engine, SyncPath)> {
    let paths = [SyncPath::Direct, SyncPath::Buffered];
    [Engine::Calls, Engine::Ring].into_iter().flat_map(move |engine| paths.map(|path| (engine, path)))
}

pub fn run(peer: &str, arguments: &[&str], path: Option<&str>) -> (i32, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_seriatim-perf"));
    // PostgreSQL runs as another user, who may not enter the checkout.
    command.args(["peers", peer]).args(arguments).current_dir(std::env::temp_dir());
    if let Some(path) = path {
        command.env("PATH", path);
    }
    let output = command.output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code().unwrap(), text(&output.stdout), text(&output.stderr))
}

/// Runs a short comparison with an installed system.
pub fn assert_compared(peer: &str, comparisons: usize) {
    let small = ["--rounds", "1", "--side-ms", "30", "--shapes", "2x3", "-o", "json"];
    let (code, out, error) = run(peer, &small, None);
    assert_eq!(code, 0, "{error}");
    let out: serde_json::Value = serde_json::from_str(&out).unwrap();
    assert!(out["skipped"].is_null(), "{}", out["skipped"]);
    let rows = out["comparisons"].as_array().unwrap();
    assert_eq!(rows.len(), comparisons, "{out}");
    for row in rows {
        assert_eq!((&row["shape"]["connections"], &row["shape"]["depth"]), (&2.into(), &3.into()));
        for number in [&row["peer"]["per_s"], &row["seriatim"]["per_s"], &row["ratio"], &row["peer"]["p99_us"]] {
            assert!(number["median"].as_f64().unwrap() > 0.0, "{row}");
        }
    }
}
