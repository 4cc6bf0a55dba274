//! `seriatim check history`: its input and its exit codes.

use crate::common::{Ended, feed, run};

/// Checks a history passed on standard input.
fn check(lines: &str) -> Ended {
    feed("check history -", lines.as_bytes())
}

const GOOD: &str = r#"{"tx":1,"writes":["k"],"outcome":"committed"}
{"tx":2,"reads":[{"key":"k","writer":1}],"writes":["k"],"outcome":"committed"}
"#;

#[test]
fn valid_history_exits_with_0_and_an_anomaly_with_3() {
    assert!(check(GOOD).prints(0, "").ends_with("passed\n"));

    let lost = format!("{GOOD}{}", GOOD.lines().last().unwrap().replace("\"tx\":2", "\"tx\":3"));
    assert!(check(&lost).prints(3, "lost-update: 3 read \"k\", missed that 2 overwrote it").ends_with("FAILED\n"));

    let ended = feed("check history - -o json --examples 0", lost.as_bytes());
    let (code, report) = (ended.code, ended.json());
    assert_eq!((code, &report["failed"], &report["counts"]["lost-update"]), (3, &true.into(), &1.into()));
    assert_eq!(report["anomalies"].as_array().map(Vec::len), Some(0));
}

#[test]
fn malformed_history_exits_with_1_and_names_the_line() {
    let (unknown, empty) = (check(&format!("{GOOD}{{\"outcome\":\"lost\"}}\n")), check(""));
    assert!(unknown.fails(1, "line 3").contains("unknown variant `lost`"));
    empty.fails(1, "nothing to check");
    assert_eq!((unknown.out(), empty.out()), ("", ""));
    assert!(check("{\"outcome\":\"aborted\",\"csn\":7}").fails(1, "line 1").contains("commit number 7"));
    assert_eq!((run("check history /nowhere/at/all").code, run("check history").code), (1, 2));
}
