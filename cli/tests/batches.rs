//! `seriatim batch`, errors of `seriatim replay`, and the consistency checks of the workloads.

use crate::common::Served;
use serde_json::json;
use seriatim_client::Writes;
use seriatim_wire::BatchAction;

#[test]
fn batch_can_be_shown_quarantined_retried_and_discarded() {
    let served = Served::start(&[]);
    let client = served.connect();
    let mut writes = Writes::new();
    writes.put("bern", b"alice", b"70").delete("rome", b"bob");
    let tx = client.record(&writes).unwrap().tx.0.to_string();

    let batch = |words: &str| served.run(&format!("batch {}", words.replace("TX", &tx)));
    assert!(batch("ls").prints(0, "bern 9 bytes, rome 5 bytes").contains(&tx));
    assert!(batch("show TX").prints(0, "alice = 70").contains("bob deleted"));
    for (action, quarantined) in [("quarantine TX", 1), ("retry TX", 0)] {
        assert_eq!(batch(action).code, 0);
        assert_eq!(batch("ls --quarantined -o json").ok()["batches"].as_array().unwrap().len(), quarantined);
    }
    batch("discard TX").fails(1, "--yes");
    assert_eq!(batch("discard TX --yes").code, 0);
    batch("show TX").fails(1, "the transaction is invalid");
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
    assert!(served.run("batch retry --all").prints(0, "").starts_with("2 batches"));
    assert_eq!(waiting(), 0);
    assert_eq!(served.ask(&["batch", "retry"]).code, 2, "a selection is required");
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
        assert!(!served.ask(&["replay", "--stores", file]).fails(1, expected).contains("secret"), "{text}");
    }
    assert_eq!(served.ask(&["replay"]).code, 2, "stores are required");
}

#[test]
fn replay_names_the_unreachable_store() {
    let served = Served::start(&[]);
    served.run("replay --store bern=redis+unix:///nowhere").fails(1, "store bern: the store refused to connect");
    served.run("replay --store redis://127.0.0.1").fails(2, "NAME=URL");
}
