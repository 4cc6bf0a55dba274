//! A minimal history for each anomaly of ranges and of expiry, paired with the closest valid history.

use serde_json::{Value, json};
use seriatim_history::{History, Kind, Row, RowError};

/// A committed transaction with its write pointer, its snapshot, its commit number and further fields.
fn commit(tx: u64, snapshot: u64, csn: u64, fields: Value) -> Value {
    with(reader(tx, snapshot, fields), json!({"csn": csn}))
}

/// A transaction that has ended without a write.
fn reader(tx: u64, snapshot: u64, fields: Value) -> Value {
    with(json!({"tx": tx, "snapshot": {"csn": snapshot}, "outcome": "committed"}), fields)
}

fn unknown(tx: u64, snapshot: u64, fields: Value) -> Value {
    with(reader(tx, snapshot, fields), json!({"outcome": "unknown"}))
}

fn serializable(row: Value) -> Value {
    with(row, json!({"isolation": "serializable"}))
}

fn with(mut row: Value, fields: Value) -> Value {
    let Value::Object(fields) = fields else { panic!("{fields} is not an object") };
    row.as_object_mut().unwrap().extend(fields);
    row
}

/// The first commit, which writes three keys of the range [`range`] and one key above that range.
fn opening() -> Value {
    commit(10, 0, 1, json!({"writes": ["a", "b", "c", "x"]}))
}

fn range() -> Value {
    json!({"from": "a", "to": "m"})
}

/// A scan of [`range`] that returned the opening's versions of these keys, one for each letter.
fn scan(keys: &str, options: Value) -> Value {
    let entries: Vec<Value> = keys.chars().map(|key| json!({"key": key, "writer": 10})).collect();
    json!({"scans": [with(json!({"range": range(), "entries": entries}), options)]})
}

fn get(key: &str, writer: Option<u64>) -> Value {
    json!({"reads": [{"key": key, "writer": writer}]})
}

fn put(key: &str) -> Value {
    json!({"writes": [key]})
}

/// The first commit, which writes the key "k" with the deadline 50.
fn lease() -> Value {
    commit(10, 0, 1, json!({"writes": ["k"], "expiries": [{"key": "k", "deadline": 50}]}))
}

fn found(rows: &[Value]) -> Vec<Kind> {
    let lines = rows.iter().map(Value::to_string).collect::<Vec<_>>().join("\n");
    History::read(lines.as_bytes(), |_| ()).unwrap().check(10).counts.into_keys().collect()
}

fn found_in_scan(keys: &str, options: Value) -> Vec<Kind> {
    found(&[opening(), reader(20, 1, scan(keys, options))])
}

#[test]
fn scan_has_its_range_in_the_requested_order() {
    assert_eq!(found_in_scan("abc", json!({})), []);
    assert_eq!(found_in_scan("cba", json!({"reverse": true})), []);
    assert_eq!(found_in_scan("abc", json!({"reverse": true})), [Kind::UnwrittenRead]);
    for wrong in ["acb", "abbc", "abcx"] {
        assert_eq!(found_in_scan(wrong, json!({})), [Kind::UnwrittenRead], "{wrong}");
    }
}

#[test]
fn scan_may_lack_only_the_keys_beyond_its_limit() {
    assert_eq!(found_in_scan("ab", json!({"limited": true})), []);
    assert_eq!(found_in_scan("", json!({"limited": true})), []);
    assert_eq!(found_in_scan("cb", json!({"limited": true, "reverse": true})), []);
    assert_eq!(found_in_scan("ab", json!({})), [Kind::StaleRead]);
    assert_eq!(found_in_scan("ac", json!({"limited": true})), [Kind::StaleRead]);
    assert_eq!(found_in_scan("ba", json!({"limited": true, "reverse": true})), [Kind::StaleRead]);
}

#[test]
fn scan_has_no_key_that_its_snapshot_lacks() {
    let delete = commit(20, 1, 2, json!({"deletes": ["b"]}));
    let scanned = |snapshot, keys| found(&[opening(), delete.clone(), reader(30, snapshot, scan(keys, json!({})))]);
    assert_eq!(scanned(1, "abc"), []);
    assert_eq!(scanned(2, "ac"), []);
    assert_eq!(scanned(2, "abc"), [Kind::StaleRead]);
    assert!(scanned(0, "abc").contains(&Kind::DirtyRead));
}

#[test]
fn scan_may_lack_what_its_own_transaction_deletes() {
    for deletion in [json!({"deletes": ["a"]}), json!({"range_deletes": [{"range": {"to": "b"}}]})] {
        assert_eq!(found(&[opening(), commit(20, 1, 2, with(scan("bc", json!({})), deletion))]), []);
    }
    assert!(found(&[opening(), commit(20, 1, 2, with(scan("bc", json!({})), put("a")))]).contains(&Kind::StaleRead));
}

#[test]
fn range_delete_removes_the_keys_of_its_snapshot() {
    let delete = |count: u64| commit(20, 1, 2, json!({"range_deletes": [{"range": range(), "count": count}]}));
    let then = |read| found(&[opening(), delete(3), reader(30, 2, read)]);
    assert_eq!(then(scan("", json!({}))), []);
    assert_eq!(then(get("c", None)), []);
    assert_eq!(then(get("c", Some(10))), [Kind::StaleRead]);
    assert!(then(get("x", None)).contains(&Kind::StaleRead));
    assert_eq!(found(&[opening(), delete(2)]), [Kind::StaleRead]);
}

#[test]
fn range_delete_conflicts_with_updates_and_spares_inserts() {
    let delete = commit(30, 1, 3, json!({"range_deletes": [{"range": range()}]}));
    let beside = |key, read| found(&[opening(), commit(20, 1, 2, put(key)), delete.clone(), reader(40, 3, read)]);
    assert_eq!(beside("d", get("d", Some(20))), []);
    assert!(beside("d", get("d", None)).contains(&Kind::StaleRead));
    assert_eq!(beside("b", get("b", None)), [Kind::BothCommitted]);
}

#[test]
fn clear_removes_all_keys_that_commit_before_it() {
    // The clear began before the insert, and commits after it.
    let before =
        [opening(), commit(30, 1, 2, json!({"writes": ["b", "d"]})), commit(20, 1, 3, json!({"clears": [range()]}))];
    let then = |snapshot, read| found(&[&before[..], &[reader(40, snapshot, read)]].concat());
    assert_eq!(then(3, scan("", json!({}))), []);
    assert_eq!(then(3, get("x", Some(10))), []);
    assert_eq!(then(1, scan("abc", json!({}))), []);
    assert_eq!(then(3, get("d", Some(30))), [Kind::StaleRead]);
    assert_eq!(then(3, scan("c", json!({}))), [Kind::StaleRead]);
    assert_eq!(then(1, scan("c", json!({}))), [Kind::StaleRead]);
}

#[test]
fn no_write_commits_into_a_range_cleared_meanwhile() {
    let clear = commit(20, 1, 2, json!({"clears": [range()]}));
    let written = |snapshot, key| found(&[opening(), clear.clone(), commit(30, snapshot, 3, put(key))]);
    assert_eq!(written(2, "d"), []);
    assert_eq!(written(1, "x"), []);
    assert_eq!(written(1, "d"), [Kind::BothCommitted]);
    assert_eq!(written(1, "a"), [Kind::BothCommitted]);
}

#[test]
fn value_is_read_up_to_its_deadline_and_no_longer() {
    let scanned = |keys| scan(keys, json!({}));
    for (present, absent) in [(get("k", Some(10)), get("k", None)), (scanned("k"), scanned(""))] {
        assert_eq!(found(&[lease(), reader(50, 1, present.clone())]), []);
        assert_eq!(found(&[lease(), reader(51, 1, absent.clone())]), []);
        assert_eq!(found(&[lease(), reader(51, 1, present)]), [Kind::StaleRead]);
        assert_eq!(found(&[lease(), reader(50, 1, absent)]), [Kind::StaleRead]);
    }
}

#[test]
fn later_write_replaces_the_deadline() {
    let then = |read| found(&[lease(), commit(20, 1, 2, put("k")), reader(60, 2, read)]);
    assert_eq!(then(get("k", Some(20))), []);
    assert!(then(get("k", None)).contains(&Kind::StaleRead));
    assert_eq!(then(scan("", json!({}))), [Kind::StaleRead]);
    // Taking over an expired key is no lost update.
    assert_eq!(found(&[lease(), serializable(commit(60, 1, 2, with(get("k", None), put("k"))))]), []);
}

#[test]
fn view_is_at_least_as_late_as_its_read_pointer() {
    let view = |read_pointer: u64, read| {
        let row = json!({"snapshot": {"csn": 1, "read_pointer": read_pointer}, "outcome": "committed"});
        found(&[lease(), with(row, read)])
    };
    assert_eq!(view(50, get("k", Some(10))), []);
    assert_eq!(view(50, get("k", None)), []);
    assert_eq!(view(51, get("k", Some(10))), [Kind::StaleRead]);
}

#[test]
fn renewal_of_a_lease_found_expired_is_write_skew() {
    let renewal = commit(40, 1, 3, with(get("k", Some(10)), put("k")));
    for absent in [get("k", None), scan("", json!({}))] {
        let acts = serializable(commit(60, 1, 2, with(absent.clone(), put("x"))));
        assert_eq!(found(&[lease(), acts.clone(), serializable(renewal.clone())]), [Kind::WriteSkew]);
        assert_eq!(found(&[lease(), acts.clone(), renewal.clone()]), []);
        // A blind write can follow the expiry in a serial order.
        assert_eq!(found(&[lease(), acts, serializable(commit(40, 1, 3, put("k")))]), []);
        assert_eq!(found(&[lease(), serializable(reader(60, 1, absent)), serializable(renewal.clone())]), []);
    }
}

#[test]
fn expiry_orders_the_holder_before_its_successor() {
    // The holder of the lease writes "y" after the transaction that found the lease expired has committed.
    let holder = commit(40, 1, 3, with(get("k", Some(10)), put("y")));
    let beside = |reads: Value| {
        let successor = commit(60, 1, 2, json!({"reads": reads, "writes": ["x"]}));
        found(&[lease(), successor, holder.clone()].map(serializable))
    };
    assert_eq!(beside(json!([{"key": "k"}, {"key": "y"}])), [Kind::WriteSkew]);
    assert_eq!(beside(json!([{"key": "k"}])), []);
    assert_eq!(beside(json!([{"key": "y"}])), []);
}

#[test]
fn phantom_among_serializable_transactions_is_write_skew() {
    let insert = |tx, csn, key, scanned| commit(tx, 1, csn, with(scanned, put(key)));
    let whole = || scan("abc", json!({}));
    let first = serializable(insert(20, 2, "d", whole()));
    let beside = |second| found(&[opening(), first.clone(), second]);
    assert_eq!(beside(serializable(insert(30, 3, "e", whole()))), [Kind::WriteSkew]);
    assert_eq!(beside(insert(30, 3, "e", whole())), []);
    // In the next two histories only one transaction misses the other, and so comes first.
    assert_eq!(beside(serializable(insert(30, 3, "y", whole()))), []);
    assert_eq!(beside(serializable(insert(30, 3, "e", scan("ab", json!({"limited": true}))))), []);
    let delete = json!({"range_deletes": [{"range": range()}]});
    assert_eq!(beside(serializable(commit(30, 1, 3, delete))), [Kind::WriteSkew]);
}

#[test]
fn phantom_closes_a_cycle_with_a_much_later_writer() {
    // The scanner precedes the inserter, which begins after the scanner's commit. A long transaction closes the cycle.
    let scanner = commit(30, 1, 2, with(scan("abc", json!({})), put("x")));
    let long = commit(20, 1, 4, with(get("x", Some(10)), put("y")));
    let history = |key| {
        let inserter = commit(40, 2, 3, with(get("y", None), put(key)));
        found(&[opening(), scanner.clone(), inserter, long.clone()].map(serializable))
    };
    assert_eq!(history("d"), [Kind::WriteSkew]);
    assert_eq!(history("z"), []);
}

#[test]
fn unknown_outcome_excuses_only_the_keys_that_it_may_change() {
    let expiring = json!({"writes": ["a"], "expiries": [{"key": "a", "deadline": 25}]});
    let below_b = json!({"to": "b"});
    for change in [expiring, json!({"range_deletes": [{"range": below_b}]}), json!({"clears": [below_b]})] {
        let then = |read| found(&[opening(), unknown(20, 1, change.clone()), reader(30, 2, read)]);
        assert_eq!(then(scan("abc", json!({}))), [], "{change}");
        assert_eq!(then(scan("bc", json!({}))), [], "{change}");
        assert_eq!(then(get("a", None)), [], "{change}");
        assert_eq!(then(scan("c", json!({}))), [Kind::StaleRead], "{change}");
    }
}

#[test]
fn doubt_ends_with_the_next_commit_of_the_key() {
    let delete = commit(30, 2, 3, json!({"range_deletes": [{"range": range(), "count": 4}]}));
    let before = [opening(), unknown(20, 1, put("d")), delete];
    assert_eq!(found(&before), []);
    let later = [commit(40, 3, 4, put("d")), reader(50, 4, scan("", json!({})))];
    assert_eq!(found(&[&before[..], &later].concat()), [Kind::StaleRead]);
}

#[test]
fn queue_of_expiring_keys_is_checked_in_linear_time() {
    // Each scan covers all keys that were ever written. A quadratic check would take many minutes.
    let mut history = History::new();
    for step in 1..=30_000_u64 {
        let key = |step| format!("job {step:05}");
        let entries = Vec::from_iter((step > 1).then(|| json!({"key": key(step - 1), "writer": step - 1})));
        let fields = json!({
            "scans": [{"range": {}, "entries": entries}],
            "writes": [key(step)],
            "expiries": [{"key": key(step), "deadline": step + 1}],
        });
        history.push(serde_json::from_value(serializable(commit(step, step - 1, step, fields))).unwrap()).unwrap();
    }
    assert!(!history.check(1).failed);
}

#[test]
fn ranges_and_expiries_round_trip() {
    let fields =
        json!({"writes": ["k"], "expiries": [{"key": "k", "deadline": "50"}], "range_deletes": [{"range": {}}]});
    let line = commit(10, 0, 1, with(scan("ab", json!({"reverse": true})), fields)).to_string();
    let row: Row = serde_json::from_str(&line).unwrap();
    assert_eq!(serde_json::from_str::<Row>(&serde_json::to_string(&row).unwrap()).unwrap(), row);
}

#[test]
fn inconsistent_ranges_and_expiries_are_rejected() {
    let error = |row| History::new().push(serde_json::from_value(row).unwrap()).unwrap_err();
    let key = "k".to_owned();
    let unwritten = json!({"expiries": [{"key": key, "deadline": 50}]});
    assert_eq!(error(commit(10, 0, 1, unwritten)), RowError::ExpiryWithoutWrite { key: key.clone() });
    let empty_entry = scan("", json!({"entries": [{"key": key}]}));
    assert_eq!(error(reader(10, 0, empty_entry)), RowError::EntryWithoutWriter { key });
    assert_eq!(error(commit(10, 0, 1, with(put("k"), json!({"clears": [{}]})))), RowError::ClearWithOtherWork);
    assert_eq!(error(json!({"clears": [{}], "outcome": "committed"})), RowError::WriterWithoutPointer);
}

#[test]
fn example_of_ranges_in_the_format_has_no_anomaly() {
    let page = include_str!("../FORMAT.md");
    let example = page.split("```json\n").nth(2).and_then(|rest| rest.split("```").next()).unwrap();
    let report = History::read(example.as_bytes(), |_| ()).unwrap().check(10);
    assert_eq!((report.transactions, report.anomalies), (4, vec![]));
}

/// The losses, the needless losses and the missed conflicts of a history that starts with [`opening`].
fn conflicts(rows: impl IntoIterator<Item = Value>) -> [u64; 3] {
    let lines: String = [opening()].into_iter().chain(rows).map(|row| format!("{row}\n")).collect();
    let found = History::read(lines.as_bytes(), |_| ()).unwrap().check_conflicts(10);
    assert_eq!(found.examples.len() as u64, found.needless + found.missed);
    [found.losses, found.needless, found.missed]
}

#[test]
fn transaction_must_lose_exactly_to_a_change_of_what_it_used() {
    let work = || with(scan("ab", json!({"limited": true})), put("own"));
    let lost = |row| with(row, json!({"outcome": "refused", "lost_to": 2}));
    for (changed, is_read) in [("a", true), ("ab", true), ("b", true), ("ba", false), ("x", false)] {
        let beside = |row| conflicts([commit(20, 1, 2, put(changed)), row]);
        assert_eq!(beside(serializable(lost(reader(30, 1, work())))), [1, u64::from(!is_read), 0], "{changed}");
        assert_eq!(beside(serializable(commit(30, 1, 3, work()))), [0, 0, u64::from(is_read)], "{changed}");
        assert_eq!(beside(lost(reader(30, 1, work()))), [1, 1, 0], "it is not serializable");
    }
    let loser = || lost(reader(30, 1, put("own")));
    assert_eq!(conflicts([commit(20, 1, 2, put("own")), loser()]), [1, 0, 0]);
    assert_eq!(conflicts([commit(20, 1, 2, json!({"clears": [{"from": "o"}]})), loser()]), [1, 0, 0]);
    assert_eq!(conflicts([loser()]), [0, 0, 0], "the winner has no row");
}
