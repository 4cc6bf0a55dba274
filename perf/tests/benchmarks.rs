//! `seriatim-perf benchmarks` and `scenarios`: arguments, output and exit codes.

use std::process::{Command, Output};

fn run(subcommand: &str, arguments: &[&str]) -> (i32, Output) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_seriatim-perf"));
    let output = command.arg(subcommand).args(arguments).output().expect("runs");
    (output.status.code().expect("ended by itself"), output)
}

#[test]
fn json_report_has_the_ratio_and_target() {
    let (code, output) = run("benchmarks", &["--only", "P7", "--rounds", "1", "--strict", "-o", "json"]);
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let [p7] = report["bars"].as_array().expect("bars").as_slice() else { panic!("{report}") };
    assert_eq!((code, &p7["id"], &p7["met"], &p7["rounds"]), (0, &"P7".into(), &true.into(), &1.into()));
    let ratio = p7["ratio"]["median"].as_f64().expect("a ratio");
    assert!(ratio > 0.5 && ratio <= p7["bar"].as_f64().expect("a target"), "{p7}");
}

#[test]
fn table_shows_whether_the_target_is_met() {
    let (code, output) = run("benchmarks", &["--only", "P7", "--rounds", "1"]);
    let text = String::from_utf8_lossy(&output.stdout);
    let row = text.lines().find(|line| line.starts_with("P7 ")).expect("a row");
    assert_eq!((code, row.ends_with(" met")), (0, true), "{text}");
}

#[test]
fn markdown_has_the_handbooks_header_and_the_steal() {
    for (subcommand, row) in [("benchmarks", "P7"), ("scenarios", "one")] {
        let (code, output) = run(subcommand, &["--only", row, "--rounds", "2", "--side-ms", "1", "-o", "markdown"]);
        let text = String::from_utf8_lossy(&output.stdout);
        let table: Vec<_> = text.lines().filter(|line| line.starts_with('|')).collect();
        assert!(code == 0 && table.len() == 3 && table[2].ends_with(" of 2) |"), "{text}");
        assert!(table.iter().all(|line| line.matches('|').count() == table[0].matches('|').count()), "{text}");
        assert!(std::fs::read_to_string("RESULTS.md").expect("the page").contains(table[0]), "{text}");
    }
}

#[test]
fn invalid_arguments_are_usage_errors() {
    for wrong in [&["--only", "P99"][..], &["--rounds", "0"], &["--only", "P1,x"], &["--what"]] {
        assert_eq!(run("benchmarks", wrong).0, 2, "{wrong:?}");
    }
}
