//! A minimal history for each anomaly of a counter, paired with the closest valid history.

use seriatim_history::{CounterUse, History, Kind, Row, RowError};

/// A transaction: its pointer, its snapshot, its commit number or outcome, and its use of the counter.
type Step<'a> = (u64, u64, &'a str, &'a str);

const OPEN: Step = (1, 0, "1", r#""set":10"#);

fn found(steps: &[Step]) -> Vec<Kind> {
    let line = |(tx, snapshot, end, used): &Step| {
        let end = end.parse().map_or_else(|_| format!("{end:?}"), |csn: u64| format!(r#""committed","csn":{csn}"#));
        format!(r#"{{"tx":{tx},"snapshot":{{"csn":{snapshot}}},"counters":[{{"key":"c",{used}}}],"outcome":{end}}}"#)
    };
    let lines = steps.iter().map(line).collect::<Vec<_>>().join("\n");
    History::read(lines.as_bytes(), |_| ()).unwrap().check(10).counts.into_keys().collect()
}

/// The values from 0 to 40 that a read through this snapshot may return.
fn readable(steps: &[Step], snapshot: u64) -> Vec<i64> {
    let passes = |value: &i64| {
        let read = format!(r#""read":{value}"#);
        let kinds = found(&[steps, &[(99, snapshot, "aborted", &read)]].concat());
        assert!(kinds.iter().all(|kind| *kind == Kind::UnwrittenRead), "{kinds:?}");
        kinds.is_empty()
    };
    (0..=40).filter(passes).collect()
}

#[test]
fn only_a_blind_add_may_miss_an_add_and_none_a_write() {
    let [blind, informed, write] = [r#""add":1"#, r#""read":10,"add":1"#, r#""set":11"#];
    for (first, second) in
        [blind, informed, write].into_iter().flat_map(|one| [blind, informed, write].map(|other| (one, other)))
    {
        let expected = if first != write && second == blind { vec![] } else { vec![Kind::BothCommitted] };
        assert_eq!(found(&[OPEN, (2, 1, "2", first), (3, 1, "3", second)]), expected, "{first}, {second}");
        assert_eq!(found(&[OPEN, (2, 1, "2", first), (3, 2, "3", &second.replace("10", "11"))]), []);
        assert_eq!(found(&[OPEN, (2, 1, "unknown", first), (3, 1, "3", second)]), []);
    }
    assert_eq!(found(&[OPEN, (2, 1, "2", write), (4, 2, "3", blind), (3, 1, "4", blind)]), [Kind::BothCommitted]);
}

#[test]
fn read_is_the_newest_write_plus_the_adds_after_it() {
    let steps = [
        OPEN,
        (3, 1, "2", r#""add":5"#),
        (2, 1, "3", r#""add":"-2""#),
        (4, 1, "refused", r#""add":1"#),
        (5, 3, "4", r#""set":20,"add":1"#),
    ];
    assert_eq!([0, 1, 2, 3, 4].map(|snapshot| readable(&steps, snapshot)), [[0], [10], [15], [13], [21]]);
}

#[test]
fn in_doubt_changes_may_or_may_not_count() {
    let steps = [OPEN, (2, 1, "unknown", r#""add":1"#), (3, 1, "unknown", r#""set":30"#), (4, 2, "3", r#""add":4"#)];
    assert_eq!(readable(&steps, 1), [10]);
    assert_eq!(readable(&steps, 3), [14, 15, 34]);
    assert_eq!(readable(&[&steps[..], &[(5, 3, "4", r#""set":7"#)]].concat(), 4), [7]);
    let many: Vec<Step> = (2..22).map(|tx| (tx, 1, "unknown", r#""add":1"#)).chain([OPEN]).collect();
    assert_eq!(readable(&many, 30), Vec::from_iter(10..=30));
}

#[test]
fn rows_round_trip_and_are_validated() {
    let used = CounterUse { key: "c".into(), add: Some(i64::MIN), ..CounterUse::default() };
    let row = Row { tx: Some(1), counters: vec![used.clone()], ..Row::default() };
    let line = serde_json::to_string(&row).unwrap();
    assert_eq!(serde_json::from_str::<Row>(&line).unwrap(), row);
    assert!(serde_json::from_str::<Row>(&line.replace("add", "sub")).is_err());
    let push = |row| History::new().push(row);
    assert_eq!(push(Row { tx: None, ..row.clone() }), Err(RowError::WriterWithoutPointer));
    let twice = Row { counters: vec![used.clone(), used], ..row };
    assert_eq!(push(twice), Err(RowError::RepeatedCounter { key: "c".into() }));
}
