//! A minimal history for each anomaly of a condition or an append, paired with the closest valid history.

use serde_json::{Value, json};
use seriatim_history::{History, Kind, Row, RowError};

fn found(rows: &[Value]) -> Vec<Kind> {
    let mut history = History::new();
    rows.iter().for_each(|row| history.push(serde_json::from_value(row.clone()).unwrap()).unwrap());
    history.check(10).counts.into_keys().collect()
}

/// The commit with the number `csn` is requested at the time `10 * csn`, and acknowledged 5 later.
fn commit(csn: u64, mut fields: Value) -> Value {
    let own = json!({"tx": csn, "csn": csn, "outcome": "committed", "end": [10 * csn, 10 * csn + 5]});
    fields.as_object_mut().unwrap().extend(own.as_object().unwrap().clone());
    fields
}

fn add(amount: i64) -> Value {
    json!({"counters": [{"key": "c", "add": amount}]})
}

fn bounded_add(amount: i64, mut condition: Value) -> Value {
    condition["key"] = "c".into();
    json!({"counters": [{"key": "c", "add": amount}], "conditions": [condition]})
}

fn refusal(end: [u64; 2], mut fields: Value) -> Value {
    (fields["outcome"], fields["end"], fields["conditions"][0]["failed"]) = ("refused".into(), json!(end), true.into());
    fields
}

#[test]
fn bound_and_total_are_those_at_the_commit() {
    let second =
        |amount, condition| found(&[commit(1, add(10)), commit(2, bounded_add(amount, condition)), commit(3, add(99))]);
    assert_eq!(second(-10, json!({"floor": 0, "total": 0})), []);
    assert_eq!(second(-11, json!({"floor": 0})), [Kind::BrokenCondition]);
    assert_eq!(second(5, json!({"ceiling": 15})), []);
    assert_eq!(second(6, json!({"ceiling": 15})), [Kind::BrokenCondition]);
    assert_eq!(second(1, json!({"total": 12})), [Kind::BrokenCondition]);
}

#[test]
fn key_is_inserted_only_while_it_is_absent() {
    let insert = |csn| commit(csn, json!({"writes": ["id"], "conditions": [{"key": "id", "absent": true}]}));
    assert_eq!(found(&[insert(1), insert(3)]), [Kind::BrokenCondition]);
    assert_eq!(found(&[insert(1), commit(2, json!({"deletes": ["id"]})), insert(3)]), []);
    let in_doubt = json!({"tx": 2, "deletes": ["id"], "outcome": "unknown"});
    assert_eq!(found(&[insert(1), in_doubt, insert(3)]), []);

    let refused = |end| refusal(end, json!({"conditions": [{"key": "id", "absent": true}]}));
    assert_eq!(found(&[insert(1), refused([0, 10])]), []);
    assert_eq!(found(&[insert(1), refused([0, 9])]), [Kind::UntrueRefusal]);
}

#[test]
fn refusal_needs_a_state_within_its_call() {
    // The counter is 10, then 2 from a time between 20 and 25, and 10 again from a time between 30 and 35.
    let with = |end, condition| {
        found(&[commit(1, add(10)), commit(2, add(-8)), commit(3, add(8)), refusal(end, bounded_add(-5, condition))])
    };
    for (end, is_true) in [([16, 19], false), ([16, 20], true), ([35, 40], true), ([36, 40], false)] {
        assert_eq!(with(end, json!({"floor": 0})), if is_true { vec![] } else { vec![Kind::UntrueRefusal] }, "{end:?}");
    }
    assert_eq!(with([16, 40], json!({"floor": 0, "total": -3})), []);
    assert_eq!(with([16, 40], json!({"floor": 0, "total": -4})), [Kind::UntrueRefusal]);
}

#[test]
fn numbers_of_a_sequence_grow_with_the_commits() {
    let append =
        |csn, sequence: &str, number: u64| commit(csn, json!({"appends": [{"sequence": sequence, "number": number}]}));
    assert_eq!(found(&[append(2, "a", 8), append(1, "a", 7), append(3, "b", 1)]), []);
    assert_eq!(found(&[append(2, "a", 7), append(1, "a", 7)]), [Kind::AppendOrder]);
}

#[test]
fn condition_without_a_meaning_is_rejected() {
    let both = json!({"key": "k", "absent": true, "floor": 0});
    for condition in [json!({"key": "k"}), both, json!({"key": "k", "floor": 0, "failed": true})] {
        let row: Row = serde_json::from_value(commit(1, json!({"conditions": [condition]}))).unwrap();
        assert_eq!(History::new().push(row), Err(RowError::BadCondition { key: "k".into() }));
    }
}
