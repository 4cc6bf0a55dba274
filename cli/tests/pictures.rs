//! `seriatim bench sweep` and the HTML page of `bench report`.

use std::fs;

use crate::common::{Ended, Served, command};
use serde_json::Value;

const QUICK: [&str; 6] = ["--secs", "0.1", "--warmup-secs", "0", "--seed", "7"];

#[test]
fn sweep_runs_all_combinations_and_renders_as_one_page() {
    let served = Served::start(&["--dev"]);
    let sweep =
        ["bench", "sweep", "--connections", "1,2", "--depth", "1,8", "--held", "0,100", "--invalidated", "0,50"];
    let (code, swept) = served.json(&[&sweep[..], &QUICK].concat());
    assert_eq!(code, 0, "{swept}");
    let runs = swept["runs"].as_array().unwrap();
    assert_eq!((runs.len(), &swept["complete"]), (16, &Value::from(true)));
    assert!(runs.iter().all(|run| run["commits"].as_u64().unwrap() > 0), "{swept}");
    let shapes: Vec<_> = runs.iter().map(|run| [&run["connections"], &run["held"], &run["depth"]]).collect();
    assert_eq!((shapes[0], shapes[15]), ([&1.into(), &0.into(), &1.into()], [&2.into(), &100.into(), &8.into()]));

    let ended = served.ask(&[&["bench", "tx", "--rate", "1000", "--secs", "2.1"][..], &QUICK[2..]].concat());
    // On a busy machine the generator is late.
    ended.prints(if ended.out().contains("NOT VALID") { 3 } else { 0 }, "transactions");
    let (code, single) = served.json(&[&["bench", "tx", "--rate", "1000", "--secs", "2.1"][..], &QUICK[2..]].concat());
    assert_eq!(code, if single["valid"] == true { 0 } else { 3 });

    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    fs::write(path("sweep.json"), swept.to_string()).unwrap();
    // Markup in a recorded command line must be escaped.
    let mut evil = single.clone();
    evil["run"]["command"] = serde_json::json!(["seriatim", "<script>alert(1)</script>", "a & b\u{202e}"]);
    fs::write(path("two.json"), format!("{single}\n{evil}\n")).unwrap();
    let report =
        |files: &[&str]| Ended::after(command("bench report").args(files).args(["--html", &path("page.html")]));
    let Ended { code, errors, .. } = report(&[&path("sweep.json"), &path("two.json")]);
    assert!(code == 0 && errors.contains("18 runs"), "{code}: {errors}");
    let page = fs::read_to_string(path("page.html")).unwrap();
    assert!(page.starts_with("<!DOCTYPE html>") && page.ends_with("</html>"));
    for title in [
        "Median latency by throughput",
        "p99 by throughput",
        "Percentiles",
        "Throughput by number of open transactions",
        "p99 by number of open transactions",
        "Throughput by number of invalid transactions",
        "p99 by number of invalid transactions",
        "p99 of each second",
    ] {
        assert_eq!(page.matches(&format!(">\n{title}\n<")).count(), 1, "{title}");
    }
    assert_eq!(page.matches("<tr").count(), 19, "a line for each run, and one of names");
    assert!(page.contains("&lt;script&gt;") && !page.contains("<script"), "input is escaped");
    assert!(page.contains(r"b\u{202e}"), "bidi overrides are escaped");
    let outside = ["src=", "href=", "@import", "url("];
    assert!(outside.iter().all(|word| !page.contains(word)), "the page is not self-contained");

    for (name, text) in [("empty", ""), ("garbage", "no json"), ("other", "{\"a\":1}"), ("half", "{\"runs\":[{}]}")] {
        fs::write(path(name), text).unwrap();
        let said = report(&[&path(name)]).fails(1, "");
        assert!(said.contains(name) || said.contains("no run"), "{name}: {said}");
    }
    assert_eq!(report(&["/nowhere/at/all"]).code, 1);
}

#[test]
fn failed_sweep_reports_its_completed_runs() {
    let served = Served::start(&["--dev", "--open-max", "8"]);
    let refused = served.ask(&[&["bench", "sweep", "--depth", "1,0"][..], &QUICK].concat());
    refused.fails(1, "depth");
    assert_eq!(refused.out(), "", "before anything was run");
    let sweep = ["bench", "sweep", "--connections", "1", "--depth", "1", "--held", "0,100"];
    let (code, swept) = served.json(&[&sweep[..], &QUICK].concat());
    assert_eq!((code, &swept["complete"], swept["runs"].as_array().map(Vec::len)), (1, &Value::from(false), Some(1)));
}
