//! `seriatim batch`, errors of `seriatim replay`, and the consistency checks of the workloads.

use crate::common::Served;
use serde_json::{Value, json};
use seriatim_client::Writes;
use seriatim_wire::BatchAction;

fn json(output: &std::process::Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

#[test]
fn batch_can_be_shown_quarantined_retried_and_discarded() {
    let served = Served::start(&[]);
    let client = served.connect();
    let mut writes = Writes::new();
    writes.put("bern", b"alice", b"70").delete("rome", b"bob");
    let tx = client.record(&writes).unwrap().tx.0.to_string();

    let (code, output) = served.ask(&["batch", "ls"]);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(code == 0 && text.contains(&tx) && text.contains("bern 9 bytes, rome 5 bytes"), "{text}");
    let (_, output) = served.ask(&["batch", "show", &tx]);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(text.contains("alice = 70") && text.contains("bob deleted"), "{text}");

    assert_eq!(served.ask(&["batch", "quarantine", &tx]).0, 0);
    let list = json(&served.ask(&["batch", "ls", "--quarantined", "-o", "json"]).1);
    assert_eq!(list["batches"].as_array().unwrap().len(), 1);
    assert_eq!(served.ask(&["batch", "retry", &tx]).0, 0);
    let list = json(&served.ask(&["batch", "ls", "--quarantined", "-o", "json"]).1);
    assert!(list["batches"].as_array().unwrap().is_empty());

    let (code, output) = served.ask(&["batch", "discard", &tx]);
    assert!(code == 1 && String::from_utf8_lossy(&output.stderr).contains("--yes"));
    assert_eq!(served.ask(&["batch", "discard", &tx, "--yes"]).0, 0);
    let (code, output) = served.ask(&["batch", "show", &tx]);
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(code == 1 && error.contains("the transaction is invalid"), "{error}");
}

/// A long outage of a store leaves every batch recorded during it quarantined.
#[test]
fn retry_releases_all_batches_or_those_of_one_store() {
    let served = Served::start(&[]);
    let client = served.connect();
    let record = |store: &str, key: &str| {
        let mut writes = Writes::new();
        writes.put(store, key.as_bytes(), b"1");
        let tx = client.record(&writes).unwrap().tx;
        client.manage_batch(tx, BatchAction::SetAside).unwrap();
    };
    ["a", "b", "c"].iter().for_each(|key| record("bern", key));
    ["d", "e"].iter().for_each(|key| record("rome", key));
    let waiting = || served.json(&["batch", "ls", "--quarantined"]).1["batches"].as_array().unwrap().len();
    assert_eq!(waiting(), 5);
    assert_eq!(served.json(&["batch", "retry", "--store", "paris"]), (0, json!({ "retried": 0 })));
    assert_eq!(served.json(&["batch", "retry", "--store", "bern"]), (0, json!({ "retried": 3 })));
    assert_eq!(waiting(), 2);
    let (code, output) = served.ask(&["batch", "retry", "--all"]);
    assert!(code == 0 && String::from_utf8_lossy(&output.stdout).starts_with("2 batches"), "{output:?}");
    assert_eq!(waiting(), 0);
    assert_eq!(served.ask(&["batch", "retry"]).0, 2, "a selection is required");
}

/// A batch occupies server memory until it is applied.
#[test]
fn large_batch_is_recorded_with_a_log_message() {
    let told = tempfile::NamedTempFile::new().unwrap();
    let served = Served::start_with_stderr(tempfile::tempdir().unwrap(), &[], told.reopen().unwrap().into());
    let client = served.connect();
    let record = |bytes: usize| {
        let mut writes = Writes::new();
        writes.put("bern", b"key", &vec![0; bytes]);
        let tx = client.record(&writes).unwrap().tx;
        client.manage_batch(tx, BatchAction::Discard).unwrap();
        format!("batch {tx} takes ")
    };
    let [small, large] = [60 << 10, 64 << 10].map(record);
    // Another thread writes the lines, in order.
    let read = || std::fs::read_to_string(told.path()).ok().filter(|text| text.contains(&large));
    assert!(!seriatim_kit::until("the large batch is logged", read).contains(&small));
}

/// Arguments show in the process list, and addresses may contain passwords.
#[test]
fn stores_file_errors_leak_no_password() {
    let served = Served::start(&[]);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("stores.toml");
    let file = file.to_str().unwrap();
    for (text, expected) in [
        ("# mine\nbern = \"redis+unix://:secret@/nowhere\"\n", "store bern: the store refused to connect"),
        ("# mine\nbern = redis://:secret@nowhere\n", "line 2: "),
        ("bern = { secret = 1 }", "a store is a name and its address, as in bern = "),
        ("\"\" = \"redis://:secret@nowhere\"", "stores.toml: "),
        ("", "names no store"),
    ] {
        std::fs::write(file, text).unwrap();
        let (code, output) = served.ask(&["replay", "--stores", file]);
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(code == 1 && error.contains(expected) && !error.contains("secret"), "{text}: {error}");
    }
    assert_eq!(served.ask(&["replay"]).0, 2, "stores are required");
}

#[test]
fn replay_names_the_unreachable_store() {
    let served = Served::start(&[]);
    let (code, output) = served.ask(&["replay", "--store", "bern=redis+unix:///nowhere"]);
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(code == 1 && error.contains("store bern: the store refused to connect"), "{error}");
    let (code, output) = served.ask(&["replay", "--store", "redis://127.0.0.1"]);
    assert!(code == 2 && String::from_utf8_lossy(&output.stderr).contains("NAME=URL"), "{output:?}");
}

#[test]
fn workloads_pass_their_consistency_checks() {
    let served = Served::start(&[]);
    for workload in [
        &["smallbank", "--customers", "50"][..],
        &["ycsb", "a", "--records", "200"],
        &["ycsb", "d", "--records", "200"],
        &["ycsb", "e", "--records", "200", "--recorded"],
        &["tpcc", "--warehouses", "1", "--serializable"],
    ] {
        let arguments = [&["check"], workload, &["--secs", "1", "-o", "json"]].concat();
        let (code, output) = served.ask(&arguments);
        let report = json(&output);
        assert!(code == 0 && report["transactions"].as_u64().unwrap() > 0, "{workload:?}: {report}");
    }
}
